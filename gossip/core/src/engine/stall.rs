//! Keeps a node talking while its disk is full or hangs.
//!
//! A node normally shows its own records only once they are on disk. With a stalled disk it could then neither report
//! the fault nor release a claim. So during a stall it shows its header, allocations and refusals at once. That is safe
//! because they describe only this boot, and the next boot's header voids them. All other records wait for the disk,
//! and so do `Durable` and `Stored`.

use alloc::vec::Vec;

use super::Gossip;
use super::upkeep::UPKEEP_PERIOD;
use super::writes::AfterPersist;
use crate::contract::{DiskStall, GossipEvent, GossipOutputs};
use crate::time::{Duration, Instant, Wall};
use crate::wire::{Kind, Record};

/// A disk hangs if it confirms nothing for this long. A guess: an image pull can delay an fsync on an SD card by
/// several seconds.
const HUNG_AFTER: Duration = Duration::from_secs(20);

/// Tracks whether the disk makes progress.
#[derive(Debug)]
pub(super) struct DiskWatch {
    stall: Option<DiskStall>,
    /// How long requests have waited since the last confirmation. Time in which this node was paused does not count.
    waited: Duration,
    checked_at: Instant,
}

impl DiskWatch {
    pub(super) const fn new(now: Instant) -> Self {
        Self { stall: None, waited: Duration::ZERO, checked_at: now }
    }
}

/// True for the records that a node shows before they are on its stalled disk.
#[must_use]
pub fn is_status(record: &Record) -> bool {
    record.id().writer().is_some() && matches!(record.id().kind, Kind::HEADER | Kind::ALLOCATION | Kind::REFUSAL)
}

impl Gossip {
    /// Why this node's disk takes no writes at present, if it takes none.
    #[must_use]
    pub const fn disk_stall(&self) -> Option<DiskStall> {
        self.disk.stall
    }

    /// Detects a disk that hangs.
    pub(super) fn watch_disk(&mut self, out: &mut GossipOutputs) {
        let passed = self.now.since(self.disk.checked_at).min(UPKEEP_PERIOD);
        self.disk.checked_at = self.now;
        if self.confirmed < self.persist_seq && !self.disk_failed {
            self.disk.waited += passed;
        }
        if self.disk.waited >= HUNG_AFTER && self.disk.stall.is_none() {
            self.set_stall(Some(DiskStall::Hung), out);
        }
    }

    /// Ends a stall after a confirmation, unless the disk is still slow and has more to do.
    pub(super) fn record_disk_progress(&mut self, out: &mut GossipOutputs) {
        let was_quick = core::mem::take(&mut self.disk.waited) < HUNG_AFTER;
        if was_quick || self.confirmed >= self.persist_seq {
            self.set_stall(None, out);
        }
    }

    pub(super) fn set_stall(&mut self, stall: Option<DiskStall>, out: &mut GossipOutputs) {
        if core::mem::replace(&mut self.disk.stall, stall) != stall {
            out.event(GossipEvent::DiskStall(stall));
        }
    }

    /// During a stall, merges and spreads the status records that wait for the disk.
    pub(super) fn show_status_if_stalled(&mut self, wall: Wall, out: &mut GossipOutputs) {
        if self.disk.stall.is_none() || self.disk_wiped {
            return;
        }
        let mut batches: Vec<Vec<Record>> = Vec::new();
        for (_, waiting) in &mut self.waiting {
            if let AfterPersist::Own(records, None) = waiting
                && records.iter().any(is_status)
            {
                batches.push(records.extract_if(.., |record| is_status(record)).collect());
            }
        }
        if batches.is_empty() {
            return;
        }
        for batch in batches {
            self.merge_own(wall, &batch, None, out);
        }
        // An emptied entry only causes `Durable`, which the last one implies for all before it.
        let is_empty =
            |waiting: &AfterPersist| matches!(waiting, AfterPersist::Own(records, None) if records.is_empty());
        let last = self.waiting.iter().rev().find(|(_, waiting)| is_empty(waiting)).map(|(seq, _)| *seq);
        self.waiting.retain(|(seq, waiting)| !is_empty(waiting) || Some(*seq) == last);
    }
}
