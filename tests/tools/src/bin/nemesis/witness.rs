//! Checks the promises that hold at every moment, from the events that the containers write to one pipe.
//!
//! The pipe is outside the hosts, so no fault loses an event, and it orders the events of all hosts without a clock.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::sync::Arc;

use nix::sys::stat::Mode;
use parking_lot::Mutex;

use crate::verdict::{Check, Finding};

/// Reads the pipe in a thread of its own.
pub(crate) struct Witness(Arc<Mutex<History>>);

impl Witness {
    /// Creates the pipe.
    pub(crate) fn listen(path: &Path) -> Self {
        nix::unistd::mkfifo(path, Mode::S_IRWXU).expect("a pipe");
        // A reader that may write too sees no end of the file between two writers.
        let pipe = File::options().read(true).write(true).open(path).expect("the pipe");
        let history = Arc::new(Mutex::new(History::default()));
        let witness = Self(Arc::clone(&history));
        std::thread::spawn(move || {
            for line in BufReader::new(pipe).lines() {
                history.lock().record(&line.expect("an event"));
            }
        });
        witness
    }

    /// The rows that each service has acknowledged so far.
    pub(crate) fn acknowledged(&self) -> BTreeMap<String, BTreeSet<String>> {
        self.0.lock().acknowledged.clone()
    }

    pub(crate) fn take_findings(&self) -> Vec<Finding> {
        std::mem::take(&mut self.0.lock().findings)
    }

    /// Says how much the checks had to judge.
    pub(crate) fn summarize(&self) -> String {
        let history = self.0.lock();
        let rows: usize = history.acknowledged.values().map(BTreeSet::len).sum();
        format!("{} answers, {rows} acknowledged rows, {} leaders", history.answers, history.leaders.len())
    }
}

/// One run of the `majority` service.
#[derive(Debug)]
struct Leader {
    run: String,
    node: String,
    epoch: u64,
}

#[derive(Default)]
struct History {
    answers: usize,
    acknowledged: BTreeMap<String, BTreeSet<String>>,
    /// In the order of their first events.
    leaders: Vec<Leader>,
    findings: Vec<Finding>,
}

impl History {
    /// Records a line of `app.sh`.
    fn record(&mut self, line: &str) {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["answer", asked, row, answered, _allocation, ref outcome @ ..] => {
                self.answers += 1;
                if answered != asked {
                    self.findings.push(Check::Isolation.fail(format!("{answered} answered a request for {asked}")));
                } else if outcome == ["stored"] {
                    self.acknowledged.entry(asked.to_owned()).or_default().insert(row.to_owned());
                }
            }
            // The server has ended, or could not store the row.
            ["answer", ..] => {}
            ["open", service, rows] => {
                let rows: usize = rows.parse().expect("a count");
                let acknowledged = self.acknowledged.get(service).map_or(0, BTreeSet::len);
                if rows < acknowledged {
                    self.findings
                        .push(Check::Data.fail(format!("{service} started with {rows} of {acknowledged} rows")));
                }
            }
            ["lead", run, node, epoch] => {
                let epoch = epoch.parse().expect("an epoch");
                self.record_leader(Leader { run: run.to_owned(), node: node.to_owned(), epoch });
            }
            _ => panic!("unknown event: {line}"),
        }
    }

    fn record_leader(&mut self, leader: Leader) {
        if let Some(last) = self.leaders.last() {
            if last.run == leader.run {
                return;
            }
            if self.leaders.iter().any(|earlier| earlier.run == leader.run) {
                self.findings.push(Check::OneLeader.fail(format!("{leader:?} still ran after {last:?} had started")));
                return;
            }
            if leader.epoch < last.epoch || (leader.epoch == last.epoch && leader.node != last.node) {
                self.findings.push(Check::Epoch.fail(format!("{leader:?} followed {last:?}")));
            }
        }
        self.leaders.push(leader);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed_checks(events: &[&str]) -> Vec<Check> {
        let mut history = History::default();
        for event in events {
            history.record(event);
        }
        history.findings.iter().map(|finding| finding.check).collect()
    }

    #[test]
    fn answer_from_another_stack_fails() {
        assert_eq!(failed_checks(&["answer shop/web web.a.1 shop/web 1f"]), []);
        assert_eq!(failed_checks(&["answer shop/web web.a.1 bank/web 1f"]), [Check::Isolation]);
    }

    #[test]
    fn start_without_an_acknowledged_row_fails() {
        let stored = "answer bank/file file.a.1 bank/file 1f stored";
        assert_eq!(failed_checks(&[stored, "open bank/file 1"]), []);
        assert_eq!(failed_checks(&[stored, "open bank/file 0"]), [Check::Data]);
    }

    #[test]
    fn leader_that_outlives_the_start_of_the_next_fails() {
        assert_eq!(failed_checks(&["lead a h1 5", "lead a h1 5", "lead b h2 6"]), []);
        assert_eq!(failed_checks(&["lead a h1 5", "lead b h2 6", "lead a h1 5"]), [Check::OneLeader]);
    }

    #[test]
    fn epoch_that_falls_or_is_shared_by_two_nodes_fails() {
        assert_eq!(failed_checks(&["lead a h1 5", "lead b h1 5"]), []);
        assert_eq!(failed_checks(&["lead a h1 5", "lead b h1 4"]), [Check::Epoch]);
        assert_eq!(failed_checks(&["lead a h1 5", "lead b h2 5"]), [Check::Epoch]);
    }
}
