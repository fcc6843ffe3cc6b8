//! Runs the simulator's scenario files against real agents, untimed. The tests check the invariants, and that real and
//! simulated counters have the same order of magnitude.

use std::time::{Duration, Instant};

use dunlin_sim::cli::{Outcome, RunOptions, run};
use dunlin_sim::scenario::Scenario;
use dunlin_tests::cluster::Cluster;
use dunlin_tests::env::{has_namespaces, skip_test};
use dunlin_tests::netns::Network;
use dunlin_tests::parity::counts::Counts;
use dunlin_tests::parity::harness::Harness;
use dunlin_tests::parity::plan::plan;

/// The size of each cluster.
const NODES: u8 = 5;
/// CPUs and memory per node: enough for what the scenarios deploy.
const CAPACITY: [&str; 2] = ["8", "16G"];
/// The largest factor allowed between an untimed real run on a busy machine and a timed simulated run.
const MAX_FACTOR: u64 = 4;
/// The largest factor for frames. Real agents still choose their voters during the run, and on a busy machine several
/// claim the same replica. Measured: 2.2 to 5.1 times the simulated count, depending on the load.
const MAX_FRAMES_FACTOR: u64 = 10;

fn scenario(name: &str) -> Scenario {
    dunlin_sim::cli::load(name).expect("a built-in scenario")
}

fn simulated(name: &str) -> Outcome {
    let options =
        RunOptions { scenario: name.to_owned(), nodes: Some(NODES.into()), seeds: 1..=1, jobs: 1, json: false };
    run(&options).expect("the simulator runs it").remove(0)
}

/// The minimum time over which rates are measured. The real cluster finishes its steps within a second or two, and most
/// packets in that time are about the death. A simulated cluster idles between its steps.
const MEASURE_FOR: Duration = Duration::from_secs(20);

/// Asserts that two (count, seconds) pairs give rates within a factor.
fn assert_similar_rates(what: &str, real: (u64, u64), simulated: (u64, u64), factor: u64) {
    let rate = |(count, seconds): (u64, u64)| count * 1_000 / seconds.max(1) / u64::from(NODES);
    let real = rate(real);
    let simulated = rate(simulated);
    assert!(real <= simulated * factor && simulated <= real * factor, "{what}: real {real}, simulated {simulated}");
}

#[test]
fn kill_one_on_real_agents() {
    let scenario = scenario("kill-one");
    let steps = plan(&scenario, usize::from(NODES)).expect("real agents can do it");
    let mut harness = Harness::new(Cluster::with(NODES, None, CAPACITY), scenario);
    harness.start();
    let before = Counts::of(&harness);
    let start = Instant::now();
    let done = harness.play(&steps);
    assert_eq!(done.len(), 2, "{done:?}");
    std::thread::sleep(MEASURE_FOR.saturating_sub(start.elapsed()));
    let real = Counts::of(&harness).since(&before);
    let took = start.elapsed().as_secs();
    let outcome = simulated("kill-one");
    let counts = outcome.counts;
    let seconds = outcome.simulated_s as u64;
    assert_similar_rates("packets", (real.packets, took), (counts.packets, seconds), MAX_FACTOR);
    assert_similar_rates(
        "driver commands",
        (real.driver_commands, took),
        (counts.driver_commands, seconds),
        MAX_FACTOR,
    );
    // Frames depend on events and not on time, so compare the totals.
    assert_similar_rates("frames", (real.frames, 1), (counts.frames, 1), MAX_FRAMES_FACTOR);
}

#[test]
#[ignore = "takes more than a minute"]
fn partition_heal_in_network_namespaces() {
    if !has_namespaces() {
        skip_test("partition_heal_in_network_namespaces", "network namespaces need root");
        return;
    }
    let scenario = scenario("partition-heal");
    let steps = plan(&scenario, usize::from(NODES)).expect("real agents can do it");
    let mut harness = Harness::new(Cluster::with(NODES, Some(Network::new(NODES)), CAPACITY), scenario);
    harness.start();
    let done = harness.play(&steps);
    assert_eq!(done.len(), 4, "{done:?}");
}
