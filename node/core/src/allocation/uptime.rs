//! Readiness without a health check: a replica is ready once it has run for [`MIN_UPTIME`].
//!
//! The wait catches a program that exits right after its start. A replica that was ready at its revision before skips
//! it, so a failover or a restart after a crash costs no extra time. A job never waits: its exit code shows whether it
//! worked.

use dunlin_gossip::time::{Duration, Instant};

use super::OwnAllocation;

/// A guess: a program that rejects its configuration exits sooner, and each slot of a rollout can afford this long.
pub(super) const MIN_UPTIME: Duration = Duration::from_secs(1);

/// Whether the runs of an allocation last for [`MIN_UPTIME`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Uptime {
    /// When the current run will have lasted long enough; none if it was adopted as ready.
    reached_at: Option<Instant>,
    /// True while readiness waits for `reached_at`.
    is_awaited: bool,
    /// True if the last run ended before [`MIN_UPTIME`].
    was_short: bool,
}

impl Uptime {
    /// When the current run becomes ready, if it is waiting to reach the minimum uptime.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.reached_at.filter(|_| self.is_awaited)
    }

    /// Returns true, only once, when the run has reached the minimum uptime that it waits for.
    pub(crate) fn take_due(&mut self, now: Instant) -> bool {
        let is_due = self.due().is_some_and(|at| at <= now);
        self.is_awaited &= !is_due;
        is_due
    }

    /// Records the end of the current run.
    pub(crate) fn end(&mut self, now: Instant) {
        *self = Self { was_short: self.reached_at.is_some_and(|at| now < at), ..Self::default() };
    }
}

impl OwnAllocation {
    /// Makes a run without a health check ready, now or after [`MIN_UPTIME`].
    pub(crate) fn begin_unchecked(&mut self, now: Instant) {
        let is_proven = (self.was_ready || self.record.ready_once) && !self.uptime.was_short;
        self.uptime.reached_at = Some(now + MIN_UPTIME);
        self.uptime.is_awaited = !is_proven && self.job().is_none();
        // No check has failed, so the first restart is immediate even if this run ends before it is ready.
        self.well = true;
        if !self.uptime.is_awaited {
            self.mark_ready(now);
        }
    }
}
