//! SQLite that is mounted as a single file has its journal in the container, where no copy reaches it.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;

use super::support::{IDLE, inside, run, stop, until_shown, wait_for_writes};

const FILE: &str = "/root/shop/rows";
const REMEDY: &str = "mount a folder with rows at /app";

fn deploy(home: &Machine, image: &str, mount: &str, options: &[&str]) -> String {
    let service = format!("{{image: {image}, pull_policy: never, {IDLE}, volumes: ['{mount}']}}");
    home.write("/root/shop/compose.yaml", format!("services: {{db: {service}}}"));
    run(home, "/root/shop", &[&["deploy", "--wait"], options].concat()).unwrap()
}

/// Starts two hosts. The first has a database in WAL mode, with a row in its journal.
fn start_shop() -> Site {
    let site = Site::start(2);
    let home = &site.hosts[0];
    // The file is too large to ship, so only its node reads the header.
    home.write(FILE, "SQLite format 3\0\x10\0\x02\x02".repeat(10_000));
    let said = deploy(home, "busybox", "./rows:/app/rows", &[]);
    assert!(said.contains(REMEDY), "{said}");

    inside(home, "shop/db", "echo committed >/app/rows-wal");
    wait_for_writes(home, FILE);
    home.sh("sync -f /");
    site
}

fn read_journal(host: &Machine) -> String {
    inside(host, "shop/db", "cat /app/rows-wal || true")
}

#[test]
#[ignore = "nightly: takes a minute"]
fn journal_survives_power_cuts_and_is_named_as_a_risk() {
    if !can_run("journal_survives_power_cuts_and_is_named_as_a_risk") {
        return;
    }
    let mut site = start_shop();
    until_shown(&site.hosts[0], &["whatif", "--lose-any"], REMEDY);
    until_shown(&site.hosts[1], &["whatif", "--lose", "node=h1"], REMEDY);
    until_shown(&site.hosts[1], &["whatif", "--drain", "node=h1"], REMEDY);

    // The second cut finds the journal as the agent has written it.
    for cut in 1..=2 {
        site.cut_power(0);
        site.boot(0);
        assert_eq!(read_journal(&site.hosts[0]), "committed", "after cut {cut}");
    }
}

#[test]
#[ignore = "nightly: takes a minute"]
fn drain_fails_each_time_until_the_journal_has_no_writes() {
    if !can_run("drain_fails_each_time_until_the_journal_has_no_writes") {
        return;
    }
    let site = start_shop();
    let home = &site.hosts[0];
    for _ in 0..2 {
        let refusal = run(home, "/root", &["node", "drain", "h1", "--wait"]).unwrap_err();
        assert!(refusal.contains("would lose the rows in SQLite's journal"), "{refusal}");
        assert_eq!(read_journal(home), "committed");
    }

    inside(home, "shop/db", "true >/app/rows-wal");
    home.sh("dunlin node drain h1 --wait");
}

#[test]
#[ignore = "nightly: takes a minute"]
fn file_that_a_folder_has_replaced_blocks_no_move() {
    if !can_run("file_that_a_folder_has_replaced_blocks_no_move") {
        return;
    }
    let site = start_shop();
    let home = &site.hosts[0];
    stop(&site, "shop/db");
    home.sh("cd shop; mkdir data; cp -p rows data; tar -C data -xf /var/lib/dunlin/journals/shop+db.1+*-rows.tar");
    deploy(home, "busybox", "./data:/app", &["--switch-data", FILE]);
    home.sh("dunlin scale shop/db=1");
    wait_for_writes(home, "/root/shop/data");

    home.sh("dunlin volume move /root/shop/data h2");
    assert_eq!(read_journal(home), "committed");
}

#[test]
#[ignore = "nightly: takes a minute"]
fn rollback_to_a_point_without_the_journal_is_refused() {
    if !can_run("rollback_to_a_point_without_the_journal_is_refused") {
        return;
    }
    let site = start_shop();
    let home = &site.hosts[0];
    for host in &site.hosts {
        host.sh("docker commit --change 'ENV VERSION=2' $(docker create busybox true) second");
    }
    deploy(home, "second", "./rows:/app/rows", &[]);
    until_shown(home, &["rollback", "shop", "--list"], "kept");

    let refusal = run(home, "/root", &["rollback", "shop", "--with-data", "--yes", "--wait"]).unwrap_err();
    assert!(refusal.contains("SQLite's journal"), "{refusal}");
    assert_eq!(read_journal(home), "committed");
}

#[test]
#[ignore = "nightly: takes a minute"]
fn journal_that_a_promotion_has_left_behind_is_a_problem() {
    if !can_run("journal_that_a_promotion_has_left_behind_is_a_problem") {
        return;
    }
    let mut site = start_shop();
    site.cut_power(0);
    until("the promotion", TIMEOUT, || run(&site.hosts[1], "/root", &["volume", "promote", FILE]));
    site.boot(0);

    until_shown(&site.hosts[1], &["problems"], "may have lost writes to \"/var/lib/dunlin/journals/shop+db.1+");
    until_shown(&site.hosts[1], &["volume", "history", FILE], "set-aside");
}
