//! What has waited long goes where it would have gone at once: its ladder counts from when somebody can take it.

use std::collections::BTreeSet;

use dunlin_core::contract::Exit;
use dunlin_gossip::model::{Constraint, ConstraintOp, Job, Mode, RestartCondition, Service};
use dunlin_gossip::time::Duration;

use crate::flock::{Flock, key, service};
use crate::written;

/// On how many hosts a service runs.
fn hosts(flock: &Flock, service: &str) -> usize {
    flock.placed(service).into_iter().map(|(_, host)| host).collect::<BTreeSet<usize>>().len()
}

fn starts(flock: &Flock) -> usize {
    flock.hosts.iter().map(|host| host.starts.len()).sum()
}

/// Three nodes that are full of `bulk`, and so many replicas of `web` that have waited there.
fn full(replicas: u32) -> (Flock, Service, Service) {
    let mut flock = Flock::new(3);
    let (mut bulk, mut web) = (service(3), service(replicas));
    (bulk.spec.reservation.cpu_milli, web.spec.reservation.cpu_milli) = (900, 300);
    written(&flock.deploy(0, &[("bulk", bulk.clone())]));
    flock.until("each node has one", 5, |f| f.is_up("bulk", 3));
    written(&flock.deploy(0, &[("bulk", bulk.clone()), ("web", web.clone())]));
    flock.run(Duration::from_secs(10));
    assert!(flock.placed("web").is_empty(), "{}", flock.describe());
    (flock, bulk, web)
}

/// A job that fills a node with each of its slots, so many of them at a time.
fn long_job(parallelism: u32) -> Service {
    let mut job = service(1);
    job.mode = Mode::Job(Job { completions: 30, parallelism, ..Job::default() });
    job.spec.restart.condition = RestartCondition::OnFailure;
    job.spec.reservation.cpu_milli = 900;
    job
}

/// Three nodes, each with a slot of a long job, and so many replicas of `web` that have waited there.
fn beside_a_job(replicas: u32, cpu_milli: u64) -> Flock {
    let mut flock = Flock::new(3);
    let (job, mut web) = (long_job(3), service(replicas));
    web.spec.reservation.cpu_milli = cpu_milli;
    written(&flock.deploy(0, &[("job", job.clone())]));
    flock.until("each node has a slot", 5, |f| f.placed("job").len() == 3);
    written(&flock.deploy(0, &[("job", job), ("web", web)]));
    flock.run(Duration::from_secs(10));
    assert!(flock.placed("web").is_empty(), "{}", flock.describe());
    flock
}

/// The one process of a host ends.
fn end(flock: &mut Flock, host: usize, exit: Exit) {
    let alloc = *flock.hosts[host].running.keys().next().expect("it runs");
    flock.exit(host, alloc, exit);
}

#[test]
fn what_started_nowhere_is_spread_once_its_file_is_right() {
    let mut flock = Flock::new(3);
    flock.hosts.iter_mut().for_each(|host| host.broken = true);
    written(&flock.deploy(0, &[("web", service(3))]));
    flock.run(Duration::from_secs(5));
    let before = starts(&flock);
    flock.hosts.iter_mut().for_each(|host| host.broken = false);
    let mut right = service(3);
    right.spec.environment.insert("VERSION".into(), "2".into());
    written(&flock.deploy(0, &[("web", right)]));
    flock.until("three are up", 10, |f| f.is_up("web", 3));
    flock.run(Duration::from_secs(5));
    assert_eq!((hosts(&flock, "web"), starts(&flock) - before), (3, 3), "{}", flock.describe());
}

#[test]
fn a_job_whose_constraint_is_corrected_is_claimed_once() {
    let mut flock = Flock::new(3);
    let mut sum = service(1);
    sum.mode = Mode::Job(Job::default());
    sum.spec.restart.condition = RestartCondition::OnFailure;
    let (attribute, value) = ("node.labels.zone".to_string(), "mars".to_string());
    sum.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value });
    written(&flock.deploy(0, &[("sum", sum.clone())]));
    flock.run(Duration::from_secs(10));
    sum.spec.constraints.clear();
    written(&flock.deploy(1, &[("sum", sum)]));
    flock.until("it runs", 5, |f| f.placed("sum").len() == 1);
    flock.run(Duration::from_secs(5));
    let events = flock.hosts.iter().flat_map(|host| &host.events);
    let claims = events.filter(|event| event.reason.to_string().starts_with("claimed, ")).count();
    assert_eq!((claims, starts(&flock)), (1, 1), "{}", flock.describe());
}

#[test]
fn room_that_several_nodes_have_at_once_is_shared() {
    let (mut flock, _, web) = full(3);
    written(&flock.deploy(0, &[("web", web)]));
    flock.until("all have room", 15, |f| f.is_up("web", 3));
    flock.run(Duration::from_secs(5));
    assert_eq!((hosts(&flock, "web"), starts(&flock)), (3, 6), "{}", flock.describe());
}

#[test]
fn what_matters_more_from_now_on_ends_one_and_not_one_on_each_node() {
    let (mut flock, bulk, mut web) = full(1);
    web.spec.priority = 5;
    written(&flock.deploy(0, &[("bulk", bulk), ("web", web)]));
    flock.until("it has room", 20, |f| f.is_up("web", 1));
    flock.run(Duration::from_secs(20));
    assert_eq!((flock.placed("bulk").len(), starts(&flock)), (2, 4), "{}", flock.describe());
}

#[test]
fn what_nothing_makes_way_for_holds_up_nobody() {
    // Replicas that are alike, and such as have to be looked at one by one.
    for (services, replicas) in [(1, 70), (70, 1)] {
        let (mut flock, bulk, mut web) = full(1);
        let mut stuck = service(replicas);
        let (attribute, value) = ("node.labels.gpu".to_string(), "yes".to_string());
        stuck.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value });
        (web.spec.priority, stuck.spec.priority) = (5, 6);
        let names: Vec<String> = (0..services).map(|n| format!("stuck-{n}")).collect();
        let mut all = vec![("bulk", bulk), ("web", web)];
        all.extend(names.iter().map(|name| (name.as_str(), stuck.clone())));
        written(&flock.deploy(0, &all));
        flock.until("something has made way for web", 30, |f| f.is_up("web", 1));
    }
}

#[test]
fn nobody_waits_for_room_that_never_comes_free_while_others_could_make_way() {
    let (mut flock, mut bulk, mut web) = full(1);
    let last = flock.placed("bulk")[2].1;
    flock.hosts[last].stubborn = true;
    (bulk.mode, web.spec.priority) = (Mode::Replicated(2), 5);
    written(&flock.deploy(0, &[("bulk", bulk), ("web", web)]));
    flock.run(Duration::from_secs(60));
    assert!(flock.placed("web").is_empty(), "what stops may still end: {}", flock.describe());
    flock.until("something else has made way", 240, |f| f.is_up("web", 1));
}

#[test]
fn who_waits_beside_a_long_job_gets_the_first_room() {
    // Its slots end together, or one after the other, and the next ones are larger than what waits.
    for (cpu_milli, apart) in [(300, 0), (600, 1)] {
        let mut flock = beside_a_job(3, cpu_milli);
        for host in 0..3 {
            end(&mut flock, host, Exit::Code(0));
            flock.run(Duration::from_secs(apart));
        }
        flock.until("all have room", 5, |f| f.is_up("web", 3));
        assert_eq!((hosts(&flock, "web"), flock.placed("job").len()), (3, 0), "{}", flock.describe());
    }
}

#[test]
fn an_agent_that_begins_anew_passes_over_what_waits_once_at_most() {
    let mut flock = beside_a_job(2, 600);
    end(&mut flock, 0, Exit::Code(0));
    flock.until("one has the first room", 5, |f| f.is_up("web", 1));
    // It has room when it comes, and does not know who had none before.
    flock.kill_agent(1);
    end(&mut flock, 1, Exit::Code(0));
    flock.boot(1);
    flock.run(Duration::from_secs(3));
    end(&mut flock, 2, Exit::Code(0));
    flock.until("both have room", 5, |f| f.is_up("web", 2));
    let starts = flock.hosts.iter().flat_map(|host| &host.starts);
    assert_eq!(starts.filter(|start| start.replica.service == key("web")).count(), 2, "{}", flock.describe());
}

#[test]
fn who_comes_late_gives_its_first_room_to_what_waits_too() {
    let mut flock = Flock::new(3);
    // It was lost lately, and takes only what fits nowhere else.
    flock.kill_agent(1);
    flock.hosts[1].crashed = true;
    flock.boot(1);
    flock.run(Duration::from_secs(15));
    let (mut bulk, job, mut web) = (service(2), long_job(1), service(1));
    (bulk.spec.reservation.cpu_milli, web.spec.reservation.cpu_milli) = (900, 300);
    written(&flock.deploy(0, &[("bulk", bulk.clone())]));
    flock.until("the others are full", 5, |f| f.is_up("bulk", 2));
    written(&flock.deploy(0, &[("bulk", bulk.clone()), ("job", job.clone())]));
    flock.until("it has the job", 10, |f| f.placed("job") == [("1".to_string(), 1)]);
    written(&flock.deploy(0, &[("bulk", bulk), ("job", job), ("web", web)]));
    flock.run(Duration::from_secs(5));
    end(&mut flock, 1, Exit::Code(0));
    flock.until("it has room", 5, |f| f.is_up("web", 1));
}

#[test]
fn what_counted_on_room_that_others_got_ends_one_and_not_one_on_each_node() {
    let mut flock = Flock::new(3);
    let (mut bulk, mut web) = (service(3), service(2));
    (bulk.spec.reservation.cpu_milli, web.spec.reservation.cpu_milli, web.spec.priority) = (900, 900, 5);
    written(&flock.deploy(0, &[("bulk", bulk.clone())]));
    flock.until("each node has one", 5, |f| f.is_up("bulk", 3));
    // The last one takes its time to stop: either replica of `web` could have its room.
    let last = flock.placed("bulk")[2].1;
    flock.hosts[last].stubborn = true;
    bulk.mode = Mode::Replicated(2);
    written(&flock.deploy(0, &[("bulk", bulk.clone())]));
    flock.run(Duration::from_secs(1));
    written(&flock.deploy(last, &[("bulk", bulk), ("web", web)]));
    flock.run(Duration::from_secs(5));
    flock.hosts[last].stubborn = false;
    end(&mut flock, last, Exit::Signal(9));
    flock.until("both have room", 20, |f| f.is_up("web", 2));
    flock.run(Duration::from_secs(20));
    assert_eq!((flock.placed("bulk").len(), starts(&flock)), (1, 5), "{}", flock.describe());
}
