//! Handles replicas that crash after their slot was done.
//!
//! Such a crash is a *relapse*. It comes too late to delay the next slot, which may start as soon as this one is ready.
//! But it delays the slots after that; otherwise a version that crashes soon after its start would replace all
//! replicas. This applies only without a failure action; with one, `failure` judges the crash.

use alloc::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Allocation, FailureAction, Phase, RefusalReason, ReplicaKey, RevisionId, ServiceKey, Slot, UpdatePolicy,
};
use dunlin_gossip::time::{Duration, Instant};

use super::{Progress, Run};
use crate::allocation::earliest;
use crate::view::View;

/// How many recently done slots are checked, beyond `parallelism`. Early crashes show in these. Checking all slots
/// could block a rollout forever: among thousands of replicas some are always restarting. The value is a guess.
const RECENT_SLOTS: u32 = 8;

/// A replica that was given up after too many crashes is claimed again within this time after the last refusal expires,
/// if any node can run it. The value is a guess.
const RECLAIM_TIME: Duration = Duration::from_secs(10);

impl Progress {
    /// Counts the recent done slots that have crashed since and have not recovered.
    pub(super) fn count_relapsed(
        &mut self,
        view: &View,
        service: &ServiceKey,
        policy: &UpdatePolicy,
        all: u32,
        now: Instant,
    ) -> u32 {
        let last = self.front.max(self.open);
        if !waits_for_all(policy) || last >= all {
            return 0;
        }
        let first = last.saturating_sub(recent_slots(policy)) + 1;
        self.recent_runs = self.recent_runs.split_off(&Slot::Number(first));
        let mut relapsed = 0;
        for slot in first..=last {
            // A slot that is not done counts as in progress already.
            let is_done = slot <= self.front || self.beyond.contains(&slot);
            let replica = ReplicaKey { service: service.clone(), slot: Slot::Number(slot) };
            relapsed += u32::from(is_done && self.has_relapsed(view, &replica, policy, now));
        }
        relapsed
    }

    /// Counts the relapsed slots of a global service below `replica`. `lower` has the claimed slots below it, and
    /// `ready` the current run of each ready one.
    pub(super) fn count_relapsed_below(
        &mut self,
        view: &View,
        replica: &ReplicaKey,
        lower: &BTreeSet<Slot>,
        ready: &BTreeMap<Slot, Run>,
        policy: &UpdatePolicy,
        now: Instant,
    ) -> usize {
        if !waits_for_all(policy) {
            return 0;
        }
        let refused = view.refusals_of(&replica.service).map(|(other, _)| other);
        let gone = refused.filter(|other| other.slot < replica.slot && !lower.contains(&other.slot));
        let given_up = gone.filter(|other| self.is_given_up(view, other, now)).count();
        let last = ready.iter().rev().take(usize::try_from(recent_slots(policy)).unwrap_or(usize::MAX));
        given_up + last.filter(|(slot, run)| self.may_crash_again(**slot, **run, policy, now)).count()
    }

    /// True if an allocation of a global service makes higher slots wait. A faulty host, or a node that cannot pull
    /// the new image, keeps the old revision and blocks no slot.
    ///
    /// That is safe: other nodes that cannot pull it keep their old replicas too.
    pub(super) fn is_waited_for(&self, view: &View, node: NodeId, alloc: &Allocation, policy: &UpdatePolicy) -> bool {
        let is_live = alloc.phase.is_live() && !keeps_old_revision(view, node, alloc, self.revision);
        is_live || self.is_failed_for_good(alloc, policy)
    }

    /// True if an allocation of the new revision has failed and is not restarted (`restart: "no"`). It blocks the
    /// rollout until the next revision. Otherwise a crashing program would replace all replicas and leave none running.
    fn is_failed_for_good(&self, alloc: &Allocation, policy: &UpdatePolicy) -> bool {
        waits_for_all(policy) && alloc.phase == Phase::Failed && alloc.revision == self.revision
    }

    /// True if a slot that was done is not healthy now.
    fn has_relapsed(&mut self, view: &View, replica: &ReplicaKey, policy: &UpdatePolicy, now: Instant) -> bool {
        let mut run: Option<Run> = None;
        let mut has_succeeded: bool = false;
        let mut is_down: bool = false;
        for (node, _, alloc) in view.of_replica(replica) {
            if alloc.revision == self.revision && view.is_up(node) {
                run = run.max(alloc.ready.then_some((alloc.epoch, alloc.restarts)));
                has_succeeded |= alloc.phase == Phase::Exited;
                is_down |= alloc.phase.is_live() || self.is_failed_for_good(alloc, policy);
            }
        }
        match run {
            Some(run) => self.may_crash_again(replica.slot, run, policy, now),
            None if has_succeeded => false,
            None if is_down => true,
            // A slot that lost its node or fits nowhere is no relapse. One that crashed too often is.
            None => self.is_given_up(view, replica, now),
        }
    }

    /// True if a slot has restarted and has not yet been ready for the monitored time. The first restarts are
    /// immediate, so a program that crashes every second is ready nearly all the time.
    fn may_crash_again(&mut self, slot: Slot, run: Run, policy: &UpdatePolicy, now: Instant) -> bool {
        let stable_at = match self.recent_runs.get(&slot) {
            Some((before, stable_at)) if *before == run => *stable_at,
            Some(_) => now + policy.monitor,
            None => now,
        };
        self.recent_runs.insert(slot, (run, stable_at));
        self.waits_until(stable_at, now)
    }

    /// True if a slot has no owner because it crashed too often.
    fn is_given_up(&mut self, view: &View, replica: &ReplicaKey, now: Instant) -> bool {
        let refusals = view.refusals(replica).map(|(_, refusal)| refusal);
        let given_up = refusals.filter(|refusal| {
            let has_crashed = matches!(refusal.reason, RefusalReason::RestartsExhausted | RefusalReason::NeverReady);
            has_crashed && refusal.revision == self.revision
        });
        let until = given_up.map(|refusal| refusal.until + RECLAIM_TIME).max();
        until.is_some_and(|until| self.waits_until(until, now))
    }

    /// True if `moment` is in the future. The service is then checked again at that time.
    pub(super) fn waits_until(&mut self, moment: Instant, now: Instant) -> bool {
        let moment = Some(moment).filter(|at| *at > now);
        self.due = earliest(self.due, moment);
        moment.is_some()
    }
}

/// True if an old allocation cannot update to `revision` on its node, whose host is faulty or cannot pull the image.
pub(super) fn keeps_old_revision(view: &View, node: NodeId, alloc: &Allocation, revision: RevisionId) -> bool {
    if alloc.revision == revision {
        return false;
    }
    let cannot_start = view.refusals(&alloc.replica).any(|(by, refusal)| {
        by == node && refusal.revision == revision && matches!(refusal.reason, RefusalReason::StartFailed(_))
    });
    cannot_start || view.fault_for(node, &alloc.replica.service).is_some()
}

/// True if the rollout waits for each slot to be ready, however often it crashes.
fn waits_for_all(policy: &UpdatePolicy) -> bool {
    policy.on_failure == FailureAction::Retry && policy.parallelism > 0
}

/// How many recent slots are checked for relapses.
fn recent_slots(policy: &UpdatePolicy) -> u32 {
    policy.parallelism.saturating_add(RECENT_SLOTS)
}
