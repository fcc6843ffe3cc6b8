//! The longest of recent delays.

use crate::time::{Duration, Instant};

/// The shortest time after which a peak halves. Overload comes in bursts.
pub const HALF_LIFE: Duration = Duration::from_secs(5);
/// A peak that has fallen below this is over.
const NEGLIGIBLE: Duration = Duration::from_millis(100);

/// A delay that rises at once and falls slowly.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Peak {
    delay: Duration,
    at: Instant,
}

impl Peak {
    /// Raises the peak to `delay`, unless it is higher already.
    pub fn record(&mut self, now: Instant, delay: Duration) {
        if delay >= self.get(now) {
            *self = Self { delay, at: now };
        }
    }

    /// The highest delay, halved each time that it has lasted for [`HALF_LIFE`] and for its own length. A node with
    /// twice the work needs that long again to catch up.
    #[must_use]
    pub fn get(&self, now: Instant) -> Duration {
        let mut delay = self.delay;
        let mut since = self.at;
        while delay >= NEGLIGIBLE {
            since += delay.max(HALF_LIFE);
            if now < since {
                return delay;
            }
            delay /= 2;
        }
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peak_ignores_shorter_delays_until_it_has_fallen_below_them() {
        let at = Instant::from_millis;
        let ms = Duration::from_millis;
        let mut peak = Peak::default();
        peak.record(at(1_000), ms(800));
        peak.record(at(2_000), ms(500));
        assert_eq!([5_999, 6_000, 11_000, 500_000].map(|now| peak.get(at(now))), [800, 400, 200, 0].map(ms));
        peak.record(at(7_000), ms(500));
        assert_eq!(peak.get(at(11_999)), ms(500));
    }

    #[test]
    fn long_delay_is_remembered_for_its_own_length() {
        let mut peak = Peak::default();
        peak.record(Instant::ZERO, Duration::from_secs(20));
        let after = |seconds: u64| peak.get(Instant::from_millis(seconds * 1_000)).as_secs();
        assert_eq!([19, 20, 29, 30, 35].map(after), [20, 10, 10, 5, 2]);
    }
}
