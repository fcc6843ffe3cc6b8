//! Cron jobs: each run happens once, without a leader, even if nodes fail.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_gossip::model::{
    Constraint, ConstraintOp, Cron, Job, MissedPolicy, Mode, Overlap, Prefer, RestartCondition, Service, Slot,
};
use dunlin_gossip::time::Wall;

use super::cluster::{Cluster, key, service};
use super::{refused, written};
use crate::contract::{Ack, Exit, Reply, Request};
use crate::jobs::cron::parse;
use crate::query::feed::{Feed, Topic};
use crate::query::{self, NodeRow, ServiceRow};

fn each_minute() -> Cron {
    Cron::of(parse("* * * * *").expect("a calendar"), Job::default())
}

fn cron(cron: Cron) -> Service {
    let mut service = service(1);
    service.mode = Mode::Cron(cron);
    service.spec.health = None;
    service.spec.restart.condition = RestartCondition::OnFailure;
    service
}

fn row(cluster: &Cluster, n: usize) -> ServiceRow {
    query::services(cluster.hosts[n].node.as_ref().expect("it is up")).remove(0)
}

/// Returns the due time and host of each active run, sorted.
fn active_runs(cluster: &Cluster) -> Vec<(u64, usize)> {
    let hosts = cluster.hosts.iter().enumerate();
    let of = |(n, host): (usize, &super::cluster::Host)| {
        let due = |slot: Slot| if let Slot::Run(due, _) = slot { due } else { 0 };
        host.running.values().map(|spec| (due(spec.replica.slot), n)).collect::<Vec<_>>()
    };
    let mut all: Vec<(u64, usize)> = hosts.flat_map(of).collect();
    all.sort_unstable();
    all
}

/// Makes every running workload exit.
pub(super) fn exit_all(cluster: &mut Cluster, exit: Exit) {
    for n in 0..cluster.hosts.len() {
        let all: Vec<_> = cluster.hosts[n].running.keys().copied().collect();
        for alloc in all {
            cluster.exit(n, alloc, exit);
        }
    }
}

/// Returns the due time of the run of every start, sorted.
fn starts(cluster: &Cluster) -> Vec<u64> {
    let all = cluster.hosts.iter().flat_map(|host| &host.starts);
    let due = |slot: Slot| if let Slot::Run(due, _) = slot { due } else { 0 };
    let mut all: Vec<u64> = all.map(|spec| due(spec.replica.slot)).collect();
    all.sort_unstable();
    all
}

/// Returns the next whole minute, in Unix seconds.
fn next_minute(cluster: &Cluster) -> u64 {
    (cluster.wall().0 / 60_000 + 1) * 60
}

#[test]
fn streamed_row_of_a_node_counts_no_finished_run() {
    let mut cluster = Cluster::new(1);
    let mut feed = Feed::default();
    let mut count_replicas = |cluster: &mut Cluster| {
        let wall = cluster.wall();
        let node = cluster.hosts[0].node.as_mut().expect("it runs");
        let touched = node.take_touched();
        feed.mark(node, touched);
        while feed.step(node, wall) {}
        let text = feed.tables().rows()[&Topic::Nodes].values().flatten().next().expect("a row");
        serde_json::from_str::<NodeRow>(text).expect("a node").replicas
    };
    written(&cluster.deploy(0, &[("tidy", cron(each_minute()))]));
    for _ in 0..4 {
        cluster.until("it is due", 65, |f| active_runs(f).len() == 1);
        assert_eq!(count_replicas(&mut cluster), 1);
        exit_all(&mut cluster, Exit::Code(0));
        cluster.until("it has ended", 5, |f| row(f, 0).state == "scheduled");
        assert_eq!(count_replicas(&mut cluster), 0);
    }
}

#[test]
fn each_run_starts_once_and_history_is_bounded() {
    let mut cluster = Cluster::new(3);
    let first = next_minute(&cluster);
    let short_history = Cron { history: 3, ..each_minute() };
    written(&cluster.deploy(0, &[("tidy", cron(short_history))]));
    cluster.run(Duration::from_secs(5));
    let before = row(&cluster, 1);
    assert_eq!((before.kind.as_str(), before.state.as_str(), before.replicas_wanted), ("cron", "scheduled", 0));
    assert_eq!(before.schedule.as_deref(), Some("* * * * * UTC"));
    assert_eq!(before.next_run_ms, Some(first * 1_000));
    for run in 0..6 {
        let due = first + run * 60;
        cluster.until("it is due", 60, |f| active_runs(f).iter().map(|(due, _)| *due).eq([due]));
        assert!(cluster.wall().0 >= due * 1_000, "no run starts early");
        cluster.until("all know", 2, |f| (0..3).all(|n| row(f, n).state == "running"));
        let spec = cluster.hosts.iter().flat_map(|h| h.running.values()).next().expect("it runs").clone();
        assert_eq!(spec.environment["DUNLIN_REPLICA"], format!("{due}-1"));
        exit_all(&mut cluster, Exit::Code(0));
        cluster.until("all know", 5, |f| (0..3).all(|n| row(f, n).state == "scheduled"));
    }
    // The nodes have deleted the records of older runs, and do not repeat those runs after a restart.
    cluster.run(Duration::from_secs(30));
    for host in 0..3 {
        cluster.kill_agent(host);
        cluster.boot(host);
        cluster.run(Duration::from_secs(13));
        exit_all(&mut cluster, Exit::Code(0));
    }
    cluster.run(Duration::from_secs(20));
    exit_all(&mut cluster, Exit::Code(0));
    cluster.run(Duration::from_secs(90));
    let all = starts(&cluster);
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len(), "each once: {all:?}");
    assert!(all.windows(2).all(|pair| pair[0] + 60 == pair[1]), "none left out: {all:?}");
    let rows = row(&cluster, 0).runs;
    let dues: Vec<u64> = rows.iter().map(|run| run.due_ms / 1_000).collect();
    assert!(dues.len() >= 3 && dues.len() <= 5, "{rows:?}");
    assert!(rows.iter().filter(|run| run.state == "succeeded").count() >= 3, "{rows:?}");
    assert!(cluster.ps(0).len() <= 5, "{:?}", cluster.ps(0));
}

#[test]
fn run_on_dead_node_restarts_elsewhere_however_late() {
    let mut cluster = Cluster::new(3);
    let first = next_minute(&cluster);
    let soon = Cron { missed: MissedPolicy::Skip, overlap: Overlap::Forbid, ..each_minute() };
    written(&cluster.deploy(0, &[("tidy", cron(soon))]));
    cluster.until("it is due", 61, |f| !active_runs(f).is_empty());
    let (due, on) = active_runs(&cluster)[0];
    assert_eq!(due, first);
    // No other run starts while this one is active.
    cluster.run(Duration::from_secs(150));
    assert_eq!(starts(&cluster), [first]);
    cluster.kill(on);
    cluster.until("it restarts elsewhere", 30, |f| active_runs(f).iter().any(|(due, n)| *due == first && *n != on));
    assert_eq!(starts(&cluster), [first, first]);
    exit_all(&mut cluster, Exit::Code(0));
    cluster.until("the next one follows", 61, |f| starts(f).len() == 3);
    assert!(starts(&cluster)[2] > first + 150, "runs that were due meanwhile are skipped");
}

#[test]
fn overlap_policy_allows_or_replaces_runs() {
    let mut cluster = Cluster::new(2);
    let first = next_minute(&cluster);
    written(&cluster.deploy(0, &[("tidy", cron(each_minute()))]));
    cluster.run(Duration::from_secs(130));
    assert_eq!(active_runs(&cluster).iter().map(|(due, _)| *due).collect::<Vec<_>>(), [first, first + 60]);
    // From the next run on, each run replaces the earlier ones, including those of the previous deploy.
    let mut other = cron(Cron { overlap: Overlap::Replace, ..each_minute() });
    other.spec.environment.insert("VERSION".into(), "2".into());
    written(&cluster.deploy(1, &[("tidy", other)]));
    cluster.run(Duration::from_secs(10));
    assert_eq!(active_runs(&cluster).len(), 2, "runs of the previous deploy continue");
    cluster.until("they are replaced", 60, |f| active_runs(f).iter().map(|(due, _)| *due).eq([first + 120]));
    cluster.until("and again", 62, |f| active_runs(f).iter().map(|(due, _)| *due).eq([first + 180]));
}

#[test]
fn missed_policy_runs_last_missed_run_or_none() {
    for (missed, expected) in [(MissedPolicy::RunOnce, true), (MissedPolicy::Skip, false)] {
        let mut cluster = Cluster::new(2);
        let hourly = Cron { missed, ..Cron::of(parse("44 * * * *").expect("a calendar"), Job::default()) };
        written(&cluster.deploy(0, &[("tidy", cron(hourly))]));
        cluster.run(Duration::from_secs(5));
        (0..2).for_each(|n| cluster.kill_agent(n));
        cluster.run(Duration::from_secs(2 * 3_600));
        (0..2).for_each(|n| cluster.boot(n));
        cluster.run(Duration::from_secs(60));
        assert_eq!(starts(&cluster).len(), usize::from(expected), "{missed:?}");
        let due = cluster.wall().0 / 3_600_000 * 3_600 + 44 * 60;
        let last = if due * 1_000 > cluster.wall().0 { due - 3_600 } else { due };
        assert!(starts(&cluster).iter().all(|run| *run == last));
    }
}

#[test]
fn multi_slot_run_respects_parallelism_and_fails_as_a_whole() {
    let mut cluster = Cluster::new(2);
    let job = Job { completions: 3, parallelism: 1, backoff_limit: 0, ..Job::default() };
    written(&cluster.deploy(0, &[("tidy", cron(Cron { job, ..each_minute() }))]));
    cluster.until("the first slot", 61, |f| active_runs(f).len() == 1);
    cluster.run(Duration::from_secs(5));
    exit_all(&mut cluster, Exit::Code(0));
    cluster.until("the second slot", 5, |f| starts(f).len() == 2);
    assert_eq!(active_runs(&cluster).len(), 1);
    exit_all(&mut cluster, Exit::Code(3));
    cluster.run(Duration::from_secs(10));
    let begun: Vec<String> = cluster.hosts.iter().flat_map(|h| &h.starts).map(|s| format!("{:?}", s.replica)).collect();
    assert_eq!(begun.len(), 2, "no third slot of a run that has failed: {begun:?} {}", cluster.describe());
    let run = row(&cluster, 1).runs.remove(0);
    assert_eq!((run.state.as_str(), run.succeeded, run.failed), ("failed", 1, 1));
    cluster.until("the next run still starts", 61, |f| starts(f).len() == 3);
}

fn scale(replicas: u32) -> Request {
    Request::Scale { service: key("tidy"), replicas, ack: Ack::Default, timeout: Duration::from_secs(5) }
}

#[test]
fn forbid_overlap_counts_run_of_previous_deploy() {
    let mut cluster = Cluster::new(2);
    let first = next_minute(&cluster);
    let mut backup = cron(Cron { overlap: Overlap::Forbid, ..each_minute() });
    written(&cluster.deploy(0, &[("tidy", backup.clone())]));
    cluster.until("it is due", 61, |f| active_runs(f).len() == 1);
    backup.spec.environment.insert("VERSION".into(), "2".into());
    written(&cluster.deploy(1, &[("tidy", backup)]));
    cluster.run(Duration::from_secs(70));
    assert_eq!(starts(&cluster), [first], "{}", cluster.describe());
    let request = cluster.request(0, scale(1));
    assert_matches!(cluster.reply(request), Reply::Written(_));
    cluster.run(Duration::from_secs(70));
    assert_eq!(starts(&cluster), [first], "{}", cluster.describe());
    exit_all(&mut cluster, Exit::Code(0));
    cluster.until("the next one follows", 61, |f| starts(f).len() == 2);
    assert_eq!(starts(&cluster), [first, first + 180], "runs that were due meanwhile are skipped");
}

#[test]
fn run_due_during_restart_of_last_node_is_caught_up() {
    let mut cluster = Cluster::new(2);
    let first = next_minute(&cluster);
    let mut backup = cron(Cron { overlap: Overlap::Forbid, ..each_minute() });
    written(&cluster.deploy(0, &[("tidy", backup.clone())]));
    cluster.until("it is due", 61, |f| active_runs(f).len() == 1);
    let lost = active_runs(&cluster)[0].1;
    let last = 1 - lost;
    // After a new deploy, no node takes over the run of the previous deploy.
    backup.spec.environment.insert("VERSION".into(), "2".into());
    written(&cluster.deploy(last, &[("tidy", backup)]));
    cluster.kill(lost);
    cluster.run(Duration::from_secs(40));
    cluster.kill_agent(last);
    let rest = (first + 65) * 1_000 - cluster.wall().0;
    cluster.run(Duration::from_millis(rest));
    cluster.boot(last);
    cluster.until("the missed run starts before the next is due", 40, |f| starts(f) == [first, first + 60]);
}

#[test]
fn schedule_can_be_changed_suspended_and_removed() {
    let mut cluster = Cluster::new(2);
    let first = next_minute(&cluster);
    written(&cluster.deploy(0, &[("tidy", cron(each_minute()))]));
    cluster.until("it is due", 61, |f| active_runs(f).len() == 1);
    exit_all(&mut cluster, Exit::Code(0));
    let request = cluster.request(1, scale(0));
    assert_matches!(cluster.reply(request), Reply::Written(_));
    cluster.run(Duration::from_secs(150));
    assert_eq!((starts(&cluster).len(), row(&cluster, 0).state.as_str()), (1, "suspended"));
    let request = cluster.request(0, scale(1));
    assert_matches!(cluster.reply(request), Reply::Written(_));
    cluster.run(Duration::from_secs(2));
    assert_eq!(starts(&cluster).len(), 1, "suspended runs are not caught up");
    cluster.until("the next one", 61, |f| active_runs(f).len() == 1);
    // An identical deploy changes nothing. A different calendar stops new runs.
    written(&cluster.deploy(1, &[("tidy", cron(each_minute()))]));
    cluster.run(Duration::from_secs(3));
    assert_eq!(active_runs(&cluster).len(), 1);
    written(&cluster.deploy(1, &[("tidy", cron(Cron::of(parse("0 0 1 1 *").expect("a calendar"), Job::default())))]));
    cluster.run(Duration::from_secs(120));
    assert_eq!((active_runs(&cluster).len(), starts(&cluster).len()), (1, 2), "the active run continues");
    written(&cluster.deploy(1, &[("other", service(1))]));
    cluster.until("it is gone", 10, |f| active_runs(f).iter().all(|(due, _)| *due == 0));
    assert!(starts(&cluster).contains(&first));
}

#[test]
fn run_starts_only_when_local_clock_reaches_due_time() {
    let mut cluster = Cluster::new(1);
    let due = next_minute(&cluster);
    written(&cluster.deploy(0, &[("tidy", cron(each_minute()))]));
    let rest = Wall(due * 1_000).0 - cluster.wall().0;
    cluster.run(Duration::from_millis(rest - 50));
    assert!(starts(&cluster).is_empty());
    cluster.until("it is due", 2, |f| starts(f) == [due]);
}

#[test]
fn invalid_cron_is_refused() {
    let mut cluster = Cluster::new(1);
    let mut leased = cron(each_minute());
    leased.spec.prefer = Prefer::Majority;
    let (_, text) = refused(&cluster.deploy(0, &[("tidy", leased.clone())]));
    assert!(text.contains("shop/tidy: a job cannot use partition: majority"), "{text}");
    leased.mode = Mode::Job(Job::default());
    assert!(refused(&cluster.deploy(0, &[("tidy", leased)])).1.contains("DUNLIN_EPOCH"));
    let mut never = each_minute();
    never.calendar.days = 1 << 30;
    never.calendar.months = 1 << 2;
    let (_, text) = refused(&cluster.deploy(0, &[("tidy", cron(never))]));
    assert!(text.contains("'* * 30 2 *' never comes due"), "{text}");
    let zone = dunlin_gossip::model::ZoneName::new("Europe/Atlantis").expect("it could be one");
    let (_, text) = refused(&cluster.deploy(0, &[("tidy", cron(Cron { zone, ..each_minute() }))]));
    assert!(text.contains("no time zone 'Europe/Atlantis'"), "{text}");
}

#[test]
fn host_whose_clock_is_weeks_ahead_starts_no_run_early_and_none_is_lost() {
    for reboots in [false, true] {
        let mut cluster = Cluster::new(3);
        // Only the host with the wrong clock can run it.
        let mut hourly = cron(Cron::of(parse("@hourly").expect("a calendar"), Job::default()));
        let on_n2 = Constraint { attribute: "node.labels.zone".into(), op: ConstraintOp::Equal, value: "z2".into() };
        hourly.spec.constraints.push(on_n2);
        written(&cluster.deploy(0, &[("report", hourly)]));
        cluster.run(Duration::from_secs(5));
        cluster.hosts[2].clock_ahead = Duration::from_secs(40 * 86_400);
        if reboots {
            cluster.kill(2);
            cluster.boot(2);
        }
        cluster.run(Duration::from_secs(120));
        assert_eq!(starts(&cluster), [0; 0], "reboots: {reboots}");
        let due = (cluster.wall().0 / 3_600_000 + 1) * 3_600;
        cluster.until("the run starts", 3_600, |f| !starts(f).is_empty());
        assert_eq!(starts(&cluster), [due]);
        assert!((cluster.wall().0 / 1_000).abs_diff(due) <= 5, "it starts on time");
    }
}

#[test]
fn run_by_hand_bars_a_second_one_and_outlasts_a_deploy() {
    use crate::jobs::one_off::make_extra_run;

    let mut cluster = Cluster::new(1);
    let calendar = parse("0 0 1 1 *").expect("a calendar");
    let yearly = cron(Cron { overlap: Overlap::Forbid, ..Cron::of(calendar, Job::default()) });
    written(&cluster.deploy(0, &[("tidy", yearly.clone())]));
    let make = |f: &Cluster| make_extra_run(f.hosts[0].node.as_ref().unwrap().view(), &key("tidy"), 1);
    let (service, job) = make(&cluster).unwrap();
    let timeout = Duration::from_secs(5);
    cluster.request(0, Request::Add { service, specification: Box::new(job), ack: Ack::All, timeout });
    cluster.until("it runs", 10, |f| f.hosts[0].running.len() == 1);
    assert!(make(&cluster).is_err());
    assert!(written(&cluster.deploy(0, &[("tidy", yearly)])).warnings.is_empty());
    cluster.run(Duration::from_secs(30));
    assert_eq!(cluster.hosts[0].running.len(), 1);
}
