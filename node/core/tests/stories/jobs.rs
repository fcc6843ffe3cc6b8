//! Work that runs to completion: it is done once, whatever dies.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_core::contract::{Ack, Exit, OrderEdit, ProblemKind, Reply, Request, StartSpec};
use dunlin_core::query::{self, AllocationRow, ServiceRow, ask};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, Generation};
use dunlin_gossip::model::{
    Asker, Constraint, ConstraintOp, Epoch, Finish, Job, Mode, ReplicaKey, RestartCondition, RevisionId, Service,
    Share, Slot, Waves,
};
use dunlin_gossip::wire::{Class, Context, Kind, Record, RecordId, codec};

use super::flock::{Flock, id, key, service, stack};
use super::{order, refused, written};

fn job(job: Job) -> Service {
    let mut service = service(1);
    service.mode = Mode::Job(job);
    service.spec.health = None;
    service.spec.restart.condition = RestartCondition::OnFailure;
    service
}

fn row(flock: &Flock, n: usize) -> ServiceRow {
    query::services(flock.hosts[n].node.as_ref().expect("it is up")).remove(0)
}

fn phases(rows: &[AllocationRow]) -> Vec<(&str, &'static str)> {
    rows.iter().map(|row| (row.replica.split_once('.').expect("a slot").1, row.phase)).collect()
}

/// Ends a slot's process, wherever it runs.
fn end(flock: &mut Flock, slot: &str, exit: Exit) -> usize {
    end_of(flock, "sum", slot, exit)
}

fn end_of(flock: &mut Flock, service: &str, slot: &str, exit: Exit) -> usize {
    let is_of = |spec: &StartSpec| spec.replica.service == key(service) && spec.replica.slot.to_string() == slot;
    let found = flock
        .hosts
        .iter()
        .enumerate()
        .find_map(|(n, host)| host.running.iter().find(|(_, spec)| is_of(spec)).map(|(alloc, _)| (n, *alloc)));
    let (n, alloc) = found.expect("it runs");
    flock.exit(n, alloc, exit);
    n
}

fn slots(flock: &Flock) -> Vec<String> {
    flock.placed("sum").into_iter().map(|(slot, _)| slot).collect()
}

fn starts(flock: &Flock) -> usize {
    flock.hosts.iter().map(|host| host.starts.len()).sum()
}

fn all_say(state: &'static str) -> impl Fn(&Flock) -> bool {
    move |flock| (0..flock.hosts.len()).all(|n| flock.hosts[n].node.is_none() || row(flock, n).state == state)
}

#[test]
fn a_job_is_worked_off_so_many_slots_at_a_time_and_not_again() {
    let mut flock = Flock::new(3);
    let five = job(Job { completions: 5, parallelism: 2, ..Job::default() });
    written(&flock.deploy(0, &[("sum", five.clone())]));
    flock.until("two are under way", 5, |f| slots(f) == ["1", "2"]);
    flock.run(Duration::from_secs(10));
    assert_eq!(slots(&flock), ["1", "2"], "no third");
    assert_eq!((row(&flock, 2).state, row(&flock, 2).kind), ("running", "job"));
    end(&mut flock, "2", Exit::Code(0));
    flock.until("the third follows", 5, |f| slots(f) == ["1", "3"]);
    for slot in ["3", "4", "1", "5"] {
        flock.until("it runs", 5, |f| slots(f).iter().any(|s| s == slot));
        end(&mut flock, slot, Exit::Code(0));
    }
    flock.until("all say so", 5, all_say("complete"));
    let done = row(&flock, 1);
    assert_eq!((done.succeeded, done.failed, done.replicas_wanted, done.running), (5, 0, 5, 0));
    let exited = |row: &AllocationRow| (row.phase, row.exit_code) == ("exited", Some(0));
    flock.until("claims say so as well", 5, |f| f.ps(1).len() == 5 && f.ps(1).iter().all(exited));
    // The same again is nothing to do, and neither is another way of doing it; something else is.
    written(&flock.deploy(2, &[("sum", five.clone())]));
    let faster = Job { completions: 5, parallelism: 3, ..Job::default() };
    written(&flock.deploy(1, &[("sum", job(faster))]));
    flock.run(Duration::from_secs(10));
    assert_eq!(starts(&flock), 5);
    let mut other = five.clone();
    other.spec.environment.insert("VERSION".into(), "2".into());
    written(&flock.deploy(1, &[("sum", other)]));
    flock.until("it begins anew", 5, |f| slots(f) == ["1", "2"]);
    // Back to what was done once: a deploy that changes the revision is one that runs it.
    written(&flock.deploy(2, &[("sum", five)]));
    flock.until("it begins anew", 20, |f| slots(f) == ["1", "2"] && starts(f) == 9);
}

#[test]
fn of_a_job_that_has_fewer_slots_now_the_others_complete_nothing() {
    let mut flock = Flock::new(3);
    written(&flock.deploy(0, &[("sum", job(Job { completions: 2, ..Job::default() }))]));
    flock.until("both are under way", 5, |f| slots(f) == ["1", "2"]);
    end(&mut flock, "2", Exit::Code(0));
    flock.until("it is known", 5, |f| (0..3).all(|n| row(f, n).succeeded == 1));
    let (ack, timeout) = (Ack::Default, Duration::from_secs(5));
    let fewer = flock.request(1, Request::Scale { service: key("sum"), replicas: 1, ack, timeout });
    written(&flock.reply(fewer));
    flock.until("the first is still to be done", 5, |f| {
        (0..3).map(|n| row(f, n)).all(|row| (row.state, row.succeeded, row.replicas_wanted) == ("running", 0, 1))
    });
    let counted = |flock: &Flock| query::replicas(flock.hosts[2].node.as_ref().expect("it is up"));
    flock.until("one is wanted, and ready", 5, |f| counted(f) == (1, 1));
    end(&mut flock, "1", Exit::Code(0));
    flock.until("that completes it", 5, all_say("complete"));
    flock.until("nothing is missed", 5, |f| counted(f) == (0, 0));
}

#[test]
fn a_job_that_failed_is_tried_again_by_the_same_deploy_though_none_was_wanted_between() {
    let mut flock = Flock::new(3);
    let work = || [("sum", job(Job { backoff_limit: 0, ..Job::default() }))];
    written(&flock.deploy(0, &work()));
    flock.until("it is under way", 5, |f| slots(f) == ["1"]);
    end(&mut flock, "1", Exit::Code(1));
    flock.until("it has failed", 5, all_say("failed"));
    let (ack, timeout) = (Ack::Default, Duration::from_secs(5));
    let none = flock.request(1, Request::Scale { service: key("sum"), replicas: 0, ack, timeout });
    written(&flock.reply(none));
    flock.run(Duration::from_secs(1));
    written(&flock.deploy(0, &work()));
    flock.until("it is tried again", 5, |f| slots(f) == ["1"]);
}

#[test]
fn what_is_done_stays_done_when_its_node_is_gone_for_good() {
    let mut flock = Flock::new(3);
    written(&flock.deploy(0, &[("sum", job(Job { completions: 6, ..Job::default() }))]));
    flock.until("all are under way", 5, |f| slots(f).len() == 6);
    let gone = end(&mut flock, "1", Exit::Code(0));
    for slot in ["2", "3", "4"] {
        end(&mut flock, slot, Exit::Code(0));
    }
    flock.until("it is known", 5, |f| (0..3).all(|n| row(f, n).succeeded == 4));
    let asked = (gone + 1) % 3;
    let rest = flock.placed("sum").iter().filter(|(_, n)| *n == gone).count();
    flock.kill(gone);
    flock.until("what was under way there is done elsewhere", 20, |f| slots(f) == ["5", "6"]);
    let timeout = Duration::from_secs(5);
    let request = flock.request(asked, Request::RemoveNode { node: id(gone), ack: Ack::Default, timeout });
    let _removed = flock.reply(request);
    flock.run(Duration::from_secs(90));
    assert_eq!(starts(&flock), 6 + rest, "what is done is not done again\n{}", flock.describe());
    let rows = flock.ps(asked);
    assert_eq!(phases(&rows)[..4], [("1", "exited"), ("2", "exited"), ("3", "exited"), ("4", "exited")]);
    end(&mut flock, "5", Exit::Code(0));
    end(&mut flock, "6", Exit::Code(0));
    flock.until("it is complete", 5, all_say("complete"));
}

#[test]
fn a_rollout_is_over_once_its_job_is() {
    let mut flock = Flock::new(2);
    let is = |flock: &Flock, state: &str, updated: usize| {
        let row = query::rollouts(flock.hosts[1].node.as_ref().expect("it is up")).remove(0);
        (row.state, row.updated, row.replicas) == (state, updated, 2)
    };
    let mut two = job(Job { completions: 2, backoff_limit: 0, ..Job::default() });
    written(&flock.deploy(0, &[("sum", two.clone())]));
    flock.until("both are under way", 5, |f| slots(f) == ["1", "2"] && is(f, "updating", 0));
    end(&mut flock, "1", Exit::Code(0));
    flock.until("one is done", 5, |f| is(f, "updating", 1));
    end(&mut flock, "2", Exit::Code(0));
    flock.until("it is done", 5, |f| is(f, "done", 2));
    two.spec.environment.insert("VERSION".into(), "2".into());
    written(&flock.deploy(0, &[("sum", two)]));
    flock.until("it begins anew", 5, |f| slots(f) == ["1", "2"] && is(f, "updating", 0));
    end(&mut flock, "1", Exit::Code(1));
    flock.until("it has failed", 5, |f| is(f, "failed", 0));
}

#[test]
fn what_a_lost_node_said_last_does_not_hide_where_a_job_was_done() {
    let mut flock = Flock::new(3);
    written(&flock.deploy(0, &[("sum", job(Job::default()))]));
    flock.until("it runs", 5, |f| slots(f) == ["1"]);
    let lost = flock.placed("sum")[0].1;
    flock.run(Duration::from_secs(1));
    flock.kill(lost);
    flock.until("it runs elsewhere", 20, |f| slots(f) == ["1"]);
    let heir = end(&mut flock, "1", Exit::Code(0));
    flock.until("all say so", 5, all_say("complete"));
    let asked = 3 - lost - heir;
    flock.until("its claim has ended", 5, |f| f.ps(asked).iter().any(|row| row.phase == "exited"));
    let node = flock.hosts[asked].node.as_ref().expect("it is up");
    assert_eq!(query::logs_of(node, "sum.1", false).map(|(at, _)| at), Some(id(heir)), "{}", flock.describe());
}

#[test]
fn a_slot_that_fails_is_tried_again_until_its_limit_and_then_the_job_has_failed() {
    let mut flock = Flock::new(2);
    let two = job(Job { completions: 3, parallelism: 1, backoff_limit: 2, ..Job::default() });
    written(&flock.deploy(0, &[("sum", two.clone())]));
    for _ in 0..3 {
        flock.until("it runs", 10, |f| slots(f) == ["1"]);
        end(&mut flock, "1", Exit::Code(3));
        flock.until("that is seen", 5, |f| slots(f).is_empty());
    }
    flock.until("all say so", 5, all_say("failed"));
    flock.run(Duration::from_secs(30));
    assert_eq!(starts(&flock), 3, "neither again nor the next");
    let failed = flock.ps(1).remove(0);
    assert_eq!((failed.phase, failed.exit_code, failed.restarts), ("failed", Some(3), 2));
    // The same deploy tries again what failed.
    written(&flock.deploy(1, &[("sum", two)]));
    flock.until("it is tried again", 5, |f| slots(f) == ["1"]);
    end(&mut flock, "1", Exit::Code(0));
    flock.until("the next follows", 5, |f| slots(f) == ["2"]);
}

#[test]
fn a_slot_that_takes_too_long_has_failed() {
    let mut flock = Flock::new(2);
    let timeout = Some(Duration::from_secs(20));
    written(&flock.deploy(0, &[("sum", job(Job { timeout, ..Job::default() }))]));
    flock.until("it runs", 5, |f| slots(f) == ["1"]);
    flock.run(Duration::from_secs(15));
    end(&mut flock, "1", Exit::Code(1));
    flock.until("it is tried again", 5, |f| slots(f) == ["1"]);
    // It takes a while to end once it is told to, and then does so in good order.
    flock.hosts.iter_mut().for_each(|host| host.stubborn = true);
    flock.run(Duration::from_secs(10));
    end(&mut flock, "1", Exit::Code(0));
    flock.until("its time is over", 10, all_say("failed"));
    assert!(slots(&flock).is_empty());
    flock.until("the others know why", 5, |f| f.ps(1)[0].detail.starts_with("not done within 20 s"));
}

#[test]
fn a_driver_keeps_how_a_slot_ended_until_that_is_on_disk() {
    let mut flock = Flock::new(1);
    written(&flock.deploy(0, &[("sum", job(Job::default()))]));
    flock.until("it runs", 5, |f| slots(f) == ["1"]);
    flock.run(Duration::from_secs(2));
    let spec = flock.hosts[0].running.values().next().expect("it runs").clone();
    flock.hosts[0].deaf_disk = true;
    end(&mut flock, "1", Exit::Code(0));
    flock.run(Duration::from_secs(2));
    assert!(flock.hosts[0].over.is_empty(), "the disk still says that it runs");
    flock.kill_agent(0);
    flock.hosts[0].ended.insert(spec.alloc, (spec.attempt, Exit::Code(0)));
    flock.boot(0);
    flock.until("it is done", 20, all_say("complete"));
    flock.until("its driver may forget how", 5, |f| f.hosts[0].over == [spec.alloc]);
    assert_eq!(starts(&flock), 1);
}

#[test]
fn an_end_that_no_agent_watched_counts_and_what_was_not_done_is_done_again() {
    let mut flock = Flock::new(2);
    written(&flock.deploy(0, &[("sum", job(Job { completions: 2, ..Job::default() }))]));
    flock.until("both run", 5, |f| slots(f).len() == 2);
    let (_, n) = flock.placed("sum")[0].clone();
    let mine: Vec<_> = flock.hosts[n].running.keys().copied().collect();
    flock.kill_agent(n);
    mine.iter().for_each(|alloc| flock.exit(n, *alloc, Exit::Code(0)));
    flock.boot(n);
    flock.until("it is told", 20, |f| row(f, 1 - n).succeeded >= mine.len());
    flock.run(Duration::from_secs(10));
    assert_eq!(starts(&flock), 2);
}

#[test]
fn a_global_job_is_done_once_on_each_node() {
    let mut flock = Flock::new(3);
    let mut each = job(Job::default());
    each.mode = Mode::GlobalJob(Job::default());
    written(&flock.deploy(0, &[("sum", each)]));
    flock.until("it runs on each", 5, |f| f.placed("sum").len() == 3);
    while let Some((slot, _)) = flock.placed("sum").pop() {
        end(&mut flock, &slot, Exit::Code(0));
    }
    flock.until("all say so", 5, all_say("complete"));
    flock.kill_agent(1);
    flock.boot(1);
    flock.run(Duration::from_secs(15));
    assert_eq!((starts(&flock), row(&flock, 1).kind), (3, "global-job"));
}

#[test]
fn a_slot_that_failed_for_good_keeps_no_other_node_from_its_own() {
    let mut flock = Flock::new(3);
    order(&mut flock, 2, OrderEdit::Cordon);
    let mut each = job(Job::default());
    each.mode = Mode::GlobalJob(Job { backoff_limit: 0, ..Job::default() });
    written(&flock.deploy(0, &[("sum", each)]));
    flock.until("it runs where it may", 5, |f| f.placed("sum").len() == 2);
    let (slot, _) = flock.placed("sum").remove(0);
    end(&mut flock, &slot, Exit::Code(1));
    flock.until("all say that it failed", 5, all_say("failed"));
    order(&mut flock, 2, OrderEdit::Uncordon);
    flock.until("the third node begins its own", 10, |f| f.placed("sum").iter().any(|(_, n)| *n == 2));
    while let Some((slot, _)) = flock.placed("sum").pop() {
        end(&mut flock, &slot, Exit::Code(0));
    }
    flock.until("the others are done", 5, |f| (0..3).all(|n| (row(f, n).succeeded, row(f, n).failed) == (2, 1)));
    flock.run(Duration::from_secs(30));
    assert_eq!(starts(&flock), 3, "none is run again");
}

#[test]
fn a_node_whose_clock_is_off_says_all_the_same_what_it_has_finished() {
    let mut flock = Flock::new(3);
    flock.hosts[1].ahead = Duration::from_secs(600);
    flock.run(Duration::from_secs(10));
    let mut two = job(Job { completions: 2, parallelism: 1, ..Job::default() });
    let (attribute, value) = ("node.labels.zone".to_string(), "z1".to_string());
    two.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value });
    written(&flock.deploy(0, &[("sum", two)]));
    flock.until("the first slot runs", 5, |f| f.placed("sum") == [("1".to_string(), 1)]);
    end(&mut flock, "1", Exit::Code(0));
    flock.until("the next follows", 5, |f| f.placed("sum") == [("2".to_string(), 1)]);
    let ended = flock.ps(0).iter().find_map(|row| row.ended_ms).expect("it is known");
    assert!(ended <= flock.wall().0, "by the clocks of the others");
}

#[test]
fn ends_that_count_no_more_are_taken_away_however_many_there_are() {
    let mut flock = Flock::new(1);
    flock.kill_agent(0);
    let (author, hlc) = (Actor { node: id(0), generation: Generation(1) }, Hlc::from_wall(flock.wall()));
    for n in 1..=1_000 {
        let end = Finish {
            replica: ReplicaKey { service: key("gone"), slot: Slot::Number(n) },
            revision: RevisionId(1),
            epoch: Epoch(1),
            succeeded: true,
            node: id(0),
            code: Some(0),
            detail: String::new(),
            began: flock.wall(),
            at: flock.wall(),
        };
        let stamp = Context { author, asker: Asker::default(), seen: vec![(author, hlc.0)], below: 0 };
        let record = Record::write(RecordId::finish(&end.replica), stamp.into(), hlc, Some(&codec::encode(&end)));
        flock.hosts[0].disk.insert(record.slot(), record.bytes().to_vec());
    }
    flock.boot(0);
    let held = |f: &Flock| {
        let state = f.hosts[0].node.as_ref().expect("it is up").gossip().state();
        state.of_kind(Class::ManyWriters, Kind::FINISH).count()
    };
    assert_eq!(held(&flock), 1_000);
    flock.until("none is left", 180, |f| held(f) == 0);
}

/// Adds a job of one slot as `dunlin run` does.
fn run(flock: &mut Flock, name: &str) {
    let (specification, ack, timeout) = (Box::new(job(Job::default())), Ack::Default, Duration::from_secs(5));
    let request = flock.request(0, Request::Add { service: key(name), specification, ack, timeout });
    written(&flock.reply(request));
    flock.until("it runs", 5, |f| f.placed(name).len() == 1);
}

#[test]
fn the_oldest_ended_runs_that_nobody_named_make_room_for_the_next() {
    let mut flock = Flock::new(2);
    let unnamed = |n: u32| format!("run-{n:08x}");
    let is_done =
        |f: &Flock, name: &str| f.hosts[0].node.as_ref().expect("it is up").view().tally(&key(name)).succeeded == 1;
    let named = ["report", "run-report"];
    run(&mut flock, "run-ffffffff");
    for name in named.map(str::to_owned).into_iter().chain((0..101).map(unnamed)) {
        run(&mut flock, &name);
        end_of(&mut flock, &name, "1", Exit::Code(0));
        flock.until("its end is known", 5, |f| is_done(f, &name));
    }
    let there = |f: &Flock, n: usize, name: &str| {
        let services = query::services(f.hosts[n].node.as_ref().expect("it is up"));
        services.iter().any(|row| row.service == key(name).to_string())
    };
    assert!(there(&flock, 0, &unnamed(0)), "a hundred stay");
    run(&mut flock, "next");
    flock.until("the oldest is gone", 5, |f| (0..2).all(|n| !there(f, n, &unnamed(0))));
    for name in named.into_iter().chain(["run-ffffffff", "next", &unnamed(1), &unnamed(100)]) {
        assert!(there(&flock, 1, name), "{name}");
    }
}

#[test]
fn what_cannot_be_a_job_is_refused() {
    let mut flock = Flock::new(2);
    let mut again = job(Job::default());
    again.spec.restart.condition = RestartCondition::Any;
    let (kind, text) = refused(&flock.deploy(0, &[("sum", again)]));
    assert_eq!(kind, ProblemKind::BadRequest);
    assert!(text.contains("shop/sum: a job is not run again once it has finished"), "{text}");
    let services = [(dunlin_gossip::model::ServiceName::new("sum"), job(Job::default()))];
    let services = services.into_iter().filter_map(|(name, s)| Some((name.ok()?, s))).collect();
    let waves = Some(Waves { first: Share::Nodes(1), wait: Duration::from_secs(1) });
    let timeout = Duration::from_secs(5);
    let request = Request::Deploy {
        stack: stack(),
        services,
        policies: Default::default(),
        waves,
        options: Default::default(),
        ack: Ack::Default,
        timeout,
    };
    let request = flock.request(0, request);
    let (_, text) = refused(&flock.reply(request));
    assert!(text.contains("a job cannot be tried on the nodes of a first wave"), "{text}");
    assert!(matches!(flock.deploy(0, &[("sum", service(1))]), Reply::Written(_)));
    assert_eq!(row(&flock, 0).service, key("sum").to_string());
}

#[test]
fn a_job_that_begins_anew_is_new_work_as_planned() {
    let (mut flock, mut sum) = (Flock::new(2), job(Job::default()));
    written(&flock.deploy(0, &[("sum", sum.clone())]));
    flock.until("it runs", 5, |f| slots(f) == ["1"]);
    let on = flock.placed("sum")[0].1;
    order(&mut flock, on, OrderEdit::Cordon);
    flock.run(Duration::from_secs(1));
    sum.spec.environment.insert("A".into(), "1".into());
    let file = BTreeMap::from([(key("sum").service, sum.clone())]);
    let view = flock.hosts[0].node.as_ref().expect("it is up").view();
    let planned = ask::plan(view, &[], &stack(), &file, &BTreeMap::new()).expect("a plan").changes.remove(0);
    assert_eq!((planned.action, planned.to), ("move", format!("n{}", 1 - on)));
    written(&flock.deploy(0, &[("sum", sum)]));
    flock.until("it is where it may be", 10, |f| f.placed("sum") == [("1".to_string(), 1 - on)]);
}

#[test]
fn what_a_job_has_begun_on_a_drained_node_is_said_to_end_there() {
    let mut flock = Flock::new(2);
    written(&flock.deploy(0, &[("sum", job(Job::default()))]));
    flock.until("it runs", 5, |f| slots(f) == ["1"]);
    let on = flock.placed("sum")[0].1;
    order(&mut flock, on, OrderEdit::Drain { deadline: None });
    flock.run(Duration::from_secs(20));
    let why = "runs to its end, or to the drain's deadline";
    assert!((0..2).all(|n| flock.ps(n)[0].detail == why), "{}", flock.describe());
    assert_eq!(flock.placed("sum"), [("1".to_string(), on)]);
}

#[test]
fn a_plan_knows_what_of_a_job_is_done() {
    let mut flock = Flock::new(2);
    let begun = |flock: &Flock, service: &Service| {
        let view = flock.hosts[1].node.as_ref().expect("it is up").view();
        let file = BTreeMap::from([(key("sum").service, service.clone())]);
        let plan = ask::plan(view, &[], &stack(), &file, &BTreeMap::new()).expect("a plan");
        plan.changes.len()
    };
    let one = job(Job { backoff_limit: 0, ..Job::default() });
    written(&flock.deploy(0, &[("sum", one.clone())]));
    flock.until("it runs", 5, |f| slots(f) == ["1"]);
    flock.run(Duration::from_secs(1));
    let drained = format!("node=n{}", flock.placed("sum")[0].1);
    let view = flock.hosts[0].node.as_ref().expect("it is up").view();
    let supposed = ask::suppose(view, &[], &[ask::Change::Drain(drained)]);
    assert_eq!(supposed.expect("an answer").changes, [], "what it has begun it ends where it is");
    end(&mut flock, "1", Exit::Code(0));
    flock.until("all say so", 5, all_say("complete"));
    flock.run(Duration::from_secs(1));
    let mut other = one.clone();
    other.spec.environment.insert("A".into(), "1".into());
    assert_eq!((begun(&flock, &one), begun(&flock, &other)), (0, 1));
    written(&flock.deploy(0, &[("sum", other.clone())]));
    flock.until("it runs again", 5, |f| slots(f) == ["1"]);
    end(&mut flock, "1", Exit::Code(1));
    flock.until("all say that it failed", 5, all_say("failed"));
    flock.run(Duration::from_secs(1));
    assert_eq!(begun(&flock, &other), 1, "a job that failed is tried again by the same deploy");
}

#[test]
fn row_with_an_end_has_its_final_phase_on_every_node() {
    let mut flock = Flock::new(3);
    written(&flock.deploy(0, &[("sum", job(Job::default()))]));
    flock.until("it runs", 5, |f| (0..3).all(|n| phases(&f.ps(n)) == [("1", "running")]));
    end(&mut flock, "1", Exit::Code(0));
    flock.until("every node has the end", 5, |f| {
        let ended: Vec<AllocationRow> = (0..3).flat_map(|n| f.ps(n)).filter(|row| row.ended_ms.is_some()).collect();
        assert!(ended.iter().all(|row| row.phase == "exited"), "{ended:?}");
        ended.len() == 3
    });
}

#[test]
fn listing_of_one_service_equals_its_part_of_the_whole_listing() {
    let mut flock = Flock::new(2);
    let mut huge = service(1);
    huge.spec.reservation.cpu_milli = u64::from(u32::MAX);
    written(&flock.deploy(0, &[("sum", job(Job::default())), ("web", service(3)), ("huge", huge)]));
    flock.until("the job runs", 5, |f| slots(f) == ["1"]);
    end(&mut flock, "1", Exit::Code(0));
    flock.run(Duration::from_secs(5));
    let node = flock.hosts[0].node.as_ref().expect("it is up");
    let parts = ["huge", "none", "sum", "web"].map(|name| query::allocations_of(node, &key(name)));
    assert_eq!(parts.each_ref().map(Vec::len), [1, 0, 1, 3]);
    assert_eq!(parts.concat(), query::allocations(node));
}

#[test]
fn directory_is_needed_until_its_job_ends_or_its_replica_is_elsewhere_or_unwanted() {
    let mut flock = Flock::new(2);
    let needed_on = |flock: &Flock, name: &str| {
        let replica = ReplicaKey { service: key(name), slot: Slot::Number(1) };
        let nodes = flock.hosts.iter().map(|host| host.node.as_ref().expect("it is up"));
        nodes
            .enumerate()
            .filter(|(_, node)| query::is_directory_needed(node, &replica))
            .map(|(n, _)| n)
            .collect::<Vec<_>>()
    };
    let mut huge = service(1);
    huge.spec.reservation.cpu_milli = u64::from(u32::MAX);
    written(&flock.deploy(0, &[("sum", job(Job::default())), ("web", service(1)), ("huge", huge)]));
    flock.run(Duration::from_secs(15));
    assert_eq!(needed_on(&flock, "web"), [flock.placed("web")[0].1]);
    assert_eq!(needed_on(&flock, "sum"), [flock.placed("sum")[0].1]);
    assert_eq!(needed_on(&flock, "huge"), [0, 1], "a replica without a node may come back");
    assert!(needed_on(&flock, "removed").is_empty());
    end(&mut flock, "1", Exit::Code(0));
    flock.run(Duration::from_secs(5));
    assert!(needed_on(&flock, "sum").is_empty());
}
