//! Restores to a laptop, and a home that loses power during a restore or before its standby has the restored data.

use std::process::Stdio;

use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::site::{Site, can_run};
use dunlin_tests::wait::until;

use super::failover::wait_until_armed;
use super::standby::{deploy_shop, promote, read, wait_for_problem, write};
use super::support::{inside, run, until_shown, wait_for_writes};

/// The point of [`start_with_point`] needs minutes to leave a host with this limit.
const SLOW_DOWN: &str = "tc qdisc add dev eth0 root tbf rate 1mbit burst 64kb latency 20ms";

/// Starts hosts, of which the second is the standby. Also returns the command that restores a point with the row `one`
/// and a large file.
fn start_with_point(hosts: u8) -> (Site, String) {
    let site = Site::start(hosts);
    let home = &site.hosts[0];
    home.sh("dunlin volume protect standby --on h2");
    deploy_shop(&site);
    inside(home, "shop/db", "head -c 30000000 /dev/urandom >/data/noise");
    wait_for_writes(home, "shop_data");
    let point = home.sh("dunlin volume history shop_data --save --json | jq -r '.points | max_by(.at_ms).id'");

    inside(home, "shop/db", "rm /data/noise");
    write(home, "two");
    wait_for_writes(home, "shop_data");
    (site, format!("dunlin volume restore shop_data --point {point}"))
}

#[test]
#[ignore = "takes half a minute"]
fn immutable_file_keeps_no_restored_service_down() {
    if !can_run("immutable_file_keeps_no_restored_service_down") {
        return;
    }
    let site = Site::start(2);
    let home = &site.hosts[0];
    deploy_shop(&site);
    home.sh("touch shop/uploads/key");
    wait_for_writes(home, "shop_data");
    let point = home.sh("dunlin volume history shop_data --save --json | jq -r '.points | max_by(.at_ms).id'");
    let restore = ["volume", "restore", "shop_data", "--point", &point, "--yes"];
    write(home, "two");

    home.sh("chattr +i shop/uploads shop/uploads/key");
    let refusal = run(home, "/root", &restore).unwrap_err();
    assert!(refusal.contains("\"/root/shop/uploads\" is immutable"), "{refusal}");
    assert_eq!(read(home), "one two / one two");

    home.sh("chattr -i shop/uploads");
    run(home, "/root", &restore).unwrap();
    assert_eq!(read(home), "one / one");
    until_shown(home, &["problems"], "/root/shop/uploads.replaced-");
    home.sh("chattr -i shop/uploads.replaced-*/key; rm -r shop/uploads.replaced-*");
    wait_for_problem(home, "writes-set-aside", false);
}

#[test]
fn moved_volume_gets_the_selinux_label_that_its_engine_has_given_it() {
    const LABEL: &str = "system_u:object_r:container_file_t:s0";
    const FOLDER: &str = "/var/lib/docker/volumes/shop_data/_data";
    if !can_run("moved_volume_gets_the_selinux_label_that_its_engine_has_given_it") {
        return;
    }
    let site = Site::start(2);
    let [home, target] = &site.hosts[..] else { unreachable!() };
    deploy_shop(&site);
    wait_for_writes(home, "shop_data");

    // Without SELinux, a label is a plain attribute.
    target.sh(&format!("docker volume create shop_data; chcon {LABEL} {FOLDER}"));
    home.sh("dunlin volume move shop_data h2");
    assert_eq!(target.sh(&format!("stat -c %C {FOLDER} {FOLDER}/rows")), format!("{LABEL}\n{LABEL}"));
}

#[test]
fn restore_fails_if_a_promotion_overtakes_it() {
    if !can_run("restore_fails_if_a_promotion_overtakes_it") {
        return;
    }
    let (mut site, restore) = start_with_point(2);
    site.hosts[1].sh(SLOW_DOWN);
    let restoring = site.hosts[1].command("/root", "sh").args(["-c", &restore]).stderr(Stdio::piped()).spawn().unwrap();
    until_shown(&site.hosts[0], &["volume", "ls"], "MOVING");

    site.cut_power(0);
    let standby = &site.hosts[1];
    wait_for_problem(standby, "home-down", true);
    promote(standby);

    assert_eq!(read(standby), "one two / one two");
    let output = restoring.wait_with_output().unwrap();
    assert!(!output.status.success());
    assert!(text(&output.stderr).contains("shop_data has got a new home, h2"), "{output:?}");
}

#[test]
fn standby_takes_over_with_the_latest_writes_while_a_restore_fetches_its_point() {
    if !can_run("standby_takes_over_with_the_latest_writes_while_a_restore_fetches_its_point") {
        return;
    }
    let (mut site, restore) = start_with_point(3);
    let home = &site.hosts[0];
    home.sh("dunlin volume protect failover --on h2");
    wait_until_armed(home, true);
    site.hosts[1].sh(SLOW_DOWN);
    let restoring = site.hosts[2].command("/root", "sh").args(["-c", &restore]).stderr(Stdio::piped()).spawn().unwrap();
    until_shown(home, &["volume", "ls"], "MOVING");

    write(home, "three");
    wait_for_writes(home, "shop_data");
    let risks = run(home, "/root", &["whatif", "--lose-any"]).unwrap();
    assert!(risks.contains("is being restored"), "{risks}");

    site.cut_power(0);
    let output = restoring.wait_with_output().unwrap();
    assert!(text(&output.stderr).contains("shop_data has got a new home, h2"), "{output:?}");
    assert_eq!(read(&site.hosts[1]), "one two three / one two three");

    site.hosts[2].sh(&restore);
    assert_eq!(read(&site.hosts[1]), "one / one");
}

#[test]
fn messages_lead_to_the_point_if_the_home_is_lost_just_after_its_restore() {
    if !can_run("messages_lead_to_the_point_if_the_home_is_lost_just_after_its_restore") {
        return;
    }
    let (mut site, restore) = start_with_point(2);
    site.hosts[0].sh(SLOW_DOWN);
    site.hosts[1].sh(&restore);
    until_shown(&site.hosts[1], &["volume", "ls"], "copying");

    site.cut_power(0);
    let standby = &site.hosts[1];
    until_shown(standby, &["problems"], "dunlin volume promote");
    let refusal = run(standby, "/root", &["volume", "promote", "shop_data"]).unwrap_err();
    assert!(refusal.contains("`dunlin volume home NAME NODE` for each"), "{refusal}");

    // A cluster of two cannot store these writes twice, so their codes say nothing.
    let said = standby.sh(&format!(
        "set +e; exec 2>&1; dunlin compose -p shop stop
        dunlin volume home shop_data h2; dunlin volume home /root/shop/uploads h2
        {restore}; dunlin compose -p shop start; :"
    ));
    assert!(said.contains("restored /root/shop/uploads, shop_data"), "{said}");
    assert_eq!(read(standby), "one / one");
}

#[test]
fn restore_to_a_folder_writes_on_the_laptop_and_leaves_nothing_on_the_node() {
    if !can_run("restore_to_a_folder_writes_on_the_laptop_and_leaves_nothing_on_the_node") {
        return;
    }
    let site = Site::start(2);
    let home = &site.hosts[0];
    home.sh("dunlin volume protect standby --on h2; dunlin access on");
    deploy_shop(&site);
    let fill = "cd /data; mkdir -m 750 bills; head -c 3000000 /dev/urandom >bills/one; truncate -s 9M bills/one
                ln bills/one same; ln -s bills/one link; chown -R 70:71 bills";
    inside(home, "shop/db", fill);
    let describe = "stat -c '%n %a %u %g %s %h' bills/one same link; stat -c '%a %u' bills; sha256sum link";
    let expected = inside(home, "shop/db", &format!("cd /data; {describe}"));
    wait_for_writes(home, "shop_data");
    home.sh("dunlin volume history shop_data --save");

    let login = home.sh(&format!("dunlin user add ann --role admin --at {}", home.address));
    let restore = format!("DUNLIN_LOGIN='{login}' dunlin volume restore shop_data --at 0s --to old 2>&1");
    site.laptop.sh(&restore);
    assert_eq!(site.laptop.sh(&format!("cd old; {describe}")), expected);
    assert!(site.laptop.sh(&format!("{restore} || :")).contains("is no empty folder"));
    assert_eq!(site.laptop.sh("find . -name '.dunlin-restore-*'"), "");
    assert!(!home.path("/root/old").exists());
    until("the node to delete its files", TIMEOUT, || {
        let left = home.sh("ls /var/lib/dunlin/copies/downloads");
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
}
