//! Follows the first start of a container on empty data.
//!
//! The entry scripts of databases make their data only if they find none. So a first start that ends early leaves half
//! a schema for good, and the next start looks healthy. The record keeps such an end, and passes it on to the replica's
//! next allocations.
//!
//! A first start is finished when the run's [check](super::checks) passes. A run without any check gives no sign of
//! that, so only its early exit with an error counts.

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, FirstStart, FirstStartFailure, ReplicaKey};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_placement as placement;

use super::OwnAllocation;
use super::checks::SideCheck;
use crate::contract::Exit;
use crate::text::RESTART_SHOWN;
use crate::view::View;

/// A run without any check that fails within this time has failed its first start. A guess.
const UNCHECKED_LENGTH: Duration = Duration::from_secs(30);

fn interruption(allocation: AllocId, at: Wall) -> FirstStartFailure {
    FirstStartFailure { at, allocation, detail: "it was interrupted".to_string() }
}

/// The unfinished first start that a new claim takes over from the replica's last one.
pub(crate) fn inherit(view: &View, replica: &ReplicaKey, wall: Wall) -> Option<Box<FirstStart>> {
    let (_, id, last) = view.of_replica(replica).max_by_key(|(.., alloc)| alloc.epoch)?;
    let mut first = last.first_start.clone()?;
    let failure = first.failure.get_or_insert_with(|| interruption(id, wall));
    (wall < failure.at.plus(RESTART_SHOWN)).then_some(first)
}

impl OwnAllocation {
    /// False if the replica has run with its mounts before. Many services never write to one of theirs, and must not be
    /// slower at each start for that.
    fn may_be_first(&self, view: &View) -> bool {
        let Some(spec) = self.spec().filter(|_| self.job().is_none()) else { return false };
        let volumes = placement::required_volumes(&self.record.replica, spec).filter(|it| !view.is_in_memory(it));
        let homes: Vec<_> = volumes.filter_map(|volume| view.volumes().get(&volume)).collect();
        if homes.iter().any(|home| home.vacant) {
            return true;
        }
        // Data that has been in use may still be empty: another service has mounted it, or a start has failed early.
        let has_used_data = !homes.is_empty() || !view.implicit_ties(&self.record.replica.service, spec).is_empty();
        !(self.has_run || self.record.ready_once || (has_used_data && self.has_files))
    }

    /// Decides whether the run that has just started is a first start.
    pub(crate) fn begin_first_start(&mut self, view: &View, id: AllocId, wall: Wall) {
        let mut earlier = self.record.first_start.take();
        self.is_first_run = match &earlier {
            Some(earlier) => self.empty_mounts >= earlier.empty_mounts,
            None => self.empty_mounts > 0 && self.may_be_first(view),
        };
        if self.is_first_run {
            let first = FirstStart { empty_mounts: self.empty_mounts, failure: None };
            self.record.first_start = self.check().map(|_| Box::new(first));
            return;
        }

        self.side_check.take_if(|check| matches!(**check, SideCheck::Ports { .. }));
        if let Some(earlier) = &mut earlier {
            earlier.failure.get_or_insert_with(|| interruption(id, wall));
        }
        self.record.first_start = earlier;
    }

    /// Records that the current run has made its data, if it was a first start.
    pub(crate) fn finish_first_start(&mut self) {
        self.is_first_run = false;
        self.record.first_start.take_if(|first| first.failure.is_none());
    }

    /// Records the failure of a first start, if the exit of the current run is one.
    pub(crate) fn fail_first_start(&mut self, id: AllocId, exit: Exit, detail: &str, now: Instant, at: Wall) {
        // Codes from 128 on stand for signals, as of `docker kill`.
        let is_own_error = matches!(exit, Exit::Code(1..128) | Exit::OutOfMemory);
        let failure = Some(FirstStartFailure { at, allocation: id, detail: detail.to_string() });
        if let Some(first) = self.record.first_start.as_mut().filter(|first| first.failure.is_none()) {
            first.failure = failure;
        } else if self.is_first_run && is_own_error && now.since(self.started) < UNCHECKED_LENGTH {
            self.record.first_start = Some(Box::new(FirstStart { empty_mounts: self.empty_mounts, failure }));
        }
    }
}
