//! Services that use the network namespace or the volumes of a peer on their node.

use dunlin_core::contract::{Exit, StartSpec};
use dunlin_gossip::model::{
    Affinity, Constraint, ContainerOption, DriverKind, Image, Peer, RestartCondition, Service, ServiceName,
    VolumesFrom, Workload,
};
use dunlin_gossip::time::Duration;

use crate::flock::{Flock, key, service};

fn cluster(nodes: usize) -> Flock {
    let mut flock = Flock::new(nodes);
    for n in 0..nodes {
        flock.kill_agent(n);
        flock.hosts[n].header.drivers.push(DriverKind::Docker);
        flock.boot(n);
    }
    flock.run(Duration::from_secs(12));
    flock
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

/// A service that uses `vpn` in this way, and that its restart policy would never start again.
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

/// The host and the start of a service's only running replica.
fn run_of(flock: &Flock, name: &str) -> Option<(usize, StartSpec)> {
    let runs = flock.hosts.iter().enumerate().flat_map(|(n, host)| host.running.values().map(move |run| (n, run)));
    let runs: Vec<_> = runs.filter(|(_, run)| run.replica.service == key(name)).collect();
    if let [(n, run)] = runs.as_slice() { Some((*n, (*run).clone())) } else { None }
}

fn is_joined(flock: &Flock) -> bool {
    let Some(((n, vpn_run), (m, client))) = run_of(flock, "vpn").zip(run_of(flock, "client")) else { return false };
    n == m && client.peers.get(&vpn()) == Some(&vpn_run.alloc)
}

/// Deploys `vpn` and the client. Returns their host and both starts.
fn deploy(flock: &mut Flock, client: Service) -> (usize, StartSpec, StartSpec) {
    flock.deploy(0, &[("vpn", container(Vec::new())), ("client", client)]);
    flock.until("the client has joined", 20, is_joined);
    flock.run(Duration::from_secs(2));
    let (n, vpn) = run_of(flock, "vpn").expect("it runs");
    (n, vpn, run_of(flock, "client").expect("it runs").1)
}

fn has_rejoined(flock: &Flock, old: &StartSpec) -> bool {
    is_joined(flock) && run_of(flock, "client").is_some_and(|(_, run)| run.alloc != old.alloc)
}

#[test]
fn client_waits_until_its_peer_has_started() {
    let mut flock = cluster(1);
    flock.hosts[0].pulling = true;
    flock.deploy(0, &[("vpn", container(Vec::new())), ("client", in_network())]);
    flock.run(Duration::from_secs(10));
    assert!(flock.hosts[0].starts.iter().all(|start| start.replica.service == key("vpn")), "{}", flock.describe());
    flock.hosts[0].pulling = false;
    flock.until("the client has joined", 60, is_joined);
}

#[test]
fn client_is_replaced_when_its_peer_restarts() {
    let mut flock = cluster(3);
    let (n, vpn, client) = deploy(&mut flock, in_network());
    flock.exit(n, vpn.alloc, Exit::Code(1));
    flock.until("the client has joined the new container", 20, |f| has_rejoined(f, &client));
}

#[test]
fn agent_restart_keeps_the_client_unless_its_peer_ended_meanwhile() {
    let mut flock = cluster(1);
    let (n, vpn, client) = deploy(&mut flock, in_network());
    flock.kill_agent(n);
    flock.boot(n);
    flock.run(Duration::from_secs(15));
    assert_eq!(run_of(&flock, "client"), Some((n, client.clone())));

    flock.kill_agent(n);
    flock.exit(n, vpn.alloc, Exit::Code(1));
    flock.boot(n);
    flock.until("the client has joined the new container", 30, |f| has_rejoined(f, &client));
}

#[test]
fn client_follows_its_peer_to_another_node() {
    let mut flock = cluster(3);
    let (n, _, client) = deploy(&mut flock, in_network());
    let mut moved = container(Vec::new());
    let zone = format!("z{}", (n + 1) % 3);
    let op = dunlin_gossip::model::ConstraintOp::Equal;
    moved.spec.constraints.push(Constraint { attribute: "node.labels.zone".into(), op, value: zone });
    flock.deploy(0, &[("vpn", moved), ("client", in_network())]);
    flock.until("both have moved", 30, |f| has_rejoined(f, &client));
    assert_eq!(run_of(&flock, "client").map(|(host, _)| host), Some((n + 1) % 3));
}

#[test]
fn peer_waits_for_the_node_that_has_its_client_s_data() {
    let mut flock = cluster(3);
    let mut with_data = in_network();
    with_data.spec.constraints.push(Constraint::on_data("_data"));
    with_data.spec.restart.condition = RestartCondition::Any;
    let (n, ..) = deploy(&mut flock, with_data);
    flock.kill(n);
    flock.run(Duration::from_secs(60));
    assert_eq!(flock.placed("vpn"), [], "elsewhere the client could never join it");
    flock.boot(n);
    flock.until("both are back", 60, is_joined);
}

#[test]
fn volumes_from_outlasts_a_restart_of_the_peer() {
    let mut flock = cluster(1);
    let source = VolumesFrom { peer: Peer::Service(vpn()), read_only: false };
    let (n, vpn, before) = deploy(&mut flock, client(ContainerOption::VolumesFrom(vec![source])));
    flock.exit(n, vpn.alloc, Exit::Code(1));
    flock.run(Duration::from_secs(15));
    assert_eq!(run_of(&flock, "vpn").map(|(_, run)| run.attempt), Some(2));
    assert_eq!(run_of(&flock, "client"), Some((n, before)));
}
