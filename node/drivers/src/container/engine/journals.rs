//! Hands the journal of a database that is mounted as a single file from one container of a replica to the next.
//!
//! SQLite writes `NAME-wal` or `NAME-journal` beside its file, and so into the container's own layer. Without it, the
//! database lacks committed rows or is corrupt. A journal corrupts any other state of the database, though. So one
//! copy counts at a time, in a container or an archive, and only an unchanged file gets it back.

mod archive;
mod records;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{ContainerSummary, MountPoint};
use dunlin_core::contract::{MoveFailure, NodeEvent, StartFailure, StartSpec};
use dunlin_core::data::deploy::SQLITE;
use dunlin_core::view::mounts::is_within;
use dunlin_gossip::model::{ContainerOption, FaultKind, MountSource, ReplicaKey, Slot};
use records::{Archive, MountedFile};
use tokio::time::timeout;

use super::{Engine, LABEL};
use crate::Drivers;
use crate::blocking::blocking;
use crate::container::calls::{CALL_TIMEOUT, call, status, text};
use crate::container::guard::kill_now;
use crate::container::report::{PATH_TIMEOUT, label, list_written_paths};
use crate::paths::read_head;

/// The place in SQLite's header that is 2 in WAL mode.
const WRITE_VERSION: usize = 18;

/// Names the containers that hand a journal on to each other. Each run of a scheduled job follows the one before.
fn name_owner(replica: &ReplicaKey) -> String {
    if matches!(replica.slot, Slot::Run(..)) { replica.service.to_string() } else { replica.to_string() }
}

impl Engine {
    /// Takes the journals out of a replica's containers that have exited.
    pub(super) async fn save_earlier_journals(
        &self,
        docker: &Docker,
        replica: &ReplicaKey,
    ) -> Result<(), StartFailure> {
        let owner = name_owner(replica);
        let files = self.list_mounted_files(&owner).await;
        let files =
            files.map_err(|error| StartFailure::Other(format!("cannot list the journals of files: {error}")))?;
        for file in &files {
            if let Err(error) = self.save_journal(docker, file).await {
                let MountedFile { target, container, .. } = file;
                return Err(StartFailure::Other(format!(
                    "cannot save the journal of {target}: {}; `docker rm {container:.12}` gives it up",
                    text(&error)
                )));
            }
        }
        Ok(())
    }

    /// Takes the journals out of a container before its removal, and kills it for that. False if it has to stay.
    pub(crate) async fn rescue_journals(&self, id: &str) -> bool {
        let Ok(docker) = self.client() else { return false };
        let rescued = async {
            for file in self.list_mounted_files(id).await? {
                if self.save_journal(&docker, &file).await? {
                    continue;
                }
                kill_now(id).await;
                self.signal(id, "SIGKILL").await;
                let _is_checked_next = timeout(CALL_TIMEOUT, self.wait_for_exit(id)).await;
                if !self.save_journal(&docker, &file).await? {
                    return Err(Error::RequestTimeoutError);
                }
            }
            Ok(())
        };
        let Err(error) = rescued.await else { return true };
        tracing::warn!(id, %error, "a container stays, because it may have the journal of a database");
        self.faults.raise(FaultKind::CONTAINER_STAYS, id, format!("cannot save the journal of a database: {error}"));
        false
    }

    /// Records how a container that has exited has left its files. Others may change them before the next start.
    pub(crate) async fn record_file_states(&self, id: &str) {
        let Ok(docker) = self.client() else { return };
        let recorded = async {
            for file in self.list_mounted_files(id).await? {
                let _alone = self.saving_journals.lock().await;
                let state = call(self.inspect(&docker, id)).await?.state.unwrap_or_default();
                if state.running != Some(true) && self.on_records(&file, MountedFile::is_recorded).await? {
                    let exit = state.finished_at.unwrap_or_default();
                    self.on_records(&file, |file, folder| file.record_exit(folder, exit)).await?;
                }
            }
            Ok::<(), Error>(())
        };
        if let Err(error) = call(recorded).await {
            tracing::warn!(id, %error, "cannot record the state of a container's mounted files");
        }
    }

    async fn list_mounted_files(&self, of: &str) -> io::Result<Vec<MountedFile>> {
        let folder = self.dirs.journals();
        let of = of.to_owned();
        blocking(move || MountedFile::list(&folder, &of)).await
    }

    /// Runs a blocking operation on a file's records.
    async fn on_records<T: Send + 'static>(
        &self,
        file: &MountedFile,
        work: impl FnOnce(&MountedFile, &Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let file = file.clone();
        let folder = self.dirs.journals();
        blocking(move || work(&file, &folder)).await
    }

    /// Moves a file's journal from its container to an archive. False if the container still runs.
    async fn save_journal(&self, docker: &Docker, file: &MountedFile) -> Result<bool, Error> {
        let _alone = self.saving_journals.lock().await;
        if !self.on_records(file, MountedFile::is_recorded).await? {
            return Ok(true);
        }

        match call(self.inspect(docker, &file.container)).await {
            // A user has removed the container, and with it the journal.
            Err(error) if status(&error) == Some(404) => {}
            Err(error) => return Err(error),
            Ok(container) if container.state.as_ref().is_some_and(|it| it.running == Some(true)) => return Ok(false),
            Ok(container) => {
                let docker = docker.clone();
                let mounts = container.mounts.unwrap_or_default();
                let exit = container.state.and_then(|state| state.finished_at).unwrap_or_default();
                let saved = self.on_records(file, move |file, folder| {
                    file.record_exit(folder, exit)?
                        .save_archive(folder, |to| archive::download(&docker, file, &mounts, to))
                });
                if let Some(displaced) = saved.await? {
                    self.report_set_aside(file, &displaced);
                }
                if let Some(missed) = self.on_records(file, MountedFile::find_missed_archive).await? {
                    self.report_set_aside(file, &missed);
                }
            }
        }
        self.on_records(file, MountedFile::forget).await?;
        Ok(true)
    }

    /// Records the files of a new container, and gives it their saved journals.
    pub(super) async fn provide_journals(
        &self,
        docker: &Docker,
        spec: &StartSpec,
        id: &str,
    ) -> Result<(), StartFailure> {
        let mounts = spec.workload.mounts();
        let writes_to_host =
            mounts.iter().any(|mount| !mount.read_only && matches!(mount.source, MountSource::Host(_)));
        if !writes_to_host || spec.workload.options().contains(&ContainerOption::ReadOnly) {
            return Ok(());
        }

        let provided = async {
            let mounts = call(self.inspect(docker, id)).await?.mounts.unwrap_or_default();
            for file in self.find_files(&spec.replica, id, &mounts).await? {
                self.provide_journal(docker, &file).await?;
            }
            Ok(())
        };
        provided.await.map_err(|error: Error| {
            StartFailure::Other(format!("cannot keep the journal of a mounted file: {}", text(&error)))
        })
    }

    /// Prepares the journals for a container's next start. False if it has one that no longer fits its database, because
    /// nothing can delete a file in a stopped container.
    pub(super) async fn renew_journals(
        &self,
        docker: &Docker,
        replica: &ReplicaKey,
        id: &str,
        mounts: &[MountPoint],
    ) -> Result<bool, Error> {
        let recorded = self.list_mounted_files(id).await?;
        for file in self.find_files(replica, id, mounts).await? {
            if let Some(before) = recorded.iter().find(|before| before.target == file.target) {
                if self.on_records(before, |before, _| Ok(before.is_unchanged())).await? {
                    continue;
                }
                self.save_journal(docker, before).await?;
            }
            let has_archive = self.find_archive(file.source.as_ref()).await?.is_some();
            if !has_archive && archive::has_journal(docker, &file).await? {
                return Ok(false);
            }
            self.provide_journal(docker, &file).await?;
        }
        Ok(true)
    }

    async fn provide_journal(&self, docker: &Docker, file: &MountedFile) -> Result<(), Error> {
        let found = self.on_records(file, MountedFile::check_archive).await?;
        match &found {
            Archive::Absent => {}
            Archive::SetAside(path) => self.report_set_aside(file, path),
            Archive::Matching(path) => {
                self.long_call(docker, |docker| archive::upload(docker, file, path)).await?;
                self.sync_layers().await?;
            }
        }

        self.on_records(file, MountedFile::record).await?;
        if let Archive::Matching(path) = found {
            tracing::info!(?path, file.source, "deletes a saved journal; the next container has it");
            self.on_records(file, MountedFile::remove_archive).await?;
        } else if let Some(path) = self.find_archive(file.source.as_ref()).await? {
            // The search follows the record, so that `save_journal` reports each archive that comes too late for it.
            self.report_set_aside(file, &path);
        }
        Ok(())
    }

    async fn list_mounts_of(&self, file: &Path) -> io::Result<Vec<MountedFile>> {
        let folder = self.dirs.journals();
        let file = file.to_owned();
        blocking(move || MountedFile::list_at(&folder, &file)).await
    }

    async fn find_archive(&self, file: &Path) -> io::Result<Option<PathBuf>> {
        let folder = self.dirs.journals();
        let file = file.to_owned();
        blocking(move || records::find_archive(&folder, &file)).await
    }

    /// Makes an upload survive a power cut, as far as the agent can open the engine's folder.
    async fn sync_layers(&self) -> Result<(), Error> {
        let Some(folder) = self.describe().await?.image_dir.clone() else { return Ok(()) };
        let synced = blocking(move || match File::open(folder) {
            Ok(folder) => Ok(nix::unistd::syncfs(folder)?),
            Err(_) => Ok(()),
        });
        Ok(synced.await?)
    }

    /// Records the files of a running container, unless the agent that created it has done so.
    pub(crate) async fn adopt_journals(&self, container: &ContainerSummary) {
        let replica = label(container, &format!("{LABEL}replica")).and_then(|it| ReplicaKey::parse_on(self.node, it));
        let (Some(replica), Some(id), Some(mounts)) = (replica, &container.id, &container.mounts) else { return };
        let recorded = async {
            for file in self.find_files(&replica, id, mounts).await? {
                if !self.on_records(&file, MountedFile::is_recorded).await? {
                    self.on_records(&file, MountedFile::record).await?;
                }
            }
            io::Result::Ok(())
        };
        if let Err(error) = timeout(PATH_TIMEOUT, recorded).await.unwrap_or_else(|late| Err(late.into())) {
            tracing::warn!(%replica, %error, "cannot record its mounted files; their journals end with its container");
        }
    }

    /// The mounted files that may be databases, and whose folder is the container's own.
    async fn find_files(&self, replica: &ReplicaKey, id: &str, mounts: &[MountPoint]) -> io::Result<Vec<MountedFile>> {
        let mut paths = list_written_paths(mounts);
        paths.retain(|(source, target)| {
            let mut others = mounts.iter().filter_map(|mount| mount.destination.as_ref());
            !self.dirs.is_of_one_run(source.as_ref())
                && !others.any(|other| other != target && is_within(target, other))
        });

        let owner = name_owner(replica);
        let id = id.to_owned();
        blocking(move || {
            Ok(paths
                .into_iter()
                .filter_map(|(source, target)| MountedFile::find(&owner, &id, source, target))
                .collect())
        })
        .await
    }

    fn report_set_aside(&self, file: &MountedFile, archive: &Path) {
        let archive = archive.display().to_string();
        self.warnings.send(NodeEvent::JournalSetAside { file: file.source.clone(), archive });
    }
}

fn blame_journal(root: &Path, error: &Error) -> MoveFailure {
    MoveFailure::Transient(format!("cannot read the journal of {root:?}: {}", text(error)))
}

impl Drivers {
    /// The archive with the writes that a root lacks, if it is such a database. Its containers must have stopped.
    ///
    /// # Errors
    /// The engine does not answer, or the archive cannot be made.
    pub async fn find_journal(&self, root: &Path) -> Result<Option<PathBuf>, MoveFailure> {
        let engine = &self.shared.engine;
        let (docker, _) = engine.connect_for_copy().await?;
        let found = async {
            for mounted in engine.list_mounts_of(root).await? {
                engine.save_journal(&docker, &mounted).await?;
            }
            Ok(engine.find_archive(root).await?)
        };
        found.await.map_err(|error| blame_journal(root, &error))
    }

    /// True if a root is a database whose committed rows can wait in a container or an archive, and so miss a copy.
    ///
    /// # Errors
    /// The root or the records of journals cannot be read.
    pub async fn keeps_rows_in_journal(&self, root: &Path) -> Result<bool, MoveFailure> {
        let engine = &self.shared.engine;
        let file = root.to_owned();
        let judged = async {
            let head = blocking(move || read_head(&file)).await?;
            let is_in_wal_mode = head.starts_with(SQLITE) && head.get(WRITE_VERSION) == Some(&2);
            Ok(is_in_wal_mode
                && (!engine.list_mounts_of(root).await?.is_empty() || engine.find_archive(root).await?.is_some()))
        };
        judged.await.map_err(|error| blame_journal(root, &error))
    }
}
