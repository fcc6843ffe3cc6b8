//! The service network: its pools, hosts and Compose networks.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, NetworkName, Phase, ReplicaKey, ServiceKey, TunnelKind};
use dunlin_network::{Host, Location, Membership, Readiness, Replica, Service};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::engine::Node;
use crate::network::{Namespace, map};
use crate::text::{node_name, replica_text};
use crate::view::View;

/// The whole service network. Everything is empty while the cluster has no pools.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NetworkReport {
    /// The range from which hosts claim their subnets.
    pub container_pool: Option<String>,
    /// The range of virtual addresses.
    pub service_pool: Option<String>,
    /// All members of the cluster, in the order of their names.
    pub hosts: Vec<NetworkHostRow>,
    /// The Compose networks that have a service, in the order of their names.
    pub networks: Vec<NetworkRow>,
}

/// A host's part in the service network.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NetworkHostRow {
    /// Its node's name.
    pub node: String,
    /// Its node's id.
    pub node_id: String,
    /// Its WireGuard device, `kernel` or `user-space`; none if it takes no part.
    pub device: Option<String>,
    /// The UDP port of its tunnel.
    pub port: Option<u16>,
    /// The host's own address in the container pool.
    pub address: Option<String>,
    /// Its subnets.
    pub subnets: Vec<String>,
    /// Subnets that it has lost, and from which its containers still have to move.
    pub lost_subnets: Vec<String>,
    /// True if its node is down or has left.
    pub down: bool,
}

/// A Compose network.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NetworkRow {
    /// Its name in the cluster.
    pub name: String,
    /// True if the network has no external connectivity.
    pub internal: bool,
    /// The nodes whose whole host is a member, because a process or a host-network container there is one.
    pub admitted_hosts: BTreeSet<String>,
    /// Its services.
    pub members: Vec<NetworkMemberRow>,
}

/// A service in one network.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NetworkMemberRow {
    /// `stack/service`.
    pub service: String,
    /// Its names in this network: its own, then its aliases.
    pub names: Vec<String>,
    /// Its virtual address.
    pub virtual_address: Option<String>,
    /// Its `ipv4_address` in this network.
    pub fixed_address: Option<String>,
    /// Its allocations that have not ended.
    pub replicas: Vec<NetworkReplicaRow>,
}

/// An allocation in a network.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NetworkReplicaRow {
    /// `stack/service.slot`.
    pub replica: String,
    /// Its node's name.
    pub node: String,
    /// `container` if it has an address, `host` if it uses its host's network, or `outside`.
    pub location: String,
    /// Its container's address.
    pub address: Option<String>,
    /// `starting`, `running`, `ready` or `stopping`.
    pub state: String,
}

/// The service network as this node sees it.
#[must_use]
pub fn network(node: &Node) -> NetworkReport {
    let view = node.view();
    let Some(map) = map::build(view) else { return NetworkReport::default() };
    let mut hosts: Vec<NetworkHostRow> = map.hosts.iter().map(|(id, host)| host_row(*id, host)).collect();
    hosts.sort_by(|a, b| a.node.cmp(&b.node));
    let mut networks: BTreeMap<&NetworkName, NetworkRow> = BTreeMap::new();
    for (key, service) in &map.services {
        for (name, membership) in &service.networks {
            let empty = || NetworkRow { name: name.to_string(), internal: true, ..NetworkRow::default() };
            let row = networks.entry(name).or_insert_with(empty);
            row.internal &= membership.is_internal;
            let on_host = service.replicas.iter().filter(|replica| replica.location == Location::Host);
            row.admitted_hosts.extend(on_host.map(|replica| node_name(view, replica.node)));
            row.members.push(member_row(view, key, service, membership));
        }
    }
    NetworkReport {
        container_pool: Some(map.pools.containers.to_string()),
        service_pool: Some(map.pools.services.to_string()),
        hosts,
        networks: networks.into_values().collect(),
    }
}

fn host_row(node: NodeId, host: &Host) -> NetworkHostRow {
    NetworkHostRow {
        node: host.name.to_string(),
        node_id: node.to_string(),
        device: host.tunnel.map(|tunnel| match tunnel.kind {
            TunnelKind::Kernel => "kernel".into(),
            TunnelKind::UserSpace => "user-space".into(),
        }),
        port: host.tunnel.map(|tunnel| tunnel.port),
        address: host.pool_address().map(|address| address.to_string()),
        subnets: host.subnets.iter().map(ToString::to_string).collect(),
        lost_subnets: host.lost_subnets.iter().map(ToString::to_string).collect(),
        down: host.is_down,
    }
}

fn member_row(view: &View, key: &ServiceKey, service: &Service, membership: &Membership) -> NetworkMemberRow {
    NetworkMemberRow {
        service: key.to_string(),
        names: core::iter::once(key.service.to_string()).chain(membership.aliases.iter().cloned()).collect(),
        virtual_address: service.virtual_address.map(|address| address.to_string()),
        fixed_address: membership.fixed_address.map(|address| address.to_string()),
        replicas: service.replicas.iter().map(|replica| replica_row(view, key, replica)).collect(),
    }
}

fn replica_row(view: &View, service: &ServiceKey, replica: &Replica) -> NetworkReplicaRow {
    NetworkReplicaRow {
        replica: replica_text(view, &ReplicaKey { service: service.clone(), slot: replica.slot }),
        node: node_name(view, replica.node),
        location: match replica.location {
            Location::Container(_) => "container",
            Location::Host => "host",
            Location::Outside => "outside",
        }
        .into(),
        address: replica.address().map(|address| address.to_string()),
        state: match replica.readiness {
            Readiness::Starting => "starting",
            Readiness::Running => "running",
            Readiness::Ready => "ready",
            Readiness::Stopping => "stopping",
        }
        .into(),
    }
}

/// A message if a running container has no address although its node takes part in the network.
pub(super) fn lacks_address(view: &View, node: NodeId, alloc: &Allocation) -> Option<String> {
    view.nodes().get(&node)?.stated()?.network.as_ref()?;
    let needs_one = Namespace::of(&view.network_spec(&alloc.replica.service)?.spec.workload) == Namespace::Own;
    let runs = matches!(alloc.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy);
    (needs_one && runs && alloc.address.is_none())
        .then(|| "has no address in the service network; `dunlin events` on its node shows why".to_string())
}
