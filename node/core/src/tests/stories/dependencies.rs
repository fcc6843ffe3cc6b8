//! Dependencies between services: they order the first start, and a condition that was met once never blocks again.

use dunlin_gossip::model::{
    Dependency, Job, Mode, Resources, RestartCondition, RolloutPolicy, Service, ServiceName, ServiceSpec,
    StartCondition, UpdatePolicy,
};
use dunlin_gossip::time::Duration;

use crate::contract::{Ack, Exit, OrderEdit, RejectionKind, Request, RolloutOrder, StackRollback, StartSpec};
use crate::query::{self, ask};
use crate::tests::stories::cluster::{Cluster, Host, key, service};
use crate::tests::stories::rollouts::slow_start_check;
use crate::tests::stories::{order, refused, written};

const FAILED: &str = "waits for migrate to finish, which has failed: deploy again to retry it";

/// Returns `service` at `version`, with the dependencies `after`.
fn with_deps(mut service: Service, version: &str, after: &[(&str, StartCondition)]) -> Service {
    let first = |(name, until): &(&str, StartCondition)| {
        let service = ServiceName::new(name).expect("a name");
        Dependency { service, until: *until, revision: None }
    };
    service.spec.depends_on = after.iter().map(first).collect();
    service.spec.environment.insert("VERSION".into(), version.into());
    service
}

/// Returns a database whose health check has a long start period.
pub(super) fn db() -> Service {
    let mut db = service(1);
    db.spec.health = Some(slow_start_check());
    db
}

/// Returns a database, a migration job to `version`, and two web servers that depend on both.
fn shop(version: &str) -> [(&'static str, Service); 3] {
    let mut migrate = service(1);
    migrate.mode = Mode::Job(Job { backoff_limit: 0, ..Job::default() });
    migrate.spec.restart.condition = RestartCondition::OnFailure;
    let migrate = with_deps(migrate, version, &[("db", StartCondition::Healthy)]);
    let web = with_deps(service(2), version, &[("db", StartCondition::Healthy), ("migrate", StartCondition::Finished)]);
    [("db", db()), ("migrate", migrate), ("web", web)]
}

/// Counts the web servers that run `version`.
fn web(cluster: &Cluster, version: &str) -> usize {
    let all = cluster.hosts.iter().flat_map(|host| host.running.values());
    all.filter(|spec| spec.replica.service == key("web") && spec.environment["VERSION"] == version).count()
}

fn is_migrating(cluster: &Cluster) -> bool {
    cluster.placed("migrate").len() == 1
}

fn end_migration(cluster: &mut Cluster, exit: Exit) {
    let is_it = |spec: &StartSpec| spec.replica.service == key("migrate");
    let on =
        |(n, host): (usize, &Host)| host.running.iter().find(|(_, spec)| is_it(spec)).map(|(alloc, _)| (n, *alloc));
    let (n, alloc) = cluster.hosts.iter().enumerate().find_map(on).expect("it runs");
    cluster.exit(n, alloc, exit);
}

/// Returns a cluster that runs version 1.
fn running_v1(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(nodes);
    written(&cluster.deploy(0, &shop("1")));
    cluster.until("the migration runs", 10, is_migrating);
    end_migration(&mut cluster, Exit::Code(0));
    cluster.until("the web servers are up", 10, |f| f.is_up("web", 2));
    cluster
}

/// Makes the health checks on all hosts fail or pass.
fn set_unhealthy(cluster: &mut Cluster, fails: bool) {
    cluster.hosts.iter_mut().for_each(|host| host.unhealthy = fails);
}

/// True if node `n` lists the database as ready.
fn is_db_ready(cluster: &Cluster, n: usize) -> bool {
    cluster.ps(n).iter().any(|row| row.service == "shop/db" && row.ready)
}

/// Returns a host that runs a web server but not the migration.
fn web_only_host(cluster: &Cluster) -> usize {
    let busy = cluster.placed("migrate")[0].1;
    let mut on = cluster.placed("web").into_iter().map(|(_, n)| n);
    on.find(|n| *n != busy).expect("each has a node of its own")
}

/// Returns the detail text of `web.1` on node `n`.
fn web_detail(cluster: &Cluster, n: usize) -> String {
    let row = cluster.ps(n).into_iter().find(|row| row.replica == "shop/web.1");
    row.map(|row| row.detail).unwrap_or_default()
}

#[test]
fn services_start_once_their_dependencies_are_met() {
    let mut cluster = Cluster::new(3);
    set_unhealthy(&mut cluster, true);
    written(&cluster.deploy(0, &shop("1")));
    cluster.until("the database runs", 5, |f| f.placed("db").len() == 1);
    cluster.run(Duration::from_secs(10));
    assert!(!is_migrating(&cluster) && cluster.placed("web").is_empty(), "{}", cluster.describe());
    assert_eq!(web_detail(&cluster, 1), "waits for db to be ready");
    set_unhealthy(&mut cluster, false);
    cluster.until("the migration runs", 10, is_migrating);
    cluster.run(Duration::from_secs(10));
    assert!(cluster.placed("web").is_empty(), "{}", cluster.describe());
    assert_eq!(web_detail(&cluster, 2), "waits for migrate to finish");
    end_migration(&mut cluster, Exit::Code(0));
    cluster.until("the web servers are up", 10, |f| f.is_up("web", 2));
}

#[test]
fn old_version_serves_until_migration_completes() {
    let mut cluster = running_v1(3);
    written(&cluster.deploy(1, &shop("2")));
    cluster.until("the next migration runs", 10, is_migrating);
    cluster.run(Duration::from_secs(10));
    assert!(web(&cluster, "1") == 2 && cluster.is_up("web", 2), "{}", cluster.describe());
    assert_eq!(web_detail(&cluster, 2), "the new revision waits for migrate to finish");
    let rows = query::rollouts(cluster.hosts[0].node.as_ref().expect("it is up"));
    let row = rows.iter().find(|row| row.service == "shop/web").expect("it is there");
    assert_eq!((row.state.as_str(), row.detail.as_str()), ("updating", "waits for migrate to finish"));
    end_migration(&mut cluster, Exit::Code(0));
    cluster.until("all are new", 30, |f| web(f, "2") == 2 && f.is_up("web", 2));
}

#[test]
fn replica_lost_during_dependency_wait_restarts_at_old_version() {
    let mut cluster = running_v1(4);
    written(&cluster.deploy(0, &shop("2")));
    cluster.until("the next migration runs", 10, is_migrating);
    cluster.run(Duration::from_secs(2));
    let lost = web_only_host(&cluster);
    cluster.kill(lost);
    cluster.until("what was lost runs again", 30, |f| web(f, "1") == 2);
    cluster.run(Duration::from_secs(10));
    assert_eq!((web(&cluster, "1"), web(&cluster, "2")), (2, 0), "{}", cluster.describe());
    end_migration(&mut cluster, Exit::Code(0));
    cluster.until("all are new", 30, |f| (web(f, "1"), web(f, "2")) == (0, 2));
}

#[test]
fn replica_drained_during_dependency_wait_moves_at_old_version() {
    let mut cluster = running_v1(4);
    written(&cluster.deploy(0, &shop("2")));
    cluster.until("the next migration runs", 10, is_migrating);
    cluster.run(Duration::from_secs(2));
    let drained = web_only_host(&cluster);
    order(&mut cluster, drained, OrderEdit::Drain { deadline: None });
    let has_left = |f: &Cluster| f.placed("web").iter().all(|(_, n)| *n != drained);
    cluster.until("it has gone elsewhere", 30, |f| has_left(f) && web(f, "1") == 2);
    assert_eq!(web(&cluster, "2"), 0, "{}", cluster.describe());
}

#[test]
fn met_dependency_never_blocks_again() {
    let mut cluster = Cluster::new(5);
    let next = with_deps(service(1), "1", &[("db", StartCondition::Healthy)]);
    written(&cluster.deploy(0, &[("db", db()), ("web", next)]));
    cluster.until("both are up", 10, |f| f.is_up("db", 1) && f.is_up("web", 1));
    set_unhealthy(&mut cluster, true);
    cluster.until("the database is unhealthy", 30, |f| !is_db_ready(f, 0));
    let first = cluster.placed("web")[0].1;
    cluster.kill(first);
    cluster.until("it runs elsewhere", 30, |f| web(f, "1") == 1);
    cluster.run(Duration::from_secs(5));
    // After a power cut, both nodes that ran `web` stay down.
    let gone = [first, cluster.placed("web")[0].1];
    (0..5).for_each(|n| cluster.kill(n));
    (0..5).filter(|n| !gone.contains(n)).for_each(|n| cluster.boot(n));
    cluster.until("it runs once more", 60, |f| web(f, "1") == 1);
    assert!((0..5).all(|n| !is_db_ready(&cluster, n)), "{}", cluster.describe());
}

#[test]
fn global_dependents_start_on_every_node() {
    let mut cluster = Cluster::new(3);
    let small = |service: Service| {
        let reservation = Resources { cpu_milli: 10, memory_bytes: 1 << 20 };
        Service { spec: ServiceSpec { reservation, ..service.spec }, ..service }
    };
    // A node that sees a dependency run claims its dependents in the same batch. With 20 dependents, other nodes see
    // some of these claims before they see the dependency run.
    let firsts = ["a", "b", "c", "d"];
    let dependents = firsts.iter().flat_map(|first| (0..5).map(move |n| (format!("{first}{n}"), *first)));
    let dependents: Vec<(String, &str)> = dependents.collect();
    let mut services: Vec<(&str, Service)> = firsts.iter().map(|first| (*first, small(service(1)))).collect();
    for (name, first) in &dependents {
        let next = with_deps(service(1), "1", &[(*first, StartCondition::Started)]);
        services.push((name.as_str(), small(Service { mode: Mode::Global, ..next })));
    }
    written(&cluster.deploy(0, &services));
    let are_there = |f: &Cluster| dependents.iter().all(|(name, _)| f.placed(name).len() == 3);
    cluster.until("each node runs all dependents", 20, are_there);
}

#[test]
fn revision_that_never_started_is_no_fallback() {
    let update = UpdatePolicy { parallelism: 2, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    let of = |version: &str| {
        [
            ("db", with_deps(db(), version, &[])),
            ("web", with_deps(service(2), version, &[("db", StartCondition::Healthy)])),
        ]
    };
    let mut cluster = Cluster::new(4);
    set_unhealthy(&mut cluster, true);
    for version in ["1", "2"] {
        written(&cluster.deploy_with(0, &of(version), policy));
        cluster.run(Duration::from_secs(5));
        assert!(cluster.placed("web").is_empty(), "{}", cluster.describe());
    }
    set_unhealthy(&mut cluster, false);
    cluster.until("the second version is up", 20, |f| web(f, "2") == 2 && f.is_up("web", 2));
    set_unhealthy(&mut cluster, true);
    for version in ["3", "4"] {
        written(&cluster.deploy_with(0, &of(version), policy));
        cluster.run(Duration::from_secs(5));
    }
    let first = cluster.placed("db")[0].1;
    let lost = cluster.placed("web").into_iter().map(|(_, n)| n).find(|n| *n != first).expect("each has its own node");
    cluster.kill(lost);
    cluster.until("the lost replica runs version 2 again", 30, |f| web(f, "2") == 2);
    set_unhealthy(&mut cluster, false);
    cluster.until("all are new", 40, |f| web(f, "4") == 2 && f.is_up("web", 2));
}

#[test]
fn undo_does_not_wait_for_dependencies() {
    let mut cluster = Cluster::new(3);
    for version in ["1", "2"] {
        let next = with_deps(service(1), version, &[("db", StartCondition::Healthy)]);
        written(&cluster.deploy(0, &[("db", db()), ("web", next)]));
        cluster.until("it is up", 20, |f| web(f, version) == 1 && f.is_up("web", 1));
    }
    set_unhealthy(&mut cluster, true);
    cluster.until("the database is unhealthy", 30, |f| !is_db_ready(f, 0));
    let order = RolloutOrder::Undo { to: None };
    let timeout = Duration::from_secs(5);
    let undo = cluster.request(1, Request::Rollout { service: key("web"), order, ack: Ack::Default, timeout });
    written(&cluster.reply(undo));
    cluster.until("it is back", 30, |f| (web(f, "1"), web(f, "2")) == (1, 0));
}

#[test]
fn rollback_of_a_stack_starts_a_service_once_its_step_has_ended() {
    for exit in [Exit::Code(0), Exit::Code(1)] {
        let mut cluster = Cluster::new(3);
        for version in ["1", "2"] {
            let mut services = shop(version);
            services[1].1.spec.pre_start_for = version.parse().ok().map(dunlin_gossip::model::RevisionId);
            written(&cluster.deploy(0, &services));
            cluster.until("the step runs", 10, is_migrating);
            end_migration(&mut cluster, Exit::Code(0));
            cluster.until("it is up", 30, |f| web(f, version) == 2 && f.is_up("web", 2));
        }

        let stack = key("web").stack;
        let node = cluster.hosts[0].node.as_ref().expect("it is up");
        let (update, _) = node.view().updates_of(&stack).next_back().expect("an update");
        let rollback = StackRollback { stack, update, sources: [].into() };
        let undo = cluster.request(0, Request::RollBack { rollback, ack: Ack::All, timeout: Duration::from_secs(5) });
        written(&cluster.reply(undo));
        cluster.until("the old step runs", 10, is_migrating);
        cluster.run(Duration::from_secs(10));
        assert_eq!(web(&cluster, "1"), 0, "{}", cluster.describe());
        end_migration(&mut cluster, exit);
        cluster.until("it is back", 30, |f| (web(f, "1"), web(f, "2")) == (2, 0));
    }
}

#[test]
fn failed_migration_blocks_new_version_and_all_nodes_report_it() {
    let mut cluster = running_v1(3);
    written(&cluster.deploy(0, &shop("2")));
    cluster.until("the next migration runs", 10, is_migrating);
    end_migration(&mut cluster, Exit::Code(1));
    let all_say = |f: &Cluster| (0..3).all(|n| web_detail(f, n) == format!("the new revision {FAILED}"));
    cluster.until("all know why", 10, all_say);
    cluster.run(Duration::from_secs(10));
    assert_eq!((web(&cluster, "1"), web(&cluster, "2")), (2, 0), "{}", cluster.describe());
    let node = cluster.hosts[1].node.as_ref().expect("it is up");
    let explained = ask::explain(node.view(), "web.1").expect("it runs");
    assert_eq!(explained.waits.as_deref(), Some(FAILED));
    written(&cluster.deploy(1, &shop("2")));
    cluster.until("it is tried again", 10, is_migrating);
    end_migration(&mut cluster, Exit::Code(0));
    cluster.until("all are new", 30, |f| web(f, "2") == 2 && f.is_up("web", 2));
}

#[test]
fn waiting_dependent_takes_no_capacity_from_its_dependency() {
    let mut cluster = Cluster::new(1);
    // The larger service would be placed first, and the host has no room for both.
    let of = |cpu_milli| {
        let mut db = db();
        let mut web = with_deps(service(1), "1", &[("db", StartCondition::Healthy)]);
        db.spec.reservation.cpu_milli = 400;
        web.spec.reservation.cpu_milli = cpu_milli;
        [("db", db), ("web", web)]
    };
    written(&cluster.deploy(0, &of(700)));
    cluster.until("the database is up", 10, |f| f.is_up("db", 1));
    cluster.until("web reports the lack of CPU", 5, |f| web_detail(f, 0).contains("not enough cpu"));
    written(&cluster.deploy(0, &of(500)));
    cluster.until("both are up", 10, |f| f.is_up("db", 1) && f.is_up("web", 1));
}

#[test]
fn unsatisfiable_dependency_is_refused() {
    let mut cluster = Cluster::new(1);
    let of = |after: &[(&str, StartCondition)]| with_deps(service(1), "1", after);
    let on_web = of(&[("web", StartCondition::Started)]);
    let on_db = of(&[("db", StartCondition::Started)]);
    let on_its_end = of(&[("db", StartCondition::Finished)]);
    for (services, words) in [
        (vec![("web", on_web.clone())], "shop/web depends on itself"),
        (vec![("web", on_db.clone())], "shop/web depends on db, which is not in the stack"),
        (vec![("web", on_db), ("db", on_web)], "dependency cycle: shop/web and db wait for each other"),
        (vec![("web", on_its_end), ("db", db())], "shop/web waits for db to finish, which is not a job"),
    ] {
        let (kind, text) = refused(&cluster.deploy(0, &services));
        assert!(kind == RejectionKind::BadRequest && text.contains(words), "{text}");
    }
}
