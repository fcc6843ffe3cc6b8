//! A standby takes over by itself, and the protection does no harm while the home is well.

use std::net::SocketAddr;

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Init, Machine, Site, can_run, can_run_systemd};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;

use super::standby::{find_point, wait_for_problem};
use super::support::{host_of, inside, run, until_shown, wait_for_writes};

const URL: &str = "10.79.0.50:80";
/// Serves its volume. Its folder makes the first host its home.
const SHOP: &str = "name: shop
services:
  db:
    image: busybox
    command: [sh, -c, 'trap exit TERM; httpd -h /data; while :; do sleep 0.1; done']
    ports: ['80:80']
    volumes: ['data:/data', './uploads:/uploads']
volumes: {data: }";

pub(super) fn wait_until_armed(host: &Machine, is_wanted: bool) {
    until(&format!("armed to be {is_wanted}"), 3 * TIMEOUT, || {
        let rows = host.query("volumes")?;
        if rows[0]["armed"] == is_wanted { Ok(()) } else { Err(rows.to_string()) }
    });
}

pub(super) fn wait_for_page(site: &Site, wanted: &str) {
    let url: SocketAddr = URL.parse().unwrap();
    until(&format!("the page {wanted:?}"), 2 * TIMEOUT, || {
        let page = site.laptop.get(url, "/rows")?;
        if page == wanted { Ok(()) } else { Err(page) }
    });
}

pub(super) fn list_containers(host: &Machine) -> String {
    host.sh("docker ps --quiet")
}

/// True if the only container of a host serves its page to a client on that host.
fn answers_its_host(host: &Machine) -> bool {
    let address =
        host.sh("docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' $(docker ps -q)");
    host.run("curl", &["--fail", "--max-time", "3", &format!("http://{address}/rows")]).is_ok()
}

pub(super) fn count_guards(host: &Machine) -> usize {
    host.sh("ls /var/lib/dunlin/guards").lines().count()
}

/// Starts three hosts and the shop, with one row that its standby has.
pub(super) fn start_shop() -> Site {
    start_shop_with(Init::from_env())
}

pub(super) fn start_shop_with(init: Init) -> Site {
    let site = Site::with_init(3, init);
    site.form_cluster();
    deploy_shop(&site);
    site
}

fn deploy_shop(site: &Site) {
    let home = &site.hosts[0];
    home.sh("dunlin address add 10.79.0.50");
    home.deploy("shop", SHOP);
    assert_eq!(host_of(site, "shop/db"), 0);
    inside(home, "shop/db", "echo one >/data/rows; sync");
    wait_for_writes(home, "shop_data");
}

pub(super) fn arm(host: &Machine) {
    run(host, "/root", &["volume", "protect", "failover"]).unwrap();
    wait_until_armed(host, true);
}

#[test]
fn application_returns_at_its_url_with_its_data_after_a_power_cut_of_its_home() {
    if !can_run_systemd("application_returns_at_its_url_with_its_data_after_a_power_cut_of_its_home") {
        return;
    }
    let mut site = start_shop_with(Init::Systemd);
    let home = &site.hosts[0];
    let engine = home.sh("docker info --format '{{.CgroupDriver}} {{.CgroupVersion}} {{.Driver}}'");
    assert_eq!(engine, "systemd 2 overlayfs");
    let risks = run(home, "/root", &["whatif", "--lose-any"]).unwrap();
    assert!(risks.contains("dunlin volume protect failover"), "{risks}");
    let container = list_containers(home);
    arm(home);
    assert_eq!(count_guards(home), 1);
    until_shown(home, &["whatif", "--lose-any"], "each application would survive");
    until_shown(home, &["whatif", "--lose", "node=h1"], "shop would survive");

    home.stop("agent", Signal::SIGTERM);
    assert_eq!(count_guards(home), 0, "an agent that is stopped disarms first");
    home.start_agent();
    wait_until_armed(home, true);
    assert_eq!(list_containers(home), container);

    wait_for_writes(home, "shop_data");
    site.set_link(0, false);
    home.sh(&format!("docker exec {container} sh -c 'echo unsent >>/data/rows; sync'"));
    site.cut_power(0);
    wait_for_page(&site, "one");
    until_shown(&site.hosts[1], &["events"], "over from h1");

    site.boot(0);
    let old_home = &site.hosts[0];
    until_shown(old_home, &["problems"], r#""shop_data/rows"; h1 keeps them"#);
    until_shown(old_home, &["problems"], "it wrote on for");
    assert_eq!(list_containers(old_home), "");
    let id = find_point(old_home, "set-aside")["id"].as_str().unwrap().to_owned();
    run(old_home, "/root", &["volume", "restore", "shop_data", "--point", &id, "--to", "lost"]).unwrap();
    assert_eq!(old_home.sh("cat lost/rows"), "one\nunsent");
}

#[test]
#[ignore = "takes two minutes"]
fn power_cut_whose_unsynced_writes_have_arrived_leaves_a_point_and_no_problem() {
    if !can_run("power_cut_whose_unsynced_writes_have_arrived_leaves_a_point_and_no_problem") {
        return;
    }
    let mut site = start_shop();
    let home = &site.hosts[0];
    arm(home);
    inside(home, "shop/db", "sync -f /data; echo two >>/data/rows");
    wait_for_writes(home, "shop_data");
    site.cut_power(0);
    wait_for_page(&site, "one\ntwo");

    site.boot(0);
    let old_home = &site.hosts[0];
    until_shown(old_home, &["volume", "ls"], "h1 keeps its data from before a takeover");
    wait_for_problem(old_home, "writes-set-aside", false);
    until_shown(old_home, &["volume", "history", "--delete-set-aside", "--yes"], "deleted ");
}

#[test]
fn application_fails_over_between_two_hosts_if_the_third_has_no_docker() {
    if !can_run("application_fails_over_between_two_hosts_if_the_third_has_no_docker") {
        return;
    }
    let mut site = Site::with_init(3, Init::Script);
    site.hosts[2].agent_args = ["--cpus", "1", "--memory", "1G"].map(str::to_owned).to_vec();
    site.form_cluster_with_engines(2);
    assert!(!site.hosts[2].path("/run/docker.sock").exists());

    deploy_shop(&site);
    let home = &site.hosts[0];
    arm(home);
    assert_eq!(wait_for_writes(home, "shop_data"), "h2");
    let verdict = run(home, "/root", &["whatif", "--lose-any", "--wait", "--timeout", "120"]).unwrap();
    assert!(verdict.contains("each application would survive"), "{verdict}");
    let problems = site.hosts[2].query("problems").unwrap().to_string();
    assert!(!problems.contains("engine-down"), "{problems}");

    site.cut_power(0);
    wait_for_page(&site, "one");
    assert_eq!(host_of(&site, "shop/db"), 1);
    until_shown(&site.hosts[1], &["events"], "over from h1");
}

#[test]
#[ignore = "takes a minute"]
fn application_fails_over_without_its_cache_folder_and_finds_it_again_after_the_move_back() {
    if !can_run("application_fails_over_without_its_cache_folder_and_finds_it_again_after_the_move_back") {
        return;
    }
    let cache =
        "{type: bind, source: ./films, target: /films, bind: {create_host_path: true}, x-dunlin: {protect: off}}]
    x-dunlin: {cache: [/films]}";
    let mut site = Site::start(3);
    let home = &site.hosts[0];
    home.sh("dunlin address add 10.79.0.50 && dunlin volume protect failover");
    home.deploy("shop", &SHOP.replace("'./uploads:/uploads']", cache));
    assert_eq!(host_of(&site, "shop/db"), 0);
    inside(home, "shop/db", "echo one >/data/rows; echo film >/films/first; sync");
    wait_for_writes(home, "shop_data");
    until_shown(&site.hosts[1], &["whatif", "--lose", "node=h1"], "shop would survive");

    site.cut_power(0);
    wait_for_page(&site, "one");
    assert_eq!(inside(&site.hosts[1], "shop/db", "echo two >>/data/rows; ls /films"), "");

    site.boot(0);
    until("the move back", 3 * TIMEOUT, || run(&site.hosts[1], "/root", &["volume", "move", "--back", "h1"]));
    assert_eq!(inside(&site.hosts[0], "shop/db", "cat /data/rows /films/first"), "one\ntwo\nfilm");
}

#[test]
#[ignore = "takes five minutes"]
fn standby_takes_over_after_a_blackout_and_the_idle_home_returns_without_a_problem() {
    if !can_run("standby_takes_over_after_a_blackout_and_the_idle_home_returns_without_a_problem") {
        return;
    }
    let mut site = start_shop();
    arm(&site.hosts[0]);
    // The data rests, and the power then stays off, each for longer than the greatest loss that a standby accepts.
    let longer_than_loss = std::time::Duration::from_secs(75);
    std::thread::sleep(longer_than_loss);
    (0..3).for_each(|host| site.cut_power(host));
    std::thread::sleep(longer_than_loss);
    site.boot(1);
    site.boot(2);
    wait_for_page(&site, "one");
    wait_for_problem(&site.hosts[1], "writes-set-aside", true);

    site.boot(0);
    wait_for_problem(&site.hosts[1], "writes-set-aside", false);
}

#[test]
#[ignore = "takes half a minute"]
fn volume_ls_says_why_a_group_with_failover_has_no_tail() {
    if !can_run("volume_ls_says_why_a_group_with_failover_has_no_tail") {
        return;
    }
    let site = Site::start(3);
    let home = &site.hosts[0];
    home.sh("mkdir shop; mount -t tmpfs none shop");
    home.deploy("shop", SHOP);
    wait_for_writes(home, "shop_data");
    arm(home);
    until("the note", TIMEOUT, || {
        let listed = site.hosts[1].sh("dunlin volume ls 2>&1");
        if listed.contains("because its home's file system is not ext4 or XFS") { Ok(()) } else { Err(listed) }
    });

    let listed = home.sh("dunlin volume ls 2>&1");
    assert!(!listed.contains("freezes"), "{listed}");
    for option in ["--lose node=h1", "--lose-any"] {
        let said = home.sh(&format!("dunlin whatif {option}"));
        assert!(said.contains("it would lose those, because its home's file system is not ext4 or XFS"), "{said}");
    }
}

#[test]
fn shutdown_moves_the_data_with_its_last_write() {
    if !can_run_systemd("shutdown_moves_the_data_with_its_last_write") {
        return;
    }
    let site = start_shop_with(Init::Systemd);
    let home = &site.hosts[0];
    arm(home);
    inside(home, "shop/db", "echo two >>/data/rows");
    home.shut_down();

    wait_for_page(&site, "one\ntwo");
    let events = site.hosts[1].sh("dunlin events");
    assert!(!events.contains("over from h1"), "{events}");
}

#[test]
#[ignore = "takes two minutes"]
fn standby_takes_over_from_a_shutdown_that_stops_the_link_first() {
    if !can_run_systemd("standby_takes_over_from_a_shutdown_that_stops_the_link_first") {
        return;
    }
    let site = start_shop_with(Init::Systemd);
    let home = &site.hosts[0];
    arm(home);
    let unit =
        "[Unit]\nAfter=dunlin.service\n[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStop=ip link set eth0 down";
    home.write("/etc/systemd/system/vpn.service", unit);
    home.sh("systemctl start vpn");
    home.shut_down();

    wait_for_page(&site, "one");
    until_shown(&site.hosts[1], &["events"], "over from h1");
}

#[test]
#[ignore = "takes three minutes"]
fn container_of_a_home_without_agent_and_network_is_fenced_before_the_standby_starts_and_its_writes_are_kept() {
    if !can_run(
        "container_of_a_home_without_agent_and_network_is_fenced_before_the_standby_starts_and_its_writes_are_kept",
    ) {
        return;
    }
    let site = start_shop();
    let home = &site.hosts[0];
    arm(home);
    site.set_link(0, false);
    home.stop("agent", Signal::SIGKILL);
    home.sh("docker exec $(docker ps --quiet) sh -c 'echo unsent >>/data/rows; sync'");
    assert!(answers_its_host(home));
    until("a container on another host", 2 * TIMEOUT, || {
        let has_started = site.hosts[1..].iter().any(|host| !list_containers(host).is_empty());
        if has_started { Ok(()) } else { Err("none".to_owned()) }
    });
    assert!(!answers_its_host(home));
    home.sh("docker exec $(docker ps --quiet) sh -c 'echo fenced >>/data/rows; sync'");

    wait_for_problem(&site.hosts[1], "writes-set-aside", true);

    // The old home's own records still make it the home.
    home.start_agent();
    until_shown(home, &["ps"], "paused: ");
    site.set_link(0, true);
    let other = &site.hosts[1];
    let id = find_point(other, "set-aside")["id"].as_str().unwrap().to_owned();
    run(other, "/root", &["volume", "restore", "shop_data", "--point", &id, "--to", "lost"]).unwrap();
    assert_eq!(other.sh("cat lost/rows"), "one\nunsent\nfenced");
    assert_eq!(list_containers(home), "");
    wait_for_page(&site, "one");
}

#[test]
#[ignore = "takes two minutes"]
fn crashed_agent_rebooting_switch_and_shutdown_lose_no_write() {
    if !can_run("crashed_agent_rebooting_switch_and_shutdown_lose_no_write") {
        return;
    }
    let mut site = start_shop();
    let home = &site.hosts[0];
    arm(home);
    home.stop("agent", Signal::SIGKILL);
    home.start_agent();
    inside(home, "shop/db", "echo two >>/data/rows");

    let container = list_containers(home);
    (0..3).for_each(|host| site.set_link(host, false));
    inside(home, "shop/db", "echo three >>/data/rows");
    until_shown(home, &["ps"], "paused: its host lacks the lease");
    until_shown(home, &["volume", "ls"], "its containers answer no client");
    let refusal = run(home, "/root", &["exec", "shop/db", "--", "true"]).unwrap_err();
    assert!(refusal.contains("its container is paused"), "{refusal}");
    home.stop("agent", Signal::SIGKILL);
    home.start_agent();
    // The switch stays off for a minute.
    std::thread::sleep(std::time::Duration::from_secs(50));
    (0..3).for_each(|host| site.set_link(host, true));
    wait_for_page(&site, "one\ntwo\nthree");
    assert_eq!(host_of(&site, "shop/db"), 0);
    assert_eq!(list_containers(home), container);
    assert!(!home.sh("dunlin problems").contains("crash"));

    wait_for_writes(home, "shop_data");
    wait_until_armed(home, true);
    // systemd answers late while it stops all units.
    home.write("/usr/local/bin/systemctl", "#!/bin/sh\nsleep 3\necho stopping\n");
    home.sh("chmod +x /usr/local/bin/systemctl");
    inside(home, "shop/db", "echo four >>/data/rows");
    home.stop("agent", Signal::SIGTERM);
    site.cut_power(0);
    wait_for_page(&site, "one\ntwo\nthree\nfour");
}

#[test]
#[ignore = "takes two minutes"]
fn operator_lets_a_home_without_majority_use_its_data_again() {
    if !can_run("operator_lets_a_home_without_majority_use_its_data_again") {
        return;
    }
    let mut site = start_shop();
    arm(&site.hosts[0]);
    site.cut_power(1);
    site.cut_power(2);
    let home = &site.hosts[0];
    until_shown(home, &["ps"], "paused: ");
    let container = list_containers(home);
    until_shown(home, &["problems"], "no-majority");
    until_shown(home, &["volume", "ls"], "this node reaches no majority");
    // No second node can store the write, so the command's code says nothing.
    let _said = run(home, "/root", &["volume", "home", "shop_data", "h1"]);
    assert_eq!(inside(home, "shop/db", "cat /data/rows"), "one");
    assert_eq!(list_containers(home), container);
}

#[test]
#[ignore = "takes two minutes"]
fn data_is_armed_only_once_its_standby_has_the_host_file_and_no_cordon() {
    if !can_run("data_is_armed_only_once_its_standby_has_the_host_file_and_no_cordon") {
        return;
    }
    let site = Site::start(3);
    let home = &site.hosts[0];
    home.sh("touch /etc/shop.conf; dunlin volume protect failover; dunlin node cordon h2; dunlin node cordon h3");
    home.deploy("shop", &SHOP.replace("'data:/data'", "'data:/data', '/etc/shop.conf:/shop.conf:ro'"));
    until_shown(home, &["volume", "ls"], "cordoned");
    home.sh("dunlin node uncordon h2; dunlin node uncordon h3");
    until_shown(home, &["whatif", "--lose-any"], "that host has no /etc/shop.conf");
    wait_until_armed(home, false);
    for host in &site.hosts {
        host.sh("touch /etc/shop.conf");
    }
    wait_until_armed(home, true);
}

#[test]
#[ignore = "takes two minutes"]
fn standby_without_majority_is_promoted_only_by_force() {
    if !can_run("standby_without_majority_is_promoted_only_by_force") {
        return;
    }
    let mut site = start_shop();
    arm(&site.hosts[0]);
    let name = wait_for_writes(&site.hosts[0], "shop_data");
    let standby = site.hosts.iter().position(|host| host.name == name).unwrap();
    (0..3).filter(|host| *host != standby).for_each(|host| site.cut_power(host));
    let standby = &site.hosts[standby];
    wait_for_problem(standby, "no-majority", true);
    let refusal = run(standby, "/root", &["volume", "promote", "shop_data"]).unwrap_err();
    assert!(refusal.contains("h1 or another host may be using shop_data"), "{refusal}");
    // No second node can store the write, so the command's code says nothing.
    let _said = run(standby, "/root", &["volume", "promote", "shop_data", "--force"]);
    assert_eq!(inside(standby, "shop/db", "cat /data/rows"), "one");
}

#[test]
#[ignore = "takes two minutes"]
fn standby_takes_over_from_a_home_whose_engine_stays_down() {
    if !can_run("standby_takes_over_from_a_home_whose_engine_stays_down") {
        return;
    }
    let site = start_shop();
    arm(&site.hosts[0]);
    site.hosts[0].stop("engine", Signal::SIGTERM);
    wait_for_problem(&site.hosts[1], "engine-down", true);
    until_shown(&site.hosts[1], &["events"], "over from h1");
    wait_for_page(&site, "one");
}
