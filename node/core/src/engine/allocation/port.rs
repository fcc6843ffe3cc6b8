//! Tries other dynamic ports when a process outside dunlin holds the chosen one.

use dunlin_gossip::model::{AllocId, ServiceSpec};
use dunlin_gossip::time::Instant;
use dunlin_placement::HeldPorts;

use crate::allocation::state::Trigger;
use crate::claims::ports::choose;
use crate::engine::Node;

/// The most dynamic ports to retry with.
const MAX_PORT_TRIES: usize = 16;

impl Node {
    /// Retries a start with other dynamic ports after one was taken. False if that port is fixed, or none is left.
    pub(super) fn try_other_ports(&mut self, id: AllocId, taken: u16, now: Instant) -> bool {
        let Some(own) = self.owned.map.get_mut(&id) else { return false };
        own.avoid.insert(taken);
        let Some(own) = self.owned.map.get(&id).filter(|own| own.avoid.len() <= MAX_PORT_TRIES) else { return false };
        let is_dynamic = |spec: &&ServiceSpec| spec.ports.iter().all(|port| port.published != Some(taken));
        let Some(spec) = own.spec().filter(is_dynamic) else { return false };
        let others = self.owned.map.iter().filter(|(other, _)| **other != id);
        let held = HeldPorts::of(others.map(|(_, other)| &other.record));
        let range = &self.config.port_range;
        let Ok(ports) = choose(spec, &own.record.replica, self.me, &self.config.header, range, &held, &own.avoid)
        else {
            return false;
        };
        let Some(own) = self.owned.map.get_mut(&id) else { return false };
        if !own.step(Trigger::Restart) {
            return false;
        }
        own.record.ports = ports;
        own.start_at = now;
        own.resend = None;
        self.on_own_changed(id, now, true);
        true
    }
}
