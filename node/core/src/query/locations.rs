//! Says where each service is: its hosts, its data, and the addresses at which its ports are open.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeHeader, Phase, Port, ServiceKey, StackName};
use dunlin_network::IngressPlan;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::allocations::waiting_replicas;
use super::{RouteRow, count_replicas};
use crate::contract::WaitReason;
use crate::engine::Node;
use crate::network::open_ports::{OpenPorts, ServicePort};
use crate::text::home_name;
use crate::text::{listed, node_name};
use crate::view::headers::{header_of, live_headers};
use crate::view::network::{listener, runs};
use crate::view::{InForce, View};

/// The most nodes whose addresses one port lists. A thousand nodes can have the same port open.
const MAX_OPEN_NODES: usize = 16;

/// Where a service is.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LocationRow {
    /// `stack/service`.
    pub service: String,
    /// The number of replicas that should run.
    pub replicas_wanted: usize,
    /// The number of ready replicas.
    pub ready: usize,
    /// The names of the live nodes that have a replica, sorted.
    pub nodes: Vec<String>,
    /// The names of the live nodes on which a replica has exited successfully and is not restarted, sorted.
    pub exited_on: Vec<String>,
    /// The names of the live nodes on which a replica has failed and is not restarted, sorted.
    pub failed_on: Vec<String>,
    /// True while some node is about to take another replica.
    pub placing: bool,
    /// Its volumes, folders and changed files that have a home.
    pub data: Vec<DataRow>,
    /// The volumes and folders that it writes to and that have no home, so dunlin neither copies them nor backs them up.
    #[serde(default)]
    pub uncopied: Vec<String>,
    /// Its published ports.
    pub ports: Vec<PortRow>,
    /// Its HTTP routes that the proxies have.
    pub routes: Vec<RouteRow>,
}

/// A volume, folder or file of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DataRow {
    /// Its name, as in `dunlin volume ls`.
    pub volume: String,
    /// The name of the node that has it.
    pub node: String,
}

/// A published port of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PortRow {
    /// The port's name.
    pub name: String,
    /// `tcp` or `udp`.
    pub protocol: String,
    /// The number that clients use; none if each node chooses one.
    pub published: Option<u16>,
    /// True if nodes without a replica may open it too.
    pub cluster_port: bool,
    /// The best way to reach it: at a floating address, else at the answering node, else at a replica's host.
    pub url: Option<String>,
    /// The floating addresses that have an owner and lead to it, as `address:port`.
    pub floating: Vec<String>,
    /// The nodes on which it is open: at most 16, the hosts of its replicas first.
    pub open: Vec<OpenRow>,
    /// True if it is open on further nodes.
    pub open_on_more: bool,
    /// The port's limitations, as sentences for people.
    pub notes: Vec<String>,
}

/// A node on which a port is open.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct OpenRow {
    /// The node's name.
    pub node: String,
    /// Each as `address:port`. A loopback address is listed only if the node has the port nowhere else.
    pub addresses: Vec<String>,
}

/// Where the services of one stack are, or those of all stacks.
#[must_use]
pub fn locations(node: &Node, stack: Option<&StackName>) -> Vec<LocationRow> {
    let view = node.view();
    let services = || view.services().iter().filter(|(key, _)| stack.is_none_or(|stack| key.stack == *stack));
    let waiting = waiting_replicas(node, services());
    let claimable = waiting.iter().filter(|waiting| waiting.reason == WaitReason::Claimable);
    let placing: BTreeSet<&ServiceKey> = claimable.map(|waiting| &waiting.replica.service).collect();
    let open = OpenPorts::new(view);
    let mut routes: BTreeMap<String, Vec<RouteRow>> = BTreeMap::new();
    for route in super::routes(node, node.gossip().state().clock().wall()).into_iter().filter(RouteRow::is_active) {
        routes.entry(route.service.clone()).or_default().push(route);
    }
    let rows = services().map(|(key, current)| location_row(node, &open, key, current, placing.contains(key)));
    rows.map(|row| LocationRow { routes: routes.remove(&row.service).unwrap_or_default(), ..row }).collect()
}

fn location_row(node: &Node, open: &OpenPorts<'_>, key: &ServiceKey, current: &InForce, placing: bool) -> LocationRow {
    let view = node.view();
    let spec = &current.service.spec;
    let (replicas_wanted, ready) = count_replicas(node, core::iter::once((key, current)));
    let live = view.of_service(key).filter(|(at, _, alloc)| alloc.phase.is_live() && view.is_up(*at));
    let nodes: BTreeSet<String> = live.map(|(at, ..)| node_name(view, at)).collect();
    // The ended runs of a schedule are history, and an ended replica of an older revision is about to be replaced.
    let ended_on = |phase: Phase| {
        let all = view.of_service(key).filter(|(at, ..)| view.is_up(*at) && current.service.mode.cron().is_none());
        let ended = all.filter(|(.., alloc)| alloc.phase == phase && alloc.revision == current.revision);
        let recorded = view.list_ends(key).filter(|end| end.succeeded == (phase == Phase::Exited)).map(|end| end.node);
        let names: BTreeSet<String> = ended.map(|(at, ..)| at).chain(recorded).map(|at| node_name(view, at)).collect();
        names.into_iter().collect()
    };
    let data = view.ties(key, spec).into_iter().filter_map(|volume| {
        let node = home_name(view, view.volumes().get(&volume)?.node);
        Some(DataRow { volume: volume.to_string(), node })
    });
    LocationRow {
        service: key.to_string(),
        replicas_wanted,
        ready,
        nodes: nodes.into_iter().collect(),
        exited_on: ended_on(Phase::Exited),
        failed_on: ended_on(Phase::Failed),
        placing,
        data: data.collect(),
        uncopied: crate::data::deploy::protection::list_homeless_of(&key.stack, &[&current.service])
            .into_iter()
            .collect(),
        ports: open.of(key, spec).map(|port| port_row(view, key, &port)).collect(),
        routes: Vec::new(),
    }
}

fn port_row(view: &View, key: &ServiceKey, port: &ServicePort<'_>) -> PortRow {
    let others = view.nodes().keys().filter(|node| !port.hosts.contains_key(node));
    let others = others.take(if port.cluster_port().is_some() { usize::MAX } else { 0 });
    let mut open = port.hosts.keys().chain(others).filter_map(|node| {
        let mut addresses = port.on_host(*node);
        let first = *addresses.first()?;
        addresses.retain(|at| *at == first || !at.ip().is_loopback());
        Some(OpenRow { node: node_name(view, *node), addresses: addresses.iter().map(ToString::to_string).collect() })
    });
    PortRow {
        name: port.spec.name.clone(),
        protocol: port.spec.protocol.as_str().into(),
        published: port.spec.published,
        cluster_port: port.cluster_port().is_some(),
        url: port.best(view.me()).map(|at| port.url(at)),
        floating: port.floating().iter().map(ToString::to_string).collect(),
        open: open.by_ref().take(MAX_OPEN_NODES).collect(),
        open_on_more: open.next().is_some(),
        notes: describe_public(port)
            .into_iter()
            .chain(describe_moved(view, port))
            .chain(notes(view, key, port))
            .collect(),
    }
}

/// Says at which addresses the internet reaches a port.
fn describe_public(port: &ServicePort<'_>) -> Option<String> {
    let mut public = port.list_public().peekable();
    let number = Port { protocol: port.spec.protocol, number: public.peek()?.port() };
    let addresses = listed(public.map(|at| at.to_string()).collect());
    Some(format!("port {number} is public: it is open to the internet at {addresses}"))
}

/// Says why a port is not public although its replica runs on an entry.
fn describe_moved(view: &View, port: &ServicePort<'_>) -> Option<String> {
    let entry = port.hosts.keys().find(|node| view.sites().is_entry(**node) && port.is_private_only(**node))?;
    let name = node_name(view, *entry);
    let publish = if port.cluster_port().is_some() { "x-dunlin.publish: public or " } else { "" };
    Some(format!(
        "port {} stays closed to the internet, because no deploy has put its replica on {name}; \
         {publish}the constraint node.hostname=={name} opens it",
        port.spec.published.map_or_else(|| port.spec.name.clone(), |number| number.to_string())
    ))
}

/// Says where a cluster port works less well than one would expect.
fn notes(view: &View, key: &ServiceKey, port: &ServicePort<'_>) -> Vec<String> {
    let Some(number) = port.cluster_port() else { return Vec::new() };
    let mut notes = Vec::new();
    if let Some(rival) = port.outranked_by() {
        notes.push(format!("port {number} is open only on its own hosts; {rival} has it on the others"));
    }
    if let Some(node) = port.find_filtering_host().filter(|_| view.nodes().len() > 1) {
        notes.push(format!(
            "port {number} is open only on its own hosts, because DOCKER-USER on {} restricts it; \
             x-dunlin.publish: private opens the others",
            node_name(view, node)
        ));
    }
    let mut outside = BTreeSet::new();
    let mut without_vxlan = BTreeSet::new();
    for (node, _, alloc) in view.of_service(key).filter(|(node, _, alloc)| runs(alloc) && view.is_up(*node)) {
        let ingress = header_of(view, node).and_then(|header| header.ingress.as_ref());
        if alloc.address.is_none() {
            outside.insert(node);
        } else if ingress.is_some_and(|ingress| !ingress.has_vxlan) {
            without_vxlan.insert(node);
        }
    }
    let names = |nodes: BTreeSet<NodeId>| {
        let names: BTreeSet<String> = nodes.into_iter().map(|node| node_name(view, node)).collect();
        (!names.is_empty()).then(|| listed(names.into_iter().collect()))
    };
    notes.extend(names(outside).map(|nodes| {
        format!("on {nodes} it is outside the service network, so other nodes and floating addresses do not lead there")
    }));
    notes.extend(names(without_vxlan).map(|nodes| {
        format!("on {nodes} (no VXLAN) it does not see the address of clients that enter at other nodes")
    }));
    let is_taken = |(_, header): &(NodeId, &NodeHeader)| header.taken_ports.iter().any(|taken| taken.port == number);
    let taken = names(live_headers(view).filter(is_taken).map(|(node, _)| node).collect());
    notes.extend(taken.map(|nodes| format!("another program has port {number} on {nodes}")));
    notes
}

/// The cluster ports of this node's host.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OwnPorts {
    /// The number of open ports that lead to a replica.
    pub served: usize,
    /// The open ports that refuse clients because no replica runs, each as `80/tcp of shop/web`.
    pub unserved: Vec<String>,
    /// The number of ports that another program keeps closed at some address.
    pub taken: usize,
}

/// Counts the cluster ports of this node's host.
#[must_use]
pub fn own_ports(node: &Node) -> OwnPorts {
    let me = node.view().me();
    let Some((map, header)) = node.network_map().zip(header_of(node.view(), me)) else { return OwnPorts::default() };
    let plan = IngressPlan::new(&map, me, &header.taken_ports.iter().map(listener).collect());
    let unserved = plan.ports.iter().filter(|open| open.backends.is_empty() && !open.is_http_proxy);
    let unserved: Vec<String> = unserved.map(|open| format!("{} of {}", open.port, open.service)).collect();
    let taken: BTreeSet<_> = header.taken_ports.iter().map(|taken| taken.port).collect();
    OwnPorts { served: plan.ports.len() - unserved.len(), unserved, taken: taken.len() }
}
