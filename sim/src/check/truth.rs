//! The ground truth: what really happened, recorded as it happens. Checkers rely on it and not on any node's view.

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

/// A running process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Run {
    pub(crate) host: HostNo,
    pub(crate) alloc: AllocId,
    pub(crate) version: u64,
    pub(crate) reserve: Resources,
    /// The boot of the agent that started it.
    pub(crate) boot: u32,
    pub(crate) ready: bool,
    /// True if at most one process may run for its replica.
    pub(crate) is_exclusive: bool,
}

/// The measurements of a run.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    pub(crate) membership_converge: Samples,
    pub(crate) detect: Samples,
    pub(crate) failover: Samples,
    pub(crate) state_converge: Samples,
    pub(crate) deploy: Samples,
    pub(crate) dns_stale: Samples,
    pub(crate) duplicate: Samples,
    pub(crate) outage: Samples,
    pub(crate) false_positives: u64,
    pub(crate) false_suspicions: u64,
    pub(crate) moves: u64,
    pub(crate) moves_minimum: u64,
    pub(crate) abandoned: u64,
    pub(crate) outages: u64,
    pub(crate) drain_losses: u64,
    pub(crate) early_signals: u64,
    pub(crate) unsafe_losses: u64,
    pub(crate) shares: u64,
    pub(crate) rate_limit_violations: u64,
    pub(crate) gaps: u64,
    pub(crate) reruns: u64,
    pub(crate) parallelism_violations: u64,
    pub(crate) overlaps: u64,
    /// The worst case for each limit that a scenario can set.
    pub(crate) cases: BTreeMap<&'static str, Case>,
}

/// The example that a report gives for a limit: the longest of a duration, or the latest of a count.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Case {
    /// When the case ended.
    pub(crate) at: Nanos,
    /// The duration of the case, or 0 for a count.
    pub(crate) time: Nanos,
    /// A description of what was affected.
    pub(crate) what: String,
    pub(crate) about: Subjects,
}

impl Figures {
    /// Records how long a replica was not ready anywhere.
    fn record_failover(&mut self, at: Nanos, since: Nanos, replica: &ReplicaKey) {
        self.failover.add(at, at - since);
        self.record_longest("failover", at, since, || {
            (Subjects::of_replica(replica, []), format!("{replica} from {} s", seconds(since)))
        });
    }

    /// Records how long a service had no ready replica. `until` is the replica that ended the outage.
    fn record_outage(&mut self, at: Nanos, since: Nanos, service: &ServiceKey, until: Option<&ReplicaKey>) {
        self.outage.add(at, at - since);
        self.record_longest("dark", at, since, || {
            let end = until.map_or_else(String::new, |replica| format!(", until {replica} was ready"));
            let about = Subjects { replica: until.cloned(), ..Subjects::of_service(service, []) };
            (about, format!("{service} from {} s{end}", seconds(since)))
        });
    }

    /// Records how long a replica ran twice.
    fn record_duplicate(&mut self, at: Nanos, since: Nanos, replica: &ReplicaKey) {
        self.duplicate.add(at, at - since);
        self.record_longest("duplicate", at, since, || {
            (Subjects::of_replica(replica, []), format!("{replica} from {} s", seconds(since)))
        });
    }

    /// Records how long a deploy took, until all replicas were ready or the run ended. `last` names the slowest.
    fn record_deploy(&mut self, at: Nanos, since: Nanos, replica: &ReplicaKey, last: impl Display) {
        self.deploy.add(at, at - since);
        self.record_longest("deploy", at, since, || {
            (Subjects::of_replica(replica, []), format!("from {} s{last}", seconds(since)))
        });
    }

    /// Records how long a node answered with a dead instance.
    fn record_stale_answer(&mut self, at: Nanos, since: Nanos, by: HostNo, service: &ServiceKey, instance: Instance) {
        let (slot, on) = instance;
        self.dns_stale.add(at, at - since);
        self.record_longest("dns-stale", at, since, || {
            let replica = ReplicaKey { service: service.clone(), slot };
            let what = format!("host {by} answered with {replica} on host {on} from {} s", seconds(since));
            (Subjects::of_replica(&replica, [by, on]), what)
        });
    }

    fn record_longest(
        &mut self,
        limit: &'static str,
        at: Nanos,
        since: Nanos,
        describe: impl FnOnce() -> (Subjects, String),
    ) {
        let time = at - since;
        if self.cases.get(limit).is_none_or(|longest| time > longest.time) {
            let (about, what) = describe();
            self.cases.insert(limit, Case { at, time, what, about });
        }
    }

    /// Records the latest case of a count that a scenario can limit.
    pub(crate) fn record_case(&mut self, limit: &'static str, at: Nanos, about: Subjects, what: impl Display) {
        self.cases.insert(limit, Case { at, time: 0, what: format!("{what} at {} s", seconds(at)), about });
    }
}

/// A replica of a service on a host.
pub(crate) type Instance = (Slot, HostNo);

/// A dead instance that is still in some DNS answers.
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

/// The desired state at the end of a run.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    /// The version of each service that has replicas.
    pub(crate) services: BTreeMap<ServiceKey, u64>,
    /// The lost replicas that are still wanted.
    pub(crate) replicas: BTreeSet<ReplicaKey>,
}

/// The ground truth about processes, and the measurements derived from it.
#[derive(Debug, Default)]
pub(crate) struct Truth {
    pub(crate) runs: BTreeMap<ReplicaKey, Vec<Run>>,
    pub(crate) figures: Figures,
    /// Hosts that came back or accept work again, with the times at which each took a replica to rebalance.
    pub(crate) arrivals: BTreeMap<HostNo, Vec<Nanos>>,
    /// The allocations that have had a ready process.
    pub(crate) ever_ready: BTreeSet<AllocId>,
    used: BTreeMap<HostNo, Resources>,
    double: BTreeMap<(ReplicaKey, u64), Nanos>,
    lost: BTreeMap<ReplicaKey, Nanos>,
    /// Services without a ready replica, and since when.
    outage_since: BTreeMap<ServiceKey, Nanos>,
    /// Replicas whose last process exited by itself, with its version and whether it succeeded.
    pub(crate) self_exited: BTreeMap<ReplicaKey, (u64, bool)>,
    /// The host and allocation of each replica's last start.
    pub(crate) last_run: BTreeMap<ReplicaKey, (HostNo, AllocId)>,
    history: BTreeMap<ReplicaKey, VecDeque<String>>,
    stale: BTreeMap<ServiceKey, BTreeMap<Instance, Stale>>,
    deploying: Vec<Deploying>,
    /// Where and when each job slot succeeded, by slot and version.
    finished: BTreeMap<(ReplicaKey, u64), (HostNo, Nanos)>,
    /// The jobs and versions of which a process has failed.
    pub(crate) failed: BTreeSet<(ServiceKey, u64)>,
    /// When a process of each cron run last started, by service and due time.
    pub(crate) cron_starts: BTreeMap<(ServiceKey, u64), Nanos>,
    /// When a process of each cron run last succeeded, by service and due time. Repeated slots count too.
    pub(crate) cron_ends: BTreeMap<(ServiceKey, u64), Nanos>,
    /// Where each replica ran over time. Set only if a report was requested.
    pub(crate) stays: Option<Stays>,
}

impl Truth {
    /// The total reservation of the processes on a host.
    pub(crate) fn used(&self, host: HostNo) -> Resources {
        self.used.get(&host).copied().unwrap_or_default()
    }

    /// Adds an event to a replica's history, which violations quote.
    pub(crate) fn note(&mut self, at: Nanos, replica: &ReplicaKey, text: &str) {
        let history = self.history.entry(replica.clone()).or_default();
        if history.len() == HISTORY {
            history.pop_front();
        }
        history.push_back(format!("{:.3}s {text}", seconds(at)));
    }

    /// The most recent events of a replica, as text.
    pub(crate) fn last_events(&self, replica: &ReplicaKey) -> String {
        let events = self.history.get(replica);
        events.map_or_else(String::new, |list| list.iter().cloned().collect::<Vec<_>>().join("; "))
    }

    /// Records a process start. `is_due` is true if a node order or rebalancing requires the replica to move.
    pub(crate) fn started(&mut self, at: Nanos, replica: &ReplicaKey, run: Run, is_due: bool) {
        self.note(at, replica, &format!("host {} starts {:?} (version {})", run.host, run.alloc, run.version));
        if let Some(stays) = &mut self.stays {
            stays.started(at, replica, run.host, run.alloc);
        }
        self.self_exited.remove(replica);
        let used = self.used.entry(run.host).or_default();
        *used = used.plus(&run.reserve);
        let before = self.last_run.insert(replica.clone(), (run.host, run.alloc));
        if let Some((before, _)) = before.filter(|(before, _)| *before != run.host) {
            self.figures.moves += 1;
            // A lost replica has to move, but only once. It counts as lost until it is ready, even if it already runs.
            if !is_due && (!self.lost.contains_key(replica) || self.runs.contains_key(replica)) {
                let moved = format_args!("{replica} moved from host {before} to host {}", run.host);
                self.figures.record_case("surplus-moves", at, Subjects::of_replica(replica, [before, run.host]), moved);
            }
        }
        let runs = self.runs.entry(replica.clone()).or_default();
        runs.push(run);
        if runs.iter().filter(|r| r.version == run.version).count() == 2 {
            self.double.insert((replica.clone(), run.version), at);
        }
    }

    /// Records that a process exited successfully.
    pub(crate) fn finished(&mut self, at: Nanos, replica: &ReplicaKey, host: HostNo, version: u64) {
        if let Some((_, succeeded)) = self.self_exited.get_mut(replica) {
            *succeeded = true;
        }
        self.finished.entry((replica.clone(), version)).or_insert((host, at));
        if let Slot::Run(due, _) = replica.slot {
            self.cron_ends.insert((replica.service.clone(), due), at);
        }
    }

    /// Where and when a job slot succeeded at this version, if it did.
    pub(crate) fn finish(&self, replica: &ReplicaKey, version: u64) -> Option<(HostNo, Nanos)> {
        self.finished.get(&(replica.clone(), version)).copied()
    }

    /// When a slot of a cron run succeeded, at any version.
    pub(crate) fn run_finish(&self, replica: &ReplicaKey) -> Option<Nanos> {
        let mut all = self.finished.range((replica.clone(), 0)..=(replica.clone(), u64::MAX));
        all.next().map(|(_, (_, at))| *at)
    }

    /// When the last successful slot of a cron run finished.
    pub(crate) fn last_finish_of_run(&self, service: &ServiceKey, due: u64) -> Option<Nanos> {
        let key = |slot| (ReplicaKey { service: service.clone(), slot }, 0);
        let all = self.finished.range(key(Slot::Run(due, 0))..key(Slot::Run(due, u32::MAX)));
        all.map(|(_, (_, at))| *at).max()
    }

    /// Forgets the jobs that finished on a host just before it crashed. Other nodes may not have heard of them.
    pub(crate) fn forget_recent_finishes(&mut self, host: HostNo, after: Nanos) {
        self.finished.retain(|_, (at, when)| *at != host || *when < after);
    }

    /// Finds a running process.
    pub(crate) fn run(&self, replica: &ReplicaKey, alloc: AllocId) -> Option<Run> {
        self.runs.get(replica)?.iter().find(|run| run.alloc == alloc).copied()
    }

    /// True if the process runs and passes its probe.
    pub(crate) fn is_ready(&self, replica: &ReplicaKey, alloc: AllocId) -> bool {
        self.run(replica, alloc).is_some_and(|run| run.ready)
    }

    /// Records that a process has become ready.
    pub(crate) fn ready(&mut self, at: Nanos, replica: &ReplicaKey, alloc: AllocId) {
        self.note(at, replica, &format!("{alloc:?} is ready"));
        if let Some(stays) = &mut self.stays {
            stays.ready(at, replica, alloc);
        }
        let runs = self.runs.get_mut(replica);
        let Some(run) = runs.and_then(|runs| runs.iter_mut().find(|r| r.alloc == alloc)) else { return };
        run.ready = true;
        self.ever_ready.insert(alloc);
        let host = run.host;
        let version = run.version;
        self.end_failover(at, replica);
        if let Some(since) = self.outage_since.remove(&replica.service) {
            self.figures.record_outage(at, since, &replica.service, Some(replica));
        }
        let stale = self.stale.get_mut(&replica.service).and_then(|all| all.remove(&(replica.slot, host)));
        if let Some(stale) = stale {
            // The replica is back on the same host, so the answers are correct again.
            let instance = (replica.slot, host);
            stale.answering.iter().for_each(|by| {
                self.figures.record_stale_answer(at, stale.since, by, &replica.service, instance);
            });
        }
        for deploy in self.deploying.iter_mut().filter(|d| d.version == version) {
            if deploy.missing.remove(replica) && deploy.missing.is_empty() {
                self.figures.record_deploy(at, deploy.since, replica, format_args!(" until {replica} was ready"));
            }
        }
        self.deploying.retain(|d| !d.missing.is_empty());
    }

    /// Records that a running process has stopped passing its probe.
    pub(crate) fn hung(&mut self, at: Nanos, replica: &ReplicaKey, alloc: AllocId) {
        self.note(at, replica, &format!("{alloc:?} hangs"));
        let runs = self.runs.get_mut(replica).into_iter().flatten();
        runs.filter(|run| run.alloc == alloc).for_each(|run| run.ready = false);
    }

    /// Records that a process exited or died with its host.
    pub(crate) fn ended(&mut self, at: Nanos, replica: &ReplicaKey, alloc: AllocId, why: &str) {
        self.note(at, replica, &format!("{alloc:?} ends ({why})"));
        if let Some(stays) = &mut self.stays {
            stays.ended(at, replica, alloc);
        }
        let Some(runs) = self.runs.get_mut(replica) else { return };
        let Some(index) = runs.iter().position(|r| r.alloc == alloc) else { return };
        let run = runs.swap_remove(index);
        self.self_exited.insert(replica.clone(), (run.version, false));
        if runs.iter().filter(|r| r.version == run.version).count() == 1
            && let Some(since) = self.double.remove(&(replica.clone(), run.version))
        {
            self.figures.record_duplicate(at, since, replica);
        }
        if runs.is_empty() {
            self.runs.remove(replica);
        }
        let used = self.used.entry(run.host).or_default();
        *used = used.minus(&run.reserve);
    }

    /// Starts a failover if a fault has taken the replica's last process.
    pub(crate) fn start_failover(&mut self, at: Nanos, replica: &ReplicaKey) {
        if !self.runs.contains_key(replica) {
            self.lost.entry(replica.clone()).or_insert(at);
        }
    }

    /// Starts a failover for a replica whose process on `host` is paused, unless the replica is ready elsewhere.
    pub(crate) fn start_failover_of_paused(&mut self, since: Nanos, replica: &ReplicaKey, host: HostNo) {
        if !self.runs.get(replica).into_iter().flatten().any(|run| run.ready && run.host != host) {
            self.lost.entry(replica.clone()).or_insert(since);
        }
    }

    /// Ends the failover of a replica that serves again, if it has one.
    pub(crate) fn end_failover(&mut self, at: Nanos, replica: &ReplicaKey) {
        if let Some(since) = self.lost.remove(replica) {
            self.figures.record_failover(at, since, replica);
        }
    }

    /// Starts an outage if a long-running service has no ready process left after a fault.
    pub(crate) fn check_outage(&mut self, at: Nanos, service: &ServiceKey) {
        let first = ReplicaKey { service: service.clone(), slot: Slot::Number(0) };
        let of_service = self.runs.range(first..).take_while(|(replica, _)| replica.service == *service);
        if !of_service.flat_map(|(_, runs)| runs).any(|run| run.ready) {
            self.outage_since.entry(service.clone()).or_insert(at);
        }
    }

    /// Since when a replica has been running twice at a version.
    pub(crate) fn double_since(&self, replica: &ReplicaKey, version: u64) -> Option<Nanos> {
        self.double.get(&(replica.clone(), version)).copied()
    }

    /// Since when a replica has been lost or running twice.
    pub(crate) fn unhealthy_since(&self, replica: &ReplicaKey) -> Option<Nanos> {
        let mut double = self.double.range((replica.clone(), 0)..=(replica.clone(), u64::MAX));
        self.lost.get(replica).or_else(|| double.next().map(|(_, since)| since)).copied()
    }

    /// All replicas of a service that have a history. Those that are not ready come first.
    pub(crate) fn known(&self, service: &ServiceKey) -> Vec<&ReplicaKey> {
        let mut known: Vec<&ReplicaKey> = self.history.keys().filter(|replica| replica.service == *service).collect();
        known.sort_by_key(|replica| self.runs.get(*replica).into_iter().flatten().any(|run| run.ready));
        known
    }

    /// Stops timing all failovers, outages and deploys.
    pub(crate) fn forget_losses(&mut self) {
        self.lost.clear();
        self.outage_since.clear();
        self.deploying.clear();
    }

    /// Records a write. `new_mode` returns the new mode of each written service, and `None` for the others. Earlier
    /// deploys of the written services are no longer timed. A write does not end a failover or an outage, unless the
    /// replica or service is no longer wanted. The slots of a job start over.
    pub(crate) fn record_write(&mut self, new_mode: impl Fn(&ServiceKey) -> Option<Mode>) {
        let is_missed = |mode: Mode, slot| mode.job().is_none() && mode.has(slot);
        self.lost.retain(|replica, _| new_mode(&replica.service).is_none_or(|mode| is_missed(mode, replica.slot)));
        self.outage_since.retain(|service, _| new_mode(service).is_none_or(|mode| mode.count() != Some(0)));
        self.deploying.iter_mut().for_each(|d| d.missing.retain(|replica| new_mode(&replica.service).is_none()));
        self.deploying.retain(|d| !d.missing.is_empty());
    }

    /// The lost replicas that are not ready anywhere yet.
    pub(crate) fn lost(&self) -> impl Iterator<Item = &ReplicaKey> {
        self.lost.keys()
    }

    /// Starts to time a deploy, until all `missing` replicas are ready at this version.
    pub(crate) fn deploying(&mut self, at: Nanos, version: u64, missing: BTreeSet<ReplicaKey>) {
        if !missing.is_empty() {
            self.deploying.push(Deploying { since: at, version, missing });
        }
    }

    /// Records that an instance died while these nodes still answered with it.
    pub(crate) fn stale_names(&mut self, at: Nanos, replica: &ReplicaKey, host: HostNo, answering: HostSet) {
        if !answering.is_empty() {
            let of_service = self.stale.entry(replica.service.clone()).or_default();
            of_service.entry((replica.slot, host)).or_insert(Stale { since: at, answering });
        }
    }

    /// Records that a node's answers changed for `changed` (`None`: any instance). `answers` tests the new answers.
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
                self.figures.record_stale_answer(at, entry.since, by, service, instance);
            }
            if entry.answering.is_empty() {
                of_service.remove(&instance);
            }
        }
        if of_service.is_empty() {
            self.stale.remove(service);
        }
    }

    /// Records that a node has stopped serving DNS.
    pub(crate) fn stops_answering(&mut self, host: HostNo) {
        self.stale.retain(|_, of_service| {
            of_service.retain(|_, entry| {
                entry.answering.remove(host);
                !entry.answering.is_empty()
            });
            !of_service.is_empty()
        });
    }

    /// Counts unfinished duplicates, outages, failovers and deploys up to the end of the run. Except for duplicates,
    /// they count only if the replica or service is still wanted.
    pub(crate) fn close(&mut self, at: Nanos, wanted: &Wanted) {
        let lost = self.lost.iter().filter(|(replica, _)| wanted.replicas.contains(replica));
        lost.for_each(|(replica, since)| self.figures.record_failover(at, *since, replica));
        let outage = std::mem::take(&mut self.outage_since)
            .into_iter()
            .filter(|(service, _)| wanted.services.contains_key(service));
        outage.for_each(|(service, since)| self.figures.record_outage(at, since, &service, None));
        for deploy in std::mem::take(&mut self.deploying) {
            let is_wanted = |replica: &&ReplicaKey| wanted.services.get(&replica.service) == Some(&deploy.version);
            if let Some(replica) = deploy.missing.iter().find(is_wanted) {
                self.figures.record_deploy(at, deploy.since, replica, format_args!(", and {replica} never was ready"));
            }
        }
        for ((replica, _), since) in std::mem::take(&mut self.double) {
            self.figures.record_duplicate(at, since, &replica);
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{ServiceName, StackName};

    use super::*;

    fn replica() -> Result<ReplicaKey, dunlin_gossip::model::NameError> {
        let service = ServiceKey { stack: StackName::new("s")?, service: ServiceName::new("web")? };
        Ok(ReplicaKey { service, slot: Slot::Number(1) })
    }

    fn run(host: HostNo, alloc: u64) -> Run {
        let reserve = Resources { cpu_milli: 5, memory_bytes: 5 };
        Run { host, alloc: AllocId(alloc), version: 1, reserve, boot: 1, ready: false, is_exclusive: false }
    }

    #[test]
    fn move_is_surplus_unless_required_or_first_after_crash() -> Result<(), Box<dyn std::error::Error>> {
        let replica = replica()?;
        let mut truth = Truth::default();
        truth.started(10, &replica, run(0, 1), false);
        truth.ended(20, &replica, AllocId(1), "its host dies");
        truth.start_failover(20, &replica);
        for (at, host, is_due, last) in [(30, 1, false, None), (40, 2, false, Some(40)), (50, 3, true, Some(40))] {
            truth.started(at, &replica, run(host, at), is_due);
            assert_eq!(truth.figures.cases.get("surplus-moves").map(|case| case.at), last, "at {at}");
        }
        Ok(())
    }

    #[test]
    fn duplicates_moves_and_failovers_are_measured_from_process_events() -> Result<(), Box<dyn std::error::Error>> {
        let replica = replica()?;
        let mut truth = Truth::default();
        truth.started(10, &replica, run(0, 1), false);
        truth.started(20, &replica, run(1, 2), false);
        assert_eq!(truth.used(1).cpu_milli, 5);
        truth.ended(50, &replica, AllocId(1), "killed");
        assert_eq!(truth.figures.duplicate.quantile(1, 1), Some(30));
        truth.ended(60, &replica, AllocId(2), "killed");
        truth.start_failover(60, &replica);
        truth.started(70, &replica, run(1, 3), false);
        truth.ready(75, &replica, AllocId(3));
        assert_eq!(truth.figures.failover.quantile(1, 1), Some(15));
        assert_eq!((truth.figures.moves, truth.used(0)), (1, Resources::default()));
        Ok(())
    }
}
