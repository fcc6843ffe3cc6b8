//! Write rate limits. They bound what one node's writes cost the others, so a client that writes in a loop slows down
//! only itself.
//!
//! There are two limits. A node limits its *own* writes to [`WRITE_RATE`] and makes clients retry later. It also limits
//! the records that it *forwards* for each other node to several times that rate, which a well-behaved node never
//! reaches. Records over this limit are merged but left to anti-entropy, which sends only the latest value.
//!
//! The limits never block a merge, and never refuse a write of claims or health.

use alloc::vec::Vec;

use crate::canary::{Bug, planted};
use crate::id::NodeId;
use crate::limits::{WRITE_AHEAD, WRITE_RATE};
use crate::time::{Duration, Instant};

/// The cost of a batch in addition to its records, because every disk syncs for it.
const BATCH_COST: u64 = 4 * 1024;
/// The cost of a record in addition to its bytes.
const RECORD_COST: u64 = 256;
/// The most time that one batch is charged, however large it is.
const LONGEST: Duration = Duration::from_secs(60);
/// The forwarding limit per author. It is far above the write limit, because allocation records count too.
const ORIGIN_RATE: u64 = 4 * WRITE_RATE;
const ORIGIN_AHEAD: Duration = Duration::from_secs(16);
/// A writer that exceeded its limit within this time is reported as recent.
const RECENT: Duration = Duration::from_secs(60);
/// The capacity kept for origins. Memory that a burst needs beyond it is freed.
const KEPT: usize = 32;

/// One writer's rate limit state: the time up to which it has used its allowance.
#[derive(Clone, Copy, Debug)]
struct Allowance {
    used_up_to: Instant,
}

impl Allowance {
    /// Charges `bytes`, or returns the time to wait. A charge may overdraw the allowance, which delays the next one.
    fn charge(&mut self, now: Instant, bytes: u64, rate: u64, ahead: Duration) -> Result<(), Duration> {
        let from = self.used_up_to.max(now);
        let latest = now + ahead;
        if from > latest && !planted(Bug::PaceIgnored) {
            return Err(from.since(latest));
        }
        let takes = Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / rate).min(LONGEST);
        self.used_up_to = from + takes;
        Ok(())
    }
}

/// Statistics on rate limiting at this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ThrottleStats {
    /// The number of this node's own writes that were refused.
    pub refused: u64,
    /// True if a write was refused within the last minute.
    pub refused_recently: bool,
    /// The number of other nodes' records that were merged but not forwarded.
    pub held_back: u64,
    /// The author of records that were held back within the last minute.
    pub origin: Option<NodeId>,
}

/// The rate limits of all writers.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    own: Allowance,
    /// Origins that have used allowance, sorted by id. There are usually few, because upkeep drops the others. A faulty
    /// member may name non-members as origins, and those count too.
    others: Vec<(NodeId, Allowance)>,
    refused: u64,
    refused_at: Option<Instant>,
    held_back: u64,
    held_back_at: Option<(Instant, NodeId)>,
}

impl RateLimiter {
    pub(crate) const fn new(now: Instant) -> Self {
        Self {
            own: Allowance { used_up_to: now },
            others: Vec::new(),
            refused: 0,
            refused_at: None,
            held_back: 0,
            held_back_at: None,
        }
    }

    /// Charges a batch of this node. If refused, returns the time to wait and whether to report the refusal.
    pub(crate) fn write(&mut self, now: Instant, records: usize, bytes: usize) -> Result<(), (Duration, bool)> {
        let cost = BATCH_COST + RECORD_COST * records as u64 + bytes as u64;
        self.own.charge(now, cost, WRITE_RATE, WRITE_AHEAD).map_err(|wait| {
            let should_report = self.refused_at.is_none_or(|at| at + RECENT <= now);
            self.refused += 1;
            if should_report {
                self.refused_at = Some(now);
            }
            (wait, should_report)
        })
    }

    /// Charges another node's record. On `Err`, do not forward it. The error says whether to report the limit.
    pub(crate) fn forward(&mut self, now: Instant, origin: NodeId, bytes: usize) -> Result<(), bool> {
        // Most origins of a burst recover within a millisecond, so the list need not grow with the cluster.
        if self.others.len() == self.others.capacity() {
            self.others.retain(|(_, allowance)| allowance.used_up_to > now);
            self.others.reserve(self.others.len());
        }
        let found = self.others.binary_search_by_key(&origin, |(node, _)| *node);
        let (Ok(at) | Err(at)) = found;
        if found.is_err() {
            self.others.insert(at, (origin, Allowance { used_up_to: now }));
        }
        let Some((_, allowance)) = self.others.get_mut(at) else { return Ok(()) };
        let cost = RECORD_COST + bytes as u64;
        allowance.charge(now, cost, ORIGIN_RATE, ORIGIN_AHEAD).map_err(|_wait| {
            let should_report = self.held_back_at.is_none_or(|(at, who)| at + RECENT <= now || who != origin);
            self.held_back += 1;
            if should_report {
                self.held_back_at = Some((now, origin));
            }
            should_report
        })
    }

    /// Drops origins whose allowance has fully recovered.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.others.retain(|(_, allowance)| allowance.used_up_to > now);
        self.others.shrink_to(KEPT);
    }

    pub(crate) fn throttle_stats(&self, now: Instant) -> ThrottleStats {
        let is_recent = |at: Instant| at + RECENT > now;
        ThrottleStats {
            refused: self.refused,
            refused_recently: self.refused_at.is_some_and(is_recent),
            held_back: self.held_back,
            origin: self.held_back_at.filter(|(at, _)| is_recent(*at)).map(|(_, origin)| origin),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: NodeId = NodeId([1; 16]);
    const CALM: NodeId = NodeId([2; 16]);

    fn at(millis: u64) -> Instant {
        Instant::from_millis(millis)
    }

    #[test]
    fn write_loop_is_limited_and_gets_a_retry_delay() {
        let mut limiter = RateLimiter::new(at(0));
        let granted = (0..10_000).filter(|n| limiter.write(at(n * 10), 1, 300).is_ok()).count() as u64;
        let cost = BATCH_COST + RECORD_COST + 300;
        let share = WRITE_RATE * (100 + WRITE_AHEAD.as_secs()) / cost;
        assert!(granted.abs_diff(share) <= 2, "{granted} of {share}");
        let (wait, should_report) =
            (0..9).find_map(|_| limiter.write(at(100_000), 1, 300).err()).expect("the limit is exceeded");
        assert!(!wait.is_zero() && wait < Duration::from_secs(1) && !should_report, "{wait:?}");
        assert!(limiter.write(at(100_000) + wait, 1, 300).is_ok());
        assert!(limiter.throttle_stats(at(100_000)).refused > 0);
        assert!(!limiter.throttle_stats(at(300_000)).refused_recently);
    }

    #[test]
    fn huge_batch_is_accepted_and_blocks_writes_for_at_most_a_minute() {
        let mut limiter = RateLimiter::new(at(0));
        assert!(limiter.write(at(0), 1_024, 100 << 20).is_ok());
        assert!(limiter.write(at(1), 1, 300).is_err());
        assert!(limiter.write(at(60_000), 1, 300).is_ok());
    }

    #[test]
    fn many_origins_are_tracked_separately_and_memory_is_freed() {
        let mut limiter = RateLimiter::new(at(0));
        for _ in 0..2 {
            let mut origins = (0..200_u8).map(|n| NodeId([n.wrapping_mul(77); 16]));
            assert!(origins.all(|origin| limiter.forward(at(0), origin, 1_000).is_ok()));
            assert!(limiter.others.len() == 200 && limiter.others.is_sorted_by_key(|(node, _)| *node));
        }
        limiter.expire(at(100_000));
        assert!(limiter.others.capacity() <= KEPT);
    }

    #[test]
    fn origins_have_independent_limits() {
        let mut limiter = RateLimiter::new(at(0));
        let passed = (0..100_000).filter(|n| limiter.forward(at(n / 10), BUSY, 1_000).is_ok()).count() as u64;
        let share = ORIGIN_RATE * (10 + ORIGIN_AHEAD.as_secs()) / (RECORD_COST + 1_000);
        assert!(passed.abs_diff(share) <= 2, "{passed} of {share}");
        let held_back = (0..9).find_map(|_| limiter.forward(at(10_000), BUSY, 1_000).err());
        assert_eq!(held_back, Some(false), "only the first excess is reported");
        assert_eq!(limiter.forward(at(10_000), CALM, 1_000), Ok(()));
        assert_eq!(limiter.throttle_stats(at(10_000)).origin, Some(BUSY));
        limiter.expire(at(100_000));
        assert!(limiter.others.is_empty());
    }
}
