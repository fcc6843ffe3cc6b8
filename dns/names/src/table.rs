//! A persistent hash map. A clone costs one reference, and a change copies one leaf and the path to it. Every change
//! can therefore be published as a snapshot, whatever the number of names.
//!
//! The iteration order has no meaning. Callers that list entries must sort them.

use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;

/// The fan-out of both levels above the leaves. That gives 16,384 leaves, with about 6 entries each at 100,000 names.
const FAN: usize = 128;
/// Hash bits used per level.
const BITS: u32 = 7;

/// A value that contains its key, so that the key is stored once and next to the data that is read after it.
pub(crate) trait Keyed {
    /// The key.
    fn key(&self) -> &[u8];
}

/// Entries stored contiguously with their key hashes, so that a lookup dereferences only the matching entry.
type Leaf<V> = Arc<[(u64, V)]>;
type Branch<V> = Vec<Leaf<V>>;

/// The persistent hash map.
#[derive(Debug)]
pub(crate) struct Table<V> {
    /// Empty until something is inserted, so that an empty table costs nothing.
    root: Arc<Vec<Arc<Branch<V>>>>,
    len: usize,
}

impl<V> Clone for Table<V> {
    fn clone(&self) -> Self {
        Self { root: Arc::clone(&self.root), len: self.len }
    }
}

impl<V> Default for Table<V> {
    fn default() -> Self {
        Self { root: Arc::new(Vec::new()), len: 0 }
    }
}

/// The branch and leaf indices for a hash.
fn indices(hash: u64) -> (usize, usize) {
    let pick = |shift: u32| usize::try_from((hash >> shift) & (FAN as u64 - 1)).unwrap_or(0);
    (pick(0), pick(BITS))
}

impl<V> Table<V> {
    /// The number of entries.
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// All entries, in hash order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &V> {
        self.root.iter().flat_map(|branch| branch.iter()).flat_map(|leaf| leaf.iter()).map(|(_, value)| value)
    }
}

impl<V> Table<V> {
    /// Finds a value by its key's hash alone. The caller must verify the match.
    pub(crate) fn by_hash(&self, hash: u64) -> Option<&V> {
        let (branch, leaf) = indices(hash);
        let leaf = self.root.get(branch)?.get(leaf)?;
        leaf.iter().find(|(other, _)| *other == hash).map(|(_, value)| value)
    }
}

impl<V: Keyed> Table<V> {
    /// The value of a key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&V> {
        let hash = hash64(key);
        let (branch, leaf) = indices(hash);
        let leaf = self.root.get(branch)?.get(leaf)?;
        leaf.iter().find(|(other, value)| *other == hash && value.key() == key).map(|(_, value)| value)
    }
}

impl<V: Clone + Keyed> Table<V> {
    fn leaf(&mut self, hash: u64) -> &mut Leaf<V> {
        let root = Arc::make_mut(&mut self.root);
        if root.is_empty() {
            let leaf: Leaf<V> = Arc::new([]);
            let branch: Arc<Branch<V>> = Arc::new((0..FAN).map(|_| Arc::clone(&leaf)).collect());
            root.extend((0..FAN).map(|_| Arc::clone(&branch)));
        }
        let (branch, leaf) = indices(hash);
        &mut Arc::make_mut(&mut root[branch])[leaf]
    }

    /// Inserts a value, replacing any with the same key.
    pub(crate) fn insert(&mut self, value: V) {
        let hash = hash64(value.key());
        let leaf = self.leaf(hash);
        match leaf.iter().position(|(other, held)| *other == hash && held.key() == value.key()) {
            Some(at) => Arc::make_mut(leaf)[at].1 = value,
            None => {
                *leaf = leaf.iter().cloned().chain([(hash, value)]).collect();
                self.len += 1;
            }
        }
    }

    /// Removes a key and returns its value.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<V> {
        let value = self.get(key)?.clone();
        let hash = hash64(key);
        let leaf = self.leaf(hash);
        *leaf = leaf.iter().filter(|(other, held)| *other != hash || held.key() != key).cloned().collect();
        self.len -= 1;
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use dunlin_gossip::rng::Seed;

    use super::*;

    type Entry = ([u8; 8], u32);

    impl Keyed for Entry {
        fn key(&self) -> &[u8] {
            &self.0
        }
    }

    #[test]
    fn table_matches_a_btree_map_and_clones_are_unaffected_by_changes() {
        let mut rng = Seed(3).rng();
        let mut table = Table::<Entry>::default();
        let mut oracle = BTreeMap::new();
        let mut old = table.clone();
        let mut old_oracle = oracle.clone();
        for step in 0..20_000_u32 {
            let key = rng.below(3_000).to_be_bytes();
            if rng.below(3) == 0 {
                assert_eq!(table.remove(&key).map(|(_, value)| value), oracle.remove(&key));
            } else {
                table.insert((key, step));
                oracle.insert(key, step);
            }
            if step == 10_000 {
                old = table.clone();
                old_oracle = oracle.clone();
            }
        }
        for (table, oracle) in [(&table, &oracle), (&old, &old_oracle)] {
            assert_eq!(table.len(), oracle.len());
            assert!(oracle.iter().all(|(key, value)| table.get(key) == Some(&(*key, *value))));
            assert_eq!(table.iter().count(), oracle.len());
        }
    }
}
