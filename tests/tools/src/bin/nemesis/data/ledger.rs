//! The rows that the writer has acknowledged to its clients, and the check that it has never done so on two hosts.

use std::collections::{BTreeMap, BTreeSet};

use crate::verdict::{Check, Finding};

pub(super) type Rows = BTreeSet<String>;

/// An entry of the log in which all clients record the writer's replies.
pub(super) struct Reply {
    /// The length of the log when the request was sent. A reply can be late, so its own place proves no order.
    pub(super) sent_at: usize,
    /// True if the client runs on the writer's host.
    pub(super) is_local: bool,
    /// The start of the writer that has replied.
    pub(super) run: String,
    pub(super) row: String,
    /// The mounts that have the row on their disk.
    pub(super) mounts: Vec<String>,
}

/// A start of the writer. Its times are places in the log.
struct Run {
    first_reply_at: usize,
    /// The first other run that has served a request from after this run's first reply, and the time of that reply.
    successor: Option<(String, usize)>,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// How many replies of the log it has read.
    offset: usize,
    /// The rows that each mount owes.
    rows: BTreeMap<String, Rows>,
    first_rows: BTreeMap<String, String>,
    runs: BTreeMap<String, Run>,
}

impl Ledger {
    /// Reads the new replies of the log. Reports each run that has served a request from after its successor's reply.
    pub(super) fn read(&mut self, log: &[Reply]) -> BTreeSet<Finding> {
        let mut findings = BTreeSet::new();
        for (now, reply) in log.iter().enumerate().skip(self.offset) {
            for mount in &reply.mounts {
                self.rows.entry(mount.clone()).or_default().insert(reply.row.clone());
                self.first_rows.entry(mount.clone()).or_insert_with(|| reply.row.clone());
            }

            for (name, run) in &mut self.runs {
                if *name != reply.run && run.first_reply_at < reply.sent_at {
                    run.successor.get_or_insert_with(|| (reply.run.clone(), now));
                }
            }
            let run = self.runs.entry(reply.run.clone()).or_insert(Run { first_reply_at: now, successor: None });
            if let Some((successor, replied_at)) = &run.successor
                && *replied_at < reply.sent_at
            {
                let client = if reply.is_local { "its own host" } else { "the laptop" };
                let text = format!("run {} has acknowledged a row to {client} after run {successor}", reply.run);
                findings.insert(Check::OneWriter.fail(text));
            }
        }
        self.offset = log.len();
        findings
    }

    /// The acknowledged rows of a mount that a file lacks.
    pub(super) fn list_missing(&self, mount: &str, file: &str) -> Rows {
        self.rows.get(mount).map(|rows| rows - &parse_rows(file)).unwrap_or_default()
    }

    /// True if a mount's file lacks even its first row. No takeover or restore goes back that far.
    pub(super) fn has_started_afresh(&self, mount: &str, file: &str) -> bool {
        self.first_rows.get(mount).is_some_and(|row| !parse_rows(file).contains(row))
    }

    /// Stops asking for rows that the operator has got back from a point.
    pub(super) fn release(&mut self, mount: &str, found: &Rows) {
        if let Some(rows) = self.rows.get_mut(mount) {
            rows.retain(|row| !found.contains(row));
        }
    }
}

pub(super) fn parse_rows(file: &str) -> Rows {
    // A power cut can leave zeros in place of a row that was not synced.
    file.split(['\n', '\0']).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(sent_at: usize, row: &str, mounts: &[&str]) -> Reply {
        let mounts = mounts.iter().map(ToString::to_string).collect();
        Reply { sent_at, is_local: true, run: row[..1].to_owned(), row: row.to_owned(), mounts }
    }

    #[test]
    fn run_that_serves_a_request_from_after_the_reply_of_its_successor_is_a_second_writer() {
        let log = [reply(0, "a.1", &["db"]), reply(1, "b.2", &["db"]), reply(2, "a.3", &["db"])];
        let mut ledger = Ledger::default();
        assert_eq!(ledger.read(&log[..2]).len(), 0);
        assert_eq!(ledger.read(&log).len(), 1);
    }

    #[test]
    fn late_reply_to_an_earlier_request_is_no_second_writer() {
        let log = [(0, "a.1"), (1, "b.3"), (1, "a.2"), (3, "b.4")].map(|(sent_at, row)| reply(sent_at, row, &["db"]));
        assert_eq!(Ledger::default().read(&log).len(), 0);
    }

    #[test]
    fn row_is_missing_until_it_is_found_in_a_point_of_its_mount() {
        let mut ledger = Ledger::default();
        ledger.read(&[reply(0, "a.1", &["db"]), reply(1, "a.2", &["db", "files"])]);
        ledger.release("files", &parse_rows("a.2"));
        assert_eq!(ledger.list_missing("db", "a.1\na.20\n"), parse_rows("a.2"));

        ledger.release("db", &parse_rows("a.2"));
        assert_eq!(ledger.list_missing("db", "a.1\n"), Rows::new());
    }
}
