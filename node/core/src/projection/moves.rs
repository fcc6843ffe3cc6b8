//! Projects the moves of replicas between two views.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, ReplicaKey};
use dunlin_placement::WaitingReplica;
use dunlin_placement::preempt::Preemption;

use super::turns::{StopFirstQueue, queue_kept};
use super::{
    Headroom, Move, QueuedReplica, ReplicaAction, empty_ledger, headroom, keep_old_revisions, place_all, refusals,
    take_leaseless, untaken, waiting,
};
use crate::claims::rebalance::plan_moves;
use crate::nodes::drain::max_parallel_moves;
use crate::text::{node_name, replica_text};
use crate::view::View;

/// An allocation with its node and id.
pub(crate) type Claimed = (NodeId, AllocId, Arc<Allocation>);

/// Places three groups of replicas: those that lose their owner, those in `leaving` (from drained nodes), and those
/// that rebalancing moves to new nodes. Returns the moves and the free resources.
pub(crate) fn predict_moves(
    view: &View,
    after: &View,
    voters: &[NodeId],
    leaving: &[Claimed],
    added: Vec<NodeId>,
) -> (Vec<Move>, Headroom) {
    let leaving: BTreeSet<&ReplicaKey> = leaving.iter().map(|(.., alloc)| &alloc.replica).collect_set();
    let waited = untaken(view);
    let mut open = untaken(after);
    let has_waited = |replica: &ReplicaKey| waited.contains_key(replica);
    keep_old_revisions(view, &mut open, |replica| !has_waited(replica) && !leaving.contains(replica));
    let from = |replica: &ReplicaKey| owner(view, replica);
    let mut moves = take_leaseless(after, voters, &mut open, has_waited, from);
    let refused = refusals(after, &open);
    let candidates = after.candidates();
    let mix = after.mix();
    let mut ledger = empty_ledger(&candidates, &mix);
    let (kept, lost): (Vec<WaitingReplica<'_>>, Vec<WaitingReplica<'_>>) =
        waiting(&open, &refused).into_iter().partition(|waiting| leaving.contains(waiting.replica));
    let mut queued = queue_kept(&kept, |service| max_parallel_moves(&after.update_policy(service)), from);
    queued.extend(lost.into_iter().map(|waiting| QueuedReplica {
        has_waited: has_waited(waiting.replica),
        ..QueuedReplica::open(waiting, from(waiting.replica))
    }));
    let mut preemption = Preemption::new(|node| after.tenants(node));
    let nothing = StopFirstQueue::default();
    let placed = place_all(&mut ledger, &mut preemption, after, &candidates, queued, nothing, BTreeMap::new());
    moves.extend(placed.into_values());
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
    (moves, headroom(&candidates, &ledger))
}

/// The node on which a replica runs.
fn owner(view: &View, replica: &ReplicaKey) -> Option<NodeId> {
    let live = view.of_replica(replica).filter(|(node, _, alloc)| alloc.phase.is_live() && view.is_up(*node));
    live.max_by_key(|(node, _, alloc)| (alloc.epoch, *node)).map(|(node, ..)| node)
}
