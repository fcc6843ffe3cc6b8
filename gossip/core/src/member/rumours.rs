//! The rumour queue: the members whose state must be gossiped, and how often each has been sent.
//!
//! As in memberlist's `TransmitLimitedQueue`, the least sent go first, then the newest, each a limited number of times.
//! An entry is only a short id, at most one per member. The state is read from the member table when a packet is built,
//! so it is never stale. There is one list for each send count, so a packet costs only the entries that it takes.

use alloc::vec::Vec;

/// The queue of members to gossip about.
#[derive(Debug, Default)]
pub(super) struct Rumours {
    /// The entries by send count. The next to send is the last of its list.
    by_count: Vec<Vec<u64>>,
    len: usize,
}

impl Rumours {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn contains(&self, short: u64) -> bool {
        self.by_count.iter().any(|list| list.contains(&short))
    }

    /// Queues a member, resetting its send count if it is already queued.
    pub(super) fn add(&mut self, short: u64) {
        self.remove(short);
        self.push(short, 0);
    }

    fn push(&mut self, short: u64, sent: u8) {
        let sent = usize::from(sent);
        if self.by_count.len() <= sent {
            self.by_count.resize_with(sent + 1, Vec::new);
        }
        self.by_count[sent].push(short);
        self.len += 1;
    }

    pub(super) fn remove(&mut self, short: u64) {
        for list in &mut self.by_count {
            if let Some(at) = list.iter().rposition(|known| *known == short) {
                list.remove(at);
                self.len -= 1;
                return;
            }
        }
    }

    /// Takes up to `most` entries with their send counts. An entry that has been sent `times` times is dropped.
    pub(super) fn draw(&mut self, most: usize, times: u8, names: &mut Vec<(u64, u8)>) {
        names.clear();
        for (list, sent) in self.by_count.iter_mut().zip(0..) {
            let kept = list.len().saturating_sub(most - names.len());
            names.extend(list.drain(kept..).rev().map(|short| (short, sent)));
        }
        self.len -= names.len();

        for (short, sent) in names.iter().rev().filter(|(_, sent)| sent + 1 < times) {
            self.push(*short, sent + 1);
        }
        if self.is_empty() {
            self.by_count.clear();
        }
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
        // Each entry has its send count, and an age that is lowest for the last one to reach that count.
        let mut oracle: BTreeMap<u64, (u8, u32)> = BTreeMap::new();
        let mut age = u32::MAX;
        for _ in 0..3_000 {
            let short = rng.below(60);
            match rng.below(4) {
                0 => {
                    rumours.add(short);
                    age -= 1;
                    oracle.insert(short, (0, age));
                }
                1 => {
                    rumours.remove(short);
                    oracle.remove(&short);
                }
                _ => {
                    rumours.draw(9, TIMES, &mut names);
                    let mut next: Vec<_> = oracle.iter().map(|(short, place)| (*place, *short)).collect();
                    next.sort_unstable();
                    next.truncate(9);
                    assert!(names.iter().copied().eq(next.iter().map(|((sent, _), short)| (*short, *sent))));
                    for ((sent, _), short) in next.into_iter().rev() {
                        age -= 1;
                        oracle.insert(short, (sent + 1, age));
                    }
                    oracle.retain(|_, (sent, _)| *sent < TIMES);
                }
            }
            assert_eq!((rumours.contains(short), rumours.is_empty()), (oracle.contains_key(&short), oracle.is_empty()));
        }
    }
}
