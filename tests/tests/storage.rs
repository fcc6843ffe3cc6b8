//! Tests the folders, files and volumes of a Compose project, on three agents with real engines.

mod backups;
mod brokers;
mod corpus;
mod databases;
mod failover;
mod folders;
mod leaving;
mod move_in;
mod moves;
mod old_copies;
mod old_images;
mod one_offs;
mod originals;
mod own_files;
mod pauses;
mod power;
mod refused_release;
mod remedies;
mod restores;
mod resuming;
mod single_files;
mod spare_images;
mod standby;
mod standby_images;
pub(crate) mod support;
mod times;
mod twin;
mod updates;
mod uplink;
mod versions;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Output;

use dunlin_test_host::engine::{ContainerCleanup, Image, SecondEngine};
use dunlin_tests::cluster::{Cluster, TIMEOUT, text};
use dunlin_tests::env::{has_namespaces, has_program, skip_test};
use dunlin_tests::wait::until;
use serde_json::Value;
use tempfile::TempDir;

/// A script that keeps a container running and exits at once on SIGTERM.
const IDLE: &str = "trap exit TERM; while :; do sleep 0.1; done";

/// A project's folder and its cluster. The agents are dropped first, or they would restart what is removed.
struct Shop {
    cluster: Cluster,
    _clean: ContainerCleanup,
    image: Image,
    folder: TempDir,
}

impl Shop {
    fn start(test: &str) -> Option<Self> {
        let image = Image::make(&[]).map_err(|why| skip_test(test, &why)).ok()?;
        let cluster = Cluster::start(3);
        let status = cluster.nodes[0].json(&["status"]).expect("status");
        let clean =
            ContainerCleanup(format!("dunlin.cluster={}", status["cluster"].as_str().expect("the cluster's id")));
        let shop = Self { cluster, _clean: clean, image, folder: TempDir::new().expect("a folder") };
        shop.wait_for_engines();
        Some(shop)
    }

    fn wait_for_engines(&self) {
        until("every node to have an engine", TIMEOUT, || {
            let rows = self.cluster.nodes[0].json(&["nodes"])?;
            let is_ready = |row: &&Value| row["state"] == "alive" && row["drivers"].to_string().contains("docker");
            if rows.as_array().into_iter().flatten().filter(is_ready).count() == 3 {
                Ok(())
            } else {
                Err(rows.to_string())
            }
        });
    }

    /// Writes `compose.yaml` with these services, each with its mounts.
    fn write(&self, services: &[(&str, &str)], rest: &str) {
        let image = &self.image.name;
        let line = |(name, mounts): &(&str, &str)| {
            format!("  {name}: {{image: '{image}', command: [sh, -c, '{IDLE}'], volumes: [{mounts}]}}\n")
        };
        let services: String = services.iter().map(line).collect();
        self.put("compose.yaml", &format!("name: shop\nservices:\n{services}{rest}"));
    }

    fn put(&self, name: &str, text: &str) {
        fs::write(self.folder.path().join(name), text).expect("a file");
    }

    /// Runs a command in the project's folder, at the first node.
    fn run(&self, args: &[&str]) -> Output {
        self.cluster.nodes[0].dunlin(args).current_dir(self.folder.path()).output().expect("dunlin")
    }

    /// Runs a command that must succeed, and returns all its output.
    fn run_ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert!(output.status.success(), "{args:?}: {printed}");
        printed
    }

    fn exec(&self, service: &str, script: &str) -> String {
        self.run_ok(&["exec", &format!("shop/{service}"), "--", "/bin/sh", "-c", script])
    }

    fn node_of(&self, service: &str) -> Value {
        let rows = self.cluster.nodes[0].json(&["ps", &format!("shop/{service}")]).expect("ps");
        rows[0]["node"].clone()
    }
}

#[test]
fn folder_is_created_has_one_home_and_is_never_deleted() {
    let Some(shop) = Shop::start("folder_is_created_has_one_home_and_is_never_deleted") else { return };
    shop.write(&[("db", "'./data:/data'"), ("backup", "'./data/dumps:/dumps'")], "");
    shop.run_ok(&["deploy", "--wait"]);
    let data = shop.folder.path().join("data");
    let made = fs::metadata(&data).expect("the folder");
    assert_eq!((made.uid(), made.mode() & 0o777), (0, 0o755), "as Docker Compose creates it");
    let homes = shop.cluster.nodes[0].json(&["volume", "ls"]).expect("volumes");
    assert_eq!(homes[0]["volume"], data.display().to_string(), "{homes}");
    assert_eq!([shop.node_of("db"), shop.node_of("backup")], [homes[0]["node"].clone(), homes[0]["node"].clone()]);

    shop.exec("db", "echo kept > /data/rows");
    assert!(shop.run_ok(&["plan"]).contains("nothing would change"));
    assert!(text(&shop.run(&["volume", "rm", "./data"]).stderr).contains("in use by service"));
    shop.run_ok(&["rm", "shop"]);
    let printed = shop.run_ok(&["volume", "rm", "./data"]);
    assert!(printed.contains(&format!("the home of {} is forgotten; it stays on", data.display())), "{printed}");
    assert_eq!(fs::read_to_string(data.join("rows")).expect("its data"), "kept\n");
    assert_eq!(shop.cluster.nodes[0].json(&["volume", "ls"]), Ok(serde_json::json!([])));
}

#[test]
fn deploy_replaces_files_but_keeps_one_that_its_container_changed() {
    let Some(shop) = Shop::start("deploy_replaces_files_but_keeps_one_that_its_container_changed") else { return };
    shop.write(&[("web", "'./nginx.conf:/etc/nginx.conf:ro', './app.yml:/app.yml'")], "");
    // The node that deploys would mount the files themselves.
    shop.run_ok(&["node", "cordon", "n1"]);
    let deploy = |version: &str| {
        ["nginx.conf", "app.yml"].iter().for_each(|name| shop.put(name, version));
        shop.run_ok(&["deploy", "--wait"])
    };
    let seen = || shop.exec("web", "cat /etc/nginx.conf /app.yml");
    for version in ["1", "2"] {
        deploy(version);
        assert_eq!(seen(), version.repeat(2));
    }
    shop.exec("web", "echo -n mine > /app.yml");
    until("the file to have a home", TIMEOUT, || {
        let listed = shop.run_ok(&["volume", "ls"]);
        if listed.contains("app.yml") { Ok(()) } else { Err(listed) }
    });
    let printed = deploy("3");
    assert_eq!(seen(), "3mine");
    let flag = support::remedy(&printed, "--switch-data");
    shop.run_ok(&["deploy", "--wait", flag[0], flag[1]]);
    assert_eq!(seen(), "33");
}

#[test]
fn stack_runs_on_node_that_has_its_docker_compose_volume() {
    let test = "stack_runs_on_node_that_has_its_docker_compose_volume";
    if !has_namespaces() || !has_program("dockerd") {
        return skip_test(test, "a second engine needs root and dockerd");
    }
    // Declared first, so that it is dropped after the agents.
    let engine;
    let Some(mut shop) = Shop::start(test) else { return };
    engine = SecondEngine::start(&shop.image);
    shop.cluster.kill_agent(1);
    shop.cluster.start_agent_with(1, &[("DOCKER_HOST", &engine.host)]);
    let volume = format!("dunlin-test-moved-{}", std::process::id());
    let mount = format!("{volume}:/data");
    let script = format!("echo 500 rows > /data/rows; {IDLE}");
    let project = "com.docker.compose.project=shop";
    let run =
        ["run", "-d", "--name", "shop-db-1", "--label", project, "-v", &mount, &shop.image.name, "sh", "-c", &script];
    engine.docker(&run).expect("what Docker Compose would run");
    until("its data", TIMEOUT, || engine.docker(&["exec", "shop-db-1", "cat", "/data/rows"]));
    shop.write(&[("db", "'data:/data'")], &format!("volumes: {{data: {{name: {volume}}}}}\n"));
    until("the second node to answer", TIMEOUT, || {
        let printed = text(&shop.run(&["plan"]).stderr);
        if printed.contains("is in use") { Ok(()) } else { Err(printed) }
    });
    let refused = shop.run(&["deploy"]);
    let printed = text(&refused.stderr);
    assert!(!refused.status.success() && printed.contains("Docker Compose still runs shop-db-1 on n2"), "{printed}");
    assert!(printed.contains("`docker compose -p shop down`"), "{printed}");

    engine.docker(&["rm", "--force", "shop-db-1"]).expect("docker compose down");
    let printed = shop.run_ok(&["deploy", "--wait"]);
    assert!(printed.contains(&format!("volume {volume} is on n2, so its services run there")), "{printed}");
    assert_eq!(shop.exec("db", "cat /data/rows"), "500 rows\n");

    let printed = shop.run_ok(&["volume", "home", "not-restored-yet", "n2"]);
    assert!(printed.contains("n2 has no volume not-restored-yet"), "{printed}");
    engine.docker(&["run", "-d", "--name", "restore", "-v", "half:/data", &shop.image.name, "sh", "-c", IDLE]).unwrap();
    let printed = shop.run_ok(&["volume", "home", "half", "n2"]);
    assert!(printed.contains("volume half is being written to on n2 by restore"), "{printed}");
}
