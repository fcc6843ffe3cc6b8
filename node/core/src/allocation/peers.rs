//! Allocations that use the namespaces or volumes of a peer: a container of another service on the same node.
//!
//! A required affinity places such an allocation on its peer's node. It starts once the peer can be joined. When the
//! peer is gone, the node gives the claim up, and placement puts the replica next to the peer again, on any node. The
//! restart policy does not apply, and no rollout counts a failure: the allocation itself did nothing wrong.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Phase, ReplicaKey, ServiceKey, ServiceName, SharedPart, StartCondition};
use dunlin_gossip::time::Instant;

use super::{OwnAllocation, OwnAllocations};
use crate::view::View;

/// The run of a peer that an allocation has joined.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PeerRun {
    pub(crate) alloc: AllocId,
    attempt: u32,
}

/// The joined runs, by the peer's service.
pub(crate) type Joined = BTreeMap<ServiceName, PeerRun>;

impl OwnAllocation {
    /// True if its container has run before, and its health may rest on a file that an earlier run has left.
    fn may_pass_on_old_files(&self, id: AllocId, now: Instant) -> bool {
        let has_run = self.attempt > 1 || self.record.host_name.is_some_and(|name| name != id);
        has_run
            && self.health.as_ref().zip(self.check()).is_some_and(|(health, (check, _))| health.is_in_doubt(check, now))
    }

    fn peers(&self) -> impl Iterator<Item = (&ServiceName, SharedPart)> {
        self.spec().into_iter().flat_map(|spec| spec.workload.peers())
    }

    /// True if another container can start using this part of the allocation now.
    fn offers(&self, shared: SharedPart) -> bool {
        match (self.record.phase, shared) {
            (Phase::Running | Phase::Healthy | Phase::Unhealthy, SharedPart::Namespace) => !self.stop.is_interrupted(),
            (Phase::Running | Phase::Healthy | Phase::Unhealthy, SharedPart::Volumes) => true,
            // The container of the last run keeps the volumes until the next run takes them over.
            (Phase::Pending | Phase::Exited | Phase::Failed, SharedPart::Volumes) => self.record.endpoint.is_some(),
            (Phase::Pending | Phase::Exited | Phase::Failed, SharedPart::Namespace)
            | (Phase::Starting | Phase::Stopping, SharedPart::Namespace | SharedPart::Volumes) => false,
        }
    }

    /// True if a container that uses this part of the allocation can keep running. That holds even while the allocation
    /// is stopping, because the other container may serve the ports that the allocation publishes.
    fn still_offers(&self, shared: SharedPart) -> bool {
        match shared {
            SharedPart::Namespace => self.may_run() && self.record.phase != Phase::Starting,
            SharedPart::Volumes => true,
        }
    }
}

impl OwnAllocations {
    /// This node's allocations of a service in the same stack as `own`.
    fn of_peer<'a>(
        &'a self,
        own: &'a OwnAllocation,
        peer: &'a ServiceName,
    ) -> impl Iterator<Item = (AllocId, &'a OwnAllocation)> {
        let stack = &own.record.replica.service.stack;
        let is_peer = move |key: &ServiceKey| key.service == *peer && key.stack == *stack;
        self.map.iter().filter(move |(_, other)| is_peer(&other.record.replica.service)).map(|(id, other)| (*id, other))
    }

    /// The own replicas that use a service as their peer.
    pub(crate) fn users_of<'a>(&'a self, peer: &'a ServiceKey) -> impl Iterator<Item = &'a ReplicaKey> {
        let is_user = |own: &&OwnAllocation| {
            own.peers().any(|(name, _)| *name == peer.service) && own.record.replica.service.stack == peer.stack
        };
        self.map.values().filter(is_user).map(|own| &own.record.replica)
    }

    /// Finds the allocations that these use as peers, directly or through other peers.
    pub(crate) fn find_peers<'a>(&'a self, mut users: Vec<&'a OwnAllocation>) -> BTreeSet<AllocId> {
        let mut found = BTreeSet::new();
        while let Some(user) = users.pop() {
            for (id, peer) in user.peers().flat_map(|(name, _)| self.of_peer(user, name)) {
                if found.insert(id) {
                    users.push(peer);
                }
            }
        }
        found
    }

    /// Selects the runs that an allocation joins if it starts now. None while one of its peers cannot be joined.
    pub(super) fn select_peers(&self, own: &OwnAllocation) -> Option<Joined> {
        let select = |(peer, _): (&ServiceName, SharedPart)| {
            let uses = || own.peers().filter(|(name, _)| *name == peer).map(|(_, shared)| shared);
            let usable = self.of_peer(own, peer).filter(|(_, other)| uses().all(|shared| other.offers(shared)));
            // Replicas with the same number pair up. During an update the newer claim is the one that stays.
            let rank =
                |other: &OwnAllocation| (other.record.replica.slot == own.record.replica.slot, other.record.epoch);
            let (alloc, other) = usable.max_by_key(|(_, other)| rank(other))?;
            Some((peer.clone(), PeerRun { alloc, attempt: other.attempt }))
        };
        own.peers().map(select).collect()
    }

    /// True if `depends_on` lets an allocation join these runs. It holds only for a run that the allocation has not
    /// joined before.
    pub(super) fn may_join(&self, view: &View, own: &OwnAllocation, runs: &Joined, now: Instant) -> bool {
        let Some(spec) = own.spec() else { return true };
        let stack = &own.record.replica.service.stack;
        for (peer, run) in runs.iter().filter(|(peer, run)| own.joined.get(*peer) != Some(*run)) {
            for dependency in view.list_dependencies_in(stack, spec, peer) {
                let is_met = if dependency.service == *peer {
                    let is_healthy = self.map.get(&run.alloc).is_some_and(|other| other.record.is_healthy());
                    is_healthy || dependency.until != StartCondition::Healthy
                } else {
                    // A neighbour that is still in the old namespace looks healthy.
                    let mut neighbours = self.of_peer(own, &dependency.service);
                    view.is_dependency_met(stack, dependency)
                        && neighbours.all(|(_, other)| self.lost_peer(other).is_none() && !other.stop.is_interrupted())
                };
                let is_in_doubt = dependency.until == StartCondition::Healthy
                    && self.of_peer(own, &dependency.service).any(|(id, other)| other.may_pass_on_old_files(id, now));
                if !is_met || is_in_doubt {
                    return false;
                }
            }
        }
        true
    }

    /// The allocation of `peer` in whose network namespace `own` runs.
    pub(crate) fn namespace_owner<'a>(
        &'a self,
        own: &'a OwnAllocation,
        peer: &'a ServiceName,
    ) -> Option<&'a OwnAllocation> {
        if let Some(run) = own.joined.get(peer) {
            return self.map.get(&run.alloc);
        }
        // After an agent restart it is unknown which run an allocation has joined.
        let ours = &own.record;
        let running = self.of_peer(own, peer).map(|(_, other)| other).filter(|it| it.may_run());
        running
            .max_by_key(|other| (other.record.address == ours.address, other.record.replica.slot == ours.replica.slot))
    }

    /// The first peer that is gone, among those that a running allocation has joined or a pending one waits for.
    pub(crate) fn lost_peer<'a>(&'a self, own: &'a OwnAllocation) -> Option<&'a ServiceName> {
        let is_there = |peer: &ServiceName, shared: SharedPart| {
            let mut others = self.of_peer(own, peer);
            match own.record.phase {
                Phase::Exited | Phase::Failed | Phase::Stopping => true,
                Phase::Pending => others.any(|(_, other)| other.record.phase.is_live() || other.offers(shared)),
                Phase::Starting | Phase::Running | Phase::Healthy | Phase::Unhealthy => others.any(|(id, other)| {
                    let is_same_run = |run: &PeerRun| run.attempt == other.attempt || shared == SharedPart::Volumes;
                    // After an agent restart it is unknown which run an allocation has joined.
                    let is_joined = own.joined.get(peer).is_none_or(|run| run.alloc == id && is_same_run(run));
                    is_joined && other.still_offers(shared)
                }),
            }
        };
        own.peers().find(|(peer, shared)| !is_there(peer, *shared)).map(|(peer, _)| peer)
    }
}
