//! A node as it is known here, and what is left on it: computed from its claims, never published.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Deref;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::few::Few;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, NodeHeader, Protocol, ReplicaKey, Resources, ServiceKey, Slot};

use super::View;
use crate::placement::{Room, device, rank};

/// Up to so many claims of a node are looked through for those on one slot (a guess). With more that would take long
/// where all of its slots are asked for, one after the other.
const FEW: usize = 64;

/// A node as it is known here, and whether it is there. The latter changes alone when a host dies, for everybody at once:
/// the rest stays shared.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Known {
    /// As membership sees it; none if it was not heard of since our boot.
    pub state: Option<MemberState>,
    /// True if what it says of itself is known: who may be chosen is counted often, without a look at what each says.
    pub(super) has_header: bool,
    pub(super) view: Arc<NodeView>,
}

impl Known {
    pub(super) fn new(node: NodeId) -> Self {
        Self { state: None, has_header: false, view: Arc::new(NodeView::new(node)) }
    }

    /// True if placement may choose it.
    pub(super) fn is_eligible(&self) -> bool {
        self.state == Some(MemberState::Alive) && self.has_header
    }

    /// What it says of itself, if placement may choose it.
    pub(super) fn eligible(&self) -> Option<&NodeHeader> {
        if self.state == Some(MemberState::Alive) { self.header.as_deref() } else { None }
    }
}

impl Deref for Known {
    type Target = NodeView;

    fn deref(&self) -> &NodeView {
        &self.view
    }
}

/// What is known of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeView {
    /// What it says of itself, with the labels that operators gave it.
    pub header: Option<Arc<NodeHeader>>,
    /// What it says of itself.
    pub(super) stated: Option<Arc<NodeHeader>>,
    /// What it gives in sum, besides devices.
    pub(super) offers: Room,
    /// Its allocations.
    pub allocations: Few<AllocId, Arc<Allocation>>,
    /// The sum of what they reserve.
    pub reserved: Room,
    /// What of that is only learnt.
    learnt: Resources,
    /// The sum of what those of them reserve that are not about to end.
    pub(super) staying: Room,
    /// What is left of each of its devices.
    pub(super) units: Vec<u32>,
    /// What will be left of each once what stops has ended.
    pub(super) units_soon: Vec<u32>,
    pub(super) taken: BTreeSet<(Protocol, u16)>,
    /// How many live allocations of each service, in the order of the services.
    pub(super) services: Vec<(ServiceKey, u32)>,
    pub(super) hash: u64,
    pub(super) weight: u64,
}

impl NodeView {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            header: None,
            stated: None,
            offers: Room::default(),
            allocations: Few::default(),
            reserved: Room::default(),
            learnt: Resources::default(),
            staying: Room::default(),
            units: Vec::new(),
            units_soon: Vec::new(),
            taken: BTreeSet::new(),
            services: Vec::new(),
            hash: rank::node_hash(node),
            weight: 1,
        }
    }

    /// Sums over few allocations: cheaper to do again than to keep right by differences.
    pub(super) fn sum_up(&mut self) {
        (self.reserved, self.learnt, self.staying) = Default::default();
        self.units = self.header.as_ref().map(|h| device::whole(&h.supply)).unwrap_or_default();
        self.units_soon.clone_from(&self.units);
        self.taken.clear();
        self.services.clear();
        let skipped = usize::from(planted(Bug::RoomOffByOne));
        for alloc in self.allocations.values().filter(|a| a.holds_room()).skip(skipped) {
            let (room, devices) = (held(alloc), alloc.held.as_ref().map(|held| &*held.devices).unwrap_or_default());
            self.reserved = self.reserved.plus(&room);
            self.learnt = self.learnt.plus(&alloc.learnt);
            device::take(&mut self.units, devices);
            self.taken.extend(alloc.ports.iter().map(|p| (p.protocol, p.outer)));
            if alloc.phase.is_live() {
                self.staying = self.staying.plus(&room);
                device::take(&mut self.units_soon, devices);
                let service = &alloc.replica.service;
                match self.services.binary_search_by(|(known, _)| known.cmp(service)) {
                    Ok(at) => self.services.get_mut(at).into_iter().for_each(|(_, count)| *count += 1),
                    Err(at) => {
                        self.services.reserve_exact(1);
                        self.services.insert(at, (service.clone(), 1));
                    }
                }
            }
        }
    }

    /// Its claims on a slot of a service, after a look at each that it has.
    pub fn claims_on(&self, service: &ServiceKey, slot: Slot) -> impl Iterator<Item = &Allocation> {
        let all = self.allocations.values().map(|alloc| &**alloc);
        all.filter(move |alloc| alloc.replica.slot == slot && alloc.replica.service == *service)
    }

    /// What it says of itself, without what operators order.
    #[must_use]
    pub fn stated(&self) -> Option<&NodeHeader> {
        self.stated.as_deref()
    }

    /// What is left on it.
    #[must_use]
    pub fn room(&self) -> Room {
        self.offers.minus(&self.reserved)
    }

    /// How much more would be left if nothing were reserved that is only learnt.
    pub(super) fn yields(&self) -> Resources {
        let stated = self.reserved.base.minus(&self.learnt);
        self.offers.base.minus(&stated).minus(&self.room().base)
    }

    /// What will be left on it, and of each of its devices, once what stops there has ended.
    pub(super) fn soon(&self) -> (Room, &[u32]) {
        (self.offers.minus(&self.staying), &self.units_soon)
    }

    /// What is left of each of its devices.
    #[must_use]
    pub fn units(&self) -> &[u32] {
        &self.units
    }
}

impl View {
    /// What is known of a node, to be changed.
    pub(super) fn known_mut(&mut self, node: NodeId) -> &mut Known {
        let Self { nodes, absent, .. } = self;
        nodes.get_or_insert_with(node, || {
            absent.insert(node);
            Known::new(node)
        })
    }

    /// Remembers what membership says of a node; what it said before.
    pub(crate) fn set_member(&mut self, node: NodeId, state: MemberState) -> Option<MemberState> {
        let known = self.known_mut(node);
        let (before, has_allocations) = (known.state.replace(state), !known.allocations.is_empty());
        self.addressing.note_member(before, state, has_allocations);
        match state {
            MemberState::Alive | MemberState::Suspect => self.absent.remove(&node),
            MemberState::Down | MemberState::Left => self.absent.insert(node),
        };
        before
    }

    /// True if the claims of a node that has any stand. That is asked for each replica that is looked at.
    pub(super) fn keeps_claims(&self, node: NodeId) -> bool {
        let keeps = !self.absent.contains(&node) || self.stands(node);
        debug_assert_eq!(keeps, self.stands(node), "who is absent is known");
        keeps
    }

    /// A node's claims on a slot of a service, in order. Where it has few they are found sooner than the slot is among
    /// all others.
    pub(crate) fn claims_at<'a>(
        &'a self,
        (node, known): (NodeId, &'a Known),
        service: &'a ServiceKey,
        slot: Slot,
    ) -> impl Iterator<Item = &'a Allocation> {
        let has_few = known.allocations.len() <= FEW;
        let by_node = has_few.then(move || known.claims_on(service, slot)).into_iter().flatten();
        let by_slot = (!has_few).then(|| self.claims(&ReplicaKey { service: service.clone(), slot }));
        let by_slot = by_slot.unwrap_or_default().iter().filter(move |(at, ..)| *at == node);
        by_node.chain(by_slot.map(|(.., alloc)| &**alloc))
    }

    /// Forgets a node that left, of which nothing is held any more.
    pub(super) fn drop_if_gone(&mut self, node: NodeId) {
        let is_gone = |known: &Known| {
            known.state == Some(MemberState::Left) && known.header.is_none() && known.allocations.is_empty()
        };
        if self.absent.contains(&node) && self.nodes.get(&node).is_some_and(is_gone) {
            self.nodes.remove(&node);
            self.absent.remove(&node);
        }
    }
}

/// What a node gives in sum, besides devices.
#[must_use]
pub fn offered(header: &NodeHeader) -> Room {
    Room { base: header.allocatable, further: header.supply.further }
}

/// What a claim holds, besides devices.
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
    fn a_claim_stands_while_its_node_is_there() {
        let (stack, service) = (StackName::new("shop").expect("a name"), ServiceName::new("web").expect("a name"));
        let replica = ReplicaKey { service: ServiceKey { stack, service }, slot: Slot::Number(1) };
        let (mut view, spec) = (View::empty(NodeId([1; 16])), ServiceSpec::bare(Workload::program("web")));
        view.suppose(&replica.service, Some(Service { mode: Mode::Replicated(1), spec }));
        let (force, node) = (view.services()[&replica.service].clone(), NodeId([2; 16]));
        let (id, claim) = rules::first(node, &replica, &force, Vec::new(), Vec::new(), Epoch(1), Wall(0));
        view.set_allocation(node, id, Some(Arc::new(claim)));
        assert!(view.is_taken(&replica, force.revision), "it is too early to say");
        view.grace = false;
        assert!(!view.is_taken(&replica, force.revision), "nobody has heard of it");
        let states = [MemberState::Alive, MemberState::Down, MemberState::Suspect, MemberState::Left];
        for (state, stands) in states.into_iter().zip([true, false, true, false]) {
            view.set_member(node, state);
            assert_eq!(view.is_taken(&replica, force.revision), stands, "{state}");
        }
        view.set_allocation(node, id, None);
        view.drop_if_gone(node);
        assert!(view.nodes().is_empty() && view.absent.is_empty());
    }
}
