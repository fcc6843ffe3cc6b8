//! A deploy races with a scaling, a restart, a rollback or another deploy at another node.

use dunlin_gossip::model::{Mode, Service};
use dunlin_gossip::time::Duration;

use crate::Node;
use crate::contract::{Ack, Request, RolloutOrder, Written};
use crate::query;
use crate::tests::stories::cluster::{Cluster, key, service};
use crate::tests::stories::written;

const TIMEOUT: Duration = Duration::from_secs(1);

fn web(replicas: u32, version: &str) -> [(&'static str, Service); 1] {
    let mut service = service(replicas);
    service.spec.environment.insert("VERSION".to_string(), version.to_string());
    [("web", service)]
}

fn scale(replicas: u32) -> Request {
    Request::Scale { service: key("web"), replicas, ack: Ack::Nodes(1), timeout: TIMEOUT }
}

fn write(cluster: &mut Cluster, n: usize, request: Request) -> Written {
    cluster.run(Duration::from_millis(10));
    let id = cluster.request(n, request);
    written(&cluster.reply(id)).clone()
}

fn node(cluster: &Cluster, n: usize) -> &Node {
    cluster.hosts[n].node.as_ref().expect("the agent runs")
}

/// Three nodes that have run these versions in turn. Node 0 is then cut off and accepts version "new" with 2 replicas.
fn deploy_behind_cut(versions: &[&str]) -> (Cluster, Written) {
    let mut cluster = Cluster::new(3);
    for version in versions {
        cluster.deploy(0, &web(1, version));
        cluster.run(Duration::from_secs(5));
    }
    cluster.cut.extend([(0, 1), (0, 2)]);
    let deployed = written(&cluster.deploy(0, &web(2, "new"))).clone();
    (cluster, deployed)
}

fn heal(cluster: &mut Cluster) {
    cluster.cut.clear();
    cluster.run(Duration::from_secs(60));
}

fn assert_in_force(cluster: &Cluster, replicas: u32, version: &str, conflicts: usize) {
    for node in cluster.hosts.iter().filter_map(|host| host.node.as_ref()) {
        let service = &node.view().services()[&key("web")].service;
        assert_eq!((service.mode, service.spec.environment["VERSION"].as_str()), (Mode::Replicated(replicas), version));
        assert_eq!(query::conflicts(node).len(), conflicts);
    }
    assert!(cluster.is_up("web", replicas as usize), "{}", cluster.describe());
}

#[test]
fn scaling_that_missed_a_deploy_keeps_its_count_and_not_the_old_version() {
    // The replaced version may be kept from earlier, and a scaling may repeat the count.
    for (versions, replicas) in [(&["old"][..], 4), (&["old", "bad", "old"], 4), (&["old"], 1)] {
        let (mut cluster, deployed) = deploy_behind_cut(versions);
        write(&mut cluster, 1, scale(3));
        write(&mut cluster, 2, scale(replicas));
        heal(&mut cluster);
        assert_in_force(&cluster, replicas, "new", 0);
        assert_eq!(query::rollouts(node(&cluster, 0))[0].asked, deployed.revisions[&key("web")].to_string());
    }
}

#[test]
fn restart_that_missed_a_deploy_keeps_neither_the_old_version_nor_the_old_count() {
    let (mut cluster, _) = deploy_behind_cut(&["old"]);
    write(
        &mut cluster,
        1,
        Request::Restart { services: [key("web")].into(), recreates: false, ack: Ack::Nodes(1), timeout: TIMEOUT },
    );
    heal(&mut cluster);
    assert_in_force(&cluster, 2, "new", 0);
}

#[test]
fn scaling_that_missed_a_restart_does_not_undo_it() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &web(1, "old"));
    cluster.run(Duration::from_secs(5));
    cluster.cut.insert((0, 1));
    let restart =
        Request::Restart { services: [key("web")].into(), recreates: false, ack: Ack::Nodes(1), timeout: TIMEOUT };
    let restarted = write(&mut cluster, 0, restart);
    write(&mut cluster, 1, scale(2));
    heal(&mut cluster);
    assert_in_force(&cluster, 2, "old", 0);
    assert_eq!(query::rollouts(node(&cluster, 1))[0].asked, restarted.revisions[&key("web")].to_string());
}

#[test]
fn next_scaling_merges_a_race_whose_nodes_are_both_gone() {
    let (mut cluster, _) = deploy_behind_cut(&["old"]);
    write(&mut cluster, 1, scale(4));
    cluster.run(Duration::from_secs(1));
    cluster.kill(1);
    // Node 0 hands its deploy over, and its disk never confirms the merge.
    cluster.hosts[0].disk_hangs = true;
    heal(&mut cluster);
    cluster.kill(0);
    assert_eq!(query::conflicts(node(&cluster, 2)).len(), 1);
    assert_eq!(query::rollouts(node(&cluster, 2))[0].written, None, "`--wait` must not take the scaling for a rival");
    write(&mut cluster, 2, scale(3));
    cluster.run(Duration::from_secs(60));
    assert_in_force(&cluster, 3, "new", 0);
}

#[test]
fn concurrent_deploy_of_any_version_stays_a_conflict_and_is_named() {
    for version in ["old", "other"] {
        let (mut cluster, _) = deploy_behind_cut(&["old"]);
        cluster.run(Duration::from_millis(10));
        cluster.deploy(1, &web(1, version));
        write(&mut cluster, 1, scale(4));
        heal(&mut cluster);
        assert_in_force(&cluster, 4, version, 1);
        let last = query::rollouts(node(&cluster, 0)).remove(0).written.expect("no merge is due");
        assert_eq!((last.author.as_str(), last.node.as_str()), ("ann", "n1"));
        let warnings = write(&mut cluster, 2, scale(3)).warnings;
        assert!(warnings.iter().any(|text| text.contains("conflicting versions")), "{warnings:?}");
    }
}

#[test]
fn concurrent_rollback_stays_a_conflict() {
    let (mut cluster, _) = deploy_behind_cut(&["first", "old"]);
    let order = RolloutOrder::Undo { to: None };
    write(&mut cluster, 1, Request::Rollout { service: key("web"), order, ack: Ack::Nodes(1), timeout: TIMEOUT });
    heal(&mut cluster);
    assert_in_force(&cluster, 1, "first", 1);
}
