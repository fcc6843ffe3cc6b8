//! Membership timers: one slot for each recurring task, and a heap for timers about individual members.
//!
//! The heap is ordered by due time, then by insertion. Timers are not cancelled: handlers ignore obsolete ones.

use alloc::collections::BinaryHeap;
use core::cmp::Ordering;

use crate::time::{Duration, Instant};

/// A recurring task. Each has at most one pending timer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Slot {
    /// The probe's next step.
    Probe,
    /// Send queued rumours.
    Gossip,
    /// Ping suspects again.
    Recheck,
    /// Send nacks for relayed probes that got no reply.
    Nack,
    /// Try to reach one lost member.
    Retry,
    /// Request a random member's view.
    Exchange,
    /// Ask the next members to time their round trip to this node.
    Survey,
}

const SLOTS: [Slot; 7] =
    [Slot::Probe, Slot::Gossip, Slot::Recheck, Slot::Nack, Slot::Retry, Slot::Exchange, Slot::Survey];

/// A timer about one member, identified by its short id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Due {
    /// The member's time to refute a suspicion is over.
    SuspicionEnds(u64),
    /// Ping a member again, directly and through relays, after its host refused a packet.
    RecheckRefused(u64),
    /// The restart window after a refusal ends.
    WindowEnds(u64),
    /// The time for the first contact with the member is over.
    NeverHeard(u64),
    /// The extra time that a lagging node allows for the first contact is over.
    StillUnheard(u64),
}

/// A timer that has fired.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Timer {
    Slot(Slot),
    Due(Due),
}

#[derive(Debug)]
struct Entry {
    at: Instant,
    sequence: u64,
    due: Due,
}

impl Ord for Entry {
    /// Reverses the order, so that the max-heap yields the earliest entry.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Entry {}

/// All membership timers.
#[derive(Debug)]
pub(super) struct Timers {
    slots: [Instant; SLOTS.len()],
    heap: BinaryHeap<Entry>,
    sequence: u64,
}

impl Default for Timers {
    fn default() -> Self {
        Self { slots: [Instant::MAX; SLOTS.len()], heap: BinaryHeap::new(), sequence: 0 }
    }
}

impl Timers {
    /// Sets a slot's timer, replacing any previous time.
    pub(super) const fn set(&mut self, slot: Slot, at: Instant) {
        self.slots[slot as usize] = at;
    }

    /// Sets a slot's timer, unless it is already due earlier.
    pub(super) fn set_if_earlier(&mut self, slot: Slot, at: Instant) {
        let set = &mut self.slots[slot as usize];
        *set = at.min(*set);
    }

    pub(super) fn is_set(&self, slot: Slot) -> bool {
        self.slots[slot as usize] != Instant::MAX
    }

    pub(super) fn add(&mut self, at: Instant, due: Due) {
        self.sequence += 1;
        self.heap.push(Entry { at, sequence: self.sequence, due });
    }

    pub(super) fn next(&self) -> Option<Instant> {
        let slots = self.slots.iter().copied().fold(Instant::MAX, Instant::min);
        let next = self.heap.peek().map_or(slots, |entry| entry.at.min(slots));
        (next != Instant::MAX).then_some(next)
    }

    /// Removes and returns the earliest timer that is due.
    pub(super) fn pop(&mut self, now: Instant) -> Option<Timer> {
        let next = self.next().filter(|next| *next <= now)?;
        if let Some(slot) = SLOTS.into_iter().find(|slot| self.slots[*slot as usize] == next) {
            self.set(slot, Instant::MAX);
            return Some(Timer::Slot(slot));
        }
        let entry = self.heap.pop()?;
        if self.heap.is_empty() {
            // A large failure leaves room for thousands of timers.
            self.heap.shrink_to_fit();
        }
        Some(Timer::Due(entry.due))
    }

    /// Postpones all timers by `by`.
    pub(super) fn delay(&mut self, by: Duration) {
        self.slots.iter_mut().filter(|at| **at != Instant::MAX).for_each(|at| *at += by);
        let later = |entry: Entry| Entry { at: entry.at + by, ..entry };
        self.heap = core::mem::take(&mut self.heap).into_iter().map(later).collect();
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn timers_due_together_fire_in_insertion_order() {
        let mut timers = Timers::default();
        assert_eq!(timers.next(), None);
        for n in 0..5 {
            timers.add(Instant::from_millis(5), Due::WindowEnds(n));
        }
        timers.add(Instant::from_millis(1), Due::WindowEnds(9));
        timers.set(Slot::Gossip, Instant::from_millis(5));
        timers.delay(Duration::from_millis(2));
        assert_eq!((timers.pop(Instant::from_millis(2)), timers.next()), (None, Some(Instant::from_millis(3))));
        let mut seen = Vec::new();
        while let Some(timer) = timers.pop(Instant::from_millis(7)) {
            seen.push(timer);
        }
        let window = |n| Timer::Due(Due::WindowEnds(n));
        let wanted = [window(9), Timer::Slot(Slot::Gossip), window(0), window(1), window(2), window(3), window(4)];
        assert_eq!(seen, wanted);
        assert!(!timers.is_set(Slot::Gossip) && timers.next().is_none());
    }
}
