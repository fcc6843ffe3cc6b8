//! The plan of a node that has no part in it. When a few replicas wait in a large flock, most nodes are among the first
//! on none of their ladders. That is certain as soon as enough others come before a node that have room for all that
//! waits, and then the rest of the flock need not be looked at, nor laid out.
//!
//! Never: another plan than the one that looks at everybody.

use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeHeader, NodeOrders, Slot};

use super::company::{self, Avoided};
use super::filter::{Candidate, driver_of, misfit, ordered_off};
use super::rank::{pair, rank_of, replica_hash};
use super::room::Room;
use super::{K, Plan, Waiting};

/// Memory for so many others is asked for at once: about as many are looked at, and growing bit by bit costs more.
const LOOKED_AT: usize = 16 * K;

/// The plan of a node for replicas that are not old (see [`plan`](super::plan)), if it is surely among the first [`K`]
/// for none of them. No plan if it may be, or if more than room and a node's nature decides. The others are all
/// candidates, in any order.
pub(crate) fn aside<'a>(
    me: &Candidate<'_>,
    mut others: impl Iterator<Item = Candidate<'a>>,
    waiting: &[Waiting<'_>],
    avoided: &Avoided,
) -> Option<Plan> {
    let all = waiting.iter().fold(Room::default(), |sum, w| sum.plus(&Room::needed(w.spec)));
    let (mut roomy, mut plan) = (Vec::with_capacity(LOOKED_AT), Plan::default());
    for w in waiting {
        if !is_plain(w, avoided) {
            return None;
        }
        let replica = replica_hash(w.replica);
        let mine = pair(replica, me.hash);
        let (my_rank, mut before, mut at) = (rank_of(mine, me.weight), 0, 0);
        while before < K {
            if at == roomy.len() {
                roomy.push(others.find_map(|other| other.room.holds(&all).then(|| Roomy::of(&other)))?);
            }
            let other = roomy.get(at)?;
            let hash = pair(replica, other.hash);
            // Who weighs no more and has no higher hash comes later. That tells of most, and costs less than a rank.
            let may_precede = hash > mine || other.weight > me.weight;
            before += usize::from(may_precede && rank_of(hash, other.weight) < my_rank && other.takes(w));
            at += 1;
        }
        plan.places.push(misfit(w, me).is_none().then_some(K));
    }
    Some(plan)
}

/// A node that has room for all that waits, and what else decides whether it takes a plain replica. Many are kept for a
/// moment, and a whole candidate is large.
struct Roomy<'a> {
    node: NodeId,
    header: &'a NodeHeader,
    orders: &'a NodeOrders,
    hash: u64,
    weight: u64,
}

impl<'a> Roomy<'a> {
    const fn of(candidate: &Candidate<'a>) -> Self {
        let Candidate { node, header, orders, hash, weight, .. } = *candidate;
        Self { node, header, orders, hash, weight }
    }

    /// True if [`misfit`] finds nothing against it, of a plain replica.
    fn takes(&self, waiting: &Waiting<'_>) -> bool {
        self.header.drivers.contains(&driver_of(waiting.spec))
            && ordered_off(waiting.spec, self.orders).is_none()
            && waiting.refused_by.binary_search(&self.node).is_err()
    }
}

/// True if whoever suits a replica, and has room for all that waits, can take it whatever others were given before.
fn is_plain(waiting: &Waiting<'_>, avoided: &Avoided) -> bool {
    let (spec, replica) = (waiting.spec, waiting.replica);
    !matches!(replica.slot, Slot::Node(_))
        && spec.constraints.is_empty()
        && spec.placing.devices.is_empty()
        && spec.ports.iter().all(|port| port.published.is_none())
        && spec.port_ranges.is_empty()
        && !company::has_rules(&spec.placing)
        && avoided.by(&replica.service).is_empty()
}
