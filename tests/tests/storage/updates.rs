//! A bad update is undone with its data.

use dunlin_tests::site::{Machine, Site, can_run};

use super::databases::import;
use super::support::{IDLE, inside, run, until_shown, wait_for_writes};
use crate::page::Ui;
use crate::page::browser::Browser;

/// PostgreSQL under load, and an application on the other host. Its second version drops a column and crashes.
const SHOP: &str = r#"
volumes: {data: {}}
services:
  db:
    image: debian-apps
    user: postgres
    environment: {PGDATA: /var/lib/postgresql/data}
    volumes: ["data:/var/lib/postgresql"]
    healthcheck: {test: [CMD, test, -e, /tmp/checked], interval: 1s, start_period: 5m}
    stop_grace_period: 1s
    deploy: {placement: {constraints: [node.hostname == HOME]}}
    command:
      - bash
      - -ec
      - |
        PATH=$$(echo /usr/lib/postgresql/*/bin):$$PATH
        [ -d $$PGDATA ] && is_new= || { initdb --no-sync --data-checksums; is_new=1; }
        echo 'host all all all trust' >>$$PGDATA/pg_hba.conf
        pg_ctl start -t 300 -o '-c jit=off -c listen_addresses=*'
        [ -z "$$is_new" ] || { pgbench -qi -s 2; psql -c 'create table notes (id serial, body text)'; }
        pg_amcheck --install-missing --heapallindexed
        touch /tmp/checked
        exec pgbench -n -c 2 -R 200 -T 3600
  app:
    image: app:VERSION
    pull_policy: never
    restart: always
    environment: {PGHOST: db, PGUSER: postgres}
    healthcheck: {test: [CMD, test, -e, /tmp/writes], interval: 1s, start_period: 5m}
    depends_on: {db: {condition: service_healthy}}
    deploy: {placement: {constraints: [node.hostname != HOME]}}
    command:
      - bash
      - -ec
      - |
        PATH=$$(echo /usr/lib/postgresql/*/bin):$$PATH
        until pg_isready; do sleep 0.1; done
        [ VERSION = 1 ] || { psql -c 'alter table notes drop column body'; exit 1; }
        note() { psql -qc "insert into notes (body) values ('$$1')"; }
        trap 'note last; exit' TERM
        while :; do note busy; touch /tmp/writes; sleep 0.1; done
"#;

/// A migration that logs each version that has seen the data. All but the first fail.
const NOTES: &str = r#"
volumes: {data: {}}
services:
  migrate:
    image: app:VERSION
    pull_policy: never
    restart: on-failure
    volumes: ["data:/data"]
    command: [sh, -c, "echo VERSION >>/data/log; sync; echo migrating to VERSION; [ VERSION = 1 ]"]
  web:
    image: app:VERSION
    pull_policy: never
    init: true
    command: sleep 1d
    volumes: ["data:/data"]
    depends_on: {migrate: {condition: service_completed_successfully}}
"#;

fn import_versions(host: &Machine) {
    import(host, "debian-apps", "DUNLIN_APPS_IMAGE");
    host.sh("for version in 1 2 3; do docker tag debian-apps app:$version; done; sync -f /");
}

/// Deploys a version that fails, and returns the output.
fn deploy_bad(host: &Machine, stack: &str, compose: &str, version: &str) -> String {
    wait_for_writes(host, &format!("{stack}_data"));
    host.write(&format!("/root/{stack}/compose.yaml"), compose.replace("VERSION", version));
    run(host, &format!("/root/{stack}"), &["deploy", "--wait", "--timeout", "20"]).unwrap_err()
}

fn roll_back(host: &Machine, stack: &str, flags: &[&str]) -> Result<String, String> {
    run(host, "/root", &[&["rollback", stack, "--with-data"], flags].concat())
}

#[test]
#[ignore = "takes two minutes, and needs the image of `.ci/debian-apps`"]
fn busy_postgres_gets_its_dropped_column_back_with_the_last_write() {
    if !can_run("busy_postgres_gets_its_dropped_column_back_with_the_last_write") {
        return;
    }
    let site = Site::start(2);
    site.hosts.iter().for_each(import_versions);
    let host = &site.hosts[0];
    let compose = SHOP.replace("HOME", &host.name);
    let query = |sql: &str| inside(host, "shop/db", &format!("/usr/lib/postgresql/*/bin/psql -Atc \"{sql}\""));
    host.deploy("shop", &compose.replace("VERSION", "1"));

    // An added service is ready to start before the old application has stopped.
    let compose = compose + "  added: {image: debian-apps, init: true, command: sleep 1d}\n";
    let printed = deploy_bad(host, "shop", &compose, "2");
    assert!(printed.contains("dunlin rollback shop --with-data"), "{printed}");
    until_shown(host, &["volume", "history", "shop_data"], "app to app:2");
    let refusal = roll_back(host, "shop", &[]).unwrap_err();
    assert!(refusal.contains("shop_data drops") && refusal.contains("--yes"), "{refusal}");
    assert_eq!(query("select * from notes where id = 1"), "1", "the column is still gone");

    roll_back(host, "shop", &["--yes", "--wait"]).unwrap();
    assert_eq!(query("select count(*) from notes where body = 'last'"), "1");
    let sums = "select (select sum(abalance) from pgbench_accounts) - (select sum(delta) from pgbench_history)";
    assert_eq!(query(sums), "0");
    assert_eq!(host.json(&["ps", "shop/app"]).unwrap()[0]["restarts"], 0, "the old version has always had its column");
    assert!(roll_back(host, "shop", &["--yes"]).unwrap_err().contains("rolled back already"));

    let ui = Ui::start(host.command("/root", "dunlin").args(["ui", "--no-open"]));
    let undo_on_page = || {
        let browser = Browser::start().expect("chromedriver");
        browser.open(&ui.link);
        browser.click("//button[.='Undo with data…']");
        browser.wait_for_text("dialog", "shop/app runs app:2");
        browser.click("//dialog//button[.='Roll back']");
        until_shown(host, &["inspect", "shop/app"], "app:2");
        Ok(())
    };
    host.within(undo_on_page).unwrap();
    until_shown(host, &["ps", "shop/db"], "healthy");
    assert_eq!(query("select * from notes where id = 1"), "1");
}

#[test]
#[ignore = "takes two minutes, and needs the image of `.ci/debian-apps`"]
fn single_host_undoes_two_bad_updates_through_a_power_cut_and_then_the_rollback() {
    if !can_run("single_host_undoes_two_bad_updates_through_a_power_cut_and_then_the_rollback") {
        return;
    }
    let list = ["rollback", "notes", "--list"];
    let find_id = |host: &Machine, index: usize| host.json(&list).unwrap()[index]["id"].as_str().unwrap().to_owned();
    let read_log =
        |host: &Machine| host.sh("uniq $(docker volume inspect -f '{{.Mountpoint}}' notes_data)/log | xargs");
    let mut site = Site::start(1);
    let host = &site.hosts[0];
    import_versions(host);
    run(host, "/root", &["volume", "protect", "standby", "--on", &host.name]).unwrap();
    host.deploy("notes", &NOTES.replace("VERSION", "1"));

    let printed = deploy_bad(host, "notes", NOTES, "2");
    for part in ["notes/migrate has failed", "migrating to 2", "restart: \"no\""] {
        assert!(printed.contains(part), "{printed}");
    }
    let printed = deploy_bad(host, "notes", NOTES, "3");
    assert_eq!(read_log(host).trim(), "1 2 3");

    let first = find_id(host, 0);
    assert!(printed.contains(&format!("--with-data --to {first}")), "{printed}");
    host.sh(&format!("dunlin rollback notes --with-data --yes --to {first} >/dev/null 2>&1 &"));
    until_shown(host, &list, "rollback of");
    site.cut_power(0);
    site.boot(0);
    let host = &site.hosts[0];
    until_shown(host, &list, "done");
    assert_eq!(inside(host, "notes/web", "uniq /data/log"), "1");

    roll_back(host, "notes", &["--yes", "--to", &find_id(host, 2)]).unwrap();
    assert_eq!(read_log(host).trim(), "1 2 3");
    until_shown(host, &["inspect", "notes/migrate"], "app:3");
}

#[test]
fn rollback_in_a_mount_point_stops_nothing_until_it_can_succeed() {
    if !can_run("rollback_in_a_mount_point_stops_nothing_until_it_can_succeed") {
        return;
    }
    let site = Site::start(2);
    let [home, standby] = &site.hosts[..] else { unreachable!() };
    let deploy = |version: u32| {
        for host in &site.hosts {
            host.sh(&format!("docker tag busybox app:{version}"));
        }
        let db = format!("image: 'app:{version}', pull_policy: never, {IDLE}, volumes: ['/disk:/data']");
        home.deploy("shop", &format!("services:\n  db: {{{db}}}"));
    };
    site.add_disk(0, "/disk", "ext4", 12 << 20);
    home.sh("rmdir /disk/lost+found; head -c 5M /dev/urandom >/disk/old");
    deploy(1);
    wait_for_writes(home, "/disk");
    deploy(2);
    until_shown(standby, &["rollback", "shop", "--list"], "kept");
    let running = inside(home, "shop/db", "mv /data/old /data/new; echo running | tee /mark");

    let refusal = roll_back(standby, "shop", &["--yes"]).unwrap_err();
    assert!(refusal.contains("the disk of /disk needs"), "{refusal}");
    home.sh("truncate -s 1 /disk/new; docker run -d --name browser -v /disk:/srv busybox sleep 1d");
    let refusal = roll_back(home, "shop", &["--yes"]).unwrap_err();
    assert!(refusal.contains("container browser writes"), "{refusal}");
    assert_eq!(inside(home, "shop/db", "cat /mark"), running, "it is the same container");

    home.sh("docker rm -f browser");
    let printed = roll_back(home, "shop", &["--yes", "--wait"]).unwrap();
    assert_eq!(inside(home, "shop/db", "ls -A /data"), "old");
    wait_for_writes(home, "/disk");

    let (_, undo) = printed.lines().find_map(|line| line.split_once("undo this with: ")).expect(&printed);
    home.sh(&format!("{undo} --yes"));
    assert_eq!(inside(home, "shop/db", "ls -A /data"), "new");
}
