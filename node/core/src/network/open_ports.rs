//! Finds the addresses at which a service's ports are open. Listings, forecasts and problems all use it.
//!
//! The planner's own rules answer for cluster ports, with the listeners that the nodes report. Any other port is open
//! on the hosts of its replicas. One host costs a few lookups, so callers ask only for the hosts that they show.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Port, PortSpec, Protocol, PublishScope, PublishedPort, Reach, ServiceKey, ServiceSpec, is_public,
};
use dunlin_network::{NetworkMap, PortSurvey};

use super::{floating, map, nat};
use crate::view::View;
use crate::view::headers::header_of;
use crate::view::network::{listener, runs};

/// The parts of a view that all ports need.
pub(crate) struct OpenPorts<'a> {
    pub(crate) view: &'a View,
    /// `None` if the cluster has no service network, or nothing uses cluster ports.
    map: Option<NetworkMap>,
    /// The live owner of each floating address that has one.
    pub(crate) owners: BTreeMap<IpAddr, NodeId>,
}

impl<'a> OpenPorts<'a> {
    /// Builds the network's map, so the cost is linear in hosts and replicas.
    pub(crate) fn new(view: &'a View) -> Self {
        let has_ports = view.services().values().any(|current| !current.service.spec.cluster_ports.is_empty());
        let map = (has_ports || !view.addressing().floating.is_empty()).then(|| map::build(view)).flatten();
        let with_owner = |address: &IpAddr| Some((*address, *floating::owners(view, *address).first()?));
        Self { view, map, owners: view.addressing().floating.keys().filter_map(with_owner).collect() }
    }

    /// The nodes that could take a floating address from a lost owner. Drained nodes do so only if no other is left.
    pub(crate) fn successors(&self, address: IpAddr) -> Vec<NodeId> {
        let live = floating::live_candidates(self.map.as_ref(), address);
        let are_all_drained = live.iter().all(|candidate| candidate.is_drained);
        live.iter().filter(|candidate| are_all_drained || !candidate.is_drained).map(|it| it.node).collect()
    }

    /// True if some floating address is private.
    pub(crate) fn has_private_address(&self) -> bool {
        let Some(NetworkMap { ingress, .. }) = &self.map else { return false };
        ingress.floating.keys().any(|address| !ingress.faces_internet(*address))
    }

    /// True if a floating address is private, so that it carries forwarded ports.
    pub(crate) fn is_private(&self, address: IpAddr) -> bool {
        self.map.as_ref().is_some_and(|map| !map.ingress.faces_internet(address))
    }

    /// True if some service has a port at this floating address.
    pub(crate) fn has_port_at(&self, address: IpAddr) -> bool {
        let Some(NetworkMap { ingress, .. }) = &self.map else { return false };
        ingress.ports.values().any(|publications| ingress.holder_of_floating(address, publications).is_some())
    }

    /// The ports of a service's specification, in order.
    pub(crate) fn of<'s>(
        &'s self,
        key: &'s ServiceKey,
        spec: &'s ServiceSpec,
    ) -> impl Iterator<Item = ServicePort<'s>> {
        spec.ports.iter().map(move |port| ServicePort::new(self, key, spec, port))
    }
}

/// True if a service's containers run, and none of them has an address in the service network.
pub(crate) fn is_outside(view: &View, key: &ServiceKey) -> bool {
    let live = view.of_service(key).filter(|(node, ..)| view.is_up(*node)).map(|(.., alloc)| alloc);
    let mut running = live.filter(|alloc| runs(alloc)).peekable();
    running.peek().is_some() && running.all(|alloc| alloc.address.is_none())
}

/// One port of a service.
pub(crate) struct ServicePort<'a> {
    all: &'a OpenPorts<'a>,
    key: &'a ServiceKey,
    pub(crate) spec: &'a PortSpec,
    /// Set for a cluster port and for a forwarded port.
    survey: Option<PortSurvey<'a>>,
    pub(crate) is_forwarded: bool,
    /// True if no firewall can send clients to a replica, although some run.
    pub(crate) is_outside: bool,
    /// The live hosts whose replicas have the port, each with its bindings in the engine or of a process.
    pub(crate) hosts: BTreeMap<NodeId, BTreeSet<SocketAddr>>,
}

impl<'a> ServicePort<'a> {
    fn new(all: &'a OpenPorts<'a>, key: &'a ServiceKey, service: &ServiceSpec, spec: &'a PortSpec) -> Self {
        let view = all.view;
        let cluster = service.each_cluster_port().find(|(.., other)| other.name == spec.name);
        let forwarded = spec.fixed().filter(|port| service.find_forwarded(*port).is_some());
        let surveyed = cluster.map(|(port, ..)| port).or(forwarded);
        let survey = surveyed.zip(all.map.as_ref()).map(|(port, map)| PortSurvey::new(map, port));
        let mut hosts: BTreeMap<NodeId, BTreeSet<SocketAddr>> = BTreeMap::new();
        // An older revision may have another number under this name.
        let is_same = |port: &&PublishedPort| port.name == spec.name && spec.published.is_none_or(|n| n == port.outer);
        for (node, _, alloc) in
            view.of_service(key).filter(|(node, _, alloc)| alloc.phase.is_live() && view.is_up(*node))
        {
            let Some((port, header)) = alloc.ports.iter().find(is_same).zip(header_of(view, node)) else { continue };
            let bindings = hosts.entry(node).or_default();
            if !alloc.is_routed(port) {
                let named = service.host_ips.exclusive(&spec.name).and_then(<[IpAddr]>::first).copied();
                let address = match port.reach {
                    Reach::Node => named.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)),
                    Reach::Cluster => named.filter(|ip| header.has_address(*ip)).unwrap_or(header.service_address),
                };
                bindings.insert(SocketAddr::new(address, port.outer));
            }
        }
        let is_outside = if service.workload.is_on_host_network() {
            !hosts.is_empty() && hosts.keys().filter_map(|node| header_of(view, *node)).all(|it| it.network.is_none())
        } else {
            survey.is_some() && is_outside(view, key)
        };
        Self { all, key, spec, is_forwarded: forwarded.is_some(), is_outside, survey, hosts }
    }

    /// The port's number, if other nodes open it too.
    pub(crate) fn cluster_port(&self) -> Option<Port> {
        if self.survey.is_none() || self.is_forwarded { None } else { self.spec.fixed() }
    }

    /// The floating addresses at which this service has the port, whether or not they work.
    pub(crate) fn assigned_floating(&self) -> Vec<IpAddr> {
        let (Some(survey), Some(map)) = (&self.survey, &self.all.map) else { return Vec::new() };
        let holder = |address| map.ingress.holder_of_floating(address, survey.publications()).map(|it| &it.service);
        map.ingress.floating.keys().copied().filter(|address| holder(*address) == Some(self.key)).collect()
    }

    /// The floating addresses that have an owner and lead to the service.
    pub(crate) fn floating(&self) -> Vec<SocketAddr> {
        let Some(port) = self.spec.fixed().filter(|_| !self.is_outside) else { return Vec::new() };
        let owned = self.assigned_floating().into_iter().filter(|address| self.all.owners.contains_key(address));
        let open = owned.filter(|address| !self.yields_at(*address, port));
        open.map(|address| SocketAddr::new(address, port.number)).collect()
    }

    /// True if the port is forwarded, and some node that could own the address leaves it to another listener.
    fn yields_at(&self, address: IpAddr, port: Port) -> bool {
        let Some(survey) = &self.survey else { return false };
        self.is_forwarded
            && self.all.successors(address).into_iter().any(|node| {
                let mut taken = header_of(self.all.view, node).into_iter().flat_map(|header| &header.taken_ports);
                !survey.is_forwarded_to(node)
                    && (survey.is_bound_on(node) || taken.any(|it| it.port == port && listener(it).covers(address)))
            })
    }

    /// A live host's addresses at which the port is open, the most useful first. The public address of a cloud's NAT
    /// comes first, and loopback addresses come last.
    pub(crate) fn on_host(&self, node: NodeId) -> Vec<SocketAddr> {
        let Some(header) = header_of(self.all.view, node).filter(|_| self.all.view.is_up(node)) else {
            return Vec::new();
        };
        let mut open: Vec<SocketAddr> = self.hosts.get(&node).into_iter().flatten().copied().collect();
        if let Some((survey, port)) = self.survey.as_ref().zip(self.cluster_port()).filter(|_| !self.is_outside) {
            let taken = || header.taken_ports.iter().filter(|taken| taken.port == port);
            let mut addresses = survey.addresses(node, self.key);
            addresses.retain(|address| !taken().any(|taken| listener(taken).covers(*address)));
            open.extend(addresses.into_iter().map(|address| SocketAddr::new(address, port.number)));
        }
        open.sort_by_key(|at| (at.ip().is_loopback(), at.ip() != header.service_address, is_public(at.ip()), at.ip()));
        if self.is_private_only(node) {
            open.retain(|at| !is_public(at.ip()));
            return open;
        }

        let mapped = open.iter().find_map(|at| {
            let outside = nat::find_public_address(self.all.view, node, at.ip())?;
            Some(SocketAddr::new(outside, at.port()))
        });
        if let Some(mapped) = mapped
            && !open.contains(&mapped)
        {
            open.insert(0, mapped);
        }
        open
    }

    /// True if the port admits only clients with a private address on a host.
    pub(crate) fn is_private_only(&self, node: NodeId) -> bool {
        let view = self.all.view;
        if self.hosts.get(&node).is_some_and(|bindings| !bindings.is_empty()) {
            let has_firewall = header_of(view, node).is_some_and(|header| header.ingress.is_some());
            return has_firewall && !view.admits_internet(self.key, node);
        }
        self.survey.as_ref().is_some_and(|survey| survey.is_private_only(node))
    }

    /// The address at which the internet reaches the port on a host.
    pub(crate) fn find_public_on(&self, node: NodeId) -> Option<SocketAddr> {
        if !self.all.view.sites().is_entry(node) {
            return None;
        }
        self.on_host(node).into_iter().find(|at| is_public(at.ip()))
    }

    /// One address for each host on which the internet reaches the port. The hosts of its replicas come first.
    pub(crate) fn list_public(&self) -> impl Iterator<Item = SocketAddr> {
        let others = self.all.view.sites().entries().keys().filter(|node| !self.hosts.contains_key(*node));
        self.hosts.keys().chain(others).filter_map(|node| self.find_public_on(*node))
    }

    /// The best address for a client of node `me`: a floating one, else a public one, else that node's, else a
    /// replica's host's.
    pub(crate) fn best(&self, me: NodeId) -> Option<SocketAddr> {
        if let Some(floating) = self.floating().first() {
            return Some(*floating);
        }
        if let Some(public) = self.find_public_on(me).or_else(|| self.list_public().next()) {
            return Some(public);
        }
        let nodes = [me].into_iter().chain(self.hosts.keys().copied());
        let mut firsts = nodes.filter_map(|node| self.on_host(node).first().copied());
        firsts.clone().find(|at| !at.ip().is_loopback()).or_else(|| firsts.next())
    }

    /// A replica's host whose own firewall keeps this cluster port closed on the other nodes.
    pub(crate) fn find_filtering_host(&self) -> Option<NodeId> {
        let survey = self.survey.as_ref()?;
        let publication = survey.publications().iter().find(|it| it.service == *self.key)?;
        let filtering = self.hosts.keys().copied().find(|node| survey.is_filtered_on(*node))?;
        (publication.scope == PublishScope::Subnet).then_some(filtering)
    }

    /// The service that has this cluster port on the nodes without a replica, if that is another one.
    pub(crate) fn outranked_by(&self) -> Option<&ServiceKey> {
        let mut on_hosts = self.survey.as_ref()?.publications().iter().filter(|it| !it.is_floating_only());
        let first = on_hosts.next()?;
        on_hosts.any(|it| it.service == *self.key).then_some(&first.service)
    }

    /// Formats an address of this port. It has a scheme only if the port's name or one of its numbers implies one.
    pub(crate) fn url(&self, at: SocketAddr) -> String {
        let has_number = |numbers: [u16; 2]| numbers.iter().any(|n| *n == at.port() || Some(*n) == self.spec.target);
        let is_named = |name: &str| self.spec.name.eq_ignore_ascii_case(name);
        let (scheme, default_port) = match self.spec.protocol {
            Protocol::Udp => return format!("{at}/udp"),
            Protocol::Tcp if is_named("https") || has_number([443, 8443]) => ("https", 443),
            Protocol::Tcp if is_named("http") || has_number([80, 8080]) => ("http", 80),
            Protocol::Tcp => return at.to_string(),
        };
        match at.ip() {
            IpAddr::V4(address) if at.port() == default_port => format!("{scheme}://{address}"),
            IpAddr::V6(address) if at.port() == default_port => format!("{scheme}://[{address}]"),
            IpAddr::V4(_) | IpAddr::V6(_) => format!("{scheme}://{at}"),
        }
    }
}
