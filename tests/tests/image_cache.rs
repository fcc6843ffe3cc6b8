//! The pull-through cache, on hosts with a real container engine each, against Debian's `docker-registry`. A cluster
//! takes long to set up, so one test makes all checks, and each check is a function that names what it proves.
//!
//! `DUNLIN_CACHE_HOSTS` sets the number of hosts, from 3.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use dunlin_test_host::engine::busybox_tree;
use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::hosts::{Host, Hosts, can_run, write_random};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

/// Engines use no TLS on a loopback address. So each host has a server there, and all servers have one folder.
const REGISTRY: &str = "127.0.0.1:5000";
const AGENT: [&str; 2] = ["--network", "off"];
const GLOBAL: &str = "mode: global";

struct Registry {
    servers: Vec<Child>,
    folder: TempDir,
}

impl Registry {
    fn start(hosts: &[Host]) -> Self {
        let mut registry = Self { servers: Vec::new(), folder: TempDir::new().expect("a folder") };
        let root = registry.folder.path().to_owned();
        let storage = format!("storage: {{filesystem: {{rootdirectory: {}}}}}", root.display());
        let settings = format!("version: 0.1\n{storage}\nhttp: {{addr: '{REGISTRY}'}}\n");
        fs::write(root.join("config.yml"), settings).expect("a file");
        fs::write(root.join("busybox.tar"), busybox_tree().expect("busybox")).expect("a file");
        for host in hosts {
            let log = File::options().create(true).append(true).open(root.join("access.log")).expect("a log");
            let mut command = Command::new("docker-registry");
            command.arg("serve").arg(root.join("config.yml")).stdout(log).stderr(Stdio::null());
            registry.servers.push(host.within(|| command.spawn()).expect("it starts"));
        }
        for host in hosts {
            until("a registry", TIMEOUT, || host.within(|| TcpStream::connect(REGISTRY)).map_err(|e| e.to_string()));
        }
        registry
    }

    /// Pushes `NAME:1` with two layers and this version in its environment, as one platform of an index. The engine
    /// keeps no copy.
    fn push(&self, host: &Host, name: &str, version: &str) {
        let root = self.folder.path();
        let image = format!("{REGISTRY}/{name}:1");
        write_random(&root.join("data"), 1 << 20);
        let dockerfile = format!("FROM scratch\nADD busybox.tar /\nCOPY data /\nENV VERSION={version}\n");
        fs::write(root.join("Dockerfile"), dockerfile).expect("a file");
        fs::write(root.join(".dockerignore"), "docker\naccess.log\n").expect("a file");
        let build = ["DOCKER_BUILDKIT=0", "docker", "build", "-t", &image, &root.display().to_string()];
        host.run("env", &build).expect("docker build");
        let pushed = host.docker(&["push", &image]).expect("docker push");
        host.docker(&["rmi", &image]).expect("docker rmi");
        // The last line is `1: digest: DIGEST size: BYTES`.
        let words: Vec<&str> = pushed.split_whitespace().rev().collect();
        put_index(host, name, words[2], words[0].parse().expect("a size"));
    }

    /// The number of requests that begin with this text, such as `GET /v2/app/blobs/`.
    fn count(&self, request: &str) -> usize {
        fs::read_to_string(self.folder.path().join("access.log")).expect("the log").matches(request).count()
    }

    /// The number of pulls of an image. A pull reads the index and a manifest, and a deploy reads neither.
    fn count_pulls(&self, name: &str) -> usize {
        self.count(&format!("GET /v2/{name}/manifests/")).div_ceil(2)
    }
}

/// Moves the tag `1` to an index that lists a manifest for several architectures.
fn put_index(host: &Host, name: &str, digest: &str, size: u64) {
    let media_type = |kind: &str| format!("application/vnd.docker.distribution.{kind}.v2+json");
    let manifests = ["amd64", "arm64"].map(|architecture| {
        let platform = json!({"os": "linux", "architecture": architecture});
        json!({"mediaType": media_type("manifest"), "digest": digest, "size": size, "platform": platform})
    });
    let kind = media_type("manifest.list");
    let index = json!({"schemaVersion": 2, "mediaType": kind, "manifests": manifests}).to_string();
    let head = format!("host: {REGISTRY}\r\ncontent-type: {kind}\r\ncontent-length: {}", index.len());
    let mut socket = host.within(|| TcpStream::connect(REGISTRY)).expect("the registry");
    write!(socket, "PUT /v2/{name}/manifests/1 HTTP/1.0\r\n{head}\r\n\r\n{index}").expect("a request");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("an answer");
    assert!(answer.contains("201 Created"), "{answer}");
}

impl Drop for Registry {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = fs::read_to_string(self.folder.path().join("access.log")).unwrap_or_default();
            log.lines().filter(|line| line.contains("/manifests/")).for_each(|line| eprintln!("{line:.160}"));
        }
        self.servers.iter_mut().for_each(|server| _ = server.kill().and_then(|()| server.wait()));
    }
}

#[test]
fn hosts_that_need_one_image_pull_it_once() {
    let test = "hosts_that_need_one_image_pull_it_once";
    if !has_program("docker-registry") {
        return skip_test(test, "no docker-registry here");
    }
    if !can_run(test) {
        return;
    }
    let mut hosts = Hosts::new(std::env::var("DUNLIN_CACHE_HOSTS").map_or(3, |count| count.parse().expect("a number")));
    let registry = Registry::start(&hosts.all);
    hosts.form_cluster(&[], &AGENT);

    single_replica_is_not_cached(&hosts, &registry);
    global_service_is_pulled_once(&hosts, &registry);
    copy_does_not_hide_a_moved_tag(&hosts, &registry);
    damaged_copy_makes_hosts_pull_by_themselves(&hosts, &registry);
    host_with_the_cache_off_pulls_by_itself(&mut hosts, &registry);
}

fn compose(name: &str, replicas: &str) -> String {
    let rollout = "update_config: {monitor: 100ms, parallelism: 0}";
    let service = format!("image: '{REGISTRY}/{name}:1', command: sleep 1000, stop_signal: KILL");
    format!("services: {{app: {{{service}, deploy: {{{replicas}, {rollout}}}}}}}")
}

fn deploy(hosts: &Hosts, name: &str, replicas: &str) {
    let printed = hosts.deploy(name, &compose(name, replicas));
    assert!(!printed.contains("no registry"), "{printed}");
}

/// Deploys the stack `web` on a terminal. The links are slow until the command has shown the progress of a transfer.
fn deploy_shows_progress(hosts: &Hosts) {
    let file = hosts.write_file("web", &compose("web", GLOBAL));
    let screen = file.with_extension("screen");
    let file = file.display().to_string();
    let args = ["deploy", "--stack", "web", "--wait", "--timeout", "240", "-f", &file];
    hosts.all.iter().for_each(|host| host.limit_uplink(1));
    std::thread::scope(|scope| {
        let deploy = scope.spawn(|| hosts.all[0].dunlin_on_terminal(&args, &screen));
        until("the progress", TIMEOUT, || {
            let shown = fs::read_to_string(&screen).unwrap_or_default();
            if shown.contains(&format!("MiB of image {REGISTRY}/web:1")) { Ok(()) } else { Err(shown) }
        });
        hosts.all.iter().for_each(|host| host.limit_uplink(10_000));
        println!("{}", deploy.join().expect("the command").expect("a deploy"));
    });
}

/// Waits until a host runs a version of a stack's image.
fn expect_version(host: &Host, stack: &str, version: &str) {
    until("the version to run", TIMEOUT, || {
        let listed = host.docker(&["ps", "--format", r#"{{.ID}} {{.Label "dunlin.replica"}}"#])?;
        let mut rows = listed.lines().filter_map(|line| line.split_once(' '));
        let (id, _) = rows.find(|(_, replica)| replica.starts_with(stack)).ok_or_else(|| host.log())?;
        let found = host.docker(&["exec", id, "sh", "-c", "echo $VERSION"])?;
        if found.trim() == version { Ok(()) } else { Err(found) }
    });
}

fn list_images(host: &Host) -> Vec<Value> {
    host.json(&["image", "ls"]).expect("a listing").as_array().expect("rows").clone()
}

fn single_replica_is_not_cached(hosts: &Hosts, registry: &Registry) {
    registry.push(&hosts.all[0], "single", "1");
    deploy(hosts, "single", "replicas: 1");
    assert_eq!(registry.count_pulls("single"), 1);
    assert!(hosts.all.iter().all(|host| !host.data.join("images").exists()), "no store was written");
}

fn global_service_is_pulled_once(hosts: &Hosts, registry: &Registry) {
    registry.push(&hosts.all[0], "web", "1");
    deploy_shows_progress(hosts);
    hosts.all.iter().for_each(|host| expect_version(host, "web", "1"));
    let blobs = registry.count("GET /v2/web/blobs/");
    println!("{} hosts: {} manifests and {blobs} blobs", hosts.all.len(), registry.count("GET /v2/web/manifests/"));
    assert_eq!(registry.count_pulls("web"), 1);
    // The engine that pulls may have the lowest layer already.
    assert!(blobs <= 3, "a configuration and two layers, not {blobs} blobs");
    let rows = list_images(&hosts.all[0]);
    assert_eq!(rows.len(), 1, "{rows:?}");
    assert_eq!((&rows[0]["cached"], &rows[0]["current"]), (&true.into(), &false.into()));
    assert_eq!(rows[0]["services"][0], "web/app");
    assert_eq!(rows[0]["nodes"].as_array().map(Vec::len), Some(hosts.all.len()));
}

fn copy_does_not_hide_a_moved_tag(hosts: &Hosts, registry: &Registry) {
    registry.push(&hosts.all[0], "web", "2");
    hosts.deploy("web", &compose("web", GLOBAL).replace("command:", "pull_policy: always, command:"));
    hosts.all.iter().for_each(|host| expect_version(host, "web", "2"));
    assert_eq!(registry.count_pulls("web"), 2);

    hosts.all[0].json(&["image", "rm", &format!("{REGISTRY}/web:1")]).expect("a removal");
    assert!(list_images(&hosts.all[0]).is_empty());
    hosts.all[0].json(&["rollback", "web/app"]).expect("a rollback");
    hosts.all.iter().for_each(|host| expect_version(host, "web", "1"));
    assert_eq!(registry.count_pulls("web"), 2, "the engines have kept the first image");
}

/// Every store claims to have the lowest layer, so whichever node pulls offers a copy with a damaged one.
fn damaged_copy_makes_hosts_pull_by_themselves(hosts: &Hosts, registry: &Registry) {
    registry.push(&hosts.all[0], "damaged", "1");
    let lowest = ["inspect", "--format", "{{index .RootFS.Layers 0}}"];
    let id = hosts.all[0].docker(&["images", "--quiet", &format!("{REGISTRY}/web")]).expect("docker images");
    let diff_id = hosts.all[0].docker(&[&lowest[..], &[id.lines().next().expect("an image")]].concat());
    let alias = format!("images/aliases/{}", diff_id.expect("a layer").trim().trim_start_matches("sha256:"));
    for (number, host) in hosts.all.iter().enumerate() {
        let blob = format!("{number:064}");
        write_random(&host.data.join("images/blobs").join(&blob), 1_000);
        fs::write(host.data.join(&alias), format!("sha256:{blob}")).expect("a file");
    }
    deploy(hosts, "damaged", GLOBAL);
    hosts.all.iter().for_each(|host| expect_version(host, "damaged", "1"));
    assert!(registry.count_pulls("damaged") > 1);
    hosts.all.iter().for_each(|host| _ = fs::remove_file(host.data.join(&alias)));
}

fn host_with_the_cache_off_pulls_by_itself(hosts: &mut Hosts, registry: &Registry) {
    hosts.all[1].stop_agent(Signal::SIGTERM);
    hosts.start_agent(1, &[&AGENT[..], &["--image-cache", "off"]].concat());
    hosts.wait_for_engines();
    registry.push(&hosts.all[0], "other", "1");
    deploy(hosts, "other", GLOBAL);
    hosts.all.iter().for_each(|host| expect_version(host, "other", "1"));
    assert_eq!(registry.count_pulls("other"), 2, "one pull for h2, and one for all others");
    assert!(list_images(&hosts.all[0]).iter().all(|row| !row["nodes"].to_string().contains("h2")));
}
