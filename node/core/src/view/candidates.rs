//! Reads from a node's header the addresses at which visitors may reach it (`docs/src/design/sites.md`).

use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::model::{NodeHeader, is_public};

/// The label that states a node's public IPv4 address.
pub const IPV4_LABEL: &str = "dunlin.public-ipv4";
/// The label that states a node's public IPv6 address.
pub const IPV6_LABEL: &str = "dunlin.public-ipv6";
/// The value of those labels that keeps a node's address out of the public names.
pub const NO_ADDRESS: &str = "none";

/// How a node knows an address. Of two addresses of one IP family, the one with the lower origin counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Origin {
    /// An operator has given it in a label.
    Label,
    /// The node advertises it, or has it as `--second-address`.
    Advertised,
    /// A peer at another site has seen the node there, and has reached it from a fresh port.
    Seen,
    /// The host has it on its network card.
    Card,
}

/// An address at which visitors may reach a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// The address.
    pub address: IpAddr,
    /// How the node knows it.
    pub origin: Origin,
}

impl Candidate {
    /// False for an IPv6 address that nobody has vouched for. Every host of a home has one.
    pub(super) fn makes_entry(self) -> bool {
        self.address.is_ipv4() || matches!(self.origin, Origin::Label | Origin::Seen)
    }
}

/// The candidates that a header has without the help of peers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct OwnCandidates {
    all: Vec<Candidate>,
    /// True if an operator keeps that family out of the public names.
    withholds_ipv4: bool,
    withholds_ipv6: bool,
}

impl OwnCandidates {
    /// Reads a header that has the operators' labels.
    pub(super) fn of(header: &NodeHeader) -> Self {
        let label = |key: &str| header.labels.get(key).map(|value| value.as_str());
        let stated = [IPV4_LABEL, IPV6_LABEL].into_iter().filter_map(|key| parse_label(key, label(key)?));
        let advertised = header.advertised_public_address().into_iter().chain(header.second_address);

        let mut all: Vec<Candidate> = stated.map(|address| Candidate { address, origin: Origin::Label }).collect();
        all.extend(
            advertised.filter(|it| is_public(*it)).map(|address| Candidate { address, origin: Origin::Advertised }),
        );
        all.extend(header.public_addresses.on_card.iter().map(|it| Candidate { address: *it, origin: Origin::Card }));
        Self {
            all,
            withholds_ipv4: label(IPV4_LABEL) == Some(NO_ADDRESS),
            withholds_ipv6: label(IPV6_LABEL) == Some(NO_ADDRESS),
        }
    }

    /// The best candidate of each family, IPv4 first. The list is empty unless some address makes the node an entry.
    pub(super) fn choose(&self, seen: Option<IpAddr>) -> Vec<Candidate> {
        let mut all = self.all.clone();
        all.extend(seen.map(|address| Candidate { address, origin: Origin::Seen }));
        if !all.iter().any(|candidate| candidate.makes_entry()) {
            return Vec::new();
        }
        all.sort_by_key(|candidate| (candidate.address.is_ipv6(), candidate.origin));
        all.dedup_by_key(|candidate| candidate.address.is_ipv6());
        all
    }

    /// True if the node is an entry even without its labels.
    pub(super) fn makes_entry_by_itself(&self, seen: Option<IpAddr>) -> bool {
        seen.is_some() || self.all.iter().any(|it| it.origin != Origin::Label && it.makes_entry())
    }

    /// True if an operator keeps this address's family out of the public names.
    pub(super) const fn withholds(&self, address: IpAddr) -> bool {
        if address.is_ipv4() { self.withholds_ipv4 } else { self.withholds_ipv6 }
    }
}

fn parse_label(key: &str, value: &str) -> Option<IpAddr> {
    let address = value.parse::<IpAddr>().ok()?.to_canonical();
    let is_unicast = !address.is_unspecified() && !address.is_multicast();
    (is_public(address) && is_unicast && address.is_ipv4() == (key == IPV4_LABEL)).then_some(address)
}

/// The remedy for a node's label whose value dunlin would read, and cannot.
#[must_use]
pub fn find_label_remedy(key: &str, value: &str) -> Option<&'static str> {
    let remedy = match key {
        IPV4_LABEL => "write one public IPv4 address, or `none`",
        IPV6_LABEL => "write one global IPv6 address without brackets, or `none`",
        _ if key.starts_with("dunlin.public-") => {
            return Some("the keys are dunlin.public-ipv4 and dunlin.public-ipv6");
        }
        _ => return dunlin_names::unreadable_label(key, value),
    };
    (value != NO_ADDRESS && parse_label(key, value).is_none()).then_some(remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_takes_only_a_public_address_of_its_family() {
        for value in ["198.51.100.1", "none"] {
            assert_eq!(find_label_remedy(IPV4_LABEL, value), None);
        }
        for value in ["", "true", "10.0.0.11", "0.0.0.0", "198.51.100.1:80", "2001:db8::1"] {
            assert!(find_label_remedy(IPV4_LABEL, value).is_some(), "{value}");
        }
        assert!(find_label_remedy("dunlin.public-ip", "198.51.100.1").is_some());
        assert_eq!(find_label_remedy(IPV6_LABEL, "2001:db8::1"), None);
        assert!(find_label_remedy(IPV6_LABEL, "::ffff:198.51.100.1").is_some());
    }
}
