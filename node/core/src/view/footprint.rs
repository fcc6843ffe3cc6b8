//! Adds up the replicas, ports, routes and bytes of all services, for the limits on the size of a cluster.

use dunlin_gossip::limits::MAX_REPLICAS;
use dunlin_gossip::model::{ConstraintOp, Cron, MissedPolicy, Mode, Overlap, Service, ServiceKey};
use dunlin_gossip::wire::codec;
use dunlin_routes::Declared;

use super::View;
use super::cron::MOST_RUNS;
use crate::revisions::without_restarts;

/// The most replicas, ports and routes that some services can have without another request of a user.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Footprint {
    /// The replicas of all but the global services.
    replicas: u64,
    pub(crate) global_services: u64,
    pub(crate) ports: u64,
    pub(crate) routes: u64,
    /// The constraints with a regular expression.
    pub(crate) patterns: u64,
    /// The size of the specifications. A scale, stop, start or restart does not change it.
    pub(crate) bytes: u64,
}

impl Footprint {
    /// Counts a service at its largest, so that neither the autoscaler nor a schedule ever has to be refused. A service
    /// without replicas counts as one, which bounds the number of services too.
    pub(crate) fn of(service: &Service) -> Self {
        let Service { mode, spec } = service;
        // A larger service is refused with the limit of its own.
        let slots = |count: u32| u64::from(count.clamp(1, MAX_REPLICAS));
        let replicas = match *mode {
            Mode::Global | Mode::GlobalJob(_) => 0,
            _ if mode.count() == Some(0) => 1,
            Mode::Replicated(count) => slots(count.max(spec.autoscale.map_or(0, |policy| policy.max))),
            Mode::Job(job) => slots(job.completions),
            Mode::Cron(cron) => slots(cron.job.completions) * count_runs(&cron) as u64,
        };
        let operators = spec.constraints.iter().map(|constraint| constraint.op);
        Self {
            replicas,
            global_services: u64::from(mode.is_global()),
            ports: spec.ports.len() as u64,
            routes: Declared::read(spec).routes.len() as u64,
            patterns: operators.filter(|op| matches!(op, ConstraintOp::Matches | ConstraintOp::MatchesNot)).count()
                as u64,
            bytes: codec::encode(&without_restarts(spec)).len() as u64,
        }
    }

    /// The number of replicas in a cluster of this many nodes.
    pub(crate) const fn count_replicas(self, nodes: u64) -> u64 {
        self.replicas + self.global_services * nodes
    }

    /// The footprint of a service that has two versions during a first wave.
    pub(crate) fn max_each(self, other: Self) -> Self {
        self.combine(other, u64::max)
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            replicas: operation(self.replicas, other.replicas),
            global_services: operation(self.global_services, other.global_services),
            ports: operation(self.ports, other.ports),
            routes: operation(self.routes, other.routes),
            patterns: operation(self.patterns, other.patterns),
            bytes: operation(self.bytes, other.bytes),
        }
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

impl View {
    /// The footprint of all services that are written or staged.
    pub(crate) const fn footprint(&self) -> Footprint {
        self.footprint
    }

    /// The footprint of a service as it is written.
    pub(crate) fn written_footprint(&self, key: &ServiceKey) -> Footprint {
        self.registers.get(key).map(|register| register.footprint).unwrap_or_default()
    }

    /// The footprint of a service as a deploy in waves has staged it.
    pub(crate) fn staged_footprint(&self, key: &ServiceKey) -> Footprint {
        self.waves.staged.get(key).map(|register| register.footprint).unwrap_or_default()
    }

    /// The part that a service has in [`View::footprint`].
    pub(crate) fn footprint_of(&self, key: &ServiceKey) -> Footprint {
        self.written_footprint(key).max_each(self.staged_footprint(key))
    }

    /// Updates the total after a register of a service has changed. `before` is the service's earlier part.
    pub(super) fn update_footprint(&mut self, key: &ServiceKey, before: Footprint) {
        self.footprint = self.footprint.minus(before).plus(self.footprint_of(key));
    }
}
