//! From one revision of a service to the next: whose turn it is, what failed, and what people order about it.
//!
//! All of it is derived, from monotone evidence only, so that every node comes to the same and nobody leads: slots go in
//! their order, a slot's turn comes once those before it were *seen* ready at the new revision, and a failure is a fact
//! that no later success takes back. So a rollout goes on through the death of any node, the one that took the deploy included.
//!
//! - `turns`: what this node has seen of each service, and which slots may change by that.
//! - `failure`: when an own replica has failed its new revision.
//! - `order`: what a deploy writes about rollouts, and pause, resume, promote and undo.
//! - `anew`: what makes replicas begin anew though nothing has changed.

mod anew;
pub(crate) mod dependency;
mod failure;
mod order;
mod turns;
pub(crate) mod wave;

use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::model::{RefusalReason, ReplicaKey, ServiceKey, Slot, UpdateOrder};
use dunlin_gossip::time::Instant;

pub(crate) use anew::paused;
pub(crate) use order::halted_by;
pub(crate) use turns::Turns;

use crate::allocation::Own;
use crate::engine::Node;
use crate::view::{Custody, InForce, ServiceChange, is_lone};

impl Node {
    /// What a replica without an owner is to run: the revision in force, or, while its turn has not come, the one before. A
    /// replica that loses its node must not be the one that goes first.
    pub(crate) fn due_force(&mut self, replica: &ReplicaKey, now: Instant) -> Option<InForce> {
        let force = self.view.wanted(replica)?.clone();
        if self.view.awaited(&replica.service).is_some() {
            return self.view.meanwhile(replica);
        }
        if force.service.mode.job().is_some() {
            return self.open_force(replica, force);
        }
        let may_roll = matches!(replica.slot, Slot::Number(_)) && self.view.kept(&replica.service).next().is_some();
        if !may_roll || self.has_turn(replica, &force, now) {
            return Some(force);
        }
        Some(self.view.before_of(replica).unwrap_or(force))
    }

    /// True if a replica has nobody who takes care of it, or only nodes that shall be emptied, or may start anew beside the
    /// one that does.
    pub(crate) fn lacks_owner(&mut self, replica: &ReplicaKey, force: &InForce, now: Instant) -> bool {
        match self.view.custody(replica, force.revision) {
            Custody::Nobody => return true,
            // Work that ends by itself is not begun again elsewhere while it is done here.
            Custody::Leaving if force.service.mode.job().is_some() => return false,
            Custody::Leaving if self.may_set_out(replica, now) => {
                let is_current = self.view.of_replica(replica).any(|(_, _, alloc)| alloc.revision == force.revision);
                return is_current || self.has_turn(replica, force, now);
            }
            Custody::Leaving => return false,
            Custody::Taken => {}
        }
        // What replaced it may be a revision that is not understood here.
        (self.view.update_policy(&replica.service).order == UpdateOrder::StartFirst
            || self.is_left_to_others(replica, force, now))
            && self.view.is_superseded(replica, force.revision)
            && self.view.understands(&replica.service.stack)
            && self.has_turn(replica, force, now)
    }

    /// True if another node runs a replica on as it was, since it cannot have the image of its new revision: that one begins
    /// here beside it, unless one at most may run.
    fn is_left_to_others(&self, replica: &ReplicaKey, force: &InForce, now: Instant) -> bool {
        let is_stuck = self.view.refusals(replica).any(|(node, refusal)| {
            let mut claims = self.view.of_replica(replica);
            node != self.me
                && refusal.revision == force.revision
                && refusal.until > now
                && matches!(refusal.reason, RefusalReason::StartFailed(_))
                && claims.any(|(on, _, alloc)| on == node && alloc.phase.is_live())
        });
        is_stuck && matches!(replica.slot, Slot::Number(_)) && !is_lone(&replica.service.stack, &force.service.spec)
    }

    /// True if a replica may leave its old revision now.
    pub(crate) fn has_turn(&mut self, replica: &ReplicaKey, force: &InForce, now: Instant) -> bool {
        match replica.slot {
            _ if self.view.awaited(&replica.service).is_some() => false,
            _ if planted(Bug::RolloutAllAtOnce) || force.service.mode.job().is_some() => true,
            Slot::Number(slot) => self.schedule.turns.is_open(&self.view, &replica.service, slot, now),
            Slot::Node(_) | Slot::Run(..) => self.schedule.turns.is_open_here(&self.view, replica, force.revision, now),
        }
    }

    /// Something of a service changed for which every node may have to start replicas anew, not their owners alone.
    pub(crate) fn watch_rollout(&mut self, service: &ServiceKey, now: Instant) {
        if self.view.update_policy(service).order == UpdateOrder::StartFirst {
            self.schedule.turns.advance(&self.view, service, now);
        }
    }

    /// A rollout was ordered, halted, or let go on.
    pub(crate) fn on_rollout(&mut self, service: &ServiceKey, changes: &[ServiceChange], now: Instant) {
        changes.iter().for_each(|change| self.on_service(change, now));
        self.release_followers(None);
        self.watch_rollout(service, now);
        self.mark_own(|replica| replica.service == *service);
        // What a replica is to run while its service waits may be known only now.
        if self.view.is_unbegun(service) {
            self.look_at_slots(service);
        }
        // What a drained node has at an older revision leaves when its turn comes.
        self.mark_leaving(service, now);
        // Labels of an older revision came later than what runs at it.
        if self.view.kept(service).any(|(_, kept)| !kept.service.spec.labels.is_empty()) {
            self.names.service(service);
        }
    }

    /// Own allocations of an older revision may have their turn, now that something of their service changed.
    pub(crate) fn mark_turns(&mut self, service: &ServiceKey) {
        let Self { owned, view, schedule, .. } = self;
        let Some(force) = view.services().get(service) else { return };
        // Nearly all are at the revision in force: names are compared for the others alone.
        let others = owned.map.values().filter(|own| own.record.revision != force.revision);
        let old = others.map(|own| &own.record.replica).filter(|replica| replica.service == *service);
        old.for_each(|replica| schedule.mark(replica.clone()));
    }

    /// The same for several services, whose replicas are looked at once.
    pub(crate) fn mark_turns_of(&mut self, is_meant: impl Fn(&ServiceKey) -> bool) {
        let Self { owned, view, schedule, .. } = self;
        let is_old = |own: &&Own| {
            let service = &own.record.replica.service;
            is_meant(service) && view.services().get(service).is_some_and(|force| force.revision != own.record.revision)
        };
        owned.map.values().filter(is_old).for_each(|own| schedule.mark(own.record.replica.clone()));
    }

    /// Rollouts under way when this node began.
    pub(crate) fn resume_rollouts(&mut self, now: Instant) {
        let services: Vec<ServiceKey> = self.view.services().keys().cloned().collect();
        services.iter().for_each(|service| self.watch_rollout(service, now));
    }

    /// Rollouts whose pause between two slots is over.
    pub(crate) fn rollout_timers(&mut self, now: Instant) {
        for service in self.schedule.turns.take_due(now) {
            self.schedule.turns.advance(&self.view, &service, now);
            self.mark_turns(&service);
            self.mark_leaving(&service, now);
        }
    }
}
