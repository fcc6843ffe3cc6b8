//! From one revision to the next, step by step.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_core::contract::{Ack, Exit, Input, OrderEdit, ProblemKind, Reply, Request, RequestId, RolloutOrder};
use dunlin_core::query::{self, RolloutRow, ask};
use dunlin_gossip::contract::GossipInput;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, Generation};
use dunlin_gossip::model::{
    AllocId, Canary, FailureAction, HealthCheck, Mode, Probe, Promotion, RestartCondition, RolloutPolicy, Service,
    ServiceKey, Slot, Taint, UpdateOrder, UpdatePolicy,
};
use dunlin_gossip::wire::{Record, RecordId, Stamp, codec};

use super::flock::{Flock, entry, id, key, service};
use super::{order, refused, written};

fn version(replicas: u32, version: &str) -> Service {
    let mut service = service(replicas);
    service.spec.environment.insert("VERSION".into(), version.into());
    service
}

fn say(flock: &mut Flock, n: usize, order: RolloutOrder) -> Reply {
    let timeout = Duration::from_secs(5);
    let id = flock.request(n, Request::Rollout { service: key("web"), order, ack: Ack::Default, timeout });
    flock.reply(id)
}

fn scale(flock: &mut Flock, n: usize, replicas: u32) {
    let (ack, timeout) = (Ack::Default, Duration::from_secs(5));
    let id = flock.request(n, Request::Scale { service: key("web"), replicas, ack, timeout });
    written(&flock.reply(id));
}

fn is_idle(flock: &Flock) -> bool {
    flock.hosts.iter().all(|host| host.running.is_empty())
}

fn row(flock: &Flock, n: usize) -> RolloutRow {
    query::rollouts(flock.hosts[n].node.as_ref().expect("it is up")).remove(0)
}

/// How many replicas run this version.
fn at(flock: &Flock, version: &str) -> usize {
    let all = flock.hosts.iter().flat_map(|host| host.running.values());
    all.filter(|spec| spec.environment.get("VERSION").is_some_and(|v| v == version)).count()
}

/// How many run on only for those who still have their addresses.
fn going(flock: &Flock) -> usize {
    let own = |n: usize| flock.ps(n).into_iter().filter(move |row| row.node == format!("n{n}"));
    (0..flock.hosts.len()).flat_map(own).filter(|row| row.phase == "stopping").count()
}

fn update(update: UpdatePolicy) -> RolloutPolicy {
    RolloutPolicy { update, ..RolloutPolicy::default() }
}

/// Whoever is asked so may take long to be ready.
fn patient() -> HealthCheck {
    HealthCheck {
        probe: Probe::Tcp { port: "http".to_string() },
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        retries: 3,
        start_period: Duration::from_secs(200),
    }
}

/// Where version 2 of a slot runs.
fn new_one(flock: &Flock, slot: Slot) -> Option<(usize, AllocId)> {
    flock.hosts.iter().enumerate().find_map(|(n, host)| {
        let mut all = host.running.iter();
        let found = all.find(|(_, spec)| spec.environment["VERSION"] == "2" && spec.replica.slot == slot);
        found.map(|(alloc, _)| (n, *alloc))
    })
}

fn fail(flock: &mut Flock, slot: Slot) {
    let (n, alloc) = new_one(flock, slot).expect("it runs");
    flock.exit(n, alloc, Exit::Code(3));
}

#[test]
fn a_new_version_that_starts_first_is_there_before_the_old_one_goes() {
    let mut flock = Flock::new(3);
    let policy = update(UpdatePolicy { order: UpdateOrder::StartFirst, parallelism: 2, ..UpdatePolicy::default() });
    flock.deploy_so(0, &[("web", version(4, "1"))], policy);
    flock.until("four are up", 5, |f| at(f, "1") == 4 && f.is_up("web", 4));
    flock.deploy_so(1, &[("web", version(4, "2"))], policy);
    let mut least = usize::MAX;
    let mut most = 0;
    for _ in 0..2_000 {
        flock.run(Duration::from_millis(5));
        least = least.min(at(&flock, "1") + at(&flock, "2"));
        most = most.max(at(&flock, "1") + at(&flock, "2") - going(&flock));
    }
    assert_eq!((least, at(&flock, "1"), at(&flock, "2")), (4, 0, 4), "{}", flock.describe());
    assert!((5..=6).contains(&most), "two at a time, not {most}");
    assert_eq!(row(&flock, 2).state, "done");
}

#[test]
fn a_new_one_says_that_it_waits_for_the_end_of_the_old_one() {
    let mut flock = Flock::new(2);
    written(&flock.deploy(0, &[("web", version(1, "1"))]));
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    written(&flock.deploy(0, &[("web", version(1, "2"))]));
    flock.until("the new one waits", 5, |f| {
        f.ps(1).iter().any(|row| row.phase == "pending" && row.detail == "begins once the old one has ended")
    });
}

#[test]
fn the_old_one_s_output_is_meant_until_the_new_one_has_begun() {
    let mut flock = Flock::new(2);
    written(&flock.deploy(0, &[("web", version(1, "1"))]));
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    flock.hosts.iter_mut().for_each(|host| host.stubborn = true);
    written(&flock.deploy(0, &[("web", version(1, "2"))]));
    let meant = |flock: &Flock, follow: bool| {
        let node = flock.hosts[1].node.as_ref().expect("it is up");
        let (_, alloc) = query::logs_of(node, "web.1", follow).expect("it is known");
        flock.ps(1).into_iter().find(|row| row.id == alloc.to_string()).map(|row| row.phase)
    };
    flock.until("the old one ends, and the new one is followed", 20, |f| {
        (meant(f, false), meant(f, true)) == (Some("stopping"), Some("pending"))
    });
    flock.hosts.iter_mut().for_each(|host| host.stubborn = false);
    flock.until("the new one runs", 60, |f| at(f, "2") == 1 && meant(f, false) == meant(f, true));
}

#[test]
fn who_cannot_read_the_new_version_keeps_the_old_one_and_holds_nobody_up() {
    let mut flock = Flock::new(3);
    let policy = update(UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() });
    flock.deploy_so(0, &[("web", version(3, "1"))], policy);
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    let first = flock.placed("web")[0].1;
    let other = (first + 1) % 3;
    flock.kill_agent(first);
    flock.deploy_so(other, &[("web", version(3, "2"))], policy);
    let state = flock.hosts[other].node.as_ref().expect("it is up").gossip().state();
    let record = state.value(&RecordId::service(&key("web"))).expect("it was deployed").hash();
    flock.hosts[first].skip.insert(record);
    flock.boot(first);
    flock.until("all have a new one", 60, |f| at(f, "2") == 3);
    flock.run(Duration::from_secs(30));
    assert_eq!((at(&flock, "1"), at(&flock, "2")), (1, 3), "{}", flock.describe());
}

#[test]
fn what_comes_after_a_version_that_never_began_waits_for_the_one_before_too() {
    let mut flock = Flock::new(1);
    flock.deploy(0, &[("web", version(1, "1"))]);
    flock.until("it is up", 5, |f| at(f, "1") == 1 && f.is_up("web", 1));
    for number in ["2", "3"] {
        flock.deploy(0, &[("web", version(1, number))]);
        flock.run(Duration::from_millis(200));
    }
    assert_eq!(["1", "2", "3"].map(|number| at(&flock, number)), [1, 0, 0], "{}", flock.describe());
    flock.until("the last one is up", 20, |f| at(f, "3") == 1 && f.is_up("web", 1));
    assert_eq!(flock.hosts[0].starts.len(), 2, "the second never began");
}

#[test]
fn who_starts_first_and_has_no_room_for_it_says_so() {
    let mut flock = Flock::new(2);
    let policy = update(UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() });
    let fixed = |number| {
        let mut service = version(2, number);
        service.spec.ports[0].published = Some(80);
        service
    };
    flock.deploy_so(0, &[("web", fixed("1"))], policy);
    flock.until("both hosts have their port", 5, |f| f.is_up("web", 2));
    flock.run(Duration::from_secs(5));
    let told = "nearest miss: 2 nodes: port 80 is taken";
    let warnings = written(&flock.deploy_so(1, &[("web", fixed("2"))], policy)).warnings.join("\n");
    assert!(warnings.contains(told), "{warnings}");
    flock.run(Duration::from_secs(10));
    assert_eq!((at(&flock, "1"), at(&flock, "2")), (2, 0), "what runs goes on");
    let row = row(&flock, 0);
    let why =
        "shop/web.1 has no room beside the old one: 2 nodes: port 80 is taken; make room, or let the old one stop";
    assert!(row.state == "updating" && row.detail.starts_with(why), "{row:?}");
    let services = query::services(flock.hosts[1].node.as_ref().expect("it is up"));
    assert!(services[0].waiting[0].contains("port 80 is taken"), "{services:?}");
    flock.deploy(0, &[("web", fixed("2"))]);
    flock.until("all are new", 30, |f| at(f, "2") == 2 && f.is_up("web", 2));
}

#[test]
fn a_node_that_takes_nothing_new_updates_its_own_in_place_and_holds_nobody_up() {
    let taint = Taint::read("hot:no-schedule").expect("a taint");
    for edit in [OrderEdit::Cordon, OrderEdit::Taint { set: vec![taint], remove: Vec::new() }] {
        let mut flock = Flock::new(3);
        let policy = update(UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() });
        let global = |number| Service { mode: Mode::Global, ..version(1, number) };
        flock.deploy_so(0, &[("web", global("1"))], policy);
        flock.until("each node has one", 5, |f| at(f, "1") == 3 && f.is_up("web", 3));
        order(&mut flock, 0, edit);
        flock.deploy_so(1, &[("web", global("2"))], policy);
        flock.until("all are new", 60, |f| at(f, "2") == 3 && f.is_up("web", 3));
    }
}

#[test]
fn who_is_told_to_take_nothing_new_waits_for_what_has_begun_all_the_same() {
    let mut flock = Flock::new(1);
    let policy = update(UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() });
    let global = |number| {
        let mut service = Service { mode: Mode::Global, ..version(1, number) };
        service.spec.health = Some(patient());
        [("web", service)]
    };
    flock.deploy_so(0, &global("1"), policy);
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    flock.hosts[0].unhealthy = true;
    flock.deploy_so(0, &global("2"), policy);
    flock.until("the new one begins", 5, |f| at(f, "2") == 1);
    order(&mut flock, 0, OrderEdit::Cordon);
    flock.run(Duration::from_millis(500));
    assert_eq!((at(&flock, "1"), going(&flock)), (1, 0), "{}", flock.describe());
    flock.hosts[0].unhealthy = false;
    flock.until("the new one took its place", 30, |f| (at(f, "1"), at(f, "2")) == (0, 1) && f.is_up("web", 1));
}

#[test]
fn each_node_of_a_global_service_waits_after_the_one_before() {
    let mut flock = Flock::new(3);
    let policy = update(UpdatePolicy { delay: Duration::from_secs(20), ..UpdatePolicy::default() });
    let global = |number| Service { mode: Mode::Global, ..version(1, number) };
    flock.deploy_so(0, &[("web", global("1"))], policy);
    flock.until("each node has one", 5, |f| at(f, "1") == 3 && f.is_up("web", 3));
    flock.deploy_so(1, &[("web", global("2"))], policy);
    for new in 1..=3 {
        flock.until("one more is new", 30, |f| at(f, "2") == new && f.is_up("web", 3));
        flock.run(Duration::from_secs(10));
        assert_eq!(at(&flock, "2"), new, "{}", flock.describe());
    }
}

#[test]
fn canaries_wait_for_a_word_and_those_who_lose_their_node_stay_what_they_were() {
    let mut flock = Flock::new(4);
    let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
    let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
    flock.deploy_so(0, &[("web", version(6, "1"))], policy);
    flock.until("six are up", 5, |f| f.is_up("web", 6));
    flock.deploy_so(1, &[("web", version(6, "2"))], policy);
    flock.until("the canary is up", 10, |f| at(f, "2") == 1 && f.is_up("web", 6));
    let lost = (0..4).find(|n| flock.hosts[*n].running.values().all(|s| s.environment["VERSION"] == "1"));
    let lost = lost.filter(|n| *n != 1).unwrap_or(3);
    flock.kill(lost);
    flock.until("what was lost is up again", 15, |f| f.is_up("web", 6));
    flock.run(Duration::from_secs(20));
    assert_eq!((at(&flock, "1"), at(&flock, "2")), (5, 1), "{}", flock.describe());
    let asked = (0..4).find(|n| *n != lost && *n != 1).expect("another");
    assert_eq!(row(&flock, asked).state, "canary");
    written(&say(&mut flock, asked, RolloutOrder::Promote));
    flock.until("all follow", 20, |f| at(f, "2") == 6 && row(f, asked).state == "done");
    let (kind, text) = refused(&say(&mut flock, asked, RolloutOrder::Promote));
    assert_eq!((kind, text.contains("no canaries wait")), (ProblemKind::BadRequest, true), "{text}");
}

#[test]
fn who_loses_its_node_stays_what_it_was_without_a_policy_too() {
    let mut flock = Flock::new(4);
    let of = |number| {
        let mut service = version(5, number);
        // A host has room for two.
        service.spec.reservation.cpu_milli = 400;
        service
    };
    flock.deploy(0, &[("web", of("1"))]);
    flock.until("five are up", 5, |f| f.is_up("web", 5));
    // The next version is never ready.
    let mut next = of("2");
    next.spec.health = Some(patient());
    flock.hosts.iter_mut().for_each(|host| host.unhealthy = true);
    flock.deploy(0, &[("web", next)]);
    flock.until("the first slot has changed", 10, |f| (at(f, "1"), at(f, "2")) == (4, 1));
    let changed = new_one(&flock, Slot::Number(1)).map(|(n, _)| n);
    let lost = (0..4).find(|n| Some(*n) != changed && !flock.hosts[*n].running.is_empty());
    flock.kill(lost.expect("one host has no room for all"));
    flock.until("what was lost runs again", 30, |f| at(f, "1") + at(f, "2") == 5);
    flock.run(Duration::from_secs(20));
    assert_eq!((at(&flock, "1"), at(&flock, "2")), (4, 1), "{}", flock.describe());
}

#[test]
fn who_cannot_start_an_old_version_leaves_it_to_another() {
    // One of the two that are left claims it first: each finds the port taken once.
    let tries = [(1, 2), (2, 1)].map(|(busy, heir)| {
        let mut flock = Flock::new(3);
        let mut old = version(2, "1");
        old.spec.ports[0].published = Some(8080);
        flock.deploy(0, &[("web", old)]);
        flock.until("both are up", 5, |f| f.is_up("web", 2));
        // The next version is never ready, so that the second slot has no turn.
        let mut next = version(2, "2");
        next.spec.health = Some(patient());
        flock.hosts.iter_mut().for_each(|host| host.unhealthy = true);
        flock.deploy(0, &[("web", next)]);
        flock.until("the first slot has changed", 10, |f| (at(f, "1"), at(f, "2")) == (1, 1));
        let lost = flock.placed("web")[1].1;
        let (busy, heir) = ((lost + busy) % 3, (lost + heir) % 3);
        flock.hosts[busy].busy_ports.insert(8080);
        flock.hosts[busy].starts.clear();
        flock.kill(lost);
        flock.until("the other one runs it", 15, |f| f.placed("web").contains(&("2".to_string(), heir)));
        flock.run(Duration::from_secs(20));
        assert_eq!((at(&flock, "1"), at(&flock, "2")), (1, 1), "{}", flock.describe());
        flock.hosts[busy].starts.len()
    });
    assert_eq!(tries.iter().max(), Some(&1), "who refuses does not try again: {tries:?}");
}

#[test]
fn who_waits_at_an_old_version_is_told_why_that_one_does_not_start() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", version(3, "1"))]);
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    // The next version is never ready, so that the last slot has no turn.
    let mut next = version(3, "2");
    next.spec.health = Some(patient());
    flock.hosts.iter_mut().for_each(|host| host.unhealthy = true);
    flock.deploy(0, &[("web", next)]);
    flock.until("the first slot has changed", 10, |f| (at(f, "1"), at(f, "2")) == (2, 1));
    let lost = flock.placed("web")[2].1;
    let other = (lost + 1) % 3;
    flock.hosts.iter_mut().for_each(|host| host.broken = true);
    flock.kill(lost);
    let waiting = |f: &Flock| f.ps(other).into_iter().find(|row| row.replica == "shop/web.3" && row.phase == "waiting");
    let words = "did not start: no such program";
    flock.until("both others have tried it", 60, |f| waiting(f).is_some_and(|row| row.detail.contains(words)));
    let node = flock.hosts[other].node.as_ref().expect("it is up");
    let services = query::services(node);
    assert!(services[0].waiting.join("; ").contains(words), "{services:?}");
    let explained = ask::explain(node.view(), "web.3").expect("it waits");
    let refused = explained.nodes.iter().filter_map(|row| row.refused.as_ref()).filter(|why| why.contains(words));
    assert_eq!(refused.count(), 2, "{explained:?}");
    let begins_at = waiting(&flock).expect("it still does").revision;
    assert!(begins_at == explained.revision && begins_at != services[0].revision, "{explained:?}");
}

#[test]
fn what_fits_nowhere_begins_at_a_smaller_version_once_its_turn_has_come() {
    let mut flock = Flock::new(3);
    let of = |number, cpu_milli| {
        let mut service = version(3, number);
        service.spec.reservation.cpu_milli = cpu_milli;
        service
    };
    flock.deploy(0, &[("web", of("1", 700))]);
    flock.until("each host has one", 5, |f| f.is_up("web", 3));
    let placed = flock.placed("web");
    let (second, third) = (placed[1].1, placed[2].1);
    flock.kill(third);
    flock.run(Duration::from_secs(20));
    // The second one is ready long after its host had more room.
    flock.hosts[second].unhealthy = true;
    let mut next = of("2", 400);
    next.spec.health = Some(patient());
    flock.deploy(second, &[("web", next)]);
    flock.until("the second has changed", 20, |f| at(f, "2") == 2);
    flock.run(Duration::from_secs(10));
    assert_eq!(at(&flock, "2"), 2, "{}", flock.describe());
    flock.hosts[second].unhealthy = false;
    flock.until("the third runs beside another", 10, |f| f.is_up("web", 3));
}

#[test]
fn what_canaries_alone_have_run_is_nothing_to_go_back_to() {
    let mut flock = Flock::new(4);
    let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
    let back = UpdatePolicy { on_failure: FailureAction::Rollback, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { canary, ..update(back) };
    flock.deploy_so(0, &[("web", version(6, "1"))], policy);
    flock.until("six are up", 5, |f| f.is_up("web", 6));
    for next in ["odd", "2"] {
        flock.deploy_so(1, &[("web", version(6, next))], policy);
        flock.until("its canary runs", 15, |f| (at(f, "1"), at(f, next)) == (5, 1));
    }
    fail(&mut flock, Slot::Number(1));
    flock.run(Duration::from_secs(50));
    assert_eq!((at(&flock, "1"), at(&flock, "odd"), at(&flock, "2")), (6, 0, 0), "{}", flock.describe());
}

/// Two of four are at version 2; the others follow by their health after a minute.
fn with_canaries(on_failure: FailureAction) -> Flock {
    let mut flock = Flock::new(4);
    let canary = Some(Canary { count: 2, promotion: Promotion::ByHealth(Duration::from_secs(60)) });
    // Of the others half may fail.
    let half = UpdatePolicy { on_failure, max_failure_ppm: 500_000, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { canary, ..update(half) };
    flock.deploy_so(0, &[("web", version(4, "1"))], policy);
    flock.until("four are up", 5, |f| f.is_up("web", 4));
    flock.deploy_so(1, &[("web", version(4, "2"))], policy);
    flock.until("the canaries are up", 15, |f| at(f, "2") == 2 && f.is_up("web", 4));
    flock
}

#[test]
fn others_follow_once_all_canaries_were_ready_for_so_long_on_end() {
    // The second one is well, or dies again and again.
    for deaths in [0, 3] {
        let mut flock = with_canaries(FailureAction::Retry);
        for _ in 0..deaths {
            flock.run(Duration::from_secs(40));
            fail(&mut flock, Slot::Number(2));
        }
        flock.run(Duration::from_secs(50));
        assert_eq!((at(&flock, "1"), at(&flock, "2")), (2, 2), "{deaths} deaths: {}", flock.describe());
        flock.until("the others follow", 25, |f| at(f, "2") == 4 && f.is_up("web", 4));
    }
}

#[test]
fn a_canary_that_fails_while_others_wait_for_it_has_failed_the_rollout() {
    let outcomes = [(FailureAction::Rollback, 4), (FailureAction::Pause, 2), (FailureAction::Continue, 2)];
    for ((on_failure, old), restarted) in outcomes.iter().flat_map(|outcome| [(*outcome, false), (*outcome, true)]) {
        let mut flock = with_canaries(on_failure);
        flock.run(Duration::from_secs(20));
        if restarted {
            // Its next agent does not know since when it has been ready.
            let (n, _) = new_one(&flock, Slot::Number(2)).expect("it runs");
            flock.kill_agent(n);
            flock.boot(n);
        }
        flock.run(Duration::from_secs(20));
        fail(&mut flock, Slot::Number(2));
        flock.run(Duration::from_secs(50));
        assert_eq!((at(&flock, "1"), at(&flock, "2")), (old, 4 - old), "{on_failure:?}: {}", flock.describe());
        assert_eq!(row(&flock, 3).failures.len(), 1, "{on_failure:?}");
    }
}

#[test]
fn canaries_that_one_has_followed_have_passed_for_everybody() {
    let mut flock = with_canaries(FailureAction::Rollback);
    flock.until("one has followed", 80, |f| at(f, "2") == 3);
    // None of these agents saw for how long the canaries were well.
    (0..4).for_each(|n| flock.kill_agent(n));
    (0..4).for_each(|n| flock.boot(n));
    flock.until("the last one follows", 40, |f| at(f, "2") == 4 && f.is_up("web", 4));
    for _ in 0..2 {
        fail(&mut flock, Slot::Number(1));
        flock.until("it runs again", 15, |f| at(f, "2") == 4);
        flock.run(Duration::from_secs(1));
    }
    flock.run(Duration::from_secs(30));
    assert_eq!((at(&flock, "1"), at(&flock, "2")), (0, 4), "{}", flock.describe());
}

#[test]
fn failures_that_are_borne_hold_nobody_up_and_one_more_decides() {
    let outcomes =
        [(FailureAction::Pause, (2, 2)), (FailureAction::Rollback, (4, 0)), (FailureAction::Continue, (0, 4))];
    let (numbered, own) = ([1, 2].map(Slot::Number), [0, 1].map(|n| Slot::Node(id(n))));
    let modes = [(Mode::Replicated(4), numbered), (Mode::Global, own)];
    for ((mode, slots), (on_failure, left)) in modes.iter().flat_map(|mode| outcomes.map(|outcome| (*mode, outcome))) {
        let mut flock = Flock::new(4);
        let policy = update(UpdatePolicy { on_failure, max_failure_ppm: 250_000, ..UpdatePolicy::default() });
        let of = |number| Service { mode, ..version(4, number) };
        flock.deploy_so(0, &[("web", of("1"))], policy);
        flock.until("four are up", 5, |f| f.is_up("web", 4));
        // None of the next version is ready before two of them have failed.
        let mut next = of("2");
        next.spec.health = Some(patient());
        flock.hosts.iter_mut().for_each(|host| host.unhealthy = true);
        flock.deploy_so(0, &[("web", next)], policy);
        for slot in slots {
            flock.until("its turn has come", 15, |f| new_one(f, slot).is_some());
            fail(&mut flock, slot);
        }
        flock.hosts.iter_mut().for_each(|host| host.unhealthy = false);
        flock.run(Duration::from_secs(40));
        let found = (at(&flock, "1"), at(&flock, "2"));
        assert_eq!(found, left, "{mode:?}, {on_failure:?}: {}", flock.describe());
        if mode != Mode::Global && on_failure != FailureAction::Continue {
            // Of eight two would have been borne.
            scale(&mut flock, 0, 8);
            flock.run(Duration::from_secs(40));
            let found = (at(&flock, "1"), at(&flock, "2"));
            assert_eq!(found, (left.0 + 4, left.1), "{on_failure:?}: {}", flock.describe());
        }
    }
}

#[test]
fn a_pause_holds_until_somebody_resumes() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", version(3, "1"))]);
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    written(&say(&mut flock, 1, RolloutOrder::Pause));
    let view = flock.hosts[1].node.as_ref().expect("it is up").view();
    let wanted = BTreeMap::from([(key("web").service, version(3, "2"))]);
    let planned = ask::plan(view, &[], &key("web").stack, &wanted, &BTreeMap::new()).expect("it can be deployed");
    let reply = flock.deploy(2, &[("web", version(3, "2"))]);
    assert!(written(&reply).warnings[0].contains("rollout resume"), "{reply:?}");
    assert_eq!(planned.warnings, written(&reply).warnings);
    flock.run(Duration::from_secs(20));
    assert_eq!((at(&flock, "1"), at(&flock, "2"), row(&flock, 0).state), (3, 0, "paused"));
    written(&say(&mut flock, 0, RolloutOrder::Resume));
    flock.until("all are new", 20, |f| at(f, "2") == 3 && f.is_up("web", 3));
    assert!(refused(&say(&mut flock, 0, RolloutOrder::Resume)).1.contains("neither paused nor failed"));
}

/// The deploy comes before the pause is on disk.
#[test]
fn a_pause_holds_for_a_deploy_of_the_same_moment() {
    let mut flock = Flock::new(2);
    let policy = update(UpdatePolicy { parallelism: 2, ..UpdatePolicy::default() });
    flock.deploy_so(0, &[("web", version(2, "1"))], policy);
    flock.until("both are up", 5, |f| f.is_up("web", 2));
    let (order, timeout) = (RolloutOrder::Pause, Duration::from_secs(5));
    let pause = flock.request(0, Request::Rollout { service: key("web"), order, ack: Ack::Default, timeout });
    written(&flock.deploy_so(0, &[("web", version(2, "2"))], policy));
    written(&flock.reply(pause));
    flock.run(Duration::from_secs(20));
    assert_eq!((at(&flock, "1"), at(&flock, "2")), (2, 0), "{}", flock.describe());
}

/// Asks for a deploy, and waits for nothing.
fn begin(flock: &mut Flock, wanted: Service, policy: RolloutPolicy) -> RequestId {
    let ServiceKey { stack, service } = key("web");
    let (services, policies) = ([(service.clone(), wanted)].into(), [(service, policy)].into());
    let (waves, ack, timeout) = (None, Ack::Default, Duration::from_secs(5));
    flock.request(0, Request::Deploy { stack, services, policies, waves, options: Default::default(), ack, timeout })
}

/// Who pauses has not heard of the deploy, or does not have it on disk yet.
#[test]
fn a_pause_of_the_moment_of_a_deploy_makes_nobody_new_who_loses_its_node() {
    for by in [0, 1] {
        let mut flock = Flock::new(4);
        flock.deploy(0, &[("web", version(4, "1"))]);
        flock.until("four are up", 5, |f| f.is_up("web", 4));
        let deploy = begin(&mut flock, version(4, "2"), RolloutPolicy::default());
        written(&say(&mut flock, by, RolloutOrder::Pause));
        written(&flock.reply(deploy));
        flock.run(Duration::from_secs(20));
        let new = at(&flock, "2");
        assert!(new <= 1, "the first may have begun before the pause: {}", flock.describe());
        if by == 0 {
            let view = flock.hosts[2].node.as_ref().expect("it is up").view();
            let (_, order) = view.rollout(&key("web")).expect("somebody paused it");
            assert_eq!(order.of, view.services()[&key("web")].revision, "it is about what was asked for last");
        }
        let is_old = |n: &usize| {
            let running = &flock.hosts[*n].running;
            !running.is_empty() && running.values().all(|spec| spec.environment["VERSION"] == "1")
        };
        let lost = (0..4).find(is_old).expect("most are old");
        flock.kill(lost);
        flock.until("what was lost runs again", 30, |f| at(f, "1") + at(f, "2") == 4);
        flock.run(Duration::from_secs(20));
        assert_eq!((at(&flock, "1"), at(&flock, "2")), (4 - new, new), "paused by {by}: {}", flock.describe());
    }
}

/// Who pauses has not heard of the deploy, whichever of the two was written last.
#[test]
fn a_pause_and_a_deploy_of_the_same_moment_both_hold() {
    for last in [0, 1] {
        let mut flock = Flock::new(4);
        let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
        let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
        flock.deploy_so(0, &[("web", version(4, "1"))], policy);
        flock.until("four are up", 5, |f| f.is_up("web", 4));
        flock.hosts[last].ahead = Duration::from_millis(5);
        let deploy = begin(&mut flock, version(4, "2"), policy);
        written(&say(&mut flock, 1, RolloutOrder::Pause));
        written(&flock.reply(deploy));
        flock.run(Duration::from_secs(20));
        assert_eq!(row(&flock, 2).state, "paused", "written last at {last}: {}", flock.describe());
        written(&say(&mut flock, 0, RolloutOrder::Resume));
        flock.run(Duration::from_secs(60));
        assert_eq!((at(&flock, "1"), at(&flock, "2")), (3, 1), "written last at {last}: {}", flock.describe());
    }
}

/// The same file again was written last, so that another one of the same moment is not in force, nor is its way.
#[test]
fn canaries_are_waited_for_though_another_deploy_came_at_the_same_moment() {
    let mut flock = Flock::new(4);
    let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
    let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
    flock.deploy_so(0, &[("web", version(4, "1"))], policy);
    flock.until("four are up", 5, |f| f.is_up("web", 4));
    flock.deploy_so(0, &[("web", version(4, "2"))], policy);
    flock.until("the first has gone over", 20, |f| at(f, "2") == 1 && f.is_up("web", 4));
    flock.hosts[0].ahead = Duration::from_millis(5);
    let again = begin(&mut flock, version(4, "2"), policy);
    written(&flock.deploy_so(1, &[("web", version(4, "3"))], policy));
    written(&flock.reply(again));
    flock.run(Duration::from_secs(40));
    assert_eq!(["1", "2", "3"].map(|number| at(&flock, number)), [3, 1, 0], "{}", flock.describe());
}

/// The word comes before the deploy is on disk.
#[test]
fn canaries_can_be_promoted_in_the_moment_of_their_deploy() {
    let mut flock = Flock::new(2);
    let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
    let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
    flock.deploy_so(0, &[("web", version(3, "1"))], policy);
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    let deploy = begin(&mut flock, version(3, "2"), policy);
    written(&say(&mut flock, 0, RolloutOrder::Promote));
    written(&flock.reply(deploy));
    flock.until("all follow", 30, |f| at(f, "2") == 3 && f.is_up("web", 3));
}

#[test]
fn the_way_back_leads_to_any_kept_revision() {
    let mut flock = Flock::new(3);
    for number in ["1", "2", "3"] {
        flock.deploy(0, &[("web", version(2, number))]);
        flock.until("it is there", 20, |f| at(f, number) == 2 && f.is_up("web", 2));
    }
    let revisions = row(&flock, 2).revisions;
    assert_eq!(revisions.iter().map(|r| r.state).collect::<Vec<_>>(), ["in-force", "kept", "kept"]);
    let first = dunlin_gossip::model::RevisionId::parse(&revisions[2].revision);
    written(&say(&mut flock, 1, RolloutOrder::Undo { to: first }));
    flock.until("the first is back", 20, |f| at(f, "1") == 2 && f.is_up("web", 2));
    assert_eq!(row(&flock, 0).revision, revisions[2].revision, "it is the same revision again");
    written(&say(&mut flock, 2, RolloutOrder::Undo { to: None }));
    flock.until("the third is back", 20, |f| at(f, "3") == 2 && f.is_up("web", 2));
    let unknown = dunlin_gossip::model::RevisionId(5);
    assert!(refused(&say(&mut flock, 2, RolloutOrder::Undo { to: Some(unknown) })).1.contains("is not kept"));
}

/// The way back is asked for before the scaling is on disk.
#[test]
fn a_way_back_leads_to_as_many_as_were_asked_for_at_the_same_moment() {
    let mut flock = Flock::new(2);
    for number in ["1", "2"] {
        flock.deploy(0, &[("web", version(1, number))]);
        flock.until("it is there", 20, |f| at(f, number) == 1 && f.is_up("web", 1));
    }
    let (ack, timeout) = (Ack::Default, Duration::from_secs(5));
    let scaling = flock.request(0, Request::Scale { service: key("web"), replicas: 4, ack, timeout });
    written(&say(&mut flock, 0, RolloutOrder::Undo { to: None }));
    written(&flock.reply(scaling));
    flock.until("four are at the first version", 30, |f| at(f, "1") == 4 && f.is_up("web", 4));
}

/// The way back is asked for before the deploy is on disk.
#[test]
fn a_way_back_undoes_a_deploy_of_the_same_moment_alone_and_keeps_it() {
    let mut flock = Flock::new(2);
    for number in ["1", "2"] {
        flock.deploy(0, &[("web", version(1, number))]);
        flock.until("it is there", 20, |f| at(f, number) == 1 && f.is_up("web", 1));
    }
    let ServiceKey { stack, service } = key("web");
    let services = [(service, version(1, "3"))].into();
    let (policies, waves, ack, timeout) = (BTreeMap::new(), None, Ack::Default, Duration::from_secs(5));
    let deploy = flock
        .request(0, Request::Deploy { stack, services, policies, waves, options: Default::default(), ack, timeout });
    written(&say(&mut flock, 0, RolloutOrder::Undo { to: None }));
    written(&flock.reply(deploy));
    flock.run(Duration::from_secs(20));
    assert_eq!(["1", "2", "3"].map(|number| at(&flock, number)), [0, 1, 0], "{}", flock.describe());
    written(&say(&mut flock, 0, RolloutOrder::Undo { to: None }));
    flock.until("the third is there after all", 30, |f| at(f, "3") == 1 && f.is_up("web", 1));
}

#[test]
fn a_failure_pauses_and_a_new_attempt_may_succeed() {
    let mut flock = Flock::new(3);
    let policy = update(UpdatePolicy { on_failure: FailureAction::Pause, ..UpdatePolicy::default() });
    flock.deploy_so(0, &[("web", version(3, "1"))], policy);
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    assert_eq!(row(&flock, 0).monitor_ms, 0, "the first version is no way from another");
    let mut next = version(3, "2");
    next.spec.restart.condition = RestartCondition::Any;
    flock.deploy_so(0, &[("web", next)], policy);
    flock.until("the first is new", 10, |f| at(f, "2") == 1);
    fail(&mut flock, Slot::Number(1));
    flock.run(Duration::from_secs(20));
    let failed = row(&flock, 2);
    assert_eq!((failed.state, failed.failures.len()), ("failed", 1), "{failed:?}");
    assert!(failed.detail.contains("exited with code 3"), "{}", failed.detail);
    assert!(at(&flock, "1") >= 1, "those whose turn had not come stay: {}", flock.describe());
    written(&say(&mut flock, 1, RolloutOrder::Resume));
    flock.until("all are new", 30, |f| at(f, "2") == 3 && f.is_up("web", 3));
    flock.until("it is done", 20, |f| (row(f, 0).state, row(f, 0).failures.len()) == ("done", 0));
    assert_eq!(row(&flock, 0).monitor_ms, 5_000);
}

#[test]
fn a_new_attempt_does_not_fail_by_the_end_of_what_was_unhealthy_before() {
    let mut flock = Flock::new(2);
    let policy = update(UpdatePolicy { on_failure: FailureAction::Pause, ..UpdatePolicy::default() });
    flock.deploy_so(0, &[("web", version(1, "1"))], policy);
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    let mut next = version(1, "2");
    next.spec.health = Some(HealthCheck { start_period: Duration::ZERO, ..patient() });
    flock.hosts.iter_mut().for_each(|host| host.unhealthy = true);
    flock.deploy_so(0, &[("web", next)], policy);
    flock.until("it has failed", 30, |f| row(f, 0).state == "failed");
    written(&say(&mut flock, 0, RolloutOrder::Resume));
    // It does not recover by itself: only what starts in its place is well.
    let starts = |f: &Flock| f.hosts.iter().map(|host| host.starts.len()).sum::<usize>();
    let before = starts(&flock);
    flock.until("it is started again", 30, |f| starts(f) > before);
    assert_eq!(row(&flock, 0).failures.len(), 0, "{}", flock.describe());
    flock.hosts.iter_mut().for_each(|host| host.unhealthy = false);
    flock.until("it is done", 30, |f| row(f, 0).state == "done" && at(f, "2") == 1 && f.is_up("web", 1));
}

/// Three replicas that have gone over to version 2, a while ago.
fn gone_over(on_failure: FailureAction) -> Flock {
    let mut flock = Flock::new(4);
    let policy = update(UpdatePolicy { on_failure, ..UpdatePolicy::default() });
    flock.deploy_so(0, &[("web", version(3, "1"))], policy);
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    flock.deploy_so(0, &[("web", version(3, "2"))], policy);
    flock.until("all are new", 30, |f| at(f, "2") == 3 && f.is_up("web", 3));
    flock.run(Duration::from_secs(60));
    flock.hosts.iter_mut().for_each(|host| host.starts.clear());
    flock
}

fn owner(flock: &Flock) -> usize {
    (0..flock.hosts.len()).rev().find(|n| !flock.hosts[*n].running.is_empty()).expect("somebody runs one")
}

#[test]
fn what_fails_long_after_a_rollout_is_no_failure_of_it() {
    let mut flock = gone_over(FailureAction::Rollback);
    flock.run(Duration::from_secs(300));
    // Its next agent does not know since when it has been ready.
    let n = owner(&flock);
    flock.kill_agent(n);
    flock.boot(n);
    flock.run(Duration::from_secs(20));
    for _ in 0..2 {
        let alloc = *flock.hosts[n].running.keys().next().expect("it was adopted, or runs again");
        flock.exit(n, alloc, Exit::Code(1));
        flock.run(Duration::from_secs(2));
    }
    flock.run(Duration::from_secs(20));
    assert_eq!((at(&flock, "1"), at(&flock, "2"), row(&flock, 0).state), (0, 3, "done"), "{}", flock.describe());
    // Who takes one over cannot start it at once.
    let heir = (0..4).find(|n| flock.hosts[*n].running.is_empty()).expect("one of four has none");
    flock.hosts[heir].broken = true;
    let lost = (0..4).find(|other| *other != heir && *other != 0).expect("another");
    flock.kill(lost);
    flock.run(Duration::from_secs(60));
    assert!(!flock.hosts[heir].starts.is_empty(), "it was the heir's turn: {}", flock.describe());
    assert_eq!((at(&flock, "1"), at(&flock, "2")), (0, 3), "{}", flock.describe());
}

#[test]
fn who_has_it_long_after_a_rollout_may_see_it_end_at_once() {
    // Its first node dies, or its restarts there are used up.
    for dies in [true, false] {
        let mut flock = Flock::new(4);
        let policy = update(UpdatePolicy { on_failure: FailureAction::Rollback, ..UpdatePolicy::default() });
        let of = |number| {
            let mut service = version(2, number);
            service.spec.restart.max_attempts = Some(1);
            service
        };
        flock.deploy_so(0, &[("web", of("1"))], policy);
        flock.until("both are up", 5, |f| f.is_up("web", 2));
        flock.deploy_so(0, &[("web", of("2"))], policy);
        flock.until("both are new", 30, |f| at(f, "2") == 2 && f.is_up("web", 2));
        flock.run(Duration::from_secs(310));
        let (first, _) = new_one(&flock, Slot::Number(1)).expect("it runs");
        if dies {
            flock.kill(first);
        } else {
            fail(&mut flock, Slot::Number(1));
            flock.run(Duration::from_secs(1));
            fail(&mut flock, Slot::Number(1));
        }
        let has_heir = |f: &Flock| new_one(f, Slot::Number(1)).is_some_and(|(n, _)| n != first);
        flock.until("another node runs it", 30, has_heir);
        flock.run(Duration::from_secs(1));
        fail(&mut flock, Slot::Number(1));
        flock.run(Duration::from_secs(30));
        assert_eq!((at(&flock, "1"), at(&flock, "2")), (0, 2), "dies: {dies}: {}", flock.describe());
    }
}

#[test]
fn what_has_just_begun_passes_by_no_change_of_its_agent_or_node() {
    for dies in [true, false] {
        let mut flock = Flock::new(3);
        let (on_failure, monitor) = (FailureAction::Rollback, Duration::from_secs(20));
        let policy = update(UpdatePolicy { on_failure, monitor, ..UpdatePolicy::default() });
        flock.deploy_so(0, &[("web", version(1, "1"))], policy);
        flock.until("it is up", 5, |f| f.is_up("web", 1));
        flock.deploy_so(0, &[("web", version(1, "2"))], policy);
        flock.until("it is new", 10, |f| at(f, "2") == 1 && f.is_up("web", 1));
        let (first, _) = new_one(&flock, Slot::Number(1)).expect("it runs");
        if dies {
            flock.kill(first);
        } else {
            flock.kill_agent(first);
            flock.boot(first);
        }
        flock.until("somebody runs it", 30, |f| at(f, "2") == 1);
        flock.run(Duration::from_secs(10));
        fail(&mut flock, Slot::Number(1));
        flock.until("it has gone back", 30, |f| (at(f, "1"), at(f, "2")) == (1, 0));
    }
}

#[test]
fn a_failure_of_a_global_service_that_was_borne_leads_no_later_agent_back() {
    let mut flock = Flock::new(4);
    let on_failure = FailureAction::Rollback;
    let policy = update(UpdatePolicy { on_failure, max_failure_ppm: 250_000, ..UpdatePolicy::default() });
    let global = |number| Service { mode: Mode::Global, ..version(1, number) };
    flock.deploy_so(0, &[("web", global("1"))], policy);
    flock.until("each node has one", 5, |f| f.is_up("web", 4));
    flock.deploy_so(0, &[("web", global("2"))], policy);
    flock.until("the first is new", 10, |f| new_one(f, Slot::Node(id(0))).is_some());
    fail(&mut flock, Slot::Node(id(0)));
    flock.until("all are new", 60, |f| at(f, "2") == 4 && f.is_up("web", 4));
    assert_eq!(row(&flock, 1).failures.len(), 1, "{}", flock.describe());
    flock.kill_agent(0);
    flock.boot(0);
    flock.run(Duration::from_secs(30));
    assert_eq!((at(&flock, "1"), at(&flock, "2")), (0, 4), "{}", flock.describe());
}

/// One of four may fail: of three it would be too many.
#[test]
fn a_failure_of_a_global_service_that_was_borne_leads_nobody_back_when_another_node_is_removed() {
    let mut flock = Flock::new(4);
    let on_failure = FailureAction::Rollback;
    let policy = update(UpdatePolicy { on_failure, max_failure_ppm: 250_000, ..UpdatePolicy::default() });
    let global = |number| Service { mode: Mode::Global, ..version(1, number) };
    flock.deploy_so(0, &[("web", global("1"))], policy);
    flock.until("each node has one", 5, |f| f.is_up("web", 4));
    flock.deploy_so(0, &[("web", global("2"))], policy);
    flock.until("the first is new", 10, |f| new_one(f, Slot::Node(id(0))).is_some());
    fail(&mut flock, Slot::Node(id(0)));
    flock.until("all are new", 60, |f| at(f, "2") == 4 && f.is_up("web", 4));
    let timeout = Duration::from_secs(5);
    let removal = flock.request(0, Request::RemoveNode { node: id(3), ack: Ack::All, timeout });
    written(&flock.reply(removal));
    flock.until("it has ended", 10, |f| f.hosts[3].last_words.is_some());
    flock.kill_agent(3);
    // Who begins weighs anew what is known, and so does everybody when another service of the stack is deployed.
    flock.kill_agent(0);
    flock.boot(0);
    flock.run(Duration::from_secs(30));
    assert_eq!((at(&flock, "1"), at(&flock, "2")), (0, 3), "{}", flock.describe());
}

#[test]
fn who_joins_once_a_global_service_has_gone_over_leads_nobody_back() {
    let mut flock = Flock::new(4);
    flock.kill(3);
    let policy = update(UpdatePolicy { on_failure: FailureAction::Rollback, ..UpdatePolicy::default() });
    let global = |number| Service { mode: Mode::Global, ..version(1, number) };
    flock.deploy_so(0, &[("web", global("1"))], policy);
    flock.until("three are up", 20, |f| f.is_up("web", 3));
    flock.deploy_so(0, &[("web", global("2"))], policy);
    flock.until("three are new", 60, |f| at(f, "2") == 3 && f.is_up("web", 3));
    // The fourth is admitted only now.
    let (author, hlc) = (Actor { node: id(0), generation: Generation(1) }, Hlc::from_wall(flock.wall()));
    let payload = codec::encode(&entry(3));
    let admission = Record::write(RecordId::roster(id(3)), Stamp::Fact { author }, hlc, Some(&payload));
    flock.later(0, Duration::ZERO, Input::Gossip(GossipInput::Facts(vec![admission])));
    flock.boot(3);
    flock.until("the fourth has one", 30, |f| f.is_up("web", 4));
    fail(&mut flock, Slot::Node(id(3)));
    flock.run(Duration::from_secs(30));
    assert_eq!((at(&flock, "1"), at(&flock, "2")), (0, 4), "{}", flock.describe());
}

/// For so long each process of version 2 ends a second after its start.
fn run_ending(flock: &mut Flock, code: i32, time: Duration) {
    let (end, mut begun) = (flock.now + time, BTreeMap::new());
    while flock.now < end {
        flock.run(Duration::from_millis(50));
        for n in 0..flock.hosts.len() {
            let new = flock.hosts[n].running.iter().filter(|(_, spec)| spec.environment["VERSION"] == "2");
            let new: Vec<(AllocId, u32)> = new.map(|(alloc, spec)| (*alloc, spec.attempt)).collect();
            for run in new {
                let since = *begun.entry(run).or_insert(flock.now);
                if flock.now.since(since) >= Duration::from_secs(1) {
                    flock.exit(n, run.0, Exit::Code(code));
                }
            }
        }
    }
}

#[test]
fn a_version_that_crashes_soon_after_its_start_takes_the_place_of_few() {
    // It is started again and again, or given up and tried elsewhere.
    let cases = [Mode::Replicated(5), Mode::Global].map(|mode| [(mode, None), (mode, Some(1))]);
    for (mode, max_attempts) in cases.into_iter().flatten() {
        let mut flock = Flock::new(5);
        let of = |number| {
            let mut service = Service { mode, ..version(5, number) };
            service.spec.restart.max_attempts = max_attempts;
            [("web", service)]
        };
        flock.deploy(0, &of("1"));
        flock.until("five are up", 5, |f| f.is_up("web", 5));
        flock.deploy(0, &of("2"));
        run_ending(&mut flock, 1, Duration::from_secs(180));
        assert!(at(&flock, "1") >= 2, "{mode:?}, {max_attempts:?}: {}", flock.describe());
        if mode != Mode::Global && max_attempts.is_none() {
            let why = "shop/web.1 was ready and is not any more: exited with code 1";
            assert_eq!((row(&flock, 1).state, row(&flock, 1).detail.as_str()), ("updating", why));
        }
        flock.deploy(0, &of("3"));
        flock.until("a better one takes the place of all", 60, |f| at(f, "3") == 5 && f.is_up("web", 5));
    }
}

#[test]
fn what_is_not_started_again_holds_up_others_if_it_failed_and_not_if_it_was_done() {
    let cases = [Mode::Replicated(5), Mode::Global].map(|mode| [(mode, 0), (mode, 1)]);
    for (mode, code) in cases.into_iter().flatten() {
        let mut flock = Flock::new(5);
        let of = |number| {
            let mut service = Service { mode, ..version(5, number) };
            service.spec.restart.condition = RestartCondition::None;
            [("web", service)]
        };
        flock.deploy(0, &of("1"));
        flock.until("five are up", 5, |f| f.is_up("web", 5));
        flock.deploy(0, &of("2"));
        run_ending(&mut flock, code, Duration::from_secs(60));
        if code == 0 {
            assert_eq!((at(&flock, "1"), row(&flock, 1).state), (0, "done"), "{mode:?}: {}", flock.describe());
        } else {
            assert!(at(&flock, "1") >= 2, "{mode:?}: {}", flock.describe());
            let detail = row(&flock, 1).detail;
            assert!(detail.contains("exited with code 1; deploy a better one"), "{detail}");
        }
    }
}

#[test]
fn a_crash_long_after_a_slot_has_gone_over_delays_the_next_one_and_no_more() {
    let mut flock = Flock::new(3);
    let (delay, monitor) = (Duration::from_secs(60), Duration::from_secs(20));
    let policy = update(UpdatePolicy { delay, monitor, ..UpdatePolicy::default() });
    flock.deploy_so(0, &[("web", version(3, "1"))], policy);
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    flock.deploy_so(0, &[("web", version(3, "2"))], policy);
    flock.until("the first is new", 10, |f| at(f, "2") == 1 && f.is_up("web", 3));
    flock.run(Duration::from_secs(50));
    fail(&mut flock, Slot::Number(1));
    flock.run(Duration::from_secs(15));
    assert_eq!((at(&flock, "1"), at(&flock, "2")), (2, 1), "{}", flock.describe());
    flock.until("the next one has followed", 10, |f| at(f, "2") == 2 && f.is_up("web", 3));
}

#[test]
fn a_rollout_goes_on_though_the_node_of_a_slot_that_has_gone_over_dies() {
    // Another node can have what it ran, or none can.
    for (nodes, left) in [(4, 3), (3, 2)] {
        let mut flock = Flock::new(nodes);
        let policy = update(UpdatePolicy { delay: Duration::from_secs(20), ..UpdatePolicy::default() });
        let of = |number| {
            let mut service = version(3, number);
            service.spec.ports[0].published = Some(8080);
            service
        };
        flock.deploy_so(0, &[("web", of("1"))], policy);
        flock.until("three are up", 5, |f| f.is_up("web", 3));
        flock.deploy_so(0, &[("web", of("2"))], policy);
        flock.until("the first is new", 10, |f| at(f, "2") == 1 && f.is_up("web", 3));
        let (lost, _) = new_one(&flock, Slot::Number(1)).expect("it runs");
        flock.kill(lost);
        flock.until("the others follow", 90, |f| (at(f, "1"), at(f, "2")) == (0, left));
    }
}

#[test]
fn what_is_done_tells_since_when_all_have_been_ready() {
    let mut flock = gone_over(FailureAction::Rollback);
    let passed = |f: &Flock| f.wall().0 - row(f, 0).ready_since_ms.expect("it is done");
    assert!((50_000..70_000).contains(&passed(&flock)), "{}", passed(&flock));
    fail(&mut flock, Slot::Number(1));
    flock.run(Duration::from_secs(10));
    assert!(passed(&flock) <= 10_000, "{}", passed(&flock));
}

#[test]
fn a_pause_takes_nobody_back_who_has_gone_over() {
    let mut flock = gone_over(FailureAction::Pause);
    written(&say(&mut flock, 0, RolloutOrder::Pause));
    // The next agents did not see them go over.
    (0..4).for_each(|n| flock.kill_agent(n));
    (0..4).for_each(|n| flock.boot(n));
    flock.run(Duration::from_secs(20));
    let lost = owner(&flock);
    flock.kill(lost);
    flock.run(Duration::from_secs(60));
    assert_eq!((at(&flock, "1"), at(&flock, "2")), (0, 3), "{}", flock.describe());
}

#[test]
fn what_comes_after_a_rollout_begins_new() {
    for (restarted, paused) in [(false, false), (true, false), (false, true)] {
        let mut flock = gone_over(FailureAction::Pause);
        if paused {
            written(&say(&mut flock, 0, RolloutOrder::Pause));
        }
        if restarted {
            (0..4).for_each(|n| flock.kill_agent(n));
            (0..4).for_each(|n| flock.boot(n));
            flock.run(Duration::from_secs(20));
            // One of them is down just when more are asked for.
            let n = owner(&flock);
            let alloc = *flock.hosts[n].running.keys().next().expect("it was adopted");
            flock.exit(n, alloc, Exit::Code(1));
            flock.run(Duration::from_millis(200));
        }
        scale(&mut flock, 2, 9);
        flock.until("nine are up", 10, |f| f.is_up("web", 9));
        let begun = flock.hosts.iter().flat_map(|host| &host.starts);
        let old = begun.filter(|spec| spec.environment["VERSION"] == "1").count();
        assert_eq!(old, 0, "restarted: {restarted}, paused: {paused}");
    }
}

#[test]
fn what_was_scaled_to_nothing_begins_at_the_new_version_alone() {
    // On one host only, or on any: what does not start on the others is a failure that pauses the rollout.
    for only_one in [false, true] {
        let mut flock = gone_over(FailureAction::Pause);
        scale(&mut flock, 2, 0);
        flock.until("nothing runs", 20, is_idle);
        flock.hosts.iter_mut().skip(1).for_each(|host| host.broken = only_one);
        let policy = update(UpdatePolicy { on_failure: FailureAction::Pause, ..UpdatePolicy::default() });
        flock.deploy_so(0, &[("web", version(3, "3"))], policy);
        flock.until("three are new", 60, |f| at(f, "3") == 3 && f.is_up("web", 3));
        let begun = flock.hosts.iter().flat_map(|host| &host.starts);
        let old = begun.filter(|spec| spec.environment["VERSION"] == "2").count();
        assert_eq!(old, 0, "on one host only: {only_one}");
    }
}

#[test]
fn what_was_scaled_to_nothing_comes_back_at_its_last_version_alone() {
    for deployed in [false, true] {
        let mut flock = gone_over(FailureAction::Pause);
        scale(&mut flock, 2, 0);
        flock.until("nothing runs", 20, is_idle);
        // The next agents did not see it go over.
        (0..4).for_each(|n| flock.kill_agent(n));
        (0..4).for_each(|n| flock.boot(n));
        flock.run(Duration::from_secs(20));
        if deployed {
            let policy = update(UpdatePolicy { on_failure: FailureAction::Pause, ..UpdatePolicy::default() });
            written(&flock.deploy_so(0, &[("web", version(3, "2"))], policy));
        } else {
            scale(&mut flock, 2, 3);
        }
        flock.until("three are up", 60, |f| at(f, "2") == 3 && f.is_up("web", 3));
        let mut begun = flock.hosts.iter().flat_map(|host| &host.starts);
        assert!(begun.all(|spec| spec.environment["VERSION"] == "2"), "deployed anew: {deployed}");
    }
}

/// One of three may fail: of two, or of none, it would be too many.
#[test]
fn a_failure_that_was_borne_leads_nobody_back_when_fewer_are_asked_for() {
    let cases = [
        (FailureAction::Rollback, 0, false),
        (FailureAction::Rollback, 0, true),
        (FailureAction::Rollback, 2, false),
        (FailureAction::Rollback, 2, true),
        (FailureAction::Pause, 0, false),
        (FailureAction::Continue, 0, false),
    ];
    for (on_failure, fewer, deployed) in cases {
        let mut flock = Flock::new(4);
        let policy = update(UpdatePolicy { on_failure, max_failure_ppm: 400_000, ..UpdatePolicy::default() });
        flock.deploy_so(0, &[("web", version(3, "1"))], policy);
        flock.until("three are up", 5, |f| f.is_up("web", 3));
        flock.deploy_so(0, &[("web", version(3, "2"))], policy);
        flock.until("the first is new", 10, |f| at(f, "2") == 1);
        fail(&mut flock, Slot::Number(1));
        flock.until("all are new", 60, |f| at(f, "2") == 3 && f.is_up("web", 3));
        flock.run(Duration::from_secs(10));
        assert_eq!(row(&flock, 0).failures.len(), 1, "{on_failure:?}");
        flock.hosts.iter_mut().for_each(|host| host.starts.clear());
        for replicas in [fewer, 3] {
            if deployed {
                written(&flock.deploy_so(1, &[("web", version(replicas, "2"))], policy));
            } else {
                scale(&mut flock, 1, replicas);
            }
            flock.run(Duration::from_secs(30));
            let running = (at(&flock, "1"), at(&flock, "2"));
            assert_eq!(running, (0, replicas as usize), "{on_failure:?}, {fewer}: {}", flock.describe());
        }
        let mut begun = flock.hosts.iter().flat_map(|host| &host.starts);
        assert!(begun.all(|spec| spec.environment["VERSION"] == "2"), "{on_failure:?}, {fewer}, deployed: {deployed}");
    }
}

#[test]
fn canaries_that_others_have_followed_are_not_waited_for_after_a_scaling_to_nothing() {
    let mut flock = with_canaries(FailureAction::Retry);
    flock.until("the others follow", 100, |f| at(f, "2") == 4 && f.is_up("web", 4));
    scale(&mut flock, 0, 0);
    flock.until("nothing runs", 20, is_idle);
    flock.hosts.iter_mut().for_each(|host| host.starts.clear());
    scale(&mut flock, 0, 4);
    flock.until("all are up", 30, |f| at(f, "2") == 4 && f.is_up("web", 4));
    let mut begun = flock.hosts.iter().flat_map(|host| &host.starts);
    assert!(begun.all(|spec| spec.environment["VERSION"] == "2"), "{}", flock.describe());
}

/// Its host is gone for good, and what it said last is that it runs the first version.
#[test]
fn what_a_dead_host_ran_does_not_come_back_after_a_scaling_to_nothing() {
    for deployed in [false, true] {
        let mut flock = Flock::new(4);
        flock.deploy(0, &[("web", version(3, "1"))]);
        flock.until("three are up", 5, |f| f.is_up("web", 3));
        let lost = flock.placed("web")[2].1;
        let asked = (lost + 1) % 4;
        flock.kill(lost);
        flock.until("three are up again", 30, |f| f.is_up("web", 3));
        if !deployed {
            flock.deploy(asked, &[("web", version(3, "2"))]);
            flock.until("all are new", 60, |f| at(f, "2") == 3 && f.is_up("web", 3));
        }
        scale(&mut flock, asked, 0);
        flock.until("nothing runs", 20, is_idle);
        flock.hosts.iter_mut().for_each(|host| host.starts.clear());
        if deployed {
            flock.deploy(asked, &[("web", version(3, "2"))]);
        } else {
            scale(&mut flock, asked, 3);
        }
        flock.until("three are new", 60, |f| at(f, "2") == 3 && f.is_up("web", 3));
        let mut begun = flock.hosts.iter().flat_map(|host| &host.starts);
        assert!(begun.all(|spec| spec.environment["VERSION"] == "2"), "deployed anew: {deployed}");
    }
}

#[test]
fn a_pause_holds_for_the_last_old_one_when_it_has_to_move() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", version(1, "1"))]);
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    written(&say(&mut flock, 0, RolloutOrder::Pause));
    written(&flock.deploy(0, &[("web", version(1, "2"))]));
    flock.run(Duration::from_secs(2));
    let from = owner(&flock);
    order(&mut flock, from, OrderEdit::Drain { deadline: Some(Duration::from_secs(5)) });
    flock.run(Duration::from_secs(30));
    assert_eq!((at(&flock, "1"), at(&flock, "2")), (1, 0), "{}", flock.describe());
    assert_ne!(owner(&flock), from);
}

#[test]
fn a_drain_moves_as_many_at_a_time_as_an_update() {
    let mut checked = service(4);
    checked.spec.health = Some(patient());
    for (parallelism, moving) in [(1, 1), (3, 3), (0, 4)] {
        let mut flock = Flock::new(2);
        order(&mut flock, 1, OrderEdit::Cordon);
        let policy = update(UpdatePolicy { parallelism, ..UpdatePolicy::default() });
        flock.deploy_so(0, &[("web", checked.clone())], policy);
        flock.until("all are on one host", 10, |f| f.is_up("web", 4));
        flock.hosts[1].unhealthy = true;
        order(&mut flock, 1, OrderEdit::Uncordon);
        order(&mut flock, 0, OrderEdit::Drain { deadline: None });
        flock.run(Duration::from_secs(5));
        let on = |f: &Flock, n: usize| f.hosts[n].running.len();
        assert_eq!((on(&flock, 0), on(&flock, 1)), (4, moving), "{}", flock.describe());
        flock.hosts[1].unhealthy = false;
        flock.until("the drained host is empty", 30, |f| on(f, 0) == 0 && f.is_up("web", 4));
    }
}

#[test]
fn a_drain_rests_between_two_replicas_as_an_update_does() {
    let policy = update(UpdatePolicy { delay: Duration::from_secs(20), ..UpdatePolicy::default() });
    let on = |f: &Flock, n: usize| f.hosts[n].running.len();
    // Begins to drain a host that has three replicas, of which one goes at once.
    let begun = |deadline| {
        let mut flock = Flock::new(3);
        (1..3).for_each(|n| order(&mut flock, n, OrderEdit::Cordon));
        flock.deploy_so(0, &[("web", service(3))], policy);
        flock.until("all are on one host", 10, |f| f.is_up("web", 3));
        (1..3).for_each(|n| order(&mut flock, n, OrderEdit::Uncordon));
        let at = flock.now;
        order(&mut flock, 0, OrderEdit::Drain { deadline });
        flock.until("the first has gone", 5, |f| on(f, 0) == 2 && f.is_up("web", 3));
        (flock, at)
    };
    let (mut flock, _) = begun(None);
    // Agents that start now did not see it go.
    (1..3).for_each(|n| flock.kill_agent(n));
    (1..3).for_each(|n| flock.boot(n));
    for left in [1, 0] {
        flock.run(Duration::from_secs(15));
        assert_eq!(on(&flock, 0), left + 1, "the next one waits: {}", flock.describe());
        assert!(flock.ps(1).iter().any(|row| row.detail.contains("has rested")), "{}", flock.describe());
        flock.until("the next one has gone", 12, |f| on(f, 0) == left && f.is_up("web", 3));
    }
    // One goes after 20 s, and the last would after 40. What is left at the deadline stops all the same.
    let (mut flock, at) = begun(Some(Duration::from_secs(30)));
    let passed = flock.now.since(at);
    flock.run(Duration::from_secs(26) - passed);
    assert_eq!(on(&flock, 0), 1, "{}", flock.describe());
    flock.until("the deadline ends the rest, which is taken over at once", 12, |f| on(f, 0) == 0 && f.is_up("web", 3));
    assert!(flock.now.since(at) < Duration::from_secs(38), "{}", flock.describe());
}

#[test]
fn a_drain_goes_on_once_the_turn_of_a_way_back_has_come() {
    let mut flock = Flock::new(3);
    let update = UpdatePolicy { on_failure: FailureAction::Rollback, ..UpdatePolicy::default() };
    let rollback = UpdatePolicy { delay: Duration::from_secs(20), ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, rollback, ..RolloutPolicy::default() };
    flock.deploy_so(0, &[("web", version(3, "1"))], policy);
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    flock.deploy_so(0, &[("web", version(3, "2"))], policy);
    flock.until("all are new", 30, |f| at(f, "2") == 3 && f.is_up("web", 3));
    let on = |flock: &Flock, at: usize| flock.placed("web")[at].1;
    let last = on(&flock, 2);
    let alloc = *flock.hosts[last].running.keys().next().expect("it runs");
    flock.exit(last, alloc, Exit::Code(3));
    flock.until("the first has gone back", 15, |f| at(f, "1") == 1);
    // The second has to wait for its turn, and only its node would look at it then.
    let second = on(&flock, 1);
    order(&mut flock, second, OrderEdit::Drain { deadline: None });
    flock.until("the drained host is empty", 60, |f| f.hosts[second].running.is_empty());
}
