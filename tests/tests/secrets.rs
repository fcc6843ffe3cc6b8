//! Tests the cluster's store of external secrets, with a real agent and two machines that deploy.

use std::path::Path;

use dunlin_tests::cluster::{Cluster, Node, TIMEOUT, text};
use dunlin_tests::wait::until;
use serde_json::Value;
use tempfile::TempDir;

/// No replica runs, so the test needs no container engine. The revision shows which value a deploy has used.
const COMPOSE: &str = "name: shop
services: {db: {image: i, pull_policy: never, deploy: {replicas: 0}, secrets: [db], configs: [db]}}
secrets: {db: {external: true}}
configs: {db: {external: true}}";
const KEYSTORE: &[u8] = b"\xfe\xed\xfe\xed\0hunter5\r\n";

/// A machine with the project, and with its own folder of secrets.
struct Laptop(TempDir);

impl Laptop {
    fn new() -> Self {
        let dir = TempDir::new().expect("a folder");
        for (file, content) in [("compose.yaml", COMPOSE), ("old", "hunter2"), ("new", "hunter3"), ("conf", "hunter4")]
        {
            std::fs::write(dir.path().join(file), content).expect("a file");
        }
        std::fs::write(dir.path().join("keystore"), KEYSTORE).expect("a file");
        Self(dir)
    }

    /// Runs a command, and checks its exit code and that it prints no value. Returns its standard output and error.
    fn run(&self, node: &Node, code: i32, words: &str) -> (String, String) {
        let mut command = node.dunlin(&words.split(' ').collect::<Vec<_>>());
        let output =
            command.current_dir(self.0.path()).env("XDG_CONFIG_HOME", self.0.path()).output().expect("it runs");
        let printed = (text(&output.stdout), text(&output.stderr));
        assert_eq!(output.status.code(), Some(code), "{words}: {printed:?}");
        assert!(!format!("{printed:?}").contains("hunter"), "{printed:?}");
        printed
    }

    fn json(&self, node: &Node, words: &str) -> Value {
        serde_json::from_str(&self.run(node, 0, &format!("{words} --json")).0).expect("JSON")
    }

    fn deploy(&self, node: &Node) -> Value {
        self.json(node, "deploy")["revisions"]["shop/db"].clone()
    }
}

fn has_plain_value(dir: &Path) -> bool {
    let mut files = std::fs::read_dir(dir).expect("the data directory").flatten();
    files.any(|file| text(&std::fs::read(file.path()).unwrap_or_default()).contains("hunter"))
}

#[test]
fn another_machine_deploys_the_same_revision_after_a_rotation_and_a_restart() {
    let mut cluster = Cluster::start(2);
    let lost = Laptop::new();
    let node = &cluster.nodes[0];
    lost.run(node, 0, "secret create db keystore");
    assert!(!has_plain_value(&node.dir));
    // A value that an earlier release has stored reaches the cluster with its next deploy.
    lost.run(node, 0, "secret create --local --config db conf");
    assert!(lost.run(node, 0, "deploy").1.contains("the cluster now keeps config db"));
    let revision = lost.deploy(node);
    assert!(revision.is_string());

    lost.run(node, 0, "ca rotate");
    // Writes reach the disk in order, so this one proves that the resealed values are there.
    lost.run(node, 0, "node label n1 a=b");
    cluster.kill_agent(0);
    cluster.start_agent(0);
    cluster.wait_for_all_alive();
    let bought = Laptop::new();
    let node = &cluster.nodes[0];
    assert!(!bought.run(node, 0, "plan").1.contains("no value"));
    assert_eq!(bought.deploy(node), revision);
    until("the other node to get the new key", TIMEOUT, || {
        let rows = bought.json(&cluster.nodes[1], "secret ls");
        let is_usable = |row: usize| rows[row]["cluster_usable"] == true;
        if is_usable(0) && is_usable(1) { Ok(()) } else { Err(rows.to_string()) }
    });
    assert_eq!(bought.deploy(&cluster.nodes[1]), revision);
    let rows = bought.json(node, "secret ls");
    assert_eq!(rows[1]["kind"], "secret");
    assert_eq!(rows[1]["path"], Value::Null);
}

#[test]
fn binary_secret_survives_the_store_and_an_export() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let laptop = Laptop::new();
    let file = laptop.0.path().join("compose.yaml");
    std::fs::write(&file, COMPOSE.replace("external: true", "file: keystore")).expect("a file");
    let revision = laptop.deploy(node);
    assert!(revision.is_string());
    laptop.run(node, 0, "export shop --to out");
    assert_eq!(std::fs::read(laptop.0.path().join("out/secrets/db")).expect("the secret"), KEYSTORE);

    laptop.run(node, 0, "secret create --cluster db keystore");
    laptop.run(node, 0, "secret create --cluster --config db keystore");
    std::fs::write(&file, COMPOSE).expect("a file");
    assert_eq!(laptop.deploy(node), revision);
}

#[test]
fn value_on_the_machine_takes_precedence_with_a_warning() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let ann = Laptop::new();
    let bob = Laptop::new();
    ann.run(node, 0, "secret create db old");
    assert!(bob.run(node, 2, "deploy").1.contains("dunlin secret create --config db FILE"));
    ann.run(node, 0, "secret create --config db conf");
    let old = ann.deploy(node);

    bob.run(node, 0, "secret create --cluster --replace db new");
    assert_eq!(bob.json(node, "secret ls --local"), serde_json::json!([]));
    let new = bob.deploy(node);
    assert_ne!(new, old);
    assert!(ann.run(node, 0, "deploy").1.contains("dunlin secret rm --local db"));
    assert_eq!(ann.deploy(node), old);
    ann.run(node, 0, "secret rm --local db");
    assert_eq!(ann.deploy(node), new);

    bob.run(node, 0, "secret rm --cluster db");
    bob.run(node, 2, "secret rm --cluster db");
    bob.run(node, 2, "deploy");
    std::fs::write(bob.0.path().join("large"), "x".repeat(96 << 10)).expect("a file");
    assert!(bob.run(node, 2, "secret create db large").1.contains("95 KiB"));
    assert_eq!(bob.json(node, "secret ls --local"), serde_json::json!([]));
    std::fs::write(bob.0.path().join("large"), "x".repeat(95 << 10)).expect("a file");
    bob.run(node, 0, &format!("secret create --cluster {} large", "a".repeat(200)));
}

#[test]
fn value_in_the_cluster_stays_unless_an_option_says_otherwise() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let ann = Laptop::new();
    let bob = Laptop::new();
    ann.run(node, 0, "secret create --cluster --config db conf");
    ann.run(node, 0, "secret create --cluster db old");
    let old = ann.deploy(node);

    bob.run(node, 0, "secret create --cluster db old");
    assert!(bob.run(node, 2, "secret create --cluster db new").1.contains("--replace"));
    assert!(bob.run(node, 0, "secret create db new").1.contains("the cluster keeps its other value"));
    assert_ne!(bob.deploy(node), old);
    assert!(bob.run(node, 0, "secret rm db").1.contains("dunlin secret rm --cluster db"));
    assert!(bob.run(node, 2, "secret rm db").1.contains("dunlin secret rm --cluster db"));
    assert_eq!(ann.deploy(node), old);
}

/// Deploys a version of `db` with a config of its own, and returns the revision.
fn release(laptop: &Laptop, node: &Node, version: u32, secrets: &str) -> String {
    let keys = format!("image: 'i:{version}', pull_policy: never, deploy: {{replicas: 0}}, secrets: {secrets}");
    let compose = format!(
        "name: shop
services: {{db: {{{keys}, configs: [c]}}}}
secrets: {{db: {{external: true}}}}
configs: {{c: {{content: v{version}}}}}"
    );
    std::fs::write(laptop.0.path().join("compose.yaml"), compose).expect("a file");
    laptop.deploy(node).as_str().expect("a revision").to_owned()
}

#[test]
fn rollback_names_its_changes_and_keeps_a_replaced_secret() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let ann = Laptop::new();
    let read_revision = || ann.json(node, "services")[0]["revision"].as_str().expect("a revision").to_owned();
    ann.run(node, 0, "secret create --cluster db old");
    let first = release(&ann, node, 1, "[db]");
    let second = release(&ann, node, 2, "[db]");
    ann.run(node, 0, "secret create --cluster --replace db new");
    release(&ann, node, 2, "[db]");

    assert!(ann.run(node, 2, "rollback shop/db").1.contains("differs only in external secrets"));
    assert!(ann.run(node, 2, "rollback shop").1.contains("keeps the present value of the secret db"));

    let (_, printed) = ann.run(node, 0, &format!("rollback shop/db --to {first}"));
    assert!(printed.contains("changed shop/db: configs/c, image (was"), "{printed}");
    assert!(printed.contains("shop/db keeps the present value of the secret db"), "{printed}");
    let first_with_new = read_revision();
    ann.run(node, 0, &format!("rollback shop/db --to {second}"));
    assert_eq!(read_revision(), release(&ann, node, 2, "[db]"), "a rollback from a rollback keeps the value too");

    let updates = ann.json(node, "rollback shop --list");
    let (_, printed) = ann.run(node, 0, &format!("rollback shop --to {}", updates[0]["id"].as_str().expect("an id")));
    assert!(printed.contains("shop/db changes configs/c, image"), "{printed}");
    assert_eq!(read_revision(), first_with_new);
    assert_eq!(release(&ann, node, 1, "[db]"), first_with_new, "the old file gives the same revision");

    release(&ann, node, 3, "[]");
    assert!(ann.run(node, 0, "rollback shop/db").1.contains("warning: shop/db mounts the secret db again"));
}

#[test]
fn deploy_after_a_rollback_that_keeps_a_secret_restarts_no_dependent() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let ann = Laptop::new();
    let deploy = |version: u32| {
        let keys = format!("image: 'i:{version}', pull_policy: never, deploy: {{replicas: 0}}");
        let after = |name: &str| format!("depends_on: {{{name}: {{condition: service_started, restart: true}}}}");
        let compose = format!(
            "name: shop
services: {{db: {{{keys}, secrets: [db]}}, api: {{{keys}, {}}}, web: {{{keys}, {}}}}}
secrets: {{db: {{external: true}}}}",
            after("db"),
            after("api")
        );
        std::fs::write(ann.0.path().join("compose.yaml"), compose).expect("a file");
        ann.run(node, 0, "deploy");
    };
    let read_revisions = || -> Vec<_> {
        ann.json(node, "services").as_array().expect("rows").iter().map(|row| row["revision"].clone()).collect()
    };
    ann.run(node, 0, "secret create --cluster db old");
    deploy(1);
    ann.run(node, 0, "secret create --cluster --replace db new");
    deploy(2);

    ann.run(node, 0, "rollback shop");
    let rolled_back = read_revisions();
    deploy(1);
    assert_eq!(read_revisions(), rolled_back);
}
