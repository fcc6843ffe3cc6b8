//! Removes Docker networks: those whose subnet this host no longer has, or all of them.

use std::path::Path;
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::{Network, NetworkConnectRequest, NetworkDisconnectRequest};
use bollard::query_parameters::{InspectNetworkOptions, ListNetworksOptionsBuilder};
use bollard::{API_DEFAULT_VERSION, Docker};
use ipnet::Ipv4Net;

use super::{NODE_LABEL, NameTag, NetworkLink, TUNNEL_LABEL};
use crate::container::calls::{CALL_TIMEOUT, call, describe_error, status};
use crate::container::engine::{Engine, host_from_environment};

/// The pause before the next try, if the engine is away or a network still has containers.
const RETRY: Duration = Duration::from_secs(5);

impl NetworkLink {
    /// The subnets that this host's bridges may have; none before the first map.
    fn own_subnets(&self) -> Option<Vec<Ipv4Net>> {
        let applied = self.applied.borrow();
        let host = applied.as_ref()?.hosts.get(&self.node)?;
        Some(host.subnets.iter().chain(&host.lost_subnets).copied().collect())
    }
}

impl Engine {
    /// Removes the networks that this host does not need, at each change of its subnets, until the agent stops.
    pub(super) async fn remove_unused_networks(&self) {
        let Ok(link) = self.link() else { return };
        let mut applied = link.applied.clone();
        let mut cleaned_for = None;
        while applied.changed().await.is_ok() {
            let subnets = link.own_subnets();
            if subnets == cleaned_for {
                continue;
            }
            while self.remove_unused_once(link).await.is_none() && applied.has_changed().is_ok() {
                tokio::time::sleep(RETRY).await;
            }
            cleaned_for = subnets;
        }
    }

    /// Makes one cleanup pass. Returns none if an unused network may remain.
    async fn remove_unused_once(&self, link: &NetworkLink) -> Option<()> {
        let docker = self.client().ok()?;
        let networks = list(&docker, link.tag).await.ok()?;
        let mut checked = self.networks.checked.lock().await;
        *checked = None;
        let needed: Vec<String> = link.own_subnets()?.into_iter().map(|own| link.tag.docker_network(own)).collect();
        let mut is_clean = true;
        for Network { name, labels, .. } in networks {
            let name = name?;
            let removed = if labels?.get(NODE_LABEL) != Some(&link.node.to_string()) {
                // The host was wiped and has joined as a new node. No agent manages the former node's containers.
                empty_and_remove(&docker, &name).await
            } else if needed.contains(&name) {
                Ok(())
            } else {
                call(docker.remove_network(&name)).await
            };
            is_clean &= removed.is_ok();
        }
        is_clean.then_some(())
    }
}

/// Removes all Docker networks with this tag. Their running containers move to the engine's default network.
pub async fn remove_docker_networks(tag: NameTag) -> Result<(), String> {
    let host = host_from_environment();
    if !host.strip_prefix("unix://").is_some_and(|socket| Path::new(socket).exists()) {
        return Ok(());
    }
    let removal = async {
        let docker = Docker::connect_with_unix(&host, CALL_TIMEOUT.as_secs(), API_DEFAULT_VERSION)?;
        let docker = call(docker.negotiate_version()).await?;
        for name in list(&docker, tag).await?.into_iter().filter_map(|network| network.name) {
            empty_and_remove(&docker, &name).await?;
        }
        Ok(())
    };
    removal.await.map_err(|error: Error| describe_error(&error))
}

async fn list(docker: &Docker, tag: NameTag) -> Result<Vec<Network>, Error> {
    let filters = [("label", vec![format!("{TUNNEL_LABEL}={}", tag.device())])].into();
    call(docker.list_networks(Some(ListNetworksOptionsBuilder::default().filters(&filters).build()))).await
}

async fn empty_and_remove(docker: &Docker, name: &str) -> Result<(), Error> {
    let network = call(docker.inspect_network(name, None::<InspectNetworkOptions>)).await?;
    for container in network.containers.unwrap_or_default().into_keys() {
        let request = NetworkConnectRequest { container: container.clone(), endpoint_config: None };
        match call(docker.connect_network("bridge", request)).await {
            // The container is already connected (403, 409), or the engine has no default network (404).
            Err(error) if !matches!(status(&error), Some(403 | 404 | 409)) => return Err(error),
            _ => {}
        }
        call(docker.disconnect_network(name, NetworkDisconnectRequest { container, force: Some(true) })).await?;
    }
    call(docker.remove_network(name)).await
}
