//! Tracks jobs: which slots are finished, and which may start.
//!
//! Both are derived from finish records, which only accumulate. A slot is finished once any node has recorded that.
//! Slots start in order, `parallelism` at a time. A node with less information never opens a later slot than others do.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, Epoch, Job, Mode, Phase, ReplicaKey, RevisionId, ServiceKey, Slot, SlotResult};
use dunlin_gossip::state::State;
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Record, RecordId};

use super::apply::{Change, service_key};
use super::cron::EndedRun;
use super::{InForce, View};

/// The ledgers of all jobs.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledgers(BTreeMap<ServiceKey, Ledger>);

/// The finish records of one job, and their totals for the revision in force.
#[derive(Clone, Debug, Default)]
struct Ledger {
    /// Each slot's finish record, with its stamp.
    ends: BTreeMap<Slot, (Hlc, SlotResult)>,
    /// All records of the slots that several nodes have finished. A deploy can change which of them is in `ends`.
    concurrent: BTreeMap<Slot, Vec<(Hlc, SlotResult)>>,
    /// The revision and mode in force, which decide which finish records are valid.
    counts: Option<(RevisionId, Mode)>,
    /// The progress of the job, or of each cron run. There is no entry until a valid finish record exists.
    reached: BTreeMap<Option<u64>, Progress>,
    succeeded: usize,
    failed: usize,
}

/// How far the slots of a job or of one run may start. It is cached because every check of a slot needs it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Progress {
    /// The highest slot that `parallelism` allows, if that is limited.
    last: u32,
    /// True if a slot has failed, so no further slot starts.
    has_failed: bool,
}

/// Splits a slot into the due time of its cron run, if any, and its number.
const fn place(slot: Slot) -> Option<(Option<u64>, u32)> {
    match slot {
        Slot::Number(n) => Some((None, n)),
        Slot::Run(due, n) => Some((Some(due), n)),
        Slot::Node(_) => None,
    }
}

impl Ledger {
    fn new(counts: Option<(RevisionId, Mode)>) -> Self {
        Self { counts, ..Self::default() }
    }

    fn is_valid(&self, finish: &SlotResult) -> bool {
        self.counts.is_some_and(|(revision, mode)| match mode.job() {
            // A cron run stays finished across deploys.
            Some(_) if mode.cron().is_some() => matches!(finish.replica.slot, Slot::Run(..)),
            // If the job was scaled down, the finish records of removed slots do not count.
            Some(job) => {
                mode.has(finish.replica.slot)
                    && finish.revision == revision
                    && job.counts(finish.epoch, finish.succeeded)
            }
            None => false,
        })
    }

    fn valid(&self, slot: Slot) -> Option<&SlotResult> {
        self.ends.get(&slot).map(|(_, finish)| finish).filter(|finish| self.is_valid(finish))
    }

    /// Chooses among concurrent records. One success is enough, but that of an earlier deploy hides no valid record.
    fn choose(&self, ends: &[(Hlc, SlotResult)]) -> Option<(Hlc, SlotResult)> {
        ends.iter().max_by_key(|(hlc, finish)| (self.is_valid(finish), finish.succeeded, *hlc)).cloned()
    }

    fn count(&mut self, counts: Option<(RevisionId, Mode)>) {
        self.counts = counts;
        for (slot, ends) in &self.concurrent {
            if let Some(end) = self.choose(ends) {
                self.ends.insert(*slot, end);
            }
        }

        let mut succeeded = 0;
        let mut failed = 0;
        let mut reached = BTreeMap::new();
        for (slot, (_, finish)) in self.ends.iter().filter(|(_, (_, finish))| self.is_valid(finish)) {
            *(if finish.succeeded { &mut succeeded } else { &mut failed }) += 1;
            if let Some((run, _)) = place(*slot) {
                let begin = || Progress { last: self.skip_unfinished(run, 0, self.parallelism()), has_failed: false };
                reached.entry(run).or_insert_with(begin).has_failed |= !finish.succeeded;
            }
        }
        self.succeeded = succeeded;
        self.failed = failed;
        self.reached = reached;
    }

    fn parallelism(&self) -> u32 {
        self.counts.and_then(|(_, mode)| mode.job().map(|job| job.parallelism)).unwrap_or(0)
    }

    /// Advances from slot `last` past `places` unfinished slots, and stops at the job's last slot.
    fn skip_unfinished(&self, run: Option<u64>, mut last: u32, mut places: u32) -> u32 {
        let count = self.counts.and_then(|(_, mode)| mode.count()).unwrap_or(0);
        while last < count && places > 0 {
            last += 1;
            let slot = run.map_or(Slot::Number(last), |due| Slot::Run(due, last));
            places -= u32::from(self.valid(slot).is_none());
        }
        last
    }

    /// Opens the next slot after a slot got its first valid finish record.
    fn open_next(&mut self, slot: Slot, succeeded: bool) {
        let Some((run, n)) = place(slot) else { return };
        let before = self.reached.get(&run).copied();
        let last = match before {
            None => self.skip_unfinished(run, 0, self.parallelism()),
            Some(Progress { last, .. }) if (1..=last).contains(&n) => self.skip_unfinished(run, last, 1),
            Some(Progress { last, .. }) => last,
        };
        let has_failed = !succeeded || before.is_some_and(|before| before.has_failed);
        self.reached.insert(run, Progress { last, has_failed });
    }

    fn set(&mut self, slot: Slot, end: Option<(Hlc, SlotResult)>) {
        let succeeded = |ledger: &Self| ledger.valid(slot).map(|finish| finish.succeeded);
        let before = succeeded(self);
        match end {
            Some(end) => {
                self.ends.insert(slot, end);
            }
            None => {
                self.ends.remove(&slot);
            }
        }
        match (before, succeeded(self)) {
            // Most removed records were already invalid.
            (before, after) if before == after => {}
            (None, Some(succeeded)) => {
                *(if succeeded { &mut self.succeeded } else { &mut self.failed }) += 1;
                self.open_next(slot, succeeded);
            }
            (Some(_), _) | (None, None) => self.count(self.counts),
        }
    }

    /// The highest slot of a job or run that may be active: at most `parallelism` slots up to it are unfinished. Zero
    /// once a slot has failed.
    fn last_open(&self, run: Option<u64>, job: &Job) -> u32 {
        match self.reached.get(&run) {
            Some(reach) if reach.has_failed => 0,
            _ if job.parallelism == 0 || (run.is_none() && planted(Bug::JobAllAtOnce)) => job.completions,
            Some(reach) => reach.last,
            None => job.parallelism.min(job.completions),
        }
    }
}

fn counts(current: &InForce) -> Option<(RevisionId, Mode)> {
    current.service.mode.job().map(|_| (current.revision, current.service.mode))
}

impl Ledgers {
    /// The ended runs of a service, newest first. A run has ended if all slots finished or one failed permanently.
    pub(super) fn ended(&self, service: &ServiceKey, completions: u32) -> Vec<EndedRun> {
        let Some(ledger) = self.0.get(service) else { return Vec::new() };
        let mut runs: BTreeMap<u64, (u32, bool, Wall, Hlc)> = BTreeMap::new();
        for (slot, (hlc, finish)) in &ledger.ends {
            let Slot::Run(due, _) = slot else { continue };
            let (done, failed, at, stamp) = runs.entry(*due).or_default();
            *done += 1;
            *failed |= !finish.succeeded;
            *at = (*at).max(finish.at);
            *stamp = (*stamp).max(*hlc);
        }
        let over = runs.into_iter().filter(|(_, (done, failed, ..))| *failed || *done >= completions);
        over.rev().map(|(due, (.., at, stamp))| EndedRun { due, at, stamp }).collect()
    }
}

/// The numbers of finished slots of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    /// Slots that succeeded.
    pub succeeded: usize,
    /// Slots that failed permanently.
    pub failed: usize,
}

impl View {
    /// The finish record of a job's slot, if it is valid for the version in force.
    #[must_use]
    pub fn finish(&self, replica: &ReplicaKey) -> Option<&SlotResult> {
        self.ledgers.0.get(&replica.service)?.valid(replica.slot)
    }

    /// The valid finish records of a job, in slot order.
    pub fn finished(&self, service: &ServiceKey) -> impl Iterator<Item = &SlotResult> {
        let ledger = self.ledgers.0.get(service);
        ledger
            .into_iter()
            .flat_map(|ledger| ledger.ends.values().map(|(_, finish)| finish).filter(|f| ledger.is_valid(f)))
    }

    /// All finish records of a replica, valid or not.
    pub(crate) fn list_results<'a>(&'a self, replica: &ReplicaKey) -> impl Iterator<Item = &'a SlotResult> + use<'a> {
        let all = self.ledgers.0.get(&replica.service).and_then(|ledger| match ledger.concurrent.get(&replica.slot) {
            Some(concurrent) => Some(concurrent.as_slice()),
            None => ledger.ends.get(&replica.slot).map(core::slice::from_ref),
        });
        all.into_iter().flatten().map(|(_, finish)| finish)
    }

    /// The replicas of a service that have a finish record, valid or not.
    pub(crate) fn list_finished_replicas<'a>(
        &'a self,
        service: &ServiceKey,
    ) -> impl Iterator<Item = &'a ReplicaKey> + use<'a> {
        let ends = self.ledgers.0.get(service).into_iter().flat_map(|ledger| ledger.ends.values());
        ends.map(|(_, finish)| &finish.replica)
    }

    /// The highest epoch of a claim on a service, ended ones included.
    pub(crate) fn last_claim(&self, service: &ServiceKey) -> Epoch {
        let ended = self.ledgers.0.get(service).into_iter().flat_map(|ledger| ledger.ends.values());
        let claims = self.of_service(service).map(|(_, _, alloc)| alloc.epoch);
        ended.map(|(_, finish)| finish.epoch).chain(claims).max().unwrap_or(Epoch(0))
    }

    /// Counts the succeeded and failed slots of a job.
    #[must_use]
    pub fn tally(&self, service: &ServiceKey) -> Tally {
        let ledger = self.ledgers.0.get(service);
        ledger.map_or_else(Tally::default, |l| Tally { succeeded: l.succeeded, failed: l.failed })
    }

    /// True if a slot of a job is finished at a revision, which is the one in force.
    pub(super) fn is_finished(&self, replica: &ReplicaKey, revision: RevisionId) -> bool {
        let is_run = matches!(replica.slot, Slot::Run(..));
        self.finish(replica).is_some_and(|finish| is_run || finish.revision == revision)
    }

    /// True if an ended allocation is a job's slot without a finish record, and `node` is no longer there to write one.
    /// The slot has to run again, because only that record opens the next slots.
    pub(super) fn is_result_lost(&self, node: NodeId, alloc: &Allocation) -> bool {
        let is_job = |current: &InForce| current.service.mode.job().is_some();
        !self.is_owner_up(node)
            && self.services.get(&alloc.replica.service).is_some_and(is_job)
            && self.finish(&alloc.replica).is_none()
            && !self.has_later_run_finished(&alloc.replica)
    }

    /// True for a slot of a cron run if a later run has a finish record. Its own record may have left the history.
    fn has_later_run_finished(&self, replica: &ReplicaKey) -> bool {
        let Slot::Run(due, _) = replica.slot else { return false };
        let Some(ledger) = self.ledgers.0.get(&replica.service) else { return false };
        ledger.ends.keys().any(|slot| matches!(slot, Slot::Run(later, _) if *later > due))
    }

    /// False if the allocation is a job's slot from an earlier deploy.
    pub(crate) fn is_current_run(&self, alloc: &Allocation) -> bool {
        let current = self.services.get(&alloc.replica.service);
        let job = current.and_then(|current| current.service.mode.job());
        job.is_none_or(|job| job.counts(alloc.epoch, alloc.phase != Phase::Failed))
    }

    /// True if a replica may run now. Its slot must be unfinished, and for a job within `parallelism`.
    #[must_use]
    pub fn is_open_slot(&self, replica: &ReplicaKey, current: &InForce) -> bool {
        match (current.service.mode, replica.slot) {
            (Mode::Job(_), Slot::Number(n)) => {
                self.finish(replica).is_none() && n <= self.last_open(&replica.service, current)
            }
            (Mode::GlobalJob(_), Slot::Node(_)) => self.finish(replica).is_none(),
            (Mode::Cron(cron), Slot::Run(due, n)) => {
                let ledger = self.ledgers.0.get(&replica.service);
                self.is_open_run(&replica.service, due)
                    && !self.delays_run(replica)
                    && self.finish(replica).is_none()
                    && ledger.is_some_and(|ledger| (1..=ledger.last_open(Some(due), &cron.job)).contains(&n))
            }
            _ => current.service.mode.job().is_none() && self.find_end(replica, current.revision).is_none(),
        }
    }

    /// The highest numbered slot of a job that may be active.
    pub(crate) fn last_open(&self, service: &ServiceKey, current: &InForce) -> u32 {
        let Some(job) = current.service.mode.job() else { return 0 };
        match self.ledgers.0.get(service) {
            Some(ledger) => ledger.last_open(None, job),
            None => Ledger::default().last_open(None, job),
        }
    }

    /// The finish registers that can be garbage collected, with their stamps: invalid ones, and the ends of replicas
    /// that are updated or gone. A cron run's records expire only once all nodes know enough later runs. Otherwise a
    /// node that received the deletion before those runs would repeat the run.
    pub(crate) fn stale_finishes(
        &self,
        is_gone: impl Fn(Slot) -> bool,
        known_before: Hlc,
    ) -> impl Iterator<Item = (RecordId, Hlc)> {
        // A first-wave node runs a deploy that may never take effect, while other nodes still need the records.
        let is_settled = |(service, _): &(&ServiceKey, &Ledger)| {
            self.is_stack_intact(&service.stack) && self.wave(&service.stack).is_none()
        };
        let all = self.ledgers.0.iter().filter(is_settled);
        let ends = all.flat_map(move |(service, ledger)| {
            let mode = self.services.get(service).map(|current| current.service.mode);
            let floor = self.floor_before(service, known_before);
            let is_past = move |slot: Slot| matches!(slot, Slot::Run(due, _) if due < floor);
            ledger.ends.iter().map(move |(slot, (hlc, finish))| {
                // Keep all records of a cron run, even if the service has fewer slots now.
                let is_one = mode.is_some_and(|mode| mode.has(*slot) || (mode.cron().is_some() && !is_past(*slot)));
                let is_valid = ledger.is_valid(finish) || self.is_end_needed(&finish.replica);
                let is_void = !is_valid || !is_one || is_past(*slot);
                (is_void, *slot, *hlc, finish)
            })
        });
        let void = ends.filter(move |(is_void, slot, ..)| *is_void || is_gone(*slot));
        void.map(|(_, _, hlc, finish)| (RecordId::finish(&finish.replica), hlc))
    }

    /// Recounts the valid finish records after a service changed.
    pub(super) fn recount(&mut self, service: &ServiceKey) {
        let counts = self.services.get(service).and_then(counts);
        self.set_cron(service, counts.and_then(|(_, mode)| mode.cron().copied()));
        match self.ledgers.0.get_mut(service) {
            Some(ledger) => ledger.count(counts),
            None if counts.is_some() => {
                self.ledgers.0.insert(service.clone(), Ledger::new(counts));
            }
            None => {}
        }
        self.drop_empty_ledger(service);
    }

    fn drop_empty_ledger(&mut self, service: &ServiceKey) {
        if self.ledgers.0.get(service).is_some_and(|l| l.ends.is_empty() && l.counts.is_none()) {
            self.ledgers.0.remove(service);
        }
    }

    /// Finds the replica whose finish record is in this register. Thousands are removed at once, so slots are parsed
    /// from the key. Only node slots need a scan, because the key has a shortened node id.
    fn finished_at(&self, id: &RecordId) -> Option<&ReplicaKey> {
        let (service, slot) = core::str::from_utf8(&id.key).ok()?.rsplit_once('.')?;
        let ends = &self.ledgers.0.get(&service_key(service.as_bytes())?)?.ends;
        let run = |(due, n): (&str, &str)| Some(Slot::Run(due.parse().ok()?, n.parse().ok()?));
        let named = slot.split_once('-').and_then(run).or_else(|| slot.parse().ok().map(Slot::Number));
        let nodes = ends.range(Slot::Node(NodeId([0; 16]))..=Slot::Node(NodeId([u8::MAX; 16])));
        let mut found = named.and_then(|slot| ends.get(&slot)).into_iter().chain(nodes.map(|(_, end)| end));
        found.find(|(_, finish)| RecordId::finish(&finish.replica) == *id).map(|(_, finish)| &finish.replica)
    }

    pub(super) fn apply_finish(&mut self, state: &State, id: &RecordId) -> Change {
        let live = state.siblings(id).iter().filter(|record| record.payload().is_some());
        let read: Option<Vec<(Hlc, SlotResult)>> = live.map(|record| Some((record.hlc(), read(record, id)?))).collect();
        let Some(read) = read else { return Change::Unreadable };
        let replica = match read.first() {
            Some((_, finish)) => finish.replica.clone(),
            None => {
                let Some(replica) = self.finished_at(id) else { return Change::Nothing };
                replica.clone()
            }
        };
        let counts = self.services.get(&replica.service).and_then(counts);
        let ledger = self.ledgers.0.entry(replica.service.clone()).or_insert_with(|| Ledger::new(counts));
        let end = ledger.choose(&read);
        if read.len() > 1 {
            ledger.concurrent.insert(replica.slot, read);
        } else {
            ledger.concurrent.remove(&replica.slot);
        }
        ledger.set(replica.slot, end);
        self.drop_empty_ledger(&replica.service);
        Change::Finish(replica)
    }
}

/// Decodes a finish record. None if its replica does not match the register's key.
fn read(record: &Record, id: &RecordId) -> Option<SlotResult> {
    record.read_as::<SlotResult>().filter(|finish| RecordId::finish(&finish.replica) == *id)
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use dunlin_gossip::model::{Cron, ServiceName, StackName};
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::jobs::cron::parse;

    fn end(slot: Slot, succeeded: bool) -> SlotResult {
        let stack = StackName::new("shop").expect("a name");
        let service = ServiceName::new("sum").expect("a name");
        SlotResult {
            replica: ReplicaKey { service: ServiceKey { stack, service }, slot },
            revision: RevisionId(1),
            epoch: Epoch(1),
            succeeded,
            node: NodeId([1; 16]),
            code: None,
            detail: String::new(),
            began: Wall(0),
            at: Wall(0),
        }
    }

    #[test]
    fn incremental_open_slot_matches_full_recount() {
        let hourly = parse("@hourly").expect("a calendar");
        for seed in 0..200 {
            let mut rng = Seed(seed).split("ends").rng();
            let mut below = |bound| u32::try_from(rng.below(bound)).expect("it is small");
            let job = Job { completions: 1 + below(20), parallelism: below(5), ..Job::default() };
            let has_runs = below(2) == 1;
            let mode = if has_runs { Mode::Cron(Cron::of(hourly, job)) } else { Mode::Job(job) };
            let mut ledger = Ledger::new(Some((RevisionId(1), mode)));
            // Finish records of an earlier deploy do not count.
            for n in 1..=below(10) {
                let void = SlotResult { revision: RevisionId(0), ..end(Slot::Number(n), below(2) > 0) };
                ledger.set(Slot::Number(n), Some((Hlc(0), void)));
            }
            for _ in 0..60 {
                let run = has_runs.then(|| u64::from(below(2)) * 3_600);
                let at = |n| run.map_or(Slot::Number(n), |due| Slot::Run(due, n));
                let slot = at(1 + below(u64::from(job.completions)));
                let is_gone = below(8) == 0;
                ledger.set(slot, (!is_gone).then(|| (Hlc(0), end(slot, below(40) > 0))));
                let has_failed = (1..=job.completions).any(|n| ledger.valid(at(n)).is_some_and(|end| !end.succeeded));
                let mut open = (1..=job.completions).filter(|n| ledger.valid(at(*n)).is_none());
                let last = match usize::try_from(job.parallelism).expect("it is small") {
                    _ if has_failed => 0,
                    0 => job.completions,
                    most => open.nth(most - 1).unwrap_or(job.completions),
                };
                let mut recounted = ledger.clone();
                recounted.count(ledger.counts);
                assert_eq!([&ledger, &recounted].map(|ledger| ledger.last_open(run, &job)), [last; 2], "seed {seed}");
                let tally = |ledger: &Ledger| (ledger.succeeded, ledger.failed);
                assert_eq!(tally(&ledger), tally(&recounted), "seed {seed}");
            }
        }
    }

    #[test]
    fn only_a_cron_run_before_a_recorded_one_may_have_left_the_history() {
        let mut view = View::empty(NodeId([1; 16]));
        let recorded = end(Slot::Run(7_200, 1), true);
        let ledger = view.ledgers.0.entry(recorded.replica.service.clone()).or_default();
        ledger.set(recorded.replica.slot, Some((Hlc(0), recorded)));
        let slots = [Slot::Run(3_600, 1), Slot::Run(7_200, 2), Slot::Run(10_800, 1), Slot::Number(1)];
        let has_later = slots.map(|slot| view.has_later_run_finished(&end(slot, true).replica));
        assert_eq!(has_later, [true, false, false, false]);
    }

    #[test]
    fn finish_record_is_found_by_register_id() {
        let node = NodeId([0x12; 16]);
        let mut view = View::empty(node);
        let slots = [Slot::Number(12), Slot::Node(node), Slot::Run(3_600, 2)];
        let ledger = view.ledgers.0.entry(end(Slot::Number(12), true).replica.service).or_default();
        slots.iter().for_each(|slot| ledger.set(*slot, Some((Hlc(0), end(*slot, true)))));
        for slot in slots {
            let replica = end(slot, true).replica;
            assert_eq!(view.finished_at(&RecordId::finish(&replica)), Some(&replica));
        }
        assert_eq!(view.finished_at(&RecordId::finish(&end(Slot::Number(2), true).replica)), None);
    }
}
