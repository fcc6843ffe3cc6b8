//! Cluster ports: their ranks, the replicas that share a node, and which ports the engine binds.

mod certificates;
mod locations;
mod port_variable;
mod public;
mod route_names;
mod routes;
mod site_forecasts;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use dunlin_gossip::model::{
    ClusterPort, Constraint, FloatingAddress, HealthCheck, HostAddresses, Mode, NodeIngress, PortSpec, Probe, Protocol,
    PublishScope, Reach, RolloutPolicy, ServiceKey, ServiceName, StackName, UpdateOrder,
};
use dunlin_gossip::wire::{RecordId, codec};

use super::*;
use crate::contract::{AddressReport, DriverEvent, StartSpec};
use crate::network::cluster_ports::resolve;
use crate::query::ask;
use crate::tests::stories::cluster::stack;
use crate::tests::stories::half_dead::set_engine;
use crate::view::View;

const FLOATING: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 51));

/// Returns hosts with an engine. The first `opening` of them are in the service network, and so open cluster ports.
fn cluster_opening(nodes: usize, opening: usize) -> Cluster {
    let mut cluster = Cluster::prepared(nodes, |n, host| {
        host.header.drivers.push(DriverKind::Docker);
        if n < opening {
            add_tunnel(host);
        }
    });
    cluster.until("all know the pools", 5, |f| f.hosts[..opening].iter().all(|host| host.map.is_some()));
    cluster
}

/// A service with `"80:8080"`, as an earlier version or `publish: host` makes it.
fn bound_web(replicas: u32) -> Service {
    let mut web = containers(replicas);
    web.spec.ports =
        vec![PortSpec { name: "http".into(), target: Some(8080), published: Some(80), protocol: Protocol::Tcp }];
    web
}

/// A service with the cluster port `"80:8080"`.
fn web(replicas: u32) -> Service {
    let mut web = bound_web(replicas);
    web.spec.cluster_ports = vec![ClusterPort { port: 0, scope: PublishScope::Subnet, rank: 0 }];
    web
}

/// A service with `"10.0.0.51:80:8080"`, as the parser makes it.
fn floating_web(replicas: u32) -> Service {
    let mut web = bound_web(replicas);
    web.spec.host_ips.by_port.insert("http".into(), vec![FLOATING]);
    web.spec.constraints.push(Constraint::on_address(FLOATING));
    web
}

fn next_version(mut service: Service) -> Service {
    service.spec.environment.insert("VERSION".into(), "2".into());
    service
}

fn ordered(order: UpdateOrder) -> RolloutPolicy {
    let mut policy = RolloutPolicy::default();
    policy.update.order = order;
    policy
}

fn view(cluster: &Cluster) -> &View {
    cluster.hosts[0].node.as_ref().expect("it runs").view()
}

fn runs(cluster: &Cluster) -> Vec<&StartSpec> {
    cluster.hosts.iter().flat_map(|host| host.running.values()).collect()
}

fn runs_next_version(cluster: &Cluster, replicas: usize) -> bool {
    let runs = runs(cluster);
    runs.len() == replicas && runs.iter().all(|run| run.environment.contains_key("VERSION"))
}

fn deploy_and_wait(cluster: &mut Cluster, service: Service, replicas: usize) {
    written(&cluster.deploy(0, &[("web", service)]));
    cluster.until("web is ready", 30, |f| f.is_up("web", replicas));
}

/// Deploys `blog/web`, and returns the warnings.
fn deploy_blog(cluster: &mut Cluster, service: Service) -> Vec<String> {
    let request = Request::Deploy {
        stack: blog().stack,
        services: [(blog().service, service)].into(),
        policies: BTreeMap::new(),
        waves: None,
        options: Default::default(),
        ack: Ack::All,
        timeout: TIMEOUT,
    };
    match call(cluster, 0, request) {
        Reply::Written(written) => written.warnings,
        other => panic!("the deploy was refused: {other:?}"),
    }
}

fn blog() -> ServiceKey {
    ServiceKey { stack: StackName::new("blog").expect("a name"), ..key("web") }
}

fn rank(cluster: &Cluster, service: &ServiceKey) -> u32 {
    view(cluster).services()[service].service.spec.cluster_ports[0].rank
}

fn add_floating_address(cluster: &mut Cluster) {
    add_floating_address_with(cluster, &FloatingAddress::default());
}

fn add_floating_address_with(cluster: &mut Cluster, options: &FloatingAddress) {
    let now = cluster.now;
    let wall = cluster.wall();
    let node = cluster.hosts[0].node.as_mut().expect("it runs");
    let record = (RecordId::floating_address(FLOATING), Some(codec::encode(options)));
    node.gossip.write_internal(now, wall, vec![record], &mut node.gossip_out).expect("it is written");
    report_routes(cluster, 0, &[]);
    cluster.until("the address is known", 5, |f| !view(f).addressing().floating.is_empty());
}

/// Reports that no container of host 0 has a binding, and that the host has gained a public address.
fn report_no_bindings(cluster: &mut Cluster) {
    let host = &cluster.hosts[0];
    let bindings = host.running.values().map(|run| ((run.alloc, run.attempt), Vec::<SocketAddr>::new()));
    let report = AddressReport {
        addresses: HostAddresses::default(),
        is_missing: false,
        listens_at: host.header.service_address,
        allows_wildcard: false,
        bindings: bindings.collect(),
    };
    cluster.enqueue(0, Duration::ZERO, Input::Driver(DriverEvent::Addresses(Box::new(report))));
    cluster.run(TIMEOUT);
}

#[test]
fn replicas_of_a_service_share_a_routed_port_and_still_spread() {
    let mut cluster = cluster_opening(2, 2);
    deploy_and_wait(&mut cluster, web(4), 4);
    assert_eq!([0, 1].map(|n| cluster.hosts[n].running.len()), [2, 2]);
    assert!(runs(&cluster).iter().all(|run| run.routed.len() == 1 && run.routed[0].must_be_free));
}

#[test]
fn replica_gets_no_clients_while_its_engine_is_down_and_another_is_ready() {
    let mut cluster = cluster_opening(2, 2);
    deploy_and_wait(&mut cluster, web(2), 2);
    for (is_up, expected) in [(false, 1), (true, 2)] {
        set_engine(&mut cluster, 1, is_up);
        cluster.run(Duration::from_secs(1));
        for host in &cluster.hosts {
            assert_eq!(host.map.as_ref().expect("a map").services[&key("web")].serving().count(), expected);
        }
    }
}

fn is_public(host: &Host) -> bool {
    let mut publications = host.map.iter().flat_map(|map| map.ingress.ports.values()).flatten();
    publications.any(|publication| publication.scope == PublishScope::Public)
}

#[test]
fn public_port_closes_at_once_if_the_next_revision_binds_it() {
    let mut cluster = cluster_opening(1, 1);
    let mut public = web(1);
    public.spec.cluster_ports[0].scope = PublishScope::Public;
    deploy_and_wait(&mut cluster, public, 1);
    assert!(is_public(&cluster.hosts[0]));
    cluster.hosts[0].ignores_stops = true;
    written(&cluster.deploy(0, &[("web", bound_web(1))]));
    cluster.run(Duration::from_millis(100));
    assert!(!is_public(&cluster.hosts[0]));
}

#[test]
fn port_stays_at_its_floating_address_while_the_earlier_revision_runs() {
    let mut cluster = cluster_opening(1, 1);
    add_floating_address(&mut cluster);
    deploy_and_wait(&mut cluster, floating_web(1), 1);
    cluster.hosts[0].ignores_stops = true;
    written(&cluster.deploy(0, &[("web", web(1))]));
    cluster.run(Duration::from_millis(100));
    let ports = &cluster.hosts[0].map.as_ref().expect("a map").ingress.ports;
    assert_eq!(ports.values().flatten().next().expect("the port").host_ips, [FLOATING]);
}

#[test]
fn port_becomes_public_only_once_the_earlier_revision_is_gone() {
    let mut cluster = cluster_opening(2, 2);
    deploy_and_wait(&mut cluster, web(2), 2);
    let mut public = next_version(web(2));
    public.spec.cluster_ports[0].scope = PublishScope::Public;
    written(&cluster.deploy_with(0, &[("web", public)], ordered(UpdateOrder::StartFirst)));
    cluster.until("the port is public", 60, |f| {
        let has_old = runs(f).iter().any(|run| !run.environment.contains_key("VERSION"));
        assert!(!(has_old && f.hosts.iter().any(is_public)), "{}", f.describe());
        f.hosts.iter().all(is_public)
    });
}

#[test]
fn node_outside_the_network_binds_the_port_for_one_replica() {
    let mut cluster = cluster_opening(2, 1);
    deploy_and_wait(&mut cluster, web(4), 4);
    assert_eq!([0, 1].map(|n| cluster.hosts[n].running.len()), [3, 1]);
    assert!(cluster.hosts[1].running.values().all(|run| run.routed.is_empty()));
}

#[test]
fn start_first_update_on_one_node_always_has_a_ready_replica() {
    for old in [web(1), bound_web(1)] {
        let was_routed = !old.spec.cluster_ports.is_empty();
        let mut cluster = cluster_opening(1, 1);
        deploy_and_wait(&mut cluster, old, 1);
        written(&cluster.deploy_with(0, &[("web", next_version(web(1)))], ordered(UpdateOrder::StartFirst)));
        cluster.until("the update is done", 30, |f| {
            assert!(f.ps(0).iter().any(|row| row.ready), "{}", f.describe());
            runs_next_version(f, 1)
        });
        assert_eq!(runs(&cluster)[0].routed[0].must_be_free, was_routed, "the old binding is no obstacle");
    }
}

#[test]
fn stop_first_update_turns_bindings_into_routed_ports() {
    let mut cluster = cluster_opening(2, 2);
    deploy_and_wait(&mut cluster, bound_web(2), 2);
    written(&cluster.deploy_with(0, &[("web", next_version(web(2)))], ordered(UpdateOrder::StopFirst)));
    cluster.until("the update is done", 30, |f| runs_next_version(f, 2));
    assert!(runs(&cluster).iter().all(|run| run.routed.len() == 1));
}

#[test]
fn global_service_starts_first_only_if_all_its_nodes_route_the_port() {
    let global = Service { mode: Mode::Global, ..web(1) };
    let update = [("web", next_version(global.clone()))];
    let mut cluster = cluster_opening(2, 2);
    deploy_and_wait(&mut cluster, global, 2);
    written(&cluster.deploy_with(0, &update, ordered(UpdateOrder::StartFirst)));
    cluster.until("the update is done", 30, |f| runs_next_version(f, 2));
    let refused = cluster_opening(2, 1).deploy_with(0, &update, ordered(UpdateOrder::StartFirst));
    assert!(format!("{refused:?}").contains("GlobalStartsFirst"), "{refused:?}");
}

#[test]
fn replica_with_a_routed_port_outlasts_the_rules_of_other_nodes_whatever_its_ttl() {
    let mut service = web(1);
    service.spec.naming.ttl = 0;
    let mut cluster = cluster_opening(2, 2);
    deploy_and_wait(&mut cluster, service.clone(), 1);
    written(&cluster.deploy(0, &[("web", Service { mode: Mode::Replicated(0), ..service })]));
    cluster.run(Duration::from_millis(900));
    assert_eq!(runs(&cluster).len(), 1);
    cluster.until("it has stopped", 5, |f| runs(f).is_empty());
}

#[test]
fn newer_service_with_the_same_port_ranks_behind_and_is_warned() {
    let mut cluster = cluster_opening(2, 2);
    deploy_and_wait(&mut cluster, web(1), 1);
    let warnings = deploy_blog(&mut cluster, web(2));
    let expected = "blog/web: shop/web has port 80/tcp on all nodes, so it answers only on n";
    assert!(warnings.iter().any(|warning| warning.starts_with(expected)), "{warnings:?}");
    assert!(warnings.iter().any(|warning| warning.contains("clients on other hosts reach shop/web")), "{warnings:?}");
    cluster.until("both run", 30, |f| runs(f).len() == 3);
    assert_eq!([key("web"), blog()].map(|service| rank(&cluster, &service)), [0, 1]);
    for host in &cluster.hosts {
        assert_eq!(host.running.values().map(|run| &run.replica.service).collect::<BTreeSet<_>>().len(), 1);
    }
}

#[test]
fn unchanged_file_keeps_its_rank_and_restarts_nothing() {
    let mut cluster = cluster_opening(2, 2);
    deploy_blog(&mut cluster, web(1));
    deploy_and_wait(&mut cluster, web(1), 1);
    deploy_blog(&mut cluster, containers(0));
    cluster.until("blog has gone", 30, |f| runs(f).len() == 1);
    let file = [(key("web").service, web(1))].into();
    let planned = ask::plan(view(&cluster), &[], &stack(), &file, &BTreeMap::new()).expect("it can be deployed");
    assert_eq!((planned.keep, planned.changes.len()), (1, 0));
    let revision = view(&cluster).services()[&key("web")].revision;
    deploy_and_wait(&mut cluster, web(1), 1);
    assert_eq!(view(&cluster).services()[&key("web")].revision, revision);
    assert_eq!(rank(&cluster, &key("web")), 1);
}

#[test]
fn services_of_one_deploy_rank_by_age_then_replicas_then_name() {
    let mut cluster = cluster_opening(1, 1);
    written(&cluster.deploy(0, &[("old", web(1)), ("dropped", web(1))]));
    let named = [("a-idle", web(0)), ("b", web(1)), ("old", web(1))];
    let mut services: BTreeMap<_, _> = named.map(|(name, it)| (ServiceName::new(name).expect("a name"), it)).into();
    resolve(view(&cluster), &stack(), &mut services);
    assert_eq!(services.values().map(|it| it.spec.cluster_ports[0].rank).collect::<Vec<_>>(), [3, 2, 1]);
}

#[test]
fn port_at_a_floating_address_holds_no_port_of_its_node() {
    let mut cluster = cluster_opening(2, 1);
    add_floating_address(&mut cluster);
    deploy_and_wait(&mut cluster, web(2), 2);
    let warnings = deploy_blog(&mut cluster, floating_web(2));
    let about_port: Vec<_> = warnings.iter().filter(|warning| warning.contains("port 80")).collect();
    assert_eq!(about_port, ["shop/web loses port 80/tcp at 10.0.0.51 to this stack; to keep it, add another address"]);
    cluster.until("both run", 30, |f| runs(f).len() == 4);
    let of_blog: Vec<_> = cluster.hosts[0].running.values().filter(|run| run.replica.service == blog()).collect();
    assert_eq!(of_blog.len(), 2, "only the first node can route the port");
    assert_eq!(of_blog[0].ports[0].reach, Reach::Node);
    assert!(!of_blog[0].routed[0].must_be_free);
    assert_eq!(rank(&cluster, &blog()), 0);
}

#[test]
fn service_that_leaves_its_floating_address_takes_no_port_from_an_older_one() {
    let mut cluster = cluster_opening(2, 2);
    add_floating_address(&mut cluster);
    deploy_blog(&mut cluster, floating_web(1));
    deploy_and_wait(&mut cluster, web(1), 1);
    deploy_blog(&mut cluster, web(1));
    assert_eq!([key("web"), blog()].map(|service| rank(&cluster, &service)), [0, 1]);
}

#[test]
fn routed_port_is_probed_at_the_container() {
    let mut service = web(1);
    let probe = Probe::Tcp { port: "http".into() };
    let check = HealthCheck { probe, interval: TIMEOUT, timeout: TIMEOUT, retries: 1, start_period: Duration::ZERO };
    service.spec.health = Some(check.clone());
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, service, 1);
    let own = cluster.hosts[0].node.as_ref().and_then(|node| node.owned.values().next()).expect("it runs");
    let request = own.probe_request(&check, &cluster.hosts[0].header);
    assert_eq!(Some(request.address), runs(&cluster)[0].network_address.map(IpAddr::V4));
    assert_eq!(request.ports[0].outer, 8080);
}

#[test]
fn routed_port_survives_a_restart_of_the_agent_at_another_address() {
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, web(1), 1);
    cluster.hosts[0].header.service_address = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 34));
    restart(&mut cluster, 0);
    cluster.run(TIMEOUT);
    assert!(cluster.is_up("web", 1));
    report_no_bindings(&mut cluster);
    assert_eq!(cluster.hosts[0].starts.len(), 1);
    assert!(view(&cluster).of_service(&key("web")).all(|(.., alloc)| alloc.routed.len() == 1));
}

#[test]
fn node_that_leaves_the_network_restarts_one_replica_with_a_binding() {
    let mut cluster = cluster_opening(1, 1);
    deploy_and_wait(&mut cluster, web(2), 2);
    cluster.hosts[0].header.network = None;
    cluster.hosts[0].header.ingress = None;
    restart(&mut cluster, 0);
    cluster.run(TIMEOUT);
    report_no_bindings(&mut cluster);
    assert_eq!(runs(&cluster).iter().map(|run| run.routed.len()).collect::<Vec<_>>(), [0]);
    assert_eq!(view(&cluster).of_service(&key("web")).count(), 1, "the other replica is free for another node");
    let starts = cluster.hosts[0].starts.len();
    report_no_bindings(&mut cluster);
    assert_eq!(cluster.hosts[0].starts.len(), starts, "an engine that shows no bindings causes no loop");
}

#[test]
fn adopted_container_without_binding_or_mark_restarts_routed() {
    let mut cluster = cluster_opening(1, 0);
    deploy_and_wait(&mut cluster, web(1), 1);
    add_tunnel(&mut cluster.hosts[0]);
    restart(&mut cluster, 0);
    cluster.run(TIMEOUT);
    report_no_bindings(&mut cluster);
    assert_eq!(cluster.hosts[0].starts.iter().map(|run| run.routed.len()).collect::<Vec<_>>(), [0, 1]);
}

#[test]
fn port_variable_names_the_first_tcp_port_of_a_service_with_cluster_ports() {
    for (mut service, expected) in [(web(1), "8080"), (bound_web(1), "53")] {
        let dns = PortSpec { name: "53".into(), target: Some(53), published: Some(53), protocol: Protocol::Udp };
        service.spec.ports.insert(0, dns);
        let mut cluster = cluster_opening(1, 1);
        deploy_and_wait(&mut cluster, service, 1);
        assert_eq!(runs(&cluster)[0].environment["PORT"], expected);
    }
}
