//! The configuration and the inputs of a node.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::sync::atomic::{AtomicU64, Ordering};

use dunlin_gossip::contract::GossipInput;
use dunlin_gossip::engine::Timing;
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::{
    AgentFault, AllocId, Exposure, FloatingStatus, NetworkFaults, NodeHeader, PublicAddresses, Requester,
};
use dunlin_gossip::wire::WireVersion;
use dunlin_network::floating::Change;
use ipnet::Ipv4Net;

use super::{CopyReport, DriverEvent, GrantHorizon, MoveReport, NotifyReport, Request, RequestId};

/// The mean load on a host since the last sample, in thousandths.
#[derive(Clone, Debug, Default)]
pub struct LoadSample {
    /// The CPUs that each measured allocation has used.
    pub cpu_milli: BTreeMap<AllocId, u64>,
    /// The requests in flight at the host's proxy, by `stack/service`. None if the proxy did not answer.
    pub requests_milli: Option<BTreeMap<String, u64>>,
}

/// The configuration that a node gets at its start.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's id.
    pub me: NodeId,
    /// The id of its cluster.
    pub cluster: ClusterId,
    /// The header that it publishes. The core fills in `adopted`.
    pub header: NodeHeader,
    /// The newest wire version that it supports.
    pub wire: WireVersion,
    /// Timeouts and intervals.
    pub timing: Timing,
    /// The range of dynamic ports.
    pub port_range: core::ops::RangeInclusive<u16>,
    /// How many replicas per minute it takes from fuller nodes after joining, until it is balanced. 0 turns this off.
    pub rebalance: u32,
    /// True if the previous agent did not shut down cleanly.
    pub crashed: bool,
    /// The last horizon that the previous boot has saved as a voter.
    pub horizon: Option<GrantHorizon>,
    /// The hashes of records on which this node has panicked. It skips them.
    pub skip: alloc::collections::BTreeSet<u64>,
    /// Registers of which the disk holds a damaged record, each with that record's stamp.
    pub damaged: BTreeMap<dunlin_gossip::wire::RecordId, dunlin_gossip::hlc::Hlc>,
    /// The record that the node is processing. The shell reads it after a panic.
    pub at_hand: CurrentRecord,
}

/// One input. After each, drain the outputs, then sleep until `next_deadline`.
#[derive(Clone, Debug)]
pub enum Input {
    /// An input from the network or the disk. A passed deadline comes as [`Input::Deadline`].
    Gossip(GossipInput),
    /// The time of `next_deadline` has been reached.
    Deadline,
    /// A request. It gets exactly one [`Output::Reply`](super::Output::Reply), unless the node stops.
    Request(RequestId, Requester, Box<Request>),
    /// A report from a driver.
    Driver(DriverEvent),
    /// The node's header changed (capacity, addresses, drivers, labels).
    Host(Box<NodeHeader>),
    /// The host's routes, at the start and at each change. The node claims no subnet or pool before the first report.
    Routes(Box<RouteReport>),
    /// The agent's findings about the ports of an allocation's HTTP routes.
    RoutePorts(AllocId, Box<dunlin_gossip::model::RoutePorts>),
    /// The agent's verdicts on all unexpired certificates that operators have added, by their chains.
    Chains(BTreeMap<String, dunlin_routes::ChainVerdict>),
    /// The state of the host's network, at each change.
    Paths(Box<PathReport>),
    /// The agent's [lasting faults](crate::faults), at each change.
    Faults(Vec<AgentFault>),
    /// How other sites see this node, at each change.
    Exposure(Exposure),
    /// The host's public addresses and the outcome of the peers' visits there, at each change.
    PublicAddresses(Box<PublicAddresses>),
    /// The state of the floating addresses on this host, at each change.
    Floating(Box<FloatingReport>),
    /// The result of an [`Output::Move`](super::Output::Move).
    Move(Box<MoveReport>),
    /// The result of an [`Output::Copy`](super::Output::Copy).
    Copy(Box<CopyReport>),
    /// The result of an [`Output::Notify`](super::Output::Notify).
    Notify(Box<NotifyReport>),
    /// The load on this host. It is due every [`PERIOD`](crate::autoscale::PERIOD) while any service autoscales.
    Load(Box<LoadSample>),
    /// The agent is about to stop. It should go on until [`Node::is_ready_to_stop`](crate::Node::is_ready_to_stop).
    Stopping {
        /// True if the host shuts down, and its containers with it.
        is_shutdown: bool,
    },
}

/// The results of this node's elections for floating addresses.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FloatingReport {
    /// The addresses that it owns or fails to own, which it publishes in its header.
    pub statuses: BTreeMap<IpAddr, FloatingStatus>,
    /// The addresses that it has taken or released since the last report.
    pub changes: Vec<(IpAddr, Change)>,
}

/// The agent's findings about its host's network and about the paths to other hosts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PathReport {
    /// The faults, which the node publishes in its header.
    pub faults: NetworkFaults,
    /// The down nodes whose hosts still answer.
    pub without_agent: alloc::collections::BTreeSet<NodeId>,
    /// The addresses at which the host can open cluster ports. `None` leaves the header's entry as it is.
    pub ingress: Option<dunlin_gossip::model::NodeIngress>,
    /// The cluster ports that other programs have on the host.
    pub taken_ports: Vec<dunlin_gossip::model::TakenPort>,
    /// The cluster ports that the host's own firewall restricts. `None` leaves the header's entry as it is.
    pub filtered_ports: Option<Vec<dunlin_gossip::model::Port>>,
    /// The routes whose requests keep failing at the host's HTTP proxy.
    pub failing_routes: dunlin_gossip::model::FailingRoutes,
}

/// This host's routes, which the service network has to avoid.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RouteReport {
    /// The host's IPv4 routes and the networks of its interfaces, without dunlin's own. Default routes are ignored.
    pub routes: Vec<Ipv4Net>,
    /// The range that the operator wants for the pools. It counts only while the cluster has none.
    pub wished_pool: Option<Ipv4Net>,
}

/// The hash that stands for no record.
const NONE: u64 = 0;

/// The hash of the record that is being processed. A node and its shell share it.
#[derive(Clone, Debug, Default)]
pub struct CurrentRecord(Arc<AtomicU64>);

impl CurrentRecord {
    /// The hash of the record whose processing has not completed, if any.
    #[must_use]
    pub fn last(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|hash| *hash != NONE)
    }

    pub(crate) fn take(&self, hash: u64) {
        self.0.store(hash, Ordering::Relaxed);
    }

    /// Marks the processing as complete.
    pub(crate) fn done(&self) {
        self.take(NONE);
    }
}
