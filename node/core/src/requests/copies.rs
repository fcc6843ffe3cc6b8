//! Operators' requests to protect data, to promote its copy, and to restore a point of its history.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    CopyState, GroupId, MoveKind, MoveOrder, MoveState, MovedData, PointId, Protection, ProtectionLevel, StackName,
    VolumeName,
};
use dunlin_gossip::time::{Duration, Wall};
use dunlin_gossip::wire::{RecordId, codec};

use crate::contract::{Promotion, Rejection, VolumeRejection};
use crate::data::backup::coverage::list_uncopied;
use crate::data::copies::verdict::is_original_in_reach;
use crate::data::deploy::FoundHome;
use crate::data::failover::conditions::{MIN_VOTERS, Unarmed, is_outvoted};
use crate::data::homes::{home_of, home_stamp};
use crate::data::moves::orders::{cancel, find_order, moves_with_drain, new_id, order_promotion};
use crate::data::moves::{check_members, write_order};
use crate::data::sharing::choose_restored;
use crate::data::standby::scope::may_span_sites;
use crate::snapshot::{Batch, Snapshot};
use crate::text::home_name;
use crate::text::{listed, node_name};
use crate::view::View;
use crate::view::mounts::is_within;
use crate::view::moves::Stage;

fn write_protection(volume: Option<&VolumeName>, protection: Option<&Protection>) -> (RecordId, Option<Vec<u8>>) {
    (RecordId::protection(volume.map_or("", |volume| &volume.0)), protection.map(codec::encode))
}

/// The batch that sets the level of a volume, or of the cluster. Without `standbys`, it is the consent to copies at
/// other sites, if the cluster may have several.
pub(crate) fn protect(
    view: &View,
    volume: Option<&VolumeName>,
    level: ProtectionLevel,
    standbys: &[NodeId],
) -> Result<(Batch, Vec<String>), Rejection> {
    let mut named = standbys.to_vec();
    let mut warnings = Vec::new();
    if let Some(volume) = volume {
        // The level `off` also says that backups may lack data without a home.
        let is_uncopied = level == ProtectionLevel::Off && volume.is_valid() && list_uncopied(view).contains(volume);
        let home = if is_uncopied { None } else { Some(home_of(view, volume)?.node) };
        // The home comes last, so the first is the home only if no other node is named.
        named.sort_by_key(|node| Some(*node) == home);
        if let Some(home) = home
            && named.first() == Some(&home)
            && view.nodes().len() > 1
        {
            warnings.push(format!("{} is the home, so dunlin chooses another standby", home_name(view, home)));
        }
        if let Some(stack) = view.copies.protections.get(&Some(volume.clone())).and_then(|it| it.stack.as_ref()) {
            warnings.push(format!("the next deploy of {stack} sets the level of its file again"));
        }
    } else {
        let differs = view.copies.protections.iter().filter(|(_, protection)| protection.level != level);
        let own: Vec<String> = differs.filter_map(|(volume, _)| Some(volume.as_ref()?.to_string())).collect();
        warnings.extend((!own.is_empty()).then(|| format!("these keep a level of their own: {}", listed(own))));
    }
    if level == ProtectionLevel::Failover && view.nodes().len() < MIN_VOTERS {
        warnings.push(format!("nothing fails over yet: {}", Unarmed::TooFewVoters));
    }

    let may_leave_site = level != ProtectionLevel::Off && named.is_empty() && may_span_sites(view);
    if may_leave_site {
        let copies =
            volume.map_or_else(|| "copies".to_string(), |name| format!("copies of {name} and its stack's data"));
        warnings.push(format!("{copies} may now go to other sites, unencrypted on their disks"));
        warnings.push("to prevent that, repeat the command with `--on NODE,NODE` and the nodes you trust".to_string());
    }
    let mut named = named.into_iter();
    let standby = named.next();
    let protection = Protection { standby, may_leave_site, more_standbys: named.collect(), ..Protection::new(level) };
    Ok(([write_protection(volume, Some(&protection))].into(), warnings))
}

/// The writes that give volumes the levels that a stack's file states, and remove those that it no longer states.
pub(crate) fn record_levels(view: &View, stack: &StackName, levels: &BTreeMap<VolumeName, ProtectionLevel>) -> Batch {
    let protections = &view.copies.protections;
    let earlier = protections.iter().filter(|(_, protection)| protection.stack.as_ref() == Some(stack));
    let dropped = earlier.filter_map(|(volume, _)| volume.as_ref()).filter(|volume| !levels.contains_key(volume));
    let mut batch: Batch = dropped.map(|volume| write_protection(Some(volume), None)).collect();
    for (volume, level) in levels.iter().filter(|(volume, _)| volume.is_valid()) {
        let before = protections.get(&Some(volume.clone()));
        let wanted = Protection::stated_by(stack, *level, before);
        batch.extend((before != Some(&wanted)).then(|| write_protection(Some(volume), Some(&wanted))));
    }
    batch
}

/// Adds to a deploy's batch the protections that folders inherit. Each replaces the write of the file's level alone.
pub(crate) fn record_inherited(batch: &mut Batch, inherited: &BTreeMap<VolumeName, Protection>) {
    for (folder, protection) in inherited {
        let write = write_protection(Some(folder), Some(protection));
        batch.retain(|(id, _)| *id != write.0);
        batch.push(write);
    }
}

/// The last cut of a copy, as its node has described it.
#[derive(Clone, Debug)]
pub struct SurveyedCopy {
    /// The node that has it.
    pub node: NodeId,
    /// The group in whose name that node holds it.
    pub group: GroupId,
    /// Its roots.
    pub roots: MovedData,
    /// Its number.
    pub number: u64,
    /// The copy has all writes that are older.
    pub age: Duration,
    /// True if it is from the middle of a mass deletion.
    pub is_half_deleted: bool,
}

/// Chooses the newest copy of a volume for an operator's promotion.
///
/// # Errors
/// None is of the present data. Without `is_forced` also if the newest is behind, or if this node may only be cut off
/// from a home that runs on under its lease.
pub fn choose_copy(
    view: &View,
    voters: &[NodeId],
    volume: &VolumeName,
    mut copies: Vec<SurveyedCopy>,
    is_forced: bool,
) -> Result<SurveyedCopy, Rejection> {
    let home = home_of(view, volume)?.node;
    let group = view.group_of(volume);
    copies.retain(|copy| {
        copy.roots.iter().any(|(root, since)| is_within(&volume.0, &root.0) && view.is_promotable(root, *since))
    });

    // While the data is idle, a former standby has the same number as the present one.
    let standby = group.and_then(|(_, group)| group.standby);
    copies.sort_by_key(|copy| (copy.number, Some(copy.node) == standby));
    if planted(Bug::OldestCopyPromoted) {
        copies.reverse();
    }
    let newest = copies.pop().ok_or_else(|| VolumeRejection::NoCopy { volume: volume.clone() })?;
    if is_forced {
        return Ok(newest);
    }

    let volume = volume.clone();
    let seconds = newest.age.as_secs();
    // An operator's promotion takes no lease, so nothing freezes a home that still reaches the majority.
    if group.is_some_and(|(id, group)| is_outvoted(view, voters, id, group)) && !planted(Bug::OutvotedPromotes) {
        return Err(VolumeRejection::Outvoted { volume, home: home_name(view, home), seconds }.into());
    }
    let is_recent = group.is_some_and(|(_, group)| matches!(group.state, CopyState::Current | CopyState::Diverged(_)));
    // The age does not matter for data that a rollback is going to replace.
    let is_replaced = newest.roots.keys().all(|root| view.is_just_rolled_back(root) && view.can_repeat_rollback(root))
        && !view.is_up(home);
    if !is_replaced && (!is_recent || standby != Some(newest.node)) {
        return Err(VolumeRejection::CopyIsOld { volume, node: node_name(view, newest.node), seconds }.into());
    }
    Ok(newest)
}

/// The batch that orders a node to make its copy the data, and the warnings about it.
pub(crate) fn promote(cluster: Snapshot<'_>, asked: &Promotion, wall: Wall) -> Result<(Batch, Vec<String>), Rejection> {
    let Promotion { volume, to, .. } = asked;
    let view = cluster.view;
    let from = home_of(view, volume)?.node;
    let is_current = view.group_of(volume).is_some_and(|(_, group)| group.state == CopyState::Current);
    // A healthy home can move its data instead, which loses nothing.
    // A node that has just booted counts every node as up.
    let is_up = view.is_up(from) && !cluster.gossip.roster().is_removed(from);
    if is_current && is_up && view.faults_of(from).next().is_none() {
        let home = home_name(view, from);
        return Err(VolumeRejection::HomeIsUp { volume: volume.clone(), home, standby: node_name(view, *to) }.into());
    }

    let (batch, mut warnings) = order_promotion(cluster, asked, wall)?;
    if cluster.gossip.refuses(from) {
        let home = home_name(view, from);
        warnings.push(format!("{home} is refused as too old; if it runs, all writes since the copy are set aside"));
    }
    let tied = view.data_set(from, [volume].into_iter()).members;
    for cache in tied.keys().filter(|name| *to != from && view.is_expendable(name)) {
        let home = home_name(view, from);
        warnings.push(format!("the cache {cache} stays on {home}, and the services start without it"));
    }
    Ok((batch, warnings))
}

/// The batch that restores a volume and the other data of its stack from a point with these roots, and the warnings.
pub(crate) fn restore_own(
    cluster: Snapshot<'_>,
    volume: &VolumeName,
    point: &PointId,
    roots: &[VolumeName],
    wall: Wall,
) -> Result<(Batch, Vec<String>), Rejection> {
    let scope = choose_restored(cluster.view, volume, roots)?;
    Ok((restore(cluster, volume, point, &scope.roots, wall)?, scope.warnings))
}

/// The batch that orders a home to replace these roots by those of a point.
pub(crate) fn restore(
    cluster: Snapshot<'_>,
    volume: &VolumeName,
    point: &PointId,
    roots: &[VolumeName],
    wall: Wall,
) -> Result<Batch, Rejection> {
    let view = cluster.view;
    let home =
        view.volumes().get(volume).ok_or_else(|| VolumeRejection::RestoresRemoved { volume: volume.clone() })?.node;
    let refuse = |why: String| VolumeRejection::CannotRestore { volume: volume.clone(), why };
    if !view.is_up(home) {
        return Err(refuse(format!("{} is down; promote the standby first", home_name(view, home))).into());
    }
    // A restore that has failed gives way.
    let has_failed = |order: &MoveOrder| {
        matches!((&order.kind, &order.state), (MoveKind::Restore { .. }, MoveState::Failed(_)))
            && view.stage_of(order) == Stage::AtSource
    };
    let earlier = find_order(view, volume);
    if let Some((_, order)) = earlier.filter(|(_, order)| !has_failed(order)) {
        return Err(VolumeRejection::IsMoving { volume: volume.clone(), to: node_name(view, order.to) }.into());
    }
    let is_restored = |name: &VolumeName| roots.iter().any(|root| is_within(&name.0, &root.0));
    let here = view.volumes().iter().filter(|(name, it)| it.node == home && is_restored(name));
    let members: MovedData = here.map(|(name, home)| (name.clone(), home.since)).collect_map();
    check_members(view, &members).map_err(refuse)?;

    // An order with the same id overwrites the earlier copy, whereas a withdrawal sets it aside.
    let (id, mut batch) = match earlier {
        Some((id, _)) if is_original_in_reach(view, id) => (id, Batch::new()),
        Some(_) => (new_id(cluster, volume, wall), cancel(cluster, volume)?),
        None => (new_id(cluster, volume, wall), Batch::new()),
    };
    let kind = MoveKind::Restore { since: home_stamp(cluster, wall), point: point.clone() };
    let order = MoveOrder {
        from: home,
        to: home,
        group: GroupId(id.0),
        members,
        may_replace: true,
        kind,
        state: MoveState::Wanted,
    };
    batch.push(write_order(id, Some(&order)));
    Ok(batch)
}

/// The data whose last writes the removal of a node would lose. A removed node reaches no standby any more, but its
/// containers write until they have stopped. The data of stopped services counts too, because a current copy can be
/// a minute behind.
#[must_use]
pub fn list_endangered_by_removal(view: &View, node: NodeId) -> Vec<String> {
    if !view.is_up(node) {
        return Vec::new();
    }
    let groups = view.groups_on(node).filter(|(_, group)| moves_with_drain(view, group));
    groups.flat_map(|(_, group)| group.members.keys().map(ToString::to_string)).collect()
}

/// The warning for the removal of a home that is down. Containers outlive their agent, but only the agent copies.
pub(crate) fn warn_of_uncopied_writes(view: &View, node: NodeId) -> Option<String> {
    if view.is_up(node) || !view.groups_on(node).any(|(_, group)| moves_with_drain(view, group)) {
        return None;
    }
    let name = node_name(view, node);
    Some(format!(
        "if only the agent of {name} is stopped, its containers may still be writing, and the standby lacks those \
         writes; check `docker ps` there"
    ))
}

/// Refuses a deploy that would start a service with data that a move has left behind.
///
/// # Errors
/// One of the homes that the deploy has found is such data.
pub fn check_found_homes(view: &View, found: &[FoundHome]) -> Result<(), Rejection> {
    match found.iter().find(|home| view.old_data_at(home.node, &home.volume).is_some()) {
        Some(home) => {
            Err(VolumeRejection::IsOld { volume: home.volume.clone(), node: node_name(view, home.node) }.into())
        }
        None => Ok(()),
    }
}
