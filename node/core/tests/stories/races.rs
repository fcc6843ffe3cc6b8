//! A deploy races with a scaling, a restart, a rollback or another deploy at another node.

use dunlin_core::Node;
use dunlin_core::contract::{Ack, Request, RolloutOrder, Written};
use dunlin_core::query;
use dunlin_gossip::model::{Mode, Service};
use dunlin_gossip::time::Duration;

use crate::flock::{Flock, key, service};
use crate::written;

const TIMEOUT: Duration = Duration::from_secs(1);

fn web(replicas: u32, version: &str) -> [(&'static str, Service); 1] {
    let mut service = service(replicas);
    service.spec.environment.insert("VERSION".to_string(), version.to_string());
    [("web", service)]
}

fn scale(replicas: u32) -> Request {
    Request::Scale { service: key("web"), replicas, ack: Ack::Nodes(1), timeout: TIMEOUT }
}

fn ask(flock: &mut Flock, n: usize, request: Request) -> Written {
    flock.run(Duration::from_millis(10));
    let id = flock.request(n, request);
    written(&flock.reply(id)).clone()
}

fn node(flock: &Flock, n: usize) -> &Node {
    flock.hosts[n].node.as_ref().expect("the agent runs")
}

/// Three nodes that have run these versions in turn. Node 0 is then cut off and accepts version "new" with 2 replicas.
fn deploy_behind_cut(versions: &[&str]) -> (Flock, Written) {
    let mut flock = Flock::new(3);
    for version in versions {
        flock.deploy(0, &web(1, version));
        flock.run(Duration::from_secs(5));
    }
    flock.cut.extend([(0, 1), (0, 2)]);
    let deployed = written(&flock.deploy(0, &web(2, "new"))).clone();
    (flock, deployed)
}

fn heal(flock: &mut Flock) {
    flock.cut.clear();
    flock.run(Duration::from_secs(60));
}

fn assert_in_force(flock: &Flock, replicas: u32, version: &str, conflicts: usize) {
    for node in flock.hosts.iter().filter_map(|host| host.node.as_ref()) {
        let service = &node.view().services()[&key("web")].service;
        assert_eq!((service.mode, service.spec.environment["VERSION"].as_str()), (Mode::Replicated(replicas), version));
        assert_eq!(query::conflicts(node).len(), conflicts);
    }
    assert!(flock.is_up("web", replicas as usize), "{}", flock.describe());
}

#[test]
fn scaling_that_missed_a_deploy_keeps_its_count_and_not_the_old_version() {
    // The replaced version may be kept from earlier, and a scaling may repeat the count.
    for (versions, replicas) in [(&["old"][..], 4), (&["old", "bad", "old"], 4), (&["old"], 1)] {
        let (mut flock, deployed) = deploy_behind_cut(versions);
        ask(&mut flock, 1, scale(3));
        ask(&mut flock, 2, scale(replicas));
        heal(&mut flock);
        assert_in_force(&flock, replicas, "new", 0);
        assert_eq!(query::rollouts(node(&flock, 0))[0].asked, deployed.revisions[&key("web")].to_string());
    }
}

#[test]
fn restart_that_missed_a_deploy_keeps_neither_the_old_version_nor_the_old_count() {
    let (mut flock, _) = deploy_behind_cut(&["old"]);
    ask(&mut flock, 1, Request::Restart { services: [key("web")].into(), ack: Ack::Nodes(1), timeout: TIMEOUT });
    heal(&mut flock);
    assert_in_force(&flock, 2, "new", 0);
}

#[test]
fn scaling_that_missed_a_restart_does_not_undo_it() {
    let mut flock = Flock::new(2);
    flock.deploy(0, &web(1, "old"));
    flock.run(Duration::from_secs(5));
    flock.cut.insert((0, 1));
    let restart = Request::Restart { services: [key("web")].into(), ack: Ack::Nodes(1), timeout: TIMEOUT };
    let restarted = ask(&mut flock, 0, restart);
    ask(&mut flock, 1, scale(2));
    heal(&mut flock);
    assert_in_force(&flock, 2, "old", 0);
    assert_eq!(query::rollouts(node(&flock, 1))[0].asked, restarted.revisions[&key("web")].to_string());
}

#[test]
fn next_scaling_merges_a_race_whose_nodes_are_both_gone() {
    let (mut flock, _) = deploy_behind_cut(&["old"]);
    ask(&mut flock, 1, scale(4));
    flock.run(Duration::from_secs(1));
    flock.kill(1);
    // Node 0 hands its deploy over, and its disk never confirms the merge.
    flock.hosts[0].deaf_disk = true;
    heal(&mut flock);
    flock.kill(0);
    assert_eq!(query::conflicts(node(&flock, 2)).len(), 1);
    assert_eq!(query::rollouts(node(&flock, 2))[0].written, None, "`--wait` must not take the scaling for a rival");
    ask(&mut flock, 2, scale(3));
    flock.run(Duration::from_secs(60));
    assert_in_force(&flock, 3, "new", 0);
}

#[test]
fn concurrent_deploy_of_any_version_stays_a_conflict_and_is_named() {
    for version in ["old", "other"] {
        let (mut flock, _) = deploy_behind_cut(&["old"]);
        flock.run(Duration::from_millis(10));
        flock.deploy(1, &web(1, version));
        ask(&mut flock, 1, scale(4));
        heal(&mut flock);
        assert_in_force(&flock, 4, version, 1);
        let last = query::rollouts(node(&flock, 0)).remove(0).written.expect("no merge is due");
        assert_eq!((last.author.as_str(), last.node.as_str()), ("ann", "n1"));
        let warnings = ask(&mut flock, 2, scale(3)).warnings;
        assert!(warnings.iter().any(|text| text.contains("conflicting versions")), "{warnings:?}");
    }
}

#[test]
fn concurrent_rollback_stays_a_conflict() {
    let (mut flock, _) = deploy_behind_cut(&["first", "old"]);
    let order = RolloutOrder::Undo { to: None };
    ask(&mut flock, 1, Request::Rollout { service: key("web"), order, ack: Ack::Nodes(1), timeout: TIMEOUT });
    heal(&mut flock);
    assert_in_force(&flock, 1, "first", 1);
}
