//! Shows the last output of replicas that failed, below the tables of `ps`, `explain` and `rollout status`.
//!
//! The lines go to standard error and are best effort: they never fail a command, and delay it by [`PATIENCE`] at most.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::listing::{list, number, text};
use super::logs::note;
use crate::client::{Client, percent};

/// Lines that are shown of a replica.
const LINES: usize = 5;
/// Services of which one replica each is shown.
const SERVICES: usize = 3;
/// Characters that are shown of a line.
const WIDTH: usize = 200;
/// Bytes that are read of a replica.
const MAX_BYTES: u64 = 64 * 1024;
/// How long a command waits for all of them: the node or its engine may hang.
const PATIENCE: Duration = Duration::from_secs(2);

/// Shows the failing ones among these rows of `ps`.
pub(super) fn show_allocations(client: &Client, rows: &[Value]) {
    let rows: Vec<Value> = rows.iter().filter(|row| is_failing(row) || is_waiting(row)).cloned().collect();
    if !rows.is_empty() {
        show(client, move |client| find_failed(client, rows));
    }
}

/// Shows a replica if it is failing.
pub(super) fn show_replica(client: &Client, replica: String) {
    show(client, move |client| {
        find_failed(client, get(client, "allocations").into_iter().filter(|row| row["replica"] == replica).collect())
    });
}

/// Shows the replicas that failed these rollouts, or hold them up.
pub(super) fn show_rollouts(client: &Client, rollouts: &[Value]) {
    let is_open = |row: &&Value| row["state"] != "done" || !list(&row["failures"]).is_empty();
    let rollouts: Vec<Value> = rollouts.iter().filter(is_open).cloned().collect();
    if rollouts.is_empty() {
        return;
    }
    show(client, move |client| {
        let (mut current, past) = (get(client, "allocations"), get(client, "allocations/past"));
        current.retain(|row| rollouts.iter().any(|rollout| rollout["service"] == row["service"]));
        let failures = rollouts.iter().flat_map(|rollout| list(&rollout["failures"]));
        let ran = |failure: &Value| {
            let mut all = current.iter().chain(&past);
            all.find(|row| is_same_version(row, failure) && row["node"] == failure["node"]).cloned()
        };
        failures.filter_map(ran).chain(current.iter().filter(|row| is_failing(row)).cloned()).collect()
    });
}

fn get(client: &Client, path: &str) -> Vec<Value> {
    client.get(path).unwrap_or_default()
}

fn is_failing(row: &Value) -> bool {
    match text(row, "phase").as_str() {
        "failed" | "unhealthy" => true,
        "pending" | "starting" | "running" => row["ready"] == false && number(row, "restarts") > 0,
        _ => false,
    }
}

fn is_waiting(row: &Value) -> bool {
    row["phase"] == "waiting"
}

fn is_same_version(a: &Value, b: &Value) -> bool {
    a["replica"] == b["replica"] && a["revision"] == b["revision"]
}

/// The failing rows, and for a waiting replica the allocation that its node gave up after crashes.
fn find_failed(client: &Client, rows: Vec<Value>) -> Vec<Value> {
    let past = if rows.iter().any(is_waiting) { get(client, "allocations/past") } else { Vec::new() };
    let failed = |row: Value| match is_waiting(&row) {
        true => past.iter().find(|old| is_same_version(old, &row)).filter(|old| number(old, "restarts") > 0).cloned(),
        false => is_failing(&row).then_some(row),
    };
    rows.into_iter().filter_map(failed).collect()
}

/// Prints the last lines of the allocations that `find` returns. A thread does the asking, and ends with the process.
fn show(client: &Client, find: impl FnOnce(&Client) -> Vec<Value> + Send + 'static) {
    let (client, (to, excerpts)) = (client.clone(), mpsc::channel());
    std::thread::spawn(move || {
        let mut services = BTreeSet::new();
        let is_first =
            |row: &Value| services.insert(text(row, "replica").rsplit_once('.').map(|(it, _)| it.to_owned()));
        let rows = find(&client).into_iter().filter(is_first).take(SERVICES);
        rows.filter_map(|row| read_excerpt(&client, &row)).try_for_each(|excerpt| to.send(excerpt))
    });
    let until = Instant::now() + PATIENCE;
    while let Ok(excerpt) = excerpts.recv_timeout(until.saturating_duration_since(Instant::now())) {
        note(&excerpt);
    }
}

fn read_excerpt(client: &Client, row: &Value) -> Option<String> {
    let (replica, node, id) = (text(row, "replica"), text(row, "node"), text(row, "id"));
    let stream = client.stream(&format!("logs?replica={}&allocation={id}&tail={LINES}", percent(&replica))).ok()?;
    let mut output = Vec::new();
    stream.take(MAX_BYTES).read_to_end(&mut output).ok()?;
    (!output.is_empty()).then(|| format!("last output of {replica} on {node}:{}", indent(&output)))
}

/// Output as indented lines of bounded width, without the control characters that would steer a terminal.
fn indent(output: &[u8]) -> String {
    let line = |line: &str| {
        let shown = line.chars().map(|c| if c.is_control() { ' ' } else { c }).take(WIDTH);
        "\n  ".chars().chain(shown).collect::<String>()
    };
    String::from_utf8_lossy(output).lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excerpt_has_no_control_characters_and_no_overlong_lines() {
        assert_eq!(indent(b"one\r\n\x1b[2Jtwo"), "\n  one\n   [2Jtwo");
        assert_eq!(indent(&[b'x'; 1_000]).trim().len(), WIDTH);
    }
}
