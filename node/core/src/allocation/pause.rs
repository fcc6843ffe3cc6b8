//! Follows the pauses of containers whose host lacks the lease of their data.

use alloc::string::ToString;

use dunlin_gossip::model::{AllocId, Phase};

use super::{Call, Effect, OwnAllocations, Urgency};
use crate::contract::AllocationEvent;

impl OwnAllocations {
    /// Handles a guard's report. A paused run is not ready, and its health checks begin anew afterwards.
    pub(crate) fn on_paused(&mut self, call: &mut Call<'_>, id: AllocId, attempt: u32, is_paused: bool) {
        let Some(own) = self.map.get_mut(&id).filter(|own| own.attempt == attempt) else { return };
        if own.stop.is_interrupted() || !own.is_running() {
            return;
        }
        call.effects.push(Effect::PauseReported);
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
                own.begin_probes(call.now, false, !own.well);
            } else {
                own.begin_checks(call.now);
            }
        }
        let event = if is_paused { AllocationEvent::Paused } else { AllocationEvent::Resumed };
        call.report(&own.record.replica, event);

        // Containers that need this one get their full time to recover.
        let stack = own.record.replica.service.stack.clone();
        for other in self.map.values_mut().filter(|other| other.record.replica.service.stack == stack) {
            other.unhealthy_since = other.unhealthy_since.and(Some(call.now));
        }
        self.publish(call, id, Urgency::Now);
    }

    /// True if an allocation is unhealthy while another of its stack is paused here. A restart would not cure that.
    pub(super) fn has_paused_neighbour(&self, id: AllocId) -> bool {
        let Some(own) = self.map.get(&id).filter(|own| own.unhealthy_since.is_some()) else { return false };
        let stack = &own.record.replica.service.stack;
        self.map.values().any(|other| other.is_paused && other.record.replica.service.stack == *stack)
    }
}
