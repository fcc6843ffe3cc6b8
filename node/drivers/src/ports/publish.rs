//! Chooses the addresses at which a container's port is published.
//!
//! Docker publishes on all addresses. A node differs in two ways. It opens no public address besides its own, unless
//! the Compose file or `--publish-on` allows that. And it skips addresses where another program has the port.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use dunlin_gossip::model::HostAddresses;
use dunlin_host::is_link_local;

use super::is_public;

/// Where a node publishes ports that name no `host_ip`: `--publish-on`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum PublishOn {
    /// Like `Private`, but also reports which addresses stay closed. Like `Advertised` for a node on a loopback
    /// address, which may share its host with other nodes.
    #[default]
    Auto,
    /// On the node's own addresses and on all that are not public.
    Private,
    /// On all addresses.
    All,
    /// On the node's own addresses.
    Advertised,
}

impl PublishOn {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Private => "private",
            Self::All => "all",
            Self::Advertised => "advertised",
        }
    }
}

impl fmt::Display for PublishOn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for PublishOn {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = [Self::Auto, Self::Private, Self::All, Self::Advertised].into_iter().find(|it| it.as_str() == text);
        found.ok_or_else(|| format!("publish-on {text}: expected auto, private, all or advertised"))
    }
}

/// How many addresses of one family a port gets besides the required ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Breadth {
    None,
    Private,
    All,
}

/// A node's setting, and the addresses of its host at one moment.
#[derive(Clone, Debug)]
pub struct Publisher<'a> {
    /// The value of `--publish-on`.
    pub setting: PublishOn,
    /// The local listen addresses for the node's own addresses, the service address first.
    pub own: Vec<IpAddr>,
    /// All addresses of the host.
    pub host: &'a BTreeSet<IpAddr>,
}

impl Publisher<'_> {
    fn breadth(&self) -> Breadth {
        match self.setting {
            PublishOn::Auto if self.own.first().is_some_and(IpAddr::is_loopback) => Breadth::None,
            PublishOn::Auto | PublishOn::Private => Breadth::Private,
            PublishOn::All => Breadth::All,
            PublishOn::Advertised => Breadth::None,
        }
    }

    /// The public addresses of the host that are not the node's own.
    fn foreign_public(&self) -> impl Iterator<Item = IpAddr> {
        let is_own = |ip: IpAddr| self.own.iter().any(|own| super::overlaps(*own, ip));
        self.host.iter().copied().filter(move |ip| is_public(*ip) && !is_own(*ip))
    }

    /// True if a port without `host_ip` may listen at this address of the host.
    pub fn is_published(&self, address: IpAddr) -> bool {
        self.own.iter().any(|own| super::overlaps(*own, address))
            || match self.breadth() {
                Breadth::None => false,
                Breadth::Private => !is_public(address),
                Breadth::All => true,
            }
    }

    /// True if a port without `host_ip` may listen on 0.0.0.0.
    pub fn allows_wildcard(&self) -> bool {
        self.own.contains(&Ipv4Addr::UNSPECIFIED.into())
            || self.may_take_all(self.breadth(), Ipv4Addr::UNSPECIFIED.into())
    }

    /// A router can hand out a public IPv6 address at any moment, so `::` is never private.
    fn may_take_all(&self, breadth: Breadth, wildcard: IpAddr) -> bool {
        match breadth {
            Breadth::None => false,
            Breadth::Private => wildcard.is_ipv4() && !self.foreign_public().any(|ip| ip.is_ipv4()),
            Breadth::All => true,
        }
    }

    /// The host's addresses as the node's header lists them.
    pub fn host_addresses(&self) -> HostAddresses {
        let all = self.host.iter().copied().filter(|ip| !ip.is_loopback() && !is_link_local(*ip));
        let is_reported = self.setting == PublishOn::Auto && self.breadth() == Breadth::Private;
        HostAddresses {
            all: all.take(HostAddresses::MAX).collect(),
            closed: self.foreign_public().filter(|_| is_reported).take(HostAddresses::MAX).collect(),
        }
    }

    /// Chooses a port's addresses, always including the node's own. `named` is the port's `host_ip` list, which is
    /// empty or contains a wildcard. `is_free` tells whether the port is free at an address.
    pub(super) fn choose(&self, named: &[IpAddr], is_free: impl Fn(IpAddr) -> bool) -> BTreeSet<IpAddr> {
        let mut chosen = BTreeSet::new();
        for wildcard in [IpAddr::from(Ipv4Addr::UNSPECIFIED), Ipv6Addr::UNSPECIFIED.into()] {
            let breadth = match named {
                [] => self.breadth(),
                _ if named.contains(&wildcard) => Breadth::All,
                _ => Breadth::None,
            };
            if self.own.contains(&wildcard) || (self.may_take_all(breadth, wildcard) && is_free(wildcard)) {
                chosen.insert(wildcard);
                continue;
            }
            let is_alike = |ip: &IpAddr| ip.is_ipv4() == wildcard.is_ipv4() && !ip.is_unspecified();
            let is_within = |ip: &IpAddr| match breadth {
                Breadth::None => false,
                Breadth::Private => !is_public(*ip),
                Breadth::All => true,
            };
            let further = self.host.iter().copied().filter(is_alike).filter(is_within);
            chosen.extend(further.filter(|ip| !is_link_local(*ip) && is_free(*ip)));
            chosen.extend(self.own.iter().chain(named).copied().filter(is_alike));
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOME: &str = "127.0.0.1 172.17.0.1 192.168.1.7 ::1 fe80::1";
    const RENTED: &str = "127.0.0.1 100.64.0.7 203.0.113.7 ::1 2001:db8::7";

    fn ips<T: FromIterator<IpAddr>>(text: &str) -> T {
        text.split_whitespace().map(|ip| ip.parse().unwrap()).collect()
    }

    fn choose(setting: PublishOn, own: &str, host: &str, named: &str, taken: &str) -> String {
        let host = ips(host);
        let taken: Vec<IpAddr> = ips(taken);
        let is_free = |ip| !taken.iter().any(|taken| super::super::overlaps(*taken, ip));
        let chosen = Publisher { setting, own: ips(own), host: &host }.choose(&ips::<Vec<_>>(named), is_free);
        chosen.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn private_host_publishes_on_all_addresses() {
        assert_eq!(choose(PublishOn::Auto, "192.168.1.7", HOME, "", ""), "0.0.0.0 ::1");
    }

    #[test]
    fn public_address_stays_closed_unless_it_is_the_node_s_own() {
        assert_eq!(choose(PublishOn::Auto, "100.64.0.7", RENTED, "", ""), "100.64.0.7 127.0.0.1 ::1");
        assert_eq!(choose(PublishOn::Auto, "203.0.113.7", RENTED, "", ""), "0.0.0.0 ::1");
        assert_eq!(choose(PublishOn::Auto, "203.0.113.7 2001:db8::7", RENTED, "", ""), "0.0.0.0 ::1 2001:db8::7");
    }

    #[test]
    fn file_or_option_opens_public_addresses() {
        assert_eq!(choose(PublishOn::Auto, "100.64.0.7", RENTED, "0.0.0.0", ""), "0.0.0.0");
        assert_eq!(choose(PublishOn::Advertised, "100.64.0.7", RENTED, "::", ""), "100.64.0.7 ::");
        assert_eq!(choose(PublishOn::All, "100.64.0.7", RENTED, "", ""), "0.0.0.0 ::");
    }

    #[test]
    fn loopback_node_and_option_advertised_publish_on_the_own_address_only() {
        assert_eq!(choose(PublishOn::Auto, "127.0.30.1", HOME, "", ""), "127.0.30.1");
        assert_eq!(choose(PublishOn::Advertised, "192.168.1.7", HOME, "", ""), "192.168.1.7");
    }

    #[test]
    fn address_where_another_program_has_the_port_is_left_out() {
        let chosen = choose(PublishOn::Auto, "192.168.1.7", HOME, "", "127.0.0.53 172.17.0.1");
        assert_eq!(chosen, "127.0.0.1 192.168.1.7 ::1");
    }

    #[test]
    fn closed_addresses_are_reported_unless_the_operator_chose() {
        let host = ips(RENTED);
        let closed = |setting, own| Publisher { setting, own: ips(own), host: &host }.host_addresses().closed;
        assert_eq!(closed(PublishOn::Auto, "100.64.0.7"), ips::<Vec<_>>("203.0.113.7 2001:db8::7"));
        assert_eq!(closed(PublishOn::Auto, "203.0.113.7"), ips::<Vec<_>>("2001:db8::7"));
        assert_eq!(closed(PublishOn::Private, "100.64.0.7"), ips::<Vec<_>>(""));
    }
}
