//! Keeps the replicas of a public application on the entries that run them.
//!
//! A home that loses its uplink starts duplicates of a rented server's replicas. These have the higher epochs, so they
//! would replace the server's once the home is back, and its next outage would take the application down.

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Prefer, ReplicaKey};

use super::rules::ClaimView;
use super::scheduler::Scheduler;
use crate::snapshot::Snapshot;
use crate::view::View;

/// True if a replica belongs to a public application, and the internet reaches `node` but not `other`.
pub(super) fn is_better_placed(view: &View, replica: &ReplicaKey, node: NodeId, other: NodeId) -> bool {
    view.sites().is_entry(node) && !view.sites().is_entry(other) && view.is_public_at(&replica.service.stack, node)
}

/// Whether `mine` yields to `other` because only one of them is on an entry. None if the usual rules decide.
///
/// The entry never yields. The other node waits until `is_other_ready`, because an entry that has rebooted does not
/// serve yet.
pub(super) fn decide_by_entry(
    view: &View,
    replica: &ReplicaKey,
    mine: &ClaimView,
    other: &ClaimView,
    is_other_ready: bool,
    prefer: Prefer,
) -> Option<bool> {
    if prefer != Prefer::Ready || mine.ready_once != other.ready_once {
        return None;
    }
    let yields = is_better_placed(view, replica, other.node, mine.node);
    if !yields && !is_better_placed(view, replica, mine.node, other.node) {
        return None;
    }
    Some(yields && is_other_ready)
}

impl Scheduler {
    /// Marks the own replicas that have several claims. Call it when the entries or the public services may
    /// have changed: two owners that have judged by different records may both have stayed.
    pub(crate) fn mark_duplicates(&mut self, cluster: Snapshot<'_>) {
        if !cluster.view.sites().entries().is_empty() {
            self.mark_own(cluster.owned, |replica| cluster.view.of_replica(replica).nth(1).is_some());
        }
    }
}
