//! Decides whether an own replica has failed its new revision. The owner records each failure once, for all nodes.
//!
//! Only a rollout with a failure action has failures. These do not count:
//!
//! - an exit after the monitored time, even if another agent or node has the replica by then;
//! - a replica that never ran for lack of room;
//! - a replica that was added after all others were updated: a finished rollout stays finished;
//! - a failure whose rollback would interrupt a migration, or run an earlier job.
//!
//! A canary that is promoted by health is monitored until a later slot has started to update.

use alloc::string::ToString;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{Failure, FailureAction, ImageHealth, RefusalReason, ReplicaKey, RevisionId, Slot};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Record, RecordId};

use super::turns::{self, Turns};
use crate::allocation::FailedRun;
use crate::autoscale::Scaled;
use crate::snapshot::Snapshot;

/// Only the agent that saw a replica become ready knows when that was. Any other agent monitors the replica until the
/// rollout's age exceeds the monitored time by this margin. So a program that exits soon after it is ready does not
/// pass just because its first agent is gone. The value is a guess.
const MONITOR_MARGIN: Duration = Duration::from_secs(300);

/// True if a crash, failed check or failed start of an allocation counts against its revision now.
pub(crate) fn is_monitored(cluster: Snapshot<'_>, turns: &Turns, run: &FailedRun, now: Instant) -> bool {
    let replica = &run.replica;
    let revision = run.revision;
    let Some((_, rollout)) = cluster.view.rollout(&replica.service) else { return false };
    // A failed start at a peak must not roll back a deploy that has long finished.
    if Scaled::find(cluster.view, &replica.service).is_some_and(|it| it.has_added(replica.slot, rollout.attempt.wall()))
    {
        return false;
    }
    let policy = cluster.view.update_policy(&replica.service);
    let doubted_until = rollout.attempt.wall().plus(policy.monitor).plus(MONITOR_MARGIN);
    let has_passed = run.was_ready && cluster.gossip.median_wall(run.at) > doubted_until;
    let is_recent = !has_passed && run.ready_at.map_or(!run.was_ready, |at| now.since(at) <= policy.monitor);
    let is_new = || is_recent || run.awaits_image_check;
    turns::is_on_trial(cluster.view, replica, revision).unwrap_or_else(is_new) && !turns.is_newer(replica, revision)
}

/// The record to write for a replica that failed a revision. None if no rollout leads to that revision, if failures
/// have no consequences, or if this one is recorded already.
pub(crate) fn new_failure(
    cluster: Snapshot<'_>,
    replica: ReplicaKey,
    revision: RevisionId,
    why: &str,
    wall: Wall,
) -> Option<Failure> {
    let Snapshot { me, view, gossip, .. } = cluster;
    let in_force = view.services().get(&replica.service).map(|current| current.revision);
    let (_, rollout) = view.rollout(&replica.service)?;
    let attempt = rollout.attempt;
    let is_target = in_force == Some(revision) && rollout.from.is_some();
    let is_job = view.services().get(&replica.service).is_some_and(|it| it.service.mode.job().is_some());
    let is_tolerated = match view.update_policy(&replica.service).on_failure {
        FailureAction::Retry => true,
        FailureAction::Pause | FailureAction::Continue => false,
        FailureAction::Rollback => is_job || view.has_other_migration(&replica),
    };
    let is_recorded = || view.failures(&replica.service, revision).any(|failure| failure.replica == replica);
    if !is_target || is_tolerated || is_recorded() || has_joined_late(cluster, attempt, &replica, revision) {
        return None;
    }
    // A node that is still copying the state knows only some of the nodes.
    let knows_all = gossip.is_synced() && !gossip.needs_copy();
    let among = if matches!(replica.slot, Slot::Node(_)) && knows_all { view.count_nodes() } else { 0 };
    Some(Failure { attempt, replica, revision, node: me, reason: why.to_string(), at: gossip.median_wall(wall), among })
}

/// True for a global service's slot on a node that joined after the attempt began, once no old replica is left.
fn has_joined_late(cluster: Snapshot<'_>, attempt: Hlc, replica: &ReplicaKey, revision: RevisionId) -> bool {
    let admitted = cluster.gossip.state().value(&RecordId::roster(cluster.me)).map(Record::hlc);
    let mut claims = cluster.view.of_service(&replica.service);
    matches!(replica.slot, Slot::Node(_))
        && admitted > Some(attempt)
        && !claims
            .any(|(node, _, alloc)| alloc.revision != revision && alloc.phase.is_live() && cluster.view.is_up(node))
}

/// True if a new claim is updated only once its image's check passes, because another revision of the replica did.
pub(crate) fn must_pass_image_check(cluster: Snapshot<'_>, replica: &ReplicaKey, revision: RevisionId) -> bool {
    let last = cluster.view.of_replica(replica).map(|(.., alloc)| alloc).max_by_key(|alloc| alloc.epoch);
    last.is_some_and(|last| {
        let has_passed = last.revision != revision && last.image_health.as_deref() == Some(&ImageHealth::Healthy);
        has_passed || last.awaits_image_check
    })
}

/// True if an earlier claim of a replica was ready at this revision, and the replica has had no other revision since.
pub(crate) fn was_ready_at(cluster: Snapshot<'_>, replica: &ReplicaKey, revision: RevisionId) -> bool {
    let claims = || cluster.view.of_replica(replica).map(|(_, _, alloc)| alloc);
    let last_other = claims().filter(|alloc| alloc.revision != revision).map(|alloc| alloc.epoch).max();
    if claims().any(|alloc| alloc.ready_once && Some(alloc.epoch) > last_other) {
        return true;
    }
    // A node that used up its restarts has no claim any more, but its refusal shows the result of this attempt.
    let attempt = cluster.view.rollout(&replica.service).map(|(_, rollout)| rollout.attempt);
    let refused_at = |node| cluster.gossip.state().value(&RecordId::refusal(node, replica)).map(Record::hlc);
    cluster.view.refusals(replica).any(|(node, refusal)| {
        refusal.revision == revision && refusal.reason == RefusalReason::RestartsExhausted && refused_at(node) > attempt
    })
}
