//! Shows the traffic with a target while a command waits: as one line on a terminal, and else as a line now and then.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, stderr};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use dunlin_api::{BackupTransfer, ListBackupTransfers};
use dunlin_core::text::bytes;
use parking_lot::Mutex;

use crate::client::Client;
use crate::render::progress::with_progress;
use crate::render::table::cell;

pub(super) const POLL: Duration = Duration::from_secs(1);
/// The time between two lines in a log.
const LOG_EVERY: Duration = Duration::from_secs(15);
/// A shorter wait for a target is not worth a word (a guess).
const MIN_STALL_MS: u64 = 20_000;

/// The first and the latest row of each node and target.
#[derive(Default)]
struct Tally(BTreeMap<(String, String), (BackupTransfer, BackupTransfer)>);

impl Tally {
    fn add(&mut self, row: BackupTransfer) {
        let key = (row.node.clone(), row.target.clone());
        let first = self.0.remove(&key).map_or_else(|| row.clone(), |(first, _)| first);
        self.0.insert(key, (first, row));
    }

    fn describe(&self) -> String {
        let mut sent = 0;
        let mut pending = 0;
        let mut received = 0;
        for (first, last) in self.0.values() {
            if last.stalled_ms >= MIN_STALL_MS {
                return format!("{} has waited {} s for the target", last.node, last.stalled_ms / 1_000);
            }
            sent += last.sent_bytes.saturating_sub(first.sent_bytes);
            pending += last.pending_bytes;
            received += last.received_bytes.saturating_sub(first.received_bytes);
        }
        match (sent, pending) {
            (0, 0) => format!("{} read", bytes(received)),
            (_, 0) => format!("{} sent, {} read", bytes(sent), bytes(received)),
            _ => format!("{} of {} sent", bytes(sent), bytes(sent + pending)),
        }
    }

    /// Why a request is being repeated, if that holds a node up.
    fn find_error(&self) -> Option<&String> {
        self.0.values().filter(|(_, last)| last.stalled_ms >= MIN_STALL_MS).find_map(|(_, last)| last.error.as_ref())
    }
}

/// Runs `work`, and shows the traffic with a target meanwhile. A path or URL has many spellings, so it stands for all.
pub(super) fn with_traffic<T>(client: &Client, target: &str, title: &str, work: impl FnOnce() -> T) -> T {
    let line = &Mutex::new(title.to_owned());
    let (at_work, over) = mpsc::channel::<()>();
    let watch = move || {
        let mut tally = Tally::default();
        let mut logged = Instant::now();
        loop {
            // The work reports its own failure, so a missed poll only leaves the line as it is.
            if let Ok(rows) = client.get(ListBackupTransfers) {
                for row in rows.into_iter().filter(|row| row.target == target || target.contains(['/', ':'])) {
                    tally.add(row);
                }
                let text = cell(&format!("{title}: {}", tally.describe()));
                if !stderr().is_terminal() && logged.elapsed() >= LOG_EVERY {
                    logged = Instant::now();
                    eprintln!("{text}");
                    super::remark("  the last attempt: ", tally.find_error());
                }
                *line.lock() = text;
            }
            if over.recv_timeout(POLL) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(watch);
        let _at_work = at_work;
        with_progress(|| line.lock().clone(), work)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_sums_the_nodes_since_the_start_and_names_one_that_waits() {
        let row = |node: &str, sent_bytes, pending_bytes| BackupTransfer {
            node: node.to_owned(),
            sent_bytes,
            pending_bytes,
            ..BackupTransfer::default()
        };
        let mut tally = Tally::default();
        for next in [row("oslo", 500, 0), row("molde", 0, 0), row("oslo", 510, 70), row("molde", 20, 0)] {
            tally.add(next);
        }
        assert_eq!(tally.describe(), format!("{} of {} sent", bytes(30), bytes(100)));
        tally.add(BackupTransfer { stalled_ms: 45_000, ..row("oslo", 510, 70) });
        assert_eq!(tally.describe(), "oslo has waited 45 s for the target");
    }
}
