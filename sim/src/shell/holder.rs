//! Carries out the operations of the core's [`Holder`] on a simulated disk. Any may fail, or end in a power cut.

use std::ops::ControlFlow;
use std::task::Poll;
use std::time::Duration;

use dunlin_core::Node;
use dunlin_core::contract::{CopyReport, Input, MoveFailure, SetAsidePoint, StuckCopy};
use dunlin_core::data::copies::{Goal, Holder, InTheWay, Operation, OperationError, UPKEEP, find_unlisted};
use dunlin_core::data::updates::CUT_PATIENCE;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ChangedFiles, GroupId, PointKind, UpdateId, VolumeName};

use crate::check::{p12_data, p14_restore};
use crate::world::World;
use crate::world::data::{Task, Work};
use crate::world::net::HostNo;
use crate::world::store::{Origin, Sealed};

impl World {
    /// Begins the upkeep of each group on a host, unless the last one still runs.
    pub(super) fn begin_upkeep(&mut self, no: HostNo) {
        let marked = self.store(no).places.iter().filter(|(_, files)| files.mark.is_some());
        let marked: Vec<VolumeName> = marked.map(|(name, _)| name.clone()).collect();
        if !marked.is_empty() {
            self.feed(no, Input::Copy(Box::new(CopyReport::Marked(marked))));
        }

        let groups = self.store(no).list_groups();
        let is_upkeep = |task: &Task| task.host == no && matches!(task.work, Work::Upkeep(..));
        if !groups.is_empty() && !self.data.tasks.values().any(is_upkeep) {
            for group in groups {
                self.start_task(no, Work::Upkeep(group, UPKEEP.into()));
            }
        }
    }

    pub(super) fn report_set_aside(&mut self, no: HostNo, group: GroupId) {
        let Some(node) = self.hosts[no as usize].node.get() else { return };
        for (point, _) in find_unlisted(node.view(), group, &self.store(no).list_points(group)) {
            let point = SetAsidePoint {
                group,
                id: point.id,
                volumes: point.volumes,
                changes: ChangedFiles::default(),
                is_damage: false,
            };
            self.feed(no, Input::Copy(Box::new(CopyReport::SetAside(point))));
        }
    }

    pub(super) fn describe_retirement(&self, no: HostNo, group: GroupId, result: Result<(), MoveFailure>) -> Input {
        let volumes = self.store(no).copies.get(&group).into_iter().flat_map(|cut| cut.roots().into_keys()).collect();
        Input::Copy(Box::new(CopyReport::Retired(group, result.map_err(|failure| StuckCopy { volumes, failure }))))
    }

    /// Has a standby save the point from before an update. None until it has a cut from after the command.
    pub(super) fn save_before(
        &mut self,
        task: &mut Task,
        update: UpdateId,
        group: GroupId,
        standby: NodeId,
    ) -> Option<bool> {
        let asked = *task.reported.get_or_insert(self.now);
        let Some(to) = self.reach(task.host, standby) else { return Some(false) };
        if self.data.cuts.get(&(group, standby)).is_none_or(|at| *at < asked) {
            return (Duration::from_nanos(self.now - asked) > CUT_PATIENCE).then_some(false);
        }
        let now = self.data.read_calendar(self.now);
        self.hosts[to as usize].disk.data.save_cut(group, PointKind::Last, Some(update), now);
        Some(true)
    }

    /// The stream or the goal that has a host's copy for itself.
    pub(super) fn find_turn(&self, no: HostNo, group: GroupId) -> Option<&Task> {
        let task = self.data.tasks.get(self.data.turns.get(&(no, group))?)?;
        (self.hosts[task.host as usize].boot == task.boot && task.result.is_none()).then_some(task)
    }

    /// Takes a task one operation nearer to a goal.
    pub(super) fn pursue(&mut self, task: &mut Task, group: GroupId, goal: Goal) -> Poll<Result<(), MoveFailure>> {
        let no = task.host;
        if task.holder.is_none() && !goal.is_about_history() {
            match self.find_turn(no, group) {
                Some(_) if goal.gives_way() => return Poll::Ready(Ok(())),
                Some(other) if other.holder.is_some() => return Poll::Pending,
                _ => self.data.turns.insert((no, group), task.id),
            };
        }

        let result = self.step_holder(no, group, task.holder.get_or_insert_with(|| Holder::new(group, goal)));
        if result.is_ready() {
            task.holder = None;
            if self.data.turns.get(&(no, group)) == Some(&task.id) {
                self.data.turns.remove(&(no, group));
            }
        }
        result
    }

    /// Reaches a goal that needs at most one operation, on behalf of a stream.
    pub(super) fn pursue_at_once(&mut self, no: HostNo, group: GroupId, goal: Goal) -> Result<(), MoveFailure> {
        let mut holder = Holder::new(group, goal);
        loop {
            if let Poll::Ready(result) = self.step_holder(no, group, &mut holder) {
                return result;
            }
        }
    }

    fn step_holder(&mut self, no: HostNo, group: GroupId, holder: &mut Holder) -> Poll<Result<(), MoveFailure>> {
        let disk = self.store(no).read_inventory(group, holder.goal());
        let view = self.hosts[no as usize].node.get().and_then(Node::current_view);
        let operation = match holder.step(view, &disk, self.data.read_calendar(self.now)) {
            ControlFlow::Continue(operation) => operation,
            ControlFlow::Break(result) => return Poll::Ready(result),
        };

        if let (Goal::Retire { .. }, Operation::SaveCut(kind)) = (holder.goal(), &operation) {
            p12_data::check_retirement(self, no, group, *kind);
        }
        if let Err(error) = self.try_operation(no, group, operation) {
            holder.on_failure(error);
        }
        Poll::Pending
    }

    /// An operation that fails may have had its effect.
    pub(super) fn try_operation(
        &mut self,
        no: HostNo,
        group: GroupId,
        operation: Operation,
    ) -> Result<(), OperationError> {
        let store = self.store(no);
        let needs_room = match &operation {
            Operation::DeletePoints(..) | Operation::Unseal(_) | Operation::RemoveFolder => false,
            _ if self.hosts[no as usize].disk.full => true,
            Operation::SaveCut(_) => store.is_nearly_full,
            Operation::SaveData(group, names, ..) => store.is_nearly_full && store.find_saved(*group, names).is_none(),
            _ => false,
        };
        if needs_room {
            return Err(OperationError {
                failure: MoveFailure::Permanent("its disk has no room".into()),
                lacks_room: true,
            });
        }

        let fails = self.shake_operation(no);
        if !fails || self.data.rng.below(2) == 0 {
            self.check_operation(no, group, &operation);
            self.apply_operation(no, group, operation);
        }
        if fails { Err(MoveFailure::Permanent("input/output error".into()).into()) } else { Ok(()) }
    }

    fn check_operation(&mut self, no: HostNo, group: GroupId, operation: &Operation) {
        match operation {
            Operation::SaveData(_, names, kind, _) => {
                p12_data::check_unused(self, no, names.iter());
                if *kind == PointKind::Last {
                    self.data.rolled_back.extend(self.store(no).content(names.iter()).into_values());
                }
            }
            Operation::SetAside(id) => p12_data::check_fork(self, no, id),
            Operation::Release(name) => p12_data::check_unused(self, no, [name].into_iter()),
            Operation::DeletePoints(ids, _) => p14_restore::check_expiry(self, no, group, ids),
            Operation::Install(name) => {
                let seals = &self.store(no).seals;
                let together = seals.clone().into_iter().filter(|(_, seal)| seal.id == seals[name].id);
                let due: Vec<(VolumeName, Sealed)> = together.filter(|(_, seal)| !seal.is_installed).collect();
                p12_data::check_installation(self, no, &due);
                let is_restore = due.iter().any(|(_, seal)| seal.origin == Origin::Restore);
                self.data.failover.has_restored |= is_restore;
                if is_restore {
                    self.data.restored_in.insert(name.clone(), self.operator.versions);
                }
                self.faults.count_effect("install-data");
                self.data.failover.installed.insert((no, name.clone()));
            }
            _ => {}
        }
    }

    fn apply_operation(&mut self, no: HostNo, group: GroupId, operation: Operation) {
        let now = self.data.read_calendar(self.now);
        let is_excused = operation == Operation::Clear && p12_data::is_original_lost_unseen(self, no, group);
        let store = &mut self.hosts[no as usize].disk.data;
        let mut before: Vec<_> = store.versions().collect();
        match operation {
            Operation::SaveCut(kind) => store.save_cut(group, kind, None, now),
            Operation::SaveData(history, names, kind, rollback) => {
                store.save_data(history, &names, kind, [].into(), rollback, now);
            }
            Operation::SetAside(id) => {
                store.set_aside(&id, now);
            }
            Operation::DeletePoints(ids, _) => {
                store.points.retain(|id, _| !ids.contains(id));
                // The writes that a restore has replaced are kept for a week.
                before.retain(|version| !self.data.rolled_back.iter().any(|it| self.data.includes(*it, *version)));
            }
            Operation::SaveAges(ages) => {
                store.ages.insert(group, ages);
            }
            Operation::InheritMarks => {
                for (name, (_, files)) in store.copies.get_mut(&group).into_iter().flat_map(|cut| &mut cut.members) {
                    files.mark = store.places.get(name).and_then(|replaced| replaced.mark.clone());
                }
            }
            Operation::Seal(seal, _, names) => {
                let origin = if seal.in_the_way == InTheWay::IsDeleted { Origin::Restore } else { Origin::Promotion };
                store.seal(seal, &names, origin);
            }
            Operation::Unseal(order) => store.unseal(group, order),
            Operation::Install(name) => store.install(name),
            Operation::ForgetCut | Operation::Clear => {
                store.copies.remove(&group);
                if is_excused {
                    before = store.versions().collect();
                }
            }
            Operation::Release(name) => {
                store.places.remove(&name);
            }
            Operation::RemoveFolder => {
                store.ages.remove(&group);
            }
            // A simulated copy has no journal, and no files without a cut.
            Operation::Settle | Operation::ClearIfFull => {}
            Operation::SaveBeforeDeletion | Operation::Rebuild(..) | Operation::Dismiss(_) => {
                unreachable!("no workload deletes files, and no operator deletes points")
            }
        }
        p12_data::check_change(self, no, before);
    }
}
