//! Collects the newest files of this node's containers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use dunlin_gossip::model::{AllocId, Phase, ReplicaKey, Workload};

use super::Node;
use crate::data::originals::list_mounted;

/// The files that a started container should have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WantedFiles {
    /// The container's replica.
    pub replica: ReplicaKey,
    /// The number of its run. A start may have been under way while the content changed.
    pub attempt: u32,
    /// Its workload, with the newest content.
    pub workload: Workload,
    /// The sources of its shipments that follow an original.
    pub followed: BTreeSet<String>,
}

impl Node {
    /// The files of the started containers that follow an original, or did so and return to the deployed content.
    #[must_use]
    pub fn list_wanted_files(&self, was_following: impl Fn(AllocId) -> bool) -> BTreeMap<AllocId, WantedFiles> {
        let mut wanted = BTreeMap::new();
        for (id, own) in self.owned.iter() {
            let has_started = matches!(own.record.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy);
            let Some(spec) = own.spec().filter(|_| has_started) else { continue };
            let replica = &own.record.replica;
            let is_following = self.view.originals_of(&replica.service, spec).next().is_some();
            // A container that a rollout is about to replace keeps what it has.
            let is_current = self.view.wanted(replica).is_some_and(|current| current.revision == own.record.revision);
            if is_following || (is_current && was_following(*id)) {
                let workload = self.view.with_newest_files(&replica.service, spec);
                let followed = list_mounted(&self.view, &replica.service, spec).into_keys().collect();
                wanted.insert(*id, WantedFiles { replica: replica.clone(), attempt: own.attempt, workload, followed });
            }
        }
        wanted
    }
}
