//! `dunlin sim place`: places a list of tasks on a list of nodes with the real placement code.
//!
//! The method follows Weng et al., USENIX ATC 2023. Randomly resampled tasks are added to the list until the total
//! demand reaches the requested share of the cluster's GPUs (or CPUs, if it has no GPUs). The list is shuffled, and its
//! tasks are placed one by one and never moved. This module makes no placement decisions itself, except when it omits a
//! ranking criterion to measure its effect.

mod cluster;
mod csv;
pub(crate) mod list;
mod ranking;

use cluster::{Cluster, Task};
use dunlin_gossip::model::{ServiceSpec, Strategy};
use dunlin_gossip::rng::Seed;
use dunlin_placement::WorkloadMix;
use list::{Host, Tasks};
pub use ranking::{Criterion, Ranking};
use serde::Serialize;

/// The options of `dunlin sim place`.
#[derive(Clone, Debug)]
pub struct PlaceOptions {
    /// The list of nodes: its file name for messages, and its text.
    pub nodes: (String, String),
    /// The list of tasks: its file name for messages, and its text.
    pub tasks: (String, String),
    /// The total demand, in percent of the cluster's GPUs. `None` uses the list as it is.
    pub demand: Option<u32>,
    /// The placement strategy of all tasks.
    pub strategy: Strategy,
    /// The settings for ranking nodes.
    pub ranking: Ranking,
    /// The number of decisions made on the same view.
    pub in_flight: usize,
    /// The number of times that a node leaves and returns empty after all tasks were offered.
    pub departures: u32,
}

/// The result of one run. Field names are stable.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct PlacementResult {
    /// `apart`, `binpack` or `spread`.
    pub policy: &'static str,
    /// The settings for ranking nodes.
    #[serde(flatten)]
    pub ranking: Ranking,
    /// The number of decisions made on the same view.
    pub in_flight: usize,
    /// The seed for sampling and shuffling.
    pub seed: u64,
    /// The number of nodes.
    pub nodes: usize,
    /// Tasks that were offered.
    pub tasks_offered: usize,
    /// Tasks that were placed at the end.
    pub tasks_placed: usize,
    /// The demand of the offered tasks, in percent of all GPUs (or all CPUs, if there are no GPUs).
    pub demand_pct: f64,
    /// The allocated percentage of all GPUs.
    pub gpu_allocated_pct: f64,
    /// The allocated percentage of all CPUs.
    pub cpu_allocated_pct: f64,
    /// The allocated percentage of all memory.
    pub memory_allocated_pct: f64,
    /// The allocated percentage of GPUs (or CPUs, if there are no GPUs) before the first node left.
    pub allocated_before_departures_pct: f64,
    /// Decisions that a node refused because it no longer had room.
    pub refusals: u64,
    /// Times that a node left and returned.
    pub departures: u32,
    /// Times that a task was placed again because its node had left.
    pub moves: u64,
    /// Tasks that were on a node when it left. Only these have to move.
    pub moves_minimum: u64,
    /// Nodes that allocated more than their capacity.
    pub overcommits: usize,
    /// Decisions per second on one core of this machine.
    pub decisions_per_s: f64,
}

/// Places the tasks once for each seed.
///
/// # Errors
/// Fails if a list is invalid. The message names the file, line and column, what is wrong and what to do.
pub fn place(options: &PlaceOptions, seeds: impl Iterator<Item = u64>) -> Result<Vec<PlacementResult>, String> {
    let mut hosts = list::nodes(&options.nodes.0, &options.nodes.1)?;
    hosts.iter_mut().for_each(|host| host.weight = options.ranking.weight(&host.header.allocatable));
    let tasks = list::tasks(&options.tasks.0, &options.tasks.1, options.strategy)?;
    Ok(seeds.map(|seed| run_seed(options, &hosts, &tasks, seed)).collect())
}

/// Returns a task's demand: its GPUs if `in_devices`, or else its CPU.
fn size(spec: &ServiceSpec, in_devices: bool) -> u64 {
    let devices = || spec.placing.devices.iter().map(|d| u64::from(d.count) * u64::from(d.milli)).sum();
    if in_devices { devices() } else { spec.reservation.cpu_milli }
}

/// Runs one seed. The real clock is used only for `decisions_per_s`.
#[allow(clippy::disallowed_methods, reason = "measures the code that decides, and decides nothing")]
fn run_seed(options: &PlaceOptions, hosts: &[Host], tasks: &Tasks, seed: u64) -> PlacementResult {
    let devices: u64 = hosts.iter().flat_map(|h| &h.units).copied().map(u64::from).sum();
    let in_devices = devices > 0;
    let whole = if in_devices { devices } else { hosts.iter().map(|h| h.header.allocatable.cpu_milli).sum() };
    let offered = sample_tasks(options, tasks, seed, whole, in_devices);
    let demand: u64 = offered.iter().map(|spec| size(spec, in_devices)).sum();
    let mix = WorkloadMix::of(tasks.tasks.iter().filter_map(|at| Some((tasks.specs.get(*at)?, 1))));
    let mix = mix.with_device_parts(options.ranking.device_parts);
    let stack = cluster::stack();
    let offered: Vec<Task<'_>> =
        offered.into_iter().enumerate().map(|(at, spec)| Task::new(&stack, at, spec)).collect();
    let begin = std::time::Instant::now();
    let mut cluster = Cluster::new(hosts, &mix, options.ranking, &offered);
    cluster.offer_all(options.in_flight.max(1));
    let percent = |cluster: &Cluster<'_>| {
        cluster.allocation_totals().map(|(all, given)| 100.0 * given as f64 / (all.max(1)) as f64)
    };
    let main = |shares: [f64; 3]| if in_devices { shares[2] } else { shares[0] };
    let before = main(percent(&cluster));
    let mut rng = Seed(seed).split("departures").rng();
    (0..options.departures).for_each(|_| cluster.depart(&mut rng));
    let seconds = begin.elapsed().as_secs_f64();
    let [cpu, memory, gpu] = percent(&cluster);
    PlacementResult {
        policy: options.strategy.as_str(),
        ranking: options.ranking,
        in_flight: options.in_flight.max(1),
        seed,
        nodes: hosts.len(),
        tasks_offered: offered.len(),
        tasks_placed: cluster.placed(),
        demand_pct: 100.0 * demand as f64 / whole.max(1) as f64,
        gpu_allocated_pct: gpu,
        cpu_allocated_pct: cpu,
        memory_allocated_pct: memory,
        allocated_before_departures_pct: before,
        refusals: cluster.refusals,
        departures: options.departures,
        moves: cluster.moves,
        moves_minimum: cluster.displaced,
        overcommits: cluster.overcommits(),
        decisions_per_s: cluster.decisions as f64 / seconds.max(1e-9),
    }
}

/// Returns the tasks to offer, in order of arrival.
fn sample_tasks<'a>(
    options: &PlaceOptions,
    tasks: &'a Tasks,
    seed: u64,
    whole: u64,
    in_devices: bool,
) -> Vec<&'a ServiceSpec> {
    let mut rng = Seed(seed).split("tasks").rng();
    let mut offered: Vec<&ServiceSpec> = tasks.tasks.iter().filter_map(|at| tasks.specs.get(*at)).collect();
    let Some(percent) = options.demand else {
        rng.shuffle(&mut offered);
        return offered;
    };
    let wanted = u128::from(whole) * u128::from(percent) / 100;
    let mut sum: u128 = offered.iter().map(|spec| u128::from(size(spec, in_devices))).sum();
    let list = offered.clone();
    // A list with zero demand can never reach the target, so it is not extended.
    while sum > 0 && sum < wanted {
        let Some(spec) = rng.pick(&list) else { break };
        offered.push(spec);
        sum += u128::from(size(spec, in_devices));
    }
    rng.shuffle(&mut offered);
    let mut arrived = 0_u128;
    let until = offered.iter().position(|spec| {
        arrived += u128::from(size(spec, in_devices));
        arrived > wanted
    });
    offered.truncate(until.unwrap_or(offered.len()));
    offered
}

#[cfg(test)]
mod tests;
