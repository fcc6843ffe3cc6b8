//! Turns what nodes report about floating addresses into problems.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::model::{FloatingAddress, FloatingStatus};

use super::ProblemRow;
use super::public_zones::of_public_names;
use crate::contract::ProblemReason;
use crate::network::floating::{lost_owner, may_own, statuses};
use crate::query::SubjectKind;
use crate::text::{mac_text, node_name};
use crate::view::View;

/// The problems of all floating addresses and public names.
pub(in crate::query) fn of_addresses(view: &View) -> Vec<ProblemRow> {
    let floating = view.addressing().floating.iter();
    let of_floating = floating.filter_map(|(address, options)| of_address(view, *address, options));
    of_floating.chain(of_public_names(view)).collect()
}

/// The problem of an address. While a node holds it, only a failing hook is one.
pub(in crate::query) fn of_address(view: &View, address: IpAddr, options: &FloatingAddress) -> Option<ProblemRow> {
    let telling = statuses(view, address).min_by_key(|(_, status)| match status {
        FloatingStatus::HookFailed(_) => 0,
        FloatingStatus::Owner | FloatingStatus::HookRunning => 1,
        FloatingStatus::InUse(_) => 2,
        FloatingStatus::Failed(_) => 3,
    });
    let node = telling.map(|(node, _)| node_name(view, node));
    let name = node.as_deref().unwrap_or_default();
    let (reason, text) = match telling.map(|(_, status)| status) {
        Some(FloatingStatus::Owner | FloatingStatus::HookRunning) => return None,
        Some(FloatingStatus::HookFailed(error)) => {
            (ProblemReason::AddressHookFailed, format!("is on {name}, but its hook fails there: {error}"))
        }
        Some(FloatingStatus::InUse(mac)) => {
            (ProblemReason::AddressInUse, format!("is in use by a machine outside the cluster ({})", mac_text(*mac)))
        }
        Some(FloatingStatus::Failed(error)) => {
            (ProblemReason::AddressUnowned, format!("has no owner: {name} cannot take it: {error}"))
        }
        None if may_own(view, address, options).any(|node| view.is_up(node)) => {
            let text = match lost_owner(view, address).map(|node| node_name(view, node)) {
                Some(name) => {
                    format!("was on {name}, whose agent is down; if that host runs, it serves for up to 30 s")
                }
                None => "has no owner: no node has taken it yet".to_string(),
            };
            (ProblemReason::AddressUnowned, text)
        }
        None => (ProblemReason::AddressUnowned, "has no owner: no live node may hold it".to_string()),
    };
    let remedy = "dunlin address ls".to_string();
    Some(ProblemRow { node, remedy, ..ProblemRow::new(&reason, SubjectKind::Address, address.to_string(), text) })
}
