//! The sender's record of what the copy of one root holds. It takes about 100 bytes for a small file.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;
use std::path::{Path, PathBuf};

use dunlin_gossip::hash::mix;

use super::resume::Waits;
use super::syncs::Batch;
use crate::blocks::Block;
use crate::manifest::digest_entry;
use crate::tree::{Identity, remove_below, rename_below};
use crate::wire::Shape;

/// A digest of an [`Identity`]. If two files have an equal digest by chance, they are only read more often.
pub(super) type Inode = u32;

pub(super) fn inode_of((device, inode): Identity) -> Inode {
    mix(device, inode) as u32
}

/// The blocks of a file. Most files have one, which needs no allocation.
#[derive(Debug, Default)]
pub(super) enum Content {
    #[default]
    Empty,
    First([u8; 12]),
    #[expect(clippy::box_collection, reason = "a vector would make each entry larger")]
    Many(Box<Vec<Block>>),
}

impl Content {
    pub(super) fn of(mut blocks: Vec<Block>) -> Self {
        match blocks[..] {
            [] => Self::Empty,
            [Block { index: 0, hash }] => Self::First(hash),
            _ => {
                blocks.shrink_to_fit();
                Self::Many(Box::new(blocks))
            }
        }
    }

    pub(super) fn take(&mut self) -> Vec<Block> {
        match std::mem::take(self) {
            Self::Empty => Vec::new(),
            Self::First(hash) => vec![Block { index: 0, hash }],
            Self::Many(blocks) => *blocks,
        }
    }

    pub(super) fn count(&self) -> u64 {
        match self {
            Self::Empty => 0,
            Self::First(_) => 1,
            Self::Many(blocks) => blocks.len() as u64,
        }
    }

    pub(super) fn first(&self) -> Option<Block> {
        match self {
            Self::Empty => None,
            Self::First(hash) => Some(Block { index: 0, hash: *hash }),
            Self::Many(blocks) => blocks.first().copied(),
        }
    }

    /// Marks the blocks with these indexes as unknown, so that they differ from any block of the original.
    pub(super) fn forget(&mut self, indexes: &Range<u32>) {
        let mut blocks = self.take();
        let start = blocks.partition_point(|block| block.index < indexes.start);
        for block in blocks[start..].iter_mut().take_while(|block| block.index < indexes.end) {
            block.hash = Block::UNKNOWN;
        }
        *self = Self::of(blocks);
    }

    /// Returns at most `count` blocks, from the index `first` on.
    pub(super) fn slice(&self, first: u32, count: usize) -> Vec<Block> {
        match self {
            Self::First(hash) if first == 0 => vec![Block { index: 0, hash: *hash }],
            Self::Empty | Self::First(_) => Vec::new(),
            Self::Many(all) => all[all.partition_point(|it| it.index < first)..].iter().take(count).copied().collect(),
        }
    }
}

/// An entry of the copy.
#[derive(Debug)]
pub(super) struct Copied {
    /// A further name of a file counts as [`Shape::Other`].
    pub(super) shape: Shape,
    /// The digest of the entry's attributes.
    pub(super) attributes: u64,
    pub(super) content: Content,
    /// The original's inode at its last reading. Only [`Index::set_inode`] keeps [`Index::find`] in step with it.
    pub(super) inode: Inode,
    pub(super) stamp: u64,
    /// True if any later write to the original would change its stamp.
    pub(super) is_settled: bool,
    /// True if only write events vouch for parts that were not read at this stamp.
    pub(super) rests_on_events: bool,
    /// True if the entry's copy has been written since its last check.
    pub(super) is_unchecked: bool,
    pub(super) waits: Waits,
    /// The sync that puts the original on the disk, if the entry is logged.
    pub(super) batch: Batch,
}

impl Copied {
    pub(super) const fn new(shape: Shape, attributes: u64) -> Self {
        Self {
            shape,
            attributes,
            content: Content::Empty,
            inode: 0,
            stamp: 0,
            is_settled: false,
            rests_on_events: false,
            is_unchecked: false,
            waits: Waits::ONE,
            batch: Batch::NEVER,
        }
    }

    /// The entry's digest in a manifest.
    pub(super) fn digest(&self) -> u64 {
        let blocks: &[Block] = match &self.content {
            Content::Empty => &[],
            Content::First(hash) => &[Block { index: 0, hash: *hash }],
            Content::Many(blocks) => blocks,
        };
        digest_entry(self.shape, self.attributes, blocks)
    }
}

type Entries = BTreeMap<Box<OsStr>, Copied>;

/// The most inodes whose paths are remembered.
const MAX_FOUND: usize = 4_096;

/// A Bloom filter of inodes or other digests: it can report one that was never inserted, but misses none that was.
#[derive(Debug)]
pub(super) struct InodeFilter {
    words: Vec<u64>,
    set_bits: usize,
}

impl InodeFilter {
    pub(super) fn with_room_for(count: usize) -> Self {
        Self { words: vec![0; (count / 2).max(256).next_power_of_two()], set_bits: 0 }
    }

    /// The word of an inode, and up to four bits in it.
    const fn locate(&self, inode: Inode) -> (usize, u64) {
        let bits = (inode as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 46;
        let mask =
            (1_u64 << (inode % 64)) | (1_u64 << (bits % 64)) | (1_u64 << ((bits >> 6) % 64)) | (1_u64 << (bits >> 12));
        ((inode as usize / 64) & (self.words.len() - 1), mask)
    }

    pub(super) fn insert(&mut self, inode: Inode) {
        let (word, mask) = self.locate(inode);
        self.set_bits += (mask & !self.words[word]).count_ones() as usize;
        self.words[word] |= mask;
    }

    pub(super) fn may_contain(&self, inode: Inode) -> bool {
        let (word, mask) = self.locate(inode);
        self.words[word] & mask == mask
    }

    /// True if the filter wrongly claims about one inode in 100.
    pub(super) const fn is_full(&self) -> bool {
        self.set_bits > 16 * self.words.len()
    }
}

/// The entries of a copy, by their paths below its root.
#[derive(Debug, Default)]
pub(super) struct Index {
    root: Option<Copied>,
    /// The entries of each folder.
    folders: BTreeMap<PathBuf, Entries>,
    /// A filter of the inodes of all entries, built on demand.
    inodes: Option<InodeFilter>,
    /// A cache of all paths of the inodes that were looked up lately. It may also hold paths that are out of date.
    found: BTreeMap<Inode, BTreeSet<PathBuf>>,
}

impl Index {
    pub(super) fn get(&self, path: &Path) -> Option<&Copied> {
        let Some((parent, name)) = path.parent().zip(path.file_name()) else { return self.root.as_ref() };
        self.folders.get(parent)?.get(name)
    }

    pub(super) fn get_mut(&mut self, path: &Path) -> Option<&mut Copied> {
        let Some((parent, name)) = path.parent().zip(path.file_name()) else { return self.root.as_mut() };
        self.folders.get_mut(parent)?.get_mut(name)
    }

    /// Lists the entry at `path` and all entries below it.
    pub(super) fn list_below(&self, path: &Path) -> impl Iterator<Item = (PathBuf, &Copied)> {
        let folders = self.folders.range(path.to_owned()..).take_while(move |(folder, _)| folder.starts_with(path));
        let below = folders
            .flat_map(|(folder, entries)| entries.iter().map(move |(name, copied)| (folder.join(&**name), copied)));
        self.get(path).map(|copied| (path.to_owned(), copied)).into_iter().chain(below)
    }

    /// All entries, each with its folder and its name. Both are empty for the root.
    pub(super) fn list(&self) -> impl Iterator<Item = (&Path, &OsStr, &Copied)> {
        let root = self.root.iter().map(|copied| (Path::new(""), OsStr::new(""), copied));
        root.chain(
            self.folders
                .iter()
                .flat_map(|(folder, entries)| entries.iter().map(|(name, copied)| (folder.as_path(), &**name, copied))),
        )
    }

    /// All entries for a change, each with its folder and its name. Both are empty for the root.
    pub(super) fn list_mut(&mut self) -> impl Iterator<Item = (&Path, &OsStr, &mut Copied)> {
        let root = self.root.iter_mut().map(|copied| (Path::new(""), OsStr::new(""), copied));
        root.chain(
            self.folders.iter_mut().flat_map(|(folder, entries)| {
                entries.iter_mut().map(|(name, copied)| (folder.as_path(), &**name, copied))
            }),
        )
    }

    pub(super) fn count_entries(&self) -> usize {
        self.folders.values().map(Entries::len).sum()
    }

    /// The number of entries and blocks at and below a path.
    pub(super) fn weigh(&self, path: &Path) -> u64 {
        self.list_below(path).map(|(_, copied)| 1 + copied.content.count()).sum()
    }

    /// Records the inode of an entry's original.
    pub(super) fn set_inode(&mut self, path: &Path, inode: Inode) {
        let Some(copied) = self.get_mut(path) else { return };
        copied.inode = inode;
        if let Some(inodes) = &mut self.inodes {
            inodes.insert(inode);
        }
        if let Some(paths) = self.found.get_mut(&inode) {
            paths.insert(path.to_owned());
        }
    }

    /// Renames a folder. The index must have the parent of `to`, and not `to` itself.
    pub(super) fn rename(&mut self, from: &Path, to: &Path) {
        let place = from.parent().zip(from.file_name());
        if let Some(folder) = place.and_then(|(parent, name)| self.folders.get_mut(parent)?.remove(name)) {
            rename_below(&mut self.folders, from, to);
            self.insert(to, folder);
            self.found.clear();
            // The resume log has the folder's files only under their old paths.
            let moved = self.folders.range_mut(to.to_owned()..).take_while(|(folder, _)| folder.starts_with(to));
            for copied in moved.flat_map(|(_, entries)| entries.values_mut()) {
                copied.waits = Waits::ONE;
            }
        }
    }

    pub(super) fn has_folder(&self, path: &Path) -> bool {
        self.folders.contains_key(path)
    }

    /// Adds an entry whose parent is in the index, or replaces an entry of equal shape.
    pub(super) fn insert(&mut self, path: &Path, copied: Copied) {
        if copied.shape == Shape::Folder {
            self.folders.entry(path.to_owned()).or_default();
        }
        match path.parent().zip(path.file_name()) {
            Some((parent, name)) => {
                self.folders.entry(parent.to_owned()).or_default().insert(name.into(), copied);
            }
            None => self.root = Some(copied),
        }
    }

    /// Removes an entry and all below it. Returns false if it was not there.
    pub(super) fn remove(&mut self, path: &Path) -> bool {
        remove_below(&mut self.folders, path);
        match path.parent().zip(path.file_name()) {
            Some((parent, name)) => self.folders.get_mut(parent).and_then(|entries| entries.remove(name)).is_some(),
            None => self.root.take().is_some(),
        }
    }

    pub(super) fn names(&self, folder: &Path) -> impl Iterator<Item = &OsStr> {
        self.folders.get(folder).into_iter().flat_map(|entries| entries.keys().map(AsRef::as_ref))
    }

    /// Packs the entries of a folder. A map that was filled in order is half empty.
    pub(super) fn compact(&mut self, folder: &Path) {
        if let Some(entries) = self.folders.get_mut(folder) {
            let mut packed = Entries::new();
            packed.insert(OsStr::new("").into(), Copied::new(Shape::Other, 0));
            // Unlike `collect`, this needs no second copy of the entries.
            packed.append(entries);
            packed.pop_first();
            *entries = packed;
        }
    }

    /// The paths of the entries that have one of these inodes. Only the first lookup of an inode walks the index.
    pub(super) fn find(&mut self, inodes: &BTreeSet<Inode>) -> Vec<(PathBuf, Inode)> {
        if inodes.is_empty() {
            return Vec::new();
        }
        let mut found = std::mem::take(&mut self.found);
        let all = self.inodes.take().filter(|all| !all.is_full()).unwrap_or_else(|| self.collect_inodes());
        let unknown = inodes.iter().copied().filter(|inode| all.may_contain(*inode) && !found.contains_key(inode));
        for (path, inode) in self.search(&unknown.collect()) {
            found.entry(inode).or_default().insert(path);
        }

        let mut entries = Vec::new();
        for inode in inodes.iter().filter(|inode| all.may_contain(**inode)) {
            let paths = found.entry(*inode).or_default();
            paths.retain(|path| self.get(path).is_some_and(|copied| copied.inode == *inode));
            entries.extend(paths.iter().map(|path| (path.clone(), *inode)));
        }
        self.inodes = Some(all);
        if found.len() <= MAX_FOUND {
            self.found = found;
        }
        entries
    }

    fn collect_inodes(&self) -> InodeFilter {
        let mut inodes = InodeFilter::with_room_for(self.count_entries());
        for copied in self.folders.values().flat_map(Entries::values).chain(&self.root) {
            inodes.insert(copied.inode);
        }
        inodes
    }

    fn search(&self, inodes: &BTreeSet<Inode>) -> Vec<(PathBuf, Inode)> {
        if inodes.is_empty() {
            return Vec::new();
        }
        // The search runs during a hold, so a filter rejects most entries by reading one word.
        let mut filter = InodeFilter::with_room_for(inodes.len());
        inodes.iter().for_each(|inode| filter.insert(*inode));
        let is_wanted = |copied: &Copied| filter.may_contain(copied.inode) && inodes.contains(&copied.inode);
        let mut found =
            Vec::from_iter(self.root.iter().filter(|it| is_wanted(it)).map(|it| (PathBuf::new(), it.inode)));
        for (folder, entries) in &self.folders {
            let wanted = entries.iter().filter(|(_, copied)| is_wanted(copied));
            found.extend(wanted.map(|(name, copied)| (folder.join(&**name), copied.inode)));
        }
        found
    }

    /// Each folder from `folder` on, with its entries. Those of `folder` itself begin after `name`.
    pub(super) fn list_folders_after<'a>(
        &'a self,
        folder: &'a Path,
        name: &'a OsStr,
    ) -> impl Iterator<Item = (&'a Path, impl Iterator<Item = (&'a OsStr, &'a Copied)>)> {
        self.folders.range(folder.to_owned()..).map(move |(path, entries)| {
            let after = if path == folder { Excluded(name) } else { Unbounded };
            (path.as_path(), entries.range::<OsStr, _>((after, Unbounded)).map(|(name, copied)| (&**name, copied)))
        })
    }

    /// The first entry after `path` that `is_wanted`, folder by folder. The root comes before all others.
    pub(super) fn next_after(&self, path: &Path, is_wanted: impl Fn(&Copied) -> bool) -> Option<PathBuf> {
        let (parent, name) = path.parent().zip(path.file_name()).unwrap_or_else(|| (path, OsStr::new("")));
        self.list_folders_after(parent, name).find_map(|(folder, mut entries)| {
            entries.find(|(_, copied)| is_wanted(copied)).map(|(name, _)| folder.join(name))
        })
    }

    /// The number of blocks that are no holes, in the files that `is_wanted`.
    pub(super) fn count_blocks(&self, is_wanted: impl Fn(&Copied) -> bool) -> u64 {
        let all = self.folders.values().flat_map(Entries::values).chain(&self.root);
        all.filter(|copied| is_wanted(copied)).map(|copied| copied.content.count()).sum()
    }

    /// Has the next walk read each file for which only write events show that its copy is current.
    pub(super) fn distrust_events(&mut self) {
        for copied in self.folders.values_mut().flat_map(Entries::values_mut).chain(&mut self.root) {
            copied.is_settled &= !copied.rests_on_events;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_passes_its_own_inodes_and_few_others() {
        let mut filter = InodeFilter::with_room_for(100_000);
        for number in 0..100_000 {
            filter.insert(inode_of((1, number)));
        }
        let passes = |number: &u64| filter.may_contain(inode_of((1, *number)));
        assert!(!filter.is_full());
        assert_eq!((0..100_000).filter(passes).count(), 100_000);
        assert!((100_000..200_000).filter(passes).count() < 300);
    }
}
