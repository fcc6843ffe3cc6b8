//! Makes room for an important replica that fits nowhere.
//!
//! Every node computes the same short ladder of nodes that could preempt for the replica. The first of them claims it,
//! stops its own victims, and starts it once they have ended. The victims wait for an owner like any other replica.
//! They may preempt less important replicas in turn, but never equally important ones.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, Phase, ReplicaKey, RevisionId};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Record, RecordId};
use dunlin_placement::preempt::{MAX_AT_ONCE, Preemption, SearchBudget, Tenant, find_victims};
use dunlin_placement::{K, PlanInput, PlanLedger, Room, WaitingReplica, WorkloadMix};

use crate::allocation::default_stop_policy;
use crate::claims::rules;
use crate::claims::schedule::Schedule;
use crate::snapshot::Snapshot;
use crate::view::{View, held};

/// The shortest wait before a preemption. A node with room may be suspect only for a moment.
const PATIENCE: Duration = Duration::from_secs(2);
/// The most times that the wait before a preemption doubles. The longest wait is about nine minutes.
const MAX_DOUBLINGS: usize = 8;
/// An allocation still stopping this long after its grace period may never end, so plans treat its room as taken.
const OVERDUE: Duration = Duration::from_secs(120);

impl View {
    /// The allocations of a node, as preemption sees them.
    pub(crate) fn tenants<'a>(&'a self, node: NodeId) -> Vec<Tenant<'a>> {
        let known = self.nodes().get(&node).into_iter().flat_map(|known| &known.allocations);
        let holding = known.filter(|(_, alloc)| alloc.holds_resources());
        let tenant = |(id, alloc): (&AllocId, &'a Allocation)| Tenant {
            id: Some(*id),
            replica: &alloc.replica,
            // Learnt reservations are released without preemption.
            room: Room { base: alloc.reservation.minus(&alloc.learnt), ..held(alloc) },
            ports: dunlin_placement::ports::host_ports(alloc).collect(),
            devices: alloc.held.as_ref().map(|held| held.devices.clone()).unwrap_or_default(),
            spec: self.wanted(&alloc.replica).map(|current| &current.service.spec),
            is_stopping: alloc.phase == Phase::Stopping,
        };
        holding.map(|(id, alloc)| tenant((id, alloc))).collect()
    }

    /// True if a replica of this priority may preempt any deployed service.
    pub(crate) fn has_preemptible(&self, priority: i32) -> bool {
        self.services().values().any(|current| {
            let spec = &current.service.spec;
            let is_equal = planted(Bug::PreemptsItsLike) && spec.priority == priority;
            (spec.priority < priority || is_equal) && spec.placing.preemptible.by(priority)
        })
    }
}

/// This node's options for a replica that fits nowhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Prospect {
    /// This node has this position among the nodes that could preempt.
    Position(usize),
    /// Only other nodes could preempt.
    Elsewhere,
    /// No preemption would free enough room on any node.
    Hopeless,
    /// Preemption may be unnecessary: the room is taken only by this plan's assignments, or stopping replicas will free
    /// enough. A timer triggers the next plan, because no further change may arrive to trigger it.
    Unsettled,
}

/// The allocations of a node. One whose stop is long overdue counts neither as leaving nor as preemptible.
fn tenants(cluster: Snapshot<'_>, node: NodeId, wall: Wall) -> Vec<Tenant<'_>> {
    let mut tenants = cluster.view.tenants(node);
    for tenant in tenants.iter_mut().filter(|tenant| tenant.is_stopping) {
        if tenant.id.is_some_and(|id| is_overdue(cluster, node, id, wall)) {
            tenant.is_stopping = false;
            tenant.spec = None;
        }
    }
    tenants
}

/// True if an allocation has been stopping for too long, counted from the stamp of its record.
fn is_overdue(cluster: Snapshot<'_>, node: NodeId, id: AllocId, wall: Wall) -> bool {
    let is_stopping = |record: &&Record| record.allocation().is_some_and(|alloc| alloc.phase == Phase::Stopping);
    let Some(record) = cluster.gossip.state().value(&RecordId::allocation(node, id)).filter(is_stopping) else {
        return false;
    };
    let service = record.allocation().and_then(|a| cluster.view.at_revision(&a.replica.service, a.revision));
    let grace = service.map_or_else(|| default_stop_policy().grace, |service| service.spec.stop.grace);
    record.hlc().wall().plus(grace).plus(OVERDUE) < cluster.gossip.median_wall(wall)
}

/// The prospects of the replicas that fit nowhere, by their index in `waiting`.
pub(super) fn prospects(
    cluster: Snapshot<'_>,
    schedule: &Schedule,
    waiting: &[WaitingReplica<'_>],
    nowhere: &[usize],
    input: PlanInput<'_>,
    wall: Wall,
) -> BTreeMap<usize, Prospect> {
    let view = cluster.view;
    let mut prospects = BTreeMap::new();
    let mut has_victims = BTreeMap::new();
    let mut may_preempt = |w: &WaitingReplica<'_>| {
        let revision = view.wanted(w.replica).map(|current| current.revision);
        // A replica that still runs somewhere, as during a drain or an update, preempts nothing.
        view.active_wave(&w.replica.service.stack).is_none()
            && *has_victims.entry(w.spec.priority).or_insert_with(|| view.has_preemptible(w.spec.priority))
            && revision.is_some_and(|revision| !view.is_taken(w.replica, revision))
    };
    let preempting = nowhere.iter().filter_map(|index| Some((*index, waiting.get(*index)?)));
    let mut preempting: Vec<(usize, &WaitingReplica<'_>)> =
        preempting.filter(|(_, waiting)| may_preempt(waiting)).collect();
    if preempting.is_empty() || planted(Bug::PreemptionForgotten) {
        return prospects;
    }
    if preempting.len() > MAX_AT_ONCE {
        // Only some replicas get a search. Those whose last search failed go last.
        preempting.sort_by_key(|(_, waiting)| schedule.last_failed_search(waiting.replica));
    }
    let mut ledger = PlanLedger::new(input);
    let mut plan = Preemption::new(|node| tenants(cluster, node, wall));
    let mut search = SearchBudget::default();
    for (index, waiting) in preempting {
        if search.is_hopeless(waiting) {
            prospects.insert(index, Prospect::Hopeless);
            continue;
        }
        let ladder = if search.try_spend(waiting) { plan.ladder(waiting, &mut ledger) } else { None };
        let Some(ladder) = ladder else {
            prospects.insert(index, Prospect::Unsettled);
            continue;
        };
        let Some((head, cost)) = ladder.first() else {
            search.record_failure(waiting);
            prospects.insert(index, Prospect::Hopeless);
            continue;
        };
        let is_me = |(at, _): &(usize, _)| input.nodes.get(*at).is_some_and(|candidate| candidate.node == cluster.me);
        prospects.insert(index, ladder.iter().position(is_me).map_or(Prospect::Elsewhere, Prospect::Position));
        plan.preempt(*head, cost, waiting, &mut ledger);
    }
    prospects
}

/// Records a prospect, and returns when this node may preempt for the replica. None if it may not.
///
/// The ladder's steps count from `free_since` at the earliest, and pause while no node could preempt. Otherwise all
/// nodes would preempt at once for a replica that has waited long.
pub(super) fn record_prospect(
    schedule: &mut Schedule,
    replica: &ReplicaKey,
    prospect: Option<Prospect>,
    patience: impl FnOnce() -> Duration,
    free_since: Instant,
    step: Duration,
    now: Instant,
) -> Option<Instant> {
    if let Some(prospect) = prospect.filter(|prospect| *prospect != Prospect::Unsettled) {
        schedule.record_search(replica, prospect == Prospect::Hopeless, now);
    }
    let position = match prospect {
        None | Some(Prospect::Unsettled | Prospect::Hopeless) => {
            schedule.record_preemptors(replica, true, Duration::ZERO, now);
            return (prospect == Some(Prospect::Unsettled)).then_some(now + PATIENCE);
        }
        Some(Prospect::Elsewhere) => None,
        Some(Prospect::Position(position)) => Some(position),
    };
    let patience = patience();
    let since = schedule.record_preemptors(replica, false, patience + rules::wait(K, step), now).max(free_since);
    position.map(|position| since + patience + rules::wait(position, step))
}

/// How long a replica waits before it preempts. The wait doubles with each node on which it has failed lately, so that
/// a replica that runs nowhere does not empty one node after the other.
pub(super) fn patience(view: &View, replica: &ReplicaKey, revision: RevisionId) -> Duration {
    PATIENCE.saturating_mul(1 << view.failed_on(replica, revision).min(MAX_DOUBLINGS))
}

/// Chooses the own allocations to preempt for a replica. Returns these victims, and all allocations whose room the
/// replica gets. None if preempting here does not help.
pub(super) fn choose_victims(
    cluster: Snapshot<'_>,
    waiting: &WaitingReplica<'_>,
    wall: Wall,
) -> Option<(Vec<AllocId>, Vec<AllocId>)> {
    let candidates = cluster.view.candidates();
    let mix = WorkloadMix::default().with_anti_affinities(cluster.view.anti_affinities());
    let mine = candidates.iter().position(|candidate| candidate.node == cluster.me)?;
    let mut ledger = PlanLedger::new(PlanInput { nodes: &candidates, mix: &mix });
    let tenants = tenants(cluster, cluster.me, wall);
    let cost = find_victims(waiting, mine, &mut ledger, &tenants)?;
    let victims: Vec<AllocId> = cost.victims.into_iter().filter_map(|(id, _)| id).collect();
    let stopping = tenants.iter().filter(|tenant| tenant.is_stopping).filter_map(|tenant| tenant.id);
    let replaced = victims.iter().copied().chain(stopping).collect();
    (!victims.is_empty()).then_some((victims, replaced))
}
