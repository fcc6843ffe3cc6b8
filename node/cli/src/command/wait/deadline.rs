//! Decides when a wait for replicas has taken too long.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dunlin_api::AllocationRow;
use dunlin_gossip::model::Phase;

use crate::args::Durability;
use crate::command::write;

/// A step that a replica takes once on its way. A crash loop repeats steps, and so makes no progress.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Step {
    Ready,
    Finished,
}

/// The time limit of a wait. One that the user gives counts all time, and a default only the time since the last
/// progress.
#[derive(Debug)]
pub(crate) struct Deadline {
    started: Instant,
    limit: Duration,
    /// The time of the last progress. None if the user has given the limit.
    progressed_at: Option<Instant>,
    /// The steps that were seen, by replica and revision.
    steps: BTreeSet<(String, String, Step)>,
}

impl Deadline {
    /// Starts the clock.
    pub(crate) fn new(given: Option<Duration>, default: Duration) -> Self {
        let started = Instant::now();
        let progressed_at = given.is_none().then_some(started);
        Self { started, limit: given.unwrap_or(default), progressed_at, steps: BTreeSet::new() }
    }

    /// Starts the clock of `--timeout`.
    pub(crate) fn of_flag(durability: &Durability) -> Self {
        let limit = write::timeout(durability);
        Self::new(durability.timeout.map(|_| limit), limit)
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Looks for progress in the current rows of the services that the command waits for.
    pub(crate) fn observe(&mut self, rows: &[AllocationRow], now: Instant) {
        let Some(progressed_at) = &mut self.progressed_at else { return };
        for row in rows {
            let step = match row.ended_ms {
                Some(_) => Some(Step::Finished),
                None => row.ready.then_some(Step::Ready),
            };
            let is_new = step.is_some_and(|step| self.steps.insert((row.replica.clone(), row.revision.clone(), step)));
            if is_new || row.pull.as_ref().is_some_and(|pull| pull.advancing) || awaits_first_result(row) {
                *progressed_at = now;
            }
        }
    }

    /// True if the limit and this extra time have passed.
    pub(crate) fn has_passed(&self, extra: Duration, now: Instant) -> bool {
        now.saturating_duration_since(self.progressed_at.unwrap_or(self.started)) > self.limit + extra
    }
}

/// True while a first start, or the check of an image, has no result yet. The check's own timing bounds that.
pub(super) fn awaits_first_result(row: &AllocationRow) -> bool {
    let is_unchecked = row.image_check.as_ref().is_some_and(|check| check.healthy.is_none());
    (row.first_start || is_unchecked) && row.restarts < super::MAX_RESTARTS && row.phase() == Some(Phase::Running)
}

#[cfg(test)]
mod tests {
    use dunlin_api::read_lenient;
    use serde_json::{Value, json};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    /// Shows a deadline the same row each second for two limits. Returns true if it has passed by then.
    fn passes(given: Option<Duration>, row: &Value) -> bool {
        let mut deadline = Deadline::new(given, LIMIT);
        let times = (0..120).map(|second| deadline.started + Duration::from_secs(second)).collect::<Vec<_>>();
        times.iter().for_each(|now| deadline.observe(&[read_lenient(row)], *now));
        deadline.has_passed(Duration::ZERO, deadline.started + 2 * LIMIT)
    }

    #[test]
    fn default_outlasts_a_pull_only_while_it_advances() {
        assert!(!passes(None, &json!({"pull": {"advancing": true}})));
        assert!(passes(None, &json!({"pull": {"advancing": false}})));
    }

    #[test]
    fn given_limit_holds_during_a_pull() {
        assert!(passes(Some(LIMIT), &json!({"pull": {"advancing": true}})));
    }

    #[test]
    fn default_outlasts_the_first_check_but_not_a_crash_loop() {
        assert!(!passes(None, &json!({"phase": "running", "first_start": true})));
        assert!(passes(None, &json!({"phase": "running", "first_start": true, "restarts": 3})));
        assert!(passes(None, &json!({"phase": "running", "ready": true})));
    }
}
