//! Decides which runs of a cron service are open, that is, may be worked on now.
//!
//! The answer depends on the deploy, the cluster's wall clock, the finish records (which only grow) and the runs known
//! to have started. Each node computes it without a leader. A node with less information may briefly open other runs,
//! so a run executes at least once.
//!
//! A run is never reopened once its end is known. Runs older than the kept history stay closed too, because their
//! finish records are gone.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, Cron, MissedPolicy, Overlap, ReplicaKey, ServiceKey, Slot, SlotResult};
use dunlin_gossip::time::Wall;

use super::View;
use crate::dates::Dates;

/// The maximum number of overlapping runs, so that runs that never end do not pile up.
pub(crate) const MOST_RUNS: usize = 64;
/// How long a run waits for the one that it replaces, beyond its time to stop. A guess: enough for the kill and its
/// news. The wait has an end, so that a process which cannot be killed does not stop the schedule.
const KILL_TIME_S: u64 = 10;
/// For this long before a run is replaced, none of its slots is claimed a second time. Two nodes' clocks can be that
/// far apart, so the slot's owner may have stopped it for the next run already.
const CLOSING_S: u64 = 10;

/// The run state of all cron services.
#[derive(Clone, Debug, Default)]
pub(super) struct Crons(BTreeMap<ServiceKey, Runs>);

/// The run state of one cron service.
#[derive(Clone, Debug)]
struct Runs {
    cron: Cron,
    /// None if this version does not know the time zone. No run is ever due on this node then.
    dates: Option<Dates>,
    /// Unfinished runs that some node is known to have started, or that have stopped another. They have no deadline.
    begun: BTreeSet<u64>,
    /// The open runs, as of the last evaluation.
    open: BTreeSet<u64>,
    /// Runs that were due earlier than this have been replaced.
    replaced: u64,
    /// The newest replaced run that was still active, and when the wait for it ends.
    stopping: (u64, u64),
    /// True while the open run waits for that one.
    is_waiting: bool,
    /// True while the open run is about to be replaced.
    is_closing: bool,
    /// The slots of the open run that have had a claim. Only `overlap: replace` records them.
    claimed_slots: BTreeSet<Slot>,
    /// Runs that were due before this count as ended, even without finish records.
    floor: u64,
    /// When the next run is due, as of the last evaluation.
    next: Option<u64>,
}

/// A run that has ended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct EndedRun {
    /// When it was due (seconds since 1970).
    pub(super) due: u64,
    /// When the last of its slots ended.
    pub(super) at: Wall,
    /// The stamp of its newest finish record.
    pub(super) stamp: Hlc,
}

impl EndedRun {
    /// False for a future run that a node with a fast clock ran early: it must not close the runs before it. True for a
    /// run that ended after it was due, even if this node's clock is behind, or runs without history would repeat.
    const fn is_due(&self, now: u64) -> bool {
        self.due <= now || self.due.saturating_mul(1_000) <= self.at.0
    }
}

/// The result of evaluating a schedule.
pub(crate) struct RunChanges {
    /// The runs that were opened or closed.
    pub(crate) touched: BTreeSet<u64>,
    /// When to evaluate again (seconds since 1970).
    pub(crate) again: Option<u64>,
}

impl Runs {
    fn new(cron: Cron) -> Self {
        Self {
            cron,
            dates: Dates::of(&cron),
            begun: BTreeSet::new(),
            open: BTreeSet::new(),
            replaced: 0,
            stopping: (0, 0),
            is_waiting: false,
            is_closing: false,
            claimed_slots: BTreeSet::new(),
            floor: 0,
            next: None,
        }
    }

    /// Recomputes the open runs. `claimed` has the runs with any claim, `going` those still active on a live node, and
    /// `ended` the ended runs, newest first. A run gets `grace_s` seconds to stop.
    fn judge(
        &mut self,
        now: u64,
        claimed: &BTreeSet<u64>,
        going: &BTreeSet<u64>,
        ended: &[EndedRun],
        grace_s: u64,
    ) -> RunChanges {
        let since = self.cron.job.since.wall().0 / 1_000;
        let mut due = ended.iter().filter(|ended| ended.is_due(now));
        self.floor = due.nth(self.cron.history_len() - 1).map_or(0, |ended| ended.due);
        let floor = if planted(Bug::CronFloorForgotten) { since } else { self.floor.max(since) };
        let is_over = |run: u64| ended.iter().any(|ended| ended.due == run);
        self.begun.extend(claimed);
        self.begun.retain(|run| *run > floor && !is_over(*run) && !planted(Bug::BegunForgotten));
        let (mut open, latest, next) = match &self.dates {
            None => (BTreeSet::new(), None, None),
            Some(dates) => (self.begun.clone(), dates.upto(now, floor), dates.after(now)),
        };
        let window = self.cron.window_s();
        let is_fresh = |run: u64| window.is_none_or(|window| now < run.saturating_add(window));
        let may_begin = |run: u64| is_fresh(run) && !is_over(run);
        // A run from an earlier deploy is not open, but may still be running.
        let is_free = open.is_empty() && !going.iter().any(|run| *run > self.floor && !is_over(*run));
        let waits_before = (self.is_waiting, self.is_closing);
        self.is_waiting = false;
        match self.cron.overlap {
            Overlap::Allow => {
                let places = MOST_RUNS.saturating_sub(open.len());
                open.extend(
                    self.due(latest, floor).take_while(|run| is_fresh(*run)).filter(|run| !is_over(*run)).take(places),
                );
            }
            // Skip a run that came due before the previous one ended.
            Overlap::Forbid if is_free || planted(Bug::OverlapAllowed) => {
                let has_waited = |run: &u64| ended.iter().all(|ended| ended.due >= *run || ended.at.0 <= *run * 1_000);
                open.extend(latest.filter(|run| may_begin(*run) && has_waited(run)));
            }
            Overlap::Forbid => {}
            Overlap::Replace => {
                let newest = latest.max(open.last().copied());
                self.replaced = newest.unwrap_or(0);
                open.retain(|run| Some(*run) == newest);
                open.extend(latest.filter(|run| Some(*run) == newest && may_begin(*run)));

                // A run has ended at its first failed slot, but its other slots may still be stopping.
                let previous = going.range(..self.replaced).next_back();
                self.is_waiting = previous.is_some_and(|run| self.await_stop(*run, now, grace_s))
                    && !claimed.contains(&self.replaced);
                if self.is_waiting {
                    self.begun.extend(&open);
                }
            }
        }
        let ends = open.iter().filter(|run| !self.begun.contains(run)).filter_map(|run| Some(run + window?));
        let wait_end = self.is_waiting.then_some(self.stopping.1);
        let is_replaceable = self.cron.overlap == Overlap::Replace && !open.is_empty();
        let closes_at = next.filter(|_| is_replaceable).map(|next| next.saturating_sub(CLOSING_S));
        let again = ends.chain(closes_at).filter(|at| *at > now).chain(next).chain(wait_end).min();
        self.is_closing = closes_at.is_some_and(|at| at <= now);
        self.next = next;
        let old = core::mem::replace(&mut self.open, open.clone());
        let touched = if waits_before == (self.is_waiting, self.is_closing) { &old ^ &open } else { &old | &open };
        RunChanges { touched, again }
    }

    /// Records the slots that have a claim now, and forgets those of the runs that are no longer open.
    fn record_claims(&mut self, slots: Vec<Slot>) {
        if self.cron.overlap == Overlap::Replace {
            self.claimed_slots.extend(slots);
        }
        self.claimed_slots.retain(|slot| matches!(slot, Slot::Run(due, _) if self.open.contains(due)));
    }

    /// True if a slot waits for the stop of the replaced run, or may have been stopped for the next one.
    fn delays_claim(&self, slot: Slot) -> bool {
        self.is_waiting || (self.is_closing && self.claimed_slots.contains(&slot))
    }

    /// Begins the wait for a replaced run, once for each run. Returns true while that wait lasts.
    fn await_stop(&mut self, run: u64, now: u64, grace_s: u64) -> bool {
        if run > self.stopping.0 {
            // `pre_stop` and the signal each get the grace period.
            self.stopping = (run, now.saturating_add(grace_s.saturating_mul(2)).saturating_add(KILL_TIME_S));
        }
        let (awaited, end) = self.stopping;
        run == awaited && now < end
    }

    /// The runs that have come due, newest first. With `MissedPolicy::RunOnce`, only the newest.
    fn due(&self, latest: Option<u64>, floor: u64) -> impl Iterator<Item = u64> {
        let earlier = move |run: &u64| match self.cron.missed {
            MissedPolicy::RunOnce => None,
            MissedPolicy::Skip => self.dates.as_ref()?.upto(run - 1, floor),
        };
        core::iter::successors(latest, earlier).take(MOST_RUNS)
    }
}

impl View {
    /// Sets, changes or removes a service's schedule.
    pub(super) fn set_cron(&mut self, service: &ServiceKey, cron: Option<Cron>) {
        let Some(cron) = cron else { return drop(self.crons.0.remove(service)) };
        match self.crons.0.get_mut(service) {
            Some(runs) if runs.cron.has_same_schedule(&cron) => runs.cron = cron,
            Some(runs) => (runs.cron, runs.dates) = (cron, Dates::of(&cron)),
            None => {
                self.crons.0.insert(service.clone(), Runs::new(cron));
            }
        }
    }

    /// Recomputes a service's open runs for the given time.
    pub(crate) fn update_open_runs(&mut self, service: &ServiceKey, wall: Wall) -> Option<RunChanges> {
        let ended = self.ledgers.ended(service, self.crons.0.get(service)?.cron.job.completions);
        let claimed = self.claimed_runs(service, |_, _| true);
        // A run is active until its finish record exists, whatever the phase of its claim.
        let going = self.claimed_runs(service, |node, alloc| self.is_up(node) && self.finish(&alloc.replica).is_none());
        let grace_s = self.services().get(service).map_or(0, |current| current.service.spec.stop.grace.as_secs());
        let slots = self.of_service(service).map(|(.., alloc)| alloc.replica.slot).collect();

        let runs = self.crons.0.get_mut(service)?;
        let changes = runs.judge(wall.0 / 1_000, &claimed, &going, &ended, grace_s);
        runs.record_claims(slots);
        Some(changes)
    }

    /// The runs of a service that have a claim that matches the predicate.
    fn claimed_runs(&self, service: &ServiceKey, is_meant: impl Fn(NodeId, &Allocation) -> bool) -> BTreeSet<u64> {
        let meant = self.of_service(service).filter(|(node, _, alloc)| is_meant(*node, alloc));
        let dues = meant.filter_map(|(.., alloc)| match alloc.replica.slot {
            Slot::Run(due, _) => Some(due),
            Slot::Number(_) | Slot::Node(_) => None,
        });
        dues.collect()
    }

    /// The cron services.
    pub(crate) fn scheduled(&self) -> impl Iterator<Item = &ServiceKey> {
        self.crons.0.keys()
    }

    /// The slots of a service's open runs, in order.
    pub fn open_runs(&self, service: &ServiceKey) -> impl Iterator<Item = Slot> + use<> {
        let runs = self.crons.0.get(service).map(|runs| (runs.open.clone(), runs.cron.job.completions));
        let (open, count) = runs.unwrap_or_default();
        open.into_iter().flat_map(move |due| (1..=count).map(move |n| Slot::Run(due, n)))
    }

    /// All slots of the given runs.
    pub(crate) fn slots_of_runs(&self, service: &ServiceKey, runs: &BTreeSet<u64>) -> Vec<Slot> {
        let count = self.crons.0.get(service).map_or(0, |runs| runs.cron.job.completions);
        runs.iter().flat_map(|due| (1..=count).map(|n| Slot::Run(*due, n))).collect()
    }

    /// When the next run of a service is due (seconds since 1970), as of the last evaluation.
    #[must_use]
    pub fn next_run(&self, service: &ServiceKey) -> Option<u64> {
        self.crons.0.get(service)?.next
    }

    /// True while a run may be worked on.
    pub(crate) fn is_open_run(&self, service: &ServiceKey, due: u64) -> bool {
        self.crons.0.get(service).is_some_and(|runs| runs.open.contains(&due))
    }

    /// True while `overlap: replace` keeps a slot of an open run from being claimed.
    pub(super) fn delays_run(&self, replica: &ReplicaKey) -> bool {
        self.crons.0.get(&replica.service).is_some_and(|runs| runs.delays_claim(replica.slot))
    }

    /// True if a later run replaces this one.
    pub(crate) fn is_replaced(&self, service: &ServiceKey, due: u64) -> bool {
        self.crons.0.get(service).is_some_and(|runs| runs.cron.overlap == Overlap::Replace && due < runs.replaced)
    }

    /// The due time below which all runs have ended. It uses only finish records stamped before `moment`, which other
    /// nodes have too.
    pub(super) fn floor_before(&self, service: &ServiceKey, moment: Hlc) -> u64 {
        let Some(runs) = self.crons.0.get(service) else { return 0 };
        let ended = self.ledgers.ended(service, runs.cron.job.completions);
        let now = moment.wall().0 / 1_000;
        let mut old = ended.iter().filter(|ended| ended.stamp < moment && ended.is_due(now));
        old.nth(runs.cron.history_len() - 1).map_or(0, |ended| ended.due)
    }

    /// True if so many later runs have ended that this one has dropped out of the history.
    pub(crate) fn is_past(&self, service: &ServiceKey, due: u64) -> bool {
        self.crons.0.get(service).is_some_and(|runs| due < runs.floor)
    }

    /// The recent runs of a service, newest first: the due time and the finish records of each.
    #[must_use]
    pub fn last_runs(&self, service: &ServiceKey) -> Vec<(u64, Vec<&SlotResult>)> {
        let mut runs: BTreeMap<u64, Vec<&SlotResult>> = BTreeMap::new();
        for finish in self.finished(service) {
            if let ReplicaKey { slot: Slot::Run(due, _), .. } = finish.replica {
                runs.entry(due).or_default().push(finish);
            }
        }
        runs.into_iter().rev().collect()
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::Job;
    use dunlin_gossip::time::Duration;

    use super::*;
    use crate::jobs::cron::parse;

    const GRACE_S: u64 = 30;
    const HOUR: u64 = 3_600;

    fn hourly() -> Cron {
        let since = Hlc::from_wall(Wall((9 * HOUR + 1) * 1_000));
        Cron::of(parse("@hourly").expect("a calendar"), Job { since, ..Job::default() })
    }

    /// The open runs at the given hour and second. Runs are named by their hour; `ended` also has the end time.
    fn open(runs: &mut Runs, hour: u64, seconds: u64, claimed: &[u64], ended: &[(u64, u64)]) -> Vec<u64> {
        let end = |(due, at): &(u64, u64)| EndedRun { due: due * HOUR, at: Wall(at * 1_000), stamp: Hlc(0) };
        let mut ended: Vec<EndedRun> = ended.iter().map(end).collect();
        ended.sort_by(|a, b| b.cmp(a));
        let claimed: BTreeSet<u64> = claimed.iter().map(|due| due * HOUR).collect();
        runs.judge(hour * HOUR + seconds, &claimed, &claimed, &ended, GRACE_S);
        runs.open.iter().map(|due| due / HOUR).collect()
    }

    #[test]
    fn run_due_before_deploy_is_skipped() {
        let mut runs = Runs::new(hourly());
        assert!(open(&mut runs, 9, 5, &[], &[]).is_empty());
        assert_eq!(runs.next, Some(10 * HOUR));
        assert_eq!(open(&mut runs, 10, 0, &[], &[]), [10]);
        assert!(open(&mut runs, 10, 60, &[], &[(10, 10 * HOUR + 30)]).is_empty());
    }

    #[test]
    fn slot_is_not_claimed_again_just_before_its_run_is_replaced() {
        let mut runs = Runs::new(Cron { overlap: Overlap::Replace, ..hourly() });
        let [first, second] = [1, 2].map(|n| Slot::Run(10 * HOUR, n));
        let claimed = BTreeSet::from([10 * HOUR]);
        let closes_at = 11 * HOUR - CLOSING_S;
        assert_eq!(runs.judge(closes_at - 1, &claimed, &claimed, &[], GRACE_S).again, Some(closes_at));
        runs.record_claims([first].into());
        assert!(!runs.delays_claim(first));

        runs.judge(closes_at, &BTreeSet::new(), &BTreeSet::new(), &[], GRACE_S);
        runs.record_claims(Vec::new());
        assert!(runs.delays_claim(first));
        assert!(!runs.delays_claim(second));

        assert_eq!(open(&mut runs, 11, 0, &[], &[]), [11]);
        runs.record_claims(Vec::new());
        assert!(runs.claimed_slots.is_empty());
    }

    #[test]
    fn only_latest_missed_run_is_caught_up() {
        let mut every = Runs::new(hourly());
        assert_eq!(open(&mut every, 15, 1_800, &[], &[]), [15]);
        let deadline = Some(Duration::from_secs(600));
        let mut soon = Runs::new(Cron { deadline, ..hourly() });
        assert!(open(&mut soon, 15, 1_800, &[], &[]).is_empty());
        assert_eq!(open(&mut soon, 16, 599, &[], &[]), [16]);
        // A started run stays open past its deadline on every node that has seen its claim.
        assert_eq!(open(&mut soon, 16, 599, &[16], &[]), [16]);
        assert_eq!(open(&mut soon, 16, 1_800, &[], &[]), [16]);
        assert!(open(&mut soon, 16, 1_801, &[], &[(16, 17 * HOUR)]).is_empty());
    }

    #[test]
    fn missed_skip_applies_deadline_to_each_run() {
        let deadline = Some(Duration::from_secs(2 * HOUR));
        let mut both = Runs::new(Cron { missed: MissedPolicy::Skip, deadline, ..hourly() });
        assert_eq!(open(&mut both, 15, 1_800, &[], &[]), [14, 15]);
        let mut grace = Runs::new(Cron { missed: MissedPolicy::Skip, ..hourly() });
        assert_eq!(open(&mut grace, 15, 59, &[], &[]), [15]);
        assert!(open(&mut grace, 15, 60, &[], &[]).is_empty());
    }

    #[test]
    fn overlap_policy_allows_skips_or_replaces_run() {
        let mut allow = Runs::new(hourly());
        assert_eq!(open(&mut allow, 11, 0, &[10], &[]), [10, 11]);
        let mut forbid = Runs::new(Cron { overlap: Overlap::Forbid, ..hourly() });
        assert_eq!(open(&mut forbid, 11, 0, &[10], &[]), [10]);
        // The run ends at 11:30, so the 11:00 run is skipped regardless of the `missed` policy.
        let ended = [(10, 11 * HOUR + 1_800)];
        assert!(open(&mut forbid, 11, 1_801, &[], &ended).is_empty());
        assert_eq!(open(&mut forbid, 12, 0, &[], &ended), [12]);
        let mut replace = Runs::new(Cron { overlap: Overlap::Replace, ..hourly() });
        assert_eq!(open(&mut replace, 10, 5, &[10], &[]), [10]);
        assert_eq!(open(&mut replace, 11, 0, &[10], &[]), [11]);
        assert_eq!(replace.replaced, 11 * HOUR);
        // A node with a fast clock has claimed the next run, which replaces this one.
        assert_eq!(open(&mut replace, 11, 3_590, &[12], &[]), [12]);
    }

    #[test]
    fn run_that_never_stops_delays_only_one_replacing_run() {
        let mut replace =
            Runs::new(Cron { overlap: Overlap::Replace, deadline: Some(Duration::from_secs(5)), ..hourly() });
        let old = BTreeSet::from([10 * HOUR]);
        let wait = 2 * GRACE_S + KILL_TIME_S;
        assert_eq!(replace.judge(11 * HOUR, &old, &old, &[], GRACE_S).again, Some(11 * HOUR + wait));

        let mut is_waiting = |hour, seconds, active: &[u64]| {
            assert_eq!(open(&mut replace, hour, seconds, active, &[]), [hour], "the deadline does not close it");
            replace.is_waiting
        };
        assert!(is_waiting(11, wait - 1, &[10]));
        assert!(!is_waiting(11, wait, &[10]));
        assert!(is_waiting(12, 0, &[10, 11]));
        assert!(!is_waiting(12, 1, &[10]));
        assert!(!is_waiting(13, 0, &[10]));
    }

    #[test]
    fn replacing_run_waits_for_the_other_slots_of_a_failed_run() {
        let mut replace = Runs::new(Cron { overlap: Overlap::Replace, ..hourly() });
        let failed = [(10, 10 * HOUR + 5)];
        open(&mut replace, 11, 0, &[10], &failed);
        assert!(replace.is_waiting);
        open(&mut replace, 11, 1, &[], &failed);
        assert!(!replace.is_waiting);
    }

    #[test]
    fn overlap_forbid_waits_for_run_of_earlier_deploy() {
        assert_eq!(open(&mut Runs::new(hourly()), 10, 0, &[8], &[]), [10]);
        let mut forbid = Runs::new(Cron { overlap: Overlap::Forbid, ..hourly() });
        assert!(open(&mut forbid, 10, 0, &[8], &[]).is_empty());
        let ended = [(8, 10 * HOUR + 1_800)];
        assert!(open(&mut forbid, 10, 1_801, &[8], &ended).is_empty());
        assert_eq!(open(&mut forbid, 11, 0, &[8], &ended), [11]);
        // The old run's node has died, and no other node continues that run.
        let mut forbid = Runs::new(Cron { overlap: Overlap::Forbid, ..hourly() });
        forbid.judge(10 * HOUR, &BTreeSet::from([8 * HOUR]), &BTreeSet::new(), &[], GRACE_S);
        assert_eq!(forbid.open, BTreeSet::from([10 * HOUR]));
    }

    #[test]
    fn run_older_than_history_is_not_repeated() {
        let mut runs = Runs::new(Cron { history: 2, ..hourly() });
        assert_eq!(open(&mut runs, 10, 0, &[10], &[]), [10]);
        let ended = [(12, 12 * HOUR + 9), (13, 13 * HOUR + 9)];
        assert!(open(&mut runs, 13, 60, &[10, 11], &ended).is_empty());
        assert_eq!(runs.floor, 12 * HOUR);
    }

    #[test]
    fn runs_started_early_by_fast_clock_do_not_block_earlier_runs() {
        let mut runs = Runs::new(Cron { history: 2, ..hourly() });
        let early = [(14, 10 * HOUR + 9), (15, 10 * HOUR + 99)];
        assert_eq!(open(&mut runs, 11, 0, &[], &early), [11]);
        assert!(open(&mut runs, 14, 0, &[], &early).is_empty(), "it has been run");
        assert!(open(&mut runs, 15, 0, &[], &early).is_empty());
        assert_eq!(runs.floor, 14 * HOUR);
        // A node with a slow clock respects the runs that others have finished.
        let in_time = [(14, 14 * HOUR + 9), (15, 15 * HOUR + 9)];
        assert!(open(&mut runs, 11, 0, &[], &in_time).is_empty());
    }

    #[test]
    fn overlapping_runs_are_capped() {
        let mut runs = Runs::new(hourly());
        let claimed: Vec<u64> = (10..10 + MOST_RUNS as u64).collect();
        let now = 10 + MOST_RUNS as u64;
        assert_eq!(open(&mut runs, now, 0, &claimed, &[]).len(), MOST_RUNS);
    }
}
