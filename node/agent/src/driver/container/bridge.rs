//! The network that containers get if nobody says another: how they reach the host that they run on, and which run of
//! the engine it is.

use std::net::IpAddr;

use bollard::Docker;
use bollard::errors::Error;
use bollard::query_parameters::InspectNetworkOptions;

use super::engine::{call, status};
use crate::host;

/// What Docker calls the interface of a network.
pub(super) const BRIDGE_OPTION: &str = "com.docker.network.bridge.name";

/// What is another one once the engine has ended all containers and begun anew: Docker makes that network again then,
/// and leaves it as it is where containers outlive it. Podman's, which always do, has one id for ever. Empty if there
/// is no such network, or a proxy before the engine does not show it.
pub(in crate::driver) async fn run_of_engine(docker: &Docker) -> Result<String, Error> {
    match call(docker.inspect_network("bridge", None::<InspectNetworkOptions>)).await {
        Ok(network) => Ok(network.id.unwrap_or_default()),
        Err(error) if matches!(status(&error), Some(403 | 404)) => Ok(String::new()),
        Err(error) => Err(error),
    }
}

/// The address of this host in that network: Docker's name for it, then Podman's.
pub(in crate::driver) async fn find(docker: &Docker) -> Option<IpAddr> {
    for name in ["bridge", "podman"] {
        if let Ok(network) = call(docker.inspect_network(name, None::<InspectNetworkOptions>)).await {
            let configs = network.ipam.and_then(|ipam| ipam.config).unwrap_or_default();
            let gateway = configs.into_iter().find_map(|config| config.gateway?.parse().ok());
            // Docker leaves out what it chose by itself.
            let interface = network.options.and_then(|mut options| options.remove(BRIDGE_OPTION));
            return gateway.or_else(|| host::interface_address(&interface?));
        }
    }
    None
}
