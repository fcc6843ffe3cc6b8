//! What is known of work that runs to completion: which slots are finished, and which may begin.
//!
//! Both are functions of facts that only grow: a slot is finished once anybody said so, and slots go in their order, so many
//! at a time. A node that knows less is more careful than the others, never less.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, Epoch, Finish, Job, Mode, Phase, ReplicaKey, RevisionId, ServiceKey, Slot};
use dunlin_gossip::state::State;
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Record, RecordId};

use super::apply::{Change, service_key};
use super::cron::Ended;
use super::{InForce, View};

/// Of all services.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledgers(BTreeMap<ServiceKey, Ledger>);

/// Of one service: the ends that are held, and what they come to for what is in force.
#[derive(Clone, Debug, Default)]
struct Ledger {
    /// With the stamp of the record.
    ends: BTreeMap<Slot, (Hlc, Finish)>,
    /// What of them counts: of which revision, from which claims on.
    counts: Option<(RevisionId, Mode)>,
    /// How far the slots have begun, of each run by itself; nothing while no end counts.
    reached: BTreeMap<Option<u64>, Reach>,
    succeeded: usize,
    failed: usize,
}

/// How far the slots of a job, or of one run, have begun. Kept, since each slot that is looked at asks for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Reach {
    /// Up to this slot so many are not finished as may be at a time, if there is such a limit.
    last: u32,
    /// No further one begins.
    has_failed: bool,
}

/// To which run a slot belongs, if its job has runs, and its number there.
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

    fn is_valid(&self, finish: &Finish) -> bool {
        self.counts.is_some_and(|(revision, mode)| match mode.job() {
            // A run is one, whatever was deployed since.
            Some(_) if mode.cron().is_some() => matches!(finish.replica.slot, Slot::Run(..)),
            // Of a job that has fewer slots now the others stand for nothing that is still to be done.
            Some(job) => {
                mode.has(finish.replica.slot)
                    && finish.revision == revision
                    && job.counts(finish.epoch, finish.succeeded)
            }
            None => false,
        })
    }

    fn valid(&self, slot: Slot) -> Option<&Finish> {
        self.ends.get(&slot).map(|(_, finish)| finish).filter(|finish| self.is_valid(finish))
    }

    fn count(&mut self, counts: Option<(RevisionId, Mode)>) {
        self.counts = counts;
        let (mut succeeded, mut failed, mut reached) = (0, 0, BTreeMap::new());
        for (slot, (_, finish)) in self.ends.iter().filter(|(_, (_, finish))| self.is_valid(finish)) {
            *(if finish.succeeded { &mut succeeded } else { &mut failed }) += 1;
            if let Some((run, _)) = place(*slot) {
                let begin = || Reach { last: self.beyond(run, 0, self.parallelism()), has_failed: false };
                reached.entry(run).or_insert_with(begin).has_failed |= !finish.succeeded;
            }
        }
        (self.succeeded, self.failed, self.reached) = (succeeded, failed, reached);
    }

    fn parallelism(&self) -> u32 {
        self.counts.and_then(|(_, mode)| mode.job().map(|job| job.parallelism)).unwrap_or(0)
    }

    /// The slot after this one up to which so many more are not finished; the last one where they are fewer.
    fn beyond(&self, run: Option<u64>, mut last: u32, mut places: u32) -> u32 {
        let count = self.counts.and_then(|(_, mode)| mode.count()).unwrap_or(0);
        while last < count && places > 0 {
            last += 1;
            let slot = run.map_or(Slot::Number(last), |due| Slot::Run(due, last));
            places -= u32::from(self.valid(slot).is_none());
        }
        last
    }

    /// The first end of a slot that counts has come: it makes room for the next one.
    fn go_on(&mut self, slot: Slot, succeeded: bool) {
        let Some((run, n)) = place(slot) else { return };
        let before = self.reached.get(&run).copied();
        let last = match before {
            None => self.beyond(run, 0, self.parallelism()),
            Some(Reach { last, .. }) if (1..=last).contains(&n) => self.beyond(run, last, 1),
            Some(Reach { last, .. }) => last,
        };
        let has_failed = !succeeded || before.is_some_and(|before| before.has_failed);
        self.reached.insert(run, Reach { last, has_failed });
    }

    fn set(&mut self, slot: Slot, end: Option<(Hlc, Finish)>) {
        let succeeded = |ledger: &Self| ledger.valid(slot).map(|finish| finish.succeeded);
        let before = succeeded(self);
        match end {
            Some(end) => drop(self.ends.insert(slot, end)),
            None => drop(self.ends.remove(&slot)),
        }
        match (before, succeeded(self)) {
            // Most of what goes counts for nothing.
            (before, after) if before == after => {}
            (None, Some(succeeded)) => {
                *(if succeeded { &mut self.succeeded } else { &mut self.failed }) += 1;
                self.go_on(slot, succeeded);
            }
            (Some(_), _) | (None, None) => self.count(self.counts),
        }
    }

    /// The last slot of a job, or of a run, that may be under way: so many as may be at a time are not finished, and
    /// all below; none once one failed.
    fn last_open(&self, run: Option<u64>, job: &Job) -> u32 {
        match self.reached.get(&run) {
            Some(reach) if reach.has_failed => 0,
            _ if job.parallelism == 0 || (run.is_none() && planted(Bug::JobAllAtOnce)) => job.completions,
            Some(reach) => reach.last,
            None => job.parallelism.min(job.completions),
        }
    }
}

fn counts(force: &InForce) -> Option<(RevisionId, Mode)> {
    force.service.mode.job().map(|_| (force.revision, force.service.mode))
}

impl Ledgers {
    /// The runs of a service that are over, the newest first: each slot is finished, or one has failed for good.
    pub(super) fn ended(&self, service: &ServiceKey, completions: u32) -> Vec<Ended> {
        let Some(ledger) = self.0.get(service) else { return Vec::new() };
        let mut runs: BTreeMap<u64, (u32, bool, Wall, Hlc)> = BTreeMap::new();
        for (slot, (hlc, finish)) in &ledger.ends {
            let Slot::Run(due, _) = slot else { continue };
            let (done, failed, at, told) = runs.entry(*due).or_default();
            *done += 1;
            *failed |= !finish.succeeded;
            *at = (*at).max(finish.at);
            *told = (*told).max(*hlc);
        }
        let over = runs.into_iter().filter(|(_, (done, failed, ..))| *failed || *done >= completions);
        over.rev().map(|(due, (.., at, told))| Ended { due, at, told }).collect()
    }
}

/// How far a job has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    /// Slots that did what they should.
    pub succeeded: usize,
    /// Slots that failed for good.
    pub failed: usize,
}

impl View {
    /// How a slot of a job ended, if it is finished as it is wanted now.
    #[must_use]
    pub fn finish(&self, replica: &ReplicaKey) -> Option<&Finish> {
        self.ledgers.0.get(&replica.service)?.valid(replica.slot)
    }

    /// The slots of a job that are finished, in their order.
    pub fn finished(&self, service: &ServiceKey) -> impl Iterator<Item = &Finish> {
        let ledger = self.ledgers.0.get(service);
        ledger
            .into_iter()
            .flat_map(|ledger| ledger.ends.values().map(|(_, finish)| finish).filter(|f| ledger.is_valid(f)))
    }

    /// The highest epoch of a claim on a service, ended ones included.
    pub(crate) fn last_claim(&self, service: &ServiceKey) -> Epoch {
        let ended = self.ledgers.0.get(service).into_iter().flat_map(|ledger| ledger.ends.values());
        let claims = self.of_service(service).map(|(_, _, alloc)| alloc.epoch);
        ended.map(|(_, finish)| finish.epoch).chain(claims).max().unwrap_or(Epoch(0))
    }

    /// How far a job has come.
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

    /// True unless a claim on a slot of a job is an earlier deploy's.
    pub(crate) fn is_of_this_run(&self, alloc: &Allocation) -> bool {
        let force = self.services.get(&alloc.replica.service);
        let job = force.and_then(|force| force.service.mode.job());
        job.is_none_or(|job| job.counts(alloc.epoch, alloc.phase != Phase::Failed))
    }

    /// True if a slot of a job is to be run, now or still.
    #[must_use]
    pub fn opens(&self, replica: &ReplicaKey, force: &InForce) -> bool {
        match (force.service.mode, replica.slot) {
            (Mode::Job(_), Slot::Number(n)) => {
                self.finish(replica).is_none() && n <= self.last_open(&replica.service, force)
            }
            (Mode::GlobalJob(_), Slot::Node(_)) => self.finish(replica).is_none(),
            (Mode::Cron(cron), Slot::Run(due, n)) => {
                let ledger = self.ledgers.0.get(&replica.service);
                self.is_open_run(&replica.service, due)
                    && self.finish(replica).is_none()
                    && ledger.is_some_and(|ledger| (1..=ledger.last_open(Some(due), &cron.job)).contains(&n))
            }
            _ => force.service.mode.job().is_none(),
        }
    }

    /// The last of a job's numbered slots that may be under way.
    pub(crate) fn last_open(&self, service: &ServiceKey, force: &InForce) -> u32 {
        let Some(job) = force.service.mode.job() else { return 0 };
        match self.ledgers.0.get(service) {
            Some(ledger) => ledger.last_open(None, job),
            None => Ledger::default().last_open(None, job),
        }
    }

    /// The registers of ends that count no more, or of what is no job any more; with the stamps of their records. A run's do so
    /// only by later ones of which all know: who heard of the removal first would take it for one that is still to be done.
    pub(crate) fn void_ends(
        &self,
        is_gone: impl Fn(Slot) -> bool,
        known_before: Hlc,
    ) -> impl Iterator<Item = (RecordId, Hlc)> {
        // A node of a first wave acts on what may never be in force, and others go by the ends meanwhile.
        let is_settled = |(service, _): &(&ServiceKey, &Ledger)| {
            self.understands(&service.stack) && self.wave(&service.stack).is_none()
        };
        let all = self.ledgers.0.iter().filter(is_settled);
        let ends = all.flat_map(move |(service, ledger)| {
            let mode = self.services.get(service).map(|force| force.service.mode);
            let floor = self.floor_before(service, known_before);
            let is_past = move |slot: Slot| matches!(slot, Slot::Run(due, _) if due < floor);
            ledger.ends.iter().map(move |(slot, (hlc, finish))| {
                // Of a run that had more slots all ends are kept.
                let is_one = mode.is_some_and(|mode| mode.has(*slot) || (mode.cron().is_some() && !is_past(*slot)));
                let is_void = !ledger.is_valid(finish) || !is_one || is_past(*slot);
                (is_void, *slot, *hlc, finish)
            })
        });
        let void = ends.filter(move |(is_void, slot, ..)| *is_void || is_gone(*slot));
        void.map(|(_, _, hlc, finish)| (RecordId::finish(&finish.replica), hlc))
    }

    /// Other work is wanted of a service: what counts of the ends that are held?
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
        self.drop_if_blank(service);
    }

    fn drop_if_blank(&mut self, service: &ServiceKey) {
        if self.ledgers.0.get(service).is_some_and(|l| l.ends.is_empty() && l.counts.is_none()) {
            self.ledgers.0.remove(service);
        }
    }

    /// The slot whose end was held of a register. Thousands go at a time, so that only those that are nodes are looked
    /// through: their names there are short.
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
        let read: Option<Vec<(Hlc, Finish)>> = live.map(|record| Some((record.hlc(), read(record, id)?))).collect();
        let Some(read) = read else { return Change::Unreadable };
        // Of two who finished it, one who did what he should is enough.
        let end = read.into_iter().max_by_key(|(hlc, finish)| (finish.succeeded, *hlc));
        let replica = match &end {
            Some((_, finish)) => finish.replica.clone(),
            None => {
                let Some(replica) = self.finished_at(id) else { return Change::Nothing };
                replica.clone()
            }
        };
        let counts = self.services.get(&replica.service).and_then(counts);
        let ledger = self.ledgers.0.entry(replica.service.clone()).or_insert_with(|| Ledger::new(counts));
        ledger.set(replica.slot, end);
        self.drop_if_blank(&replica.service);
        Change::Finish(replica)
    }
}

/// An end that says of which slot it is as its register does.
fn read(record: &Record, id: &RecordId) -> Option<Finish> {
    record.read_as::<Finish>().filter(|finish| RecordId::finish(&finish.replica) == *id)
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use dunlin_gossip::model::{Cron, ServiceName, StackName};
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::jobs::cron::parse;

    fn end(slot: Slot, succeeded: bool) -> Finish {
        let (stack, service) = (StackName::new("shop").expect("a name"), ServiceName::new("sum").expect("a name"));
        Finish {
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
    fn each_end_opens_what_all_of_them_together_open() {
        let hourly = parse("@hourly").expect("a calendar");
        for seed in 0..200 {
            let mut rng = Seed(seed).split("ends").rng();
            let mut below = |bound| u32::try_from(rng.below(bound)).expect("it is small");
            let job = Job { completions: 1 + below(20), parallelism: below(5), ..Job::default() };
            let has_runs = below(2) == 1;
            let mode = if has_runs { Mode::Cron(Cron::of(hourly, job)) } else { Mode::Job(job) };
            let mut ledger = Ledger::new(Some((RevisionId(1), mode)));
            // Of an earlier deploy: they count for nothing.
            for n in 1..=below(10) {
                let void = Finish { revision: RevisionId(0), ..end(Slot::Number(n), below(2) > 0) };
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
    fn an_end_is_found_by_its_register() {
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
