//! Tracks strays: workloads that run here without a claim.

use dunlin_gossip::model::{AllocId, Slot};

use super::{OwnAllocation, OwnAllocations};

impl OwnAllocations {
    /// True if an allocation at an old revision should keep running, because strays block every start here. Once a
    /// stray has survived a stop, only replicas that cannot run elsewhere keep running.
    pub(crate) fn should_outlast_strays(&self, id: AllocId) -> bool {
        let is_bound = |own: &OwnAllocation| matches!(own.record.replica.slot, Slot::Node(_));
        let stays = self.strays.values().any(|stray| stray.stays);
        let own = self.map.get(&id).filter(|own| own.may_run());
        !self.strays.is_empty() && own.is_some_and(|own| !stays || is_bound(own))
    }
}
