//! Builds a deploy's warnings about published ports: conflicts with other stacks, and public addresses on which ports
//! are open or closed.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{
    DriverKind, PortSpec, Protocol, PublishScope, Service, ServiceKey, ServiceName, ServiceSpec, StackName,
};
use dunlin_placement::ports::{HostPort, fixed_ports};

use super::{Move, ReplicaAction};
use crate::network::cluster_ports::{Ranks, claims};
use crate::text::{listed, node_name};
use crate::validate::contradictions::are_exclusive;
use crate::view::View;

/// Returns a container's first fixed published port whose addresses the node chooses: it has neither a `host_ip` nor
/// `publish: public`. The latter counts only if the firewall serves the service's cluster ports (`is_routed`).
pub(crate) fn default_port(spec: &ServiceSpec, is_routed: bool) -> Option<&PortSpec> {
    let is_default = |(index, port): &(usize, &PortSpec)| {
        let mut public = spec.each_cluster_port().filter(|(_, cluster, _)| cluster.scope == PublishScope::Public);
        let is_chosen =
            !spec.host_ips.of(&port.name).is_empty() || is_routed && public.any(|(.., other)| other == *port);
        port.published.is_some() && !spec.is_local_port(*index) && !is_chosen
    };
    let port = spec.ports.iter().enumerate().find(is_default);
    port.map(|(_, port)| port).filter(|_| !spec.workload.is_on_host_network())
}

/// The warnings about the ports of a deploy that would make these changes.
pub(super) fn warnings(
    view: &View,
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    changes: &[Move],
) -> Vec<String> {
    let running = || services.iter().filter(|(_, service)| service.mode.count() != Some(0));
    let keyed = || running().map(|(name, s)| (ServiceKey { stack: stack.clone(), service: name.clone() }, &s.spec));
    let rivals = ports_of_other_stacks(view, stack);
    let public = public_addresses(view);
    let ranks = ranks_after(view, stack, services);
    let shared = keyed().filter_map(|(key, spec)| {
        lost_port(view, &key, spec, &ranks, changes).or_else(|| shared_port(view, &key, spec, &rivals, changes))
    });
    let opened = keyed().filter_map(|(key, spec)| opened_port(view, &key, spec, &public));
    shared.chain(opened).collect()
}

/// Warns that ports stay closed on public addresses. The warning uses the first affected service as its example.
pub(super) fn closed_warning(
    view: &View,
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    changes: &[Move],
) -> Option<String> {
    let public = Some(public_addresses(view)).filter(|public| !public.is_empty())?;
    services.iter().filter(|(_, service)| service.mode.count() != Some(0)).find_map(|(name, service)| {
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        let port = default_port(&service.spec, true)?;
        let nodes = planned_nodes(view, &key, changes);
        closed_port(port, &nodes.into_iter().filter_map(|node| Some((node.clone(), *public.get(&node)?))).collect_map())
    })
}

/// The claims on cluster ports once these services are deployed. Services that the deploy removes have none.
fn ranks_after(view: &View, stack: &StackName, services: &BTreeMap<ServiceName, Service>) -> Ranks {
    let mut ranks = Ranks::default();
    for (key, service) in view.deployed_specs().filter(|(key, _)| key.stack != *stack) {
        ranks.add_all(key, &service.spec);
    }
    for (name, service) in services {
        ranks.add_all(&ServiceKey { stack: stack.clone(), service: name.clone() }, &service.spec);
    }
    ranks
}

/// Warns about the first cluster port of a service that an older service has.
fn lost_port(view: &View, key: &ServiceKey, spec: &ServiceSpec, ranks: &Ranks, changes: &[Move]) -> Option<String> {
    let (port, floating, winner) = claims(key, spec)
        .find_map(|(port, claim)| Some((port, claim.floating.clone(), ranks.find_winner(port, &claim)?)))?;
    // Without a node that opens cluster ports, each service has the port on its own hosts.
    view.nodes().values().find(|known| known.stated().is_some_and(|header| header.ingress.is_some()))?;
    let own = planned_nodes(view, key, changes);
    let outcome = match (floating.is_empty(), own.is_empty()) {
        (false, _) => "at that floating address, so it gets no clients there".to_string(),
        (true, true) => "on all nodes, so it needs a host of its own".to_string(),
        (true, false) => {
            let own = listed(own.into_iter().collect());
            format!("on all nodes, so it answers only on {own}, and clients on other hosts reach {winner}")
        }
    };
    Some(format!("{key}: {winner} has port {port} {outcome}; use another port, or a floating address of its own"))
}

/// The services that publish each fixed port.
type Publishers<'a> = BTreeMap<HostPort, Vec<(&'a ServiceKey, &'a ServiceSpec)>>;

fn ports_of_other_stacks<'a>(view: &'a View, stack: &StackName) -> Publishers<'a> {
    let mut publishers = Publishers::new();
    let is_running = |key: &ServiceKey| view.of_service(key).any(|(.., alloc)| alloc.phase.is_live());
    for (key, current) in view.services().iter().filter(|(key, _)| key.stack != *stack) {
        let spec = &current.service.spec;
        for port in fixed_ports(spec).map(|(_, port)| port) {
            if is_running(key) {
                publishers.entry(port).or_default().push((key, spec));
            }
        }
    }
    publishers
}

/// Warns about the first port of a service that another stack also publishes, unless constraints keep the two services
/// on different nodes.
fn shared_port(
    view: &View,
    key: &ServiceKey,
    spec: &ServiceSpec,
    rivals: &Publishers<'_>,
    changes: &[Move],
) -> Option<String> {
    let (number, protocol, rival) = fixed_ports(spec).find_map(|(_, (protocol, number))| {
        let mut others = rivals.get(&(protocol, number))?.iter();
        let (rival, _) = others.find(|(_, other)| !are_exclusive(&spec.constraints, &other.constraints))?;
        Some((number, protocol.as_str(), *rival))
    })?;
    let own = planned_nodes(view, key, changes);
    let outcome = match own.is_empty() {
        true => "it needs another node".to_string(),
        false => format!("it runs on {}", listed(own.into_iter().collect())),
    };
    let theirs = listed(live_nodes(view, rival).into_iter().collect());
    Some(format!("{key}: {rival} has port {number}/{protocol} on {theirs}, so {outcome}"))
}

fn live_nodes(view: &View, key: &ServiceKey) -> BTreeSet<String> {
    let live = view.of_service(key).filter(|(.., alloc)| alloc.phase.is_live());
    live.map(|(node, ..)| node_name(view, node)).collect_set()
}

/// The names of the nodes on which a service runs after these changes.
fn planned_nodes(view: &View, key: &ServiceKey, changes: &[Move]) -> BTreeSet<String> {
    // The changes are sorted by replica name.
    let prefix = format!("{key}.");
    let from_first = changes.iter().skip(changes.partition_point(|change| change.replica < prefix));
    let own: Vec<&Move> = from_first.take_while(|change| change.replica.starts_with(&prefix)).collect();
    let mut nodes = live_nodes(view, key);
    for change in own.iter().filter(|change| change.action() != Some(ReplicaAction::Stay)) {
        nodes.remove(&change.from);
    }
    nodes.extend(own.iter().map(|change| change.to.clone()).filter(|node| !node.is_empty()));
    nodes
}

/// Maps a node's name to the public addresses on which that node keeps published ports closed.
type Public<'a> = BTreeMap<String, &'a [IpAddr]>;

fn public_addresses(view: &View) -> Public<'_> {
    let up_nodes = view.nodes().iter().filter(|(node, _)| view.is_up(**node));
    let headers = up_nodes.filter_map(|(_, known)| known.header.as_deref());
    let engines = headers.filter(|header| header.drivers.contains(&DriverKind::Docker));
    let closed = engines.map(|header| (header.name.to_string(), header.host_addresses.closed.as_slice()));
    closed.filter(|(_, closed)| !closed.is_empty()).collect_map()
}

/// Lists `node (address)` for each node that has a matching address. Returns `None` if no node has one.
fn name_addresses(public: &Public<'_>, matches: impl Fn(&IpAddr) -> bool) -> Option<String> {
    let named =
        public.iter().filter_map(|(node, ips)| Some(format!("{node} ({})", ips.iter().find(|ip| matches(ip))?)));
    Some(named.collect::<Vec<String>>()).filter(|named| !named.is_empty()).map(listed)
}

fn closed_port(example: &PortSpec, public: &Public<'_>) -> Option<String> {
    let nodes = name_addresses(public, |_| true)?;
    let wildcard = if public.values().copied().flatten().any(IpAddr::is_ipv4) { "0.0.0.0" } else { "[::]" };
    let suffix = if example.protocol == Protocol::Udp { "/udp" } else { "" };
    let port = format!("{wildcard}:{}:{}{suffix}", example.published?, example.target?);
    Some(format!(
        "ports stay closed on the public address of {nodes}; to open them write \"{port}\", or see --publish-on"
    ))
}

/// Warns if a deploy newly opens a port on public addresses that the nodes keep closed by default.
fn opened_port(view: &View, key: &ServiceKey, spec: &ServiceSpec, public: &Public<'_>) -> Option<String> {
    let before = view.services().get(key).map(|current| &current.service.spec.host_ips);
    spec.host_ips.by_port.iter().find_map(|(name, ips)| {
        let is_new = |ip: &&IpAddr| ip.is_unspecified() && before.is_none_or(|before| !before.of(name).contains(ip));
        let wildcard = ips.iter().find(is_new)?;
        let nodes = name_addresses(public, |ip| ip.is_ipv4() == wildcard.is_ipv4())?;
        Some(format!("{key}: host_ip {wildcard} opens a port on the public address of {nodes}, if it runs there"))
    })
}
