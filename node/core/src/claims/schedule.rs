//! The scheduler's work list: replicas that have changed, and replicas that wait for an owner.
//!
//! A replica's wait starts when it is first seen without a live claim, and the steps of its ladder count from then. If
//! a plan finds no node for it, the ladder restarts with the next plan that finds one. Otherwise all steps would be
//! long over, and every node would claim at once.
//!
//! A node that could take the replica all along is therefore never delayed. Two rules prevent starvation when room
//! comes and goes. A restarted ladder does not restart again until its first [`K`] nodes have had their turn. And a
//! replica that once found no node chooses before newer replicas of the same priority.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, ServiceKey, Slot};
use dunlin_gossip::time::{Duration, Instant};
use dunlin_placement::{K, Plan, WaitingReplica};

use super::rules;
use super::waits::Waits;

/// The shortest pause between two sweeps. One sweep handles all cluster changes that may improve this node's positions.
const SWEEP_PAUSE: Duration = Duration::from_millis(250);
/// The pause after a plan, per node that it examined. The next plan handles all changes from the pause together. That
/// matters when many nodes fail together and are detected one by one.
const PLAN_PAUSE: Duration = Duration::from_micros(100);
/// A replica that has had no owner for this long counts as one that fits nowhere, whatever the plans say. Not every
/// node plans every replica. The time is longer than the hold of an isolated node.
const UNOWNED_TIMEOUT: Duration = Duration::from_secs(60);
/// From this many marks on, repetitions are dropped before the list grows.
const MANY_MARKS: usize = 1_024;

/// The time from which the steps of a ladder count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Ladder {
    from: Instant,
    /// True if the last plan found no node for the ladder.
    has_no_node: bool,
    /// After a restart: the ladder does not restart again before this time.
    stays_until: Option<Instant>,
}

impl Ladder {
    const fn new(from: Instant) -> Self {
        Self { from, has_no_node: false, stays_until: None }
    }

    /// Records whether a plan found the ladder empty, and returns when its steps began to count. A ladder that has
    /// nodes again restarts after the delay `later`. It then does not restart for `round`, while its first nodes try.
    fn update(&mut self, has_no_node: bool, later: Duration, round: Duration, now: Instant) -> Instant {
        let has_nodes_again = core::mem::replace(&mut self.has_no_node, has_no_node) && !has_no_node;
        if has_nodes_again && self.stays_until.is_none_or(|at| at <= now) {
            self.from = now + later;
            self.stays_until = Some(self.from + round);
        }
        if planted(Bug::LadderRestarted) { now } else { self.from }
    }

    /// True if any plan has found the ladder empty.
    const fn was_ever_empty(&self) -> bool {
        self.has_no_node || self.stays_until.is_some()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Wait {
    /// The ladder of the nodes on which the replica fits.
    placement: Ladder,
    /// The ladder of the nodes that could preempt for the replica.
    preemptors: Ladder,
    /// True if a plan has reserved room for it on this node, which may have kept other replicas out.
    is_expected: bool,
    /// When a plan last gave it to another node.
    assigned_at: Option<Instant>,
    /// When the last search for victims took place, if it failed.
    failed_search_at: Option<Instant>,
    /// Since when it has had no owner. None while an old or a leaving claim covers it.
    unowned_since: Option<Instant>,
}

/// The work list.
#[derive(Clone, Debug, Default)]
pub(super) struct Schedule {
    /// The marked replicas, in any order and with repetitions.
    dirty: Vec<ReplicaKey>,
    /// A replica without a due time is planned again only after a change.
    waiting: Waits<Wait>,
    /// Waiting replicas that join every plan even if they are not due. They either fit nowhere (room may have become
    /// free since), or have a ladder that is about to restart.
    always_planned: BTreeSet<ReplicaKey>,
    sweep_at: Option<Instant>,
    swept_at: Instant,
    /// When the claims that the last plan gave to other nodes should have arrived here.
    known_at: Instant,
    /// No plan starts before this time.
    paused_until: Instant,
}

impl Schedule {
    /// Marks a replica about which something changed.
    pub(super) fn mark(&mut self, replica: ReplicaKey) {
        if self.dirty.len() == self.dirty.capacity() && self.dirty.len() >= MANY_MARKS {
            self.sort_dirty();
            self.dirty.reserve(self.dirty.len());
        }
        self.dirty.push(replica);
    }

    fn sort_dirty(&mut self) {
        self.dirty.sort();
        self.dirty.dedup();
    }

    /// Marks the slots of a service up to `most`, and this node's own slot.
    pub(super) fn mark_all(&mut self, service: &ServiceKey, most: u32, me: NodeId) {
        let slots = (1..=most).map(Slot::Number).chain([Slot::Node(me)]);
        slots.for_each(|slot| self.mark(ReplicaKey { service: service.clone(), slot }));
    }

    /// Takes at most `most` marked replicas.
    pub(super) fn take_dirty(&mut self, most: usize) -> BTreeSet<ReplicaKey> {
        // Nearly always all of them fit, and taking the whole set is cheaper.
        if self.dirty.len() <= most {
            return core::mem::take(&mut self.dirty).into_iter().collect();
        }
        self.sort_dirty();
        let count = most.min(self.dirty.len());
        self.dirty.drain(..count).collect()
    }

    pub(super) fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Begins the wait of a replica that has no owner. One that waits already becomes due.
    pub(super) fn begin_wait(&mut self, replica: &ReplicaKey, now: Instant) {
        let ladder = Ladder::new(now);
        let wait = Wait {
            placement: ladder,
            preemptors: ladder,
            is_expected: false,
            assigned_at: None,
            failed_search_at: None,
            unowned_since: None,
        };
        self.waiting.add(replica, wait, now);
    }

    /// Records whether a waiting replica still has an owner.
    pub(super) fn record_owner(&mut self, replica: &ReplicaKey, has_owner: bool, now: Instant) {
        if let Some(wait) = self.waiting.get_mut(replica) {
            wait.unowned_since = if has_owner { None } else { wait.unowned_since.or(Some(now)) };
        }
    }

    /// True if a replica has no owner, and none is to be expected. With `needs_fresh_plan`, a plan counts only if
    /// nothing has changed since.
    pub(super) fn is_unplaceable(&self, replica: &ReplicaKey, needs_fresh_plan: bool, now: Instant) -> bool {
        let Some(wait) = self.waiting.get(replica) else { return false };
        let Some(since) = wait.unowned_since else { return false };
        let is_fresh = self.sweep_at.is_none() && self.waiting.due_at(replica).is_none_or(|at| at > now);
        let has_no_node = wait.placement.has_no_node && wait.preemptors.has_no_node;
        since + UNOWNED_TIMEOUT <= now || (has_no_node && (is_fresh || !needs_fresh_plan))
    }

    /// Ends the wait of a replica that this node has claimed.
    pub(super) fn finish_wait(&mut self, replica: &ReplicaKey) {
        self.remove(replica);
    }

    /// Ends the wait of a replica that another node has claimed, or that is not wanted. If a plan expected it here, its
    /// room is free for other waiting replicas.
    pub(super) fn cancel_wait(&mut self, replica: &ReplicaKey, now: Instant) {
        if self.remove(replica).is_some_and(|wait| wait.is_expected) {
            self.sweep_after_claims(now);
        }
    }

    /// Removes the wait of a replica and returns it.
    fn remove(&mut self, replica: &ReplicaKey) -> Option<Wait> {
        let wait = self.waiting.remove(replica)?;
        self.always_planned.remove(replica);
        Some(wait)
    }

    /// Pauses planning after a plan, in proportion to the number of nodes. The pause does not delay due replicas that
    /// the plan left out.
    pub(super) fn pause_planning(&mut self, nodes: usize, now: Instant) {
        if self.waiting.next_due().is_some_and(|at| at <= now) {
            return;
        }
        let pause = PLAN_PAUSE.saturating_mul(u32::try_from(nodes).unwrap_or(u32::MAX));
        self.paused_until = now + pause.min(SWEEP_PAUSE);
    }

    /// Records a plan. By `known_at`, the claims that it gave to other nodes have arrived here.
    pub(super) fn record_plan(&mut self, planned: &[WaitingReplica<'_>], plan: &Plan, known_at: Instant) {
        for waiting in plan.here.iter().filter_map(|index| planned.get(*index)) {
            // The flag stays set if a later plan moves the replica: that plan does not revisit the displaced replicas.
            if let Some(wait) = self.waiting.get_mut(waiting.replica) {
                wait.is_expected = true;
            }
        }
        let mine = plan.places.iter().filter(|place| **place == Some(0)).count();
        if mine + plan.nowhere.len() < plan.places.len() {
            self.known_at = known_at;
        }
    }

    /// Takes at most `most` replicas to plan now. The caller must end each wait or call [`Schedule::reschedule`].
    pub(super) fn take_due(&mut self, now: Instant, most: usize) -> Vec<ReplicaKey> {
        if self.next_due().is_none_or(|at| at > now) {
            return Vec::new();
        }
        let mut out = self.waiting.take_due(now, most);
        for replica in &out {
            self.always_planned.remove(replica);
        }
        // Plan the long-waiting replicas too, or a new replica would take the room that they wait for.
        while out.len() < most {
            let Some(replica) = self.always_planned.pop_first() else { break };
            self.reschedule(&replica, None);
            out.push(replica);
        }
        out
    }

    /// Sets when a waiting replica is due. With none, it is due only after a change.
    pub(super) fn reschedule(&mut self, replica: &ReplicaKey, at: Option<Instant>) {
        self.waiting.set_due(replica, at);
    }

    /// When the steps of a waiting replica's ladder began to count.
    pub(super) fn since(&self, replica: &ReplicaKey) -> Option<Instant> {
        self.waiting.get(replica).map(|wait| wait.placement.from)
    }

    /// Records whether a plan found a node for a replica, and returns when its ladder began. A ladder restarts one
    /// `step` late: a node learns of its own free room first, and would otherwise claim every waiting replica.
    pub(super) fn record_placement(
        &mut self,
        replica: &ReplicaKey,
        has_no_node: bool,
        step: Duration,
        now: Instant,
    ) -> Instant {
        let Some(wait) = self.waiting.get_mut(replica) else { return now };
        // A replica that fits somewhere needs no preemption.
        wait.preemptors.has_no_node |= !has_no_node;
        let from = wait.placement.update(has_no_node, step, rules::wait(K, step), now);
        if has_no_node || from > now {
            self.always_planned.insert(replica.clone());
        }
        from
    }

    /// When a plan last gave a waiting replica to another node.
    pub(super) fn assigned_at(&self, replica: &ReplicaKey) -> Option<Instant> {
        self.waiting.get(replica)?.assigned_at
    }

    /// Records that a plan gave a replica to another node.
    pub(super) fn record_assignment(&mut self, replica: &ReplicaKey, now: Instant) {
        if let Some(wait) = self.waiting.get_mut(replica) {
            wait.assigned_at = Some(now);
        }
    }

    /// Records that a replica fits nowhere, whatever room becomes free. It joins no plan before the next sweep.
    pub(super) fn park(&mut self, replica: &ReplicaKey) {
        if let Some(wait) = self.waiting.get_mut(replica) {
            wait.placement.has_no_node = true;
            wait.preemptors.has_no_node = true;
        }
    }

    /// The rank of a waiting replica among those of equal priority; the lowest is placed first. A replica that once fit
    /// nowhere comes before newer ones, which could otherwise always take the room that it waits for. Slots of a job
    /// keep their order.
    pub(super) fn seniority(&self, replica: &ReplicaKey, is_job: bool) -> u32 {
        let has_waited = self.waiting.get(replica).is_some_and(|wait| wait.placement.was_ever_empty());
        match replica.slot {
            _ if !has_waited => u32::MAX,
            Slot::Number(slot) | Slot::Run(_, slot) if is_job => slot,
            Slot::Number(_) | Slot::Run(..) | Slot::Node(_) => 0,
        }
    }

    /// Records whether any node could preempt for a replica, and returns when the ladder of those nodes began.
    pub(super) fn record_preemptors(
        &mut self,
        replica: &ReplicaKey,
        has_no_node: bool,
        round: Duration,
        now: Instant,
    ) -> Instant {
        let wait = self.waiting.get_mut(replica);
        wait.map_or(now, |wait| wait.preemptors.update(has_no_node, Duration::ZERO, round, now))
    }

    /// Records the result of a search for replicas to preempt.
    pub(super) fn record_search(&mut self, replica: &ReplicaKey, has_failed: bool, now: Instant) {
        if let Some(wait) = self.waiting.get_mut(replica) {
            wait.failed_search_at = has_failed.then_some(now);
        }
    }

    /// When the last search for replicas to preempt took place, if it failed.
    pub(super) fn last_failed_search(&self, replica: &ReplicaKey) -> Option<Instant> {
        self.waiting.get(replica).and_then(|wait| wait.failed_search_at)
    }

    /// How many replicas wait for an owner, as far as this node knows.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Makes all waiting replicas due soon.
    pub(super) fn sweep(&mut self, at: Instant) {
        if !self.waiting.is_empty() {
            let at = at.max(self.swept_at + SWEEP_PAUSE);
            self.sweep_at = Some(self.sweep_at.map_or(at, |planned| planned.min(at)));
        }
    }

    /// Sweeps once the claims from the last plan have arrived. A node learns of its own claims first. A plan with only
    /// those would rank the node best for replicas that other nodes are just claiming.
    pub(super) fn sweep_after_claims(&mut self, now: Instant) {
        self.sweep(now.max(self.known_at));
    }

    /// Runs the sweep if it is due.
    pub(super) fn run_sweep(&mut self, now: Instant) {
        if self.sweep_at.is_none_or(|at| at > now) {
            return;
        }
        self.sweep_at = None;
        self.swept_at = now;
        self.waiting.make_all_due(now);
    }

    /// When a waiting replica is due.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.waiting.next_due().map(|at| self.paused_until.max(at))
    }

    pub(super) fn next_sweep(&self) -> Option<Instant> {
        self.sweep_at
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{ServiceName, ServiceSpec, StackName, Workload};

    use super::*;

    fn replica(n: u32) -> ReplicaKey {
        let stack = StackName::new("shop").expect("a name");
        ReplicaKey {
            service: ServiceKey { stack, service: ServiceName::new("web").expect("a name") },
            slot: Slot::Number(n),
        }
    }

    #[test]
    fn marked_replicas_are_taken_in_order_and_in_slices() {
        let mut schedule = Schedule::default();
        for changed in [3, 1, 2].map(replica) {
            schedule.mark(changed);
        }
        assert_eq!(schedule.take_dirty(2), BTreeSet::from([replica(1), replica(2)]));
        assert_eq!(schedule.take_dirty(2), BTreeSet::from([replica(3)]));
        assert!(!schedule.has_dirty());
    }

    #[test]
    fn replica_is_unplaceable_until_the_cluster_changes() {
        let mut schedule = Schedule::default();
        let now = Instant::from_millis(1_000);
        schedule.begin_wait(&replica(1), now);
        schedule.record_owner(&replica(1), false, now);
        assert!(!schedule.is_unplaceable(&replica(1), true, now), "no plan has seen it");

        assert_eq!(schedule.take_due(now, 9), [replica(1)]);
        schedule.park(&replica(1));
        assert!(schedule.is_unplaceable(&replica(1), true, now));

        schedule.sweep(now);
        assert!(!schedule.is_unplaceable(&replica(1), true, now));
    }

    #[test]
    fn unplanned_replica_is_unplaceable_a_minute_after_it_lost_its_owner() {
        let mut schedule = Schedule::default();
        let at = |seconds: u64| Instant::from_millis(seconds * 1_000);
        schedule.begin_wait(&replica(1), at(0));
        schedule.record_owner(&replica(1), true, at(0));
        schedule.record_owner(&replica(1), false, at(100));
        schedule.record_owner(&replica(1), false, at(130));
        assert!(!schedule.is_unplaceable(&replica(1), true, at(159)));
        assert!(schedule.is_unplaceable(&replica(1), true, at(160)));
    }

    #[test]
    fn second_begin_wait_keeps_the_start_time() {
        let mut schedule = Schedule::default();
        schedule.begin_wait(&replica(1), Instant::from_millis(5));
        schedule.begin_wait(&replica(1), Instant::from_millis(9));
        assert_eq!(schedule.since(&replica(1)), Some(Instant::from_millis(5)));
        assert_eq!(schedule.take_due(Instant::from_millis(9), 9), [replica(1)]);
        assert_eq!(schedule.next_due(), None);
        schedule.sweep(Instant::from_millis(300));
        schedule.run_sweep(Instant::from_millis(300));
        assert_eq!(schedule.take_due(Instant::from_millis(300), 9), [replica(1)]);
        schedule.finish_wait(&replica(1));
        assert_eq!(schedule.since(&replica(1)), None);
    }

    #[test]
    fn empty_ladder_restarts_at_most_once_per_round() {
        let mut schedule = Schedule::default();
        let at = Instant::from_millis;
        schedule.begin_wait(&replica(1), at(1_000));
        let mut placed =
            |has_no_node, now| schedule.record_placement(&replica(1), has_no_node, rules::MIN_STEP, at(now));
        assert_eq!(placed(false, 1_000), at(1_000));
        assert_eq!(placed(false, 60_000), at(1_000), "the ladder was never empty");
        placed(true, 60_000);
        assert_eq!(placed(false, 70_000), at(70_300), "the ladder restarts one step late");
        // The first eight nodes of the ladder have had their turns by 72.7 s.
        for now in (70_100..72_700).step_by(100) {
            placed(true, now);
            assert_eq!(placed(false, now), at(70_300), "no second restart within a round");
        }
        placed(true, 72_700);
        assert_eq!(placed(false, 80_000), at(80_300), "the next restart is one step late too");
    }

    #[test]
    fn preemption_ladder_restarts_independently() {
        let mut schedule = Schedule::default();
        let at = Instant::from_millis;
        schedule.begin_wait(&replica(1), at(1_000));
        let mut ends =
            |has_no_node, now| schedule.record_preemptors(&replica(1), has_no_node, Duration::from_secs(5), at(now));
        assert_eq!(ends(false, 1_000), at(1_000));
        ends(true, 2_000);
        assert_eq!(ends(false, 60_000), at(60_000));
        ends(true, 64_999);
        assert_eq!(ends(false, 64_999), at(60_000));
        assert_eq!(schedule.since(&replica(1)), Some(at(1_000)));
        schedule.record_placement(&replica(1), false, rules::MIN_STEP, at(70_000));
        let from = schedule.record_preemptors(&replica(1), false, Duration::from_secs(5), at(80_000));
        assert_eq!(from, at(80_000), "the preemption ladder is empty while the replica fits");
    }

    #[test]
    fn replica_that_found_no_node_chooses_before_newer_ones() {
        let mut schedule = Schedule::default();
        let at = Instant::from_millis;
        (1..=3).for_each(|n| schedule.begin_wait(&replica(n), at(1_000)));
        for (n, has_no_node) in [(1, false), (2, true), (3, true), (3, false)] {
            schedule.record_placement(&replica(n), has_no_node, rules::MIN_STEP, at(1_000));
        }
        let rows = |is_job| [1, 2, 3].map(|n| schedule.seniority(&replica(n), is_job));
        assert_eq!(rows(false), [u32::MAX, 0, 0], "also after it has found a node");
        assert_eq!(rows(true), [u32::MAX, 2, 3], "the slots of a job keep their order");
    }

    #[test]
    fn long_waiting_replicas_are_planned_with_new_ones() {
        let mut schedule = Schedule::default();
        let at = Instant::from_millis;
        // The plan puts the first of two replicas on this node.
        let look = |schedule: &mut Schedule, has_no_node, now| {
            for n in 1..=2 {
                let from = schedule.record_placement(&replica(n), has_no_node, rules::MIN_STEP, at(now));
                schedule.reschedule(&replica(n), (n == 1 && !has_no_node).then_some(from));
            }
        };
        (1..=2).for_each(|n| schedule.begin_wait(&replica(n), at(1_000)));
        look(&mut schedule, true, 1_000);
        schedule.begin_wait(&replica(3), at(2_000));
        let all = [replica(3), replica(1), replica(2)];
        assert_eq!(schedule.take_due(at(2_000), 9), all, "room may have become free since the last plan");
        schedule.finish_wait(&replica(3));
        look(&mut schedule, true, 2_000);
        look(&mut schedule, false, 5_000);
        assert_eq!(schedule.take_due(at(5_100), 9), [], "they cause no plan by themselves");
        schedule.begin_wait(&replica(3), at(5_100));
        assert_eq!(schedule.take_due(at(5_100), 9), all);
        schedule.finish_wait(&replica(3));
        look(&mut schedule, false, 5_100);
        assert_eq!(schedule.next_due(), Some(at(5_300)));
        assert_eq!(schedule.take_due(at(5_300), 9), [replica(1), replica(2)], "both are planned together");
        look(&mut schedule, false, 5_300);
        schedule.begin_wait(&replica(4), at(5_300));
        schedule.reschedule(&replica(1), Some(at(5_600)));
        assert_eq!(schedule.take_due(at(5_300), 9), [replica(4)]);
    }

    #[test]
    fn repeated_sweeps_starve_no_replica() {
        let mut schedule = Schedule::default();
        let at = Instant::from_millis;
        (1..=3).for_each(|n| schedule.begin_wait(&replica(n), at(1_000)));
        for (n, now) in (1..=3).zip((1_000..).step_by(300)) {
            schedule.run_sweep(at(now));
            assert_eq!(schedule.take_due(at(now), 1), [replica(n)]);
            schedule.reschedule(&replica(n), None);
            schedule.sweep(at(now));
        }
    }

    #[test]
    fn sweep_after_claims_waits_for_the_claims_of_other_nodes() {
        let mut schedule = Schedule::default();
        let at = Instant::from_millis;
        schedule.begin_wait(&replica(1), at(1_000));
        let plan = |places: &[Option<usize>], nowhere: &[usize]| Plan {
            places: places.into(),
            nowhere: nowhere.into(),
            ..Plan::default()
        };
        schedule.record_plan(&[], &plan(&[Some(0), None], &[1]), at(1_300));
        schedule.sweep_after_claims(at(1_000));
        assert_eq!(schedule.next_sweep(), Some(at(1_000)), "nothing went to others");
        schedule.run_sweep(at(1_000));
        schedule.record_plan(&[], &plan(&[Some(0), None, Some(1)], &[1]), at(1_700));
        schedule.sweep_after_claims(at(1_400));
        assert_eq!(schedule.next_sweep(), Some(at(1_700)));
        schedule.sweep(at(1_500));
        assert_eq!(schedule.next_sweep(), Some(at(1_500)), "other sweeps are not delayed");
        schedule.run_sweep(at(1_500));
        schedule.sweep_after_claims(at(2_000));
        assert_eq!(schedule.next_sweep(), Some(at(2_000)), "later claims are not delayed");
    }

    #[test]
    fn losing_an_expected_replica_triggers_a_sweep() {
        let mut schedule = Schedule::default();
        let at = Instant::from_millis;
        let replicas = [1, 2, 3].map(replica);
        let spec = ServiceSpec::bare(Workload::program("server"));
        let waiting = replicas.each_ref().map(|replica| WaitingReplica { replica, spec: &spec, refused_by: &[] });
        replicas.iter().for_each(|replica| schedule.begin_wait(replica, at(1_000)));
        let plan = |places: &[Option<usize>], here: &[usize]| Plan {
            places: places.into(),
            here: here.into(),
            ..Plan::default()
        };
        schedule.record_plan(&waiting, &plan(&[Some(8), Some(9), None], &[0]), at(1_300));
        schedule.record_plan(&waiting, &plan(&[Some(9)], &[]), at(1_600));
        schedule.cancel_wait(&replicas[1], at(1_400));
        assert_eq!(schedule.next_sweep(), None);
        schedule.cancel_wait(&replicas[0], at(1_400));
        assert_eq!(schedule.next_sweep(), Some(at(1_600)));
    }

    #[test]
    fn replicas_arriving_during_the_pause_are_planned_together() {
        let mut schedule = Schedule::default();
        let at = Instant::from_millis;
        (1..=2).for_each(|n| schedule.begin_wait(&replica(n), at(1_000)));
        assert_eq!(schedule.take_due(at(1_000), 1), [replica(1)]);
        schedule.pause_planning(1_000, at(1_000));
        assert_eq!(schedule.take_due(at(1_000), 9), [replica(2)], "a replica that the plan left out does not wait");
        schedule.pause_planning(1_000, at(1_000));
        (3..=4).for_each(|n| schedule.begin_wait(&replica(n), at(1_000 + u64::from(n))));
        assert_eq!(schedule.next_due(), Some(at(1_100)));
        assert_eq!(schedule.take_due(at(1_099), 9), []);
        assert_eq!(schedule.take_due(at(1_100), 9), [replica(3), replica(4)]);
        schedule.pause_planning(1_000_000, at(1_100));
        schedule.begin_wait(&replica(5), at(1_101));
        assert_eq!(schedule.next_due(), Some(at(1_350)));
    }
}
