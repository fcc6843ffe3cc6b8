//! A cache of records that arrived so recently that they are probably still spreading. Syncs skip these records,
//! duplicates are recognised by hash alone, and grafts are served from here.
//!
//! Two tables rotate. Arrivals go into the young table. When that is full or one period old, the old table is cleared
//! and the two swap roles. An arrival is thus known for one to two periods, and neither lookup nor expiry needs a scan.

use alloc::vec::Vec;
use core::mem;

use crate::contract::LinkId;
use crate::time::{Duration, Instant};
use crate::wire::Record;

/// The most arrivals per table. Beyond that the oldest are forgotten. A neighbour's late digest then seems to list new
/// records, which makes its link eager during the burst. At 10,000 arrivals a second, each arrival is known for 1.6 s.
/// That is longer than a change takes to reach all nodes over slow links.
const MAX_FRESH: usize = 16_384;
/// The capacity, in arrivals, that an idle table may keep.
const KEPT: usize = 512;

/// Recent arrivals.
#[derive(Debug)]
pub(crate) struct FreshRecords {
    period: Duration,
    since: Instant,
    young: Table,
    old: Table,
}

/// One received record.
#[derive(Clone, Debug)]
pub(crate) struct Arrival {
    hash: u64,
    at: Instant,
    /// The link that delivered the record first, if any.
    pub(crate) over: Option<LinkId>,
    /// `None` if the record was already superseded when it arrived.
    record: Option<Record>,
}

/// Arrivals indexed by hash, with open addressing and a load of at most one half. The index is never iterated, so its
/// order does not matter.
#[derive(Debug, Default)]
struct Table {
    slots: Vec<Slot>,
    arrivals: Vec<Arrival>,
}

/// A hash tag that rules out most mismatches cheaply, and the arrival's index plus one. Index 0 marks a free slot.
type Slot = (u16, u16);

fn tag(hash: u64) -> u16 {
    u16::try_from(hash >> 48).unwrap_or(0)
}

impl Table {
    /// Returns the slot where the hash is or would go, and the index of its arrival if present.
    fn find(&self, hash: u64) -> (usize, Option<usize>) {
        let mask = self.slots.len() - 1;
        let mut at = usize::try_from(hash & mask as u64).unwrap_or(0);
        while let Some((part, number)) = self.slots.get(at)
            && let Some(index) = usize::from(*number).checked_sub(1)
        {
            if *part == tag(hash) && self.arrivals.get(index).is_some_and(|held| held.hash == hash) {
                return (at, Some(index));
            }
            at = (at + 1) & mask;
        }
        (at, None)
    }

    fn get(&self, hash: u64) -> Option<&Arrival> {
        if self.arrivals.is_empty() {
            return None;
        }
        self.find(hash).1.and_then(|index| self.arrivals.get(index))
    }

    fn insert(&mut self, arrival: Arrival) {
        if (self.arrivals.len() + 1) * 2 > self.slots.len() {
            self.slots = alloc::vec![(0, 0); (self.slots.len() * 2).max(64)];
            for index in 0..self.arrivals.len() {
                let hash = self.arrivals.get(index).map_or(0, |held| held.hash);
                self.enter(hash, index);
            }
        }
        match self.find(arrival.hash).1 {
            Some(index) => {
                if let Some(held) = self.arrivals.get_mut(index) {
                    *held = arrival;
                }
            }
            None => {
                self.enter(arrival.hash, self.arrivals.len());
                self.arrivals.push(arrival);
            }
        }
    }

    fn enter(&mut self, hash: u64, index: usize) {
        let (at, _) = self.find(hash);
        if let Some(slot) = self.slots.get_mut(at) {
            *slot = (tag(hash), u16::try_from(index + 1).unwrap_or(0));
        }
    }

    /// Empties the table, and frees its memory if it is oversized after a burst.
    fn clear(&mut self) {
        if self.arrivals.len() * 8 < self.slots.len() {
            *self = Self::default();
        } else {
            self.slots.fill((0, 0));
            self.arrivals.clear();
        }
    }
}

impl FreshRecords {
    /// Creates a cache that keeps arrivals for at least `period`.
    pub(crate) fn new(period: Duration, now: Instant) -> Self {
        Self { period, since: now, young: Table::default(), old: Table::default() }
    }

    /// Remembers a record that was new to this node.
    pub(crate) fn note(&mut self, now: Instant, record: &Record, over: Option<LinkId>) {
        self.insert(now, Arrival { hash: record.hash(), at: now, over, record: Some(record.clone()) });
    }

    /// Remembers the hash of a record that changed nothing. The record may still be merged if it arrives again.
    pub(crate) fn note_superseded(&mut self, now: Instant, hash: u64) {
        if self.arrived(hash).is_none() {
            self.insert(now, Arrival { hash, at: now, over: None, record: None });
        }
    }

    fn insert(&mut self, now: Instant, arrival: Arrival) {
        if self.young.arrivals.len() >= MAX_FRESH || self.since + self.period <= now {
            mem::swap(&mut self.young, &mut self.old);
            self.young.clear();
            if self.since + self.period * 2 <= now {
                self.old.clear();
            }
            self.since = now;
        }
        self.young.insert(arrival);
    }

    /// Frees the memory of a finished burst. Without new arrivals, no rotation would free it.
    pub(crate) fn expire(&mut self, now: Instant) {
        if self.since + self.period * 2 > now {
            return;
        }
        for table in [&mut self.young, &mut self.old] {
            if table.arrivals.capacity() > KEPT {
                *table = Table::default();
            }
        }
    }

    /// The arrival with this hash, if the record arrived recently and was new.
    pub(crate) fn known(&self, hash: u64) -> Option<&Arrival> {
        self.arrived(hash).filter(|arrival| arrival.record.is_some())
    }

    /// True if a record with this hash arrived recently and was new.
    pub(crate) fn knows(&self, hash: u64) -> bool {
        self.known(hash).is_some()
    }

    /// True if a record with this hash arrived recently, new or not.
    pub(crate) fn has_seen(&self, hash: u64) -> bool {
        self.arrived(hash).is_some()
    }

    /// The record with this hash, if it arrived recently and was new.
    pub(crate) fn record(&self, hash: u64) -> Option<&Record> {
        self.arrived(hash)?.record.as_ref()
    }

    fn arrived(&self, hash: u64) -> Option<&Arrival> {
        self.young.get(hash).or_else(|| self.old.get(hash))
    }

    /// True if the record arrived at or after `since`, so it was pushed on every link that was up by then.
    pub(crate) fn arrived_since(&self, record: &Record, since: Instant) -> bool {
        self.arrived(record.hash()).is_some_and(|held| held.record.is_some() && held.at >= since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hlc::Hlc;
    use crate::id::{Generation, NodeId};
    use crate::wire::{RecordId, Stamp};

    fn record(n: u64) -> Record {
        let stamp = Stamp::Sequence { generation: Generation(1), sequence: n };
        Record::write(RecordId::header(NodeId([7; 16])), stamp, Hlc(n), Some(&[]))
    }

    #[test]
    fn arrival_is_known_for_one_period_and_forgotten_after_two() {
        let period = Duration::from_secs(2);
        let mut fresh = FreshRecords::new(period, Instant::ZERO);
        fresh.note(Instant::from_millis(1_900), &record(1), None);
        fresh.note(Instant::from_millis(2_100), &record(2), None);
        fresh.note(Instant::from_millis(3_800), &record(3), None);
        assert!((1..=3).all(|n| fresh.knows(record(n).hash())));
        assert!(fresh.arrived_since(&record(2), Instant::from_millis(2_100)));
        assert!(!fresh.arrived_since(&record(2), Instant::from_millis(2_101)));
        fresh.note(Instant::from_millis(4_200), &record(4), None);
        assert!(!fresh.knows(record(1).hash()));
        assert!((2..=4).all(|n| fresh.knows(record(n).hash())));
        fresh.note(Instant::from_millis(60_000), &record(5), None);
        assert!((1..=4).all(|n| !fresh.knows(record(n).hash())));
    }

    #[test]
    fn superseded_record_is_remembered_by_hash_only() {
        let mut fresh = FreshRecords::new(Duration::from_secs(2), Instant::ZERO);
        let new = record(1);
        let old = record(2);
        fresh.note(Instant::ZERO, &new, Some(LinkId(5)));
        fresh.note_superseded(Instant::ZERO, new.hash());
        fresh.note_superseded(Instant::ZERO, old.hash());
        assert_eq!(fresh.record(new.hash()), Some(&new));
        assert_eq!(fresh.known(new.hash()).and_then(|arrival| arrival.over), Some(LinkId(5)));
        assert!(fresh.has_seen(old.hash()) && !fresh.knows(old.hash()));
        assert!(!fresh.arrived_since(&old, Instant::ZERO));
    }

    #[test]
    fn burst_is_bounded_and_newest_arrivals_stay_known() {
        let mut fresh = FreshRecords::new(Duration::from_secs(2), Instant::ZERO);
        let all = 3 * MAX_FRESH as u64;
        let per_table = MAX_FRESH as u64;
        (0..all).for_each(|n| fresh.note(Instant::from_millis(n / 100), &record(n), None));
        assert!(fresh.young.slots.len() <= 4 * MAX_FRESH && fresh.old.slots.len() <= 4 * MAX_FRESH);
        assert!((all - per_table..all).step_by(7).all(|n| fresh.knows(record(n).hash())));
        assert!(!fresh.knows(record(0).hash()));
        fresh.expire(Instant::from_millis(2_000));
        assert!(fresh.knows(record(all - 1).hash()));
        fresh.expire(Instant::from_millis(10_000));
        assert_eq!((fresh.young.slots.len(), fresh.old.slots.len()), (0, 0), "memory is freed after the burst");
    }
}
