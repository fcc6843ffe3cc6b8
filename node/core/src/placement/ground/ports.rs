//! What a plan changes on a candidate besides its room: ports that it gives away, or supposes to be free, and devices.
//!
//! Which number of a range a replica gets, its node says when it claims; here it is the lowest that is free, so that others who
//! draw from the same numbers find them used. Never: a port of the node's own range, of which there are always enough.

use alloc::vec::Vec;

use dunlin_gossip::model::ServiceSpec;

use super::super::filter::{Candidate, Misfit, Port, fixed_ports, numbers, used_up};

/// What was given away on a candidate, or given back.
#[derive(Clone, Debug, Default)]
pub(super) struct Taken {
    /// Ports that were given away.
    ports: Vec<Port>,
    /// Ports that were held at the beginning, and are not any more.
    freed: Vec<Port>,
    /// What is left of the devices, once some were given away.
    pub(super) units: Option<Vec<u32>>,
}

impl Taken {
    fn holds(&self, candidate: &Candidate<'_>, port: &Port) -> bool {
        self.ports.contains(port) || (candidate.taken.contains(port) && !self.freed.contains(port))
    }

    /// What asks for these ports comes.
    pub(super) fn give(&mut self, spec: &ServiceSpec, candidate: &Candidate<'_>) {
        let given = numbers(spec, |port| self.holds(candidate, port));
        self.ports.extend(given);
    }

    /// What holds these ports goes.
    pub(super) fn leave(&mut self, ports: impl Iterator<Item = Port>) {
        for port in ports {
            match self.ports.iter().position(|held| *held == port) {
                Some(at) => drop(self.ports.swap_remove(at)),
                None => self.freed.push(port),
            }
        }
    }

    /// Which of a specification's ports are not to be had.
    pub(super) fn misfit(&self, spec: &ServiceSpec, candidate: &Candidate<'_>) -> Option<Misfit> {
        let held = fixed_ports(spec).find(|port| self.holds(candidate, port));
        let held = held.map(|(_, port)| Misfit::PortTaken(port));
        held.or_else(|| used_up(spec, candidate, (&self.ports, &self.freed)))
    }
}
