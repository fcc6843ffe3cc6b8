//! The rules by which a node learns its [`Exposure`] from its peers (`docs/src/design/sites.md`).
//!
//! A *witness* is a live member that this node hears from a public address outside its own IPv6 prefix. It tells the
//! node the address from which it sees it, and dials back to that address from a fresh port. A cluster on one LAN or
//! one VPN has no witness.

use alloc::collections::{BTreeMap, BTreeSet};
use core::net::{IpAddr, SocketAddr};

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Exposure, NodeHeader, is_public};
use dunlin_gossip::time::{Duration, Instant};

use crate::view::View;
use crate::view::headers::header_of;

/// The pause between two questions. It bounds how long a renumbered NAT goes unnoticed. A guess.
const PERIOD: Duration = Duration::from_secs(15);
/// The questions that follow each other without that pause, after a start or a new outside address. A guess.
const QUICK_QUESTIONS: u8 = 5;
/// The dial-backs in a row that must fail before a node counts as not reached. A guess.
const MAX_MISSES: u8 = 3;

/// True for an address of the service network. Packets from there have come through the tunnel.
fn is_in_pool(view: &View, address: IpAddr) -> bool {
    let (IpAddr::V4(address), Some(pools)) = (address, view.addressing().pools) else { return false };
    pools.containers.contains(&address) || pools.services.contains(&address)
}

/// True for the addresses of RFC 1918 and RFC 4193. Those of carriers and Tailscale are not among them.
#[must_use]
pub const fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

/// True if a node counts as reached at an advertised address without a dial-back. A home's router shields IPv6.
const fn is_public_ipv4(address: IpAddr) -> bool {
    address.is_ipv4() && is_public(address)
}

/// True if a header lists the address as one of its host. Any other private source is a router that masquerades.
fn has_address(header: &NodeHeader, address: IpAddr) -> bool {
    let mut interfaces = header.ingress.iter().flat_map(|ingress| &ingress.addresses);
    header.service_address == address || interfaces.any(|interface| interface.address == address)
}

/// Where a witness dials back to a node whose question came from `source`. `None` if that is no outside address of the
/// family that the node advertises. The question itself names neither the address nor the port.
#[must_use]
pub fn find_dial_back_target(view: &View, asker: NodeId, source: IpAddr) -> Option<SocketAddr> {
    let advertised = view.nodes().get(&asker)?.stated()?.addresses.first()?;
    let is_outside = is_public(source) && !is_in_pool(view, source) && source.is_ipv4() == advertised.is_ipv4();
    is_outside.then(|| SocketAddr::new(source, advertised.port()))
}

/// The other members, by the source of their newest packets.
#[derive(Debug, Default)]
pub struct HeardMembers {
    /// The live members that are heard from a public address of another network.
    public: BTreeMap<NodeId, IpAddr>,
    /// The members that are heard from an address of their own that is private, or in this host's IPv6 prefix.
    private: BTreeSet<NodeId>,
    /// The members whose packets tell nothing: none has arrived, or they come through a VPN or the tunnel.
    other: BTreeSet<NodeId>,
}

impl HeardMembers {
    /// Classifies the members of the roster. `source_of` returns the source of a member's newest packet.
    pub fn new(
        view: &View,
        members: impl Iterator<Item = NodeId>,
        source_of: impl Fn(NodeId) -> Option<IpAddr>,
    ) -> Self {
        let mut heard = Self::default();
        let own = header_of(view, view.me());
        let is_in_prefix = |source: IpAddr| own.is_some_and(|own| own.shares_ipv6_prefix(source));
        for node in members.filter(|node| *node != view.me()) {
            let known = view.nodes().get(&node);
            let is_alive = known.is_some_and(|known| known.state == Some(MemberState::Alive));
            let header = known.and_then(|known| known.stated());
            match source_of(node).filter(|source| !is_in_pool(view, *source)) {
                Some(source) if is_public(source) && !is_in_prefix(source) && is_alive => {
                    heard.public.insert(node, source);
                }
                Some(source)
                    if (is_private(source) || is_in_prefix(source))
                        && header.is_some_and(|header| has_address(header, source)) =>
                {
                    heard.private.insert(node);
                }
                Some(_) | None => {
                    heard.other.insert(node);
                }
            }
        }
        heard
    }
}

/// A member to ask.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Witness {
    /// Its node.
    pub node: NodeId,
    /// The address from which this node hears it.
    source: IpAddr,
}

/// The answer of a witness.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sighting {
    /// The address from which it sees this node.
    pub address: IpAddr,
    /// True if its dial-back has arrived.
    pub is_reached: bool,
}

/// A node's exposure, and the doubts about it. Silence changes nothing, so the value lasts through an outage.
#[derive(Debug)]
pub struct ExposureTracker {
    advertised: IpAddr,
    exposure: Exposure,
    /// The witness that answered last. It is asked again, because a router with two uplinks shows each peer one.
    trusted: Option<NodeId>,
    /// The witness that was asked last.
    asked: Option<NodeId>,
    /// A new outside address that one answer has named.
    unconfirmed: Option<IpAddr>,
    misses: u8,
    quick_questions: u8,
    next_question: Instant,
}

impl ExposureTracker {
    /// Begins with the exposure in the node's own header.
    #[must_use]
    pub const fn new(advertised: IpAddr, exposure: Exposure) -> Self {
        Self {
            advertised,
            exposure,
            trusted: None,
            asked: None,
            unconfirmed: None,
            misses: 0,
            quick_questions: QUICK_QUESTIONS,
            next_question: Instant::ZERO,
        }
    }

    /// The exposure with which a node boots at `advertised`. A host with a new address may be at another site.
    #[must_use]
    pub fn restore(stored: Option<&NodeHeader>, advertised: IpAddr) -> Exposure {
        stored.filter(|header| header.service_address == advertised).map(|header| header.exposure).unwrap_or_default()
    }

    /// The value for the node's header.
    #[must_use]
    pub const fn exposure(&self) -> Exposure {
        self.exposure
    }

    /// Names the neighbour with the lowest id, so that the links of a site meet in one node. A neighbour stays while it
    /// is silent, until it is heard from a public address or leaves the roster.
    pub fn choose_neighbour(&mut self, heard: &HeardMembers) {
        if self.exposure.outside.is_none() && !is_public_ipv4(self.advertised) {
            return;
        }
        let silent = self.exposure.neighbour.filter(|node| heard.other.contains(node));
        self.exposure.neighbour = silent.into_iter().chain(heard.private.first().copied()).min();
    }

    /// Returns the witness to ask now, if a question is due. A node that advertises public IPv4 never asks.
    pub fn start_question(&mut self, heard: &HeardMembers, now: Instant) -> Option<Witness> {
        if is_public_ipv4(self.advertised) || (self.quick_questions == 0 && now < self.next_question) {
            return None;
        }

        // A member that is heard from this node's own outside address is behind the same router.
        let witnesses = heard.public.iter().map(|(node, source)| Witness { node: *node, source: *source });
        let mut witnesses = witnesses.filter(|witness| {
            witness.source.is_ipv4() == self.advertised.is_ipv4() && Some(witness.source) != self.exposure.outside
        });
        let trusted = witnesses.clone().find(|witness| Some(witness.node) == self.trusted);
        let next = witnesses.clone().find(|witness| Some(witness.node) > self.asked);
        let witness = trusted.or(next).or_else(|| witnesses.next())?;

        self.trusted = None;
        self.asked = Some(witness.node);
        self.quick_questions = self.quick_questions.saturating_sub(1);
        self.next_question = now + PERIOD;
        Some(witness)
    }

    /// Records an answer. A witness that gives none is not asked again before the others have had their turn.
    pub fn record_sighting(&mut self, witness: Witness, sighting: Sighting) {
        let Sighting { address, is_reached } = sighting;
        if !is_public(address) || address.is_ipv4() != self.advertised.is_ipv4() || address == witness.source {
            return;
        }
        self.trusted = Some(witness.node);

        let unconfirmed = self.unconfirmed.take();
        if self.exposure.outside != Some(address) {
            if self.exposure.outside.is_none() || unconfirmed == Some(address) {
                self.exposure = Exposure { outside: Some(address), is_reached, ..self.exposure };
                self.misses = 0;
            } else {
                self.unconfirmed = Some(address);
                // A NAT that takes a new address for each connection must not keep the questions quick for good.
                if unconfirmed.is_none() {
                    self.quick_questions = QUICK_QUESTIONS;
                }
            }
        } else if is_reached {
            self.exposure.is_reached = true;
            self.misses = 0;
        } else if self.exposure.is_reached {
            // The fault may be the witness's own firewall, so the next one is asked.
            self.trusted = None;
            self.misses += 1;
            // A relay misses knocks while it starts, so the misses have to last.
            self.quick_questions = 0;
            self.exposure.is_reached = self.misses < MAX_MISSES;
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::sync::Arc;
    use alloc::vec::Vec;

    use dunlin_gossip::model::NodeName;

    use super::*;

    const OWN: &str = "192.168.1.11";
    const ROUTER: &str = "192.0.2.2";

    const fn id(n: u8) -> NodeId {
        NodeId([n; 16])
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    fn header(address: &str) -> NodeHeader {
        let mut header = NodeHeader::named(NodeName::new("host").expect("a name"));
        header.service_address = ip(address);
        header.addresses = Vec::from([SocketAddr::new(ip(address), 7400)]);
        header
    }

    fn two_servers() -> HeardMembers {
        let public = BTreeMap::from([(id(2), ip("198.51.100.2")), (id(3), ip("198.51.100.3"))]);
        HeardMembers { public, ..HeardMembers::default() }
    }

    fn behind_router(is_reached: bool) -> ExposureTracker {
        ExposureTracker::new(ip(OWN), Exposure { outside: Some(ip(ROUTER)), is_reached, neighbour: None })
    }

    /// Lets the next witness answer, and returns it.
    fn answer(tracker: &mut ExposureTracker, address: &str, is_reached: bool) -> NodeId {
        let witness = tracker.start_question(&two_servers(), tracker.next_question).expect("a witness");
        tracker.record_sighting(witness, Sighting { address: ip(address), is_reached });
        witness.node
    }

    #[test]
    fn node_on_one_lan_or_vpn_asks_nobody_and_publishes_nothing() {
        let mut view = View::empty(id(1));
        view.set_header(id(2), Some(Arc::new(header("192.168.1.12"))));
        view.set_header(id(3), Some(Arc::new(header("100.64.0.3"))));
        let source_of = |node| Some(ip(if node == id(2) { "192.168.1.12" } else { "100.64.0.3" }));
        let heard = HeardMembers::new(&view, (1..=3).map(id), source_of);
        assert_eq!(heard.private, BTreeSet::from([id(2)]));

        let mut tracker = ExposureTracker::new(ip(OWN), Exposure::default());
        tracker.choose_neighbour(&heard);
        assert_eq!(tracker.start_question(&heard, Instant::ZERO), None);
        assert_eq!(tracker.exposure(), Exposure::default());
    }

    #[test]
    fn member_behind_a_masquerading_router_is_no_neighbour() {
        let mut view = View::empty(id(1));
        view.set_header(id(2), Some(Arc::new(header("198.51.100.2"))));
        assert!(HeardMembers::new(&view, (1..=2).map(id), |_| Some(ip("192.168.1.1"))).private.is_empty());
    }

    #[test]
    fn host_with_global_ipv6_asks_only_a_member_outside_its_prefix() {
        let addresses = ["2001:db8:1::1", "2001:db8:1:7::2", "2001:db8:2::3"];
        let mut view = View::empty(id(1));
        for (n, address) in (1..).zip(addresses) {
            view.set_header(id(n), Some(Arc::new(header(address))));
            view.set_member(id(n), MemberState::Alive);
        }
        let heard = HeardMembers::new(&view, (1..=3).map(id), |node| Some(ip(addresses[usize::from(node.0[0]) - 1])));
        assert_eq!(heard.private, BTreeSet::from([id(2)]));
        let mut tracker = ExposureTracker::new(ip(addresses[0]), Exposure::default());
        assert_eq!(tracker.start_question(&heard, Instant::ZERO).map(|witness| witness.node), Some(id(3)));
    }

    #[test]
    fn node_with_a_public_address_asks_nobody() {
        let mut tracker = ExposureTracker::new(ip("198.51.100.1"), Exposure::default());
        assert_eq!(tracker.start_question(&two_servers(), Instant::ZERO), None);
    }

    #[test]
    fn first_answer_sets_the_outside_address() {
        let mut tracker = ExposureTracker::new(ip(OWN), Exposure::default());
        answer(&mut tracker, ROUTER, true);
        assert_eq!(tracker.exposure(), behind_router(true).exposure());
    }

    #[test]
    fn answer_without_a_public_address_of_another_site_is_ignored() {
        for address in ["10.176.0.1", "100.64.0.1", "127.0.0.1", "2001:db8::1", "198.51.100.2"] {
            let mut tracker = ExposureTracker::new(ip(OWN), Exposure::default());
            answer(&mut tracker, address, true);
            assert_eq!(tracker.exposure(), Exposure::default(), "{address}");
        }
    }

    #[test]
    fn renumbered_nat_is_followed_after_two_answers() {
        let mut tracker = behind_router(true);
        answer(&mut tracker, "192.0.2.102", false);
        assert_eq!(tracker.exposure(), behind_router(true).exposure());
        answer(&mut tracker, "192.0.2.102", false);
        assert_eq!(tracker.exposure(), Exposure { outside: Some(ip("192.0.2.102")), ..Exposure::default() });
    }

    #[test]
    fn node_stays_reached_until_three_dial_backs_in_a_row_fail() {
        let mut tracker = behind_router(true);
        for is_reached in [false, false, true, false, false] {
            answer(&mut tracker, ROUTER, is_reached);
            assert!(tracker.exposure().is_reached);
        }
        answer(&mut tracker, ROUTER, false);
        assert!(!tracker.exposure().is_reached);
    }

    #[test]
    fn missed_dial_back_after_a_start_is_checked_only_after_the_pause() {
        let mut tracker = behind_router(true);
        answer(&mut tracker, ROUTER, false);
        assert_eq!(tracker.start_question(&two_servers(), Instant::ZERO + Duration::from_secs(1)), None);
    }

    #[test]
    fn silent_witness_is_replaced_and_one_that_answers_is_kept() {
        let mut tracker = behind_router(false);
        let silent = tracker.start_question(&two_servers(), Instant::ZERO);
        assert_eq!(silent.map(|witness| witness.node), Some(id(2)));
        assert_eq!(answer(&mut tracker, ROUTER, false), id(3));
        assert_eq!(answer(&mut tracker, ROUTER, false), id(3));
    }

    #[test]
    fn unanswered_questions_slow_down_and_keep_the_value() {
        let mut tracker = behind_router(true);
        let asked = (0..20).filter_map(|_| tracker.start_question(&two_servers(), Instant::ZERO)).count();
        assert_eq!(asked, usize::from(QUICK_QUESTIONS));
        assert!(tracker.start_question(&two_servers(), Instant::ZERO + PERIOD).is_some());
        assert_eq!(tracker.exposure(), behind_router(true).exposure());
    }

    #[test]
    fn lowest_neighbour_stays_while_silent_and_goes_when_public_or_removed() {
        let mut tracker = behind_router(false);
        let mut choose = |private: &[u8], other: &[u8]| {
            let private = private.iter().copied().map(id).collect();
            let other = other.iter().copied().map(id).collect();
            tracker.choose_neighbour(&HeardMembers { private, other, ..two_servers() });
            tracker.exposure().neighbour
        };
        assert_eq!(choose(&[5, 6], &[4]), Some(id(5)));
        assert_eq!(choose(&[4, 5, 6], &[]), Some(id(4)));
        assert_eq!(choose(&[5, 6], &[4]), Some(id(4)));
        assert_eq!(choose(&[6], &[5]), Some(id(6)));
        assert_eq!(choose(&[], &[5]), None);
    }

    #[test]
    fn stored_exposure_lasts_only_at_the_same_address() {
        let mut stored = header(OWN);
        stored.exposure = behind_router(true).exposure();
        assert_eq!(ExposureTracker::restore(Some(&stored), ip(OWN)), stored.exposure);
        assert_eq!(ExposureTracker::restore(Some(&stored), ip("10.0.0.11")), Exposure::default());
    }

    #[test]
    fn witness_dials_back_only_to_a_public_source_of_the_advertised_family() {
        let mut view = View::empty(id(1));
        view.set_header(id(2), Some(Arc::new(header(OWN))));
        assert_eq!(find_dial_back_target(&view, id(2), ip(ROUTER)), Some(SocketAddr::new(ip(ROUTER), 7400)));
        for source in [OWN, "100.64.0.1", "127.0.0.1", "2001:db8::1"] {
            assert_eq!(find_dial_back_target(&view, id(2), ip(source)), None, "{source}");
        }
        assert_eq!(find_dial_back_target(&view, id(3), ip(ROUTER)), None);
    }
}
