//! Relates a host's own addresses to the public address at which the internet reaches it.

use core::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::is_public;
use dunlin_network::{IngressMap, is_behind_nat, list_mapped_addresses};

use crate::view::View;
use crate::view::headers::header_of;

/// True for an entry that advertises a private address, and has its public one on no interface.
pub(super) fn is_nat_entry(view: &View, node: NodeId) -> bool {
    let Some(outside) = view.sites().entries().get(&node) else { return false };
    let Some(header) = header_of(view, node) else { return false };
    header.advertised_public_address().is_none()
        && header.ingress.as_ref().is_some_and(|host| is_behind_nat(*outside, host))
}

/// The public address that leads to this address of an entry: the address itself, or that of a cloud's NAT.
pub(crate) fn find_public_address(view: &View, node: NodeId, own: IpAddr) -> Option<IpAddr> {
    let outside = *view.sites().entries().get(&node)?;
    if is_public(own) {
        return Some(own);
    }

    let header = header_of(view, node)?;
    let is_mapped = match &header.ingress {
        Some(host) => is_behind_nat(outside, host) && list_mapped_addresses(host).any(|address| address == own),
        // A node outside the service network does not describe its interfaces.
        None => own == header.service_address && !header.public_addresses.on_card.contains(&outside),
    };
    (is_mapped && own.is_ipv4() == outside.is_ipv4()).then_some(outside)
}

/// True for an entry whose plain ports are known to face the internet. A stated address is no proof, because a router
/// may forward only the proxy's ports. Neither is a public card on which `--publish-on` opens nothing.
pub(super) fn has_public_ports(view: &View, node: NodeId) -> bool {
    if !view.sites().is_entry(node) || view.sites().is_stated_entry(node) {
        return false;
    }
    let Some(header) = header_of(view, node) else { return false };
    let mut interfaces = header.ingress.iter().flat_map(|host| &host.addresses);
    let is_seen_behind_nat = header.exposure.is_reached
        && header.exposure.outside.is_some_and(|outside| !header.public_addresses.on_card.contains(&outside));
    is_public(header.service_address)
        || is_seen_behind_nat
        || interfaces.any(|interface| interface.is_published && is_public(interface.address))
}

/// Adds the entries behind NAT and the sites to a map that has its ports and floating addresses.
pub(super) fn complete_map(view: &View, map: &mut IngressMap) {
    for (node, site) in view.sites().iter() {
        // Each public address is a site of its own, although two of them can share a subnet.
        if header_of(view, node).is_some_and(|header| header.advertised_public_address().is_none()) {
            map.sites.insert(node, site.0);
        }
    }
    map.nat_entries.extend(view.sites().entries().keys().copied().filter(|node| is_nat_entry(view, *node)));

    for (address, options) in &view.addressing().floating {
        let has_entry = map.floating.get(address).is_some_and(|nodes| !nodes.is_disjoint(&map.nat_entries));
        if options.is_routed && has_entry {
            map.nat_floating.insert(*address);
        }
    }
}
