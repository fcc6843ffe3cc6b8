//! Decides which ports a replica holds on its node, and which replicas can hold the same port.
//!
//! A node that opens cluster ports *routes* them: its firewall serves the port, and the engine does not bind it. A
//! replica with a routed port therefore fits beside other replicas of its service. Two services never hold one port of
//! a node. A port that names only floating addresses is no port of the node at all.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use dunlin_gossip::model::{
    Allocation, Constraint, ConstraintOp, NodeHeader, Port, PortSpec, Protocol, Reach, ServiceKey, ServiceSpec,
};

/// A port on the host.
pub type HostPort = (Protocol, u16);

/// The node attribute that is `true` on a node that opens cluster ports.
pub(super) const CLUSTER_PORTS: &str = "node.cluster_ports";

/// The constraint that a node opens cluster ports.
#[must_use]
pub fn cluster_ports_constraint() -> Constraint {
    Constraint { attribute: CLUSTER_PORTS.into(), op: ConstraintOp::Equal, value: "true".into() }
}

/// True if the port with this index is a cluster port.
#[must_use]
pub fn is_cluster_port(spec: &ServiceSpec, index: usize) -> bool {
    u32::try_from(index).is_ok_and(|index| spec.cluster_ports.binary_search_by_key(&index, |it| it.port).is_ok())
}

/// True if the port with this index is open only at floating addresses.
#[must_use]
pub fn is_floating_only(spec: &ServiceSpec, index: usize) -> bool {
    spec.ports.get(index).is_some_and(|port| spec.host_ips.exclusive(&port.name).is_some())
        && is_cluster_port(spec, index)
}

/// The index of the first fixed port that no two replicas on a node can have, even if the node opens cluster ports.
#[must_use]
pub fn find_exclusive_port(spec: &ServiceSpec) -> Option<usize> {
    let is_exclusive = |(index, port): (usize, &PortSpec)| port.published.is_some() && !is_cluster_port(spec, index);
    spec.ports.iter().enumerate().position(is_exclusive)
}

/// The ports of a specification that a node routes. The engine can never bind a port at a floating address.
#[must_use]
pub fn routed_ports(spec: &ServiceSpec, header: &NodeHeader) -> Vec<Port> {
    let is_routed = |port: &PortSpec| header.ingress.is_some() || spec.host_ips.exclusive(&port.name).is_some();
    spec.each_cluster_port().filter(|(_, _, port)| is_routed(port)).map(|(port, ..)| port).collect()
}

/// The fixed ports that a replica holds on its node, each with its index.
pub fn fixed_ports(spec: &ServiceSpec) -> impl Iterator<Item = (usize, HostPort)> {
    let fixed = spec.ports.iter().enumerate().filter_map(|(at, port)| Some((at, (port.protocol, port.published?))));
    fixed.filter(|(index, _)| !is_floating_only(spec, *index))
}

/// The ports that an allocation holds on its node. A routed port that other nodes do not reach there is a port of
/// floating addresses.
pub fn host_ports(alloc: &Allocation) -> impl Iterator<Item = HostPort> {
    let held = alloc.ports.iter().filter(|port| port.reach == Reach::Cluster || !alloc.is_routed(port));
    held.map(|port| (port.protocol, port.outer))
}

/// The ports that the replicas on one node hold.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HeldPorts {
    /// One entry for each replica and port, sorted by port.
    entries: Vec<(HostPort, ServiceKey)>,
}

impl HeldPorts {
    /// The ports of an empty node.
    #[must_use]
    pub fn none() -> &'static Self {
        static NONE: HeldPorts = HeldPorts { entries: Vec::new() };
        &NONE
    }

    /// The ports of these allocations.
    pub fn of<'a>(allocations: impl IntoIterator<Item = &'a Allocation>) -> Self {
        let mut held = Self::default();
        for alloc in allocations {
            held.add(&alloc.replica.service, host_ports(alloc));
        }
        held
    }

    /// Adds the ports of one replica.
    pub fn add(&mut self, service: &ServiceKey, ports: impl IntoIterator<Item = HostPort>) {
        for port in ports {
            let at = self.entries.partition_point(|(held, _)| *held <= port);
            self.entries.insert(at, (port, service.clone()));
        }
    }

    /// Removes the ports of one replica. Other replicas of its service may still hold them.
    pub(super) fn remove(&mut self, service: &ServiceKey, ports: &[HostPort]) {
        for port in ports {
            if let Some(at) = self.entries.iter().position(|(held, holder)| held == port && holder == service) {
                self.entries.remove(at);
            }
        }
    }

    fn entries_in(&self, protocol: Protocol, numbers: RangeInclusive<u16>) -> &[(HostPort, ServiceKey)] {
        let first = self.entries.partition_point(|(port, _)| *port < (protocol, *numbers.start()));
        let end = self.entries.partition_point(|(port, _)| *port <= (protocol, *numbers.end()));
        self.entries.get(first..end).unwrap_or_default()
    }

    /// True if any replica holds this port.
    #[must_use]
    pub fn contains(&self, (protocol, number): HostPort) -> bool {
        !self.entries_in(protocol, number..=number).is_empty()
    }

    /// The number of held ports in a range.
    pub(super) fn count_in(&self, protocol: Protocol, numbers: RangeInclusive<u16>) -> usize {
        self.entries_in(protocol, numbers).chunk_by(|one, next| one.0 == next.0).count()
    }

    /// The first fixed port that a new replica cannot get on the node with this header.
    ///
    /// A routed port also fits beside a binding of its own service. So the first revision with cluster ports can start
    /// before its predecessor stops.
    #[must_use]
    pub fn find_conflict(&self, service: &ServiceKey, spec: &ServiceSpec, header: &NodeHeader) -> Option<u16> {
        fixed_ports(spec).find_map(|(index, (protocol, number))| {
            let can_share = |holder| holder == service && header.ingress.is_some() && is_cluster_port(spec, index);
            let holders = self.entries_in(protocol, number..=number);
            holders.iter().any(|(_, holder)| !can_share(holder)).then_some(number)
        })
    }
}
