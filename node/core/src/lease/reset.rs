//! Resets the list of voters at an operator's request, when too few voters are left to ever change it.
//!
//! This cannot be automatic. Removed voters may keep running without knowing of their removal, and could form a second
//! majority. Only an operator knows that they are off.
//!
//! The version of the new list is higher than any that the lost voters can have reached, so it wins everywhere. A node
//! that knows it ignores their promises and lists. Their grants expire before the new voters grant anything.

use alloc::string::String;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::VoterList;
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{RecordId, codec};

use super::Leases;
use super::majority::count_left;
use crate::contract::{NodeRejection, Reply};
use crate::snapshot::{Batch, Snapshot};
use crate::text::{listed, node_name};

impl Leases {
    /// The batch that makes this node the only voter, as in a new cluster. Other voters are then added automatically.
    pub(crate) fn plan_reset(&self, cluster: Snapshot<'_>, lost_are_off: bool, wall: Wall) -> Result<Batch, Reply> {
        let list = &self.list;
        if let Some(first) = cluster.gossip.roster().founder().filter(|_| list.version == 0) {
            return Err(NodeRejection::FounderNotLost { founder: node_name(cluster.view, first) }.into());
        }
        let left = count_left(cluster, &list.voters, None);
        let of = list.voters.len();
        if left >= VoterList::majority(of) {
            return Err(NodeRejection::MajorityNotLost { left, of }.into());
        }
        if !lost_are_off {
            return Err(NodeRejection::LostMayRun { nodes: self.name_unreachable(cluster) }.into());
        }
        let clock = cluster.gossip.state().clock().max(Hlc::from_wall(wall));
        let next = VoterList::reset(self.me, clock.wall().0.max(list.version.saturating_add(1)));
        Ok(Batch::from([(RecordId::voters(), Some(codec::encode(&next)))]))
    }

    /// Names the removed voters, and the members that do not answer.
    fn name_unreachable(&self, cluster: Snapshot<'_>) -> String {
        let roster = cluster.gossip.roster();
        let removed = self.list.voters.iter().copied().filter(|node| !roster.admits(*node));
        let is_silent = |state| matches!(state, MemberState::Suspect | MemberState::Down);
        let silent = cluster.gossip.members().filter(|(_, state)| is_silent(*state)).map(|(node, _)| node);
        listed(removed.chain(silent).map(|node| node_name(cluster.view, node)).collect())
    }
}
