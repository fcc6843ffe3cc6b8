//! Tests process workloads on a real agent: their directories, output and limits, and how they stop at a shutdown.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Output;

use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::env::dunlin;
use dunlin_tests::wait::until;

fn assert_success(output: &Output) {
    assert!(output.status.success(), "{} {}", text(&output.stdout), text(&output.stderr));
}

/// A service that adds its version to a file in its own directory at each start.
fn versioned(version: u32, order: &str) -> String {
    format!(
        "services:
  web:
    command: [sh, -c, 'echo {version} >> starts; exec sleep 100000']
    deploy: {{update_config: {{order: {order}, monitor: 100ms}}}}
"
    )
}

#[test]
fn replica_directory_survives_updates_and_is_removed_with_replica() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let wait_for_starts = |expected: &str| {
        until("the starts", TIMEOUT, || match text(&node.run(&["exec", "web", "cat", "starts"]).stdout) {
            found if found == expected => Ok(()),
            found => Err(found),
        });
    };
    assert_success(&cluster.deploy(0, &versioned(1, "stop-first"), &["--wait"]));
    wait_for_starts("1\n");
    assert_success(&cluster.deploy(0, &versioned(2, "stop-first"), &["--wait"]));
    wait_for_starts("1\n2\n");
    assert_success(&cluster.deploy(0, &versioned(3, "start-first"), &["--wait"]));
    wait_for_starts("1\n2\n3\n");
    assert_success(&node.run(&["restart", "shop/web", "--wait"]));
    wait_for_starts("1\n2\n3\n3\n");

    assert_success(&node.run(&["run", "--", "touch", "file"]));
    assert_success(&node.run(&["rm", "shop"]));
    until("the directories of the service and the job to go", TIMEOUT, || {
        let left: Vec<_> = std::fs::read_dir(node.dir.join("allocs/replicas")).expect("a directory").collect();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

#[test]
fn logs_and_run_print_every_byte_unchanged() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let ran = node.run(&["run", "--name", "raw", "--", "printf", r"one \t\r\n\377\000\nno end "]);
    assert_eq!(ran.stdout, b"one \t\r\n\xff\0\nno end ");
    assert_eq!(node.run(&["logs", "default/raw"]).stdout, ran.stdout);
}

#[test]
fn agent_raises_its_own_limit_on_open_files_and_not_that_of_workloads() {
    let mut cluster = Cluster::start(1);
    let limited = cluster.nodes[0].dir.join("limited");
    let script = format!("#!/bin/sh\nulimit -Sn 64\nexec {} \"$@\"\n", dunlin().display());
    std::fs::write(&limited, script).expect("a script");
    std::fs::set_permissions(&limited, std::fs::Permissions::from_mode(0o755)).expect("its mode");
    // A child that another test has just forked may hold the script open for writing.
    until("the script to run", TIMEOUT, || {
        std::process::Command::new(&limited).arg("--version").output().map_err(|error| error.to_string())
    });
    cluster.kill_agent(0);
    cluster.replace_program(0, &limited);
    cluster.start_agent(0);
    cluster.wait_for_all_alive();
    let stack = "services:
  web:
    command: [sleep, '100000']
    deploy: {replicas: 32, resources: {reservations: {cpus: '0.001', memory: 1M}}}
";
    assert_success(&cluster.deploy(0, stack, &[]));
    assert_eq!(cluster.wait_ready(0, 32).len(), 32);
    let node = &cluster.nodes[0];
    assert_eq!(text(&node.run(&["run", "--", "sh", "-c", "ulimit -Sn"]).stdout), "64\n");
    assert_eq!(text(&node.run(&["exec", "shop/web.1", "sh", "-c", "ulimit -Sn"]).stdout), "64\n");
}

#[test]
fn stop_processes_stops_gracefully_and_next_agent_restarts_them() {
    let mut cluster = Cluster::start(1);
    let stack = "services:
  web:
    command: [sh, -c, 'trap \"sleep 0.2; touch saved; exit\" USR1; touch up; while :; do sleep 0.05; done']
    stop_signal: SIGUSR1
    stop_grace_period: 60s
";
    assert_success(&cluster.deploy(0, stack, &["--wait"]));
    let directory = cluster.nodes[0].dir.join("allocs/replicas/shop+web.1");
    until("its trap to be set", TIMEOUT, || directory.join("up").metadata().map_err(|error| error.to_string()));
    let refused = cluster.nodes[0].run(&["node", "stop-processes"]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(text(&refused.stderr).contains("the agent is running"), "{}", text(&refused.stderr));

    cluster.kill_agent(0);
    assert_success(&cluster.nodes[0].run(&["node", "stop-processes"]));
    assert!(directory.join("saved").exists());
    cluster.start_agent(0);
    until("a restart", TIMEOUT, || match cluster.wait_ready(0, 1).remove(0) {
        row if row["restarts"] == 1 => Ok(()),
        row => Err(row.to_string()),
    });
    assert!(directory.join("saved").exists());
}
