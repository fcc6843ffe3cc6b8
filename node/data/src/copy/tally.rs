//! Counts what a cut removes, truncates and writes, for [`Deletions`](super::Deletions).
//!
//! A tail repeats blocks, and carries files that live for a moment. Neither may look like growth or like a deletion.

use std::collections::{BTreeMap, HashSet};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use dunlin_gossip::hash::hash64;

use super::deletions::{Amount, FILE_WEIGHT};
use super::{CopiedRoot, GroupCopy};
use crate::error::CopyError;
use crate::staging::Staging;
use crate::tree::{Entry, rebase, remove_below};
use crate::wire::{Command, Kind};

/// The most entries and blocks that are remembered.
const MAX_WRITTEN: usize = 100_000;

/// The changes to one root.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The weights of the entries and blocks that the coming cut has written. A block has an offset.
    written: BTreeMap<(PathBuf, Option<u64>), u64>,
    /// Digests of the entries that the coming cut has removed.
    removed: HashSet<u64>,
    /// The losses of the files that the coming cut truncates. A file that is being rewritten grows back before its end.
    truncated: BTreeMap<PathBuf, Amount>,
    /// Digests of the files whose truncations are counted, and may still wait in the journal.
    counted: HashSet<u64>,
    open: PathBuf,
    /// The old and new paths of the folders whose renames may still wait in the journal.
    renames: Vec<(PathBuf, PathBuf)>,
}

fn digest(path: &Path) -> u64 {
    hash64(path.as_os_str().as_bytes())
}

impl Tally {
    pub(super) fn count(
        &mut self,
        change: &Command,
        root: &CopiedRoot,
        staging: &Staging,
        copy: &GroupCopy,
    ) -> Result<(), CopyError> {
        match change {
            Command::Remove(path) => {
                let was_written = self.written.contains_key(&(PathBuf::from(path.clone()), None));
                copy.deletions.lock().undo_write(&root.name, self.forget_writes(path.as_ref()));
                remove_below(&mut self.truncated, path.as_ref());
                if !self.removed.insert(digest(path.as_ref())) {
                    return Ok(());
                }

                let found = self.find(path.as_ref(), staging)?;
                let amount = found.map(|entry| Amount::measure(&entry, &root.staging, |_| false)).transpose()?;
                if amount.is_some() || !was_written {
                    copy.deletions.lock().on_removal(&root.name, amount, &copy.ledger.lock());
                }
            }
            Command::Rename { from, to } => {
                self.renames.push((from.clone().into(), to.clone().into()));
                self.removed.clear();
                copy.deletions.lock().on_write(&root.name, 1, 0);
            }
            Command::Open(path, _) | Command::HardLink { path, .. } => {
                self.open = path.clone().into();
                if let Command::Open(_, Kind::File { size }) = change
                    && self.record_size(*size, staging)?
                    && *size == 0
                {
                    return Ok(());
                }

                // A removal changes the time of its folder.
                let files = u64::from(!matches!(change, Command::Open(_, Kind::Folder)));
                if self.record_write(None, files * FILE_WEIGHT) {
                    copy.deletions.lock().on_write(&root.name, files, 0);
                }
            }
            Command::Write { offset, .. } | Command::WritePacked { offset, .. }
                if self.record_write(Some(*offset), change.count_written()) =>
            {
                copy.deletions.lock().on_write(&root.name, 0, change.count_written());
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns true if a new size truncates the open file.
    fn record_size(&mut self, size: u64, staging: &Staging) -> Result<bool, CopyError> {
        self.truncated.remove(&self.open);
        let name = digest(&self.open);
        if self.counted.contains(&name) || self.removed.contains(&name) || self.truncated.len() == MAX_WRITTEN {
            return Ok(false);
        }
        let loss = self.find(&self.open, staging)?.and_then(|file| Amount::of_truncation(&file, size));
        self.truncated.extend(loss.map(|loss| (self.open.clone(), loss)));
        Ok(loss.is_some())
    }

    /// Returns false if the coming cut has written that part of the open entry already.
    fn record_write(&mut self, offset: Option<u64>, weight: u64) -> bool {
        if self.written.len() == MAX_WRITTEN {
            self.written.clear();
        }
        let before = self.written.len();
        self.written.entry((self.open.clone(), offset)).or_insert(weight);
        self.written.len() > before
    }

    /// Forgets the writes at and below a path, and returns their weight.
    fn forget_writes(&mut self, path: &Path) -> u64 {
        let later = self.written.range((path.to_owned(), None::<u64>)..).map(|(key, _)| key);
        let below: Vec<_> = later.take_while(|key| key.0.starts_with(path)).cloned().collect();
        below.iter().filter_map(|key| self.written.remove(key)).sum()
    }

    /// Opens an entry of the copy, which may still have its path from before some renames.
    fn find(&self, path: &Path, staging: &Staging) -> Result<Option<Entry>, CopyError> {
        let earlier = self.renames.iter().rfold(path.to_owned(), |path, (from, to)| rebase(&path, to, from));
        match staging.find(&earlier)? {
            None if earlier != path => staging.find(path),
            found => Ok(found),
        }
    }

    pub(super) fn on_cut(&mut self, root: &CopiedRoot, copy: &GroupCopy) {
        for (path, loss) in std::mem::take(&mut self.truncated) {
            self.counted.insert(digest(&path));
            copy.deletions.lock().on_removal(&root.name, Some(loss), &copy.ledger.lock());
        }
        self.written.clear();
        self.removed = HashSet::new();
    }

    pub(super) fn on_applied(&mut self) {
        self.renames.clear();
        self.counted = HashSet::new();
    }
}
