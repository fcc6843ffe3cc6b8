//! Stops an allocation whose claim lost against another node's claim.
//!
//! The first process of a container ignores signals for which it has no handler yet. A container that is stopped right
//! after its start would therefore hold its ports for the whole grace period.

use alloc::format;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::AllocId;
use dunlin_gossip::time::Instant;

use crate::contract::Outputs;
use crate::engine::Node;
use crate::text::node_name;

impl Node {
    /// Gives an allocation up because the claim of `winner` is the better one.
    pub(crate) fn yield_claim(&mut self, id: AllocId, winner: NodeId, now: Instant, out: &mut Outputs) {
        if let Some(own) = self.owned.map.get_mut(&id) {
            own.has_short_grace = own.has_nothing_to_save(now);
        }
        self.stop(id, &format!("{} runs this replica instead", node_name(&self.view, winner)), now, out);
    }
}
