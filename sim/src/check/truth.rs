//! What really happened, kept at the moment it happens. The checkers judge by this, never by a node's opinion.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;

use dunlin_gossip::model::{AllocId, Mode, ReplicaKey, Resources, ServiceKey, Slot};

use crate::check::subjects::Subjects;
use crate::trace::measure::{Samples, seconds};
use crate::trace::stays::Stays;
use crate::world::host_set::HostSet;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// How many events about a replica a violation can show.
const HISTORY: usize = 12;

/// One process that runs now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Run {
    pub(crate) host: HostNo,
    pub(crate) alloc: AllocId,
    pub(crate) version: u64,
    pub(crate) reserve: Resources,
    /// The start of its host's agent under which it came up.
    pub(crate) boot: u32,
    pub(crate) ready: bool,
    /// One at most may run.
    pub(crate) is_lone: bool,
}

/// Everything that is measured.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    pub(crate) membership_converge: Samples,
    pub(crate) detect: Samples,
    pub(crate) failover: Samples,
    pub(crate) state_converge: Samples,
    pub(crate) deploy: Samples,
    pub(crate) dns_stale: Samples,
    pub(crate) duplicate: Samples,
    pub(crate) dark: Samples,
    pub(crate) false_positives: u64,
    pub(crate) moves: u64,
    pub(crate) moves_minimum: u64,
    pub(crate) abandoned: u64,
    pub(crate) outages: u64,
    pub(crate) drain_losses: u64,
    pub(crate) early_signals: u64,
    pub(crate) shares: u64,
    pub(crate) hurried: u64,
    pub(crate) gaps: u64,
    pub(crate) reruns: u64,
    pub(crate) crowded: u64,
    pub(crate) overlaps: u64,
    /// For each limit that a scenario may set, what comes nearest to breaking it.
    pub(crate) cases: BTreeMap<&'static str, Case>,
}

/// Of a kind of time the longest, of what is counted the last.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Case {
    /// When it was over,
    pub(crate) at: Nanos,
    /// and how long it had taken: 0 for what is counted.
    pub(crate) time: Nanos,
    /// To whom it happened, in words.
    pub(crate) what: String,
    pub(crate) about: Subjects,
}

impl Figures {
    /// A replica was ready nowhere.
    fn failed_over(&mut self, at: Nanos, since: Nanos, replica: &ReplicaKey) {
        self.failover.add(at, at - since);
        self.took("failover", at, since, || {
            (Subjects::of_replica(replica, []), format!("{replica} from {} s", seconds(since)))
        });
    }

    /// No replica of a service was ready, until this one was.
    fn was_dark(&mut self, at: Nanos, since: Nanos, service: &ServiceKey, until: Option<&ReplicaKey>) {
        self.dark.add(at, at - since);
        self.took("dark", at, since, || {
            let end = until.map_or_else(String::new, |replica| format!(", until {replica} was ready"));
            let about = Subjects { replica: until.cloned(), ..Subjects::of_service(service, []) };
            (about, format!("{service} from {} s{end}", seconds(since)))
        });
    }

    /// A replica ran twice.
    fn was_double(&mut self, at: Nanos, since: Nanos, replica: &ReplicaKey) {
        self.duplicate.add(at, at - since);
        self.took("duplicate", at, since, || {
            (Subjects::of_replica(replica, []), format!("{replica} from {} s", seconds(since)))
        });
    }

    /// All replicas of a deploy are ready, or it is over and one is not: which was the last, in words.
    fn was_deployed(&mut self, at: Nanos, since: Nanos, replica: &ReplicaKey, last: impl Display) {
        self.deploy.add(at, at - since);
        self.took("deploy", at, since, || {
            (Subjects::of_replica(replica, []), format!("from {} s{last}", seconds(since)))
        });
    }

    /// A node answered with an instance that was gone.
    fn was_stale(&mut self, at: Nanos, since: Nanos, by: HostNo, service: &ServiceKey, (slot, on): Instance) {
        self.dns_stale.add(at, at - since);
        self.took("dns-stale", at, since, || {
            let replica = ReplicaKey { service: service.clone(), slot };
            let what = format!("host {by} answered with {replica} on host {on} from {} s", seconds(since));
            (Subjects::of_replica(&replica, [by, on]), what)
        });
    }

    fn took(&mut self, limit: &'static str, at: Nanos, since: Nanos, describe: impl FnOnce() -> (Subjects, String)) {
        let time = at - since;
        if self.cases.get(limit).is_none_or(|longest| time > longest.time) {
            let (about, what) = describe();
            self.cases.insert(limit, Case { at, time, what, about });
        }
    }

    /// Something was counted that a scenario may limit.
    pub(crate) fn counted(&mut self, limit: &'static str, at: Nanos, about: Subjects, what: impl Display) {
        self.cases.insert(limit, Case { at, time: 0, what: format!("{what} at {} s", seconds(at)), about });
    }
}

/// A replica of a service on a host.
pub(crate) type Instance = (Slot, HostNo);

/// An instance that is dead but still answered with.
#[derive(Debug)]
struct Stale {
    since: Nanos,
    answering: HostSet,
}

/// A deploy whose replicas do not all run yet.
#[derive(Debug)]
struct Deploying {
    since: Nanos,
    version: u64,
    missing: BTreeSet<ReplicaKey>,
}

/// What the flock wants to run in the end.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    /// Services that have replicas, and at which version.
    pub(crate) services: BTreeMap<ServiceKey, u64>,
    /// Of the replicas that are lost.
    pub(crate) replicas: BTreeSet<ReplicaKey>,
}

/// The truth.
#[derive(Debug, Default)]
pub(crate) struct Truth {
    pub(crate) runs: BTreeMap<ReplicaKey, Vec<Run>>,
    pub(crate) figures: Figures,
    /// Hosts that came back, or take work again, and when they took what for their share.
    pub(crate) came: BTreeMap<HostNo, Vec<Nanos>>,
    used: BTreeMap<HostNo, Resources>,
    double: BTreeMap<(ReplicaKey, u64), Nanos>,
    lost: BTreeMap<ReplicaKey, Nanos>,
    /// Services of which nothing is ready any more, and since when.
    dark: BTreeMap<ServiceKey, Nanos>,
    /// Replicas whose last process ended by itself, at which version, and whether it did what it should.
    pub(crate) fallen: BTreeMap<ReplicaKey, (u64, bool)>,
    /// Where each replica was started last, and as what.
    pub(crate) last_run: BTreeMap<ReplicaKey, (HostNo, AllocId)>,
    history: BTreeMap<ReplicaKey, VecDeque<String>>,
    stale: BTreeMap<ServiceKey, BTreeMap<Instance, Stale>>,
    deploying: Vec<Deploying>,
    /// Slots of jobs that did what they should, at which version, where and when.
    finished: BTreeMap<(ReplicaKey, u64), (HostNo, Nanos)>,
    /// Jobs of which a process ended otherwise, at which version.
    pub(crate) failed: BTreeSet<(ServiceKey, u64)>,
    /// Runs of cron services that were begun: when they were due, and when a process of them came up last.
    pub(crate) begun: BTreeMap<(ServiceKey, u64), Nanos>,
    /// Where everything ran, while somebody wants a report.
    pub(crate) stays: Option<Stays>,
}

impl Truth {
    /// What really runs on a host reserves so much.
    pub(crate) fn used(&self, host: HostNo) -> Resources {
        self.used.get(&host).copied().unwrap_or_default()
    }

    /// Remembers something about a replica, for the report of a violation.
    pub(crate) fn note(&mut self, at: Nanos, replica: &ReplicaKey, text: &str) {
        let history = self.history.entry(replica.clone()).or_default();
        if history.len() == HISTORY {
            history.pop_front();
        }
        history.push_back(format!("{:.3}s {text}", seconds(at)));
    }

    /// The last events about a replica.
    pub(crate) fn last_events(&self, replica: &ReplicaKey) -> String {
        let events = self.history.get(replica);
        events.map_or_else(String::new, |list| list.iter().cloned().collect::<Vec<_>>().join("; "))
    }

    /// A process runs; `is_due` if an order or a host's share has its replica move.
    pub(crate) fn started(&mut self, at: Nanos, replica: &ReplicaKey, run: Run, is_due: bool) {
        self.note(at, replica, &format!("host {} starts {:?} (version {})", run.host, run.alloc, run.version));
        if let Some(stays) = &mut self.stays {
            stays.started(at, replica, run.host, run.alloc);
        }
        self.fallen.remove(replica);
        let used = self.used.entry(run.host).or_default();
        *used = used.plus(&run.reserve);
        let before = self.last_run.insert(replica.clone(), (run.host, run.alloc));
        if let Some((before, _)) = before.filter(|(before, _)| *before != run.host) {
            self.figures.moves += 1;
            // What died had to move, but once: it may run again and not be ready yet.
            if !is_due && (!self.lost.contains_key(replica) || self.runs.contains_key(replica)) {
                let moved = format_args!("{replica} moved from host {before} to host {}", run.host);
                self.figures.counted("surplus-moves", at, Subjects::of_replica(replica, [before, run.host]), moved);
            }
        }
        let runs = self.runs.entry(replica.clone()).or_default();
        runs.push(run);
        if runs.iter().filter(|r| r.version == run.version).count() == 2 {
            self.double.insert((replica.clone(), run.version), at);
        }
    }

    /// A process that has ended did what it should.
    pub(crate) fn finished(&mut self, at: Nanos, replica: &ReplicaKey, host: HostNo, version: u64) {
        self.fallen.get_mut(replica).into_iter().for_each(|(_, is_well)| *is_well = true);
        self.finished.entry((replica.clone(), version)).or_insert((host, at));
    }

    /// When and where that was, if it ever was.
    pub(crate) fn finish(&self, replica: &ReplicaKey, version: u64) -> Option<(HostNo, Nanos)> {
        self.finished.get(&(replica.clone(), version)).copied()
    }

    /// When a slot of a run did what it should, at whatever version.
    pub(crate) fn run_finish(&self, replica: &ReplicaKey) -> Option<Nanos> {
        let mut all = self.finished.range((replica.clone(), 0)..=(replica.clone(), u64::MAX));
        all.next().map(|(_, (_, at))| *at)
    }

    /// When a slot of a run did what it should for the last time.
    pub(crate) fn last_finish_of_run(&self, service: &ServiceKey, due: u64) -> Option<Nanos> {
        let key = |slot| (ReplicaKey { service: service.clone(), slot }, 0);
        let all = self.finished.range(key(Slot::Run(due, 0))..key(Slot::Run(due, u32::MAX)));
        all.map(|(_, (_, at))| *at).max()
    }

    /// A host died: what finished there just before is perhaps known to nobody.
    pub(crate) fn unspread(&mut self, host: HostNo, after: Nanos) {
        self.finished.retain(|_, (at, when)| *at != host || *when < after);
    }

    /// A process that runs.
    pub(crate) fn run(&self, replica: &ReplicaKey, alloc: AllocId) -> Option<Run> {
        self.runs.get(replica)?.iter().find(|run| run.alloc == alloc).copied()
    }

    /// True if a process runs that passes its probe.
    pub(crate) fn is_ready(&self, replica: &ReplicaKey, alloc: AllocId) -> bool {
        self.run(replica, alloc).is_some_and(|run| run.ready)
    }

    /// A process would pass its probe from now on.
    pub(crate) fn ready(&mut self, at: Nanos, replica: &ReplicaKey, alloc: AllocId) {
        self.note(at, replica, &format!("{alloc:?} is ready"));
        if let Some(stays) = &mut self.stays {
            stays.ready(at, replica, alloc);
        }
        let runs = self.runs.get_mut(replica);
        let Some(run) = runs.and_then(|runs| runs.iter_mut().find(|r| r.alloc == alloc)) else { return };
        run.ready = true;
        let (host, version) = (run.host, run.version);
        if let Some(since) = self.lost.remove(replica) {
            self.figures.failed_over(at, since, replica);
        }
        if let Some(since) = self.dark.remove(&replica.service) {
            self.figures.was_dark(at, since, &replica.service, Some(replica));
        }
        let stale = self.stale.get_mut(&replica.service).and_then(|all| all.remove(&(replica.slot, host)));
        if let Some(stale) = stale {
            // It is back in the same place: the answers are right again.
            let instance = (replica.slot, host);
            stale.answering.iter().for_each(|by| {
                self.figures.was_stale(at, stale.since, by, &replica.service, instance);
            });
        }
        for deploy in self.deploying.iter_mut().filter(|d| d.version == version) {
            if deploy.missing.remove(replica) && deploy.missing.is_empty() {
                self.figures.was_deployed(at, deploy.since, replica, format_args!(" until {replica} was ready"));
            }
        }
        self.deploying.retain(|d| !d.missing.is_empty());
    }

    /// A process runs and passes no probe any more.
    pub(crate) fn hung(&mut self, at: Nanos, replica: &ReplicaKey, alloc: AllocId) {
        self.note(at, replica, &format!("{alloc:?} hangs"));
        let runs = self.runs.get_mut(replica).into_iter().flatten();
        runs.filter(|run| run.alloc == alloc).for_each(|run| run.ready = false);
    }

    /// A process ended, or its host died with it.
    pub(crate) fn ended(&mut self, at: Nanos, replica: &ReplicaKey, alloc: AllocId, why: &str) {
        self.note(at, replica, &format!("{alloc:?} ends ({why})"));
        if let Some(stays) = &mut self.stays {
            stays.ended(at, replica, alloc);
        }
        let Some(runs) = self.runs.get_mut(replica) else { return };
        let Some(index) = runs.iter().position(|r| r.alloc == alloc) else { return };
        let run = runs.swap_remove(index);
        self.fallen.insert(replica.clone(), (run.version, false));
        if runs.iter().filter(|r| r.version == run.version).count() == 1
            && let Some(since) = self.double.remove(&(replica.clone(), run.version))
        {
            self.figures.was_double(at, since, replica);
        }
        if runs.is_empty() {
            self.runs.remove(replica);
        }
        let used = self.used.entry(run.host).or_default();
        *used = used.minus(&run.reserve);
    }

    /// A replica has lost its last process to a fault.
    pub(crate) fn bereft(&mut self, at: Nanos, replica: &ReplicaKey) {
        if !self.runs.contains_key(replica) {
            self.lost.entry(replica.clone()).or_insert(at);
        }
    }

    /// A service that goes on has lost a ready process to a fault: is any other ready?
    pub(crate) fn dims(&mut self, at: Nanos, service: &ServiceKey) {
        let first = ReplicaKey { service: service.clone(), slot: Slot::Number(0) };
        let of_service = self.runs.range(first..).take_while(|(replica, _)| replica.service == *service);
        if !of_service.flat_map(|(_, runs)| runs).any(|run| run.ready) {
            self.dark.entry(service.clone()).or_insert(at);
        }
    }

    /// Since when a replica runs twice at a version.
    pub(crate) fn double_since(&self, replica: &ReplicaKey, version: u64) -> Option<Nanos> {
        self.double.get(&(replica.clone(), version)).copied()
    }

    /// Since when a replica is lost, or runs twice.
    pub(crate) fn amiss_since(&self, replica: &ReplicaKey) -> Option<Nanos> {
        let mut double = self.double.range((replica.clone(), 0)..=(replica.clone(), u64::MAX));
        self.lost.get(replica).or_else(|| double.next().map(|(_, since)| since)).copied()
    }

    /// The replicas of a service to which anything ever happened, those first that are not ready.
    pub(crate) fn known(&self, service: &ServiceKey) -> Vec<&ReplicaKey> {
        let mut known: Vec<&ReplicaKey> = self.history.keys().filter(|replica| replica.service == *service).collect();
        known.sort_by_key(|replica| self.runs.get(*replica).into_iter().flatten().any(|run| run.ready));
        known
    }

    /// Nobody waits for anything any more.
    pub(crate) fn forget_losses(&mut self) {
        self.lost.clear();
        self.dark.clear();
        self.deploying.clear();
    }

    /// Services are written anew, with such a mode from now on; none: this one is not. Nobody waits for an earlier
    /// deploy of them. But no write ends an outage: what was lost or dark is so until it is ready, or not wanted. The
    /// slots of a job begin anew.
    pub(crate) fn written(&mut self, anew: impl Fn(&ServiceKey) -> Option<Mode>) {
        let is_missed = |mode: Mode, slot| mode.job().is_none() && mode.has(slot);
        self.lost.retain(|replica, _| anew(&replica.service).is_none_or(|mode| is_missed(mode, replica.slot)));
        self.dark.retain(|service, _| anew(service).is_none_or(|mode| mode.count() != Some(0)));
        self.deploying.iter_mut().for_each(|d| d.missing.retain(|replica| anew(&replica.service).is_none()));
        self.deploying.retain(|d| !d.missing.is_empty());
    }

    /// Replicas that were lost, and are ready nowhere yet.
    pub(crate) fn lost(&self) -> impl Iterator<Item = &ReplicaKey> {
        self.lost.keys()
    }

    /// A deploy was submitted: these replicas shall run at this version.
    pub(crate) fn deploying(&mut self, at: Nanos, version: u64, missing: BTreeSet<ReplicaKey>) {
        if !missing.is_empty() {
            self.deploying.push(Deploying { since: at, version, missing });
        }
    }

    /// An instance died while these nodes answered with it.
    pub(crate) fn stale_names(&mut self, at: Nanos, replica: &ReplicaKey, host: HostNo, answering: HostSet) {
        if !answering.is_empty() {
            let of_service = self.stale.entry(replica.service.clone()).or_default();
            of_service.entry((replica.slot, host)).or_insert(Stale { since: at, answering });
        }
    }

    /// A node's answer about a service changed, at some instances or at any; `answers` tells whether it has one now.
    pub(crate) fn names_changed(
        &mut self,
        at: Nanos,
        by: HostNo,
        service: &ServiceKey,
        changed: Option<impl Iterator<Item = Instance>>,
        answers: impl Fn(Instance) -> bool,
    ) {
        let Some(of_service) = self.stale.get_mut(service) else { return };
        let changed: Vec<Instance> = match changed {
            Some(some) => some.collect(),
            None => of_service.keys().copied().collect(),
        };
        for instance in changed {
            let Some(entry) = of_service.get_mut(&instance).filter(|_| !answers(instance)) else { continue };
            if entry.answering.remove(by) {
                self.figures.was_stale(at, entry.since, by, service, instance);
            }
            if entry.answering.is_empty() {
                of_service.remove(&instance);
            }
        }
        if of_service.is_empty() {
            self.stale.remove(service);
        }
    }

    /// A node answers nobody any more.
    pub(crate) fn stops_answering(&mut self, host: HostNo) {
        self.stale.retain(|_, of_service| {
            of_service.retain(|_, entry| {
                entry.answering.remove(host);
                !entry.answering.is_empty()
            });
            !of_service.is_empty()
        });
    }

    /// Duplicates, outages, failovers and deploys that never ended count up to the end: all but the first of what is
    /// wanted still.
    pub(crate) fn close(&mut self, at: Nanos, wanted: &Wanted) {
        let lost = self.lost.iter().filter(|(replica, _)| wanted.replicas.contains(replica));
        lost.for_each(|(replica, since)| self.figures.failed_over(at, *since, replica));
        let dark =
            std::mem::take(&mut self.dark).into_iter().filter(|(service, _)| wanted.services.contains_key(service));
        dark.for_each(|(service, since)| self.figures.was_dark(at, since, &service, None));
        for deploy in std::mem::take(&mut self.deploying) {
            let is_wanted = |replica: &&ReplicaKey| wanted.services.get(&replica.service) == Some(&deploy.version);
            if let Some(replica) = deploy.missing.iter().find(is_wanted) {
                self.figures.was_deployed(at, deploy.since, replica, format_args!(", and {replica} never was ready"));
            }
        }
        for ((replica, _), since) in std::mem::take(&mut self.double) {
            self.figures.was_double(at, since, &replica);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_gossip::model::{ServiceName, StackName};

    fn replica() -> Result<ReplicaKey, dunlin_gossip::model::NameError> {
        let service = ServiceKey { stack: StackName::new("s")?, service: ServiceName::new("web")? };
        Ok(ReplicaKey { service, slot: Slot::Number(1) })
    }

    fn run(host: HostNo, alloc: u64) -> Run {
        let reserve = Resources { cpu_milli: 5, memory_bytes: 5 };
        Run { host, alloc: AllocId(alloc), version: 1, reserve, boot: 1, ready: false, is_lone: false }
    }

    #[test]
    fn a_move_is_surplus_unless_it_is_due_or_the_first_after_a_death() -> Result<(), Box<dyn std::error::Error>> {
        let (replica, mut truth) = (replica()?, Truth::default());
        truth.started(10, &replica, run(0, 1), false);
        truth.ended(20, &replica, AllocId(1), "its host dies");
        truth.bereft(20, &replica);
        for (at, host, is_due, last) in [(30, 1, false, None), (40, 2, false, Some(40)), (50, 3, true, Some(40))] {
            truth.started(at, &replica, run(host, at), is_due);
            assert_eq!(truth.figures.cases.get("surplus-moves").map(|case| case.at), last, "at {at}");
        }
        Ok(())
    }

    #[test]
    fn duplicates_moves_and_failovers_are_measured_from_what_ran() -> Result<(), Box<dyn std::error::Error>> {
        let replica = replica()?;
        let mut truth = Truth::default();
        truth.started(10, &replica, run(0, 1), false);
        truth.started(20, &replica, run(1, 2), false);
        assert_eq!(truth.used(1).cpu_milli, 5);
        truth.ended(50, &replica, AllocId(1), "killed");
        assert_eq!(truth.figures.duplicate.quantile(1, 1), Some(30));
        truth.ended(60, &replica, AllocId(2), "killed");
        truth.bereft(60, &replica);
        truth.started(70, &replica, run(1, 3), false);
        truth.ready(75, &replica, AllocId(3));
        assert_eq!(truth.figures.failover.quantile(1, 1), Some(15));
        assert_eq!((truth.figures.moves, truth.used(0)), (1, Resources::default()));
        Ok(())
    }
}
