//! Decides which nodes have been down for so long that the cluster forgets them.
//!
//! Each node counts how long another node has been down while it was running itself. It reports the nodes that were
//! down for the whole term (`Timing::forget`). A node is forgotten once more than half of the roster reports it. So
//! neither a switched-off cluster, where no node is counting, nor a minority partition forgets any node.
//!
//! The engine does the counting. This module only evaluates the counts.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::State;
use crate::id::NodeId;
use crate::time::Duration;
use crate::wire::{Kind, Record, RecordId};

/// The payload of a node's away record.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AwayReport {
    /// The nodes that are down, in order, each with a lower bound of its downtime in seconds of the author's running
    /// time.
    pub nodes: Vec<(NodeId, u64)>,
}

impl State {
    /// The downtimes that a node last reported.
    pub(crate) fn away(&self, node: NodeId) -> AwayReport {
        self.value(&RecordId::away(node)).and_then(Record::read_as).unwrap_or_default()
    }

    /// The nodes that more than half of the roster has seen down for at least `term`, in order.
    #[must_use]
    pub fn overdue(&self, term: Duration) -> Vec<NodeId> {
        // Usually no node is missing.
        if self.of_kind(Kind::AWAY).next().is_none() {
            return Vec::new();
        }
        let roster: Vec<NodeId> = self.rostered().collect();
        let mut missed: BTreeMap<NodeId, usize> = BTreeMap::new();
        for observer in &roster {
            let long = self.away(*observer).nodes.into_iter().filter(|(_, seconds)| *seconds >= term.as_secs());
            long.for_each(|(node, _)| *missed.entry(node).or_default() += 1);
        }
        let is_overdue = |node: &NodeId| missed.get(node).is_some_and(|by| by * 2 > roster.len());
        roster.iter().copied().filter(is_overdue).collect()
    }
}
