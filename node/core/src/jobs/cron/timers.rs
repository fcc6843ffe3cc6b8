//! Decides when this node evaluates each cron schedule.
//!
//! Runs are due by the cluster's clock. The wall clock can jump while the node sleeps, so every call compares it with
//! the earliest due time. A cron service costs nothing else between runs.

use alloc::collections::BTreeSet;

use dunlin_gossip::model::ServiceKey;
use dunlin_gossip::time::{Duration, Instant, Wall};

use super::clock::ClusterClock;

/// The cron services to evaluate, and when.
#[derive(Clone, Debug, Default)]
pub(crate) struct Crons {
    /// The services that need an evaluation because of a change, not because a time is due.
    changed: BTreeSet<ServiceKey>,
    /// When each service's next run is due, or becomes too late to start.
    pub(crate) due: BTreeSet<(Wall, ServiceKey)>,
    pub(crate) clock: ClusterClock,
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

    pub(crate) fn take(&mut self, wall: Wall) -> BTreeSet<ServiceKey> {
        let later = self.due.iter().filter(|(at, _)| *at > wall).cloned().collect();
        let due = core::mem::replace(&mut self.due, later).into_iter().filter(|(at, _)| *at <= wall);
        let mut all = core::mem::take(&mut self.changed);
        all.extend(due.map(|(_, service)| service));
        all
    }
}
