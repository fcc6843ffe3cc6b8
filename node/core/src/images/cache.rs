//! Decisions of the pull-through cache: which images of a registry the nodes share, and which node pulls each.
//!
//! Only an image with a digest is shared, since a tag may move between two pulls. A store lists its copy under the
//! whole reference, `NAME:TAG@DIGEST`. The name of a pushed image has no `@`, so a copy never hides a registry's tag.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DriverKind, Mode, Service};
use dunlin_placement::{Candidate, ConstraintSet, orders_misfit};

use super::stored;
use crate::view::View;

/// The most nodes that this node requests a pull from before it pulls the image itself.
const MAX_PULLERS: usize = 3;

/// The name and the digest of a registry's image, or of a store's copy of one. None if the reference has no digest, or
/// names a pushed image.
#[must_use]
pub fn split(reference: &str) -> Option<(&str, &str)> {
    reference.split_once('@').filter(|_| stored::split(reference).is_none())
}

/// The name and the digest of a service's image, if the service may get it from a registry.
pub(super) fn pinned_image(service: &Service) -> Option<(&str, &str)> {
    split(&service.spec.workload.image().filter(|image| image.may_pull())?.image)
}

/// True if the services with these modes may run on several nodes together.
fn has_several_replicas<'a>(modes: impl Iterator<Item = &'a Mode>) -> bool {
    let replicas = |mode: &Mode| match mode {
        Mode::Replicated(count) => *count,
        Mode::Global | Mode::GlobalJob(_) => u32::MAX,
        Mode::Job(job) => job.completions,
        Mode::Cron(cron) => cron.job.completions,
    };
    modes.map(replicas).fold(0, u32::saturating_add) > 1
}

/// True if a node is up, and uses the same variant of an image as this node.
fn is_alike(view: &View, node: NodeId) -> bool {
    let platform_of = |node: NodeId| Some(&view.nodes().get(&node)?.header.as_deref()?.platform);
    // Hosts that all report `arm` may need different variants of an image.
    let platform = platform_of(view.me()).filter(|platform| platform.arch != "arm");
    view.is_up(node) && platform.is_some() && platform_of(node) == platform
}

/// True if a node runs a ready replica of the image with this digest.
fn has_ready_replica(view: &View, node: NodeId, digest: &str) -> bool {
    view.services().iter().any(|(key, current)| {
        pinned_image(&current.service).is_some_and(|(_, pinned)| pinned == digest)
            && view.of_service(key).any(|(at, _, it)| at == node && it.ready && it.revision == current.revision)
    })
}

/// From which nodes this node gets a registry's image.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CachePlan {
    /// The nodes to ask for a pull, in order. If there are none, this node pulls by itself.
    pub pullers: Vec<NodeId>,
    /// The other nodes that need the image, and so can pass its layers on.
    pub receivers: Vec<NodeId>,
}

impl CachePlan {
    /// Plans how this node gets the image with this digest.
    #[must_use]
    pub fn new(view: &View, digest: &str) -> Self {
        let mut plan = Self::without_homes(view, digest);
        // A home needs the image before its standby does, and may have had it for long.
        let mut homes = BTreeSet::new();
        for group in view.data_groups().values().filter(|it| view.is_at_home(it) && is_alike(view, it.home)) {
            let images = view.images_of(&view.data_set(group.home, group.members.keys()));
            if images.keys().any(|image| split(image).is_some_and(|(_, pinned)| pinned == digest)) {
                homes.insert(group.home);
            }
        }

        // All other nodes ask the homes, so a home asks no node that may wait for one.
        let mut first: Vec<NodeId> = homes.iter().copied().collect();
        first.sort_by_cached_key(|node| stored::rank(*node, digest));
        first = first.into_iter().take_while(|node| *node != view.me()).take(MAX_PULLERS).collect();
        let is_home = homes.contains(&view.me());
        plan.pullers.retain(|node| !first.contains(node) && (!is_home || has_ready_replica(view, *node, digest)));
        plan.pullers.splice(..0, first);
        plan
    }

    fn without_homes(view: &View, digest: &str) -> Self {
        let uses_image = |service: &Service| pinned_image(service).is_some_and(|(_, pinned)| pinned == digest);
        let users: Vec<_> = view.services().iter().filter(|(_, current)| uses_image(&current.service)).collect();
        if !has_several_replicas(users.iter().map(|(_, current)| &current.service.mode)) {
            // A node with a ready replica has the image, so it waits for no other.
            let mut pullers = Vec::new();
            for (key, current) in users {
                let ready =
                    view.of_service(key).filter(|(.., alloc)| alloc.ready && alloc.revision == current.revision);
                pullers.extend(ready.map(|(node, ..)| node).filter(|node| *node != view.me() && is_alike(view, *node)));
            }
            return Self { pullers, receivers: Vec::new() };
        }
        let mut eligible = BTreeSet::new();
        let mut receivers = BTreeSet::new();
        for (key, current) in users {
            let spec = &current.service.spec;
            let constraints = ConstraintSet::of(&current.service.spec);
            let may_run = |candidate: &Candidate<'_>| {
                candidate.header.drivers.contains(&DriverKind::Docker)
                    && constraints.violated(candidate.node, candidate.header).is_none()
                    && orders_misfit(spec, candidate.orders).is_none()
            };
            eligible.extend(view.each_candidate().filter(may_run).map(|candidate| candidate.node));
            let live = view.of_service(key).filter(|(_, _, alloc)| alloc.phase.is_live());
            receivers.extend(live.map(|(node, _, _)| node));
        }
        eligible.retain(|node| is_alike(view, *node));
        receivers.retain(|node| is_alike(view, *node));
        Self::among(view.me(), digest, eligible, receivers)
    }

    /// A node sends requests only to nodes that come before it in the image's rendezvous order. So no two nodes wait
    /// for each other, even if they disagree on which nodes are eligible.
    fn among(me: NodeId, digest: &str, eligible: BTreeSet<NodeId>, receivers: BTreeSet<NodeId>) -> Self {
        let in_order = |nodes: BTreeSet<NodeId>| {
            let mut nodes: Vec<NodeId> = nodes.into_iter().filter(|node| *node != me).collect();
            nodes.sort_by_cached_key(|node| stored::rank(*node, digest));
            nodes
        };
        let mut pullers = in_order(eligible);
        pullers.truncate(MAX_PULLERS);
        pullers.retain(|node| stored::rank(*node, digest) < stored::rank(me, digest));
        Self { pullers, receivers: in_order(receivers) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_registry_image_with_a_digest_is_cached() {
        assert_eq!(split("host:5000/web:1@sha256:00"), Some(("host:5000/web:1", "sha256:00")));
        assert_eq!(split("web:1"), None);
        assert_eq!(split("dunlin.invalid/web:1@sha256:00"), None);
    }

    #[test]
    fn replicas_of_all_services_with_an_image_count_together() {
        let is_shared = |modes: &[Mode]| has_several_replicas(modes.iter());
        assert!(!is_shared(&[Mode::Replicated(1), Mode::Replicated(0)]));
        assert!(is_shared(&[Mode::Replicated(1), Mode::Replicated(1)]));
        assert!(is_shared(&[Mode::Global, Mode::Global]));
    }

    #[test]
    fn one_node_pulls_and_all_others_ask_it_first() {
        let nodes: BTreeSet<NodeId> = (0..10).map(|n| NodeId([n; 16])).collect();
        let pullers = |me: &NodeId| CachePlan::among(*me, "sha256:00", nodes.clone(), BTreeSet::new()).pullers;
        let (pulling, asking): (Vec<NodeId>, Vec<NodeId>) = nodes.iter().partition(|me| pullers(me).is_empty());
        assert_eq!(pulling.len(), 1);
        assert!(asking.iter().all(|me| pullers(me)[0] == pulling[0]));
        assert!(nodes.iter().all(|me| pullers(me).iter().all(|asked| !pullers(asked).contains(me))));
    }
}
