//! The actions that a node requests from its shell.

use alloc::boxed::Box;
use alloc::vec::Vec;

use dunlin_gossip::contract::GossipOutput;
use dunlin_names::NameChange;

use super::{CopyCommand, DriverCommand, Event, MoveCommand, NotifyCommand, Reply, RequestId};

/// One output. The shell executes outputs in order. Most are packets, so large and rare variants are boxed to keep the
/// enum small.
#[derive(Clone, Debug)]
pub enum Output {
    /// For the network, the disk or the peer address book. `GossipOutput::Event` carries only `Peer`, `Fatal` and
    /// `DiskIsOld` here; the core handles all other events itself.
    Gossip(GossipOutput),
    /// The reply to a request.
    Reply(RequestId, Reply),
    /// For a driver.
    Driver(DriverCommand),
    /// For the part of the shell that copies data between nodes.
    Move(Box<MoveCommand>),
    /// For the part of the shell that feeds standbys.
    Copy(Box<CopyCommand>),
    /// For the part of the shell that sends notifications.
    Notify(Box<NotifyCommand>),
    /// For the name table of this node's DNS server.
    Names(Box<NameChange>),
    /// [`Node::network_map`](crate::Node::network_map) has changed. This comes once a call at most, as its first
    /// output.
    NetworkChanged,
    /// For `dunlin events` and the log.
    Event(Box<Event>),
}

/// The outputs of a call, in order. The buffer is reused between calls.
#[derive(Debug, Default)]
pub struct Outputs {
    /// The outputs to execute.
    pub list: Vec<Output>,
    /// The cost of this call, in abstract units (one is about a microsecond on a fast core).
    pub cost: u64,
}

impl Outputs {
    /// Adds an output.
    pub fn push(&mut self, output: Output) {
        self.list.push(output);
    }
}
