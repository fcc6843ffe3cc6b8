//! Deploys that some nodes act on first.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::contract::{Ack, Exit, Reply, Request, RolloutOrder};
use dunlin_core::query::{self, WaveRow};
use dunlin_gossip::model::{Job, Mode, RestartCondition, Service, ServiceName, Share, Waves};
use dunlin_gossip::time::Duration;

use crate::flock::{Flock, key, service, stack};
use crate::{refused, written};

const WAIT: Duration = Duration::from_secs(5);

fn staged(first: Share, services: &[(&str, Service)]) -> Request {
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

fn in_waves(flock: &mut Flock, n: usize, first: Share, services: &[(&str, Service)]) -> Reply {
    let id = flock.request(n, staged(first, services));
    flock.reply(id)
}

fn newer(replicas: u32) -> Service {
    let mut newer = service(replicas);
    newer.spec.environment.insert("NEW".into(), "yes".into());
    newer
}

fn wave(flock: &Flock, n: usize) -> Option<WaveRow> {
    let rows = query::stacks(flock.hosts[n].node.as_ref()?);
    rows.into_iter().find_map(|row| row.wave)
}

/// The first nodes of the wave that is on, as a host sees them.
fn first(flock: &Flock, n: usize) -> BTreeSet<usize> {
    let row = wave(flock, n).expect("a wave is on");
    let is_named = |m: &usize| row.nodes.iter().any(|node| node.node == flock.hosts[*m].header.name.to_string());
    (0..flock.hosts.len()).filter(is_named).collect()
}

/// The hosts on which something of the new revision runs.
fn new_on(flock: &Flock) -> BTreeSet<usize> {
    let is_new = |n: &usize| flock.hosts[*n].running.values().any(|spec| spec.environment.contains_key("NEW"));
    (0..flock.hosts.len()).filter(is_new).collect()
}

fn global(newer: bool) -> Service {
    let mut global = if newer { self::newer(1) } else { service(1) };
    global.mode = Mode::Global;
    global
}

#[test]
fn the_others_follow_when_all_stayed_well_on_the_first() {
    let mut flock = Flock::new(4);
    written(&flock.deploy(0, &[("web", service(8))]));
    flock.until("all replicas run", 20, |f| f.is_up("web", 8));
    let before = flock.now;
    written(&in_waves(&mut flock, 0, Share::Nodes(1), &[("web", newer(8))]));
    let acting = first(&flock, 0);
    assert_eq!((acting.len(), acting == first(&flock, 3)), (1, true), "all know who is first");
    flock.run(Duration::from_secs(4));
    assert_eq!(new_on(&flock), acting, "what the first node runs has changed, and nothing else");
    let row = wave(&flock, 3).expect("it is on");
    assert_eq!((row.nodes[0].state, row.stays), ("acting", false));
    let told = flock.ps(3).into_iter().filter(|row| row.detail.contains("first wave")).count();
    assert!(told >= 4, "ps says why the others keep their revision");
    flock.until("the others have followed", 30, |f| {
        new_on(f).len() == 4 && f.is_up("web", 8) && (0..4).all(|n| wave(f, n).is_none())
    });
    assert!(flock.now > before + WAIT, "not before the wait was over");
    flock.until("nothing old is left", 30, |f| {
        let running = f.hosts.iter().flat_map(|host| host.running.values());
        running.filter(|spec| spec.environment.contains_key("NEW")).count() == 8
            && f.hosts.iter().map(|host| host.running.len()).sum::<usize>() == 8
    });
}

#[test]
fn a_global_service_goes_over_on_the_first_nodes_whichever_these_are() {
    let mut flock = Flock::new(4);
    written(&flock.deploy(0, &[("agent", global(false))]));
    flock.until("it runs everywhere", 20, |f| f.is_up("agent", 4));
    for newer in [true, false, true, false] {
        written(&in_waves(&mut flock, 0, Share::Nodes(1), &[("agent", global(newer))]));
        flock.until("the others have followed", 60, |f| {
            let new = if newer { 4 } else { 0 };
            new_on(f).len() == new && f.is_up("agent", 4) && (0..4).all(|n| wave(f, n).is_none())
        });
    }
}

#[test]
fn an_agent_that_starts_again_holds_the_wave_and_whoever_boots_meanwhile_comes_to_the_same_answer() {
    let mut flock = Flock::new(4);
    written(&flock.deploy(0, &[("agent", global(false))]));
    flock.until("it runs everywhere", 20, |f| f.is_up("agent", 4));
    written(&in_waves(&mut flock, 0, Share::Percent(26), &[("agent", global(true)), ("extra", newer(2))]));
    let acting = first(&flock, 0);
    assert_eq!(acting.len(), 2, "26 in 100 of 4, rounded up");
    flock.run(Duration::from_secs(2));
    assert_eq!(new_on(&flock), acting);
    let one = *acting.first().expect("two");
    let other = (0..4).find(|n| !acting.contains(n)).expect("two others");
    for n in [one, other] {
        flock.kill_agent(n);
        flock.boot(n);
    }
    flock.run(Duration::from_secs(60));
    assert_eq!(new_on(&flock), acting, "nobody else has followed");
    for n in 0..4 {
        let row = wave(&flock, n).expect("it is still on");
        let states: BTreeSet<&str> = row.nodes.iter().map(|node| node.state).collect();
        assert_eq!((row.stays, states.contains("restarted")), (true, true), "{}", row.text);
    }
    assert!(refused(&scale(&mut flock, 0)).1.contains("--activate"));
    // The same file at once.
    let all = [("agent", global(true)), ("extra", newer(2))];
    written(&flock.deploy(other, &all));
    flock.until("all have followed", 60, |f| {
        new_on(f).len() == 4 && f.is_up("agent", 4) && f.is_up("extra", 2) && (0..4).all(|n| wave(f, n).is_none())
    });
}

fn scale(flock: &mut Flock, n: usize) -> Reply {
    let (ack, timeout) = (Ack::Default, Duration::from_secs(5));
    let request = flock.request(n, Request::Scale { service: key("extra"), replicas: 3, ack, timeout });
    flock.reply(request)
}

#[test]
fn a_new_stack_begins_with_one_replica_and_an_old_deploy_takes_a_wave_back() {
    let mut flock = Flock::new(5);
    written(&in_waves(&mut flock, 1, Share::Nodes(2), &[("web", newer(6))]));
    flock.run(Duration::from_secs(4));
    let running: usize = flock.hosts.iter().map(|host| host.running.len()).sum();
    assert_eq!(running, 1, "the first replica alone");
    written(&flock.deploy(4, &[("web", service(6))]));
    flock.until("the plain deploy is in force", 30, |f| {
        new_on(f).is_empty() && f.is_up("web", 6) && (0..5).all(|n| wave(f, n).is_none())
    });
    // A removal takes one along as well.
    written(&in_waves(&mut flock, 0, Share::Nodes(1), &[("web", newer(6))]));
    let (ack, timeout) = (Ack::All, Duration::from_secs(5));
    let remove = flock.request(2, Request::Remove { stack: stack(), ack, timeout });
    written(&flock.reply(remove));
    flock.until("nothing runs", 30, |f| f.hosts.iter().all(|host| host.running.is_empty()));
    assert!(flock.hosts.iter().all(|host| query::stacks(host.node.as_ref().expect("it runs")).is_empty()));
}

fn all_at<'a>(names: &'a [String], version: &str) -> Vec<(&'a str, Service)> {
    let mut service = service(0);
    service.spec.environment.insert("VERSION".into(), version.into());
    names.iter().map(|name| (name.as_str(), service.clone())).collect()
}

/// The end of a wave writes three records a service, and a removal one for each revision that is kept.
#[test]
fn a_stack_of_hundreds_of_services_goes_through_a_wave_and_away_as_a_whole() {
    let mut flock = Flock::new(3);
    let names: Vec<String> = (0..350).map(|n| format!("s{n}")).collect();
    written(&flock.deploy(0, &all_at(&names, "1")));
    written(&in_waves(&mut flock, 0, Share::Nodes(1), &all_at(&names, "2")));
    assert!(wave(&flock, 0).is_some());
    flock.until("the others have followed", 30, |f| (0..3).all(|n| wave(f, n).is_none()));
    written(&flock.deploy(0, &all_at(&names, "3")));
    // So much is not taken of one node at once.
    flock.run(Duration::from_secs(10));
    let (ack, timeout) = (Ack::All, Duration::from_secs(5));
    let remove = flock.request(0, Request::Remove { stack: stack(), ack, timeout });
    written(&flock.reply(remove));
}

#[test]
fn nobody_goes_back_what_the_end_of_a_wave_would_undo() {
    let mut flock = Flock::new(3);
    let mut second = service(3);
    second.spec.environment.insert("VERSION".into(), "2".into());
    for version in [service(3), second] {
        written(&flock.deploy(0, &[("web", version)]));
        flock.run(Duration::from_secs(20));
    }
    written(&in_waves(&mut flock, 0, Share::Nodes(1), &[("web", newer(3))]));
    let (order, ack) = (RolloutOrder::Undo { to: None }, Ack::Default);
    let undo = flock.request(0, Request::Rollout { service: key("web"), order, ack, timeout: WAIT });
    let text = refused(&flock.reply(undo)).1;
    assert!(text.contains("first wave"), "{text}");
}

/// The scaling comes before the deploy is on disk.
#[test]
fn nobody_scales_what_the_end_of_a_wave_of_the_same_moment_would_undo() {
    let mut flock = Flock::new(3);
    written(&flock.deploy(0, &[("extra", service(1))]));
    let deploy = flock.request(0, staged(Share::Nodes(1), &[("extra", newer(1))]));
    let text = refused(&scale(&mut flock, 0)).1;
    assert!(text.contains("first wave"), "{text}");
    written(&flock.reply(deploy));
}

/// The removal comes before the deploy is on disk.
#[test]
fn a_removal_takes_a_wave_of_the_same_moment_along() {
    let mut flock = Flock::new(3);
    written(&flock.deploy(0, &[("web", service(3))]));
    flock.until("all replicas run", 20, |f| f.is_up("web", 3));
    let deploy = flock.request(0, staged(Share::Nodes(1), &[("web", newer(3))]));
    let remove = flock.request(0, Request::Remove { stack: stack(), ack: Ack::Default, timeout: WAIT });
    written(&flock.reply(remove));
    written(&flock.reply(deploy));
    // By then the wave would have ended, and the stack be back.
    flock.run(WAIT * 4);
    assert!(flock.hosts.iter().all(|host| host.running.is_empty()), "{}", flock.describe());
    assert!(flock.hosts.iter().all(|host| query::stacks(host.node.as_ref().expect("it runs")).is_empty()));
}

/// It is on its way to disk when the wave that it replaces would end.
#[test]
fn the_end_of_a_wave_does_not_undo_a_deploy_of_the_same_moment() {
    let mut flock = Flock::new(3);
    written(&flock.deploy(0, &[("web", service(3))]));
    flock.until("all replicas run", 20, |f| f.is_up("web", 3));
    written(&in_waves(&mut flock, 0, Share::Nodes(1), &[("web", newer(3))]));
    let acting = first(&flock, 0);
    let one = *acting.first().expect("one");
    let is_new = |f: &Flock| f.hosts[one].running.values().all(|spec| spec.environment.contains_key("NEW"));
    flock.until("the first node has gone over", 10, |f| new_on(f) == acting && is_new(f) && f.is_up("web", 3));
    // It ends the wave as soon as it says that all is well. Once the deploy is on disk there is no wave here any more.
    let would_end = |f: &Flock| wave(f, one).is_some_and(|row| row.nodes[0].state == "well");
    assert!(!would_end(&flock), "the deploy comes before the end");
    flock.hosts[one].disk_takes = WAIT * 2;
    let services = [(key("web").service, service(3))].into();
    let (policies, waves, ack, timeout) = (BTreeMap::new(), None, Ack::Default, WAIT * 3);
    let deploy = flock.request(
        one,
        Request::Deploy { stack: stack(), services, policies, waves, options: Default::default(), ack, timeout },
    );
    flock.until("the wave would end while the deploy is on its way", 9, would_end);
    assert!(!flock.replies.contains_key(&deploy), "it is not on disk yet");
    written(&flock.reply(deploy));
    flock.hosts[one].disk_takes = Duration::from_millis(1);
    flock.run(WAIT);
    flock.until("the old file is in force", 30, |f| new_on(f).is_empty() && f.is_up("web", 3));
}

/// The first node is cut off, and ends the wave after a later deploy of which it knows nothing.
#[test]
fn the_end_of_a_wave_does_not_undo_a_deploy_from_the_other_side_of_a_cut() {
    let third = |replicas| {
        let mut third = service(replicas);
        third.spec.environment.insert("NEW".into(), "third".into());
        third
    };
    for scaled_since in [false, true] {
        let mut flock = Flock::new(4);
        written(&flock.deploy(0, &[("web", service(4)), ("extra", service(1))]));
        flock.until("all replicas run", 20, |f| f.is_up("web", 4) && f.is_up("extra", 1));
        written(&in_waves(&mut flock, 0, Share::Nodes(1), &[("web", newer(4)), ("extra", newer(1))]));
        let one = *first(&flock, 0).first().expect("one");
        let others: Vec<usize> = (0..4).filter(|n| *n != one).collect();
        flock.cut.extend(others.iter().map(|other| (one, *other)));
        written(&flock.deploy(others[0], &[("web", third(4)), ("extra", third(1))]));
        flock.run(Duration::from_secs(1));
        written(&scale(&mut flock, others[1]));
        assert!(wave(&flock, one).is_some(), "the end comes last");
        flock.until("the wave has ended behind the cut", 30, |f| wave(f, one).is_none());
        if scaled_since {
            written(&scale(&mut flock, one));
        }
        flock.cut.clear();
        flock.until("what was deployed last runs everywhere", 120, |f| {
            let mut running = f.hosts.iter().flat_map(|host| host.running.values());
            running.all(|spec| spec.environment.get("NEW").is_some_and(|new| new == "third"))
                && f.is_up("web", 4)
                && f.is_up("extra", 3)
        });
    }
}

/// All of them know of the end, so that what is deployed later is not meant to outlive what is scaled at the same time.
#[test]
fn what_is_written_on_both_sides_of_a_cut_after_a_wave_is_for_people_to_settle() {
    let mut flock = Flock::new(4);
    written(&flock.deploy(0, &[("extra", service(1))]));
    flock.until("it runs", 20, |f| f.is_up("extra", 1));
    written(&in_waves(&mut flock, 0, Share::Nodes(1), &[("extra", newer(1))]));
    let one = *first(&flock, 0).first().expect("one");
    flock.until("the wave has ended", 30, |f| (0..4).all(|n| wave(f, n).is_none()) && f.is_up("extra", 1));
    let others: Vec<usize> = (0..4).filter(|n| *n != one).collect();
    flock.cut.extend(others.iter().map(|other| (one, *other)));
    written(&scale(&mut flock, one));
    written(&flock.deploy(others[0], &[("extra", service(2))]));
    flock.cut.clear();
    let is_told = |f: &Flock, n: usize| {
        let rows = query::conflicts(f.hosts[n].node.as_ref().expect("it is up"));
        rows.iter().any(|row| row.what == key("extra").to_string())
    };
    flock.until("all know of both", 120, |f| (0..4).all(|n| is_told(f, n)));
    flock.run(Duration::from_secs(20));
    assert!((0..4).all(|n| is_told(&flock, n)), "somebody has settled it");
}

/// The first nodes act on a deploy that does not name the job, and one of them is the one that takes void ends away.
#[test]
fn a_job_is_not_done_again_while_a_wave_without_it_is_on() {
    let mut flock = Flock::new(3);
    let mut job = service(1);
    job.mode = Mode::Job(Job::default());
    job.spec.restart.condition = RestartCondition::OnFailure;
    written(&flock.deploy(0, &[("web", service(3)), ("sum", job)]));
    flock.until("all of it runs", 20, |f| f.is_up("web", 3) && f.placed("sum").len() == 1);
    let (_, on) = flock.placed("sum")[0];
    let mut running = flock.hosts[on].running.iter();
    let alloc = running.find(|(_, spec)| spec.replica.service == key("sum")).map(|(alloc, _)| *alloc);
    flock.exit(on, alloc.expect("it runs"), Exit::Code(0));
    let is_done = |f: &Flock, n: usize| {
        let view = f.hosts[n].node.as_ref().expect("it is up").view();
        view.tally(&key("sum")).succeeded == 1
    };
    flock.until("all know that it is done", 10, |f| (0..3).all(|n| is_done(f, n)));
    // Who is first is drawn anew for each deploy.
    let is_drawn = |f: &Flock| wave(f, 0).is_some() && first(f, 0).is_superset(&BTreeSet::from([0, on]));
    while !is_drawn(&flock) {
        written(&in_waves(&mut flock, 0, Share::Nodes(2), &[("web", newer(3))]));
    }
    flock.kill_agent(0);
    flock.boot(0);
    flock.run(Duration::from_secs(180));
    assert!(wave(&flock, 0).is_some_and(|row| row.stays), "it is still on");
    let begun = flock.hosts.iter().flat_map(|host| &host.starts).filter(|spec| spec.replica.service == key("sum"));
    assert_eq!(begun.count(), 1, "{}", flock.describe());
}

#[test]
fn what_cannot_be_a_first_wave_is_no_wave() {
    let mut flock = Flock::new(2);
    written(&in_waves(&mut flock, 0, Share::Nodes(2), &[("web", newer(2))]));
    assert!(wave(&flock, 0).is_none(), "everybody is no first wave");
    flock.until("it runs", 20, |f| f.is_up("web", 2));
}

#[test]
fn a_replica_that_cannot_run_holds_the_wave() {
    let mut flock = Flock::new(3);
    written(&flock.deploy(0, &[("web", service(3))]));
    flock.until("all replicas run", 20, |f| f.is_up("web", 3));
    flock.hosts.iter_mut().for_each(|host| host.broken = true);
    written(&in_waves(&mut flock, 0, Share::Nodes(1), &[("web", newer(3))]));
    flock.run(Duration::from_secs(90));
    assert!(new_on(&flock).is_empty(), "nothing new could be started");
    let kept = flock.hosts.iter().map(|host| host.running.len()).sum::<usize>();
    assert!(kept >= 2, "what runs on the others goes on");
    let row = wave(&flock, 0).expect("it is on");
    assert_eq!((row.stays, row.nodes[0].state), (true, "refused"));
    flock.hosts.iter_mut().for_each(|host| host.broken = false);
    flock.run(Duration::from_secs(1_800));
    assert!(wave(&flock, 0).is_some(), "it does not go on because the refusal was long ago");
}
