//! Remembers which services have had ports open at an entry's public address, and finds those that have closed.
//!
//! A plain port is public only on the host of its replica, so it closes when that replica moves. Each entry lists such
//! services in its header, and every node derives the same closures from those lists. Nothing here builds the network's
//! map, because an entry checks its list after every change.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, NodeHeader, Port, PortOpening, PublishScope, Reach, ServiceKey};

use super::nat::find_public_address;
use crate::view::View;
use crate::view::headers::header_of;

/// Ports of a service that have closed at an entry's public address, because its replicas run elsewhere now.
#[derive(Debug)]
pub(crate) struct Closure {
    pub(crate) entry: NodeId,
    pub(crate) address: IpAddr,
    pub(crate) ports: Vec<Port>,
    /// The live hosts of the service's replicas.
    pub(crate) hosts: BTreeSet<NodeId>,
}

/// The list for this node's `header`, if that has to change. The cost is linear in the node's own allocations.
pub(crate) fn revise(view: &View, header: &NodeHeader) -> Option<Vec<PortOpening>> {
    let address = find_public_address(view, view.me(), header.service_address);
    if address.is_none() && header.port_openings.is_empty() {
        return None;
    }

    let mut openings: BTreeMap<&ServiceKey, PortOpening> = BTreeMap::new();
    for opening in &header.port_openings {
        if is_current(view, opening) && !list_ports(view, &opening.service, header).is_empty() {
            openings.insert(&opening.service, opening.clone());
        }
    }

    if let Some(address) = address {
        let own = view.nodes().get(&view.me()).into_iter().flat_map(|known| known.allocations.values());
        // A stopping replica counts, because a deploy must not accept a closure that it is about to cause.
        for alloc in own.filter(|alloc| alloc.ready_once && alloc.holds_resources()) {
            let service = &alloc.replica.service;
            let Some((_, manifest)) = view.stacks().get(&service.stack) else { continue };
            if view.admits_internet(service, view.me()) && has_any_port(alloc, &list_ports(view, service, header)) {
                let opening = PortOpening { service: service.clone(), address, deployed: manifest.deployed };
                openings.insert(service, opening);
            }
        }
    }

    let revised: Vec<PortOpening> = openings.into_values().take(PortOpening::MAX).collect();
    (revised != header.port_openings).then_some(revised)
}

/// The closures of one service. It has none while no replica has a host, which other problems report.
pub(crate) fn find_closures(view: &View, service: &ServiceKey) -> Vec<Closure> {
    if view.sites().entries().is_empty() && view.sites().is_empty() {
        return Vec::new();
    }
    let live = view.of_service(service).filter(|(node, _, alloc)| alloc.phase.is_live() && view.is_up(*node));
    let hosts: BTreeSet<NodeId> = live.filter(|(.., alloc)| !alloc.ports.is_empty()).map(|(node, ..)| node).collect();
    if hosts.is_empty() {
        return Vec::new();
    }
    let is_public_elsewhere = hosts.iter().any(|node| {
        header_of(view, *node).is_some_and(|header| find_public_address(view, *node, header.service_address).is_some())
    });

    let mut closures = Vec::new();
    for (entry, known) in view.nodes() {
        let Some(header) = known.stated() else { continue };
        let Some(opening) = header.port_openings.iter().find(|opening| opening.service == *service) else { continue };
        // The address of an entry that is down leads nowhere, so another public address is the best possible outcome.
        let is_served = if view.is_up(*entry) { hosts.contains(entry) } else { is_public_elsewhere };
        let ports = list_ports(view, service, header);
        if !is_served && is_current(view, opening) && !ports.is_empty() {
            closures.push(Closure { entry: *entry, address: opening.address, ports, hosts: hosts.clone() });
        }
    }
    closures
}

/// True if the service's stack exists, and has had no deploy since the ports were last open.
fn is_current(view: &View, opening: &PortOpening) -> bool {
    view.stacks().get(&opening.service.stack).is_some_and(|(_, manifest)| manifest.deployed <= opening.deployed)
}

/// The fixed ports of a service that are open at a node's own address only while a replica runs there.
fn list_ports(view: &View, service: &ServiceKey, header: &NodeHeader) -> Vec<Port> {
    let Some(current) = view.services().get(service) else { return Vec::new() };
    if current.service.mode.job().is_some() {
        return Vec::new();
    }

    let spec = &current.service.spec;
    let mut ports = Vec::new();
    for (index, named) in spec.ports.iter().enumerate() {
        let Some(port) = named.fixed() else { continue };
        let is_at_own_address = !spec.is_local_port(index) && spec.host_ips.covers(&named.name, header.service_address);
        let is_open_everywhere = header.ingress.is_some()
            && spec
                .each_cluster_port()
                .any(|(other, cluster, _)| other == port && cluster.scope == PublishScope::Public);
        if is_at_own_address && !is_open_everywhere {
            ports.push(port);
        }
    }
    ports
}

/// True if other hosts reach one of these ports of an allocation.
fn has_any_port(alloc: &Allocation, ports: &[Port]) -> bool {
    alloc.ports.iter().any(|port| port.reach == Reach::Cluster && ports.contains(&port.port()))
}
