//! Decides before each start which ports of an allocation the firewall routes, and which Docker binds.

use alloc::boxed::Box;
use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Port, PublishedPort, Reach, RoutePorts};
use dunlin_placement::ports::{host_ports, routed_ports};

use super::{Call, OwnAllocation, OwnAllocations, Urgency};
use crate::contract::RoutedPort;

impl OwnAllocation {
    /// The host ports that both allocations hold.
    pub(super) fn common_ports<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = Port> + 'a {
        let common = host_ports(&self.record).filter(|port| host_ports(&other.record).any(|held| held == *port));
        common.map(|(protocol, number)| Port { protocol, number })
    }

    fn is_sibling_of(&self, other: &Self) -> bool {
        self.record.replica.service == other.record.replica.service
    }

    /// True if this allocation cannot start while the other one runs.
    pub(super) fn needs_port_of(&self, other: &Self) -> bool {
        self.common_ports(other).any(|port| !self.is_sibling_of(other) || !self.record.routed.contains(&port))
    }
}

impl OwnAllocations {
    /// The other allocations of the same service that may be running.
    pub(super) fn running_siblings<'a>(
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

    /// Marks the ports that this node routes for a pending allocation. Returns false if the allocation was given up,
    /// because the node has stopped routing a port that another replica of the service has too.
    pub(super) fn route_ports(&mut self, call: &mut Call<'_>, id: AllocId) -> bool {
        let Some(own) = self.map.get(&id) else { return false };
        let Some(spec) = own.spec().filter(|spec| !spec.cluster_ports.is_empty()) else { return true };
        let routed = routed_ports(spec, &call.config.header);
        self.set_routed(call, id, routed);
        let Some(own) = self.map.get(&id).filter(|_| call.config.header.ingress.is_none()) else { return true };
        let stays = |other: &&OwnAllocation| other.record.phase.is_live() && !other.is_of(&own.record.replica);
        if !self.running_siblings(id, own).filter(stays).any(|other| own.needs_port_of(other)) {
            return true;
        }
        self.give_up(call, id, "another replica has its port, and this node no longer opens cluster ports");
        false
    }

    /// Leaves the ports to the engine if the container has got no address. Returns false if the allocation must wait
    /// for an address: the engine cannot bind a floating address, or a port that another replica has.
    pub(super) fn bind_ports_if_outside(&mut self, call: &mut Call<'_>, id: AllocId) -> bool {
        let Some(own) = self.map.get(&id) else { return false };
        if own.record.address.is_some() || own.record.routed.is_empty() {
            return true;
        }
        let can_bind = host_ports(&own.record).count() == own.record.ports.len()
            && self.running_siblings(id, own).all(|other| own.common_ports(other).next().is_none());
        if can_bind {
            self.set_routed(call, id, Vec::new());
        }
        can_bind
    }

    /// Publishes the agent's findings about the ports of an allocation's HTTP routes.
    pub(crate) fn set_route_ports(&mut self, call: &mut Call<'_>, id: AllocId, ports: Box<RoutePorts>) {
        if let Some(own) = self.map.get_mut(&id).filter(|own| own.record.route_ports.as_ref() != Some(&ports)) {
            own.record.route_ports = Some(ports);
            self.publish(call, id, Urgency::Now);
        }
    }

    fn set_routed(&mut self, call: &mut Call<'_>, id: AllocId, routed: Vec<Port>) {
        if let Some(own) = self.map.get_mut(&id).filter(|own| own.record.routed != routed) {
            own.record.routed = routed;
            self.publish(call, id, Urgency::Now);
        }
    }
}
