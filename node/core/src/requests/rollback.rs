//! Returns a stack to before one of its updates, with or without its data.
//!
//! A rollback with data is three writes: a stop, the orders of its restores, and the start of the earlier services. The
//! request makes the first, and the home of the data the others. `docs/src/design/updates.md` has the protocol.

mod scope;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::{
    AllocId, CopyState, DataRollback, GroupId, MoveState, MovedData, Point, PointId, PointKind, PointState, RevisionId,
    RollbackState, Service, ServiceKey, StackName, StackUpdate, Stopped, UpdateId, VolumeName,
};
use dunlin_gossip::time::{Duration, Wall};
use dunlin_gossip::wire::{Kind, RecordId, codec};

use super::merge::specification;
use super::{copies, stops};
use crate::autoscale::sizes;
use crate::contract::{Power, Rejection, Reply, ServiceRejection, StackRejection, StackRollback, Transfer};
use crate::data::deploy::check_rollback;
use crate::data::homes::home_stamp;
use crate::data::moves::orders;
use crate::data::updates::{
    choose_id, describe_image, has_started, list_services, read_update, version_of, write_update,
};
use crate::engine::Node;
use crate::rollout::RolloutEditor;
pub use crate::rollout::reversal::Reversal;
use crate::snapshot::{Batch, Snapshot};
use crate::text::node_name;
use crate::view::mounts::is_within;
use crate::view::moves::is_restore;
use crate::view::{View, service_key};

/// How long a rollback that waits for replicas to stop refuses other changes of its stack.
const STOP_PATIENCE: Duration = Duration::from_secs(60);
/// How long the services wait for their restored data to reach the standby (a guess).
const COPY_PATIENCE: Duration = Duration::from_secs(120);

pub(crate) fn is_running(update: &StackUpdate) -> bool {
    update.rollback.as_ref().is_some_and(|rollback| rollback.state == RollbackState::Running)
}

/// The update with an id.
///
/// # Errors
/// The stack does not remember it.
pub fn find_update<'a>(view: &'a View, stack: &StackName, id: UpdateId) -> Result<&'a StackUpdate, StackRejection> {
    let found = view.updates_of(stack).find(|(other, _)| *other == id);
    found
        .map(|(_, update)| update)
        .ok_or_else(|| StackRejection::NoSuchUpdate { stack: stack.clone(), id: id.to_string() })
}

/// Finds the update whose id starts with a text, or else the last one. With data, that is the last change of an image.
///
/// # Errors
/// There is none, or the last one is rolled back already. So a repeated command never undoes itself.
pub fn choose_update(
    view: &View,
    stack: &StackName,
    start: Option<&str>,
    with_data: bool,
) -> Result<UpdateId, Rejection> {
    let mut updates = view.updates_of(stack);
    let stack = stack.clone();
    if let Some(start) = start {
        return match updates.filter(|(id, _)| id.to_string().starts_with(start)).collect::<Vec<_>>()[..] {
            [(id, _)] => Ok(id),
            _ => Err(StackRejection::NoSuchUpdate { stack, id: start.to_string() }.into()),
        };
    }
    let Some((id, last)) = updates.rfind(|(_, it)| !with_data || !it.images.is_empty() || it.rollback.is_some()) else {
        return Err(StackRejection::NoUpdate { stack }.into());
    };
    match &last.rollback {
        Some(rollback) if rollback.state == RollbackState::Done => Err(StackRejection::RolledBack { stack, id }.into()),
        Some(rollback) => Ok(rollback.target),
        None => Ok(id),
    }
}

/// Chooses the point of each root that only the stack can write, among those that the nodes have listed.
///
/// # Errors
/// A group has no point from before the update, or another stack needs the present state of a root.
pub fn choose_points(
    view: &View,
    stack: &StackName,
    id: UpdateId,
    mut listed: Vec<(PointId, Point)>,
) -> Result<BTreeMap<VolumeName, (PointId, Point)>, StackRejection> {
    let update = find_update(view, stack, id)?;
    let stack = stack.clone();
    let Some(groups) = update.points.as_ref().filter(|_| !update.is_open()) else {
        if has_started(view, &stack, id, update) {
            return Err(StackRejection::NoPoint { stack, id });
        }
        return Err(StackRejection::UpdateNotStarted { stack, id });
    };
    if update.find_miss().is_some() {
        return Err(StackRejection::NoPoint { stack, id });
    }
    listed.retain(|(source, point)| point.precedes_update == Some(id) && groups.contains_key(&source.group));
    let mut needed = groups.keys().filter(|group| !is_untouched(view, id, update, **group));
    if needed.any(|group| listed.iter().all(|(source, _)| source.group != *group)) {
        let down = view
            .nodes()
            .iter()
            .filter(|(_, known)| matches!(known.state, Some(MemberState::Suspect | MemberState::Down)));
        let down: Vec<String> = down.map(|(node, _)| node_name(view, *node)).collect();
        let is_saving = groups.values().any(|state| matches!(state, PointState::Saving(node) if view.is_up(*node)));
        if !down.is_empty() && !is_saving {
            return Err(StackRejection::PointOutOfReach { stack, id, down: crate::text::listed(down) });
        }
        return Err(StackRejection::PointNotFound { stack, id });
    }

    // A restore that is repeated saves data that has gone back already.
    listed.sort_by_key(|(_, point)| point.saved_at);
    let mut chosen = BTreeMap::new();
    for (source, point) in &listed {
        for root in point.volumes.iter().filter(|root| view.volumes().contains_key(*root)) {
            chosen.entry(root.clone()).or_insert_with(|| (source.clone(), point.clone()));
        }
    }

    if update.rollback.is_none() {
        scope::keep_own_roots(view, &stack, id, &mut chosen)?;
    } else {
        // The points of a rollback have only the roots that it has replaced. Up to 0.5.0, other stacks may share those.
        chosen.keys().try_for_each(|root| scope::check_later_versions(view, &stack, id, root))?;
    }
    if chosen.is_empty() { Err(StackRejection::NoPoint { stack, id }) } else { Ok(chosen) }
}

/// True if an update is a rollback that has failed before it replaced a group's data. Its undo needs no point of that.
fn is_untouched(view: &View, id: UpdateId, update: &StackUpdate, group: GroupId) -> bool {
    let Some(DataRollback { sources, state: RollbackState::Failed(_), .. }) = &update.rollback else { return false };
    let mut roots = sources.iter().filter(|(_, point)| point.group == group);
    roots.all(|(root, _)| view.volumes().get(root).is_some_and(|home| home.since.0 < id.0))
}

/// The rollback during which a standby has saved its last copy of the replaced data. That point has no tag, because it
/// may lack the last writes, which an undo needs.
#[must_use]
pub fn find_replacing_rollback(view: &View, point: &Point) -> Option<UpdateId> {
    view.updates().find_map(|(_, id, update)| {
        let restored = &update.rollback.as_ref().filter(|it| it.state == RollbackState::Done)?.restored;
        let is_replaced = point.marks.iter().any(|(root, (since, _))| restored.get(root) > Some(since));
        let is_later = point.saved_at >= update.ordered.wall();
        (point.kind == PointKind::Last && is_replaced && is_later).then_some(id)
    })
}

/// The state to which a rollback takes one service.
pub(super) struct ServiceTarget {
    pub(super) key: ServiceKey,
    pub(super) service: Arc<Service>,
    revision: RevisionId,
    is_stopped: bool,
}

/// The target of each service. Only a rollback with data undoes stops and starts.
pub(super) fn list_targets(view: &View, asked: &StackRollback) -> Result<Vec<ServiceTarget>, Rejection> {
    let update = find_update(view, &asked.stack, asked.update)?;
    let mut targets = Vec::new();
    let present = list_services(view, &asked.stack);
    for (key, current) in view.services_of(&asked.stack) {
        // A one-off run goes on, unless its data goes back.
        if asked.sources.is_empty() && !present.contains_key(&key.service) {
            continue;
        }
        let service = Arc::clone(&current.service);
        let mut target = ServiceTarget { key: key.clone(), service, revision: current.revision, is_stopped: true };
        if let Some(former) = update.before.get(&key.service) {
            target.is_stopped = if asked.sources.is_empty() { view.stop_of(key).is_some() } else { former.is_stopped };
            if version_of(&current.service.spec) != former.version {
                let kept = view.kept(key).map(|(revision, kept)| (revision, &kept.service));
                let found = kept.chain(view.last_written(key)).find(|(_, it)| version_of(&it.spec) == former.version);
                let (revision, service) = found.ok_or_else(|| StackRejection::VersionNotKept { key: key.clone() })?;
                check_rollback(view, key, Service::clone(service))?;
                target.revision = revision;
                target.service = Arc::clone(service);
            }
        }
        targets.push(target);
    }
    Ok(targets)
}

/// The target of each service, with the specification that it gets.
fn plan_reversals(cluster: Snapshot<'_>, asked: &StackRollback) -> Result<Vec<(ServiceTarget, Reversal)>, Rejection> {
    let targets = list_targets(cluster.view, asked)?;
    let mut reversals: Vec<Reversal> =
        targets.iter().map(|it| Reversal::new(cluster, &it.key, it.revision, &it.service.spec)).collect();
    Reversal::follow_dependencies(cluster, &mut reversals);
    Ok(targets.into_iter().zip(reversals).collect())
}

/// The effects of a rollback, for the operator who has to agree to them.
#[derive(Debug, Default)]
pub struct Preview {
    /// The services that get another version or start again, each with its image.
    pub images: BTreeMap<String, String>,
    /// The return of each service that ran before the update.
    pub reversals: Vec<Reversal>,
    /// The services that did not run before the update.
    pub stopped: Vec<String>,
    /// The other stacks that use the data.
    pub other_stacks: BTreeSet<String>,
    /// The services and the data that do not go back.
    pub warnings: Vec<String>,
}

/// Describes a rollback.
///
/// # Errors
/// A service cannot return to its earlier version.
pub fn preview(node: &Node, asked: &StackRollback) -> Result<Preview, Rejection> {
    let view = node.view();
    let StackRollback { stack, sources, .. } = asked;
    let mut preview = Preview::default();
    let present = list_services(view, stack);
    let planned = plan_reversals(node.snapshot(), asked)?;
    for (target, reversal) in planned.into_iter().filter(|(target, _)| present.contains_key(&target.key.service)) {
        if target.is_stopped {
            preview.stopped.push(target.key.to_string());
            continue;
        }
        if view.stop_of(&target.key).is_some()
            || view.last_written(&target.key).is_some_and(|(revision, _)| !reversal.leads_to(revision))
        {
            preview.images.insert(target.key.to_string(), describe_image(&reversal.spec));
        }
        preview.warnings.extend(reversal.warnings());
        preview.reversals.push(reversal);
    }
    let update = find_update(view, stack, asked.update)?;
    if let Some(id) = update.failing_since {
        preview.warnings.push(format!("{stack} was not working before this update either; consider --to {id}"));
    }
    for name in update.before.keys().filter(|name| !present.contains_key(*name)) {
        preview.warnings.push(format!("{stack}/{name} was removed and does not return; deploy its file again"));
    }
    if sources.is_empty() {
        return Ok(preview);
    }

    if let Some(id) = find_undone_update(view, stack, asked.update) {
        preview
            .warnings
            .push(format!("update {id} was undone without its data, and may have migrated it; consider --to {id}"));
    }
    for name in view.data_of_stack(stack) {
        if !sources.keys().any(|root| is_within(&name.0, &root.0)) {
            let why = scope::explain_kept(view, stack, asked.update, &name);
            preview.warnings.push(format!("{} {why}, and keeps its present data", name.describe()));
        }
    }
    for (root, home) in sources.keys().filter_map(|root| view.volumes().get_key_value(root)) {
        let users = view.data_set(home.node, [root].into_iter()).services;
        preview.other_stacks.extend(users.iter().filter(|key| key.stack != *stack).map(|key| key.stack.to_string()));
        let own = scope::list_own_paths(view, stack, asked.update, root);
        if !own.is_empty() && !own.iter().any(|path| is_within(&root.0, &path.0)) {
            preview.warnings.push(format!("all of {root} goes back, although {stack} writes only to a part of it"));
        }
        for (other, path) in scope::list_other_writers(view, stack, root) {
            preview.warnings.push(format!("the writes of stack {other} to {} are dropped too", path.describe()));
        }
    }
    Ok(preview)
}

/// Describes the rollback of one service. None if it would be refused.
#[must_use]
pub fn preview_undo(node: &Node, key: &ServiceKey, to: Option<RevisionId>) -> Option<Reversal> {
    node.rollout_editor().plan_undo(key, to).ok()
}

/// The transfer with which this node would restore these roots. A restore that has failed passes its group on, and with
/// that the room which its copy takes.
#[must_use]
pub fn describe_restore(view: &View, roots: &[VolumeName], new_group: GroupId) -> Transfer {
    let set = view.data_set(view.me(), roots.iter());
    let mut members = set.members.clone();
    members.retain(|name, _| roots.contains(name));
    let mut earlier = roots.iter().filter_map(|root| orders::find_order(view, root));
    let failed = earlier.find(|(_, order)| is_restore(order) && matches!(order.state, MoveState::Failed(_)));
    view.transfer_of(failed.map_or(new_group, |(_, order)| order.group), &members, &set)
}

/// The allocations on this node that run on while a rollback of a stack restores these roots.
#[must_use]
pub fn list_unaffected(view: &View, stack: &StackName, roots: &[VolumeName]) -> BTreeSet<AllocId> {
    let mut stopped = view.data_set(view.me(), roots.iter()).services;
    stopped.extend(roots.iter().flat_map(|root| view.services_mounting(root)).cloned());
    let others = view.services().keys().filter(|key| key.stack != *stack && !stopped.contains(*key));
    others.flat_map(|key| view.of_service(key)).filter(|(node, ..)| *node == view.me()).map(|(_, id, _)| id).collect()
}

/// The first update before `id` whose image was taken back while its writes stayed. The point of `id` has those writes.
fn find_undone_update(view: &View, stack: &StackName, id: UpdateId) -> Option<UpdateId> {
    let before = &find_update(view, stack, id).ok()?.before;
    let mut found = None;
    for (other, earlier) in view.updates_of(stack).filter(|(other, _)| *other < id) {
        if let Some(DataRollback { target, state: RollbackState::Done, .. }) = &earlier.rollback {
            found = found.filter(|undone: &UpdateId| undone < target);
        }
        let mut updated = earlier.before.iter().filter(|(name, _)| earlier.images.contains_key(*name));
        if updated.any(|(name, former)| before.get(name).is_some_and(|it| it.version == former.version)) {
            found = found.or(Some(other));
        }
    }
    found
}

/// The batch that gives the services their earlier versions. Empty if they have them.
fn revert_services(cluster: Snapshot<'_>, asked: &StackRollback, wall: Wall) -> Result<Batch, Rejection> {
    let editor = RolloutEditor::new(cluster);
    let stamp = cluster.stamp(wall);
    let mut manifest = cluster.manifest(&asked.stack);
    let mut batch = Batch::new();
    for (ServiceTarget { key, service, is_stopped, .. }, reversal) in plan_reversals(cluster, asked)? {
        let latest = editor.latest_service(&key).zip(stops::mode_without_stop(cluster, &key));
        let Some(((latest, held), mode)) = latest else { continue };
        let revision = reversal.revision;
        let is_unchanged = reversal.leads_to(latest);
        let was_stopped = cluster.view.stop_of(&key).is_some();
        if is_unchanged && was_stopped == is_stopped && asked.sources.is_empty() {
            continue;
        }

        // The number of replicas stays, unless the update has made another kind of service.
        let is_same_kind = is_unchanged || mode.job().is_some() == service.mode.job().is_some();
        let mut mode = sizes::apply(cluster, &key, if is_same_kind { mode } else { service.mode });
        if (!is_unchanged || mode.cron().is_some())
            && let Some(job) = mode.job_mut()
        {
            job.since = cluster.stamp_after_claims(&key, stamp);
            job.again = job.since;
        }
        if is_stopped || was_stopped {
            batch.push((RecordId::stopped(&key), is_stopped.then(|| codec::encode(&Stopped { mode, grace: None }))));
        }

        let kept = cluster.gossip.state().upcoming_value(&RecordId::revision(&key, revision));
        let record = if latest == revision { Some(held) } else { kept };
        let bytes = record.as_ref().and_then(specification);
        let bytes = bytes.ok_or_else(|| ServiceRejection::RevisionNotKept { key: key.clone(), revision })?;
        let mode = if is_stopped { stops::without_replicas(mode) } else { mode };
        let (payload, provenance) = reversal.encode(cluster, mode, bytes)?;
        batch.extend(editor.revert(&key, payload, was_stopped, stamp, &mut manifest));
        batch.extend(provenance);
    }
    if !batch.is_empty() {
        batch.push((RecordId::stack(&asked.stack), Some(codec::encode(&manifest))));
    }
    Ok(batch)
}

/// The batch of an operator's request.
pub(super) fn plan(cluster: Snapshot<'_>, asked: &StackRollback, wall: Wall) -> Result<Batch, Reply> {
    let view = cluster.view;
    let StackRollback { stack, update: target, sources } = asked;
    RolloutEditor::new(cluster).refuse_during_wave(stack, "deploy the old file again")?;
    // Only the request checks routes: once the data is back, a taken name must not keep the stack stopped.
    let earlier = list_targets(view, asked)?.into_iter().map(|it| (it.key, Service::clone(&it.service)));
    crate::http::routes::check_rollback(view, stack, earlier)?;
    let reverted = revert_services(cluster, asked, wall)?;
    if sources.is_empty() {
        let unchanged = StackRejection::ServicesAreBack { stack: stack.clone(), id: *target };
        return if reverted.is_empty() { Err(unchanged.into()) } else { Ok(reverted) };
    }
    for (root, point) in sources {
        copies::restore(cluster, root, point, core::slice::from_ref(root), wall)?;
    }

    // A failed rollback has left the services stopped, and may have saved some of the present data.
    let last = view.updates_of(stack).next_back().filter(|(id, _)| id != target);
    let (id, before) = match last.filter(|(_, last)| last.rollback.is_some() && !is_overtaken(cluster, stack, last)) {
        Some((id, failed)) => (id, failed.before.clone()),
        None => (choose_id(cluster, stack, wall), list_services(view, stack)),
    };
    let state = RollbackState::Running;
    let update = StackUpdate {
        ordered: cluster.stamp(wall),
        before,
        images: BTreeMap::new(),
        points: Some(sources.values().map(|point| (point.group, PointState::Kept)).collect()),
        rollback: Some(DataRollback { target: *target, sources: sources.clone(), restored: MovedData::new(), state }),
        failing_since: None,
    };

    let services = view.services_of(stack).map(|(key, _)| key.clone()).collect();
    let mut batch = stops::plan(cluster, &services, Power::Off { grace: None }, wall)?;
    batch.push(write_update(stack, id, Some(&update)));
    // The restored data must not become the point of an update that has never started.
    batch.extend(view.updates_of(stack).filter(|(_, it)| it.is_open()).map(|(id, _)| write_update(stack, id, None)));
    Ok(batch)
}

/// True if a stack was deployed, scaled, started or removed after a rollback had stopped it.
fn is_overtaken(cluster: Snapshot<'_>, stack: &StackName, update: &StackUpdate) -> bool {
    cluster.manifest(stack).services.values().max().is_none_or(|stamp| *stamp > update.ordered)
}

/// True if a node that is up still has a replica of a stack.
fn has_replicas(view: &View, stack: &StackName) -> bool {
    let mut claims = view.services_of(stack).flat_map(|(key, _)| view.of_service(key));
    claims.any(|(node, _, alloc)| alloc.holds_resources() && view.is_up(node))
}

/// Refuses to change the services of a stack whose data is going back, unless a node is down or a replica hangs.
/// The batch then cancels the open restores. Returns a warning for each root that an unfinished rollback has replaced.
///
/// The rollback's record stays as it is: its home may have ordered a restore meanwhile, and [`advance`] cancels that.
pub(super) fn admit_changes(
    cluster: Snapshot<'_>,
    batch: &mut Batch,
    wall: Wall,
) -> Result<Vec<String>, StackRejection> {
    let view = cluster.view;
    let services = batch.iter().filter(|(id, _)| matches!(id.kind, Kind::SERVICE | Kind::STAGED));
    let stacks: BTreeSet<StackName> = services.filter_map(|(id, _)| Some(service_key(&id.key)?.stack)).collect();
    // A first wave does not overtake a rollback, so it would not end one.
    let is_wave = batch.iter().any(|(id, value)| id.kind == Kind::STAGED && value.is_some());

    let mut warnings = Vec::new();
    for (stack, _, update) in view.updates().filter(|(stack, ..)| stacks.contains(*stack)) {
        let Some(rollback) = &update.rollback else { continue };
        if is_running(update) {
            let mut homes = rollback.sources.keys().map(|root| view.volumes().get(root));
            let are_homes_up = homes.all(|home| home.is_some_and(|home| view.is_up(home.node)));
            let are_points_up = rollback.sources.values().all(|point| view.is_up(point.node));
            let is_stuck = rollback.restored.is_empty()
                && update.ordered.wall().plus(STOP_PATIENCE) <= wall
                && has_replicas(view, stack);
            if is_wave || (are_homes_up && are_points_up && !is_stuck) {
                return Err(StackRejection::RollingBack { stack: stack.clone() });
            }
            batch.extend(cancel_restores(cluster, rollback));
        }

        if rollback.state == RollbackState::Done || is_overtaken(cluster, stack, update) {
            continue;
        }
        for (root, since) in &rollback.restored {
            if view.volumes().get(root).is_some_and(|home| home.since == *since) {
                warnings
                    .push(format!("an unfinished rollback has set {root} back to before update {}", rollback.target));
            }
        }
    }
    Ok(warnings)
}

/// The next write of a running rollback. None while it waits, and on any node but the home of its first root.
pub(crate) fn advance(cluster: Snapshot<'_>, stack: &StackName, id: UpdateId, wall: Wall) -> Option<Batch> {
    let view = cluster.view;
    let mut update = read_update(cluster, stack, id).filter(is_running)?;
    let mut rollback = update.rollback.clone()?;
    if rollback.sources.keys().find_map(|root| view.volumes().get(root)).is_some_and(|home| home.node != cluster.me) {
        return None;
    }

    let has_stopped = view.services_of(stack).all(|(key, _)| view.stop_of(key).is_some()) && !has_replicas(view, stack);
    let result = if is_overtaken(cluster, stack, &update) {
        Err("the stack was changed meanwhile".to_string())
    } else if has_stopped && cluster.manifest(stack).services.values().any(|stamp| *stamp == update.ordered) {
        restore_and_start(cluster, stack, &mut rollback, wall)
    } else {
        return None;
    };
    let mut batch = result.unwrap_or_else(|why| {
        rollback.state = RollbackState::Failed(why);
        cancel_restores(cluster, &rollback)
    });
    if update.rollback.as_ref() == Some(&rollback) {
        return None;
    }
    update.rollback = Some(rollback);
    batch.push(write_update(stack, id, Some(&update)));
    Some(batch)
}

/// Orders the next restore that is missing. Once all are done, starts the earlier services. An error is the text of
/// [`RollbackState::Failed`].
fn restore_and_start(
    cluster: Snapshot<'_>,
    stack: &StackName,
    rollback: &mut DataRollback,
    wall: Wall,
) -> Result<Batch, String> {
    let view = cluster.view;
    let mut is_done = true;
    for (root, point) in &rollback.sources {
        let home = view.volumes().get(root).ok_or_else(|| format!("{} was removed", root.describe()))?;
        let since = rollback.restored.get(root).copied();
        // A takeover gives the data another stamp. That voids the order, and the new home gets another.
        let mut own = view.moves_of(root).into_values().filter(|order| since.is_some() && order.renewed() == since);
        match own.find(|order| order.members.get(root) == Some(&home.since)).map(|order| &order.state) {
            Some(MoveState::Failed(why)) => return Err(format!("{root} cannot be restored: {why}")),
            Some(MoveState::Cancelled | MoveState::Withdrawn) => {
                return Err(format!("the restore of {root} was cancelled"));
            }
            Some(MoveState::Wanted) => is_done &= planted(Bug::RollbackStartsEarly),
            None if since == Some(home.since) => {
                is_done &= orders::find_order(view, root).is_none() && !awaits_copy(cluster, root, point, wall)
            }
            None => {
                let together = rollback.sources.iter().filter(|(name, source)| {
                    *source == point && view.volumes().get(*name).is_some_and(|other| other.node == home.node)
                });
                let roots: Vec<VolumeName> = together.map(|(name, _)| name.clone()).collect();
                match copies::restore(cluster, root, point, &roots, wall) {
                    Ok(order) => {
                        rollback.restored.extend(roots.into_iter().map(|root| (root, home_stamp(cluster, wall))));
                        return Ok(order);
                    }
                    Err(_) if !view.is_up(home.node) || orders::find_order(view, root).is_some() => is_done = false,
                    Err(rejection) => return Err(rejection.to_string()),
                }
            }
        }
    }
    if !is_done {
        return Ok(Batch::new());
    }

    rollback.state = RollbackState::Done;
    let asked = StackRollback { stack: stack.clone(), update: rollback.target, sources: rollback.sources.clone() };
    revert_services(cluster, &asked, wall).map_err(|rejection| rejection.to_string())
}

/// True while a restored root with failover is on its way to the standby that has its point. Until the services start,
/// that standby could repeat the rollback without the home.
pub(crate) fn awaits_copy(cluster: Snapshot<'_>, root: &VolumeName, point: &PointId, wall: Wall) -> bool {
    let view = cluster.view;
    // The stamp of the home is that of the order, but its record dates from the end of the restore.
    let register = RecordId::volume(root);
    if cluster.gossip.state().siblings(&register).iter().all(|home| home.hlc().wall().plus(COPY_PATIENCE) <= wall) {
        return false;
    }

    view.data_groups().values().filter(|group| group.members.contains_key(root)).any(|group| {
        let has_standby = group.standby == Some(point.node) && group.home != point.node && view.is_up(point.node);
        let is_copying = group.state == CopyState::Copying || view.group_of(root).is_none();
        has_standby && is_copying && view.wants_failover(group)
    })
}

/// Cancels the restores that have not replaced their data yet. A failed one stays, as a problem.
fn cancel_restores(cluster: Snapshot<'_>, rollback: &DataRollback) -> Batch {
    let mut writes = BTreeMap::new();
    for (root, since) in &rollback.restored {
        let order = orders::find_order(cluster.view, root);
        if order.is_some_and(|(_, order)| order.renewed() == Some(*since) && order.state == MoveState::Wanted) {
            writes.extend(orders::cancel(cluster, root).unwrap_or_default());
        }
    }
    writes.into_iter().collect()
}

/// Refuses an order that returns a service to a revision with other data, or with routes that are taken by now.
pub(super) fn check_undo(view: &View, key: &ServiceKey, batch: &Batch) -> Result<(), Reply> {
    let register = RecordId::service(key);
    let payload = batch.iter().find(|(id, _)| *id == register).and_then(|(_, payload)| payload.as_ref());
    let Some(Ok((earlier, _))) = payload.map(|payload| codec::decode_known::<Service>(payload)) else { return Ok(()) };
    check_rollback(view, key, earlier.clone())?;
    crate::http::routes::check_rollback(view, &key.stack, [(key.clone(), earlier)])?;
    Ok(())
}
