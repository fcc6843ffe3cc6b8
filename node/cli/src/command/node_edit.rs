//! `dunlin node drain`, `cordon`, `label`, `taint` and their reverse commands.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dunlin_api::{
    AllocationRow, ListAllocations, ListNodes, ListVolumes, NodeRow, OrderNode, OrderNodeBody, OrderWord, OrderedNode,
    Topic, VolumeRow,
};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::{Phase, Taint};
use dunlin_gossip::time::millis;
use parking_lot::Mutex;

use super::output::get_with_retry;
use super::volume_move;
use super::watch::{TICK, Watch};
use super::{CommandResult, write};
use crate::args::{NodeDrain, NodeEditOptions, NodeEntries};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render;
use crate::render::progress;

/// The longest deadline of a drain.
const MAX_DEADLINE: Duration = Duration::from_secs(30 * 86_400);
/// The least time that a service gets to become ready at the new home of its data.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a replica must fit nowhere before a drain counts as stuck. Records of a finished move arrive sooner.
const STUCK_AFTER: Duration = Duration::from_secs(3);

/// Sends a change that has no arguments: undrain, cordon or uncordon.
pub(super) fn send_simple(client: &Client, node: &str, order: OrderWord, options: &NodeEditOptions) -> CommandResult {
    let ordered = send(client, body(node, order, options)?, options)?;
    let is_drained =
        || client.get(ListNodes).is_ok_and(|all| all.iter().any(|row| row.id == ordered.id && row.drained));
    let word = match order {
        OrderWord::Uncordon if is_drained() => "is uncordoned, but still drained: `dunlin node undrain` ends that",
        OrderWord::Undrain => "is no longer draining",
        OrderWord::Cordon => "is cordoned: it accepts no new replicas",
        OrderWord::Uncordon => "is uncordoned",
        OrderWord::Drain | OrderWord::Label | OrderWord::Taint => "is updated",
    };
    report(&ordered, word, options.json)
}

/// `dunlin node drain`
pub(super) fn drain(client: &Client, args: &NodeDrain) -> CommandResult {
    let NodeDrain { node, deadline, move_data, wait, options } = args;
    let deadline = deadline.map(check_deadline).transpose()?;
    let mut body = body(node, OrderWord::Drain, options)?;
    body.deadline_ms = deadline.map(millis);
    let started = Instant::now();
    let before = if *wait { client.get(ListAllocations::default())? } else { Vec::new() };
    let ordered = send(client, body, options)?;
    let code = report(&ordered, "is draining: its replicas move to other nodes", options.json)?;

    // The drain has ordered the moves of data with a standby.
    let client = &client.at_least(Some(ordered.written.hlc));
    let should_move = |row: &VolumeRow| {
        row.node_id == ordered.id && !row.mounted_by.is_empty() && (*move_data || volume_move::has_standby(row))
    };
    volume_move::move_away(client, should_move, &ordered.written.warnings)?;

    if *wait {
        volume_move::wait_for_all(client, &ordered.name)?;
        let moving = started.elapsed();
        let within = moving + write::timeout(&options.durability) + deadline.unwrap_or_default();
        wait_until_empty(client, &ordered, started, within, deadline.is_some())?;
        wait_for_moved_services(client, &ordered.id, &before, write::timeout(&options.durability).max(START_TIMEOUT))?;
        eprintln!("node {} is empty after {:.1} s", ordered.name, started.elapsed().as_secs_f64());
    }
    Ok(code)
}

/// `dunlin node label` and `taint`
pub(super) fn edit_entries(client: &Client, order: OrderWord, args: &NodeEntries) -> CommandResult {
    let mut body = body(&args.node, order, &args.options)?;
    for what in &args.what {
        match what.strip_suffix('-').map(|back| (back, back.split_once('='))) {
            None => body.set.push(what.clone()),
            Some((name, None)) => body.remove.push(name.to_owned()),
            Some((taint, Some(_))) if order == OrderWord::Taint => {
                let nodes = client.get(ListNodes)?;
                body.remove.push(taint_to_remove(&nodes, &args.node, taint)?);
            }
            Some((_, Some((label, _)))) => {
                let remedy = format!("dunlin node label {} {label}-", args.node);
                return Err(Failure::usage(format!("{what}: omit the value to remove a label"), remedy));
            }
        }
    }
    let ordered = send(client, body, &args.options)?;
    report(&ordered, if order == OrderWord::Label { "labels updated" } else { "taints updated" }, args.options.json)
}

/// Converts `KEY=VALUE[:EFFECT]` to `KEY:EFFECT`, the form that removes a taint. A node has at most one taint per key
/// and effect.
///
/// # Errors
/// The taint is invalid, or the node does not have exactly this taint.
fn taint_to_remove(nodes: &[NodeRow], node: &str, text: &str) -> Result<String, Failure> {
    let remedy = "dunlin nodes --json shows taints; KEY- removes all taints with that key";
    let taint = Taint::parse(text).ok_or_else(|| Failure::usage(format!("{text} is not a valid taint"), remedy))?;
    let written = taint.to_string();
    let has = |row: &NodeRow| row.taints.contains(&written);
    let is_selected = |row: &&NodeRow| row.name == node || row.id.starts_with(node);
    let matching: Vec<&NodeRow> = nodes.iter().filter(is_selected).collect();
    // If no node matches, the agent reports that.
    if !matching.is_empty() && !matching.into_iter().any(has) {
        return Err(Failure::usage(format!("node {node} has no taint {written}"), remedy));
    }
    Ok(format!("{}:{}", taint.key, taint.effect.as_str()))
}

fn body(node: &str, order: OrderWord, options: &NodeEditOptions) -> Result<OrderNodeBody, Failure> {
    Ok(OrderNodeBody {
        node: node.to_owned(),
        order,
        deadline_ms: None,
        set: Vec::new(),
        remove: Vec::new(),
        ack: write::ack(&options.durability)?,
        timeout_ms: write::timeout_ms(&options.durability),
    })
}

fn send(client: &Client, body: OrderNodeBody, options: &NodeEditOptions) -> Result<OrderedNode, Failure> {
    client.send(OrderNode, &body, write::timeout(&options.durability))
}

fn report(ordered: &OrderedNode, word: &str, json: bool) -> CommandResult {
    if json {
        render::json(ordered)?;
        return Ok(write::code(&ordered.written));
    }
    write::report(&ordered.written, &format!("node {} {word}", ordered.name), false)
}

/// Waits until nothing runs on a node. Without a deadline, gives up as soon as a replica cannot move.
fn wait_until_empty(
    client: &Client,
    node: &OrderedNode,
    started: Instant,
    within: Duration,
    has_deadline: bool,
) -> Result<(), Failure> {
    let line = Mutex::new(String::new());
    let progress_text = || line.lock().clone();
    let id = node.id.clone();
    let watch = Watch::new(client, &[Topic::Allocations], Some(node.written.hlc));
    let mut watch = watch.with_filter(move |row| row["node_id"] == *id);
    let mut stuck_since = None;
    progress::with_progress(progress_text, || {
        loop {
            let rows: Vec<AllocationRow> = watch.rows(Topic::Allocations)?;
            let left = remaining_replicas(&rows, &node.id);
            if left.is_empty() {
                let nodes: Vec<NodeRow> = get_with_retry(client, ListNodes)?;
                if is_down(&nodes, &node.id) {
                    let text = format!("node {} is down; its replicas may still be running", node.name);
                    return Err(Failure::new(Kind::Failed, text, "restart its agent, or power off that host"));
                }
                return Ok(());
            }
            let text = left.iter().map(|(replica, why)| format!("{replica}: {why}")).collect::<Vec<_>>().join("\n");
            let is_stuck = !has_deadline && rows.iter().any(|row| row.node_id == node.id && row.cannot_move);
            stuck_since = is_stuck.then(|| stuck_since.unwrap_or_else(Instant::now));
            if stuck_since.is_some_and(|since| since.elapsed() >= STUCK_AFTER) {
                let text = format!("node {} stays drained, but will not become empty:\n{text}", node.name);
                let remedy = "--move-data moves data; --deadline stops replicas that cannot move";
                return Err(Failure::new(Kind::TimedOut, text, remedy));
            }
            if started.elapsed() > within {
                let text = format!("node {} is not empty yet:\n{text}", node.name);
                return Err(Failure::new(
                    Kind::TimedOut,
                    text,
                    "dunlin ps shows why; --deadline stops replicas that cannot move",
                ));
            }
            *line.lock() = format!("{} left on {}: {}", left.len(), node.name, text.lines().next().unwrap_or_default());
            watch.wait(TICK)?;
        }
    })
}

/// Waits until the replicas that were ready on a node `before`, and whose data has left it, are ready elsewhere. Other
/// replicas stop only once their successors are ready, or at the drain's deadline.
pub(super) fn wait_for_moved_services(
    client: &Client,
    node_id: &str,
    before: &[AllocationRow],
    within: Duration,
) -> Result<(), Failure> {
    let elsewhere = client.get(ListVolumes)?.into_iter().filter(|row| row.node_id != node_id);
    let services: Vec<String> = elsewhere.flat_map(|row| row.mounted_by).collect();
    let moved = before.iter().filter(|row| row.node_id == node_id && row.ready && services.contains(&row.service));
    let mut awaited: Vec<&String> = moved.map(|row| &row.replica).collect();

    let started = Instant::now();
    let mut watch = Watch::new(client, &[Topic::Allocations], None);
    while !awaited.is_empty() {
        let rows: Vec<AllocationRow> = watch.rows(Topic::Allocations)?;
        // A replica without any such row has finished, or is no longer wanted.
        let open = |replica: &String| {
            let is_open = |row: &&AllocationRow| row.replica == *replica && row.phase() != Some(Phase::Exited);
            rows.iter().filter(is_open).collect::<Vec<_>>()
        };
        awaited.retain(|replica| !open(replica).is_empty() && open(replica).iter().all(|row| !row.ready));
        match awaited.first() {
            Some(replica) if started.elapsed() > within => {
                let text = format!("{replica} has moved with its data, but is not ready");
                return Err(Failure::new(Kind::TimedOut, text, format!("dunlin explain {replica}")));
            }
            Some(_) => watch.wait(TICK)?,
            None => break,
        };
    }
    Ok(())
}

/// True if the node is down. Its replicas restart elsewhere, but nothing confirms that they have stopped on it.
fn is_down(nodes: &[NodeRow], id: &str) -> bool {
    nodes.iter().any(|row| row.id == id && row.state() == Some(MemberState::Down))
}

/// The replicas that still run on a node, each with its phase and detail.
pub(super) fn remaining_replicas(rows: &[AllocationRow], id: &str) -> BTreeMap<String, String> {
    let is_live = |row: &&AllocationRow| !(row.has_ended() || row.is_lost() || row.is_waiting());
    let describe = |row: &AllocationRow| match row.detail.as_str() {
        "" => row.phase.clone(),
        detail => format!("{}, {detail}", row.phase),
    };
    rows.iter()
        .filter(|row| row.node_id == id)
        .filter(is_live)
        .map(|row| (row.replica.clone(), describe(row)))
        .collect()
}

fn check_deadline(deadline: Duration) -> Result<Duration, Failure> {
    if deadline > MAX_DEADLINE {
        return Err(Failure::usage("--deadline: expected a duration of at most 30d", "--deadline 90s, 10m or 2h"));
    }
    Ok(deadline)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::Parser as _;
    use dunlin_api::WrittenBody;
    use dunlin_api::read_lenient;
    use serde_json::json;

    use super::*;
    use crate::args::{Cli, Command, Node};
    use crate::command::tests::agent;

    #[test]
    fn deadline_is_at_most_30_days() {
        assert_eq!([0, 720, 721].map(|hours| check_deadline(Duration::from_hours(hours)).is_ok()), [true, true, false]);
    }

    #[test]
    fn taint_is_removed_with_the_text_that_added_it() {
        let nodes = [
            json!({"name": "oslo", "id": "8c69", "taints": ["gpu=old:no-execute", "gpu=old:no-schedule"]}),
            json!({"name": "rome", "id": "77aa", "taints": ["gpu=new:no-schedule"]}),
        ];
        let nodes = nodes.each_ref().map(read_lenient::<NodeRow>);
        let back = |node: &str, text: &str| {
            taint_to_remove(&nodes, node, text).map_err(|failure| failure.message().to_owned())
        };
        for node in ["oslo", "8c69", "nowhere"] {
            assert_eq!(back(node, "gpu=old").as_deref(), Ok("gpu:no-schedule"), "{node}");
            assert_eq!(back(node, "gpu=old:NoExecute").as_deref(), Ok("gpu:no-execute"), "{node}");
        }
        assert!(back("rome", "gpu=old").is_err_and(|what| what == "node rome has no taint gpu=old:no-schedule"));
        for not in ["gpu=", "=old", "gpu=old:never"] {
            assert!(back("oslo", not).is_err(), "{not}");
        }
    }

    #[test]
    fn only_node_in_state_down_counts_as_down() {
        let nodes = [json!({"id": "1", "state": "down"}), json!({"id": "2", "state": "alive"}), json!({"id": "3"})];
        let nodes = nodes.each_ref().map(read_lenient::<NodeRow>);
        assert_eq!(["1", "2", "3"].map(|id| is_down(&nodes, id)), [true, false, false]);
    }

    #[test]
    fn drain_wait_survives_agent_restart() {
        let dir = std::env::temp_dir().join(format!("dunlin-empty-{}", std::process::id()));
        let mut seen = BTreeSet::new();
        let _requests = agent(&dir, move |request| (!seen.insert(request.to_owned())).then(|| "[]".to_owned()));
        let written = WrittenBody { hlc: 7, ..WrittenBody::default() };
        let node = OrderedNode { id: "1".to_owned(), name: "oslo".to_owned(), written };
        let waited =
            wait_until_empty(&crate::client::local(&dir), &node, Instant::now(), Duration::from_secs(60), false);
        assert!(waited.is_ok(), "{waited:?}");
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn drain_wait_fails_if_the_moves_cannot_be_listed() {
        let dir = tempfile::tempdir().expect("a folder");
        let ordered = OrderedNode { id: "1".to_owned(), name: "oslo".to_owned(), written: WrittenBody::default() };
        let mut has_listed_moves = false;
        let _requests = agent(dir.path(), move |request| {
            if request.starts_with("POST") {
                return serde_json::to_string(&ordered).ok();
            }
            // The first listing of moves starts them, and the second is that of the wait.
            let is_wait = request.contains("/v1/moves") && std::mem::replace(&mut has_listed_moves, true);
            (!is_wait).then(|| "[]".to_owned())
        });

        let words = ["dunlin", "node", "drain", "oslo", "--wait"];
        let Command::Node(Node::Drain(args)) = Cli::parse_from(words).command else { panic!("a drain") };
        assert!(drain(&crate::client::local(dir.path()), &args).is_err());
    }

    #[test]
    fn exited_replicas_do_not_count_as_remaining() {
        let row = |replica: &str, node: &str, phase: &str| json!({"replica": replica, "node_id": node, "phase": phase, "detail": ""});
        let rows = [row("a/b.1", "1", "healthy"), row("a/b.2", "2", "healthy"), row("a/b.3", "1", "exited")];
        let rows = rows.each_ref().map(read_lenient::<AllocationRow>);
        assert_eq!(remaining_replicas(&rows, "1").into_keys().collect::<Vec<_>>(), ["a/b.1"]);
    }
}
