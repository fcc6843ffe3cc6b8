//! Tests `dunlin -H ssh://...` and contexts with a real `sshd`.

mod sshd;

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Output};

use dunlin_test_host::engine::busybox_tree;
use dunlin_tests::cluster::{Cluster, TIMEOUT, kill9, processes_in, text};
use dunlin_tests::env::dunlin;
use dunlin_tests::hosts::{self, Hosts};
use dunlin_tests::wait::until;
use sshd::{PASSWORD, Sshd, can_run};

/// Replicas that print a line five times a second, on the last node.
fn ticking_stack(replicas: u8, node: &str) -> String {
    format!(
        "services:\n  web:\n    command: [sh, -c, 'while :; do echo tick; sleep 0.2; done']\n    \
         deploy: {{replicas: {replicas}, placement: {{constraints: [node.hostname == {node}]}}}}\n"
    )
}

fn address(host: &str, data_dir: &Path) -> String {
    format!("ssh://{host}{}", data_dir.display())
}

fn laptop(sshd: &Sshd, args: &[&str]) -> Command {
    let mut command = sshd.on_laptop(dunlin());
    command.args(args);
    command
}

fn all_output(output: &Output) -> String {
    text(&output.stdout) + &text(&output.stderr)
}

/// Runs a command, checks its exit code, and returns its output.
#[track_caller]
fn expect_exit(code: i32, command: &mut Command) -> String {
    let output = command.output().expect("it starts");
    assert_eq!(output.status.code(), Some(code), "{}", all_output(&output));
    all_output(&output)
}

#[track_caller]
fn assert_contains(output: &str, expected: &str) {
    assert!(output.contains(expected), "no {expected:?} in: {output}");
}

/// A `dunlin logs -f` on the laptop. Dropping it kills it.
struct Follower<'a>(Child, &'a Sshd);

impl<'a> Follower<'a> {
    fn start(sshd: &'a Sshd, hosts: &str) -> Self {
        let output = File::create(sshd.path("followed")).expect("a file");
        Self(laptop(sshd, &["logs", "-f", "web"]).env("DUNLIN_HOST", hosts).stdout(output).spawn().expect("logs"), sshd)
    }

    /// Waits until this text is printed once more.
    fn wait_for_more(&self, line: &str) {
        let count = || fs::read_to_string(self.1.path("followed")).expect("a file").matches(line).count();
        let before = count();
        until(line, TIMEOUT, || if count() > before { Ok(()) } else { Err(format!("{before} lines")) });
    }
}

impl Drop for Follower<'_> {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The processes of the sessions with the agent of this data directory: `ssh`, the shell and the relay.
fn session_processes(data_dir: &Path) -> Vec<u32> {
    let is_relay = |pid: &u32| text(&fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default()).contains("relay");
    processes_in(data_dir).into_iter().filter(is_relay).collect()
}

#[test]
fn each_command_logs_in_once_and_leaves_no_process() {
    if !can_run("each_command_logs_in_once_and_leaves_no_process") {
        return;
    }
    let sshd = Sshd::start();
    let cluster = Cluster::start(1);
    let host = address("oslo", &cluster.nodes[0].dir);
    let remote = |args: &[&str]| laptop(&sshd, &[&["-H", &host], args].concat());
    fs::write(sshd.path("laptop/compose.yaml"), ticking_stack(4, "n1")).expect("a file");
    let input: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(12_000);
    fs::write(sshd.path("input"), &input).expect("a file");

    expect_exit(0, remote(&["deploy", "--stack", "shop", "--wait"]).current_dir(sshd.path("laptop")));
    assert_contains(&expect_exit(0, &mut remote(&["ps"])), "shop/web.4");
    let mut exec = remote(&["exec", "-T", "web.1", "--", "sh", "-c", "cat; exit 7"]);
    let echoed = exec.stdin(File::open(sshd.path("input")).expect("a file")).output().expect("exec");
    assert_eq!(echoed.status.code(), Some(7), "{}", text(&echoed.stderr));
    assert!(echoed.stdout == input, "{} of {} bytes", echoed.stdout.len(), input.len());
    let follower = Follower::start(&sshd, &host);
    (1..=4).for_each(|slot| follower.wait_for_more(&format!("shop/web.{slot} | tick")));
    drop(follower);

    assert_eq!(sshd.logins(), 4);
    until("the sessions to end", TIMEOUT, || match session_processes(&cluster.nodes[0].dir).as_slice() {
        [] => Ok(()),
        left => Err(format!("{left:?}")),
    });
}

#[test]
fn follower_survives_a_lost_session_and_a_lost_agent() {
    if !can_run("follower_survives_a_lost_session_and_a_lost_agent") {
        return;
    }
    let sshd = Sshd::start();
    let mut cluster = Cluster::start(2);
    // With two hosts, each first gets one second, which a busy machine can miss. `ssh` uses an option's first value.
    sshd.write_ssh_wrapper("-oConnectTimeout=60");
    assert!(cluster.deploy(0, &ticking_stack(1, "n2"), &["--wait"]).status.success());
    let dirs = [0, 1].map(|n| cluster.nodes[n].dir.clone());
    let follower = Follower::start(&sshd, &dirs.each_ref().map(|dir| address("oslo", dir)).join(","));
    let wait_for_logins = |count| {
        until("a login", TIMEOUT, || if sshd.logins() >= count { Ok(()) } else { Err(sshd.logins().to_string()) });
        follower.wait_for_more("tick");
    };
    wait_for_logins(1);

    cluster.kill_agent(0);
    wait_for_logins(2);

    // The first host is tried again, and still has no agent.
    session_processes(&dirs[1]).into_iter().for_each(kill9);
    wait_for_logins(4);
    assert_eq!(sshd.logins(), 4);
}

#[test]
fn context_skips_dead_hosts_and_does_not_affect_local_commands() {
    if !can_run("context_skips_dead_hosts_and_does_not_affect_local_commands") {
        return;
    }
    let sshd = Sshd::start();
    let cluster = Cluster::start(1);
    let run = |code, args: &[&str]| expect_exit(code, &mut laptop(&sshd, args));
    // The kernel accepts connections to this port, and nothing ever answers.
    let silent = TcpListener::bind((sshd::ip_address(), 0)).expect("a port");
    let dead = format!("ssh://oslo:{}", silent.local_addr().expect("its address").port());

    run(0, &["context", "create", "prod", &dead, &address("oslo", &cluster.nodes[0].dir)]);
    assert_contains(&run(2, &["context", "create", "prod", &dead]), "exists");
    assert_contains(&run(2, &["context", "use", "test"]), "there is no context test");
    run(0, &["context", "use", "prod"]);
    let listed: serde_json::Value = serde_json::from_str(&run(0, &["context", "ls", "--json"])).expect("JSON");
    assert_eq!((&listed[1]["name"], &listed[1]["current"]), (&"prod".into(), &true.into()));

    let nodes = run(0, &["nodes"]);
    assert_contains(&nodes, "n1");
    assert_contains(&nodes, &format!("warning: cannot log in to {dead}"));
    run(0, &["secret", "ls", "--local"]);
    run(0, &["--data-dir", &cluster.nodes[0].dir.display().to_string(), "nodes"]);
    assert_contains(&run(2, &["-H", &dead, "secret", "ls", "--local"]), "acts on this machine");
    assert_eq!(sshd.logins(), 1);

    assert_contains(&run(0, &["context", "rm", "prod"]), "context default is in use");
    assert!(!run(0, &["context", "ls"]).contains("prod"));
}

#[test]
fn each_obstacle_on_the_host_has_its_own_message() {
    if !can_run("each_obstacle_on_the_host_has_its_own_message") {
        return;
    }
    let sshd = Sshd::start();
    let cluster = Cluster::start(1);
    let run = |code, host: &str| expect_exit(code, &mut laptop(&sshd, &["-H", host, "nodes"]));
    let host = address("oslo", &cluster.nodes[0].dir);

    let denied = run(1, &address("ann@oslo", &cluster.nodes[0].dir));
    assert_contains(&denied, "the user ann may not open");
    assert_contains(&denied, "?sudo");
    assert_contains(&run(1, &address("oslo", &sshd.path("empty"))), "no agent answers at");
    assert_contains(&run(1, &format!("{host}?program=absent")), "dunlin is not installed there");
    assert_contains(&run(1, &format!("{host}?sudo")), "sudo is not installed");

    sshd.write_script("server/sudo", "printf 'a lecture'; test \"$1\" = -n && shift && exec \"$@\"");
    assert_contains(&run(0, &format!("{host}?sudo")), "n1");
}

#[test]
fn ssh_can_ask_for_host_key_and_password() {
    if !can_run("ssh_can_ask_for_host_key_and_password") {
        return;
    }
    let sshd = Sshd::start();
    for name in ["known_hosts", "user_key.pub"] {
        fs::write(sshd.path(name), "").expect("a file");
    }
    sshd.write_script("laptop/ask", &format!("case $1 in *yes/no*) echo yes;; *) echo {PASSWORD};; esac"));
    let mut nodes = laptop(&sshd, &["-H", &address("ann@oslo", &sshd.path("empty")), "nodes"]);
    nodes.env("SSH_ASKPASS", sshd.path("laptop/ask")).env("SSH_ASKPASS_REQUIRE", "force");

    // Only a relay can report that its agent is missing.
    assert_contains(&expect_exit(1, &mut nodes), "no agent answers at");
    assert_contains(&fs::read_to_string(sshd.path("known_hosts")).expect("a file"), "ssh-ed25519");
}

const PROJECT: &str = r#"
services:
  web:
    build: .
    command: sleep 1000
    stop_signal: KILL
    env_file: web.env
    volumes: ["./small.conf:/small.conf", "./large:/large:ro", "./data:/data", "${PWD}/web.env:/unsent:ro"]
"#;

/// Runs a command in the project, as on a machine of its own: no other process sees the files at that path, and the
/// boot id differs.
const IN_PROJECT: &str = r#"set -e; mount --bind boot_id /proc/sys/kernel/random/boot_id
mount --bind files shop; cd shop; exec "$0" "$@""#;

#[test]
fn deploy_sends_the_laptops_build_and_files_in_one_session() {
    let test = "deploy_sends_the_laptops_build_and_files_in_one_session";
    if !can_run(test) || !hosts::can_run(test) {
        return;
    }
    let sshd = Sshd::start();
    let mut hosts = Hosts::new(2);
    hosts.all[0].json(&["init", "--name", "h1"]).expect("init");
    hosts.start_agent(0, &["--network", "off"]);
    let node = &hosts.all[0];
    let builder = &hosts.all[1];
    until("the node's engine", TIMEOUT, || {
        let rows = node.json(&["nodes"])?;
        if rows[0]["drivers"].to_string().contains("docker") { Ok(()) } else { Err(rows.to_string()) }
    });
    for folder in ["shop", "files/large", "files/data"] {
        fs::create_dir_all(sshd.path(folder)).expect("a folder");
    }
    let write = |name: &str, bytes: &[u8]| fs::write(sshd.path(name), bytes).expect("a file");
    write("boot_id", b"laptop\n");
    write("files/compose.yaml", PROJECT.as_bytes());
    write("files/Dockerfile", b"FROM scratch\nADD busybox.tar /\nENV BUILT=built\n");
    write("files/busybox.tar", &busybox_tree().expect("busybox"));
    write("files/web.env", b"WORD=variable");
    write("files/small.conf", b"small");
    write("files/large/page", &b"large\n".repeat(50_000));
    let engine = builder.run("printenv", &["DOCKER_HOST"]).expect("its address");
    let remote = |args: &[&str]| {
        let mut command = sshd.on_laptop("unshare");
        command.args(["--mount", "sh", "-c", IN_PROJECT]).arg(dunlin()).args(args).current_dir(sshd.path(""));
        expect_exit(0, command.env("DOCKER_HOST", engine.trim()).env("DUNLIN_HOST", address("oslo", &node.data)))
    };

    let deployed = remote(&["deploy", "--wait", "--timeout", "240"]);
    assert_eq!(sshd.logins(), 1);
    assert_contains(&deployed, "web.env means that path on the nodes");
    let line = "echo $BUILT $WORD $(cat /small.conf) $(grep -c large /large/page)";
    assert_eq!(remote(&["exec", "web", "--", "sh", "-c", line]).trim(), "built variable small 50000");

    write("files/data/late", b"late");
    assert_contains(&remote(&["deploy"]), "data is data on h1 and is not copied from here");
}
