//! The rules by which peers prove that visitors reach an entry's proxy (`docs/src/design/sites.md`).
//!
//! An entry asks its peers to fetch its proxy's token at each of its candidates, and publishes the outcome in its
//! header. The agent sends the requests.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeHeader, Visit, VisitFault};
use dunlin_gossip::time::{Duration, Instant};
use dunlin_network::http::{HTTP, HTTPS};
use dunlin_routes::Scheme;

use crate::http::needs::{self, Method};
use crate::http::routes::{list_rivals, resolve};
use crate::view::View;
use crate::view::headers::header_of;

/// The beginning of every proxy's token.
const TOKEN_PREFIX: &str = "dunlin-proxy-";
/// The pause between two rounds at an address whose outcome is settled. A guess.
const PERIOD: Duration = Duration::from_secs(10);
/// How long rounds must fail before an address counts as failed. A proxy starts within that time.
const PATIENCE: Duration = Duration::from_secs(5);
/// The most peers of one round, and the failures after which it ends. A single peer may be at fault itself.
const MAX_VISITORS: usize = 8;
const MAX_FAILURES: usize = 3;

/// The text with which a node's proxy answers a visit. It is no secret.
#[must_use]
pub fn format_token(node: NodeId) -> String {
    format!("{TOKEN_PREFIX}{:016x}", hash64(&node.0))
}

/// Judges the text that a peer has got where it has expected the token of `node`.
#[must_use]
pub fn judge_answer(node: NodeId, answer: &str) -> Option<VisitFault> {
    if answer == format_token(node) {
        None
    } else if answer.starts_with(TOKEN_PREFIX) {
        Some(VisitFault::OtherNode)
    } else {
        Some(VisitFault::OtherServer)
    }
}

/// The ports of the proxies that the routes with a public name need, apart from those that a service has.
///
/// HTTPS with a certificate from elsewhere works without port 80, so an operator may have closed that on purpose.
#[must_use]
pub fn list_ports(view: &View) -> BTreeSet<u16> {
    let mut ports = BTreeSet::new();
    for joined in resolve(view).into_iter().filter(|it| it.refusal.is_none() && it.route.host.is_public()) {
        ports.insert(if joined.route.scheme == Scheme::Https { HTTPS.number } else { HTTP.number });
    }
    if needs::list(view).values().any(|need| need.method == Method::Http) {
        ports.extend([HTTP.number, HTTPS.number]);
    }
    for rival in list_rivals(view).into_iter().filter(|rival| rival.is_older) {
        ports.remove(&rival.port);
    }
    ports
}

/// True if a node may ask for a visit at this address and port. So no node makes its peers send requests elsewhere.
#[must_use]
pub fn may_ask_for(view: &View, asker: NodeId, address: IpAddr, port: u16) -> bool {
    [HTTP.number, HTTPS.number].contains(&port)
        && view.sites().candidates_of(asker).iter().any(|it| it.address == address)
}

/// A peer to ask for a visit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Visitor {
    /// Its node.
    pub node: NodeId,
    /// True if it is at another site. Only its requests surely cross the provider's firewall.
    is_apart: bool,
}

/// The visits that this node needs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VisitPlan {
    /// The ports at which the token must arrive.
    pub ports: BTreeSet<u16>,
    /// The node's candidates, each with the peers to ask, in order.
    pub visitors: BTreeMap<IpAddr, Vec<Visitor>>,
}

impl VisitPlan {
    /// The plan is empty unless the cluster has a public name and public routes, and this entry has a proxy.
    #[must_use]
    pub fn new(view: &View) -> Self {
        let candidates = view.sites().candidates_of(view.me());
        let has_proxy = header_of(view, view.me()).is_some_and(|header| header.ingress.is_some());
        if !view.has_public_name_keeper() || candidates.is_empty() || !has_proxy {
            return Self::default();
        }
        let ports = list_ports(view);
        if ports.is_empty() {
            return Self::default();
        }
        Self { ports, visitors: candidates.iter().map(|it| (it.address, list_visitors(view, it.address))).collect() }
    }
}

/// Peers at other sites come first. Each node begins behind its own id, so that the entries share the work.
fn list_visitors(view: &View, address: IpAddr) -> Vec<Visitor> {
    let me = view.me();
    // A host behind NAT shows no IPv4 on its card, so only its attempt tells.
    let may_have_family =
        |header: &NodeHeader| address.is_ipv4() || header.public_addresses.on_card.iter().any(IpAddr::is_ipv6);
    let mut visitors = Vec::new();
    for (node, known) in view.nodes() {
        if *node != me && known.state == Some(MemberState::Alive) && known.stated().is_some_and(may_have_family) {
            visitors.push(Visitor { node: *node, is_apart: view.sites().are_apart(me, *node) });
        }
    }
    visitors.sort_by_key(|visitor| (!visitor.is_apart, visitor.node < me));
    visitors.truncate(MAX_VISITORS);
    visitors
}

/// The answers of the peers about one address, until one has passed or enough have failed.
#[derive(Debug, Default)]
pub struct Round {
    outcome: Option<Visit>,
    failures: usize,
    has_failed_from_afar: bool,
}

impl Round {
    /// True if this peer's answer could change the outcome. A neighbour cannot overrule another site.
    #[must_use]
    pub fn needs(&self, visitor: Visitor) -> bool {
        self.outcome != Some(Visit::Passed)
            && self.failures < MAX_FAILURES
            && (visitor.is_apart || !self.has_failed_from_afar)
    }

    /// Records a peer's answer.
    pub fn record(&mut self, visitor: Visitor, visit: Visit) {
        if visit == Visit::Passed {
            self.outcome = Some(visit);
            return;
        }
        self.outcome.get_or_insert(visit);
        self.failures += 1;
        self.has_failed_from_afar |= visitor.is_apart;
    }
}

#[derive(Debug, Default)]
struct Progress {
    outcome: Option<Visit>,
    failing_since: Option<Instant>,
    next_round: Option<Instant>,
}

/// The outcomes at this node's candidates. A round without an answer changes nothing.
#[derive(Debug, Default)]
pub struct VisitTracker {
    ports: BTreeSet<u16>,
    addresses: BTreeMap<IpAddr, Progress>,
}

impl VisitTracker {
    /// The outcomes with which a node boots. A passed visit is repeated first, because the proxy may not run yet.
    #[must_use]
    pub fn restore(stored: Option<&NodeHeader>) -> BTreeMap<IpAddr, Visit> {
        let mut visits = stored.map(|header| header.public_addresses.visits.clone()).unwrap_or_default();
        visits.retain(|_, visit| *visit != Visit::Passed);
        visits
    }

    /// Begins with the outcomes in the node's own header.
    #[must_use]
    pub fn new(visits: &BTreeMap<IpAddr, Visit>) -> Self {
        let resume = |visit: Visit| Progress { outcome: Some(visit), ..Progress::default() };
        Self { ports: BTreeSet::new(), addresses: visits.iter().map(|(at, visit)| (*at, resume(*visit))).collect() }
    }

    /// Forgets the addresses that a plan lacks, and returns those that are due for a round.
    pub fn list_due(&mut self, plan: &VisitPlan, now: Instant) -> Vec<IpAddr> {
        // Without a peer, a failure could never end.
        self.addresses.retain(|address, progress| {
            plan.visitors.get(address).is_some_and(|peers| !peers.is_empty() || progress.outcome == Some(Visit::Passed))
        });
        let has_other_ports = self.ports != plan.ports;
        self.ports.clone_from(&plan.ports);

        let next_round = |address: &IpAddr| self.addresses.get(address)?.next_round;
        let addresses = plan.visitors.keys().copied();
        addresses.filter(|address| has_other_ports || next_round(address).is_none_or(|at| at <= now)).collect()
    }

    /// Records a round that has ended. The next is due at once while the outcome is in doubt.
    pub fn record(&mut self, address: IpAddr, round: &Round, now: Instant) {
        let progress = self.addresses.entry(address).or_default();
        progress.next_round = Some(now + PERIOD);
        match round.outcome {
            None => progress.failing_since = None,
            Some(Visit::Passed) => {
                progress.failing_since = None;
                progress.outcome = round.outcome;
            }
            Some(Visit::Failed(..)) if now < *progress.failing_since.get_or_insert(now) + PATIENCE => {
                progress.next_round = None;
            }
            Some(Visit::Failed(..)) => progress.outcome = round.outcome,
        }
        if progress.outcome.is_none() {
            progress.next_round = None;
        }
    }

    /// The value for the node's header.
    #[must_use]
    pub fn outcomes(&self) -> BTreeMap<IpAddr, Visit> {
        self.addresses.iter().filter_map(|(address, progress)| Some((*address, progress.outcome?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use core::net::Ipv4Addr;

    use super::*;

    const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 1));
    const CLOSED: Visit = Visit::Failed(80, VisitFault::Closed);
    const FAR: Visitor = Visitor { node: NodeId([2; 16]), is_apart: true };
    const NEAR: Visitor = Visitor { node: NodeId([3; 16]), is_apart: false };

    /// Records a round with these answers at a second, and returns the published outcome.
    fn run_round(tracker: &mut VisitTracker, second: u64, answers: &[Visit]) -> Option<Visit> {
        let mut round = Round::default();
        for answer in answers {
            round.record(FAR, *answer);
        }
        tracker.record(ADDRESS, &round, Instant::from_millis(second * 1_000));
        tracker.outcomes().get(&ADDRESS).copied()
    }

    #[test]
    fn one_peer_that_gets_the_token_outweighs_one_that_does_not() {
        assert_eq!(run_round(&mut VisitTracker::default(), 0, &[CLOSED, Visit::Passed]), Some(Visit::Passed));
    }

    #[test]
    fn address_fails_only_after_the_patience_and_passes_at_once() {
        let mut tracker = VisitTracker::default();
        run_round(&mut tracker, 0, &[Visit::Passed]);
        assert_eq!(run_round(&mut tracker, 10, &[CLOSED]), Some(Visit::Passed));
        assert_eq!(run_round(&mut tracker, 15, &[CLOSED]), Some(CLOSED));
        assert_eq!(run_round(&mut tracker, 25, &[Visit::Passed]), Some(Visit::Passed));
    }

    #[test]
    fn round_without_an_answer_keeps_the_outcome() {
        let mut tracker = VisitTracker::default();
        run_round(&mut tracker, 0, &[Visit::Passed]);
        assert_eq!(run_round(&mut tracker, 100, &[]), Some(Visit::Passed));
    }

    #[test]
    fn neighbour_is_not_asked_after_another_site_has_failed() {
        let mut round = Round::default();
        round.record(FAR, CLOSED);
        assert!(round.needs(FAR));
        assert!(!round.needs(NEAR));
    }

    #[test]
    fn outcome_is_forgotten_when_no_route_needs_a_visit() {
        let mut tracker = VisitTracker::new(&[(ADDRESS, CLOSED)].into());
        assert!(tracker.list_due(&VisitPlan::default(), Instant::ZERO).is_empty());
        assert!(tracker.outcomes().is_empty());
    }

    #[test]
    fn failure_is_forgotten_when_no_peer_is_left() {
        let mut tracker = VisitTracker::new(&[(ADDRESS, CLOSED)].into());
        tracker.list_due(&VisitPlan { ports: [80].into(), visitors: [(ADDRESS, Vec::new())].into() }, Instant::ZERO);
        assert!(tracker.outcomes().is_empty());
    }

    #[test]
    fn token_of_another_node_is_told_from_another_server() {
        assert_eq!(judge_answer(FAR.node, &format_token(FAR.node)), None);
        assert_eq!(judge_answer(FAR.node, &format_token(NEAR.node)), Some(VisitFault::OtherNode));
        assert_eq!(judge_answer(FAR.node, "<html>"), Some(VisitFault::OtherServer));
    }
}
