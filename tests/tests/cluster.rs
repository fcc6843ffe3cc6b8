//! Tests the core features on real processes: deploy, resolve, fail over, and recover from `kill -9` of everything.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_tests::cluster::{Cluster, TIMEOUT, kill9, processes_in, text};
use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::query;
use dunlin_tests::wait::until;
use dunlin_tests::web;
use serde_json::Value;

/// The DNS name of the service that `web::compose` defines.
const NAME: &str = "web.shop.dunlin.internal";

fn owners(rows: &[Value]) -> BTreeSet<(String, String)> {
    rows.iter().map(|r| (r["replica"].to_string(), r["node"].to_string())).collect()
}

#[test]
fn cluster_deploys_resolves_and_fails_over() {
    if !has_program("dig") {
        skip_test("cluster_deploys_resolves_and_fails_over", "no dig here");
        return;
    }
    let mut cluster = Cluster::start(5);
    let deployed = cluster.deploy(2, &web::compose(3), &["--wait"]);
    assert!(deployed.status.success(), "{} {}", text(&deployed.stdout), text(&deployed.stderr));
    let before = cluster.wait_ready(4, 3);
    assert_eq!(before.iter().map(|r| r["node"].to_string()).collect::<BTreeSet<_>>().len(), 3, "one replica per node");
    for n in 0..5 {
        until("A and SRV at every node", TIMEOUT, || check_dns(&cluster, n, 3));
    }

    let victim = (1..5).find(|n| before.iter().any(|r| r["node"] == cluster.nodes[*n].name)).expect("a busy node");
    let name = cluster.nodes[victim].name.clone();
    let address = cluster.nodes[victim].address.to_string();
    cluster.kill_node(victim);
    for n in (0..5).filter(|n| *n != victim) {
        until("the dead address to leave DNS", TIMEOUT, || {
            let found = cluster.dig(n, NAME, "A");
            if found.contains(&address) { Err(format!("{found:?}")) } else { Ok(()) }
        });
        until("DNS to return all replicas again", TIMEOUT, || check_dns(&cluster, n, 3));
    }
    let after = cluster.wait_ready(0, 3);
    let stayed = |rows: &[Value]| owners(rows).into_iter().filter(|(_, n)| !n.contains(&name)).collect::<BTreeSet<_>>();
    assert!(owners(&after).is_superset(&stayed(&before)), "only what must move moves: {before:?} {after:?}");

    cluster.start_agent(victim);
    cluster.wait_for_all_alive();
    assert_eq!(owners(&cluster.wait_ready(victim, 3)), owners(&after), "a returning node takes nothing back");
}

/// Checks for one SRV record per replica and one A record per node that has any. Replicas may share a node: under load,
/// the first node of the ladder can be too slow, and a node that already has a replica takes the lost one.
fn check_dns(cluster: &Cluster, n: usize, replicas: usize) -> Result<(), String> {
    let rows = query::ready(cluster, n, "")?;
    let nodes = rows.iter().map(|row| row["node"].to_string()).collect::<BTreeSet<_>>().len();
    let srv = cluster.dig(n, NAME, "SRV");
    let a = cluster.dig(n, NAME, "A");
    if srv.len() == replicas && a.len() == nodes { Ok(()) } else { Err(format!("SRV {srv:?}, A {a:?} of {rows:?}")) }
}

#[test]
fn workloads_survive_killed_agents_and_killed_cluster_recovers() {
    let mut cluster = Cluster::start(5);
    let deployed = cluster.deploy(0, &web::compose(3), &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let before = cluster.wait_ready(0, 3);
    let workloads = |c: &Cluster, n: usize| -> BTreeSet<u32> {
        let agent = c.nodes[n].pid();
        processes_in(&c.nodes[n].dir).into_iter().filter(|p| Some(*p) != agent).collect()
    };
    let running: Vec<_> = (0..5).map(|n| workloads(&cluster, n)).collect();
    let busy = (0..5).find(|n| !running[*n].is_empty()).expect("a node with work");

    cluster.kill_agent(busy);
    assert_eq!(workloads(&cluster, busy), running[busy], "workloads outlive their agent");
    cluster.start_agent(busy);
    cluster.wait_for_all_alive();
    let after = cluster.wait_ready(busy, 3);
    // Under load, an agent may take longer to start than its peers wait. Only then may its replicas move.
    if !(0..5).any(|n| has_marked_down(&cluster, n, &cluster.nodes[busy].name)) {
        assert_eq!(owners(&after), owners(&before));
        assert_eq!(workloads(&cluster, busy), running[busy], "adopted, not started again");
    }

    let before = cluster.wait_ready(0, 3);
    let running: Vec<_> = (0..5).map(|n| workloads(&cluster, n)).collect();
    for n in 0..5 {
        cluster.kill_agent(n);
    }
    for n in 0..5 {
        cluster.start_agent(n);
    }
    cluster.wait_for_all_alive();
    assert_eq!(owners(&cluster.wait_ready(2, 3)), owners(&before), "all agents killed at once");
    for (n, was) in running.iter().enumerate() {
        assert_eq!(workloads(&cluster, n), *was, "adopted, not started again");
    }

    for n in 0..5 {
        cluster.kill_node(n);
    }
    for n in 0..5 {
        cluster.start_agent(n);
    }
    cluster.wait_for_all_alive();
    let _ready = cluster.wait_ready(0, 3);
}

/// True if node `n` has reported the named node as down.
fn has_marked_down(cluster: &Cluster, n: usize, name: &str) -> bool {
    let events = cluster.nodes[n].json(&["events"]).expect("its events");
    let says = |event: &Value| event["node"] == name && event["text"].as_str().is_some_and(|t| t.starts_with("down"));
    events.as_array().into_iter().flatten().any(says)
}

/// No other member has heard of the new node when the node that admitted it is lost.
#[test]
fn node_stays_member_when_its_admitter_is_lost() {
    let mut cluster = Cluster::start(3);
    for n in [1, 2] {
        cluster.kill_agent(n);
    }
    cluster.add_node();
    until("the newcomer to hold the state", TIMEOUT, || {
        let status = cluster.nodes[3].json(&["status"])?;
        if status["synced"] == true { Ok(()) } else { Err(status.to_string()) }
    });
    cluster.kill_node(0);
    for n in [1, 2] {
        cluster.start_agent(n);
    }
    for node in &cluster.nodes[1..4] {
        until("the three remaining nodes to form one cluster", TIMEOUT, || {
            let rows = node.json(&["nodes"])?;
            let alive = rows.as_array().into_iter().flatten().filter(|row| row["state"] == "alive").count();
            if alive == 3 { Ok(()) } else { Err(format!("{} sees {rows}", node.name)) }
        });
    }
}

#[test]
fn scale_logs_restart_and_remove() {
    let cluster = Cluster::start(3);
    let deployed = cluster.deploy(0, &web::compose(3), &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let scaled = cluster.nodes[1].run(&["scale", "web=5"]);
    assert!(scaled.status.success(), "{}", text(&scaled.stderr));
    let rows = cluster.wait_ready(2, 5);

    let logs = cluster.nodes[0].run(&["logs", "shop/web"]);
    let printed = text(&logs.stdout);
    assert!(logs.status.success(), "{}", text(&logs.stderr));
    assert_eq!(printed.lines().filter(|l| l.contains("listening on http://")).count(), 5, "from every node: {printed}");
    let nobody = cluster.nodes[0].run(&["ps", "wbe"]);
    assert!(text(&nobody.stderr).contains("no replica matches wbe"), "{}", text(&nobody.stderr));

    let row = &rows[0];
    let node = cluster.nodes.iter().find(|n| row["node"] == n.name.as_str()).expect("its node");
    let one = processes_in(&node.dir).into_iter().find(|p| command_line(*p).contains("hello")).expect("a workload");
    kill9(one);
    until("the killed process to run again", TIMEOUT, || {
        let rows = cluster.ps(0)?;
        let restarted = rows.iter().any(|r| r["restarts"].as_u64().unwrap_or(0) > 0 && r["ready"] == true);
        if restarted { Ok(()) } else { Err(Value::from(rows).to_string()) }
    });

    assert!(cluster.nodes[2].run(&["scale", "shop/web=1"]).status.success());
    let before = cluster.wait_ready(1, 1);
    let restarted = cluster.nodes[1].run(&["restart", "shop", "--wait"]);
    let printed = text(&restarted.stdout);
    assert!(restarted.status.success() && printed.contains("shop/web"), "{printed}{}", text(&restarted.stderr));
    assert_ne!(cluster.wait_ready(1, 1)[0]["id"], before[0]["id"], "the replica was restarted");
    let revision = |n: usize| cluster.nodes[n].json(&["rollout", "status"]).expect("a row")[0]["revision"].clone();
    let restarted = revision(1);
    assert!(cluster.deploy(2, &web::compose(1), &["--wait"]).status.success());
    assert_eq!(revision(2), restarted, "the same file again starts nothing");
    let one = cluster.nodes[0].run(&["restart", "web.1"]);
    assert!(text(&one.stderr).contains("dunlin restart shop/web"), "{}", text(&one.stderr));

    assert!(cluster.nodes[1].run(&["rm", "shop"]).status.success());
    until("nothing to run", TIMEOUT, || {
        let rows = cluster.ps(0)?;
        if rows.is_empty() { Ok(()) } else { Err(Value::from(rows).to_string()) }
    });
    until("no process to be left", Duration::from_secs(20), || {
        let left: Vec<_> = cluster
            .nodes
            .iter()
            .flat_map(|n| processes_in(&n.dir))
            .map(command_line)
            .filter(|l| !l.contains(" agent "))
            .collect();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

fn command_line(pid: u32) -> String {
    text(&std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default()).replace('\0', " ")
}
