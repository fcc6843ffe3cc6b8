//! Logs events that operators need and no decision depends on: conflicts, skipped records, flapping nodes.

use alloc::string::String;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::Flaps;
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Coverage, Kind, Record, RecordId};

use super::Node;
use crate::claims::holddown;
use crate::conflicts::{self, ConflictRow, FieldRow};
use crate::contract::{NodeEvent, Outputs};
use crate::text::register_text;

/// The cost of comparing one value of a contested register field by field (a guess).
const COMPARE_COST: u64 = 10;

impl Node {
    /// Counts a flap in the header when other nodes report that they had declared this one down.
    pub(super) fn record_flaps(&mut self, wall: Wall) {
        let reported = self.gossip.flaps();
        if core::mem::replace(&mut self.flaps, reported) < reported {
            let before = self.config.header.flaps;
            self.config.header.flaps = holddown::add_flap(before, wall);
            self.republish_header();
            self.log_flaps(self.me, before, wall);
        }
    }

    /// Logs that a node is held down, if its flaps differ from `before`.
    pub(super) fn log_flaps(&mut self, node: NodeId, before: Flaps, wall: Wall) {
        let flaps = holddown::flaps_of(&self.view, node);
        if let Some(hold) = holddown::current_hold(flaps, wall).filter(|_| flaps != before) {
            self.log.node(node, NodeEvent::Flapping { count: flaps.count, hold });
        }
    }

    /// Logs a record that this version cannot read.
    pub(super) fn log_unreadable(&mut self, id: &RecordId) {
        self.log.node(
            self.me,
            NodeEvent::RecordUnreadable { record: id.clone(), version: self.config.header.version.clone() },
        );
    }

    /// Logs a record that is skipped because it made this agent panic.
    pub(super) fn log_poisoned(&mut self, id: &RecordId) {
        self.log.node(
            self.me,
            NodeEvent::RecordPoisoned { record: register_text(id), version: self.config.header.version.clone() },
        );
    }

    /// Logs a service that runs without the fields that this version does not know.
    pub(super) fn log_unknown_fields(&mut self, id: &RecordId) {
        if id.kind != Kind::SERVICE {
            return;
        }
        let Some(record) = self.gossip.state().value(id) else { return };
        if self.config.wire.coverage(record) != Coverage::Part {
            return;
        }
        let service = String::from_utf8_lossy(&id.key).into_owned();
        self.log.node(self.me, NodeEvent::UnknownFields { service, version: self.config.header.version.clone() });
    }

    /// Records whether a register that operators write holds different values.
    pub(super) fn mark_contested(&mut self, changed: &RecordId) {
        if conflicts::Subject::of(changed).is_some_and(conflicts::Subject::is_logged) {
            let siblings = self.gossip.state().siblings(changed);
            let first = siblings.first().and_then(Record::payload);
            self.log.contested(changed, siblings.iter().any(|record| record.payload() != first));
        }
    }

    /// Logs each register in which a concurrent write has lost, once per conflict.
    pub(super) fn log_conflicts(&mut self, out: &mut Outputs) {
        if !self.log.has_contested() {
            return;
        }
        let contested = self.log.take_contested();
        // Comparing values could decode a record that made this agent panic.
        if self.view.left_out().next().is_some() {
            return;
        }
        for id in contested {
            out.cost += COMPARE_COST * self.gossip.state().siblings(&id).len() as u64;
            let is_merged = conflicts::Subject::of(&id) == Some(conflicts::Subject::NodeOrders);
            if let Some(row) = conflicts::of_register(self.snapshot(), &id).filter(|row| !is_merged || has_loser(row)) {
                self.log.conflict(id, &row.what);
            }
        }
    }
}

/// True if a conflict of a node's orders kept a requested change from taking effect.
///
/// Concurrent orders for a node are merged. An order loses in three cases only: another value of the same label or
/// taint wins, a later drain replaces its deadline, or it tried to remove orders that remain in force.
fn has_loser(conflict: &ConflictRow) -> bool {
    let is_beaten = |field: &FieldRow| {
        let name = field.field.as_str();
        let is_value = name.starts_with("labels.") || name.starts_with("taints.") || name == "drain.deadline";
        is_value && field.here.is_some()
    };
    conflict.versions.iter().any(|version| version.removed || version.difference.iter().any(is_beaten))
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::string::ToString;
    use alloc::vec::Vec;

    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::{Actor, Generation};
    use dunlin_gossip::model::{NodeOrders, Requester};
    use dunlin_gossip::wire::{Context, codec};

    use super::*;
    use crate::query;
    use crate::test_node::{WALL, single_node};

    /// Two concurrent, conflicting orders for one node, written by two other nodes.
    fn conflict(about: u8) -> [Record; 2] {
        [2_u8, 3].map(|by| {
            let author = Actor { node: NodeId([by; 16]), generation: Generation(1) };
            let hlc = Hlc::from_wall(WALL);
            let labels = BTreeMap::from([("rack".to_string(), by.to_string())]);
            let payload = codec::encode(&NodeOrders { labels, ..NodeOrders::default() });
            let stamp = Context { author, asker: Requester::default(), seen: Vec::from([(author, hlc.0)]), below: 0 };
            Record::write(RecordId::node_orders(NodeId([about; 16])), stamp.into(), hlc, Some(&payload))
        })
    }

    #[test]
    fn only_changed_conflict_is_compared_and_charged() {
        let mut node = single_node((1..=5).flat_map(conflict).collect());
        assert_eq!(query::conflicts(&node).len(), 5);
        let mut out = Outputs::default();
        node.mark_contested(&RecordId::node_orders(NodeId([3; 16])));
        node.log_conflicts(&mut out);
        node.log.flush(node.me, WALL, &mut out);
        assert_eq!((out.cost, out.list.len()), (2 * COMPARE_COST, 1));
    }
}
