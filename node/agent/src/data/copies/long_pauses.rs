//! Decides when a group whose cuts keep failing gets the longer freeze that `x-dunlin.copy_pause` allows.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_core::data::standby::MAX_LAG;
use dunlin_data::{CutOutcome, Hindrance, Original, name_file_system};
use parking_lot::Mutex;

use super::feed::FREEZE_SHARE;

/// The time between two long pauses that nobody has requested. The history keeps one point for each hour.
const INTERVAL: Duration = Duration::from_hours(1);
/// Requests are ignored for this long after a long pause, because it has answered those that were on their way.
/// A caller that still needs a cut repeats its request for a minute.
const REQUEST_GAP: Duration = Duration::from_secs(15);

#[derive(Debug)]
struct Times {
    due_at: Instant,
    takes_requests_from: Instant,
}

/// The schedule of one group. Its streams share it, so that a stream that keeps failing causes no further pauses.
#[derive(Clone, Debug)]
pub(super) struct LongPauses(Arc<Mutex<Times>>);

impl LongPauses {
    pub(super) fn new(now: Instant) -> Self {
        Self(Arc::new(Mutex::new(Times { due_at: now + MAX_LAG, takes_requests_from: now })))
    }

    pub(super) fn due_at(&self) -> Instant {
        self.0.lock().due_at
    }

    /// Records that a backup or a user waits for a cut.
    pub(super) fn request(&self, now: Instant) {
        let mut times = self.0.lock();
        if times.takes_requests_from <= now {
            times.due_at = now;
        }
    }

    /// Prevents a long pause until the copy is behind again.
    pub(super) fn record_quick_cut(&self, now: Instant) {
        let mut times = self.0.lock();
        times.due_at = times.due_at.max(now + MAX_LAG);
    }

    fn record_success(&self, now: Instant) {
        *self.0.lock() = Times { due_at: now + INTERVAL, takes_requests_from: now + REQUEST_GAP };
    }

    /// Keeps the pauses that yield no cut within the share of all freezes.
    pub(super) fn record_failure(&self, frozen_for: Duration, now: Instant) {
        let retry_at = now + (frozen_for * FREEZE_SHARE).max(MAX_LAG);
        *self.0.lock() = Times { due_at: retry_at, takes_requests_from: retry_at };
    }
}

/// The long pauses of one stream, and the cause that makes them necessary.
pub(super) struct PausePolicy {
    /// None if the services allow no long pause.
    pub(super) limit: Option<Duration>,
    pub(super) schedule: LongPauses,
    /// The first large file for which a freeze was too short, since the last quick cut.
    pub(super) slow_file: Option<PathBuf>,
    file_systems: BTreeSet<&'static str>,
    has_failed: bool,
}

impl PausePolicy {
    pub(super) fn new(limit: Option<Duration>, schedule: LongPauses, originals: &[Original]) -> Self {
        let file_systems = originals.iter().filter_map(|original| name_file_system(&original.path)).collect();
        Self { limit, schedule, slow_file: None, file_systems, has_failed: false }
    }

    /// Records the result of a long pause.
    pub(super) fn record(&mut self, cut: &CutOutcome) {
        self.has_failed = cut.moment.is_none();
        if self.has_failed {
            self.schedule.record_failure(cut.frozen_for, Instant::now());
        } else {
            self.schedule.record_success(Instant::now());
        }
    }

    /// Says why cuts without a freeze fail, and what the owner can do.
    pub(super) fn explain_hindrance(&self, hindrance: &Hindrance) -> String {
        match hindrance {
            Hindrance::Containers if self.slow_file.is_some() => self.explain_lag(),
            Hindrance::Containers => {
                "its writes never pause; `x-dunlin: {copy_pause: 10s}` on its service allows a freeze".to_owned()
            }
            Hindrance::SilentWriter(path) => format!(
                "{path:?} keeps changing, as by a loop device or an NFS server; stop that, or move the file elsewhere"
            ),
            Hindrance::ForeignWriter(pid) => {
                let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
                format!(
                    "its writes never pause, and the process {pid} ({}) outside its containers has a file of it open \
                     for writing; stop that, or run it as a service of the stack",
                    name.trim()
                )
            }
        }
    }

    /// Says why quick cuts fail, and what the owner can do.
    pub(super) fn explain_lag(&self) -> String {
        let (subject, file_systems) = match &self.slow_file {
            Some(path) => (format!("{path:?}"), Vec::from_iter(name_file_system(path))),
            None => ("its changes".to_owned(), self.file_systems.iter().copied().collect()),
        };
        let place = if file_systems.is_empty() { String::new() } else { format!(" on {}", file_systems.join(" and ")) };
        let outlook = match self.limit {
            None => "`x-dunlin: {copy_pause: 10s}` on its service allows a longer one each hour".to_owned(),
            Some(limit) if self.has_failed => format!("its copy_pause of {limit:?} has failed too"),
            Some(limit) => format!("it is copied each hour and for each backup, in a pause of up to {limit:?}"),
        };
        format!("a pause of 0.5 s is too short to read {subject}{place}; {outlook}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_hastens_a_pause_unless_one_has_just_ended() {
        let now = Instant::now();
        let pauses = LongPauses::new(now);
        pauses.record_success(now);
        pauses.request(now);
        assert_eq!(pauses.due_at(), now + INTERVAL);
        pauses.request(now + REQUEST_GAP);
        assert_eq!(pauses.due_at(), now + REQUEST_GAP);
    }

    #[test]
    fn failed_pause_is_not_repeated_beyond_its_share() {
        let now = Instant::now();
        let pauses = LongPauses::new(now);
        pauses.record_failure(Duration::from_secs(10), now);
        pauses.request(now + MAX_LAG);
        pauses.record_quick_cut(now + MAX_LAG);
        assert_eq!(pauses.due_at(), now + Duration::from_secs(1_000));
    }

    #[test]
    fn copy_that_is_current_gets_no_pause() {
        let now = Instant::now();
        let pauses = LongPauses::new(now);
        pauses.record_quick_cut(now + INTERVAL);
        assert_eq!(pauses.due_at(), now + INTERVAL + MAX_LAG);
    }
}
