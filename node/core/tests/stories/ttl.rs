//! What stops runs on for those who still have its address, as long as its service's names say that it may be kept.

use dunlin_core::contract::{Ack, OrderEdit, ProblemKind, Request};
use dunlin_gossip::model::{Constraint, ConstraintOp, Mode, Naming, Prefer, Service};
use dunlin_gossip::time::Duration;

use crate::flock::{self, Flock, key, service};
use crate::{order, refused, written};

/// A service whose answers clients may keep for so many seconds.
fn kept(replicas: u32, ttl: u32) -> Service {
    let mut service = service(replicas);
    service.spec.naming = Naming { ttl };
    service
}

/// The most instances of the service that a node answers with; none if nobody knows it.
fn named(flock: &Flock) -> Option<usize> {
    flock.hosts.iter().filter_map(|host| host.names.get(&key("web"))).map(Vec::len).max()
}

#[test]
fn what_stops_waits_for_the_ttl_of_its_service() {
    for ttl in [0, 5, Naming::MAX_TTL] {
        let mut flock = Flock::new(3);
        flock.deploy(0, &[("web", kept(3, ttl))]);
        flock.until("three are up", 5, |f| f.is_up("web", 3));
        assert_eq!(flock.ttls("web.shop"), [ttl; 3]);
        flock.deploy(0, &[("web", kept(2, ttl))]);
        flock.until("nobody answers with the third", 1, |f| named(f) == Some(2));
        if ttl > 0 {
            flock.run(Duration::from_secs(ttl.into()) - Duration::from_millis(100));
            assert_eq!(flock.placed("web").len(), 3, "{}", flock.describe());
        }
        flock.run(Duration::from_millis(900));
        assert_eq!(flock.placed("web").len(), 2, "{}", flock.describe());
    }
}

#[test]
fn where_the_ttl_changes_the_longer_one_is_waited_for() {
    let begun = |f: &Flock| f.hosts.iter().map(|host| host.starts.len()).sum::<usize>();
    for (old, new) in [(5, 1), (1, 5)] {
        let mut flock = Flock::new(3);
        flock.deploy(0, &[("web", kept(3, old))]);
        flock.until("three are up", 5, |f| f.is_up("web", 3));
        flock.deploy(0, &[("web", kept(3, new))]);
        flock.until("the first makes way", 2, |f| named(f) == Some(2));
        assert_eq!(flock.ttls("web.shop"), [new; 3], "all answer alike, whatever revision runs");
        flock.run(Duration::from_millis(4_900));
        assert_eq!((flock.placed("web").len(), begun(&flock)), (3, 3), "{}", flock.describe());
        flock.until("its successor begins", 1, |f| begun(f) == 4);
    }
}

#[test]
fn on_a_node_that_goes_it_has_its_time_to_end_nevertheless() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", kept(3, Naming::MAX_TTL))]);
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    flock.hosts[2].stubborn = true;
    let (node, timeout) = (flock::id(2), Duration::from_secs(5));
    let request = flock.request(0, Request::RemoveNode { node, ack: Ack::All, timeout });
    written(&flock.reply(request));
    // It was told to end some seconds ago, and takes its time.
    flock.run(Duration::from_secs(65));
    assert_eq!((flock.hosts[2].running.len(), flock.hosts[2].last_words.as_deref()), (1, None));
    flock.hosts[2].stubborn = false;
    flock.until("it ended", 60, |f| f.hosts[2].last_words.is_some());
    assert!(flock.hosts[2].running.is_empty());
}

#[test]
fn a_removal_of_the_whole_stack_leaves_it_its_time() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", kept(3, 5))]);
    flock.until("three are up", 5, |f| f.is_up("web", 3));
    let timeout = Duration::from_secs(5);
    let request = flock.request(0, Request::Remove { stack: flock::stack(), ack: Ack::Default, timeout });
    written(&flock.reply(request));
    flock.until("nobody answers with any", 1, |f| named(f).is_none());
    flock.run(Duration::from_millis(4_900));
    assert_eq!(flock.placed("web").len(), 3, "{}", flock.describe());
    flock.until("none runs", 1, |f| f.placed("web").is_empty());
}

#[test]
fn the_next_agent_of_its_node_lets_it_wait_anew() {
    let mut flock = Flock::new(2);
    flock.deploy(0, &[("web", kept(1, 5))]);
    flock.until("it is up", 5, |f| f.is_up("web", 1));
    let on = flock.placed("web")[0].1;
    flock.deploy(0, &[("web", kept(0, 5))]);
    flock.until("nobody answers with it", 1, |f| named(f) == Some(0));
    flock.run(Duration::from_secs(3));
    flock.kill_agent(on);
    flock.boot(on);
    flock.run(Duration::from_millis(4_900));
    assert_eq!(flock.placed("web").len(), 1, "{}", flock.describe());
    flock.until("it is gone", 1, |f| f.placed("web").is_empty());
}

#[test]
fn the_deadline_of_a_drain_waits_for_no_long_ttl() {
    let mut flock = Flock::new(2);
    let mut bound = kept(1, Naming::MAX_TTL);
    let (attribute, value) = ("node.labels.zone".to_string(), "z1".to_string());
    bound.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value });
    order(&mut flock, 0, OrderEdit::Cordon);
    flock.deploy(0, &[("web", kept(1, Naming::MAX_TTL)), ("bound", bound)]);
    flock.until("both are on one host", 10, |f| f.is_up("web", 1) && f.is_up("bound", 1));
    order(&mut flock, 0, OrderEdit::Uncordon);
    order(&mut flock, 1, OrderEdit::Drain { deadline: Some(Duration::from_secs(20)) });
    flock.until("one is ready elsewhere", 10, |f| f.placed("web").len() == 2 && named(f) == Some(1));
    flock.run(Duration::from_secs(9));
    assert_eq!(flock.hosts[1].running.len(), 2, "it waits, and the other stays: {}", flock.describe());
    flock.until("both have ended", 15, |f| f.hosts[1].running.is_empty());
}

#[test]
fn of_what_one_at_most_may_run_it_ends_before_its_lease() {
    let mut flock = Flock::new(4);
    let voters = |f: &Flock, n: usize| f.hosts[n].node.as_ref().map_or(0, |node| node.voters().voters.len());
    flock.until("three of them vote", 120, |f| (0..4).all(|n| voters(f, n) == 3));
    let mut lone = kept(1, Naming::MAX_TTL);
    lone.spec.prefer = Prefer::Majority;
    flock.deploy(0, &[("web", lone.clone())]);
    flock.until("it is up", 60, |f| f.is_up("web", 1));
    let on = flock.placed("web")[0].1;
    lone.mode = Mode::Replicated(0);
    flock.deploy(0, &[("web", lone)]);
    flock.until("nobody answers with it", 1, |f| named(f) == Some(0));
    flock.run(Duration::from_secs(20));
    assert_eq!(flock.placed("web").len(), 1, "its lease is renewed meanwhile: {}", flock.describe());
    flock.cut.extend((0..4).map(|n| (on, n)));
    flock.until("it is told in time", 10, |f| f.placed("web").is_empty());
}

#[test]
fn a_ttl_that_nobody_waits_for_is_refused_whoever_asks_for_it() {
    let (kind, text) = refused(&Flock::new(1).deploy(0, &[("web", kept(1, 59))]));
    assert!(kind == ProblemKind::BadRequest && text.contains("shop/web: a TTL of 59 s"), "{text}");
}
