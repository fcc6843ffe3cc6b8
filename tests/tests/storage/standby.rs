//! Data has a second copy on another host, which takes over on request and has a history.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::env::has_program;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;
use serde_json::Value;

use super::support::{IDLE, host_of, inside, remedy, run, stop, until_shown, wait_for_copy, wait_for_writes};

/// Deploys `db` with a volume and a folder on the first host, and writes `one` to both.
pub(super) fn deploy_shop(site: &Site) {
    let compose = format!(
        "name: shop
services:
  db: {{image: busybox, {IDLE}, volumes: ['data:/data', './uploads:/uploads']}}
volumes: {{data: {{labels: {{kind: table}}}}}}"
    );
    site.hosts[0].deploy("shop", &compose);
    assert_eq!(host_of(site, "shop/db"), 0, "its folder is beside the Compose file");
    write(&site.hosts[0], "one");
}

/// Starts hosts with [`deploy_shop`], and waits for its copy.
fn start_shop(hosts: u8) -> Site {
    let site = Site::start(hosts);
    deploy_shop(&site);
    wait_for_writes(&site.hosts[0], "shop_data");
    site
}

pub(super) fn write(host: &Machine, word: &str) {
    inside(host, "shop/db", &format!("echo {word} >>/data/rows; echo {word} >>/uploads/rows; sync"));
}

pub(super) fn read(host: &Machine) -> String {
    inside(host, "shop/db", "echo $(cat /data/rows) / $(cat /uploads/rows)")
}

/// Promotes the standby. A cluster of two cannot store the order twice, so the command's code says nothing.
pub(super) fn promote(host: &Machine) -> String {
    let said = run(host, "/root", &["volume", "promote", "shop_data"]).unwrap_or_else(|said| said);
    assert!(said.contains("is now the home of /root/shop/uploads, shop_data"), "{said}");
    said
}

pub(super) fn find_point(host: &Machine, kind: &str) -> Value {
    until(&format!("a point of the kind {kind}"), 3 * TIMEOUT, || {
        let history = host.json(&["volume", "history", "shop_data"])?;
        let points = history["points"].as_array().into_iter().flatten();
        points.rev().find(|point| point["kind"] == kind).cloned().ok_or_else(|| history.to_string())
    })
}

pub(super) fn wait_for_problem(host: &Machine, reason: &str, is_wanted: bool) {
    until(&format!("the problem {reason} to be {is_wanted}"), 2 * TIMEOUT, || {
        let rows = host.query("problems")?;
        let is_there = rows.as_array().into_iter().flatten().any(|row| row["reason"] == reason);
        if is_there == is_wanted { Ok(()) } else { Err(rows.to_string()) }
    });
}

#[test]
fn standby_takes_over_and_the_old_home_keeps_what_only_it_had() {
    if !can_run("standby_takes_over_and_the_old_home_keeps_what_only_it_had") {
        return;
    }
    let mut site = start_shop(2);
    let refusal = run(&site.hosts[1], "/root", &["volume", "promote", "shop_data"]).unwrap_err();
    assert!(refusal.contains("dunlin volume move shop_data h2"), "{refusal}");
    site.hosts[0].sh("chown 70:71 /root/shop; chmod 750 /root/shop");
    wait_for_writes(&site.hosts[0], "shop_data");

    site.drop_packets(0, 1);
    site.hosts[0].sh("docker exec $(docker ps --quiet) sh -c 'echo unsent >>/data/rows; sync'");
    site.cut_power(0);
    site.heal();
    wait_for_problem(&site.hosts[1], "home-down", true);
    let refusal = run(&site.hosts[1], "/root", &["volume", "rm", "shop_data", "--forget"]).unwrap_err();
    assert!(refusal.contains("dunlin volume promote shop_data"), "{refusal}");
    assert!(promote(&site.hosts[1]).contains("of writes before h1 was found down"));
    assert_eq!(read(&site.hosts[1]), "one / one");
    assert_eq!(site.hosts[1].sh("docker volume inspect --format '{{.Labels.kind}}' shop_data"), "table");
    assert_eq!(site.hosts[1].sh("stat -c '%u:%g %a' /root/shop"), "70:71 750");
    write(&site.hosts[1], "two");

    site.boot(0);
    let point = find_point(&site.hosts[1], "set-aside");
    let id = point["id"].as_str().unwrap();
    assert_eq!(site.hosts[0].sh("docker ps --quiet"), "");
    run(&site.hosts[1], "/root", &["volume", "restore", "shop_data", "--point", id, "--to", "lost"]).unwrap();
    assert_eq!(site.hosts[1].sh("cat lost/rows"), "one\nunsent");
    wait_for_problem(&site.hosts[1], "writes-set-aside", true);
    run(&site.hosts[1], "/root", &["volume", "history", "shop_data", "--delete", id]).unwrap();
    wait_for_problem(&site.hosts[1], "writes-set-aside", false);

    assert_eq!(wait_for_writes(&site.hosts[1], "shop_data"), "h1");
    write(&site.hosts[1], "three");
    run(&site.hosts[1], "/root", &["node", "drain", "h2", "--wait"]).unwrap();
    assert_eq!(host_of(&site, "shop/db"), 0);
    assert_eq!(read(&site.hosts[0]), "one two three / one two three");
}

#[test]
fn home_that_returns_with_old_or_no_data_starts_nothing_and_overwrites_nothing() {
    if !can_run("home_that_returns_with_old_or_no_data_starts_nothing_and_overwrites_nothing") {
        return;
    }
    let mut site = start_shop(2);
    let return_with = |site: &mut Site, script: &str| {
        site.hosts[0].stop("agent", Signal::SIGKILL);
        site.hosts[0].sh(&format!("docker kill $(docker ps --quiet) || true; {script}; sync -f /"));
        site.cut_power(0);
        site.boot(0);
    };
    let assert_held = |site: &Site| {
        until_shown(&site.hosts[0], &["ps", "shop/db"], "h2 has later data");
        wait_for_problem(&site.hosts[1], "data-diverged", true);
        assert_eq!(site.hosts[0].sh("docker ps --quiet"), "");
        assert_eq!(site.hosts[1].sh("cat /var/lib/dunlin/folder-copies/.dunlin-copy-*/data/rows"), "one\ntwo");
    };
    site.hosts[0].sh("cp -a shop/uploads snapshot");
    write(&site.hosts[0], "two");
    wait_for_writes(&site.hosts[0], "shop_data");

    return_with(&mut site, "mv shop/uploads disk; mkdir shop/uploads");
    assert_held(&site);
    // The disk is mounted late.
    site.hosts[0].sh("rmdir shop/uploads; mv disk shop/uploads");
    assert_eq!(read(&site.hosts[0]), "one two / one two");
    wait_for_writes(&site.hosts[0], "shop_data");

    return_with(&mut site, "rm -r shop/uploads; mv snapshot shop/uploads");
    assert_held(&site);
    let listed = run(&site.hosts[1], "/root", &["volume", "ls"]).unwrap();
    run(&site.hosts[1], "/root", &remedy(&listed, "dunlin volume promote")[1..]).unwrap();
    assert_eq!(host_of(&site, "shop/db"), 1);
    assert_eq!(read(&site.hosts[1]), "one two / one two");
}

#[test]
fn home_with_an_empty_mount_point_starts_nothing_although_its_standby_is_down() {
    if !can_run("home_with_an_empty_mount_point_starts_nothing_although_its_standby_is_down") {
        return;
    }
    let mut site = start_shop(3);
    let standby = if wait_for_writes(&site.hosts[0], "shop_data") == "h2" { 1 } else { 2 };
    site.cut_power(standby);
    site.hosts[0].sh("mv shop/uploads disk; mkdir shop/uploads; sync -f /");
    site.cut_power(0);
    site.boot(0);
    let said = until_shown(&site.hosts[0], &["ps", "shop/db"], "/root/shop/uploads is not the data that was there");
    assert_eq!(site.hosts[0].sh("docker ps --quiet"), "");
    let accept = remedy(&said, "dunlin volume home").join(" ").replace("NODE", "h1");
    site.hosts[0].sh(&accept);
    assert_eq!(inside(&site.hosts[0], "shop/db", "cat /data/rows; ls /uploads"), "one");
    // The standby's later writes stay.
    site.boot(standby);
    let id = find_point(&site.hosts[0], "set-aside")["id"].as_str().unwrap().to_owned();
    run(&site.hosts[0], "/root", &["volume", "restore", "./shop/uploads", "--point", &id, "--to", "lost"]).unwrap();
    assert_eq!(site.hosts[0].sh("cat lost/rows"), "one");
}

#[test]
fn history_returns_all_data_of_a_stack_to_a_point_and_restic_reads_it() {
    if !can_run("history_returns_all_data_of_a_stack_to_a_point_and_restic_reads_it") {
        return;
    }
    assert!(has_program("restic"), "`.ci/tools` installs restic");
    let site = start_shop(2);
    let [home, standby] = &site.hosts[..] else { unreachable!() };
    run(home, "/root", &["volume", "history", "shop_data", "--save"]).unwrap();
    let first = find_point(home, "saved");
    let id = first["id"].as_str().unwrap();
    write(home, "two");

    let folder = first["folder"].as_str().unwrap();
    let restic = format!("restic --no-cache --no-lock -r {folder}/repository -p {folder}/password");
    assert_eq!(standby.sh(&format!("{restic} dump {id} /volumes/shop_data/rows")), "one");

    run(standby, "/root", &["volume", "restore", "shop_data", "--point", id]).unwrap();
    assert_eq!(read(home), "one / one");
    let history = home.json(&["volume", "history", "shop_data"]).unwrap();
    let before = history["points"].as_array().unwrap().iter().find(|point| point["node"] == "h1").expect("the present");
    run(home, "/root", &["volume", "restore", "shop_data", "--point", before["id"].as_str().unwrap()]).unwrap();
    assert_eq!(read(home), "one two / one two");
    assert_eq!(home.sh("ls -A shop"), "compose.yaml\nuploads");
    let refusal = run(home, "/root", &["volume", "restore", "shop_data", "--at", "2d"]).unwrap_err();
    assert!(refusal.contains("has no point from"), "{refusal}");

    wait_for_writes(home, "shop_data");
    let said = run(home, "/root", &["rm", "shop", "--volumes"]).unwrap();
    let purge = &remedy(&said, "dunlin volume history")[1..];
    until("the purge to leave nothing", TIMEOUT, || {
        run(home, "/root", purge)?;
        let left = standby
            .sh("find /var/lib/dunlin/copies /var/lib/docker/dunlin-copies /var/lib/dunlin/folder-copies -mindepth 1");
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
}

#[test]
fn damaged_copy_and_full_standby_are_problems_until_they_are_mended() {
    if !can_run("damaged_copy_and_full_standby_are_problems_until_they_are_mended") {
        return;
    }
    let site = start_shop(2);
    let [home, standby] = &site.hosts[..] else { unreachable!() };
    let check = || run(standby, "/root", &["volume", "check", "shop_data"]);
    check().unwrap();
    standby.sh("printf O | dd of=$(echo /var/lib/dunlin/folder-copies/.dunlin-copy-*/data/rows) conv=notrunc");
    let finding = check().unwrap_err();
    assert!(finding.contains("/root/shop/uploads/rows\" was damaged"), "{finding}");
    wait_for_problem(standby, "check-failed", true);
    until("the repair", TIMEOUT, check);
    wait_for_problem(standby, "check-failed", false);
    assert_eq!(standby.sh("cat /var/lib/dunlin/folder-copies/.dunlin-copy-*/data/rows"), "one");

    standby.sh("fallocate -l $(($(df --output=avail -B1 / | tail -1) - 400000000)) /filler");
    write(home, "two");
    wait_for_problem(home, "standby-full", true);
    write(home, "three");
    standby.sh("rm /filler");
    wait_for_problem(home, "standby-full", false);
    wait_for_writes(home, "shop_data");
    assert_eq!(standby.sh("cat /var/lib/dunlin/folder-copies/.dunlin-copy-*/data/rows"), "one\ntwo\nthree");
}

#[test]
#[ignore = "takes a minute"]
fn file_that_the_home_has_damaged_is_a_problem_until_its_point_is_deleted() {
    if !can_run("file_that_the_home_has_damaged_is_a_problem_until_its_point_is_deleted") {
        return;
    }
    let mut site = start_shop(2);
    let home = &site.hosts[0];
    find_point(home, "hourly");
    home.stop("agent", Signal::SIGKILL);
    home.sh("f=/var/lib/docker/volumes/shop_data/_data/rows; touch -r $f t; echo One >$f; touch -r t $f; sync -f /");
    site.cut_power(0);
    site.boot(0);

    let standby = &site.hosts[1];
    wait_for_problem(standby, "data-damaged", true);
    until_shown(standby, &["problems"], r#""shop_data/rows" changed"#);
    until_shown(standby, &["problems"], "dunlin volume restore shop_data");
    let id = find_point(standby, "before-damage")["id"].as_str().unwrap().to_owned();
    run(standby, "/root", &["volume", "restore", "shop_data", "--point", &id, "--to", "good"]).unwrap();
    assert_eq!(standby.sh("cat good/rows"), "one");
    run(standby, "/root", &["volume", "history", "shop_data", "--delete", &id]).unwrap();
    wait_for_problem(standby, "data-damaged", false);
    find_point(standby, "before-boot");
}

#[test]
#[ignore = "takes a minute"]
fn damaged_copy_that_a_move_has_trusted_is_a_problem_and_the_original_stays() {
    if !can_run("damaged_copy_that_a_move_has_trusted_is_a_problem_and_the_original_stays") {
        return;
    }
    let site = start_shop(2);
    let [home, standby] = &site.hosts[..] else { unreachable!() };
    home.sh("echo good >shop/uploads/photo");
    wait_for_writes(home, "shop_data");
    until("the file to be logged", TIMEOUT, || {
        home.run("sh", &["-c", "grep -q photo /var/lib/dunlin/manifests/*.resume"])
    });
    standby.sh("f=$(echo /var/lib/dunlin/folder-copies/.dunlin-copy-*/data/photo); \
         touch -r $f t; echo torn >$f; touch -r t $f");
    run(home, "/root", &["volume", "move", "shop_data", "h2"]).unwrap();

    wait_for_problem(standby, "data-damaged", true);
    until_shown(standby, &["problems"], r#""/root/shop/uploads/photo" changed"#);
    let id = find_point(standby, "before-damage")["id"].as_str().unwrap().to_owned();
    run(standby, "/root", &["volume", "restore", "/root/shop/uploads", "--point", &id, "--to", "kept"]).unwrap();
    assert_eq!(standby.sh("cat kept/photo"), "good");
}

#[test]
fn links_pipes_and_odd_names_lead_nowhere_on_either_host() {
    if !can_run("links_pipes_and_odd_names_lead_nowhere_on_either_host") {
        return;
    }
    let mut site = start_shop(2);
    for host in &site.hosts {
        host.sh("mkdir /outside; echo secret-$(hostname) >/outside/file; sync -f /");
    }
    let describe = |host: &Machine| host.sh("find /outside -printf '%p %m %U %s %T@ %C@\\n'; cat /outside/file");
    let before: Vec<String> = site.hosts.iter().map(describe).collect();
    let home = &site.hosts[0];
    let names = r#"touch "$(printf 'a\nb')" "$(printf '\377\376')" ./-rf ...; mkfifo pipe"#;
    inside(home, "shop/db", &format!("cd /data; {names}; mkdir dir; echo x >dir/file; echo y >file"));
    wait_for_writes(home, "shop_data");
    inside(home, "shop/db", "cd /data; rm -r dir file; ln -s /outside dir; ln -s ../../../../../../outside/file file");
    wait_for_writes(home, "shop_data");
    inside(home, "shop/db", "cd /data; mv dir link; mkdir dir; echo z >dir/file; chmod 777 dir; chown 7:7 dir/file");
    let list = "cd /data; find . | sort | while read -r name; do stat -c '%N %F %a %u' \"$name\"; done 2>&1 | od -c";
    let listed = inside(home, "shop/db", list);
    run(home, "/root", &["volume", "history", "shop_data", "--save"]).unwrap();
    run(home, "/root", &["volume", "check", "shop_data"]).unwrap();
    run(home, "/root", &["volume", "restore", "shop_data", "--at", "0s", "--to", "/root/export"]).unwrap();
    assert_eq!(home.sh("readlink export/link; grep -rl secret export || true"), "/outside");
    assert_eq!(describe(home), before[0]);

    site.cut_power(0);
    let standby = &site.hosts[1];
    wait_for_problem(standby, "home-down", true);
    promote(standby);
    assert_eq!(inside(standby, "shop/db", list), listed);
    assert_eq!(describe(standby), before[1]);
    assert_eq!(standby.sh("grep -rl secret-h1 /var/lib/docker/volumes /var/lib/dunlin || true"), "");
}

#[test]
fn data_without_a_copy_must_be_given_up_by_name_in_a_promotion() {
    if !can_run("data_without_a_copy_must_be_given_up_by_name_in_a_promotion") {
        return;
    }
    let mut site = start_shop(2);
    run(&site.hosts[0], "/root", &["volume", "protect", "off", "./shop/uploads"]).unwrap();
    until("the standby to drop the folder", TIMEOUT, || {
        let left = site.hosts[1].sh("ls -A /var/lib/dunlin/folder-copies");
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
    wait_for_copy(&site.hosts[0], "shop_data", |_| true);
    site.cut_power(0);
    let standby = &site.hosts[1];
    wait_for_problem(standby, "home-down", true);
    let refusal = run(standby, "/root", &["volume", "promote", "shop_data"]).unwrap_err();
    let again = [&["volume", "promote", "shop_data"][..], &remedy(&refusal, "--without")].concat();
    let _is_stored_once = run(standby, "/root", &again);
    assert_eq!(inside(standby, "shop/db", "cat /data/rows; ls /uploads"), "one");

    site.boot(0);
    until_shown(&site.hosts[0], &["volume", "ls"], "h1 has an old copy");
    let conflicts = run(&site.hosts[0], "/root", &["conflicts"]).unwrap();
    assert!(!conflicts.contains("uploads"), "the old home claims what was given up: {conflicts}");
    let refusal = run(&site.hosts[1], "/root", &["volume", "history", "shop_dat"]).unwrap_err();
    assert!(refusal.contains("there is no volume shop_dat"), "{refusal}");
}

#[test]
#[ignore = "takes three minutes"]
fn standby_that_was_replaced_while_its_home_ran_on_a_snapshot_sets_its_writes_aside() {
    if !can_run("standby_that_was_replaced_while_its_home_ran_on_a_snapshot_sets_its_writes_aside") {
        return;
    }
    let mut site = start_shop(3);
    let (first, next) = if wait_for_writes(&site.hosts[0], "shop_data") == "h2" { (1, "h3") } else { (2, "h2") };
    site.hosts[0].sh("cp -a shop/uploads snapshot");
    write(&site.hosts[0], "two");
    wait_for_writes(&site.hosts[0], "shop_data");
    site.cut_power(first);
    site.hosts[0].sh("rm -r shop/uploads; mv snapshot shop/uploads; sync -f /");
    site.cut_power(0);
    site.boot(0);
    write(&site.hosts[0], "three");
    run(&site.hosts[0], "/root", &["volume", "protect", "standby", "shop_data", "--on", next]).unwrap();
    assert_eq!(wait_for_writes(&site.hosts[0], "shop_data"), next);

    site.boot(first);
    let home = &site.hosts[0];
    let id = find_point(home, "set-aside")["id"].as_str().unwrap().to_owned();
    wait_for_problem(home, "writes-set-aside", true);
    run(home, "/root", &["volume", "restore", "./shop/uploads", "--point", &id, "--to", "lost"]).unwrap();
    assert_eq!(home.sh("cat lost/rows"), "one\ntwo");
    run(home, "/root", &["volume", "history", "shop_data", "--delete", &id]).unwrap();
    wait_for_problem(home, "writes-set-aside", false);
}

#[test]
#[ignore = "takes 90 seconds"]
fn data_returns_to_its_former_home_although_a_constraint_keeps_its_service_waiting() {
    if !can_run("data_returns_to_its_former_home_although_a_constraint_keeps_its_service_waiting") {
        return;
    }
    let site = start_shop(2);
    let first = &site.hosts[0];
    first.sh("dunlin volume move shop_data h2; cd shop
        sed -i 's/image: busybox,/& deploy: {placement: {constraints: [node.hostname == h1]}},/' compose.yaml
        dunlin deploy");
    until("the move to be accepted", 3 * TIMEOUT, || run(first, "/root", &["volume", "move", "shop_data", "h1"]));
    assert_eq!(read(first), "one / one");
}

#[test]
fn restore_into_an_empty_volume_sets_no_writes_aside() {
    if !can_run("restore_into_an_empty_volume_sets_no_writes_aside") {
        return;
    }
    let site = start_shop(2);
    let home = &site.hosts[0];
    let point = home.json(&["volume", "history", "shop_data", "--save"]).unwrap()["points"][0]["id"].take();
    inside(home, "shop/db", "rm /data/rows");
    wait_for_writes(home, "shop_data");
    home.sh(&format!("dunlin volume restore shop_data --point {point}"));
    assert_eq!(read(home), "one / one");
    wait_for_writes(home, "shop_data");
    let history = home.sh("dunlin volume history shop_data");
    assert!(!history.contains("set-aside"), "{history}");
}

#[test]
fn removal_that_fails_halfway_leaves_all_files_and_the_last_write_on_the_standby() {
    if !can_run("removal_that_fails_halfway_leaves_all_files_and_the_last_write_on_the_standby") {
        return;
    }
    let site = Site::start(2);
    let compose = r#"services:
  db:
    image: busybox
    command: [sh, -c, 'trap "touch /data/last; exit" TERM; while :; do sleep 0.1; done']
    volumes: ['data:/data']
    deploy: {placement: {constraints: [node.hostname == h1]}}
volumes: {data: }"#;
    let home = &site.hosts[0];
    home.deploy("shop", compose);
    inside(home, "shop/db", "cd /data; touch a b");
    wait_for_writes(home, "shop_data");
    let folder = home.sh("docker volume inspect --format '{{.Mountpoint}}' shop_data");
    home.sh(&format!("chattr +i {folder}/b; ! dunlin rm shop --volumes --timeout 10"));
    assert_eq!(home.sh(&format!("ls {folder}")), "b");
    wait_for_writes(home, "shop_data");
    let point = find_point(home, "saved");
    home.sh(&format!("dunlin volume restore shop_data --point {} --to old", point["id"]));
    assert_eq!(home.sh("echo old/*"), "old/a old/b old/last");

    home.sh(&format!("chattr -i {folder}/b"));
    site.hosts[1].stop("agent", Signal::SIGKILL);
    assert!(home.sh("dunlin volume rm shop_data 2>&1 || true").contains("may lack the last writes"));
    assert_eq!(home.sh("docker volume ls -q"), "");
}

#[test]
fn promotion_after_a_slow_removal_of_the_volume_returns_all_files() {
    if !can_run("promotion_after_a_slow_removal_of_the_volume_returns_all_files") {
        return;
    }
    let site = start_shop(2);
    let home = &site.hosts[0];
    inside(home, "shop/db", "cd /data; touch $(seq 500)");
    wait_for_writes(home, "shop_data");
    stop(&site, "shop/db");

    // The standby gets a cut from the middle of the removal.
    let folder = "/var/lib/docker/volumes/shop_data/_data";
    home.sh(&format!("cd {folder}; rm $(seq 300); for n in $(seq 301 500); do rm $n; sleep 1; done >&- 2>&- &"));
    wait_for_writes(home, "shop_data");
    home.sh(&format!("rm -rf {folder}"));

    let listed = until_shown(home, &["volume", "ls"], "dunlin volume promote");
    run(home, "/root", &remedy(&listed, "dunlin volume promote")[1..]).unwrap();
    home.sh("dunlin scale shop/db=1");
    assert_eq!(inside(home, "shop/db", "ls /data | wc -l"), "501");
    assert!(site.hosts[1].log("agent").contains("a point has the files that a cut deletes"));
    assert_eq!(read(home), "one / one");
}

#[test]
#[ignore = "takes four minutes"]
fn point_is_set_aside_once_after_its_data_was_replaced_while_it_had_no_standby() {
    if !can_run("point_is_set_aside_once_after_its_data_was_replaced_while_it_had_no_standby") {
        return;
    }
    let site = start_shop(2);
    let home = &site.hosts[0];
    home.sh("dunlin volume protect off; dunlin scale shop/db=0");
    find_point(home, "saved");
    home.sh("cd /var/lib/docker/volumes/shop_data; rm -r _data; mkdir _data; echo other >_data/rows");
    home.sh("dunlin volume home shop_data h1 --now; dunlin volume protect standby; dunlin scale shop/db=1");

    let id = find_point(home, "set-aside")["id"].as_str().unwrap().to_owned();
    wait_for_problem(home, "writes-set-aside", true);
    assert_eq!(home.sh(&format!("dunlin volume restore shop_data --point {id} --to lost >&2; cat lost/rows")), "one");

    home.sh(&format!("dunlin volume history shop_data --delete {id}"));
    wait_for_problem(home, "writes-set-aside", false);
    assert_ne!(site.hosts[1].sh("cat /var/lib/dunlin/copies/*/history/dismissed"), "");
}
