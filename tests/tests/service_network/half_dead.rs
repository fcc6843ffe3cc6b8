//! Hosts whose agent answers while their engine is dead or their disk is full: what runs, and what every node says.

use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::hosts::Container;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;
use serde_json::Value;

use super::faults::problems;
use super::support::*;

/// Three hosts. `client` runs on h1, `db` with its data on h2, and `web` on each host.
struct Shop {
    site: Site,
    client: Container,
    db: Container,
    /// The replica of `web` on h2.
    web: Container,
}

fn compose(version: u32) -> String {
    let check = "healthcheck: {test: 'exit 0', interval: 1s, retries: 2}";
    let web = server_with_deploy("web", "replicas: 3, placement: {max_replicas_per_node: 2}", check);
    let services = [
        server("client", "h1", ""),
        server_with_deploy("db", "replicas: 1", &format!("volumes: ['data:/data'], {check}")),
        web.replace("image:", &format!("environment: {{VERSION: {version}}}, image:")),
    ];
    format!("services:\n{}volumes: {{data: {{}}}}\n", services.concat())
}

fn web_containers(host: &Machine) -> Vec<Container> {
    (1..=3).filter_map(|slot| host.container(&format!("shop/web.{slot}")).ok()).collect()
}

impl Shop {
    fn start() -> Self {
        let site = Site::start(3);
        let db = server("db", "h2", "volumes: ['data:/data']");
        // The first deploy gives the volume its home, and the second frees `db` from the constraint.
        site.hosts[0].deploy("shop", &format!("services:\n{db}volumes: {{data: {{}}}}\n"));
        site.hosts[0].deploy("shop", &compose(1));
        let client = site.hosts[0].container("shop/client.1").expect("the client");
        let db = site.hosts[1].container("shop/db.1").expect("the database");
        let web = web_containers(&site.hosts[1]).pop().expect("a replica on h2");
        expect_page(&client, "http://db/", "db");
        Self { site, client, db, web }
    }

    /// Waits until the problems, `ps` and `doctor` of every node name this fault of h2.
    fn expect_reports(&self, reason: &str, words: &str) {
        for host in &self.site.hosts {
            until(&format!("{reason} on {}", host.name), 3 * TIMEOUT, || {
                let db = rows(host)?.into_iter().find(|row| row["replica"] == "shop/db.1").unwrap_or_default();
                let doctor = text(&host.dunlin("/", &["doctor"]).stdout);
                let says = |line: &str| line.starts_with("warn  hosts") && line.contains("h2") && line.contains(words);
                let is_told = db["detail"].to_string().contains(words) && doctor.lines().any(says);
                if is_told && problems(host).contains(&format!("{reason} h2")) {
                    Ok(())
                } else {
                    Err(format!("{db}\n{doctor}"))
                }
            });
        }
        assert_eq!(self.site.hosts[1].dunlin("/", &["doctor"]).status.code(), Some(1));
    }

    /// Waits until all of `web` runs on the other hosts, and its old process has ended. The database must serve
    /// meanwhile.
    fn expect_web_to_leave(&self) {
        let hosts = &self.site.hosts;
        until("web to leave h2", 4 * TIMEOUT, || {
            assert_eq!(self.client.fetch("http://db/").as_deref(), Ok("db"));
            let elsewhere = web_containers(&hosts[0]).len() + web_containers(&hosts[2]).len();
            let shown = rows(&hosts[0])?;
            let is_shown = shown.iter().any(|row| row["service"] == "shop/web" && row["node"] == "h2");
            if elsewhere == 3 && !is_shown && !is_running(&hosts[1], &self.web) {
                Ok(())
            } else {
                Err(format!("{shown:?}"))
            }
        });
    }

    /// Kills the database, and checks that every node shows it as down and that no other host starts it.
    fn kill_database(&self) {
        kill(&self.site.hosts[1], &self.db);
        for host in &self.site.hosts {
            until("the database to wait", 3 * TIMEOUT, || {
                let db = rows(host)?.into_iter().find(|row| row["replica"] == "shop/db.1").unwrap_or_default();
                if db["phase"] == "waiting" { Ok(()) } else { Err(db.to_string()) }
            });
        }
        for n in [0, 2] {
            assert_eq!(self.site.hosts[n].sh("docker ps --all --quiet --filter label=dunlin.replica=shop/db.1"), "");
        }
    }

    fn expect_recovery(&self) {
        until("the database", 3 * TIMEOUT, || self.client.fetch("http://db/"));
        for host in &self.site.hosts {
            expect("no problem", &Vec::new(), || problems(host));
        }
        let h2 = &self.site.hosts[1];
        until("h2 to remove the containers that left", 3 * TIMEOUT, || {
            let running = h2.run("docker", &["ps", "--format", "{{.Label \"dunlin.replica\"}}"])?;
            if running == "shop/db.1" { Ok(()) } else { Err(running) }
        });
        h2.deploy("more", &format!("services:\n{}", server("new", "h2", "")));
    }
}

fn rows(host: &Machine) -> Result<Vec<Value>, String> {
    Ok(host.json(&["ps"])?.as_array().cloned().unwrap_or_default())
}

/// True if a container's first process runs. Its id is valid only on its host.
fn is_running(host: &Machine, container: &Container) -> bool {
    let stat = std::fs::read_to_string(host.path(&format!("/proc/{}/stat", container.pid()))).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, fields)| !fields.starts_with('Z'))
}

fn kill(host: &Machine, container: &Container) {
    host.sh(&format!("kill -KILL {}", container.pid()));
}

#[test]
fn container_whose_engine_dies_during_its_start_does_not_run_unseen() {
    if !can_run("container_whose_engine_dies_during_its_start_does_not_run_unseen") {
        return;
    }
    let site = Site::start(1);
    let host = &site.hosts[0];
    let service = "{image: busybox, pull_policy: never, command: sleep 4711, post_start: [{command: sleep 4711}]}";
    host.write("/root/shop/compose.yaml", format!("services: {{web: {service}}}"));
    host.sh("cd shop; dunlin deploy");
    let count_processes = || host.sh("pgrep -fx 'sleep 4711' || :").lines().count();
    expect("the container and its hook", &2, count_processes);

    host.stop("engine", Signal::SIGKILL);
    expect("their end", &0, count_processes);
}

#[test]
fn container_that_ends_under_a_dead_engine_is_not_shown_as_ready() {
    if !can_run("container_that_ends_under_a_dead_engine_is_not_shown_as_ready") {
        return;
    }
    let site = Site::start(1);
    let host = &site.hosts[0];
    host.deploy("shop", &format!("services:\n{}", server("web", "h1", "")));
    let web = host.container("shop/web.1").expect("a container");
    host.stop("engine", Signal::SIGKILL);
    expect("the problem", &true, || problems(host).contains(&"engine-down h1".to_owned()));
    assert!(text(&host.dunlin("/", &["doctor"]).stdout).contains("fail  engine"));
    assert!(text(&host.dunlin("/", &["doctor"]).stdout).contains("you are on that host"));
    assert_eq!(rows(host).expect("rows")[0]["ready"], true);
    for command in [&["logs", "shop/web"][..], &["exec", "shop/web.1", "--", "true"]] {
        let refused = host.dunlin("/", command);
        let message = text(&refused.stderr);
        assert_eq!(refused.status.code(), Some(1), "{message}");
        assert!(message.contains("the host's container engine does not answer"), "{message}");
    }

    kill(host, &web);
    expect("the exit", &Ok(Value::Bool(false)), || rows(host).map(|rows| rows[0]["ready"].clone()));

    host.start_engine();
    until("a new container", TIMEOUT, || host.container("shop/web.1"));
    expect("the recovery", &false, || problems(host).contains(&"engine-down h1".to_owned()));
}

#[test]
#[ignore = "takes two minutes"]
fn replicas_leave_a_dead_engine_and_data_stays() {
    if !can_run("replicas_leave_a_dead_engine_and_data_stays") {
        return;
    }
    let shop = Shop::start();
    let h2 = &shop.site.hosts[1];
    h2.stop("engine", Signal::SIGKILL);
    shop.expect_reports("engine-down", "container engine does not answer");
    shop.expect_web_to_leave();

    h2.signal("agent", Signal::SIGKILL);
    expect("a new agent", &1, || h2.count_exits("agent"));
    until("its API", TIMEOUT, || rows(h2));
    shop.expect_reports("engine-down", "container engine does not answer");
    expect_page(&shop.client, "http://db/", "db");

    shop.kill_database();
    h2.start_engine();
    shop.expect_recovery();
}

#[test]
#[ignore = "takes five minutes"]
fn replicas_leave_a_hung_engine_or_runtime_and_data_stays() {
    if !can_run("replicas_leave_a_hung_engine_or_runtime_and_data_stays") {
        return;
    }
    for program in ["dockerd", "containerd"] {
        let shop = Shop::start();
        let h2 = &shop.site.hosts[1];
        h2.sh(&format!("pkill -STOP --exact {program}"));
        shop.expect_reports("engine-down", "container engine does not answer");
        shop.expect_web_to_leave();
        h2.sh(&format!("pkill -CONT --exact {program}"));
        shop.expect_recovery();
        assert!(is_running(h2, &shop.db));
    }
}

#[test]
#[ignore = "takes two minutes"]
fn replicas_leave_a_full_disk_and_the_node_recovers() {
    if !can_run("replicas_leave_a_full_disk_and_the_node_recovers") {
        return;
    }
    let shop = Shop::start();
    let h1 = &shop.site.hosts[0];
    let h2 = &shop.site.hosts[1];
    h2.fill_disk();
    // These records use up the free pages inside the state file.
    let bulk = (0..20).map(|n| format!("s{n}: {{image: busybox, scale: 0, command: {}}}", "x".repeat(50_000)));
    h1.deploy("bulk", &format!("services: {{{}}}", bulk.collect::<Vec<_>>().join(", ")));
    shop.expect_reports("disk-full", "disk is full");
    until("a refused write", TIMEOUT, || match h2.run("dunlin", &["token", "create"]) {
        Err(refusal) if refusal.contains("this node's disk is full") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    shop.expect_web_to_leave();
    h1.deploy("shop", &compose(2));
    assert_eq!(h2.count_exits("agent"), 0);

    h2.signal("agent", Signal::SIGKILL);
    expect("a new agent", &1, || h2.count_exits("agent"));
    until("its API", TIMEOUT, || rows(h2));
    shop.expect_reports("disk-full", "disk is full");
    expect_page(&shop.client, "http://db/", "db");

    h2.free_disk();
    shop.expect_recovery();
    assert!(is_running(h2, &shop.db));
    assert_eq!(h2.count_exits("agent"), 1);
}
