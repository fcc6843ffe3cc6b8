//! The rows that the writer has acknowledged. It appends `MOUNT RUN.NUMBER` to a log that no fault affects.

use std::collections::{BTreeMap, BTreeSet};

use crate::verdict::{Check, Finding};

pub(super) type Rows = BTreeSet<String>;

#[derive(Default)]
pub(super) struct Ledger {
    /// How many bytes of the log it has read.
    offset: usize,
    /// The rows that each mount owes.
    rows: BTreeMap<String, Rows>,
    first_rows: BTreeMap<String, String>,
    /// The starts of the writer, in the order of their first rows.
    runs: Vec<String>,
}

impl Ledger {
    /// Reads the new lines of the log. Reports each run that has written after the first row of a later one.
    pub(super) fn read(&mut self, log: &str) -> BTreeSet<Finding> {
        let end = log.rfind('\n').map_or(0, |last| last + 1);
        let mut findings = BTreeSet::new();
        for line in log[self.offset..end].lines() {
            let (mount, row) = line.split_once(' ').expect("a mount and a row");
            let (run, _) = row.split_once('.').expect("a run and a number");
            self.rows.entry(mount.to_owned()).or_default().insert(row.to_owned());
            self.first_rows.entry(mount.to_owned()).or_insert_with(|| row.to_owned());

            match self.runs.iter().position(|known| known == run).map(|index| self.runs.get(index + 1)) {
                None => self.runs.push(run.to_owned()),
                Some(None) => {}
                Some(Some(later)) => {
                    findings.insert(Check::OneWriter.fail(format!("run {run} has written after run {later}")));
                }
            }
        }
        self.offset = end;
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

    #[test]
    fn run_that_writes_after_its_successor_is_a_second_writer() {
        let mut ledger = Ledger::default();
        assert_eq!(ledger.read("db a.1\ndb a.2\ndb b.1\ndb a").len(), 0);
        assert_eq!(ledger.read("db a.1\ndb a.2\ndb b.1\ndb a.3\n").len(), 1);
    }

    #[test]
    fn row_is_missing_until_it_is_found_in_a_point_of_its_mount() {
        let mut ledger = Ledger::default();
        ledger.read("db a.1\ndb a.2\nfiles a.2\n");
        ledger.release("files", &parse_rows("a.2"));
        assert_eq!(ledger.list_missing("db", "a.1\na.20\n"), parse_rows("a.2"));

        ledger.release("db", &parse_rows("a.2"));
        assert_eq!(ledger.list_missing("db", "a.1\n"), Rows::new());
    }
}
