//! The typed view of all records: decoded once, updated change by change, and read-only outside this module.
//!
//! The view interprets records and makes no decisions. A record that cannot be decoded changes nothing, and the engine
//! reports it. A stack's manifest takes effect only once every service that it names has arrived.

mod apply;
pub mod candidates;
mod claims;
pub(crate) mod copies;
mod cron;
mod damage;
mod dependency;
pub(crate) mod ends;
mod epochs;
mod faults;
mod first_hosts;
mod footprint;
pub(crate) mod groups;
pub(crate) mod headers;
mod http;
pub(crate) mod implicit;
mod in_force;
mod job;
pub mod journals;
mod manifest;
mod memory;
mod migration;
pub mod mounts;
pub(crate) mod moves;
pub(crate) mod network;
mod node;
mod orders;
pub(crate) mod originals;
mod origins;
mod peers;
pub(crate) mod processors;
mod public;
mod public_zone;
pub(crate) mod refusal;
mod rollout;
mod settle;
mod sites;
mod sizes;
mod stops;
mod table;
pub(crate) mod updates;
mod volume;
mod wave;
mod zones;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

pub use apply::service_key;
pub(crate) use apply::{Change, ServiceChange, manifests};
use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, Epoch, Home, Mode, MoveId, MoveOrder, NodeOrders, Origin, ReplicaKey, RevisionId, Service,
    ServiceKey, ServiceName, Sizing, Slot, StackManifest, StackName, Token, TokenId, VolumeName,
};
use dunlin_gossip::paged::PagedMap;
use dunlin_gossip::wire::{RecordId, codec};
use dunlin_placement::{Candidate, WorkloadMix, rank};
pub use epochs::next_epoch;
pub(crate) use footprint::Footprint;
pub use http::HttpRecords;
pub(crate) use http::merge_orders;
pub use in_force::InForce;
pub use job::Tally;
pub(crate) use manifest::merged;
pub use node::{KnownNode, NodeView, held, offered};
pub(crate) use orders::{Ownership, merged_orders};
pub(crate) use refusal::ActiveRefusals;
pub use refusal::RefusalView;
pub(crate) use rollout::merged_rollout;
pub use sites::{Site, Sites};
pub(crate) use sizes::merge_sizings;
pub use table::{Subjects, Table};

use self::claims::{Claim, Claims};
use self::rollout::Rollouts;
use crate::contract::{CurrentRecord, NodeConfig};
use crate::poison::Skip;

#[derive(Clone, Debug)]
struct Register {
    hlc: Hlc,
    value: Arc<Service>,
    revision: RevisionId,
    record: u64,
    footprint: Footprint,
}

/// Everything that a node knows about the cluster, decoded from records.
#[derive(Clone, Debug)]
pub struct View {
    me: NodeId,
    /// True during the first seconds of a boot, when a node of unknown state is presumed to be up.
    pub(crate) grace: bool,
    stacks: BTreeMap<StackName, (Hlc, StackManifest)>,
    /// Services that only some of a stack's concurrent manifests name. Each is in force once its record arrives.
    added: BTreeMap<StackName, BTreeMap<ServiceName, Hlc>>,
    registers: BTreeMap<ServiceKey, Register>,
    footprint: Footprint,
    deleted: BTreeMap<RecordId, settle::Deletion>,
    settled: BTreeMap<StackName, settle::StackState>,
    waves: wave::Waves,
    services: BTreeMap<ServiceKey, InForce>,
    /// The services that have hard affinity or spread rules.
    constrained: BTreeSet<ServiceKey>,
    /// Forecasts clone the view, and seldom change this.
    mounted: Arc<volume::MountIndex>,
    /// The services that use the namespaces or volumes of another service.
    with_peers: BTreeSet<ServiceKey>,
    /// The services that talk through their host.
    together: BTreeSet<ServiceKey>,
    /// Where each stack was last deployed from.
    origins: BTreeMap<StackName, Origin>,
    pub(crate) contents: originals::Contents,
    stops: stops::Stops,
    sizings: BTreeMap<ServiceKey, Arc<Sizing>>,
    moves: Table<MoveId, MoveOrder>,
    pub(crate) copies: copies::Copies,
    /// Services with `depends_on` whose revision in force has no known claim yet. True once they may start.
    dependents: BTreeMap<ServiceKey, bool>,
    nodes: PagedMap<NodeId, KnownNode>,
    /// The nodes that are neither alive nor suspect. The set is small, so checking a claim's node is fast.
    absent: BTreeSet<NodeId>,
    /// Keyed by service first, so that finding a slot does not compare service names at every step.
    replicas: BTreeMap<ServiceKey, PagedMap<Slot, Claims>>,
    refusals: BTreeMap<ReplicaKey, BTreeMap<NodeId, RefusalView>>,
    rollouts: Rollouts,
    ledgers: job::Ledgers,
    crons: cron::Crons,
    tokens: BTreeMap<TokenId, Token>,
    /// Only nodes that have orders have an entry.
    orders: BTreeMap<NodeId, Arc<NodeOrders>>,
    /// The nodes whose orders include a drain.
    drained: BTreeSet<NodeId>,
    /// The nodes whose headers list a fault of their host.
    faulted: BTreeSet<NodeId>,
    /// The nodes whose headers list stopped containers.
    with_stopped: BTreeSet<NodeId>,
    sites: Arc<Sites>,
    /// The number of nodes that have the label `zone`.
    zoned_nodes: usize,
    volumes: BTreeMap<VolumeName, Home>,
    volumes_by_node: BTreeSet<(NodeId, VolumeName)>,
    /// The volumes whose home has no data yet.
    vacant: BTreeSet<VolumeName>,
    /// The volumes with several concurrent homes.
    disputed: BTreeSet<VolumeName>,
    implicit: implicit::Index,
    addressing: network::Addressing,
    http: HttpRecords,
    public_zones: public_zone::PublicZones,
    stamps: BTreeSet<Hlc>,
    pub(crate) skip: Skip,
    /// Registers whose record on disk is damaged and not yet replaced, each with that record's stamp.
    damaged: BTreeMap<RecordId, Hlc>,
    at_hand: CurrentRecord,
}

impl View {
    pub(crate) fn new(me: NodeId) -> Self {
        let mut view = Self::empty(me);
        view.set_member(me, MemberState::Alive);
        view
    }

    /// A view without any nodes.
    pub(crate) fn empty(me: NodeId) -> Self {
        Self {
            me,
            grace: true,
            stacks: BTreeMap::new(),
            added: BTreeMap::new(),
            registers: BTreeMap::new(),
            footprint: Footprint::default(),
            deleted: BTreeMap::new(),
            settled: BTreeMap::new(),
            waves: wave::Waves::default(),
            services: BTreeMap::new(),
            constrained: BTreeSet::new(),
            mounted: Arc::default(),
            with_peers: BTreeSet::new(),
            together: BTreeSet::new(),
            origins: BTreeMap::new(),
            contents: originals::Contents::default(),
            stops: stops::Stops::default(),
            sizings: BTreeMap::new(),
            moves: Table::default(),
            copies: copies::Copies::default(),
            dependents: BTreeMap::new(),
            nodes: PagedMap::new(),
            absent: BTreeSet::new(),
            replicas: BTreeMap::new(),
            refusals: BTreeMap::new(),
            rollouts: Rollouts::default(),
            ledgers: job::Ledgers::default(),
            crons: cron::Crons::default(),
            tokens: BTreeMap::new(),
            orders: BTreeMap::new(),
            drained: BTreeSet::new(),
            faulted: BTreeSet::new(),
            with_stopped: BTreeSet::new(),
            sites: Arc::default(),
            zoned_nodes: 0,
            volumes: BTreeMap::new(),
            volumes_by_node: BTreeSet::new(),
            vacant: BTreeSet::new(),
            disputed: BTreeSet::new(),
            implicit: BTreeMap::new(),
            addressing: network::Addressing::default(),
            http: HttpRecords::default(),
            public_zones: public_zone::PublicZones::default(),
            stamps: BTreeSet::new(),
            skip: Skip::default(),
            damaged: BTreeMap::new(),
            at_hand: CurrentRecord::default(),
        }
    }

    /// Sets the poisoned and damaged records to skip, and the marker from which the shell reads the current record.
    pub(crate) fn with_config(self, config: &NodeConfig) -> Self {
        Self {
            skip: Skip::new(config.skip.clone()),
            at_hand: config.at_hand.clone(),
            damaged: config.damaged.clone(),
            ..self
        }
    }

    /// The view that node `me` would load at its boot, which lacks its own allocations.
    pub(crate) fn clone_for(&self, me: NodeId) -> Self {
        let mut view = Self { me, ..self.clone() };
        view.set_member(me, MemberState::Alive);
        let own: Vec<AllocId> = view.nodes.get(&me).into_iter().flat_map(|n| n.allocations.keys().copied()).collect();
        for id in own {
            view.set_allocation(me, id, None);
        }
        let waves: Vec<StackName> = view.waves().map(|(stack, _)| stack.clone()).collect();
        for stack in &waves {
            view.settle(stack);
        }
        view
    }

    /// This node's id.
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

    /// All known nodes.
    #[must_use]
    pub const fn nodes(&self) -> &PagedMap<NodeId, KnownNode> {
        &self.nodes
    }

    /// Tokens that were not removed.
    #[must_use]
    pub const fn tokens(&self) -> &BTreeMap<TokenId, Token> {
        &self.tokens
    }

    /// All allocations of a replica, on any node and in any phase.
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
        let claims = self.replicas.get(service).into_iter().flat_map(PagedMap::values).flat_map(Claims::as_slice);
        claims.map(|(node, id, alloc)| (*node, *id, &**alloc))
    }

    /// Looks up an allocation by node and id.
    #[must_use]
    pub fn allocation(&self, node: NodeId, id: AllocId) -> Option<&Allocation> {
        self.nodes.get(&node)?.allocations.get(&id).map(|alloc| &**alloc)
    }

    /// The service of a replica, if that replica should exist now.
    #[must_use]
    pub fn wanted(&self, replica: &ReplicaKey) -> Option<&InForce> {
        let current = self.services.get(&replica.service)?;
        let mode = match current.service.mode {
            Mode::Replicated(n) if planted(Bug::ScaleDownLeavesOne) => Mode::Replicated(n + 1),
            mode => mode,
        };
        mode.has(replica.slot).then_some(current)
    }

    /// True if a node is alive or suspect, or its state is unknown just after our boot. Its claims are valid then.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        self.is_up_state(self.nodes.get(&node).and_then(|known| known.state))
    }

    /// True for this node, and for a member that is neither suspected nor unheard of since our boot.
    pub(crate) fn is_known_alive(&self, node: NodeId) -> bool {
        node == self.me || self.nodes.get(&node).is_some_and(|known| known.state == Some(MemberState::Alive))
    }

    /// [`View::is_up`] for a member state that the caller has already looked up.
    pub(crate) fn is_up_state(&self, state: Option<MemberState>) -> bool {
        match state {
            Some(MemberState::Alive | MemberState::Suspect) => true,
            Some(MemberState::Down) if planted(Bug::DownOwnerKept) => true,
            Some(MemberState::Down | MemberState::Left) => false,
            None => self.grace,
        }
    }

    /// True if a replica needs no new claim: it has a live one, or it has ended permanently at this revision. A
    /// job's slot whose result was lost with its node has not.
    #[must_use]
    pub fn is_taken(&self, replica: &ReplicaKey, revision: RevisionId) -> bool {
        let claims = self.claims(replica);
        let takes_care = |(node, _, alloc): &Claim| self.covers(*node, alloc, revision);
        // The newest claim nearly always decides, which saves looking up the nodes of older claims.
        claims.iter().max_by_key(|(_, _, alloc)| alloc.epoch).is_some_and(takes_care)
            || (claims.len() > 1 && claims.iter().any(takes_care))
            || self.is_finished(replica, revision)
            || self.find_end(replica, revision).is_some()
    }

    fn covers(&self, node: NodeId, alloc: &Allocation, revision: RevisionId) -> bool {
        let has_ended = || !alloc.holds_resources() && alloc.revision == revision && self.is_current_run(alloc);
        let is_lost = || self.is_result_lost(node, alloc) || (self.is_lending(alloc) && !self.is_owner_up(node));
        (alloc.phase.is_live() && self.is_owner_up(node)) || (has_ended() && !is_lost())
    }

    /// True if no allocation at this revision covers the replica, and it has not ended at this revision.
    pub(crate) fn is_superseded(&self, replica: &ReplicaKey, revision: RevisionId) -> bool {
        let mut new = self.of_replica(replica).filter(|(_, _, alloc)| alloc.revision == revision);
        !new.any(|(node, _, alloc)| self.covers(node, alloc, revision)) && self.find_end(replica, revision).is_none()
    }

    /// The wanted replicas that have no owner or only a drained one. Of a global service, only this node's slot counts.
    pub(crate) fn untaken(&self) -> Vec<ReplicaKey> {
        let mut untaken = self.leaving();
        let all_stand = self.nodes.values().all(|known| self.is_up_state(known.state));
        for (service, current) in &self.services {
            let slots = self.untaken_of(service, current, all_stand).into_iter();
            untaken.extend(slots.map(|slot| ReplicaKey { service: service.clone(), slot }));
        }
        untaken
    }

    fn untaken_of(&self, service: &ServiceKey, current: &InForce, all_stand: bool) -> Vec<Slot> {
        let slots = self.replicas.get(service).into_iter().flatten();
        let is_taken = |claims: &[Claim]| {
            claims.iter().any(|(node, _, alloc)| {
                (all_stand && alloc.phase.is_live()) || self.covers(*node, alloc, current.revision)
            })
        };
        let mut taken = slots.filter(|(_, claims)| is_taken(claims.as_slice())).map(|(slot, _)| *slot).peekable();
        let mut is_untaken = |slot: &Slot| {
            while taken.next_if(|other| other < slot).is_some() {}
            taken.peek() != Some(slot)
        };
        let is_open = |slot: &Slot| self.is_open_slot(&ReplicaKey { service: service.clone(), slot: *slot }, current);
        match current.service.mode {
            Mode::Replicated(n) => (1..=n).map(Slot::Number).filter(|slot| is_untaken(slot) && is_open(slot)).collect(),
            Mode::Job(_) => {
                let slots = (1..=self.last_open(service, current)).map(Slot::Number);
                slots.filter(|slot| is_untaken(slot) && is_open(slot)).collect()
            }
            Mode::Cron(_) => self.open_runs(service).filter(|slot| is_untaken(slot) && is_open(slot)).collect(),
            Mode::Global | Mode::GlobalJob(_) => {
                let own = Slot::Node(self.me);
                (is_untaken(&own) && is_open(&own)).then_some(own).into_iter().collect()
            }
        }
    }

    /// The highest known epoch of a replica.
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

    /// The number of placement candidates.
    pub(crate) fn count_candidates(&self) -> usize {
        self.nodes.values().filter(|known| known.is_eligible()).count()
    }

    /// Iterates over the placement candidates without allocating.
    pub(crate) fn each_candidate(&self) -> impl Iterator<Item = Candidate<'_>> {
        self.nodes.iter().filter_map(|(node, known)| self.candidate(*node, known))
    }

    /// This node as a placement candidate.
    pub(crate) fn own_candidate(&self) -> Option<Candidate<'_>> {
        self.find_candidate(self.me)
    }

    /// A node as a placement candidate, if it is one.
    pub(crate) fn find_candidate(&self, node: NodeId) -> Option<Candidate<'_>> {
        self.candidate(node, self.nodes.get(&node)?)
    }

    fn candidate<'a>(&'a self, node: NodeId, known: &'a KnownNode) -> Option<Candidate<'a>> {
        let header = known.eligible()?;
        let totals = known.totals();
        Some(Candidate {
            node,
            header,
            room: totals.room,
            units: &totals.units,
            after_stops: (totals.room_soon, &totals.units_soon),
            learnt: totals.learnt,
            taken: &totals.taken,
            // Replicas that are leaving a drained node do not count for affinities.
            services: if self.is_drained(node) { &[] } else { &totals.services },
            orders: self.orders_of(node),
            hash: known.hash,
            weight: known.weight,
        })
    }

    /// The cluster-wide inputs of placement: typical device requests (if any node has devices), anti-affinities and
    /// volume homes.
    #[must_use]
    pub fn mix(&self) -> WorkloadMix {
        let alive = self.nodes.len();
        let times = |mode: Mode| mode.count().map_or(alive as u64, u64::from);
        let mut mix = WorkloadMix::default();
        if self.nodes.values().any(|node| !node.units().is_empty()) {
            mix = WorkloadMix::of(
                self.services.values().map(|current| (&current.service.spec, times(current.service.mode))),
            );
        }
        mix.with_anti_affinities(self.anti_affinities())
            .with_homes(self.homes())
            .with_default_zones(self.default_zones())
    }

    /// True if this node has seen a write with this stamp, and no batch with that stamp is still incomplete.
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

    /// Sets or removes a service without a record. Only forecasts and tests use this.
    pub(crate) fn suppose(&mut self, key: &ServiceKey, service: Option<Service>) {
        match service {
            None => {
                self.services.remove(key);
            }
            Some(service) => {
                let revision = RevisionId(hash64(&codec::encode(&service.spec)));
                let current = InForce { service: Arc::new(service), revision, hlc: Hlc::default(), record: 0 };
                self.services.insert(key.clone(), current);
            }
        }
        self.recount(key);
        self.update_indexes(key);
    }

    /// True if a stack's deploy is complete, readable and undamaged here. Otherwise its replicas must not be stopped.
    #[must_use]
    pub fn is_stack_intact(&self, stack: &StackName) -> bool {
        self.is_whole(stack) && !self.skip.registers.contains(&RecordId::stack(stack)) && !self.is_damaged(stack)
    }

    /// The registers that this node skips because a handler panicked on them.
    pub fn left_out(&self) -> impl Iterator<Item = &RecordId> {
        self.skip.registers.iter()
    }

    /// Sets or removes an allocation, and returns the previous one.
    pub(crate) fn set_allocation(
        &mut self,
        node: NodeId,
        id: AllocId,
        alloc: Option<Arc<Allocation>>,
    ) -> Option<Arc<Allocation>> {
        let known = self.known_mut(node);
        if alloc.is_none() && !known.allocations.contains_key(&id) {
            // Return early, so that `make_mut` does not copy the shared node view.
            return None;
        }
        let view = Arc::make_mut(&mut known.view);
        let before = match &alloc {
            Some(alloc) => view.allocations.insert(id, Arc::clone(alloc)),
            None => view.allocations.remove(&id),
        };
        view.discard_totals();
        if let Some(old) = &before
            && alloc.as_ref().is_none_or(|new| new.replica != old.replica)
        {
            self.drop_claim(node, id, &old.replica);
        }
        self.note_network_allocation(before.as_deref(), alloc.as_deref());
        if let Some(new) = alloc {
            self.note_started(&new);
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
            let service = alloc.replica.service.clone();
            self.replicas.insert(service, PagedMap::from_iter([(slot, Claims::One((node, id, alloc)))]));
            return;
        };
        match slots.get_mut(&slot) {
            Some(claims) => claims.put((node, id, alloc)),
            None => {
                slots.insert(slot, Claims::One((node, id, alloc)));
            }
        }
    }
}
