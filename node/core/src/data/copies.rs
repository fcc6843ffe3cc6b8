//! The holder of a copy: it decides each change that a node makes to its copy and its history of a group.
//!
//! The state is on the disk alone. A shell pursues a [`Goal`] in a loop: it reads an [`Inventory`], asks the [`Holder`]
//! for one [`Operation`], and carries that out. So each step rests on the records and files of that moment, and the
//! same goal goes on after a crash.
//!
//! | module | decides |
//! |---|---|
//! | [`verdict`] | whether a home's cuts may replace the copy, and when no node needs it |
//! | `history` | which points are saved, set aside and deleted |
//! | `retention` | how long a point is kept |
//! | `invariants` | whether the chosen operation is safe |

mod disk;
mod history;
mod invariants;
mod retention;
pub mod verdict;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::ControlFlow;

use disk::State;
pub use disk::{Cause, HeldCut, HeldHistory, HeldRoot, HeldSeal, InTheWay, Inventory, Operation, Seal};
use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{GroupId, MoveId, MoveState, MovedData, PointKind, VolumeName};
use dunlin_gossip::time::Wall;
pub use history::find_unlisted;
pub use retention::Ages;

use crate::contract::MoveFailure;
use crate::view::View;

/// The goals that a shell pursues for each group once a minute, in this order.
pub const UPKEEP: [Goal; 2] = [Goal::Retire { keeps_last: true }, Goal::KeepHistory];

/// A state that a copy or a history should reach.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Goal {
    /// A stream may write to the copy.
    Receive,
    /// The copy is gone, if no node needs it.
    Retire {
        /// False if its last cut needs a point only as a fork.
        keeps_last: bool,
    },
    /// The order of a promotion has a copy from before a mass deletion, if the last cut is from its middle.
    UndoDeletion(MoveId),
    /// The copy is sealed for a promotion.
    Promote {
        /// The order.
        id: MoveId,
        /// The stamp of the new homes.
        since: Hlc,
        /// The data, with the stamps that the copy must have.
        roots: MovedData,
        /// True if the order has a copy of its own, which takes the place of the last cut.
        is_rebuilt: bool,
    },
    /// The copy of a point is sealed, and the data that it replaces is saved.
    Restore {
        /// The order.
        id: MoveId,
        /// The stamp of the new homes.
        since: Hlc,
        /// The group whose history gets the present data.
        history: GroupId,
    },
    /// The sealed copies of this data are in their places.
    Install(MovedData),
    /// Nothing is left of an order that was withdrawn, except for a set-aside point of a copy that may be the last.
    Abandon(MoveId),
    /// Old data has left its place.
    Release {
        /// Its volumes and folders.
        roots: Vec<VolumeName>,
        /// False for an ancestor on a full disk.
        needs_point: bool,
    },
    /// The hourly point is saved, forks are set aside, and expired points are gone.
    KeepHistory,
    /// The history has given up a point, if it can spare one.
    MakeRoom,
    /// The point with this id is gone.
    DeletePoint(String),
    /// The points of a volume that was removed are gone, unless they also have data in use.
    Purge(VolumeName),
}

impl Goal {
    /// True if it leaves the copy as it is, so that a stream may go on. Any other goal needs the copy for itself.
    #[must_use]
    pub const fn is_about_history(&self) -> bool {
        matches!(
            self,
            Self::UndoDeletion(_) | Self::KeepHistory | Self::MakeRoom | Self::DeletePoint(_) | Self::Purge(_)
        )
    }

    /// True if it is skipped while a stream or another goal has the copy. Other goals end that stream.
    #[must_use]
    pub const fn gives_way(&self) -> bool {
        matches!(self, Self::Retire { .. })
    }
}

/// Why an operation has failed.
#[derive(Clone, Debug)]
pub struct OperationError {
    /// The cause.
    pub failure: MoveFailure,
    /// True if the disk of the history is full.
    pub lacks_room: bool,
}

impl From<MoveFailure> for OperationError {
    fn from(failure: MoveFailure) -> Self {
        Self { failure, lacks_room: false }
    }
}

/// The way of one group's copy to one goal.
#[derive(Clone, Debug)]
pub struct Holder {
    group: GroupId,
    goal: Goal,
    /// The operations so far. None is tried twice, so each way ends.
    tried: Vec<Operation>,
    /// The first failure.
    error: Option<OperationError>,
}

type Plan = Result<Vec<Operation>, MoveFailure>;

impl Holder {
    /// Begins the way to a goal.
    #[must_use]
    pub const fn new(group: GroupId, goal: Goal) -> Self {
        Self { group, goal, tried: Vec::new(), error: None }
    }

    /// Its goal.
    #[must_use]
    pub const fn goal(&self) -> &Goal {
        &self.goal
    }

    /// Returns the next operation, or else the result. `view` is None until the node has come up, because its records
    /// may be old. Nothing is deleted on their account then.
    pub fn step(
        &mut self,
        view: Option<&View>,
        disk: &Inventory,
        wall: Wall,
    ) -> ControlFlow<Result<(), MoveFailure>, Operation> {
        let result = self.error.clone().map_or(Ok(()), |error| Err(error.failure));
        // A failure ends the way, so no deletion follows a failed save. But a history that cannot grow has to shrink.
        if result.is_err() && self.goal != Goal::KeepHistory && !planted(Bug::FailedSaveIgnored) {
            return ControlFlow::Break(result);
        }

        let next = self.plan(view, disk, wall).map(|plan| plan.into_iter().find(|it| !self.tried.contains(it)));
        match next {
            Ok(Some(operation)) => {
                if let Err(violation) = self.check_operation(view, disk, &operation) {
                    return ControlFlow::Break(Err(MoveFailure::Permanent(violation.to_string())));
                }
                self.tried.push(operation.clone());
                ControlFlow::Continue(operation)
            }
            Ok(None) => ControlFlow::Break(result),
            Err(failure) => ControlFlow::Break(Err(failure)),
        }
    }

    /// Records that the last operation has failed.
    pub fn on_failure(&mut self, error: OperationError) {
        let lacks_room = error.lacks_room;
        self.error.get_or_insert(error).lacks_room |= lacks_room;
    }

    /// The operations that lead from the present state to the goal.
    fn plan(&self, view: Option<&View>, disk: &Inventory, wall: Wall) -> Plan {
        let group = self.group;
        if self.is_withdrawing(view) {
            return plan_withdrawal(view, MoveId(group.0), disk);
        }

        Ok(match (&self.goal, view) {
            (Goal::Receive, _) => unseal(disk).collect(),
            (Goal::Retire { keeps_last }, Some(view)) => plan_retirement(view, group, disk, *keeps_last),
            (Goal::UndoDeletion(id), _) => history::plan_undo(disk, *id),
            (Goal::Promote { id, since, roots, is_rebuilt }, _) => {
                let seal = Seal { id: *id, group, renewed: Some(*since), in_the_way: InTheWay::IsRenamed };
                let source = if *is_rebuilt { GroupId(id.0) } else { group };
                plan_promotion(view, disk, seal, source, roots)?
            }
            (Goal::Restore { id, since, history }, _) => {
                let seal = Seal { id: *id, group, renewed: Some(*since), in_the_way: InTheWay::IsDeleted };
                plan_restore(view, disk, seal, *history)?
            }
            (Goal::Install(data), _) => plan_installation(disk, data)?,
            // The copy may be that of a standby. It is retired once no node needs it.
            (Goal::Abandon(id), _) => unseal(disk).map(|_| Operation::Unseal(Some(*id))).collect(),
            (Goal::Release { roots, needs_point }, Some(view)) => plan_release(view, group, disk, roots, *needs_point)?,
            (Goal::KeepHistory, _) => history::plan_upkeep(view, disk, wall, self.needs_room()),
            (Goal::MakeRoom, Some(view)) if self.tried.is_empty() => Vec::from_iter(history::make_room(view, disk)),
            (Goal::DeletePoint(id), _) => history::plan_deletion(view, disk, id),
            (Goal::Purge(volume), Some(view)) => history::plan_purge(view, disk, volume),
            (Goal::Retire { .. } | Goal::MakeRoom, _) => Vec::new(),
            (Goal::Release { .. } | Goal::Purge(_), None) => return Err(lacks_view()),
        })
    }

    /// True if the goal deletes the copy that a withdrawn order has built under its own id. The upkeep tries that too,
    /// because only its failures become a problem.
    fn is_withdrawing(&self, view: Option<&View>) -> bool {
        let id = MoveId(self.group.0);
        let order = view.and_then(|view| view.moves().get(&id));
        match self.goal {
            Goal::Abandon(abandoned) => abandoned == id,
            Goal::Retire { .. } => order.is_some_and(|it| it.group == self.group && it.state == MoveState::Withdrawn),
            _ => false,
        }
    }

    /// True if the disk is full, and no point has made room yet.
    fn needs_room(&self) -> bool {
        self.error.as_ref().is_some_and(|error| error.lacks_room)
            && !self.tried.iter().any(|it| matches!(it, Operation::DeletePoints(_, Cause::NoRoom)))
    }
}

fn lacks_cut() -> MoveFailure {
    MoveFailure::Permanent("the first copy is not complete".to_string())
}

fn lacks_view() -> MoveFailure {
    MoveFailure::Transient("its agent is starting".to_string())
}

fn unseal(disk: &Inventory) -> impl Iterator<Item = Operation> {
    (disk.state() == State::Sealed).then_some(Operation::Unseal(None)).into_iter()
}

/// Applies the journal, so that the files are the last whole cut, and then seals them. A copy of data that the home has
/// since replaced is refused, because it would undo that choice.
fn plan_promotion(view: Option<&View>, disk: &Inventory, seal: Seal, source: GroupId, roots: &MovedData) -> Plan {
    let is_held = |(name, since): (&VolumeName, &Hlc)| {
        let Some(root) = disk.find_root(name) else { return false };
        root.since == *since || (root.since < *since && view.is_some_and(|it| it.is_promotable(name, root.since)))
    };
    if !roots.iter().all(is_held) {
        return Err(lacks_cut());
    }
    Ok([Operation::Settle, Operation::Seal(seal, source, roots.keys().cloned().collect())].into())
}

/// Saves the present data before it seals the copy of a point, because the installation deletes that data.
fn plan_restore(view: Option<&View>, disk: &Inventory, seal: Seal, history: GroupId) -> Plan {
    let roots: Vec<VolumeName> = disk.cut.as_ref().ok_or_else(lacks_cut)?.roots.keys().cloned().collect();
    let rollback = view.and_then(|view| view.find_rollback(&roots));
    let save = Operation::SaveData(history, roots.clone(), PointKind::Last, rollback);
    // With its marks the data stays protected whatever its size, and no point counts as a fork.
    Ok([save, Operation::InheritMarks, Operation::Seal(seal, seal.group, roots)].into())
}

/// Deletes the copy of a withdrawn order. A whole one is set aside first if its original may be lost.
fn plan_withdrawal(view: Option<&View>, order: MoveId, disk: &Inventory) -> Plan {
    let may_be_last = disk.cut.is_some() && !verdict::is_original_in_reach(view.ok_or_else(lacks_view)?, order);
    let save = may_be_last.then_some(Operation::SaveCut(PointKind::SetAside));
    Ok(unseal(disk).chain(save).chain([Operation::Clear]).collect())
}

/// Deletes a copy that no node needs, once a point has its cut. Files without a cut are no state of anything.
fn plan_retirement(view: &View, group: GroupId, disk: &Inventory, keeps_last: bool) -> Vec<Operation> {
    let Some(kind) = verdict::judge_retirement(view, group, disk.cut.as_ref()) else { return Vec::new() };
    if !disk.has_files {
        return Vec::new();
    }

    let needs_point = disk.cut.is_some() && (keeps_last || kind == PointKind::SetAside);
    unseal(disk).chain(needs_point.then_some(Operation::SaveCut(kind))).chain([Operation::Clear]).collect()
}

/// Puts sealed roots in their places, and forgets their cut last. A seal counts only if it has the stamp of the new
/// home, so no copy of an earlier order becomes the data.
fn plan_installation(disk: &Inventory, data: &MovedData) -> Plan {
    let mut plan = Vec::new();
    // A root that is not installed would be lost with the cut.
    if disk.cut.as_ref().is_some_and(|cut| cut.roots.keys().any(|name| !data.contains_key(name))) {
        plan.push(Operation::SaveCut(PointKind::Last));
    }
    if disk.cut.is_some() && planted(Bug::CutForgottenEarly) {
        plan.push(Operation::ForgetCut);
    }

    for (name, since) in data {
        let seal = disk.seals.get(name).filter(|seal| seal.since == *since);
        let seal = seal.ok_or_else(|| MoveFailure::Permanent(format!("the copy of {} is gone", name.describe())))?;
        if seal.is_installed {
            continue;
        }
        // The records of one handover may arrive apart.
        let mut waiting = disk.seals.iter().filter(|(_, other)| other.id == seal.id && !other.is_installed);
        if let Some((other, _)) = waiting.find(|(other, _)| !data.contains_key(*other)) {
            return Err(MoveFailure::Transient(format!("this node is not the home of {other} yet")));
        }
        plan.push(Operation::Install(name.clone()));
    }

    // The order may end half-way. The roots that are left then still belong to a cut, and so become a point.
    plan.extend(disk.cut.is_some().then_some(Operation::ForgetCut));
    Ok(plan)
}

/// Takes old data out of its place, once points have it and this node's last cut. It becomes the base of the next copy.
fn plan_release(view: &View, group: GroupId, disk: &Inventory, roots: &[VolumeName], needs_point: bool) -> Plan {
    if disk.seals.values().any(|seal| !seal.is_installed && view.moves().contains_key(&seal.id)) {
        return Err(MoveFailure::Transient("other data of its group is arriving".to_string()));
    }

    let mut plan: Vec<Operation> = unseal(disk).collect();
    // The data may have changed since its point was saved, and that point may be gone.
    plan.extend(needs_point.then(|| Operation::SaveData(group, roots.to_vec(), PointKind::SetAside, None)));
    if let Some(cut) = &disk.cut {
        // A home that has kept its own copy has no room for a point of that either.
        let can_spare = !needs_point && verdict::is_ancestor(view, cut);
        plan.extend((!can_spare).then_some(Operation::SaveCut(PointKind::Last)));
        plan.push(Operation::ForgetCut);
    }
    // An operator may return to the old data at any moment.
    let is_old = |name: &&VolumeName| view.volumes().get(*name).is_none_or(|home| home.node != view.me());
    plan.extend(roots.iter().filter(is_old).cloned().map(Operation::Release));
    plan.extend((!needs_point).then_some(Operation::ClearIfFull));
    Ok(plan)
}
