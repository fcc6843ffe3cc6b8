//! Gets images from this node's store into the engine.
//!
//! The engine pulls by digest from the store's loopback port, and so skips the layers that it has. The image then gets
//! its retention tag, by which containers are created. An engine that cannot reach the port gets a whole archive.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bollard::Docker;
use bollard::auth::DockerCredentials;
use bollard::errors::Error;
use bollard::query_parameters::{
    CreateImageOptionsBuilder, ImportImageOptionsBuilder, RemoveImageOptions, TagImageOptionsBuilder,
};
use dunlin_core::contract::{ImageRejection, Rejection};
use dunlin_core::images::Reference;
use dunlin_core::images::stored::{HOST, StoredImage};
use dunlin_images::{Digest, Entry, Password};
use futures_util::{Stream, StreamExt as _};
use tokio::time::timeout;

use super::pulled::PulledImages;
use super::queue::STALL_TIMEOUT;
use super::release::{is_blob_lost, is_disk_full, receive_image};
use super::{Engine, with_default_tag};
use crate::container::calls::{call, inspect_image, status, text};
use crate::{Drivers, ImageSource};

/// Numbers the pulls. Each uses its own repository name, so removing its reference does not disturb another pull.
static PULLS: AtomicU64 = AtomicU64::new(0);

impl Drivers {
    /// Gives the drivers the node's image store. Call it before the first command.
    pub fn set_image_store(&self, store: Arc<dyn ImageSource>) {
        self.shared.engine.pulls.store.get_or_init(|| store);
    }

    /// True if the engine has an image under this name. None if the engine does not answer.
    pub async fn has_image(&self, image: &str) -> Option<bool> {
        has_image(&self.shared.engine.client().ok()?, image).await
    }
}

/// True if the engine has an image under this name. None if the engine does not answer.
pub(super) async fn has_image(docker: &Docker, image: &str) -> Option<bool> {
    match inspect_image(docker, &with_default_tag(image)).await {
        Ok(_) | Err(Error::JsonDataError { .. }) => Some(true),
        Err(error) => (status(&error) == Some(404)).then_some(false),
    }
}

impl Engine {
    pub(crate) fn image_store(&self) -> Result<Arc<dyn ImageSource>, Rejection> {
        let absent = || ImageRejection::StoreFailed { error: "these drivers have no store".to_owned() }.into();
        self.pulls.store.get().cloned().ok_or_else(absent)
    }

    /// The store's entry for the image of a specification, whether it was pushed or cached.
    pub(super) fn find_in_store(&self, image: &str) -> Option<Entry> {
        let store = self.image_store().ok()?;
        match StoredImage::parse(image) {
            Some(stored) => store.disk().entries().into_iter().find(|entry| entry.digest.as_str() == stored.digest),
            None => store.find_cached(image),
        }
    }

    /// The name under which the engine has the image of a specification.
    pub(super) fn local_name(&self, image: &str) -> String {
        StoredImage::parse(image).and_then(|_| self.retention_name(image)).unwrap_or_else(|| image.to_owned())
    }
}

/// Fetches an image from peers if the store lacks it, and gives it to the engine under `local_name`.
pub(super) async fn install(
    store: Arc<dyn ImageSource>,
    docker: Docker,
    pulled: Arc<PulledImages>,
    image: StoredImage,
    local_name: String,
) -> Result<(), String> {
    let _in_transfer = store.mark_in_transfer(&image.digest);
    let entry = store.fetch_stored(&image.name, &image.digest).await.map_err(|rejection| rejection.to_string())?;
    check_architecture(&image.name, &entry)?;
    let give = || give_to_engine(&store, &docker, &pulled, &entry, local_name.clone());
    receive_image(Some(Arc::clone(&store)), &docker, &pulled, &image.to_string(), give).await
}

/// Fails if an image of the store is for another CPU architecture than this host's.
pub(super) fn check_architecture(name: &str, image: &Entry) -> Result<(), String> {
    let offered = dunlin_host::platform().arch;
    if let Some(built_for) = image.architecture.clone().filter(|built_for| *built_for != offered) {
        let rejection = ImageRejection::WrongArchitecture { name: name.to_owned(), built_for, offered };
        return Err(Rejection::from(rejection).to_string());
    }
    Ok(())
}

/// Gives an image of the store to the engine under `local_name`.
pub(super) async fn give_to_engine(
    store: &Arc<dyn ImageSource>,
    docker: &Docker,
    pulled: &PulledImages,
    image: &Entry,
    local_name: String,
) -> Result<(), String> {
    let digest = image.digest.clone();
    let _receiving = pulled.layers.read().await;
    // A build needs no record, because its name shows that it is dunlin's.
    if !local_name.starts_with(HOST) {
        pulled.begin(&local_name).await;
    }
    let Err(why) = pull(store, docker, &digest, &local_name).await else { return Ok(()) };
    if is_disk_full(&why) || is_blob_lost(&why) {
        return Err(why);
    }
    if store.drop_if_damaged(&digest).await {
        store.fetch_stored(&image.name, digest.as_str()).await.map_err(|rejection| rejection.to_string())?;
    }
    tracing::info!(image = image.name, why, "the engine did not pull from the store, so it gets a whole archive");
    let pieces = store.write_archive(digest, local_name).await.map_err(|rejection| rejection.to_string())?;
    let options = ImportImageOptionsBuilder::default().quiet(false).build();
    await_end(docker.import_image(options, bollard::body_try_stream(pieces), None)).await
}

async fn pull(store: &Arc<dyn ImageSource>, docker: &Docker, digest: &Digest, local_name: &str) -> Result<(), String> {
    let endpoint = Arc::clone(store).open_registry().await.map_err(|rejection| rejection.to_string())?;
    let source = format!("{}/pull-{}@{digest}", endpoint.address, PULLS.fetch_add(1, Ordering::Relaxed));
    let credentials = DockerCredentials {
        username: Some(Password::USER.to_owned()),
        password: Some(endpoint.password.reveal().to_owned()),
        serveraddress: Some(endpoint.address.to_string()),
        ..DockerCredentials::default()
    };
    let options = CreateImageOptionsBuilder::default().from_image(&source).build();
    await_end(docker.create_image(Some(options), None, Some(credentials))).await?;
    let Reference { repository, tag, .. } = Reference::parse(local_name);
    let options = TagImageOptionsBuilder::default().repo(repository).tag(tag.unwrap_or_default()).build();
    call(docker.tag_image(&source, Some(options))).await.map_err(|error| text(&error))?;
    // The engine deletes an image only with its last reference.
    if let Err(error) = call(docker.remove_image(&source, None::<RemoveImageOptions>, None)).await {
        tracing::debug!(source, %error, "an image keeps the reference by which it was pulled");
    }
    Ok(())
}

/// Reads the engine's progress reports to their end.
async fn await_end<T>(reports: impl Stream<Item = Result<T, Error>>) -> Result<(), String> {
    let mut reports = pin!(reports);
    loop {
        match timeout(STALL_TIMEOUT, reports.next()).await {
            Ok(Some(Ok(_))) => {}
            Ok(Some(Err(error))) => return Err(text(&error)),
            Ok(None) => return Ok(()),
            Err(_) => return Err(format!("the container engine has said nothing for {STALL_TIMEOUT:?}")),
        }
    }
}
