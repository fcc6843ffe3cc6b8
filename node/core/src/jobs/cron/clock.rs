//! The clock for schedules: this host's clock, or the cluster's median if the two differ by seconds.

use dunlin_gossip::time::{Duration, Instant, Wall};

/// Clocks within this many milliseconds count as equal, because a measured offset includes network delay.
const TOLERANCE_MS: u64 = 5_000;
/// Computing the median sorts all members, so an idle node reads it only this often.
const REFRESH: Duration = Duration::from_secs(1);
/// How long it takes to measure the peers' offsets again after the host's clock jumps: a few rounds of probes.
const REMEASURE: Duration = Duration::from_secs(5);

/// The host's clock with a correction.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterClock {
    /// Milliseconds to add to the host's clock.
    correction: i64,
    /// The host's monotonic and wall clocks at the last call.
    last: Option<(Instant, Wall)>,
    /// When the median was read last.
    read_at: Option<Instant>,
    /// The median is not read before this time.
    held_until: Instant,
}

impl ClusterClock {
    /// The corrected time.
    pub(crate) const fn time(&self, wall: Wall) -> Wall {
        Wall(wall.0.saturating_add_signed(self.correction))
    }

    /// Updates the correction from the host's clock and the median's `offset` from it. `is_urgent` forces a read of the
    /// offset. Returns true if the corrected time jumps back.
    pub(crate) fn follow(
        &mut self,
        now: Instant,
        wall: Wall,
        is_urgent: bool,
        offset: impl FnOnce() -> Option<i64>,
    ) -> bool {
        if let Some((then, shown)) = self.last.replace((now, wall)) {
            let expected = shown.0.saturating_add(now.as_millis().saturating_sub(then.as_millis()));
            let step = wall.0.cast_signed().saturating_sub(expected.cast_signed());
            if step.unsigned_abs() > TOLERANCE_MS {
                // Compensate for the clock's jump until the peers' offsets have been measured again.
                self.correction = self.correction.saturating_sub(step);
                self.held_until = now + REMEASURE;
            }
        }
        if now < self.held_until || !(is_urgent || self.read_at.is_none_or(|at| at + REFRESH <= now)) {
            return false;
        }
        self.read_at = Some(now);
        let correction = offset().filter(|offset| offset.unsigned_abs() > TOLERANCE_MS).unwrap_or(0);
        let before = core::mem::replace(&mut self.correction, correction);
        correction < before && correction.abs_diff(before) > TOLERANCE_MS / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    #[test]
    fn offset_within_the_tolerance_is_ignored() {
        let mut clock = ClusterClock::default();
        clock.follow(Instant::ZERO, Wall(DAY), true, || Some(-400));
        assert_eq!(clock.time(Wall(DAY)), Wall(DAY));
    }

    #[test]
    fn lone_node_follows_a_step_back_after_a_pause_and_reports_it() {
        let mut clock = ClusterClock::default();
        let at = Instant::from_millis;
        clock.follow(at(0), Wall(9 * DAY), true, || None);
        assert!(!clock.follow(at(1_000), Wall(DAY), true, || None));
        assert_eq!(clock.time(Wall(DAY)), Wall(9 * DAY + 1_000));
        assert!(clock.follow(at(6_000), Wall(DAY + 5_000), false, || None));
        assert_eq!(clock.time(Wall(DAY + 5_000)), Wall(DAY + 5_000));
    }
}
