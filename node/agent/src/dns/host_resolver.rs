//! Finds the resolvers that the host itself uses.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use dunlin_dns::Upstream;
use dunlin_drivers::resolv_conf::{PORT, RESOLV_CONF, servers};

/// The upstream servers of systemd-resolved, on hosts that use its stub.
const BEHIND_RESOLVED: &str = "/run/systemd/resolve/resolv.conf";
/// Where systemd-resolved listens for this host.
pub(crate) const STUBS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53)), IpAddr::V4(Ipv4Addr::new(127, 0, 0, 54))];

/// The host's `resolv.conf`; empty if there is none.
pub(crate) fn host_conf() -> String {
    conf(RESOLV_CONF)
}

fn conf(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// The resolvers that the host uses now.
pub(crate) fn read_upstreams() -> Vec<Upstream> {
    upstreams(&host_conf(), || conf(BEHIND_RESOLVED))
}

/// The resolvers that the host uses.
///
/// Only the stub of systemd-resolved knows which link serves which zone (the split DNS of a VPN). But it may forward
/// back to this node, so the servers in its own file are the fallback.
fn upstreams(host: &str, of_resolved: impl FnOnce() -> String) -> Vec<Upstream> {
    let named = servers(host);
    let is_stub = !named.is_empty() && named.iter().all(|at| STUBS.contains(&at.ip()));
    let behind = if is_stub { servers(&of_resolved()) } else { Vec::new() };
    let all =
        named.into_iter().map(|address| (address, false)).chain(behind.into_iter().map(|address| (address, true)));
    all.map(|(address, is_fallback)| Upstream { zone: None, address, is_fallback }).collect()
}

/// The resolvers of containers: the engine's `dns`, and the host's in case those forward back to this node.
pub(super) fn container_upstreams(engine: &[IpAddr], host: &[Upstream]) -> Vec<Upstream> {
    let own = engine.iter().map(|ip| Upstream { zone: None, address: SocketAddr::new(*ip, PORT), is_fallback: false });
    let host = host.iter().filter(|upstream| !upstream.is_fallback);
    own.chain(host.map(|upstream| Upstream { is_fallback: true, ..upstream.clone() })).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stub_of_systemd_resolved_is_asked_and_its_servers_are_the_fallback() {
        let upstreams = |host: &str, behind: &str| -> Vec<(String, bool)> {
            let all = upstreams(host, || behind.to_owned());
            all.iter().map(|upstream| (upstream.address.ip().to_string(), upstream.is_fallback)).collect()
        };
        let [stub, network] = ["nameserver 127.0.0.53\n", "nameserver 192.0.2.53\n"];
        assert_eq!(upstreams(stub, network), [("127.0.0.53".into(), false), ("192.0.2.53".into(), true)]);
        assert_eq!(upstreams(stub, ""), [("127.0.0.53".into(), false)], "it may be another program's");
        assert_eq!(upstreams(network, stub), [("192.0.2.53".into(), false)]);
        assert_eq!(upstreams(&[stub, network].concat(), "nameserver 192.0.2.1\n").len(), 2);
        assert_eq!(upstreams("", network), []);
    }
}
