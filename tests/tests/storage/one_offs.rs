//! Without `restart`, a container that exits by itself stays ended, unless it is a server that has crashed.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;
use serde_json::Value;

use super::support::run;

/// No service has `ports`. The host and `web` have listeners that are not those of `on-host` and `guest`.
const SHOP: &str = r#"
x-box: &box {image: busybox, pull_policy: never, init: true}
services:
  seed: {<<: *box, command: [sh, -c, "echo run >>/data/runs; sync"], volumes: ["./data:/data"]}
  web: {<<: *box, command: httpd -f}
  api: {<<: *box, command: httpd -f -p 8099, network_mode: host}
  worker: {<<: *box, command: sleep 1d}
  on-host: {<<: *box, command: sleep 1d, network_mode: host}
  guest: {<<: *box, command: sleep 1d, network_mode: "service:web"}
  waiter: {<<: *box, command: sleep 1d}
"#;

/// Waits until the only replica of each service has a phase.
fn wait_for_phase(host: &Machine, services: &[&str], phase: &str, min_restarts: u64) {
    for service in services {
        until(&format!("{service} to be {phase}"), TIMEOUT, || {
            let rows = host.json(&["ps", &format!("shop/{service}")])?;
            let is_there = |row: &Value| row["phase"] == phase && row["restarts"].as_u64() >= Some(min_restarts);
            if is_there(&rows[0]) { Ok(()) } else { Err(rows.to_string()) }
        });
    }
}

fn kill(host: &Machine, services: &[&str]) {
    for service in services {
        let container = host.container(&format!("shop/{service}.1")).expect("it runs");
        host.sh(&format!("docker kill {}", container.id));
    }
}

#[test]
fn only_a_server_restarts_after_a_crash_and_only_what_ran_returns_after_a_power_cut() {
    if !can_run("only_a_server_restarts_after_a_crash_and_only_what_ran_returns_after_a_power_cut") {
        return;
    }
    let mut site = Site::start(1);
    let host = &site.hosts[0];
    host.write("/root/shop/compose.yaml", SHOP);
    // The watch of the deploy lasts for many looks at the sockets.
    host.sh("cd shop; DUNLIN_MIN_UPTIME=3s dunlin deploy --wait");
    wait_for_phase(host, &["seed"], "exited", 0);

    let tasks = ["worker", "on-host", "guest"];
    kill(host, &tasks);
    wait_for_phase(host, &tasks, "failed", 0);
    kill(host, &["web", "api"]);
    wait_for_phase(host, &["web", "api"], "running", 1);
    let problems = host.json(&["problems"]).unwrap().to_string();
    assert!(problems.contains("replica-failed"), "{problems}");
    let refusal = run(host, "/root/shop", &["deploy", "--wait"]).unwrap_err();
    assert!(refusal.contains("has failed and will not restart"), "{refusal}");

    host.sh("sync -f /");
    site.cut_power(0);
    site.boot(0);
    let host = &site.hosts[0];
    wait_for_phase(host, &["waiter"], "running", 1);
    wait_for_phase(host, &tasks, "failed", 0);
    assert_eq!(host.sh("cat shop/data/runs"), "run");

    host.sh("cd shop; dunlin start seed");
    wait_for_phase(host, &["seed"], "exited", 0);
    assert_eq!(host.sh("cat shop/data/runs"), "run\nrun");
}
