//! SQLite that is mounted as a single file has its journal in a volume, which goes wherever the file goes.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;

use super::support::{IDLE, inside, run, stop, until_shown, wait_for_writes};

const FILE: &str = "/root/shop/rows";
/// SQLite resolves the links in the path of its database.
const JOURNAL: &str = "$(readlink -f /app/rows)-wal";

fn deploy(host: &Machine, image: &str) {
    let service = format!("{{image: {image}, pull_policy: never, {IDLE}, volumes: ['./rows:/app/rows']}}");
    host.write("/root/shop/compose.yaml", format!("services: {{db: {service}}}"));
    run(host, "/root/shop", &["deploy", "--wait"]).unwrap();
}

/// Starts two hosts. The first has a database in WAL mode, with a row in its journal.
fn start_shop() -> Site {
    let site = Site::start(2);
    let home = &site.hosts[0];
    home.write(FILE, "SQLite format 3\0\x10\0\x02\x02");
    deploy(home, "busybox");
    write_journal(home, "committed");
    home.sh("sync -f /");
    site
}

/// Returns once the standby has the text.
fn write_journal(host: &Machine, text: &str) {
    inside(host, "shop/db", &format!("echo {text} >{JOURNAL}"));
    until_shown(host, &["volume", "ls"], "_journal_");
    wait_for_writes(host, &find_journal_volume(host));
    wait_for_writes(host, FILE);
}

fn find_journal_volume(host: &Machine) -> String {
    host.sh("dunlin volume ls 2>&1 | grep -o 'shop_rows_journal_[0-9a-f_]*' | head -1")
}

fn read_journal(host: &Machine) -> String {
    inside(host, "shop/db", &format!("cat {JOURNAL} || true"))
}

#[test]
#[ignore = "nightly: takes a minute"]
fn journal_survives_a_power_cut_a_move_and_a_promotion() {
    if !can_run("journal_survives_a_power_cut_a_move_and_a_promotion") {
        return;
    }
    let mut site = start_shop();
    site.cut_power(0);
    site.boot(0);
    assert_eq!(read_journal(&site.hosts[0]), "committed");

    site.hosts[0].sh(&format!("dunlin volume move {FILE} h2"));
    assert_eq!(read_journal(&site.hosts[0]), "committed");

    write_journal(&site.hosts[0], "later");
    site.cut_power(1);
    until("the promotion", TIMEOUT, || run(&site.hosts[0], "/root", &["volume", "promote", FILE]));
    assert_eq!(read_journal(&site.hosts[0]), "later");
}

#[test]
#[ignore = "nightly: takes a minute"]
fn journal_is_set_aside_if_a_backup_replaces_its_file_after_a_move() {
    if !can_run("journal_is_set_aside_if_a_backup_replaces_its_file_after_a_move") {
        return;
    }
    let site = start_shop();
    let [first, second] = &site.hosts[..] else { unreachable!() };
    second.write("/root/backup", "SQLite format 3\0\x10\0\x02\x02");
    stop(&site, "shop/db");
    first.sh(&format!("dunlin volume move {FILE} h2"));

    second.sh(&format!("cp -p /root/backup {FILE}; dunlin scale shop/db=1"));
    assert_eq!(read_journal(second), "");
    assert_eq!(second.sh("tar -xOf /var/lib/dunlin/journals/*.set-aside-1.tar"), "committed");
}

#[test]
#[ignore = "nightly: takes a minute"]
fn restore_of_the_file_brings_its_journal_back() {
    if !can_run("restore_of_the_file_brings_its_journal_back") {
        return;
    }
    let site = start_shop();
    let home = &site.hosts[0];
    let point = home.sh(&format!("dunlin volume history {FILE} --save | awk 'END {{ print $1 }}'"));
    home.sh("dunlin backup add /mnt/usb --on h2; dunlin backup now");
    home.sh(&format!("dunlin volume restore {FILE} --point {point} --to /root/old.db"));
    assert_eq!(home.sh("cat /root/old.db-wal"), "committed");

    for restore in [format!("volume restore {FILE} --point {point}"), format!("backup restore --volume {FILE}")] {
        write_journal(home, "later");
        home.sh(&format!("dunlin {restore} --yes"));
        assert_eq!(read_journal(home), "committed", "{restore}");
    }
}

#[test]
#[ignore = "nightly: takes a minute"]
fn restore_of_a_folder_to_another_path_brings_the_journal_of_a_file_in_it() {
    if !can_run("restore_of_a_folder_to_another_path_brings_the_journal_of_a_file_in_it") {
        return;
    }
    let site = Site::start(2);
    let home = &site.hosts[0];
    home.write("/srv/shop/db/rows", "SQLite format 3\0\x10\0\x02\x02");
    let mounts = "['/srv/shop:/files', '/srv/shop/db/rows:/app/rows']";
    home.deploy("shop", &format!("services: {{db: {{image: busybox, {IDLE}, volumes: {mounts}}}}}"));
    inside(home, "shop/db", &format!("echo committed >{JOURNAL}"));
    until_shown(home, &["volume", "ls"], "_journal_");
    wait_for_writes(home, &find_journal_volume(home));

    let point = home.sh("dunlin volume history /srv/shop --save --json | jq -r '.points | max_by(.at_ms).id'");
    home.sh(&format!("dunlin volume restore /srv/shop --point {point} --to /root/of-point"));
    home.sh("dunlin backup add /mnt/usb --on h2; dunlin backup now");
    home.sh("dunlin backup restore --volume /srv/shop --to /root/of-backup");
    for folder in ["of-point", "of-backup"] {
        assert_eq!(home.sh(&format!("cd {folder}/db; ls; cat rows-wal")), "rows\nrows-wal\ncommitted", "{folder}");
    }
}

#[test]
#[ignore = "nightly: takes a minute"]
fn rollback_with_data_brings_the_journal_back() {
    if !can_run("rollback_with_data_brings_the_journal_back") {
        return;
    }
    let site = start_shop();
    let home = &site.hosts[0];
    for host in &site.hosts {
        host.sh("docker commit --change 'ENV VERSION=2' $(docker create busybox true) second");
    }
    deploy(home, "second");
    until_shown(home, &["rollback", "shop", "--list"], "kept");
    write_journal(home, "migrated");

    run(home, "/root", &["rollback", "shop", "--with-data", "--yes", "--wait"]).unwrap();
    assert_eq!(read_journal(home), "committed");
}

#[test]
#[ignore = "nightly: takes half a minute"]
fn first_deploy_takes_the_journal_from_a_stopped_container_of_docker() {
    if !can_run("first_deploy_takes_the_journal_from_a_stopped_container_of_docker") {
        return;
    }
    let site = Site::start(1);
    let home = &site.hosts[0];
    home.write(FILE, "SQLite format 3\0\x10\0\x02\x02");
    home.sh(&format!("docker run -v {FILE}:/app/rows busybox sh -c 'echo committed >/app/rows-wal'"));
    deploy(home, "busybox");
    assert_eq!(read_journal(home), "committed");
}

#[test]
#[ignore = "nightly: takes a minute and a half"]
fn file_that_becomes_a_database_is_behind_until_one_restart_gives_its_journal_a_copy() {
    if !can_run("file_that_becomes_a_database_is_behind_until_one_restart_gives_its_journal_a_copy") {
        return;
    }
    let mut site = Site::start(2);
    let home = &site.hosts[0];
    home.write(FILE, "");
    deploy(home, "busybox");
    wait_for_writes(home, FILE);

    // An encrypted database has no header.
    inside(home, "shop/db", "head -c 4096 /dev/urandom >/app/rows; echo committed >/app/rows-wal");
    until_shown(home, &["problems"], "SQLite's journal has no copy until `dunlin restart shop/db`");
    until_shown(home, &["volume", "ls"], "shop_rows_journal_");
    wait_for_writes(home, &find_journal_volume(home));
    wait_for_writes(home, FILE);

    site.cut_power(0);
    until("the promotion", TIMEOUT, || run(&site.hosts[1], "/root", &["volume", "promote", FILE]));
    assert_eq!(read_journal(&site.hosts[1]), "committed");
}
