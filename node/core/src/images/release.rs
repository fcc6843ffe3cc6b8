//! Decides which images an engine gives up, in which order, and by which names.
//!
//! The engine is the user's. dunlin deletes an image only if it has put the image there, and has given it every name
//! that it has. From any other image it takes only its retention tags, and never the last tag.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::time::Duration;
use serde::{Deserialize, Serialize};

use super::eviction::{Need, Pressure};
use super::stored::{self, StoredImage};
use super::{Reference, short_name};

/// Digits of a digest in a tag, as many as `docker images` shows of an id.
pub const SHORT_DIGEST: usize = 12;
/// Characters of the original tag in a retention tag. A tag has 128 at most.
const MAX_TAG_PREFIX: usize = 96;
/// The age from which a build without a name goes, under each pressure. A younger one may be a stage of a build that is
/// still running. Guesses.
const BUILD_AGES: [(Pressure, Duration); 2] =
    [(Pressure::Low, Duration::from_secs(600)), (Pressure::Critical, Duration::from_secs(10))];

/// The tag that protects an image from `docker image prune`. None if its reference has no digest.
#[must_use]
pub fn retention_tag(image: &str, suffix: &str) -> Option<String> {
    let Reference { tag, digest, .. } = Reference::parse(image);
    let (_, digits) = digest?.split_once(':')?;
    let tag = tag.unwrap_or("sha");
    Some(format!("{tag:.MAX_TAG_PREFIX$}-{digits:.SHORT_DIGEST$}{suffix}"))
}

/// The worth of an image to one node, in the order of eviction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Worth {
    /// No revision names it, or it is the spare of an earlier revision.
    Unused,
    /// Only other nodes run it.
    Spare,
    /// A rollback to an old revision needs it, and a store may still have it.
    OldBuild,
    /// A rollback to an old revision needs it, and its registry may have deleted it.
    OldRollback,
    /// It never goes.
    Needed,
}

/// The worth of each image that a revision names, by its reference.
pub type Worths = BTreeMap<String, Worth>;

impl Worth {
    /// Judges an image that a revision names. `is_spare` is true if this node has no use for it now. A node that has
    /// run an image may have its last copy, so `was_only_fetched` is true only if the node knows that it never did.
    #[must_use]
    pub fn of(image: &str, need: Need, is_spare: bool, was_only_fetched: bool) -> Self {
        match need {
            Need::Current if is_spare => Self::Spare,
            Need::LastRollback | Need::OldRollback if is_spare && was_only_fetched => Self::Unused,
            Need::Current | Need::LastRollback => Self::Needed,
            Need::OldRollback if StoredImage::parse(image).is_some() => Self::OldBuild,
            Need::OldRollback => Self::OldRollback,
        }
    }
}

/// An image that the engine lacked until dunlin pulled it. A node stores these as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PulledImage {
    /// The engine's id of the image. Empty until its pull has ended.
    pub id: String,
    /// The references by which dunlin has pulled it, and the tags that dunlin has given it.
    pub names: BTreeSet<String>,
}

impl PulledImage {
    fn has_name(&self, name: &str) -> bool {
        self.names.iter().any(|own| is_same_name(own, name))
    }

    fn is_in_repository_of(&self, name: &str) -> bool {
        self.names.iter().any(|own| repository_of(own) == repository_of(name))
    }
}

/// An image as the engine lists it.
#[derive(Clone, Debug, Default)]
pub struct EngineImage {
    /// The engine's id of the image.
    pub id: String,
    /// Its tags. The containerd store also lists the references with a digest by which it was pulled.
    pub tags: Vec<String>,
    /// Its references of the form `repository@digest`.
    pub digests: Vec<String>,
    /// The time since it was built.
    pub age: Duration,
    /// True if a deploy has built it.
    pub is_built_by_deploy: bool,
}

/// One step of a release.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Release {
    /// The least pressure at which the step is taken.
    pub pressure: Pressure,
    /// The engine's id of the image.
    pub id: String,
    /// The names to remove, in order. The engine deletes an image with its last name.
    pub names: Vec<String>,
    /// True if these are all of its names.
    pub is_deletion: bool,
}

/// Plans the release of an engine's images, in order. `pulled` is in the order of arrival, and `suffix` ends this
/// cluster's retention tags.
#[must_use]
pub fn plan_releases(images: &[EngineImage], pulled: &[PulledImage], worths: &Worths, suffix: &str) -> Vec<Release> {
    let mut by_key: BTreeMap<String, Worth> = BTreeMap::new();
    let mut needed_tags = BTreeSet::new();
    for (image, worth) in worths.iter().filter(|(_, worth)| **worth > Worth::Unused) {
        let known = by_key.entry(key_of(image)).or_insert(*worth);
        *known = (*known).max(*worth);
        needed_tags.extend(retention_tag(image, suffix));
    }

    let mut steps = Vec::new();
    for image in images {
        let keys = list_keys(image, suffix);
        let worth = keys.iter().filter_map(|key| by_key.get(key).copied()).max().unwrap_or(Worth::Unused);
        let position = pulled.iter().position(|pulled| pulled.id == image.id);
        let since_arrival = position.and_then(|position| pulled.get(position..)).unwrap_or_default();
        let deletion = plan_deletion(image, worth, since_arrival, suffix);
        let untagging = plan_untagging(image, worth == Worth::Unused && deletion.is_none(), &needed_tags, suffix);
        // The newest spare goes first. Two spares that do not fit together would otherwise evict each other in turn.
        let turn = position.map(|position| if worth == Worth::Spare { pulled.len() - position } else { position });
        for step in untagging.into_iter().chain(deletion) {
            steps.push(((step.pressure, worth, turn, core::cmp::Reverse(image.age)), step));
        }
    }
    steps.sort_by_key(|(order, _)| *order);
    steps.into_iter().map(|(_, step)| step).collect()
}

/// The deletion of an image, if it is dunlin's. `since_arrival` begins with its own record, and is empty without one.
fn plan_deletion(image: &EngineImage, worth: Worth, since_arrival: &[PulledImage], suffix: &str) -> Option<Release> {
    let record = since_arrival.first();
    let is_build = image.tags.iter().all(|tag| tag.ends_with(suffix) && tag.starts_with(stored::HOST));
    let is_own = match record {
        Some(record) => {
            // The containerd store can list an image's bare id as its digest. That is no name of a user.
            image.tags.iter().all(|tag| tag.ends_with(suffix) || record.has_name(tag))
                && image.digests.iter().all(|name| *name == image.id || record.is_in_repository_of(name))
        }
        None if image.tags.is_empty() => image.is_built_by_deploy && image.digests.is_empty(),
        None => is_build || has_only_names_of_dunlin(image, suffix),
    };
    if !is_own {
        return None;
    }

    let pressure = match (worth, record) {
        // The last image of a repository stays while there is room, because its stack may be deployed again.
        (Worth::Unused, Some(record)) => {
            let mut later_names = since_arrival.iter().skip(1).flat_map(|later| &later.names);
            if later_names.any(|name| record.is_in_repository_of(name)) { Pressure::None } else { Pressure::Low }
        }
        (Worth::Unused, None) if image.tags.is_empty() => BUILD_AGES.iter().find(|(_, age)| image.age >= *age)?.0,
        (Worth::Unused, None) if is_build => Pressure::None,
        (Worth::Unused, None) | (Worth::Spare | Worth::OldBuild, _) => Pressure::Low,
        (Worth::OldRollback, _) => Pressure::Critical,
        (Worth::Needed, _) => return None,
    };
    let mut names = image.tags.clone();
    // If the engine refuses to remove the last name, a retention tag should be the one that stays.
    names.sort_by_key(|name| name.ends_with(suffix));
    if names.is_empty() {
        names.push(image.id.clone());
    }
    Some(Release { pressure, id: image.id.clone(), names, is_deletion: true })
}

/// True if the names of an image show that dunlin has fetched it. Release 0.4.0 kept no record.
///
/// An image from the cache has retention tags and no digest. The containerd store keeps the name of a pull, which is
/// `repository:tag@digest` for dunlin, while Docker's clients drop the tag. Swarm and other clusters pull as dunlin
/// does, so the image also needs a retention tag of this cluster.
fn has_only_names_of_dunlin(image: &EngineImage, suffix: &str) -> bool {
    let references = image.tags.iter().map(|name| Reference::parse(name));
    let pulls: Vec<Reference<'_>> = references.filter(|name| name.tag.is_some() && name.digest.is_some()).collect();
    let is_of_pull = |name: &str| pulls.iter().any(|pull| *pull == Reference::parse(name) || pull.tagged() == name);
    image.tags.iter().any(|name| name.ends_with(suffix))
        && (image.digests.is_empty() || !pulls.is_empty())
        && image.tags.iter().all(|name| name.ends_with(suffix) || is_of_pull(name))
}

/// The removal of the retention tags that no revision needs, if another tag keeps the image. A tag of the user counts
/// only if the image `is_left_to_user`.
fn plan_untagging(
    image: &EngineImage,
    is_left_to_user: bool,
    needed_tags: &BTreeSet<String>,
    suffix: &str,
) -> Option<Release> {
    let is_needed = |name: &str| Reference::parse(name).tag.is_some_and(|tag| needed_tags.contains(tag));
    let (names, others): (Vec<String>, Vec<String>) =
        image.tags.iter().cloned().partition(|name| name.ends_with(suffix) && !is_needed(name));
    let is_kept = others.iter().any(|name| is_needed(name) || (is_left_to_user && !name.contains('@')));
    if names.is_empty() || !is_kept {
        return None;
    }
    Some(Release { pressure: Pressure::None, id: image.id.clone(), names, is_deletion: false })
}

/// True if two references are equal, but for the parts that an engine adds or omits.
#[must_use]
pub fn is_same_name(one: &str, other: &str) -> bool {
    let one = Reference::parse(one);
    let other = Reference::parse(other);
    short_name(&one.tagged()) == short_name(&other.tagged()) && one.digest == other.digest
}

fn repository_of(name: &str) -> &str {
    short_name(Reference::parse(name).repository)
}

/// The text by which a reference finds its image: the beginning of its digest or id, or else its name.
fn key_of(name: &str) -> String {
    let reference = Reference::parse(name);
    let digits = reference.digest.unwrap_or(name).trim_start_matches("sha256:");
    if reference.digest.is_some() || (digits.len() >= SHORT_DIGEST && digits.bytes().all(|c| c.is_ascii_hexdigit())) {
        return format!("{digits:.SHORT_DIGEST$}");
    }
    short_name(&reference.tagged()).into()
}

/// The keys of all references that find an image.
fn list_keys(image: &EngineImage, suffix: &str) -> Vec<String> {
    let names = image.tags.iter().chain(&image.digests).chain([&image.id]);
    let retained = image.tags.iter().filter_map(|tag| Some(tag.strip_suffix(suffix)?.rsplit_once('-')?.1.into()));
    names.map(|name| key_of(name)).chain(retained).collect()
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec;

    use super::*;
    use crate::images::eviction::GRACE;

    const SUFFIX: &str = "-dunlin0000";

    #[derive(Default)]
    struct Fixture {
        images: Vec<EngineImage>,
        pulled: Vec<PulledImage>,
        worths: Worths,
    }

    impl Fixture {
        fn add(&mut self, id: &str, tags: &[&str]) -> &mut EngineImage {
            let tags = tags.iter().map(ToString::to_string).collect();
            self.images.push(EngineImage { id: id.into(), tags, ..EngineImage::default() });
            self.images.last_mut().unwrap()
        }

        /// Adds an image as a pull into the containerd store leaves it. Its id is the given name.
        fn pull(&mut self, name: &str, worth: Worth) -> &mut EngineImage {
            let pinned = format!("{name}@sha256:{}", self.images.len());
            let retained = format!("{}:{}", repository_of(name), retention_tag(&pinned, SUFFIX).unwrap());
            self.pulled.push(PulledImage { id: name.into(), names: [name.into(), pinned.clone()].into() });
            self.worths.insert(pinned.clone(), worth);
            self.add(name, &[&retained, name, &pinned])
        }

        fn plan(&self) -> Vec<Release> {
            plan_releases(&self.images, &self.pulled, &self.worths, SUFFIX)
        }

        fn list_deletions(&self) -> Vec<String> {
            let deletions = self.plan().into_iter().filter(|step| step.is_deletion);
            deletions.map(|step| format!("{} {:?}", step.id, step.pressure)).collect()
        }
    }

    #[test]
    fn unused_images_go_first_and_those_of_a_rollback_last_and_oldest_first() {
        let mut engine = Fixture::default();
        engine.pull("web:1", Worth::Unused);
        engine.pull("web:2", Worth::OldRollback);
        engine.pull("web:3", Worth::OldRollback);
        engine.pull("web:4", Worth::Needed);
        engine.pull("spare:1", Worth::Spare);
        engine.pull("removed:1", Worth::Unused);
        engine.images.reverse();
        let expected = ["web:1 None", "removed:1 Low", "spare:1 Low", "web:2 Critical", "web:3 Critical"];
        assert_eq!(engine.list_deletions(), expected);
        assert_eq!(engine.plan()[0].names, ["web:1", "web:1@sha256:0", "web:1-0-dunlin0000"]);
    }

    #[test]
    fn spare_whose_digest_is_its_bare_id_goes() {
        let mut engine = Fixture::default();
        let image = engine.pull("web:1", Worth::Spare);
        image.id = "sha256:d7".into();
        image.digests.push("sha256:d7".into());
        engine.pulled[0].id = "sha256:d7".into();
        assert_eq!(engine.list_deletions(), ["sha256:d7 Low"]);
    }

    #[test]
    fn newest_spare_goes_first() {
        let mut engine = Fixture::default();
        engine.pull("small:1", Worth::Spare);
        engine.pull("large:1", Worth::Spare);
        assert_eq!(engine.list_deletions(), ["large:1 Low", "small:1 Low"]);
    }

    #[test]
    fn pulled_image_with_a_name_of_the_user_loses_only_its_retention_tag() {
        let mut engine = Fixture::default();
        engine.pull("web:1", Worth::Unused).tags.push("web:mine".into());
        engine.pull("web:2", Worth::Unused).digests.push("mirror/web@sha256:1".into());
        assert_eq!(engine.list_deletions(), [""; 0]);
        assert_eq!(engine.plan()[0].names, ["web:1-0-dunlin0000"]);
    }

    #[test]
    fn image_of_the_user_keeps_its_last_tag() {
        let mut engine = Fixture::default();
        engine.add("lost its tag", &["web:1-0-dunlin0000"]).digests.push("web@sha256:0".into());
        engine.add("pulled by digest", &["web:sha-1-dunlin0000", "web@sha256:1"]);
        engine.add("dangling", &[]).age = GRACE;
        assert_eq!(engine.plan(), []);
    }

    #[test]
    fn image_without_a_record_goes_if_only_dunlin_can_have_named_it() {
        let mut engine = Fixture::default();
        engine.add("cached", &["web:1-0-dunlin0000"]);
        engine.add("pulled", &["web:2", "web:2@sha256:2", "web:2-2-dunlin0000"]).digests.push("web@sha256:2".into());
        engine.add("of a swarm", &["web:4", "web:4@sha256:4"]).digests.push("web@sha256:4".into());
        engine.add("tagged", &["web:mine", "web:3@sha256:3"]).digests.push("web@sha256:3".into());
        assert_eq!(engine.list_deletions(), ["cached Low", "pulled Low"]);
    }

    #[test]
    fn image_stays_if_a_service_names_it_in_another_way() {
        for other in ["docker.io/library/web:1", "web:other@sha256:0", "sha256:0123456789abcdef"] {
            let mut engine = Fixture::default();
            engine.pull("web:1", Worth::Unused).id = "sha256:0123456789abcdef".into();
            engine.pulled[0].id = "sha256:0123456789abcdef".into();
            assert_eq!(engine.list_deletions().len(), 1);
            engine.worths.insert(other.into(), Worth::Needed);
            assert_eq!(engine.plan(), [], "{other}");
        }
    }

    #[test]
    fn needed_image_loses_the_retention_tags_of_forgotten_revisions() {
        let mut engine = Fixture::default();
        engine.pull("web:2", Worth::Needed).tags.push("web:1-0-dunlin0000".into());
        let names = vec!["web:1-0-dunlin0000".to_string()];
        assert_eq!(
            engine.plan(),
            [Release { pressure: Pressure::None, id: "web:2".into(), names, is_deletion: false }]
        );
    }

    #[test]
    fn builds_go_without_a_record_unless_they_are_young_and_have_no_name() {
        let mut engine = Fixture::default();
        engine.add("unused", &["dunlin.invalid/web:1-0-dunlin0000"]);
        engine.add("old", &["dunlin.invalid/web:1-1-dunlin0000"]);
        engine.worths.insert("dunlin.invalid/web:1@sha256:1".into(), Worth::OldBuild);
        for (id, age) in [("nameless", GRACE), ("young", Duration::from_secs(10)), ("stage", Duration::ZERO)] {
            let image = engine.add(id, &[]);
            image.is_built_by_deploy = true;
            image.age = age;
        }
        assert_eq!(engine.list_deletions(), ["unused None", "nameless Low", "old Low", "young Critical"]);
    }

    #[test]
    fn node_keeps_an_earlier_image_for_a_rollback_unless_it_has_only_fetched_it() {
        let of = |need, was_only_fetched| Worth::of("web:1@sha256:00", need, true, was_only_fetched);
        assert_eq!(of(Need::LastRollback, false), Worth::Needed);
        assert_eq!(of(Need::OldRollback, false), Worth::OldRollback);
        assert_eq!(of(Need::LastRollback, true), Worth::Unused);
    }
}
