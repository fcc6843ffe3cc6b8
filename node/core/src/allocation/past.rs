//! The allocations that this node saw end most recently, so that people can still find their output.
//!
//! The list is in memory only. A new claim reads from it whether its replica is a [server](super::server).

use alloc::collections::VecDeque;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, Epoch, ReplicaKey, RevisionId};

/// How many allocations are remembered. Each node keeps the logs of 64.
const CAPACITY: usize = 512;

/// An allocation whose claim has ended.
#[derive(Clone, Debug)]
pub(crate) struct PastAllocation {
    pub(crate) node: NodeId,
    pub(crate) replica: ReplicaKey,
    pub(crate) revision: RevisionId,
    pub(crate) epoch: Epoch,
    pub(crate) restarts: u32,
    pub(crate) has_listened: bool,
}

impl PastAllocation {
    pub(crate) fn new(node: NodeId, alloc: &Allocation) -> Self {
        let Allocation { revision, epoch, restarts, has_listened, .. } = *alloc;
        Self { node, replica: alloc.replica.clone(), revision, epoch, restarts, has_listened }
    }

    pub(crate) fn id(&self) -> AllocId {
        AllocId::of(&self.replica, self.epoch, self.node)
    }
}

/// Past allocations, the oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Past(VecDeque<PastAllocation>);

impl Past {
    /// Remembers an allocation by its last record, unless it never ran.
    pub(crate) fn record(&mut self, node: NodeId, alloc: &Allocation) {
        if alloc.endpoint.is_none() {
            return;
        }
        if self.0.len() == CAPACITY {
            self.0.pop_front();
        }
        self.0.push_back(PastAllocation::new(node, alloc));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &PastAllocation> {
        self.0.iter()
    }
}
