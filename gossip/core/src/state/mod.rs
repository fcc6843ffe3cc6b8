//! The replicated state of one node. Nodes that have merged the same records have the same state.
//!
//! Reading order:
//!
//! - [`trie`] stores the records, and `index` orders them by register.
//! - `desired`, `actual` and `facts` merge the records of one register, one file per class.
//! - `merge` handles the side effects of a merge.
//! - `stage` creates the node's own records.
//! - [`hours`] decides when tombstones may be dropped, and `collect` drops them.
//! - `away` decides which nodes are forgotten.
//! - [`walk`] finds the difference between two states.
//!
//! **Canonical order.** The records of a register are sorted by (HLC, author, bytes), and registers by (class, kind,
//! key). A register's position in the trie is the hash of its id. The state depends only on the set of records that
//! arrived, not on their order. There are two exceptions: garbage-collected records, and more than
//! [`MAX_SIBLINGS`](crate::limits::MAX_SIBLINGS) concurrent writes of one key, which anti-entropy reconciles.
//!
//! **Writes are staged.** [`State::stage_desired`] and the other `stage_` methods create records and remember them.
//! Once they are on disk, they enter the state through [`State::merge`], like records from peers. So only durable
//! records are ever visible.
//!
//! This module knows nothing of real clocks, messages or peers. It never re-encodes a record, and clock skew never
//! blocks a merge.

mod actual;
pub(crate) mod away;
mod collect;
mod desired;
mod facts;
pub mod hours;
mod index;
mod merge;
mod stage;
pub mod trie;
pub mod walk;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;

pub use away::AwayReport;
pub use collect::Collected;
pub(crate) use facts::supersedes;
use index::{Entry, IndexKey, Lookup};
pub use merge::{Merge, MergeRefusal};
pub use trie::Trie;

use crate::hlc::{Clock, Hlc};
use crate::id::{Actor, Generation, NodeId};
use crate::paged::PagedMap;
use crate::wire::{Class, Kind, Record, RecordId};

/// The canonical order of records: by register, then by (HLC, author, bytes).
fn canonical(a: &Record, b: &Record) -> Ordering {
    let order = |r: &Record| (r.hlc(), r.author());
    a.id().cmp(b.id()).then_with(|| order(a).cmp(&order(b))).then_with(|| a.bytes().cmp(b.bytes()))
}

/// All replicated records, and the clock and counters with which the node writes its own.
#[derive(Clone)]
pub struct State {
    me: Actor,
    clock: Clock,
    /// The sequence number of this boot's last one-writer record.
    sequence: u64,
    trie: Trie,
    /// One entry per register, in order. An entry takes sixteen bytes, because it shares its record with the trie.
    index: PagedMap<Entry, ()>,
    /// The node's own staged records that are not in the state yet.
    staged: BTreeMap<RecordId, Vec<Record>>,
    writers: actual::Writers,
    ledger: hours::Ledger,
    copying: bool,
    /// Nodes that were removed or forgotten. Their one-writer records are void.
    departed: BTreeSet<NodeId>,
    /// The hash of each node's publication, if it was made under a roster that this node has had too.
    vouched: PagedMap<NodeId, u64>,
    /// The hashes of the current roster (computed on demand) and of the previous one.
    rosters: [Option<u64>; 2],
    /// Publications that a later boot of their author has lost. The engine sends them back as proof of a stale disk.
    proofs: Vec<Record>,
}

impl State {
    /// An empty state of this boot.
    #[must_use]
    pub fn new(me: Actor) -> Self {
        let mut writers = actual::Writers::default();
        writers.observe(me.node, me.generation);
        Self {
            me,
            clock: Clock::default(),
            sequence: 0,
            trie: Trie::new(),
            index: PagedMap::new(),
            staged: BTreeMap::new(),
            writers,
            ledger: hours::Ledger::default(),
            copying: false,
            departed: BTreeSet::new(),
            vouched: PagedMap::new(),
            rosters: [None; 2],
            proofs: Vec::new(),
        }
    }

    /// Clones the state for another node or boot, as if that one had restored every record from disk. Staged records
    /// are not copied.
    #[must_use]
    pub fn held_by(&self, me: Actor) -> Self {
        let mut state = self.clone();
        state.me = me;
        state.sequence = 0;
        state.copying = false;
        state.staged.clear();
        state.ledger.forget_own();
        state.writers.observe(me.node, me.generation);
        for visible in state.written_by(me.node) {
            let own = state.siblings_of(&visible).to_vec();
            for record in &own {
                state.follow_own(record);
            }
        }
        state.ledger.begin();
        state
    }

    /// The node and boot that own this state.
    #[must_use]
    pub fn me(&self) -> Actor {
        self.me
    }

    /// The value of a register. Among concurrent values the greatest by (HLC, author) wins, and an update beats a
    /// concurrent deletion.
    #[must_use]
    pub fn value(&self, id: &RecordId) -> Option<&Record> {
        self.index
            .get_key_value(&Lookup::new(id) as &dyn IndexKey)
            .map(|(entry, ())| &entry.record)
            .filter(|r| r.payload().is_some())
    }

    /// All records of a register, including tombstones, in canonical order. Several records in a many-writer register
    /// are a conflict only if their payloads differ (see [`State::conflicts`]).
    #[must_use]
    pub fn siblings(&self, id: &RecordId) -> &[Record] {
        self.trie.siblings(id)
    }

    /// All records in the register that `record` belongs to.
    fn siblings_of(&self, record: &Record) -> &[Record] {
        self.trie.register(record.position(), record.id())
    }

    /// The registers whose concurrent values differ, each as the winning record and all siblings.
    pub fn conflicts(&self) -> impl Iterator<Item = (&Record, &[Record])> {
        self.class(Class::ManyWriters).filter(|r| r.payload().is_some()).filter_map(|winner| {
            let siblings = self.siblings(winner.id());
            siblings.iter().any(|r| r.payload() != winner.payload()).then_some((winner, siblings))
        })
    }

    /// The live values of a known kind, ordered by key.
    pub fn of_kind(&self, kind: Kind) -> impl Iterator<Item = (&RecordId, &Record)> {
        debug_assert!(kind.class().is_some(), "{kind:?} is not a known kind");
        let class = kind.class().unwrap_or(Class::ManyWriters);
        self.starting_at(&RecordId::new(class, kind, &[]))
            .take_while(move |r| r.id().class == class && r.id().kind == kind)
            .filter(|r| r.payload().is_some())
            .map(|r| (r.id(), r))
    }

    /// The live one-writer values of a kind that a node wrote, ordered by key.
    pub fn of_writer(&self, node: NodeId, kind: Kind) -> impl Iterator<Item = (&RecordId, &Record)> {
        self.starting_at(&RecordId::new(Class::OneWriter, kind, &node.0))
            .take_while(move |r| r.id().kind == kind && r.id().writer() == Some(node))
            .filter(|r| r.payload().is_some())
            .map(|r| (r.id(), r))
    }

    /// The entries of a class, tombstones included, in order.
    fn class(&self, class: Class) -> impl Iterator<Item = &Record> {
        self.starting_at(&RecordId::new(class, Kind(0), &[])).take_while(move |r| r.id().class == class)
    }

    fn starting_at(&self, id: &RecordId) -> impl Iterator<Item = &Record> + use<'_> {
        self.index.from(&Lookup::new(id) as &dyn IndexKey).map(|(entry, ())| &entry.record)
    }

    /// The newest generation of a node that this state has seen.
    #[must_use]
    pub fn generation_of(&self, node: NodeId) -> Option<Generation> {
        self.writers.newest(node)
    }

    /// The nodes that are admitted and not removed, in order.
    pub fn rostered(&self) -> impl Iterator<Item = NodeId> {
        let node = |id: &RecordId| id.key.first_chunk::<16>().map(|key| NodeId(*key));
        let removed: BTreeSet<NodeId> = self.of_kind(Kind::REMOVAL).filter_map(|(id, _)| node(id)).collect();
        let admitted = self.of_kind(Kind::ROSTER).filter_map(move |(id, _)| node(id));
        admitted.filter(move |node| !removed.contains(node))
    }

    /// The canonical hash of the state (promise P1). Two states have the same hash exactly if they have the same live
    /// records. Tombstones do not count.
    #[must_use]
    pub fn root(&self) -> u64 {
        self.trie.sums().live
    }

    /// The hash that peers compare to decide whether to walk. It includes tombstones: [`State::root`] does not show a
    /// deletion that only some nodes know, but the deletion must reach all nodes before its hour can settle.
    #[must_use]
    pub fn sync_root(&self) -> u64 {
        self.trie.sums().full
    }

    /// The number of registers, including those without a value.
    #[must_use]
    pub fn len(&self) -> usize {
        self.index.len()
    }

    /// True if the state has no registers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    /// An immutable snapshot of all records. It costs one reference count.
    #[must_use]
    pub fn snapshot(&self) -> Trie {
        self.trie.clone()
    }

    /// The last stamp issued or observed.
    #[must_use]
    pub fn clock(&self) -> Hlc {
        self.clock.last()
    }

    /// Replaces the records of a register and returns the previous ones.
    fn put(&mut self, id: &RecordId, position: u64, records: &[Record]) -> Vec<Record> {
        let (old, mut leaf): (Vec<Record>, Vec<Record>) =
            self.trie.at(position).iter().cloned().partition(|r| r.id() == id);
        leaf.extend_from_slice(records);
        leaf.sort_unstable_by(canonical);
        self.trie.set(position, &leaf);
        old.iter().filter(|r| !records.contains(r)).for_each(|r| self.ledger.remove(r));
        records.iter().filter(|r| !old.contains(r)).for_each(|r| self.ledger.add(r));
        let winner = match id.class {
            Class::ManyWriters => desired::winner(records),
            Class::OneWriter => actual::winner(records),
            Class::GrowOnly => records.last(),
        };
        match winner.or_else(|| records.last()) {
            Some(record) => self.index.insert(Entry::new(record.clone()), ()),
            None => self.index.remove(&Lookup::new(id) as &dyn IndexKey),
        };
        old
    }

    /// The fast path of [`State::put`], for a register that has at most one record and is alone at its position. All
    /// records of such a register share one slot on disk. Returns false, without a change, in any other case.
    fn put_single(&mut self, record: &Record) -> bool {
        match self.trie.at(record.position()) {
            [] => {}
            [held] if held.id() == record.id() => self.ledger.remove(held),
            _ => return false,
        }
        self.ledger.add(record);
        self.trie.set(record.position(), core::slice::from_ref(record));
        self.index.insert(Entry::new(record.clone()), ());
        true
    }

    /// The visible record of each of a node's one-writer registers, including tombstones, in order.
    fn written_by(&self, node: NodeId) -> Vec<Record> {
        let mut records = Vec::new();
        let mut start = RecordId::new(Class::OneWriter, Kind(0), &node.0);
        loop {
            let mut rest = self.starting_at(&start).peekable();
            while let Some(own) = rest.next_if(|r| r.id().kind == start.kind && r.id().writer() == Some(node)) {
                records.push(own.clone());
            }
            // The next entry is another writer's record of this kind, or the first record of the next kind in use.
            let next = rest.peek().map(|r| r.id()).filter(|id| id.class == Class::OneWriter);
            let (Some(next), Some(above)) = (next, start.kind.0.checked_add(1)) else { return records };
            start.kind = next.kind.max(Kind(above));
        }
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("State")
            .field("me", &self.me)
            .field("clock", &self.clock.last())
            .field("registers", &self.len())
            .field("root", &self.root())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
