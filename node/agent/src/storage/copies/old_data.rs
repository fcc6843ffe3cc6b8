//! Carries out the core's steps with the data whose home this node has ceased to be.

use std::path::PathBuf;

use dunlin_core::contract::{Comparison, MoveFailure, OldDataOutcome, OldDataStep, Transfer};
use dunlin_data::{CopyError, LoggedCut, Manifest, Mirror, PointKind};
use dunlin_drivers::{judge_copy_error, on_thread};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{GroupId, VolumeName};

use super::Copier;
use super::mirrors::list_groups_in;

/// The folder in `DATA` with a manifest for each group that this node has sent.
const MANIFESTS: &str = "manifests";

impl Copier {
    fn locate_manifest(&self, group: GroupId) -> PathBuf {
        self.folder.with_file_name(MANIFESTS).join(group.to_string())
    }

    pub(super) fn plan_manifest(&self, transfer: &Transfer, receiver: NodeId) -> Manifest {
        Manifest { path: self.locate_manifest(transfer.group), receiver, roots: transfer.roots.clone() }
    }

    pub(super) async fn delete_unused_manifests(&self) {
        for group in list_groups_in(&self.folder.with_file_name(MANIFESTS)).await {
            if self.ask(move |agent| agent.node.view().knows_group(group)).await == Ok(false) {
                let _is_tried_again = tokio::fs::remove_file(self.locate_manifest(group)).await;
            }
        }
    }

    async fn compare(&self, group: GroupId, names: Vec<VolumeName>) -> Result<Option<Comparison>, MoveFailure> {
        let places = self.drivers.find_data(&names.iter().cloned().collect(), true).await?;
        let manifest = self.locate_manifest(group);
        let compare = move || {
            let Some(cut) = LoggedCut::read(&manifest) else { return Ok(None) };
            Ok(Some(Comparison { cut: cut.id, roots: cut.roots.clone(), changes: cut.compare(&names, &places)? }))
        };
        let comparison = on_thread(compare).await?.map_err(judge_copy_error)?;
        tracing::info!(%group, ?comparison, "has compared old data with its last cut");
        Ok(comparison)
    }

    pub(super) async fn work_on_old_data(
        &self,
        group: GroupId,
        step: OldDataStep,
    ) -> Result<OldDataOutcome, MoveFailure> {
        let slot = self.slot(group).await?;
        match step {
            OldDataStep::Compare(names) => self.compare(group, names).await.map(OldDataOutcome::Compared),
            OldDataStep::Discard(names) => {
                let _turn = slot.take_turn().await;
                tracing::info!(%group, ?names, "gives up old data that its new home has; there is no room for a point");
                self.drivers.write_notes(&names, &self.host, "another host").await?;
                self.drivers.release_data(group, &names.into_iter().collect(), &slot.mirror).await?;
                slot.run(Mirror::clear_base_if_full).await?;
                Ok(OldDataOutcome::Released)
            }
            OldDataStep::Save(names, kind) => {
                let roots = self.drivers.find_data(&names.into_iter().collect(), true).await?;
                if roots.is_empty() {
                    return Ok(OldDataOutcome::Saved(None));
                }
                let save = move |mirror: &Mirror| match mirror.save_data(&roots, kind) {
                    Err(error @ CopyError::NoRoom(_)) => Ok(OldDataOutcome::NoRoom(error.to_string())),
                    saved => Ok(OldDataOutcome::Saved(Some(saved?.id))),
                };
                slot.run(save).await
            }
            OldDataStep::Release(names) => {
                let _turn = slot.take_turn().await;
                // The first attempt may have failed.
                self.drivers.write_notes(&names, &self.host, "another host").await?;
                let names = names.into_iter().collect();
                // The data may have changed since its point was saved, and that point may be gone.
                let roots = self.drivers.find_data(&names, true).await?;
                if !roots.is_empty() {
                    slot.run(move |mirror| mirror.save_data(&roots, PointKind::SetAside)).await?;
                }
                self.drivers.release_data(group, &names, &slot.mirror).await?;
                Ok(OldDataOutcome::Released)
            }
            OldDataStep::Find(names) => {
                let found = self.drivers.find_data(&names.into_iter().collect(), false).await?;
                Ok(OldDataOutcome::Remaining(found.into_iter().map(|(name, _)| name).collect()))
            }
            OldDataStep::FindPoint(id) => {
                let exists = slot.run(Mirror::points).await?.iter().any(|point| point.id == id);
                Ok(OldDataOutcome::Saved(exists.then_some(id)))
            }
        }
    }
}
