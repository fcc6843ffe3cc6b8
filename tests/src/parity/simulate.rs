//! The simulated side of a comparison. It runs the same steps at the same times with many seeds, and its workloads
//! start as fast as the real ones did.

use std::ops::RangeInclusive;

use dunlin_sim::cli::{Outcome, RunOptions, run_scenario};
use dunlin_sim::scenario::{Scenario, Start};

use super::clock::RealRun;
use super::report::median;

/// How long the real and the simulated cluster keep running after the last step, in nanoseconds. This replaces the
/// file's settling time, which is sized for the worst seed of a sweep.
const TAIL: u64 = 25_000_000_000;
/// A simulated driver adds 2 to 8 ms to a service's start time, and a simulated probe adds 1 to 5 ms.
const OWN_START_MS: u64 = 5;
const OWN_PROBE_MS: u64 = 3;

/// Adjusts a scenario's start and end so that both sides can run it.
#[must_use]
pub fn common_scenario(mut scenario: Scenario) -> Scenario {
    scenario.start = if scenario.start == Start::Running { Start::Running } else { Start::Joined };
    scenario.end = scenario.end.min(scenario.quiet_from() + TAIL);
    scenario.settle = scenario.settle.min(scenario.end - scenario.quiet_from());
    scenario
}

/// The median times of real workloads over all runs, in milliseconds: command to running, and running to ready.
#[must_use]
pub fn times_of(runs: &[RealRun]) -> (u64, u64) {
    let all = |of: fn(&RealRun) -> &Vec<u64>| median(runs.iter().flat_map(|run| of(run).clone()).collect());
    (all(|run| &run.figures.start_ms), all(|run| &run.figures.ready_ms))
}

/// Gives simulated workloads the times of real ones.
#[must_use]
pub fn with_times(mut scenario: Scenario, start_ms: u64, ready_ms: u64) -> Scenario {
    for line in &mut scenario.services {
        line.behaviour.start_ms = start_ms.saturating_sub(OWN_START_MS);
        line.behaviour.ready_ms = ready_ms.saturating_sub(OWN_PROBE_MS);
    }
    scenario
}

/// Runs the scenario once for each seed.
///
/// # Errors
/// The simulator rejects the scenario.
pub fn run(scenario: Scenario, nodes: u8, seeds: RangeInclusive<u64>) -> Result<Vec<Outcome>, String> {
    let options =
        RunOptions { scenario: scenario.name.clone(), nodes: Some(nodes.into()), seeds, jobs: 2, json: false };
    run_scenario(scenario, &options)
}
