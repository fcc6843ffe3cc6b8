//! The state of the checkers during a run, and the violations that they found.

use std::collections::BTreeMap;

use dunlin_gossip::model::{ReplicaKey, Service, ServiceKey};
use serde::{Deserialize, Serialize};

use crate::check::forecasts::PendingForecast;
use crate::check::p6_epochs::state::Epochs;
use crate::check::p16_visitors::PromisedLoss;
use crate::scenario::{Scenario, Start};
use crate::trace::causes::CauseTracker;
use crate::trace::scope::ViolationScope;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};

/// A broken invariant.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Violation {
    /// The name of the invariant.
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
    /// The replica that the violation is about.
    #[serde(skip)]
    pub replica: Option<ReplicaKey>,
}

/// The state of all checks.
#[derive(Debug)]
pub(crate) struct Checks {
    pub(crate) violations: Vec<Violation>,
    /// The subjects of each violation that has any.
    pub(crate) scopes: Vec<ViolationScope>,
    /// The tracker of causes. Set only in a run that is repeated to trace its violations.
    pub(crate) tracker: Option<Box<CauseTracker>>,
    pub(crate) epochs: Epochs,
    /// The pulled plug or cut uplink that the last step of the timeline has caused.
    pub(super) loss: Option<PromisedLoss>,
    /// The forecast of `whatif` for the hosts that the last step has crashed.
    pub(super) forecast: Option<PendingForecast>,
    pub(super) quiet_from: Nanos,
    pub(super) calm_from: Nanos,
    /// When each lossy host was healed.
    pub(super) healed: BTreeMap<HostNo, Nanos>,
    pub(super) settle_by: Nanos,
    pub(super) membership_since: Option<Nanos>,
    /// The host that disagreed about membership at the last check.
    pub(super) last_disagreeing: HostNo,
    pub(super) state_since: Option<Nanos>,
    /// Whether all invariants held at the last check before `settle_by`, or at any check since.
    pub(crate) is_settled: bool,
    pub(super) last_settled: Option<Nanos>,
    pub(super) is_late: bool,
    /// The time of the last check. Hosts count the lifetime of their links up to it.
    pub(crate) last_check: Nanos,
    /// The time of the next check. Other check events in the queue are ignored.
    pub(super) next_check: Nanos,
    /// The host whose DNS answers are checked next.
    pub(super) turn: usize,
    /// The services that the last running agent wanted when it exited.
    pub(super) last_wanted: Vec<(ServiceKey, std::sync::Arc<Service>)>,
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
            scopes: Vec::new(),
            tracker: None,
            epochs: Epochs::default(),
            loss: None,
            forecast: None,
            quiet_from,
            calm_from: start + 5 * SECOND,
            healed: BTreeMap::new(),
            settle_by: quiet_from + scenario.settle,
            membership_since: Some(0),
            last_disagreeing: 0,
            state_since: Some(0),
            is_settled: false,
            last_settled: None,
            is_late: false,
            last_check: 0,
            next_check: 0,
            turn: 0,
            last_wanted: Vec::new(),
        }
    }

    /// Records that these hosts have stopped losing packets. Their peers need a moment to hear from them again.
    pub(crate) fn healed(&mut self, hosts: impl Iterator<Item = HostNo>, now: Nanos) {
        self.healed.extend(hosts.map(|host| (host, now)));
    }

    /// True unless the host was still losing packets within the last second.
    pub(crate) fn is_heard(&self, host: HostNo, now: Nanos) -> bool {
        self.healed.get(&host).is_none_or(|at| at + SECOND <= now)
    }

    /// True once startup is over. During startup, a node may mark a member down that has not sent its hello yet.
    pub(crate) const fn is_calm(&self, now: Nanos) -> bool {
        now >= self.calm_from
    }
}
