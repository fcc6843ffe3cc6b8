//! `stop`, `start`, and deploys of some services of a stack.

use std::collections::BTreeMap;

use dunlin_gossip::model::{Dependency, Job, Mode, RestartCondition, Service, StartCondition};
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::Kind;

use super::dependencies::db;
use super::failures::{container, with_engines};
use crate::contract::{Ack, DeployOptions, Exit, Power, Reply, Request};
use crate::query::{self, ServiceRow};
use crate::tests::stories::cluster::{Cluster, key, service, stack};
use crate::tests::stories::{refused, written};

const TIMEOUT: Duration = Duration::from_secs(5);
const OFF: Power = Power::Off { grace: None };

fn send(cluster: &mut Cluster, request: Request) -> Reply {
    let id = cluster.request(0, request);
    cluster.reply(id)
}

fn switch(cluster: &mut Cluster, names: &[&str], power: Power) {
    let services = names.iter().map(|name| key(name)).collect();
    written(&send(cluster, Request::Switch { services, power, ack: Ack::All, timeout: TIMEOUT }));
}

fn deploy(cluster: &mut Cluster, services: &[(&str, Service)], options: DeployOptions) -> Reply {
    let services = services.iter().map(|(name, service)| (key(name).service, service.clone())).collect();
    let policies = BTreeMap::new();
    let ack = Ack::All;
    send(cluster, Request::Deploy { stack: stack(), services, policies, waves: None, options, ack, timeout: TIMEOUT })
}

fn keep_others() -> DeployOptions {
    DeployOptions { keep_others: true, ..DeployOptions::default() }
}

fn row(cluster: &Cluster, name: &str) -> ServiceRow {
    let rows = query::services(cluster.hosts[0].node.as_ref().expect("a node"));
    rows.into_iter().find(|row| row.service == key(name).to_string()).expect("the service")
}

fn count_running(cluster: &Cluster) -> usize {
    cluster.hosts.iter().map(|host| host.running.len()).sum()
}

fn count_stops(cluster: &Cluster) -> usize {
    cluster.hosts[0]
        .node
        .as_ref()
        .expect("a node")
        .gossip()
        .state()
        .of_kind(Kind::STOPPED)
        .filter(|(_, record)| record.payload().is_some())
        .count()
}

fn after(name: &str, until: StartCondition) -> Service {
    let mut service = service(1);
    service.spec.depends_on = vec![Dependency { service: key(name).service, until, revision: None }];
    service
}

#[test]
fn stop_lasts_over_a_reboot_of_all_hosts_and_start_restores_each_mode() {
    let mut cluster = Cluster::new(3);
    written(&cluster.deploy(0, &[("web", service(4)), ("agent", Service { mode: Mode::Global, ..service(1) })]));
    cluster.until("all run", 20, |cluster| count_running(cluster) == 7);
    let revision = row(&cluster, "web").revision;
    switch(&mut cluster, &["web", "agent"], OFF);
    switch(&mut cluster, &["web"], OFF);
    cluster.until("all have stopped", 20, |cluster| count_running(cluster) == 0);
    (0..3).for_each(|n| cluster.kill(n));
    (0..3).for_each(|n| cluster.boot(n));
    cluster.run(Duration::from_secs(30));
    assert_eq!(count_running(&cluster), 0);
    assert_eq!(row(&cluster, "web").stopped_replicas, Some(4));
    assert_eq!(row(&cluster, "agent").state, "stopped");
    assert_eq!(row(&cluster, "agent").kind, "global");

    switch(&mut cluster, &["web", "agent"], Power::On);
    cluster.until("all run again", 30, |cluster| count_running(cluster) == 7);
    assert_eq!(row(&cluster, "web").revision, revision);
    assert_eq!(count_stops(&cluster), 0);
}

#[test]
fn grace_period_of_a_stop_replaces_that_of_the_service_once() {
    let mut cluster = Cluster::new(2);
    written(&cluster.deploy(0, &[("web", Service { mode: Mode::Global, ..service(1) })]));
    for (grace, expected) in [(Some(Duration::from_secs(60)), 60), (None, 2)] {
        switch(&mut cluster, &["web"], Power::On);
        cluster.until("both run", 20, |cluster| count_running(cluster) == 2);
        switch(&mut cluster, &["web"], Power::Off { grace });
        cluster.until("both have stopped", 20, |cluster| count_running(cluster) == 0);
        for host in &cluster.hosts {
            assert_eq!(host.grace_periods.last(), Some(&Duration::from_secs(expected)));
        }
    }
}

#[test]
fn second_stop_shortens_the_grace_period_of_the_first() {
    let mut cluster = Cluster::new(1);
    written(&cluster.deploy(0, &[("web", service(1))]));
    cluster.until("it runs", 20, |cluster| cluster.is_up("web", 1));
    cluster.hosts[0].ignores_stops = true;
    switch(&mut cluster, &["web"], Power::Off { grace: Some(Duration::from_secs(1_800)) });
    cluster.run(Duration::from_secs(30));
    cluster.hosts[0].ignores_stops = false;
    switch(&mut cluster, &["web"], Power::Off { grace: Some(Duration::ZERO) });
    cluster.until("it is killed", 5, |cluster| count_running(cluster) == 0);
    assert_eq!(cluster.hosts[0].grace_periods, [Duration::ZERO]);
}

#[test]
fn started_service_waits_for_its_dependency_again() {
    // The dependent's record sorts first.
    let shop = [("app", after("db", StartCondition::Healthy)), ("db", db())];
    for is_by_deploy in [false, true] {
        let mut cluster = Cluster::new(3);
        written(&cluster.deploy(0, &shop));
        cluster.until("both run", 20, |cluster| cluster.is_up("app", 1));
        switch(&mut cluster, &["app", "db"], OFF);
        cluster.until("both have stopped", 20, |cluster| cluster.ps(0).is_empty());
        cluster.hosts.iter_mut().for_each(|host| host.unhealthy = true);
        if is_by_deploy {
            written(&cluster.deploy(0, &shop));
        } else {
            switch(&mut cluster, &["app", "db"], Power::On);
        }
        cluster.run(Duration::from_secs(20));
        assert_eq!(count_running(&cluster), 1, "{}", cluster.describe());
        cluster.hosts.iter_mut().for_each(|host| host.unhealthy = false);
        cluster.until("the dependent follows", 20, |cluster| cluster.is_up("app", 1));
    }
}

#[test]
fn stopped_job_does_not_count_as_completed() {
    let mut migrate = Service { mode: Mode::Job(Job::default()), ..service(1) };
    migrate.spec.restart.condition = RestartCondition::OnFailure;
    let mut cluster = Cluster::new(2);
    written(&cluster.deploy(0, &[("migrate", migrate), ("web", after("migrate", StartCondition::Finished))]));
    cluster.until("the job runs", 20, |cluster| count_running(cluster) == 1);
    switch(&mut cluster, &["migrate"], OFF);
    cluster.run(Duration::from_secs(20));
    assert_eq!(count_running(&cluster), 0, "{}", cluster.describe());
}

#[test]
fn deploy_scaling_and_removal_end_a_stop() {
    let mut cluster = Cluster::new(1);
    written(&cluster.deploy(0, &[("web", service(3))]));
    switch(&mut cluster, &["web"], OFF);
    let uncounted = DeployOptions { keep_replicas: [key("web").service].into(), ..DeployOptions::default() };
    written(&deploy(&mut cluster, &[("web", service(1))], uncounted));
    cluster.until("a file without a count gives the remembered one", 20, |cluster| cluster.is_up("web", 3));

    switch(&mut cluster, &["web"], OFF);
    written(&send(&mut cluster, Request::Scale { service: key("web"), replicas: 0, ack: Ack::All, timeout: TIMEOUT }));
    switch(&mut cluster, &["web"], Power::On);
    assert_eq!(row(&cluster, "web").replicas_wanted, 0, "the scaling is the last word");

    written(&cluster.deploy(0, &[("web", service(3))]));
    switch(&mut cluster, &["web"], OFF);
    written(&send(&mut cluster, Request::Remove { stack: stack(), ack: Ack::All, timeout: TIMEOUT }));
    assert_eq!(count_stops(&cluster), 0);
}

#[test]
fn deploy_of_one_service_leaves_the_others_running_or_stopped() {
    let mut cluster = Cluster::new(2);
    written(&cluster.deploy(0, &[("web", service(2)), ("db", service(1)), ("mail", service(1))]));
    cluster.until("all run", 20, |cluster| count_running(cluster) == 4);
    switch(&mut cluster, &["mail"], OFF);
    let ids = |cluster: &Cluster| -> Vec<String> {
        cluster.ps(0).into_iter().filter(|row| row.service == "shop/db").map(|row| row.id).collect()
    };
    let database = ids(&cluster);
    let before = row(&cluster, "web").revision;

    let mut web = service(2);
    web.spec.environment.insert("VERSION".into(), "2".into());
    written(&deploy(&mut cluster, &[("web", web), ("cache", service(1))], keep_others()));
    cluster.until("web is updated", 60, |cluster| row(cluster, "web").updated == 2 && cluster.is_up("cache", 1));
    assert_ne!(row(&cluster, "web").revision, before);
    assert_eq!(ids(&cluster), database);
    assert_eq!(row(&cluster, "mail").state, "stopped");
    assert!(refused(&deploy(&mut cluster, &[("Web", service(1))], keep_others())).1.contains("shop/web"));
}

#[test]
fn service_without_its_dependency_starts_in_a_new_stack() {
    let mut cluster = Cluster::new(2);
    written(&deploy(&mut cluster, &[("app", after("db", StartCondition::Healthy))], keep_others()));
    cluster.until("it runs", 20, |cluster| cluster.is_up("app", 1));
}

#[test]
fn deploy_recreates_a_job_only_once_it_has_failed_and_runs_it_once() {
    let mut job = container();
    job.mode = Mode::Job(Job { backoff_limit: 0, ..Job::default() });
    job.spec.ports.clear();
    job.spec.restart.condition = RestartCondition::None;
    let mut cluster = with_engines(1);
    let deploy_job = |cluster: &mut Cluster| {
        let options = DeployOptions { recreate_failed: [key("migrate").service].into(), ..keep_others() };
        written(&deploy(cluster, &[("migrate", job.clone())], options));
        cluster.run(Duration::from_secs(30));
        row(cluster, "migrate").revision
    };
    let first = deploy_job(&mut cluster);
    assert_eq!(deploy_job(&mut cluster), first);
    assert_eq!(cluster.hosts[0].starts.len(), 1);

    let alloc = cluster.hosts[0].starts[0].alloc;
    cluster.exit(0, alloc, Exit::Code(1));
    cluster.run(Duration::from_secs(5));
    assert_ne!(deploy_job(&mut cluster), first);
    assert_eq!(cluster.hosts[0].starts.len(), 2);
    assert!(cluster.hosts[0].starts[1].reuse.allocs.is_empty());
}
