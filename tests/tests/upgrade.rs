//! `dunlin upgrade` with real agents, each on its own copy of the binary.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use dunlin_tests::cluster::{Cluster, TIMEOUT, processes_in, text};
use dunlin_tests::env::dunlin;
use dunlin_tests::upgrade::{Binaries, is_same_binary, under_load, workload_processes};
use dunlin_tests::wait::until;
use dunlin_tests::web;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

/// Starts a cluster with one replica on each node. The service is global, so that no node can take over a replica if a
/// loaded machine makes a restart slow.
fn start(nodes: usize) -> (Binaries, Cluster, Vec<Value>) {
    let binaries = Binaries::install(dunlin(), nodes);
    let cluster = binaries.start_cluster();
    let deployed = cluster.deploy(0, &web::compose(1).replace("replicas: 1", "mode: global"), &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let replicas = cluster.wait_ready(0, nodes);
    (binaries, cluster, replicas)
}

/// Runs the command at the first node, and returns its JSON document.
fn upgrade(cluster: &Cluster, file: &Path, options: &[&str]) -> Value {
    let output = cluster.nodes[0].dunlin(&["upgrade", "--json"]).arg(file).args(options).output().expect("dunlin");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output.stderr)));
    assert_eq!(output.status.code(), Some(i32::from(report["ok"] != true)), "{report}");
    report
}

fn spawn_upgrade(cluster: &Cluster, file: &Path, options: &[&str]) -> Child {
    cluster.nodes[0].dunlin(&["upgrade"]).arg(file).args(options).stdout(Stdio::null()).spawn().expect("dunlin")
}

fn assert_outcomes(report: &Value, expected: &str) {
    let describe = |node: &Value| format!("{} {}", node["node"], node["outcome"]).replace('"', "");
    let outcomes: Vec<String> = report["nodes"].as_array().expect("nodes").iter().map(describe).collect();
    assert_eq!(outcomes.join(", "), expected, "{report:#}");
}

fn assert_detail(report: &Value, position: usize, expected: &str) {
    assert!(report["nodes"][position]["detail"].to_string().contains(expected), "{report:#}");
}

/// Checks that a node's first process runs this binary, that the binary is installed, and that nothing is staged.
fn assert_runs(binaries: &Binaries, cluster: &Cluster, n: usize, binary: &Path) {
    let running = PathBuf::from(format!("/proc/{}/exe", cluster.nodes[n].pid().expect("an agent")));
    assert!(is_same_binary(&running, binary), "node {n} runs another binary");
    assert!(is_same_binary(&binaries.installed[n], binary), "node {n} has another binary installed");
    assert_eq!(fs::read_dir(binaries.installed[n].parent().expect("a directory")).expect("files").count(), 1);
}

fn restart_with(cluster: &mut Cluster, n: usize, options: &[&str]) {
    cluster.kill_agent(n);
    cluster.set_options(options);
    cluster.start_agent(n);
    cluster.wait_for_all_alive();
}

fn wait_for_trial(cluster: &Cluster, n: usize) {
    until("the trial", TIMEOUT, || {
        let log = fs::read_to_string(cluster.nodes[n].dir.join("agent.log")).unwrap_or_default();
        if log.contains("on trial") { Ok(()) } else { Err(cluster.nodes[n].log()) }
    });
}

#[test]
fn interrupted_upgrade_is_completed_under_load_without_disturbing_workloads() {
    let (binaries, cluster, replicas) = start(2);
    let new = binaries.copy_of(dunlin(), "new");
    let before = workload_processes(&cluster);
    assert_eq!(before.len(), 4, "a keeper and a workload on each node");
    under_load(&replicas, || {
        let mut interrupted = spawn_upgrade(&cluster, &new, &["--node", "n2"]);
        wait_for_trial(&cluster, 1);
        interrupted.kill().expect("SIGKILL");
        interrupted.wait().expect("its exit status");

        let report = upgrade(&cluster, &new, &["--all"]);
        assert_outcomes(&report, "n2 current, n1 upgraded");
        assert_detail(&report, 1, "1 replica(s) adopted");
    });
    assert_eq!(workload_processes(&cluster), before);
    for n in 0..2 {
        assert_runs(&binaries, &cluster, n, &new);
        assert!(is_same_binary(&cluster.nodes[n].dir.join("upgrade/previous"), &binaries.path("old")));
    }
}

#[test]
fn failure_on_one_node_makes_the_upgraded_nodes_go_back() {
    let (binaries, mut cluster, replicas) = start(2);
    // The running agent has read its configuration already. The new one rejects it, on this node only.
    let config = binaries.path("dunlin.toml");
    fs::write(&config, "").expect("a file");
    restart_with(&mut cluster, 0, &["--config", config.to_str().expect("a path")]);
    fs::write(&config, "obsolete-key = 1").expect("a file");

    let new = binaries.copy_of(dunlin(), "new");
    let before = workload_processes(&cluster);
    under_load(&replicas, || {
        let report = upgrade(&cluster, &new, &["--all"]);
        assert_outcomes(&report, "n2 reverted, n1 failed");
        assert_detail(&report, 1, "exit status: 2");
    });
    assert_eq!(workload_processes(&cluster), before);
    (0..2).for_each(|n| assert_runs(&binaries, &cluster, n, &binaries.path("old")));
}

#[test]
fn node_goes_back_by_itself_if_the_new_agent_crashes_or_hangs() {
    let (binaries, cluster, replicas) = start(2);
    let before = workload_processes(&cluster);
    under_load(&replicas, || {
        let report = upgrade(&cluster, &binaries.broken("crashes", "abort()"), &["--all"]);
        assert_outcomes(&report, "n2 failed, n1 untouched");
        assert_detail(&report, 0, "SIGABRT");

        let report = upgrade(&cluster, &binaries.broken("hangs", "pause()"), &["--all", "--timeout", "2"]);
        assert_outcomes(&report, "n2 failed, n1 untouched");
        assert_detail(&report, 0, "the agent does not answer");
    });
    assert_eq!(workload_processes(&cluster), before);
    (0..2).for_each(|n| assert_runs(&binaries, &cluster, n, &binaries.path("old")));
}

#[test]
fn second_upgrade_is_refused_and_a_killed_trial_leaves_the_old_binary() {
    let binaries = Binaries::install(dunlin(), 3);
    let mut cluster = binaries.start_cluster();
    let hangs = binaries.broken("hangs", "pause()");
    let mut first = spawn_upgrade(&cluster, &hangs, &["--node", "n3"]);
    wait_for_trial(&cluster, 2);
    for node in &cluster.nodes[..2] {
        let second = node.dunlin(&["upgrade"]).arg(&hangs).output().expect("dunlin");
        assert!(text(&second.stderr).contains("another upgrade is running"), "{second:?}");
    }

    cluster.kill_agent(2);
    until("the agent on trial to die with its supervisor", TIMEOUT, || {
        let left = processes_in(&cluster.nodes[2].dir);
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
    cluster.start_agent(2);
    assert_eq!(first.wait().expect("its exit status").code(), Some(1));
    assert_runs(&binaries, &cluster, 2, &binaries.path("old"));
}

#[test]
fn sigterm_during_a_trial_stops_both_agents_and_installs_nothing() {
    let binaries = Binaries::install(dunlin(), 1);
    let mut cluster = binaries.start_cluster();
    let mut command = spawn_upgrade(&cluster, &binaries.broken("hangs", "pause()"), &[]);
    until("the child", TIMEOUT, || {
        let agents = processes_in(&cluster.nodes[0].dir);
        let is_staged = |pid: &u32| {
            fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|exe| exe.extension() == Some("new".as_ref()))
        };
        if agents.iter().any(is_staged) { Ok(()) } else { Err(cluster.nodes[0].log()) }
    });
    command.kill().expect("SIGKILL");
    command.wait().expect("its exit status");
    let agent = Pid::from_raw(cluster.nodes[0].pid().expect("an agent").cast_signed());
    kill(agent, Signal::SIGTERM).expect("SIGTERM");
    assert_eq!(cluster.wait_for_exit(0), Some(0));
    assert_eq!(processes_in(&cluster.nodes[0].dir), Vec::<u32>::new());
    assert!(is_same_binary(&binaries.installed[0], &binaries.path("old")));
}

#[test]
fn unsuitable_file_and_refusing_agent_restart_nothing() {
    let binaries = Binaries::install(dunlin(), 2);
    let mut cluster = binaries.start_cluster();
    let generation = |cluster: &Cluster| cluster.nodes[1].json(&["status"]).expect("a status")["generation"].clone();
    let before = generation(&cluster);

    let script = binaries.path("script");
    fs::write(&script, "#!/bin/sh\necho dunlin 0.1.0\n").expect("a file");
    let refused = cluster.nodes[0].dunlin(&["upgrade", "--all"]).arg(&script).output().expect("dunlin");
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");

    let report = upgrade(&cluster, Path::new("/bin/true"), &["--all"]);
    assert_outcomes(&report, "n2 failed, n1 untouched");
    assert_detail(&report, 0, "does not run as dunlin");

    let report = upgrade(&cluster, &binaries.too_old(), &["--all", "--unit", "dunlin.service"]);
    assert_outcomes(&report, "n2 failed, n1 untouched");
    assert_detail(&report, 0, "the file is dunlin 0.4.0");

    let foreign = binaries.path("foreign");
    let mut content = fs::read("/bin/true").expect("a program");
    content[18..20].copy_from_slice(&243_u16.to_le_bytes());
    fs::write(&foreign, content).expect("a file");
    assert_detail(&upgrade(&cluster, &foreign, &["--all"]), 0, "built for riscv");
    assert_eq!(generation(&cluster), before);

    restart_with(&mut cluster, 0, &["--upgrades", "off"]);
    restart_with(&mut cluster, 1, &["--upgrades", "local"]);
    assert_outcomes(&upgrade(&cluster, &foreign, &["--all"]), "n2 refused, n1 refused");
    let local = cluster.nodes[1].dunlin(&["upgrade"]).arg(&foreign).output().expect("dunlin");
    assert!(text(&local.stderr).contains("built for riscv"), "the local order is accepted: {local:?}");
    (0..2).for_each(|n| assert_runs(&binaries, &cluster, n, &binaries.path("old")));
}
