//! Makes old copies of the folders whose data has left this node, and reports the writes that these still take.
//!
//! An old copy takes writes if it has to stay in its place, or through a file or folder that a program had open.

use std::path::Path;
use std::time::{Duration, Instant};

use dunlin_core::contract::MoveFailure;
use dunlin_core::view::View;
use dunlin_data::{LoggedCut, lower_priority, old_copy};
use dunlin_drivers::{MovedFolder, OldCopyStage, on_thread};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{CutId, FaultKind, GroupId, VolumeName};

use super::Copier;
use crate::run::Agent;

/// The shortest pause between two looks at the old copies. A guess.
const WATCH_PAUSE: Duration = Duration::from_secs(15);
/// The pause is at least this many times as long as the last look, so that large trees cost little.
const PAUSE_FACTOR: u32 = 100;

/// True if a node is the home of no folder at, in or around a path.
fn is_elsewhere(view: &View, me: NodeId, name: &VolumeName) -> bool {
    let mut own = view.volumes().iter().filter(|(_, home)| home.node == me).map(|(own, _)| Path::new(&own.0));
    !own.any(|own| own.starts_with(&name.0) || Path::new(&name.0).starts_with(own))
}

impl Copier {
    /// Makes old copies of the user's folders among these. `to` names their new home.
    pub(super) async fn retire_folders(
        &self,
        names: Vec<VolumeName>,
        to: &str,
        last_cut: Option<(GroupId, CutId)>,
        stage: OldCopyStage,
    ) -> Result<(), MoveFailure> {
        let mut logged = None;
        if let Some((group, cut)) = last_cut {
            let manifest = self.locate_manifest(group);
            logged = on_thread(move || LoggedCut::read(&manifest)).await?.filter(|logged| logged.id == cut);
        }

        let mut result = Ok(());
        for name in names.into_iter().filter(VolumeName::is_folder) {
            let last_cut_at = logged.as_ref().filter(|cut| cut.roots.contains_key(&name)).map(|cut| cut.logged_at);
            let moved = MovedFolder { name: name.clone(), last_cut_at, stage };
            let is_old = self.is_unused(name);
            result = result.and(self.drivers.retire_folder(moved, &self.host, to, is_old).await);
        }
        result
    }

    /// True if no folder of this node overlaps a path, whatever links lead to either.
    async fn is_unused(&self, name: VolumeName) -> Result<bool, MoveFailure> {
        let list_own = |agent: &mut Agent| -> Vec<VolumeName> {
            let own = agent.node.view().volumes().iter().filter(|(_, home)| home.node == agent.me);
            own.map(|(name, _)| name).filter(|name| name.is_folder()).cloned().collect()
        };
        let own = self.ask(list_own).await?;
        let compare = move || {
            let place = old_copy::resolve(Path::new(&name.0));
            let mut places = own.iter().map(|own| old_copy::resolve(Path::new(&own.0)));
            !places.any(|own| own.starts_with(&place) || place.starts_with(&own))
        };
        on_thread(compare).await
    }

    /// Makes each old copy with new writes a problem, for as long as the agent runs.
    pub(super) async fn watch_old_copies(self) {
        let mut pause = WATCH_PAUSE;
        loop {
            tokio::time::sleep(pause).await;
            let began = Instant::now();
            if let Ok(found) = self.find_written_copies().await {
                self.drivers.faults().replace(FaultKind::OLD_COPY_WRITTEN, &found);
            }
            pause = WATCH_PAUSE.max(PAUSE_FACTOR * began.elapsed());
        }
    }

    /// The note of each old copy with new writes, and the names of these.
    async fn find_written_copies(&self) -> Result<Vec<(String, String)>, MoveFailure> {
        let list_folders = |agent: &mut Agent| -> Vec<VolumeName> {
            let foreign = agent.node.view().volumes().iter().filter(|(_, home)| home.node != agent.me);
            foreign.map(|(name, _)| name).filter(|name| name.is_folder()).cloned().collect()
        };
        let folders = self.ask(list_folders).await?;
        if folders.is_empty() {
            return Ok(Vec::new());
        }

        let look = move || {
            lower_priority();
            let mut written = Vec::new();
            for name in folders {
                let place = old_copy::resolve(Path::new(&name.0));
                if let Some((note, files)) = old_copy::find_writes(&place) {
                    written.push((name, (note.display().to_string(), files.to_string())));
                }
            }
            written
        };
        let mut written = on_thread(look).await?;

        // A service of this node may use a folder inside an old copy, or the data may have returned meanwhile.
        let select = move |agent: &mut Agent| {
            written.retain(|(name, _)| is_elsewhere(agent.node.view(), agent.me, name));
            written.into_iter().map(|(_, fault)| fault).collect()
        };
        self.ask(select).await
    }
}
