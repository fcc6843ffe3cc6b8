//! Merges actual state. The node named in the key is the only writer, and the highest (generation, sequence) wins.
//!
//! **Voiding.** A node's older generations become void once this state has the complete first publication of a newer
//! generation. That publication is the header plus every allocation that the header lists as adopted, at that
//! generation or a later one. Until then the old claims stay valid.
//!
//! The *floor* is the newest complete generation. It must be a function of the stored records, or two nodes that heard
//! of boots in a different order would differ permanently. So a header register keeps the newest header of *each*
//! generation from the floor upwards, and anti-entropy spreads these headers as evidence.
//!
//! Only a faulty writer gives two records the same generation and sequence. The record with the greater bytes wins, so
//! nodes agree even then.

use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::slice;

use crdts::LWWReg;

use super::canonical;
use crate::canary::{Bug, planted};
use crate::id::{Generation, NodeId};
use crate::limits::MAX_SIBLINGS;
use crate::model::AllocId;
use crate::paged::PagedMap;
use crate::wire::{Kind, Record};

/// Orders a writer's records. The bytes make the order total.
type Marker = (Generation, u64, Arc<[u8]>);

fn marker(record: &Record) -> Marker {
    let (generation, sequence, bytes) = order(record);
    (generation, sequence, bytes.clone())
}

/// A record's [`Marker`] with borrowed bytes.
fn order(record: &Record) -> (Generation, u64, &Arc<[u8]>) {
    let (generation, sequence) = record.sequence().unwrap_or_default();
    let generation = if planted(Bug::OlderBootWins) { Generation::default() } else { generation };
    (generation, sequence, record.bytes())
}

/// The boot that wrote a record.
pub(super) fn generation(record: &Record) -> Generation {
    record.sequence().unwrap_or_default().0
}

/// Merges a record into a register. Returns the register's new records, or `None` if they are unchanged.
pub(super) fn merge<'a>(held: &[Record], record: &'a Record) -> Option<Cow<'a, [Record]>> {
    let evidence = record.id().kind == Kind::HEADER;
    let rival = held.iter().find(|r| !evidence || generation(r) == generation(record));
    if let Some(rival) = rival
        && order(record) <= order(rival)
        && (record == rival || generation(record) < generation(rival) || !planted(Bug::SequenceIgnored))
    {
        return None;
    }
    if planted(Bug::TombstoneForgotten) && record.payload().is_none() {
        return (!held.is_empty()).then(Cow::default);
    }
    if held.len() == usize::from(rival.is_some()) {
        return Some(Cow::Borrowed(slice::from_ref(record)));
    }
    let mut register = LWWReg { val: rival.unwrap_or(record).clone(), marker: marker(rival.unwrap_or(record)) };
    register.update(record.clone(), marker(record));
    if rival == Some(&register.val) {
        return None;
    }
    let mut records: Vec<Record> = held.iter().filter(|r| Some(*r) != rival).cloned().collect();
    records.push(register.val);
    if records.len() > MAX_SIBLINGS {
        records.sort_unstable_by(|a, b| order(b).cmp(&order(a)));
        records.truncate(MAX_SIBLINGS);
    }
    records.sort_unstable_by(canonical);
    (records != held).then_some(Cow::Owned(records))
}

/// The register's value: its newest record, unless that is a tombstone.
pub(super) fn winner(siblings: &[Record]) -> Option<&Record> {
    siblings.iter().max_by_key(|r| order(r)).filter(|r| r.payload().is_some())
}

/// The known generations of one writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Writer {
    /// The newest generation seen in any record.
    newest: Generation,
    /// The newest generation whose first publication is complete. Records of older generations are void.
    floor: Generation,
}

impl Writer {
    /// True if the record belongs to a voided generation.
    pub(super) fn voids(self, record: &Record) -> bool {
        generation(record) < self.floor
    }
}

/// A boot whose header has arrived while some of its adopted allocations have not.
#[derive(Clone, Debug)]
struct IncompleteBoot {
    generation: Generation,
    missing: BTreeSet<AllocId>,
}

/// The known generations of all writers.
#[derive(Clone, Debug, Default)]
pub(super) struct Writers {
    known: PagedMap<NodeId, Writer>,
    /// The boots whose first publication is incomplete, by node. Few nodes have any.
    waiting: BTreeMap<NodeId, Vec<IncompleteBoot>>,
}

impl Writers {
    /// Records that a node has had this generation.
    pub(super) fn observe(&mut self, node: NodeId, generation: Generation) {
        if self.newest(node).is_some_and(|newest| newest >= generation) {
            return;
        }
        let writer = self.known.get_or_insert_with(node, Writer::default);
        writer.newest = writer.newest.max(generation);
    }

    pub(super) fn newest(&self, node: NodeId) -> Option<Generation> {
        self.known.get(&node).map(|w| w.newest)
    }

    /// The known generations of the record's writer, for a one-writer record.
    pub(super) fn of(&self, record: &Record) -> Option<Writer> {
        self.known.get(&record.id().writer()?).copied()
    }

    /// Forgets a departed writer. The state has none of its records any more.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.known.remove(&node);
        self.waiting.remove(&node);
    }

    /// Updates a writer's generations for a merged record. `known` is the writer's previous entry, and `held` returns
    /// the newest stored generation of an allocation. Returns the new floor if the record completes a first publication
    /// and older records may exist.
    pub(super) fn track(
        &mut self,
        node: NodeId,
        record: &Record,
        known: Option<Writer>,
        held: impl Fn(AllocId) -> Option<Generation>,
    ) -> Option<Generation> {
        let before = known.unwrap_or_default();
        let complete = self.track_publication(node, record, before.floor, held);
        let newest = before.newest.max(generation(record));
        let now = Writer { newest, floor: complete.unwrap_or(before.floor) };
        if known != Some(now) {
            self.known.insert(node, now);
        }
        // A writer that was unknown until now has no older records here.
        complete.filter(|_| known.is_some())
    }

    /// Tracks a first publication. Returns its generation if this record completes it.
    fn track_publication(
        &mut self,
        node: NodeId,
        record: &Record,
        floor: Generation,
        held: impl Fn(AllocId) -> Option<Generation>,
    ) -> Option<Generation> {
        let at = generation(record);
        if record.id().kind == Kind::HEADER && at > floor {
            // This happens once per boot, so the decoded header is not cached.
            let header = record.peek_header()?;
            let missing = header.adopted.iter().copied().filter(|id| held(*id) < Some(at)).collect();
            let waiting = self.waiting.entry(node).or_default();
            waiting.retain(|w| w.generation != at);
            waiting.push(IncompleteBoot { generation: at, missing });
        }
        let waiting = self.waiting.get_mut(&node)?;
        if let Some(id) = record.id().alloc_id() {
            for waiting in waiting.iter_mut().filter(|w| w.generation <= at) {
                waiting.missing.remove(&id);
            }
        }
        let complete = waiting.iter().filter(|w| w.missing.is_empty()).map(|w| w.generation).max()?;
        waiting.retain(|w| w.generation > complete);
        if waiting.is_empty() {
            self.waiting.remove(&node);
        }
        Some(complete)
    }
}
