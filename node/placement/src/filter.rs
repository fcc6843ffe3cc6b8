//! Decides whether a replica can run on a node. Each reason is a [`Misfit`], for both placement and explanations.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    DeviceRequest, DriverKind, HostFault, NodeHeader, NodeOrders, PortRange, Protocol, Resources, ServiceKey,
    ServiceSpec, Slot, VolumeName, WHOLE_DEVICE,
};

use super::WaitingReplica;
use super::constraints::ConstraintSet;
use super::device::{self, Units};
use super::ports::{HeldPorts, HostPort, fixed_ports};
use super::room::Room;

/// A node that is not down, as placement sees it.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    /// Its id.
    pub node: NodeId,
    /// Its published header.
    pub header: &'a NodeHeader,
    /// Its allocatable resources minus the reservations of all its claims, stopping ones included.
    pub room: Room,
    /// The free share of each of its devices.
    pub units: &'a Units,
    /// `room` and `units` once its stopping allocations have ended.
    pub after_stops: (Room, &'a Units),
    /// The learnt part of its reservations, which it can release to gain room.
    pub learnt: Resources,
    /// Ports that its claims hold.
    pub taken: &'a HeldPorts,
    /// The number of its live claims of each service, sorted by service.
    pub services: &'a [(ServiceKey, u32)],
    /// The cordon, drain, labels and taints that operators have set.
    pub orders: &'a NodeOrders,
    /// Its [`rank::node_hash`](super::rank::node_hash).
    pub hash: u64,
    /// Its [`rank::weight`](super::rank::weight).
    pub weight: u64,
}

/// Why a replica cannot run on a node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Misfit {
    /// The replica is a global service's slot on another node.
    NotThisNode,
    /// The node has no such driver.
    NoDriver(DriverKind),
    /// The node does not meet this constraint.
    Constraint(String),
    /// The host's engine or disk has failed.
    HostFault(HostFault),
    /// The node is drained.
    Drained,
    /// The node is cordoned.
    Cordoned,
    /// The node has this taint, and the service does not tolerate it.
    Tainted(String),
    /// The data of this volume is on the given node, not on the candidate.
    DataElsewhere(VolumeName, NodeId),
    /// The node has refused the replica recently.
    Refused,
    /// A fixed port is taken.
    PortTaken(u16),
    /// Too few ports of this range are free.
    PortsTaken(u16, u16),
    /// The node has too little free CPU or memory.
    NoRoom,
    /// The node has too few free processes or too little disk space.
    NoPidsOrDisk,
    /// Too few devices are free. Holds the request as text, and the number of devices that could serve it.
    NoDevice(String, u32),
    /// The node has reached `max_replicas_per_node`.
    MaxPerNode(u32),
    /// The node lacks the label of a `max_skew` rule.
    NoLabel(String),
    /// One more replica at the node's value of a label would exceed `max_skew`.
    SkewExceeded {
        /// The label.
        label: String,
        /// Its value on this node.
        value: String,
        /// The number of replicas at that value.
        there: u32,
        /// The number of replicas at the emptiest value.
        least: u32,
        /// The allowed difference.
        most: u32,
    },
    /// An anti-affinity excludes the node, because it runs this service.
    AntiAffinity(ServiceKey),
    /// An anti-affinity excludes the node, because other nodes with the same label value run a service. Preemption
    /// cannot help: a node preempts only its own replicas.
    AntiAffinityInDomain {
        /// The service to avoid.
        service: ServiceKey,
        /// The label.
        label: String,
        /// Its value on this node.
        value: String,
    },
    /// A required affinity is unmet: this service does not run nearby.
    AffinityUnmet(ServiceKey),
}

impl Candidate<'_> {
    /// The candidate with its learnt reservations released. Used for a replica that fits nowhere else.
    #[must_use]
    pub fn without_learnt(self) -> Self {
        let room = Room { base: self.room.base.plus(&self.learnt), ..self.room };
        Self { room, learnt: Resources::default(), ..self }
    }

    /// The number of its live claims of a service.
    #[must_use]
    pub fn replicas_of(&self, service: &ServiceKey) -> u32 {
        let at = self.services.binary_search_by(|(known, _)| known.cmp(service)).ok();
        at.and_then(|at| self.services.get(at)).map_or(0, |(_, count)| *count)
    }
}

impl Misfit {
    /// True if the misfit would remain on an empty node of an empty cluster.
    #[must_use]
    pub const fn is_permanent(&self) -> bool {
        match self {
            Self::NotThisNode
            | Self::NoDriver(_)
            | Self::Constraint(_)
            | Self::HostFault(_)
            | Self::Drained
            | Self::Cordoned
            | Self::Tainted(_)
            | Self::DataElsewhere(..)
            | Self::NoLabel(_) => true,
            Self::Refused
            | Self::PortTaken(_)
            | Self::PortsTaken(..)
            | Self::NoRoom
            | Self::NoPidsOrDisk
            | Self::NoDevice(..)
            | Self::MaxPerNode(_)
            | Self::SkewExceeded { .. }
            | Self::AntiAffinity(_)
            | Self::AntiAffinityInDomain { .. }
            | Self::AffinityUnmet(_) => false,
        }
    }
}

impl Misfit {
    /// True if preempting less important replicas could remove the misfit.
    #[must_use]
    pub const fn is_preemptible(&self) -> bool {
        let is_room = matches!(
            self,
            Self::PortTaken(_) | Self::PortsTaken(..) | Self::NoRoom | Self::NoPidsOrDisk | Self::NoDevice(..)
        );
        is_room || matches!(self, Self::AntiAffinity(_))
    }
}

impl fmt::Display for Misfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotThisNode => f.write_str("another node's slot"),
            Self::NoDriver(DriverKind::Exec) => f.write_str("no exec driver"),
            Self::NoDriver(DriverKind::Docker) => f.write_str("no container engine"),
            Self::Constraint(text) => write!(f, "constraint {text}"),
            Self::HostFault(fault) => fault.fmt(f),
            Self::Drained => f.write_str("the node is drained"),
            Self::Cordoned => f.write_str("the node is cordoned"),
            Self::Tainted(taint) => write!(f, "the node is tainted {taint}"),
            Self::DataElsewhere(volume, home) => write!(f, "its data is on node {home:?} (volume {volume})"),
            Self::Refused => f.write_str("refused it lately"),
            Self::PortTaken(port) => write!(f, "port {port} is taken"),
            Self::PortsTaken(first, last) => write!(f, "the ports {first}-{last} are taken"),
            Self::NoRoom => f.write_str("not enough cpu or memory"),
            Self::NoPidsOrDisk => f.write_str("not enough processes or disk"),
            Self::NoDevice(asked, left) => write!(f, "not enough devices: asks {asked}, {left} left"),
            Self::MaxPerNode(most) => write!(f, "max_replicas_per_node {most}"),
            Self::NoLabel(label) => write!(f, "no label {label}, which max_skew needs"),
            Self::SkewExceeded { label, value, there, least, most } => {
                write!(
                    f,
                    "too many at {label}={value} already: {there} there, {least} at the emptiest, max_skew {most}"
                )
            }
            Self::AntiAffinity(service) => write!(f, "must keep away from {service}"),
            Self::AntiAffinityInDomain { service, label, value } => write!(
                f,
                "must keep away from {service}, which other nodes at {label}={value} run and cannot preempt for it"
            ),
            Self::AffinityUnmet(service) => write!(f, "must be near {service}"),
        }
    }
}

/// Why a replica cannot run on a node, ignoring affinity rules and volume homes. None if it can.
#[must_use]
pub fn misfit(waiting: &WaitingReplica<'_>, candidate: &Candidate<'_>) -> Option<Misfit> {
    misfit_by(&ConstraintSet::of(waiting.spec), waiting, candidate)
}

/// Like [`misfit`], with constraints that are compiled already.
pub(super) fn misfit_by(
    terms: &ConstraintSet<'_>,
    waiting: &WaitingReplica<'_>,
    candidate: &Candidate<'_>,
) -> Option<Misfit> {
    let spec = waiting.spec;
    let is_elsewhere = matches!(waiting.replica.slot, Slot::Node(node) if node != candidate.node);
    is_elsewhere
        .then_some(Misfit::NotThisNode)
        .or_else(|| eligibility_misfit(terms, spec, candidate))
        .or_else(|| replica_misfit(waiting, candidate))
        .or_else(|| capacity_misfit(spec, candidate, &candidate.room, candidate.units))
        .or_else(|| port_misfit(&waiting.replica.service, spec, candidate.header, candidate.taken))
}

/// The misfit if a fixed port of a specification is taken, or one of its ranges is exhausted.
pub(super) fn port_misfit(
    service: &ServiceKey,
    spec: &ServiceSpec,
    header: &NodeHeader,
    held: &HeldPorts,
) -> Option<Misfit> {
    held.find_conflict(service, spec, header).map(Misfit::PortTaken).or_else(|| exhausted_range(spec, held))
}

fn exhausted_range(spec: &ServiceSpec, held: &HeldPorts) -> Option<Misfit> {
    let lacking = |(protocol, range): &(Protocol, &PortRange)| {
        let numbers = range.first..=range.last;
        let is_same = |(other, same): &(Protocol, &PortRange)| other == protocol && (same.first..=same.last) == numbers;
        let wanted = ranged(spec).filter(is_same).count();
        usize::try_from(range.len()).unwrap_or(usize::MAX) < held.count_in(*protocol, numbers) + wanted
    };
    ranged(spec).find(lacking).map(|(_, range)| Misfit::PortsTaken(range.first, range.last))
}

/// The port ranges of a specification.
pub(super) fn ranged(spec: &ServiceSpec) -> impl Iterator<Item = (Protocol, &PortRange)> {
    let port = |range: &PortRange| spec.ports.get(usize::try_from(range.port).ok()?);
    spec.port_ranges.iter().filter_map(move |range| Some((port(range)?.protocol, range)))
}

/// The host ports that a replica would get: its fixed ports, and the lowest free port of each range.
pub(super) fn numbers(spec: &ServiceSpec, held: &HeldPorts) -> Vec<HostPort> {
    let mut numbers: Vec<HostPort> = fixed_ports(spec).map(|(_, port)| port).collect();
    for (protocol, range) in ranged(spec) {
        let mut all = (range.first..=range.last).map(|number| (protocol, number));
        let free = all.find(|port| !numbers.contains(port) && !held.contains(*port));
        numbers.extend(free);
    }
    numbers
}

/// The checks that depend on the individual replica: its slot and its refusals.
pub(super) fn replica_misfit(waiting: &WaitingReplica<'_>, candidate: &Candidate<'_>) -> Option<Misfit> {
    if let Slot::Node(node) = waiting.replica.slot
        && node != candidate.node
    {
        return Some(Misfit::NotThisNode);
    }
    waiting.refused_by.binary_search(&candidate.node).is_ok().then_some(Misfit::Refused)
}

/// The checks that depend only on the specification and on the node's header and orders.
pub(super) fn eligibility_misfit(
    terms: &ConstraintSet<'_>,
    spec: &ServiceSpec,
    candidate: &Candidate<'_>,
) -> Option<Misfit> {
    let driver = spec.workload.driver();
    let fault = candidate.header.fault_for(&spec.workload);
    if !candidate.header.drivers.contains(&driver) && fault != Some(HostFault::EngineDown) {
        return Some(Misfit::NoDriver(driver));
    }
    if let Some(violated) = terms.violated(candidate.node, candidate.header) {
        return Some(Misfit::Constraint(violated.to_string()));
    }
    fault.map(Misfit::HostFault).or_else(|| orders_misfit(spec, candidate.orders))
}

/// The drain, cordon or taint that keeps new replicas of a specification off a node.
pub fn orders_misfit(spec: &ServiceSpec, orders: &NodeOrders) -> Option<Misfit> {
    if orders.drain.is_some() {
        return Some(Misfit::Drained);
    }
    if orders.cordoned {
        return Some(Misfit::Cordoned);
    }
    orders.find_untolerated_taint(&spec.placing.tolerations, None).map(|taint| Misfit::Tainted(taint.to_string()))
}

/// The misfit if a node lacks the room or the devices for a specification.
pub(super) fn capacity_misfit(
    spec: &ServiceSpec,
    candidate: &Candidate<'_>,
    room: &Room,
    units: &Units,
) -> Option<Misfit> {
    if !room.base.holds(&spec.reservation) {
        return Some(Misfit::NoRoom);
    }
    if !room.further.holds(&spec.placing.further) {
        return Some(Misfit::NoPidsOrDisk);
    }
    let requests = &spec.placing.devices;
    if device::fits(requests, &candidate.header.supply, units) {
        return None;
    }
    let count_available = |request: &DeviceRequest| device::count_available(request, &candidate.header.supply, units);
    let alone = requests.iter().find(|request| count_available(request) < request.count);
    let lacking = alone.or_else(|| requests.first())?;
    // Several requests may each fit alone, but not together.
    let asked = match alone {
        Some(request) => request_text(request),
        None => requests.iter().map(request_text).collect::<Vec<_>>().join(" and "),
    };
    Some(Misfit::NoDevice(asked, count_available(lacking)))
}

/// Formats a device request: `2 gpu`, `1 x 0.500 gpu (T4 or A10)`.
#[must_use]
pub fn request_text(request: &DeviceRequest) -> String {
    let DeviceRequest { kind, models, count, milli } = request;
    let part = if *milli >= WHOLE_DEVICE || *milli == 0 { String::new() } else { alloc::format!(" x 0.{milli:03}") };
    let models = if models.is_empty() { String::new() } else { alloc::format!(" ({})", models.join(" or ")) };
    alloc::format!("{count}{part} {kind}{models}")
}
