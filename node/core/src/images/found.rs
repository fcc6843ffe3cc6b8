//! Keeps the images of the host on which a first deploy finds data.
//!
//! Docker Compose runs the image that its host has, however far the tag has moved. The registry's image could migrate
//! that data, of which no copy exists yet. The next deploy follows the tag, and is an update that can be undone.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Service, ServiceName, Workload};

use super::{LocalImage, Lookup, Pinning, PullPolicy, Reference, Resolved, WRITTEN_LABEL, digest, pin, unpinned};
use crate::data::deploy::apply::renew_dependents;
use crate::data::deploy::{Decided, Note};

/// The new services that get their digest from a registry, each with its image as the file has it.
pub type Followers = BTreeMap<ServiceName, String>;

/// The question which image the host of found data has for a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Inquiry {
    /// The service.
    pub service: ServiceName,
    /// Its image, as the file has it.
    pub image: String,
    /// The node that has the data.
    pub home: NodeId,
    /// That node's name.
    pub home_name: String,
}

impl Inquiry {
    /// The query for the home's engine.
    #[must_use]
    pub fn lookup(&self) -> Lookup {
        Lookup { image: Reference::parse(&self.image).tagged(), local: LocalImage::Preferred }
    }
}

impl Pinning {
    /// The services that may keep a host's image. Call it before [`Self::apply`].
    ///
    /// Compose follows the tag too if `pull_policy` is `always` or a period. A service that joins others with the same
    /// tag gets their image.
    #[must_use]
    pub fn list_followers(
        &self,
        services: &BTreeMap<ServiceName, Service>,
        policies: &BTreeMap<ServiceName, PullPolicy>,
    ) -> Followers {
        let follower = |(name, service): (&ServiceName, &Service)| {
            let image = unpinned(&service.spec)?;
            let is_new = !self.running.contains_key(name)
                && self.running.keys().all(|other| self.running_tag(other, Reference::parse(image)).is_none());
            let keeps_local = matches!(policies.get(name), None | Some(PullPolicy::Missing));
            (is_new && keeps_local).then(|| (name.clone(), image.to_string()))
        };
        services.iter().filter_map(follower).collect_map()
    }
}

/// Gives the services the images that their homes have reported, and adds a note for each that is not the registry's.
pub fn keep_images(decided: &mut Decided, answers: Vec<(Inquiry, Option<Resolved>)>) {
    for (Inquiry { service, image, home_name: node, .. }, answer) in answers {
        let Some(spec) = decided.services.get_mut(&service).map(|service| &mut service.spec) else { continue };
        // Without a digest, the home runs its own image anyway.
        let Some(of_registry) = digest(spec).map(ToString::to_string) else { continue };
        let note = match answer {
            Some(Resolved::Digest(local)) if local == of_registry => continue,
            Some(Resolved::Digest(local)) => {
                pin(spec, &image, &local);
                Note::ImageKept { image, node }
            }
            // No registry has the home's image, so only the tag leads to it.
            Some(Resolved::Built) => {
                spec.labels.remove(WRITTEN_LABEL);
                if let Workload::Docker(container) = &mut spec.workload {
                    container.image.clone_from(&image);
                }
                Note::ImageKept { image, node }
            }
            Some(Resolved::Failed { .. }) | None => Note::ImageNotKept { image, node },
        };
        if !decided.notes.contains(&note) {
            decided.notes.push(note);
        }
    }
    renew_dependents(&mut decided.services);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::tests::{name, running, service};

    /// The image of `web`, the notes and the warnings, if the registry has `sha256:18` and the home gives this answer.
    fn keep(answer: Option<Resolved>) -> (String, Vec<String>, Vec<String>) {
        let mut web = service("app");
        pin(&mut web.spec, "app", "sha256:18");
        let services = [(name("web"), web)].into();
        let mut decided = Decided { services, homes: Vec::new(), detached: Vec::new(), notes: Vec::new() };
        let inquiry =
            Inquiry { service: name("web"), image: "app".into(), home: NodeId([1; 16]), home_name: "oslo".into() };
        keep_images(&mut decided, Vec::from([(inquiry, answer)]));
        let image = decided.services[&name("web")].spec.workload.image().expect("a container").image.clone();
        (image, decided.remarks().collect(), decided.warnings().collect())
    }

    #[test]
    fn older_image_of_the_home_is_kept_with_a_note() {
        let (image, notes, _) = keep(Some(Resolved::Digest("sha256:16".into())));
        assert_eq!(image, "app:latest@sha256:16");
        assert!(notes.concat().contains("to update it, deploy again"), "{notes:?}");
    }

    #[test]
    fn current_image_of_the_home_needs_no_note() {
        let kept = keep(Some(Resolved::Digest("sha256:18".into())));
        assert_eq!(kept, ("app:latest@sha256:18".into(), Vec::new(), Vec::new()));
    }

    #[test]
    fn image_that_no_registry_has_runs_by_its_tag() {
        assert_eq!(keep(Some(Resolved::Built)).0, "app");
    }

    #[test]
    fn silent_home_causes_a_warning() {
        let (_, _, warnings) = keep(None);
        assert!(warnings.concat().contains("may migrate the data"), "{warnings:?}");
    }

    #[test]
    fn only_new_services_that_compose_would_not_pull_are_followers() {
        let is_follower = |pinning: Pinning, service_name: &str, image: &str, policy: Option<PullPolicy>| {
            let policies = policy.map(|policy| (name(service_name), policy)).into_iter().collect();
            !pinning.list_followers(&[(name(service_name), service(image))].into(), &policies).is_empty()
        };
        assert!(is_follower(running(None), "web", "app", None));
        assert!(is_follower(running(None), "web", "app", Some(PullPolicy::Missing)));
        assert!(!is_follower(running(None), "web", "app", Some(PullPolicy::Always)));
        assert!(!is_follower(running(None), "web", "app@sha256:18", None));
        assert!(!is_follower(running(Some("old:1@sha256:01")), "web", "app", None));
        assert!(!is_follower(running(Some("app:latest@sha256:16")), "worker", "app", None));
    }
}
