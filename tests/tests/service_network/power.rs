//! Power cuts on hosts with their own disks.

use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::site::{Site, can_run};
use dunlin_tests::wait::until;

const DATABASE: &str = "
services:
  db: {image: busybox, command: [sleep, '9999'], volumes: ['data:/data'], deploy: {update_config: {monitor: 100ms}}}
volumes: {data: {}}
";

#[test]
fn database_deployed_from_laptop_returns_with_synced_rows_after_power_cut() {
    if !can_run("database_deployed_from_laptop_returns_with_synced_rows_after_power_cut") {
        return;
    }
    let mut site = Site::start(1);
    site.laptop.write("/root/shop/compose.yaml", DATABASE);
    let deployed = site.laptop.dunlin("/root/shop", &["-H", &site.allow_ssh(0), "deploy", "--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let db = site.hosts[0].container("shop/db.1").expect("the database");
    let first_boot = site.hosts[0].sh("cat /proc/sys/kernel/random/boot_id");
    db.run(&["sh", "-c", "echo row >/data/synced; sync -f /data; echo row >/data/cached"]).expect("two writes");

    site.cut_power(0);
    site.boot(0);

    let db = until("the database", TIMEOUT, || site.hosts[0].container("shop/db.1"));
    assert_eq!(db.run(&["cat", "/data/synced"]), Ok("row".to_owned()));
    assert_ne!(db.run(&["cat", "/data/cached"]), Ok("row".to_owned()), "the power cut kept an unsynced write");
    assert_ne!(site.hosts[0].sh("cat /proc/sys/kernel/random/boot_id"), first_boot);
}
