//! Jobs: each slot runs to completion once, even if nodes or agents fail.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, Generation};
use dunlin_gossip::model::{
    Constraint, ConstraintOp, Epoch, Job, Mode, ReplicaKey, Requester, RestartCondition, RevisionId, Service, Slot,
    SlotResult, WaveSize, Waves,
};
use dunlin_gossip::wire::{Context, Kind, Record, RecordId, codec};

use super::cluster::{Cluster, id, key, service, stack};
use super::{order, refused, written};
use crate::contract::{Ack, Exit, OrderEdit, RejectionKind, Reply, Request, StartSpec};
use crate::query::{self, AllocationRow, ServiceRow, ask};

fn job(job: Job) -> Service {
    let mut service = service(1);
    service.mode = Mode::Job(job);
    service.spec.health = None;
    service.spec.restart.condition = RestartCondition::OnFailure;
    service
}

fn row(cluster: &Cluster, n: usize) -> ServiceRow {
    query::services(cluster.hosts[n].node.as_ref().expect("it is up")).remove(0)
}

fn phases(rows: &[AllocationRow]) -> Vec<(&str, &str)> {
    rows.iter().map(|row| (row.replica.split_once('.').expect("a slot").1, row.phase.as_str())).collect()
}

/// Makes the process of a slot of `sum` exit. Returns its host.
fn exit_slot(cluster: &mut Cluster, slot: &str, exit: Exit) -> usize {
    exit_slot_of(cluster, "sum", slot, exit)
}

fn exit_slot_of(cluster: &mut Cluster, service: &str, slot: &str, exit: Exit) -> usize {
    let is_of = |spec: &StartSpec| spec.replica.service == key(service) && spec.replica.slot.to_string() == slot;
    let found = cluster
        .hosts
        .iter()
        .enumerate()
        .find_map(|(n, host)| host.running.iter().find(|(_, spec)| is_of(spec)).map(|(alloc, _)| (n, *alloc)));
    let (n, alloc) = found.expect("it runs");
    cluster.exit(n, alloc, exit);
    n
}

fn slots(cluster: &Cluster) -> Vec<String> {
    cluster.placed("sum").into_iter().map(|(slot, _)| slot).collect()
}

fn starts(cluster: &Cluster) -> usize {
    cluster.hosts.iter().map(|host| host.starts.len()).sum()
}

fn all_report(state: &'static str) -> impl Fn(&Cluster) -> bool {
    move |cluster| (0..cluster.hosts.len()).all(|n| cluster.hosts[n].node.is_none() || row(cluster, n).state == state)
}

#[test]
fn job_respects_parallelism_and_reruns_only_on_new_revision() {
    let mut cluster = Cluster::new(3);
    let five = job(Job { completions: 5, parallelism: 2, ..Job::default() });
    written(&cluster.deploy(0, &[("sum", five.clone())]));
    cluster.until("two are running", 5, |f| slots(f) == ["1", "2"]);
    cluster.run(Duration::from_secs(10));
    assert_eq!(slots(&cluster), ["1", "2"], "no third");
    assert_eq!((row(&cluster, 2).state.as_str(), row(&cluster, 2).kind.as_str()), ("running", "job"));
    exit_slot(&mut cluster, "2", Exit::Code(0));
    cluster.until("the third follows", 5, |f| slots(f) == ["1", "3"]);
    for slot in ["3", "4", "1", "5"] {
        cluster.until("it runs", 5, |f| slots(f).iter().any(|s| s == slot));
        exit_slot(&mut cluster, slot, Exit::Code(0));
    }
    cluster.until("all nodes report it", 5, all_report("complete"));
    let done = row(&cluster, 1);
    assert_eq!((done.succeeded, done.failed, done.replicas_wanted, done.running), (5, 0, 5, 0));
    let exited = |row: &AllocationRow| (row.phase.as_str(), row.exit_code) == ("exited", Some(0));
    cluster.until("all allocations have exited", 5, |f| f.ps(1).len() == 5 && f.ps(1).iter().all(exited));
    // An identical deploy or a changed parallelism reruns nothing. A new revision reruns the job.
    written(&cluster.deploy(2, &[("sum", five.clone())]));
    let faster = Job { completions: 5, parallelism: 3, ..Job::default() };
    written(&cluster.deploy(1, &[("sum", job(faster))]));
    cluster.run(Duration::from_secs(10));
    assert_eq!(starts(&cluster), 5);
    let mut other = five.clone();
    other.spec.environment.insert("VERSION".into(), "2".into());
    written(&cluster.deploy(1, &[("sum", other)]));
    cluster.until("it starts over", 5, |f| slots(f) == ["1", "2"]);
    // Going back to a revision that completed earlier also reruns the job.
    written(&cluster.deploy(2, &[("sum", five)]));
    cluster.until("it starts over", 20, |f| slots(f) == ["1", "2"] && starts(f) == 9);
}

#[test]
fn scaled_down_job_ignores_completions_of_removed_slots() {
    let mut cluster = Cluster::new(3);
    written(&cluster.deploy(0, &[("sum", job(Job { completions: 2, ..Job::default() }))]));
    cluster.until("both are running", 5, |f| slots(f) == ["1", "2"]);
    exit_slot(&mut cluster, "2", Exit::Code(0));
    cluster.until("it is known", 5, |f| (0..3).all(|n| row(f, n).succeeded == 1));
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let fewer = cluster.request(1, Request::Scale { service: key("sum"), replicas: 1, ack, timeout });
    written(&cluster.reply(fewer));
    cluster.until("the first is still to be done", 5, |f| {
        (0..3)
            .map(|n| row(f, n))
            .all(|row| (row.state.as_str(), row.succeeded, row.replicas_wanted) == ("running", 0, 1))
    });
    let counted = |cluster: &Cluster| query::replicas(cluster.hosts[2].node.as_ref().expect("it is up"));
    cluster.until("one is wanted, and ready", 5, |f| counted(f) == (1, 1));
    exit_slot(&mut cluster, "1", Exit::Code(0));
    cluster.until("that completes it", 5, all_report("complete"));
    cluster.until("no replica is wanted", 5, |f| counted(f) == (0, 0));
}

#[test]
fn identical_deploy_retries_failed_job_after_scale_to_zero() {
    let mut cluster = Cluster::new(3);
    let work = || [("sum", job(Job { backoff_limit: 0, ..Job::default() }))];
    written(&cluster.deploy(0, &work()));
    cluster.until("it is running", 5, |f| slots(f) == ["1"]);
    exit_slot(&mut cluster, "1", Exit::Code(1));
    cluster.until("it has failed", 5, all_report("failed"));
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let none = cluster.request(1, Request::Scale { service: key("sum"), replicas: 0, ack, timeout });
    written(&cluster.reply(none));
    cluster.run(Duration::from_secs(1));
    written(&cluster.deploy(0, &work()));
    cluster.until("it is tried again", 5, |f| slots(f) == ["1"]);
}

#[test]
fn completed_slots_stay_completed_after_node_removal() {
    let mut cluster = Cluster::new(3);
    written(&cluster.deploy(0, &[("sum", job(Job { completions: 6, ..Job::default() }))]));
    cluster.until("all are running", 5, |f| slots(f).len() == 6);
    let gone = exit_slot(&mut cluster, "1", Exit::Code(0));
    for slot in ["2", "3", "4"] {
        exit_slot(&mut cluster, slot, Exit::Code(0));
    }
    cluster.until("it is known", 5, |f| (0..3).all(|n| row(f, n).succeeded == 4));
    let survivor = (gone + 1) % 3;
    let rest = cluster.placed("sum").iter().filter(|(_, n)| *n == gone).count();
    cluster.kill(gone);
    cluster.until("its unfinished slots run elsewhere", 20, |f| slots(f) == ["5", "6"]);
    let timeout = Duration::from_secs(5);
    let request = cluster.request(survivor, Request::RemoveNode { node: id(gone), ack: Ack::Default, timeout });
    let _removed = cluster.reply(request);
    cluster.run(Duration::from_secs(90));
    assert_eq!(starts(&cluster), 6 + rest, "completed slots do not rerun\n{}", cluster.describe());
    let rows = cluster.ps(survivor);
    assert_eq!(phases(&rows)[..4], [("1", "exited"), ("2", "exited"), ("3", "exited"), ("4", "exited")]);
    exit_slot(&mut cluster, "5", Exit::Code(0));
    exit_slot(&mut cluster, "6", Exit::Code(0));
    cluster.until("it is complete", 5, all_report("complete"));
}

#[test]
fn job_rollout_ends_when_job_ends() {
    let mut cluster = Cluster::new(2);
    let is = |cluster: &Cluster, state: &str, updated: usize| {
        let row = query::rollouts(cluster.hosts[1].node.as_ref().expect("it is up")).remove(0);
        (row.state.as_str(), row.updated, row.replicas) == (state, updated, 2)
    };
    let mut two = job(Job { completions: 2, backoff_limit: 0, ..Job::default() });
    written(&cluster.deploy(0, &[("sum", two.clone())]));
    cluster.until("both are running", 5, |f| slots(f) == ["1", "2"] && is(f, "updating", 0));
    exit_slot(&mut cluster, "1", Exit::Code(0));
    cluster.until("one is done", 5, |f| is(f, "updating", 1));
    exit_slot(&mut cluster, "2", Exit::Code(0));
    cluster.until("it is done", 5, |f| is(f, "done", 2));
    two.spec.environment.insert("VERSION".into(), "2".into());
    written(&cluster.deploy(0, &[("sum", two)]));
    cluster.until("it starts over", 5, |f| slots(f) == ["1", "2"] && is(f, "updating", 0));
    exit_slot(&mut cluster, "1", Exit::Code(1));
    cluster.until("it has failed", 5, |f| is(f, "failed", 0));
}

#[test]
fn logs_come_from_node_that_completed_job_not_from_dead_node() {
    let mut cluster = Cluster::new(3);
    written(&cluster.deploy(0, &[("sum", job(Job::default()))]));
    cluster.until("it runs", 5, |f| slots(f) == ["1"]);
    let lost = cluster.placed("sum")[0].1;
    cluster.run(Duration::from_secs(1));
    cluster.kill(lost);
    cluster.until("it runs elsewhere", 20, |f| slots(f) == ["1"]);
    let successor = exit_slot(&mut cluster, "1", Exit::Code(0));
    cluster.until("all nodes report it", 5, all_report("complete"));
    let observer = 3 - lost - successor;
    cluster.until("its claim has ended", 5, |f| f.ps(observer).iter().any(|row| row.phase == "exited"));
    let node = cluster.hosts[observer].node.as_ref().expect("it is up");
    assert_eq!(query::logs_of(node, "sum.1", false).map(|(at, _)| at), Some(id(successor)), "{}", cluster.describe());
}

#[test]
fn job_fails_after_slot_exceeds_backoff_limit() {
    let mut cluster = Cluster::new(2);
    let two = job(Job { completions: 3, parallelism: 1, backoff_limit: 2, ..Job::default() });
    written(&cluster.deploy(0, &[("sum", two.clone())]));
    for _ in 0..3 {
        cluster.until("it runs", 10, |f| slots(f) == ["1"]);
        exit_slot(&mut cluster, "1", Exit::Code(3));
        cluster.until("that is seen", 5, |f| slots(f).is_empty());
    }
    cluster.until("all nodes report it", 5, all_report("failed"));
    cluster.run(Duration::from_secs(30));
    assert_eq!(starts(&cluster), 3, "no further retry, and no next slot");
    let failed = cluster.ps(1).remove(0);
    assert_eq!((failed.phase.as_str(), failed.exit_code, failed.restarts), ("failed", Some(3), 2));
    // An identical deploy retries the failed slot.
    written(&cluster.deploy(1, &[("sum", two)]));
    cluster.until("it is tried again", 5, |f| slots(f) == ["1"]);
    exit_slot(&mut cluster, "1", Exit::Code(0));
    cluster.until("the next follows", 5, |f| slots(f) == ["2"]);
}

#[test]
fn slot_fails_after_timeout() {
    let mut cluster = Cluster::new(2);
    let timeout = Some(Duration::from_secs(20));
    written(&cluster.deploy(0, &[("sum", job(Job { timeout, ..Job::default() }))]));
    cluster.until("it runs", 5, |f| slots(f) == ["1"]);
    cluster.run(Duration::from_secs(15));
    exit_slot(&mut cluster, "1", Exit::Code(1));
    cluster.until("it is tried again", 5, |f| slots(f) == ["1"]);
    // The process is slow to stop after the timeout, and then exits with code 0.
    cluster.hosts.iter_mut().for_each(|host| host.ignores_stops = true);
    cluster.run(Duration::from_secs(10));
    exit_slot(&mut cluster, "1", Exit::Code(0));
    cluster.until("its time is over", 10, all_report("failed"));
    assert!(slots(&cluster).is_empty());
    cluster.until("the others know why", 5, |f| f.ps(1)[0].detail.starts_with("not done within 20 s"));
}

#[test]
fn driver_keeps_exit_status_until_it_is_on_disk() {
    let mut cluster = Cluster::new(1);
    written(&cluster.deploy(0, &[("sum", job(Job::default()))]));
    cluster.until("it runs", 5, |f| slots(f) == ["1"]);
    cluster.run(Duration::from_secs(2));
    let spec = cluster.hosts[0].running.values().next().expect("it runs").clone();
    cluster.hosts[0].disk_hangs = true;
    exit_slot(&mut cluster, "1", Exit::Code(0));
    cluster.run(Duration::from_secs(2));
    assert!(cluster.hosts[0].cleared.is_empty(), "the disk still says that it runs");
    cluster.kill_agent(0);
    cluster.hosts[0].exited.insert(spec.alloc, (spec.attempt, Exit::Code(0)));
    cluster.boot(0);
    cluster.until("it is done", 20, all_report("complete"));
    cluster.until("the driver receives Clear", 5, |f| f.hosts[0].cleared == [spec.alloc]);
    assert_eq!(starts(&cluster), 1);
}

#[test]
fn slot_that_exits_while_agent_is_down_counts_as_completed() {
    let mut cluster = Cluster::new(2);
    written(&cluster.deploy(0, &[("sum", job(Job { completions: 2, ..Job::default() }))]));
    cluster.until("both run", 5, |f| slots(f).len() == 2);
    let (_, n) = cluster.placed("sum")[0].clone();
    let mine: Vec<_> = cluster.hosts[n].running.keys().copied().collect();
    cluster.kill_agent(n);
    mine.iter().for_each(|alloc| cluster.exit(n, *alloc, Exit::Code(0)));
    cluster.boot(n);
    cluster.until("the other node sees the result", 20, |f| row(f, 1 - n).succeeded >= mine.len());
    cluster.run(Duration::from_secs(10));
    assert_eq!(starts(&cluster), 2);
}

#[test]
fn global_job_runs_once_on_each_node() {
    let mut cluster = Cluster::new(3);
    let mut each = job(Job::default());
    each.mode = Mode::GlobalJob(Job::default());
    written(&cluster.deploy(0, &[("sum", each)]));
    cluster.until("it runs on each", 5, |f| f.placed("sum").len() == 3);
    while let Some((slot, _)) = cluster.placed("sum").pop() {
        exit_slot(&mut cluster, &slot, Exit::Code(0));
    }
    cluster.until("all nodes report it", 5, all_report("complete"));
    cluster.kill_agent(1);
    cluster.boot(1);
    cluster.run(Duration::from_secs(15));
    assert_eq!((starts(&cluster), row(&cluster, 1).kind.as_str()), (3, "global-job"));
}

#[test]
fn failed_global_job_slot_does_not_block_other_nodes() {
    let mut cluster = Cluster::new(3);
    order(&mut cluster, 2, OrderEdit::Cordon);
    let mut each = job(Job::default());
    each.mode = Mode::GlobalJob(Job { backoff_limit: 0, ..Job::default() });
    written(&cluster.deploy(0, &[("sum", each)]));
    cluster.until("it runs on the uncordoned nodes", 5, |f| f.placed("sum").len() == 2);
    let (slot, _) = cluster.placed("sum").remove(0);
    exit_slot(&mut cluster, &slot, Exit::Code(1));
    cluster.until("all nodes report the failure", 5, all_report("failed"));
    order(&mut cluster, 2, OrderEdit::Uncordon);
    cluster.until("the third node begins its own", 10, |f| f.placed("sum").iter().any(|(_, n)| *n == 2));
    while let Some((slot, _)) = cluster.placed("sum").pop() {
        exit_slot(&mut cluster, &slot, Exit::Code(0));
    }
    cluster.until("the others are done", 5, |f| (0..3).all(|n| (row(f, n).succeeded, row(f, n).failed) == (2, 1)));
    cluster.run(Duration::from_secs(30));
    assert_eq!(starts(&cluster), 3, "none is run again");
}

#[test]
fn node_with_skewed_clock_reports_finished_slot() {
    let mut cluster = Cluster::new(3);
    cluster.hosts[1].clock_ahead = Duration::from_secs(600);
    cluster.run(Duration::from_secs(10));
    let mut two = job(Job { completions: 2, parallelism: 1, ..Job::default() });
    let attribute = "node.labels.zone".to_string();
    let value = "z1".to_string();
    two.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value });
    written(&cluster.deploy(0, &[("sum", two)]));
    cluster.until("the first slot runs", 5, |f| f.placed("sum") == [("1".to_string(), 1)]);
    exit_slot(&mut cluster, "1", Exit::Code(0));
    cluster.until("the next follows", 5, |f| f.placed("sum") == [("2".to_string(), 1)]);
    let ended = cluster.ps(0).iter().find_map(|row| row.ended_ms).expect("it is known");
    assert!(ended <= cluster.wall().0, "the end time follows the cluster's clock");
}

#[test]
fn thousand_stale_slot_results_are_all_deleted() {
    let mut cluster = Cluster::new(1);
    cluster.kill_agent(0);
    let author = Actor { node: id(0), generation: Generation(1) };
    let hlc = Hlc::from_wall(cluster.wall());
    for n in 1..=1_000 {
        let end = SlotResult {
            replica: ReplicaKey { service: key("gone"), slot: Slot::Number(n) },
            revision: RevisionId(1),
            epoch: Epoch(1),
            succeeded: true,
            node: id(0),
            code: Some(0),
            detail: String::new(),
            began: cluster.wall(),
            at: cluster.wall(),
        };
        let stamp = Context { author, asker: Requester::default(), seen: vec![(author, hlc.0)], below: 0 };
        let record = Record::write(RecordId::finish(&end.replica), stamp.into(), hlc, Some(&codec::encode(&end)));
        cluster.hosts[0].disk.insert(record.slot(), record.bytes().to_vec());
    }
    cluster.boot(0);
    let held = |f: &Cluster| {
        let state = f.hosts[0].node.as_ref().expect("it is up").gossip().state();
        state.of_kind(Kind::FINISH).count()
    };
    assert_eq!(held(&cluster), 1_000);
    cluster.until("none is left", 180, |f| held(f) == 0);
}

/// Adds a job of one slot as `dunlin run` does.
fn run(cluster: &mut Cluster, name: &str) {
    let specification = Box::new(job(Job::default()));
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let request = cluster.request(0, Request::Add { service: key(name), specification, ack, timeout });
    written(&cluster.reply(request));
    cluster.until("it runs", 5, |f| f.placed(name).len() == 1);
}

#[test]
fn oldest_finished_unnamed_run_is_removed_for_a_new_one() {
    let mut cluster = Cluster::new(2);
    let unnamed = |n: u32| format!("run-{n:08x}");
    let is_done =
        |f: &Cluster, name: &str| f.hosts[0].node.as_ref().expect("it is up").view().tally(&key(name)).succeeded == 1;
    let named = ["report", "run-report"];
    run(&mut cluster, "run-ffffffff");
    for name in named.map(str::to_owned).into_iter().chain((0..101).map(unnamed)) {
        run(&mut cluster, &name);
        exit_slot_of(&mut cluster, &name, "1", Exit::Code(0));
        cluster.until("its end is known", 5, |f| is_done(f, &name));
    }
    let there = |f: &Cluster, n: usize, name: &str| {
        let services = query::services(f.hosts[n].node.as_ref().expect("it is up"));
        services.iter().any(|row| row.service == key(name).to_string())
    };
    assert!(there(&cluster, 0, &unnamed(0)), "a hundred stay");
    run(&mut cluster, "next");
    cluster.until("the oldest is gone", 5, |f| (0..2).all(|n| !there(f, n, &unnamed(0))));
    for name in named.into_iter().chain(["run-ffffffff", "next", &unnamed(1), &unnamed(100)]) {
        assert!(there(&cluster, 1, name), "{name}");
    }
}

#[test]
fn invalid_job_is_refused() {
    let mut cluster = Cluster::new(2);
    let mut again = job(Job::default());
    again.spec.restart.condition = RestartCondition::Any;
    let (kind, text) = refused(&cluster.deploy(0, &[("sum", again)]));
    assert_eq!(kind, RejectionKind::BadRequest);
    assert!(text.contains("shop/sum: a job cannot restart after it succeeds"), "{text}");
    let services = [(dunlin_gossip::model::ServiceName::new("sum"), job(Job::default()))];
    let services = services.into_iter().filter_map(|(name, s)| Some((name.ok()?, s))).collect();
    let waves = Some(Waves { first: WaveSize::Nodes(1), wait: Duration::from_secs(1) });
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
    let request = cluster.request(0, request);
    let (_, text) = refused(&cluster.reply(request));
    assert!(text.contains("a job cannot run in a first wave"), "{text}");
    assert_matches!(cluster.deploy(0, &[("sum", service(1))]), Reply::Written(_));
    assert_eq!(row(&cluster, 0).service, key("sum").to_string());
}

#[test]
fn new_job_revision_is_placed_as_new_work_as_planned() {
    let mut cluster = Cluster::new(2);
    let mut sum = job(Job::default());
    written(&cluster.deploy(0, &[("sum", sum.clone())]));
    cluster.until("it runs", 5, |f| slots(f) == ["1"]);
    let on = cluster.placed("sum")[0].1;
    order(&mut cluster, on, OrderEdit::Cordon);
    cluster.run(Duration::from_secs(1));
    sum.spec.environment.insert("A".into(), "1".into());
    let file = BTreeMap::from([(key("sum").service, sum.clone())]);
    let view = cluster.hosts[0].node.as_ref().expect("it is up").view();
    let planned = ask::plan(view, &[], &stack(), &file, &BTreeMap::new()).expect("a plan").changes.remove(0);
    assert_eq!((planned.action.as_str(), planned.to), ("move", format!("n{}", 1 - on)));
    written(&cluster.deploy(0, &[("sum", sum)]));
    cluster.until("it runs on the uncordoned node", 10, |f| f.placed("sum") == [("1".to_string(), 1 - on)]);
}

#[test]
fn job_on_drained_node_runs_to_its_end_and_reports_it() {
    let mut cluster = Cluster::new(2);
    written(&cluster.deploy(0, &[("sum", job(Job::default()))]));
    cluster.until("it runs", 5, |f| slots(f) == ["1"]);
    let on = cluster.placed("sum")[0].1;
    order(&mut cluster, on, OrderEdit::Drain { deadline: None });
    cluster.run(Duration::from_secs(20));
    let why = "runs until it finishes, or until the drain's deadline";
    assert!((0..2).all(|n| cluster.ps(n)[0].detail == why), "{}", cluster.describe());
    assert_eq!(cluster.placed("sum"), [("1".to_string(), on)]);
}

#[test]
fn plan_accounts_for_completed_and_failed_jobs() {
    let mut cluster = Cluster::new(2);
    let planned_changes = |cluster: &Cluster, service: &Service| {
        let view = cluster.hosts[1].node.as_ref().expect("it is up").view();
        let file = BTreeMap::from([(key("sum").service, service.clone())]);
        let plan = ask::plan(view, &[], &stack(), &file, &BTreeMap::new()).expect("a plan");
        plan.changes.len()
    };
    let one = job(Job { backoff_limit: 0, ..Job::default() });
    written(&cluster.deploy(0, &[("sum", one.clone())]));
    cluster.until("it runs", 5, |f| slots(f) == ["1"]);
    cluster.run(Duration::from_secs(1));
    let drained = format!("node=n{}", cluster.placed("sum")[0].1);
    let view = cluster.hosts[0].node.as_ref().expect("it is up").view();
    let supposed = ask::suppose(view, &[], &[ask::Change::Drain(drained)]);
    assert_eq!(supposed.expect("an answer").changes, [], "a running job is not moved");
    exit_slot(&mut cluster, "1", Exit::Code(0));
    cluster.until("all nodes report it", 5, all_report("complete"));
    cluster.run(Duration::from_secs(1));
    let mut other = one.clone();
    other.spec.environment.insert("A".into(), "1".into());
    assert_eq!((planned_changes(&cluster, &one), planned_changes(&cluster, &other)), (0, 1));
    written(&cluster.deploy(0, &[("sum", other.clone())]));
    cluster.until("it runs again", 5, |f| slots(f) == ["1"]);
    exit_slot(&mut cluster, "1", Exit::Code(1));
    cluster.until("all nodes report the failure", 5, all_report("failed"));
    cluster.run(Duration::from_secs(1));
    assert_eq!(planned_changes(&cluster, &other), 1, "a job that failed is tried again by the same deploy");
}

#[test]
fn row_with_an_end_has_its_final_phase_on_every_node() {
    let mut cluster = Cluster::new(3);
    written(&cluster.deploy(0, &[("sum", job(Job::default()))]));
    cluster.until("it runs", 5, |f| (0..3).all(|n| phases(&f.ps(n)) == [("1", "running")]));
    exit_slot(&mut cluster, "1", Exit::Code(0));
    cluster.until("every node has the end", 5, |f| {
        let ended: Vec<AllocationRow> = (0..3).flat_map(|n| f.ps(n)).filter(|row| row.ended_ms.is_some()).collect();
        assert!(ended.iter().all(|row| row.phase == "exited"), "{ended:?}");
        ended.len() == 3
    });
}

#[test]
fn listing_of_one_service_equals_its_part_of_the_whole_listing() {
    let mut cluster = Cluster::new(2);
    let mut huge = service(1);
    huge.spec.reservation.cpu_milli = u64::from(u32::MAX);
    written(&cluster.deploy(0, &[("sum", job(Job::default())), ("web", service(3)), ("huge", huge)]));
    cluster.until("the job runs", 5, |f| slots(f) == ["1"]);
    exit_slot(&mut cluster, "1", Exit::Code(0));
    cluster.run(Duration::from_secs(5));
    let node = cluster.hosts[0].node.as_ref().expect("it is up");
    let parts = ["huge", "none", "sum", "web"].map(|name| query::allocations_of(node, &key(name)));
    assert_eq!(parts.each_ref().map(Vec::len), [1, 0, 1, 3]);
    assert_eq!(parts.concat(), query::allocations(node));
    assert_eq!(query::select_allocations(node, |service| *service != key("huge")), parts[1..].concat());
}

#[test]
fn directory_is_needed_until_its_job_ends_or_its_replica_is_elsewhere_or_unwanted() {
    let mut cluster = Cluster::new(2);
    let needed_on = |cluster: &Cluster, name: &str| {
        let replica = ReplicaKey { service: key(name), slot: Slot::Number(1) };
        let nodes = cluster.hosts.iter().map(|host| host.node.as_ref().expect("it is up"));
        nodes
            .enumerate()
            .filter(|(_, node)| query::is_directory_needed(node, &replica))
            .map(|(n, _)| n)
            .collect::<Vec<_>>()
    };
    let mut huge = service(1);
    huge.spec.reservation.cpu_milli = u64::from(u32::MAX);
    written(&cluster.deploy(0, &[("sum", job(Job::default())), ("web", service(1)), ("huge", huge)]));
    cluster.run(Duration::from_secs(15));
    assert_eq!(needed_on(&cluster, "web"), [cluster.placed("web")[0].1]);
    assert_eq!(needed_on(&cluster, "sum"), [cluster.placed("sum")[0].1]);
    assert_eq!(needed_on(&cluster, "huge"), [0, 1], "a replica without a node may come back");
    assert!(needed_on(&cluster, "removed").is_empty());
    exit_slot(&mut cluster, "1", Exit::Code(0));
    cluster.run(Duration::from_secs(5));
    assert!(needed_on(&cluster, "sum").is_empty());
}
