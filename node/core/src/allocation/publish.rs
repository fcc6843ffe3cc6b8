//! The rules for publishing allocations and refusals.

use alloc::string::{String, ToString};

use dunlin_gossip::model::{Phase, Refusal, RefusalReason, ReplicaKey, RevisionId, ServiceKey, Slot};

use super::{OwnAllocation, OwnAllocations};

/// The text of a refusal that blames the revision. None if the node merely lacks room, a port or a driver.
pub(crate) fn revision_fault(reason: &RefusalReason) -> Option<String> {
    let is_full = matches!(reason, RefusalReason::NoRoom | RefusalReason::PortTaken(_) | RefusalReason::NoDriver);
    (!is_full).then(|| reason.to_string())
}

impl OwnAllocations {
    /// True while one replica retries a revision that failed to start here. The service's other replicas wait for the
    /// result.
    pub(crate) fn is_retrying_start(&self, service: &ServiceKey, revision: RevisionId) -> bool {
        let first = ReplicaKey { service: service.clone(), slot: Slot::Number(0) };
        let mut refusals = self.refusals.range(first..).take_while(|(replica, _)| replica.service == *service);
        let is_start = |refusal: &Refusal| matches!(refusal.reason, RefusalReason::StartFailed(_));
        let tries = |own: &OwnAllocation| {
            let is_begun = matches!(own.record.phase, Phase::Pending | Phase::Starting);
            is_begun && own.record.revision == revision && own.record.replica.service == *service
        };
        refusals.any(|(_, refusal)| refusal.revision == revision && is_start(refusal)) && self.map.values().any(tries)
    }
}
