//! Delays the stop of a replica until clients' cached DNS answers with its address have expired, and until
//! the nodes no longer send it the clients of its cluster ports.

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::model::AllocId;
use dunlin_gossip::time::{Duration, Instant};

use crate::allocation::OwnAllocation;
use crate::contract::Outputs;
use crate::engine::Node;

/// The longest wait for all nodes to learn that an instance has left DNS.
const MAX_PROPAGATION: Duration = Duration::from_secs(2);
/// The longest wait for cached answers once a drain's deadline has passed, even if their TTL is longer.
const OVERDUE_LINGER: Duration = Duration::from_secs(1);
/// The least time that the nodes get to take a replica out of their firewall rules, whatever its TTL. A guess.
const RULES_DELAY: Duration = Duration::from_secs(1);

impl Node {
    /// How long clients may still use an instance that is removed from DNS now: the propagation delay plus the TTL.
    ///
    /// If the TTL changed with the revision, the longer one counts: old answers are still cached, and new answers name
    /// instances of both revisions. If neither revision is known, the default TTL counts.
    pub(super) fn linger(&self, own: &OwnAllocation) -> Duration {
        // A job's successor may start in the meantime. That would duplicate work and exceed the job's parallelism.
        if own.job().is_some() || planted(Bug::SignalAtOnce) {
            return Duration::ZERO;
        }
        let current = self.view.services().get(&own.record.replica.service);
        let specs = own.spec().into_iter().chain(current.map(|current| &current.service.spec));
        let naming = specs.map(|spec| spec.naming).max_by_key(|naming| naming.ttl).unwrap_or_default();
        let most = if self.scheduler.draining().is_overdue() { OVERDUE_LINGER } else { Duration::MAX };
        let is_routed = !own.record.routed.is_empty() || own.record.route_ports.is_some();
        let least = if is_routed { RULES_DELAY } else { Duration::ZERO };
        dunlin_names::stop_delay(naming).max(least).min(most) + self.propagation_delay()
    }

    /// How long the last node may take to learn that an instance has left DNS.
    fn propagation_delay(&self) -> Duration {
        self.gossip.spread_time().saturating_mul(2).min(MAX_PROPAGATION)
    }

    /// Cuts the wait of lingering allocations to that of a new stop. Called when this node's drain deadline passes.
    pub(crate) fn shorten_lingering(&mut self, now: Instant) {
        let end = now + self.propagation_delay() + OVERDUE_LINGER;
        let waiting = self.owned.map.values_mut().filter(|own| own.lingers);
        waiting.for_each(|own| own.resend = own.resend.min(Some(end)));
    }

    /// Sends the stop command once `linger` has passed.
    pub(super) fn send_stop_after(&mut self, id: AllocId, linger: Duration, now: Instant, out: &mut Outputs) {
        if linger.is_zero() {
            return self.send_stop(id, now, out);
        }
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        own.lingers = true;
        own.resend = Some(now + linger);
    }

    /// Stops an allocation that an earlier agent had given up. No record stores the reason, the time waited, or whether
    /// the stop was sent, so the wait restarts. A leased replica stops at once, because it must never run twice.
    pub(crate) fn resume_stop(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get(&id) else { return };
        let waits = own.record.ready_once && !own.is_leased();
        let linger = if waits { self.linger(own) } else { Duration::ZERO };
        self.send_stop_after(id, linger, now, out);
    }

    /// The longest time that any allocation on this node may linger.
    pub(crate) fn longest_linger(&self) -> Duration {
        self.owned.map.values().map(|own| self.linger(own)).max().unwrap_or_default()
    }
}
