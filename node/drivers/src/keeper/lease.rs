//! The lease watchdog: kills the workload when its lease expires, even if the keeper is blocked.
//!
//! It is a separate thread, because the keeper's loop writes a log and a hanging disk must not prolong a lease. Between
//! waking and killing, it touches only files in `/proc` and in control groups. It sleeps on `CLOCK_BOOTTIME`, the clock
//! of leases, which keeps counting while the host is suspended.
//!
//! A lease is never shortened, and an extension does not undo its expiry.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::reap::kill_descendants;

/// How often the kill is repeated. A process that is just being forked escapes one round.
const KILL_INTERVAL: Duration = Duration::from_millis(10);
/// The thread's stack size, enough to scan `/proc`.
pub(super) const STACK: usize = 256 * 1024;

/// Enforces the expiry of one lease. A clone refers to the same lease.
#[derive(Clone, Debug)]
pub(super) struct LeaseWatchdog {
    /// The expiry time, in nanoseconds of `CLOCK_BOOTTIME`.
    until: Arc<AtomicU64>,
}

impl LeaseWatchdog {
    /// Starts a watchdog that kills all descendants of this process, and all processes in these groups, at `until`.
    pub(super) fn start(until: u64, groups: Vec<PathBuf>) -> io::Result<Self> {
        Self::start_with(until, move |_| kill_descendants(&groups))
    }

    /// Starts a watchdog that calls `enforce` repeatedly while the lease is expired.
    pub(super) fn start_with(until: u64, enforce: impl Fn(&Self) + Send + 'static) -> io::Result<Self> {
        let until = Arc::new(AtomicU64::new(until));
        let watched = Self { until: Arc::clone(&until) };
        std::thread::Builder::new().name("lease".to_owned()).stack_size(STACK).spawn(move || {
            loop {
                wait(&watched.until, Duration::ZERO);
                enforce(&watched);
                std::thread::sleep(KILL_INTERVAL);
            }
        })?;
        Ok(Self { until })
    }

    /// Moves the expiry to `until`, unless the lease has expired. An earlier time than the current one is ignored.
    pub(super) fn extend(&self, until: u64) {
        if !self.is_expired() {
            self.renew(until);
        }
    }

    /// Moves the expiry to `until`, even if the lease has expired.
    pub(super) fn renew(&self, until: u64) {
        self.until.fetch_max(until, Ordering::SeqCst);
    }

    /// When the lease expires.
    pub(super) fn until(&self) -> u64 {
        self.until.load(Ordering::SeqCst)
    }

    /// True if the lease expires within `lead`, or has expired.
    pub(super) fn expires_within(&self, lead: Duration) -> bool {
        Duration::from_nanos(self.until().saturating_sub(now())) <= lead
    }

    /// Sleeps until the lease expires within `lead`.
    pub(super) fn wait_until_within(&self, lead: Duration) {
        wait(&self.until, lead);
    }

    /// True once the lease has expired.
    pub(super) fn is_expired(&self) -> bool {
        self.until() <= now()
    }
}

/// The current time, in nanoseconds of `CLOCK_BOOTTIME`.
pub(super) fn now() -> u64 {
    dunlin_host::clock::now().as_nanos()
}

/// Sleeps until `lead` before the lease expires, including any extensions.
fn wait(until: &AtomicU64, lead: Duration) {
    loop {
        let end = until.load(Ordering::SeqCst).saturating_sub(lead.as_nanos() as u64);
        if end <= now() {
            return;
        }
        let time = libc::timespec {
            tv_sec: libc::time_t::try_from(end / 1_000_000_000).unwrap_or(libc::time_t::MAX),
            tv_nsec: libc::c_long::try_from(end % 1_000_000_000).unwrap_or(0),
        };
        // SAFETY: `time` is a valid timespec that lives for the call, and the remainder pointer may be null.
        let _woken = unsafe {
            libc::clock_nanosleep(libc::CLOCK_BOOTTIME, libc::TIMER_ABSTIME, &raw const time, std::ptr::null_mut())
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_expires_on_time_and_cannot_be_shortened() {
        let end = now() + 20_000_000;
        let until = AtomicU64::new(end);
        wait(&until, Duration::ZERO);
        assert!(now() >= end);
        let watchdog = LeaseWatchdog { until: Arc::new(AtomicU64::new(end + 3_600_000_000_000)) };
        watchdog.extend(end);
        assert!(!watchdog.is_expired());
        assert!(LeaseWatchdog { until: Arc::new(until) }.is_expired());
    }

    #[test]
    fn watchdog_kills_repeatedly_after_expiry() {
        let end = now() + 20_000_000;
        let (sender, killed) = std::sync::mpsc::channel();
        let watchdog = LeaseWatchdog::start_with(end, move |_| sender.send(now()).unwrap_or_default()).unwrap();
        assert!(killed.recv().unwrap() >= end && killed.recv().is_ok());
        assert!(watchdog.is_expired());
    }
}
