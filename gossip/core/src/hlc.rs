//! The hybrid logical clock (Kulkarni et al., 2014): 48 bits of wall-clock milliseconds and a 16-bit counter.
//!
//! Stamps only break ties between concurrent writes; causality orders all other writes. Skew never blocks a merge. A
//! clock advances to observed stamps, at most [`MAX_CLOCK_AHEAD`] past its wall time.

use core::fmt;

use serde::{Deserialize, Serialize};

use crate::limits::MAX_CLOCK_AHEAD;
use crate::time::Wall;

/// One stamp of a hybrid logical clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Hlc(pub u64);

impl Hlc {
    /// The smallest stamp of a wall-clock millisecond.
    #[must_use]
    pub const fn from_wall(wall: Wall) -> Self {
        Self(wall.0 << 16)
    }

    /// The wall-clock part.
    #[must_use]
    pub const fn wall(self) -> Wall {
        Wall(self.0 >> 16)
    }

    /// The hour since the Unix epoch that contains this stamp. Garbage collection works in units of one hour.
    #[must_use]
    pub const fn hour(self) -> u64 {
        (self.0 >> 16) / 3_600_000
    }
}

impl fmt::Debug for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0 >> 16, self.0 & 0xffff)
    }
}

/// A node's clock. It issues increasing stamps.
#[derive(Clone, Debug, Default)]
pub struct Clock {
    last: Hlc,
    /// The greatest stamp that [`Clock::stamp_after`] has issued. It may be more than `MAX_CLOCK_AHEAD` past the wall
    /// clock.
    ahead: Hlc,
}

impl Clock {
    /// A clock that only issues stamps after `last`.
    #[must_use]
    pub const fn starting_after(last: Hlc) -> Self {
        Self { last, ahead: Hlc(0) }
    }

    /// Issues a stamp that is later than every stamp issued or observed before.
    pub fn tick(&mut self, wall: Wall) -> Hlc {
        self.observe(self.ahead, wall);
        self.last = Hlc((self.last.0 + 1).max(Hlc::from_wall(wall).0));
        self.last
    }

    /// Issues a stamp that is at least `floor`. This keeps stamps out of hours whose digest was published.
    pub fn tick_at_least(&mut self, wall: Wall, floor: Hlc) -> Hlc {
        self.last = self.last.max(Hlc(floor.0.saturating_sub(1)));
        self.tick(wall)
    }

    /// Issues a stamp later than `seen`, which lies ahead of this clock, so that a write is never older than the write
    /// it supersedes. The clock itself stays within its bound, so other writes still get the current time.
    pub fn stamp_after(&mut self, seen: Hlc) -> Hlc {
        self.ahead = Hlc(self.ahead.max(seen).0.saturating_add(1));
        self.ahead
    }

    /// Resets a clock that a wrong wall clock has pushed far ahead of `wall`. It continues from the bound,
    /// `wall + MAX_CLOCK_AHEAD`. All other recent stamps lie below the bound, so no stamp is issued twice.
    pub fn reset_if_far_ahead(&mut self, wall: Wall) {
        if self.last.wall() > wall.plus(MAX_CLOCK_AHEAD * 2) {
            self.last = Hlc::from_wall(wall.plus(MAX_CLOCK_AHEAD));
        }
    }

    /// Advances to another node's stamp, but at most `MAX_CLOCK_AHEAD` past the wall clock.
    pub fn observe(&mut self, seen: Hlc, wall: Wall) {
        let bound = Hlc::from_wall(wall.plus(MAX_CLOCK_AHEAD));
        self.last = self.last.max(seen.min(bound));
    }

    /// The last stamp issued or observed.
    #[must_use]
    pub const fn last(&self) -> Hlc {
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_increase_when_wall_clock_goes_back() {
        let mut clock = Clock::default();
        let a = clock.tick(Wall(1000));
        let b = clock.tick(Wall(10));
        assert!(b > a);
    }

    #[test]
    fn stamps_after_far_future_stamp_are_later_and_unique() {
        let future = Hlc::from_wall(Wall(9_000_000));
        let mut clock = Clock::default();
        let [a, b] = [0; 2].map(|_| clock.stamp_after(future));
        assert!(future < a && a < b, "{a:?} {b:?}");
        assert_eq!(clock.tick(Wall(1_001)).wall(), Wall(1_001).plus(MAX_CLOCK_AHEAD));
        assert!(clock.tick(Wall(9_000_000)) > b);
    }

    #[test]
    fn clock_returns_to_bound_after_wall_clock_is_corrected() {
        let mut clock = Clock::default();
        let day = 86_400_000;
        let ahead = clock.tick(Wall(day));
        clock.reset_if_far_ahead(Wall(day));
        assert_eq!(clock.last(), ahead, "the wall clock agrees with the stamp");
        clock.reset_if_far_ahead(Wall(1_000));
        assert_eq!(clock.tick(Wall(1_000)).wall(), Wall(1_000).plus(MAX_CLOCK_AHEAD));
        assert!(clock.stamp_after(ahead) > ahead, "a superseding stamp is still later");
    }

    #[test]
    fn observing_far_future_stamp_advances_only_to_bound() {
        let mut clock = Clock::default();
        clock.observe(Hlc::from_wall(Wall(u64::MAX >> 16)), Wall(1000));
        assert_eq!(clock.last().wall(), Wall(1000).plus(MAX_CLOCK_AHEAD));
    }
}
