//! Quantiles and counters. Durations are integer nanoseconds until they are printed.

use serde::{Deserialize, Serialize};

use crate::world::queue::{Nanos, SECOND};

/// The samples of one figure, each with the time at which it was taken.
#[derive(Clone, Debug, Default)]
pub(crate) struct Samples(Vec<(Nanos, u64)>);

impl Samples {
    pub(crate) fn add(&mut self, at: Nanos, value: u64) {
        self.0.push((at, value));
    }

    /// Returns all samples, for callers that merge several runs.
    pub(crate) fn timed(&self) -> Vec<Sample> {
        self.0.iter().map(|(at, value)| Sample { at_s: seconds(*at), value_s: seconds(*value) }).collect()
    }

    /// Returns the `num`/`den` quantile by the nearest-rank method, or `None` if there are no samples.
    pub(crate) fn quantile(&mut self, num: usize, den: usize) -> Option<u64> {
        self.0.sort_unstable_by_key(|(_, value)| *value);
        nearest_rank(&self.0, num, den).map(|(_, value)| value)
    }

    /// Returns the quantiles in seconds, for the report.
    pub(crate) fn seconds(&mut self) -> Quantiles {
        let mut at = |num| self.quantile(num, 100).map(seconds);
        Quantiles { p50: at(50), p90: at(90), p99: at(99), max: at(100) }
    }

    /// Returns the quantiles without unit conversion, for the report.
    pub(crate) fn plain(&mut self) -> Spread {
        let mut at = |num| self.quantile(num, 100).unwrap_or(0);
        Spread { p50: at(50), p99: at(99), max: at(100) }
    }
}

/// Returns the `num`/`den` quantile of sorted values by the nearest-rank method, or `None` if there are no values.
pub(crate) fn nearest_rank<T: Copy>(sorted: &[T], num: usize, den: usize) -> Option<T> {
    let rank = (sorted.len() * num).div_ceil(den).max(1);
    sorted.get(rank - 1).copied()
}

/// Converts nanoseconds to seconds. Use it only for output.
#[allow(clippy::cast_precision_loss)]
pub(crate) fn seconds(nanos: Nanos) -> f64 {
    (nanos / 1_000) as f64 / (SECOND / 1_000) as f64
}

/// A measured duration.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Sample {
    /// The end of the duration, in virtual seconds.
    pub at_s: f64,
    /// The duration in seconds.
    pub value_s: f64,
}

/// Quantiles in seconds. All are `None` if nothing was measured.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Quantiles {
    /// The median.
    pub p50: Option<f64>,
    /// The 90th percentile.
    pub p90: Option<f64>,
    /// The 99th percentile.
    pub p99: Option<f64>,
    /// The maximum.
    pub max: Option<f64>,
}

/// Quantiles of an integer figure over all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Spread {
    /// The median.
    pub p50: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The maximum.
    pub max: u64,
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::rng::Seed;

    use super::*;

    #[test]
    fn quantiles_equal_brute_force() {
        let mut rng = Seed(3).rng();
        for len in 0..60_u64 {
            let values: Vec<u64> = (0..len).map(|_| rng.below(20)).collect();
            let mut samples = Samples(values.iter().map(|value| (0, *value)).collect());
            for num in 1..=100_usize {
                // By definition: the least value v of the sample such that at least num % of the samples are <= v.
                let brute = values
                    .iter()
                    .copied()
                    .filter(|v| values.iter().filter(|w| *w <= v).count() as u64 * 100 >= len * num as u64);
                assert_eq!(samples.quantile(num, 100), brute.min());
            }
        }
    }
}
