//! Finds out at which address a process listens on a dual-stack node, so that DNS omits an address that does not work.
//!
//! A scan probes the process's TCP ports at both addresses. Scans run soon after the start, when the process becomes
//! ready, and periodically.
//!
//! - An address is omitted if its open ports are a strict subset of those at the other address. Two consecutive scans
//!   must agree, because a starting process opens its ports one by one.
//! - Until a result is certain, DNS has only the node's first address: clients would cache a wrong one for the TTL.
//! - A scan that finds no open port changes nothing. The health check covers that case.
//! - UDP ports cannot be probed, and the engine publishes a container's ports at both addresses. These workloads have
//!   both addresses from the start. A container on the host's network counts as a process.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::model::{AllocId, Endpoint, NodeHeader, Probe, Protocol, PublishedPort, Reach};
use dunlin_gossip::time::{Duration, Instant};

use super::{Call, OwnAllocation, OwnAllocations, Urgency};
use crate::contract::{DriverCommand, ProbeRequest};

/// The first pause between two scans. It doubles with each scan.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// The longest pause between two scans.
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// The longest pause after a scan whose result changed or that found no open port. Some processes start slowly.
const RECHECK_PAUSE: Duration = Duration::from_secs(1);
/// The timeout of a probe. A process on the same host accepts at once, unless it hangs.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A result may arrive this long after the timeout.
const SLACK: Duration = Duration::from_millis(500);
/// The most ports to probe. Further ports are assumed to behave the same.
const MAX_PORTS: usize = 16;

/// The addresses at which a process accepts connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ListensAt {
    /// Both addresses have the same open ports, or each has one that the other lacks.
    Both,
    /// This address has all the open ports, and the other has fewer.
    Only(IpAddr),
}

/// A port at an address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PortProbe {
    pub(crate) port: PublishedPort,
    pub(crate) address: IpAddr,
}

/// The state of the scans of one run.
#[derive(Clone, Debug)]
pub(crate) struct PortScan {
    addresses: [IpAddr; 2],
    ports: Vec<PublishedPort>,
    /// The probes that remain in the current scan, in reverse order.
    open: Vec<PortProbe>,
    accepted: Vec<PortProbe>,
    pending: Option<(u64, Instant)>,
    next: Instant,
    pause: Duration,
    /// The result of the previous scan, if it found an open port.
    before: Option<ListensAt>,
}

impl PortScan {
    /// Starts scanning a run. None if it needs no scan.
    fn begin(own: &OwnAllocation, header: &NodeHeader, now: Instant) -> Option<Box<Self>> {
        let addresses = [header.service_address, (header.second_address)?];
        let listens_there = own.spec().is_some_and(|spec| spec.workload.is_on_host_network());
        let is_tried =
            |port: &&PublishedPort| listens_there && port.protocol == Protocol::Tcp && port.reach == Reach::Cluster;
        let ports: Vec<PublishedPort> = own.record.ports.iter().filter(is_tried).take(MAX_PORTS).cloned().collect();
        let open = Vec::new();
        let accepted = Vec::new();
        let begun =
            Self { addresses, ports, open, accepted, pending: None, next: now, pause: FIRST_PAUSE, before: None };
        (!begun.ports.is_empty()).then(|| Box::new(begun))
    }

    /// When the next probe, or the timeout of the pending one, is due.
    pub(super) fn due(&self) -> Instant {
        self.pending.map_or(self.next, |(_, deadline)| deadline)
    }

    /// Returns the probe that is due, and records it as pending under `token`.
    pub(crate) fn begin_probe(&mut self, token: u64, now: Instant) -> Option<PortProbe> {
        if self.pending.is_some() || now < self.next {
            return None;
        }
        if self.open.is_empty() {
            let at = |port: &PublishedPort| self.addresses.map(|address| PortProbe { port: port.clone(), address });
            self.open = self.ports.iter().flat_map(at).collect();
        }
        self.pending = Some((token, now + PROBE_TIMEOUT + SLACK));
        self.open.last().cloned()
    }

    /// The token of the pending probe, if it has timed out.
    pub(crate) fn overdue(&self, now: Instant) -> Option<u64> {
        self.pending.filter(|(_, deadline)| now >= *deadline).map(|(token, _)| token)
    }

    /// Records a probe result. At the end of a scan, returns where the process listens if that is certain.
    pub(crate) fn record_result(&mut self, token: u64, accepts: bool, now: Instant) -> Option<ListensAt> {
        self.pending.take_if(|(pending, _)| *pending == token)?;
        self.accepted.extend(self.open.pop().filter(|_| accepts));
        if !self.open.is_empty() {
            self.next = now;
            return None;
        }
        let seen = self.seen();
        // If every port is open at both addresses, a second scan cannot find more.
        let is_whole = self.accepted.len() == self.addresses.len() * self.ports.len();
        self.accepted.clear();
        let is_certain = is_whole || (seen.is_some() && seen == self.before);
        self.before = seen;
        self.pause = if is_certain { self.pause } else { self.pause.min(RECHECK_PAUSE) };
        self.next = now + self.pause;
        self.pause = self.pause.saturating_mul(2).min(MAX_PAUSE);
        seen.filter(|_| is_certain)
    }

    /// Scans at once. Called when the run becomes ready, so that DNS soon has all of its addresses.
    pub(super) fn scan_now(&mut self, now: Instant) {
        self.next = self.next.min(now);
    }

    /// The address to publish until a scan is certain, or None to publish both. An earlier result stays valid.
    fn assumed(&self, before: Option<Endpoint>) -> Option<IpAddr> {
        let [first, _] = self.addresses;
        let known = before.filter(|endpoint| endpoint.instance.is_none_or(|at| self.addresses.contains(&at)));
        known.map_or(Some(first), |endpoint| endpoint.instance)
    }

    fn seen(&self) -> Option<ListensAt> {
        let accepts =
            |port: &PublishedPort, at: IpAddr| self.accepted.iter().any(|it| it.port == *port && it.address == at);
        let [first, second] = self.addresses;
        let has_more = |at, than| self.ports.iter().any(|port| accepts(port, at) && !accepts(port, than));
        match (has_more(first, second), has_more(second, first)) {
            (false, false) if self.accepted.is_empty() => None,
            (true, true) | (false, false) => Some(ListensAt::Both),
            (true, false) => Some(ListensAt::Only(first)),
            (false, true) => Some(ListensAt::Only(second)),
        }
    }
}

impl OwnAllocation {
    /// Sets the endpoint of a run that has started. `instance` is its own address, if it has one. Otherwise it uses the
    /// node's addresses, and the result of an earlier run or agent applies until the next scan.
    pub(crate) fn set_endpoint(&mut self, instance: Option<IpAddr>, header: &NodeHeader, now: Instant) {
        self.port_scan = PortScan::begin(self, header, now).filter(|_| instance.is_none());
        let before = self.record.endpoint.take();
        let assumed = self.port_scan.as_ref().and_then(|port_scan| port_scan.assumed(before));
        let node = header.service_address;
        let mut ports = self.record.ports.clone();
        let mut instance = instance.or(assumed);
        let covers = |port: &PublishedPort, at| self.spec().is_none_or(|spec| spec.host_ips.covers(&port.name, at));
        let all_cover = |at| ports.iter().filter(|port| port.reach == Reach::Cluster).all(|port| covers(port, at));
        if let Some(second) = header.second_address.filter(|second| all_cover(*second) && !all_cover(node)) {
            instance = Some(second);
        } else {
            // DNS resolves to the node's address, so it omits a port whose `host_ip` excludes that address.
            for port in ports.iter_mut().filter(|port| port.reach == Reach::Cluster) {
                if !covers(port, node) {
                    port.reach = Reach::Node;
                } else if header.second_address.is_some_and(|second| !covers(port, second)) {
                    instance = Some(node);
                }
            }
        }
        self.record.endpoint = Some(Endpoint { instance, node, ports });
    }
}

impl OwnAllocations {
    pub(super) fn on_port_result(&mut self, call: &mut Call<'_>, id: AllocId, token: u64, accepts: bool) {
        let Some(own) = self.map.get_mut(&id) else { return };
        let seen = own.port_scan.as_mut().and_then(|port_scan| port_scan.record_result(token, accepts, call.now));
        let (Some(seen), Some(endpoint)) = (seen, own.record.endpoint.as_mut()) else { return };
        let instance = match seen {
            ListensAt::Both => None,
            ListensAt::Only(at) => Some(at),
        };
        if endpoint.instance != instance {
            endpoint.instance = instance;
            let is_named = own.record.ready;
            self.publish(call, id, Urgency::now_if(is_named));
        }
    }

    /// Sends the next port probe of an allocation if one is due.
    pub(super) fn send_port_probe(&mut self, call: &mut Call<'_>, id: AllocId) {
        let token = self.map.get(&id).and_then(|own| own.port_scan.as_ref()?.overdue(call.now));
        if let Some(token) = token {
            self.on_port_result(call, id, token, false);
        }
        let Some(own) = self.map.get_mut(&id) else { return };
        if own.stop.is_interrupted() || !own.is_running() {
            return;
        }
        let token = self.tokens;
        let Some(PortProbe { port, address }) = own.port_scan.as_mut().and_then(|it| it.begin_probe(token, call.now))
        else {
            return;
        };
        self.tokens += 1;
        let probe = Probe::Tcp { port: port.name.clone() };
        let ports = [port].into();
        let trial = Box::new(ProbeRequest { probe, ports, address, is_at_container: false, timeout: PROBE_TIMEOUT });
        call.command(DriverCommand::Probe { alloc: id, token, trial });
    }
}

#[cfg(test)]
mod tests {
    use core::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    const FOUR: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const SIX: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

    fn of_two_ports() -> PortScan {
        let port = |outer| PublishedPort {
            name: alloc::format!("p{outer}"),
            protocol: Protocol::Tcp,
            inner: outer,
            outer,
            reach: Reach::Cluster,
        };
        PortScan {
            addresses: [FOUR, SIX],
            ports: [1, 2].map(port).into(),
            open: Vec::new(),
            accepted: Vec::new(),
            pending: None,
            next: Instant::ZERO,
            pause: FIRST_PAUSE,
            before: None,
        }
    }

    /// Runs one scan. Returns its result, if certain, and the pause before the next scan.
    fn scan(port_scan: &mut PortScan, accepts: &[(u16, IpAddr)]) -> (Option<ListensAt>, Duration) {
        let now = port_scan.due();
        let mut certain = None;
        for token in 0..4 {
            let tried = port_scan.begin_probe(token, now).expect("a port to try");
            assert_eq!(certain, None, "the scan is not finished");
            certain = port_scan.record_result(token, accepts.contains(&(tried.port.outer, tried.address)), now);
        }
        (certain, port_scan.due().since(now))
    }

    #[test]
    fn address_is_omitted_if_the_other_has_more_ports_in_two_scans() {
        let all = 4;
        for (accepts, expected) in [
            (&[(1, FOUR), (2, FOUR), (1, SIX), (2, SIX)][..], Some(ListensAt::Both)),
            (&[(1, FOUR), (2, FOUR), (1, SIX)], Some(ListensAt::Only(FOUR))),
            (&[(2, SIX)], Some(ListensAt::Only(SIX))),
            (&[(1, FOUR), (2, SIX)], Some(ListensAt::Both)),
            (&[], None),
        ] {
            let mut port_scan = of_two_ports();
            let at_once = expected.filter(|_| accepts.len() == all);
            assert_eq!(scan(&mut port_scan, accepts).0, at_once, "{accepts:?}");
            assert_eq!(scan(&mut port_scan, accepts).0, expected, "{accepts:?}");
        }
    }

    #[test]
    fn scans_back_off_and_a_changed_result_is_rechecked_soon() {
        let mut port_scan = of_two_ports();
        let pauses: Vec<Duration> = (0..12).map(|_| scan(&mut port_scan, &[(1, FOUR)]).1).collect();
        assert!(pauses[0] == FIRST_PAUSE && pauses[11] == MAX_PAUSE && pauses.is_sorted(), "{pauses:?}");
        assert_eq!(scan(&mut port_scan, &[(1, SIX)]), (None, RECHECK_PAUSE));
        assert_eq!(scan(&mut port_scan, &[(1, SIX)]).0, Some(ListensAt::Only(SIX)));
    }

    #[test]
    fn port_that_opens_late_is_found_soon() {
        let mut port_scan = of_two_ports();
        let pauses: Vec<Duration> = (0..12).map(|_| scan(&mut port_scan, &[]).1).collect();
        assert!(pauses[0] == FIRST_PAUSE && pauses[11] == RECHECK_PAUSE && pauses.is_sorted(), "{pauses:?}");
        assert_eq!(scan(&mut port_scan, &[(1, FOUR)]), (None, RECHECK_PAUSE));
        assert_eq!(scan(&mut port_scan, &[(1, FOUR)]).0, Some(ListensAt::Only(FOUR)));
    }

    #[test]
    fn first_address_or_earlier_result_applies_until_a_scan_is_certain() {
        let port_scan = of_two_ports();
        let elsewhere = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
        let known = |instance| Some(Endpoint { instance, node: FOUR, ports: Vec::new() });
        let cases = [
            (None, Some(FOUR)),
            (known(None), None),
            (known(Some(SIX)), Some(SIX)),
            (known(Some(elsewhere)), Some(FOUR)),
        ];
        for (before, assumed) in cases {
            assert_eq!(port_scan.assumed(before.clone()), assumed, "{before:?}");
        }
    }

    #[test]
    fn unanswered_probe_times_out_and_another_token_is_ignored() {
        let mut port_scan = of_two_ports();
        assert!(port_scan.begin_probe(7, Instant::ZERO).is_some() && port_scan.begin_probe(8, Instant::ZERO).is_none());
        assert_eq!((port_scan.overdue(Instant::ZERO), port_scan.overdue(port_scan.due())), (None, Some(7)));
        assert_eq!(port_scan.record_result(8, true, Instant::ZERO), None);
        assert!(port_scan.accepted.is_empty() && port_scan.open.len() == 4);
    }
}
