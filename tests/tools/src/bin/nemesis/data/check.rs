//! Compares the acknowledged rows with the writer's files and with the listed points.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use dunlin_tests::hosts::Container;
use dunlin_tests::site::Machine;

use super::ledger::parse_rows;
use super::{DataNemesis, MOUNTS, Roles};
use crate::HOSTS;
use crate::verdict::{Check, Finding, observe_until_decided};

impl DataNemesis {
    /// Observes the cluster until all checks hold, or one has failed for too long.
    pub(super) fn check(&mut self) -> Result<(), Vec<Finding>> {
        let mut read_points = BTreeSet::new();
        observe_until_decided("for the data", || self.observe(&mut read_points))?;
        for (mount, _) in self.list_mounts() {
            self.may_lack_rows.remove(mount);
            self.restored.remove(mount);
        }
        Ok(())
    }

    fn list_mounts(&self) -> &'static [(&'static str, &'static str)] {
        if self.has_extra_mount { &MOUNTS } else { &MOUNTS[..2] }
    }

    fn observe(&mut self, read_points: &mut BTreeSet<String>) -> Vec<Finding> {
        let mut findings = Vec::from_iter(self.ledger.read(&self.clients.log()));
        if let Err(why) = self.find_roles().and_then(|roles| self.check_risks(roles.desk)) {
            findings.push(Check::Armed.fail(why));
        }
        if !self.clients.wait_for_rows(Duration::from_secs(2)) {
            findings.push(Check::Runs.fail("the laptop or the client on the home gets no reply".to_owned()));
        }

        let containers: Vec<Container> = self.site.hosts.iter().flat_map(Machine::list_containers).collect();
        for (mount, data) in self.list_mounts() {
            let path = format!("root/data/{mount}/rows");
            let Some(file) = containers.iter().find_map(|it| fs::read_to_string(it.process_file(&path)).ok()) else {
                findings.push(Check::Runs.fail(format!("no container has the rows of {data}")));
                continue;
            };

            if self.ledger.has_started_afresh(mount, &file) {
                findings.push(Check::Data.fail(format!("the writer has started on an empty {data}")));
            }

            let may_lack_rows = self.may_lack_rows.contains(mount);
            if may_lack_rows && let Err(why) = self.search_points(mount, data, &file, read_points) {
                findings.push(Check::Points.fail(why));
            }
            let missing = self.ledger.list_missing(mount, &file);
            if let Some(row) = missing.first() {
                let check = if may_lack_rows { Check::Points } else { Check::Data };
                findings.push(check.fail(format!("{data} lacks {} rows, such as {row}", missing.len())));
            }
        }
        findings
    }

    /// Looks in the listed points for the rows that a mount's file lacks. `read` has the points that it has searched.
    fn search_points(
        &mut self,
        mount: &str,
        data: &str,
        file: &str,
        read: &mut BTreeSet<String>,
    ) -> Result<(), String> {
        let host = &self.site.hosts[0];
        let history = host.json(&["volume", "history", data])?;
        for point in history["points"].as_array().into_iter().flatten() {
            let id = point["id"].as_str().expect("an id");
            let missing = self.ledger.list_missing(mount, file);
            let key = format!("{id} {missing:?} {mount}");
            let may_have_rows = point["kind"] == "set-aside" || self.restored.contains(mount);
            if missing.is_empty() || !may_have_rows || read.contains(&key) {
                continue;
            }

            host.sh("rm -rf point");
            host.run("dunlin", &["volume", "restore", data, "--point", id, "--to", "point"])?;
            // A point from before the first row has no such file.
            let saved = fs::read_to_string(host.path("/root/point/rows")).unwrap_or_default();
            self.ledger.release(mount, &(&missing & &parse_rows(&saved)));
            read.insert(key);
        }
        Ok(())
    }

    /// Finds the home and the standby. Fails unless all mounted data is armed.
    pub(super) fn find_roles(&self) -> Result<Roles, String> {
        let rows = self.site.hosts[0].json(&["volume", "ls"])?;
        let find_row = |data: &str| rows.as_array().into_iter().flatten().find(|row| row["volume"] == data);
        for (_, data) in self.list_mounts() {
            let row = find_row(data).ok_or_else(|| format!("{data} is not listed"))?;
            if row["armed"] != true || row["copy_state"] != "current" {
                return Err(format!("{data} is not armed and current: {}", row["notes"]));
            }
        }

        let row = find_row(MOUNTS[0].1).expect("a row");
        let find_host = |role| self.site.hosts.iter().position(|host| row[role] == *host.name).ok_or("no such host");
        let home = find_host("node")?;
        let standby = find_host("standby")?;
        let desk = (0..HOSTS).find(|host| ![home, standby].contains(host)).expect("a third host");
        Ok(Roles { home, standby, desk })
    }

    /// Fails unless `whatif` says that the stack would survive the loss of any host.
    pub(super) fn check_risks(&self, host: usize) -> Result<(), String> {
        let risks = self.site.hosts[host].query("whatif/risks")?;
        if risks.as_array().is_some_and(Vec::is_empty) { Ok(()) } else { Err(risks.to_string()) }
    }
}
