//! What operators order of nodes: from a request to the register, and from a changed register to what this node does about it.
//!
//! A node's orders are one register that any node may write. What was written at the same moment, or on both sides of a
//! cut, holds together; who orders more writes all of it again.
//!
//! An order of a node that is gone means nothing, nor do some [homes](Node::old_homes) of volumes; the first of the
//! members that are alive takes both away, so that state does not grow with what once was.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::limits::MAX_BATCH;
use dunlin_gossip::model::{Drain, NodeOrders, ReplicaKey, RosterEntry, Slot, Taint, TaintEffect};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Class, Grasp, Kind, RecordId, codec};

use crate::contract::{DesiredEvent, NodeProblem, OrderEdit, Outputs, Reply};
use crate::engine::Node;
use crate::snapshot::{Batch, Snapshot};
use crate::storage::homes;
use crate::view::merged_orders;

/// Labels and taints that operators can give one node, each.
const MAX_EACH: usize = 64;
/// Length of a label, a taint's key or a value.
const MAX_TEXT: usize = 253;
/// After a node went, its orders are taken away by then: others who know less would write them back.
const PAUSE: Duration = Duration::from_secs(10);

impl Node {
    /// The batch that changes a node's orders, and what its author should know.
    pub(crate) fn ordering(&self, node: NodeId, edit: &OrderEdit, wall: Wall) -> Result<(Batch, Vec<String>), Reply> {
        self.snapshot().belonging(node)?;
        // The view does not show yet what is on its way to disk, and this order supersedes that as well.
        let register = RecordId::node_orders(node);
        let held = self.gossip.state().upcoming(&register);
        let mut orders = merged_orders(&held).unwrap_or_default();
        let mut warnings = Vec::new();
        match edit {
            OrderEdit::Cordon => orders.cordoned = true,
            OrderEdit::Uncordon => orders.cordoned = false,
            OrderEdit::Drain { deadline } => {
                // Drained again with another deadline, the time counts from now.
                orders.drain = Some(Drain { since: wall, deadline: *deadline });
                warnings.extend(self.nowhere_else(node));
            }
            OrderEdit::Undrain => orders.drain = None,
            OrderEdit::Label { set, remove } => {
                label(&mut orders, set, remove)?;
                let stated = self.view.nodes().get(&node).and_then(|known| known.stated());
                let own = |label: &&String| stated.is_some_and(|header| header.labels.contains_key(*label));
                let shown = remove.iter().filter(own);
                warnings.extend(shown.map(|label| {
                    format!("the agent of this node was started with the label {label}, which shows again")
                }));
            }
            OrderEdit::Taint { set, remove } => {
                taint(&mut orders, set, remove)?;
            }
        }
        // No order that is known here may still be one that is not: only what is known whole may be taken away as empty.
        let is_known = held.iter().all(|record| self.config.wire.grasp(record) == Grasp::Whole);
        let value = (orders != *NodeOrders::none() || !is_known).then(|| codec::encode(&orders));
        Ok((Vec::from([(register, value)]), warnings))
    }

    /// A drain of the last node that takes work is no mistake, but nothing will move.
    fn nowhere_else(&self, node: NodeId) -> Option<String> {
        let takes = |other: &NodeId| {
            let orders = self.view.orders_of(*other);
            *other != node && !orders.cordoned && orders.drain.is_none()
        };
        let others = self.gossip.members().filter(|(_, state)| *state == MemberState::Alive).map(|(other, _)| other);
        let is_last = !others.chain([self.me]).any(|other| takes(&other));
        is_last.then(|| "no other node takes work: what runs there stays until one does, or the deadline".to_string())
    }

    /// Something else is ordered of a node.
    pub(crate) fn on_orders(&mut self, node: NodeId, now: Instant, out: &mut Outputs) {
        self.log.node(node, DesiredEvent::OrdersChanged { orders: self.view.orders_of(node).clone() });
        self.names.node(node);
        self.mark_node(node, now, out);
        self.release_followers(None);
        if node == self.me {
            let global = self.view.services().iter().filter(|(_, force)| force.service.mode.is_global());
            let own = global.map(|(service, _)| ReplicaKey { service: service.clone(), slot: Slot::Node(self.me) });
            own.for_each(|replica| self.scheduler.mark(replica));
            self.scheduler.mark_all_own(&self.owned);
        }
        self.scheduler.sweep(now);
        self.majority.look(now);
        self.look_at_orders(now);
    }

    /// Who belongs, or who is alive, changed: orders of nodes that are gone have to go.
    pub(crate) fn look_at_orders(&mut self, now: Instant) {
        self.orders_at = self.orders_at.or(Some(now + PAUSE));
    }

    /// Takes away the orders of nodes that are gone, and what says wrongly where data is, if that is ours to do.
    pub(crate) fn drop_old_orders(&mut self, now: Instant, wall: Wall) {
        if self.orders_at.is_none_or(|at| at > now) || self.failed || self.leaving.is_some() {
            return;
        }
        self.orders_at = None;
        if !self.is_first_alive() {
            return;
        }
        let is_gone = |node: NodeId| self.gossip.roster().is_removed(node) || self.admission_of(node).is_none();
        let orders = self.gossip.state().of_kind(Class::ManyWriters, Kind::NODE_ORDERS).map(|(id, _)| id);
        let orders = orders.filter(|id| id.ordered_node().is_some_and(is_gone)).map(|id| (id.clone(), None));
        let over: Batch = orders.chain(homes::release_orphans(self.snapshot())).take(MAX_BATCH).collect();
        if !over.is_empty() {
            // What was refused, or too much for one batch, has its turn at the next look.
            let _refused = self.gossip.tell(now, wall, over, &mut self.gouts);
            self.look_at_orders(now);
        }
    }
}

fn fits(text: &str) -> bool {
    !text.is_empty()
        && text.len() <= MAX_TEXT
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.' | b'/'))
}

fn label(orders: &mut NodeOrders, set: &BTreeMap<String, String>, remove: &[String]) -> Result<(), NodeProblem> {
    // Those of both sides of a cut may be more. They can be taken back one by one.
    let most = MAX_EACH.max(orders.labels.len());
    for (label, value) in set {
        if !fits(label) || value.len() > MAX_TEXT || value.chars().any(char::is_control) {
            return Err(NodeProblem::InvalidLabel { label: label.clone(), value: value.clone() });
        }
        if let Some(remedy) = dunlin_names::unreadable_label(label, value) {
            return Err(NodeProblem::InvalidLabelValue { label: label.clone(), value: value.clone(), remedy });
        }
        orders.labels.insert(label.clone(), value.clone());
    }
    for label in remove {
        if orders.labels.remove(label).is_none() {
            return Err(NodeProblem::NoSuchLabel { label: label.clone() });
        }
    }
    if orders.labels.len() > most {
        return Err(NodeProblem::TooManyLabels { count: orders.labels.len(), limit: MAX_EACH });
    }
    Ok(())
}

fn taint(orders: &mut NodeOrders, set: &[Taint], remove: &[(String, Option<TaintEffect>)]) -> Result<(), NodeProblem> {
    let most = MAX_EACH.max(orders.taints.len());
    for taint in set {
        if !fits(&taint.key) || !(taint.value.is_empty() || fits(&taint.value)) {
            return Err(NodeProblem::InvalidTaint { text: taint.to_string() });
        }
        orders.taints.retain(|known| (&known.key, known.effect) != (&taint.key, taint.effect));
        orders.taints.push(taint.clone());
    }
    for (key, effect) in remove {
        let before = orders.taints.len();
        orders.taints.retain(|taint| taint.key != *key || effect.is_some_and(|effect| effect != taint.effect));
        if orders.taints.len() == before {
            return Err(NodeProblem::NoSuchTaint { key: key.clone() });
        }
    }
    orders.taints.sort();
    if orders.taints.len() > most {
        return Err(NodeProblem::TooManyTaints { count: orders.taints.len(), limit: MAX_EACH });
    }
    Ok(())
}

impl Snapshot<'_> {
    /// The admission of a node that belongs.
    pub(crate) fn belonging(self, node: NodeId) -> Result<RosterEntry, Reply> {
        let admission = self.admission_of(node).filter(|_| !self.gossip.roster().is_removed(node));
        admission.ok_or_else(|| NodeProblem::NotAMember { node }.into())
    }
}
