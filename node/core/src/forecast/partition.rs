//! Finds the stacks that a partition would break, although each of their services keeps running somewhere.
//!
//! Each side may start replacements for the replicas beyond the partition. The forecast does not count on those,
//! because a side may lack the room or the image, and cannot fetch the image from the other side.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Prefer, ServiceKey, StackName};

use super::paths::{Partition, Paths};
use super::{Move, Risk};
use crate::text::node_name;
use crate::view::View;
use crate::view::headers::live_headers;

/// The hosts of each service of one stack.
type Hosts<'a> = BTreeMap<&'a ServiceKey, BTreeSet<NodeId>>;

/// Returns one risk for each stack whose services would miss each other or their leases.
pub(super) fn find_risks(
    after: &View,
    voters: &[NodeId],
    gone: &BTreeSet<NodeId>,
    paths: &Paths,
    moves: &[Move],
) -> Vec<(StackName, Risk)> {
    let Some(partition) = paths.partition else { return Vec::new() };
    let has_majority = |node: &NodeId| voters.is_empty() || paths.has_majority(after, voters, gone, *node);
    let needs_lease = |key: &ServiceKey| {
        after.services().get(key).is_some_and(|current| current.service.spec.prefer == Prefer::Majority)
    };

    let mut risks = Vec::new();
    for (stack, hosts) in list_hosts(after, moves) {
        let leaseless = hosts.iter().find(|(key, nodes)| needs_lease(key) && !nodes.iter().any(has_majority));
        let effect = match leaseless {
            Some((key, _)) => Some(format!("{key} would lose its lease")),
            None => find_missed_service(after, paths, &hosts)
                .map(|(key, node, missed)| format!("{key} on {} would not reach {missed}", node_name(after, node))),
        };
        let Some(effect) = effect else { continue };
        let remedy = match partition {
            Partition::Relay => "add a second public node".to_string(),
            Partition::Uplink if leaseless.is_some() => "add a node at a third site".to_string(),
            Partition::Uplink => format!("keep the services of {stack} at one site, with a placement constraint"),
        };
        risks.push((stack.clone(), Risk { why: format!("{effect} {}", partition.cause()), remedy }));
    }
    risks
}

/// The hosts of each stack's services after the moves. It omits jobs, and services that would run nowhere.
fn list_hosts<'a>(after: &'a View, moves: &[Move]) -> BTreeMap<&'a StackName, Hosts<'a>> {
    let nodes: BTreeMap<String, NodeId> = live_headers(after).map(|(node, _)| (node_name(after, node), node)).collect();
    let mut targets: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
    for change in moves {
        if let Some(((service, _), node)) = change.replica.rsplit_once('.').zip(nodes.get(&change.to)) {
            targets.entry(service).or_default().insert(*node);
        }
    }

    let mut stacks: BTreeMap<&StackName, Hosts<'a>> = BTreeMap::new();
    for (key, _) in after.services().iter().filter(|(_, current)| current.service.mode.job().is_none()) {
        let mut hosts = targets.remove(key.to_string().as_str()).unwrap_or_default();
        let live = after.of_service(key).filter(|(node, _, alloc)| alloc.phase.is_live() && after.is_up(*node));
        hosts.extend(live.map(|(node, ..)| node));
        if !hosts.is_empty() {
            stacks.entry(&key.stack).or_default().insert(key, hosts);
        }
    }
    stacks
}

/// Finds a service, one of its hosts, and another service that it needs and would not reach from there.
///
/// Each replica needs the services in its `depends_on`. Services also call each other without declaring it, so at least
/// one host must reach all services of the stack.
fn find_missed_service<'a>(
    after: &View,
    paths: &Paths,
    hosts: &Hosts<'a>,
) -> Option<(&'a ServiceKey, NodeId, &'a ServiceKey)> {
    let mut undeclared = None;
    let mut has_whole_side = false;
    for (key, nodes) in hosts {
        for node in nodes {
            let mut reaches_all = true;
            for (other, targets) in hosts {
                if targets.contains(node) || targets.iter().any(|target| paths.are_connected(*node, *target)) {
                    continue;
                }
                if after.depends_on(key, other) {
                    return Some((*key, *node, *other));
                }
                undeclared.get_or_insert((*key, *node, *other));
                reaches_all = false;
            }
            has_whole_side |= reaches_all;
        }
    }
    if has_whole_side { None } else { undeclared }
}
