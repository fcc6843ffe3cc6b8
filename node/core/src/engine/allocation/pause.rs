//! Follows the pauses of containers whose host lacks the lease of their data.

use alloc::string::ToString;

use dunlin_gossip::model::{AllocId, Phase};
use dunlin_gossip::time::Instant;

use crate::contract::AllocationEvent;
use crate::engine::Node;

impl Node {
    /// Handles a guard's report. A paused run is not ready, and its health checks begin anew afterwards.
    pub(super) fn on_paused(&mut self, id: AllocId, attempt: u32, is_paused: bool, now: Instant) {
        let Some(own) = self.owned.map.get_mut(&id).filter(|own| own.attempt == attempt) else { return };
        if own.killing || !matches!(own.record.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy) {
            return;
        }
        self.failover.wake(now);
        if core::mem::replace(&mut own.is_paused, is_paused) == is_paused {
            return;
        }

        if is_paused {
            own.record.phase = Phase::Running;
            own.record.ready = false;
            own.record.detail = AllocationEvent::Paused.to_string();
            own.health = None;
            own.unhealthy_since = None;
        } else {
            own.record.detail.clear();
            if own.has_own_check() {
                own.begin_probes(now, false, !own.well);
            } else {
                own.begin_checks(now);
            }
        }
        let event = if is_paused { AllocationEvent::Paused } else { AllocationEvent::Resumed };
        self.log.replica(self.me, &own.record.replica, event);

        // Containers that need this one get their full time to recover.
        let stack = own.record.replica.service.stack.clone();
        for other in self.owned.map.values_mut().filter(|other| other.record.replica.service.stack == stack) {
            other.unhealthy_since = other.unhealthy_since.and(Some(now));
        }
        self.on_own_changed(id, now, true);
    }

    /// True if an allocation is unhealthy while another of its stack is paused here. A restart would not cure that.
    pub(super) fn has_paused_neighbour(&self, id: AllocId) -> bool {
        let Some(own) = self.owned.map.get(&id).filter(|own| own.unhealthy_since.is_some()) else { return false };
        let stack = &own.record.replica.service.stack;
        self.owned.map.values().any(|other| other.is_paused && other.record.replica.service.stack == *stack)
    }
}
