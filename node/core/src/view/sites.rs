//! Derives from the nodes' headers which nodes share a site, and which the internet reaches
//! (`docs/src/design/sites.md`).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::NodeHeader;

use super::View;
use super::candidates::{Candidate, OwnCandidates};

/// A set of nodes that share an uplink or a private network. Its name is the lowest of their outside addresses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Site(pub IpAddr);

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The part of a header that sites depend on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Facts {
    outside: IpAddr,
    /// True if the node advertises a public IPv4 address. Otherwise a router may shield it.
    is_advertised: bool,
    is_reached: bool,
    neighbour: Option<NodeId>,
}

impl Facts {
    fn of(header: &NodeHeader) -> Option<Self> {
        Some(Self {
            outside: header.outside_address()?,
            is_advertised: header.advertised_public_address().is_some(),
            is_reached: header.exposure.is_reached,
            neighbour: header.exposure.neighbour,
        })
    }
}

/// The sites and entries of a cluster, whether their nodes are up or not. A cluster on one LAN has neither.
///
/// A node has no site while it has no outside address and no such node names it as a neighbour.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sites {
    facts: BTreeMap<NodeId, Facts>,
    sites: BTreeMap<NodeId, Site>,
    own_candidates: BTreeMap<NodeId, OwnCandidates>,
    entries: BTreeMap<NodeId, IpAddr>,
    /// The entries that would be none without their labels.
    stated_entries: BTreeSet<NodeId>,
    /// The candidates of the entries, without those that operators keep out of the public names. No list is empty.
    candidates: BTreeMap<NodeId, Vec<Candidate>>,
}

impl Sites {
    fn derive(facts: BTreeMap<NodeId, Facts>, own_candidates: BTreeMap<NodeId, OwnCandidates>) -> Self {
        let mut by_address: BTreeMap<IpAddr, Vec<NodeId>> = BTreeMap::new();
        for (node, own) in &facts {
            by_address.entry(own.outside).or_default().push(*node);
        }

        let mut entries = BTreeMap::new();
        let mut stated_entries = BTreeSet::new();
        let mut candidates = BTreeMap::new();
        let none = OwnCandidates::default();
        for node in facts.keys().chain(own_candidates.keys().filter(|node| !facts.contains_key(*node))) {
            // A router that several nodes share forwards single ports at most, so none of them has the whole address.
            let seen = facts.get(node).filter(|it| it.is_reached && by_address[&it.outside].len() == 1);
            let own = own_candidates.get(node).unwrap_or(&none);
            let seen = seen.map(|it| it.outside);
            let mut chosen = own.choose(seen);
            if !chosen.is_empty() && !own.makes_entry_by_itself(seen) {
                stated_entries.insert(*node);
            }
            entries.extend(chosen.first().map(|first| (*node, first.address)));
            chosen.retain(|candidate| !own.withholds(candidate.address));
            if !chosen.is_empty() {
                candidates.insert(*node, chosen);
            }
        }

        let sharing = by_address.values().flat_map(|nodes| nodes.iter().map(|node| (*node, nodes[0])));
        let neighbours = facts.iter().filter_map(|(node, own)| Some((*node, own.neighbour?)));
        let mut links: BTreeMap<NodeId, Vec<NodeId>> = BTreeMap::new();
        for (one, other) in sharing.chain(neighbours) {
            links.entry(one).or_default().push(other);
            links.entry(other).or_default().push(one);
        }

        // The addresses ascend, so the lowest of a site reaches its nodes first.
        let mut sites = BTreeMap::new();
        for (address, nodes) in by_address {
            let mut pending = nodes;
            while let Some(node) = pending.pop() {
                if let Some(linked) = links.remove(&node) {
                    sites.insert(node, Site(address));
                    pending.extend(linked);
                }
            }
        }
        Self { facts, sites, own_candidates, entries, stated_entries, candidates }
    }

    /// True if no node has an outside address. The cluster may still have entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.facts.is_empty()
    }

    /// A node's site, if that is known.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Option<Site> {
        self.sites.get(&node).copied()
    }

    /// The nodes whose site is known.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, Site)> {
        self.sites.iter().map(|(node, site)| (*node, *site))
    }

    /// The nodes that the internet may reach, each with its public address. That is IPv4 if the node has one.
    #[must_use]
    pub const fn entries(&self) -> &BTreeMap<NodeId, IpAddr> {
        &self.entries
    }

    /// The entries that a public name may lead to, each with its addresses, IPv4 first.
    #[must_use]
    pub const fn candidates(&self) -> &BTreeMap<NodeId, Vec<Candidate>> {
        &self.candidates
    }

    /// The addresses of one node that a public name may lead to, IPv4 first.
    #[must_use]
    pub fn candidates_of(&self, node: NodeId) -> &[Candidate] {
        self.candidates.get(&node).map_or(&[], Vec::as_slice)
    }

    /// True if the internet may reach the node.
    #[must_use]
    pub fn is_entry(&self, node: NodeId) -> bool {
        self.entries.contains_key(&node)
    }

    /// True if a node is an entry only because an operator has stated its address.
    #[must_use]
    pub fn is_stated_entry(&self, node: NodeId) -> bool {
        self.stated_entries.contains(&node)
    }

    /// True if other sites can open a connection to the node's agent.
    #[must_use]
    pub fn accepts_peers(&self, node: NodeId) -> bool {
        self.facts.get(&node).is_some_and(|own| own.is_advertised || own.is_reached)
    }

    /// True if two nodes are known to be at different sites. A node without a site may share one with any node that
    /// advertises no public IPv4 address.
    #[must_use]
    pub fn are_apart(&self, one: NodeId, other: NodeId) -> bool {
        let is_advertised = |node| self.facts.get(&node).is_some_and(|own| own.is_advertised);
        match (self.of(one), self.of(other)) {
            (Some(one), Some(other)) => one != other,
            _ => is_advertised(one) || is_advertised(other),
        }
    }
}

impl View {
    /// The cluster's sites and entries.
    #[must_use]
    pub fn sites(&self) -> &Sites {
        &self.sites
    }

    /// True if this node is alone behind its NAT, and no other site has reached it there.
    #[must_use]
    pub fn may_become_entry(&self) -> bool {
        let facts = &self.sites.facts;
        let Some(own) = facts.get(&self.me()) else { return false };
        // A neighbour that has yet to learn its outside address may share this one.
        let knows_neighbour = own.neighbour.is_none_or(|node| facts.contains_key(&node));
        knows_neighbour
            && !self.sites.accepts_peers(self.me())
            && facts.values().filter(|it| it.outside == own.outside).count() == 1
    }

    /// True if a node is at another site, and no node at another site is up. The node may then be healthy, and this
    /// site's uplink down.
    pub(crate) fn may_be_cut_off_from(&self, node: NodeId) -> bool {
        let is_distant = |node| self.sites.are_apart(self.me(), node);
        is_distant(node) && !self.nodes().keys().any(|other| is_distant(*other) && self.is_up(*other))
    }

    /// Derives the sites again if a node's new header changes what they depend on. It has the operators' labels.
    pub(super) fn update_sites(&mut self, node: NodeId, header: Option<&NodeHeader>) {
        let own = header.and_then(Facts::of);
        let offered = header.map(OwnCandidates::of).filter(|it| *it != OwnCandidates::default());
        if self.sites.facts.get(&node) == own.as_ref() && self.sites.own_candidates.get(&node) == offered.as_ref() {
            return;
        }

        let mut facts = self.sites.facts.clone();
        facts.remove(&node);
        facts.extend(own.map(|own| (node, own)));
        let mut own_candidates = self.sites.own_candidates.clone();
        own_candidates.remove(&node);
        own_candidates.extend(offered.map(|offered| (node, offered)));
        self.sites = Arc::new(Sites::derive(facts, own_candidates));
        // Sites and entries decide where ports open.
        self.addressing.map_version += 1;
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use dunlin_gossip::contract::MemberState;
    use dunlin_gossip::model::{Exposure, NodeName};

    use super::*;
    use crate::view::candidates::IPV4_LABEL;

    const fn id(n: u8) -> NodeId {
        NodeId([n; 16])
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    fn behind(outside: &str) -> Exposure {
        Exposure { outside: Some(ip(outside)), ..Exposure::default() }
    }

    /// A view of nodes with these advertised addresses. Their ids count from 1.
    fn view_of(nodes: &[(&str, Exposure)]) -> View {
        let mut view = View::empty(id(1));
        for (n, (address, exposure)) in (1..).zip(nodes) {
            let mut header = NodeHeader::named(NodeName::new("host").expect("a name"));
            header.service_address = ip(address);
            header.exposure = *exposure;
            view.set_header(id(n), Some(Arc::new(header)));
        }
        view
    }

    #[test]
    fn cluster_on_one_lan_has_no_sites() {
        let view = view_of(&[("192.168.1.11", Exposure::default()), ("100.64.0.2", Exposure::default())]);
        assert!(view.sites().is_empty());
        assert!(!view.sites().are_apart(id(1), id(2)));
    }

    #[test]
    fn nodes_share_a_site_by_their_outside_address_and_not_by_their_subnet() {
        let view = view_of(&[
            ("192.168.1.11", behind("192.0.2.2")),
            ("192.168.1.12", behind("192.0.2.2")),
            ("192.168.1.13", behind("192.0.2.3")),
        ]);
        assert!(!view.sites().are_apart(id(1), id(2)));
        assert!(view.sites().are_apart(id(2), id(3)));
        assert!(view.sites().entries().is_empty());
    }

    #[test]
    fn neighbours_behind_a_clouds_nat_are_entries_of_one_site() {
        let first = Exposure { is_reached: true, ..behind("198.51.100.3") };
        let second = Exposure { is_reached: true, neighbour: Some(id(1)), ..behind("198.51.100.2") };
        let view = view_of(&[("10.0.0.11", first), ("10.0.0.12", second)]);
        assert_eq!(view.sites().of(id(1)), Some(Site(ip("198.51.100.2"))));
        assert_eq!(view.sites().of(id(2)), Some(Site(ip("198.51.100.2"))));
        assert_eq!(view.sites().entries().len(), 2);
    }

    #[test]
    fn port_that_a_shared_router_forwards_makes_no_entry() {
        let forwarded = Exposure { is_reached: true, ..behind("192.0.2.2") };
        let view = view_of(&[("192.168.1.11", forwarded), ("192.168.1.12", behind("192.0.2.2"))]);
        assert!(view.sites().accepts_peers(id(1)));
        assert!(!view.sites().is_entry(id(1)));
    }

    #[test]
    fn node_without_a_site_is_apart_only_from_public_nodes() {
        let unknown = Exposure::default();
        let view =
            view_of(&[("192.168.1.11", unknown), ("192.168.1.12", behind("192.0.2.2")), ("198.51.100.3", unknown)]);
        assert!(!view.sites().are_apart(id(1), id(2)));
        assert!(view.sites().are_apart(id(1), id(3)));
    }

    #[test]
    fn only_a_node_that_is_alone_behind_its_nat_may_become_an_entry() {
        let alone = ("10.0.0.11", behind("198.51.100.2"));
        assert!(view_of(&[alone]).may_become_entry());
        assert!(!view_of(&[alone, ("10.0.0.12", alone.1)]).may_become_entry());
        assert!(!view_of(&[("10.0.0.11", Exposure { is_reached: true, ..alone.1 })]).may_become_entry());
        let beside_older = ("10.0.0.11", Exposure { neighbour: Some(id(2)), ..alone.1 });
        assert!(!view_of(&[beside_older, ("10.0.0.12", Exposure::default())]).may_become_entry());
        assert!(!view_of(&[("10.0.0.11", Exposure::default())]).may_become_entry());
    }

    #[test]
    fn site_may_be_cut_off_only_while_no_other_site_is_up() {
        let home = ("192.168.1.11", behind("192.0.2.2"));
        let mut view = view_of(&[home, home, ("198.51.100.3", Exposure::default()), ("10.0.0.4", behind("192.0.2.4"))]);
        view.set_member(id(1), MemberState::Alive);
        for n in 2..=4 {
            view.set_member(id(n), MemberState::Down);
        }
        assert!(view.may_be_cut_off_from(id(3)));
        assert!(!view.may_be_cut_off_from(id(2)));

        view.set_member(id(4), MemberState::Alive);
        assert!(!view.may_be_cut_off_from(id(3)));
    }

    /// Gives node 1 these addresses on its card, and these labels.
    fn equip(view: &mut View, on_card: &[&str], labels: &[(&str, &str)]) {
        let mut header = crate::view::headers::header_of(view, id(1)).expect("a header").clone();
        header.public_addresses.on_card = on_card.iter().map(|address| ip(address)).collect();
        let labels: BTreeMap<String, String> =
            labels.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
        header.labels = labels.into();
        view.set_header(id(1), Some(Arc::new(header)));
    }

    fn list_candidates(view: &View) -> Vec<IpAddr> {
        view.sites().candidates_of(id(1)).iter().map(|candidate| candidate.address).collect()
    }

    #[test]
    fn public_card_beside_a_private_network_makes_an_entry_and_no_site() {
        let mut view = view_of(&[("10.0.0.11", Exposure::default())]);
        equip(&mut view, &["198.51.100.1", "2001:db8::1"], &[]);
        assert_eq!(list_candidates(&view), [ip("198.51.100.1"), ip("2001:db8::1")]);
        assert!(view.sites().is_empty());
    }

    #[test]
    fn global_ipv6_address_alone_makes_no_entry_and_no_site() {
        let mut view = view_of(&[("2001:db8::1", Exposure::default()), ("192.168.1.12", Exposure::default())]);
        equip(&mut view, &["2001:db8::1"], &[]);
        assert!(view.sites().entries().is_empty());
        assert!(!view.sites().are_apart(id(1), id(2)));
    }

    #[test]
    fn ipv6_host_is_an_entry_once_another_site_has_reached_it() {
        let shielded = behind("2001:db8::1");
        assert!(!view_of(&[("2001:db8::1", shielded)]).sites().is_entry(id(1)));
        assert!(view_of(&[("2001:db8::1", Exposure { is_reached: true, ..shielded })]).sites().is_entry(id(1)));
    }

    #[test]
    fn stated_address_replaces_the_advertised_one_of_its_family() {
        let mut view = view_of(&[("198.51.100.1", Exposure::default())]);
        equip(&mut view, &["198.51.100.1", "2001:db8::1"], &[(IPV4_LABEL, "203.0.113.9")]);
        assert_eq!(list_candidates(&view), [ip("203.0.113.9"), ip("2001:db8::1")]);
    }

    #[test]
    fn withheld_address_is_no_candidate_and_its_node_stays_an_entry() {
        let mut view = view_of(&[("198.51.100.1", Exposure::default())]);
        equip(&mut view, &[], &[(IPV4_LABEL, "none")]);
        assert!(view.sites().candidates().is_empty());
        assert!(view.sites().is_entry(id(1)));
    }

    #[test]
    fn removed_header_leaves_the_sites() {
        let mut view = view_of(&[("198.51.100.1", Exposure::default())]);
        view.set_header(id(1), None);
        assert_eq!(*view.sites(), Sites::default());
    }
}
