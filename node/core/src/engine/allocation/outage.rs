//! Keeps a container's claim on its node while the engine restarts, or while its data waits for a stalled disk.
//!
//! A replica that moves does not come back, so an upgrade of the engine would otherwise empty the node.

use alloc::string::ToString;

use dunlin_gossip::model::AllocId;
use dunlin_gossip::time::{Duration, Instant};

use crate::allocation::state::Trigger;
use crate::contract::AllocationEvent;
use crate::engine::Node;
use crate::nodes::health::MOVE_AFTER;

/// The pause between start attempts while a replica waits for its engine.
const RETRY: Duration = Duration::from_secs(1);

impl Node {
    /// Schedules a retry of a start that failed because the engine was unavailable. Returns false if the node should
    /// give the replica up: the replica has never run here, or has waited long enough.
    pub(super) fn wait_for_engine(&mut self, id: AllocId, now: Instant) -> bool {
        let Some(own) = self.owned.map.get_mut(&id).filter(|own| own.record.endpoint.is_some()) else { return false };
        let is_first = own.engine_lost_at.is_none();
        if now.since(*own.engine_lost_at.get_or_insert(now)) >= MOVE_AFTER || !own.step(Trigger::Restart) {
            return false;
        }
        own.start_at = now + RETRY;
        own.resend = None;
        if is_first {
            let event = AllocationEvent::EngineLost { patience: MOVE_AFTER };
            own.record.detail = event.to_string();
            self.log.replica(self.me, &own.record.replica, event);
        }
        self.on_own_changed(id, now, is_first);
        true
    }

    /// Schedules a retry of a failed start, if peers do not know yet that the replica has data here.
    pub(super) fn wait_for_disk(&mut self, id: AllocId, now: Instant) -> bool {
        let must_wait = self.owned.map.get(&id).is_some_and(|own| self.has_unpublished_home(own));
        let Some(own) = self.owned.map.get_mut(&id).filter(|_| must_wait) else { return false };
        own.step(Trigger::Restart);
        own.start_at = now + MOVE_AFTER;
        own.resend = None;
        self.on_own_changed(id, now, false);
        true
    }
}
