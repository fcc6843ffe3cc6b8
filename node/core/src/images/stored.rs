//! Decisions about the images that nodes keep in their own stores: names, which nodes keep a copy, and when to push.
//!
//! A specification names such an image `dunlin.invalid/NAME:TAG@DIGEST`. That host never resolves (RFC 6761), so an
//! agent without a store fails to pull it, and never runs another image in its place.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DriverKind, Phase, Service, Workload};
use serde::{Deserialize, Serialize};

use super::{PullPolicy, Reference, Resolved, cache, short_name, unpinned};
use crate::contract::ImageRejection;
use crate::text::{node_name, replica_text};
use crate::view::View;

/// The beginning of every reference to a stored image.
pub const HOST: &str = "dunlin.invalid/";
/// The longest name. Engines allow 255 characters with the host, and 128 for a tag.
const MAX_NAME: usize = 200;
/// The largest read-only file or folder that is shipped through the stores. Each start of a replica writes a copy.
pub const MAX_STORED_FILES: u64 = 256 << 20;

/// An image in the nodes' stores. It displays as the reference for a specification.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct StoredImage {
    /// `repository:tag`, as [`store_name`] gives it.
    pub name: String,
    /// The digest of its manifest or index.
    pub digest: String,
}

impl StoredImage {
    /// Reads the image of a specification. None if it comes from a registry or an engine.
    #[must_use]
    pub fn parse(reference: &str) -> Option<Self> {
        split(reference).map(|(name, digest)| Self { name: name.to_string(), digest: digest.to_string() })
    }
}

impl core::fmt::Display for StoredImage {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{HOST}{}@{}", self.name, self.digest)
    }
}

/// The name and the digest in the reference of a stored image.
pub(super) fn split(reference: &str) -> Option<(&str, &str)> {
    reference.strip_prefix(HOST)?.split_once('@')
}

/// The name that an image has in the stores: `repository:tag`, with `_` for the colon of a registry's port.
///
/// # Errors
/// The text is not an image name, or has a digest.
pub fn store_name(written: &str) -> Result<String, ImageRejection> {
    let Reference { repository, tag, digest } = Reference::parse(written);
    let repository = short_name(repository).replace(':', "_");
    let tag = tag.unwrap_or("latest");
    let is_word = |word: &str| {
        word.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
            && word.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
    };
    let name = format!("{}:{tag}", repository.to_ascii_lowercase());
    let is_valid = digest.is_none() && repository.split('/').all(is_word) && is_word(tag) && name.len() <= MAX_NAME;
    if is_valid { Ok(name) } else { Err(ImageRejection::InvalidName { text: written.to_string() }) }
}

/// The name of the image that carries a file or folder: `files/LAST-PART:HASH-OF-THE-PATH`.
#[must_use]
pub fn files_name(path: &str) -> String {
    let last = path.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    let words: Vec<&str> = last.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let last = if words.is_empty() { "path".to_string() } else { words.join("-") };
    format!("files/{last:.64}:{:08x}", hash64(path.as_bytes()) >> 32)
}

/// True for a name that [`files_name`] can give.
#[must_use]
pub fn is_files_name(name: &str) -> bool {
    let is_hash = |tag: &str| tag.len() == 8 && tag.bytes().all(|byte| byte.is_ascii_hexdigit());
    name.starts_with("files/") && Reference::parse(name).tag.is_some_and(is_hash)
}

/// The stored images that carry files of a container.
pub fn files_of(workload: &Workload) -> impl Iterator<Item = StoredImage> {
    workload.shipments().iter().filter_map(|shipment| StoredImage::parse(shipment.tree.as_stored()?))
}

/// All stored images that a service needs: its own, and those that carry its files.
pub(crate) fn needed_by(service: &Service) -> impl Iterator<Item = StoredImage> {
    let own = service.spec.workload.image().and_then(|container| StoredImage::parse(&container.image));
    own.into_iter().chain(files_of(&service.spec.workload))
}

/// The name under which a deploy looks for a service's image in the stores. None if the service's image has a digest,
/// or its `pull_policy` is `always` or `never`.
#[must_use]
pub fn name_to_look_up(service: &Service, policy: Option<&PullPolicy>) -> Option<String> {
    store_name(unpinned(&service.spec).filter(|_| policy != Some(&PullPolicy::Always))?).ok()
}

/// A node's position in the order of nodes for an image (rendezvous hashing).
pub(super) fn rank(node: NodeId, digest: &str) -> u64 {
    hash64(&[node.0.as_slice(), digest.as_bytes()].concat())
}

/// A node's report on an image name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Presence {
    /// Its store has an image of that name.
    pub in_store: bool,
    /// Its engine has an image of that name.
    pub in_engine: bool,
}

/// A live node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its name.
    pub name: String,
    /// Its CPU architecture, if it has a container engine.
    pub engine: Option<String>,
}

/// A replica that may be waiting for a stored or cached image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Waiting {
    /// `stack/service.slot`.
    pub replica: String,
    /// The node that has claimed it.
    pub node: NodeId,
    /// The image of the revision in force. A cached image has the name and the digest that it has in its registry.
    pub image: StoredImage,
}

/// The facts about the cluster that a node's store needs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StoreFacts {
    /// The live nodes, this one included.
    pub members: BTreeMap<NodeId, Member>,
    /// The stored images of all revisions that run, are about to run, or can be rolled back to.
    pub in_use: BTreeSet<StoredImage>,
    /// The digests of the registries' images that such revisions name.
    pub pinned: BTreeSet<String>,
    /// The names of those images, as [`store_name`] gives them.
    pub pinned_names: BTreeSet<String>,
    /// The services that run or are about to run each digest.
    pub services: BTreeMap<String, Vec<String>>,
    /// The replicas that do not yet run the stored or cached image of their service.
    pub waiting: Vec<Waiting>,
    /// True if the cluster has backups, which take images only from the stores.
    pub has_backups: bool,
}

impl StoreFacts {
    /// Reads the facts.
    #[must_use]
    pub fn new(view: &View) -> Self {
        let mut facts = Self { has_backups: !view.backup_targets().is_empty(), ..Self::default() };
        for (node, known) in view.nodes().iter().filter(|(node, _)| view.is_up(**node)) {
            let with_engine = known.header.as_deref().filter(|header| header.drivers.contains(&DriverKind::Docker));
            let engine = with_engine.map(|header| header.platform.arch.clone());
            facts.members.insert(*node, Member { name: node_name(view, *node), engine });
        }
        facts.in_use = view.all_revisions().flat_map(|service| needed_by(service)).collect_set();
        facts.in_use.extend(view.contents.list_stored().filter_map(StoredImage::parse));
        for (name, digest) in view.all_revisions().filter_map(|service| cache::pinned_image(service)) {
            facts.pinned.insert(digest.to_string());
            facts.pinned_names.extend(store_name(name));
        }
        let needs = view.services().iter().flat_map(|(key, current)| {
            let pinned = cache::pinned_image(&current.service)
                .map(|(name, digest)| StoredImage { name: name.to_string(), digest: digest.to_string() });
            let contents = view.originals_of(key, &current.service.spec).filter_map(|it| view.content_of(it));
            let newest = contents.filter_map(|(_, content)| StoredImage::parse(content.tree.as_stored()?));
            let edited = newest.filter(|image| needed_by(&current.service).all(|deployed| deployed != *image));
            needed_by(&current.service).chain(edited).chain(pinned).map(move |image| (key, current, image))
        });
        for (key, current, image) in needs {
            facts.services.entry(image.digest.clone()).or_default().push(key.to_string());
            for (node, _, alloc) in view.of_service(key).filter(|(_, _, alloc)| alloc.phase.is_live()) {
                if matches!(alloc.phase, Phase::Pending | Phase::Starting) || alloc.revision != current.revision {
                    let replica = replica_text(view, &alloc.replica);
                    facts.waiting.push(Waiting { replica, node, image: image.clone() });
                }
            }
        }
        for (key, service) in view.all_staged() {
            for image in needed_by(service) {
                let users = facts.services.entry(image.digest).or_default();
                if !users.contains(&key.to_string()) {
                    users.push(key.to_string());
                }
            }
        }
        facts
    }

    /// The other live nodes in an order that depends on the image and is the same on all nodes (rendezvous hashing).
    ///
    /// A node that has the image offers it to these nodes in order, until one keeps a copy. So the first two nodes end
    /// up with copies, and a node that needs the image tries them first.
    #[must_use]
    pub fn peers_in_order(&self, me: NodeId, digest: &str) -> Vec<NodeId> {
        let mut peers: Vec<NodeId> = self.members.keys().copied().filter(|node| *node != me).collect();
        peers.sort_by_cached_key(|node| rank(*node, digest));
        peers
    }

    /// Checks that some node can run an image. A cluster without engines passes, since it may get a suitable one later.
    /// An image that only carries files has no architecture and passes too.
    ///
    /// # Errors
    /// All engines have other architectures.
    pub fn check_architecture(&self, name: &str, architecture: &str) -> Result<(), ImageRejection> {
        let offered: BTreeSet<&str> = self.members.values().filter_map(|member| member.engine.as_deref()).collect_set();
        if architecture.is_empty() || offered.is_empty() || offered.contains(architecture) {
            return Ok(());
        }
        let offered = offered.into_iter().collect::<Vec<_>>().join(", ");
        Err(ImageRejection::WrongArchitecture { name: name.to_string(), built_for: architecture.to_string(), offered })
    }

    /// True if an image whose engine does not know its origin counts as built. `answers` are the registry's, one for
    /// each digest of the image.
    ///
    /// Without an answer it counts as built, so that the image at hand runs. The exception is a name that the cluster
    /// already gets from a registry: an outage of that registry must not replace replicas.
    #[must_use]
    pub fn counts_as_built(&self, name: &str, answers: &[Option<Resolved>]) -> bool {
        let is_absent = |answer: &Option<Resolved>| matches!(answer, Some(Resolved::Failed { is_absent: true, .. }));
        if answers.iter().any(|answer| matches!(answer, Some(Resolved::Digest(_)))) {
            return false;
        }
        answers.iter().all(is_absent) || !store_name(name).is_ok_and(|name| self.pinned_names.contains(&name))
    }

    /// True if a deploy should push an image that was built on the deploying host.
    ///
    /// True if the name was pushed before, or if an engine or the backups would lack the image. An image that users
    /// loaded on each host is not pushed if that could break a node: one that did not reply (it may have no store), or
    /// one that has its own image for another architecture.
    #[must_use]
    pub fn should_push(&self, architecture: &str, answers: &BTreeMap<NodeId, Presence>) -> bool {
        if answers.values().any(|answer| answer.in_store) {
            return true;
        }
        let mut is_lacking = false;
        for (node, member) in &self.members {
            let Some(processor) = &member.engine else { continue };
            match answers.get(node) {
                None => return false,
                Some(answer) if processor != architecture && answer.in_engine => return false,
                Some(answer) => is_lacking |= processor == architecture && !answer.in_engine,
            }
        }
        is_lacking || self.has_backups
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(engines: &[Option<&str>]) -> StoreFacts {
        let member = |(n, engine): (u8, &Option<&str>)| {
            (NodeId([n; 16]), Member { name: format!("n{n}"), engine: engine.map(ToString::to_string) })
        };
        StoreFacts { members: (0..).zip(engines).map(member).collect(), ..StoreFacts::default() }
    }

    #[test]
    fn spellings_of_a_name_give_one_name_in_the_store() {
        for written in ["web", "web:latest", "docker.io/library/web"] {
            assert_eq!(store_name(written).as_deref(), Ok("web:latest"));
        }
        assert_eq!(store_name("host:5000/web:1").as_deref(), Ok("host_5000/web:1"));
        for invalid in ["", "../web", "web:", "a b", "web@sha256:00"] {
            assert!(store_name(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn reference_of_a_stored_image_keeps_its_form() {
        let image = StoredImage { name: "web:1".into(), digest: "sha256:00".into() };
        assert_eq!(image.to_string(), "dunlin.invalid/web:1@sha256:00");
        assert_eq!(StoredImage::parse(&image.to_string()), Some(image));
        assert_eq!(StoredImage::parse("web:1@sha256:00"), None);
    }

    #[test]
    fn all_nodes_order_their_peers_alike() {
        let facts = cluster(&[None; 6]);
        let all = facts.peers_in_order(NodeId([9; 16]), "sha256:00");
        assert_eq!(facts.peers_in_order(all[0], "sha256:00"), all[1..]);
    }

    #[test]
    fn image_for_an_architecture_that_no_engine_has_is_refused() {
        let facts = cluster(&[Some("amd64"), None]);
        assert_eq!(facts.check_architecture("web:1", "amd64"), Ok(()));
        assert!(facts.check_architecture("web:1", "arm64").is_err());
    }

    #[test]
    fn image_counts_as_built_unless_a_registry_has_it_or_had_its_name() {
        let failed = |is_absent| Some(Resolved::Failed { reason: String::new(), is_absent, is_login_rejected: false });
        let facts = StoreFacts { pinned_names: ["redis:7".to_string()].into(), ..StoreFacts::default() };
        assert!(!facts.counts_as_built("web", &[failed(true), Some(Resolved::Digest("sha256:00".into()))]));
        assert!(facts.counts_as_built("web", &[failed(false)]));
        assert!(facts.counts_as_built("redis:7", &[failed(true)]));
        assert!(!facts.counts_as_built("redis:7", &[failed(false)]));
    }

    #[test]
    fn deploy_pushes_only_where_that_breaks_no_node() {
        let answer = |in_store, in_engine| Some(Presence { in_store, in_engine });
        let has = answer(false, true);
        let lacks = answer(false, false);
        let stores = answer(true, true);
        for (third, answers, expected) in [
            (Some("amd64"), [has, has, has], false),
            (Some("amd64"), [has, has, stores], true),
            (Some("amd64"), [has, has, lacks], true),
            (Some("amd64"), [has, lacks, None], false),
            (Some("arm64"), [has, lacks, has], false),
            (None, [has, has, lacks], false),
        ] {
            let given = (0..).zip(answers).filter_map(|(n, answer)| Some((NodeId([n; 16]), answer?))).collect();
            let facts = cluster(&[Some("amd64"), Some("amd64"), third]);
            assert_eq!(facts.should_push("amd64", &given), expected, "{third:?} {answers:?}");
        }
    }
}
