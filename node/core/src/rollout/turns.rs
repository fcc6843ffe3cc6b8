//! Tracks the progress of each rollout, and decides which slots may change their revision.
//!
//! A slot is *done* once it was seen ready (or exited successfully) at the new revision, and its old replica has
//! yielded. All nodes then count the same replicas when they place the next slot. The wait for the old replica times
//! out, because an agent that cannot read the new revision keeps the old one. With a failure action, a failed slot is
//! done too. A done slot stays done; a later crash only delays the rollout (`relapse`).
//!
//! The *open* slots may update. They are a growing prefix that starts at slot 1 and holds `parallelism` slots that are
//! not done. Canaries that are promoted by health must be ready now; having been ready once is not enough.
//!
//! `unready` delays the stop of an open slot while other slots are not ready, and lets those update first.

mod gate;
mod relapse;
mod unready;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Allocation, Canary, Epoch, FailureAction, Mode, Phase, Promotion, ReplicaKey, RevisionId, Rollout, ServiceKey,
    Slot, UpdateOrder, UpdatePolicy, Wave,
};
use dunlin_gossip::time::{Duration, Instant};
pub(crate) use unready::{StopCause, is_slot_lost};

use crate::allocation::earliest;
use crate::view::{InForce, View};

/// How long a slot waits for its old replica to yield once the new one is ready. The owner learns of that within one
/// sync (5 s), and a dead owner is detected within this time.
const YIELD_TIMEOUT: Duration = Duration::from_secs(10);

/// The progress of the rollouts that this node has examined.
#[derive(Clone, Debug, Default)]
pub(crate) struct Turns {
    services: BTreeMap<ServiceKey, Progress>,
    /// The last open slot of each service that was examined in the current pass.
    known: BTreeMap<ServiceKey, u32>,
    /// Replicas whose turn has come, and that have no owner or need not wait for it.
    opened: Vec<ReplicaKey>,
    revision_waits: BTreeMap<ServiceKey, gate::RevisionWait>,
    /// The services whose early turns were reviewed in the current pass.
    reviewed: BTreeSet<ServiceKey>,
    /// The own ready replicas whose stop waits for other slots.
    held: BTreeSet<ReplicaKey>,
    /// When to judge the held replicas again.
    recheck_at: Option<Instant>,
}

/// The observed progress of one rollout.
#[derive(Clone, Debug)]
struct Progress {
    revision: RevisionId,
    attempt: Option<Hlc>,
    /// All slots up to this one are done.
    front: u32,
    /// The done slots beyond the front.
    beyond: BTreeSet<u32>,
    /// Since when each slot has been ready beside its old replica.
    overlapping_since: BTreeMap<u32, Instant>,
    /// All slots up to this one may change.
    open: u32,
    /// The slots that may change although they are not open, because they are not ready.
    early: BTreeSet<Slot>,
    /// When a slot last became ready after an early turn.
    early_done_at: Option<Instant>,
    /// Since when each own ready replica has waited only for old failing ones.
    stuck_since: BTreeMap<Slot, Instant>,
    /// Slots above this one were added after all others were updated.
    last_updated: Option<u32>,
    /// When a slot last became done.
    done_at: Option<Instant>,
    /// The current run of each recent done slot, and when that run counts as stable.
    recent_runs: BTreeMap<Slot, (Run, Instant)>,
    /// The runs of the canaries while all are ready, and since when.
    canary_runs: Option<(Vec<Run>, Instant)>,
    /// When to check again if nothing changes.
    due: Option<Instant>,
}

/// The epoch and restart count of a claim. The count reveals a restart whose exit and start arrive as one change.
type Run = (Epoch, u32);

impl Turns {
    /// Begins a new pass and drops the cached results, since services may have changed.
    pub(crate) fn begin_pass(&mut self) {
        self.known.clear();
        self.reviewed.clear();
    }

    /// True if a numbered slot may leave its old revision now. A check is linear in the service's claims, so its result
    /// is cached for all slots during a pass. Changes made in this pass take effect in the next.
    pub(crate) fn is_open(&mut self, view: &View, service: &ServiceKey, slot: u32, now: Instant) -> bool {
        if let Some(last) = self.known.get(service) {
            return slot <= *last;
        }
        let last = match view.active_wave(&service.stack) {
            Some(wave) => open_in_wave(view, service, wave),
            None => {
                self.advance(view, service, now);
                self.services.get(service).map_or(0, |progress| progress.open)
            }
        };
        self.known.insert(service.clone(), last);
        slot <= last
    }

    /// True if the slot of a global service may leave its old revision now.
    pub(crate) fn is_global_slot_open(
        &mut self,
        view: &View,
        replica: &ReplicaKey,
        revision: RevisionId,
        now: Instant,
    ) -> bool {
        let service = &replica.service;
        let policy = view.update_policy(&replica.service);
        let attempt = view.rollout(service).map(|(_, rollout)| rollout.attempt);
        let progress = self.services.entry(service.clone()).or_insert_with(|| Progress::new(revision, attempt));
        if (progress.revision, progress.attempt) != (revision, attempt) {
            *progress = Progress::new(revision, attempt);
        }
        if policy.delay > Duration::ZERO {
            let free_at = progress.last_done_at(view, service, now).map_or(now, |at| at + policy.delay);
            if free_at > now {
                progress.due = Some(free_at);
                return false;
            }
        }
        progress.lower_slots_allow(view, replica, &policy, now)
    }

    /// The last open slot, computed from the view alone, as if the delay between slots had passed. Equal views give
    /// equal results.
    pub(crate) fn last_open_slot(view: &View, service: &ServiceKey) -> u32 {
        if view.unmet_dependency(service).is_some() {
            return 0;
        }
        let mut turns = Self::default();
        let rested = Instant::ZERO + view.update_policy(service).delay;
        turns.advance(view, service, Instant::ZERO);
        turns.advance(view, service, rested);
        turns.services.get(service).map_or(0, |progress| progress.open)
    }

    /// True if a slot was added after the rollout to this revision, so that it had nothing to update.
    pub(crate) fn is_newer(&self, replica: &ReplicaKey, revision: RevisionId) -> bool {
        let progress = self.services.get(&replica.service).filter(|progress| progress.revision == revision);
        matches!((progress.and_then(|p| p.last_updated), replica.slot), (Some(last), Slot::Number(slot)) if slot > last)
    }

    /// Updates the progress of a service from the view.
    pub(crate) fn advance(&mut self, view: &View, service: &ServiceKey, now: Instant) {
        let Some(current) = view.services().get(service) else {
            self.services.remove(service);
            self.revision_waits.remove(service);
            return;
        };
        let Mode::Replicated(all) = current.service.mode else { return };
        let order = view.rollout(service).map(|(_, rollout)| rollout);
        let attempt = order.map(|order| order.attempt);
        let progress = self.services.entry(service.clone()).or_insert_with(|| Progress::new(current.revision, attempt));
        if (progress.revision, progress.attempt) != (current.revision, attempt) {
            *progress = Progress::new(current.revision, attempt);
        }
        let before = progress.open;
        let policy = view.update_policy(service);
        // A newly opened slot may be done already, which opens more.
        loop {
            let open = progress.open;
            progress.record_done(view, service, current, &policy, all, now);
            progress.open_added_slots(view, service, &policy, all, now);
            progress.open_more(view, service, order, &policy, all, now);
            if progress.open == open {
                break;
            }
        }
        let starts_first = policy.order == UpdateOrder::StartFirst;
        let slots = (before + 1..=progress.open).map(Slot::Number);
        let opened = slots.map(|slot| ReplicaKey { service: service.clone(), slot });
        // A replica without an owner may be waiting for room that the new revision does not need.
        self.opened.extend(opened.filter(|replica| starts_first || !view.is_taken(replica, current.revision)));
    }

    /// Takes the newly opened replicas for which nodes other than the owner may have to act.
    pub(crate) fn take_opened(&mut self) -> Vec<ReplicaKey> {
        core::mem::take(&mut self.opened)
    }

    /// True if [`Self::take_opened`] would return any replica.
    pub(crate) fn has_opened(&self) -> bool {
        !self.opened.is_empty()
    }

    /// Takes the services whose timer has expired.
    pub(crate) fn take_due(&mut self, now: Instant) -> Vec<ServiceKey> {
        let due = self.services.iter_mut().filter(|(_, progress)| progress.due.is_some_and(|at| at <= now));
        due.map(|(service, progress)| {
            progress.due = None;
            service.clone()
        })
        .collect()
    }

    /// When the next timer expires.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        let waits = self.revision_waits.values().filter_map(|wait| wait.until);
        self.services.values().filter_map(|progress| progress.due).chain(waits).chain(self.recheck_at).min()
    }
}

impl Progress {
    const fn new(revision: RevisionId, attempt: Option<Hlc>) -> Self {
        Self {
            revision,
            attempt,
            front: 0,
            beyond: BTreeSet::new(),
            overlapping_since: BTreeMap::new(),
            open: 0,
            early: BTreeSet::new(),
            early_done_at: None,
            stuck_since: BTreeMap::new(),
            last_updated: None,
            done_at: None,
            recent_runs: BTreeMap::new(),
            canary_runs: None,
            due: None,
        }
    }

    /// Records the slots that are done. A slot that is not open can be done only if it had no owner before.
    fn record_done(
        &mut self,
        view: &View,
        service: &ServiceKey,
        current: &InForce,
        policy: &UpdatePolicy,
        all: u32,
        now: Instant,
    ) {
        if self.open >= all {
            return;
        }
        let failed = skipped_slots(view, service, current.revision, policy);
        let mut is_done = |slot: u32| {
            let replica = ReplicaKey { service: service.clone(), slot: Slot::Number(slot) };
            let mut has_waited = || *self.overlapping_since.entry(slot).or_insert(now) + YIELD_TIMEOUT <= now;
            let is_ready = is_ready(view, &replica, current.revision);
            // A lost slot still holds the stop of the next one, until it has an owner or is known to fit nowhere.
            (is_ready && (!keeps_old(view, &replica, current.revision) || has_waited()))
                || (is_slot_lost(view, &replica, current.revision) && has_waited())
                || failed.contains(&replica.slot)
        };
        let is_fresh = |slot: &u32| !self.beyond.contains(slot) && is_done(*slot);
        let fresh: Vec<u32> = (self.front + 1..=self.open).filter(is_fresh).collect();
        let mut found = !fresh.is_empty();
        self.beyond.extend(fresh);
        while self.front < all && (self.beyond.remove(&(self.front + 1)) || is_done(self.front + 1)) {
            self.front += 1;
            found = true;
        }
        if found {
            self.done_at = Some(now);
        }
    }

    /// Opens all slots once no old replica is left, because the remaining slots were added later. These slots still
    /// wait for canaries and stay closed after too many failures, but an operator's pause does not hold them.
    fn open_added_slots(&mut self, view: &View, service: &ServiceKey, policy: &UpdatePolicy, all: u32, now: Instant) {
        let next = ReplicaKey { service: service.clone(), slot: Slot::Number(self.open + 1) };
        // Checking only the next slot is cheap, and nearly always decides the question.
        if self.open >= all
            || view.of_replica(&next).any(|(node, _, alloc)| is_older(view, node, alloc, self.revision))
            || is_halted(view, service, None, self.revision, policy)
        {
            return;
        }
        let mut updated = BTreeSet::new();
        let mut last = self.open;
        for (node, _, alloc) in view.of_service(service) {
            let Slot::Number(slot) = alloc.replica.slot else { continue };
            if is_older(view, node, alloc, self.revision) {
                return;
            }
            last = last.max(slot);
            if alloc.revision == self.revision && alloc.ready_once && !alloc.awaits_image_check {
                updated.insert(slot);
            }
        }
        let waited_for = self.canary_limit(view, service, now).unwrap_or(0);
        if u32::try_from(updated.len()).is_ok_and(|count| count > waited_for) {
            self.last_updated.get_or_insert(last);
            self.front = all;
            self.open = all;
        }
    }

    /// When a slot of a global service last became done. These slots have no numbers, so done slots are counted.
    fn last_done_at(&mut self, view: &View, service: &ServiceKey, now: Instant) -> Option<Instant> {
        let is_done = |(node, alloc): (NodeId, &Allocation)| {
            alloc.revision == self.revision && alloc.is_updated() && view.is_up(node)
        };
        let done = view.of_service(service).filter(|(node, _, alloc)| is_done((*node, *alloc))).count();
        let done = u32::try_from(done).unwrap_or(u32::MAX);
        if done > self.front {
            self.front = done;
            self.done_at = Some(now);
        }
        self.done_at
    }

    /// True if few enough lower slots of a global service are in progress: those that run the old revision or are not
    /// ready.
    fn lower_slots_allow(&mut self, view: &View, replica: &ReplicaKey, policy: &UpdatePolicy, now: Instant) -> bool {
        let service = &replica.service;
        let revision = self.revision;
        let order = view.rollout(service).map(|(_, order)| order);
        if is_halted(view, service, order, revision, policy) {
            return false;
        }
        let failed = skipped_slots(view, service, revision, policy);
        let mut lower = BTreeSet::new();
        let mut done = BTreeMap::new();
        // Nodes outside the first wave do not update yet.
        let wave = view.active_wave(&service.stack);
        let acts = |node: NodeId| wave.is_none_or(|wave| wave.nodes.contains(&node));
        for (node, _, alloc) in view.of_service(service) {
            let is_lower = alloc.replica.slot < replica.slot && view.is_up(node) && acts(node);
            if is_lower && self.is_waited_for(view, node, alloc, policy) {
                lower.insert(alloc.replica.slot);
                if alloc.revision == revision && alloc.is_updated() {
                    done.insert(alloc.replica.slot, (alloc.epoch, alloc.restarts));
                }
            }
        }
        let in_progress = lower.iter().filter(|slot| !done.contains_key(slot) && !failed.contains(slot)).count();
        let in_progress = in_progress + self.count_relapsed_below(view, replica, &lower, &done, policy, now);
        policy.parallelism == 0 || in_progress < usize::try_from(policy.parallelism).unwrap_or(usize::MAX)
    }

    fn open_more(
        &mut self,
        view: &View,
        service: &ServiceKey,
        order: Option<&Rollout>,
        policy: &UpdatePolicy,
        all: u32,
        now: Instant,
    ) {
        self.due = self.overlapping_since.values().map(|since| *since + YIELD_TIMEOUT).filter(|at| *at > now).min();
        if is_halted(view, service, order, self.revision, policy) {
            return;
        }
        let relapsed = self.count_relapsed(view, service, policy, all, now);
        let mut open = self.window(policy, all, relapsed);
        if let Some(limit) = self.canary_limit(view, service, now) {
            open = open.min(limit);
        }
        if open <= self.open {
            return;
        }
        let free_at = self.done_at.map_or(now, |at| at + policy.delay);
        if free_at > now {
            self.due = earliest(self.due, Some(free_at));
        } else {
            self.open = open;
        }
    }

    /// The last slot of the window that holds `parallelism` slots in progress. Relapsed slots count as in progress.
    fn window(&self, policy: &UpdatePolicy, all: u32, relapsed: u32) -> u32 {
        let places = if policy.parallelism == 0 { u32::MAX } else { policy.parallelism };
        let mut places = places.saturating_sub(relapsed);
        let mut last = self.front;
        while last < all && places > 0 {
            last += 1;
            places -= u32::from(!self.beyond.contains(&last));
        }
        last
    }

    /// The last slot that may open while the rollout waits for canaries. None if it does not wait.
    fn canary_limit(&mut self, view: &View, service: &ServiceKey, now: Instant) -> Option<u32> {
        let canary = canary(view, service, self.revision)?;
        let wait = match canary.promotion {
            Promotion::ByHand => return Some(canary.count),
            Promotion::ByHealth(wait) => wait,
        };
        if self.open > canary.count || is_followed(view, service, self.revision, canary.count) == Some(true) {
            return None;
        }
        let before = self.canary_runs.take();
        let Some(runs) = ready_runs(view, service, self.revision, canary.count) else { return Some(canary.count) };
        let since = before.filter(|(before, _)| *before == runs).map_or(now, |(_, since)| since);
        self.canary_runs = Some((runs, since));
        let over = since + wait;
        if over <= now {
            return None;
        }
        self.due = earliest(self.due, Some(over));
        Some(canary.count)
    }
}

/// The canary settings, if the other slots of a rollout to this revision must wait for canaries.
fn canary(view: &View, service: &ServiceKey, revision: RevisionId) -> Option<Canary> {
    let (_, order) = view.rollout(service)?;
    unpromoted(order).filter(|_| order.of == revision && !view.is_rolled_back(service) && !planted(Bug::CanaryIgnored))
}

/// The canary settings of a rollout, unless it was promoted.
fn unpromoted(order: &Rollout) -> Option<Canary> {
    order.policy.canary.filter(|_| order.from.is_some() && !order.undo && !order.promoted)
}

/// True if only canaries run a rollout's revision: they are not promoted, and the other slots still wait.
pub(super) fn is_untried(view: &View, service: &ServiceKey, order: &Rollout) -> bool {
    unpromoted(order).is_some_and(|canary| is_followed(view, service, order.of, canary.count) == Some(false))
}

/// True if a rollout's canaries are not promoted, and no other slot is known to have followed them.
pub(super) fn awaits_canaries(view: &View, service: &ServiceKey, order: &Rollout) -> bool {
    unpromoted(order).is_some_and(|canary| is_followed(view, service, order.of, canary.count) != Some(true))
}

/// True once a slot after the canaries has begun to update, false while all such slots wait. None if there are none.
///
/// A slot that updates writes a new claim. That record shows all nodes that the canaries have passed, including agents
/// that did not watch them, whatever happens to the canaries later.
fn is_followed(view: &View, service: &ServiceKey, revision: RevisionId, canaries: u32) -> Option<bool> {
    let (_, order) = view.rollout(service)?;
    let followed = view.of_service(service).filter_map(|(_, _, alloc)| {
        let is_behind = matches!(alloc.replica.slot, Slot::Number(slot) if slot > canaries) && alloc.phase.is_live();
        let is_later = alloc.epoch.0 > order.attempt.0;
        // A claim of this revision from before this attempt proves nothing.
        (is_behind && (alloc.revision != revision || is_later)).then_some(alloc.revision == revision)
    });
    followed.max()
}

/// True while other slots wait for this canary, false once it has passed. None unless it is promoted by health.
pub(super) fn is_on_trial(view: &View, replica: &ReplicaKey, revision: RevisionId) -> Option<bool> {
    let Canary { count, promotion } = canary(view, &replica.service, revision)?;
    let is_one = matches!((replica.slot, promotion), (Slot::Number(slot), Promotion::ByHealth(_)) if slot <= count);
    is_one.then(|| is_followed(view, &replica.service, revision, count)).flatten().map(|followed| !followed)
}

/// The runs of the first `count` slots, if each is ready or has exited successfully at the revision.
fn ready_runs(view: &View, service: &ServiceKey, revision: RevisionId, count: u32) -> Option<Vec<Run>> {
    let is_well = |node, alloc: &Allocation| {
        alloc.revision == revision && ((alloc.is_updated() && view.is_up(node)) || alloc.phase == Phase::Exited)
    };
    let run = |slot| {
        let replica = ReplicaKey { service: service.clone(), slot: Slot::Number(slot) };
        let canary_runs = view.of_replica(&replica).filter(|(node, _, alloc)| is_well(*node, alloc));
        canary_runs.map(|(_, _, alloc)| (alloc.epoch, alloc.restarts)).max()
    };
    (1..=count).map(run).collect()
}

/// The slots that failed a revision and do not block later slots. (Too many failures halt or roll back the whole
/// rollout.) Without a failure action the set is empty: the rollout waits until each slot is ready.
fn skipped_slots(view: &View, service: &ServiceKey, revision: RevisionId, policy: &UpdatePolicy) -> BTreeSet<Slot> {
    match policy.on_failure {
        FailureAction::Retry => BTreeSet::new(),
        FailureAction::Pause | FailureAction::Continue | FailureAction::Rollback => {
            view.failures(service, revision).map(|failure| failure.replica.slot).collect()
        }
    }
}

/// True if no further slot may open for now.
pub(crate) fn is_halted(
    view: &View,
    service: &ServiceKey,
    order: Option<&Rollout>,
    revision: RevisionId,
    policy: &UpdatePolicy,
) -> bool {
    let is_paused = order.is_some_and(|order| order.paused);
    let stops = matches!(policy.on_failure, FailureAction::Pause | FailureAction::Rollback);
    is_paused || (stops && view.has_failed(service, revision, policy))
}

/// The last open slot during a first wave. Only slots on the wave's nodes update, each once the lower slots on those
/// nodes are ready.
fn open_in_wave(view: &View, service: &ServiceKey, wave: &Wave) -> u32 {
    let revision = view.services().get(service).map(|current| current.revision);
    let in_progress = view.of_service(service).find(|(node, _, alloc)| {
        let is_done = Some(alloc.revision) == revision && alloc.is_updated();
        !is_done && alloc.phase.is_live() && view.is_up(*node) && wave.nodes.contains(node)
    });
    match in_progress.map(|(_, _, alloc)| alloc.replica.slot) {
        Some(Slot::Number(slot)) => slot,
        // Other kinds of slots sort after all numbered ones.
        Some(Slot::Node(_) | Slot::Run(..)) | None => u32::MAX,
    }
}

/// True if a claim at another revision still needs an update: its node is up, or no other node has taken its slot.
pub(super) fn is_older(view: &View, node: NodeId, alloc: &Allocation, revision: RevisionId) -> bool {
    let stands = |(node, _, alloc): (NodeId, _, &Allocation)| alloc.phase.is_live() && view.is_up(node);
    alloc.revision != revision
        && alloc.phase.is_live()
        && (view.is_up(node) || !view.of_replica(&alloc.replica).any(stands))
}

/// True if a slot is ready or has exited successfully at the revision. A claim of a dead node counts while the slot has
/// no other owner; otherwise an agent that has just started would repeat the rollout.
fn is_ready(view: &View, replica: &ReplicaKey, revision: RevisionId) -> bool {
    let is_at = |alloc: &Allocation| alloc.revision == revision && (alloc.is_updated() || alloc.phase == Phase::Exited);
    let stands = || view.of_replica(replica).filter(|(node, _, alloc)| alloc.phase.is_live() && view.is_up(*node));
    if stands().next().is_none() {
        return view.of_replica(replica).any(|(_, _, alloc)| is_at(alloc))
            || view.find_end(replica, revision).is_some_and(|end| end.succeeded);
    }
    stands().any(|(_, _, alloc)| is_at(alloc))
}

/// True if a live node still claims a slot at another revision.
fn keeps_old(view: &View, replica: &ReplicaKey, revision: RevisionId) -> bool {
    let is_old = |alloc: &Allocation| alloc.revision != revision && alloc.phase.is_live();
    view.of_replica(replica).any(|(node, _, alloc)| is_old(alloc) && view.is_up(node))
}

#[cfg(test)]
mod tests {
    use alloc::sync::Arc;

    use dunlin_gossip::contract::MemberState;
    use dunlin_gossip::model::{Service, ServiceName, ServiceSpec, StackName, Workload};
    use dunlin_gossip::time::Wall;

    use super::*;
    use crate::claims::rules;

    const HERE: NodeId = NodeId([1; 16]);
    const LOST: NodeId = NodeId([2; 16]);

    fn replica(slot: u32) -> ReplicaKey {
        let stack = StackName::new("shop").expect("a name");
        let service = ServiceName::new("web").expect("a name");
        ReplicaKey { service: ServiceKey { stack, service }, slot: Slot::Number(slot) }
    }

    fn deploy(view: &mut View, program: &str) -> InForce {
        let service = replica(1).service;
        let spec = ServiceSpec::bare(Workload::program(program));
        view.suppose(&service, Some(Service { mode: Mode::Replicated(3), spec }));
        view.services()[&service].clone()
    }

    /// Makes a slot ready at a revision, and replaces its earlier claim.
    fn runs(view: &mut View, node: NodeId, slot: u32, current: &InForce) {
        let (id, claim) = rules::new_claim(node, &replica(slot), current, Vec::new(), Vec::new(), Epoch(1), Wall(0));
        view.set_allocation(node, id, Some(Arc::new(Allocation { ready: true, ready_once: true, ..claim })));
    }

    #[test]
    fn open_slots_are_cached_per_pass_and_unowned_slot_is_reported_on_its_turn() {
        let mut view = View::empty(HERE);
        let mut turns = Turns::default();
        let now = Instant::ZERO;
        view.set_member(HERE, MemberState::Alive);
        view.set_member(LOST, MemberState::Down);
        let old = deploy(&mut view, "old");
        for (node, slot) in [(HERE, 1), (HERE, 2), (LOST, 3)] {
            runs(&mut view, node, slot, &old);
        }
        let new = deploy(&mut view, "new");
        let open = |view: &View, turns: &mut Turns| {
            let is_open = |slot: &u32| turns.is_open(view, &replica(1).service, *slot, now);
            (1..=3).filter(is_open).max()
        };
        assert_eq!(open(&view, &mut turns), Some(1));
        runs(&mut view, HERE, 1, &new);
        assert_eq!(open(&view, &mut turns), Some(1), "the result is cached for this pass");
        turns.begin_pass();
        assert_eq!(open(&view, &mut turns), Some(2));
        assert_eq!(turns.take_opened(), [], "their owner updates them");
        runs(&mut view, HERE, 2, &new);
        turns.begin_pass();
        assert_eq!(open(&view, &mut turns), Some(3));
        assert_eq!(turns.take_opened(), [replica(3)]);
    }

    #[test]
    fn progress_of_a_removed_service_is_forgotten() {
        let mut view = View::empty(HERE);
        let mut turns = Turns::default();
        let service = replica(1).service;
        deploy(&mut view, "web");
        turns.advance(&view, &service, Instant::ZERO);
        assert_eq!(turns.services.len(), 1);

        view.suppose(&service, None);
        turns.watch(&view, &service, Instant::ZERO);
        assert!(turns.services.is_empty());
    }

    #[test]
    fn slot_that_crashes_after_it_was_done_blocks_rollout_until_stable() {
        let mut view = View::empty(HERE);
        let mut turns = Turns::default();
        view.set_member(HERE, MemberState::Alive);
        let old = deploy(&mut view, "old");
        (1..=3).for_each(|slot| runs(&mut view, HERE, slot, &old));
        let new = deploy(&mut view, "new");
        let mut open = |view: &View, second: u64| {
            turns.begin_pass();
            let now = Instant::from_millis(second * 1_000);
            (1..=3).filter(|slot| turns.is_open(view, &replica(1).service, *slot, now)).max()
        };
        let has_crashed = |view: &mut View, ready: bool| {
            let (id, claim) = rules::new_claim(HERE, &replica(1), &new, Vec::new(), Vec::new(), Epoch(1), Wall(0));
            let claim = Allocation { ready, ready_once: true, restarts: 1, ..claim };
            view.set_allocation(HERE, id, Some(Arc::new(claim)));
        };
        runs(&mut view, HERE, 1, &new);
        assert_eq!(open(&view, 0), Some(2));
        runs(&mut view, HERE, 2, &new);
        has_crashed(&mut view, false);
        assert_eq!(open(&view, 1), Some(2), "the first is down");
        has_crashed(&mut view, true);
        assert_eq!((open(&view, 2), open(&view, 6)), (Some(2), Some(2)), "it may crash again");
        assert_eq!(open(&view, 7), Some(3));
    }
}
