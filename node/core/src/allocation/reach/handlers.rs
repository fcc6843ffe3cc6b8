//! Asks the driver at which addresses a process listens, and handles the answers.

use alloc::boxed::Box;

use dunlin_gossip::model::{AllocId, Phase, Probe};
use dunlin_gossip::time::{Instant, Wall};

use super::{PATIENCE, Seen, Try};
use crate::contract::{DriverCommand, Output, Outputs, ProbeOutcome, Trial};
use crate::engine::Node;

impl Node {
    /// A driver has tried something: an allocation's health, or one of its ports.
    pub(in crate::allocation) fn on_tried(
        &mut self,
        id: AllocId,
        token: u64,
        outcome: &ProbeOutcome,
        now: Instant,
        wall: Wall,
    ) {
        self.on_port_tried(id, token, *outcome == ProbeOutcome::Passed, now);
        self.on_probed(id, token, outcome, now, wall);
    }

    fn on_port_tried(&mut self, id: AllocId, token: u64, accepts: bool, now: Instant) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let seen = own.listening.as_mut().and_then(|listening| listening.answer(token, accepts, now));
        let (Some(seen), Some(endpoint)) = (seen, own.record.endpoint.as_mut()) else { return };
        let instance = match seen {
            Seen::Both => None,
            Seen::Only(at) => Some(at),
        };
        if endpoint.instance != instance {
            endpoint.instance = instance;
            let is_named = own.record.ready;
            self.touched(id, now, is_named);
        }
    }

    /// Has a port of an allocation tried, if it is time to.
    pub(in crate::allocation) fn ask_ports(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let token = self.owned.map.get(&id).and_then(|own| own.listening.as_ref()?.overdue(now));
        if let Some(token) = token {
            self.on_port_tried(id, token, false, now);
        }
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        if own.killing || !matches!(own.record.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy) {
            return;
        }
        let token = self.owned.tokens;
        let Some(Try { port, address }) = own.listening.as_mut().and_then(|it| it.ask(token, now)) else { return };
        self.owned.tokens += 1;
        let (probe, ports) = (Probe::Tcp { port: port.name.clone() }, [port].into());
        let trial = Box::new(Trial { probe, ports, address, timeout: PATIENCE });
        out.push(Output::Driver(DriverCommand::Probe { alloc: id, token, trial }));
    }
}
