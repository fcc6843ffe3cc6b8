//! Decides which images a node fetches before it needs them, so that it starts a lost node's replica at once.
//!
//! Placement chooses among the [`K`] nodes that rank first for a replica, so each of those keeps the image. Only a
//! reference with a digest is fetched: a bare tag may name another image in a registry.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Image, Mode, ReplicaKey, ServiceSpec};
use dunlin_placement::rank::{rank, replica_hash};
use dunlin_placement::{Candidate, K, WaitingReplica, misfit};

use super::Reference;
use super::stored::StoredImage;
use crate::view::View;

/// The images that a node has no use for, unless it takes a replica over.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Spares {
    /// All of them, of earlier revisions too.
    pub unused: BTreeSet<String>,
    /// Those that it should have, the most likely to be needed first.
    pub wanted: Vec<String>,
}

/// True if a node can get an image by itself. A stored one comes from other nodes, whatever its `pull_policy`.
pub(crate) fn can_fetch(image: &Image) -> bool {
    image.may_pull() || StoredImage::parse(&image.image).is_some()
}

impl Spares {
    /// Lists the spare images of the view's own node. The image of a service with data is none: its standby needs it.
    #[must_use]
    pub fn new(view: &View) -> Self {
        let candidates = view.candidates();
        let mut places: BTreeMap<&String, usize> = BTreeMap::new();
        // The images that this node gets anyway.
        let mut own = BTreeSet::new();
        for group in view.data_groups().values().filter(|group| group.standby == Some(view.me())) {
            own.extend(view.images_of(&view.data_set(group.home, group.members.keys())).into_keys());
        }
        let mut used = own.clone();
        for (key, current) in view.services() {
            let spec = &current.service.spec;
            let Some(container) = spec.workload.image() else { continue };
            let is_spare = matches!(current.service.mode, Mode::Replicated(_))
                && can_fetch(container)
                && Reference::parse(&container.image).digest.is_some()
                && view.ties(key, spec).is_empty()
                && view.of_service(key).all(|(node, ..)| node != view.me());
            let earlier = view.kept(key).filter_map(|(_, kept)| Some(&kept.service.spec.workload.image()?.image));
            if !is_spare {
                if view.of_service(key).any(|(node, _, alloc)| node == view.me() && alloc.phase.is_live()) {
                    own.insert(container.image.clone());
                }
                used.extend(earlier.chain([&container.image]).cloned());
                continue;
            }
            // No other node runs the image of a stopped service, so this node may have its last copy.
            if view.of_service(key).all(|(.., alloc)| !alloc.phase.is_live()) {
                used.insert(container.image.clone());
            }
            for image in earlier {
                places.entry(image).or_insert(K);
            }
            let best = places.entry(&container.image).or_insert(K);
            for (owner, _, alloc) in view.of_service(key) {
                if alloc.ready && alloc.revision == current.revision {
                    *best = find_place(view, &candidates, &alloc.replica, spec, owner).min(*best);
                }
            }
        }
        let mut wanted: Vec<(usize, &String)> = places.iter().map(|(image, place)| (*place, *image)).collect();
        // A job or a service with data that shares an image may never come to this node.
        wanted.retain(|(place, image)| *place < K && !own.contains(*image));
        wanted.sort_unstable();
        places.retain(|image, _| !used.contains(*image));
        Self {
            wanted: wanted.into_iter().map(|(_, image)| image.clone()).collect(),
            unused: places.into_keys().cloned().collect(),
        }
    }
}

/// The number of nodes that rank before this one for a replica whose owner is lost. It is [`K`] at most, and if the
/// replica does not fit here.
fn find_place(
    view: &View,
    candidates: &[Candidate<'_>],
    replica: &ReplicaKey,
    spec: &ServiceSpec,
    owner: NodeId,
) -> usize {
    let fits =
        |candidate: &Candidate<'_>| misfit(&WaitingReplica { replica, spec, refused_by: &[] }, candidate).is_none();
    let hash = replica_hash(replica);
    let Some(own) = view.own_candidate() else { return K };
    let own_rank = rank(hash, own.hash, own.weight);
    let earlier =
        candidates.iter().filter(|other| other.node != owner && rank(hash, other.hash, other.weight) < own_rank);
    let place = earlier.filter(|other| fits(other)).take(K).count();
    if place < K && fits(&own) { place } else { K }
}
