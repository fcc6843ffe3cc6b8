//! Converts published ports to and from the engine's API.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use bollard::models::{ContainerSummary, PortBinding, PortMap, PortSummary};
use bollard::query_parameters::ListContainersOptions;
use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_gossip::model::{AllocId, PortHolder, PublishedPort};

use super::{Engine, LABEL};
use crate::container::calls::call;
use crate::ports;

impl Engine {
    /// The addresses at which the engine is to publish each port of a container.
    ///
    /// # Errors
    /// A port is taken at one of its required addresses, or the host lacks that address.
    pub(super) async fn port_map(&self, spec: &StartSpec) -> Result<PortMap, StartFailure> {
        ports::check_routed(self, spec).await?;
        let mut bindings = PortMap::new();
        for (port, addresses) in ports::publish(spec, self.publish_on)? {
            let binding =
                |ip: IpAddr| PortBinding { host_ip: Some(ip.to_string()), host_port: Some(port.outer.to_string()) };
            bindings
                .entry(port_key(port))
                .or_default()
                .get_or_insert_default()
                .extend(addresses.into_iter().map(binding));
        }
        Ok(bindings)
    }

    /// All running containers, whoever started them; none if the engine does not answer.
    pub(super) async fn list_running(&self) -> Option<Vec<ContainerSummary>> {
        call(self.client().ok()?.list_containers(None::<ListContainersOptions>)).await.ok()
    }

    /// Where each running container of this node is published, by allocation and attempt.
    pub(crate) async fn list_bindings(&self) -> Option<BTreeMap<(AllocId, u32), Vec<SocketAddr>>> {
        let bindings = |container: &ContainerSummary| {
            let found = self.read(container).filter(|_| self.is_own(container))?;
            Some(((found.alloc, found.attempt), container.ports.iter().flatten().filter_map(published_at).collect()))
        };
        Some(self.list_running().await?.iter().filter_map(bindings).collect())
    }

    /// The container that publishes a port at one of these addresses.
    pub(crate) async fn find_publisher(
        &self,
        spec: &StartSpec,
        port: &PublishedPort,
        addresses: &[IpAddr],
    ) -> Option<PortHolder> {
        let is_in_the_way = |held: &PortSummary| {
            let collides = |at: SocketAddr| addresses.iter().any(|ip| ports::overlaps(at.ip(), *ip));
            held.typ.is_some_and(|protocol| protocol.as_ref() == port.protocol.as_str())
                && published_at(held).is_some_and(|at| at.port() == port.outer && collides(at))
        };
        let running = self.list_running().await?;
        let holder = running.iter().find(|container| container.ports.iter().flatten().any(is_in_the_way))?;
        let name = holder.names.as_ref()?.first()?.trim_start_matches('/').to_owned();
        Some(match label(holder, "replica") {
            Some(replica) if self.is_own(holder) && *replica == spec.replica.to_string() => {
                PortHolder::PreviousContainer(name)
            }
            Some(replica) => PortHolder::Replica(replica.clone()),
            None => PortHolder::Container(name),
        })
    }

    fn is_own(&self, container: &ContainerSummary) -> bool {
        label(container, "cluster") == Some(&self.cluster.to_string())
            && label(container, "node") == Some(&self.node.to_string())
    }
}

/// The engine's name of a container's port: `80/tcp`.
fn port_key(port: &PublishedPort) -> String {
    format!("{}/{}", port.inner, port.protocol.as_str())
}

/// The ports that a container exposes: those with a binding, and the routed ones.
pub(super) fn exposed_ports(spec: &StartSpec) -> BTreeSet<String> {
    spec.ports.iter().filter(|_| !spec.workload.is_on_host_network()).map(port_key).collect()
}

fn label<'a>(container: &'a ContainerSummary, name: &str) -> Option<&'a String> {
    container.labels.as_ref()?.get(&format!("{LABEL}{name}"))
}

/// Podman leaves the address out where it means 0.0.0.0.
fn published_at(port: &PortSummary) -> Option<SocketAddr> {
    let ip = port.ip.as_deref().and_then(|ip| ip.parse().ok()).unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    Some(SocketAddr::new(ip, port.public_port?))
}

/// The port that an error of the engine reports as taken.
pub(super) fn taken_port(error: &str, spec: &StartSpec) -> Option<u16> {
    let is_taken = error.contains("port is already allocated") || error.contains("address already in use");
    let is_named = |port: &u16| {
        error.split(&format!(":{port}")).skip(1).any(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()))
    };
    spec.ports.iter().map(|port| port.outer).find(|port| is_taken && is_named(port))
}
