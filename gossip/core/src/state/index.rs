//! The index of registers, in order of id. Each entry caches a prefix of its id as an integer. That decides nearly all
//! comparisons, so a search does not load every record that it passes.

use core::borrow::Borrow;
use core::cmp::Ordering;

use crate::paged::PageKey;
use crate::wire::{Record, RecordId};

/// The visible record of a register, or a tombstone if it has no value. Entries are ordered by the register's id.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    start: u64,
    pub(super) record: Record,
}

impl Entry {
    pub(super) fn new(record: Record) -> Self {
        Self { start: start_of(record.id()), record }
    }
}

/// Packs class, kind and the first five key bytes into an integer. Where two such prefixes differ, they order like the
/// ids.
fn start_of(id: &RecordId) -> u64 {
    let key = id.key.iter().copied().chain(core::iter::repeat(0)).take(5);
    let start = (id.class as u64) << 16 | u64::from(id.kind.0);
    key.fold(start, |start, byte| start << 8 | u64::from(byte))
}

/// The sort key of the index. Both stored entries and lookups implement it.
pub(super) trait IndexKey {
    fn start(&self) -> u64;
    fn id(&self) -> &RecordId;
}

impl IndexKey for Entry {
    fn start(&self) -> u64 {
        self.start
    }

    fn id(&self) -> &RecordId {
        self.record.id()
    }
}

/// The key of a lookup in the index.
pub(super) struct Lookup<'a> {
    start: u64,
    id: &'a RecordId,
}

impl<'a> Lookup<'a> {
    pub(super) fn new(id: &'a RecordId) -> Self {
        Self { start: start_of(id), id }
    }
}

impl IndexKey for Lookup<'_> {
    fn start(&self) -> u64 {
        self.start
    }

    fn id(&self) -> &RecordId {
        self.id
    }
}

impl<'a> Borrow<dyn IndexKey + 'a> for Entry {
    fn borrow(&self) -> &(dyn IndexKey + 'a) {
        self
    }
}

impl PageKey for Entry {
    fn coordinate(&self) -> u64 {
        self.start
    }
}

impl PageKey for dyn IndexKey + '_ {
    fn coordinate(&self) -> u64 {
        self.start()
    }
}

impl PartialEq for dyn IndexKey + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for dyn IndexKey + '_ {}

impl PartialOrd for dyn IndexKey + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for dyn IndexKey + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        self.start().cmp(&other.start()).then_with(|| self.id().cmp(other.id()))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Entry {}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.start.cmp(&other.start).then_with(|| self.record.id().cmp(other.record.id()))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::wire::{Class, Kind};

    #[test]
    fn index_keys_sort_like_record_ids() {
        let keys: [&[u8]; 7] = [b"", b"\0", b"a", b"a\0", b"abcde", b"abcdef", b"\xff\xff\xff\xff\xff\xff"];
        let classes = [Class::ManyWriters, Class::OneWriter, Class::GrowOnly];
        let kinds = [Kind(0), Kind(1), Kind(256), Kind(u16::MAX)];
        let ids = classes.iter().flat_map(|class| kinds.iter().map(move |kind| (*class, *kind)));
        let ids: Vec<RecordId> =
            ids.flat_map(|(class, kind)| keys.iter().map(move |key| RecordId::new(class, kind, key))).collect();
        for (a, b) in ids.iter().flat_map(|a| ids.iter().map(move |b| (a, b))) {
            let one: &dyn IndexKey = &Lookup::new(a);
            let other: &dyn IndexKey = &Lookup::new(b);
            assert_eq!((one.cmp(other), one <= other), (a.cmp(b), a <= b), "{a:?} {b:?}");
        }
    }
}
