//! Power cuts on hosts with their own disks.

use std::io::Read as _;
use std::net::TcpListener;

use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::site::{Site, can_run};
use dunlin_tests::wait::until;

const DATABASE: &str = "
services:
  db: {image: busybox, command: [sleep, '9999'], volumes: ['data:/data'], deploy: {update_config: {monitor: 100ms}}}
volumes: {data: {}}
";

/// Each run reports its epoch to the switch.
const LOCK: &str = "
services:
  lock:
    image: busybox
    command: [sh, -c, 'echo $$DUNLIN_EPOCH | nc 10.79.0.254 9000; sleep 9999']
    x-dunlin: {partition: majority}
";

#[test]
fn database_deployed_from_laptop_returns_with_synced_rows_after_power_cut() {
    if !can_run("database_deployed_from_laptop_returns_with_synced_rows_after_power_cut") {
        return;
    }
    let mut site = Site::start(1);
    site.laptop.write("/root/shop/compose.yaml", DATABASE);
    let host = site.allow_ssh(0);
    let deployed = site.laptop.dunlin("/root/shop", &["-H", &host, "deploy", "--wait"]);
    assert!(deployed.status.success(), "{}", text(&deployed.stderr));
    let db = site.hosts[0].container("shop/db.1").expect("the database");
    let first_boot = site.hosts[0].sh("cat /proc/sys/kernel/random/boot_id");
    site.laptop.sh(&format!("cd shop; echo row | dunlin -H {host} exec db sh -c 'cat >/data/synced; sync -f /data'"));
    db.run(&["sh", "-c", "echo row >/data/cached"]).expect("a write");

    site.cut_power(0);
    site.boot(0);

    let db = until("the database", TIMEOUT, || site.hosts[0].container("shop/db.1"));
    assert_eq!(db.run(&["cat", "/data/synced"]), Ok("row".to_owned()));
    assert_ne!(db.run(&["cat", "/data/cached"]), Ok("row".to_owned()), "the power cut kept an unsynced write");
    assert_ne!(site.hosts[0].sh("cat /proc/sys/kernel/random/boot_id"), first_boot);
}

/// Waits for the next run of [`LOCK`], and returns its epoch.
fn next_epoch(reports: &TcpListener) -> u64 {
    let (mut stream, _) = until("a new run", 3 * TIMEOUT, || reports.accept().map_err(|error| error.to_string()));
    let mut report = String::new();
    stream.read_to_string(&mut report).expect("a report");
    report.trim().parse().expect("an epoch")
}

#[test]
#[ignore = "takes minutes; .ci/nightly runs it"]
fn nightly_epoch_never_falls_across_takeovers_and_power_cuts_of_all_hosts() {
    if !can_run("nightly_epoch_never_falls_across_takeovers_and_power_cuts_of_all_hosts") {
        return;
    }
    let mut site = Site::start(3);
    // Nothing could take over from the first host while it is the only voter.
    for host in &site.hosts {
        until("three voters", TIMEOUT, || {
            let voters = &host.json(&["status"])?["voters"];
            if voters.as_array().is_some_and(|all| all.len() == 3) { Ok(()) } else { Err(voters.to_string()) }
        });
    }

    let reports = site.switch.within(|| TcpListener::bind("10.79.0.254:9000")).expect("a listener");
    reports.set_nonblocking(true).expect("a mode");
    site.hosts[0].deploy("shop", LOCK);
    let mut epochs = vec![next_epoch(&reports)];
    for _ in 0..5 {
        let runs_lock = |n: &usize| site.hosts[*n].container("shop/lock.1").is_ok();
        let owner = until("the owner", TIMEOUT, || (0..3).find(runs_lock).ok_or_else(String::new));
        let others = [(owner + 1) % 3, (owner + 2) % 3];
        site.cut_power(owner);
        epochs.push(next_epoch(&reports));

        // The former owner returns with its old claim. Its successor returns last.
        let is_first_successor = site.hosts[others[0]].container("shop/lock.1").is_ok();
        let [successor, third] = if is_first_successor { others } else { [others[1], others[0]] };
        site.cut_power(successor);
        site.cut_power(third);
        site.boot(owner);
        site.boot(third);
        epochs.push(next_epoch(&reports));
        site.boot(successor);
        site.wait_for_engines();
        assert!(epochs.is_sorted(), "{epochs:?}");
    }
}
