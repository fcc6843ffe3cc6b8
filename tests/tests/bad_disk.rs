//! An unusable data directory causes one clear error that names the place and the remedy. Nothing is half applied.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use dunlin_gossip::wire::Record;
use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::env::{dunlin, is_root, skip_test};
use dunlin_tests::wait::until;
use redb::{ReadableDatabase as _, ReadableTable as _};
use serde_json::Value;
use tempfile::TempDir;

fn run(data: &Path, args: &[&str]) -> Output {
    let mut command = Command::new(dunlin());
    command.arg("--data-dir").arg(data).args(args).env_remove("DUNLIN_TOKEN");
    command.stdin(Stdio::null()).output().expect("dunlin runs")
}

/// Runs an agent that must refuse to start before it binds its addresses.
fn agent(data: &Path, more: &[&str]) -> Output {
    let mut args = vec!["agent", "--bind", "127.0.0.1:0", "--dns", "127.0.0.1:0"];
    args.extend_from_slice(more);
    run(data, &args)
}

fn assert_refused(output: &Output, code: i32, parts: &[&str]) {
    let stderr = text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr} {}", text(&output.stdout));
    assert_eq!(stderr.lines().filter(|line| line.starts_with("error:")).count(), 1, "one error: {stderr}");
    for part in parts {
        assert!(stderr.contains(part), "no {part:?} in: {stderr}");
    }
}

/// Creates a cluster and returns the JSON output of `dunlin init`.
fn init(data: &Path) -> Value {
    let made = run(data, &["init", "--json"]);
    assert!(made.status.success(), "{}", text(&made.stderr));
    serde_json::from_slice(&made.stdout).expect("a document")
}

#[test]
fn directory_of_another_cluster_is_rejected() {
    let root = TempDir::new().expect("a directory");
    let mine = root.path().join("mine");
    let theirs = root.path().join("theirs");
    init(&mine);
    let other = init(&theirs);
    let token = other["token"].as_str().expect("a token");
    let before = std::fs::read(mine.join("keys/cluster")).expect("credentials");
    assert_refused(&agent(&mine, &["--join", "127.0.0.1:9", "--token", token]), 2, &["mine", "cluster", "--data-dir"]);
    assert_eq!(std::fs::read(mine.join("keys/cluster")).expect("credentials"), before);
    // Keys from one cluster, state from another.
    std::fs::copy(theirs.join("state.redb"), mine.join("state.redb")).expect("a copy");
    assert_refused(&agent(&mine, &[]), 1, &["state.redb", "belongs to cluster", "restore"]);
}

const META: redb::TableDefinition<'static, &str, &[u8]> = redb::TableDefinition::new("meta");

/// The entries of the state file's `meta` table.
fn meta(state: &Path) -> Vec<(String, Vec<u8>)> {
    let database = redb::Database::open(state).expect("the state file");
    let table = database.begin_read().expect("a transaction").open_table(META).expect("the table");
    let entries = table.iter().expect("entries").map(|entry| entry.expect("an entry"));
    entries.map(|(key, value)| (key.value().to_owned(), value.value().to_vec())).collect()
}

#[test]
fn newer_or_damaged_state_file_is_rejected() {
    let root = TempDir::new().expect("a directory");
    let data = root.path().join("data");
    init(&data);
    let state = data.join("state.redb");
    {
        let database = redb::Database::open(&state).expect("the state file");
        let transaction = database.begin_write().expect("a transaction");
        let format = 9_u64.to_be_bytes();
        transaction
            .open_table(META)
            .expect("the table")
            .insert("format", format.as_slice())
            .map(drop)
            .expect("an entry");
        transaction.commit().expect("a commit");
    }
    let before = meta(&state);
    assert_refused(&agent(&data, &[]), 1, &["state.redb", "newer dunlin (format 9", "use that version"]);
    assert_eq!(meta(&state), before, "a newer file's content is left as it is");
    std::fs::write(&state, vec![0x5a; 8_192]).expect("garbage");
    assert_refused(&agent(&data, &[]), 1, &["state.redb", "damaged", "move it away"]);
}

/// The usual cause is a directory of another user. Root could read that, so the test puts a file in its place.
#[test]
fn inaccessible_subdirectory_is_named_in_error() {
    let root = TempDir::new().expect("a directory");
    let data = root.path().join("data");
    init(&data);
    std::fs::write(data.join("guards"), "").expect("a file");
    assert_refused(&agent(&data, &[]), 1, &["data/guards", "make it writable", "--data-dir"]);
}

/// A small separate file system. Dropping it unmounts it.
struct Volume(TempDir);

impl Volume {
    fn new(size: &str) -> Self {
        let volume = Self(TempDir::new().expect("a directory"));
        volume.mount(&["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"]);
        volume
    }

    fn mount(&self, args: &[&str]) {
        let status = Command::new("mount").args(args).arg(self.0.path()).status().expect("mount");
        assert!(status.success(), "mount {args:?}");
    }

    fn data(&self) -> PathBuf {
        self.0.path().join("data")
    }

    fn filler(&self) -> PathBuf {
        self.0.path().join("filler")
    }

    fn fill(&self) {
        let file = format!("of={}", self.filler().display());
        let output = Command::new("dd").args(["if=/dev/zero", &file, "bs=4k"]).output().expect("dd");
        assert!(text(&output.stderr).contains("No space left"), "{}", text(&output.stderr));
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _best_effort = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

#[test]
fn read_only_directory_is_rejected() {
    if !is_root() {
        skip_test("read_only_directory_is_rejected", "mounting needs root");
        return;
    }
    let volume = Volume::new("8m");
    init(&volume.data());
    volume.mount(&["-o", "remount,ro"]);
    assert_refused(&agent(&volume.data(), &[]), 1, &["data", "Read-only", "--data-dir"]);
    assert_refused(&run(&volume.0.path().join("new"), &["init"]), 1, &["new", "Read-only", "--data-dir"]);
}

#[test]
fn agent_starts_and_runs_on_a_full_disk_and_recovers() {
    if !is_root() {
        skip_test("agent_starts_and_runs_on_a_full_disk_and_recovers", "mounting needs root");
        return;
    }
    let volume = Volume::new("8m");
    let data = volume.data();
    volume.fill();
    assert_refused(&run(&data, &["init"]), 1, &["data", "No space left", "free space"]);
    std::fs::remove_file(volume.filler()).expect("room");
    init(&data);
    let start = || {
        let mut command = Command::new(dunlin());
        command.arg("--data-dir").arg(&data).args(["agent", "--bind", "127.0.0.1:0", "--dns", "127.0.0.1:0"]);
        Running(command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().expect("an agent"))
    };
    // The file has some free space inside, so a write fails only sooner or later.
    let expect_write = |outcome: &str| {
        until(outcome, TIMEOUT, || {
            let created = run(&data, &["token", "create"]);
            let said = if created.status.success() { "stored".to_owned() } else { text(&created.stderr) };
            if said.contains(outcome) { Ok(()) } else { Err(said) }
        });
    };
    let count_tokens = || text(&run(&data, &["token", "ls"]).stdout).lines().count();

    let first = start();
    expect_write("stored");
    volume.fill();
    expect_write("this node's disk is full");
    let tokens = count_tokens();
    let doctor = text(&run(&data, &["doctor"]).stdout);
    assert!(doctor.lines().any(|line| line.starts_with("fail  disk") && line.contains(" of 8 MiB")), "{doctor}");
    assert!(text(&run(&data, &["nodes"]).stdout).contains("disk-full"));
    drop(first);

    volume.fill();
    let second = start();
    expect_write("this node's disk is full");
    assert_eq!(count_tokens(), tokens);
    std::fs::remove_file(volume.filler()).expect("room");
    expect_write("stored");
    let tokens = count_tokens();
    drop(second);

    let _third = start();
    expect_write("stored");
    assert_eq!(count_tokens(), tokens + 1);
}

/// An agent that is killed when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _best_effort = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn unusable_address_is_reported_with_its_flag() {
    let cluster = Cluster::start(1);
    let root = TempDir::new().expect("a directory");
    init(root.path());
    let address = cluster.nodes[0].address;
    let port = |n: u16| format!("{address}:{n}");
    let start = |bind: u16, dns: u16| run(root.path(), &["agent", "--bind", &port(bind), "--dns", &port(dns)]);
    assert_refused(&start(7400, 7498), 1, &[&port(7400), "in use", "--bind"]);
    assert_refused(&start(7499, 7453), 1, &[&port(7453), "in use", "--dns"]);
    let taken = std::net::UdpSocket::bind((address, 7496)).expect("a socket");
    assert_refused(&start(7499, 7496), 1, &[&port(7496), "udp", "--dns"]);
    drop(taken);
    let taken = std::net::TcpListener::bind((address, 7497)).expect("a listener");
    assert_refused(&start(7499, 7497), 1, &[&port(7497), "tcp", "--dns"]);
    drop(taken);
    let long = root.path().join("x".repeat(120));
    init(&long);
    assert_refused(&agent(&long, &[]), 1, &["dunlin.sock", "too long", "--data-dir"]);
}

/// Flips one bit in each record whose key is this text.
fn flip_bit(state: &Path, text: &str) {
    const RECORDS: redb::TableDefinition<'static, &[u8], &[u8]> = redb::TableDefinition::new("records");
    let database = redb::Database::open(state).expect("the state file");
    let transaction = database.begin_write().expect("a transaction");
    let mut table = transaction.open_table(RECORDS).expect("the table");
    let entries = table.iter().expect("entries").map(|entry| entry.expect("an entry"));
    let entries: Vec<_> = entries.map(|(slot, value)| (slot.value().to_vec(), value.value().to_vec())).collect();
    let is_meant = |slot: &[u8]| Record::parse_slot(slot).is_some_and(|(id, _)| *id.key == *text.as_bytes());
    for (slot, mut value) in entries.into_iter().filter(|(slot, _)| is_meant(slot)) {
        *value.last_mut().expect("a value") ^= 1;
        table.insert(slot.as_slice(), value.as_slice()).expect("an entry");
    }
    drop(table);
    transaction.commit().expect("a commit");
}

#[test]
fn damaged_record_is_named_and_leaves_the_rest_of_its_stack_in_force() {
    let mut cluster = Cluster::start(1);
    let compose = "services: {a: {command: sleep 1000}, b: {command: sleep 1000}}";
    let running = |cluster: &Cluster| cluster.wait_ready(0, 2).iter().map(|row| row["id"].clone()).collect::<Vec<_>>();
    let doctor = |cluster: &Cluster| text(&cluster.nodes[0].run(&["doctor"]).stdout);
    assert!(cluster.deploy(0, compose, &["--wait"]).status.success());
    let before = running(&cluster);
    for (key, name, in_force) in [("shop/b", "service shop/b", 1), ("shop", "stack shop", 0)] {
        cluster.kill_agent(0);
        flip_bit(&cluster.nodes[0].dir.join("state.redb"), key);
        cluster.start_agent(0);
        let services = until("the agent", TIMEOUT, || cluster.nodes[0].json(&["services"]));
        assert_eq!(services.as_array().map(Vec::len), Some(in_force), "{services}");
        assert!(doctor(&cluster).contains(&format!("damaged on this node's disk: {name}")), "{}", doctor(&cluster));
        assert!(!cluster.nodes[0].run(&["doctor"]).status.success());

        assert!(cluster.deploy(0, compose, &["--wait"]).status.success());
        assert!(!doctor(&cluster).contains("damaged"), "{}", doctor(&cluster));
        assert_eq!(running(&cluster), before, "nothing was stopped");
    }
}
