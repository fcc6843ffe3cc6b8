//! `dunlin plan`, `whatif`, `explain`: questions about placement. Nothing changes by them.

use std::process::ExitCode;

use dunlin_agent::api::types::{PlanBody, WhatIfBody};
use dunlin_core::query::ask::Change;
use serde_json::Value;

use super::listing::{after, list, number, rows, text};
use super::{Done, deploy, local_paths, project};
use crate::args::{Explain, Plan, Whatif};
use crate::client::{Client, percent};
use crate::failure::Failure;
use crate::render::table::Table;
use crate::render::{self, bytes};

/// For an answer; no question waits for other nodes.
const WITHIN: std::time::Duration = std::time::Duration::from_secs(60);

pub(super) fn plan(client: &Client, args: &Plan) -> Done {
    let (stack, project) = project::read(&args.file, &args.project, args.stack.as_ref(), &args.profile)?;
    for warning in &project.warnings {
        eprintln!("warning: {warning}");
    }
    let paths = local_paths::read(&project)?;
    let options = deploy::options(&project, args.replace);
    let body = PlanBody {
        stack,
        paths,
        options,
        services: project.services,
        policies: project.policies,
        pulls: project.pulls,
    };
    let answer: Value = client.post(&after("plan", args.listing.at_least), &body, WITHIN)?;
    if args.listing.json {
        render::json(&answer)?;
        return Ok(ExitCode::SUCCESS);
    }
    for warning in answer.get("warnings").map_or(&[][..], list) {
        eprintln!("warning: {}", warning.as_str().unwrap_or_default());
    }
    changes(&answer)?;
    render::print_line(&sums(&answer))?;
    headroom(&answer)
}

/// How many replicas would run on as they are, also for want of room, and how many would wait.
fn sums(planned: &Value) -> String {
    let stay = planned.get("changes").map_or(&[][..], list).iter().filter(|row| row["action"] == "stay").count() as u64;
    let waiting = number(planned, "waiting").saturating_sub(stay);
    format!("{} stay as they are, {waiting} would wait", number(planned, "keep") + stay)
}

pub(super) fn whatif(client: &Client, args: &Whatif) -> Done {
    let body = WhatIfBody { changes: supposed(args)? };
    let answer: Value = client.post(&after("whatif", args.listing.at_least), &body, WITHIN)?;
    if args.listing.json {
        render::json(&answer)?;
        return Ok(ExitCode::SUCCESS);
    }
    changes(&answer)?;
    let (moves, lost) = (number(&answer, "moves"), number(&answer, "unplaceable"));
    render::print_line(&format!("{moves} would move or start, {lost} would find no place"))?;
    if !answer.get("names_empty").map_or(&[][..], list).is_empty() {
        render::print_line(&format!("without an answer meanwhile: {}", text(&answer, "names_empty")))?;
    }
    if !answer.get("names_change").map_or(&[][..], list).is_empty() {
        render::print_line(&format!("names that would answer otherwise: {}", text(&answer, "names_change")))?;
    }
    headroom(&answer)
}

pub(super) fn explain(client: &Client, args: &Explain) -> Done {
    let answer = rows(client, &format!("explain?replica={}", percent(&args.replica)), &args.listing)?;
    if args.listing.json {
        render::json(&answer)?;
        return Ok(ExitCode::SUCCESS);
    }
    render::print_line(&format!("{}: {}", text(&answer, "replica"), text(&answer, "asks").replace(',', ", ")))?;
    if let Some(waits) = answer["waits"].as_str() {
        render::print_line(&format!("the revision in force {waits}"))?;
    }
    let taken = &answer["taken"];
    if taken.is_object() {
        let (by, from) = (text(taken, "by"), text(taken, "from"));
        let (full, mean) = (number(taken, "full_pct"), number(taken, "mean_pct"));
        render::print_line(&format!(
            "{by} came and took it from {from} for its share: it was {full} % full, nodes that suit {mean} % in the mean"
        ))?;
    }
    let ranks = ranks(&answer);
    let mut table = Table::new(&["PLACE", "RANK", "NODE", "HERE", "CPU LEFT", "MEMORY LEFT", "WHY"]);
    for row in answer.get("nodes").map_or(&[][..], list) {
        table.row(vec![
            text(row, "place"),
            row["rank"]
                .as_u64()
                .and_then(|rank| ranks.binary_search(&rank).ok())
                .map_or_else(String::new, |n| n.to_string()),
            text(row, "node"),
            if row["here"] == true { "*".to_owned() } else { String::new() },
            format!("{:.1}", number(row, "cpu_left_milli") as f64 / 1_000.0),
            bytes(number(row, "memory_left_bytes")),
            why(row),
        ]);
    }
    table.print("there is no node")?;
    super::last_lines::show_replica(client, text(&answer, "replica"));
    Ok(ExitCode::SUCCESS)
}

/// The ranks of all nodes in order: people count, from 0 as the places do.
fn ranks(answer: &Value) -> Vec<u64> {
    let rows = answer.get("nodes").map_or(&[][..], list);
    let mut ranks: Vec<u64> = rows.iter().filter_map(|row| row["rank"].as_u64()).collect();
    ranks.sort_unstable();
    ranks
}

/// What a node has to show, or what keeps it off.
fn why(row: &Value) -> String {
    if let Some(refused) = row["refused"].as_str() {
        return refused.to_owned();
    }
    let Some(score) = row["score"].as_object() else { return "behind by rank".to_owned() };
    let parts = score.iter().filter(|(_, value)| value.as_i64() != Some(0));
    let parts: Vec<String> = parts.map(|(key, value)| format!("{key} {value}")).collect();
    format!("score: {}", parts.join(", "))
}

fn changes(answer: &Value) -> Result<(), Failure> {
    let mut table = Table::new(&["ACTION", "REPLICA", "FROM", "TO", "WHY"]);
    for row in answer.get("changes").map_or(&[][..], list) {
        table.row(["action", "replica", "from", "to", "why"].map(|key| text(row, key)).to_vec());
    }
    table.print("nothing would change")
}

fn headroom(answer: &Value) -> Done {
    let left = &answer["headroom"];
    render::print_line(&format!(
        "left then: {:.1} cpus, {} of memory on {} nodes",
        number(left, "cpu_milli") as f64 / 1_000.0,
        bytes(number(left, "memory_bytes")),
        number(left, "nodes")
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// The changes that were typed.
fn supposed(args: &Whatif) -> Result<Vec<Change>, Failure> {
    let mut changes: Vec<Change> = args.lose.iter().cloned().map(Change::Lose).collect();
    changes.extend(args.drain.iter().cloned().map(Change::Drain));
    for typed in &args.add {
        let wrong = || Failure::usage(format!("--add {typed}: expected like=NODE[,COUNT]"), "--add like=oslo,2");
        let rest = typed.strip_prefix("like=").ok_or_else(wrong)?;
        let (like, count) = rest.split_once(',').unwrap_or((rest, "1"));
        changes.push(Change::Add { like: like.to_owned(), count: count.parse().map_err(|_| wrong())? });
    }
    for typed in &args.label {
        let wrong = || Failure::usage(format!("--label {typed}: expected WHICH:KEY=VALUE"), "--label oslo:disk=ssd");
        let (node, pair) = typed.split_once(':').ok_or_else(wrong)?;
        let (label, value) = pair.split_once('=').filter(|(label, _)| !label.is_empty()).ok_or_else(wrong)?;
        changes.push(Change::Label { node: node.to_owned(), label: label.to_owned(), value: value.to_owned() });
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_stays_for_want_of_room_does_not_wait() {
        let changes = json!([{"action": "stay"}, {"action": "stay"}, {"action": "wait"}, {"action": "start"}]);
        let planned = json!({"keep": 1, "waiting": 3, "changes": changes});
        assert_eq!(sums(&planned), "3 stay as they are, 1 would wait");
    }
}
