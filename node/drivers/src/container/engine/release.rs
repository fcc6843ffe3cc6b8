//! Deletes images from the engine, one by one and by their names. [`dunlin_core::images::release`] chooses them.
//!
//! Nothing is forced, so the engine refuses to delete the image of any container. No image is pruned either: on the
//! containerd store a prune also drops the layers of every running pull, the user's too.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bollard::Docker;
use bollard::models::ImageSummary;
use bollard::query_parameters::{ListImagesOptions, PruneImagesOptionsBuilder, RemoveImageOptions};
use dunlin_core::images::BUILT_LABEL;
use dunlin_core::images::eviction::Pressure;
use dunlin_core::images::release::{EngineImage, Worths, plan_releases};
use dunlin_host::clock;
use hyper::Method;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::pulled::PulledImages;
use super::{Engine, LABEL, RETRY_PAUSE};
use crate::container::calls::{CALL_TIMEOUT, call, status};
use crate::{Drivers, ImageSource};

/// How often room is made while the engine receives an image. A guess.
const RELIEVE_EVERY: Duration = Duration::from_secs(5);
/// A label that no image has. A prune of such images deletes only the remains of interrupted pulls.
pub(super) const NO_IMAGE_LABEL: &str = "dunlin.none";

impl Drivers {
    /// Deletes images until the engine's disk has room for `bytes` more, or until all that are left have to stay.
    /// Returns how many went, or none if the engine does not answer or is receiving an image.
    pub async fn release_images(&self, worths: impl Future<Output = Option<Worths>>, bytes: u64) -> Option<usize> {
        let engine = &self.shared.engine;
        let docker = engine.client().ok()?;
        // A running pull may share layers with any image. That risk is taken only if the pull is filling the disk.
        let no_pulls = engine.pulled.layers.try_write().ok();
        let least = if no_pulls.is_some() { Pressure::None } else { Pressure::Critical };
        let pressure = self.measure_engine_pressure(bytes).await;
        if pressure < least {
            return None;
        }

        if no_pulls.is_some() {
            for name in engine.pulled.list_unfinished().await {
                if name.contains('@') {
                    engine.pulled.record(&docker, &name, engine.retention_name(&name).as_deref()).await;
                } else {
                    // A tag does not identify an image: the user may have pulled or built another one under it since.
                    engine.pulled.abandon(&name).await;
                }
            }
        }
        let pulled = engine.pulled.list().await;
        // List first, so that the image of a concurrent deploy is either missing in the list or has its worth.
        let images = list_images(&docker).await?;
        let worths = worths.await?;
        let ids = pulled.iter().map(|pulled| pulled.id.as_str());
        let gone: Vec<&str> = ids.filter(|id| images.iter().all(|image| image.id != *id)).collect();
        engine.pulled.forget(&gone).await;

        let mut steps = plan_releases(&images, &pulled, &worths, &engine.tag_suffix());
        steps.retain(|step| step.pressure <= pressure);
        if steps.iter().any(|step| step.is_deletion) {
            let containers = call(engine.list_labelled(&docker, Vec::new())).await.ok()?;
            let in_use: BTreeSet<String> = containers.into_iter().filter_map(|found| found.image_id).collect();
            steps.retain(|step| !(step.is_deletion && in_use.contains(&step.id)));
        }

        let mut deleted = 0;
        for step in steps {
            let pressure = self.measure_engine_pressure(bytes).await;
            if pressure < step.pressure.max(least) {
                break;
            }
            if engine.remove_names(&docker, &step.id, &step.names).await && step.is_deletion {
                tracing::info!(image = step.names.first(), ?pressure, "deleted an image from the engine");
                deleted += 1;
            }
        }
        Some(deleted)
    }
}

impl Engine {
    /// Takes this cluster's retention tags off the engine's images, unless an image of the user has no other tag. A
    /// pulled image stays if it has the tag from its Compose file, because Docker Compose may run it next.
    pub(crate) async fn remove_retention_tags(&self) {
        let Ok(docker) = self.client() else { return };
        let Some(images) = list_images(&docker).await else { return };
        let suffix = self.tag_suffix();
        let pulled = self.pulled.list().await;
        for mut step in plan_releases(&images, &pulled, &Worths::new(), &suffix) {
            step.names.retain(|name| name.ends_with(&suffix));
            self.remove_names(&docker, &step.id, &step.names).await;
        }
    }

    /// Removes those of the names that the image with this id still has. Returns false if the engine refuses.
    async fn remove_names(&self, docker: &Docker, id: &str, names: &[String]) -> bool {
        for name in names {
            let remove = async {
                let found = self.request(docker, Method::GET, &format!("images/{name}/json"), String::new()).await?;
                if found["Id"] == id {
                    docker.remove_image(name, None::<RemoveImageOptions>, None).await?;
                }
                Ok(())
            };
            // One name may take another with it.
            if let Err(error) = call(remove).await
                && status(&error) != Some(404)
            {
                tracing::debug!(image = name, %error, "an image stays for now");
                return false;
            }
        }
        true
    }
}

/// Has the engine receive an image, and tries again after a repair if an earlier pull has left a damaged blob.
///
/// containerd does not sync the folder of a new blob, so after a power cut it may list one whose file is gone. The
/// lease of the interrupted pull keeps that entry for eight hours. Of Docker's API, only a prune ends the lease.
pub(super) async fn receive_image<F: Future<Output = Result<(), String>>>(
    store: Option<Arc<dyn ImageSource>>,
    docker: &Docker,
    pulled: &PulledImages,
    image: &str,
    receive: impl Fn() -> F,
) -> Result<(), String> {
    let received = receive_with_room(store.clone(), image, &receive).await;
    if !received.as_ref().is_err_and(|why| is_blob_lost(why)) {
        return received;
    }

    // The prune would break this node's other pulls. A writer in the lock's queue would stop new ones, so this polls.
    let no_pulls = timeout(CALL_TIMEOUT, async {
        loop {
            if let Ok(guard) = pulled.layers.try_write() {
                return guard;
            }
            sleep(RETRY_PAUSE).await;
        }
    });
    let Ok(no_pulls) = no_pulls.await else { return received };
    tracing::warn!(image, "the engine has lost a part of an image; deleting the remains of interrupted pulls");
    let options =
        PruneImagesOptionsBuilder::default().filters(&HashMap::from([("label", vec![NO_IMAGE_LABEL])])).build();
    if let Err(error) = call(docker.prune_images(Some(options))).await {
        tracing::warn!(%error, "the engine kept the remains of interrupted pulls");
    }
    drop(no_pulls);
    receive_with_room(store, image, &receive).await
}

/// Makes room before and while the engine receives an image. If the disk fills anyway, tries again as long as the store
/// makes more.
async fn receive_with_room<F: Future<Output = Result<(), String>>>(
    store: Option<Arc<dyn ImageSource>>,
    image: &str,
    receive: &impl Fn() -> F,
) -> Result<(), String> {
    let Some(store) = store else { return receive().await };
    loop {
        let free = store.prepare_engine().await;
        let ended = Notify::new();
        let attempt = async {
            let received = receive().await;
            ended.notify_one();
            received
        };
        let relief = async {
            while timeout(RELIEVE_EVERY, ended.notified()).await.is_err() {
                store.prepare_engine().await;
            }
        };
        let (received, ()) = tokio::join!(attempt, relief);
        let is_full = received.as_ref().is_err_and(|why| is_disk_full(why));
        if !is_full || !store.relieve_full_engine(image, free).await {
            return received;
        }
    }
}

/// True if an error of the engine reports a full disk. Its API has no code for that.
pub(super) fn is_disk_full(error: &str) -> bool {
    error.to_ascii_lowercase().contains("no space left on device")
}

/// True if an error of the engine reports that containerd lists a blob without its file. Its API has no code for that.
pub(super) fn is_blob_lost(error: &str) -> bool {
    error.contains(" expected at ") && error.contains("blob not found")
}

async fn list_images(docker: &Docker) -> Option<Vec<EngineImage>> {
    let listed = call(docker.list_images(None::<ListImagesOptions>)).await.ok()?;
    let now = Duration::from_millis(clock::wall().0);
    // Docker before 24 lists `<none>:<none>` for no name.
    let without_none = |names: Vec<String>| names.into_iter().filter(|name| !name.starts_with('<')).collect();
    let describe = |image: ImageSummary| EngineImage {
        id: image.id,
        tags: without_none(image.repo_tags),
        digests: without_none(image.repo_digests),
        age: now.saturating_sub(Duration::from_secs(u64::try_from(image.created).unwrap_or(0))),
        // A `docker commit` of a service's container inherits the label of its build.
        is_built_by_deploy: image.labels.contains_key(BUILT_LABEL)
            && !image.labels.contains_key(&format!("{LABEL}alloc")),
    };
    Some(listed.into_iter().map(describe).collect())
}
