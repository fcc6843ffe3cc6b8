//! Real databases start from a standby's copy after power cuts, and pass their own checks.

use std::time::{Duration, Instant};

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;

use super::support::{host_of, run, until_shown, wait_for_copy};

pub(super) const COMPOSE: &str = include_str!("../../apps/databases/compose.yaml");
const DATABASES: [&str; 4] = ["postgres", "mariadb", "sqlite", "redis"];
/// The power cuts of the home, and again as many of the standby.
const CUTS: u64 = 10;

pub(super) fn import(host: &Machine, image: &str, variable: &str) {
    let file = std::env::var_os(variable).unwrap_or_else(|| panic!("{variable} names a tree from `.ci/debian-apps`"));
    host.import_image(image, file);
}

/// The transactions that each database has found at its start. A database that fails its check writes no number.
fn count_transactions(host: &Machine, stack: &str) -> Vec<u64> {
    let count = |database: &&str| {
        let service = format!("{stack}/{database}");
        until(&format!("{service} to pass its check"), 3 * TIMEOUT, || {
            let logs = || run(host, "/root", &["logs", &service]).unwrap_or_default();
            let checked = host.run("dunlin", &["exec", &service, "--", "cat", "/tmp/checked"]).map_err(|_| logs())?;
            checked.trim().parse().map_err(|_| checked)
        })
    };
    let counts = DATABASES.iter().map(count).collect();
    let rows = host.json(&["ps", stack]).unwrap();
    let mut running = rows.as_array().unwrap().iter().filter(|row| row["node"] == *host.name);
    assert!(running.all(|row| row["restarts"] == 0), "a database has failed at first: {rows}");
    counts
}

#[test]
#[ignore = "takes ten minutes, and needs the images of `.ci/debian-apps`"]
fn databases_start_from_the_copy_after_power_cuts_of_the_home_and_of_the_standby() {
    if !can_run("databases_start_from_the_copy_after_power_cuts_of_the_home_and_of_the_standby") {
        return;
    }
    let mut site = Site::start(2);
    for host in &site.hosts {
        import(host, "debian-apps", "DUNLIN_APPS_IMAGE");
        import(host, "debian-blog", "DUNLIN_BLOG_IMAGE");
    }
    for round in 0..2 * CUTS {
        let stack = format!("bank{round}");
        let volume = format!("{stack}_common");
        site.hosts[0].deploy(&stack, COMPOSE);
        let home = host_of(&site, &format!("{stack}/postgres"));
        let standby = 1 - home;
        // The copy must be of databases that are set up and busy.
        let set_up = Instant::now();
        let is_recent = |behind| set_up.elapsed() > behind + Duration::from_secs(1);
        wait_for_copy(&site.hosts[home], &volume, is_recent);
        std::thread::park_timeout(Duration::from_millis(u64::from(set_up.elapsed().subsec_nanos()) % 3_000));
        let cuts_standby = round % 2 == 1;
        if cuts_standby {
            site.cut_power(standby);
        }
        site.cut_power(home);
        if cuts_standby {
            site.boot(standby);
        }
        until_shown(&site.hosts[standby], &["volume", "ls"], "its home is down");
        let said = run(&site.hosts[standby], "/root", &["volume", "promote", &volume]);
        // The other node cannot confirm the write.
        assert!(said.as_ref().unwrap_or_else(|said| said).contains("is now the home"), "{said:?}");
        let counts = count_transactions(&site.hosts[standby], &stack);
        println!("round {round}: {counts:?} transactions");
        assert!(counts.iter().all(|count| *count > 0), "round {round}: {counts:?}");
        site.boot(home);
        site.wait_for_engines();
        run(&site.hosts[standby], "/root", &["rm", &stack, "--volumes"]).unwrap();
    }
}
