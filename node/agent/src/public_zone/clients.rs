//! Finds the routers whose DNS queries count as strangers' while this node serves the public zone.
//!
//! A router that masquerades a forwarded port gives every query from the internet its own private address.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use dunlin_gossip::time::Instant;
use ipnet::IpNet;

/// How often the host's routes are read.
const READ_EVERY: Duration = Duration::from_secs(5);

/// The untrusted routers as last read.
#[derive(Debug)]
pub(super) struct Routers {
    untrusted: Vec<IpAddr>,
    read_at: Instant,
}

impl Routers {
    pub(super) const fn new() -> Self {
        Self { untrusted: Vec::new(), read_at: Instant::ZERO }
    }

    /// Lists the host's gateways outside `allowed`, the networks of `--dns-allow`.
    pub(super) fn list_untrusted(&mut self, allowed: &[IpNet], now: Instant) -> Vec<IpAddr> {
        if self.read_at <= now {
            self.read_at = now + READ_EVERY;
            match dunlin_tunnel::list_gateways() {
                Ok(gateways) => self.untrusted = select_untrusted(&gateways, &dunlin_host::addresses(), allowed),
                Err(error) => tracing::warn!(%error, "cannot list the host's routers; DNS may trust a new one"),
            }
        }
        self.untrusted.clone()
    }
}

/// A route may name one of the host's `own` addresses as its gateway.
fn select_untrusted(gateways: &BTreeSet<IpAddr>, own: &BTreeSet<IpAddr>, allowed: &[IpNet]) -> Vec<IpAddr> {
    gateways.difference(own).copied().filter(|it| !allowed.iter().any(|network| network.contains(it))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_is_untrusted_unless_it_is_allowed_or_this_host() {
        let [router, allowed, own] = [1, 2, 3].map(|n: u8| IpAddr::from([10, 0, 0, n]));
        let gateways = BTreeSet::from([router, allowed, own]);
        assert_eq!(select_untrusted(&gateways, &BTreeSet::from([own]), &[allowed.into()]), [router]);
    }
}
