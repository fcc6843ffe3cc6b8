//! Long absences: counts downtime, forgets nodes that stay down, and notifies stale nodes when they return.
//!
//! Each node counts the downtime of others and stores the counts on its own disk. It publishes only the ids of nodes
//! that were down for the whole term (`Timing::forget`), a few at a time. That keeps the replicated state from growing
//! with the number of dead nodes times the number of live nodes.
//!
//! A node is "left behind" if it still has records whose tombstones the cluster has already collected. A peer sends it
//! a record that proves this. The node then deletes its replicated state and restarts. If it was forgotten, it is
//! readmitted by its key.
//!
//! Only a majority can forget a node, and a node is not readmitted while it still has its stale state.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{CatchUp, Gossip, Origin};
use crate::contract::{FrameClass, GossipEvent, GossipOutputs, LinkId, MemberState, NoticeLevel, PersistOp};
use crate::hlc::Hlc;
use crate::id::{Generation, NodeId};
use crate::limits::{MAX_FRAME, MAX_RECORD};
use crate::model::{NodeHeader, RosterEntry};
use crate::state::{AwayReport, Collected};
use crate::time::{Duration, Instant, Wall};
use crate::wire::message::{Head, Hello, chunks, frame, with_records};
use crate::wire::{Kind, Record, RecordId, Stamp, codec};

/// The longest interval between two writes of the counts to disk.
const PERSIST_PERIOD: Duration = Duration::from_secs(3_600);
/// The most down nodes that one report lists. The lowest ids go first, so that all nodes report the same ones. The
/// remaining nodes follow once these are forgotten.
const MAX_PUBLISHED: usize = 64;
/// The most counts stored on disk, so that they fit in one record. The others start from zero after a restart.
const MAX_STORED: usize = 4_096;
const _: () = assert!(MAX_STORED * 25 < MAX_RECORD);

/// Builds the local record that stores the counts. An agent that does not know this record kind treats the record as
/// written by an earlier boot, and voids it.
fn downtime_record(node: NodeId, counted: &BTreeMap<NodeId, Duration>) -> Record {
    let nodes = counted.iter().take(MAX_STORED).map(|(node, time)| (*node, time.as_secs())).collect();
    let stamp = Stamp::Sequence { generation: Generation(0), sequence: 0 };
    Record::write(RecordId::missed(node), stamp, Hlc(0), Some(&codec::encode(&AwayReport { nodes })))
}

/// Removes the record of counts from `records` and decodes it, if present.
pub(super) fn take_downtime(node: NodeId, records: &mut Vec<Record>) -> Option<AwayReport> {
    let id = RecordId::missed(node);
    let at = records.iter().position(|record| *record.id() == id)?;
    records.remove(at).read_as()
}

/// How long other nodes have been down while this node was running.
#[derive(Debug)]
pub(super) struct Downtime {
    counted: BTreeMap<NodeId, Duration>,
    last: Instant,
    /// When to persist the counts next.
    persist_at: Instant,
    is_stored: bool,
    published: AwayReport,
}

impl Downtime {
    /// Resumes from the counts stored on disk.
    pub(super) fn new(away: AwayReport, now: Instant) -> Self {
        let is_stored = !away.nodes.is_empty();
        let counted = away.nodes.into_iter().map(|(node, seconds)| (node, Duration::from_secs(seconds))).collect();
        // The new boot voids whatever an earlier boot published.
        Self { counted, last: now, persist_at: now, is_stored, published: AwayReport::default() }
    }

    /// Adds the elapsed time for each down node, and resets the count of each node that is alive again.
    fn count(&mut self, now: Instant, longest: Duration, states: &BTreeMap<NodeId, MemberState>) {
        // Time during which this node was stalled does not count as running time.
        let passed = now.since(self.last).min(longest);
        self.last = now;
        let before = self.counted.len();
        self.counted.retain(|node, _| states.get(node).is_some_and(|state| *state != MemberState::Alive));
        if self.counted.len() < before {
            // Persist the reset at once, or the next boot would resume the stale count.
            self.persist_at = now;
        }
        for (node, state) in states {
            if matches!(state, MemberState::Down | MemberState::Left) {
                *self.counted.entry(*node).or_default() += passed;
            }
        }
    }

    /// Returns the disk change that stores the counts, if one is due.
    fn persist_op(&mut self, me: NodeId, term: Duration) -> Option<PersistOp> {
        if self.last < self.persist_at || self.counted.is_empty() && !self.is_stored {
            return None;
        }
        self.persist_at = self.last + PERSIST_PERIOD.min(term / 8);
        self.is_stored = !self.counted.is_empty();
        let record = downtime_record(me, &self.counted);
        Some(if self.is_stored { PersistOp::Put(record) } else { PersistOp::Delete { slot: record.slot() } })
    }

    /// Returns the list of overdue nodes to publish, if it changed.
    fn update_to_publish(&mut self, term: Duration) -> Option<AwayReport> {
        let long = self.counted.iter().filter(|(_, time)| **time >= term);
        let nodes = long.take(MAX_PUBLISHED).map(|(node, _)| (*node, term.as_secs())).collect();
        let away = AwayReport { nodes };
        if away == self.published {
            return None;
        }
        self.published = away.clone();
        Some(away)
    }
}

impl Gossip {
    /// Counts and publishes downtime, and forgets nodes that a majority has seen down for the whole term.
    pub(super) fn track_downtime(&mut self, wall: Wall, out: &mut GossipOutputs) {
        let term = self.config.timing.forget;
        let states: BTreeMap<NodeId, MemberState> = self.membership.others().collect();
        self.downtime.count(self.now, self.config.timing.hours_period * 2, &states);
        if let Some(op) = self.downtime.persist_op(self.config.me, term) {
            self.persist_soon(Vec::from([op]), self.now);
        }
        if let Some(away) = self.downtime.update_to_publish(term) {
            let payload = (!away.nodes.is_empty()).then(|| codec::encode(&away));
            let record = self.state.stage_actual(wall, RecordId::away(self.config.me), payload.as_deref());
            self.persist_own(Vec::from([record]), None, out);
        }
        for node in self.state.overdue(term) {
            if matches!(states.get(&node), Some(MemberState::Down | MemberState::Left)) {
                let days = term.as_secs() / 86_400;
                let text = alloc::format!("forgetting node {node}: most nodes have seen it down for {days} days");
                Self::notice(NoticeLevel::Warn, text, out);
                let record = self.state.stage_forgetting(wall, node);
                self.persist_own(Vec::from([record]), None, out);
            }
        }
    }

    /// Deletes garbage-collected records from the disk and reports the changed registers.
    pub(super) fn apply_collected(&mut self, mut collected: Collected, out: &mut GossipOutputs) {
        // A pending write may target the same slot.
        collected.persist.retain(|op| !self.is_slot_pending(op));
        self.persist_soon(collected.persist, self.now);
        for id in collected.ids {
            self.follow_roster(&id, out);
            out.event(GossipEvent::Changed(id));
        }
    }

    /// Wipes the state, which may be stale because hours settled without this node or the cluster forgot it.
    pub(super) fn on_left_behind(&mut self, out: &mut GossipOutputs) {
        if self.disk_wiped || self.disk_failed {
            return;
        }
        let text = "this node missed deletions that the cluster no longer remembers; \
                    dropping its state for a full copy";
        Self::notice(NoticeLevel::Warn, text.into(), out);
        self.wipe_and_restart(self.generation, out);
    }

    /// Handles a hello from a peer that is not in the roster. The hello may carry an admission that has not reached
    /// this node yet. A forgotten peer is notified, or readmitted if it has wiped its state. Returns true if the peer
    /// is in the roster afterwards.
    pub(super) fn on_unrostered_hello(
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
            self.merge_record(wall, record.clone(), Origin::Rider, out);
        }
        if self.roster.admits(peer) {
            return true;
        }
        let entry = admission.and_then(|record| record.read_as::<RosterEntry>());
        // A node without state readmits no peer: the peer would copy an empty state and then reject the settled records
        // that it lacks. A sole remaining member is an exception, because it may have written all records itself.
        let may_notify = |_: &&Record| self.membership.size() == 1 || !self.has_no_state();
        let forgotten = self.state.forgotten(peer).filter(may_notify).cloned();
        match (forgotten, entry) {
            (Some(_), Some(entry)) if hello.empty && entry.node == peer => self.readmit(wall, link, entry, out),
            (Some(proof), _) if !hello.empty => self.send_left_behind(link, peer, &proof, out),
            _ => self.links.hang_up(link, "the peer is not in the roster", out),
        }
        false
    }

    /// Notifies a forgotten node and sends it the list of other departed nodes. Its next boot then does not copy from a
    /// neighbour that is stale too. Everything goes in one frame, so the node never gets only a part. If the list does
    /// not fit, it keeps the departures that are closest in time to the node's own.
    fn send_left_behind(&mut self, link: LinkId, node: NodeId, proof: &Record, out: &mut GossipOutputs) {
        let others = self.state.departures().filter(|record| record.id().roster_node() != Some(node));
        let mut gone: Vec<Record> = others.cloned().collect();
        gone.sort_by_key(|record| record.hlc().0.abs_diff(proof.hlc().0));
        out.cost += gone.len() as u64;
        let departures = chunks(gone, MAX_FRAME).next().unwrap_or_default();
        self.send_frame(link, FrameClass::Control, with_records(Head::LeftBehind(proof.bytes().clone()), departures));
    }

    fn readmit(&mut self, wall: Wall, link: LinkId, entry: RosterEntry, out: &mut GossipOutputs) {
        let node = entry.node;
        // Check for a name conflict as a join does: compare current names, and ignore nodes that are down.
        let admitted = self.state.of_kind(Kind::ROSTER);
        let is_taken = admitted.filter_map(|(_, record)| record.read_as::<RosterEntry>()).any(|other| {
            let is_up = matches!(self.membership.state(other.node), Some(MemberState::Alive | MemberState::Suspect));
            let header = self.state.value(&RecordId::header(other.node)).and_then(|r| r.read_as::<NodeHeader>());
            let name = header.map_or(other.name, |header| header.name);
            name == entry.name && other.node != node && (is_up || other.node == self.config.me)
        });
        if is_taken {
            self.links.hang_up(
                link,
                "another node has the name of the one that was forgotten; join anew with a token",
                out,
            );
            return;
        }
        let text = alloc::format!("forgotten node {} returned with empty state; readmitting it by its key", entry.name);
        Self::notice(NoticeLevel::Info, text, out);
        let wall = self.time_to_stamp(wall);
        let entry = RosterEntry { admitted_by: Some(self.config.me), token: None, at: wall, ..entry };
        let record = self.state.stage_fact(wall, RecordId::roster(node), &codec::encode(&entry));
        self.persist_own(Vec::from([record]), None, out);
        self.links.hang_up(link, "the peer was admitted again; dial once more", out);
    }

    /// Sends the proof to each node whose published digests show that its disk is stale.
    pub(super) fn notify_stale_nodes(&mut self, out: &mut GossipOutputs) {
        for proof in self.state.take_proofs() {
            if let Some(node) = proof.id().writer().filter(|node| *node != self.config.me) {
                self.proofs.insert(node, proof);
            }
        }
        if self.proofs.is_empty() {
            return;
        }
        let linked: BTreeMap<NodeId, LinkId> = self.links.greeted().map(|(id, link)| (link.peer, id)).collect();
        let mut to_send = Vec::new();
        for (node, proof) in &self.proofs {
            if let Some(link) = linked.get(node) {
                to_send.push((*node, *link, proof.bytes().clone()));
            }
        }
        for (node, link, proof) in to_send {
            self.proofs.remove(&node);
            self.send_frame(link, FrameClass::Control, frame(Head::LeftBehind(proof)));
        }
        let roster = &self.roster;
        self.proofs.retain(|node, _| roster.admits(*node));
        let waiting: Vec<NodeId> = self.proofs.keys().copied().collect();
        for node in waiting {
            let is_up = self.membership.state(node) == Some(MemberState::Alive);
            if is_up && self.catch_up == CatchUp::Done && !self.links.is_linked_or_waiting(self.now, node) {
                self.links.start_dial(self.now, node, out);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId([n; 16])
    }

    #[test]
    fn downtime_is_published_after_the_term_for_the_lowest_ids_only() {
        let mut states: BTreeMap<NodeId, MemberState> = (1..=100).map(|n| (node(n), MemberState::Down)).collect();
        let term = Duration::from_secs(20);
        let longest = Duration::from_secs(60);
        let names = |nodes: &[u8]| Some(AwayReport { nodes: nodes.iter().map(|n| (node(*n), 20)).collect() });
        let first: Vec<u8> = (1..=65).collect();
        let mut downtime = Downtime::new(AwayReport::default(), Instant::ZERO);
        downtime.count(Instant::from_millis(19_000), longest, &states);
        assert_eq!(downtime.update_to_publish(term), None);
        downtime.count(Instant::from_millis(20_000), longest, &states);
        assert_eq!(downtime.update_to_publish(term), names(&first[..64]));
        downtime.count(Instant::from_millis(30_000), longest, &states);
        assert_eq!(downtime.update_to_publish(term), None, "growing counts are not republished");
        states.remove(&node(1));
        downtime.count(Instant::from_millis(40_000), longest, &states);
        assert_eq!(downtime.update_to_publish(term), names(&first[1..]));
    }

    #[test]
    fn downtime_counts_resume_from_disk() {
        let states = BTreeMap::from([(node(2), MemberState::Down)]);
        let term = Duration::from_secs(80);
        let longest = Duration::from_secs(60);
        let mut downtime = Downtime::new(AwayReport::default(), Instant::ZERO);
        downtime.count(Instant::from_millis(50_000), longest, &states);
        let Some(PersistOp::Put(record)) = downtime.persist_op(node(1), term) else { panic!("nothing is kept") };
        let bytes = record.bytes().clone();
        let key = "01".repeat(16);
        let other = "02".repeat(16);
        assert_eq!(crate::id::hex(&bytes), ["01012710", &key, "01000000011201", &other, "32"].concat());
        let mut records = Vec::from([Record::read(&bytes).expect("what we wrote")]);
        let away = take_downtime(node(1), &mut records).expect("it is there");
        assert!(records.is_empty());
        let mut downtime = Downtime::new(away, Instant::ZERO);
        downtime.count(Instant::from_millis(30_000), longest, &states);
        assert_eq!(downtime.update_to_publish(term), Some(AwayReport { nodes: Vec::from([(node(2), 80)]) }));
        downtime.count(Instant::from_millis(31_000), longest, &BTreeMap::new());
        assert_matches!(downtime.persist_op(node(1), term), Some(PersistOp::Delete { .. }));
        assert_eq!(downtime.persist_op(node(1), term), None);
    }
}
