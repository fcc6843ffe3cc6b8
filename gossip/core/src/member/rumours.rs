//! The rumour queue: the members whose state must be gossiped, and how often each has been sent.
//!
//! As in memberlist's `TransmitLimitedQueue`, the least sent go first, then the newest, each a limited number of times.
//! An entry is only a short id, at most one per member. The state is read from the member table when a packet is built,
//! so it is never stale. The queue is a sorted list rather than a tree, because in a burst every packet takes dozens of
//! entries.

use alloc::vec::Vec;

/// An entry's sort key: how often it was sent, then newest first.
type SortKey = (u8, u32);

/// The queue of members to gossip about.
#[derive(Debug, Default)]
pub(super) struct Rumours {
    /// The entries, with the next to send first.
    order: Vec<(SortKey, u64)>,
    added: u32,
}

impl Rumours {
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    fn find(&self, short: u64) -> Option<usize> {
        self.order.iter().position(|(_, known)| *known == short)
    }

    pub(super) fn contains(&self, short: u64) -> bool {
        self.find(short).is_some()
    }

    /// Queues a member, resetting its send count if it is already queued.
    pub(super) fn add(&mut self, short: u64) {
        self.remove(short);
        self.added = self.added.wrapping_add(1);
        let rumour = ((0, u32::MAX - self.added), short);
        let at = self.order.partition_point(|other| *other < rumour);
        self.order.insert(at, rumour);
    }

    pub(super) fn remove(&mut self, short: u64) {
        if let Some(at) = self.find(short) {
            self.order.remove(at);
        }
    }

    /// Takes up to `most` entries with their send counts. An entry that has been sent `times` times is dropped.
    pub(super) fn draw(&mut self, most: usize, times: u8, names: &mut Vec<(u64, u8)>) {
        let rest = self.order.split_off(most.min(self.order.len()));
        names.clear();
        names.extend(self.order.iter().map(|((sent, _), short)| (*short, *sent)));
        self.order.retain_mut(|((sent, _), _)| {
            *sent += 1;
            *sent < times
        });
        if !rest.is_empty() {
            self.merge(&rest);
        }
    }

    /// Merges the sorted entries of `rest` into the sorted queue.
    fn merge(&mut self, mut rest: &[(SortKey, u64)]) {
        let others = core::mem::take(&mut self.order);
        self.order.reserve(others.len() + rest.len());
        for rumour in others {
            let (before, behind) = rest.split_at(rest.partition_point(|other| *other < rumour));
            self.order.extend_from_slice(before);
            self.order.push(rumour);
            rest = behind;
        }
        self.order.extend_from_slice(rest);
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::rng::Seed;

    #[test]
    fn least_sent_rumour_goes_first_until_its_limit() {
        let mut rumours = Rumours::default();
        let mut names = Vec::new();
        (1..=3).for_each(|short| rumours.add(short));
        let mut draw = |rumours: &mut Rumours, most| {
            rumours.draw(most, 2, &mut names);
            names.clone()
        };
        assert_eq!(draw(&mut rumours, 2), [(3, 0), (2, 0)]);
        assert_eq!(draw(&mut rumours, 2), [(1, 0), (3, 1)]);
        rumours.add(2);
        assert_eq!(draw(&mut rumours, 9), [(2, 0), (1, 1)]);
        rumours.remove(7);
        assert_eq!(draw(&mut rumours, 9), [(2, 1)]);
        assert!(rumours.is_empty());
    }

    #[test]
    fn draw_order_matches_a_sorted_model() {
        const TIMES: u8 = 5;
        let mut rumours = Rumours::default();
        let mut names = Vec::new();
        let mut rng = Seed(1).rng();
        let mut oracle: BTreeMap<u64, SortKey> = BTreeMap::new();
        for _ in 0..3_000 {
            let short = rng.below(60);
            match rng.below(4) {
                0 => {
                    rumours.add(short);
                    oracle.insert(short, (0, u32::MAX - rumours.added));
                }
                1 => {
                    rumours.remove(short);
                    oracle.remove(&short);
                }
                _ => {
                    rumours.draw(9, TIMES, &mut names);
                    let mut next: Vec<(SortKey, u64)> = oracle.iter().map(|(short, place)| (*place, *short)).collect();
                    next.sort_unstable();
                    next.truncate(9);
                    assert!(names.iter().copied().eq(next.iter().map(|((sent, _), short)| (*short, *sent))));
                    for ((sent, age), short) in next {
                        oracle.insert(short, (sent + 1, age));
                    }
                    oracle.retain(|_, (sent, _)| *sent < TIMES);
                }
            }
            assert_eq!((rumours.contains(short), rumours.is_empty()), (oracle.contains_key(&short), oracle.is_empty()));
        }
    }
}
