//! Scaling down while a replica that stays does not work.

use dunlin_core::contract::{Ack, Exit, Request};
use dunlin_gossip::model::RestartCondition;
use dunlin_gossip::time::Duration;

use crate::flock::{Flock, key, service};
use crate::written;

/// Three replicas on three nodes. Slot 1 has crashed twice and waits a minute for its next start, or has failed for good.
fn first_slot_fails(condition: RestartCondition) -> Flock {
    let (mut flock, mut api) = (Flock::new(3), service(3));
    (api.spec.restart.condition, api.spec.restart.delay) = (condition, Duration::from_secs(60));
    flock.deploy(0, &[("api", api)]);
    flock.until("all run", 20, |f| f.is_up("api", 3));
    let host = flock.placed("api")[0].1;
    for _ in 0..2 {
        let first = flock.hosts[host].running.iter().find(|(_, spec)| spec.replica.slot.to_string() == "1");
        if let Some(alloc) = first.map(|(alloc, _)| *alloc) {
            flock.exit(host, alloc, Exit::Code(1));
        }
        flock.run(Duration::from_secs(3));
    }
    assert_eq!(slots(&flock), ["2", "3"]);
    flock
}

fn scale(flock: &mut Flock, replicas: u32) {
    let (ack, timeout) = (Ack::Default, Duration::from_secs(5));
    let id = flock.request(0, Request::Scale { service: key("api"), replicas, ack, timeout });
    written(&flock.reply(id));
    flock.run(Duration::from_secs(10));
}

fn slots(flock: &Flock) -> Vec<String> {
    flock.placed("api").into_iter().map(|(slot, _)| slot).collect()
}

#[test]
fn surplus_replica_serves_until_the_crashing_slot_is_ready() {
    let mut flock = first_slot_fails(RestartCondition::Any);
    scale(&mut flock, 2);
    assert_eq!(slots(&flock), ["2", "3"]);
    scale(&mut flock, 1);
    assert_eq!(slots(&flock), ["2"]);
    assert!(flock.is_up("api", 1), "names answer with the stand-in");
    flock.until("slot 1 takes over", 90, |f| {
        assert!(!slots(f).is_empty(), "the service is never down");
        slots(f) == ["1"]
    });
}

#[test]
fn stand_in_survives_a_restart_of_its_agent_and_stops_at_zero_replicas() {
    let mut flock = first_slot_fails(RestartCondition::None);
    scale(&mut flock, 1);
    let host = flock.placed("api")[0].1;
    flock.kill_agent(host);
    flock.boot(host);
    flock.run(Duration::from_secs(20));
    assert_eq!(slots(&flock), ["2"]);
    scale(&mut flock, 0);
    assert_eq!(slots(&flock), [""; 0]);
}
