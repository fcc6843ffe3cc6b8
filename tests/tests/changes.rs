//! Tests the stream of changes, the problems and the measured usage, on real agents.

use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::viewer::{Received, Viewer};
use dunlin_tests::wait::until;
use dunlin_tests::{large, query};
use serde_json::Value;

const IDLE: &str = "command: sleep 100000";

fn deploy(cluster: &Cluster, services: &[String], more: &[&str]) {
    let deployed = cluster.deploy(0, &format!("services:\n  {}\n", services.join("\n  ")), more);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
}

fn run(cluster: &Cluster, words: &str) {
    let output = cluster.nodes[0].run(&words.split(' ').collect::<Vec<_>>());
    assert!(output.status.success(), "{words}: {}", text(&output.stderr));
}

/// Waits until each table of the viewer equals its listing on the first node.
fn wait_until_equal(cluster: &Cluster, viewer: &Viewer, after: &str) -> Received {
    let sorted = |rows: &[Value]| {
        let mut rows: Vec<String> = rows.iter().map(Value::to_string).collect();
        rows.sort();
        rows
    };
    viewer.until(&format!("the stream to equal the listings after {after}"), |received| {
        for topic in ["problems", "nodes", "stacks", "services", "allocations", "rollouts", "events"] {
            let listed = query::agent(cluster, 0, topic)?;
            let listed = sorted(listed.as_array().expect("a list"));
            let streamed = sorted(&received.rows(topic));
            if listed != streamed {
                return Err(format!("{topic}: listed {listed:#?}, streamed {streamed:#?}"));
            }
        }
        Ok(received)
    })
}

/// Waits for the problem with this reason and subject.
fn wait_for_problem(viewer: &Viewer, reason: &str, subject: &str, count: u64) -> Value {
    viewer.until(&format!("{reason} of {subject}"), |received| {
        let rows = received.rows("problems");
        let found =
            rows.iter().find(|row| row["reason"] == reason && row["subject"] == subject && row["count"] == count);
        found.cloned().ok_or_else(|| format!("{rows:#?}"))
    })
}

fn wait_for_no_problems(viewer: &Viewer) {
    viewer
        .until("no problems", |received| received.rows("problems").first().map_or(Ok(()), |row| Err(row.to_string())));
}

fn read_log(cluster: &Cluster, problem: &Value) -> String {
    let words: Vec<&str> = problem["remedy"].as_str().expect("a remedy").split(' ').skip(1).collect();
    text(&cluster.nodes[0].run(&words).stdout)
}

#[test]
fn stream_equals_the_listings_after_each_kind_of_change() {
    let mut cluster = Cluster::start(3);
    let viewer = Viewer::open(&cluster.nodes[0], "");
    let services = |version: u32| {
        [
            format!("web: {{{IDLE}, environment: {{V: '{version}'}}, deploy: {{replicas: 3}}}}"),
            format!("each: {{{IDLE}, deploy: {{mode: global}}}}"),
            "once: {command: 'true', deploy: {mode: replicated-job, replicas: 2}}".to_owned(),
        ]
    };
    deploy(&cluster, &services(1), &["--wait"]);
    wait_until_equal(&cluster, &viewer, "a deploy");
    wait_for_no_problems(&viewer);
    deploy(&cluster, &services(2), &["--wait"]);
    wait_until_equal(&cluster, &viewer, "an update");
    for command in ["scale shop/web=5", "node label n2 rack=7", "node drain n2 --wait", "node undrain n2"] {
        run(&cluster, command);
        wait_until_equal(&cluster, &viewer, command);
    }
    cluster.kill_node(2);
    let lost = wait_for_problem(&viewer, "node-down", "n3", 1);
    assert!(lost["since_ms"].is_u64() && lost["severity"] == "error", "{lost}");
    wait_until_equal(&cluster, &viewer, "the loss of a node");
    run(&cluster, "rm shop");
    let received = wait_until_equal(&cluster, &viewer, "a removal");
    assert!(received.rows("services").is_empty());
    assert_eq!(received.resets, 1);
}

#[test]
fn reconnect_gets_only_the_missed_rows_and_a_new_agent_resets() {
    let mut cluster = Cluster::start(1);
    deploy(&cluster, &[format!("a: {{{IDLE}}}"), format!("b: {{{IDLE}}}")], &["--wait"]);
    let before = wait_until_equal(&cluster, &Viewer::open(&cluster.nodes[0], ""), "a deploy");
    run(&cluster, "scale shop/a=0");
    let resumed = wait_until_equal(&cluster, &Viewer::resume(&cluster.nodes[0], before), "a reconnect");
    assert_eq!(resumed.resets, 0);
    assert!(resumed.sent.iter().any(|(_, key)| key == "shop/a"), "{:?}", resumed.sent);
    assert!(resumed.sent.iter().all(|(topic, key)| topic != "services" || key != "shop/b"), "{:?}", resumed.sent);

    cluster.kill_agent(0);
    cluster.start_agent(0);
    cluster.wait_for_all_alive();
    assert_eq!(wait_until_equal(&cluster, &Viewer::resume(&cluster.nodes[0], resumed), "a restart").resets, 1);

    let only = Viewer::open(&cluster.nodes[0], "?topics=nodes").until("the nodes", Ok);
    assert_eq!(only.tables.keys().collect::<Vec<_>>(), ["nodes"]);
    let refused = query::agent(&cluster, 0, "changes?topics=nodes,racks").expect("an error document");
    assert_eq!(refused["error"], "'racks' is not a topic");
}

#[test]
fn each_fault_of_a_service_is_one_problem_that_leads_to_its_log() {
    let cluster = Cluster::start(2);
    let viewer = Viewer::open(&cluster.nodes[0], "?topics=problems");
    let dies = "command: [sh, -c, 'echo no database; exit 3']";
    let services = [
        format!("loop: {{{dies}, deploy: {{replicas: 3, restart_policy: {{delay: 500ms}}}}}}"),
        format!("once: {{{dies}, restart: 'no'}}"),
        format!("twice: {{{dies}, deploy: {{restart_policy: {{delay: 100ms, max_attempts: 1}}}}}}"),
        format!("job: {{{dies}, deploy: {{mode: replicated-job, restart_policy: {{condition: none}}}}}}"),
        format!("sick: {{{IDLE}, healthcheck: {{test: [CMD, 'false'], interval: 200ms, retries: 1}}}}"),
        format!("huge: {{{IDLE}, deploy: {{replicas: 50, resources: {{reservations: {{cpus: '64'}}}}}}}}"),
        format!("fine: {{{IDLE}}}"),
    ];
    deploy(&cluster, &services, &[]);
    wait_for_problem(&viewer, "unhealthy", "shop/sick", 1);
    for (reason, service, count) in [("crash-loop", "loop", 3), ("replica-failed", "once", 1), ("job-failed", "job", 1)]
    {
        let problem = wait_for_problem(&viewer, reason, &format!("shop/{service}"), count);
        assert_eq!(problem["exit_code"], 3, "{problem}");
        assert!(problem["since_ms"].is_u64() && problem["allocation"].is_string(), "{problem}");
        assert!(read_log(&cluster, &problem).contains("no database"), "{problem}");
    }
    let given_up = wait_for_problem(&viewer, "start-failed", "shop/twice", 1);
    assert!(given_up["previous"] == true && read_log(&cluster, &given_up).contains("no database"), "{given_up}");
    let unplaced = wait_for_problem(&viewer, "unplaced", "shop/huge", 50);
    assert!(unplaced["text"].as_str().is_some_and(|text| text.starts_with("50 replicas have no node: ")), "{unplaced}");

    let listed = query::agent(&cluster, 0, "problems").expect("problems");
    assert!(listed.as_array().expect("a list").is_sorted_by_key(|row| row["rank"].as_u64()), "{listed}");
    assert!(!listed.to_string().contains("shop/fine"), "{listed}");
    deploy(&cluster, &services[6..], &[]);
    wait_for_no_problems(&viewer);
}

#[test]
fn failed_update_is_a_problem_that_names_the_failed_run() {
    let cluster = Cluster::start(1);
    let viewer = Viewer::open(&cluster.nodes[0], "?topics=problems");
    let service = |name: &str, command: &str, action: &str| {
        format!("{name}: {{{command}, deploy: {{replicas: 2, update_config: {{failure_action: {action}}}}}}}")
    };
    let services = |command: &str| [service("back", command, "rollback"), service("halt", command, "pause")];
    deploy(&cluster, &services(IDLE), &[]);
    let _ready = cluster.wait_ready(0, 4);
    deploy(&cluster, &services("command: [sh, -c, 'exit 4']"), &[]);
    for (reason, service) in [("rolled-back", "shop/back"), ("rollout-failed", "shop/halt")] {
        let problem = wait_for_problem(&viewer, reason, service, 1);
        assert!(problem["exit_code"] == 4 && problem["allocation"].is_string(), "{problem}");
    }
}

#[test]
fn usage_comes_from_the_node_that_runs_the_replica() {
    let cluster = Cluster::start(2);
    deploy(&cluster, &[format!("each: {{{IDLE}, deploy: {{mode: global}}}}")], &[]);
    let remote = cluster.wait_ready(0, 2).into_iter().find(|row| row["node"] == "n2").expect("a replica on n2");
    until("a sample from each node", 2 * TIMEOUT, || {
        let rows = query::agent(&cluster, 0, "usage")?;
        if rows.as_array().is_some_and(|rows| rows.len() == 2) { Ok(()) } else { Err(rows.to_string()) }
    });
    let path = format!("usage?nodes={}", remote["node_id"].as_str().expect("an id"));
    let rows = query::agent(&cluster, 0, &path).expect("usage");
    assert!(rows[0]["allocation"] == remote["id"] && rows[1].is_null(), "{rows}");
    assert!(rows[0]["memory_bytes"].as_u64() > Some(0), "{rows}");
    assert_eq!(query::agent(&cluster, 0, "usage?nodes=n2").expect("an error")["reason"], "invalid-parameter");
}

#[test]
fn simulated_cluster_gives_a_stream_with_its_problems() {
    let mut received = Received::default();
    received.read(large::stream_text(20).lines().map(str::to_owned), |_| {});
    assert_eq!(received.rows("nodes").len(), 20);
    assert!(received.rows("allocations").len() >= 200);
    let reasons: Vec<Value> = received.rows("problems").iter().map(|row| row["reason"].clone()).collect();
    assert_eq!(reasons, ["crash-loop", "node-down", "unplaced"]);
}
