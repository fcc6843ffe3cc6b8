//! Measures with the twin's services how often copies interrupt calls, and how often a takeover loses rows.

use std::time::{Duration, Instant};

use dunlin_tests::site::Init;

use super::SHORT;
use super::events::{Event, cut_power_and_boot};
use super::project::{FOLDER, MARIADB, Project, SQLITE, WITNESS};
use super::reports::ALL_KEPT;
use super::side::{Runner, Side};

/// A group fails over three times an hour at most.
const CUTS_PER_SITE: u64 = 3;

fn read_count(variable: &str, default: u64) -> u64 {
    let Ok(value) = std::env::var(variable) else { return default };
    value.parse().ok().filter(|count| *count > 0).unwrap_or_else(|| panic!("{variable} takes a whole number from 1"))
}

/// Keeps a pace for some time. Returns the longest lag of the copy, because making no copy interrupts no call either.
fn watch_lag(side: &Side, is_busy: bool, time: Duration) -> Duration {
    side.reports.set_busy(is_busy);
    let began = Instant::now();
    let mut copied = began;
    let mut longest = Duration::ZERO;
    while began.elapsed() < time {
        std::thread::sleep(Duration::from_millis(500));
        if let Ok(lag) = side.measure_lag() {
            copied = Instant::now() - lag;
        }
        longest = longest.max(copied.elapsed());
    }
    side.reports.set_busy(false);
    longest
}

#[test]
#[ignore = "takes DUNLIN_MINUTES, or else ten, for each of three file systems"]
fn copies_under_load_interrupt_no_call_on_ext4_xfs_and_btrfs() {
    let project = Project { parts: &[WITNESS, SQLITE], ..SHORT };
    if !project.can_run("copies_under_load_interrupt_no_call_on_ext4_xfs_and_btrfs") {
        return;
    }
    let half = Duration::from_mins(read_count("DUNLIN_MINUTES", 10)) / 2;
    let mut total = 0;
    for file_system in ["ext4", "xfs", "btrfs"] {
        let mut side = Side::start(project, Runner::Standby, Init::from_env());
        side.site.add_disk(0, FOLDER, file_system, 4 << 30);
        Event::FirstStart.apply(&mut side);

        for (is_busy, pace) in [(false, "at 10 rows a second"), (true, "without a rest")] {
            let lag = watch_lag(&side, is_busy, half);
            side.wait_for_rows(0);
            side.wait_for_protection();
            let calls = side.reports.count_lines("interrupted call");
            side.reports.take_observations();
            println!("{file_system}, {half:?} {pace}: {calls} interrupted calls; the longest lag was {lag:.1?}");
            total += calls;
        }
    }
    assert_eq!(total, 0, "interrupted calls");
}

#[test]
#[ignore = "makes DUNLIN_POWER_CUTS, or else 20, and needs the image of `.ci/debian-apps FILE mariadb`"]
fn mariadb_with_failover_loses_no_row_in_nine_of_ten_power_cuts() {
    let project = Project { parts: &[MARIADB], ..SHORT };
    if !project.can_run("mariadb_with_failover_loses_no_row_in_nine_of_ten_power_cuts") {
        return;
    }
    let cuts = read_count("DUNLIN_POWER_CUTS", 20);
    let mut lossless = 0;
    for first in (0..cuts).step_by(CUTS_PER_SITE as usize) {
        let mut side = Side::start(project, Runner::Failover, Init::from_env());
        Event::FirstStart.apply(&mut side);

        for cut in first..cuts.min(first + CUTS_PER_SITE) {
            side.wait_for_protection();
            // The cut falls at another moment between two rows, and between two copies, each time.
            std::thread::sleep(Duration::from_millis(4_000 + 637 * cut % 1_000));
            cut_power_and_boot(&mut side);
            let seen = side.reports.take_observations();
            let list_values = |aspect: &str| Vec::from_iter(&seen[&(MARIADB.name.to_owned(), aspect.to_owned())]);
            assert_eq!(list_values("check"), ["OK"]);
            assert_eq!(list_values("gaps between rows"), ["0"]);
            println!("rows after power cut {}: {:?}", cut + 1, list_values("rows"));
            lossless += u64::from(list_values("rows") == [ALL_KEPT]);
        }
    }
    println!("MariaDB at 10 rows a second has lost no row in {lossless} of {cuts} power cuts");
    assert!(10 * lossless >= 9 * cuts);
}
