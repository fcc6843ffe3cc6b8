//! The hosts and services of the network, as one node knows them.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, EndpointMode, NetworkName, NetworkRef, NodeName, Protocol, ServiceKey, ServiceName, ServiceNetworks, Slot,
    StackName, TunnelInfo,
};
use ipnet::Ipv4Net;

/// The two address ranges of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pools {
    /// Hosts claim their subnets from this range.
    pub containers: Ipv4Net,
    /// Services get their virtual addresses from this range.
    pub services: Ipv4Net,
}

/// A host's own address in one of its subnets: the first one.
#[must_use]
pub fn gateway(subnet: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from_bits(subnet.network().to_bits().saturating_add(1))
}

/// Everything that a node knows about the service network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetworkMap {
    /// The cluster's address ranges.
    pub pools: Pools,
    /// The members of the cluster, whether or not they take part in the network. Removed nodes are absent.
    pub hosts: BTreeMap<NodeId, Host>,
    /// The services in force, and removed ones whose replicas still run.
    pub services: BTreeMap<ServiceKey, Service>,
}

/// A member of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Host {
    /// The node's name.
    pub name: NodeName,
    /// The address at which its processes and published ports are reached.
    pub service_address: IpAddr,
    /// The addresses at which its agent is reached.
    pub addresses: Vec<IpAddr>,
    /// Its tunnel; none if it takes no part in the network.
    pub tunnel: Option<TunnelInfo>,
    /// The subnets that it has won, oldest first. No two hosts of a map share one.
    pub subnets: Vec<Ipv4Net>,
    /// Subnets that it has lost, and from which its containers have not moved yet.
    pub lost_subnets: Vec<Ipv4Net>,
    /// True if the node is down or has left.
    pub is_down: bool,
}

impl Host {
    /// The host's own address in the container pool.
    #[must_use]
    pub fn pool_address(&self) -> Option<Ipv4Addr> {
        self.subnets.first().copied().map(gateway)
    }
}

/// A service with its networks, addresses and replicas.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Service {
    /// Its networks. Empty for `network_mode: none`.
    pub networks: BTreeMap<NetworkName, Membership>,
    /// Names that only this service uses, for others of its stack.
    pub links: BTreeMap<String, ServiceName>,
    /// Names that only this service uses, for other names of its networks.
    pub external_links: BTreeMap<String, String>,
    /// The kind of address to which its name resolves.
    pub endpoint_mode: EndpointMode,
    /// Its virtual address. Services that run on the host's network have none. No two services of a map share one.
    pub virtual_address: Option<Ipv4Addr>,
    /// Published port numbers that work at the virtual address too, for a stack that an earlier version deployed.
    pub port_aliases: Vec<PortAlias>,
    /// Its allocations that have not ended, in order of slot and node. Those on hosts that are down are absent.
    pub replicas: Vec<Replica>,
}

/// A service's membership in one network.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Membership {
    /// Its names there besides the service's own, in lower case.
    pub aliases: Vec<String>,
    /// One more stable address, for the members of this network only.
    pub fixed_address: Option<Ipv4Addr>,
    /// True if the network has no access to the outside.
    pub is_internal: bool,
}

/// A published port number that stands for a container's port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PortAlias {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The number that clients use.
    pub published: u16,
    /// The number inside the container.
    pub target: u16,
}

/// One allocation of a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Replica {
    /// The allocation.
    pub alloc: AllocId,
    /// Its slot.
    pub slot: Slot,
    /// Its node.
    pub node: NodeId,
    /// Its place in the network.
    pub location: Location,
    /// Its readiness.
    pub readiness: Readiness,
    /// True if its node is suspect. Clients are sent there only if no other replica is as ready.
    pub is_suspect: bool,
}

/// The place of a replica in the network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Location {
    /// A container with this address. Containers that share a network namespace share the address.
    Container(Ipv4Addr),
    /// A process, or a container on the host's network. Its whole host is a member of the service's networks.
    Host,
    /// A container without an address in the network. Only its published ports reach it.
    Outside,
}

/// The readiness of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Readiness {
    /// It has its address and may send, but does not run yet or waits for a restart.
    Starting,
    /// It runs, and its health check has not passed or fails.
    Running,
    /// It runs and serves.
    Ready,
    /// It finishes its open connections and gets no new ones.
    Stopping,
}

impl Replica {
    /// The address of its container, if it has one in the network.
    #[must_use]
    pub const fn address(&self) -> Option<Ipv4Addr> {
        match self.location {
            Location::Container(address) => Some(address),
            Location::Host | Location::Outside => None,
        }
    }

    /// True if it runs and takes new connections, ready or not.
    #[must_use]
    pub const fn is_running(&self) -> bool {
        matches!(self.readiness, Readiness::Running | Readiness::Ready)
    }
}

impl Service {
    /// A service of this stack with the networks of its specification, and without addresses or replicas yet.
    #[must_use]
    pub fn new(stack: &StackName, spec: &ServiceNetworks) -> Self {
        let mut networks = BTreeMap::new();
        for attachment in &spec.attachments {
            let membership: &mut Membership = networks.entry(attachment.network.resolve(stack)).or_default();
            membership.aliases.extend(attachment.aliases.iter().cloned());
            membership.fixed_address = attachment.fixed_address;
            membership.is_internal = attachment.is_internal;
        }
        if networks.is_empty() {
            networks.insert(NetworkName::of_stack(stack, NetworkRef::DEFAULT_KEY), Membership::default());
        }
        networks.values_mut().for_each(|membership| membership.aliases.extend(spec.container_name.clone()));
        Self {
            networks,
            links: spec.links.clone(),
            external_links: spec.external_links.clone(),
            endpoint_mode: spec.endpoint_mode,
            ..Self::default()
        }
    }

    /// The replicas that get new connections: the ready ones, or those that run if none is ready.
    ///
    /// Members of etcd, MongoDB or Galera become healthy only after they have found each other.
    pub fn serving(&self) -> impl Iterator<Item = &Replica> {
        let rank = |replica: &Replica| (replica.readiness == Readiness::Ready, !replica.is_suspect);
        let running = || self.replicas.iter().filter(|replica| replica.is_running());
        let best = running().map(rank).max();
        running().filter(move |replica| Some(rank(replica)) == best)
    }

    /// True if all of its networks are internal.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        self.networks.values().all(|membership| membership.is_internal)
    }
}

impl NetworkMap {
    /// The address at which `from` reaches a replica's container.
    ///
    /// Two hosts have the same subnet until the loser has moved its containers. Meanwhile no other host reaches the
    /// loser's containers, and the loser does not reach the winner's, since its own bridge owns their addresses.
    #[must_use]
    pub fn address_from(&self, from: NodeId, replica: &Replica) -> Option<Ipv4Addr> {
        let address = replica.address()?;
        let holds = |subnets: &[Ipv4Net]| subnets.iter().any(|subnet| subnet.contains(&address));
        let is_routed = || holds(&self.hosts.get(&replica.node)?.subnets).then_some(());
        let is_shadowed = self.hosts.get(&from).is_some_and(|host| holds(&host.lost_subnets));
        (replica.node == from || is_routed().is_some() && !is_shadowed).then_some(address)
    }
}
