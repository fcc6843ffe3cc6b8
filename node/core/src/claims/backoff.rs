//! Slows down the claims that could duplicate another node's.
//!
//! A *substitute claim* takes a replica that an earlier plan gave to another node. Its only reason is that the other
//! node's claim has not arrived. In an overloaded cluster that claim is merely late, and each substitute makes all
//! claims later still. So a node that lags, or whose substitutes met the claims that they stood in for, waits longer
//! before it makes them, and has only a few in flight. A replica's first plan is never delayed.

use alloc::collections::BTreeMap;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::model::{Epoch, ReplicaKey};
use dunlin_gossip::peak::Peak;
use dunlin_gossip::time::{Duration, Instant};

use super::rules::{MAX_STEP, MIN_STEP};

/// The longest patience. It keeps every wait bounded, however long the overload lasts.
const MAX_PATIENCE: Duration = Duration::from_secs(30);
/// A rival that arrives later than this after a substitute claim says nothing about today's delays.
const REMEMBERED: Duration = Duration::from_secs(60);
/// The most substitute claims in flight for which the node now ranks first.
const IN_FLIGHT_AS_FIRST: usize = 32;
/// The most substitute claims in flight for which the node knows a better one.
const IN_FLIGHT_OUT_OF_TURN: usize = 2;

/// This node's recent substitute claims, and what they have shown.
#[derive(Clone, Debug, Default)]
pub(super) struct Backoff {
    /// When each was made, and its epoch.
    substitutes: BTreeMap<ReplicaKey, (Instant, Epoch)>,
    /// How late the rivals of those claims arrived.
    lateness: Peak,
}

impl Backoff {
    /// The time that this node adds to each wait for another node's claim. Zero in a healthy cluster.
    pub(super) fn patience(&self, spread_lag: Duration, now: Instant) -> Duration {
        if planted(Bug::ClaimsIgnoreLag) {
            return Duration::ZERO;
        }
        let lateness = Some(self.lateness.get(now)).filter(|lateness| *lateness >= MIN_STEP);
        (spread_lag * 2 + lateness.unwrap_or_default()).min(MAX_PATIENCE)
    }

    /// Forgets old substitute claims, and counts those that are younger than `step`.
    pub(super) fn count_in_flight(&mut self, step: Duration, now: Instant) -> usize {
        self.substitutes.retain(|_, (at, _)| now.since(*at) < REMEMBERED);
        self.substitutes.values().filter(|(at, _)| now.since(*at) < step).count()
    }

    pub(super) fn record_substitute(&mut self, replica: &ReplicaKey, epoch: Epoch, now: Instant) {
        self.substitutes.insert(replica.clone(), (now, epoch));
    }

    /// Records another node's claim that has just arrived. If it is older than a substitute claim, this node was too
    /// early. It does not matter which of the two is lost: on a tie the newer one wins, and its node would never learn.
    pub(super) fn on_rival(&mut self, replica: &ReplicaKey, rival: Epoch, now: Instant) {
        let Some((at, own)) = self.substitutes.get(replica) else { return };
        let age = now.since(*at);
        if rival < *own && age < REMEMBERED {
            self.lateness.record(now, age.max(self.lateness.get(now) + MIN_STEP).min(MAX_STEP));
        }
    }
}

/// The most substitute claims that a node with any patience may have in flight, to make one at this ladder position.
pub(super) const fn max_in_flight(is_first: bool) -> usize {
    if is_first { IN_FLIGHT_AS_FIRST } else { IN_FLIGHT_OUT_OF_TURN }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{ServiceKey, ServiceName, Slot, StackName};

    use super::*;

    fn replica(slot: u32) -> ReplicaKey {
        let stack = StackName::new("shop").expect("a name");
        let service = ServiceKey { stack, service: ServiceName::new("web").expect("a name") };
        ReplicaKey { service, slot: Slot::Number(slot) }
    }

    #[test]
    fn each_rival_of_a_substitute_claim_adds_patience_for_a_while() {
        let at = Instant::from_millis;
        let mut backoff = Backoff::default();
        (1..=2).for_each(|slot| backoff.record_substitute(&replica(slot), Epoch(5), at(1_000)));
        let mut patience_after = |slot, epoch, now| {
            backoff.on_rival(&replica(slot), Epoch(epoch), at(now));
            backoff.patience(Duration::ZERO, at(now)).as_millis()
        };
        assert_eq!(patience_after(3, 4, 2_000), 0, "this node has not claimed that replica");
        assert_eq!(patience_after(1, 6, 2_000), 0, "a newer claim, as of a rollout, was not late");
        assert_eq!(patience_after(1, 4, 3_000), 2_000, "the time by which the rival was late");
        assert_eq!(patience_after(2, 4, 3_000), 2_300);
        assert_eq!(patience_after(3, 4, 20_000), 0);
    }

    #[test]
    fn patience_is_bounded() {
        assert_eq!(Backoff::default().patience(Duration::from_secs(100), Instant::ZERO), MAX_PATIENCE);
    }
}
