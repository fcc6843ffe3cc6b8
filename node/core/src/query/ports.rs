//! Lists where an allocation's published ports listen and where they stay closed.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, PublishedPort, Reach};

use crate::forecast::ports::default_port;
use crate::network::nat::find_public_address;
use crate::view::View;

/// `address:port/protocol` of each port of an allocation that has started. Behind a cloud's NAT, the address is the
/// public one.
pub(super) fn endpoints(view: &View, node: NodeId, alloc: &Allocation) -> Vec<String> {
    let Some(endpoint) = &alloc.endpoint else { return Vec::new() };
    let service = view.at_revision(&alloc.replica.service, alloc.revision);
    let text = |port: &PublishedPort| {
        let named = service.as_ref().and_then(|service| service.spec.host_ips.of(&port.name).first());
        let address = match port.reach {
            Reach::Node => named.copied().unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            Reach::Cluster => endpoint.instance.unwrap_or(endpoint.node),
        };
        let address = find_public_address(view, node, address).unwrap_or(address);
        format!("{}/{}", SocketAddr::new(address, port.outer), port.protocol.as_str())
    };
    endpoint.ports.iter().map(text).collect()
}

/// The public addresses of an allocation's host on which its fixed ports stay closed.
pub(super) fn closed_addresses(view: &View, node: NodeId, alloc: &Allocation) -> Vec<String> {
    let header = view.nodes().get(&node).and_then(|known| known.header.as_deref());
    let closed = header.map_or(&[][..], |header| &header.host_addresses.closed);
    let service = || view.at_revision(&alloc.replica.service, alloc.revision);
    let is_routed = !alloc.routed.is_empty();
    if closed.is_empty()
        || !alloc.phase.is_live()
        || service().is_none_or(|s| default_port(&s.spec, is_routed).is_none())
    {
        return Vec::new();
    }
    closed.iter().map(ToString::to_string).collect()
}
