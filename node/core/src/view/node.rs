//! The view of one node. Its free resources are computed from its claims and never published.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Deref;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, NodeHeader, ReplicaKey, Resources, ServiceKey, Slot};
use dunlin_gossip::small_map::SmallMap;
use dunlin_placement::{HeldPorts, Room, device, ports, rank};
use once_cell::race::OnceBox;

use super::View;

/// Up to this many claims of a node are scanned linearly for a slot (a guess). With more, looking up every slot of the
/// node would take quadratic time.
const MAX_LINEAR_SCAN: usize = 64;

/// A node's member state and its [`NodeView`]. They are separate so that a state change, which every node sees at once
/// when a host dies, does not copy the shared view.
#[derive(Clone, Debug)]
pub struct KnownNode {
    /// The member state; none if this node has not heard of it since booting.
    pub state: Option<MemberState>,
    /// True if its header is known. Candidates are counted often, and this saves following the pointer.
    pub(super) has_header: bool,
    pub(super) view: Arc<NodeView>,
}

impl KnownNode {
    pub(super) fn new(node: NodeId) -> Self {
        Self { state: None, has_header: false, view: Arc::new(NodeView::new(node)) }
    }

    /// True if placement may choose it.
    pub(super) fn is_eligible(&self) -> bool {
        self.state == Some(MemberState::Alive) && self.has_header
    }

    /// The node's header, if placement may choose the node.
    pub(super) fn eligible(&self) -> Option<&NodeHeader> {
        if self.state == Some(MemberState::Alive) { self.header.as_deref() } else { None }
    }
}

impl Deref for KnownNode {
    type Target = NodeView;

    fn deref(&self) -> &NodeView {
        &self.view
    }
}

/// A node's header, allocations and resource totals.
#[derive(Debug)]
pub struct NodeView {
    /// Its header, with the labels that operators set.
    pub header: Option<Arc<NodeHeader>>,
    /// Its header as published, without operators' labels.
    pub(super) stated: Option<Arc<NodeHeader>>,
    /// Its allocations.
    pub allocations: SmallMap<AllocId, Arc<Allocation>>,
    /// Computed on first use: in a burst, the allocations change many times between two plans.
    totals: OnceBox<Totals>,
    pub(super) hash: u64,
    pub(super) weight: u64,
}

/// The resources, ports and services that a node's allocations add up to.
#[derive(Clone, Debug, Default)]
pub(super) struct Totals {
    /// The sum of the reservations.
    reserved: Room,
    /// The free resources.
    pub(super) room: Room,
    /// The free resources once the stopping allocations have exited.
    pub(super) room_soon: Room,
    /// The resources that dropping all learnt reservations would free.
    pub(super) learnt: Resources,
    /// The free capacity of each device.
    pub(super) units: Vec<u32>,
    /// The free capacity of each device once the stopping allocations have exited.
    pub(super) units_soon: Vec<u32>,
    pub(super) taken: HeldPorts,
    /// The number of allocations of each service that are live or lend their volumes, ordered by service.
    pub(super) services: Vec<(ServiceKey, u32)>,
}

impl Totals {
    fn of(node: &NodeView) -> Self {
        let offers = node.header.as_deref().map(offered).unwrap_or_default();
        let units = node.header.as_ref().map(|header| device::whole(&header.supply)).unwrap_or_default();
        let mut totals = Self { room_soon: offers, units_soon: units.clone(), units, ..Self::default() };
        let mut learnt = Resources::default();

        let skipped = usize::from(planted(Bug::RoomOffByOne));
        for alloc in node.allocations.values().filter(|alloc| alloc.holds_resources()).skip(skipped) {
            totals.add(alloc);
            learnt = learnt.plus(&alloc.learnt);
        }

        // The users of its volumes have an affinity to it.
        for alloc in node.allocations.values().filter(|alloc| alloc.lends_volumes) {
            totals.count(&alloc.replica.service);
        }

        totals.room = offers.minus(&totals.reserved);
        totals.learnt = offers.base.minus(&totals.reserved.base.minus(&learnt)).minus(&totals.room.base);
        totals
    }

    fn add(&mut self, alloc: &Allocation) {
        let room = held(alloc);
        let devices = alloc.held.as_ref().map(|held| &*held.devices).unwrap_or_default();
        let service = &alloc.replica.service;
        self.reserved = self.reserved.plus(&room);
        device::take(&mut self.units, devices);
        self.taken.add(service, ports::host_ports(alloc));
        if !alloc.phase.is_live() {
            return;
        }

        self.room_soon = self.room_soon.minus(&room);
        device::take(&mut self.units_soon, devices);
        // A claim that must move does not keep its successor away.
        if !alloc.must_move {
            self.count(service);
        }
    }

    fn count(&mut self, service: &ServiceKey) {
        match self.services.binary_search_by(|(known, _)| known.cmp(service)) {
            Ok(at) => self.services[at].1 += 1,
            Err(at) => {
                self.services.reserve_exact(1);
                self.services.insert(at, (service.clone(), 1));
            }
        }
    }
}

/// A view is cloned in order to change it, so the clone has no totals.
impl Clone for NodeView {
    fn clone(&self) -> Self {
        Self {
            header: self.header.clone(),
            stated: self.stated.clone(),
            allocations: self.allocations.clone(),
            totals: OnceBox::new(),
            ..*self
        }
    }
}

impl NodeView {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            header: None,
            stated: None,
            allocations: SmallMap::default(),
            totals: OnceBox::new(),
            hash: rank::node_hash(node),
            weight: 1,
        }
    }

    pub(super) fn totals(&self) -> &Totals {
        self.totals.get_or_init(|| Box::new(Totals::of(self)))
    }

    /// Call this after each change of the header or the allocations.
    pub(super) fn discard_totals(&mut self) {
        self.totals = OnceBox::new();
    }

    /// The node's claims on a slot of a service, found by a linear scan.
    pub fn claims_on(&self, service: &ServiceKey, slot: Slot) -> impl Iterator<Item = &Allocation> {
        let all = self.allocations.values().map(|alloc| &**alloc);
        all.filter(move |alloc| alloc.replica.slot == slot && alloc.replica.service == *service)
    }

    /// The node's header as published, without operators' labels.
    #[must_use]
    pub fn stated(&self) -> Option<&NodeHeader> {
        self.stated.as_deref()
    }

    /// The node's free resources.
    #[must_use]
    pub fn room(&self) -> Room {
        self.totals().room
    }

    /// The sum of the allocations' reservations.
    #[must_use]
    pub fn reserved(&self) -> Room {
        self.totals().reserved
    }

    /// The free capacity of each device.
    #[must_use]
    pub fn units(&self) -> &[u32] {
        &self.totals().units
    }
}

impl View {
    /// The mutable entry of a node, created if it is missing.
    pub(super) fn known_mut(&mut self, node: NodeId) -> &mut KnownNode {
        let Self { nodes, absent, .. } = self;
        nodes.get_or_insert_with(node, || {
            absent.insert(node);
            KnownNode::new(node)
        })
    }

    /// Sets a node's member state, and returns the previous one.
    pub(crate) fn set_member(&mut self, node: NodeId, state: MemberState) -> Option<MemberState> {
        let known = self.known_mut(node);
        let before = known.state.replace(state);
        let has_allocations = !known.allocations.is_empty();
        self.addressing.note_member(before, state, has_allocations);
        match state {
            MemberState::Alive | MemberState::Suspect => self.absent.remove(&node),
            MemberState::Down | MemberState::Left => self.absent.insert(node),
        };
        before
    }

    /// A faster [`View::is_up`] for a node that has claims. It is called for every replica that is checked.
    pub(super) fn is_owner_up(&self, node: NodeId) -> bool {
        let keeps = !self.absent.contains(&node) || self.is_up(node);
        debug_assert_eq!(keeps, self.is_up(node), "`absent` is out of date");
        keeps
    }

    /// A node's claims on a slot of a service, in order. Scanning a node with few claims is faster than looking up the
    /// slot.
    pub(crate) fn claims_at<'a>(
        &'a self,
        node: NodeId,
        known: &'a KnownNode,
        service: &'a ServiceKey,
        slot: Slot,
    ) -> impl Iterator<Item = &'a Allocation> {
        let has_few = known.allocations.len() <= MAX_LINEAR_SCAN;
        let by_node = has_few.then(move || known.claims_on(service, slot)).into_iter().flatten();
        let by_slot = (!has_few).then(|| self.claims(&ReplicaKey { service: service.clone(), slot }));
        let by_slot = by_slot.unwrap_or_default().iter().filter(move |(at, ..)| *at == node);
        by_node.chain(by_slot.map(|(.., alloc)| &**alloc))
    }

    /// Forgets a node that has left, once its header and allocations are gone.
    pub(super) fn drop_if_gone(&mut self, node: NodeId) {
        let is_gone = |known: &KnownNode| {
            known.state == Some(MemberState::Left) && known.header.is_none() && known.allocations.is_empty()
        };
        if self.absent.contains(&node) && self.nodes.get(&node).is_some_and(is_gone) {
            self.nodes.remove(&node);
            self.absent.remove(&node);
        }
    }
}

/// A node's allocatable resources, without devices.
#[must_use]
pub fn offered(header: &NodeHeader) -> Room {
    Room { base: header.allocatable, further: header.supply.further }
}

/// The resources that an allocation reserves, without devices.
#[must_use]
pub fn held(alloc: &Allocation) -> Room {
    Room { base: alloc.reservation, further: alloc.held.as_ref().map(|held| held.further).unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{Epoch, Mode, Service, ServiceName, ServiceSpec, StackName, Workload};
    use dunlin_gossip::time::Wall;

    use super::*;
    use crate::claims::rules;

    #[test]
    fn claim_is_valid_while_node_is_alive_or_suspect() {
        let stack = StackName::new("shop").expect("a name");
        let service = ServiceName::new("web").expect("a name");
        let replica = ReplicaKey { service: ServiceKey { stack, service }, slot: Slot::Number(1) };
        let mut view = View::empty(NodeId([1; 16]));
        let spec = ServiceSpec::bare(Workload::program("web"));
        view.suppose(&replica.service, Some(Service { mode: Mode::Replicated(1), spec }));
        let current = view.services()[&replica.service].clone();
        let node = NodeId([2; 16]);
        let (id, claim) = rules::new_claim(node, &replica, &current, Vec::new(), Vec::new(), Epoch(1), Wall(0));
        view.set_allocation(node, id, Some(Arc::new(claim)));
        assert!(view.is_taken(&replica, current.revision), "an unknown node is presumed up after boot");
        view.grace = false;
        assert!(!view.is_taken(&replica, current.revision), "the grace period is over");
        let states = [MemberState::Alive, MemberState::Down, MemberState::Suspect, MemberState::Left];
        for (state, stands) in states.into_iter().zip([true, false, true, false]) {
            view.set_member(node, state);
            assert_eq!(view.is_taken(&replica, current.revision), stands, "{state}");
        }
        view.set_allocation(node, id, None);
        view.drop_if_gone(node);
        assert!(view.nodes().is_empty() && view.absent.is_empty());
    }
}
