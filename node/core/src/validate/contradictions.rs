//! Finds the contradictions within a stack: requirements that no cluster could ever meet.
//!
//! The checks depend only on the services and not on any node, so the Compose parser can call them and report the place
//! in the file. A replica that merely has no node now is not a contradiction: it waits and shows why.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::limits::MAX_REPLICAS;
use dunlin_gossip::model::{
    Affinity, Constraint, Metric, Mode, PortRange, Resources, Service, ServiceName, ServiceSpec, StackName,
};
use dunlin_names::RESERVED;
use dunlin_placement as placement;
use dunlin_routes::Declared;

use crate::autoscale::is_overloaded;

/// The maximum number of constraints of a service. Each is checked against every node.
const MAX_CONSTRAINTS: usize = 64;

/// The part of a service that is at fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Part {
    /// A constraint, by its index.
    Constraint(usize),
    /// An affinity, by its index.
    Affinity(usize),
    /// A port, by its index.
    Port(usize),
    /// The limit of replicas per node.
    PerNode,
    /// The setting `autoscale`.
    Autoscale,
}

/// A requirement that can never be met.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Contradiction {
    /// The service that has it.
    pub service: ServiceName,
    /// The faulty part of the service.
    pub part: Part,
    /// The description of the contradiction.
    pub what: String,
    /// How to resolve it.
    pub remedy: &'static str,
}

/// The services of a stack, and its name where it is known.
#[derive(Clone, Copy)]
struct Stack<'a> {
    name: Option<&'a StackName>,
    services: &'a BTreeMap<ServiceName, Service>,
}

/// Finds all contradictions in a stack. The name, if known, identifies affinities that refer to the stack itself.
#[must_use]
pub fn find_contradictions(name: Option<&StackName>, services: &BTreeMap<ServiceName, Service>) -> Vec<Contradiction> {
    let stack = Stack { name, services };
    let mut found = Vec::new();
    for (name, service) in services {
        let mut add = |part, what, remedy| found.push(Contradiction { service: name.clone(), part, what, remedy });
        constraints(&service.spec, &mut add);
        ranges(&service.spec, &mut add);
        check_autoscale(name, service, stack, &mut add);
        check_replica_count(name, service, stack, &mut add);
        affinities(name, service, stack, &mut add);
    }
    found
}

/// Reports a contradiction: the part, the error and the remedy.
type Add<'a> = &'a mut dyn FnMut(Part, String, &'static str);

fn check_autoscale(name: &ServiceName, Service { mode, spec }: &Service, stack: Stack<'_>, add: Add<'_>) {
    let Some(policy) = spec.autoscale else { return };
    let reserved = spec.reservation.cpu_milli;
    let has_reservation = reserved > 0 && (spec.firm_cpu || reserved != Resources::DEFAULT_REQUEST.cpu_milli);
    let limit = spec.limits.cpu_milli;
    let mut peers = stack.services.values().flat_map(|other| other.spec.workload.peers());
    let (what, remedy) = if !matches!(mode, Mode::Replicated(_)) {
        ("a job or a global service cannot autoscale", "remove 'autoscale'")
    } else if !(1..=policy.max).contains(&policy.min) || policy.max > MAX_REPLICAS || policy.target == 0 {
        ("the numbers of 'autoscale' are out of range", "write a 'min' of at least 1, and a 'max' of at least 'min'")
    } else if spec.constraints.iter().any(|constraint| constraint.data().is_some()) {
        let remedy = "move the data to a service of its own, or remove 'autoscale'";
        ("a service with a volume or folder on one host cannot autoscale", remedy)
    } else if spec.networks.attachments.iter().any(|network| network.fixed_address.is_some()) {
        ("a service with a fixed address cannot autoscale", "remove 'ipv4_address'")
    } else if peers.any(|(peer, _)| peer == name) {
        ("a service cannot autoscale while another uses its namespaces or volumes", "remove 'autoscale'")
    } else if policy.metric == Metric::Cpu && !has_reservation {
        ("'autoscale.cpu' is a share of the reservation, and there is none", "set deploy.resources.reservations.cpus")
    } else if policy.metric == Metric::Cpu && limit > 0 && !is_overloaded(limit, 1, policy.target_milli(reserved)) {
        ("the CPU limit keeps the replicas from exceeding 'autoscale.cpu'", "write at most 90% of the limit")
    } else if policy.metric == Metric::Requests && Declared::read(spec).routes.is_empty() {
        ("'autoscale.requests' needs an HTTP route", "add x-dunlin.http, or scale by 'cpu'")
    } else {
        return;
    };
    add(Part::Autoscale, what.into(), remedy);
}

fn constraints(spec: &ServiceSpec, add: Add<'_>) {
    if spec.constraints.len() > MAX_CONSTRAINTS {
        let what = format!("{} constraints; a service has at most {MAX_CONSTRAINTS}", spec.constraints.len());
        return add(Part::Constraint(MAX_CONSTRAINTS), what, "use 'in' with a list of values");
    }
    for (number, constraint) in spec.constraints.iter().enumerate() {
        if let Some(why) = placement::value_error(constraint) {
            let remedy = "correct the regular expression or the version";
            add(Part::Constraint(number), format!("the constraint {constraint} cannot be read: {why}"), remedy);
        }
    }
    let readable = || spec.constraints.iter().filter(|constraint| placement::value_error(constraint).is_none());
    let Some(upto) = placement::find_contradiction(readable()) else { return };
    let Some(last) = readable().nth(upto) else { return };
    let same = readable().take(upto + 1).filter(|other| other.attribute == last.attribute);
    let all: Vec<String> = same.map(ToString::to_string).collect();
    let number = spec.constraints.iter().position(|constraint| core::ptr::eq(constraint, last)).unwrap_or(upto);
    let remedy = "remove one of them, or use 'in' with a list of values";
    add(Part::Constraint(number), format!("no node can meet these constraints together: {}", all.join(", ")), remedy);
}

/// True if no node can meet both sets of constraints.
#[must_use]
pub fn are_exclusive(a: &[Constraint], b: &[Constraint]) -> bool {
    placement::find_contradiction(a.iter().chain(b)).is_some()
}

/// Why a service's name is unusable in DNS; none if it is valid.
#[must_use]
pub fn service_name_error(name: &str) -> Option<&'static str> {
    name.split('.').any(str::is_empty).then_some("cannot be a name in DNS: it has an empty label")
}

/// Why a stack's name is unusable in DNS; none if it is valid.
#[must_use]
pub fn stack_name_error(name: &str) -> Option<&'static str> {
    if name.contains('.') {
        return Some("cannot be a name in DNS: a dot separates labels");
    }
    if RESERVED.iter().any(|label| name.eq_ignore_ascii_case(label)) || name.bytes().all(|b| b.is_ascii_digit()) {
        return Some("is reserved: it has a special meaning in DNS");
    }
    // `Shop` and `shop` would be two stacks with the same DNS names.
    name.bytes().any(|b| b.is_ascii_uppercase()).then_some("has capitals, and DNS names are case-insensitive")
}

/// The maximum number of nodes that can meet constraints on node names or data, and a phrase that describes them.
fn most_nodes(spec: &ServiceSpec) -> Option<(u32, &'static str)> {
    let has_data = spec.constraints.iter().any(|constraint| constraint.data().is_some());
    let named = |attribute: &str| {
        let of = spec.constraints.iter().filter(|constraint| constraint.attribute == attribute);
        placement::values(of).and_then(|values| Some((u32::try_from(values.len()).ok()?, "that its constraints name")))
    };
    ["node.id", "node.hostname"].into_iter().filter_map(named).chain(has_data.then_some((1, "that has its data"))).min()
}

/// Reports more replicas than the named nodes can hold.
fn check_replica_count(name: &ServiceName, service: &Service, stack: Stack<'_>, add: Add<'_>) {
    let (spec, Mode::Replicated(replicas)) = (&service.spec, service.mode) else { return };
    let replicas = spec.autoscale.map_or(replicas, |policy| policy.max.max(replicas));
    let Some((nodes, which)) = most_nodes(spec).filter(|(nodes, _)| *nodes > 0) else { return };
    let per_node = spec.placing.max_per_node.map(|most| (most, Part::PerNode, "max_replicas_per_node"));
    let fixed = placement::ports::find_exclusive_port(spec).map(|number| (1, Part::Port(number), "a published port"));
    let alone = |affinity: &Affinity| {
        affinity.anti && affinity.weight.is_none() && affinity.label.is_none() && stack.is_meant(affinity, name)
    };
    let alone = spec.placing.affinities.iter().position(alone);
    let alone = alone.map(|number| (1, Part::Affinity(number), "an anti-affinity to itself"));
    let ranges = spec.port_ranges.iter();
    let ranged = ranges
        .filter_map(|range| Some((range.len() / ports_using(spec, range), port_of(spec, range)?, "a range of ports")));
    let bounds = [per_node, fixed, alone].into_iter().flatten().chain(ranged);
    let Some((most, part, why)) = bounds.min() else { return };
    if u64::from(replicas) > u64::from(most) * u64::from(nodes) {
        let nodes = if nodes == 1 { "one node".to_string() } else { format!("{nodes} nodes") };
        add(
            part,
            format!("{replicas} replicas on {nodes} {which}, each with at most {most} ({why})"),
            "use fewer replicas, name more nodes, or allow more replicas per node",
        );
    }
}

/// The number of a replica's ports that use the same range.
fn ports_using(spec: &ServiceSpec, range: &PortRange) -> u32 {
    let same = spec.port_ranges.iter().filter(|other| (other.first, other.last) == (range.first, range.last));
    u32::try_from(same.count().max(1)).unwrap_or(u32::MAX)
}

fn port_of(spec: &ServiceSpec, range: &PortRange) -> Option<Part> {
    let number = usize::try_from(range.port).ok().filter(|number| *number < spec.ports.len());
    number.map(Part::Port)
}

/// Reports a port range that is smaller than the number of ports that use it.
fn ranges(spec: &ServiceSpec, add: Add<'_>) {
    for range in &spec.port_ranges {
        let wanted = ports_using(spec, range);
        let Some(part) = port_of(spec, range).filter(|_| range.len() < wanted) else { continue };
        let what =
            format!("one replica needs {wanted} ports from {}-{}, which has {}", range.first, range.last, range.len());
        return add(part, what, "widen the range");
    }
}

impl<'a> Stack<'a> {
    /// True if an affinity refers to a service of this stack.
    fn is_own(self, affinity: &Affinity) -> bool {
        affinity.stack.as_ref().is_none_or(|stack| self.name == Some(stack))
    }

    /// True if an affinity refers to this service.
    fn is_meant(self, affinity: &Affinity, service: &ServiceName) -> bool {
        self.is_own(affinity) && affinity.service == *service
    }

    /// A service's hard affinities or anti-affinities within this stack, each with its index.
    fn rules(self, name: &ServiceName, anti: bool) -> impl Iterator<Item = (usize, &'a Affinity)> + use<'a> {
        let of = self.services.get(name).map_or(&[][..], |service| &service.spec.placing.affinities);
        let meant = move |(_, affinity): &(usize, &Affinity)| {
            affinity.anti == anti && affinity.weight.is_none() && self.is_own(affinity)
        };
        of.iter().enumerate().filter(meant)
    }

    /// The services that hard affinities with this label put in the same place as a service, including itself.
    fn together(self, name: &'a ServiceName, label: Option<&String>) -> BTreeSet<&'a ServiceName> {
        let mut seen = BTreeSet::new();
        let mut open = Vec::from([name]);
        while let Some(next) = open.pop() {
            if seen.insert(next) {
                let near = self.rules(next, false).filter(|(_, affinity)| affinity.label.as_ref() == label);
                open.extend(near.map(|(_, affinity)| &affinity.service));
            }
        }
        seen
    }
}

fn affinities(name: &ServiceName, service: &Service, stack: Stack<'_>, add: Add<'_>) {
    for (number, affinity) in stack.rules(name, false).filter(|(_, affinity)| affinity.service != *name) {
        let Affinity { service: other, label, .. } = affinity;
        let part = Part::Affinity(number);
        let Some(theirs) = stack.services.get(other) else {
            let remedy = "name a service of this file, write STACK/SERVICE, or give the affinity a weight";
            add(part, format!("must be near {other}, and the stack has no such service"), remedy);
            continue;
        };
        let needs_me = reaches(stack, other, name);
        if needs_me {
            let what = format!("affinity cycle: {name} and {other} each require the other, so neither can be placed");
            add(part, what, "give one of the affinities a weight");
            continue;
        }
        let together = stack.together(name, label.as_ref());
        let keeps_off = |one: &&ServiceName| {
            let rules = stack.rules(one, true).filter(|(_, rule)| rule.label == *label && rule.service != **one);
            rules.map(|(_, rule)| &rule.service).any(|from| together.contains(from))
        };
        if let Some(one) = together.iter().find(|one| keeps_off(one)).filter(|_| together.contains(other)) {
            let what = format!("must be near {other}, which conflicts with an anti-affinity of {one}");
            add(part, what, "remove one of the two affinities, or give it a weight");
        } else if label.is_none() && are_exclusive(&service.spec.constraints, &theirs.spec.constraints) {
            let what = format!("must be on a node with {other}, and no node can meet the constraints of both");
            add(part, what, "relax the constraints of one, or give the affinity a weight or a label");
        }
    }
}

/// True if a chain of hard affinities leads from one service to another.
fn reaches(stack: Stack<'_>, from: &ServiceName, to: &ServiceName) -> bool {
    let mut seen = BTreeSet::new();
    let mut open = Vec::from([from]);
    while let Some(next) = open.pop() {
        if next == to {
            return true;
        }
        if seen.insert(next) {
            let near = stack.rules(next, false).filter(|(_, affinity)| affinity.service != *next);
            open.extend(near.map(|(_, affinity)| &affinity.service));
        }
    }
    false
}
