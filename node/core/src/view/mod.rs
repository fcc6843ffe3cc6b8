//! The typed world: what records say, decoded once, kept up to date change by change, read-only to everybody outside.
//!
//! Only meaning lives here, no decision. A record that cannot be decoded leaves the world as it was; the engine tells.
//! What a stack's manifest names takes force only once every named service is held with its stamp or a later one.

mod apply;
mod claims;
mod cron;
mod damage;
mod dependency;
mod in_force;
mod job;
mod manifest;
pub(crate) mod network;
mod node;
mod orders;
mod peers;
mod refusal;
mod rollout;
mod settle;
mod volume;
mod wave;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, Epoch, Home, Mode, NodeOrders, ReplicaKey, RevisionId, Service, ServiceKey, ServiceName, Slot,
    StackManifest, StackName, Token, TokenId, VolumeName,
};
use dunlin_gossip::paged::Paged;
use dunlin_gossip::wire::{RecordId, codec};

pub use in_force::InForce;
pub use job::Tally;
pub use node::{Known, NodeView, held, offered};
pub use refusal::RefusalView;

pub(crate) use apply::{Change, ServiceChange, manifests, service_key};
pub(crate) use manifest::merged;
pub(crate) use orders::{Custody, merged_orders};
pub(crate) use refusal::Refusing;
pub(crate) use rollout::{is_lone, merged_rollout};

use self::claims::{Claim, Claims};
use self::rollout::Rollouts;
use crate::contract::{AtHand, NodeConfig};
use crate::placement::{Candidate, Mix, rank};
use crate::poison::Skip;

#[derive(Clone, Debug)]
struct Register {
    hlc: Hlc,
    value: Arc<Service>,
    revision: RevisionId,
    record: u64,
}

/// Everything that a node knows, typed.
#[derive(Clone, Debug)]
pub struct View {
    me: NodeId,
    /// True during the first seconds of a boot, in which a node that was not heard yet is not taken for down.
    pub(crate) grace: bool,
    stacks: BTreeMap<StackName, (Hlc, StackManifest)>,
    /// What only some of the manifests name that were written at the same time: in force once it is held.
    added: BTreeMap<StackName, BTreeMap<ServiceName, Hlc>>,
    registers: BTreeMap<ServiceKey, Register>,
    /// The registers of services and rollouts that were deleted, each with the stamp of its last record.
    deleted: BTreeMap<RecordId, Hlc>,
    settled: BTreeMap<StackName, settle::Settled>,
    waves: wave::Waves,
    services: BTreeMap<ServiceKey, InForce>,
    /// Those with rules about who else is there, and those that mount volumes.
    particular: BTreeSet<ServiceKey>,
    /// The services that use the namespaces or volumes of another service.
    with_peers: BTreeSet<ServiceKey>,
    /// Those that go after others, and that nobody is known to have begun as they are in force; true once anybody may.
    followers: BTreeMap<ServiceKey, bool>,
    nodes: Paged<NodeId, Known>,
    /// Those of them that membership holds neither alive nor suspect: few, so that whose claims stand is told at once.
    absent: BTreeSet<NodeId>,
    /// By service, so that a replica is found by its slot rather than by comparing names at every step.
    replicas: BTreeMap<ServiceKey, Paged<Slot, Claims>>,
    refusals: BTreeMap<ReplicaKey, BTreeMap<NodeId, RefusalView>>,
    rollouts: Rollouts,
    ledgers: job::Ledgers,
    crons: cron::Crons,
    tokens: BTreeMap<TokenId, Token>,
    /// Of nodes of which anything is ordered.
    orders: BTreeMap<NodeId, Arc<NodeOrders>>,
    /// Those of them that are drained.
    drained: BTreeSet<NodeId>,
    volumes: BTreeMap<VolumeName, Home>,
    addressing: network::Addressing,
    stamps: BTreeSet<Hlc>,
    pub(crate) skip: Skip,
    /// Registers of which the disk held a damaged record that nothing has replaced yet, with its stamp.
    damaged: BTreeMap<RecordId, Hlc>,
    at_hand: AtHand,
}

impl View {
    pub(crate) fn new(me: NodeId) -> Self {
        let mut view = Self::empty(me);
        view.set_member(me, MemberState::Alive);
        view
    }

    /// A world without anybody.
    pub(crate) fn empty(me: NodeId) -> Self {
        Self {
            me,
            grace: true,
            stacks: BTreeMap::new(),
            added: BTreeMap::new(),
            registers: BTreeMap::new(),
            deleted: BTreeMap::new(),
            settled: BTreeMap::new(),
            waves: wave::Waves::default(),
            services: BTreeMap::new(),
            particular: BTreeSet::new(),
            with_peers: BTreeSet::new(),
            followers: BTreeMap::new(),
            nodes: Paged::new(),
            absent: BTreeSet::new(),
            replicas: BTreeMap::new(),
            refusals: BTreeMap::new(),
            rollouts: Rollouts::default(),
            ledgers: job::Ledgers::default(),
            crons: cron::Crons::default(),
            tokens: BTreeMap::new(),
            orders: BTreeMap::new(),
            drained: BTreeSet::new(),
            volumes: BTreeMap::new(),
            addressing: network::Addressing::default(),
            stamps: BTreeSet::new(),
            skip: Skip::default(),
            damaged: BTreeMap::new(),
            at_hand: AtHand::default(),
        }
    }

    /// The same, leaving records out, and telling its shell which one is at hand.
    pub(crate) fn guarded(self, config: &NodeConfig) -> Self {
        Self {
            skip: Skip::new(config.skip.clone()),
            at_hand: config.at_hand.clone(),
            damaged: config.damaged.clone(),
            ..self
        }
    }

    /// The same world as another node sees it at its boot: what it claims itself it does not take from records.
    pub(crate) fn seen_by(&self, me: NodeId) -> Self {
        let mut view = Self { me, ..self.clone() };
        view.set_member(me, MemberState::Alive);
        let own: Vec<AllocId> = view.nodes.get(&me).into_iter().flat_map(|n| n.allocations.keys().copied()).collect();
        own.into_iter().for_each(|id| drop(view.set_allocation(me, id, None)));
        let waves: Vec<StackName> = view.waves().map(|(stack, _)| stack.clone()).collect();
        waves.iter().for_each(|stack| drop(view.settle(stack)));
        view
    }

    /// This node.
    #[must_use]
    pub const fn me(&self) -> NodeId {
        self.me
    }

    /// Services in force, in order.
    #[must_use]
    pub const fn services(&self) -> &BTreeMap<ServiceKey, InForce> {
        &self.services
    }

    /// Stacks, in order, each with the stamp of its manifest in force.
    #[must_use]
    pub const fn stacks(&self) -> &BTreeMap<StackName, (Hlc, StackManifest)> {
        &self.stacks
    }

    /// Every node of which anything is known.
    #[must_use]
    pub const fn nodes(&self) -> &Paged<NodeId, Known> {
        &self.nodes
    }

    /// Tokens that were not removed.
    #[must_use]
    pub const fn tokens(&self) -> &BTreeMap<TokenId, Token> {
        &self.tokens
    }

    /// All allocations of a replica, wherever, in whatever phase.
    pub fn of_replica<'a>(&'a self, replica: &ReplicaKey) -> impl Iterator<Item = (NodeId, AllocId, &'a Allocation)> {
        self.claims(replica).iter().map(|(node, id, alloc)| (*node, *id, &**alloc))
    }

    fn claims(&self, replica: &ReplicaKey) -> &[Claim] {
        let of_service = self.replicas.get(&replica.service);
        of_service.and_then(|slots| slots.get(&replica.slot)).map(Claims::as_slice).unwrap_or_default()
    }

    /// All allocations of a service, in slot order.
    pub fn of_service<'a>(
        &'a self,
        service: &ServiceKey,
    ) -> impl Iterator<Item = (NodeId, AllocId, &'a Allocation)> + use<'a> {
        let claims = self.replicas.get(service).into_iter().flat_map(Paged::values).flat_map(Claims::as_slice);
        claims.map(|(node, id, alloc)| (*node, *id, &**alloc))
    }

    /// One allocation.
    #[must_use]
    pub fn allocation(&self, node: NodeId, id: AllocId) -> Option<&Allocation> {
        self.nodes.get(&node)?.allocations.get(&id).map(|alloc| &**alloc)
    }

    /// The service of a replica, if that replica should exist now.
    #[must_use]
    pub fn wanted(&self, replica: &ReplicaKey) -> Option<&InForce> {
        let force = self.services.get(&replica.service)?;
        let mode = match force.service.mode {
            Mode::Replicated(n) if planted(Bug::ScaleDownLeavesOne) => Mode::Replicated(n + 1),
            mode => mode,
        };
        mode.has(replica.slot).then_some(force)
    }

    /// True if the claims of a node stand: it is not down, or it is too early after our boot to say.
    #[must_use]
    pub fn stands(&self, node: NodeId) -> bool {
        self.stands_as(self.nodes.get(&node).and_then(|known| known.state))
    }

    /// The same of a node whose state is at hand.
    pub(crate) fn stands_as(&self, state: Option<MemberState>) -> bool {
        match state {
            Some(MemberState::Alive | MemberState::Suspect) => true,
            Some(MemberState::Down) if planted(Bug::DownOwnerKept) => true,
            Some(MemberState::Down | MemberState::Left) => false,
            None => self.grace,
        }
    }

    /// True if somebody takes care of a replica: a live claim, or an end that is final at the wanted revision.
    #[must_use]
    pub fn is_taken(&self, replica: &ReplicaKey, revision: RevisionId) -> bool {
        let claims = self.claims(replica);
        let takes_care = |(node, _, alloc): &Claim| self.takes_care(*node, alloc, revision);
        // The newest tells nearly always: the nodes of those before it need not be looked up, who may be long gone.
        claims.iter().max_by_key(|(_, _, alloc)| alloc.epoch).is_some_and(takes_care)
            || (claims.len() > 1 && claims.iter().any(takes_care))
            || self.is_finished(replica, revision)
    }

    fn takes_care(&self, node: NodeId, alloc: &Allocation, revision: RevisionId) -> bool {
        let has_ended = || !alloc.holds_room() && alloc.revision == revision && self.is_of_this_run(alloc);
        (alloc.phase.is_live() && self.keeps_claims(node)) || has_ended()
    }

    /// True if nobody takes care of a replica at this revision.
    pub(crate) fn is_superseded(&self, replica: &ReplicaKey, revision: RevisionId) -> bool {
        let mut new = self.of_replica(replica).filter(|(_, _, alloc)| alloc.revision == revision);
        !new.any(|(node, _, alloc)| self.takes_care(node, alloc, revision))
    }

    /// The wanted replicas (of a global service: ours) of which nobody takes care, or only who shall be emptied.
    pub(crate) fn untaken(&self) -> Vec<ReplicaKey> {
        let mut untaken = self.leaving();
        let all_stand = self.nodes.values().all(|known| self.stands_as(known.state));
        for (service, force) in &self.services {
            let slots = self.untaken_of(service, force, all_stand).into_iter();
            untaken.extend(slots.map(|slot| ReplicaKey { service: service.clone(), slot }));
        }
        untaken
    }

    fn untaken_of(&self, service: &ServiceKey, force: &InForce, all_stand: bool) -> Vec<Slot> {
        let slots = self.replicas.get(service).into_iter().flatten();
        let is_taken = |claims: &[Claim]| {
            claims.iter().any(|(node, _, alloc)| {
                (all_stand && alloc.phase.is_live()) || self.takes_care(*node, alloc, force.revision)
            })
        };
        let mut taken = slots.filter(|(_, claims)| is_taken(claims.as_slice())).map(|(slot, _)| *slot).peekable();
        let mut is_untaken = |slot: &Slot| {
            while taken.next_if(|other| other < slot).is_some() {}
            taken.peek() != Some(slot)
        };
        match force.service.mode {
            Mode::Replicated(n) => (1..=n).map(Slot::Number).filter(|slot| is_untaken(slot)).collect(),
            Mode::Job(_) => {
                let is_open = |slot: &Slot| self.opens(&ReplicaKey { service: service.clone(), slot: *slot }, force);
                let slots = (1..=self.last_open(service, force)).map(Slot::Number);
                slots.filter(|slot| is_untaken(slot) && is_open(slot)).collect()
            }
            Mode::Cron(_) => {
                let is_open = |slot: &Slot| self.opens(&ReplicaKey { service: service.clone(), slot: *slot }, force);
                self.open_runs(service).filter(|slot| is_untaken(slot) && is_open(slot)).collect()
            }
            Mode::Global | Mode::GlobalJob(_) => {
                let own = ReplicaKey { service: service.clone(), slot: Slot::Node(self.me) };
                let is_open = is_untaken(&own.slot) && self.opens(&own, force);
                is_open.then_some(own.slot).into_iter().collect()
            }
        }
    }

    /// The highest epoch known of a replica.
    #[must_use]
    pub fn highest_epoch(&self, replica: &ReplicaKey) -> Option<Epoch> {
        self.of_replica(replica).map(|(_, _, alloc)| alloc.epoch).max()
    }

    /// The nodes that placement may choose from: alive, with a header.
    #[must_use]
    pub fn candidates(&self) -> Vec<Candidate<'_>> {
        let mut all = Vec::with_capacity(self.nodes.len());
        all.extend(self.each_candidate());
        all
    }

    /// How many these are.
    pub(crate) fn count_candidates(&self) -> usize {
        self.nodes.values().filter(|known| known.is_eligible()).count()
    }

    /// The same, one after the other.
    pub(crate) fn each_candidate(&self) -> impl Iterator<Item = Candidate<'_>> {
        self.nodes.iter().filter_map(|(node, known)| self.candidate(*node, known))
    }

    /// This node as one of them.
    pub(crate) fn own_candidate(&self) -> Option<Candidate<'_>> {
        self.candidate(self.me, self.nodes.get(&self.me)?)
    }

    fn candidate<'a>(&'a self, node: NodeId, known: &'a Known) -> Option<Candidate<'a>> {
        Some(Candidate {
            node,
            header: known.eligible()?,
            room: known.room(),
            units: &known.units,
            soon: known.soon(),
            yields: known.yields(),
            taken: &known.taken,
            // What leaves a node is no company any more.
            services: if self.is_drained(node) { &[] } else { &known.services },
            orders: self.orders_of(node),
            hash: known.hash,
            weight: known.weight,
        })
    }

    /// What is usually asked of nodes that have devices, nothing where there are none; who must keep away from whom; and where data
    /// is.
    #[must_use]
    pub fn mix(&self) -> Mix {
        let alive = self.nodes.len();
        let times = |mode: Mode| mode.count().map_or(alive as u64, u64::from);
        let mut mix = Mix::default();
        if self.nodes.values().any(|node| !node.units.is_empty()) {
            mix = Mix::of(self.services.values().map(|force| (&force.service.spec, times(force.service.mode))));
        }
        mix.with(self.avoided()).housed(self.homes())
    }

    /// True if a write with this stamp was seen here, and no batch of that stamp is still incomplete.
    #[must_use]
    pub fn holds(&self, hlc: Hlc) -> bool {
        self.stamps.contains(&hlc)
            && !self.misses_staged(hlc)
            && !self.stacks.iter().any(|(stack, (at, manifest))| *at == hlc && !self.is_complete(stack, manifest))
    }

    /// True unless part of a stack's last deploy has not arrived here yet.
    #[must_use]
    pub fn is_whole(&self, stack: &StackName) -> bool {
        self.stacks.get(stack).is_none_or(|(_, manifest)| self.is_complete(stack, manifest))
    }

    /// Supposes that a service should be so, or should not be at all: for questions, never for what is done.
    pub(crate) fn suppose(&mut self, key: &ServiceKey, service: Option<Service>) {
        match service {
            None => drop(self.services.remove(key)),
            Some(service) => {
                let revision = RevisionId(hash64(&codec::encode(&service.spec)));
                let force = InForce { service: Arc::new(service), revision, hlc: Hlc::default(), record: 0 };
                self.services.insert(key.clone(), force);
            }
        }
        self.recount(key);
        self.note_rules(key);
    }

    /// True if all that was deployed of a stack is understood here. What is not must not stop what runs.
    #[must_use]
    pub fn understands(&self, stack: &StackName) -> bool {
        self.is_whole(stack) && !self.skip.registers.contains(&RecordId::stack(stack)) && !self.is_damaged(stack)
    }

    /// Registers whose meaning is left out here, since a handler panicked over it.
    pub fn left_out(&self) -> impl Iterator<Item = &RecordId> {
        self.skip.registers.iter()
    }

    /// Sets or removes an allocation; what it was.
    pub(crate) fn set_allocation(
        &mut self,
        node: NodeId,
        id: AllocId,
        alloc: Option<Arc<Allocation>>,
    ) -> Option<Arc<Allocation>> {
        let known = self.known_mut(node);
        if alloc.is_none() && !known.allocations.contains_key(&id) {
            // Nothing changes, and what is shared of the node stays so.
            return None;
        }
        let view = Arc::make_mut(&mut known.view);
        let before = match &alloc {
            Some(alloc) => view.allocations.insert(id, Arc::clone(alloc)),
            None => view.allocations.remove(&id),
        };
        let counts = |a: &Arc<Allocation>| (a.holds_room(), a.phase.is_live(), a.reservation, a.learnt);
        let same = match (&before, &alloc) {
            (Some(old), Some(new)) => {
                counts(old) == counts(new)
                    && old.held == new.held
                    && old.relieves == new.relieves
                    && old.ports == new.ports
                    && old.replica == new.replica
            }
            (None, _) | (Some(_), None) => false,
        };
        if !same {
            view.sum_up();
        }
        if let Some(old) = &before
            && alloc.as_ref().is_none_or(|new| new.replica != old.replica)
        {
            self.drop_claim(node, id, &old.replica);
        }
        self.note_network_allocation(before.as_deref(), alloc.as_deref());
        if let Some(new) = alloc {
            self.note_begun(&new);
            self.put_claim(node, id, new);
        }
        before
    }

    fn drop_claim(&mut self, node: NodeId, id: AllocId, replica: &ReplicaKey) {
        let Some(slots) = self.replicas.get_mut(&replica.service) else { return };
        if slots.get_mut(&replica.slot).is_some_and(|claims| claims.drop_or_last(node, id)) {
            slots.remove(&replica.slot);
        }
        if slots.is_empty() {
            self.replicas.remove(&replica.service);
        }
    }

    fn put_claim(&mut self, node: NodeId, id: AllocId, alloc: Arc<Allocation>) {
        let slot = alloc.replica.slot;
        let Some(slots) = self.replicas.get_mut(&alloc.replica.service) else {
            let service = self.shared(&alloc.replica).service;
            self.replicas.insert(service, Paged::from_iter([(slot, Claims::One((node, id, alloc)))]));
            return;
        };
        match slots.get_mut(&slot) {
            Some(claims) => claims.put((node, id, alloc)),
            None => drop(slots.insert(slot, Claims::One((node, id, alloc)))),
        }
    }

    /// The same replica under the name by which the rest of the view knows its service: copies of one name share their
    /// text, and are told apart without reading it.
    pub(crate) fn shared(&self, replica: &ReplicaKey) -> ReplicaKey {
        let known = self.services.get_key_value(&replica.service).map_or(&replica.service, |(known, _)| known);
        ReplicaKey { service: known.clone(), slot: replica.slot }
    }
}
