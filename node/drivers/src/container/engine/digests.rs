//! Manages the retention tags that protect images pulled by digest.
//!
//! `docker image prune` deletes an image that has no tag. So a node tags what it runs by digest, and removes that tag
//! once no revision names the digest any more.

use std::collections::{BTreeMap, BTreeSet};

use bollard::query_parameters::{ListImagesOptions, RemoveImageOptions, TagImageOptionsBuilder};
use dunlin_core::images::Reference;
use dunlin_core::images::release::{self, SHORT_DIGEST};

use super::Engine;
use crate::Drivers;
use crate::container::calls::{call, inspect_image};

impl Drivers {
    /// The bytes of each of these images that the engine has under its retention tag. None if it does not answer.
    pub async fn measure_images(&self, images: &BTreeSet<String>) -> Option<BTreeMap<String, u64>> {
        let engine = &self.shared.engine;
        let listed = call(engine.client().ok()?.list_images(None::<ListImagesOptions>)).await.ok()?;
        let mut sizes = BTreeMap::new();
        for image in &listed {
            let tags = image.repo_tags.iter().filter_map(|name| Reference::parse(name).tag);
            sizes.extend(tags.map(|tag| (tag, u64::try_from(image.size).unwrap_or(0))));
        }

        let measured = images.iter().filter_map(|image| {
            let reported = *sizes.get(engine.retention_tag(image)?.as_str())?;
            // Docker 28's containerd store omits the unpacked size if it already had a layer in another compression.
            let stored = engine.find_in_store(image).map_or(0, |entry| entry.bytes);
            Some((image.clone(), reported.max(stored)))
        });
        Some(measured.collect())
    }
}

/// Adds `:latest` to an image without a tag or digest. Otherwise the API would pull all tags.
pub(crate) fn with_default_tag(image: &str) -> String {
    let tagged = image.rsplit('/').next().is_some_and(|last| last.contains([':', '@']));
    if tagged { image.to_owned() } else { format!("{image}:latest") }
}

/// Shortens a reference for messages. A full digest of 64 digits would crowd the rest out of a refusal.
pub(super) fn abbreviate(image: &str) -> &str {
    let digits = image.find('@').and_then(|_| image.rfind(':')).map(|colon| colon + 1 + SHORT_DIGEST);
    digits.and_then(|end| image.get(..end)).unwrap_or(image)
}

impl Engine {
    /// The suffix of this cluster's retention tags. Agents of other clusters may use the same engine.
    pub(super) fn tag_suffix(&self) -> String {
        let [a, b, ..] = self.cluster.0;
        format!("-dunlin{a:02x}{b:02x}")
    }

    /// The retention tag of an image. None if its reference has no digest.
    pub(super) fn retention_tag(&self, image: &str) -> Option<String> {
        release::retention_tag(image, &self.tag_suffix())
    }

    /// The repository of an image with its retention tag. None if its reference has no digest.
    pub(super) fn retention_name(&self, image: &str) -> Option<String> {
        Some(format!("{}:{}", Reference::parse(image).repository, self.retention_tag(image)?))
    }

    /// Adds the retention tag to an image that is referenced by digest. A failure only costs a pull later.
    pub(super) async fn retain_image(&self, image: &str) {
        if let Some(tag) = self.retention_tag(image) {
            self.tag_image(image, &tag).await;
        }
    }

    /// Gives an image that was just pulled by digest the tag from the Compose file, as a pull by tag would, so that a
    /// deploy without a registry finds it. The tag is never taken from an image without a retention tag.
    pub(super) async fn move_plain_tag(&self, image: &str) {
        let Reference { repository, tag: Some(tag), digest: Some(digest) } = Reference::parse(image) else { return };
        let (Ok(docker), Some(current)) = (self.client(), self.retention_tag(image)) else { return };
        let plain = format!("{repository}:{tag}");
        let may_move = match inspect_image(&docker, &plain).await {
            Ok(found) => {
                let has_tag = |end: &str| found.repo_tags.iter().flatten().any(|name| name.ends_with(end));
                has_tag(&self.tag_suffix()) && !has_tag(&current)
            }
            Err(error) => super::status(&error) == Some(404),
        };
        if may_move {
            self.pulled.add_tag(digest, &plain).await;
            self.tag_image(image, tag).await;
        }
    }

    /// Removes the Compose file's tag from an earlier image, after `image` came from the cache. A deploy from this node
    /// could otherwise pin the earlier one. The tag is never taken from an image without a retention tag.
    pub(super) async fn remove_stale_plain_tag(&self, image: &str) {
        let Reference { repository, tag: Some(tag), digest: Some(_) } = Reference::parse(image) else { return };
        let (Ok(docker), Some(current)) = (self.client(), self.retention_tag(image)) else { return };
        let plain = format!("{repository}:{tag}");
        let suffix = self.tag_suffix();
        let Ok(found) = inspect_image(&docker, &plain).await else { return };
        let names = found.repo_tags.unwrap_or_default();
        let is_retained = names.len() > 1 && names.iter().any(|name| name.ends_with(&suffix));
        let is_current = names.iter().any(|name| name.ends_with(&current));
        if is_retained
            && !is_current
            && let Err(error) = call(docker.remove_image(&plain, None::<RemoveImageOptions>, None)).await
        {
            tracing::warn!(image = plain, %error, "the engine kept a stale tag, so a deploy may pin an earlier image");
        }
    }

    async fn tag_image(&self, image: &str, tag: &str) {
        let Ok(docker) = self.client() else { return };
        let options = TagImageOptionsBuilder::default().repo(Reference::parse(image).repository).tag(tag).build();
        if let Err(error) = call(docker.tag_image(image, Some(options))).await {
            tracing::warn!(image, tag, %error, "the engine did not tag an image, so a prune may delete it");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_without_tag_means_latest() {
        assert_eq!(with_default_tag("nginx"), "nginx:latest");
        assert_eq!(with_default_tag("registry.example:5000/a/web"), "registry.example:5000/a/web:latest");
        for whole in ["nginx:1.29", "registry.example:5000/web:2", "web@sha256:00"] {
            assert_eq!(with_default_tag(whole), whole);
        }
    }
}
