//! Records the images that dunlin has pulled into the engine, in `DATA/pulled`. No other pulled image is ever deleted.
//!
//! A pull is recorded by its name before it begins, because the engine may keep the image although the agent never
//! learns of the end. Such a record is completed later only if the name has a digest.

use std::path::PathBuf;
use std::{fs, io};

use bollard::Docker;
use bollard::query_parameters::ListImagesOptions;
use dunlin_atomic_file::{AtomicFile, Durability};
use dunlin_core::images::release::{PulledImage, is_same_name};
use tokio::sync::{Mutex, RwLock};

use crate::blocking::blocking;
use crate::container::calls::call;
use crate::files::AllocDirs;

/// The pulled images, in the order of their arrival.
#[derive(Debug)]
pub(super) struct PulledImages {
    path: PathBuf,
    images: Mutex<Vec<PulledImage>>,
    /// Shared while the engine receives an image, and exclusive while it deletes some, because they may share layers.
    pub(super) layers: RwLock<()>,
}

impl PulledImages {
    pub(super) fn load(dirs: &AllocDirs) -> Self {
        let path = dirs.data_dir().join("pulled");
        let images = match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(images) => images,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot read which images dunlin pulled, so they stay");
                Vec::new()
            }
        };
        Self { path, images: Mutex::new(images), layers: RwLock::default() }
    }

    pub(super) async fn list(&self) -> Vec<PulledImage> {
        self.images.lock().await.iter().filter(|image| !image.id.is_empty()).cloned().collect()
    }

    /// The names of the pulls that have begun, and whose end is not recorded.
    pub(super) async fn list_unfinished(&self) -> Vec<String> {
        let images = self.images.lock().await;
        images.iter().filter(|image| image.id.is_empty()).flat_map(|image| image.names.clone()).collect()
    }

    /// Records that a pull begins. The caller holds `layers`, so that the pull does not look interrupted.
    pub(super) async fn begin(&self, name: &str) {
        let pull = describe_unfinished(name);
        self.change(|images| {
            if !images.contains(&pull) {
                images.push(pull);
            }
        })
        .await;
    }

    /// Forgets a pull that is not known to have brought an image. The user may pull that next.
    pub(super) async fn abandon(&self, name: &str) {
        let pull = describe_unfinished(name);
        self.change(|images| images.retain(|image| *image != pull)).await;
    }

    /// Records the image that has arrived under `name`, unless another tag shows that the engine had it before.
    /// `retention_name` may be on it already, because a start does not wait for the record.
    pub(super) async fn record(&self, docker: &Docker, name: &str, retention_name: Option<&str>) {
        // The client library cannot parse the containerd store's description of some images, but it can parse the list.
        let listed = match call(docker.list_images(None::<ListImagesOptions>)).await {
            Ok(listed) => listed,
            Err(error) => return tracing::warn!(name, %error, "cannot record a pulled image yet"),
        };
        let Some(image) = listed.iter().find(|image| has_name(&image.repo_tags, &image.repo_digests, name)) else {
            return self.abandon(name).await;
        };
        let is_new = image.repo_tags.iter().all(|tag| {
            tag.contains(['@', '<']) || retention_name.into_iter().chain([name]).any(|own| is_same_name(own, tag))
        });
        let pull = describe_unfinished(name);
        self.change(|images| {
            let position = images.iter().position(|known| *known == pull).unwrap_or(images.len());
            images.retain(|known| *known != pull);
            match images.iter_mut().find(|known| known.id == image.id) {
                Some(known) => _ = known.names.insert(name.to_owned()),
                None if is_new => images.insert(position, PulledImage { id: image.id.clone(), ..pull }),
                None => {}
            }
        })
        .await;
    }

    /// Records that dunlin has given a tag to the image with this digest, if it has pulled that.
    pub(super) async fn add_tag(&self, digest: &str, tag: &str) {
        self.change(|images| {
            let mut arrived = images.iter_mut().filter(|image| !image.id.is_empty());
            if let Some(image) = arrived.find(|image| image.names.iter().any(|name| name.ends_with(digest))) {
                image.names.insert(tag.to_owned());
            }
        })
        .await;
    }

    /// Forgets images that the engine no longer has. The user may pull them next.
    pub(super) async fn forget(&self, ids: &[&str]) {
        self.change(|images| images.retain(|image| !ids.contains(&image.id.as_str()))).await;
    }

    /// Changes the record. If the disk refuses the file, the next change writes all of it.
    async fn change(&self, change: impl FnOnce(&mut Vec<PulledImage>)) {
        let mut images = self.images.lock().await;
        let before = images.clone();
        change(&mut images);
        if *images == before {
            return;
        }
        let path = self.path.clone();
        let after = images.clone();
        let write = move || AtomicFile::new(&path).private().write(&serde_json::to_vec(&after)?, Durability::New);
        if let Err(error) = blocking(write).await {
            tracing::warn!(path = %self.path.display(), %error, "cannot save which images dunlin pulled");
        }
    }
}

fn describe_unfinished(name: &str) -> PulledImage {
    PulledImage { id: String::new(), names: [name.to_owned()].into() }
}

/// True if a listed image has this name. The classic store lists a reference with a digest without its tag.
fn has_name(tags: &[String], digests: &[String], name: &str) -> bool {
    match name.split_once('@') {
        Some((_, digest)) => tags.iter().chain(digests).any(|other| other.ends_with(digest)),
        None => tags.iter().any(|tag| is_same_name(tag, name)),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::{ClusterId, NodeId};

    use super::*;

    #[tokio::test]
    async fn record_keeps_its_bytes_and_outlasts_the_agent() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = AllocDirs::new(dir.path(), ClusterId([1; 16]), NodeId([2; 16])).unwrap();
        let path = dir.path().join("pulled");
        fs::write(&path, r#"[{"id":"a","names":["web:1@sha256:0"]},{"id":"b","names":[]}]"#).unwrap();
        PulledImages::load(&dirs).add_tag("sha256:0", "web:1").await;
        PulledImages::load(&dirs).forget(&["b"]).await;
        assert_eq!(fs::read_to_string(&path).unwrap(), r#"[{"id":"a","names":["web:1","web:1@sha256:0"]}]"#);
    }
}
