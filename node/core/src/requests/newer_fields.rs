//! Refuses edits of records that a newer version of dunlin wrote.
//!
//! An edit copies parts of the old value into the new one, and would silently drop the fields that this version does
//! not know. The refusal names a node that knows them. A deploy or a removal copies nothing and is not an edit, so it
//! works on every node, even after all were downgraded.

use alloc::string::{String, ToString};

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::wire::{Coverage, Record, RecordId};

use crate::contract::AgentRejection;
use crate::snapshot::{Batch, Snapshot};
use crate::text::register_text;

impl Snapshot<'_> {
    /// Refuses a batch that would drop unknown fields. Rewriting a record with identical bytes drops none.
    pub(crate) fn may_edit(self, batch: &Batch) -> Result<(), AgentRejection> {
        for (id, payload) in batch {
            let Some(payload) = payload else { continue };
            let held = self.gossip.state().upcoming(id);
            let is_kept = held.iter().any(|record| record.payload() == Some(payload));
            let foreign = held.iter().find(|record| self.config.wire.coverage(record) != Coverage::Whole);
            if let Some(record) = foreign.filter(|_| !is_kept && !planted(Bug::EditDropsFields)) {
                return Err(self.newer_fields(id, record));
            }
        }
        Ok(())
    }

    fn newer_fields(self, id: &RecordId, record: &Record) -> AgentRejection {
        let ordered = |node| alloc::format!("the orders record of node {}", self.name_and_version(node).0);
        AgentRejection::NewerFields {
            record: id.orders_node().map_or_else(|| register_text(id), ordered),
            version: self.config.header.version.clone(),
            newer: self.newer(record).map(|node| self.name_and_version(node)),
        }
    }

    /// A live node with a newer wire version than this one, preferably the record's author.
    fn newer(self, record: &Record) -> Option<NodeId> {
        let author = record.author().map(|author| author.node);
        let is_there = |node: &NodeId| self.gossip.member_state(*node) == Some(MemberState::Alive);
        let speaks_more = |node: &NodeId| self.gossip.declared_by(*node) > self.config.wire;
        let all = self.gossip.members().map(|(node, _)| node);
        author.into_iter().chain(all).filter(is_there).find(speaks_more)
    }

    fn name_and_version(self, node: NodeId) -> (String, String) {
        let header = self.view.nodes().get(&node).and_then(|known| known.header.as_ref());
        header.map_or_else(
            || (node.to_string(), "of a later version".to_string()),
            |header| (header.name.to_string(), header.version.clone()),
        )
    }
}
