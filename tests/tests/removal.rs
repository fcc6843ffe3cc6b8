//! Tests `dunlin node rm` on real agents. The node is out at once, its replicas move, it exits with the reason, and it
//! cannot rejoin.

use std::assert_matches;
use std::collections::BTreeSet;
use std::io::Write as _;
use std::os::unix::net::UnixStream;

use dunlin_tests::cluster::{Cluster, TIMEOUT, processes_in, text};
use dunlin_tests::wait::until;
use dunlin_tests::web;
use serde_json::Value;

fn names(cluster: &Cluster, n: usize) -> Result<Vec<String>, String> {
    let rows = cluster.nodes[n].json(&["nodes"])?;
    Ok(rows.as_array().into_iter().flatten().filter_map(|r| r["name"].as_str().map(str::to_owned)).collect())
}

fn error_of(cluster: &Cluster, n: usize, args: &[&str], code: i32) -> String {
    let output = cluster.nodes[n].run(args);
    assert_eq!(output.status.code(), Some(code), "{} {}", text(&output.stdout), text(&output.stderr));
    text(&output.stderr)
}

#[test]
fn removed_node_cannot_rejoin_and_its_replicas_move() {
    let mut cluster = Cluster::start(4);
    let deployed = cluster.deploy(0, &web::compose(4), &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let id = cluster.nodes[3].json(&["status"]).expect("status")["node"].as_str().expect("an id").to_owned();

    let node_key = std::fs::read(cluster.nodes[3].dir.join("keys/node")).expect("its keys");

    // Invalid removals are refused with advice.
    let unknown = error_of(&cluster, 0, &["node", "rm", "n9"], 2);
    assert!(unknown.contains("there is no node n9") && unknown.contains("n1, n2, n3, n4"), "{unknown}");
    let oneself = error_of(&cluster, 0, &["node", "rm", "n1"], 2);
    assert!(oneself.contains("ask another node"), "{oneself}");

    let removed = cluster.nodes[0].json(&["node", "rm", &id[..8], "--ack", "all"]).expect("removed");
    assert_eq!((removed["name"].as_str(), removed["id"].as_str()), (Some("n4"), Some(id.as_str())), "{removed}");
    assert_eq!(removed["durable_on"].as_array().map(Vec::len), Some(3), "{removed}");

    // The removed node stops its workloads, logs the reason, and exits.
    assert_eq!(cluster.wait_for_exit(3), Some(4));
    let log = cluster.nodes[3].log();
    assert!(log.contains("was removed from the cluster") && log.contains("empty --data-dir"), "{log}");
    until("its workloads to stop", TIMEOUT, || match processes_in(&cluster.nodes[3].dir).as_slice() {
        [] => Ok(()),
        left => Err(format!("{left:?}")),
    });
    for n in 0..3 {
        until("three members to remain", TIMEOUT, || match names(&cluster, n)? {
            names if names.len() == 3 && !names.contains(&"n4".to_owned()) => Ok(()),
            names => Err(format!("{names:?}")),
        });
    }
    assert!(cluster.wait_ready(1, 4).iter().all(|row| row["node"] != "n4"), "its work has moved");
    let again = error_of(&cluster, 1, &["node", "rm", "n4"], 2);
    assert!(again.contains("removed already") || again.contains("no node n4"), "{again}");

    // It has deleted the cluster's keys and records. The next boot knows of the removal without any peer.
    let dir = cluster.nodes[3].dir.clone();
    for name in ["keys", "state.redb", "twin"] {
        assert!(!dir.join(name).exists(), "{name}");
    }
    cluster.start_agent(3);
    assert_eq!(cluster.wait_for_exit(3), Some(4));
    assert!(cluster.nodes[3].log().contains("was removed from the cluster; to use this host again"));

    // No token readmits a copy of the node's keys.
    std::fs::remove_file(dir.join("removed")).expect("its mark");
    std::fs::create_dir(dir.join("keys")).expect("a folder");
    std::fs::write(dir.join("keys/node"), node_key).expect("half of its keys");
    cluster.start_agent(3);
    assert_eq!(cluster.wait_for_exit(3), Some(1));
    let log = cluster.nodes[3].log();
    assert!(log.contains("removed permanently") && log.contains("empty data directory"), "{log}");
    assert_eq!(names(&cluster, 0).map(|names| names.len()), Ok(3));
}

/// Checks that the second node lists `name` as the only voter.
fn check_only_voter(cluster: &Cluster, name: &str) -> Result<(), String> {
    let status = cluster.nodes[1].json(&["status"])?;
    if status["voters"] == Value::from(vec![name]) { Ok(()) } else { Err(status["voters"].to_string()) }
}

#[test]
fn new_voters_replaces_the_only_voter_after_its_loss() {
    let mut cluster = Cluster::start(2);
    until("the first node to vote", TIMEOUT, || check_only_voter(&cluster, "n1"));
    cluster.kill_agent(0);
    let early = error_of(&cluster, 1, &["node", "new-voters"], 2);
    assert!(early.contains("1 of 1 voters belong") && early.contains("dunlin node rm"), "{early}");
    let removed = text(&cluster.nodes[1].run(&["node", "rm", "n1"]).stderr);
    assert!(removed.contains("dunlin node new-voters"), "{removed}");
    let unsure = error_of(&cluster, 1, &["node", "new-voters"], 2);
    assert!(unsure.contains("can run twice") && unsure.contains("--lost-are-off"), "{unsure}");
    let named = cluster.nodes[1].run(&["node", "new-voters", "--lost-are-off"]);
    assert!(named.status.success(), "{}", text(&named.stderr));
    until("the other to vote", TIMEOUT, || check_only_voter(&cluster, "n2"));
}

#[test]
fn node_removed_while_down_is_rejected_by_restarted_peers() {
    let mut cluster = Cluster::start(3);
    let deployed = cluster.deploy(0, &web::compose(3), &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    cluster.kill_agent(2);
    let left = processes_in(&cluster.nodes[2].dir);
    assert!(!left.is_empty(), "its workload outlives the agent");
    let removed = cluster.nodes[1].run(&["node", "rm", "n3", "--ack", "all"]);
    assert!(removed.status.success(), "{}", text(&removed.stderr));
    // After a restart, the peers know of the removal only from their disks.
    for n in [0, 1] {
        cluster.kill_agent(n);
        cluster.start_agent(n);
    }
    cluster.start_agent(2);
    assert_eq!(cluster.wait_for_exit(2), Some(4));
    assert!(cluster.nodes[2].log().contains("was removed from the cluster"), "{}", cluster.nodes[2].log());
    assert!(!cluster.nodes[2].dir.join("keys").exists());
    until("its workloads to stop", TIMEOUT, || match processes_in(&cluster.nodes[2].dir).as_slice() {
        [] => Ok(()),
        left => Err(format!("{left:?}")),
    });
    let rows = cluster.wait_ready(0, 3);
    assert!(rows.iter().all(|row| row["node"] != "n3"), "{}", Value::from(rows));
}

#[test]
fn compromised_removal_lists_admitted_nodes_and_revokes_all_tokens() {
    let mut cluster = Cluster::start(3);
    let own = cluster.nodes[0].json(&["token", "create", "--label", "attic"]).expect("a token");
    let other = cluster.nodes[1].json(&["token", "create", "--label", "cellar"]).expect("a token");
    // The first node admitted the others.
    let removed = cluster.nodes[1].json(&["node", "rm", "n1", "--compromised"]).expect("removed");
    let aftermath = &removed["compromised"];
    let revoked = aftermath["tokens_revoked"].as_array().expect("ids");
    assert!(revoked.contains(&own["id"]) && revoked.contains(&other["id"]), "{removed}");
    let admitted: BTreeSet<&str> =
        aftermath["admitted"].as_array().into_iter().flatten().filter_map(|row| row["name"].as_str()).collect();
    assert_eq!(admitted, BTreeSet::from(["n2", "n3"]), "{removed}");
    assert_eq!(cluster.wait_for_exit(0), Some(4));
    assert_eq!(cluster.nodes[1].json(&["token", "ls"]), Ok(Value::Array(Vec::new())));
}

#[test]
fn compromised_removal_rotates_ca_even_if_client_disconnects() {
    let cluster = Cluster::start(3);
    let authority = || cluster.nodes[1].json(&["status"]).map(|status| status["trust"]["authority"].clone());
    let old = authority().expect("an authority");
    let body = r#"{"node": "n1", "compromised": true, "ack": {"nodes": 9}, "timeout_ms": 2000}"#;
    let mut socket = UnixStream::connect(cluster.nodes[1].dir.join("dunlin.sock")).expect("the socket");
    let head = "POST /v1/nodes/remove HTTP/1.1\r\nhost: dunlin";
    write!(socket, "{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).expect("a request");
    until("it to be out", TIMEOUT, || match names(&cluster, 1)? {
        names if names.contains(&"n1".to_owned()) => Err(format!("{names:?}")),
        _ => Ok(()),
    });
    // The write is still waiting for acknowledgements from nodes that do not exist.
    drop(socket);
    until("another authority", TIMEOUT, || match authority()? {
        new if new == old => Err(new.to_string()),
        _ => Ok(()),
    });
}

#[test]
fn name_of_a_reinstalled_host_means_the_live_node_except_for_removal() {
    let mut cluster = Cluster::start(2);
    cluster.kill_node(1);
    let count = |cluster: &Cluster, state: &str| {
        let nodes = cluster.nodes[0].json(&["nodes"])?;
        let rows = nodes.as_array().into_iter().flatten();
        let found = rows.filter(|row| row["name"] == "n2" && row["state"] == state).count();
        if found == 1 { Ok(()) } else { Err(nodes.to_string()) }
    };
    until("the old node to be down", TIMEOUT, || count(&cluster, "down"));
    std::fs::remove_dir_all(&cluster.nodes[1].dir).expect("its disk is lost");
    std::fs::create_dir(&cluster.nodes[1].dir).expect("a new disk");
    cluster.start_agent(1);
    until("the new node to be alive", TIMEOUT, || count(&cluster, "alive"));

    let first = &cluster.nodes[0];
    for args in [&["whatif", "--lose", "node=n2"][..], &["node", "drain", "n2", "--wait"]] {
        let done = first.run(args);
        assert!(done.status.success(), "{args:?}: {}", text(&done.stderr));
    }
    let nodes = first.json(&["nodes"]).expect("nodes");
    let drained: Vec<_> = nodes.as_array().into_iter().flatten().filter(|row| row["drained"] == true).collect();
    assert_matches!(drained.as_slice(), [row] if row["state"] == "alive", "{nodes}");
    let refused = text(&first.run(&["node", "rm", "n2"]).stderr);
    assert!(refused.contains("(alive)") && refused.contains("(down)"), "{refused}");
}
