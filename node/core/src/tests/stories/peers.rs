//! Services that use the network namespace or the volumes of a peer on their node.

use dunlin_gossip::model::{
    Affinity, Constraint, ContainerOption, Dependency, DriverKind, HealthCheck, Image, Peer, Probe, RestartCondition,
    Service, ServiceName, StartCondition, VolumesFrom, Workload,
};
use dunlin_gossip::time::Duration;

use crate::contract::{Exit, StartSpec};
use crate::tests::stories::cluster::{Cluster, key, service};

fn with_engines(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(nodes);
    for n in 0..nodes {
        cluster.kill_agent(n);
        cluster.hosts[n].header.drivers.push(DriverKind::Docker);
        cluster.boot(n);
    }
    cluster.run(Duration::from_secs(12));
    cluster
}

fn container(options: Vec<ContainerOption>) -> Service {
    let mut service = service(1);
    let image = Image { image: "i".to_string(), entrypoint: None, command: None, working_dir: None, options };
    service.spec.workload = Workload::Docker(image);
    service
}

fn vpn() -> ServiceName {
    key("vpn").service
}

/// Returns a service that uses `vpn` through `option`. Its restart policy never restarts it.
fn client(option: ContainerOption) -> Service {
    let mut client = container(vec![option]);
    client.spec.placing.affinities =
        vec![Affinity { stack: None, service: vpn(), label: None, anti: false, weight: None }];
    client.spec.restart.condition = RestartCondition::None;
    client
}

fn in_network() -> Service {
    client(ContainerOption::NetworkOf(Peer::Service(vpn())))
}

/// Returns the host and start specification of a service's only running replica.
fn run_of(cluster: &Cluster, name: &str) -> Option<(usize, StartSpec)> {
    let runs = cluster.hosts.iter().enumerate().flat_map(|(n, host)| host.running.values().map(move |run| (n, run)));
    let runs: Vec<_> = runs.filter(|(_, run)| run.replica.service == key(name)).collect();
    if let [(n, run)] = runs.as_slice() { Some((*n, (*run).clone())) } else { None }
}

fn is_joined(cluster: &Cluster) -> bool {
    let Some(((n, vpn_run), (m, client))) = run_of(cluster, "vpn").zip(run_of(cluster, "client")) else { return false };
    n == m && client.peers.get(&vpn()) == Some(&vpn_run.alloc)
}

/// Deploys `vpn` and the client. Returns their host and both starts.
fn deploy(cluster: &mut Cluster, client: Service) -> (usize, StartSpec, StartSpec) {
    cluster.deploy(0, &[("vpn", container(Vec::new())), ("client", client)]);
    cluster.until("the client has joined", 20, is_joined);
    cluster.run(Duration::from_secs(2));
    let (n, vpn) = run_of(cluster, "vpn").expect("it runs");
    (n, vpn, run_of(cluster, "client").expect("it runs").1)
}

fn has_rejoined(cluster: &Cluster, old: &StartSpec) -> bool {
    is_joined(cluster) && run_of(cluster, "client").is_some_and(|(_, run)| run.alloc != old.alloc)
}

#[test]
fn client_waits_until_its_peer_has_started() {
    let mut cluster = with_engines(1);
    cluster.hosts[0].pulling = true;
    cluster.deploy(0, &[("vpn", container(Vec::new())), ("client", in_network())]);
    cluster.run(Duration::from_secs(10));
    assert!(cluster.hosts[0].starts.iter().all(|start| start.replica.service == key("vpn")), "{}", cluster.describe());
    cluster.hosts[0].pulling = false;
    cluster.until("the client has joined", 60, is_joined);
}

#[test]
fn client_is_replaced_when_its_peer_restarts() {
    let mut cluster = with_engines(3);
    let (n, vpn, client) = deploy(&mut cluster, in_network());
    cluster.exit(n, vpn.alloc, Exit::Code(1));
    cluster.until("the client has joined the new container", 20, |f| has_rejoined(f, &client));
}

#[test]
fn agent_restart_keeps_the_client_unless_its_peer_ended_meanwhile() {
    let mut cluster = with_engines(1);
    let (n, vpn, client) = deploy(&mut cluster, in_network());
    cluster.kill_agent(n);
    cluster.boot(n);
    cluster.run(Duration::from_secs(15));
    assert_eq!(run_of(&cluster, "client"), Some((n, client.clone())));

    cluster.kill_agent(n);
    cluster.exit(n, vpn.alloc, Exit::Code(1));
    cluster.boot(n);
    cluster.until("the client has joined the new container", 30, |f| has_rejoined(f, &client));
}

#[test]
fn client_follows_its_peer_to_another_node() {
    let mut cluster = with_engines(3);
    let (n, _, client) = deploy(&mut cluster, in_network());
    let mut moved = container(Vec::new());
    let zone = format!("z{}", (n + 1) % 3);
    let op = dunlin_gossip::model::ConstraintOp::Equal;
    moved.spec.constraints.push(Constraint { attribute: "node.labels.zone".into(), op, value: zone });
    cluster.deploy(0, &[("vpn", moved), ("client", in_network())]);
    cluster.until("both have moved", 30, |f| has_rejoined(f, &client));
    assert_eq!(run_of(&cluster, "client").map(|(host, _)| host), Some((n + 1) % 3));
}

#[test]
fn peer_waits_for_node_that_holds_client_data() {
    let mut cluster = with_engines(3);
    let mut with_data = in_network();
    with_data.spec.constraints.push(Constraint::on_volume("_data"));
    with_data.spec.restart.condition = RestartCondition::Any;
    let (n, ..) = deploy(&mut cluster, with_data);
    cluster.kill(n);
    cluster.run(Duration::from_secs(60));
    assert_eq!(cluster.placed("vpn"), [], "elsewhere the client could never join it");
    cluster.boot(n);
    cluster.until("both are back", 60, is_joined);
}

#[test]
fn volumes_from_outlasts_a_restart_of_the_peer() {
    let mut cluster = with_engines(1);
    let source = VolumesFrom { peer: Peer::Service(vpn()), read_only: false };
    let (n, vpn, before) = deploy(&mut cluster, client(ContainerOption::VolumesFrom(vec![source])));
    cluster.exit(n, vpn.alloc, Exit::Code(1));
    cluster.run(Duration::from_secs(15));
    assert_eq!(run_of(&cluster, "vpn").map(|(_, run)| run.attempt), Some(2));
    assert_eq!(run_of(&cluster, "client"), Some((n, before)));
}

fn with_check(mut service: Service) -> Service {
    let second = Duration::from_secs(1);
    let probe = Probe::Command(vec!["true".to_string()]);
    let start_period = Duration::from_secs(600);
    service.spec.health = Some(HealthCheck { probe, interval: second, timeout: second, retries: 3, start_period });
    service
}

fn after(name: &str, until: StartCondition) -> Service {
    let mut client = in_network();
    client.spec.depends_on.push(Dependency { service: key(name).service, until, revision: None });
    client
}

/// Deploys services to one host, and lets `vpn` crash. No check passes after that.
fn crash_vpn(services: &[(&str, Service)]) -> Cluster {
    let mut cluster = with_engines(1);
    cluster.deploy(0, services);
    cluster.until("the client has joined", 20, is_joined);
    cluster.run(Duration::from_secs(2));
    let (_, vpn) = run_of(&cluster, "vpn").expect("it runs");
    cluster.hosts[0].unhealthy = true;
    cluster.exit(0, vpn.alloc, Exit::Code(1));
    cluster.run(Duration::from_secs(30));
    cluster
}

#[test]
fn client_joins_a_new_network_only_once_its_dependency_is_met() {
    let vpn = with_check(container(Vec::new()));
    assert!(is_joined(&crash_vpn(&[("vpn", vpn.clone()), ("client", after("vpn", StartCondition::Started))])));

    let mut cluster = crash_vpn(&[("vpn", vpn), ("client", after("vpn", StartCondition::Healthy))]);
    assert_eq!(run_of(&cluster, "client"), None);
    cluster.hosts[0].unhealthy = false;
    cluster.until("the client has joined the new network", 20, is_joined);
}

#[test]
fn client_waits_for_the_start_period_if_the_check_of_a_restarted_peer_passes_at_once() {
    let mut cluster = with_engines(1);
    cluster.deploy(0, &[("vpn", with_check(container(Vec::new()))), ("client", after("vpn", StartCondition::Healthy))]);
    cluster.until("the client has joined", 20, is_joined);
    cluster.run(Duration::from_secs(2));
    let (_, vpn) = run_of(&cluster, "vpn").expect("it runs");
    cluster.exit(0, vpn.alloc, Exit::Code(1));
    cluster.run(Duration::from_secs(50));
    assert_eq!(run_of(&cluster, "client"), None);
    cluster.until("the client has joined the new network", 20, is_joined);
}

#[test]
fn client_waits_for_a_dependency_that_joins_the_same_new_network() {
    let client = after("firewall", StartCondition::Healthy);
    let mut cluster =
        crash_vpn(&[("vpn", container(Vec::new())), ("firewall", with_check(in_network())), ("client", client)]);
    assert!(run_of(&cluster, "firewall").is_some());
    assert_eq!(run_of(&cluster, "client"), None);
    cluster.hosts[0].unhealthy = false;
    cluster.until("the client has joined the new network", 20, is_joined);
}

#[test]
fn client_waits_for_its_peer_after_a_reboot_and_says_so() {
    let mut cluster = with_engines(1);
    let mut client = after("vpn", StartCondition::Healthy);
    client.spec.restart.condition = RestartCondition::Any;
    cluster.deploy(0, &[("vpn", with_check(container(Vec::new()))), ("client", client)]);
    cluster.until("the client has joined", 20, is_joined);
    cluster.run(Duration::from_secs(2));

    cluster.kill(0);
    cluster.hosts[0].unhealthy = true;
    cluster.boot(0);
    cluster.run(Duration::from_secs(30));
    assert!(run_of(&cluster, "vpn").is_some());
    assert_eq!(run_of(&cluster, "client"), None);
    let row = cluster.ps(0).into_iter().find(|row| row.service == "shop/client").expect("a row");
    assert!(row.detail.contains("waits for vpn to be ready"), "{}", row.detail);
}
