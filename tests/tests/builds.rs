//! Tests `build:` and `dunlin registry login` on hosts that each have their own engine.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use dunlin_test_host::engine::busybox_tree;
use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::env::{dunlin, has_program, skip_test};
use dunlin_tests::hosts::{Host, Hosts, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;
use tempfile::TempDir;

/// Engines cannot read `+` and `/` in Base64 credentials. The standard Base64 of this password contains both, however
/// the password is aligned.
const PASSWORD: &str = "s3cret???>>>~~~";
const HTPASSWD: &str = "alice:$2b$04$K7c0hlll/Z0n.FbsCmGjX.3SfvrtAfWKp2.eoB/sdRVHdjBVmcLMG\n";
const REGISTRY: &str = "127.0.0.1:5000";
const AGENT: [&str; 2] = ["--network", "off"];

const DOCKERFILE: &str = "FROM scratch AS app\nADD busybox.tar /\nCOPY . /app/\nARG WORD\nENV WORD=$WORD\n\
    FROM app\nENV WORD=wrong-stage\n";
const BUILT: &str = r#"
x-run: &run {command: sleep 1000, stop_signal: KILL, deploy: {mode: global}}
services:
  web:
    <<: *run
    build: {context: web, target: app, args: [WORD]}
  worker:
    <<: *run
    depends_on: [web]
    build:
      dockerfile_inline: |
        FROM shop-web
        ENV ROLE=worker
"#;

fn all_output(output: &Output) -> String {
    text(&output.stdout) + &text(&output.stderr)
}

fn succeed(host: &Host, args: &[&str]) -> String {
    let output = host.dunlin(args);
    assert!(output.status.success(), "{}\n{}", all_output(&output), text(&host.dunlin(&["ps"]).stdout));
    all_output(&output)
}

/// Runs a shell command in a service's container on this host, and returns the output.
fn run_in(host: &Host, service: &str, line: &str) -> String {
    let listed = host.docker(&["ps", "--format", "{{.ID}} {{.Label \"dunlin.replica\"}}"]).expect("docker ps");
    let mut containers = listed.lines().filter_map(|line| line.split_once(' '));
    let (id, _) = containers.find(|(_, replica)| replica.contains(service)).expect("a container");
    host.docker(&["exec", id, "sh", "-c", line]).expect("docker exec").trim().to_owned()
}

#[test]
#[ignore = "takes more than a minute"]
fn built_images_run_on_another_host_and_change_only_with_a_new_build() {
    if !can_run("built_images_run_on_another_host_and_change_only_with_a_new_build") {
        return;
    }
    let project = TempDir::new().expect("a folder");
    let write = |name: &str, bytes: &[u8]| std::fs::write(project.path().join(name), bytes).expect("a file");
    std::fs::create_dir(project.path().join("web")).expect("a folder");
    write("web/busybox.tar", &busybox_tree().expect("busybox"));
    write("web/Dockerfile", DOCKERFILE.as_bytes());
    write("web/.dockerignore", b"private\n");
    write("web/private", b"");
    write("web/page", b"first");
    write(".env", b"WORD=hello");
    write("compose.yaml", BUILT.as_bytes());
    let mut hosts = Hosts::new(2);
    hosts.form_cluster(&[], &AGENT);
    let builder = &hosts.all[0];
    let other = &hosts.all[1];
    let file = project.path().join("compose.yaml").display().to_string();
    let deploy = ["deploy", "--stack", "shop", "-f", &file, "--wait", "--timeout", "240"];
    let plan = ["plan", "--stack", "shop", "-f", &file];
    let revisions = || {
        let rows = builder.json(&["services"]).expect("services");
        [rows[0]["revision"].clone(), rows[1]["revision"].clone()]
    };

    succeed(builder, &plan);
    assert!(builder.docker(&["inspect", "shop-web"]).is_err(), "a plan builds nothing");
    succeed(builder, &deploy);
    let line = "test -e /app/private || echo $WORD $ROLE $(cat /app/page)";
    assert_eq!(run_in(other, "worker", line), "hello worker first");

    write("web/page", b"second");
    let first = revisions();
    assert!(succeed(builder, &deploy).contains("using the stored image shop-web"));
    succeed(other, &[&deploy[..], &["--no-build"]].concat());
    assert_eq!(revisions(), first);
    assert_eq!(builder.json(&plan).expect("a plan")["changes"], serde_json::json!([]));

    let rebuild = [&deploy[..], &["--build"]].concat();
    succeed(builder, &rebuild);
    assert_eq!(run_in(other, "worker", line), "hello worker second");

    write("web/page", b"third");
    succeed(other, &rebuild);
    let third = revisions();
    succeed(builder, &deploy);
    assert_eq!(revisions(), third, "the first host's older build does not come back");

    write("web/Dockerfile", b"FROM scratch AS app\nCOPY absent /\n");
    let second = revisions();
    let failed = builder.dunlin(&rebuild);
    assert_eq!(failed.status.code(), Some(1));
    assert!(all_output(&failed).contains("the build of web failed"), "{}", all_output(&failed));
    assert_eq!(revisions(), second);

    stacks_with_one_image_name_keep_their_own_builds(builder, other);
}

fn stacks_with_one_image_name_keep_their_own_builds(first: &Host, second: &Host) {
    let folder = TempDir::new().expect("a folder");
    let deploy = |host: &Host, stack: &str, setting: u8| {
        let build = format!(r#"{{dockerfile_inline: "FROM shop-web\nENV CODE={stack}"}}"#);
        let run = "command: sleep 1000, stop_signal: KILL, deploy: {mode: global, update_config: {monitor: 100ms}}";
        let text = format!(
            "services: {{app: {{image: app, pull_policy: never, build: {build}, environment: [N={setting}], {run}}}}}"
        );
        let file = folder.path().join("compose.yaml");
        std::fs::write(&file, text).expect("a file");
        succeed(host, &["deploy", "--stack", stack, "-f", &file.display().to_string(), "--wait", "--timeout", "240"])
    };
    deploy(first, "wiki", 1);
    deploy(second, "forum", 1);
    let printed = deploy(first, "wiki", 2);
    assert_eq!(run_in(second, "wiki/app", "echo $CODE $N"), "wiki 2");
    assert!(printed.contains("another deploy's upload of app:latest"), "{printed}");

    // The warning's remedy.
    succeed(second, &["image", "push", "app"]);
    deploy(first, "wiki", 2);
    assert_eq!(run_in(second, "wiki/app", "echo $CODE"), "forum");

    deploy(first, "blog", 1);
    assert_eq!(run_in(second, "blog/app", "echo $CODE"), "blog", "a new stack does not take the engine's image");

    first.docker(&["tag", "shop-web", "app"]).expect("docker tag");
    let printed = deploy(first, "blog", 1);
    assert!(printed.contains("this host's app may be a build of stack"), "{printed}");
}

/// Debian's `docker-registry` with a password, on the loopback address of one host. Engines use no TLS there.
struct Registry(Child);

impl Registry {
    /// All registries with the same folder have the same images.
    fn start(host: &Host, folder: &Path) -> Self {
        let config = folder.join("config.yml");
        let root = folder.display();
        let settings = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {root}}}}}\nhttp: {{addr: '{REGISTRY}'}}\n\
             auth: {{htpasswd: {{realm: test, path: {root}/htpasswd}}}}\n"
        );
        std::fs::write(folder.join("htpasswd"), HTPASSWD).expect("a file");
        std::fs::write(&config, settings).expect("a file");
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(config).stdout(Stdio::null()).stderr(Stdio::null());
        let registry = Self(host.within(|| command.spawn()).expect("it starts"));
        let connect = || host.within(|| TcpStream::connect(REGISTRY)).map_err(|error| error.to_string());
        until("the registry", TIMEOUT, connect);
        registry
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn log_in(host: &Host, password: &str) -> Result<String, String> {
    let line =
        format!("echo '{password}' | {} registry login {REGISTRY} -u alice --password-stdin", dunlin().display());
    host.run("sh", &["-c", &line])
}

/// Pushes the image `app:1` with a `docker login` whose file is in `config`, and leaves no copy in the engine.
fn push_private_image(host: &Host, config: &Path) -> String {
    let image = format!("{REGISTRY}/app:1");
    let tree = config.join("busybox.tar");
    std::fs::write(&tree, busybox_tree().expect("busybox")).expect("a file");
    let docker = |args: &[&str]| host.docker(&[&["--config", &config.display().to_string()], args].concat());
    docker(&["import", &tree.display().to_string(), &image]).expect("docker import");
    docker(&["login", REGISTRY, "-u", "alice", "-p", PASSWORD]).expect("docker login");
    docker(&["push", &image]).expect("docker push");
    docker(&["rmi", &image]).expect("docker rmi");
    image
}

#[test]
fn registry_login_works_on_all_nodes_after_ca_rotation() {
    let test = "registry_login_works_on_all_nodes_after_ca_rotation";
    if !has_program("docker-registry") {
        return skip_test(test, "no docker-registry here");
    }
    if !can_run(test) {
        return;
    }
    let mut hosts = Hosts::new(2);
    let folder = TempDir::new().expect("a folder");
    let _registries: Vec<Registry> = hosts.all.iter().map(|host| Registry::start(host, folder.path())).collect();
    let image = push_private_image(&hosts.all[0], folder.path());
    hosts.form_cluster(&[], &AGENT);
    let logins = |host: &Host| host.json(&["registry", "ls"]);

    assert!(log_in(&hosts.all[0], "wrong").expect_err("a wrong password").contains("401"));
    assert_eq!(logins(&hosts.all[0]), Ok(serde_json::json!([])));
    log_in(&hosts.all[0], PASSWORD).expect("a login");

    // After its restart the second node has only the new authority's key.
    succeed(&hosts.all[0], &["ca", "rotate"]);
    until("the new authority", TIMEOUT, || {
        let events = hosts.all[1].json(&["events"])?.to_string();
        if events.contains("authority-received") { Ok(()) } else { Err(events) }
    });
    let events = hosts.all[1].json(&["events"]).expect("events").to_string();
    assert!(events.contains("registry-login"), "{events}");
    hosts.all[1].stop_agent(Signal::SIGTERM);
    hosts.start_agent(1, &AGENT);
    until("a usable login", TIMEOUT, || {
        logins(&hosts.all[1]).and_then(|rows| if rows[0]["usable"] == true { Ok(()) } else { Err(rows.to_string()) })
    });

    // The registry has the image, so the deploy never builds from the missing folder.
    let service = format!("image: '{image}', build: absent, command: sleep 1000, deploy: {{mode: global}}");
    hosts.deploy("shop", &format!("services: {{app: {{{service}, stop_signal: KILL}}}}"));
    let first = &hosts.all[0];
    let second = &hosts.all[1];
    until("a replica on the second node", TIMEOUT, || {
        let images = second.docker(&["ps", "--format", "{{.Image}}"])?;
        if images.contains("app") { Ok(()) } else { Err(second.log()) }
    });
    assert!(first.json(&["rollout", "history", "shop/app"]).expect("a history").to_string().contains("sha256:"));

    succeed(second, &["registry", "logout", REGISTRY]);
    assert_eq!(logins(second), Ok(serde_json::json!([])));
    assert_eq!(second.dunlin(&["registry", "logout", REGISTRY]).status.code(), Some(2));
    let config = format!("DOCKER_CONFIG={}", folder.path().display());
    let program = dunlin().display().to_string();
    second.run("env", &[&config, &program, "registry", "login", REGISTRY, "--from-docker"]).expect("a login");
    assert_eq!(logins(second).expect("logins")[0]["username"], "alice");

    for host in &hosts.all {
        let shown = [events.clone(), host.log(), succeed(host, &["events"]), succeed(host, &["registry", "ls"])];
        assert!(!shown.concat().contains("s3cret"));
        let grep = host.run("sh", &["-c", "grep -rl -D skip s3cret \"$DUNLIN_DATA_DIR\"; echo status $?"]);
        assert_eq!(grep.expect("grep").trim(), "status 1", "the data directory must not contain the password");
    }
}

#[test]
fn rejected_login_is_a_problem_and_fails_only_a_deploy_that_must_pull() {
    let test = "rejected_login_is_a_problem_and_fails_only_a_deploy_that_must_pull";
    if !has_program("docker-registry") {
        return skip_test(test, "no docker-registry here");
    }
    if !can_run(test) {
        return;
    }
    let mut hosts = Hosts::new(1);
    let folder = TempDir::new().expect("a folder");
    let registry = Registry::start(&hosts.all[0], folder.path());
    let image = push_private_image(&hosts.all[0], folder.path());
    hosts.form_cluster(&[], &AGENT);
    log_in(&hosts.all[0], PASSWORD).expect("a login");
    let compose = |policy: &str| {
        format!("services: {{app: {{image: '{image}', command: sleep 1000, stop_signal: KILL, {policy}}}}}")
    };
    hosts.deploy("shop", &compose("pull_policy: always"));
    let list_reasons = |host: &Host| {
        let rows = host.json(&["problems"])?;
        Ok::<_, String>(rows.as_array().into_iter().flatten().map(|row| row["reason"].to_string()).collect::<String>())
    };
    let wait_for = |host: &Host, expected: &str| {
        until(expected, TIMEOUT, || list_reasons(host).and_then(|it| if it == expected { Ok(()) } else { Err(it) }));
    };

    // The registry reads this file again when it has changed.
    std::fs::write(folder.path().join("htpasswd"), HTPASSWD.replace("alice", "bob")).expect("a file");
    let file = hosts.write_file("shop", &compose("pull_policy: always")).display().to_string();
    let refused = hosts.all[0].dunlin(&["deploy", "--stack", "shop", "-f", &file]);
    assert_eq!(refused.status.code(), Some(1), "{}", all_output(&refused));
    wait_for(&hosts.all[0], r#""login-rejected""#);
    assert!(hosts.deploy("shop", &compose("pull_policy: every_0s")).contains("rejects the cluster's login"));

    hosts.all[0].stop_agent(Signal::SIGTERM);
    hosts.start_agent(0, &AGENT);
    assert_eq!(until("the API", TIMEOUT, || list_reasons(&hosts.all[0])), r#""login-rejected""#);

    std::fs::write(folder.path().join("htpasswd"), HTPASSWD).expect("a file");
    log_in(&hosts.all[0], PASSWORD).expect("a login");
    wait_for(&hosts.all[0], "");

    drop(registry);
    hosts.deploy("shop", &compose("pull_policy: always"));
    succeed(&hosts.all[0], &["restart", "shop/app", "--wait"]);
    assert_eq!(list_reasons(&hosts.all[0]).as_deref(), Ok(""));
}
