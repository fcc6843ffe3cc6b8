//! Tests writes on real agents: which disks acknowledge them, and how concurrent writes are shown and resolved.

use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::env::{has_namespaces, skip_test};
use dunlin_tests::wait::until;
use serde_json::Value;

/// An idle service at `version`. `more` is appended, for example a second service.
fn compose(replicas: u32, version: &str, more: &str) -> String {
    format!(
        "services:
  web:
    command: sleep 100000
    environment: {{VERSION: \"{version}\"}}
    stop_grace_period: 1s
    deploy: {{replicas: {replicas}, resources: {{reservations: {{cpus: '0.05', memory: 8M}}}}}}
{more}"
    )
}

const CACHE: &str = "  cache:
    command: sleep 100001
    deploy: {resources: {reservations: {cpus: '0.05', memory: 8M}}}
";

/// Waits until every node shows the same `count` conflicts, and returns the rows.
fn conflicts(cluster: &Cluster, count: usize) -> Vec<Value> {
    until("every node to show the same conflicts", TIMEOUT, || {
        let rows: Vec<Value> =
            cluster.nodes.iter().map(|node| node.json(&["conflicts"])).collect::<Result<_, String>>()?;
        let first = rows.first().and_then(Value::as_array).cloned().unwrap_or_default();
        let same = rows.iter().all(|row| row.as_array() == Some(&first));
        if same && first.len() == count { Ok(first) } else { Err(Value::from(rows).to_string()) }
    })
}

#[test]
fn deploys_across_partition_conflict_and_can_be_resolved() {
    if !has_namespaces() {
        skip_test("deploys_across_partition_conflict_and_can_be_resolved", "network namespaces need root");
        return;
    }
    let cluster = Cluster::start_on_network(2);
    let network = cluster.network.as_ref().expect("a network");
    assert!(cluster.deploy(0, &compose(1, "1", ""), &["--wait", "--ack", "all"]).status.success());
    network.cut(&[0], &[1]);
    let lonely = cluster.deploy(0, &compose(1, "2", CACHE), &["--ack", "2", "--timeout", "1"]);
    assert_eq!(lonely.status.code(), Some(3), "{}", text(&lonely.stdout));
    assert!(text(&lonely.stdout).contains("saved on only 1 of 2 nodes: n1"), "{}", text(&lonely.stdout));
    assert_eq!(cluster.deploy(1, &compose(2, "3", ""), &["--ack", "2", "--timeout", "1"]).status.code(), Some(3));
    network.heal();

    let rows = conflicts(&cluster, 2);
    let user = std::process::Command::new("id").arg("-un").output().expect("id").stdout;
    let web = rows.iter().find(|row| row["what"] == "shop/web").expect("the service");
    let [winner, other] = [&web["versions"][0], &web["versions"][1]];
    assert_eq!((&winner["node"], &other["node"]), (&"n2".into(), &"n1".into()), "written last: {web}");
    assert_eq!(winner["author"], text(user.trim_ascii()));
    assert!(other["difference"].to_string().contains("spec.environment.VERSION"), "{other}");
    let shown = text(&cluster.nodes[0].run(&["conflicts"]).stdout);
    assert!(shown.contains("dunlin conflicts resolve shop/web --keep 1"), "{shown}");
    for node in &cluster.nodes {
        let services = node.json(&["services"]).expect("services");
        assert_eq!(services.as_array().map(Vec::len), Some(1), "the last deploy has no cache: {services}");
        assert_eq!(services[0]["replicas_wanted"], 2);
    }

    let settled = cluster.nodes[0].run(&["conflicts", "resolve", "shop", "--keep", "2", "--ack", "all"]);
    assert!(settled.status.success(), "{}", text(&settled.stderr));
    conflicts(&cluster, 0);
    for node in &cluster.nodes {
        let services = node.json(&["services"]).expect("services");
        let wanted: Vec<_> = services.as_array().into_iter().flatten().map(|row| &row["replicas_wanted"]).collect();
        assert_eq!(wanted, [1, 1], "web and cache as the first node deployed them: {services}");
    }
    let again = cluster.nodes[0].run(&["conflicts", "resolve", "shop", "--keep", "2"]);
    assert_eq!(again.status.code(), Some(2), "{}", text(&again.stderr));
}

#[test]
fn write_reports_nodes_where_it_is_durable() {
    let mut cluster = Cluster::start(3);
    let deployed = cluster.deploy(0, &compose(1, "1", ""), &["--json"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let written: Value = serde_json::from_slice(&deployed.stdout).expect("a document");
    assert_eq!(written["wanted"], 2, "by default a second node must acknowledge");
    assert!(written["durable_on"][0] == "n1" && written["durable_on"][1].is_string(), "{written}");
    for ack in ["3", "all"] {
        let scaled = text(&cluster.nodes[1].run(&["scale", "web=2", "--ack", ack]).stdout);
        assert!(scaled.starts_with("web scaled to 2") && scaled.ends_with("change saved on 3 nodes\n"), "{scaled}");
    }
    assert_eq!(cluster.nodes[0].run(&["scale", "web=1", "--ack", "0"]).status.code(), Some(2));

    cluster.kill_agent(1);
    cluster.kill_agent(2);
    let late = cluster.nodes[0].run(&["scale", "web=3", "--ack", "3", "--timeout", "1"]);
    assert_eq!(late.status.code(), Some(3));
    assert!(text(&late.stdout).contains("saved on only 1 of 3 nodes: n1"), "{}", text(&late.stdout));
    until("both to count as down", TIMEOUT, || {
        let status = cluster.nodes[0].json(&["status"])?;
        if status["members"]["down"] == 2 { Ok(()) } else { Err(status["members"].to_string()) }
    });
    let alone = cluster.nodes[0].run(&["scale", "web=2"]);
    assert!(alone.status.success() && text(&alone.stdout).contains("saved on 1 node"), "{}", text(&alone.stdout));

    cluster.start_agent(1);
    cluster.start_agent(2);
    cluster.wait_for_all_alive();
    until("the last write to reach all nodes", TIMEOUT, || {
        let wanted = |n: usize| cluster.nodes[n].json(&["services"]).map(|rows| rows[0]["replicas_wanted"].clone());
        let all = [wanted(0)?, wanted(1)?, wanted(2)?];
        if all.iter().all(|n| *n == 2) { Ok(()) } else { Err(format!("{all:?}")) }
    });
}

#[test]
fn wait_fails_and_names_the_deploy_that_overtook_it() {
    let cluster = Cluster::start(2);
    let never_placed =
        "services: {web: {command: sleep 100000, deploy: {placement: {constraints: [node.labels.a==b]}}}}";
    std::thread::scope(|scope| {
        let first = scope.spawn(|| cluster.deploy(0, never_placed, &["--wait", "--timeout", "120"]));
        until("the first deploy to reach the other node", TIMEOUT, || {
            let rows = cluster.nodes[1].json(&["services"])?;
            if rows[0].is_null() { Err(rows.to_string()) } else { Ok(()) }
        });
        assert!(cluster.deploy(1, &compose(1, "2", ""), &["--wait"]).status.success());
        let first = first.join().expect("the command exits");
        let printed = text(&first.stderr);
        assert_eq!(first.status.code(), Some(1), "{printed}");
        assert!(printed.contains("shop/web was superseded by revision") && printed.contains("on n2"), "{printed}");
    });
}

#[test]
fn second_project_in_a_folder_of_the_same_name_needs_replace() {
    let cluster = Cluster::start(1);
    let root = tempfile::tempdir().expect("a folder");
    let deploy = |project: &str, more: &[&str]| {
        let file = root.path().join(project).join("deploy/compose.yaml");
        std::fs::create_dir_all(file.parent().expect("it has a folder")).expect("a folder");
        std::fs::write(&file, format!("services: {{{project}: {{command: sleep 100000}}}}")).expect("a file");
        let output = cluster.nodes[0].run(&[&["deploy", "-f", &file.display().to_string()], more].concat());
        (output.status.code(), text(&output.stderr))
    };
    assert_eq!(deploy("billing", &[]).0, Some(0));
    let (code, printed) = deploy("blog", &[]);
    assert_eq!(code, Some(2), "{printed}");
    assert!(printed.contains("billing/deploy on n1") && printed.contains("blog/deploy on n1"), "{printed}");
    let (code, printed) = deploy("blog", &["--replace"]);
    assert_eq!(code, Some(0), "{printed}");
    assert!(printed.contains("stopped and removed: billing"), "{printed}");
}

#[test]
fn deploy_of_a_file_without_replicas_keeps_the_scaled_count() {
    let cluster = Cluster::start(1);
    let file = |seconds: u32| format!("services: {{web: {{command: sleep {seconds}}}}}");
    assert!(cluster.deploy(0, &file(100_000), &[]).status.success());
    assert!(cluster.nodes[0].run(&["scale", "web=2"]).status.success());
    assert!(cluster.deploy(0, &file(100_001), &[]).status.success());
    assert_eq!(cluster.nodes[0].json(&["services"]).expect("services")[0]["replicas_wanted"], 2);
}
