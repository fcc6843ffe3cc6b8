//! Lets other threads watch, wake and cancel a sender.

use std::os::fd::OwnedFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::error::CopyError;

/// The progress of a [`Sender`](super::Sender), which other threads may read.
#[derive(Debug, Default)]
pub struct Progress {
    pub(super) total: AtomicU64,
    copied: AtomicU64,
    is_cancelled: AtomicBool,
    /// The eventfd that ends the wait of a tail.
    pub(super) waker: OnceLock<OwnedFd>,
    /// How often a file was read only where write events said.
    #[cfg(test)]
    pub(crate) reads_by_range: AtomicU64,
    /// The number of runs of blocks that were named.
    #[cfg(test)]
    pub(crate) named_runs: AtomicU64,
    #[cfg(test)]
    pub(crate) reads_of_clones: AtomicU64,
    /// Plants a bug: the sender reads the originals after the freeze.
    #[cfg(test)]
    pub(crate) ignores_clones: AtomicBool,
}

impl Progress {
    /// The bytes that the first round has covered, and the bytes of the original at its start.
    pub fn bytes(&self) -> (u64, u64) {
        let total = self.total.load(Ordering::Relaxed);
        (self.copied.load(Ordering::Relaxed).min(total), total)
    }

    /// The bytes that all rounds have read.
    pub fn count_read(&self) -> u64 {
        self.copied.load(Ordering::Relaxed)
    }

    /// Makes the sender fail at its next block or file.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        self.wake();
    }

    /// Makes [`Sender::send_tail`](super::Sender::send_tail) return.
    pub fn wake(&self) {
        if let Some(waker) = self.waker.get() {
            let _returns_later = rustix::io::write(waker, &1_u64.to_ne_bytes());
        }
    }

    pub(super) fn advance(&self, bytes: u64) -> Result<(), CopyError> {
        self.copied.fetch_add(bytes, Ordering::Relaxed);
        if self.is_cancelled.load(Ordering::Relaxed) { Err(CopyError::Cancelled) } else { Ok(()) }
    }
}
