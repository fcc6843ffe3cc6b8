//! Answers the scheduler's questions about rollouts: which revision a replica is due to run, and whether its turn has
//! come.

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::model::{ReplicaKey, ServiceKey, Slot, UpdateOrder};
use dunlin_gossip::time::Instant;

use super::Turns;
use crate::view::{InForce, View};

impl Turns {
    /// The revision at which a replica without an owner starts. Before its turn that is the previous revision, so that
    /// a replica that lost its node does not update out of order. None if the replica must not run now.
    pub(crate) fn due_revision(&mut self, view: &View, replica: &ReplicaKey, now: Instant) -> Option<InForce> {
        let current = view.wanted(replica)?.clone();
        if view.unmet_dependency(&replica.service).is_some() {
            return view.interim_version(replica);
        }
        if current.service.mode.job().is_some() {
            return view.is_open_slot(replica, &current).then_some(current);
        }
        let may_roll = matches!(replica.slot, Slot::Number(_)) && view.kept(&replica.service).next().is_some();
        if !may_roll || self.has_turn(view, replica, &current, now) {
            return Some(current);
        }
        Some(view.previous_version(replica).unwrap_or(current))
    }

    /// True if a replica may leave its old revision now.
    pub(crate) fn has_turn(&mut self, view: &View, replica: &ReplicaKey, current: &InForce, now: Instant) -> bool {
        match replica.slot {
            _ if view.unmet_dependency(&replica.service).is_some() => false,
            _ if planted(Bug::RolloutAllAtOnce) || current.service.mode.job().is_some() => true,
            Slot::Number(slot) => self.is_open(view, &replica.service, slot, now),
            Slot::Node(_) | Slot::Run(..) => self.is_global_slot_open(view, replica, current.revision, now),
        }
    }

    /// Follows a rollout that starts new replicas first. Any node may have to start them, not only the owners.
    /// Forgets the progress of a removed service.
    pub(crate) fn watch(&mut self, view: &View, service: &ServiceKey, now: Instant) {
        if view.update_policy(service).order == UpdateOrder::StartFirst || !view.services().contains_key(service) {
            self.advance(view, service, now);
        }
    }
}
