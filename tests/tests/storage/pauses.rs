//! Data for which short pauses yield no copy is named, and gets history and backups with `x-dunlin.copy_pause`.

use std::time::Duration;

use dunlin_tests::site::{Site, can_run};
use dunlin_tests::wait::until;

use super::support::{inside, run};

/// On a tmpfs, each freeze hashes the files that are open for writing.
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
