//! Compares the small files that can change without an event, such as MariaDB's mapped `tc.log`.
//!
//! Two equal readings show that such a file has rested between them, unless a change was undone meanwhile. The stamp
//! covers that case: a sync makes the pages clean, and the next write then changes the stamp. So with an equal stamp,
//! each byte that was read is one that a power cut could have left too.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::Sender;
use super::index::Inode;
use super::source::Source;
use super::watcher::Hint;
use crate::blocks::{Block, Blocks, count_bytes};
use crate::error::{AtPath as _, CopyError};
use crate::wire::Shape;

/// The most bytes of a group that are compared. Each gap hashes them, at about a millisecond a megabyte.
pub(super) const MAX_COMPARED: u64 = 4 << 20;
/// Opening a file takes about as long as hashing this many bytes.
const MIN_WEIGHT: u64 = 32 << 10;

/// A file of the copy that can change without an event.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Unseen {
    pub(super) root: usize,
    pub(super) path: PathBuf,
    pub(super) inode: Inode,
}

/// Files that can change without an event: `small` ones are compared, `large` ones are not. The largest comes last.
#[derive(Default)]
pub(super) struct SortedFiles {
    pub(super) small: Vec<Unseen>,
    pub(super) large: Vec<Unseen>,
}

impl Unseen {
    pub(super) fn label(&self, sources: &[Source]) -> PathBuf {
        sources[self.root].path.join(&self.path).components().collect()
    }
}

impl Source {
    /// True for SQLite's index of its log, which SQLite rebuilds when it opens the database.
    pub(super) fn is_sqlite_index(&self, path: &Path) -> bool {
        let database = path.to_str().and_then(|path| path.strip_suffix("-shm"));
        database.is_some_and(|database| self.index.get(format!("{database}-wal").as_ref()).is_some())
    }

    /// Hashes the blocks of an original file. Returns no blocks if the file is gone.
    pub(super) fn hash_file(&self, path: &Path, block_size: u64) -> Result<Vec<Block>, CopyError> {
        let Some(file) = self.open()?.find(path, &self.path)?.filter(|entry| entry.metadata.is_file()) else {
            return Ok(Vec::new());
        };
        Blocks::open(&file, block_size).and_then(|mut blocks| blocks.hash(&(0..u32::MAX))).at(&self.path.join(path))
    }

    pub(super) fn has_copied(&self, path: &Path, blocks: &[Block]) -> bool {
        self.index.get(path).is_some_and(|copied| copied.content.slice(0, usize::MAX) == blocks)
    }

    /// Has the next round read a whole file, whatever its stamp and its write events say.
    pub(super) fn read_again(&mut self, path: &Path) {
        self.followed.remove(path);
        self.add_hint(path.to_owned(), Hint::Written);
    }
}

impl Sender {
    /// Sorts the regular files of the copy among `inodes` by whether they fit in the budget for comparisons. Leaves out
    /// SQLite's indexes, whose content does not matter.
    pub(super) fn sort_unseen(&mut self, inodes: &BTreeSet<Inode>) -> Result<SortedFiles, CopyError> {
        let mut weighed = BTreeSet::new();
        for source in &mut self.sources {
            for (path, inode) in source.index.find(inodes) {
                if source.index.get(&path).is_none_or(|it| it.shape != Shape::File) || source.is_sqlite_index(&path) {
                    continue;
                }
                let bytes = match source.open()?.find(&path, &source.path)? {
                    Some(file) if source.file_system.has_reliable_holes() => count_bytes(&file),
                    Some(file) => file.metadata.len(),
                    None => 0,
                };
                weighed.insert((bytes.max(MIN_WEIGHT), Unseen { root: source.number, path, inode }));
            }
        }

        let mut sorted = SortedFiles::default();
        let mut total = 0_u64;
        for (weight, file) in weighed {
            total = total.saturating_add(weight);
            if total <= self.max_compared { sorted.small.push(file) } else { sorted.large.push(file) }
        }
        #[cfg(test)]
        if self.omission == Some(super::Omission::Mappings) {
            sorted.small.clear();
        }
        Ok(sorted)
    }
}
