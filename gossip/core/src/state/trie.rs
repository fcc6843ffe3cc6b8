//! The record store: a persistent hash trie of fan-out 16 with shared, immutable nodes. It serves as map, anti-entropy
//! index and snapshot.
//!
//! A record's *position* is the hash of its register's id. The records at one position form a *leaf*; registers whose
//! hashes collide in all 64 bits share one. A subtree with few leaves is stored as one sorted list, a *twig*, because a
//! node per leaf would take more memory than the records. A subtree's hash is the wrapping sum of its leaves' hashes.
//! So equal content has equal hashes, regardless of history and of the division into twigs.
//!
//! A clone costs one reference count. A change copies only the path that a snapshot still shares. The depth is bounded,
//! whatever positions an adversary chooses.
//!
//! The trie keeps two sums. `live` excludes tombstones, and the convergence check (promise P1) compares it. `full`
//! includes tombstones, and a walk compares it, because a deletion that only some nodes know must be repaired too.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use crate::hash::mix;
use crate::wire::{Record, RecordId};

/// Children of a branch.
pub const FAN_OUT: usize = 16;
/// Depth at which a prefix is a whole position.
pub const MAX_DEPTH: u8 = 16;
/// Most leaves in a twig. A guess: larger twigs need less memory per leaf, but cost more to copy when shared.
const TWIG: u32 = 32;
// The 16 positions under the deepest prefix fit into one twig, so a full position is never split.
const _: () = assert!(TWIG as usize >= FAN_OUT);

/// The hashes and sizes of a subtree.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Sums {
    /// The hash of the live records, for promise P1.
    pub live: u64,
    /// The hash of all records including tombstones, for the walk.
    pub full: u64,
    /// The number of occupied positions. It equals the number of registers unless ids collide.
    pub count: u32,
}

impl Sums {
    const fn plus(self, other: Self) -> Self {
        Self {
            live: self.live.wrapping_add(other.live),
            full: self.full.wrapping_add(other.full),
            count: self.count.wrapping_add(other.count),
        }
    }

    const fn minus(self, other: Self) -> Self {
        Self {
            live: self.live.wrapping_sub(other.live),
            full: self.full.wrapping_sub(other.full),
            count: self.count.wrapping_sub(other.count),
        }
    }
}

#[derive(Clone, Debug)]
enum Node {
    Branch(Arc<Branch>),
    Twig(Arc<Twig>),
}

#[derive(Clone, Debug, Default)]
struct Branch {
    sums: Sums,
    children: [Option<Node>; FAN_OUT],
}

#[derive(Clone, Debug, Default)]
struct Twig {
    sums: Sums,
    /// Sorted by position, and in canonical order within a position.
    records: Vec<Record>,
}

/// Computes the sums of one leaf. The records must be in canonical order.
fn leaf_sums(records: &[Record]) -> Sums {
    let fold = |sum: u64, record: &Record| mix(sum, record.hash());
    Sums {
        live: records.iter().filter(|r| r.payload().is_some()).fold(0, fold),
        full: records.iter().fold(0, fold),
        count: u32::from(!records.is_empty()),
    }
}

/// Splits records that are sorted by position into leaves.
fn leaves(records: &[Record]) -> impl Iterator<Item = &[Record]> {
    records.chunk_by(|a, b| a.position() == b.position())
}

/// Finds the range of records under a prefix in a twig at `twig_depth`. Positions are uniform hashes, so it
/// interpolates the index and scans only a few neighbours. Each record that it reads is a likely cache miss.
fn range(records: &[Record], twig_depth: u8, prefix: u64, depth: u8) -> Range<usize> {
    let first = prefix & mask(depth);
    let last = prefix | !mask(depth);
    let within = u128::from(first & !mask(twig_depth)) << (4 * twig_depth);
    let guess = usize::try_from((within * records.len() as u128) >> 64).unwrap_or(0);
    let (before, behind) = records.split_at(guess);
    let start = match before.iter().rev().take_while(|record| record.position() >= first).count() {
        0 => guess + behind.iter().take_while(|record| record.position() < first).count(),
        back => guess - back,
    };
    let rest = records.get(start..).unwrap_or_default();
    start..start + rest.iter().take_while(|record| record.position() <= last).count()
}

const fn nibble(position: u64, depth: u8) -> usize {
    ((position >> (60 - 4 * depth as u32)) & 15) as usize
}

/// The bits of a position that a prefix of this depth fixes.
const fn mask(depth: u8) -> u64 {
    if depth == 0 { 0 } else { u64::MAX << (64 - 4 * depth as u32) }
}

/// The prefix of a child. `None` if there is no deeper prefix, or if the prefix has bits set below its depth.
#[must_use]
pub const fn child_prefix(prefix: u64, depth: u8, child: u8) -> Option<u64> {
    if depth >= MAX_DEPTH || prefix & !mask(depth) != 0 || child > 15 {
        return None;
    }
    Some(prefix | (child as u64) << (60 - 4 * depth as u32))
}

impl Default for Node {
    fn default() -> Self {
        Self::Twig(Arc::default())
    }
}

impl Node {
    /// Builds the subtree at this depth from records that are sorted by position.
    fn of(records: &[Record], depth: u8) -> Self {
        let sums = leaves(records).map(leaf_sums).fold(Sums::default(), Sums::plus);
        if sums.count <= TWIG {
            return Self::Twig(Arc::new(Twig { sums, records: records.to_vec() }));
        }
        let mut branch = Branch { sums, ..Branch::default() };
        for below in records.chunk_by(|a, b| nibble(a.position(), depth) == nibble(b.position(), depth)) {
            if let Some(record) = below.first() {
                branch.children[nibble(record.position(), depth)] = Some(Self::of(below, depth + 1));
            }
        }
        Self::Branch(Arc::new(branch))
    }

    fn sums(&self) -> Sums {
        match self {
            Self::Branch(branch) => branch.sums,
            Self::Twig(twig) => twig.sums,
        }
    }

    /// Replaces the records at a position and returns the change of the sums. A twig that grows too large becomes a
    /// branch, and a branch that shrinks to half that size becomes a twig.
    fn set(&mut self, depth: u8, position: u64, records: &[Record]) -> Sums {
        let (change, all): (Sums, Vec<Record>) = match self {
            Self::Branch(branch) => {
                let branch = Arc::make_mut(branch);
                let change = branch.set(depth, position, records);
                if branch.sums.count > TWIG / 2 {
                    return change;
                }
                let children = branch.children.iter().flatten();
                let all = children.flat_map(|child| Content::Subtree(child).records()).flatten();
                (change, all.cloned().collect())
            }
            Self::Twig(twig) => {
                let twig = Arc::make_mut(twig);
                let change = twig.set(depth, position, records);
                if twig.sums.count <= TWIG {
                    return change;
                }
                (change, core::mem::take(&mut twig.records))
            }
        };
        *self = Self::of(&all, depth);
        change
    }
}

impl Branch {
    fn set(&mut self, depth: u8, position: u64, records: &[Record]) -> Sums {
        let child = &mut self.children[nibble(position, depth)];
        let node = child.get_or_insert_default();
        let change = node.set(depth + 1, position, records);
        if node.sums().count == 0 {
            *child = None;
        }
        self.sums = self.sums.plus(change);
        change
    }
}

impl Twig {
    fn set(&mut self, depth: u8, position: u64, records: &[Record]) -> Sums {
        let held = range(&self.records, depth, position, MAX_DEPTH);
        let before = self.records.get(held.clone()).map(leaf_sums).unwrap_or_default();
        let change = leaf_sums(records).minus(before);
        self.records.reserve_exact(records.len().saturating_sub(held.len()));
        drop(self.records.splice(held, records.iter().cloned()));
        self.sums = self.sums.plus(change);
        change
    }
}

/// The content under a prefix: a whole subtree, or a part of a twig's records.
enum Content<'a> {
    Subtree(&'a Node),
    Records(&'a [Record]),
}

impl<'a> Content<'a> {
    /// All records in order of position, in slices that never split a leaf.
    fn records(self) -> impl Iterator<Item = &'a [Record]> {
        let mut stack = Vec::from([self]);
        core::iter::from_fn(move || {
            loop {
                match stack.pop()? {
                    Content::Subtree(Node::Branch(branch)) => {
                        stack.extend(branch.children.iter().rev().flatten().map(Content::Subtree))
                    }
                    Content::Subtree(Node::Twig(twig)) => return Some(&*twig.records),
                    Content::Records(records) => return Some(records),
                }
            }
        })
    }
}

/// The trie. It is cheap to clone, and later changes do not affect a clone.
#[derive(Clone, Debug, Default)]
pub struct Trie {
    root: Node,
}

impl Trie {
    /// An empty trie.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Replaces the records at a position. The new records must all have this position and be in canonical order.
    pub(super) fn set(&mut self, position: u64, records: &[Record]) {
        debug_assert!(records.iter().all(|r| r.position() == position), "a record has another position");
        if records.is_empty() && self.at(position).is_empty() {
            return;
        }
        self.root.set(0, position, records);
    }

    /// The hashes and size of the whole trie.
    #[must_use]
    pub fn sums(&self) -> Sums {
        self.root.sums()
    }

    /// The records at a position, in canonical order.
    #[must_use]
    pub fn at(&self, position: u64) -> &[Record] {
        match self.find(position, MAX_DEPTH) {
            Content::Records(records) => records,
            Content::Subtree(Node::Twig(twig)) => &twig.records,
            Content::Subtree(Node::Branch(_)) => &[],
        }
    }

    /// The records of a register, in canonical order.
    #[must_use]
    pub fn siblings(&self, id: &RecordId) -> &[Record] {
        self.register(id.hash(), id)
    }

    /// The records of a register whose position is already known, in canonical order.
    pub(super) fn register(&self, position: u64, id: &RecordId) -> &[Record] {
        let records = self.at(position);
        if let [record] = records
            && record.id() == id
        {
            return records;
        }
        let start = records.partition_point(|r| r.id() < id);
        let end = records.partition_point(|r| r.id() <= id);
        records.get(start..end).unwrap_or_default()
    }

    /// Finds the content under a prefix.
    fn find(&self, prefix: u64, depth: u8) -> Content<'_> {
        let depth = depth.min(MAX_DEPTH);
        let mut node = &self.root;
        for level in 0..depth {
            node = match node {
                Node::Twig(twig) => {
                    let records = twig.records.get(range(&twig.records, level, prefix, depth));
                    return Content::Records(records.unwrap_or_default());
                }
                Node::Branch(branch) => match &branch.children[nibble(prefix, level)] {
                    Some(child) => child,
                    None => return Content::Records(&[]),
                },
            };
        }
        Content::Subtree(node)
    }

    /// The hashes and size of the subtree under a prefix.
    #[must_use]
    pub fn sums_at(&self, prefix: u64, depth: u8) -> Sums {
        match self.find(prefix, depth) {
            Content::Subtree(node) => node.sums(),
            Content::Records(records) => leaves(records).map(leaf_sums).fold(Sums::default(), Sums::plus),
        }
    }

    /// The `full` hash of the subtree under a prefix; 0 if it is empty.
    #[must_use]
    pub fn hash_at(&self, prefix: u64, depth: u8) -> u64 {
        self.sums_at(prefix, depth).full
    }

    /// The number of occupied positions under a prefix.
    #[must_use]
    pub fn count_at(&self, prefix: u64, depth: u8) -> usize {
        self.sums_at(prefix, depth).count as usize
    }

    /// The `full` hashes of the 16 children of a prefix.
    #[must_use]
    pub fn children_hashes(&self, prefix: u64, depth: u8) -> [u64; FAN_OUT] {
        let mut hashes = [0_u64; FAN_OUT];
        if let Content::Subtree(Node::Branch(branch)) = self.find(prefix, depth) {
            for (child, slot) in branch.children.iter().zip(&mut hashes) {
                *slot = child.as_ref().map_or(0, |node| node.sums().full);
            }
        } else if depth < MAX_DEPTH {
            for (position, hash, _) in self.leaves(prefix, depth) {
                if let Some(slot) = hashes.get_mut(nibble(position, depth)) {
                    *slot = slot.wrapping_add(hash);
                }
            }
        }
        hashes
    }

    /// The leaves under a prefix in order, each as (position, `full` hash, records in canonical order).
    pub fn leaves(&self, prefix: u64, depth: u8) -> impl Iterator<Item = (u64, u64, &[Record])> {
        let all = self.find(prefix, depth).records().flat_map(leaves);
        all.filter_map(|records| Some((records.first()?.position(), leaf_sums(records).full, records)))
    }

    /// All records, by position.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.leaves(0, 0).flat_map(|(_, _, records)| records)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::hlc::Hlc;
    use crate::id::{Generation, NodeId};
    use crate::wire::Stamp;

    fn record(key: u16, version: u8, live: bool) -> Record {
        let [high, low] = key.to_be_bytes();
        let id = RecordId::header(NodeId([[high; 8], [low; 8]].concat().try_into().unwrap()));
        let stamp = Stamp::Sequence { generation: Generation(1), sequence: u64::from(version) };
        Record::write(id, stamp, Hlc(u64::from(version)), live.then_some(b"x".as_slice()))
    }

    /// Checks the size bounds and sums of every node, from the leaves up.
    fn check(node: &Node, depth: u8) -> Sums {
        let sums = match node {
            Node::Branch(branch) => {
                assert!(depth < MAX_DEPTH && branch.sums.count > TWIG / 2);
                branch.children.iter().flatten().fold(Sums::default(), |sum, child| sum.plus(check(child, depth + 1)))
            }
            Node::Twig(twig) => {
                assert!(twig.sums.count <= TWIG && (depth == 0 || twig.sums.count > 0));
                assert!(twig.records.is_sorted_by_key(Record::position));
                leaves(&twig.records).map(leaf_sums).fold(Sums::default(), Sums::plus)
            }
        };
        assert_eq!(sums, node.sums());
        sums
    }

    proptest! {
        #[test]
        fn trie_after_any_history_equals_rebuilt_trie(steps in proptest::collection::vec((0_u16..150, 0_u8..4, any::<bool>(), 0_u8..4), 0..400)) {
            let mut trie = Trie::new();
            let mut oracle = BTreeMap::new();
            let mut snapshots = Vec::new();
            for (key, version, live, keep) in steps {
                let record = record(key, version, live);
                let position = record.position();
                if keep > 0 {
                    trie.set(position, core::slice::from_ref(&record));
                    oracle.insert(position, record);
                } else {
                    trie.set(position, &[]);
                    oracle.remove(&position);
                }
                prop_assert_eq!(trie.at(position), oracle.get(&position).map(core::slice::from_ref).unwrap_or_default());
                if version == 0 {
                    snapshots.push((trie.clone(), trie.sums()));
                }
            }
            let mut rebuilt = Trie::new();
            for (position, record) in oracle.iter().rev() {
                rebuilt.set(*position, core::slice::from_ref(record));
            }
            prop_assert_eq!(trie.sums(), rebuilt.sums());
            prop_assert_eq!(trie.sums().count as usize, oracle.len());
            prop_assert!(trie.records().eq(oracle.values()));
            let _sums = check(&trie.root, 0);
            for (depth, prefix) in [(1_u8, 0x3_u64 << 60), (2, 0x31 << 56), (16, oracle.keys().next().copied().unwrap_or(0))] {
                let under = |p: &u64| p & mask(depth) == prefix & mask(depth);
                prop_assert_eq!(trie.count_at(prefix, depth), oracle.keys().filter(|p| under(p)).count());
                prop_assert!(trie.leaves(prefix, depth).map(|l| l.0).eq(oracle.keys().copied().filter(|p| under(p))));
                prop_assert_eq!(trie.children_hashes(prefix, depth), rebuilt.children_hashes(prefix, depth));
            }
            for (snapshot, sums) in snapshots {
                prop_assert_eq!(snapshot.sums(), sums);
                prop_assert_eq!(snapshot.leaves(0, 0).fold(Sums::default(), |s, l| s.plus(leaf_sums(l.2))), sums);
            }
        }
    }

    #[test]
    fn twig_splits_on_growth_and_collapses_on_shrinking() {
        let all: Vec<Record> = (0..1_000).map(|key| record(key, 1, true)).collect();
        let mut trie = Trie::new();
        for record in &all {
            trie.set(record.position(), core::slice::from_ref(record));
        }
        assert_eq!(check(&trie.root, 0).count, 1_000);
        let full = trie.clone();
        for (held, record) in all.iter().enumerate().skip(10).rev() {
            trie.set(record.position(), &[]);
            assert_eq!(check(&trie.root, 0).count as usize, held);
        }
        assert!(matches!(trie.root, Node::Twig(_)) && matches!(full.root, Node::Branch(_)));
        assert_eq!(check(&full.root, 0).count, 1_000, "an earlier clone is unchanged");
    }

    /// A peer's walk may request any depth, even an invalid one.
    #[test]
    fn full_position_has_no_children() {
        let mut trie = Trie::new();
        let record = record(1, 1, true);
        trie.set(record.position(), core::slice::from_ref(&record));
        for depth in [MAX_DEPTH, MAX_DEPTH + 1, u8::MAX] {
            assert_eq!(trie.children_hashes(record.position(), depth), [0; FAN_OUT]);
        }
    }

    #[test]
    fn children_hashes_sum_to_their_parent() {
        let mut trie = Trie::new();
        for key in 0..100 {
            let record = record(key, 1, key % 3 != 0);
            trie.set(record.position(), &[record]);
        }
        let mut deepest = (0, 0);
        while trie.count_at(deepest.0, deepest.1) > 0 && deepest.1 < MAX_DEPTH {
            let children = trie.children_hashes(deepest.0, deepest.1);
            let sum = children.iter().fold(0_u64, |sum, hash| sum.wrapping_add(*hash));
            assert_eq!(sum, trie.hash_at(deepest.0, deepest.1));
            let child = (0_u8..16).find(|c| children[usize::from(*c)] != 0).unwrap_or(0);
            deepest = (child_prefix(deepest.0, deepest.1, child).unwrap_or(0), deepest.1 + 1);
        }
        assert_eq!(deepest.1, MAX_DEPTH);
    }

    #[test]
    fn tombstone_counts_in_full_hash_but_not_in_live_hash() {
        let mut trie = Trie::new();
        let gone = record(1, 1, false);
        trie.set(gone.position(), &[gone]);
        assert_eq!(trie.sums().live, 0);
        assert_ne!(trie.sums().full, 0);
    }
}
