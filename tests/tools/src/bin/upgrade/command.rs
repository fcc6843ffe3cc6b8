//! Upgrades a cluster of the previous release with `dunlin upgrade`, host by host and under HTTP load.

use std::fs;
use std::path::Path;
use std::process::Command;

use dunlin_tests::cluster::{Cluster, text};
use dunlin_tests::upgrade::{Binaries, is_same_binary, under_load, workload_processes};
use serde_json::Value;

use crate::{NODES, deploy, wait_converged};

const REPLICAS: usize = 8;

/// Runs `new upgrade FILE` on one host, and returns the command's JSON document.
fn upgrade_host(binaries: &Binaries, cluster: &Cluster, n: usize, file: &Path, options: &[&str]) -> Value {
    let mut command = Command::new(binaries.path("new"));
    command.arg("--data-dir").arg(&cluster.nodes[n].dir).args(["upgrade", "--json"]).arg(file).args(options);
    let output = command.output().expect("dunlin");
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
    let cluster = binaries.start_cluster();
    deploy(&cluster, 0, REPLICAS);
    let replicas = cluster.wait_ready(0, REPLICAS);
    let processes = workload_processes(&cluster);
    let data = stored_data(&cluster, 0);

    let requests = under_load(&replicas, || {
        for n in 0..NODES {
            let report = upgrade_host(&binaries, &cluster, n, &new, &[]);
            assert_eq!(count(&report, "upgraded"), 1, "{report:#}");
            println!("{}: {}", cluster.nodes[n].name, report["nodes"][0]["detail"]);
            wait_converged(&cluster, REPLICAS);
        }
    });
    println!("upgraded {} host by host: {requests} requests, none failed", previous.display());
    let requests = under_load(&replicas, || {
        let report = upgrade_host(&binaries, &cluster, 0, &newer, &["--all"]);
        assert_eq!(count(&report, "upgraded"), NODES, "{report:#}");
    });
    println!("upgraded again with --all: {requests} requests, none failed");
    let report = upgrade_host(&binaries, &cluster, 0, &binaries.path("old"), &["--all"]);
    assert_eq!(count(&report, "upgraded"), NODES, "going back: {report:#}");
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
    let cluster = Cluster::with_programs(&[installed]);
    let report = upgrade_host(binaries, &cluster, 0, &binaries.broken("crashes", "abort()"), &["--timeout", "5"]);
    assert_eq!(count(&report, "failed"), 1, "{report:#}");
    assert!(is_same_binary(installed, &old));
    cluster.wait_for_all_alive();
}
