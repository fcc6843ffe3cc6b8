//! Tests that `--wait` succeeds only if the result is good, and says early and on any node why it is not.

use std::process::Output;

use dunlin_tests::cluster::{Cluster, text};

const ON_N2: &str = "deploy: {placement: {constraints: [node.hostname==n2]}}";

/// Deploys one service at the first node, and waits until it has run for 4 s.
fn deploy_and_wait(cluster: &Cluster, service: &str, timeout: &str) -> Output {
    let file = cluster.nodes[0].dir.join("compose.yaml");
    std::fs::write(&file, format!("services: {{web: {{{service}}}}}")).expect("a file");
    let file = file.to_str().expect("a readable path");
    let mut command =
        cluster.nodes[0].dunlin(&["deploy", "-f", file, "--stack", "shop", "--wait", "--timeout", timeout]);
    command.env("DUNLIN_MIN_UPTIME", "4s").output().expect("dunlin starts")
}

#[track_caller]
fn assert_fails(output: &Output, code: i32, texts: &[&str]) {
    let printed = text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{printed}");
    for expected in texts {
        assert!(printed.contains(expected), "no {expected:?} in: {printed}");
    }
}

#[test]
fn service_that_crashes_after_it_was_ready_fails_the_wait_and_every_node_knows_why() {
    let cluster = Cluster::start(2);
    let service = format!("command: [sh, -c, 'sleep 1.5; echo no database; exit 3'], {ON_N2}");
    let output = deploy_and_wait(&cluster, &service, "5");
    assert_fails(&output, 3, &["shop/web.1 restarts: exited with code 3", "last output of shop/web.1", "no database"]);
    let events = text(&cluster.nodes[0].run(&["events"]).stdout);
    assert!(events.contains("exited with code 3"), "{events}");
    let listed = text(&cluster.nodes[0].run(&["ps"]).stdout);
    assert!(listed.contains("restarted "), "{listed}");
}

#[test]
fn replica_that_will_not_restart_ends_the_wait_at_once() {
    let cluster = Cluster::start(1);
    let output = deploy_and_wait(&cluster, "command: [sh, -c, 'sleep 1.5; echo bye; exit 3'], restart: 'no'", "600");
    assert_fails(&output, 1, &["will not restart: exited with code 3", "bye"]);
}

#[test]
fn drain_gives_up_on_a_replica_that_cannot_move() {
    let cluster = Cluster::start(2);
    assert!(
        cluster.deploy(0, &format!("services: {{web: {{command: [sleep, '600'], {ON_N2}}}}}"), &[]).status.success()
    );
    let _rows = cluster.wait_ready(0, 1);
    let output = cluster.nodes[0].run(&["node", "drain", "n2", "--wait", "--timeout", "600"]);
    assert_fails(&output, 3, &["will not become empty", "shop/web.1: running, cannot move: "]);
}
