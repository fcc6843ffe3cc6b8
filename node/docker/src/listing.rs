//! The running containers of the cluster as a node's view has them, and which client sees which.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_core::docker::{Client, Deployed, DeployedReplica, EXPOSE_LABEL, Program, has_routes};
use dunlin_core::images::as_written;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, EndpointMode, NetworkName, Phase, PublishedPort, Resources, ServiceKey, Slot};
use dunlin_gossip::time::Wall;
use dunlin_network::{Location, Membership, NetworkMap, Readiness};

use crate::details::is_public;

/// The facts that all containers of a service share.
///
/// They come from the revision in force, also for older containers. Traefik drops a router that two containers define
/// differently, so a change of labels would otherwise take the site down for the whole update.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Service {
    pub(crate) key: ServiceKey,
    pub(crate) image: String,
    pub(crate) labels: BTreeMap<String, String>,
    /// The public variables, as `NAME=value`.
    pub(crate) environment: Vec<String>,
    /// The ports of `ports` and `expose`, as in `80/tcp`.
    pub(crate) exposed: BTreeSet<String>,
    pub(crate) networks: BTreeMap<NetworkName, Membership>,
    /// True if it is on its host's network and has a proxy's labels.
    pub(crate) is_host_site: bool,
}

/// Docker's word for the readiness of a container. Proxies send requests only to a healthy one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Health {
    Starting,
    Healthy,
    Unhealthy,
}

impl Health {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
        }
    }
}

/// Where the clients on this node reach a container.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Address {
    At(IpAddr),
    /// On this host, outside the service network. The engine knows the address.
    Local,
    /// On another host, and one of the two is outside the service network.
    Unreachable,
}

/// One run of an allocation's container.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Run {
    pub(crate) service: Arc<Service>,
    pub(crate) node: NodeId,
    pub(crate) host: String,
    pub(crate) alloc: AllocId,
    pub(crate) restarts: u32,
    pub(crate) slot: Slot,
    pub(crate) name: String,
    pub(crate) since: Wall,
    pub(crate) health: Health,
    pub(crate) address: Address,
    pub(crate) ports: Vec<PublishedPort>,
}

/// The containers that the clients of one node see.
#[derive(Debug)]
pub struct Listing {
    /// The networks that each client sees. `None` stands for the whole cluster.
    pub(crate) scopes: BTreeMap<Client, Option<BTreeSet<NetworkName>>>,
    pub(crate) runs: Vec<Arc<Run>>,
    /// The processors and memory of the cluster.
    pub(crate) capacity: Resources,
}

impl Listing {
    /// Lists what the clients on node `me` see. `map` is its service network, if it takes part in that.
    #[must_use]
    pub fn new(
        me: NodeId,
        clients: BTreeSet<Client>,
        all: &[Deployed<'_>],
        map: Option<&NetworkMap>,
        capacity: Resources,
    ) -> Self {
        let mut scopes = BTreeMap::new();
        for client in clients {
            let networks = (!client.sees_all).then(|| list_networks(&client.service, all));
            scopes.insert(client, networks);
        }
        let mut runs = Vec::new();
        for deployed in all {
            let is_seen = is_host_site(deployed)
                || scopes
                    .iter()
                    .any(|(client, scope)| sees(client, scope.as_ref(), deployed.key, &deployed.network.networks));
            let Some(service) = is_seen.then(|| describe(deployed)).flatten().map(Arc::new) else { continue };
            for replica in &deployed.replicas {
                let Some(health) = judge_health(replica) else { continue };
                runs.push(Arc::new(Run {
                    service: Arc::clone(&service),
                    node: replica.replica.node,
                    host: replica.host.clone(),
                    alloc: replica.replica.alloc,
                    restarts: replica.record.restarts,
                    slot: replica.replica.slot,
                    name: name(deployed, replica),
                    since: replica.record.since,
                    health,
                    address: choose_address(me, deployed, replica, map),
                    ports: replica.record.ports.clone(),
                }));
            }
        }
        Self { scopes, runs, capacity }
    }
}

/// True if a client with this scope sees a service with these networks.
pub(crate) fn sees(
    client: &Client,
    scope: Option<&BTreeSet<NetworkName>>,
    service: &ServiceKey,
    networks: &BTreeMap<NetworkName, Membership>,
) -> bool {
    client.service == *service || scope.is_none_or(|scope| networks.keys().any(|name| scope.contains(name)))
}

/// True for a site on its host's network. It can join no network of a proxy, so every client sees it.
fn is_host_site(deployed: &Deployed<'_>) -> bool {
    let spec = &deployed.service.spec;
    spec.workload.is_on_host_network() && has_routes(spec)
}

/// The networks of a client. A socket proxy also gets those of the reverse proxies that can reach it.
fn list_networks(client: &ServiceKey, all: &[Deployed<'_>]) -> BTreeSet<NetworkName> {
    let program = |deployed: &Deployed<'_>| Program::of(&deployed.service.spec.workload);
    let Some(own) = all.iter().find(|deployed| deployed.key == client) else { return BTreeSet::new() };
    let mut networks: BTreeSet<NetworkName> = own.network.networks.keys().cloned().collect();
    if program(own) == Some(Program::SocketProxy) {
        for proxy in all.iter().filter(|other| program(other) == Some(Program::ReverseProxy)) {
            if proxy.network.networks.keys().any(|name| own.network.networks.contains_key(name)) {
                networks.extend(proxy.network.networks.keys().cloned());
            }
        }
    }
    networks
}

/// Describes a service of containers. Processes are not listed.
fn describe(deployed: &Deployed<'_>) -> Option<Service> {
    let spec = &deployed.service.spec;
    let image = as_written(spec, spec.workload.image()?).to_string();
    let public = spec.environment.iter().filter(|(name, _)| is_public(name));
    let targets = spec.ports.iter().filter_map(|port| Some(format!("{}/{}", port.target?, port.protocol.as_str())));
    let exposed = spec.labels.get(EXPOSE_LABEL).into_iter().flat_map(|list| list.split(',')).map(ToString::to_string);
    Some(Service {
        key: deployed.key.clone(),
        image,
        labels: spec.labels.clone(),
        environment: public.map(|(name, value)| format!("{name}={value}")).collect(),
        exposed: targets.chain(exposed).collect(),
        networks: deployed.network.networks.clone(),
        is_host_site: is_host_site(deployed),
    })
}

/// The health of a replica's container. `None` if it has no running one.
fn judge_health(replica: &DeployedReplica<'_>) -> Option<Health> {
    match replica.replica.readiness {
        Readiness::Starting => None,
        Readiness::Ready => Some(Health::Healthy),
        Readiness::Running if replica.record.phase == Phase::Running => Some(Health::Starting),
        Readiness::Running | Readiness::Stopping => Some(Health::Unhealthy),
    }
}

/// The name that Docker Compose gives a container. A global service has its host's name in place of a number.
fn name(deployed: &Deployed<'_>, replica: &DeployedReplica<'_>) -> String {
    let spec = &deployed.service.spec;
    let ServiceKey { stack, service } = deployed.key;
    let given = spec.cased_container_name.as_ref().or(spec.networks.container_name.as_ref());
    match (replica.replica.slot, given) {
        (Slot::Number(1), Some(given)) => given.clone(),
        (Slot::Node(_), _) => format!("{stack}-{service}-{}", replica.host),
        (slot @ (Slot::Number(_) | Slot::Run(..)), _) => format!("{stack}-{service}-{slot}"),
    }
}

/// Prefers the service's virtual address. The kernel then chooses a ready replica, however late a proxy learns of an
/// update. A proxy with sticky sessions has to tell the replicas apart, and gets their own addresses.
fn choose_address(
    me: NodeId,
    deployed: &Deployed<'_>,
    replica: &DeployedReplica<'_>,
    map: Option<&NetworkMap>,
) -> Address {
    let is_routed = map.and_then(|map| map.hosts.get(&me)?.pool_address()).is_some();
    let is_sticky = deployed.service.spec.labels.keys().any(|label| chooses_replicas(label));
    let is_balanced = deployed.network.endpoint_mode == EndpointMode::Virtual && !is_sticky;
    match replica.replica.location {
        Location::Container(own) if is_routed => {
            Address::At(deployed.network.virtual_address.filter(|_| is_balanced).unwrap_or(own).into())
        }
        Location::Host => replica.record.endpoint.as_ref().map_or(Address::Unreachable, |at| Address::At(at.node)),
        Location::Container(_) | Location::Outside if replica.replica.node == me => Address::Local,
        Location::Container(_) | Location::Outside => Address::Unreachable,
    }
}

/// True if a label tells Traefik, nginx-proxy or Caddy how to choose among replicas. Traefik ignores the case.
fn chooses_replicas(label: &str) -> bool {
    let label = label.to_ascii_lowercase();
    [".loadbalancer.sticky", ".nginx-proxy.loadbalance", ".lb_policy"].iter().any(|part| label.contains(part))
}
