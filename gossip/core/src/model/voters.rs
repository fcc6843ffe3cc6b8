//! The voters that grant majority leases, and the Paxos state with which they agree on the next list of voters.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::id::{Generation, NodeId};

/// Most voters in a list. More would make a majority slower but no safer.
pub const MAX_VOTERS: usize = 7;

/// One version of the list of voters. Each version adds or removes one node, so majorities of two consecutive versions
/// always share a voter.
///
/// Among several lists the greatest is in force, which is the newest. If two lists were [reset](Self::reset) in the
/// same millisecond, all nodes pick the same one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct VoterList {
    /// Increases by one with each change. It starts at 1, or far above all earlier versions after a
    /// [`VoterList::reset`].
    pub version: u64,
    /// The voters, sorted by node id.
    pub voters: Vec<NodeId>,
    /// The voters of the previous version.
    pub previous: Vec<NodeId>,
}

impl VoterList {
    /// The list with which a cluster starts.
    #[must_use]
    pub fn first(node: NodeId) -> Self {
        Self { version: 1, voters: Vec::from([node]), previous: Vec::new() }
    }

    /// Starts over with a single voter, because too few of the old voters are left to decide on the next list. The
    /// version is the current time in milliseconds, which exceeds any version reached by counting changes.
    #[must_use]
    pub fn reset(node: NodeId, version: u64) -> Self {
        Self { version, ..Self::first(node) }
    }

    /// True for a list from [`VoterList::reset`]. The lists under which earlier leases were granted may be unknown.
    #[must_use]
    pub fn is_reset(&self) -> bool {
        self.version > 1 && self.previous.is_empty()
    }

    /// The deciders: the nodes whose majority chooses the next list. These are the voters, without a newly added voter
    /// that makes their number even. So growing from one voter to two, or from three to four, never costs the quorum.
    ///
    /// Any two majorities of the deciders share a voter. A majority of the deciders also overlaps every majority of
    /// this list and of the previous list. So no node gets a lease under the previous list
    /// once a majority of the deciders knows this one.
    #[must_use]
    pub fn deciders(&self) -> &[NodeId] {
        let has_grown = self.voters.len() == self.previous.len() + 1;
        if has_grown && self.voters.len().is_multiple_of(2) { &self.previous } else { &self.voters }
    }

    /// Builds the next version. It adds the node, or removes it if it is a voter already.
    #[must_use]
    pub fn toggled(&self, node: NodeId) -> Self {
        let mut voters = self.voters.clone();
        match voters.binary_search(&node) {
            Ok(at) => {
                voters.remove(at);
            }
            Err(at) => voters.insert(at, node),
        }
        Self { version: self.version + 1, voters, previous: self.voters.clone() }
    }

    /// The size of a majority of this many voters.
    #[must_use]
    pub const fn majority(voters: usize) -> usize {
        voters / 2 + 1
    }

    /// True for a list that [`VoterList::toggled`], [`VoterList::first`] or [`VoterList::reset`] can produce.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let is_in = |list: &[NodeId], node: &NodeId| list.binary_search(node).is_ok();
        let more = self.voters.iter().filter(|node| !is_in(&self.previous, node)).count();
        let fewer = self.previous.iter().filter(|node| !is_in(&self.voters, node)).count();
        let is_ordered = |list: &[NodeId]| list.len() <= MAX_VOTERS && list.is_sorted_by(|a, b| a < b);
        let is_lone = self.version == 1 && self.previous.is_empty();
        is_ordered(&self.voters)
            && is_ordered(&self.previous)
            && !self.voters.is_empty()
            && (is_lone || (more + fewer == 1 && self.version > 1))
    }
}

/// The ballot of a request to voters. The higher of two ballots wins. Ballots are unique, even across the boots of one
/// node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Ballot {
    /// Increases with each request.
    pub number: u64,
    /// The requesting node.
    pub node: NodeId,
    /// The boot of the requesting node.
    pub generation: Generation,
}

/// The last proposal for the next list of voters that a node accepted. The node persists it in its own record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Accepted {
    /// The ballot of the proposal.
    pub ballot: Ballot,
    /// The proposed list.
    pub list: VoterList,
}

/// An upper bound on a node's promises about the list of voters. The node persists it in its own record before it makes
/// a promise.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Promised {
    /// The node may have replied to any ballot up to this number. Its later boots reply to none of them.
    pub up_to: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId([n; 16])
    }

    #[test]
    fn majorities_of_consecutive_lists_share_a_voter() {
        let mut list = VoterList::first(node(1));
        assert!(list.is_valid());
        for n in [5, 3, 7, 2, 6, 4] {
            let next = list.toggled(node(n));
            assert!(next.is_valid(), "{next:?}");
            let both = next.voters.len().max(list.voters.len());
            assert!(VoterList::majority(list.voters.len()) + VoterList::majority(next.voters.len()) > both);
            list = next;
        }
        assert_eq!(list.voters.len(), MAX_VOTERS);
        assert!(!list.toggled(node(9)).is_valid(), "one too many");
        assert!(list.toggled(node(4)).is_valid());
        let two = VoterList { previous: Vec::from([node(1), node(9)]), ..list.clone() };
        assert!(!two.is_valid());
        assert!(!VoterList { voters: Vec::new(), ..list }.is_valid());
    }

    #[test]
    fn voter_that_makes_count_even_is_not_a_decider() {
        let one = VoterList::first(node(2));
        let two = one.toggled(node(1));
        assert_eq!((one.deciders(), two.deciders()), (&[node(2)][..], &[node(2)][..]));
        let three = two.toggled(node(3));
        assert_eq!(three.deciders(), three.voters);
        let fewer = three.toggled(node(1));
        assert_eq!(fewer.deciders(), fewer.voters, "one of two need not be in a majority of the previous three");
    }

    #[test]
    fn reset_list_is_valid_for_earlier_builds() {
        let list = VoterList::reset(node(1), 1_700_000_000_000);
        assert!(list.is_reset() && list.is_valid() && list.toggled(node(2)).is_valid());
        assert!(!VoterList::first(node(1)).is_reset() && !list.toggled(node(2)).is_reset());
    }
}
