//! Takes the journal of a mounted file out of a container that has it in its own files.
//!
//! That container has started under Compose or version 0.5.0, or before its file was a database. The journal waits in an archive
//! until the next start puts it into [its volume](crate::container::databases), if the file is unchanged.

mod archive;
pub(crate) mod records;

use std::io;
use std::path::{Path, PathBuf};

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{ContainerSummary, MountPoint};
use dunlin_core::contract::{MoveFailure, NodeEvent, StartFailure, StartSpec};
use dunlin_core::data::deploy::SQLITE;
use dunlin_core::view::mounts::{is_within, normalize};
use dunlin_gossip::model::{FaultKind, ReplicaKey, Slot};
use jiff::Timestamp;
use records::MountedFile;
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use super::{Engine, LABEL};
use crate::Drivers;
use crate::blocking::blocking;
use crate::container::calls::{CALL_TIMEOUT, call, status, text};
use crate::container::databases::{JournalFolder, is_database};
use crate::container::guard::kill_now;
use crate::container::report::{OURS, PATH_TIMEOUT, label, list_written_paths};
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
            self.record_databases(&docker, id).await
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
        self.save_journal_alone(docker, file, &self.saving_journals.lock().await).await
    }

    async fn save_journal_alone(
        &self,
        docker: &Docker,
        file: &MountedFile,
        _alone: &MutexGuard<'_, ()>,
    ) -> Result<bool, Error> {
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
                    self.report_journal(&file.source, &displaced);
                }
            }
        }
        self.on_records(file, MountedFile::forget).await?;
        Ok(true)
    }

    /// Archives the journals that the stopped containers of any service have for a file.
    pub(crate) async fn save_journals_of(
        &self,
        docker: &Docker,
        file: &str,
        alone: &MutexGuard<'_, ()>,
    ) -> Result<(), Error> {
        for mounted in self.list_mounts_of(file.as_ref()).await? {
            self.save_journal_alone(docker, &mounted, alone).await?;
        }
        Ok(())
    }

    /// Archives the journal that the last container of Compose has left for a file, if nothing has changed that since.
    pub(crate) async fn save_foreign_journal(
        &self,
        docker: &Docker,
        replica: &ReplicaKey,
        source: &str,
        containers: &[ContainerSummary],
        alone: &MutexGuard<'_, ()>,
    ) -> Result<(), Error> {
        let mut exited = Vec::new();
        for container in containers.iter().filter(|container| label(container, OURS).is_none()) {
            let (Some(id), Some(mounts)) = (&container.id, &container.mounts) else { continue };
            if !list_written_paths(mounts).iter().any(|(path, _)| path == source) {
                continue;
            }
            let state = call(self.inspect(docker, id)).await?.state.unwrap_or_default();
            let finished_at = state.finished_at.and_then(|time| time.parse::<Timestamp>().ok());
            let file = self.find_files(replica, id, mounts).await?.into_iter().find(|file| file.source == source);
            exited.extend(finished_at.filter(|_| state.running != Some(true)).zip(file));
        }

        let Some((finished_at, file)) = exited.into_iter().max_by_key(|(time, _)| *time) else { return Ok(()) };
        // The time of the last change would not do, because the first cut marks the file.
        let metadata = tokio::fs::metadata(source).await?;
        let mut times = [metadata.modified(), metadata.created()].into_iter().flatten();
        if times.all(|time| Timestamp::try_from(time).is_ok_and(|time| time <= finished_at)) {
            self.on_records(&file, MountedFile::record).await?;
            self.save_journal_alone(docker, &file, alone).await?;
        }
        Ok(())
    }

    /// Creates the links to the databases of a new container, and records its other files that may become databases.
    pub(super) async fn complete_databases(
        &self,
        docker: &Docker,
        spec: &StartSpec,
        id: &str,
    ) -> Result<(), StartFailure> {
        let completed = async {
            let mounts = call(self.inspect(docker, id)).await?.mounts.unwrap_or_default();
            self.link_databases(docker, id, &mounts).await?;
            Ok(self.record_files(&spec.replica, id, &mounts).await?)
        };
        completed.await.map_err(|error: Error| {
            StartFailure::Other(format!("cannot keep the journal of a mounted file: {}", text(&error)))
        })
    }

    /// Records the files beside which a container that is about to start could write a journal into its own files.
    pub(super) async fn record_files(&self, replica: &ReplicaKey, id: &str, mounts: &[MountPoint]) -> io::Result<()> {
        for file in self.find_files(replica, id, mounts).await? {
            self.on_records(&file, MountedFile::record).await?;
        }
        Ok(())
    }

    /// Puts the archived journal of a database into its volume. One that no longer fits the file is set aside.
    pub(crate) async fn import_archive(
        &self,
        replica: &ReplicaKey,
        target: &str,
        folder: JournalFolder,
    ) -> io::Result<()> {
        let records = self.dirs.journals();
        let source = folder.file.display().to_string();
        let mount = (name_owner(replica), source.clone(), target.to_owned());
        let import = move || {
            let mut set_aside = Vec::new();
            if let Some(archive) = records::find_archive(&records, &folder.file)? {
                set_aside.extend(folder.set_aside()?);
                folder.unpack(&archive)?;
                tracing::info!(?archive, file = ?folder.file, "deletes an archived journal, which is in its volume now");
                records::remove_archive(&archive)?;
            }
            if let Some(file) = MountedFile::find(&mount.0, "", mount.1, mount.2) {
                set_aside.extend(file.retire_archive(&records)?);
            }
            Ok(set_aside)
        };
        for archive in blocking(import).await? {
            self.report_journal(&source, &archive);
        }
        Ok(())
    }

    pub(crate) fn report_journal(&self, file: &str, archive: &Path) {
        let archive = archive.display().to_string();
        self.warnings.send(NodeEvent::JournalSetAside { file: file.to_owned(), archive });
    }

    async fn list_mounts_of(&self, file: &Path) -> io::Result<Vec<MountedFile>> {
        let folder = self.dirs.journals();
        let file = file.to_owned();
        blocking(move || MountedFile::list_at(&folder, &file)).await
    }

    pub(crate) async fn find_archive(&self, file: &Path) -> io::Result<Option<PathBuf>> {
        let folder = self.dirs.journals();
        let file = file.to_owned();
        blocking(move || records::find_archive(&folder, &file)).await
    }

    /// Records the files of a running container, unless the agent that created it has done so.
    pub(crate) async fn adopt_journals(&self, container: &ContainerSummary) {
        let replica = label(container, &format!("{LABEL}replica")).and_then(|it| ReplicaKey::parse_on(self.node, it));
        let (Some(replica), Some(id), Some(mounts)) = (replica, &container.id, &container.mounts) else { return };
        let recorded = async {
            // Version 0.5.0 has recorded such files too. They would count as stranded, and cause a restart.
            for file in self.extract_unwritable(id, &mut self.list_mounted_files(id).await?).await {
                self.on_records(&file, MountedFile::forget).await?;
            }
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
        let container = id.to_owned();
        let find = move || {
            let found = paths.into_iter().map(|(source, target)| MountedFile::find(&owner, &container, source, target));
            Ok(found.flatten().collect())
        };
        let mut files: Vec<MountedFile> = blocking(find).await?;
        self.extract_unwritable(id, &mut files).await;
        Ok(files)
    }

    /// Takes out the files beside which a container keeps no journal, because it is read-only or has a tmpfs there. If
    /// the engine does not answer, all files stay.
    async fn extract_unwritable(&self, id: &str, files: &mut Vec<MountedFile>) -> Vec<MountedFile> {
        let (false, Ok(docker)) = (files.is_empty(), self.client()) else { return Vec::new() };
        let host = call(self.inspect(&docker, id)).await.ok().and_then(|found| found.host_config).unwrap_or_default();
        let in_memory: Vec<String> = host.tmpfs.unwrap_or_default().keys().map(|folder| normalize(folder)).collect();
        let is_read_only = host.readonly_rootfs == Some(true);
        let is_unwritable =
            |file: &mut MountedFile| is_read_only || in_memory.iter().any(|folder| is_within(&file.target, folder));
        files.extract_if(.., is_unwritable).collect()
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

    /// True if a path is an SQLite database whose journal lies in a container or an archive.
    pub async fn has_stranded_journal(&self, path: &Path) -> bool {
        let engine = &self.shared.engine;
        let file = path.to_owned();
        blocking(move || Ok(is_database(&file))).await.unwrap_or(false)
            && (engine.list_mounts_of(path).await.is_ok_and(|mounts| !mounts.is_empty())
                || engine.find_archive(path).await.is_ok_and(|archive| archive.is_some()))
    }

    /// True if a root is a database whose committed rows can wait in a container or an archive, and so miss a copy.
    ///
    /// # Errors
    /// The root cannot be read.
    pub async fn keeps_rows_in_journal(&self, root: &Path) -> Result<bool, MoveFailure> {
        let file = root.to_owned();
        let head = blocking(move || read_head(&file)).await.map_err(|error| blame_journal(root, &error.into()))?;
        // An encrypted database hides its mode.
        let may_have_wal = !head.starts_with(SQLITE) || head.get(WRITE_VERSION) == Some(&2);
        Ok(may_have_wal && self.has_stranded_journal(root).await)
    }
}
