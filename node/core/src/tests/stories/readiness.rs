//! When a replica without a health check is ready.

use dunlin_gossip::model::{Dependency, Service, ServiceName, StartCondition};

use super::*;
use crate::query;

const SHORT_RUN: Duration = Duration::from_millis(300);

fn version(replicas: u32, version: &str) -> Service {
    let mut service = service(replicas);
    service.spec.environment.insert("VERSION".into(), version.into());
    service
}

/// Lets version 2 on node 0 exit after a short run, and checks that it was not ready by then.
fn crash_early(cluster: &mut Cluster) {
    let find = |f: &Cluster| f.hosts[0].running.values().find(|s| s.environment["VERSION"] == "2").map(|s| s.alloc);
    cluster.until("version 2 runs", 20, |f| find(f).is_some());
    cluster.run(SHORT_RUN);
    let alloc = find(cluster).expect("it runs");
    assert!(!cluster.ps(0).iter().any(|row| row.id == alloc.to_string() && row.ready), "{}", cluster.describe());
    cluster.exit(0, alloc, Exit::Code(1));
    cluster.run(Duration::from_millis(10));
}

#[test]
fn update_that_exits_early_replaces_one_replica_only() {
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("web", version(2, "1"))]);
    cluster.until("version 1 is up", 5, |f| f.is_up("web", 2));
    cluster.deploy(0, &[("web", version(2, "2"))]);
    (0..4).for_each(|_| crash_early(&mut cluster));
    assert_eq!(cluster.hosts[0].names[&key("web")].len(), 1, "the second replica still serves");
    let rollout = query::rollouts(cluster.hosts[0].node.as_ref().expect("it is up")).remove(0);
    assert_eq!(rollout.updated, 0);
    assert_eq!(rollout.detail, "shop/web.1 exited before it was ready: exited with code 1");
}

#[test]
fn replica_waits_again_after_a_short_run() {
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("web", version(1, "2"))]);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    let alloc = cluster.hosts[0].starts[0].alloc;
    cluster.exit(0, alloc, Exit::Code(1));
    cluster.run(SHORT_RUN);
    assert!(cluster.is_up("web", 1), "the run before lasted long enough");
    cluster.exit(0, alloc, Exit::Code(1));
    crash_early(&mut cluster);
}

#[test]
fn failover_is_ready_without_a_wait() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(1))]);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
    cluster.kill(cluster.placed("web")[0].1);
    cluster.until("another node runs it", 20, |f| f.placed("web").len() == 1);
    cluster.run(Duration::from_millis(10));
    let (_, successor) = cluster.placed("web")[0];
    assert!(cluster.hosts[successor].names[&key("web")].iter().any(|(node, _)| *node == id(successor)));
}

#[test]
fn restarted_agent_does_not_shorten_the_wait() {
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("web", service(1))]);
    cluster.run(SHORT_RUN);
    cluster.kill_agent(0);
    cluster.boot(0);
    cluster.run(SHORT_RUN);
    assert!(!cluster.ps(0)[0].ready);
    cluster.until("it is up", 5, |f| f.is_up("web", 1));
}

#[test]
fn dependent_starts_once_the_name_of_a_started_service_resolves() {
    let mut cluster = Cluster::new(1);
    let db =
        Dependency { service: ServiceName::new("db").expect("a name"), until: StartCondition::Started, revision: None };
    let mut web = service(1);
    web.spec.depends_on = vec![db];
    cluster.deploy(0, &[("db", service(1)), ("web", web)]);
    cluster.until("web runs", 5, |f| f.placed("web").len() == 1);
    assert!(cluster.is_up("db", 1));
}
