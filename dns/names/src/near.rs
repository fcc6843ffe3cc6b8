//! The distance to other nodes, from the round-trip times (RTT) that the transport measures.
//!
//! Only linked nodes are measured. An unmeasured node gets the distance of the nearest measured node with the same
//! `zone` label. RTTs are grouped into classes that double in width. A node changes its class only when its RTT is
//! clearly outside it, so that answers stay stable.

use alloc::collections::BTreeMap;
use core::time::Duration;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::time::millis;

/// The highest class, which has no upper bound. Class 0 is below 1 ms, class 1 below 2 ms, and so on, doubling.
const LAST: u16 = 13;

/// The RTT class of each measured node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Classes(BTreeMap<NodeId, u16>);

impl Classes {
    /// Returns the classes updated with `round_trips`. Nodes that have no entry there become unmeasured.
    pub(crate) fn updated_with(&self, round_trips: &BTreeMap<NodeId, Duration>) -> Self {
        let class = |(node, rtt): (&NodeId, &Duration)| {
            let held = self.0.get(node).copied();
            let stays = held.filter(|held| (class_of(*rtt * 4 / 5)..=class_of(*rtt * 5 / 4)).contains(held));
            (*node, stays.unwrap_or_else(|| class_of(*rtt)))
        };
        Self(round_trips.iter().map(class).collect())
    }

    /// The class of `node`. An unmeasured node gets the lowest class among the nodes that match `like`, or else one
    /// above `LAST`. If no node is measured, all get class 0.
    pub(crate) fn of(&self, node: NodeId, like: impl Fn(NodeId) -> bool) -> u16 {
        if self.0.is_empty() {
            return 0;
        }
        let alike = || self.0.iter().filter(|(other, _)| like(**other)).map(|(_, class)| *class).min();
        self.0.get(&node).copied().or_else(alike).unwrap_or(LAST + 1)
    }
}

fn class_of(rtt: Duration) -> u16 {
    let ms = millis(rtt);
    u16::try_from(u64::BITS - ms.leading_zeros()).map_or(LAST, |class| class.min(LAST))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rtt_classes_double_and_change_with_hysteresis() {
        let us = Duration::from_micros;
        let class = |rtt| class_of(us(rtt));
        assert_eq!([0, 999, 1_000, 1_999, 2_000, 100_000].map(class), [0, 0, 1, 1, 2, 7]);
        assert_eq!(class_of(Duration::MAX), LAST);
        let node = NodeId([1; 16]);
        let mut held = Classes::default();
        for (rtt, class) in [(900, 0), (1_100, 0), (1_300, 1), (900, 1), (700, 0), (5_000, 3)] {
            held = held.updated_with(&BTreeMap::from([(node, us(rtt))]));
            assert_eq!(held.of(node, |_| false), class, "{rtt} us");
        }
        assert_eq!(held.of(NodeId([2; 16]), |_| false), LAST + 1);
        assert_eq!(held.of(NodeId([2; 16]), |other| other == node), 3);
        assert_eq!(held.updated_with(&BTreeMap::new()).of(node, |_| false), 0, "nothing is measured");
    }
}
