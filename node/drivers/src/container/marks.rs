//! Remembers which volumes and folders carry the mark of a cut, in `DATA/marked`.
//!
//! If such data is there without its mark, other data has taken its place, as when its disk is not mounted. Then no
//! container starts with it and no standby gets it, even if the standby that could say so is down.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bollard::Docker;
use dunlin_atomic_file::{AtomicFile, Durability};
use dunlin_core::contract::MoveFailure;
use dunlin_data::old_copy::find_note;
use dunlin_data::{FolderHandle, find_mark, write_owed_mark};
use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::VolumeName;
use tokio::fs;

use super::engine::Engine;
use super::offers::{Offer, judge_copy_error, locate, on_thread};
use super::running_writers::{Writers, check_writers};
use crate::Drivers;
use crate::blocking::blocking;

/// The folder in `DATA/marked` with the marks that unchanged folders have been spared.
const OWED: &str = "owed";
/// The folder in `DATA/marked` with a [`FolderHandle`] of each marked host path.
const HANDLES: &str = "handles";

/// Writes the handle of a folder to a file, unless that has it already. Blocks.
fn save_handle(folder: &Path, file: &Path) -> std::io::Result<()> {
    let handle = serde_json::to_vec(&FolderHandle::of(folder)?)?;
    if std::fs::read(file).is_ok_and(|saved| saved == handle) {
        return Ok(());
    }
    std::fs::create_dir_all(file.with_file_name(""))?;
    AtomicFile::new(file).private().write(&handle, Durability::New)
}

impl Drivers {
    /// The data that this node has marked and still has, except for that in `known`, and for old copies with a note.
    pub async fn list_marked(&self, known: &BTreeSet<VolumeName>) -> Vec<VolumeName> {
        let mut found = Vec::new();
        let Ok(mut markers) = fs::read_dir(self.shared.engine.dirs.marked()).await else { return found };
        while let Ok(Some(marker)) = markers.next_entry().await {
            if let Ok(name) = fs::read_to_string(marker.path()).await.map(VolumeName)
                && !known.contains(&name)
                && let Ok(places) = self.find_data(&[name].into(), false).await
            {
                let has_note = |name: &VolumeName| name.is_folder() && find_note(Path::new(&name.0)).is_some();
                let marked =
                    places.into_iter().filter(move |(name, path)| find_mark(path).is_some() && !has_note(name));
                found.extend(
                    blocking(move || Ok(Vec::from_iter(marked.map(|(name, _)| name)))).await.unwrap_or_default(),
                );
            }
        }
        found
    }

    /// Records that the folders of an offer have got their marks.
    pub async fn record_marks(&self, offer: &Offer) {
        let engine = &self.shared.engine;
        for name in offer.marked_folders() {
            let written =
                fs::create_dir_all(engine.dirs.marked()).await.and(fs::write(engine.marker(name), &name.0).await);
            if let Err(error) = written {
                tracing::warn!(%name, %error, "cannot note that data has a mark");
            }

            let folder = PathBuf::from(&name.0);
            let file = engine.locate_handle(name);
            if name.is_folder()
                && let Err(error) = blocking(move || save_handle(&folder, &file)).await
            {
                tracing::debug!(%name, %error, "cannot save the handle that finds a renamed folder");
            }
        }
    }

    /// The new paths of those of these marked folders that somebody has renamed. It leaves out a folder to which a
    /// container writes under its new name, because that is data in use.
    ///
    /// # Errors
    /// The engine does not answer.
    pub async fn find_renamed_data(
        &self,
        names: &BTreeSet<VolumeName>,
    ) -> Result<Vec<(VolumeName, PathBuf)>, MoveFailure> {
        let engine = &self.shared.engine;
        let mut found = Vec::new();
        for name in names {
            let file = engine.locate_handle(name);
            let old_path = PathBuf::from(&name.0);
            let find = move || {
                let handle: FolderHandle = serde_json::from_slice(&std::fs::read(file).ok()?).ok()?;
                handle.find_new_path(&old_path)
            };
            let Some(path) = on_thread(find).await? else { continue };

            let (docker, _) = engine.connect_for_copy().await?;
            match check_writers(&docker, &[VolumeName(path.display().to_string())].into(), Writers::All).await {
                Ok(()) => found.push((name.clone(), path)),
                Err(MoveFailure::Permanent(why)) => tracing::info!(%name, why, "leaves a renamed folder to its writer"),
                Err(failure) => return Err(failure),
            }
        }
        Ok(found)
    }
}

impl Engine {
    fn marker(&self, name: &VolumeName) -> PathBuf {
        self.dirs.marked().join(format!("{:016x}", hash64(name.0.as_bytes())))
    }

    pub(super) fn locate_owed_mark(&self, name: &VolumeName) -> PathBuf {
        self.dirs.marked().join(OWED).join(self.marker(name).file_name().unwrap_or_default())
    }

    fn locate_handle(&self, name: &VolumeName) -> PathBuf {
        self.dirs.marked().join(HANDLES).join(self.marker(name).file_name().unwrap_or_default())
    }

    /// Gives data the mark of its last cut, if it has been spared that.
    pub(super) async fn write_owed_mark(&self, name: &VolumeName, place: Option<PathBuf>) -> Result<(), MoveFailure> {
        let file = self.locate_owed_mark(name);
        on_thread(move || write_owed_mark(&file, place.as_deref())).await?.map_err(judge_copy_error)
    }

    /// Accepts whatever data has this name from now on.
    pub(crate) async fn forget_mark(&self, name: &VolumeName) {
        let _had_none = fs::remove_file(self.marker(name)).await;
    }

    /// Forgets all about the marks of data that this node has given up.
    pub(crate) async fn forget_data(&self, name: &VolumeName) {
        self.forget_mark(name).await;
        let _had_none = fs::remove_file(self.locate_owed_mark(name)).await;
        let _had_none = fs::remove_file(self.locate_handle(name)).await;
    }

    /// Refuses data that has had a mark, or lies in such data, if that has none now.
    pub(super) async fn check_mark(&self, docker: &Docker, name: &VolumeName) -> Result<(), String> {
        for root in Path::new(&name.0).ancestors().map(|root| VolumeName(root.display().to_string())) {
            if fs::try_exists(self.marker(&root)).await.unwrap_or(false)
                && let Ok(Some((path, _))) = locate(docker, &root).await
                && blocking(move || Ok(dunlin_data::examine(&path, None).is_ok_and(|it| it.mark.is_none())))
                    .await
                    .unwrap_or(false)
            {
                return Err(format!(
                    "{} is not the data that was there; mount its disk, promote its standby, or accept it with \
                     `dunlin volume home {root} NODE --now`",
                    root.describe()
                ));
            }
        }
        Ok(())
    }
}
