//! What people are told about a replica that failed.

use dunlin_core::contract::DriverEvent;
use dunlin_core::query;
use dunlin_gossip::model::{DriverKind, Image, Service, Workload};

use super::*;

fn with_engines(nodes: usize) -> Flock {
    let mut flock = Flock::new(nodes);
    for n in 0..nodes {
        let drivers = vec![DriverKind::Exec, DriverKind::Docker];
        flock.hosts[n].header.drivers.clone_from(&drivers);
        flock.later(n, Duration::ZERO, Input::Driver(DriverEvent::Drivers(drivers)));
    }
    flock.run(Duration::from_secs(1));
    flock
}

fn container() -> Service {
    let image = Image { image: "web".into(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
    let mut service = service(1);
    service.spec.ports[0].target = Some(80);
    service.spec.workload = Workload::Docker(image);
    service
}

#[test]
fn replica_stopped_for_its_health_names_the_failed_check() {
    let mut flock = Flock::new(1);
    let (mut web, second) = (service(1), Duration::from_secs(1));
    let probe = Probe::Tcp { port: "http".to_string() };
    web.spec.health = Some(HealthCheck { probe, interval: second, timeout: second, retries: 3, start_period: second });
    flock.deploy(0, &[("web", web)]);
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    flock.hosts[0].unhealthy = true;
    flock.until("it is restarted", 30, |f| f.ps(0)[0].restarts == 1);
    assert_eq!(flock.ps(0)[0].detail, "stopped by dunlin: health check failed 3 times: 503");
}

#[test]
fn replica_out_of_memory_names_its_limit() {
    let mut flock = Flock::new(1);
    let mut web = service(1);
    web.spec.limits.memory_bytes = 96 << 20;
    web.spec.restart.condition = RestartCondition::None;
    flock.deploy(0, &[("web", web)]);
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    flock.exit(0, flock.hosts[0].starts[0].alloc, Exit::OutOfMemory);
    flock.until("it has failed", 5, |f| f.ps(0)[0].phase == "failed");
    assert_eq!(flock.ps(0)[0].detail, "out of memory (limit 96 MiB)");
}

#[test]
fn command_check_of_a_container_waits_for_a_slow_engine() {
    let mut flock = with_engines(1);
    let (mut web, second) = (container(), Duration::from_secs(1));
    let probe = Probe::Command(vec!["check".to_string()]);
    web.spec.health = Some(HealthCheck { probe, interval: second, timeout: second, retries: 1, start_period: second });
    flock.deploy(0, &[("web", web)]);
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    flock.hosts[0].mute = true;
    flock.run(Duration::from_secs(20));
    assert_eq!(flock.ps(0)[0].phase, "healthy");
    flock.until("the wait has an end", 20, |f| f.ps(0)[0].phase == "unhealthy");
}

/// Two nodes and one container, whose engine has just gone down with it; the index of its node.
fn after_engine_stop() -> (Flock, usize) {
    let mut flock = with_engines(2);
    flock.deploy(0, &[("web", container())]);
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    let (_, n) = flock.placed("web")[0];
    flock.hosts[n].engine_down = true;
    flock.exit(n, flock.hosts[n].starts[0].alloc, Exit::Code(143));
    flock.later(n, Duration::from_secs(2), Input::Driver(DriverEvent::Drivers(vec![DriverKind::Exec])));
    (flock, n)
}

#[test]
fn container_stays_on_its_node_when_the_engine_restarts() {
    let (mut flock, n) = after_engine_stop();
    flock.run(Duration::from_secs(20));
    assert_eq!(flock.ps(1 - n)[0].detail, "waits up to 30 s for the container engine to come back");
    flock.hosts[n].engine_down = false;
    flock.until("it is up again", 3, |f| f.is_up("web", 1));
    assert_eq!(flock.placed("web")[0].1, n);
    assert_eq!(flock.ps(n)[0].restarts, 1);
}

#[test]
fn container_moves_when_the_engine_stays_down() {
    let (mut flock, n) = after_engine_stop();
    flock.until("it is up again", 35, |f| f.is_up("web", 1));
    assert_eq!(flock.placed("web")[0].1, 1 - n);
}

#[test]
fn container_that_loses_its_claim_at_once_gets_a_short_grace_period() {
    for (is_starting, grace) in [(true, 1), (false, 60)] {
        let mut flock = with_engines(2);
        let mut web = container();
        web.spec.stop.grace = Duration::from_secs(60);
        flock.hosts.iter_mut().for_each(|host| host.pulling = is_starting);
        flock.deploy(0, &[("web", web)]);
        flock.cut.insert((0, 1));
        flock.until("both nodes start it", 60, |f| f.hosts.iter().all(|host| !host.starts.is_empty()));
        flock.run(Duration::from_secs(2));
        flock.cut.clear();
        let first_grace = |f: &Flock| f.hosts.iter().find_map(|host| host.graces.first().copied());
        flock.until("one of them yields", 60, |f| first_grace(f).is_some());
        assert_eq!(first_grace(&flock), Some(Duration::from_secs(grace)));
    }
}

#[test]
fn every_node_finds_the_allocation_of_a_replaced_version() {
    let mut flock = Flock::new(2);
    let mut web = service(1);
    flock.deploy(0, &[("web", web.clone())]);
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    let (_, n) = flock.placed("web")[0];
    let old = flock.hosts[n].starts[0].alloc;
    web.spec.environment.insert("VERSION".into(), "2".into());
    flock.deploy(0, &[("web", web)]);
    flock.until("it is replaced", 10, |f| !f.hosts[n].running.contains_key(&old) && f.is_up("web", 1));
    for node in flock.hosts.iter().filter_map(|host| host.node.as_ref()) {
        let ids: Vec<String> = query::past_allocations(node).into_iter().map(|row| row.id).collect();
        assert_eq!(ids, [old.to_string()]);
        assert_eq!(query::node_of_allocation(node, old), Some(id(n)));
    }
}
