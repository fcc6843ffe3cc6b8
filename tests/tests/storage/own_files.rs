//! The files that a container writes outside of its volumes: which events keep them, and where they stay otherwise.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;

use super::support::{host_of, inside, run, until_shown, wait_for_writes};

const COMPOSE: &str = "name: shop
x-idle: &idle {image: busybox, command: sleep 1d, init: true, restart: always}
services:
  db: {<<: *idle, volumes: ['data:/data']}
  cache: {<<: *idle, deploy: {replicas: 3}}
volumes: {data: {}}";

/// The ids of the containers that run, on each host.
fn list_running(site: &Site) -> Vec<String> {
    site.hosts.iter().map(|host| host.sh("docker ps --quiet | sort")).collect()
}

fn compose(host: &Machine, args: &[&str]) {
    run(host, "/root/shop", &[&["compose"], args].concat()).unwrap();
}

fn has_note(host: &Machine) -> bool {
    inside(host, "shop/db", "cat /note || true") == "mine"
}

#[test]
fn commands_keep_containers_and_replaced_data_sets_one_aside() {
    if !can_run("commands_keep_containers_and_replaced_data_sets_one_aside") {
        return;
    }
    let site = Site::start(2);
    site.hosts[0].deploy("shop", COMPOSE);
    let home = &site.hosts[host_of(&site, "shop/db")];
    let admin = &site.hosts[0];
    inside(admin, "shop/db", "echo one >/data/rows; echo mine >/note");
    let before = list_running(&site);

    compose(admin, &["restart"]);
    compose(admin, &["stop"]);
    for host in &site.hosts {
        host.sh("docker network prune --force");
    }
    compose(admin, &["up", "--wait"]);
    assert_eq!(list_running(&site), before);
    let name = inside(admin, "shop/cache.2", "hostname");
    let address = inside(admin, "shop/cache.2", "hostname -i");
    inside(admin, "shop/db", &format!("nslookup -type=a {name}. | grep -wF {address}"));

    wait_for_writes(admin, "shop_data");
    let point = admin.sh("dunlin volume history shop_data --save --json | jq -r '.points | max_by(.at_ms).id'");
    run(admin, "/root", &["volume", "restore", "shop_data", "--point", point.trim()]).unwrap();
    assert!(!has_note(admin));
    let events = until_shown(home, &["events"], "keeps its files for a week");
    let old = events.split_once("the old one, ").and_then(|(_, rest)| rest.split_once(',')).unwrap().0;
    assert_eq!(home.sh(&format!("docker cp {old}:/note - | tar -xO")).trim(), "mine");

    for verb in ["up", "stop"] {
        inside(admin, "shop/db", "echo mine >/note");
        compose(admin, &[verb, if verb == "up" { "--wait" } else { "db" }]);
        compose(admin, &["up", "--wait", "--force-recreate", "db"]);
        assert!(!has_note(admin), "after {verb}");
    }

    compose(admin, &["stop"]);
    compose(admin, &["down", "--volumes"]);
    for host in &site.hosts {
        until("its containers to go", TIMEOUT, || {
            let left = host.sh("docker ps --all --quiet --filter label=dunlin.replica");
            if left.trim().is_empty() { Ok(()) } else { Err(left) }
        });
    }
}
