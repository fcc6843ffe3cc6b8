//! Puts the machines of a [`Site`] at several places, with the switch as the internet between them.
//!
//! ```text
//! public host 198.51.100.N ---------------------+
//! cloud host 10.0.0.N, mapped to 198.51.100.N --+- switch --- laptop 198.51.100.100
//! home hosts 10.79.0.N, behind 192.0.2.2 -------+
//! ```
//!
//! The other kinds of [`Uplink`] add a private network or IPv6 to those.

use std::net::Ipv4Addr;

use super::{Init, Machine, Site};
use crate::hosts::GATEWAY;

/// The public address of the home's router.
pub const HOME_ROUTER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);

/// How a machine is connected to the switch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Uplink {
    /// Through the home's LAN.
    Home,
    /// With a public address of its own.
    Public,
    /// With a private address, which its provider maps to a public one.
    Cloud,
    /// As `Cloud`, in one private network with the others of this kind.
    CloudNetwork,
    /// As `Public`, and with the address 10.0.0.N in the private network of its provider.
    PublicAndPrivate,
    /// As `Public`, and with the address 2001:db8:N::1.
    DualStack,
}

impl Uplink {
    /// The address of `eth0` on the machine with this number.
    pub(super) const fn address(self, number: u8) -> Ipv4Addr {
        let [a, b, c, _] = GATEWAY.octets();
        match self {
            Self::Home => Ipv4Addr::new(a, b, c, number),
            Self::Public | Self::PublicAndPrivate | Self::DualStack => public_address(number),
            Self::Cloud | Self::CloudNetwork => Ipv4Addr::new(10, 0, 0, number),
        }
    }

    const fn is_behind_cloud_nat(self) -> bool {
        matches!(self, Self::Cloud | Self::CloudNetwork)
    }
}

/// The address at which the internet reaches the rented host with this number, which counts from 1.
#[must_use]
pub const fn public_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(198, 51, 100, number)
}

impl Site {
    /// Boots one host with systemd for each uplink, and a laptop on the internet. Starts no agent.
    #[must_use]
    pub fn across(uplinks: &[Uplink]) -> Self {
        let laptop = if uplinks.contains(&Uplink::DualStack) { Uplink::DualStack } else { Uplink::Public };
        let site = Self::with_uplinks(uplinks, laptop, Init::Systemd);
        // Without ICMP errors, a host that is off is silent.
        site.switch.sh(&format!(
            "echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
             nft add table ip internet
             nft 'add chain ip internet inward {{ type nat hook prerouting priority -100; }}'
             nft 'add chain ip internet outward {{ type nat hook postrouting priority 100; }}'
             nft 'add chain ip internet through {{ type filter hook forward priority 0; }}'
             nft 'add chain ip internet own {{ type filter hook output priority 0; }}'
             nft add rule ip internet own icmp type destination-unreachable drop
             nft add rule ip internet outward ct original ip daddr 10.0.0.0/24 accept
             nft add rule ip internet outward ip saddr {GATEWAY}/24 oifname != br0 snat to {HOME_ROUTER}
             nft add rule ip internet through iifname br0 oifname br0 accept
             nft add rule ip internet through ct status dnat accept
             nft add rule ip internet through ip daddr 10.0.0.0/8 ct state new drop"
        ));
        for (number, host) in (1..).zip(&site.hosts).filter(|(_, host)| host.uplink.is_behind_cloud_nat()) {
            let public = public_address(number);
            let private = host.address;
            site.switch.sh(&format!(
                "nft add rule ip internet inward ip daddr {public} dnat to {private}
                 nft add rule ip internet outward ip saddr {private} snat to {public}"
            ));
        }
        if uplinks.iter().any(|uplink| matches!(uplink, Uplink::CloudNetwork | Uplink::PublicAndPrivate)) {
            site.switch.sh("nft insert rule ip internet through ip saddr 10.0.0.0/24 ip daddr 10.0.0.0/24 accept");
        }
        site
    }

    /// Routes the addresses of a machine outside the home to its port of the switch.
    pub(super) fn route(&self, machine: &Machine) {
        let port = &machine.name;
        let address = machine.address;
        let number = address.octets()[3];
        self.switch.sh(&format!("ip link set {port} up; ip route add {address} dev {port}"));
        // Cloud hosts seem to share a subnet, even if they are at different providers.
        let prefix = if machine.uplink.is_behind_cloud_nat() { 24 } else { 32 };
        machine.sh(&format!("ip address add {address}/{prefix} dev eth0; ip link set eth0 up"));
        machine.sh(&format!("ip route add default via {GATEWAY} dev eth0 onlink"));

        let join_network = format!(
            "echo 1 >/proc/sys/net/ipv4/conf/{port}/proxy_arp; echo 0 >/proc/sys/net/ipv4/neigh/{port}/proxy_delay
             ip route replace 10.0.0.{number} dev {port}"
        );
        match machine.uplink {
            Uplink::Home | Uplink::Public | Uplink::Cloud => {}
            Uplink::CloudNetwork => {
                self.switch.sh(&join_network);
            }
            Uplink::PublicAndPrivate => {
                self.switch.sh(&join_network);
                machine.sh(&format!("ip address add 10.0.0.{number}/24 dev eth0"));
            }
            Uplink::DualStack => {
                self.switch.sh(&format!("ip address add 2001:db8:{number}::ff/64 dev {port} nodad"));
                machine.sh(&format!(
                    "ip address add 2001:db8:{number}::1/64 dev eth0 nodad; ip route add default via 2001:db8:{number}::ff"
                ));
            }
        }
    }

    /// Lets the home's router forward a range of TCP ports to the host at this index.
    pub fn forward_ports(&self, ports: &str, n: usize) {
        let host = self.hosts[n].address;
        self.switch
            .sh(&format!("nft add rule ip internet inward ip daddr {HOME_ROUTER} tcp dport {ports} dnat to {host}"));
    }

    /// Drops all packets between the home and the internet, or lets them pass again.
    pub fn set_home_uplink(&self, is_up: bool) {
        if is_up {
            self.switch.sh("nft delete table ip outage");
            return;
        }
        self.switch.sh("nft add table ip outage
             nft 'add chain ip outage through { type filter hook forward priority -1; }'
             nft add rule ip outage through iifname br0 oifname != br0 drop
             nft add rule ip outage through iifname != br0 oifname br0 drop");
    }
}
