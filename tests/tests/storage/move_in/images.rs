//! Compose's data keeps its image, although the tag has moved in the registry.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::site::{Machine, Site};
use dunlin_tests::wait::until;

use super::super::support::{inside, run};
use super::start_site;

/// Engines use no TLS on a loopback address.
const IMAGE: &str = "127.0.0.1:5000/app";
const FOLDER: &str = "/root/shop";
/// Only `db` has data.
const PROJECT: &str = r#"services:
  db:
    image: 127.0.0.1:5000/app
    command: [sh, -c, 'trap exit TERM; echo $$VERSION >/data/format; sleep 1d & wait']
    volumes: ["data:/data"]
  web: {image: "127.0.0.1:5000/app", command: [sh, -c, 'trap exit TERM; sleep 1d & wait']}
volumes: {data: {}}
"#;

/// Pushes a version as `latest`, which is then the engine's too.
fn release(host: &Machine, version: u32) {
    host.sh(&format!("docker commit -c 'ENV VERSION={version}' base {IMAGE}"));
    until("the registry", TIMEOUT, || host.run("docker", &["push", IMAGE]));
}

/// Starts a host with a registry, on which Compose runs version 16.
fn start_version_16(test: &str) -> Option<Site> {
    if !has_program("docker-registry") {
        skip_test(test, "it needs docker-registry");
        return None;
    }
    let site = start_site(test, 1)?;
    let host = &site.hosts[0];
    let storage = "storage: {filesystem: {rootdirectory: /srv/registry}}";
    host.write("/etc/registry.yml", format!("version: 0.1\n{storage}\nhttp: {{addr: '127.0.0.1:5000'}}\n"));
    host.start_daemon("registry", &["docker-registry", "serve", "/etc/registry.yml"]);
    release(host, 16);
    host.write(&format!("{FOLDER}/docker-compose.yml"), PROJECT);
    host.sh(&format!("cd {FOLDER}; docker-compose up --detach"));
    Some(site)
}

/// The versions of `db` and of `web`.
fn read_versions(host: &Machine) -> [String; 2] {
    [inside(host, "shop/db", "echo $VERSION"), inside(host, "shop/web", "echo $VERSION")]
}

#[test]
#[ignore = "nightly: takes half a minute"]
fn first_deploy_on_composes_data_keeps_the_hosts_image_until_a_deploy_pulls() {
    let test = "first_deploy_on_composes_data_keeps_the_hosts_image_until_a_deploy_pulls";
    let Some(site) = start_version_16(test) else { return };
    let host = &site.hosts[0];
    host.sh(&format!("cd {FOLDER}; docker-compose down; docker tag {IMAGE} {IMAGE}:old"));
    release(host, 18);
    host.sh(&format!("docker tag {IMAGE}:old {IMAGE}"));

    let planned = run(host, FOLDER, &["plan"]).unwrap();
    let printed = run(host, FOLDER, &["deploy", "--wait"]).unwrap();
    assert_eq!(read_versions(host), ["16", "16"]);
    assert!(planned.contains("`--pull always` updates it"), "{planned}");
    assert!(printed.contains("`--pull always` updates it"), "{printed}");

    run(host, FOLDER, &["deploy", "--wait"]).unwrap();
    assert_eq!(read_versions(host), ["16", "16"]);
    run(host, FOLDER, &["deploy", "--wait", "--pull", "always"]).unwrap();
    assert_eq!(read_versions(host), ["18", "18"]);
}

#[test]
#[ignore = "nightly: takes half a minute"]
fn move_keeps_the_image_of_the_containers_after_a_pull_until_a_deploy_pulls() {
    let test = "move_keeps_the_image_of_the_containers_after_a_pull_until_a_deploy_pulls";
    let Some(site) = start_version_16(test) else { return };
    let host = &site.hosts[0];
    release(host, 18);

    run(host, FOLDER, &["move-in", "--yes"]).unwrap();
    assert_eq!(read_versions(host), ["16", "16"]);

    run(host, FOLDER, &["deploy", "--wait"]).unwrap();
    assert_eq!(read_versions(host), ["16", "16"]);
    run(host, FOLDER, &["deploy", "--wait", "--pull", "always"]).unwrap();
    assert_eq!(read_versions(host), ["18", "18"]);
}

#[test]
#[ignore = "nightly: takes half a minute"]
fn deploy_after_a_move_changes_neither_a_pulled_nor_a_built_image() {
    let Some(site) = start_version_16("deploy_after_a_move_changes_neither_a_pulled_nor_a_built_image") else { return };
    let host = &site.hosts[0];
    host.write(&format!("{FOLDER}/worker/Dockerfile"), "FROM busybox\nENV VERSION=1\n");
    let worker = "services: {worker: {build: worker, command: [sh, -c, 'trap exit TERM; sleep 1d & wait']}}";
    host.write(&format!("{FOLDER}/docker-compose.override.yml"), worker);
    host.sh(&format!("cd {FOLDER}; DOCKER_BUILDKIT=0 docker-compose up --detach --scale worker=2"));
    host.write(&format!("{FOLDER}/worker/Dockerfile"), "FROM busybox\nENV VERSION=2\n");

    let printed = run(host, FOLDER, &["move-in", "--yes"]).unwrap();
    assert!(printed.lines().any(|line| line.ends_with("cd /root/shop && dunlin deploy")), "{printed}");
    let list_containers = || host.sh("docker ps --quiet --filter label=dunlin.alloc | sort");
    let moved = list_containers();
    assert_eq!(moved.lines().count(), 4);

    run(host, FOLDER, &["deploy", "--wait"]).unwrap();
    assert_eq!(list_containers(), moved);
    assert_eq!(inside(host, "shop/worker", "echo $VERSION"), "1");
}
