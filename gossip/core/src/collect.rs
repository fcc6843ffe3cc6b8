//! Collects an iterator into an ordered map or set without sorting it first.
//!
//! `collect()` sorts the items before it builds a `BTreeMap` or a `BTreeSet`. That compiles the whole sort again for
//! each iterator that becomes a map, and for each type of a set's items. These methods insert the items one by one.
//! Keep `collect()` where a hot path builds a large collection: it is faster there, and fills the tree's nodes.

use alloc::collections::{BTreeMap, BTreeSet};

/// Replaces `collect()` for small or rarely built maps and sets.
pub trait CollectOrdered: IntoIterator + Sized {
    /// Inserts the pairs into a map. The last value of a key wins, as with `collect()`.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: IntoIterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        map.extend(self);
        map
    }

    /// Inserts the items into a set.
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        set.extend(self);
        set
    }
}

impl<I: IntoIterator> CollectOrdered for I {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_equals_that_of_collect_for_unsorted_and_repeated_items() {
        let pairs = [(2, 'a'), (1, 'b'), (2, 'c'), (1, 'b')];
        assert_eq!(pairs.collect_map(), pairs.into_iter().collect());
        assert_eq!(pairs.collect_set(), pairs.into_iter().collect());
    }
}
