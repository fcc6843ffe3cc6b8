//! Logs what people have to know and no decision depends on: conflicts, skipped records, nodes that flap.

use alloc::string::String;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::Flaps;
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Class, Grasp, Kind, Record, RecordId};

use super::Node;
use crate::claims::holddown;
use crate::conflicts::{self, ConflictRow, FieldRow};
use crate::contract::{NodeEvent, Outputs};
use crate::text::register_text;

/// What it costs to look at one of the values of a contested register, of which each field is compared (a guess).
const LOOK: u64 = 10;

impl Node {
    /// Counts a flap in the header when other nodes have told this one that they had declared it down.
    pub(super) fn watch_flaps(&mut self, wall: Wall) {
        let told = self.gossip.flaps();
        if core::mem::replace(&mut self.flaps, told) < told {
            let before = self.config.header.flaps;
            self.config.header.flaps = holddown::once_more(before, wall);
            self.restate_header();
            self.tell_flaps(self.me, before, wall);
        }
    }

    /// Logs that a node is held down, if its flaps differ from `before`.
    pub(super) fn tell_flaps(&mut self, node: NodeId, before: Flaps, wall: Wall) {
        let flaps = holddown::flaps_of(&self.view, node);
        if let Some(hold) = holddown::current_hold(flaps, wall).filter(|_| flaps != before) {
            self.log.node(node, NodeEvent::Flapping { count: flaps.count, hold });
        }
    }

    /// Logs a record that this version cannot read.
    pub(super) fn unreadable(&mut self, id: &RecordId) {
        self.log.node(
            self.me,
            NodeEvent::RecordUnreadable { record: id.clone(), version: self.config.header.version.clone() },
        );
    }

    /// Logs a record that is skipped because this agent panicked over it.
    pub(super) fn left_out(&mut self, id: &RecordId) {
        self.log.node(
            self.me,
            NodeEvent::RecordPoisoned { record: register_text(id), version: self.config.header.version.clone() },
        );
    }

    /// Logs a service that runs without the fields that this version does not know.
    pub(super) fn tell_of_foreign_fields(&mut self, id: &RecordId) {
        if id.kind != Kind::SERVICE {
            return;
        }
        let Some(record) = self.gossip.state().value(id) else { return };
        if self.config.wire.grasp(record) != Grasp::Part {
            return;
        }
        let service = String::from_utf8_lossy(&id.key).into_owned();
        self.log.node(self.me, NodeEvent::UnknownFields { service, version: self.config.header.version.clone() });
    }

    /// Notes whether a register that people write has values that differ.
    pub(super) fn mark_contested(&mut self, changed: &RecordId) {
        let is_of_people = matches!(
            changed.kind,
            Kind::STACK | Kind::SERVICE | Kind::ROLLOUT | Kind::WAVE | Kind::STAGED | Kind::NODE_ORDERS | Kind::VOLUME
        );
        if changed.class == Class::ManyWriters && is_of_people {
            let siblings = self.gossip.state().siblings(changed);
            let first = siblings.first().and_then(Record::payload);
            self.log.contested(changed, siblings.iter().any(|record| record.payload() != first));
        }
    }

    /// Logs each register in which a write has lost, once.
    pub(super) fn tell_conflicts(&mut self, out: &mut Outputs) {
        if !self.log.has_contested() {
            return;
        }
        let contested = self.log.take_contested();
        // Nor is anything looked into here that made this agent panic.
        if self.view.left_out().next().is_some() {
            return;
        }
        for id in contested {
            out.cost += LOOK * self.gossip.state().siblings(&id).len() as u64;
            if let Some(row) = conflicts::about(self.snapshot(), &id).filter(has_loser) {
                self.log.conflict(id, &row.what);
            }
        }
    }
}

/// True if something that somebody asked for is not so. What both sides of a cut order of a node is in force together,
/// but for labels and taints of which another value stands, for a drain's deadline where a later drain stands, and for
/// orders that were taken back and stay.
fn has_loser(conflict: &ConflictRow) -> bool {
    let is_beaten = |field: &FieldRow| {
        let name = field.field.as_str();
        let is_value = name.starts_with("labels.") || name.starts_with("taints.") || name == "drain.deadline";
        is_value && field.here.is_some()
    };
    let mut versions = conflict.versions.iter();
    conflict.kind != "node" || versions.any(|version| version.removed || version.difference.iter().any(is_beaten))
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::string::ToString;
    use alloc::vec::Vec;

    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::{Actor, Generation};
    use dunlin_gossip::model::{Asker, NodeOrders};
    use dunlin_gossip::wire::{Context, codec};

    use super::*;
    use crate::query;
    use crate::test_node::{WALL, alone};

    /// What two others ordered of a node, who knew nothing of each other.
    fn conflict(about: u8) -> [Record; 2] {
        [2_u8, 3].map(|by| {
            let (author, hlc) = (Actor { node: NodeId([by; 16]), generation: Generation(1) }, Hlc::from_wall(WALL));
            let labels = BTreeMap::from([("rack".to_string(), by.to_string())]);
            let payload = codec::encode(&NodeOrders { labels, ..NodeOrders::default() });
            let stamp = Context { author, asker: Asker::default(), seen: Vec::from([(author, hlc.0)]), below: 0 };
            Record::write(RecordId::node_orders(NodeId([about; 16])), stamp.into(), hlc, Some(&payload))
        })
    }

    #[test]
    fn of_all_that_is_in_conflict_only_what_changed_is_looked_at_and_it_counts() {
        let mut node = alone((1..=5).flat_map(conflict).collect());
        assert_eq!(query::conflicts(&node).len(), 5);
        let mut out = Outputs::default();
        node.mark_contested(&RecordId::node_orders(NodeId([3; 16])));
        node.tell_conflicts(&mut out);
        node.log.flush(node.me, WALL, &mut out);
        assert_eq!((out.cost, out.list.len()), (2 * LOOK, 1));
    }
}
