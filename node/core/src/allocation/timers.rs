//! Runs the timers of allocations. For each one that is due, the engine calls `end_waits`, tries to start it, and calls
//! `supervise`.

use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Phase, RefusalReason};
use dunlin_gossip::time::{Instant, Wall};

use super::run::MAX_RESENDS;
use super::stop_state::Cause;
use super::{Call, OwnAllocations};
use crate::contract::ProbeOutcome;

impl OwnAllocations {
    /// The allocations with a timer that is due.
    pub(crate) fn list_due(&self, now: Instant) -> Vec<AllocId> {
        self.select(|own| own.deadline().is_some_and(|at| at <= now))
    }

    /// Ends the waits of an allocation that have lasted long enough.
    pub(crate) fn end_waits(&mut self, call: &mut Call<'_>, id: AllocId, wall: Wall) {
        if self.map.get(&id).is_some_and(|own| own.publish_at.is_some_and(|at| at <= call.now)) {
            self.stage_allocation(call.config.me, id);
        }
        self.enforce_job_timeout(call, id);
        self.expire_fetch(call, id, wall);
        self.expire_pull(call, id);
        self.check_uptime(call, id);
    }

    /// Sends the probes of an allocation that are due, restarts it if it stays unhealthy, and repeats an unanswered
    /// command.
    pub(crate) fn supervise(&mut self, call: &mut Call<'_>, id: AllocId, wall: Wall) {
        let now = call.now;
        let Some(own) = self.map.get_mut(&id) else { return };
        // The driver enforces the check's timeout. On an overloaded host, its result may be waiting unread.
        if let Some(health) = &mut own.health {
            health.extend_overdue(call.gossip.input_lag(now), now);
        }
        if let Some(token) = own.health.as_ref().and_then(|health| health.overdue(now)) {
            let late = ProbeOutcome::Failed("the probe was not answered in time".to_string());
            self.on_health_result(call, id, token, &late, wall);
        }
        self.send_health_check(call, id);
        self.send_port_probe(call, id);

        let has_paused_neighbour = self.has_paused_neighbour(id);
        let Some(own) = self.map.get_mut(&id) else { return };
        if own.record.phase == Phase::Unhealthy && own.restart_due().is_some_and(|at| at <= now) {
            if has_paused_neighbour || own.is_spared(call.view) || own.host_fault(&call.config.header).is_some() {
                own.unhealthy_since = Some(now);
            } else {
                self.interrupt(call, id, Cause::Unhealthy);
            }
        } else if own.resend.is_some_and(|at| at <= now) {
            self.resend(call, id, wall);
        }
    }

    fn resend(&mut self, call: &mut Call<'_>, id: AllocId, wall: Wall) {
        let Some(own) = self.map.get_mut(&id) else { return };
        own.resends = own.resends.saturating_add(1);
        if own.record.phase != Phase::Starting || own.stop.is_interrupted() {
            self.repeat_stop(call, id, wall);
        } else if own.resends < MAX_RESENDS {
            self.send_start(call, id);
        } else {
            let text = "the driver did not answer".to_string();
            self.refuse(call, id, RefusalReason::StartFailed(text), wall);
            self.give_up(call, id, "its driver does not answer");
        }
    }
}
