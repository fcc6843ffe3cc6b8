//! Cluster ports and floating addresses: how clients reach a service without knowing its host.
//!
//! A *cluster port* is a published port that other nodes open too. It has no binding in the container engine: each
//! node's firewall translates it to a replica.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Allocation, Constraint, PortHolder, PortSpec, Protocol, PublishedPort, ServiceKey, ServiceSpec};
use crate::hlc::Hlc;
use crate::id::NodeId;

/// The hosts on which deploys have found a service with ports. They decide where those admit the internet.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FirstHosts {
    /// The hosts, [`Self::MAX`] at most.
    pub hosts: BTreeSet<NodeId>,
    /// True if the internet has reached one of them.
    pub is_public: bool,
    /// The numbers of the replicas of its first deploy that have had no host yet.
    pub unplaced: BTreeSet<u32>,
    /// The stamp of the last deploy that the record reflects.
    pub deployed: Hlc,
    /// True if the service already ran without this record at that deploy.
    pub is_inherited: bool,
}

impl FirstHosts {
    /// The most hosts, and the most unplaced replicas, of one service.
    pub const MAX: usize = 256;
}

/// A port number with its protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Port {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The number that clients use.
    pub number: u16,
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol.as_str())
    }
}

/// The addresses at which nodes open a cluster port for a replica on another host: `x-dunlin.publish`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum PublishScope {
    /// Private floating addresses, and private addresses in a subnet that a replica's host is in too.
    #[default]
    Subnet,
    /// The private addresses of all nodes.
    Private,
    /// All addresses of all nodes, and all floating addresses.
    Public,
}

/// A port of a specification that is a cluster port.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterPort {
    /// The index of the port in the specification's `ports`. That port has a fixed number.
    ///
    /// If its `host_ip` names only specific addresses, those are floating addresses, and the port is open nowhere else.
    pub port: u32,
    /// The nodes that open it.
    pub scope: PublishScope,
    /// Among services with the same port, the lowest rank has it on all nodes. The others have it on their own hosts.
    /// A service keeps its rank across deploys.
    pub rank: u32,
}

/// A port that a container binds on its host, and that private floating addresses forward there: one with `mode: host`,
/// or of a container with `network_mode: host`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForwardedPort {
    /// The port.
    pub port: Port,
    /// Among forwarded ports with the same number, the lowest rank wins. A cluster port wins over all of them.
    pub rank: u32,
}

/// The containers that a service sees through the engine's socket, if it mounts that: `x-dunlin.docker`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum DockerView {
    /// Its host's real socket.
    #[default]
    Host,
    /// The containers on all hosts that share a network with it, read-only and without logs.
    Networks,
    /// All containers of the cluster, read-only.
    Cluster,
}

impl ServiceSpec {
    /// The entry of `forwarded_ports` for a port.
    #[must_use]
    pub fn find_forwarded(&self, port: Port) -> Option<&ForwardedPort> {
        self.forwarded_ports.iter().find(|forwarded| forwarded.port == port)
    }

    /// The cluster ports, each with its number and its entry in `ports`.
    pub fn each_cluster_port(&self) -> impl Iterator<Item = (Port, &ClusterPort, &PortSpec)> {
        self.cluster_ports.iter().filter_map(|cluster| {
            let spec = self.ports.get(usize::try_from(cluster.port).ok()?)?;
            Some((Port { protocol: spec.protocol, number: spec.published? }, cluster, spec))
        })
    }
}

impl PortSpec {
    /// The number that clients use, with the protocol. `None` if each node chooses one.
    #[must_use]
    pub fn fixed(&self) -> Option<Port> {
        Some(Port { protocol: self.protocol, number: self.published? })
    }
}

impl PublishedPort {
    /// The number that clients use, with the protocol.
    #[must_use]
    pub const fn port(&self) -> Port {
        Port { protocol: self.protocol, number: self.outer }
    }
}

impl Allocation {
    /// True if the firewall serves this port of the allocation, and the engine does not.
    #[must_use]
    pub fn is_routed(&self, port: &PublishedPort) -> bool {
        self.routed.contains(&port.port())
    }
}

/// An address of a host on an interface that leads to other machines. Bridges of containers, dunlin's own devices,
/// link-local addresses and floating addresses do not count.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct InterfaceAddress {
    /// The address.
    pub address: IpAddr,
    /// The prefix length of its subnet.
    pub prefix_len: u8,
    /// True if `--publish-on` allows ports without a `host_ip` at this address.
    pub is_published: bool,
    /// The interface's MAC address. `None` if it is no Ethernet interface, such as a VPN's.
    pub hardware: Option<[u8; 6]>,
    /// True if the interface is wireless.
    pub is_wireless: bool,
}

impl InterfaceAddress {
    /// True if `other` lies in the subnet of this address.
    #[must_use]
    pub fn is_on_link(&self, other: IpAddr) -> bool {
        IpNet::new(self.address, self.prefix_len).is_ok_and(|subnet| subnet.contains(&other))
    }
}

/// The part of a node's header that says that it opens cluster ports.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeIngress {
    /// The addresses of its host, sorted, at most [`HostAddresses::MAX`](super::HostAddresses::MAX).
    pub addresses: Vec<InterfaceAddress>,
    /// True if `--publish-on` allows ports at `localhost`.
    pub opens_loopback: bool,
    /// True if its kernel has VXLAN. Packets between two such hosts keep the client's address.
    pub has_vxlan: bool,
}

/// A cluster port that stays closed at an address of a host, because another program listens there.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TakenPort {
    /// The port.
    pub port: Port,
    /// The address at which the program listens. A wildcard covers its own IP family only.
    pub address: IpAddr,
    /// The program, if the agent could find it.
    pub holder: Option<PortHolder>,
}

impl TakenPort {
    /// Most ports in one header.
    pub const MAX: usize = 32;
}

/// An entry's record that a replica on its host has had a service's ports open at its public address. The record
/// outlasts that replica, so that every node can tell when the ports have closed there.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PortOpening {
    /// The service.
    pub service: ServiceKey,
    /// The public address.
    pub address: IpAddr,
    /// The stamp of the stack's last deploy while the ports were open. A later deploy voids the record.
    pub deployed: Hlc,
}

impl PortOpening {
    /// Most openings in one header (a guess, above the number of services with fixed ports on one host).
    pub const MAX: usize = 256;
}

/// An address that one live host holds for the cluster. The address itself is the key of its register.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FloatingAddress {
    /// True if the network ignores ARP, as in a cloud. Membership then chooses the owner, and the hook moves the
    /// address.
    pub is_routed: bool,
    /// The program that a node runs when it becomes the owner.
    pub hook: Option<String>,
    /// Only nodes that satisfy these constraints may own it.
    pub constraints: Vec<Constraint>,
}

/// A node's status for one floating address.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FloatingStatus {
    /// Its host holds the address.
    Owner,
    /// Its host holds the address, but the hook fails. The text is the hook's error.
    HookFailed(String),
    /// A machine outside the cluster, with this MAC address, answers for the address.
    InUse([u8; 6]),
    /// Its host could not take the address. The text is the kernel's error.
    Failed(String),
    /// Its host holds the address, and the hook has not ended its first run.
    HookRunning,
}

/// True if hosts on the internet can have a route to this address.
#[must_use]
pub const fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            !(address.is_private() || address.is_loopback() || address.is_link_local() || is_shared(address))
        }
        IpAddr::V6(address) => !(address.is_loopback() || address.is_unique_local() || address.is_unicast_link_local()),
    }
}

/// True for 100.64.0.0/10, which carriers and Tailscale use (RFC 6598).
#[must_use]
pub const fn is_shared(address: core::net::Ipv4Addr) -> bool {
    matches!(address.octets(), [100, 64..128, ..])
}
