//! Carries out the core's steps with the data whose home this node has ceased to be.

use std::collections::BTreeSet;
use std::path::PathBuf;

use dunlin_core::contract::{Comparison, CopyReport, Input, MoveFailure, OldDataOutcome, OldDataStep, Transfer};
use dunlin_core::data::copies::Goal;
use dunlin_data::{CopyError, GroupCopy, LoggedCut, Manifest, PointKind, find_mark};
use dunlin_drivers::{OldCopyStage, judge_copy_error, on_thread};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ChangedFiles, GroupId, MovedData, Overrun, PointMarks, Receipt, VolumeName};

use super::Copier;
use super::slots::list_groups_in;
use crate::run::Agent;

/// The folder in `DATA` with a manifest for each group that this node has sent.
const MANIFESTS: &str = "manifests";

impl Copier {
    pub(super) fn locate_manifest(&self, group: GroupId) -> PathBuf {
        self.folder.with_file_name(MANIFESTS).join(group.to_string())
    }

    pub(super) fn locate_resume_log(&self, group: GroupId) -> PathBuf {
        self.locate_manifest(group).with_extension("resume")
    }

    pub(super) fn plan_manifest(&self, transfer: &Transfer, receiver: NodeId) -> Manifest {
        Manifest { path: self.locate_manifest(transfer.group), receiver, roots: transfer.roots.clone() }
    }

    pub(super) async fn delete_unused_manifests(&self) {
        for group in list_groups_in(&self.folder.with_file_name(MANIFESTS)).await {
            if self.ask(move |agent| agent.node.view().knows_group(group)).await == Ok(false) {
                let _had_none = tokio::fs::remove_file(self.locate_resume_log(group)).await;
                self.end_verification(group).await;
                let manifest = self.locate_manifest(group);
                let _is_tried_again = on_thread(move || Manifest::delete(&manifest)).await;
            }
        }
    }

    /// Tells the core of data that may have returned with a snapshot of the disk.
    pub(super) async fn report_marked(&self) {
        let list_own = |agent: &mut Agent| {
            let own = agent.node.view().volumes().iter().filter(|(_, home)| home.node == agent.me);
            own.map(|(name, _)| name.clone()).collect()
        };
        let Ok(own) = self.ask(list_own).await else { return };
        let marked = self.drivers.list_marked(&own).await;
        if !marked.is_empty() {
            self.report(Input::Copy(Box::new(CopyReport::Marked(marked)))).await;
        }
    }

    /// The places of old data, to which no container may write. A folder whose path has no data may have been renamed.
    async fn find_old_data(&self, mut names: BTreeSet<VolumeName>) -> Result<Vec<(VolumeName, PathBuf)>, MoveFailure> {
        let mut places = self.drivers.find_data(&names, true).await?;
        names.retain(|name| places.iter().all(|(found, _)| found != name));
        places.extend(self.drivers.find_renamed_data(&names).await?);
        places.sort();
        Ok(places)
    }

    /// Saves the renamed folders among these as a set-aside point, if this node is their home. A home that promotes its
    /// own copy gets no record of old data, which would lead to that point.
    pub(super) async fn save_renamed(
        &self,
        group: GroupId,
        mut names: BTreeSet<VolumeName>,
    ) -> Result<(), MoveFailure> {
        let keep_own = move |agent: &mut Agent| {
            names.retain(|name| agent.node.view().volumes().get(name).is_some_and(|home| home.node == agent.me));
            names
        };
        let own = self.ask(keep_own).await?;
        let places = self.drivers.find_renamed_data(&own).await?;
        if places.is_empty() {
            return Ok(());
        }
        let save = move |copy: &GroupCopy| copy.save_data(&places, PointKind::SetAside, PointMarks::new(), None);
        self.slot(group).await?.run(save).await.map(drop)
    }

    async fn compare(
        &self,
        group: GroupId,
        names: Vec<VolumeName>,
        receipt: Option<Receipt>,
    ) -> Result<Option<Comparison>, MoveFailure> {
        let places = self.find_old_data(names.iter().cloned().collect()).await?;
        let manifest = self.locate_manifest(group);
        let mut journals = Vec::new();
        for (_, place) in &places {
            journals.extend(self.drivers.find_journal(place).await?);
        }

        let compare = move || {
            let Some(cut) = LoggedCut::read(&manifest) else { return Ok(None) };
            // The rows in the journal of a single file can be of any age.
            let overrun = if journals.is_empty() { cut.measure_overrun(&places, receipt)? } else { Overrun::Unknown };
            let mut changes = ChangedFiles::default();
            for archive in journals {
                changes.add(&archive.to_string_lossy());
            }
            Ok(Some(Comparison {
                cut: cut.id,
                roots: cut.roots.clone(),
                changes: cut.compare(&names, &places, changes)?,
                overrun,
            }))
        };
        let comparison = on_thread(compare).await?.map_err(judge_copy_error)?;
        tracing::info!(%group, ?comparison, "has compared old data with its last cut");
        Ok(comparison)
    }

    async fn release(
        &self,
        group: GroupId,
        roots: Vec<VolumeName>,
        needs_point: bool,
    ) -> Result<OldDataOutcome, MoveFailure> {
        // Single files have waited for their point, and the first attempt with a folder may have failed.
        self.retire_folders(roots.clone(), "another host", None, OldCopyStage::IsSaved).await?;
        self.pursue(group, Goal::Release { roots, needs_point }).await.map(|_| OldDataOutcome::Released)
    }

    async fn save_old_data(
        &self,
        group: GroupId,
        roots: MovedData,
        kind: PointKind,
        last_cut: u64,
    ) -> Result<OldDataOutcome, MoveFailure> {
        let places = self.find_old_data(roots.keys().cloned().collect()).await?;
        if places.is_empty() {
            return Ok(OldDataOutcome::Saved(None));
        }
        // A set-aside point stays in any case.
        let differing = match kind {
            PointKind::SetAside => ChangedFiles::default(),
            PointKind::Hourly | PointKind::Last => self.verify_move(group, &places).await?,
        };
        let is_damaged = differing.count > 0;

        let save = move |copy: &GroupCopy| {
            let marks = places.iter().filter_map(|(name, path)| {
                Some((name.clone(), (*roots.get(name)?, find_mark(path)?.limit_to(last_cut))))
            });
            let point = match copy.save_data(&places, kind, marks.collect(), None) {
                // That outcome lets an ancestor go without a point.
                Err(error @ CopyError::NoRoom(_)) if !is_damaged => {
                    return Ok(OldDataOutcome::NoRoom(error.to_string()));
                }
                // The data counted as an ancestor when it was first saved.
                Ok(earlier) if kind == PointKind::SetAside && earlier.kind != kind => copy.set_aside(&earlier.id)?,
                saved => saved?,
            };
            if is_damaged {
                copy.set_original_aside(&places, &point, differing)?;
            }
            Ok(OldDataOutcome::Saved(Some(point.id)))
        };
        let outcome = self.slot(group).await?.run(save).await?;
        self.end_verification(group).await;
        if is_damaged {
            let _upkeep_repeats_it = self.report_set_aside(group).await;
        }
        Ok(outcome)
    }

    pub(super) async fn work_on_old_data(
        &self,
        group: GroupId,
        step: OldDataStep,
    ) -> Result<OldDataOutcome, MoveFailure> {
        let slot = self.slot(group).await?;
        match step {
            OldDataStep::Compare(names, receipt) => {
                self.compare(group, names, receipt).await.map(OldDataOutcome::Compared)
            }
            OldDataStep::Discard(names) => self.release(group, names, false).await,
            OldDataStep::Release(names) => self.release(group, names, true).await,
            OldDataStep::Save { roots, kind, last_cut } => self.save_old_data(group, roots, kind, last_cut).await,
            OldDataStep::Find(names) => {
                let found = self.drivers.find_data(&names.into_iter().collect(), false).await?;
                Ok(OldDataOutcome::Remaining(found.into_iter().map(|(name, _)| name).collect()))
            }
            OldDataStep::FindPoint(id) => {
                let exists = slot.run(GroupCopy::points).await?.iter().any(|point| point.id == id);
                Ok(OldDataOutcome::Saved(exists.then_some(id)))
            }
        }
    }
}
