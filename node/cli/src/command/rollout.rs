//! `dunlin rollout` and `dunlin rollback`: how far a service is on the way to its revision, and what people say about it.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use dunlin_agent::api::types::{RolloutBody, RolloutWord, WrittenBody};
use serde_json::Value;

use super::listing::{after, list, matches, number, rows, text};
use super::output::patiently;
use super::{Done, write};
use crate::args::{Durability, History, Rollback, Rollout, RolloutStatus};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render::table::Table;
use crate::render::{self, age};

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
    let value = loop {
        let value = meant(client, args, has_answered)?;
        has_answered = true;
        let (is_over, monitor) = (list(&value).iter().all(|row| is_over(&text(row, "state"))), monitor(list(&value)));
        over_at = over_at.filter(|_| is_over).or_else(|| is_over.then(Instant::now));
        if !args.wait || over_at.is_some_and(|at| at.elapsed() >= monitor) {
            break value;
        }
        let now = match over_at {
            Some(_) => format!("{monitor:?} without a failure"),
            None => list(&value).iter().map(line).collect::<Vec<_>>().join("; "),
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
    if args.listing.json {
        render::json(&value)?;
    } else {
        print(&value)?;
        super::last_lines::show_rollouts(client, list(&value));
    }
    let is_bad = args.wait && list(&value).iter().any(has_failed);
    Ok(if is_bad { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// The rollouts that are meant. An agent that has answered before is waited for: it may be started anew.
fn meant(client: &Client, args: &RolloutStatus, has_answered: bool) -> Result<Value, Failure> {
    let mut value: Value = if has_answered {
        patiently(client, &after("rollouts", args.listing.at_least))?
    } else {
        rows(client, "rollouts", &args.listing)?
    };
    if let (Some(what), Value::Array(items)) = (&args.what, &mut value) {
        items.retain(|row| matches(&format!("{}.0", text(row, "service")), what));
        if items.is_empty() {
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
fn monitor(rows: &[Value]) -> Duration {
    let can_fail = |row: &&Value| {
        let since = row["ready_since_ms"].as_u64().unwrap_or(u64::MAX);
        let passes = since.saturating_add(number(row, "monitor_ms")).saturating_add(CLOCKS_MS);
        text(row, "state") == "done" && passes > render::now_ms()
    };
    Duration::from_millis(rows.iter().filter(can_fail).map(|row| number(row, "monitor_ms")).max().unwrap_or(0))
}

/// True if it is over, and did not lead to what was asked for.
pub(super) fn has_failed(row: &Value) -> bool {
    matches!(text(row, "state").as_str(), "failed" | "rolled-back")
}

/// How far it is.
pub(super) fn line(row: &Value) -> String {
    format!("{} {} {}/{}", text(row, "service"), text(row, "state"), number(row, "updated"), number(row, "replicas"))
}

fn short(row: &Value, key: &str) -> String {
    text(row, key).chars().take(8).collect()
}

fn print(value: &Value) -> Result<(), Failure> {
    let head = ["SERVICE", "STATE", "UPDATED", "REVISION", "FROM", "ORDER", "ON FAILURE", "DETAIL"];
    let mut table = Table::new(&head).spare(&["REVISION", "FROM", "ORDER", "ON FAILURE"]);
    for row in list(value) {
        table.row(vec![
            text(row, "service"),
            text(row, "state"),
            format!("{}/{}", number(row, "updated"), number(row, "replicas")),
            short(row, "revision"),
            short(row, "from"),
            text(row, "order"),
            text(row, "on_failure"),
            text(row, "detail"),
        ]);
    }
    table.print("no services; deploy some with: dunlin deploy -f compose.yaml")?;
    for failure in list(value).iter().flat_map(|row| list(&row["failures"])) {
        let (replica, node) = (text(failure, "replica"), text(failure, "node"));
        let (reason, when) = (text(failure, "reason"), age(number(failure, "at_ms")));
        render::print_line(&format!("{replica} failed on {node} {when} ago: {reason}"))?;
    }
    Ok(())
}

fn history(client: &Client, args: &History) -> Done {
    let value = rows(client, "rollouts", &args.listing)?;
    let is_meant = |row: &&Value| matches(&format!("{}.0", text(row, "service")), &args.service);
    let found: Vec<&Value> = list(&value).iter().filter(is_meant).collect();
    let [row] = found.as_slice() else {
        let names: Vec<String> = found.iter().map(|row| text(row, "service")).collect();
        return Err(match names.as_slice() {
            [] => Failure::usage(format!("there is no service {}", args.service), "dunlin services lists them"),
            _ => Failure::usage(format!("{} could be {}", args.service, names.join(" or ")), "write one of these"),
        });
    };
    let revisions = &row["revisions"];
    if args.listing.json {
        render::json(revisions)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut table = Table::new(&["REVISION", "STATE", "AGE", "RUNS"]);
    for revision in list(revisions) {
        let (id, state) = (text(revision, "revision"), text(revision, "state"));
        table.row(vec![id, state, age(number(revision, "at_ms")), runs(revision)]);
    }
    table.print("no revisions")?;
    Ok(ExitCode::SUCCESS)
}

/// What a revision runs, with the first digits of the digest where a tag was pinned to one.
fn runs(revision: &Value) -> String {
    let workload = text(revision, "workload");
    match revision["digest"].as_str().filter(|digest| !workload.ends_with(digest)) {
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
