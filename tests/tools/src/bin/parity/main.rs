//! Compares simulated and real clusters, scenario by scenario.
//!
//! `cargo run --release -p dunlin-tools --bin parity -- [SCENARIO...] [--nodes 5|20] [--runs N] [--seeds N] [--json]`
//!
//! A scenario is a built-in name or a file. Each one first runs timed, on real agents in network namespaces. Then it
//! runs in the simulator, with workloads as fast as the real ones were. The program prints one table per scenario and
//! exits with 1 if a figure exceeds its limit. It needs root.

use std::process::ExitCode;

use dunlin_sim::cli::load;
use dunlin_tests::env::has_namespaces;
use dunlin_tests::parity::clock::{self, RealRun};
use dunlin_tests::parity::plan::plan;
use dunlin_tests::parity::report::{self, Verdict};
use dunlin_tests::parity::simulate;

/// The default scenarios.
const SCENARIOS: [&str; 4] = ["kill-often", "partition-heal", "lossy", "agent-restarts"];
const USAGE: &str = "usage: parity [SCENARIO...] [--nodes 5|20] [--runs N] [--seeds N] [--json]";

struct Options {
    scenarios: Vec<String>,
    nodes: u8,
    runs: u64,
    seeds: u64,
    json: bool,
}

fn parse_options(arguments: impl Iterator<Item = String>) -> Option<Options> {
    let mut options = Options { scenarios: Vec::new(), nodes: 5, runs: 3, seeds: 100, json: false };
    let mut arguments = arguments.skip(1);
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--json" => options.json = true,
            "--nodes" => options.nodes = arguments.next()?.parse().ok().filter(|n| (2..=200).contains(n))?,
            "--runs" => options.runs = arguments.next()?.parse().ok().filter(|n| *n > 0)?,
            "--seeds" => options.seeds = arguments.next()?.parse().ok().filter(|n| *n > 0)?,
            option if option.starts_with('-') => return None,
            scenario => options.scenarios.push(scenario.to_owned()),
        }
    }
    if options.scenarios.is_empty() {
        options.scenarios = SCENARIOS.map(str::to_owned).to_vec();
    }
    Some(options)
}

/// Prints the counters that prove that a run's network faults took effect.
fn print_fault_counters(name: &str, nodes: u8, run: u64, real: &RealRun) {
    let RealRun { relayed, lost, .. } = real;
    eprintln!(
        "{name}, {nodes} nodes, run {run}: {} packets held {:?} on average and {:?} more, {} doubled, {} held back, {} cut, \
         {} of {} lost",
        relayed.packets,
        relayed.mean_held(),
        relayed.mean_late(),
        relayed.doubled,
        relayed.held_back,
        relayed.cut,
        lost.lost,
        lost.received
    );
}

/// Runs one scenario on both sides. Returns true if all figures are within their limits.
fn compare_scenario(options: &Options, name: &str) -> Result<bool, String> {
    let scenario = simulate::common_scenario(load(name)?);
    let steps = plan(&scenario, usize::from(options.nodes))?;
    let mut real: Vec<RealRun> = Vec::new();
    for run in 1..=options.runs {
        real.push(clock::run(&scenario, &steps, options.nodes, run));
        print_fault_counters(name, options.nodes, run, &real[real.len() - 1]);
    }
    let (start_ms, ready_ms) = simulate::times_of(&real);
    eprintln!("{name}: workloads ran {start_ms} ms after the command and were ready {ready_ms} ms later (medians)");
    let simulated =
        simulate::run(simulate::with_times(scenario, start_ms, ready_ms), options.nodes, 1..=options.seeds)?;
    let broken: Vec<_> = simulated.iter().flat_map(|outcome| &outcome.violations).collect();
    let rows = report::compare(&steps, &simulated, &real);
    if options.json {
        println!("{}", report::json(name, options.nodes, &rows));
    } else {
        println!("## {name}, {} nodes\n\n{}\n", options.nodes, report::table(&rows));
    }
    if let Some(first) = broken.first() {
        return Err(format!("{name}: {} invariants violated in the simulator, first: {}", broken.len(), first.detail));
    }
    Ok(rows.iter().all(|row| row.verdict() != Verdict::Far))
}

fn main() -> ExitCode {
    let Some(options) = parse_options(std::env::args()) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    if !has_namespaces() {
        eprintln!("parity needs root and network namespaces");
        return ExitCode::from(2);
    }
    let mut all_near = true;
    for name in &options.scenarios {
        match compare_scenario(&options, name) {
            Ok(near) => all_near &= near,
            Err(why) => {
                eprintln!("{why}");
                all_near = false;
            }
        }
    }
    if all_near { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
