//! Handles a failed start: the allocation tries again on this node, or is refused.
//!
//! A replica that moves does not come back. So it keeps its claim while the container engine restarts, because an
//! upgrade of Docker would otherwise empty the node.

use alloc::string::ToString;

use dunlin_gossip::model::{AllocId, Phase, RefusalReason, ServiceSpec};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_placement::HeldPorts;

use super::host_faults::MOVE_AFTER;
use super::run::shorten;
use super::state::Trigger;
use super::stop_state::StopEvent;
use super::{Call, OwnAllocation, OwnAllocations, Urgency};
use crate::contract::{AllocationEvent, StartFailure};
use crate::host_ports::choose;

/// The pause between start attempts while a replica waits for its container engine.
const RETRY: Duration = Duration::from_secs(1);
/// The most dynamic ports to retry with.
const MAX_PORT_TRIES: usize = 16;

impl OwnAllocation {
    /// Returns to waiting after a failed start. A fence of that start has ended with it.
    fn retry_start(&mut self, at: Instant) {
        self.step(Trigger::Restart);
        self.stop.apply(StopEvent::RunEnded);
        self.start_at = at;
        self.resend = None;
    }
}

impl OwnAllocations {
    /// Handles the driver's report that a start has failed.
    pub(crate) fn on_start_failed(
        &mut self,
        call: &mut Call<'_>,
        id: AllocId,
        attempt: u32,
        failure: StartFailure,
        wall: Wall,
    ) {
        let Some(own) = self.map.get_mut(&id) else { return };
        if own.record.phase == Phase::Stopping {
            self.remove(call, id);
            return;
        }
        if attempt != own.attempt || own.record.phase != Phase::Starting {
            return;
        }
        if self.wait_for_disk(call, id) {
            return;
        }
        match failure {
            StartFailure::PortTaken(port, _) if self.try_other_ports(call, id, port) => return,
            StartFailure::PortTaken(port, holder) => self.refuse_port(call, id, port, holder, wall),
            StartFailure::NoDriver if self.wait_for_engine(call, id) => return,
            StartFailure::NoDriver => self.refuse(call, id, RefusalReason::NoDriver, wall),
            StartFailure::Other(text) => self.refuse(call, id, RefusalReason::StartFailed(shorten(&text)), wall),
        }
        self.remove(call, id);
    }

    /// Schedules a retry of a start that failed because the container engine was unavailable. Returns false if the
    /// node should give the replica up: the replica has never run here, or has waited long enough.
    fn wait_for_engine(&mut self, call: &mut Call<'_>, id: AllocId) -> bool {
        let Some(own) = self.map.get_mut(&id).filter(|own| own.record.endpoint.is_some()) else { return false };
        let is_first = own.engine_lost_at.is_none();
        if call.now.since(*own.engine_lost_at.get_or_insert(call.now)) >= MOVE_AFTER {
            return false;
        }
        own.retry_start(call.now + RETRY);
        if is_first {
            let event = AllocationEvent::EngineLost { patience: MOVE_AFTER };
            own.record.detail = event.to_string();
            call.report(&own.record.replica, event);
        }
        self.publish(call, id, Urgency::now_if(is_first));
        true
    }

    /// Schedules a retry of a failed start, if peers do not know yet that the replica has data here.
    fn wait_for_disk(&mut self, call: &mut Call<'_>, id: AllocId) -> bool {
        let Some(own) = self.map.get_mut(&id).filter(|own| own.has_unpublished_home(call)) else { return false };
        own.retry_start(call.now + MOVE_AFTER);
        self.publish(call, id, Urgency::Soon);
        true
    }

    /// Retries a start with other dynamic ports after one was taken. False if that port is fixed, or none is left.
    fn try_other_ports(&mut self, call: &mut Call<'_>, id: AllocId, taken: u16) -> bool {
        let Some(own) = self.map.get_mut(&id) else { return false };
        own.avoid.insert(taken);
        let Some(own) = self.map.get(&id).filter(|own| own.avoid.len() <= MAX_PORT_TRIES) else { return false };
        let is_dynamic = |spec: &&ServiceSpec| spec.ports.iter().all(|port| port.published != Some(taken));
        let Some(spec) = own.spec().filter(is_dynamic) else { return false };
        let others = self.map.iter().filter(|(other, _)| **other != id);
        let held = HeldPorts::of(others.map(|(_, other)| &other.record));
        let range = &call.config.port_range;
        let Ok(ports) =
            choose(spec, &own.record.replica, call.config.me, &call.config.header, range, &held, &own.avoid)
        else {
            return false;
        };
        let Some(own) = self.map.get_mut(&id) else { return false };
        own.record.ports = ports;
        own.retry_start(call.now);
        self.publish(call, id, Urgency::Now);
        true
    }
}
