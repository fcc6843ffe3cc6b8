//! Decides at which addresses a host opens each cluster port, and which replicas get its clients.
//!
//! `docs/src/design/ingress.md` has the rules and their reasons.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4};

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hash::mix;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, InterfaceAddress, NodeIngress, Port, Protocol, PublishScope, ServiceKey, is_public, is_shared,
};
use ipnet::Ipv4Net;

use crate::floating::Ownership;
use crate::http::{self, HttpMap};
use crate::map::{Host, Location, NetworkMap, Readiness, Replica, Service};

/// The UDP port of every host's VXLAN device. Its packets travel inside the tunnel.
pub const VXLAN_PORT: u16 = 7403;
/// The addresses of `localhost`, and the one that Debian gives the host's own name.
const LOOPBACK: [IpAddr; 3] =
    [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1)), IpAddr::V6(Ipv6Addr::LOCALHOST)];
/// A host whose SSH server is down for a moment must not lead its operator into a container.
const SSH: Port = Port { protocol: Protocol::Tcp, number: 22 };

/// The cluster ports and floating addresses, as one node knows them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct IngressMap {
    /// The hosts that open cluster ports.
    pub hosts: BTreeMap<NodeId, NodeIngress>,
    /// The floating addresses, each with the nodes that translate it: those that could own it, drained or not.
    pub floating: BTreeMap<IpAddr, BTreeSet<NodeId>>,
    /// The routed addresses that a node behind a cloud's NAT may own. They count as public.
    pub behind_nat: BTreeSet<IpAddr>,
    /// The hosts that advertise a private address, and that the internet reaches through a cloud's NAT.
    pub nat_entries: BTreeSet<NodeId>,
    /// The routed addresses that one of `nat_entries` may own.
    pub nat_floating: BTreeSet<IpAddr>,
    /// The site of each host that advertises a private address, if that is known.
    pub sites: BTreeMap<NodeId, IpAddr>,
    /// The facts that decide which of those nodes owns each floating address.
    pub ownership: Ownership,
    /// The services that publish each cluster port. The first has the lowest rank.
    pub ports: BTreeMap<Port, Vec<Publication>>,
    /// The numbers of `ports` that a host has given to its agent, to a process or to a binding in the engine.
    pub bound: BTreeSet<(NodeId, Port)>,
    /// The ports that a host's own firewall restricts.
    pub filtered: BTreeSet<(NodeId, Port)>,
    /// The ports that the engine has bound for this node's containers, each with the number inside its container.
    pub bindings: BTreeMap<Port, u16>,
    /// The bound ports of this node's replicas that admit only clients with a private address.
    pub private_bindings: BTreeSet<Port>,
    /// The HTTP routes. While there are any, the proxy publishes ports 80 and 443.
    pub http: HttpMap,
}

impl IngressMap {
    /// True if clients on the internet may reach a floating address.
    #[must_use]
    pub fn faces_internet(&self, address: IpAddr) -> bool {
        is_public(address) || self.behind_nat.contains(&address)
    }

    /// The service that has a port at a floating address: one that names the address, or else the one with the lowest
    /// rank. The answer is the same on every node.
    #[must_use]
    pub fn holder_of_floating<'a>(&self, address: IpAddr, publications: &'a [Publication]) -> Option<&'a Publication> {
        let named = publications.iter().find(|publication| publication.host_ips.contains(&address));
        let is_allowed = |publication: &&Publication| {
            publication.covers(address) && (!self.faces_internet(address) || publication.scope == PublishScope::Public)
        };
        named.or_else(|| publications.iter().find(is_allowed))
    }
}

/// One service's use of a cluster port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Publication {
    /// The service.
    pub service: ServiceKey,
    /// The nodes that open the port.
    pub scope: PublishScope,
    /// The port's `host_ip` values: wildcards, or floating addresses. Empty if it names none.
    pub host_ips: Vec<IpAddr>,
    /// True for a global service. A node then sends clients to its own replica, if that serves.
    pub prefers_own_host: bool,
    /// The allocations that have the port, each with the number inside its container.
    pub targets: BTreeMap<AllocId, u16>,
    /// True if each host's HTTP proxy gets the clients. `service` is then only a name.
    pub is_http_proxy: bool,
    /// True if the replicas bind the port on their hosts, and only floating addresses are translated.
    pub is_forwarded: bool,
    /// The hosts whose own addresses admit clients with a public address, even if `scope` does not ask for that.
    pub public_hosts: BTreeSet<NodeId>,
}

impl Publication {
    /// True if the firewall opens the port only at floating addresses.
    #[must_use]
    pub fn is_floating_only(&self) -> bool {
        self.is_forwarded || !self.host_ips.is_empty() && !self.host_ips.iter().any(IpAddr::is_unspecified)
    }

    fn names_wildcard_of(&self, address: IpAddr) -> bool {
        self.host_ips.iter().any(|ip| ip.is_unspecified() && ip.is_ipv4() == address.is_ipv4())
    }

    fn covers(&self, address: IpAddr) -> bool {
        self.host_ips.is_empty() || self.names_wildcard_of(address)
    }
}

/// A socket of another program on a host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Listener {
    /// Its port.
    pub port: Port,
    /// Its address. A wildcard covers its own IP family only.
    pub address: IpAddr,
}

impl Listener {
    /// True if the socket gets the clients of this address.
    #[must_use]
    pub fn covers(&self, address: IpAddr) -> bool {
        self.address == address || self.address.is_unspecified() && self.address.is_ipv4() == address.is_ipv4()
    }
}

/// The cluster ports of one host.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct IngressPlan {
    /// The open ports, sorted by port. Entries with the same port have no address in common.
    pub ports: Vec<OpenPort>,
    /// The floating addresses that this host translates, whether or not it owns them.
    pub floating: BTreeSet<IpAddr>,
    /// The entries of `floating` that clients on the internet may reach.
    pub public_floating: BTreeSet<IpAddr>,
    /// The open ports that only clients with a private address may use.
    pub private_only: BTreeSet<(IpAddr, Port)>,
    /// The ports of processes and of bindings in the engine that only such clients may use at the host's own addresses.
    pub private_bindings: BTreeSet<Port>,
    /// The subnets of the other hosts with which this host exchanges packets that keep the client's address, each with
    /// that host's pool address.
    pub vxlan_peers: BTreeMap<Ipv4Net, Ipv4Addr>,
    /// The addresses of all hosts, floating ones included. A replica's host would not forward a reply to its own
    /// address, so these clients lose their address.
    pub node_addresses: BTreeSet<IpAddr>,
    /// The ports of this host's containers to which other hosts may send their clients.
    pub targets: BTreeSet<(Protocol, SocketAddrV4)>,
    /// The listeners that keep a port closed at some address.
    pub yielded_to: BTreeSet<Listener>,
    /// The ports that the engine has bound for this host's containers, each with the number inside its container.
    pub bindings: BTreeMap<Port, u16>,
}

/// A cluster port of one service on one host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OpenPort {
    /// The port.
    pub port: Port,
    /// The service that gets its clients.
    pub service: ServiceKey,
    /// The addresses at which it is open.
    pub addresses: BTreeSet<IpAddr>,
    /// True if the host's containers reach it at any IPv4 address of the host, such as `host-gateway`.
    pub is_open_to_containers: bool,
    /// The containers that get new connections, sorted. If the list is empty, connections are refused.
    pub backends: Vec<SocketAddrV4>,
    /// True if this host's HTTP proxy gets all clients, instead of `backends`.
    pub is_http_proxy: bool,
}

impl OpenPort {
    /// True if the clients of this address go to a process of the host, and not straight to a container.
    #[must_use]
    pub const fn is_proxied_at(&self, address: IpAddr) -> bool {
        self.is_http_proxy || address.is_ipv6() || address.is_loopback()
    }

    /// The backend of each bucket of clients. All hosts with the same backends choose alike, and the loss of one
    /// backend moves only its own buckets. A connection therefore survives a change of the host that it enters at.
    #[must_use]
    pub fn buckets(&self) -> Vec<SocketAddrV4> {
        // Enough buckets to keep the shares even. The step is rare, because it moves all connections.
        let count: u64 = if self.backends.len() <= 16 { 256 } else { 4_096 };
        let weight = |bucket, backend: &SocketAddrV4| mix(bucket, u64::from(backend.ip().to_bits()));
        let choose = |bucket| self.backends.iter().copied().max_by_key(|backend| weight(bucket, backend));
        (0..count).filter_map(choose).collect()
    }
}

impl IngressPlan {
    /// The plan for the host of node `me`, on which other programs have these `listeners`.
    #[must_use]
    pub fn new(map: &NetworkMap, me: NodeId, listeners: &BTreeSet<Listener>) -> Self {
        let Some(planner) = Planner::new(map, me) else { return Self::default() };
        let floating = map.ingress.floating.iter().filter(|(_, nodes)| nodes.contains(&me));
        let mut plan = Self { floating: floating.map(|(address, _)| *address).collect(), ..Self::default() };
        plan.bindings.clone_from(&map.ingress.bindings);
        plan.private_bindings.clone_from(&map.ingress.private_bindings);
        plan.public_floating = plan.floating.iter().copied().filter(|it| map.ingress.faces_internet(*it)).collect();
        for port in map.ingress.ports.keys() {
            let listeners: Vec<Listener> = listeners.iter().filter(|it| it.port == *port).copied().collect();
            let survey = PortSurvey::new(map, *port);
            plan.add_port(&planner, &survey, &listeners);
            let targets = survey.publications.iter().flat_map(|publication| planner.own_targets(publication));
            plan.targets.extend(targets.map(|target| (port.protocol, target)));
        }
        plan.targets.extend(http::list_own_targets(map, me).map(|target| (Protocol::Tcp, target)));
        if !map.ingress.ports.is_empty() {
            plan.vxlan_peers = planner.vxlan_peers();
        }
        if !map.ingress.ports.is_empty() || !plan.private_bindings.is_empty() {
            plan.node_addresses = node_addresses(map);
        }
        plan
    }

    fn add_port(&mut self, planner: &Planner<'_>, survey: &PortSurvey<'_>, listeners: &[Listener]) {
        let on_host = planner.holder_of_host(survey);
        for publication in survey.publications {
            let mut open = OpenPort {
                port: survey.port,
                service: publication.service.clone(),
                addresses: self.floating.clone(),
                is_open_to_containers: false,
                backends: planner.backends(publication, survey),
                is_http_proxy: publication.is_http_proxy,
            };
            let holder = |address| planner.map.ingress.holder_of_floating(address, survey.publications);
            open.addresses.retain(|address| holder(*address) == Some(publication));
            if publication.is_forwarded && !survey.is_forwarded_to(planner.me) {
                // The host's own listeners answer at a floating address that it holds, and keep those clients.
                if survey.is_bound_on(planner.me) {
                    continue;
                }
                for listener in listeners {
                    if open.addresses.iter().any(|address| listener.covers(*address)) {
                        open.addresses.retain(|address| !listener.covers(*address));
                        self.yielded_to.insert(*listener);
                    }
                }
            }
            if publication.scope != PublishScope::Public {
                let mapped = open.addresses.intersection(&planner.map.ingress.nat_floating);
                let unnamed = mapped.filter(|address| !publication.host_ips.contains(address));
                self.private_only.extend(unnamed.map(|address| (*address, survey.port)));
            }
            if let Some((_, hosts)) = on_host.filter(|(holder, _)| holder.service == publication.service) {
                for address in planner.host_addresses(publication, hosts) {
                    match listeners.iter().find(|listener| listener.covers(address)) {
                        Some(listener) => self.yielded_to.insert(*listener),
                        None => open.addresses.insert(address),
                    };
                }
                if planner.is_private_only(publication) {
                    let own = open.addresses.difference(&self.floating).filter(|address| !address.is_loopback());
                    self.private_only.extend(own.map(|address| (*address, survey.port)));
                }
                let is_in_the_way = |it: &Listener| it.address.is_ipv4() && !it.address.is_loopback();
                open.is_open_to_containers = planner.ingress.opens_loopback
                    && publication.covers(Ipv4Addr::UNSPECIFIED.into())
                    && !listeners.iter().any(is_in_the_way);
            }
            if !open.addresses.is_empty() || open.is_open_to_containers {
                self.ports.push(open);
            }
        }
    }

    /// True if the host needs no rule for cluster ports.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ports.is_empty()
            && self.floating.is_empty()
            && self.vxlan_peers.is_empty()
            && self.private_bindings.is_empty()
    }

    /// The entry that serves a port at an address.
    #[must_use]
    pub fn find(&self, address: IpAddr, port: Port) -> Option<&OpenPort> {
        self.entries_of(port).iter().find(|open| open.addresses.contains(&address))
    }

    /// True if a port that is open at an address accepts this client.
    #[must_use]
    pub fn admits(&self, client: IpAddr, address: IpAddr, port: Port) -> bool {
        !is_public(client) || !self.private_only.contains(&(address, port))
    }

    /// The entries of one port.
    #[must_use]
    pub fn entries_of(&self, port: Port) -> &[OpenPort] {
        let first = self.ports.partition_point(|open| open.port < port);
        let end = self.ports.partition_point(|open| open.port <= port);
        self.ports.get(first..end).unwrap_or_default()
    }
}

/// Says where one cluster port is open on any host, by the rules of [`IngressPlan`] but without planning the rest.
#[derive(Clone, Debug)]
pub struct PortSurvey<'a> {
    map: &'a NetworkMap,
    port: Port,
    publications: &'a [Publication],
    /// The hosts of each publication's replicas. A host that is down counts, so that the port stays open during a
    /// failover.
    hosts: Vec<BTreeSet<NodeId>>,
}

impl<'a> PortSurvey<'a> {
    /// Prepares the answers for one port. The cost is linear in the replicas that have it.
    #[must_use]
    pub fn new(map: &'a NetworkMap, port: Port) -> Self {
        let publications = map.ingress.ports.get(&port).map_or(&[][..], Vec::as_slice);
        let hosts = |publication: &Publication| {
            let service = map.services.get(&publication.service);
            let replicas = service.into_iter().flat_map(|service| service.replicas.iter().chain(&service.stranded));
            let with_port = replicas.filter(|replica| publication.targets.contains_key(&replica.alloc));
            with_port.map(|replica| replica.node).collect()
        };
        Self { map, port, publications, hosts: publications.iter().map(hosts).collect() }
    }

    /// The services that publish the port. The first has the lowest rank.
    #[must_use]
    pub const fn publications(&self) -> &'a [Publication] {
        self.publications
    }

    /// True if a host has given the port to its agent, to a process or to a binding in the engine.
    #[must_use]
    pub fn is_bound_on(&self, node: NodeId) -> bool {
        self.map.ingress.bound.contains(&(node, self.port))
    }

    /// True if a host's own firewall restricts the port.
    #[must_use]
    pub fn is_filtered_on(&self, node: NodeId) -> bool {
        self.map.ingress.filtered.contains(&(node, self.port))
    }

    /// True if a replica on this host has the port as a forwarded port.
    #[must_use]
    pub fn is_forwarded_to(&self, node: NodeId) -> bool {
        self.publications.iter().zip(&self.hosts).any(|(it, hosts)| it.is_forwarded && hosts.contains(&node))
    }

    /// A host's own addresses at which the port opens for a service, unless another program listens there.
    #[must_use]
    pub fn addresses(&self, node: NodeId, service: &ServiceKey) -> Vec<IpAddr> {
        let Some(planner) = Planner::new(self.map, node) else { return Vec::new() };
        let holder = planner.holder_of_host(self).filter(|(holder, _)| holder.service == *service);
        holder.map_or_else(Vec::new, |(publication, hosts)| planner.host_addresses(publication, hosts))
    }

    /// True if a host opens the port only to clients with a private address.
    #[must_use]
    pub fn is_private_only(&self, node: NodeId) -> bool {
        let Some(planner) = Planner::new(self.map, node) else { return false };
        planner.holder_of_host(self).is_some_and(|(publication, _)| planner.is_private_only(publication))
    }
}

/// The addresses of a host to which a cloud's NAT may lead the internet: the private ones of its Ethernet interfaces.
pub fn list_mapped_addresses(host: &NodeIngress) -> impl Iterator<Item = IpAddr> {
    let ethernet = host.addresses.iter().filter(|interface| interface.hardware.is_some());
    ethernet.map(|interface| interface.address).filter(|address| !is_public(*address))
}

/// True for a node behind a cloud's NAT. Such a node advertises a public address that none of its interfaces has.
#[must_use]
pub fn is_behind_nat(advertised: IpAddr, host: &NodeIngress) -> bool {
    is_public(advertised) && host.addresses.iter().all(|own| own.address != advertised)
}

fn node_addresses(map: &NetworkMap) -> BTreeSet<IpAddr> {
    let advertised = map.hosts.values().map(|host| host.service_address);
    let others = map.ingress.hosts.values().flat_map(|host| &host.addresses).map(|interface| interface.address);
    advertised.chain(others).chain(map.ingress.floating.keys().copied()).collect()
}

struct Planner<'a> {
    map: &'a NetworkMap,
    me: NodeId,
    host: &'a Host,
    ingress: &'a NodeIngress,
}

impl<'a> Planner<'a> {
    /// Returns `None` for a node that opens no cluster ports.
    fn new(map: &'a NetworkMap, me: NodeId) -> Option<Self> {
        Some(Self { map, me, host: map.hosts.get(&me)?, ingress: map.ingress.hosts.get(&me)? })
    }

    /// The service that has a port at the host's own addresses, with the hosts of its replicas: one that runs here, or
    /// else the one with the lowest rank.
    fn holder_of_host<'s>(&self, survey: &'s PortSurvey<'_>) -> Option<(&'s Publication, &'s BTreeSet<NodeId>)> {
        if survey.is_bound_on(self.me) {
            return None;
        }
        let all = survey.publications.iter().zip(&survey.hosts);
        let mut on_hosts = all.filter(|(publication, _)| !publication.is_floating_only());
        let local = on_hosts.clone().find(|(_, hosts)| hosts.contains(&self.me));
        // This host must be no way around the firewall of a replica's host, unless the file asks for other hosts.
        let is_way_around = |(publication, hosts): &(&Publication, &BTreeSet<NodeId>)| {
            publication.scope == PublishScope::Subnet && hosts.iter().any(|node| survey.is_filtered_on(*node))
        };
        local.or_else(|| on_hosts.next().filter(|holder| survey.port != SSH && !is_way_around(holder)))
    }

    /// The host's own addresses at which a port opens, unless another program listens there.
    fn host_addresses(&self, publication: &Publication, replica_hosts: &BTreeSet<NodeId>) -> Vec<IpAddr> {
        let runs_here = replica_hosts.contains(&self.me);
        let is_open = |interface: &&InterfaceAddress| {
            let is_private = interface.is_published && !self.faces_internet(interface);
            let is_for_own_replica = interface.is_published || publication.names_wildcard_of(interface.address);
            (runs_here || planted(Bug::PortOpenUnasked)) && is_for_own_replica
                || match publication.scope {
                    PublishScope::Public => true,
                    PublishScope::Private => is_private,
                    PublishScope::Subnet => {
                        is_private && replica_hosts.iter().any(|node| self.shares_subnet(interface, *node))
                    }
                }
        };
        let interfaces = self.ingress.addresses.iter().filter(is_open).map(|interface| interface.address);
        let loopback = LOOPBACK
            .into_iter()
            .filter(|address| self.ingress.opens_loopback || runs_here && publication.names_wildcard_of(*address));
        // The header of an agent that has just started may list a floating address that its host holds.
        let own = interfaces.filter(|address| !self.map.ingress.floating.contains_key(address));
        own.chain(loopback).filter(|address| publication.covers(*address)).collect()
    }

    /// True if a port refuses the internet at this host's own addresses. A NAT that no node knows of may lead there.
    fn is_private_only(&self, publication: &Publication) -> bool {
        if publication.scope == PublishScope::Public {
            false
        } else if publication.is_http_proxy {
            self.map.ingress.nat_entries.contains(&self.me)
        } else {
            !publication.public_hosts.contains(&self.me)
        }
    }

    /// True for a public address, and for an Ethernet address of a node behind a cloud's NAT.
    fn faces_internet(&self, interface: &InterfaceAddress) -> bool {
        is_public(interface.address)
            || is_behind_nat(self.host.service_address, self.ingress) && interface.hardware.is_some()
    }

    /// True if another host is in the subnet of one of this host's addresses.
    ///
    /// Two sites often use the same private range. So the addresses by which the two nodes know each other must share a
    /// subnet too, and the nodes must not be known to be at different sites.
    fn shares_subnet(&self, interface: &InterfaceAddress, node: NodeId) -> bool {
        let Some(other) = self.map.hosts.get(&node) else { return false };
        let sites = &self.map.ingress.sites;
        if sites.get(&self.me).zip(sites.get(&node)).is_some_and(|(own, theirs)| own != theirs) {
            return false;
        }

        let advertised = self.ingress.addresses.iter().find(|own| own.address == self.host.service_address);
        let further = self.map.ingress.hosts.get(&node).into_iter().flat_map(|host| &host.addresses);
        let mut theirs = further.map(|theirs| theirs.address).chain([other.service_address]);
        advertised.is_some_and(|own| own.is_on_link(other.service_address))
            && theirs.any(|address| interface.is_on_link(address) || is_same_vpn(interface.address, address))
    }

    fn backends(&self, publication: &Publication, survey: &PortSurvey<'_>) -> Vec<SocketAddrV4> {
        let Some(service) = self.map.services.get(&publication.service) else { return Vec::new() };
        let mut with_port = Service { replicas: service.replicas.clone(), ..Service::default() };
        with_port.replicas.retain(|replica| self.find_backend(publication, replica).is_some());
        if publication.scope == PublishScope::Subnet && with_port.replicas.iter().any(|it| it.node == self.me) {
            // This host has opened the port for its own replica, and must be no way around another's firewall.
            with_port.replicas.retain(|replica| replica.node == self.me || !survey.is_filtered_on(replica.node));
        }
        if with_port.serving().next().is_none() {
            // A replica that is given up still answers until its stop signal, which waits for the other hosts.
            for replica in with_port.replicas.iter_mut().filter(|replica| replica.readiness == Readiness::Stopping) {
                replica.readiness = Readiness::Running;
            }
        }
        let is_own_only = publication.prefers_own_host && with_port.serving().any(|replica| replica.node == self.me);
        let serving = with_port.serving().filter(|replica| !is_own_only || replica.node == self.me);
        let backends: BTreeSet<SocketAddrV4> =
            serving.filter_map(|replica| self.find_backend(publication, replica)).collect();
        backends.into_iter().collect()
    }

    /// The address to which this host translates the clients of a replica.
    fn find_backend(&self, publication: &Publication, replica: &Replica) -> Option<SocketAddrV4> {
        let address = if !publication.is_forwarded || replica.location != Location::Host {
            self.map.address_from(self.me, replica)?
        } else if replica.node == self.me
            && let IpAddr::V4(own) = self.host.service_address
        {
            // A UDP server with a wildcard socket answers the LAN from this address.
            own
        } else {
            self.map.hosts.get(&replica.node)?.pool_address()?
        };
        Some(SocketAddrV4::new(address, *publication.targets.get(&replica.alloc)?))
    }

    fn own_targets(&self, publication: &Publication) -> impl Iterator<Item = SocketAddrV4> {
        let replicas = self.map.services.get(&publication.service).into_iter().flat_map(|service| &service.replicas);
        let own = replicas.filter(|replica| replica.node == self.me);
        own.filter_map(|replica| {
            let is_on_host = publication.is_forwarded && replica.location == Location::Host;
            let address = if is_on_host { self.host.pool_address() } else { replica.address() };
            Some(SocketAddrV4::new(address?, *publication.targets.get(&replica.alloc)?))
        })
    }

    fn vxlan_peers(&self) -> BTreeMap<Ipv4Net, Ipv4Addr> {
        let mut peers = BTreeMap::new();
        let both_have_vxlan = self.map.ingress.hosts.iter().filter(|(_, it)| it.has_vxlan && self.ingress.has_vxlan);
        for (node, _) in both_have_vxlan.filter(|(node, _)| **node != self.me) {
            let Some(host) = self.map.hosts.get(node) else { continue };
            let Some(address) = host.pool_address() else { continue };
            let routed = host.subnets.iter().filter(|subnet| !self.host.lost_subnets.contains(subnet));
            peers.extend(routed.map(|subnet| (*subnet, address)));
        }
        peers
    }
}

/// Tailscale and NetBird give each host a single address of the shared range, and route the rest of it.
const fn is_same_vpn(one: IpAddr, other: IpAddr) -> bool {
    matches!((one, other), (IpAddr::V4(one), IpAddr::V4(other)) if is_shared(one) && is_shared(other))
}
