//! Explains a service's DNS answers: which allocations they include, and why they exclude the others.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::{Allocation, Reach, ServiceKey};
use dunlin_names::Instance;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::dns_names;
use crate::engine::Node;
use crate::text::{node_name, replica_text};
use crate::view::View;

/// An allocation as DNS sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NamedRow {
    /// `stack/service.slot`.
    pub replica: String,
    /// Its node's name.
    pub node: String,
    /// Its address, if it has one.
    pub address: Option<String>,
    /// Its ports that every node reaches, as `name=8080/tcp`.
    pub ports: Vec<String>,
    /// True if DNS answers include it.
    pub answered: bool,
    /// Why DNS answers exclude it; empty if they include it.
    pub why_not: String,
}

/// Lists the allocations of a service, those in DNS answers first. Names are case-insensitive. `left_out` returns why
/// the queried name excludes an otherwise eligible instance.
#[must_use]
pub fn named(node: &Node, service: &str, stack: &str, left_out: impl Fn(&Instance) -> Option<String>) -> Vec<NamedRow> {
    let view = node.view();
    let is_meant = |key: &&ServiceKey| {
        key.service.as_str().eq_ignore_ascii_case(service) && key.stack.as_str().eq_ignore_ascii_case(stack)
    };
    let Some(key) = view.services().keys().find(is_meant) else { return Vec::new() };
    let state = |id| view.nodes().get(&id).and_then(|known| known.state);
    let reason = |id, alloc: &Allocation| match why_not(view, state(id), alloc) {
        "" => dns_names::instance(view, id, alloc).and_then(|instance| left_out(&instance)).unwrap_or_default(),
        why => why.to_string(),
    };
    let mut rows: Vec<NamedRow> =
        view.of_service(key).map(|(id, _, alloc)| row(node, id, alloc, reason(id, alloc))).collect();
    rows.sort_by(|a, b| (!a.answered, &a.replica, &a.node).cmp(&(!b.answered, &b.replica, &b.node)));
    rows
}

/// Why all DNS names exclude an allocation, by the rules of `dns_names.rs`; empty if they do not. Each name decides
/// separately about last resorts, and about allocations on suspect nodes.
fn why_not(view: &View, state: Option<MemberState>, alloc: &Allocation) -> &'static str {
    match state {
        Some(MemberState::Down) => return "its node is down",
        Some(MemberState::Left) => return "its node has left",
        None => return "its node's state is unknown",
        Some(MemberState::Suspect | MemberState::Alive) => {}
    }
    let Some(endpoint) = &alloc.endpoint else { return "it has no endpoint yet" };
    if !alloc.phase.is_live() {
        return "it is stopping or has ended";
    }
    if !alloc.ready && !view.is_last_resort(alloc) {
        return "it is not ready: it is starting, or its health check fails";
    }
    match endpoint.ports.iter().any(|port| port.reach == Reach::Cluster) {
        true => "",
        false => "it has no port that other nodes reach: publish one",
    }
}

fn row(node: &Node, id: dunlin_gossip::id::NodeId, alloc: &Allocation, why_not: String) -> NamedRow {
    let endpoint = alloc.endpoint.as_ref();
    let ports = endpoint.into_iter().flat_map(|endpoint| &endpoint.ports).filter(|port| port.reach == Reach::Cluster);
    NamedRow {
        replica: replica_text(node.view(), &alloc.replica),
        node: node_name(node.view(), id),
        address: endpoint.map(|endpoint| endpoint.instance.unwrap_or(endpoint.node).to_string()),
        ports: ports.map(|port| alloc::format!("{}={}/{}", port.name, port.outer, port.protocol.as_str())).collect(),
        answered: why_not.is_empty(),
        why_not,
    }
}
