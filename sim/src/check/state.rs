//! The state of the checkers during a run, and the violations that they found.

use std::collections::BTreeMap;

use dunlin_gossip::model::{ReplicaKey, Service, ServiceKey};
use serde::Serialize;

use crate::scenario::{Scenario, Start};
use crate::trace::causes::Trails;
use crate::trace::concern::Concern;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};

/// A promise that was not kept.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct Violation {
    /// Which.
    pub invariant: String,
    /// When, in virtual seconds.
    pub at_s: f64,
    /// The whole text: seed, time, `what` and `again`.
    pub detail: String,
    /// A description of the violation, with the last events.
    pub what: String,
    /// The command that repeats the run.
    pub again: Option<String>,
    /// The part of the invariant that broke, such as the name of a limit.
    #[serde(skip)]
    pub topic: Option<String>,
    /// The replica that it is about.
    #[serde(skip)]
    pub replica: Option<ReplicaKey>,
}

/// The state of all checks.
#[derive(Debug)]
pub(crate) struct Checks {
    pub(crate) violations: Vec<Violation>,
    /// What each of these is about, if it is about anybody.
    pub(crate) concerns: Vec<Concern>,
    /// What is looked for, in a run that is had again for that.
    pub(crate) trails: Option<Box<Trails>>,
    pub(super) quiet_from: Nanos,
    pub(super) calm_from: Nanos,
    /// When it ended that hosts lost packets.
    pub(super) healed: BTreeMap<HostNo, Nanos>,
    pub(super) settle_by: Nanos,
    pub(super) membership_since: Option<Nanos>,
    /// Who saw it otherwise when that was asked last.
    pub(super) doubted: HostNo,
    pub(super) state_since: Option<Nanos>,
    /// Whether all held at the last look before `settle_by`, or has since.
    pub(super) is_settled: bool,
    pub(super) last_settled: Option<Nanos>,
    pub(super) is_late: bool,
    /// The last look, up to which hosts count how long their links have stood.
    pub(crate) looked: Nanos,
    /// The next one: all others in the queue are void.
    pub(super) look_at: Nanos,
    /// Whose names are judged next.
    pub(super) turn: usize,
    /// What the last agent wanted when it ended, and no other ran.
    pub(super) last_word: Vec<(ServiceKey, std::sync::Arc<Service>)>,
}

impl Checks {
    pub(crate) fn new(scenario: &Scenario) -> Self {
        let quiet_from = scenario.quiet_from();
        let start = match scenario.start {
            Start::Warm | Start::Joined | Start::Running => 0,
            Start::Cold { within } => within,
        };
        Self {
            violations: Vec::new(),
            concerns: Vec::new(),
            trails: None,
            quiet_from,
            calm_from: start + 5 * SECOND,
            healed: BTreeMap::new(),
            settle_by: quiet_from + scenario.settle,
            membership_since: Some(0),
            doubted: 0,
            state_since: Some(0),
            is_settled: false,
            last_settled: None,
            is_late: false,
            looked: 0,
            look_at: 0,
            turn: 0,
            last_word: Vec::new(),
        }
    }

    /// These hosts lost packets, and no longer do: they are soon heard, but not at once.
    pub(crate) fn healed(&mut self, hosts: impl Iterator<Item = HostNo>, now: Nanos) {
        self.healed.extend(hosts.map(|host| (host, now)));
    }

    /// True if a host was not among these just now.
    pub(crate) fn is_heard(&self, host: HostNo, now: Nanos) -> bool {
        self.healed.get(&host).is_none_or(|at| at + SECOND <= now)
    }

    /// True once the start is over, so that a member held down is a misjudgement and not a greeting that is still to come.
    pub(crate) const fn is_calm(&self, now: Nanos) -> bool {
        now >= self.calm_from
    }
}
