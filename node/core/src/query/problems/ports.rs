//! The problems of ports: another program has one, a public one has closed, or a floating address leads to no replica.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::SocketAddr;

use dunlin_gossip::model::{FirstHosts, Port, ServiceKey, TakenPort};
use dunlin_network::http::{HTTP, HTTPS};

use super::ProblemRow;
use crate::contract::ProblemReason;
use crate::engine::Node;
use crate::http::routes;
use crate::network::cluster_ports::can_have_forwarded_ports;
use crate::network::open_ports::{OpenPorts, ServicePort, is_outside};
use crate::network::openings::find_closures;
use crate::query::SubjectKind;
use crate::text::{listed, node_name};
use crate::view::headers::{header_of, live_headers};
use crate::view::{InForce, View};

/// The ports that other programs keep closed, and the floating addresses that carry no port.
#[must_use]
pub fn port_problems(node: &Node) -> Vec<ProblemRow> {
    let view = node.view();
    let mut rows = Vec::new();
    let has_routes = routes::declared(view).any(|(_, it)| routes::is_enabled(view, it.source));
    for (id, header) in live_headers(view) {
        // A program often has one socket for each IP family.
        let taken: BTreeMap<Port, &TakenPort> = header.taken_ports.iter().map(|taken| (taken.port, taken)).collect();
        for (port, taken) in taken {
            let name = node_name(view, id);
            let holder = taken.holder.as_ref().map_or_else(|| "another program".to_string(), ToString::to_string);
            let addresses = || header.taken_ports.iter().filter(|other| other.port == port).map(|other| other.address);
            let at = if addresses().any(|address| address.is_unspecified()) {
                String::new()
            } else {
                format!(" at {}", listed(addresses().map(|address| address.to_string()).collect()))
            };
            let text = if has_routes && [HTTP, HTTPS].contains(&port) {
                format!("serves no routes on port {port}{at}, because {holder} has it; stop that")
            } else {
                format!(
                    "keeps the published port {port} closed{at}, because {holder} has it; \
                     stop that, or publish another port"
                )
            };
            rows.push(ProblemRow {
                key: format!("{}:{name}:{id}:{port}", ProblemReason::PortTaken.code()),
                node: Some(name.clone()),
                ..ProblemRow::new(&ProblemReason::PortTaken, SubjectKind::Node, name, text)
            });
        }
    }
    rows.extend(unused_addresses(view));
    rows.extend(list_inherited_ports(view));
    rows
}

/// The services of an earlier release whose cluster ports have lost clients on the hosts without a replica, until their
/// next deploy. No node knows whether a router or a cloud leads visitors to one of those.
fn list_inherited_ports(view: &View) -> Vec<ProblemRow> {
    let is_current = |key: &ServiceKey, first: &FirstHosts| {
        first.is_inherited && view.stacks().get(&key.stack).is_some_and(|(_, it)| it.deployed <= first.deployed)
    };
    let mut inherited = view.addressing().first_hosts.iter().filter(|(key, first)| is_current(key, first)).peekable();
    if inherited.peek().is_none() {
        return Vec::new();
    }

    let open = OpenPorts::new(view);
    let mut rows = Vec::new();
    for (key, _) in inherited {
        let Some(current) = view.services().get(key) else { continue };
        let Some(text) = open.of(key, &current.service.spec).find_map(|port| describe_restriction(view, &port)) else {
            continue;
        };
        let text = format!("since the upgrade, {text}; `dunlin deploy` applies that, or accepts the change");
        rows.push(ProblemRow::new(&ProblemReason::PortRestricted, SubjectKind::Service, key.to_string(), text));
    }
    rows
}

/// Says whom some hosts refuse at a port, and how to admit them.
fn describe_restriction(view: &View, port: &ServicePort<'_>) -> Option<String> {
    if let Some(node) = port.hosts.keys().find(|node| port.is_private_only(**node)) {
        let name = node_name(view, *node);
        return Some(format!(
            "{name} refuses the internet at its ports, because no deploy has put a replica there; \
             the constraint node.hostname=={name} opens them"
        ));
    }

    let number = port.cluster_port()?;
    let mut others = live_headers(view).map(|(node, _)| node).filter(|node| !port.hosts.contains_key(node));
    if let Some(node) = port.find_filtering_host() {
        others.next()?;
        let name = node_name(view, node);
        return Some(format!(
            "other hosts keep port {number} closed, because DOCKER-USER on {name} restricts it; \
             x-dunlin.publish: private opens it"
        ));
    }
    others.find(|node| port.is_private_only(*node) && port.on_host(*node).iter().any(|at| !at.ip().is_loopback()))?;
    Some(format!(
        "hosts without a replica refuse the internet at port {number}; if visitors arrive at those, set \
         x-dunlin.publish: public"
    ))
}

/// The floating addresses that carry no port although containers publish fixed ports. That happens with a stack that an
/// earlier release deployed, and with a public address.
fn unused_addresses(view: &View) -> Vec<ProblemRow> {
    let floating = &view.addressing().floating;
    let publishes = |(_, current): &(&ServiceKey, &InForce)| {
        let spec = &current.service.spec;
        let mut ports = spec.ports.iter().enumerate();
        let has_port = ports.any(|(index, port)| {
            port.published.is_some() && !spec.is_local_port(index) && spec.host_ips.exclusive(&port.name).is_none()
        });
        has_port && !spec.workload.is_on_host_network() && current.service.mode.count() != Some(0)
    };
    let Some((example, current)) = view.services().iter().filter(|_| !floating.is_empty()).find(publishes) else {
        return Vec::new();
    };
    let open = OpenPorts::new(view);
    let spec = &current.service.spec;
    let unused = floating.keys().filter(|address| !open.has_port_at(**address));
    let rows = unused.map(|address| {
        let remedy = if !spec.cluster_ports.is_empty() {
            "give it x-dunlin.publish: public, or name the address as its host_ip"
        } else if open.is_private(*address)
            && spec.forwarded_ports.is_empty()
            && can_have_forwarded_ports(&current.service)
        {
            "deploy it again, without `publish: host`"
        } else {
            "deploy it again, without `mode: host` or `publish: host`"
        };
        let text = format!("no port is open at this floating address; to open those of {example}, {remedy}");
        ProblemRow::new(&ProblemReason::AddressUnserved, SubjectKind::Address, address.to_string(), text)
    });
    rows.collect()
}

/// The problem of a service that has a port at a floating address, and runs only outside the service network.
pub(super) fn of_service(view: &View, key: &ServiceKey, current: &InForce) -> Option<ProblemRow> {
    let spec = &current.service.spec;
    if spec.cluster_ports.is_empty() || view.addressing().floating.is_empty() || !is_outside(view, key) {
        return None;
    }
    let open = OpenPorts::new(view);
    let address = open.of(key, spec).find_map(|port| port.assigned_floating().first().copied())?;
    let live = view.of_service(key).filter(|(node, _, alloc)| alloc.phase.is_live() && view.is_up(*node));
    let mut nodes: Vec<String> = live.map(|(node, ..)| node_name(view, node)).collect();
    nodes.sort_unstable();
    nodes.dedup();
    let first = nodes.first()?.clone();
    let text = format!("{address} leads to no replica: they run outside the service network, on {}", listed(nodes));
    Some(ProblemRow {
        remedy: super::suggest_doctor(&first),
        node: Some(first),
        ..ProblemRow::new(&ProblemReason::AddressUnserved, SubjectKind::Service, key.to_string(), text)
    })
}

/// The problem of a service whose ports have closed at a public address, because its replicas have moved.
pub(super) fn of_closures(view: &View, key: &ServiceKey, current: &InForce) -> Option<ProblemRow> {
    let closures = find_closures(view, key);
    let first = closures.first()?;
    let mut closed = Vec::new();
    for closure in &closures {
        closed.extend(closure.ports.iter().map(|port| SocketAddr::new(closure.address, port.number).to_string()));
    }
    // A service can have one number for both protocols.
    closed.dedup();
    let mut hosts: Vec<String> = first.hosts.iter().map(|node| node_name(view, *node)).collect();
    hosts.sort_unstable();

    let entry = node_name(view, first.entry);
    let can_forward = !current.service.spec.cluster_ports.is_empty()
        && header_of(view, first.entry).is_some_and(|header| header.ingress.is_some());
    let publish = if can_forward { "x-dunlin.publish: public or " } else { "" };
    let text = format!(
        "has moved from {entry} to {}, which has closed {}; set {publish}the constraint node.hostname=={entry}, \
         or deploy again to accept that",
        listed(hosts),
        listed(closed)
    );
    Some(ProblemRow {
        node: Some(entry),
        ..ProblemRow::new(&ProblemReason::PublicPortClosed, SubjectKind::Service, key.to_string(), text)
    })
}
