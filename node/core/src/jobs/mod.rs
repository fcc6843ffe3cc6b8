//! Jobs, which run to completion. `engine::jobs` records that an own slot has finished, and opens the next slots.
//!
//! The owner of a slot writes one [`SlotResult`] record for it, the finish record. It outlives the node, so finished
//! work stays finished when the node dies. Until the record arrives, the claim's phase carries the same information. A
//! slot therefore runs at least once, and never again once its finish is known. Two partitioned nodes may both run it,
//! and then either finish counts.
//!
//! This module never records a finish that no node observed, and never starts a slot out of turn.
//!
//! [`SlotResult`]: dunlin_gossip::model::SlotResult

pub mod cron;
pub mod one_off;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;

use dunlin_gossip::model::{AllocId, Job, ServiceKey};
use dunlin_gossip::time::{Duration, Instant};

use crate::allocation::{OwnAllocation, Verdict, earliest};
use crate::contract::Exit;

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
    pub(crate) check_at: Option<Instant>,
    pub(crate) sweep_at: Option<Instant>,
}

impl Jobs {
    pub(crate) fn new(now: Instant) -> Self {
        Self { reported: BTreeSet::new(), opening: BTreeMap::new(), check_at: None, sweep_at: Some(now + SWEEP_DELAY) }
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

impl OwnAllocation {
    /// The job that this allocation runs.
    pub(crate) fn job(&self) -> Option<&Job> {
        self.service.as_ref()?.mode.job()
    }

    /// Adjusts the restart verdict for a job: the slot has succeeded, is retried, or has failed permanently.
    pub(crate) fn job_verdict(&mut self, verdict: Verdict, exit: Exit) -> Verdict {
        let Some(job) = self.job() else { return verdict };
        let limit = job.backoff_limit;
        match exit {
            Exit::Code(code) => self.code = Some(code),
            // Shells report a signal as 128 plus its number.
            Exit::Signal(signal) => self.code = Some(signal.saturating_add(128)),
            Exit::OutOfMemory => self.code = Some(128 + 9),
            Exit::Lost => {}
        }
        match verdict {
            _ if exit.is_success() => Verdict::Final(true),
            Verdict::Restart(_) if self.overdue || self.record.restarts >= limit => Verdict::Final(false),
            // Fail the slot instead of moving it: the job would do no better on another node.
            Verdict::Exhausted => Verdict::Final(false),
            Verdict::Restart(_) | Verdict::Final(_) => verdict,
        }
    }

    /// The prefix for the exit description of a run that timed out. Empty otherwise.
    pub(crate) fn timeout_prefix(&self) -> String {
        let limit = self.job().and_then(|job| job.timeout).filter(|_| self.overdue);
        limit.map_or_else(String::new, |limit| format!("not done within {} s: ", limit.as_secs()))
    }

    /// Starts the job's timeout, unless it is already running. `spent` is zero for a new run, and the time since the
    /// claim for an adopted one.
    pub(crate) fn start_job_timer(&mut self, now: Instant, spent: Duration) {
        if let Some(timeout) = self.job().and_then(|job| job.timeout) {
            self.expires.get_or_insert_with(|| now + timeout.saturating_sub(spent));
        }
    }
}
