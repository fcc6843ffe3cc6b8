//! Containers as real images start: with a slow pull, with a health check of their own, and on empty data.

use dunlin_gossip::model::{
    AllocId, ContainerOption, Dependency, FailureAction, ImagePull, PullStage, RolloutPolicy, Service, ServiceName,
    StartCondition, UpdatePolicy, Workload,
};

use super::fetches::web as container;
use super::implicit_data::with_engines;
use super::*;
use crate::contract::{ContainerFacts, DriverEvent, ImageCheck};
use crate::query::{self, AllocationRow};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn check() -> HealthCheck {
    let probe = Probe::Command(vec!["check".into()]);
    HealthCheck { probe, interval: 10 * SECOND, timeout: SECOND, retries: 3, start_period: Duration::ZERO }
}

fn database(image: &str) -> Service {
    let mut service = container(1, image);
    service.spec.health = Some(check());
    service
}

fn image_with_check() -> Option<ContainerFacts> {
    let image_check = Some(ImageCheck { check: check(), start_interval: None });
    Some(ContainerFacts { image_check, ..ContainerFacts::default() })
}

fn empty_data() -> Option<ContainerFacts> {
    Some(ContainerFacts { empty_mounts: 1, ..ContainerFacts::default() })
}

fn rows(cluster: &Cluster, n: usize) -> Vec<AllocationRow> {
    query::allocations(cluster.hosts[n].node.as_ref().expect("it is up"))
}

fn problems(cluster: &Cluster, n: usize) -> Vec<String> {
    let rows = query::problems(cluster.hosts[n].node.as_ref().expect("it is up"), cluster.wall());
    rows.into_iter().map(|row| row.reason).collect()
}

fn rollout(cluster: &Cluster) -> query::RolloutRow {
    query::rollouts(cluster.hosts[0].node.as_ref().expect("it is up")).remove(0)
}

/// The host and the allocation of the last start.
fn last_start(cluster: &Cluster) -> (usize, AllocId) {
    let mut hosts = cluster.hosts.iter().enumerate();
    hosts.find_map(|(n, host)| Some((n, host.starts.last()?.alloc))).expect("a start")
}

#[test]
fn pull_of_a_quarter_of_an_hour_is_shown_everywhere_and_is_no_failure() {
    let mut cluster = with_engines(2);
    cluster.hosts.iter_mut().for_each(|host| host.pulling = true);
    cluster.deploy(0, &[("web", container(1, "web:1"))]);
    cluster.run(SECOND);
    let (owner, alloc) = last_start(&cluster);
    for second in 1..=900 {
        let done_bytes = (second / 100) << 20;
        let pull = ImagePull { stage: PullStage::Receiving, done_bytes, total_bytes: 20 << 20, is_advancing: true };
        cluster.enqueue(owner, Duration::ZERO, Input::Driver(DriverEvent::Pulling { alloc, pull }));
        cluster.run(SECOND);
    }
    let other = 1 - owner;
    assert_eq!(cluster.ps(other)[0].id, alloc.to_string());
    assert_eq!(cluster.ps(other)[0].detail, "has pulled 9 MiB of 20 MiB of image web:1");
    assert_eq!(problems(&cluster, other), [""; 0]);

    cluster.run(10 * SECOND);
    assert_eq!(rows(&cluster, other)[0].pull, None, "the driver no longer reports it");
}

#[test]
fn failing_check_of_an_image_is_a_problem_but_keeps_the_container_and_its_name() {
    let mut cluster = with_engines(1);
    cluster.hosts[0].facts = image_with_check();
    cluster.hosts[0].unhealthy = true;
    cluster.deploy(0, &[("web", container(1, "web:1"))]);
    cluster.run(5 * MINUTE);
    assert!(cluster.is_up("web", 1));
    assert_eq!(cluster.hosts[0].starts.len(), 1);
    assert_eq!(cluster.ps(0)[0].detail, "its image's health check failed 3 times: 503");
    assert_eq!(problems(&cluster, 0), ["unhealthy"]);

    cluster.kill_agent(0);
    cluster.boot(0);
    cluster.hosts[0].unhealthy = false;
    cluster.run(MINUTE);
    assert_eq!(problems(&cluster, 0), [""; 0], "the next agent goes on checking");
}

#[test]
fn service_healthy_waits_for_the_check_of_the_image() {
    let mut cluster = with_engines(1);
    cluster.hosts[0].facts = image_with_check();
    cluster.hosts[0].unhealthy = true;
    let mut web = container(1, "web:1");
    let db = ServiceName::new("db").expect("a name");
    web.spec.depends_on = vec![Dependency { service: db, until: StartCondition::Healthy, revision: None }];
    cluster.deploy(0, &[("db", container(1, "db:1")), ("web", web)]);
    cluster.run(MINUTE);
    assert_eq!(cluster.placed("web"), []);
    cluster.hosts[0].unhealthy = false;
    cluster.until("web is up", 30, |f| f.is_up("web", 1));
}

/// Updates two replicas to an image whose check fails. `was_unhealthy` tells the same of the old image.
fn update_to_unhealthy_image(on_failure: FailureAction, was_unhealthy: bool) -> Cluster {
    let policy =
        RolloutPolicy { update: UpdatePolicy { on_failure, ..UpdatePolicy::default() }, ..RolloutPolicy::default() };
    let mut cluster = with_engines(1);
    cluster.hosts[0].facts = image_with_check();
    cluster.hosts[0].unhealthy = was_unhealthy;
    cluster.deploy_with(0, &[("web", container(2, "web:1"))], policy);
    cluster.run(MINUTE);
    cluster.hosts[0].unhealthy = true;
    cluster.deploy_with(0, &[("web", container(2, "web:2"))], policy);
    cluster.run(2 * MINUTE);
    cluster
}

#[test]
fn update_whose_image_stops_passing_its_check_is_rolled_back() {
    let mut cluster = update_to_unhealthy_image(FailureAction::Rollback, false);
    cluster.hosts[0].unhealthy = false;
    cluster.run(MINUTE);
    assert_eq!(rollout(&cluster).state, "rolled-back");
}

#[test]
fn update_whose_image_stops_passing_its_check_replaces_one_replica_only() {
    let cluster = update_to_unhealthy_image(FailureAction::Retry, false);
    assert_eq!(cluster.hosts[0].starts.len(), 3);
    assert!(rollout(&cluster).detail.starts_with("shop/web.1 is unhealthy, unlike its previous version"));
}

#[test]
fn second_broken_update_keeps_the_last_healthy_replica() {
    let mut cluster = update_to_unhealthy_image(FailureAction::Retry, false);
    cluster.deploy(0, &[("web", container(2, "web:3"))]);
    cluster.run(2 * MINUTE);
    assert_eq!(cluster.hosts[0].starts.len(), 4);
}

#[test]
fn update_of_an_image_whose_check_never_passed_succeeds() {
    assert_eq!(rollout(&update_to_unhealthy_image(FailureAction::Rollback, true)).state, "done");
}

#[test]
fn update_to_an_image_without_a_check_succeeds() {
    let mut cluster = with_engines(1);
    cluster.hosts[0].facts = image_with_check();
    cluster.deploy(0, &[("web", container(1, "web:1"))]);
    cluster.run(MINUTE);
    cluster.hosts[0].facts = None;
    cluster.deploy(0, &[("web", container(1, "web:2"))]);
    cluster.run(MINUTE);
    assert_eq!(rollout(&cluster).state, "done");
}

#[test]
fn first_start_gets_its_first_check_after_the_interval_and_later_starts_at_once() {
    let mut cluster = with_engines(1);
    cluster.hosts[0].facts = empty_data();
    cluster.deploy(0, &[("db", database("db:1"))]);
    cluster.run(9 * SECOND);
    assert!(rows(&cluster, 0)[0].first_start);
    assert!(!cluster.ps(0)[0].ready);
    cluster.until("it is up", 3, |f| f.is_up("db", 1));

    // The service never writes to that mount.
    cluster.exit(0, last_start(&cluster).1, Exit::Code(1));
    cluster.run(SECOND);
    assert!(cluster.is_up("db", 1));
    assert_eq!(rows(&cluster, 0)[0].first_start_failure, None);

    cluster.deploy(0, &[("db", database("db:2"))]);
    cluster.until("the update starts", 20, |f| f.hosts[0].starts.len() == 3);
    cluster.run(SECOND);
    assert!(cluster.is_up("db", 1));
}

#[test]
fn first_start_is_never_killed_for_its_health_even_by_the_next_agent() {
    let mut cluster = with_engines(1);
    cluster.hosts[0].facts = empty_data();
    cluster.hosts[0].unhealthy = true;
    cluster.deploy(0, &[("db", database("db:1"))]);
    cluster.run(5 * MINUTE);
    cluster.hosts[0].facts = None;
    cluster.kill_agent(0);
    cluster.boot(0);
    cluster.run(70 * MINUTE);
    assert_eq!(cluster.hosts[0].starts.len(), 1);
}

/// Starts a database on empty data, which it then writes to.
fn begin_first_start(service: Service) -> Cluster {
    let mut cluster = with_engines(1);
    cluster.hosts[0].facts = empty_data();
    cluster.deploy(0, &[("db", service)]);
    cluster.run(3 * SECOND);
    cluster.hosts[0].facts = None;
    cluster
}

#[test]
fn failed_first_start_is_remembered_through_a_healthy_restart_and_an_update() {
    for service in [database, |image: &str| container(1, image)] {
        let mut cluster = begin_first_start(service("db:1"));
        let (_, first) = last_start(&cluster);
        cluster.exit(0, first, Exit::Code(3));
        cluster.run(MINUTE);
        cluster.deploy(0, &[("db", service("db:2"))]);
        cluster.run(MINUTE);
        assert!(cluster.is_up("db", 1));
        let failure = rows(&cluster, 0).remove(0).first_start_failure.expect("a failure");
        assert_eq!((failure.allocation, failure.detail), (first.to_string(), "exited with code 3".to_string()));
        assert_eq!(problems(&cluster, 0), ["first-start-failed"]);
    }
}

#[test]
fn first_start_that_a_power_cut_or_an_update_interrupts_is_a_problem() {
    let mut cluster = begin_first_start(database("db:1"));
    cluster.kill(0);
    cluster.boot(0);
    cluster.run(MINUTE);
    assert!(problems(&cluster, 0).contains(&"first-start-failed".to_string()));

    let mut cluster = begin_first_start(database("db:1"));
    cluster.deploy(0, &[("db", database("db:2"))]);
    cluster.run(MINUTE);
    assert_eq!(problems(&cluster, 0), ["first-start-failed"]);
}

#[test]
fn first_start_that_has_written_nothing_is_repeated() {
    let mut cluster = begin_first_start(database("db:1"));
    cluster.hosts[0].facts = empty_data();
    cluster.exit(0, last_start(&cluster).1, Exit::Code(3));
    cluster.run(MINUTE);
    assert!(cluster.is_up("db", 1));
    assert_eq!(rows(&cluster, 0)[0].first_start_failure, None);
}

#[test]
fn first_start_without_a_check_lasts_until_a_port_accepts() {
    let mut cluster = with_engines(1);
    cluster.hosts[0].facts = empty_data().map(|facts| ContainerFacts { server_ports: vec![3306], ..facts });
    cluster.hosts[0].unhealthy = true;
    let mut db = container(1, "db:1");
    db.spec.ports.clear();
    if let Workload::Docker(image) = &mut db.spec.workload {
        image.options.push(ContainerOption::HostNetwork);
    }
    cluster.deploy(0, &[("db", db)]);
    cluster.run(MINUTE);
    assert!(cluster.ps(0)[0].ready);
    assert!(rows(&cluster, 0)[0].first_start);
    cluster.hosts[0].unhealthy = false;
    cluster.run(2 * SECOND);
    assert!(!rows(&cluster, 0)[0].first_start);
}
