//! Tells whether enough voters are left to grant leases, and to change their list.

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::VoterList;

use super::Leases;
use crate::contract::WaitReason;
use crate::snapshot::Snapshot;

fn count_up(cluster: Snapshot<'_>, nodes: &[NodeId]) -> usize {
    nodes.iter().filter(|node| **node == cluster.me || cluster.view.is_up(**node)).count()
}

/// Counts those of `nodes`, other than `without`, that are still on the roster and so may vote again.
pub(super) fn count_left(cluster: Snapshot<'_>, nodes: &[NodeId], without: Option<NodeId>) -> usize {
    let roster = cluster.gossip.roster();
    nodes.iter().filter(|node| Some(**node) != without && roster.admits(**node)).count()
}

impl Leases {
    /// True if enough voters are up to grant a lease, as far as this node knows.
    pub(crate) fn has_majority(&self, cluster: Snapshot<'_>) -> bool {
        count_up(cluster, &self.list.voters) >= VoterList::majority(self.list.voters.len())
    }

    /// True if enough deciders are up to change the list of voters.
    pub(super) fn can_change_voters(&self, cluster: Snapshot<'_>) -> bool {
        let deciders = self.list.deciders();
        count_up(cluster, deciders) >= VoterList::majority(deciders.len())
    }

    /// True if too few voters are left to ever change their list.
    fn are_voters_lost(&self, cluster: Snapshot<'_>) -> bool {
        let deciders = self.list.deciders();
        count_left(cluster, deciders, None) < VoterList::majority(deciders.len())
    }

    /// The reason why no node can get a lease, if too few voters are up.
    pub(crate) fn majority_wait_reason(&self, cluster: Snapshot<'_>) -> Option<WaitReason> {
        let present = count_up(cluster, &self.list.voters);
        let of = self.list.voters.len();
        match of {
            0 => Some(WaitReason::NoVoters),
            _ if self.has_majority(cluster) => None,
            _ if self.are_voters_lost(cluster) => Some(WaitReason::VotersRemoved { present, of }),
            _ => Some(WaitReason::NoMajority { present, of }),
        }
    }
}
