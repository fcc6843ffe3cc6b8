//! Finds the replicas that a new node could take from fuller ones. The rebalancer and `whatif` share this pure search.
//!
//! The node prefers the replicas for which its own rank is best. So several new nodes pick different replicas, and a
//! returning node gets its previous ones back. The search skips replicas that must not be interrupted, and services
//! that are moving already.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, ConstraintOp, Epoch, Mode, Phase, Prefer, ReplicaKey, ServiceKey, ServiceSpec, Strategy,
};
use dunlin_placement::rank::{Rank, rank, replica_hash};
use dunlin_placement::utilization::Utilization;
use dunlin_placement::{Candidate, PlanInput, PlanLedger, WaitingReplica};

use crate::claims::entries::is_better_placed;
use crate::view::{InForce, View};

/// The most replicas that one search remembers.
const MAX_RESULTS: usize = 256;

/// Whether rebalancing may move the replicas of a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mobility {
    /// The service's specification, or an affinity to the service, forbids moves.
    Never,
    /// A rollout or another move is in progress.
    NotNow,
    Movable,
}

/// The result of a search.
#[derive(Clone, Debug, Default)]
pub(crate) struct SearchResult {
    /// The best replicas by rank, at most [`MAX_RESULTS`].
    pub(crate) best: BTreeSet<(Rank, ReplicaKey)>,
    /// True if more replicas qualified than `best` holds, or if some may become movable later.
    pub(crate) has_more: bool,
}

impl SearchResult {
    fn add(&mut self, rank: Rank, replica: ReplicaKey) {
        self.best.insert((rank, replica));
        if self.best.len() > MAX_RESULTS {
            self.best.pop_last();
            self.has_more = true;
        }
    }
}

/// A replica that could move to the new node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PlannedMove {
    pub(crate) replica: ReplicaKey,
    /// Its current owner.
    pub(crate) from: NodeId,
    pub(crate) alloc: AllocId,
    /// The utilization of the new node, and the mean of the eligible nodes, in millionths.
    pub(crate) level: (u64, u64),
}

/// A new node's search for replicas to take.
pub(crate) struct Search<'a> {
    view: &'a View,
    nodes: &'a [Candidate<'a>],
    levels: Utilization<'a>,
    /// The targets of required affinities.
    needed: BTreeSet<ServiceKey>,
    mobile: BTreeMap<&'a ServiceKey, Mobility>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(view: &'a View, nodes: &'a [Candidate<'a>]) -> Self {
        let needs = |(key, current): (&ServiceKey, &'a InForce)| {
            let hard = current.service.spec.placing.affinities.iter().filter(|a| a.weight.is_none() && !a.anti);
            hard.map(|affinity| affinity.target(&key.stack)).collect::<Vec<_>>()
        };
        let needed = view.services().iter().flat_map(needs).collect();
        Self { view, nodes, levels: Utilization::new(nodes), needed, mobile: BTreeMap::new() }
    }

    /// The index of a node among the candidates.
    pub(crate) fn index_of(&self, node: NodeId) -> Option<usize> {
        self.nodes.binary_search_by_key(&node, |candidate| candidate.node).ok()
    }

    /// Adds the movable replicas of a service that were claimed before an epoch. Returns how many allocations it
    /// examined.
    pub(crate) fn scan_service(
        &mut self,
        key: &'a ServiceKey,
        current: &'a InForce,
        me: usize,
        before: Epoch,
        found: &mut SearchResult,
    ) -> usize {
        let Some(mine) = self.nodes.get(me) else { return 0 };
        match self.mobility(key, current) {
            Mobility::Never => return 1,
            Mobility::NotNow => {
                found.has_more = true;
                return 1;
            }
            Mobility::Movable => {}
        }
        let mut count = 1;
        for (node, _, alloc) in self.view.of_service(key) {
            count += 1;
            if self.would_help(current, node, alloc, me, before) {
                found.add(rank(replica_hash(&alloc.replica), mine.hash, mine.weight), alloc.replica.clone());
            }
        }
        count
    }

    /// Checks again that this node should take a replica that the search found.
    pub(crate) fn recheck(&mut self, replica: &ReplicaKey, me: usize, before: Epoch) -> Option<PlannedMove> {
        let (key, current) = self.view.services().get_key_value(&replica.service)?;
        if self.mobility(key, current) != Mobility::Movable || !current.service.mode.has(replica.slot) {
            return None;
        }
        let mut live = self.view.of_replica(replica).filter(|(node, _, a)| a.phase.is_live() && self.view.is_up(*node));
        let (from, alloc, record) = live.next()?;
        if live.next().is_some() || !self.would_help(current, from, record, me, before) {
            return None;
        }
        let level = (self.levels.with(me, &Default::default()), self.levels.mean(&current.service.spec, me)?);
        Some(PlannedMove { replica: replica.clone(), from, alloc, level })
    }

    /// Moves a replica to this node in the ledger, if it fits and is placed at least as well. True if it moved.
    pub(crate) fn try_move(
        &self,
        ledger: &mut PlanLedger<'a>,
        waiting: &WaitingReplica<'a>,
        planned: &PlannedMove,
        me: usize,
    ) -> bool {
        let Some(old) = self.index_of(planned.from).filter(|old| ledger.is_no_worse(waiting, *old, me)) else {
            return false;
        };
        let tenants = self.view.tenants(planned.from);
        let leaving = tenants.iter().find(|tenant| tenant.id == Some(planned.alloc));
        if let Some(tenant) = leaving {
            ledger.remove_tenant(old, tenant);
        }
        ledger.assign(me, waiting);
        true
    }

    /// Updates the utilization of both nodes for a planned move.
    pub(crate) fn move_one(&mut self, planned: &PlannedMove, me: usize) {
        let reserved = self.view.allocation(planned.from, planned.alloc).map(|alloc| alloc.reservation);
        if let Some((from, reserved)) = self.index_of(planned.from).zip(reserved) {
            self.levels.move_one(from, me, &reserved);
        }
    }

    /// True if a claim is healthy and predates this node's arrival, and moving it brings both nodes closer to the mean.
    fn would_help(&mut self, current: &'a InForce, node: NodeId, alloc: &Allocation, me: usize, before: Epoch) -> bool {
        let is_healthy = alloc.ready && alloc.ready_once && matches!(alloc.phase, Phase::Healthy | Phase::Running);
        if !is_healthy || alloc.revision != current.revision || alloc.epoch >= before || self.view.is_drained(node) {
            return false;
        }
        // The new claim would lose against the one on the entry.
        if self.nodes.get(me).is_some_and(|mine| is_better_placed(self.view, &alloc.replica, node, mine.node)) {
            return false;
        }
        let Some(from) = self.index_of(node).filter(|from| *from != me) else { return false };
        let Some(mean) = self.levels.mean(&current.service.spec, me) else { return false };
        let is_under = planted(Bug::ShareWithoutEnd) || self.levels.with(me, &alloc.reservation) <= mean;
        is_under && (planted(Bug::ShareWithoutEnd) || self.levels.with(from, &Default::default()) > mean)
    }

    fn mobility(&mut self, key: &'a ServiceKey, current: &InForce) -> Mobility {
        if let Some(known) = self.mobile.get(key) {
            return *known;
        }
        let is_bound = !allows_moves(&current.service.spec, current.service.mode)
            || self.needed.contains(key)
            || self.view.has_implicit_data(key, &current.service.spec);
        let mobility = if is_bound { Mobility::Never } else { self.mobility_now(key, current) };
        self.mobile.insert(key, mobility);
        mobility
    }

    /// Only one replica of a service moves at a time in the whole cluster, and none during a rollout.
    fn mobility_now(&self, key: &ServiceKey, current: &InForce) -> Mobility {
        let mut live = self.view.of_service(key).filter(|(node, _, a)| a.phase.is_live() && self.view.is_up(*node));
        let mut last = None;
        let is_busy = live.any(|(.., alloc)| {
            let slot = alloc.replica.slot;
            alloc.revision != current.revision || last.replace(slot) == Some(slot)
        });
        let is_rolling = self.view.active_wave(&key.stack).is_some() || self.view.is_rolled_back(key);
        if is_busy || is_rolling { Mobility::NotNow } else { Mobility::Movable }
    }
}

/// True if a specification allows rebalancing. It excludes jobs and global services, replicas that must not run twice,
/// binpacked services, services bound to nodes by name or by a volume, and those that opt out.
///
/// It also excludes a service's only replica. That may be a Redis, whose memory and own files would stay behind.
fn allows_moves(spec: &ServiceSpec, mode: Mode) -> bool {
    let is_bound = spec.constraints.iter().any(|constraint| {
        let is_by_name = matches!(constraint.attribute.as_str(), "node.id" | "node.hostname");
        let names = is_by_name && matches!(constraint.op, ConstraintOp::Equal | ConstraintOp::In);
        names || constraint.data().is_some()
    });
    matches!(mode, Mode::Replicated(2..))
        && spec.prefer == Prefer::Ready
        && spec.placing.strategy != Strategy::Binpack
        && !spec.placing.stays
        && !is_bound
}

/// The moves by which these new nodes would rebalance, on top of the assignments in the ledger.
pub(crate) fn plan_moves<'a>(
    view: &'a View,
    nodes: &'a [Candidate<'a>],
    ledger: &mut PlanLedger<'a>,
    new_nodes: impl Iterator<Item = NodeId>,
) -> Vec<(PlannedMove, NodeId)> {
    let mut search = Search::new(view, nodes);
    let mut moves = Vec::new();
    let mut moved: BTreeSet<ReplicaKey> = BTreeSet::new();
    for node in new_nodes {
        let Some(me) = search.index_of(node) else { continue };
        loop {
            let mut found = SearchResult::default();
            let before = moved.len();
            for (key, current) in view.services() {
                search.scan_service(key, current, me, Epoch(u64::MAX), &mut found);
            }
            for (_, replica) in &found.best {
                let Some((known, current)) = view
                    .of_replica(replica)
                    .next()
                    .and_then(|(.., alloc)| Some((&alloc.replica, view.services().get(&replica.service)?)))
                else {
                    continue;
                };
                let planned = search.recheck(replica, me, Epoch(u64::MAX)).filter(|_| !moved.contains(replica));
                let waiting = WaitingReplica { replica: known, spec: &current.service.spec, refused_by: &[] };
                let Some(planned) = planned.filter(|planned| search.try_move(ledger, &waiting, planned, me)) else {
                    continue;
                };
                search.move_one(&planned, me);
                moved.insert(replica.clone());
                moves.push((planned, node));
            }
            if !found.has_more || moved.len() == before {
                break;
            }
        }
    }
    moves
}

/// Creates a ledger for these candidates.
pub(crate) fn new_ledger<'a>(nodes: &'a [Candidate<'a>], mix: &'a dunlin_placement::WorkloadMix) -> PlanLedger<'a> {
    PlanLedger::new(PlanInput { nodes, mix })
}
