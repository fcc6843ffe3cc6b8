//! Gives a running container an address in the service network.
//!
//! A container on the engine's default network keeps that interface, with its default route, its published ports and
//! its open connections. Only the pools are routed through the new one. A container whose subnet was lost leaves the
//! old network, since another host now has its address.

use std::net::Ipv4Addr;

use bollard::errors::Error;
use bollard::models::{EndpointSettings, NetworkConnectRequest, NetworkDisconnectRequest};
use dunlin_gossip::model::{AllocId, FaultKind};
use dunlin_network::{NetworkMap, gateway, subnet_of};

use super::NameTag;
use super::{endpoint_at, routes};
use crate::blocking::blocking;
use crate::container::calls::{call, describe_error};
use crate::container::engine::{Engine, State};

/// The networks that a running container is connected to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Interfaces {
    /// Its addresses in the service network. It has two while it moves.
    addresses: Vec<Ipv4Addr>,
    /// True if the container is also on another network, which may carry its default route.
    has_other: bool,
}

impl Interfaces {
    /// Reads the engine's list of a container's networks.
    pub(crate) fn read<'a>(networks: impl Iterator<Item = (&'a String, &'a EndpointSettings)>) -> Self {
        let mut interfaces = Self::default();
        for (name, endpoint) in networks {
            match endpoint.ip_address.as_ref().and_then(|address| address.parse().ok()) {
                Some(address) if NameTag::is_docker_network(name, subnet_of(address)) => {
                    interfaces.addresses.push(address);
                }
                Some(_) => interfaces.has_other = true,
                None => {}
            }
        }
        interfaces
    }

    /// The interfaces of a container of which only this address is known.
    pub(crate) fn at(address: Option<Ipv4Addr>) -> Self {
        Self { addresses: address.into_iter().collect(), has_other: false }
    }

    /// Its address in the service network; none unless it has exactly one.
    pub(crate) fn address(&self) -> Option<Ipv4Addr> {
        self.addresses.first().copied().filter(|_| self.addresses.len() == 1)
    }

    /// True if the container reaches the pools only through routes that the agent adds.
    pub(crate) fn needs_routes(&self) -> bool {
        self.has_other && self.address().is_some()
    }
}

impl Engine {
    /// Gives the running container of an attempt this address and no other in the service network. It is idempotent.
    pub(crate) async fn attach(&self, alloc: AllocId, attempt: u32, address: Ipv4Addr) -> Result<(), String> {
        let link = self.link()?;
        let subnet = subnet_of(address);
        link.wait_for(|map| map.hosts.get(&link.node).is_some_and(|host| host.subnets.contains(&subnet))).await?;
        let (Ok(docker), Ok(found)) = (self.client(), self.list(Some(alloc)).await) else {
            return Err("the container engine does not answer".to_owned());
        };
        let found = found.into_iter().find(|found| found.attempt == attempt && found.state == State::Running);
        let found = found.ok_or("its container does not run")?;
        let network = self.provide_network(&docker, subnet).await?;
        let refused = |error: Error| describe_error(&error);
        let disconnect = async |old: &Ipv4Addr| {
            let request = NetworkDisconnectRequest { container: found.id.clone(), force: None };
            let network = link.tag.docker_network(subnet_of(*old));
            call(docker.disconnect_network(&network, request)).await.map_err(refused)
        };
        let old = found.interfaces.addresses.iter().filter(|old| **old != address);
        let (in_the_way, elsewhere): (Vec<_>, Vec<_>) = old.partition(|old| subnet.contains(*old));
        // A container can have only one address per network, so release the old one in this subnet first.
        for old in in_the_way {
            disconnect(old).await?;
        }
        if !found.interfaces.addresses.contains(&address) {
            let request =
                NetworkConnectRequest { container: found.id.clone(), endpoint_config: Some(endpoint_at(address)) };
            call(docker.connect_network(&network, request)).await.map_err(refused)?;
        }
        for old in elsewhere {
            disconnect(old).await?;
        }
        self.save_address(alloc, attempt, address).await;
        self.add_routes(&found.id).await
    }

    /// Adds the routes that a container has lost by `docker restart`, or never got because the agent was killed.
    pub(crate) async fn restore_routes(&self, id: &str) {
        let error = if self.link().is_ok() { self.add_routes(id).await.err() } else { None };
        if let Some(why) = &error {
            tracing::warn!(container = id, "it may not reach the service network: {why}");
        }
        self.faults.record(FaultKind::CONTAINER_CUT_OFF, id, error);
    }

    /// Routes both pools through a container's interface in the service network, if it has other interfaces too.
    async fn add_routes(&self, id: &str) -> Result<(), String> {
        let docker = self.client().map_err(|_| "the container engine does not answer")?;
        let container = call(self.inspect(&docker, id)).await.map_err(|error| describe_error(&error))?;
        let networks = container.network_settings.and_then(|settings| settings.networks).unwrap_or_default();
        let interfaces = Interfaces::read(networks.iter());
        let Some(address) = interfaces.address().filter(|_| interfaces.needs_routes()) else { return Ok(()) };
        let pools = self.link()?.wait_for(|_: &NetworkMap| true).await?.pools;
        let id = id.to_owned();
        let pid = container.state.and_then(|state| state.pid).unwrap_or_default();
        let add = move || routes::add(&id, pid, &[pools.containers, pools.services], gateway(subnet_of(address)));
        blocking(add).await.map_err(|error| format!("cannot add routes inside its container: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(networks: &[(&str, &str)]) -> Interfaces {
        let endpoint = |address: &str| EndpointSettings { ip_address: Some(address.to_owned()), ..Default::default() };
        let networks: Vec<_> = networks.iter().map(|(name, address)| ((*name).to_owned(), endpoint(address))).collect();
        Interfaces::read(networks.iter().map(|(name, endpoint)| (name, endpoint)))
    }

    const OURS: (&str, &str) = ("dunlin-00ab-10.200.3.0", "10.200.3.7");

    #[test]
    fn container_on_the_default_network_too_needs_routes() {
        assert!(!read(&[OURS]).needs_routes());
        let upgraded = read(&[("bridge", "172.17.0.2"), OURS]);
        assert!(upgraded.needs_routes());
        assert_eq!(upgraded.address(), Some(Ipv4Addr::new(10, 200, 3, 7)));
    }

    #[test]
    fn container_whose_move_was_cut_short_has_no_address() {
        assert_eq!(read(&[OURS, ("dunlin-00ab-10.200.9.0", "10.200.9.2")]).address(), None);
    }
}
