//! Jobs: services that run to completion, their retry limits, and the results of their slots.
//!
//! Job settings are not part of the revision, so changing the parallelism, for example, does not run the job again.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::{Cron, Epoch, Mode, ReplicaKey, RevisionId, Slot};
use crate::hlc::Hlc;
use crate::id::NodeId;
use crate::time::{Duration, Wall};

/// The settings of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Job {
    /// The number of slots, each of which must finish once. A global job ignores this and has one slot per node.
    pub completions: u32,
    /// Most slots that run at the same time; 0 means all.
    pub parallelism: u32,
    /// How often a failed slot is retried before it fails permanently.
    pub backoff_limit: u32,
    /// A slot fails permanently if it has not finished this long after its first start, restarts included.
    pub timeout: Option<Duration>,
    /// The stamp of the deploy that introduced this revision. Results of older claims do not count. The node that
    /// accepts the deploy sets it.
    #[serde(default)]
    pub since: Hlc,
    /// The stamp of the deploy that retried the job after it had failed. Failures of older claims do not count.
    #[serde(default)]
    pub again: Hlc,
}

impl Job {
    /// True if a result under a claim with this epoch counts for the current deploy.
    #[must_use]
    pub const fn counts(&self, epoch: Epoch, succeeded: bool) -> bool {
        epoch.0 >= self.since.0 && (succeeded || epoch.0 >= self.again.0)
    }
}

impl Default for Job {
    fn default() -> Self {
        // The backoff limit is the default of Kubernetes.
        Self { completions: 1, parallelism: 0, backoff_limit: 6, timeout: None, since: Hlc(0), again: Hlc(0) }
    }
}

crate::word_enum! {
    /// The kind of a service: its [`Mode`] without the settings.
    #[derive(Default)]
    pub enum ServiceKind {
        /// Keeps a fixed number of replicas running.
        #[default]
        "service" => Service,
        /// Keeps one replica running on each node.
        "global" => Global,
        /// Runs to completion.
        "job" => Job,
        /// Runs to completion on each node.
        "global-job" => GlobalJob,
        /// Runs to completion on a schedule.
        "cron" => Cron,
    }
}

impl Mode {
    /// The kind of service that this mode describes.
    #[must_use]
    pub const fn kind(&self) -> ServiceKind {
        match self {
            Self::Replicated(_) => ServiceKind::Service,
            Self::Global => ServiceKind::Global,
            Self::Job(_) => ServiceKind::Job,
            Self::GlobalJob(_) => ServiceKind::GlobalJob,
            Self::Cron(_) => ServiceKind::Cron,
        }
    }

    /// The job settings, if the service runs to completion.
    #[must_use]
    pub const fn job(&self) -> Option<&Job> {
        match self {
            Self::Job(job) | Self::GlobalJob(job) | Self::Cron(Cron { job, .. }) => Some(job),
            Self::Replicated(_) | Self::Global => None,
        }
    }

    /// A mutable reference to the job settings, if the service runs to completion.
    pub const fn job_mut(&mut self) -> Option<&mut Job> {
        match self {
            Self::Job(job) | Self::GlobalJob(job) | Self::Cron(Cron { job, .. }) => Some(job),
            Self::Replicated(_) | Self::Global => None,
        }
    }

    /// The schedule, if the service is a cron job.
    #[must_use]
    pub const fn cron(&self) -> Option<&Cron> {
        match self {
            Self::Cron(cron) => Some(cron),
            Self::Replicated(_) | Self::Global | Self::Job(_) | Self::GlobalJob(_) => None,
        }
    }

    /// True if the service has one slot per node.
    #[must_use]
    pub const fn is_global(&self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob(_))
    }

    /// The number of slots (per run, for a cron job). `None` for global modes.
    #[must_use]
    pub const fn count(&self) -> Option<u32> {
        match self {
            Self::Replicated(count)
            | Self::Job(Job { completions: count, .. })
            | Self::Cron(Cron { job: Job { completions: count, .. }, .. }) => Some(*count),
            Self::Global | Self::GlobalJob(_) => None,
        }
    }

    /// A copy with `count` slots. `None` for global modes.
    #[must_use]
    pub const fn with_count(self, count: u32) -> Option<Self> {
        match self {
            Self::Replicated(_) => Some(Self::Replicated(count)),
            Self::Job(job) => Some(Self::Job(Job { completions: count, ..job })),
            Self::Cron(cron) => Some(Self::Cron(Cron { job: Job { completions: count, ..cron.job }, ..cron })),
            Self::Global | Self::GlobalJob(_) => None,
        }
    }

    /// True if the slot exists in this mode.
    #[must_use]
    pub const fn has(&self, slot: Slot) -> bool {
        match (self, slot) {
            (Self::Replicated(count) | Self::Job(Job { completions: count, .. }), Slot::Number(n)) => {
                n >= 1 && n <= *count
            }
            (Self::Cron(Cron { job, .. }), Slot::Run(_, n)) => n >= 1 && n <= job.completions,
            (Self::Global | Self::GlobalJob(_), Slot::Node(_)) => true,
            (Self::Replicated(_) | Self::Job(_), Slot::Node(_) | Slot::Run(..))
            | (Self::Cron(_), Slot::Number(_) | Slot::Node(_))
            | (Self::Global | Self::GlobalJob(_), Slot::Number(_) | Slot::Run(..)) => false,
        }
    }
}

/// The result of a job's slot, or of a service's replica that has ended for good. A finished slot does not run again.
/// The node that ran it writes the record, which outlives that node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotResult {
    /// The finished replica.
    pub replica: ReplicaKey,
    /// The revision that ran.
    pub revision: RevisionId,
    /// The epoch of the claim. An epoch below the job's `since` belongs to an earlier deploy.
    pub epoch: Epoch,
    /// True if the slot succeeded, false if it failed permanently.
    pub succeeded: bool,
    /// The node that ran it.
    pub node: NodeId,
    /// The exit code, if there was one.
    pub code: Option<i32>,
    /// The outcome, as text for people.
    pub detail: String,
    /// When it was claimed.
    pub began: Wall,
    /// When it finished.
    pub at: Wall,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Calendar;

    #[test]
    fn each_mode_has_only_its_own_kind_of_slot() {
        let job = Job { completions: 2, ..Job::default() };
        let node = Slot::Node(NodeId([1; 16]));
        for (mode, has) in [
            (Mode::Replicated(2), [true, false, false]),
            (Mode::Job(job), [true, false, false]),
            (Mode::Global, [false, false, true]),
            (Mode::GlobalJob(job), [false, false, true]),
        ] {
            assert_eq!([Slot::Number(2), Slot::Number(3), node].map(|slot| mode.has(slot)), has, "{mode:?}");
            assert!(!mode.has(Slot::Number(0)) && !mode.has(Slot::Run(1, 1)));
            assert_eq!(mode.with_count(3).map(|mode| mode.has(Slot::Number(3))), mode.count().map(|_| true));
        }
        let calendar = Calendar { minutes: 1, hours: 1, days: 2, months: 2, weekdays: 1, either: false, floats: false };
        let cron = Mode::Cron(Cron::of(calendar, job));
        assert_eq!([1, 2, 3].map(|n| cron.has(Slot::Run(60, n))), [true, true, false]);
        assert!(!cron.has(Slot::Run(60, 0)) && !cron.has(Slot::Number(1)) && !cron.has(node));
        assert!(cron.with_count(3).is_some_and(|mode| mode.has(Slot::Run(60, 3))));
    }
}
