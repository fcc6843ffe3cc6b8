//! Progress counters for display while runs execute, and the request to stop. Neither changes the events of a run.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::world::World;
use crate::world::queue::{MS, Nanos};

/// The virtual time between two updates of the counters.
const STEP: Nanos = 100 * MS;

/// Something that the user should know while runs execute.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Notice {
    /// The runs that start now will need about this many bytes.
    ExpectedMemory(u64),
    /// A seed starts again on one thread, because a node was needed while another thread had it.
    Restart {
        /// The virtual time that the seed had reached.
        at_ms: u64,
    },
}

/// Counters shared by the threads that run seeds and the thread that shows progress.
#[derive(Debug, Default)]
pub struct ProgressCounters {
    done: AtomicU64,
    broken: AtomicU64,
    past_ms: AtomicU64,
    at_ms: AtomicU64,
    end_ms: AtomicU64,
    is_settled: AtomicBool,
    is_interrupted: AtomicBool,
    /// The highest estimate of memory so far, in bytes.
    expected_memory: AtomicU64,
    notify: Option<fn(Notice)>,
}

impl ProgressCounters {
    /// Creates counters that pass each notice to `notify`.
    #[must_use]
    pub fn with_notices(notify: fn(Notice)) -> Self {
        Self { notify: Some(notify), ..Self::default() }
    }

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

    /// True if the timeline of the seed that reported last is over, and its cluster has settled.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Relaxed)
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

    /// Reports the memory that the next runs need, unless earlier ones needed as much.
    pub(crate) fn expect_memory(&self, bytes: u64) {
        let earlier = self.expected_memory.fetch_max(bytes, Ordering::Relaxed);
        if let Some(notify) = self.notify
            && bytes > earlier
        {
            notify(Notice::ExpectedMemory(bytes));
        }
    }

    pub(crate) fn start_seed(&self, end: Nanos) {
        self.at_ms.store(0, Ordering::Relaxed);
        self.is_settled.store(false, Ordering::Relaxed);
        self.end_ms.store(end / MS, Ordering::Relaxed);
    }

    /// Records that a seed advanced from `before` to `now`.
    pub(crate) fn advance(&self, before: Nanos, now: Nanos) {
        self.past_ms.fetch_add(now / MS - before / MS, Ordering::Relaxed);
        self.at_ms.store(now / MS, Ordering::Relaxed);
    }

    /// Takes back the progress of a seed that starts again. Its last report may be up to one step before `now`.
    pub(crate) fn restart_seed(&self, now: Nanos) {
        let _ =
            self.past_ms.try_update(Ordering::Relaxed, Ordering::Relaxed, |past| Some(past.saturating_sub(now / MS)));
        if let Some(notify) = self.notify {
            notify(Notice::Restart { at_ms: now / MS });
        }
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
                watch.is_settled.store(self.checks.is_settled, Ordering::Relaxed);
                reported = self.now;
            }
        }
        self.leave_pool();
        false
    }
}
