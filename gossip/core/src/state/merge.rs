//! Merges a record and applies the side effects: disk writes, the clock, the hour digests, and voiding the records of
//! older boots and departed nodes.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;
use core::slice;

use super::actual::Writer;
use super::{State, actual, desired, facts};
use crate::canary::{Bug, planted};
use crate::contract::PersistOp;
use crate::hlc::Clock;
use crate::id::{Generation, NodeId};
use crate::time::Wall;
use crate::wire::{Class, Kind, Record, RecordId};

/// The result of a merge.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Merge {
    /// The register changed.
    Changed {
        /// The registers whose visible value may have changed: first the record's own, then those that were voided.
        ids: Vec<RecordId>,
        /// The disk operations to carry out.
        persist: Vec<PersistOp>,
    },
    /// The state already has the record, or one that supersedes it.
    Known,
    /// The record was refused, and the state is unchanged.
    Refused(MergeRefusal),
}

/// Why a record is refused. Correct peers also send such records occasionally, when their state is behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MergeRefusal {
    /// A newer boot of the writer has completed its first publication here, or the writer has left the cluster.
    Voided,
    /// The record is from a settled hour and not in the state. So it was deleted, and its tombstone may be collected.
    Settled,
}

impl fmt::Display for MergeRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Voided => "the record is from an earlier boot of its writer, or from a node that left the cluster",
            Self::Settled => "the record is from a settled hour and has since been deleted",
        })
    }
}

impl State {
    /// Loads a record from disk at boot. It causes no disk write and no notification. The clock advances to the
    /// record's stamp without limit, because the wall time is not known yet.
    pub fn restore(&mut self, record: Record) {
        self.clock = Clock::starting_after(self.clock.last().max(record.hlc()));
        let forgotten = planted(Bug::BootForgetsDesired) && record.id().class == Class::ManyWriters;
        let unknown = planted(Bug::UnknownForgotten) && record.id().kind > Kind::SETTLED;
        let writer = self.writers.of(&record);
        if self.is_voided(&record, writer) || forgotten || unknown {
            return;
        }
        // The usual case: the record is the only one of its register, so no merge is needed.
        let is_first = record.id().class != Class::ManyWriters && self.trie.at(record.position()).is_empty();
        if is_first && self.put_single(&record) {
            let floor = self.follow_writer(&record, writer);
            self.follow(&record, floor, &mut Vec::new(), &mut Vec::new());
        } else {
            let _changed = self.admit(record, writer, OnSettledHour::Ignore);
        }
    }

    /// Merges a record from a peer, or an own record once it is durable. Any order of arrival gives the same state.
    pub fn merge(&mut self, record: Record, wall: Wall) -> Merge {
        // Unstage first, even if the record is refused: a staged record keeps its hour open.
        let own = self.unstage(&record);
        let writer = self.writers.of(&record);
        if self.is_voided(&record, writer) {
            return Merge::Refused(MergeRefusal::Voided);
        }
        let hlc = record.hlc();
        let settled = if own || self.copying { OnSettledHour::Ignore } else { OnSettledHour::Refuse };
        // During a copy, publications arrive interleaved with the roster. The next `settle` checks them.
        let publisher = record.id().writer().filter(|_| record.id().kind == Kind::HOURS && !self.copying);
        let merge = self.admit(record, writer, settled);
        if let Some(node) = publisher.filter(|_| matches!(merge, Merge::Changed { .. })) {
            self.accept_publication(node);
        }
        if !matches!(merge, Merge::Refused(_)) {
            self.clock.observe(hlc, wall);
        }
        merge
    }

    /// Starts the full copy that follows a boot or a join. It may bring records of settled hours.
    pub fn begin_first_copy(&mut self) {
        self.copying = true;
        self.ledger.begin_copy();
    }

    /// Ends the full copy. Also call this if there was no node to copy from.
    pub fn end_first_copy(&mut self) {
        self.copying = false;
        self.ledger.begin();
    }

    /// Ends the restore, once all records on disk are loaded.
    pub fn end_restore(&mut self) {
        self.ledger.begin();
    }

    /// True if the state has superseded or voided this record.
    pub(crate) fn has_superseded(&self, record: &Record) -> bool {
        let held = self.siblings_of(record);
        !held.contains(record) && (!held.is_empty() || self.is_voided(record, self.writers.of(record)))
    }

    /// True for a record of a voided boot or of a departed node. An older boot's publication is not void: the hours
    /// that it closed stay closed, so it is kept until a newer one replaces it.
    fn is_voided(&self, record: &Record, writer: Option<Writer>) -> bool {
        let id = record.id();
        let by_boot = id.kind != Kind::HOURS && writer.is_some_and(|writer| writer.voids(record));
        by_boot
            || id.writer().is_some_and(|node| self.departed.contains(&node))
            || self.is_admission_of_removed_node(record)
    }

    fn admit(&mut self, record: Record, writer: Option<Writer>, settled: OnSettledHour) -> Merge {
        let id = record.id().clone();
        let position = record.position();
        let held = self.trie.register(position, &id);
        let merged: Option<Cow<'_, [Record]>> = match id.class {
            Class::ManyWriters => desired::merge(held, &record).map(Cow::Owned),
            Class::OneWriter => actual::merge(held, &record),
            Class::GrowOnly => {
                facts::supersedes(held.first(), &record).then(|| Cow::Borrowed(slice::from_ref(&record)))
            }
        };
        let Some(mut merged) = merged else { return Merge::Known };
        let is_over = match id.class {
            // A tombstone for a stored record is always accepted, however old it is.
            Class::OneWriter => record.payload().is_none() && held.is_empty(),
            Class::ManyWriters => true,
            Class::GrowOnly => self.is_expired_admission(&record),
        };
        if matches!(settled, OnSettledHour::Refuse) && is_over && self.ledger.is_settled(record.hlc()) {
            return Merge::Refused(MergeRefusal::Settled);
        }
        let before = held.first().filter(|_| id.kind == Kind::HOURS).cloned();
        self.compare_boots(before, &record);
        let floor = self.follow_writer(&record, writer);
        if let Some(floor) = floor
            && merged.iter().any(|record| is_void(record, floor))
        {
            // The previous boot's header is void, so drop it before the register is stored.
            merged.to_mut().retain(|record| !is_void(record, floor));
        }
        let mut persist = Vec::with_capacity(1);
        self.replace(&id, position, &merged, &mut persist);
        let mut ids = Vec::from([id]);
        self.follow(&record, floor, &mut ids, &mut persist);
        Merge::Changed { ids, persist }
    }

    /// Tracks the writer of a one-writer record. Returns the new floor if the writer's older boots have become void.
    fn follow_writer(&mut self, record: &Record, writer: Option<Writer>) -> Option<Generation> {
        let node = record.id().writer()?;
        if node == self.me.node {
            self.follow_own(record);
        }
        let newest = |alloc| {
            let siblings = self.trie.siblings(&RecordId::allocation(node, alloc));
            siblings.iter().map(actual::generation).max()
        };
        self.writers.track(node, record, writer, newest)
    }

    /// Applies the effects of a record outside its own register.
    fn follow(
        &mut self,
        record: &Record,
        floor: Option<Generation>,
        ids: &mut Vec<RecordId>,
        persist: &mut Vec<PersistOp>,
    ) {
        let id = record.id();
        if let Some(node) = id.writer() {
            // `follow_writer` has already noted the writer's generation.
            if let Some(floor) = floor {
                self.void(node, floor, ids, persist);
            }
            return;
        }
        if record.is_settled_fact() {
            return self.ledger.settle(record);
        }
        if record.is_roster_fact() {
            self.follow_roster(id, ids, persist);
        }
        if let Some(author) = record.author() {
            self.writers.observe(author.node, author.generation);
        }
    }

    /// Applies one of this node's own records. A publication from any boot closes its hours. A record of this boot
    /// advances the sequence number.
    pub(super) fn follow_own(&mut self, record: &Record) {
        if record.id().kind == Kind::HOURS {
            self.ledger.apply_own_publication(record);
        }
        if let Some((generation, sequence)) = record.sequence()
            && generation == self.me.generation
        {
            self.sequence = self.sequence.max(sequence);
        }
    }

    /// Drops a writer's records from generations below `floor`.
    fn void(&mut self, node: NodeId, floor: Generation, ids: &mut Vec<RecordId>, persist: &mut Vec<PersistOp>) {
        for visible in self.written_by(node) {
            let id = visible.id();
            let held = self.siblings_of(&visible);
            if held.iter().any(|record| is_void(record, floor)) {
                let rest: Vec<Record> = held.iter().filter(|record| !is_void(record, floor)).cloned().collect();
                self.replace(id, visible.position(), &rest, persist);
                if !ids.contains(id) {
                    ids.push(id.clone());
                }
            }
        }
    }

    /// Replaces the records of a register and appends the disk operations. If several records share a disk slot, the
    /// last in canonical order is stored.
    pub(super) fn replace(&mut self, id: &RecordId, position: u64, records: &[Record], persist: &mut Vec<PersistOp>) {
        if id.class != Class::ManyWriters {
            // All records of such a register share one slot.
            let held = match records {
                [record] if self.put_single(record) => None,
                _ => self.put(id, position, records).pop(),
            };
            match records.last() {
                Some(record) if held.as_ref() == Some(record) => {}
                Some(record) => persist.push(PersistOp::Put(record.clone())),
                None => persist.extend(held.map(|held| PersistOp::Delete { slot: held.slot() })),
            }
            return;
        }
        let slots = |records: &[Record]| -> BTreeMap<Vec<u8>, Record> {
            records.iter().map(|r| (r.slot(), r.clone())).collect()
        };
        let before = slots(&self.put(id, position, records));
        let after = slots(records);
        for (slot, record) in &after {
            if before.get(slot) != Some(record) {
                persist.push(PersistOp::Put(record.clone()));
            }
        }
        for slot in before.into_keys().filter(|slot| !after.contains_key(slot)) {
            persist.push(PersistOp::Delete { slot });
        }
    }
}

/// True if the record belongs to a generation below `floor` and is dropped with it.
fn is_void(record: &Record, floor: Generation) -> bool {
    record.id().kind != Kind::HOURS && actual::generation(record) < floor && !planted(Bug::VoidedKept)
}

/// How to treat a record of a settled hour that is not in the state.
#[derive(Clone, Copy)]
enum OnSettledHour {
    /// Accept it. It comes from the disk or a first copy, or this node wrote it, so it is not a deleted record.
    Ignore,
    /// Refuse it.
    Refuse,
}
