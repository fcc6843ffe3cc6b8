//! Gives up allocations when the node has fewer resources than they reserve.

use dunlin_gossip::time::Instant;

use super::Own;
use crate::contract::Outputs;
use crate::engine::Node;
use crate::placement::Room;
use crate::view::{held, offered};

impl Node {
    /// Gives up what no longer fits, the least important first, of that what could run elsewhere, and the youngest of
    /// these. Only a node that shrank has such. What only waits to start goes as well: it would never have room.
    pub(crate) fn shed(&mut self, now: Instant, out: &mut Outputs) {
        let gives = offered(&self.config.header);
        if self.view.nodes().get(&self.me).is_some_and(|known| !gives.holds(&known.reserved)) {
            self.give_back(now);
        }
        loop {
            let live = self.owned.map.iter().filter(|(_, own)| own.record.phase.is_live());
            let sum = live.clone().fold(Room::default(), |sum, (_, own)| sum.plus(&held(&own.record)));
            if gives.holds(&sum) {
                return;
            }
            let priority = |own: &Own| own.spec().map_or(i32::MIN, |spec| spec.priority);
            let key = |own: &Own| (priority(own), own.is_bound(), core::cmp::Reverse(own.record.epoch));
            let Some(id) = live.min_by_key(|(_, own)| key(own)).map(|(id, _)| *id) else { return };
            self.stop(id, "the node has less to give than before", now, out);
        }
    }
}
