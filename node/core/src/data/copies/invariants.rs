//! Asserts the invariants of `docs/src/design/data.md`, just before each operation that could break one.
//!
//! A plan lists what should happen next. These checks read what has happened instead: the disk, and the operations that
//! have succeeded.

use dunlin_gossip::id::NodeId;
use dunlin_gossip::invariant::Invariant::{CurrentSource, ForksStay, SavedFirst, WholeState};
use dunlin_gossip::invariant::Violation;
use dunlin_gossip::model::{MoveId, PointKind, VolumeName};

use super::verdict::{OfferedData, has_forked, is_ancestor, is_original_in_reach};
use super::{Cause, Goal, HeldCut, Holder, InTheWay, Inventory, Operation};
use crate::view::View;

impl Holder {
    /// Asserts that an operation may begin now.
    pub(super) fn check_operation(
        &self,
        view: Option<&View>,
        disk: &Inventory,
        operation: &Operation,
    ) -> Result<(), Violation> {
        WholeState.check(disk.state().allows(operation), "the state of the copy allows the operation")?;

        match (operation, &disk.cut) {
            (Operation::Seal(seal, _, roots), _) => {
                let is_whole = roots.iter().all(|name| disk.find_root(name).is_some());
                WholeState.check(is_whole, "all sealed roots are of one cut")?;
                let is_safe = seal.in_the_way != InTheWay::IsDeleted || roots.iter().all(|it| self.has_saved_data(it));
                SavedFirst.check(is_safe, "a point has the data that a restore replaces")
            }
            (Operation::Release(name), _) => {
                let is_old = view.is_some_and(|view| view.volumes().get(name).is_none_or(|it| it.node != view.me()));
                SavedFirst.check(is_old, "a home keeps its data")?;
                SavedFirst.check(self.has_saved_data(name) || self.lacks_room_for_point(), "a point has the old data")
            }
            (Operation::ForgetCut, Some(cut)) => {
                let is_installed = cut.roots.keys().all(|name| disk.seals.get(name).is_some_and(|it| it.is_installed));
                let is_spare = self.lacks_room_for_point() && view.is_some_and(|view| is_ancestor(view, cut));
                SavedFirst.check(is_installed || is_spare || self.has_saved_cut(), "a cut is installed or saved first")
            }
            (Operation::Clear, Some(cut)) => self.check_clearing(view, cut),
            (Operation::DeletePoints(ids, Cause::Expired | Cause::NoRoom), _) => {
                let mut deleted = disk.history.points.iter().filter(|point| ids.contains(&point.id));
                let are_ordinary = deleted.all(|point| point.kind != PointKind::SetAside);
                ForksStay.check(are_ordinary, "only an operator deletes a set-aside point")
            }
            _ => Ok(()),
        }
    }

    /// Asserts that a copy with a whole cut may be deleted.
    fn check_clearing(&self, view: Option<&View>, cut: &HeldCut) -> Result<(), Violation> {
        if self.is_withdrawing(view) {
            let is_kept = self.has_saved_cut() || view.is_some_and(|it| is_original_in_reach(it, MoveId(self.group.0)));
            return SavedFirst.check(is_kept, "a point or the original has the copy of an order");
        }
        let is_purged = self.goal == Goal::Retire { keeps_last: false };
        SavedFirst.check(self.has_saved_cut() || is_purged, "a point has the copy")?;

        let is_fork = view.is_none_or(|view| has_forked(view, self.group, cut));
        let is_set_aside = self.list_succeeded().contains(&Operation::SaveCut(PointKind::SetAside));
        ForksStay.check(is_set_aside || !is_fork, "a fork is set aside before its copy goes")
    }

    /// The operations so far. After a failure, none counts.
    fn list_succeeded(&self) -> &[Operation] {
        if self.error.is_none() { &self.tried } else { &[] }
    }

    fn has_saved_cut(&self) -> bool {
        self.list_succeeded().iter().any(|done| matches!(done, Operation::SaveCut(_)))
    }

    fn has_saved_data(&self, name: &VolumeName) -> bool {
        self.list_succeeded().iter().any(|it| matches!(it, Operation::SaveData(_, roots, ..) if roots.contains(name)))
    }

    /// True if the goal is to release an ancestor on a full disk.
    const fn lacks_room_for_point(&self) -> bool {
        matches!(self.goal, Goal::Release { needs_point: false, .. })
    }
}

/// Asserts that a stream of the node `from` may begin. `unsaved` is the last cut, unless that becomes a point first.
pub(super) fn check_stream(
    view: &View,
    from: NodeId,
    roots: &[OfferedData],
    unsaved: Option<&HeldCut>,
) -> Result<(), Violation> {
    let mut homes = roots.iter().filter_map(|root| view.volumes().get(&root.name));
    CurrentSource.check(homes.all(|home| home.node == from), "the sender is the home")?;

    for (name, held) in unsaved.iter().flat_map(|cut| &cut.roots).filter(|(_, held)| held.is_protected) {
        let offered = roots.iter().find(|root| root.name == *name && root.since == held.since);
        let continues = offered.is_some_and(|root| held.mark.as_ref().is_none_or(|cut| root.read_mark().includes(cut)));
        CurrentSource.check(continues, "a stream continues the cut that it overwrites")?;
    }
    Ok(())
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::model::{GroupId, Mark, Point};
    use dunlin_gossip::time::Wall;

    use super::super::{HeldRoot, MoveFailure};
    use super::*;

    const ME: NodeId = NodeId([1; 16]);

    fn name() -> VolumeName {
        VolumeName("db".into())
    }

    /// A disk with the cut number 7.
    fn whole_copy() -> Inventory {
        let root = HeldRoot { since: Hlc(1), is_protected: true, mark: Some(Mark { number: 7, ..Mark::default() }) };
        let cut = HeldCut { changed_at: Wall(0), roots: [(name(), root)].into() };
        Inventory { has_files: true, cut: Some(cut), ..Inventory::default() }
    }

    /// A holder that retires its copy, and has tried to save it.
    fn retiring() -> Holder {
        let tried = vec![Operation::SaveCut(PointKind::Last)];
        Holder { tried, ..Holder::new(GroupId(1), Goal::Retire { keeps_last: true }) }
    }

    #[test]
    fn clearing_a_saved_copy_passes() {
        assert_eq!(retiring().check_operation(Some(&View::empty(ME)), &whole_copy(), &Operation::Clear), Ok(()));
    }

    #[test]
    #[should_panic(expected = "a point has the copy")]
    fn clearing_a_copy_after_a_failed_save_panics() {
        let mut holder = retiring();
        holder.on_failure(MoveFailure::Permanent("no room".into()).into());
        let _ = holder.check_operation(Some(&View::empty(ME)), &whole_copy(), &Operation::Clear);
    }

    #[test]
    #[should_panic(expected = "a cut is installed or saved first")]
    fn forgetting_a_cut_before_its_installation_panics() {
        let holder = Holder::new(GroupId(1), Goal::Install([(name(), Hlc(1))].into()));
        let _ = holder.check_operation(None, &whole_copy(), &Operation::ForgetCut);
    }

    #[test]
    #[should_panic(expected = "ForksStay")]
    fn expiry_of_a_set_aside_point_panics() {
        let mut disk = Inventory::default();
        disk.history.points.push(Point { id: "fork".into(), ..Point::new(Wall(0), PointKind::SetAside) });
        let expiry = Operation::DeletePoints(vec!["fork".into()], Cause::Expired);
        let _ = Holder::new(GroupId(1), Goal::KeepHistory).check_operation(None, &disk, &expiry);
    }

    #[test]
    #[should_panic(expected = "a stream continues the cut that it overwrites")]
    fn stream_from_an_older_state_panics() {
        let older = OfferedData { mark: Some(6), ..OfferedData::unmarked(name(), Hlc(1)) };
        let _ = check_stream(&View::empty(ME), ME, &[older], whole_copy().cut.as_ref());
    }
}
