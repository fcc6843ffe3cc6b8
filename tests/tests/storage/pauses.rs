//! Data for which short pauses yield no copy is named, and gets history and backups with `x-dunlin.copy_pause`.

use std::time::Duration;

use dunlin_tests::site::{Site, can_run};
use dunlin_tests::wait::until;

use super::support::{inside, run, wait_for_writes};

/// On a tmpfs, each cut hashes the files that are open for writing.
const COMPOSE: &str = "name: shop
services:
  db:
    image: busybox
    command: [sh, -c, 'trap exit TERM; exec 5<>/data/table; while :; do date >/data/now; sleep 1; done']
    volumes: ['./data:/data']
";

#[test]
#[ignore = "nightly: takes three minutes, and 2 GB of memory"]
fn file_that_is_too_large_for_a_pause_is_named_and_backed_up_in_a_longer_one() {
    if !can_run("file_that_is_too_large_for_a_pause_is_named_and_backed_up_in_a_longer_one") {
        return;
    }
    let site = Site::start(2);
    let host = &site.hosts[0];
    host.sh("mkdir -p /root/shop; mount -t tmpfs -o size=3g none /root/shop; mkdir /root/shop/data
        yes | head -c 2000000000 >/root/shop/data/table");
    let deploy = |compose: &str| {
        host.write("/root/shop/compose.yaml", compose);
        run(host, "/root/shop", &["deploy", "--wait"]).unwrap()
    };
    let wait_for_problem = |wanted: &str| {
        until(wanted, Duration::from_mins(4), || {
            let said = run(host, "/root", &["problems"]).unwrap_or_else(|said| said);
            if said.contains(wanted) { Ok(said) } else { Err(said) }
        })
    };

    let cause = "\"/root/shop/data/table\" on tmpfs";
    let said = deploy(COMPOSE);
    assert!(said.contains(cause), "{said}");
    let said = wait_for_problem(cause);
    assert!(said.contains("x-dunlin.copy_pause"), "{said}");
    let said = run(host, "/root", &["doctor"]).unwrap_or_else(|said| said);
    assert!(said.contains(cause), "{said}");
    let said = deploy(COMPOSE);
    assert!(said.contains(cause), "{said}");

    deploy(&format!("{COMPOSE}    x-dunlin: {{copy_pause: 20s}}\n"));
    wait_for_problem("it is copied each hour");
    inside(host, "shop/db", "echo one >/data/rows");
    let key = host.sh("dunlin backup add /mnt/usb --on h2");
    host.sh("dunlin backup now");
    let restic = format!("RESTIC_PASSWORD={key} restic --no-cache --no-lock -r /mnt/usb/groups/*");
    assert_eq!(site.hosts[1].sh(&format!("{restic} dump latest $({restic} ls latest | grep /rows$)")), "one");
}

/// Deploys a service that runs `script`, and checks that its copy catches up without a freeze.
fn assert_copied_without_freeze(site: &Site, script: &str) {
    let host = &site.hosts[0];
    host.write("/root/shop/data/script", script);
    let service = "{image: busybox, init: true, command: sh /data/script, volumes: ['./data:/data']}";
    host.write("/root/shop/compose.yaml", format!("services: {{db: {service}}}"));
    run(host, "/root/shop", &["deploy", "--wait"]).unwrap();
    for _ in 0..3 {
        wait_for_writes(host, "/root/shop/data");
    }
    let listed = host.sh("dunlin volume ls 2>&1");
    assert!(!listed.contains("freezes"), "{listed}");
}

#[test]
#[ignore = "nightly: takes a minute"]
fn busy_data_on_tmpfs_is_copied_without_a_freeze() {
    if !can_run("busy_data_on_tmpfs_is_copied_without_a_freeze") {
        return;
    }
    let site = Site::start(2);
    site.hosts[0].sh("mkdir -p /root/shop; mount -t tmpfs none /root/shop");
    assert_copied_without_freeze(&site, "while :; do date >/data/now; done");
}

#[test]
#[ignore = "nightly: takes two minutes"]
fn writer_that_goes_through_many_files_on_btrfs_is_copied_without_a_freeze() {
    if !can_run("writer_that_goes_through_many_files_on_btrfs_is_copied_without_a_freeze") {
        return;
    }
    let site = Site::start(2);
    site.add_disk(0, "/root/shop", "btrfs", 1 << 30);
    site.hosts[0].sh("mkdir /root/shop/data; cd /root/shop/data; seq 25000 | xargs touch");
    assert_copied_without_freeze(&site, "while :; do for n in $(seq 25000); do /bin/date >/data/$n; done; done");
}
