//! Scaling down while a remaining slot is failing: a surplus replica stands in for it.

use dunlin_gossip::model::RestartCondition;
use dunlin_gossip::time::Duration;

use crate::contract::{Ack, Exit, Request};
use crate::tests::stories::cluster::{Cluster, key, service};
use crate::tests::stories::written;

/// Returns three replicas on three nodes. Slot 1 has crashed twice and waits a minute to restart, or has failed
/// permanently.
fn first_slot_fails(condition: RestartCondition) -> Cluster {
    let mut cluster = Cluster::new(3);
    let mut api = service(3);
    api.spec.restart.condition = condition;
    api.spec.restart.delay = Duration::from_secs(60);
    cluster.deploy(0, &[("api", api)]);
    cluster.until("all run", 20, |f| f.is_up("api", 3));
    let host = cluster.placed("api")[0].1;
    for _ in 0..2 {
        let first = cluster.hosts[host].running.iter().find(|(_, spec)| spec.replica.slot.to_string() == "1");
        if let Some(alloc) = first.map(|(alloc, _)| *alloc) {
            cluster.exit(host, alloc, Exit::Code(1));
        }
        cluster.run(Duration::from_secs(3));
    }
    assert_eq!(slots(&cluster), ["2", "3"]);
    cluster
}

fn scale(cluster: &mut Cluster, replicas: u32) {
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let id = cluster.request(0, Request::Scale { service: key("api"), replicas, ack, timeout });
    written(&cluster.reply(id));
    cluster.run(Duration::from_secs(10));
}

fn slots(cluster: &Cluster) -> Vec<String> {
    cluster.placed("api").into_iter().map(|(slot, _)| slot).collect()
}

#[test]
fn surplus_replica_serves_until_the_crashing_slot_is_ready() {
    let mut cluster = first_slot_fails(RestartCondition::Any);
    scale(&mut cluster, 2);
    assert_eq!(slots(&cluster), ["2", "3"]);
    scale(&mut cluster, 1);
    assert_eq!(slots(&cluster), ["2"]);
    assert!(cluster.is_up("api", 1), "names answer with the stand-in");
    cluster.until("slot 1 takes over", 90, |f| {
        assert!(!slots(f).is_empty(), "the service is never down");
        slots(f) == ["1"]
    });
}

#[test]
fn stand_in_survives_a_restart_of_its_agent_and_stops_at_zero_replicas() {
    let mut cluster = first_slot_fails(RestartCondition::None);
    scale(&mut cluster, 1);
    let host = cluster.placed("api")[0].1;
    cluster.kill_agent(host);
    cluster.boot(host);
    cluster.run(Duration::from_secs(20));
    assert_eq!(slots(&cluster), ["2"]);
    scale(&mut cluster, 0);
    assert_eq!(slots(&cluster), [""; 0]);
}
