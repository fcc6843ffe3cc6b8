//! Measures how far this node is behind with its inputs and with its disk.
//!
//! Many timeouts read silence as a failure. On an overloaded host the awaited message may only be unread, and acting on
//! the silence adds to the load. So these timeouts grow by the lag. Hosts get the same records at the same time, which
//! makes a node's own lag its earliest estimate of its peers' lag too.

use super::Gossip;
use crate::contract::{GossipOutputs, NoticeLevel, PersistSeq};
use crate::peak::Peak;
use crate::time::{Duration, Instant};

/// A shorter lag counts as none, because every timeout allows for it.
const TOLERATED: Duration = Duration::from_millis(250);
/// A longer lag counts as this much, so that every wait stays bounded.
const MAX_LAG: Duration = Duration::from_secs(10);
/// A longer queue is remembered like one of this length, so that a lag ends at most 80 s after its cause.
const MAX_QUEUED: Duration = Duration::from_secs(30);
/// One late timer, or one gap between two inputs, counts as this much at most. A paused host is not overloaded.
const MAX_LATENESS: Duration = Duration::from_secs(2);
/// From this lag on, the node says that it is overloaded.
const REPORTED: Duration = Duration::from_secs(4);

/// The recent delays of this node.
#[derive(Debug, Default)]
pub(super) struct Lag {
    inputs: Peak,
    /// For how long inputs had been waiting without a break, and when that was measured.
    queued: Option<(Duration, Instant)>,
    /// True if inputs wait in the shell.
    has_backlog: bool,
    disk: Peak,
    /// The persist request that is being timed, and when it was made.
    timed: Option<(PersistSeq, Instant)>,
    is_reported: bool,
}

impl Lag {
    /// Measures for how long inputs have been waiting: in the shell, or as frames in the engine's inbox.
    pub(super) fn record_queue(&mut self, now: Instant, has_frames: bool) {
        if !self.has_backlog && !has_frames {
            self.queued = None;
            return;
        }
        let (before, at) = self.queued.unwrap_or((Duration::ZERO, now));
        let waited = (before + now.since(at).min(MAX_LATENESS)).min(MAX_QUEUED);
        self.queued = Some((waited, now));
        self.inputs.record(now, waited);
    }

    /// Records that work which was due at `due` begins now.
    pub(super) fn record_start(&mut self, now: Instant, due: Instant) {
        if now.since(due) >= TOLERATED {
            self.inputs.record(now, now.since(due).min(MAX_LATENESS));
        }
    }

    /// Times a persist request, unless an earlier one is being timed.
    pub(super) fn record_request(&mut self, now: Instant, seq: PersistSeq) {
        self.timed.get_or_insert((seq, now));
    }

    /// Records that the requests up to `confirmed` are on disk. `requested` is the latest request.
    pub(super) fn record_confirmation(&mut self, now: Instant, confirmed: PersistSeq, requested: PersistSeq) {
        if let Some((_, since)) = self.timed.take_if(|(seq, _)| *seq <= confirmed) {
            self.disk.record(now, now.since(since).min(MAX_LAG));
        }
        if confirmed < requested {
            self.record_request(now, requested);
        }
    }

    /// True if this node lags, and further inputs wait in the shell.
    pub(super) fn is_swamped(&self, now: Instant) -> bool {
        self.has_backlog && !self.of_inputs(now).is_zero()
    }

    pub(super) fn of_inputs(&self, now: Instant) -> Duration {
        bound(self.inputs.get(now))
    }

    pub(super) fn of_disk(&self, now: Instant) -> Duration {
        let waited = self.timed.map_or(Duration::ZERO, |(_, since)| now.since(since));
        bound(self.disk.get(now).max(waited))
    }

    fn longest(&self, now: Instant) -> Duration {
        self.of_inputs(now).max(self.of_disk(now))
    }
}

fn bound(lag: Duration) -> Duration {
    if lag < TOLERATED { Duration::ZERO } else { lag.min(MAX_LAG) }
}

impl Gossip {
    /// Tells the engine whether packets or frames wait in the shell. Call it before each input.
    pub fn note_backlog(&mut self, now: Instant, is_waiting: bool) {
        self.lag.has_backlog = is_waiting;
        self.lag.record_queue(now, !self.inbox.is_empty());
    }

    /// How long an input may have waited for this node. Zero unless the node is overloaded.
    #[must_use]
    pub fn input_lag(&self, now: Instant) -> Duration {
        self.lag.of_inputs(now)
    }

    /// How much longer than [`Self::spread_time`] a peer's write takes to reach all nodes, if they lag like this one.
    /// The write waits for the commit in progress and for its own, and then in the queue of each hop.
    #[must_use]
    pub fn spread_lag(&self, now: Instant) -> Duration {
        self.lag.of_disk(now) * 2 + self.lag.of_inputs(now) * self.count_round_trips()
    }

    /// The lag, if it is long enough to tell the operator. It does not show its cause: a commit also waits for a CPU.
    #[must_use]
    pub fn overload(&self, now: Instant) -> Option<Duration> {
        // A full or hung disk confirms no commit, and has a report of its own.
        if self.disk_stall().is_some() {
            return None;
        }
        Some(self.lag.longest(now)).filter(|lag| *lag >= REPORTED)
    }

    /// Says when an overload begins, and when it has ended.
    pub(super) fn report_lag(&mut self, out: &mut GossipOutputs) {
        if self.lag.is_reported {
            if self.lag.longest(self.now).is_zero() {
                self.lag.is_reported = false;
                Self::notice(NoticeLevel::Info, "this host is no longer overloaded".into(), out);
            }
        } else if let Some(lag) = self.overload(self.now) {
            self.lag.is_reported = true;
            let text = alloc::format!(
                "this host is overloaded: it is {} s behind, so failovers take longer; check its CPU and disk",
                lag.as_secs()
            );
            Self::notice(NoticeLevel::Warn, text, out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Instant {
        Instant::from_millis(millis)
    }

    #[test]
    fn queue_counts_only_while_it_never_empties() {
        let mut lag = Lag::default();
        for (now, is_waiting) in [(1_000, true), (1_200, true), (1_210, false), (1_300, true), (1_500, true)] {
            lag.record_queue(at(now), is_waiting);
        }
        assert_eq!(lag.of_inputs(at(1_500)), Duration::ZERO);
        lag.record_queue(at(2_300), true);
        assert_eq!(lag.of_inputs(at(2_300)), Duration::from_secs(1));
        lag.record_queue(at(100_000), true);
        assert_eq!(lag.of_inputs(at(100_000)), Duration::from_secs(3), "the host was paused");
        (101..200).for_each(|second| lag.record_queue(at(second * 1_000), true));
        assert_eq!(lag.of_inputs(at(200_000)), MAX_LAG);
        assert_eq!(lag.of_inputs(at(280_000)), Duration::ZERO);
    }

    #[test]
    fn long_pause_is_forgotten_within_twenty_seconds() {
        let mut lag = Lag::default();
        lag.record_start(at(600_000), at(1_000));
        assert_eq!(lag.of_inputs(at(600_000)), MAX_LATENESS);
        assert_eq!(lag.of_inputs(at(620_000)), Duration::ZERO);
    }

    #[test]
    fn slow_commit_counts_before_it_ends() {
        let mut lag = Lag::default();
        lag.record_request(at(1_000), PersistSeq(1));
        lag.record_request(at(1_200), PersistSeq(2));
        assert_eq!(lag.of_disk(at(1_200)), Duration::ZERO);
        assert_eq!(lag.of_disk(at(1_400)), Duration::from_millis(400));
        lag.record_confirmation(at(3_000), PersistSeq(1), PersistSeq(2));
        assert_eq!(lag.of_disk(at(3_000)), Duration::from_secs(2));
        assert_eq!(lag.of_disk(at(6_000)), Duration::from_secs(3), "the second request still waits");
        lag.record_confirmation(at(6_000), PersistSeq(2), PersistSeq(2));
        assert_eq!(lag.of_disk(at(30_000)), Duration::ZERO);
    }
}
