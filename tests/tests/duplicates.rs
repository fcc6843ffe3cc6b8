//! A copy of a node stays out until an operator decides, and the original or a restored snapshot does not.

use std::fs;
use std::process::Output;

use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::wait::until;
use serde_json::Value;

const ORIGINAL: usize = 1;
const COPY: usize = 2;

/// Two nodes, and a copy of the second one's disk after a crash. Neither the original nor the copy runs.
fn cluster_with_copy() -> Cluster {
    let mut cluster = Cluster::start(2);
    // Commits are confirmed in order, so after this write the node's header is on disk.
    assert_success(&cluster.nodes[ORIGINAL].run(&["token", "create"]));
    cluster.kill_node(ORIGINAL);
    cluster.add_copy(ORIGINAL);
    cluster
}

/// Makes the copy's data directory look as if it came from another machine.
fn change_machine(cluster: &Cluster) {
    fs::write(cluster.nodes[COPY].dir.join("machine"), "00005e005301").expect("a file");
}

fn assert_success(output: &Output) {
    assert!(output.status.success(), "{}", text(&output.stderr));
}

/// Starts an agent, and waits until the first node lists it as alive at its address.
fn start_member(cluster: &mut Cluster, n: usize) {
    cluster.start_agent(n);
    wait_for_member(cluster, n);
}

fn wait_for_member(cluster: &Cluster, n: usize) {
    let node = &cluster.nodes[n];
    until("the node to be alive at its address", TIMEOUT, || {
        node.json(&["status"]).map_err(|_| node.log())?;
        let rows = cluster.nodes[0].json(&["nodes"])?;
        let is_there = |row: &Value| row["address"] == format!("{}:7400", node.address) && row["state"] == "alive";
        if rows.as_array().into_iter().flatten().any(is_there) { Ok(()) } else { Err(rows.to_string()) }
    });
}

/// Starts an agent that exits as a duplicate.
fn start_duplicate(cluster: &mut Cluster, n: usize) {
    cluster.start_agent(n);
    assert_eq!(cluster.wait_for_exit(n), Some(1));
    assert!(cluster.nodes[n].log().contains("dunlin node separate"), "{}", cluster.nodes[n].log());
}

/// Starts an agent on a data directory that was turned away, and waits until it has said so.
fn start_waiting(cluster: &mut Cluster, n: usize) {
    fs::write(cluster.nodes[n].dir.join("agent.log"), "").expect("a log");
    cluster.start_agent(n);
    until("the agent to stay out", TIMEOUT, || {
        let log = cluster.nodes[n].log();
        if log.contains("dunlin node separate") { Ok(()) } else { Err(log) }
    });
}

/// Runs a decision on the copy, with a configuration that has its address and the original's name.
fn decide(cluster: &Cluster, decision: &str) -> Output {
    let copy = &cluster.nodes[COPY];
    let config = copy.dir.join("dunlin.toml");
    fs::write(&config, format!("name = 'n2'\nbind = '{}:7400'\n", copy.address)).expect("a file");
    copy.run(&["node", decision, "--config", config.to_str().expect("UTF-8")])
}

#[test]
fn copy_stays_out_while_the_original_reboots_and_one_command_separates_it() {
    let mut cluster = cluster_with_copy();
    start_member(&mut cluster, ORIGINAL);
    start_duplicate(&mut cluster, COPY);

    cluster.kill_node(ORIGINAL);
    start_waiting(&mut cluster, COPY);
    let refused = decide(&cluster, "separate");
    assert!(text(&refused.stderr).contains("--token"), "{}", text(&refused.stderr));
    start_member(&mut cluster, ORIGINAL);
    until("the cluster to list the copy", TIMEOUT, || {
        let problems = text(&cluster.nodes[0].run(&["problems"]).stdout);
        let is_listed = problems.contains(&format!("has a copy at {}", cluster.nodes[COPY].address));
        if is_listed && problems.contains("dunlin node separate") { Ok(()) } else { Err(problems) }
    });

    let rows = cluster.nodes[COPY].dir.join("rows");
    fs::write(&rows, "old").expect("a file");
    let separated = decide(&cluster, "separate");
    assert_success(&separated);
    assert!(rows.exists() && text(&separated.stdout).contains(&format!("kept {}", rows.display())));
    let config = fs::read_to_string(cluster.nodes[COPY].dir.join("dunlin.toml")).expect("the file");
    assert!(config.starts_with("# name"), "{config}");
    cluster.wait_for_all_alive();
    until("the problem to end", TIMEOUT, || {
        let problems = text(&cluster.nodes[0].run(&["problems"]).stdout);
        if problems.contains("duplicate-node") { Err(problems) } else { Ok(()) }
    });
}

#[test]
fn copy_is_resumed_only_after_the_other_agent_has_stopped() {
    let mut cluster = cluster_with_copy();
    start_member(&mut cluster, ORIGINAL);
    start_duplicate(&mut cluster, COPY);
    start_waiting(&mut cluster, COPY);
    let refused = decide(&cluster, "resume");
    assert!(text(&refused.stderr).contains("still runs"), "{}", text(&refused.stderr));

    cluster.kill_node(ORIGINAL);
    assert_success(&decide(&cluster, "resume"));
    wait_for_member(&cluster, COPY);
}

/// The copy cannot dial its original, just as when both have the same address.
#[test]
fn copy_on_a_new_machine_learns_from_a_peer_that_its_original_runs() {
    let mut cluster = cluster_with_copy();
    change_machine(&cluster);
    cluster.move_node(ORIGINAL, 101);
    start_member(&mut cluster, ORIGINAL);
    start_duplicate(&mut cluster, COPY);
    let log = cluster.nodes[COPY].log();
    assert!(log.contains(&format!("runs at {}:7400", cluster.nodes[ORIGINAL].address)), "{log}");
}

/// While the original is away, the copy is no different from a restored snapshot.
#[test]
fn copy_runs_without_its_original_and_yields_when_that_returns() {
    let mut cluster = cluster_with_copy();
    change_machine(&cluster);
    start_member(&mut cluster, COPY);
    // A restart gives the copy no better claim, and it keeps the original's address.
    assert_success(&cluster.nodes[COPY].run(&["token", "create"]));
    cluster.kill_node(COPY);
    start_member(&mut cluster, COPY);
    cluster.start_agent(ORIGINAL);
    assert_eq!(cluster.wait_for_exit(COPY), Some(1));
    wait_for_member(&cluster, ORIGINAL);
}
