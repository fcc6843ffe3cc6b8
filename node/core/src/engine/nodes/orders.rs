//! Operators' orders for nodes (cordon, drain, label, taint): writes them, and reacts when they change.
//!
//! A node's orders are one register that any node may write. Concurrent writes, such as those on both sides of a
//! partition, are merged. The next edit writes the merged value back.
//!
//! The live member with the lowest id deletes the orders of nodes that have left, and
//! [orphaned](homes::release_orphans) volume homes. That keeps the state from growing.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::limits::MAX_BATCH;
use dunlin_gossip::model::{Drain, NodeOrders, Taint, TaintEffect};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Coverage, Kind, RecordId, codec};

use crate::contract::{DesiredEvent, NodeRejection, OrderEdit, Outputs, Reply};
use crate::data::homes;
use crate::data::moves::orders::order_drain;
use crate::data::standby::old_data::forget_removed;
use crate::engine::Node;
use crate::snapshot::{Batch, snapshot};
use crate::view::merged_orders;

/// The most labels, and the most taints, that operators can give one node.
const MAX_EACH: usize = 64;
/// The longest label key, taint key or value.
const MAX_TEXT: usize = 253;
/// The delay before a departed node's orders are deleted. Nodes that have not learnt of the departure would write them
/// back.
const CLEANUP_DELAY: Duration = Duration::from_secs(10);

impl Node {
    /// Builds the batch that edits a node's orders, and the warnings for the requester. A drain also orders the moves
    /// of data.
    pub(crate) fn edit_orders(
        &self,
        node: NodeId,
        edit: &OrderEdit,
        wall: Wall,
    ) -> Result<(Batch, Vec<String>), Reply> {
        self.snapshot().require_member(node)?;
        // The view lacks writes that are not on disk yet, and this edit must supersede those too.
        let register = RecordId::node_orders(node);
        let held = self.gossip.state().upcoming(&register);
        let mut orders = merged_orders(&held).unwrap_or_default();
        let mut warnings = Vec::new();
        let mut batch = Batch::new();
        match edit {
            OrderEdit::Cordon => orders.cordoned = true,
            OrderEdit::Uncordon => orders.cordoned = false,
            OrderEdit::Drain { deadline } => {
                // A repeated drain restarts the deadline.
                orders.drain = Some(Drain { since: wall, deadline: *deadline });
                (batch, warnings) = order_drain(self.snapshot(), node, wall);
                warnings.extend(self.warn_if_last_node(node));
            }
            OrderEdit::Undrain => orders.drain = None,
            OrderEdit::Label { set, remove } => {
                label(&mut orders, set, remove)?;
                let stated = self.view.nodes().get(&node).and_then(|known| known.stated());
                let own = |label: &&String| stated.is_some_and(|header| header.labels.contains_key(*label));
                let shown = remove.iter().filter(own);
                warnings.extend(shown.map(|label| {
                    format!("the node's agent was started with the label {label}, so that value applies again")
                }));
            }
            OrderEdit::Taint { set, remove } => {
                taint(&mut orders, set, remove)?;
            }
        }
        // Orders that look empty may have fields from a newer version. Delete the register only if it was fully
        // decoded.
        let is_known = held.iter().all(|record| self.config.wire.coverage(record) == Coverage::Whole);
        let value = (orders != *NodeOrders::none() || !is_known).then(|| codec::encode(&orders));
        // A repeated drain also rewrites the orders of failed moves, whose fields no version checks.
        let edited = Batch::from([(register, value)]);
        self.snapshot().may_edit(&edited)?;
        batch.extend(edited);
        Ok((batch, warnings))
    }

    /// The warning for a drain of the last node that accepts replicas. The drain is allowed, but nothing will move.
    fn warn_if_last_node(&self, node: NodeId) -> Option<String> {
        let takes = |other: &NodeId| {
            let orders = self.view.orders_of(*other);
            *other != node && !orders.cordoned && orders.drain.is_none()
        };
        let others = self.gossip.members().filter(|(_, state)| *state == MemberState::Alive).map(|(other, _)| other);
        let is_last = !others.chain([self.me]).any(|other| takes(&other));
        is_last.then(|| {
            "no other node accepts replicas; they stay on this node until one does or the deadline passes".to_string()
        })
    }

    /// Handles a change of a node's orders.
    pub(crate) fn on_orders(&mut self, node: NodeId, now: Instant, out: &mut Outputs) {
        self.log.node(node, DesiredEvent::OrdersChanged { orders: self.view.orders_of(node).clone() });
        self.names.mark_node(node);
        self.mark_node(node, now, out);
        self.release_dependents(None);
        if node == self.me {
            self.scheduler.mark_own_slots(snapshot!(self));
        }
        self.scheduler.sweep(now);
        self.leases.schedule_check(now);
        self.schedule_order_cleanup(now);
    }

    /// Schedules the cleanup of stale orders and homes, after a change of the roster or of the live members.
    pub(crate) fn schedule_order_cleanup(&mut self, now: Instant) {
        self.cleanup_at = self.cleanup_at.or(Some(now + CLEANUP_DELAY));
    }

    /// Deletes the orders of departed nodes and the orphaned homes, if this node has the lowest id of all live members.
    pub(crate) fn drop_stale_orders(&mut self, now: Instant, wall: Wall) {
        if self.cleanup_at.is_none_or(|at| at > now) || self.failed || self.leaving.is_some() {
            return;
        }
        self.cleanup_at = None;
        if !self.is_lowest_live_member() {
            return;
        }
        let is_gone = |node: NodeId| self.gossip.roster().is_removed(node) || self.admission_of(node).is_none();
        let orders = self.gossip.state().of_kind(Kind::NODE_ORDERS).map(|(id, _)| id);
        let orders = orders.filter(|id| id.orders_node().is_some_and(is_gone)).map(|id| (id.clone(), None));
        let data = homes::release_orphans(self.snapshot()).into_iter().chain(forget_removed(&self.view, is_gone));
        let over: Batch = orders.chain(data).take(MAX_BATCH).collect();
        if !over.is_empty() {
            // The next cleanup handles a refused write, and whatever did not fit into this batch.
            let _refused = self.gossip.write_internal(now, wall, over, &mut self.gossip_out);
            self.schedule_order_cleanup(now);
        }
    }
}

fn is_valid_word(text: &str) -> bool {
    !text.is_empty()
        && text.len() <= MAX_TEXT
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.' | b'/'))
}

fn label(orders: &mut NodeOrders, set: &BTreeMap<String, String>, remove: &[String]) -> Result<(), NodeRejection> {
    // A merge after a partition can exceed the limit. Operators must still be able to remove labels one by one.
    let most = MAX_EACH.max(orders.labels.len());
    for (label, value) in set {
        if !is_valid_word(label) || value.len() > MAX_TEXT || value.chars().any(char::is_control) {
            return Err(NodeRejection::InvalidLabel { label: label.clone(), value: value.clone() });
        }
        if let Some(remedy) = crate::view::candidates::find_label_remedy(label, value) {
            return Err(NodeRejection::InvalidLabelValue { label: label.clone(), value: value.clone(), remedy });
        }
        orders.labels.insert(label.clone(), value.clone());
    }
    for label in remove {
        if orders.labels.remove(label).is_none() {
            return Err(NodeRejection::NoSuchLabel { label: label.clone() });
        }
    }
    if orders.labels.len() > most {
        return Err(NodeRejection::TooManyLabels { count: orders.labels.len(), limit: MAX_EACH });
    }
    Ok(())
}

fn taint(
    orders: &mut NodeOrders,
    set: &[Taint],
    remove: &[(String, Option<TaintEffect>)],
) -> Result<(), NodeRejection> {
    let most = MAX_EACH.max(orders.taints.len());
    for taint in set {
        if !is_valid_word(&taint.key) || !(taint.value.is_empty() || is_valid_word(&taint.value)) {
            return Err(NodeRejection::InvalidTaint { text: taint.to_string() });
        }
        orders.taints.retain(|known| (&known.key, known.effect) != (&taint.key, taint.effect));
        orders.taints.push(taint.clone());
    }
    for (key, effect) in remove {
        let before = orders.taints.len();
        orders.taints.retain(|taint| taint.key != *key || effect.is_some_and(|effect| effect != taint.effect));
        if orders.taints.len() == before {
            return Err(NodeRejection::NoSuchTaint { key: key.clone() });
        }
    }
    orders.taints.sort();
    if orders.taints.len() > most {
        return Err(NodeRejection::TooManyTaints { count: orders.taints.len(), limit: MAX_EACH });
    }
    Ok(())
}
