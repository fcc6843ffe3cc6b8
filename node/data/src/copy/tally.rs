//! Counts what a cut removes and writes, for [`Deletions`](super::Deletions).
//!
//! A tail repeats blocks, and carries files that live for a moment. Neither may look like growth or like a deletion.

use std::collections::HashSet;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use dunlin_gossip::hash::{hash64, mix};

use super::deletions::Amount;
use super::{CopiedRoot, GroupCopy, lock};
use crate::error::CopyError;
use crate::staging::Staging;
use crate::tree::rebase;
use crate::wire::{Command, Kind, WirePath};

/// The most entries and blocks that are remembered.
const MAX_WRITTEN: usize = 100_000;

/// The changes to one root.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Digests of the entries and blocks that the coming cut has written, and of the entries that it has removed.
    written: HashSet<u64>,
    removed: HashSet<u64>,
    /// The digest of the open entry.
    open: u64,
    /// The old and new paths of the folders whose renames may still wait in the journal.
    renames: Vec<(PathBuf, PathBuf)>,
}

fn digest(path: &WirePath) -> u64 {
    hash64(path.as_ref().as_os_str().as_bytes())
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
            Command::Remove(path) if self.removed.insert(digest(path)) => {
                let found = staging.find(&self.undo_renames(path.as_ref()))?.or(staging.find(path.as_ref())?);
                let amount = found.map(|entry| Amount::measure(&entry, &root.staging, |_| false)).transpose()?;
                if amount.is_some() || !self.written.contains(&digest(path)) {
                    lock(&copy.deletions).on_removal(&root.name, amount, &lock(&copy.ledger));
                }
            }
            Command::Rename { from, to } => {
                self.renames.push((from.clone().into(), to.clone().into()));
                self.removed.clear();
                lock(&copy.deletions).on_write(&root.name, 1, 0);
            }
            Command::Open(path, _) | Command::HardLink { path, .. } => {
                self.open = digest(path);
                // A removal changes the time of its folder.
                if self.record_write(self.open) && !matches!(change, Command::Open(_, Kind::Folder)) {
                    lock(&copy.deletions).on_write(&root.name, 1, 0);
                }
            }
            Command::Write { offset, .. } | Command::WritePacked { offset, .. }
                if self.record_write(mix(self.open, *offset)) =>
            {
                lock(&copy.deletions).on_write(&root.name, 0, change.count_written());
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns false if the coming cut has written that already.
    fn record_write(&mut self, digest: u64) -> bool {
        if self.written.len() == MAX_WRITTEN {
            self.written.clear();
        }
        self.written.insert(digest)
    }

    fn undo_renames(&self, path: &Path) -> PathBuf {
        self.renames.iter().rfold(path.to_owned(), |path, (from, to)| rebase(&path, to, from))
    }

    pub(super) fn on_cut(&mut self) {
        *self = Self { renames: std::mem::take(&mut self.renames), ..Self::default() };
    }

    pub(super) fn on_applied(&mut self) {
        self.renames.clear();
    }
}
