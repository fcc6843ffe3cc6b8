//! Replicas that start anew because somebody asked for it.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_core::contract::{Ack, Exit, ProblemKind, Reply, Request, RolloutOrder};
use dunlin_core::jobs::cron::parse;
use dunlin_core::query::{self, RolloutRow, ask};
use dunlin_gossip::model::{
    Canary, Cron, Dependency, FailureAction, Job, Mode, Promotion, RestartCondition, RevisionId, RolloutPolicy,
    Service, Until, UpdatePolicy,
};

use super::flock::{Flock, key, service, stack};
use super::{refused, written};

const TIMEOUT: Duration = Duration::from_secs(5);

fn restart(flock: &mut Flock, n: usize, name: &str) -> Reply {
    let request = Request::Restart { services: [key(name)].into(), ack: Ack::Default, timeout: TIMEOUT };
    let id = flock.request(n, request);
    flock.reply(id)
}

fn say(flock: &mut Flock, n: usize, order: RolloutOrder) {
    let id = flock.request(n, Request::Rollout { service: key("web"), order, ack: Ack::Default, timeout: TIMEOUT });
    written(&flock.reply(id));
}

fn version(replicas: u32, version: &str) -> Service {
    let mut service = service(replicas);
    service.spec.environment.insert("VERSION".into(), version.into());
    service
}

/// How many replicas run this version.
fn at(flock: &Flock, version: &str) -> usize {
    let all = flock.hosts.iter().flat_map(|host| host.running.values());
    all.filter(|spec| spec.environment["VERSION"] == version).count()
}

/// One replica at this version ends badly.
fn fail(flock: &mut Flock, version: &str) {
    let new = flock.hosts.iter().enumerate().find_map(|(n, host)| {
        let found = host.running.iter().find(|(_, spec)| spec.environment["VERSION"] == version);
        found.map(|(alloc, _)| (n, *alloc))
    });
    let (n, alloc) = new.expect("it runs");
    flock.exit(n, alloc, Exit::Code(3));
}

/// How many replicas have been started.
fn starts(flock: &Flock) -> usize {
    flock.hosts.iter().map(|host| host.starts.len()).sum()
}

fn row(flock: &Flock, n: usize) -> RolloutRow {
    query::rollouts(flock.hosts[n].node.as_ref().expect("it is up")).remove(0)
}

/// When `web` was last started anew, as a node holds it.
fn anew(flock: &Flock, n: usize) -> u64 {
    let view = flock.hosts[n].node.as_ref().expect("it is up").view();
    view.services()[&key("web")].service.spec.restarted_ms
}

#[test]
fn one_after_the_other_starts_anew_and_the_same_file_again_starts_none() {
    let mut flock = Flock::new(3);
    let all = [("web", service(3)), ("db", service(1))];
    flock.deploy(0, &all);
    flock.until("all are up", 5, |f| f.is_up("web", 3) && f.is_up("db", 1));
    let placed = flock.placed("web");
    written(&restart(&mut flock, 1, "web"));
    for started in 5..=7 {
        flock.until("the next one has started anew", 10, |f| {
            assert!(f.placed("web").len() >= 2, "one at a time");
            starts(f) == started
        });
    }
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    assert_eq!(flock.placed("web"), placed, "each stays where it was");
    let wanted: BTreeMap<_, _> = all.iter().map(|(name, service)| (key(name).service, service.clone())).collect();
    let view = flock.hosts[2].node.as_ref().expect("it is up").view();
    let planned = ask::plan(view, &[], &stack(), &wanted, &BTreeMap::new()).expect("it can be deployed");
    assert_eq!((planned.keep, planned.changes.len()), (4, 0), "{planned:?}");
    written(&flock.deploy(2, &all));
    flock.run(Duration::from_secs(20));
    assert_eq!(starts(&flock), 7, "{}", flock.describe());
    // What is changed later keeps the moment, too.
    flock.deploy(0, &[("web", version(3, "2")), ("db", service(1))]);
    flock.until("all are new", 30, |f| starts(f) == 10 && f.is_up("web", 3));
}

/// Each comes before the one before it is on disk.
#[test]
fn orders_of_the_same_moment_all_count() {
    let mut flock = Flock::new(1);
    flock.deploy(0, &[("web", service(1))]);
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    let order = || Request::Restart { services: [key("web")].into(), ack: Ack::Default, timeout: TIMEOUT };
    let (at, orders) = (flock.wall().0, [order(), order()].map(|order| flock.request(0, order)));
    written(&flock.deploy(0, &[("web", service(1))]));
    for order in orders {
        written(&flock.reply(order));
    }
    assert!(anew(&flock, 0) > at, "the second one is a later one");
    flock.until("it has started anew", 10, |f| starts(f) >= 2 && f.is_up("web", 1));
}

#[test]
fn what_went_back_starts_anew_as_it_runs_and_not_as_it_failed() {
    let mut flock = Flock::new(3);
    let update = UpdatePolicy { on_failure: FailureAction::Rollback, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    flock.deploy_so(0, &[("web", version(3, "1"))], policy);
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    flock.deploy_so(0, &[("web", version(3, "2"))], policy);
    flock.until("the first is new", 10, |f| at(f, "2") == 1);
    fail(&mut flock, "2");
    flock.until("all went back", 30, |f| row(f, 1).state == "rolled-back" && f.is_up("web", 3));
    flock.hosts.iter_mut().for_each(|host| host.starts.clear());
    let reply = restart(&mut flock, 1, "web");
    assert!(written(&reply).warnings[0].contains("went back from a version that failed"), "{reply:?}");
    flock.until("three have started anew", 30, |f| starts(f) == 3 && f.is_up("web", 3));
    written(&flock.deploy_so(2, &[("web", version(3, "1"))], policy));
    flock.run(Duration::from_secs(20));
    assert_eq!((at(&flock, "1"), starts(&flock), row(&flock, 0).state), (3, 3, "done"), "{}", flock.describe());
}

#[test]
fn once_all_has_started_anew_the_way_back_leads_to_no_version_that_failed() {
    let update = UpdatePolicy { on_failure: FailureAction::Rollback, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    // Neither is preferred for its name.
    for (good, bad) in [("1", "2"), ("2", "1")] {
        for next in [None, Some("3")] {
            let mut flock = Flock::new(1);
            let deploy = |flock: &mut Flock, number: &str| {
                written(&flock.deploy_so(0, &[("web", version(1, number))], policy));
                flock.until("it is there", 20, |f| at(f, number) == 1 && f.is_up("web", 1));
            };
            ["0", good, bad].into_iter().for_each(|number| deploy(&mut flock, number));
            fail(&mut flock, bad);
            flock.until("it went back", 30, |f| row(f, 0).state == "rolled-back" && f.is_up("web", 1));
            next.into_iter().for_each(|number| deploy(&mut flock, number));
            let before = starts(&flock);
            written(&restart(&mut flock, 0, "web"));
            flock.until("it has started anew", 20, |f| starts(f) > before && f.is_up("web", 1));
            say(&mut flock, 0, RolloutOrder::Undo { to: None });
            let back = if next.is_some() { good } else { "0" };
            flock.until("the one before is back", 20, |f| at(f, back) == 1 && f.is_up("web", 1));
        }
    }
}

#[test]
fn what_fails_after_a_new_start_half_way_goes_back_to_the_version_before() {
    let mut flock = Flock::new(3);
    let on_failure = FailureAction::Rollback;
    let update = UpdatePolicy { on_failure, delay: Duration::from_secs(30), ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    flock.deploy_so(0, &[("web", version(3, "1"))], policy);
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    flock.deploy_so(0, &[("web", version(3, "2"))], policy);
    flock.until("the first is new", 10, |f| at(f, "2") == 1 && f.is_up("web", 3));
    written(&restart(&mut flock, 1, "web"));
    flock.until("it has started anew", 10, |f| starts(f) == 5 && f.is_up("web", 3));
    fail(&mut flock, "2");
    flock.until("all are as they were", 60, |f| at(f, "1") == 3 && f.is_up("web", 3));
}

#[test]
fn who_starts_it_anew_each_night_can_still_go_back_to_the_version_before() {
    let mut flock = Flock::new(1);
    for number in ["1", "2"] {
        flock.deploy(0, &[("web", version(1, number))]);
        flock.until("it is there", 20, |f| at(f, number) == 1 && f.is_up("web", 1));
    }
    // More often than revisions are kept.
    for night in 3..15 {
        written(&restart(&mut flock, 0, "web"));
        flock.until("it has started anew", 20, |f| starts(f) == night && f.is_up("web", 1));
    }
    assert!(row(&flock, 0).revisions.len() <= 4, "{:?}", row(&flock, 0).revisions);
    say(&mut flock, 0, RolloutOrder::Undo { to: None });
    flock.until("the first version is back", 20, |f| at(f, "1") == 1 && f.is_up("web", 1));
}

#[test]
fn canaries_that_have_passed_are_not_waited_for_again_and_others_are() {
    let mut flock = Flock::new(3);
    let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
    let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
    flock.deploy_so(0, &[("web", version(3, "1"))], policy);
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    written(&restart(&mut flock, 1, "web"));
    flock.until("all have started anew", 30, |f| starts(f) == 6 && f.is_up("web", 3));
    flock.deploy_so(0, &[("web", version(3, "2"))], policy);
    flock.until("the canary is up", 10, |f| at(f, "2") == 1 && f.is_up("web", 3));
    let reply = restart(&mut flock, 2, "web");
    assert!(written(&reply).warnings[0].contains("the canaries of shop/web"), "{reply:?}");
    flock.run(Duration::from_secs(30));
    assert_eq!((at(&flock, "1"), at(&flock, "2"), starts(&flock)), (2, 1, 8), "{}", flock.describe());
    say(&mut flock, 0, RolloutOrder::Promote);
    flock.until("all follow", 20, |f| at(f, "2") == 3 && f.is_up("web", 3));
}

#[test]
fn while_rollouts_are_paused_nothing_starts_anew() {
    let mut flock = Flock::new(2);
    flock.deploy(0, &[("web", service(2))]);
    flock.until("both are up", 5, |f| f.is_up("web", 2));
    say(&mut flock, 0, RolloutOrder::Pause);
    let reply = restart(&mut flock, 1, "web");
    assert!(written(&reply).warnings[0].contains("dunlin rollout resume shop/web"), "{reply:?}");
    flock.run(Duration::from_secs(20));
    assert_eq!(starts(&flock), 2);
    say(&mut flock, 1, RolloutOrder::Resume);
    flock.until("both have started anew", 20, |f| starts(f) == 4 && f.is_up("web", 2));
}

fn work(mode: Mode) -> Service {
    let mut service = Service { mode, ..service(1) };
    service.spec.restart.condition = RestartCondition::OnFailure;
    service
}

/// Ends everything that runs.
fn finish(flock: &mut Flock) {
    for n in 0..flock.hosts.len() {
        let all: Vec<_> = flock.hosts[n].running.keys().copied().collect();
        all.into_iter().for_each(|alloc| flock.exit(n, alloc, Exit::Code(0)));
    }
}

#[test]
fn a_job_is_run_once_more_and_a_schedule_is_left_alone() {
    let mut flock = Flock::new(2);
    let job = || work(Mode::Job(Job { completions: 2, ..Job::default() }));
    let state = |f: &Flock| query::services(f.hosts[0].node.as_ref().expect("it is up"))[0].state;
    flock.deploy(0, &[("sum", job())]);
    flock.until("both slots are under way", 5, |f| starts(f) == 2);
    finish(&mut flock);
    flock.until("it is complete", 5, |f| state(f) == "complete");
    written(&restart(&mut flock, 1, "sum"));
    flock.until("both slots are under way again", 10, |f| starts(f) == 4);
    finish(&mut flock);
    flock.until("it is complete again", 5, |f| state(f) == "complete");
    written(&flock.deploy(1, &[("sum", job())]));
    flock.run(Duration::from_secs(10));
    assert_eq!((starts(&flock), state(&flock)), (4, "complete"), "{}", flock.describe());
    let calendar = parse("0 0 1 1 *").expect("a calendar");
    flock.deploy(0, &[("sum", work(Mode::Cron(Cron::of(calendar, Job::default()))))]);
    let (kind, text) = refused(&restart(&mut flock, 0, "sum"));
    assert!(kind == ProblemKind::BadRequest && text.contains("by their schedule"), "{text}");
    assert_eq!(refused(&restart(&mut flock, 0, "none")).0, ProblemKind::NotFound);
}

#[test]
fn who_is_to_begin_anew_with_another_does_so() {
    let mut flock = Flock::new(1);
    let after = |name: &str, revision| {
        let after = vec![Dependency { service: key(name).service, until: Until::Started, revision }];
        let mut service = service(1);
        service.spec.depends_on = after;
        service
    };
    let bound = Some(RevisionId(1));
    let (api, web, log) = (after("db", bound), after("api", bound), after("db", None));
    written(&flock.deploy(0, &[("db", service(1)), ("api", api), ("web", web), ("log", log)]));
    let node = flock.hosts[0].node.as_ref().expect("it is up");
    let all = |name: &str| query::with_followers(node, [key(name)].into());
    assert_eq!(all("db"), ["api", "db", "web"].map(key).into());
    assert_eq!(all("web"), [key("web")].into());
}

#[test]
fn an_order_that_lost_is_shown_and_one_that_another_fulfils_is_not() {
    let mut flock = Flock::new(2);
    flock.deploy(0, &[("web", service(1))]);
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    let part = |flock: &mut Flock| {
        flock.cut.insert((0, 1));
        flock.run(Duration::from_secs(1));
    };
    let heal = |flock: &mut Flock| {
        flock.cut.clear();
        flock.until("both hold the same", 60, |f| {
            let root = |n: usize| f.hosts[n].node.as_ref().map(|node| node.gossip().state().sync_root());
            root(0) == root(1)
        });
        let conflicts = query::conflicts(flock.hosts[0].node.as_ref().expect("it is up"));
        conflicts.into_iter().find(|row| row.what == "shop/web")
    };
    part(&mut flock);
    written(&restart(&mut flock, 0, "web"));
    written(&restart(&mut flock, 1, "web"));
    assert_eq!(heal(&mut flock), None);
    part(&mut flock);
    written(&restart(&mut flock, 0, "web"));
    written(&flock.deploy(1, &[("web", service(2))]));
    let versions = heal(&mut flock).expect("the order is not in force").versions;
    let lost = versions[1].difference.iter().find(|field| field.field == "started anew").expect("it says so");
    assert!(lost.here > lost.in_force && lost.here.as_ref().is_some_and(|at| at.ends_with('Z')), "{lost:?}");
}
