//! Engine statistics for operators, such as queue depths and the clock offset. No decision may depend on them.

use super::Gossip;
use crate::spread::rate_limit::ThrottleStats;
use crate::time::Instant;

/// The lengths of the engine's queues.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueueDepths {
    /// Received frames that are not fully merged yet.
    pub inbox: usize,
    /// The size of those frames in bytes.
    pub inbox_bytes: usize,
    /// Merged records that are not pushed to peers yet.
    pub spread: usize,
    /// Persist requests that the disk has not confirmed yet.
    pub disk: usize,
    /// Bytes of frames that wait for link credit.
    pub links_bytes: usize,
}

impl Gossip {
    /// The current queue lengths.
    #[must_use]
    pub fn depths(&self) -> QueueDepths {
        QueueDepths {
            inbox: self.inbox.len(),
            inbox_bytes: self.inbox_bytes,
            spread: self.spread.len(),
            disk: usize::try_from(self.persist_seq.0 - self.confirmed.0.min(self.persist_seq.0)).unwrap_or(usize::MAX),
            links_bytes: self.links.queued_bytes(),
        }
    }

    /// Frames dropped because a link's queue was full, by class: control, push, sync.
    #[must_use]
    pub const fn dropped_frames(&self) -> [u64; 3] {
        self.links.dropped
    }

    /// Statistics on writers that exceeded their rate limit.
    #[must_use]
    pub fn throttle_stats(&self) -> ThrottleStats {
        self.limiter.throttle_stats(self.now)
    }

    /// Since when peers' root hashes have differed from ours, if they still do.
    #[must_use]
    pub fn differs_since(&self) -> Option<Instant> {
        self.differs_since
    }

    /// The median clock of the live members minus ours, in milliseconds; `None` until a peer was heard.
    #[must_use]
    pub fn clock_offset(&self) -> Option<i64> {
        self.membership.median_offset()
    }
}
