//! Rebalancing: a node that joins or returns takes its share of the replicas, even across agent restarts, and every
//! node can explain the moves.

use dunlin_gossip::model::Service;
use dunlin_gossip::time::Duration;

use crate::query::ask;
use crate::tests::stories::cluster::{Cluster, service};
use crate::tests::stories::rollouts::slow_start_check;

/// Counts the replicas on a host.
fn on(cluster: &Cluster, host: usize) -> usize {
    cluster.placed("web").iter().filter(|(_, at)| *at == host).count()
}

/// Returns three hosts. The last one is down, and the others have taken over its replicas.
fn with_one_down(service: Service) -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.rebalance = 12;
    cluster.deploy(0, &[("web", service)]);
    cluster.until("web is up", 5, |f| f.is_up("web", 12));
    cluster.kill(2);
    cluster.until("two hosts run all", 40, |f| f.is_up("web", 12));
    cluster
}

fn returned() -> Cluster {
    let mut cluster = with_one_down(service(12));
    cluster.boot(2);
    cluster
}

#[test]
fn rebalancing_resumes_after_agent_restart_and_stops_at_fair_share() {
    let mut cluster = returned();
    cluster.until("it has taken one", 120, |f| on(f, 2) == 1 && f.is_up("web", 12));
    cluster.kill_agent(2);
    cluster.boot(2);
    cluster.until("it has its share", 240, |f| on(f, 2) == 4 && f.is_up("web", 12));
    cluster.run(Duration::from_secs(120));
    assert_eq!([0, 1, 2].map(|host| on(&cluster, host)), [4, 4, 4], "{}", cluster.describe());
    let since = |f: &Cluster| {
        let known = f.hosts[0].node.as_ref().expect("it runs").view().nodes().get(&f.hosts[2].id).cloned();
        known.and_then(|known| known.header.clone()).expect("its header").rebalancing_since
    };
    assert_eq!(since(&cluster), None, "it has its share");
    // An agent restart on a balanced node does not start rebalancing again.
    cluster.kill_agent(2);
    cluster.boot(2);
    cluster.run(Duration::from_secs(600));
    assert_eq!(on(&cluster, 2), 4, "{}", cluster.describe());
}

#[test]
fn move_in_progress_completes_after_agent_restart() {
    let mut checked = service(12);
    checked.spec.health = Some(slow_start_check());
    let mut cluster = with_one_down(checked);
    cluster.hosts[2].unhealthy = true;
    cluster.boot(2);
    cluster.until("it brings one up", 200, |f| on(f, 2) == 1);
    let taken = |f: &Cluster| f.placed("web").into_iter().find(|(_, at)| *at == 2).map(|(slot, _)| slot);
    let slot = taken(&cluster);
    cluster.kill_agent(2);
    cluster.boot(2);
    cluster.run(Duration::from_secs(5));
    cluster.hosts[2].unhealthy = false;
    cluster.run(Duration::from_secs(10));
    assert_eq!(taken(&cluster), slot, "{}", cluster.describe());
    assert!(cluster.is_up("web", 12), "the previous owner has yielded: {}", cluster.describe());
}

#[test]
fn every_node_explains_rebalancing_move() {
    let mut cluster = returned();
    cluster.until("it has taken one", 120, |f| on(f, 2) == 1 && f.is_up("web", 12));
    let (slot, _) = cluster.placed("web").into_iter().find(|(_, at)| *at == 2).expect("it runs there");
    let explain = |n: usize, slot: &str| {
        let view = cluster.hosts[n].node.as_ref().expect("it runs").view();
        ask::explain(view, &format!("web.{slot}")).expect("it runs").taken
    };
    let why = explain(0, &slot).expect("it was taken");
    assert_eq!((why.by.as_str(), why.full_pct), ("n2", 0));
    assert!(["n0", "n1"].contains(&why.from.as_str()) && why.mean_pct > 0, "{why:?}");
    assert_eq!([explain(1, &slot), explain(2, &slot)], [Some(why.clone()), Some(why)]);
    let (other, _) = cluster.placed("web").into_iter().find(|(_, at)| *at == 0).expect("it has some");
    assert_eq!(explain(1, &other), None, "this replica was not moved");
}
