//! `dunlin rollout`: shows and controls the rollouts of services.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use dunlin_api::{
    HistoryRow, ListRevisionHistory, ListRollouts, OrderRollout, RevisionRow, RolloutBody, RolloutRow, RolloutWord,
    Topic, read_lenient,
};
use dunlin_core::query::{RevisionState, RolloutState};
use serde_json::{Value, json};

use super::listing::{fetch, matches, retain_rows, show};
use super::watch::{TICK, Watch};
use super::{CommandResult, inspect, write};
use crate::args::{History, Rollout, RolloutStatus};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render::table::{Table, cell, or_empty, short_id};
use crate::render::{self, age};

/// The largest clock difference between two nodes, in milliseconds.
const MAX_CLOCK_SKEW_MS: u64 = 300_000;

pub(super) fn run(client: &Client, args: &Rollout) -> CommandResult {
    let (args, order, done) = match args {
        Rollout::Status(args) => return status(client, args),
        Rollout::History(args) => return history(client, args),
        Rollout::Pause(args) => (args, RolloutWord::Pause, "paused"),
        Rollout::Resume(args) => (args, RolloutWord::Resume, "resumed"),
        Rollout::Promote(args) => (args, RolloutWord::Promote, "canaries promoted"),
    };
    let service = &args.service;
    let durability = &args.durability;
    let body = RolloutBody {
        service: service.to_owned(),
        order,
        ack: write::ack(durability)?,
        timeout_ms: write::timeout_ms(durability),
    };
    let written = client.send(OrderRollout, &body, write::timeout(durability))?;
    let code = write::report(&written, &format!("{service}: {done}"), args.json)?;
    if !args.json {
        eprintln!("watch it with: dunlin rollout status {service}");
    }
    Ok(code)
}

fn status(client: &Client, args: &RolloutStatus) -> CommandResult {
    let until = Instant::now() + Duration::from_secs(args.timeout.into());
    let mut shown = String::new();
    let mut over_at = None;
    let mut watch = Watch::new(client, &[Topic::Rollouts], args.listing.at_least);
    // The first request is not retried: an agent that has never answered is not restarting.
    let mut all = fetch(client, ListRollouts, &args.listing)?;
    let (value, rows) = loop {
        let value = select(all, args)?;
        let rows = read_lenient::<Vec<RolloutRow>>(&value);
        let is_over = rows.iter().all(is_over);
        let monitor = longest_monitor(&rows);
        over_at = over_at.filter(|_| is_over).or_else(|| is_over.then(Instant::now));
        if !args.wait || over_at.is_some_and(|at| at.elapsed() >= monitor) {
            break (value, rows);
        }
        let now = match over_at {
            Some(_) => format!("{monitor:?} without a failure"),
            None => rows.iter().map(line).collect::<Vec<_>>().join("; "),
        };
        if now != shown {
            eprintln!("{now}");
            shown = now;
        }
        // The `monitor` period has a known length and does not count against the timeout.
        if over_at.is_none() && Instant::now() >= until {
            let remedy = "dunlin rollout status shows what blocks it; wait longer with --timeout";
            return Err(Failure::new(Kind::TimedOut, format!("not done after {} s: {shown}", args.timeout), remedy));
        }
        watch.wait(TICK)?;
        all = Value::Array(watch.rows(Topic::Rollouts)?);
    };
    let is_bad = args.wait && rows.iter().any(has_failed);
    if args.listing.json {
        render::json(&value)?;
    } else {
        print(&rows)?;
        super::last_lines::show_rollouts(client, rows);
    }
    Ok(if is_bad { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Keeps the rollouts that the arguments select.
fn select(mut value: Value, args: &RolloutStatus) -> Result<Value, Failure> {
    if let Some(what) = &args.what {
        retain_matching(&mut value, what);
        if value.as_array().is_some_and(Vec::is_empty) {
            return Err(Failure::usage(format!("there is no service or stack {what}"), "dunlin services lists them"));
        }
    }
    Ok(value)
}

/// True if the rollout makes no more progress by itself.
fn is_over(row: &RolloutRow) -> bool {
    matches!(
        row.state(),
        Some(RolloutState::Done | RolloutState::Failed | RolloutState::Paused | RolloutState::RolledBack)
    )
}

/// The longest `monitor` period of the finished rollouts that can still fail.
fn longest_monitor(rows: &[RolloutRow]) -> Duration {
    let can_fail = |row: &&RolloutRow| {
        let since = row.ready_since_ms.unwrap_or(u64::MAX);
        let passes = since.saturating_add(row.monitor_ms).saturating_add(MAX_CLOCK_SKEW_MS);
        row.state() == Some(RolloutState::Done) && passes > render::now_ms()
    };
    Duration::from_millis(rows.iter().filter(can_fail).map(|row| row.monitor_ms).max().unwrap_or(0))
}

/// True if the rollout ended without reaching the requested revision.
pub(super) fn has_failed(row: &RolloutRow) -> bool {
    matches!(row.state(), Some(RolloutState::Failed | RolloutState::RolledBack))
}

/// Formats a rollout's progress: `shop/web updating 1/3`.
pub(super) fn line(row: &RolloutRow) -> String {
    format!("{} {} {}/{}", row.service, row.state, row.updated, row.replicas)
}

fn print(rows: &[RolloutRow]) -> Result<(), Failure> {
    let head = ["SERVICE", "STATE", "UPDATED", "REVISION", "FROM", "ORDER", "ON FAILURE", "DETAIL"];
    let mut table = Table::new(&head).optional_columns(&["REVISION", "FROM", "ORDER", "ON FAILURE"]);
    for row in rows {
        table.row(vec![
            cell(&row.service),
            cell(&row.state),
            format!("{}/{}", row.updated, row.replicas),
            short_id(&row.revision),
            short_id(or_empty(&row.from)),
            cell(&row.order),
            cell(&row.on_failure),
            cell(&row.detail),
        ]);
    }
    table.print("no services; deploy some with: dunlin deploy -f compose.yaml")?;
    for failure in rows.iter().flat_map(|row| &row.failures) {
        let replica = cell(&failure.replica);
        let node = cell(&failure.node);
        let reason = cell(&failure.reason);
        let when = age(failure.at_ms);
        render::print_line(&format!("{replica} failed on {node} {when} ago: {reason}"))?;
    }
    Ok(())
}

fn history(client: &Client, args: &History) -> CommandResult {
    let mut document = fetch(client, ListRollouts, &args.listing)?;
    retain_matching(&mut document, &args.service);
    let names: Vec<String> = read_lenient::<Vec<RolloutRow>>(&document).into_iter().map(|row| row.service).collect();
    match names.as_slice() {
        [] => Err(Failure::usage(format!("there is no service {}", args.service), "dunlin services lists them")),
        [service] => {
            let history = client.get(ListRevisionHistory { service: Some(service.clone()) })?;
            let mut revisions = document[0]["revisions"].take();
            for row in revisions.as_array_mut().into_iter().flatten() {
                let Some(known) = history.iter().find(|known| row["revision"] == known.revision) else { continue };
                row["deployed"] = json!(known.deployed);
                row["changed"] = json!(known.changed);
            }
            show(&revisions, &args.listing, |rows| print_revisions(rows, &history))
        }
        _ => Err(Failure::usage(
            format!("{} is ambiguous: {}", args.service, names.join(" or ")),
            "use one of these names",
        )),
    }
}

/// Keeps the rollouts that match a stack or service name.
fn retain_matching(document: &mut Value, what: &str) {
    retain_rows(document, |row: &RolloutRow| matches(&format!("{}.0", row.service), what));
}

fn print_revisions(revisions: Vec<RevisionRow>, history: &[HistoryRow]) -> Result<(), Failure> {
    let mut table = Table::new(&["REVISION", "STATE", "AGE", "RUNS", "DEPLOYED", "CHANGED"]);
    for row in &revisions {
        let known = history.iter().find(|known| known.revision == row.revision).cloned().unwrap_or_default();
        let deployed = known.deployed.as_ref().map(inspect::describe_deployment).unwrap_or_default();
        let changed = known.changed.join(", ");
        table.row(vec![
            cell(&row.revision),
            cell(if row.state() == Some(RevisionState::InForce) { "current" } else { &row.state }),
            age(known.deployed.as_ref().map_or(row.at_ms, |deployed| deployed.at_ms)),
            runs(row),
            cell(&deployed),
            cell(&changed),
        ]);
    }
    table.print("no revisions")
}

/// Formats a revision's workload, with the start of the digest if its tag was pinned to one.
fn runs(revision: &RevisionRow) -> String {
    let workload = cell(&revision.workload);
    match revision.digest.as_deref().filter(|digest| !workload.ends_with(digest)) {
        Some(digest) => format!("{workload}@{digest:.19}"),
        None => workload,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::args::Listing;
    use crate::command::tests::agent;

    #[test]
    fn wait_continues_through_monitor_period() {
        let dir = std::env::temp_dir().join(format!("dunlin-monitor-{}", std::process::id()));
        let mut polls = 0;
        let _requests = agent(&dir, move |_| {
            polls += 1;
            // The agent restarts.
            if polls == 2 {
                return None;
            }
            // All replicas are ready, until one crashes.
            let state = if polls < 3 { "done" } else { "rolled-back" };
            Some(json!([{"service": "s/web", "state": state, "monitor_ms": 60_000}]).to_string())
        });
        let listing = Listing { json: true, at_least: None };
        let args = RolloutStatus { what: None, wait: true, timeout: 60, listing };
        let code = status(&crate::client::local(&dir), &args).expect("an answer");
        assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::FAILURE));
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn wait_skips_monitor_period_that_ended_long_ago() {
        let dir = std::env::temp_dir().join(format!("dunlin-long-done-{}", std::process::id()));
        let mut polls = 0;
        let _requests = agent(&dir, move |_| {
            polls += 1;
            let state = if polls == 1 { "done" } else { "rolled-back" };
            let row = json!({"service": "s/web", "state": state, "monitor_ms": 60_000, "ready_since_ms": 1});
            Some(json!([row]).to_string())
        });
        let listing = Listing { json: true, at_least: None };
        let args = RolloutStatus { what: None, wait: true, timeout: 60, listing };
        let code = status(&crate::client::local(&dir), &args).expect("an answer");
        assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::SUCCESS));
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn wait_fails_immediately_if_agent_never_answered() {
        let dir = std::env::temp_dir().join(format!("dunlin-unheard-{}", std::process::id()));
        let mut polls = 0;
        let _requests = agent(&dir, move |_| {
            polls += 1;
            (polls > 1).then(|| "[]".to_owned())
        });
        let listing = Listing { json: true, at_least: None };
        let args = RolloutStatus { what: None, wait: true, timeout: 60, listing };
        let failure = status(&crate::client::local(&dir), &args).expect_err("nothing was answered");
        assert_eq!(failure.kind, Kind::Failed);
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn only_final_and_paused_states_end_the_wait() {
        let in_state = |state: &str| RolloutRow { state: state.to_owned(), ..RolloutRow::default() };
        for over in ["done", "failed", "paused", "rolled-back"] {
            assert!(is_over(&in_state(over)), "{over}");
        }
        for going in ["updating", "canary", "rolling-back"] {
            assert!(!is_over(&in_state(going)), "{going}");
        }
    }
}
