//! Gives up allocations when the node has fewer resources than they reserve.

use dunlin_gossip::time::Instant;
use dunlin_placement::Room;

use crate::allocation::OwnAllocation;
use crate::contract::Outputs;
use crate::engine::Node;
use crate::view::{held, offered};

impl Node {
    /// Gives up allocations until the rest fits, which is needed only if the node has shrunk. The lowest priority goes
    /// first, then allocations that can run elsewhere, then the youngest. Pending allocations count too, because they
    /// could never start otherwise.
    pub(crate) fn shed(&mut self, now: Instant, out: &mut Outputs) {
        let capacity = offered(&self.config.header);
        if self.view.nodes().get(&self.me).is_some_and(|known| !capacity.holds(&known.reserved())) {
            self.release_learnt(now);
        }
        loop {
            let live = self.owned.map.iter().filter(|(_, own)| own.record.phase.is_live());
            let sum = live.clone().fold(Room::default(), |sum, (_, own)| sum.plus(&held(&own.record)));
            if capacity.holds(&sum) {
                return;
            }
            let priority = |own: &OwnAllocation| own.spec().map_or(i32::MIN, |spec| spec.priority);
            let key = |own: &OwnAllocation| (priority(own), own.is_bound(), core::cmp::Reverse(own.record.epoch));
            let Some(id) = live.min_by_key(|(_, own)| key(own)).map(|(id, _)| *id) else { return };
            self.stop(id, "the node has less to give than before", now, out);
        }
    }
}
