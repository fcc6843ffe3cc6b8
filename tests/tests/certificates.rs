//! Tests certificate renewal and CA rotation on running agents, and what old certificates and tokens can still do.

use std::os::unix::fs::PermissionsExt as _;

use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::wait::until;
use dunlin_tests::web;
use serde_json::Value;

fn trust(cluster: &Cluster, n: usize) -> Result<Value, String> {
    cluster.nodes[n].json(&["status"]).map(|status| status["trust"].clone())
}

fn events(cluster: &Cluster, n: usize) -> Result<Vec<Value>, String> {
    cluster.nodes[n].json(&["events"]).map(|rows| rows.as_array().cloned().unwrap_or_default())
}

/// Waits until these nodes all trust one CA that is not `old`, and returns it.
fn wait_for_new_authority(cluster: &Cluster, nodes: &[usize], old: &Value) -> Value {
    until("one new authority", TIMEOUT, || {
        let seen = nodes.iter().map(|n| trust(cluster, *n)).collect::<Result<Vec<_>, _>>()?;
        let new = &seen[0]["authority"];
        let moved = |t: &Value| t["authority"] == *new && t["authorities"] == 1 && t["moved"] == nodes.len();
        if new != old && seen.iter().all(moved) { Ok(new.clone()) } else { Err(Value::from(seen).to_string()) }
    })
}

#[test]
fn certificates_renew_before_expiry_without_dropping_links() {
    let mut cluster = Cluster::with_options(3, &["--certificate-lifetime", "12s"]);
    let deployed = cluster.deploy(0, &web::compose(3), &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let label = |what: &str| {
        let labelled = cluster.nodes[0].run(&["node", "label", "n2", what]);
        assert!(labelled.status.success(), "{}", text(&labelled.stderr));
    };
    label("rack=7");
    let firsts: Vec<u64> =
        (0..3).map(|n| trust(&cluster, n).expect("t")["certificate_until_ms"].as_u64().expect("t")).collect();
    // Wait until every initial certificate has expired and has been replaced.
    until("a renewal at each node", TIMEOUT, || {
        for (n, first) in firsts.iter().enumerate() {
            let status = cluster.nodes[n].json(&["status"])?;
            let wall = status["wall_ms"].as_u64();
            let until = status["trust"]["certificate_until_ms"].as_u64();
            if wall <= Some(*first) || until <= wall {
                return Err(status["trust"].to_string());
            }
        }
        Ok(())
    });
    for n in 0..3 {
        let seen = events(&cluster, n).expect("events");
        let bad = |e: &&Value| e["kind"] == "member" && e["text"] != "alive (joined)";
        assert_eq!(seen.iter().find(bad), None, "node {n} never suspected a member");
        assert!(seen.iter().any(|e| e["text"] == "the certificate was renewed"), "node {n} reports the renewal");
        assert_eq!(cluster.nodes[n].json(&["status"]).expect("status")["network"]["links"], 2);
    }
    assert_eq!(cluster.wait_ready(1, 3).len(), 3);
    label("rack-");
    until("the label to be gone", TIMEOUT, || {
        let rows = cluster.nodes[1].json(&["nodes"])?;
        let is_bare = |row: &Value| row["labels"]["rack"].is_null();
        if rows.as_array().is_some_and(|rows| rows.iter().all(is_bare)) { Ok(()) } else { Err(rows.to_string()) }
    });
    // A node that is down until its certificate expires issues a new one when it starts.
    cluster.kill_agent(2);
    let gone = trust(&cluster, 0).expect("t")["certificate_until_ms"].as_u64().expect("a time") + 3_000;
    until("its certificate to expire", TIMEOUT, || {
        let wall = cluster.nodes[0].json(&["status"])?["wall_ms"].as_u64();
        if wall > Some(gone) { Ok(()) } else { Err(format!("{wall:?} of {gone}")) }
    });
    cluster.start_agent(2);
    cluster.wait_for_all_alive();
}

#[test]
fn ca_rotation_reaches_node_that_was_down() {
    let mut cluster = Cluster::start(3);
    let old = trust(&cluster, 0).expect("t")["authority"].clone();
    let outdated = cluster.nodes[0].json(&["token", "create"]).expect("a token");
    cluster.kill_agent(2);
    until("it is down", TIMEOUT, || {
        let rows = cluster.nodes[0].json(&["nodes"])?;
        let down = rows.as_array().into_iter().flatten().any(|r| r["state"] == "down");
        if down { Ok(()) } else { Err(rows.to_string()) }
    });
    // A node that is slow to start may count as down once, which has nothing to do with the rotation.
    let earlier = [0, 1].map(|n| events(&cluster, n).expect("events").len());
    let rotation = cluster.nodes[1].json(&["ca", "rotate"]).expect("a rotation");
    assert_eq!(rotation["from"], old);
    assert!(rotation["tokens_revoked"].as_array().expect("ids").contains(&outdated["id"]), "{rotation}");
    assert_eq!(wait_for_new_authority(&cluster, &[0, 1], &old), rotation["to"]);
    for n in [0, 1] {
        let seen = events(&cluster, n).expect("events");
        let doubt = |e: &&Value| e["kind"] == "member" && e["node"] != "n3";
        assert_eq!(seen.iter().skip(earlier[n]).find(doubt), None, "the running nodes never suspected each other");
        let keys = cluster.nodes[n].dir.join("keys/cluster");
        let mode = std::fs::metadata(&keys).expect("keys").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "only its owner reads the authority's key");
    }
    // The third node returns with an old certificate, which only lets it fetch what it missed.
    cluster.start_agent(2);
    cluster.wait_for_all_alive();
    assert_eq!(wait_for_new_authority(&cluster, &[0, 1, 2], &old), rotation["to"]);
    // Restart all nodes, so that they rely on their disks alone.
    for n in 0..3 {
        cluster.kill_agent(n);
    }
    for n in 0..3 {
        cluster.start_agent(n);
    }
    cluster.wait_for_all_alive();
    assert_eq!(trust(&cluster, 2).expect("t")["authority"], rotation["to"]);
}

#[test]
fn after_compromise_old_tokens_fail_and_new_tokens_work() {
    let mut cluster = Cluster::start(3);
    let old = trust(&cluster, 0).expect("t")["authority"].clone();
    let stolen = cluster.nodes[0].json(&["token", "create"]).expect("a token");
    let key = std::fs::read_to_string(cluster.nodes[2].dir.join("keys/cluster")).expect("its keys");
    let removed = cluster.nodes[0].json(&["node", "rm", "n3", "--compromised"]).expect("removed");
    assert_eq!(cluster.wait_for_exit(2), Some(4));
    let new = wait_for_new_authority(&cluster, &[0, 1], &old);
    assert_eq!(removed["compromised"]["authority"]["to"], new);
    let kept = std::fs::read_to_string(cluster.nodes[0].dir.join("keys/cluster")).expect("keys");
    let line = |text: &str| text.lines().find(|line| line.starts_with("ca-key ")).map(str::to_owned);
    assert!(line(&key).is_some() && line(&key) != line(&kept), "the authority has a new key");

    // The host is reinstalled. The old token is rejected, and a new one works.
    std::fs::remove_dir_all(&cluster.nodes[2].dir).expect("wiped");
    std::fs::create_dir_all(&cluster.nodes[2].dir).expect("an empty directory");
    cluster.set_token(stolen["token"].as_str().expect("its text"));
    cluster.start_agent(2);
    assert_eq!(cluster.wait_for_exit(2), Some(1));
    assert!(cluster.nodes[2].log().contains("another cluster"), "{}", cluster.nodes[2].log());
    let token = cluster.nodes[1].json(&["token", "create"]).expect("a token");
    cluster.set_token(token["token"].as_str().expect("its text"));
    cluster.start_agent(2);
    cluster.wait_for_all_alive();
    assert_eq!(trust(&cluster, 2).expect("t")["authority"], new);
}
