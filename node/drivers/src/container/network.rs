//! Puts containers into the service network. Each subnet of this host gets a Docker network, and each container gets
//! the address that the core assigned.
//!
//! A Docker network is created when a container needs it, so it does not matter that somebody prunes an empty one.

mod attach;
mod cleanup;
mod namespace;
mod routes;
mod tag;

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub(crate) use attach::Interfaces;
use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{
    ContainerCreateBody, EndpointIpamConfig, EndpointSettings, Ipam, IpamConfig, NetworkConnectRequest,
    NetworkCreateRequest, NetworkDisconnectRequest, NetworkingConfig,
};
use bollard::query_parameters::InspectNetworkOptions;
pub use cleanup::remove_docker_networks;
use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::FaultKind;
use dunlin_network::{NetworkMap, gateway, subnet_of};
use ipnet::Ipv4Net;
pub use tag::NameTag;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

use super::bridge::BRIDGE_OPTION;
use super::calls::{call, describe_error, status};
use super::engine::{Engine, PING_TIMEOUT};
use super::volumes::sees_host;
use crate::Drivers;
use crate::blocking::blocking;

/// The label whose value is the name of the tunnel device that a Docker network belongs to.
const TUNNEL_LABEL: &str = "dunlin.tunnel";
/// The network of a container that started before its host had the service network.
const DEFAULT_NETWORK: &str = "bridge";
const NODE_LABEL: &str = "dunlin.node";
/// Without this option, engines from version 28 on drop packets from the tunnel. Version 27 rejects it.
const GATEWAY_MODE: (&str, &str) = ("com.docker.network.bridge.gateway_mode_ipv4", "nat-unprotected");
const FIRST_WITH_GATEWAY_MODE: u32 = 28;
/// How long a container waits for the firewall rules for its address. They take milliseconds unless the firewall fails.
const RULES_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the agent's start waits for the engine to describe itself.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a network check is cached, so that many concurrent starts do not each query the engine.
const CHECK_CACHE_TIME: Duration = Duration::from_secs(1);

/// Why a container engine cannot use the service network.
#[derive(Debug, thiserror::Error)]
pub enum EngineObstacle {
    /// The engine's bridges or files are not visible to the agent.
    #[error("the container engine runs on another host, or in other namespaces than the agent")]
    Remote,
    /// The engine's bridges are in its own namespace.
    #[error("the container engine is rootless")]
    Rootless,
    /// Podman's networks have different options and rules.
    #[error("the container engine is Podman")]
    Podman,
}

/// The newest map that the host's rules enforce; none before the first.
pub type AppliedMap = watch::Receiver<Option<Arc<NetworkMap>>>;

/// The driver's link to the host's running network.
#[derive(Debug)]
pub struct NetworkLink {
    /// The tag in the names of this node's Docker networks.
    pub tag: NameTag,
    /// The MTU of the containers' interfaces.
    pub mtu: u16,
    /// This node.
    pub node: NodeId,
    /// The map that the host's rules enforce.
    pub applied: AppliedMap,
}

/// The engine's state for the service network.
#[derive(Debug, Default)]
pub(crate) struct Networks {
    /// Empty on a node that is not in the service network.
    link: OnceLock<NetworkLink>,
    /// The subnet whose network was checked last, and when. The lock is held while a network is created or removed,
    /// because engines before version 25 can create two networks with one name.
    checked: Mutex<Option<(Ipv4Net, Instant)>>,
}

impl Drivers {
    /// Fails if the engine is known to be unfit for the service network. An absent engine passes.
    pub async fn check_engine_for_network(&self) -> Result<(), EngineObstacle> {
        let engine = &self.shared.engine;
        // An engine that its socket has just started may be Podman, and its answer decides for the agent's lifetime.
        if engine.client().is_err() && engine.is_silent() {
            engine.ping(PING_TIMEOUT).await;
        }
        let if_slow = if engine.is_bridge_elsewhere() { Err(EngineObstacle::Remote) } else { Ok(()) };
        timeout(CHECK_TIMEOUT, engine.check_for_network()).await.unwrap_or(if_slow)
    }

    /// The map that the host's rules enforce. `None` on a node that is not in the service network.
    #[must_use]
    pub fn watch_applied_map(&self) -> Option<AppliedMap> {
        self.shared.engine.link().ok().map(|link| link.applied.clone())
    }

    /// Lets containers into the network. The agent calls it once, before the first command.
    pub fn join_network(&self, link: NetworkLink) {
        let engine = Arc::clone(&self.shared.engine);
        if engine.networks.link.set(link).is_ok() {
            self.shared.runtime.spawn(async move { engine.remove_unused_networks().await });
        }
    }
}

impl NetworkLink {
    /// The subnets that this host owns; none before the first map.
    fn list_subnets(&self) -> Option<Vec<Ipv4Net>> {
        let applied = self.applied.borrow();
        Some(applied.as_ref()?.hosts.get(&self.node).map(|host| host.subnets.clone()).unwrap_or_default())
    }

    /// Waits for an applied map that meets a condition.
    async fn wait_for(&self, is_met: impl Fn(&NetworkMap) -> bool) -> Result<Arc<NetworkMap>, String> {
        let mut applied = self.applied.clone();
        let found = timeout(RULES_TIMEOUT, applied.wait_for(|map| map.as_deref().is_some_and(&is_met))).await;
        let map = found.ok().and_then(|found| found.ok()?.clone());
        map.ok_or_else(|| "the host has no firewall rules for its address; `dunlin status` says why".to_owned())
    }
}

impl Engine {
    fn link(&self) -> Result<&NetworkLink, String> {
        self.networks.link.get().ok_or_else(|| "this node takes no part in the service network".to_owned())
    }

    /// True if the engine's default network is not in this host's network namespace.
    fn is_bridge_elsewhere(&self) -> bool {
        self.bridge().is_some_and(|bridge| !dunlin_host::has_address(bridge))
    }

    async fn check_for_network(&self) -> Result<(), EngineObstacle> {
        if !self.has_unix_socket() {
            return Err(EngineObstacle::Remote);
        }
        if self.is_podman() {
            return Err(EngineObstacle::Podman);
        }
        let Ok(docker) = self.client() else { return Ok(()) };
        let info = call(docker.info()).await.unwrap_or_default();
        if info.security_options.iter().flatten().any(|option| option == "name=rootless") {
            Err(EngineObstacle::Rootless)
        } else if self.is_bridge_elsewhere() || !sees_host(&info).await {
            Err(EngineObstacle::Remote)
        } else {
            Ok(())
        }
    }

    /// Waits until the host's rules know a new container's address. Before that they would refuse its first packets.
    pub(crate) async fn wait_for_rules(&self, spec: &StartSpec) -> Result<(), StartFailure> {
        let Some(address) = spec.network_address else { return Ok(()) };
        let has_replica = |map: &NetworkMap| {
            let mut replicas =
                map.services.get(&spec.replica.service).into_iter().flat_map(|service| &service.replicas);
            replicas.any(|replica| replica.alloc == spec.alloc && replica.address() == Some(address))
        };
        self.link().map_err(StartFailure::Other)?.wait_for(has_replica).await.map(drop).map_err(StartFailure::Other)
    }

    /// Puts the core's address into the request that creates a container.
    pub(crate) async fn set_address(
        &self,
        docker: &Docker,
        spec: &StartSpec,
        body: &mut ContainerCreateBody,
    ) -> Result<(), StartFailure> {
        let Some(address) = spec.network_address else { return Ok(()) };
        let network = self.provide_network(docker, subnet_of(address)).await.map_err(StartFailure::Other)?;
        self.save_address(spec.alloc, spec.attempt, address).await;
        place_in_network(body, network, address);
        Ok(())
    }

    /// Gives a stopped container the address that a request has. Of its other networks it keeps those that a user added.
    pub(crate) async fn renew_address(
        &self,
        docker: &Docker,
        id: &str,
        networks: &HashMap<String, EndpointSettings>,
        body: &ContainerCreateBody,
    ) -> Result<(), Error> {
        let mut wanted = body.networking_config.iter().flat_map(|config| config.endpoints_config.iter().flatten());
        let Some((name, endpoint)) = wanted.find(|(_, endpoint)| endpoint.ipam_config.is_some()) else { return Ok(()) };
        // The container names its network by an id, and somebody may have pruned that network.
        let network_id = call(docker.inspect_network(name, None::<InspectNetworkOptions>)).await?.id;

        let mut is_connected = false;
        for (old_name, old) in networks {
            let has_address = read_fixed_address(old) == read_fixed_address(endpoint);
            if old_name == name && old.network_id == network_id && has_address {
                is_connected = true;
            } else if old_name == DEFAULT_NETWORK || is_service_network(old_name, old) {
                let request = NetworkDisconnectRequest { container: id.to_owned(), force: Some(true) };
                call(docker.disconnect_network(old_name, request)).await?;
            }
        }
        if is_connected {
            return Ok(());
        }
        let request = NetworkConnectRequest { container: id.to_owned(), endpoint_config: Some(endpoint.clone()) };
        call(docker.connect_network(name, request)).await
    }

    /// Creates the Docker network of this host's first usable subnet, if the host has one.
    pub(crate) async fn prepare_network(&self) -> Result<(), String> {
        let (Ok(link), Ok(docker)) = (self.link(), self.client()) else { return Ok(()) };
        let blocked = self.faults.list_subjects(FaultKind::SUBNET_BLOCKED);
        let mut own = link.list_subnets().into_iter().flatten();
        let Some(subnet) = own.find(|subnet| !blocked.contains(&subnet.to_string())) else { return Ok(()) };
        self.provide_network(&docker, subnet).await.map(drop)
    }

    /// Tries again to create the networks that are outdated or blocked. An outdated one can go once it is empty.
    pub(crate) async fn retry_faulty_networks(&self) {
        let (Ok(link), Ok(docker)) = (self.link(), self.client()) else { return };
        let Some(own) = link.list_subnets() else { return };
        for kind in [FaultKind::NETWORK_OUTDATED, FaultKind::SUBNET_BLOCKED] {
            for subject in self.faults.list_subjects(kind) {
                let Some(subnet) = subject.parse().ok().filter(|subnet| own.contains(subnet)) else {
                    self.faults.clear(kind, &subject);
                    continue;
                };
                if let Err(why) = self.provide_network(&docker, subnet).await {
                    tracing::debug!(why, "cannot replace a faulty network");
                }
            }
        }
    }

    /// Returns the name of a subnet's Docker network, which it creates if need be.
    async fn provide_network(&self, docker: &Docker, subnet: Ipv4Net) -> Result<String, String> {
        let link = self.link()?;
        let name = link.tag.docker_network(subnet);
        let mut checked = self.networks.checked.lock().await;
        if checked.is_some_and(|(last, at)| last == subnet && at.elapsed() < CHECK_CACHE_TIME) {
            return Ok(name);
        }
        let refused = |error: Error| format!("cannot create network {name}: {}", describe_error(&error));
        let found = call(docker.inspect_network(&name, None::<InspectNetworkOptions>)).await;
        let options = found.as_ref().ok().and_then(|network| network.options.as_ref());
        let has_mode = options.is_some_and(|all| all.contains_key(GATEWAY_MODE.0));
        // The engine runs several programs to tell its version.
        let needs_mode = !has_mode
            && needs_gateway_mode(&call(docker.version()).await.map_err(refused)?.version.unwrap_or_default());
        let is_missing = match found {
            // Options are fixed at creation, so recreate the network. That fails while it has containers.
            Ok(_) if needs_mode => {
                let removed = call(docker.remove_network(&name)).await;
                removed.inspect_err(|error| tracing::warn!(name, %error, "{OUTDATED}")).is_ok()
            }
            Ok(_) => false,
            Err(error) if status(&error) == Some(404) => true,
            Err(error) => return Err(refused(error)),
        };
        let is_outdated = needs_mode && !is_missing;
        self.faults.record(FaultKind::NETWORK_OUTDATED, &subnet.to_string(), is_outdated.then_some(OUTDATED));
        let bridge = link.tag.bridge(subnet);
        if is_missing {
            self.check_for_network().await.map_err(|why| format!("{why}; restart the agent with --network off"))?;
            if let Err(error) = call(docker.create_network(network_request(link, subnet, needs_mode))).await {
                // Docker stores a new network's bridge first. After a power cut in between, it restores that bridge
                // at each start, and no request can remove it.
                if status(&error).is_some() && dunlin_host::interface_address(&bridge).is_some() {
                    self.faults.raise(FaultKind::SUBNET_BLOCKED, &subnet.to_string(), describe_error(&error));
                }
                return Err(refused(error));
            }
        }
        self.faults.clear(FaultKind::SUBNET_BLOCKED, &subnet.to_string());

        // Containers on a new bridge would not be isolated from each other until the firewall's next check.
        let filter = move || dunlin_firewall::filter_bridge(&bridge).map_err(std::io::Error::other);
        blocking(filter).await.map_err(|error| error.to_string())?;
        *checked = Some((subnet, Instant::now()));
        Ok(name)
    }
}

const OUTDATED: &str =
    "the network predates the engine's upgrade and is cut off from other hosts; drain this node once";

/// True if an engine of this version needs [`GATEWAY_MODE`].
fn needs_gateway_mode(version: &str) -> bool {
    version.split('.').next().and_then(|major| major.parse().ok()).is_some_and(|n: u32| n >= FIRST_WITH_GATEWAY_MODE)
}

fn network_request(link: &NetworkLink, subnet: Ipv4Net, needs_mode: bool) -> NetworkCreateRequest {
    let options = [
        (BRIDGE_OPTION, link.tag.bridge(subnet)),
        // dunlin's own firewall rule masquerades instead, and exempts the cluster's pools.
        ("com.docker.network.bridge.enable_ip_masquerade", "false".to_owned()),
        ("com.docker.network.driver.mtu", link.mtu.to_string()),
    ];
    let options = options.into_iter().chain(needs_mode.then(|| (GATEWAY_MODE.0, GATEWAY_MODE.1.to_owned())));
    let labels = [(TUNNEL_LABEL, link.tag.device()), (NODE_LABEL, link.node.to_string())];
    let range = IpamConfig {
        subnet: Some(subnet.to_string()),
        gateway: Some(gateway(subnet).to_string()),
        ..Default::default()
    };
    NetworkCreateRequest {
        name: link.tag.docker_network(subnet),
        driver: Some("bridge".to_owned()),
        ipam: Some(Ipam { config: Some(vec![range]), ..Ipam::default() }),
        options: Some(options.map(|(key, value)| (key.to_owned(), value)).collect()),
        labels: Some(labels.map(|(key, value)| (key.to_owned(), value)).into()),
        ..NetworkCreateRequest::default()
    }
}

/// True if a container's interface, running or not, is in the service network.
pub(crate) fn is_service_network(name: &str, endpoint: &EndpointSettings) -> bool {
    read_fixed_address(endpoint).is_some_and(|address| NameTag::is_docker_network(name, subnet_of(address)))
}

/// The address that a container has asked for. The engine remembers it while the container is stopped.
fn read_fixed_address(endpoint: &EndpointSettings) -> Option<Ipv4Addr> {
    endpoint.ipam_config.as_ref()?.ipv4_address.as_ref()?.parse().ok()
}

fn endpoint_at(address: Ipv4Addr) -> EndpointSettings {
    let address = EndpointIpamConfig { ipv4_address: Some(address.to_string()), ..EndpointIpamConfig::default() };
    EndpointSettings { ipam_config: Some(address), ..EndpointSettings::default() }
}

/// Replaces the engine's default network by ours. The container keeps the MAC address of its Compose file.
fn place_in_network(body: &mut ContainerCreateBody, network: String, address: Ipv4Addr) {
    let before = body.networking_config.take().and_then(|config| config.endpoints_config);
    let mac_address = before.into_iter().flatten().find_map(|(_, endpoint)| endpoint.mac_address);
    let endpoints = [(network.clone(), EndpointSettings { mac_address, ..endpoint_at(address) })];
    body.networking_config = Some(NetworkingConfig { endpoints_config: Some(endpoints.into()) });
    body.host_config.get_or_insert_default().network_mode = Some(network);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_engines_from_version_28_get_the_gateway_mode() {
        let versions = ["20.10.24+dfsg1", "27.5.1", "28.0.0", "29.1.0-rc.1", "dev"];
        assert_eq!(versions.map(needs_gateway_mode), [false, false, true, true, false]);
    }
}
