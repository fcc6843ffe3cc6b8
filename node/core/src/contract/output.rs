//! Everything that a node wants done.

use alloc::boxed::Box;
use alloc::vec::Vec;

use dunlin_gossip::contract::GossipOutput;
use dunlin_names::NameChange;

use super::{DriverCommand, Event, Reply, RequestId};

/// One output; do them in order. Most are packets: what is large and rare lies in a box, or each would be moved at its size.
#[derive(Clone, Debug)]
pub enum Output {
    /// For the network, the disk or the book of peers. `GossipOutput::Event` carries only `Peer`, `Fatal` and `DiskIsOld`
    /// here: all other events are the core's own business.
    Gossip(GossipOutput),
    /// The answer to a request.
    Reply(RequestId, Reply),
    /// For a driver.
    Driver(DriverCommand),
    /// For the name table of this node's DNS server.
    Names(Box<NameChange>),
    /// [`Node::network_map`](crate::Node::network_map) has changed. This comes once a call at most, as its first output.
    NetworkChanged,
    /// For `dunlin events` and the log.
    Event(Box<Event>),
}

/// Outputs in the order in which they arose; reused between calls.
#[derive(Debug, Default)]
pub struct Outputs {
    /// What is to be done.
    pub list: Vec<Output>,
    /// What this call cost, in abstract units (one is about a microsecond on a fast core).
    pub cost: u64,
}

impl Outputs {
    /// Adds an output.
    pub fn push(&mut self, output: Output) {
        self.list.push(output);
    }
}
