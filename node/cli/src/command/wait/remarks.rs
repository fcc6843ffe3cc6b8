//! What a wait says about the starts of containers: their pulls, failed first starts, and the checks of their images.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use dunlin_api::{AllocationRow, FirstStartFailureRow, ListAllocations};
use dunlin_core::text::RESTART_SHOWN;
use dunlin_gossip::time::Wall;

use crate::client::Client;
use crate::command::last_lines;
use crate::render::table::cell;

/// The time between two lines about one pull, on a terminal and in a log.
const TERMINAL_INTERVAL: Duration = Duration::from_secs(2);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The most pulls that are shown at a time.
const MAX_PULLS: usize = 10;

/// Describes the pull of each host.
pub(crate) fn describe_pulls(rows: &[AllocationRow]) -> Vec<String> {
    // The replicas of a service on one host share their pull, and report it at different times.
    let pulls = rows.iter().filter_map(|row| Some(((&row.node, &row.service), &row.pull.as_ref()?.text)));
    let pulls: BTreeMap<_, _> = pulls.collect();
    let texts: BTreeSet<String> = pulls.iter().map(|((node, _), text)| cell(&format!("{node} {text}"))).collect();
    let more = (texts.len() > MAX_PULLS).then(|| format!("{} more pulls", texts.len() - MAX_PULLS));
    texts.into_iter().take(MAX_PULLS).chain(more).collect()
}

/// Follows the rows of a wait, and prints on standard error.
#[derive(Default)]
pub(super) struct Remarks {
    /// The pulls that were shown last, and when.
    shown: Option<(Vec<String>, Instant)>,
    /// The output of each failed first start, by its allocation and time. Two restarts later, the host has lost it.
    outputs: BTreeMap<(String, u64), Option<String>>,
    rows: Vec<AllocationRow>,
}

impl Remarks {
    /// Takes the current rows, and shows the progress of their pulls now and then.
    pub(super) fn observe(&mut self, client: &Client, rows: &[AllocationRow]) {
        let interval = if std::io::stderr().is_terminal() { TERMINAL_INTERVAL } else { LOG_INTERVAL };
        let pulls = describe_pulls(rows);
        if !pulls.is_empty() && self.shown.as_ref().is_none_or(|(old, at)| *old != pulls && at.elapsed() >= interval) {
            let is_new = |pull: &&String| self.shown.as_ref().is_none_or(|(old, _)| !old.contains(pull));
            pulls.iter().filter(is_new).for_each(|pull| eprintln!("{pull}"));
            self.shown = Some((pulls, Instant::now()));
        }

        for (row, failure) in list_failed_first_starts(rows) {
            let read = || last_lines::read_run(client, &failure.allocation, &row.replica, failure.at_ms);
            self.outputs.entry((failure.allocation.clone(), failure.at_ms)).or_insert_with(read);
        }
        self.rows = rows.to_vec();
    }

    /// Prints what the last rows show beyond the result of the wait. With `keeps_data`, it advises no deletion.
    pub(super) fn print_conclusions(&self, keeps_data: bool) {
        for (row, failure) in list_failed_first_starts(&self.rows) {
            let replica = &row.replica;
            if let Some(Some(output)) = self.outputs.get(&(failure.allocation.clone(), failure.at_ms)) {
                eprintln!("output of the first start of {replica}:{output}");
            }
            eprintln!("warning: the first start of {replica} did not finish: {}", cell(&failure.detail));
            eprintln!("warning: its data may be half made, and a database does not complete that at a later start");
            if !keeps_data {
                let stack = replica.split_once('/').map_or("", |(stack, _)| stack);
                eprintln!("  to begin again: `dunlin rm {stack} --volumes`, which deletes ALL volumes of the stack,");
                eprintln!("  then empty the service's mounted folders, and deploy");
            }
        }

        let mut services = BTreeSet::new();
        for row in &self.rows {
            let replica = &row.replica;
            let remark = match &row.image_check {
                Some(check) if check.healthy == Some(false) => {
                    format!("warning: {replica}: {}", cell(&row.detail))
                }
                _ if row.first_start => {
                    format!("note: {replica} is still in its first start; a stop may harm its data")
                }
                Some(check) if check.healthy.is_none() => {
                    format!("note: {replica} has not passed its image's health check yet")
                }
                Some(_) | None => continue,
            };
            if services.insert(&row.service) {
                eprintln!("{remark}");
            }
        }
    }
}

/// Warns before services are stopped or removed whose first start has not finished. The cluster forgets such a start
/// with its container, so no later deploy can say it. `name` is a stack or a service that includes them all.
pub(crate) fn warn_of_unfinished_first_starts(client: &Client, name: &str, is_affected: impl Fn(&str) -> bool) {
    // An agent that does not answer fails the stop itself, with the better message.
    let mut rows = client.get(ListAllocations::matching([name])).unwrap_or_default();
    rows.retain(|row| is_affected(&row.service));
    let failed = list_failed_first_starts(&rows).into_iter().map(|(row, _)| row);
    for row in rows.iter().filter(|row| row.first_start).chain(failed) {
        eprintln!("warning: {} has not finished its first start, so its data may be half made", row.replica);
    }
}

/// The first recent failure of each service.
fn list_failed_first_starts(rows: &[AllocationRow]) -> Vec<(&AllocationRow, &FirstStartFailureRow)> {
    let now = Wall(crate::render::now_ms());
    let mut services = BTreeSet::new();
    // Between two runs of a crash loop, the last failure is that of a start which found its data still empty.
    let is_repeated = |row: &AllocationRow, failure: &FirstStartFailureRow| {
        let is_last = row.last_exit.as_ref().is_some_and(|exit| exit.at_ms == failure.at_ms);
        is_last && row.restarts > 1 && row.is_starting()
    };
    let failed = rows.iter().filter_map(|row| Some((row, row.first_start_failure.as_ref()?)));
    let recent = failed.filter(|(row, it)| now < Wall(it.at_ms).plus(RESTART_SHOWN) && !is_repeated(row, it));
    recent.filter(|(row, _)| services.insert(&row.service)).collect()
}
