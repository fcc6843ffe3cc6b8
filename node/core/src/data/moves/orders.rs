//! Operators' requests to move data, and to cancel a move.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    CopyState, DataGroup, GroupId, MoveId, MoveKind, MoveOrder, MoveState, MovedData, VolumeName,
};
use dunlin_gossip::time::Wall;

use crate::contract::{Promotion, Rejection, VolumeRejection};
use crate::data::homes::{home_of, home_stamp};
use crate::data::moves::obstacle::find_obstacle;
use crate::data::moves::{check_members, write_order};
use crate::snapshot::{Batch, Snapshot};
use crate::text::home_name;
use crate::text::node_name;
use crate::view::View;
use crate::view::implicit::is_superseded;
use crate::view::mounts::is_within;
use crate::view::moves::{DataSet, Stage};

/// The most nodes that are tried as the target of a move that names none.
const MAX_TRIED: usize = 32;

/// The batch that orders a move. Without `to`, it chooses a node. An order that has failed is tried again.
pub(crate) fn order(
    cluster: Snapshot<'_>,
    volume: &VolumeName,
    to: Option<NodeId>,
    may_replace: bool,
    wall: Wall,
) -> Result<Batch, Rejection> {
    let view = cluster.view;
    let home = view.volumes().get(volume).ok_or_else(|| VolumeRejection::NoSuchVolume { volume: volume.clone() })?;
    let from = home.node;
    let refuse = |why: &str| VolumeRejection::CannotMove { volume: volume.clone(), why: why.to_string() };
    if let Some((id, order)) = find_order(view, volume) {
        let is_same =
            order.kind == MoveKind::Move && to.is_none_or(|to| to == order.to) && order.state != MoveState::Cancelled;
        if !is_same || view.stage_of(order) != Stage::AtSource {
            return Err(VolumeRejection::IsMoving { volume: volume.clone(), to: node_name(view, order.to) }.into());
        }
        let may_replace = may_replace || order.may_replace;
        return Ok(
            [write_order(id, Some(&MoveOrder { may_replace, state: MoveState::Wanted, ..order.clone() }))].into()
        );
    }
    if view.is_memory_home(volume, home) {
        return Err(refuse("it lies in memory, and starts empty wherever its services run").into());
    }
    if to == Some(from) {
        return Err(refuse("it is on that node already").into());
    }
    if !view.is_up(from) {
        return Err(VolumeRejection::HomeIsDown { volume: volume.clone(), home: home_name(view, from) }.into());
    }
    if is_superseded(home) {
        return Err(refuse("its service has continued with other data").into());
    }
    let set = view.data_set(from, [volume].into_iter());
    check_members(view, &set.members).map_err(|why| refuse(&why))?;
    let group = set.members.keys().find_map(|name| view.group_of(name));
    if group.is_some_and(|(_, group)| matches!(group.state, CopyState::Diverged(_))) {
        return Err(refuse("its standby has later data").into());
    }
    // The standby has most of the data already.
    let standby = group.and_then(|(_, group)| group.standby).filter(|node| to.is_none() && *node != from);
    let preferred = standby.and_then(|node| choose_target(view, &set, from, Some(node)).ok());
    let to = preferred.map_or_else(|| choose_target(view, &set, from, to), Ok).map_err(|why| refuse(&why))?;
    if view.awaits_release(to, set.members.keys()) {
        let why = format!(
            "{0} has not saved its old data yet. It reads all of that once the services are ready, so try again \
             later; `dunlin volume home {volume} {0}` returns to that data, without the later writes",
            node_name(view, to)
        );
        return Err(refuse(&why).into());
    }
    let id = new_id(cluster, volume, wall);
    let group = group.map_or(GroupId(id.0), |(id, _)| id);
    let state = MoveState::Wanted;
    let caches = view.find_waiting_caches(&set.members, to);
    let mut members = set.members;
    members.retain(|name, _| name == volume || !caches.contains_key(name));
    let order = MoveOrder { from, to, group, members, may_replace, kind: MoveKind::Move, state };
    Ok([write_order(id, Some(&order))].into())
}

/// True if a drain of its home takes a group along: it is in use, and has a standby on another node.
pub(crate) fn moves_with_drain(view: &View, group: &DataGroup) -> bool {
    let is_used = |(name, since): (&VolumeName, &Hlc)| {
        view.is_home_of(group.home, name, *since) && view.services_mounting(name).next().is_some()
    };
    group.standby.is_some_and(|node| node != group.home) && group.members.iter().any(is_used)
}

/// The orders that go with the drain of a node, and a warning for each group that cannot move.
pub(crate) fn order_drain(cluster: Snapshot<'_>, node: NodeId, wall: Wall) -> (Batch, Vec<String>) {
    let view = cluster.view;
    let mut batch = Batch::new();
    let mut warnings = Vec::new();
    for group in view.data_groups().values().filter(|group| group.home == node && moves_with_drain(view, group)) {
        let Some((volume, _)) = group.members.iter().find(|(name, at)| view.is_home_of(node, name, **at)) else {
            continue;
        };
        if find_order(view, volume).is_some_and(|(_, it)| it.kind == MoveKind::Move && it.state == MoveState::Wanted) {
            continue;
        }
        match order(cluster, volume, None, false, wall) {
            Ok(order) => batch.extend(order),
            Err(rejection) => warnings.push(rejection.to_string()),
        }
    }

    let uncopied =
        view.data_groups().values().filter(|it| it.home == node && it.standby.is_none() && view.is_at_home(it));
    for volume in uncopied.filter_map(|group| group.members.keys().next()) {
        warnings.push(format!("{volume} has no standby now; repeat the drain once `dunlin volume ls` shows one"));
    }
    (batch, warnings)
}

/// One write may have orders about several volumes.
pub(crate) fn new_id(cluster: Snapshot<'_>, volume: &VolumeName, wall: Wall) -> MoveId {
    MoveId(mix(mix(cluster.stamp(wall).0, hash64(&cluster.me.0)), hash64(volume.0.as_bytes())))
}

/// The batch that cancels the move of a volume. Only the worker knows whether it has given the data away, so it is the
/// one to withdraw the order.
pub(crate) fn cancel(cluster: Snapshot<'_>, volume: &VolumeName) -> Result<Batch, Rejection> {
    let view = cluster.view;
    let (id, order) = find_order(view, volume).ok_or_else(|| VolumeRejection::NotMoving { volume: volume.clone() })?;
    if view.stage_of(order) != Stage::AtSource {
        return Err(VolumeRejection::HasMoved { volume: volume.clone(), to: node_name(view, order.to) }.into());
    }
    let state =
        if cluster.gossip.roster().is_removed(order.worker()) { MoveState::Withdrawn } else { MoveState::Cancelled };
    Ok([write_order(id, Some(&MoveOrder { state, ..order.clone() }))].into())
}

/// The order that is about a volume. A promotion comes before the move that it will void.
pub(crate) fn find_order<'a>(view: &'a View, volume: &VolumeName) -> Option<(MoveId, &'a MoveOrder)> {
    let orders = view.moves_of(volume).into_iter().map(|(id, order)| (*id, order));
    let open = orders.filter(|(_, order)| view.stage_of(order) != Stage::Void);
    open.min_by_key(|(_, order)| order.kind == MoveKind::Move)
}

/// Checks the wanted node, or else finds one that can run the services: with few other moves, and much free memory.
pub(crate) fn choose_target(
    view: &View,
    set: &DataSet,
    from: NodeId,
    wanted: Option<NodeId>,
) -> Result<NodeId, String> {
    let check = |node: NodeId| {
        find_obstacle(view, set, node).map_or(Ok(node), |why| Err(format!("{}: {why}", node_name(view, node))))
    };
    if let Some(node) = wanted {
        return check(node);
    }
    let mut others: Vec<_> = view.each_candidate().filter(|it| it.node != from && !view.is_drained(it.node)).collect();
    let count_arriving = |node| view.moves().values().filter(|order| order.to == node).count();
    others.sort_by_key(|it| (count_arriving(it.node), Reverse(it.room.base.memory_bytes), it.node));
    let mut first_error = None;
    for candidate in others.iter().take(MAX_TRIED) {
        match check(candidate.node) {
            Ok(node) => return Ok(node),
            Err(why) => first_error = first_error.or(Some(why)),
        }
    }
    Err(first_error.map_or_else(|| "no other node is up".to_string(), |why| format!("no node can take it, as {why}")))
}

/// The batch that orders a promotion, whatever the state of the home, and the warnings about it.
pub(crate) fn order_promotion(
    cluster: Snapshot<'_>,
    asked: &Promotion,
    wall: Wall,
) -> Result<(Batch, Vec<String>), Rejection> {
    let Promotion { volume, to, group, held, without } = asked;
    let view = cluster.view;
    let from = home_of(view, volume)?.node;
    let set = view.data_set(from, [volume].into_iter());
    let is_held = |name: &VolumeName| {
        held.iter().any(|(root, since)| {
            view.volumes().get(root).is_some_and(|home| home.node == from)
                && view.is_promotable(root, *since)
                && is_within(&name.0, &root.0)
        })
    };
    if !is_held(volume) {
        return Err(VolumeRejection::NoCopy { volume: volume.clone() }.into());
    }
    let (members, missing): (MovedData, MovedData) =
        set.members.clone().into_iter().partition(|(name, _)| is_held(name));
    let is_needed = |name: &&VolumeName| {
        let has_data = view.volumes().get(*name).is_some_and(|home| !home.vacant);
        has_data && !view.is_expendable(name) && !without.iter().any(|other| is_within(&name.0, &other.0))
    };
    if let Some(missing) = missing.keys().find(is_needed) {
        let standby = node_name(view, *to);
        return Err(VolumeRejection::NotCopied { volume: volume.clone(), missing: missing.clone(), standby }.into());
    }
    if let Some(other) = without.iter().find(|name| !missing.contains_key(*name)) {
        return Err(VolumeRejection::NotMissing { volume: other.clone() }.into());
    }
    let obstacle = (*to != from).then(|| find_obstacle(view, &set, *to)).flatten();
    let target = node_name(view, *to);
    let mut warnings =
        Vec::from_iter(obstacle.map(|why| format!("{target} may not be able to run the services: {why}")));
    warnings.extend(without.iter().map(|name| format!("{name} starts empty, unless {target} has data of that name")));
    let kind = MoveKind::Promotion { since: home_stamp(cluster, wall), without: missing };
    let order = MoveOrder { from, to: *to, group: *group, members, may_replace: true, kind, state: MoveState::Wanted };
    // An earlier promotion that has failed gives way. A move becomes void with the new homes.
    let is_earlier = |other: &&MoveOrder| other.to == *to && other.group == *group && other.kind != MoveKind::Move;
    let earlier = find_order(view, volume).filter(|(_, other)| is_earlier(other) && other.from == from);
    let id = earlier.map_or_else(|| new_id(cluster, volume, wall), |(id, _)| id);
    let is_repeated = earlier.is_some_and(|(_, other)| other.state == MoveState::Wanted);
    let order = earlier.map(|(_, other)| other).filter(|_| is_repeated).unwrap_or(&order);
    Ok(([write_order(id, Some(order))].into(), warnings))
}
