//! How long a replica with armed data is away after the loss of its home.

use crate::scenario::DataOrder;
use crate::search::story::{Crash, Cut, DiskState, Order, Start, Story, Target};
use crate::world::net::HostNo;
use crate::world::queue::SECOND;

const DB: &str = r#"{name: db, stacks: 1/host,
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}}"#;

/// Each host is the home of one armed group.
fn start_armed(hosts: u32) -> Story {
    Story::cluster(hosts).start(Start::Running).service(DB).at("1s").order(Order::Data(DataOrder::FailOver), [0])
}

/// Zone a has most of the hosts, so the survivors take themselves for isolated. It has only two of the seven voters.
#[test]
fn standby_with_the_lease_starts_its_replica_during_the_isolation_hold() -> Result<(), String> {
    let zone_a: Vec<HostNo> = (0..2).chain(7..17).collect();
    start_armed(20)
        .zones("{count: 3, latency: metro}")
        .node("{count: 2, zone: a}")
        .node("{count: 3, zone: b}")
        .node("{count: 2, zone: c}")
        .node("{count: 10, zone: a}")
        .node("{count: 2, zone: b}")
        .node("{count: 1, zone: c}")
        .limits("{failover: 20s}")
        .at("130s")
        .crash(Crash::Hosts, Target::Zone(0))
        .at("160s")
        .restart(DiskState::Kept, zone_a)
        .settle("60s", [])
}

/// All five hosts are voters. The standby's own grant lasts 4 s longer than the majority's, and its answer comes first.
#[test]
fn standby_that_the_home_reached_last_does_not_wait_for_its_own_grant() -> Result<(), String> {
    Story::cluster(5)
        .start(Start::Running)
        .service(&DB.replace("stacks: 1/host", "on: [0]"))
        .limits("{failover: 8s}")
        .at("1s")
        .order(Order::Data(DataOrder::FailOver), [0])
        .at("2s")
        .order(Order::Data(DataOrder::NameStandby), [1])
        .at("60s")
        .cut(Cut::Pairs, [0, 2, 0, 3, 0, 4])
        .at("64s")
        .crash(Crash::Hosts, [0])
        .at("80s")
        .heal([])
        .restart(DiskState::Kept, [0])
        .settle("60s", [])
}

/// A takeover has to wait for the end of the old home's lease, which lasts 10 s from its last renewal.
#[test]
fn failover_of_a_home_that_is_cut_off_counts_from_the_cut() {
    let story = start_armed(3).at("60s").cut(Cut::Partition, [0]).at("100s").heal([]);
    assert_eq!(story.clone().limits("{failover: 20s}").settle("130s", []), Ok(()));

    let error = story.limits("{failover: 5s}").settle("130s", []).expect_err("no takeover is that quick");
    assert!(error.contains("sim-0/db.1 from 60 s"), "{error}");
}

#[test]
fn failover_of_a_paused_home_ends_when_it_resumes() {
    let mut world = start_armed(3).at("60s").cut(Cut::Clog, [0, 1, 2]).at("90s").heal([]).at("150s").run_so_far();
    let longest = world.truth.figures.failover.quantile(1, 1).expect("a failover");
    assert!((30 * SECOND..50 * SECOND).contains(&longest), "{longest} ns");
}
