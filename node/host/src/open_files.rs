//! The agent's limit on open files (`RLIMIT_NOFILE`).
//!
//! The agent needs two descriptors for each process that it runs, so it raises its soft limit to the hard limit.
//! Workloads never inherit the raised limit: programs that use `select` break on descriptors above 1023.

use std::io;
use std::sync::OnceLock;

use nix::errno::Errno;

/// The soft limit that this process was started with, once it is raised.
static ORIGINAL: OnceLock<u64> = OnceLock::new();

/// Raises the soft limit to the hard limit. Logs a warning if the system refuses.
pub fn raise() {
    match set_soft_limit(u64::MAX) {
        Ok(before) => {
            ORIGINAL.get_or_init(|| before);
        }
        Err(error) => tracing::warn!(%error, "cannot raise the limit on open files; raise `ulimit -n` for the agent"),
    }
}

/// The soft limit before [`raise`]; none if it was not raised.
pub fn original() -> Option<u64> {
    ORIGINAL.get().copied()
}

/// Sets the soft limit back to a value of [`original`]. Makes only system calls, so it may run between fork and exec.
pub fn restore(original: Option<u64>) -> io::Result<()> {
    original.map_or(Ok(()), |soft| set_soft_limit(soft).map(drop))
}

/// Sets the soft limit, at most to the hard limit, and returns the previous one.
fn set_soft_limit(soft: u64) -> io::Result<u64> {
    let mut limit = libc::rlimit64 { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is valid for the duration of the call.
    Errno::result(unsafe { libc::getrlimit64(libc::RLIMIT_NOFILE, &raw mut limit) })?;
    let before = std::mem::replace(&mut limit.rlim_cur, soft.min(limit.rlim_max));
    // SAFETY: the pointer is valid for the duration of the call.
    Errno::result(unsafe { libc::setrlimit64(libc::RLIMIT_NOFILE, &raw const limit) })?;
    Ok(before)
}
