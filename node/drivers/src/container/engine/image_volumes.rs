//! Looks up the paths that an image declares with `VOLUME`.

use std::collections::BTreeSet;

use bollard::Docker;
use bollard::errors::Error;
use hyper::Method;
use serde_json::Value;

use super::{Engine, with_default_tag};
use crate::container::calls::{call, inspect_image, status};

impl Engine {
    /// The `VOLUME` paths of a specification's image, which the engine knows as `local_name`. `None` if it does not.
    pub(crate) async fn declared_volumes(
        &self,
        docker: &Docker,
        local_name: &str,
        image: &str,
    ) -> Result<Option<BTreeSet<String>>, Error> {
        let paths = self.inspect_image_volumes(docker, local_name).await?;
        // Docker 28's containerd store omits the configuration if it already had a layer in another compression.
        if paths.as_ref().is_some_and(BTreeSet::is_empty) {
            return Ok(self.read_stored_volumes(image).await.or(paths));
        }
        Ok(paths)
    }

    async fn inspect_image_volumes(&self, docker: &Docker, image: &str) -> Result<Option<BTreeSet<String>>, Error> {
        let image = with_default_tag(image);
        let description = match inspect_image(docker, &image).await {
            Ok(found) => {
                return Ok(Some(found.config.and_then(|config| config.volumes).into_iter().flatten().collect()));
            }
            // The client library rejects some descriptions as a whole, and a volume that is overlooked loses its data.
            Err(Error::JsonDataError { .. }) => {
                call(self.request(docker, Method::GET, &format!("images/{image}/json"), String::new())).await
            }
            Err(error) => Err(error),
        };
        match description {
            Ok(description) => Ok(Some(volumes_in(&description["Config"]))),
            Err(error) if status(&error) == Some(404) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The `VOLUME` paths of a specification's image. `None` if neither the engine nor the store has the image.
    pub(crate) async fn find_image_volumes(&self, docker: &Docker, image: &str) -> Option<BTreeSet<String>> {
        match self.declared_volumes(docker, &self.find_name(docker, image).await, image).await {
            Ok(Some(paths)) => Some(paths),
            Ok(None) | Err(_) => self.read_stored_volumes(image).await,
        }
    }

    async fn read_stored_volumes(&self, image: &str) -> Option<BTreeSet<String>> {
        let digest = self.find_in_store(image)?.digest;
        let disk = self.image_store().ok()?.disk().clone();
        let config = tokio::task::spawn_blocking(move || match disk.manifest(&digest)?.blobs().next() {
            Some(config) => disk.read_small(&config.digest),
            None => Ok(Vec::new()),
        });
        let config: Value = serde_json::from_slice(&config.await.ok()?.ok()?).ok()?;
        Some(volumes_in(&config["config"]))
    }
}

fn volumes_in(config: &Value) -> BTreeSet<String> {
    config["Volumes"].as_object().into_iter().flat_map(|paths| paths.keys().cloned()).collect()
}
