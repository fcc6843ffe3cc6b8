//! The processes that write to the data, and the ways to keep them from writing for a moment.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

/// The longest wait for the system calls that are in progress. A sync of a busy disk can take a second.
const CALL_LIMIT: Duration = Duration::from_secs(2);
const CALL_POLL: Duration = Duration::from_millis(1);

/// The restraint on the writers during one attempt at a cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hold {
    /// The writers run freely.
    Nobody,
    /// The writers get next to no processor time. A throttle interrupts no system call, and proves nothing.
    Throttle,
    /// The writers are frozen, which interrupts their system calls as a signal does.
    Freeze,
}

/// The processes that write to the data.
pub trait Writers: Send {
    /// Returns the process ids of all writers.
    ///
    /// # Errors
    /// The writers cannot be found.
    fn list(&mut self) -> io::Result<Vec<u32>>;

    /// Returns the process ids of the writers that are not frozen.
    fn list_running(&mut self) -> Vec<u32>;

    /// Returns once a hold is in force, with the time at which it began. None if a freeze takes too long, or nobody can
    /// be throttled. The hold ends by itself after `limit`. [`Self::release`] follows either way.
    ///
    /// # Errors
    /// The writers cannot be held.
    fn hold(&mut self, hold: Hold, limit: Duration) -> io::Result<Option<Instant>>;

    /// Ends the hold. Returns true if no frozen writer has run, and no writer has started, since [`Self::hold`].
    fn release(&mut self) -> bool;
}

/// The counters of a thread that stand still during one system call.
struct Work {
    user_ticks: u64,
    reads_and_writes: u64,
}

impl Work {
    /// Reads a thread's counters. Returns `None` if the thread is gone or in an interruptible sleep, because no call
    /// that changes a file sleeps in that way.
    fn read(thread: &Path) -> Option<Self> {
        let stat = fs::read(thread.join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        if !matches!(fields.next()?, "R" | "D") {
            return None;
        }
        let user_ticks = fields.nth(10)?.parse().ok()?;

        // A kernel without these counters only makes the wait longer.
        let io = fs::read_to_string(thread.join("io")).unwrap_or_default();
        let counts = io.lines().filter_map(|line| line.strip_prefix("sysc")?.split_once(": ")?.1.parse::<u64>().ok());
        Some(Self { user_ticks, reads_and_writes: counts.sum() })
    }

    /// True if the thread has moved on since `earlier`. The kernel estimates user time, so one tick proves nothing.
    const fn exceeds(&self, earlier: &Self) -> bool {
        self.reads_and_writes > earlier.reads_and_writes || self.user_ticks > earlier.user_ticks + 1
    }
}

/// Waits until each thread of these processes has left the system call that it is in. So each change that has begun has
/// ended, and has sent its event. Returns false if that takes too long.
pub(super) fn wait_for_calls(pids: &[u32]) -> bool {
    wait_for_threads(list_threads(pids), CALL_LIMIT).is_empty()
}

/// Waits until each thread has left the system call that it is in. Returns those that have not after `limit`.
pub(super) fn wait_for_threads(threads: impl IntoIterator<Item = PathBuf>, limit: Duration) -> Vec<PathBuf> {
    let deadline = Instant::now() + limit;
    let mut busy: Vec<(Work, PathBuf)> = threads.into_iter().filter_map(|it| Some((Work::read(&it)?, it))).collect();
    while !busy.is_empty() && Instant::now() < deadline {
        std::thread::sleep(CALL_POLL);
        busy.retain(|(earlier, thread)| Work::read(thread).is_some_and(|work| !work.exceeds(earlier)));
    }
    busy.into_iter().map(|(_, thread)| thread).collect()
}

/// The folders in `/proc` of the threads of these processes.
pub(super) fn list_threads(pids: &[u32]) -> impl Iterator<Item = PathBuf> {
    let folders = pids.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok());
    folders.flatten().flatten().map(|thread| thread.path())
}
