//! Which records arrived so recently that they are likely on their way to everybody: a sync leaves them out, a second
//! copy of them is recognised by its hash alone, and who heard only of the hash is given them.
//!
//! Two tables take turns: new arrivals go into the younger, and when that is old enough or full, the older is emptied and
//! becomes the younger. So an arrival is known for one to two turns, and neither looking nor forgetting walks anything.

use alloc::vec::Vec;
use core::mem;

use crate::contract::LinkId;
use crate::time::{Duration, Instant};
use crate::wire::Record;

/// Arrivals of one turn. Beyond it the oldest are forgotten: what a neighbour tells of them later is taken for news,
/// and its link becomes eager in the middle of the storm. Of 10,000 a second each is known for 1.6 s, longer than a
/// change takes to reach everybody over slow links.
const MAX_FRESH: usize = 16_384;
/// Arrivals for which a table keeps room while nothing arrives.
const KEPT: usize = 512;

/// Recent arrivals.
#[derive(Debug)]
pub(crate) struct Fresh {
    turn: Duration,
    since: Instant,
    young: Table,
    old: Table,
}

/// What arrived.
#[derive(Clone, Debug)]
pub(crate) struct Arrival {
    hash: u64,
    at: Instant,
    /// The link over which it came first, if it came over one.
    pub(crate) over: Option<LinkId>,
    /// None if we held something newer: nothing came of it.
    record: Option<Record>,
}

/// The arrivals, and where they are by their hashes: open addressing, at most half full. Only ever looked up, never walked, so
/// that its order is nobody's business.
#[derive(Debug, Default)]
struct Table {
    slots: Vec<Slot>,
    arrivals: Vec<Arrival>,
}

/// Part of a hash, which tells most others apart without looking at them, and the arrival's number from 1 on; 0 is free.
type Slot = (u16, u16);

fn tag(hash: u64) -> u16 {
    u16::try_from(hash >> 48).unwrap_or(0)
}

impl Table {
    /// Where a hash is or would be, and the arrival that is there.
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

    /// Empties it; a table that grew large in a storm is given back.
    fn clear(&mut self) {
        if self.arrivals.len() * 8 < self.slots.len() {
            *self = Self::default();
        } else {
            self.slots.fill((0, 0));
            self.arrivals.clear();
        }
    }
}

impl Fresh {
    /// Arrivals are known for at least `turn`.
    pub(crate) fn new(turn: Duration, now: Instant) -> Self {
        Self { turn, since: now, young: Table::default(), old: Table::default() }
    }

    /// A record arrived that we did not hold.
    pub(crate) fn note(&mut self, now: Instant, record: &Record, over: Option<LinkId>) {
        self.insert(now, Arrival { hash: record.hash(), at: now, over, record: Some(record.clone()) });
    }

    /// A record arrived of which nothing came. It may be taken again.
    pub(crate) fn note_old(&mut self, now: Instant, hash: u64) {
        if self.arrived(hash).is_none() {
            self.insert(now, Arrival { hash, at: now, over: None, record: None });
        }
    }

    fn insert(&mut self, now: Instant, arrival: Arrival) {
        if self.young.arrivals.len() >= MAX_FRESH || self.since + self.turn <= now {
            mem::swap(&mut self.young, &mut self.old);
            self.young.clear();
            if self.since + self.turn * 2 <= now {
                self.old.clear();
            }
            self.since = now;
        }
        self.young.insert(arrival);
    }

    /// Gives back what a storm needed, once it is over: where nothing else arrives, no turn would.
    pub(crate) fn expire(&mut self, now: Instant) {
        if self.since + self.turn * 2 > now {
            return;
        }
        for table in [&mut self.young, &mut self.old] {
            if table.arrivals.capacity() > KEPT {
                *table = Table::default();
            }
        }
    }

    /// The arrival of the record with this hash, if it arrived of late and was new.
    pub(crate) fn known(&self, hash: u64) -> Option<&Arrival> {
        self.arrived(hash).filter(|arrival| arrival.record.is_some())
    }

    /// True if a record with this hash arrived of late and was new.
    pub(crate) fn knows(&self, hash: u64) -> bool {
        self.known(hash).is_some()
    }

    /// True if a record with this hash arrived of late, new or not.
    pub(crate) fn heard(&self, hash: u64) -> bool {
        self.arrived(hash).is_some()
    }

    /// The record with this hash, if it arrived of late.
    pub(crate) fn record(&self, hash: u64) -> Option<&Record> {
        self.arrived(hash)?.record.as_ref()
    }

    fn arrived(&self, hash: u64) -> Option<&Arrival> {
        self.young.get(hash).or_else(|| self.old.get(hash))
    }

    /// True if the record arrived since, so that a link which stood at that moment has been sent it.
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
    fn an_arrival_is_known_for_a_turn_and_forgotten_after_two() {
        let turn = Duration::from_secs(2);
        let mut fresh = Fresh::new(turn, Instant::ZERO);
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
    fn what_was_old_on_arrival_is_heard_of_and_may_come_again() {
        let mut fresh = Fresh::new(Duration::from_secs(2), Instant::ZERO);
        let (new, old) = (record(1), record(2));
        fresh.note(Instant::ZERO, &new, Some(LinkId(5)));
        fresh.note_old(Instant::ZERO, new.hash());
        fresh.note_old(Instant::ZERO, old.hash());
        assert_eq!(fresh.record(new.hash()), Some(&new));
        assert_eq!(fresh.known(new.hash()).and_then(|arrival| arrival.over), Some(LinkId(5)));
        assert!(fresh.heard(old.hash()) && !fresh.knows(old.hash()));
        assert!(!fresh.arrived_since(&old, Instant::ZERO));
    }

    #[test]
    fn a_storm_is_bounded_and_the_newest_stay_known() {
        let mut fresh = Fresh::new(Duration::from_secs(2), Instant::ZERO);
        let (all, turn) = (3 * MAX_FRESH as u64, MAX_FRESH as u64);
        (0..all).for_each(|n| fresh.note(Instant::from_millis(n / 100), &record(n), None));
        assert!(fresh.young.slots.len() <= 4 * MAX_FRESH && fresh.old.slots.len() <= 4 * MAX_FRESH);
        assert!((all - turn..all).step_by(7).all(|n| fresh.knows(record(n).hash())));
        assert!(!fresh.knows(record(0).hash()));
        fresh.expire(Instant::from_millis(2_000));
        assert!(fresh.knows(record(all - 1).hash()));
        fresh.expire(Instant::from_millis(10_000));
        assert_eq!((fresh.young.slots.len(), fresh.old.slots.len()), (0, 0), "nothing is kept once it is over");
    }
}
