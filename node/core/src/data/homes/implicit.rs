//! Records the implicit data of this node: unnamed volumes and shipped files that its containers have written to.
//!
//! The driver detects the first write. This module gives the data a home, and tells each later start to mount it. Data
//! that its owner no longer uses is marked as superseded, and is never deleted.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{
    AllocId, Allocation, DataOwner, Home, ImplicitData, Phase, ReplicaKey, Service, ServiceKey, ServiceName, StackName,
    VolumeName,
};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::RecordId;

use super::{HomeUpdate, home_stamp};
use crate::contract::{DataOrigin, ImplicitMounts, WrittenData};
use crate::data::deploy::facts::copy_name;
use crate::data::originals::list_mounted;
use crate::snapshot::Snapshot;
use crate::view::View;
use crate::view::implicit::{has_several_replicas, is_superseded};
use crate::view::mounts::{is_provided, shipped_files};

/// Plans the home of data that a container has just written. `None` if the data has a home, or no known owner.
pub(crate) fn plan_first_write(cluster: Snapshot<'_>, written: &WrittenData, wall: Wall) -> Option<HomeUpdate> {
    if cluster.view.volumes().contains_key(&written.volume) || !written.volume.is_valid() {
        return None;
    }
    let owner = find_owner(cluster.view, written)?;
    // Only a container of version 0.2.0 reports the unnamed volume of a job. No later run gets it.
    let is_job =
        |replica: &ReplicaKey| cluster.view.wanted(replica).is_some_and(|current| current.service.mode.job().is_some());
    let is_of_job = matches!(&owner, DataOwner::Volume { replica, .. } if is_job(replica));
    // The file may have put another mount in its place before the container wrote to it.
    let is_unmounted = is_covered(cluster.view, &owner);
    let is_superseded = is_of_job || is_unmounted || has_continued_without(cluster, written);
    let mut homes = Vec::new();
    if !is_superseded {
        // An operator has given the database to this node without its journal.
        let has_database = cluster.view.locate_database(&owner).is_some_and(|(_, home)| home.node == cluster.me);
        let earlier = cluster.view.data_of(&owner).filter(|(_, home)| has_database || home.node == cluster.me);
        homes.extend(earlier.filter_map(|(volume, home)| set_superseded(volume, home, true)));
    }
    let stack = owner.stack().clone();
    let writer = find_writer(cluster, written).filter(|_| matches!(owner, DataOwner::File { .. }));
    let since = written.since.map_or_else(|| home_stamp(cluster, wall), Hlc::from_wall);
    let home = Home {
        name: Some(cluster.config.header.name.clone()),
        implicit: Some(ImplicitData { owner, is_superseded, writer }),
        ..Home::new(since, cluster.me, Some(stack))
    };
    homes.push((written.volume.clone(), Some(home)));
    Some(HomeUpdate::of_implicit_data(homes))
}

fn find_owner(view: &View, written: &WrittenData) -> Option<DataOwner> {
    match &written.origin {
        DataOrigin::Owner(owner) => Some(owner.clone()),
        DataOrigin::EarlierCopy(service) => {
            let mut files = shipped_files(&view.services().get(service)?.service.spec);
            let (source, _) = files.find(|(_, mount)| written.volume.0.ends_with(&copy_name(&mount.target)))?;
            Some(DataOwner::File { stack: service.stack.clone(), source })
        }
    }
}

/// True for the unnamed volume of a service that now mounts something else at its path.
fn is_covered(view: &View, owner: &DataOwner) -> bool {
    let DataOwner::Volume { replica, target } = owner else { return false };
    view.services().get(&replica.service).is_some_and(|current| is_provided(&current.service.spec.workload, target))
}

fn find_writer(cluster: Snapshot<'_>, written: &WrittenData) -> Option<ServiceName> {
    match &written.origin {
        DataOrigin::Owner(_) => Some(cluster.owned.get(&written.alloc?)?.record.replica.service.service.clone()),
        DataOrigin::EarlierCopy(service) => Some(service.service.clone()),
    }
}

/// True if the writer has handed over to a container that started without this data. Redis, for example, first writes
/// when it stops. The successor keeps running, and does not return to data that it never had.
fn has_continued_without(cluster: Snapshot<'_>, written: &WrittenData) -> bool {
    let Snapshot { me, view, .. } = cluster;
    let writer = written.alloc.and_then(|id| cluster.owned.get(&id)).map(|own| &own.record);
    if writer.is_some_and(|writer| writer.phase.is_live()) {
        return false;
    }
    let replica = match (&written.origin, writer) {
        // Another node has taken the replica over while this one was down or being upgraded.
        (DataOrigin::Owner(_), _) if written.since.is_some() => return false,
        (DataOrigin::Owner(DataOwner::Volume { replica, .. }), _) => replica,
        (DataOrigin::Owner(DataOwner::File { .. }), Some(writer)) => &writer.replica,
        (DataOrigin::Owner(DataOwner::File { .. }), None) => return false,
        (DataOrigin::EarlierCopy(service), _) => {
            let nodes = || view.of_service(service).filter(|(.., alloc)| has_started(alloc)).map(|(node, ..)| node);
            return nodes().next().is_some() && nodes().all(|node| node != me);
        }
    };
    view.of_replica(replica).any(|(node, _, alloc)| view.is_up(node) && has_started(alloc))
}

fn has_started(alloc: &Allocation) -> bool {
    alloc.phase.is_live() && alloc.endpoint.is_some()
}

/// The changed home of implicit data, unless it already has this state.
pub(crate) fn set_superseded(volume: &VolumeName, home: &Home, to: bool) -> Option<(VolumeName, Option<Home>)> {
    let implicit = home.implicit.as_ref().filter(|implicit| implicit.is_superseded != to)?;
    let implicit = Some(ImplicitData { is_superseded: to, ..implicit.clone() });
    Some((volume.clone(), Some(Home { implicit, ..home.clone() })))
}

/// True if the driver may stop tracking written data. Its home must be on disk. And no start may be in progress that
/// was issued before the home existed, because only the driver can give that start the data.
pub(crate) fn is_recorded(cluster: Snapshot<'_>, volume: &VolumeName) -> bool {
    let Some(home) = cluster.view.volumes().get(volume) else { return false };
    let mut own = cluster.owned.values().map(|own| &own.record);
    cluster.gossip.state().value(&RecordId::volume(volume)).is_some()
        && !own.any(|alloc| alloc.phase == Phase::Starting && home.stack.as_ref() == Some(&alloc.replica.service.stack))
}

/// Plans the homes of a replica that has healed on this node: its unnamed volumes on other nodes are superseded. `None`
/// if nothing changes, or while another allocation competes for the replica.
pub(crate) fn plan_takeover(cluster: Snapshot<'_>, id: AllocId) -> Option<HomeUpdate> {
    let Snapshot { me, view, .. } = cluster;
    let own = cluster.owned.get(&id)?;
    let replica = &own.record.replica;
    let owners = view.owners_of(replica, own.spec()?);
    if owners.is_empty() || !has_started(&own.record) {
        return None;
    }
    let mode = view.wanted(replica)?.service.mode;
    let mut rivals = view.of_replica(replica).filter(|(node, other, _)| (*node, *other) != (me, id));
    if !has_several_replicas(mode) || rivals.any(|(node, _, alloc)| alloc.phase.is_live() && view.is_up(node)) {
        return None;
    }
    let mut homes = Vec::new();
    for owner in owners.into_iter().filter(|owner| matches!(owner, DataOwner::Volume { .. })) {
        let mounted = latest_here(cluster, owner).map(|(volume, _)| volume);
        let all = view.data_of(owner);
        homes.extend(all.filter_map(|(volume, home)| set_superseded(volume, home, Some(volume) != mounted)));
    }
    (!homes.is_empty()).then(|| HomeUpdate::of_implicit_data(homes))
}

/// An owner's data on this node. If all of it is superseded, the newest.
fn latest_here<'a>(cluster: Snapshot<'a>, owner: &DataOwner) -> Option<(&'a VolumeName, &'a Home)> {
    let here = cluster.view.data_of(owner).filter(|(_, home)| home.node == cluster.me);
    here.min_by_key(|(_, home)| (is_superseded(home), Reverse(home.since)))
}

/// True if an allocation must not start, because another one of its replica still runs with the same implicit data.
pub(crate) fn has_other_writer(cluster: Snapshot<'_>, id: AllocId) -> bool {
    let Some(own) = cluster.owned.get(&id) else { return false };
    let replica = &own.record.replica;
    own.spec().is_some_and(|spec| !cluster.view.owners_of(replica, spec).is_empty())
        && cluster.owned.iter().any(|(other, run)| *other != id && run.is_of(replica) && run.may_run())
}

/// The warning for scaling up a service that is tied to an unnamed volume.
pub(crate) fn warn_of_scaling(view: &View, service: &ServiceKey, replicas: u32) -> Option<String> {
    let spec = &view.services().get(service)?.service.spec;
    let is_unnamed = |volume: &VolumeName| {
        let implicit = view.volumes().get(volume).and_then(|home| home.implicit.as_ref());
        implicit.is_some_and(|implicit| matches!(implicit.owner, DataOwner::Volume { .. }))
    };
    let volume = view.implicit_ties(service, spec).into_iter().find(|volume| is_unnamed(volume) && replicas > 1)?;
    Some(format!("with several replicas, {service} no longer waits for the host that has volume {volume}"))
}

/// Tells the driver which implicit data a replica has on this node.
pub(crate) fn mounts_for_start(cluster: Snapshot<'_>, replica: &ReplicaKey, service: &Service) -> ImplicitMounts {
    let view = cluster.view;
    let mode = view.services().get(&replica.service).map_or(service.mode, |current| current.service.mode);
    let mut recorded = BTreeMap::new();
    for owner in view.owners_of(replica, &service.spec) {
        // One of several replicas that heals on a node where it ran before finds the volume that it left there.
        let may_return = has_several_replicas(mode) && matches!(owner, DataOwner::Volume { .. });
        let here = || latest_here(cluster, owner).filter(|(_, home)| may_return || !is_superseded(home));
        let data = view.tie_of(&replica.service, &service.spec, owner).or_else(|| Some(here()?.0));
        recorded.extend(data.map(|volume| (owner.clone(), volume.clone())));
    }
    ImplicitMounts {
        recorded,
        written_files: written_files(view, &replica.service.stack, service),
        written_paths: view.list_written_paths(&replica.service, &service.spec),
        originals: list_mounted(view, &replica.service, &service.spec),
        caches: service.spec.caches.clone(),
        is_job: mode.job().is_some(),
    }
}

/// The shipped files of `service` that some service of its stack may write to.
fn written_files(view: &View, stack: &StackName, service: &Service) -> BTreeSet<String> {
    let own: BTreeSet<String> = shipped_files(&service.spec).map(|(source, _)| source).collect_set();
    if own.is_empty() {
        return own;
    }
    let all = view.services_of(stack).flat_map(|(_, current)| shipped_files(&current.service.spec));
    all.filter(|(source, mount)| !mount.read_only && own.contains(source)).map(|(source, _)| source).collect_set()
}
