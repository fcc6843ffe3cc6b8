//! The lifecycle of one agent: its name, duplicate nodes, stale or missing state, signals, and the watchdog.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use dunlin_tests::cluster::{Cluster, TIMEOUT, processes_in, text};
use dunlin_tests::env::{dunlin, has_faults, skip_test};
use dunlin_tests::wait::until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

/// The agent of a single-node cluster, started with few options as a user would. Dropping it kills the agent.
struct SingleNode {
    dir: TempDir,
    address: Ipv4Addr,
    agent: Option<Child>,
}

impl SingleNode {
    fn new(last: u8) -> Self {
        let block = 100 + u8::try_from(std::process::id() % 100).expect("below 100");
        let dir = TempDir::with_prefix("dunlin-test-").expect("a directory");
        Self { dir, address: Ipv4Addr::new(127, block, 251, last), agent: None }
    }

    fn run(&self, args: &[&str]) -> Output {
        let mut command = Command::new(dunlin());
        command.arg("--data-dir").arg(self.dir.path()).args(args).env_remove("DUNLIN_TOKEN");
        command.stdin(Stdio::null()).output().expect("dunlin runs")
    }

    fn start(&mut self, more: &[&str]) {
        let mut command = Command::new(dunlin());
        command.arg("--data-dir").arg(self.dir.path()).arg("agent").args(more);
        command.args(["--bind", &format!("{}:7400", self.address), "--dns", &format!("{}:7453", self.address)]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        self.agent = Some(command.spawn().expect("an agent"));
    }

    fn stop(&mut self) {
        if let Some(mut agent) = self.agent.take() {
            agent.kill().expect("SIGKILL");
            agent.wait().expect("its exit status");
        }
    }

    /// Waits until the agent has this name and has persisted it. The name goes into the commit that follows adoption.
    /// Commits are confirmed in order, so an acknowledged later write proves that the name is on disk.
    fn wait_named(&self, name: &str) {
        until(&format!("the name {name}"), TIMEOUT, || {
            let output = self.run(&["status", "--json"]);
            let status: Value = serde_json::from_slice(&output.stdout).map_err(|_| text(&output.stderr))?;
            if status["name"] == name && status["adopted"] == true { Ok(()) } else { Err(status.to_string()) }
        });
        let written = self.run(&["token", "create"]);
        assert!(written.status.success(), "{}", text(&written.stderr));
    }
}

impl Drop for SingleNode {
    fn drop(&mut self) {
        self.stop();
    }
}

#[test]
fn node_keeps_its_name_across_restarts() {
    let mut node = SingleNode::new(1);
    let made = node.run(&["init", "--name", "oslo"]);
    assert!(made.status.success(), "{}", text(&made.stderr));
    node.start(&[]);
    node.wait_named("oslo");
    node.stop();
    node.start(&["--name", "bergen"]);
    node.wait_named("bergen");
    node.stop();
    node.start(&[]);
    node.wait_named("bergen");
}

const SLEEPERS: &str = "
services:
  web:
    command: sleep 1000
    deploy: {replicas: 3}
";

/// One replica on each node. No other node takes it over, however long an agent is silent.
const GLOBAL_SERVICE: &str = "
services:
  web:
    command: sleep 1000
    deploy: {mode: global}
";

fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status().expect("cp");
    assert!(status.success());
}

fn state_hash(cluster: &Cluster, n: usize) -> Result<Value, String> {
    cluster.nodes[n].json(&["status"]).map(|status| status["state_hash"].clone())
}

#[test]
fn duplicate_node_refuses_to_start_while_original_runs() {
    let cluster = Cluster::start(2);
    let deployed = cluster.deploy(0, GLOBAL_SERVICE, &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    assert_eq!(cluster.wait_ready(1, 2).len(), 2);
    let running = processes_in(&cluster.nodes[1].dir);
    let copied = TempDir::new().expect("a directory");
    let data = copied.path().join("data");
    copy(&cluster.nodes[1].dir, &data);
    let generation = |c: &Cluster| c.nodes[1].json(&["status"]).map(|status| status["generation"].clone());
    let before = generation(&cluster);
    let own = |port: u16| format!("{}:{port}", cluster.nodes[1].address);
    let output = Command::new(dunlin())
        .arg("--data-dir")
        .arg(&data)
        .args(["agent", "--bind", &own(7410), "--dns", &own(7463)])
        .stdin(Stdio::null())
        .output()
        .expect("dunlin runs");
    let stderr = text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("copy") && stderr.contains(&own(7400)) && stderr.contains("node separate"), "{stderr}");
    assert_eq!(generation(&cluster), before, "the original is undisturbed");
    assert_eq!(processes_in(&cluster.nodes[1].dir), running, "the original's workloads are undisturbed");
    cluster.wait_for_all_alive();
    let events = text(&cluster.nodes[1].run(&["events"]).stdout);
    assert!(events.contains("copy"), "the original reports the duplicate too: {events}");
}

/// Neither duplicate finds the other at the address stored in the disk image. They learn of each other only from peers.
#[test]
fn one_duplicate_node_exits_when_both_have_moved() {
    let mut cluster = Cluster::start(2);
    cluster.kill_node(1);
    assert_one_duplicate_exits(&mut cluster);
}

/// The peer has changed its address since the node joined, and no seed is given. The duplicate that is overtaken drops
/// its state, and must still find the peer.
#[test]
fn one_duplicate_node_exits_when_peers_have_moved_too() {
    let mut cluster = Cluster::start(2);
    cluster.kill_agent(0);
    cluster.move_node(0, 102);
    cluster.start_agent(0);
    until("n2 to learn the new address of n1", TIMEOUT, || {
        let rows = cluster.nodes[1].json(&["nodes"])?;
        let moved = format!("{}:", cluster.nodes[0].address);
        let is_there = |row: &Value| row["address"].as_str().is_some_and(|address| address.starts_with(&moved));
        if rows.as_array().into_iter().flatten().any(is_there) { Ok(()) } else { Err(rows.to_string()) }
    });
    // Commits are confirmed in order, so after this write the new address is on disk.
    let written = cluster.nodes[1].run(&["token", "create"]);
    assert!(written.status.success(), "{}", text(&written.stderr));
    cluster.kill_node(1);
    cluster.set_token("");
    assert_one_duplicate_exits(&mut cluster);
}

/// Starts the dead second node and a copy of it, both at new addresses, and checks that exactly one exits.
fn assert_one_duplicate_exits(cluster: &mut Cluster) {
    cluster.add_copy(1);
    cluster.move_node(1, 101);
    cluster.start_agent(1);
    // If both started in the same millisecond, only chance would tell their boots apart.
    until("the first to be up, and its boot to be in the past", TIMEOUT, || {
        let status = cluster.nodes[1].json(&["status"])?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_err(|e| e.to_string())?.as_millis();
        let is_past = status["generation"].as_u64().is_some_and(|boot| u128::from(boot) < now);
        if is_past { Ok(()) } else { Err(status.to_string()) }
    });
    cluster.start_agent(2);
    let exited = until("one node to report that it is a duplicate", TIMEOUT, || {
        let logs = [1, 2].map(|n| (n, cluster.nodes[n].log()));
        logs.iter().find(|(_, log)| log.contains("is a copy of")).map(|(n, _)| *n).ok_or_else(|| format!("{logs:?}"))
    });
    assert_eq!(cluster.wait_for_exit(exited), Some(1));
    let other = 3 - exited;
    until("the other to be a member", TIMEOUT, || {
        let rows = cluster.nodes[0].json(&["nodes"])?;
        let name = cluster.nodes[other].name.as_str();
        let is_there = |row: &Value| row["name"] == name && row["state"] == "alive";
        if rows.as_array().into_iter().flatten().any(is_there) { Ok(()) } else { Err(rows.to_string()) }
    });
}

/// A data directory was copied to a new host, and later the old host is switched on again. The old host finds no
/// duplicate at the address that it knows, but the moved node finds the old host.
#[test]
fn duplicate_node_on_old_host_exits_and_moved_node_survives() {
    let mut cluster = Cluster::start(2);
    cluster.kill_node(1);
    cluster.add_copy(1);
    cluster.start_agent(2);
    until("the moved one to be up", TIMEOUT, || cluster.nodes[2].json(&["status"]));
    // Deploy after the move. Both hosts are one machine here, where two processes of one claim would collide.
    let deployed = cluster.deploy(2, GLOBAL_SERVICE, &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let dir = cluster.nodes[2].dir.clone();
    let running = until("an agent, a keeper and its process", TIMEOUT, || {
        let running = processes_in(&dir);
        if running.len() == 3 { Ok(running) } else { Err(format!("{running:?}")) }
    });
    let _rows = cluster.wait_ready(0, 2);
    let boot = |c: &Cluster| {
        c.nodes[2].json(&["status"]).map(|status| (status["adopted"] == true, status["generation"].clone()))
    };
    let before = boot(&cluster).expect("it answers");

    cluster.start_agent(1);
    assert_eq!(cluster.wait_for_exit(1), Some(1));
    let log = cluster.nodes[1].log();
    let moved = cluster.nodes[2].address;
    assert!(log.contains("is a copy of") && log.contains(&format!("{moved}:7400")), "{log}");
    until("the moved node to be up with a newer generation", TIMEOUT, || match boot(&cluster)? {
        (true, newer) if newer != before.1 => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let _rows = cluster.wait_ready(0, 2);
    assert_eq!(processes_in(&dir), running, "{}", cluster.nodes[2].log());
}

/// Moves the stored generation an hour ahead, as a wrong clock in an earlier boot would.
fn advance_generation(data: &Path) {
    const META: redb::TableDefinition<'static, &str, &[u8]> = redb::TableDefinition::new("meta");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis();
    let ahead = u64::try_from(now).expect("64 bits") + 3_600_000;
    let database = redb::Database::open(data.join("state.redb")).expect("the state file");
    let transaction = database.begin_write().expect("a transaction");
    let set =
        transaction.open_table(META).expect("the table").insert("generation", ahead.to_be_bytes().as_slice()).map(drop);
    set.expect("an entry");
    transaction.commit().expect("a commit");
}

#[test]
fn node_with_stale_disk_rejoins_and_resurrects_nothing() {
    let mut cluster = Cluster::start(3);
    let deployed = cluster.deploy(0, SLEEPERS, &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let _rows = cluster.wait_ready(2, 3);
    cluster.kill_node(2);
    let backup = TempDir::new().expect("a directory");
    let old = backup.path().join("old");
    copy(&cluster.nodes[2].dir, &old);
    advance_generation(&cluster.nodes[2].dir);
    cluster.start_agent(2);
    cluster.wait_for_all_alive();
    assert!(cluster.nodes[0].run(&["rm", "shop"]).status.success());
    let gone = |c: &Cluster, n: usize| {
        let rows = c.ps(n)?;
        if rows.is_empty() { Ok(()) } else { Err(Value::from(rows).to_string()) }
    };
    (0..3).for_each(|n| until("nothing to run", TIMEOUT, || gone(&cluster, n)));

    cluster.kill_node(2);
    std::fs::remove_dir_all(&cluster.nodes[2].dir).expect("the newer state is removed");
    copy(&old, &cluster.nodes[2].dir);
    cluster.start_agent(2);
    let log = cluster.nodes[2].dir.join("agent.log");
    until("the agent to detect the stale disk and restart", TIMEOUT, || {
        let content = std::fs::read_to_string(&log).map_err(|e| e.to_string())?;
        let starts = content.matches("the node is up").count();
        if content.contains("disk is stale") && starts >= 2 { Ok(()) } else { Err(content) }
    });
    cluster.wait_for_all_alive();
    until("the same state everywhere", TIMEOUT, || {
        let all = [state_hash(&cluster, 0)?, state_hash(&cluster, 1)?, state_hash(&cluster, 2)?];
        if all[0] == all[1] && all[1] == all[2] { Ok(()) } else { Err(format!("{all:?}")) }
    });
    (0..3).for_each(|n| until("nothing to run", TIMEOUT, || gone(&cluster, n)));
    assert_eq!(cluster.nodes[2].json(&["services"]), Ok(serde_json::json!([])));
    let deployed = cluster.deploy(2, SLEEPERS, &["--wait"]);
    assert!(deployed.status.success(), "the restored node accepts deploys: {}", text(&deployed.stderr));
    let _rows = cluster.wait_ready(0, 3);
}

/// An operator causes this by moving a damaged state file away.
#[test]
fn node_without_state_file_rejoins_with_same_id() {
    let mut cluster = Cluster::start(2);
    let ids = |cluster: &Cluster| {
        let rows = cluster.nodes[0].json(&["nodes"]).expect("nodes");
        rows.as_array().into_iter().flatten().map(|row| row["id"].clone()).collect::<Vec<_>>()
    };
    let before = ids(&cluster);
    cluster.kill_agent(1);
    std::fs::remove_file(cluster.nodes[1].dir.join("state.redb")).expect("it was there");
    cluster.set_token("");
    cluster.start_agent(1);
    assert_eq!(cluster.wait_for_exit(1), Some(1));
    assert!(cluster.nodes[1].log().contains("join again with --join"), "{}", cluster.nodes[1].log());
    let token = cluster.nodes[0].json(&["token", "create"]).expect("a token");
    cluster.set_token(token["token"].as_str().expect("its text"));
    cluster.start_agent(1);
    cluster.wait_for_all_alive();
    assert_eq!(ids(&cluster), before);
}

#[test]
fn joining_agent_exits_cleanly_on_signal() {
    let made = SingleNode::new(8).run(&["init", "--json"]);
    let made: Value = serde_json::from_slice(&made.stdout).expect("a document");
    let token = made["token"].as_str().expect("a token");
    for signal in [Signal::SIGTERM, Signal::SIGINT] {
        // The agent tries to join at this socket for half a minute and gets no reply.
        let seed = UdpSocket::bind("127.0.0.1:0").expect("a port");
        seed.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        let mut node = SingleNode::new(9);
        node.start(&["--join", &seed.local_addr().expect("its address").to_string(), "--token", token]);
        seed.recv(&mut [0; 2048]).expect("a join attempt");
        let agent = node.agent.as_mut().expect("it was started");
        kill(Pid::from_raw(i32::try_from(agent.id()).expect("a number")), signal).expect("a signal");
        assert_eq!(agent.wait().expect("its exit status").code(), Some(0), "{signal}");
        node.agent = None;
    }
}

/// The watchdog detects a hung loop, logs the state of the threads, and restarts the agent under the same process id.
/// That works even if an upgrade has replaced the binary. Workloads are not affected.
#[test]
fn stuck_agent_restarts_and_workloads_keep_running() {
    if !has_faults() {
        return skip_test("stuck_agent_restarts_and_workloads_keep_running", "this binary cannot be made to hang");
    }
    let mut cluster = Cluster::start(2);
    let deployed = cluster.deploy(0, GLOBAL_SERVICE, &["--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let before = cluster.wait_ready(0, 2);
    cluster.kill_agent(1);
    let [program, newer] = ["dunlin", "dunlin.new"].map(|name| cluster.nodes[1].dir.join(name));
    // Copy in a separate process. A child forked by this one could inherit the open file, which blocks executing it.
    assert!(Command::new("cp").arg(dunlin()).arg(&newer).status().expect("cp").success());
    std::fs::hard_link(&newer, &program).expect("a program");
    cluster.replace_program(1, &program);
    cluster.start_agent_with(1, &[("DUNLIN_TEST_STICK_AFTER_MS", "3000")]);
    until("the agent to be up", TIMEOUT, || cluster.nodes[1].json(&["status"]));
    std::fs::remove_file(&program).and_then(|()| std::fs::rename(&newer, &program)).expect("a newer program");
    let pid = cluster.nodes[1].pid();
    until("the agent to restart", TIMEOUT, || {
        let events = text(&cluster.nodes[1].run(&["events"]).stdout);
        if events.contains("the agent's loop was stuck") { Ok(()) } else { Err(events) }
    });
    assert_eq!(cluster.nodes[1].pid(), pid);
    let log = std::fs::read_to_string(cluster.nodes[1].dir.join("agent.log")).expect("its log");
    assert!(log.contains("thread ") && log.contains("(watchdog)"), "the log shows the state of the threads: {log}");
    cluster.wait_for_all_alive();
    let alloc =
        |rows: &[Value]| rows.iter().map(|row| row["alloc"].to_string()).collect::<std::collections::BTreeSet<_>>();
    assert_eq!(alloc(&cluster.wait_ready(0, 2)), alloc(&before));
}

/// The loop gets a fraction of a percent of one CPU, while the watchdog's thread runs freely. Plans keep the loop
/// busy, so that starvation often begins in the middle of a turn.
#[test]
#[ignore = "occupies a CPU for half a minute; .ci/nightly runs it"]
fn nightly_starved_agent_is_not_restarted() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let file = node.dir.join("compose.yaml").display().to_string();
    std::fs::write(&file, "services: {web: {command: sleep 9, scale: 10000}}").expect("a file");
    let plan = ["plan", "--stack", "shop", "-f", &file];
    let sh = |script: &str| assert!(Command::new("sh").args(["-ec", script]).status().expect("sh").success());
    let loop_thread = node.pid().expect("an agent");
    sh(&format!("taskset --pid 1 {loop_thread} >/dev/null; chrt --idle --pid 0 {loop_thread}"));

    std::thread::scope(|scope| {
        let hogs = scope.spawn(|| {
            let burst = "for _ in $(seq 16); do taskset 1 timeout 8 sh -c 'while :; do :; done' & done; wait";
            sh(&format!("for _ in $(seq 4); do sleep 1; {burst}; done"));
        });
        while !hogs.is_finished() {
            let _may_time_out = node.run(&plan);
        }
    });

    let log = std::fs::read_to_string(node.dir.join("agent.log")).expect("its log");
    assert!(!log.contains("stuck"), "{log}");
    let planned = node.run(&plan);
    assert!(text(&planned.stdout).contains("web"), "{}", text(&planned.stderr));
}
