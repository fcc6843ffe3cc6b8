//! Swarm testing: each seed generates its own scenario. Whole kinds of fault are switched off and the others get very
//! different rates, so that no kind hides another (Groce et al., "Swarm Testing", ISSTA 2012).
//!
//! A run has two phases, as in TigerBeetle's simulator. The first injects faults and checks only the invariants that
//! must always hold. Then a random core of hosts is healed and all others are paused forever. The core must keep every
//! invariant by itself within a bounded time. A scenario depends on nothing but its seed.

mod features;
mod long_links;
mod overload;

use dunlin_core::jobs::cron::parse;
use dunlin_gossip::model::{
    Canary, Cron, FailureAction, Job, MissedPolicy, Overlap, Promotion, Resources, RolloutPolicy, UpdateOrder,
    UpdatePolicy,
};
use dunlin_gossip::rng::{Ratio, Rng, Seed};
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::WireVersion;
use features::{
    add_cluster_ports, add_global_job, add_learnt_usage, add_placement_rule, add_taints_and_labels, add_undo, canaries,
    deploy_after_faults, limit_job_retries, priorities, require_majority, tolerate_failures, vary_hosts,
};

use crate::scenario::latency::preset;
use crate::scenario::{
    Action, Count, Crash, Cut, DiskState, Files, HostFault, Limits, Order, RolloutCommand, Scenario, ServiceLine,
    Start, Step, Target, Zones, policy,
};
use crate::world::net::Conditions;
use crate::world::queue::{MS, Nanos, SECOND};
use crate::world::workload::Behaviour;

/// The time of the first write.
const FIRST: Nanos = 12 * SECOND;
/// The time that the core hosts have to converge, not counting a rollout. It covers the two longest waits: 30 s before
/// a takeover in a cluster that lost half of its members, and the sync interval.
const SETTLE: Nanos = 120 * SECOND;

/// The stop grace period and the health check interval of the simulated services.
const GRACE_MS: u64 = 5_000;
const PROBED_WITHIN_MS: u64 = 2_000;

/// Kinds of fault that are switched on and off as a whole.
const KINDS: &[Kind] = &[
    Kind::Agents,
    Kind::Hosts,
    Kind::Processes,
    Kind::OldDisks,
    Kind::LostDisks,
    Kind::Partition,
    Kind::OneWay,
    Kind::Pairs,
    Kind::FlipFlop,
    Kind::Swizzle,
    Kind::Walls,
    Kind::Loss,
    Kind::Syncs,
    Kind::FullDisks,
    Kind::SlowDisks,
    Kind::Clocks,
    Kind::Stalls,
    Kind::Slowness,
    Kind::Drivers,
    Kind::Operators,
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Agents,
    Hosts,
    Processes,
    OldDisks,
    LostDisks,
    Partition,
    OneWay,
    Pairs,
    FlipFlop,
    Swizzle,
    Walls,
    Loss,
    Syncs,
    FullDisks,
    SlowDisks,
    Clocks,
    Stalls,
    Slowness,
    Drivers,
    Operators,
}

/// The description of the swarm in scenario listings.
pub(crate) const ABOUT: &str =
    "every seed draws hosts, network, services and faults of its own; in the end a core must settle without the rest";

/// Generates the scenario of a seed, with at most `most_hosts` hosts.
#[must_use]
pub(crate) fn draw(seed: u64, most_hosts: u32) -> Scenario {
    let mut draw = Draw { rng: Seed(seed).split("swarm").rng(), steps: Vec::new() };
    let mut scenario = draw.scenario(seed, most_hosts.max(1));
    tolerate_failures(&mut scenario.services, Seed(seed).split("ratios").rng());
    add_learnt_usage(&mut scenario, Seed(seed).split("learnt").rng());
    vary_hosts(&mut scenario, Seed(seed).split("hosts that differ").rng());
    add_placement_rule(&mut scenario, Seed(seed).split("rules").rng());
    limit_job_retries(&mut scenario.services, Seed(seed).split("patience").rng());
    add_taints_and_labels(&mut scenario, Seed(seed).split("marks").rng());
    canaries(&mut scenario.services, Seed(seed).split("canaries").rng());
    add_global_job(&mut scenario, Seed(seed).split("chores").rng());
    add_undo(&mut scenario, Seed(seed).split("undone").rng());
    deploy_after_faults(&mut scenario, Seed(seed).split("deploys after faults").rng());
    add_cluster_ports(&mut scenario, Seed(seed).split("cluster ports").rng());
    overload::add(&mut scenario, Seed(seed).split("overload").rng());
    long_links::add(&mut scenario, Seed(seed).split("long links").rng());
    scenario
}

struct Draw {
    rng: Rng,
    steps: Vec<Step>,
}

impl Draw {
    fn scenario(&mut self, seed: u64, most_hosts: u32) -> Scenario {
        let hosts = self.hosts(most_hosts);
        let start = match self.rng.below(4) {
            0 => Start::Cold { within: self.rng.range(1..4) * SECOND },
            1 => Start::Joined,
            _ => Start::Warm,
        };
        let zones = self.zones(hosts);
        let network = self.network();
        let mut services = self.services(hosts);
        let fault_time = self.rng.range(20..70) * SECOND;
        self.writes(&services, fault_time);
        self.faults(hosts, fault_time);
        self.versions(hosts, fault_time, Seed(seed).split("versions").rng());
        priorities(&mut services, Seed(seed).split("priorities").rng());
        self.rollouts(&mut services, fault_time, Seed(seed).split("rollouts").rng());
        self.jobs(&mut services, Seed(seed).split("jobs").rng());
        self.crons(&mut services, Seed(seed).split("crons").rng());
        require_majority(&mut services, Seed(seed).split("lone").rng());
        let is_ordered = self.orders(hosts, fault_time, Seed(seed).split("orders").rng());
        let calm = FIRST + fault_time;
        // Replicas leave drained hosts slot by slot, like a rollout.
        let settle = SETTLE + rollout(&services) * if is_ordered { 2 } else { 1 };
        let core = if self.rng.below(2) == 0 { hosts } else { self.some(hosts) };
        self.push(calm, Action::Calm { core: fixed(core) });
        let mut timeline = std::mem::take(&mut self.steps);
        timeline.retain(|step| step.at <= calm);
        Step::sort(&mut timeline);
        Scenario {
            name: "swarm".to_owned(),
            about: format!("drawn by seed {seed}"),
            hosts,
            start,
            zones,
            capacity: Resources { cpu_milli: 4_000, memory_bytes: 8 << 30 },
            nodes: Vec::new(),
            skew_ms: self.pick(&[0, 0, 50, 500]),
            drift_ppm: self.pick(&[0, 0, 100, 5_000]),
            forget: None,
            rebalance: [0, 0, 6, 60][usize::try_from(Seed(seed).split("rebalance").rng().below(4)).unwrap_or(0)],
            service_network: None,
            sites: None,
            waves: None,
            network,
            services,
            timeline,
            churn: None,
            load: Vec::new(),
            settle,
            limits: Limits::default(),
            end: calm + settle + 15 * SECOND,
            may_miss: true,
            recorded: None,
        }
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        features::pick(&mut self.rng, from)
    }

    fn push(&mut self, at: Nanos, action: Action) {
        self.steps.push(Step { at, action });
    }

    /// Picks the cluster size. Small clusters are favoured, because they fail in ways that large ones hide.
    fn hosts(&mut self, most: u32) -> u32 {
        let most = u64::from(most);
        let drawn = match self.rng.below(3) {
            0 => self.rng.range(2..5),
            1 => self.rng.range(4..9),
            _ => self.rng.range(5..most.max(5) + 1),
        };
        u32::try_from(drawn.min(most)).unwrap_or(1)
    }

    /// Picks a number from 1 to `hosts`, favouring small numbers.
    fn some(&mut self, hosts: u32) -> u32 {
        let most = if self.rng.below(2) == 0 { hosts.div_ceil(3) } else { hosts };
        1 + u32::try_from(self.rng.below(u64::from(most))).unwrap_or(0)
    }

    fn zones(&mut self, hosts: u32) -> Zones {
        if hosts < 4 || self.rng.below(3) > 0 {
            return Zones::default();
        }
        let latency = self.pick(&["lan", "metro", "wan"]);
        Zones { count: self.pick(&[2, 3]), latency: preset(latency).unwrap_or_default(), ..Zones::default() }
    }

    fn network(&mut self) -> Conditions {
        let latency = self.pick(&["loopback", "lan", "lan", "metro", "wan"]);
        Conditions {
            latency: preset(latency).unwrap_or_default(),
            pairs: None,
            jitter: self.pick(&[0, 0, MS, 10 * MS]),
            loss: share(self.pick(&[0, 0, 0, 1, 5, 15])),
            duplicate: share(self.pick(&[0, 0, 1, 10])),
            reorder: share(self.pick(&[0, 0, 5, 30])),
            bandwidth: self.pick(&[0, 0, 0, 128 << 10, 1 << 20]),
        }
    }

    fn services(&mut self, hosts: u32) -> Vec<ServiceLine> {
        let count = self.rng.range(1..4);
        (0..count)
            .map(|n| {
                let name = ["web", "db", "queue"][usize::try_from(n).unwrap_or(0) % 3];
                let replicas = if self.rng.below(2) == 0 { self.rng.range(1..4) } else { u64::from(hosts) };
                let behaviour = Behaviour {
                    version: 0,
                    start_ms: self.pick(&[5, 20, 500]),
                    ready_ms: self.pick(&[0, 50, 400, 2_000]),
                    stop_ms: self.pick(&[0, 5, 1_000, 7_000]),
                    fail_one_in: self.pick(&[0, 0, 0, 10]),
                    reserve: Resources {
                        cpu_milli: self.pick(&[50, 200, 1_000]),
                        memory_bytes: self.pick(&[32 << 20, 256 << 20, 1 << 30]),
                    },
                    ..Behaviour::default()
                };
                ServiceLine { behaviour, ..ServiceLine::plain(name, u32::try_from(replicas).unwrap_or(1)) }
            })
            .collect()
    }

    fn writes(&mut self, services: &[ServiceLine], fault_time: Nanos) {
        self.push(FIRST, Action::Deploy { at: Target::ONE, files: Files::Different });
        for _ in 0..self.rng.below(6) {
            let at = FIRST + self.rng.below(fault_time / MS) * MS;
            let deploy = Action::Deploy { at: Target::ONE, files: Files::Different };
            match self.rng.below(4) {
                0 => {
                    let service = usize::try_from(self.rng.below(services.len() as u64)).unwrap_or(0);
                    let service = services.get(service).map(|line| line.name.clone()).unwrap_or_default();
                    let replicas = Count::Fixed(u32::try_from(self.rng.range(0..8)).unwrap_or(0));
                    self.push(at, Action::Scale { service, replicas, at: Target::ONE });
                }
                1 => {
                    self.push(at, Action::Remove { at: Target::ONE });
                    let again = at + self.rng.below(3_000) * MS;
                    self.push(again, deploy);
                }
                _ => self.push(at, deploy),
            }
        }
    }

    /// Adds a few faults of each enabled kind at random times. Most end before the calm phase, but not all.
    fn faults(&mut self, hosts: u32, fault_time: Nanos) {
        let on = self.rng.range(1..7);
        let kinds: Vec<Kind> = KINDS.iter().copied().filter(|_| self.rng.below(KINDS.len() as u64) < on).collect();
        for kind in kinds {
            for _ in 0..self.rng.range(1..5) {
                let at = FIRST + self.rng.below(fault_time / MS) * MS;
                let lasts = self.pick(&[100, 900, 1_500, 5_000, 20_000, 60_000]) * MS;
                let some = fixed(self.some(hosts));
                self.fault(kind, at, lasts, some);
            }
        }
    }

    /// In one of four clusters, upgrades agents to the next wire version and downgrades some. It uses a separate
    /// generator, so it does not affect the seed's other choices.
    fn versions(&mut self, hosts: u32, fault_time: Nanos, rng: Rng) {
        let mut rng = std::mem::replace(&mut self.rng, rng);
        for _ in 0..self.pick(&[0, 0, 0, 3]) {
            let at = FIRST + self.rng.below(fault_time / MS) * MS;
            let version = Some(self.pick(&[WireVersion::NEXT, WireVersion::NEXT, WireVersion::CURRENT]));
            let within = self.pick(&[900, 5_000, 20_000]) * MS;
            let down = self.pick(&[100, 500, 3_000]) * MS;
            let hosts = fixed(self.some(hosts));
            self.push(at, Action::Crash { what: Crash::Rolling { within, down, version }, hosts });
        }
        std::mem::swap(&mut self.rng, &mut rng);
    }

    /// Gives one in three services a rollout policy, perhaps a bad version, and rollout commands. It uses a separate
    /// generator.
    fn rollouts(&mut self, services: &mut [ServiceLine], fault_time: Nanos, rng: Rng) {
        let mut rng = std::mem::replace(&mut self.rng, rng);
        for line in services {
            if self.rng.below(3) > 0 {
                continue;
            }
            let update = UpdatePolicy {
                parallelism: self.pick(&[0, 1, 2, 3]),
                delay: Duration::from_millis(self.pick(&[0, 0, 500])),
                order: self.pick(&[UpdateOrder::StopFirst, UpdateOrder::StartFirst]),
                monitor: Duration::from_millis(self.pick(&[0, 2_000, 5_000])),
                max_failure_ppm: 0,
                on_failure: self.pick(&[FailureAction::Retry, FailureAction::Pause, FailureAction::Rollback]),
            };
            let canary = match self.rng.below(3) {
                0 if line.replicas != Count::Fixed(0) => {
                    let promotion = self.pick(&[Promotion::ByHand, Promotion::ByHealth(Duration::from_secs(3))]);
                    Some(Canary { count: 1, promotion })
                }
                _ => None,
            };
            line.rollout = RolloutPolicy { update, rollback: policy::rollback_policy(update), canary };
            if update.on_failure != FailureAction::Retry {
                line.behaviour.bad_version = self.pick(&[0, 2, 3]);
            }
            for _ in 0..self.rng.below(3) {
                let at = FIRST + self.rng.below(fault_time / MS) * MS;
                let undo = RolloutCommand::Undo { to: None };
                let order = self.pick(&[RolloutCommand::Pause, RolloutCommand::Resume, RolloutCommand::Promote, undo]);
                self.push(at, Action::Rollout { service: line.name.clone(), order, at: Target::ONE });
            }
        }
        std::mem::swap(&mut self.rng, &mut rng);
    }

    /// In one of three clusters, turns one service into a job. It uses a separate generator.
    fn jobs(&mut self, services: &mut [ServiceLine], rng: Rng) {
        let mut rng = std::mem::replace(&mut self.rng, rng);
        let index = usize::try_from(self.rng.below(9)).unwrap_or(usize::MAX);
        if let Some(line) = services.get_mut(index) {
            line.behaviour.finish_ms = self.pick(&[100, 1_000, 5_000]);
            line.behaviour.bad_version = 0;
            line.parallelism = self.pick(&[0, 1, 3]);
            line.rollout = RolloutPolicy::default();
        }
        std::mem::swap(&mut self.rng, &mut rng);
    }

    /// In one of three clusters, turns one service into a cron that is due each minute. It uses a separate generator.
    fn crons(&mut self, services: &mut [ServiceLine], rng: Rng) {
        let mut rng = std::mem::replace(&mut self.rng, rng);
        let index = usize::try_from(self.rng.below(9)).unwrap_or(usize::MAX);
        if let Some(line) = services.get_mut(index)
            && let Ok(calendar) = parse("* * * * *")
        {
            line.behaviour.finish_ms = self.pick(&[100, 5_000, 30_000, 70_000]);
            line.behaviour.bad_version = 0;
            line.rollout = RolloutPolicy::default();
            // Runs that preempt a replica each minute would be a fault without an end, after which nothing can settle.
            line.priority = 0;
            line.cron = Some(Cron {
                overlap: self.pick(&[Overlap::Allow, Overlap::Forbid, Overlap::Replace]),
                missed: self.pick(&[MissedPolicy::RunOnce, MissedPolicy::RunOnce, MissedPolicy::Skip]),
                history: self.pick(&[1, 3]),
                ..Cron::of(calendar, Job::default())
            });
        }
        std::mem::swap(&mut self.rng, &mut rng);
    }

    /// In one of three clusters, drains or cordons hosts and undoes some of that. It uses a separate generator.
    fn orders(&mut self, hosts: u32, fault_time: Nanos, rng: Rng) -> bool {
        let mut rng = std::mem::replace(&mut self.rng, rng);
        let count = self.pick(&[0, 0, 1, 0, 0, 4]);
        for _ in 0..count {
            let at = FIRST + self.rng.below(fault_time / MS) * MS;
            let deadline = self.pick(&[None, None, Some(0), Some(2 * SECOND), Some(20 * SECOND)]);
            let (order, back) = match self.rng.below(4) {
                0 => (Order::Cordon, Order::Uncordon),
                _ => (Order::Drain(deadline), Order::Undrain),
            };
            let some = fixed(self.some(hosts));
            self.push(at, Action::Order { how: order, hosts: some });
            if self.rng.below(2) == 0 {
                let later = at + self.pick(&[100, 2_000, 20_000]) * MS;
                let some = fixed(self.some(hosts));
                self.push(later, Action::Order { how: back, hosts: some });
            }
        }
        std::mem::swap(&mut self.rng, &mut rng);
        count > 0
    }

    fn fault(&mut self, kind: Kind, at: Nanos, lasts: Nanos, hosts: Target) {
        let end = at + lasts;
        let cut = |how| Action::Cut { how, hosts: hosts.clone() };
        let inject = |how| Action::HostFault { how, hosts: hosts.clone() };
        let crash = |what| Action::Crash { what, hosts: hosts.clone() };
        let restart = |disk| Action::Restart { hosts: None, disk, version: None };
        match kind {
            Kind::Agents => {
                self.push(at, crash(Crash::Agents));
                self.push(end, restart(DiskState::Kept));
            }
            Kind::Hosts => {
                self.push(at, crash(Crash::Hosts));
                self.push(end, restart(DiskState::Kept));
            }
            Kind::Processes => self.push(at, crash(Crash::Processes)),
            Kind::OldDisks => {
                self.push(at, inject(HostFault::SaveDisk));
                self.push(end, crash(Crash::Hosts));
                let disk = self.pick(&[DiskState::Old, DiskState::OldWithSlowClock]);
                self.push(end + 5 * SECOND, restart(disk));
            }
            Kind::LostDisks => {
                self.push(at, Action::Crash { what: Crash::Hosts, hosts: Target::ONE });
                self.push(end, restart(DiskState::Lost));
            }
            Kind::Partition => self.cut_for(at, end, cut(Cut::Partition)),
            Kind::OneWay => {
                let how = self.pick(&[Cut::Mute, Cut::Deaf]);
                self.cut_for(at, end, cut(how));
            }
            Kind::Pairs => {
                let pairs = fixed(1 + u32::try_from(self.rng.below(8)).unwrap_or(0));
                self.cut_for(at, end, Action::Cut { how: Cut::Pairs, hosts: pairs });
            }
            Kind::FlipFlop => {
                let on = self.pick(&[500, 3_000, 20_000]) * MS;
                let off = self.pick(&[500, 3_000, 20_000]) * MS;
                self.push(at, cut(Cut::FlipFlop { on, off, times: 3 }));
            }
            Kind::Swizzle => self.push(at, cut(Cut::Swizzle { within: lasts.max(SECOND) })),
            Kind::Walls => self.cut_for(at, end, cut(Cut::Refuse)),
            Kind::Loss => {
                let loss = Ratio::percent(self.pick(&[30, 80]));
                self.cut_for(at, end, cut(Cut::Lossy(loss)));
            }
            Kind::Syncs => self.push(at, inject(HostFault::FailSync)),
            Kind::FullDisks => {
                self.push(at, inject(HostFault::FillDisk));
                self.push(end, inject(HostFault::FreeDisk));
            }
            Kind::SlowDisks => {
                let by = self.pick(&[10, 200, 2_000]) * MS;
                self.push(at, inject(HostFault::SlowDisk(by)));
            }
            Kind::Clocks => {
                let jump = HostFault::JumpClock(self.pick(&[-200_000, -30_000, -1_000, 1_000, 30_000, 200_000]));
                let drift = HostFault::DriftClock(self.pick(&[-9_000, -500, 500, 9_000]));
                let how = self.pick(&[jump, drift]);
                self.push(at, inject(how));
            }
            Kind::Stalls => self.push(at, inject(HostFault::Pause(lasts))),
            Kind::Slowness => {
                let times = self.pick(&[10, 300, 3_000]);
                self.push(at, inject(HostFault::Slow(times)));
            }
            Kind::Drivers => self.push(at, inject(HostFault::HangDrivers(lasts.min(20 * SECOND)))),
            Kind::Operators => self.collision(at),
        }
    }

    /// Two or three operators deploy at the same moment.
    fn collision(&mut self, at: Nanos) {
        let files = self.pick(&[Files::Different, Files::Same]);
        let several = fixed(2 + u32::try_from(self.rng.below(2)).unwrap_or(0));
        self.push(at, Action::Deploy { at: several, files });
    }

    fn cut_for(&mut self, at: Nanos, end: Nanos, action: Action) {
        self.push(at, action);
        self.push(end, Action::Heal(None));
    }
}

/// The longest time that a rollout takes through all slots, one after another.
fn rollout(services: &[ServiceLine]) -> Nanos {
    let slots = |line: &ServiceLine| match line.replicas {
        Count::Fixed(count) => u64::from(count),
        Count::PerHost(_) | Count::Percent(_) => 0,
    };
    let slot =
        |b: &Behaviour| (b.start_ms + b.finish_ms + b.ready_ms + b.stop_ms.min(GRACE_MS) + PROBED_WITHIN_MS) * MS;
    let delay = |line: &ServiceLine| Nanos::try_from(line.rollout.update.delay.as_nanos()).unwrap_or(Nanos::MAX);
    services.iter().map(|line| slots(line) * (slot(&line.behaviour) + delay(line))).max().unwrap_or(0)
}

const fn share(percent: u32) -> Ratio {
    if percent == 0 { Ratio::ZERO } else { Ratio::percent(percent) }
}

const fn fixed(count: u32) -> Target {
    Target::Count(Count::Fixed(count))
}
