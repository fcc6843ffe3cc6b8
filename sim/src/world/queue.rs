//! The event queue: everything that will happen, by (time, sequence), so that equal moments keep the order of their making.
//!
//! The heap holds keys, each of them one number, which are compared without a branch; the events themselves stay where
//! they are, since sifting large values costs more than all the rest of the queue.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Virtual nanoseconds since the beginning of the world.
pub(crate) type Nanos = u64;

/// Nanoseconds of a millisecond.
pub(crate) const MS: Nanos = 1_000_000;
/// Nanoseconds of a second.
pub(crate) const SECOND: Nanos = 1_000 * MS;

/// So many bits of a key say where its event lies: enough for 600 events at a time on each of 100,000 hosts.
const PLACE: u32 = 26;

/// When an event happens (64 bits), the how manieth it is (38, far beyond any run), and where it lies.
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

/// The queue.
#[derive(Debug)]
pub(crate) struct Queue<E> {
    heap: BinaryHeap<Reverse<u128>>,
    slab: Vec<Option<E>>,
    free: Vec<usize>,
    sequence: u64,
    /// The first key is that of an event which is over. Mostly that leads to another one, whose key takes its place: to
    /// take one out and to put one in costs twice as much.
    is_first_over: bool,
}

impl<E> Queue<E> {
    pub(crate) const fn new() -> Self {
        Self { heap: BinaryHeap::new(), slab: Vec::new(), free: Vec::new(), sequence: 0, is_first_over: false }
    }

    /// Lets `event` happen at `at`.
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
        if std::mem::take(&mut self.is_first_over) {
            self.heap.peek_mut().into_iter().for_each(|mut first| *first = key);
        } else {
            self.heap.push(key);
        }
    }

    /// Takes out the key of an event that is over, unless that of another one has taken its place.
    fn settle(&mut self) {
        if std::mem::take(&mut self.is_first_over) {
            self.heap.pop();
        }
    }

    /// Lets those that are meant happen so much later (negative: earlier, but not before now).
    pub(crate) fn put_off(&mut self, now: Nanos, by: i64, is_meant: impl Fn(&E) -> bool) {
        // The key of what is over would not be the first any more.
        self.settle();
        let Self { heap, slab, .. } = self;
        let moved = |Reverse(key): Reverse<u128>| {
            let moves = slab[place(key)].as_ref().is_some_and(&is_meant);
            let at = if moves { time(key).saturating_add_signed(by).max(now) } else { time(key) };
            Reverse(u128::from(at) << 64 | key & u128::from(u64::MAX))
        };
        *heap = std::mem::take(heap).into_iter().map(moved).collect();
    }

    /// When the next event happens.
    pub(crate) fn next_at(&mut self) -> Option<Nanos> {
        self.settle();
        self.heap.peek().map(|Reverse(key)| time(*key))
    }

    /// How many events there ever were.
    #[cfg(test)]
    pub(crate) const fn pushed(&self) -> u64 {
        self.sequence
    }

    /// The next event, if it happens by then.
    pub(crate) fn pop(&mut self, until: Nanos) -> Option<(Nanos, E)> {
        self.settle();
        let Reverse(key) = *self.heap.peek()?;
        if time(key) > until {
            return None;
        }
        self.is_first_over = true;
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
    fn order_is_time_then_making() {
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
    fn it_gives_back_what_a_tree_would() {
        let (mut rng, mut queue, mut tree) = (Seed(1).rng(), Queue::new(), BTreeMap::new());
        for step in 0..2_000 {
            // Some moments never come.
            let at = [rng.below(20), Nanos::MAX - rng.below(2)][usize::from(rng.below(10) == 0)];
            queue.push(at, step);
            tree.insert((at, step), step);
            if rng.below(3) > 0 {
                assert_eq!(queue.next_at(), tree.first_key_value().map(|((at, _), _)| *at));
                assert_eq!(queue.pop(Nanos::MAX), tree.pop_first().map(|((at, _), event)| (at, event)));
            }
        }
        assert!(std::iter::from_fn(|| queue.pop(Nanos::MAX)).eq(tree.into_iter().map(|((at, _), event)| (at, event))));
    }

    #[test]
    fn what_is_put_off_keeps_its_order() {
        let mut queue = Queue::new();
        for (at, name) in [(5, 'a'), (3, 'B'), (5, 'C'), (6, 'd')] {
            queue.push(at, name);
        }
        queue.put_off(2, 3, char::is_ascii_uppercase);
        assert_eq!(queue.pop(Nanos::MAX), Some((5, 'a')));
        queue.put_off(5, -2, char::is_ascii_uppercase);
        let rest: Vec<(Nanos, char)> = std::iter::from_fn(|| queue.pop(Nanos::MAX)).collect();
        assert_eq!(rest, [(5, 'B'), (6, 'C'), (6, 'd')], "none is before now");
    }

    #[test]
    fn what_comes_forward_is_not_taken_for_what_is_over() {
        let mut queue = Queue::new();
        queue.push(9, 'B');
        queue.push(5, 'a');
        assert_eq!(queue.pop(5), Some((5, 'a')));
        queue.put_off(5, -4, char::is_ascii_uppercase);
        assert_eq!(queue.pop(5), Some((5, 'B')));
    }
}
