//! A simulated disk: a map from slot to bytes. A write is durable only after its fsync has returned.
//!
//! Commits are grouped as in the agent: those that arrive during an fsync go with the next one. A crash keeps a prefix
//! of the commits in flight. Differences from reality: data never corrupts, and a commit is atomic. The agent's store
//! guarantees the latter, and its own tests truncate files at every byte.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::{Boot, PersistOp, PersistSeq};
use dunlin_gossip::id::{Generation, NodeId};
use dunlin_gossip::rng::Rng;
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Class, Kind, Record};

use crate::world::queue::{MS, Nanos};
use crate::world::store::Store;

/// The pause before an agent retries a commit that found no room.
pub(crate) const FULL_RETRY: Nanos = 2_000 * MS;
/// The log is compacted when it has this many more entries than the map of compacted changes.
const LOG: usize = 4_096;

/// The durable contents of a disk. Disks with the same initial records share `base`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Image {
    base: Arc<BTreeMap<Vec<u8>, Record>>,
    /// Recent writes, in order. Most are never read again, so they are merged into `changes` only now and then.
    log: Vec<PersistOp>,
    changes: BTreeMap<Vec<u8>, Option<Arc<[u8]>>>,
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
        self.log.push(op);
        if self.log.len() > LOG + self.changes.len() {
            self.compact();
        }
    }

    fn compact(&mut self) {
        for op in self.log.drain(..) {
            match op {
                PersistOp::Put { slot, bytes } => self.changes.insert(slot, Some(bytes)),
                PersistOp::Delete { slot } => self.changes.insert(slot, None),
            };
        }
    }

    fn records(&mut self) -> Vec<Record> {
        self.compact();
        let kept = self.base.iter().filter(|(slot, _)| !self.changes.contains_key(*slot)).map(|(_, r)| r.clone());
        let written = self.changes.values().flatten().filter_map(|bytes| Record::read(bytes).ok());
        kept.chain(written).collect()
    }

    /// True if the image holds exactly `base`, with no writes since.
    pub(crate) fn is_unchanged(&self, base: &Arc<BTreeMap<Vec<u8>, Record>>) -> bool {
        Arc::ptr_eq(&self.base, base) && self.log.is_empty() && self.changes.is_empty()
    }

    /// True if the slot holds a record that is not a tombstone.
    pub(crate) fn has(&self, slot: &[u8]) -> bool {
        let is_value = |bytes: &Arc<[u8]>| Record::read(bytes).is_ok_and(|record| record.payload().is_some());
        let logged = self.log.iter().rev().find_map(|op| match op {
            PersistOp::Put { slot: at, bytes } => (at == slot).then_some(Some(bytes)),
            PersistOp::Delete { slot: at } => (at == slot).then_some(None),
        });
        match logged.or_else(|| self.changes.get(slot).map(Option::as_ref)) {
            Some(written) => written.is_some_and(is_value),
            None => self.base.get(slot).is_some_and(|record| record.payload().is_some()),
        }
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
    pub(crate) fn siblings(&mut self, register: &[u8]) -> Vec<Record> {
        self.compact();
        let of_register = |slot: &[u8]| slot.starts_with(register);
        let from = (std::ops::Bound::Included(register), std::ops::Bound::Unbounded);
        let written = self.changes.range::<[u8], _>(from).take_while(|(slot, _)| of_register(slot));
        let written = written.filter_map(|(_, bytes)| Record::read(bytes.as_ref()?).ok());
        let kept = self.base.range::<[u8], _>(from).take_while(|(slot, _)| of_register(slot));
        let kept = kept.filter(|(slot, _)| !self.changes.contains_key(*slot)).map(|(_, record)| record.clone());
        written.chain(kept).collect()
    }

    /// True if the two images have different changes.
    pub(crate) fn differs(&mut self, other: &mut Self) -> bool {
        self.compact();
        other.compact();
        self.changes != other.changes
    }

    /// Makes the generation of the next boot higher than `newest`.
    pub(crate) fn raise_generation(&mut self, newest: Generation) {
        self.generation = self.generation.max(Some(newest));
    }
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
    use dunlin_gossip::wire::{RecordId, Stamp};

    use super::*;

    fn put(n: u8) -> PersistOp {
        let stamp = Stamp::Sequence { generation: Generation(1), sequence: 1 };
        let record = Record::write(RecordId::header(NodeId([n; 16])), stamp, Hlc(1), Some(b"x"));
        PersistOp::Put { slot: record.slot(), bytes: record.bytes().clone() }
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
