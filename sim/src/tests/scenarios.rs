//! Runs a few seeds of every built-in scenario on small clusters. None may break a promise. Long sweeps run in release
//! builds.

use crate::cli::{RunOptions, list, load, run, run_scenario};
use crate::scenario::{Start, parse};

#[test]
fn no_scenario_breaks_a_promise() -> Result<(), String> {
    for (scenario, _) in list() {
        let nodes = match scenario.as_str() {
            // These scenarios name up to ten hosts and need a few more.
            "rolling-upgrade" | "majority-voters" | "majority-boots" => 12,
            // This scenario cuts as many links as there are hosts. In a small cluster, one host could lose half of its
            // peers and rightly be marked down.
            "one-way-links" => 12,
            // Two hosts fail permanently at once. In a small cluster, one of them is often the only node that knows
            // which slots the other completed.
            "jobs" => 12,
            // Use all listed hosts, so that a replica that needs a label finds another host with it.
            "mixed-hosts" => 9,
            _ => 6,
        };
        let options = RunOptions { scenario: scenario.clone(), nodes: Some(nodes), seeds: 1..=3, jobs: 2, json: true };
        let is_deployed = load(&scenario).is_ok_and(|scenario| scenario.start == Start::Running);
        for outcome in run(&options)? {
            assert!(outcome.violations.is_empty(), "{scenario}: {:#?}", outcome.violations);
            // In `squeeze`, only some replicas fit at first. In `swarm`, a rollout may wait for an operator. In
            // `random-stacks`, a service may fit nowhere.
            let is_partial = matches!(scenario.as_str(), "squeeze" | "swarm" | "random-stacks");
            let deployed = is_deployed || is_partial || outcome.deploy_s.max.is_some();
            assert!(deployed, "{scenario}: nothing was ever deployed");
            assert!(!is_deployed || outcome.replicas > 0, "{scenario}: nothing was deployed before the beginning");
            let counts = outcome.counts;
            assert!(counts.packets > 0 && counts.frames > 0 && counts.driver_commands > 0, "{counts:?}");
            if scenario == "partition-heal" {
                assert!(counts.syncs > 0, "{scenario}: {counts:?}");
            }
            if scenario == "clock-skew" {
                // Two hosts have clocks that are ten minutes off.
                let refused = outcome.faults.get("clocks-refused");
                assert_eq!(refused, Some(&2), "{:?}", outcome.faults);
            }
        }
    }
    Ok(())
}

/// A forecast is checked only in a settled cluster, so the search could otherwise pass without checking any.
#[test]
fn random_stacks_check_forecasts_of_each_outcome() -> Result<(), String> {
    let scenario = "random-stacks".to_owned();
    let outcomes = run(&RunOptions { scenario, nodes: None, seeds: 1..=8, jobs: 2, json: true })?;
    for outcome in &outcomes {
        assert!(outcome.violations.is_empty(), "{:#?}", outcome.violations);
    }
    for word in ["forecast-back", "forecast-fewer", "forecast-down"] {
        assert!(outcomes.iter().any(|outcome| outcome.faults.contains_key(word)), "no {word}");
    }
    Ok(())
}

/// The lost replica has kept a global service out of its rack. The slots that have waited there get the rack first.
#[test]
fn forecast_lets_waiting_replicas_go_before_lost_ones() -> Result<(), String> {
    let scenario = "random-stacks".to_owned();
    for outcome in run(&RunOptions { scenario, nodes: None, seeds: 158..=158, jobs: 1, json: true })? {
        assert!(outcome.violations.is_empty(), "{:#?}", outcome.violations);
    }
    Ok(())
}

/// `web` reaches host 1 first. The standby there then refuses the takeover, although `db` has the higher priority.
const CROWDED_STANDBY: &str = r#"
name: crowded-standby
about: a replica without data takes the room that a takeover needs
start: joined
nodes: [{count: 1, cpu-milli: 2000}, {count: 1, cpu-milli: 1500, cordoned: true}, {count: 1, cpu-milli: 100}]
compose:
  text: |
    services:
      db: {image: x, volumes: ["db:/db"], deploy: {resources: {reservations: {cpus: "1"}}}, x-dunlin: {priority: 1}}
      web: {image: x, deploy: {resources: {reservations: {cpus: "1"}}}}
    volumes: {db: {}}
timeline:
  - {at: 3s, deploy: }
  - {at: 10s, uncordon: [1]}
  - {at: 15s, fail-over: [0]}
  - {at: 60s, pull-plug: [0]}
  - {at: 112s, restart: kept-disk}
  - {at: 115s, protect: [0]}
settle: 60s
end: 180s
faults-may-miss: true
"#;

#[test]
fn forecast_knows_that_a_takeover_preempts_nothing() -> Result<(), String> {
    let scenario = parse("crowded-standby", CROWDED_STANDBY)?;
    let options = RunOptions { scenario: scenario.name.clone(), nodes: None, seeds: 1..=1, jobs: 1, json: true };
    for outcome in run_scenario(scenario, &options)? {
        assert!(outcome.violations.is_empty(), "{:#?}", outcome.violations);
        assert_eq!(outcome.faults.get("forecast-down"), Some(&1), "{:?}", outcome.faults);
    }
    Ok(())
}

#[test]
fn large_deploy_is_ready_within_a_second_without_surplus_moves() -> Result<(), String> {
    let scenario = "mass-deploy".to_owned();
    for outcome in run(&RunOptions { scenario, nodes: Some(100), seeds: 1..=2, jobs: 2, json: true })? {
        assert!(outcome.violations.is_empty(), "{:#?}", outcome.violations);
        assert!(outcome.deploy_s.max.is_some_and(|s| s < 1.0), "{:?}", outcome.deploy_s);
        assert!(outcome.moves <= outcome.moves_minimum + 2, "{} of {}", outcome.moves, outcome.moves_minimum);
    }
    Ok(())
}

/// The slot that a rollout waits for may become ready before its restarted node counts as alive again.
#[test]
fn rollout_continues_after_crashed_hosts_return() -> Result<(), String> {
    let scenario = "tight".to_owned();
    for outcome in run(&RunOptions { scenario, nodes: Some(20), seeds: 5..=7, jobs: 2, json: true })? {
        assert!(outcome.violations.is_empty(), "{:#?}", outcome.violations);
    }
    Ok(())
}

/// Agents are disposable: restarting all of them one by one affects no workload.
#[test]
fn a_rolling_restart_moves_nothing() -> Result<(), String> {
    let scenario = "rolling-restart".to_owned();
    for outcome in run(&RunOptions { scenario, nodes: Some(20), seeds: 1..=2, jobs: 2, json: true })? {
        assert!(outcome.violations.is_empty(), "{:#?}", outcome.violations);
        assert_eq!((outcome.moves, outcome.moves_minimum), (0, 0));
        assert_eq!(outcome.faults.get("crash-agents"), Some(&20), "every agent has its turn");
    }
    Ok(())
}

/// A host is reinstalled before a slow peer has read its earlier packets. Those packets are sealed with the old key and
/// must be dropped. Otherwise the new node would seem to have a later generation than it has, and no peer would reply
/// to it.
const OLD_KEY_PACKETS: &str = "
name: letters-of-an-old-key
about: a slow host reads what a host sent before it was set up anew
hosts: 3
start: warm
zones: {count: 3, latency: metro}
capacity: {cpu-milli: 4000, memory: 8192MiB}
services:
  - {name: web, replicas: 1, start: 500ms, ready: 2s, stop: 7s, cpu-milli: 1000, memory: 256MiB}
  - {name: db, replicas: 2}
timeline:
  - {at: 1s, deploy: {at: [1]}}
  - {at: 1100ms, deafen: [2]}
  - {at: 1200ms, slow: {hosts: [2], times: 3000}}
  - {at: 12924ms, crash-hosts: [0]}
  - {at: 13024ms, restart: {disk: old-disk-and-clock, hosts: [0]}}
  - {at: 13124ms, heal: }
  - {at: 14124ms, crash-hosts: [0]}
  - {at: 14224ms, restart: {disk: lost-disk, hosts: [0]}}
  - {at: 14324ms, calm: [0, 2]}
settle: 137400ms
end: 161724ms
faults-may-miss: true
";

#[test]
fn packets_sealed_with_a_replaced_key_are_dropped() -> Result<(), String> {
    let scenario = parse("letters-of-an-old-key", OLD_KEY_PACKETS).map_err(|wrong| wrong.to_string())?;
    let options = RunOptions { scenario: scenario.name.clone(), nodes: None, seeds: 3..=3, jobs: 1, json: true };
    for outcome in run_scenario(scenario, &options)? {
        assert!(outcome.violations.is_empty(), "{:#?}", outcome.violations);
    }
    Ok(())
}

/// Without that wait, these runs have about 240 moves each.
#[test]
#[ignore = "three large simulations"]
fn cut_off_zone_waits_for_suspects_before_it_takes_over() -> Result<(), String> {
    let scenario = "zone-outage".to_owned();
    let outcomes = run(&RunOptions { scenario, nodes: Some(100), seeds: 1..=3, jobs: 2, json: true })?;
    assert!(outcomes.iter().all(|outcome| outcome.violations.is_empty()));

    let moves: u64 = outcomes.iter().map(|outcome| outcome.moves).sum();
    assert!(moves < 3 * 222, "{moves} moves");
    Ok(())
}
