//! This node's refusals: records that keep a replica away from it for a while, and tell the other nodes why.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{
    AllocId, Phase, PortHolder, Refusal, RefusalReason, ReplicaKey, RevisionId, ServiceKey, Slot,
};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};

use super::{Call, Effect, FailedRun, OwnAllocation, OwnAllocations};
use crate::contract::{ClaimEvent, RefusalEvent};
use crate::view::refusal::{REFUSAL_FIRST, REFUSAL_LAST, refusal_backoff};
use crate::view::{RefusalView, View};

/// The text of a refusal that blames the revision. None if the node merely lacks room, a port or a driver.
pub(super) fn revision_fault(reason: &RefusalReason) -> Option<String> {
    let is_full = matches!(reason, RefusalReason::NoRoom | RefusalReason::PortTaken(_) | RefusalReason::NoDriver);
    (!is_full).then(|| reason.to_string())
}

/// True if an unowned replica may be placed at this revision: the one in force, or the previous one until the replica's
/// turn in a rollout has come.
fn may_be_placed(view: &View, replica: &ReplicaKey, revision: RevisionId) -> bool {
    let is_before = || view.previous_version(replica).is_some_and(|before| before.revision == revision);
    view.wanted(replica).is_some_and(|current| current.revision == revision || is_before())
}

impl OwnAllocations {
    pub(crate) fn refusals(&self) -> impl Iterator<Item = (&ReplicaKey, &Refusal)> {
        self.refusals.iter()
    }

    /// True while one replica retries a revision that failed to start here. The service's other replicas wait for the
    /// result.
    pub(crate) fn is_retrying_start(&self, service: &ServiceKey, revision: RevisionId) -> bool {
        let first = ReplicaKey { service: service.clone(), slot: Slot::Number(0) };
        let mut refusals = self.refusals.range(first..).take_while(|(replica, _)| replica.service == *service);
        let is_start = |refusal: &Refusal| matches!(refusal.reason, RefusalReason::StartFailed(_));
        let tries = |own: &OwnAllocation| {
            let is_begun = matches!(own.record.phase, Phase::Pending | Phase::Starting);
            is_begun && own.record.revision == revision && own.record.replica.service == *service
        };
        refusals.any(|(_, refusal)| refusal.revision == revision && is_start(refusal)) && self.map.values().any(tries)
    }

    /// Reports a crash, failed check or failed start to the rollout, unless a fault of the host may have caused it.
    pub(super) fn count_failure(&self, call: &mut Call<'_>, id: AllocId, why: &str, at: Wall) {
        let Some(own) = self.map.get(&id).filter(|own| own.host_fault(&call.config.header).is_none()) else { return };
        call.effects.push(Effect::Failed(Box::new(FailedRun {
            replica: own.record.replica.clone(),
            revision: own.record.revision,
            ready_at: own.ready_at,
            was_ready: own.was_ready,
            awaits_image_check: own.record.awaits_image_check,
            why: why.into(),
            at,
        })));
    }

    /// Refuses an allocation: this node is not a candidate for its replica for a while.
    pub(super) fn refuse(&mut self, call: &mut Call<'_>, id: AllocId, reason: RefusalReason, wall: Wall) {
        let Some(own) = self.map.get(&id) else { return };
        // The header keeps replicas off a faulty host, and the failure does not blame the revision.
        if let Some(fault) = own.host_fault(&call.config.header) {
            return call.report(&own.record.replica, ClaimEvent::GivenUp { detail: fault.to_string() });
        }
        let replica = own.record.replica.clone();
        let revision = own.record.revision;
        let why = revision_fault(&reason);
        self.refuse_revision(call, replica, revision, reason, None, wall);
        if let Some(why) = why {
            self.count_failure(call, id, &why, wall);
        }
    }

    /// Refuses an allocation whose fixed port is taken. The refusal does not blame the revision.
    pub(super) fn refuse_port(
        &mut self,
        call: &mut Call<'_>,
        id: AllocId,
        port: u16,
        holder: Option<PortHolder>,
        wall: Wall,
    ) {
        let Some(own) = self.map.get(&id) else { return };
        let replica = own.record.replica.clone();
        let revision = own.record.revision;
        self.refuse_revision(call, replica, revision, RefusalReason::PortTaken(port), holder, wall);
    }

    /// Refuses a revision of a replica, claimed here or not, and returns for how long.
    pub(super) fn refuse_revision(
        &mut self,
        call: &mut Call<'_>,
        replica: ReplicaKey,
        revision: RevisionId,
        reason: RefusalReason,
        holder: Option<PortHolder>,
        wall: Wall,
    ) -> Duration {
        // A failed start counts towards the backoff of every replica of the service.
        let counts = |other: &ReplicaKey, refusal: &Refusal| {
            let is_start = |reason: &RefusalReason| matches!(reason, RefusalReason::StartFailed(_));
            refusal.revision == revision && (*other == replica || (is_start(&reason) && is_start(&refusal.reason)))
        };
        let first = ReplicaKey { service: replica.service.clone(), slot: Slot::Number(0) };
        let of_service = self.refusals.range(first..).take_while(|(other, _)| other.service == replica.service);
        let before = of_service.filter(|(other, refusal)| counts(other, refusal)).map(|(_, refusal)| refusal);
        // Starts that were attempted together count as one failure.
        let count = before.map(|r| r.count.saturating_add(u32::from(r.until <= wall))).max().unwrap_or(1);
        let rest = refusal_backoff(count);
        let event = RefusalEvent::Refused { reason: reason.clone(), holder: holder.clone(), backoff: rest };
        call.report(&replica, event);
        let refusal = Refusal { replica, revision, reason, count, until: wall.plus(rest), holder };
        self.set_refusal(call, refusal, call.now + rest);
        rest
    }

    /// Stops an allocation in favour of a replica with a higher priority. Publishes a refusal that explains why the
    /// preempted replica waits.
    pub(crate) fn preempt(&mut self, call: &mut Call<'_>, id: AllocId, by: &ReplicaKey, wall: Wall) {
        let Some(own) = self.map.get(&id) else { return };
        let replica = own.record.replica.clone();
        let revision = own.record.revision;
        let reason = RefusalReason::Preempted(by.clone());
        let refusal = Refusal { replica, revision, reason, count: 1, until: wall.plus(REFUSAL_FIRST), holder: None };
        self.set_refusal(call, refusal, call.now + REFUSAL_FIRST);
        self.give_up(call, id, &format!("pre-empted by {by}"));
    }

    /// Restores a refusal of the previous boot until it expires. An agent restart is no reason to retry a failure.
    pub(crate) fn restore_refusal(&mut self, call: &mut Call<'_>, refusal: Refusal, wall: Wall) {
        let replica = refusal.replica.clone();
        let rest = Duration::from_millis(refusal.until.0.saturating_sub(wall.0));
        if rest == Duration::ZERO || !may_be_placed(call.view, &replica, refusal.revision) {
            return call.effects.push(Effect::Refusal(replica, None));
        }
        let until = call.now + rest.min(refusal_backoff(refusal.count));
        self.set_refusal(call, refusal, until);
    }

    /// Deletes the refusals that expired long ago, or whose revision would no longer be placed.
    pub(crate) fn expire_refusals(&mut self, call: &mut Call<'_>) {
        if self.refusals.is_empty() {
            return;
        }
        let over = |(replica, refusal): &(&ReplicaKey, &Refusal)| {
            let mine = call.view.refusals(replica).find(|(node, _)| *node == call.config.me);
            let is_old = mine.is_none_or(|(_, view)| view.until + REFUSAL_LAST <= call.now);
            // Without the refusal, a group would stop its working members to try this node again.
            (is_old && !call.view.is_group_split(&replica.service))
                || !may_be_placed(call.view, replica, refusal.revision)
        };
        let gone = self.refusals.iter().filter(over).map(|(replica, _)| replica.clone()).collect();
        self.lift(call, gone);
    }

    /// Lifts the failed-start refusals of a service's revision, because one of its replicas has started here.
    pub(super) fn lift_refusals_after_start(&mut self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.get(&id).filter(|_| !self.refusals.is_empty()) else { return };
        let service = own.record.replica.service.clone();
        let revision = own.record.revision;
        self.lift_failed_starts(call, |replica, refusal| refusal.revision == revision && replica.service == service);
    }

    /// Lifts the failed-start refusals that `is_meant` selects.
    pub(crate) fn lift_failed_starts(&mut self, call: &mut Call<'_>, is_meant: impl Fn(&ReplicaKey, &Refusal) -> bool) {
        let is_over = |(replica, refusal): &(&ReplicaKey, &Refusal)| {
            matches!(refusal.reason, RefusalReason::StartFailed(_)) && is_meant(replica, refusal)
        };
        let gone: Vec<ReplicaKey> = self.refusals.iter().filter(is_over).map(|(replica, _)| replica.clone()).collect();
        if !gone.is_empty() {
            self.lift(call, gone);
            call.effects.push(Effect::Sweep);
        }
    }

    /// Lifts the refusals that a fault of the host may have caused before it was found.
    pub(crate) fn lift_refusals_for_host(&mut self, call: &mut Call<'_>) {
        let refusals = self
            .refusals
            .iter()
            .filter(|(_, refusal)| matches!(refusal.reason, RefusalReason::NoDriver | RefusalReason::StartFailed(_)));
        self.lift(call, refusals.map(|(replica, _)| replica.clone()).collect());
    }

    /// Publishes a refusal. This node's own scheduler heeds it until `until`.
    fn set_refusal(&mut self, call: &mut Call<'_>, refusal: Refusal, until: Instant) {
        let replica = refusal.replica.clone();
        self.stage(RecordId::refusal(call.config.me, &replica), Some(codec::encode(&refusal)));
        call.effects.push(Effect::Refusal(replica.clone(), Some(RefusalView::new(refusal.clone(), until))));
        self.refusals.insert(replica, refusal);
    }

    fn lift(&mut self, call: &mut Call<'_>, refusals: Vec<ReplicaKey>) {
        for replica in refusals {
            self.refusals.remove(&replica);
            self.stage(RecordId::refusal(call.config.me, &replica), None);
            call.effects.push(Effect::Refusal(replica, None));
        }
    }
}
