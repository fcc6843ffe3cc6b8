//! Finds the private networks that keep internal names and recursion while this node serves the public zone.
//!
//! A router or a load balancer that masquerades gives every query from the internet its own private address.

use std::net::IpAddr;
use std::time::Duration;

use dunlin_gossip::time::Instant;
use ipnet::IpNet;

use crate::network::interfaces::{is_engine_bridge, list_subnets};

/// How often the host's interfaces are read.
const READ_EVERY: Duration = Duration::from_secs(5);

/// The networks of this host and its containers, as last read.
#[derive(Debug)]
pub(super) struct LocalNetworks {
    networks: Vec<IpNet>,
    /// The addresses at which containers asked then.
    listeners: Vec<IpAddr>,
    read_at: Instant,
}

impl LocalNetworks {
    pub(super) const fn new() -> Self {
        Self { networks: Vec::new(), listeners: Vec::new(), read_at: Instant::ZERO }
    }

    /// Lists the networks. `listeners` are the host's addresses on the bridges of dunlin's containers.
    pub(super) fn list(&mut self, listeners: &[IpAddr], now: Instant) -> &[IpNet] {
        if self.read_at <= now || self.listeners != listeners {
            self.read_at = now + READ_EVERY;
            self.listeners = listeners.to_vec();
            self.networks = select_local(&list_subnets(), listeners);
        }
        &self.networks
    }
}

/// Keeps the subnets of loopback and of containers, and only the host's own address of any other.
fn select_local(subnets: &[(String, IpNet)], listeners: &[IpAddr]) -> Vec<IpNet> {
    let select = |(name, subnet): &(String, IpNet)| {
        let own = subnet.addr();
        let is_inner = own.is_loopback() || listeners.contains(&own) || is_engine_bridge(name);
        // Every interface has the same link-local subnet.
        if is_inner && !dunlin_host::is_link_local(own) { *subnet } else { own.into() }
    };
    subnets.iter().map(select).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_are_local_and_the_lan_is_not() {
        let subnets = [
            ("lo", "127.0.0.1/8"),
            ("eth0", "10.0.0.5/24"),
            ("docker0", "172.17.0.1/16"),
            ("docker0", "fe80::1/64"),
            ("podman0", "10.88.0.1/16"),
        ];
        let subnets = subnets.map(|(name, subnet)| (name.to_owned(), subnet.parse().unwrap()));
        let local = select_local(&subnets, &[IpAddr::from([10, 88, 0, 1])]);
        let local: Vec<String> = local.iter().map(IpNet::to_string).collect();
        assert_eq!(local, ["127.0.0.1/8", "10.0.0.5/32", "172.17.0.1/16", "fe80::1/128", "10.88.0.1/16"]);
    }
}
