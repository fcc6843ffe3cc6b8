//! A service's records: addresses, SRV, HTTPS and SVCB, texts.
//!
//! A name answers only with addresses on which a port can be reached: an instance without one is left out.

use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::ops::RangeInclusive;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{PublishedPort, Slot};

use crate::answer::{Data, Record, Wanted, is_of_family};
use crate::change::Instance;
use crate::find::{Asked, Order, Port, Subject, is_https};
use crate::name::Fqdn;
use crate::zone::{Service, Zone, slot_label};

/// The label by which SRV records are weighted: a node's, times a service's.
const WEIGHT: &str = "dns-weight";
/// The label that says which instances clients turn to only when those with lower numbers are gone: a service's, else a node's.
const PRIORITY: &str = "dns-priority";
/// The label that names, with commas between them, the protocols that a service's ports speak (ALPN, RFC 9460 section 7.1).
const ALPN: &str = "dns-alpn";
/// How long the name of a protocol may be, in bytes: a record has no room for others.
const PROTOCOL: RangeInclusive<usize> = 1..=255;
/// The label of a node that says in which zone it is.
const ZONE: &str = "zone";
/// No message holds so many records that lead to instances: it has 64 KiB at most, and each of them 25 bytes at least.
pub(crate) const MOST: usize = 2_622;

/// What to write instead of a label's value that names could not read, and would pass over without a word; none if they
/// can, or if the label says nothing to them. Whoever takes labels of nodes or services refuses them by this.
#[must_use]
pub fn unreadable_label(key: &str, value: &str) -> Option<&'static str> {
    let is = |known: &str| key.eq_ignore_ascii_case(known);
    if (is(WEIGHT) || is(PRIORITY)) && value.parse::<u16>().is_err() {
        Some("write a number from 0 to 65535")
    } else if is(ALPN) && value.split(',').any(|protocol| !PROTOCOL.contains(&protocol.trim().len())) {
        Some("write names of protocols, 1 to 255 bytes each, with commas between them: h2,h3")
    } else {
        None
    }
}

impl Service {
    /// A record of one of its names.
    fn record(&self, name: &Fqdn, data: Data) -> Record {
        Record { name: name.clone(), ttl: self.about().naming.ttl, data }
    }
}

impl Zone {
    /// The records of one type of what was asked for, and the addresses of the targets.
    pub(crate) fn service_records(&self, name: &Fqdn, asked: &Asked<'_>, wanted: Wanted) -> (Vec<Record>, Vec<Record>) {
        let is_web = matches!(asked.port, Port::Https(_));
        match wanted {
            Wanted::A | Wanted::Aaaa if asked.port == Port::Any => {
                let is_wanted = |address: &IpAddr| is_of_family(*address, wanted);
                let fits =
                    |instance: &Instance| !instance.ports.is_empty() && instance.addresses().any(|at| is_wanted(&at));
                let near = self.nearest(asked, fits);
                let mut addresses: Vec<_> = near.into_iter().flat_map(Instance::addresses).filter(is_wanted).collect();
                addresses.sort_unstable();
                addresses.dedup();
                (addresses.into_iter().map(|at| asked.service.record(name, Data::Address(at))).collect(), vec![])
            }
            Wanted::Srv if !is_web => self.targets(
                name,
                asked,
                |_, _| true,
                |priority, instance, port, target| {
                    let weight = self.weight(asked.service, instance);
                    Data::Srv { priority, weight, port: port.outer, target }
                },
            ),
            Wanted::Https if is_web || asked.port == Port::Any => {
                let fits = |instance: &Instance, port: &PublishedPort| is_https(asked.service, instance, port);
                self.targets(name, asked, fits, |near, instance, port, target| {
                    binding(true, near, asked.service, instance, port, target)
                })
            }
            Wanted::Svcb if matches!(asked.port, Port::Named(..)) => self.targets(
                name,
                asked,
                |_, _| true,
                |near, instance, port, target| binding(false, near, asked.service, instance, port, target),
            ),
            Wanted::Txt if asked.port == Port::Any => (self.texts(name, asked), vec![]),
            Wanted::A
            | Wanted::Aaaa
            | Wanted::Srv
            | Wanted::Https
            | Wanted::Svcb
            | Wanted::Txt
            | Wanted::Soa
            | Wanted::Ns
            | Wanted::Ptr
            | Wanted::Any
            | Wanted::Other => (vec![], vec![]),
        }
    }

    /// A record for each port that fits, and the addresses of their targets. Where fewer are enough, they are those of
    /// the first instances, or of the nearest.
    fn targets(
        &self,
        name: &Fqdn,
        asked: &Asked<'_>,
        fits: impl Fn(&Instance, &PublishedPort) -> bool,
        data: impl Fn(u16, &Instance, &PublishedPort, Fqdn) -> Data,
    ) -> (Vec<Record>, Vec<Record>) {
        let (mut answers, mut additional) = (Vec::new(), Vec::new());
        let far = |instance: &Instance| if asked.order == Order::Near { self.distance(instance.node) } else { 0 };
        let mut instances: Vec<_> = asked.instances.iter().map(|instance| (far(instance), *instance)).collect();
        instances.sort_by_key(|(far, _)| *far);
        for (far, instance) in instances {
            if answers.len() >= asked.most {
                break;
            }
            let is_meant =
                |port: &&PublishedPort| asked.port.fits(asked.service, instance, port) && fits(instance, port);
            let mut ports = instance.ports.iter().filter(is_meant).peekable();
            if ports.peek().is_none() {
                continue;
            }
            let priority = match asked.order {
                Order::Near => far,
                Order::All | Order::One => self.number(asked.service, instance, PRIORITY).unwrap_or(0),
            };
            let target = self.target(asked.service, instance);
            for port in ports {
                answers.push(asked.service.record(name, data(priority, instance, port, target.clone())));
                additional.extend(instance.addresses().map(|at| asked.service.record(&target, Data::Address(at))));
            }
        }
        for list in [&mut answers, &mut additional] {
            list.sort_unstable();
            list.dedup();
        }
        (answers, additional)
    }

    /// A name that leads to this instance and no other. During a failover or a start-first rollout a slot has two, with other
    /// ports at other addresses; on one node it has one address.
    pub(crate) fn target(&self, service: &Service, instance: &Instance) -> Fqdn {
        let slot = slot_label(self, instance.slot);
        let of_slot = |base: &Fqdn| service.name_below(base).prefixed(&[&slot]);
        let host =
            self.nodes.get(&instance.node).filter(|host| self.node_names.get(&host.name) == Some(&instance.node));
        match (instance.slot, host) {
            (Slot::Number(_) | Slot::Run(..), Some(host)) => of_slot(&self.node_fqdn(&host.name)),
            // A node's own slot is there only; who has no name of its own cannot be told apart.
            (Slot::Node(_), _) | (_, None) => of_slot(&self.origin),
        }
    }

    fn texts(&self, name: &Fqdn, asked: &Asked<'_>) -> Vec<Record> {
        if asked.subject == Subject::Service {
            let texts = vec![
                alloc::format!("stack={}", asked.service.stack()),
                alloc::format!("service={}", asked.service.service()),
                alloc::format!("kind={}", asked.service.about().kind.as_str()),
                alloc::format!("instances={}", asked.instances.len()),
            ];
            return vec![asked.service.record(name, Data::Txt(texts))];
        }
        let text = |instance: &&Instance| {
            let host = self.nodes.get(&instance.node);
            let node = host.map(|host| alloc::format!("node={}", host.name));
            let port =
                |port: &PublishedPort| alloc::format!("port.{}={}/{}", port.name, port.outer, port.protocol.as_str());
            let labels = asked.service.about().labels.get(&instance.revision).into_iter().flatten();
            let labels = labels.map(|(key, value)| alloc::format!("label.{key}={value}"));
            let texts = node.into_iter().chain(instance.ports.iter().map(port)).chain(labels).collect();
            asked.service.record(name, Data::Txt(texts))
        };
        asked.instances.iter().map(text).collect()
    }

    /// Of the instances that fit, those that the order asked for answers with.
    pub(crate) fn nearest<'a>(&self, asked: &Asked<'a>, fits: impl Fn(&Instance) -> bool) -> Vec<&'a Instance> {
        let mut list: Vec<_> = asked.instances.iter().copied().filter(|instance| fits(instance)).collect();
        if asked.order == Order::Near {
            let far: Vec<u16> = list.iter().map(|instance| self.distance(instance.node)).collect();
            let (best, mut far) = (far.iter().min().copied(), far.iter().copied());
            list.retain(|_| far.next() == best);
        }
        list
    }

    /// 0 for the node that answers, 1 for others of its zone, 2 and more for the rest, by their round trips.
    fn distance(&self, node: NodeId) -> u16 {
        let Some(here) = self.here else { return 2 };
        let zone_of = |node| self.label(node, ZONE);
        let (own, zone) = (zone_of(here), zone_of(node));
        match node == here {
            true => 0,
            false if own.is_some() && zone == own => 1,
            false => 2 + self.far.of(node, |other| zone.is_some() && zone_of(other) == zone),
        }
    }

    /// How strong its node is, times how much its revision shall get.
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
    let (priority, alpn) = (near.saturating_add(1), alpn(service, instance, port));
    Data::Service { is_https, priority, alpn, port: port.outer, target, hints }
}

/// The protocols that a port speaks. What the label says of a service with HTTPS is meant for its ports that speak it: the others
/// have no TLS in which a protocol could be chosen.
fn alpn(service: &Service, instance: &Instance, port: &PublishedPort) -> Vec<String> {
    let speaks_https = |port: &PublishedPort| is_https(service, instance, port);
    if !speaks_https(port) && instance.ports.iter().any(speaks_https) {
        return vec![];
    }
    let names = service.label(instance, ALPN).unwrap_or_default().split(',').map(str::trim);
    names.filter(|name| PROTOCOL.contains(&name.len())).map(ToString::to_string).collect()
}
