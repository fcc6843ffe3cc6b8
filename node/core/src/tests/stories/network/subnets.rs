//! Pools and subnets.

use std::collections::BTreeSet;

use dunlin_gossip::engine::copy_marker;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{FaultKind, Mode};
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::Kind;
use dunlin_network::{HostPlan, Pools, subnet_of};

use super::{
    TIMEOUT, add, addresses, call, cidr, cluster_with_network, cluster_within, cluster_without_network, containers,
    count_records, events, is_reachable, map, report_routes, restart, restart_with_network, skip_hours, subnets,
    virtual_address,
};
use crate::contract::{Ack, NetworkEvent, RejectionKind, Request};
use crate::query;
use crate::tests::stories::cluster::{Cluster, id, key};
use crate::tests::stories::{agent_faults, refused, written};

#[test]
fn cluster_without_network_writes_no_network_records() {
    let mut cluster = cluster_without_network(2);
    cluster.deploy(0, &[("web", containers(2))]);
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.placed("web").len(), 2);
    assert_eq!([Kind::NETWORK_POOLS, Kind::VIRTUAL_ADDRESS].map(|kind| count_records(&cluster, 0, kind)), [0, 0]);
    assert_eq!(cluster.hosts[0].announcements, 0);
}

#[test]
fn view_and_map_agree_on_a_peers_pool_address() {
    let mut cluster = cluster_with_network(2);
    cluster
        .until("the peer has a subnet", 10, |f| map(f, 0).hosts.get(&id(1)).is_some_and(|it| !it.subnets.is_empty()));
    let view = cluster.hosts[0].node.as_ref().expect("an agent").view();
    assert_eq!(view.pool_address(id(1)), map(&cluster, 0).hosts[&id(1)].pool_address());
}

#[test]
fn default_pools_avoid_the_routes_of_the_first_node() {
    let mut cluster = cluster_without_network(1);
    cluster.hosts[0].routes.routes = vec![cidr("10.70.0.0/16")];
    restart_with_network(&mut cluster, 0);
    cluster.until("it has a subnet", 5, |f| subnets(f, 0).len() == 1);
    assert_eq!(map(&cluster, 0).pools.range(), cidr("10.160.0.0/11"));
}

#[test]
fn node_that_has_not_copied_the_cluster_chooses_no_pools() {
    let mut cluster = cluster_without_network(2);
    cluster.cut.insert((0, 1));
    let mark = copy_marker(id(1));
    cluster.hosts[1].disk.insert(mark.slot(), mark.bytes().to_vec());
    restart_with_network(&mut cluster, 1);
    cluster.run(Duration::from_secs(90));
    assert_eq!(count_records(&cluster, 1, Kind::NETWORK_POOLS), 0);
    cluster.cut.clear();
    cluster.until("it has a subnet", 60, |f| subnets(f, 1).len() == 1);
}

#[test]
fn node_keeps_a_subnet_that_its_engine_refuses_and_uses_another() {
    let mut cluster = cluster_with_network(1);
    cluster.until("it has a subnet", 5, |f| subnets(f, 0).len() == 1);
    let blocked = subnets(&cluster, 0)[0];
    agent_faults::report(&mut cluster, 0, &[(FaultKind::SUBNET_BLOCKED, &blocked.to_string())]);
    cluster.until("it has two subnets", 5, |f| subnets(f, 0).len() == 2);

    cluster.deploy(0, &[("web", containers(1))]);
    cluster.until("the container is reachable", 10, |f| is_reachable(f, "web", 1));
    assert!(subnets(&cluster, 0).contains(&blocked));
    assert!(addresses(&cluster, "web").iter().all(|address| !blocked.contains(address)));
}

#[test]
fn blocked_subnet_is_a_problem_only_if_no_other_is_free() {
    for (pool, expected) in [("10.8.0.0/23", 1), ("10.8.0.0/22", 0)] {
        let mut cluster = cluster_within(1, Some(pool));
        cluster.until("it has a subnet", 5, |f| subnets(f, 0).len() == 1);
        let blocked = subnets(&cluster, 0)[0].to_string();
        agent_faults::report(&mut cluster, 0, &[(FaultKind::SUBNET_BLOCKED, &blocked)]);
        cluster.run(Duration::from_secs(5));
        let rows = query::problems(cluster.hosts[0].node.as_ref().expect("an agent"), cluster.wall());
        assert_eq!(rows.iter().filter(|row| row.text.contains(&blocked)).count(), expected, "{pool}: {rows:?}");
    }
}

#[test]
fn node_skips_subnets_that_overlap_its_routes() {
    let mut cluster = cluster_without_network(1);
    cluster.hosts[0].routes.wished_pool = Some(cidr("10.8.0.0/21"));
    cluster.hosts[0].routes.routes = vec![cidr("10.8.0.0/23"), cidr("10.8.3.128/25")];
    restart_with_network(&mut cluster, 0);
    cluster.until("it has a subnet", 5, |f| !subnets(f, 0).is_empty());
    assert_eq!(subnets(&cluster, 0), [cidr("10.8.2.0/24")]);
    assert!(events(&cluster, 0).contains(&&NetworkEvent::RouteOverlaps { route: cidr("10.8.0.0/23") }));
}

#[test]
fn nodes_that_start_together_fill_a_small_pool_without_sharing() {
    let mut cluster = cluster_within(4, Some("10.8.0.0/21"));
    cluster.deploy(0, &[("web", containers(8))]);
    cluster.until("all are reachable", 20, |f| is_reachable(f, "web", 8));
    let all: BTreeSet<_> = (0..4).flat_map(|n| subnets(&cluster, n)).collect();
    assert_eq!(all.len(), 4);
    let mut starts = cluster.hosts.iter().flat_map(|host| &host.starts);
    assert!(starts.all(|start| start.network_address.is_some()), "containers wait for their node's subnet");
}

#[test]
fn agent_restart_keeps_subnet_and_addresses() {
    let mut cluster = cluster_with_network(2);
    cluster.deploy(0, &[("web", containers(4))]);
    cluster.until("all are reachable", 10, |f| is_reachable(f, "web", 4));
    cluster.run(Duration::from_secs(2));
    let before = map(&cluster, 1).clone();
    let reported = events(&cluster, 1).len();
    restart(&mut cluster, 1);
    assert_eq!(cluster.hosts[1].map, None, "a map without its own containers would cut them off");
    cluster.until("it has a map", 1, |f| f.hosts[1].map.is_some());
    assert_eq!(HostPlan::new(map(&cluster, 1), id(1)).live, addresses(&cluster, "web"), "no connection is cut");
    cluster.run(Duration::from_secs(15));
    assert_eq!(*map(&cluster, 1), before);
    assert_eq!(events(&cluster, 1).len(), reported);
}

/// Returns two service names that try the same virtual address first.
fn colliding_names(pools: Pools) -> (String, String) {
    let first = |name: &String| pools.virtual_addresses_in_order(hash64(key(name).to_string().as_bytes())).next();
    let one = "left".to_string();
    let other = (0..).map(|n| format!("right{n}")).find(|name| first(name) == first(&one)).expect("a name");
    (one, other)
}

#[test]
fn healed_partition_with_same_subnet_and_virtual_address_moves_younger_side() {
    let mut cluster = cluster_without_network(2);
    let range = cidr("10.8.0.0/22");
    let (left, right) = colliding_names(Pools::within(range).expect("pools"));
    cluster.cut.insert((0, 1));
    for (n, name) in [(0, &left), (1, &right)] {
        cluster.hosts[n].routes.wished_pool = Some(range);
        cluster.hosts[n].routes.routes = vec![cidr("10.8.1.0/24")];
        restart_with_network(&mut cluster, n);
        cluster.until("it has a subnet", 90, |f| !subnets(f, n).is_empty());
        add(&mut cluster, n, name, containers(1));
        cluster.until("it runs", 90, |f| addresses(f, name).len() == 1);
        report_routes(&mut cluster, n, &[]);
    }
    let address = addresses(&cluster, &left);
    let stable = virtual_address(&cluster, 0, &left);
    assert_eq!(addresses(&cluster, &right), address);
    assert_eq!(virtual_address(&cluster, 1, &right), stable);
    cluster.cut.clear();
    cluster.until("both are reachable", 90, |f| is_reachable(f, &left, 1) && is_reachable(f, &right, 1));
    assert_eq!(addresses(&cluster, &left), address);
    assert_eq!(virtual_address(&cluster, 1, &left), stable);
    assert_ne!(virtual_address(&cluster, 1, &right), stable);
    assert_eq!(subnets(&cluster, 1), [cidr("10.8.1.0/24")]);
    let starts = cluster.hosts[1].starts.iter().filter(|start| start.replica.service == key(&right));
    assert_eq!(starts.count(), 1, "the container moves while it runs");
    let lost = NetworkEvent::SubnetLost { subnet: cidr("10.8.0.0/24"), to: Some("n0".to_string()) };
    assert!(events(&cluster, 1).contains(&&lost));
    assert!(events(&cluster, 1).iter().any(|event| matches!(event, NetworkEvent::VirtualAddressChanged { .. })));
    cluster.run(Duration::from_secs(3));
    let state = cluster.hosts[1].node.as_ref().expect("an agent").gossip().state();
    let contested: Vec<Kind> = state.conflicts().map(|(winner, _)| winner.id().kind).collect();
    assert!(!contested.contains(&Kind::NETWORK_POOLS), "an older node would show the two choices as a conflict");
}

#[test]
fn full_node_claims_a_second_subnet() {
    let mut cluster = cluster_with_network(1);
    cluster.deploy(0, &[("web", containers(255))]);
    cluster.until("all run", 30, |f| f.hosts[0].running.len() == 255);
    assert_eq!(addresses(&cluster, "web").len(), 255);
    assert_eq!(subnets(&cluster, 0).len(), 2);
}

/// Two nodes and one subnet, with a container on each. Returns the node that has the subnet and the one that has none.
fn exhausted() -> (Cluster, usize, usize) {
    let mut cluster = cluster_within(2, Some("10.8.0.0/23"));
    cluster.run(Duration::from_secs(3));
    let mut everywhere = containers(1);
    everywhere.mode = Mode::Global;
    cluster.deploy(0, &[("web", everywhere)]);
    cluster.until("both run without a wait", 2, |f| f.placed("web").len() == 2);
    let winner = usize::from(subnets(&cluster, 0).is_empty());
    (cluster, winner, 1 - winner)
}

#[test]
fn exhausted_pool_runs_containers_outside_until_the_pool_changes() {
    let (mut cluster, _, loser) = exhausted();
    cluster.run(Duration::from_secs(3));
    assert_eq!(addresses(&cluster, "web").len(), 1);
    let reports =
        events(&cluster, loser).into_iter().filter(|event| matches!(event, NetworkEvent::NoFreeSubnet { .. }));
    assert_eq!(reports.count(), 1);
    let row = cluster.ps(0).into_iter().find(|row| row.network_address.is_none()).expect("one is outside");
    assert!(row.detail.contains("no address in the service network"), "{}", row.detail);
    written(&call(&mut cluster, 1, Request::SetNetworkPool { range: cidr("10.9.0.0/16") }));
    let has_moved = |f: &Cluster| addresses(f, "web").iter().all(|address| cidr("10.9.0.0/17").contains(address));
    cluster.until("both have moved", 10, |f| has_moved(f) && is_reachable(f, "web", 2));
    assert!(virtual_address(&cluster, 0, "web").is_some_and(|address| cidr("10.9.128.0/17").contains(&address)));
    assert_eq!(cluster.hosts.iter().map(|host| host.starts.len()).sum::<usize>(), 2);
}

#[test]
fn pool_change_to_a_public_or_routed_range_is_refused() {
    let mut cluster = cluster_with_network(1);
    report_routes(&mut cluster, 0, &["192.168.1.0/24"]);
    for (range, why) in [("8.8.0.0/16", "is not private"), ("192.168.0.0/16", "overlaps this host's route")] {
        let (kind, text) = refused(&call(&mut cluster, 0, Request::SetNetworkPool { range: cidr(range) }));
        assert_eq!(kind, RejectionKind::BadRequest);
        assert!(text.contains(why), "{text}");
    }
}

#[test]
fn pool_that_holds_the_address_of_a_member_is_refused() {
    let mut cluster = cluster_with_network(2);
    let (_, text) = refused(&call(&mut cluster, 0, Request::SetNetworkPool { range: cidr("10.0.0.0/16") }));
    assert!(text.contains("route to 10.0.0."), "{text}");
}

#[test]
fn subnet_of_removed_node_is_quarantined_for_a_day() {
    let (mut cluster, winner, loser) = exhausted();
    let subnet = addresses(&cluster, "web").into_iter().map(subnet_of).next().expect("one has an address");
    cluster.kill(winner);
    written(&call(&mut cluster, loser, Request::RemoveNode { node: id(winner), ack: Ack::Nodes(1), timeout: TIMEOUT }));
    cluster.until("its key has left the map", 1, |f| !map(f, loser).hosts.contains_key(&id(winner)));
    cluster.run(Duration::from_secs(5));
    skip_hours(&mut cluster, 23);
    assert_eq!(subnets(&cluster, loser), []);
    skip_hours(&mut cluster, 2);
    assert_eq!(subnets(&cluster, loser), [subnet]);
    assert_eq!(count_records(&cluster, loser, Kind::RESTING_SUBNET), 0);
    assert!(is_reachable(&cluster, "web", 1));
}

#[test]
fn node_that_turns_the_network_off_gives_up_subnet_and_addresses() {
    let mut cluster = cluster_with_network(2);
    cluster.deploy(0, &[("web", containers(2))]);
    cluster.until("both are reachable", 10, |f| is_reachable(f, "web", 2));
    cluster.hosts[1].header.network = None;
    cluster.hosts[1].header.ingress = None;
    restart(&mut cluster, 1);
    cluster.run(Duration::from_secs(5));
    let report = query::network(cluster.hosts[0].node.as_ref().expect("an agent"));
    let hosts: Vec<_> = report.hosts.iter().map(|host| (host.device.as_deref(), host.subnets.len())).collect();
    assert_eq!(hosts, [(Some("kernel"), 1), (None, 0)]);
    let replicas = report.networks[0].members[0].replicas.iter();
    let locations: BTreeSet<_> = replicas.map(|row| (row.node.as_str(), row.location.as_str())).collect();
    assert_eq!(locations, BTreeSet::from([("n0", "container"), ("n1", "outside")]));
}
