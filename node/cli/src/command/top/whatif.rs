//! Turns the agent's forecast for the loss of nodes into a picture of before and after.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{AllocationRow, Move, NodeRow, Supposed};
use dunlin_core::query::ask::{DataAction, ReplicaAction};
use dunlin_core::text::{bytes, cpus};

use super::cluster::Cluster;
use super::list::natural_key;
use super::page::{PageLine, add_section, align};
use super::text::{Cell, Tone, bar, count, percent, plain};
use crate::command::placement::describe_data;

/// A change of a node's load.
#[derive(Clone, Copy, Default)]
struct Load {
    replicas: usize,
    cpu_milli: u64,
    memory_bytes: u64,
}

impl Load {
    fn add(&mut self, row: Option<&AllocationRow>) {
        self.replicas += 1;
        self.cpu_milli += row.map_or(0, |row| row.cpu_reserved_milli);
        self.memory_bytes += row.map_or(0, |row| row.memory_reserved_bytes);
    }
}

pub(super) fn describe(result: &Supposed, cluster: &Cluster) -> Vec<PageLine> {
    let mut page = Vec::new();
    add_section(&mut page, "Outcome (a forecast; nothing has changed)", align(outcome(result)));
    add_section(&mut page, "Nodes, before and after", nodes(result, cluster));
    let mut changes: Vec<&Move> = result.changes.iter().collect();
    changes.sort_by_key(|&change| (!change.to.is_empty(), natural_key(&change.replica)));
    add_section(&mut page, "Replicas", align(changes.into_iter().map(replica).collect()));
    page
}

fn outcome(result: &Supposed) -> Vec<PageLine> {
    let replicas = |number| count(number, "replica");
    let mut lines = vec![match (result.unplaceable, result.moves) {
        (0, 0) => Tone::Good.cell("No replica would have to move."),
        (0, moves) => Tone::Good.cell(format!("Everything fits: {} would move or start.", replicas(moves))),
        (stuck, moves) => Tone::Bad.cell(format!("{} would fit on no node; {moves} would move.", replicas(stuck))),
    }];
    if !result.names_empty.is_empty() {
        lines.push(Tone::Warning.cell(format!("Without any replica meanwhile: {}", result.names_empty.join(", "))));
    }
    lines.extend(crate::command::placement::describe_reach(result).into_iter().map(|line| Tone::Warning.cell(line)));
    for change in &result.data {
        let tone = if change.action() == Some(DataAction::Lose) { Tone::Bad } else { Tone::Warning };
        lines.push(tone.cell(describe_data(change)));
    }
    for application in &result.applications {
        let tone = if application.survives { Tone::Good } else { Tone::Bad };
        lines.extend(crate::command::placement::describe_survival(application).into_iter().map(|line| tone.cell(line)));
    }
    let left = &result.headroom;
    lines.push(plain(format!(
        "Free afterwards: {} CPU, {} of memory.",
        cpus(left.cpu_milli),
        bytes(left.memory_bytes)
    )));
    lines.into_iter().map(|cell| vec![cell]).collect()
}

/// The nodes that would be lost or whose load would change. A moved replica is assumed to keep its reservation.
fn nodes(result: &Supposed, cluster: &Cluster) -> Vec<PageLine> {
    let holding = cluster.allocations.values().filter(|row| row.cpu_reserved_milli + row.memory_reserved_bytes > 0);
    let rows: BTreeMap<&str, &AllocationRow> = holding.map(|row| (row.replica.as_str(), &**row)).collect();
    let mut changed: BTreeMap<&str, (Load, Load)> = BTreeMap::new();
    for change in result.changes.iter().filter(|change| change.action() != Some(ReplicaAction::Stay)) {
        let row = rows.get(change.replica.as_str()).copied();
        changed.entry(&change.to).or_default().0.add(row);
        changed.entry(&change.from).or_default().1.add(row);
    }
    let gone: BTreeSet<&str> = result.gone.iter().map(String::as_str).collect();
    let is_affected = |node: &&NodeRow| gone.contains(&*node.name) || changed.contains_key(&*node.name);
    let mut affected: Vec<&NodeRow> = cluster.nodes.values().filter(is_affected).collect();
    affected.sort_by_key(|&node| (!gone.contains(&*node.name), &node.zone, natural_key(&node.name)));
    let headings = ["NODE", "ZONE", "REPLICAS", "FULL BEFORE", "", "FULL AFTER"];
    let mut lines = vec![headings.map(|heading| Tone::Faint.cell(heading)).to_vec()];
    for node in affected {
        let (added, removed) = changed.get(&*node.name).copied().unwrap_or_default();
        let (replicas, after) = if gone.contains(&*node.name) {
            (0, Tone::Bad.cell("lost"))
        } else {
            ((node.replicas + added.replicas).saturating_sub(removed.replicas), fullness(node, added, removed))
        };
        let before = fullness(node, Load::default(), Load::default());
        let replicas = plain(format!("{} → {replicas}", node.replicas));
        lines.push(vec![plain(&node.name), plain(&node.zone), replicas, before, plain("→"), after]);
    }
    align(lines)
}

/// The reserved share of a node's CPU or memory, whichever is larger.
fn fullness(node: &NodeRow, added: Load, removed: Load) -> Cell {
    let cpu = (node.cpu_reserved_milli + added.cpu_milli).saturating_sub(removed.cpu_milli);
    let memory = (node.memory_reserved_bytes + added.memory_bytes).saturating_sub(removed.memory_bytes);
    bar(percent(cpu, node.cpu_milli).max(percent(memory, node.memory_bytes)))
}

fn replica(change: &Move) -> PageLine {
    let to = match (change.to.as_str(), change.action()) {
        ("", Some(ReplicaAction::Wait)) => Tone::Bad.cell("no node"),
        ("", _) => Tone::Warning.cell(&change.action),
        (node, _) => plain(node),
    };
    vec![plain(&change.replica), plain(&change.from), plain("→"), to, Tone::Faint.cell(change.why.join("; "))]
}
