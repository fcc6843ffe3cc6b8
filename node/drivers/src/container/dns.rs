//! `dns`, `dns_search` and `dns_opt` of a container.
//!
//! A container with `dns` still asks this node, so that service names resolve. The node's server knows the container by
//! its address and forwards all other names to the servers of the Compose file.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bollard::models::HostConfig;
use dunlin_dns::{ClientEntry, ExpectedClient};
use dunlin_gossip::model::ContainerOption;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::calls::{call, status};
use super::engine::{Engine, RETRY_PAUSE};
use crate::resolv_conf::PORT;

/// The resolver settings among a container's options.
#[derive(Default, Debug)]
pub(crate) struct DnsSettings<'a> {
    pub(crate) servers: &'a [IpAddr],
    pub(crate) search: &'a [String],
    pub(crate) options: &'a [String],
}

impl<'a> DnsSettings<'a> {
    pub(crate) fn of(options: &'a [ContainerOption]) -> Self {
        let mut settings = Self::default();
        for option in options {
            match option {
                ContainerOption::DnsServers(servers) => settings.servers = servers,
                ContainerOption::DnsSearch(search) => settings.search = search,
                ContainerOption::DnsOptions(options) => settings.options = options,
                _ => {}
            }
        }
        settings
    }

    /// Leaves the settings to the engine, for a container that does not ask this node.
    pub(crate) fn pass_to_engine(&self, host: &mut HostConfig) {
        let some = |texts: Vec<String>| (!texts.is_empty()).then_some(texts);
        host.dns = some(self.servers.iter().map(ToString::to_string).collect());
        host.dns_search = some(self.search.to_vec());
        host.dns_options = some(self.options.to_vec());
    }
}

/// A container's entry in the DNS server's table, or the task that is making it. Dropping this removes both.
pub(crate) type Registration = JoinSet<Option<ClientEntry>>;

impl Engine {
    /// Tells the DNS server to expect a container, if that has name servers of its own.
    pub(crate) fn expect_dns_client(&self, options: &[ContainerOption]) -> Option<ExpectedClient> {
        (!DnsSettings::of(options).servers.is_empty()).then(|| self.resolvers.clients().expect_client())
    }

    /// Registers a running container's name servers with the DNS server, as soon as the engine reports its address.
    /// The `previous` registration lasts until then.
    pub(crate) fn register_dns_client(
        self: &Arc<Self>,
        id: &str,
        options: &[ContainerOption],
        expected: Option<ExpectedClient>,
        previous: Option<Registration>,
    ) -> Registration {
        let mut registration = Registration::new();
        if let Some(expected) = expected {
            let engine = Arc::clone(self);
            let id = id.to_owned();
            let servers = DnsSettings::of(options).servers.to_vec();
            registration.spawn(async move {
                let _previous_entry = previous.unwrap_or_default().join_next().await;
                let (address, pid) = engine.locate(&id).await?;
                // A loopback address means a server in the container itself.
                let reach = |server: IpAddr| SocketAddr::new(if server.is_loopback() { address } else { server }, PORT);
                Some(expected.register(
                    address,
                    servers.into_iter().map(reach).collect(),
                    engine.find_dns_sockets(&id, pid),
                ))
            });
        }
        registration
    }

    /// A container's IPv4 address and main process. None if it has ended, or has no network of its own.
    async fn locate(&self, id: &str) -> Option<(IpAddr, i64)> {
        loop {
            if let Ok(docker) = self.client() {
                match call(self.inspect(&docker, id)).await {
                    Ok(container) => {
                        // A container that joined the service network late is also on the engine's `bridge`.
                        let networks = container.network_settings?.networks?.into_iter();
                        let (_, network) = networks.min_by_key(|(name, _)| name == "bridge")?;
                        let pid = container.state.and_then(|state| state.pid).unwrap_or_default();
                        return Some((network.ip_address?.parse().ok()?, pid));
                    }
                    Err(error) if status(&error) == Some(404) => return None,
                    Err(_) => {}
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
