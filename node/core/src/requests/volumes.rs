//! Operators' requests about volumes: move a home, give it up, or check that the volume is unused.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    CopyState, DataOwner, Fate, Home, ImplicitData, Phase, ReplicaKey, ServiceKey, StackName, VolumeName,
};
use dunlin_gossip::time::Wall;

use crate::allocation::ending::is_lease_stop;
use crate::contract::{Rejection, Reply, VolumeRejection};
use crate::data::failover::conditions::{find_successor, overlaps};
use crate::data::homes::implicit::set_superseded;
use crate::data::homes::{batch_of, home_of, home_stamp};
use crate::data::moves::handover::{Handover, Start};
use crate::data::standby::old_data::record_overruled;
use crate::snapshot::{Batch, Snapshot};
use crate::text::{listed, node_name};
use crate::view::View;
use crate::view::implicit::is_superseded;

/// The node that has the data of a volume that no service mounts.
pub(crate) fn home_of_unused(view: &View, volume: &VolumeName) -> Result<NodeId, Rejection> {
    if let Some((service, ..)) = view.mounts().find(|(.., volumes)| volumes.contains(volume)) {
        return Err(VolumeRejection::RemovesUsed { volume: volume.clone(), service: service.clone() }.into());
    }
    // Implicit data cannot be taken out of a Compose file, so it can be removed while its replicas are not wanted.
    let home = home_of(view, volume)?;
    let is_wanted = |service: &&ServiceKey| match slot_owning(home) {
        Some(replica) => view.wanted(replica).is_some(),
        None => view.services().get(*service).is_some_and(|current| current.service.mode.count() != Some(0)),
    };
    match view.implicit_users(volume).find(is_wanted) {
        Some(service) => Err(in_use(view, volume, service)),
        None => Ok(home.node),
    }
}

/// True for the implicit data that its owner uses.
fn is_current(view: &View, volume: &VolumeName) -> bool {
    let implicit = view.volumes().get(volume).and_then(|home| home.implicit.as_ref());
    implicit.and_then(|implicit| view.current_data(&implicit.owner)).is_some_and(|(current, _)| current == volume)
}

/// The refusal for a volume that a running service mounts. A service without a number of replicas cannot be scaled.
fn in_use(view: &View, volume: &VolumeName, service: &ServiceKey) -> Rejection {
    let can_scale = view.services().get(service).is_some_and(|current| current.service.mode.count().is_some());
    let volume = volume.clone();
    let service = service.clone();
    if can_scale {
        VolumeRejection::MovesUsed { volume, service }
    } else {
        VolumeRejection::RemovesUsed { volume, service }
    }
    .into()
}

/// The replica that an unnamed volume belongs to.
fn slot_owning(home: &Home) -> Option<&ReplicaKey> {
    match &home.implicit.as_ref()?.owner {
        DataOwner::Volume { replica, .. } => Some(replica),
        DataOwner::File { .. } => None,
    }
}

/// Refuses while a replica runs with a volume. Waiting replicas do not count, nor paused ones if the data `stays`.
fn check_idle(view: &View, volume: &VolumeName, home: &Home, stays: bool) -> Result<(), Rejection> {
    let names = [volume.clone()];
    let mut armed = view.successions().values().filter(|record| view.allows_takeover(record));
    let needs_lease =
        armed.any(|record| overlaps(&record.members, &names)) || find_successor(view, home.node, &names).is_some();
    let runs = |service: &&ServiceKey| {
        let current = view.services().get(*service);
        let is_held = needs_lease
            || current.is_some_and(|current| view.holding_group(home.node, service, &current.service.spec).is_some());
        view.of_service(service).any(|(node, _, alloc)| {
            let has_started = node == home.node && alloc.holds_resources() && alloc.endpoint.is_some();
            // A replica keeps its endpoint while it waits for the standby or for the lease.
            let is_waiting = is_held && alloc.phase == Phase::Pending;
            let may_resume = stays && needs_lease && is_lease_stop(&alloc.detail);
            has_started
                && !is_waiting
                && !may_resume
                && slot_owning(home).is_none_or(|replica| replica.service != **service || *replica == alloc.replica)
        })
    };
    match view.services_mounting(volume).find(runs).filter(|_| view.is_up(home.node)) {
        Some(service) => Err(in_use(view, volume, service)),
        None => Ok(()),
    }
}

/// The batch that moves a volume's home to a node, or deletes the home. Refused while a replica runs with the volume;
/// waiting replicas do not count. A volume without a home gets one, and then belongs to `stack`. Implicit data becomes
/// the data that its owner uses.
pub(crate) fn set_home(
    cluster: Snapshot<'_>,
    volume: &VolumeName,
    to: Option<NodeId>,
    stack: Option<StackName>,
    wall: Wall,
) -> Result<Batch, Reply> {
    let view = cluster.view;
    let before = match home_of(view, volume) {
        Err(unknown) if to.is_none() => return Err(Reply::Rejected(unknown)),
        before => before.ok(),
    };
    if !volume.is_valid() {
        return Err(VolumeRejection::InvalidName { volume: volume.clone() }.into());
    }
    if let Some(before) = before {
        check_idle(view, volume, before, to == Some(before.node))?;
    }
    let implicit = before.and_then(|before| before.implicit.as_ref());
    let others = implicit.into_iter().flat_map(|implicit| view.data_of(&implicit.owner));
    let others = others.filter(|(other, _)| *other != volume);
    let stranded = view.group_of(volume).filter(|(_, it)| !view.is_up(it.home) && it.state != CopyState::Copying);
    let standby = stranded
        .and_then(|(_, group)| group.standby.filter(|node| *node != group.home))
        .filter(|_| view.protection_of(volume).is_some());
    // Without a promotion, the standby's copy would only be history. An operator may return to a former home.
    let is_return = |to| view.old_data_at(to, volume).is_some_and(|old| !old.is_overruled);
    let drops_copy = |standby: &NodeId| to.is_none_or(|to| view.is_up(*standby) && !is_return(to));
    if let Some(standby) = standby.filter(drops_copy) {
        return Err(VolumeRejection::HasStandby { volume: volume.clone(), standby: node_name(view, standby) }.into());
    }
    let Some(node) = to else {
        // Data that was set aside must not take the place of the data that is given up.
        let unused =
            others.filter(|(other, _)| view.implicit_users(other).next().is_none() && is_current(view, volume));
        let mut homes: Vec<_> = unused.filter_map(|(other, home)| set_superseded(other, home, true)).collect();
        homes.push((volume.clone(), None));
        return Ok(batch_of(&homes));
    };
    let admitted = cluster.require_member(node)?;
    let header = view.nodes().get(&node).and_then(|known| known.header.as_ref());
    for (other, home) in others {
        check_idle(view, other, home, false)?;
    }

    let since = home_stamp(cluster, wall);
    let chosen = Home {
        taken_from: None,
        vacant: false,
        implicit: implicit.map(|implicit| ImplicitData { is_superseded: false, ..implicit.clone() }),
        ..before.cloned().unwrap_or_else(|| Home::new(since, node, stack))
    };
    let handover = Handover {
        homes: [(volume.clone(), chosen)].into(),
        to: node,
        name: Some(header.map_or(admitted.name, |header| header.name.clone())),
        since: Some(since),
        start: Start::MaybeEarlier(None),
        left: record_overruled(cluster, volume, node),
    };
    Ok(handover.into_batch(view))
}

/// The batch that detaches implicit data, and all other data of its owner. The next start then gets a new volume or
/// the shipped file.
pub(crate) fn detach(view: &View, volume: &VolumeName) -> Result<Batch, Rejection> {
    let all = home_of(view, volume)?.implicit.iter().flat_map(|implicit| view.data_of(&implicit.owner));
    let homes: Vec<_> =
        all.map(|(volume, home)| (volume.clone(), Some(Home { implicit: None, ..home.clone() }))).collect();
    if homes.is_empty() {
        return Err(VolumeRejection::NoSuchVolume { volume: volume.clone() }.into());
    }
    Ok(batch_of(&homes))
}

/// The warning about the volumes whose data is on a node that is being removed.
pub(crate) fn warn_of_loss(view: &View, node: NodeId) -> Option<String> {
    let there = view.volumes().iter().filter(|(_, home)| home.node == node && !home.vacant && !is_superseded(home));
    let names: Vec<String> = there.map(|(volume, _)| volume.to_string()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "the node has the data of these volumes, so their services wait: {}; use a standby with \
             `dunlin volume promote VOLUME`, set the new node with `dunlin volume home VOLUME NODE`, or \
             abandon the data with `dunlin volume rm VOLUME --forget`",
            listed(names)
        )
    })
}

/// The warning about the writes that only a node has, which is being removed. No problem names them afterwards.
pub(crate) fn warn_of_set_aside(view: &View, node: NodeId) -> Option<String> {
    let set_aside = view.copies.old_data.values().filter(|old| old.node == node && old.fate == Fate::SetAside);
    let armed = view.successions().values().filter(|record| record.home == node && view.allows_takeover(record));
    let data = set_aside.map(|old| &old.members).chain(armed.map(|record| &record.members));
    let names: Vec<String> = data.flatten().map(|(name, _)| name.to_string()).collect();
    (!names.is_empty()).then(|| format!("only its disk may have the last writes to {}; keep that", listed(names)))
}
