//! Decides which node is the home of a volume: the node that has its data.
//!
//! The first claim that needs a volume writes the volume's home record, before anything starts. The home is *vacant*
//! until the first replica that mounts the volume runs; then the record is written again. A vacant home is released
//! when its claims end or its node goes down.
//!
//! Any node may write a home, so each side of a partition can write a different one. After the partition, all nodes
//! choose the home that had data first. The losing node stops its replicas. The losing node's data stays in its engine,
//! where an operator can recover it.
//!
//! Once a home has data, no replica that needs the volume starts without that data, even if the node was removed or its
//! engine has lost the volume. Only an operator can move or abandon such a home.
//!
//! The home of a volume or folder in memory stays vacant.

pub(crate) mod host_names;
pub(crate) mod implicit;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, FolderOwner, Home, ReplicaKey, ServiceSpec, VolumeName};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Record, RecordId, codec};
use dunlin_placement as placement;

use crate::allocation::OwnAllocation;
use crate::contract::{Adopted, Rejection, VolumeRejection};
use crate::snapshot::{Batch, Snapshot};
use crate::view::View;

/// Tracks the vacant homes on this node, and the volumes that its driver protects.
#[derive(Clone, Debug, Default)]
pub(crate) struct VolumeHomes {
    /// The volumes whose home is this node, and which no replica has used yet.
    vacant: BTreeSet<VolumeName>,
    /// The volumes whose home record is outdated: it is vacant although a replica has used the volume, or it has data
    /// although the volume lies in memory.
    occupied: BTreeSet<VolumeName>,
    /// The volumes that have just lost their home. They wait until the rest of that write has been applied.
    forgotten: BTreeSet<VolumeName>,
    /// The volumes that the driver was last told to protect.
    protected: Option<BTreeSet<VolumeName>>,
    /// True if a home or a service has changed since `protected` was computed.
    is_protection_stale: bool,
    /// True if a container with data may lack the record of its [host name](host_names).
    pub(crate) are_names_stale: bool,
}

/// A set of home records to write. If the write is accepted, the caller passes the update to [`VolumeHomes::commit`].
pub(crate) struct HomeUpdate {
    /// The new home of each volume, or none to delete it.
    pub(crate) homes: Vec<(VolumeName, Option<Home>)>,
    purpose: Purpose,
}

enum Purpose {
    Claim { vacant: BTreeSet<VolumeName> },
    FirstUse { memory: BTreeSet<VolumeName> },
    Release(BTreeSet<VolumeName>),
    ImplicitData,
}

impl HomeUpdate {
    pub(super) const fn of_implicit_data(homes: Vec<(VolumeName, Option<Home>)>) -> Self {
        Self { homes, purpose: Purpose::ImplicitData }
    }

    pub(crate) fn batch(&self) -> Batch {
        batch_of(&self.homes)
    }
}

/// The batch that writes these homes. `None` deletes a home.
pub(crate) fn batch_of(homes: &[(VolumeName, Option<Home>)]) -> Batch {
    homes.iter().map(|(volume, home)| (RecordId::volume(volume), home.as_ref().map(codec::encode))).collect()
}

impl VolumeHomes {
    /// Finds this node's vacant homes after a boot. It also finds homes that a replica used before the previous boot
    /// could record the use.
    pub(crate) fn restore(
        cluster: Snapshot<'_>,
        claims: &BTreeMap<AllocId, Allocation>,
        found: &BTreeMap<AllocId, Adopted>,
    ) -> Self {
        let uses = |alloc: &Allocation, volume: &VolumeName| {
            let service = cluster.view.at_revision(&alloc.replica.service, alloc.revision);
            service.is_some_and(|service| {
                placement::required_volumes(&alloc.replica, &service.spec).any(|other| other == *volume)
            })
        };
        let is_occupied = |volume: &VolumeName| {
            // Ended allocations do not count: they predate this volume's home, or have recorded their use already.
            let mut open = claims.iter().filter(|(_, alloc)| alloc.holds_resources());
            !cluster.view.is_in_memory(volume)
                && open.any(|(id, alloc)| (alloc.endpoint.is_some() || found.contains_key(id)) && uses(alloc, volume))
        };
        let homes = cluster.view.volumes().keys().filter(|volume| vacant_home(cluster, volume).is_some());
        let (occupied, vacant) = homes.cloned().partition(is_occupied);
        Self { vacant, occupied, is_protection_stale: true, are_names_stale: true, ..Self::default() }
    }

    /// True if no home record can need a write, and the driver knows which volumes to protect.
    pub(crate) fn is_settled(&self) -> bool {
        self.vacant.is_empty()
            && self.occupied.is_empty()
            && self.forgotten.is_empty()
            && !self.is_protection_stale
            && !self.are_names_stale
    }

    /// Records that a volume's home has changed.
    pub(crate) fn mark_home(&mut self, cluster: Snapshot<'_>, volume: &VolumeName) {
        let was_protected = self.protected.as_ref().is_some_and(|protected| protected.contains(volume));
        let is_here = has_data_here(cluster, volume);
        self.is_protection_stale |= was_protected || is_here;
        self.are_names_stale |= is_here;
    }

    /// Records that a volume has lost its home.
    pub(crate) fn mark_forgotten(&mut self, volume: &VolumeName) {
        self.forgotten.insert(volume.clone());
    }

    /// The volumes for [`Self::plan_reclaim`].
    pub(crate) fn take_forgotten(&mut self) -> BTreeSet<VolumeName> {
        core::mem::take(&mut self.forgotten)
    }

    /// Records that a service has changed.
    pub(crate) const fn mark_changed(&mut self) {
        self.is_protection_stale = true;
    }

    /// Returns the volumes to protect from `docker volume prune`, if the driver does not know them yet. Also finds
    /// the data that a deploy has recognised as memory.
    pub(crate) fn update_protection(&mut self, cluster: Snapshot<'_>) -> Option<BTreeSet<VolumeName>> {
        if !core::mem::take(&mut self.is_protection_stale) {
            return None;
        }
        // This cannot wait for a start, which the standby bars if a reboot has emptied what it took for data.
        let view = cluster.view;
        let memory = view.volumes_on(cluster.me).filter(|(volume, home)| !home.vacant && view.is_in_memory(volume));
        self.occupied.extend(memory.map(|(volume, _)| volume.clone()));

        let volumes = volumes_to_protect(cluster);
        let before = self.protected.replace(volumes.clone());
        (before.as_ref() != Some(&volumes)).then_some(volumes)
    }

    /// Records that an allocation on this node has started, which means that its volumes have data.
    pub(crate) fn on_started(&mut self, cluster: Snapshot<'_>, id: AllocId) {
        let Some(own) = cluster.owned.get(&id) else { return };
        let Some(spec) = own.spec() else { return };
        self.are_names_stale |= own.record.host_name.is_some();
        for volume in placement::required_volumes(&own.record.replica, spec) {
            if cluster.view.is_memory_of(&own.record.replica.service.stack, spec, &volume) {
                continue;
            }
            self.vacant.remove(&volume);
            if vacant_home(cluster, &volume).is_some() {
                self.occupied.insert(volume);
            }
        }
    }

    /// Plans to make this node the home of each of a replica's volumes that has no home. Returns `None` if the
    /// replica's data is on another node.
    pub(crate) fn plan_claim(
        cluster: Snapshot<'_>,
        replica: &ReplicaKey,
        spec: &ServiceSpec,
        wall: Wall,
    ) -> Option<HomeUpdate> {
        let Snapshot { me, view, .. } = cluster;
        // Memory leaves a home that no longer binds its services.
        let is_new = |volume: &VolumeName| {
            view.volumes().get(volume).is_none_or(|it| it.node != me && view.locate_volume(volume) != Some(it.node))
        };
        let new: BTreeSet<VolumeName> = placement::required_volumes(replica, spec).filter(is_new).collect_set();
        if new.is_empty() {
            let nothing = HomeUpdate { homes: Vec::new(), purpose: Purpose::Claim { vacant: BTreeSet::new() } };
            return view.data_elsewhere(replica, spec, me).is_none().then_some(nothing);
        }
        if view.homes().elsewhere(replica, spec, me).is_some() {
            return None;
        }
        // If a home was forgotten while a replica here used the volume, the data is still here, so the new home is not
        // vacant. An ended allocation does not count, because its data was abandoned and may be gone.
        let has_run = |own: &&OwnAllocation| own.record.holds_resources() && own.record.endpoint.is_some();
        let is_vacant = |volume: &&VolumeName| {
            view.is_memory_of(&replica.service.stack, spec, volume)
                || !cluster.owned.values().filter(has_run).any(|own| mounts(own, volume))
        };
        let vacant: BTreeSet<VolumeName> = new.iter().filter(is_vacant).cloned().collect_set();
        let since = home_stamp(cluster, wall);
        let name = Some(cluster.config.header.name.clone());
        let home = |volume: &VolumeName| {
            let home = spec.home(&replica.service.stack, volume, since, me);
            Home { vacant: vacant.contains(volume), name: name.clone(), ..home }
        };
        let homes = new.iter().map(|volume| (volume.clone(), Some(home(volume)))).collect();
        Some(HomeUpdate { homes, purpose: Purpose::Claim { vacant } })
    }

    /// Makes this node a volume's home again, if the home was forgotten while a live allocation on this node mounts the
    /// volume. Data that a promotion has given up stays given up.
    pub(crate) fn plan_reclaim(cluster: Snapshot<'_>, volume: &VolumeName, wall: Wall) -> Option<HomeUpdate> {
        if cluster.view.volumes().contains_key(volume) || cluster.view.old_data_at(cluster.me, volume).is_some() {
            return None;
        }
        let user = cluster.owned.values().find(|own| own.record.phase.is_live() && mounts(own, volume))?;
        Self::plan_claim(cluster, &user.record.replica, user.spec()?, wall)
    }

    /// Plans the write that follows a volume's first use: its home is no longer vacant, and gets a new timestamp.
    /// The home of memory that has counted as data becomes vacant.
    pub(crate) fn plan_first_use(&self, cluster: Snapshot<'_>, wall: Wall) -> Option<HomeUpdate> {
        if self.occupied.is_empty() {
            return None;
        }
        let since = home_stamp(cluster, wall);
        let mut homes = Vec::new();
        let mut memory = BTreeSet::new();
        for volume in &self.occupied {
            let Some(home) = cluster.view.volumes().get(volume).filter(|home| home.node == cluster.me) else {
                continue;
            };
            let vacant = cluster.view.is_in_memory(volume);
            if vacant {
                memory.insert(volume.clone());
            }
            if vacant != home.vacant {
                homes.push((volume.clone(), Some(Home { since, vacant, ..home.clone() })));
            }
        }
        Some(HomeUpdate { homes, purpose: Purpose::FirstUse { memory } })
    }

    /// Plans to release the vacant homes that no live allocation needs. Such a volume can then be placed anywhere, and
    /// no operator has to resolve a conflict between the vacant home and a home with data.
    pub(crate) fn plan_release(&self, cluster: Snapshot<'_>) -> Option<HomeUpdate> {
        let view = cluster.view;
        let is_needed = |volume: &VolumeName| {
            let is_used = cluster.owned.values().any(|own| own.record.phase.is_live() && mounts(own, volume));
            if view.is_in_memory(volume) {
                vacant_home(cluster, volume).is_some() && (is_used || view.is_mounted_by_job(volume))
            } else {
                is_used
            }
        };
        let mut released = BTreeSet::new();
        let mut homes = Vec::new();
        for volume in self.vacant.iter().filter(|volume| !is_needed(volume)) {
            let (own, others): (Vec<Home>, Vec<Home>) =
                all_homes(cluster, volume).into_iter().partition(|home| home.node == cluster.me);
            let next = others.iter().min();
            let is_in_force = own.iter().any(|own| next.is_none_or(|next| own < next));
            // A write replaces all concurrent values of the register. So if this node's home has lost a conflict,
            // release it only if there is exactly one other home. Otherwise the write would hide a conflict between two
            // other nodes. A conflict about memory needs no operator.
            let has_lost = (others.len() == 1 && next.is_some_and(|home| !home.vacant)) || view.is_in_memory(volume);
            if own.is_empty() || is_in_force || has_lost {
                released.insert(volume.clone());
                homes.extend((!own.is_empty()).then(|| (volume.clone(), next.cloned())));
            }
        }
        (!released.is_empty()).then_some(HomeUpdate { homes, purpose: Purpose::Release(released) })
    }

    /// Records that an update was written.
    pub(crate) fn commit(&mut self, update: HomeUpdate) {
        match update.purpose {
            Purpose::Claim { vacant } => self.vacant.extend(vacant),
            Purpose::FirstUse { memory } => {
                self.occupied.clear();
                self.vacant.extend(memory);
            }
            Purpose::Release(released) => self.vacant.retain(|volume| !released.contains(volume)),
            Purpose::ImplicitData => {}
        }
    }
}

/// True if this node has a home of a volume that is in use. The losing side of a conflict has one too.
fn has_data_here(cluster: Snapshot<'_>, volume: &VolumeName) -> bool {
    let is_here = |home: &Home| home.node == cluster.me && !home.vacant;
    let has_conflict = cluster.gossip.state().siblings(&RecordId::volume(volume)).len() > 1;
    cluster.view.volumes().get(volume).is_some_and(is_here)
        || (has_conflict && all_homes(cluster, volume).iter().any(is_here))
}

/// The volumes on this node that belong to a deployed service. Removing the service ends the protection, as
/// `docker compose down` does.
fn volumes_to_protect(cluster: Snapshot<'_>) -> BTreeSet<VolumeName> {
    let Snapshot { me, view, .. } = cluster;
    let mut protected = BTreeSet::new();
    for (_, current, volumes) in view.mounts() {
        protected.extend(
            volumes.into_iter().filter(|volume| current.service.mode.is_global() || has_data_here(cluster, volume)),
        );
    }
    for (volume, home) in view.volumes_on(me) {
        if let Some(implicit) = &home.implicit
            && view.services_owning(&implicit.owner).next().is_some()
        {
            protected.insert(volume.clone());
        }
    }
    protected.retain(|volume| !volume.is_folder());
    protected
}

/// The volumes of a replica that have been used here. The driver must find their data when it starts the replica.
pub(crate) fn data_here(cluster: Snapshot<'_>, replica: &ReplicaKey, spec: &ServiceSpec) -> BTreeSet<VolumeName> {
    let homes = cluster.view.volumes();
    let is_here = |volume: &VolumeName| homes.get(volume).is_some_and(|home| home.node == cluster.me && !home.vacant);
    let implicit = cluster.view.implicit_ties(&replica.service, spec);
    let named = placement::required_volumes(replica, spec);
    let named = named.filter(|volume| !cluster.view.is_memory_of(&replica.service.stack, spec, volume));
    named.chain(implicit).filter(is_here).collect_set()
}

/// The volumes and folders of a replica that lie in memory, each with the owner for a folder that is missing.
pub(crate) fn list_memory(
    cluster: Snapshot<'_>,
    replica: &ReplicaKey,
    spec: &ServiceSpec,
) -> BTreeMap<VolumeName, Option<FolderOwner>> {
    let stack = &replica.service.stack;
    let marked = spec.mount_findings.memory.iter().map(|(name, owner)| (VolumeName::resolve(name, stack), *owner));
    // The driver creates these folders, so they must be among those that the deploy was allowed to use.
    let is_mounted = |volume: &VolumeName| spec.data(stack).any(|other| other == *volume);
    marked.filter(|(volume, _)| is_mounted(volume) && cluster.view.is_memory_of(stack, spec, volume)).collect_map()
}

/// True if `node` is down and some vacant home is on a down node. Homes on other down nodes count too, because `node`
/// may have been responsible for releasing those homes.
pub(crate) fn may_have_orphaned(view: &View, node: NodeId) -> bool {
    !view.is_up(node) && view.vacant_homes().any(|(_, home)| !view.is_up(home.node))
}

/// Builds the batch that releases the vacant homes of down or removed nodes. Homes with data stay.
pub(crate) fn release_orphans(cluster: Snapshot<'_>) -> Batch {
    let view = cluster.view;
    let is_orphan = |volume: &VolumeName, home: &Home| {
        // The node may have gone down before it could record the first use. Its claims show whether a replica ran.
        let mut claims = view.services_mounting(volume).flat_map(|service| view.of_service(service));
        (!view.is_up(home.node) || cluster.gossip.roster().is_removed(home.node))
            && home.vacant
            && !claims.any(|(node, _, alloc)| node == home.node && alloc.endpoint.is_some())
    };
    let orphans = view.vacant_homes().filter(|(volume, home)| is_orphan(volume, home));
    let next =
        |volume: &VolumeName| all_homes(cluster, volume).into_iter().filter(|home| !is_orphan(volume, home)).min();
    orphans.map(|(volume, _)| (RecordId::volume(volume), next(volume).map(|home| codec::encode(&home)))).collect()
}

/// Returns the timestamp for a home that is written now. It is capped at the cluster's median time, so that a fast
/// clock does not make the home look newer.
pub(crate) fn home_stamp(cluster: Snapshot<'_>, wall: Wall) -> Hlc {
    cluster.stamp(wall.min(cluster.gossip.median_wall(wall)))
}

/// The home of a volume, if it is on this node and vacant.
fn vacant_home<'a>(cluster: Snapshot<'a>, volume: &VolumeName) -> Option<&'a Home> {
    cluster.view.volumes().get(volume).filter(|home| home.node == cluster.me && home.vacant)
}

/// Returns all concurrent homes of a volume, including writes that are not on disk yet. Each side of a partition can
/// have written one.
pub(super) fn all_homes(cluster: Snapshot<'_>, volume: &VolumeName) -> Vec<Home> {
    cluster.gossip.state().upcoming(&RecordId::volume(volume)).iter().filter_map(Record::read_as).collect()
}

/// True if a volume ties an allocation to its node.
fn mounts(own: &OwnAllocation, volume: &VolumeName) -> bool {
    own.spec().is_some_and(|spec| placement::required_volumes(&own.record.replica, spec).any(|other| other == *volume))
}

pub(crate) fn home_of<'a>(view: &'a View, volume: &VolumeName) -> Result<&'a Home, Rejection> {
    view.volumes().get(volume).ok_or_else(|| VolumeRejection::NoSuchVolume { volume: volume.clone() }.into())
}
