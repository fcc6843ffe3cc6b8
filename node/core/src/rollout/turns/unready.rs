//! Keeps updates and drains from taking ready replicas down while other slots are not ready.
//!
//! A turn alone does not allow a stop. Each slot that is not ready counts against `parallelism`, whatever the reason,
//! and a ready replica is *held* while no place is left for it. An old replica that is not ready gets an *early turn*,
//! before the lower slots. Its stop costs nothing, and the update may be what repairs it.
//!
//! These slots do not count, because they could hold a replica forever:
//!
//! - a slot that fits on no node;
//! - a failure that the policy tolerates;
//! - a failing replica that cannot get an early turn, or does not take it. It holds only the last ready replica.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::model::{
    Allocation, FailureAction, Mode, Phase, RefusalReason, ReplicaKey, RevisionId, ServiceKey, Slot, UpdateOrder,
    UpdatePolicy,
};
use dunlin_gossip::time::{Duration, Instant};

use super::relapse::keeps_old_revision;
use super::{Progress, Turns, canary, is_halted, skipped_slots};
use crate::view::{InForce, View};

/// The pause between two checks of a held replica. Some causes of a hold end without a change of any record.
const RECHECK: Duration = Duration::from_millis(500);
/// How long a ready replica waits if all slots that hold it are old and failing, and none begins its update. Their
/// nodes may be drained, faulty or of a version without early turns.
const STUCK_TIMEOUT: Duration = Duration::from_secs(120);

/// Why a ready replica is to stop before its slot is ready elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StopCause {
    /// It runs an old revision. `has_new_needs` is true if the new revision may not fit where the old one does.
    Update { has_new_needs: bool },
    /// It must leave its node.
    Drain,
}

/// Whether a slot serves clients, as far as this node knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Readiness {
    /// It is ready on a live node. `is_old` is true if no ready replica has the revision in force.
    Ready { is_old: bool },
    /// It was last reported ready by a node that may have died.
    Suspect,
    /// It is starting, or is failing: it is unhealthy, has crashed, or is refused after crashes.
    Unready { is_old: bool, is_failing: bool },
    /// It waits for an owner.
    Unowned,
    /// It is not expected to become ready: it has run to its end, or its own node cannot run it.
    Absent,
}

impl Turns {
    /// True if a ready replica must keep running for now. [`Self::take_held`] then returns it for another check.
    pub(crate) fn holds(
        &mut self,
        view: &View,
        replica: &ReplicaKey,
        cause: StopCause,
        is_unplaceable: impl Fn(&ReplicaKey) -> bool,
        now: Instant,
    ) -> bool {
        let Some(current) = view.wanted(replica) else { return false };
        let policy = view.update_policy(&replica.service);
        if !is_limited(current, &policy) {
            return false;
        }

        let mut is_held = false;
        if cause != StopCause::Drain
            && let Some(progress) = self.review_early_turns(view, &replica.service, now)
        {
            let rests = progress.early_done_at.is_some_and(|at| at + policy.delay > now);
            is_held = rests || was_halted_meanwhile(view, replica, current.revision, &policy);
        }
        if !is_held {
            let find = |is_old_stuck| self.find_awaited_slot(view, replica, cause, &is_unplaceable, is_old_stuck, now);
            is_held = find(false).is_some();
            let waits_only_for_old = is_held && find(true).is_none();
            if let Some(progress) = self.services.get_mut(&replica.service) {
                if waits_only_for_old {
                    let since = *progress.stuck_since.entry(replica.slot).or_insert(now);
                    is_held = now < since + STUCK_TIMEOUT + policy.delay;
                } else {
                    progress.stuck_since.remove(&replica.slot);
                }
            }
        }

        if is_held {
            self.held.insert(replica.clone());
            self.recheck_at.get_or_insert(now + RECHECK);
        }
        is_held
    }

    /// Takes the held replicas if it is time to check them again.
    pub(crate) fn take_held(&mut self, now: Instant) -> BTreeSet<ReplicaKey> {
        match self.recheck_at.take_if(|at| *at <= now) {
            Some(_) => core::mem::take(&mut self.held),
            None => BTreeSet::new(),
        }
    }

    /// The lowest slot that is not ready, if such slots leave no place for the stop of a ready replica.
    pub(crate) fn find_awaited(
        &self,
        view: &View,
        replica: &ReplicaKey,
        cause: StopCause,
        is_unplaceable: impl Fn(&ReplicaKey) -> bool,
        now: Instant,
    ) -> Option<ReplicaKey> {
        self.find_awaited_slot(view, replica, cause, is_unplaceable, false, now)
    }

    /// Does the work of [`Self::find_awaited`]. With `is_old_stuck`, old failing replicas are not expected to update.
    fn find_awaited_slot(
        &self,
        view: &View,
        replica: &ReplicaKey,
        cause: StopCause,
        is_unplaceable: impl Fn(&ReplicaKey) -> bool,
        is_old_stuck: bool,
        now: Instant,
    ) -> Option<ReplicaKey> {
        let service = &replica.service;
        let current = view.wanted(replica)?;
        let policy = view.update_policy(service);
        if !is_limited(current, &policy) {
            return None;
        }
        let is_in_wave = view.active_wave(&service.stack).is_some();
        let is_update = cause != StopCause::Drain && !is_in_wave;
        let tolerated = skipped_slots(view, service, current.revision, &policy);
        let canaries = canary(view, service, current.revision).map(|canary| Slot::Number(canary.count));
        let is_behind_canary = |slot: Slot| canaries.is_some_and(|last| replica.slot <= last && slot > last);
        let may_repair = is_update && has_early_turns(current, &policy);
        // A slot that this update has left without room is a warning: the next one may find no room either.
        let was_displaced = |slot: Slot| {
            cause == StopCause::Update { has_new_needs: true }
                && self.services.get(service).is_some_and(|progress| progress.early.contains(&slot))
        };

        let mut awaited = Vec::new();
        let mut beyond_repair = Vec::new();
        let mut stopping_first = 0;
        let mut is_last = true;
        for other in list_replicas(view, service, current.service.mode).filter(|other| other.slot != replica.slot) {
            let readiness = find_readiness(view, &other, current.revision, now);
            is_last &= !matches!(readiness, Readiness::Ready { .. });
            if tolerated.contains(&other.slot) || (is_in_wave && !view.was_wanted(&other)) {
                continue;
            }
            match readiness {
                // Its owner may decide at this very moment, so the lower slot gets the place.
                Readiness::Ready { is_old } if other.slot < replica.slot => {
                    let stops = if cause == StopCause::Drain { is_moving(view, &other) } else { is_update && is_old };
                    stopping_first += usize::from(stops);
                }
                Readiness::Unready { is_old: false, is_failing: true }
                    if policy.on_failure == FailureAction::Continue => {}
                Readiness::Unready { is_failing: true, is_old }
                    if !may_repair || (is_old && is_old_stuck) || is_behind_canary(other.slot) =>
                {
                    beyond_repair.push(other);
                }
                Readiness::Unowned if is_unplaceable(&other) && !was_displaced(other.slot) => {}
                Readiness::Suspect | Readiness::Unready { .. } | Readiness::Unowned => awaited.push(other),
                Readiness::Ready { .. } | Readiness::Absent => {}
            }
        }

        if is_last {
            awaited.append(&mut beyond_repair);
        }
        let is_full = awaited.len() + stopping_first >= count_places(&policy);
        awaited.into_iter().min().filter(|_| is_full)
    }

    /// True if a slot may leave its old revision before the lower slots, because it is not ready.
    pub(super) fn has_early_turn(&mut self, view: &View, replica: &ReplicaKey, now: Instant) -> bool {
        let Some(progress) = self.services.get(&replica.service) else { return false };
        // Nearly all slots are ready, and a look at one is much cheaper than a review of all.
        let is_candidate = progress.early.contains(&replica.slot)
            || matches!(find_readiness(view, replica, progress.revision, now), Readiness::Unready { is_old: true, .. });
        is_candidate
            && self
                .review_early_turns(view, &replica.service, now)
                .is_some_and(|progress| progress.early.contains(&replica.slot))
    }

    /// Brings a service's early turns up to date, at most once in a pass. None during a first wave, which has none.
    fn review_early_turns(&mut self, view: &View, service: &ServiceKey, now: Instant) -> Option<&Progress> {
        let current = view.services().get(service).filter(|_| view.active_wave(&service.stack).is_none())?;
        let progress = self.services.get_mut(service).filter(|progress| progress.revision == current.revision)?;
        if self.reviewed.insert(service.clone()) {
            progress.give_early_turns(view, service, current, now);
        }
        Some(progress)
    }
}

impl Progress {
    /// Gives the free places to the lowest old replicas that are not ready.
    ///
    /// While such a replica is still claimed, the view alone decides, so that all nodes choose the same slots. Once it
    /// is gone, its slot keeps the turn until it is ready. It would otherwise start at the old revision again.
    fn give_early_turns(&mut self, view: &View, service: &ServiceKey, current: &InForce, now: Instant) {
        let policy = view.update_policy(service);
        let before = core::mem::take(&mut self.early);
        if !has_early_turns(current, &policy) {
            return;
        }

        let tolerated = skipped_slots(view, service, self.revision, &policy);
        let last = self.canary_limit(view, service, now).map(Slot::Number);
        let mut in_progress = 0;
        let mut candidates = Vec::new();
        for replica in list_replicas(view, service, current.service.mode).filter(|it| !tolerated.contains(&it.slot)) {
            let slot = replica.slot;
            let is_open = slot <= Slot::Number(self.open);
            let may_be_early = !is_open && last.is_none_or(|last| slot <= last);
            match find_readiness(view, &replica, self.revision, now) {
                Readiness::Ready { is_old: false } if before.contains(&slot) => self.early_done_at = Some(now),
                Readiness::Ready { .. } | Readiness::Suspect | Readiness::Absent => {}
                Readiness::Unowned if !before.contains(&slot) && (!is_open || self.is_done(slot)) => {}
                Readiness::Unready { is_old: true, .. } if may_be_early => candidates.push(slot),
                Readiness::Unready { is_old: true, .. } if !is_open => {}
                Readiness::Unready { .. } | Readiness::Unowned => {
                    in_progress += 1;
                    if may_be_early {
                        self.early.insert(slot);
                    }
                }
            }
        }

        let order = view.rollout(service).map(|(_, order)| order);
        if candidates.is_empty() || is_halted(view, service, order, self.revision, &policy) {
            return;
        }
        let free_at = self.done_at.max(self.early_done_at).map_or(now, |at| at + policy.delay);
        if !self.waits_until(free_at, now) {
            self.early.extend(candidates.into_iter().take(count_places(&policy).saturating_sub(in_progress)));
        }
    }

    fn is_done(&self, slot: Slot) -> bool {
        matches!(slot, Slot::Number(number) if number <= self.front || self.beyond.contains(&number))
    }
}

/// True if the policy forbids that all slots of a service are down at once.
fn is_limited(current: &InForce, policy: &UpdatePolicy) -> bool {
    let is_limited = match current.service.mode {
        Mode::Replicated(all) => policy.parallelism < all,
        Mode::Global => true,
        Mode::Job(_) | Mode::GlobalJob(_) | Mode::Cron(_) => false,
    };
    is_limited && policy.parallelism > 0 && !planted(Bug::UnreadyIgnored) && !planted(Bug::RolloutAllAtOnce)
}

/// True if old replicas that are not ready update first. A service that starts first needs no such order, because its
/// ready replicas stop only for ready ones. But it stops first to free a port, and a global one on a cordoned node.
fn has_early_turns(current: &InForce, policy: &UpdatePolicy) -> bool {
    let may_stop_first = policy.order == UpdateOrder::StopFirst
        || current.service.mode == Mode::Global
        || current.service.spec.ports.iter().any(|port| port.published.is_some());
    is_limited(current, policy) && may_stop_first
}

fn count_places(policy: &UpdatePolicy) -> usize {
    usize::try_from(policy.parallelism).unwrap_or(usize::MAX)
}

/// True if a rollout was paused or has failed since a slot got its turn. A slot whose own pull has failed retries it.
fn was_halted_meanwhile(view: &View, replica: &ReplicaKey, revision: RevisionId, policy: &UpdatePolicy) -> bool {
    let order = view.rollout(&replica.service).map(|(_, order)| order);
    is_halted(view, &replica.service, order, revision, policy)
        && !view.failures(&replica.service, revision).any(|failure| failure.replica.slot == replica.slot)
}

/// True if a replica has a claim that must leave its node.
fn is_moving(view: &View, replica: &ReplicaKey) -> bool {
    view.of_replica(replica).any(|(node, _, alloc)| alloc.phase.is_live() && view.is_leaving(node, alloc))
}

/// True if a slot has no owner since the host of its old replica was lost. Unlike a slot that the update has left without
/// room, it says nothing against the new revision.
pub(crate) fn is_slot_lost(view: &View, replica: &ReplicaKey, revision: RevisionId) -> bool {
    let live = || view.of_replica(replica).filter(|(.., alloc)| alloc.phase.is_live());
    live().any(|(.., alloc)| alloc.revision != revision)
        && !live().any(|(node, ..)| view.is_up(node))
        && !view.is_taken(replica, revision)
        && view.refusals(replica).next().is_none()
}

/// The wanted replicas of a service, in order. For a global service, these are the claimed ones.
fn list_replicas<'a>(view: &View, service: &'a ServiceKey, mode: Mode) -> impl Iterator<Item = ReplicaKey> + use<'a> {
    let mut slots: Vec<Slot> = match mode.count() {
        Some(all) => (1..=all).map(Slot::Number).collect(),
        None => view.of_service(service).map(|(.., alloc)| alloc.replica.slot).filter(|slot| mode.has(*slot)).collect(),
    };
    slots.dedup();
    slots.into_iter().map(|slot| ReplicaKey { service: service.clone(), slot })
}

/// Classifies a slot. `revision` is the one in force.
fn find_readiness(view: &View, replica: &ReplicaKey, revision: RevisionId, now: Instant) -> Readiness {
    let live = || view.of_replica(replica).filter(|(node, _, alloc)| alloc.phase.is_live() && view.is_up(*node));
    let is_old = |alloc: &Allocation| alloc.revision != revision;
    let serves = |alloc: &Allocation| if is_old(alloc) { alloc.ready } else { alloc.is_updated() };

    let ready = live().filter(|(node, _, alloc)| serves(alloc) && view.is_known_alive(*node));
    if let Some(is_old) = ready.map(|(.., alloc)| is_old(alloc)).min() {
        return Readiness::Ready { is_old };
    }
    if live().any(|(.., alloc)| serves(alloc)) {
        return Readiness::Suspect;
    }

    let is_global = matches!(replica.slot, Slot::Node(_));
    let is_stuck = |node, alloc: &Allocation| {
        view.fault_for(node, &replica.service).is_some() || keeps_old_revision(view, node, alloc, revision)
    };
    if is_global && live().all(|(node, _, alloc)| is_stuck(node, alloc)) {
        return Readiness::Absent;
    }
    if live().next().is_some() {
        return Readiness::Unready {
            is_old: live().all(|(.., alloc)| is_old(alloc)),
            is_failing: live().any(|(.., alloc)| alloc.phase == Phase::Unhealthy || alloc.restarts > 0),
        };
    }
    find_readiness_without_claim(view, replica, revision, now)
}

/// Classifies a numbered slot that has no live claim.
fn find_readiness_without_claim(view: &View, replica: &ReplicaKey, revision: RevisionId, now: Instant) -> Readiness {
    if view.is_taken(replica, revision) {
        let has_failed = view.of_replica(replica).any(|(node, _, it)| it.phase == Phase::Failed && view.is_up(node));
        return if has_failed { Readiness::Unready { is_old: false, is_failing: true } } else { Readiness::Absent };
    }

    let crashes = view.refusals(replica).map(|(_, refusal)| refusal).filter(|refusal| {
        refusal.until > now && matches!(refusal.reason, RefusalReason::RestartsExhausted | RefusalReason::NeverReady)
    });
    match crashes.map(|refusal| refusal.revision != revision).min() {
        Some(is_old) => Readiness::Unready { is_old, is_failing: true },
        None => Readiness::Unowned,
    }
}
