//! Builds the part of the network's map that describes cluster ports and floating addresses.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Mode, NodeHeader, Port, Protocol, PublishScope, PublishedPort, Reach, Service, ServiceKey, ServiceSpec, is_public,
};
use dunlin_network::http::{HTTP, HTTPS, HttpMap};
use dunlin_network::{IngressMap, Publication, VXLAN_PORT};

use super::{first_hosts, floating, nat};
use crate::http::upstreams;
use crate::view::View;

/// dunlin's own DNS has this port at each host's pool address, so it is never forwarded.
pub(crate) const DNS_PORT: u16 = 53;

/// Builds the map for these services, which are the deployed ones and the removed ones that still run.
pub(super) fn build<'a>(view: &View, services: impl Iterator<Item = &'a ServiceKey> + Clone) -> IngressMap {
    let mut ranked: BTreeMap<Port, Vec<(u32, Publication)>> = BTreeMap::new();
    for key in services.clone() {
        for (port, publication) in publications(view, key) {
            ranked.entry(port).or_default().push(publication);
        }
    }
    let mut map = IngressMap { http: upstreams::build_map(view), ..IngressMap::default() };
    if let Some(proxy) = publish_proxy(&map.http) {
        for port in [HTTP, HTTPS] {
            // A service has rank 0 only if it had the port before the first route.
            ranked.entry(port).or_default().push((0, proxy.clone()));
        }
    }
    if !view.addressing().floating.is_empty() {
        add_forwarded_ports(view, &mut ranked);
    }
    for (port, mut publications) in ranked {
        // The sort is stable, so the service's name decides between equal ranks.
        publications.sort_by_key(|(rank, publication)| (publication.is_forwarded, *rank));
        map.ports.insert(port, publications.into_iter().map(|(_, publication)| publication).collect());
    }
    let headers = || view.nodes().iter().filter_map(|(node, known)| Some((*node, known.stated()?)));
    map.hosts.extend(headers().filter_map(|(node, header)| Some((node, header.ingress.clone()?))));
    map.filtered.extend(headers().flat_map(|(node, header)| header.filtered_ports.iter().map(move |it| (node, *it))));
    // A full list may lack some of the ports that its host restricts.
    for (node, _) in headers().filter(|(_, header)| header.filtered_ports.len() >= NodeHeader::MAX_FILTERED) {
        map.filtered.extend(map.ports.keys().map(|port| (node, *port)));
    }
    for (address, options) in &view.addressing().floating {
        map.floating.insert(*address, floating::may_own(view, *address, options).collect());
        map.behind_nat.extend(floating::candidate_behind_nat(view, *address, options).map(|_| *address));
    }
    nat::complete_map(view, &mut map);
    map.ownership = floating::ownership(view);
    map.bindings = list_own_bindings(view);
    map.private_bindings = list_private_bindings(view);
    if !map.ports.is_empty() {
        let own = headers().flat_map(|(node, header)| own_ports(header).map(move |port| (node, port)));
        let bound = own.chain(services.flat_map(|key| bound_ports(view, key)));
        map.bound = bound.filter(|(_, port)| map.ports.contains_key(port)).collect();
    }
    map
}

/// Adds the forwarded ports of all services. A replica gets clients only if its own revision forwards the port too.
fn add_forwarded_ports(view: &View, ranked: &mut BTreeMap<Port, Vec<(u32, Publication)>>) {
    for (key, current) in view.services() {
        let spec = &current.service.spec;
        for named in &spec.ports {
            let Some(port) = named.fixed().filter(|port| port.number != DNS_PORT) else { continue };
            let Some(forwarded) = spec.find_forwarded(port) else { continue };
            let publications = ranked.entry(port).or_default();
            // During an update, an earlier revision may still have it as a cluster port.
            if publications.iter().any(|(_, other)| other.service == *key) {
                continue;
            }

            let mut targets = BTreeMap::new();
            for (_, id, alloc) in view.of_service(key).filter(|(.., alloc)| alloc.holds_resources()) {
                if alloc.revision == current.revision
                    || view.at_revision(key, alloc.revision).is_some_and(|old| old.spec.find_forwarded(port).is_some())
                {
                    targets.extend(alloc.ports.iter().find(|it| it.port() == port).map(|it| (id, it.inner)));
                }
            }
            let publication = Publication {
                service: key.clone(),
                scope: PublishScope::Subnet,
                host_ips: spec.host_ips.of(&named.name).to_vec(),
                prefers_own_host: true,
                targets,
                is_http_proxy: false,
                is_forwarded: true,
                public_hosts: BTreeSet::new(),
            };
            publications.push((forwarded.rank, publication));
        }
    }
}

/// The HTTP proxy's use of its ports, while there are routes. A route with a public name asks for public addresses.
fn publish_proxy(http: &HttpMap) -> Option<Publication> {
    let is_public = http.routes.iter().map(|mapped| mapped.route.faces_internet()).max()?;
    Some(Publication {
        service: ServiceKey::parse("dunlin/http-proxy")?,
        scope: if is_public { PublishScope::Public } else { PublishScope::Private },
        host_ips: Vec::new(),
        prefers_own_host: false,
        targets: BTreeMap::new(),
        is_http_proxy: true,
        public_hosts: BTreeSet::new(),
        is_forwarded: false,
    })
}

/// The cluster ports of a service, each with its rank. A port that the revision in force has dropped stays open while a
/// replica of another revision has it.
fn publications(view: &View, key: &ServiceKey) -> BTreeMap<Port, (u32, Publication)> {
    let mut found = BTreeMap::new();
    let mut add = |service: &Service| {
        for (port, cluster, spec) in service.spec.each_cluster_port() {
            found.entry(port).or_insert_with(|| {
                let publication = Publication {
                    service: key.clone(),
                    scope: cluster.scope,
                    host_ips: service.spec.host_ips.of(&spec.name).to_vec(),
                    prefers_own_host: service.mode == Mode::Global,
                    targets: BTreeMap::new(),
                    is_http_proxy: false,
                    is_forwarded: false,
                    public_hosts: first_hosts::list_public_hosts(view, key),
                };
                (cluster.rank, publication)
            });
        }
    };
    let holding = || view.of_service(key).filter(|(_, _, alloc)| alloc.holds_resources());
    let routed = holding().filter(|(_, _, alloc)| !alloc.routed.is_empty());
    let revisions: BTreeSet<_> = routed.map(|(_, _, alloc)| alloc.revision).collect();
    if let Some(service) = view.network_spec(key) {
        add(service);
    }
    for service in revisions.into_iter().filter_map(|revision| view.at_revision(key, revision)) {
        add(&service);
    }
    if found.is_empty() {
        return found;
    }
    let mut serving = BTreeSet::new();
    for (_, id, alloc) in holding() {
        for port in alloc.ports.iter().filter(|port| port.reach == Reach::Cluster || alloc.is_routed(port)) {
            if let Some((_, publication)) = found.get_mut(&port.port()) {
                publication.targets.insert(id, port.inner);
                serving.insert((alloc.revision, port.port()));
            }
        }
    }
    let in_force = view.services().get(key);
    for (revision, port) in serving {
        let Some((_, publication)) = found.get_mut(&port) else { continue };
        match in_force {
            Some(current) if current.revision == revision => continue,
            Some(current) => narrow(publication, port, &current.service.spec),
            None => {}
        }
        if let Some(service) = view.at_revision(key, revision) {
            narrow(publication, port, &service.spec);
        }
    }
    found
}

/// Keeps a port from opening wider than `spec` asks, if that publishes it. While two revisions have a port, the stricter
/// one counts: the deploy that makes a port public may be the one that adds its password.
fn narrow(publication: &mut Publication, port: Port, spec: &ServiceSpec) {
    let named = spec.ports.iter().find(|it| it.protocol == port.protocol && it.published == Some(port.number));
    let Some(named) = named else { return };
    let own = spec.each_cluster_port().find(|(other, ..)| *other == port);
    publication.scope = publication.scope.min(own.as_ref().map(|(_, cluster, _)| cluster.scope).unwrap_or_default());
    let host_ips = spec.host_ips.of(&named.name);
    let is_wider = |ip: &IpAddr| (ip.is_unspecified() || is_public(*ip)) && !host_ips.contains(ip);
    let is_floating_only = own.is_some() && spec.host_ips.exclusive(&named.name).is_some();
    if publication.host_ips.iter().any(is_wider) || is_floating_only && publication.host_ips.is_empty() {
        publication.host_ips = host_ips.to_vec();
    }
}

/// The ports that a service's processes and engine bindings hold, with their nodes.
fn bound_ports<'a>(view: &'a View, key: &'a ServiceKey) -> impl Iterator<Item = (NodeId, Port)> + 'a {
    let holding = view.of_service(key).filter(|(_, _, alloc)| alloc.holds_resources());
    holding.flat_map(|(node, _, alloc)| {
        alloc.ports.iter().filter(|port| !alloc.is_routed(port)).map(move |port| (node, port.port()))
    })
}

/// The ports that the engine has bound for this node's containers in the service network, with their inner numbers.
fn list_own_bindings(view: &View) -> BTreeMap<Port, u16> {
    let mut bindings = BTreeMap::new();
    let own = view.nodes().get(&view.me()).into_iter().flat_map(|known| known.allocations.values());
    for alloc in own.filter(|alloc| alloc.holds_resources() && alloc.address.is_some()) {
        let bound = alloc.ports.iter().filter(|port| !alloc.is_routed(port));
        bindings.extend(bound.map(|port| (port.port(), port.inner)));
    }
    bindings
}

/// The ports that processes and the engine have bound for this node's replicas, and that must not admit the internet.
fn list_private_bindings(view: &View) -> BTreeSet<Port> {
    let own = view.nodes().get(&view.me()).into_iter().flat_map(|known| known.allocations.values());
    let moved = own.filter(|alloc| alloc.holds_resources() && !view.admits_internet(&alloc.replica.service, view.me()));
    let bound =
        moved.flat_map(|alloc| alloc.ports.iter().filter(|it| it.reach == Reach::Cluster && !alloc.is_routed(it)));
    bound.map(PublishedPort::port).collect()
}

/// The UDP ports of a node's agent, tunnel, relay and VXLAN device.
fn own_ports(header: &NodeHeader) -> impl Iterator<Item = Port> {
    let tunnel = header.network.iter().flat_map(|network| network.tunnel.port..=network.tunnel.port.saturating_add(1));
    let numbers = header.addresses.iter().map(core::net::SocketAddr::port).chain(tunnel).chain([VXLAN_PORT]);
    numbers.map(|number| Port { protocol: Protocol::Udp, number })
}
