//! Counts what a cut removes, truncates and writes, for [`Deletions`](super::Deletions).
//!
//! A tail repeats blocks, and carries files that live for a moment. Neither may look like growth or like a deletion.
//! Nor is the loss of a file a deletion if the same cut gives its content to another file, its *heir*.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use dunlin_gossip::hash::hash64;

use super::deletions::{Amount, FILE_WEIGHT};
use super::moved::{MAX_MOVED, MovedFile};
use super::{CopiedRoot, GroupCopy};
use crate::blocks::MIN_BLOCK;
use crate::error::CopyError;
use crate::staging::Staging;
use crate::tree::{Entry, Identity, rebase, remove_below, rename_below, walk};
use crate::wire::{Command, Kind};

/// The most entries and blocks that are remembered.
const MAX_WRITTEN: usize = 100_000;
/// From this offset on, a write of a file's last block counts as an append.
const MIN_APPEND: u64 = 7 * MIN_BLOCK;

/// The file whose content an heir has below the offset `intact`.
#[derive(Debug)]
struct Inheritance {
    root: usize,
    path: PathBuf,
    intact: u64,
}

/// The changes to one root.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The weights of the entries and blocks that the coming cut has written. A block has an offset.
    written: BTreeMap<(PathBuf, Option<u64>), u64>,
    /// Digests of the entries that the coming cut has removed.
    removed: HashSet<u64>,
    /// The losses of the files that the coming cut truncates. A file that is being rewritten grows back before its end.
    truncated: BTreeMap<PathBuf, Amount>,
    /// The losses of the [moved](super::moved) files that the coming cut overwrites, and of those that heirs replace.
    overwritten: BTreeMap<PathBuf, Amount>,
    /// The amount that each removed file of the coming cut has added to the deletions, by the digest of its path.
    losses: HashMap<u64, Amount>,
    /// Digests of the files that were rewritten before the coming cut removed or truncated them. No heir excuses those.
    inexcusable: HashSet<u64>,
    /// For each file with several names, how many the unapplied cuts remove, and the digest of the first.
    unlinked: HashMap<Identity, (u64, u64)>,
    /// The heirs in the coming cut that have not excused a loss yet.
    heirs: BTreeMap<PathBuf, Inheritance>,
    /// Digests of the files whose truncations are counted or excused, and may still wait in the journal.
    counted: HashSet<u64>,
    open: PathBuf,
    /// The size of the open file in the copy. It is 0 once the loss of that content is recorded.
    old_size: u64,
    /// True once a change has been counted.
    is_counting: bool,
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
        self.is_counting = true;
        match change {
            Command::Remove(path) => {
                let was_written = self.written.contains_key(&(PathBuf::from(path.clone()), None));
                copy.deletions.lock().undo_write(&root.name, self.forget_writes(path.as_ref()));
                remove_below(&mut self.truncated, path.as_ref());
                remove_below(&mut self.heirs, path.as_ref());
                self.refuse_heirs(path.as_ref(), root, copy);
                let mut moved = copy.deletions.lock().moved.take_below(&root.name, path.as_ref());
                moved.extend(remove_below(&mut self.overwritten, path.as_ref()));
                if let Some(amount) = self.measure_removal(path.as_ref(), moved, was_written, staging)? {
                    copy.deletions.lock().on_removal(&root.name, amount, &copy.ledger.lock());
                }
            }
            Command::Rename { from, to } => {
                rename_below(&mut self.heirs, from.as_ref(), to.as_ref());
                rename_below(&mut self.overwritten, from.as_ref(), to.as_ref());
                copy.deletions.lock().moved.rename(&root.name, from.as_ref(), to.as_ref());
                self.renames.push((from.clone().into(), to.clone().into()));
                self.removed.clear();
                copy.deletions.lock().on_write(&root.name, 1, 0);
            }
            Command::Open(path, _) | Command::HardLink { path, .. } => {
                self.open = path.clone().into();
                self.old_size = 0;
                if let Command::Open(_, Kind::File { size }) = change {
                    let is_truncated = self.record_size(*size, root, staging, copy)?;
                    self.record_overwrite(*size, root, copy);
                    if is_truncated && *size == 0 {
                        return Ok(());
                    }
                }

                // A removal changes the time of its folder.
                let files = u64::from(!matches!(change, Command::Open(_, Kind::Folder)));
                if self.record_write(None, files * FILE_WEIGHT) {
                    copy.deletions.lock().on_write(&root.name, files, 0);
                }
            }
            Command::Write { offset, .. } | Command::WritePacked { offset, .. } => {
                if *offset >= MIN_APPEND && offset.saturating_add(change.count_written()) >= self.old_size {
                    self.old_size = self.old_size.min(*offset);
                }
                self.record_overwrite(*offset, root, copy);
                if self.record_write(Some(*offset), change.count_written()) {
                    copy.deletions.lock().on_write(&root.name, 0, change.count_written());
                }
            }
            Command::Punch { offset, .. } => self.record_overwrite(*offset, root, copy),
            _ => {}
        }
        Ok(())
    }

    /// Returns what a removal counts as, if it counts. `moved` has the moved files at and below `path`, which the
    /// copy's files may still lack.
    fn measure_removal(
        &mut self,
        path: &Path,
        mut moved: BTreeMap<PathBuf, Amount>,
        was_written: bool,
        staging: &Staging,
    ) -> Result<Option<Amount>, CopyError> {
        let mut sum = None;
        if self.removed.insert(digest(path)) {
            match self.find(path, staging)? {
                Some(found) => {
                    let sum = sum.insert(Amount::default());
                    walk(&found, staging.path(), |below, entry| {
                        if !entry.metadata.is_dir() {
                            let path: PathBuf = path.iter().chain(below).collect();
                            moved.remove(&path);
                            *sum += self.measure_name(digest(&path), entry);
                        }
                        Ok(())
                    })?;
                }
                // Only the journal has the entry.
                None if !was_written && moved.is_empty() => sum = Some(self.record_loss(digest(path), Amount::NAME)),
                None => {}
            }
        }
        for (path, amount) in moved {
            *sum.get_or_insert_default() += self.record_loss(digest(&path), amount);
        }
        Ok(sum)
    }

    /// Returns what the removal of one name counts as. The content of a file counts with its last name.
    fn measure_name(&mut self, name: u64, entry: &Entry) -> Amount {
        let mut amount = self.record_loss(name, Amount::NAME);
        if !entry.has_other_names() || self.unlinked.len() >= MAX_WRITTEN {
            amount += self.record_loss(name, Amount::of_content(entry, 1));
            return amount;
        }
        // The sender removes the name with the content first, and an heir names that one.
        let (count, first) = self.unlinked.entry(entry.identity()).or_insert((0, name));
        *count += 1;
        if *count >= entry.metadata.nlink() {
            let first = *first;
            amount += self.record_loss(first, Amount::of_content(entry, entry.metadata.nlink()));
        }
        amount
    }

    /// Remembers a counted loss, so that an heir can excuse it, and returns its amount.
    fn record_loss(&mut self, name: u64, amount: Amount) -> Amount {
        if self.losses.len() <= MAX_MOVED {
            *self.losses.entry(name).or_default() += amount;
        }
        amount
    }

    /// Records that the open file changes or ends at this offset, which may destroy its own or inherited content.
    fn record_overwrite(&mut self, offset: u64, root: &CopiedRoot, copy: &GroupCopy) {
        if self.heirs.get(&self.open).is_some_and(|inheritance| offset < inheritance.intact) {
            self.heirs.remove(&self.open);
        }
        let moved = &mut copy.deletions.lock().moved;
        let inherited = moved.take_overwritten(&root.name, &self.open, offset);
        if inherited.is_some() || offset < self.old_size {
            self.old_size = 0;
            moved.record_rewrite(&root.name, &self.open);
        }
        if let Some(amount) = inherited {
            self.overwritten.insert(self.open.clone(), amount);
        }
    }

    /// Lets no heir excuse the loss of the rewritten files at and below a path, whose old content it lacks.
    fn refuse_heirs(&mut self, path: &Path, root: &CopiedRoot, copy: &GroupCopy) {
        self.inexcusable.extend(copy.deletions.lock().moved.list_rewritten(&root.name, path).map(digest));
    }

    /// Records that the open file has the content of the file at `path` in `root`, below the offset `intact`.
    pub(super) fn record_heir(&mut self, root: usize, path: PathBuf, intact: u64) {
        // A root without a history could not save the content later.
        if self.is_counting && self.heirs.len() < MAX_MOVED {
            self.heirs.insert(self.open.clone(), Inheritance { root, path, intact });
        }
    }

    /// Takes back the loss of a file in the coming cut, and returns its amount.
    fn excuse_loss(&mut self, path: &Path, root: &CopiedRoot, copy: &GroupCopy) -> Option<Amount> {
        if self.inexcusable.contains(&digest(path)) || !copy.deletions.lock().moved.knows_all_rewrites(&root.name) {
            return None;
        }
        if let Some(amount) = self.losses.remove(&digest(path)) {
            copy.deletions.lock().undo_removal(&root.name, amount);
            return Some(amount);
        }
        let truncated = self.truncated.remove(path);
        let amount = self.overwritten.remove(path).or(truncated)?;
        self.counted.insert(digest(path));
        copy.deletions.lock().moved.forget_rewrite(&root.name, path);
        Some(amount.into_removal())
    }

    /// Records the loss of the file that a moved file replaces, if the copy has one that is not counted yet.
    fn record_replaced(&mut self, path: &Path, staging: &Staging) -> Result<(), CopyError> {
        let is_removed = path.ancestors().any(|path| self.removed.contains(&digest(path)));
        if !is_removed
            && !self.counted.contains(&digest(path))
            && let Some(file) = self.find(path, staging)?.filter(|entry| entry.metadata.is_file())
        {
            let mut amount = Amount::NAME;
            amount += Amount::of_content(&file, 1);
            self.overwritten.entry(path.to_owned()).or_insert(amount);
        }
        Ok(())
    }

    /// Returns true if a new size truncates the open file.
    fn record_size(
        &mut self,
        size: u64,
        root: &CopiedRoot,
        staging: &Staging,
        copy: &GroupCopy,
    ) -> Result<bool, CopyError> {
        let was_truncated = self.truncated.remove(&self.open).is_some();
        let name = digest(&self.open);
        if self.counted.contains(&name) || self.removed.contains(&name) {
            return Ok(false);
        }
        let Some(file) = self.find(&self.open, staging)? else { return Ok(false) };
        self.old_size = file.metadata.len();

        let Some(loss) = Amount::of_truncation(&file, size) else { return Ok(false) };
        if self.truncated.len() == MAX_WRITTEN {
            return Ok(false);
        }
        let path = self.open.clone();
        if !was_truncated {
            self.refuse_heirs(&path, root, copy);
        }
        self.truncated.insert(path, loss);
        Ok(true)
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
    pub(super) fn find(&self, path: &Path, staging: &Staging) -> Result<Option<Entry>, CopyError> {
        let earlier = self.renames.iter().rfold(path.to_owned(), |path, (from, to)| rebase(&path, to, from));
        match staging.find(&earlier)? {
            None if earlier != path => staging.find(path),
            found => Ok(found),
        }
    }

    pub(super) fn on_cut(&mut self, root: &CopiedRoot, copy: &GroupCopy) {
        self.truncated.append(&mut self.overwritten);
        for (path, loss) in std::mem::take(&mut self.truncated) {
            self.counted.insert(digest(&path));
            copy.deletions.lock().on_removal(&root.name, loss, &copy.ledger.lock());
        }
        self.written.clear();
        self.removed = HashSet::new();
        self.losses = HashMap::new();
        self.inexcusable = HashSet::new();
        self.heirs.clear();
    }

    pub(super) fn on_applied(&mut self) {
        self.renames.clear();
        self.counted = HashSet::new();
        self.unlinked = HashMap::new();
    }
}

/// Takes back each loss whose content an heir has. The changes so far must make a state that the originals had.
pub(super) fn excuse_moves(
    tallies: &mut [Tally],
    roots: &[CopiedRoot],
    stagings: &[Staging],
    copy: &GroupCopy,
) -> Result<(), CopyError> {
    let mut heirs = BTreeMap::new();
    for (root, tally) in tallies.iter().enumerate() {
        for (path, inheritance) in tally.heirs.iter().filter(|(_, inheritance)| inheritance.root < tallies.len()) {
            heirs.insert((inheritance.root, inheritance.path.clone()), (root, path.clone(), inheritance.intact));
        }
    }

    // In a rotation, each heir replaces a file that has an heir too.
    let mut donors: Vec<(usize, PathBuf)> = heirs.keys().cloned().collect();
    while let Some(donor) = donors.pop() {
        let Some((root, path, intact)) = heirs.get(&donor).cloned() else { continue };
        if (root, &path) == (donor.0, &donor.1) || !copy.deletions.lock().moved.has_room(&roots[root].name) {
            continue;
        }
        let Some(amount) = tallies[donor.0].excuse_loss(&donor.1, &roots[donor.0], copy) else { continue };
        heirs.remove(&donor);
        tallies[root].heirs.remove(&path);
        tallies[root].record_replaced(&path, &stagings[root])?;
        let file = MovedFile { intact, amount, at: Instant::now() };
        copy.deletions.lock().moved.insert(&roots[root].name, path.clone(), file);
        donors.push((root, path));
    }
    Ok(())
}
