//! The rule for a service's size, over its recent load. `docs/src/design/autoscaling.md` gives the reasons.

use dunlin_gossip::model::Autoscale;
use dunlin_gossip::time::{Duration, Instant};

use crate::load::count_needed;

/// A service grows above this percentage of its target.
const GROW_ABOVE: u64 = 110;
/// A service shrinks to a size at which its peak is at most this percentage of its target.
const SHRINK_TO: u64 = 70;
/// A service is no longer short of replicas once it has kept its target for this long.
const CALM: Duration = Duration::from_secs(60);

/// True if a load is too much for that many replicas.
#[must_use]
pub fn is_overloaded(load: u64, replicas: u32, target: u64) -> bool {
    load.saturating_mul(100) > target.saturating_mul(u64::from(replicas) * GROW_ABOVE)
}

/// The load of a whole service in one period.
#[derive(Clone, Copy, Debug)]
pub(super) struct Total {
    /// The sum of the current reports. The true load may be higher.
    pub(super) known: u64,
    /// The whole load, if no measurement is missing.
    pub(super) whole: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Resize {
        to: u32,
        load: u64,
    },
    AtMaximum {
        load: u64,
    },
    /// The size has been enough for a while.
    Calm,
    Undecided,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Trend {
    previous: u64,
    /// Since when the service has kept its target.
    calm_since: Option<Instant>,
    /// True once it has missed its target. Until then, a finding from before a stop needs no wait to end.
    was_short: bool,
    /// Since when fewer replicas would have been enough, and the peak in that time.
    low: Option<(Instant, u64)>,
}

impl Trend {
    pub(super) fn add(&mut self, total: Total, size: u32, policy: &Autoscale, target: u64, now: Instant) -> Verdict {
        let previous = core::mem::replace(&mut self.previous, total.known);
        let shrink = |peak: u64| {
            let needed = count_needed(peak.saturating_mul(100), target.saturating_mul(SHRINK_TO));
            policy.bound(needed.max(size.div_ceil(2)))
        };
        let low = total.whole.filter(|load| shrink(*load) < size);
        self.low = low.map(|load| self.low.map_or((now, load), |(since, peak)| (since, peak.max(load))));
        self.calm_since = (count_needed(total.known, target) <= size).then(|| self.calm_since.unwrap_or(now));
        self.was_short |= self.calm_since.is_none();
        let is_calm = self.calm_since.is_some_and(|since| now.since(since) >= CALM)
            || (!self.was_short && total.whole.is_some_and(|load| count_needed(load, target) <= size));

        if is_overloaded(previous.min(total.known), size, target) {
            let load = previous.max(total.known);
            let to = policy.bound(count_needed(load, target));
            return if to > size { Verdict::Resize { to, load } } else { Verdict::AtMaximum { load } };
        }
        match self.low.take_if(|(since, _)| now.since(*since) >= policy.shrink_after) {
            Some((_, load)) if shrink(load) < size => Verdict::Resize { to: shrink(load), load },
            _ if is_calm => Verdict::Calm,
            _ => Verdict::Undecided,
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;
    use core::iter::repeat_n;

    use dunlin_gossip::model::Metric;
    use dunlin_gossip::rng::Seed;

    use super::*;

    /// The sizes after `size`, for one load every 5 s and a target of 100.
    fn follow(mut size: u32, loads: impl IntoIterator<Item = u64>) -> Vec<u32> {
        let shrink_after = Autoscale::SHRINK_AFTER;
        let policy = Autoscale { min: 1, max: 1_000, metric: Metric::Cpu, target: 1, shrink_after };
        let mut trend = Trend::default();
        let mut sizes = Vec::new();
        for (period, load) in (0..).zip(loads) {
            let total = Total { known: load, whole: Some(load) };
            if let Verdict::Resize { to, .. } =
                trend.add(total, size, &policy, 100, Instant::from_millis(5_000 * period))
            {
                size = to;
                sizes.push(to);
            }
        }
        sizes
    }

    #[test]
    fn one_high_period_changes_nothing_and_two_grow_in_one_step() {
        assert!(follow(2, [200, 900, 200, 900]).is_empty());
        assert_eq!(follow(2, [200, 300, 600]), [6]);
    }

    #[test]
    fn idle_service_halves_every_five_minutes() {
        assert!(follow(8, repeat_n(0, 60)).is_empty());
        assert_eq!(follow(8, repeat_n(0, 183)), [4, 2, 1]);
    }

    #[test]
    fn noise_of_a_fifth_at_any_speed_never_undoes_a_shrinking() {
        let mut rng = Seed(1).rng();
        for mean in (50..20_000).step_by(145) {
            for periods in [1, 10, 200] {
                let loads = (0..100).flat_map(|_| repeat_n(mean * (80 + rng.below(41)) / 100, periods));
                let sizes = follow(count_needed(mean, 100), loads);
                assert!(sizes.is_sorted_by(|one, next| one > next), "a mean of {mean} gave {sizes:?}");
                assert!(sizes.len() <= 1 || periods > 1, "a mean of {mean} gave {sizes:?}");
            }
        }
    }
}
