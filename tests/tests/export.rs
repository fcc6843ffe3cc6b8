//! Tests `inspect`, `export` and the changes that `plan`, `deploy` and `rollout history` name, with real agents.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use dunlin_tests::cluster::{Cluster, Node, text};
use serde_json::{Value, json};
use tempfile::TempDir;

/// No replica runs, so the tests need no container engine.
const COMPOSE: &str = "name: shop
services:
  web:
    image: i
    pull_policy: never
    deploy: {replicas: 0}
    environment: {GREETING: hello, PRICE: $$5}
    ports: ['8080:80']
    secrets: [own, {source: shared, target: token}]
    volumes: ['./nginx.conf:/nginx.conf:ro', './site:/site:ro', './large:/large:ro', './seed:/seed', 'data:/data']
volumes: {data: {x-dunlin: {protect: off}}}
secrets: {own: {file: own}, shared: {external: true}}";

/// A machine that has the project in the folder `shop`.
struct Laptop(TempDir);

impl Laptop {
    fn new() -> Self {
        let laptop = Self(TempDir::new().expect("a folder"));
        let large = "large ".repeat(20_000);
        laptop.write("shop/compose.yaml", COMPOSE);
        for (file, content) in [("nginx.conf", "a"), ("site/a/b", "b"), ("seed/c", "c"), ("large/d", &large)] {
            laptop.write(&format!("shop/{file}"), content);
        }
        symlink("a/b", laptop.0.path().join("shop/site/link")).expect("a link");
        laptop.write("shop/own", "hunter1");
        laptop.write("old", "hunter2");
        laptop.write("new", "hunter3");
        laptop
    }

    fn write(&self, path: &str, content: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("a folder");
        fs::write(path, content).expect("a file");
    }

    /// Runs a command, and checks its exit code and that it prints no secret. Returns all that it prints.
    fn run(&self, node: &Node, code: i32, words: &str) -> String {
        let mut command = node.dunlin(&words.split(' ').collect::<Vec<_>>());
        let output =
            command.current_dir(self.0.path()).env("XDG_CONFIG_HOME", self.0.path()).output().expect("it runs");
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{words}: {printed}");
        assert!(!printed.contains("hunter"), "{printed}");
        printed
    }

    fn json(&self, node: &Node, words: &str) -> Value {
        let printed = self.run(node, 0, &format!("{words} --json"));
        serde_json::Deserializer::from_str(&printed).into_iter().next().expect("a document").expect("JSON")
    }

    /// Stores the external secret, and another with the same value.
    fn create_secrets(&self, node: &Node) {
        self.run(node, 0, "secret create --cluster shared old");
        self.run(node, 0, "secret create --cluster token old");
    }
}

fn has_text(path: &Path, wanted: &str) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| has_text(&entry.path(), wanted)),
        Err(_) => text(&fs::read(path).unwrap_or_default()).contains(wanted),
    }
}

#[test]
fn export_deploys_to_the_same_revision_on_this_cluster_and_on_a_new_one() {
    let cluster = Cluster::start(2);
    let lost = Laptop::new();
    lost.create_secrets(&cluster.nodes[0]);
    let deployed = lost.json(&cluster.nodes[0], "deploy -f shop/compose.yaml --ack all");
    drop(lost);

    let laptop = Laptop::new();
    let node = &cluster.nodes[1];
    laptop.run(node, 0, &format!("inspect web --at-least {}", deployed["hlc"]));
    assert!(laptop.run(node, 2, "export shop --to shop").contains("shop is not empty"));
    assert!(laptop.run(node, 0, "export shop --to out").contains("it deploys to the same revisions"));
    let out = laptop.0.path().join("out");
    let file = fs::read_to_string(out.join("compose.yaml")).expect("a file");
    assert!(file.contains("protect: \"off\"") && file.contains("name: shared"), "{file}");
    assert!(!has_text(&out, "hunter2"), "the external secret has no file");
    assert_eq!(fs::metadata(out.join("secrets/own")).expect("a file").permissions().mode() & 0o777, 0o600);
    assert_eq!(laptop.json(node, "deploy -f out/compose.yaml")["revisions"], deployed["revisions"]);

    let other = Cluster::start(1);
    laptop.create_secrets(&other.nodes[0]);
    assert_eq!(laptop.json(&other.nodes[0], "deploy -f out/compose.yaml")["revisions"], deployed["revisions"]);
}

#[test]
fn export_fails_and_names_the_secret_that_was_replaced_since_the_deploy() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let laptop = Laptop::new();
    laptop.create_secrets(node);
    laptop.run(node, 0, "deploy -f shop/compose.yaml");
    laptop.run(node, 0, "restart shop/web");
    laptop.run(node, 0, "export shop --to same");
    laptop.run(node, 0, "secret create --cluster --replace shared new");
    assert!(laptop.run(node, 1, "export shop --to out").contains("shop/web: secrets/token"));
    assert!(!has_text(&laptop.0.path().join("out"), "hunter2"));
}

#[test]
fn plan_deploy_and_history_name_each_change_and_its_author() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let laptop = Laptop::new();
    laptop.create_secrets(node);
    laptop.run(node, 0, "deploy -f shop/compose.yaml");
    assert_eq!(laptop.json(node, "plan -f shop/compose.yaml")["changed"], json!([]));
    let first = laptop.json(node, "inspect web");
    assert_eq!(first["deployed"]["node"], "n1");

    laptop.write("shop/compose.yaml", &COMPOSE.replace("hello", "hi, A: a, B: b"));
    ["nginx.conf", "site/a/b", "own"].iter().for_each(|file| laptop.write(&format!("shop/{file}"), "hunter4"));
    let fields = "environment.A, environment.B, environment.GREETING, nginx.conf, secrets/own, site/a/b";
    for command in ["plan -f shop/compose.yaml", "deploy -f shop/compose.yaml", "rollout history web"] {
        let printed = laptop.run(node, 0, command);
        assert!(printed.contains(fields) && printed.contains(" ago by "), "{printed}");
    }
    let history = laptop.json(node, "rollout history web");
    assert_eq!(history[1]["deployed"], first["deployed"], "a kept revision keeps the time of its own deploy");
    assert_eq!(history[1]["changed"], json!([]));
    let revision = first["revision"].as_str().expect("a revision");
    assert_eq!(laptop.json(node, &format!("inspect web --revision {revision}")), first);
    assert!(laptop.run(node, 0, "inspect shop/web").contains("GREETING: hi\n"));

    laptop.run(node, 0, "rollback web");
    let history = laptop.json(node, "rollout history web");
    assert_eq!(history[0]["changed"], history[1]["changed"]);
    assert_ne!(history[0]["deployed"], first["deployed"]);
}

#[test]
fn deploy_warns_of_an_unquoted_value_only_when_it_is_new() {
    let cluster = Cluster::start(1);
    for (variables, expected) in [
        ("A: True, B: 1.10", "environment.A"),
        ("A: True, B: 1.10, C: text", ""),
        ("A: True, B: 1.20", "environment.B"),
    ] {
        let file = format!("services: {{web: {{command: [sleep, '600'], environment: {{{variables}}}}}}}");
        let printed = text(&cluster.deploy(0, &file, &[]).stderr);
        let warnings: Vec<&str> = printed.lines().filter(|line| line.contains("unquoted")).collect();
        assert_eq!(warnings.len(), usize::from(!expected.is_empty()), "{printed}");
        assert!(warnings.concat().contains(expected), "{printed}");
    }
}
