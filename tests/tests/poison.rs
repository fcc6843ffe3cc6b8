//! Tests a record that makes handlers panic, on real agents. Every node skips it and reports that, and nothing else is
//! affected.

use std::collections::BTreeSet;

use dunlin_tests::cluster::{Cluster, TIMEOUT, processes_in, text};
use dunlin_tests::env::{has_faults, skip_test};
use dunlin_tests::wait::until;
use dunlin_tests::web;
use serde_json::json;

/// A service that makes a test build panic. `place` selects where: when it is read, or when it is claimed.
fn poison(place: &str) -> String {
    format!("services:\n  bad:\n    command: sleep 1000\n    environment: {{POISON_FOR_TESTS: {place}}}\n")
}

fn wait_for_skipped(cluster: &Cluster, n: usize, expected: &serde_json::Value) {
    until("the expected list of skipped records", TIMEOUT, || {
        let status = cluster.nodes[n].json(&["status"])?;
        if status["left_out"] == *expected {
            Ok(())
        } else {
            Err(format!("{} {}", status["left_out"], cluster.nodes[n].log()))
        }
    });
}

fn assert_poison_is_skipped(place: &str) {
    let cluster = Cluster::start(2);
    let deployed = cluster.deploy(0, &web::compose(4), &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let before = cluster.wait_ready(0, 4);
    let pids = |n: usize| (cluster.nodes[n].pid(), processes_in(&cluster.nodes[n].dir));
    let all = [pids(0), pids(1)];

    // The agent may panic before it replies.
    let file = cluster.nodes[0].dir.join("poison.yaml");
    std::fs::write(&file, poison(place)).expect("a file");
    let file = file.display().to_string();
    let _answer_or_none = cluster.nodes[0].run(&["deploy", "-f", &file, "--stack", "poison"]);
    for n in [0, 1] {
        wait_for_skipped(&cluster, n, &json!(["service poison/bad"]));
    }
    cluster.wait_for_all_alive();
    assert_eq!([pids(0), pids(1)], all, "no agent was replaced, and no workload noticed");
    let ids = |rows: &[serde_json::Value]| rows.iter().map(|row| row["id"].to_string()).collect::<BTreeSet<_>>();
    assert_eq!(ids(&cluster.wait_ready(1, 4)), ids(&before));
    for n in [0, 1] {
        let events = text(&cluster.nodes[n].run(&["events"]).stdout);
        assert!(events.contains("service poison/bad made this agent"), "{events}");
        let doctor = cluster.nodes[n].run(&["doctor"]);
        let printed = text(&doctor.stdout);
        assert!(
            doctor.status.code() == Some(1) && printed.contains("service poison/bad made this agent panic"),
            "{printed}"
        );
        assert!(cluster.nodes[n].log().contains("a poison record was swallowed"), "the log has the panic message");
    }

    // The record stays in the state, so it can be removed by name.
    let removed = cluster.nodes[1].run(&["rm", "poison", "--ack", "all"]);
    assert!(removed.status.success(), "{}", text(&removed.stderr));
    for n in [0, 1] {
        wait_for_skipped(&cluster, n, &json!([]));
    }
    assert_eq!([pids(0), pids(1)], all);
}

#[test]
fn record_that_panics_when_read_is_skipped() {
    if !has_faults() {
        return skip_test("record_that_panics_when_read_is_skipped", "this binary has no test faults");
    }
    assert_poison_is_skipped("read");
}

#[test]
fn record_that_panics_when_claimed_is_skipped() {
    if !has_faults() {
        return skip_test("record_that_panics_when_claimed_is_skipped", "this binary has no test faults");
    }
    assert_poison_is_skipped("act");
}
