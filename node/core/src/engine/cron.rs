//! Evaluates the cron schedules that are due, and marks the replicas whose runs open or close.

use alloc::vec::Vec;

use dunlin_gossip::model::{ReplicaKey, ServiceKey};
use dunlin_gossip::time::{Instant, Wall};

use super::Node;
use crate::jobs::cron::clock::ClusterClock;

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
