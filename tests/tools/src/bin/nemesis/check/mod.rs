//! Takes one observation of the cluster, and compares the ground truth with what should run and what the agents say.

mod network;
mod reports;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_tests::site::Machine;
use serde_json::Value;

use crate::damage::Condition;
use crate::truth::{Replica, list_replicas};
use crate::verdict::{Check, Finding};
use crate::workload::LEADER;
use crate::{HOSTS, HostNemesis};

/// What one agent says.
struct View {
    /// The index of its host.
    host: usize,
    /// The hosts whose agents it can reach, according to the faults.
    side: BTreeSet<usize>,
    ps: Vec<Value>,
    problems: Vec<Value>,
    services: Vec<Value>,
    nodes: Vec<Value>,
}

/// A text field of a row, or an empty text.
fn field<'a>(row: &'a Value, name: &str) -> &'a str {
    row[name].as_str().unwrap_or_default()
}

fn name_of(host: usize) -> String {
    format!("h{}", host + 1)
}

fn list_rows(host: &Machine, path: &str) -> Result<Vec<Value>, String> {
    match host.query(path)? {
        Value::Array(rows) => Ok(rows),
        error => Err(error.to_string()),
    }
}

/// One observation. It is not atomic, so only a finding that stays counts, unless no race can explain it.
pub(crate) struct Checker<'a> {
    nemesis: &'a HostNemesis,
    /// The rows that were acknowledged before the replicas were listed.
    acknowledged: BTreeMap<String, BTreeSet<String>>,
    replicas: Vec<Replica>,
}

impl<'a> Checker<'a> {
    pub(crate) fn observe(nemesis: &'a HostNemesis) -> Self {
        let acknowledged = nemesis.witness.acknowledged();
        Self { nemesis, acknowledged, replicas: list_replicas(&nemesis.site) }
    }

    pub(crate) fn check_all(&self) -> Vec<Finding> {
        let mut findings = self.check_data();
        findings.extend(self.check_versions());
        for host in (0..HOSTS).filter(|n| self.nemesis.damage.has_agent(*n)) {
            match self.ask_agent(host) {
                Ok(view) => {
                    findings.extend(self.check_placement(&view));
                    findings.extend(self.check_ps(&view));
                    findings.extend(self.check_problems(&view));
                    findings.extend(self.check_published_ports(&view));
                }
                Err(error) => findings.push(Check::Ps.fail(format!("{} does not answer: {error}", name_of(host)))),
            }
        }
        findings.extend(self.check_clients());
        findings
    }

    fn ask_agent(&self, host: usize) -> Result<View, String> {
        let machine = &self.nemesis.site.hosts[host];
        Ok(View {
            host,
            side: self.nemesis.damage.side_of(host),
            ps: list_rows(machine, "allocations")?,
            problems: list_rows(machine, "problems")?,
            services: list_rows(machine, "services")?,
            nodes: list_rows(machine, "nodes")?,
        })
    }

    fn check_data(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for store in &self.replicas {
            let Some(acknowledged) = self.acknowledged.get(&store.service) else { continue };
            let Some(content) = store.read_rows() else { continue };
            let rows: BTreeSet<&str> = content.lines().collect();
            let lost = acknowledged.iter().filter(|row| !rows.contains(row.as_str())).count();
            if lost > 0 {
                findings.push(Check::Data.fail(format!("{store} lacks {lost} acknowledged rows")));
            }
            for (other, theirs) in self.acknowledged.iter().filter(|(other, _)| **other != store.service) {
                if rows.iter().any(|row| theirs.contains(*row)) {
                    findings.push(Check::Data.fail(format!("{store} has rows of {other}")));
                }
            }
        }
        findings
    }

    /// In a sound cluster, each service runs one version, which its stack's deploys allow.
    fn check_versions(&self) -> Vec<Finding> {
        if !self.nemesis.damage.is_none() {
            return Vec::new();
        }
        let mut running: BTreeMap<(&str, &str), BTreeSet<u64>> = BTreeMap::new();
        for replica in &self.replicas {
            if let Some(version) = replica.version {
                running.entry((replica.stack(), &replica.service)).or_default().insert(version);
            }
        }
        let mut findings = Vec::new();
        for ((stack, service), versions) in running {
            let Some(possible) = self.nemesis.writes.possible_versions.get(stack) else { continue };
            if versions.len() > 1 || !versions.is_subset(possible) {
                let text = format!("{service} should run one version of {possible:?}, but runs {versions:?}");
                findings.push(Check::Version.fail(text));
            }
        }
        findings
    }

    /// Each side runs all that it can of the services that its agents know.
    fn check_placement(&self, view: &View) -> Vec<Finding> {
        let damage = &self.nemesis.damage;
        let working: Vec<usize> = view.side.iter().copied().filter(|n| damage.is_working(*n)).collect();
        let side: Vec<String> = view.side.iter().copied().map(name_of).collect();
        let mut findings = Vec::new();
        for row in &view.services {
            let service = field(row, "service");
            let on_side = |replica: &&Replica| replica.service == service && view.side.contains(&replica.host);
            let running: Vec<&Replica> = self.replicas.iter().filter(on_side).collect();
            let wanted = row["replicas_wanted"].as_u64().unwrap_or(0);
            let is_placed = if field(row, "kind") == "global" {
                working.iter().all(|n| running.iter().filter(|replica| replica.host == *n).count() == 1)
            } else if self.can_run(service, view, &working) {
                let mut slots: Vec<u64> = running.iter().filter_map(|replica| replica.slot.parse().ok()).collect();
                slots.sort_unstable();
                slots.into_iter().eq(1..=wanted) && running.iter().all(|replica| working.contains(&replica.host))
            } else {
                continue;
            };
            if !is_placed {
                let running: Vec<String> = running.iter().map(ToString::to_string).collect();
                findings.push(Check::Runs.fail(format!("{side:?} want {wanted} of {service}, and run {running:?}")));
            }
            for replica in running.iter().filter(|replica| working.contains(&replica.host)) {
                let listed = view.ps.iter().find(|listed| field(listed, "id") == replica.allocation);
                if listed.is_some_and(|listed| listed["revision"] != row["revision"]) {
                    findings.push(Check::Runs.fail(format!("{replica} is not at the revision in force")));
                }
            }
        }
        findings
    }

    /// True if a side, with these working hosts, has what a replicated service needs.
    fn can_run(&self, service: &str, view: &View, working: &[usize]) -> bool {
        if let Some(home) = self.nemesis.homes.get(service) {
            return working.contains(home);
        }
        if service == LEADER {
            let voters: Vec<&Value> = view.nodes.iter().filter(|node| node["voter"] == true).collect();
            let with_disk = view.side.iter().filter(|n| self.nemesis.damage.conditions[**n] != Condition::DiskFull);
            let votes = with_disk.filter(|n| voters.iter().any(|voter| field(voter, "name") == name_of(**n))).count();
            if !voters.is_empty() && 2 * votes <= voters.len() {
                return false;
            }
        }
        !working.is_empty()
    }
}
