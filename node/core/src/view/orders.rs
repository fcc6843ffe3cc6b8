//! Tracks operators' orders for nodes: cordons, drains, taints, and labels that override the agent's own.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, NodeHeader, NodeOrders, ReplicaKey, RevisionId, ServiceKey, Slot};
use dunlin_gossip::paged::PagedMap;
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{Record, RecordId};

use super::apply::Change;
use super::headers::zone_of;
use super::{View, rank};

/// Merges the concurrent records of a node's orders, given in canonical order. None if one is unreadable.
///
/// The authors did not see each other's writes, so no record cancels an order in another record.
pub(crate) fn merged_orders(siblings: &[Record]) -> Option<NodeOrders> {
    let live = siblings.iter().filter(|record| record.payload().is_some());
    let all: Option<Vec<NodeOrders>> = live.map(Record::read_as).collect();
    Some(all?.into_iter().fold(NodeOrders::default(), merge))
}

/// Combines two sets of orders. If both set the same label or taint, the later value wins.
fn merge(earlier: NodeOrders, later: NodeOrders) -> NodeOrders {
    let NodeOrders { cordoned, drain, mut labels, mut taints } = earlier;
    labels.extend(later.labels);
    taints.retain(|taint| !later.taints.iter().any(|other| (&other.key, other.effect) == (&taint.key, taint.effect)));
    taints.extend(later.taints);
    taints.sort();
    // The newest drain wins, not the newest record, which may only have copied an older drain.
    let drain = drain.into_iter().chain(later.drain).max_by_key(|drain| (drain.since, drain.deadline));
    NodeOrders { cordoned: cordoned || later.cordoned, drain, labels, taints }
}

/// A header with the labels that operators gave its node.
fn with_labels(stated: &Arc<NodeHeader>, orders: &NodeOrders) -> Arc<NodeHeader> {
    if orders.labels.iter().all(|(label, value)| stated.labels.get(label) == Some(value)) {
        return Arc::clone(stated);
    }
    let mut header = (**stated).clone();
    let mut labels = BTreeMap::from(header.labels);
    labels.extend(orders.labels.iter().map(|(label, value)| (label.clone(), value.clone())));
    header.labels = labels.into();
    Arc::new(header)
}

impl View {
    /// The orders for a node.
    #[must_use]
    pub fn orders_of(&self, node: NodeId) -> &NodeOrders {
        if let Some(orders) = self.orders.get(&node) { orders } else { NodeOrders::none() }
    }

    /// True if a node is drained, so its replicas must move elsewhere.
    #[must_use]
    pub fn is_drained(&self, node: NodeId) -> bool {
        self.drained.contains(&node)
    }

    /// The nodes that are drained.
    #[must_use]
    pub const fn drained(&self) -> &BTreeSet<NodeId> {
        &self.drained
    }

    /// True if an allocation must make way for a successor: its node is drained, or its host has a lasting fault.
    #[must_use]
    pub fn is_leaving(&self, node: NodeId, alloc: &Allocation) -> bool {
        alloc.must_move || self.is_drained(node)
    }

    /// The nodes that may have leaving allocations.
    pub(crate) fn vacating(&self) -> impl Iterator<Item = &NodeId> {
        self.drained.union(&self.faulted)
    }

    /// Sets or removes a node's orders. Returns true if they changed.
    pub(crate) fn set_orders(&mut self, node: NodeId, orders: Option<NodeOrders>) -> bool {
        let orders = orders.filter(|orders| orders != NodeOrders::none());
        if self.orders.get(&node).map(|known| &**known) == orders.as_ref() {
            return false;
        }
        self.addressing.note_candidate();
        if orders.as_ref().is_some_and(|orders| orders.drain.is_some()) {
            self.drained.insert(node);
        } else {
            self.drained.remove(&node);
        }
        match orders {
            Some(orders) => {
                self.orders.insert(node, Arc::new(orders));
            }
            None => {
                self.orders.remove(&node);
            }
        }
        let stated = self.nodes.get(&node).and_then(|known| known.stated.clone());
        if stated.is_some() {
            self.store_header(node, stated);
        }
        true
    }

    /// Sets or removes a node's published header. Returns true if it changed.
    pub(crate) fn set_header(&mut self, node: NodeId, stated: Option<Arc<NodeHeader>>) -> bool {
        if self.nodes.get(&node).is_some_and(|known| known.stated == stated) {
            return false;
        }
        let before = self.nodes.get(&node).and_then(|known| known.stated());
        self.addressing.note_header(node, before, stated.as_deref());
        if stated.as_ref().is_some_and(|header| !header.faults.is_empty()) {
            self.faulted.insert(node);
        } else {
            self.faulted.remove(&node);
        }
        if stated.as_ref().is_some_and(|header| !header.stopped.is_empty()) {
            self.with_stopped.insert(node);
        } else {
            self.with_stopped.remove(&node);
        }
        self.store_header(node, stated);
        true
    }

    fn store_header(&mut self, node: NodeId, stated: Option<Arc<NodeHeader>>) {
        let header = stated.as_ref().map(|stated| with_labels(stated, self.orders_of(node)));
        self.update_sites(node, header.as_deref());
        self.zoned_nodes -= usize::from(zone_of(self, node).is_some());
        let known = self.known_mut(node);
        known.has_header = header.is_some();
        let view = Arc::make_mut(&mut known.view);
        view.stated = stated;
        view.weight = header.as_ref().map_or(1, |h| rank::weight(&h.allocatable));
        view.header = header;
        view.discard_totals();
        self.zoned_nodes += usize::from(zone_of(self, node).is_some());
    }

    pub(super) fn apply_orders(&mut self, state: &State, id: &RecordId) -> Change {
        let Some(node) = id.orders_node() else { return Change::Unreadable };
        let Some(orders) = merged_orders(state.siblings(id)) else { return Change::Unreadable };
        if self.set_orders(node, Some(orders)) { Change::Orders(node) } else { Change::Nothing }
    }

    /// The leaving allocations that are live, on nodes that are up.
    fn leaving_claims(&self) -> impl Iterator<Item = (NodeId, &Allocation)> {
        let of_node = |node: &NodeId| {
            let node = *node;
            let known = self.nodes.get(&node).filter(|known| self.is_up_state(known.state));
            known.into_iter().flat_map(move |known| known.allocations.values().map(move |alloc| (node, &**alloc)))
        };
        self.vacating().flat_map(of_node).filter(|(node, alloc)| alloc.phase.is_live() && self.is_leaving(*node, alloc))
    }

    /// The slots of a service that have a leaving claim.
    pub(crate) fn leaving_slots(&self, service: &ServiceKey) -> BTreeSet<Slot> {
        let of_nodes = self.vacating().filter_map(|node| self.nodes.get(node));
        let vacating: usize = of_nodes.map(|known| known.allocations.len()).sum();
        // Scan the smaller set: the allocations of the vacating nodes, or those of the service.
        if vacating < self.replicas.get(service).map_or(0, PagedMap::len) {
            let of_service = self.leaving_claims().filter(|(_, alloc)| alloc.replica.service == *service);
            return of_service.map(|(_, alloc)| alloc.replica.slot).collect();
        }
        let is_claim = |node: NodeId, alloc: &Allocation| {
            alloc.phase.is_live() && self.is_leaving(node, alloc) && self.is_up(node)
        };
        let claims = self.of_service(service).filter(|(node, _, alloc)| is_claim(*node, alloc));
        claims.map(|(_, _, alloc)| alloc.replica.slot).collect()
    }

    /// Classifies a replica by its owners.
    pub(crate) fn ownership(&self, replica: &ReplicaKey, revision: RevisionId) -> Ownership {
        if !self.is_taken(replica, revision) {
            return Ownership::Unowned;
        }
        if self.vacating().next().is_none() || self.find_end(replica, revision).is_some() {
            return Ownership::Owned;
        }
        let mut all = self.of_replica(replica);
        let keeps = |node: NodeId, alloc: &Allocation| !(alloc.phase.is_live() && self.is_leaving(node, alloc));
        if all.any(|(node, _, alloc)| self.covers(node, alloc, revision) && keeps(node, alloc)) {
            Ownership::Owned
        } else {
            Ownership::Draining
        }
    }

    /// The replicas that have a leaving claim.
    pub(crate) fn leaving(&self) -> Vec<ReplicaKey> {
        self.leaving_claims().map(|(_, alloc)| alloc.replica.clone()).collect()
    }
}

/// The kind of owner that a replica has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ownership {
    /// No node owns it.
    Unowned,
    /// All its claims are leaving.
    Draining,
    /// Its owner is a node that may keep it.
    Owned,
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use dunlin_gossip::model::{Drain, Taint};
    use dunlin_gossip::time::{Duration, Wall};

    use super::*;

    #[test]
    fn concurrent_orders_are_merged() {
        let label = |label: &str, value: &str| (String::from(label), String::from(value));
        let taints = |all: &[&str]| all.iter().filter_map(|text| Taint::parse(text)).collect::<Vec<Taint>>();
        let earlier = NodeOrders {
            cordoned: true,
            drain: Some(Drain { since: Wall(20), deadline: None }),
            labels: BTreeMap::from([label("disk", "ssd"), label("rack", "3")]),
            taints: taints(&["hot=1", "old"]),
        };
        let later = NodeOrders {
            cordoned: false,
            drain: Some(Drain { since: Wall(10), deadline: Some(Duration::from_secs(60)) }),
            labels: BTreeMap::from([label("rack", "7")]),
            taints: taints(&["hot=2", "hot=1:no-execute"]),
        };
        let expected = NodeOrders {
            labels: BTreeMap::from([label("disk", "ssd"), label("rack", "7")]),
            taints: taints(&["hot=2", "hot=1:no-execute", "old"]),
            ..earlier.clone()
        };
        assert_eq!(merge(earlier.clone(), later), expected);
        assert_eq!(merge(NodeOrders::default(), earlier.clone()), earlier, "a single record is unchanged");
    }
}
