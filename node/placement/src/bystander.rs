//! A shortcut for a node that is not among the first on any ladder, which is the usual case in a large cluster.
//!
//! Once [`K`] nodes with room for all waiting replicas rank before this node, the remaining nodes need not be examined
//! or indexed. A larger batch fits on no single node, but it can fill only a few: it needs that many more nodes before
//! this one. The result always equals that of the full plan.

use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeHeader, NodeOrders, Slot};

use super::affinity::{self, AntiAffinities};
use super::filter::{Candidate, misfit, orders_misfit};
use super::group::talks_through_host;
use super::rank::{pair_hash, rank_of, replica_hash};
use super::room::Room;
use super::{K, Plan, WaitingReplica};

/// The initial capacity of the list of other nodes. About this many are examined, and growing in steps costs more.
const EXPECTED_NODES: usize = 16 * K;
/// A node counts if it has room for this many replicas of a batch, whichever they are.
const PER_NODE: usize = 8;

/// The plan for new replicas (not `old` in [`plan`](super::plan)), if this node is certainly not among the first [`K`]
/// for any of them. None if it may be among them, or if placement depends on more than room and eligibility. `others`
/// yields all candidates in any order.
pub fn bystander_plan<'a>(
    me: &Candidate<'_>,
    mut others: impl Iterator<Item = Candidate<'a>>,
    waiting: &[WaitingReplica<'_>],
    avoided: &AntiAffinities,
) -> Option<Plan> {
    let room = room_for_any(waiting);
    let mut roomy = Vec::with_capacity(EXPECTED_NODES);
    let mut plan = Plan::default();
    for (placed, w) in waiting.iter().enumerate() {
        if !is_plain(w, avoided) {
            return None;
        }
        let replica = replica_hash(w.replica);
        let mine = pair_hash(replica, me.hash);
        let my_rank = rank_of(mine, me.weight);
        let mut before = 0;
        let mut at = 0;
        while before < K + placed / PER_NODE {
            if at == roomy.len() {
                roomy.push(others.find_map(|other| other.room.holds(&room).then(|| NodeWithRoom::of(&other)))?);
            }
            let other = roomy.get(at)?;
            let hash = pair_hash(replica, other.hash);
            // A node with no more weight and no higher hash ranks later, so most nodes need no rank computed.
            let may_precede = hash > mine || other.weight > me.weight;
            before += usize::from(may_precede && rank_of(hash, other.weight) < my_rank && other.accepts(w));
            at += 1;
        }
        plan.places.push(misfit(w, me).is_none().then_some(K));
    }
    Some(plan)
}

/// Enough room for any [`PER_NODE`] of these replicas.
fn room_for_any(waiting: &[WaitingReplica<'_>]) -> Room {
    let needs = waiting.iter().map(|w| Room::needed(w.spec));
    if waiting.len() <= PER_NODE {
        return needs.fold(Room::default(), |sum, need| sum.plus(&need));
    }
    let largest = needs.fold(Room::default(), |largest, need| Room {
        base: largest.base.max_each(&need.base),
        further: largest.further.max_each(&need.further),
    });
    (0..PER_NODE).fold(Room::default(), |sum, _| sum.plus(&largest))
}

/// A node with enough room, reduced to the fields needed for replicas that pass `is_plain`. Many are
/// kept at once, and a whole candidate is large.
struct NodeWithRoom<'a> {
    node: NodeId,
    header: &'a NodeHeader,
    orders: &'a NodeOrders,
    hash: u64,
    weight: u64,
}

impl<'a> NodeWithRoom<'a> {
    const fn of(candidate: &Candidate<'a>) -> Self {
        let Candidate { node, header, orders, hash, weight, .. } = *candidate;
        Self { node, header, orders, hash, weight }
    }

    /// True if [`misfit`] would accept this node for a replica that passes `is_plain`.
    fn accepts(&self, waiting: &WaitingReplica<'_>) -> bool {
        self.header.drivers.contains(&waiting.spec.workload.driver())
            && self.header.fault_for(&waiting.spec.workload).is_none()
            && orders_misfit(waiting.spec, self.orders).is_none()
            && waiting.refused_by.binary_search(&self.node).is_err()
    }
}

/// True if any eligible node with enough room can take this one, whatever the plan assigned before.
fn is_plain(waiting: &WaitingReplica<'_>, avoided: &AntiAffinities) -> bool {
    let spec = waiting.spec;
    let replica = waiting.replica;
    !matches!(replica.slot, Slot::Node(_))
        && spec.constraints.is_empty()
        && spec.placing.devices.is_empty()
        && spec.ports.iter().all(|port| port.published.is_none())
        && spec.port_ranges.is_empty()
        && !affinity::has_rules(&spec.placing)
        && !talks_through_host(spec)
        && avoided.against(&replica.service).is_empty()
}
