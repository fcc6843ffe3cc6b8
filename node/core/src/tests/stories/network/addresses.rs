//! The addresses of containers and services, and what the map says about replicas.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::model::{
    Affinity, Attachment, ContainerOption, FaultKind, NetworkName, NetworkRef, Peer, PortSpec, Protocol, Service,
    WaveSize, Waves,
};
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::Kind;
use dunlin_network::{Location, PortAlias, Readiness};

use super::{
    TIMEOUT, add, addresses, call, cidr, cluster_with_network, cluster_without_network, containers, containers_with,
    count_records, events, is_reachable, map, restart, restart_with_network, skip_hours, subnets, virtual_address,
};
use crate::contract::{Ack, Exit, NetworkEvent, Request};
use crate::query;
use crate::tests::stories::cluster::{Cluster, id, key, service, stack};
use crate::tests::stories::{agent_faults, written};

fn in_internal_network(mut service: Service, name: &str) -> Service {
    let network = NetworkRef::Own(name.to_string());
    let aliases = vec!["alias".to_string()];
    service.spec.networks.attachments = vec![Attachment { network, aliases, fixed_address: None, is_internal: true }];
    service
}

fn remove_stack(cluster: &mut Cluster) {
    written(&call(cluster, 0, Request::Remove { stack: stack(), ack: Ack::Default, timeout: TIMEOUT }));
}

#[test]
fn containers_without_ports_become_ready_and_all_nodes_build_the_same_map() {
    let mut cluster = cluster_with_network(3);
    let reply = cluster.deploy(1, &[("web", containers(3)), ("db", containers(1))]);
    assert_eq!(written(&reply).warnings, [""; 0]);
    assert!(virtual_address(&cluster, 1, "db").is_some(), "the deploy itself writes the address");
    cluster.run(Duration::from_secs(5));
    assert!(is_reachable(&cluster, "web", 3) && is_reachable(&cluster, "db", 1));
    assert!(map(&cluster, 0).services[&key("db")].replicas.iter().all(|replica| replica.readiness == Readiness::Ready));
    assert_eq!([map(&cluster, 1), map(&cluster, 2)], [map(&cluster, 0); 2]);
    let announced = cluster.hosts[0].announcements;
    cluster.run(Duration::from_secs(60));
    assert_eq!(cluster.hosts[0].announcements, announced, "an idle cluster announces nothing");
}

#[test]
fn deploy_in_mixed_cluster_names_the_nodes_without_network_once() {
    let mut cluster = cluster_without_network(3);
    restart_with_network(&mut cluster, 1);
    cluster.run(Duration::from_secs(5));
    let about_network = |cluster: &mut Cluster, services: &[(&str, Service)]| -> Vec<String> {
        let reply = cluster.deploy(0, services);
        written(&reply).warnings.iter().filter(|text| text.contains("service network")).cloned().collect()
    };
    assert_eq!(about_network(&mut cluster, &[("web", containers(1))]), [""; 0]);
    let warnings = about_network(&mut cluster, &[("web", containers(1)), ("db", containers(1))]);
    assert_matches!(&warnings[..], [only] if only.contains("on n0, n2,"), "{warnings:?}");
}

#[test]
fn stack_from_before_the_network_is_attached_and_keeps_published_ports_until_next_deploy() {
    let mut cluster = cluster_without_network(2);
    let mut db = containers(2);
    let protocol = Protocol::Tcp;
    db.spec.ports = vec![PortSpec { name: "sql".to_string(), target: Some(5432), published: Some(15_432), protocol }];
    cluster.deploy(0, &[("db", db.clone())]);
    cluster.until("both run", 5, |f| f.is_up("db", 2));
    restart_with_network(&mut cluster, 1);
    cluster.until("one is attached", 15, |f| is_reachable(f, "db", 1));
    restart_with_network(&mut cluster, 0);
    cluster.until("both are attached", 15, |f| is_reachable(f, "db", 2));
    assert_eq!(cluster.hosts.iter().map(|host| host.starts.len()).sum::<usize>(), 2);
    let aliases = |f: &Cluster| map(f, 1).services[&key("db")].port_aliases.clone();
    assert_eq!(aliases(&cluster), [PortAlias { protocol, published: 15_432, target: 5432 }]);
    let address = virtual_address(&cluster, 1, "db");
    cluster.deploy(0, &[("db", db)]);
    cluster.run(Duration::from_secs(5));
    assert_eq!(aliases(&cluster), []);
    assert_eq!(virtual_address(&cluster, 1, "db"), address);
}

#[test]
fn failed_move_is_retried_with_growing_waits() {
    let mut cluster = cluster_without_network(1);
    cluster.deploy(0, &[("web", containers(1))]);
    cluster.until("it runs", 5, |f| f.is_up("web", 1));
    cluster.hosts[0].refuses_attach = true;
    restart_with_network(&mut cluster, 0);
    cluster.run(Duration::from_secs(10));
    let wait = |event: &NetworkEvent| match event {
        NetworkEvent::MoveFailed { retry_in, .. } => Some(retry_in.as_secs()),
        _ => None,
    };
    assert_eq!(events(&cluster, 0).into_iter().filter_map(wait).collect::<Vec<_>>(), [2, 4, 8]);
    assert_eq!(cluster.ps(0)[0].network_address, None, "the record waits for the driver");
    cluster.hosts[0].refuses_attach = false;
    cluster.until("it is attached", 10, |f| is_reachable(f, "web", 1));
}

#[test]
fn move_into_a_blocked_subnet_goes_to_another() {
    let mut cluster = cluster_without_network(1);
    cluster.deploy(0, &[("web", containers(1))]);
    cluster.until("it runs", 5, |f| f.is_up("web", 1));
    cluster.hosts[0].refuses_attach = true;
    restart_with_network(&mut cluster, 0);
    cluster.run(Duration::from_secs(3));

    let blocked = subnets(&cluster, 0)[0];
    agent_faults::report(&mut cluster, 0, &[(FaultKind::SUBNET_BLOCKED, &blocked.to_string())]);
    cluster.hosts[0].refuses_attach = false;
    cluster.until("it is attached", 20, |f| is_reachable(f, "web", 1));
    assert!(addresses(&cluster, "web").iter().all(|address| !blocked.contains(address)));
}

#[test]
fn adopted_container_whose_address_is_unknown_is_attached_at_its_old_address() {
    let mut cluster = cluster_with_network(1);
    cluster.deploy(0, &[("web", containers(1))]);
    cluster.until("it is reachable", 5, |f| is_reachable(f, "web", 1));
    let before = addresses(&cluster, "web");
    cluster.hosts[0].running.values_mut().for_each(|run| run.network_address = None);
    restart(&mut cluster, 0);
    cluster.until("it is attached", 5, |f| addresses(f, "web") == before);
}

#[test]
fn restarted_container_keeps_its_address_and_a_new_one_never_gets_a_recent_address() {
    let mut cluster = cluster_with_network(1);
    cluster.deploy(0, &[("web", containers(2))]);
    cluster.until("both are reachable", 5, |f| is_reachable(f, "web", 2));
    let first = addresses(&cluster, "web");
    let alloc = *cluster.hosts[0].running.keys().next().expect("it runs");
    cluster.exit(0, alloc, Exit::Code(1));
    cluster.until("it runs again", 5, |f| is_reachable(f, "web", 2));
    assert_eq!(addresses(&cluster, "web"), first);
    cluster.deploy(0, &[("db", containers(1))]);
    cluster.until("only db runs", 20, |f| f.hosts[0].running.len() == 1 && f.placed("db").len() == 1);
    cluster.run(Duration::from_secs(1));
    restart(&mut cluster, 0);
    add(&mut cluster, 0, "cache", containers(2));
    cluster.until("cache runs", 15, |f| is_reachable(f, "cache", 2));
    assert!(addresses(&cluster, "cache").is_disjoint(&first));
}

#[test]
fn restarted_agent_does_not_reuse_the_address_that_was_given_out_last() {
    let mut cluster = cluster_with_network(1);
    cluster.deploy(0, &[("web", containers(1))]);
    cluster.until("web is reachable", 5, |f| is_reachable(f, "web", 1));
    add(&mut cluster, 0, "db", containers(1));
    cluster.until("db is reachable", 5, |f| is_reachable(f, "db", 1));
    let freed = addresses(&cluster, "db");
    cluster.deploy(0, &[("web", containers(1))]);
    cluster.until("only web runs", 20, |f| f.hosts[0].running.len() == 1);
    cluster.run(Duration::from_secs(1));

    restart(&mut cluster, 0);
    add(&mut cluster, 0, "cache", containers(1));
    cluster.until("cache runs", 15, |f| is_reachable(f, "cache", 1));
    assert!(addresses(&cluster, "cache").is_disjoint(&freed));
}

#[test]
fn container_in_a_peer_namespace_shares_address_and_networks_also_after_a_move() {
    let mut cluster = cluster_with_network(1);
    let vpn = key("vpn").service;
    let mut client = containers_with(1, vec![ContainerOption::NetworkOf(Peer::Service(vpn.clone()))]);
    client.spec.placing.affinities =
        vec![Affinity { stack: None, service: vpn, label: None, anti: false, weight: None }];
    cluster.deploy(0, &[("vpn", in_internal_network(containers(1), "back")), ("client", client)]);
    let shares = |f: &Cluster| {
        let shown = map(f, 0).services[&key("client")].serving().filter_map(|replica| replica.address());
        is_reachable(f, "vpn", 1) && shown.eq(addresses(f, "vpn"))
    };
    cluster.until("they share the address", 10, shares);
    assert_eq!(addresses(&cluster, "client"), BTreeSet::new(), "the driver joins the peer instead");
    let networks = &map(&cluster, 0).services[&key("client")].networks;
    let shown: Vec<_> = networks.iter().map(|(name, it)| (name.as_str(), it.is_internal, it.aliases.len())).collect();
    assert_eq!(shown, [("shop_back", true, 0)]);
    let before = addresses(&cluster, "vpn");
    restart(&mut cluster, 0);
    written(&call(&mut cluster, 0, Request::SetNetworkPool { range: cidr("10.9.0.0/16") }));
    cluster.until("both have moved", 10, |f| addresses(f, "vpn") != before && shares(f));
}

#[test]
fn processes_admit_their_host_and_containers_without_network_are_no_members() {
    let mut cluster = cluster_with_network(1);
    let on_host = containers_with(1, vec![ContainerOption::HostNetwork]);
    let closed = containers_with(1, vec![ContainerOption::NoNetwork]);
    cluster.deploy(0, &[("process", service(1)), ("host", on_host), ("none", closed)]);
    cluster.until("all run", 5, |f| f.hosts[0].running.len() == 3);
    assert!(cluster.hosts[0].starts.iter().all(|start| start.network_address.is_none()));
    let shown = ["process", "host", "none"].map(|name| {
        let service = &map(&cluster, 0).services[&key(name)];
        (service.replicas[0].location, service.networks.len(), service.virtual_address)
    });
    assert_eq!(shown, [(Location::Host, 1, None), (Location::Host, 1, None), (Location::Outside, 0, None)]);
    let report = query::network(cluster.hosts[0].node.as_ref().expect("an agent"));
    assert_eq!(report.networks[0].admitted_hosts, BTreeSet::from(["n0".to_string()]));
}

#[test]
fn replica_of_a_silent_host_stops_serving_at_suspicion_and_leaves_the_map_when_down() {
    let mut cluster = cluster_with_network(3);
    cluster.deploy(0, &[("web", containers(3))]);
    cluster.run(Duration::from_secs(15));
    cluster.cut.extend([(0, 2), (1, 2)]);
    let on_it = |f: &Cluster| map(f, 0).services[&key("web")].replicas.iter().find(|it| it.node == id(2)).copied();
    cluster.until("it is suspect", 10, |f| on_it(f).is_some_and(|replica| replica.is_suspect));
    assert!(map(&cluster, 0).services[&key("web")].serving().all(|replica| replica.node != id(2)));
    cluster.until("it is down", 30, |f| map(f, 0).hosts[&id(2)].is_down);
    assert_eq!(on_it(&cluster), None);
}

#[test]
fn removed_service_stops_serving_before_its_signal_and_keeps_its_networks_until_it_ends() {
    let mut cluster = cluster_with_network(2);
    cluster.deploy(0, &[("web", in_internal_network(containers(2), "back"))]);
    cluster.run(Duration::from_secs(5));
    remove_stack(&mut cluster);
    cluster.until("none serves", 2, |f| (0..2).all(|n| map(f, n).services[&key("web")].serving().count() == 0));
    assert!(cluster.hosts.iter().all(|host| host.grace_periods.is_empty()), "no stop was sent yet");
    assert!(map(&cluster, 1).services[&key("web")].networks.keys().eq([&NetworkName::new("shop_back")]));
    cluster.until("it has left the map", 20, |f| map(f, 1).services.is_empty());
}

#[test]
fn virtual_address_of_removed_service_is_quarantined_for_a_day() {
    let mut cluster = cluster_with_network(1);
    cluster.deploy(0, &[("web", containers(0))]);
    let address = virtual_address(&cluster, 0, "web");
    for (hours, records) in [(23, 1), (23, 1), (25, 0)] {
        cluster.deploy(0, &[("web", containers(0))]);
        assert_eq!(virtual_address(&cluster, 0, "web"), address);
        remove_stack(&mut cluster);
        cluster.run(Duration::from_secs(3));
        skip_hours(&mut cluster, hours);
        assert_eq!(count_records(&cluster, 0, Kind::VIRTUAL_ADDRESS), records);
    }
}

#[test]
fn service_in_its_first_wave_has_its_address_and_networks_on_all_nodes() {
    let mut cluster = cluster_with_network(3);
    let services = BTreeMap::from([(key("web").service, containers(3))]);
    let waves = Some(Waves { first: WaveSize::Nodes(1), wait: Duration::from_secs(60) });
    let policies = BTreeMap::new();
    let options = Default::default();
    let ack = Ack::All;
    let deploy = Request::Deploy { stack: stack(), services, policies, waves, options, ack, timeout: TIMEOUT };
    written(&call(&mut cluster, 0, deploy));
    cluster.until("the first wave runs", 10, |f| !addresses(f, "web").is_empty());
    cluster.run(Duration::from_secs(3));
    assert!(is_reachable(&cluster, "web", addresses(&cluster, "web").len()));
    assert!((0..3).all(|n| map(&cluster, n).services[&key("web")].networks.len() == 1));
}
