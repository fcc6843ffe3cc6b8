//! Lets backups expire over random calendars, with pauses, failures and a clock that jumps.

use dunlin_gossip::model::Retention;
use dunlin_gossip::time::Wall;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::data::backup::summary::{Catalog, Summary};

const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;

fn make_summary(at: u64, is_complete: bool) -> Summary {
    let faults: &[&str] = if is_complete { &[] } else { &["the target is full"] };
    let summary = serde_json::json!({
        "cluster": "own", "at": at, "known_since": 0, "stacks": [], "parts": [], "faults": faults, "left_out": [],
    });
    serde_json::from_value(summary).expect("a summary")
}

/// The time between two runs. A long one is an outage, or a clock that jumps ahead for good.
fn pauses() -> impl Strategy<Value = u64> {
    prop_oneof![4 => 1..HOUR, 4 => HOUR..2 * DAY, 1 => DAY..400 * DAY]
}

/// The days by which the clock is wrong during one run.
fn clock_errors() -> impl Strategy<Value = i64> {
    prop_oneof![20 => Just(0), 1 => -10_000..-5_000_i64, 1 => 50_000..60_000_i64]
}

proptest! {
    /// A backup stands for all the time until its successor. A run with a clock far ahead may cost one day.
    #[test]
    fn each_kept_day_ends_with_its_complete_backup(
        daily in 2..9_u16,
        runs in vec((pauses(), clock_errors(), prop::bool::weighted(0.8)), 1..60),
    ) {
        let keep = Retention { last: 1, hourly: 0, daily, weekly: 0, monthly: 0 };
        let mut catalog = Catalog::default();
        let mut complete = Vec::new();
        let mut wrong_runs = 0;
        let mut now = 20_000 * DAY;
        for (pause, error, is_complete) in runs {
            now += pause;
            let clock = now.saturating_add_signed(error * DAY as i64);
            catalog.backups.push((now.to_string(), make_summary(clock, is_complete)));
            catalog.backups.sort_by_key(|(_, summary)| summary.at);
            let expired = catalog.list_expired("own", keep, Wall(clock));
            catalog.backups.retain(|(id, _)| !expired.contains(id));
            complete.extend((is_complete && error == 0).then_some(now));
            wrong_runs += usize::from(error != 0);

            let is_kept = |at: u64| catalog.backups.iter().any(|(id, _)| *id == at.to_string());
            let days: Vec<&[u64]> = complete.chunk_by(|left, right| left / DAY == right / DAY).collect();
            for day in days.iter().rev().take(usize::from(daily).saturating_sub(wrong_runs)) {
                prop_assert!(is_kept(day[day.len() - 1]));
            }
            if (1..usize::from(daily)).contains(&days.len()) && wrong_runs == 0 {
                prop_assert!(is_kept(complete[0]), "a mistake on the first day must not displace the first backup");
            }
        }
    }
}
