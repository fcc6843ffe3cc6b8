//! The hosts and services of the network, as one node knows them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, EndpointMode, NetworkName, NetworkRef, NodeName, Protocol, ServiceKey, ServiceName, ServiceNetworks, Slot,
    StackName, TunnelInfo,
};
use ipnet::Ipv4Net;

use crate::ingress::IngressMap;

/// The two address ranges of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pools {
    /// Hosts claim their subnets from this range.
    pub containers: Ipv4Net,
    /// Services get their virtual addresses from this range.
    pub services: Ipv4Net,
}

/// Returns a host's own address in one of its subnets, which is the subnet's first usable address.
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
    /// The deployed services, and removed services whose replicas still run.
    pub services: BTreeMap<ServiceKey, Service>,
    /// The cluster ports and floating addresses.
    pub ingress: IngressMap,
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
    /// The subnets whose claims this host has won, oldest first. No two hosts in a map share a subnet.
    pub subnets: Vec<Ipv4Net>,
    /// The subnets whose claims this host has lost, but in which it still has containers.
    pub lost_subnets: Vec<Ipv4Net>,
    /// True if the node is down or has left.
    pub is_down: bool,
    /// True if the host does not answer this host through the tunnel. The core sends no probes, and assumes that of
    /// the hosts that are down. [`Reachability`](crate::Reachability) corrects it.
    pub is_silent: bool,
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
    /// Compose `links`: aliases for other services of the stack. Only this service can resolve them.
    pub links: BTreeMap<String, ServiceName>,
    /// Compose `external_links`: aliases for other names in this service's networks. Only this service can resolve
    /// them.
    pub external_links: BTreeMap<String, String>,
    /// The kind of address to which its name resolves.
    pub endpoint_mode: EndpointMode,
    /// The virtual address, which is unique in the map. Services that run on the host's network have none.
    pub virtual_address: Option<Ipv4Addr>,
    /// The published ports that also work at the virtual address. Only stacks that an earlier version of dunlin
    /// deployed have any.
    pub port_aliases: Vec<PortAlias>,
    /// The allocations that have not ended, sorted by slot and node. Allocations on down hosts are omitted.
    pub replicas: Vec<Replica>,
    /// The allocations that down hosts had last. They still run if only the host's agent is away.
    pub stranded: Vec<Replica>,
    /// The names that a template in `hostname` gives its allocations, in lower case.
    pub host_names: BTreeMap<String, BTreeSet<AllocId>>,
}

/// A service's membership in one network.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Membership {
    /// The service's additional names in this network, in lower case.
    pub aliases: Vec<String>,
    /// A fixed address from the Compose file. Only members of this network can use it.
    pub fixed_address: Option<Ipv4Addr>,
    /// True if the network has no access to the outside.
    pub is_internal: bool,
}

/// A published port number that is translated to a container's port.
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
    /// The default host name, if the replica keeps one for the sake of its data.
    pub host_name: Option<AllocId>,
    /// Its slot.
    pub slot: Slot,
    /// Its node.
    pub node: NodeId,
    /// How the replica is attached to the network.
    pub location: Location,
    /// Its readiness.
    pub readiness: Readiness,
    /// True if the replica's node is suspect, or its engine does not answer. The replica then gets clients only if no
    /// other replica is equally ready.
    pub is_suspect: bool,
    /// True if the replica's container is on a host that does not answer this host. The replica then gets this host's
    /// clients only if no other replica runs.
    pub is_cut_off: bool,
}

/// How a replica is attached to the network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Location {
    /// A container with this address. Containers that share a network namespace share the address.
    Container(Ipv4Addr),
    /// A process, or a container on the host's network. Its whole host is a member of the service's networks.
    Host,
    /// A container without an address in the network. It is reachable only through its published ports.
    Outside,
}

/// The readiness of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Readiness {
    /// The replica has its address and may send, but has not started yet or waits for a restart.
    Starting,
    /// The replica runs, but its health check has not passed yet or is failing.
    Running,
    /// The replica runs and is ready for clients.
    Ready,
    /// The replica finishes its open connections and gets no new ones.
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

    /// True if the replica runs and accepts new connections, whether or not it is ready.
    #[must_use]
    pub const fn is_running(&self) -> bool {
        matches!(self.readiness, Readiness::Running | Readiness::Ready)
    }
}

impl Service {
    /// Creates a service with the networks of its specification, and without addresses or replicas.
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

    /// The replicas that get new connections: the ready ones, or all running ones if none is ready.
    ///
    /// The fallback is for etcd, MongoDB and Galera, whose members become healthy only after they have found each
    /// other.
    pub fn serving(&self) -> impl Iterator<Item = &Replica> {
        let rank =
            |replica: &Replica| (!replica.is_cut_off, replica.readiness == Readiness::Ready, !replica.is_suspect);
        let running = || self.replicas.iter().filter(|replica| replica.is_running());
        let best = running().map(rank).max();
        running().filter(move |replica| Some(rank(replica)) == best)
    }

    /// Puts the replicas into their documented order.
    pub fn sort_replicas(&mut self) {
        self.replicas.sort_unstable_by_key(|replica| (replica.slot, replica.node, replica.alloc));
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
    /// If two hosts have claimed the same subnet, both use it until the loser has moved its containers. Until then, no
    /// other host reaches the loser's containers. The loser does not reach the winner's containers either, because it
    /// routes that subnet to its own bridge.
    #[must_use]
    pub fn address_from(&self, from: NodeId, replica: &Replica) -> Option<Ipv4Addr> {
        let address = replica.address()?;
        let holds = |subnets: &[Ipv4Net]| subnets.iter().any(|subnet| subnet.contains(&address));
        let is_routed = || holds(&self.hosts.get(&replica.node)?.subnets).then_some(());
        let is_shadowed = self.hosts.get(&from).is_some_and(|host| holds(&host.lost_subnets));
        (replica.node == from || is_routed().is_some() && !is_shadowed).then_some(address)
    }
}
