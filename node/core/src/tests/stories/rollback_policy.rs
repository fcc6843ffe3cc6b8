//! `failure_action: rollback` with a new version that migrates data.

use dunlin_gossip::model::{
    Dependency, FailureAction, Job, Mode, RolloutPolicy, Service, ServiceName, StartCondition, UpdatePolicy, Workload,
};

use super::copy_reports::mounting;
use super::failures::with_engines;
use super::*;
use crate::contract::{ContainerFacts, ImageCheck};

const MINUTE: Duration = Duration::from_secs(60);

fn make_check() -> HealthCheck {
    let second = Duration::from_secs(1);
    let probe = Probe::Command(vec!["check".to_string()]);
    HealthCheck { probe, interval: second, timeout: second, retries: 3, start_period: second }
}

fn make_container(version: &str, volumes: &[&str]) -> Service {
    let mut service = mounting(volumes, &[]);
    service.spec.ports.clear();
    if let Workload::Docker(container) = &mut service.spec.workload {
        container.image = version.to_string();
    }
    service
}

/// A service with data and a check.
fn make_db(version: &str) -> Service {
    let mut db = make_container(version, &["data"]);
    db.spec.health = Some(make_check());
    db
}

fn deploy(cluster: &mut Cluster, services: &[(&str, Service)]) {
    let update = UpdatePolicy { on_failure: FailureAction::Rollback, parallelism: 0, ..UpdatePolicy::default() };
    written(&cluster.deploy_with(0, services, RolloutPolicy { update, ..RolloutPolicy::default() }));
}

/// Updates `db` to a version whose check fails, and waits a minute.
fn start_update_in(mut cluster: Cluster, make: impl Fn(&str) -> Service) -> Cluster {
    deploy(&mut cluster, &[("db", make("1"))]);
    cluster.run(MINUTE);
    deploy(&mut cluster, &[("db", make("2"))]);
    cluster.until("the old version has stopped", 30, |f| !list_versions(f, "db").contains(&"1"));
    cluster.hosts[0].unhealthy = true;
    cluster.run(MINUTE);
    cluster
}

fn start_update(make: impl Fn(&str) -> Service) -> Cluster {
    start_update_in(with_engines(1), make)
}

/// The versions of a service that run on the first host.
fn list_versions<'a>(cluster: &'a Cluster, name: &str) -> Vec<&'a str> {
    let runs = cluster.hosts[0].running.values().filter(|run| run.replica.service == key(name));
    runs.filter_map(|run| Some(run.workload.image()?.image.as_str())).collect()
}

fn end_run(cluster: &mut Cluster, name: &str, exit: Exit) {
    let run = cluster.hosts[0].running.values().find(|run| run.replica.service == key(name));
    cluster.exit(0, run.expect("it runs").alloc, exit);
    cluster.run(MINUTE);
}

fn is_rolled_back(cluster: &Cluster, name: &str) -> bool {
    cluster.hosts[0].node.as_ref().expect("it runs").view().is_rolled_back(&key(name))
}

#[test]
fn failing_check_does_not_interrupt_a_new_version_with_data() {
    let mut cluster = start_update(make_db);
    assert_eq!(list_versions(&cluster, "db"), ["2"]);
    assert!(cluster.ps(0)[0].detail.contains("may be migrating"), "{}", cluster.describe());

    cluster.hosts[0].unhealthy = false;
    cluster.until("the migration is over", 30, |f| f.is_up("db", 1));
    assert!(!is_rolled_back(&cluster, "db"));
}

#[test]
fn failing_check_rolls_back_a_service_without_data() {
    for earlier_volumes in [&[][..], &["data"]] {
        let cluster = start_update(|version| {
            let mut service = make_container(version, if version == "1" { earlier_volumes } else { &[] });
            service.spec.health = Some(make_check());
            service
        });
        assert!(is_rolled_back(&cluster, "db"), "{earlier_volumes:?}");
    }
}

#[test]
fn failing_check_of_the_image_does_not_interrupt_a_new_version_with_data() {
    let mut cluster = with_engines(1);
    let image_check = Some(ImageCheck { check: make_check(), start_interval: None });
    cluster.hosts[0].facts = Some(ContainerFacts { image_check, ..ContainerFacts::default() });
    let cluster = start_update_in(cluster, |version| make_container(version, &["data"]));
    assert_eq!(list_versions(&cluster, "db"), ["2"]);
}

#[test]
fn new_version_with_data_is_rolled_back_only_when_its_health_would_restart_it() {
    for is_spared in [false, true] {
        let mut cluster = start_update(|version| {
            let mut db = make_db(version);
            db.spec.spares_only_replica = is_spared;
            db
        });
        cluster.run(55 * MINUTE);
        assert!(!is_rolled_back(&cluster, "db"));
        cluster.run(10 * MINUTE);
        assert_eq!(is_rolled_back(&cluster, "db"), !is_spared);
    }
}

#[test]
fn new_version_with_data_is_rolled_back_if_it_crashes() {
    let mut cluster = start_update(make_db);
    assert!(!is_rolled_back(&cluster, "db"));
    end_run(&mut cluster, "db", Exit::Code(1));
    assert_eq!(list_versions(&cluster, "db"), ["1"]);
}

#[test]
fn new_version_with_data_starts_again_if_it_is_ended_from_outside() {
    for exit in [Exit::Lost, Exit::Code(137), Exit::Code(143)] {
        let mut cluster = start_update(make_db);
        end_run(&mut cluster, "db", exit);
        assert_eq!(list_versions(&cluster, "db"), ["2"], "{exit:?}");
    }
}

#[test]
fn new_version_with_data_goes_on_after_a_reboot_or_a_new_agent() {
    for kill in [Cluster::kill, Cluster::kill_agent] {
        let mut cluster = start_update(make_db);
        kill(&mut cluster, 0);
        cluster.boot(0);
        cluster.run(MINUTE);
        assert_eq!(list_versions(&cluster, "db"), ["2"]);
    }
}

#[test]
fn crash_of_one_replica_does_not_interrupt_another_that_migrates() {
    let mut cluster = start_update(|version| Service { mode: Mode::Replicated(2), ..make_db(version) });
    end_run(&mut cluster, "db", Exit::Code(1));
    assert_eq!(list_versions(&cluster, "db"), ["2", "2"]);
}

fn make_stack(version: &str) -> [(&'static str, Service); 2] {
    let mut migrate = make_container(version, &[]);
    migrate.mode = Mode::Job(Job { backoff_limit: 0, ..Job::default() });
    migrate.spec.restart.condition = RestartCondition::OnFailure;
    let mut web = make_container(version, &[]);
    let service = ServiceName::new("migrate").expect("a name");
    web.spec.depends_on = vec![Dependency { service, until: StartCondition::Finished, revision: None }];
    [("migrate", migrate), ("web", web)]
}

/// Lets the migration of the second version begin.
fn start_migration() -> Cluster {
    let mut cluster = with_engines(1);
    deploy(&mut cluster, &make_stack("1"));
    cluster.run(MINUTE);
    end_run(&mut cluster, "migrate", Exit::Code(0));
    deploy(&mut cluster, &make_stack("2"));
    cluster.until("the migration runs", 30, |f| list_versions(f, "migrate") == ["2"]);
    cluster.run(Duration::from_secs(2));
    cluster
}

#[test]
fn failed_migration_is_not_followed_by_the_old_one() {
    let mut cluster = start_migration();
    end_run(&mut cluster, "migrate", Exit::Code(1));
    assert!(!is_rolled_back(&cluster, "migrate"));
    assert_eq!(list_versions(&cluster, "web"), ["1"]);
}

#[test]
fn rollback_after_a_migration_runs_no_migration() {
    let mut cluster = start_migration();
    let run = cluster.hosts[0].running.values().find(|run| run.replica.service == key("migrate"));
    cluster.exit(0, run.expect("it runs").alloc, Exit::Code(0));
    cluster.until("the new version runs", 30, |f| list_versions(f, "web") == ["2"]);
    end_run(&mut cluster, "web", Exit::Code(1));
    assert_eq!(list_versions(&cluster, "web"), ["1"]);
    assert_eq!(cluster.hosts[0].starts.iter().filter(|run| run.replica.service == key("migrate")).count(), 2);
}
