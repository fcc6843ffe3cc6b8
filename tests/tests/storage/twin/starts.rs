//! Images that start as the official ones do, each under Docker Compose and under dunlin on one host.

use dunlin_test_host::engine::busybox_tree;
use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;

use super::run_both;

/// Starts one host with the image `box`.
fn start_host(test: &str) -> Option<Site> {
    if !has_program("docker-compose") {
        skip_test(test, "it needs docker-compose");
        return None;
    }
    if !can_run(test) {
        return None;
    }
    let site = Site::start(1);
    let tree = site.shared_folder().join("box.tar");
    std::fs::write(&tree, busybox_tree().expect("busybox")).unwrap();
    site.import_image("box", tree);
    Some(site)
}

fn build(host: &Machine, image: &str, instructions: &str) {
    host.write("/root/image/Dockerfile", format!("FROM box\nSTOPSIGNAL KILL\n{instructions}\n"));
    host.sh(&format!("DOCKER_BUILDKIT=0 docker build -t {image} image"));
}

fn start_under_compose(host: &Machine, compose: &str) -> String {
    host.write("/root/plain/compose.yaml", compose);
    host.sh("cd plain; docker-compose up -d")
}

/// `early` passes its check on a private server. `slow` fails its check for longer than dunlin otherwise allows, and
/// like a database it makes its data only once.
const DATABASES: &str = r#"
services:
  early:
    image: database
    pull_policy: never
    command: sh -c 'touch /socket; sleep 3; exec httpd -f -h /etc'
    healthcheck: {test: test -e /socket, interval: 8s}
  migrate:
    image: box
    pull_policy: never
    command: busybox wget -qO- http://early/hostname
    restart: "no"
    depends_on: {early: {condition: service_healthy}}
  slow:
    image: database
    pull_policy: never
    command: sh -c 'mkdir /data/begun && touch /data/begun/1 && sleep 16 && touch /data/tables /up; exec sleep 999'
    healthcheck: {test: test -e /up, interval: 1s}
  web:
    image: database
    pull_policy: never
    command: sleep 999
    depends_on: {migrate: {condition: service_completed_successfully}, slow: {condition: service_started}}
"#;

#[test]
fn databases_make_their_first_data_as_under_compose() {
    let Some(site) = start_host("databases_make_their_first_data_as_under_compose") else { return };
    let host = &site.hosts[0];
    build(host, "database", "VOLUME /data");
    let (_, printed) = run_both(|| start_under_compose(host, DATABASES), || host.deploy("shop", DATABASES));
    until("the import under Compose", TIMEOUT, || {
        host.run("sh", &["-ec", "cd plain; docker-compose exec -T slow busybox test -e /data/tables"])
    });
    host.sh("dunlin exec -T shop/slow -- busybox test -e /data/tables");
    assert!(!printed.contains("half made"), "{printed}");
}

#[test]
fn deploy_shows_a_failed_first_start_although_the_next_is_healthy() {
    let Some(site) = start_host("deploy_shows_a_failed_first_start_although_the_next_is_healthy") else { return };
    let host = &site.hosts[0];
    build(
        host,
        "database",
        "VOLUME /data\nEXPOSE 80\nCMD [ -e /data/version ] || { touch /data/version; sleep 2; echo syntax error; exit 3; }; \
         seq 30; exec httpd -f",
    );
    let printed = host.deploy("shop", "services: {db: {image: database, pull_policy: never, restart: always}}");
    assert!(printed.contains("output of the first start of shop/db.1:\n  syntax error\n"), "{printed}");
    assert!(printed.contains("its data may be half made"), "{printed}");
    let problems = host.json(&["problems"]).unwrap();
    assert!(problems.to_string().contains("first-start-failed"), "{problems}");

    let printed = host.sh("cd shop; dunlin stop 2>&1");
    assert!(printed.contains("shop/db.1 has not finished its first start"), "{printed}");
}

#[test]
fn check_of_an_image_has_the_result_that_it_has_under_compose() {
    let Some(site) = start_host("check_of_an_image_has_the_result_that_it_has_under_compose") else { return };
    let host = &site.hosts[0];
    let check = "HEALTHCHECK --interval=1s CMD test -e /up";
    build(host, "app:1", &format!("{check}\nCMD touch /up; exec sleep 999"));
    build(host, "app:2", &format!("{check}\nCMD exec sleep 999"));
    let compose = |tag: u32, more: &str| format!("services: {{app: {{image: 'app:{tag}', pull_policy: never{more}}}}}");
    let expect_health = |health: &str| {
        until(health, TIMEOUT, || {
            let plain = host.sh("docker ps --filter name=plain --format '{{.Status}}'");
            let listed = host.sh("dunlin ps");
            let is_same = plain.contains(&format!("({health})")) && listed.contains(&format!(" {health} "));
            if is_same { Ok(()) } else { Err(plain + &listed) }
        });
    };
    start_under_compose(host, &compose(1, ""));
    host.deploy("shop", &compose(1, ""));
    expect_health("healthy");

    start_under_compose(host, &compose(2, ""));
    host.write("/root/shop/compose.yaml", compose(2, ""));
    let update = host.run("sh", &["-ec", "cd shop; dunlin deploy --wait --timeout 240"]).expect_err("it is unhealthy");
    assert!(update.contains("is unhealthy, unlike its previous version"), "{update}");
    expect_health("unhealthy");
    assert_eq!(host.json(&["ps"]).unwrap()[0]["ready"], true);

    host.deploy("shop", &compose(2, ", healthcheck: {disable: true}"));
    let rows = host.json(&["ps"]).unwrap();
    assert!(rows.as_array().unwrap().iter().all(|row| row["image_check"].is_null()), "{rows}");
}
