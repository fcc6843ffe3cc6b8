//! Tests a tag that moves in a real registry, deployed through a node that has no engine.

use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};

use dunlin_test_host::engine::{Image, docker};
use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::wait::until;
use tempfile::TempDir;

use super::Fixture;

/// Debian's `docker-registry` on a loopback port. Dropping it also removes its images from the engine.
struct Registry {
    server: Child,
    repository: String,
    _dir: TempDir,
}

impl Registry {
    fn start() -> Self {
        let dir = TempDir::new().expect("a folder");
        let address = TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).expect("a free port");
        let config = dir.path().join("config.yml");
        let root = dir.path().display();
        let storage = format!("storage: {{filesystem: {{rootdirectory: {root}}}}}");
        std::fs::write(&config, format!("version: 0.1\n{storage}\nhttp: {{addr: '{address}'}}\n")).expect("a file");
        let mut command = Command::new("docker-registry");
        let server = command.arg("serve").arg(config).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let registry = Self { server: server.expect("it starts"), repository: format!("{address}/app"), _dir: dir };
        until("the registry", TIMEOUT, || TcpStream::connect(address).map_err(|error| error.to_string()));
        registry
    }

    /// Moves the tag `latest` to an image that has `VERSION` in its environment. The engine keeps no copy.
    fn push(&self, version: &str) {
        let image = Image::make(&[&format!("ENV VERSION={version}")]).expect("an image");
        docker(&["tag", &image.name, &self.repository]).expect("docker tag");
        docker(&["push", &self.repository]).expect("docker push");
        docker(&["rmi", &self.repository]).expect("docker rmi");
    }

    fn stop(&mut self) {
        let _ended = self.server.kill().and_then(|()| self.server.wait());
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.stop();
        for id in docker(&["images", "--quiet", &self.repository]).unwrap_or_default().lines() {
            let _gone = docker(&["rmi", "--force", id]);
        }
    }
}

#[test]
fn moved_tag_replaces_replicas_and_a_stopped_registry_changes_nothing() {
    let test = "moved_tag_replaces_replicas_and_a_stopped_registry_changes_nothing";
    if !has_program("docker-registry") {
        return skip_test(test, "no docker-registry here");
    }
    let mut registry = Registry::start();
    let Some(mut fixture) = Fixture::start_with(test, 2, &[]) else { return };
    let cluster = &mut fixture.cluster;
    cluster.kill_agent(1);
    cluster.start_agent_with(1, &[("DOCKER_HOST", "unix:///nonexistent/docker.sock")]);
    cluster.wait_for_all_alive();
    let node = &cluster.nodes[1];
    let compose =
        format!("services: {{app: {{image: '{}', command: sleep 1000, stop_signal: KILL}}}}", registry.repository);
    let deploy = || {
        let deployed = cluster.deploy(1, &compose, &["--wait"]);
        assert!(deployed.status.success(), "{}", text(&deployed.stderr));
        text(&deployed.stderr)
    };
    let runs = |version: &str| {
        until("the version to run", TIMEOUT, || {
            let printed = text(&node.run(&["exec", "shop/app", "--", "sh", "-c", "echo $VERSION"]).stdout);
            if printed.trim() == version { Ok(()) } else { Err(printed) }
        });
    };
    let service = || node.json(&["services"]).expect("services")[0].clone();

    registry.push("1");
    deploy();
    runs("1");
    assert_eq!(service()["workload"], registry.repository.as_str(), "the image as it is written");

    registry.push("2");
    let file = node.dir.join("planned.yaml");
    std::fs::write(&file, &compose).expect("a file");
    let planned = node.json(&["plan", "--stack", "shop", "-f", &file.display().to_string()]).expect("a plan");
    assert_eq!(planned["changes"][0]["action"], "replace", "{planned}");
    deploy();
    runs("2");

    registry.stop();
    let revision = service()["revision"].clone();
    assert!(deploy().contains("the digest of the last deploy stays"));
    assert_eq!(service()["revision"], revision);

    assert!(node.run(&["rollback", "shop/app"]).status.success());
    runs("1");
}
