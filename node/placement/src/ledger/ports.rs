//! Tracks the ports and devices that a plan assigns or frees on a candidate.
//!
//! The owner chooses the real port of a range when it claims. The plan takes the lowest free one, so that other
//! replicas with the same range see one port less. Ports from the node's own range are not tracked: there are always
//! enough.

use alloc::vec::Vec;

use dunlin_gossip::model::ServiceSpec;

use super::super::filter::{Candidate, Misfit, Port, exhausted_range, fixed_ports, numbers};

/// The ports and devices that a plan has assigned or freed on a candidate.
#[derive(Clone, Debug, Default)]
pub(super) struct Assignments {
    /// Ports that the plan has assigned.
    ports: Vec<Port>,
    /// Ports that were held before the plan, and that it has freed.
    freed: Vec<Port>,
    /// The free share of each device. None until the plan changes one.
    pub(super) units: Option<Vec<u32>>,
}

impl Assignments {
    fn holds(&self, candidate: &Candidate<'_>, port: &Port) -> bool {
        self.ports.contains(port) || (candidate.taken.contains(port) && !self.freed.contains(port))
    }

    /// Assigns the ports of one replica.
    pub(super) fn assign_ports(&mut self, spec: &ServiceSpec, candidate: &Candidate<'_>) {
        let assigned = numbers(spec, |port| self.holds(candidate, port));
        self.ports.extend(assigned);
    }

    /// Frees these ports.
    pub(super) fn free_ports(&mut self, ports: impl Iterator<Item = Port>) {
        for port in ports {
            match self.ports.iter().position(|held| *held == port) {
                Some(at) => {
                    self.ports.swap_remove(at);
                }
                None => self.freed.push(port),
            }
        }
    }

    /// The misfit if a fixed port of a specification is taken or one of its ranges is exhausted.
    pub(super) fn misfit(&self, spec: &ServiceSpec, candidate: &Candidate<'_>) -> Option<Misfit> {
        let held = fixed_ports(spec).find(|port| self.holds(candidate, port));
        let held = held.map(|(_, port)| Misfit::PortTaken(port));
        held.or_else(|| exhausted_range(spec, candidate, &self.ports, &self.freed))
    }
}
