//! Decides which entries a public name leads to, which nodes answer for it, and which node runs its hook
//! (`docs/src/design/sites.md`).
//!
//! All of it is computed from the view. The agent answers the queries and runs the hook.

pub(crate) mod edits;
pub mod records;
pub mod visits;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeHeader, PublicZone, Visit, is_public};
pub use edits::parse_name;

use crate::view::View;
use crate::view::candidates::{Candidate, Origin};
use crate::view::headers::{header_of, live_headers};

/// The most name servers of a zone. Their NS records then fit into a small answer.
const MAX_NAME_SERVERS: usize = 8;

/// The reasons to leave an address out of a public name, the gravest first. A healthy one has the lowest value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Defects {
    is_down: bool,
    /// True for an IPv6 address on the card of an entry, until a peer has visited it.
    is_guess: bool,
    has_failed_visit: bool,
    lacks_proxy: bool,
    is_suspect: bool,
    is_drained: bool,
    is_unvisited: bool,
}

impl Defects {
    fn of(view: &View, node: NodeId, candidate: Candidate) -> Self {
        let has_proxy = |header: &NodeHeader| header.ingress.is_some() && header.network_faults.failure.is_none();
        let header = header_of(view, node);
        let visit = header.and_then(|header| header.public_addresses.visits.get(&candidate.address));
        Self {
            is_down: !view.is_up(node) && !planted(Bug::DeadEntryAnswered),
            is_guess: is_guess(candidate) && visit.is_none(),
            has_failed_visit: matches!(visit, Some(Visit::Failed(..))),
            lacks_proxy: !header.is_some_and(has_proxy),
            is_suspect: view.nodes().get(&node).is_some_and(|known| known.state == Some(MemberState::Suspect)),
            is_drained: view.is_drained(node),
            is_unvisited: visit.is_none(),
        }
    }

    /// True if visitors would get an answer, as far as the cluster knows.
    const fn is_usable(self) -> bool {
        !(self.is_down || self.is_guess || self.has_failed_visit || self.lacks_proxy)
    }
}

/// True for an IPv6 address that only the host itself has found.
pub(crate) fn is_guess(candidate: Candidate) -> bool {
    candidate.address.is_ipv6() && candidate.origin == Origin::Card
}

/// The candidates of all entries, in the order of the nodes' ids.
fn judge_candidates(view: &View) -> Vec<(NodeId, IpAddr, Defects)> {
    let mut judged = Vec::new();
    for (node, candidates) in view.sites().candidates() {
        judged.extend(candidates.iter().map(|it| (*node, it.address, Defects::of(view, *node, *it))));
    }
    judged
}

/// The addresses at which visitors would get an answer, each with its entry.
pub(crate) fn list_usable(view: &View) -> impl Iterator<Item = (NodeId, IpAddr)> {
    judge_candidates(view).into_iter().filter(|(.., defects)| defects.is_usable()).map(|(node, at, _)| (node, at))
}

/// The addresses that a public name leads to, each with its entry: in each IP family, those with the mildest defects.
///
/// A failed visit may be the visiting peers' fault, so it never removes the last live IPv4 address. Broken IPv6 goes,
/// because clients try it first and can do without. The list is empty only if no entry has a candidate.
fn list_healthy(view: &View) -> Vec<(NodeId, IpAddr)> {
    let judged = judge_candidates(view);
    let find_mildest =
        |is_ipv4: bool| judged.iter().filter(|(_, at, _)| at.is_ipv4() == is_ipv4).map(|(.., defects)| *defects).min();
    let mut ipv4 = find_mildest(true);
    let mut ipv6 = find_mildest(false);
    if ipv6.is_some_and(|it| !it.is_down) {
        ipv4.take_if(|it| it.is_down);
    }
    if ipv4.is_some() {
        ipv6.take_if(|it| !it.is_usable());
    }

    let healthy =
        judged.into_iter().filter(|(_, at, defects)| Some(*defects) == if at.is_ipv4() { ipv4 } else { ipv6 });
    healthy.map(|(node, at, _)| (node, at)).collect()
}

/// The entries that a public name leads to, in the order of their ids.
#[must_use]
pub fn healthy_entries(view: &View) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = list_healthy(view).into_iter().map(|(node, _)| node).collect();
    nodes.dedup();
    nodes
}

/// The addresses that a public name leads to, sorted.
#[must_use]
pub fn healthy_addresses(view: &View) -> Vec<IpAddr> {
    let mut addresses: Vec<IpAddr> = list_healthy(view).into_iter().map(|(_, address)| address).collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

/// The addresses of an entry as a name server. They depend on no visit, because the operator copies them by hand.
fn list_server_addresses(view: &View, node: NodeId) -> Vec<IpAddr> {
    let candidates = view.sites().candidates_of(node);
    let known = candidates.iter().filter(|candidate| candidates.len() == 1 || !is_guess(**candidate));
    known.map(|candidate| candidate.address).collect()
}

/// An entry that answers for the delegated zone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NameServer {
    /// The entry.
    pub node: NodeId,
    /// Its host name in NS records.
    pub name: String,
    /// Its public addresses.
    pub addresses: Vec<IpAddr>,
}

/// The name servers of a zone, whether they are up or not.
#[must_use]
pub fn name_servers(view: &View, zone: &str) -> Vec<NameServer> {
    let servers = view.sites().candidates().keys().filter_map(|node| {
        let addresses = list_server_addresses(view, *node);
        Some(NameServer { node: *node, name: format_server_name(zone, *addresses.first()?), addresses })
    });
    servers.take(MAX_NAME_SERVERS).collect()
}

/// The name depends only on the address, so it outlasts other entries and a new installation of the host. It lies
/// beside the zone, because many DNS providers cannot serve glue records.
fn format_server_name(zone: &str, address: IpAddr) -> String {
    let parent = zone.split_once('.').map_or(zone, |(_, parent)| parent);
    let label = match address {
        IpAddr::V4(address) => address.to_string().replace('.', "-"),
        IpAddr::V6(address) => address.segments().map(|segment| format!("{segment:x}")).join("-"),
    };
    format!("ns-{label}.{parent}")
}

/// The addresses of this host at which queries to its public addresses arrive. Empty unless this node is an entry.
#[must_use]
pub fn listen_addresses(view: &View) -> Vec<IpAddr> {
    let Some(header) = header_of(view, view.me()) else { return Vec::new() };
    let public = list_server_addresses(view, view.me());
    let mut addresses: Vec<IpAddr> = public.into_iter().flat_map(|public| find_arrivals(header, public)).collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

/// The addresses of a host at which packets to a public address may arrive. A host cannot see which of its private
/// addresses a NAT translates to.
fn find_arrivals(header: &NodeHeader, public: IpAddr) -> Vec<IpAddr> {
    let of_host = &header.host_addresses.all;
    let interfaces = || header.ingress.iter().flat_map(|ingress| &ingress.addresses);
    if of_host.contains(&public) || interfaces().any(|interface| interface.address == public) {
        return Vec::from([public]);
    }

    let may_be_target = |address: &IpAddr| !is_public(*address) && address.is_ipv4() == public.is_ipv4();
    let on_ethernet = interfaces().filter(|interface| interface.hardware.is_some()).map(|interface| interface.address);
    let likely: Vec<IpAddr> = on_ethernet.chain([header.service_address]).filter(may_be_target).collect();
    if likely.is_empty() { of_host.iter().copied().filter(may_be_target).collect() } else { likely }
}

/// The live node that runs the hook: the entry with the lowest id, or else any node with the lowest id.
///
/// No node runs it while all entries seem down. That is the view of a node that is cut off, and it must not overwrite
/// the list of the others.
#[must_use]
pub fn hook_runner(view: &View) -> Option<NodeId> {
    if !has_live_entry(view) {
        return None;
    }
    live_headers(view).map(|(node, _)| node).min_by_key(|node| (!view.sites().is_entry(*node), *node))
}

/// True if a public name has a live node to lead to.
pub(crate) fn has_live_entry(view: &View) -> bool {
    view.sites().candidates().keys().any(|node| view.is_up(*node))
}

/// The first live node that keeps a name alive: one of its name servers, or the node that runs its hook.
pub(crate) fn find_keeper(view: &View, zone: &PublicZone) -> Option<NodeId> {
    match zone.hook {
        Some(_) => hook_runner(view),
        None => name_servers(view, &zone.name).iter().map(|server| server.node).find(|node| view.is_up(*node)),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{InterfaceAddress, NodeIngress, NodeName};

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    /// The header of a host with one Ethernet address and a bridge of Docker.
    fn header(advertised: &str, on_ethernet: &str) -> NodeHeader {
        let interface = InterfaceAddress {
            address: ip(on_ethernet),
            prefix_len: 24,
            is_published: true,
            hardware: Some([2; 6]),
            is_wireless: false,
        };
        let mut header = NodeHeader::named(NodeName::new("host").expect("a name"));
        header.service_address = ip(advertised);
        header.host_addresses.all = Vec::from([ip(on_ethernet), ip("172.17.0.1")]);
        header.ingress = Some(NodeIngress { addresses: Vec::from([interface]), ..NodeIngress::default() });
        header
    }

    #[test]
    fn entry_listens_at_its_public_address_if_the_host_has_it() {
        let public = ip("198.51.100.1");
        assert_eq!(find_arrivals(&header("198.51.100.1", "198.51.100.1"), public), [public]);
    }

    #[test]
    fn entry_behind_nat_listens_at_its_private_address_whichever_it_advertises() {
        for advertised in ["198.51.100.1", "10.0.0.11"] {
            let arrivals = find_arrivals(&header(advertised, "10.0.0.11"), ip("198.51.100.1"));
            assert!(!arrivals.is_empty());
            assert!(arrivals.iter().all(|address| *address == ip("10.0.0.11")));
        }
    }

    #[test]
    fn name_of_a_server_is_a_valid_label_beside_the_zone() {
        assert_eq!(format_server_name("in.example.com", ip("198.51.100.1")), "ns-198-51-100-1.example.com");
        assert_eq!(format_server_name("in.example.com", ip("2001:db8::")), "ns-2001-db8-0-0-0-0-0-0.example.com");
    }
}
