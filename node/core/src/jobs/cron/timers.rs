//! Decides when this node evaluates each cron schedule, and marks the replicas whose runs open or close.
//!
//! Runs are due by the cluster's clock. The wall clock can jump while the node sleeps, so every call compares it with
//! the earliest due time. A cron service costs nothing else between runs.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dunlin_gossip::model::{ReplicaKey, ServiceKey};
use dunlin_gossip::time::{Duration, Instant, Wall};

use super::clock::ClusterClock;
use crate::engine::Node;

/// The cron services to evaluate, and when.
#[derive(Clone, Debug, Default)]
pub(crate) struct Crons {
    /// The services that need an evaluation because of a change, not because a time is due.
    changed: BTreeSet<ServiceKey>,
    /// When each service's next run is due, or becomes too late to start.
    due: BTreeSet<(Wall, ServiceKey)>,
    clock: ClusterClock,
}

impl Crons {
    /// Marks a service after a change that may open or close a run.
    pub(crate) fn mark(&mut self, service: &ServiceKey) {
        if !self.changed.contains(service) {
            self.changed.insert(service.clone());
        }
    }

    /// True if a service has to be evaluated at this wall clock time.
    pub(crate) fn is_due(&self, wall: Wall) -> bool {
        !self.changed.is_empty() || self.due.first().is_some_and(|(at, _)| *at <= self.clock.time(wall))
    }

    /// When the next evaluation is due.
    pub(crate) fn next(&self, now: Instant, wall: Wall) -> Option<Instant> {
        if !self.changed.is_empty() {
            return Some(now);
        }
        self.due.first().map(|(at, _)| now + Duration::from_millis(at.0.saturating_sub(self.clock.time(wall).0)))
    }

    fn take(&mut self, wall: Wall) -> BTreeSet<ServiceKey> {
        let later = self.due.iter().filter(|(at, _)| *at > wall).cloned().collect();
        let due = core::mem::replace(&mut self.due, later).into_iter().filter(|(at, _)| *at <= wall);
        let mut all = core::mem::take(&mut self.changed);
        all.extend(due.map(|(_, service)| service));
        all
    }
}

impl Node {
    /// Marks every cron service for evaluation.
    pub(crate) fn mark_all_crons(&mut self) {
        let all: Vec<ServiceKey> = self.view.scheduled().cloned().collect();
        for service in &all {
            self.crons.mark(service);
        }
    }

    /// Keeps the schedule clock in step with the cluster's. `is_busy` is true if this call may open or claim a run.
    pub(crate) fn follow_cluster_clock(&mut self, is_busy: bool, now: Instant, wall: Wall) {
        if self.view.scheduled().next().is_none() {
            self.crons.clock = ClusterClock::default();
            return;
        }
        let is_urgent = is_busy || self.crons.is_due(wall);
        // A jump forward needs no handling: runs simply become due. After a jump back, open runs may not be due yet.
        if self.crons.clock.follow(now, wall, is_urgent, || self.gossip.clock_offset()) {
            self.mark_all_crons();
        }
    }

    /// Opens and closes the runs of the services that are due or have changed.
    pub(crate) fn update_crons(&mut self, wall: Wall) {
        if !self.crons.is_due(wall) {
            return;
        }
        let wall = self.crons.clock.time(wall);
        for service in self.crons.take(wall) {
            self.crons.due.retain(|(_, other)| *other != service);
            let Some(judged) = self.view.update_open_runs(&service, wall) else { continue };
            let again = judged.again.map(|at| Wall(at.saturating_mul(1_000)));
            self.crons.due.extend(again.map(|at| (at, service.clone())));
            let slots = self.view.slots_of_runs(&service, &judged.touched);
            for slot in slots {
                self.scheduler.mark(ReplicaKey { service: service.clone(), slot });
            }
            self.scheduler.mark_own(&self.owned, |replica| replica.service == service);
        }
    }
}
