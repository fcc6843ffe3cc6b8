//! Progress counters for display while runs execute, and the request to stop. Neither changes the events of a run.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::world::World;
use crate::world::queue::{MS, Nanos};

/// The virtual time between two updates of the counters.
const STEP: Nanos = 100 * MS;

/// Counters shared by the threads that run seeds and the thread that shows progress.
#[derive(Debug, Default)]
pub struct ProgressCounters {
    done: AtomicU64,
    broken: AtomicU64,
    past_ms: AtomicU64,
    at_ms: AtomicU64,
    end_ms: AtomicU64,
    is_interrupted: AtomicBool,
}

impl ProgressCounters {
    /// Returns the number of finished seeds.
    #[must_use]
    pub fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    /// Returns the number of finished seeds that broke a promise.
    #[must_use]
    pub fn broken(&self) -> u64 {
        self.broken.load(Ordering::Relaxed)
    }

    /// Returns the current time and the end time of the seed that reported last, in virtual milliseconds.
    #[must_use]
    pub fn time_ms(&self) -> (u64, u64) {
        (self.at_ms.load(Ordering::Relaxed), self.end_ms.load(Ordering::Relaxed))
    }

    /// Returns the virtual milliseconds simulated so far, summed over all seeds.
    #[must_use]
    pub fn past_ms(&self) -> u64 {
        self.past_ms.load(Ordering::Relaxed)
    }

    /// Asks all runs to stop after their current event.
    pub fn interrupt(&self) {
        self.is_interrupted.store(true, Ordering::Relaxed);
    }

    /// True once the runs were asked to stop.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::Relaxed)
    }

    pub(crate) fn start_seed(&self, end: Nanos) {
        self.at_ms.store(0, Ordering::Relaxed);
        self.end_ms.store(end / MS, Ordering::Relaxed);
    }

    /// Records that a seed advanced from `before` to `now`.
    pub(crate) fn advance(&self, before: Nanos, now: Nanos) {
        self.past_ms.fetch_add(now / MS - before / MS, Ordering::Relaxed);
        self.at_ms.store(now / MS, Ordering::Relaxed);
    }

    pub(crate) fn finish_seed(&self, is_broken: bool) {
        self.done.fetch_add(1, Ordering::Relaxed);
        self.broken.fetch_add(u64::from(is_broken), Ordering::Relaxed);
    }
}

impl World {
    /// Advances to `until`, which must not be after the scenario's end. Returns false if it was interrupted first.
    /// It looks for an interrupt before each event, because one virtual second of a large cluster can take a minute.
    pub(crate) fn advance_watched(&mut self, until: Nanos, watch: &ProgressCounters) -> bool {
        let mut reported = self.now;
        while !watch.is_interrupted() {
            if !self.handle_next(until) {
                self.advance(until - self.now);
                watch.advance(reported, until);
                return true;
            }
            if self.now >= reported + STEP {
                watch.advance(reported, self.now);
                reported = self.now;
            }
        }
        false
    }
}
