//! Creates the node's own records. They enter the state through `merge` once they are on disk.
//!
//! A second write of a key may be staged before the first is durable. It still supersedes the first, because staged
//! records count as seen. So a caller that edits the old value must start from [`State::upcoming`]. No stamp ever lies
//! in a published or settled hour.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::hours::{self, Hours};
use super::{State, desired};
use crate::canary::{Bug, planted};
use crate::hlc::Hlc;
use crate::id::NodeId;
use crate::model::Requester;
use crate::time::Wall;
use crate::wire::{Kind, Record, RecordId, Stamp, codec};

impl State {
    /// Stages a batch of writes. All get the same stamp, which is later than every record that they supersede. `None`
    /// deletes. If the batch writes a key several times, the last write wins.
    pub fn stage_desired(
        &mut self,
        wall: Wall,
        asker: &Requester,
        writes: &[(RecordId, Option<Vec<u8>>)],
    ) -> (Hlc, Vec<Record>) {
        let writes: BTreeMap<&RecordId, Option<&[u8]>> =
            writes.iter().map(|(id, payload)| (id, payload.as_deref())).collect();
        let hlc = self.tick_past(wall, writes.keys().copied());
        // A node that is still copying has not seen all settled records, so its write must not supersede them.
        let settled = if self.copying { 0 } else { self.ledger.settled() };
        let mut records = Vec::with_capacity(writes.len());
        for (id, payload) in writes {
            let staged = self.staged.get(id).map(Vec::as_slice).unwrap_or_default();
            let superseded = self.siblings(id).iter().chain(staged);
            let stamp = desired::stamp(self.me, asker.clone(), hlc, superseded, settled);
            let record = Record::write(id.clone(), stamp, hlc, payload);
            self.staged.entry(id.clone()).or_default().push(record.clone());
            records.push(record);
        }
        (hlc, records)
    }

    /// The records that a many-writer register will have once all staged records are on disk. The next write supersedes
    /// all of them.
    #[must_use]
    pub fn upcoming(&self, id: &RecordId) -> Vec<Record> {
        let staged = self.staged.get(id).map(Vec::as_slice).unwrap_or_default();
        let land = |held: Vec<Record>, record: &Record| desired::merge(&held, record).unwrap_or(held);
        staged.iter().fold(self.siblings(id).to_vec(), land)
    }

    /// The value that a many-writer register will have once all staged records are on disk.
    #[must_use]
    pub fn upcoming_value(&self, id: &RecordId) -> Option<Record> {
        desired::winner(&self.upcoming(id)).cloned()
    }

    /// The registers of a kind that have a value or a staged record.
    #[must_use]
    pub fn upcoming_ids(&self, kind: Kind) -> BTreeSet<&RecordId> {
        let staged = self.staged.keys().filter(|id| id.kind == kind);
        self.of_kind(kind).map(|(id, _)| id).chain(staged).collect()
    }

    /// The registers that have a staged record.
    pub fn pending_ids(&self) -> impl Iterator<Item = &RecordId> {
        self.staged.keys()
    }

    /// Stages a record of this node's actual state. `None` deletes.
    pub fn stage_actual(&mut self, wall: Wall, id: RecordId, payload: Option<&[u8]>) -> Record {
        debug_assert_eq!(id.writer(), Some(self.me.node), "a node writes its own actual state only");
        let hlc = self.tick(wall);
        self.sequence += 1;
        let stamp = Stamp::Sequence { generation: self.me.generation, sequence: self.sequence };
        Record::write(id, stamp, hlc, payload)
    }

    /// Stages a fact.
    pub fn stage_fact(&mut self, wall: Wall, id: RecordId, payload: &[u8]) -> Record {
        self.stage_grow_only(wall, id, Some(payload))
    }

    /// Stages the tombstone of a node's admission, which makes the cluster forget the node.
    pub fn stage_forgetting(&mut self, wall: Wall, node: NodeId) -> Record {
        self.stage_grow_only(wall, RecordId::roster(node), None)
    }

    fn stage_grow_only(&mut self, wall: Wall, id: RecordId, payload: Option<&[u8]>) -> Record {
        let hlc = self.tick_past(wall, core::iter::once(&id));
        let record = Record::write(id.clone(), Stamp::Fact { author: self.me }, hlc, payload);
        self.staged.entry(id).or_default().push(record.clone());
        record
    }

    /// Stages a publication of the digests of past hours, if it differs from the last one. From here on the node stamps
    /// no record in these hours, even if the publication is lost.
    ///
    /// The hour of the earliest staged record and all later hours stay open: a digest must not miss a pending write.
    pub fn publish_hours(&mut self, wall: Wall) -> Option<Record> {
        if self.copying {
            return None;
        }
        let staged = self.staged.values().flatten().map(|r| r.hlc().hour()).min();
        let open = Hlc::from_wall(wall).hour().min(staged.unwrap_or(u64::MAX)).max(self.ledger.closed());
        let roster = hours::roster_hash(self.rostered());
        let payload = codec::encode(&self.ledger.publish(roster, open)?);
        Some(self.stage_actual(wall, RecordId::hours(self.me.node), Some(&payload)))
    }

    /// Builds a new settled fact if every node of the roster has published the same digests for further hours.
    #[must_use]
    pub fn settle(&mut self) -> Option<Record> {
        if self.copying || self.ledger.is_outdated() {
            return None;
        }
        let rosters = self.rosters();
        let nodes: Vec<NodeId> = self.rostered().collect();
        let gone: Vec<NodeId> =
            self.vouched.keys().copied().filter(|node| nodes.binary_search(node).is_err()).collect();
        for node in gone {
            self.vouched.remove(&node);
        }
        let publications = self.of_kind(Kind::HOURS);
        let publications =
            publications.filter_map(|(id, record)| Some((id.writer().filter(|node| *id.key == node.0)?, record)));
        // Most publications were accepted on arrival. The others were made under a roster that had not reached this
        // node yet.
        let news = publications.filter(|(node, record)| self.vouched.get(node) != Some(&record.hash()));
        let is_vouched =
            |(node, record): &(NodeId, &Record)| nodes.binary_search(node).is_ok() && is_made_under(record, rosters);
        let news: Vec<(NodeId, u64)> = news.filter(is_vouched).map(|(node, record)| (node, record.hash())).collect();
        for (node, hash) in news {
            self.vouched.insert(node, hash);
        }
        // Check this node's publication first: it is the most likely to show that no further hour has ended.
        let is_own = |node: &NodeId| *node == self.me.node;
        let own = nodes.iter().copied().filter(is_own);
        let all = own
            .chain(nodes.iter().copied().filter(|node| !is_own(node)))
            .take(if planted(Bug::HourSettledEarly) { 1 } else { usize::MAX });
        let published = all.map(|node| {
            let record = self.value(&RecordId::hours(node))?;
            let hours = record.read_as::<Hours>().filter(|hours| self.ledger.has_unsettled_hours(hours))?;
            (self.vouched.get(&node) == Some(&record.hash())).then_some(hours)
        });
        let published: Vec<Hours> = published.collect::<Option<_>>()?;
        let below = self.ledger.find_agreed_hour(&published)?;
        Some(hours::settled_record(below))
    }

    /// Accepts a node's new publication for settling, if this node knows every node that its author knew.
    pub(super) fn accept_publication(&mut self, node: NodeId) {
        let rosters = self.rosters();
        let held = self.value(&RecordId::hours(node)).filter(|record| is_made_under(record, rosters));
        if let Some(hash) = held.map(Record::hash) {
            self.vouched.insert(node, hash);
        }
    }

    /// The hashes of the current and the previous roster. The roster may have changed while a publication was in
    /// flight.
    fn rosters(&mut self) -> [Option<u64>; 2] {
        let [now, before] = self.rosters;
        let now = now.unwrap_or_else(|| hours::roster_hash(self.rostered()));
        self.rosters = [Some(now), before];
        self.rosters
    }

    /// Resets the clock if a wrong wall clock has pushed it far ahead of `wall`. This never reopens a closed hour.
    pub(crate) fn correct_clock(&mut self, wall: Wall) {
        self.clock.reset_if_far_ahead(wall.max(self.ledger.floor().wall()));
    }

    fn tick(&mut self, wall: Wall) -> Hlc {
        self.clock.tick_at_least(wall, self.ledger.floor())
    }

    /// Issues a stamp later than all records of these registers, however far in the future they are stamped.
    fn tick_past<'a>(&mut self, wall: Wall, ids: impl Iterator<Item = &'a RecordId>) -> Hlc {
        let staged = |id: &RecordId| self.staged.get(id).map(Vec::as_slice).unwrap_or_default();
        let seen = ids.flat_map(|id| self.siblings(id).iter().chain(staged(id))).map(Record::hlc).max();
        let next = self.tick(wall);
        seen.filter(|seen| *seen >= next).map_or(next, |seen| self.clock.stamp_after(seen))
    }

    /// Removes a record from the staged ones. Returns true if it was staged.
    pub(super) fn unstage(&mut self, record: &Record) -> bool {
        let Some(staged) = self.staged.get_mut(record.id()) else { return false };
        let before = staged.len();
        staged.retain(|r| r != record);
        let found = staged.len() < before;
        if staged.is_empty() {
            self.staged.remove(record.id());
        }
        found
    }
}

/// True for a publication that was made under one of these rosters.
fn is_made_under(record: &Record, rosters: [Option<u64>; 2]) -> bool {
    record.read_as::<Hours>().is_some_and(|hours| rosters.contains(&Some(hours.roster)))
}
