//! Upgrades from the releases since 0.2.0, and standbys, moves, promotions and failover beside their nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::dunlin;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;

use super::failover::{arm, count_guards, list_containers, start_shop, wait_for_page, wait_until_armed};
use super::standby::{deploy_shop, find_point, read, wait_for_problem, write};
use super::support::{host_of, inside, run, until_shown, wait_for_writes};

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

fn find_second_release() -> PathBuf {
    std::env::var_os("DUNLIN_SECOND_RELEASE").expect("DUNLIN_SECOND_RELEASE names 0.2.0").into()
}

fn restart_with(site: &Site, n: usize, binary: &Path) {
    site.hosts[n].stop("agent", Signal::SIGTERM);
    site.hosts[n].install(binary);
    site.hosts[n].start_agent();
    site.wait_for_engines();
}

fn wait_for_one_state(site: &Site) {
    until("one state on all nodes", TIMEOUT, || {
        let read_hash = |host: &Machine| host.json(&["status"]).map(|status| status["state_hash"].to_string());
        let hashes = site.hosts.iter().map(read_hash).collect::<Result<BTreeSet<_>, _>>()?;
        if hashes.len() == 1 && !hashes.contains("null") { Ok(()) } else { Err(format!("{hashes:?}")) }
    });
}

/// Checks that each node has these homes, and that only the home runs a container.
fn assert_home(site: &Site, home: usize) {
    assert_eq!(host_of(site, "shop/db"), home);
    wait_for_one_state(site);
    for (n, host) in site.hosts.iter().enumerate() {
        let rows = host.json(&["volume", "ls"]).unwrap();
        let homes: Vec<_> = rows.as_array().unwrap().iter().map(|row| row["node"].as_str().unwrap()).collect();
        assert_eq!(homes, [&site.hosts[home].name; 2], "as {} sees them", host.name);
        assert_eq!(host.list_containers().is_empty(), n != home, "on {}", host.name);
    }
}

#[test]
#[ignore = "takes two minutes, and needs the binary of `.ci/previous 898bf389`"]
fn upgrade_of_all_nodes_under_load_loses_no_request_and_restarts_no_container() {
    if !can_run("upgrade_of_all_nodes_under_load_loses_no_request_and_restarts_no_container") {
        return;
    }
    let site = Site::new(3);
    for host in &site.hosts {
        host.install(&find_second_release());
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
    let list_containers = |host: &Machine| {
        host.sh("docker ps -q --filter label=dunlin.replica | xargs docker inspect -f '{{.Id}} {{.State.StartedAt}}' | sort")
    };
    let before: Vec<String> = site.hosts.iter().map(list_containers).collect();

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
    assert_eq!(site.hosts.iter().map(list_containers).collect::<Vec<_>>(), before);
    assert_eq!(first.sh("dunlin nodes --json | jq -r '[.[].version] | unique[]'"), env!("CARGO_PKG_VERSION"));
}

#[test]
#[ignore = "takes four minutes, and needs the binary of `.ci/previous 898bf389`"]
fn data_stays_whole_beside_nodes_of_the_second_release_and_through_downgrades() {
    if !can_run("data_stays_whole_beside_nodes_of_the_second_release_and_through_downgrades") {
        return;
    }
    let older = find_second_release();
    let mut site = Site::new(3);
    for host in &site.hosts {
        host.install(&older);
    }
    site.form_cluster();
    // That version may give a new folder any home.
    site.hosts[0].sh("dunlin node cordon h2; dunlin node cordon h3");
    deploy_shop(&site);
    site.hosts[0].sh("dunlin node uncordon h2; dunlin node uncordon h3");
    restart_with(&site, 0, dunlin());
    restart_with(&site, 1, dunlin());
    assert_eq!(site.hosts[0].json(&["volume", "ls"]).unwrap()[0]["protect"], "off");
    run(&site.hosts[0], "/root", &["volume", "protect", "standby"]).unwrap();
    assert_eq!(wait_for_writes(&site.hosts[0], "shop_data"), "h2");
    let refusal = run(&site.hosts[0], "/root", &["volume", "move", "shop_data", "h3"]).unwrap_err();
    assert!(refusal.contains("older dunlin"), "{refusal}");

    run(&site.hosts[0], "/root", &["volume", "move", "shop_data", "h2"]).unwrap();
    assert_home(&site, 1);
    // The older node reads the new records from its own disk.
    restart_with(&site, 2, &older);
    assert_home(&site, 1);
    write(&site.hosts[1], "two");
    assert_eq!(wait_for_writes(&site.hosts[1], "shop_data"), "h1");

    restart_with(&site, 1, &older);
    wait_for_problem(&site.hosts[0], "standby-behind", true);
    write(&site.hosts[1], "unsent");
    site.cut_power(1);
    wait_for_problem(&site.hosts[0], "home-down", true);
    let refusal = run(&site.hosts[0], "/root", &["volume", "promote", "shop_data"]).unwrap_err();
    assert!(refusal.contains("--force"), "{refusal}");
    run(&site.hosts[0], "/root", &["volume", "promote", "shop_data", "--force"]).unwrap();
    assert_eq!(read(&site.hosts[0]), "one two / one two");

    // The former home returns with the older version, which knows no promotion.
    site.boot(1);
    site.wait_for_engines();
    assert_home(&site, 0);
    restart_with(&site, 1, dunlin());
    let point = find_point(&site.hosts[0], "set-aside");
    let id = point["id"].as_str().unwrap();
    run(&site.hosts[0], "/root", &["volume", "restore", "shop_data", "--point", id, "--to", "lost"]).unwrap();
    assert_eq!(site.hosts[0].sh("cat lost/rows"), "one\ntwo\nunsent");
}

#[test]
#[ignore = "takes three minutes, and needs the binary of `.ci/previous 898bf389`"]
fn downgrade_of_any_node_disarms_and_stops_no_container() {
    if !can_run("downgrade_of_any_node_disarms_and_stops_no_container") {
        return;
    }
    let older = find_second_release();
    let mut site = start_shop();
    let home = &site.hosts[0];
    arm(home);
    let container = list_containers(home);
    for n in [2, 1, 0] {
        restart_with(&site, n, &older);
        until_shown(&site.hosts[(n + 1) % 3], &["volume", "ls"], &format!("h{} runs an older dunlin", n + 1));
        until("the guard to go", TIMEOUT, || if count_guards(home) == 0 { Ok(()) } else { Err(home.log("agent")) });
        // The home comes last, because its return restarts a container whose port 0.2.0 did not route.
        assert_eq!(list_containers(home), container);
        restart_with(&site, n, dunlin());
        wait_until_armed(home, true);
    }
    site.cut_power(0);
    wait_for_page(&site, "one");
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

#[test]
#[ignore = "takes seven minutes, and needs the binary of `.ci/previous cd941127`"]
fn armed_cluster_of_the_third_release_loses_a_host_during_its_upgrade_and_keeps_all_rows() {
    if !can_run("armed_cluster_of_the_third_release_loses_a_host_during_its_upgrade_and_keeps_all_rows") {
        return;
    }
    let older = PathBuf::from(std::env::var_os("DUNLIN_THIRD_RELEASE").expect("DUNLIN_THIRD_RELEASE names 0.3.0"));
    lose_hosts_during_upgrade(&older);
}

#[test]
#[ignore = "takes seven minutes, and needs the binary of `.ci/previous 0fa1a865`"]
fn armed_cluster_of_the_fourth_release_loses_a_host_during_its_upgrade_and_keeps_all_rows() {
    if !can_run("armed_cluster_of_the_fourth_release_loses_a_host_during_its_upgrade_and_keeps_all_rows") {
        return;
    }
    let older = PathBuf::from(std::env::var_os("DUNLIN_FOURTH_RELEASE").expect("DUNLIN_FOURTH_RELEASE names 0.4.0"));
    lose_hosts_during_upgrade(&older);
}

/// Cuts the power of the home before, during and after an upgrade from the binary `older`.
fn lose_hosts_during_upgrade(older: &Path) {
    let mut site = Site::new(3);
    site.hosts.iter().for_each(|host| host.install(older));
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
