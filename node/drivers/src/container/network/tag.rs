//! The names of the devices and Docker networks that the service network puts on a host.

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// The beginning of the names of the tunnel device, the nftables table and the Docker networks.
const PREFIX: &str = "dunlin-";

/// The part of those names that tells the data directories on one host apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NameTag(pub u16);

impl NameTag {
    /// The name of the tunnel device. It is also the name of the nftables table and the label of the Docker networks.
    pub fn device(self) -> String {
        format!("{PREFIX}{:04x}", self.0)
    }

    /// The beginning of the names of all bridges.
    pub fn bridge_prefix(self) -> String {
        format!("dl{:04x}-", self.0)
    }

    /// The name of a subnet's bridge. It is 15 bytes long, the maximum that Linux allows.
    pub(crate) fn bridge(self, subnet: Ipv4Net) -> String {
        format!("{}{:08x}", self.bridge_prefix(), subnet.network().to_bits())
    }

    /// The name of a subnet's Docker network.
    ///
    /// The name sorts after `bridge`. The engine takes a container's default route and published ports from its first
    /// network by name, so connecting a running container to this network changes neither.
    pub(crate) fn docker_network(self, subnet: Ipv4Net) -> String {
        format!("{}-{}", self.device(), subnet.network())
    }

    /// True if `name` is this subnet's Docker network name under any data directory's tag.
    pub(crate) fn is_docker_network(name: &str, subnet: Ipv4Net) -> bool {
        name.split_at_checked(PREFIX.len() + 4)
            .is_some_and(|(device, rest)| Self::is_tunnel(device) && rest == format!("-{}", subnet.network()))
    }

    /// True if `interface` is the tunnel device name under any data directory's tag.
    pub fn is_tunnel(interface: &str) -> bool {
        interface.strip_prefix(PREFIX).is_some_and(|tag| tag.len() == 4 && tag.bytes().all(|b| b.is_ascii_hexdigit()))
    }

    /// True for this tag's tunnel device, VXLAN device and bridges.
    pub fn owns(self, interface: &str) -> bool {
        interface.starts_with(&self.device()) || interface.starts_with(&self.bridge_prefix())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_names_are_recognised_and_fit_the_interface_name_limit() {
        let own = NameTag(1);
        let subnet = "10.200.255.0/24".parse().unwrap();
        assert_eq!(own.bridge(subnet).len(), 15);
        assert!(own.owns(&own.bridge(subnet)) && own.owns(&own.device()));
        assert!(!own.owns(&NameTag(2).bridge(subnet)));
        assert!(NameTag::is_docker_network(&own.docker_network(subnet), subnet));
        assert!(!NameTag::is_docker_network("dunlin-shop_default", subnet));
    }
}
