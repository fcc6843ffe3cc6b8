//! The rows of a stack's commands and of the page: dunlin on two hosts, and then Docker Compose on one.
//!
//! A command that changes containers is timed until it has returned and the right containers run. `--wait` is not used,
//! because it also watches the new containers for some seconds, which Compose does not do.

use std::fs;
use std::time::Duration;

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::Site;
use dunlin_tests::wait::until;
use serde_json::Value;

use super::inputs::{CHANGED, LOG_LINE, TALKER, generate_project};
use super::table::{Table, Tool};
use super::{LONG, Meter, Pass, Replica, list_replicas, measure_route, time, time_reads};
use crate::sleep;

const USUAL_SERVICES: usize = 10;
/// Ten times as many still fit into the log that a node keeps.
const USUAL_LOG_LINES: usize = 5_000;
/// The pause after each change, so that its cleanup does not count for the next row.
const SETTLE: Duration = Duration::from_secs(2);

/// The stack `shop` under dunlin or under Compose.
struct Side<'a> {
    site: Site,
    tool: Tool,
    pass: Pass,
    table: &'a mut Table,
}

pub(super) fn measure(table: &mut Table, pass: Pass) {
    Side { site: Site::start(2), tool: Tool::Dunlin, pass, table }.measure_all();

    let site = Site::new(1);
    site.start_engines(1);
    if let Some(program) = std::env::var_os("DUNLIN_DOCKER_COMPOSE") {
        fs::copy(program, site.hosts[0].path("/usr/local/bin/docker-compose")).expect("a copy of Compose");
    }
    table.add_version(format!("Compose {}", site.hosts[0].sh("docker-compose version --short")));
    table.add_version(format!("Docker {}", site.hosts[0].sh("docker version --format '{{.Server.Version}}'")));
    Side { site, tool: Tool::Compose, pass, table }.measure_all();
}

impl Side<'_> {
    fn measure_all(mut self) {
        self.measure_first_deploy();
        let before = list_replicas(&self.site.hosts);
        self.measure_reads();
        if self.tool == Tool::Dunlin {
            self.measure_page();
        }
        assert_eq!(list_replicas(&self.site.hosts), before, "a call without a change has replaced containers");
        self.measure_changes();
    }

    fn count_services(&self) -> usize {
        USUAL_SERVICES * self.pass.size
    }

    fn count_log_lines(&self) -> usize {
        USUAL_LOG_LINES * self.pass.size
    }

    fn write_project(&self, version: u32) {
        let project = generate_project(self.pass.seed, self.count_services() as u64, self.count_log_lines(), version);
        self.site.hosts[0].write("/root/shop/compose.yaml", project);
    }

    /// The sorted labels of all containers, if the changed service has this version and this many replicas.
    fn list_labels(&self, version: u32, replicas: usize) -> Vec<String> {
        let mut labels = vec![format!("{CHANGED}.{version}"); replicas];
        labels.extend((1..self.count_services()).map(|number| format!("s{number:03}.1")));
        labels
    }

    /// Runs this side's command in the project's folder.
    fn run(&self, own: &str, peer: &str) -> String {
        let command =
            if self.tool == Tool::Dunlin { format!("dunlin {own}") } else { format!("docker-compose {peer}") };
        self.site.hosts[0].sh(&format!("cd shop; {command}"))
    }

    /// Waits until exactly the containers with these labels run, and none of `replaced`.
    fn wait_for_replicas(&self, labels: &[String], replaced: &[Replica]) {
        until("the containers", LONG, || {
            let replicas = list_replicas(&self.site.hosts);
            let are_new = replicas.iter().all(|replica| !replaced.contains(replica));
            let are_right = replicas.iter().map(|replica| &replica.label).eq(labels);
            if are_new && are_right { Ok(()) } else { Err(format!("{replicas:?}")) }
        });
    }

    fn settle(&self, replicas: usize) {
        if self.tool == Tool::Dunlin {
            until("ready replicas", LONG, || {
                let rows = self.site.hosts[0].query("allocations")?;
                let ready = rows.as_array().into_iter().flatten().filter(|row| row["ready"] == true).count();
                if ready == replicas { Ok(()) } else { Err(rows.to_string()) }
            });
        }
        sleep(SETTLE);
    }

    fn measure_change(&mut self, what: &str, own: &str, peer: &str, labels: &[String], replaced: &[Replica]) {
        let millis = time(|| {
            self.run(own, peer);
            self.wait_for_replicas(labels, replaced);
        });
        self.table.add_time(what, self.tool, millis);
        self.settle(labels.len());
    }

    fn measure_read(&mut self, what: &str, own: &str, peer: &str, is_right: impl Fn(&str) -> bool) {
        let millis = time_reads(what, self.pass.runs, || self.run(own, peer), is_right);
        self.table.add_time(what, self.tool, millis);
    }

    fn measure_first_deploy(&mut self) {
        self.write_project(1);
        let mut meters = Vec::new();
        if self.tool == Tool::Dunlin {
            meters.push((Tool::Dunlin, Meter::start(&self.site.hosts, Meter::AGENT)));
            meters.push((Tool::Dockerd, Meter::start(&self.site.hosts, Meter::ENGINE)));
        }
        self.measure_change("first deploy", "deploy", "up -d", &self.list_labels(1, 1), &[]);
        for (tool, meter) in meters {
            self.table.add_time("first deploy until all is ready: processor time", tool, meter.read());
        }
    }

    fn measure_reads(&mut self) {
        let services = self.count_services();
        let names_all = |output: &str| (0..services).all(|number| output.contains(&format!("s{number:03}")));
        // The caller checks that all containers have stayed.
        self.measure_read("unchanged deploy", "deploy", "up -d", |_| true);
        self.measure_read("ps", "ps", "ps", names_all);

        self.write_project(2);
        self.measure_read("plan of one changed service, beside `config`", "plan", "config", |output| {
            output.contains(CHANGED)
        });
        self.write_project(1);

        let exec = format!("exec -T {CHANGED} echo hello");
        self.measure_read("exec", &exec, &exec, |output| output == "hello");

        let logs = format!("logs --no-log-prefix {TALKER}");
        let lines = self.count_log_lines();
        let is_whole = |output: &str| output.matches(LOG_LINE).count() == lines;
        until("the whole log", TIMEOUT, || {
            if is_whole(&self.run(&logs, &logs)) { Ok(()) } else { Err("lines are missing".to_owned()) }
        });
        self.measure_read("logs", &logs, &logs, is_whole);

        if self.tool == Tool::Dunlin {
            self.measure_read("status", "status", "", |output| output.contains("h2"));
            // It exits with 1 if it lists a problem.
            self.measure_read("problems", "problems --json || [ $? = 1 ]", "", |output| {
                serde_json::from_str::<Vec<Value>>(output).is_ok()
            });
        }
    }

    fn measure_page(&mut self) {
        let host = &self.site.hosts[0];
        let rows = host.query("allocations").expect("the replicas");
        let rows = rows.as_array().expect("rows");
        let mut nodes: Vec<_> = rows.iter().filter_map(|row| row["node_id"].as_str()).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let nodes = nodes.join(",");
        let talker = rows.iter().find(|row| row["service"] == format!("shop/{TALKER}"));
        let talker = talker.and_then(|row| row["id"].as_str()).expect("the replica with the log");
        let last = format!("shop/s{:03}", self.count_services() - 1);

        // A list that may be empty is only expected to begin. Hosts without controllers in cgroups report no usage.
        for (view, route, expected) in [
            ("first rows of all views", "changes".to_owned(), last.as_str()),
            ("nodes", "status".to_owned(), "peers"),
            ("risks", "whatif/risks".to_owned(), "["),
            ("locations of services", "locations".to_owned(), "["),
            ("updates of a stack", "updates?stack=shop".to_owned(), "["),
            ("usage of replicas", format!("usage?nodes={nodes}"), "["),
            ("graphs of hosts", format!("usage/history?nodes={nodes}"), "["),
            ("definition of a service", format!("definition/outline?service={last}"), "busybox"),
            ("revisions of a service", format!("rollouts/history?service={last}"), "revision"),
            ("explanation of a replica", format!("explain?replica={last}.1"), last.as_str()),
            ("end of a log", format!("timed-logs?allocation={talker}&follow=false&tail=1000"), LOG_LINE),
        ] {
            measure_route(self.table, self.pass, host, view, &route, expected);
        }
    }

    fn measure_changes(&mut self) {
        let all = self.list_labels(1, 1);
        self.write_project(2);
        self.measure_change("deploy of one changed service", "deploy", "up -d", &self.list_labels(2, 1), &[]);
        self.write_project(1);
        let rollback = format!("rollback shop/{CHANGED}");
        self.measure_change("rollback of that service, beside `up`", &rollback, "up -d", &all, &[]);

        let running = list_replicas(&self.site.hosts);
        self.measure_change("restart of all services", "restart shop", "restart", &all, &running);
        self.measure_change("stop", "stop", "stop", &[], &[]);
        self.measure_change("start", "start", "start", &all, &[]);

        let own = format!("scale shop/{CHANGED}=3");
        let peer = format!("up -d --no-recreate --scale {CHANGED}=3 {CHANGED}");
        self.measure_change("scale of one service from 1 to 3", &own, &peer, &self.list_labels(1, 3), &[]);
        self.measure_change("rm, beside `down`", "rm shop", "down", &[], &[]);
    }
}
