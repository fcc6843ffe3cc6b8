//! Lets a new claim take over the claim of a fuller node, for rebalancing.

use alloc::boxed::Box;
use alloc::string::String;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, RebalanceSource};
use dunlin_gossip::time::{Duration, Instant};

use super::{Call, OwnAllocation, OwnAllocations, Urgency};
use crate::contract::ClaimEvent;

/// A replica that is not ready here after this time stays on its old node.
const RELIEF_TIMEOUT: Duration = Duration::from_secs(300);

/// The claim on another node that an own allocation takes over for rebalancing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Relieves {
    pub(crate) node: NodeId,
    pub(crate) alloc: AllocId,
    /// The deadline by which the own allocation must be ready.
    pub(crate) until: Instant,
}

impl OwnAllocation {
    /// Starts the time in which it has to become ready, if its record takes over another claim.
    pub(crate) fn begin_relief(&mut self, now: Instant) {
        if let Some(from) = self.record.relieves.as_deref().filter(|_| !self.record.ready_once) {
            self.relieves = Some(Relieves { node: from.node, alloc: from.alloc, until: now + RELIEF_TIMEOUT });
        }
    }

    /// True while this allocation takes over the claim `alloc` of `node`, and therefore does not yield to it.
    pub(crate) fn is_to_relieve(&self, node: NodeId, alloc: AllocId, now: Instant) -> bool {
        let relieved = self.relieves.filter(|relieves| (relieves.node, relieves.alloc) == (node, alloc));
        !self.record.ready_once && relieved.is_some_and(|relieves| now < relieves.until)
    }
}

impl OwnAllocations {
    /// Records that a new claim takes over the claim `from`.
    pub(crate) fn relieve(&mut self, call: &mut Call<'_>, id: AllocId, from: RebalanceSource, detail: String) {
        let Some(own) = self.map.get_mut(&id) else { return };
        own.record.relieves = Some(Box::new(from));
        own.begin_relief(call.now);
        own.record.detail.clone_from(&detail);
        own.record.ready_once |= planted(Bug::RelievedAtOnce);

        let replica = own.record.replica.clone();
        self.publish(call, id, Urgency::Now);
        call.report(&replica, ClaimEvent::Rebalanced { detail });
    }
}
