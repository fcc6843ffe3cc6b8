//! Jobs for whose completion a service waits: they get one try, and the old version stops before them.

use dunlin_gossip::model::{
    AllocId, Constraint, ConstraintOp, Dependency, Image, Job, Mode, RestartCondition, Service, ServiceName,
    StartCondition, Workload,
};
use dunlin_gossip::time::Duration;

use super::cluster::{Cluster, key, service, stack};
use super::failures::with_engines;
use super::{order, written};
use crate::contract::{Ack, Exit, OrderEdit, Request, StackRollback};

const LONG: Duration = Duration::from_secs(60);

fn container(replicas: u32, version: &str) -> Service {
    let image =
        Image { image: version.into(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
    let mut service = service(replicas);
    service.spec.ports.clear();
    service.spec.workload = Workload::Docker(image);
    service
}

fn make_stack(version: &str) -> [(&'static str, Service); 2] {
    let mut migrate = container(1, version);
    migrate.mode = Mode::Job(Job { backoff_limit: 0, ..Job::default() });
    migrate.spec.restart.condition = RestartCondition::OnFailure;
    let mut web = container(2, version);
    let service = ServiceName::new("migrate").expect("a name");
    web.spec.depends_on = vec![Dependency { service, until: StartCondition::Finished, revision: None }];
    web.spec.stops_for_jobs = true;
    [("migrate", migrate), ("web", web)]
}

fn deploy(cluster: &mut Cluster, n: usize, version: &str) {
    written(&cluster.deploy(n, &make_stack(version)));
}

/// Waits for the migration, and returns its host and its allocation.
fn await_migration(cluster: &mut Cluster) -> (usize, AllocId) {
    cluster.until("the migration runs", 30, |cluster| cluster.placed("migrate").len() == 1);
    cluster.run(Duration::from_secs(2));
    let n = cluster.placed("migrate")[0].1;
    let mut runs = cluster.hosts[n].running.values();
    (n, runs.find(|run| run.replica.service == key("migrate")).expect("it runs").alloc)
}

fn finish_migration(cluster: &mut Cluster) {
    let (n, alloc) = await_migration(cluster);
    cluster.exit(n, alloc, Exit::Code(0));
    cluster.until("the web servers are up", 30, |cluster| cluster.is_up("web", 2));
}

fn count_tries(cluster: &Cluster) -> usize {
    cluster.hosts.iter().flat_map(|host| &host.starts).filter(|run| run.replica.service == key("migrate")).count()
}

fn count_starts(cluster: &Cluster, name: &str, version: &str) -> usize {
    let runs = cluster.hosts.iter().flat_map(|host| &host.starts).filter(|run| run.replica.service == key(name));
    runs.filter(|run| run.workload.image().is_some_and(|it| it.image == version)).count()
}

fn has_failed(cluster: &Cluster, n: usize) -> bool {
    cluster.hosts[n].node.as_ref().expect("it is up").view().tally(&key("migrate")).failed == 1
}

/// Three hosts with engines, and a first deploy.
fn start() -> Cluster {
    let mut cluster = with_engines(3);
    deploy(&mut cluster, 0, "1");
    cluster
}

#[test]
fn migration_of_a_lost_host_waits_for_the_next_deploy() {
    let mut cluster = start();
    let (lost, _) = await_migration(&mut cluster);
    let other = (lost + 1) % 3;
    cluster.kill(lost);
    cluster.run(LONG);
    assert_eq!(count_tries(&cluster), 1);
    assert!(has_failed(&cluster, other));

    deploy(&mut cluster, other, "1");
    finish_migration(&mut cluster);
}

#[test]
fn migration_is_not_repeated_after_a_reboot() {
    let mut cluster = start();
    let (n, _) = await_migration(&mut cluster);
    cluster.kill(n);
    cluster.boot(n);
    cluster.run(LONG);
    assert_eq!(count_tries(&cluster), 1);
    assert!(has_failed(&cluster, n));
}

#[test]
fn migration_is_not_repeated_after_the_deadline_of_a_drain() {
    let mut cluster = start();
    let (n, _) = await_migration(&mut cluster);
    order(&mut cluster, n, OrderEdit::Drain { deadline: Some(Duration::from_secs(5)) });
    cluster.run(LONG);
    assert_eq!(count_tries(&cluster), 1);
    assert!(has_failed(&cluster, n));
}

#[test]
fn migration_that_outlives_its_agent_still_succeeds() {
    let mut cluster = start();
    let (n, _) = await_migration(&mut cluster);
    cluster.kill_agent(n);
    cluster.run(LONG);
    cluster.boot(n);
    cluster.run(LONG);
    finish_migration(&mut cluster);
    assert_eq!(count_tries(&cluster), 1);
}

#[test]
fn migration_starts_once_the_old_version_has_ended() {
    let mut cluster = start();
    finish_migration(&mut cluster);
    cluster.hosts.iter_mut().for_each(|host| host.ignores_stops = true);
    deploy(&mut cluster, 0, "2");
    cluster.run(Duration::from_secs(20));
    assert_eq!(count_tries(&cluster), 1);
    assert!(cluster.ps(0).iter().any(|row| row.detail == "starts once the old web has stopped"));

    cluster.hosts.iter_mut().for_each(|host| host.ignores_stops = false);
    cluster.until("the old version has ended", 60, |cluster| cluster.placed("web").is_empty());
    finish_migration(&mut cluster);
}

#[test]
fn old_version_stays_stopped_after_a_failed_migration() {
    let mut cluster = start();
    finish_migration(&mut cluster);
    deploy(&mut cluster, 0, "2");
    let (n, alloc) = await_migration(&mut cluster);
    cluster.exit(n, alloc, Exit::Code(1));
    cluster.run(LONG);
    assert_eq!(cluster.placed("web"), []);
}

#[test]
fn old_version_serves_until_its_host_has_the_new_image() {
    let mut cluster = start();
    finish_migration(&mut cluster);
    cluster.hosts.iter_mut().for_each(|host| host.pulling = true);
    deploy(&mut cluster, 0, "2");
    cluster.run(Duration::from_secs(20));
    assert!(cluster.is_up("web", 2), "{}", cluster.describe());
    assert_eq!(count_tries(&cluster), 1);
}

#[test]
fn restart_during_a_failed_migration_stops_nothing() {
    let mut cluster = start();
    finish_migration(&mut cluster);
    let [migrate, _] = make_stack("2");
    let [_, mut web] = make_stack("1");
    written(&cluster.deploy(0, &[migrate.clone(), web.clone()]));
    let (n, alloc) = await_migration(&mut cluster);
    cluster.exit(n, alloc, Exit::Code(1));

    web.1.spec.restarted_ms = 1;
    written(&cluster.deploy(0, &[migrate, web]));
    cluster.run(LONG);
    assert!(cluster.is_up("web", 2), "{}", cluster.describe());
}

#[test]
fn nothing_new_starts_while_a_host_cannot_get_the_new_image() {
    let mut cluster = start();
    finish_migration(&mut cluster);
    let n = cluster.placed("web")[0].1;
    cluster.hosts[n].fails_starts = true;
    deploy(&mut cluster, 0, "2");
    cluster.run(LONG);
    assert_eq!(count_tries(&cluster), 1);
    assert_eq!(count_starts(&cluster, "web", "2"), 0);
}

#[test]
fn old_version_does_not_return_after_its_migration() {
    let mut cluster = start();
    finish_migration(&mut cluster);
    let before = count_starts(&cluster, "web", "1");
    deploy(&mut cluster, 0, "2");
    finish_migration(&mut cluster);
    assert_eq!(count_starts(&cluster, "web", "1"), before);
}

#[test]
fn old_version_does_not_start_on_a_host_that_has_missed_the_migration() {
    let deploy_apart = |cluster: &mut Cluster, version| {
        let mut services = make_stack(version);
        for ((_, service), zone) in services.iter_mut().zip(["z0", "z1"]) {
            let attribute = "node.labels.zone".to_string();
            service.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value: zone.to_string() });
        }
        written(&cluster.deploy(0, &services));
    };
    for has_succeeded in [false, true] {
        let mut cluster = with_engines(3);
        deploy_apart(&mut cluster, "1");
        finish_migration(&mut cluster);
        cluster.kill(1);
        cluster.run(LONG);
        deploy_apart(&mut cluster, "2");
        let (n, alloc) = await_migration(&mut cluster);
        if has_succeeded {
            cluster.exit(n, alloc, Exit::Code(0));
        }

        let before = count_starts(&cluster, "web", "1");
        cluster.hosts[1].pulling = true;
        cluster.boot(1);
        cluster.run(LONG);
        assert_eq!(count_starts(&cluster, "web", "1"), before);
    }
}

#[test]
fn old_version_serves_while_its_migration_fits_nowhere() {
    let mut cluster = start();
    finish_migration(&mut cluster);
    let [mut migrate, web] = make_stack("2");
    migrate.1.spec.reservation.cpu_milli = 1_000_000;
    written(&cluster.deploy(0, &[migrate, web]));
    cluster.run(LONG);
    assert!(cluster.is_up("web", 2), "{}", cluster.describe());
}

#[test]
fn second_try_goes_on_when_the_host_of_the_first_returns() {
    let mut cluster = start();
    let (lost, _) = await_migration(&mut cluster);
    cluster.kill(lost);
    cluster.run(LONG);
    deploy(&mut cluster, (lost + 1) % 3, "1");
    let second = await_migration(&mut cluster);

    cluster.boot(lost);
    cluster.run(LONG);
    assert_eq!(await_migration(&mut cluster), second);
    assert_eq!(count_tries(&cluster), 2);
}

#[test]
fn old_version_stops_on_the_host_that_claims_its_migration() {
    let mut cluster = with_engines(1);
    for version in ["1", "2"] {
        deploy(&mut cluster, 0, version);
        finish_migration(&mut cluster);
    }
}

#[test]
fn old_version_waits_for_its_own_migration_in_a_rollback() {
    let mut cluster = start();
    finish_migration(&mut cluster);
    deploy(&mut cluster, 0, "2");
    finish_migration(&mut cluster);

    let node = cluster.hosts[0].node.as_ref().expect("it is up");
    let (update, _) = node.view().updates_of(&stack()).next_back().expect("an update");
    let rollback = StackRollback { stack: stack(), update, sources: [].into() };
    let undo = cluster.request(0, Request::RollBack { rollback, ack: Ack::All, timeout: Duration::from_secs(5) });
    written(&cluster.reply(undo));
    await_migration(&mut cluster);
    assert_eq!(cluster.placed("web"), []);
    finish_migration(&mut cluster);
}
