//! Names the blocks that the receiver has, instead of sending them.
//!
//! The receiver has the blocks of [donors](super::donors), and those that it has kept of unfinished cuts. It may fail
//! to find one. So the sender asks for such *misses* before each cut, and sends them.

use std::ops::Range;
use std::path::{Path, PathBuf};

use super::Sender;
use super::donors::{Donor, Donors};
use super::round::Pace;
use super::source::Source;
use super::watcher::Hint;
use crate::blocks::{Block, shorten_hash};
use crate::error::CopyError;
use crate::wire::{Command, MAX_RUN, Reply, Run};

/// The sender's knowledge of the blocks that it can name.
#[derive(Debug, Default)]
pub(super) struct Naming {
    /// True if the receiver knows [`Command::Reuse`].
    pub(super) is_allowed: bool,
    /// True if the copy has a cut. Before that, a removal takes effect at once, and leaves no donor.
    has_cut: bool,
    /// True from a miss to the next cut. No block is named meanwhile, so misses cannot keep a cut from succeeding.
    has_missed: bool,
    /// True if blocks were named since the last question for misses.
    pub(super) is_unconfirmed: bool,
    /// The sorted short hashes of the receiver's kept blocks.
    kept: Vec<u64>,
    /// The files whose kept blocks wait for the end of the stream's first round. The receiver needs long to write
    /// those, and a link that breaks meanwhile would bring no new block. None after that round.
    postponed: Option<Vec<(usize, PathBuf)>>,
    pub(super) donors: Donors,
}

impl Naming {
    /// Prepares a round that may wait.
    pub(super) fn prepare(&mut self, sources: &[Source]) {
        if self.is_allowed && self.has_cut {
            self.donors.renew_filter(sources);
        }
    }

    /// Returns a run of this one block, if the receiver should have the block.
    pub(super) fn name(&self, block: Block, length: usize, block_size: u64, donor: Option<&Donor>) -> Option<Run> {
        let donor = donor.filter(|donor| donor.blocks.binary_search(&block).is_ok());
        if self.has_missed || (donor.is_none() && self.kept.binary_search(&shorten_hash(&block.hash)).is_err()) {
            return None;
        }
        Some(Run {
            donor: donor.map(|donor| (donor.root as u32, donor.path.as_path().into())),
            first: block.index,
            block_size: block_size as u32,
            last_length: length as u32,
            hashes: vec![block.hash],
        })
    }

    /// True if this run has to wait until all new blocks are sent.
    pub(super) const fn must_postpone(&self, run: &Run) -> bool {
        self.postponed.is_some() && run.donor.is_none()
    }

    pub(super) fn postpone(&mut self, root: usize, path: &Path) {
        if let Some(postponed) = &mut self.postponed {
            postponed.push((root, path.to_owned()));
        }
    }

    /// Hints the files whose kept blocks have waited, once no other work is left.
    pub(super) fn recall_postponed(&mut self, sources: &mut [Source]) {
        if sources.iter().any(Source::has_work) {
            return;
        }
        for (root, path) in self.postponed.take().unwrap_or_default() {
            sources[root].add_hint(path, Hint::Written);
        }
    }

    pub(super) fn on_commit(&mut self) {
        self.has_cut = true;
        self.has_missed = false;
        self.kept = Vec::new();
        self.donors.on_commit();
    }
}

/// Adds a run to the run before it. Returns false if they do not make one run.
pub(super) fn join_runs(run: &mut Run, next: &Run) -> bool {
    let is_next = run.first + run.hashes.len() as u32 == next.first && run.last_length == run.block_size;
    let can_join = is_next && run.donor == next.donor && run.hashes.len() + next.hashes.len() <= MAX_RUN;
    if can_join {
        run.hashes.extend(&next.hashes);
        run.last_length = next.last_length;
    }
    can_join
}

impl Source {
    /// Has the next round send these blocks of a file, because the copy lacks them.
    fn forget_blocks(&mut self, path: PathBuf, ranges: &[Range<u32>], block_size: u64) -> Result<(), CopyError> {
        let copied = self.index.get_mut(&path).ok_or(CopyError::Protocol)?;
        ranges.iter().for_each(|range| copied.content.forget(range));
        copied.is_settled = false;
        if let Some(followed) = self.followed.get_mut(&path) {
            followed.put_back(ranges, block_size);
        }
        self.add_hint(path, Hint::Written);
        Ok(())
    }
}

impl Sender {
    /// Learns which blocks the receiver has kept. `held` is the number of its last cut.
    pub(super) fn list_kept_blocks(&mut self, held: u64) -> Result<(), CopyError> {
        self.naming.has_cut = held != 0;
        if !self.naming.is_allowed {
            return Ok(());
        }
        self.channel.send_now(&Command::ListKept { bytes: self.measured.0 })?;
        loop {
            match self.channel.read_reply()? {
                Reply::Kept(hashes) => self.naming.kept.extend(hashes),
                Reply::Done => break,
                _ => return Err(CopyError::Protocol),
            }
        }
        self.naming.kept.sort_unstable();
        self.naming.postponed = Some(Vec::new());
        Ok(())
    }

    /// Asks for the named blocks that the receiver has not found, and hints their files. Returns true if there are any.
    pub(super) fn collect_misses(&mut self) -> Result<bool, CopyError> {
        if !std::mem::take(&mut self.naming.is_unconfirmed) {
            return Ok(false);
        }
        self.channel.send_now(&Command::ListMisses)?;
        let mut has_misses = false;
        // The reply can follow the moment of a cut, so it must not count as the reply from which that cut is dated.
        loop {
            match self.channel.read_reply()? {
                Reply::Missed { root, path, blocks } => {
                    let source = self.sources.get_mut(root as usize).ok_or(CopyError::Protocol)?;
                    source.forget_blocks(path.into(), &blocks, self.block_size)?;
                    has_misses = true;
                }
                Reply::Done => break,
                _ => return Err(CopyError::Protocol),
            }
        }
        self.naming.has_missed |= has_misses;
        Ok(has_misses)
    }

    /// Sends the named blocks that the receiver has not found.
    pub(super) fn send_misses(&mut self) -> Result<(), CopyError> {
        if self.collect_misses()? {
            self.run_round(Pace::Free, false)?;
        }
        self.channel.flush()
    }
}
