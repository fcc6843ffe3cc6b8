//! The event queue, ordered by (time, sequence). Events for the same time keep the order in which they were pushed.
//!
//! The heap holds only keys. Each is one integer, so comparing them needs no branch. The events stay in a slab, because
//! moving large values through the heap would cost more than the rest of the queue.
//!
//! A world with several threads *scouts* the next events: it looks at each once, and moves its key to a second heap.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Virtual nanoseconds since the start of the run.
pub(crate) type Nanos = u64;

/// Nanoseconds per millisecond.
pub(crate) const MS: Nanos = 1_000_000;
/// Nanoseconds per second.
pub(crate) const SECOND: Nanos = 1_000 * MS;

/// The bits of a key that hold the slab index: enough for 600 queued events on each of 100,000 hosts.
const PLACE: u32 = 26;

/// Packs an event's time (64 bits), sequence number (38 bits, far more than any run needs) and slab index.
fn key(at: Nanos, sequence: u64, place: usize) -> u128 {
    debug_assert!(place >> PLACE == 0, "{place} events at a time");
    u128::from(at) << 64 | u128::from(sequence << PLACE) | place as u128
}

fn time(key: u128) -> Nanos {
    Nanos::try_from(key >> 64).unwrap_or(Nanos::MAX)
}

fn place(key: u128) -> usize {
    usize::try_from(key & ((1 << PLACE) - 1)).unwrap_or(usize::MAX)
}

/// An event's place in the order of all events.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Position(u128);

impl Position {
    pub(crate) fn time(self) -> Nanos {
        time(self.0)
    }
}

/// A priority queue of events.
#[derive(Debug)]
pub(crate) struct Queue<E> {
    heap: BinaryHeap<Reverse<u128>>,
    /// The keys of the scouted events, which `heap` lacks.
    scouted: BinaryHeap<Reverse<u128>>,
    /// The key of the last popped event.
    popped: u128,
    slab: Vec<Option<E>>,
    free: Vec<usize>,
    sequence: u64,
    /// True if the top of the heap is the key of an event that was already popped. Most events push a new event, whose
    /// key overwrites the top. That costs half as much as a pop and a push.
    is_top_popped: bool,
}

impl<E> Queue<E> {
    pub(crate) const fn new() -> Self {
        Self {
            heap: BinaryHeap::new(),
            scouted: BinaryHeap::new(),
            popped: 0,
            slab: Vec::new(),
            free: Vec::new(),
            sequence: 0,
            is_top_popped: false,
        }
    }

    /// Schedules `event` for time `at`.
    pub(crate) fn push(&mut self, at: Nanos, event: E) {
        let place = match self.free.pop() {
            Some(place) => {
                self.slab[place] = Some(event);
                place
            }
            None => {
                self.slab.push(Some(event));
                self.slab.len() - 1
            }
        };
        self.sequence += 1;
        let key = Reverse(key(at, self.sequence, place));
        if std::mem::take(&mut self.is_top_popped) {
            if let Some(mut first) = self.heap.peek_mut() {
                *first = key;
            }
        } else {
            self.heap.push(key);
        }
    }

    /// Removes the key of the last popped event, unless a push has overwritten it.
    fn settle(&mut self) {
        if std::mem::take(&mut self.is_top_popped) {
            self.heap.pop();
        }
    }

    /// Delays the matching events by `by`. A negative value moves them earlier, but not before `now`.
    pub(crate) fn postpone(&mut self, now: Nanos, by: i64, is_match: impl Fn(&E) -> bool) {
        // The key of the popped event must go first, because it might not stay at the top.
        self.settle();
        let Self { heap, scouted, slab, .. } = self;
        let moved = |Reverse(key): Reverse<u128>| {
            let moves = slab[place(key)].as_ref().is_some_and(&is_match);
            let at = if moves { time(key).saturating_add_signed(by).max(now) } else { time(key) };
            Reverse(u128::from(at) << 64 | key & u128::from(u64::MAX))
        };
        *heap = std::mem::take(heap).into_iter().map(moved).collect();
        *scouted = std::mem::take(scouted).into_iter().map(moved).collect();
    }

    /// When the next event happens.
    pub(crate) fn next_at(&mut self) -> Option<Nanos> {
        self.settle();
        // The keys are reversed, so the greater one is earlier. `None` is the least.
        self.heap.peek().max(self.scouted.peek()).map(|Reverse(key)| time(*key))
    }

    /// The position of the last popped event.
    pub(crate) const fn position(&self) -> Position {
        Position(self.popped)
    }

    pub(crate) fn count_scouted(&self) -> usize {
        self.scouted.len()
    }

    /// The first event that is not scouted. Call [`Self::next_at`] after each pop first.
    pub(crate) fn peek_unscouted(&self) -> Option<(Position, &E)> {
        assert!(!self.is_top_popped);
        let Reverse(key) = *self.heap.peek()?;
        Some((Position(key), self.slab[place(key)].as_ref()?))
    }

    /// Marks the first event that is not scouted. That does not change the order of events.
    pub(crate) fn mark_scouted(&mut self) {
        self.settle();
        self.scouted.extend(self.heap.pop());
    }

    /// The number of events pushed so far.
    #[cfg(test)]
    pub(crate) const fn pushed(&self) -> u64 {
        self.sequence
    }

    /// Takes the next event, if it is due by `until`.
    pub(crate) fn pop(&mut self, until: Nanos) -> Option<(Nanos, E)> {
        self.settle();
        let is_scouted = self.scouted.peek() > self.heap.peek();
        let Reverse(key) = *if is_scouted { self.scouted.peek() } else { self.heap.peek() }?;
        if time(key) > until {
            return None;
        }
        if is_scouted {
            self.scouted.pop();
        } else {
            self.is_top_popped = true;
        }
        self.popped = key;
        self.free.push(place(key));
        self.slab[place(key)].take().map(|event| (time(key), event))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use dunlin_gossip::rng::Seed;

    use super::*;

    #[test]
    fn events_pop_by_time_then_push_order() {
        let mut queue = Queue::new();
        for (at, name) in [(5, 'a'), (3, 'b'), (5, 'c'), (3, 'd'), (9, 'e')] {
            queue.push(at, name);
        }
        assert_eq!(queue.pop(2), None, "none happens by then");
        assert_eq!(queue.pop(3), Some((3, 'b')));
        queue.push(5, 'f');
        let rest: String = std::iter::from_fn(|| queue.pop(Nanos::MAX)).map(|(_, name)| name).collect();
        assert_eq!(rest, "dacfe");
    }

    #[test]
    fn pops_match_btree_map() {
        let mut rng = Seed(1).rng();
        let mut queue = Queue::new();
        let mut tree = BTreeMap::new();
        for step in 0..2_000 {
            // Some events are scheduled for the end of time.
            let at = [rng.below(20), Nanos::MAX - rng.below(2)][usize::from(rng.below(10) == 0)];
            queue.push(at, step);
            tree.insert((at, step), step);
            if rng.below(2) == 0 {
                queue.mark_scouted();
            }
            if rng.below(3) > 0 {
                assert_eq!(queue.next_at(), tree.first_key_value().map(|((at, _), _)| *at));
                assert_eq!(queue.pop(Nanos::MAX), tree.pop_first().map(|((at, _), event)| (at, event)));
            }
        }
        assert!(std::iter::from_fn(|| queue.pop(Nanos::MAX)).eq(tree.into_iter().map(|((at, _), event)| (at, event))));
    }

    #[test]
    fn postponed_events_keep_their_order() {
        let mut queue = Queue::new();
        for (at, name) in [(5, 'a'), (3, 'B'), (5, 'C'), (6, 'd')] {
            queue.push(at, name);
        }
        queue.postpone(2, 3, char::is_ascii_uppercase);
        assert_eq!(queue.pop(Nanos::MAX), Some((5, 'a')));
        queue.postpone(5, -2, char::is_ascii_uppercase);
        let rest: Vec<(Nanos, char)> = std::iter::from_fn(|| queue.pop(Nanos::MAX)).collect();
        assert_eq!(rest, [(5, 'B'), (6, 'C'), (6, 'd')], "none is before now");
    }

    #[test]
    fn event_moved_earlier_is_not_mistaken_for_popped_one() {
        let mut queue = Queue::new();
        queue.push(9, 'B');
        queue.push(5, 'a');
        assert_eq!(queue.pop(5), Some((5, 'a')));
        queue.postpone(5, -4, char::is_ascii_uppercase);
        assert_eq!(queue.pop(5), Some((5, 'B')));
    }
}
