//! When an own replica has failed its new revision: the owner says so, once, as a fact for everybody.
//!
//! Only a rollout whose author asked for consequences has failures. What fails later than the monitored time is an ordinary
//! end, also if another agent or another node has the replica since, and what never ran for want of room has not failed. Nor
//! has what came after all others had gone over: a rollout that is done stays done. A canary that its health promotes is
//! monitored for as long as others wait for it: once one has followed it has passed, and its ends are ordinary ones.

use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, Failure, FailureAction, RefusalReason, ReplicaKey, RevisionId, Slot};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Record, RecordId, codec};

use super::turns;
use crate::contract::RefusalEvent;
use crate::engine::Node;

/// Only the agent that saw a replica become ready knows since when it has been. To any other it has passed once the
/// rollout is older than the monitored time by this. Before that a program that ends as soon as it is ready must not
/// pass only because its first agent or node went away. A guess.
const IN_DOUBT: Duration = Duration::from_secs(300);

impl Node {
    /// A run of ours has ended badly, or turned unhealthy, or could not begin.
    pub(crate) fn hold_against_rollout(&mut self, id: AllocId, why: &str, now: Instant, wall: Wall) {
        let Some(own) = self.owned.map.get(&id) else { return };
        let (replica, revision) = (own.record.replica.clone(), own.record.revision);
        let Some((_, rollout)) = self.view.rollout(&replica.service) else { return };
        let policy = self.view.update_policy(&replica.service);
        let doubted_until = rollout.attempt.wall().plus(policy.monitor).plus(IN_DOUBT);
        let has_passed = own.was_ready && self.gossip.median_wall(wall) > doubted_until;
        let is_new = || !has_passed && own.ready_at.map_or(!own.was_ready, |at| now.since(at) <= policy.monitor);
        let in_time = turns::is_on_trial(&self.view, &replica, revision).unwrap_or_else(is_new);
        if in_time && !self.schedule.turns.is_newer(&replica, revision) {
            self.fail_rollout(replica, revision, why, now, wall);
        }
    }

    /// A replica has failed a revision, or cannot even begin at it: said if that is where its rollout leads.
    pub(crate) fn fail_rollout(
        &mut self,
        replica: ReplicaKey,
        revision: RevisionId,
        why: &str,
        now: Instant,
        wall: Wall,
    ) {
        let force = self.view.services().get(&replica.service).map(|force| force.revision);
        let Some((_, rollout)) = self.view.rollout(&replica.service) else { return };
        let (attempt, is_way) = (rollout.attempt, force == Some(revision) && rollout.from.is_some());
        let is_borne = self.view.update_policy(&replica.service).on_failure == FailureAction::Retry;
        let is_told = || self.view.failures(&replica.service, revision).any(|failure| failure.replica == replica);
        if !is_way || is_borne || is_told() || self.joined_after(attempt, &replica, revision) {
            return;
        }
        let register = RecordId::failure(&replica, revision);
        let at = self.gossip.median_wall(wall);
        // Who still copies knows some of them only.
        let knows_all = self.gossip.is_synced() && !self.gossip.owes_copy();
        let is_own = matches!(replica.slot, Slot::Node(_));
        let among = if is_own && knows_all { self.view.count_nodes() } else { 0 };
        let failure = Failure { attempt, replica, revision, node: self.me, reason: why.to_string(), at, among };
        self.log.replica(self.me, &failure.replica, RefusalEvent::RevisionFailed { revision, detail: why.into() });
        let batch = Vec::from([(register, Some(codec::encode(&failure)))]);
        // A node that may not write now says it at the replica's next end.
        let _refused = self.gossip.tell(now, wall, batch, &mut self.gouts);
    }

    /// True if this is the slot of a node that joined after an attempt had begun, and no other has still to go over.
    fn joined_after(&self, attempt: Hlc, replica: &ReplicaKey, revision: RevisionId) -> bool {
        let admitted = self.gossip.state().value(&RecordId::roster(self.me)).map(Record::hlc);
        let is_old = |(node, _, alloc): (NodeId, AllocId, &Allocation)| {
            alloc.revision != revision && alloc.phase.is_live() && self.view.stands(node)
        };
        matches!(replica.slot, Slot::Node(_))
            && admitted > Some(attempt)
            && !self.view.of_service(&replica.service).any(is_old)
    }

    /// True if a replica was ready at this revision before somebody claims it now, and at no other since.
    pub(crate) fn was_ready_at(&self, replica: &ReplicaKey, revision: RevisionId) -> bool {
        let claims = || self.view.of_replica(replica).map(|(_, _, alloc)| alloc);
        let left = claims().filter(|alloc| alloc.revision != revision).map(|alloc| alloc.epoch).max();
        if claims().any(|alloc| alloc.ready_once && Some(alloc.epoch) > left) {
            return true;
        }
        // Whose restarts were used up has no claim any more. Who had it in this attempt has judged its ends.
        let attempt = self.view.rollout(&replica.service).map(|(_, rollout)| rollout.attempt);
        let said_at = |node| self.gossip.state().value(&RecordId::refusal(node, replica)).map(Record::hlc);
        self.view.refusals(replica).any(|(node, refusal)| {
            let is_worn_out = refusal.revision == revision && refusal.reason == RefusalReason::RestartsExhausted;
            is_worn_out && said_at(node) > attempt
        })
    }
}
