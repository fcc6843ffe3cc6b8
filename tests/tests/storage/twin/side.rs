//! One side of the twin: a site that runs the project under Docker Compose or under dunlin.

use std::fs;
use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Init, Machine, Site};
use dunlin_tests::wait::until;

use super::project::{FOLDER, Project};
use super::reports::Reports;

/// A service counts as working after this many rows, which take it a second.
const PROOF_ROWS: usize = 10;

/// Docker Compose, or dunlin with a level of protection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Runner {
    Compose,
    /// dunlin on a single host.
    Alone,
    Standby,
    Failover,
}

pub(super) struct Side {
    pub(super) project: Project,
    pub(super) runner: Runner,
    pub(super) site: Site,
    pub(super) reports: Reports,
}

impl Side {
    /// Starts the hosts with the project's images, and deploys nothing.
    pub(super) fn start(project: Project, runner: Runner, init: Init) -> Self {
        let host_count = match runner {
            Runner::Compose | Runner::Alone => 1,
            Runner::Standby => 2,
            Runner::Failover => 3,
        };
        let site = Site::with_init(host_count, init);
        let first = &site.hosts[0];
        match runner {
            Runner::Compose => first.start_engine(),
            // A standby is the default.
            Runner::Alone | Runner::Standby => site.form_cluster(),
            Runner::Failover => {
                site.form_cluster();
                first.sh("dunlin volume protect failover");
            }
        }
        if let Some(program) = std::env::var_os("DUNLIN_DOCKER_COMPOSE") {
            fs::copy(program, first.path("/usr/local/bin/docker-compose")).unwrap();
        }

        project.import_images(&site);
        let reports = Reports::listen(&site.laptop);
        Self { project, runner, site, reports }
    }

    /// Writes the project's folder on the first host, with version 1.
    pub(super) fn write_folder(&self) {
        self.project.write_folder(&self.site.hosts[0]);
        self.set_version(1);
    }

    pub(super) fn is_compose(&self) -> bool {
        self.runner == Runner::Compose
    }

    /// Runs a script in the project's folder, and returns its output.
    pub(super) fn sh(&self, script: &str) -> String {
        self.site.hosts[0].sh(&format!("cd {FOLDER}; {script}"))
    }

    /// Runs a command of Docker Compose, or the same one of `dunlin compose`.
    pub(super) fn compose(&self, arguments: &str) {
        let program = if self.is_compose() { "docker-compose" } else { "dunlin compose" };
        self.sh(&format!("{program} {arguments} 2>&1"));
    }

    /// Selects the tag of the images for the next command.
    fn set_version(&self, version: u32) {
        self.site.hosts[0].write(&format!("{FOLDER}/.env"), self.project.format_variables(version));
    }

    pub(super) fn deploy(&mut self, version: u32) {
        self.try_deploy(version).unwrap_or_else(|printed| panic!("{:?}: {printed}", self.runner));
    }

    /// Returns what the deploy has printed, as an error if it has failed.
    pub(super) fn try_deploy(&self, version: u32) -> Result<String, String> {
        let command =
            if self.is_compose() { "docker-compose up --detach" } else { "dunlin deploy --wait --timeout 240" };
        self.set_version(version);
        let result = self.site.hosts[0].run("sh", &["-ec", &format!("cd {FOLDER}; {command} 2>&1")]);
        // Docker does not sync a new container, and the next event comes sooner than the kernel's writeback.
        self.sh("sync -f /");
        result
    }

    /// The index of the host that runs the services.
    pub(super) fn find_home(&self) -> usize {
        let address = self.reports.find_host_of_last_start();
        self.site.hosts.iter().position(|host| host.address == address).expect("a report from a host")
    }

    pub(super) fn home(&self) -> &Machine {
        &self.site.hosts[self.find_home()]
    }

    pub(super) fn boot(&mut self, host: usize) {
        match self.runner {
            Runner::Compose => self.site.boot_without_agent(host),
            Runner::Alone | Runner::Standby | Runner::Failover => self.site.boot(host),
        }
    }

    /// Waits until each service stores new rows, in a run that is not among the `old_starts`.
    pub(super) fn wait_for_rows(&self, old_starts: usize) {
        let began = Instant::now();
        for part in self.project.parts {
            until(&format!("rows of {} ({:?})", part.name, self.runner), 4 * TIMEOUT, || {
                let rows = self.reports.count_rows(part.name, old_starts, began);
                if rows >= PROOF_ROWS { Ok(()) } else { Err(format!("{rows} rows")) }
            });
        }
    }

    /// Waits until a service has reported an aspect during this event, and returns the values.
    pub(super) fn wait_for(&self, service: &str, aspect: &str) -> Vec<String> {
        until(&format!("{service} to report `{aspect}` ({:?})", self.runner), 2 * TIMEOUT, || {
            let values = self.reports.list_values(service, aspect);
            if values.is_empty() { Err("it has not".to_owned()) } else { Ok(values) }
        })
    }

    /// Waits until all data has a copy from after this call, and is armed if it has failover. Without that, dunlin
    /// could equal Compose by protecting nothing.
    pub(super) fn wait_for_protection(&self) {
        if self.is_compose() {
            return;
        }
        let began = Instant::now();
        until("all data to be protected", 4 * TIMEOUT, || {
            let waited = began.elapsed();
            let lag = self.measure_lag()?;
            if lag < waited { Ok(()) } else { Err(format!("a copy is {lag:?} behind")) }
        });
    }

    /// The age of the oldest copy. It is an error if some data lacks its protection.
    pub(super) fn measure_lag(&self) -> Result<Duration, String> {
        let rows = self.home().json(&["volume", "ls"])?;
        let mut longest = None;
        for row in rows.as_array().into_iter().flatten() {
            if row["copy_state"] != "current" || (self.runner == Runner::Failover && row["armed"] != true) {
                return Err(row.to_string());
            }
            longest = longest.max(Some(row["copy"]["behind_ms"].as_u64().ok_or_else(|| row.to_string())?));
        }
        longest.map(Duration::from_millis).ok_or_else(|| rows.to_string())
    }
}

impl Drop for Side {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let script = "docker ps --all; docker ps --all --quiet | xargs -rtn 1 docker logs --tail 5 2>&1
                if [ -e /var/lib/dunlin ]; then dunlin ps --all; dunlin problems; fi";
            for host in self.site.hosts.iter().filter(|host| host.is_on()) {
                let logs = host.run("timeout", &["30", "sh", "-c", script]).unwrap_or_else(|output| output);
                eprintln!("--- the containers of {} ({:?})\n{logs}", host.name, self.runner);
            }
        }
    }
}
