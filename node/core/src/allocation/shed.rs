//! Chooses the allocations to give up when the node has fewer resources than they reserve.

use core::cmp::Reverse;

use dunlin_gossip::model::{AllocId, NodeHeader};
use dunlin_placement::Room;

use super::{Call, OwnAllocation, OwnAllocations};
use crate::view::{held, offered};

impl OwnAllocations {
    /// Releases learnt reservations if the node lacks room for them, so that a guess makes no replica stop.
    pub(crate) fn release_learnt_if_overcommitted(&mut self, call: &mut Call<'_>) {
        let capacity = offered(&call.config.header);
        if call.view.nodes().get(&call.config.me).is_some_and(|known| !capacity.holds(&known.reserved())) {
            self.release_learnt(call);
        }
    }

    /// The next allocation to give up. None if all fit. The lowest priority goes first, then allocations that can run
    /// elsewhere, then the youngest. Pending allocations count too, because they could never start otherwise.
    pub(crate) fn select_to_shed(&self, header: &NodeHeader) -> Option<AllocId> {
        let live = self.map.iter().filter(|(_, own)| own.record.phase.is_live());
        let sum = live.clone().fold(Room::default(), |sum, (_, own)| sum.plus(&held(&own.record)));
        if offered(header).holds(&sum) {
            return None;
        }
        let priority = |own: &OwnAllocation| own.spec().map_or(i32::MIN, |spec| spec.priority);
        live.min_by_key(|(_, own)| (priority(own), own.is_bound(), Reverse(own.record.epoch))).map(|(id, _)| *id)
    }
}
