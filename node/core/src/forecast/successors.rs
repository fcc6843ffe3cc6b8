//! Writes predicted moves into a view, for the parts of a forecast that look at the cluster after them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, ReplicaKey};

use super::Move;
use crate::text::{node_name, replica_text};
use crate::view::View;
use crate::view::headers::{header_of, live_headers};

/// Removes the allocations of the preempted replicas.
pub(super) fn end_preempted(after: &mut View, preempted: &[ReplicaKey]) {
    let all = preempted.iter().flat_map(|replica| after.of_replica(replica));
    let ended: Vec<(NodeId, AllocId)> = all.map(|(node, id, _)| (node, id)).collect();
    for (node, id) in ended {
        after.set_allocation(node, id, None);
    }
}

/// Gives each moved replica an allocation on its new node.
pub(super) fn add_successors(view: &View, after: &mut View, moves: &[Move]) {
    let nodes: BTreeMap<String, NodeId> = live_headers(after).map(|(node, _)| (node_name(after, node), node)).collect();
    let targets: BTreeMap<&str, NodeId> =
        moves.iter().filter_map(|change| Some((change.replica.as_str(), *nodes.get(&change.to)?))).collect();
    let moved: BTreeSet<&str> = targets.keys().filter_map(|replica| Some(replica.rsplit_once('.')?.0)).collect();
    for (key, current) in view.services().iter().filter(|(key, _)| moved.contains(key.to_string().as_str())) {
        for (_, _, alloc) in view.of_service(key).filter(|(_, _, alloc)| alloc.phase.is_live()) {
            let Some(to) = targets.get(replica_text(view, &alloc.replica).as_str()).copied() else { continue };
            let has_ingress = header_of(after, to).is_some_and(|header| header.ingress.is_some());
            let routed = current.service.spec.each_cluster_port().filter(|_| has_ingress).map(|(port, ..)| port);
            let successor = Allocation { routed: routed.collect(), ..alloc.clone() };
            after.set_allocation(to, AllocId::of(&alloc.replica, alloc.epoch, to), Some(Arc::new(successor)));
        }
    }
}
