//! Rereads both sides slowly, a slice after each cut, and so finds a copy that is wrong.
//!
//! The copy must equal the index. The original may have changed since the cut, but then the next cut must have a hint
//! that explains it. A check repairs nothing: it ends the stream, and the next stream begins by comparing everything.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::index::{Copied, inode_of};
use super::resume::Waits;
use super::source::{Source, Special};
use super::{Sender, read_clock};
use crate::attributes::Attributes;
use crate::blocks::Block;
use crate::error::{AtPath as _, CopyError};
use crate::tree::stamp_of;
use crate::wire::{Command, Description, Reply, Shape, WirePath, digest_names};

/// The most entries and bytes of one slice. With a slice every 5 s, that is 5 million files or 2 TB a week.
const SLICE_ENTRIES: usize = 64;
const SLICE_BYTES: u64 = 16 << 20;
/// The most bytes of one slice beside a busy tail. The tail waits for the slice, and busy data has a cut each second.
const TAIL_SLICE_BYTES: u64 = 4 << 20;
/// The pauses between passes over the entries that were written, and over all entries.
const WRITTEN_PAUSE: Duration = Duration::from_secs(30 * 60);
const ALL_PAUSE: Duration = Duration::from_secs(3 * 24 * 3_600);

/// The place where a pass continues.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Cursor {
    root: usize,
    path: WirePath,
    block: u32,
}

/// A pass over the entries, or the pause before it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Pass {
    covers_all: bool,
    /// The time since boot at which the pass begins.
    due: Duration,
    cursor: Cursor,
}

impl Pass {
    pub(super) fn later(covers_all: bool) -> Self {
        Self::after(covers_all, if covers_all { ALL_PAUSE } else { WRITTEN_PAUSE })
    }

    pub(super) fn after(covers_all: bool, pause: Duration) -> Self {
        Self { covers_all, due: read_clock(libc::CLOCK_BOOTTIME) + pause, cursor: Cursor::default() }
    }

    pub(super) fn now(covers_all: bool) -> Self {
        Self::after(covers_all, Duration::ZERO)
    }

    /// Takes the next entries, up to `room` blocks. The cursor is then beyond the roots if the pass has ended.
    fn take_slice(&mut self, sources: &mut [Source], mut room: usize) -> Vec<Item> {
        let mut items = Vec::new();
        let covers_all = self.covers_all;
        let is_wanted = move |copied: &Copied| covers_all || copied.is_unchecked;
        while items.len() < SLICE_ENTRIES
            && room > 0
            && let Some(source) = sources.get_mut(self.cursor.root)
        {
            let Cursor { root, path, block } = self.cursor.clone();
            let path = PathBuf::from(path);
            let is_content = !source.is_further_name(&path);
            if let Some(copied) = source.index.get_mut(&path).filter(|it| is_content && (block > 0 || is_wanted(it))) {
                copied.is_unchecked &= block > 0;
                let mut blocks = copied.content.slice(block, room + 1);
                let rest = if blocks.len() > room { blocks.pop() } else { None };
                room -= blocks.len();
                items.push(Item {
                    root,
                    path: path.clone(),
                    range: block..rest.map_or(u32::MAX, |it| it.index),
                    blocks,
                });
                if let Some(rest) = rest {
                    self.cursor.block = rest.index;
                    break;
                }
            }
            self.cursor = match source.index.next_after(&path, is_wanted) {
                Some(path) => Cursor { root, path: path.as_path().into(), block: 0 },
                None => Cursor { root: root + 1, ..Cursor::default() },
            };
        }
        items
    }
}

/// An entry, or a part of a large file, and the blocks that the index has for it.
#[derive(Debug)]
struct Item {
    root: usize,
    path: PathBuf,
    range: Range<u32>,
    blocks: Vec<Block>,
}

/// The blocks before `end` of a file, which both sides have had as the index has them at this stamp.
#[derive(PartialEq, Eq)]
pub(super) struct Verified {
    root: usize,
    path: PathBuf,
    stamp: u64,
    end: u32,
}

impl Source {
    /// Compares an item with its copy, and notes it as a suspect if the original differs. Returns the original's stamp
    /// if it does not.
    fn compare(&mut self, item: &Item, copy: Option<Description>, block_size: u64) -> Result<Option<u64>, CopyError> {
        let Item { path, range, blocks, .. } = item;
        let label = self.path.join(path);
        let Some(copied) = self.index.get(path) else { return Ok(None) };
        let has_names =
            |copy: &Description| copy.shape != Shape::Folder || copy.names == digest_names(self.index.names(path));
        let copy = copy.filter(|copy| copy.shape == copied.shape && copy.blocks == *blocks && has_names(copy));
        let copy = copy.ok_or_else(|| CopyError::Damaged(label.clone()))?;
        let found = self.open()?.find(path, &self.path)?;
        let Some(entry) = found.filter(|entry| inode_of(entry.identity()) == copied.inode) else {
            self.suspects.insert(path.clone(), None);
            return Ok(None);
        };
        let original = Description::of(&entry, range, block_size).at(&label)?;
        if original == copy {
            return Ok(Some(stamp_of(&entry)));
        }
        let attributes = Attributes::read(&entry).at(&label)?;
        let is_as_sent = attributes.digest(&entry) == copied.attributes;
        if (is_as_sent && attributes.coarse_digest(&entry) != copy.attributes)
            || (original.shape == Shape::Other && Special::read(&entry).at(&label)?.stamp == copied.stamp)
        {
            return Err(CopyError::Damaged(label));
        }
        let is_in = |others: &[Block], block: &Block| others.binary_search(block).is_ok();
        let changed = original.blocks.iter().find(|block| !is_in(blocks, block));
        let changed = changed.or_else(|| blocks.iter().find(|block| !is_in(&original.blocks, block)));
        self.suspects.insert(path.clone(), changed.map(|block| block.index));
        Ok(None)
    }
}

impl Sender {
    /// Starts to compare everything. [`Self::is_checking`] is true until a cut has confirmed the result.
    pub fn begin_check(&mut self) {
        self.passes[1] = Pass::now(true);
        self.check = Check::Asked;
    }

    /// True while the check that [`Self::begin_check`] has started goes on.
    #[must_use]
    pub fn is_checking(&self) -> bool {
        matches!(self.check, Check::Asked | Check::Ended { was_asked: true })
    }

    /// Compares the next slice, if one is due and nothing has been sent since the last cut. Returns false otherwise.
    ///
    /// # Errors
    /// The copy is damaged, a file cannot be read, or the receiver fails.
    pub fn check_some(&mut self) -> Result<bool, CopyError> {
        let mut has_progressed = false;
        for which in 0..self.passes.len() {
            if self.is_committed && self.passes[which].due <= read_clock(libc::CLOCK_BOOTTIME) {
                has_progressed |= self.check_slice(which).map_err(|error| self.give_up(error))?;
            }
        }
        Ok(has_progressed)
    }

    fn check_slice(&mut self, which: usize) -> Result<bool, CopyError> {
        let block_size = self.block_size;
        let before = self.passes[which].cursor.clone();
        let bytes = if self.has_busy_tail() { TAIL_SLICE_BYTES } else { SLICE_BYTES };
        let items = self.passes[which].take_slice(&mut self.sources, (bytes / block_size) as usize);
        for Item { root, path, range, .. } in &items {
            self.channel.queue(&Command::Select(*root as u32), &[]);
            self.channel
                .queue(&Command::Describe { path: path.as_path().into(), blocks: range.clone(), block_size }, &[]);
        }
        self.channel.flush()?;
        let replies: Vec<Reply> = items.iter().map(|_| self.read_reply()).collect::<Result<_, _>>()?;
        if replies.iter().any(|reply| matches!(reply, Reply::Held)) {
            self.passes[which].cursor = before;
            for Item { root, path, .. } in &items {
                if let Some(copied) = self.sources[*root].index.get_mut(path) {
                    copied.is_unchecked = true;
                }
            }
            return Ok(false);
        }
        for (item, reply) in items.iter().zip(replies) {
            let Reply::Described(copy) = reply else { return Err(CopyError::Protocol) };
            if let Some(stamp) = self.sources[item.root].compare(item, copy, block_size)? {
                self.record_verified(which, item, stamp)?;
            }
        }
        let pass = &mut self.passes[which];
        if pass.cursor.root >= self.sources.len() {
            if pass.covers_all {
                self.check = Check::Ended { was_asked: self.check == Check::Asked };
            }
            *pass = Pass::later(pass.covers_all);
        }
        Ok(true)
    }

    /// Records an item that both sides have as the index has it. Once a pass has found all of a resting file so, that
    /// file no longer rests on write events, and a boot or a move can trust it.
    fn record_verified(&mut self, which: usize, item: &Item, stamp: u64) -> Result<(), CopyError> {
        let Item { root, path, range, .. } = item;
        let source = &mut self.sources[*root];
        let before = self.verified[which].take();
        let Some(copied) = source.index.get_mut(path) else { return Ok(()) };
        let is_resting = copied.is_settled
            && copied.stamp == stamp
            && !source.followed.contains_key(path)
            && !self.open_files.access.contains_key(&copied.inode);
        if !copied.rests_on_events || !is_resting {
            return Ok(());
        }

        let verified = Verified { root: *root, path: path.clone(), stamp, end: range.start };
        if range.start > 0 && before.as_ref() != Some(&verified) {
            return Ok(());
        }
        if range.end < u32::MAX {
            self.verified[which] = Some(Verified { end: range.end, ..verified });
            return Ok(());
        }

        copied.rests_on_events = false;
        if let Some(log) = self.resume_log.as_mut().filter(|_| copied.waits == Waits::LOGGED) {
            copied.waits = Waits::ONE;
            log.revoke(*root, path)?;
        }
        Ok(())
    }
}

/// The progress of the pass over all entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Check {
    /// The pass is not due, or no caller waits for its result.
    Routine,
    Asked,
    /// The pass has ended. The next cut decides on the remaining suspects, and tells the receiver.
    Ended {
        was_asked: bool,
    },
}
