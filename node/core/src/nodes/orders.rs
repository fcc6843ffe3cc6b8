//! Checks that the node which an operator names is a member.

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::RosterEntry;

use crate::contract::{NodeRejection, Reply};
use crate::snapshot::Snapshot;

impl Snapshot<'_> {
    /// The roster entry of a current member, or else an error reply.
    pub(crate) fn require_member(self, node: NodeId) -> Result<RosterEntry, Reply> {
        let admission = self.admission_of(node).filter(|_| !self.gossip.roster().is_removed(node));
        admission.ok_or_else(|| NodeRejection::NotAMember { node }.into())
    }
}
