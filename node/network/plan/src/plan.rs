//! The plan for one host's tunnel and firewall.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::NetworkName;
use ipnet::Ipv4Net;

use crate::ingress::IngressPlan;
use crate::map::{Host, Location, NetworkMap, Pools, PortAlias, Service, gateway};

/// The desired state of one host's part of the network. A plan is complete, so it can be applied without any earlier
/// plan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostPlan {
    /// The cluster's address ranges.
    pub pools: Pools,
    /// The host's own address in the container pool; none until it has won a subnet.
    pub address: Option<Ipv4Addr>,
    /// The subnets on this host's bridges, lost ones included.
    pub subnets: Vec<Ipv4Net>,
    /// The other hosts with a tunnel.
    pub peers: Vec<Peer>,
    /// The networks that have a member on this host. Other networks are not needed, because no packet of theirs
    /// may start or end here.
    pub networks: BTreeMap<NetworkName, Network>,
    /// This host's containers whose networks are all internal. Such a container reaches only members of its networks.
    pub internal: BTreeSet<Ipv4Addr>,
    /// The virtual addresses of the services in `networks`.
    pub virtual_addresses: BTreeMap<Ipv4Addr, Backends>,
    /// The addresses of all containers that have not ended, on hosts that are not down. Connections to any other
    /// container address are stale.
    pub live: BTreeSet<Ipv4Addr>,
    /// The cluster ports. [`Self::new`] leaves them out, because they also depend on the host's other programs.
    pub ingress: IngressPlan,
}

/// Another host with a tunnel.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// Its node.
    pub node: NodeId,
    /// Its WireGuard public key.
    pub public_key: [u8; 32],
    /// Where its tunnel listens, best first.
    pub endpoints: Vec<SocketAddr>,
    /// The subnets that are routed to the peer. The peer may send only from addresses in these subnets.
    pub subnets: Vec<Ipv4Net>,
    /// True if its node is down.
    pub is_down: bool,
    /// True if its host does not answer through the tunnel.
    pub is_silent: bool,
}

/// One Compose network, as one host sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Network {
    /// The members on this host: containers, and the host's addresses if a process or host-network container is a
    /// member.
    pub senders: BTreeSet<Ipv4Addr>,
    /// The members on all hosts. A host that is a member is listed with both its pool address and its service address.
    pub members: BTreeSet<Ipv4Addr>,
    /// The fixed addresses from Compose files. They are translated only for `senders`, because several networks may use
    /// the same address.
    pub fixed_addresses: BTreeMap<Ipv4Addr, Backends>,
}

/// The backends of a virtual or fixed address.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Backends {
    /// The containers that get new connections, sorted. If the list is empty, connections are refused.
    pub addresses: Vec<Ipv4Addr>,
    /// The port numbers that are translated along with the address.
    pub port_aliases: Vec<PortAlias>,
}

impl HostPlan {
    /// The plan for the host of node `me`.
    #[must_use]
    pub fn new(map: &NetworkMap, me: NodeId) -> Self {
        let own = map.hosts.get(&me);
        let lost = own.map_or(&[][..], |host| &host.lost_subnets);
        let others = map.hosts.iter().filter(|(node, _)| **node != me);
        let mut plan = Self {
            pools: map.pools,
            address: own.and_then(Host::pool_address),
            subnets: own.iter().flat_map(|host| &host.subnets).chain(lost).copied().collect(),
            peers: others.filter_map(|(node, host)| Peer::new(*node, host, lost)).collect(),
            networks: BTreeMap::new(),
            internal: BTreeSet::new(),
            virtual_addresses: BTreeMap::new(),
            live: BTreeSet::new(),
            ingress: IngressPlan::default(),
        };
        plan.add_senders(map, me);
        map.services.values().for_each(|service| plan.add_members(map, me, service));
        plan
    }

    fn add_senders(&mut self, map: &NetworkMap, me: NodeId) {
        let mut with_way_out = BTreeSet::new();
        for service in map.services.values() {
            for replica in service.replicas.iter().filter(|replica| replica.node == me) {
                let senders = match replica.location {
                    Location::Container(address) => {
                        if service.is_internal() { &mut self.internal } else { &mut with_way_out }.insert(address);
                        Vec::from([address])
                    }
                    Location::Host => self.subnets.iter().copied().map(gateway).collect(),
                    Location::Outside => continue,
                };
                for name in service.networks.keys() {
                    self.networks.entry(name.clone()).or_default().senders.extend(&senders);
                }
            }
        }
        self.internal.retain(|address| !with_way_out.contains(address));
    }

    fn add_members(&mut self, map: &NetworkMap, me: NodeId, service: &Service) {
        let mut members: Vec<Ipv4Addr> = service.replicas.iter().filter_map(|r| map.address_from(me, r)).collect();
        self.live.extend(&members);
        if !service.networks.keys().any(|name| self.networks.contains_key(name)) {
            return;
        }
        let on_host = service.replicas.iter().filter(|replica| replica.location == Location::Host);
        for host in on_host.filter_map(|replica| map.hosts.get(&replica.node)) {
            members.extend(host.pool_address());
            if let IpAddr::V4(address) = host.service_address {
                members.push(address);
            }
        }
        let addresses: BTreeSet<Ipv4Addr> = service.serving().filter_map(|r| map.address_from(me, r)).collect();
        let backends =
            Backends { addresses: addresses.into_iter().collect(), port_aliases: service.port_aliases.clone() };
        for (name, membership) in &service.networks {
            let Some(network) = self.networks.get_mut(name) else { continue };
            network.members.extend(&members);
            network.fixed_addresses.extend(membership.fixed_address.map(|address| (address, backends.clone())));
        }
        self.virtual_addresses.extend(service.virtual_address.map(|address| (address, backends)));
    }

    /// True if this host lets one of its senders open a connection to an address of the container pool.
    #[must_use]
    pub fn permits(&self, from: Ipv4Addr, to: Ipv4Addr) -> bool {
        self.networks.values().any(|network| network.senders.contains(&from) && network.members.contains(&to))
    }

    /// True if this host accepts a connection from the tunnel to one of its addresses.
    ///
    /// The sender's host has checked the connection already, but its plan may be stale. A sender that this host has
    /// not heard of is accepted unless its node is down: it started a moment ago, or while this host's agent was away.
    #[must_use]
    pub fn admits(&self, from: Ipv4Addr, to: Ipv4Addr) -> bool {
        let is_known = self.live.contains(&from) || self.down_subnets().any(|subnet| subnet.contains(&from));
        !is_known || self.permits(to, from)
    }

    /// The parts of the pools that the host routes into the tunnel: the peers' subnets, and the whole service pool.
    /// Without the latter, a container on the host's network would send to a removed service by the default route.
    ///
    /// A host without a subnet routes nothing. It may lack one because its own routes overlap the pools.
    #[must_use]
    pub fn list_routes(&self) -> Vec<Ipv4Net> {
        if self.address.is_none() {
            return Vec::new();
        }
        let subnets = self.peers.iter().flat_map(|peer| &peer.subnets).copied();
        subnets.chain([self.pools.services]).collect()
    }

    /// The subnets of the peers whose nodes are down.
    pub fn down_subnets(&self) -> impl Iterator<Item = Ipv4Net> {
        self.peers.iter().filter(|peer| peer.is_down).flat_map(|peer| &peer.subnets).copied()
    }
}

impl Peer {
    /// Builds the peer for a host that has a tunnel. The subnets in `shadowed` are still on local bridges, so they are
    /// not routed to the peer.
    fn new(node: NodeId, host: &Host, shadowed: &[Ipv4Net]) -> Option<Self> {
        let tunnel = host.tunnel?;
        Some(Self {
            node,
            public_key: tunnel.public_key,
            endpoints: host.addresses.iter().map(|address| SocketAddr::new(*address, tunnel.port)).collect(),
            subnets: host.subnets.iter().filter(|subnet| !shadowed.contains(subnet)).copied().collect(),
            is_down: host.is_down,
            is_silent: host.is_silent,
        })
    }
}
