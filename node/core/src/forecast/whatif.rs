//! What would move, and what would not fit, if nodes went, came, or were labelled otherwise.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, Drain, NodeName, NodeOrders, Prefer, ReplicaKey, RevisionId, ServiceKey, ServiceSpec, Slot,
};
use dunlin_gossip::time::Wall;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::turns::{Rolling, one_by_one};
use super::{
    Headroom, Move, Seeking, has_majority, headroom, keep_old, outvoted, placed, refusals, scene, untaken, waiting,
};
use crate::claims::rebalance::shares;
use crate::contract::{Problem, RequestProblem};
use crate::dns_names;
use crate::nodes::drain::at_a_time;
use crate::placement::preempt::Preemption;
use crate::placement::{Terms, Waiting};
use crate::text::{node_name, replica_text};
use crate::view::View;

/// Nodes that can be supposed to come at once.
const MAX_NEW: u32 = 1_000;

/// A change of the flock that is only thought of.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    /// These nodes die: `node=a,b`, `zone=z`, or any other label.
    Lose(String),
    /// What runs on these nodes goes elsewhere.
    Drain(String),
    /// So many nodes come that are like this one.
    Add {
        /// A node's name or id.
        like: String,
        /// How many.
        count: u32,
    },
    /// A label changes; an empty value takes it away.
    Label {
        /// A node's name or id, or nodes as in `zone=z`.
        node: String,
        /// Which label.
        label: String,
        /// To what.
        value: String,
    },
}

/// What a change would do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct Supposed {
    /// Nodes that would be gone, or drained.
    pub gone: Vec<String>,
    /// What would move, and what would find no place. What waits already is left out unless it could then start.
    pub changes: Vec<Move>,
    /// How many replicas would move or start. Those that nodes which come take for their share move one after the other.
    pub moves: usize,
    /// How many that run now would find no place; what has to leave its node stays there for that.
    pub unplaceable: usize,
    /// Services whose names would have no replica left until those elsewhere are ready.
    pub names_empty: Vec<String>,
    /// Services whose names would answer otherwise in the end: with other replicas, fewer, more or none.
    pub names_change: Vec<String>,
    /// What would be left.
    pub headroom: Headroom,
}

/// What changes of the flock would do, whose voters these are.
///
/// # Errors
/// What is wrong with a change.
pub fn suppose(view: &View, voters: &[NodeId], changes: &[Change]) -> Result<Supposed, Problem> {
    let mut after = view.clone();
    let (mut gone, mut drained, mut came) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for change in changes {
        match change {
            Change::Lose(which) => gone.extend(selected(view, which)?),
            Change::Drain(which) => drained.extend(selected(view, which)?),
            Change::Add { like, count } => came.extend(add(&mut after, like, *count, came.len())?),
            Change::Label { node, label, value } => set_labels(&mut after, node, label, value)?,
        }
    }
    for node in &gone {
        after.set_member(*node, MemberState::Down);
    }
    for node in &drained {
        let drain = Some(Drain { since: Wall(0), deadline: None });
        after.set_orders(*node, Some(NodeOrders { drain, ..view.orders_of(*node).clone() }));
    }
    end_unsuited(&mut after);
    end_without_majority(&mut after, voters);
    // Drained replicas stay until they are ready elsewhere, so that names lose nothing by it.
    let names_empty = names_empty(view, &after);
    let leaving = end_leaving(&mut after);
    let (moves, headroom) = moved((view, &after), voters, &leaving, came);
    let stay = moves.iter().filter(|change| change.action == "stay");
    let stay: BTreeSet<&str> = stay.map(|change| change.replica.as_str()).collect();
    for (node, id, alloc) in leaving {
        if stay.contains(replica_text(view, &alloc.replica).as_str()) {
            after.set_allocation(node, id, Some(alloc));
        }
    }
    let unplaceable = moves.iter().filter(|change| change.lacks_place()).count();
    let names_change = names_change(view, &after, &moves);
    Ok(Supposed {
        gone: gone.iter().chain(&drained).map(|node| node_name(view, *node)).collect(),
        moves: moves.len() - unplaceable,
        unplaceable,
        names_empty,
        names_change,
        headroom,
        changes: moves,
    })
}

/// A claim of a node.
type Claimed = (NodeId, AllocId, Arc<Allocation>);

/// What would go elsewhere or find no place, and what would be left: of all that nobody has any more, of what is `leaving` drained
/// nodes, and of what nodes that came take for their share.
fn moved(
    (view, after): (&View, &View),
    voters: &[NodeId],
    leaving: &[Claimed],
    came: Vec<NodeId>,
) -> (Vec<Move>, Headroom) {
    let leaving: BTreeSet<&ReplicaKey> = leaving.iter().map(|(.., alloc)| &alloc.replica).collect();
    let (waited, mut open) = (untaken(view), untaken(after));
    let has_waited = |replica: &ReplicaKey| waited.contains_key(replica);
    keep_old(view, &mut open, |replica| !has_waited(replica) && !leaving.contains(replica));
    let from = |replica: &ReplicaKey| owner(view, replica);
    let mut moves = outvoted(after, voters, &mut open, has_waited, from);
    let refused = refusals(after, &open);
    let (candidates, mix) = (after.candidates(), after.mix());
    let mut ground = scene(&candidates, &mix);
    let (kept, lost): (Vec<Waiting<'_>>, Vec<Waiting<'_>>) =
        waiting(&open, &refused).into_iter().partition(|waiting| leaving.contains(waiting.replica));
    let mut seeking = one_by_one(&kept, |service| at_a_time(&after.update_policy(service)), from);
    seeking.extend(lost.into_iter().map(|waiting| Seeking {
        has_waited: has_waited(waiting.replica),
        ..Seeking::open(waiting, from(waiting.replica))
    }));
    let (mut preemption, nothing) = (Preemption::new(|node| after.tenants(node)), Rolling::default());
    let placed = placed(&mut ground, &mut preemption, after, &candidates, seeking, nothing, BTreeMap::new());
    moves.extend(placed.into_values());
    for (relief, to) in shares(after, &candidates, &mut ground, came.into_iter()) {
        moves.push(Move {
            replica: replica_text(view, &relief.replica),
            action: "move",
            from: node_name(after, relief.from),
            to: node_name(after, to),
            why: Vec::from(["its share of what runs".to_string()]),
        });
    }
    moves.sort();
    (moves, headroom(&candidates, &ground))
}

/// The node on which a replica runs.
fn owner(view: &View, replica: &ReplicaKey) -> Option<NodeId> {
    let live = view.of_replica(replica).filter(|(node, _, alloc)| alloc.phase.is_live() && view.stands(*node));
    live.max_by_key(|(node, _, alloc)| (alloc.epoch, *node)).map(|(node, ..)| node)
}

/// The replicas of a service with which names answer: those of which other nodes reach a port.
fn answering<'a>(view: &'a View, service: &ServiceKey) -> impl Iterator<Item = NodeId> + use<'a> {
    let all = view.of_service(service).filter(move |(node, ..)| view.stands(*node));
    let named = all.filter_map(move |(node, _, alloc)| dns_names::instance(view, node, alloc));
    named.filter(|instance| !instance.ports.is_empty()).map(|instance| instance.node)
}

/// Services that have such replicas in one view and none in the other.
fn names_empty(view: &View, after: &View) -> Vec<String> {
    let is_named = |view: &View, key| answering(view, key).next().is_some();
    let keys = view.services().keys().filter(|key| is_named(view, key) && !is_named(after, key));
    keys.map(ToString::to_string).collect()
}

/// Services that lose such replicas from one view to the other, or get some by these moves.
fn names_change(view: &View, after: &View, moves: &[Move]) -> Vec<String> {
    let placed = moves.iter().filter(|change| !change.lacks_place());
    let get: BTreeSet<&str> = placed.filter_map(|change| Some(change.replica.rsplit_once('.')?.0)).collect();
    let loses = |key| answering(view, key).count() != answering(after, key).count();
    let has_port = |spec: &ServiceSpec| (0..spec.ports.len()).any(|port| !spec.is_local_port(port));
    let changes = view.services().iter().filter_map(|(key, force)| {
        let text = key.to_string();
        let gets = has_port(&force.service.spec) && get.contains(text.as_str());
        (gets || loses(key)).then_some(text)
    });
    changes.collect()
}

/// Ends what runs on nodes whose labels do not allow it any more, as their agents would: an old revision is judged by
/// its own constraints, unless its slot is a node.
fn end_unsuited(after: &mut View) {
    let mut ended: Vec<(NodeId, AllocId)> = Vec::new();
    for (key, force) in after.services() {
        let revisions: BTreeSet<RevisionId> = after.of_service(key).map(|(.., alloc)| alloc.revision).collect();
        let others = revisions.into_iter().filter(|revision| *revision != force.revision);
        let others: Vec<_> = others.filter_map(|other| Some((other, after.at_revision(key, other)?))).collect();
        let own: BTreeMap<RevisionId, Terms<'_>> =
            others.iter().map(|(other, service)| (*other, Terms::of(&service.spec))).collect();
        let wanted = Terms::of(&force.service.spec);
        for (node, id, alloc) in after.of_service(key) {
            let header = after.nodes().get(&node).and_then(|known| known.header.as_deref());
            let own = own.get(&alloc.revision).filter(|_| !matches!(alloc.replica.slot, Slot::Node(_)));
            let terms = own.unwrap_or(&wanted);
            let is_meant = !matches!(alloc.replica.slot, Slot::Node(slot) if slot != node);
            if header.is_some_and(|header| terms.violated(node, header).is_some()) || !is_meant {
                ended.push((node, id));
            }
        }
    }
    for (node, id) in ended {
        after.set_allocation(node, id, None);
    }
}

/// Ends all of which one at most may run, if too few voters are left to say who: its leases cannot be renewed.
fn end_without_majority(after: &mut View, voters: &[NodeId]) {
    if has_majority(after, voters) {
        return;
    }
    let lone = after.services().iter().filter(|(_, force)| force.service.spec.prefer == Prefer::Majority);
    let all = lone.flat_map(|(key, _)| after.of_service(key));
    let ended: Vec<(NodeId, AllocId)> = all.map(|(node, id, _)| (node, id)).collect();
    for (node, id) in ended {
        after.set_allocation(node, id, None);
    }
}

/// Takes away what drained nodes run, so that it is placed elsewhere: all that. Jobs end there what they have begun.
fn end_leaving(after: &mut View) -> Vec<Claimed> {
    let leaves = |alloc: &Allocation| {
        let force = after.wanted(&alloc.replica);
        alloc.phase.is_live() && force.is_none_or(|force| force.service.mode.job().is_none())
    };
    let mut all: Vec<(NodeId, AllocId)> = Vec::new();
    for node in after.drained().iter().filter(|node| after.stands(**node)) {
        let claims = after.nodes().get(node).into_iter().flat_map(|known| &known.allocations);
        all.extend(claims.filter(|(_, alloc)| leaves(alloc)).map(|(id, _)| (*node, *id)));
    }
    all.into_iter().filter_map(|(node, id)| Some((node, id, after.set_allocation(node, id, None)?))).collect()
}

/// The nodes that `node=a,b` or `LABEL=value,...` names; at least one.
fn selected(view: &View, which: &str) -> Result<Vec<NodeId>, RequestProblem> {
    let (label, values) =
        which.split_once('=').ok_or_else(|| RequestProblem::InvalidSelector { text: which.into() })?;
    let mut found = Vec::new();
    for value in values.split(',').map(str::trim) {
        if label == "node" {
            found.push(node_named(view, value)?);
            continue;
        }
        let before = found.len();
        let has = view.nodes().iter().filter(|(_, known)| {
            known.state != Some(MemberState::Left)
                && known.header.as_ref().is_some_and(|h| h.labels.get(label).is_some_and(|actual| actual == value))
        });
        found.extend(has.map(|(node, _)| *node));
        if found.len() == before {
            return Err(RequestProblem::UnknownLabel { label: label.into(), value: value.into() });
        }
    }
    Ok(found)
}

fn node_named(view: &View, text: &str) -> Result<NodeId, RequestProblem> {
    let means = |(id, known): &(&NodeId, &crate::view::Known)| {
        known.state != Some(MemberState::Left)
            && (id.to_string() == text || known.header.as_ref().is_some_and(|h| h.name.as_str() == text))
    };
    let mut found: Vec<NodeId> = view.nodes().iter().filter(means).map(|(id, _)| *id).collect();
    // A reinstalled host has the name of its dead predecessor.
    if found.iter().any(|id| view.stands(*id)) {
        found.retain(|id| view.stands(*id));
    }
    match found.as_slice() {
        [one] => Ok(*one),
        [] => Err(RequestProblem::UnknownNode { text: text.into() }),
        [_, _, ..] => Err(RequestProblem::DuplicateNodeName { text: text.into() }),
    }
}

/// New nodes have names and ids that follow from the node that they are like and from how many came `before`, so that every
/// node answers the same.
fn add(after: &mut View, like: &str, count: u32, before: usize) -> Result<Vec<NodeId>, RequestProblem> {
    let before = u32::try_from(before).unwrap_or(MAX_NEW);
    let all = before.saturating_add(count);
    if count == 0 || all > MAX_NEW {
        return Err(RequestProblem::NodeCountOutOfRange { count, like: like.into(), limit: MAX_NEW });
    }
    let model = node_named(after, like)?;
    let header = after.nodes().get(&model).and_then(|known| known.header.clone());
    let header = header.ok_or_else(|| RequestProblem::ResourcesUnknown { node: like.into() })?;
    let mut came = Vec::new();
    for n in before + 1..=all {
        let text = alloc::format!("new-{n}");
        let mut header = (*header).clone();
        header.name = NodeName::new(&text).map_err(|e| RequestProblem::InvalidName { error: e.to_string() })?;
        let seed = hash64(&model.0);
        let id = (u128::from(mix(seed, u64::from(n))) << 64) | u128::from(mix(seed, u64::from(n) + (1 << 32)));
        let id = NodeId(id.to_be_bytes());
        after.set_header(id, Some(Arc::new(header)));
        after.set_member(id, MemberState::Alive);
        came.push(id);
    }
    Ok(came)
}

/// Of one node, or of all that `zone=z` names.
fn set_labels(after: &mut View, which: &str, label: &str, value: &str) -> Result<(), RequestProblem> {
    let nodes = if which.contains('=') { selected(after, which)? } else { Vec::from([node_named(after, which)?]) };
    nodes.into_iter().try_for_each(|node| set_label(after, node, label, value))
}

fn set_label(after: &mut View, id: NodeId, label: &str, value: &str) -> Result<(), RequestProblem> {
    let orders = after.orders_of(id);
    if orders.labels.contains_key(label) {
        // An operator's label stands over the agent's, which shows again without it.
        let mut orders = orders.clone();
        if value.is_empty() {
            orders.labels.remove(label);
        } else {
            orders.labels.insert(label.to_string(), value.to_string());
        }
        after.set_orders(id, Some(orders));
        return Ok(());
    }
    let header = after.nodes().get(&id).and_then(|known| known.header.clone());
    let mut header = (*header.ok_or_else(|| RequestProblem::LabelsUnknown { node: id.to_string() })?).clone();
    if value.is_empty() {
        header.labels.remove(label);
    } else {
        header.labels.insert(label.to_string(), value.to_string());
    }
    after.set_header(id, Some(Arc::new(header)));
    Ok(())
}
