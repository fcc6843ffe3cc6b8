//! Carries out the operations of the core's [`Holder`], and describes the disk to it.

use std::ops::ControlFlow;
use std::sync::Arc;

use dunlin_core::contract::{MoveFailure, SealedCut};
use dunlin_core::data::copies::{
    Cause, Goal, HeldCut, HeldHistory, HeldRoot, Holder, Inventory, Operation, OperationError,
};
use dunlin_data::{CopiedRoot, CopyError, Cut, GroupCopy, PointKind};
use dunlin_drivers::{RenamedData, judge_copy_error, on_thread};
use dunlin_gossip::model::{GroupId, MoveId, PointId, PointMarks};
use dunlin_host::clock;

use super::Copier;
use super::history::PointSource;
use super::slots::{Slot, Turn};
use crate::run::Agent;

/// The results of a goal's operations that its caller passes on.
#[derive(Debug, Default)]
pub(super) struct Reached {
    /// The data that was in the way of a copy.
    pub(super) renamed: Vec<RenamedData>,
    /// True if an order has got a copy of its own.
    pub(super) is_rebuilt: bool,
    /// The cut that has been settled.
    pub(super) settled: Option<SealedCut>,
}

pub(super) fn describe_cut(cut: Cut) -> HeldCut {
    let roots = cut.members.into_iter().map(|member| member.root).map(|root| {
        let mark = root.is_marked.then(|| root.lineage.mark_at(cut.number));
        (root.name, HeldRoot { since: root.since, is_protected: root.is_protected, mark })
    });
    HeldCut { changed_at: cut.changed_at, roots: roots.collect() }
}

impl Copier {
    /// Brings a group's copy or history to a goal.
    pub(super) async fn pursue(&self, group: GroupId, goal: Goal) -> Result<Reached, MoveFailure> {
        let slot = self.slot(group).await?;
        let turn = if goal.is_about_history() {
            None
        } else if goal.gives_way() {
            let Some(turn) = slot.try_turn() else { return Ok(Reached::default()) };
            Some(turn)
        } else {
            Some(slot.take_turn_urgently().await)
        };
        Work { copier: self, group, slot, turn, reached: Reached::default() }.pursue(goal).await
    }

    /// Brings a group's copy to a goal, for a caller that has its turn.
    pub(super) async fn pursue_in_turn(&self, group: GroupId, goal: Goal, turn: &Turn) -> Result<Reached, MoveFailure> {
        let slot = self.slot(group).await?;
        Work { copier: self, group, slot, turn: Some(Arc::clone(turn)), reached: Reached::default() }.pursue(goal).await
    }
}

struct Work<'a> {
    copier: &'a Copier,
    group: GroupId,
    slot: Slot,
    turn: Option<Turn>,
    reached: Reached,
}

impl Work<'_> {
    async fn pursue(mut self, goal: Goal) -> Result<Reached, MoveFailure> {
        let mut holder = Holder::new(self.group, goal);
        loop {
            let disk = self.read_inventory(holder.goal()).await?;
            let step = move |agent: &mut Agent| (holder.step(agent.node.current_view(), &disk, clock::wall()), holder);
            let next;
            (next, holder) = self.copier.ask(step).await?;
            let operation = match next {
                ControlFlow::Continue(operation) => operation,
                ControlFlow::Break(result) => return result.map(|()| self.reached),
            };

            if !matches!(operation, Operation::SaveAges(_) | Operation::SaveCut(PointKind::Hourly)) {
                let cut = self.slot.copy.cut().map(|cut| cut.number);
                tracing::info!(group = %self.group, cut, ?operation, goal = ?holder.goal(), "changes a copy");
            }
            if let Err(error) = self.carry_out(operation).await {
                holder.on_failure(error);
            }
        }
    }

    async fn read_inventory(&self, goal: &Goal) -> Result<Inventory, MoveFailure> {
        let group = self.group;
        let is_about_history = goal.is_about_history();
        let drivers = Arc::clone(&self.copier.drivers);
        let read = move |copy: &GroupCopy| {
            let cut = copy.cut().map(describe_cut);
            let disk = Inventory { has_files: copy.has_copy(), cut, ..Inventory::default() };
            if !is_about_history {
                return Ok(Inventory { seals: drivers.list_seals(group), ..disk });
            }
            let history = HeldHistory {
                has_unsaved_deletion: copy.has_unsaved_deletion(),
                deletion: copy.find_unfinished_deletion(),
                points: copy.points()?,
                ages: copy.read_ages(),
            };
            Ok(Inventory { history, ..disk })
        };
        self.slot.run(read).await
    }

    /// Works with the copy on a thread, which keeps the turn even if this task ends.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&GroupCopy) -> Result<T, CopyError> + Send + 'static,
    ) -> Result<T, OperationError> {
        let copy = Arc::clone(&self.slot.copy);
        let turn = self.turn.clone();
        let run = move || {
            let _turn = turn;
            work(&copy).map_err(|error| {
                let lacks_room = copy.shares_full_disk(&error);
                OperationError { failure: judge_copy_error(error), lacks_room }
            })
        };
        on_thread(run).await?
    }

    async fn carry_out(&mut self, operation: Operation) -> Result<(), OperationError> {
        let drivers = Arc::clone(&self.copier.drivers);
        match operation {
            Operation::SaveCut(kind) => self.run(move |copy| copy.save_cut(kind)).await?,
            Operation::SaveBeforeDeletion => self.run(GroupCopy::save_before_deletion).await?,
            Operation::SaveData(group, names, kind, rollback) => {
                let roots = drivers.find_data(&names.into_iter().collect(), true).await?;
                let history = self.copier.slot(group).await?.copy;
                if !roots.is_empty() {
                    self.run(move |_| history.save_data(&roots, kind, PointMarks::new(), rollback)).await?;
                }
            }
            Operation::SetAside(id) => self.run(move |copy| copy.set_aside(&id).map(drop)).await?,
            Operation::Dismiss(ids) => self.run(move |copy| copy.dismiss_points(&ids)).await?,
            Operation::DeletePoints(ids, Cause::Asked) => self.run(move |copy| copy.remove_points(&ids)).await?,
            Operation::DeletePoints(ids, _) => self.run(move |copy| copy.remove_points_if_idle(&ids)).await?,
            Operation::SaveAges(ages) => self.run(move |copy| copy.save_ages(&ages)).await?,
            Operation::Rebuild(order, point) => self.rebuild(order, point).await?,
            Operation::Settle => {
                let number = self.run(GroupCopy::seal).await?.number;
                self.reached.settled = Some(SealedCut { number, receipt: self.slot.copy.receipt() });
            }
            Operation::InheritMarks => {
                for member in self.slot.copy.cut().into_iter().flat_map(|cut| cut.members) {
                    let Some(place) = drivers.find_place(&member.root.name).await? else { continue };
                    self.run(move |_| member.inherit_mark(&place)).await?;
                }
            }
            Operation::Seal(seal, source, names) => {
                let source = self.copier.slot(source).await?.copy;
                self.run(move |_| drivers.seal_data(seal, &source.find_members(&names)?)).await?;
            }
            Operation::Unseal(order) => drivers.unseal_data(self.group, order).await?,
            Operation::Install(name) => {
                let root = name.clone();
                let mounted = self.copier.ask(move |agent| agent.node.view().list_lone_paths(&root)).await?;
                let installed = drivers.install_data(&name, mounted.into_keys().collect(), &self.slot.copy).await?;
                self.reached.renamed.extend(installed);
            }
            Operation::ForgetCut => self.run(GroupCopy::end_cut).await?,
            Operation::Release(name) => drivers.release_data(self.group, name, &self.slot.copy).await?,
            Operation::Clear => self.run(GroupCopy::clear).await?,
            Operation::ClearIfFull => self.run(GroupCopy::clear_base_if_full).await?,
            Operation::RemoveFolder => self.run(GroupCopy::delete_if_empty).await?,
        }
        Ok(())
    }

    async fn rebuild(&mut self, order: MoveId, point: String) -> Result<(), OperationError> {
        let last = self.run(|copy| copy.cut().ok_or(CopyError::Incomplete)).await?;
        let protected = last.members.into_iter().map(|member| member.root).filter(|root| root.is_protected);
        let roots = protected.map(|root| {
            let staging = root.staging.with_added_extension(order.to_string());
            CopiedRoot { staging, is_protected: false, ..root }
        });
        let point = PointId { node: self.copier.me, group: self.group, id: point, target: None };
        let (cut, _turn) =
            self.copier.fetch_point(PointSource::History(point), GroupId(order.0), roots.collect()).await?;

        self.reached.is_rebuilt = true;
        let mut marked = cut.members.into_iter().filter(|member| member.root.is_marked);
        self.run(move |_| marked.try_for_each(|member| member.mark(last.number))).await
    }
}
