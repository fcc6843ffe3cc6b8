//! A latency histogram with fixed buckets. Recording takes two additions to per-thread counters, without locks or
//! allocations.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper bounds of the buckets in microseconds. One more bucket holds all longer times.
pub(crate) const BOUNDS_US: [u64; 15] =
    [10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 500_000, 2_000_000];

/// The histogram of one thread.
#[derive(Debug, Default)]
pub(crate) struct Times {
    buckets: [AtomicU64; BOUNDS_US.len() + 1],
    nanos: AtomicU64,
}

impl Times {
    /// Records `count` answers that each took `took`.
    pub(crate) fn add(&self, took: Duration, count: u64) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let at = BOUNDS_US.partition_point(|bound| bound * 1_000 < nanos);
        self.buckets[at].fetch_add(count, Ordering::Relaxed);
        self.nanos.fetch_add(nanos.saturating_mul(count), Ordering::Relaxed);
    }

    /// Adds this histogram to `sum`.
    pub(crate) fn add_to(&self, sum: &mut AnswerTimes) {
        for (bucket, held) in self.buckets.iter().zip(&mut sum.buckets) {
            *held += bucket.load(Ordering::Relaxed);
        }
        sum.nanos = sum.nanos.wrapping_add(self.nanos.load(Ordering::Relaxed));
    }
}

/// A histogram of answer latencies.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AnswerTimes {
    buckets: [u64; BOUNDS_US.len() + 1],
    /// The sum of all latencies in nanoseconds.
    pub nanos: u64,
}

impl AnswerTimes {
    /// Each upper bound in microseconds, with the cumulative number of answers up to it.
    pub fn within(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut sum = 0;
        BOUNDS_US.iter().zip(&self.buckets).map(move |(bound, count)| {
            sum += count;
            (*bound, sum)
        })
    }

    /// The total number of answers.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_land_in_the_right_buckets_and_sum_up() {
        let times = Times::default();
        let mut sum = AnswerTimes::default();
        for (nanos, count) in [(0, 1), (10_000, 2), (10_001, 4), (2_000_000_000, 8), (2_000_000_001, 16)] {
            times.add(Duration::from_nanos(nanos), count);
        }
        times.add_to(&mut sum);
        times.add_to(&mut sum);
        let within: Vec<(u64, u64)> = sum.within().collect();
        assert_eq!((within[0], within[1], within[14]), ((10, 6), (20, 14), (2_000_000, 30)));
        assert_eq!(sum.count(), 62);
        assert_eq!(sum.nanos, 2 * (2 * 10_000 + 4 * 10_001 + 8 * 2_000_000_000 + 16 * 2_000_000_001));
    }
}
