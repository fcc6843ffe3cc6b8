//! Proves by the scheduler's accounts that threads have not run.
//!
//! A throttle only makes a pause of the writers likely. At a *halt*, none of their threads has had any processor time
//! during the last round. That proof needs neither stamps nor events, so it also works on tmpfs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use rustix::thread::{MembarrierCommand, membarrier};

use super::writers::list_threads;

/// The processor time and the number of time slices of each thread, by its folder in `/proc`. `None` if it is gone.
#[derive(PartialEq, Eq, Default)]
pub(super) struct RunTimes(BTreeMap<PathBuf, Option<(u64, u64)>>);

fn read_run_time(thread: &Path) -> Option<(u64, u64)> {
    let line = fs::read_to_string(thread.join("schedstat")).ok()?;
    let mut fields = line.split_whitespace();
    Some((fields.next()?.parse().ok()?, fields.nth(1)?.parse().ok()?))
}

/// True if a thread neither runs nor waits for a processor.
fn is_asleep(thread: &Path) -> bool {
    let stat = fs::read(thread.join("stat")).unwrap_or_default();
    String::from_utf8_lossy(&stat).rsplit_once(") ").is_some_and(|(_, fields)| !fields.starts_with('R'))
}

impl RunTimes {
    /// Reads all threads of these processes.
    pub(super) fn read(pids: &[u32]) -> Self {
        let mut times = Self::default();
        times.add(list_threads(pids));
        times
    }

    pub(super) fn add(&mut self, threads: impl IntoIterator<Item = PathBuf>) {
        for thread in threads {
            let time = read_run_time(&thread);
            self.0.insert(thread, time);
        }
    }

    pub(super) fn contains(&self, thread: &Path) -> bool {
        self.0.contains_key(thread)
    }

    /// True if no thread has run since its times were read.
    pub(super) fn have_stood_still(&self) -> bool {
        let are_same = || self.0.iter().all(|(thread, time)| time.is_some() && read_run_time(thread) == *time);
        let has_accounts = read_run_time(Path::new("/proc/thread-self")).is_some_and(|(_, turns)| turns > 0);
        // The account of a running thread is only as recent as the last tick. This call waits for a tick on each
        // processor, and fails if some processors have no ticks (`nohz_full`).
        let update_accounts = || membarrier(MembarrierCommand::Global).is_ok();
        has_accounts && are_same() && (self.are_asleep() || update_accounts()) && are_same()
    }

    pub(super) fn are_asleep(&self) -> bool {
        self.0.keys().all(|thread| is_asleep(thread))
    }

    /// True if these processes have no other threads than those that were read.
    pub(super) fn covers(&self, pids: &[u32]) -> bool {
        list_threads(pids).all(|thread| self.contains(&thread))
    }
}
