//! Decides which points expire.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use dunlin_gossip::time::Wall;

use super::{Point, PointKind};

/// Spans of time, in milliseconds.
const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;
const WEEK: u64 = 7 * DAY;
/// A longer time without any point is taken for a jump of the clock, and counts as one hour.
const MAX_GAP: u64 = 90 * DAY;

/// Returns the ids of the points that are no longer kept, in the order of `points`.
///
/// | kind | kept |
/// |---|---|
/// | hourly | the newest of each hour for a day, and of each day in UTC for a week |
/// | hourly | the newest of all, unless a last point follows it |
/// | last | for a week from its save |
/// | set aside | always |
///
/// Points from the future do not age, and a jump of the clock far ahead ages all points by one hour.
#[must_use]
pub(crate) fn expired(points: &[Point], now: Wall) -> Vec<String> {
    let moments = points.iter().flat_map(|point| [point.at, point.saved_at]);
    let moments: BTreeSet<_> = moments.filter(|moment| *moment < now).chain([now]).collect();
    let measure_age = |since: Wall| -> u64 {
        let later = moments.range(since..);
        let gaps = later.clone().zip(later.skip(1)).map(|(start, end)| end.0 - start.0);
        gaps.map(|gap| if gap > MAX_GAP { HOUR } else { gap }).sum()
    };

    let mut hourly: Vec<_> = points.iter().filter(|point| point.kind == PointKind::Hourly).collect();
    hourly.sort_by_key(|point| Reverse((point.at, point.saved_at)));
    let mut kept = BTreeSet::new();
    for (period, span) in [(HOUR, DAY), (DAY, WEEK)] {
        let newest = hourly.chunk_by(|left, right| left.at.0 / period == right.at.0 / period).map(|points| points[0]);
        kept.extend(newest.filter(|point| measure_age(point.at) < span).map(|point| &point.id));
    }
    // A point from the future must not take the place of the newest real one.
    if let Some(newest) = hourly.iter().find(|point| point.at <= now)
        && !points.iter().any(|point| point.kind == PointKind::Last && point.at >= newest.at)
    {
        kept.insert(&newest.id);
    }

    let is_expired = |point: &&Point| match point.kind {
        PointKind::Hourly => !kept.contains(&point.id),
        PointKind::Last => measure_age(point.saved_at) >= WEEK,
        PointKind::SetAside => false,
    };
    points.iter().filter(is_expired).map(|point| point.id.clone()).collect()
}
