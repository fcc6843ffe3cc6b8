//! Garbage collection. It drops the tombstones of settled hours and the records of departed nodes, so that the state's
//! size depends on live data, not on history. [`hours`] decides when a tombstone may be dropped.
//!
//! **Departed nodes.** A removal is kept forever and beats everything: it voids the node's admission and its records. A
//! forgotten node's admission becomes a tombstone, which is kept for a year. During that year the node's records are
//! void, and its key alone is enough to admit it again.
//!
//! A record is never dropped while another node may still need it.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::{State, actual, hours};
use crate::contract::PersistOp;
use crate::hlc::Hlc;
use crate::id::NodeId;
use crate::time::Instant;
use crate::wire::{Class, Kind, Record, RecordId};

/// For this many hours a forgotten node can rejoin with its key alone.
const FORGOTTEN_KEPT: u64 = 365 * 24;

/// The result of a garbage collection.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Collected {
    /// The registers that lost records.
    pub ids: Vec<RecordId>,
    /// The disk operations to carry out.
    pub persist: Vec<PersistOp>,
}

impl State {
    /// Drops the tombstones of hours that have been settled for ten minutes.
    pub fn collect(&mut self, now: Instant) -> Collected {
        let Some(below) = self.ledger.collectable(now) else { return Collected::default() };
        let is_old = |record: &Record| {
            let kept = if record.id().kind == Kind::ROSTER { FORGOTTEN_KEPT } else { 0 };
            record.payload().is_none() && record.hlc().hour() + kept < below
        };
        // A register with a value has no tombstone, unless it has concurrent writes.
        let may_hold_one = |record: &&Record| record.payload().is_none() || record.id().class == Class::ManyWriters;
        let classes = [Class::ManyWriters, Class::OneWriter, Class::GrowOnly];
        let held = classes.into_iter().flat_map(|class| self.class(class)).filter(may_hold_one);
        let ids = held.map(|record| record.id().clone()).collect();
        self.drop_records(ids, is_old)
    }

    /// Drops the records of these registers that satisfy the predicate.
    fn drop_records(&mut self, ids: Vec<RecordId>, should_drop: impl Fn(&Record) -> bool) -> Collected {
        let mut collected = Collected::default();
        for id in ids {
            let held = self.siblings(&id);
            if held.iter().any(&should_drop) {
                let rest: Vec<Record> = held.iter().filter(|record| !should_drop(record)).cloned().collect();
                self.replace(&id, id.hash(), &rest, &mut collected.persist);
                if let Some(node) = id.roster_node().filter(|_| id.kind == Kind::ROSTER) {
                    self.departed.remove(&node);
                    self.roster_changed();
                }
                collected.ids.push(id);
            }
        }
        collected
    }

    /// True if the record shows that this node was left behind. Its records may then have been deleted elsewhere, and
    /// the tombstones collected. There are three signs:
    ///
    /// - The cluster has forgotten this node.
    /// - An earlier boot of this node published hourly digests that the disk has no record of.
    /// - Hours after this node's admission have settled, although it never published them.
    ///
    /// Records that arrive during a first copy never count.
    #[must_use]
    pub fn is_left_behind_by(&self, record: &Record) -> bool {
        if self.copying {
            return false;
        }
        let id = record.id();
        let me = self.me.node;
        let since = || self.siblings(&RecordId::roster(me)).last().map_or(Hlc(u64::MAX), Record::hlc);
        match (id.class, id.kind) {
            (Class::GrowOnly, Kind::ROSTER) => {
                id.roster_node() == Some(me) && record.payload().is_none() && record.hlc() > since()
            }
            (Class::GrowOnly, Kind::SETTLED) => {
                let known = self.ledger.closed().max(self.ledger.settled());
                record.hlc().hour() > known.max(since().hour().saturating_add(1))
            }
            (Class::OneWriter, Kind::HOURS) => {
                let is_earlier = actual::generation(record) < self.me.generation;
                id.writer() == Some(me) && is_earlier && self.ledger.is_unremembered(record)
            }
            (Class::ManyWriters | Class::OneWriter | Class::GrowOnly, _) => false,
        }
    }

    /// True if the record shows that this node's first copy was stale. Call it only if [`Self::is_left_behind_by`] is
    /// false.
    ///
    /// Such a record reports hours as settled that this node has neither closed nor known as settled. These hours ended
    /// before the node's admission, and the source of its copy did not know that they had settled. An hour that settles
    /// during the copy causes a false positive.
    pub(crate) fn reveals_stale_copy(&self, record: &Record) -> bool {
        let known = || self.ledger.closed().max(self.ledger.settled());
        record.is_settled_fact() && !self.copying && record.hlc().hour() > known()
    }

    /// Keeps the stored publication as proof of a stale disk, if `record` is from a later boot that has lost it.
    pub(super) fn compare_boots(&mut self, held: Option<Record>, record: &Record) {
        let Some(held) = held.filter(|_| record.id().class == Class::OneWriter) else { return };
        if actual::generation(&held) < actual::generation(record) && hours::has_forgotten(&held, record) {
            self.proofs.push(held);
        }
    }

    /// Takes the publications that later boots of their authors have lost. These authors have stale disks and must be
    /// notified.
    pub(crate) fn take_proofs(&mut self) -> Vec<Record> {
        core::mem::take(&mut self.proofs)
    }

    /// The forgotten nodes that can rejoin with their keys, in order.
    pub fn forgotten_nodes(&self) -> impl Iterator<Item = NodeId> {
        let admissions = self.class(Class::GrowOnly).filter(|record| record.id().kind == Kind::ROSTER);
        admissions.filter(|record| record.payload().is_none()).filter_map(|record| record.id().roster_node())
    }

    /// The tombstone of a node's admission, if the node is forgotten and can rejoin with its key.
    #[must_use]
    pub fn forgotten(&self, node: NodeId) -> Option<&Record> {
        self.siblings(&RecordId::roster(node)).last().filter(|record| record.payload().is_none())
    }

    /// The removal or admission tombstone of each other departed node, in order of node id.
    pub(crate) fn departures(&self) -> impl Iterator<Item = &Record> {
        self.departed
            .iter()
            .filter_map(move |node| self.siblings(&RecordId::removal(*node)).last().or_else(|| self.forgotten(*node)))
    }

    /// True if the record is the admission of a removed node.
    pub(super) fn is_admission_of_removed_node(&self, record: &Record) -> bool {
        let id = record.id();
        let is_admission = id.class == Class::GrowOnly && id.kind == Kind::ROSTER;
        is_admission && id.roster_node().is_some_and(|node| self.is_removed(node))
    }

    /// True if the record is an admission so old that its tombstone may have been collected.
    pub(super) fn is_expired_admission(&self, record: &Record) -> bool {
        record.id().kind == Kind::ROSTER && record.hlc().hour() + FORGOTTEN_KEPT < self.ledger.settled()
    }

    fn is_removed(&self, node: NodeId) -> bool {
        !self.siblings(&RecordId::removal(node)).is_empty()
    }

    /// Updates the departed nodes after an admission or removal changed, and drops the records of a node that departed.
    pub(super) fn follow_roster(&mut self, id: &RecordId, ids: &mut Vec<RecordId>, persist: &mut Vec<PersistOp>) {
        let Some(node) = id.roster_node() else { return };
        self.roster_changed();
        let is_removed = self.is_removed(node);
        if !is_removed && self.forgotten(node).is_none() {
            self.departed.remove(&node);
            return;
        }
        // This node keeps its own records until its agent exits.
        if node == self.me.node || !self.departed.insert(node) && !is_removed {
            return;
        }
        let mut gone: Vec<RecordId> = self.written_by(node).iter().map(|record| record.id().clone()).collect();
        if is_removed {
            gone.push(RecordId::roster(node));
        }
        for id in gone {
            if !self.siblings(&id).is_empty() {
                self.replace(&id, id.hash(), &[], persist);
                ids.push(id);
            }
        }
        self.writers.forget(node);
    }

    fn roster_changed(&mut self) {
        if let [Some(now), _] = self.rosters {
            self.rosters = [None, Some(now)];
        }
    }

    /// Drops records from the disk that a full copy did not confirm. They may have been deleted since, and the
    /// tombstones collected.
    ///
    /// This covers old admissions, and the node's own writes in hours that settled without it. If an earlier copy was
    /// interrupted (`was_owed`), it covers all many-writer records of settled hours.
    pub(crate) fn drop_unconfirmed(&mut self, copied: &BTreeSet<u64>, was_owed: bool) -> Collected {
        let me = self.me.node;
        let settled = self.ledger.settled();
        let news = self.ledger.settled_by_copy();
        let is_stale = |record: &Record| {
            let id = record.id();
            let hour = record.hlc().hour();
            let was_kept = match id.class {
                Class::ManyWriters if was_owed => hour < settled,
                Class::ManyWriters => news.contains(&hour) && record.author().is_some_and(|author| author.node == me),
                Class::OneWriter => false,
                Class::GrowOnly => id.kind == Kind::ROSTER && id.roster_node() != Some(me) && hour < settled,
            };
            was_kept && !copied.contains(&record.hash())
        };
        let held = [Class::ManyWriters, Class::GrowOnly].into_iter().flat_map(|class| self.class(class));
        let ids = held.map(|record| record.id().clone()).collect();
        self.drop_records(ids, is_stale)
    }

    /// The first stamp that is not settled.
    #[must_use]
    pub fn settled_below(&self) -> Hlc {
        hours::start_of(self.ledger.settled())
    }
}
