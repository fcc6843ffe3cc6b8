//! Turns the faults that nodes report about their hosts' networks into problems, and into details of `dunlin ps`.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, NetworkFaults};

use super::{ProblemRow, suggest_doctor};
use crate::contract::ProblemReason;
use crate::engine::Node;
use crate::query::SubjectKind;
use crate::text::{listed, node_name};
use crate::view::View;

/// The faults that a node reports. Those of a down node are outdated.
fn faults_of(view: &View, node: NodeId) -> Option<&NetworkFaults> {
    let known = view.nodes().get(&node).filter(|known| view.is_up_state(known.state))?;
    Some(&known.stated()?.network_faults)
}

/// The problems of all hosts' networks.
#[must_use]
pub fn network_problems(node: &Node) -> Vec<ProblemRow> {
    node.view().nodes().keys().flat_map(|id| of_host(node.view(), *id)).collect()
}

fn of_host(view: &View, node: NodeId) -> Vec<ProblemRow> {
    let Some(faults) = faults_of(view, node) else { return Vec::new() };
    let mut found = Vec::new();
    if let Some(failure) = &faults.failure {
        found.push((ProblemReason::NetworkFailed, format!("cannot update its service network: {failure}")));
    }
    if let Some(peers) = name_own_peers(view, node, |faults| &faults.unreachable) {
        found.push((ProblemReason::HostsUnreachable, format!("is cut off from the containers on {peers}")));
    }
    if let Some(peers) = name_own_peers(view, node, |faults| &faults.relayed) {
        found.push((ProblemReason::HostsRelayed, format!("reaches {peers} only through another host")));
    }
    if faults.lacks_engine_rules {
        let text = "has lost Docker's firewall rules, so published ports may not work; restart Docker there";
        found.push((ProblemReason::EngineRulesMissing, text.to_string()));
    }
    let rows = found.into_iter().map(|(reason, text)| {
        let name = node_name(view, node);
        ProblemRow {
            // Two nodes can have one name.
            key: format!("{}:{name}:{node}", reason.code()),
            node: Some(name.clone()),
            remedy: suggest_doctor(&name),
            ..ProblemRow::new(&reason, SubjectKind::Node, name, text)
        }
    });
    rows.collect()
}

/// Names the peers in one of a node's lists, without those whose own row covers the path.
///
/// Both ends report a broken path. The end with more broken paths is the likelier cause, and gets the row. So one host
/// with a broken tunnel makes one row, and not one for every host.
fn name_own_peers(view: &View, node: NodeId, list: fn(&NetworkFaults) -> &Vec<NodeId>) -> Option<String> {
    let own = list(faults_of(view, node)?);
    let mut peers = Vec::new();
    for peer in own {
        let Some(theirs) = faults_of(view, *peer).map(list) else { continue };
        let is_mutual = theirs.contains(&node) || theirs.len() >= NetworkFaults::MAX_PEERS;
        if !is_mutual || (own.len(), Reverse(node)) > (theirs.len(), Reverse(*peer)) {
            peers.push(*peer);
        }
    }
    name_live(view, &peers)
}

/// Says how the network of its host affects an allocation on node `at`.
pub(in crate::query) fn describe_reach(node: &Node, at: NodeId, alloc: &Allocation) -> Option<String> {
    if !alloc.phase.is_live() {
        return None;
    }
    if node.lacks_agent(at) {
        return Some("its host answers, but its agent does not; it stays reachable while it runs".to_string());
    }
    let view = node.view();
    let faults = faults_of(view, at)?;
    if alloc.address.is_some() {
        if let Some(peers) = name_live(view, &faults.unreachable) {
            return Some(format!("cut off from the containers on {peers}"));
        }
        if faults.failure.is_some() {
            return Some("its host cannot update the service network; `dunlin doctor` there says why".to_string());
        }
    }
    if faults.lacks_engine_rules && alloc.ports.len() > alloc.routed.len() && is_behind_engine(view, alloc) {
        return Some("its ports may not work: Docker has lost its firewall rules; restart Docker there".to_string());
    }
    let relayed = name_live(view, &faults.relayed).filter(|_| alloc.address.is_some())?;
    Some(format!("reaches the containers on {relayed} only through another host"))
}

fn name_live(view: &View, nodes: &[NodeId]) -> Option<String> {
    let live = nodes.iter().filter(|node| view.is_up(**node));
    let mut names: Vec<String> = live.map(|node| node_name(view, *node)).collect();
    names.sort_unstable();
    (!names.is_empty()).then(|| listed(names))
}

/// True if the engine publishes an allocation's ports. A workload on the host's network listens by itself.
fn is_behind_engine(view: &View, alloc: &Allocation) -> bool {
    view.network_spec(&alloc.replica.service).is_some_and(|service| !service.spec.workload.is_on_host_network())
}
