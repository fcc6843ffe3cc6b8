//! Keeps the images of the host on which a first deploy finds data.
//!
//! Docker Compose runs the image that its host has, however far the tag has moved. The registry's image could migrate
//! that data, of which no copy exists yet. A later deploy that follows the tag is an update that can be undone.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Service, ServiceName};

use super::{LocalImage, Lookup, Pinning, PullPolicy, Reference, unpinned};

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::tests::{name, running, service};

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
