//! Predicts which replicas would move or not fit if nodes were lost, drained, added or relabelled.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, Drain, NodeName, NodeOrders, Prefer, RevisionId, ServiceKey, ServiceSpec, Slot, StackName,
};
use dunlin_gossip::time::Wall;
use dunlin_placement::ConstraintSet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::data_loss::{DataChange, list_cut_off, move_protected, predict_loss};
use super::paths::Paths;
use super::successors::end_preempted;
use super::survival::{self, Effects, Survival};
use super::uplinks::{join_sides, select_sites};
use super::urls::{self, AddressMove, UrlChange};
use super::visitors::Clients;
use super::{Headroom, Move, ReplicaAction, partition};
use crate::contract::{Rejection, RequestRejection};
use crate::dns_names;
use crate::projection::has_majority;
use crate::projection::moves::{Claimed, Projection, predict_moves};
use crate::text::{node_name, replica_text};
use crate::view::View;

/// The maximum number of nodes that one what-if can add.
const MAX_NEW: u32 = 1_000;

/// A hypothetical change of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    /// These nodes die: `node=a,b`, `zone=z`, or any other label. With `uplink=a`, the site of node `a` goes offline.
    Lose(String),
    /// These nodes are drained.
    Drain(String),
    /// New nodes join that are copies of an existing one.
    Add {
        /// The name or id of the node to copy.
        like: String,
        /// The number of new nodes.
        count: u32,
    },
    /// A label changes. An empty value removes it.
    Label {
        /// A node's name or id, or nodes as in `zone=z`.
        node: String,
        /// The label's key.
        label: String,
        /// The new value.
        value: String,
    },
}

/// The predicted effect of the changes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Supposed {
    /// Nodes that would be gone, drained, or cut off from visitors.
    pub gone: Vec<String>,
    /// The replicas that would move or find no node. Replicas that already wait are listed only if they could start.
    pub changes: Vec<Move>,
    /// How many replicas would move or start. Rebalancing moves to new nodes happen one at a time.
    pub moves: usize,
    /// How many running replicas would find no node. Such a replica on a drained node would stay there.
    pub unplaceable: usize,
    /// Services whose DNS names would have no replica until the replacements are ready.
    pub names_empty: Vec<String>,
    /// Services whose DNS names would end up with different replicas.
    pub names_change: Vec<String>,
    /// The URLs of fixed ports that would stop answering, for good or for a while.
    pub urls: Vec<UrlChange>,
    /// The floating addresses that would lose their owner.
    pub addresses: Vec<AddressMove>,
    /// The data that would lose its home or its standby, or would move.
    #[serde(default)]
    pub data: Vec<DataChange>,
    /// The stacks that lost nodes would interrupt, and whether each would survive.
    #[serde(default)]
    pub applications: Vec<Survival>,
    /// The resources that would be free.
    pub headroom: Headroom,
}

/// The nodes that the changes affect, and the paths that are left.
struct Scenario {
    gone: BTreeSet<NodeId>,
    drained: BTreeSet<NodeId>,
    added: Vec<NodeId>,
    paths: Paths,
}

/// Predicts the effect of changes to the cluster.
///
/// # Errors
/// A change names no valid nodes, or adds too many.
pub fn suppose(view: &View, voters: &[NodeId], changes: &[Change]) -> Result<Supposed, Rejection> {
    let mut after = view.clone();
    let mut gone = BTreeSet::new();
    let mut drained = BTreeSet::new();
    let mut added = Vec::new();
    let mut offline = BTreeSet::new();
    for change in changes {
        match change {
            Change::Lose(which) => match select_sites(view, which)? {
                Some(sites) => offline.extend(sites),
                None => gone.extend(select_nodes(view, which)?),
            },
            Change::Drain(which) => drained.extend(select_nodes(view, which)?),
            Change::Add { like, count } => added.extend(add(&mut after, like, *count, added.len())?),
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

    let has_visitors_to_lose = !offline.is_empty() && !view.sites().entries().is_empty();
    let scenario = Scenario { gone, drained, added, paths: Paths::new(view, &after, offline) };
    if !has_visitors_to_lose {
        return Ok(predict(view, after, voters, &scenario, Clients::All).0);
    }
    let (running, _) = predict(view, after.clone(), voters, &scenario, Clients::All);
    let (outside, public) = predict(view, after, voters, &scenario, Clients::Outside);
    Ok(join_sides(running, outside, &public))
}

/// Predicts what these clients would see. `after` has the changes already. Also returns the stacks with a public URL.
fn predict(
    view: &View,
    mut after: View,
    voters: &[NodeId],
    scenario: &Scenario,
    clients: Clients,
) -> (Supposed, BTreeSet<StackName>) {
    let Scenario { gone, drained, added, paths } = scenario;
    let mut cut_off = BTreeSet::new();
    if clients == Clients::Outside {
        let nodes = view.sites().iter().map(|(node, _)| node);
        cut_off.extend(nodes.filter(|node| paths.is_offline(*node) && after.is_up(*node)));
    }
    for node in &cut_off {
        after.set_member(*node, MemberState::Down);
    }
    let lost = gone | &cut_off;

    end_without_majority(&mut after, voters);
    let mut data = predict_loss(view, &mut after, voters, gone, paths);
    data.extend(list_cut_off(view, &cut_off, &data));
    data.extend(move_protected(view, &mut after, drained));
    let leaving = end_leaving(&mut after);
    let Projection { moves, preempted, headroom } = predict_moves(view, &after, voters, &leaving, added.clone());
    end_preempted(&mut after, &preempted);

    // Drained replicas run until their successors are ready, so they interrupt no service and empty no DNS name.
    for (node, id, alloc) in &leaving {
        after.set_allocation(*node, *id, Some(Arc::clone(alloc)));
    }
    let names_empty = names_empty(view, &after);
    let interrupted = urls::interrupted(view, &after);
    let stay = moves.iter().filter(|change| change.action() == Some(ReplicaAction::Stay));
    let stay: BTreeSet<&str> = stay.map(|change| change.replica.as_str()).collect_set();
    for (node, id, alloc) in leaving {
        if !stay.contains(replica_text(view, &alloc.replica).as_str()) {
            after.set_allocation(node, id, None);
        }
    }

    let unplaceable = moves.iter().filter(|change| change.lacks_place()).count();
    let names_change = names_change(view, &after, &moves);
    let partition_risks = partition::find_risks(&after, voters, &lost, paths, &moves);
    let (urls, addresses, mut public) =
        urls::predict(view, after, &(&lost | drained), &with_dependents(view, &interrupted, &moves), &moves, clients);
    public.risks.extend(partition_risks);

    let effects = Effects {
        interrupted: &interrupted,
        moves: &moves,
        urls: &urls,
        data: &data,
        partition: paths.partition,
        site_risks: &public.risks,
    };
    let has_loss = !gone.is_empty() || paths.partition.is_some();
    let supposed = Supposed {
        applications: if has_loss { survival::judge(view, voters, &effects) } else { Vec::new() },
        gone: lost.iter().chain(drained).map(|node| node_name(view, *node)).collect(),
        moves: moves.len() - unplaceable,
        unplaceable,
        names_empty,
        names_change,
        urls,
        addresses,
        data,
        headroom,
        changes: moves,
    };
    (supposed, public.stacks)
}

/// These services, and all that depend on one that would start again, directly or not. A dependent keeps running, but
/// may fail its requests meanwhile.
fn with_dependents(view: &View, services: &BTreeSet<ServiceKey>, moves: &[Move]) -> BTreeSet<ServiceKey> {
    let placed = moves.iter().filter(|change| !change.lacks_place());
    let placed: BTreeSet<&str> = placed.filter_map(|change| Some(change.replica.rsplit_once('.')?.0)).collect_set();
    let mut all = services.clone();
    let mut open: Vec<&ServiceKey> = services.iter().filter(|key| placed.contains(key.to_string().as_str())).collect();
    while let Some(first) = open.pop() {
        for (key, _) in view.services_of(&first.stack) {
            if view.depends_on(key, first) && all.insert(key.clone()) {
                open.push(key);
            }
        }
    }
    all
}

/// Returns the node of each replica that appears in DNS answers. A replica appears if other nodes can reach one of its
/// ports.
fn nodes_in_dns<'a>(view: &'a View, service: &ServiceKey) -> impl Iterator<Item = NodeId> + use<'a> {
    let all = view.of_service(service).filter(move |(node, ..)| view.is_up(*node));
    let named = all.filter_map(move |(node, _, alloc)| dns_names::instance(view, node, alloc));
    named.filter(|instance| !instance.ports.is_empty()).map(|instance| instance.node)
}

/// The services that have replicas in DNS in `view` and none in `after`.
fn names_empty(view: &View, after: &View) -> Vec<String> {
    let is_named = |view: &View, key| nodes_in_dns(view, key).next().is_some();
    let keys = view.services().keys().filter(|key| is_named(view, key) && !is_named(after, key));
    keys.map(ToString::to_string).collect()
}

/// The services that lose replicas in DNS from `view` to `after`, or gain some by these moves.
fn names_change(view: &View, after: &View, moves: &[Move]) -> Vec<String> {
    let placed = moves.iter().filter(|change| !change.lacks_place());
    let get: BTreeSet<&str> = placed.filter_map(|change| Some(change.replica.rsplit_once('.')?.0)).collect_set();
    let loses = |key| nodes_in_dns(view, key).count() != nodes_in_dns(after, key).count();
    let has_port = |spec: &ServiceSpec| {
        (0..spec.ports.len())
            .any(|port| !spec.is_local_port(port) && !dunlin_placement::ports::is_floating_only(spec, port))
    };
    let changes = view.services().iter().filter_map(|(key, current)| {
        let text = key.to_string();
        let gets = has_port(&current.service.spec) && get.contains(text.as_str());
        (gets || loses(key)).then_some(text)
    });
    changes.collect()
}

/// Removes each allocation whose node violates its constraints, as the node's agent would. An old revision is checked
/// against that revision's constraints, except in a global service, where the current constraints apply.
fn end_unsuited(after: &mut View) {
    let mut ended: Vec<(NodeId, AllocId)> = Vec::new();
    for (key, current) in after.services() {
        let revisions: BTreeSet<RevisionId> = after.of_service(key).map(|(.., alloc)| alloc.revision).collect_set();
        let others = revisions.into_iter().filter(|revision| *revision != current.revision);
        let others: Vec<_> = others.filter_map(|other| Some((other, after.at_revision(key, other)?))).collect();
        let own: BTreeMap<RevisionId, ConstraintSet<'_>> =
            others.iter().map(|(other, service)| (*other, ConstraintSet::of(&service.spec))).collect_map();
        let wanted = ConstraintSet::of(&current.service.spec);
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

/// Removes all allocations that need a lease if too few voters are left to renew it.
fn end_without_majority(after: &mut View, voters: &[NodeId]) {
    if has_majority(after, voters) {
        return;
    }
    let leased = after.services().iter().filter(|(_, current)| current.service.spec.prefer == Prefer::Majority);
    let all = leased.flat_map(|(key, _)| after.of_service(key));
    let ended: Vec<(NodeId, AllocId)> = all.map(|(node, id, _)| (node, id)).collect();
    for (node, id) in ended {
        after.set_allocation(node, id, None);
    }
}

/// Removes and returns the allocations on drained nodes, so that they are placed elsewhere. Jobs stay to finish.
fn end_leaving(after: &mut View) -> Vec<Claimed> {
    let leaves = |alloc: &Allocation| {
        let current = after.wanted(&alloc.replica);
        alloc.phase.is_live() && current.is_none_or(|current| current.service.mode.job().is_none())
    };
    let mut all: Vec<(NodeId, AllocId)> = Vec::new();
    for node in after.drained().iter().filter(|node| after.is_up(**node)) {
        let claims = after.nodes().get(node).into_iter().flat_map(|known| &known.allocations);
        all.extend(claims.filter(|(_, alloc)| leaves(alloc)).map(|(id, _)| (*node, *id)));
    }
    all.into_iter().filter_map(|(node, id)| Some((node, id, after.set_allocation(node, id, None)?))).collect()
}

/// Returns the nodes that `node=a,b` or `LABEL=value,...` selects. Fails if a value matches no node.
fn select_nodes(view: &View, which: &str) -> Result<Vec<NodeId>, RequestRejection> {
    let (label, values) =
        which.split_once('=').ok_or_else(|| RequestRejection::InvalidSelector { text: which.into() })?;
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
            return Err(RequestRejection::UnknownLabel { label: label.into(), value: value.into() });
        }
    }
    Ok(found)
}

pub(super) fn node_named(view: &View, text: &str) -> Result<NodeId, RequestRejection> {
    let means = |(id, known): &(&NodeId, &crate::view::KnownNode)| {
        known.state != Some(MemberState::Left)
            && (id.to_string() == text || known.header.as_ref().is_some_and(|h| h.name.as_str() == text))
    };
    let mut found: Vec<NodeId> = view.nodes().iter().filter(means).map(|(id, _)| *id).collect();
    // A reinstalled host has the same name as its dead predecessor, so prefer the node that is up.
    if found.iter().any(|id| view.is_up(*id)) {
        found.retain(|id| view.is_up(*id));
    }
    match found.as_slice() {
        [one] => Ok(*one),
        [] => Err(RequestRejection::UnknownNode { text: text.into() }),
        [_, _, ..] => Err(RequestRejection::DuplicateNodeName { text: text.into() }),
    }
}

/// Adds copies of the node `like`. Their names and ids derive from that node and from `before`, the number of nodes
/// already added, so every node gives the same answer.
fn add(after: &mut View, like: &str, count: u32, before: usize) -> Result<Vec<NodeId>, RequestRejection> {
    let before = u32::try_from(before).unwrap_or(MAX_NEW);
    let all = before.saturating_add(count);
    if count == 0 || all > MAX_NEW {
        return Err(RequestRejection::NodeCountOutOfRange { count, like: like.into(), limit: MAX_NEW });
    }
    let model = node_named(after, like)?;
    let header = after.nodes().get(&model).and_then(|known| known.header.clone());
    let header = header.ok_or_else(|| RequestRejection::ResourcesUnknown { node: like.into() })?;
    let mut added = Vec::new();
    for n in before + 1..=all {
        let text = alloc::format!("new-{n}");
        let mut header = (*header).clone();
        header.name = NodeName::new(&text).map_err(|e| RequestRejection::InvalidName { error: e.to_string() })?;
        let seed = hash64(&model.0);
        let id = (u128::from(mix(seed, u64::from(n))) << 64) | u128::from(mix(seed, u64::from(n) + (1 << 32)));
        let id = NodeId(id.to_be_bytes());
        after.set_header(id, Some(Arc::new(header)));
        after.set_member(id, MemberState::Alive);
        added.push(id);
    }
    Ok(added)
}

/// Sets a label on one node, or on all nodes that a selector such as `zone=z` matches.
fn set_labels(after: &mut View, which: &str, label: &str, value: &str) -> Result<(), RequestRejection> {
    let nodes = if which.contains('=') { select_nodes(after, which)? } else { Vec::from([node_named(after, which)?]) };
    nodes.into_iter().try_for_each(|node| set_label(after, node, label, value))
}

fn set_label(after: &mut View, id: NodeId, label: &str, value: &str) -> Result<(), RequestRejection> {
    let orders = after.orders_of(id);
    if orders.labels.contains_key(label) {
        // An operator's label overrides the agent's label. Removing the operator's label restores the agent's.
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
    let mut header = (*header.ok_or_else(|| RequestRejection::LabelsUnknown { node: id.to_string() })?).clone();
    if value.is_empty() {
        header.labels.remove(label);
    } else {
        header.labels.insert(label.to_string(), value.to_string());
    }
    after.set_header(id, Some(Arc::new(header)));
    Ok(())
}
