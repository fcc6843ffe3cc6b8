//! Upgrades a cluster of an earlier release with `dunlin upgrade`, host by host and under HTTP load.
//!
//! Release 0.1.0 cannot upgrade itself, so the command restarts a systemd unit. A script stands in for `systemctl`, and
//! this program restarts the agent when the script asks for it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::upgrade::{Binaries, is_same_binary, under_load, workload_processes};
use dunlin_tests::wait::until;
use serde_json::Value;

use crate::{NODES, deploy, wait_converged};

const REPLICAS: usize = 8;

const SYSTEMCTL: &str = r#"#!/bin/sh
case "$*" in
  *MainPID*) echo "$AGENT" ;;
  *KillMode*) echo process ;;
  *" restart "*) touch "$0.restart"; while [ -e "$0.restart" ]; do sleep 0.02; done ;;
esac
"#;

/// Runs `new upgrade FILE` on one host, and returns the command's JSON document.
fn upgrade_host(binaries: &Binaries, cluster: &mut Cluster, n: usize, file: &Path, options: &[&str]) -> Value {
    let mut command = Command::new(binaries.path("new"));
    command.arg("--data-dir").arg(&cluster.nodes[n].dir).args(["upgrade", "--json"]).arg(file).args(options);
    command.env("PATH", format!("{}:/usr/bin:/bin", binaries.path("").display()));
    command.env("AGENT", cluster.nodes[n].pid().expect("an agent").to_string());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("dunlin");
    let request = binaries.path("systemctl.restart");
    until("the upgrade to end", 3 * TIMEOUT, || {
        if request.exists() {
            cluster.kill_agent(n);
            cluster.start_agent(n);
            fs::remove_file(&request).expect("the request");
        }
        child.try_wait().expect("a child").ok_or_else(|| cluster.nodes[n].log())
    });
    let output = child.wait_with_output().expect("its output");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output.stderr)))
}

/// The stored data that an upgrade must keep: stacks, revisions, allocations and tokens.
fn stored_data(cluster: &Cluster, n: usize) -> Vec<Value> {
    let column = |(command, field): (&[&str], &str)| {
        let rows = cluster.nodes[n].json(command).expect("a listing");
        rows.as_array().expect("rows").iter().map(|row| row[field].clone()).collect()
    };
    [(&["stacks"][..], "stack"), (&["services"], "revision"), (&["ps"], "id"), (&["token", "ls"], "id")]
        .map(column)
        .into()
}

fn count(report: &Value, outcome: &str) -> usize {
    report["nodes"].as_array().into_iter().flatten().filter(|node| node["outcome"] == outcome).count()
}

#[allow(clippy::print_stdout, reason = "this program's output is its report")]
pub(crate) fn check(previous: &Path, current: &Path) {
    let binaries = Binaries::install(previous, NODES);
    let new = binaries.copy_of(current, "new");
    let newer = binaries.copy_of(current, "newer");
    fs::write(binaries.path("systemctl"), SYSTEMCTL).expect("a script");
    fs::set_permissions(binaries.path("systemctl"), fs::Permissions::from_mode(0o755)).expect("its mode");
    let mut cluster = binaries.start_cluster();
    deploy(&cluster, 0, REPLICAS);
    let replicas = cluster.wait_ready(0, REPLICAS);
    let processes = workload_processes(&cluster);
    let data = stored_data(&cluster, 0);

    let upgrades_itself = Command::new(previous).args(["upgrade", "--help"]).output().expect("dunlin").status.success();
    let requests = under_load(&replicas, || {
        for n in 0..NODES {
            let report = upgrade_host(&binaries, &mut cluster, n, &new, &[]);
            assert_eq!(count(&report, "upgraded"), 1, "{report:#}");
            println!("{}: {}", cluster.nodes[n].name, report["nodes"][0]["detail"]);
            wait_converged(&cluster, REPLICAS);
            if !upgrades_itself {
                let report = upgrade_host(&binaries, &mut cluster, n, &new, &["--all"]);
                assert_eq!(count(&report, "current"), n + 1, "{report:#}");
                assert_eq!(count(&report, "too-old"), NODES - n - 1, "{report:#}");
            }
        }
    });
    println!("upgraded {} host by host: {requests} requests, none failed", previous.display());
    let requests = under_load(&replicas, || {
        let report = upgrade_host(&binaries, &mut cluster, 0, &newer, &["--all"]);
        assert_eq!(count(&report, "upgraded"), NODES, "{report:#}");
    });
    println!("upgraded again with --all: {requests} requests, none failed");
    if upgrades_itself {
        let report = upgrade_host(&binaries, &mut cluster, 0, &binaries.path("old"), &["--all"]);
        assert_eq!(count(&report, "upgraded"), NODES, "going back: {report:#}");
    }
    wait_converged(&cluster, REPLICAS);
    assert_eq!(workload_processes(&cluster), processes);
    (0..NODES).for_each(|n| assert_eq!(stored_data(&cluster, n), data, "node {n}"));
    drop(cluster);
    check_going_back(&binaries);
    println!("a host of {} goes back from a binary that crashes", previous.display());
}

fn check_going_back(binaries: &Binaries) {
    let old = binaries.path("old");
    let installed = &binaries.installed[0];
    fs::remove_file(installed).and_then(|()| fs::hard_link(&old, installed)).expect("the previous release");
    let mut cluster = Cluster::with_programs(&[installed]);
    let report = upgrade_host(binaries, &mut cluster, 0, &binaries.broken("crashes", "abort()"), &["--timeout", "5"]);
    assert_eq!(count(&report, "failed"), 1, "{report:#}");
    assert!(is_same_binary(installed, &old));
    cluster.wait_for_all_alive();
}
