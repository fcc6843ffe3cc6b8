//! Jobs, which run to completion. `engine::jobs` records that an own slot has finished, and opens the next slots.
//!
//! The owner of a slot writes one [`SlotResult`] record for it, the finish record. It outlives the node, so finished
//! work stays finished when the node dies. Until the record arrives, the claim's phase carries the same information. A
//! slot therefore runs at least once, and never again once its finish is known. Two partitioned nodes may both run it,
//! and then either finish counts.
//!
//! A migration with one try is the exception: it counts as failed if it is interrupted, or if its node is lost. This
//! module never records a success that no node observed, and never starts a slot out of turn.
//!
//! [`SlotResult`]: dunlin_gossip::model::SlotResult

pub mod cron;
pub mod one_off;

use alloc::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::model::{AllocId, ReplicaKey, ServiceKey};
use dunlin_gossip::time::{Duration, Instant};

use crate::allocation::earliest;

/// The delay before a sweep for obsolete (void) finish records, and their minimum age for deletion. The record that
/// makes them obsolete may reach other nodes later than this one.
pub(crate) const SWEEP_DELAY: Duration = Duration::from_secs(60);

/// The pending work for jobs.
#[derive(Clone, Debug)]
pub(crate) struct Jobs {
    /// Own claims whose finish record has been written.
    pub(crate) reported: BTreeSet<AllocId>,
    /// Jobs with a newly finished slot, and when their next slot may start.
    pub(crate) opening: BTreeMap<ServiceKey, Instant>,
    /// Slots that this node would have claimed, had another not used up their only try.
    pub(crate) spent: BTreeSet<ReplicaKey>,
    pub(crate) check_at: Option<Instant>,
    pub(crate) sweep_at: Option<Instant>,
}

impl Jobs {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            reported: BTreeSet::new(),
            opening: BTreeMap::new(),
            spent: BTreeSet::new(),
            check_at: None,
            sweep_at: Some(now + SWEEP_DELAY),
        }
    }

    /// Schedules a check for own slots that have finished.
    pub(crate) fn schedule_check(&mut self, now: Instant) {
        self.check_at = earliest(self.check_at, Some(now));
    }

    /// Schedules a sweep for void finish records.
    pub(crate) fn schedule_sweep(&mut self, now: Instant) {
        self.sweep_at = self.sweep_at.or(Some(now + SWEEP_DELAY));
    }

    pub(crate) fn next(&self) -> Option<Instant> {
        earliest(earliest(self.check_at, self.sweep_at), self.opening.values().min().copied())
    }
}
