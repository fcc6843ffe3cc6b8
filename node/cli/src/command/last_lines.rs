//! Shows the last output of replicas that failed, below `ps`, `explain`, `rollout status` and a failed `--wait`.
//!
//! The lines go to standard error and are best effort: they never fail a command, and delay it by [`TIMEOUT`] at most.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use dunlin_api::log_frames::{FrameDecoder, FrameKind};
use dunlin_api::{
    AllocationRow, FailureRow, ListAllocations, ListPastAllocations, ListRollouts, PastAllocationRow, ReadLogs,
    ReadTimedLogs, RolloutRow,
};
use dunlin_core::query::RolloutState;
use dunlin_gossip::model::Phase;

use super::logs::note;
use crate::client::Client;

/// The number of lines shown per replica.
const LINES: usize = 5;
/// The number of lines shown of one run. A database writes some more while it shuts down after its error.
const RUN_LINES: usize = 20;
/// The number of last lines of all runs among which that run is looked for.
const SEARCHED_LINES: u64 = 500;
/// The maximum number of services shown, with one replica each.
const SERVICES: usize = 3;
/// The maximum number of characters shown per line.
const WIDTH: usize = 200;
/// The maximum number of bytes read per replica.
const MAX_BYTES: u64 = 64 * 1024;
/// The total time to wait for the output, since a node or its engine may hang.
const TIMEOUT: Duration = Duration::from_secs(2);

/// An allocation whose output is shown.
struct Source {
    id: String,
    replica: String,
    node: String,
}

impl Source {
    fn from_current(row: &AllocationRow) -> Self {
        Self { id: row.id.clone(), replica: row.replica.clone(), node: row.node.clone() }
    }

    fn from_past(row: &PastAllocationRow) -> Self {
        Self { id: row.id.clone(), replica: row.replica.clone(), node: row.node.clone() }
    }
}

/// Shows the failing ones among these rows of `ps`.
pub(super) fn show_allocations(client: &Client, mut rows: Vec<AllocationRow>) {
    rows.retain(|row| is_failing(row) || row.is_waiting());
    if !rows.is_empty() {
        show(client, move |client| find_failed(client, &rows));
    }
}

/// Shows a replica if it is failing.
pub(super) fn show_replica(client: &Client, replica: String) {
    show(client, move |client| {
        let mut rows = fetch_current(client, [&replica]);
        rows.retain(|row| row.replica == replica);
        find_failed(client, &rows)
    });
}

/// Shows the replicas that failed these rollouts, or hold them up.
pub(super) fn show_rollouts(client: &Client, mut rollouts: Vec<RolloutRow>) {
    rollouts.retain(|row| row.state() != Some(RolloutState::Done) || !row.failures.is_empty());
    if rollouts.is_empty() {
        return;
    }
    show(client, move |client| {
        let mut current = fetch_current(client, rollouts.iter().map(|rollout| &rollout.service));
        current.retain(|row| rollouts.iter().any(|rollout| rollout.service == row.service));
        let mut sources = find_rollout_failures(client, &rollouts, &current);
        sources.extend(current.iter().filter(|row| is_failing(row)).map(Source::from_current));
        sources
    });
}

/// Shows the replicas of these services that have failed or restarted, also if they are ready at this moment.
pub(super) fn show_services(client: &Client, services: BTreeSet<String>) {
    show(client, move |client| {
        let mut rollouts = client.get(ListRollouts).unwrap_or_default();
        rollouts.retain(|row| services.contains(&row.service));
        let mut current = fetch_current(client, &services);
        current.retain(|row| services.contains(&row.service));
        let mut sources = find_rollout_failures(client, &rollouts, &current);
        sources.extend(find_failed(client, &current));
        sources.extend(current.iter().filter(|row| row.restarts > 0).map(Source::from_current));
        sources
    });
}

/// The allocations that these rollouts have counted as failures.
fn find_rollout_failures(client: &Client, rollouts: &[RolloutRow], current: &[AllocationRow]) -> Vec<Source> {
    let past = fetch_past(client);
    let find = |failure: &FailureRow| {
        let wanted = (&failure.replica, &failure.revision, &failure.node);
        let running = current.iter().find(|row| (&row.replica, &row.revision, &row.node) == wanted);
        let ended = past.iter().find(|row| (&row.replica, &row.revision, &row.node) == wanted);
        running.map(Source::from_current).or_else(|| ended.map(Source::from_past))
    };
    rollouts.iter().flat_map(|rollout| &rollout.failures).filter_map(find).collect()
}

fn fetch_current<'a>(client: &Client, names: impl IntoIterator<Item = &'a String>) -> Vec<AllocationRow> {
    client.get(ListAllocations::matching(names)).unwrap_or_default()
}

fn fetch_past(client: &Client) -> Vec<PastAllocationRow> {
    client.get(ListPastAllocations).unwrap_or_default()
}

fn is_failing(row: &AllocationRow) -> bool {
    match row.phase() {
        Some(Phase::Failed | Phase::Unhealthy) => true,
        Some(Phase::Pending | Phase::Starting | Phase::Running) => !row.ready && row.restarts > 0,
        _ => false,
    }
}

/// The failing rows, and for a waiting replica the allocation that its node gave up after crashes.
fn find_failed(client: &Client, rows: &[AllocationRow]) -> Vec<Source> {
    let past = if rows.iter().any(AllocationRow::is_waiting) { fetch_past(client) } else { Vec::new() };
    let failed = |row: &AllocationRow| {
        if !row.is_waiting() {
            return is_failing(row).then(|| Source::from_current(row));
        }
        let last = past.iter().find(|old| old.replica == row.replica && old.revision == row.revision)?;
        (last.restarts > 0).then(|| Source::from_past(last))
    };
    rows.iter().filter_map(failed).collect()
}

/// Prints the last lines of the allocations that `find` returns. The requests run on a detached thread.
fn show(client: &Client, find: impl FnOnce(&Client) -> Vec<Source> + Send + 'static) {
    let client = client.clone();
    let (to, excerpts) = mpsc::channel();
    std::thread::spawn(move || {
        let mut services = BTreeSet::new();
        let is_first = |row: &Source| services.insert(row.replica.rsplit_once('.').map(|(it, _)| it.to_owned()));
        let rows = find(&client).into_iter().filter(is_first).take(SERVICES);
        rows.filter_map(|row| read_excerpt(&client, &row)).try_for_each(|excerpt| to.send(excerpt))
    });
    let until = Instant::now() + TIMEOUT;
    while let Ok(excerpt) = excerpts.recv_timeout(until.saturating_duration_since(Instant::now())) {
        note(&excerpt);
    }
}

fn read_excerpt(client: &Client, Source { id, replica, node }: &Source) -> Option<String> {
    let logs = ReadLogs { allocation: Some(id.clone()), ..super::output::logs_of(replica, false, Some(LINES)) };
    let stream = client.stream(logs).ok()?;
    let mut output = Vec::new();
    stream.take(MAX_BYTES).read_to_end(&mut output).ok()?;
    (!output.is_empty()).then(|| format!("last output of {replica} on {node}:{}", indent(&output)))
}

/// The last lines that an allocation wrote until a time, indented. None if there are none, or they take too long.
pub(super) fn read_run(client: &Client, allocation: &str, replica: &str, until_ms: u64) -> Option<String> {
    let request = ReadTimedLogs {
        replica: Some(replica.to_owned()),
        allocation: Some(allocation.to_owned()),
        tail: Some(SEARCHED_LINES),
        until_ns: Some(until_ms.saturating_add(1).saturating_mul(1_000_000)),
        ..ReadTimedLogs::default()
    };
    let client = client.clone();
    let (to, frames) = mpsc::channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        client.stream(request).ok()?.take(MAX_BYTES * 16).read_to_end(&mut bytes).ok()?;
        to.send(bytes).ok()
    });

    let mut decoder = FrameDecoder::default();
    decoder.push(&frames.recv_timeout(TIMEOUT).ok()?);
    let mut output = Vec::new();
    while let Ok(Some(frame)) = decoder.next_frame() {
        if frame.kind == FrameKind::Output {
            output.extend_from_slice(frame.payload);
        }
    }
    let lines: Vec<&[u8]> = output.split_inclusive(|byte| *byte == b'\n').collect();
    let last = lines.get(lines.len().saturating_sub(RUN_LINES)..)?;
    (!last.is_empty()).then(|| indent(&last.concat()))
}

/// Formats output as indented lines of limited width, without control characters.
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
