//! Gives a name to each unnamed volume of a container: a `VOLUME` of its image, or a mount without a source.
//!
//! The engine would create an anonymous volume for each container, and nothing would lead the next container to it.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::PathBuf;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, Mount, MountType};
use dunlin_core::contract::{DataOrigin, StartFailure, StartSpec};
use dunlin_core::view::mounts::{is_cache, is_provided, normalize, unnamed_targets};
use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{AllocId, DataOwner, ReplicaKey, ServiceKey, Slot, Volume, VolumeName};

use super::earlier::{NAMES_VOLUMES, anonymous_volumes};
use super::watchlist::{Content, EMPTY, Entry, fingerprint};
use crate::blocking::blocking;
use crate::container::calls::{call, describe_error, status};
use crate::container::engine::{CreateError, Engine, State};

/// The most characters of a target that appear in its volume's name.
const MAX_STEM: usize = 24;

/// An unnamed volume without a home, which a container is about to mount.
#[derive(Debug)]
struct UnwatchedVolume {
    volume: VolumeName,
    origin: Option<DataOrigin>,
    /// True if the engine creates the volume with the container, and copies the image's files into it.
    is_new: bool,
}

/// The unnamed volumes of a container that is being created.
#[derive(Debug)]
pub(crate) struct UnnamedMounts {
    unwatched: Vec<UnwatchedVolume>,
    /// The paths that dunlin or `volumes_from` has provided.
    pub(crate) covered: BTreeSet<String>,
}

impl Engine {
    /// Adds the unnamed volumes to the request that creates a container. Pass the result to [`Self::watch_volumes`]
    /// once the container exists.
    pub(crate) async fn mount_unnamed(
        &self,
        docker: &Docker,
        spec: &StartSpec,
        body: &mut ContainerCreateBody,
    ) -> Result<UnnamedMounts, CreateError> {
        self.import_earlier_volumes(docker).await.map_err(|error| failed(describe_error(&error)))?;
        body.labels.get_or_insert_default().insert(NAMES_VOLUMES.to_owned(), "true".to_owned());
        let mut unwatched = Vec::new();
        let mut covered = self.find_borrowed(docker, body).await?;
        for target in self.find_targets(docker, spec, body, &covered).await? {
            covered.insert(target.clone());
            let owner = DataOwner::Volume { replica: spec.replica.clone(), target: target.clone() };
            let volume = if let Some(recorded) = spec.implicit.recorded.get(&owner) {
                if let Some(why) = self.check_volume(docker, recorded.clone(), &Volume::default(), spec).await {
                    return Err(failed(why));
                }
                recorded.clone()
            } else {
                let origin = origin_at(spec, &target);
                let watched = self.find_watched(spec, origin.clone()).await?;
                let volume = watched.unwrap_or_else(|| new_name(spec, self.dirs.find_origin(spec.alloc), &target));
                let is_new = match call(docker.inspect_volume(&volume.0)).await {
                    Err(error) if status(&error) == Some(404) => true,
                    Ok(_) | Err(Error::JsonDataError { .. }) => false,
                    Err(error) => return Err(failed(describe_error(&error))),
                };
                if is_new {
                    self.expect_volume(volume.clone(), spec.alloc).await?;
                }
                unwatched.push(UnwatchedVolume { volume: volume.clone(), origin, is_new });
                volume
            };
            set_source(body, target, volume, self.own_labels());
        }
        Ok(UnnamedMounts { unwatched, covered })
    }

    /// Records a volume before the engine creates it, so that a crash cannot leave it behind. The cleanup may then
    /// remove it. That is safe because [`Self::watch_volumes`] replaces the entry before any container starts.
    async fn expect_volume(&self, volume: VolumeName, alloc: AllocId) -> Result<(), CreateError> {
        let saved = self.implicit.on_watchlist(move |list| {
            if !list.select(|entry| entry.volume == volume)?.is_empty() {
                return Ok(());
            }
            list.save(Entry {
                original: None,
                volume,
                origin: None,
                alloc: Some(alloc),
                path: None,
                unwritten: vec![EMPTY],
                since: None,
            })
        });
        saved.await.map_err(cannot_watch)
    }

    /// The paths that a container gets through `volumes_from`.
    async fn find_borrowed(
        &self,
        docker: &Docker,
        body: &ContainerCreateBody,
    ) -> Result<BTreeSet<String>, CreateError> {
        let mut targets = BTreeSet::new();
        for source in body.host_config.iter().flat_map(|host| host.volumes_from.iter().flatten()) {
            let peer = call(self.inspect(docker, source.trim_end_matches(":ro"))).await;
            let mounts = peer.map_err(|error| failed(describe_error(&error)))?.mounts.into_iter().flatten();
            targets.extend(mounts.filter_map(|mount| mount.destination).map(|target| normalize(&target)));
        }
        Ok(targets)
    }

    /// The paths at which a container gets an unnamed volume.
    async fn find_targets(
        &self,
        docker: &Docker,
        spec: &StartSpec,
        body: &ContainerCreateBody,
        borrowed: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, CreateError> {
        let local_name = body.image.as_deref().unwrap_or_default();
        let image = spec.workload.image().map_or(local_name, |image| &image.image);
        let declared = self.declared_volumes(docker, local_name, image).await;
        let declared = declared.map_err(|error| failed(describe_error(&error)))?.ok_or(CreateError::NoImage)?;
        let mut targets: BTreeSet<String> = declared.iter().map(|path| normalize(path)).collect();
        // A volume with data stays mounted even if the image no longer declares it.
        let replica = spec.replica.clone();
        let written = self.implicit.on_watchlist(move |list| {
            let of_replica = list.select(|entry| target_in(&replica, entry).is_some())?;
            let written = of_replica.iter().filter(|entry| entry.check() != Content::Unwritten);
            Ok(written.filter_map(|entry| target_in(&replica, entry)).collect::<Vec<_>>())
        });
        targets.extend(written.await.map_err(cannot_watch)?);
        targets.retain(|target| !is_provided(&spec.workload, target) && !borrowed.contains(target));
        targets.extend(unnamed_targets(&spec.workload));
        targets.extend(spec.implicit.recorded.keys().filter_map(|owner| match owner {
            DataOwner::Volume { target, .. } => Some(target.clone()),
            DataOwner::File { .. } => None,
        }));
        Ok(targets)
    }

    /// Finds the watched volume that an allocation continues with: one with data, or else its own from an earlier run.
    async fn find_watched(
        &self,
        spec: &StartSpec,
        origin: Option<DataOrigin>,
    ) -> Result<Option<VolumeName>, CreateError> {
        if origin.is_none() {
            return Ok(None);
        }
        let alloc = spec.alloc;
        let mut own = vec![alloc];
        if self.dirs.find_run_of(alloc).is_some() {
            // It starts the container of one of these again.
            own.extend(&spec.reuse.allocs);
        }
        let found = self.implicit.on_watchlist(move |list| {
            let mut entries = list.select(|entry| entry.origin == origin)?;
            let is_own = |entry: &Entry| entry.alloc.is_some_and(|alloc| own.contains(&alloc));
            entries.sort_by_key(|entry| !is_own(entry));
            let written = entries.iter().find(|entry| entry.check() != Content::Unwritten);
            Ok(written.or_else(|| entries.first().filter(|entry| is_own(entry))).cloned())
        });
        let Some(entry) = found.await.map_err(cannot_watch)? else { return Ok(None) };
        if let Some(writer) = entry.alloc.filter(|writer| *writer != alloc) {
            let containers = self.list(Some(writer)).await.map_err(CreateError::Failed)?;
            if containers.iter().any(|container| container.state == State::Running) {
                return Err(failed(format!("its previous container still writes to volume {}", entry.volume)));
            }
        }
        Ok(Some(entry.volume))
    }

    /// Puts the unnamed volumes of a container that has not started yet on the watchlist.
    pub(crate) async fn watch_volumes(
        &self,
        docker: &Docker,
        spec: &StartSpec,
        container: &str,
        mounts: UnnamedMounts,
    ) -> Result<(), CreateError> {
        let UnnamedMounts { mut unwatched, covered } = mounts;
        // An engine can describe an image without its configuration. It has then created anonymous volumes.
        let created = call(self.inspect(docker, container)).await.map_err(|error| failed(describe_error(&error)))?;
        for (volume, target) in anonymous_volumes(created.mounts.as_deref()) {
            if !covered.contains(&target) && !is_provided(&spec.workload, &target) {
                unwatched.push(UnwatchedVolume { volume, origin: origin_at(spec, &target), is_new: true });
            }
        }
        let alloc = spec.alloc;
        for UnwatchedVolume { volume, origin, is_new } in unwatched {
            let path = find_content(docker, &volume).await.map_err(|error| failed(describe_error(&error)))?;
            let saved = self.implicit.on_watchlist(move |list| {
                let before = list.select(|entry| entry.volume == volume)?.pop();
                let since = before.as_ref().and_then(|before| before.since);
                let unwritten = match (&path, before) {
                    (Some(path), _) if is_new && origin.is_some() => fingerprint(path)?.into_iter().collect(),
                    (_, Some(before)) => before.unwritten,
                    // Nothing shows who wrote the files of an existing volume, so they count as data.
                    (_, None) => vec![EMPTY],
                };
                list.save(Entry { volume, origin, alloc: Some(alloc), path, unwritten, since, original: None })
            });
            saved.await.map_err(cannot_watch)?;
        }
        Ok(())
    }
}

/// The origin of the unnamed volume at a path. `None` if its content may be lost.
fn origin_at(spec: &StartSpec, target: &str) -> Option<DataOrigin> {
    let may_be_lost = spec.implicit.is_job || is_cache(&spec.implicit.caches, target);
    let owner = DataOwner::Volume { replica: spec.replica.clone(), target: target.to_owned() };
    (!may_be_lost).then_some(DataOrigin::Owner(owner))
}

/// The target of a watched volume, if it belongs to this replica.
fn target_in(wanted: &ReplicaKey, entry: &Entry) -> Option<String> {
    match &entry.origin {
        Some(DataOrigin::Owner(DataOwner::Volume { replica, target })) if replica == wanted => Some(target.clone()),
        _ => None,
    }
}

fn failed(why: String) -> CreateError {
    CreateError::Failed(StartFailure::Other(why))
}

fn cannot_watch(error: io::Error) -> CreateError {
    failed(format!("cannot record its unnamed volumes: {error}"))
}

/// The folder with a volume's files. `None` if this agent cannot list it: it is not root, or runs in a container.
pub(crate) async fn find_content(docker: &Docker, volume: &VolumeName) -> Result<Option<PathBuf>, Error> {
    let folder = match call(docker.inspect_volume(&volume.0)).await {
        Ok(found) => PathBuf::from(found.mountpoint),
        Err(Error::JsonDataError { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };
    Ok(blocking(move || std::fs::read_dir(&folder).map(|_| folder)).await.ok())
}

/// Names a new volume, as in `shop_db.1_data_3fa9c1e2`. All runs of the container that `origin` has created get the
/// same name.
fn new_name(spec: &StartSpec, origin: AllocId, target: &str) -> VolumeName {
    let ServiceKey { stack, service } = &spec.replica.service;
    let slot = match spec.replica.slot {
        Slot::Number(number) => format!(".{number}"),
        Slot::Node(_) | Slot::Run(..) => String::new(),
    };
    let stem = target.rsplit('/').next().unwrap_or_default();
    let stem: String = stem.chars().filter(char::is_ascii_alphanumeric).take(MAX_STEM).collect();
    let hash = hash64(format!("{}{origin}{target}", spec.node).as_bytes()) >> 32;
    VolumeName(format!("{stack}_{service}{slot}_{stem}_{hash:08x}"))
}

/// Mounts a volume at a path. A mount that the Compose file has there keeps its options. A new volume gets `labels`.
fn set_source(body: &mut ContainerCreateBody, target: String, volume: VolumeName, labels: HashMap<String, String>) {
    let mounts = body.host_config.get_or_insert_default().mounts.get_or_insert_default();
    let stated = mounts.iter().position(|mount| mount.target.as_deref().is_some_and(|own| normalize(own) == target));
    let mut mount = stated.map(|index| mounts.remove(index)).unwrap_or_default();
    mount.volume_options.get_or_insert_default().labels.get_or_insert_default().extend(labels);
    mounts.push(Mount { typ: Some(MountType::VOLUME), source: Some(volume.0), target: Some(target), ..mount });
}
