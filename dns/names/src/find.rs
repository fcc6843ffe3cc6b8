//! What stands at a name, read from the right: stack, service, which of its instances, in which order, which port.
//!
//! `[_<port>._<proto>.][nearest.|rr.][<slot>.|<value>.<key>.|<tag>.]<service>.<stack>[.<node>.node]`. Whatever stands below an
//! existing name and is none of these forms does not exist; whatever stands above an existing one does (RFC 8020).

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Protocol, PublishedPort, Slot};

use crate::change::{About, Instance};
use crate::stacks::may_speak;
use crate::zone::{Host, Service, Zone, fold, slot_label, value};

/// What stands at a name.
pub(crate) enum Found<'a> {
    /// The zone itself.
    Apex,
    /// Exists only because something lies below it.
    Empty,
    /// The node that answers.
    Here,
    /// A node.
    Host(&'a Host),
    /// Instances.
    Service(Asked<'a>),
    /// No such name.
    Nothing,
}

/// Which instances of a service, and which of their ports.
pub(crate) struct Asked<'a> {
    pub(crate) service: &'a Service,
    pub(crate) instances: Vec<&'a Instance>,
    /// Left out of them: their nodes are suspect, and others remain.
    pub(crate) doubted: Vec<&'a Instance>,
    pub(crate) port: Port<'a>,
    pub(crate) order: Order,
    /// What its texts tell.
    pub(crate) subject: Subject,
    /// So many records that lead to instances are enough.
    pub(crate) most: usize,
}

impl<'a> Asked<'a> {
    /// What is suspect is judged last, by what the name has chosen: a replica's own name leads to it while it may run.
    fn of(
        service: &'a Service,
        mut instances: Vec<&'a Instance>,
        port: Port<'a>,
        order: Order,
        subject: Subject,
    ) -> Self {
        let fits = |instance: &Instance| instance.ports.iter().any(|held| port.fits(service, instance, held));
        let others_remain = instances.iter().any(|instance| !instance.doubtful && fits(instance));
        let doubted = instances.extract_if(.., |instance| others_remain && instance.doubtful).collect();
        Self { service, instances, doubted, port, order, subject, most: usize::MAX }
    }
}

/// What the name stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Subject {
    /// A service, or some of it.
    Service,
    /// One slot.
    Slot,
}

/// A filter of ports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Port<'a> {
    /// No port is named.
    Any,
    /// `_<port>._<proto>`, by the port's name or its inner number; without a port, all of the protocol.
    Named(Option<&'a str>, &'a str),
    /// `_<port>._https`, where a URL names a port (RFC 9460 section 2.3): by the number inside or on the node; without one, all
    /// that speak HTTPS.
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

/// Which of the instances that fit are answered with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Order {
    /// All.
    All,
    /// The nearest: this node's, else this zone's, else those with the shortest round trips.
    Near,
    /// One, drawn anew each time.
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
            [proto, stack] if protocol(proto).is_some_and(|proto| self.stacks.may_speak(stack, proto)) => Found::Empty,
            [service, proto, stack] if service.starts_with('_') && protocol(proto).is_some() => {
                let named = service.get(1..).and_then(|service| self.service(service, stack));
                let (Some(held), Some(proto)) = (named, protocol(proto)) else { return Found::Nothing };
                if !may_speak(held.instances(), proto) {
                    return Found::Nothing;
                }
                let (port, instances) = (Port::Named(None, proto), held.instances().iter().collect());
                Found::Service(Asked::of(held, instances, port, Order::All, Subject::Service))
            }
            [below @ .., stack] => {
                let found = self.split_service(below, stack);
                let found = found
                    .map(|(front, held)| self.find_instances(front, held, true, held.instances().iter().collect()));
                self.or_parent(found, below, stack)
            }
        }
    }

    /// `<node>`, or `[...]<service>.<stack>.<node>`: what runs there.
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

    /// A name at which no service was found still exists if a dotted service lies below it.
    fn or_parent<'a>(&self, found: Option<Found<'a>>, labels: &[String], stack: &str) -> Found<'a> {
        match found {
            None | Some(Found::Nothing) if self.parents.contains(labels, stack) => Found::Empty,
            found => found.unwrap_or(Found::Nothing),
        }
    }

    /// What the labels in front of a service choose among its instances, or among those on a node. Of the whole service the
    /// replicas that it shall have exist, and the labels that it declares, whether there are such instances or not.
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
            let is_named = slots_named(self, last);
            let in_slot = |instance: &&Instance| is_named(instance.slot);
            if instances.iter().any(in_slot) {
                instances.retain(in_slot);
                (rest, subject) = (left, Subject::Slot);
            } else if is_whole && self.shall_have(held.about(), last) {
                instances.clear();
                rest = left;
            } else {
                let (wanted, left) = match left {
                    [left @ .., value] if is_selection(value) => (&**value, left),
                    // A label without a value is chosen by its key alone, as one chooses by tags.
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
        Found::Service(Asked::of(held, instances, port, order, subject))
    }

    /// A service shall have a replica that is called so: a numbered one, or a global service's on a node.
    fn shall_have(&self, about: &About, label: &str) -> bool {
        // `01` and `+1` are numbers, and name nothing.
        let is_number = |n: u32| (1..=about.replicas).contains(&n) && n.to_string() == label;
        label.parse::<u32>().is_ok_and(is_number) || about.is_global() && self.node_names.contains_key(label)
    }

    /// A node's label, by its key in any case.
    pub(crate) fn label(&self, node: NodeId, key: &str) -> Option<&str> {
        value(&self.nodes.get(&node)?.labels, key)
    }

    /// A label of an instance: its own, else its node's.
    pub(crate) fn label_of<'a>(&'a self, service: &'a Service, instance: &Instance, key: &str) -> Option<&'a str> {
        service.label(instance, key).or_else(|| self.label(instance.node, key))
    }
}

/// Tells the slots that a label names, as [`slot_label`] writes them; the label is read once.
fn slots_named<'a>(zone: &'a Zone, label: &'a str) -> impl Fn(Slot) -> bool + 'a {
    let run = |(time, n): (&str, &str)| Some(Slot::Run(time.parse().ok()?, n.parse().ok()?));
    let slot = label.parse().map(Slot::Number).ok().or_else(|| label.split_once('-').and_then(run));
    // `01` and `+1` are numbers, and name nothing.
    let slot = slot.filter(|slot| slot_label(zone, *slot) == label);
    move |other| match other {
        Slot::Number(_) | Slot::Run(..) => slot == Some(other),
        Slot::Node(node) => match zone.nodes.get(&node) {
            Some(host) => host.name == label,
            None => fold(&node.to_string()) == label,
        },
    }
}

/// True if an instance has such a port, or if there is none that could tell: which ports a service has, its instances say.
fn has_port(service: &Service, instances: &[&Instance], port: Port<'_>) -> bool {
    let has = |instance: &&Instance| instance.ports.iter().any(|held| port.fits(service, instance, held));
    instances.is_empty() || instances.iter().any(has)
}

/// What the two labels of a port ask for, or the second of them alone.
fn port_of<'a>(port: Option<&'a str>, proto: &'a str) -> Option<Port<'a>> {
    let https = || (proto == "_https").then_some(Port::Https(port));
    protocol(proto).map(|proto| Port::Named(port, proto)).or_else(https)
}

/// The name of a port that gets HTTPS records. Not `http`: an HTTPS record tells browsers never to speak plain HTTP.
pub(crate) const HTTPS: &str = "https";
/// The label that names, with commas between them, ports of other names that get them too.
const ALSO_HTTPS: &str = "dns-https";

/// True if a port has that name, or is the one for it and got no name: then its number is its name. Or if its revision says so.
pub(crate) fn is_https(service: &Service, instance: &Instance, port: &PublishedPort) -> bool {
    let is_named = |names: &str| names.split(',').any(|name| port.name.eq_ignore_ascii_case(name));
    let is_called = port.name.eq_ignore_ascii_case(HTTPS) || port.name == "443" && port.protocol == Protocol::Tcp;
    is_called || service.label(instance, ALSO_HTTPS).is_some_and(is_named)
}

/// `_tcp` or `_udp`, without its sign.
pub(crate) fn protocol(label: &str) -> Option<&str> {
    label.strip_prefix('_').filter(|name| matches!(*name, "tcp" | "udp"))
}
