//! Projects move in from a running Docker Compose: Debian's version 1, or the program in `DUNLIN_DOCKER_COMPOSE`.

mod changes;
mod corpus;
mod images;

use std::fs;
use std::process::Stdio;

use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::env::{has_program, skip_test};
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;

use super::support::{inside, run};

const FOLDER: &str = "/root/checkout";
/// Compose with a name, a file and a profile that a plain `dunlin deploy` would not choose.
const COMPOSE: &str = "cd /root/checkout; docker-compose -p shop -f docker-compose.yml -f live.yml --profile front";

/// `db` has data in each kind of mount, and logs its starts and stops. While `./uploads/broken` exists, dunlin's `web`
/// never becomes healthy. `side` can only start after `db`, and is slower to stop.
const PROJECT: &str = r#"services:
  db:
    image: stateful
    restart: always
    command: [sh, -c, 'trap "echo stop >>/rows/log; exit" TERM; echo start >>/rows/log; sleep 1d & wait']
    volumes: ["rows:/rows", "./uploads:/uploads", /anonymous]
  web:
    image: busybox
    profiles: [front]
    container_name: front
    restart: unless-stopped
    depends_on: [db]
    command: [sh, -c, 'trap exit TERM; httpd -h /etc; sleep 1d & wait']
    healthcheck: {test: 'test -z "$$DUNLIN_NODE" -o ! -e /uploads/broken', interval: 1s, start_period: 10m}
    ports: ["8080:80"]
    volumes: ["./uploads:/uploads:ro"]
  side:
    image: busybox
    network_mode: service:db
    volumes_from: ["db:ro"]
    command: [sh, -c, 'trap "sleep 0.5; exit" TERM; sleep 1d & wait']
volumes: {rows: {}}
"#;
const READ_DATA: &str = "cat /rows/a /uploads/a /anonymous/a /of-image/a";
const DATA: &str = "/rows\n/uploads\n/anonymous\n/of-image";

/// Starts a cluster whose first host has Compose, and the image `stateful` with a `VOLUME`.
fn start_site(test: &str, hosts: u8) -> Option<Site> {
    let program = std::env::var_os("DUNLIN_DOCKER_COMPOSE");
    if program.is_none() && !has_program("docker-compose") {
        skip_test(test, "it needs docker-compose");
        return None;
    }
    if !can_run(test) {
        return None;
    }
    let site = Site::start(hosts);
    let host = &site.hosts[0];
    if let Some(program) = program {
        fs::copy(program, host.path("/usr/local/bin/docker-compose")).unwrap();
    }
    host.sh("docker create --name base busybox true; docker commit -c 'VOLUME /of-image' base stateful");
    Some(site)
}

/// Starts [`PROJECT`] under Compose, and writes its data.
fn start_shop(host: &Machine) {
    host.write(&format!("{FOLDER}/docker-compose.yml"), PROJECT);
    host.write(&format!("{FOLDER}/live.yml"), "services: {db: {environment: ['MODE=${MODE}']}}");
    host.write(&format!("{FOLDER}/.env"), "MODE=live");
    host.write(&format!("{FOLDER}/uploads/broken"), "");
    host.sh(&format!("{COMPOSE} up --detach"));
    let script =
        "for folder in /rows /uploads /anonymous /of-image; do echo $folder >$folder/a; done; echo mine >/notes";
    in_compose(host, "shop", "db", script);
}

/// Runs a script in the container that Compose runs for a service.
fn in_compose(host: &Machine, project: &str, service: &str, script: &str) -> String {
    let label = "label=com.docker.compose";
    let id =
        host.sh(&format!("docker ps --quiet --filter {label}.project={project} --filter {label}.service={service}"));
    host.run("docker", &["exec", id.trim(), "sh", "-ec", script]).unwrap().trim().to_owned()
}

/// Each container of Compose's `shop`, with its name, its state and its restart policy.
fn describe_containers(host: &Machine) -> String {
    let format = "{{.Id}} {{.Name}} {{.State.Status}} {{.HostConfig.RestartPolicy.Name}}";
    let list = "docker ps --all --quiet --filter label=com.docker.compose.project=shop";
    host.sh(&format!("{list} | xargs -r docker inspect --format '{format}' | sort"))
}

/// Checks that no container of `db` has started before the last one had stopped.
fn assert_one_writer(log: &str) {
    let lines: Vec<&str> = log.lines().collect();
    assert!(lines.windows(2).all(|pair| pair[0] != pair[1]), "{lines:?}");
}

/// Starts a move that cannot end, and sends it a signal once dunlin's `db` runs. Returns what it has printed.
fn interrupt_move(host: &Machine, signal: &str) -> String {
    let mut command = host.command(FOLDER, "sh");
    command.args(["-c", "echo $$ >/run/move-in.pid; exec dunlin move-in --yes --timeout 600 2>&1"]);
    let moving = command.stdout(Stdio::piped()).spawn().unwrap();
    until("dunlin's db to run", 2 * TIMEOUT, || host.container("shop/db.1"));
    inside(host, "shop/db", "true");

    let refusal = run(host, FOLDER, &["move-in", "--yes"]).unwrap_err();
    assert!(refusal.contains("another command"), "{refusal}");
    host.sh(&format!("kill -{signal} $(cat /run/move-in.pid)"));
    let output = moving.wait_with_output().unwrap();
    assert!(!output.status.success());
    text(&output.stdout)
}

#[test]
fn project_returns_to_compose_after_an_interruption_and_then_moves_in_with_all_its_data() {
    let test = "project_returns_to_compose_after_an_interruption_and_then_moves_in_with_all_its_data";
    let Some(site) = start_site(test, 1) else { return };
    let host = &site.hosts[0];
    start_shop(host);
    let before = describe_containers(host);

    let plan = run(host, FOLDER, &["move-in"]).unwrap_err();
    for part in ["the anonymous volume at /of-image", "outside its volumes", "/notes", "confirm it with --yes"] {
        assert!(plan.contains(part), "{part}: {plan}");
    }
    let printed = interrupt_move(host, "TERM");
    assert!(printed.contains("runs under Docker Compose again"), "{printed}");
    assert_eq!(describe_containers(host), before);
    assert_eq!(host.json(&["volume", "ls"]), Ok(serde_json::json!([])));

    host.sh(&format!("rm {FOLDER}/uploads/broken"));
    let printed = run(host, FOLDER, &["move-in", "--yes"]).unwrap();
    assert_eq!(inside(host, "shop/db", READ_DATA), DATA);
    assert_eq!(inside(host, "shop/side", READ_DATA), DATA);
    assert_eq!(inside(host, "shop/db", "echo $MODE"), "live");
    assert_one_writer(&inside(host, "shop/db", "cat /rows/log"));
    assert_eq!(describe_containers(host), "");
    assert_eq!(host.sh("docker exec front sh -c 'echo ${PORT-unset}'"), "unset");
    assert_eq!(host.sh("docker run --rm $(docker images --quiet 'dunlin-moved-in:shop?db?1-*') cat /notes"), "mine");

    let deploy = printed.lines().find_map(|line| line.split_once("deploy changes with: ")).expect(&printed).1;
    let planned = host.sh(&format!("{} 2>&1", deploy.replace("dunlin deploy", "dunlin plan")));
    assert!(planned.contains("nothing would change"), "{deploy}: {planned}");
    let again = run(host, FOLDER, &["move-in", "shop"]).unwrap();
    assert!(again.contains("deployed already"), "{again}");
}

#[test]
#[ignore = "nightly: takes a minute"]
fn failed_move_is_undone_and_a_removed_stack_returns_with_its_data_and_without_port() {
    let test = "failed_move_is_undone_and_a_removed_stack_returns_with_its_data_and_without_port";
    let Some(site) = start_site(test, 2) else { return };
    let host = &site.hosts[0];
    start_shop(host);
    let before = describe_containers(host);

    host.write(&format!("{FOLDER}/edited.yml"), "services: {db: {volumes: ['./other:/uploads']}}");
    let refusal = run(host, FOLDER, &["move-in", "--yes", "-f", "docker-compose.yml", "-f", "edited.yml"]).unwrap_err();
    assert!(refusal.contains("at /uploads, and the file has /root/checkout/other"), "{refusal}");
    let printed = run(host, FOLDER, &["move-in", "--yes", "--timeout", "10"]).unwrap_err();
    assert!(printed.contains("runs under Docker Compose again"), "{printed}");
    assert_eq!(describe_containers(host), before);
    let address = (host.address, 8080).into();
    until("Compose's port", TIMEOUT, || site.laptop.get(address, "/hostname"));

    host.sh(&format!("rm {FOLDER}/uploads/broken"));
    let printed = run(host, FOLDER, &["move-in", "--yes"]).unwrap();
    until("the stack's port", TIMEOUT, || site.laptop.get(address, "/hostname"));
    let deploy = printed.lines().find_map(|line| line.split_once("deploy changes with: ")).expect(&printed).1;
    host.sh(&format!("{deploy} --wait; dunlin compose -p shop down; {deploy} --wait"));
    assert_eq!(inside(host, "shop/db", READ_DATA), DATA);
    assert_eq!(inside(host, "shop/web", "echo ${PORT-unset}"), "unset");
    assert_one_writer(&inside(host, "shop/db", "cat /rows/log"));
}

#[test]
#[ignore = "nightly: takes a minute"]
fn killed_move_starts_no_second_writer_in_a_reboot_and_the_next_run_undoes_or_finishes_it() {
    let test = "killed_move_starts_no_second_writer_in_a_reboot_and_the_next_run_undoes_or_finishes_it";
    let Some(mut site) = start_site(test, 1) else { return };
    start_shop(&site.hosts[0]);
    let before = describe_containers(&site.hosts[0]);
    interrupt_move(&site.hosts[0], "KILL");
    site.hosts[0].sh("sync -f /");
    site.cut_power(0);
    site.boot(0);

    let host = &site.hosts[0];
    assert_eq!(inside(host, "shop/db", READ_DATA), DATA);
    assert_eq!(describe_containers(host).matches(" exited").count(), 3, "{}", describe_containers(host));
    host.sh("dunlin rm shop");
    let printed = run(host, FOLDER, &["move-in", "--yes", "--timeout", "1"]).unwrap_err();
    assert!(printed.contains("was cut short"), "{printed}");
    assert_eq!(describe_containers(host), before);

    interrupt_move(host, "KILL");
    host.sh(&format!("rm {FOLDER}/uploads/broken"));
    run(host, FOLDER, &["move-in", "--yes"]).unwrap();
    assert_eq!(describe_containers(host), "");
    assert_eq!(inside(host, "shop/db", READ_DATA), DATA);
}

#[test]
#[ignore = "nightly: takes half a minute"]
fn undone_move_returns_the_journal_of_a_single_mounted_database() {
    let Some(site) = start_site("undone_move_returns_the_journal_of_a_single_mounted_database", 1) else { return };
    let host = &site.hosts[0];
    let project = r#"services:
  db:
    image: busybox
    command: [sh, -c, 'trap exit TERM; echo $${DUNLIN_NODE:-compose} >>$$(readlink -f /app/db)-wal; sleep 1d & wait']
    healthcheck: {test: 'test -z "$$DUNLIN_NODE"', interval: 1s, start_period: 10m}
    volumes: ["./db:/app/db"]
  backup:
    image: busybox
    read_only: true
    volumes_from: ["db:ro"]
    command: [sh, -c, 'trap exit TERM; cp /app/db /out/$${DUNLIN_NODE:-compose}; sleep 1d & wait']
    volumes: ["./out:/out"]
"#;
    host.write(&format!("{FOLDER}/docker-compose.yml"), project);
    host.write(&format!("{FOLDER}/db"), "SQLite format 3\0");
    host.sh(&format!("cd {FOLDER}; docker-compose -p shop up --detach"));

    let printed = run(host, FOLDER, &["move-in", "--yes", "--timeout", "15"]).unwrap_err();
    assert!(printed.contains("runs under Docker Compose again"), "{printed}");
    until("the rows of all three runs", TIMEOUT, || match in_compose(host, "shop", "db", "cat /app/db-wal") {
        rows if rows == "compose\nh1\ncompose" => Ok(()),
        rows => Err(rows),
    });
    host.sh(&format!("cmp {FOLDER}/db {FOLDER}/out/h1"));
}
