//! A bit set of hosts. Each instance in any DNS answer has one, and every host that hears of the instance updates it.

use crate::world::net::HostNo;

/// A set of hosts, one bit each.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostSet(Vec<u64>);

impl HostSet {
    /// The word index and the bit mask of a host.
    const fn bit(host: HostNo) -> (usize, u64) {
        ((host / u64::BITS) as usize, 1 << (host % u64::BITS))
    }

    /// True if a host is in it.
    pub(crate) fn contains(&self, host: HostNo) -> bool {
        let (word, bit) = Self::bit(host);
        self.0.get(word).is_some_and(|bits| bits & bit != 0)
    }

    /// Adds a host; true if it was not there.
    pub(crate) fn insert(&mut self, host: HostNo) -> bool {
        let (word, bit) = Self::bit(host);
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        let before = self.0[word];
        self.0[word] = before | bit;
        before & bit == 0
    }

    /// Removes a host; true if it was there.
    pub(crate) fn remove(&mut self, host: HostNo) -> bool {
        let (word, bit) = Self::bit(host);
        let Some(bits) = self.0.get_mut(word).filter(|bits| **bits & bit != 0) else { return false };
        *bits ^= bit;
        true
    }

    /// True if no host is in it.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|bits| *bits == 0)
    }

    /// All hosts in the set, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = HostNo> {
        let hosts = (0..).zip(&self.0).flat_map(|(word, bits)| (0..u64::BITS).map(move |bit| (word, bit, *bits)));
        hosts.filter(|(_, bit, bits)| (bits >> bit) & 1 == 1).map(|(word, bit, _)| word * u64::BITS + bit)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dunlin_gossip::rng::Seed;

    use super::*;

    #[test]
    fn operations_match_btree_set() {
        let mut rng = Seed(1).rng();
        let mut hosts = HostSet::default();
        let mut tree = BTreeSet::new();
        for step in 0..5_000 {
            let host = HostNo::try_from(rng.below(200)).expect("small");
            assert_eq!(hosts.contains(host), tree.contains(&host));
            // The set mostly grows at first and mostly shrinks later.
            if rng.below(5_000) > step {
                assert_eq!(hosts.insert(host), tree.insert(host));
            } else {
                assert_eq!(hosts.remove(host), tree.remove(&host));
            }
            assert_eq!(hosts.is_empty(), tree.is_empty());
            assert!(hosts.iter().eq(tree.iter().copied()), "{hosts:?}, {tree:?}");
        }
        tree.iter().for_each(|host| assert!(hosts.remove(*host)));
        assert!(hosts.is_empty() && !hosts.contains(1_000) && !hosts.remove(1_000));
    }
}
