//! New voters by the word of people, where too few of the old ones are left to ever change their list.
//!
//! No rule could do this by itself. A removed voter may run on where nobody tells it of its removal, and others with
//! it: who left it out of the count would make a majority here beside the one there. Only people know that it is off.
//!
//! The new list's version is above all to which the lost ones may have come, so that it wins everywhere. Whatever they
//! promised, accepted or chose is about lists under which nobody asks any more who has heard of the new one. What they
//! granted is over before the new voters grant anything.

use alloc::string::String;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::VoterList;
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{RecordId, codec};

use crate::contract::{AgentProblem, NodeProblem, Reply};
use crate::engine::Node;
use crate::snapshot::Batch;
use crate::text::{listed, node_name};

impl Node {
    /// How many of these nodes belong to the cluster, so that they may vote again one day.
    pub(super) fn count_left(&self, nodes: &[NodeId], without: Option<NodeId>) -> usize {
        let roster = self.gossip.roster();
        nodes.iter().filter(|node| Some(**node) != without && roster.admits(**node)).count()
    }

    /// True if too few voters are left to ever change their list.
    pub(super) fn are_voters_lost(&self) -> bool {
        let deciders = self.voters().deciders();
        self.count_left(deciders, None) < VoterList::majority(deciders.len())
    }

    /// The list with which voters begin anew: this node alone, as in a new cluster. Others follow by themselves.
    pub(crate) fn new_voters(&self, lost_are_off: bool, wall: Wall) -> Result<Batch, Reply> {
        if !self.has_come_up() {
            return Err(AgentProblem::Starting.into());
        }
        let list = self.voters();
        if let Some(first) = self.gossip.roster().founder().filter(|_| list.version == 0) {
            return Err(NodeProblem::FounderNotLost { founder: node_name(&self.view, first) }.into());
        }
        let (left, of) = (self.count_left(&list.voters, None), list.voters.len());
        if left >= VoterList::majority(of) {
            return Err(NodeProblem::MajorityNotLost { left, of }.into());
        }
        if !lost_are_off {
            return Err(NodeProblem::LostMayRun { nodes: self.unheard() }.into());
        }
        let clock = self.gossip.state().clock().max(Hlc::from_wall(wall));
        let next = VoterList::anew(self.me, clock.wall().0.max(list.version.saturating_add(1)));
        Ok(Batch::from([(RecordId::voters(), Some(codec::encode(&next)))]))
    }

    /// The voters that were removed, and all who belong and do not answer.
    fn unheard(&self) -> String {
        let roster = self.gossip.roster();
        let removed = self.voters().voters.iter().copied().filter(|node| !roster.admits(*node));
        let is_silent = |state| matches!(state, MemberState::Suspect | MemberState::Down);
        let silent = self.gossip.members().filter(|(_, state)| is_silent(*state)).map(|(node, _)| node);
        listed(removed.chain(silent).map(|node| node_name(&self.view, node)).collect())
    }
}
