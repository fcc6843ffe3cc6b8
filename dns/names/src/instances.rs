//! Builds a service's records: A, AAAA, SRV, HTTPS, SVCB and TXT.
//!
//! Answers omit the addresses of instances that have no reachable port.

use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::ops::RangeInclusive;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{PublishedPort, Slot};

use crate::answer::{Data, QueryType, Record, is_of_family};
use crate::change::Instance;
use crate::find::{Order, Port, Selection, Subject, is_https};
use crate::name::Fqdn;
use crate::zone::{Service, Zone, slot_label};

/// The label for the SRV weight. The node's value is multiplied by the service's.
const WEIGHT: &str = "dns-weight";
/// The label for the SRV priority, from the service or else the node. Clients try lower numbers first.
const PRIORITY: &str = "dns-priority";
/// The label with the comma-separated protocols of a service's ports (ALPN, RFC 9460 section 7.1).
const ALPN: &str = "dns-alpn";
/// The length in bytes that a record allows for a protocol name.
const PROTOCOL: RangeInclusive<usize> = 1..=255;
/// The node label that gives the node's location.
const ZONE: &str = "zone";
/// An upper bound on records with targets in one message: 64 KiB, at 25 bytes or more per record.
pub(crate) const MAX_TARGETS: usize = 2_622;

/// True if TXT records show a label. Other labels often hold passwords, and DNS has no login.
pub(crate) fn is_shown(key: &str) -> bool {
    key.get(..4).is_some_and(|prefix| prefix.eq_ignore_ascii_case("dns-"))
}

/// Validates the value of a `dns-*` label that the zone would otherwise ignore silently. Returns a remedy if it is
/// invalid. Code that accepts node or service labels calls this to reject them.
#[must_use]
pub fn unreadable_label(key: &str, value: &str) -> Option<&'static str> {
    let is = |known: &str| key.eq_ignore_ascii_case(known);
    if (is(WEIGHT) || is(PRIORITY)) && value.parse::<u16>().is_err() {
        Some("write a number from 0 to 65535")
    } else if is(ALPN) && value.split(',').any(|protocol| !PROTOCOL.contains(&protocol.trim().len())) {
        Some("write comma-separated protocol names of 1 to 255 bytes each, such as h2,h3")
    } else {
        None
    }
}

impl Service {
    /// Builds a record with the service's TTL.
    fn record(&self, name: &Fqdn, data: Data) -> Record {
        Record { name: name.clone(), ttl: self.about().naming.ttl, data }
    }
}

impl Zone {
    /// The records of one type for the selected instances, and the address records of their targets.
    pub(crate) fn service_records(
        &self,
        name: &Fqdn,
        selection: &Selection<'_>,
        wanted: QueryType,
    ) -> (Vec<Record>, Vec<Record>) {
        let is_web = matches!(selection.port, Port::Https(_));
        match wanted {
            QueryType::A | QueryType::Aaaa if selection.port == Port::Any => {
                let is_wanted = |address: &IpAddr| is_of_family(*address, wanted);
                let fits =
                    |instance: &Instance| !instance.ports.is_empty() && instance.addresses().any(|at| is_wanted(&at));
                let near = self.nearest(selection, fits);
                let mut addresses: Vec<_> = near.into_iter().flat_map(Instance::addresses).filter(is_wanted).collect();
                addresses.sort_unstable();
                addresses.dedup();
                (addresses.into_iter().map(|at| selection.service.record(name, Data::Address(at))).collect(), vec![])
            }
            QueryType::Srv if !is_web => self.targets(
                name,
                selection,
                |_, _| true,
                |priority, instance, port, target| {
                    let weight = self.weight(selection.service, instance);
                    Data::Srv { priority, weight, port: port.outer, target }
                },
            ),
            QueryType::Https if is_web || selection.port == Port::Any => {
                let fits = |instance: &Instance, port: &PublishedPort| is_https(selection.service, instance, port);
                self.targets(name, selection, fits, |near, instance, port, target| {
                    binding(true, near, selection.service, instance, port, target)
                })
            }
            QueryType::Svcb if matches!(selection.port, Port::Named(..)) => self.targets(
                name,
                selection,
                |_, _| true,
                |near, instance, port, target| binding(false, near, selection.service, instance, port, target),
            ),
            QueryType::Txt if selection.port == Port::Any => (self.texts(name, selection), vec![]),
            QueryType::A
            | QueryType::Aaaa
            | QueryType::Srv
            | QueryType::Https
            | QueryType::Svcb
            | QueryType::Txt
            | QueryType::Soa
            | QueryType::Ns
            | QueryType::Ptr
            | QueryType::Any
            | QueryType::Other => (vec![], vec![]),
        }
    }

    /// Builds a record for each matching port, and the address records of the targets. Stops at the selection's limit,
    /// taking the nearest instances first for `nearest` names.
    fn targets(
        &self,
        name: &Fqdn,
        selection: &Selection<'_>,
        fits: impl Fn(&Instance, &PublishedPort) -> bool,
        data: impl Fn(u16, &Instance, &PublishedPort, Fqdn) -> Data,
    ) -> (Vec<Record>, Vec<Record>) {
        let mut answers = Vec::new();
        let mut additional = Vec::new();
        let far = |instance: &Instance| if selection.order == Order::Near { self.distance(instance.node) } else { 0 };
        let mut instances: Vec<_> = selection.instances.iter().map(|instance| (far(instance), *instance)).collect();
        instances.sort_by_key(|(far, _)| *far);
        for (far, instance) in instances {
            if answers.len() >= selection.limit {
                break;
            }
            let is_meant =
                |port: &&PublishedPort| selection.port.fits(selection.service, instance, port) && fits(instance, port);
            let mut ports = instance.ports.iter().filter(is_meant).peekable();
            if ports.peek().is_none() {
                continue;
            }
            let priority = match selection.order {
                Order::Near => far,
                Order::All | Order::One => self.number(selection.service, instance, PRIORITY).unwrap_or(0),
            };
            let target = self.target(selection.service, instance);
            for port in ports {
                answers.push(selection.service.record(name, data(priority, instance, port, target.clone())));
                additional.extend(instance.addresses().map(|at| selection.service.record(&target, Data::Address(at))));
            }
        }
        for list in [&mut answers, &mut additional] {
            list.sort_unstable();
            list.dedup();
        }
        (answers, additional)
    }

    /// A name that resolves to this instance only. It includes the node, because during a failover or a start-first
    /// rollout a slot has two instances with different addresses and ports.
    pub(crate) fn target(&self, service: &Service, instance: &Instance) -> Fqdn {
        let slot = slot_label(self, instance.slot);
        let of_slot = |base: &Fqdn| service.name_below(base).prefixed(&[&slot]);
        let host =
            self.nodes.get(&instance.node).filter(|host| self.node_names.get(&host.name) == Some(&instance.node));
        match (instance.slot, host) {
            (Slot::Number(_) | Slot::Run(..), Some(host)) => of_slot(&self.node_fqdn(&host.name)),
            // A global slot already names its node. A node without a unique name cannot be included.
            (Slot::Node(_), _) | (_, None) => of_slot(&self.origin),
        }
    }

    fn texts(&self, name: &Fqdn, selection: &Selection<'_>) -> Vec<Record> {
        if selection.subject == Subject::Service {
            let texts = vec![
                alloc::format!("stack={}", selection.service.stack()),
                alloc::format!("service={}", selection.service.service()),
                alloc::format!("kind={}", selection.service.about().kind.as_str()),
                alloc::format!("instances={}", selection.instances.len()),
            ];
            return vec![selection.service.record(name, Data::Txt(texts))];
        }
        let record = |instance: &&Instance| {
            selection.service.record(name, Data::Txt(self.describe_instance(selection, instance)))
        };
        selection.instances.iter().map(record).collect()
    }

    /// The strings of an instance's TXT record: its node, its ports and its shown labels.
    fn describe_instance(&self, selection: &Selection<'_>, instance: &Instance) -> Vec<String> {
        let node = self.nodes.get(&instance.node).map(|host| alloc::format!("node={}", host.name));
        let port =
            |port: &PublishedPort| alloc::format!("port.{}={}/{}", port.name, port.outer, port.protocol.as_str());
        let labels = selection.service.about().labels.get(&instance.revision).into_iter().flatten();
        let labels = labels.filter(|(key, _)| is_shown(key)).map(|(key, value)| alloc::format!("label.{key}={value}"));
        node.into_iter().chain(instance.ports.iter().map(port)).chain(labels).collect()
    }

    /// The instances that match `fits`. For a `nearest` name, only the nearest of them.
    pub(crate) fn nearest<'a>(&self, selection: &Selection<'a>, fits: impl Fn(&Instance) -> bool) -> Vec<&'a Instance> {
        let mut list: Vec<_> = selection.instances.iter().copied().filter(|instance| fits(instance)).collect();
        if selection.order == Order::Near {
            let far: Vec<u16> = list.iter().map(|instance| self.distance(instance.node)).collect();
            let best = far.iter().min().copied();
            let mut far = far.iter().copied();
            list.retain(|_| far.next() == best);
        }
        list
    }

    /// 0 for the local node, 1 for nodes with the same `zone` label, and 2 plus the RTT class for the rest.
    fn distance(&self, node: NodeId) -> u16 {
        let Some(here) = self.here else { return 2 };
        let zone_of = |node| self.label(node, ZONE);
        let own = zone_of(here);
        let zone = zone_of(node);
        match node == here {
            true => 0,
            false if own.is_some() && zone == own => 1,
            false => 2 + self.rtt_classes.of(node, |other| zone.is_some() && zone_of(other) == zone),
        }
    }

    /// The SRV weight: the node's `dns-weight` times the revision's.
    fn weight(&self, service: &Service, instance: &Instance) -> u16 {
        let number = |label: Option<&str>| label.and_then(|text| text.parse::<u16>().ok()).unwrap_or(1);
        let of_node = number(self.label(instance.node, WEIGHT));
        of_node.saturating_mul(number(service.label(instance, WEIGHT)))
    }

    fn number(&self, service: &Service, instance: &Instance, key: &str) -> Option<u16> {
        self.label_of(service, instance, key)?.parse().ok()
    }
}

/// An HTTPS or SVCB record of a port.
fn binding(
    is_https: bool,
    near: u16,
    service: &Service,
    instance: &Instance,
    port: &PublishedPort,
    target: Fqdn,
) -> Data {
    let mut hints: Vec<IpAddr> = instance.addresses().collect();
    hints.sort_unstable();
    let priority = near.saturating_add(1);
    let alpn = alpn(service, instance, port);
    Data::Service { is_https, priority, alpn, port: port.outer, target, hints }
}

/// The ALPN protocols of a port. If the instance has HTTPS ports, the label applies only to those, because its other
/// ports have no TLS to negotiate a protocol.
fn alpn(service: &Service, instance: &Instance, port: &PublishedPort) -> Vec<String> {
    let speaks_https = |port: &PublishedPort| is_https(service, instance, port);
    if !speaks_https(port) && instance.ports.iter().any(speaks_https) {
        return vec![];
    }
    let names = service.label(instance, ALPN).unwrap_or_default().split(',').map(str::trim);
    names.filter(|name| PROTOCOL.contains(&name.len())).map(ToString::to_string).collect()
}
