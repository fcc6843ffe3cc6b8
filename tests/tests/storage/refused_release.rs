//! Hosts of 0.4.0, which this build refuses as peers, and the ways that lead from there to this build.

use std::path::PathBuf;

use dunlin_gossip::engine::TOO_OLD_REMEDY;
use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::dunlin;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;

use super::failover::{arm, wait_until_armed};
use super::standby::{deploy_shop, find_point, read, wait_for_problem, write};
use super::support::{run, until_shown, wait_for_writes};
use super::versions::list_starts;

const REFUSAL: &str = "dunlin 0.4.0, which is too old";

/// Three hosts of 0.4.0. The first is the home of the shop, and its standby has all writes.
fn start_old_cluster() -> Site {
    let old = PathBuf::from(std::env::var_os("DUNLIN_REFUSED_RELEASE").expect("DUNLIN_REFUSED_RELEASE names 0.4.0"));
    let site = Site::new(3);
    site.hosts.iter().for_each(|host| host.install(&old));
    site.form_cluster();
    deploy_shop(&site);
    wait_for_writes(&site.hosts[0], "shop_data");
    site
}

/// Stops all these agents, replaces their binaries, and starts them again.
fn upgrade_stopped(hosts: &[Machine]) {
    for host in hosts {
        host.stop("agent", Signal::SIGTERM);
    }
    for host in hosts {
        host.install(dunlin());
    }
    for host in hosts {
        host.start_agent();
    }
}

fn assert_names_the_way(text: &str) {
    assert!(text.contains(REFUSAL) && text.contains(TOO_OLD_REMEDY), "{text}");
}

#[test]
#[ignore = "takes two minutes, and needs the binary of `.ci/previous 0fa1a865`"]
fn upgrade_beside_a_live_node_fails_and_one_with_all_agents_stopped_keeps_data_and_containers() {
    if !can_run("upgrade_beside_a_live_node_fails_and_one_with_all_agents_stopped_keeps_data_and_containers") {
        return;
    }
    let site = start_old_cluster();
    let home = &site.hosts[0];
    arm(home);
    let starts: Vec<String> = site.hosts.iter().map(list_starts).collect();
    std::fs::copy(dunlin(), home.path("/root/dunlin")).unwrap();

    assert_names_the_way(&home.run("/root/dunlin", &["upgrade", "/root/dunlin", "--all"]).unwrap_err());

    // The old command knows no such check, so the trial has to fail.
    let failure = run(home, "/root", &["upgrade", "./dunlin"]).unwrap_err();
    assert!(failure.contains("the upgrade failed on h1 and is undone"), "{failure}");
    assert_names_the_way(&home.log("agent"));
    site.wait_for_engines();
    assert_eq!(home.sh("dunlin --version"), "dunlin 0.4.0");

    home.sh("dunlin volume protect standby");
    wait_until_armed(home, false);
    upgrade_stopped(&site.hosts);
    site.wait_for_engines();
    arm(home);
    write(home, "two");
    wait_for_writes(home, "shop_data");
    assert_eq!(read(home), "one two / one two");
    assert_eq!(site.hosts.iter().map(list_starts).collect::<Vec<_>>(), starts);
    assert_eq!(home.sh("dunlin nodes --json | jq -r '[.[].version] | unique[]'"), env!("CARGO_PKG_VERSION"));
}

#[test]
#[ignore = "takes three minutes, and needs the binary of `.ci/previous 0fa1a865`"]
fn old_home_that_returns_after_a_promotion_starts_nothing_and_keeps_its_last_writes() {
    if !can_run("old_home_that_returns_after_a_promotion_starts_nothing_and_keeps_its_last_writes") {
        return;
    }
    let mut site = start_old_cluster();
    site.set_link(0, false);
    write(&site.hosts[0], "unsent");
    site.cut_power(0);
    upgrade_stopped(&site.hosts[1..]);
    wait_for_problem(&site.hosts[1], "home-down", true);
    run(&site.hosts[1], "/root", &["volume", "promote", "shop_data", "--force"]).unwrap();
    assert_eq!(read(&site.hosts[1]), "one / one");

    site.boot(0);
    let [old, new, ..] = &site.hosts[..] else { panic!("three hosts") };
    until_shown(new, &["events"], REFUSAL);
    until_shown(new, &["problems"], REFUSAL);
    // From then on, nothing but its records keeps the old home from starting the shop.
    until("the old home to run alone", 2 * TIMEOUT, || {
        let status = old.json(&["status"])?;
        let is_alone = status["synced"] == true && status["members"]["down"] == 2;
        if is_alone { Ok(()) } else { Err(status.to_string()) }
    });
    assert_ne!(old.json(&["volume", "ls"]).unwrap()[0]["node"], "h1");
    assert_eq!(old.sh("docker events --since 0 --until $(date +%s) --filter event=start"), "");
    assert_eq!(new.log("agent").matches(REFUSAL).count(), 1);

    upgrade_stopped(&site.hosts[..1]);
    site.wait_for_engines();
    let point = find_point(new, "set-aside");
    run(new, "/root", &["volume", "restore", "shop_data", "--point", point["id"].as_str().unwrap(), "--to", "lost"])
        .unwrap();
    assert_eq!(new.sh("cat lost/rows"), "one\nunsent");
}
