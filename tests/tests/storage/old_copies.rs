//! A write to a folder whose data has moved fails, or is a problem.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;

use super::standby::wait_for_problem;
use super::support::{IDLE, inside, run, stop, until_shown, wait_for_writes};

const FOLDER: &str = "/root/shop/data";

fn deploy(host: &Machine, mounts: &str) {
    host.deploy("shop", &format!("services:\n  db: {{image: busybox, restart: always, {IDLE}, volumes: [{mounts}]}}"));
}

/// Waits until an old copy has left its place.
pub(super) fn wait_for_link(host: &Machine, path: &str) {
    let script = format!("test -L {path} && test -s {path}.DUNLIN-MOVED.txt");
    until("the old copy to leave its place", TIMEOUT, || host.run("sh", &["-c", &script]));
}

#[test]
#[ignore = "nightly: takes a minute"]
fn old_folder_fails_without_the_agent_and_returns_for_its_home() {
    if !can_run("old_folder_fails_without_the_agent_and_returns_for_its_home") {
        return;
    }
    let mut site = Site::start(2);
    site.hosts[0].sh("dunlin volume protect off");
    deploy(&site.hosts[0], "'./data:/data'");
    inside(&site.hosts[0], "shop/db", "echo one >/data/rows");
    site.hosts[0].sh(&format!("dunlin volume move {FOLDER} h2"));
    wait_for_link(&site.hosts[0], FOLDER);

    site.hosts[0].sh("sync -f /");
    site.cut_power(0);
    site.boot_without_agent(0);
    let [first, second] = &site.hosts[..] else { unreachable!() };
    for script in ["echo scan >shop/data/scan", "cat shop/data/rows", "cd shop && docker-compose up -d"] {
        assert_eq!(first.sh(&format!("({script}) >/dev/null 2>&1 || echo refused")), "refused", "{script}");
    }

    first.sh("cd shop; docker-compose down");
    first.start_agent();
    site.wait_for_engines();
    inside(second, "shop/db", "echo two >>/data/rows");
    let go_back = ["volume", "home", FOLDER, "h1", "--now"];
    run(first, "/root", &go_back).unwrap_err();
    first.sh("test -L shop/data");

    stop(&site, "shop/db");
    run(first, "/root", &go_back).unwrap();
    first.sh("dunlin scale shop/db=1");
    until("the service to return", TIMEOUT, || first.container("shop/db.1"));
    assert_eq!(first.sh("cat shop/data/rows; find shop -name '*MOVED*'"), "one");
}

#[test]
#[ignore = "nightly: takes a minute"]
fn single_file_returns_unasked_and_uninstall_names_the_old_copies() {
    if !can_run("single_file_returns_unasked_and_uninstall_names_the_old_copies") {
        return;
    }
    let site = Site::start(2);
    let [first, second] = &site.hosts[..] else { unreachable!() };
    first.write("/root/shop/rows", "");
    deploy(first, "'./data:/data', './rows:/rows'");
    inside(first, "shop/db", "echo one | tee /rows /data/rows");
    wait_for_writes(first, FOLDER);

    first.sh(&format!("dunlin volume move {FOLDER} h2"));
    wait_for_link(first, "/root/shop/rows");
    first.sh("cd shop; dunlin deploy --wait");
    inside(second, "shop/db", "echo two >>/rows");
    assert_eq!(wait_for_writes(second, FOLDER), "h1");
    first.sh(&format!("dunlin volume move {FOLDER} h1"));
    assert_eq!(first.sh("cat shop/rows; ls shop"), "one\ntwo\ncompose.yaml\ndata\nrows");

    wait_for_link(second, FOLDER);
    let printed = run(second, "/root", &["uninstall", "--yes"]).unwrap();
    assert!(printed.contains("folder /root/shop/data as /var/lib/dunlin/old-copies/"), "{printed}");
    assert_eq!(second.sh("cat /var/lib/dunlin/old-copies/.dunlin-copy-*/folder/rows"), "one");
}

#[test]
#[ignore = "nightly: takes a minute"]
fn write_to_an_old_mount_point_is_a_problem_until_its_remedy() {
    if !can_run("write_to_an_old_mount_point_is_a_problem_until_its_remedy") {
        return;
    }
    let site = Site::start(2);
    let first = &site.hosts[0];
    site.add_disk(0, "/disk", "ext4", 64 << 20);
    first.sh("rmdir /disk/lost+found; echo one >/disk/rows");
    deploy(first, "'/disk:/data'");
    wait_for_writes(first, "/disk");

    first.sh("dunlin volume move /disk h2; echo invoice >/disk/scan");
    let said = until_shown(first, &["problems"], "reach no service: \"/disk/scan\"");
    assert!(said.contains("touch /disk/DUNLIN-MOVED.txt"), "{said}");

    first.sh("touch /disk/DUNLIN-MOVED.txt");
    wait_for_problem(first, "writes-set-aside", false);
    assert_eq!(first.sh("cat /disk/scan"), "invoice");
}
