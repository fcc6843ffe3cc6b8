//! Name lookup, from right to left: stack, service, instance filter, order, port.
//!
//! The grammar is `[_<port>._<proto>.][nearest.|rr.][<slot>.|<value>.<key>.|<tag>.]<service>.<stack>[.<node>.node]`.
//! Any other name below an existing name does not exist. Every ancestor of an existing name exists (RFC 8020).

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Protocol, PublishedPort, Slot};

use crate::change::{Instance, ServiceInfo};
use crate::stacks::may_have_protocol;
use crate::zone::{Host, Service, Zone, fold, slot_label, value};

/// The result of a name lookup.
pub(crate) enum Found<'a> {
    /// The zone itself.
    Apex,
    /// An empty non-terminal: the name exists only because names below it do.
    Empty,
    /// The local node.
    Here,
    /// A node.
    Host(&'a Host),
    /// Instances of a service.
    Service(Selection<'a>),
    /// No such name.
    Nothing,
}

/// The instances and ports of a service that a name selects.
pub(crate) struct Selection<'a> {
    pub(crate) service: &'a Service,
    pub(crate) instances: Vec<&'a Instance>,
    /// Instances that are left out because their nodes are suspect. This happens only if the name has other instances.
    pub(crate) suspects: Vec<&'a Instance>,
    pub(crate) port: Port<'a>,
    pub(crate) order: Order,
    /// Determines what the name's TXT records describe.
    pub(crate) subject: Subject,
    /// Maximum number of records with targets to build.
    pub(crate) limit: usize,
}

impl<'a> Selection<'a> {
    /// Filters suspect instances last, so that a replica's own name still resolves while its node is suspect.
    fn of(
        service: &'a Service,
        mut instances: Vec<&'a Instance>,
        port: Port<'a>,
        order: Order,
        subject: Subject,
    ) -> Self {
        let fits = |instance: &Instance| instance.ports.iter().any(|held| port.fits(service, instance, held));
        let others_remain = instances.iter().any(|instance| !instance.is_suspect && fits(instance));
        let suspects = instances.extract_if(.., |instance| others_remain && instance.is_suspect).collect();
        Self { service, instances, suspects, port, order, subject, limit: usize::MAX }
    }
}

/// Whether a name refers to a service or to one slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Subject {
    /// A service, or a subset of its instances.
    Service,
    /// One slot.
    Slot,
}

/// A port filter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Port<'a> {
    /// No port is named.
    Any,
    /// `_<port>._<proto>`, with the port's name or container-side number. `_<proto>` alone matches all its ports.
    Named(Option<&'a str>, &'a str),
    /// `_<port>._https`, for a URL with a port (RFC 9460 section 2.3). It matches the container-side or the published
    /// port number. Without a number it matches all HTTPS ports.
    Https(Option<&'a str>),
}

impl Port<'_> {
    pub(crate) fn fits(self, service: &Service, instance: &Instance, port: &PublishedPort) -> bool {
        let is_https = || is_https(service, instance, port);
        match self {
            Self::Any => true,
            Self::Named(name, protocol) => {
                let is_named = |name: &str| {
                    let is_called = port.name.eq_ignore_ascii_case(name) || name == HTTPS && is_https();
                    is_called || port.inner.to_string() == name
                };
                port.protocol.as_str() == protocol && name.is_none_or(is_named)
            }
            Self::Https(number) => {
                let is_at = |number: &str| [port.inner, port.outer].iter().any(|held| held.to_string() == number);
                is_https() && number.is_none_or(is_at)
            }
        }
    }
}

/// Which of the matching instances the answer includes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Order {
    /// All.
    All,
    /// The nearest: on this node, else with the same `zone` label, else with the shortest round trips.
    Near,
    /// One, chosen at random for each query.
    One,
}

impl Zone {
    pub(crate) fn find<'a>(&'a self, labels: &'a [String]) -> Found<'a> {
        match labels {
            [] => Found::Apex,
            [only] if only == "node" => Found::Empty,
            [only] if only == "ns" => Found::Here,
            [front @ .., last] if last == "node" => self.find_on_node(front),
            [stack] | [_, stack] if !self.stacks.has(stack) => Found::Nothing,
            [_] => Found::Empty,
            [proto, stack] if protocol(proto).is_some_and(|proto| self.stacks.may_have_protocol(stack, proto)) => {
                Found::Empty
            }
            [service, proto, stack]
                if let Some(service) = service.strip_prefix('_')
                    && let Some(proto) = protocol(proto) =>
            {
                let Some(held) = self.service(service, stack) else { return Found::Nothing };
                if !may_have_protocol(held.instances(), proto) {
                    return Found::Nothing;
                }
                let port = Port::Named(None, proto);
                let instances = held.instances().iter().collect();
                Found::Service(Selection::of(held, instances, port, Order::All, Subject::Service))
            }
            [below @ .., stack] => {
                let found = self.split_service(below, stack);
                let found = found
                    .map(|(front, held)| self.find_instances(front, held, true, held.instances().iter().collect()));
                self.or_parent(found, below, stack)
            }
        }
    }

    /// Looks up `<node>` or `[...]<service>.<stack>.<node>`, which selects the instances on that node.
    fn find_on_node<'a>(&'a self, labels: &'a [String]) -> Found<'a> {
        let [front @ .., name] = labels else { return Found::Empty };
        let (Some(id), Some(host)) = (self.node_names.get(name), self.node_by_name(name)) else {
            return Found::Nothing;
        };
        let runs_here = |held: &Service| held.instances().iter().any(|instance| instance.node == *id);
        match front {
            [] => Found::Host(host),
            [stack] if self.runs_on(*id, stack) => Found::Empty,
            [_] => Found::Nothing,
            [below @ .., stack] => {
                let found =
                    self.split_service(below, stack).filter(|(_, held)| runs_here(held)).map(|(front, held)| {
                        let here = held.instances().iter().filter(|instance| instance.node == *id);
                        self.find_instances(front, held, false, here.collect())
                    });
                if self.runs_on(*id, stack) { self.or_parent(found, below, stack) } else { Found::Nothing }
            }
        }
    }

    /// Returns `found`, if any. Otherwise the name exists only if it is the parent of a service name that contains
    /// dots.
    fn or_parent<'a>(&self, found: Option<Found<'a>>, labels: &[String], stack: &str) -> Found<'a> {
        match found {
            None | Some(Found::Nothing) if self.parents.contains(labels, stack) => Found::Empty,
            found => found.unwrap_or(Found::Nothing),
        }
    }

    /// Filters `instances` by the labels in `front`. `is_whole` is true unless the query selects one node. When it is
    /// true, the names of desired replicas and declared labels exist even without a matching instance.
    fn find_instances<'a>(
        &'a self,
        front: &'a [String],
        held: &'a Service,
        is_whole: bool,
        mut instances: Vec<&'a Instance>,
    ) -> Found<'a> {
        let mut rest = front;
        let mut subject = Subject::Service;
        let is_selection = |label: &str| !label.starts_with('_') && label != "nearest" && label != "rr";
        if let [left @ .., last] = rest
            && is_selection(last)
        {
            let is_named = slot_matcher(self, last);
            let in_slot = |instance: &&Instance| is_named(instance.slot);
            if instances.iter().any(in_slot) {
                instances.retain(in_slot);
                rest = left;
                subject = Subject::Slot;
            } else if is_whole && self.is_desired_replica(held.about(), last) {
                instances.clear();
                rest = left;
            } else {
                let (wanted, left) = match left {
                    [left @ .., value] if is_selection(value) => (&**value, left),
                    // A label without a value is a tag, selected by its key alone.
                    _ => ("", left),
                };
                let exists = |fits: &dyn Fn(&str) -> bool| {
                    let mut declared = held.about().labels.values().filter_map(|labels| value(labels, last));
                    is_whole && declared.any(fits)
                        || instances.iter().any(|instance| self.label_of(held, instance, last).is_some_and(fits))
                };
                let is_wanted = |value: &str| value.eq_ignore_ascii_case(wanted);
                if exists(&is_wanted) {
                    instances.retain(|instance| self.label_of(held, instance, last).is_some_and(is_wanted));
                    rest = left;
                } else if front.len() == 1 && exists(&|_| true) {
                    return Found::Empty;
                } else {
                    return Found::Nothing;
                }
            }
        }
        let order = match rest {
            [left @ .., last] if last == "nearest" => {
                rest = left;
                Order::Near
            }
            [left @ .., last] if last == "rr" => {
                rest = left;
                Order::One
            }
            _ => Order::All,
        };
        let port = match rest {
            [] => Port::Any,
            [proto] => match port_of(None, proto) {
                Some(port) if has_port(held, &instances, port) => return Found::Empty,
                _ => return Found::Nothing,
            },
            [port, proto] => match port.strip_prefix('_').and_then(|port| port_of(Some(port), proto)) {
                Some(port) if has_port(held, &instances, port) => port,
                _ => return Found::Nothing,
            },
            _ => return Found::Nothing,
        };
        Found::Service(Selection::of(held, instances, port, order, subject))
    }

    /// True if `label` names a desired replica: a slot number, or a node for a global service.
    fn is_desired_replica(&self, about: &ServiceInfo, label: &str) -> bool {
        // `01` and `+1` parse as numbers but are not slot names.
        let is_number = |n: u32| (1..=about.replicas).contains(&n) && n.to_string() == label;
        label.parse::<u32>().is_ok_and(is_number) || about.is_global() && self.node_names.contains_key(label)
    }

    /// A node's label, with a case-insensitive key.
    pub(crate) fn label(&self, node: NodeId, key: &str) -> Option<&str> {
        value(&self.nodes.get(&node)?.labels, key)
    }

    /// An instance's label: from its revision, or else from its node.
    pub(crate) fn label_of<'a>(&'a self, service: &'a Service, instance: &Instance, key: &str) -> Option<&'a str> {
        service.label(instance, key).or_else(|| self.label(instance.node, key))
    }
}

/// Returns a predicate for the slots that `label` names in the format of [`slot_label`]. Parses the label once.
fn slot_matcher<'a>(zone: &'a Zone, label: &'a str) -> impl Fn(Slot) -> bool + 'a {
    let run = |(time, n): (&str, &str)| Some(Slot::Run(time.parse().ok()?, n.parse().ok()?));
    let slot = label.parse().map(Slot::Number).ok().or_else(|| label.split_once('-').and_then(run));
    // `01` and `+1` parse as numbers but are not slot names.
    let slot = slot.filter(|slot| slot_label(zone, *slot) == label);
    move |other| match other {
        Slot::Number(_) | Slot::Run(..) => slot == Some(other),
        Slot::Node(node) => match zone.nodes.get(&node) {
            Some(host) => host.name == label,
            None => fold(&node.to_string()) == label,
        },
    }
}

/// True if an instance has a matching port. Also true without instances, because the ports are then unknown.
fn has_port(service: &Service, instances: &[&Instance], port: Port<'_>) -> bool {
    let has = |instance: &&Instance| instance.ports.iter().any(|held| port.fits(service, instance, held));
    instances.is_empty() || instances.iter().any(has)
}

/// Parses `_<port>._<proto>`, or `_<proto>` alone, into a port filter.
fn port_of<'a>(port: Option<&'a str>, proto: &'a str) -> Option<Port<'a>> {
    let https = || (proto == "_https").then_some(Port::Https(port));
    protocol(proto).map(|proto| Port::Named(port, proto)).or_else(https)
}

/// The port name that gets HTTPS records. `http` gets none, because such a record makes browsers avoid plain HTTP.
pub(crate) const HTTPS: &str = "https";
/// The label with a comma-separated list of further port names that get HTTPS records.
const ALSO_HTTPS: &str = "dns-https";

/// True if the port is named `https`, is an unnamed TCP port 443, or is listed in the label `dns-https`.
pub(crate) fn is_https(service: &Service, instance: &Instance, port: &PublishedPort) -> bool {
    let is_named = |names: &str| names.split(',').any(|name| port.name.eq_ignore_ascii_case(name));
    let is_called = port.name.eq_ignore_ascii_case(HTTPS) || port.name == "443" && port.protocol == Protocol::Tcp;
    is_called || service.label(instance, ALSO_HTTPS).is_some_and(is_named)
}

/// Parses `_tcp` or `_udp`, and returns it without the underscore.
pub(crate) fn protocol(label: &str) -> Option<&str> {
    label.strip_prefix('_').filter(|name| matches!(*name, "tcp" | "udp"))
}
