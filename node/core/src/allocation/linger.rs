//! Delays the stop of a replica until clients' cached DNS answers with its address have expired, and until
//! the nodes no longer send it the clients of its cluster ports.

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::model::AllocId;
use dunlin_gossip::time::Duration;

use super::stop_state::Grace;
use super::{Call, OwnAllocation, OwnAllocations};
use crate::view::View;

/// The longest wait for all nodes to learn that an instance has left DNS.
const MAX_PROPAGATION: Duration = Duration::from_secs(2);
/// The longest wait for cached answers once a drain's deadline has passed, even if their TTL is longer.
const OVERDUE_LINGER: Duration = Duration::from_secs(1);
/// The least time that the nodes get to take a replica out of their firewall rules, whatever its TTL. A guess.
const RULES_DELAY: Duration = Duration::from_secs(1);

/// How long the last node may take to learn that an instance has left DNS.
fn propagation_delay(gossip: &Gossip) -> Duration {
    gossip.spread_time().saturating_mul(2).min(MAX_PROPAGATION)
}

impl OwnAllocation {
    /// How long clients may still use it if it is removed from DNS now: the propagation delay plus the TTL.
    ///
    /// If the TTL changed with the revision, the longer one counts: old answers are still cached, and new answers name
    /// instances of both revisions. If neither revision is known, the default TTL counts.
    fn linger(&self, view: &View, gossip: &Gossip, is_drain_overdue: bool) -> Duration {
        // A job's successor may start in the meantime. That would duplicate work and exceed the job's parallelism.
        if self.job().is_some() || planted(Bug::SignalAtOnce) {
            return Duration::ZERO;
        }
        let current = view.services().get(&self.record.replica.service);
        let specs = self.spec().into_iter().chain(current.map(|current| &current.service.spec));
        let naming = specs.map(|spec| spec.naming).max_by_key(|naming| naming.ttl).unwrap_or_default();
        let most = if is_drain_overdue { OVERDUE_LINGER } else { Duration::MAX };
        let is_routed = !self.record.routed.is_empty() || self.record.route_ports.is_some();
        let least = if is_routed { RULES_DELAY } else { Duration::ZERO };
        dunlin_names::stop_delay(naming).max(least).min(most) + propagation_delay(gossip)
    }

    /// How long it has to run on if it is given up now. Only a ready allocation is in DNS.
    pub(super) fn linger_if_ready(&self, call: &Call<'_>) -> Duration {
        if self.record.ready { self.linger(call.view, call.gossip, call.is_drain_overdue) } else { Duration::ZERO }
    }
}

impl OwnAllocations {
    /// Cuts the wait of lingering allocations to that of a new stop. Called when this node's drain deadline passes.
    pub(crate) fn shorten_lingering(&mut self, call: &Call<'_>) {
        let end = call.now + propagation_delay(call.gossip) + OVERDUE_LINGER;
        for own in self.map.values_mut().filter(|own| own.stop.is_lingering()) {
            own.resend = own.resend.min(Some(end));
        }
    }

    /// Stops an allocation that an earlier agent had given up. No record stores the reason, the time waited, or whether
    /// the stop was sent, so the wait restarts. A leased replica stops at once, because it must never run twice.
    pub(crate) fn resume_stop(&mut self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.get(&id) else { return };
        let waits = own.record.ready_once && !own.is_leased();
        let linger = if waits { own.linger(call.view, call.gossip, call.is_drain_overdue) } else { Duration::ZERO };
        self.send_stop_after(call, id, linger, Grace::Full);
    }

    /// The longest time that any allocation on this node may linger.
    pub(crate) fn longest_linger(&self, view: &View, gossip: &Gossip, is_drain_overdue: bool) -> Duration {
        self.map.values().map(|own| own.linger(view, gossip, is_drain_overdue)).max().unwrap_or_default()
    }
}
