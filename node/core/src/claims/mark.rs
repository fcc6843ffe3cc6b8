//! What has to be looked at again once something is known, or known otherwise: of a node, and of everything at a boot.
//! And what people have to look at: writes that lost against others of the same moment.
//!
//! Never: a decision. What is marked here is judged by `takeover`, in its turn and in bounded slices.

use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::time::Instant;
use dunlin_gossip::wire::{Class, Kind, Record, RecordId};

use crate::contract::Outputs;
use crate::engine::Node;
use crate::query::{ConflictRow, FieldRow};

/// What it costs to look at one of the values of a contested register, of which each field is compared (a guess).
const LOOK: u64 = 10;

impl Node {
    /// Looks again at everything that a node claims.
    pub(crate) fn mark_node(&mut self, node: NodeId, now: Instant, out: &mut Outputs) {
        let Some(known) = self.view.nodes().get(&node).filter(|known| !known.allocations.is_empty()) else { return };
        out.cost += known.allocations.len() as u64;
        let mut services = Vec::with_capacity(known.allocations.len());
        for alloc in known.allocations.values() {
            let replica = self.view.shared(&alloc.replica);
            if alloc.ready && !planted(Bug::MemberChangeUntold) {
                self.names.place(&replica, node);
            }
            services.push(replica.service.clone());
            self.schedule.mark(replica);
        }
        services.sort_unstable();
        services.dedup();
        // What runs there counts for the turns of a rollout, and of a drain, only while its claims stand.
        self.mark_turns_of(|service| services.binary_search(service).is_ok());
        services.iter().for_each(|service| self.mark_leaving(service, now));
    }

    /// What runs here and nobody wants is kept while part of its stack's deploy is missing. The record that makes it whole may
    /// change nothing else, so each that could looks again.
    pub(crate) fn mark_unwanted(&mut self, changed: &RecordId) {
        if !matches!(changed.kind, Kind::STACK | Kind::SERVICE | Kind::ROLLOUT) {
            return;
        }
        let Self { owned, view, schedule, .. } = self;
        let own = owned.map.values().map(|own| &own.record.replica);
        let unwanted = own.filter(|replica| view.wanted(replica).is_none());
        unwanted.for_each(|replica| schedule.mark(replica.clone()));
    }

    /// Notes whether a register of which people should know holds values that differ.
    pub(crate) fn mark_contested(&mut self, changed: &RecordId) {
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

    /// Tells of each register in which a write lost, once, also where all that it holds came at once.
    pub(crate) fn tell_conflicts(&mut self, out: &mut Outputs) {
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
            if let Some(row) = self.conflict_about(&id).filter(has_loser) {
                self.log.conflict(id, &row.what);
            }
        }
    }

    /// Everything that the disk told: names, and replicas that need an owner.
    pub(crate) fn look_at_all(&mut self) {
        self.view.untaken().into_iter().for_each(|replica| self.schedule.mark(replica));
        self.view.services().keys().for_each(|service| self.names.service(service));
        for (node, known) in self.view.nodes() {
            if known.header.is_some() {
                self.names.node(*node);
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
