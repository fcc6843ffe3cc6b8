//! Applies a changed register to the view, and reports what changed.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::Ipv4Addr;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Affinity, Allocation, DataGroup, GroupId, OldData, OldDataId, PlacementRules, ReplicaKey, RevisionId, Service,
    ServiceKey, ServiceName, SizeDecision, StackManifest, StackName, Succession, Token, TokenId, VolumeName,
};
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::{ActualKind, Class, DesiredKind, FactKind, Kind, Record, RecordId, codec};
use dunlin_placement::{self as placement, AntiAffinities};

use super::{Footprint, InForce, Register, View};
use crate::poison;
use crate::view::merged;

/// How many stamps are remembered for read-your-writes requests.
const MAX_STAMPS: usize = 4_096;

/// A service that was added, changed or removed.
#[derive(Clone, Debug)]
pub(crate) struct ServiceChange {
    pub(crate) service: ServiceKey,
    pub(crate) before: Option<InForce>,
}

/// The effect of a record on the view.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// Nothing relevant changed.
    Nothing,
    /// Services in force changed.
    Services(Vec<ServiceChange>),
    /// A service's rollout changed, which may also change the revision in force.
    Rollout {
        /// The service of the rollout.
        service: ServiceKey,
        /// The services that were added, changed or removed as a result.
        services: Vec<ServiceChange>,
    },
    /// An allocation of another node changed.
    Allocation {
        /// The node that owns the allocation.
        node: NodeId,
        /// The previous value.
        before: Option<Arc<Allocation>>,
        /// The new value.
        after: Option<Arc<Allocation>>,
        /// True if this claim is the first of a service that was waiting for its dependencies.
        begins: bool,
    },
    /// A node's header was added, changed or removed.
    Header(NodeId),
    /// A refusal of the replica was added or removed.
    Refusal(ReplicaKey),
    /// The finish record of a job's slot was added or removed.
    Finish(ReplicaKey),
    /// A stack's wave started, or a node reported its verdict.
    Wave(StackName, Option<NodeId>),
    /// The record of a service's stop was added, changed or removed.
    Stop(ServiceKey),
    /// The size record of a service was added, changed or removed.
    Sizing {
        /// The service.
        service: ServiceKey,
        /// The decision that is new.
        decision: Option<Box<SizeDecision>>,
        /// The service's change, if its number of replicas differs.
        services: Vec<ServiceChange>,
    },
    /// A join token was added or removed.
    Token(TokenId),
    /// A node's orders changed.
    Orders(NodeId),
    /// A volume's home changed or was removed.
    Volume {
        /// The volume's name.
        volume: VolumeName,
        /// True if the previous home had data.
        had_data: bool,
    },
    /// An order to move data was added, changed or removed.
    Move,
    /// The record of a stack's update was added, changed or removed.
    Update,
    /// The record of a group of data was added, changed or removed.
    Group {
        /// The group.
        id: GroupId,
        /// The previous value.
        before: Option<Arc<DataGroup>>,
    },
    /// The protection of a volume or of the cluster was set.
    Protection,
    /// A record of old data was added, changed or removed.
    OldData { id: OldDataId, before: Option<Arc<OldData>> },
    /// The record of a group's failover was added, changed or removed.
    Succession {
        /// The group.
        id: GroupId,
        /// The previous value.
        before: Option<Arc<Succession>>,
    },
    /// A service has another virtual address.
    VirtualAddress {
        /// The service.
        service: ServiceKey,
        /// The old address.
        from: Ipv4Addr,
        /// The new address.
        to: Ipv4Addr,
    },
    /// The record could not be decoded.
    Unreadable,
    /// The record is poisoned and was skipped.
    LeftOut,
}

/// The kinds that the view loads at boot, in order.
///
/// Headers and rollout records come first, so that a revision that failed long ago is never briefly in force. The
/// number of failures that a global service tolerates depends on the number of nodes. Removals only give their stamps.
const LOADED: [Kind; 38] = [
    Kind::HEADER,
    Kind::REVISION,
    Kind::FAILURE,
    Kind::FINISH,
    Kind::ROLLOUT,
    Kind::ORIGIN,
    Kind::ORIGINAL_CONTENT,
    Kind::STOPPED,
    Kind::SIZING,
    Kind::SERVICE,
    Kind::STACK,
    Kind::STAGED,
    Kind::WAVE,
    Kind::TOKEN,
    Kind::VERDICT,
    Kind::NODE_ORDERS,
    Kind::VOLUME,
    Kind::DATA_MOVE,
    Kind::DATA_GROUP,
    Kind::PROTECTION,
    Kind::OLD_DATA,
    Kind::SUCCESSION,
    Kind::UPDATE,
    Kind::NETWORK_POOLS,
    Kind::VIRTUAL_ADDRESS,
    Kind::RESTING_SUBNET,
    Kind::FLOATING_ADDRESS,
    Kind::FIRST_HOSTS,
    Kind::PUBLIC_ZONE,
    Kind::ROUTE_SETTINGS,
    Kind::CREDENTIAL,
    Kind::SITE_CERTIFICATE,
    Kind::CERTIFICATE_ORDER,
    Kind::BACKUP_TARGET,
    Kind::ACCESS,
    Kind::ALLOCATION,
    Kind::REFUSAL,
    Kind::REMOVAL,
];

/// The kinds that are read from the state when they are needed.
const NOT_LOADED: [Kind; 21] = [
    Kind::HOST_NAME,
    Kind::LAST_IMAGE,
    Kind::USER,
    Kind::AUDIT,
    Kind::PROVENANCE,
    Kind::VOTERS,
    Kind::NOTIFY_TARGET,
    Kind::NOTIFY_STATUS,
    Kind::BACKUP_STATUS,
    Kind::INCIDENT,
    Kind::SECRET,
    Kind::REGISTRY_LOGIN,
    Kind::HOURS,
    Kind::AWAY,
    Kind::DECLARED,
    Kind::MISSED,
    Kind::ACCEPTED,
    Kind::PROMISED,
    Kind::EPOCH_LIMIT,
    Kind::ROSTER,
    Kind::SETTLED,
];

const _: () = assert!(LOADED.len() + NOT_LOADED.len() == Kind::ALL.len(), "add the new kind to one of the two lists");

/// Computes a revision: the hash of the specification's bytes as written, which follow the mode in the payload. Unknown
/// fields are included, so all versions of dunlin agree on the revision.
pub(super) fn revision(record: &Record, service: &Service) -> RevisionId {
    let mode = codec::encode(&service.mode).len();
    RevisionId(hash64(record.payload().and_then(|payload| payload.get(mode..)).unwrap_or_default()))
}

impl View {
    /// Loads the whole state at boot. Returns the records that could not be decoded.
    pub(crate) fn load(&mut self, state: &State, now: Instant, wall: Wall) -> Vec<RecordId> {
        let ids = LOADED.into_iter().flat_map(|kind| state.of_kind(kind)).map(|(id, _)| id.clone());
        self.load_some(state, ids, now, wall)
    }

    /// Loads the given registers at boot. Returns those that could not be decoded.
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

    /// Applies a changed register. This node's own one-writer records never come here: it sets them directly.
    pub(crate) fn apply(&mut self, state: &State, id: &RecordId, now: Instant, wall: Wall) -> Change {
        let siblings = state.siblings(id);
        // A register nearly always has one record, which needs no search for the winner.
        let record = match siblings {
            [] | [_] => siblings.first().filter(|record| record.payload().is_some()),
            _ => state.value(id),
        };
        match (id.class, id.kind) {
            (Class::OneWriter, _) => {}
            // Record only the newest stamp: services may arrive later, and `holds` checks that only for the newest.
            (Class::ManyWriters, Kind::STACK | Kind::WAVE) => self.stamp(siblings.iter().map(Record::hlc).max()),
            (Class::ManyWriters | Class::GrowOnly, _) => {
                for record in siblings {
                    self.stamp(Some(record.hlc()));
                }
            }
        }
        self.note_repair(id, siblings);
        if self.skip.should_skip(id, state) {
            return Change::LeftOut;
        }
        self.at_hand.take(record.map_or(0, Record::hash));
        let change = match id.class {
            Class::ManyWriters => self.apply_desired(state, id, record),
            Class::OneWriter => self.apply_actual(id, record, now, wall),
            Class::GrowOnly => match FactKind::of(id) {
                Some(FactKind::Settled) => self.apply_settled(state),
                Some(FactKind::Roster | FactKind::Removal) | None => Change::Nothing,
            },
        };
        if let Some(node) = id.writer().filter(|_| record.is_none()) {
            self.drop_if_gone(node);
        }
        change
    }

    fn apply_desired(&mut self, state: &State, id: &RecordId, record: Option<&Record>) -> Change {
        let Some(kind) = DesiredKind::of(id) else { return Change::Nothing };
        match kind {
            DesiredKind::Service => {
                self.note_deleted(state, id);
                self.remerge_rollout(state, id);
                self.apply_service(id, record)
            }
            DesiredKind::Rollout => {
                self.note_deleted(state, id);
                self.apply_rollout(state, id)
            }
            DesiredKind::Stack => {
                self.addressing.deploys += 1;
                self.apply_stack(state, id)
            }
            DesiredKind::FirstHosts => self.apply_first_hosts(state, id),
            DesiredKind::Revision => self.apply_revision(id, record),
            DesiredKind::Failure => self.apply_failure(id, record),
            DesiredKind::Finish => self.apply_finish(state, id),
            DesiredKind::Wave => self.apply_wave(state, id),
            DesiredKind::Staged => self.apply_staged(id, record),
            DesiredKind::Token => self.apply_token(id, record),
            DesiredKind::NodeOrders => self.apply_orders(state, id),
            DesiredKind::Volume => self.apply_volume(state, id),
            DesiredKind::DataMove => self.apply_move(state, id),
            DesiredKind::DataGroup => self.apply_group(state, id),
            DesiredKind::Protection => self.apply_protection(id, record),
            DesiredKind::OldData => self.apply_old_data(id, record),
            DesiredKind::Update => self.apply_update(state, id),
            DesiredKind::Succession => self.apply_succession(state, id),
            DesiredKind::NetworkPools
            | DesiredKind::VirtualAddress
            | DesiredKind::RestingSubnet
            | DesiredKind::FloatingAddress => self.apply_network(state, id),
            DesiredKind::RouteSettings
            | DesiredKind::Access
            | DesiredKind::Credential
            | DesiredKind::SiteCertificate
            | DesiredKind::CertificateOrder => self.apply_http(state, id),
            DesiredKind::PublicZone => self.apply_public_zone(id, record),
            DesiredKind::Origin => self.apply_origin(id, record),
            DesiredKind::OriginalContent => self.apply_original_content(id, record),
            DesiredKind::Sizing => self.apply_sizing(state, id),
            DesiredKind::Stopped => self.apply_stop(id, record),
            DesiredKind::BackupTarget => self.apply_backup_target(state, id),
            DesiredKind::Provenance | DesiredKind::BackupStatus | DesiredKind::User | DesiredKind::Audit => {
                Change::Nothing
            }
            DesiredKind::Voters | DesiredKind::RegistryLogin | DesiredKind::Secret | DesiredKind::HostName => {
                Change::Nothing
            }
            DesiredKind::NotifyTarget | DesiredKind::NotifyStatus | DesiredKind::Incident => Change::Nothing,
            DesiredKind::LastImage => Change::Nothing,
        }
    }

    fn apply_actual(&mut self, id: &RecordId, record: Option<&Record>, now: Instant, wall: Wall) -> Change {
        let Some(kind) = ActualKind::of(id) else { return Change::Nothing };
        match kind {
            ActualKind::Header => self.apply_header(id, record),
            ActualKind::Allocation => self.apply_allocation(id, record),
            ActualKind::Refusal => self.apply_refusal(id, record, now, wall),
            ActualKind::Verdict => self.apply_verdict(id, record),
            ActualKind::Hours | ActualKind::Away | ActualKind::Declared | ActualKind::Missed => Change::Nothing,
            ActualKind::Accepted | ActualKind::Promised | ActualKind::EpochLimit => Change::Nothing,
        }
    }

    fn stamp(&mut self, hlc: Option<Hlc>) {
        self.stamps.extend(hlc);
        if self.stamps.len() > MAX_STAMPS {
            self.stamps.pop_first();
        }
    }

    fn apply_service(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        let Some(key) = service_key(&id.key) else { return Change::Unreadable };
        let before = self.footprint_of(&key);
        match record {
            Some(record) => {
                let Some(service) = record.read_as::<Service>() else { return Change::Unreadable };
                poison::panic_if_poisoned_for_tests(&service, "read");
                self.registers.insert(key.clone(), decode_register(record, service));
            }
            None => {
                self.registers.remove(&key);
            }
        }
        self.update_footprint(&key, before);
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

    /// Rechecks incomplete stacks, since missing records of settled hours will never arrive. A joining node may receive
    /// the list of settled hours after all other records.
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

    /// Applies a stack after checking its manifest for registers that were deleted, possibly before this boot.
    fn settle_named(&mut self, state: &State, stack: &StackName) -> Change {
        if let Some((_, manifest)) = self.stacks.get(stack) {
            let key = |service: &ServiceName| ServiceKey { stack: stack.clone(), service: service.clone() };
            let services = manifest.services.keys().map(|service| RecordId::service(&key(service)));
            let rollouts = manifest.rollouts.keys().map(|service| RecordId::rollout(&key(service)));
            let named: Vec<RecordId> = services.chain(rollouts).collect();
            for id in &named {
                self.note_deleted(state, id);
            }
        }
        self.settle(stack)
    }

    /// Updates the indexes of placement rules, volumes and peers after a service changed or was removed.
    pub(super) fn update_indexes(&mut self, service: &ServiceKey) {
        self.index_routes(service);
        self.index_mounts(service);
        let spec = self.services.get(service).map(|current| &current.service.spec);
        if spec.is_some_and(|spec| placement::has_hard_rules(&spec.placing)) {
            self.constrained.insert(service.clone());
        } else {
            self.constrained.remove(service);
        }
        if spec.is_some_and(|spec| spec.workload.peers().next().is_some()) {
            self.with_peers.insert(service.clone());
        } else {
            self.with_peers.remove(service);
        }
        if spec.is_some_and(placement::talks_through_host) {
            self.together.insert(service.clone());
        } else {
            self.together.remove(service);
        }
    }

    /// The placement rules of the services that have hard rules.
    fn rules(&self) -> impl Iterator<Item = (&ServiceKey, &PlacementRules)> {
        self.constrained.iter().filter_map(|key| Some((key, &self.services.get(key)?.service.spec.placing)))
    }

    /// The hard anti-affinities between services.
    pub(crate) fn anti_affinities(&self) -> AntiAffinities {
        AntiAffinities::of(self.rules())
    }

    /// True if the placement of this service's replicas restricts where replicas of any service can run.
    pub(crate) fn affects_placement(&self, service: &ServiceKey) -> bool {
        if self.is_together(service) {
            return true;
        }
        self.rules().any(|(key, placing)| {
            // Anti-affinity is symmetric.
            let is_own = |a: &Affinity| a.anti && key == service;
            let mut hard = placing.affinities.iter().filter(|affinity| affinity.weight.is_none());
            (key == service && (placing.max_per_node.is_some() || !placing.skews.is_empty()))
                || hard.any(|affinity| is_own(affinity) || affinity.target(&key.stack) == *service)
        })
    }

    /// True if either service has an anti-affinity that forbids sharing a node with the other.
    pub(crate) fn must_be_apart(&self, one: &ServiceKey, other: &ServiceKey) -> bool {
        let shuns = |own: &ServiceKey, other: &ServiceKey| {
            let current = self.constrained.get(own).and_then(|own| self.services.get(own));
            current.is_some_and(|current| placement::must_avoid(own, &current.service.spec.placing, other))
        };
        shuns(one, other) || shuns(other, one)
    }

    /// The services of a stack that are in force.
    pub fn services_of<'a>(&'a self, stack: &'a StackName) -> impl Iterator<Item = (&'a ServiceKey, &'a InForce)> {
        self.services.range(ServiceKey::before_all(stack)..).take_while(move |(key, _)| key.stack == *stack)
    }

    /// The services that only some concurrent manifests of a stack name, if their records have arrived.
    pub(crate) fn added<'a>(&'a self, stack: &'a StackName) -> impl Iterator<Item = (ServiceName, Hlc)> + use<'a> {
        let is_held = |name: &ServiceName| {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            self.registers.contains_key(&key)
        };
        let all = self.added.get(stack).into_iter().flatten();
        all.filter(move |(name, _)| is_held(name)).map(|(name, stamp)| (name.clone(), *stamp))
    }

    /// The value and stamp of each service register of a stack, without deleted ones.
    pub(crate) fn held<'a>(
        &'a self,
        stack: &'a StackName,
    ) -> impl Iterator<Item = (&'a ServiceKey, &'a Arc<Service>, Hlc)> {
        let all = self.registers.range(ServiceKey::before_all(stack)..);
        all.take_while(move |(key, _)| key.stack == *stack).map(|(key, r)| (key, &r.value, r.hlc))
    }

    /// Every specification that is staged, written or in force. A service's newest one comes first.
    pub(crate) fn deployed_specs(&self) -> impl Iterator<Item = (&ServiceKey, &Arc<Service>)> {
        let written = self.registers.iter().map(|(key, register)| (key, &register.value));
        let in_force = self.services.iter().map(|(key, current)| (key, &current.service));
        self.all_staged().chain(written).chain(in_force)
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
        let waits = |view: &Self| after.as_ref().is_some_and(|claim| view.is_unstarted(&claim.replica.service));
        let waited = waits(self);
        let before = self.set_allocation(node, alloc, after.clone());
        let begins = waited && !waits(self);
        let same = match (&before, &after) {
            (Some(old), Some(new)) => old.is_equivalent_to(new),
            (None, None) => true,
            (None, Some(_)) | (Some(_), None) => false,
        };
        if same { Change::Nothing } else { Change::Allocation { node, before, after, begins } }
    }
}

/// Builds the view's register from a service's record.
pub(super) fn decode_register(record: &Record, service: Service) -> Register {
    let revision = revision(record, &service);
    let footprint = Footprint::of(&service);
    Register { hlc: record.hlc(), value: Arc::new(service), revision, record: record.hash(), footprint }
}

/// Decodes the manifests among a stack's records, in canonical order. None if one is unreadable.
pub(crate) fn manifests(siblings: &[Record]) -> Option<Vec<(&Record, StackManifest)>> {
    let live = siblings.iter().filter(|record| record.payload().is_some());
    live.map(|record| Some((record, record.read_as()?))).collect()
}

/// The service that a register's key names.
#[must_use]
pub fn service_key(key: &[u8]) -> Option<ServiceKey> {
    ServiceKey::parse(core::str::from_utf8(key).ok()?)
}
