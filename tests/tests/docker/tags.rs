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
fn moved_tag_replaces_replicas_only_when_a_pull_is_asked_for() {
    let test = "moved_tag_replaces_replicas_only_when_a_pull_is_asked_for";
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
    let project = TempDir::new().expect("a folder");
    let write = |compose: &str| std::fs::write(project.path().join("compose.yaml"), format!("name: shop\n{compose}"));
    let run_to = |code: i32, words: &str| {
        let mut command = node.dunlin(&words.split(' ').collect::<Vec<_>>());
        let output = command.current_dir(project.path()).env("XDG_CONFIG_HOME", project.path()).output().expect(words);
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{words}: {printed}");
        printed
    };
    let run = |words: &str| run_to(0, words);
    let runs = |version: &str| {
        until("the version to run", TIMEOUT, || {
            let printed = text(&node.run(&["exec", "shop/app", "--", "sh", "-c", "echo $VERSION"]).stdout);
            if printed.trim() == version { Ok(()) } else { Err(printed) }
        });
    };
    let service = || node.json(&["services"]).expect("services")[0].clone();

    registry.push("1");
    write(&compose).expect("a file");
    run("deploy --wait");
    runs("1");
    assert_eq!(service()["workload"], registry.repository.as_str(), "the image as it is written");
    let first = service()["digest"].clone();

    registry.push("2");
    write(&compose.replace("1000", "1001")).expect("a file");
    run("deploy --wait");
    assert_eq!(service()["digest"], first, "another edit keeps the image");
    assert!(run("plan --pull always").contains("would change shop/app: image digest"));
    run("deploy --wait --pull always");
    runs("2");

    run("rollback shop/app --wait");
    runs("1");
    run("up -d");
    assert_eq!(service()["digest"], first, "the image that was rolled back stays away");

    run("compose pull");
    assert!(run("plan").contains("would change shop/app: image digest"));
    run("up -d");
    runs("2");

    registry.push("3");
    let revision = service()["revision"].clone();
    run("up -d");
    assert_eq!(service()["revision"], revision, "a pull counts once");

    run("compose pull");
    registry.stop();
    // The second deploy shows that the first has not used the pull up.
    for words in ["up -d", "deploy", "deploy --pull always"] {
        assert!(run_to(1, words).contains("cannot pull"), "{words}");
    }
    run("deploy --pull missing");
    assert_eq!(service()["revision"], revision);
    run("rollback shop/app");
    runs("1");
}

#[test]
fn stack_with_data_keeps_its_image_through_a_removal() {
    let test = "stack_with_data_keeps_its_image_through_a_removal";
    if !has_program("docker-registry") {
        return skip_test(test, "no docker-registry here");
    }
    let registry = Registry::start();
    let Some(fixture) = Fixture::start_with(test, 1, &[]) else { return };
    let node = &fixture.cluster.nodes[0];
    let service = format!("image: '{}', command: sleep 1000, stop_signal: KILL", registry.repository);
    let volume = format!("dunlin-test-tags-{}", std::process::id());
    let compose = format!("services: {{db: {{{service}, volumes: [d:/d]}}}}\nvolumes: {{d: {{name: {volume}}}}}");
    let deploy = |options: &[&str]| {
        let output = fixture.cluster.deploy(0, &compose, &[&["--wait"], options].concat());
        assert!(output.status.success(), "{}", text(&output.stderr));
        node.json(&["services"]).expect("services")[0]["digest"].clone()
    };
    let remove = |options: &[&str]| {
        let output = node.run(&[&["rm", "shop"], options].concat());
        assert!(output.status.success(), "{}", text(&output.stderr));
    };

    registry.push("1");
    let first = deploy(&[]);
    registry.push("2");
    remove(&[]);
    assert_eq!(deploy(&[]), first);

    let second = deploy(&["--pull", "always"]);
    assert_ne!(second, first);
    remove(&[]);
    assert_eq!(deploy(&[]), second);
    remove(&["--volumes"]);
}
