//! `dunlin plan`, `whatif` and `explain`: read-only queries about placement.

mod wait;

use std::collections::BTreeSet;

use dunlin_api::{
    AddressMove, CandidateRow, DataChange, Endpoint as _, ExplainReplica, Explained, Headroom, ListAllocations,
    ListCopies, ListProblems, ListRisks, Move, PlanDeploy, Planned, RiskRow, Supposed, Survival, UrlChange, WhatIf,
    WhatIfBody,
};
use dunlin_core::contract::ProblemReason;
use dunlin_core::query::ask::{Change, DataAction, ReplicaAction};
use dunlin_core::text::{bytes, listed};

use super::listing::{fetch, show};
use super::{CommandResult, deploy, inspect};
use crate::args::{Explain, Plan, Whatif};
use crate::client::Client;
use crate::failure::Failure;
use crate::render;
use crate::render::table::{Table, cell, size};

/// The request timeout. These queries wait only briefly for other nodes.
pub(super) const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

pub(super) fn plan(client: &Client, args: &Plan) -> CommandResult {
    let (stack, mut project) = deploy::read_project(&args.source)?;
    // Without an answer the warnings stay, and the plan's own request reports the error.
    let _unreachable = super::secret::find_in_cluster(&client.at_least(args.listing.at_least), &mut project);
    deploy::retain_new_unquoted(client, &stack, &mut project);
    let pulled = super::pulls::Marks::find(client, &stack)?.apply(&mut project);
    let mut body = deploy::build_body(stack, project, &args.source, client, None)?;
    body.required_pulls.extend(pulled);
    let answer = client.at_least(args.listing.at_least).send(PlanDeploy.untyped(), &body, TIMEOUT)?;
    show(&answer, &args.listing, |planned: Planned| {
        planned.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
        planned.notes.iter().for_each(|note| eprintln!("note: {note}"));
        for change in &planned.changed {
            render::print_line(&format!("would change {}", inspect::describe_change(change)))?;
        }
        let nothing = if planned.changed.is_empty() { "nothing would change" } else { "no replica would change" };
        print_changes(&planned.changes, nothing)?;
        render::print_line(&summarize(&planned))?;
        print_headroom(&planned.headroom)
    })
}

/// Counts the unchanged and the waiting replicas. A replica that stays for lack of room counts as unchanged.
fn summarize(planned: &Planned) -> String {
    let stay = planned.changes.iter().filter(|row| row.action() == Some(ReplicaAction::Stay)).count();
    format!("{} unchanged, {} would wait", planned.keep + stay, planned.waiting.saturating_sub(stay))
}

pub(super) fn whatif(client: &Client, args: &Whatif) -> CommandResult {
    let body = WhatIfBody { changes: parse_changes(args)? };
    let forecast = || {
        if args.lose_any {
            return fetch(client, ListRisks, &args.listing);
        }
        client.at_least(args.listing.at_least).send(WhatIf.untyped(), &body, TIMEOUT)
    };
    let (answer, failure) =
        if args.wait { wait::wait_until_safe(args.timeout, forecast)? } else { (forecast()?, None) };

    let shown = if args.lose_any {
        show(&answer, &args.listing, |rows| {
            print_risks(rows)?;
            print_missing_tails(client)?;
            warn_of_processors(client, |_| true)
        })
    } else {
        show(&answer, &args.listing, |supposed: Supposed| {
            let changes = supposed
                .data
                .iter()
                .filter(|change| !matches!(change.action(), Some(DataAction::Unprotect | DataAction::CutOff)));
            let volumes: Vec<String> = changes.flat_map(|change| change.volumes.clone()).collect();
            print_whatif(supposed)?;
            if volumes.is_empty() { Ok(()) } else { warn_of_processors(client, |volume| volumes.contains(volume)) }
        })
    };
    failure.map_or(shown, Err)
}

/// Warns of the volumes whose standby has another processor than their home.
fn warn_of_processors(client: &Client, is_affected: impl Fn(&String) -> bool) -> Result<(), Failure> {
    for problem in client.get(ListProblems)? {
        if problem.has_reason(ProblemReason::StandbyOtherProcessor) && is_affected(&problem.subject) {
            eprintln!("warning: {}: {}", problem.subject, problem.text);
        }
    }
    Ok(())
}

fn print_risks(rows: Vec<RiskRow>) -> Result<(), Failure> {
    let mut table = Table::new(&["APPLICATION", "WITHOUT", "WHY", "REMEDY"]);
    for row in rows {
        let without = describe_losses(&row);
        table.row([row.stack, without, row.why, row.remedy].iter().map(|text| cell(text)).collect());
    }
    table.print("each application would survive the loss of any one node")
}

/// Names the nodes and uplinks that a stack needs. An uplink appears as `--lose` takes it.
fn describe_losses(row: &RiskRow) -> String {
    let uplinks = row.uplinks.iter().map(|site| format!("uplink={site}")).collect();
    let lists = [row.nodes.clone(), uplinks].into_iter().filter(|names| !names.is_empty());
    lists.map(listed).collect::<Vec<String>>().join(", ")
}

/// Prints the takeovers that would lose more than the last moments.
fn print_missing_tails(client: &Client) -> Result<(), Failure> {
    // Such data has a note from its standby, which `ListVolumes` lacks.
    let volumes = client.get(ListCopies)?.into_iter().filter(|row| row.armed && !row.notes.is_empty());
    for home in volumes.map(|row| row.node_id).collect::<BTreeSet<_>>() {
        let body = WhatIfBody { changes: vec![Change::Lose(format!("node={home}"))] };
        for change in client.send(WhatIf, &body, TIMEOUT)?.data {
            if change.action() == Some(DataAction::TakeOver) && !change.why.is_empty() {
                render::print_line(&cell(&describe_data(&change)))?;
            }
        }
    }
    Ok(())
}

/// Says whether an application would survive, or else why not and what to do. One line for each reason.
pub(super) fn describe_survival(application: &Survival) -> Vec<String> {
    let Survival { stack, survives, restarts_after_s, taken_over, risks } = application;
    if !survives {
        return risks
            .iter()
            .map(|risk| format!("{stack} would not survive: {}; try `{}`", risk.why, risk.remedy))
            .collect();
    }
    let loss = if taken_over.is_empty() { "" } else { ", without its last writes" };
    vec![format!("{stack} would survive: it starts again after about {restarts_after_s} s{loss}")]
}

fn print_whatif(answer: Supposed) -> Result<(), Failure> {
    print_changes(&answer.changes, "no replica would move")?;
    render::print_line(&format!("{} would move or start, {} would fit on no node", answer.moves, answer.unplaceable))?;
    if !answer.names_empty.is_empty() {
        render::print_line(&format!("DNS names that would be empty meanwhile: {}", answer.names_empty.join(", ")))?;
    }
    if !answer.names_change.is_empty() {
        render::print_line(&format!("DNS names that would change: {}", answer.names_change.join(", ")))?;
    }
    for line in describe_reach(&answer) {
        render::print_line(&line)?;
    }
    for change in &answer.data {
        render::print_line(&cell(&describe_data(change)))?;
    }
    print_headroom(&answer.headroom)?;
    answer.applications.iter().flat_map(describe_survival).try_for_each(|line| render::print_line(&cell(&line)))
}

/// Says what would become of some data, and what its loss would cost.
pub(super) fn describe_data(change: &DataChange) -> String {
    let DataChange { volumes, action, home, other, why, without, is_behind, copy, .. } = change;
    let names = listed(volumes.clone());
    match change.action() {
        Some(DataAction::Promote | DataAction::TakeOver) => {
            let figures = copy.as_ref().map_or_else(
                || format!("{other} should have a copy, but does not report it"),
                |copy| {
                    let seconds = copy.behind_ms.div_ceil(1_000);
                    format!("{other} has a copy of {} that lacks up to {seconds} s of writes", bytes(copy.bytes))
                },
            );
            if change.action() == Some(DataAction::TakeOver) {
                let caches =
                    if without.is_empty() { String::new() } else { format!(" without {}", listed(without.clone())) };
                let loss = if why.is_empty() { String::new() } else { format!("; it would lose those, because {why}") };
                return format!("{names}: {figures}, and would take over{caches}{loss}");
            }
            let obstacle = if why.is_empty() { String::new() } else { format!(", and could not take over: {why}") };
            let first = volumes.first().map_or("", String::as_str);
            let mut options: Vec<String> = without.iter().map(|name| format!(" --without {name}")).collect();
            options.extend(is_behind.then(|| " --force".to_owned()));
            format!("{names}: {figures}{obstacle}; `dunlin volume promote {first}{}` uses it", options.concat())
        }
        Some(DataAction::Lose) if why.is_empty() => {
            format!("{names} would be lost with {home}: there is no other copy")
        }
        Some(DataAction::Lose) => format!("{names} would be lost with {home}: {why}"),
        Some(DataAction::Stop) => format!("the services of {names} would stop: {home} would reach too few nodes"),
        Some(DataAction::Unprotect) => format!("{names} on {home} would lose the standby {other}"),
        Some(DataAction::CutOff) => format!("{names} would stay on {home}, where only its own site reaches it"),
        Some(DataAction::Move) => format!("{names} would move from {home} to {other}; the services stop meanwhile"),
        None => format!("{names}: {action}"),
    }
}

/// One sentence for each floating address that would move, and for each URL that would stop answering.
pub(super) fn describe_reach(answer: &Supposed) -> Vec<String> {
    let addresses = answer.addresses.iter().map(|AddressMove { address, from, candidates }| match &candidates[..] {
        [] => format!("{address} would leave {from}, and no other node could take it"),
        [only] => format!("{address} would move from {from} to {only}"),
        several => format!("{address} would move from {from} to one of {} nodes", several.len()),
    });
    let urls = answer.urls.iter().map(|UrlChange { service, url, returns, instead }| match instead {
        _ if *returns => format!("{url} ({service}) would not answer until a replacement is ready"),
        Some(instead) => format!("{url} ({service}) would stop answering; it would be at {instead}"),
        None => format!("{url} ({service}) would stop answering"),
    });
    addresses.chain(urls).collect()
}

pub(super) fn explain(client: &Client, args: &Explain) -> CommandResult {
    let answer = fetch(client, ExplainReplica { replica: args.replica.clone() }, &args.listing)?;
    show(&answer, &args.listing, |answer: Explained| {
        print_explained(&answer)?;
        let service = answer.replica.rsplit_once('.').map(|(service, _)| service.to_owned());
        let mut rows = client.get(ListAllocations { service, matching: None }).unwrap_or_default();
        rows.retain(|row| row.replica == answer.replica);
        super::wait::describe_pulls(&rows).iter().try_for_each(|pull| render::print_line(pull))?;
        super::last_lines::show_replica(client, answer.replica);
        Ok(())
    })
}

fn print_explained(answer: &Explained) -> Result<(), Failure> {
    render::print_line(&format!("{}: {}", answer.replica, cell(&answer.asks.join(", "))))?;
    if let Some(waits) = &answer.waits {
        render::print_line(&format!("the current revision {waits}"))?;
    }
    if let Some(taken) = &answer.taken {
        render::print_line(&format!(
            "rebalanced to {} from {}, which was {} % full; eligible nodes averaged {} %",
            taken.by, taken.from, taken.full_pct, taken.mean_pct
        ))?;
    }
    if let Some(size) = &answer.autoscale {
        render::print_line(&size.text)?;
        for decision in &size.decisions {
            render::print_line(&format!("  {}  {}", render::clock(decision.at_ms), decision.text))?;
        }
    }
    // A rank is a hash. The table shows its position among all ranks, counted from 0 like `PLACE`.
    let mut ranks: Vec<u64> = answer.nodes.iter().filter_map(|row| row.rank).collect();
    ranks.sort_unstable();
    let mut table = Table::new(&["PLACE", "RANK", "NODE", "HERE", "CPU LEFT", "MEMORY LEFT", "WHY"]);
    for row in &answer.nodes {
        table.row(vec![
            row.place.map_or_else(|| cell(""), |place| place.to_string()),
            row.rank.and_then(|rank| ranks.binary_search(&rank).ok()).map_or_else(String::new, |n| n.to_string()),
            cell(&row.node),
            if row.here { "*".to_owned() } else { String::new() },
            format!("{:.1}", row.cpu_left_milli as f64 / 1_000.0),
            size(row.memory_left_bytes),
            score_or_reason(row),
        ]);
    }
    table.print("no nodes")
}

/// Formats a node's score, or the reason why it cannot run the replica.
pub(super) fn score_or_reason(row: &CandidateRow) -> String {
    if let Some(refused) = &row.refused {
        return refused.clone();
    }
    let Some(score) = &row.score else { return "not scored: ranked too low".to_owned() };
    let parts = score.iter().filter(|(_, value)| value.as_i64() != Some(0));
    let parts: Vec<String> = parts.map(|(key, value)| format!("{key} {value}")).collect();
    format!("score: {}", parts.join(", "))
}

fn print_changes(changes: &[Move], if_none: &str) -> Result<(), Failure> {
    let mut table = Table::new(&["ACTION", "REPLICA", "FROM", "TO", "WHY"]);
    for row in changes {
        table.row(vec![
            cell(&row.action),
            cell(&row.replica),
            cell(&row.from),
            cell(&row.to),
            cell(&row.why.join("; ")),
        ]);
    }
    table.print(if_none)
}

fn print_headroom(left: &Headroom) -> Result<(), Failure> {
    let cpus = left.cpu_milli as f64 / 1_000.0;
    let memory = bytes(left.memory_bytes);
    render::print_line(&format!("remaining capacity: {cpus:.1} CPUs, {memory} of memory on {} nodes", left.nodes))
}

/// Parses the options of `whatif` into changes.
fn parse_changes(args: &Whatif) -> Result<Vec<Change>, Failure> {
    let mut changes: Vec<Change> = args.lose.iter().cloned().map(Change::Lose).collect();
    changes.extend(args.drain.iter().cloned().map(Change::Drain));
    for text in &args.add {
        let wrong = || Failure::usage(format!("--add {text}: expected like=NODE[,COUNT]"), "--add like=oslo,2");
        let rest = text.strip_prefix("like=").ok_or_else(wrong)?;
        let (like, count) = rest.split_once(',').unwrap_or((rest, "1"));
        changes.push(Change::Add { like: like.to_owned(), count: count.parse().map_err(|_| wrong())? });
    }
    for text in &args.label {
        let wrong = || Failure::usage(format!("--label {text}: expected NODE:KEY=VALUE"), "--label oslo:disk=ssd");
        let (node, pair) = text.split_once(':').ok_or_else(wrong)?;
        let (label, value) = pair.split_once('=').filter(|(label, _)| !label.is_empty()).ok_or_else(wrong)?;
        changes.push(Change::Label { node: node.to_owned(), label: label.to_owned(), value: value.to_owned() });
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use dunlin_api::read_lenient;
    use serde_json::json;

    use super::*;

    #[test]
    fn loss_of_a_home_is_told_in_bytes_and_whole_seconds_with_its_command() {
        let change = json!({"volumes": ["db", "logs"], "action": "promote", "home": "oslo", "other": "bergen",
            "without": ["/films"], "copy": {"behind_ms": 1_001, "bytes": 3_u64 << 30}});
        let expected = format!(
            "db, logs: bergen has a copy of {} that lacks up to 2 s of writes; \
             `dunlin volume promote db --without /films` uses it",
            bytes(3 << 30)
        );
        assert_eq!(describe_data(&read_lenient(&change)), expected);
    }

    #[test]
    fn risk_names_its_uplinks_after_its_nodes() {
        let describe = |row| describe_losses(&read_lenient(&row));
        assert_eq!(describe(json!({"nodes": ["oslo"]})), "oslo");
        assert_eq!(describe(json!({"nodes": [], "uplinks": ["192.0.2.2"]})), "uplink=192.0.2.2");
        assert_eq!(describe(json!({"nodes": ["oslo"], "uplinks": ["192.0.2.2"]})), "oslo, uplink=192.0.2.2");
    }

    #[test]
    fn replica_that_stays_for_lack_of_room_counts_as_unchanged() {
        let changes = json!([{"action": "stay"}, {"action": "stay"}, {"action": "wait"}, {"action": "start"}]);
        let planned = json!({"keep": 1, "waiting": 3, "changes": changes});
        assert_eq!(summarize(&read_lenient::<Planned>(&planned)), "3 unchanged, 1 would wait");
    }
}
