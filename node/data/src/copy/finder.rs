//! Finds the blocks that a sender names instead of sending them, and remembers those that it cannot find.
//!
//! A block counts only if it has the named hash, so it does not matter which state the copy's files are in.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::journal::JournalWriter;
use super::kept::{BlockFile, KeptBlocks};
use super::{GroupCopy, JOURNAL};
use crate::blocks::hash_block;
use crate::error::{AtPath as _, CopyError};
use crate::packing::Unpacker;
use crate::tree::{remove_below, rename_below};
use crate::wire::{Command, HASHES_PER_MESSAGE, Reply};

/// A block that the sender has named.
pub(super) struct Wanted<'a> {
    pub(super) hash: &'a [u8; 12],
    /// The file of the copy that should have it at `offset`.
    pub(super) donor: Option<&'a File>,
    pub(super) offset: u64,
    pub(super) length: usize,
}

pub(super) struct Finder {
    pub(super) kept: KeptBlocks,
    /// The writes that the copy's files lack. They are indexed only once a block is found nowhere else.
    journal: Option<BlockFile>,
    unpacker: Unpacker,
    /// The entry that the last `Open` has named.
    open: PathBuf,
    /// For each root, the indexes of the blocks that were not found and are not reported yet.
    misses: Vec<BTreeMap<PathBuf, Vec<Range<u32>>>>,
}

impl Finder {
    pub(super) fn new(kept: KeptBlocks, roots: usize) -> Self {
        let misses = vec![BTreeMap::new(); roots];
        Self { kept, journal: None, unpacker: Unpacker::default(), open: PathBuf::new(), misses }
    }

    /// Fills `block` with a wanted block. Returns false if the copy does not have it.
    pub(super) fn find(
        &mut self,
        wanted: &Wanted<'_>,
        copy: &GroupCopy,
        journal: &mut JournalWriter,
        block: &mut Vec<u8>,
    ) -> Result<bool, CopyError> {
        let is_found = wanted.donor.is_some_and(|donor| read_donor(donor, wanted, block))
            || self.kept.blocks.as_mut().is_some_and(|kept| kept.read(wanted.hash, &mut self.unpacker, block))
            || self.read_journal(wanted.hash, copy, journal, block)?;

        // A hash leaves out the zeros at the end of a block, so the found block may have more or fewer of them.
        if !is_found || block.iter().skip(wanted.length).any(|byte| *byte != 0) {
            return Ok(false);
        }
        block.resize(wanted.length, 0);
        Ok(true)
    }

    fn read_journal(
        &mut self,
        hash: &[u8; 12],
        copy: &GroupCopy,
        writer: &mut JournalWriter,
        block: &mut Vec<u8>,
    ) -> Result<bool, CopyError> {
        if self.journal.as_mut().is_some_and(|journal| journal.read(hash, &mut self.unpacker, block)) {
            return Ok(true);
        }
        let path = copy.folder.join(JOURNAL);
        let journal = match &mut self.journal {
            Some(journal) => journal,
            none => none.insert(BlockFile::open_journal(&path, copy.ledger.lock().unapplied.start).at(&path)?),
        };
        if journal.end < writer.length() {
            writer.write_buffer()?;
            journal.index_journal(&path, writer.length())?;
        }
        Ok(journal.read(hash, &mut self.unpacker, block))
    }

    /// Follows the paths in a change, so that a miss is reported under its file's present path.
    pub(super) fn on_change(&mut self, root: usize, change: &Command) {
        match change {
            Command::Open(path, _) => path.as_ref().clone_into(&mut self.open),
            Command::Remove(path) => {
                remove_below(&mut self.misses[root], path.as_ref());
            }
            Command::Rename { from, to } => rename_below(&mut self.misses[root], from.as_ref(), to.as_ref()),
            _ => {}
        }
    }

    /// Records that the open file lacks a block.
    pub(super) fn record_miss(&mut self, root: usize, index: u32) {
        let ranges = self.misses[root].entry(self.open.clone()).or_default();
        match ranges.last_mut() {
            Some(last) if last.end == index => last.end = index.saturating_add(1),
            _ => ranges.push(index..index.saturating_add(1)),
        }
    }

    /// True if the changes so far lack blocks, and the sender does not know that.
    pub(super) fn has_misses(&self) -> bool {
        self.misses.iter().any(|misses| !misses.is_empty())
    }

    /// Takes the misses, as the replies that report them.
    pub(super) fn take_misses(&mut self) -> Vec<Reply> {
        let mut replies = Vec::new();
        for (root, misses) in (0..).zip(&mut self.misses) {
            for (path, ranges) in std::mem::take(misses) {
                let path: &Path = &path;
                for blocks in ranges.chunks(HASHES_PER_MESSAGE) {
                    replies.push(Reply::Missed { root, path: path.into(), blocks: blocks.to_vec() });
                }
            }
        }
        replies
    }

    /// Forgets the blocks of unfinished cuts, because a whole cut has come.
    pub(super) fn on_commit(&mut self) -> Result<(), CopyError> {
        self.journal = None;
        self.kept.delete()
    }
}

/// Reads a block from its donor. An unreadable donor is a miss, and is left to the checks.
fn read_donor(donor: &File, wanted: &Wanted<'_>, block: &mut Vec<u8>) -> bool {
    block.clear();
    block.resize(wanted.length, 0);
    donor.read_at(block, wanted.offset).is_ok() && hash_block(block) == *wanted.hash
}
