//! An ordered map for a handful of entries, stored in one allocation of exactly their size.
//!
//! Each node has some of these maps, and they are copied whenever the data about that node changes. A `BTreeMap` would
//! reserve room for eleven entries from the first insert on.
//!
//! Do not use it for many entries: each insert or removal shifts all entries after it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::fmt;
use core::slice;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An ordered map backed by a sorted vector.
#[derive(Clone, PartialEq, Eq)]
pub struct SmallMap<K, V>(Vec<(K, V)>);

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SmallMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K, V> SmallMap<K, V> {
    /// The number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// True if the map has no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All keys, in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.iter().map(|(key, _)| key)
    }

    /// All values, in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.0.iter().map(|(_, value)| value)
    }
}

impl<K, V> SmallMap<K, V> {
    /// All entries, in the order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> + Clone {
        self.0.iter().map(|(key, value)| (key, value))
    }

    /// All entries with mutable values, in the order of their keys.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.0.iter_mut().map(|(key, value)| (&*key, value))
    }

    /// Keeps only the entries whose key satisfies the predicate.
    pub fn retain(&mut self, keep: impl Fn(&K) -> bool) {
        self.0.retain(|(key, _)| keep(key));
    }
}

impl<K: Ord, V> SmallMap<K, V> {
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<usize, usize>
    where
        K: Borrow<Q>,
    {
        self.0.binary_search_by(|(other, _)| other.borrow().cmp(key))
    }

    /// The value of a key.
    #[must_use]
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.find(key).ok().and_then(|at| self.0.get(at)).map(|(_, value)| value)
    }

    /// A mutable reference to the value of a key.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key).ok()?;
        self.0.get_mut(at).map(|(_, value)| value)
    }

    /// True if the map contains the key.
    #[must_use]
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }

    /// Sets the value of a key and returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            Ok(at) => self.0.get_mut(at).map(|(_, held)| core::mem::replace(held, value)),
            Err(at) => {
                self.0.reserve_exact(1);
                self.0.insert(at, (key, value));
                None
            }
        }
    }

    /// Removes an entry and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.find(key).ok().map(|at| self.0.remove(at).1)
    }
}

impl<'a, K, V> IntoIterator for &'a SmallMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = core::iter::Map<slice::Iter<'a, (K, V)>, fn(&'a (K, V)) -> (&'a K, &'a V)>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter().map(|(key, value)| (key, value))
    }
}

impl<K: Ord, V> From<BTreeMap<K, V>> for SmallMap<K, V> {
    fn from(map: BTreeMap<K, V>) -> Self {
        Self(map.into_iter().collect())
    }
}

impl<K: Ord, V> From<SmallMap<K, V>> for BTreeMap<K, V> {
    fn from(small: SmallMap<K, V>) -> Self {
        small.0.into_iter().collect()
    }
}

/// Serializes like any other map.
impl<K: Serialize, V: Serialize> Serialize for SmallMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Deserialize<'de> for SmallMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::rng::Seed;
    use crate::wire::codec;

    #[test]
    fn behaves_like_btree_map() {
        let mut small = SmallMap::default();
        let mut oracle = BTreeMap::new();
        let mut rng = Seed(1).rng();
        for _ in 0..1_000 {
            let key = rng.below(9);
            let value = rng.next_u64();
            if rng.below(2) == 0 {
                assert_eq!(small.insert(key, value), oracle.insert(key, value));
            } else {
                assert_eq!(small.remove(&key), oracle.remove(&key));
            }
            assert!(
                small.into_iter().eq(&oracle) && small.keys().eq(oracle.keys()) && small.values().eq(oracle.values())
            );
            assert_eq!(
                (small.get(&key), small.len(), small.is_empty()),
                (oracle.get(&key), oracle.len(), oracle.is_empty())
            );
            assert_eq!(small.contains_key(&key), oracle.contains_key(&key));
            small.iter_mut().for_each(|(key, value)| *value ^= key);
            oracle.iter_mut().for_each(|(key, value)| *value ^= key);
            assert!(small.iter().eq(&oracle) && small.get_mut(&key) == oracle.get_mut(&key));
            assert!(SmallMap::from(oracle.clone()) == small && BTreeMap::from(small.clone()) == oracle);
        }
        (0..9).for_each(|key| assert!(small.insert(key, key).is_none() || oracle.contains_key(&key)));
        small.retain(|key| key % 2 == 0);
        assert!(small.values().eq(&[0, 2, 4, 6, 8]));
    }

    #[test]
    fn encodes_like_btree_map_and_decodes_unsorted_entries() {
        let map = BTreeMap::from([(3_u8, "c"), (1, "a"), (2, "b")]);
        let bytes = codec::encode(&SmallMap::from(map.clone()));
        assert_eq!(bytes, codec::encode(&map));
        // The writer may not have sorted the entries.
        let disordered = [&bytes[..1], &bytes[4..], &bytes[1..4]].concat();
        let read: SmallMap<u8, String> = codec::decode(&disordered).unwrap();
        assert!(read.keys().eq(&[1, 2, 3]) && read.values().eq(&["a", "b", "c"]));
    }
}
