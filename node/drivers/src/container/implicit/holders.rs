//! Protects volumes from `docker volume prune`, which deletes every volume that no container mounts.
//!
//! `docker compose stop` leaves a container that does so. dunlin removes the containers of a stopped service, so it
//! creates a *holder* for each volume: a container of an empty image that is never started.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, HostConfig, Mount, MountType, MountVolumeOptions, Volume};
use bollard::query_parameters::{
    CreateImageOptionsBuilder, RemoveContainerOptions, RemoveImageOptions, RemoveVolumeOptions,
};
use dunlin_gossip::model::{FaultKind, VolumeName};
use futures_util::TryStreamExt as _;
use parking_lot::Mutex;

use crate::container::calls::{call, describe_error, status};
use crate::container::engine::Engine;

/// The repository of the empty image. No registry has this name.
const IMAGE: &str = "dunlin.invalid/volume-holder";
const TAG: &str = "empty";
/// An empty tar archive: two blocks of zeros.
const EMPTY_ARCHIVE: &[u8] = &[0; 1_024];
/// The label that has the name of a holder's volume.
const HOLDS: &str = "dunlin.holds";
/// The label that a volume gets if the engine creates it for a holder. Somebody has then just deleted the real one.
const MADE_BY_HOLDER: &str = "dunlin.made-by-holder";

/// True for the empty volume that the creation of a holder has put in the place of a deleted one.
pub(crate) async fn is_made_by_holder(volume: &Volume) -> bool {
    if !volume.labels.contains_key(MADE_BY_HOLDER) {
        return false;
    }
    // If the agent has ended before it could remove the volume, a restore may have filled it since.
    let Ok(mut entries) = tokio::fs::read_dir(&volume.mountpoint).await else { return false };
    matches!(entries.next_entry().await, Ok(None))
}

/// The volumes that should have a holder.
#[derive(Debug, Default)]
pub(super) struct Holders {
    /// `None` until the core has named them. The holders of an earlier agent stay until then.
    wanted: Mutex<Option<BTreeSet<VolumeName>>>,
    /// True if the engine is known to have no holder of this node.
    are_absent: AtomicBool,
    /// Held while holders or volumes change. Creating a holder for a volume that was just removed would recreate it.
    changing: tokio::sync::Mutex<()>,
}

impl Holders {
    pub(super) fn set_wanted(&self, volumes: BTreeSet<VolumeName>) {
        *self.wanted.lock() = Some(volumes);
    }
}

async fn remove_holder(docker: &Docker, container: &str) -> Result<(), Error> {
    match call(docker.remove_container(container, None::<RemoveContainerOptions>)).await {
        Err(error) if status(&error) != Some(404) => Err(error),
        _ => Ok(()),
    }
}

impl Engine {
    fn holder_name(&self, volume: &str) -> String {
        format!("dunlin-keeps-{volume}-{:?}", self.node())
    }

    /// Creates the missing holders and removes the others. Returns false if the engine did not list them.
    pub(super) async fn update_holders(&self, docker: &Docker) -> bool {
        let holders = &self.implicit.holders;
        let _changing = holders.changing.lock().await;
        let wanted = holders.wanted.lock().clone();
        let Some(wanted) = wanted else { return true };
        if wanted.is_empty() && holders.are_absent.load(Ordering::Relaxed) {
            return true;
        }
        let Ok(containers) = call(self.list_own(docker)).await else { return false };
        let held = containers.iter().filter_map(|container| container.labels.as_ref()?.get(HOLDS));
        let held: BTreeSet<VolumeName> = held.cloned().map(VolumeName).collect();
        holders.are_absent.store(wanted.is_empty() && held.is_empty(), Ordering::Relaxed);
        for volume in held.difference(&wanted) {
            if let Err(error) = remove_holder(docker, &self.holder_name(&volume.0)).await {
                tracing::warn!(%volume, %error, "cannot remove the container that protects a volume");
            }
        }
        self.faults.retain(FaultKind::VOLUME_UNPROTECTED, |name| wanted.difference(&held).any(|it| it.0 == name));
        for volume in wanted.difference(&held) {
            let error = self.create_holder(docker, &volume.0).await.err();
            if let Some(error) = &error {
                tracing::warn!(%volume, %error, "cannot protect a volume from `docker volume prune`");
            }
            self.faults.record(FaultKind::VOLUME_UNPROTECTED, &volume.0, error);
        }
        true
    }

    /// Creates the holder of a volume, if the volume exists.
    async fn create_holder(&self, docker: &Docker, volume: &str) -> Result<(), Error> {
        match call(docker.inspect_volume(volume)).await {
            Err(error) if status(&error) == Some(404) => return Ok(()),
            Ok(_) | Err(Error::JsonDataError { .. }) => {}
            Err(error) => return Err(error),
        }
        self.create_holder_container(docker, volume).await?;

        // The engine creates a volume that was deleted since the check, and a start would take that for the data.
        if let Ok(found) = call(docker.inspect_volume(volume)).await
            && is_made_by_holder(&found).await
        {
            tracing::warn!(volume, "somebody has just deleted a volume; removing the empty one that replaced it");
            remove_holder(docker, &self.holder_name(volume)).await?;
            call(docker.remove_volume(volume, None::<RemoveVolumeOptions>)).await?;
        }
        Ok(())
    }

    async fn create_holder_container(&self, docker: &Docker, volume: &str) -> Result<(), Error> {
        let labels = Some([(MADE_BY_HOLDER.to_owned(), "true".to_owned())].into());
        let mount = Mount {
            typ: Some(MountType::VOLUME),
            source: Some(volume.to_owned()),
            target: Some("/volume".to_owned()),
            read_only: Some(true),
            volume_options: Some(MountVolumeOptions { no_copy: Some(true), labels, ..MountVolumeOptions::default() }),
            ..Mount::default()
        };
        let mut labels = self.own_labels();
        labels.insert(HOLDS.to_owned(), volume.to_owned());
        let body = ContainerCreateBody {
            image: Some(format!("{IMAGE}:{TAG}")),
            cmd: Some(vec!["/never-started".to_owned()]),
            labels: Some(labels),
            host_config: Some(HostConfig {
                mounts: Some(vec![mount]),
                network_mode: Some("none".to_owned()),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        };
        let name = self.holder_name(volume);
        match call(self.create_named(docker, &name, body.clone())).await {
            Err(error) if status(&error) == Some(404) => {}
            created => return created.map(drop),
        }
        let options = CreateImageOptionsBuilder::default().from_src("-").repo(IMAGE).tag(TAG).build();
        let import = docker.create_image(Some(options), Some(bollard::body_full(EMPTY_ARCHIVE.into())), None);
        call(import.try_collect::<Vec<_>>()).await?;
        call(self.create_named(docker, &name, body)).await.map(drop)
    }

    /// Removes a volume with its data and its holders. Succeeds if the volume does not exist.
    pub(crate) async fn remove_volume(&self, name: &str) -> Result<(), String> {
        // The name becomes a part of a URL, where `../` would lead to another object of the engine.
        if name.contains(['/', '\\', '?', '#', '%']) {
            return Err("that is no name of a volume".to_owned());
        }
        let docker = self.client().map_err(|_| "no container engine answers there".to_owned())?;
        let _changing = self.implicit.holders.changing.lock().await;
        // A host that has joined again still has the holders of its earlier node id.
        let holders = call(self.list_labelled(&docker, vec![self.cluster_filter(), format!("{HOLDS}={name}")])).await;
        for id in holders.map_err(|error| describe_error(&error))?.into_iter().filter_map(|holder| holder.id) {
            remove_holder(&docker, &id).await.map_err(|error| describe_error(&error))?;
        }
        tracing::info!(volume = name, "removes a volume");
        let removal = self.freezes.count_removal(VolumeName(name.to_owned()));
        match call(docker.remove_volume(name, None::<RemoveVolumeOptions>)).await {
            Err(error) if status(&error) != Some(404) => {
                if status(&error).is_none() {
                    // The engine has not answered, and may still be deleting.
                    std::mem::forget(removal);
                }
                // The volume stays, so it gets its holder back.
                self.implicit.request_cleanup();
                Err(describe_error(&error))
            }
            _ => {
                self.forget_data(&VolumeName(name.to_owned())).await;
                Ok(())
            }
        }
    }

    /// Removes the holders' image, unless another node on this engine has holders.
    pub(crate) async fn remove_holder_image(&self) {
        if let Ok(docker) = self.client() {
            let _in_use = call(docker.remove_image(&format!("{IMAGE}:{TAG}"), None::<RemoveImageOptions>, None)).await;
        }
    }
}
