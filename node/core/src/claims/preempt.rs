//! How room is made for what is more important and fits nowhere.
//!
//! Every node sees which replica fits nowhere, and computes the same short ladder of nodes that could end something for it. The
//! first of them claims the replica, ends what stands in its way *here*, and starts it once that is gone: what stops counts
//! until its end. The others see the claim and let go. What was ended waits like anything without an owner, and goes where it
//! fits; so may it end what is less important still, but never its like.
//!
//! Never: a node that ends what another runs, or a replica that somebody takes care of and that ends others all the same.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, Phase, ReplicaKey, RevisionId};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Record, RecordId};

use crate::allocation::Own;
use crate::claims::rules;
use crate::contract::Outputs;
use crate::engine::Node;
use crate::placement::preempt::{MAX_AT_ONCE, Preemption, Search, Tenant, price};
use crate::placement::{Ground, K, Mix, Room, Scene, Waiting};
use crate::view::{InForce, View, held};

/// Nothing is ended for a replica that waits for less: a node that could take it may only be in doubt for a moment.
const PATIENCE: Duration = Duration::from_secs(2);
/// Up to so often it doubles: to nine minutes.
const MAX_DOUBLINGS: usize = 8;
/// What has not ended so long after all its time to stop was over may never end: nobody counts on its room any more.
const OVERDUE: Duration = Duration::from_secs(120);

impl View {
    /// What a node runs, as pre-emption sees it.
    pub(crate) fn tenants<'a>(&'a self, node: NodeId) -> Vec<Tenant<'a>> {
        let known = self.nodes().get(&node).into_iter().flat_map(|known| &known.allocations);
        let holding = known.filter(|(_, alloc)| alloc.holds_room());
        let tenant = |(id, alloc): (&AllocId, &'a Allocation)| Tenant {
            id: Some(*id),
            replica: &alloc.replica,
            // What is only learnt makes way of itself.
            room: Room { base: alloc.reservation.minus(&alloc.learnt), ..held(alloc) },
            ports: alloc.ports.iter().map(|port| (port.protocol, port.outer)).collect(),
            devices: alloc.held.as_ref().map(|held| held.devices.clone()).unwrap_or_default(),
            spec: self.wanted(&alloc.replica).map(|force| &force.service.spec),
            goes: alloc.phase == Phase::Stopping,
        };
        holding.map(|(id, alloc)| tenant((id, alloc))).collect()
    }

    /// True if something that is wanted could make way for a replica of this priority.
    pub(crate) fn has_lesser(&self, priority: i32) -> bool {
        self.services().values().any(|force| {
            let spec = &force.service.spec;
            let is_like = planted(Bug::PreemptsItsLike) && spec.priority == priority;
            (spec.priority < priority || is_like) && spec.placing.preemptible.by(priority)
        })
    }
}

/// What a node may do for a replica that fits nowhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Making {
    /// Its place among those that could make room.
    Place(usize),
    /// Nothing: others could make room.
    Elsewhere,
    /// Nothing: whatever may end, that would not be enough anywhere.
    Vain,
    /// Nothing has to end, by what is claimed so far: others took the room in the same plan, or what ends leaves enough. Once
    /// that is so or not, it has to be looked at again, which nothing else may give a reason for.
    Unsettled,
}

impl Node {
    /// What a node runs, as pre-emption sees it. What should have ended long ago neither goes nor makes way.
    fn tenants(&self, node: NodeId, wall: Wall) -> Vec<Tenant<'_>> {
        let mut tenants = self.view.tenants(node);
        for tenant in tenants.iter_mut().filter(|tenant| tenant.goes) {
            if tenant.id.is_some_and(|id| self.is_overdue(node, id, wall)) {
                (tenant.goes, tenant.spec) = (false, None);
            }
        }
        tenants
    }

    /// True if an allocation was told to end long ago: its record was written last when that was.
    fn is_overdue(&self, node: NodeId, id: AllocId, wall: Wall) -> bool {
        let is_told = |record: &&Record| record.allocation().is_some_and(|alloc| alloc.phase == Phase::Stopping);
        let Some(told) = self.gossip.state().value(&RecordId::allocation(node, id)).filter(is_told) else {
            return false;
        };
        let service = told.allocation().and_then(|a| self.view.at_revision(&a.replica.service, a.revision));
        let grace = service.map_or_else(|| Own::default_stop().grace, |service| service.spec.stop.grace);
        told.hlc().wall().plus(grace).plus(OVERDUE) < self.gossip.median_wall(wall)
    }

    /// Of the replicas that fit nowhere: what this node may do about it, by the replica's index.
    pub(crate) fn preempting(
        &self,
        waiting: &[Waiting<'_>],
        nowhere: &[usize],
        scene: Scene<'_>,
        wall: Wall,
    ) -> BTreeMap<usize, Making> {
        let (mut places, mut lesser) = (BTreeMap::new(), BTreeMap::new());
        let mut may = |w: &Waiting<'_>| {
            let revision = self.view.wanted(w.replica).map(|force| force.revision);
            let is_waved = self.view.acted_wave(&w.replica.service.stack).is_some();
            // What is looked after somewhere, as during a drain or an update, has no claim to the room of others.
            !is_waved
                && *lesser.entry(w.spec.priority).or_insert_with(|| self.view.has_lesser(w.spec.priority))
                && revision.is_some_and(|revision| !self.view.is_taken(w.replica, revision))
        };
        let able = nowhere.iter().filter_map(|index| Some((*index, waiting.get(*index)?))).filter(|(_, w)| may(w));
        let mut able: Vec<(usize, &Waiting<'_>)> = able.collect();
        if able.is_empty() || planted(Bug::PreemptionForgotten) {
            return places;
        }
        if able.len() > MAX_AT_ONCE {
            // Not all have a turn. Nothing is likely to make way now for what nothing did before.
            able.sort_by_key(|(_, waiting)| self.schedule.vain_since(waiting.replica));
        }
        let (mut ground, mut plan) = (Ground::new(scene), Preemption::new(|node| self.tenants(node, wall)));
        let mut search = Search::default();
        for (index, waiting) in able {
            if search.is_vain(waiting) {
                places.insert(index, Making::Vain);
                continue;
            }
            let ladder = if search.has_turn(waiting) { plan.ladder(waiting, &mut ground) } else { None };
            let Some(ladder) = ladder else {
                places.insert(index, Making::Unsettled);
                continue;
            };
            let Some((head, price)) = ladder.first() else {
                search.was_vain(waiting);
                places.insert(index, Making::Vain);
                continue;
            };
            let is_me = |(at, _): &(usize, _)| scene.nodes.get(*at).is_some_and(|candidate| candidate.node == self.me);
            places.insert(index, ladder.iter().position(is_me).map_or(Making::Elsewhere, Making::Place));
            plan.take(*head, price, waiting, &mut ground);
        }
        places
    }

    /// When this node may end something for a replica that fits nowhere; none if that is not for it to do. Steps count
    /// from `free_since` at the earliest, and not while nobody could: all would do so at once for what has waited long.
    pub(crate) fn turn_to_end(
        &mut self,
        replica: &ReplicaKey,
        revision: RevisionId,
        making: Option<Making>,
        free_since: Instant,
        step: Duration,
        now: Instant,
    ) -> Option<Instant> {
        if let Some(making) = making.filter(|making| *making != Making::Unsettled) {
            self.schedule.sought_way(replica, making == Making::Vain, now);
        }
        let place = match making {
            // Nobody is to end anything while it may have room without that.
            None | Some(Making::Unsettled | Making::Vain) => {
                self.schedule.ends_for(replica, true, Duration::ZERO, now);
                return (making == Some(Making::Unsettled)).then_some(now + PATIENCE);
            }
            Some(Making::Elsewhere) => None,
            Some(Making::Place(place)) => Some(place),
        };
        let patience = self.patience(replica, revision);
        let since = self.schedule.ends_for(replica, false, patience + rules::wait(K, step), now).max(free_since);
        place.map(|place| since + patience + rules::wait(place, step))
    }

    /// How long a replica waits before anything is ended for it: twice as long for each node on which it has failed lately. What
    /// runs nowhere must not end others on one node after the other; what one bad node fails is to come to the next.
    fn patience(&self, replica: &ReplicaKey, revision: RevisionId) -> Duration {
        PATIENCE.saturating_mul(1 << self.view.failed_on(replica, revision).min(MAX_DOUBLINGS))
    }

    /// Claims a replica that fits nowhere, and ends here what stands in its way; false if that would not help.
    pub(crate) fn preempt(
        &mut self,
        replica: &ReplicaKey,
        force: &InForce,
        refused_by: &[NodeId],
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) -> bool {
        let (victims, after) = {
            let waiting = Waiting { replica, spec: &force.service.spec, refused_by };
            let (candidates, mix) = (self.view.candidates(), Mix::default().with(self.view.avoided()));
            let Some(mine) = candidates.iter().position(|candidate| candidate.node == self.me) else { return false };
            let (mut ground, tenants) =
                (Ground::new(Scene { nodes: &candidates, mix: &mix }), self.tenants(self.me, wall));
            let Some(price) = price(&waiting, (mine, &mut ground), &tenants) else { return false };
            let victims: Vec<AllocId> = price.victims.into_iter().filter_map(|(id, _)| id).collect();
            let goes = tenants.iter().filter(|tenant| tenant.goes).filter_map(|tenant| tenant.id);
            let after: Vec<AllocId> = victims.iter().copied().chain(goes).collect();
            (victims, after)
        };
        // Nothing ends for what may not start yet: its lease comes first.
        if victims.is_empty()
            || !self.seeks_lease(replica, force.service.spec.prefer, now)
            || self.claim(replica, force, &after, now, wall).is_none()
        {
            return false;
        }
        victims.into_iter().for_each(|id| self.give_way(id, replica, now, wall, out));
        true
    }
}
