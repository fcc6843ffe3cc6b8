//! Plans the changes of a group's history. No point goes by itself while it may have writes that no other data has.

use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::model::{CopyState, GroupId, Mark, MoveId, Point, PointKind, UnfinishedDeletion, VolumeName};
use dunlin_gossip::time::{Duration, Wall};

use super::disk::State;
use super::verdict::{find_lineage, is_forgotten, is_fork, is_in_live_data};
use super::{Cause, HeldHistory, Inventory, Operation};
use crate::view::View;
use crate::view::mounts::is_within;

/// The time between two points of a group that changes.
const INTERVAL: Duration = Duration::from_hours(1);

/// Saves before it deletes: the points that are due, then the forks, and only then the expiry. Without a view, nothing
/// expires, because only the published lineage tells a fork from an ancestor.
pub(super) fn plan_upkeep(view: Option<&View>, disk: &Inventory, wall: Wall, needs_room: bool) -> Vec<Operation> {
    let HeldHistory { points, ages, has_unsaved_deletion, .. } = &disk.history;
    let mut plan = Vec::new();
    plan.extend(has_unsaved_deletion.then_some(Operation::SaveBeforeDeletion));
    plan.extend(is_point_due(disk, wall).then_some(Operation::SaveCut(PointKind::Hourly)));
    let Some(view) = view else { return plan };

    // The last point of a fork stands for its earlier ones.
    let forks = points.iter().filter(|point| is_unkept_fork(view, disk, point));
    let last = forks.max_by_key(|point| point.marks.values().map(|(_, mark)| mark.number).max());
    plan.extend(last.map(|point| Operation::SetAside(point.id.clone())));

    let advanced = ages.advance(points, disk.has_files, wall);
    let mut expired = advanced.list_expired(points);
    expired.retain(|id| points.iter().any(|point| point.id == *id && !must_stay(view, disk, point)));
    if advanced != *ages && !points.is_empty() {
        plan.push(Operation::SaveAges(advanced));
    }
    plan.extend(delete(expired, Cause::Expired));
    if needs_room {
        plan.extend(make_room(view, disk));
    }
    plan.extend(remove_folder(disk));
    plan
}

pub(super) fn make_room(view: &View, disk: &Inventory) -> Option<Operation> {
    let chosen = disk.history.ages.choose_for_room(&disk.history.points, |it| view.is_restoring_from(&it.id));
    let point = chosen.filter(|it| !must_stay(view, disk, it))?;
    delete([point.id.clone()].into(), Cause::NoRoom)
}

/// An operator who deletes a set-aside point gives up its whole fork. Its earlier points then expire as usual.
pub(super) fn plan_deletion(view: Option<&View>, disk: &Inventory, id: &str) -> Vec<Operation> {
    let points = &disk.history.points;
    let Some(deleted) = points.iter().find(|point| point.id == id) else { return Vec::from_iter(remove_folder(disk)) };
    let is_given_up = |point: &&Point| {
        let mut doubtful = point.marks.iter().filter(|(name, (since, mark))| {
            view.and_then(|view| find_lineage(view, name, *since))
                .is_none_or(|live| live.has_left(mark) || live.has_forgotten(mark))
        });
        let is_included = |(name, (_, mark)): (&VolumeName, &(_, Mark))| includes(deleted, name, mark);
        point.kind != PointKind::SetAside && doubtful.next().is_some_and(is_included) && doubtful.all(is_included)
    };

    let mut plan = Vec::new();
    let given_up: Vec<String> = points.iter().filter(is_given_up).map(|point| point.id.clone()).collect();
    if deleted.kind == PointKind::SetAside && !given_up.is_empty() {
        plan.push(Operation::Dismiss(given_up));
    }
    plan.extend(delete([deleted.id.clone()].into(), Cause::Asked));
    plan
}

/// Deletes the points of a volume that an operator has removed. A point that also has data in use stays.
pub(super) fn plan_purge(view: &View, disk: &Inventory, removed: &VolumeName) -> Vec<Operation> {
    let has = |point: &Point, name: &VolumeName| point.volumes.iter().any(|root| is_within(&name.0, &root.0));
    let is_unused = |point: &&Point| has(point, removed) && !view.volumes().keys().any(|name| has(point, name));
    let ids = disk.history.points.iter().filter(is_unused).map(|point| point.id.clone()).collect();
    delete(ids, Cause::Asked).into_iter().chain(remove_folder(disk)).collect()
}

pub(super) fn plan_undo(disk: &Inventory, order: MoveId) -> Vec<Operation> {
    let mut plan = Vec::new();
    if disk.cut.is_none() {
        return plan;
    }

    plan.extend(disk.history.has_unsaved_deletion.then_some(Operation::SaveBeforeDeletion));
    if let Some(deletion) = find_deletion(&disk.history) {
        plan.extend(deletion.has_later_writes.then_some(Operation::SaveCut(PointKind::SetAside)));
        plan.push(Operation::Rebuild(order, deletion.point.clone()));
    }
    plan
}

/// The set-aside points that no record lists, each with the id of its last ancestor that the live data has too.
#[must_use]
pub fn find_unlisted(view: &View, group: GroupId, points: &[Point]) -> Vec<(Point, Option<String>)> {
    let unlisted = points.iter().filter(|it| it.kind == PointKind::SetAside && !view.lists_point(group, &it.id));
    unlisted.map(|fork| (fork.clone(), find_common_ancestor(view, points, fork))).collect()
}

fn find_common_ancestor(view: &View, points: &[Point], fork: &Point) -> Option<String> {
    let mut marked = points.iter().filter(|point| point.id != fork.id && !point.marks.is_empty());
    let ancestor = marked.rfind(|point| {
        point
            .marks
            .iter()
            .all(|(name, (since, mark))| includes(fork, name, mark) && is_in_live_data(view, name, *since, mark))
    });
    ancestor.map(|point| point.id.clone())
}

fn delete(ids: Vec<String>, cause: Cause) -> Option<Operation> {
    (!ids.is_empty()).then_some(Operation::DeletePoints(ids, cause))
}

fn remove_folder(disk: &Inventory) -> Option<Operation> {
    (disk.state() == State::Empty && disk.history.points.is_empty()).then_some(Operation::RemoveFolder)
}

/// The mass deletion that the last cut is from, unless an operator has deleted its point.
fn find_deletion(history: &HeldHistory) -> Option<&UnfinishedDeletion> {
    history.deletion.as_ref().filter(|deletion| history.points.iter().any(|point| point.id == deletion.point))
}

fn is_point_due(disk: &Inventory, wall: Wall) -> bool {
    let Some(cut) = disk.cut.as_ref().filter(|cut| cut.roots.values().any(|root| root.is_protected)) else {
        return false;
    };
    // A point of what a deletion has left would hide the one from before.
    if disk.history.has_unsaved_deletion || find_deletion(&disk.history).is_some_and(|it| !it.has_later_writes) {
        return false;
    }

    let last = disk.history.points.iter().rfind(|point| point.kind == PointKind::Hourly && point.at <= wall);
    last.is_none_or(|last| last.at < cut.changed_at && last.at.plus(INTERVAL) <= wall)
}

fn includes(point: &Point, name: &VolumeName, mark: &Mark) -> bool {
    point.marks.get(name).is_some_and(|(_, own)| own.surely_includes(mark))
}

/// True if a point has writes that the live data lacks, and that neither a set-aside point nor the copy has.
fn is_unkept_fork(view: &View, disk: &Inventory, point: &Point) -> bool {
    let is_kept = |name: &VolumeName, mark: &Mark| {
        disk.history.points.iter().any(|other| other.kind == PointKind::SetAside && includes(other, name, mark))
            || disk.find_root(name).and_then(|root| root.mark.as_ref()).is_some_and(|own| own.surely_includes(mark))
    };
    // Each hourly point leads to the copy or to a last point, which are judged in its place.
    let is_doubtful = |name, since, mark: &Mark| {
        let mut later = disk.history.points.iter().filter_map(|it| it.marks.get(name)).filter(|(_, it)| it != mark);
        point.kind == PointKind::Last
            && is_forgotten(view, name, since, mark)
            && !later.any(|(_, it)| it.surely_includes(mark))
    };
    let mut unkept = point.marks.iter().filter(|(name, (_, mark))| !is_kept(name, mark));
    point.kind != PointKind::SetAside
        && unkept.any(|(name, (since, mark))| is_fork(view, name, *since, mark) || is_doubtful(name, *since, mark))
        && !(planted(Bug::ForkedPointExpires) || planted(Bug::ReplacedWritesExpire))
}

/// True for a fork, for the source of a restore, and for this node's last state of data that should have a standby and
/// has no current one.
fn must_stay(view: &View, disk: &Inventory, point: &Point) -> bool {
    let is_last_resort = |name: &VolumeName| {
        let is_safe = view.group_of(name).is_some_and(|(_, it)| it.state == CopyState::Current && view.is_up(it.home));
        let was_copied =
            point.marks.contains_key(name) || view.data_groups().values().any(|it| it.members.contains_key(name));
        !is_safe
            && view.volumes().contains_key(name)
            && view.protection_of(name).is_some()
            && was_copied
            && disk.find_root(name).is_none()
            && disk.history.points.iter().rfind(|other| other.volumes.contains(name)) == Some(point)
    };
    is_unkept_fork(view, disk, point)
        || view.is_restoring_from(&point.id)
        || (point.volumes.iter().any(is_last_resort) && !planted(Bug::LastResortExpires))
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::NodeId;
    use dunlin_gossip::model::{MoveKind, MoveOrder, MoveState, MovedData, PointId};

    use super::*;

    const ME: NodeId = NodeId([1; 16]);
    const HOUR_MS: u64 = 3_600_000;

    /// A view with an order to restore this node's point "1".
    fn view_with_restore(state: MoveState) -> View {
        let group = GroupId(1);
        let point = PointId { node: ME, group, id: "1".into(), target: None };
        let kind = MoveKind::Restore { since: Hlc(1), point };
        let order = MoveOrder { from: ME, to: ME, group, members: MovedData::new(), may_replace: true, kind, state };
        let mut view = View::empty(ME);
        view.set_move(MoveId(1), order);
        view
    }

    /// A disk with the hourly points "0" to "3", which this host has kept for `hours`.
    fn disk_after(hours: u64) -> Inventory {
        let mut disk = Inventory { has_files: true, ..Inventory::default() };
        let HeldHistory { points, ages, .. } = &mut disk.history;
        for hour in 0..4 + hours {
            let now = Wall(hour * HOUR_MS);
            if hour < 4 {
                points.push(Point { id: alloc::format!("{hour}"), ..Point::new(now, PointKind::Hourly) });
            }
            *ages = ages.advance(points, true, now);
        }
        disk
    }

    #[test]
    fn source_of_a_restore_expires_only_after_the_restore_has_failed() {
        let expiry =
            |ids: &[&str]| Operation::DeletePoints(ids.iter().map(|id| (*id).into()).collect(), Cause::Expired);
        let plan = |state| plan_upkeep(Some(&view_with_restore(state)), &disk_after(48), Wall(52 * HOUR_MS), false);
        assert!(plan(MoveState::Wanted).contains(&expiry(&["2"])));
        assert!(plan(MoveState::Failed("no room".into())).contains(&expiry(&["1", "2"])));
    }

    #[test]
    fn full_disk_keeps_the_source_of_a_restore_and_deletes_the_next_point() {
        let plan = |state| make_room(&view_with_restore(state), &disk_after(0));
        assert_eq!(plan(MoveState::Wanted), Some(Operation::DeletePoints(["2".into()].into(), Cause::NoRoom)));
        assert_eq!(plan(MoveState::Withdrawn), Some(Operation::DeletePoints(["1".into()].into(), Cause::NoRoom)));
    }
}
