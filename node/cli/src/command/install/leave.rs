//! Takes this node out of its cluster before an uninstall: drains it, and has a peer remove it.

use std::path::Path;
use std::time::{Duration, Instant};

use dunlin_agent::uninstall::has_peers;
use dunlin_api::{
    AddressRow, Endpoint as _, Events, GetStatus, LeaveCluster, ListAddresses, ListAllocations, ListEvents, ListNodes,
    ListProblems, ListVolumes, NodeRow, OrderNode, OrderNodeBody, OrderWord, VolumeRow, WhatIf, WhatIfBody,
    default_timeout_ms,
};
use dunlin_core::contract::{Ack, ProblemReason, TrustEvent};
use dunlin_core::query::ask::{Change, ReplicaAction};
use dunlin_gossip::contract::MemberState;

use super::kept_data::ConfirmedVolumes;
use super::{POLL_INTERVAL, is_agent_running};
use crate::args::Uninstall;
use crate::client::Client;
use crate::command::address::HOOK_TIMEOUT;
use crate::command::node_edit::{remaining_replicas, wait_for_moved_services};
use crate::command::volume_move::{has_standby, move_away, wait_for_all};
use crate::failure::Failure;
use crate::render;

/// The timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(default_timeout_ms());
/// How long a drained node waits for others to take its floating addresses. They do not if they are drained too.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may take to learn of its removal. It normally takes one round trip.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a removed agent may take to stop its workloads and exit: the node's own limit, and a margin.
const EXIT_TIMEOUT: Duration = Duration::from_secs(70);

/// Leaves the cluster, and returns once the agent has exited. Returns the volumes that live nodes had at that moment.
///
/// # Errors
/// The node is still a member.
pub(super) fn leave(
    client: &Client,
    data_dir: &Path,
    me: &NodeRow,
    nodes: &[NodeRow],
    args: &Uninstall,
) -> Result<ConfirmedVolumes, Failure> {
    if !nodes.iter().any(is_live_peer) {
        return Err(Failure::failed("no other node is up"));
    }
    // The data goes first, so that a refusal leaves the node as it was.
    match hand_over_data(client, me, has_standby, args) {
        Err(failure) if args.force => eprintln!("warning: {}", failure.message()),
        other => other?,
    }
    drain(client, me, Duration::from_secs(args.timeout.into()))?;
    let elsewhere = ConfirmedVolumes::fetch(client, me)?;
    warn_of_set_aside(client, me)?;
    let stays_drained = |why: &str| {
        eprintln!("warning: {0} stays drained; `dunlin node undrain {0}` ends that", me.name);
        Failure::failed(why)
    };
    // A removed agent may exit before it answers, so an error counts only if the node stays a member.
    let answer = client.call(LeaveCluster.untyped(), REQUEST_TIMEOUT);
    let has_exited = || is_agent_running(data_dir).map(|is_running| !is_running);
    let is_removed = || match client.get(ListEvents { follow: false }) {
        Ok(Events(events)) => {
            Ok(events.iter().any(|event| event.reason.as_deref() == Some(TrustEvent::SelfRemoved { by: None }.code())))
        }
        // A removed agent exits. One that does not answer may also be slow, or have crashed.
        Err(_) => Ok(has_exited()? && has_peers(data_dir).is_ok_and(|has_peers| !has_peers)),
    };
    if !wait_until(REMOVAL_TIMEOUT, is_removed)? {
        if let Err(failure) = answer {
            eprintln!("warning: {}", failure.message());
        }
        let nodes = client.get(ListNodes).unwrap_or_default();
        return Err(stays_drained(explain_missing_removal(&nodes)));
    }
    wait_until(EXIT_TIMEOUT, has_exited)?;
    render::print_line(&format!("node {} has left the cluster", me.name))?;
    Ok(elsewhere)
}

/// Moves some of this node's data to other nodes, and waits for its services there.
///
/// # Errors
/// Some of that data is still here.
pub(super) fn hand_over_data(
    client: &Client,
    me: &NodeRow,
    is_wanted: fn(&VolumeRow) -> bool,
    args: &Uninstall,
) -> Result<(), Failure> {
    let own = client.get(ListVolumes)?.into_iter().filter(|row| row.node_id == me.id && is_wanted(row));
    let names: Vec<String> = own.map(|row| row.volume).collect();
    let is_left = |row: &VolumeRow| row.node_id == me.id && names.contains(&row.volume);
    let before = client.get(ListAllocations::default())?;

    move_away(client, is_left, &[])?;
    wait_for_all(client, &me.name)?;
    if let Some(row) = client.get(ListVolumes)?.into_iter().find(is_left) {
        return Err(Failure::failed(format!(
            "{} has not moved, so its standby would lack its last writes",
            row.volume
        )));
    }

    if let Err(failure) = wait_for_moved_services(client, &me.id, &before, Duration::from_secs(args.timeout.into())) {
        eprintln!("warning: {}", failure.message());
    }
    Ok(())
}

/// Names the writes that only this host has. Their problems end with its membership.
fn warn_of_set_aside(client: &Client, me: &NodeRow) -> Result<(), Failure> {
    for row in client.get(ListProblems)? {
        let is_set_aside = row.has_reason(ProblemReason::WritesSetAside) || row.has_reason(ProblemReason::DataDamaged);
        if is_set_aside && row.node.as_ref() == Some(&me.name) {
            eprintln!("warning: set-aside writes of {} stay on this host, and leave the cluster with it", row.subject);
        }
    }
    Ok(())
}

/// Says why no peer has removed this node. `nodes` is empty if the agent does not answer.
fn explain_missing_removal(nodes: &[NodeRow]) -> &'static str {
    if nodes.is_empty() {
        "its agent does not answer"
    } else if nodes.iter().any(|node| !node.me && node.state() == Some(MemberState::Alive)) {
        "no other node has removed it; they may be out of reach"
    } else {
        "no other node answers; check this host's network"
    }
}

/// True for another node that is not known to be down. A suspect node is usually only slow.
fn is_live_peer(node: &NodeRow) -> bool {
    !node.me && matches!(node.state(), Some(MemberState::Alive | MemberState::Suspect))
}

/// Drains the node. Waits for the replicas that fit elsewhere, and until the voters can do without this node.
fn drain(client: &Client, me: &NodeRow, timeout: Duration) -> Result<(), Failure> {
    let question = WhatIfBody { changes: vec![Change::Drain(format!("node={}", me.name))] };
    let forecast = client.send(WhatIf, &question, REQUEST_TIMEOUT)?;
    let will_move = |replica: &String| {
        forecast.changes.iter().any(|c| c.action() == Some(ReplicaAction::Move) && c.replica == *replica)
    };
    let order = OrderNodeBody {
        node: me.id.clone(),
        order: OrderWord::Drain,
        deadline_ms: None,
        set: Vec::new(),
        remove: Vec::new(),
        ack: Ack::Default,
        timeout_ms: default_timeout_ms(),
    };
    client.send(OrderNode, &order, REQUEST_TIMEOUT)?;
    render::print_line(&format!("draining node {}", me.name))?;

    let remaining = || client.get(ListAllocations::default()).map(|rows| remaining_replicas(&rows, &me.id));
    wait_until(timeout, || Ok(!remaining()?.keys().any(will_move) && !is_needed_as_voter(client)?))?;
    hand_over_addresses(client)?;
    for replica in remaining()?.keys() {
        eprintln!("warning: {replica} has not moved to another node, and stops now");
    }
    if is_needed_as_voter(client)? {
        eprintln!(
            "warning: too few voting nodes remain for `partition: majority`; see `dunlin node new-voters --help`"
        );
    }
    Ok(())
}

/// Waits until other nodes serve this node's floating addresses.
fn hand_over_addresses(client: &Client) -> Result<(), Failure> {
    let held = || client.get(ListAddresses).map(|rows| rows.into_iter().filter(|row| row.mine));
    wait_until(HANDOVER_TIMEOUT, || Ok(!held()?.any(|row| row.candidates > 1)))?;
    // This node keeps a routed address until its successor's hook has succeeded.
    let has_successor = |row: &AddressRow| row.owners.len() > 1;
    wait_until(HOOK_TIMEOUT, || Ok(!held()?.any(|row| has_successor(&row))))?;
    for row in held()?.filter(has_successor) {
        eprintln!("warning: no hook has moved {} to another node; see `dunlin address ls` there", row.address);
    }
    Ok(())
}

/// True if this node is a voter, and the other live voters are no majority.
fn is_needed_as_voter(client: &Client) -> Result<bool, Failure> {
    let voters = client.get(GetStatus.untyped())?["voters"].as_array().map_or(0, Vec::len);
    let nodes = client.get(ListNodes)?;
    let others = nodes.iter().filter(|node| node.voter && is_live_peer(node)).count();
    Ok(nodes.iter().any(|node| node.me && node.voter) && 2 * others <= voters)
}

/// Polls a condition. Returns false on timeout.
fn wait_until(timeout: Duration, condition: impl Fn() -> Result<bool, Failure>) -> Result<bool, Failure> {
    let deadline = Instant::now() + timeout;
    while !condition()? {
        if Instant::now() > deadline {
            return Ok(false);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_suspected_only_if_a_peer_is_alive() {
        let explain = |peer: &str| {
            let me = NodeRow { me: true, state: Some("alive".to_owned()), ..NodeRow::default() };
            explain_missing_removal(&[me, NodeRow { state: Some(peer.to_owned()), ..NodeRow::default() }])
        };
        assert!(explain("alive").contains("out of reach"));
        assert_eq!(explain("suspect"), "no other node answers; check this host's network");
        assert_eq!(explain("down"), "no other node answers; check this host's network");
    }
}
