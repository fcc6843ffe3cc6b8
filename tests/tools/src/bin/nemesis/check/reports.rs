//! Checks that `ps` and the problems tell the truth.

use serde_json::Value;

use super::{Checker, View, field, name_of};
use crate::HOSTS;
use crate::damage::Condition;
use crate::truth::Replica;
use crate::verdict::{Check, Finding};

/// The reasons that report a broken path between two live hosts.
const PATH_REASONS: [&str; 2] = ["hosts-unreachable", "hosts-relayed"];
/// The reasons that outlast their cause: a crash is listed for a day, and a conflict until the next write.
const LASTING_REASONS: [&str; 4] = ["crashed", "crash-loop", "restarted", "conflict"];

fn is_row_of(row: &Value, replica: &Replica) -> bool {
    field(row, "id") == replica.allocation
        && field(row, "node") == name_of(replica.host)
        && field(row, "network_address") == replica.address.to_string()
}

impl Checker<'_> {
    pub(super) fn check_ps(&self, view: &View) -> Vec<Finding> {
        let name = name_of(view.host);
        let mut findings = Vec::new();
        for row in view.ps.iter().filter(|row| row["ready"] == true) {
            if !self.replicas.iter().any(|replica| is_row_of(row, replica)) {
                let text = format!("{name} shows {} ready on {}, where it does not run", row["replica"], row["node"]);
                findings.push(Check::Ps.fail(text));
            }
        }
        for replica in self.replicas.iter().filter(|replica| view.side.contains(&replica.host)) {
            match view.ps.iter().find(|row| is_row_of(row, replica)) {
                None => findings.push(Check::Ps.fail(format!("{name} does not show {replica}"))),
                Some(row) if row["ready"] != true && self.nemesis.damage.is_working(replica.host) => {
                    let text = format!("{name} shows {replica} as {}: {}", row["phase"], row["detail"]);
                    findings.push(Check::Runs.fail(text));
                }
                Some(_) => {}
            }
        }
        findings
    }

    pub(super) fn check_problems(&self, view: &View) -> Vec<Finding> {
        let damage = &self.nemesis.damage;
        let name = name_of(view.host);
        let mut findings = Vec::new();
        let expected: Vec<(&str, String)> =
            (0..HOSTS).filter_map(|n| Some((self.expected_reason(view, n)?, name_of(n)))).collect();
        let is_listed = |reason: &str, subject: &str| {
            view.problems.iter().any(|row| field(row, "reason") == reason && field(row, "subject") == subject)
        };
        for (reason, subject) in expected.iter().filter(|(reason, subject)| !is_listed(reason, subject)) {
            findings.push(Check::Problems.fail(format!("{name} does not list {reason} for {subject}")));
        }
        for a in &view.side {
            for b in view.side.range(a + 1..).filter(|b| !damage.is_linked(*a, **b)) {
                let ends = [name_of(*a), name_of(*b)];
                if !PATH_REASONS.iter().any(|reason| ends.iter().any(|end| is_listed(reason, end))) {
                    findings.push(Check::Problems.fail(format!("{name} does not list the broken path {ends:?}")));
                }
            }
        }
        for row in &view.problems {
            let reason = field(row, "reason");
            let subject = field(row, "subject");
            let is_justified = if field(row, "kind") == "node" {
                expected.contains(&(reason, subject.to_owned()))
                    || (PATH_REASONS.contains(&reason) && damage.is_in_switch())
            } else {
                LASTING_REASONS.contains(&reason) || (reason != "data-set-aside" && !damage.is_none())
            };
            if !is_justified {
                findings.push(Check::FalseAlarm.fail(format!("{name} lists {reason}: {subject} {}", row["text"])));
            }
        }
        findings
    }

    /// The problem that an agent must list for host `n`.
    fn expected_reason(&self, view: &View, n: usize) -> Option<&'static str> {
        match self.nemesis.damage.conditions[n] {
            _ if !view.side.contains(&n) => Some("node-down"),
            Condition::Off | Condition::AgentKilled | Condition::AgentStopped => Some("node-down"),
            Condition::EngineKilled | Condition::EngineStopped => Some("engine-down"),
            Condition::Flushed => Some("engine-rules-missing"),
            Condition::DiskFull => Some("disk-full"),
            Condition::Sound => None,
        }
    }
}
