//! Reads the engine's default network, which provides the host's address for containers and the engine's run id.

use std::net::IpAddr;

use bollard::Docker;
use bollard::errors::Error;
use bollard::query_parameters::InspectNetworkOptions;

use super::engine::{call, status};
use crate::host;

/// The Docker option that names a network's interface.
pub(super) const BRIDGE_OPTION: &str = "com.docker.network.bridge.name";

/// Returns an id that changes when an engine restart stops all containers: the id of the default network. Docker
/// recreates that network on such a restart, and keeps it if containers survive. Podman's containers always survive,
/// and its id is constant. Empty if there is no such network, or a proxy in front of the engine hides it.
pub(in crate::driver) async fn engine_run_id(docker: &Docker) -> Result<String, Error> {
    match call(docker.inspect_network("bridge", None::<InspectNetworkOptions>)).await {
        Ok(network) => Ok(network.id.unwrap_or_default()),
        Err(error) if matches!(status(&error), Some(403 | 404)) => Ok(String::new()),
        Err(error) => Err(error),
    }
}

/// Finds this host's address in the default network. Tries Docker's name for that network, then Podman's.
pub(in crate::driver) async fn find(docker: &Docker) -> Option<IpAddr> {
    for name in ["bridge", "podman"] {
        if let Ok(network) = call(docker.inspect_network(name, None::<InspectNetworkOptions>)).await {
            let configs = network.ipam.and_then(|ipam| ipam.config).unwrap_or_default();
            let gateway = configs.into_iter().find_map(|config| config.gateway?.parse().ok());
            // Docker omits a gateway that it chose itself.
            let interface = network.options.and_then(|mut options| options.remove(BRIDGE_OPTION));
            return gateway.or_else(|| host::interface_address(&interface?));
        }
    }
    None
}
