//! Sends the port probes of a scan to the driver, and handles their results.

use alloc::boxed::Box;

use dunlin_gossip::model::{AllocId, Phase, Probe};
use dunlin_gossip::time::{Instant, Wall};

use crate::allocation::port_scan::{ListensAt, PROBE_TIMEOUT, PortProbe};
use crate::contract::{DriverCommand, Output, Outputs, ProbeOutcome, ProbeRequest};
use crate::engine::Node;

impl Node {
    /// Handles the result of a probe: a health check, or a port probe of a scan.
    pub(super) fn on_probe_result(
        &mut self,
        id: AllocId,
        token: u64,
        outcome: &ProbeOutcome,
        now: Instant,
        wall: Wall,
    ) {
        self.on_port_result(id, token, *outcome == ProbeOutcome::Passed, now);
        self.on_health_result(id, token, outcome, now, wall);
    }

    fn on_port_result(&mut self, id: AllocId, token: u64, accepts: bool, now: Instant) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let seen = own.port_scan.as_mut().and_then(|port_scan| port_scan.record_result(token, accepts, now));
        let (Some(seen), Some(endpoint)) = (seen, own.record.endpoint.as_mut()) else { return };
        let instance = match seen {
            ListensAt::Both => None,
            ListensAt::Only(at) => Some(at),
        };
        if endpoint.instance != instance {
            endpoint.instance = instance;
            let is_named = own.record.ready;
            self.on_own_changed(id, now, is_named);
        }
    }

    /// Sends the next port probe of an allocation if one is due.
    pub(super) fn send_port_probe(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let token = self.owned.map.get(&id).and_then(|own| own.port_scan.as_ref()?.overdue(now));
        if let Some(token) = token {
            self.on_port_result(id, token, false, now);
        }
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        if own.killing || !matches!(own.record.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy) {
            return;
        }
        let token = self.owned.tokens;
        let Some(PortProbe { port, address }) = own.port_scan.as_mut().and_then(|it| it.begin_probe(token, now)) else {
            return;
        };
        self.owned.tokens += 1;
        let probe = Probe::Tcp { port: port.name.clone() };
        let ports = [port].into();
        let trial = Box::new(ProbeRequest { probe, ports, address, is_at_container: false, timeout: PROBE_TIMEOUT });
        out.push(Output::Driver(DriverCommand::Probe { alloc: id, token, trial }));
    }
}
