//! Decides when the owner of an address runs the operator's hook: retries and the rate limit.

use alloc::string::String;

use dunlin_gossip::model::FloatingStatus;
use dunlin_gossip::time::{Duration, Instant};

/// The pause after the first failure. It doubles with each further one.
const FIRST_RETRY: Duration = Duration::from_secs(2);
const LONGEST_RETRY: Duration = Duration::from_secs(300);
/// After a burst, a node runs the hook of an address at most once in this time. Cloud APIs limit their clients.
const PERIOD: Duration = Duration::from_secs(20);
/// The runs that may follow each other without a pause.
const BURST: u32 = 4;

/// The runs of one address's hook on one node.
#[derive(Debug, Default)]
pub struct HookSchedule {
    /// When the next run is wanted.
    due: Option<Instant>,
    is_running: bool,
    /// The failures in a row.
    failures: u32,
    /// The result of the last run that has ended.
    result: Option<Result<(), String>>,
    /// When the whole burst is available again.
    refilled_at: Instant,
}

impl HookSchedule {
    /// The status of an owner with this hook.
    pub(super) fn status(&self) -> FloatingStatus {
        match &self.result {
            None => FloatingStatus::HookRunning,
            Some(Ok(())) => FloatingStatus::Owner,
            Some(Err(error)) => FloatingStatus::HookFailed(error.clone()),
        }
    }

    /// The number of failures in a row.
    pub(super) const fn failures(&self) -> u32 {
        self.failures
    }

    /// Asks for a run that starts after this moment.
    pub const fn request(&mut self, now: Instant) {
        self.due = Some(now);
    }

    /// Forgets all but the rate limit.
    pub(super) fn cancel(&mut self) {
        *self = Self { refilled_at: self.refilled_at, ..Self::default() };
    }

    /// Returns true if a run starts now.
    pub fn start(&mut self, now: Instant) -> bool {
        let is_limited = self.refilled_at > now + PERIOD * (BURST - 1);
        if self.is_running || is_limited || self.due.take_if(|at| *at <= now).is_none() {
            return false;
        }
        self.refilled_at = self.refilled_at.max(now) + PERIOD;
        self.is_running = true;
        true
    }

    /// Records the result of a run, and schedules a retry after a failure.
    pub fn finish(&mut self, result: Result<(), String>, now: Instant) {
        // The operator has replaced the program of this run.
        if !core::mem::take(&mut self.is_running) {
            return;
        }
        if self.result.insert(result).is_ok() {
            self.failures = 0;
            return;
        }
        let pause = FIRST_RETRY.saturating_mul(2_u32.saturating_pow(self.failures)).min(LONGEST_RETRY);
        self.failures = self.failures.saturating_add(1);
        self.due = self.due.or(Some(now + pause));
    }
}
