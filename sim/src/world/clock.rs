//! A host's clocks, in integer arithmetic. The monotonic clock drifts, and the wall clock also has an offset. Both stop
//! while the host is suspended.

use dunlin_gossip::time::{Instant, Wall};

use crate::world::queue::{MS, Nanos};

/// The wall clock at time 0: half past midnight on 2026-01-01, in milliseconds. Skewed clocks then agree on the hour,
/// and no hour ends in the first 30 minutes.
const EPOCH_MS: u64 = 1_767_227_400_000;

/// The clocks of one host.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clock {
    /// The offset of the wall clock.
    pub(crate) skew_ms: i64,
    /// How fast the clocks run, in parts per million (negative: slow).
    drift_ppm: i64,
    /// The world time since which this rate applies. `shown` is the monotonic reading at that time.
    since: Nanos,
    shown: Nanos,
    /// The end of the current or most recent suspension.
    pub(crate) suspended_until: Nanos,
}

impl Clock {
    /// Creates clocks with an initial skew and drift.
    pub(crate) const fn new(skew_ms: i64, drift_ppm: i64) -> Self {
        Self { skew_ms, drift_ppm, since: 0, shown: 0, suspended_until: 0 }
    }

    /// Changes the drift from now on.
    pub(crate) fn drift(&mut self, now: Nanos, ppm: i64) {
        self.shown = self.local(now).as_nanos();
        self.since = now.max(self.suspended_until);
        self.drift_ppm = ppm;
    }

    /// Stops the clocks until `until`. They then continue from the same reading.
    pub(crate) fn suspend(&mut self, now: Nanos, until: Nanos) {
        self.shown = self.local(now).as_nanos();
        self.since = until;
        self.suspended_until = until;
    }

    /// Converts world time to the host's monotonic time.
    pub(crate) fn local(self, at: Nanos) -> Instant {
        let passed = at.max(self.suspended_until).cast_signed() - self.since.cast_signed();
        if self.drift_ppm == 0 {
            return Instant::from_nanos(self.shown.saturating_add_signed(passed));
        }
        // Splits off whole millions so that no product needs more than 64 bits. This runs several times per event.
        let millions = passed / 1_000_000;
        let rest = passed % 1_000_000;
        let gained = millions * self.drift_ppm + rest * self.drift_ppm / 1_000_000;
        Instant::from_nanos(self.shown.saturating_add_signed(passed + gained))
    }

    /// The earliest world time at which the host's monotonic clock shows `local` or later.
    pub(crate) fn world(self, local: Instant) -> Nanos {
        if self.drift_ppm == 0 {
            let due = local.as_nanos().saturating_sub(self.shown);
            let behind = self.shown.saturating_sub(local.as_nanos());
            return self.since.saturating_add(due).saturating_sub(behind);
        }
        let ahead = i128::from(local.as_nanos()) - i128::from(self.shown);
        let guess = i128::from(self.since) + ahead * 1_000_000 / (1_000_000 + i128::from(self.drift_ppm));
        let mut at = u64::try_from(guess - 2).unwrap_or(0);
        while at < u64::MAX && self.local(at) < local {
            at += 1;
        }
        at
    }

    /// Converts world time to the host's wall time.
    pub(crate) fn wall(self, at: Nanos) -> Wall {
        Wall((EPOCH_MS + self.local(at).as_nanos() / MS).saturating_add_signed(self.skew_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_is_never_early_and_at_most_one_nanosecond_late() {
        for drift_ppm in [-9_999, -1, 0, 1, 250, 9_999] {
            let mut clock = Clock::new(0, 77);
            clock.drift(0, drift_ppm);
            for due in [0, 1, 999, 1_000_000, 86_400_000_000_001] {
                let at = clock.world(Instant::from_nanos(due));
                assert!(clock.local(at) >= Instant::from_nanos(due));
                assert!(at == 0 || clock.local(at - 1) < Instant::from_nanos(due));
            }
        }
    }

    #[test]
    fn suspended_clocks_resume_from_same_reading() {
        for drift_ppm in [-9_000, 0, 9_000] {
            let mut clock = Clock::new(0, drift_ppm);
            let local = clock.local(20 * MS);
            let wall = clock.wall(20 * MS);
            clock.suspend(20 * MS, 70 * MS);
            clock.drift(30 * MS, 0);
            assert_eq!([20, 30, 70].map(|ms| (clock.local(ms * MS), clock.wall(ms * MS))), [(local, wall); 3]);
            let due = Instant::from_nanos(local.as_nanos() + 5 * MS);
            assert_eq!((clock.world(due), clock.local(75 * MS)), (75 * MS, due), "what was due in 5 ms still is");
            // A suspension can be ended early.
            clock.suspend(80 * MS, 90 * MS);
            clock.suspend(82 * MS, 82 * MS);
            assert_eq!(clock.local(83 * MS).as_nanos(), due.as_nanos() + 6 * MS);
        }
    }

    #[test]
    fn clock_does_not_jump_when_drift_changes() {
        let mut clock = Clock::new(0, 5_000);
        for (at, ppm) in [(10 * MS, -5_000), (30 * MS, 0), (70 * MS, 9_000)] {
            let before = clock.local(at);
            clock.drift(at, ppm);
            assert_eq!(clock.local(at), before);
            let due = clock.local(at + MS);
            assert!(clock.local(clock.world(due)) >= due);
        }
    }
}
