//! Replicas that waited long are placed as if they were new: the ladder's delays count from when a node can take them.

use std::collections::BTreeSet;

use dunlin_gossip::model::{Constraint, ConstraintOp, Job, Mode, RestartCondition, Service};
use dunlin_gossip::time::Duration;

use crate::contract::Exit;
use crate::tests::stories::cluster::{Cluster, key, service};
use crate::tests::stories::written;

/// Counts the hosts that run a service.
fn hosts(cluster: &Cluster, service: &str) -> usize {
    cluster.placed(service).into_iter().map(|(_, host)| host).collect::<BTreeSet<usize>>().len()
}

fn starts(cluster: &Cluster) -> usize {
    cluster.hosts.iter().map(|host| host.starts.len()).sum()
}

/// Returns three nodes that `bulk` fills, with `replicas` waiting replicas of `web`.
fn full(replicas: u32) -> (Cluster, Service, Service) {
    let mut cluster = Cluster::new(3);
    let mut bulk = service(3);
    let mut web = service(replicas);
    bulk.spec.reservation.cpu_milli = 900;
    web.spec.reservation.cpu_milli = 300;
    written(&cluster.deploy(0, &[("bulk", bulk.clone())]));
    cluster.until("each node has one", 5, |f| f.is_up("bulk", 3));
    written(&cluster.deploy(0, &[("bulk", bulk.clone()), ("web", web.clone())]));
    cluster.run(Duration::from_secs(10));
    assert!(cluster.placed("web").is_empty(), "{}", cluster.describe());
    (cluster, bulk, web)
}

/// Returns a job of 30 slots, each of which fills a node.
fn long_job(parallelism: u32) -> Service {
    let mut job = service(1);
    job.mode = Mode::Job(Job { completions: 30, parallelism, ..Job::default() });
    job.spec.restart.condition = RestartCondition::OnFailure;
    job.spec.reservation.cpu_milli = 900;
    job
}

/// Returns three nodes that each run a slot of a long job, with `replicas` waiting replicas of `web`.
fn beside_a_job(replicas: u32, cpu_milli: u64) -> Cluster {
    let mut cluster = Cluster::new(3);
    let job = long_job(3);
    let mut web = service(replicas);
    web.spec.reservation.cpu_milli = cpu_milli;
    written(&cluster.deploy(0, &[("job", job.clone())]));
    cluster.until("each node has a slot", 5, |f| f.placed("job").len() == 3);
    written(&cluster.deploy(0, &[("job", job), ("web", web)]));
    cluster.run(Duration::from_secs(10));
    assert!(cluster.placed("web").is_empty(), "{}", cluster.describe());
    cluster
}

/// Makes the only process of a host exit.
fn exit_on(cluster: &mut Cluster, host: usize, exit: Exit) {
    let alloc = *cluster.hosts[host].running.keys().next().expect("it runs");
    cluster.exit(host, alloc, exit);
}

#[test]
fn failed_service_is_spread_after_corrected_deploy() {
    let mut cluster = Cluster::new(3);
    cluster.hosts.iter_mut().for_each(|host| host.fails_starts = true);
    written(&cluster.deploy(0, &[("web", service(3))]));
    cluster.run(Duration::from_secs(5));
    let before = starts(&cluster);
    cluster.hosts.iter_mut().for_each(|host| host.fails_starts = false);
    let mut right = service(3);
    right.spec.environment.insert("VERSION".into(), "2".into());
    written(&cluster.deploy(0, &[("web", right)]));
    cluster.until("three are up", 10, |f| f.is_up("web", 3));
    cluster.run(Duration::from_secs(5));
    assert_eq!((hosts(&cluster, "web"), starts(&cluster) - before), (3, 3), "{}", cluster.describe());
}

#[test]
fn job_with_corrected_constraint_is_claimed_once() {
    let mut cluster = Cluster::new(3);
    let mut sum = service(1);
    sum.mode = Mode::Job(Job::default());
    sum.spec.restart.condition = RestartCondition::OnFailure;
    let attribute = "node.labels.zone".to_string();
    let value = "mars".to_string();
    sum.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value });
    written(&cluster.deploy(0, &[("sum", sum.clone())]));
    cluster.run(Duration::from_secs(10));
    sum.spec.constraints.clear();
    written(&cluster.deploy(1, &[("sum", sum)]));
    cluster.until("it runs", 5, |f| f.placed("sum").len() == 1);
    cluster.run(Duration::from_secs(5));
    let events = cluster.hosts.iter().flat_map(|host| &host.events);
    let claims = events.filter(|event| event.reason.code() == "claimed").count();
    assert_eq!((claims, starts(&cluster)), (1, 1), "{}", cluster.describe());
}

#[test]
fn waiting_replicas_spread_over_nodes_freed_together() {
    let (mut cluster, _, web) = full(3);
    written(&cluster.deploy(0, &[("web", web)]));
    cluster.until("all have room", 15, |f| f.is_up("web", 3));
    cluster.run(Duration::from_secs(5));
    assert_eq!((hosts(&cluster, "web"), starts(&cluster)), (3, 6), "{}", cluster.describe());
}

#[test]
fn raised_priority_preempts_on_one_node_only() {
    let (mut cluster, bulk, mut web) = full(1);
    web.spec.priority = 5;
    written(&cluster.deploy(0, &[("bulk", bulk), ("web", web)]));
    cluster.until("it has room", 20, |f| f.is_up("web", 1));
    cluster.run(Duration::from_secs(20));
    assert_eq!((cluster.placed("bulk").len(), starts(&cluster)), (2, 4), "{}", cluster.describe());
}

#[test]
fn replicas_without_preemption_victims_block_no_others() {
    // 70 identical replicas, or 70 services that each need their own search.
    for (services, replicas) in [(1, 70), (70, 1)] {
        let (mut cluster, bulk, mut web) = full(1);
        let mut stuck = service(replicas);
        let attribute = "node.labels.gpu".to_string();
        let value = "yes".to_string();
        stuck.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value });
        web.spec.priority = 5;
        stuck.spec.priority = 6;
        let names: Vec<String> = (0..services).map(|n| format!("stuck-{n}")).collect();
        let mut all = vec![("bulk", bulk), ("web", web)];
        all.extend(names.iter().map(|name| (name.as_str(), stuck.clone())));
        written(&cluster.deploy(0, &all));
        cluster.until("web has preempted a replica", 30, |f| f.is_up("web", 1));
    }
}

#[test]
fn replica_preempts_after_stopping_replica_never_frees_its_room() {
    let (mut cluster, mut bulk, mut web) = full(1);
    let last = cluster.placed("bulk")[2].1;
    cluster.hosts[last].ignores_stops = true;
    bulk.mode = Mode::Replicated(2);
    web.spec.priority = 5;
    written(&cluster.deploy(0, &[("bulk", bulk), ("web", web)]));
    cluster.run(Duration::from_secs(60));
    assert!(cluster.placed("web").is_empty(), "the stopping replica may still exit: {}", cluster.describe());
    cluster.until("another replica is preempted", 240, |f| f.is_up("web", 1));
}

#[test]
fn waiting_replica_gets_first_room_that_long_job_frees() {
    // The job's slots exit together or one by one. Its next slots are larger than the waiting replicas.
    for (cpu_milli, apart) in [(300, 0), (600, 1)] {
        let mut cluster = beside_a_job(3, cpu_milli);
        for host in 0..3 {
            exit_on(&mut cluster, host, Exit::Code(0));
            cluster.run(Duration::from_secs(apart));
        }
        cluster.until("all have room", 5, |f| f.is_up("web", 3));
        assert_eq!((hosts(&cluster, "web"), cluster.placed("job").len()), (3, 0), "{}", cluster.describe());
    }
}

#[test]
fn restarted_agent_passes_over_waiting_replica_at_most_once() {
    let mut cluster = beside_a_job(2, 600);
    exit_on(&mut cluster, 0, Exit::Code(0));
    cluster.until("one has the first room", 5, |f| f.is_up("web", 1));
    // The agent has room when it boots, and does not know which replicas were waiting.
    cluster.kill_agent(1);
    exit_on(&mut cluster, 1, Exit::Code(0));
    cluster.boot(1);
    cluster.run(Duration::from_secs(3));
    exit_on(&mut cluster, 2, Exit::Code(0));
    cluster.until("both have room", 5, |f| f.is_up("web", 2));
    let starts = cluster.hosts.iter().flat_map(|host| &host.starts);
    assert_eq!(starts.filter(|start| start.replica.service == key("web")).count(), 2, "{}", cluster.describe());
}

#[test]
fn held_down_node_gives_first_room_to_waiting_replica() {
    let mut cluster = Cluster::new(3);
    // Node 1 crashed recently, so it takes only replicas that fit nowhere else.
    cluster.kill_agent(1);
    cluster.hosts[1].crashed = true;
    cluster.boot(1);
    cluster.run(Duration::from_secs(15));
    let mut bulk = service(2);
    let job = long_job(1);
    let mut web = service(1);
    bulk.spec.reservation.cpu_milli = 900;
    web.spec.reservation.cpu_milli = 300;
    written(&cluster.deploy(0, &[("bulk", bulk.clone())]));
    cluster.until("the others are full", 5, |f| f.is_up("bulk", 2));
    written(&cluster.deploy(0, &[("bulk", bulk.clone()), ("job", job.clone())]));
    cluster.until("it has the job", 10, |f| f.placed("job") == [("1".to_string(), 1)]);
    written(&cluster.deploy(0, &[("bulk", bulk), ("job", job), ("web", web)]));
    cluster.run(Duration::from_secs(5));
    exit_on(&mut cluster, 1, Exit::Code(0));
    cluster.until("it has room", 5, |f| f.is_up("web", 1));
}

#[test]
fn replica_that_lost_expected_room_preempts_on_one_node_only() {
    let mut cluster = Cluster::new(3);
    let mut bulk = service(3);
    let mut web = service(2);
    bulk.spec.reservation.cpu_milli = 900;
    web.spec.reservation.cpu_milli = 900;
    web.spec.priority = 5;
    written(&cluster.deploy(0, &[("bulk", bulk.clone())]));
    cluster.until("each node has one", 5, |f| f.is_up("bulk", 3));
    // The last replica of `bulk` is slow to stop. Either replica of `web` could get its room.
    let last = cluster.placed("bulk")[2].1;
    cluster.hosts[last].ignores_stops = true;
    bulk.mode = Mode::Replicated(2);
    written(&cluster.deploy(0, &[("bulk", bulk.clone())]));
    cluster.run(Duration::from_secs(1));
    written(&cluster.deploy(last, &[("bulk", bulk), ("web", web)]));
    cluster.run(Duration::from_secs(5));
    cluster.hosts[last].ignores_stops = false;
    exit_on(&mut cluster, last, Exit::Signal(9));
    cluster.until("both have room", 20, |f| f.is_up("web", 2));
    cluster.run(Duration::from_secs(20));
    assert_eq!((cluster.placed("bulk").len(), starts(&cluster)), (1, 5), "{}", cluster.describe());
}
