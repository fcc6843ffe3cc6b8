//! Orders the starts of the services whose data has just arrived.
//!
//! An engine that starts the containers of a whole host at once finishes all of them late. So a few start at a time:
//! by priority, and one application before the next.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::model::{AllocId, Dependency, Mode, Phase, ServiceKey, StartCondition};
use dunlin_gossip::time::{Duration, Instant};

use crate::allocation::OwnAllocation;
use crate::snapshot::Snapshot;

/// For this long after their data has arrived, services wait for their turn and for the dependencies that came along.
const ORDER_TIME: Duration = Duration::from_secs(60);
/// The most starts at a time.
const MAX_STARTS: usize = 6;
/// A start that takes longer, as for a pull or a hook, no longer delays others.
const SLOW_START: Duration = Duration::from_secs(3);
/// The longest time for which data that has arrived goes without a copy, so that the starts get the processors.
const COPY_DELAY: Duration = Duration::from_secs(10);

/// The services whose data has just arrived, each with the time of that.
#[derive(Clone, Debug, Default)]
pub(crate) struct Arrivals(BTreeMap<ServiceKey, Instant>);

impl Arrivals {
    pub(super) fn record(&mut self, service: ServiceKey, now: Instant) {
        self.0.insert(service, now);
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, at| now < *at + ORDER_TIME);
    }

    fn contains(&self, service: &ServiceKey, now: Instant) -> bool {
        self.0.get(service).is_some_and(|at| now < *at + ORDER_TIME)
    }

    /// True if an allocation has to wait for other starts, or for a dependency that came with it.
    pub(crate) fn holds(&self, cluster: Snapshot<'_>, own: &OwnAllocation, now: Instant) -> bool {
        let service = &own.record.replica.service;
        if !self.contains(service, now) {
            return false;
        }

        let is_awaited = |dependency: &Dependency| {
            let first = ServiceKey { stack: service.stack.clone(), service: dependency.service.clone() };
            // An image's own check may never pass, and must not make each takeover wait for that.
            let is_unchecked = cluster.view.services().get(&first).is_some_and(|it| it.service.spec.health.is_none());
            let until = if is_unchecked { StartCondition::Started } else { dependency.until };
            // A job that has finished does not run again.
            dependency.until != StartCondition::Finished
                && self.contains(&first, now)
                && !cluster.view.is_dependency_met(&service.stack, &Dependency { until, ..dependency.clone() })
        };
        let starting = cluster.owned.values().filter(|other| other.record.phase == Phase::Starting);
        starting.filter(|other| now < other.start_at + SLOW_START).count() >= MAX_STARTS
            || own.spec().is_some_and(|spec| spec.depends_on.iter().any(is_awaited))
    }

    /// True if a service's data has just arrived, and more services wait for their start than can start at a time.
    pub(crate) fn delays_copy(&self, cluster: Snapshot<'_>, service: &ServiceKey, now: Instant) -> bool {
        let Snapshot { me, view, .. } = cluster;
        let awaits_start = |service: &&ServiceKey| {
            let mut here = view.of_service(service).filter(|(node, ..)| *node == me);
            view.services().get(*service).is_some_and(|it| matches!(it.service.mode, Mode::Replicated(1..)))
                && here.all(|(.., alloc)| matches!(alloc.phase, Phase::Pending | Phase::Starting))
        };
        self.0.get(service).is_some_and(|at| now < *at + COPY_DELAY)
            && self.0.keys().filter(awaits_start).count() > MAX_STARTS
    }

    /// The allocations that wait for their first start, in the order of their turns.
    pub(crate) fn list_waiting(&self, cluster: Snapshot<'_>) -> Vec<AllocId> {
        if self.0.is_empty() {
            return Vec::new();
        }

        let mut waiting = Vec::new();
        for (id, own) in cluster.owned.iter().filter(|(_, own)| own.attempt == 0) {
            let service = &own.record.replica.service;
            let Some(arrived) = self.0.get(service) else { continue };
            let priority = cluster.view.services_of(&service.stack).map(|(_, it)| it.service.spec.priority).max();
            waiting.push((Reverse(priority), arrived, &service.stack, *id));
        }
        waiting.sort_unstable();
        waiting.into_iter().map(|(.., id)| id).collect()
    }
}
