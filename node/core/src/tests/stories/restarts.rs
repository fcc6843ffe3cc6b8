//! Restarts of a service that a user requests.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_gossip::model::{
    Canary, Cron, Dependency, FailureAction, Job, Mode, Promotion, RestartCondition, RevisionId, RolloutPolicy,
    Service, StartCondition, UpdatePolicy,
};

use super::cluster::{Cluster, key, service, stack};
use super::crons::exit_all;
use super::{refused, written};
use crate::contract::{Ack, Exit, RejectionKind, Reply, Request, RolloutOrder};
use crate::jobs::cron::parse;
use crate::query::{self, RolloutRow, ask};

const TIMEOUT: Duration = Duration::from_secs(5);

fn restart(cluster: &mut Cluster, n: usize, name: &str) -> Reply {
    let request =
        Request::Restart { services: [key(name)].into(), recreates: false, ack: Ack::Default, timeout: TIMEOUT };
    let id = cluster.request(n, request);
    cluster.reply(id)
}

fn order_rollout(cluster: &mut Cluster, n: usize, order: RolloutOrder) {
    let id = cluster.request(n, Request::Rollout { service: key("web"), order, ack: Ack::Default, timeout: TIMEOUT });
    written(&cluster.reply(id));
}

fn version(replicas: u32, version: &str) -> Service {
    let mut service = service(replicas);
    service.spec.environment.insert("VERSION".into(), version.into());
    service
}

/// Counts the replicas that run `version`.
fn running(cluster: &Cluster, version: &str) -> usize {
    let all = cluster.hosts.iter().flat_map(|host| host.running.values());
    all.filter(|spec| spec.environment["VERSION"] == version).count()
}

/// Makes one replica of `version` exit with an error.
fn fail(cluster: &mut Cluster, version: &str) {
    let new = cluster.hosts.iter().enumerate().find_map(|(n, host)| {
        let found = host.running.iter().find(|(_, spec)| spec.environment["VERSION"] == version);
        found.map(|(alloc, _)| (n, *alloc))
    });
    let (n, alloc) = new.expect("it runs");
    cluster.exit(n, alloc, Exit::Code(3));
}

/// Counts all starts.
fn starts(cluster: &Cluster) -> usize {
    cluster.hosts.iter().map(|host| host.starts.len()).sum()
}

fn row(cluster: &Cluster, n: usize) -> RolloutRow {
    query::rollouts(cluster.hosts[n].node.as_ref().expect("it is up")).remove(0)
}

/// Returns the time of the last restart request for `web`, as node `n` sees it.
fn restarted_ms(cluster: &Cluster, n: usize) -> u64 {
    let view = cluster.hosts[n].node.as_ref().expect("it is up").view();
    view.services()[&key("web")].service.spec.restarted_ms
}

#[test]
fn restart_rolls_one_by_one_and_identical_deploy_restarts_nothing() {
    let mut cluster = Cluster::new(3);
    let all = [("web", service(3)), ("db", service(1))];
    cluster.deploy(0, &all);
    cluster.until("all are up", 5, |f| f.is_up("web", 3) && f.is_up("db", 1));
    let placed = cluster.placed("web");
    written(&restart(&mut cluster, 1, "web"));
    for started in 5..=7 {
        cluster.until("the next one has restarted", 10, |f| {
            assert!(f.placed("web").len() >= 2, "one at a time");
            starts(f) == started
        });
    }
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    assert_eq!(cluster.placed("web"), placed, "each stays where it was");
    let wanted: BTreeMap<_, _> = all.iter().map(|(name, service)| (key(name).service, service.clone())).collect();
    let view = cluster.hosts[2].node.as_ref().expect("it is up").view();
    let planned = ask::plan(view, &[], &stack(), &wanted, &BTreeMap::new()).expect("it can be deployed");
    assert_eq!((planned.keep, planned.changes.len()), (4, 0), "{planned:?}");
    written(&cluster.deploy(2, &all));
    cluster.run(Duration::from_secs(20));
    assert_eq!(starts(&cluster), 7, "{}", cluster.describe());
    // A later revision keeps the restart time.
    cluster.deploy(0, &[("web", version(3, "2")), ("db", service(1))]);
    cluster.until("all are new", 30, |f| starts(f) == 10 && f.is_up("web", 3));
}

/// Each request arrives before the previous one is on disk.
#[test]
fn simultaneous_restarts_get_increasing_times() {
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("web", service(1))]);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    let order =
        || Request::Restart { services: [key("web")].into(), recreates: false, ack: Ack::Default, timeout: TIMEOUT };
    let at = cluster.wall().0;
    let orders = [order(), order()].map(|order| cluster.request(0, order));
    written(&cluster.deploy(0, &[("web", service(1))]));
    for order in orders {
        written(&cluster.reply(order));
    }
    assert!(restarted_ms(&cluster, 0) > at, "the second restart has a later time");
    cluster.until("it has restarted", 10, |f| starts(f) >= 2 && f.is_up("web", 1));
}

#[test]
fn restart_after_rollback_uses_running_version_not_failed_one() {
    let mut cluster = Cluster::new(3);
    let update = UpdatePolicy { on_failure: FailureAction::Rollback, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    cluster.deploy_with(0, &[("web", version(3, "1"))], policy);
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    cluster.deploy_with(0, &[("web", version(3, "2"))], policy);
    cluster.until("the first is new", 10, |f| running(f, "2") == 1);
    fail(&mut cluster, "2");
    cluster.until("all went back", 30, |f| row(f, 1).state == "rolled-back" && f.is_up("web", 3));
    cluster.hosts.iter_mut().for_each(|host| host.starts.clear());
    let reply = restart(&mut cluster, 1, "web");
    assert!(written(&reply).warnings[0].contains("was rolled back"), "{reply:?}");
    cluster.until("three have restarted", 30, |f| starts(f) == 3 && f.is_up("web", 3));
    written(&cluster.deploy_with(2, &[("web", version(3, "1"))], policy));
    cluster.run(Duration::from_secs(20));
    assert_eq!(
        (running(&cluster, "1"), starts(&cluster), row(&cluster, 0).state.as_str()),
        (3, 3, "done"),
        "{}",
        cluster.describe()
    );
}

#[test]
fn undo_after_restart_skips_failed_version() {
    let update = UpdatePolicy { on_failure: FailureAction::Rollback, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    // Try both orders, so that the result does not depend on the revision ids.
    for (good, bad) in [("1", "2"), ("2", "1")] {
        for next in [None, Some("3")] {
            let mut cluster = Cluster::new(1);
            let deploy = |cluster: &mut Cluster, number: &str| {
                written(&cluster.deploy_with(0, &[("web", version(1, number))], policy));
                cluster.until("it is there", 20, |f| running(f, number) == 1 && f.is_up("web", 1));
            };
            for number in ["0", good, bad] {
                deploy(&mut cluster, number);
            }
            fail(&mut cluster, bad);
            cluster.until("it went back", 30, |f| row(f, 0).state == "rolled-back" && f.is_up("web", 1));
            if let Some(number) = next {
                deploy(&mut cluster, number);
            }
            let before = starts(&cluster);
            written(&restart(&mut cluster, 0, "web"));
            cluster.until("it has restarted", 20, |f| starts(f) > before && f.is_up("web", 1));
            order_rollout(&mut cluster, 0, RolloutOrder::Undo { to: None });
            let back = if next.is_some() { good } else { "0" };
            cluster.until("the one before is back", 20, |f| running(f, back) == 1 && f.is_up("web", 1));
        }
    }
}

#[test]
fn failure_after_restart_in_mid_rollout_rolls_back_to_previous_version() {
    let mut cluster = Cluster::new(3);
    let on_failure = FailureAction::Rollback;
    let update = UpdatePolicy { on_failure, delay: Duration::from_secs(30), ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    cluster.deploy_with(0, &[("web", version(3, "1"))], policy);
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    cluster.deploy_with(0, &[("web", version(3, "2"))], policy);
    cluster.until("the first is new", 10, |f| running(f, "2") == 1 && f.is_up("web", 3));
    written(&restart(&mut cluster, 1, "web"));
    cluster.until("it has restarted", 10, |f| starts(f) == 5 && f.is_up("web", 3));
    fail(&mut cluster, "2");
    cluster.until("all are as they were", 60, |f| running(f, "1") == 3 && f.is_up("web", 3));
}

#[test]
fn undo_reaches_previous_version_after_many_restarts() {
    let mut cluster = Cluster::new(1);
    for number in ["1", "2"] {
        cluster.deploy(0, &[("web", version(1, number))]);
        cluster.until("it is there", 20, |f| running(f, number) == 1 && f.is_up("web", 1));
    }
    // Restart more times than there are kept revisions.
    for night in 3..15 {
        written(&restart(&mut cluster, 0, "web"));
        cluster.until("it has restarted", 20, |f| starts(f) == night && f.is_up("web", 1));
    }
    assert!(row(&cluster, 0).revisions.len() <= 4, "{:?}", row(&cluster, 0).revisions);
    order_rollout(&mut cluster, 0, RolloutOrder::Undo { to: None });
    cluster.until("the first version is back", 20, |f| running(f, "1") == 1 && f.is_up("web", 1));
}

#[test]
fn restart_waits_only_for_unpromoted_canaries() {
    let mut cluster = Cluster::new(3);
    let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
    let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
    cluster.deploy_with(0, &[("web", version(3, "1"))], policy);
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    written(&restart(&mut cluster, 1, "web"));
    cluster.until("all have restarted", 30, |f| starts(f) == 6 && f.is_up("web", 3));
    cluster.deploy_with(0, &[("web", version(3, "2"))], policy);
    cluster.until("the canary is up", 10, |f| running(f, "2") == 1 && f.is_up("web", 3));
    let reply = restart(&mut cluster, 2, "web");
    assert!(written(&reply).warnings[0].contains("the canaries of shop/web"), "{reply:?}");
    cluster.run(Duration::from_secs(30));
    assert_eq!((running(&cluster, "1"), running(&cluster, "2"), starts(&cluster)), (2, 1, 8), "{}", cluster.describe());
    order_rollout(&mut cluster, 0, RolloutOrder::Promote);
    cluster.until("all follow", 20, |f| running(f, "2") == 3 && f.is_up("web", 3));
}

#[test]
fn restart_waits_while_rollouts_are_paused() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", service(2))]);
    cluster.until("both are up", 5, |f| f.is_up("web", 2));
    order_rollout(&mut cluster, 0, RolloutOrder::Pause);
    let reply = restart(&mut cluster, 1, "web");
    assert!(written(&reply).warnings[0].contains("dunlin rollout resume shop/web"), "{reply:?}");
    cluster.run(Duration::from_secs(20));
    assert_eq!(starts(&cluster), 2);
    order_rollout(&mut cluster, 1, RolloutOrder::Resume);
    cluster.until("both have restarted", 20, |f| starts(f) == 4 && f.is_up("web", 2));
}

fn work(mode: Mode) -> Service {
    let mut service = Service { mode, ..service(1) };
    service.spec.restart.condition = RestartCondition::OnFailure;
    service
}

#[test]
fn restart_reruns_job_and_is_refused_for_cron() {
    let mut cluster = Cluster::new(2);
    let job = || work(Mode::Job(Job { completions: 2, ..Job::default() }));
    let state = |f: &Cluster| query::services(f.hosts[0].node.as_ref().expect("it is up"))[0].state.clone();
    cluster.deploy(0, &[("sum", job())]);
    cluster.until("both slots are running", 5, |f| starts(f) == 2);
    exit_all(&mut cluster, Exit::Code(0));
    cluster.until("it is complete", 5, |f| state(f) == "complete");
    written(&restart(&mut cluster, 1, "sum"));
    cluster.until("both slots are running again", 10, |f| starts(f) == 4);
    exit_all(&mut cluster, Exit::Code(0));
    cluster.until("it is complete again", 5, |f| state(f) == "complete");
    written(&cluster.deploy(1, &[("sum", job())]));
    cluster.run(Duration::from_secs(10));
    assert_eq!((starts(&cluster), state(&cluster).as_str()), (4, "complete"), "{}", cluster.describe());
    let calendar = parse("0 0 1 1 *").expect("a calendar");
    cluster.deploy(0, &[("sum", work(Mode::Cron(Cron::of(calendar, Job::default()))))]);
    let (kind, text) = refused(&restart(&mut cluster, 0, "sum"));
    assert!(kind == RejectionKind::BadRequest && text.contains("runs on a schedule"), "{text}");
    assert_eq!(refused(&restart(&mut cluster, 0, "none")).0, RejectionKind::NotFound);
}

#[test]
fn restart_includes_dependents_bound_to_a_revision() {
    let mut cluster = Cluster::new(1);
    let after = |name: &str, revision| {
        let after = vec![Dependency { service: key(name).service, until: StartCondition::Started, revision }];
        let mut service = service(1);
        service.spec.depends_on = after;
        service
    };
    let bound = Some(RevisionId(1));
    let api = after("db", bound);
    let web = after("api", bound);
    let log = after("db", None);
    written(&cluster.deploy(0, &[("db", service(1)), ("api", api), ("web", web), ("log", log)]));
    let node = cluster.hosts[0].node.as_ref().expect("it is up");
    let all = |name: &str| query::with_followers(node, [key(name)].into());
    assert_eq!(all("db"), ["api", "db", "web"].map(key).into());
    assert_eq!(all("web"), [key("web")].into());
}

#[test]
fn restart_conflicts_with_concurrent_deploy_but_not_with_concurrent_restart() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", service(1))]);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    let partition = |cluster: &mut Cluster| {
        cluster.cut.insert((0, 1));
        cluster.run(Duration::from_secs(1));
    };
    let heal = |cluster: &mut Cluster| {
        cluster.cut.clear();
        cluster.until("both hold the same", 60, |f| {
            let root = |n: usize| f.hosts[n].node.as_ref().map(|node| node.gossip().state().sync_root());
            root(0) == root(1)
        });
        let conflicts = query::conflicts(cluster.hosts[0].node.as_ref().expect("it is up"));
        conflicts.into_iter().find(|row| row.what == "shop/web")
    };
    partition(&mut cluster);
    written(&restart(&mut cluster, 0, "web"));
    written(&restart(&mut cluster, 1, "web"));
    assert_eq!(heal(&mut cluster), None);
    partition(&mut cluster);
    written(&restart(&mut cluster, 0, "web"));
    written(&cluster.deploy(1, &[("web", service(2))]));
    let versions = heal(&mut cluster).expect("the restart lost").versions;
    let lost = versions[1].difference.iter().find(|field| field.field == "started anew").expect("it says so");
    assert!(lost.here > lost.in_force && lost.here.as_ref().is_some_and(|at| at.ends_with('Z')), "{lost:?}");
}
