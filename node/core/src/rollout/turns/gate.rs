//! Answers the scheduler's questions about rollouts: which revision a replica is due to run, and whether its turn has
//! come.

use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{ReplicaKey, ServiceKey, Slot, UpdateOrder};
use dunlin_gossip::time::{Duration, Instant};

use super::{Turns, awaits_canaries};
use crate::view::{InForce, View};

/// How long slots wait for the record of their previous revision. A sync (5 s) brings it if any peer has it.
const REVISION_TIMEOUT: Duration = Duration::from_secs(10);

/// The wait of one attempt's slots for the record of their previous revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct RevisionWait {
    attempt: Hlc,
    /// None once the wait is over.
    pub(super) until: Option<Instant>,
}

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
        // Its migration may have converted the data, so the previous revision must not return.
        if current.service.spec.stops_for_jobs && !view.has_old_replica(&replica.service) {
            return Some(current);
        }
        if self.awaits_previous_revision(view, replica, &current, now) {
            return None;
        }
        let may_roll = matches!(replica.slot, Slot::Number(_)) && view.kept(&replica.service).next().is_some();
        if !may_roll || self.has_turn(view, replica, &current, now) {
            return Some(current);
        }
        Some(view.previous_version(replica).unwrap_or(current))
    }

    /// True while a slot behind canaries waits for the revision that it should run, because the records of a deploy
    /// may arrive separately. The wait has an end, because that record may never come.
    fn awaits_previous_revision(&mut self, view: &View, replica: &ReplicaKey, current: &InForce, now: Instant) -> bool {
        let service = &replica.service;
        let Some((_, order)) = view.rollout(service) else { return false };
        let is_over = |wait: &RevisionWait| wait.attempt == order.attempt && wait.until.is_none();
        let is_missing = order.of == current.revision
            && !self.revision_waits.get(service).is_some_and(is_over)
            && order.from.is_some_and(|from| view.at_revision(service, from).is_none())
            && awaits_canaries(view, service, order);
        if !is_missing || self.has_turn(view, replica, current, now) {
            return false;
        }

        let begun = RevisionWait { attempt: order.attempt, until: Some(now + REVISION_TIMEOUT) };
        let wait = self.revision_waits.entry(service.clone()).or_insert(begun);
        if wait.attempt != order.attempt {
            *wait = begun;
        }
        true
    }

    /// True while slots of a service wait for their previous revision.
    pub(crate) fn is_revision_awaited(&self, service: &ServiceKey) -> bool {
        self.revision_waits.get(service).is_some_and(|wait| wait.until.is_some())
    }

    /// Takes the services whose slots no longer wait for their previous revision.
    pub(crate) fn take_ended_waits(&mut self, now: Instant) -> Vec<ServiceKey> {
        let mut ended = Vec::new();
        for (service, wait) in &mut self.revision_waits {
            if wait.until.take_if(|until| *until <= now).is_some() {
                ended.push(service.clone());
            }
        }
        ended
    }

    /// True if a replica may leave its old revision now.
    pub(crate) fn has_turn(&mut self, view: &View, replica: &ReplicaKey, current: &InForce, now: Instant) -> bool {
        if view.unmet_dependency(&replica.service).is_some() {
            return false;
        }
        let is_open = match replica.slot {
            _ if planted(Bug::RolloutAllAtOnce) || current.service.mode.job().is_some() => true,
            Slot::Number(slot) => self.is_open(view, &replica.service, slot, now),
            Slot::Node(_) | Slot::Run(..) => self.is_global_slot_open(view, replica, current.revision, now),
        };
        is_open || self.has_early_turn(view, replica, now)
    }

    /// Follows a rollout that starts new replicas first. Any node may have to start them, not only the owners.
    /// Forgets the progress of a removed service.
    pub(crate) fn watch(&mut self, view: &View, service: &ServiceKey, now: Instant) {
        if view.update_policy(service).order == UpdateOrder::StartFirst || !view.services().contains_key(service) {
            self.advance(view, service, now);
        }
    }
}
