//! The engine's half of the pull-through cache: exports an image that this node has pulled, and installs one that a
//! peer has pulled.
//!
//! An engine knows a registry's digest only if it pulled the image from there. So an image from the cache has only its
//! retention tag, and containers are created by that tag. It never gets the plain tag: a deploy would take a tag
//! without a registry's digest for a local build.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bollard::Docker;
use bollard::errors::Error;
use bollard::query_parameters::ExportImageOptions;
use dunlin_core::images::cache::split;
use dunlin_images::Digest;
use futures_util::stream;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use tokio::time::timeout;

use super::Engine;
use super::pulls::Job;
use super::queue::{Queue, STALL_TIMEOUT};
use super::release::receive_image;
use super::stored::{check_architecture, give_to_engine, has_image};
use crate::container::calls::{inspect_image, text};
use crate::{Drivers, ImageSource, PullAnswer};

/// A node that is asked to pull an image answers within this time, even if it has not finished.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

impl Drivers {
    /// Pulls an image for a peer and copies it into the store. A slow pull continues after this returns.
    pub async fn pull_for_peer(&self, image: &str) -> PullAnswer {
        let engine = &self.shared.engine;
        let Ok(store) = engine.image_store() else { return PullAnswer::Declined };
        if !store.is_cache_on() || split(image).is_none() {
            return PullAnswer::Declined;
        }
        if let Some(copy) = store.find_cached(image) {
            return PullAnswer::Ready(copy);
        }
        let (Ok(docker), Ok(())) = (engine.client(), store.check_cache_room(0).await) else {
            return PullAnswer::Declined;
        };
        match timeout(ANSWER_WITHIN, engine.pull_and_export(&store, docker, image)).await {
            Ok(Ok(())) => store.find_cached(image).map_or(PullAnswer::Declined, PullAnswer::Ready),
            Ok(Err(why)) => PullAnswer::Failed(why),
            Err(_) => {
                let measured = engine.measure_pull(image);
                let (done_bytes, total_bytes) = measured.map_or((0, 0), |(it, _)| (it.done_bytes, it.total_bytes));
                PullAnswer::Working { activity: engine.pulls.queue.activity(), done_bytes, total_bytes }
            }
        }
    }
}

impl Engine {
    /// The name by which the engine finds the image of a specification.
    pub(super) async fn find_name(&self, docker: &Docker, image: &str) -> String {
        let name = self.local_name(image);
        let Some(tagged) = self.retention_name(image).filter(|tagged| *tagged != name) else { return name };
        let is_from_cache =
            has_image(docker, &name).await == Some(false) && has_image(docker, &tagged).await == Some(true);
        if is_from_cache { tagged } else { name }
    }

    /// Returns a future that installs an image from the cache. It yields false if the engine has to pull the image.
    pub(super) fn install_cached(&self, docker: Docker, image: &str) -> impl Future<Output = bool> + Send + use<> {
        let store = self.image_store().ok().filter(|store| store.is_cache_on());
        let pinned = split(image).and_then(|(_, digest)| Digest::parse(digest));
        let tagged = self.retention_name(image);
        let image = image.to_owned();
        let queue = Arc::clone(&self.pulls.queue);
        let pulled = Arc::clone(&self.pulled);
        async move {
            let (Some(store), Some(pinned), Some(tagged)) = (store, pinned, tagged) else { return false };
            let _in_transfer = store.mark_in_transfer(pinned.as_str());
            let installed = async {
                // Fetch outside the queue: two nodes could otherwise fill their queues waiting for each other.
                let Some(copy) = store.fetch_cached(&image).await? else { return Ok(false) };
                check_architecture(&image, &copy)?;
                let give = || queue.run(give_to_engine(&store, &docker, &pulled, &copy, tagged.clone()));
                receive_image(Some(Arc::clone(&store)), &docker, &pulled, &image, give).await?;
                pulled.record(&docker, &tagged, None).await;
                Ok(true)
            };
            installed.await.unwrap_or_else(|why: String| {
                tracing::warn!(image, why, "the cache did not deliver an image, so the engine pulls it");
                false
            })
        }
    }

    async fn pull_and_export(&self, store: &Arc<dyn ImageSource>, docker: Docker, image: &str) -> Result<(), String> {
        let name = self.find_name(&docker, image).await;
        if has_image(&docker, &name).await != Some(true) {
            self.pull_and_tag(docker.clone(), image, std::future::ready(false).boxed()).await?;
        }
        let name = self.find_name(&docker, image).await;
        let store = Arc::clone(store);
        let queue = Arc::clone(&self.pulls.queue);
        let reference = image.to_owned();
        let job = async move { queue.run(export(&*store, docker, &queue, &reference, &name)).await };
        self.pulls.wait_for(Job::Export, image, job.boxed()).await
    }
}

/// Copies the image that the engine calls `name` into the store.
async fn export(
    store: &dyn ImageSource,
    docker: Docker,
    queue: &Arc<Queue>,
    image: &str,
    name: &str,
) -> Result<(), String> {
    if store.find_cached(image).is_some() {
        return Ok(());
    }
    let found = inspect_image(&docker, name).await.map_err(|error| match error {
        // The containerd store skips the download of a layer that it has unpacked for another image, in whatever
        // compression. It then describes the image without its layers, and cannot export it.
        Error::JsonDataError { .. } => "its engine has not kept all layers of the image".to_owned(),
        other => text(&other),
    })?;
    let layers = found.root_fs.and_then(|root| root.layers).unwrap_or_default();
    let diff_ids = layers.iter().map(|id| Digest::parse(id)).collect::<Option<Vec<_>>>();
    let (id, diff_ids) = found.id.zip(diff_ids).ok_or("the engine does not name the image's layers")?;
    // Each layer needs disk space twice while it is being compressed.
    let bytes = found.size.and_then(|size| u64::try_from(size).ok()).unwrap_or(0).saturating_mul(2);
    store.check_cache_room(bytes).await.map_err(|problem| problem.to_string())?;
    // Engines before 25 write the whole archive to their disk before they answer.
    let docker = docker.with_timeout(STALL_TIMEOUT);
    let export = (docker.export_image(&id, None::<ExportImageOptions>).boxed(), Arc::clone(queue));
    let pieces = stream::try_unfold(export, |(mut archive, queue)| async move {
        let piece = timeout(STALL_TIMEOUT, archive.try_next()).await?.map_err(io::Error::other)?;
        queue.record_activity();
        Ok(piece.map(|piece| (piece, (archive, queue))))
    });
    store.add_cached(image, diff_ids, pieces.boxed()).await.map(drop).map_err(|problem| problem.to_string())
}
