//! What to look at, and when: replicas about which something changed, and replicas that wait for an owner.
//!
//! A replica's wait starts once, when it is first seen without a live claim, and the steps of its ladder count from
//! there until somebody claims it. Where a plan finds no place at all, here neither, they count anew from the next plan
//! that finds one: they would long be over, and every node would claim at once.
//!
//! So nobody who could take a replica all the while is ever set back. Nor does it wait for ever where places come and
//! go: a ladder that has begun anew stays until each of its first [`K`] has had its turn, and what has found no place
//! once chooses before all that comes later and matters no more.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, ServiceKey, Slot};
use dunlin_gossip::time::{Duration, Instant};

use crate::claims::rules;
use crate::placement::{K, Plan, Waiting};

/// Changes of the flock that may improve our place on ladders are answered together, at most this often.
const SWEEP_PAUSE: Duration = Duration::from_millis(250);
/// A plan looks at every node. After one, so long for each of them passes until the next, which is about all that came
/// meanwhile: when many nodes die they are found dead one after the other.
const PLAN_PAUSE: Duration = Duration::from_micros(100);

/// From when on the steps of a ladder count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Ladder {
    from: Instant,
    /// By the last plan nobody stands on it.
    is_bare: bool,
    /// It has begun anew, and does not again before this.
    stays_until: Option<Instant>,
}

impl Ladder {
    const fn new(from: Instant) -> Self {
        Self { from, is_bare: false, stays_until: None }
    }

    /// A plan says whether anybody stands on it. If somebody does again it begins anew, so much `later`, and then stays
    /// for a `round`: until each of its first has had its turn. From when on its steps count.
    fn seen(&mut self, is_bare: bool, later: Duration, round: Duration, now: Instant) -> Instant {
        let is_back = core::mem::replace(&mut self.is_bare, is_bare) && !is_bare;
        if is_back && self.stays_until.is_none_or(|at| at <= now) {
            self.from = now + later;
            self.stays_until = Some(self.from + round);
        }
        if planted(Bug::LadderRestarted) { now } else { self.from }
    }

    /// True if a plan found nobody on it, now or earlier.
    const fn has_been_bare(&self) -> bool {
        self.is_bare || self.stays_until.is_some()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Wait {
    /// Of those on which it fits.
    places: Ladder,
    /// Of those that could end something for it.
    ends: Ladder,
    /// None: nothing to do here until something changes.
    due: Option<Instant>,
    /// A plan expected it here, and may have found no room for others beside it.
    is_expected: bool,
    /// When it was last looked what could make way for it, if nothing could.
    vain: Option<Instant>,
}

/// The work list.
#[derive(Clone, Debug, Default)]
pub(super) struct Schedule {
    dirty: BTreeSet<ReplicaKey>,
    waiting: BTreeMap<ReplicaKey, Wait>,
    due: BTreeSet<(Instant, ReplicaKey)>,
    /// Of what waits, all that is planned beside whatever is due: what fits nowhere, since room may have come for it,
    /// and what is about to begin anew.
    beside: BTreeSet<ReplicaKey>,
    sweep_at: Option<Instant>,
    swept: Instant,
    /// By then it is known here who has claimed what the last plan gave to others.
    known_at: Instant,
    /// No plan before this moment.
    rests_until: Instant,
}

impl Schedule {
    /// Marks a replica about which something changed.
    pub(super) fn mark(&mut self, replica: ReplicaKey) {
        self.dirty.insert(replica);
    }

    /// Marks the slots of a service up to `most`, and this node's own slot.
    pub(super) fn mark_all(&mut self, service: &ServiceKey, most: u32, me: NodeId) {
        let slots = (1..=most).map(Slot::Number).chain([Slot::Node(me)]);
        slots.for_each(|slot| self.mark(ReplicaKey { service: service.clone(), slot }));
    }

    /// Takes at most `most` marked replicas.
    pub(super) fn take_dirty(&mut self, most: usize) -> BTreeSet<ReplicaKey> {
        // Nearly always that is all, which costs less at once than one by one.
        if self.dirty.len() <= most {
            return core::mem::take(&mut self.dirty);
        }
        core::iter::from_fn(|| self.dirty.pop_first()).take(most).collect()
    }

    pub(super) fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Begins the wait of a replica that has no owner. One that waits already becomes due.
    pub(super) fn begin_wait(&mut self, replica: &ReplicaKey, now: Instant) {
        if !self.waiting.contains_key(replica) {
            let ladder = Ladder::new(now);
            let wait = Wait { places: ladder, ends: ladder, due: Some(now), is_expected: false, vain: None };
            self.waiting.insert(replica.clone(), wait);
            self.due.insert((now, replica.clone()));
        } else {
            self.reschedule(replica, Some(now));
        }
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
        if let Some(due) = wait.due {
            self.due.remove(&(due, replica.clone()));
        }
        self.beside.remove(replica);
        Some(wait)
    }

    /// Pauses planning after a plan, in proportion to the number of nodes. Due replicas that the plan left out do not wait.
    pub(super) fn pause_planning(&mut self, nodes: usize, now: Instant) {
        if self.due.first().is_some_and(|(at, _)| *at <= now) {
            return;
        }
        let pause = PLAN_PAUSE.saturating_mul(u32::try_from(nodes).unwrap_or(u32::MAX));
        self.rests_until = now + pause.min(SWEEP_PAUSE);
    }

    /// Records a plan. By `known_at`, the claims that it gave to other nodes have arrived here.
    pub(super) fn record_plan(&mut self, planned: &[Waiting<'_>], plan: &Plan, known_at: Instant) {
        for waiting in plan.here.iter().filter_map(|index| planned.get(*index)) {
            // Also if a later plan gives it to others: those for which there was no room are not looked at by that.
            self.waiting.get_mut(waiting.replica).into_iter().for_each(|wait| wait.is_expected = true);
        }
        let mine = plan.places.iter().filter(|place| **place == Some(0)).count();
        if mine + plan.nowhere.len() < plan.places.len() {
            self.known_at = known_at;
        }
    }

    /// Takes at most `most` replicas to plan now. The caller must end or [`Schedule::reschedule`] the wait of each.
    pub(super) fn take_due(&mut self, now: Instant, most: usize) -> Vec<ReplicaKey> {
        let mut out = Vec::new();
        if self.rests_until > now {
            return out;
        }
        while out.len() < most && self.due.first().is_some_and(|(at, _)| *at <= now) {
            let Some((_, replica)) = self.due.pop_first() else { break };
            if let Some(wait) = self.waiting.get_mut(&replica) {
                wait.due = None;
                self.beside.remove(&replica);
                out.push(replica);
            }
        }
        // What comes alone would take the room that others wait for.
        while !out.is_empty() && out.len() < most {
            let Some(replica) = self.beside.pop_first() else { break };
            self.reschedule(&replica, None);
            out.push(replica);
        }
        out
    }

    /// Sets when a waiting replica is due. With none, it is due only after a change.
    pub(super) fn reschedule(&mut self, replica: &ReplicaKey, at: Option<Instant>) {
        if let Some(wait) = self.waiting.get_mut(replica) {
            if let Some(old) = core::mem::replace(&mut wait.due, at) {
                self.due.remove(&(old, replica.clone()));
            }
            if let Some(at) = at {
                self.due.insert((at, replica.clone()));
            }
        }
    }

    /// When the steps of a waiting replica's ladder began to count.
    pub(super) fn since(&self, replica: &ReplicaKey) -> Option<Instant> {
        self.waiting.get(replica).map(|wait| wait.places.from)
    }

    /// Records whether a plan found a place for a replica, and returns when its ladder began. A ladder restarts one `step`
    /// late: a node hears of its own free room first, and would otherwise take everything that waits.
    pub(super) fn record_placement(
        &mut self,
        replica: &ReplicaKey,
        is_bare: bool,
        step: Duration,
        now: Instant,
    ) -> Instant {
        let Some(wait) = self.waiting.get_mut(replica) else { return now };
        // Nothing has to end for what has a place.
        wait.ends.is_bare |= !is_bare;
        let from = wait.places.seen(is_bare, step, rules::wait(K, step), now);
        if is_bare || from > now {
            self.beside.insert(replica.clone());
        }
        from
    }

    /// The rank of a waiting replica among those of equal priority; the lowest chooses first. A replica that once found no
    /// place comes before newer ones, which could otherwise take every room that it waits for. Slots of a job keep their order.
    pub(super) fn row(&self, replica: &ReplicaKey, is_job: bool) -> u32 {
        let has_waited = self.waiting.get(replica).is_some_and(|wait| wait.places.has_been_bare());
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
        is_bare: bool,
        round: Duration,
        now: Instant,
    ) -> Instant {
        let wait = self.waiting.get_mut(replica);
        wait.map_or(now, |wait| wait.ends.seen(is_bare, Duration::ZERO, round, now))
    }

    /// Records the result of a search for replicas to preempt.
    pub(super) fn record_search(&mut self, replica: &ReplicaKey, is_vain: bool, now: Instant) {
        self.waiting.get_mut(replica).into_iter().for_each(|wait| wait.vain = is_vain.then_some(now));
    }

    /// When the last search for replicas to preempt took place, if it failed.
    pub(super) fn last_failed_search(&self, replica: &ReplicaKey) -> Option<Instant> {
        self.waiting.get(replica).and_then(|wait| wait.vain)
    }

    /// How many replicas wait for an owner, as far as this node knows.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Makes all waiting replicas due soon.
    pub(super) fn sweep(&mut self, at: Instant) {
        if !self.waiting.is_empty() {
            let at = at.max(self.swept + SWEEP_PAUSE);
            self.sweep_at = Some(self.sweep_at.map_or(at, |planned| planned.min(at)));
        }
    }

    /// Sweeps once the claims from the last plan have arrived. A node learns of its own claims first, and by those alone it
    /// would look best for replicas that others are just claiming.
    pub(super) fn sweep_after_claims(&mut self, now: Instant) {
        self.sweep(now.max(self.known_at));
    }

    /// Does a sweep that is due.
    pub(super) fn run_sweep(&mut self, now: Instant) {
        if self.sweep_at.is_none_or(|at| at > now) {
            return;
        }
        (self.sweep_at, self.swept) = (None, now);
        self.due.clear();
        for (replica, wait) in &mut self.waiting {
            // What was not looked at since the last one keeps its turn: others come first by name alone.
            let due = wait.due.map_or(now, |at| at.min(now));
            wait.due = Some(due);
            self.due.insert((due, replica.clone()));
        }
    }

    /// When a waiting replica is due.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| self.rests_until.max(*at))
    }

    pub(super) fn next_sweep(&self) -> Option<Instant> {
        self.sweep_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_gossip::model::{ServiceName, ServiceSpec, StackName, Workload};

    fn replica(n: u32) -> ReplicaKey {
        let stack = StackName::new("shop").expect("a name");
        ReplicaKey {
            service: ServiceKey { stack, service: ServiceName::new("web").expect("a name") },
            slot: Slot::Number(n),
        }
    }

    #[test]
    fn what_changed_is_looked_at_in_order_and_in_slices() {
        let mut schedule = Schedule::default();
        [3, 1, 2].map(replica).into_iter().for_each(|changed| schedule.mark(changed));
        assert_eq!(schedule.take_dirty(2), BTreeSet::from([replica(1), replica(2)]));
        assert_eq!(schedule.take_dirty(2), BTreeSet::from([replica(3)]));
        assert!(!schedule.has_dirty());
    }

    #[test]
    fn a_wait_starts_once() {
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
    fn a_ladder_begins_anew_where_there_was_no_place_and_then_stays_for_a_round() {
        let (mut schedule, at) = (Schedule::default(), Instant::from_millis);
        schedule.begin_wait(&replica(1), at(1_000));
        let mut placed = |is_bare, now| schedule.record_placement(&replica(1), is_bare, rules::MIN_STEP, at(now));
        assert_eq!(placed(false, 1_000), at(1_000));
        assert_eq!(placed(false, 60_000), at(1_000), "somebody could take it all the while");
        placed(true, 60_000);
        assert_eq!(placed(false, 70_000), at(70_300), "who hears of it first waits for what others know");
        // The first eight have had their turns by 72.7 s.
        for now in (70_100..72_700).step_by(100) {
            placed(true, now);
            assert_eq!(placed(false, now), at(70_300), "what comes and goes sets nobody back");
        }
        placed(true, 72_700);
        assert_eq!(placed(false, 80_000), at(80_300), "the news of others takes as long the next time");
    }

    #[test]
    fn who_could_end_something_has_a_ladder_that_begins_anew_by_itself() {
        let (mut schedule, at) = (Schedule::default(), Instant::from_millis);
        schedule.begin_wait(&replica(1), at(1_000));
        let mut ends = |is_bare, now| schedule.record_preemptors(&replica(1), is_bare, Duration::from_secs(5), at(now));
        assert_eq!(ends(false, 1_000), at(1_000));
        ends(true, 2_000);
        assert_eq!(ends(false, 60_000), at(60_000));
        ends(true, 64_999);
        assert_eq!(ends(false, 64_999), at(60_000));
        assert_eq!(schedule.since(&replica(1)), Some(at(1_000)));
        schedule.record_placement(&replica(1), false, rules::MIN_STEP, at(70_000));
        let from = schedule.record_preemptors(&replica(1), false, Duration::from_secs(5), at(80_000));
        assert_eq!(from, at(80_000), "while it has a place nothing ends for it");
    }

    #[test]
    fn what_has_found_no_place_chooses_before_what_comes_later() {
        let (mut schedule, at) = (Schedule::default(), Instant::from_millis);
        (1..=3).for_each(|n| schedule.begin_wait(&replica(n), at(1_000)));
        for (n, is_bare) in [(1, false), (2, true), (3, true), (3, false)] {
            schedule.record_placement(&replica(n), is_bare, rules::MIN_STEP, at(1_000));
        }
        let rows = |is_job| [1, 2, 3].map(|n| schedule.row(&replica(n), is_job));
        assert_eq!(rows(false), [u32::MAX, 0, 0], "also once it has one");
        assert_eq!(rows(true), [u32::MAX, 2, 3], "a job is worked off in its order");
    }

    #[test]
    fn what_has_waited_long_chooses_beside_what_comes() {
        let (mut schedule, at) = (Schedule::default(), Instant::from_millis);
        // Of two replicas the first has its place here.
        let look = |schedule: &mut Schedule, is_bare, now| {
            for n in 1..=2 {
                let from = schedule.record_placement(&replica(n), is_bare, rules::MIN_STEP, at(now));
                schedule.reschedule(&replica(n), (n == 1 && !is_bare).then_some(from));
            }
        };
        (1..=2).for_each(|n| schedule.begin_wait(&replica(n), at(1_000)));
        look(&mut schedule, true, 1_000);
        schedule.begin_wait(&replica(3), at(2_000));
        let all = [replica(3), replica(1), replica(2)];
        assert_eq!(schedule.take_due(at(2_000), 9), all, "room may have come, and nobody has looked yet");
        schedule.finish_wait(&replica(3));
        look(&mut schedule, true, 2_000);
        look(&mut schedule, false, 5_000);
        assert_eq!(schedule.take_due(at(5_100), 9), [], "for itself it waits");
        schedule.begin_wait(&replica(3), at(5_100));
        assert_eq!(schedule.take_due(at(5_100), 9), all);
        schedule.finish_wait(&replica(3));
        look(&mut schedule, false, 5_100);
        assert_eq!(schedule.next_due(), Some(at(5_300)));
        assert_eq!(schedule.take_due(at(5_300), 9), [replica(1), replica(2)], "then both, as they were planned");
        look(&mut schedule, false, 5_300);
        schedule.begin_wait(&replica(4), at(5_300));
        schedule.reschedule(&replica(1), Some(at(5_600)));
        assert_eq!(schedule.take_due(at(5_300), 9), [replica(4)]);
    }

    #[test]
    fn sweeps_starve_nobody() {
        let (mut schedule, at) = (Schedule::default(), Instant::from_millis);
        (1..=3).for_each(|n| schedule.begin_wait(&replica(n), at(1_000)));
        for (n, now) in (1..=3).zip((1_000..).step_by(300)) {
            schedule.run_sweep(at(now));
            assert_eq!(schedule.take_due(at(now), 1), [replica(n)]);
            schedule.reschedule(&replica(n), None);
            schedule.sweep(at(now));
        }
    }

    #[test]
    fn claims_make_nobody_look_again_before_those_of_others_are_known() {
        let (mut schedule, at) = (Schedule::default(), Instant::from_millis);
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
        assert_eq!(schedule.next_sweep(), Some(at(1_500)), "all else is answered as soon as ever");
        schedule.run_sweep(at(1_500));
        schedule.sweep_after_claims(at(2_000));
        assert_eq!(schedule.next_sweep(), Some(at(2_000)), "and so are claims that come later");
    }

    #[test]
    fn what_was_expected_here_and_goes_to_others_leaves_room_for_what_waits() {
        let (mut schedule, at) = (Schedule::default(), Instant::from_millis);
        let (replicas, spec) = ([1, 2, 3].map(replica), ServiceSpec::bare(Workload::program("server")));
        let waiting = replicas.each_ref().map(|replica| Waiting { replica, spec: &spec, refused_by: &[] });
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
    fn what_comes_soon_after_a_plan_is_planned_together() {
        let (mut schedule, at) = (Schedule::default(), Instant::from_millis);
        (1..=2).for_each(|n| schedule.begin_wait(&replica(n), at(1_000)));
        assert_eq!(schedule.take_due(at(1_000), 1), [replica(1)]);
        schedule.pause_planning(1_000, at(1_000));
        assert_eq!(schedule.take_due(at(1_000), 9), [replica(2)], "what a plan left out does not wait");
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
