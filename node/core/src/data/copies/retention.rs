//! Decides which points expire, and which one makes room on a full disk.
//!
//! A point stands for all the time until its successor, so the successor's age counts and not its own.

#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::model::{MAX_UPDATES, Point, PointKind};
use dunlin_gossip::time::Wall;
use serde::{Deserialize, Serialize};

const HOUR_MS: u64 = 3_600_000;
/// Spans of time, in hours.
const DAY: u64 = 24;
const WEEK: u64 = 7 * DAY;
/// A full disk leaves this many points from before deletions and boots.
const MIN_DELETION_POINTS: usize = 5;

/// The ages of the points of one history, in hours that this host has seen begin. So a jump of the clock, or a week
/// without power, counts as one hour.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Ages {
    /// The hours since 1970 at the last count.
    counted_at: u64,
    points: BTreeMap<String, u64>,
    /// The time since this host has had a copy. The newest point stands until then.
    without_copy: u64,
}

impl Ages {
    /// The ages at a later look at the history.
    pub(super) fn advance(&self, points: &[Point], has_copy: bool, now: Wall) -> Self {
        let counted_at = now.0 / HOUR_MS;
        let passed = u64::from(counted_at != self.counted_at);
        let ages = points.iter().map(|it| (it.id.clone(), self.points.get(&it.id).map_or(0, |age| age + passed)));
        let without_copy = if has_copy { 0 } else { self.without_copy + passed };
        Self { counted_at, points: ages.collect(), without_copy }
    }

    fn of(&self, point: &Point) -> u64 {
        self.points.get(&point.id).copied().unwrap_or(0)
    }

    /// The hourly points in the order of their saves.
    fn list_hourly<'a>(&self, points: &'a [Point]) -> Vec<&'a Point> {
        let mut hourly: Vec<_> = points.iter().filter(|point| point.kind == PointKind::Hourly).collect();
        hourly.sort_by_key(|point| (Reverse(self.of(point)), point.saved_at));
        hourly
    }

    /// The ids of the points that are no longer kept.
    ///
    /// | point | kept |
    /// |---|---|
    /// | hourly | until its successor is an hour old |
    /// | hourly: the last of its hour | until its successor is a day old |
    /// | hourly: the last of its day in UTC, or the oldest | until its successor is a week old |
    /// | hourly: before a deletion or a boot | until its successor is a week old |
    /// | hourly: the newest | until the copy has been gone for a week |
    /// | last | for a week |
    /// | last: a cut from before an update | for a week, among the newest [`MAX_UPDATES`] |
    /// | set aside | always |
    pub(super) fn list_expired(&self, points: &[Point]) -> Vec<String> {
        let mut expired: Vec<&Point> =
            points.iter().filter(|point| point.kind == PointKind::Last && self.of(point) > WEEK).collect();
        // The point of a rollback is of no cut. It has writes that no other data has, so it stays for its week.
        let before_updates = points.iter().rev().filter(|it| it.precedes_update.is_some() && !it.marks.is_empty());
        expired.extend(before_updates.skip(MAX_UPDATES).filter(|point| self.of(point) <= WEEK));

        let hourly = self.list_hourly(points);
        for (index, point) in hourly.iter().enumerate() {
            let is_expired = match hourly.get(index + 1) {
                Some(_) if planted(Bug::PointExpiresByOwnAge) => self.of(point) > WEEK,
                Some(successor) if index == 0 => self.of(successor) > WEEK,
                Some(successor) => self.of(successor) > choose_span(point, successor),
                None => self.without_copy > WEEK,
            };
            if is_expired {
                expired.push(point);
            }
        }
        expired.into_iter().map(|point| point.id.clone()).collect()
    }

    /// The point to delete when the disk is full. The history gets thinner, and never shorter: the oldest and the
    /// newest point stay, and so does each that has stood for two days.
    pub(super) fn choose_for_room<'a>(
        &self,
        points: &'a [Point],
        is_in_use: impl Fn(&Point) -> bool,
    ) -> Option<&'a Point> {
        let hourly = self.list_hourly(points);
        let brief = hourly.windows(2).skip(1).filter(|pair| self.of(pair[0]) - self.of(pair[1]) < 2 * DAY);
        let brief = brief.filter(|pair| !is_in_use(pair[0]));
        let (before_deletions, regular): (Vec<&Point>, Vec<&Point>) =
            brief.map(|pair| pair[0]).partition(|point| point.precedes_deletion || point.precedes_boot);

        if regular.is_empty() && before_deletions.len() > MIN_DELETION_POINTS {
            // Most boots damage nothing, so their points go first, apart from the newest.
            let mut before_boots = before_deletions.iter().filter(|point| !point.precedes_deletion);
            before_boots.next_back();
            return before_boots.next().or_else(|| before_deletions.iter().min_by_key(|point| point.bytes)).copied();
        }
        regular.first().copied()
    }
}

/// The hours for which a point outlives the save of its successor.
const fn choose_span(point: &Point, successor: &Point) -> u64 {
    let hour = point.at.0 / HOUR_MS;
    let next_hour = successor.at.0 / HOUR_MS;
    if point.precedes_deletion || point.precedes_boot || hour / DAY != next_hour / DAY {
        WEEK
    } else if hour != next_hour {
        DAY
    } else {
        1
    }
}
