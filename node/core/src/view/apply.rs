//! From a changed register to a changed world, and to what exactly changed in it.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::Ipv4Addr;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Affinity, Allocation, Placing, ReplicaKey, RevisionId, Service, ServiceKey, ServiceName, StackManifest, StackName,
    Token, TokenId, VolumeName,
};
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::{Class, Kind, Record, RecordId, codec};

use super::{InForce, Register, View};
use crate::placement::{self, Avoided};
use crate::poison;
use crate::view::merged;

/// Stamps remembered for readers of their own writes.
const MAX_STAMPS: usize = 4_096;

/// A service that came into force, changed, or went.
#[derive(Clone, Debug)]
pub(crate) struct ServiceChange {
    pub(crate) service: ServiceKey,
    pub(crate) before: Option<InForce>,
}

/// What a record changed in the world.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// Nothing that means anything here.
    Nothing,
    /// Services in force changed.
    Services(Vec<ServiceChange>),
    /// Something of a service's rollout changed, and with it perhaps what is in force.
    Rollout {
        /// Whose.
        service: ServiceKey,
        /// What came into force, changed or went.
        services: Vec<ServiceChange>,
    },
    /// An allocation of another node changed.
    Allocation {
        /// Whose.
        node: NodeId,
        /// What it was.
        before: Option<Arc<Allocation>>,
        /// What it is.
        after: Option<Arc<Allocation>>,
        /// Its service waited for others until this claim.
        begins: bool,
    },
    /// A node's header came, changed or went.
    Header(NodeId),
    /// Somebody refuses a replica, or no longer.
    Refusal(ReplicaKey),
    /// A slot of a job is finished, or that is no longer held.
    Finish(ReplicaKey),
    /// A stack's wave began, or a node said something of it.
    Wave(StackName, Option<NodeId>),
    /// A token came or went.
    Token(TokenId),
    /// Something else is ordered of a node.
    Orders(NodeId),
    /// A volume has another home, or none any more.
    Volume {
        /// Which.
        volume: VolumeName,
        /// It had one with data.
        had_data: bool,
    },
    /// A service has another virtual address.
    VirtualAddress {
        /// Whose.
        service: ServiceKey,
        /// The old address.
        from: Ipv4Addr,
        /// The new address.
        to: Ipv4Addr,
    },
    /// The record's meaning could not be read.
    Unreadable,
    /// The record's meaning is left out.
    LeftOut,
}

/// The revision of a specification: the hash of its bytes as its author wrote them, which follow the mode. Fields that this
/// version does not know are part of it, so that all nodes name a revision alike.
pub(super) fn revision(record: &Record, service: &Service) -> RevisionId {
    let mode = codec::encode(&service.mode).len();
    RevisionId(hash64(record.payload().and_then(|payload| payload.get(mode..)).unwrap_or_default()))
}

impl View {
    /// Everything that a state holds, at boot. Returns the records whose meaning could not be read.
    pub(crate) fn load(&mut self, state: &State, now: Instant, wall: Wall) -> Vec<RecordId> {
        let kinds = [
            // First, so that nothing is in force for a moment that failed long ago. Of a global service the more
            // failures are borne the more nodes there are.
            (Class::OneWriter, Kind::HEADER),
            (Class::ManyWriters, Kind::REVISION),
            (Class::ManyWriters, Kind::FAILURE),
            (Class::ManyWriters, Kind::FINISH),
            (Class::ManyWriters, Kind::ROLLOUT),
            (Class::ManyWriters, Kind::SERVICE),
            (Class::ManyWriters, Kind::STACK),
            (Class::ManyWriters, Kind::STAGED),
            (Class::ManyWriters, Kind::WAVE),
            (Class::ManyWriters, Kind::TOKEN),
            (Class::OneWriter, Kind::VERDICT),
            (Class::ManyWriters, Kind::NODE_ORDERS),
            (Class::ManyWriters, Kind::VOLUME),
            (Class::ManyWriters, Kind::NETWORK_POOLS),
            (Class::ManyWriters, Kind::VIRTUAL_ADDRESS),
            (Class::ManyWriters, Kind::RESTING_SUBNET),
            (Class::OneWriter, Kind::ALLOCATION),
            (Class::OneWriter, Kind::REFUSAL),
            // Only for its stamp.
            (Class::GrowOnly, Kind::REMOVAL),
        ];
        let of_kind = |(class, kind)| state.of_kind(class, kind).map(|(id, _)| id.clone());
        self.load_some(state, kinds.into_iter().flat_map(of_kind), now, wall)
    }

    /// Some registers of a state, at boot. Returns those whose meaning could not be read.
    pub(crate) fn load_some(
        &mut self,
        state: &State,
        ids: impl IntoIterator<Item = RecordId>,
        now: Instant,
        wall: Wall,
    ) -> Vec<RecordId> {
        let me = self.me;
        let others = ids.into_iter().filter(|id| id.writer() != Some(me));
        others.filter(|id| matches!(self.apply(state, id, now, wall), Change::Unreadable)).collect()
    }

    /// Takes note of a changed register. Own one-writer records never come here: their author knows better.
    pub(crate) fn apply(&mut self, state: &State, id: &RecordId, now: Instant, wall: Wall) -> Change {
        let siblings = state.siblings(id);
        // Nearly always it is the only one, and no search by order is needed to tell which of them is in force.
        let record = match siblings {
            [] | [_] => siblings.first().filter(|record| record.payload().is_some()),
            _ => state.value(id),
        };
        match (id.class, id.kind) {
            (Class::OneWriter, _) => {}
            // What they name may come later, and `holds` knows only of the last one whether it has.
            (Class::ManyWriters, Kind::STACK | Kind::WAVE) => self.stamp(siblings.iter().map(Record::hlc).max()),
            (Class::ManyWriters | Class::GrowOnly, _) => {
                siblings.iter().for_each(|record| self.stamp(Some(record.hlc())));
            }
        }
        self.note_repair(id, siblings);
        if self.skip.leaves_out(id, state) {
            return Change::LeftOut;
        }
        self.at_hand.take(record.map_or(0, Record::hash));
        if matches!((id.class, id.kind), (Class::ManyWriters, Kind::SERVICE | Kind::ROLLOUT)) {
            self.note_deleted(state, id);
        }
        let change = match (id.class, id.kind) {
            (Class::ManyWriters, Kind::SERVICE) => {
                self.choose_way(state, id);
                self.apply_service(id, record)
            }
            (Class::ManyWriters, Kind::STACK) => self.apply_stack(state, id),
            (Class::ManyWriters, Kind::ROLLOUT) => self.apply_rollout(state, id),
            (Class::ManyWriters, Kind::REVISION) => self.apply_revision(id, record),
            (Class::ManyWriters, Kind::FAILURE) => self.apply_failure(id, record),
            (Class::ManyWriters, Kind::FINISH) => self.apply_finish(state, id),
            (Class::ManyWriters, Kind::WAVE) => self.apply_wave(state, id),
            (Class::ManyWriters, Kind::STAGED) => self.apply_staged(id, record),
            (Class::OneWriter, Kind::VERDICT) => self.apply_verdict(id, record),
            (Class::ManyWriters, Kind::TOKEN) => self.apply_token(id, record),
            (Class::ManyWriters, Kind::NODE_ORDERS) => self.apply_orders(state, id),
            (Class::ManyWriters, Kind::VOLUME) => self.apply_volume(state, id),
            (Class::ManyWriters, Kind::NETWORK_POOLS | Kind::VIRTUAL_ADDRESS | Kind::RESTING_SUBNET) => {
                self.apply_network(state, id)
            }
            (Class::OneWriter, Kind::HEADER) => self.apply_header(id, record),
            (Class::OneWriter, Kind::ALLOCATION) => self.apply_allocation(id, record),
            (Class::OneWriter, Kind::REFUSAL) => self.apply_refusal(id, record, now, wall),
            (Class::GrowOnly, Kind::SETTLED) => self.apply_settled(state),
            (Class::ManyWriters | Class::OneWriter | Class::GrowOnly, _) => Change::Nothing,
        };
        if let Some(node) = id.writer().filter(|_| record.is_none()) {
            self.drop_if_gone(node);
        }
        change
    }

    fn stamp(&mut self, hlc: Option<Hlc>) {
        self.stamps.extend(hlc);
        if self.stamps.len() > MAX_STAMPS {
            self.stamps.pop_first();
        }
    }

    fn apply_service(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        let Some(key) = service_key(&id.key) else { return Change::Unreadable };
        match record {
            Some(record) => {
                let Some(service) = record.read_as::<Service>() else { return Change::Unreadable };
                poison::panic_if_poisoned_for_tests(&service, "read");
                self.registers.insert(key.clone(), reading(record, service));
            }
            None => drop(self.registers.remove(&key)),
        }
        self.settle_service(&key)
    }

    fn apply_stack(&mut self, state: &State, id: &RecordId) -> Change {
        let name = core::str::from_utf8(&id.key).ok().and_then(|text| StackName::new(text).ok());
        let Some(name) = name else { return Change::Unreadable };
        let Some(manifests) = manifests(state.siblings(id)) else { return Change::Unreadable };
        let siblings = manifests.into_iter().map(|(record, manifest)| (record.hlc(), manifest)).collect();
        self.added.remove(&name);
        match merged(siblings) {
            Some((manifest, added)) => {
                self.stacks.insert(name.clone(), manifest);
                if !added.is_empty() {
                    self.added.insert(name.clone(), added);
                }
            }
            None => {
                self.stacks.remove(&name);
            }
        }
        self.settle_named(state, &name)
    }

    /// What is not held of hours that are settled does not come any more. Who joins may hear that last.
    fn apply_settled(&mut self, state: &State) -> Change {
        let waiting: Vec<StackName> = self.stacks.keys().filter(|stack| !self.is_whole(stack)).cloned().collect();
        let mut changes = Vec::new();
        for stack in &waiting {
            if let Change::Services(services) = self.settle_named(state, stack) {
                changes.extend(services);
            }
        }
        if changes.is_empty() { Change::Nothing } else { Change::Services(changes) }
    }

    /// Settles a stack after a look at what its manifest names: that may have been deleted before this boot.
    fn settle_named(&mut self, state: &State, stack: &StackName) -> Change {
        if let Some((_, manifest)) = self.stacks.get(stack) {
            let key = |service: &ServiceName| ServiceKey { stack: stack.clone(), service: service.clone() };
            let services = manifest.services.keys().map(|service| RecordId::service(&key(service)));
            let rollouts = manifest.rollouts.keys().map(|service| RecordId::rollout(&key(service)));
            let named: Vec<RecordId> = services.chain(rollouts).collect();
            named.iter().for_each(|id| self.note_deleted(state, id));
        }
        self.settle(stack)
    }

    /// Notes whether a register was deleted. So was what a manifest names that is of a settled hour and not held: there the
    /// deletion is forgotten as well.
    fn note_deleted(&mut self, state: &State, id: &RecordId) {
        let forgotten = || {
            let ServiceKey { stack, service } = service_key(&id.key)?;
            let (_, manifest) = self.stacks.get(&stack)?;
            let stamps = if id.kind == Kind::ROLLOUT { &manifest.rollouts } else { &manifest.services };
            stamps.get(&service).copied().filter(|stamp| *stamp < state.settled_below())
        };
        let last = state.siblings(id).iter().map(Record::hlc).max().or_else(forgotten);
        match last.filter(|_| state.value(id).is_none()) {
            Some(hlc) => self.deleted.insert(id.clone(), hlc),
            None => self.deleted.remove(id),
        };
    }

    /// A service is wanted otherwise, or no longer: so may be its rules about who else is there, and its data.
    pub(super) fn note_rules(&mut self, service: &ServiceKey) {
        let spec = self.services.get(service).map(|force| &force.service.spec);
        if spec
            .is_some_and(|spec| placement::has_hard_rules(&spec.placing) || spec.data(&service.stack).next().is_some())
        {
            self.particular.insert(service.clone());
        } else {
            self.particular.remove(service);
        }
        if spec.is_some_and(|spec| spec.workload.peers().next().is_some()) {
            self.with_peers.insert(service.clone());
        } else {
            self.with_peers.remove(service);
        }
    }

    /// The services with rules about who else is there that must hold, and what they say.
    fn rules(&self) -> impl Iterator<Item = (&ServiceKey, &Placing)> {
        self.particular.iter().filter_map(|key| Some((key, &self.services.get(key)?.service.spec.placing)))
    }

    /// Who must keep away from whom.
    pub(crate) fn avoided(&self) -> Avoided {
        Avoided::of(self.rules())
    }

    /// True if where replicas of a service are decides where those of some service can be.
    pub(crate) fn is_minded(&self, service: &ServiceKey) -> bool {
        self.rules().any(|(key, placing)| {
            // Who must keep away from others keeps them away as well.
            let is_own = |a: &Affinity| a.anti && key == service;
            let mut hard = placing.affinities.iter().filter(|affinity| affinity.weight.is_none());
            (key == service && (placing.max_per_node.is_some() || !placing.skews.is_empty()))
                || hard.any(|affinity| is_own(affinity) || affinity.meant(&key.stack) == *service)
        })
    }

    /// True if one of two services must keep away from the other, which on one node they do not.
    pub(crate) fn are_apart(&self, one: &ServiceKey, other: &ServiceKey) -> bool {
        let shuns = |own: &ServiceKey, other: &ServiceKey| {
            let force = self.particular.get(own).and_then(|own| self.services.get(own));
            force.is_some_and(|force| placement::shuns(own, &force.service.spec.placing, other))
        };
        shuns(one, other) || shuns(other, one)
    }

    /// The services of a stack that are in force.
    pub fn services_of<'a>(&'a self, stack: &'a StackName) -> impl Iterator<Item = (&'a ServiceKey, &'a InForce)> {
        self.services.range(ServiceKey::before_all(stack)..).take_while(move |(key, _)| key.stack == *stack)
    }

    /// What was added to a stack at the same time as something else, as far as it is held.
    pub(crate) fn added<'a>(&'a self, stack: &'a StackName) -> impl Iterator<Item = (ServiceName, Hlc)> + use<'a> {
        let is_held = |name: &ServiceName| {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            self.registers.contains_key(&key)
        };
        let all = self.added.get(stack).into_iter().flatten();
        all.filter(move |(name, _)| is_held(name)).map(|(name, stamp)| (name.clone(), *stamp))
    }

    /// The current registers of a stack's services: value and stamp, removed ones left out.
    pub(crate) fn held<'a>(
        &'a self,
        stack: &'a StackName,
    ) -> impl Iterator<Item = (&'a ServiceKey, &'a Arc<Service>, Hlc)> {
        let all = self.registers.range(ServiceKey::before_all(stack)..);
        all.take_while(move |(key, _)| key.stack == *stack).map(|(key, r)| (key, &r.value, r.hlc))
    }

    fn apply_token(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        let Some(bytes) = id.key.first_chunk::<8>() else { return Change::Unreadable };
        let token_id = TokenId(u64::from_be_bytes(*bytes));
        match record {
            Some(record) => {
                let Some(token) = record.read_as::<Token>() else { return Change::Unreadable };
                self.tokens.insert(token_id, token);
            }
            None => {
                self.tokens.remove(&token_id);
            }
        }
        Change::Token(token_id)
    }

    fn apply_header(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        let Some(node) = id.writer() else { return Change::Unreadable };
        let header = match record {
            Some(record) => {
                let Some(header) = record.header() else { return Change::Unreadable };
                Some(Arc::clone(header))
            }
            None => None,
        };
        if self.set_header(node, header) { Change::Header(node) } else { Change::Nothing }
    }

    fn apply_allocation(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        let (Some(node), Some(alloc)) = (id.writer(), id.alloc_id()) else { return Change::Unreadable };
        let after = match record {
            Some(record) => {
                let Some(allocation) = record.allocation() else { return Change::Unreadable };
                Some(Arc::clone(allocation))
            }
            None => None,
        };
        let waits = |view: &Self| after.as_ref().is_some_and(|claim| view.is_unbegun(&claim.replica.service));
        let waited = waits(self);
        let before = self.set_allocation(node, alloc, after.clone());
        let begins = waited && !waits(self);
        let same = match (&before, &after) {
            (Some(old), Some(new)) => old.acts_like(new),
            (None, None) => true,
            (None, Some(_)) | (Some(_), None) => false,
        };
        if same { Change::Nothing } else { Change::Allocation { node, before, after, begins } }
    }
}

/// What a service's record says.
pub(super) fn reading(record: &Record, service: Service) -> Register {
    let revision = revision(record, &service);
    Register { hlc: record.hlc(), value: Arc::new(service), revision, record: record.hash() }
}

/// The manifests among a stack's records, in canonical order; none if one of them cannot be read.
pub(crate) fn manifests(siblings: &[Record]) -> Option<Vec<(&Record, StackManifest)>> {
    let live = siblings.iter().filter(|record| record.payload().is_some());
    live.map(|record| Some((record, record.read_as()?))).collect()
}

/// The service that a register's key names.
pub(crate) fn service_key(key: &[u8]) -> Option<ServiceKey> {
    let (stack, service) = core::str::from_utf8(key).ok()?.split_once('/')?;
    Some(ServiceKey { stack: StackName::new(stack).ok()?, service: ServiceName::new(service).ok()? })
}
