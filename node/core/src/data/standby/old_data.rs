//! Puts away the data that a move or a promotion has left on this node.
//!
//! The data stays untouched until its services are ready at the new home. It is an *ancestor* of the data there if it
//! equals a cut that the new home had, and otherwise a *fork*. Each step is in the record before the next begins, so
//! the data leaves its place only once its point is known. Only an ancestor on a full disk goes without a point.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    CopyState, Fate, GroupId, Home, Mode, MovedData, OldData, OldDataId, Overrun, PointKind, ReplicaKey,
    RestartCondition, ServiceKey, Slot, VolumeName,
};
use dunlin_gossip::time::{Duration, Instant};
use dunlin_gossip::wire::{RecordId, codec};
use dunlin_placement::{Misfit, WaitingReplica, misfit};

use super::{CopyEffects, shorten};
use crate::contract::{Comparison, CopyCommand, OldDataOutcome, OldDataStep, SetAsidePoint, StuckCopy};
use crate::data::failover::conditions::overlaps;
use crate::data::homes::{all_homes, batch_of};
use crate::snapshot::{Batch, Snapshot};
use crate::text::home_name;
use crate::view::View;
use crate::view::copies::RENAMED;
use crate::view::moves::{are_nested, roots_of};

/// How long the services must have been ready at the new home. A home that fails at once is seen as down by then.
const SETTLING: Duration = Duration::from_secs(10);
/// The pause between two looks at data that an operator may delete.
const POLL: Duration = Duration::from_secs(5);
/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(60);

pub(crate) fn write_old_data(id: OldDataId, old: Option<&OldData>) -> (RecordId, Option<Vec<u8>>) {
    (RecordId::old_data(id), old.filter(|old| !old.members.is_empty()).map(codec::encode))
}

/// The writes by which a node's old data of these volumes no longer counts as old, because the node becomes their home.
pub(crate) fn reinstate(view: &View, node: NodeId, is_named: impl Fn(&VolumeName) -> bool) -> Batch {
    let records = view.copies.old_data.of_node(node).filter(|(_, old)| !old.is_released);
    records.filter_map(|(id, old)| remove_members(*id, old, &is_named)).collect()
}

/// The write that takes some volumes out of a record. None if it has none of them.
fn remove_members(
    id: OldDataId,
    old: &OldData,
    is_named: impl Fn(&VolumeName) -> bool,
) -> Option<(RecordId, Option<Vec<u8>>)> {
    old.members.keys().find(|name| is_named(name))?;
    let mut old = old.clone();
    // A point that is saved already must stay known.
    old.is_released = old.point.is_some() && old.members.keys().all(&is_named);
    old.members.retain(|name, _| old.is_released || !is_named(name));
    Some(write_old_data(id, Some(&old)))
}

/// True if a record is about earlier data than its node has in a volume's place. A concurrent write can undo
/// [`reinstate`], and the later data would then pass for an ancestor.
fn is_outdated(view: &View, old: &OldData, name: &VolumeName) -> bool {
    let as_home = view.volumes().get(name).filter(|home| home.node == old.node).map(|home| &home.since);
    let in_place = view.old_data_on(old.node).filter(|other| !other.is_released);
    let latest = in_place.filter_map(|other| other.members.get(name)).chain(as_home).max();
    !old.is_released && latest > old.members.get(name)
}

/// The writes by which unsaved old data of these volumes counts as a fork, because the node `to` goes on with a state
/// that may be earlier. `cut` is the number of that state, if it has one.
pub(crate) fn doubt_ancestors(
    view: &View,
    to: NodeId,
    cut: Option<u64>,
    is_named: impl Fn(&VolumeName) -> bool,
) -> Batch {
    let mut batch = Batch::new();
    for (id, old) in view.copies.old_data.iter() {
        let is_doubtful = match old.base {
            Some(base) => old.fate != Fate::Left && cut < Some(base.number),
            None => old.fate == Fate::Point || old.overrun != Overrun::Unknown,
        };
        if is_doubtful && old.node != to && old.point.is_none() && !old.is_released && old.members.keys().any(&is_named)
        {
            let fork = OldData { fate: Fate::SetAside, base: None, overrun: Overrun::Unknown, ..old.clone() };
            batch.push(write_old_data(*id, Some(&fork)));
        }
    }
    batch
}

/// The write by which a volume counts as old data on the node of this home.
fn record_replaced(volume: &VolumeName, home: &Home, group: GroupId, fate: Fate) -> (RecordId, Option<Vec<u8>>) {
    let id = OldDataId(mix(mix(home.since.0, hash64(&home.node.0)), hash64(volume.0.as_bytes())));
    let members = [(volume.clone(), home.since)].into();
    let old = OldData { is_overruled: fate == Fate::Left, ..OldData::new(home.node, group, members, fate) };
    write_old_data(id, Some(&old))
}

/// The records of a volume's data on its other homes, once an operator has chosen that on the node `to`. It stays in
/// its place unless `to` has old data, because the operator may be about to copy it by hand.
pub(crate) fn record_overruled(cluster: Snapshot<'_>, volume: &VolumeName, to: NodeId) -> Batch {
    let view = cluster.view;
    let mut batch = Batch::new();

    // Data without a standby may lie on a share, where all hosts see the same files.
    let is_copied = view.data_groups().values().any(|group| group.members.contains_key(volume));
    let (group, fate) = match view.old_data_at(to, volume).filter(|old| old.group != RENAMED) {
        Some(_) if planted(Bug::ReturnHidesWrites) => return batch,
        Some(old) => (old.group, if old.fate == Fate::Left { Fate::Left } else { Fate::SetAside }),
        None if is_copied && !planted(Bug::OverruledDataUnlisted) => (GroupId(hash64(volume.0.as_bytes())), Fate::Left),
        None => return batch,
    };

    for home in all_homes(cluster, volume) {
        if home.node != to && !home.vacant && !cluster.gossip.roster().is_removed(home.node) {
            batch.push(record_replaced(volume, &home, group, fate));
        }
    }
    batch
}

/// The writes that end conflicts with a home from which this node has taken over. If a deploy adds a volume just as
/// that home fails, both create it. The one there belongs to the writes that are set aside.
fn overrule_old_homes(cluster: Snapshot<'_>) -> Batch {
    let Snapshot { me, view, .. } = cluster;
    let mut batch = Batch::new();
    for volume in view.disputed_volumes() {
        let (own, others): (Vec<Home>, Vec<Home>) =
            all_homes(cluster, volume).into_iter().partition(|home| home.node == me);
        let ([own], [other]) = (&own[..], &others[..]) else { continue };
        if own.vacant || own.implicit.is_some() || planted(Bug::SecondHomeStays) {
            continue;
        }

        let tied = view.data_set(me, [volume].into_iter()).members;
        let replaced = view.copies.old_data.values().find(|old| {
            (old.node, old.fate, old.is_released) == (other.node, Fate::SetAside, false)
                && !old.members.contains_key(volume)
                && old.members.iter().any(|(name, since)| tied.contains_key(name) && *since < own.since)
        });
        if let Some(old) = replaced {
            batch.extend(batch_of(&[(volume.clone(), Some(own.clone()))]));
            batch.push(record_replaced(volume, other, old.group, Fate::SetAside));
        }
    }
    batch
}

/// The writes that remove the records of the nodes that have left the cluster.
pub(crate) fn forget_removed(view: &View, is_gone: impl Fn(NodeId) -> bool) -> Batch {
    view.copies.old_data.iter().filter(|(_, old)| is_gone(old.node)).map(|(id, _)| write_old_data(*id, None)).collect()
}

/// True if the data is in its place at its new home, or has been removed, and its services are ready.
fn is_settled(view: &View, members: &MovedData) -> bool {
    let is_moving = members.keys().any(|name| !view.moves_of(name).is_empty());
    let are_ready = members.keys().all(|name| {
        let is_ready =
            |key| view.of_service(key).any(|(node, _, it)| it.ready && node != view.me() && view.is_up(node));
        view.services_mounting(name).filter(|key| should_run_with(view, key, name)).all(is_ready)
    });
    !is_moving && are_ready && members.keys().filter_map(|name| view.volumes().get(name)).all(|it| view.is_up(it.node))
}

/// False if a service is stopped or may have finished, or if its constraints exclude the home of a volume. It may then
/// wait for that data to return to this node, which takes no copy before it has put its old data away.
fn should_run_with(view: &View, key: &ServiceKey, volume: &VolumeName) -> bool {
    let Some(current) = view.services().get(key) else { return false };
    let replica = ReplicaKey { service: key.clone(), slot: Slot::Number(1) };
    let waiting = WaitingReplica { replica: &replica, spec: &current.service.spec, refused_by: &[] };
    let home = view.volumes().get(volume).and_then(|home| view.find_candidate(home.node));
    let is_excluded = matches!(home.and_then(|home| misfit(&waiting, &home)), Some(Misfit::Constraint(_)));
    let spec = &current.service.spec;
    let may_finish = if spec.restarts_only_server {
        !view.list_ended_slots(key).is_empty()
    } else {
        spec.restart.condition != RestartCondition::Any && !planted(Bug::OldHomeAwaitsOneShot)
    };
    matches!(current.service.mode, Mode::Replicated(1..)) && !may_finish && !is_excluded
}

/// The command that makes old copies of the folders of old data. None before all homes have changed, or while a
/// container here may still write to the data.
fn plan_retirement(cluster: Snapshot<'_>, old: &OldData) -> Option<CopyCommand> {
    let view = cluster.view;
    let members = view.old_members(old);
    let folders: Vec<VolumeName> = roots_of(&members).into_keys().filter(VolumeName::is_folder).collect();
    let to = home_name(view, view.volumes().get(folders.first()?)?.node);

    let is_home = old.members.iter().any(|(name, since)| view.is_home_of(old.node, name, *since));
    let is_used = view.find_live_overlap(old).is_some()
        || cluster.owned.values().any(|own| own.may_run() && overlaps(&members, &own.reach(view)));
    // A note says that the folder may be deleted, and would go along with a copy by hand.
    if old.is_released || old.is_overruled || is_home || is_used {
        return None;
    }
    let last_cut = old.base.filter(|_| old.fate != Fate::SetAside).map(|cut| (old.group, cut));
    Some(CopyCommand::RetireFolders { folders, to, last_cut, awaits_point: old.fate != Fate::Left })
}

/// The progress of old data for whose point the disk has no room.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Shortage {
    Noticed,
    /// The last step has proved the data to be an ancestor.
    MayDiscard,
}

#[derive(Clone, Debug, Default)]
struct Task {
    shortage: Option<Shortage>,
    has_notes: bool,
    is_running: bool,
    /// The data that the last step saves or takes out of its place.
    touched: MovedData,
    /// The fate in the record when the last step began.
    fate: Option<Fate>,
    outcome: Option<OldDataOutcome>,
    next_at: Option<Instant>,
    settled_since: Option<Instant>,
}

/// The work on this node's old data.
#[derive(Clone, Debug, Default)]
pub(super) struct OldDataKeeper {
    tasks: BTreeMap<OldDataId, Task>,
    /// The set-aside points that the shell has reported since the last update, by their ids.
    points: BTreeMap<String, SetAsidePoint>,
    stuck: BTreeMap<GroupId, StuckCopy>,
    /// The folders with files of their own that the shell has renamed since the last update.
    renamed: Vec<String>,
    /// The data on this host that might lack a record. True if the next update decides that: the shell has reported it
    /// twice, or this node was its home at the boot.
    strays: BTreeMap<VolumeName, bool>,
}

impl OldDataKeeper {
    /// Suspects the data whose home this node is by the records on its disk, because that disk may have returned to a
    /// snapshot. The shell finds only data with a mark, and data gets that with its first cut.
    pub(super) fn new(view: &View) -> Self {
        // Data outside a group may lie on a share, where this host sees the files of the new home.
        let own = view.volumes_on(view.me()).filter(|(name, home)| !home.vacant && view.group_of(name).is_some());
        Self { strays: own.map(|(name, _)| (name.clone(), true)).collect(), ..Self::default() }
    }

    pub(super) fn on_report(&mut self, id: OldDataId, outcome: OldDataOutcome) {
        if let Some(task) = self.tasks.get_mut(&id) {
            task.is_running = false;
            task.outcome = Some(outcome);
        }
    }

    /// True while the shell saves or releases some of this data. An operator may have made it the live data meanwhile.
    pub(super) fn is_putting_away(&self, names: &[VolumeName]) -> bool {
        let mut touched = self.tasks.values().filter(|task| task.is_running).flat_map(|task| task.touched.keys());
        touched.any(|old| names.iter().any(|name| are_nested(old, name)))
    }

    pub(super) fn on_point(&mut self, point: SetAsidePoint) {
        self.points.insert(point.id.clone(), point);
    }

    /// Returns true if a record has to appear or go.
    pub(super) fn on_retired(&mut self, group: GroupId, result: Result<(), StuckCopy>) -> bool {
        match result {
            Err(stuck) if !stuck.volumes.is_empty() => self.stuck.insert(group, stuck).is_none(),
            _ => self.stuck.remove(&group).is_some(),
        }
    }

    pub(super) fn on_renamed(&mut self, path: String) {
        self.renamed.push(path);
    }

    pub(super) fn on_marked(&mut self, names: Vec<VolumeName>) {
        let found = names.into_iter().map(|name| (name.clone(), self.strays.contains_key(&name))).collect_map();
        // The first update after a boot may come later than a report.
        self.strays.retain(|_, is_confirmed| *is_confirmed);
        self.strays.extend(found);
    }

    /// Gives a record to the old data that has returned with a snapshot of this node's disk.
    fn record_strays(&mut self, view: &View, batch: &mut Batch) {
        if planted(Bug::OverruledDataUnlisted) || planted(Bug::ReturnHidesWrites) {
            return;
        }
        let me = view.me();
        self.strays.retain(|name, _| {
            let is_used = view.volumes_on(me).any(|(other, _)| are_nested(name, other));
            !is_used && view.group_of(name).is_some() && view.old_data_at(me, name).is_none()
        });
        for (name, _) in self.strays.extract_if(.., |_, is_confirmed| *is_confirmed) {
            let Some(home) = view.volumes().get(&name) else { continue };
            let former = Home { node: me, since: Hlc::default(), ..home.clone() };
            batch.push(record_replaced(&name, &former, GroupId(hash64(name.0.as_bytes())), Fate::Left));
        }
    }

    /// Gives each renamed folder a record, which makes it a problem until an operator deletes it.
    fn record_renamed(&mut self, node: NodeId, batch: &mut Batch) {
        for path in core::mem::take(&mut self.renamed) {
            let id = OldDataId(hash64(path.as_bytes()));
            let members = [(VolumeName(path), Hlc::default())].into();
            batch.push(write_old_data(id, Some(&OldData::new(node, RENAMED, members, Fate::Left))));
        }
    }

    /// Gives each set-aside point of a copy a record, which makes it a problem. A point of old data has one already.
    fn record_points(&mut self, view: &View, batch: &mut Batch) {
        for (point, SetAsidePoint { group, volumes, changes, is_damage, .. }) in core::mem::take(&mut self.points) {
            if view.lists_point(group, &point) {
                continue;
            }
            let id = OldDataId(hash64(point.as_bytes()));
            let members = volumes.into_iter().map(|name| (name, Hlc::default())).collect_map();
            let old = OldData { is_damage, ..OldData::new(view.me(), group, members, Fate::SetAside) };
            batch.push(write_old_data(id, Some(&OldData { point: Some(point), is_released: true, changes, ..old })));
        }
    }

    /// Gives each copy that cannot be put away a record, which makes it a problem for as long as that lasts.
    fn record_stuck(&self, view: &View, batch: &mut Batch) {
        let me = view.me();
        let id_of = |group: GroupId| OldDataId(mix(group.0, hash64(&me.0)));
        for (id, old) in view.copies.old_data.of_node(me) {
            if *id == id_of(old.group) && !self.stuck.contains_key(&old.group) {
                batch.push(write_old_data(*id, None));
            }
        }

        for (group, stuck) in self.stuck.iter().filter(|(group, _)| !view.copies.old_data.contains_key(&id_of(**group)))
        {
            let members = stuck.volumes.iter().map(|name| (name.clone(), Hlc::default())).collect_map();
            let error = Some(shorten(&stuck.failure.to_string()));
            let old = OldData { is_released: true, error, ..OldData::new(me, *group, members, Fate::Point) };
            batch.push(write_old_data(id_of(*group), Some(&old)));
        }
    }

    /// Returns true if this node has old data.
    pub(super) fn update(&mut self, cluster: Snapshot<'_>, now: Instant, effects: &mut CopyEffects) -> bool {
        let view = cluster.view;
        self.record_points(view, &mut effects.batch);
        self.record_stuck(view, &mut effects.batch);
        self.record_strays(view, &mut effects.batch);
        self.record_renamed(cluster.me, &mut effects.batch);
        effects.batch.extend(overrule_old_homes(cluster));
        self.tasks.retain(|id, task| task.is_running || view.copies.old_data.contains_key(id));
        for (id, old) in view.copies.old_data.of_node(cluster.me) {
            let task = self.tasks.entry(*id).or_default();
            if let Some(write) = remove_members(*id, old, |name| is_outdated(view, old, name)) {
                effects.batch.push(write);
                continue;
            }
            if !task.has_notes
                && let Some(command) = plan_retirement(cluster, old)
            {
                task.has_notes = true;
                effects.commands.push(command);
            }
            // Another node may have doubted an ancestor while that was saved as a point that expires.
            if let Some(outcome) = task.outcome.take()
                && task.fate == Some(old.fate)
            {
                let next = task.apply(view, old.clone(), outcome);
                if next.as_ref().is_some_and(|next| next.error.is_some()) {
                    task.next_at = Some(now + RETRY);
                } else if next.as_ref() == Some(old) && task.shortage.is_none() {
                    task.next_at = Some(now + POLL);
                }
                if next.as_ref() != Some(old) {
                    effects.batch.push(write_old_data(*id, next.as_ref()));
                }
            } else if let Some(step) = task.choose_step(cluster, old, now) {
                let is_inquiry =
                    matches!(step, OldDataStep::Find(_) | OldDataStep::FindPoint(_) | OldDataStep::Compare(..));
                task.touched = if is_inquiry { MovedData::new() } else { view.old_members(old) };
                task.is_running = true;
                task.fate = Some(old.fate);
                effects.commands.push(CopyCommand::OldData { id: *id, group: old.group, step });
            }
        }
        !self.tasks.is_empty()
    }
}

impl Task {
    /// The next step with old data: compare it, save it, and release it. It waits until the services have been ready at
    /// the new home for a while, because an operator may want to return to this data until then.
    fn choose_step(&mut self, cluster: Snapshot<'_>, old: &OldData, now: Instant) -> Option<OldDataStep> {
        let view = cluster.view;
        let members = view.old_members(old);
        // The record may have arrived before the new homes.
        let is_home = old.members.iter().any(|(name, since)| view.is_home_of(old.node, name, *since));
        // A fenced container writes on until its kill has arrived.
        let has_writer =
            cluster.owned.values().any(|own| own.is_paused && own.may_run() && overlaps(&members, &own.reach(view)));
        let is_quiet = !is_home
            && !has_writer
            && !old.is_released
            && view.find_live_overlap(old).is_none()
            && is_settled(view, &members);
        self.settled_since = is_quiet.then(|| self.settled_since.unwrap_or(now));
        if self.is_running || self.next_at.is_some_and(|at| at > now) {
            return None;
        }

        let settling = if planted(Bug::OldHomeRests) { 6 * SETTLING } else { SETTLING };
        let may_act = self.settled_since.is_some_and(|since| now.since(since) >= settling);
        let roots = roots_of(&members).into_keys().collect();
        let is_proven = self.shortage.take_if(|it| *it == Shortage::MayDiscard).is_some();
        let needs_proof = old.fate == Fate::SetAside || self.shortage.is_some();
        let last_cut = old.base.map_or(u64::MAX, |base| base.number);
        let save = |kind| Some(OldDataStep::Save { roots: roots_of(&members), kind, last_cut });
        match (old.fate, &old.point) {
            (_, Some(point)) if old.is_released => Some(OldDataStep::FindPoint(point.clone())),
            (Fate::Left, _) => (!is_home).then(|| OldDataStep::Find(members.keys().cloned().collect())),
            _ if !may_act => None,
            _ if planted(Bug::OldDataDroppedUnsaved) => Some(OldDataStep::Discard(roots)),
            // The record names the point, so the problem stays listed after the data has left its place.
            (_, Some(_)) => Some(OldDataStep::Release(roots)),
            // The disk has no room for a point, and the last step has proved that the new home has all these writes.
            (Fate::Point, None) if is_proven && can_spare(view, old) => Some(OldDataStep::Discard(roots)),
            (_, None) if needs_proof && old.base.is_some() => Some(OldDataStep::Compare(roots, old.receipt)),
            (Fate::Point, None) => save(PointKind::Last),
            (Fate::SetAside, None) => save(PointKind::SetAside),
        }
    }

    /// The record after a step. None if nothing is left to do or to tell.
    fn apply(&mut self, view: &View, old: OldData, outcome: OldDataOutcome) -> Option<OldData> {
        let mut old = OldData { error: None, ..old };
        let lacks_room = self.shortage.take().is_some();
        match outcome {
            OldDataOutcome::Compared(comparison) => match comparison.filter(|it| has_reached_new_home(&old, it)) {
                Some(Comparison { changes, .. }) if changes.count == 0 || planted(Bug::ForkCountsAsAncestor) => {
                    old.fate = Fate::Point;
                    self.shortage = lacks_room.then_some(Shortage::MayDiscard);
                }
                Some(Comparison { changes, overrun, .. }) => {
                    old = OldData { fate: Fate::SetAside, base: None, changes, overrun, ..old };
                }
                None => old.base = None,
            },
            OldDataOutcome::NoRoom(_) if can_spare(view, &old) => self.shortage = Some(Shortage::Noticed),
            OldDataOutcome::Saved(point) => old.point = Some(point?),
            OldDataOutcome::Released => old.is_released = true,
            OldDataOutcome::Remaining(names) => old.members.retain(|name, _| names.contains(name)),
            OldDataOutcome::Failed(why) | OldDataOutcome::NoRoom(why) => old.error = Some(shorten(&why)),
        }

        let is_done = old.is_released && (old.fate != Fate::SetAside || old.point.is_none());
        (!is_done).then_some(old)
    }
}

/// True if the new home began from the compared cut, or from a later one.
fn has_reached_new_home(old: &OldData, Comparison { cut, roots, .. }: &Comparison) -> bool {
    old.base.is_some_and(|base| base.node == cut.node && base.number >= cut.number)
        && roots_of(&old.members).iter().all(|(name, since)| roots.get(name) == Some(since))
        && !planted(Bug::AncestorCountsAsFork)
}

/// True if an ancestor may go without a point: the node that got it is still the home, and either has a second copy or
/// can get none elsewhere.
fn can_spare(view: &View, old: &OldData) -> bool {
    let is_in_use = |name: &VolumeName| {
        view.group_of(name).is_some_and(|(_, group)| {
            let is_as_safe_as_possible = match group.state {
                CopyState::Current | CopyState::Missing(_) => true,
                CopyState::Copying | CopyState::Behind { .. } => group.standby == Some(old.node),
                CopyState::Diverged(_) => false,
            };
            is_as_safe_as_possible && old.base.is_some_and(|base| base.node == group.home)
        })
    };
    old.members.keys().all(is_in_use) && !planted(Bug::FullDiskKeepsOldData)
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::DataGroup;

    use super::*;

    const ME: NodeId = NodeId([1; 16]);
    const OTHER: NodeId = NodeId([2; 16]);

    /// A view in which `home` has the folder `/srv`. Its group lacks that folder unless `is_copied`.
    fn view_with_home(home: NodeId, is_copied: bool) -> View {
        let name = VolumeName("/srv".into());
        let group = DataGroup {
            generation: 1,
            home,
            members: is_copied.then(|| (name.clone(), Hlc(1))).into_iter().collect(),
            excluded: [].into(),
            standby: None,
            state: CopyState::Copying,
            former_standbys: [].into(),
            lineages: [].into(),
            concerns: [].into(),
        };
        let mut view = View::empty(ME);
        view.set_home(&name, Some(Home::new(Hlc(1), home, None)));
        view.copies.groups.set(GroupId(1), Some(group.into()));
        view
    }

    /// The records that a keeper writes once it learns that the other node is the home.
    fn count_records(mut keeper: OldDataKeeper) -> usize {
        let mut batch = Batch::new();
        keeper.record_strays(&view_with_home(OTHER, true), &mut batch);
        batch.len()
    }

    #[test]
    fn former_home_lists_only_data_that_was_in_its_group() {
        assert_eq!(count_records(OldDataKeeper::new(&view_with_home(ME, true))), 1);
        assert_eq!(count_records(OldDataKeeper::new(&view_with_home(ME, false))), 0, "it may lie on a share");
    }

    #[test]
    fn former_home_lists_unmarked_data_after_a_report_of_other_data() {
        let mut keeper = OldDataKeeper::new(&view_with_home(ME, true));
        keeper.on_marked(vec![VolumeName("other".into())]);
        assert_eq!(count_records(keeper), 1);
    }
}
