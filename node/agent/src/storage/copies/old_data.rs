//! Carries out the core's steps with the data whose home this node has ceased to be.

use dunlin_core::contract::{MoveFailure, OldDataOutcome, OldDataStep};
use dunlin_data::{Mirror, PointKind};
use dunlin_gossip::model::GroupId;

use super::Copier;

impl Copier {
    pub(super) async fn work_on_old_data(
        &self,
        group: GroupId,
        step: OldDataStep,
    ) -> Result<OldDataOutcome, MoveFailure> {
        let slot = self.slot(group).await?;
        match step {
            OldDataStep::Save(names, kind) => {
                let roots = self.drivers.find_data(&names.into_iter().collect(), true).await?;
                if roots.is_empty() {
                    return Ok(OldDataOutcome::Saved(None));
                }
                let point = slot.run(move |mirror| mirror.save_data(&roots, kind)).await?;
                Ok(OldDataOutcome::Saved(Some(point.id)))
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
