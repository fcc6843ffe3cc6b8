//! Finds the allocation whose logs to show when a user names a replica.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, Phase, ReplicaKey};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::allocation::past::PastAllocation;
use crate::engine::Node;
use crate::text::{node_name, replica_text};

/// An allocation that has run and is gone, stopping, or replaced while its node is down.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PastAllocationRow {
    /// Its id, by which its output is read.
    pub id: String,
    /// `stack/service.slot`.
    pub replica: String,
    /// The name of its node.
    pub node: String,
    /// The revision that it ran.
    pub revision: String,
    /// How often it was restarted.
    pub restarts: u32,
}

/// The allocations that this node saw end since its agent started, the newest claim first.
#[must_use]
pub fn past_allocations(node: &Node) -> Vec<PastAllocationRow> {
    let view = node.view();
    let ending = view.nodes().iter().flat_map(|(at, known)| {
        // The records of a node that is down stay as they were.
        let is_ending = move |alloc: &&Allocation| {
            alloc.phase == Phase::Stopping
                || (!view.is_up(*at) && view.of_replica(&alloc.replica).any(|(.., next)| next.epoch > alloc.epoch))
        };
        let started = known.allocations.values().map(|alloc| &**alloc).filter(|alloc| alloc.endpoint.is_some());
        started.filter(is_ending).map(|alloc| PastAllocation::new(*at, alloc))
    });
    // A record also leaves the view for a moment when its agent restarts.
    let gone = node.past.iter().filter(|past| node.view().allocation(past.node, past.id()).is_none());
    let mut all: Vec<PastAllocation> = gone.cloned().chain(ending).collect();
    all.sort_by_cached_key(|past| (Reverse(past.epoch), past.id()));
    all.dedup_by_key(|past| past.id());
    let row = |past: PastAllocation| PastAllocationRow {
        id: past.id().to_string(),
        replica: replica_text(node.view(), &past.replica),
        node: node_name(node.view(), past.node),
        revision: past.revision.to_string(),
        restarts: past.restarts,
    };
    all.into_iter().map(row).collect()
}

/// The stack of a current or past allocation.
#[must_use]
pub fn stack_of_allocation(node: &Node, id: AllocId) -> Option<&dunlin_gossip::model::StackName> {
    let current = node.view().nodes().values().find_map(|known| Some(&known.allocations.get(&id)?.replica));
    Some(&current.or_else(|| Some(&node.past.iter().find(|past| past.id() == id)?.replica))?.service.stack)
}

/// The node that has the output of a current or past allocation.
#[must_use]
pub fn node_of_allocation(node: &Node, id: AllocId) -> Option<NodeId> {
    let current = node.view().nodes().iter().find(|(_, known)| known.allocations.contains_key(&id));
    current.map(|(at, _)| *at).or_else(|| node.past.iter().find(|past| past.id() == id).map(|past| past.node))
}

/// Finds the allocation and node that have the logs of a replica (`web.1` or `shop/web.1`).
///
/// Live allocations come before ended ones, then the newest claim wins. An allocation on a down node does not count as
/// live, since the replica may have ended elsewhere. Without `follow`, allocations that have started come first,
/// because a pending successor has no output yet.
#[must_use]
pub fn logs_of(node: &Node, text: &str, follow: bool) -> Option<(NodeId, AllocId)> {
    let is_text = |replica: &str| replica == text || replica.split_once('/').is_some_and(|(_, rest)| rest == text);
    let means =
        |replica: &ReplicaKey| is_text(&replica_text(node.view(), replica)) || is_text(&alloc::format!("{replica}"));
    let view = node.view();
    let mut best = None;
    // Formatting a replica's name is expensive, so filter by service name first.
    let is_near = |alloc: &Allocation| text.contains(alloc.replica.service.service.as_str());
    for (at, known) in view.nodes() {
        for (id, alloc) in known.allocations.iter().filter(|(_, alloc)| is_near(alloc)) {
            let stands = view.is_up(*at);
            let says = !follow && stands && has_begun(alloc);
            let order = (says, alloc.phase.is_live() && stands, alloc.epoch, *at);
            if means(&alloc.replica) && best.is_none_or(|(so_far, _)| so_far < order) {
                best = Some((order, *id));
            }
        }
    }
    best.map(|((.., at), id)| (at, id))
}

/// True if an allocation may have output: it runs or has run, possibly before its last restart.
fn has_begun(alloc: &Allocation) -> bool {
    alloc.restarts > 0 || !matches!(alloc.phase, Phase::Pending | Phase::Starting)
}
