//! Learns which members are *far*: their round trip is too long for the fixed timeouts.
//!
//! Every numbered ping is timed, also if its reply comes after the probe has failed. A member is far after two slow
//! replies in a row, where the second ping was sent after the first reply. So one stall makes no member far. One quick
//! reply makes it near again.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::time::{Duration, Instant};

/// A reply is slow from this round trip on. The fixed timeouts allow for a shorter one and its jitter.
const SLOW: Duration = Duration::from_millis(350);
/// A later reply is not timed. That bounds every wait that grows with a round trip.
pub(super) const MAX_ROUND_TRIP: Duration = Duration::from_secs(2);
/// The most pings that are timed at once.
const MAX_PENDING: usize = 1_024;
/// With this many slow replies to its last eight probes, a node is far from a good share of the cluster.
const REMOTE_PROBES: u32 = 2;

/// Why this node has sent a ping.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    Probe,
    /// It relays a probe of the member with this short id.
    Relay(u64),
    Survey,
}

/// The fields that match a reply to its ping.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Ping {
    /// The short id of the receiver.
    pub(super) to: u64,
    pub(super) purpose: Purpose,
    pub(super) number: u8,
}

/// A member whose last reply was slow.
#[derive(Clone, Copy, Debug)]
struct SlowMember {
    last: Duration,
    replied: Instant,
    /// The shorter of the last two round trips. Zero after only one slow reply.
    round_trip: Duration,
}

/// The round trips from this node to the members, by short id.
#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    /// The pings that await a reply, oldest first, each with the time when it was sent.
    pending: VecDeque<(Ping, Instant)>,
    slow: BTreeMap<u64, SlowMember>,
    /// Members whose last reply was quick. To save memory, none is added while no member is slow.
    near: BTreeSet<u64>,
    /// One bit for each of the last eight probes that got a reply. It is set if the reply was slow.
    slow_probes: u8,
}

impl RoundTrips {
    /// Starts to time a ping. Rechecks all have the number 0, so their replies cannot be told apart.
    pub(super) fn on_ping(&mut self, now: Instant, ping: Ping) {
        self.expire(now);
        if ping.number != 0 && self.pending.len() < MAX_PENDING {
            self.pending.push_back((ping, now));
        }
    }

    /// Learns from the reply to a ping. While this node lags, a slow reply may only have waited unread.
    pub(super) fn on_reply(&mut self, now: Instant, ping: Ping, is_lagging: bool) {
        self.expire(now);
        let place = self.pending.iter().position(|(pending, _)| *pending == ping);
        let Some((_, sent)) = place.and_then(|place| self.pending.remove(place)) else { return };
        let took = now.since(sent);
        let is_slow = took >= SLOW;

        if is_slow {
            let previous = self.slow.get(&ping.to);
            let may_be_same_stall = previous.is_some_and(|previous| sent < previous.replied);
            if is_lagging || may_be_same_stall {
                return;
            }
            let round_trip = previous.map_or(Duration::ZERO, |previous| previous.last.min(took));
            self.slow.insert(ping.to, SlowMember { last: took, replied: now, round_trip });
            self.near.remove(&ping.to);
        } else if !self.slow.is_empty() {
            self.slow.remove(&ping.to);
            self.near.insert(ping.to);
        }

        if ping.purpose == Purpose::Probe {
            self.slow_probes = (self.slow_probes << 1) | u8::from(is_slow);
        }
    }

    fn expire(&mut self, now: Instant) {
        while self.pending.pop_front_if(|(_, sent)| now.since(*sent) > MAX_ROUND_TRIP).is_some() {}
    }

    /// Stops timing all pings, because this node has stalled.
    pub(super) fn discard_pending(&mut self) {
        self.pending.clear();
    }

    pub(super) fn remove(&mut self, short: u64) {
        self.slow.remove(&short);
        self.near.remove(&short);
    }

    /// How much longer to wait for a reply from a member: its round trip if it is far, and otherwise zero.
    pub(super) fn extra_wait(&self, short: u64) -> Duration {
        self.slow.get(&short).map_or(Duration::ZERO, |member| member.round_trip)
    }

    /// True if the member is known to be near. A member that was never timed is neither near nor far.
    pub(super) fn is_near(&self, short: u64) -> bool {
        self.near.contains(&short)
    }

    /// True if the recent probes, which sample the roster, show that many members are far from this node.
    pub(super) const fn is_remote(&self) -> bool {
        self.slow_probes.count_ones() >= REMOTE_PROBES
    }

    /// True if none of the recent probes was slow.
    pub(super) const fn is_all_near(&self) -> bool {
        self.slow_probes == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: u64 = 7;

    fn probe(number: u8) -> Ping {
        Ping { to: MEMBER, purpose: Purpose::Probe, number }
    }

    /// The extra wait in milliseconds after replies with these round trips, to pings that are ten seconds apart.
    fn wait_after(round_trips: &[u64], is_lagging: bool) -> u128 {
        let mut trips = RoundTrips::default();
        for (number, took) in (1..=u8::MAX).zip(round_trips) {
            let sent = u64::from(number) * 10_000;
            trips.on_ping(Instant::from_millis(sent), probe(number));
            trips.on_reply(Instant::from_millis(sent + took), probe(number), is_lagging);
        }
        trips.extra_wait(MEMBER).as_millis()
    }

    #[test]
    fn member_is_far_after_two_slow_replies_and_near_after_one_quick_reply() {
        assert_eq!(wait_after(&[300, 300], false), 0);
        assert_eq!(wait_after(&[600], false), 0);
        assert_eq!(wait_after(&[600, 700], false), 600);
        assert_eq!(wait_after(&[600, 600, 1_900], false), 600, "a stall of a far member adds nothing");
        assert_eq!(wait_after(&[600, 600, 5], false), 0);
        assert_eq!(wait_after(&[600, 5, 600], false), 0);
    }

    #[test]
    fn replies_beyond_the_bound_or_to_a_lagging_node_teach_nothing() {
        assert_eq!(wait_after(&[2_001, 2_001], false), 0);
        assert_eq!(wait_after(&[600, 600], true), 0);
    }

    #[test]
    fn replies_that_one_stall_has_delayed_count_once() {
        let at = Instant::from_millis;
        let mut trips = RoundTrips::default();
        trips.on_ping(at(0), probe(1));
        trips.on_ping(at(500), probe(2));
        trips.on_reply(at(1_500), probe(1), false);
        trips.on_reply(at(1_501), probe(2), false);
        assert_eq!(trips.extra_wait(MEMBER), Duration::ZERO);
        assert!(!trips.is_remote());
    }
}
