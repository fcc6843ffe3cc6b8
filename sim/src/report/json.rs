//! The report as JSON. These field names are stable.

use std::collections::BTreeMap;

use dunlin_core::Counts;
use serde::{Deserialize, Serialize};

use crate::check::p3_progress;
use crate::check::state::Violation;
use crate::check::truth::Figures;
use crate::trace::measure::{Quantiles, Sample, Samples, Spread};
use crate::world::World;

/// The outcome of one run. Reading it from JSON leaves `faults`, `counts` and `samples` empty.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// The scenario's name.
    pub scenario: String,
    /// The number of hosts.
    pub nodes: u32,
    /// The number of replicas that the last writes requested.
    pub replicas: u32,
    /// The replicas, excluding jobs, that were ready nowhere at the end: no host had room or matched, or they crash.
    pub unready: u32,
    /// How each service with `load` has followed it.
    #[serde(default)]
    pub load: Vec<LoadOutcome>,
    /// The seed.
    pub seed: u64,
    /// The simulated time.
    pub simulated_s: f64,
    /// True if the run was stopped at `simulated_s`, so that the final checks did not run.
    #[serde(default, rename = "interrupted")]
    pub is_interrupted: bool,
    /// The real time. It is not determined by the seed.
    pub wall_s: f64,
    /// The number of simulator events.
    pub events: u64,
    /// The work that all cores have counted, such as merges and plans. It does not depend on the machine.
    #[serde(default)]
    pub work: u64,
    /// Simulator events per real second.
    pub events_per_s: u64,
    /// The peak resident memory of this process, in bytes.
    pub peak_rss_bytes: u64,
    /// The hash of all events. Equal seeds give equal hashes on any machine.
    pub trace_hash: String,
    /// Broken promises.
    pub violations: Vec<Violation>,
    /// The time from a membership change until every node knows of it.
    pub membership_converge_s: Quantiles,
    /// The time from a host's crash until an observer marks it down, with one sample per observer.
    pub detect_s: Quantiles,
    /// The time from a host's crash until a replica is ready elsewhere, with one sample per replica.
    pub failover_s: Quantiles,
    /// The time from a write or a heal until all nodes hold the same state.
    pub state_converge_s: Quantiles,
    /// The time from a deploy until all its replicas are ready.
    pub deploy_s: Quantiles,
    /// The time from an instance's exit until a node drops it from DNS, with one sample per node that had it.
    pub dns_stale_s: Quantiles,
    /// The time for which a service had no ready replica after a fault took its last one.
    #[serde(rename = "dark_s")]
    pub outage_s: Quantiles,
    /// The time for which a replica ran twice at the same version.
    pub duplicate_s: Quantiles,
    /// Times that a node marked a live, reachable node down.
    pub false_positives: u64,
    /// Times that a node renewed its identity after others marked it down. Only agents that run at the end count.
    pub renewals: u64,
    /// How often each fault had an effect, by its keyword in scenario files.
    #[serde(skip_deserializing)]
    pub faults: BTreeMap<&'static str, u64>,
    /// Replicas that moved to another node.
    pub moves: u64,
    /// Replicas that faults displaced.
    pub moves_minimum: u64,
    /// Bytes sent per node and second, headers included.
    pub bytes_per_node_s: Spread,
    /// Bytes received per node and second, headers included.
    pub bytes_received_per_node_s: Spread,
    /// Packets and frames sent per node and second.
    pub messages_per_node_s: f64,
    /// Output totals over all nodes and boots: `packets`, `frames`, `syncs` and `driver_commands`.
    #[serde(flatten, skip_deserializing)]
    pub counts: Counts,
    /// The raw samples of the durations above, for callers that merge several runs. They are not serialized.
    #[serde(skip)]
    pub samples: DurationSamples,
}

/// The raw samples of each duration figure of one run.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct DurationSamples {
    /// The samples of `membership_converge_s`.
    pub membership_converge: Vec<Sample>,
    /// The samples of `detect_s`.
    pub detect: Vec<Sample>,
    /// The samples of `failover_s`.
    pub failover: Vec<Sample>,
    /// The samples of `state_converge_s`.
    pub state_converge: Vec<Sample>,
    /// The samples of `deploy_s`.
    pub deploy: Vec<Sample>,
    /// The samples of `dns_stale_s`.
    pub dns_stale: Vec<Sample>,
    /// The samples of `outage_s`.
    pub outage: Vec<Sample>,
    /// The samples of `duplicate_s`.
    pub duplicate: Vec<Sample>,
}

impl DurationSamples {
    fn of(figures: &Figures) -> Self {
        Self {
            membership_converge: figures.membership_converge.timed(),
            detect: figures.detect.timed(),
            failover: figures.failover.timed(),
            state_converge: figures.state_converge.timed(),
            deploy: figures.deploy.timed(),
            dns_stale: figures.dns_stale.timed(),
            outage: figures.outage.timed(),
            duplicate: figures.duplicate.timed(),
        }
    }
}

/// How an autoscaled service has followed its load.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LoadOutcome {
    /// Its name.
    pub service: String,
    /// The maximum of its `autoscale`.
    pub max: u32,
    /// The replicas that its highest load needed, without noise.
    pub most_needed: u32,
    /// The most replicas that were ready at once.
    pub most_ready: u32,
    /// The most changes of its size in any one hour.
    pub resizes_per_hour: u64,
    /// The longest time in which its ready replicas were more than a tenth above their target.
    pub overload_s: f64,
    /// The replicas that were ready at the end of that time.
    pub ready_in_overload: u32,
}

impl std::fmt::Display for LoadOutcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { service, max, most_needed, most_ready, resizes_per_hour, overload_s, ready_in_overload } = self;
        write!(f, "{service} needed {most_needed} replicas and had up to {most_ready} (max {max}); ")?;
        if *overload_s > 0.0 {
            write!(f, "overloaded for {overload_s} s with {ready_in_overload}; ")?;
        }
        write!(f, "{resizes_per_hour} resizes an hour")
    }
}

impl Outcome {
    /// Collects the outcome of a finished run.
    pub(crate) fn of(mut world: World, wall_s: f64) -> Self {
        Self::collect(&mut world, wall_s)
    }

    /// Collects the outcome of a run that was stopped before its final checks.
    pub(crate) fn of_interrupted(mut world: World, wall_s: f64) -> Self {
        // Without the failovers and outages that are under way, the figures would show only the quick ones.
        let wanted = p3_progress::still_wanted(&world);
        world.truth.close(world.now, &wanted);
        let outcome = Self { is_interrupted: true, ..Self::collect(&mut world, wall_s) };
        // The process is about to exit, and freeing gigabytes piece by piece would delay the report.
        std::mem::forget(world);
        outcome
    }

    /// Says when the run was interrupted, or returns `None` if it ran to its end.
    #[must_use]
    pub fn describe_interrupt(&self) -> Option<String> {
        self.is_interrupted.then(|| format!("interrupted at {:.3} s; the final checks did not run", self.simulated_s))
    }

    #[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    fn collect(world: &mut World, wall_s: f64) -> Self {
        let hosts = u32::try_from(world.hosts.len()).unwrap_or(u32::MAX);
        let simulated_s = crate::trace::measure::seconds(world.now);
        let mut sent = Samples::default();
        let mut received = Samples::default();
        let a_second = |bytes: u64| (bytes as f64 / simulated_s.max(1e-9)) as u64;
        let mut messages = 0;
        let mut counts = Counts::default();
        for host in &world.hosts {
            sent.add(world.now, a_second(host.sent(world.checks.last_check)));
            received.add(world.now, a_second(host.received(world.checks.last_check)));
            messages += host.messages_sent;
            counts = counts.plus(&host.counts());
        }
        let replicas = world.wanted_replicas();
        let unready = p3_progress::unready(world);
        let faults = world.effect_counts();
        let renewals = world.renewals();
        let figures = &mut world.truth.figures;
        let samples = DurationSamples::of(figures);
        Self {
            scenario: world.scenario.name.clone(),
            nodes: hosts,
            replicas,
            unready,
            load: world.loads.iter().map(|(key, record)| record.summarize(key)).collect(),
            seed: world.seed.0,
            simulated_s,
            is_interrupted: false,
            wall_s,
            events: world.events,
            work: world.work,
            events_per_s: (world.events as f64 / wall_s.max(1e-9)) as u64,
            peak_rss_bytes: peak_rss(),
            trace_hash: format!("{:016x}", world.trace),
            violations: std::mem::take(&mut world.checks.violations),
            membership_converge_s: figures.membership_converge.seconds(),
            detect_s: figures.detect.seconds(),
            failover_s: figures.failover.seconds(),
            state_converge_s: figures.state_converge.seconds(),
            deploy_s: figures.deploy.seconds(),
            dns_stale_s: figures.dns_stale.seconds(),
            outage_s: figures.outage.seconds(),
            duplicate_s: figures.duplicate.seconds(),
            false_positives: figures.false_positives,
            renewals,
            faults,
            moves: figures.moves,
            moves_minimum: figures.moves_minimum,
            bytes_per_node_s: sent.plain(),
            bytes_received_per_node_s: received.plain(),
            messages_per_node_s: messages as f64 / simulated_s.max(1e-9) / f64::from(hosts.max(1)),
            counts,
            samples,
        }
    }
}

/// Returns this process's peak resident memory, or 0 if it cannot be read.
fn peak_rss() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.and_then(|rest| rest.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}
