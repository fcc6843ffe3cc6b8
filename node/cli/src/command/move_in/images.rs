//! Gives each service the image that its container runs, whatever the tag stands for by now.

use std::time::Duration;

use dunlin_api::{LookUpDigest, percent_encode};
use dunlin_core::images::origin::Origin;
use dunlin_core::images::stored::{StoredImage, store_name};
use dunlin_core::images::{self, Reference, short_name};
use dunlin_gossip::model::{ServiceSpec, Workload};

use crate::client::Client;
use crate::command::image::{self, engine};
use crate::failure::{Failure, Kind};

/// The tag for an image whose own has moved to a newer one. An engine may not find it by its digest without a tag.
const KEPT_TAG: &str = "moved-in";
const TAG_TIMEOUT: Duration = Duration::from_secs(30);

/// The image of one or more services.
#[derive(Debug)]
pub(super) struct KeptImage {
    /// Its name, as the file has it.
    pub(super) written: String,
    /// Its id in the local engine.
    pub(super) id: String,
    way: Way,
    /// A name to give it in the local engine.
    new_tag: Option<String>,
}

/// How the nodes get an image.
#[derive(Debug)]
enum Way {
    /// As the file says: by its digest, or by its name without a pull.
    AsWritten,
    /// From its registry.
    Registry {
        digest: String,
        /// False if the registry lacks that digest, refuses the cluster, or does not answer.
        is_offered: bool,
        /// True if the tag stands for another image there.
        has_update: bool,
    },
    /// Through the cluster's store. Until the upload, the reference has the local id as its digest.
    Upload { reference: String },
}

/// The facts about a service that decide how the nodes get its image.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub(super) written: &'a str,
    /// The image of its container, or `written` if it has no container.
    pub(super) local: &'a str,
    pub(super) has_build: bool,
    pub(super) may_pull: bool,
}

impl KeptImage {
    /// Asks the local engine and the registry, and changes nothing.
    pub(super) fn choose(client: &Client, wanted: Wanted<'_>) -> Result<Self, Failure> {
        let Wanted { written, local, has_build, may_pull } = wanted;
        let found = engine::inspect_as(local, written).map_err(|error| {
            let remedy = "`docker compose up -d` gets it, and creates its container";
            Failure::new(Kind::Failed, format!("cannot read the image {written} from the engine: {error}"), remedy)
        })?;
        let id = found.body.id;
        let of_tag = engine::inspect_as(written, written).ok().map(|image| image.body.id);
        let has_tag = of_tag.as_ref() == Some(&id);
        let name = Reference::parse(written);
        let kept = |way, new_tag| Ok(Self { written: written.to_owned(), id: id.clone(), way, new_tag });
        if name.digest.is_some() || (!may_pull && !has_build && has_tag) {
            return kept(Way::AsWritten, None);
        }

        let look_up = |image: String| client.get(LookUpDigest { image }).map(|found| found.digest);
        let (candidates, is_pulled) = match found.origin {
            _ if !may_pull => (Vec::new(), false),
            Origin::Pulled(digest) => (vec![digest], true),
            // Without the registry's word, a deploy takes only a name with a registry's host for a pulled image.
            Origin::Unknown(digests) => (digests, name.names_registry() && !has_build),
            // The containerd store forgets the repository of an image that has lost its tag, but its id is its digest.
            Origin::Built if !has_tag && !has_build => (vec![id.clone()], false),
            Origin::Built => (Vec::new(), false),
        };
        let current = if candidates.is_empty() { None } else { look_up(name.tagged())? };
        let mut offered = current.clone().filter(|current| candidates.contains(current));
        for digest in &candidates {
            if offered.is_none() {
                offered = look_up(format!("{}@{digest}", name.repository))?;
            }
        }

        let is_offered = offered.is_some();
        if let Some(digest) = offered.or_else(|| candidates.into_iter().next().filter(|_| is_pulled)) {
            let has_update = current.is_some_and(|current| current != digest);
            let new_tag = (!has_tag).then(|| format!("{}:{KEPT_TAG}", name.repository));
            return kept(Way::Registry { digest, is_offered, has_update }, new_tag);
        }
        let stored = store_name(written).map_err(|_| Failure::failed(format!("{written} is no name of an image")))?;
        let reference = StoredImage { name: stored, digest: id.clone() }.to_string();
        // Version 1 of Compose names a build `shop_web`. A later deploy would build `shop-web` anew if it found none.
        kept(Way::Upload { reference }, (has_build && of_tag.is_none()).then(|| name.tagged()))
    }

    /// Tags and uploads the image, as far as that is needed.
    pub(super) fn provide(&mut self, client: &Client) -> Result<(), Failure> {
        if let Some(name) = &self.new_tag {
            let Reference { repository, tag, .. } = Reference::parse(name);
            let query = format!("repo={}&tag={}", percent_encode(repository), tag.unwrap_or_default());
            engine::call("POST", &format!("images/{}/tag?{query}", self.id), "", TAG_TIMEOUT)
                .map_err(|error| Failure::failed(format!("cannot tag the image {name}: {error}")))?;
        }
        if let Way::Upload { reference } = &mut self.way {
            *reference = image::push_as(client, &self.id, &self.written)?;
        }
        Ok(())
    }

    /// Makes a service run this image.
    pub(super) fn apply(&self, spec: &mut ServiceSpec) {
        match (&self.way, &mut spec.workload) {
            (Way::Registry { digest, .. }, _) => images::pin(spec, &self.written, digest),
            (Way::Upload { reference }, Workload::Docker(container)) => container.image.clone_from(reference),
            (Way::Upload { .. }, Workload::Exec(_)) | (Way::AsWritten, _) => {}
        }
    }

    /// The image's cell in the plan.
    pub(super) fn describe(&self) -> String {
        let upload = if matches!(self.way, Way::Upload { .. }) { ", to be uploaded" } else { "" };
        format!("{} ({}{upload})", self.written, image::short_digest(&self.id))
    }

    /// True if the tag stands for another image in the registry.
    pub(super) const fn has_update(&self) -> bool {
        matches!(self.way, Way::Registry { has_update: true, .. })
    }

    /// True if other hosts would fail to pull the image.
    pub(super) const fn is_withheld(&self) -> bool {
        matches!(self.way, Way::Registry { is_offered: false, .. })
    }
}

/// True if a container was created from the image name that the file has. One that was created by an id counts too.
pub(super) fn is_same_name(of_container: &str, written: &str) -> bool {
    let parts = |text| {
        let Reference { repository, tag, digest } = Reference::parse(text);
        (short_name(repository), digest.or(tag).unwrap_or("latest"))
    };
    of_container.starts_with("sha256:") || parts(of_container) == parts(written)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_compared_without_their_default_parts() {
        assert!(is_same_name("docker.io/library/postgres:latest", "postgres"));
        assert!(is_same_name("postgres@sha256:16", "postgres:16@sha256:16"));
        assert!(!is_same_name("postgres:16", "postgres:17"));
    }
}
