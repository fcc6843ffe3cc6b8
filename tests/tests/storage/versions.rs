//! Upgrades from the previous release, and standbys and failover beside its nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::dunlin;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;

use super::failover::{arm, list_containers, wait_until_armed};
use super::support::{host_of, inside, wait_for_writes};

/// Each request to `web` adds a row to the volume of `db`, which it reaches by name.
const ROWS: &str = r#"
x-server: &server
  image: busybox
  command:
    - sh
    - -c
    - mkdir -p /www/cgi-bin; cd /www; printf '#!/bin/sh\necho; %s\n' "$$ANSWER" >cgi-bin/index.cgi;
      chmod +x cgi-bin/index.cgi; exec httpd -f -p 80
services:
  db:
    <<: *server
    environment: {ANSWER: "echo row >>/data/rows; echo added"}
    volumes: ["data:/data"]
    deploy: {placement: {constraints: [node.hostname == h1]}}
  web:
    <<: *server
    environment: {ANSWER: "wget -qO- http://db/ 2>&1 | tee -a /answers"}
    ports: ["8080:80"]
    deploy: {mode: global}
volumes: {data: {}}
"#;

/// Appends ten rows a second. Each has its number and a random one, so no lost row is written again.
const COUNTER: &str = r#"name: shop
services:
  db:
    image: busybox
    command:
      - sh
      - -c
      - trap exit TERM; cd /data; touch rows;
        while :; do echo $$(($$(wc -l <rows) + 1)) $$RANDOM >>rows; sync rows; sleep 0.1; done
    volumes: ["data:/data", "./uploads:/uploads"]
volumes: {data: {}}
"#;

fn find_previous_release() -> PathBuf {
    std::env::var_os("DUNLIN_PREVIOUS_RELEASE").expect("DUNLIN_PREVIOUS_RELEASE names 0.5.0").into()
}

/// The containers of a host's replicas, each with the time of its start.
pub(super) fn list_starts(host: &Machine) -> String {
    host.sh(
        "docker ps -q --filter label=dunlin.replica | xargs -r docker inspect -f '{{.Id}} {{.State.StartedAt}}' | sort",
    )
}

fn restart_with(site: &Site, n: usize, binary: &Path) {
    site.hosts[n].stop("agent", Signal::SIGTERM);
    site.hosts[n].install(binary);
    site.hosts[n].start_agent();
    site.wait_for_engines();
}

#[test]
#[ignore = "takes two minutes, and needs the binary of `.ci/previous 77098989`"]
fn upgrade_of_all_nodes_under_load_loses_no_request_and_restarts_no_container() {
    if !can_run("upgrade_of_all_nodes_under_load_loses_no_request_and_restarts_no_container") {
        return;
    }
    let site = Site::new(3);
    for host in &site.hosts {
        host.install(&find_previous_release());
    }
    site.form_cluster();
    let first = &site.hosts[0];
    first.deploy("shop", ROWS);
    std::fs::copy(dunlin(), first.path("/root/dunlin")).unwrap();
    let [second, third] = [1, 2].map(|n| SocketAddr::from((site.hosts[n].address, 8080)));
    for target in [second, third] {
        until("a first row", TIMEOUT, || site.laptop.get(target, "/").and_then(|it| (it == "added").ok_or(it)));
    }
    for replica in ["shop/db", "shop/web.h2", "shop/web.h3"] {
        inside(first, replica, "rm -f /data/rows /answers");
    }
    let before: Vec<String> = site.hosts.iter().map(list_starts).collect();

    let mut tallies = Vec::new();
    let upgrade = || println!("{}", first.sh("dunlin upgrade ./dunlin --all 2>&1"));
    let outer = site.laptop.request_during(second, 0, || tallies.push(site.laptop.request_during(third, 0, upgrade)));
    tallies.push(outer);
    for (tally, replica) in tallies.iter().zip(["shop/web.h3", "shop/web.h2"]) {
        assert_eq!(tally.errors, [""; 0], "at {replica}");
        assert_eq!(inside(first, replica, "sort /answers | uniq -c"), format!("{} added", tally.sent));
    }
    let sent: usize = tallies.iter().map(|tally| tally.sent).sum();
    println!("{sent} requests, none lost");
    assert_eq!(inside(first, "shop/db", "wc -l </data/rows"), sent.to_string());
    assert_eq!(site.hosts.iter().map(list_starts).collect::<Vec<_>>(), before);
    wait_for_writes(first, "shop_data");
}

/// The rows in each point of the shop that is not hourly, by its id.
fn read_points(host: &Machine) -> BTreeMap<String, String> {
    let filter = r#".points[] | select(.kind != "hourly" and .kind != "before-boot").id"#;
    let ids = host.sh(&format!("dunlin volume history shop_data --json | jq -r '{filter}'"));
    let read =
        |id| host.sh(&format!("rm -rf out; dunlin volume restore shop_data --point {id} --to out >&2; cat out/rows"));
    ids.lines().map(|id| (id.to_owned(), read(id))).collect()
}

/// Cuts the power of the shop's home, boots it after the takeover, and checks that a point has the rows that are lost.
fn lose_home(site: &mut Site) {
    let home = host_of(site, "shop/db");
    wait_until_armed(&site.hosts[home], true);
    let copied = inside(&site.hosts[home], "shop/db", "cat /data/rows");
    let standby = wait_for_writes(&site.hosts[home], "shop_data");
    let standby = site.hosts.iter().position(|host| host.name == standby).unwrap();
    site.set_link(home, false);
    let written = site.hosts[home].sh("sleep 1; cat /var/lib/docker/volumes/shop_data/_data/rows; sync");
    site.cut_power(home);

    until("the takeover", 2 * TIMEOUT, || {
        if list_containers(&site.hosts[standby]).is_empty() { Err("no container".to_owned()) } else { Ok(()) }
    });
    assert!(inside(&site.hosts[standby], "shop/db", "cat /data/rows").starts_with(&copied));
    site.boot(home);
    until("a point with the last rows", 4 * TIMEOUT, || {
        let points = read_points(&site.hosts[standby]);
        let (id, _) = points.iter().find(|(_, rows)| rows.starts_with(&written)).ok_or("no such point")?;
        let problems = site.hosts[standby].query("problems")?.to_string();
        if problems.contains(&id[..8]) { Ok(()) } else { Err(problems) }
    });
}

/// Cuts the power of the home before, during and after the upgrade.
#[test]
#[ignore = "takes seven minutes, and needs the binary of `.ci/previous 77098989`"]
fn armed_cluster_loses_a_host_during_its_upgrade_and_keeps_all_rows() {
    if !can_run("armed_cluster_loses_a_host_during_its_upgrade_and_keeps_all_rows") {
        return;
    }
    let mut site = Site::new(3);
    site.hosts.iter().for_each(|host| host.install(&find_previous_release()));
    site.form_cluster();
    site.hosts[0].deploy("shop", COUNTER);
    arm(&site.hosts[0]);
    lose_home(&mut site);
    let released = read_points(&site.hosts[0]);

    // The home is upgraded first, so a standby of the release takes over from this build.
    let first = host_of(&site, "shop/db");
    restart_with(&site, first, dunlin());
    lose_home(&mut site);
    for n in (0..3).filter(|n| *n != first) {
        restart_with(&site, n, dunlin());
    }
    lose_home(&mut site);

    let points = read_points(&site.hosts[0]);
    assert!(released.iter().all(|(id, rows)| points.get(id) == Some(rows)));
    let problems = site.hosts[0].query("problems").unwrap();
    let forks = problems.as_array().unwrap().iter().filter(|row| row["reason"] == "writes-set-aside");
    assert_eq!(forks.count(), 3, "one for each takeover: {problems}");
}
