//! `dunlin rollout` and `dunlin rollback`: how far a service is on the way to its revision, and what people say about it.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use dunlin_agent::api::types::{RolloutBody, RolloutWord, WrittenBody};
use serde_json::Value;

use super::listing::{after, fetch, matches, show};
use super::output::patiently;
use super::{Done, write};
use crate::args::{Durability, History, Rollback, Rollout, RolloutStatus};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render::table::{Table, cell, short_id};
use crate::render::{self, age};
use crate::rows::{self, FromJson as _, RevisionRow, RolloutRow};

/// Pause between two looks while waiting.
const LOOK: Duration = Duration::from_millis(200);
/// By how much the clocks of two nodes may differ, in milliseconds.
const CLOCKS_MS: u64 = 300_000;

pub(super) fn run(client: &Client, args: &Rollout) -> Done {
    let (args, word, done) = match args {
        Rollout::Status(args) => return status(client, args),
        Rollout::History(args) => return history(client, args),
        Rollout::Pause(args) => (args, RolloutWord::Pause, "paused"),
        Rollout::Resume(args) => (args, RolloutWord::Resume, "goes on"),
        Rollout::Promote(args) => (args, RolloutWord::Promote, "canaries promoted"),
    };
    say(client, &args.service, word, done, &args.durability, args.json)
}

pub(super) fn rollback(client: &Client, args: &Rollback) -> Done {
    let word = RolloutWord::Undo { to: args.to.clone() };
    say(client, &args.service, word, "goes back", &args.durability, args.json)
}

fn say(client: &Client, service: &str, order: RolloutWord, done: &str, durability: &Durability, json: bool) -> Done {
    let body = RolloutBody {
        service: service.to_owned(),
        order,
        ack: write::ack(durability)?,
        timeout_ms: write::timeout_ms(durability),
    };
    let written: WrittenBody = client.post("rollouts", &body, write::timeout(durability))?;
    let code = write::report(&written, &format!("{service}: {done}"), json)?;
    if !json {
        eprintln!("watch it with: dunlin rollout status {service}");
    }
    Ok(code)
}

fn status(client: &Client, args: &RolloutStatus) -> Done {
    let until = Instant::now() + Duration::from_secs(args.timeout.into());
    let (mut shown, mut over_at, mut has_answered) = (String::new(), None, false);
    let (value, rows) = loop {
        let value = meant(client, args, has_answered)?;
        let rows = Vec::<RolloutRow>::from_json(&value);
        has_answered = true;
        let (is_over, monitor) = (rows.iter().all(|row| is_over(&row.state)), monitor(&rows));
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
        // How long failures count is known before, and comes on top.
        if over_at.is_none() && Instant::now() >= until {
            let remedy = "dunlin rollout status says what holds it up; wait longer with --timeout";
            return Err(Failure::new(Kind::TimedOut, format!("not done after {} s: {shown}", args.timeout), remedy));
        }
        std::thread::sleep(LOOK);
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

/// The rollouts that are meant. An agent that has answered before is waited for: it may be started anew.
fn meant(client: &Client, args: &RolloutStatus, has_answered: bool) -> Result<Value, Failure> {
    let mut value: Value = if has_answered {
        patiently(client, &after("rollouts", args.listing.at_least))?
    } else {
        fetch(client, "rollouts", &args.listing)?
    };
    if let Some(what) = &args.what {
        retain_matching(&mut value, what);
        if value.as_array().is_some_and(Vec::is_empty) {
            return Err(Failure::usage(format!("there is no service or stack {what}"), "dunlin services lists them"));
        }
    }
    Ok(value)
}

/// True if nothing more happens of itself.
fn is_over(state: &str) -> bool {
    matches!(state, "done" | "failed" | "paused" | "rolled-back")
}

/// For how long what is done can still fail. Older agents do not say so, or not since when it has been ready.
fn monitor(rows: &[RolloutRow]) -> Duration {
    let can_fail = |row: &&RolloutRow| {
        let since = row.ready_since_ms.unwrap_or(u64::MAX);
        let passes = since.saturating_add(row.monitor_ms).saturating_add(CLOCKS_MS);
        row.state == "done" && passes > render::now_ms()
    };
    Duration::from_millis(rows.iter().filter(can_fail).map(|row| row.monitor_ms).max().unwrap_or(0))
}

/// True if it is over, and did not lead to what was asked for.
pub(super) fn has_failed(row: &RolloutRow) -> bool {
    matches!(row.state.as_str(), "failed" | "rolled-back")
}

/// How far it is.
pub(super) fn line(row: &RolloutRow) -> String {
    format!("{} {} {}/{}", row.service, row.state, row.updated, row.replicas)
}

fn print(rows: &[RolloutRow]) -> Result<(), Failure> {
    let head = ["SERVICE", "STATE", "UPDATED", "REVISION", "FROM", "ORDER", "ON FAILURE", "DETAIL"];
    let mut table = Table::new(&head).spare(&["REVISION", "FROM", "ORDER", "ON FAILURE"]);
    for row in rows {
        table.row(vec![
            cell(&row.service),
            cell(&row.state),
            format!("{}/{}", row.updated, row.replicas),
            short_id(&row.revision),
            short_id(&row.from),
            cell(&row.order),
            cell(&row.on_failure),
            cell(&row.detail),
        ]);
    }
    table.print("no services; deploy some with: dunlin deploy -f compose.yaml")?;
    for failure in rows.iter().flat_map(|row| &row.failures) {
        let (replica, node) = (cell(&failure.replica), cell(&failure.node));
        let (reason, when) = (cell(&failure.reason), age(failure.at_ms));
        render::print_line(&format!("{replica} failed on {node} {when} ago: {reason}"))?;
    }
    Ok(())
}

fn history(client: &Client, args: &History) -> Done {
    let mut document = fetch(client, "rollouts", &args.listing)?;
    retain_matching(&mut document, &args.service);
    let names: Vec<String> = Vec::<RolloutRow>::from_json(&document).into_iter().map(|row| row.service).collect();
    match names.len() {
        0 => Err(Failure::usage(format!("there is no service {}", args.service), "dunlin services lists them")),
        1 => show(&document[0]["revisions"], &args.listing, print_revisions),
        _ => Err(Failure::usage(format!("{} could be {}", args.service, names.join(" or ")), "write one of these")),
    }
}

/// Keeps the rollouts of the services that a stack's or a service's name means.
fn retain_matching(document: &mut Value, what: &str) {
    rows::retain(document, |row: &RolloutRow| matches(&format!("{}.0", row.service), what));
}

fn print_revisions(revisions: Vec<RevisionRow>) -> Result<(), Failure> {
    let mut table = Table::new(&["REVISION", "STATE", "AGE", "RUNS"]);
    for row in &revisions {
        table.row(vec![cell(&row.revision), cell(&row.state), age(row.at_ms), runs(row)]);
    }
    table.print("no revisions")
}

/// What a revision runs, with the first digits of the digest where a tag was pinned to one.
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
    fn what_is_done_is_waited_for_until_no_failure_counts_any_more() {
        let dir = std::env::temp_dir().join(format!("dunlin-monitor-{}", std::process::id()));
        let mut looks = 0;
        let _asked = agent(&dir, move |_| {
            looks += 1;
            // The agent is started anew meanwhile.
            if looks == 2 {
                return None;
            }
            // All replicas are ready, until one crashes.
            let state = if looks < 3 { "done" } else { "rolled-back" };
            Some(json!([{"service": "s/web", "state": state, "monitor_ms": 60_000}]).to_string())
        });
        let listing = Listing { json: true, at_least: None };
        let args = RolloutStatus { what: None, wait: true, timeout: 60, listing };
        let code = status(&Client::new(&dir), &args).expect("an answer");
        assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::FAILURE));
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn what_was_done_long_ago_is_not_waited_for() {
        let dir = std::env::temp_dir().join(format!("dunlin-long-done-{}", std::process::id()));
        let mut looks = 0;
        let _asked = agent(&dir, move |_| {
            looks += 1;
            let state = if looks == 1 { "done" } else { "rolled-back" };
            let row = json!({"service": "s/web", "state": state, "monitor_ms": 60_000, "ready_since_ms": 1});
            Some(json!([row]).to_string())
        });
        let listing = Listing { json: true, at_least: None };
        let args = RolloutStatus { what: None, wait: true, timeout: 60, listing };
        let code = status(&Client::new(&dir), &args).expect("an answer");
        assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::SUCCESS));
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn an_agent_that_has_never_answered_is_not_waited_for() {
        let dir = std::env::temp_dir().join(format!("dunlin-unheard-{}", std::process::id()));
        let mut looks = 0;
        let _asked = agent(&dir, move |_| {
            looks += 1;
            (looks > 1).then(|| "[]".to_owned())
        });
        let listing = Listing { json: true, at_least: None };
        let args = RolloutStatus { what: None, wait: true, timeout: 60, listing };
        let failure = status(&Client::new(&dir), &args).expect_err("nothing was answered");
        assert_eq!(failure.kind, Kind::Failed);
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn a_wait_ends_where_nothing_more_happens() {
        for over in ["done", "failed", "paused", "rolled-back"] {
            assert!(is_over(over), "{over}");
        }
        for going in ["updating", "canary", "rolling-back"] {
            assert!(!is_over(going), "{going}");
        }
    }
}
