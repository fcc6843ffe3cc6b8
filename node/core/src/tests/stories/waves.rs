//! Deploys in waves: a few nodes apply the deploy first, and the rest follow.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::model::{Job, Mode, RestartCondition, Service, ServiceName, WaveSize, Waves};
use dunlin_gossip::time::Duration;

use crate::contract::{Ack, Exit, Reply, Request, RolloutOrder};
use crate::query::{self, WaveRow};
use crate::tests::stories::cluster::{Cluster, key, service, stack};
use crate::tests::stories::{refused, written};

const WAIT: Duration = Duration::from_secs(5);

fn staged(first: WaveSize, services: &[(&str, Service)]) -> Request {
    let services = services.iter().map(|(name, s)| (ServiceName::new(name).expect("a name"), s.clone())).collect();
    let waves = Some(Waves { first, wait: WAIT });
    let timeout = Duration::from_secs(5);
    Request::Deploy {
        stack: stack(),
        services,
        policies: BTreeMap::new(),
        waves,
        options: Default::default(),
        ack: Ack::All,
        timeout,
    }
}

fn in_waves(cluster: &mut Cluster, n: usize, first: WaveSize, services: &[(&str, Service)]) -> Reply {
    let id = cluster.request(n, staged(first, services));
    cluster.reply(id)
}

fn newer(replicas: u32) -> Service {
    let mut newer = service(replicas);
    newer.spec.environment.insert("NEW".into(), "yes".into());
    newer
}

fn wave(cluster: &Cluster, n: usize) -> Option<WaveRow> {
    let rows = query::stacks(cluster.hosts[n].node.as_ref()?);
    rows.into_iter().find_map(|row| row.wave)
}

/// Returns the nodes of the current first wave, as host `n` sees them.
fn first_wave(cluster: &Cluster, n: usize) -> BTreeSet<usize> {
    let row = wave(cluster, n).expect("a wave is on");
    let is_named = |m: &usize| row.nodes.iter().any(|node| node.node == cluster.hosts[*m].header.name.to_string());
    (0..cluster.hosts.len()).filter(is_named).collect()
}

/// Returns the hosts that run the new revision.
fn new_on(cluster: &Cluster) -> BTreeSet<usize> {
    let is_new = |n: &usize| cluster.hosts[*n].running.values().any(|spec| spec.environment.contains_key("NEW"));
    (0..cluster.hosts.len()).filter(is_new).collect()
}

fn global(newer: bool) -> Service {
    let mut global = if newer { self::newer(1) } else { service(1) };
    global.mode = Mode::Global;
    global
}

#[test]
fn other_nodes_follow_after_healthy_first_wave() {
    let mut cluster = Cluster::new(4);
    written(&cluster.deploy(0, &[("web", service(8))]));
    cluster.until("all replicas run", 20, |f| f.is_up("web", 8));
    let before = cluster.now;
    written(&in_waves(&mut cluster, 0, WaveSize::Nodes(1), &[("web", newer(8))]));
    let acting = first_wave(&cluster, 0);
    assert_eq!((acting.len(), acting == first_wave(&cluster, 3)), (1, true), "all agree on the first wave");
    cluster.run(Duration::from_secs(4));
    assert_eq!(new_on(&cluster), acting, "what the first node runs has changed, and nothing else");
    let row = wave(&cluster, 3).expect("it is on");
    assert_eq!((row.nodes[0].state.as_str(), row.stays), ("acting", false));
    let held_back = cluster.ps(3).into_iter().filter(|row| row.detail.contains("first wave")).count();
    assert!(held_back >= 4, "ps says why the others keep their revision");
    cluster.until("the others have followed", 30, |f| {
        new_on(f).len() == 4 && f.is_up("web", 8) && (0..4).all(|n| wave(f, n).is_none())
    });
    assert!(cluster.now > before + WAIT, "not before the wait was over");
    cluster.until("nothing old is left", 30, |f| {
        let running = f.hosts.iter().flat_map(|host| host.running.values());
        running.filter(|spec| spec.environment.contains_key("NEW")).count() == 8
            && f.hosts.iter().map(|host| host.running.len()).sum::<usize>() == 8
    });
}

#[test]
fn global_service_updates_whichever_node_is_first() {
    let mut cluster = Cluster::new(4);
    written(&cluster.deploy(0, &[("agent", global(false))]));
    cluster.until("it runs everywhere", 20, |f| f.is_up("agent", 4));
    for newer in [true, false, true, false] {
        written(&in_waves(&mut cluster, 0, WaveSize::Nodes(1), &[("agent", global(newer))]));
        cluster.until("the others have followed", 60, |f| {
            let new = if newer { 4 } else { 0 };
            new_on(f).len() == new && f.is_up("agent", 4) && (0..4).all(|n| wave(f, n).is_none())
        });
    }
}

#[test]
fn agent_restart_holds_wave_and_all_nodes_agree() {
    let mut cluster = Cluster::new(4);
    written(&cluster.deploy(0, &[("agent", global(false))]));
    cluster.until("it runs everywhere", 20, |f| f.is_up("agent", 4));
    written(&in_waves(&mut cluster, 0, WaveSize::Percent(26), &[("agent", global(true)), ("extra", newer(2))]));
    let acting = first_wave(&cluster, 0);
    assert_eq!(acting.len(), 2, "26% of 4, rounded up");
    cluster.run(Duration::from_secs(2));
    assert_eq!(new_on(&cluster), acting);
    let one = *acting.first().expect("two");
    let other = (0..4).find(|n| !acting.contains(n)).expect("two others");
    for n in [one, other] {
        cluster.kill_agent(n);
        cluster.boot(n);
    }
    cluster.run(Duration::from_secs(60));
    assert_eq!(new_on(&cluster), acting, "nobody else has followed");
    for n in 0..4 {
        let row = wave(&cluster, n).expect("it is still on");
        let states: BTreeSet<&str> = row.nodes.iter().map(|node| node.state.as_str()).collect();
        assert_eq!((row.stays, states.contains("restarted")), (true, true), "{}", row.text);
    }
    assert!(refused(&scale(&mut cluster, 0)).1.contains("--activate"));
    // Deploy the same services without waves.
    let all = [("agent", global(true)), ("extra", newer(2))];
    written(&cluster.deploy(other, &all));
    cluster.until("all have followed", 60, |f| {
        new_on(f).len() == 4 && f.is_up("agent", 4) && f.is_up("extra", 2) && (0..4).all(|n| wave(f, n).is_none())
    });
}

fn scale(cluster: &mut Cluster, n: usize) -> Reply {
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let request = cluster.request(n, Request::Scale { service: key("extra"), replicas: 3, ack, timeout });
    cluster.reply(request)
}

#[test]
fn new_stack_starts_one_replica_and_plain_deploy_cancels_wave() {
    let mut cluster = Cluster::new(5);
    written(&in_waves(&mut cluster, 1, WaveSize::Nodes(2), &[("web", newer(6))]));
    cluster.run(Duration::from_secs(4));
    let running: usize = cluster.hosts.iter().map(|host| host.running.len()).sum();
    assert_eq!(running, 1, "the first replica alone");
    written(&cluster.deploy(4, &[("web", service(6))]));
    cluster.until("the plain deploy is in force", 30, |f| {
        new_on(f).is_empty() && f.is_up("web", 6) && (0..5).all(|n| wave(f, n).is_none())
    });
    // Removing the stack cancels a wave too.
    written(&in_waves(&mut cluster, 0, WaveSize::Nodes(1), &[("web", newer(6))]));
    let ack = Ack::All;
    let timeout = Duration::from_secs(5);
    let remove = cluster.request(2, Request::Remove { stack: stack(), ack, timeout });
    written(&cluster.reply(remove));
    cluster.until("nothing runs", 30, |f| f.hosts.iter().all(|host| host.running.is_empty()));
    assert!(cluster.hosts.iter().all(|host| query::stacks(host.node.as_ref().expect("it runs")).is_empty()));
}

fn all_at<'a>(names: &'a [String], version: &str) -> Vec<(&'a str, Service)> {
    let mut service = service(0);
    service.spec.environment.insert("VERSION".into(), version.into());
    names.iter().map(|name| (name.as_str(), service.clone())).collect()
}

/// The end of a wave writes three records per service. A removal writes one per kept revision.
#[test]
fn stack_of_350_services_completes_wave_and_removal() {
    let mut cluster = Cluster::new(3);
    let names: Vec<String> = (0..350).map(|n| format!("s{n}")).collect();
    written(&cluster.deploy(0, &all_at(&names, "1")));
    written(&in_waves(&mut cluster, 0, WaveSize::Nodes(1), &all_at(&names, "2")));
    assert!(wave(&cluster, 0).is_some());
    cluster.until("the others have followed", 30, |f| (0..3).all(|n| wave(f, n).is_none()));
    written(&cluster.deploy(0, &all_at(&names, "3")));
    // Nodes do not accept that many records from one node at once.
    cluster.run(Duration::from_secs(10));
    let ack = Ack::All;
    let timeout = Duration::from_secs(5);
    let remove = cluster.request(0, Request::Remove { stack: stack(), ack, timeout });
    written(&cluster.reply(remove));
}

#[test]
fn undo_is_refused_during_wave() {
    let mut cluster = Cluster::new(3);
    let mut second = service(3);
    second.spec.environment.insert("VERSION".into(), "2".into());
    for version in [service(3), second] {
        written(&cluster.deploy(0, &[("web", version)]));
        cluster.run(Duration::from_secs(20));
    }
    written(&in_waves(&mut cluster, 0, WaveSize::Nodes(1), &[("web", newer(3))]));
    let order = RolloutOrder::Undo { to: None };
    let ack = Ack::Default;
    let undo = cluster.request(0, Request::Rollout { service: key("web"), order, ack, timeout: WAIT });
    let text = refused(&cluster.reply(undo)).1;
    assert!(text.contains("first wave"), "{text}");
}

/// The scale request arrives before the deploy is on disk.
#[test]
fn scale_is_refused_during_simultaneous_wave() {
    let mut cluster = Cluster::new(3);
    written(&cluster.deploy(0, &[("extra", service(1))]));
    let deploy = cluster.request(0, staged(WaveSize::Nodes(1), &[("extra", newer(1))]));
    let text = refused(&scale(&mut cluster, 0)).1;
    assert!(text.contains("first wave"), "{text}");
    written(&cluster.reply(deploy));
}

/// The removal arrives before the deploy is on disk.
#[test]
fn removal_cancels_simultaneous_wave() {
    let mut cluster = Cluster::new(3);
    written(&cluster.deploy(0, &[("web", service(3))]));
    cluster.until("all replicas run", 20, |f| f.is_up("web", 3));
    let deploy = cluster.request(0, staged(WaveSize::Nodes(1), &[("web", newer(3))]));
    let remove = cluster.request(0, Request::Remove { stack: stack(), ack: Ack::Default, timeout: WAIT });
    written(&cluster.reply(remove));
    written(&cluster.reply(deploy));
    // By then a surviving wave would have ended and restored the stack.
    cluster.run(WAIT * 4);
    assert!(cluster.hosts.iter().all(|host| host.running.is_empty()), "{}", cluster.describe());
    assert!(cluster.hosts.iter().all(|host| query::stacks(host.node.as_ref().expect("it runs")).is_empty()));
}

/// The new deploy is being written to disk when the wave that it replaces would end.
#[test]
fn end_of_wave_does_not_undo_simultaneous_deploy() {
    let mut cluster = Cluster::new(3);
    written(&cluster.deploy(0, &[("web", service(3))]));
    cluster.until("all replicas run", 20, |f| f.is_up("web", 3));
    written(&in_waves(&mut cluster, 0, WaveSize::Nodes(1), &[("web", newer(3))]));
    let acting = first_wave(&cluster, 0);
    let one = *acting.first().expect("one");
    let is_new = |f: &Cluster| f.hosts[one].running.values().all(|spec| spec.environment.contains_key("NEW"));
    cluster.until("the first node is updated", 10, |f| new_on(f) == acting && is_new(f) && f.is_up("web", 3));
    // The node ends the wave as soon as it reports "well". Once the deploy is on disk, the wave no longer exists here.
    let would_end = |f: &Cluster| wave(f, one).is_some_and(|row| row.nodes[0].state == "well");
    assert!(!would_end(&cluster), "the deploy comes before the end");
    cluster.hosts[one].disk_latency = WAIT * 2;
    let services = [(key("web").service, service(3))].into();
    let policies = BTreeMap::new();
    let waves = None;
    let ack = Ack::Default;
    let timeout = WAIT * 3;
    let deploy = cluster.request(
        one,
        Request::Deploy { stack: stack(), services, policies, waves, options: Default::default(), ack, timeout },
    );
    cluster.until("the wave would end while the deploy is on its way", 9, would_end);
    assert!(!cluster.replies.contains_key(&deploy), "it is not on disk yet");
    written(&cluster.reply(deploy));
    cluster.hosts[one].disk_latency = Duration::from_millis(1);
    cluster.run(WAIT);
    cluster.until("the old file is in force", 30, |f| new_on(f).is_empty() && f.is_up("web", 3));
}

/// The first node is partitioned. It ends the wave after a later deploy that it has not received.
#[test]
fn end_of_wave_does_not_undo_deploy_across_partition() {
    let third = |replicas| {
        let mut third = service(replicas);
        third.spec.environment.insert("NEW".into(), "third".into());
        third
    };
    for scaled_since in [false, true] {
        let mut cluster = Cluster::new(4);
        written(&cluster.deploy(0, &[("web", service(4)), ("extra", service(1))]));
        cluster.until("all replicas run", 20, |f| f.is_up("web", 4) && f.is_up("extra", 1));
        written(&in_waves(&mut cluster, 0, WaveSize::Nodes(1), &[("web", newer(4)), ("extra", newer(1))]));
        let one = *first_wave(&cluster, 0).first().expect("one");
        let others: Vec<usize> = (0..4).filter(|n| *n != one).collect();
        cluster.cut.extend(others.iter().map(|other| (one, *other)));
        written(&cluster.deploy(others[0], &[("web", third(4)), ("extra", third(1))]));
        cluster.run(Duration::from_secs(1));
        written(&scale(&mut cluster, others[1]));
        assert!(wave(&cluster, one).is_some(), "the end comes last");
        cluster.until("the wave has ended behind the partition", 30, |f| wave(f, one).is_none());
        if scaled_since {
            written(&scale(&mut cluster, one));
        }
        cluster.cut.clear();
        cluster.until("what was deployed last runs everywhere", 120, |f| {
            let mut running = f.hosts.iter().flat_map(|host| host.running.values());
            running.all(|spec| spec.environment.get("NEW").is_some_and(|new| new == "third"))
                && f.is_up("web", 4)
                && f.is_up("extra", 3)
        });
    }
}

/// All nodes know that the wave has ended, so a later deploy does not automatically win over a concurrent scale.
#[test]
fn concurrent_writes_after_wave_stay_a_conflict() {
    let mut cluster = Cluster::new(4);
    written(&cluster.deploy(0, &[("extra", service(1))]));
    cluster.until("it runs", 20, |f| f.is_up("extra", 1));
    written(&in_waves(&mut cluster, 0, WaveSize::Nodes(1), &[("extra", newer(1))]));
    let one = *first_wave(&cluster, 0).first().expect("one");
    cluster.until("the wave has ended", 30, |f| (0..4).all(|n| wave(f, n).is_none()) && f.is_up("extra", 1));
    let others: Vec<usize> = (0..4).filter(|n| *n != one).collect();
    cluster.cut.extend(others.iter().map(|other| (one, *other)));
    written(&scale(&mut cluster, one));
    written(&cluster.deploy(others[0], &[("extra", service(2))]));
    cluster.cut.clear();
    let has_conflict = |f: &Cluster, n: usize| {
        let rows = query::conflicts(f.hosts[n].node.as_ref().expect("it is up"));
        rows.iter().any(|row| row.what == key("extra").to_string())
    };
    cluster.until("all know of both", 120, |f| (0..4).all(|n| has_conflict(f, n)));
    cluster.run(Duration::from_secs(20));
    assert!((0..4).all(|n| has_conflict(&cluster, n)), "the conflict must remain");
}

/// The first nodes apply a deploy without the job. One of them is the node that deletes stale slot results.
#[test]
fn job_does_not_rerun_during_wave_that_omits_it() {
    let mut cluster = Cluster::new(3);
    let mut job = service(1);
    job.mode = Mode::Job(Job::default());
    job.spec.restart.condition = RestartCondition::OnFailure;
    written(&cluster.deploy(0, &[("web", service(3)), ("sum", job)]));
    cluster.until("all of it runs", 20, |f| f.is_up("web", 3) && f.placed("sum").len() == 1);
    let (_, on) = cluster.placed("sum")[0];
    let mut running = cluster.hosts[on].running.iter();
    let alloc = running.find(|(_, spec)| spec.replica.service == key("sum")).map(|(alloc, _)| *alloc);
    cluster.exit(on, alloc.expect("it runs"), Exit::Code(0));
    let is_done = |f: &Cluster, n: usize| {
        let view = f.hosts[n].node.as_ref().expect("it is up").view();
        view.tally(&key("sum")).succeeded == 1
    };
    cluster.until("all know that it is done", 10, |f| (0..3).all(|n| is_done(f, n)));
    // The first wave is drawn again for each deploy.
    let is_drawn = |f: &Cluster| wave(f, 0).is_some() && first_wave(f, 0).is_superset(&BTreeSet::from([0, on]));
    while !is_drawn(&cluster) {
        written(&in_waves(&mut cluster, 0, WaveSize::Nodes(2), &[("web", newer(3))]));
    }
    cluster.kill_agent(0);
    cluster.boot(0);
    cluster.run(Duration::from_secs(180));
    assert!(wave(&cluster, 0).is_some_and(|row| row.stays), "it is still on");
    let begun = cluster.hosts.iter().flat_map(|host| &host.starts).filter(|spec| spec.replica.service == key("sum"));
    assert_eq!(begun.count(), 1, "{}", cluster.describe());
}

#[test]
fn first_wave_of_all_nodes_is_a_plain_deploy() {
    let mut cluster = Cluster::new(2);
    written(&in_waves(&mut cluster, 0, WaveSize::Nodes(2), &[("web", newer(2))]));
    assert!(wave(&cluster, 0).is_none(), "a wave of all nodes is no wave");
    cluster.until("it runs", 20, |f| f.is_up("web", 2));
}

#[test]
fn replica_that_cannot_start_holds_wave() {
    let mut cluster = Cluster::new(3);
    written(&cluster.deploy(0, &[("web", service(3))]));
    cluster.until("all replicas run", 20, |f| f.is_up("web", 3));
    cluster.hosts.iter_mut().for_each(|host| host.fails_starts = true);
    written(&in_waves(&mut cluster, 0, WaveSize::Nodes(1), &[("web", newer(3))]));
    cluster.run(Duration::from_secs(90));
    assert!(new_on(&cluster).is_empty(), "nothing new could be started");
    let kept = cluster.hosts.iter().map(|host| host.running.len()).sum::<usize>();
    assert!(kept >= 2, "the other nodes keep their replicas");
    let row = wave(&cluster, 0).expect("it is on");
    assert_eq!((row.stays, row.nodes[0].state.as_str()), (true, "refused"));
    cluster.hosts.iter_mut().for_each(|host| host.fails_starts = false);
    cluster.run(Duration::from_secs(1_800));
    assert!(wave(&cluster, 0).is_some(), "an expired refusal does not release the wave");
}
