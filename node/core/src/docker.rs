//! The facts behind the cluster's Docker socket: which containers of this node mount it, and what runs in the cluster.
//!
//! `dunlin-docker` turns them into the answers of Docker's API.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, DockerView, Mount, MountSource, Resources, Service, ServiceKey, ServiceSpec, Workload,
};
use dunlin_network::{NetworkMap, Replica};
pub use dunlin_placement::cluster_socket_constraint;

use crate::engine::Node;
use crate::images::Reference;
use crate::network::map;
use crate::text::node_name;

/// The label that keeps Compose's `expose` for reverse proxies, as in `8080/tcp,53/udp`.
pub const EXPOSE_LABEL: &str = "dunlin.expose";

/// True if a mount's source is the socket of a container engine.
#[must_use]
pub fn is_engine_socket(mount: &Mount) -> bool {
    let MountSource::Host(host) = &mount.source else { return false };
    matches!(host.path.rsplit('/').next(), Some("docker.sock" | "podman.sock"))
}

/// True if a service has the labels or the variable by which a reverse proxy finds it.
#[must_use]
pub fn has_routes(spec: &ServiceSpec) -> bool {
    spec.labels.keys().any(|label| label.to_ascii_lowercase().starts_with("traefik.") || label.starts_with("caddy"))
        || spec.environment.keys().any(|name| name.starts_with("VIRTUAL_HOST"))
}

/// A well-known user of the engine's socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    /// A reverse proxy that finds its sites by labels or variables.
    ReverseProxy,
    /// A filter that passes the socket on to other containers over TCP.
    SocketProxy,
    /// Watchtower, which replaces containers.
    Watchtower,
}

impl Program {
    /// Recognises a program by the last part of its image's name, and Traefik also by its flags.
    #[must_use]
    pub fn of(workload: &Workload) -> Option<Self> {
        let image = workload.image()?;
        let is_traefik_flag = |word: &String| word.to_ascii_lowercase().starts_with("--providers.docker");
        match Reference::parse(&image.image).repository.rsplit('/').next()? {
            "traefik" | "nginx-proxy" | "docker-gen" | "caddy-docker-proxy" => Some(Self::ReverseProxy),
            "docker-socket-proxy" | "socket-proxy" => Some(Self::SocketProxy),
            "watchtower" => Some(Self::Watchtower),
            _ if image.command.iter().flatten().any(is_traefik_flag) => Some(Self::ReverseProxy),
            _ => None,
        }
    }
}

/// A service that mounts the cluster's socket. Its containers on one node share a socket.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Client {
    /// The service.
    pub service: ServiceKey,
    /// True for [`DockerView::Cluster`], and false for [`DockerView::Networks`].
    pub sees_all: bool,
}

/// A service with its allocations on all nodes.
#[derive(Debug)]
pub struct Deployed<'a> {
    /// Its name.
    pub key: &'a ServiceKey,
    /// The specification in force, or the last one of a removed service.
    pub service: &'a Service,
    /// Its networks and its virtual address.
    pub network: dunlin_network::Service,
    /// Its allocations that have not ended, on hosts that are not lost.
    pub replicas: Vec<DeployedReplica<'a>>,
}

/// An allocation of a [`Deployed`] service.
#[derive(Debug)]
pub struct DeployedReplica<'a> {
    /// Its place in the network.
    pub replica: Replica,
    /// Its record.
    pub record: &'a Allocation,
    /// The name of its host.
    pub host: String,
}

impl Node {
    /// A number that changes when a replica starts, stops, or changes its readiness, and when the node has come up.
    #[must_use]
    pub fn replicas_version(&self) -> u64 {
        self.view.addressing().map_version + u64::from(!self.view.grace) + u64::from(self.has_come_up())
    }

    /// True if the cluster has address pools. Without them no node builds a map of the service network.
    #[must_use]
    pub const fn has_pools(&self) -> bool {
        self.view.addressing().pools.is_some()
    }

    /// The processors and memory that the live nodes offer together.
    #[must_use]
    pub fn total_allocatable(&self) -> Resources {
        let live = self.view.nodes().values().filter(|known| self.view.is_up_state(known.state));
        live.filter_map(|known| known.stated()).fold(Resources::default(), |sum, header| sum.plus(&header.allocatable))
    }

    /// The allocations of this node that need the cluster's socket.
    #[must_use]
    pub fn docker_clients(&self) -> BTreeMap<AllocId, Client> {
        let mut clients = BTreeMap::new();
        for (id, own) in self.owned.map.iter().filter(|(_, own)| own.record.holds_resources()) {
            let service = &own.record.replica.service;
            // An adopted container may run a revision that no record describes any more.
            let spec = own.spec().or_else(|| Some(&self.view.network_spec(service)?.spec));
            let sees_all = match spec.map(|spec| spec.docker_view) {
                Some(DockerView::Cluster) => true,
                Some(DockerView::Networks) => false,
                Some(DockerView::Host) | None => continue,
            };
            clients.insert(*id, Client { service: service.clone(), sees_all });
        }
        clients
    }

    /// The services that have allocations. The host of a down node counts if it answers according to `probed`.
    pub fn deployed<'a>(&'a self, probed: Option<&'a NetworkMap>) -> impl Iterator<Item = Deployed<'a>> {
        let view = &self.view;
        let is_answering =
            move |node: NodeId| probed.and_then(|map| map.hosts.get(&node)).is_some_and(|it| !it.is_silent);
        view.allocated_services().filter_map(move |key| {
            let service = view.network_spec(key)?;
            let network = map::service(view, key);
            let stranded = network.stranded.iter().filter(|replica| is_answering(replica.node));
            let replicas = network.replicas.iter().chain(stranded).filter_map(|replica| {
                let record = view.allocation(replica.node, replica.alloc)?;
                Some(DeployedReplica { replica: *replica, record, host: node_name(view, replica.node) })
            });
            Some(Deployed { key, service, replicas: replicas.collect(), network })
        })
    }
}
