//! Checks that a claim fits on this node, and chooses its ports, devices and epoch.
//!
//! A plan uses the replicated view. Admission makes the final decision from this node's actual allocations.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{AllocId, DeviceHold, Epoch, Phase, PublishedPort, ReplicaKey, Resources};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_placement::ports::routed_ports;
use dunlin_placement::{HeldPorts, Room, device};

use super::judge::has_ended;
use super::rules;
use crate::allocation::{Durability, OwnAllocation, first_start, learn};
use crate::host_ports;
use crate::poison;
use crate::revisions::hash_container;
use crate::rollout::failure;
use crate::snapshot::Snapshot;
use crate::view::mounts::keeps_data;
use crate::view::next_epoch;
use crate::view::{InForce, held, offered};

/// A claim that this node wants to make.
#[derive(Clone, Copy)]
pub(crate) struct NewClaim<'a> {
    pub(crate) replica: &'a ReplicaKey,
    pub(crate) current: &'a InForce,
    /// Own allocations whose room, ports and devices the claim gets. It starts when they have ended.
    pub(crate) replaces: &'a [AllocId],
}

/// The resources that an admitted claim gets.
pub(crate) struct Grant {
    pub(crate) epoch: Epoch,
    ports: Vec<PublishedPort>,
    devices: Vec<DeviceHold>,
    /// The resources of this node that no other claim reserves.
    free: Resources,
}

/// Why a claim does not fit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AdmitError {
    /// An anti-affinity or the limit of replicas per node forbids it.
    Excluded,
    NoRoom,
    NoDevice,
    NoPort,
}

impl NewClaim<'_> {
    /// Admits the claim if it fits.
    pub(crate) fn admit(self, cluster: Snapshot<'_>, wall: Wall) -> Result<Grant, AdmitError> {
        let Self { replica, current, replaces } = self;
        let Snapshot { me, config, view, .. } = cluster;
        config.at_hand.take(current.record);
        poison::panic_if_poisoned_for_tests(&current.service, "act");
        if self.is_excluded(cluster) {
            return Err(AdmitError::Excluded);
        }
        let spec = &current.service.spec;
        let mine = view.nodes().get(&me);
        let replaced = || replaces.iter().filter_map(|id| view.allocation(me, *id));
        let freed = replaced().fold(Room::default(), |sum, alloc| sum.plus(&held(alloc)));
        let reserved = mine.map_or_else(Room::default, |known| known.reserved()).minus(&freed);
        if !offered(&config.header).holds(&reserved.plus(&Room::needed(spec))) {
            return Err(AdmitError::NoRoom);
        }
        let mut units = mine.map(|known| known.units().to_vec()).unwrap_or_default();
        replaced().filter_map(|alloc| alloc.held.as_ref()).for_each(|held| device::release(&mut units, &held.devices));
        let devices =
            device::choose(&spec.placing.devices, &config.header.supply, &units).ok_or(AdmitError::NoDevice)?;
        let others = cluster.owned.iter().filter(|(id, own)| !replaces.contains(id) && !has_ended(&own.record));
        let taken = HeldPorts::of(others.map(|(_, own)| &own.record));
        let ports = host_ports::choose(spec, replica, me, &config.header, &config.port_range, &taken, &BTreeSet::new());
        let ports = ports.map_err(|_| AdmitError::NoPort)?;
        // A job's claim counts only if it is stamped after the deploy, and the deploying node's clock may be ahead.
        let deployed = current.service.mode.job().map_or(Hlc(0), |job| job.since.max(job.again));
        let hlc = cluster.gossip.state().clock().max(Hlc::from_wall(wall)).max(deployed);
        let epoch = next_epoch(hlc, view.highest_epoch(replica));
        Ok(Grant { epoch, ports, devices, free: offered(&config.header).minus(&reserved).base })
    }

    /// Builds the allocation of an admitted claim.
    pub(crate) fn allocate(
        self,
        cluster: Snapshot<'_>,
        grant: Grant,
        now: Instant,
        wall: Wall,
    ) -> (AllocId, OwnAllocation) {
        let Self { replica, current, .. } = self;
        let (id, mut record) =
            rules::new_claim(cluster.me, replica, current, grant.ports, grant.devices, grant.epoch, wall);
        record.routed = routed_ports(&current.service.spec, &cluster.config.header);
        record.awaits_image_check = failure::must_pass_image_check(cluster, replica, current.revision);
        record.first_start = first_start::inherit(cluster.view, replica, wall);
        let claimed = if planted(Bug::StartedBeforeDisk) { Durability::Durable } else { Durability::Staged };
        let mut own = OwnAllocation::new(record, Some(Arc::clone(&current.service)), claimed, now);
        own.was_ready = failure::was_ready_at(cluster, replica, current.revision);
        own.has_run = own.was_ready || cluster.view.of_replica(replica).any(|(.., alloc)| alloc.ready_once);
        own.reserve(learn::initial_reservation(cluster.view, &replica.service, &current.service.spec, grant.free));
        own.after = self.predecessors(cluster);
        (id, own)
    }

    /// True if own allocations exclude the replica. No plan gives a node two replicas that exclude each other, but a
    /// node may take both after their planned nodes did not.
    fn is_excluded(self, cluster: Snapshot<'_>) -> bool {
        let service = &self.replica.service;
        let live = cluster.owned.iter().filter(|(id, own)| own.record.phase.is_live() && !self.replaces.contains(id));
        let mut others = live.map(|(_, own)| &own.record.replica).filter(|other| *other != self.replica);
        let siblings = others.clone().filter(|other| other.service == *service).count();
        let limit = self.current.service.spec.placing.max_per_node;
        limit.is_some_and(|most| siblings >= usize::try_from(most).unwrap_or(usize::MAX))
            || others.any(|other| cluster.view.must_be_apart(service, &other.service))
    }

    /// The own allocations that must end before this one starts: those that it replaces, and those that an older claim
    /// on the replica was waiting for. A replica with data also waits for its stopping runs, so that two never write.
    /// Any other waits for a stopping container that it can start again.
    fn predecessors(self, cluster: Snapshot<'_>) -> BTreeSet<AllocId> {
        let owned = cluster.owned;
        let older =
            self.replaces.iter().filter_map(|id| owned.get(id)).filter(|own| own.record.replica == *self.replica);
        let inherited = older.flat_map(|own| own.after.iter().copied());
        let has_data = keeps_data(self.replica, &self.current.service.spec);
        let spec = &self.current.service.spec;
        let must_end = |own: &OwnAllocation| {
            own.record.phase == Phase::Stopping
                && (has_data || own.hash_container().is_some_and(|hash| hash == hash_container(spec)))
        };
        let stopping = cluster.own_of(self.replica).into_iter().filter(|id| owned.get(id).is_some_and(must_end));
        self.replaces.iter().copied().chain(inherited).chain(stopping).filter(|id| owned.get(id).is_some()).collect()
    }
}
