//! An ordered map with copy-on-write pages. A clone costs one reference per page, and only pages that change afterwards
//! are copied. Simulated nodes that start from the same state share most of their memory this way.
//!
//! The map is a list of sorted pages plus a sorted list of their first keys. With a few thousand entries it is as fast
//! as a tree. No page is ever empty.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::fmt;
use core::slice;

/// Most entries in one page.
const PAGE: usize = 64;
/// A page's capacity grows by this many entries. Doubling would leave pages half empty once inserts become rare.
const STEP: usize = 8;

/// A key whose place in a page can be estimated. A page is rarely in the CPU cache, so a search that starts at the
/// estimate waits for memory less often than a binary search.
pub trait PageKey: Ord {
    /// A number that should grow evenly with the key. It affects only the speed of a search.
    fn coordinate(&self) -> u64;
}

/// An ordered map whose clones share pages.
#[derive(Clone)]
pub struct PagedMap<K, V> {
    /// The first key of each page.
    firsts: Vec<K>,
    pages: Vec<Arc<Vec<(K, V)>>>,
    len: usize,
}

impl<K, V> Default for PagedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for PagedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K, V> PagedMap<K, V> {
    /// An empty map.
    #[must_use]
    pub const fn new() -> Self {
        Self { firsts: Vec::new(), pages: Vec::new(), len: 0 }
    }

    /// The number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// True if the map has no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// All entries, in order.
    #[must_use]
    pub fn iter(&self) -> Entries<'_, K, V> {
        Entries { page: [].iter(), pages: self.pages.iter() }
    }

    /// All keys, in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// All values, in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: PageKey + Clone, V: Clone> FromIterator<(K, V)> for PagedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

impl<'a, K, V> IntoIterator for &'a PagedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Entries<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: PageKey + Clone, V: Clone> PagedMap<K, V> {
    /// Returns the page where a key is or would be, and its index in that page.
    fn find<Q: PageKey + ?Sized>(&self, key: &Q) -> (usize, Result<usize, usize>)
    where
        K: Borrow<Q>,
    {
        // Keys that sort before all others belong to the first page.
        let others = self.firsts.get(1..).unwrap_or_default();
        let page = others.partition_point(|first| first.borrow() <= key);
        let Some(entries) = self.pages.get(page) else { return (page, Err(0)) };

        let low = self.firsts[page].coordinate();
        let high = others.get(page).unwrap_or_else(|| &entries[entries.len() - 1].0).coordinate();
        let stride = (high.saturating_sub(low) / entries.len() as u64).max(1);
        let estimate = usize::try_from(key.coordinate().saturating_sub(low) / stride).unwrap_or(usize::MAX);

        let mut place = estimate.min(entries.len() - 1);
        while place > 0 && entries[place].0.borrow() > key {
            place -= 1;
        }
        loop {
            match entries.get(place).map(|(other, _)| other.borrow().cmp(key)) {
                Some(Ordering::Less) => place += 1,
                Some(Ordering::Equal) => return (page, Ok(place)),
                Some(Ordering::Greater) | None => return (page, Err(place)),
            }
        }
    }

    /// The value of a key.
    #[must_use]
    pub fn get<Q: PageKey + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// The stored key and its value.
    #[must_use]
    pub fn get_key_value<Q: PageKey + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let (page, place) = self.find(key);
        self.pages.get(page)?.get(place.ok()?).map(|(key, value)| (key, value))
    }

    /// True if the map contains the key.
    #[must_use]
    pub fn contains_key<Q: PageKey + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).1.is_ok()
    }

    /// A mutable reference to the value of a key. Copies the page if it is shared.
    pub fn get_mut<Q: PageKey + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (page, place) = self.find(key);
        let place = place.ok()?;
        Arc::make_mut(self.pages.get_mut(page)?).get_mut(place).map(|(_, value)| value)
    }

    /// A mutable reference to the value of a key. Inserts the result of `make` first if the key is missing.
    pub fn get_or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        let (page, place) = match self.find(&key) {
            (page, Ok(place)) => (page, place),
            (page, Err(place)) => self.put(page, place, key, make()),
        };
        match self.pages.get_mut(page).map(Arc::make_mut).and_then(|entries| entries.get_mut(place)) {
            Some((_, value)) => value,
            None => unreachable!("the entry was found or inserted"),
        }
    }

    /// Inserts or replaces both key and value, and returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (page, place) = self.find(&key);
        match place {
            Ok(place) => {
                if place == 0
                    && let Some(first) = self.firsts.get_mut(page)
                {
                    *first = key.clone();
                }
                let entry = Arc::make_mut(self.pages.get_mut(page)?).get_mut(place)?;
                Some(core::mem::replace(entry, (key, value)).1)
            }
            Err(place) => {
                self.put(page, place, key, value);
                None
            }
        }
    }

    /// Inserts a new entry at an index of a page, splitting the page if it is full. Returns the final page and index.
    fn put(&mut self, page: usize, place: usize, key: K, value: V) -> (usize, usize) {
        self.len += 1;
        let is_last = page + 1 >= self.pages.len();
        let mut page = page;
        let mut place = place;
        match self.pages.get(page).map(|entries| entries.len()) {
            Some(full) if full >= PAGE && place == full && is_last => (page, place) = (page + 1, 0),
            Some(full) if full >= PAGE => {
                let entries = Arc::make_mut(&mut self.pages[page]);
                let rest = entries.split_off(full / 2);
                entries.shrink_to(full / 2 + STEP);
                self.firsts.insert(page + 1, rest[0].0.clone());
                self.pages.insert(page + 1, Arc::new(rest));
                if place > full / 2 {
                    page += 1;
                    place -= full / 2;
                }
            }
            Some(_) | None => {}
        }
        if let Some(entries) = self.pages.get_mut(page) {
            if place == 0 {
                self.firsts[page] = key.clone();
            }
            let entries = Arc::make_mut(entries);
            if entries.len() == entries.capacity() {
                entries.reserve_exact(STEP);
            }
            entries.insert(place, (key, value));
        } else {
            self.firsts.push(key.clone());
            let mut entries = Vec::with_capacity(STEP);
            entries.push((key, value));
            self.pages.push(Arc::new(entries));
        }
        (page, place)
    }

    /// Removes an entry and returns its value.
    pub fn remove<Q: PageKey + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (page, place) = self.find(key);
        let place = place.ok()?;
        let entries = Arc::make_mut(self.pages.get_mut(page)?);
        let (_, value) = entries.remove(place);
        self.len -= 1;
        match entries.first() {
            None => {
                self.pages.remove(page);
                self.firsts.remove(page);
            }
            Some((first, _)) if place == 0 => self.firsts[page] = first.clone(),
            Some(_) => {}
        }
        self.join(page);
        self.join(page.saturating_sub(1));
        Some(value)
    }

    /// Merges a page with the next one if together they fill at most half a page. This avoids many tiny pages.
    fn join(&mut self, page: usize) {
        let (Some(one), Some(next)) = (self.pages.get(page), self.pages.get(page + 1)) else { return };
        if one.len() + next.len() <= PAGE / 2 {
            self.firsts.remove(page + 1);
            let next = self.pages.remove(page + 1);
            Arc::make_mut(&mut self.pages[page]).extend(next.iter().cloned());
        }
    }

    /// Iterates in order over the entries whose keys are not less than `key`.
    pub fn from<Q: PageKey + ?Sized>(&self, key: &Q) -> Entries<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let (page, Ok(place) | Err(place)) = self.find(key);
        let mut pages = self.pages.get(page..).unwrap_or_default().iter();
        let first = pages.next().map_or(&[][..], |entries| entries.get(place..).unwrap_or_default());
        Entries { page: first.iter(), pages }
    }
}

/// An iterator over entries in key order.
#[derive(Debug)]
pub struct Entries<'a, K, V> {
    page: slice::Iter<'a, (K, V)>,
    pages: slice::Iter<'a, Arc<Vec<(K, V)>>>,
}

impl<'a, K, V> Iterator for Entries<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.page.next() {
                return Some((key, value));
            }
            self.page = self.pages.next()?.iter();
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    impl PageKey for u16 {
        fn coordinate(&self) -> u64 {
            // The estimate is misleading on pages where this wraps around.
            u64::from(*self % 150)
        }
    }

    impl PageKey for u32 {
        fn coordinate(&self) -> u64 {
            u64::from(*self)
        }
    }

    fn check(map: &PagedMap<u16, u32>, oracle: &BTreeMap<u16, u32>) {
        assert!(map.iter().eq(oracle.iter()));
        assert_eq!(map.len(), oracle.len());
        assert!(map.pages.iter().all(|page| !page.is_empty() && page.len() <= PAGE));
        assert!(map.firsts.iter().eq(map.pages.iter().map(|page| &page[0].0)));
    }

    proptest! {
        #[test]
        fn behaves_like_btree_map_and_clones_stay_unchanged(
            steps in proptest::collection::vec((0_u16..400, any::<u32>(), 0_u8..8), 0..1_500)
        ) {
            let mut map = PagedMap::new();
            let mut oracle = BTreeMap::new();
            let mut copies = Vec::new();
            for (key, value, what) in steps {
                match what {
                    0..=3 => prop_assert_eq!(map.insert(key, value), oracle.insert(key, value)),
                    4 | 5 => prop_assert_eq!(map.remove(&key), oracle.remove(&key)),
                    6 => {
                        *map.get_or_insert_with(key, || 7) ^= value;
                        *oracle.entry(key).or_insert(7) ^= value;
                    }
                    _ => {
                        prop_assert_eq!(map.get_mut(&key), oracle.get_mut(&key));
                        prop_assert!(map.from(&key).eq(oracle.range(key..)));
                        copies.push((map.clone(), oracle.clone()));
                    }
                }
                prop_assert_eq!(map.get_key_value(&key), oracle.get_key_value(&key));
                prop_assert_eq!(map.contains_key(&key), oracle.contains_key(&key));
            }
            check(&map, &oracle);
            prop_assert!(map.values().eq(oracle.values()) && map.keys().eq(oracle.keys()));
            copies.iter().for_each(|(copy, before)| check(copy, before));
        }
    }

    #[test]
    fn pages_have_little_spare_capacity() {
        let mut map: PagedMap<u32, u32> = PagedMap::new();
        for key in 0..1_000 {
            map.insert(key * 619 % 1_009, key);
        }
        assert!(map.pages.len() > 1_000 / PAGE && map.pages.iter().all(|page| page.capacity() <= page.len() + STEP));
    }

    #[test]
    fn ascending_inserts_fill_pages_and_a_change_copies_one_page() {
        let mut map: PagedMap<u16, u32> = PagedMap::new();
        for key in 0..1_000 {
            assert_eq!(map.insert(key, 1), None);
        }
        assert_eq!(map.pages.len(), 1_000_usize.div_ceil(PAGE));
        let mut copy = map.clone();
        copy.insert(500, 2);
        let shared = map.pages.iter().zip(&copy.pages).filter(|(a, b)| Arc::ptr_eq(a, b)).count();
        assert_eq!(shared, map.pages.len() - 1);
        for key in (0..1_000).filter(|key| key % 50 != 0) {
            assert!(copy.remove(&key).is_some());
        }
        assert!(copy.pages.len() <= 4, "{}", copy.pages.len());
    }
}
