//! Keeps the number of replicas that the cluster's services may come to have, for the limit on that number.

use dunlin_gossip::limits::MAX_REPLICAS;
use dunlin_gossip::model::{Cron, MissedPolicy, Mode, Overlap, Service, ServiceKey};

use super::cron::MOST_RUNS;
use super::{Register, View};

/// The most replicas that some services can have without another request of a user.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ReplicaCount {
    fixed: u64,
    /// The replicas of global services.
    per_node: u64,
}

impl ReplicaCount {
    /// Counts a service at its largest, so that neither the autoscaler nor a schedule ever has to be refused. A service
    /// without replicas counts as one, which bounds the number of services too.
    pub(crate) fn of(service: &Service) -> Self {
        // A larger service is refused with the limit of its own.
        let slots = |count: u32| u64::from(count.min(MAX_REPLICAS));
        let fixed = match service.mode {
            Mode::Global | Mode::GlobalJob(_) => return Self { fixed: 0, per_node: 1 },
            Mode::Replicated(0) => 0,
            Mode::Replicated(count) => slots(count.max(service.spec.autoscale.map_or(0, |policy| policy.max))),
            Mode::Job(job) => slots(job.completions),
            Mode::Cron(cron) => slots(cron.job.completions) * count_runs(&cron) as u64,
        };
        Self { fixed: fixed.max(1), per_node: 0 }
    }

    /// The number of replicas in a cluster of this many nodes.
    pub(crate) const fn on(self, nodes: u64) -> u64 {
        self.fixed + self.per_node * nodes
    }

    /// The count of a service that has two versions during a first wave.
    pub(crate) fn max_each(self, other: Self) -> Self {
        Self { fixed: self.fixed.max(other.fixed), per_node: self.per_node.max(other.per_node) }
    }

    pub(crate) const fn plus(self, other: Self) -> Self {
        Self { fixed: self.fixed + other.fixed, per_node: self.per_node + other.per_node }
    }

    pub(crate) const fn minus(self, other: Self) -> Self {
        Self { fixed: self.fixed.saturating_sub(other.fixed), per_node: self.per_node.saturating_sub(other.per_node) }
    }
}

/// The runs of a cron service whose slots count: those that can be open at once, or else those whose results are kept.
///
/// An ordinary schedule counts once. Its runs have a single slot, so they pile up only as far as the hosts run them.
fn count_runs(cron: &Cron) -> usize {
    let keeps_missed_runs = cron.missed == MissedPolicy::Skip && cron.deadline.is_some();
    if cron.job.completions <= 1 && !keeps_missed_runs {
        return 1;
    }
    let open = if cron.overlap == Overlap::Allow { MOST_RUNS } else { 1 };
    open.max(cron.history_len())
}

fn count_register(register: Option<&Register>) -> ReplicaCount {
    register.map(|register| ReplicaCount::of(&register.value)).unwrap_or_default()
}

impl View {
    /// The count of all services that are written or staged.
    pub(crate) const fn replica_count(&self) -> ReplicaCount {
        self.replica_count
    }

    /// The count of a service as it is written.
    pub(crate) fn count_written(&self, key: &ServiceKey) -> ReplicaCount {
        count_register(self.registers.get(key))
    }

    /// The count of a service as a deploy in waves has staged it.
    pub(crate) fn count_staged(&self, key: &ServiceKey) -> ReplicaCount {
        count_register(self.waves.staged.get(key))
    }

    /// The part that a service has in [`View::replica_count`].
    pub(crate) fn count_service(&self, key: &ServiceKey) -> ReplicaCount {
        self.count_written(key).max_each(self.count_staged(key))
    }

    /// Updates the total after a register of a service has changed. `before` is the service's earlier part.
    pub(super) fn update_replica_count(&mut self, key: &ServiceKey, before: ReplicaCount) {
        self.replica_count = self.replica_count.minus(before).plus(self.count_service(key));
    }
}
