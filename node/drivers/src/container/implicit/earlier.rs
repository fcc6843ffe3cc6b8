//! Takes over the anonymous volumes of containers that version 0.2.0 or earlier created.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{ContainerSummary, ContainerSummaryStateEnum, MountPoint};
use dunlin_core::contract::DataOrigin;
use dunlin_core::view::mounts::normalize;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, DataOwner, ReplicaKey, Slot, VolumeName};
use dunlin_gossip::time::Wall;
use futures_util::future::join_all;

use super::unnamed::find_content;
use super::watchlist::{EMPTY, Entry, fingerprint, walk_files};
use crate::container::calls::{call, status};
use crate::container::engine::Engine;
use crate::container::report::label;

/// The label of a container whose unnamed volumes have got names. Containers of earlier versions lack it.
pub(super) const NAMES_VOLUMES: &str = "dunlin.names-volumes";
/// The length of the name that an engine gives to an anonymous volume: 32 bytes in hexadecimal.
const ANONYMOUS_NAME: usize = 64;
/// The engine has copied the image's files into a volume within this many seconds of creating the container. A guess;
/// files that it copies later count as written.
const COPY_SECONDS: i64 = 60;

/// The latest container of a replica.
struct Earlier<'a> {
    replica: ReplicaKey,
    alloc: AllocId,
    container: &'a ContainerSummary,
    /// The containers of other allocations that it names in `volumes_from`.
    sources: Vec<String>,
}

impl Engine {
    /// Puts the anonymous volumes of earlier containers on the watchlist. Runs once, and must succeed before any
    /// container is created or removed.
    pub(crate) async fn import_earlier_volumes(&self, docker: &Docker) -> Result<(), Error> {
        self.implicit.imported.get_or_try_init(|| self.import(docker)).await.copied()
    }

    async fn import(&self, docker: &Docker) -> Result<(), Error> {
        let containers = call(self.list_own(docker)).await?;
        // Version 0.4.0 has not recorded which containers may have a journal.
        join_all(containers.iter().filter(|it| is_running(it)).map(|it| self.adopt_journals(it)).collect::<Vec<_>>())
            .await;

        let mut all = find_earlier(self.node(), &containers);
        for earlier in &mut all {
            let id = earlier.container.id.as_deref().unwrap_or_default();
            let host = call(self.inspect(docker, id)).await?.host_config.unwrap_or_default();
            let is_own_run = |id: &str| {
                let source = containers.iter().find(|container| container.id.as_deref() == Some(id));
                source.is_some_and(|source| alloc_of(source) == Some(earlier.alloc))
            };
            let sources =
                host.volumes_from.into_iter().flatten().map(|source| source.trim_end_matches(":ro").to_owned());
            earlier.sources = sources.filter(|source| !is_own_run(source)).collect();
        }
        // A volume belongs to the container that did not get it through `volumes_from`, even if the source is gone.
        all.sort_by_key(|earlier| earlier.sources.len());
        let mut taken = BTreeSet::new();
        for earlier in all {
            let borrowed = self.find_volumes_of(docker, &earlier.sources).await?;
            for (volume, target) in anonymous_volumes(earlier.container.mounts.as_deref()) {
                if !borrowed.contains(&volume.0) && taken.insert(volume.clone()) {
                    self.watch_earlier(docker, &earlier, volume, target).await?;
                }
            }
        }
        Ok(())
    }

    /// The names of the volumes that these containers mount. A container that is gone has none.
    async fn find_volumes_of(&self, docker: &Docker, containers: &[String]) -> Result<BTreeSet<String>, Error> {
        let mut names = BTreeSet::new();
        for id in containers {
            match call(self.inspect(docker, id)).await {
                Ok(found) => names.extend(found.mounts.into_iter().flatten().filter_map(|mount| mount.name)),
                Err(error) if status(&error) == Some(404) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(names)
    }

    async fn watch_earlier(
        &self,
        docker: &Docker,
        earlier: &Earlier<'_>,
        volume: VolumeName,
        target: String,
    ) -> Result<(), Error> {
        let path = find_content(docker, &volume).await?;
        let origin = Some(DataOrigin::Owner(DataOwner::Volume { replica: earlier.replica.clone(), target }));
        let alloc = Some(earlier.alloc);
        let created = earlier.container.created.unwrap_or_default();
        let since = is_running(earlier.container).then(|| Wall(created.cast_unsigned().saturating_mul(1_000)));
        let saved = self.implicit.on_watchlist(move |list| {
            if !list.select(|entry| entry.volume == volume)?.is_empty() {
                return Ok(());
            }
            let of_image = path.as_deref().and_then(|path| fingerprint_of_image_files(path, created));
            let unwritten = vec![of_image.unwrap_or(EMPTY)];
            list.save(Entry { volume, origin, alloc, path, unwritten, since, original: None })
        });
        Ok(saved.await?)
    }
}

/// The fingerprint of a volume that holds only the image's files: they are older than the container, and arrived in the
/// volume when that was `created` (seconds since 1970).
fn fingerprint_of_image_files(volume: &Path, created: i64) -> Option<u64> {
    // Taken first, so that a write during the check makes it outdated.
    let found = fingerprint(volume).ok()??;
    let mut are_of_image = true;
    let is_complete = walk_files(volume, |_, file| {
        are_of_image &= file.mtime() < created && (created..=created + COPY_SECONDS).contains(&file.ctime());
    });
    (is_complete.ok()? && are_of_image).then_some(found)
}

/// Finds the latest container of each replica, if an earlier version created it and it has anonymous volumes.
fn find_earlier(node: NodeId, containers: &[ContainerSummary]) -> Vec<Earlier<'_>> {
    let mut started: Vec<&ContainerSummary> =
        containers.iter().filter(|container| container.state != Some(ContainerSummaryStateEnum::CREATED)).collect();
    started.sort_by_key(|container| {
        let attempt = label(container, "dunlin.attempt").and_then(|attempt| attempt.parse::<u32>().ok());
        (is_running(container), container.created, attempt)
    });
    let mut latest = BTreeMap::new();
    for container in started {
        let replica = label(container, "dunlin.replica").and_then(|text| parse_replica(node, text));
        if let Some((replica, alloc)) = replica.zip(alloc_of(container)) {
            latest.insert(replica.clone(), Earlier { replica, alloc, container, sources: Vec::new() });
        }
    }
    let is_earlier = |container: &ContainerSummary| {
        label(container, NAMES_VOLUMES).is_none() && anonymous_volumes(container.mounts.as_deref()).next().is_some()
    };
    latest.into_values().filter(|found| is_earlier(found.container)).collect()
}

/// A container's anonymous volumes, each with its target.
pub(super) fn anonymous_volumes(mounts: Option<&[MountPoint]>) -> impl Iterator<Item = (VolumeName, String)> {
    mounts.into_iter().flatten().filter_map(|mount| {
        let name = mount.name.as_ref()?;
        let is_anonymous = name.len() == ANONYMOUS_NAME && name.bytes().all(|b| b.is_ascii_hexdigit());
        let target = normalize(mount.destination.as_ref()?);
        is_anonymous.then(|| (VolumeName(name.clone()), target))
    })
}

fn is_running(container: &ContainerSummary) -> bool {
    container.state == Some(ContainerSummaryStateEnum::RUNNING)
}

fn alloc_of(container: &ContainerSummary) -> Option<AllocId> {
    AllocId::parse(label(container, "dunlin.alloc")?)
}

/// Parses the label `stack/service.slot` of a container on `node`. `None` for the run of a scheduled job.
fn parse_replica(node: NodeId, text: &str) -> Option<ReplicaKey> {
    ReplicaKey::parse_on(node, text).filter(|replica| !matches!(replica.slot, Slot::Run(..)))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn only_old_files_that_arrived_with_the_container_are_the_images() {
        let volume = tempfile::tempdir().unwrap();
        let file = volume.path().join("module.js");
        File::create(&file).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let copied = fs::metadata(&file).unwrap().ctime();
        assert!(fingerprint_of_image_files(volume.path(), copied).is_some());
        assert_eq!(fingerprint_of_image_files(volume.path(), copied - 3_600), None, "it was restored later");
        assert_eq!(fingerprint_of_image_files(volume.path(), copied + 1), None, "an earlier run wrote it");
        fs::write(&file, "changed").unwrap();
        assert_eq!(fingerprint_of_image_files(volume.path(), copied), None);
    }
}
