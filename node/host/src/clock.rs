//! The host's monotonic clock and wall clock, in the core's types.
//!
//! `Instant` comes from `CLOCK_BOOTTIME`, which keeps running during suspend: a lease must expire on a sleeping laptop.

use std::time::{SystemTime, UNIX_EPOCH};

use dunlin_gossip::time::{Instant, Wall, millis};

/// Nanoseconds since the host's boot, sleep included.
#[must_use]
pub fn now() -> Instant {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid timespec for the kernel to fill; CLOCK_BOOTTIME exists since Linux 2.6.39.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    assert_eq!(result, 0, "CLOCK_BOOTTIME cannot fail on Linux");
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    Instant::from_nanos(seconds.saturating_mul(1_000_000_000).saturating_add(u64::try_from(time.tv_nsec).unwrap_or(0)))
}

/// Milliseconds since the Unix epoch; zero if the host's clock is set before it.
#[must_use]
pub fn wall() -> Wall {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Wall(millis(since))
}

/// Nanoseconds since the Unix epoch; zero for a time before it.
#[must_use]
pub fn unix_nanos(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()).unwrap_or(u64::MAX)
}

/// The host's wall clock in nanoseconds since the Unix epoch.
#[must_use]
pub fn wall_nanos() -> u64 {
    unix_nanos(SystemTime::now())
}

/// How many seconds the local time zone (`TZ`, else `/etc/localtime`) is ahead of UTC, at a second since 1970.
#[must_use]
pub fn utc_offset_seconds(at: i64) -> i32 {
    let at = at as libc::time_t;
    // SAFETY: all zeros are a valid `tm`, and both pointers are valid during the calls. A failure leaves the offset 0.
    let local = unsafe {
        let mut local: libc::tm = std::mem::zeroed();
        libc::localtime_r(&raw const at, &raw mut local);
        local
    };
    i32::try_from(local.tm_gmtoff).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_moves_forward() {
        let before = now();
        assert!(before > Instant::ZERO);
        assert!(now() >= before);
        assert!(wall() > Wall(1_700_000_000_000), "the test host's clock is before 2023");
    }
}
