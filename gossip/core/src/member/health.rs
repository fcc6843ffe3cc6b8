//! Lifeguard's local health multiplier: an estimate of how well this node itself works.
//!
//! The score worsens when relays do not reply to a probe, when this node is suspected, and when a timer fires late.
//! Each successful probe improves it. A worse score makes probes wait longer and run less often.

use crate::time::Duration;

/// The worst possible score.
const WORST: u8 = 8;

/// The health score. 0 is healthy.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Health(u8);

impl Health {
    pub(super) fn improve(&mut self) {
        self.0 = self.0.saturating_sub(1);
    }

    pub(super) fn degrade(&mut self, by: usize) {
        self.0 = self.0.saturating_add(u8::try_from(by).unwrap_or(WORST)).min(WORST);
    }

    /// Scales a timeout by the score plus one.
    pub(super) fn scale(self, time: Duration) -> Duration {
        time.saturating_mul(u32::from(self.0) + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_score_stays_within_bounds() {
        let mut health = Health::default();
        health.improve();
        assert_eq!(health.scale(Duration::from_millis(250)), Duration::from_millis(250));
        health.degrade(3);
        health.degrade(usize::MAX);
        assert_eq!(health.scale(Duration::from_millis(250)), Duration::from_millis(2_250));
    }
}
