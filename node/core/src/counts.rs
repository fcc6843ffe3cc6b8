//! Counts a node's outputs since its start, for operators and for comparing a simulated cluster with a real one. No
//! decision may depend on these counters.

use dunlin_gossip::contract::GossipOutput;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::contract::Output;

/// Counters of a node's outputs since its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Counts {
    /// Membership packets sent.
    pub packets: u64,
    /// Frames sent over links.
    pub frames: u64,
    /// Syncs that this node started.
    pub syncs: u64,
    /// Commands sent to drivers, including health probes.
    pub driver_commands: u64,
}

impl Counts {
    /// Adds the outputs of one call. The gossip engine counts syncs itself.
    pub(crate) fn tally(&mut self, outputs: &[Output]) {
        for output in outputs {
            match output {
                Output::Gossip(GossipOutput::Packet { .. }) => self.packets += 1,
                Output::Gossip(GossipOutput::Frame { .. }) => self.frames += 1,
                Output::Driver(_) => self.driver_commands += 1,
                Output::Gossip(_)
                | Output::Reply(..)
                | Output::Names(_)
                | Output::Move(_)
                | Output::Copy(_)
                | Output::Notify(_)
                | Output::NetworkChanged
                | Output::Event(_) => {}
            }
        }
    }

    /// The sum of two sets of counters.
    #[must_use]
    pub const fn plus(&self, other: &Self) -> Self {
        Self {
            packets: self.packets + other.packets,
            frames: self.frames + other.frames,
            syncs: self.syncs + other.syncs,
            driver_commands: self.driver_commands + other.driver_commands,
        }
    }
}
