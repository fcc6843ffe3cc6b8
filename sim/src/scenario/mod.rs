//! Scenarios: hosts, faults over time, workload, and what to check, as data. The built-in ones are the files under
//! `scenarios/`; the same files drive real agents in the parity tests.

mod action;
mod churn;
mod compose;
mod decimal;
mod keys;
pub(crate) mod latency;
mod limits;
mod lists;
mod matrix;
mod model;
mod node;
mod notation;
mod outages;
mod parse;
mod parse_action;
pub(crate) mod policy;
mod schedule;
mod service_network;
mod waves;
mod when;
mod write;
mod yaml;
mod zones;

use core::time::Duration;
use std::sync::Arc;

use dunlin_gossip::engine::Timing;
use dunlin_gossip::model::{Cron, Resources, RolloutPolicy, Service, UpdatePolicy};

pub use action::{Action, Crash, Cut, DiskFate, Files, Order, Spoil, Step, Swallowed, Target};
pub use churn::{Churn, Source};
pub use limits::Limits;
pub use matrix::{Matrix, Unit};
pub(crate) use model::line as modelled;
pub use model::{quoted, service_text};
pub use node::{NodeLine, Ordered};
pub use notation::Count;
pub(crate) use notation::time;
pub use outages::Outages;
pub use parse::{is_compose, parse, parse_with};
pub(crate) use parse::{read_conditions, read_limits, read_node, read_service, read_time};
pub use policy::RolloutWord;
pub use service_network::ServiceNetwork;
pub use waves::WaveLine;
pub(crate) use waves::read_waves;
pub use when::When;
pub(crate) use write::{conditions_text, service_line};
pub(crate) use zones::read_zones;
pub use zones::{Zones, zones_named};

use crate::world::net::Conditions;
use crate::world::queue::Nanos;
use crate::world::workload::Behaviour;

/// The most hosts that a world may have.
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
    ("slow-hosts", include_str!("../../scenarios/slow-hosts.yaml")),
    ("year-off", include_str!("../../scenarios/year-off.yaml")),
    ("long-away", include_str!("../../scenarios/long-away.yaml")),
    ("year-of-churn", include_str!("../../scenarios/year-of-churn.yaml")),
    ("black-hole", include_str!("../../scenarios/black-hole.yaml")),
    ("flip-flop", include_str!("../../scenarios/flip-flop.yaml")),
    ("one-way-links", include_str!("../../scenarios/one-way-links.yaml")),
    ("one-way", include_str!("../../scenarios/one-way.yaml")),
    ("lossy-host", include_str!("../../scenarios/lossy-host.yaml")),
    ("stalled-accusers", include_str!("../../scenarios/stalled-accusers.yaml")),
    ("network-joins", include_str!("../../scenarios/network-joins.yaml")),
    ("network-split", include_str!("../../scenarios/network-split.yaml")),
    ("network-exhausted", include_str!("../../scenarios/network-exhausted.yaml")),
    ("network-upgrade", include_str!("../../scenarios/network-upgrade.yaml")),
    ("network-large", include_str!("../../scenarios/network-large.yaml")),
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

/// A whole scenario.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scenario {
    /// Its name.
    pub name: String,
    /// What it tries, in one line.
    pub about: String,
    /// How many hosts, unless told otherwise.
    pub hosts: u32,
    /// How they begin.
    pub start: Start,
    /// So many zones, over which the hosts are dealt in turn; one if there are none.
    pub zones: Zones,
    /// What each of them has, unless `nodes` says otherwise.
    pub capacity: Resources,
    /// Hosts that are not all alike; empty: all have `capacity` and no labels.
    pub nodes: Vec<NodeLine>,
    /// Wall clocks are off by up to so much, either way.
    pub skew_ms: u64,
    /// Clocks run fast or slow by up to so many millionths.
    pub drift_ppm: u64,
    /// After so long of most nodes' running time, a node that is away is forgotten; none: after a month.
    pub forget: Option<Nanos>,
    /// Replicas a minute that a host which came takes from fuller ones, until it has its share; 0: none.
    pub rebalance: u32,
    /// The network at the beginning.
    pub network: Conditions,
    /// The service network; none means that no host takes part and all services are processes.
    pub service_network: Option<ServiceNetwork>,
    /// Whether some hosts act on its deploys before the others; none: all at once.
    pub waves: Option<WaveLine>,
    /// The services of the one stack that it deploys.
    pub services: Vec<ServiceLine>,
    /// What happens when, ascending.
    pub timeline: Vec<Step>,
    /// Hosts that go and come back besides.
    pub churn: Option<Churn>,
    /// After the last fault and write everything must be settled within this time.
    pub settle: Nanos,
    /// What its figures may come to.
    pub limits: Limits,
    /// How long it runs.
    pub end: Nanos,
    /// True if faults were drawn and may have met nothing. In a scenario written by hand, one that does not bite is a fault
    /// of the scenario.
    pub may_miss: bool,
    /// What a run of it has shown, in a file that was written to be replayed.
    pub recorded: Option<Recorded>,
}

/// What a run has shown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recorded {
    /// Its seed.
    pub seed: u64,
    /// The hash of its trace.
    pub trace_hash: String,
    /// The promises that it broke.
    pub breaks: Vec<String>,
}

/// How the hosts begin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Start {
    /// All are rostered and have each other's entries on disk; their agents boot at about the same moment.
    Warm,
    /// They have been running for long: each holds every other alive, and its header. Their agents take over from earlier
    /// ones of the same boot; links are the first thing that they make.
    Joined,
    /// The same, and the stack was deployed long ago: all its replicas run, and everybody knows where.
    Running,
    /// One begins; the others are admitted by it, one after the other, within this time.
    Cold {
        /// From the first to the last admission.
        within: Nanos,
    },
}

/// One service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceLine {
    /// Its name.
    pub name: String,
    /// How many replicas.
    pub replicas: Count,
    /// How its processes behave.
    pub behaviour: Behaviour,
    /// How it goes over to a new version.
    pub rollout: RolloutPolicy,
    /// How many slots do so at a time, where that depends on the number of hosts.
    pub pace: Option<Count>,
    /// Of a job: slots under way at a time; 0 means all.
    pub parallelism: u32,
    /// When it is due by the calendar, if it is.
    pub cron: Option<Cron>,
    /// Who chooses first, and may end others where nothing has room.
    pub priority: i32,
    /// What it is beyond these, as a Compose file or a flock has it.
    pub model: Option<Arc<Service>>,
    /// On which hosts its replicas run before the beginning, from the first on; the others are where the plan puts them.
    pub on: Vec<u32>,
    /// When it is wanted.
    pub when: When,
}

impl ServiceLine {
    /// So many replicas of processes that come up at once and live for ever.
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
            when: When::default(),
        }
    }

    /// How many replicas it has at a moment among so many hosts.
    pub(crate) fn replicas_at(&self, at: Nanos, hosts: u32) -> u32 {
        if self.when.has(at) { self.replicas.among(hosts) } else { 0 }
    }

    /// How it goes over to a new version among so many hosts.
    pub(crate) fn rollout_among(&self, hosts: u32) -> RolloutPolicy {
        let Some(pace) = self.pace else { return self.rollout };
        let update = UpdatePolicy { parallelism: pace.among(hosts), ..self.rollout.update };
        RolloutPolicy { update, rollback: policy::back(update), ..self.rollout }
    }

    /// How its processes behave if nothing is said of them.
    pub(crate) fn usual(&self) -> Behaviour {
        self.model.as_deref().map_or_else(parse::ordinary, model::behaviour)
    }
}

impl Scenario {
    /// How long things take in the cores.
    pub(crate) fn timing(&self) -> Timing {
        let usual = Timing::default();
        let Some(forget) = self.forget.map(Duration::from_nanos) else { return usual };
        // Hours are looked at often enough for the counts of who is away.
        Timing { forget, hours_period: usual.hours_period.min(forget / 8), ..usual }
    }

    /// The moment from which on nothing disturbs any more.
    #[must_use]
    pub fn quiet_from(&self) -> Nanos {
        // In the calm what still went on has ended.
        let calm = self.timeline.iter().find(|step| matches!(step.action, Action::Calm { .. })).map(|step| step.at);
        let end_of = |step: &Step| (step.at + step.action.lasts()).min(calm.unwrap_or(Nanos::MAX));
        let churn = self.churn.as_ref().map_or(0, |churn| churn.to.min(calm.unwrap_or(Nanos::MAX)));
        let visits = self.services.iter().flat_map(|line| line.when.moments()).max().unwrap_or(0);
        let visits = visits.min(calm.unwrap_or(Nanos::MAX));
        let steps = self.timeline.iter().map(end_of).max().unwrap_or(0).max(churn).max(visits);
        match self.start {
            Start::Warm | Start::Joined | Start::Running => steps,
            Start::Cold { within } => steps.max(within),
        }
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
    fn a_rollout_takes_no_longer_where_there_are_more_hosts() -> Result<(), String> {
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
    fn what_is_there_twice_or_misspelt_is_refused_with_its_place() -> Result<(), String> {
        let good = "name: x\nabout: y\nhosts: 3\nservices:\n  - {name: web, replicas: 1}\n\
                    timeline: [{at: 1s, scale: {service: web, replicas: 2}}]\nsettle: 5s\nend: 20s\n";
        parse("x", good)?;
        for (from, to, says) in [
            ("end: 20s\n", "end: 20s\nhosts: 5\n", "x:9: hosts: is there already, at line 3"),
            ("1}\n", "1}\n  - replicas: 2\n    name: web\n", "x:7: services[1].name: is the name of an earlier"),
            (
                "service: web",
                "service: wbe",
                "x:6: timeline[0].scale.service: is no service of this scenario; it has web",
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
            let refusal = parse("x", &good.replace(from, to)).expect_err(to);
            assert!(refusal.starts_with(says), "{refusal}");
        }
        Ok(())
    }
}
