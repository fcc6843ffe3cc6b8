//! Removes the service network from a host: the Docker networks, firewall rules, devices and processes.

use std::io;
use std::path::Path;

use super::footprint::{self, Footprint};
use super::settings::TUNNEL_PORT;
use crate::identity::lock::{DataLock, LockError};

/// Why a part of the service network is still on the host.
#[derive(Debug, thiserror::Error)]
pub enum RemovalError {
    /// An agent is running, and would set up the network again.
    #[error("the agent is running (process {0}); stop it first, or restart it with --network off")]
    AgentRuns(String),
    /// The data directory cannot be locked.
    #[error(transparent)]
    Lock(LockError),
    /// A Docker network could not be removed.
    #[error("cannot remove the Docker networks: {0}")]
    Engine(String),
    /// The firewall rules could not be removed.
    #[error("cannot remove the firewall rules: {0}")]
    Firewall(#[from] dunlin_firewall::Error),
    /// The device or the tunnel's process could not be removed.
    #[error("cannot remove the tunnel: {0}")]
    Tunnel(#[from] dunlin_tunnel::Error),
    /// The proxy's process could not be removed.
    #[error(transparent)]
    Proxy(#[from] dunlin_ingress::proxy::Error),
    /// A system call failed.
    #[error("cannot remove the service network: {0}")]
    System(#[from] io::Error),
}

/// Removes what the agents of a data directory have set up, even if the directory has been deleted since. Running
/// containers move to the engine's default network.
///
/// # Errors
/// [`RemovalError`]. A second call continues where the first one failed.
pub fn remove_network(data: &Path) -> Result<(), RemovalError> {
    let _lock = data.exists().then(|| DataLock::take(data)).transpose().map_err(|error| match error {
        LockError::Held { holder, .. } => RemovalError::AgentRuns(holder),
        LockError::Io { .. } => RemovalError::Lock(error),
    })?;
    let footprint = Footprint::load(data).unwrap_or_else(|| Footprint::derive(data, TUNNEL_PORT));
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(remove(footprint, data))
}

/// True if an agent of this data directory has set up the network, and nothing has removed it since.
pub(crate) fn has_network(data: &Path) -> bool {
    Footprint::load(data).is_some()
}

/// Removes the network and the key of a node that never runs from this data directory again.
pub(crate) async fn remove_for_good(data: &Path) {
    let Some(footprint) = Footprint::load(data) else { return };
    let key = footprint::forget_key(data).map_err(RemovalError::from);
    if let Err(error) = remove(footprint, data).await.and(key) {
        tracing::error!("{error}; run `dunlin node remove-network`");
    }
}

pub(super) async fn remove(footprint: Footprint, data: &Path) -> Result<(), RemovalError> {
    // Remove the firewall rules after the networks and the tunnel, so that no container is ever on a bridge without
    // isolation.
    let networks = dunlin_drivers::remove_docker_networks(footprint.tag).await.map_err(RemovalError::Engine);
    let data = data.to_owned();
    let removal = tokio::task::spawn_blocking(move || {
        dunlin_ingress::proxy::remove(&footprint::proxy_folder(&data))?;
        dunlin_http_proxy::remove(&footprint::http_folder(&data))?;
        // Without this node's device, the addresses are those of an agent with another data directory.
        if nix::net::if_::if_nametoindex(footprint.tag.device().as_str()).is_ok() {
            dunlin_ingress::floating::remove_all()?;
        }
        dunlin_tunnel::remove(&footprint.tag.device(), &footprint::tunnel_folder(&data))?;
        networks?;
        dunlin_firewall::remove(&footprint.firewall())?;
        Ok(Footprint::forget(&data)?)
    });
    removal.await.map_err(io::Error::other)?
}
