//! The facts behind the cluster's Docker socket: which containers of this node mount it, and what runs in the cluster.
//!
//! `dunlin-docker` turns them into the answers of Docker's API.

use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::model::{Allocation, Service, ServiceKey, ServiceSpec, Workload};
use dunlin_network::Replica;
pub use dunlin_placement::cluster_socket_constraint;

use crate::images::Reference;

/// The label that keeps Compose's `expose` for reverse proxies, as in `8080/tcp,53/udp`.
pub const EXPOSE_LABEL: &str = "dunlin.expose";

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
    /// True for `DockerView::Cluster`, and false for `DockerView::Networks`.
    ///
    /// [`DockerView::Networks`]: dunlin_gossip::model::DockerView::Networks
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
