//! Who stays away for too long, and who comes back after that: counting, forgetting, and telling the late that they are late.
//!
//! Each node counts for itself, and remembers its counts on its own disk. Others are told only of nodes that were
//! missed for the whole term, a few at a time, so that what the flock holds does not grow by those who are gone times
//! those who are left.
//!
//! A node that was left behind holds what others have deleted and forgotten. It is told so with a record that proves it,
//! drops everything that was replicated, and begins anew; a forgotten one is then admitted again by its key.
//!
//! Never: a forgetting by less than a majority, an admission of somebody who still holds what it held.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{Catching, Gossip, Origin};
use crate::contract::{FrameClass, GossipEvent, GossipOutputs, LinkId, MemberState, NoticeLevel, PersistOp};
use crate::hlc::Hlc;
use crate::id::{Generation, NodeId};
use crate::limits::{MAX_FRAME, MAX_RECORD};
use crate::model::{NodeHeader, RosterEntry};
use crate::state::away::away_id;
use crate::state::{Away, Collected};
use crate::time::{Duration, Instant, Wall};
use crate::wire::message::{Head, Hello, chunks, frame, with_records};
use crate::wire::{Class, Kind, Record, RecordId, Stamp, codec};

/// Counts go to disk when they have grown by so much.
const KEPT: Duration = Duration::from_secs(3_600);
/// Of so many nodes others are told at once: of the first by their ids, so that all tell of the same. Once these are
/// forgotten it is the turn of the next.
const MAX_TOLD: usize = 64;
/// The disk remembers the counts of so many nodes; of many more they would have no room in a record. The others are
/// counted anew after a restart.
const MAX_KEPT: usize = 4_096;
const _: () = assert!(MAX_KEPT * 25 < MAX_RECORD);

/// What the disk remembers of counts. An agent that does not know it takes it for what an earlier boot of the node
/// said, which its own makes void.
fn missed(node: NodeId, counted: &BTreeMap<NodeId, Duration>) -> Record {
    let nodes = counted.iter().take(MAX_KEPT).map(|(node, time)| (*node, time.as_secs())).collect();
    let stamp = Stamp::Sequence { generation: Generation(0), sequence: 0 };
    Record::write(missed_id(node), stamp, Hlc(0), Some(&codec::encode(&Away { nodes })))
}

fn missed_id(node: NodeId) -> RecordId {
    RecordId::new(Class::OneWriter, Kind::MISSED, &node.0)
}

/// Takes that from what a disk holds, if it is there.
pub(super) fn take_missed(node: NodeId, records: &mut Vec<Record>) -> Option<Away> {
    let id = missed_id(node);
    let at = records.iter().position(|record| *record.id() == id)?;
    records.remove(at).read_as()
}

/// For how long others have been down while this node ran.
#[derive(Debug)]
pub(super) struct Missing {
    counted: BTreeMap<NodeId, Duration>,
    last: Instant,
    /// When the disk is to know of the counts, and whether it has any.
    keep_at: Instant,
    is_kept: bool,
    told: Away,
}

impl Missing {
    /// As the disk remembers.
    pub(super) fn new(away: Away, now: Instant) -> Self {
        let is_kept = !away.nodes.is_empty();
        let counted = away.nodes.into_iter().map(|(node, seconds)| (node, Duration::from_secs(seconds))).collect();
        // What was told in an earlier boot is void with it.
        Self { counted, last: now, keep_at: now, is_kept, told: Away::default() }
    }

    /// Counts on; who is heard again begins anew.
    fn count(&mut self, now: Instant, longest: Duration, states: &BTreeMap<NodeId, MemberState>) {
        // A node that stood still was not running.
        let passed = now.since(self.last).min(longest);
        self.last = now;
        let before = self.counted.len();
        self.counted.retain(|node, _| states.get(node).is_some_and(|state| *state != MemberState::Alive));
        if self.counted.len() < before {
            // The next boot must not count on.
            self.keep_at = now;
        }
        for (node, state) in states {
            if matches!(state, MemberState::Down | MemberState::Left) {
                *self.counted.entry(*node).or_default() += passed;
            }
        }
    }

    /// What to change on disk now, if it is worth it.
    fn keep(&mut self, me: NodeId, term: Duration) -> Option<PersistOp> {
        if self.last < self.keep_at || self.counted.is_empty() && !self.is_kept {
            return None;
        }
        self.keep_at = self.last + KEPT.min(term / 8);
        self.is_kept = !self.counted.is_empty();
        let record = missed(me, &self.counted);
        let (slot, bytes) = (record.slot(), record.bytes().clone());
        Some(if self.is_kept { PersistOp::Put { slot, bytes } } else { PersistOp::Delete { slot } })
    }

    /// What to tell now, if it is news.
    fn news(&mut self, term: Duration) -> Option<Away> {
        let long = self.counted.iter().filter(|(_, time)| **time >= term);
        let nodes = long.take(MAX_TOLD).map(|(node, _)| (*node, term.as_secs())).collect();
        let away = Away { nodes };
        if away == self.told {
            return None;
        }
        self.told = away.clone();
        Some(away)
    }
}

impl Gossip {
    /// Counts who is down, tells it, and forgets whom a majority has missed for the whole term.
    pub(super) fn miss(&mut self, wall: Wall, out: &mut GossipOutputs) {
        let term = self.config.timing.forget;
        let states: BTreeMap<NodeId, MemberState> = self.membership.others().collect();
        self.missing.count(self.now, self.config.timing.hours_period * 2, &states);
        if let Some(op) = self.missing.keep(self.config.me, term) {
            self.persist_soon(Vec::from([op]), self.now);
        }
        if let Some(away) = self.missing.news(term) {
            let payload = (!away.nodes.is_empty()).then(|| codec::encode(&away));
            let record = self.state.stage_actual(wall, away_id(self.config.me), payload.as_deref());
            self.persist_own(Vec::from([record]), None, out);
        }
        for node in self.state.overdue(term) {
            if matches!(states.get(&node), Some(MemberState::Down | MemberState::Left)) {
                let days = term.as_secs() / 86_400;
                let text =
                    alloc::format!("node {node} has been down for {days} days of most nodes' time; it is forgotten");
                Self::notice(NoticeLevel::Warn, text, out);
                let record = self.state.stage_forgetting(wall, node);
                self.persist_own(Vec::from([record]), None, out);
            }
        }
    }

    /// What the state let go of goes from the disk as well, and who knew of it hears of it.
    pub(super) fn let_go(&mut self, mut collected: Collected, out: &mut GossipOutputs) {
        // Something newer may be on its way to the same place.
        collected.persist.retain(|op| !self.is_on_its_way(op));
        self.persist_soon(collected.persist, self.now);
        for id in collected.ids {
            self.follow_roster(&id, out);
            out.event(GossipEvent::Changed(id));
        }
    }

    /// Hours settled without this node, or it was forgotten: all that it holds may be long gone elsewhere.
    pub(super) fn left_behind(&mut self, out: &mut GossipOutputs) {
        if self.dropped || self.failed {
            return;
        }
        let text = "the flock went on without this node and has forgotten what it deleted meanwhile, so that what this node \
                    holds is worth nothing; it drops that and copies everything anew";
        Self::notice(NoticeLevel::Warn, text.into(), out);
        self.start_anew(self.generation, out);
    }

    /// Somebody greets whom the roster does not admit. It may bring its admission, which has not reached us; or it was
    /// forgotten, and is told so, or admitted again if it holds nothing any more. True if it belongs now.
    pub(super) fn introduced(
        &mut self,
        wall: Wall,
        link: LinkId,
        peer: NodeId,
        hello: &Hello,
        out: &mut GossipOutputs,
    ) -> bool {
        let admission = hello.admission.as_deref().and_then(|bytes| Record::read(bytes).ok());
        let admission = admission.filter(|record| *record.id() == RecordId::roster(peer));
        if let Some(record) = &admission {
            self.take(wall, record.clone(), Origin::Rider, out);
        }
        if self.roster.admits(peer) {
            return true;
        }
        let entry = admission.and_then(|record| record.read_as::<RosterEntry>());
        // Who holds nothing may have been left behind himself: whom he let in would copy nothing from him, and refuse the rest. Not so
        // the only one that still belongs, who may have written all that there is.
        let may_tell = |_: &&Record| self.membership.size() == 1 || !self.holds_nothing();
        let forgotten = self.state.forgotten(peer).filter(may_tell).cloned();
        match (forgotten, entry) {
            (Some(_), Some(entry)) if hello.empty && entry.node == peer => self.admit_again(wall, link, entry, out),
            (Some(proof), _) if !hello.empty => self.tell_left_behind(link, peer, &proof, out),
            _ => self.links.hang_up(link, "the peer is not in the roster", out),
        }
        false
    }

    /// Tells a forgotten node so, and who else is gone: its next boot would copy everything from a neighbour that was left behind
    /// with it. All goes in one frame, so that nobody knows half of it; if it has no room for all, those count that went at about
    /// the same time.
    fn tell_left_behind(&mut self, link: LinkId, node: NodeId, proof: &Record, out: &mut GossipOutputs) {
        let others = self.state.departures().filter(|record| record.id().roster_node() != Some(node));
        let mut gone: Vec<Record> = others.cloned().collect();
        gone.sort_by_key(|record| record.hlc().0.abs_diff(proof.hlc().0));
        out.cost += gone.len() as u64;
        let told = chunks(gone, MAX_FRAME).next().unwrap_or_default();
        self.say(link, FrameClass::Control, with_records(Head::LeftBehind(proof.bytes().clone()), told));
    }

    fn admit_again(&mut self, wall: Wall, link: LinkId, entry: RosterEntry, out: &mut GossipOutputs) {
        let node = entry.node;
        // As at the door: by the names of now, and who is down holds none.
        let admitted = self.state.of_kind(Class::GrowOnly, Kind::ROSTER);
        let is_taken = admitted.filter_map(|(_, record)| record.read_as::<RosterEntry>()).any(|other| {
            let stands = matches!(self.membership.state(other.node), Some(MemberState::Alive | MemberState::Suspect));
            let header = self.state.value(&RecordId::header(other.node)).and_then(|r| r.read_as::<NodeHeader>());
            let name = header.map_or(other.name, |header| header.name);
            name == entry.name && other.node != node && (stands || other.node == self.config.me)
        });
        if is_taken {
            self.links.hang_up(
                link,
                "another node has the name of the one that was forgotten; join anew with a token",
                out,
            );
            return;
        }
        let text = alloc::format!(
            "node {} was forgotten and is back with nothing; it is admitted again by its key",
            entry.name
        );
        Self::notice(NoticeLevel::Info, text, out);
        let wall = self.time_to_stamp(wall);
        let entry = RosterEntry { admitted_by: Some(self.config.me), token: None, at: wall, ..entry };
        let record = self.state.stage_fact(wall, RecordId::roster(node), &codec::encode(&entry));
        self.persist_own(Vec::from([record]), None, out);
        self.links.hang_up(link, "the peer was admitted again; dial once more", out);
    }

    /// Tells nodes whose publications show that their disks are old.
    pub(super) fn tell_overtaken(&mut self, out: &mut GossipOutputs) {
        for proof in self.state.take_proofs() {
            if let Some(node) = proof.id().writer().filter(|node| *node != self.config.me) {
                self.proofs.insert(node, proof);
            }
        }
        if self.proofs.is_empty() {
            return;
        }
        let linked: BTreeMap<NodeId, LinkId> = self.links.greeted().map(|(id, link)| (link.peer, id)).collect();
        let mut told = Vec::new();
        for (node, proof) in &self.proofs {
            if let Some(link) = linked.get(node) {
                told.push((*node, *link, proof.bytes().clone()));
            }
        }
        for (node, link, proof) in told {
            self.proofs.remove(&node);
            self.say(link, FrameClass::Control, frame(Head::LeftBehind(proof)));
        }
        let roster = &self.roster;
        self.proofs.retain(|node, _| roster.admits(*node));
        let waiting: Vec<NodeId> = self.proofs.keys().copied().collect();
        for node in waiting {
            let is_up = self.membership.state(node) == Some(MemberState::Alive);
            if is_up && self.catching == Catching::Done && !self.links.is_settled(self.now, node) {
                self.links.start_dial(self.now, node, out);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId([n; 16])
    }

    #[test]
    fn all_tell_of_the_same_few_and_only_after_the_whole_term() {
        let mut states: BTreeMap<NodeId, MemberState> = (1..=100).map(|n| (node(n), MemberState::Down)).collect();
        let (term, longest) = (Duration::from_secs(20), Duration::from_secs(60));
        let names = |nodes: &[u8]| Some(Away { nodes: nodes.iter().map(|n| (node(*n), 20)).collect() });
        let first: Vec<u8> = (1..=65).collect();
        let mut missing = Missing::new(Away::default(), Instant::ZERO);
        missing.count(Instant::from_millis(19_000), longest, &states);
        assert_eq!(missing.news(term), None);
        missing.count(Instant::from_millis(20_000), longest, &states);
        assert_eq!(missing.news(term), names(&first[..64]));
        missing.count(Instant::from_millis(30_000), longest, &states);
        assert_eq!(missing.news(term), None, "nothing that grows");
        states.remove(&node(1));
        missing.count(Instant::from_millis(40_000), longest, &states);
        assert_eq!(missing.news(term), names(&first[1..]));
    }

    #[test]
    fn counts_go_on_where_the_disk_has_them() {
        let states = BTreeMap::from([(node(2), MemberState::Down)]);
        let (term, longest) = (Duration::from_secs(80), Duration::from_secs(60));
        let mut missing = Missing::new(Away::default(), Instant::ZERO);
        missing.count(Instant::from_millis(50_000), longest, &states);
        let Some(PersistOp::Put { bytes, .. }) = missing.keep(node(1), term) else { panic!("nothing is kept") };
        let (key, other) = ("01".repeat(16), "02".repeat(16));
        assert_eq!(crate::id::hex(&bytes), ["01012710", &key, "01000000011201", &other, "32"].concat());
        let mut records = Vec::from([Record::read(&bytes).expect("what we wrote")]);
        let away = take_missed(node(1), &mut records).expect("it is there");
        assert!(records.is_empty());
        let mut missing = Missing::new(away, Instant::ZERO);
        missing.count(Instant::from_millis(30_000), longest, &states);
        assert_eq!(missing.news(term), Some(Away { nodes: Vec::from([(node(2), 80)]) }));
        missing.count(Instant::from_millis(31_000), longest, &BTreeMap::new());
        assert!(matches!(missing.keep(node(1), term), Some(PersistOp::Delete { .. })));
        assert_eq!(missing.keep(node(1), term), None);
    }
}
