//! Everything that can happen to a node.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicU64, Ordering};

use dunlin_gossip::contract::GossipInput;
use dunlin_gossip::engine::Timing;
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::{Asker, NodeHeader};
use dunlin_gossip::wire::WireVersion;
use ipnet::Ipv4Net;

use super::{DriverEvent, Request, RequestId};

/// What a node is told once, at its start.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Who it is.
    pub me: NodeId,
    /// Which cluster it belongs to.
    pub cluster: ClusterId,
    /// What it says of itself (`adopted` is filled by the core).
    pub header: NodeHeader,
    /// The newest version of the wire that it speaks.
    pub wire: WireVersion,
    /// How long things take.
    pub timing: Timing,
    /// Dynamic ports are taken from here.
    pub port_range: core::ops::RangeInclusive<u16>,
    /// Replicas a minute that it takes from fuller nodes after it came, until it has its share; 0: none.
    pub rebalance: u32,
    /// The agent before this one did not end in order.
    pub crashed: bool,
    /// Hashes of records over which this node has panicked: their meaning is left out.
    pub skip: alloc::collections::BTreeSet<u64>,
    /// Registers of which the disk holds a damaged record, each with that record's stamp.
    pub damaged: alloc::collections::BTreeMap<dunlin_gossip::wire::RecordId, dunlin_gossip::hlc::Hlc>,
    /// Where the node notes which record it acts on, for the shell to see after a panic.
    pub at_hand: AtHand,
}

/// One input. After each, drain the outputs, then sleep until `next_deadline`.
#[derive(Clone, Debug)]
pub enum Input {
    /// From the network or the disk (a passed deadline comes as [`Input::Deadline`]).
    Gossip(GossipInput),
    /// `next_deadline` has come.
    Deadline,
    /// Somebody asks for something; exactly one [`Output::Reply`](super::Output::Reply) answers it, unless the node stops.
    Request(RequestId, Asker, Box<Request>),
    /// A driver has something to say.
    Driver(DriverEvent),
    /// What the node says of itself changed (capacity, addresses, drivers, labels).
    Host(Box<NodeHeader>),
    /// The host's routes, at the start and at each change. The node claims no subnet and chooses no pools before the first.
    Routes(Box<RouteReport>),
}

/// This host's routes, which the service network has to avoid.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RouteReport {
    /// The host's IPv4 routes and the networks of its interfaces, without dunlin's own. Default routes are ignored.
    pub routes: Vec<Ipv4Net>,
    /// The range that the operator wants for the pools. It counts only while the cluster has none.
    pub wished_pool: Option<Ipv4Net>,
}

/// Nothing.
const NONE: u64 = 0;

/// Which record is acted on: its hash. Shared by a node and its shell.
#[derive(Clone, Debug, Default)]
pub struct AtHand(Arc<AtomicU64>);

impl AtHand {
    /// The record that was at hand last, if any was.
    #[must_use]
    pub fn last(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|hash| *hash != NONE)
    }

    pub(crate) fn take(&self, hash: u64) {
        self.0.store(hash, Ordering::Relaxed);
    }

    /// What was at hand was done.
    pub(crate) fn done(&self) {
        self.take(NONE);
    }
}
