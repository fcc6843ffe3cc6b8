//! Runs a standby's upkeep over random calendars, and checks what a restore would find.

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{Lineage, UpdateId, VolumeName};
use dunlin_gossip::rng::{Rng, Seed};

use super::*;

/// A standby that looks at its history once an hour.
#[derive(Default)]
struct Standby {
    /// The true time and the clock's error, in hours.
    hour: u64,
    clock_error: i64,
    lacks_copy: bool,
    ages: Ages,
    /// The id of each point is its true hour.
    points: Vec<Point>,
    /// The hours of all saves.
    saves: Vec<u64>,
}

impl Standby {
    fn read_clock(&self) -> Wall {
        Wall((20_000 * DAY + self.hour).saturating_add_signed(self.clock_error) * HOUR_MS)
    }

    fn pass_hour(&mut self, saved: Option<PointKind>) {
        self.hour += 1;
        let now = self.read_clock();
        if let Some(kind) = saved {
            self.points.push(Point { id: self.hour.to_string(), saved_at: now, ..Point::new(now, kind) });
            self.saves.push(self.hour);
        }

        self.ages = self.ages.advance(&self.points, !self.lacks_copy, now);
        let expired = self.ages.list_expired(&self.points);
        self.points.retain(|point| !expired.contains(&point.id));
    }

    fn pass_hours(&mut self, count: u64, saved: Option<PointKind>) {
        for _ in 0..count {
            self.pass_hour(saved);
        }
    }

    fn fill_disk(&mut self) {
        while let Some(dropped) = self.ages.choose_for_room(&self.points, |_| false).cloned() {
            self.points.retain(|point| *point != dropped);
        }
    }

    fn list_kept(&self) -> Vec<u64> {
        self.points.iter().map(|point| point.id.parse().expect("an hour")).collect()
    }

    /// The states of the last hours: each with the hour of its save, and that of the next.
    fn list_states(&self, hours: u64) -> impl Iterator<Item = (u64, u64)> {
        let ends = self.saves.iter().skip(1).copied().chain([u64::MAX]);
        self.saves.iter().copied().zip(ends).filter(move |(_, end)| *end >= self.hour.saturating_sub(hours))
    }

    /// The history reaches back a week, and has each state of that week that lasted this long.
    fn assert_week(&self, lasting: u64) {
        let kept = self.list_kept();
        for (saved, end) in self.list_states(WEEK) {
            assert!(kept[0] <= saved, "hour {}: nothing is as old as {saved} in {kept:?}", self.hour);
            assert!(end - saved < lasting || kept.contains(&saved), "hour {}: no {saved} in {kept:?}", self.hour);
        }
    }

    fn assert_day(&self) {
        let kept = self.list_kept();
        assert!(self.list_states(DAY).all(|(saved, _)| kept.contains(&saved)), "hour {}: {kept:?}", self.hour);
    }
}

/// Mixes busy, slow and quiet spells. Calls `each_hour` after each upkeep.
fn run_calendars(each_hour: impl Fn(&mut Standby, &mut Rng)) {
    for seed in 0..40 {
        let mut rng = Seed(seed).rng();
        let mut standby = Standby::default();
        for _ in 0..10 {
            let activity = [0, 2, 30, 100][rng.below(4) as usize];
            for _ in 0..rng.range(1..2 * WEEK) {
                standby.pass_hour((rng.below(100) < activity).then_some(PointKind::Hourly));
                each_hour(&mut standby, &mut rng);
            }
        }
    }
}

#[test]
fn any_calendar_keeps_each_hour_of_a_day_and_each_day_of_a_week() {
    run_calendars(|standby, _| {
        standby.assert_day();
        standby.assert_week(DAY);
        let kept = standby.list_kept();
        let mut at_midnight = standby.list_states(WEEK).filter(|(saved, end)| saved / DAY != end / DAY);
        assert!(at_midnight.all(|(saved, _)| kept.contains(&saved)));
        assert!(kept.len() <= 35, "{kept:?}");
    });
}

#[test]
fn clock_that_jumps_either_way_expires_nothing_early() {
    run_calendars(|standby, rng| {
        standby.assert_day();
        standby.assert_week(DAY);
        if rng.below(100) == 0 {
            standby.clock_error = [0, 40, -40, 5_000, -19_000][rng.below(5) as usize] * 24;
        }
    });
}

#[test]
fn full_disk_leaves_a_week_of_history_with_each_state_that_lasted_two_days() {
    run_calendars(|standby, rng| {
        if rng.below(20) == 0 {
            standby.fill_disk();
            assert!(standby.points.len() <= 6, "{:?}", standby.list_kept());
        }
        standby.assert_week(2 * DAY);
    });
}

#[test]
fn point_before_a_deletion_or_a_boot_outlasts_a_busy_week_and_a_full_disk() {
    let mut standby = Standby::default();
    standby.pass_hours(5, Some(PointKind::Hourly));
    standby.points[2].precedes_boot = true;
    standby.points[4].precedes_deletion = true;
    standby.pass_hours(DAY + 2, Some(PointKind::Hourly));
    standby.fill_disk();
    standby.pass_hours(WEEK - (DAY + 2), Some(PointKind::Hourly));
    assert!(standby.list_kept().contains(&3));
    assert!(standby.list_kept().contains(&5));
}

#[test]
fn only_a_set_aside_point_outlives_the_copy_by_more_than_a_week() {
    let mut standby = Standby::default();
    standby.pass_hour(Some(PointKind::SetAside));
    standby.pass_hour(Some(PointKind::Hourly));
    standby.pass_hours(3 * WEEK, None);
    standby.pass_hour(Some(PointKind::Last));
    standby.lacks_copy = true;

    standby.pass_hours(WEEK, None);
    assert_eq!(standby.points.len(), 3);
    standby.pass_hour(None);
    assert_eq!(standby.list_kept(), [1]);
}

#[test]
fn ten_points_from_before_updates_stay_for_a_week() {
    let mut standby = Standby::default();
    standby.pass_hours(13, Some(PointKind::Last));
    for (number, point) in (0..).zip(&mut standby.points) {
        point.precedes_update = Some(UpdateId(number));
        // The first is that of a rollback.
        if number > 0 {
            point.marks.insert(VolumeName("data".into()), (Hlc(1), Lineage::default().mark_at(number)));
        }
    }
    standby.pass_hours(WEEK - 12, None);
    assert_eq!(standby.list_kept(), [1, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13]);
    standby.pass_hours(13, None);
    assert!(standby.list_kept().is_empty());
}

#[test]
fn points_of_routine_boots_make_room_before_that_of_a_deletion() {
    let mut standby = Standby::default();
    standby.pass_hours(12, Some(PointKind::Hourly));
    standby.points[1].precedes_deletion = true;
    for point in &mut standby.points[2..] {
        point.precedes_boot = true;
    }
    standby.fill_disk();
    assert!(standby.list_kept().contains(&2));
}
