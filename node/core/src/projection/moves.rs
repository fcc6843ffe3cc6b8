//! Projects the moves of replicas between two views.
//!
//! The order decides who gets scarce room, so it follows a real loss. Nodes first place all that fits without a
//! preemption, and try the rest again after each change. They preempt some seconds later. A standby takes data over
//! later still, once the lease of its home has expired. It keeps the room for that, so its services come first if
//! others would take it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, ReplicaKey, ServiceKey};
use dunlin_placement::preempt::{Preemption, Tenant};
use dunlin_placement::{Candidate, PlanLedger, WaitingReplica};

use super::budget::{has_few_waiting, untaken_of};
use super::turns::{StopFirstQueue, queue_kept};
use super::{
    Headroom, Move, Placements, QueuedReplica, ReplicaAction, empty_ledger, headroom, keep_old_revisions, place_all,
    refusals, take_leaseless, turn, untaken, waiting,
};
use crate::claims::rebalance::plan_moves;
use crate::nodes::drain::max_parallel_moves;
use crate::text::{node_name, replica_text};
use crate::view::{InForce, View};

/// The most passes over the replicas that have found no node. Each link in a chain of affinities can need one.
const MAX_PASSES: usize = 12;

/// An allocation with its node and id.
pub(crate) type Claimed = (NodeId, AllocId, Arc<Allocation>);

/// The result of [`predict_moves`].
pub(crate) struct Projection {
    pub(crate) moves: Vec<Move>,
    /// The replicas that would stop to make room for others.
    pub(crate) preempted: Vec<ReplicaKey>,
    pub(crate) headroom: Headroom,
}

/// Places three groups of replicas: those that lose their owner, those in `leaving` (from drained nodes), and those
/// that rebalancing moves to new nodes.
pub(crate) fn predict_moves(
    view: &View,
    after: &View,
    voters: &[NodeId],
    leaving: &[Claimed],
    added: Vec<NodeId>,
) -> Projection {
    project(view, after, voters, leaving, added, untaken)
}

/// Places the replicas of some services that lose their owner. The waiting replicas of other services compete for room
/// only if they are few, so that this can run in the agent's loop.
pub(crate) fn predict_moves_of(view: &View, after: &View, services: &BTreeSet<ServiceKey>) -> Vec<Move> {
    if has_few_waiting(view) {
        return predict_moves(view, after, &[], &[], Vec::new()).moves;
    }
    project(view, after, &[], &[], Vec::new(), |view| untaken_of(view, services)).moves
}

fn project(
    view: &View,
    after: &View,
    voters: &[NodeId],
    leaving: &[Claimed],
    added: Vec<NodeId>,
    list_untaken: impl Fn(&View) -> BTreeMap<ReplicaKey, InForce>,
) -> Projection {
    let leaving: BTreeSet<&ReplicaKey> = leaving.iter().map(|(.., alloc)| &alloc.replica).collect_set();
    let waited = list_untaken(view);
    let mut open = list_untaken(after);
    let has_waited = |replica: &ReplicaKey| waited.contains_key(replica);
    // A replica that waits for its dependencies does not start because a node has changed.
    open.retain(|replica, _| !has_waited(replica) || after.unmet_dependency(&replica.service).is_none());
    keep_old_revisions(view, &mut open, |replica| !has_waited(replica) && !leaving.contains(replica));
    let from = |replica: &ReplicaKey| owner(view, replica);
    let mut moves = take_leaseless(after, voters, &mut open, has_waited, from);
    let refused = refusals(after, &open);
    let candidates = after.candidates();
    let mix = after.mix();
    let (kept, lost): (Vec<WaitingReplica<'_>>, Vec<WaitingReplica<'_>>) =
        waiting(&open, &refused).into_iter().partition(|waiting| leaving.contains(waiting.replica));
    let mut queued = queue_kept(&kept, |service| max_parallel_moves(&after.update_policy(service)), from);
    queued.extend(lost.into_iter().map(|waiting| QueuedReplica {
        has_waited: has_waited(waiting.replica),
        ..QueuedReplica::open(waiting, from(waiting.replica))
    }));

    let (mounting, tied) = list_taken_over(view, after);
    let needs_kept_room =
        |queued: &QueuedReplica<'_>| !queued.has_waited && tied.contains(&queued.waiting.replica.service);
    let (late, early): (Vec<_>, Vec<_>) =
        queued.iter().copied().partition(|queued| mounting.contains(&queued.waiting.replica.service));
    let mut ledger = empty_ledger(&candidates, &mix);
    let mut preemption = Preemption::new(|node| after.tenants(node));
    let mut placements = Placements::default();
    let mut preempted_before = 0;
    for arrivals in [&early, &late] {
        preempted_before = placements.preempted.len();
        if !arrivals.is_empty() {
            placements.unplaced.extend(arrivals);
            place_until_settled(&mut ledger, &mut preemption, after, &candidates, &mut placements);
        }
    }
    if placements.preempted.len() > preempted_before || placements.unplaced.iter().any(needs_kept_room) {
        let first_plan = plan_once(&mut empty_ledger(&candidates, &mix), after, &candidates, early);
        let (takeovers, others): (Vec<_>, Vec<_>) = queued.into_iter().partition(needs_kept_room);
        ledger = empty_ledger(&candidates, &mix);
        placements = place_beside_takeovers(&mut ledger, after, &candidates, takeovers, others, first_plan);
    }
    moves.extend(placements.moves.into_values());

    for (relief, to) in plan_moves(after, &candidates, &mut ledger, added.into_iter()) {
        moves.push(Move {
            replica: replica_text(view, &relief.replica),
            action: ReplicaAction::Move.to_string(),
            from: node_name(after, relief.from),
            to: node_name(after, to),
            why: Vec::from(["rebalancing".to_string()]),
        });
    }
    moves.sort();
    let preempted = placements.preempted.into_iter().cloned().collect();
    Projection { moves, preempted, headroom: headroom(&candidates, &ledger) }
}

/// The services of the data whose home is down in `after`, and that another node has there: those that mount it, and
/// all that move with it.
fn list_taken_over<'a>(view: &'a View, after: &View) -> (BTreeSet<&'a ServiceKey>, BTreeSet<ServiceKey>) {
    let mut mounting = BTreeSet::new();
    let mut by_home = BTreeMap::<NodeId, Vec<_>>::new();
    for (volume, home) in view.volumes().iter().filter(|(_, home)| !after.is_up(home.node)) {
        if after.locate_volume(volume).is_some_and(|node| node != home.node) {
            mounting.extend(view.services_mounting(volume));
            by_home.entry(home.node).or_default().push(volume);
        }
    }
    let tied = by_home.into_iter().flat_map(|(home, volumes)| view.data_set(home, volumes.into_iter()).services);
    (mounting, tied.collect())
}

/// The moves of the first plan after a loss. It knows of no takeover, and preempts nothing.
fn plan_once<'a>(
    ledger: &mut PlanLedger<'a>,
    view: &'a View,
    nodes: &[Candidate<'_>],
    queued: Vec<QueuedReplica<'a>>,
) -> BTreeMap<&'a ReplicaKey, Move> {
    let mut preemption = Preemption::new(|node| view.tenants(node));
    let mut placements = Placements::default();
    let queued = queued.into_iter().map(|queued| QueuedReplica { is_patient: true, ..queued }).collect();
    place_all(ledger, &mut preemption, view, nodes, queued, StopFirstQueue::default(), &mut placements);
    placements.moves
}

/// Places replicas while standbys keep their room for the `takeovers`. Each node claims what the first plan has given
/// it, but a standby only as far as that leaves the room. The remaining replicas then look for another node.
fn place_beside_takeovers<'a>(
    ledger: &mut PlanLedger<'a>,
    view: &'a View,
    nodes: &[Candidate<'_>],
    takeovers: Vec<QueuedReplica<'a>>,
    mut others: Vec<QueuedReplica<'a>>,
    mut first_plan: BTreeMap<&'a ReplicaKey, Move>,
) -> Placements<'a> {
    let mut preemption = Preemption::new(|node| view.tenants(node));
    let mut placements = Placements { unplaced: takeovers, ..Placements::default() };
    place_until_settled(ledger, &mut preemption, view, nodes, &mut placements);

    let indexes: BTreeMap<_, _> =
        nodes.iter().enumerate().map(|(index, candidate)| (node_name(view, candidate.node), index)).collect();
    others.sort_by_key(turn);
    for queued in others {
        let replica = queued.waiting.replica;
        let request = ledger.prepare(&queued.waiting);
        if !queued.is_kept
            && let Some(planned) = first_plan.remove(replica)
            && let Some(index) = indexes.get(&planned.to).copied()
            && ledger.can_place(&request, index)
        {
            preemption.assign(index, &request, ledger);
            placements.moves.insert(replica, planned);
            placements.placed.insert(replica, queued);
        } else {
            placements.unplaced.push(queued);
        }
    }
    place_until_settled(ledger, &mut preemption, view, nodes, &mut placements);
    placements
}

/// Tries the unplaced replicas until no more of them find a node. They preempt only once nothing else fits.
fn place_until_settled<'a, F: Fn(NodeId) -> Vec<Tenant<'a>>>(
    ledger: &mut PlanLedger<'a>,
    preemption: &mut Preemption<'a, F>,
    view: &'a View,
    nodes: &[Candidate<'_>],
    placements: &mut Placements<'a>,
) {
    let mut is_patient = true;
    for pass in 1..=MAX_PASSES {
        // Only an impatient pass reports the replicas that wait, so the last one has to be such.
        is_patient &= pass < MAX_PASSES;
        let queued = placements.unplaced.drain(..).map(|queued| QueuedReplica { is_patient, ..queued }).collect();
        let has_placed = place_all(ledger, preemption, view, nodes, queued, StopFirstQueue::default(), placements);
        if placements.unplaced.is_empty() || !(is_patient || has_placed) {
            return;
        }
        is_patient = has_placed;
    }
}

/// The node on which a replica runs.
fn owner(view: &View, replica: &ReplicaKey) -> Option<NodeId> {
    let live = view.of_replica(replica).filter(|(node, _, alloc)| alloc.phase.is_live() && view.is_up(*node));
    live.max_by_key(|(node, _, alloc)| (alloc.epoch, *node)).map(|(node, ..)| node)
}
