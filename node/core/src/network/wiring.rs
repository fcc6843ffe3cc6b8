//! Reads the facts that a node needs to connect an allocation to the network.

use core::net::Ipv4Addr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, NodeHeader};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{Record, RecordId};

use super::{Container, Namespace, Network};
use crate::allocation::OwnAllocation;
use crate::view::network::subnet_claims;

impl Network {
    /// Copies the subnets and port openings from the previous boot's header on disk into the new header.
    pub(crate) fn load(state: &State, me: NodeId, header: &mut NodeHeader) -> Self {
        let before = state.value(&RecordId::header(me)).and_then(Record::header);
        let mut network = Self::new(subnet_claims(before.map(|header| &**header)).to_vec());
        network.complete(header);
        if let Some(before) = before {
            header.port_openings.clone_from(&before.port_openings);
        }
        network
    }

    /// Adds this node's subnet claims to a header that the agent supplied.
    pub(crate) fn complete(&mut self, header: &mut NodeHeader) {
        match &mut header.network {
            Some(network) => network.subnets = self.claims().to_vec(),
            None => self.leave(),
        }
    }
}

impl OwnAllocation {
    pub(crate) fn namespace(&self) -> Option<Namespace<'_>> {
        self.spec().map(|spec| Namespace::of(&spec.workload))
    }

    pub(crate) fn container(&self) -> Container {
        let Allocation { phase, address, .. } = self.record;
        let runs = self.is_running() && !self.stop.is_interrupted();
        Container {
            attempt: self.attempt,
            phase,
            address,
            is_movable: runs && self.namespace() == Some(Namespace::Own),
        }
    }

    /// The address to pass to the driver. `None` for a container that shares another container's namespace, and so its
    /// address.
    pub(crate) fn start_address(&self) -> Option<Ipv4Addr> {
        self.record.address.filter(|_| self.namespace() == Some(Namespace::Own))
    }
}
