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
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::VoterList;
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{RecordId, codec};

use crate::contract::{AgentRejection, NodeRejection, Reply};
use crate::engine::Node;
use crate::snapshot::Batch;
use crate::text::{listed, node_name};

impl Node {
    /// Counts those of `nodes`, other than `without`, that are still on the roster and so may vote again.
    pub(super) fn count_left(&self, nodes: &[NodeId], without: Option<NodeId>) -> usize {
        let roster = self.gossip.roster();
        nodes.iter().filter(|node| Some(**node) != without && roster.admits(**node)).count()
    }

    /// True if too few voters are left to ever change their list.
    pub(super) fn are_voters_lost(&self) -> bool {
        let deciders = self.voters().deciders();
        self.count_left(deciders, None) < VoterList::majority(deciders.len())
    }

    /// The batch that makes this node the only voter, as in a new cluster. Other voters are then added automatically.
    pub(crate) fn new_voters(&self, lost_are_off: bool, wall: Wall) -> Result<Batch, Reply> {
        if !self.has_come_up() {
            return Err(AgentRejection::Starting.into());
        }
        let list = self.voters();
        if let Some(first) = self.gossip.roster().founder().filter(|_| list.version == 0) {
            return Err(NodeRejection::FounderNotLost { founder: node_name(&self.view, first) }.into());
        }
        let left = self.count_left(&list.voters, None);
        let of = list.voters.len();
        if left >= VoterList::majority(of) {
            return Err(NodeRejection::MajorityNotLost { left, of }.into());
        }
        if !lost_are_off {
            return Err(NodeRejection::LostMayRun { nodes: self.name_unreachable() }.into());
        }
        let clock = self.gossip.state().clock().max(Hlc::from_wall(wall));
        let next = VoterList::reset(self.me, clock.wall().0.max(list.version.saturating_add(1)));
        Ok(Batch::from([(RecordId::voters(), Some(codec::encode(&next)))]))
    }

    /// Names the removed voters, and the members that do not answer.
    fn name_unreachable(&self) -> String {
        let roster = self.gossip.roster();
        let removed = self.voters().voters.iter().copied().filter(|node| !roster.admits(*node));
        let is_silent = |state| matches!(state, MemberState::Suspect | MemberState::Down);
        let silent = self.gossip.members().filter(|(_, state)| is_silent(*state)).map(|(node, _)| node);
        listed(removed.chain(silent).map(|node| node_name(&self.view, node)).collect())
    }
}
