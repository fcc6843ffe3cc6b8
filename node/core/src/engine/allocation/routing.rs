//! Applies the routing of ports to the allocations of this node.

use alloc::boxed::Box;
use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Port, RoutePorts};
use dunlin_gossip::time::Instant;
use dunlin_placement::ports::{host_ports, routed_ports};

use crate::allocation::OwnAllocation;
use crate::contract::Outputs;
use crate::engine::Node;

impl Node {
    /// Marks the ports that this node routes for a pending allocation. Returns false if the allocation was given up,
    /// because the node has stopped routing a port that another replica of the service has too.
    pub(super) fn route_ports(&mut self, id: AllocId, now: Instant, out: &mut Outputs) -> bool {
        let Some(own) = self.owned.map.get(&id) else { return false };
        let Some(spec) = own.spec().filter(|spec| !spec.cluster_ports.is_empty()) else { return true };
        let routed = routed_ports(spec, &self.config.header);
        self.set_routed(id, routed, now);
        let Some(own) = self.owned.map.get(&id).filter(|_| self.config.header.ingress.is_none()) else { return true };
        let stays = |other: &&OwnAllocation| other.record.phase.is_live() && !other.is_of(&own.record.replica);
        if !self.owned.running_siblings(id, own).filter(stays).any(|other| own.needs_port_of(other)) {
            return true;
        }
        self.stop(id, "another replica has its port, and this node no longer opens cluster ports", now, out);
        false
    }

    /// Leaves the ports to the engine if the container has got no address. Returns false if the allocation must wait
    /// for an address: the engine cannot bind a floating address, or a port that another replica has.
    pub(super) fn bind_ports_if_outside(&mut self, id: AllocId, now: Instant) -> bool {
        let Some(own) = self.owned.map.get(&id) else { return false };
        if own.record.address.is_some() || own.record.routed.is_empty() {
            return true;
        }
        let can_bind = host_ports(&own.record).count() == own.record.ports.len()
            && self.owned.running_siblings(id, own).all(|other| own.common_ports(other).next().is_none());
        if can_bind {
            self.set_routed(id, Vec::new(), now);
        }
        can_bind
    }

    /// Publishes the agent's findings about the ports of an allocation's HTTP routes.
    pub(crate) fn set_route_ports(&mut self, id: AllocId, ports: Box<RoutePorts>, now: Instant) {
        if let Some(own) = self.owned.map.get_mut(&id).filter(|own| own.record.route_ports.as_ref() != Some(&ports)) {
            own.record.route_ports = Some(ports);
            self.on_own_changed(id, now, true);
        }
    }

    fn set_routed(&mut self, id: AllocId, routed: Vec<Port>, now: Instant) {
        if let Some(own) = self.owned.map.get_mut(&id).filter(|own| own.record.routed != routed) {
            own.record.routed = routed;
            self.on_own_changed(id, now, true);
        }
    }
}
