//! Pins the image tags of a deploy to digests, so that all nodes run the same image under one revision.
//!
//! A service keeps the image that it runs, unless its file names another or a [`PullPolicy`] asks for the registry's.
//!
//! The shell sends the queries from [`Pinning::lookups`] to a registry, and passes the answers to [`Pinning::apply`]. A
//! pinned specification has `name:tag@digest` as its image, which agents of every version can pull. The label
//! [`WRITTEN_LABEL`] keeps the reference as written.

pub mod cache;
pub mod eviction;
pub mod found;
pub mod last;
pub mod origin;
pub mod release;
pub mod spares;
pub mod stored;
pub mod uploads;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DriverKind, Image, Service, ServiceName, ServiceSpec, StackName, Workload};
use dunlin_gossip::time::Wall;
use serde::{Deserialize, Serialize};

pub use self::eviction::in_use;
use crate::contract::{RUN_OF_LABEL, RegistryRejection};
use crate::revisions::renew_dependents;
use crate::text::listed;
use crate::view::View;

/// The label in which a pinned specification keeps the image reference from the Compose file.
pub const WRITTEN_LABEL: &str = "dunlin.image";
/// The label of an image that a deploy has built. Its value is the image's name.
pub const BUILT_LABEL: &str = "org.dunlin.built";

/// An image reference, split into its parts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Reference<'a> {
    /// `[HOST[:PORT]/]NAME`.
    pub repository: &'a str,
    /// The tag, if one is written.
    pub tag: Option<&'a str>,
    /// `ALGORITHM:HEX`, if one is written.
    pub digest: Option<&'a str>,
}

impl<'a> Reference<'a> {
    /// Splits `[HOST[:PORT]/]NAME[:TAG][@DIGEST]`.
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        let (named, digest) = text.split_once('@').map_or((text, None), |(named, digest)| (named, Some(digest)));
        // A colon before a slash belongs to the registry's port.
        let tagged = named.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
        let (repository, tag) = tagged.map_or((named, None), |(repository, tag)| (repository, Some(tag)));
        Self { repository, tag, digest }
    }

    /// True if the reference begins with the host of a registry.
    #[must_use]
    pub fn names_registry(&self) -> bool {
        self.repository.split_once('/').is_some_and(|(first, _)| first.contains(['.', ':']) || first == "localhost")
    }

    /// `repository:tag`, where no tag means `latest`.
    #[must_use]
    pub fn tagged(&self) -> String {
        format!("{}:{}", self.repository, self.tag.unwrap_or("latest"))
    }
}

/// A repository's name without the prefixes that Docker omits and Podman includes.
#[must_use]
pub fn short_name(repository: &str) -> &str {
    let name = repository.trim_prefix("docker.io/");
    name.trim_prefix("library/")
}

/// When a deploy asks the registry for a tag's digest: `pull_policy`. `never` is part of the specification.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PullPolicy {
    /// At every deploy, even if the engine has built an image under that tag.
    Always,
    /// Only if neither the service nor the engine has an image of that tag yet.
    Missing,
    /// At the first deploy in each period of so many seconds, counted from 1970.
    EverySeconds(u64),
}

/// Which local image with the tag makes the registry query unnecessary.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalImage {
    /// None: the registry is always queried.
    Ignored,
    /// An image that was built or imported. Docker Hub may have an unrelated image under the same short name.
    IfBuilt,
    /// Any local image.
    Preferred,
}

/// A query to an engine for the digest of a tag.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Lookup {
    /// `repository:tag`.
    pub image: String,
    /// Which local image of the engine may answer the query.
    pub local: LocalImage,
}

/// An engine's answer to a [`Lookup`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resolved {
    /// The digest of the image's index, or of its only manifest.
    Digest(String),
    /// The image was built or imported on that host, and has no digest.
    Built,
    /// The registry gave no digest.
    Failed {
        /// The registry's or the engine's words, for people.
        reason: String,
        /// True if the registry has answered that it has no such image, or none for this cluster.
        is_absent: bool,
        /// True if the registry rejects the cluster's login.
        is_login_rejected: bool,
    },
}

/// The cluster state that a deploy needs to pin the images of one stack.
#[derive(Clone, Debug, Default)]
pub struct Pinning {
    /// Live nodes that have a container engine, this node first.
    pub engines: Vec<NodeId>,
    /// The image that each service of the stack runs now, or is about to run in a wave.
    running: BTreeMap<ServiceName, String>,
    /// The jobs of `compose run` among these services. No deploy updates their images.
    one_off: BTreeSet<ServiceName>,
    /// When each service last gave up an image, by its digest.
    replaced: BTreeMap<(ServiceName, String), Wall>,
    last_deploy: Wall,
    now: Wall,
}

impl Pinning {
    /// Reads what a stack runs now.
    #[must_use]
    pub fn new(view: &View, stack: &StackName, now: Wall) -> Self {
        let in_force = view.services_of(stack).map(|(key, current)| (key, &current.service));
        let running = in_force
            .chain(view.all_staged().filter(|(key, _)| key.stack == *stack))
            .filter_map(|(key, service)| Some((key.service.clone(), service.spec.workload.image()?.image.clone())));
        let last_deploy = view.stacks().get(stack).map(|(_, manifest)| manifest.deployed.wall()).unwrap_or_default();

        let mut one_off = BTreeSet::new();
        let mut replaced = BTreeMap::new();
        for (key, current) in view.services_of(stack) {
            if current.service.spec.labels.contains_key(RUN_OF_LABEL) {
                one_off.insert(key.service.clone());
            }
            let kept = view.kept(key).map(|(_, kept)| (&kept.service, kept.hlc));
            // An automatic rollback writes no record, so the revision that has failed is still the last one written.
            let written = view.last_written(key).map(|(_, service)| (service, current.hlc));
            for (service, hlc) in kept.chain(written) {
                let Some(old) = digest(&service.spec) else { continue };
                if digest(&current.service.spec) != Some(old) {
                    let at = replaced.entry((key.service.clone(), old.to_string())).or_default();
                    *at = hlc.wall().max(*at);
                }
            }
        }
        Self { engines: engines(view), running: running.collect(), one_off, replaced, last_deploy, now }
    }

    /// The lookups that this deploy needs.
    #[must_use]
    pub fn lookups(
        &self,
        services: &BTreeMap<ServiceName, Service>,
        policies: &BTreeMap<ServiceName, PullPolicy>,
    ) -> BTreeSet<Lookup> {
        let lookup = |(name, service): (&ServiceName, &Service)| {
            self.lookup(name, Reference::parse(unpinned(&service.spec)?), policies.get(name))
        };
        services.iter().filter_map(lookup).collect_set()
    }

    fn lookup(&self, name: &ServiceName, image: Reference<'_>, policy: Option<&PullPolicy>) -> Option<Lookup> {
        let running = self.running_tag(name, image);
        let local = match policy {
            Some(PullPolicy::Missing) | None if running.is_some() => return None,
            // Services with one tag run one version, as they do on one engine.
            None if self.last_digest(name, image).is_some() => return None,
            Some(PullPolicy::Missing) => LocalImage::Preferred,
            Some(PullPolicy::EverySeconds(seconds)) => {
                let period = |at: Wall| at.0.checked_div(seconds.saturating_mul(1_000));
                let is_fresh = period(self.now).is_some() && period(self.now) == period(self.last_deploy);
                if is_fresh && running.is_some_and(|running| running.digest.is_some()) {
                    return None;
                }
                LocalImage::Ignored
            }
            None if !image.names_registry() => LocalImage::IfBuilt,
            Some(PullPolicy::Always) | None => LocalImage::Ignored,
        };
        Some(Lookup { image: image.tagged(), local })
    }

    /// The image that a service runs now, if it has the same tag.
    fn running_tag(&self, name: &ServiceName, image: Reference<'_>) -> Option<Reference<'_>> {
        let running = Reference::parse(self.running.get(name)?);
        Some(running).filter(|running| running.tagged() == image.tagged())
    }

    /// The digest that the last deploy chose for a tag: for this service, or for another if this one did not use the
    /// tag.
    fn last_digest(&self, name: &ServiceName, image: Reference<'_>) -> Option<&str> {
        let mut others = self.running.keys().filter(|other| !self.one_off.contains(*other));
        match self.running_tag(name, image) {
            Some(running) => running.digest,
            None => others.find_map(|other| self.running_tag(other, image)?.digest),
        }
    }

    /// The upload that a service runs under this name.
    fn running_upload(&self, name: &ServiceName, written: &str) -> Option<&String> {
        let running = self.running.get(name)?;
        let (uploaded, _) = stored::split(running)?;
        stored::store_name(written).is_ok_and(|wanted| uploads::is_upload_of(uploaded, &wanted)).then_some(running)
    }

    /// Refuses a deploy with the policy `always` if the registry has answered, and has refused the image. The deploy
    /// would otherwise succeed with the old one.
    ///
    /// # Errors
    /// The registry rejects the login, or no longer gives out a tag that the stack runs.
    pub fn check_refusals(
        &self,
        services: &BTreeMap<ServiceName, Service>,
        policies: &BTreeMap<ServiceName, PullPolicy>,
        answers: &BTreeMap<Lookup, Resolved>,
    ) -> Result<(), RegistryRejection> {
        for (name, service) in services.iter().filter(|(name, _)| policies.get(*name) == Some(&PullPolicy::Always)) {
            let Some(image) = unpinned(&service.spec).map(Reference::parse) else { continue };
            let answer = self.lookup(name, image, policies.get(name)).and_then(|lookup| answers.get(&lookup));
            if let Some(Resolved::Failed { reason, is_absent, is_login_rejected }) = answer
                && (*is_login_rejected || (*is_absent && self.last_digest(name, image).is_some()))
            {
                return Err(RegistryRejection::PullRefused { image: image.tagged(), error: reason.clone() });
            }
        }
        Ok(())
    }

    /// Refuses a deploy if the user has asked for a pull, and the registry does not answer. The `pull_policy` of a file
    /// is no such request, so that an outage blocks no other change.
    ///
    /// # Errors
    /// A service of `required` would keep an image that may be outdated. One that runs an upload may have no registry.
    pub fn check_answers(
        &self,
        services: &BTreeMap<ServiceName, Service>,
        policies: &BTreeMap<ServiceName, PullPolicy>,
        required: &BTreeSet<ServiceName>,
        answers: &BTreeMap<Lookup, Resolved>,
    ) -> Result<(), RegistryRejection> {
        for (name, service) in services.iter().filter(|(name, _)| required.contains(*name)) {
            let written = unpinned(&service.spec).filter(|written| self.running_upload(name, written).is_none());
            let Some(lookup) = written.and_then(|it| self.lookup(name, Reference::parse(it), policies.get(name)))
            else {
                continue;
            };
            let error = match answers.get(&lookup) {
                Some(Resolved::Digest(_) | Resolved::Built | Resolved::Failed { is_absent: true, .. }) => continue,
                Some(Resolved::Failed { reason, .. }) => reason.clone(),
                None => "no answer in time".to_string(),
            };
            return Err(RegistryRejection::PullFailed { image: lookup.image, error });
        }
        Ok(())
    }

    /// The digest of each tag that this deploy has followed for some service.
    fn list_pulled<'a>(
        &self,
        services: &BTreeMap<ServiceName, Service>,
        policies: &BTreeMap<ServiceName, PullPolicy>,
        answers: &'a BTreeMap<Lookup, Resolved>,
    ) -> BTreeMap<String, &'a str> {
        let mut pulled = BTreeMap::new();
        for (name, policy) in policies.iter().filter(|(_, policy)| **policy != PullPolicy::Missing) {
            if let Some(image) = services.get(name).and_then(|service| unpinned(&service.spec))
                && let Some(lookup) = self.lookup(name, Reference::parse(image), Some(policy))
                && let Some(Resolved::Digest(digest)) = answers.get(&lookup)
            {
                pulled.insert(lookup.image, digest.as_str());
            }
        }
        pulled
    }

    /// Pins the services and returns the warnings. A lookup without an answer keeps the digest of the last deploy, so
    /// that a registry that is down changes no revision.
    pub fn apply(
        &self,
        services: &mut BTreeMap<ServiceName, Service>,
        policies: &BTreeMap<ServiceName, PullPolicy>,
        answers: &BTreeMap<Lookup, Resolved>,
    ) -> Vec<String> {
        let pulled = self.list_pulled(services, policies, answers);
        let mut by_tag = ImagesByReason::new();
        let mut kept = ImagesByReason::new();
        for (name, service) in services.iter_mut() {
            let Some(written) = unpinned(&service.spec).map(ToString::to_string) else { continue };
            let image = Reference::parse(&written);
            let lookup = self.lookup(name, image, policies.get(name));
            let answer = lookup.as_ref().and_then(|lookup| answers.get(lookup));
            let (digest, reason) = match answer {
                Some(Resolved::Digest(digest)) => (Some(digest.as_str()), None),
                Some(Resolved::Built) => (None, None),
                Some(Resolved::Failed { reason, .. }) => (self.last_digest(name, image), Some(reason.as_str())),
                // A pull moves the tag for all its services, or new code would run without its new migration.
                None if !policies.contains_key(name)
                    && let Some(digest) = pulled.get(&image.tagged()) =>
                {
                    (Some(*digest), None)
                }
                None => (self.last_digest(name, image), None),
            };
            let Some(digest) = digest else {
                // `--pull always` also covers the services whose images no registry has.
                if let Some(upload) = self.running_upload(name, &written)
                    && let Workload::Docker(container) = &mut service.spec.workload
                {
                    container.image.clone_from(upload);
                    kept.entry(reason).or_default().insert(written.clone());
                    continue;
                }
                // Only the first deploy of a local image says that it has no digest. A failed lookup is always news.
                let has_failed = lookup.is_some() && answer != Some(&Resolved::Built);
                if has_failed || self.running_tag(name, image).is_none_or(|running| running.digest.is_some()) {
                    by_tag.entry(reason).or_default().insert(written.clone());
                }
                continue;
            };
            if lookup.is_some() && !matches!(answer, Some(Resolved::Digest(_))) {
                kept.entry(reason).or_default().insert(written.clone());
            }
            pin(&mut service.spec, &written, digest);
        }
        renew_dependents(services);
        // The deploy's own check already reports that no node has an engine.
        if self.engines.is_empty() {
            return Vec::new();
        }
        let mut warnings = warn(by_tag, "no registry digest for", "each node runs the image it has under that tag");
        warnings.extend(warn(kept, "no registry answers for", "the digest of the last deploy stays"));
        warnings
    }
}

/// Gives a container the digest for the image that its file names as `written`.
pub fn pin(spec: &mut ServiceSpec, written: &str, digest: &str) {
    if let Workload::Docker(container) = &mut spec.workload {
        container.image = format!("{}@{digest}", Reference::parse(written).tagged());
        spec.labels.insert(WRITTEN_LABEL.to_string(), written.to_string());
    }
}

/// Images as written in the file, by the reason why their lookups failed, if one is known.
type ImagesByReason<'a> = BTreeMap<Option<&'a str>, BTreeSet<String>>;

/// Makes one warning for each reason.
fn warn(images: ImagesByReason<'_>, what: &str, outcome: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    for (reason, images) in images {
        let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
        warnings.push(format!("{what} {}; {outcome}{reason}", listed(images.into_iter().collect())));
    }
    warnings
}

/// The live nodes that have a container engine, this node first.
#[must_use]
pub fn engines(view: &View) -> Vec<NodeId> {
    let has_engine = |node: &NodeId| {
        let header = view.nodes().get(node).and_then(|known| known.header.as_deref());
        view.is_up(*node) && header.is_some_and(|header| header.drivers.contains(&DriverKind::Docker))
    };
    let mut engines: Vec<NodeId> = view.nodes().keys().copied().filter(has_engine).collect();
    engines.sort_by_key(|node| *node != view.me());
    engines
}

/// The image of a specification, unless it has a digest already or is never pulled.
fn unpinned(spec: &ServiceSpec) -> Option<&str> {
    let image = spec.workload.image().filter(|image| image.may_pull())?;
    Some(image.image.as_str()).filter(|image| Reference::parse(image).digest.is_none())
}

/// The image reference of a container, as written in the Compose file.
#[must_use]
pub fn as_written<'a>(spec: &'a ServiceSpec, image: &'a Image) -> &'a str {
    let stored_name = || Some(stored::split(&image.image)?.0);
    spec.labels.get(WRITTEN_LABEL).map(String::as_str).or_else(stored_name).unwrap_or(&image.image)
}

/// The digest of a specification's image, if it has one.
#[must_use]
pub fn digest(spec: &ServiceSpec) -> Option<&str> {
    Reference::parse(&spec.workload.image()?.image).digest
}

#[cfg(test)]
pub(crate) mod tests;
