//! How replicas came back that the flock had lost: step by step, and what was said of each on its way.
//!
//! Lost is what died with its host, and what runs on a host that somebody cannot reach and therefore takes over. Only what
//! happened is kept here, never a judgement; its size is bounded.

use std::collections::{BTreeMap, VecDeque};

use dunlin_core::contract::{ClaimEvent, Event as CoreEvent, EventReason, NodeEvent};
use dunlin_gossip::contract::NoticeLevel;
use dunlin_gossip::model::{ReplicaKey, ServiceKey, Slot};

use crate::check::truth::Instance;
use crate::trace::chronicle::Note;
use crate::trace::suspicions::Doubts;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};

/// So many failovers are kept: those of a third of 10,000 hosts, with room to spare,
const MAX_FAILOVERS: usize = 20_000;
/// so much of what was said of each, and so many cuts and stalls of each host: the newest.
const MAX_NOTES: usize = 12;
const MAX_STRIKES: usize = 8;
/// For so long it is not counted again how many nodes answer.
const COUNTED: Nanos = SECOND / 10;

/// Ordinary failovers are over before anybody asks why they wait.
const PATIENCE: Nanos = 2 * SECOND;

/// How a host was lost with what it runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Loss {
    /// It died.
    Death,
    /// The network fails between it and others.
    Cut,
    /// Its agent stands still.
    Stall,
}

impl Loss {
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Death => "died",
            Self::Cut => "cut off",
            Self::Stall => "stood still",
        }
    }
}

/// What came before a host ran a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Way {
    /// When it began to doubt the host that was lost, and held it down.
    pub(crate) suspected: Option<Nanos>,
    pub(crate) known: Option<Nanos>,
    /// When the last claim before its own had come to nothing, here or elsewhere.
    pub(crate) failed: Option<Nanos>,
    pub(crate) claimed: Option<Nanos>,
    /// When its agent was there again with a claim from before: nobody else had taken it over.
    pub(crate) back: Option<Nanos>,
    pub(crate) started: Option<Nanos>,
}

/// How a replica came back.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Failover {
    pub(crate) replica: ReplicaKey,
    pub(crate) from: HostNo,
    pub(crate) loss: Loss,
    pub(crate) lost: Nanos,
    /// The host on which it came to be ready; before that, the last that tried.
    pub(crate) to: Option<HostNo>,
    ways: BTreeMap<HostNo, Way>,
    failed: Option<Nanos>,
    pub(crate) ready: Option<Nanos>,
    /// When the first node answered with it, and the last that came to.
    pub(crate) named: Option<Nanos>,
    pub(crate) named_by_all: Option<Nanos>,
    /// What held it up, in the words of those who did.
    pub(crate) notes: Vec<Note>,
    /// True if the last note says why the replica waits. A newer reason replaces that note.
    is_last_note_a_wait: bool,
    answered: Nodes,
}

/// Nodes, a bit each: thousands of replicas are in the answers of thousands of nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Nodes {
    bits: Vec<u64>,
    count: usize,
}

impl Nodes {
    /// False if it was there.
    fn insert(&mut self, no: HostNo) -> bool {
        let (word, bit) = (no as usize / 64, 1_u64 << (no % 64));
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
            ways: BTreeMap::new(),
            failed: None,
            ready: None,
            named: None,
            named_by_all: None,
            notes: Vec::new(),
            is_last_note_a_wait: false,
            answered: Nodes::default(),
        }
    }

    /// The way of the host on which it came to be, or that tried last.
    pub(crate) fn way(&self) -> Way {
        self.to.and_then(|to| self.ways.get(&to)).copied().unwrap_or_default()
    }

    /// The way of a host. That of one which comes back with its claim begins there: it suspected and claimed nothing.
    fn way_on(&mut self, on: HostNo) -> &mut Way {
        let unclaimed = Way { failed: self.failed, ..Way::default() };
        self.ways.entry(on).or_insert(unclaimed)
    }

    /// A node answers with it; false if it did before.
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

    fn tell(&mut self, at: Nanos, host: HostNo, text: String) {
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
    fn tell_wait(&mut self, at: Nanos, host: HostNo, why: &str) {
        let text = format!("waits: {why}");
        if self.has_note(host, &text) {
            return;
        }
        match self.notes.last_mut().filter(|_| self.is_last_note_a_wait) {
            Some(last) => (last.host, last.text) = (host, text),
            None => self.tell(at, host, text),
        }
        self.is_last_note_a_wait = true;
    }
}

/// All of them, and what is needed to tell them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Failovers {
    pub(crate) all: Vec<Failover>,
    /// How many more there were.
    pub(crate) left_out: u64,
    /// Those under way, by their place in the list.
    open: BTreeMap<ReplicaKey, usize>,
    /// Ready, and not yet in everybody's answers.
    unnamed: BTreeMap<ServiceKey, BTreeMap<Slot, usize>>,
    /// How many nodes answered when that was counted last.
    answering: Option<(Nanos, usize)>,
    pub(crate) doubts: Doubts,
    /// For each host, the end of its last pause of takeovers and the note that announced it.
    holds: BTreeMap<HostNo, (Nanos, Note)>,
    /// The last cuts and stalls that each host was struck by.
    struck: BTreeMap<HostNo, VecDeque<(Nanos, Loss)>>,
    /// Of what came back from behind a cut or a stall, the last moment at which it was lost so.
    back: BTreeMap<ReplicaKey, Nanos>,
    ask_at: Nanos,
}

impl Failovers {
    /// Among so many hosts.
    pub(crate) fn new(hosts: usize) -> Self {
        Self { doubts: Doubts::new(hosts), ..Self::default() }
    }

    /// A core says something of itself, or of a replica.
    pub(crate) fn event(&mut self, at: Nanos, by: HostNo, about: Option<HostNo>, event: &CoreEvent) {
        let Some(replica) = &event.replica else {
            if let EventReason::Node(NodeEvent::Isolated { hold }) = event.reason {
                self.holds
                    .insert(by, (at + hold.as_secs() * SECOND, Note { at, host: by, text: event.reason.to_string() }));
            }
            return;
        };
        match event.reason {
            EventReason::Claim(ClaimEvent::Claimed { .. }) => return self.claimed(at, by, replica),
            EventReason::Claim(ClaimEvent::Restored) => self.returned(at, by, replica),
            // Of an allocation's events, only its owner's warnings explain a delay.
            EventReason::Allocation(_) if event.reason.level() == NoticeLevel::Info || about != Some(by) => return,
            _ => {}
        }
        let Some(failover) = self.under_way(replica, by) else { return };
        if matches!(event.reason, EventReason::Refusal(_) | EventReason::Claim(ClaimEvent::GivenUp { .. })) {
            failover.failed = Some(at);
        }
        failover.tell(at, by, event.reason.to_string());
    }

    /// A cut or a stall begins for these hosts.
    pub(crate) fn struck(&mut self, at: Nanos, hosts: &[HostNo], loss: Loss) {
        for host in hosts {
            let strikes = self.struck.entry(*host).or_default();
            if strikes.len() == MAX_STRIKES {
                strikes.pop_front();
            }
            strikes.push_back((at, loss));
        }
    }

    /// A replica is claimed by who cannot reach the hosts on which it runs, and holds them down.
    pub(crate) fn out_of_reach(&mut self, replica: &ReplicaKey, away: &[HostNo], by: HostNo) {
        let lost = away.iter().filter_map(|from| Some((self.struck_before(*from, by)?, *from)));
        // It may have been taken over before, by a host that is out of reach now as well: the last loss counts.
        let Some(((since, loss), from)) = lost.max_by_key(|((since, _), _)| *since) else { return };
        // What came back once is claimed anew for a new revision.
        if self.back.get(replica).is_none_or(|last| *last < since) {
            self.lost(since, replica, from, loss);
        }
    }

    /// What had struck before one host held the other down. Of a partition one side is named; the other was lost at the same moment.
    fn struck_before(&self, from: HostNo, by: HostNo) -> Option<(Nanos, Loss)> {
        let known = self.doubts.of(by, from).down().unwrap_or(Nanos::MAX);
        let strikes = [from, by].into_iter().filter_map(|host| self.struck.get(&host)).flatten();
        strikes.filter(|(at, _)| *at <= known).max_by_key(|(at, _)| *at).copied()
    }

    /// A host dies, and with it what it was about to run.
    pub(crate) fn host_died(&mut self, at: Nanos, host: HostNo) {
        // What was known of it before is about an earlier life.
        self.doubts.forget(host);
        for index in self.open.values() {
            if let Some(failover) = self.all.get_mut(*index).filter(|failover| failover.to == Some(host)) {
                failover.failed = Some(at);
                failover.tell(at, host, "had it, and dies as well".to_owned());
            }
        }
    }

    /// The flock has lost a replica.
    pub(crate) fn lost(&mut self, at: Nanos, replica: &ReplicaKey, from: HostNo, loss: Loss) {
        if let Some(before) = self.open.get(replica).and_then(|index| self.all.get_mut(*index)) {
            // Who was out of reach may have gone on with it since: its last loss counts.
            if before.loss != Loss::Death && before.from == from && before.lost < at {
                *before = Failover::new(replica.clone(), from, loss, at);
            } else if before.from != from && before.to == Some(from) && loss != Loss::Death {
                before.failed = Some(at);
                before.tell(at, from, format!("had it, and is lost as well ({})", loss.word()));
            }
            return;
        }
        if self.all.len() >= MAX_FAILOVERS {
            self.left_out += 1;
            return;
        }
        let ask_at = at + PATIENCE;
        self.ask_at = if self.open.is_empty() { ask_at } else { self.ask_at.min(ask_at) };
        self.open.insert(replica.clone(), self.all.len());
        self.all.push(Failover::new(replica.clone(), from, loss, at));
    }

    /// The failover that something on a host is about. What goes on where nobody sees it brings nothing back.
    fn under_way(&mut self, replica: &ReplicaKey, on: HostNo) -> Option<&mut Failover> {
        let failover = self.all.get_mut(*self.open.get(replica)?)?;
        Some(failover).filter(|failover| failover.loss == Loss::Death || failover.from != on)
    }

    fn claimed(&mut self, at: Nanos, by: HostNo, replica: &ReplicaKey) {
        let Some((from, lost, last, failed)) =
            self.under_way(replica, by).map(|failover| (failover.from, failover.lost, failover.to, failover.failed))
        else {
            return;
        };
        let doubt = self.doubts.of(by, from);
        let [suspected, known] = [doubt.suspected(), doubt.down()].map(|at| at.filter(|at| *at >= lost));
        // Who had it last and was lost as well had to be missed first.
        let missed = last.and_then(|last| self.doubts.of(by, last).down());
        let failed = failed.map(|failed| missed.map_or(failed, |missed| missed.max(failed)));
        let hold = self.holds.get(&by).filter(|(end, _)| *end > known.unwrap_or(lost)).map(|(_, note)| note.clone());
        let Some(failover) = self.under_way(replica, by) else { return };
        if let Some(hold) = hold {
            failover.tell(hold.at, by, hold.text);
        }
        let suspected = suspected.or(known);
        failover.ways.insert(by, Way { suspected, known, failed, claimed: Some(at), back: None, started: None });
        failover.to = Some(by);
    }

    /// An agent is there again with its claim. What it had started before is gone.
    fn returned(&mut self, at: Nanos, by: HostNo, replica: &ReplicaKey) {
        let Some(failover) = self.under_way(replica, by) else { return };
        let way = failover.way_on(by);
        (way.back, way.started) = (Some(at), None);
    }

    /// A process of it runs.
    pub(crate) fn started(&mut self, at: Nanos, replica: &ReplicaKey, on: HostNo) {
        let Some(failover) = self.under_way(replica, on) else { return };
        failover.way_on(on).started.get_or_insert(at);
        failover.to = Some(on);
    }

    /// It is ready, and these nodes answer with it there: of what was back so soon that nobody took it out of the answers, all.
    pub(crate) fn ready(
        &mut self,
        at: Nanos,
        replica: &ReplicaKey,
        on: HostNo,
        answering: impl IntoIterator<Item = HostNo>,
    ) {
        let Some(failover) = self.under_way(replica, on) else { return };
        (failover.to, failover.ready) = (Some(on), Some(at));
        for by in answering {
            failover.answered_by(at, by);
        }
        let (lost, loss) = (failover.lost, failover.loss);
        if loss != Loss::Death {
            self.back.insert(replica.clone(), lost);
        }
        if let Some(index) = self.open.remove(replica) {
            self.unnamed.entry(replica.service.clone()).or_default().insert(replica.slot, index);
        }
    }

    /// A node's answers about a service changed, at some instances or at any; `answers` tells whether a slot on a host is among them,
    /// `all` how many nodes answer.
    pub(crate) fn named(
        &mut self,
        at: Nanos,
        (by, service): (HostNo, &ServiceKey),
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
            let known = self.answering.filter(|(then, _)| at < then + COUNTED);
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

    /// True if somebody should be asked why replicas wait: the more seldom the longer the last one does.
    pub(crate) fn is_time_to_ask(&self, now: Nanos) -> bool {
        !self.open.is_empty() && now >= self.ask_at
    }

    /// What a node answered, by the names of replicas.
    pub(crate) fn answered(&mut self, at: Nanos, by: HostNo, why: &BTreeMap<String, String>) {
        let mut last = 0;
        for (replica, index) in &self.open {
            let Some(failover) = self.all.get_mut(*index) else { continue };
            last = last.max(failover.lost);
            if let Some(why) = why.get(&replica.to_string()) {
                failover.tell_wait(at, by, why);
            }
        }
        self.ask_at = at + at.saturating_sub(last).max(PATIENCE);
    }

    /// The run is over. What is not ready and waits for nothing was no failover: nobody wants it any more, or it never left.
    pub(crate) fn close(&mut self, waits: impl Fn(&ReplicaKey) -> bool) {
        for index in std::mem::take(&mut self.open).into_values() {
            let Some(failover) = self.all.get_mut(index).filter(|failover| failover.way().claimed.is_none()) else {
                continue;
            };
            let holds = self.holds.values().filter(|(end, _)| *end > failover.lost).map(|(_, note)| note);
            if let Some(first) = holds.min_by_key(|hold| hold.at).cloned() {
                failover.tell(first.at, first.host, first.text);
            }
        }
        self.unnamed.clear();
        self.doubts.close();
        self.all.retain(|failover| failover.ready.is_some() || waits(&failover.replica));
        self.all.iter_mut().for_each(|failover| failover.notes.sort_by_key(|note| note.at));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::contract::RefusalEvent;
    use dunlin_gossip::contract::MemberState;
    use dunlin_gossip::id::NodeId;
    use dunlin_gossip::model::{Epoch, RefusalReason, ServiceName};
    use dunlin_gossip::time::Duration;

    fn replica() -> ReplicaKey {
        let service =
            ServiceKey { stack: crate::operators::stack(), service: ServiceName::new("web").expect("a name") };
        ReplicaKey { service, slot: Slot::Number(1) }
    }

    fn said(reason: impl Into<EventReason>) -> CoreEvent {
        CoreEvent::about_replica(NodeId([1; 16]), &replica(), reason)
    }

    fn claimed(epoch: u64) -> CoreEvent {
        said(ClaimEvent::Claimed { epoch: Epoch(epoch) })
    }

    #[test]
    fn a_failover_is_told_step_by_step() {
        let (mut failovers, replica) = (Failovers::default(), replica());
        failovers.host_died(10, 7);
        failovers.lost(10, &replica, 7, Loss::Death);
        failovers.doubts.member(20, 2, 7, MemberState::Suspect);
        failovers.doubts.member(30, 2, 7, MemberState::Down);
        failovers.event(40, 2, None, &claimed(5));
        failovers.started(50, &replica, 2);
        failovers.ready(60, &replica, 2, []);
        for (at, by) in [(70, 2), (75, 1), (80, 3)] {
            failovers.named(at, (by, &replica.service), None, || 3, |slot, host| slot == replica.slot && host == 2);
        }
        let (of, way) = (&failovers.all[0], failovers.all[0].way());
        let steps = [way.suspected, way.known, way.claimed, way.started, of.ready, of.named, of.named_by_all];
        assert_eq!(steps, [20, 30, 40, 50, 60, 70, 80].map(Some));
        assert!(failovers.unnamed.is_empty() && failovers.open.is_empty() && of.notes.is_empty());
    }

    #[test]
    fn a_claim_that_came_to_nothing_has_its_time_and_its_reason() {
        let (mut failovers, replica) = (Failovers::default(), replica());
        failovers.lost(10, &replica, 7, Loss::Death);
        failovers.event(20, 1, None, &claimed(5));
        failovers.started(30, &replica, 1);
        let refused =
            RefusalEvent::Refused { reason: RefusalReason::NeverReady, holder: None, backoff: Duration::from_secs(1) };
        failovers.event(40, 1, None, &said(refused));
        failovers.event(50, 2, None, &claimed(6));
        failovers.ready(60, &replica, 2, []);
        let of = &failovers.all[0];
        assert_eq!((of.to, of.way().failed, of.way().claimed, of.way().started), (Some(2), Some(40), Some(50), None));
        let notes: Vec<_> = of.notes.iter().map(|note| (note.at, note.host)).collect();
        assert_eq!(notes, [(40, 1)]);
    }

    #[test]
    fn who_held_back_is_told_with_what_it_said_and_others_are_not() {
        let (mut failovers, replica) = (Failovers::default(), replica());
        let isolated = NodeEvent::Isolated { hold: Duration::from_secs(30) };
        let (hold, second) = (CoreEvent::about_node(NodeId([1; 16]), isolated), SECOND);
        failovers.event(second, 1, None, &hold);
        failovers.event(2 * second, 2, None, &hold);
        // Lost while the hold lasts.
        failovers.lost(5 * second, &replica, 7, Loss::Death);
        failovers.event(32 * second, 2, None, &claimed(5));
        let hosts = |failovers: &Failovers| failovers.all[0].notes.iter().map(|note| note.host).collect::<Vec<_>>();
        assert_eq!(hosts(&failovers), [2]);
        failovers.close(|_| true);
        assert_eq!(hosts(&failovers), [2], "it was claimed");
    }

    #[test]
    fn who_had_it_and_died_as_well_had_to_be_missed_first() {
        let (mut failovers, replica) = (Failovers::default(), replica());
        failovers.lost(10, &replica, 7, Loss::Death);
        failovers.event(20, 1, None, &claimed(5));
        failovers.host_died(30, 1);
        failovers.doubts.member(45, 2, 1, MemberState::Down);
        failovers.event(50, 2, None, &claimed(6));
        let of = &failovers.all[0];
        assert_eq!((of.way().failed, of.way().claimed), (Some(45), Some(50)));
        assert_eq!(of.notes.iter().map(|note| (note.at, note.host)).collect::<Vec<_>>(), [(30, 1)]);
        failovers.doubts.left_out = 3;
        failovers.close(|_| true);
        assert_eq!((failovers.doubts.of(2, 1).down(), failovers.doubts.left_out), (None, 3), "a large table is let go");
    }

    #[test]
    fn what_waits_for_a_host_starts_once_that_is_back() {
        let (mut failovers, replica) = (Failovers::default(), replica());
        let back = said(ClaimEvent::Restored);
        failovers.lost(10, &replica, 7, Loss::Death);
        failovers.event(20, 1, None, &claimed(5));
        failovers.started(25, &replica, 1);
        failovers.host_died(30, 1);
        let way = |failovers: &Failovers| failovers.all[0].way();
        // Who had taken it over is the first to be there again.
        failovers.event(60, 1, Some(1), &back);
        failovers.started(65, &replica, 1);
        let again = Way { claimed: Some(20), back: Some(60), started: Some(65), ..Way::default() };
        assert_eq!(way(&failovers), again);
        // Then the one that it was lost with, which claims nothing.
        failovers.event(70, 7, Some(7), &back);
        failovers.started(75, &replica, 7);
        failovers.ready(80, &replica, 7, []);
        assert_eq!(way(&failovers), Way { failed: Some(30), back: Some(70), started: Some(75), ..Way::default() });
    }

    #[test]
    fn from_behind_each_cut_a_replica_is_taken_over_once() {
        let (mut failovers, replica) = (Failovers::default(), replica());
        failovers.struck(10, &[7], Loss::Cut);
        failovers.doubts.member(30, 1, 7, MemberState::Down);
        failovers.out_of_reach(&replica, &[7], 1);
        failovers.ready(50, &replica, 1, []);
        // Claimed again for a new revision.
        failovers.out_of_reach(&replica, &[7], 1);
        let told =
            |failovers: &Failovers| -> Vec<_> { failovers.all.iter().map(|of| (of.from, of.lost, of.ready)).collect() };
        assert_eq!(told(&failovers), [(7, 10, Some(50))]);
        // The next cut is around its new host, while the first still stands; whoever comes after it has missed both.
        failovers.struck(70, &[1], Loss::Cut);
        failovers.doubts.member(30, 2, 7, MemberState::Down);
        failovers.doubts.member(80, 2, 1, MemberState::Down);
        failovers.out_of_reach(&replica, &[7, 1], 2);
        assert_eq!(told(&failovers), [(7, 10, Some(50)), (1, 70, None)]);
        // What strikes the one that takes over later on is not why it does.
        failovers.struck(90, &[2], Loss::Stall);
        assert_eq!(failovers.struck_before(1, 2), Some((70, Loss::Cut)));
    }

    #[test]
    fn the_last_reason_of_a_wait_counts_and_what_waits_for_nothing_is_dropped() {
        let (mut failovers, replica) = (Failovers::default(), replica());
        failovers.lost(SECOND, &replica, 7, Loss::Cut);
        assert!(!failovers.is_time_to_ask(2 * SECOND) && failovers.is_time_to_ask(3 * SECOND));
        for (at, why) in [(3, "no room"), (8, "no disk")] {
            failovers.answered(at * SECOND, 1, &BTreeMap::from([(replica.to_string(), why.to_owned())]));
        }
        assert!(!failovers.is_time_to_ask(14 * SECOND) && failovers.is_time_to_ask(15 * SECOND));
        assert_eq!(failovers.all[0].notes, [Note { at: 3 * SECOND, host: 1, text: "waits: no disk".to_owned() }]);
        // Where it was lost it goes on, which brings it back to nobody.
        failovers.ready(9 * SECOND, &replica, 7, []);
        assert!(failovers.all[0].ready.is_none());
        failovers.close(|_| false);
        assert!(failovers.all.is_empty());
    }
}
