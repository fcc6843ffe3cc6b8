//! Records the updates of a stack, and holds the new version back until its data has a cut for a point.
//!
//! `docs/src/design/updates.md` has the protocol.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::limits::{MAX_BATCH, MAX_SPEC};
use dunlin_gossip::model::{
    AllocId, CopyState, DataGroup, FormerService, GroupId, MAX_UPDATES, Phase, PointState, ReplicaKey, RollbackState,
    Service, ServiceKey, ServiceName, ServiceSpec, StackName, StackUpdate, UpdateId, UpdateOrder, Workload,
};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Kind, RecordId, codec};

use crate::allocation::OwnAllocation;
use crate::contract::{CopyCommand, DesiredEvent, MoveFailure, RUN_OF_LABEL};
use crate::jobs::one_off::is_unnamed;
use crate::revisions::without_restarts;
use crate::snapshot::{Batch, Snapshot};
use crate::text::{listed, node_name};
use crate::view::updates::merge_update;
use crate::view::{InForce, View, service_key};

/// How long a new version waits for its cuts. A healthy standby needs about a second.
pub const CUT_PATIENCE: Duration = Duration::from_secs(10);
/// How long it first waits for other old replicas that are stopping: the default grace period, and some more.
const STOP_PATIENCE: Duration = Duration::from_secs(15);
/// How long a service that is down for its update waits for the stops of others to begin. They may be pulling images.
const PULL_PATIENCE: Duration = Duration::from_secs(1);
/// How long after a deploy an old replica serves on while its node pulls other images of the stack (a guess).
const SIBLING_PATIENCE: Duration = Duration::from_secs(30);
/// The pause between two looks while a replica waits.
const TICK: Duration = Duration::from_millis(100);
/// The pause after an attempt at a point has failed.
const RETRY: Duration = Duration::from_secs(1);
/// A replica that has restarted counts as working once it has run for this long (a guess).
const STEADY_RUN: Duration = Duration::from_secs(60);
/// The most characters of an image's name in a record.
const MAX_IMAGE: usize = 80;
/// The most characters of an error in a record.
const MAX_ERROR: usize = 200;

/// Identifies a specification, whatever its restarts.
pub(crate) fn version_of(spec: &ServiceSpec) -> u64 {
    hash64(&codec::encode(&without_restarts(spec)))
}

/// The image of a container, or the command of a process.
fn image_of(spec: &ServiceSpec) -> String {
    match &spec.workload {
        Workload::Docker(container) => container.image.clone(),
        Workload::Exec(process) => process.argv.join(" "),
    }
}

/// Names a service's image, with the start of its digest.
pub(crate) fn describe_image(spec: &ServiceSpec) -> String {
    let image = image_of(spec);
    match image.split_once("@sha256:") {
        Some((name, digest)) => format!("{name:.MAX_IMAGE$}@{digest:.8}"),
        None => format!("{image:.MAX_IMAGE$}"),
    }
}

pub(crate) fn write_update(
    stack: &StackName,
    id: UpdateId,
    value: Option<&StackUpdate>,
) -> (RecordId, Option<Vec<u8>>) {
    (RecordId::update(stack, id), value.map(codec::encode))
}

/// The latest value of an update, on disk or not.
pub(crate) fn read_update(cluster: Snapshot<'_>, stack: &StackName, id: UpdateId) -> Option<StackUpdate> {
    merge_update(&cluster.gossip.state().upcoming(&RecordId::update(stack, id)))
}

/// An id that is later than those of a stack's other updates.
pub(crate) fn choose_id(cluster: Snapshot<'_>, stack: &StackName, wall: Wall) -> UpdateId {
    let last = cluster.view.updates_of(stack).next_back().map_or(0, |(id, _)| id.0);
    UpdateId(cluster.stamp(wall).0.max(last.saturating_add(1)))
}

/// The services that a stack has now, without one-off runs.
pub(crate) fn list_services(view: &View, stack: &StackName) -> BTreeMap<ServiceName, FormerService> {
    let mut services = BTreeMap::new();
    for (key, current) in view.services_of(stack) {
        let spec = &current.service.spec;
        if !spec.labels.contains_key(RUN_OF_LABEL) && !is_unnamed(&key.service, &current.service) {
            let former = FormerService { version: version_of(spec), is_stopped: view.stop_of(key).is_some() };
            services.insert(key.service.clone(), former);
        }
    }
    services
}

/// True if a service did not run with this specification before an update.
fn is_new(update: &StackUpdate, key: &ServiceKey, spec: &ServiceSpec) -> bool {
    update.before.get(&key.service) != Some(&FormerService { version: version_of(spec), is_stopped: false })
}

fn list_groups<'a>(view: &'a View, stack: &StackName) -> BTreeMap<GroupId, &'a DataGroup> {
    view.data_of_stack(stack).iter().filter_map(|name| view.group_of(name)).collect()
}

/// Why a group can get no point now.
fn find_obstacle(view: &View, group: &DataGroup) -> Option<String> {
    let Some(standby) = group.standby else { return Some("it has no copy".to_string()) };
    if let Some(node) = [group.home, standby].into_iter().find(|node| !view.is_up(*node)) {
        return Some(format!("{} is down", node_name(view, node)));
    }
    (group.state != CopyState::Current).then(|| "its copy is not current".to_string())
}

/// True if a service should run, and no replica of its revision is steadily ready or has succeeded.
fn is_failing(view: &View, key: &ServiceKey, current: &InForce, wall: Wall) -> bool {
    let mode = current.service.mode;
    let mut replicas = view.of_service(key).filter(|(.., alloc)| alloc.revision == current.revision);
    let is_working = replicas.any(|(.., it)| {
        it.phase == Phase::Exited
            || (it.is_updated() && it.last_exit.as_ref().is_none_or(|exit| exit.at.plus(STEADY_RUN) <= wall))
    });
    let should_run = mode.cron().is_none() && mode.count() != Some(0) && view.stop_of(key).is_none();
    should_run && !is_working && !view.finished(key).chain(view.list_ends(key)).any(|end| end.succeeded)
}

/// The last deploy that no rollback with data has undone. The undo of a rollback brings its deploys back.
fn find_deploy_in_force<'a>(view: &'a View, stack: &'a StackName) -> Option<(UpdateId, &'a StackUpdate)> {
    let mut undone_from: Option<UpdateId> = None;
    for (id, update) in view.updates_of(stack).rev() {
        if undone_from.is_some_and(|first| id >= first) {
            continue;
        }
        let Some(rollback) = &update.rollback else { return Some((id, update)) };
        if rollback.state == RollbackState::Done {
            undone_from = Some(rollback.target);
        }
    }
    None
}

/// The first of a stack's last updates, if a service that they have changed does not work.
pub(crate) fn find_first_failure(view: &View, stack: &StackName, wall: Wall) -> Option<UpdateId> {
    let (last_id, last) = find_deploy_in_force(view, stack)?;
    let (id, first) = view.updates_of(stack).find(|(id, _)| *id >= last.failing_since.unwrap_or(last_id))?;
    let present = list_services(view, stack);
    let mut services = view.services_of(stack).filter(|(key, _)| present.contains_key(&key.service));
    services.any(|(key, it)| is_new(first, key, &it.service.spec) && is_failing(view, key, it, wall)).then_some(id)
}

/// Adds the record of its update to the batch of a deploy. Returns a warning for each group that can get no point.
pub(crate) fn record(cluster: Snapshot<'_>, stack: &StackName, batch: &mut Batch, wall: Wall) -> Vec<String> {
    let view = cluster.view;
    let before = list_services(view, stack);
    let mut images = BTreeMap::new();
    let mut is_changed = false;
    for (register, payload) in batch.iter().filter(|(id, _)| matches!(id.kind, Kind::SERVICE | Kind::STAGED)) {
        let service = payload.as_ref().and_then(|payload| codec::decode_known::<Service>(payload).ok());
        let Some((key, (Service { spec, .. }, _))) = service_key(&register.key).zip(service) else { continue };
        let old = view.services().get(&key).map(|current| &current.service.spec);
        is_changed |= old.map(version_of) != Some(version_of(&spec));
        if old.map(image_of) != Some(image_of(&spec)) {
            images.insert(key.service, describe_image(&spec));
        }
    }
    if before.is_empty() || !is_changed {
        return Vec::new();
    }

    let groups = if images.is_empty() { BTreeMap::new() } else { list_groups(view, stack) };
    let ordered = cluster.stamp(wall);
    let last = view.updates_of(stack).next_back().and_then(|(id, _)| Some((id, read_update(cluster, stack, id)?)));
    let (id, update) = match last.filter(|(_, last)| last.is_open()) {
        // The last version still waits for its start, as after a typo in its tag.
        Some((id, mut last)) => {
            if has_started(view, stack, id, &last) {
                // A node has started it without waiting, so no later point fits the services from before it.
                last.points = Some(ask_for_points(view, stack, id, &last));
            }
            last.images.extend(images);
            (id, StackUpdate { ordered, ..last })
        }
        None => {
            let misses = groups.iter().map(|(id, group)| Some((*id, PointState::Missed(find_obstacle(view, group)?))));
            // None as soon as one group can get a point.
            let points: Option<BTreeMap<_, _>> = misses.collect();
            let failing_since = find_first_failure(view, stack, wall);
            (
                choose_id(cluster, stack, wall),
                StackUpdate { ordered, before, images, points, rollback: None, failing_since },
            )
        }
    };
    if codec::encode(&update).len() > MAX_SPEC || batch.len() >= MAX_BATCH {
        batch.extend(forget(view, stack, 0));
        return [format!("stack {stack} is too large for `dunlin rollback {stack}`")].into();
    }
    // Other nodes should have this record before they see the new services.
    batch.insert(0, write_update(stack, id, Some(&update)));
    batch.extend(forget(view, stack, MAX_UPDATES - 1));

    let warnings = groups.values().filter_map(|group| {
        let names = listed(group.members.keys().map(ToString::to_string).collect());
        Some(format!("{names} gets no point from before this update: {}", find_obstacle(view, group)?))
    });
    warnings.collect()
}

/// The writes that delete all but the newest updates of a stack.
pub(crate) fn forget(view: &View, stack: &StackName, kept: usize) -> Batch {
    view.updates_of(stack).rev().skip(kept).map(|(id, _)| write_update(stack, id, None)).collect()
}

/// The update for whose points an allocation has to wait.
fn find_awaited(view: &View, own: &OwnAllocation) -> Option<UpdateId> {
    let key = &own.record.replica.service;
    let spec = own.spec()?;
    view.updates_of(&key.stack).find(|(_, update)| update.is_open() && is_new(update, key, spec)).map(|(id, _)| id)
}

fn is_serving(view: &View, key: &ServiceKey) -> bool {
    view.of_service(key).any(|(node, _, alloc)| alloc.ready && alloc.phase.is_live() && view.is_up(node))
}

/// True if another service of the stack runs on here until this node has its next image.
fn has_pulling_sibling(cluster: Snapshot<'_>, key: &ServiceKey) -> bool {
    cluster.owned.values().any(|own| {
        let other = &own.record.replica.service;
        let is_pulling = own.record.phase.is_live() && own.awaits_image();
        let is_outdated = cluster.view.services().get(other).is_some_and(|it| it.revision != own.record.revision);
        other.stack == key.stack && other != key && is_pulling && is_outdated
    })
}

fn has_stopping_replica(view: &View, stack: &StackName) -> bool {
    let mut claims = view.services_of(stack).flat_map(|(key, _)| view.of_service(key));
    claims.any(|(node, _, alloc)| alloc.phase == Phase::Stopping && view.is_up(node))
}

/// True if a service has only old replicas, of which one stops as soon as its node has the new image.
fn has_due_stop(view: &View, stack: &StackName) -> bool {
    view.services_of(stack).any(|(key, current)| {
        view.of_service(key).any(|(node, _, alloc)| alloc.phase.is_live() && view.is_up(node))
            && view.of_service(key).all(|(.., alloc)| alloc.revision != current.revision)
            && view.update_policy(key).order == UpdateOrder::StopFirst
            && view.unmet_dependency(key).is_none()
    })
}

/// True if a replica of an update has started. A node may get the services before the record of their update.
pub(crate) fn has_started(view: &View, stack: &StackName, id: UpdateId, update: &StackUpdate) -> bool {
    view.services_of(stack).any(|(key, current)| {
        let mut claims = view.of_service(key).filter(|(.., it)| it.revision == current.revision && it.epoch.0 >= id.0);
        claims.any(|(.., it)| it.phase != Phase::Pending || it.restarts > 0)
            && is_new(update, key, &current.service.spec)
    })
}

/// The first state of each group's point.
fn ask_for_points(view: &View, stack: &StackName, id: UpdateId, update: &StackUpdate) -> BTreeMap<GroupId, PointState> {
    let has_started = has_started(view, stack, id, update);
    let states = list_groups(view, stack).into_iter().map(|(id, group)| {
        let obstacle =
            if has_started { Some("the new version has not waited".to_string()) } else { find_obstacle(view, group) };
        (id, obstacle.map_or(PointState::Awaited, PointState::Missed))
    });
    states.collect()
}

/// The wait of one allocation.
#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Instant,
    /// How long it waits for stops that have not begun.
    patience: Duration,
    /// When it first saw that the points were asked for.
    asked_at: Option<Instant>,
}

/// A home's progress with the point of one group.
#[derive(Clone, Copy, Debug)]
enum Attempt {
    Due(Instant),
    Running,
    Done,
}

/// The work that an update leaves to the engine.
#[derive(Debug, Default)]
pub(crate) struct GateEffects {
    pub(crate) commands: Vec<CopyCommand>,
    pub(crate) batch: Batch,
    /// The allocations that need not wait any longer.
    pub(crate) released: Vec<AllocId>,
    /// The replicas to judge again, because their stops were delayed.
    pub(crate) delayed: BTreeSet<ReplicaKey>,
    pub(crate) events: Vec<DesiredEvent>,
}

/// The starts that wait for points on this node, and the points of its own data.
#[derive(Clone, Debug, Default)]
pub(crate) struct UpdateGate {
    held: BTreeMap<AllocId, Wait>,
    /// The replicas whose stops were delayed since the last look.
    delayed: BTreeSet<ReplicaKey>,
    attempts: BTreeMap<(UpdateId, GroupId), Attempt>,
    /// The points that this node saves as a standby, each with its next state once the shell has reported.
    saves: BTreeMap<(UpdateId, GroupId), Option<PointState>>,
    /// The last write. The view shows it only once it is on the disk.
    pub(crate) writing: Option<PersistSeq>,
    due: Option<Instant>,
}

impl UpdateGate {
    pub(crate) fn new(view: &View, now: Instant) -> Self {
        Self { due: view.updates().next().map(|_| now), ..Self::default() }
    }

    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Makes the next look due at this time or earlier.
    pub(crate) fn wake(&mut self, at: Instant) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    /// Makes the next look due now, if there is one. A rollback must see a cancelled order before that is removed.
    pub(crate) fn hasten(&mut self, now: Instant) {
        self.due = self.due.map(|due| due.min(now));
    }

    /// True if an allocation that could start has to wait for points. It then asks for them.
    pub(crate) fn holds(&mut self, view: &View, id: AllocId, own: &OwnAllocation, now: Instant) -> bool {
        let Some(awaited) = find_awaited(view, own) else { return false };
        let key = &own.record.replica.service;
        let has_run =
            view.updates_of(&key.stack).any(|(it, update)| it == awaited && update.before.contains_key(&key.service));
        let is_down = has_run && own.job().is_none() && !is_serving(view, key);
        let patience = if is_down { PULL_PATIENCE } else { STOP_PATIENCE };
        self.held.entry(id).or_insert(Wait { since: now, patience, asked_at: None });
        self.wake(now);
        true
    }

    /// True if an old replica should serve on, because a sibling that cannot stop yet would write past the point.
    pub(crate) fn delays_stop(
        &mut self,
        cluster: Snapshot<'_>,
        replica: &ReplicaKey,
        now: Instant,
        wall: Wall,
    ) -> bool {
        let key = &replica.service;
        let mut updates = cluster.view.updates_of(&key.stack);
        let is_delayed = updates.any(|(_, it)| it.points.is_none() && wall < it.ordered.wall().plus(SIBLING_PATIENCE))
            && is_serving(cluster.view, key)
            && has_pulling_sibling(cluster, key);
        if is_delayed {
            self.delayed.insert(replica.clone());
            self.wake(now + TICK);
        }
        is_delayed
    }

    pub(crate) fn on_report(&mut self, update: UpdateId, group: GroupId, is_kept: bool, now: Instant) {
        self.attempts.insert((update, group), if is_kept { Attempt::Done } else { Attempt::Due(now + RETRY) });
        self.wake(now);
    }

    pub(crate) fn on_saved(&mut self, update: UpdateId, group: GroupId, result: Result<(), MoveFailure>, now: Instant) {
        let state = match result {
            Ok(()) => PointState::Kept,
            Err(why) => PointState::Missed(why.to_string().chars().take(MAX_ERROR).collect()),
        };
        self.saves.insert((update, group), Some(state));
        self.wake(now);
    }

    /// Takes each open update a step further. None if no look is due, or the records may be old.
    pub(crate) fn update(
        &mut self,
        cluster: Snapshot<'_>,
        durable: Option<PersistSeq>,
        now: Instant,
    ) -> Option<GateEffects> {
        self.due.take_if(|at| *at <= now)?;
        if self.writing > durable || !cluster.gossip.is_synced() {
            self.wake(now + TICK);
            return None;
        }

        let view = cluster.view;
        let mut effects = GateEffects { delayed: core::mem::take(&mut self.delayed), ..GateEffects::default() };
        let mut waiting: BTreeMap<_, Vec<AllocId>> = BTreeMap::new();
        for id in self.held.keys() {
            let own = cluster.owned.get(id);
            match own.and_then(|own| Some((&own.record.replica.service.stack, find_awaited(view, own)?))) {
                Some(update) => waiting.entry(update).or_default().push(*id),
                None => effects.released.push(*id),
            }
        }
        self.held.retain(|id, _| !effects.released.contains(id));

        let mut open = BTreeSet::new();
        let saving = PointState::Saving(view.me());
        for (stack, id, known) in view.updates() {
            if !known.is_open() && known.points.iter().flatten().all(|(_, state)| *state != saving) {
                continue;
            }
            open.insert(id);
            let Some(before) = read_update(cluster, stack, id) else { continue };
            let mut update = before.clone();
            for alloc in waiting.remove(&(stack, id)).unwrap_or_default() {
                self.follow_wait(view, stack, id, &mut update, alloc, now);
            }
            self.save_own_groups(view, id, &mut update, now, &mut effects);
            for (group, state) in update.points.iter_mut().flatten().filter(|(_, state)| **state == saving) {
                self.follow_save(id, *group, state, &mut effects);
            }
            if update.find_miss() != before.find_miss() {
                effects.events.push(DesiredEvent::UpdateWithoutPoint { stack: stack.clone() });
            }
            if update != before {
                effects.batch.push(write_update(stack, id, Some(&update)));
            }
        }
        self.attempts.retain(|(id, _), _| open.contains(id));
        self.saves.retain(|(id, _), _| open.contains(id));
        if !self.held.is_empty() || !effects.batch.is_empty() {
            self.wake(now + TICK);
        }
        Some(effects)
    }

    /// Asks for the points on behalf of a waiting allocation, and gives up those that take too long.
    fn follow_wait(
        &mut self,
        view: &View,
        stack: &StackName,
        id: UpdateId,
        update: &mut StackUpdate,
        alloc: AllocId,
        now: Instant,
    ) {
        let Some(wait) = self.held.get_mut(&alloc) else { return };
        if update.points.is_some() {
            wait.asked_at.get_or_insert(now);
        }
        let is_overdue = update.is_open() && wait.asked_at.is_some_and(|at| at + CUT_PATIENCE <= now);
        match &mut update.points {
            None if now < wait.since + STOP_PATIENCE && has_stopping_replica(view, stack) => {}
            None if now < wait.since + wait.patience && has_due_stop(view, stack) => {}
            None => update.points = Some(ask_for_points(view, stack, id, update)),
            Some(points) if is_overdue => {
                for state in points.values_mut().filter(|state| **state == PointState::Awaited) {
                    *state = PointState::Missed(format!("its standby stayed behind for {} s", CUT_PATIENCE.as_secs()));
                }
            }
            Some(_) => {}
        }
    }

    /// Asks the shell for the end of a save, also after a restart, and records the answer.
    fn follow_save(&mut self, id: UpdateId, group: GroupId, state: &mut PointState, effects: &mut GateEffects) {
        match self.saves.get(&(id, group)) {
            Some(Some(next)) => state.clone_from(next),
            Some(None) => {}
            None => {
                self.saves.insert((id, group), None);
                effects.commands.push(CopyCommand::AwaitPoint(id, group));
            }
        }
    }

    fn save_own_groups(
        &mut self,
        view: &View,
        id: UpdateId,
        update: &mut StackUpdate,
        now: Instant,
        effects: &mut GateEffects,
    ) {
        for (group, state) in update.points.iter_mut().flatten().filter(|(_, state)| **state == PointState::Awaited) {
            let own = view.data_groups().get(group).filter(|group| group.home == view.me());
            let Some(standby) = own.and_then(|group| group.standby) else { continue };
            match self.attempts.get(&(id, *group)).copied() {
                Some(Attempt::Done) => *state = PointState::Saving(standby),
                Some(Attempt::Running) if planted(Bug::UpdateSkipsCut) => *state = PointState::Kept,
                Some(Attempt::Running) => {}
                Some(Attempt::Due(at)) if now < at => self.wake(at),
                Some(Attempt::Due(_)) | None => {
                    self.attempts.insert((id, *group), Attempt::Running);
                    effects.commands.push(CopyCommand::SaveBefore { update: id, group: *group, standby });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::NodeId;

    use std::assert_matches;

    use super::*;

    #[test]
    fn point_stays_saving_until_the_shell_reports_its_result() {
        let failure = MoveFailure::Permanent("no room".into());
        for (result, expected) in [(Ok(()), PointState::Kept), (Err(failure), PointState::Missed("no room".into()))] {
            let mut gate = UpdateGate::default();
            let mut effects = GateEffects::default();
            let mut state = PointState::Saving(NodeId([1; 16]));
            gate.follow_save(UpdateId(1), GroupId(2), &mut state, &mut effects);
            assert_matches!(state, PointState::Saving(_));

            gate.on_saved(UpdateId(1), GroupId(2), result, Instant::ZERO);
            gate.follow_save(UpdateId(1), GroupId(2), &mut state, &mut effects);
            assert_eq!(state, expected);
            assert_eq!(effects.commands, [CopyCommand::AwaitPoint(UpdateId(1), GroupId(2))]);
        }
    }
}
