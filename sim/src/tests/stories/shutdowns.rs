//! Several hosts shut down together, as on one UPS.

use crate::scenario::DataOrder;
use crate::search::story::{Crash, Cut, Order, Start, Story};
use crate::world::World;

const REBOOT: Order = Order::Data(DataOrder::Reboot);
/// It needs longer than a lease to stop.
const DB: &str = r#"{name: db, on: [0], stop: 20s,
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}],
        "stop": {"signal": "SIGTERM", "grace": {"secs": 30, "nanos": 0}}}}"#;

/// Host 0 is the home of armed data, and host 1 its standby.
fn start_armed(seed: u64) -> Story {
    start_armed_with(seed, DB)
}

fn start_armed_with(seed: u64, db: &str) -> Story {
    let story = Story::cluster(3).seed(seed).start(Start::Running).service(db);
    let story = story.at("5s").order(Order::Data(DataOrder::FailOver), [0]);
    story.at("6s").order(Order::Data(DataOrder::NameStandby), [1]).at("60s")
}

fn can_home_write(world: &World) -> bool {
    world.hosts[0].processes.all.values().any(|process| process.can_acknowledge())
}

#[test]
fn service_gets_its_time_to_stop_when_all_hosts_shut_down() -> Result<(), String> {
    for seed in 1..=3 {
        let together = start_armed(seed).order(REBOOT, [0, 1, 2]);
        let home_first = start_armed(seed).order(REBOOT, [0]).at("62s").order(REBOOT, [1, 2]);
        let home_last = start_armed(seed).order(REBOOT, [1, 2]).at("62s").order(REBOOT, [0]);
        for story in [together, home_first, home_last] {
            let world = story.clone().at("79s").run_so_far();
            assert!(world.data.failover.departing.contains_key(&0) && can_home_write(&world));
            assert!(story.clone().at("95s").run_so_far().data.failover.departing.is_empty());
            story.settle("130s", [])?;
        }
    }
    Ok(())
}

#[test]
fn service_gets_a_grace_period_of_minutes_when_one_host_or_all_shut_down() -> Result<(), String> {
    let db = DB.replace("stop: 20s", "stop: 150s").replace(r#""secs": 30"#, r#""secs": 180"#);
    for hosts in [vec![0], vec![0, 1, 2]] {
        let story = start_armed_with(1, &db).order(REBOOT, hosts.clone());
        let world = story.clone().at("209s").run_so_far();
        assert!(can_home_write(&world));
        assert_eq!(world.data.failover.departing.len(), hosts.len());

        assert!(story.clone().at("240s").run_so_far().data.failover.departing.is_empty());
        story.settle("280s", [])?;
    }
    Ok(())
}

#[test]
fn home_runs_on_when_all_other_hosts_shut_down() -> Result<(), String> {
    let story = start_armed(1).order(REBOOT, [1, 2]);
    assert!(can_home_write(&story.clone().at("68s").crash(Crash::Hosts, [1, 2]).at("100s").run_so_far()));
    story.settle("90s", [])
}

#[test]
fn standby_takes_over_from_a_home_that_stays_off_after_all_hosts_have_shut_down() -> Result<(), String> {
    start_armed(1).order(REBOOT, [0, 1, 2]).at("88s").crash(Crash::Hosts, [0]).settle("70s", [])
}

#[test]
fn shutdown_does_not_wait_for_a_home_that_is_out_of_reach() {
    let world = start_armed(1).cut(Cut::Clog, [0]).order(REBOOT, [1]).at("67s").run_so_far();
    assert!(world.data.failover.departing.is_empty());
}

#[test]
fn home_stays_disarmed_while_leaving_hosts_wait_for_other_data() {
    let other = DB.replace("db, on: [0], stop: 20s", "other, on: [2], stop: 29s").replace("_data", "_other");
    let story = start_armed(1).service(&other).order(REBOOT, [1, 2]);
    assert!(can_home_write(&story.at("95s").crash(Crash::Hosts, [1, 2]).at("120s").run_so_far()));
}
