//! The read-only input of every subsystem that makes decisions.
//!
//! A subsystem gets a [`Snapshot`], changes only its own state, and returns effects. The engine carries them out and
//! takes a new snapshot for the next call.

use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::engine::Gossip;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, NodeOrders, ReplicaKey, Resources, RosterEntry, ServiceKey, ServiceName, ServiceSpec, StackManifest,
    StackName, TaintEffect, Wave,
};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Record, RecordId};
use dunlin_placement::{self as placement, Candidate, HeldPorts, Misfit, Room, WaitingReplica};

use crate::allocation::OwnAllocations;
use crate::contract::NodeConfig;
use crate::view::{View, manifests, merged};

/// Up to this many own allocations, a scan is faster than a lookup in the view.
const SCAN_LIMIT: usize = 8;

/// Records that are written together: each register with its new value, or none to delete it.
pub(crate) type Batch = Vec<(RecordId, Option<Vec<u8>>)>;

/// This node's knowledge of the cluster and of itself.
#[derive(Clone, Copy)]
pub(crate) struct Snapshot<'a> {
    pub(crate) me: NodeId,
    pub(crate) config: &'a NodeConfig,
    /// The decoded records.
    pub(crate) view: &'a View,
    /// Membership, clocks and the raw records, including those that are not on disk yet.
    pub(crate) gossip: &'a Gossip,
    /// This node's allocations.
    pub(crate) owned: &'a OwnAllocations,
}

/// Takes a snapshot of a node. It borrows single fields, so that a subsystem of that node can be borrowed mutably.
macro_rules! snapshot {
    ($node:ident) => {
        $crate::snapshot::Snapshot {
            me: $node.me,
            config: &$node.config,
            view: &$node.view,
            gossip: &$node.gossip,
            owned: &$node.owned,
        }
    };
}
pub(crate) use snapshot;

impl Snapshot<'_> {
    /// This node's allocations of a replica, in order.
    pub(crate) fn own_of(self, replica: &ReplicaKey) -> Vec<AllocId> {
        let own = || self.owned.iter().filter(|(_, own)| own.is_of(replica)).map(|(id, _)| *id);
        let known = || self.view.of_replica(replica).filter(|(node, ..)| *node == self.me).map(|(_, id, _)| id);
        debug_assert!(own().eq(known()), "the view holds what this node claims");
        if self.owned.len() <= SCAN_LIMIT { own().collect() } else { known().collect() }
    }

    /// The roster entry of a node, even if the node was removed since.
    pub(crate) fn admission_of(self, node: NodeId) -> Option<RosterEntry> {
        self.gossip.state().value(&RecordId::roster(node))?.read_as()
    }

    /// A lower bound for the stamp of a batch that is written now.
    pub(crate) fn stamp(self, wall: Wall) -> Hlc {
        Hlc((self.gossip.state().clock().0 + 1).max(Hlc::from_wall(wall).0))
    }

    /// A stamp that is later than every claim of a job, even a claim made by a clock that was ahead.
    pub(crate) fn stamp_after_claims(self, key: &ServiceKey, stamp: Hlc) -> Hlc {
        stamp.max(Hlc(self.view.last_claim(key).0.saturating_add(1)))
    }

    /// The latest manifest of a stack, on disk or not, including services that other nodes added concurrently.
    pub(crate) fn manifest(self, stack: &StackName) -> StackManifest {
        let state = self.gossip.state();
        let records = state.upcoming(&RecordId::stack(stack));
        let Some(held) = manifests(&records) else {
            // An unreadable manifest leaves the last readable one in force.
            return self.view.stacks().get(stack).map(|(_, manifest)| manifest.clone()).unwrap_or_default();
        };
        let siblings = held.into_iter().map(|(record, manifest)| (record.hlc(), manifest)).collect();
        let Some(((_, mut manifest), added)) = merged(siblings) else { return StackManifest::default() };
        let is_held = |service: &ServiceName| {
            let key = ServiceKey { stack: stack.clone(), service: service.clone() };
            state.upcoming_value(&RecordId::service(&key)).is_some()
        };
        manifest.services.extend(added.into_iter().filter(|(service, _)| is_held(service)));
        manifest
    }

    /// The wave of a stack that is in progress once all of this node's writes are on disk.
    pub(crate) fn upcoming_wave(self, stack: &StackName) -> Option<Wave> {
        let in_force = self.manifest(stack).deployed;
        let held = self.gossip.state().upcoming(&RecordId::wave(stack));
        let newest = held.iter().filter_map(Record::read_as::<Wave>).max_by_key(|wave| wave.deployed);
        newest.filter(|wave| wave.deployed > in_force)
    }

    /// Why a replica must leave this node: a constraint, a `NoExecute` taint, or data on another node. Room, ports and
    /// drivers never evict.
    pub(crate) fn cannot_stay(self, replica: &ReplicaKey, spec: &ServiceSpec) -> Option<Misfit> {
        let Snapshot { me, view, .. } = self;
        if let Some(taint) =
            view.orders_of(me).find_untolerated_taint(&spec.placing.tolerations, Some(TaintEffect::NoExecute))
        {
            return Some(Misfit::Tainted(taint.to_string()));
        }
        if let Some(misfit) =
            view.data_elsewhere(replica, spec, me).or_else(|| view.user_data_elsewhere(&replica.service, me))
        {
            return Some(misfit);
        }
        let header = view.nodes().get(&me).and_then(|known| known.header.as_deref());
        let candidate = Candidate {
            node: me,
            header: header.unwrap_or(&self.config.header),
            room: Room::needed(spec),
            units: &[],
            after_stops: (Room::needed(spec), &[]),
            learnt: Resources::default(),
            taken: HeldPorts::none(),
            services: &[],
            orders: NodeOrders::none(),
            hash: 0,
            weight: 1,
        };
        placement::misfit(&WaitingReplica { replica, spec, refused_by: &[] }, &candidate)
            .filter(|misfit| matches!(misfit, Misfit::NotThisNode | Misfit::Constraint(_)))
    }
}
