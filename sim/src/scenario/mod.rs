//! A scenario describes a run as data: the hosts, the workload, the faults over time and what to check. The built-in
//! scenarios are the files under `scenarios/`. The parity tests run the same files against real agents.
//!
//! The file format is declared once, for reading and writing: `file` has the top-level keys and `timeline` the actions.
//! They are built from `syntax` and `notation`.

mod action;
mod churn;
mod compose;
mod decimal;
mod file;
pub(crate) mod latency;
mod lifetime;
mod limits;
mod lists;
mod load;
mod matrix;
mod memory;
mod model;
mod node;
mod notation;
mod outages;
pub(crate) mod policy;
mod schedule;
mod service;
mod service_network;
mod sites;
mod syntax;
mod timeline;
mod waves;
mod yaml;
mod zones;

use core::time::Duration;
use std::sync::Arc;

pub use action::{Action, Crash, Cut, DataOrder, DiskState, Files, HostFault, Order, PoisonStage, Step, Target};
pub use churn::{Churn, Source};
use dunlin_gossip::engine::Timing;
use dunlin_gossip::model::{Cron, PublishScope, Resources, RolloutPolicy, Service, UpdatePolicy};
pub use file::{is_compose, parse, parse_with};
pub(crate) use latency::{conditions_text, read_conditions};
pub use lifetime::Lifetime;
pub use limits::Limits;
pub(crate) use limits::read_limits;
pub use load::LoadLine;
pub use matrix::{Matrix, Unit};
pub(crate) use model::line as service_from_model;
pub(crate) use node::read_node;
pub use node::{InitialOrders, NodeLine};
pub use notation::{Count, quoted};
pub(crate) use notation::{read_time, time};
pub use outages::Outages;
pub use policy::RolloutCommand;
pub use service::service_text;
pub(crate) use service::{read_service, service_line};
pub(crate) use service_network::read_service_network;
pub use service_network::{FloatingLine, ServiceNetwork};
pub(crate) use sites::{Location, read_sites};
pub use sites::{SiteKind, SiteLayout, SiteLine};
pub use waves::WaveLine;
pub(crate) use waves::read_waves;
pub(crate) use zones::read_zones;
pub use zones::{Zones, number_zones};

use crate::world::net::Conditions;
use crate::world::queue::Nanos;
use crate::world::workload::Behaviour;

/// The maximum number of hosts in a simulated world.
pub(crate) const MAX_HOSTS: u32 = 100_000;

/// The built-in scenarios by name.
const BUILT_IN: &[(&str, &str)] = &[
    ("cold-start", include_str!("../../scenarios/cold-start.yaml")),
    ("steady", include_str!("../../scenarios/steady.yaml")),
    ("kill-one", include_str!("../../scenarios/kill-one.yaml")),
    ("mass-deploy", include_str!("../../scenarios/mass-deploy.yaml")),
    ("kill-often", include_str!("../../scenarios/kill-often.yaml")),
    ("partition-heal", include_str!("../../scenarios/partition-heal.yaml")),
    ("lossy", include_str!("../../scenarios/lossy.yaml")),
    ("stale-disk", include_str!("../../scenarios/stale-disk.yaml")),
    ("data-moves", include_str!("../../scenarios/data-moves.yaml")),
    ("data-promotion", include_str!("../../scenarios/data-promotion.yaml")),
    ("data-stale-home", include_str!("../../scenarios/data-stale-home.yaml")),
    ("data-former-home", include_str!("../../scenarios/data-former-home.yaml")),
    ("data-restarts", include_str!("../../scenarios/data-restarts.yaml")),
    ("data-fork", include_str!("../../scenarios/data-fork.yaml")),
    ("data-fork-no-room", include_str!("../../scenarios/data-fork-no-room.yaml")),
    ("data-merge", include_str!("../../scenarios/data-merge.yaml")),
    ("data-two-copies", include_str!("../../scenarios/data-two-copies.yaml")),
    ("data-return", include_str!("../../scenarios/data-return.yaml")),
    ("data-overruled", include_str!("../../scenarios/data-overruled.yaml")),
    ("data-full-disk", include_str!("../../scenarios/data-full-disk.yaml")),
    ("data-rollback", include_str!("../../scenarios/data-rollback.yaml")),
    ("data-one-shot", include_str!("../../scenarios/data-one-shot.yaml")),
    ("data-lone-host", include_str!("../../scenarios/data-lone-host.yaml")),
    ("data-forked-point", include_str!("../../scenarios/data-forked-point.yaml")),
    ("data-old-branch", include_str!("../../scenarios/data-old-branch.yaml")),
    ("data-weeks", include_str!("../../scenarios/data-weeks.yaml")),
    ("data-last-resort", include_str!("../../scenarios/data-last-resort.yaml")),
    ("data-shaky", include_str!("../../scenarios/data-shaky.yaml")),
    ("data-backups", include_str!("../../scenarios/data-backups.yaml")),
    ("data-random", include_str!("../../scenarios/data-random.yaml")),
    ("failover-power", include_str!("../../scenarios/failover-power.yaml")),
    ("failover-cut-off", include_str!("../../scenarios/failover-cut-off.yaml")),
    ("failover-harmless", include_str!("../../scenarios/failover-harmless.yaml")),
    ("failover-lag", include_str!("../../scenarios/failover-lag.yaml")),
    ("failover-late-news", include_str!("../../scenarios/failover-late-news.yaml")),
    ("failover-arming", include_str!("../../scenarios/failover-arming.yaml")),
    ("failover-slow-voter", include_str!("../../scenarios/failover-slow-voter.yaml")),
    ("failover-outvoted", include_str!("../../scenarios/failover-outvoted.yaml")),
    ("failover-deploy", include_str!("../../scenarios/failover-deploy.yaml")),
    ("failover-idle", include_str!("../../scenarios/failover-idle.yaml")),
    ("failover-two-moves", include_str!("../../scenarios/failover-two-moves.yaml")),
    ("failover-blackout", include_str!("../../scenarios/failover-blackout.yaml")),
    ("failover-battery", include_str!("../../scenarios/failover-battery.yaml")),
    ("failover-standby-boots", include_str!("../../scenarios/failover-standby-boots.yaml")),
    ("failover-plugs", include_str!("../../scenarios/failover-plugs.yaml")),
    ("failover-upgrade", include_str!("../../scenarios/failover-upgrade.yaml")),
    ("failover-rollback", include_str!("../../scenarios/failover-rollback.yaml")),
    ("failover-rollback-loss", include_str!("../../scenarios/failover-rollback-loss.yaml")),
    ("failover-restore-loss", include_str!("../../scenarios/failover-restore-loss.yaml")),
    ("failover-shaky", include_str!("../../scenarios/failover-shaky.yaml")),
    ("failover-zone", include_str!("../../scenarios/failover-zone.yaml")),
    ("failover-random", include_str!("../../scenarios/failover-random.yaml")),
    ("rented-servers", include_str!("../../scenarios/rented-servers.yaml")),
    ("server-and-home", include_str!("../../scenarios/server-and-home.yaml")),
    ("two-shops", include_str!("../../scenarios/two-shops.yaml")),
    ("conflicting-writes", include_str!("../../scenarios/conflicting-writes.yaml")),
    ("tight", include_str!("../../scenarios/tight.yaml")),
    ("removal", include_str!("../../scenarios/removal.yaml")),
    ("blackout", include_str!("../../scenarios/blackout.yaml")),
    ("agent-restarts", include_str!("../../scenarios/agent-restarts.yaml")),
    ("crowded-starts", include_str!("../../scenarios/crowded-starts.yaml")),
    ("late-joiners", include_str!("../../scenarios/late-joiners.yaml")),
    ("skewed-writes", include_str!("../../scenarios/skewed-writes.yaml")),
    ("rollouts", include_str!("../../scenarios/rollouts.yaml")),
    ("jobs", include_str!("../../scenarios/jobs.yaml")),
    ("migration", include_str!("../../scenarios/migration.yaml")),
    ("cron", include_str!("../../scenarios/cron.yaml")),
    ("cron-partition", include_str!("../../scenarios/cron-partition.yaml")),
    ("rolling-deploys", include_str!("../../scenarios/rolling-deploys.yaml")),
    ("update-stops-last-replica", include_str!("../../scenarios/update-stops-last-replica.yaml")),
    ("over-the-hour", include_str!("../../scenarios/over-the-hour.yaml")),
    ("old-agents", include_str!("../../scenarios/old-agents.yaml")),
    ("crashing-partition", include_str!("../../scenarios/crashing-partition.yaml")),
    ("squeeze", include_str!("../../scenarios/squeeze.yaml")),
    ("half-return", include_str!("../../scenarios/half-return.yaml")),
    ("hanging", include_str!("../../scenarios/hanging.yaml")),
    ("lone-return", include_str!("../../scenarios/lone-return.yaml")),
    ("slow-disk", include_str!("../../scenarios/slow-disk.yaml")),
    ("kill-10pct", include_str!("../../scenarios/kill-10pct.yaml")),
    ("zone-outage", include_str!("../../scenarios/zone-outage.yaml")),
    ("lost-zone", include_str!("../../scenarios/lost-zone.yaml")),
    ("mixed-hosts", include_str!("../../scenarios/mixed-hosts.yaml")),
    ("asymmetric-partition", include_str!("../../scenarios/asymmetric-partition.yaml")),
    ("flapping", include_str!("../../scenarios/flapping.yaml")),
    ("flipping-host", include_str!("../../scenarios/flipping-host.yaml")),
    ("writer-in-a-loop", include_str!("../../scenarios/writer-in-a-loop.yaml")),
    ("deploy-in-waves", include_str!("../../scenarios/deploy-in-waves.yaml")),
    ("poison", include_str!("../../scenarios/poison.yaml")),
    ("stalling-host", include_str!("../../scenarios/stalling-host.yaml")),
    ("rolling-restart", include_str!("../../scenarios/rolling-restart.yaml")),
    ("majority", include_str!("../../scenarios/majority.yaml")),
    ("majority-voters", include_str!("../../scenarios/majority-voters.yaml")),
    ("majority-boots", include_str!("../../scenarios/majority-boots.yaml")),
    ("majority-blackout", include_str!("../../scenarios/majority-blackout.yaml")),
    ("majority-stalls", include_str!("../../scenarios/majority-stalls.yaml")),
    ("preemption", include_str!("../../scenarios/preemption.yaml")),
    ("drain", include_str!("../../scenarios/drain.yaml")),
    ("newcomer", include_str!("../../scenarios/newcomer.yaml")),
    ("flapping-joiner", include_str!("../../scenarios/flapping-joiner.yaml")),
    ("interrupted-joiner", include_str!("../../scenarios/interrupted-joiner.yaml")),
    ("drain-full", include_str!("../../scenarios/drain-full.yaml")),
    ("rolling-upgrade", include_str!("../../scenarios/rolling-upgrade.yaml")),
    ("clock-skew", include_str!("../../scenarios/clock-skew.yaml")),
    ("bad-disks", include_str!("../../scenarios/bad-disks.yaml")),
    ("dead-engine", include_str!("../../scenarios/dead-engine.yaml")),
    ("full-disk", include_str!("../../scenarios/full-disk.yaml")),
    ("slow-hosts", include_str!("../../scenarios/slow-hosts.yaml")),
    ("overloaded-crashes", include_str!("../../scenarios/overloaded-crashes.yaml")),
    ("overloaded-disks", include_str!("../../scenarios/overloaded-disks.yaml")),
    ("overloaded-hosts", include_str!("../../scenarios/overloaded-hosts.yaml")),
    ("year-off", include_str!("../../scenarios/year-off.yaml")),
    ("long-away", include_str!("../../scenarios/long-away.yaml")),
    ("year-of-churn", include_str!("../../scenarios/year-of-churn.yaml")),
    ("black-hole", include_str!("../../scenarios/black-hole.yaml")),
    ("flip-flop", include_str!("../../scenarios/flip-flop.yaml")),
    ("one-way-links", include_str!("../../scenarios/one-way-links.yaml")),
    ("one-way", include_str!("../../scenarios/one-way.yaml")),
    ("lossy-host", include_str!("../../scenarios/lossy-host.yaml")),
    ("far-hosts", include_str!("../../scenarios/far-hosts.yaml")),
    ("stalled-accusers", include_str!("../../scenarios/stalled-accusers.yaml")),
    ("network-joins", include_str!("../../scenarios/network-joins.yaml")),
    ("network-split", include_str!("../../scenarios/network-split.yaml")),
    ("network-exhausted", include_str!("../../scenarios/network-exhausted.yaml")),
    ("network-upgrade", include_str!("../../scenarios/network-upgrade.yaml")),
    ("network-large", include_str!("../../scenarios/network-large.yaml")),
    ("cluster-ports", include_str!("../../scenarios/cluster-ports.yaml")),
    ("autoscale-noise", include_str!("../../scenarios/autoscale-noise.yaml")),
    ("autoscale-peak", include_str!("../../scenarios/autoscale-peak.yaml")),
    ("churn-trace", include_str!("../../scenarios/churn-trace.yaml")),
];

/// Names of the built-in scenarios.
pub fn names() -> impl Iterator<Item = &'static str> {
    BUILT_IN.iter().map(|(name, _)| *name)
}

/// The text of a built-in scenario.
#[must_use]
pub fn text(name: &str) -> Option<&'static str> {
    BUILT_IN.iter().find(|(known, _)| *known == name).map(|(_, text)| *text)
}

/// A parsed scenario file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scenario {
    /// The scenario's name.
    pub name: String,
    /// A one-line description of what the scenario tests.
    pub about: String,
    /// The number of hosts, unless `--nodes` overrides it.
    pub hosts: u32,
    /// The state in which the cluster starts.
    pub start: Start,
    /// The zones, to which hosts are assigned round-robin. The default is one zone.
    pub zones: Zones,
    /// The capacity of each host, unless `nodes` overrides it.
    pub capacity: Resources,
    /// Per-host settings. If empty, all hosts have `capacity`, and no label but that of their zone.
    pub nodes: Vec<NodeLine>,
    /// The maximum offset of a wall clock, in either direction.
    pub skew_ms: u64,
    /// The maximum drift of a clock, fast or slow, in parts per million.
    pub drift_ppm: u64,
    /// How long a node may be absent before it is forgotten, counted while most nodes are up. `None` means 30 days.
    pub forget: Option<Nanos>,
    /// How many replicas per minute a new host takes from fuller hosts until it has its share. 0 turns this off.
    pub rebalance: u32,
    /// The initial network conditions.
    pub network: Conditions,
    /// The service network. With `None`, no host takes part in one and all services are processes.
    pub service_network: Option<ServiceNetwork>,
    /// The sites. With `None`, all hosts reach each other directly.
    pub sites: Option<SiteLayout>,
    /// Deploys reach a first wave of hosts before the others. `None` means all hosts at once.
    pub waves: Option<WaveLine>,
    /// The services of the scenario's only stack.
    pub services: Vec<ServiceLine>,
    /// The actions, sorted by time.
    pub timeline: Vec<Step>,
    /// Host crashes and restarts in addition to the timeline.
    pub churn: Option<Churn>,
    /// The load of the services that autoscale.
    pub load: Vec<LoadLine>,
    /// The time after the last fault or write within which the cluster must settle.
    pub settle: Nanos,
    /// Upper bounds on the measured figures.
    pub limits: Limits,
    /// The duration of the run.
    pub end: Nanos,
    /// True if a fault may have no effect, as in generated scenarios. In a hand-written scenario, a fault without
    /// effect fails the run.
    pub may_miss: bool,
    /// The result of an earlier run. Only files written for replay have one.
    pub recorded: Option<Recorded>,
}

/// The result of a run, stored for replay.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recorded {
    /// The seed of the run.
    pub seed: u64,
    /// The hash of the run's trace.
    pub trace_hash: String,
    /// The promises that the run broke.
    pub breaks: Vec<String>,
}

/// The state in which the cluster starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Start {
    /// Every disk holds the full roster, and all agents boot at about the same time.
    Warm,
    /// The cluster has run for a long time: each node considers every other node alive and has its header. Each agent
    /// takes over from an earlier process of the same boot and first opens its links.
    Joined,
    /// Like `Joined`, and the stack is deployed: all replicas run, and every node knows where.
    Running,
    /// One node starts and admits the others one by one.
    Cold {
        /// The time from the first admission to the last.
        within: Nanos,
    },
}

/// One entry of `services`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceLine {
    /// The service's name.
    pub name: String,
    /// The number of replicas.
    pub replicas: Count,
    /// How the service's processes behave.
    pub behaviour: Behaviour,
    /// How the service rolls out a new version.
    pub rollout: RolloutPolicy,
    /// The rollout's parallelism, if it depends on the number of hosts.
    pub pace: Option<Count>,
    /// For a job, the number of slots that run at a time. 0 means all.
    pub parallelism: u32,
    /// The schedule, if this is a cron service.
    pub cron: Option<Cron>,
    /// A higher priority is placed first, and may preempt lower ones if no node has room.
    pub priority: i32,
    /// The full service definition, if it came from a Compose file or a running cluster.
    pub model: Option<Arc<Service>>,
    /// The hosts on which the replicas initially run, in slot order. Normal placement decides for the other slots.
    pub on: Vec<u32>,
    /// Set if the service runs in this many stacks of its own, which no action changes.
    pub stacks: Option<Count>,
    /// The time span in which the service should run.
    pub when: Lifetime,
    /// The number of its cluster port, which is a TCP port.
    pub port: Option<u16>,
    /// The nodes that open that port.
    pub publish: PublishScope,
}

impl ServiceLine {
    /// Creates a service whose processes start at once and never exit.
    pub(crate) fn plain(name: &str, replicas: u32) -> Self {
        Self {
            name: name.to_owned(),
            replicas: Count::Fixed(replicas),
            behaviour: Behaviour::default(),
            rollout: RolloutPolicy::default(),
            pace: None,
            parallelism: 0,
            cron: None,
            priority: 0,
            model: None,
            on: Vec::new(),
            stacks: None,
            when: Lifetime::default(),
            port: None,
            publish: PublishScope::Subnet,
        }
    }

    /// Returns the wanted number of replicas at time `at` in a cluster of `hosts` hosts.
    pub(crate) fn replicas_at(&self, at: Nanos, hosts: u32) -> u32 {
        if self.when.has(at) { self.replicas.among(hosts) } else { 0 }
    }

    /// Returns the rollout policy for a cluster of `hosts` hosts.
    pub(crate) fn rollout_among(&self, hosts: u32) -> RolloutPolicy {
        let Some(pace) = self.pace else { return self.rollout };
        let update = UpdatePolicy { parallelism: pace.among(hosts), ..self.rollout.update };
        RolloutPolicy { update, rollback: policy::rollback_policy(update), ..self.rollout }
    }

    /// Returns the behaviour of the service's processes if the scenario overrides nothing.
    pub(crate) fn default_behaviour(&self) -> Behaviour {
        self.model.as_deref().map_or(model::DEFAULT_BEHAVIOUR, model::behaviour)
    }
}

impl Scenario {
    /// Returns the protocol timeouts for the simulated nodes.
    pub(crate) fn timing(&self) -> Timing {
        let usual = Timing::default();
        let Some(forget) = self.forget.map(Duration::from_nanos) else { return usual };
        // Check the hourly digests often enough to count how long a node has been absent.
        Timing { forget, hours_period: usual.hours_period.min(forget / 8), ..usual }
    }

    /// Returns the time at which the last fault or write is over.
    #[must_use]
    pub fn quiet_from(&self) -> Nanos {
        // `calm` ends every fault that is still in progress.
        let calm = self.timeline.iter().find(|step| matches!(step.action, Action::Calm { .. })).map(|step| step.at);
        let end_of = |step: &Step| (step.at + step.action.lasts()).min(calm.unwrap_or(Nanos::MAX));
        let churn = self.churn.as_ref().map_or(0, |churn| churn.to.min(calm.unwrap_or(Nanos::MAX)));
        let visits = self.services.iter().flat_map(|line| line.when.moments()).max().unwrap_or(0);
        let visits = visits.min(calm.unwrap_or(Nanos::MAX));
        let steps = self.timeline.iter().map(end_of).max().unwrap_or(0).max(churn).max(visits);
        let steps = steps.max(self.load_until().unwrap_or(0));
        match self.start {
            Start::Warm | Start::Joined | Start::Running => steps,
            Start::Cold { within } => steps.max(within),
        }
    }

    /// True if the timeline has an action about data. Only then are the contents of volumes simulated.
    pub(crate) fn has_data(&self) -> bool {
        self.timeline.iter().any(|step| {
            matches!(
                step.action,
                Action::Order { how: Order::Data(_), .. } | Action::Crash { what: Crash::ShakeData { .. }, .. }
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_built_in_scenario_parses_under_its_own_name() {
        for name in names() {
            let parsed = parse(name, text(name).unwrap_or_default());
            assert_eq!(parsed.map(|s| s.name), Ok(name.to_owned()));
        }
    }

    #[test]
    fn rollout_parallelism_scales_with_the_number_of_hosts() -> Result<(), String> {
        for (share, slots) in [("5%", [1, 1, 25]), ("20%", [1, 4, 100]), ("4", [4, 4, 4])] {
            let line = read_service(&format!("{{name: web, replicas: 2/host, rollout: {{parallelism: {share}}}}}"))?;
            assert_eq!([6, 20, 500].map(|hosts| line.rollout_among(hosts).update.parallelism), slots, "{share}");
        }
        Ok(())
    }

    #[test]
    fn errors_name_file_line_and_key() {
        let bad = "name: x\nabout: y\nhosts: 3\nend: 10s\nsettle: 5s\ntimeline:\n  - at: 1s\n    exlode: 3\n";
        let error = parse("x.yaml", bad).expect_err("the key is unknown");
        assert!(error.starts_with("x.yaml:8: timeline[0].exlode: "), "{error}");
        let error = parse("x.yaml", "name: x\nabout: y\nhosts: many\n").expect_err("no number");
        assert!(error.starts_with("x.yaml:3: hosts: "), "{error}");
    }

    #[test]
    fn duplicate_or_misspelt_key_is_rejected_with_its_location() -> Result<(), String> {
        let good = "name: x\nabout: y\nhosts: 3\nservices:\n  - {name: web, replicas: 1}\n\
                    timeline: [{at: 1s, scale: {service: web, replicas: 2}}]\nsettle: 5s\nend: 20s\n";
        parse("x", good)?;
        for (from, to, expected) in [
            ("end: 20s\n", "end: 20s\nhosts: 5\n", "x:9:1: hosts: the key 'hosts' is given twice, first at 3:1"),
            ("1}\n", "1}\n  - replicas: 2\n    name: web\n", "x:7: services[1].name: is the name of an earlier"),
            (
                "service: web",
                "service: wbe",
                "x:6: timeline[0].scale.service: is not a service of this scenario; it has web",
            ),
            (
                "scale: {service: web, replicas: 2}",
                "rollout: {service: w, order: pause}",
                "x:6: timeline[0].rollout.service",
            ),
            ("settle", "setle", "x:7: setle: is not known; keys here are name, about, "),
            ("service: web", "servce: web", "x:6: timeline[0].scale.servce: is not known; keys here are service, "),
            ("at: 1s", "att: 1s", "x:6: timeline[0].att: is not known; keys here are at, deploy, "),
            ("at: 1s, ", "", "x:6: timeline[0].at: is missing"),
        ] {
            let error = parse("x", &good.replace(from, to)).expect_err(to);
            assert!(error.starts_with(expected), "{error}");
        }
        Ok(())
    }
}
