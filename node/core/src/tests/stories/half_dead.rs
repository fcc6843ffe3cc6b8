//! Hosts whose agent answers, but whose engine is down or whose disk is full or hangs.

use dunlin_gossip::model::{
    Affinity, ContainerOption, DataOwner, DriverKind, Peer, Probe, RestartCondition, RolloutPolicy, Service,
    UpdateOrder, UpdatePolicy, VolumeName, Workload,
};

use super::failures::{container, with_engines};
use super::*;
use crate::contract::{DataOrigin, DriverEvent, HostReport, ProbeOutcome, WrittenData};
use crate::query;

fn report(cluster: &mut Cluster, n: usize, event: DriverEvent) {
    cluster.enqueue(n, Duration::ZERO, Input::Driver(event));
}

pub(super) fn set_engine(cluster: &mut Cluster, n: usize, is_up: bool) {
    let drivers = if is_up { vec![DriverKind::Exec, DriverKind::Docker] } else { vec![DriverKind::Exec] };
    cluster.hosts[n].engine_down = !is_up;
    cluster.hosts[n].header.drivers.clone_from(&drivers);
    report(cluster, n, DriverEvent::Drivers(drivers));
}

fn fill_disk(cluster: &mut Cluster, n: usize) {
    cluster.hosts[n].disk_hangs = true;
    cluster.enqueue(n, Duration::ZERO, Input::Gossip(GossipInput::DiskFull));
}

/// True if every node lists exactly these problems, each as `REASON SUBJECT`.
fn all_list(cluster: &Cluster, expected: &[&str]) -> bool {
    cluster.hosts.iter().filter_map(|host| host.node.as_ref()).all(|node| {
        let problems = query::problems(node, cluster.wall());
        problems.iter().map(|row| format!("{} {}", row.reason, row.subject)).eq(expected.iter().copied())
    })
}

/// Deploys one replica of `web` on three hosts, and returns its host.
fn running(web: Service) -> (Cluster, usize) {
    let mut cluster = with_engines(3);
    cluster.deploy(0, &[("web", web)]);
    cluster.until("it is up", 20, |f| f.is_up("web", 1));
    let (_, n) = cluster.placed("web")[0];
    (cluster, n)
}

fn database() -> Service {
    let mut db = container();
    db.spec.constraints.push(Constraint::on_volume("_data"));
    db
}

#[test]
fn running_container_leaves_a_dead_engine_after_30_seconds_without_a_gap() {
    let (mut cluster, n) = running(container());
    set_engine(&mut cluster, n, false);
    cluster.run(Duration::from_secs(29));
    assert!(all_list(&cluster, &[&format!("engine-down n{n}")]));
    assert_eq!(cluster.ps((n + 1) % 3)[0].detail, "the host's container engine does not answer");
    assert_eq!(cluster.placed("web").len(), 1);
    cluster.until("it has moved", 5, |f| {
        assert!(f.ps(n).iter().any(|row| row.ready), "{}", f.describe());
        f.hosts[n].running.is_empty()
    });
    set_engine(&mut cluster, n, true);
    cluster.until("the problem has ended", 2, |f| all_list(f, &[]));
}

#[test]
fn container_keeps_running_on_a_dead_engine_if_no_other_host_can_take_it() {
    let (mut cluster, n) = running(container());
    (0..3).for_each(|n| set_engine(&mut cluster, n, false));
    cluster.run(Duration::from_secs(120));
    assert!(cluster.ps(0)[0].detail.contains("cannot move: "), "{}", cluster.describe());
    set_engine(&mut cluster, n, true);
    cluster.until("it may stay", 2, |f| f.ps(0)[0].detail.is_empty());
    assert_eq!(cluster.hosts.iter().map(|host| host.starts.len()).sum::<usize>(), 1);
}

#[test]
fn database_on_a_dead_engine_starts_nowhere_else_and_returns_with_the_engine() {
    let (mut cluster, n) = running(database());
    set_engine(&mut cluster, n, false);
    cluster.run(Duration::from_secs(120));
    assert!(cluster.is_up("web", 1));
    cluster.exit(n, cluster.hosts[n].starts[0].alloc, Exit::Lost);
    cluster.run(Duration::from_secs(600));
    assert!(all_list(&cluster, &[&format!("engine-down n{n}"), "unplaced shop/web"]));
    assert!(cluster.ps(0)[0].detail.contains("container engine does not answer"), "{}", cluster.describe());
    set_engine(&mut cluster, n, true);
    cluster.until("it is back", 3, |f| f.is_up("web", 1));
    assert!((0..3).all(|other| other == n || cluster.hosts[other].starts.is_empty()));
}

#[test]
fn update_waits_for_a_full_disk_and_does_not_stop_the_database() {
    let (mut cluster, n) = running(database());
    report(&mut cluster, n, DriverEvent::Host(HostReport { is_disk_full: true, ..HostReport::default() }));
    let mut next = database();
    next.spec.environment.insert("VERSION".to_string(), "2".to_string());
    cluster.deploy((n + 1) % 3, &[("web", next)]);
    cluster.run(Duration::from_secs(100));
    assert!(cluster.hosts[n].grace_periods.is_empty());
    report(&mut cluster, n, DriverEvent::Host(HostReport::default()));
    cluster.until("it is updated", 5, |f| f.hosts[n].starts.len() == 2 && f.is_up("web", 1));
}

#[test]
fn health_check_that_needs_a_dead_engine_does_not_fail() {
    let mut web = database();
    let second = Duration::from_secs(1);
    let probe = Probe::Command(vec!["true".to_string()]);
    web.spec.health = Some(HealthCheck { probe, interval: second, timeout: second, retries: 2, start_period: second });
    let (mut cluster, n) = running(web);
    cluster.hosts[n].withholds_probes = true;
    // The driver notices first.
    for _ in 0..5 {
        cluster.until("a check", 20, |f| !f.hosts[n].withheld_probes.is_empty());
        for withheld in std::mem::take(&mut cluster.hosts[n].withheld_probes) {
            let DriverEvent::Probed { alloc, token, .. } = withheld else { continue };
            report(&mut cluster, n, DriverEvent::Probed { alloc, token, outcome: ProbeOutcome::Unknown });
        }
    }
    set_engine(&mut cluster, n, false);
    cluster.run(Duration::from_secs(300));
    assert_eq!(cluster.ps(n)[0].phase, "healthy");
}

#[test]
fn unhealthy_database_is_not_killed_while_its_host_cannot_restart_it() {
    let mut web = database();
    let second = Duration::from_secs(1);
    let probe = Probe::Tcp { port: "http".to_string() };
    web.spec.health = Some(HealthCheck { probe, interval: second, timeout: second, retries: 2, start_period: second });
    let (mut cluster, n) = running(web);
    report(&mut cluster, n, DriverEvent::Host(HostReport { is_disk_full: true, ..HostReport::default() }));
    cluster.hosts[n].unhealthy = true;
    cluster.run(Duration::from_secs(300));
    assert_eq!(cluster.ps(n)[0].phase, "unhealthy");
    assert!(cluster.hosts[n].grace_periods.is_empty());
    report(&mut cluster, n, DriverEvent::Host(HostReport::default()));
    cluster.until("it restarts", 30, |f| f.hosts[n].starts.len() == 2);
}

#[test]
fn dead_engine_stays_a_problem_across_agent_restarts_until_it_is_disabled() {
    let mut cluster = with_engines(2);
    set_engine(&mut cluster, 1, false);
    for _ in 0..2 {
        cluster.kill_agent(1);
        cluster.boot(1);
        cluster.run(Duration::from_secs(15));
        assert!(all_list(&cluster, &["engine-down n1"]));
    }
    report(&mut cluster, 1, DriverEvent::Host(HostReport { is_engine_disabled: true, ..HostReport::default() }));
    cluster.until("the problem has ended", 2, |f| all_list(f, &[]));
}

#[test]
fn crash_on_a_full_disk_moves_the_replica_at_once_and_fails_no_rollout() {
    let (mut cluster, n) = running(service(1));
    fill_disk(&mut cluster, n);
    cluster.hosts[n].fails_starts = true;
    cluster.exit(n, cluster.hosts[n].starts[0].alloc, Exit::Code(1));
    cluster.until("it has moved", 5, |f| f.is_up("web", 1) && f.hosts[n].running.is_empty());
    assert!(all_list(&cluster, &[&format!("disk-full n{n}")]), "{}", cluster.describe());
    assert_eq!(cluster.hosts[n].fatal_error, None);
}

#[test]
fn node_with_a_full_disk_refuses_writes_and_its_peer_does_not_wait_for_it() {
    let mut cluster = Cluster::new(2);
    fill_disk(&mut cluster, 1);
    cluster.until("both know", 2, |f| all_list(f, &["disk-full n1"]));
    let Reply::Rejected(refusal) = cluster.deploy(1, &[("web", service(1))]) else { panic!("a write was accepted") };
    assert_eq!(refusal.message().error, "this node's disk is full");
    let Reply::Written(written) = cluster.deploy(0, &[("web", service(2))]) else { panic!("a write was refused") };
    assert_eq!((written.wanted, written.durable_on), (1, vec![id(0)]));
    cluster.until("it is up", 5, |f| f.is_up("web", 2));
    assert!(cluster.hosts[1].starts.is_empty());
}

#[test]
fn fault_that_ends_before_its_report_is_on_disk_is_not_left_in_the_header() {
    let mut cluster = with_engines(2);
    cluster.hosts[1].disk_latency = Duration::from_secs(3);
    set_engine(&mut cluster, 1, false);
    cluster.run(Duration::from_secs(1));
    set_engine(&mut cluster, 1, true);
    cluster.run(Duration::from_secs(10));
    assert!(all_list(&cluster, &[]));
}

#[test]
fn hung_disk_is_reported_and_its_claims_go_to_other_nodes() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(6))]);
    cluster.until("it is up", 20, |f| f.is_up("web", 6));
    assert!(!cluster.hosts[2].running.is_empty());
    cluster.hosts[2].disk_hangs = true;
    cluster.deploy(0, &[("web", service(9))]);
    cluster.until("all know", 25, |f| all_list(f, &["disk-hung n2"]));
    cluster.until("it is empty", 60, |f| f.hosts[2].running.is_empty() && f.is_up("web", 9));
    cluster.hosts[2].disk_hangs = false;
    cluster.deploy(0, &[("web", service(10))]);
    cluster.until("it has recovered", 5, |f| all_list(f, &[]));
}

/// Reports that the last container of a host has written to an unnamed volume.
fn write_volume(cluster: &mut Cluster, n: usize) {
    let start = cluster.hosts[n].starts.last().expect("a start");
    let origin = DataOrigin::Owner(DataOwner::Volume { replica: start.replica.clone(), target: "/data".into() });
    let written = WrittenData { volume: VolumeName("first".into()), origin, alloc: Some(start.alloc), since: None };
    report(cluster, n, DriverEvent::Written(Box::new(written)));
}

#[test]
fn data_whose_home_waits_for_a_full_disk_keeps_its_replica_on_that_host() {
    let (mut cluster, n) = running(container());
    fill_disk(&mut cluster, n);
    write_volume(&mut cluster, n);
    cluster.run(Duration::from_secs(100));
    cluster.hosts[n].fails_starts = true;
    cluster.exit(n, cluster.hosts[n].starts[0].alloc, Exit::Code(1));
    cluster.run(Duration::from_secs(100));
    assert!((0..3).all(|other| other == n || cluster.hosts[other].starts.is_empty()), "{}", cluster.describe());
}

#[test]
fn drain_of_a_full_disk_moves_only_replicas_without_data() {
    for has_data in [true, false] {
        let (mut cluster, n) = running(container());
        fill_disk(&mut cluster, n);
        if has_data {
            write_volume(&mut cluster, n);
        }
        cluster.run(Duration::from_secs(1));
        let edit = OrderEdit::Drain { deadline: None };
        let drain = Request::Order { node: id(n), edit, ack: Ack::Default, timeout: Duration::from_secs(5) };
        let request = cluster.request((n + 1) % 3, drain);
        written(&cluster.reply(request));
        cluster.run(Duration::from_secs(100));
        let has_moved = (0..3).any(|other| other != n && !cluster.hosts[other].starts.is_empty());
        assert_eq!(has_moved, !has_data, "{}", cluster.describe());
    }
}

#[test]
fn start_first_update_waits_for_data_whose_home_waits_for_a_full_disk() {
    let (mut cluster, n) = running(container());
    fill_disk(&mut cluster, n);
    write_volume(&mut cluster, n);
    cluster.run(Duration::from_secs(1));
    let mut next = container();
    next.spec.environment.insert("VERSION".into(), "2".into());
    let update = UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() };
    cluster.deploy_with((n + 1) % 3, &[("web", next)], RolloutPolicy { update, ..RolloutPolicy::default() });
    cluster.run(Duration::from_secs(100));
    assert!((0..3).all(|other| other == n || cluster.hosts[other].starts.is_empty()), "{}", cluster.describe());
}

#[test]
fn running_replica_with_a_written_volume_stays_on_a_dead_engine() {
    let mut cluster = with_engines(3);
    cluster.deploy(0, &[("web", Service { mode: Mode::Replicated(2), ..container() })]);
    cluster.until("it is up", 20, |f| f.is_up("web", 2));
    let (_, n) = cluster.placed("web")[0];
    write_volume(&mut cluster, n);
    set_engine(&mut cluster, n, false);
    cluster.run(Duration::from_secs(100));
    assert!(cluster.hosts[n].running.contains_key(&cluster.hosts[n].starts[0].alloc));
}

#[test]
fn data_whose_home_waits_for_a_full_disk_keeps_its_replica_beyond_max_attempts() {
    let mut web = container();
    web.spec.restart.max_attempts = Some(1);
    let (mut cluster, n) = running(web);
    fill_disk(&mut cluster, n);
    write_volume(&mut cluster, n);
    for _ in 0..2 {
        cluster.run(Duration::from_secs(2));
        cluster.exit(n, cluster.hosts[n].starts[0].alloc, Exit::Code(1));
    }
    cluster.run(Duration::from_secs(100));
    assert!((0..3).all(|other| other == n || cluster.hosts[other].starts.is_empty()), "{}", cluster.describe());
}

#[test]
fn running_service_that_never_restarts_does_not_start_again_elsewhere() {
    let mut import = container();
    import.spec.restart.condition = RestartCondition::None;
    let (mut cluster, n) = running(import);
    set_engine(&mut cluster, n, false);
    cluster.run(Duration::from_secs(100));
    assert_eq!(cluster.hosts.iter().map(|host| host.starts.len()).sum::<usize>(), 1, "{}", cluster.describe());
}

#[test]
fn peer_stays_on_a_full_disk_with_the_data_of_its_user() {
    let vpn = key("vpn").service;
    let mut client = container();
    client.spec.ports.clear();
    client.spec.placing.affinities =
        vec![Affinity { stack: None, service: vpn.clone(), label: None, anti: false, weight: None }];
    let Workload::Docker(image) = &mut client.spec.workload else { panic!("a container") };
    image.options.push(ContainerOption::NetworkOf(Peer::Service(vpn)));
    let mut cluster = with_engines(3);
    cluster.deploy(0, &[("vpn", container()), ("client", client)]);
    cluster.until("both are up", 20, |f| f.is_up("client", 1));
    let (_, n) = cluster.placed("client")[0];
    fill_disk(&mut cluster, n);
    write_volume(&mut cluster, n);
    cluster.run(Duration::from_secs(100));
    assert!((0..3).all(|other| other == n || cluster.hosts[other].starts.is_empty()), "{}", cluster.describe());
}
