//! What this node has seen of each rollout, and which slots may change by that.
//!
//! Slots are numbered from 1. One is *done* once it was seen ready at the new revision (or ended there well), and its old one to
//! give way: all who place the next one then count the same replicas. An old one is not waited for for ever, since an agent that
//! cannot act on the new revision keeps what it runs. That a slot was done is remembered, so that a later crash of it delays the
//! rollout at most (`relapse`). Where too many failures have consequences, one that failed is done too: nobody waits for it.
//! *Open* slots are a prefix that only grows: everything up to the last of so many slots as may be under way and are not done yet.
//! For canaries that their health promotes to have been ready is not enough: they have to be ready still.

mod gate;
mod relapse;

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

use crate::allocation::earliest;
use crate::view::{InForce, View};

/// How long an old replica is waited for once the new one is ready. Its owner gives it up when it hears of that, which takes a sync
/// (5 s) at worst, and whoever is dead is found out by then.
const GIVES_WAY: Duration = Duration::from_secs(10);

/// All rollouts that this node had a reason to look at.
#[derive(Clone, Debug, Default)]
pub(crate) struct Turns {
    services: BTreeMap<ServiceKey, Progress>,
    /// Of those that were looked at in this pass over what changed: the last slot that may change.
    known: BTreeMap<ServiceKey, u32>,
    /// Replicas whose turn has come, and which need not wait for their owners, or have none.
    opened: Vec<ReplicaKey>,
}

/// What was seen of one.
#[derive(Clone, Debug)]
struct Progress {
    revision: RevisionId,
    attempt: Option<Hlc>,
    /// All slots up to this one are done.
    front: u32,
    /// So are these, beyond the front.
    beyond: BTreeSet<u32>,
    /// Slots that were ready beside an old replica, and since when.
    beside: BTreeMap<u32, Instant>,
    /// All slots up to this one may change.
    open: u32,
    /// Slots above this one came after all others had gone over.
    went: Option<u32>,
    /// When a slot was last found done.
    done_at: Option<Instant>,
    /// The runs in which the last slots that were done are ready, and from when on each counts as well.
    ran: BTreeMap<Slot, (Run, Instant)>,
    /// The runs in which all canaries are ready, and since when.
    well: Option<(Vec<Run>, Instant)>,
    /// When to look again, without anything happening.
    due: Option<Instant>,
}

/// A claim, and how often it was started again: an end and a new start may reach others as one change.
type Run = (Epoch, u32);

impl Turns {
    /// A new pass begins: services may have changed since they were looked at.
    pub(crate) fn look_anew(&mut self) {
        self.known.clear();
    }

    /// True if this slot may leave its old revision now. A look at a service can cost as much as it has claims, so that
    /// there is one for all its slots in a pass; what the pass itself changes is looked at in the next one.
    pub(crate) fn is_open(&mut self, view: &View, service: &ServiceKey, slot: u32, now: Instant) -> bool {
        if let Some(last) = self.known.get(service) {
            return slot <= *last;
        }
        let last = match view.acted_wave(&service.stack) {
            Some(wave) => open_in_wave(view, service, wave),
            None => {
                self.advance(view, service, now);
                self.services.get(service).map_or(0, |progress| progress.open)
            }
        };
        self.known.insert(service.clone(), last);
        slot <= last
    }

    /// The same of a slot that is its node's own.
    pub(crate) fn is_open_here(
        &mut self,
        view: &View,
        replica: &ReplicaKey,
        revision: RevisionId,
        now: Instant,
    ) -> bool {
        let (service, policy) = (&replica.service, view.update_policy(&replica.service));
        let attempt = view.rollout(service).map(|(_, rollout)| rollout.attempt);
        let progress = self.services.entry(service.clone()).or_insert_with(|| Progress::new(revision, attempt));
        if (progress.revision, progress.attempt) != (revision, attempt) {
            *progress = Progress::new(revision, attempt);
        }
        if policy.delay > Duration::ZERO {
            let free_at = progress.count_done(view, service, now).map_or(now, |at| at + policy.delay);
            if free_at > now {
                progress.due = Some(free_at);
                return false;
            }
        }
        progress.is_open_elsewhere(view, replica, &policy, now)
    }

    /// The last slot whose turn has come by a view alone: as who looks for the first time finds it, once the pause
    /// between two slots is over. So it is the same for equal views.
    pub(crate) fn open_upto(view: &View, service: &ServiceKey) -> u32 {
        if view.awaited(service).is_some() {
            return 0;
        }
        let (mut turns, rested) = (Self::default(), Instant::ZERO + view.update_policy(service).delay);
        turns.advance(view, service, Instant::ZERO);
        turns.advance(view, service, rested);
        turns.services.get(service).map_or(0, |progress| progress.open)
    }

    /// True if a slot is newer than the way to the revision in force: nothing was there that had to change.
    pub(crate) fn is_newer(&self, replica: &ReplicaKey, revision: RevisionId) -> bool {
        let went = self.services.get(&replica.service).filter(|progress| progress.revision == revision);
        matches!((went.and_then(|progress| progress.went), replica.slot), (Some(went), Slot::Number(slot)) if slot > went)
    }

    /// Takes note of what a service looks like now.
    pub(crate) fn advance(&mut self, view: &View, service: &ServiceKey, now: Instant) {
        let Some(force) = view.services().get(service) else {
            self.services.remove(service);
            return;
        };
        let Mode::Replicated(all) = force.service.mode else { return };
        let order = view.rollout(service).map(|(_, rollout)| rollout);
        let attempt = order.map(|order| order.attempt);
        let progress = self.services.entry(service.clone()).or_insert_with(|| Progress::new(force.revision, attempt));
        if (progress.revision, progress.attempt) != (force.revision, attempt) {
            *progress = Progress::new(force.revision, attempt);
        }
        let before = progress.open;
        let policy = view.update_policy(service);
        // What is open may turn out to be done already, which opens more.
        loop {
            let open = progress.open;
            progress.see(view, service, force, &policy, all, now);
            progress.let_newer_begin(view, service, &policy, all, now);
            progress.open_more(view, service, order, &policy, all, now);
            if progress.open == open {
                break;
            }
        }
        let starts_first = policy.order == UpdateOrder::StartFirst;
        let slots = (before + 1..=progress.open).map(Slot::Number);
        let opened = slots.map(|slot| ReplicaKey { service: service.clone(), slot });
        // What nobody has may wait for room that the new revision does not need.
        self.opened.extend(opened.filter(|replica| starts_first || !view.is_taken(replica, force.revision)));
    }

    /// Replicas whose turn has come since this was asked last, and for which others than their owners may have to act.
    pub(crate) fn take_opened(&mut self) -> Vec<ReplicaKey> {
        core::mem::take(&mut self.opened)
    }

    /// True if there are any.
    pub(crate) fn has_opened(&self) -> bool {
        !self.opened.is_empty()
    }

    /// The services whose time has come to be looked at again.
    pub(crate) fn take_due(&mut self, now: Instant) -> Vec<ServiceKey> {
        let due = self.services.iter_mut().filter(|(_, progress)| progress.due.is_some_and(|at| at <= now));
        due.map(|(service, progress)| {
            progress.due = None;
            service.clone()
        })
        .collect()
    }

    /// When the next of them comes.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.services.values().filter_map(|progress| progress.due).min()
    }
}

impl Progress {
    const fn new(revision: RevisionId, attempt: Option<Hlc>) -> Self {
        Self {
            revision,
            attempt,
            front: 0,
            beyond: BTreeSet::new(),
            beside: BTreeMap::new(),
            open: 0,
            went: None,
            done_at: None,
            ran: BTreeMap::new(),
            well: None,
            due: None,
        }
    }

    /// Which slots are done by now. What is not open cannot have changed for this rollout, unless it had no owner before.
    fn see(
        &mut self,
        view: &View,
        service: &ServiceKey,
        force: &InForce,
        policy: &UpdatePolicy,
        all: u32,
        now: Instant,
    ) {
        if self.open >= all {
            return;
        }
        let failed = given_up(view, service, force.revision, policy);
        let mut is_done = |slot: u32| {
            let replica = ReplicaKey { service: service.clone(), slot: Slot::Number(slot) };
            let mut has_waited = || *self.beside.entry(slot).or_insert(now) + GIVES_WAY <= now;
            let is_ready = is_ready(view, &replica, force.revision);
            is_ready && (!keeps_old(view, &replica, force.revision) || has_waited()) || failed.contains(&replica.slot)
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

    /// Lets slots begin new once nothing older is left that would have to go over: they came later. Where canaries are
    /// waited for, or too many have failed, they wait too. A pause by hand finds nothing here that it could hold.
    fn let_newer_begin(&mut self, view: &View, service: &ServiceKey, policy: &UpdatePolicy, all: u32, now: Instant) {
        let next = ReplicaKey { service: service.clone(), slot: Slot::Number(self.open + 1) };
        // The next one tells nearly always, and costs nothing.
        if self.open >= all
            || view.of_replica(&next).any(|(node, _, alloc)| is_older(view, node, alloc, self.revision))
            || is_halted(view, service, None, self.revision, policy)
        {
            return;
        }
        let (mut gone_over, mut last) = (BTreeSet::new(), self.open);
        for (node, _, alloc) in view.of_service(service) {
            let Slot::Number(slot) = alloc.replica.slot else { continue };
            if is_older(view, node, alloc, self.revision) {
                return;
            }
            last = last.max(slot);
            if alloc.revision == self.revision && alloc.ready_once {
                gone_over.insert(slot);
            }
        }
        let waited_for = self.canaries(view, service, now).unwrap_or(0);
        if u32::try_from(gone_over.len()).is_ok_and(|count| count > waited_for) {
            self.went.get_or_insert(last);
            (self.front, self.open) = (all, all);
        }
    }

    /// When one more slot was last seen done, of those that are their nodes' own: they have no order without gaps, so that they
    /// are counted.
    fn count_done(&mut self, view: &View, service: &ServiceKey, now: Instant) -> Option<Instant> {
        let is_done =
            |(node, alloc): (NodeId, &Allocation)| alloc.revision == self.revision && alloc.ready && view.stands(node);
        let done = view.of_service(service).filter(|(node, _, alloc)| is_done((*node, *alloc))).count();
        let done = u32::try_from(done).unwrap_or(u32::MAX);
        if done > self.front {
            (self.front, self.done_at) = (done, Some(now));
        }
        self.done_at
    }

    /// Slots of a global service exist where they can; only those that run the old revision, or are not well, are waited
    /// for.
    fn is_open_elsewhere(&mut self, view: &View, replica: &ReplicaKey, policy: &UpdatePolicy, now: Instant) -> bool {
        let (service, revision) = (&replica.service, self.revision);
        let order = view.rollout(service).map(|(_, order)| order);
        if is_halted(view, service, order, revision, policy) {
            return false;
        }
        let failed = given_up(view, service, revision, policy);
        let (mut lower, mut done) = (BTreeSet::new(), BTreeMap::new());
        // Who is not among the first nodes of a wave changes nothing yet.
        let wave = view.acted_wave(&service.stack);
        let acts = |node: NodeId| wave.is_none_or(|wave| wave.nodes.contains(&node));
        for (node, _, alloc) in view.of_service(service) {
            let is_lower = alloc.replica.slot < replica.slot && view.stands(node) && acts(node);
            if is_lower && self.is_waited_for(view, node, alloc, policy) {
                lower.insert(alloc.replica.slot);
                if alloc.revision == revision && alloc.ready {
                    done.insert(alloc.replica.slot, (alloc.epoch, alloc.restarts));
                }
            }
        }
        let under_way = lower.iter().filter(|slot| !done.contains_key(slot) && !failed.contains(slot)).count();
        let under_way = under_way + self.relapsed_below(view, replica, (&lower, &done), policy, now);
        policy.parallelism == 0 || under_way < usize::try_from(policy.parallelism).unwrap_or(usize::MAX)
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
        self.due = self.beside.values().map(|since| *since + GIVES_WAY).filter(|at| *at > now).min();
        if is_halted(view, service, order, self.revision, policy) {
            return;
        }
        let relapsed = self.relapsed(view, service, policy, all, now);
        let mut open = self.window(policy, all, relapsed);
        if let Some(limit) = self.canaries(view, service, now) {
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

    /// The last of the slots that may be under way together: so many as are not done yet, and all below. Those that have
    /// relapsed are under way again.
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

    /// Up to which slot the wait for canaries allows to go; none if there is no such wait.
    fn canaries(&mut self, view: &View, service: &ServiceKey, now: Instant) -> Option<u32> {
        let canary = canary(view, service, self.revision)?;
        let wait = match canary.promotion {
            Promotion::ByHand => return Some(canary.count),
            Promotion::ByHealth(wait) => wait,
        };
        if self.open > canary.count || is_followed(view, service, self.revision, canary.count) == Some(true) {
            return None;
        }
        let before = self.well.take();
        let Some(runs) = ready_runs(view, service, self.revision, canary.count) else { return Some(canary.count) };
        let since = before.filter(|(before, _)| *before == runs).map_or(now, |(_, since)| since);
        self.well = Some((runs, since));
        let over = since + wait;
        if over <= now {
            return None;
        }
        self.due = earliest(self.due, Some(over));
        Some(canary.count)
    }
}

/// The canaries for which the other slots of a service wait on their way to a revision, if they do.
fn canary(view: &View, service: &ServiceKey, revision: RevisionId) -> Option<Canary> {
    let (_, order) = view.rollout(service)?;
    unpromoted(order).filter(|_| order.of == revision && !view.is_rolled_back(service) && !planted(Bug::CanaryIgnored))
}

/// The canaries of a rollout, unless somebody has found them good.
fn unpromoted(order: &Rollout) -> Option<Canary> {
    order.policy.canary.filter(|_| order.from.is_some() && !order.undo && !order.promoted)
}

/// True if canaries alone run the revision to which a rollout leads: nobody has promoted them, and no other slot has followed.
pub(super) fn is_untried(view: &View, service: &ServiceKey, order: &Rollout) -> bool {
    unpromoted(order).is_some_and(|canary| is_followed(view, service, order.of, canary.count) == Some(false))
}

/// True if canaries go first on a rollout's way: nobody has promoted them, and no other slot is known to have followed.
pub(super) fn awaits_canaries(view: &View, service: &ServiceKey, order: &Rollout) -> bool {
    unpromoted(order).is_some_and(|canary| is_followed(view, service, order.of, canary.count) != Some(true))
}

/// True once one of the slots behind the canaries has followed them, false while they wait; none where nobody is behind them.
///
/// Who follows claims the revision anew. That is a record, so that all nodes agree that the canaries have passed: agents that did
/// not see for how long they were well, too, and whatever becomes of the canaries later.
fn is_followed(view: &View, service: &ServiceKey, revision: RevisionId, canaries: u32) -> Option<bool> {
    let (_, order) = view.rollout(service)?;
    let said = view.of_service(service).filter_map(|(_, _, alloc)| {
        let is_behind = matches!(alloc.replica.slot, Slot::Number(slot) if slot > canaries) && alloc.phase.is_live();
        let is_later = alloc.epoch.0 > order.attempt.0;
        // What ran the revision before says nothing of this attempt.
        (is_behind && (alloc.revision != revision || is_later)).then_some(alloc.revision == revision)
    });
    said.max()
}

/// Of a canary that its health promotes: true while others wait for it, false once it has passed. None of any other slot.
pub(super) fn is_on_trial(view: &View, replica: &ReplicaKey, revision: RevisionId) -> Option<bool> {
    let Canary { count, promotion } = canary(view, &replica.service, revision)?;
    let is_one = matches!((replica.slot, promotion), (Slot::Number(slot), Promotion::ByHealth(_)) if slot <= count);
    is_one.then(|| is_followed(view, &replica.service, revision, count)).flatten().map(|followed| !followed)
}

/// The runs of the first so many slots, if each is ready at the revision now, or ended there well.
fn ready_runs(view: &View, service: &ServiceKey, revision: RevisionId, count: u32) -> Option<Vec<Run>> {
    let is_well = |node, alloc: &Allocation| {
        alloc.revision == revision && ((alloc.ready && view.stands(node)) || alloc.phase == Phase::Exited)
    };
    let run = |slot| {
        let replica = ReplicaKey { service: service.clone(), slot: Slot::Number(slot) };
        let well = view.of_replica(&replica).filter(|(node, _, alloc)| is_well(*node, alloc));
        well.map(|(_, _, alloc)| (alloc.epoch, alloc.restarts)).max()
    };
    (1..=count).map(run).collect()
}

/// The slots that failed a revision and hold nobody up. Where too many did, the rollout halts or goes back as a whole; who asked
/// for no consequences waits until each is ready.
fn given_up(view: &View, service: &ServiceKey, revision: RevisionId, policy: &UpdatePolicy) -> BTreeSet<Slot> {
    match policy.on_failure {
        FailureAction::Retry => BTreeSet::new(),
        FailureAction::Pause | FailureAction::Continue | FailureAction::Rollback => {
            view.failures(service, revision).map(|failure| failure.replica.slot).collect()
        }
    }
}

/// True if no further slot may have its turn for now.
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

/// The last slot that may change while only the nodes of a first wave act on a revision: their slots alone can, and all
/// below it that run there are ready.
fn open_in_wave(view: &View, service: &ServiceKey, wave: &Wave) -> u32 {
    let revision = view.services().get(service).map(|force| force.revision);
    let under_way = view.of_service(service).find(|(node, _, alloc)| {
        let is_done = Some(alloc.revision) == revision && alloc.ready;
        !is_done && alloc.phase.is_live() && view.stands(*node) && wave.nodes.contains(node)
    });
    match under_way.map(|(_, _, alloc)| alloc.replica.slot) {
        Some(Slot::Number(slot)) => slot,
        // Other slots come after all numbers.
        Some(Slot::Node(_) | Slot::Run(..)) | None => u32::MAX,
    }
}

/// True if a claim at another revision has still to go over: it stands, or nobody has its slot since its node died.
pub(super) fn is_older(view: &View, node: NodeId, alloc: &Allocation, revision: RevisionId) -> bool {
    let stands = |(node, _, alloc): (NodeId, _, &Allocation)| alloc.phase.is_live() && view.stands(node);
    alloc.revision != revision
        && alloc.phase.is_live()
        && (view.stands(node) || !view.of_replica(&alloc.replica).any(stands))
}

/// True if a slot is ready at the revision, or ended there well and for good. That it was so on a node that has died since counts as
/// well, as long as nobody has it: who has just started would else begin the rollout anew.
fn is_ready(view: &View, replica: &ReplicaKey, revision: RevisionId) -> bool {
    let is_at = |alloc: &Allocation| alloc.revision == revision && (alloc.ready || alloc.phase == Phase::Exited);
    let stands = || view.of_replica(replica).filter(|(node, _, alloc)| alloc.phase.is_live() && view.stands(*node));
    if stands().next().is_none() {
        return view.of_replica(replica).any(|(_, _, alloc)| is_at(alloc));
    }
    stands().any(|(_, _, alloc)| is_at(alloc))
}

/// True if somebody still has a slot at another revision.
fn keeps_old(view: &View, replica: &ReplicaKey, revision: RevisionId) -> bool {
    let is_old = |alloc: &Allocation| alloc.revision != revision && alloc.phase.is_live();
    view.of_replica(replica).any(|(node, _, alloc)| is_old(alloc) && view.stands(node))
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
        let (stack, service) = (StackName::new("shop").expect("a name"), ServiceName::new("web").expect("a name"));
        ReplicaKey { service: ServiceKey { stack, service }, slot: Slot::Number(slot) }
    }

    fn deploy(view: &mut View, program: &str) -> InForce {
        let (service, spec) = (replica(1).service, ServiceSpec::bare(Workload::program(program)));
        view.suppose(&service, Some(Service { mode: Mode::Replicated(3), spec }));
        view.services()[&service].clone()
    }

    /// A slot is ready at a revision, and at no other any more.
    fn runs(view: &mut View, node: NodeId, slot: u32, force: &InForce) {
        let (id, claim) = rules::first(node, &replica(slot), force, Vec::new(), Vec::new(), Epoch(1), Wall(0));
        view.set_allocation(node, id, Some(Arc::new(Allocation { ready: true, ready_once: true, ..claim })));
    }

    #[test]
    fn a_service_is_looked_at_once_in_a_pass_and_who_lost_its_node_is_told_of_its_turn() {
        let (mut view, mut turns, now) = (View::empty(HERE), Turns::default(), Instant::ZERO);
        view.set_member(HERE, MemberState::Alive);
        view.set_member(LOST, MemberState::Down);
        let old = deploy(&mut view, "old");
        [(HERE, 1), (HERE, 2), (LOST, 3)].into_iter().for_each(|(node, slot)| runs(&mut view, node, slot, &old));
        let new = deploy(&mut view, "new");
        let open = |view: &View, turns: &mut Turns| {
            let is_open = |slot: &u32| turns.is_open(view, &replica(1).service, *slot, now);
            (1..=3).filter(is_open).max()
        };
        assert_eq!(open(&view, &mut turns), Some(1));
        runs(&mut view, HERE, 1, &new);
        assert_eq!(open(&view, &mut turns), Some(1), "it was looked at");
        turns.look_anew();
        assert_eq!(open(&view, &mut turns), Some(2));
        assert_eq!(turns.take_opened(), [], "who runs them sees to that");
        runs(&mut view, HERE, 2, &new);
        turns.look_anew();
        assert_eq!(open(&view, &mut turns), Some(3));
        assert_eq!(turns.take_opened(), [replica(3)]);
    }

    #[test]
    fn who_crashes_once_it_was_done_is_under_way_again_until_it_has_been_well_for_a_while() {
        let (mut view, mut turns) = (View::empty(HERE), Turns::default());
        view.set_member(HERE, MemberState::Alive);
        let old = deploy(&mut view, "old");
        (1..=3).for_each(|slot| runs(&mut view, HERE, slot, &old));
        let new = deploy(&mut view, "new");
        let mut open = |view: &View, second: u64| {
            turns.look_anew();
            let now = Instant::from_millis(second * 1_000);
            (1..=3).filter(|slot| turns.is_open(view, &replica(1).service, *slot, now)).max()
        };
        let has_crashed = |view: &mut View, ready: bool| {
            let (id, claim) = rules::first(HERE, &replica(1), &new, Vec::new(), Vec::new(), Epoch(1), Wall(0));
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
