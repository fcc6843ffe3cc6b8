//! Where a process can be reached, on a node with an address of each family: names leave out one at which it listens less.
//!
//! Its TCP ports are tried at both addresses, soon after its start, when it is ready, and now and then. One address is
//! left out while all that accepts there accepts at the other too, and more does there, once two looks in a row have
//! found it so: who is just starting opens one port after the other. Until something is certain it has its node's first
//! address only: clients keep a wrong one for as long as the TTL says. Nothing is concluded where none accepts at all:
//! that is for its health check to judge. UDP does not tell who listens, and containers are published at both addresses
//! by their engine: these have both from the start. A container with its host's network is as a process.

mod handlers;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::model::{Endpoint, NodeHeader, Protocol, PublishedPort, Reach};
use dunlin_gossip::time::{Duration, Instant};

use super::Own;

/// First pause between two looks; doubles.
const FIRST: Duration = Duration::from_millis(50);
/// Longest pause between two looks.
const LAST: Duration = Duration::from_secs(30);
/// What differs from the look before is looked at again after this time at the latest, and so is who accepts nothing yet: some take
/// long to start.
const AGAIN: Duration = Duration::from_secs(1);
/// A process of the same host accepts at once, unless it hangs.
const PATIENCE: Duration = Duration::from_secs(1);
/// An answer may be late by this much beyond that.
const SLACK: Duration = Duration::from_millis(500);
/// Ports that are tried; the others are taken to be as these are.
const MAX_PORTS: usize = 16;

/// Where a process accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Seen {
    /// At both addresses, or with other ports at each.
    Both,
    /// With all that it has open, and at the other address with fewer.
    Only(IpAddr),
}

/// A port at an address.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Try {
    port: PublishedPort,
    address: IpAddr,
}

/// What is found out about the addresses of one run.
#[derive(Clone, Debug)]
pub(crate) struct Listening {
    addresses: [IpAddr; 2],
    ports: Vec<PublishedPort>,
    /// Of this look: what is still to be tried, the next one last, and what accepted.
    open: Vec<Try>,
    accepted: Vec<Try>,
    asked: Option<(u64, Instant)>,
    next: Instant,
    pause: Duration,
    /// What the look before found, if anything accepted.
    before: Option<Seen>,
}

impl Listening {
    /// None where there is nothing to find out.
    fn begin(own: &Own, header: &NodeHeader, now: Instant) -> Option<Box<Self>> {
        let addresses = [header.service_address, (header.second_address)?];
        let listens_there = own.spec().is_some_and(|spec| spec.workload.is_on_host_network());
        let is_tried =
            |port: &&PublishedPort| listens_there && port.protocol == Protocol::Tcp && port.reach == Reach::Flock;
        let ports: Vec<PublishedPort> = own.record.ports.iter().filter(is_tried).take(MAX_PORTS).cloned().collect();
        let (open, accepted) = (Vec::new(), Vec::new());
        let begun = Self { addresses, ports, open, accepted, asked: None, next: now, pause: FIRST, before: None };
        (!begun.ports.is_empty()).then(|| Box::new(begun))
    }

    /// When to look again.
    pub(super) fn due(&self) -> Instant {
        self.asked.map_or(self.next, |(_, deadline)| deadline)
    }

    /// What to try now; it is noted under the token.
    fn ask(&mut self, token: u64, now: Instant) -> Option<Try> {
        if self.asked.is_some() || now < self.next {
            return None;
        }
        if self.open.is_empty() {
            let at = |port: &PublishedPort| self.addresses.map(|address| Try { port: port.clone(), address });
            self.open = self.ports.iter().flat_map(at).collect();
        }
        self.asked = Some((token, now + PATIENCE + SLACK));
        self.open.last().cloned()
    }

    /// The token of a try that was never answered in time.
    fn overdue(&self, now: Instant) -> Option<u64> {
        self.asked.filter(|(_, deadline)| now >= *deadline).map(|(token, _)| token)
    }

    /// A try has ended. At the end of a look: where the process accepts, if that is certain.
    fn answer(&mut self, token: u64, accepts: bool, now: Instant) -> Option<Seen> {
        self.asked.take_if(|(asked, _)| *asked == token)?;
        self.accepted.extend(self.open.pop().filter(|_| accepts));
        if !self.open.is_empty() {
            self.next = now;
            return None;
        }
        let seen = self.seen();
        // Where all is open at both there is nothing left to come.
        let is_whole = self.accepted.len() == self.addresses.len() * self.ports.len();
        self.accepted.clear();
        let is_certain = is_whole || (seen.is_some() && seen == self.before);
        self.before = seen;
        self.pause = if is_certain { self.pause } else { self.pause.min(AGAIN) };
        self.next = now + self.pause;
        self.pause = self.pause.saturating_mul(2).min(LAST);
        seen.filter(|_| is_certain)
    }

    /// It is ready: who asks for it from now on should soon be told all of its addresses.
    pub(super) fn hasten(&mut self, now: Instant) {
        self.next = self.next.min(now);
    }

    /// The one address that it has until something is certain; none for both. What was known before holds on.
    fn assumed(&self, before: Option<Endpoint>) -> Option<IpAddr> {
        let [first, _] = self.addresses;
        let known = before.filter(|endpoint| endpoint.instance.is_none_or(|at| self.addresses.contains(&at)));
        known.map_or(Some(first), |endpoint| endpoint.instance)
    }

    fn seen(&self) -> Option<Seen> {
        let accepts =
            |port: &PublishedPort, at: IpAddr| self.accepted.iter().any(|it| it.port == *port && it.address == at);
        let [first, second] = self.addresses;
        let has_more = |at, than| self.ports.iter().any(|port| accepts(port, at) && !accepts(port, than));
        match (has_more(first, second), has_more(second, first)) {
            (false, false) if self.accepted.is_empty() => None,
            (true, true) | (false, false) => Some(Seen::Both),
            (true, false) => Some(Seen::Only(first)),
            (false, true) => Some(Seen::Only(second)),
        }
    }
}

impl Own {
    /// It runs: where others reach it. `instance` is an address of its own, if it has one. Else it is its node's, and what was found
    /// out before this run, or before this agent, holds until it is looked at again.
    pub(crate) fn runs_at(&mut self, instance: Option<IpAddr>, header: &NodeHeader, now: Instant) {
        self.listening = Listening::begin(self, header, now).filter(|_| instance.is_none());
        let before = self.record.endpoint.take();
        let assumed = self.listening.as_ref().and_then(|listening| listening.assumed(before));
        let (node, mut ports) = (header.service_address, self.record.ports.clone());
        let mut instance = instance.or(assumed);
        // Names lead to the node's address, so they leave out a port whose `host_ip` is another one.
        for port in ports.iter_mut().filter(|port| port.reach == Reach::Flock) {
            let Some(named) = self.spec().and_then(|spec| spec.host_ips.exclusive(&port.name)) else { continue };
            if !named.contains(&node) {
                port.reach = Reach::Node;
            } else if header.second_address.is_some_and(|second| !named.contains(&second)) {
                instance = Some(node);
            }
        }
        self.record.endpoint = Some(Endpoint { instance, node, ports });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::{Ipv4Addr, Ipv6Addr};

    const FOUR: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const SIX: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

    fn of_two_ports() -> Listening {
        let port = |outer| PublishedPort {
            name: alloc::format!("p{outer}"),
            protocol: Protocol::Tcp,
            inner: outer,
            outer,
            reach: Reach::Flock,
        };
        Listening {
            addresses: [FOUR, SIX],
            ports: [1, 2].map(port).into(),
            open: Vec::new(),
            accepted: Vec::new(),
            asked: None,
            next: Instant::ZERO,
            pause: FIRST,
            before: None,
        }
    }

    /// Goes through a look, and says what is certain after it and how long the next one is away.
    fn look(listening: &mut Listening, accepts: &[(u16, IpAddr)]) -> (Option<Seen>, Duration) {
        let now = listening.due();
        let mut certain = None;
        for token in 0..4 {
            let tried = listening.ask(token, now).expect("a port to try");
            assert_eq!(certain, None, "the look is not over");
            certain = listening.answer(token, accepts.contains(&(tried.port.outer, tried.address)), now);
        }
        (certain, listening.due().since(now))
    }

    #[test]
    fn an_address_is_left_out_if_the_other_has_more_ports_twice_in_a_row() {
        let all = 4;
        for (accepts, expected) in [
            (&[(1, FOUR), (2, FOUR), (1, SIX), (2, SIX)][..], Some(Seen::Both)),
            (&[(1, FOUR), (2, FOUR), (1, SIX)], Some(Seen::Only(FOUR))),
            (&[(2, SIX)], Some(Seen::Only(SIX))),
            (&[(1, FOUR), (2, SIX)], Some(Seen::Both)),
            (&[], None),
        ] {
            let mut listening = of_two_ports();
            let at_once = expected.filter(|_| accepts.len() == all);
            assert_eq!(look(&mut listening, accepts).0, at_once, "{accepts:?}");
            assert_eq!(look(&mut listening, accepts).0, expected, "{accepts:?}");
        }
    }

    #[test]
    fn looks_grow_rare_and_what_is_new_is_looked_at_again_soon() {
        let mut listening = of_two_ports();
        let pauses: Vec<Duration> = (0..12).map(|_| look(&mut listening, &[(1, FOUR)]).1).collect();
        assert!(pauses[0] == FIRST && pauses[11] == LAST && pauses.is_sorted(), "{pauses:?}");
        assert_eq!(look(&mut listening, &[(1, SIX)]), (None, AGAIN));
        assert_eq!(look(&mut listening, &[(1, SIX)]).0, Some(Seen::Only(SIX)));
    }

    #[test]
    fn who_opens_its_ports_late_is_seen_soon() {
        let mut listening = of_two_ports();
        let pauses: Vec<Duration> = (0..12).map(|_| look(&mut listening, &[]).1).collect();
        assert!(pauses[0] == FIRST && pauses[11] == AGAIN && pauses.is_sorted(), "{pauses:?}");
        assert_eq!(look(&mut listening, &[(1, FOUR)]), (None, AGAIN));
        assert_eq!(look(&mut listening, &[(1, FOUR)]).0, Some(Seen::Only(FOUR)));
    }

    #[test]
    fn until_it_is_found_out_the_first_address_counts_or_what_was_known() {
        let (listening, elsewhere) = (of_two_ports(), IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)));
        let known = |instance| Some(Endpoint { instance, node: FOUR, ports: Vec::new() });
        let cases = [
            (None, Some(FOUR)),
            (known(None), None),
            (known(Some(SIX)), Some(SIX)),
            (known(Some(elsewhere)), Some(FOUR)),
        ];
        for (before, assumed) in cases {
            assert_eq!(listening.assumed(before.clone()), assumed, "{before:?}");
        }
    }

    #[test]
    fn silence_is_no_acceptance_and_an_answer_to_another_question_none_at_all() {
        let mut listening = of_two_ports();
        assert!(listening.ask(7, Instant::ZERO).is_some() && listening.ask(8, Instant::ZERO).is_none());
        assert_eq!((listening.overdue(Instant::ZERO), listening.overdue(listening.due())), (None, Some(7)));
        assert_eq!(listening.answer(8, true, Instant::ZERO), None);
        assert!(listening.accepted.is_empty() && listening.open.len() == 4);
    }
}
