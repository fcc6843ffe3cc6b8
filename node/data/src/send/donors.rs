//! Finds the file of the copy that has the blocks of a renamed, moved, linked or copied file: its *donor*.
//!
//! A donor is a guess, because the receiver verifies each block that is [named](super::naming). A filter of all files
//! tells whether a new file can have a donor. Such a file waits until the round has seen all removals, and one walk of
//! the indexes then serves all waiting files.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_gossip::hash::mix;

use super::index::{Copied, Inode, InodeFilter};
use super::round::Pace;
use super::source::Source;
use super::watcher::Hint;
use crate::blocks::{Block, shorten_hash};
use crate::wire::Shape;

/// A file with fewer blocks is *small*. It is not worth a walk of the indexes, so only a departed file is its donor.
pub(super) const MIN_LARGE: u64 = 8;
/// The most departed small files that are remembered in one cut.
const MAX_DEPARTED: usize = 100_000;

/// A digest that a file and its donor share.
type Key = u32;

/// The keys of a file, the most telling first: its inode with its first block, that block, and its inode.
#[derive(Clone, Copy, Debug)]
pub(super) struct Keys {
    keys: [Option<Key>; 3],
    is_large: bool,
}

impl Keys {
    /// A file without blocks is known by the digest of its attributes. The inode is 0 if it is unknown.
    pub(super) fn new(inode: Inode, first: Option<Block>, attributes: u64, is_large: bool) -> Self {
        let content = first.map_or(attributes, |block| shorten_hash(&block.hash));
        let both = (inode != 0).then(|| mix(content, inode.into()) as Key);
        // A file system soon gives the inode of a deleted file to a new one.
        let inode = (inode != 0 && is_large).then_some(inode);
        Self { keys: [both, Some(content as Key), inode], is_large }
    }

    fn of(copied: &Copied) -> Self {
        Self::new(copied.inode, copied.content.first(), copied.attributes, copied.content.count() >= MIN_LARGE)
    }

    /// Keeps only the first key, for a file whose first block says nothing because its own copy has that too.
    pub(super) const fn narrow(self) -> Self {
        Self { keys: [self.keys[0], None, None], ..self }
    }

    fn list(self) -> impl Iterator<Item = Key> {
        self.keys.into_iter().flatten()
    }

    /// The keys that the filter has. One is enough for a small file.
    fn list_filtered(self) -> impl Iterator<Item = Key> {
        self.keys.into_iter().skip(usize::from(!self.is_large)).flatten()
    }
}

/// A file that the copy has, or had earlier in this cut.
#[derive(Debug)]
pub(super) struct Donor {
    pub(super) root: usize,
    pub(super) path: PathBuf,
    pub(super) blocks: Vec<Block>,
}

impl Donor {
    fn new(root: usize, path: PathBuf, copied: &Copied) -> Arc<Self> {
        Arc::new(Self { root, path, blocks: copied.content.slice(0, usize::MAX) })
    }

    /// If a file with these blocks has the donor's content, returns the offset below which that lies. The last block
    /// of a large donor may differ, because a log grows until its writer has noticed the rename.
    pub(super) fn find_intact_end(&self, blocks: &[Block], block_size: u64) -> Option<u64> {
        let Some((last, others)) = self.blocks.split_last() else { return Some(0) };
        let is_large = self.blocks.len() as u64 >= MIN_LARGE;
        let needed = if is_large { others } else { &self.blocks };
        let end = (u64::from(last.index) + u64::from(!is_large)) * block_size;
        needed.iter().all(|block| blocks.binary_search(block).is_ok()).then_some(end)
    }
}

/// The state of the search for donors in all roots.
#[derive(Debug, Default)]
pub(super) struct Donors {
    /// The keys of all files of the copy. None while donors are not sought.
    filter: Option<InodeFilter>,
    /// The files that this cut has removed or replaced. Each is the donor of one file at most.
    departed: Vec<Option<Arc<Donor>>>,
    /// The keys of the departed files, each with its file's position.
    departed_keys: BTreeSet<(Key, usize)>,
    /// The result of the search for each file that has waited, until that file is sent.
    chosen: BTreeMap<(usize, PathBuf), Option<Arc<Donor>>>,
}

fn list_files(sources: &[Source]) -> impl Iterator<Item = (usize, &Path, &OsStr, &Copied)> {
    let entries = sources.iter().flat_map(|it| it.index.list().map(|(path, name, file)| (it.number, path, name, file)));
    entries.filter(|(.., copied)| copied.shape == Shape::File && copied.attributes != 0)
}

impl Donors {
    pub(super) const fn is_active(&self) -> bool {
        self.filter.is_some()
    }

    /// Builds the filter, if it is missing or has too many keys of former files.
    pub(super) fn renew_filter(&mut self, sources: &[Source]) {
        if self.filter.as_ref().is_some_and(|filter| !filter.is_full()) {
            return;
        }
        let list_keys = || list_files(sources).flat_map(|(.., copied)| Keys::of(copied).list_filtered());
        let mut filter = InodeFilter::with_room_for(list_keys().count());
        list_keys().for_each(|key| filter.insert(key));
        self.filter = Some(filter);
    }

    /// Records a file that has been sent.
    pub(super) fn add_file(&mut self, copied: &Copied) {
        if let Some(filter) = &mut self.filter {
            Keys::of(copied).list_filtered().for_each(|key| filter.insert(key));
        }
    }

    /// Remembers the blocks of an entry that is about to be removed or replaced.
    pub(super) fn add_departed(&mut self, root: usize, path: PathBuf, copied: &Copied) {
        let keys = Keys::of(copied);
        let has_room = keys.is_large || self.departed.len() < MAX_DEPARTED;
        if copied.shape == Shape::File && copied.attributes != 0 && has_room {
            self.departed_keys.extend(keys.list().map(|key| (key, self.departed.len())));
            self.departed.push(Some(Donor::new(root, path, copied)));
        }
    }

    pub(super) fn may_have(&self, keys: Keys) -> bool {
        self.filter.as_ref().is_some_and(|filter| keys.list_filtered().any(|key| filter.may_contain(key)))
    }

    pub(super) fn has_chosen(&self, root: usize, path: &Path) -> bool {
        !self.chosen.is_empty() && self.chosen.contains_key(&(root, path.to_owned()))
    }

    pub(super) fn take_chosen(&mut self, root: usize, path: &Path) -> Option<Arc<Donor>> {
        if self.chosen.is_empty() { None } else { self.chosen.remove(&(root, path.to_owned()))? }
    }

    /// Keeps the donor of a file that a round has not finished.
    pub(super) fn put_back(&mut self, root: usize, path: &Path, donor: Arc<Donor>) {
        self.chosen.insert((root, path.to_owned()), Some(donor));
    }

    /// Forgets the files of the last cut.
    pub(super) fn on_commit(&mut self) {
        *self = Self { filter: self.filter.take(), ..Self::default() };
    }

    /// Chooses the donors of the waiting files and hints those files again, once no other work is left. A hold has
    /// no time for a walk of the indexes, so it gets only departed donors.
    pub(super) fn choose(&mut self, sources: &mut [Source], pace: Pace) {
        if sources.iter().any(Source::has_hints) {
            return;
        }
        let mut waiting = Vec::new();
        for source in sources.iter_mut() {
            for (path, keys) in std::mem::take(&mut source.awaiting_donor) {
                source.add_hint(path.clone(), Hint::Written);
                // The surest matches come first, so that no file takes the donor of another with its first block.
                let donor = keys.keys[0].and_then(|key| self.take_departed(key));
                if donor.is_none() {
                    waiting.push((source.number, path.clone(), keys));
                }
                self.chosen.insert((source.number, path), donor);
            }
        }

        let wanted = waiting.iter().filter(|(.., keys)| keys.is_large).flat_map(|(.., keys)| keys.list());
        let present = if pace == Pace::Free { search(list_files(sources), &wanted.collect()) } else { BTreeMap::new() };
        for (root, path, keys) in waiting {
            let donor = keys.list().find_map(|key| self.take_departed(key).or_else(|| present.get(&key).cloned()));
            self.chosen.insert((root, path), donor);
        }
    }

    fn take_departed(&mut self, key: Key) -> Option<Arc<Donor>> {
        loop {
            let found = *self.departed_keys.range((key, 0)..=(key, usize::MAX)).next()?;
            self.departed_keys.remove(&found);
            if let Some(donor) = self.departed[found.1].take() {
                return Some(donor);
            }
        }
    }
}

/// Finds a file for each of these keys that one has. All users of a file share one list of its blocks.
fn search<'a>(
    files: impl Iterator<Item = (usize, &'a Path, &'a OsStr, &'a Copied)>,
    wanted: &BTreeSet<Key>,
) -> BTreeMap<Key, Arc<Donor>> {
    let mut found = BTreeMap::new();
    if wanted.is_empty() {
        return found;
    }
    for (root, folder, name, copied) in files {
        let mut donor = None;
        for key in Keys::of(copied).list_filtered().filter(|key| wanted.contains(key)) {
            found.entry(key).or_insert_with(|| {
                let path = folder.iter().chain(Path::new(name)).collect();
                Arc::clone(donor.get_or_insert_with(|| Donor::new(root, path, copied)))
            });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::index::Content;
    use super::*;

    #[test]
    fn matches_of_one_donor_share_its_blocks() {
        let content = Content::of((0..8).map(|index| Block { index, hash: [1; 12] }).collect());
        let copied = Copied { content, inode: 7, ..Copied::new(Shape::File, 1) };
        let wanted = Keys::of(&copied).list().collect();
        let found = search([(0, Path::new(""), OsStr::new("a"), &copied)].into_iter(), &wanted);
        let lists: Vec<_> = found.values().map(|donor| donor.blocks.as_ptr()).collect();
        assert_eq!(lists, [lists[0]; 3]);
    }
}
