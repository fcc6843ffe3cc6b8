//! A simulated disk: a map from slot to bytes. A write is durable only after its fsync has returned.
//!
//! Commits are grouped as in the agent: those that arrive during an fsync go with the next one. A crash keeps a prefix
//! of the commits in flight. Differences from reality: data never corrupts, and a commit is atomic. The agent's store
//! guarantees the latter, and its own tests truncate files at every byte.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::{Boot, PersistOp, PersistSeq};
use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::{Generation, NodeId};
use dunlin_gossip::rng::Rng;
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Class, Kind, Record, RecordId, codec};

use crate::world::queue::{MS, Nanos};
use crate::world::store::Store;

/// The pause before an agent retries a commit that found no room.
pub(crate) const FULL_RETRY: Nanos = 2_000 * MS;

/// The durable contents of a disk. Disks with the same initial records share `base`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Image {
    base: Arc<BTreeMap<Vec<u8>, Record>>,
    /// Writes of one-writer registers, by the hash of the slot; a later entry replaces an earlier one. They are nearly
    /// all writes, and few are read again.
    log: Vec<(u64, Option<Record>)>,
    /// All other writes.
    changes: BTreeMap<Vec<u8>, Option<Record>>,
    generation: Option<Generation>,
}

impl Image {
    /// Creates an image with initial records.
    pub(crate) const fn with(base: Arc<BTreeMap<Vec<u8>, Record>>) -> Self {
        Self { base, log: Vec::new(), changes: BTreeMap::new(), generation: None }
    }

    /// Parses records and indexes them by slot.
    pub(crate) fn base_of(records: &[Vec<u8>]) -> BTreeMap<Vec<u8>, Record> {
        records.iter().filter_map(|bytes| Record::read(bytes).ok()).map(|record| (record.slot(), record)).collect_map()
    }

    fn apply(&mut self, op: PersistOp) {
        if self.log.len() == self.log.capacity() {
            self.compact();
            self.log.reserve_exact(self.log.len());
        }
        match op {
            PersistOp::Put(record) if record.id().class == Class::OneWriter => {
                self.log.push((record.position(), Some(record)));
            }
            PersistOp::Put(record) => {
                self.changes.insert(record.slot(), Some(record));
            }
            PersistOp::Delete { slot } if is_one_writer(&slot) => self.log.push((hash64(&slot), None)),
            PersistOp::Delete { slot } => {
                self.changes.insert(slot, None);
            }
        }
    }

    /// Sorts the log, and keeps only the last write of each slot.
    fn compact(&mut self) {
        self.log.reverse();
        self.log.sort_by_key(|(hash, _)| *hash);
        self.log.dedup_by_key(|(hash, _)| *hash);
    }

    /// The initial records that are left, and then the written ones, each in the order of their slots.
    fn records(&mut self) -> Vec<Record> {
        self.compact();
        let is_logged = |record: &Record| self.log.binary_search_by_key(&record.position(), |(hash, _)| *hash).is_ok();
        let kept = self.base.iter().filter(|(slot, record)| !self.changes.contains_key(*slot) && !is_logged(record));

        let logged = self.log.iter().map(|(_, record)| record);
        let mut written: Vec<&Record> = self.changes.values().chain(logged).flatten().collect();
        written.sort_by_cached_key(|record| record.slot());
        written.retain(|record| is_readable(record));
        kept.map(|(_, record)| record).chain(written).cloned().collect()
    }

    /// True if the image holds exactly `base`, with no writes since.
    pub(crate) fn is_unchanged(&self, base: &Arc<BTreeMap<Vec<u8>, Record>>) -> bool {
        Arc::ptr_eq(&self.base, base) && self.log.is_empty() && self.changes.is_empty()
    }

    /// True if the register has a record that is not a tombstone.
    pub(crate) fn has(&self, id: &RecordId) -> bool {
        self.siblings(&codec::encode(id)).iter().any(|record| record.payload().is_some())
    }

    /// The members of the cluster, according to this disk.
    pub(crate) fn roster(&mut self) -> BTreeSet<NodeId> {
        let all = self.records();
        let of = |kind: Kind| {
            let records =
                all.iter().filter(move |record| record.id().class == Class::GrowOnly && record.id().kind == kind);
            records.filter_map(|record| record.id().key.first_chunk::<16>().map(|key| NodeId(*key)))
        };
        let removed: BTreeSet<NodeId> = of(Kind::REMOVAL).collect_set();
        of(Kind::ROSTER).filter(|node| !removed.contains(node)).collect_set()
    }

    /// Persists a new generation and returns what the next boot starts from.
    pub(crate) fn boot(&mut self, wall: Wall, chance: u64) -> Boot {
        let first = self.generation.is_none();
        let generation = Generation::next(self.generation, wall.0, chance);
        self.generation = Some(generation);
        Boot { base: None, records: self.records(), first, generation, alive: Vec::new() }
    }

    /// All records of a register, given its encoded id.
    pub(crate) fn siblings(&self, register: &[u8]) -> Vec<Record> {
        let position = hash64(register);
        if is_one_writer(register)
            && let Some((_, record)) = self.log.iter().rfind(|(hash, _)| *hash == position)
        {
            return record.clone().into_iter().filter(is_readable).collect();
        }

        let of_register = |slot: &[u8]| slot.starts_with(register);
        let from = (std::ops::Bound::Included(register), std::ops::Bound::Unbounded);
        let written = self.changes.range::<[u8], _>(from).take_while(|(slot, _)| of_register(slot));
        let written = written.filter_map(|(_, record)| record.clone()).filter(is_readable);
        let kept = self.base.range::<[u8], _>(from).take_while(|(slot, _)| of_register(slot));
        let kept = kept.filter(|(slot, _)| !self.changes.contains_key(*slot)).map(|(_, record)| record.clone());
        written.chain(kept).collect()
    }

    /// True if the two images have different changes.
    pub(crate) fn differs(&mut self, other: &mut Self) -> bool {
        self.compact();
        other.compact();
        self.changes != other.changes || self.log != other.log
    }

    /// Makes the generation of the next boot higher than `newest`.
    pub(crate) fn raise_generation(&mut self, newest: Generation) {
        self.generation = self.generation.max(Some(newest));
    }
}

/// True if the record survives a restart. The agent parses what it reads, and skips a record that is invalid.
fn is_readable(record: &Record) -> bool {
    Record::read(record.bytes()).is_ok()
}

/// True for the slot of a one-writer register, which is its encoded id.
fn is_one_writer(slot: &[u8]) -> bool {
    slot.first() == Some(&(Class::OneWriter as u8))
}

type Commit = (PersistSeq, Vec<PersistOp>);

/// A disk with its queue of unfinished commits.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    pub(crate) image: Image,
    /// An earlier image, which the `old-disk` fault restores.
    pub(crate) saved: Option<(Image, Store)>,
    /// The data of volumes, with its copies and history.
    pub(crate) data: Store,
    waiting: VecDeque<Commit>,
    runs_in_progress: VecDeque<Commit>,
    /// The generation of a boot on a full disk, until the first commit stores it.
    unsaved: Option<Generation>,
    /// Set by a fault: commits wait until there is room again.
    pub(crate) full: bool,
    /// Set by a fault: the next fsync fails.
    pub(crate) fails: bool,
    /// A commit has failed, and the agent has not exited yet.
    pub(crate) failed: bool,
    /// Set by a fault: extra time for each fsync.
    pub(crate) slower: Nanos,
    /// Numbers the fsyncs, so that a completion from before a crash is ignored.
    pub(crate) sync: u64,
    /// The number of commits lost in crashes.
    pub(crate) lost: u64,
}

impl Disk {
    /// Returns what the next boot starts from. Its generation is durable at once, unless the disk is full.
    pub(crate) fn boot(&mut self, wall: Wall, chance: u64) -> Boot {
        let stored = self.image.generation;
        let boot = self.image.boot(wall, chance);
        if self.full {
            self.unsaved = std::mem::replace(&mut self.image.generation, stored);
        }
        boot
    }

    /// Queues a commit. Returns true if an fsync must be started.
    pub(crate) fn take(&mut self, seq: PersistSeq, ops: Vec<PersistOp>) -> bool {
        self.waiting.push_back((seq, ops));
        self.runs_in_progress.is_empty()
    }

    /// Starts an fsync of all waiting commits. Returns its number and its duration.
    pub(crate) fn start(&mut self, rng: &mut Rng) -> (u64, Nanos) {
        self.runs_in_progress = std::mem::take(&mut self.waiting);
        self.sync += 1;
        // One fsync in fifty is slow, as on a shared disk.
        let slow = if rng.below(50) == 0 { 20 * MS } else { 0 };
        (self.sync, rng.range(MS / 2..3 * MS) + slow + self.slower)
    }

    /// Completes an fsync. Returns the last durable commit, and whether another fsync must be started.
    pub(crate) fn finish(&mut self) -> (Option<PersistSeq>, bool) {
        self.image.generation = self.image.generation.max(self.unsaved.take());
        let mut last = None;
        for (seq, ops) in self.runs_in_progress.drain(..) {
            last = Some(seq);
            for op in ops {
                self.image.apply(op);
            }
        }
        (last, !self.waiting.is_empty())
    }

    /// The last commit of the fsync that runs.
    pub(crate) fn last_in_progress(&self) -> Option<PersistSeq> {
        self.runs_in_progress.iter().next_back().map(|(seq, _)| *seq)
    }

    /// Makes all queued commits durable, as when an agent waits for its disk before it restarts.
    pub(crate) fn settle(&mut self) {
        let commits: Vec<Commit> = self.runs_in_progress.drain(..).chain(self.waiting.drain(..)).collect();
        for op in commits.into_iter().flat_map(|(_, ops)| ops) {
            self.image.apply(op);
        }
        self.sync += 1;
    }

    /// Fails an fsync. A prefix of its commits may be durable and the kernel drops the rest. Later commits cannot be
    /// trusted (Rebello et al., "Can Applications Recover from fsync Failures?", 2020).
    pub(crate) fn fail(&mut self, rng: &mut Rng) {
        self.crash(rng);
        self.failed = true;
    }

    /// Simulates a power loss or crash: a prefix of the commits in flight is durable, and the rest is lost.
    pub(crate) fn crash(&mut self, rng: &mut Rng) {
        let possible = if self.full || self.unsaved.is_some() { 0 } else { self.runs_in_progress.len() };
        let made_it = usize::try_from(rng.below(possible as u64 + 1)).unwrap_or(0);
        self.unsaved = None;
        self.lost += (self.runs_in_progress.len() - made_it + self.waiting.len()) as u64;
        for (_, ops) in self.runs_in_progress.drain(..).take(made_it) {
            for op in ops {
                self.image.apply(op);
            }
        }
        self.runs_in_progress.clear();
        self.waiting.clear();
        self.sync += 1;
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::rng::Seed;
    use dunlin_gossip::wire::Stamp;

    use super::*;

    fn put(n: u8) -> PersistOp {
        let stamp = Stamp::Sequence { generation: Generation(1), sequence: 1 };
        let record = Record::write(RecordId::header(NodeId([n; 16])), stamp, Hlc(1), Some(b"x"));
        PersistOp::Put(record)
    }

    #[test]
    fn last_write_of_a_slot_survives_compaction() {
        let mut image = Image::default();
        for n in 0..100 {
            image.apply(put(n % 7));
            image.apply(PersistOp::Delete { slot: put((n + 1) % 7).slot() });
        }
        assert!(image.has(&RecordId::header(NodeId([1; 16]))));
        assert!(!image.has(&RecordId::header(NodeId([2; 16]))));
        assert_eq!(image.records().into_iter().map(PersistOp::Put).collect::<Vec<_>>(), [0, 1, 3, 4, 5, 6].map(put));
    }

    #[test]
    fn only_synced_commits_survive_crash() {
        let mut rng = Seed(1).rng();
        let mut disk = Disk::default();
        assert!(disk.take(PersistSeq(1), vec![put(1)]));
        let _ = disk.start(&mut rng);
        assert!(!disk.take(PersistSeq(2), vec![put(2)]));
        assert_eq!(disk.finish(), (Some(PersistSeq(1)), true));
        disk.crash(&mut rng);
        assert_eq!((disk.image.records().len(), disk.lost), (1, 1));
    }

    #[test]
    fn generation_increases_when_clock_goes_back() {
        let mut image = Image::default();
        let first = image.boot(Wall(50), 3);
        let second = image.boot(Wall(10), 3);
        assert!(first.first && !second.first && second.generation > first.generation);
    }
}
