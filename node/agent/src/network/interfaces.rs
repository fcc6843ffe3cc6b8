//! Describes the host's interfaces for cluster ports: the addresses at which they may open, and the engine's bridges.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use dunlin_drivers::{NameTag, Publisher};
use dunlin_gossip::model::{HostAddresses, InterfaceAddress};
use ipnet::IpNet;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

/// The host's interfaces at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Interfaces {
    /// The addresses that lead to other machines, sorted.
    pub(super) addresses: Vec<InterfaceAddress>,
    /// The names of the engine's bridges, apart from dunlin's.
    pub(super) engine_bridges: BTreeSet<String>,
    /// The host's addresses on those bridges.
    pub(super) bridge_addresses: Vec<IpAddr>,
}

impl Interfaces {
    /// Reads the interfaces. An address that is not in `publisher.host` is left out.
    pub(super) fn read(tag: NameTag, publisher: &Publisher<'_>) -> Self {
        let entries: Vec<_> = nix::ifaddrs::getifaddrs().into_iter().flatten().collect();
        let links =
            entries.iter().filter_map(|entry| Some((entry.interface_name.as_str(), *entry.address?.as_link_addr()?)));
        let ethernet = links.filter(|(_, link)| link.hatype() == libc::ARPHRD_ETHER);
        let hardware: BTreeMap<&str, Option<[u8; 6]>> = ethernet.map(|(name, link)| (name, link.addr())).collect();
        let mut interfaces = Self::default();
        for entry in &entries {
            // An alias is listed as `eth0:1`.
            let name = entry.interface_name.split(':').next().unwrap_or_default();
            let (Some(address), Some(mask)) = (entry.address.and_then(ip_of), entry.netmask.and_then(ip_of)) else {
                continue;
            };
            if is_engine_bridge(name) {
                interfaces.engine_bridges.insert(name.to_owned());
                interfaces.bridge_addresses.push(address);
                continue;
            }
            let is_inner = tag.owns(name) || address.is_loopback() || dunlin_host::is_link_local(address);
            if is_inner || !publisher.host.contains(&address) {
                continue;
            }
            let has_arp = !entry.flags.contains(InterfaceFlags::IFF_NOARP);
            interfaces.addresses.push(InterfaceAddress {
                address,
                prefix_len: ipnet::ip_mask_to_prefix(mask).unwrap_or_else(|_| IpNet::from(address).prefix_len()),
                is_published: publisher.is_published(address),
                hardware: hardware.get(name).copied().flatten().filter(|_| has_arp),
                is_wireless: Path::new("/sys/class/net").join(name).join("wireless").exists(),
            });
        }
        // IPv4 comes first, so a host with many temporary IPv6 addresses loses only some of those.
        interfaces.addresses.sort_unstable();
        interfaces.addresses.dedup_by_key(|interface| interface.address);
        interfaces.addresses.truncate(HostAddresses::MAX);
        interfaces
    }
}

/// Lists each address of the host with its prefix, and the name of its interface.
pub(crate) fn list_subnets() -> Vec<(String, IpNet)> {
    let entries = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let subnets = entries.filter_map(|entry| {
        let subnet = IpNet::with_netmask(ip_of(entry.address?)?, ip_of(entry.netmask?)?).ok()?;
        Some((entry.interface_name, subnet))
    });
    subnets.collect()
}

fn ip_of(address: SockaddrStorage) -> Option<IpAddr> {
    let ipv4 = address.as_sockaddr_in().map(|ipv4| IpAddr::V4(ipv4.ip()));
    ipv4.or_else(|| address.as_sockaddr_in6().map(|ipv6| ipv6.ip().into()))
}

/// True for the names that Docker gives its bridges. `br-lan` and `br-ex` are the LAN's.
pub(crate) fn is_engine_bridge(name: &str) -> bool {
    let is_network_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    matches!(name, "docker0" | "docker_gwbridge") || name.strip_prefix("br-").is_some_and(is_network_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bridge_of_the_lan_is_not_taken_for_the_engines() {
        assert!(is_engine_bridge("docker0") && is_engine_bridge("br-0123456789ab"));
        assert!(!is_engine_bridge("br-lan") && !is_engine_bridge("br0"));
    }
}
