//! Chooses nodes for replicas. Placement is a pure function: nodes with the same view get the same result.
//!
//! The nodes on which a replica fits are sorted by its preferences, then by rendezvous rank. The first [`K`] are sorted
//! again by score, and the others follow them. This list is the replica's *ladder*. [`plan`] places many replicas in
//! [`order`], and assumes that each goes to the first node of its ladder.
//!
//! This crate claims nothing; `claims` in `node/core` does. The owner checks again that a claim fits.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod affinity;
mod bystander;
mod constraints;
mod demand;
pub mod device;
mod eligible;
mod filter;
mod fit;
mod group;
mod home;
mod ledger;
mod mix;
pub mod ports;
pub mod preempt;
pub mod rank;
mod room;
pub mod utilization;
mod waiting;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::{Ordering, Reverse};

pub use affinity::{AntiAffinities, has_hard_rules, must_avoid, must_be_near};
pub use bystander::bystander_plan;
pub use constraints::{ConstraintSet, attribute, cluster_socket_constraint, find_contradiction, value_error, values};
use dunlin_gossip::id::NodeId;
pub use filter::{Candidate, Misfit, misfit, orders_misfit, request_text};
pub use fit::{Score, ScoredCandidate};
pub use group::{Group, TOGETHER, is_bound_to_group, talks_through_host};
pub use home::{Homes, elsewhere, first_home_elsewhere, required_volumes};
pub use ledger::{PlanInput, PlanLedger, PreparedReplica};
pub use mix::{DEVICE_PARTS, WorkloadMix};
pub use ports::HeldPorts;
use rank::replica_hash;
pub use room::{Room, find_defaults, firm_reservation};
pub use waiting::{K, WaitingReplica};

/// The order in which waiting replicas choose their nodes.
///
/// Higher priority goes first. Within a priority, replicas with a required affinity go last, as do all but the first
/// replica of a service with a required anti-affinity. Ties go to the most constrained, then the largest, then a stable
/// hash.
#[must_use]
pub fn order(a: &WaitingReplica<'_>, b: &WaitingReplica<'_>) -> Ordering {
    order_key(a).cmp(&order_key(b))
}

/// The sort key of [`order`]. It is worth caching.
#[must_use]
pub fn order_key(waiting: &WaitingReplica<'_>) -> impl Ord + use<> {
    let WaitingReplica { replica, spec, .. } = waiting;
    let fixed_ports = spec.ports.iter().filter(|p| p.published.is_some()).count();
    let particular = spec.constraints.len() + fixed_ports + fit::count_hard_rules(spec);
    let is_late = affinity::chooses_late(&replica.service, replica.slot, &spec.placing);
    let needs = (spec.priority, !is_late, particular, fit::size_class(spec));
    (Reverse(needs), replica_hash(replica))
}

/// The ladder of one replica: all nodes on which it fits, in the order in which they may claim it.
#[must_use]
pub fn ladder(waiting: &WaitingReplica<'_>, input: PlanInput<'_>) -> Vec<NodeId> {
    PlanLedger::new(input).ladder(waiting).into_iter().map(|(node, ..)| node).collect()
}

/// This node's position on a replica's ladder. None if the replica does not fit here.
#[must_use]
pub fn position(me: NodeId, waiting: &WaitingReplica<'_>, input: PlanInput<'_>) -> Option<usize> {
    place_one(index_of(me, input.nodes), waiting, true, &mut PlanLedger::new(input)).0
}

/// This node's position on the ladder of each waiting replica. The caller sorts the replicas by [`order`] first.
///
/// Each replica is assumed to go to the first node of its ladder, so nodes spread a batch without exchanging messages.
///
/// Positions from [`K`] on are exact only where `old(index)` is true; for other replicas they are reported as [`K`].
/// Counting the nodes ahead costs as much as the rest of the plan, and for a new replica the node only has to know that
/// its turn has not come.
#[must_use]
pub fn plan(
    me: NodeId,
    waiting: &[WaitingReplica<'_>],
    input: PlanInput<'_>,
    old: impl Fn(usize) -> bool,
) -> Vec<Option<usize>> {
    plan_all(me, waiting, input, old).places
}

fn plan_all(me: NodeId, waiting: &[WaitingReplica<'_>], input: PlanInput<'_>, old: impl Fn(usize) -> bool) -> Plan {
    let mut ledger = PlanLedger::new(input);
    let me = index_of(me, input.nodes);
    let mut plan = Plan::default();
    for (index, w) in waiting.iter().enumerate() {
        let (place, fits) = place_one(me, w, old(index), &mut ledger);
        plan.places.push(place);
        plan.here.extend((place == Some(0)).then_some(index));
        plan.nowhere.extend((!fits).then_some(index));
    }
    plan
}

/// The sorted union of the held-down nodes and the nodes that refuse a replica.
fn merge_refusals(held: &[NodeId], refused_by: &[NodeId]) -> Vec<NodeId> {
    let all: BTreeSet<NodeId> = held.iter().chain(refused_by).copied().collect();
    all.into_iter().collect()
}

/// The result of planning, as one node sees it. Indexes refer to the list of waiting replicas.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// This node's position on the ladder of each replica.
    pub places: Vec<Option<usize>>,
    /// The replicas for which this node is first. The plan has reserved room for them here.
    pub here: Vec<usize>,
    /// The replicas that fit on no node.
    pub nowhere: Vec<usize>,
}

/// Like [`plan`], but the nodes in `held` get only the replicas that fit nowhere else, and those whose new folders
/// belong on them. A hold ends after minutes, and a folder stays.
#[must_use]
pub fn plan_without(
    me: NodeId,
    waiting: &[WaitingReplica<'_>],
    input: PlanInput<'_>,
    held: &BTreeSet<NodeId>,
    old: impl Fn(usize) -> bool,
) -> Plan {
    if held.is_empty() || !input.nodes.iter().any(|candidate| held.contains(&candidate.node)) {
        return plan_all(me, waiting, input, old);
    }
    // Treat held nodes as refusing instead of removing them: their replicas still count for affinity rules.
    let held: Vec<NodeId> = held.iter().copied().collect();
    let merged = |w: &WaitingReplica<'_>| match input.mix.intended_node(w) {
        None if w.refused_by.is_empty() => None,
        intended => {
            let barred: Vec<NodeId> = held.iter().copied().filter(|node| Some(*node) != intended).collect();
            Some(merge_refusals(&barred, w.refused_by))
        }
    };
    let merged: Vec<Option<Vec<NodeId>>> = waiting.iter().map(merged).collect();
    let mut ledger = PlanLedger::new(input);
    let me = index_of(me, input.nodes);
    let mut plan = Plan::default();
    let mut unplaced = Vec::new();
    for ((index, w), merged) in waiting.iter().enumerate().zip(&merged) {
        let barred = WaitingReplica { refused_by: merged.as_ref().unwrap_or(&held), ..*w };
        let (place, fits) = place_one(me, &barred, old(index), &mut ledger);
        plan.places.push(place);
        plan.here.extend((place == Some(0)).then_some(index));
        unplaced.extend((!fits).then_some((index, w)));
    }
    for (index, w) in unplaced {
        let (place, fits) = place_one(me, w, old(index), &mut ledger);
        if let Some(slot) = plan.places.get_mut(index) {
            *slot = place;
        }
        plan.here.extend((place == Some(0)).then_some(index));
        plan.nowhere.extend((!fits).then_some(index));
    }
    plan
}

fn index_of(me: NodeId, nodes: &[Candidate<'_>]) -> Option<usize> {
    nodes.iter().position(|c| c.node == me)
}

/// The owner of each waiting replica if all nodes follow the plan. None for a replica that fits nowhere.
#[must_use]
pub fn planned_owners(waiting: &[WaitingReplica<'_>], input: PlanInput<'_>) -> Vec<Option<NodeId>> {
    let mut ledger = PlanLedger::new(input);
    let mut out = Vec::with_capacity(waiting.len());
    for w in waiting {
        let prepared = ledger.prepare(w);
        let head = ledger.best_node_for(&prepared);
        if let Some(head) = head {
            ledger.assign_prepared(head, &prepared);
        }
        out.push(head.and_then(|head| ledger.node(head)));
    }
    out
}

/// Places one replica in the ledger. Returns this node's position on its ladder, and whether it fits on any node.
fn place_one<'a>(
    me: Option<usize>,
    waiting: &WaitingReplica<'a>,
    exact: bool,
    ledger: &mut PlanLedger<'a>,
) -> (Option<usize>, bool) {
    let prepared = ledger.prepare(waiting);
    let best = ledger.best_k(&prepared);
    let position = best.iter().position(|f| Some(f.index) == me).or_else(|| {
        let mine = me.filter(|index| ledger.admits(&prepared, *index))?;
        if exact { ledger.count_before(&prepared, mine) } else { Some(K) }
    });
    if let Some(head) = best.first() {
        ledger.assign_prepared(head.index, &prepared);
    }
    (position, !best.is_empty())
}

#[cfg(test)]
mod tests;
