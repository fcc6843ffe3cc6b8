//! Stops an allocation whose claim lost against another node's claim.
//!
//! The first process of a container ignores signals for which it has no handler yet. A container that is stopped right
//! after its start would therefore hold its ports for the whole grace period.

use alloc::format;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Phase, Workload};
use dunlin_gossip::time::Instant;

use super::OwnAllocation;
use super::uptime::MIN_UPTIME;
use crate::contract::Outputs;
use crate::data::homes::keeps_data;
use crate::engine::Node;
use crate::text::node_name;

impl OwnAllocation {
    /// True for a container that has just started, was never ready, and writes no persistent data.
    fn has_nothing_to_save(&self, now: Instant) -> bool {
        let Some(spec) = self.spec().filter(|spec| matches!(spec.workload, Workload::Docker(_))) else { return false };
        let is_young = self.record.phase == Phase::Starting || now.since(self.started) < MIN_UPTIME;
        is_young && !self.record.ready_once && self.job().is_none() && !keeps_data(&self.record.replica, spec)
    }
}

impl Node {
    /// Gives an allocation up because the claim of `winner` is the better one.
    pub(crate) fn yield_claim(&mut self, id: AllocId, winner: NodeId, now: Instant, out: &mut Outputs) {
        if let Some(own) = self.owned.map.get_mut(&id) {
            own.has_short_grace = own.has_nothing_to_save(now);
        }
        self.stop(id, &format!("{} holds the claim that wins", node_name(&self.view, winner)), now, out);
    }
}
