//! Failed replicas and container engines: what happens, and what users see.

use dunlin_gossip::model::{CheckOverrides, DriverKind, Image, Service, Workload};

use super::*;
use crate::contract::{ContainerFacts, DriverEvent, ImageCheck};
use crate::query;

pub(super) fn with_engines(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(nodes);
    for n in 0..nodes {
        let drivers = vec![DriverKind::Exec, DriverKind::Docker];
        cluster.hosts[n].header.drivers.clone_from(&drivers);
        cluster.enqueue(n, Duration::ZERO, Input::Driver(DriverEvent::Drivers(drivers)));
    }
    cluster.run(Duration::from_secs(1));
    cluster
}

pub(super) fn container() -> Service {
    let image = Image { image: "web".into(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
    let mut service = service(1);
    service.spec.ports[0].target = Some(80);
    service.spec.workload = Workload::Docker(image);
    service
}

#[test]
fn replica_stopped_for_its_health_names_the_failed_check() {
    let mut cluster = Cluster::new(1);
    let mut web = service(1);
    let second = Duration::from_secs(1);
    let probe = Probe::Tcp { port: "http".to_string() };
    web.spec.health = Some(HealthCheck { probe, interval: second, timeout: second, retries: 3, start_period: second });
    cluster.deploy(0, &[("web", web)]);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    cluster.hosts[0].unhealthy = true;
    cluster.until("it is restarted", 30, |f| f.ps(0)[0].restarts == 1);
    assert_eq!(cluster.ps(0)[0].detail, "stopped by dunlin: health check failed 3 times: 503");
}

#[test]
fn check_takes_the_start_period_of_its_image_unless_the_file_has_one() {
    let second = Duration::from_secs(1);
    let probe = Probe::Command(vec!["check".to_string()]);
    let check = HealthCheck { probe, interval: second, timeout: second, retries: 3, start_period: second };
    let of_image = HealthCheck { start_period: Duration::from_secs(600), ..check.clone() };
    let image_check = Some(ImageCheck { check: of_image, start_interval: None });
    let omitted = CheckOverrides::default();
    let stated = CheckOverrides { start_period_ms: 1_000, ..omitted };
    for (overrides, phase) in [(Some(omitted), "running"), (Some(stated), "unhealthy"), (None, "unhealthy")] {
        let mut cluster = with_engines(1);
        cluster.hosts[0].facts = Some(ContainerFacts { image_check: image_check.clone(), ..ContainerFacts::default() });
        cluster.hosts[0].unhealthy = true;
        let mut web = container();
        web.spec.health = Some(check.clone());
        web.spec.check_overrides = overrides;
        web.spec.spares_only_replica = true;
        cluster.deploy(0, &[("web", web)]);
        cluster.run(Duration::from_secs(60));
        assert_eq!(cluster.ps(0)[0].phase, phase, "{overrides:?}");

        cluster.kill_agent(0);
        cluster.boot(0);
        cluster.run(Duration::from_secs(60));
        assert_eq!(cluster.ps(0)[0].phase, phase, "{overrides:?} after an agent restart");
    }
}

#[test]
fn unhealthy_replica_that_is_spared_restarts_only_beside_another() {
    for (replicas, restarts) in [(1, false), (2, true)] {
        let mut cluster = Cluster::new(1);
        let mut web = service(replicas);
        let second = Duration::from_secs(1);
        let probe = Probe::Tcp { port: "http".to_string() };
        web.spec.health =
            Some(HealthCheck { probe, interval: second, timeout: second, retries: 3, start_period: second });
        web.spec.spares_only_replica = true;
        cluster.deploy(0, &[("web", web)]);
        cluster.until("it is up", 5, |f| f.is_up("web", replicas as usize));

        cluster.hosts[0].unhealthy = true;
        cluster.run(Duration::from_secs(60));
        assert_eq!(cluster.ps(0)[0].restarts > 0, restarts, "{replicas} replicas");
        cluster.hosts[0].unhealthy = false;
        cluster.until("it is well again", 90, |f| f.is_up("web", replicas as usize));
    }
}

#[test]
fn replica_out_of_memory_names_its_limit() {
    let mut cluster = Cluster::new(1);
    let mut web = service(1);
    web.spec.limits.memory_bytes = 96 << 20;
    web.spec.restart.condition = RestartCondition::None;
    cluster.deploy(0, &[("web", web)]);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    cluster.exit(0, cluster.hosts[0].starts[0].alloc, Exit::OutOfMemory);
    cluster.until("it has failed", 5, |f| f.ps(0)[0].phase == "failed");
    assert_eq!(cluster.ps(0)[0].detail, "out of memory (limit 96 MiB)");
}

#[test]
fn command_check_of_a_container_waits_for_a_slow_engine() {
    let mut cluster = with_engines(1);
    let mut web = container();
    let second = Duration::from_secs(1);
    let probe = Probe::Command(vec!["check".to_string()]);
    web.spec.health = Some(HealthCheck { probe, interval: second, timeout: second, retries: 1, start_period: second });
    cluster.deploy(0, &[("web", web)]);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    cluster.hosts[0].withholds_probes = true;
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.ps(0)[0].phase, "healthy");
    cluster.until("the check times out", 20, |f| f.ps(0)[0].phase == "unhealthy");
}

/// Returns two nodes with one container, whose engine has just stopped, and the index of the container's host.
fn after_engine_stop() -> (Cluster, usize) {
    let mut cluster = with_engines(2);
    cluster.deploy(0, &[("web", container())]);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    let (_, n) = cluster.placed("web")[0];
    cluster.hosts[n].engine_down = true;
    cluster.exit(n, cluster.hosts[n].starts[0].alloc, Exit::Code(143));
    cluster.enqueue(n, Duration::from_secs(2), Input::Driver(DriverEvent::Drivers(vec![DriverKind::Exec])));
    (cluster, n)
}

#[test]
fn container_stays_on_its_node_when_the_engine_restarts() {
    let (mut cluster, n) = after_engine_stop();
    cluster.run(Duration::from_secs(20));
    assert!(cluster.ps(1 - n)[0].detail.ends_with("; waits up to 30 s for the container engine to come back"));
    cluster.hosts[n].engine_down = false;
    cluster.until("it is up again", 3, |f| f.is_up("web", 1));
    assert_eq!(cluster.placed("web")[0].1, n);
    assert_eq!(cluster.ps(n)[0].restarts, 1);
}

#[test]
fn problem_does_not_wait_for_an_engine_that_is_back() {
    let (mut cluster, n) = after_engine_stop();
    cluster.hosts[1 - n].node.as_mut().expect("an agent").keep_journal();
    // The peer learns of the exit and of the wait in one record.
    cluster.cut.insert((0, 1));
    cluster.run(Duration::from_secs(2));
    cluster.cut.clear();
    cluster.run(Duration::from_secs(10));
    cluster.hosts[n].engine_down = false;
    let drivers = vec![DriverKind::Exec, DriverKind::Docker];
    cluster.enqueue(n, Duration::ZERO, Input::Driver(DriverEvent::Drivers(drivers)));
    cluster.until("it is up again", 10, |f| f.is_up("web", 1));
    cluster.run(Duration::from_secs(14));
    let rows = query::problems(cluster.hosts[1 - n].node.as_ref().expect("an agent"), cluster.wall());
    let crash = rows.iter().find(|row| row.replica.is_some()).expect("the crash");
    assert_eq!(crash.text, "1 replica has crashed: the container engine was away");
}

#[test]
fn container_moves_when_the_engine_stays_down() {
    let (mut cluster, n) = after_engine_stop();
    cluster.until("it is up again", 35, |f| f.is_up("web", 1));
    assert_eq!(cluster.placed("web")[0].1, 1 - n);
}

#[test]
fn container_that_loses_its_claim_at_once_gets_a_short_grace_period() {
    for (is_starting, grace) in [(true, 1), (false, 60)] {
        let mut cluster = with_engines(2);
        let mut web = container();
        web.spec.stop.grace = Duration::from_secs(60);
        cluster.hosts.iter_mut().for_each(|host| host.pulling = is_starting);
        cluster.deploy(0, &[("web", web)]);
        cluster.cut.insert((0, 1));
        cluster.until("both nodes start it", 60, |f| f.hosts.iter().all(|host| !host.starts.is_empty()));
        cluster.run(Duration::from_secs(2));
        cluster.cut.clear();
        let first_grace = |f: &Cluster| f.hosts.iter().find_map(|host| host.grace_periods.first().copied());
        cluster.until("one of them yields", 60, |f| first_grace(f).is_some());
        assert_eq!(first_grace(&cluster), Some(Duration::from_secs(grace)));
    }
}

#[test]
fn every_node_finds_the_allocation_of_a_replaced_version() {
    let mut cluster = Cluster::new(2);
    let mut web = service(1);
    cluster.deploy(0, &[("web", web.clone())]);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    let (_, n) = cluster.placed("web")[0];
    let old = cluster.hosts[n].starts[0].alloc;
    web.spec.environment.insert("VERSION".into(), "2".into());
    cluster.deploy(0, &[("web", web)]);
    cluster.until("it is replaced", 10, |f| !f.hosts[n].running.contains_key(&old) && f.is_up("web", 1));
    for node in cluster.hosts.iter().filter_map(|host| host.node.as_ref()) {
        let ids: Vec<String> = query::past_allocations(node).into_iter().map(|row| row.id).collect();
        assert_eq!(ids, [old.to_string()]);
        assert_eq!(query::node_of_allocation(node, old), Some(id(n)));
    }
}

#[test]
fn allocation_of_a_lost_host_is_the_previous_one_after_a_failover() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(1))]);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    cluster.run(Duration::from_secs(1));
    let (_, n) = cluster.placed("web")[0];
    let lost = cluster.hosts[n].starts[0].alloc;
    cluster.kill(n);
    cluster.run(Duration::from_secs(20));
    for node in cluster.hosts.iter().filter_map(|host| host.node.as_ref()) {
        let ids: Vec<String> = query::past_allocations(node).into_iter().map(|row| row.id).collect();
        assert_eq!(ids, [lost.to_string()]);
    }
}

#[test]
fn crash_loop_stays_listed_during_a_run_after_the_longest_delay() {
    let mut cluster = Cluster::new(1);
    cluster.hosts[0].node.as_mut().expect("an agent").keep_journal();
    let mut web = service(1);
    web.spec.health = None;
    cluster.deploy(0, &[("web", web)]);
    for crashes in 0..12 {
        cluster.until("it is up", 70, |f| f.is_up("web", 1));
        cluster.run(Duration::from_secs(1));
        let rows = query::problems(cluster.hosts[0].node.as_ref().expect("an agent"), cluster.wall());
        let is_listed = rows.iter().any(|row| row.reason == "crash-loop");
        assert_eq!(is_listed, crashes > 1, "after {crashes} crashes: {rows:?}");
        cluster.exit(0, cluster.hosts[0].starts[0].alloc, Exit::Code(3));
        cluster.until("it is down", 1, |f| f.ps(0)[0].restarts > crashes);
    }
}
