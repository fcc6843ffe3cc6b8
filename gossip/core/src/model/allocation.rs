//! Actual state: allocations, endpoints and refusals. One record holds both an allocation's claim and its status.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use super::{
    ExtraReservation, FirstStart, ImageHealth, ImagePull, Port, PortHolder, PortSpec, Protocol, RebalanceSource,
    ReplicaKey, Resources, RevisionId,
};
use crate::canary::{Bug, planted};
use crate::hash::{hash64, mix};
use crate::id::NodeId;
use crate::time::Wall;

/// Orders the claims of a replica: `max(HLC, highest known epoch of that replica + 1)`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
pub struct Epoch(pub u64);

/// Identifies one allocation on one node: the hash of its replica, epoch and node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AllocId(pub u64);

impl AllocId {
    /// The id of a claim.
    #[must_use]
    pub fn of(replica: &ReplicaKey, epoch: Epoch, node: NodeId) -> Self {
        let mut text = String::new();
        let _infallible = fmt::Write::write_fmt(&mut text, format_args!("{replica}"));
        Self(mix(mix(hash64(text.as_bytes()), epoch.0), hash64(&node.0)))
    }

    /// Parses 16 hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() != 16 || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
            return None;
        }
        u64::from_str_radix(text, 16).ok().map(Self)
    }
}

impl fmt::Display for AllocId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for AllocId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a{:08x}", self.0 >> 32)
    }
}

crate::word_enum! {
    /// The lifecycle phase of an allocation.
    #[derive(PartialOrd, Ord, Hash, Serialize, Deserialize)]
    pub enum Phase {
        /// Claimed, but not yet passed to the driver.
        "pending" => Pending,
        /// The driver is starting it.
        "starting" => Starting,
        /// It runs, and either has no health check or has not passed it yet.
        "running" => Running,
        /// Its health check passes.
        "healthy" => Healthy,
        /// Its health check fails.
        "unhealthy" => Unhealthy,
        /// The driver is stopping it.
        "stopping" => Stopping,
        /// It exited successfully and is not restarted.
        "exited" => Exited,
        /// It failed and is not restarted.
        "failed" => Failed,
    }
}

impl Phase {
    /// True while the claim is valid, so that this node is responsible for the replica.
    #[must_use]
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Pending | Self::Starting | Self::Running | Self::Healthy | Self::Unhealthy)
    }
}

/// The nodes from which a port is reachable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reach {
    /// Only from the same node.
    Node,
    /// From every node.
    #[serde(rename = "Flock")]
    Cluster,
}

/// A port of an allocation, with the port numbers that were assigned to it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PublishedPort {
    /// The port's name in its specification.
    pub name: String,
    /// Protocol.
    pub protocol: Protocol,
    /// The number inside the workload.
    pub inner: u16,
    /// The number on the node's service address.
    pub outer: u16,
    /// The nodes from which the port is reachable.
    pub reach: Reach,
}

impl PublishedPort {
    /// Publishes a port of a specification at the number `outer`, which its node chose.
    #[must_use]
    pub fn new(spec: &PortSpec, outer: u16, is_local: bool) -> Self {
        Self {
            name: spec.name.clone(),
            protocol: spec.protocol,
            inner: spec.target.unwrap_or(outer),
            outer,
            reach: if is_local { Reach::Node } else { Reach::Cluster },
        }
    }
}

/// Where a running allocation can be reached.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Endpoint {
    /// The instance's own address, if it has one.
    pub instance: Option<IpAddr>,
    /// The node's service address.
    pub node: IpAddr,
    /// Its ports.
    pub ports: Vec<PublishedPort>,
}

/// The kinds of exit that people are told apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ExitKind {
    /// The run exited with code 0.
    Success,
    /// The run exited with another code, or was killed.
    Failure,
    /// The run ended while its agent or its engine was away, as in a reboot of the host.
    Unobserved,
    /// The run exited with code 0, and so did the run before it.
    RepeatedSuccess,
}

/// How the latest ended run of an allocation ended. No decision reads it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastExit {
    /// When its node noticed the exit.
    pub at: Wall,
    /// The kind of the exit.
    pub kind: ExitKind,
    /// The cause, as text for people.
    pub detail: String,
}

/// The payload of an allocation record: the claim and its status. Only the allocation's node writes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Allocation {
    /// The claimed replica.
    pub replica: ReplicaKey,
    /// The revision that it runs.
    pub revision: RevisionId,
    /// Orders competing claims, together with the node id. The workload gets it as `DUNLIN_EPOCH`.
    pub epoch: Epoch,
    /// The resources that count against the node until the driver confirms the exit.
    pub reservation: Resources,
    /// The ports that it holds.
    pub ports: Vec<PublishedPort>,
    /// Set when it first becomes ready, and never cleared.
    pub ready_once: bool,
    /// The lifecycle phase.
    pub phase: Phase,
    /// True if DNS names may resolve to it.
    pub ready: bool,
    /// Where it is reachable, once it has started.
    pub endpoint: Option<Endpoint>,
    /// Restarts on this node so far.
    pub restarts: u32,
    /// When the node claimed it.
    pub since: Wall,
    /// The latest problem, as text for people (exit code, failed probe). Empty if there is none.
    pub detail: String,
    /// The pids, disk space and devices that count against the node in addition to `reservation`.
    pub held: Option<Box<ExtraReservation>>,
    /// The allocation that this one replaces, if this node took over the replica to rebalance the cluster.
    pub relieves: Option<Box<RebalanceSource>>,
    /// The part of `reservation` that the node derived from measured usage, not from the specification. The node
    /// releases this part for a replica that fits nowhere else.
    pub learnt: Resources,
    /// The address of its container in the service network.
    pub address: Option<Ipv4Addr>,
    /// True if its host has a lasting fault, and asks other nodes to take the replica over.
    pub must_move: bool,
    /// Those of `ports` that have no binding in the engine, because the firewalls of the nodes serve them.
    pub routed: Vec<Port>,
    /// The latest exit that was a failure or led to a restart. Unlike `detail`, it stays when the next run is ready.
    pub last_exit: Option<Box<LastExit>>,
    /// The ports of its routes. `None` if it has no routes, or its node has not looked yet.
    pub route_ports: Option<Box<super::RoutePorts>>,
    /// The default host name of its container, if the replica keeps one for the sake of its data.
    pub host_name: Option<AllocId>,
    /// The pull for which its start, or the start of its next revision, waits.
    pub pull: Option<Box<ImagePull>>,
    /// The result of its image's own check. None if the image has none, or if the service has its own.
    pub image_health: Option<Box<ImageHealth>>,
    /// True if the replica's previous revision passed its image's check, and this one has yet to pass it.
    pub awaits_image_check: bool,
    /// The replica's start on empty data, while that runs or after it has failed.
    pub first_start: Option<Box<FirstStart>>,
    /// True if its container, or an earlier one of its replica, has listened on a port. Nodes look only where that
    /// decides on restarts.
    pub has_listened: bool,
    /// True if it has ended, and keeps its container for the services that name it in `volumes_from`.
    pub lends_volumes: bool,
}

impl Allocation {
    /// A new claim that reserves and holds nothing, as the base of a struct literal.
    #[must_use]
    pub fn pending(replica: ReplicaKey, revision: RevisionId, epoch: Epoch) -> Self {
        Self {
            replica,
            revision,
            epoch,
            reservation: Resources::default(),
            ports: Vec::new(),
            ready_once: false,
            phase: Phase::Pending,
            ready: false,
            endpoint: None,
            restarts: 0,
            since: Wall::default(),
            detail: String::new(),
            held: None,
            relieves: None,
            learnt: Resources::default(),
            address: None,
            must_move: false,
            routed: Vec::new(),
            last_exit: None,
            route_ports: None,
            host_name: None,
            pull: None,
            image_health: None,
            awaits_image_check: false,
            first_start: None,
            has_listened: false,
            lends_volumes: false,
        }
    }

    /// True if it is ready, and an update need not wait for its image's check.
    #[must_use]
    pub const fn is_updated(&self) -> bool {
        self.ready && !self.awaits_image_check
    }

    /// True if it is ready, and its image's check passes if there is one.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.ready && self.image_health.as_deref().is_none_or(|health| *health == ImageHealth::Healthy)
    }

    /// The last result of its image's check, if that fails.
    #[must_use]
    pub fn image_check_failure(&self) -> Option<&str> {
        match self.image_health.as_deref()? {
            ImageHealth::Unhealthy(why) => Some(why),
            ImageHealth::Starting | ImageHealth::Healthy => None,
        }
    }

    /// True while its container makes its first data, so that an interruption may leave the data half made.
    #[must_use]
    pub fn is_in_first_start(&self) -> bool {
        self.first_start.as_ref().is_some_and(|first| first.failure.is_none())
    }

    /// True if it waits for a pull that makes progress.
    #[must_use]
    pub fn is_pulling(&self) -> bool {
        self.pull.as_ref().is_some_and(|pull| pull.is_advancing)
    }

    /// True while the reservation counts against the node: until the allocation has exited or failed for good.
    #[must_use]
    pub fn holds_resources(&self) -> bool {
        match self.phase {
            Phase::Stopping => !planted(Bug::StoppingNotCounted),
            Phase::Pending | Phase::Starting | Phase::Running | Phase::Healthy | Phase::Unhealthy => true,
            Phase::Exited | Phase::Failed => false,
        }
    }

    /// True if two records of one allocation differ only in fields that lead to no decision and no event.
    #[must_use]
    pub fn is_equivalent_to(&self, other: &Self) -> bool {
        self.replica == other.replica
            && self.revision == other.revision
            && self.epoch == other.epoch
            && (self.reservation, self.learnt) == (other.reservation, other.learnt)
            && self.held == other.held
            && self.relieves == other.relieves
            && self.address == other.address
            && self.must_move == other.must_move
            && self.ports == other.ports
            && self.routed == other.routed
            && self.phase == other.phase
            && (self.ready, self.ready_once) == (other.ready, other.ready_once)
            && self.endpoint == other.endpoint
            && self.last_exit == other.last_exit
            && self.route_ports == other.route_ports
            && self.host_name == other.host_name
            && (&self.image_health, self.awaits_image_check) == (&other.image_health, other.awaits_image_check)
            && self.first_start == other.first_start
            && (self.has_listened, self.lends_volumes) == (other.has_listened, other.lends_volumes)
    }
}

/// Why a node refuses a replica. People and placement both read this value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum RefusalReason {
    /// It did not start. The text is the driver's error.
    StartFailed(String),
    /// It exited more often than its restart policy allows.
    RestartsExhausted,
    /// It was not ready in time.
    NeverReady,
    /// The reservation does not fit next to the node's other allocations.
    NoRoom,
    /// A fixed port is taken on this node.
    PortTaken(u16),
    /// The node lacks the required driver.
    NoDriver,
    /// The given replica, which has a higher priority, preempted it.
    Preempted(ReplicaKey),
}

impl fmt::Display for RefusalReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StartFailed(why) => write!(f, "did not start: {why}"),
            Self::RestartsExhausted => f.write_str("ended more often than its restart policy allows"),
            Self::NeverReady => f.write_str("was not ready in time"),
            Self::NoRoom => f.write_str("does not fit next to what runs there"),
            Self::PortTaken(port) => write!(f, "port {port} is taken there"),
            Self::NoDriver => f.write_str("no such driver there"),
            Self::Preempted(by) => write!(f, "pre-empted by {by}"),
        }
    }
}

/// The payload of a refusal record, keyed by (node, replica). It excludes the node from the candidates for a while.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// The refused replica.
    pub replica: ReplicaKey,
    /// The refused revision.
    pub revision: RevisionId,
    /// Why the node refuses it.
    pub reason: RefusalReason,
    /// The number of consecutive refusals. The backoff doubles with each, from 10 s to 10 min.
    pub count: u32,
    /// When the refusal expires, by its node's wall clock. Other nodes measure the remaining time on their monotonic
    /// clocks.
    pub until: Wall,
    /// The holder of the port, if the reason is a taken port and the driver found it.
    pub holder: Option<PortHolder>,
}
