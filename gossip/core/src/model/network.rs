//! The service network: the networks that a service joins, and what a node contributes to them.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use super::{ServiceName, StackName};
use crate::id::NodeId;
use crate::time::Wall;

/// The cluster-wide name of a Compose network. As in Docker, it is `<stack>_<key>`, unless the file gives a name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct NetworkName(Arc<str>);

impl NetworkName {
    /// The network with exactly this name.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self(name.into())
    }

    /// The network that a stack's file declares under `key`.
    #[must_use]
    pub fn of_stack(stack: &StackName, key: &str) -> Self {
        Self(format!("{stack}_{key}").into())
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for NetworkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A network as a specification names it. The stack's name is not part of a specification.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum NetworkRef {
    /// A network of the service's own stack, by its key in the file.
    Own(String),
    /// A network with `name` or `external`. All stacks that use this name share it.
    Named(NetworkName),
}

impl NetworkRef {
    /// The key of the network that a service joins if its file names none.
    pub const DEFAULT_KEY: &'static str = "default";

    /// The network's name in the cluster, for a service of this stack.
    #[must_use]
    pub fn resolve(&self, stack: &StackName) -> NetworkName {
        match self {
            Self::Own(key) => NetworkName::of_stack(stack, key),
            Self::Named(name) => name.clone(),
        }
    }
}

/// A service's membership in one network.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attachment {
    /// The network.
    pub network: NetworkRef,
    /// Further names of the service in this network, in lower case.
    pub aliases: Vec<String>,
    /// `ipv4_address`: one more stable address of the service, for the members of this network only.
    pub fixed_address: Option<Ipv4Addr>,
    /// `internal: true`: this network has no route to the outside.
    pub is_internal: bool,
}

/// The kind of address to which a service's name resolves inside its networks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum EndpointMode {
    /// The service's virtual address.
    #[default]
    Virtual,
    /// The addresses of its replicas (`dnsrr`).
    Replicas,
}

/// The networks of a service and its names in them. The default value stands for the stack's default network.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceNetworks {
    /// The networks that it joins, in order of `network`. Empty means the default network, without aliases.
    pub attachments: Vec<Attachment>,
    /// `container_name`, in lower case: one more name in all of its networks.
    pub container_name: Option<String>,
    /// `links`: lower-case aliases for other services of the stack. Only this service can resolve them.
    pub links: BTreeMap<String, ServiceName>,
    /// `external_links`: aliases for other names in the service's networks, all in lower case and private to it.
    pub external_links: BTreeMap<String, String>,
    /// The kind of address to which its name resolves.
    pub endpoint_mode: EndpointMode,
}

/// A node's claim on a subnet of the container pool.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SubnetClaim {
    /// The subnet.
    pub subnet: Ipv4Net,
    /// When the node claimed it, by its own clock.
    pub since: Wall,
    /// True once a container has had an address in the subnet. It is never cleared.
    pub was_used: bool,
}

/// The kind of a node's WireGuard device.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TunnelKind {
    /// The kernel's device.
    Kernel,
    /// A user-space dunlin process with a TUN device.
    UserSpace,
}

/// A node's end of the tunnels between hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TunnelInfo {
    /// Its WireGuard public key. It lasts as long as the node's identity.
    pub public_key: [u8; 32],
    /// The UDP port, at the addresses in the node's header.
    pub port: u16,
    /// The kind of its device.
    pub kind: TunnelKind,
}

/// The part of a node's header that the service network needs. A node without it is not in that network.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeNetwork {
    /// Its tunnel. The agent sets this.
    pub tunnel: TunnelInfo,
    /// The subnets that it claims. The core sets these.
    pub subnets: Vec<SubnetClaim>,
}

/// The faults that a node has found in its host's network. The default value has none.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NetworkFaults {
    /// The live nodes whose hosts do not answer through the tunnel, sorted, at most [`Self::MAX_PEERS`].
    pub unreachable: Vec<NodeId>,
    /// The nodes on the host's own LAN that answer only through a relay, sorted, at most [`Self::MAX_PEERS`].
    pub relayed: Vec<NodeId>,
    /// Why the host's tunnel or firewall does not follow the cluster's state, for people.
    pub failure: Option<String>,
    /// True if another program has removed the container engine's firewall rules.
    pub lacks_engine_rules: bool,
}

impl NetworkFaults {
    /// Most nodes in one list. A guess: beyond that, the fault is the reporting host's own.
    pub const MAX_PEERS: usize = 32;
}

/// The address range that contains both of a cluster's pools: container subnets and virtual addresses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PoolChoice {
    /// The first address of the range.
    pub first: Ipv4Addr,
    /// The length of its prefix.
    pub prefix_len: u8,
    /// When the range was chosen.
    pub since: Wall,
    /// True if an operator asked for this range in a cluster that was running already.
    pub is_requested: bool,
}

/// A service's claim on a virtual address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AddressClaim {
    /// The address.
    pub address: Ipv4Addr,
    /// When the service claimed it. The older of two claims wins.
    pub since: Wall,
    /// True if the service was last deployed without a service network. Its published ports then work at this address.
    pub has_port_aliases: bool,
    /// When a node noticed that the service was removed. The address is not reused for a day after that.
    pub freed: Option<Wall>,
}
