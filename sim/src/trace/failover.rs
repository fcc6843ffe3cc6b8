//! Records the steps of each failover, and the events that delayed it.
//!
//! A replica is lost if its host crashes, or if another node cannot reach its host and takes it over. This module only
//! records and checks no promise. Its memory use is bounded.

use std::collections::{BTreeMap, VecDeque};

use dunlin_core::contract::{ClaimEvent, Event as CoreEvent, EventReason, NodeEvent};
use dunlin_gossip::contract::NoticeLevel;
use dunlin_gossip::model::{ReplicaKey, ServiceKey, Slot};

use crate::check::truth::Instance;
use crate::trace::run_log::Note;
use crate::trace::suspicions::SuspicionTable;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};

/// The maximum number of failovers kept. It is ample for the loss of a third of 10,000 hosts.
const MAX_FAILOVERS: usize = 20_000;
/// The number of notes kept per failover, and of cuts and pauses per host. The newest are kept.
const MAX_NOTES: usize = 12;
const MAX_FAULTS: usize = 8;
/// How long the count of nodes that answer DNS queries is cached.
const COUNT_CACHE_TIME: Nanos = SECOND / 10;

/// The delay before the recorder queries a node for why a replica waits. A normal failover is over by then.
const ASK_DELAY: Nanos = 2 * SECOND;

/// How a host and its replicas were lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Loss {
    /// The host crashed.
    Crash,
    /// A network fault separates the host from others.
    Cut,
    /// The host's agent is paused.
    Stall,
}

impl Loss {
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Crash => "died",
            Self::Cut => "cut off",
            Self::Stall => "stood still",
        }
    }
}

/// The steps that led to one host running a lost replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Attempt {
    /// When this host suspected the lost host, and when it marked it down.
    pub(crate) suspected: Option<Nanos>,
    pub(crate) known: Option<Nanos>,
    /// When the last earlier claim failed, on this host or another.
    pub(crate) failed: Option<Nanos>,
    pub(crate) claimed: Option<Nanos>,
    /// When this host's agent restarted with its earlier claim, because no other node had taken over.
    pub(crate) back: Option<Nanos>,
    pub(crate) started: Option<Nanos>,
}

/// The recovery of one lost replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Failover {
    pub(crate) replica: ReplicaKey,
    pub(crate) from: HostNo,
    pub(crate) loss: Loss,
    pub(crate) lost: Nanos,
    /// The host on which the replica became ready. Until then, the last host that tried.
    pub(crate) to: Option<HostNo>,
    attempts: BTreeMap<HostNo, Attempt>,
    failed: Option<Nanos>,
    pub(crate) ready: Option<Nanos>,
    /// When the first node and the last node added the new instance to their DNS answers.
    pub(crate) named: Option<Nanos>,
    pub(crate) named_by_all: Option<Nanos>,
    /// The events that delayed the failover, as the nodes reported them.
    pub(crate) notes: Vec<Note>,
    /// True if the last note says why the replica waits. A newer reason replaces that note.
    is_last_note_a_wait: bool,
    answered: Nodes,
}

/// A bit set of nodes. It must be compact, because thousands of nodes answer with thousands of replicas.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Nodes {
    bits: Vec<u64>,
    count: usize,
}

impl Nodes {
    /// Adds a node. Returns false if it was already in the set.
    fn insert(&mut self, no: HostNo) -> bool {
        let word = no as usize / 64;
        let bit = 1_u64 << (no % 64);
        if self.bits.len() <= word {
            self.bits.resize(word + 1, 0);
        }
        let is_new = self.bits[word] & bit == 0;
        self.bits[word] |= bit;
        self.count += usize::from(is_new);
        is_new
    }
}

impl Failover {
    fn new(replica: ReplicaKey, from: HostNo, loss: Loss, lost: Nanos) -> Self {
        Self {
            replica,
            from,
            loss,
            lost,
            to: None,
            attempts: BTreeMap::new(),
            failed: None,
            ready: None,
            named: None,
            named_by_all: None,
            notes: Vec::new(),
            is_last_note_a_wait: false,
            answered: Nodes::default(),
        }
    }

    /// Returns the steps of the host on which the replica became ready, or that tried last.
    pub(crate) fn attempt(&self) -> Attempt {
        self.to.and_then(|to| self.attempts.get(&to)).copied().unwrap_or_default()
    }

    /// Returns the steps of host `on`. A host that restarts with its old claim gets an entry without suspicion or
    /// claim.
    fn attempt_on(&mut self, on: HostNo) -> &mut Attempt {
        let unclaimed = Attempt { failed: self.failed, ..Attempt::default() };
        self.attempts.entry(on).or_insert(unclaimed)
    }

    /// Records that a node answers with the new instance. Returns false if it already did.
    fn answered_by(&mut self, at: Nanos, by: HostNo) -> bool {
        let is_new = self.answered.insert(by);
        if is_new {
            self.named.get_or_insert(at);
            self.named_by_all = Some(at);
        }
        is_new
    }

    fn has_note(&self, host: HostNo, text: &str) -> bool {
        self.notes.iter().any(|note| note.host == host && note.text == text)
    }

    fn add_note(&mut self, at: Nanos, host: HostNo, text: String) {
        if self.has_note(host, &text) {
            return;
        }
        if self.notes.len() == MAX_NOTES {
            self.notes.remove(0);
        }
        self.notes.push(Note { at, host, text });
        self.is_last_note_a_wait = false;
    }

    /// Notes why the replica waits. Of several reasons in a row, only the last is kept.
    fn add_wait_note(&mut self, at: Nanos, host: HostNo, why: &str) {
        let text = format!("waits: {why}");
        if self.has_note(host, &text) {
            return;
        }
        match self.notes.last_mut().filter(|_| self.is_last_note_a_wait) {
            Some(last) => (last.host, last.text) = (host, text),
            None => self.add_note(at, host, text),
        }
        self.is_last_note_a_wait = true;
    }
}

/// All failovers of a run, and the state needed to track them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Failovers {
    pub(crate) all: Vec<Failover>,
    /// The number of failovers beyond `MAX_FAILOVERS`.
    pub(crate) left_out: u64,
    /// The failovers in progress, as indices into `all`.
    open: BTreeMap<ReplicaKey, usize>,
    /// The failovers whose replica is ready but not yet in every node's DNS answers.
    unnamed: BTreeMap<ServiceKey, BTreeMap<Slot, usize>>,
    /// The cached number of nodes that answer DNS queries, and when it was counted.
    answering: Option<(Nanos, usize)>,
    pub(crate) suspicions: SuspicionTable,
    /// For each host, the end of its last pause of takeovers and the note that announced it.
    holds: BTreeMap<HostNo, (Nanos, Note)>,
    /// The last cuts and stalls of each host.
    faults: BTreeMap<HostNo, VecDeque<(Nanos, Loss)>>,
    /// For each replica that recovered from a cut or stall, the time of its last such loss.
    back: BTreeMap<ReplicaKey, Nanos>,
    ask_at: Nanos,
}

impl Failovers {
    /// Creates a tracker for a world of `hosts` hosts.
    pub(crate) fn new(hosts: usize) -> Self {
        Self { suspicions: SuspicionTable::new(hosts), ..Self::default() }
    }

    /// Records a node's event about itself or about a replica.
    pub(crate) fn event(&mut self, at: Nanos, by: HostNo, about: Option<HostNo>, event: &CoreEvent) {
        let Some(replica) = &event.replica else {
            if let EventReason::Node(NodeEvent::Isolated { hold }) = event.reason {
                self.holds
                    .insert(by, (at + hold.as_secs() * SECOND, Note { at, host: by, text: event.reason.to_string() }));
            }
            return;
        };
        match event.reason {
            EventReason::Claim(ClaimEvent::Claimed { .. }) => return self.record_claim(at, by, replica),
            EventReason::Claim(ClaimEvent::Restored) => self.record_restart(at, by, replica),
            // Only the owner's warnings about an allocation explain a delay.
            EventReason::Allocation(_) if event.reason.level() == NoticeLevel::Info || about != Some(by) => return,
            _ => {}
        }
        let Some(failover) = self.open_failover(replica, by) else { return };
        if matches!(event.reason, EventReason::Refusal(_) | EventReason::Claim(ClaimEvent::GivenUp { .. })) {
            failover.failed = Some(at);
        }
        failover.add_note(at, by, event.reason.to_string());
    }

    /// Records that a cut or stall starts for these hosts.
    pub(crate) fn record_fault(&mut self, at: Nanos, hosts: &[HostNo], loss: Loss) {
        for host in hosts {
            let faults = self.faults.entry(*host).or_default();
            if faults.len() == MAX_FAULTS {
                faults.pop_front();
            }
            faults.push_back((at, loss));
        }
    }

    /// Records that host `by` claims a replica that runs on the `away` hosts, which it cannot reach and has marked
    /// down.
    pub(crate) fn record_takeover(&mut self, replica: &ReplicaKey, away: &[HostNo], by: HostNo) {
        let lost = away.iter().filter_map(|from| Some((self.fault_before(*from, by)?, *from)));
        // A host that took over earlier may be unreachable too. The latest loss counts.
        let Some(((since, loss), from)) = lost.max_by_key(|((since, _), _)| *since) else { return };
        // If the replica has recovered from this loss, the claim is for a new revision and not a failover.
        if self.back.get(replica).is_none_or(|last| *last < since) {
            self.record_loss(since, replica, from, loss);
        }
    }

    /// Returns the last cut or stall of `from` or `by` before `by` marked `from` down. Both hosts count, because a
    /// partition is recorded for only one of its sides.
    fn fault_before(&self, from: HostNo, by: HostNo) -> Option<(Nanos, Loss)> {
        let known = self.suspicions.of(by, from).down().unwrap_or(Nanos::MAX);
        let faults = [from, by].into_iter().filter_map(|host| self.faults.get(&host)).flatten();
        faults.filter(|(at, _)| *at <= known).max_by_key(|(at, _)| *at).copied()
    }

    /// Records a host's crash, which fails the takeovers that it had in progress.
    pub(crate) fn record_crash(&mut self, at: Nanos, host: HostNo) {
        // Earlier suspicions of this host have nothing to do with this crash.
        self.suspicions.forget(host);
        for index in self.open.values() {
            if let Some(failover) = self.all.get_mut(*index).filter(|failover| failover.to == Some(host)) {
                failover.failed = Some(at);
                failover.add_note(at, host, "took over, then crashed too".to_owned());
            }
        }
    }

    /// Records the loss of a replica.
    pub(crate) fn record_loss(&mut self, at: Nanos, replica: &ReplicaKey, from: HostNo, loss: Loss) {
        if let Some(before) = self.open.get(replica).and_then(|index| self.all.get_mut(*index)) {
            // An unreachable host may have recovered and kept the replica in between. Its latest loss counts.
            if before.loss != Loss::Crash && before.from == from && before.lost < at {
                *before = Failover::new(replica.clone(), from, loss, at);
            } else if before.from != from && before.to == Some(from) && loss != Loss::Crash {
                before.failed = Some(at);
                before.add_note(at, from, format!("took over, then was lost too ({})", loss.word()));
            }
            return;
        }
        if self.all.len() >= MAX_FAILOVERS {
            self.left_out += 1;
            return;
        }
        let ask_at = at + ASK_DELAY;
        self.ask_at = if self.open.is_empty() { ask_at } else { self.ask_at.min(ask_at) };
        self.open.insert(replica.clone(), self.all.len());
        self.all.push(Failover::new(replica.clone(), from, loss, at));
    }

    /// Returns the open failover that an event on host `on` belongs to. Events on the unreachable host itself do not
    /// count, because the rest of the cluster cannot use that instance.
    fn open_failover(&mut self, replica: &ReplicaKey, on: HostNo) -> Option<&mut Failover> {
        let failover = self.all.get_mut(*self.open.get(replica)?)?;
        Some(failover).filter(|failover| failover.loss == Loss::Crash || failover.from != on)
    }

    fn record_claim(&mut self, at: Nanos, by: HostNo, replica: &ReplicaKey) {
        let Some((from, lost, last, failed)) = self
            .open_failover(replica, by)
            .map(|failover| (failover.from, failover.lost, failover.to, failover.failed))
        else {
            return;
        };
        let suspicion = self.suspicions.of(by, from);
        let [suspected, known] = [suspicion.suspected(), suspicion.down()].map(|at| at.filter(|at| *at >= lost));
        // If the previous claimant was lost too, this host first had to mark it down.
        let missed = last.and_then(|last| self.suspicions.of(by, last).down());
        let failed = failed.map(|failed| missed.map_or(failed, |missed| missed.max(failed)));
        let hold = self.holds.get(&by).filter(|(end, _)| *end > known.unwrap_or(lost)).map(|(_, note)| note.clone());
        let Some(failover) = self.open_failover(replica, by) else { return };
        if let Some(hold) = hold {
            failover.add_note(hold.at, by, hold.text);
        }
        let suspected = suspected.or(known);
        failover
            .attempts
            .insert(by, Attempt { suspected, known, failed, claimed: Some(at), back: None, started: None });
        failover.to = Some(by);
    }

    /// Records that an agent restarted with its claim. The process that it had started earlier is gone.
    fn record_restart(&mut self, at: Nanos, by: HostNo, replica: &ReplicaKey) {
        let Some(failover) = self.open_failover(replica, by) else { return };
        let attempt = failover.attempt_on(by);
        attempt.back = Some(at);
        attempt.started = None;
    }

    /// Records that a process of the replica started.
    pub(crate) fn started(&mut self, at: Nanos, replica: &ReplicaKey, on: HostNo) {
        let Some(failover) = self.open_failover(replica, on) else { return };
        failover.attempt_on(on).started.get_or_insert(at);
        failover.to = Some(on);
    }

    /// Records that the replica is ready. `answering` holds the nodes that already answer with this instance. That is
    /// all of them if it came back before any node removed it.
    pub(crate) fn ready(
        &mut self,
        at: Nanos,
        replica: &ReplicaKey,
        on: HostNo,
        answering: impl IntoIterator<Item = HostNo>,
    ) {
        let Some(failover) = self.open_failover(replica, on) else { return };
        failover.to = Some(on);
        failover.ready = Some(at);
        for by in answering {
            failover.answered_by(at, by);
        }
        let lost = failover.lost;
        let loss = failover.loss;
        if loss != Loss::Crash {
            self.back.insert(replica.clone(), lost);
        }
        if let Some(index) = self.open.remove(replica) {
            self.unnamed.entry(replica.service.clone()).or_default().insert(replica.slot, index);
        }
    }

    /// Records a change in a node's DNS answers for a service. `changed` lists the affected instances, or is `None` for
    /// all. `answers` tests whether the node answers with a slot on a host. `all` counts the nodes that answer queries.
    pub(crate) fn record_dns_change(
        &mut self,
        at: Nanos,
        by: HostNo,
        service: &ServiceKey,
        changed: Option<&[Instance]>,
        all: impl Fn() -> usize,
        answers: impl Fn(Slot, HostNo) -> bool,
    ) {
        let Some(of_service) = self.unnamed.get_mut(service) else { return };
        let slots: Vec<Slot> = match changed {
            Some(some) => some.iter().map(|(slot, _)| *slot).collect(),
            None => of_service.keys().copied().collect(),
        };
        for slot in slots {
            let Some(failover) = of_service.get(&slot).and_then(|index| self.all.get_mut(*index)) else { continue };
            if !failover.to.is_some_and(|to| answers(slot, to) && failover.answered_by(at, by)) {
                continue;
            }
            let known = self.answering.filter(|(then, _)| at < then + COUNT_CACHE_TIME);
            let (_, all) = *self.answering.insert(known.unwrap_or_else(|| (at, all())));
            if failover.answered.count >= all {
                failover.answered = Nodes::default();
                of_service.remove(&slot);
            }
        }
        if of_service.is_empty() {
            self.unnamed.remove(service);
        }
    }

    /// True if it is time to ask a node why replicas wait. The interval grows with the age of the newest open failover.
    pub(crate) fn is_time_to_ask(&self, now: Nanos) -> bool {
        !self.open.is_empty() && now >= self.ask_at
    }

    /// Records a node's reasons why replicas wait. `why` is keyed by replica name.
    pub(crate) fn record_wait_reasons(&mut self, at: Nanos, by: HostNo, why: &BTreeMap<String, String>) {
        let mut last = 0;
        for (replica, index) in &self.open {
            let Some(failover) = self.all.get_mut(*index) else { continue };
            last = last.max(failover.lost);
            if let Some(why) = why.get(&replica.to_string()) {
                failover.add_wait_note(at, by, why);
            }
        }
        self.ask_at = at + at.saturating_sub(last).max(ASK_DELAY);
    }

    /// Finishes at the end of the run. It drops each failover whose replica is neither ready nor waiting: that replica
    /// is no longer wanted, or never moved.
    pub(crate) fn close(&mut self, waits: impl Fn(&ReplicaKey) -> bool) {
        for index in std::mem::take(&mut self.open).into_values() {
            let Some(failover) = self.all.get_mut(index).filter(|failover| failover.attempt().claimed.is_none()) else {
                continue;
            };
            let holds = self.holds.values().filter(|(end, _)| *end > failover.lost).map(|(_, note)| note);
            if let Some(first) = holds.min_by_key(|hold| hold.at).cloned() {
                failover.add_note(first.at, first.host, first.text);
            }
        }
        self.unnamed.clear();
        self.suspicions.close();
        self.all.retain(|failover| failover.ready.is_some() || waits(&failover.replica));
        self.all.iter_mut().for_each(|failover| failover.notes.sort_by_key(|note| note.at));
    }
}

#[cfg(test)]
mod tests {
    use dunlin_core::contract::RefusalEvent;
    use dunlin_gossip::contract::MemberState;
    use dunlin_gossip::id::NodeId;
    use dunlin_gossip::model::{Epoch, RefusalReason, ServiceName};
    use dunlin_gossip::time::Duration;

    use super::*;

    fn replica() -> ReplicaKey {
        let service =
            ServiceKey { stack: crate::operators::stack(), service: ServiceName::new("web").expect("a name") };
        ReplicaKey { service, slot: Slot::Number(1) }
    }

    fn replica_event(reason: impl Into<EventReason>) -> CoreEvent {
        CoreEvent::about_replica(NodeId([1; 16]), &replica(), reason)
    }

    fn claimed(epoch: u64) -> CoreEvent {
        replica_event(ClaimEvent::Claimed { epoch: Epoch(epoch) })
    }

    #[test]
    fn failover_records_each_step() {
        let mut failovers = Failovers::default();
        let replica = replica();
        failovers.record_crash(10, 7);
        failovers.record_loss(10, &replica, 7, Loss::Crash);
        failovers.suspicions.record_member_state(20, 2, 7, MemberState::Suspect);
        failovers.suspicions.record_member_state(30, 2, 7, MemberState::Down);
        failovers.event(40, 2, None, &claimed(5));
        failovers.started(50, &replica, 2);
        failovers.ready(60, &replica, 2, []);
        for (at, by) in [(70, 2), (75, 1), (80, 3)] {
            failovers.record_dns_change(
                at,
                by,
                &replica.service,
                None,
                || 3,
                |slot, host| slot == replica.slot && host == 2,
            );
        }
        let of = &failovers.all[0];
        let attempt = failovers.all[0].attempt();
        let steps =
            [attempt.suspected, attempt.known, attempt.claimed, attempt.started, of.ready, of.named, of.named_by_all];
        assert_eq!(steps, [20, 30, 40, 50, 60, 70, 80].map(Some));
        assert!(failovers.unnamed.is_empty() && failovers.open.is_empty() && of.notes.is_empty());
    }

    #[test]
    fn failed_claim_is_recorded_with_time_and_reason() {
        let mut failovers = Failovers::default();
        let replica = replica();
        failovers.record_loss(10, &replica, 7, Loss::Crash);
        failovers.event(20, 1, None, &claimed(5));
        failovers.started(30, &replica, 1);
        let refused =
            RefusalEvent::Refused { reason: RefusalReason::NeverReady, holder: None, backoff: Duration::from_secs(1) };
        failovers.event(40, 1, None, &replica_event(refused));
        failovers.event(50, 2, None, &claimed(6));
        failovers.ready(60, &replica, 2, []);
        let of = &failovers.all[0];
        assert_eq!(
            (of.to, of.attempt().failed, of.attempt().claimed, of.attempt().started),
            (Some(2), Some(40), Some(50), None)
        );
        let notes: Vec<_> = of.notes.iter().map(|note| (note.at, note.host)).collect();
        assert_eq!(notes, [(40, 1)]);
    }

    #[test]
    fn takeover_pause_is_noted_only_for_the_claiming_host() {
        let mut failovers = Failovers::default();
        let replica = replica();
        let isolated = NodeEvent::Isolated { hold: Duration::from_secs(30) };
        let hold = CoreEvent::about_node(NodeId([1; 16]), isolated);
        let second = SECOND;
        failovers.event(second, 1, None, &hold);
        failovers.event(2 * second, 2, None, &hold);
        // The replica is lost during the pause.
        failovers.record_loss(5 * second, &replica, 7, Loss::Crash);
        failovers.event(32 * second, 2, None, &claimed(5));
        let hosts = |failovers: &Failovers| failovers.all[0].notes.iter().map(|note| note.host).collect::<Vec<_>>();
        assert_eq!(hosts(&failovers), [2]);
        failovers.close(|_| true);
        assert_eq!(hosts(&failovers), [2], "it was claimed");
    }

    #[test]
    fn claim_of_crashed_host_fails_when_successor_marks_it_down() {
        let mut failovers = Failovers::default();
        let replica = replica();
        failovers.record_loss(10, &replica, 7, Loss::Crash);
        failovers.event(20, 1, None, &claimed(5));
        failovers.record_crash(30, 1);
        failovers.suspicions.record_member_state(45, 2, 1, MemberState::Down);
        failovers.event(50, 2, None, &claimed(6));
        let of = &failovers.all[0];
        assert_eq!((of.attempt().failed, of.attempt().claimed), (Some(45), Some(50)));
        assert_eq!(of.notes.iter().map(|note| (note.at, note.host)).collect::<Vec<_>>(), [(30, 1)]);
        failovers.suspicions.left_out = 3;
        failovers.close(|_| true);
        assert_eq!(
            (failovers.suspicions.of(2, 1).down(), failovers.suspicions.left_out),
            (None, 3),
            "close frees the table"
        );
    }

    #[test]
    fn replica_that_waits_for_a_host_starts_after_its_restart() {
        let mut failovers = Failovers::default();
        let replica = replica();
        let back = replica_event(ClaimEvent::Restored);
        failovers.record_loss(10, &replica, 7, Loss::Crash);
        failovers.event(20, 1, None, &claimed(5));
        failovers.started(25, &replica, 1);
        failovers.record_crash(30, 1);
        let attempt = |failovers: &Failovers| failovers.all[0].attempt();
        // The host that had taken over restarts first.
        failovers.event(60, 1, Some(1), &back);
        failovers.started(65, &replica, 1);
        let again = Attempt { claimed: Some(20), back: Some(60), started: Some(65), ..Attempt::default() };
        assert_eq!(attempt(&failovers), again);
        // Then the original host restarts. It makes no new claim.
        failovers.event(70, 7, Some(7), &back);
        failovers.started(75, &replica, 7);
        failovers.ready(80, &replica, 7, []);
        assert_eq!(
            attempt(&failovers),
            Attempt { failed: Some(30), back: Some(70), started: Some(75), ..Attempt::default() }
        );
    }

    #[test]
    fn each_cut_causes_one_failover() {
        let mut failovers = Failovers::default();
        let replica = replica();
        failovers.record_fault(10, &[7], Loss::Cut);
        failovers.suspicions.record_member_state(30, 1, 7, MemberState::Down);
        failovers.record_takeover(&replica, &[7], 1);
        failovers.ready(50, &replica, 1, []);
        // A second claim, for a new revision.
        failovers.record_takeover(&replica, &[7], 1);
        let told =
            |failovers: &Failovers| -> Vec<_> { failovers.all.iter().map(|of| (of.from, of.lost, of.ready)).collect() };
        assert_eq!(told(&failovers), [(7, 10, Some(50))]);
        // A second cut isolates the new host while the first cut lasts. The next claimant has marked both hosts down.
        failovers.record_fault(70, &[1], Loss::Cut);
        failovers.suspicions.record_member_state(30, 2, 7, MemberState::Down);
        failovers.suspicions.record_member_state(80, 2, 1, MemberState::Down);
        failovers.record_takeover(&replica, &[7, 1], 2);
        assert_eq!(told(&failovers), [(7, 10, Some(50)), (1, 70, None)]);
        // A later fault on the claimant is not the cause of the takeover.
        failovers.record_fault(90, &[2], Loss::Stall);
        assert_eq!(failovers.fault_before(1, 2), Some((70, Loss::Cut)));
    }

    #[test]
    fn last_wait_reason_is_kept_and_unwanted_replica_is_dropped() {
        let mut failovers = Failovers::default();
        let replica = replica();
        failovers.record_loss(SECOND, &replica, 7, Loss::Cut);
        assert!(!failovers.is_time_to_ask(2 * SECOND) && failovers.is_time_to_ask(3 * SECOND));
        for (at, why) in [(3, "no room"), (8, "no disk")] {
            failovers.record_wait_reasons(at * SECOND, 1, &BTreeMap::from([(replica.to_string(), why.to_owned())]));
        }
        assert!(!failovers.is_time_to_ask(14 * SECOND) && failovers.is_time_to_ask(15 * SECOND));
        assert_eq!(failovers.all[0].notes, [Note { at: 3 * SECOND, host: 1, text: "waits: no disk".to_owned() }]);
        // Readiness on the unreachable host does not end the failover.
        failovers.ready(9 * SECOND, &replica, 7, []);
        assert!(failovers.all[0].ready.is_none());
        failovers.close(|_| false);
        assert!(failovers.all.is_empty());
    }
}
