//! Reads the engine's default network, which provides the host's address for containers and the engine's run id.
//! Also asks what the engine needs of the host's bridges.

use std::net::IpAddr;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::LocalNodeState;
use bollard::query_parameters::{InspectNetworkOptions, ListNetworksOptions};

use super::calls::{call, status};
use crate::Drivers;

/// The Docker option that names a network's interface.
pub(super) const BRIDGE_OPTION: &str = "com.docker.network.bridge.name";
/// The option that lets the containers of a network reach each other.
const ICC_OPTION: &str = "com.docker.network.bridge.enable_icc";

/// The engine's use of bridges, as its API reports it.
#[derive(Debug)]
pub struct EngineSurvey {
    /// The engine's version.
    pub version: String,
    /// True if it is in a swarm, or has a network whose containers must not reach each other.
    pub filters_bridges: bool,
}

impl Drivers {
    /// Returns `None` if the engine does not answer.
    pub async fn survey_engine(&self) -> Option<EngineSurvey> {
        let docker = self.shared.engine.client().ok()?;
        let info = call(docker.info()).await.ok()?;
        let networks = call(docker.list_networks(None::<ListNetworksOptions>)).await.ok()?;
        let is_in_swarm = info.swarm.and_then(|swarm| swarm.local_node_state) == Some(LocalNodeState::ACTIVE);
        let mut icc = networks.iter().filter_map(|network| network.options.as_ref()?.get(ICC_OPTION));
        let filters_bridges = is_in_swarm || icc.any(|value| !["true", "1"].contains(&value.as_str()));
        Some(EngineSurvey { version: info.server_version.unwrap_or_default(), filters_bridges })
    }
}

/// Returns an id that changes when an engine restart stops all containers: the id of the default network. Docker
/// recreates that network on such a restart, and keeps it if containers survive. Podman's containers always survive,
/// and its id is constant. Empty if there is no such network, or a proxy in front of the engine hides it.
pub(crate) async fn engine_run_id(docker: &Docker) -> Result<String, Error> {
    match call(docker.inspect_network("bridge", None::<InspectNetworkOptions>)).await {
        Ok(network) => Ok(network.id.unwrap_or_default()),
        Err(error) if matches!(status(&error), Some(403 | 404)) => Ok(String::new()),
        Err(error) => Err(error),
    }
}

/// Finds this host's address in the default network. Tries Docker's name for that network, then Podman's.
pub(crate) async fn find(docker: &Docker) -> Option<IpAddr> {
    for name in ["bridge", "podman"] {
        if let Ok(network) = call(docker.inspect_network(name, None::<InspectNetworkOptions>)).await {
            let configs = network.ipam.and_then(|ipam| ipam.config).unwrap_or_default();
            let gateway = configs.into_iter().find_map(|config| config.gateway?.parse().ok());
            // Docker omits a gateway that it chose itself.
            let interface = network.options.and_then(|mut options| options.remove(BRIDGE_OPTION));
            return gateway.or_else(|| dunlin_host::interface_address(&interface?));
        }
    }
    None
}
