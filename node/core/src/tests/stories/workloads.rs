//! Workloads that exit, become unhealthy or do not stop, and how they are restarted.

use dunlin_gossip::model::{DriverKind, Image, Job, Prefer, Service, Workload};

use super::*;
use crate::contract::DriverEvent;

pub(super) fn checked(mut service: Service) -> Service {
    service.spec.health = Some(HealthCheck {
        probe: Probe::Tcp { port: "http".to_string() },
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        retries: 2,
        start_period: Duration::ZERO,
    });
    service
}

#[test]
fn killed_process_restarts_at_once_and_crash_loop_backs_off() {
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("web", service(1))]);
    cluster.until("it is up", 2, |f| f.is_up("web", 1));
    let alloc = *cluster.hosts[0].running.keys().next().expect("it runs");
    let before = cluster.now;
    cluster.exit(0, alloc, Exit::Signal(9));
    cluster.until("it is up again", 1, |f| f.is_up("web", 1) && f.ps(0)[0].restarts == 1);
    assert!(cluster.now.since(before) < Duration::from_millis(50));
    assert_eq!(cluster.ps(0)[0].detail, "", "the previous exit is no longer shown");
    let before = cluster.now;
    cluster.exit(0, alloc, Exit::Signal(9));
    cluster.until("it is up again", 3, |f| f.is_up("web", 1) && f.ps(0)[0].restarts == 2);
    assert!(cluster.now.since(before) >= Duration::from_secs(1));
}

/// Ends the only replica of a two-node cluster once. Returns the cluster and the other node.
fn after_one_exit(exit: Exit) -> (Cluster, usize) {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", service(1))]);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    let (_, n) = cluster.placed("web")[0];
    let alloc = *cluster.hosts[n].running.keys().next().expect("it runs");
    cluster.exit(n, alloc, exit);
    cluster.run(Duration::from_secs(5));
    (cluster, 1 - n)
}

/// The texts of the problems that a node would list after some hours.
fn problems_after(cluster: &Cluster, n: usize, hours: u64) -> Vec<String> {
    let wall = cluster.wall().plus(Duration::from_secs(hours * 3_600));
    let rows = crate::query::problems(cluster.hosts[n].node.as_ref().expect("an agent"), wall);
    rows.into_iter().map(|row| row.text).collect()
}

#[test]
fn crash_is_listed_on_other_nodes_for_a_day() {
    let (cluster, other) = after_one_exit(Exit::Code(3));
    assert_eq!(cluster.ps(other)[0].last_exit.as_ref().and_then(|exit| exit.code), Some(3));
    let problems = problems_after(&cluster, other, 23);
    assert!(
        problems[0].contains("web.1 restarted at 20") && problems[0].ends_with("Z: exited with code 3"),
        "{problems:?}"
    );
    assert!(problems_after(&cluster, other, 24).is_empty());
}

#[test]
fn only_a_repeated_exit_code_0_names_the_key_to_add() {
    let (mut cluster, other) = after_one_exit(Exit::Code(3));
    let n = 1 - other;
    for has_hint in [false, true] {
        let alloc = *cluster.hosts[n].running.keys().next().expect("it runs");
        cluster.exit(n, alloc, Exit::Code(0));
        cluster.run(Duration::from_secs(5));
        let problems = problems_after(&cluster, other, 1);
        assert_eq!(problems[0].ends_with("add `restart: \"no\"`"), has_hint, "{problems:?}");
    }
}

#[test]
fn run_lost_with_its_host_is_no_lasting_problem() {
    let (cluster, other) = after_one_exit(Exit::Lost);
    assert!(problems_after(&cluster, other, 1).is_empty());
}

#[test]
fn successful_exit_is_final_under_on_failure_policy() {
    let mut cluster = Cluster::new(2);
    let mut once = service(1);
    once.spec.restart.condition = RestartCondition::OnFailure;
    cluster.deploy(0, &[("web", once)]);
    cluster.until("it is up", 2, |f| f.is_up("web", 1));
    let (_, n) = cluster.placed("web")[0];
    let alloc = *cluster.hosts[n].running.keys().next().expect("it runs");
    cluster.exit(n, alloc, Exit::Code(0));
    cluster.run(Duration::from_secs(20));
    assert!(cluster.placed("web").is_empty());
    assert_eq!(cluster.ps(0)[0].phase, "exited");
    assert_eq!(cluster.hosts.iter().map(|h| h.starts.len()).sum::<usize>(), 1);
}

#[test]
fn start_spec_tells_driver_whether_exit_code_0_is_final() {
    let mut cluster = Cluster::new(1);
    let with_restart = |condition| {
        let mut service = service(1);
        service.spec.restart.condition = condition;
        service
    };
    let mut job = with_restart(RestartCondition::OnFailure);
    job.mode = Mode::Job(Job::default());
    let any = with_restart(RestartCondition::Any);
    let once = with_restart(RestartCondition::None);
    let retried = with_restart(RestartCondition::OnFailure);
    written(&cluster.deploy(0, &[("any", any), ("job", job), ("once", once), ("retried", retried)]));
    cluster.until("all are started", 5, |f| f.hosts[0].starts.len() == 4);
    for spec in &cluster.hosts[0].starts {
        assert_eq!(spec.may_be_done, spec.replica.service != key("any"), "{}", spec.replica);
    }
}

#[test]
fn exited_workload_is_forgotten_when_its_service_is_removed() {
    let mut cluster = Cluster::new(1);
    let mut once = service(1);
    once.spec.restart.condition = RestartCondition::OnFailure;
    cluster.deploy(0, &[("web", once)]);
    cluster.until("it is up", 2, |f| f.is_up("web", 1));
    let alloc = *cluster.hosts[0].running.keys().next().expect("it runs");
    cluster.kill_agent(0);
    cluster.exit(0, alloc, Exit::Code(0));
    // The first boot learns of the exit from the driver. The second finds it on disk.
    cluster.boot(0);
    cluster.run(Duration::from_secs(15));
    cluster.kill_agent(0);
    cluster.boot(0);
    cluster.run(Duration::from_secs(15));
    assert_eq!(cluster.ps(0)[0].phase, "exited");
    assert!(cluster.hosts[0].exited.contains_key(&alloc), "its output can still be read");
    let timeout = Duration::from_secs(5);
    let request = cluster.request(0, Request::Remove { stack: stack(), ack: Ack::Default, timeout });
    written(&cluster.reply(request));
    cluster.until("nothing is left of it", 5, |f| f.hosts[0].exited.is_empty());
}

#[test]
fn late_health_check_does_not_make_stopping_replica_ready() {
    let mut cluster = Cluster::new(1);
    let mut short = service(1);
    short.mode = Mode::Job(Job { timeout: Some(Duration::from_secs(5)), ..Job::default() });
    short.spec.restart.condition = RestartCondition::OnFailure;
    short.spec.health = Some(HealthCheck {
        probe: Probe::Tcp { port: "http".to_string() },
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(60),
        retries: 2,
        start_period: Duration::ZERO,
    });
    cluster.hosts[0].withholds_probes = true;
    cluster.hosts[0].ignores_stops = true;
    written(&cluster.deploy(0, &[("web", short)]));
    cluster.run(Duration::from_secs(10));
    // The job has timed out and received its stop. The check result arrives only after that.
    let passed = cluster.hosts[0].withheld_probes.remove(0);
    cluster.enqueue(0, Duration::ZERO, Input::Driver(passed));
    cluster.run(Duration::from_secs(1));
    let row = cluster.ps(0).remove(0);
    assert_eq!((row.phase.as_str(), row.ready), ("running", false));
    cluster.hosts[0].ignores_stops = false;
    cluster.until("the repeated stop ends it", 40, |f| f.ps(0)[0].phase == "failed");
}

#[test]
fn unhealthy_replica_leaves_dns_and_is_restarted_later() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", checked(service(2)))]);
    cluster.until("both are healthy", 3, |f| f.is_up("web", 2));
    assert!(cluster.ps(0).iter().all(|r| r.phase == "healthy"));
    let starts: usize = cluster.hosts.iter().map(|h| h.starts.len()).sum();
    cluster.hosts[0].unhealthy = true;
    let sick = cluster.hosts[0].id;
    cluster.until("no name points there", 5, |f| {
        f.hosts.iter().all(|h| h.names[&key("web")].iter().all(|(n, _)| *n != sick))
    });
    assert_eq!(cluster.placed("web").len(), 2, "it still runs");
    let exist = ["1.web.shop", "2.web.shop", "3.web.shop"].map(|name| cluster.has_name(name));
    assert_eq!(exist, [true, true, false], "an unhealthy replica keeps its name");
    cluster.until("it is started again", 20, |f| f.hosts.iter().map(|h| h.starts.len()).sum::<usize>() > starts);
    cluster.hosts[0].unhealthy = false;
    cluster.until("both are healthy again", 10, |f| f.is_up("web", 2));
}

#[test]
fn unhealthy_replica_that_exits_with_code_0_is_restarted() {
    let mut cluster = Cluster::new(1);
    let mut web = checked(service(1));
    web.spec.restart.condition = RestartCondition::OnFailure;
    cluster.deploy(0, &[("web", web)]);
    cluster.until("it is healthy", 3, |f| f.is_up("web", 1));
    cluster.hosts[0].unhealthy = true;
    cluster.hosts[0].ignores_stops = true;
    // The replica receives its stop within this time.
    cluster.run(Duration::from_secs(20));
    cluster.hosts[0].unhealthy = false;
    cluster.hosts[0].ignores_stops = false;
    let alloc = *cluster.hosts[0].running.keys().next().expect("it runs");
    cluster.exit(0, alloc, Exit::Code(0));
    cluster.until("it is up again", 5, |f| f.is_up("web", 1));
}

#[test]
fn unkillable_replica_is_replaced_on_another_node() {
    // The replica is stopped because it is unhealthy, or for an update.
    for is_unhealthy in [true, false] {
        let mut cluster = Cluster::new(2);
        cluster.deploy(0, &[("web", checked(service(1)))]);
        cluster.until("it is healthy", 5, |f| f.is_up("web", 1));
        let (_, n) = cluster.placed("web")[0];
        cluster.hosts[n].unhealthy = is_unhealthy;
        cluster.hosts[n].ignores_stops = true;
        if !is_unhealthy {
            let mut newer = checked(service(1));
            newer.spec.environment.insert("VERSION".into(), "2".into());
            cluster.deploy(0, &[("web", newer)]);
        }
        let other = cluster.hosts[1 - n].id;
        let is_other = |f: &Cluster| f.hosts[n].names[&key("web")].iter().map(|(node, _)| *node).eq([other]);
        cluster.until("it is up at the other", 200, is_other);
        assert_eq!(cluster.placed("web").len(), 2, "the old one is still there: {}", cluster.describe());
        cluster.hosts[n].ignores_stops = false;
        cluster.until("that has ended", 60, |f| f.is_up("web", 1));
    }
}

#[test]
fn unkillable_job_or_replica_with_volume_is_not_started_twice() {
    let mut job = service(1);
    let mut db = service(1);
    job.mode = Mode::Job(Job::default());
    job.spec.restart.condition = RestartCondition::OnFailure;
    db.spec.constraints.push(Constraint::on_volume("_data"));
    for lone in [job, db] {
        let mut cluster = Cluster::new(2);
        cluster.deploy(0, &[("lone", checked(lone))]);
        cluster.until("it runs", 5, |f| f.placed("lone").len() == 1);
        cluster.hosts.iter_mut().for_each(|host| (host.unhealthy, host.ignores_stops) = (true, true));
        cluster.run(Duration::from_secs(200));
        assert_eq!(cluster.hosts.iter().map(|h| h.starts.len()).sum::<usize>(), 1, "{}", cluster.describe());
    }
}

#[test]
fn majority_container_starts_under_lease() {
    let mut cluster = Cluster::new(1);
    let drivers = DriverEvent::Drivers(vec![DriverKind::Exec, DriverKind::Docker]);
    cluster.enqueue(0, Duration::ZERO, Input::Driver(drivers));
    let mut db = service(1);
    db.spec.prefer = Prefer::Majority;
    db.spec.ports[0].target = Some(5432);
    let image =
        Image { image: "db".to_string(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
    db.spec.workload = Workload::Docker(image);
    cluster.deploy(0, &[("db", db)]);
    cluster.until("it is up", 60, |f| f.is_up("db", 1));
    assert!(cluster.hosts[0].starts[0].lease.is_some());
}
