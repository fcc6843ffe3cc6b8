//! Decides before each start which ports of an allocation the firewall routes, and which the engine binds.

use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Port, PublishedPort, Reach};
use dunlin_placement::ports::host_ports;

use super::{OwnAllocation, OwnAllocations};
use crate::contract::RoutedPort;

impl OwnAllocation {
    /// The host ports that both allocations hold.
    pub(crate) fn common_ports<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = Port> + 'a {
        let common = host_ports(&self.record).filter(|port| host_ports(&other.record).any(|held| held == *port));
        common.map(|(protocol, number)| Port { protocol, number })
    }

    fn is_sibling_of(&self, other: &Self) -> bool {
        self.record.replica.service == other.record.replica.service
    }

    /// True if this allocation cannot start while the other one runs.
    pub(crate) fn needs_port_of(&self, other: &Self) -> bool {
        self.common_ports(other).any(|port| !self.is_sibling_of(other) || !self.record.routed.contains(&port))
    }
}

impl OwnAllocations {
    /// The other allocations of the same service that may be running.
    pub(crate) fn running_siblings<'a>(
        &'a self,
        id: AllocId,
        own: &'a OwnAllocation,
    ) -> impl Iterator<Item = &'a OwnAllocation> {
        let others = self.map.iter().filter(move |(other, _)| **other != id).map(|(_, other)| other);
        others.filter(|other| other.may_run() && own.is_sibling_of(other))
    }

    /// The routed ports of an allocation, for its driver.
    pub(crate) fn routed_for_start(&self, id: AllocId, own: &OwnAllocation) -> Vec<RoutedPort> {
        let is_bound_by_sibling = |port: &PublishedPort| {
            self.running_siblings(id, own).any(|other| {
                other.record.ports.iter().any(|held| held.port() == port.port()) && !other.record.is_routed(port)
            })
        };
        let routed = own.record.ports.iter().filter(|port| own.record.is_routed(port));
        routed
            .map(|port| RoutedPort {
                port: port.port(),
                must_be_free: port.reach == Reach::Cluster && !is_bound_by_sibling(port),
            })
            .collect()
    }
}
