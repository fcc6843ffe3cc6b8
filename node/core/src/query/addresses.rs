//! Lists the floating addresses: the rows of `GET /v1/addresses`.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::model::{FloatingAddress, FloatingStatus};
use dunlin_network::NetworkMap;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::problems::addresses::of_address;
use crate::engine::Node;
use crate::network::{floating, map};
use crate::text::node_name;
use crate::view::View;

/// How many successors a row names.
const MAX_NEXT: usize = 3;

/// A floating address.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct AddressRow {
    /// The address.
    pub address: String,
    /// `held`, `hook-running`, or the code of its problem: `address-unowned`, `address-in-use` or
    /// `address-hook-failed`.
    pub state: String,
    /// The text of its problem; empty if it has none.
    pub detail: String,
    /// The names of the nodes that hold it. There are two for a moment after a takeover, and during a partition.
    pub owners: Vec<String>,
    /// True if the answering node holds it.
    pub mine: bool,
    /// The names of the first three live nodes that would take it over, in order.
    pub next: Vec<String>,
    /// How many live nodes may hold it, including the owner.
    pub candidates: usize,
    /// True if the hook moves it, and ARP does not.
    pub routed: bool,
    /// The program that a new owner runs.
    pub hook: Option<String>,
    /// The constraints that its owner must meet.
    pub constraints: Vec<String>,
    /// The ports that are open at it.
    pub ports: Vec<AddressPortRow>,
}

impl AddressRow {
    /// The state of an address whose owner has not ended the first run of its hook.
    pub const HOOK_RUNNING: &str = "hook-running";
}

/// A port that is open at a floating address.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct AddressPortRow {
    /// The number and the protocol, such as `80/tcp`.
    pub port: String,
    /// The `stack/service` that gets its clients.
    pub service: String,
}

/// All floating addresses, in their order.
#[must_use]
pub fn addresses(node: &Node) -> Vec<AddressRow> {
    let view = node.view();
    let all = &view.addressing().floating;
    let map = if all.is_empty() { None } else { map::build(view) };
    all.iter().map(|(address, options)| row(view, map.as_ref(), *address, options)).collect()
}

fn row(view: &View, map: Option<&NetworkMap>, address: IpAddr, options: &FloatingAddress) -> AddressRow {
    let owners = floating::owners(view, address);
    let live = floating::live_candidates(map, address);
    let next = live.iter().map(|candidate| candidate.node).filter(|node| !owners.contains(node));
    let ports = map.into_iter().flat_map(|map| &map.ingress.ports).filter_map(|(port, publications)| {
        let service = map?.ingress.holder_of_floating(address, publications)?.service.to_string();
        Some(AddressPortRow { port: port.to_string(), service })
    });
    let problem = of_address(view, address, options);
    let is_pending = floating::statuses(view, address).any(|(_, status)| *status == FloatingStatus::HookRunning);
    let state = if is_pending { AddressRow::HOOK_RUNNING } else { "held" };
    let (state, detail) = problem.map_or_else(|| (state.into(), String::new()), |row| (row.reason, row.text));
    AddressRow {
        address: address.to_string(),
        state,
        detail,
        owners: owners.iter().map(|node| node_name(view, *node)).collect(),
        mine: owners.contains(&view.me()),
        next: next.take(MAX_NEXT).map(|node| node_name(view, node)).collect(),
        candidates: live.len(),
        routed: options.is_routed,
        hook: options.hook.clone(),
        constraints: options.constraints.iter().map(ToString::to_string).collect(),
        ports: ports.collect(),
    }
}
