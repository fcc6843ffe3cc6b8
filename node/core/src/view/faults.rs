//! Answers which hosts have faults of their engine or disks.

use alloc::collections::BTreeSet;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{HostFault, HostFaults, ServiceKey};
use dunlin_gossip::time::Wall;

use super::View;

impl View {
    /// The nodes whose headers list a fault. Some may be down.
    #[must_use]
    pub const fn faulted(&self) -> &BTreeSet<NodeId> {
        &self.faulted
    }

    /// The faults in a node's header, whether or not the node is up.
    pub(crate) fn stated_faults(&self, node: NodeId) -> HostFaults {
        let header = self.nodes.get(&node).and_then(|known| known.stated());
        header.map(|header| header.faults.clone()).unwrap_or_default()
    }

    /// The faults that a node reports, and since when. Those of a down node are outdated, and left out.
    pub fn faults_of(&self, node: NodeId) -> impl Iterator<Item = (HostFault, Wall)> {
        let known = self.faulted.get(&node).and_then(|node| self.nodes.get(node));
        let header = known.filter(|known| self.is_up_state(known.state)).and_then(|known| known.stated());
        header.into_iter().flat_map(|header| header.faults.iter().map(|(fault, since)| (*fault, *since)))
    }

    /// The fault that keeps a node from starting replicas of a service.
    pub(crate) fn fault_for(&self, node: NodeId, service: &ServiceKey) -> Option<HostFault> {
        let affects = |fault: &HostFault| {
            self.services.get(service).is_some_and(|current| fault.affects(&current.service.spec.workload))
        };
        self.faults_of(node).map(|(fault, _)| fault).find(affects)
    }

    /// False if a node reports that its disk is full or hangs.
    pub(crate) fn can_store(&self, node: NodeId) -> bool {
        !self.faults_of(node).any(|(fault, _)| fault.affects_state())
    }
}
