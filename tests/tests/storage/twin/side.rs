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
    Standby,
    Failover,
}

pub(super) struct Side {
    pub(super) project: Project,
    pub(super) runner: Runner,
    pub(super) site: Site,
    pub(super) reports: Reports,
    /// All that the deploys have printed.
    pub(super) deploy_output: String,
}

impl Side {
    /// Starts the hosts with the project's images, and deploys nothing.
    pub(super) fn start(project: Project, runner: Runner, init: Init) -> Self {
        let host_count = match runner {
            Runner::Compose => 1,
            Runner::Standby => 2,
            Runner::Failover => 3,
        };
        let site = Site::with_init(host_count, init);
        let first = &site.hosts[0];
        match runner {
            Runner::Compose => {
                first.start_engine();
                if let Some(program) = std::env::var_os("DUNLIN_DOCKER_COMPOSE") {
                    fs::copy(program, first.path("/usr/local/bin/docker-compose")).unwrap();
                }
            }
            // A standby is the default.
            Runner::Standby => site.form_cluster(),
            Runner::Failover => {
                site.form_cluster();
                first.sh("dunlin volume protect failover");
            }
        }

        project.import_images(&site);
        let reports = Reports::listen(&site.laptop);
        Self { project, runner, site, reports, deploy_output: String::new() }
    }

    pub(super) fn deploy(&mut self, version: u32) {
        let command = match self.runner {
            Runner::Compose => "docker-compose up --detach",
            Runner::Standby | Runner::Failover => "dunlin deploy --wait --timeout 240",
        };
        let host = &self.site.hosts[0];
        host.write(&format!("{FOLDER}/.env"), self.project.format_variables(version));
        // Docker does not sync a new container, and the next event comes sooner than the kernel's writeback.
        self.deploy_output += &host.sh(&format!("cd {FOLDER}; {command} 2>&1; sync -f /"));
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
            Runner::Standby | Runner::Failover => self.site.boot(host),
        }
    }

    /// Waits until each service stores new rows, in a run that is not among the `old_starts`.
    pub(super) fn wait_for_rows(&self, old_starts: usize) {
        let began = Instant::now();
        for service in self.project.services {
            until(&format!("rows of {} ({:?})", service.name, self.runner), 4 * TIMEOUT, || {
                let rows = self.reports.count_rows(service.name, old_starts, began);
                if rows >= PROOF_ROWS { Ok(()) } else { Err(format!("{rows} rows")) }
            });
        }
    }

    /// Waits until all data has a copy from after this call, and is armed if it has failover. Without that, dunlin
    /// could equal Compose by protecting nothing.
    pub(super) fn wait_for_protection(&self) {
        if self.runner == Runner::Compose {
            return;
        }
        let began = Instant::now();
        until("all data to be protected", 4 * TIMEOUT, || {
            let waited = began.elapsed();
            let lag = self.measure_lag()?;
            if lag < waited { Ok(()) } else { Err(format!("a copy is {lag:?} behind")) }
        });
    }

    /// Hosts with systemd lack the CPU controller if the test machine has bound that to cgroup v1.
    pub(super) fn has_announced_freeze(&self) -> bool {
        let home = self.home();
        home.sh("docker info --format '{{.CPUCfsQuota}}'") == "false"
            && home.sh("dunlin volume ls 2>&1").contains("their writes did not pause")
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
            let script = "docker ps --all; docker ps --all --quiet | xargs -rtn 1 docker logs --tail 5 2>&1";
            for host in self.site.hosts.iter().filter(|host| host.is_on()) {
                let logs = host.run("timeout", &["30", "sh", "-c", script]).unwrap_or_else(|output| output);
                eprintln!("--- the containers of {} ({:?})\n{logs}", host.name, self.runner);
            }
        }
    }
}
