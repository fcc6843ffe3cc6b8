//! Rollouts: how a service moves from one revision to the next, which revisions are kept for rollback, and which
//! replicas failed.
//!
//! Rollout settings are not part of the revision, so changing them does not replace any replica.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::{ReplicaKey, RevisionId};
use crate::hlc::Hlc;
use crate::id::NodeId;
use crate::time::{Duration, Wall};

/// The number of revisions of a service that are kept in addition to the desired one.
pub const MAX_KEPT_REVISIONS: usize = 10;

/// The order in which a slot's old replica stops and its new replica starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum UpdateOrder {
    /// The old replica stops, then the new one starts with the freed resources.
    #[default]
    StopFirst,
    /// The new replica becomes ready on some node, then the old one stops.
    StartFirst,
}

impl UpdateOrder {
    /// The name of the order in files and tables.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::StopFirst => "stop-first",
            Self::StartFirst => "start-first",
        }
    }
}

/// The action once too many replicas failed at the new revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum FailureAction {
    /// No failure is final. Each slot is retried until it is ready, and the next slot waits for it.
    #[default]
    Retry,
    /// No further slot is updated.
    Pause,
    /// A failed slot does not block the others.
    Continue,
    /// The service rolls back to the previous revision.
    Rollback,
}

impl FailureAction {
    /// The name of the action in files and tables.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Pause => "pause",
            Self::Continue => "continue",
            Self::Rollback => "rollback",
        }
    }
}

/// How a rollout updates the slots of a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UpdatePolicy {
    /// Most slots that are updated at the same time; 0 means all.
    pub parallelism: u32,
    /// The pause between finishing one slot and starting the next.
    pub delay: Duration,
    /// Whether the old replica stops before the new one starts.
    pub order: UpdateOrder,
    /// A replica counts as failed if it exits or turns unhealthy within this time of first becoming ready.
    pub monitor: Duration,
    /// The tolerated fraction of failed slots, in parts per million.
    pub max_failure_ppm: u32,
    /// The action when more slots fail.
    pub on_failure: FailureAction,
}

impl Default for UpdatePolicy {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: Duration::ZERO,
            order: UpdateOrder::StopFirst,
            monitor: Duration::from_secs(5),
            max_failure_ppm: 0,
            on_failure: FailureAction::Retry,
        }
    }
}

/// When the remaining slots may follow the canaries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Promotion {
    /// When an operator promotes the rollout.
    ByHand,
    /// Once all canaries have been ready for this time.
    ByHealth(Duration),
}

/// The canaries of a rollout: slots that are updated before all others.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Canary {
    /// The number of canaries. They are the lowest slots.
    pub count: u32,
    /// When the remaining slots follow.
    pub promotion: Promotion,
}

/// The rollout settings of a service, from its Compose file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RolloutPolicy {
    /// The policy for updates.
    pub update: UpdatePolicy,
    /// The policy for rollbacks.
    pub rollback: UpdatePolicy,
    /// The canaries, if any.
    pub canary: Option<Canary>,
}

/// The value of a service's rollout register: the rollout to the desired revision, and the operator's later commands.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rollout {
    /// The rollout settings.
    pub policy: RolloutPolicy,
    /// The target revision. The fields below apply only to this revision.
    pub of: RevisionId,
    /// The revision that was in force before, if any.
    pub from: Option<RevisionId>,
    /// Identifies the attempt. Failures of earlier attempts do not count.
    pub attempt: Hlc,
    /// True if no further slot is updated.
    pub paused: bool,
    /// True if the canaries were promoted.
    pub promoted: bool,
    /// True if this is a rollback that an operator requested.
    pub undo: bool,
}

/// The value of a failure register: a replica failed at the target revision of a rollout. No node retracts a failure; a
/// new attempt makes it void.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The attempt of the rollout.
    pub attempt: Hlc,
    /// The failed replica.
    pub replica: ReplicaKey,
    /// The revision that failed.
    pub revision: RevisionId,
    /// The node on which it failed.
    pub node: NodeId,
    /// The cause, as text for people.
    pub reason: String,
    /// When it failed.
    pub at: Wall,
    /// For a slot of a global service, the number of nodes at that time. 0 if the writer did not know it.
    pub among: u64,
}
