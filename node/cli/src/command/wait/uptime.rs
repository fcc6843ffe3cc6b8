//! Watches replicas for some seconds, because they can be ready after one and crash after two.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dunlin_api::AllocationRow;
use dunlin_core::text::RUN_ONCE_HINT;
use dunlin_gossip::model::Phase;
use dunlin_gossip::time::Wall;

use crate::render::table::cell;
use crate::times::read_duration;

/// The variable that replaces [`DEFAULT_PERIOD`].
const VARIABLE: &str = "DUNLIN_MIN_UPTIME";
/// How long a replica must run. A guess: most programs that cannot work find that out sooner.
const DEFAULT_PERIOD: Duration = Duration::from_secs(5);
/// The longest period that the variable may set.
const MAX_PERIOD: Duration = Duration::from_secs(3_600);
/// A replica whose last exit is older than this has been running for a while: the longest backoff is a minute.
const SETTLED: Duration = Duration::from_secs(300);

/// The period for which a replica must run.
pub(super) fn period() -> Duration {
    let Some(text) = std::env::var(VARIABLE).ok().filter(|text| !text.is_empty()) else { return DEFAULT_PERIOD };
    read_duration(&text, "s").filter(|period| *period <= MAX_PERIOD).unwrap_or_else(|| {
        eprintln!("warning: {VARIABLE}={text} is ignored; write a duration such as 10s, of at most 1h");
        DEFAULT_PERIOD
    })
}

/// Knows since when each replica runs.
pub(super) struct Uptimes {
    period: Duration,
    /// The time of the write that the command waits for.
    written: Wall,
    /// For each running allocation: its number of restarts, and when it will have run for the period.
    runs: BTreeMap<String, (u32, Instant)>,
    is_first_look: bool,
    /// The services and causes of the exits that were reported.
    reported: BTreeSet<(String, String)>,
}

impl Uptimes {
    pub(super) const fn new(period: Duration, written: Wall) -> Self {
        Self { period, written, runs: BTreeMap::new(), is_first_look: true, reported: BTreeSet::new() }
    }

    /// Takes the current replicas, and returns the services that have one which has not run for the period.
    pub(super) fn find_young(&mut self, rows: &[AllocationRow], now: Instant) -> BTreeSet<String> {
        let before = std::mem::take(&mut self.runs);
        let is_first_look = std::mem::take(&mut self.is_first_look);
        let mut young = BTreeSet::new();
        for row in rows.iter().filter(|row| matches!(row.phase(), Some(Phase::Running | Phase::Healthy))) {
            let old_at = match before.get(&row.id) {
                Some((restarts, old_at)) if *restarts == row.restarts => *old_at,
                _ if is_first_look && self.ran_before_write(row) => now,
                _ => now + self.period,
            };
            self.runs.insert(row.id.clone(), (row.restarts, old_at));
            if now < old_at {
                young.insert(row.service.clone());
            }
        }
        young
    }

    /// True if a replica had run for the period when the command began.
    fn ran_before_write(&self, row: &AllocationRow) -> bool {
        let has_settled = row.last_exit.as_ref().is_none_or(|exit| Wall(exit.at_ms).plus(SETTLED) <= self.written);
        has_settled && Wall(row.since_ms).plus(self.period) <= self.written
    }

    /// Describes the restarts since the write, once for each service and cause.
    pub(super) fn describe_new_restarts(&mut self, rows: &[AllocationRow]) -> Vec<String> {
        let mut lines = Vec::new();
        for row in rows.iter().filter(|row| row.restarts > 0) {
            let Some(exit) = row.last_exit.as_ref().filter(|exit| Wall(exit.at_ms) >= self.written) else { continue };
            let hint = if exit.repeated_success { format!("; {RUN_ONCE_HINT}") } else { String::new() };
            let cause = format!("{}{hint}", exit.detail);
            if self.reported.insert((row.service.clone(), cause.clone())) {
                lines.push(cell(&format!("{} restarts: {cause}", row.replica)));
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use dunlin_api::ExitRow;

    use super::*;

    const WRITTEN: Wall = Wall(1_000_000);

    fn running(since_ms: u64) -> AllocationRow {
        let phase = "running".to_owned();
        AllocationRow { replica: "s/a.1".to_owned(), phase, ready: true, since_ms, ..AllocationRow::default() }
    }

    fn restarted(at_ms: u64, code: i32) -> AllocationRow {
        let last_exit =
            Some(ExitRow { at_ms, code: Some(code), repeated_success: code == 0, detail: format!("code {code}") });
        AllocationRow { restarts: 1, last_exit, ..running(0) }
    }

    #[test]
    fn period_begins_again_after_a_restart() {
        let mut uptimes = Uptimes::new(DEFAULT_PERIOD, WRITTEN);
        let start = Instant::now();
        let mut is_young = |row, seconds| !uptimes.find_young(&[row], start + Duration::from_secs(seconds)).is_empty();
        assert!(is_young(running(WRITTEN.0), 0));
        assert!(is_young(restarted(WRITTEN.0, 3), 4));
        assert!(is_young(restarted(WRITTEN.0, 3), 8));
        assert!(!is_young(restarted(WRITTEN.0, 3), 9));
    }

    #[test]
    fn only_a_replica_that_has_run_long_enough_is_not_watched() {
        let is_young = |row| !Uptimes::new(DEFAULT_PERIOD, WRITTEN).find_young(&[row], Instant::now()).is_empty();
        assert!(is_young(AllocationRow { phase: "healthy".to_owned(), ..running(WRITTEN.0) }));
        assert!(!is_young(running(WRITTEN.0 - 5_000)));
        assert!(!is_young(restarted(0, 3)));
        assert!(is_young(restarted(WRITTEN.0 - 60_000, 3)), "it may have just left its backoff");
    }

    #[test]
    fn restart_is_reported_once_and_repeated_code_0_gets_a_hint() {
        let mut uptimes = Uptimes::new(DEFAULT_PERIOD, WRITTEN);
        let rows = [restarted(0, 1), restarted(WRITTEN.0, 3), restarted(WRITTEN.0, 0)];
        let expected = ["s/a.1 restarts: code 3".to_owned(), format!("s/a.1 restarts: code 0; {RUN_ONCE_HINT}")];
        assert_eq!(uptimes.describe_new_restarts(&rows), expected);
        assert!(uptimes.describe_new_restarts(&rows).is_empty());
    }
}
