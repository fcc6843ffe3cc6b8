//! The scheduler's state, and how changes reach it.
//!
//! A change only marks replicas. The decisions follow later, in bounded slices: `judge` for own allocations, `round`
//! for replicas without an owner.

use alloc::collections::BTreeSet;

use dunlin_gossip::contract::{MemberReason, MemberState};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, ReplicaKey, ServiceKey, Slot};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Kind, RecordId};

use super::backoff::Backoff;
use super::isolation::Isolation;
use super::schedule::Schedule;
use super::stand_in::StandIns;
use crate::allocation::{OwnAllocation, OwnAllocations, earliest};
use crate::nodes::drain::Draining;
use crate::rollout::{StopCause, Turns};
use crate::snapshot::Snapshot;
use crate::view::View;

/// The most marked replicas that one call examines.
const MARKED_SLICE: usize = 1_024;

/// Decides which replicas this node claims and which it gives up.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scheduler {
    pub(super) schedule: Schedule,
    /// Paces rollouts.
    pub(super) turns: Turns,
    /// Paces moves away from drained nodes.
    pub(super) draining: Draining,
    pub(super) stand_ins: StandIns,
    pub(super) isolation: Isolation,
    pub(super) backoff: Backoff,
}

impl Scheduler {
    pub(crate) const fn turns(&self) -> &Turns {
        &self.turns
    }

    pub(crate) const fn draining(&self) -> &Draining {
        &self.draining
    }

    /// How many replicas wait for an owner, as far as this node knows.
    pub(crate) fn waiting(&self) -> usize {
        self.schedule.waiting()
    }

    /// True if replicas have changed and were not examined yet.
    pub(crate) fn has_marked(&self) -> bool {
        self.schedule.has_dirty() || self.turns.has_opened()
    }

    /// True if it is time to plan a waiting replica.
    pub(crate) fn is_round_due(&self, now: Instant) -> bool {
        self.schedule.next_due().is_some_and(|at| at <= now)
    }

    /// When a timer expires. Waiting replicas count only while this node `may_claim` them.
    pub(crate) fn next_deadline(&self, may_claim: bool) -> Option<Instant> {
        let waiting = self.schedule.next_due().filter(|_| may_claim);
        [self.schedule.next_sweep(), self.turns.next_due(), self.draining.next()].into_iter().fold(waiting, earliest)
    }

    /// Until when this node suspects that it is isolated, and takes over no replica that had an owner.
    pub(crate) fn isolated_until(&self, cluster: Snapshot<'_>, now: Instant) -> Instant {
        self.isolation.hold_until(cluster.gossip.roster_size(), cluster.gossip.last_heard(), now)
    }

    /// Marks a replica about which something changed.
    pub(crate) fn mark(&mut self, replica: ReplicaKey) {
        self.schedule.mark(replica);
    }

    /// Marks the slots of a service up to `count`, this node's slot, and the open runs.
    pub(crate) fn mark_slots(&mut self, cluster: Snapshot<'_>, service: &ServiceKey, count: u32) {
        self.schedule.mark_all(service, count, cluster.me);
        cluster.view.open_runs(service).for_each(|slot| self.mark(ReplicaKey { service: service.clone(), slot }));
    }

    /// Marks every wanted slot of a service.
    pub(crate) fn mark_service(&mut self, cluster: Snapshot<'_>, service: &ServiceKey) {
        let count = cluster.view.services().get(service).and_then(|current| current.service.mode.count());
        self.mark_slots(cluster, service, count.unwrap_or(0));
    }

    /// Marks the selected replicas among those that this node has claimed, or whose stopped container it has.
    pub(crate) fn mark_own(&mut self, owned: &OwnAllocations, is_selected: impl Fn(&ReplicaKey) -> bool) {
        let own = owned.values().map(|own| &own.record.replica).chain(owned.list_stopped());
        own.filter(|replica| is_selected(replica)).for_each(|replica| self.mark(replica.clone()));
    }

    /// Marks the services that talk to this one through their host: the node of their group may have changed.
    pub(crate) fn mark_group(&mut self, view: &View, service: &ServiceKey) {
        if view.is_together(service) {
            for member in view.together_in(&service.stack) {
                self.mark(ReplicaKey { service: member.clone(), slot: Slot::Number(1) });
            }
        }
    }

    /// Marks every replica that this node has claimed.
    pub(crate) fn mark_all_own(&mut self, owned: &OwnAllocations) {
        self.mark_own(owned, |_| true);
    }

    /// Marks every replica that this node has claimed, and its slots of global services.
    pub(crate) fn mark_own_slots(&mut self, cluster: Snapshot<'_>) {
        for (service, _) in cluster.view.services().iter().filter(|(_, current)| current.service.mode.is_global()) {
            self.mark(ReplicaKey { service: service.clone(), slot: Slot::Node(cluster.me) });
        }
        self.mark_all_own(cluster.owned);
    }

    /// Marks the own allocations of a service that run an old revision: their turn may have come.
    pub(crate) fn mark_outdated(&mut self, cluster: Snapshot<'_>, service: &ServiceKey) {
        let Some(current) = cluster.view.services().get(service) else { return };
        // Revisions are compared first: nearly all are current, and names cost more to compare.
        let others = cluster.owned.values().filter(|own| own.record.revision != current.revision);
        let old = others.map(|own| &own.record.replica).filter(|replica| replica.service == *service);
        old.for_each(|replica| self.mark(replica.clone()));
    }

    /// Marks the own allocations that have to stop because a job has been claimed.
    pub(crate) fn mark_dependents_of_job(&mut self, cluster: Snapshot<'_>, job: &ServiceKey) {
        if cluster.view.services().get(job).is_some_and(|current| current.service.mode.job().is_some()) {
            self.mark_all_outdated(cluster, |service| cluster.view.is_stopped_for_migration(service));
        }
    }

    /// Marks the own allocations that run an old revision of any selected service.
    pub(crate) fn mark_all_outdated(&mut self, cluster: Snapshot<'_>, is_selected: impl Fn(&ServiceKey) -> bool) {
        let is_old = |own: &&OwnAllocation| {
            let service = &own.record.replica.service;
            is_selected(service)
                && cluster.view.services().get(service).is_some_and(|current| current.revision != own.record.revision)
        };
        cluster.owned.values().filter(is_old).for_each(|own| self.mark(own.record.replica.clone()));
    }

    /// Marks the replicas of a service whose turn has come to leave a drained node.
    pub(crate) fn mark_draining(&mut self, view: &View, service: &ServiceKey, now: Instant) {
        for slot in self.draining.next_to_move(view, service, now) {
            let replica = ReplicaKey { service: service.clone(), slot };
            // A replica that waits already has its own timer.
            if self.schedule.since(&replica).is_none() {
                self.mark(replica);
            }
        }
    }

    /// Marks own replicas that are not wanted. They keep running while this node has only part of a deploy, and the
    /// deploy's last record may cause no other change that would mark them.
    pub(crate) fn mark_unwanted(&mut self, cluster: Snapshot<'_>, changed: &RecordId) {
        if matches!(changed.kind, Kind::STACK | Kind::SERVICE | Kind::ROLLOUT) {
            self.mark_own(cluster.owned, |replica| cluster.view.wanted(replica).is_none());
        }
    }

    /// Plans a waiting replica again at once.
    pub(crate) fn retry(&mut self, replica: &ReplicaKey, now: Instant) {
        self.schedule.reschedule(replica, Some(now));
    }

    /// Plans all waiting replicas again soon, because the cluster has changed.
    pub(crate) fn sweep(&mut self, now: Instant) {
        self.schedule.sweep(now);
    }

    /// Plans all waiting replicas again once the claims from the last plan have had time to arrive.
    pub(crate) fn sweep_after_claims(&mut self, now: Instant) {
        self.schedule.sweep_after_claims(now);
    }

    /// Records that adoption is complete, so the view includes this node's own allocations.
    pub(crate) const fn on_adopted(&mut self) {
        self.draining.start_tracking();
    }

    /// Plans again if an allocation began or ended, and the affinities of a waiting replica refer to its service.
    pub(crate) fn on_allocation(
        &mut self,
        view: &View,
        before: Option<&Allocation>,
        after: Option<&Allocation>,
        now: Instant,
    ) {
        let is_live = |alloc: Option<&Allocation>| alloc.is_some_and(|alloc| alloc.phase.is_live());
        let service = after.or(before).map(|alloc| &alloc.replica.service);
        if is_live(before) != is_live(after)
            && self.waiting() > 0
            && service.is_some_and(|key| view.affects_placement(key))
        {
            self.sweep_after_claims(now);
        }
    }

    /// Records that another node has made a claim.
    pub(crate) fn on_rival(&mut self, claim: &Allocation, now: Instant) {
        self.backoff.on_rival(&claim.replica, claim.epoch, now);
    }

    /// Records a member's new state. If this node begins to suspect isolation, returns how long it delays takeovers.
    pub(crate) fn on_member(
        &mut self,
        cluster: Snapshot<'_>,
        node: NodeId,
        state: MemberState,
        reason: MemberReason,
        now: Instant,
    ) -> Option<Duration> {
        self.isolation.on_member(cluster.gossip, node, state, reason, now)
    }

    /// Follows the progress of a rollout in which nodes other than the owners may have to act.
    pub(crate) fn watch_rollout(&mut self, view: &View, service: &ServiceKey, now: Instant) {
        self.turns.watch(view, service, now);
    }

    /// True while slots of a service wait for the record of their previous revision.
    pub(crate) fn is_revision_awaited(&self, service: &ServiceKey) -> bool {
        self.turns.is_revision_awaited(service)
    }

    /// True if an own ready replica must keep running for now, because too many other slots are not ready.
    pub(crate) fn delays_stop(&mut self, view: &View, replica: &ReplicaKey, cause: StopCause, now: Instant) -> bool {
        self.turns.holds(view, replica, cause, |other| self.schedule.is_unplaceable(other, true, now), now)
    }

    /// The slot for which the stop of a ready replica would wait, for people. Queries have no clock, so timeouts do not
    /// count.
    pub(crate) fn find_awaited(&self, view: &View, replica: &ReplicaKey, cause: StopCause) -> Option<ReplicaKey> {
        self.turns.find_awaited(view, replica, cause, |other| self.is_unplaceable(other, Instant::ZERO), Instant::ZERO)
    }

    /// True if the last plan found no node for a replica without an owner, or if it has waited too long for one.
    pub(crate) fn is_unplaceable(&self, replica: &ReplicaKey, now: Instant) -> bool {
        self.schedule.is_unplaceable(replica, false, now)
    }

    /// Handles the timers of the sweep and of drains. True if the deadline of this node's drain has
    /// just passed.
    pub(crate) fn run_timers(&mut self, cluster: Snapshot<'_>, now: Instant, wall: Wall) -> bool {
        self.schedule.run_sweep(now);
        for service in self.draining.take_expired_delays(now) {
            self.mark_draining(cluster.view, &service, now);
        }
        let has_changed = self.draining.follow_deadline(cluster.view.orders_of(cluster.me), now, wall);
        if has_changed {
            self.mark_all_own(cluster.owned);
        }
        has_changed && self.draining.is_overdue()
    }

    /// Continues the rollouts whose pause between two slots, or whose wait for a record, is over. Marks the held
    /// replicas if their next check is due.
    pub(crate) fn advance_rollouts(&mut self, cluster: Snapshot<'_>, now: Instant) {
        for replica in self.turns.take_held(now) {
            self.mark(replica);
        }
        for service in self.turns.take_due(now) {
            self.turns.advance(cluster.view, &service, now);
            self.mark_outdated(cluster, &service);
            self.mark_draining(cluster.view, &service, now);
        }
        for service in self.turns.take_ended_waits(now) {
            self.mark_service(cluster, &service);
        }
    }

    /// Begins a pass over a slice of the marked replicas. The caller judges the own allocations of each replica, calls
    /// [`Self::check_owner`] for it, and finally calls [`Self::end_pass`].
    pub(crate) fn begin_pass(&mut self) -> BTreeSet<ReplicaKey> {
        self.turns.begin_pass();
        let mut marked = self.schedule.take_dirty(MARKED_SLICE);
        marked.extend(self.stand_ins.take_affected(&marked));
        marked
    }

    /// Marks the replicas whose turn in a rollout has come during the pass.
    pub(crate) fn end_pass(&mut self) {
        for replica in self.turns.take_opened() {
            self.mark(replica);
        }
    }
}
