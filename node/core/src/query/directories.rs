//! Decides how long a node keeps the working directory of a replica that runs as a process.

use dunlin_gossip::model::ReplicaKey;

use crate::engine::Node;

/// True if this node must keep the replica's working directory, although no process uses it at the moment.
///
/// A service's directory outlasts the gap between two allocations, such as a failed update before its rollback. It is
/// deleted when the replica is unwanted or is ready on another node. A job's directory is deleted when its slot ends.
#[must_use]
pub fn is_directory_needed(node: &Node, replica: &ReplicaKey) -> bool {
    let view = node.view();
    // A node that is still starting or that skips a record may not know all services.
    if !node.has_come_up() || view.left_out().next().is_some() {
        return true;
    }
    let Some(current) = view.wanted(replica) else { return false };
    let is_job = current.service.mode.job().is_some();
    let is_here =
        view.of_replica(replica).any(|(at, _, alloc)| at == view.me() && (alloc.holds_resources() || !is_job));
    let has_moved = view.of_replica(replica).any(|(at, _, alloc)| at != view.me() && alloc.ready && view.is_up(at));
    is_here || !(is_job || has_moved)
}
