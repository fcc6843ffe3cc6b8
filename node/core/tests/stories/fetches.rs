//! Updates to another image: what runs goes on until that is there.

use std::time::Duration;

use dunlin_core::contract::{DriverEvent, Input};
use dunlin_core::query::{self, RolloutRow, ask};
use dunlin_gossip::model::{
    Dependency, DriverKind, FailureAction, Image, Mode, RolloutPolicy, Service, ServiceName, Until, UpdatePolicy,
    Workload,
};

use super::flock::{Flock, service};

fn web(replicas: u32, image: &str) -> Service {
    let image =
        Image { image: image.to_string(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
    let mut service = service(replicas);
    service.spec.ports[0].target = Some(80);
    service.spec.workload = Workload::Docker(image);
    service
}

/// Nodes with container engines, and so many replicas of a first version.
fn containers(nodes: usize, replicas: u32, policy: RolloutPolicy) -> Flock {
    let mut flock = Flock::new(nodes);
    for n in 0..nodes {
        let drivers = vec![DriverKind::Exec, DriverKind::Docker];
        flock.hosts[n].header.drivers.clone_from(&drivers);
        flock.later(n, Duration::ZERO, Input::Driver(DriverEvent::Drivers(drivers)));
    }
    flock.deploy_so(0, &[("web", web(replicas, "web:1"))], policy);
    let count = usize::try_from(replicas).expect("few");
    flock.until("the first version is up", 20, |f| f.is_up("web", count));
    flock
}

fn is_image(workload: &Workload, image: &str) -> bool {
    matches!(workload, Workload::Docker(container) if container.image == image)
}

/// How many replicas run this image.
fn at(flock: &Flock, image: &str) -> usize {
    let all = flock.hosts.iter().flat_map(|host| host.running.values());
    all.filter(|spec| is_image(&spec.workload, image)).count()
}

/// How many were started with it, in vain or not.
fn started(flock: &Flock, image: &str) -> usize {
    let all = flock.hosts.iter().flat_map(|host| &host.starts);
    all.filter(|spec| is_image(&spec.workload, image)).count()
}

fn row(flock: &Flock) -> RolloutRow {
    query::rollouts(flock.hosts[0].node.as_ref().expect("it is up")).remove(0)
}

#[test]
fn an_image_that_takes_long_keeps_nobody_from_the_old_version() {
    let mut flock = containers(1, 1, RolloutPolicy::default());
    flock.hosts[0].pulling = true;
    flock.deploy(0, &[("web", web(1, "web:2"))]);
    for _ in 0..90 {
        flock.run(Duration::from_secs(10));
        assert!(flock.is_up("web", 1) && at(&flock, "web:1") == 1, "{}", flock.describe());
    }
    assert_eq!(row(&flock).detail, "shop/web.1 is next, once n0 has image web:2");
    flock.hosts[0].pulling = false;
    flock.until("the new one is up", 10, |f| at(f, "web:2") == 1 && f.is_up("web", 1));
}

#[test]
fn an_image_that_does_not_exist_never_stops_what_runs_and_is_told() {
    let mut flock = containers(1, 1, RolloutPolicy::default());
    flock.hosts[0].broken = true;
    flock.deploy(0, &[("web", web(1, "web:slip"))]);
    for _ in 0..90 {
        flock.run(Duration::from_secs(10));
        assert!(flock.is_up("web", 1) && at(&flock, "web:1") == 1, "{}", flock.describe());
    }
    assert_eq!(started(&flock, "web:slip"), 0);
    let why = "waits for its new revision: did not start: no such image";
    assert_eq!(flock.ps(0)[0].detail, why);
    assert_eq!((row(&flock).state, row(&flock).detail), ("updating", format!("shop/web.1 on n0 {why}")));
    let node = flock.hosts[0].node.as_ref().expect("it is up");
    let explained = ask::explain(node.view(), "web.1").expect("it runs");
    let refused = explained.nodes[0].refused.as_ref();
    assert!(refused.is_some_and(|why| why.contains("no such image")), "{explained:?}");
    let tries =
        flock.hosts[0].events.iter().filter(|event| event.reason.to_string().starts_with("refused for")).count();
    assert!((5..=8).contains(&tries), "it is tried less and less often, not {tries} times in a quarter of an hour");
    flock.hosts[0].broken = false;
    flock.until("it is there after all", 700, |f| at(f, "web:slip") == 1 && f.is_up("web", 1));
}

#[test]
fn an_image_that_does_not_exist_fails_the_rollout() {
    for (on_failure, state) in [(FailureAction::Pause, "failed"), (FailureAction::Rollback, "rolled-back")] {
        let update = UpdatePolicy { on_failure, ..UpdatePolicy::default() };
        let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
        let mut flock = containers(2, 3, policy);
        let before = started(&flock, "web:1");
        flock.hosts.iter_mut().for_each(|host| host.broken = true);
        flock.deploy_so(0, &[("web", web(3, "web:slip"))], policy);
        flock.until("it is told", 10, |f| row(f).state == state);
        flock.run(Duration::from_secs(60));
        let told = row(&flock);
        assert_eq!((told.state, told.failures.len()), (state, 1), "{told:?}");
        assert!(told.detail.contains("no such image"), "{told:?}");
        assert_eq!((started(&flock, "web:1"), at(&flock, "web:1")), (before, 3), "{}", flock.describe());
    }
}

#[test]
fn what_one_node_alone_cannot_fetch_others_run_before_the_old_one_goes() {
    let mut flock = containers(3, 3, RolloutPolicy::default());
    let (_, owner) = flock.placed("web")[0];
    flock.hosts[owner].broken = true;
    flock.deploy(0, &[("web", web(3, "web:2"))]);
    flock.until("all are new, on the others", 120, |f| {
        assert!(at(f, "web:1") + at(f, "web:2") >= 2, "one at a time\n{}", f.describe());
        at(f, "web:2") == 3 && f.is_up("web", 3)
    });
    assert!(flock.placed("web").iter().all(|(_, node)| *node != owner), "{}", flock.describe());
}

#[test]
fn a_node_that_cannot_fetch_the_image_of_a_global_service_holds_up_no_other() {
    let mut flock = containers(3, 1, RolloutPolicy::default());
    let each = |image: &str| ("each", Service { mode: Mode::Global, ..web(1, image) });
    flock.deploy(0, &[each("each:1")]);
    flock.until("each node has one", 20, |f| f.is_up("each", 3));
    flock.hosts[0].broken = true;
    let name = ServiceName::new("each").expect("a name");
    let first = Dependency { service: name, until: Until::Started, revision: None };
    let mut next = service(1);
    next.spec.depends_on = vec![first];
    flock.deploy(0, &[each("each:2"), ("next", next)]);
    flock.until("the others are new", 60, |f| at(f, "each:2") == 2 && f.is_up("each", 3));
    flock.until("what goes after it has begun", 60, |f| f.is_up("next", 1));
    assert_eq!(at(&flock, "each:1"), 1, "{}", flock.describe());
}

#[test]
fn a_newer_version_does_not_wait_for_the_image_of_the_one_before() {
    let mut flock = containers(1, 1, RolloutPolicy::default());
    flock.hosts[0].pulling = true;
    for image in ["web:2", "web:3"] {
        flock.deploy(0, &[("web", web(1, image))]);
        flock.run(Duration::from_secs(40));
    }
    assert!(flock.is_up("web", 1) && at(&flock, "web:1") == 1, "{}", flock.describe());
    flock.hosts[0].pulling = false;
    flock.until("the last one is up", 10, |f| at(f, "web:3") == 1 && f.is_up("web", 1));
    assert_eq!(started(&flock, "web:2"), 0);
}

#[test]
fn an_agent_that_starts_anew_asks_for_the_image_anew() {
    let mut flock = containers(1, 1, RolloutPolicy::default());
    flock.hosts[0].pulling = true;
    flock.deploy(0, &[("web", web(1, "web:2"))]);
    flock.run(Duration::from_secs(10));
    flock.kill_agent(0);
    flock.run(Duration::from_secs(5));
    flock.boot(0);
    flock.run(Duration::from_secs(60));
    assert!(flock.is_up("web", 1) && at(&flock, "web:1") == 1, "{}", flock.describe());
    flock.hosts[0].pulling = false;
    flock.until("the new one is up", 10, |f| at(f, "web:2") == 1 && f.is_up("web", 1));
}

#[test]
fn a_driver_that_says_nothing_of_an_image_is_told_and_asked_again() {
    let mut flock = containers(1, 1, RolloutPolicy::default());
    flock.hosts[0].silent = true;
    flock.deploy(0, &[("web", web(1, "web:2"))]);
    flock.until("it is told", 400, |f| f.ps(0)[0].detail.ends_with("the driver did not answer"));
    assert!(flock.is_up("web", 1) && at(&flock, "web:1") == 1, "{}", flock.describe());
    flock.hosts[0].silent = false;
    flock.until("the new one is up", 60, |f| at(f, "web:2") == 1 && f.is_up("web", 1));
}

#[test]
fn what_others_take_over_while_its_node_is_cut_off_runs_on_until_they_have_the_image() {
    let mut flock = containers(3, 1, RolloutPolicy::default());
    let owner = flock.placed("web")[0].1;
    let others = [(owner + 1) % 3, (owner + 2) % 3];
    flock.cut.extend(others.map(|other| (other, owner)));
    flock.hosts.iter_mut().for_each(|host| host.pulling = true);
    flock.deploy(others[0], &[("web", web(1, "web:2"))]);
    flock.until("another one takes it", 90, |f| started(f, "web:2") > 0);
    flock.cut.clear();
    flock.until("its node has heard of that", 60, |f| f.ps(owner).len() == 2);
    flock.run(Duration::from_secs(20));
    assert!(flock.is_up("web", 1) && at(&flock, "web:1") == 1, "{}", flock.describe());
    flock.hosts.iter_mut().for_each(|host| host.pulling = false);
    flock.until("the new one is up", 60, |f| at(f, "web:2") == 1 && f.is_up("web", 1));
}
