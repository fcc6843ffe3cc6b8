//! Publishes this node's allocations and refusals, in one batch per call.
//!
//! The local view changes at once. The record is published in the same call if other nodes must act on it, and within a
//! second if it is only informational.

use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::model::{AllocId, PortHolder, Refusal, RefusalReason, ReplicaKey, RevisionId, Slot};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Kind, RecordId, codec};

use crate::allocation::publish::revision_fault;
use crate::allocation::{Durability, LAZY_DELAY, earliest};
use crate::contract::{AllocationEvent, ClaimEvent, Outputs, RefusalEvent};
use crate::engine::Node;
use crate::snapshot::snapshot;
use crate::view::RefusalView;
use crate::view::refusal::{REFUSAL_FIRST, REFUSAL_LAST, refusal_backoff};

/// The longest time that the deletion of an own record takes to reach the disk.
const OWN_CHECK_DELAY: Duration = Duration::from_secs(5);

impl Node {
    /// Propagates a change of an own allocation to the view and DNS, and to its record: at once if `urgent`, or else
    /// soon.
    pub(crate) fn on_own_changed(&mut self, id: AllocId, now: Instant, urgent: bool) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let view = Arc::new(own.record.clone());
        let replica = view.replica.clone();
        own.publish = earliest(own.publish, Some(now + LAZY_DELAY));
        self.journal.touch_allocation(self.me, id);
        let before = self.view.set_allocation(self.me, id, Some(view));
        let after = self.view.allocation(self.me, id);
        self.names.on_allocation(self.me, before.as_deref(), after);
        let phase = after.map(|a| a.phase);
        if let Some(phase) = phase.filter(|_| before.as_ref().map(|b| b.phase) != phase) {
            self.log.replica(self.me, &replica, AllocationEvent::PhaseChanged { phase });
        }
        self.scheduler.mark(replica.clone());
        self.scheduler.mark_outdated(snapshot!(self), &replica.service);
        self.scheduler.mark_draining(&self.view, &replica.service, now);
        self.release_dependents(Some(&replica.service));
        if urgent {
            self.stage_own(id);
        }
    }

    /// Puts an own allocation's record into the next batch.
    pub(crate) fn stage_own(&mut self, id: AllocId) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        own.publish = None;
        self.owned.staged.insert(RecordId::allocation(self.me, id), Some(codec::encode(&own.record)));
    }

    /// Publishes the batch that this call has staged.
    pub(crate) fn flush_staged(&mut self, now: Instant, wall: Wall) {
        if self.owned.staged.is_empty() || !self.startup.is_adopted() || self.failed || self.left {
            return;
        }
        self.owned.staged.keys().for_each(|id| self.journal.touch_record(id));
        let batch = core::mem::take(&mut self.owned.staged).into_iter().collect();
        let seq = self.gossip.publish(now, wall, batch, &mut self.gossip_out);
        self.majority.record_publish(seq);
        for own in self.owned.map.values_mut().filter(|own| own.durability == Durability::Staged) {
            own.durability = Durability::Requested(seq);
        }
    }

    /// Refuses an allocation: this node is not a candidate for its replica for a while.
    pub(super) fn refuse(&mut self, id: AllocId, reason: RefusalReason, now: Instant, wall: Wall) {
        let Some(own) = self.owned.map.get(&id) else { return };
        // The header keeps replicas off a faulty host, and the failure does not blame the revision.
        if let Some(fault) = self.fault_of_own(id) {
            return self.log.replica(self.me, &own.record.replica, ClaimEvent::GivenUp { detail: fault.to_string() });
        }
        let replica = own.record.replica.clone();
        let revision = own.record.revision;
        let why = revision_fault(&reason);
        self.refuse_revision(replica, revision, reason, None, now, wall);
        if let Some(why) = why {
            self.count_rollout_failure(id, &why, now, wall);
        }
    }

    /// Refuses an allocation whose fixed port is taken. The refusal does not blame the revision.
    pub(super) fn refuse_port(&mut self, id: AllocId, port: u16, holder: Option<PortHolder>, now: Instant, wall: Wall) {
        let Some(own) = self.owned.map.get(&id) else { return };
        let replica = own.record.replica.clone();
        let revision = own.record.revision;
        self.refuse_revision(replica, revision, RefusalReason::PortTaken(port), holder, now, wall);
    }

    /// Refuses a revision of a replica, claimed here or not, and returns for how long.
    pub(super) fn refuse_revision(
        &mut self,
        replica: ReplicaKey,
        revision: RevisionId,
        reason: RefusalReason,
        holder: Option<PortHolder>,
        now: Instant,
        wall: Wall,
    ) -> Duration {
        // A failed start counts towards the backoff of every replica of the service.
        let counts = |other: &ReplicaKey, refusal: &Refusal| {
            let is_start = |reason: &RefusalReason| matches!(reason, RefusalReason::StartFailed(_));
            refusal.revision == revision && (*other == replica || (is_start(&reason) && is_start(&refusal.reason)))
        };
        let first = ReplicaKey { service: replica.service.clone(), slot: Slot::Number(0) };
        let of_service = self.owned.refusals.range(first..).take_while(|(other, _)| other.service == replica.service);
        let before = of_service.filter(|(other, refusal)| counts(other, refusal)).map(|(_, refusal)| refusal);
        // Starts that were attempted together count as one failure.
        let count = before.map(|r| r.count.saturating_add(u32::from(r.until <= wall))).max().unwrap_or(1);
        let rest = refusal_backoff(count);
        let view = RefusalView { revision, reason: reason.clone(), holder: holder.clone(), until: now + rest };
        let event = RefusalEvent::Refused { reason: reason.clone(), holder: holder.clone(), backoff: rest };
        self.log.replica(self.me, &replica, event);
        self.view.set_refusal(self.me, &replica, Some(view));
        let until = wall.plus(rest);
        let refusal = Refusal { replica: replica.clone(), revision, reason, count, until, holder };
        self.owned.staged.insert(RecordId::refusal(self.me, &replica), Some(codec::encode(&refusal)));
        self.owned.refusals.insert(replica, refusal);
        rest
    }

    /// Stops an allocation in favour of a replica with a higher priority. Publishes a refusal that explains why the
    /// preempted replica waits.
    pub(crate) fn preempt_allocation(
        &mut self,
        id: AllocId,
        by: &ReplicaKey,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) {
        let Some(own) = self.owned.map.get(&id) else { return };
        let replica = own.record.replica.clone();
        let revision = own.record.revision;
        let reason = RefusalReason::Preempted(by.clone());
        let until = now + REFUSAL_FIRST;
        self.view.set_refusal(
            self.me,
            &replica,
            Some(RefusalView { revision, reason: reason.clone(), holder: None, until }),
        );
        let until = wall.plus(REFUSAL_FIRST);
        let refusal = Refusal { replica: replica.clone(), revision, reason, count: 1, until, holder: None };
        self.owned.staged.insert(RecordId::refusal(self.me, &replica), Some(codec::encode(&refusal)));
        self.owned.refusals.insert(replica, refusal);
        self.stop(id, &alloc::format!("pre-empted by {by}"), now, out);
    }

    /// Restores a refusal of the previous boot until it expires. An agent restart is no reason to retry a failure.
    pub(crate) fn restore_refusal(&mut self, refusal: Refusal, now: Instant, wall: Wall) {
        let replica = refusal.replica.clone();
        let rest = Duration::from_millis(refusal.until.0.saturating_sub(wall.0));
        if rest == Duration::ZERO || !self.may_be_placed(&replica, refusal.revision) {
            self.view.set_refusal(self.me, &replica, None);
            return;
        }
        let until = now + rest.min(refusal_backoff(refusal.count));
        let view = RefusalView::new(refusal.clone(), until);
        self.view.set_refusal(self.me, &replica, Some(view));
        self.owned.staged.insert(RecordId::refusal(self.me, &replica), Some(codec::encode(&refusal)));
        self.owned.refusals.insert(replica, refusal);
    }

    /// Deletes the refusals that expired long ago, or whose revision would no longer be placed.
    pub(super) fn expire_refusals(&mut self, now: Instant) {
        if self.owned.refusals.is_empty() {
            return;
        }
        let over = |(replica, refusal): &(&ReplicaKey, &Refusal)| {
            let mine = self.view.refusals(replica).find(|(node, _)| *node == self.me);
            let is_old = mine.is_none_or(|(_, view)| view.until + REFUSAL_LAST <= now);
            // Without the refusal, a group would stop its working members to try this node again.
            (is_old && !self.view.is_group_split(&replica.service)) || !self.may_be_placed(replica, refusal.revision)
        };
        let gone = self.owned.refusals.iter().filter(over).map(|(replica, _)| replica.clone()).collect();
        self.lift(gone);
    }

    /// Lifts the failed-start refusals of a service's revision, because one of its replicas has started here.
    pub(super) fn lift_refusals_after_start(&mut self, id: AllocId, now: Instant) {
        let Some(own) = self.owned.map.get(&id).filter(|_| !self.owned.refusals.is_empty()) else { return };
        let service = own.record.replica.service.clone();
        let revision = own.record.revision;
        self.lift_failed_starts(now, |replica, refusal| refusal.revision == revision && replica.service == service);
    }

    /// Lifts the failed-start refusals that `is_meant` selects.
    pub(crate) fn lift_failed_starts(&mut self, now: Instant, is_meant: impl Fn(&ReplicaKey, &Refusal) -> bool) {
        let is_over = |(replica, refusal): &(&ReplicaKey, &Refusal)| {
            matches!(refusal.reason, RefusalReason::StartFailed(_)) && is_meant(replica, refusal)
        };
        let gone: Vec<ReplicaKey> =
            self.owned.refusals.iter().filter(is_over).map(|(replica, _)| replica.clone()).collect();
        if !gone.is_empty() {
            self.lift(gone);
            self.scheduler.sweep(now);
        }
    }

    /// Lifts the refusals that a fault of the host may have caused before it was found.
    pub(crate) fn lift_refusals_for_host(&mut self) {
        let refusals =
            self.owned.refusals.iter().filter(|(_, refusal)| {
                matches!(refusal.reason, RefusalReason::NoDriver | RefusalReason::StartFailed(_))
            });
        self.lift(refusals.map(|(replica, _)| replica.clone()).collect());
    }

    fn lift(&mut self, refusals: Vec<ReplicaKey>) {
        for replica in refusals {
            self.owned.refusals.remove(&replica);
            self.view.set_refusal(self.me, &replica, None);
            self.owned.staged.insert(RecordId::refusal(self.me, &replica), None);
        }
    }

    /// Schedules a check after an own record changed in the state. A peer that missed the record's deletion may have
    /// sent the record back.
    pub(crate) fn schedule_own_record_check(&mut self, now: Instant) {
        self.own_check_at = self.own_check_at.or(Some(now + OWN_CHECK_DELAY));
    }

    /// Deletes this node's records of allocations that no longer exist. Such a record can return once its tombstone is
    /// gone.
    pub(crate) fn delete_resurrected_records(&mut self, now: Instant) {
        if self.own_check_at.is_none_or(|at| at > now) || !self.startup.is_adopted() {
            return;
        }
        self.own_check_at = None;
        let own = self.gossip.state().of_writer(self.me, Kind::ALLOCATION);
        let is_kept = planted(Bug::ClaimLeftBehind);
        let is_over =
            |id: &&RecordId| !is_kept && id.alloc_id().is_some_and(|alloc| !self.owned.map.contains_key(&alloc));
        let over: Vec<RecordId> = own.map(|(id, _)| id).filter(is_over).cloned().collect();
        self.owned.staged.extend(over.into_iter().map(|id| (id, None)));
    }

    /// True if an unowned replica may be placed at this revision: the one in force, or the previous one until the
    /// replica's turn in a rollout has come.
    fn may_be_placed(&self, replica: &ReplicaKey, revision: RevisionId) -> bool {
        let is_before = || self.view.previous_version(replica).is_some_and(|before| before.revision == revision);
        self.view.wanted(replica).is_some_and(|current| current.revision == revision || is_before())
    }
}
