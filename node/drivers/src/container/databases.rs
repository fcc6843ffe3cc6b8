//! Gives an SQLite database that is mounted as a single file a volume for its journal.
//!
//! SQLite writes `NAME-wal` or `NAME-journal` beside its file, after it has resolved all links. So the file is mounted
//! inside that volume, and a link leads to it from the mount's target. The volume is implicit data, so it is copied,
//! moved and restored together with the file.

mod folder;
mod links;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{
    ContainerCreateBody, ContainerSummary, ContainerSummaryStateEnum, HostConfig, Mount, MountType, VolumeCreateRequest,
};
use bollard::query_parameters::RemoveVolumeOptions;
use dunlin_core::contract::{PathRole, StartFailure, StartSpec, WrittenPath};
use dunlin_core::data::deploy::SQLITE;
use dunlin_core::view::journals::{find_partner, tag_journal};
use dunlin_core::view::mounts::{is_within, normalize};
use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{AllocId, DataOwner, MountSource, Volume, VolumeName};
pub(crate) use folder::JournalFolder;
pub(crate) use links::{find_link, name_folder};

use super::calls::{call, describe_error};
use super::engine::Engine;
use super::engine::journals::records::set_archive_aside;
use super::implicit::find_content;
use crate::blocking::blocking;
use crate::paths::read_head;

/// The extensions or names of an empty file that is taken for a future database.
const EXTENSIONS: [&str; 7] = ["database", "db", "db3", "s3db", "sl3", "sqlite", "sqlite3"];
/// The smallest page of SQLite.
const MIN_PAGE: u64 = 512;
/// A smallest page of random bytes has 221 different values on average, and all but never fewer than this.
const MIN_RANDOM_VALUES: usize = 192;
/// The most characters of a file's name that appear in the name of its journal's volume.
const MAX_STEM: usize = 24;

/// True for an SQLite database, and for a file that looks like an encrypted one. Blocks.
pub(crate) fn is_database(file: &Path) -> bool {
    let (Ok(metadata), Ok(head)) = (file.metadata(), read_head(file)) else { return false };
    // An encrypted database has no header. It consists of whole pages of random bytes, of which one in 256 is zero.
    // Other databases and disk images begin with far more zeros, and text uses fewer values.
    let has_most_values = head.iter().collect::<BTreeSet<_>>().len() >= MIN_RANDOM_VALUES;
    let is_random = has_most_values && head.iter().filter(|byte| **byte == 0).count() < head.len() / 16;
    head.starts_with(SQLITE) || (metadata.len().is_multiple_of(MIN_PAGE) && is_random)
}

/// True for a database, and for an empty file whose target has the name of one. Blocks.
fn may_be_database(file: &Path, target: &Path) -> bool {
    if file.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() == 0) {
        let extension = target.extension().or_else(|| target.file_name()).unwrap_or_default();
        return EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known));
    }
    is_database(file)
}

fn failed(target: &str, why: impl std::fmt::Display) -> StartFailure {
    StartFailure::Other(format!("cannot keep the journal of {target}: {why}"))
}

/// True if a container that has not ended mounts a volume.
fn is_in_use(containers: &[ContainerSummary], volume: &str) -> bool {
    use ContainerSummaryStateEnum::{CREATED, DEAD, EXITED};
    let live = containers.iter().filter(|it| !matches!(it.state, Some(CREATED | DEAD | EXITED)));
    live.flat_map(|it| it.mounts.iter().flatten()).any(|mount| mount.name.as_deref() == Some(volume))
}

impl Engine {
    /// Moves each database in a container's request into the volume for its journal. `covered` has the targets of the
    /// unnamed and borrowed volumes. [`Self::link_databases`] has to follow once the container exists.
    pub(crate) async fn mount_databases(
        &self,
        docker: &Docker,
        spec: &StartSpec,
        body: &mut ContainerCreateBody,
        covered: &BTreeSet<String>,
    ) -> Result<(), StartFailure> {
        let host = body.host_config.get_or_insert_default();
        // Such a container can create no journal beside a lone mount, as under Compose.
        if host.readonly_rootfs == Some(true) {
            return self
                .mount_borrowed(docker, host)
                .await
                .map_err(|error| StartFailure::Other(describe_error(&error)));
        }

        for mount in spec.workload.mounts() {
            let target = normalize(&mount.target);
            let (MountSource::Host(file), Some(path)) = (&mount.source, spec.implicit.written_paths.get(&target))
            else {
                continue;
            };
            let mut folders = covered.iter().chain(host.tmpfs.iter().flat_map(|tmpfs| tmpfs.keys()));
            if folders.any(|folder| *folder != target && is_within(&target, &normalize(folder))) {
                continue;
            }

            if let Some(volume) = self.provide_journal(docker, spec, &file.path, path, &target).await? {
                move_into_volume(host, &mount.target, path.name(), volume);
            }
        }
        Ok(())
    }

    /// Returns the volume for the journal of a file, ready for a start. None if the file needs or can have none.
    async fn provide_journal(
        &self,
        docker: &Docker,
        spec: &StartSpec,
        file: &str,
        path: &WrittenPath,
        target: &str,
    ) -> Result<Option<VolumeName>, StartFailure> {
        let of_file = DataOwner::File { stack: spec.replica.service.stack.clone(), source: path.source.clone() };
        let Some(owner) = find_partner(&of_file) else { return Ok(None) };
        let recorded = spec.implicit.recorded.get(&owner);
        let paths = (PathBuf::from(file), PathBuf::from(target));
        if recorded.is_none() && !blocking(move || Ok(may_be_database(&paths.0, &paths.1))).await.unwrap_or(false) {
            return Ok(None);
        }

        // Services that start together have to get the same volume.
        let alone = self.saving_journals.lock().await;
        let volume = match recorded {
            Some(volume) => {
                if let Some(why) = self.check_volume(docker, volume.clone(), &Volume::default(), spec).await {
                    return Err(StartFailure::Other(why));
                }
                volume.clone()
            }
            None => {
                let watched = self.implicit.find_journal(owner.clone(), file).await;
                // The file may have had no home at its last start.
                let of_host = name_volume(spec, file, path, None);
                let is_of_host = path.role == PathRole::OfHost || call(docker.inspect_volume(&of_host.0)).await.is_ok();
                let new = if is_of_host { of_host } else { name_volume(spec, file, path, Some(spec.alloc)) };
                watched.map_err(|error| failed(target, error))?.unwrap_or(new)
            }
        };

        let provided = async {
            let labels = Some(self.own_labels());
            let request = VolumeCreateRequest { name: Some(volume.0.clone()), labels, ..Default::default() };
            call(docker.create_volume(request)).await?;
            let Some(place) = find_content(docker, &volume).await? else {
                // An agent that is not root cannot open the volume to the container's user.
                if recorded.is_none() {
                    call(docker.remove_volume(&volume.0, None::<RemoveVolumeOptions>)).await?;
                }
                return Ok(recorded.cloned());
            };

            let containers = call(self.list_labelled(docker, Vec::new())).await?;
            self.save_journals_of(docker, file, &alone).await?;
            if is_in_use(&containers, &volume.0) {
                // Another service has continued without this journal, so no later start may apply it.
                if let Some(archive) = self.find_archive(file.as_ref()).await? {
                    self.report_journal(file, &blocking(move || set_archive_aside(&archive)).await?);
                }
            } else {
                let folder = JournalFolder::new(&self.dirs.journals(), &volume.0, place.clone(), path.name(), file);
                let checked = folder.clone();
                if blocking(move || checked.is_new()).await? {
                    self.save_foreign_journal(docker, &spec.replica, file, &containers, &alone).await?;
                }
                let prepared = folder.clone();
                let installed = self.find_last_installation(&volume).await;
                let arrived = self.find_arrived_version(file).await?;
                if let Some(archive) = blocking(move || prepared.prepare(installed, arrived)).await? {
                    self.report_journal(file, &archive);
                }
                self.import_archive(&spec.replica, target, folder).await?;
            }

            if recorded.is_none() && path.role != PathRole::OfHost {
                let is_data = path.role == PathRole::Data;
                self.implicit.watch_journal(volume.clone(), owner, spec.alloc, place, is_data).await?;
            }
            Ok(Some(volume))
        };
        provided.await.map_err(|error: Error| failed(target, describe_error(&error)))
    }

    /// Records how a container that has exited has left its databases, unless another one still uses them.
    pub(crate) async fn record_databases(&self, docker: &Docker, id: &str) -> Result<(), Error> {
        let records = self.dirs.journals();
        let mut folders = blocking(move || JournalFolder::list(&records)).await?;
        if folders.is_empty() {
            return Ok(());
        }

        let _alone = self.saving_journals.lock().await;
        let containers = call(self.list_labelled(docker, Vec::new())).await?;
        // The engine reports an exit before it updates its list.
        let (own, others): (Vec<_>, Vec<_>) = containers.into_iter().partition(|it| it.id.as_deref() == Some(id));
        let mounts = own.iter().flat_map(|container| container.mounts.iter().flatten());
        let volumes: BTreeSet<&String> = mounts.filter_map(|mount| mount.name.as_ref()).collect();
        folders.retain(|folder| volumes.contains(&folder.volume) && !is_in_use(&others, &folder.volume));
        if !folders.is_empty() && call(self.inspect(docker, id)).await?.state.and_then(|it| it.running) != Some(true) {
            blocking(move || folders.iter().try_for_each(JournalFolder::record_exit)).await?;
        }
        Ok(())
    }
}

/// Names a new volume, as in `shop_app.db_journal_5d1c07be44a2_3fa9c1e2`. No record leads to the journal of a host's
/// own file, so that is named without an allocation.
fn name_volume(spec: &StartSpec, file: &str, path: &WrittenPath, alloc: Option<AllocId>) -> VolumeName {
    let name = path.name().chars();
    let stem: String = name.filter(|it| it.is_ascii_alphanumeric() || *it == '.').take(MAX_STEM).collect();
    let alloc = alloc.map(|alloc| alloc.to_string()).unwrap_or_default();
    let hash = hash64(format!("{}{alloc}", spec.node).as_bytes()) >> 32;
    VolumeName(format!("{}_{stem}{}{hash:08x}", spec.replica.service.stack, tag_journal(file)))
}

/// Mounts a volume in a request, and the file that the request has at `target` inside that.
fn move_into_volume(host: &mut HostConfig, target: &str, name: &str, volume: VolumeName) {
    let folder = name_folder(&normalize(target));
    let inner = format!("{folder}/{name}");
    for bind in host.binds.iter_mut().flatten() {
        if let Some((paths, options)) = bind.rsplit_once(':')
            && let Some((source, _)) = paths.split_once(':').filter(|(_, found)| *found == target)
        {
            *bind = format!("{source}:{inner}:{options}");
        }
    }

    let mounts = host.mounts.get_or_insert_default();
    for mount in mounts.iter_mut().filter(|mount| mount.target.as_deref() == Some(target)) {
        mount.target = Some(inner.clone());
    }
    let typ = Some(MountType::VOLUME);
    mounts.push(Mount { typ, source: Some(volume.0), target: Some(folder), ..Mount::default() });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_that_may_be_databases_get_a_link() {
        let folder = tempfile::tempdir().unwrap();
        let encrypted: Vec<u8> = (0..=255).cycle().take(4_096).collect();
        let coloured_log = b"\x1b[32mready\x1b[0m \n".repeat(256);
        for (target, content, is_database) in [
            ("/app/rows", SQLITE, true),
            ("/app/app.DB", &[], true),
            ("/app/db", &[], true),
            ("/root/.ssh/authorized_keys", &[], false),
            ("/app/secret.bin", &encrypted, true),
            ("/app/acme.json", &[], false),
            ("/app/logo.png", &encrypted[1..], false),
            ("/app/notes.db", &[b'a'; 512], false),
            ("/app/disk.img", &[0; 512], false),
            ("/app/app.log", &coloured_log, false),
        ] {
            let file = folder.path().join("file");
            std::fs::write(&file, content).unwrap();
            assert_eq!(may_be_database(&file, target.as_ref()), is_database, "{target}");
        }
        assert!(!may_be_database(folder.path(), "/app/data".as_ref()));
    }
}
