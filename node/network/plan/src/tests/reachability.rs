//! Tests how the probes of host one correct its map.

use std::net::Ipv4Addr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::time::{Duration, Instant};

use super::{Cluster, DB, ONE, TWO, WEB_1, WEB_2, host, stable};
use crate::{Host, HostPlan, NetworkMap, PROBE_TIMEOUT, Reachability};

const WEB_SERVICE: Ipv4Addr = stable(1);
const DB_SERVICE: Ipv4Addr = stable(2);

/// Host one, with the map that its core has built.
struct Prober {
    map: NetworkMap,
    reachability: Reachability,
    now: Instant,
}

impl Prober {
    fn new(map: NetworkMap) -> Self {
        let mut prober = Self { map, reachability: Reachability::default(), now: Instant::ZERO };
        prober.plan();
        prober
    }

    fn plan(&mut self) -> HostPlan {
        let mut map = self.map.clone();
        self.reachability.correct(&mut map, ONE, self.now);
        HostPlan::new(&map, ONE)
    }

    fn backends(&mut self, service: Ipv4Addr) -> Vec<Ipv4Addr> {
        self.plan().virtual_addresses[&service].addresses.clone()
    }

    /// Lets host two answer or miss its next probes.
    fn probe(&mut self, times: usize, is_answered: bool) {
        for _ in 0..times {
            self.now = self.reachability.next_deadline().expect("a probe").max(self.now);
            assert_eq!(self.reachability.take_probes(self.now), [(TWO, Ipv4Addr::new(10, 176, 2, 1))]);
            self.now += if is_answered { Duration::ZERO } else { PROBE_TIMEOUT };
            self.reachability.record(TWO, is_answered, self.now);
        }
    }

    fn set_map(&mut self, map: NetworkMap) {
        self.map = map;
        self.plan();
    }
}

/// The core's map after node two was declared down.
fn with_two_down() -> NetworkMap {
    let mut map = Cluster::new().0;
    map.hosts.insert(TWO, Host { is_down: true, is_silent: true, ..host(2) });
    for service in map.services.values_mut() {
        service.stranded = service.replicas.extract_if(.., |replica| replica.node == TWO).collect();
    }
    map
}

#[test]
fn replica_on_a_silent_host_gets_no_clients_until_the_host_answers() {
    let mut prober = Prober::new(Cluster::new().0);
    prober.probe(1, false);
    assert_eq!(prober.backends(WEB_SERVICE), [WEB_1, WEB_2], "one lost probe proves nothing");
    prober.probe(1, false);
    assert_eq!(prober.backends(WEB_SERVICE), [WEB_1]);
    prober.probe(1, true);
    assert_eq!(prober.backends(WEB_SERVICE), [WEB_1, WEB_2]);
}

#[test]
fn only_replica_stays_the_backend_while_its_host_is_silent() {
    let mut prober = Prober::new(Cluster::new().0);
    prober.probe(10, false);
    assert_eq!(prober.backends(DB_SERVICE), [DB]);
}

#[test]
fn silent_host_is_reported_from_the_fourth_miss_for_as_long_as_it_lasts() {
    let mut prober = Prober::new(Cluster::new().0);
    prober.probe(3, false);
    assert_eq!(prober.reachability.unreachable().count(), 0);
    for _ in 0..1_000 {
        prober.probe(1, false);
        assert_eq!(Vec::from_iter(prober.reachability.unreachable()), [TWO]);
    }
}

#[test]
fn replicas_of_a_down_node_stay_as_suspects_while_its_host_answers() {
    let mut prober = Prober::new(Cluster::new().0);
    prober.set_map(with_two_down());
    prober.probe(1_000, true);
    assert_eq!(prober.backends(DB_SERVICE), [DB]);
    assert_eq!(prober.backends(WEB_SERVICE), [WEB_1]);
    assert!(prober.plan().admits(DB, WEB_1));
    assert_eq!(Vec::from_iter(prober.reachability.without_agent()), [TWO]);
}

#[test]
fn down_host_loses_its_replicas_with_the_first_miss_and_regains_them_with_an_answer() {
    let mut prober = Prober::new(Cluster::new().0);
    prober.set_map(with_two_down());
    prober.probe(1, false);
    assert!(prober.backends(DB_SERVICE).is_empty());
    prober.probe(10, false);
    assert_eq!(prober.reachability.unreachable().count(), 0, "gossip reports a down node");
    prober.probe(1, true);
    assert_eq!(prober.backends(DB_SERVICE), [DB]);
}

#[test]
fn agent_that_starts_keeps_the_replicas_of_a_down_node_until_a_probe_tells() {
    assert_eq!(Prober::new(with_two_down()).backends(DB_SERVICE), [DB]);
}

#[test]
fn node_that_returns_is_not_blamed_for_the_probes_that_it_missed_while_down() {
    let mut prober = Prober::new(with_two_down());
    prober.probe(10, false);
    prober.set_map(Cluster::new().0);
    assert_eq!(prober.reachability.unreachable().count(), 0);
    assert_eq!(prober.backends(WEB_SERVICE), [WEB_1, WEB_2]);
}

#[test]
fn host_of_a_large_cluster_sends_ten_probes_a_second() {
    let mut map = Cluster::new().0;
    map.hosts.extend((3..=250).map(|number| (NodeId([number; 16]), host(number))));
    let mut reachability = Prober::new(map).reachability;
    let mut count = 0;
    while let Some(now) = reachability.next_deadline().filter(|due| *due <= Instant::from_millis(100_000)) {
        for (node, _) in reachability.take_probes(now) {
            reachability.record(node, true, now);
            count += 1;
        }
    }
    assert_eq!(count, 1_000);
}

/// Counts the probes of host two in the first 100 s, among 250 hosts. All others answer.
fn count_probes_of_two(mut map: NetworkMap, is_answering: bool) -> usize {
    map.hosts.extend((3..=250).map(|number| (NodeId([number; 16]), host(number))));
    let mut reachability = Prober::new(map).reachability;
    let mut count = 0;
    while let Some(now) = reachability.next_deadline().filter(|due| *due <= Instant::from_millis(100_000)) {
        for (node, _) in reachability.take_probes(now) {
            reachability.record(node, node != TWO || is_answering, now);
            count += usize::from(node == TWO);
        }
    }
    count
}

#[test]
fn host_that_contradicts_gossip_is_probed_every_two_seconds_in_a_large_cluster() {
    assert!(count_probes_of_two(Cluster::new().0, false) >= 50, "alive and silent");
    assert!(count_probes_of_two(with_two_down(), true) >= 50, "down and answering");
    assert!(count_probes_of_two(with_two_down(), false) < 10, "down and silent");
}
