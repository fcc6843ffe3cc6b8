//! The questions that a DNS server asks a service network, whose members get answers that depend on the client.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::ServiceKey;

/// A DNS client that is a member of the service network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Asker {
    /// The node on which the client runs.
    pub node: NodeId,
    /// The container's address. `None` for a process or a container on the host's network.
    pub address: Option<Ipv4Addr>,
    /// The client's services, all from one stack. There are several if they share a network namespace.
    pub services: Vec<ServiceKey>,
}

impl Asker {
    /// The name of the client's stack, in lower case.
    #[must_use]
    pub fn stack(&self) -> String {
        self.services.first().map(|key| key.stack.as_str().to_ascii_lowercase()).unwrap_or_default()
    }
}

/// The result of resolving a name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Resolved {
    /// The addresses. Empty if the name exists but no replica runs.
    pub addresses: Vec<IpAddr>,
    /// An equivalent name, relative to the cluster's zone. It is set if clients reach the replicas at their hosts'
    /// addresses. The zone's records for this name take precedence over `addresses`, because only the zone knows on
    /// which addresses a process listens.
    pub zone_name: Option<String>,
}

/// The members of a service network, and the names that each of them sees.
pub trait MemberNames: Debug + Send + Sync {
    /// True if the address is in the container pool and is not a host's gateway address, so only a container can have
    /// it.
    fn is_container_address(&self, address: Ipv4Addr) -> bool;

    /// True if the address lies in one of the cluster's pools.
    fn is_in_pools(&self, address: Ipv4Addr) -> bool;

    /// The container with this address.
    fn container(&self, address: Ipv4Addr) -> Option<&Asker>;

    /// The pool address of the client's node, unless that is this node.
    fn find_peer_server(&self, client: &Asker) -> Option<Ipv4Addr>;

    /// The processes and host-network containers that a stack has on this host. `stack` is in lower case.
    fn host_members(&self, stack: &str) -> Option<&Asker>;

    /// The processes and host-network containers of the other host with this address, by the name of their stack in
    /// lower case. `None` if it has none.
    fn peer_members(&self, address: IpAddr) -> Option<&BTreeMap<String, Asker>>;

    /// True if all of the client's networks are internal. The client's DNS queries must then stay inside the cluster.
    fn is_internal(&self, client: &Asker) -> bool;

    /// Returns the name of the container at `address`, relative to the cluster's zone, if the client may reach the
    /// container.
    fn name_of(&self, client: &Asker, address: Ipv4Addr) -> Option<String>;

    /// Resolves a name that is in lower case and has no zone suffix. Returns `None` if none of the client's networks
    /// has the name.
    fn resolve(&self, client: &Asker, name: &str) -> Option<Resolved>;

    /// The address at which a client reaches the HTTP route with this name. It counts only if the upstream resolvers
    /// say that the name does not exist. `container` is `None` for a client on this host's network.
    fn find_route_address(&self, container: Option<&Asker>, name: &str) -> Option<Ipv4Addr>;
}
