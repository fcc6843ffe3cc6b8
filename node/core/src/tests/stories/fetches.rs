//! Updates to another image: the old replica keeps running until the node has fetched the new image.

use std::time::Duration;

use dunlin_gossip::model::{
    Dependency, DriverKind, FailureAction, Image, Mode, RolloutPolicy, Service, ServiceName, StartCondition,
    UpdatePolicy, Workload,
};

use super::cluster::{Cluster, service};
use crate::contract::{DriverEvent, Input};
use crate::query::{self, RolloutRow, ask};

pub(super) fn web(replicas: u32, image: &str) -> Service {
    let image =
        Image { image: image.to_string(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
    let mut service = service(replicas);
    service.spec.ports[0].target = Some(80);
    service.spec.workload = Workload::Docker(image);
    service
}

/// Returns a cluster with container engines that runs `replicas` replicas of `web:1`.
fn containers(nodes: usize, replicas: u32, policy: RolloutPolicy) -> Cluster {
    let mut cluster = Cluster::new(nodes);
    for n in 0..nodes {
        let drivers = vec![DriverKind::Exec, DriverKind::Docker];
        cluster.hosts[n].header.drivers.clone_from(&drivers);
        cluster.enqueue(n, Duration::ZERO, Input::Driver(DriverEvent::Drivers(drivers)));
    }
    cluster.deploy_with(0, &[("web", web(replicas, "web:1"))], policy);
    let count = usize::try_from(replicas).expect("few");
    cluster.until("the first version is up", 20, |f| f.is_up("web", count));
    cluster
}

fn is_image(workload: &Workload, image: &str) -> bool {
    matches!(workload, Workload::Docker(container) if container.image == image)
}

/// Counts the replicas that run `image`.
fn running(cluster: &Cluster, image: &str) -> usize {
    let all = cluster.hosts.iter().flat_map(|host| host.running.values());
    all.filter(|spec| is_image(&spec.workload, image)).count()
}

/// Counts the starts with `image`, including failed ones.
fn started(cluster: &Cluster, image: &str) -> usize {
    let all = cluster.hosts.iter().flat_map(|host| &host.starts);
    all.filter(|spec| is_image(&spec.workload, image)).count()
}

fn row(cluster: &Cluster) -> RolloutRow {
    query::rollouts(cluster.hosts[0].node.as_ref().expect("it is up")).remove(0)
}

#[test]
fn old_version_runs_during_slow_image_pull() {
    let mut cluster = containers(1, 1, RolloutPolicy::default());
    cluster.hosts[0].pulling = true;
    cluster.deploy(0, &[("web", web(1, "web:2"))]);
    for _ in 0..90 {
        cluster.run(Duration::from_secs(10));
        assert!(cluster.is_up("web", 1) && running(&cluster, "web:1") == 1, "{}", cluster.describe());
    }
    assert_eq!(row(&cluster).detail, "shop/web.1 is next, once n0 has image web:2");
    cluster.hosts[0].pulling = false;
    cluster.until("the new one is up", 10, |f| running(f, "web:2") == 1 && f.is_up("web", 1));
}

#[test]
fn missing_image_is_reported_and_old_version_keeps_running() {
    let mut cluster = containers(1, 1, RolloutPolicy::default());
    cluster.hosts[0].fails_starts = true;
    cluster.deploy(0, &[("web", web(1, "web:slip"))]);
    for _ in 0..90 {
        cluster.run(Duration::from_secs(10));
        assert!(cluster.is_up("web", 1) && running(&cluster, "web:1") == 1, "{}", cluster.describe());
    }
    assert_eq!(started(&cluster, "web:slip"), 0);
    let why = "waits for its new revision: did not start: no such image";
    assert_eq!(cluster.ps(0)[0].detail, why);
    assert_eq!((row(&cluster).state.as_str(), row(&cluster).detail), ("updating", format!("shop/web.1 on n0 {why}")));
    let node = cluster.hosts[0].node.as_ref().expect("it is up");
    let explained = ask::explain(node.view(), "web.1").expect("it runs");
    let refused = explained.nodes[0].refused.as_ref();
    assert!(refused.is_some_and(|why| why.contains("no such image")), "{explained:?}");
    let tries =
        cluster.hosts[0].events.iter().filter(|event| event.reason.to_string().starts_with("refused for")).count();
    assert!((5..=8).contains(&tries), "retries must back off: {tries} in 15 minutes");
    cluster.hosts[0].fails_starts = false;
    cluster.until("the image is found", 700, |f| running(f, "web:slip") == 1 && f.is_up("web", 1));
}

#[test]
fn missing_image_fails_rollout() {
    for (on_failure, state) in [(FailureAction::Pause, "failed"), (FailureAction::Rollback, "rolled-back")] {
        let update = UpdatePolicy { on_failure, ..UpdatePolicy::default() };
        let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
        let mut cluster = containers(2, 3, policy);
        let before = started(&cluster, "web:1");
        cluster.hosts.iter_mut().for_each(|host| host.fails_starts = true);
        cluster.deploy_with(0, &[("web", web(3, "web:slip"))], policy);
        cluster.until("the rollout has ended", 10, |f| row(f).state == state);
        cluster.run(Duration::from_secs(60));
        let rollout = row(&cluster);
        assert_eq!((rollout.state.as_str(), rollout.failures.len()), (state, 1), "{rollout:?}");
        assert!(rollout.detail.contains("no such image"), "{rollout:?}");
        assert_eq!((started(&cluster, "web:1"), running(&cluster, "web:1")), (before, 3), "{}", cluster.describe());
    }
}

#[test]
fn replica_moves_to_other_nodes_if_only_its_node_cannot_fetch() {
    let mut cluster = containers(3, 3, RolloutPolicy::default());
    let (_, owner) = cluster.placed("web")[0];
    cluster.hosts[owner].fails_starts = true;
    cluster.deploy(0, &[("web", web(3, "web:2"))]);
    cluster.until("all are new, on the others", 120, |f| {
        assert!(running(f, "web:1") + running(f, "web:2") >= 2, "one at a time\n{}", f.describe());
        running(f, "web:2") == 3 && f.is_up("web", 3)
    });
    assert!(cluster.placed("web").iter().all(|(_, node)| *node != owner), "{}", cluster.describe());
}

#[test]
fn failed_fetch_of_global_service_blocks_no_other_node() {
    let mut cluster = containers(3, 1, RolloutPolicy::default());
    let each = |image: &str| ("each", Service { mode: Mode::Global, ..web(1, image) });
    cluster.deploy(0, &[each("each:1")]);
    cluster.until("each node has one", 20, |f| f.is_up("each", 3));
    cluster.hosts[0].fails_starts = true;
    let name = ServiceName::new("each").expect("a name");
    let first = Dependency { service: name, until: StartCondition::Started, revision: None };
    let mut next = service(1);
    next.spec.depends_on = vec![first];
    cluster.deploy(0, &[each("each:2"), ("next", next)]);
    cluster.until("the others are new", 60, |f| running(f, "each:2") == 2 && f.is_up("each", 3));
    cluster.until("its dependent has started", 60, |f| f.is_up("next", 1));
    assert_eq!(running(&cluster, "each:1"), 1, "{}", cluster.describe());
}

#[test]
fn newer_version_does_not_wait_for_previous_image() {
    let mut cluster = containers(1, 1, RolloutPolicy::default());
    cluster.hosts[0].pulling = true;
    for image in ["web:2", "web:3"] {
        cluster.deploy(0, &[("web", web(1, image))]);
        cluster.run(Duration::from_secs(40));
    }
    assert!(cluster.is_up("web", 1) && running(&cluster, "web:1") == 1, "{}", cluster.describe());
    cluster.hosts[0].pulling = false;
    cluster.until("the last one is up", 10, |f| running(f, "web:3") == 1 && f.is_up("web", 1));
    assert_eq!(started(&cluster, "web:2"), 0);
}

#[test]
fn restarted_agent_fetches_image_again() {
    let mut cluster = containers(1, 1, RolloutPolicy::default());
    cluster.hosts[0].pulling = true;
    cluster.deploy(0, &[("web", web(1, "web:2"))]);
    cluster.run(Duration::from_secs(10));
    cluster.kill_agent(0);
    cluster.run(Duration::from_secs(5));
    cluster.boot(0);
    cluster.run(Duration::from_secs(60));
    assert!(cluster.is_up("web", 1) && running(&cluster, "web:1") == 1, "{}", cluster.describe());
    cluster.hosts[0].pulling = false;
    cluster.until("the new one is up", 10, |f| running(f, "web:2") == 1 && f.is_up("web", 1));
}

#[test]
fn unanswered_fetch_is_reported_and_retried() {
    let mut cluster = containers(1, 1, RolloutPolicy::default());
    cluster.hosts[0].ignores_fetches = true;
    cluster.deploy(0, &[("web", web(1, "web:2"))]);
    cluster.until("the timeout is reported", 400, |f| f.ps(0)[0].detail.ends_with("the driver did not answer"));
    assert!(cluster.is_up("web", 1) && running(&cluster, "web:1") == 1, "{}", cluster.describe());
    cluster.hosts[0].ignores_fetches = false;
    cluster.until("the new one is up", 60, |f| running(f, "web:2") == 1 && f.is_up("web", 1));
}

#[test]
fn replica_taken_over_in_partition_runs_until_new_owner_has_image() {
    let mut cluster = containers(3, 1, RolloutPolicy::default());
    let owner = cluster.placed("web")[0].1;
    let others = [(owner + 1) % 3, (owner + 2) % 3];
    cluster.cut.extend(others.map(|other| (other, owner)));
    cluster.hosts.iter_mut().for_each(|host| host.pulling = true);
    cluster.deploy(others[0], &[("web", web(1, "web:2"))]);
    cluster.until("another one takes it", 90, |f| started(f, "web:2") > 0);
    cluster.cut.clear();
    cluster.until("its node has heard of that", 60, |f| f.ps(owner).len() == 2);
    cluster.run(Duration::from_secs(20));
    assert!(cluster.is_up("web", 1) && running(&cluster, "web:1") == 1, "{}", cluster.describe());
    cluster.hosts.iter_mut().for_each(|host| host.pulling = false);
    cluster.until("the new one is up", 60, |f| running(f, "web:2") == 1 && f.is_up("web", 1));
}
