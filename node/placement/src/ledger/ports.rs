//! Tracks the ports and devices that a plan assigns or frees on a candidate.
//!
//! The owner chooses the real port of a range when it claims. The plan takes the lowest free one, so that other
//! replicas with the same range see one port less. Ports from the node's own range are not tracked: there are always
//! enough.

use alloc::vec::Vec;

use dunlin_gossip::model::{ServiceKey, ServiceSpec};

use super::super::filter::{Candidate, Misfit, numbers, port_misfit};
use super::super::ports::{HeldPorts, HostPort};

/// The ports and devices of a candidate, after the plan's assignments.
#[derive(Clone, Debug, Default)]
pub(super) struct Assignments {
    /// The held ports. None until the plan assigns or frees one.
    ports: Option<HeldPorts>,
    /// The free share of each device. None until the plan changes one.
    pub(super) units: Option<Vec<u32>>,
}

impl Assignments {
    /// Assigns the ports of one replica.
    pub(super) fn assign_ports(&mut self, service: &ServiceKey, spec: &ServiceSpec, candidate: &Candidate<'_>) {
        let held = self.ports.get_or_insert_with(|| candidate.taken.clone());
        held.add(service, numbers(spec, held));
    }

    /// Frees the ports of one replica.
    pub(super) fn free_ports(&mut self, service: &ServiceKey, ports: &[HostPort], candidate: &Candidate<'_>) {
        self.ports.get_or_insert_with(|| candidate.taken.clone()).remove(service, ports);
    }

    /// The misfit if a fixed port of a specification is taken or one of its ranges is exhausted.
    pub(super) fn misfit(&self, service: &ServiceKey, spec: &ServiceSpec, candidate: &Candidate<'_>) -> Option<Misfit> {
        port_misfit(service, spec, candidate.header, self.ports.as_ref().unwrap_or(candidate.taken))
    }
}
