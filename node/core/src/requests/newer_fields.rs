//! Who may edit what a newer version wrote.
//!
//! An edit takes parts of an old value over into a new one, and would silently drop the fields that this version does not
//! know. So it is refused, and the answer names a node that knows them. What replaces a value whole (a deploy) or ends it (a
//! removal) takes nothing over and is no edit: it works at every node, also after a downgrade of all of them.

use alloc::string::{String, ToString};

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::wire::{Grasp, Record, RecordId};

use crate::contract::{AgentProblem, Reply};
use crate::snapshot::{Batch, Snapshot};
use crate::text::register_text;

impl Snapshot<'_> {
    /// Refuses a batch that would drop fields of what is held. What is written again exactly as its author wrote it drops none.
    pub(crate) fn may_edit(self, batch: &Batch) -> Result<(), Reply> {
        for (id, payload) in batch {
            let Some(payload) = payload else { continue };
            let held = self.gossip.state().upcoming(id);
            let is_kept = held.iter().any(|record| record.payload() == Some(payload));
            let foreign = held.iter().find(|record| self.config.wire.grasp(record) != Grasp::Whole);
            if let Some(record) = foreign.filter(|_| !is_kept && !planted(Bug::EditDropsFields)) {
                return Err(self.newer_fields(id, record).into());
            }
        }
        Ok(())
    }

    fn newer_fields(self, id: &RecordId, record: &Record) -> AgentProblem {
        let ordered = |node| alloc::format!("what is ordered of node {}", self.called(node).0);
        AgentProblem::NewerFields {
            record: id.ordered_node().map_or_else(|| register_text(id), ordered),
            version: self.config.header.version.clone(),
            newer: self.newer(record).map(|node| self.called(node)),
        }
    }

    /// A node that is there and speaks more than this one: the author, if it still does, or the first.
    fn newer(self, record: &Record) -> Option<NodeId> {
        let author = record.author().map(|author| author.node);
        let is_there = |node: &NodeId| self.gossip.member_state(*node) == Some(MemberState::Alive);
        let speaks_more = |node: &NodeId| self.gossip.declared_by(*node) > self.config.wire;
        let all = self.gossip.members().map(|(node, _)| node);
        author.into_iter().chain(all).filter(is_there).find(speaks_more)
    }

    fn called(self, node: NodeId) -> (String, String) {
        let header = self.view.nodes().get(&node).and_then(|known| known.header.as_ref());
        header.map_or_else(
            || (node.to_string(), "of a later version".to_string()),
            |header| (header.name.to_string(), header.version.clone()),
        )
    }
}
