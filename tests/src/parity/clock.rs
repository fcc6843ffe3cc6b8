//! A timed run of a scenario on real agents. Each step runs at its time in the file, on a network with the file's
//! conditions. The run measures the same figures as the simulator.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dunlin_gossip::model::MAX_VOTERS;
use dunlin_sim::Sample;
use dunlin_sim::scenario::Scenario;

use super::counts::Counts;
use super::harness::Harness;
use super::history::{Applied, EventFigures, History};
use super::plan::{Operation, Step};
use super::watch::{Agreement, Events, StaleAnswers, now_ms};
use crate::cluster::Cluster;
use crate::netns::{LossCounters, Network, RelayCounters};
use crate::query;
use crate::wait::until;

/// The polling interval for pending measurements. The simulator uses the same one.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the cluster idles before the clock starts, so that view exchanges and first syncs are over.
const IDLE_BEFORE_START: Duration = Duration::from_secs(10);
/// The timeout for the choice of voters. Twenty agents need less than two minutes.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(300);

/// The measurements of one run on real agents.
#[derive(Clone, Debug, Default)]
pub struct RealRun {
    /// The figures that come from the agents' events.
    pub figures: EventFigures,
    /// Times from a membership change until all nodes know of it.
    pub membership: Vec<Sample>,
    /// Times from a write or a heal until all states are equal.
    pub state: Vec<Sample>,
    /// Times from a host's death until an observer's DNS answers no longer contain its address.
    pub dns_stale_ms: Vec<u64>,
    /// The agents' counters over the run.
    pub counts: Counts,
    /// Bytes that each node sent per second, headers included.
    pub bytes_per_node_s: Vec<u64>,
    /// The relay's counters.
    pub relayed: RelayCounters,
    /// The packet loss that iptables caused.
    pub lost: LossCounters,
}

/// Runs the steps on a new cluster of `nodes` agents.
///
/// # Panics
/// If the cluster does not form, a step has no effect, or an invariant is violated at the end.
#[must_use]
pub fn run(scenario: &Scenario, steps: &[Step], nodes: u8, seed: u64) -> RealRun {
    let network = Network::with_relay(nodes, scenario.network.clone(), seed);
    let cpus = scenario.capacity.cpu_milli / 1_000;
    let memory = scenario.capacity.memory_bytes >> 20;
    // Agents rebalance by default, and simulated nodes only if the scenario says so.
    let options = ["--rebalance", &scenario.rebalance.to_string()];
    let cluster = Cluster::build(nodes, Some(network), [&cpus.to_string(), &format!("{memory}M")], &options);
    let mut harness = Harness::new(cluster, scenario.clone());
    let mut run = TimedRun {
        events: Events::default(),
        done: Vec::new(),
        stale: StaleAnswers::default(),
        agree: Agreement::default(),
    };
    run.events.follow(&harness);
    harness.start();
    wait_for_voters(&harness);
    run.wait_until(&mut harness, Instant::now() + IDLE_BEFORE_START);

    let before = Counts::of(&harness);
    let lost = harness.cluster.network.as_ref().map(Network::loss_counters).unwrap_or_default();
    let start = Instant::now();
    let start_ms = now_ms();
    for step in steps {
        run.wait_until(&mut harness, start + step.at);
        run.step(&mut harness, &step.operation);
    }
    let end = Duration::from_nanos(scenario.end);
    run.wait_until(&mut harness, start + end);
    let mut real = run.result(&harness, start_ms);
    real.counts = Counts::of(&harness).since(&before);
    real.bytes_per_node_s = real.counts.bytes.iter().map(|bytes| bytes / end.as_secs().max(1)).collect();
    if let Some(network) = &harness.cluster.network {
        real.relayed = network.relay();
        real.lost = network.loss_counters();
        real.lost = LossCounters { lost: real.lost.lost - lost.lost, received: real.lost.received - lost.received };
    }
    harness.settle("the end");
    real
}

/// Waits until the cluster has all its voters, as a simulated one has from the start. A new cluster adds them one by
/// one, and each change spreads more frames than a crash does.
fn wait_for_voters(harness: &Harness) {
    let most = harness.size().min(MAX_VOTERS);
    let wanted = if most.is_multiple_of(2) { most - 1 } else { most };
    until("all voters", VOTERS_TIMEOUT, || {
        let status = query::agent(&harness.cluster, 0, "status")?;
        let voters = status["voters"].as_array().map_or(0, Vec::len);
        if voters == wanted { Ok(()) } else { Err(format!("{voters} of {wanted} voters")) }
    });
}

/// The state of a timed run.
struct TimedRun {
    events: Events,
    done: Vec<Applied>,
    stale: StaleAnswers,
    agree: Agreement,
}

impl TimedRun {
    /// Waits until `end`, and polls the pending measurements meanwhile.
    fn wait_until(&mut self, harness: &mut Harness, end: Instant) {
        while let Some(left) = end.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            let began = Instant::now();
            let wakes = harness.wake();
            if self.stale.is_pending() {
                self.stale.poll(harness);
            }
            if self.agree.is_pending() {
                self.agree.poll(harness);
            }
            let busy = self.stale.is_pending() || self.agree.is_pending() || wakes.is_some();
            let pause = if busy { POLL_INTERVAL.saturating_sub(began.elapsed()) } else { POLL_INTERVAL * 4 };
            std::thread::park_timeout(pause.min(left));
        }
    }

    fn step(&mut self, harness: &mut Harness, operation: &Operation) {
        let done = harness.apply(operation);
        let at_ms = done.at_ms;
        match &done.operation {
            Operation::CrashHosts(hosts) => {
                self.stale.watch_dead_hosts(harness, hosts, &harness.services(), at_ms);
                self.agree.members_changed(at_ms);
            }
            Operation::CrashAgents(_) | Operation::Partition(_) | Operation::Mute(_) => {
                self.agree.members_changed(at_ms)
            }
            Operation::Restart => {
                self.stale.close();
                self.events.follow(harness);
                self.agree.members_changed(at_ms);
            }
            Operation::Heal => {
                self.agree.members_changed(at_ms);
                self.agree.state_changed(at_ms);
            }
            Operation::Deploy { .. } | Operation::Scale { .. } | Operation::Remove => self.agree.state_changed(at_ms),
            Operation::CrashBusyHosts(_)
            | Operation::KillProcesses(_)
            | Operation::Pause(..)
            | Operation::Network(_) => {}
        }
        self.done.push(done);
    }

    fn result(&mut self, harness: &Harness, start_ms: u64) -> RealRun {
        let names: Vec<String> = harness.cluster.nodes.iter().map(|node| node.name.clone()).collect();
        let replicas: BTreeSet<String> = harness.replicas().collect();
        let seen = self.events.all();
        let history = History { seen: &seen, done: &self.done, names: &names, replicas: &replicas, start_ms };
        RealRun {
            figures: history.figures(),
            membership: samples(&self.agree.members, start_ms),
            state: samples(&self.agree.state, start_ms),
            dns_stale_ms: std::mem::take(&mut self.stale.gone),
            ..RealRun::default()
        }
    }
}

/// Converts time spans to samples, with times relative to the start.
fn samples(spans: &[(u64, u64)], start_ms: u64) -> Vec<Sample> {
    let seconds = |ms: u64| Duration::from_millis(ms).as_secs_f64();
    let sample = |(from, to): &(u64, u64)| Sample { at_s: seconds(to - start_ms), value_s: seconds(to - from) };
    spans.iter().map(sample).collect()
}
