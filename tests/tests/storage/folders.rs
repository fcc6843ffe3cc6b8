//! Folders of the hosts: they stay the user's, and a service finds its data in them or waits.

use dunlin_tests::cluster::TIMEOUT;
use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;

use super::standby::wait_for_problem;
use super::support::{IDLE, host_of, inside, remedy, run, until_shown, wait_for_writes};

fn deploy(host: &Machine, stack: &str, mounts: &str) {
    host.deploy(stack, &format!("services:\n  db: {{image: busybox, restart: always, {IDLE}, volumes: [{mounts}]}}"));
}

#[test]
fn project_stays_whole_when_its_data_leaves_and_compose_gets_the_data_back() {
    if !can_run("project_stays_whole_when_its_data_leaves_and_compose_gets_the_data_back") {
        return;
    }
    let site = Site::start(2);
    let [first, second] = &site.hosts[..] else { unreachable!() };
    for (stack, source, folder) in [("site", ".", "/root/site"), ("wiki", "./data", "/root/wiki/data")] {
        deploy(first, stack, &format!("'{source}:/data'"));
        inside(first, &format!("{stack}/db"), "echo one >/data/rows");
        wait_for_writes(first, folder);
    }

    // The old home does not wait for a service that has finished.
    let once = "  once: {image: busybox, command: [sh, -c, exit], restart: \"no\", volumes: [./data:/data]}";
    first.sh(&format!("cd wiki; printf '\\n{once}' >>compose.yaml; dunlin deploy --wait"));

    first.sh("dunlin node drain h1 --wait && dunlin node undrain h1");
    for (stack, folder) in [("site", "/root/site"), ("wiki", "/root/wiki/data")] {
        inside(second, &format!("{stack}/db"), "echo two >>/data/rows");
        assert_eq!(wait_for_writes(second, folder), "h1");
    }
    assert_eq!(first.sh("LC_ALL=C ls -A site"), "DUNLIN-MOVED.txt\ncompose.yaml\nrows");
    assert!(first.sh("cat wiki/data.DUNLIN-MOVED.txt").contains("h2"));
    assert_eq!(first.sh("echo scan >wiki/data/scan || cat wiki/data/rows || echo refused"), "refused");
    first.sh("cd wiki; dunlin deploy --wait");
    assert_eq!(inside(first, "wiki/db", "cat /data/rows"), "one\ntwo");

    first.sh("dunlin rm wiki && mv wiki notes");
    let refusal = run(first, "/root/notes", &["deploy"]).unwrap_err();
    assert!(refusal.contains("/root/notes/data is an old copy"), "{refusal}");
    first.sh("mv notes wiki");

    // The way back, as the manual has it.
    first.sh("cd wiki && dunlin volume move ./data h1 && dunlin volume rm ./data --forget && docker-compose up -d");
    assert_eq!(first.sh("cd wiki && docker-compose exec -T db cat /data/rows"), "one\ntwo");
    assert_eq!(first.sh("cd wiki && find . -type f | sort"), "./compose.yaml\n./data/rows");

    // An edit of the old copy is never deleted.
    first.sh("echo SECRET=1 >site/.env");
    let refusal = run(first, "/root", &["volume", "move", "/root/site", "h1"]).unwrap_err();
    assert!(refusal.contains("--replace"), "{refusal}");
    first.sh("dunlin volume move /root/site h1 --replace");
    assert_eq!(first.sh("cat site/rows site.replaced-*/.env"), "one\ntwo\nSECRET=1");
    wait_for_problem(first, "writes-set-aside", true);
    first.sh("rm -r site.replaced-*");
    wait_for_problem(first, "writes-set-aside", false);
}

#[test]
fn folder_that_was_made_on_each_host_gets_a_home_and_a_copy_outside_the_project() {
    if !can_run("folder_that_was_made_on_each_host_gets_a_home_and_a_copy_outside_the_project") {
        return;
    }
    let site = Site::start(2);
    let [home, standby] = &site.hosts[..] else { unreachable!() };
    for host in &site.hosts {
        host.sh("mkdir -p /srv/config shop/data; touch shop/data/.gitkeep");
    }
    home.sh("touch shop/data/rows");
    deploy(home, "shop", "'./data:/data', '/srv/config:/config'");
    inside(home, "shop/db", "echo one | tee /data/rows /config/rows");

    wait_for_writes(home, "/root/shop/data");
    assert_eq!(standby.sh("ls -A shop"), "data");

    home.sh("dunlin node drain h1 --wait");
    assert_eq!(host_of(&site, "shop/db"), 1);
    assert_eq!(inside(home, "shop/db", "cat /config/rows"), "one");
    assert_eq!(standby.sh("ls -A shop"), "data", "the data has all files of this checkout, so nothing is renamed");
}

#[test]
fn mount_point_that_the_standby_cannot_take_costs_no_other_data_its_copy() {
    if !can_run("mount_point_that_the_standby_cannot_take_costs_no_other_data_its_copy") {
        return;
    }
    let site = Site::start(2);
    for (n, host) in site.hosts.iter().enumerate() {
        site.add_disk(n, "/disk", "ext4", 64 << 20);
        host.sh("rmdir /disk/lost+found; mkdir /disk/films");
    }
    deploy(&site.hosts[0], "shop", "'./data:/data', '/disk:/media'");
    until_shown(&site.hosts[0], &["volume", "ls"], "not copied: on its standby");
    assert_eq!(wait_for_writes(&site.hosts[0], "/root/shop/data"), "h2");
}

#[test]
fn data_returns_to_its_mount_point_and_replaces_the_old_copy_there() {
    if !can_run("data_returns_to_its_mount_point_and_replaces_the_old_copy_there") {
        return;
    }
    let site = Site::start(2);
    let [first, second] = &site.hosts[..] else { unreachable!() };
    site.add_disk(0, "/disk", "ext4", 64 << 20);
    first.sh("rmdir /disk/lost+found; echo one | tee /disk/rows /disk/deleted");
    deploy(first, "shop", "'/disk:/data'");
    wait_for_writes(first, "/disk");

    first.sh("dunlin volume move /disk h2");
    inside(second, "shop/db", "echo two >>/data/rows; rm /data/deleted; chown 70 /data; chmod 700 /data");
    assert_eq!(wait_for_writes(second, "/disk"), "h1");
    first.sh("! cat /disk/rows");
    first.sh("dunlin volume move /disk h1");

    assert_eq!(first.sh("ls -A /disk; cat /disk/rows; stat -c '%u %a %m' /disk"), "rows\none\ntwo\n70 700 /disk");
    assert_eq!(wait_for_writes(first, "/disk"), "h2");

    // A file that appears beside the copy is kept, and does not keep the service down.
    first.sh("dunlin volume move /disk h2");
    assert_eq!(wait_for_writes(second, "/disk"), "h1");
    first.sh("echo mine >/disk/stray; dunlin volume move /disk h1 --replace");
    wait_for_problem(first, "writes-set-aside", true);
    assert_eq!(inside(first, "shop/db", "cat /data/rows /data/.replaced-*/stray"), "one\ntwo\nmine");
}

#[test]
fn backup_of_one_host_has_its_existing_folder_and_names_what_it_lacks() {
    if !can_run("backup_of_one_host_has_its_existing_folder_and_names_what_it_lacks") {
        return;
    }
    let site = Site::start(1);
    let host = &site.hosts[0];
    host.sh("mkdir -p /srv/db /etc/shop; echo old | tee /srv/db/rows /etc/shop/rows");
    deploy(host, "shop", "'/srv/db:/data', '/etc/shop:/settings'");
    host.sh("dunlin backup add /mnt/usb --on h1");
    until("a backup", 2 * TIMEOUT, || run(host, "/root", &["backup", "now"]));
    host.sh("dunlin backup restore --volume /srv/db --to /tmp/back --yes");
    assert_eq!(host.sh("cat /tmp/back/rows"), "old");

    wait_for_problem(host, "not-backed-up", true);
    host.sh("dunlin volume protect off /etc/shop");
    wait_for_problem(host, "not-backed-up", false);
}

#[test]
fn bare_mount_point_gets_neither_the_service_nor_its_data() {
    if !can_run("bare_mount_point_gets_neither_the_service_nor_its_data") {
        return;
    }
    let site = Site::start(2);
    let [home, standby] = &site.hosts[..] else { unreachable!() };
    let mount = "mount -t tmpfs nas /mnt/nas; echo film >/mnt/nas/film";
    standby.sh("mkdir -p /mnt/nas/empty");
    home.sh(&format!("mkdir -p /mnt/nas; {mount}"));
    deploy(home, "shop", "'./data:/data', '/mnt/nas:/media:ro'");
    wait_for_writes(home, "/root/shop/data");

    let refusal = run(home, "/root", &["volume", "move", "./shop/data", "h2"]).unwrap_err();
    assert!(refusal.contains("has not mounted /mnt/nas"), "{refusal}");
    home.sh(&remedy(&refusal, "dunlin volume move").join(" "));
    until_shown(home, &["whatif", "--lose", "node=h1"], "has not mounted /mnt/nas");

    home.sh("umount /mnt/nas; docker kill $(docker ps --quiet)");
    until_shown(home, &["ps", "shop/db"], "has not mounted /mnt/nas");
    home.sh(mount);
    assert_eq!(inside(home, "shop/db", "cat /media/film"), "film");
}

#[test]
fn memory_starts_empty_elsewhere_with_its_owner_and_a_hosts_own_folder_stays() {
    if !can_run("memory_starts_empty_elsewhere_with_its_owner_and_a_hosts_own_folder_stays") {
        return;
    }
    let site = Site::start(2);
    let [first, second] = &site.hosts[..] else { unreachable!() };
    first.sh("mkdir -p /home/anna; install -d -o 70 -g 80 -m 750 /dev/shm/pieces");
    second.sh("mkdir -p /home/pi");
    deploy(first, "films", "'./data:/data', '/dev/shm/pieces:/pieces'");
    deploy(first, "backup", "'/home:/source:ro'");
    inside(first, "films/db", "echo one | tee /data/rows /pieces/1");
    wait_for_writes(first, "/root/films/data");

    first.sh("dunlin node drain h1");
    until_shown(second, &["ps", "backup"], "it needs the /home of h1");
    until("the data to move", TIMEOUT, || second.container("films/db.1"));
    assert_eq!(inside(second, "films/db", "cat /data/rows; ls /pieces; stat -c '%u %g %a' /pieces"), "one\n70 80 750");
    assert_eq!(inside(second, "backup/db", "ls /source"), "anna");
}

#[test]
fn renamed_project_is_refused_while_its_container_runs() {
    if !can_run("renamed_project_is_refused_while_its_container_runs") {
        return;
    }
    let site = Site::start(1);
    let host = &site.hosts[0];
    deploy(host, "shop", "'./data:/data'");
    inside(host, "shop/db", "echo one >/data/rows");

    host.sh("mv shop store");
    let refusal = run(host, "/root/store", &["deploy"]).unwrap_err();
    assert!(refusal.contains("under the old name /root/shop/data"), "{refusal}");

    host.sh(&remedy(&refusal, "dunlin rm").join(" "));
    until("the deploy to be accepted", TIMEOUT, || run(host, "/root/store", &["deploy"]));
    assert_eq!(inside(host, "store/db", "cat /data/rows"), "one");
}

/// Renames a running project, writes a row to its folder, and promotes the copy. Returns the rows of the point that is
/// set aside.
fn promote_renamed_folder(hosts: u8) -> String {
    let site = Site::start(hosts);
    let home = &site.hosts[0];
    if hosts == 1 {
        // A single host keeps a copy of its own only for backups.
        home.sh("dunlin backup add /mnt/usb");
    }
    deploy(home, "shop", "'./data:/data'");
    inside(home, "shop/db", "echo one >/data/rows");
    wait_for_writes(home, "/root/shop/data");

    home.sh("mv shop store");
    until_shown(home, &["volume", "ls"], "diverged");
    home.sh("echo two >>store/data/rows");
    // A cluster of two cannot always store the order twice, so the command's code says nothing.
    let said = run(home, "/root", &["volume", "promote", "/root/shop/data"]).unwrap_or_else(|said| said);
    assert!(said.contains("is now the home"), "{said}");
    assert_eq!(inside(home, "shop/db", "cat /data/rows"), "one");

    let point = until("a point that is set aside", 3 * TIMEOUT, || {
        let history = home.json(&["volume", "history", "/root/shop/data"])?;
        let found = history["points"].as_array().into_iter().flatten().find(|point| point["kind"] == "set-aside");
        found.map(|point| point["id"].to_string()).ok_or_else(|| history.to_string())
    });
    assert_eq!(home.sh("ls store/data"), "rows", "the renamed folder stays as it is");
    home.sh(&format!("dunlin volume restore /root/shop/data --point {point} --to lost >&2; cat lost/rows"))
}

#[test]
#[ignore = "takes a minute"]
fn promotion_of_a_standby_saves_the_renamed_folder_as_a_point() {
    if can_run("promotion_of_a_standby_saves_the_renamed_folder_as_a_point") {
        assert_eq!(promote_renamed_folder(2), "one\ntwo");
    }
}

#[test]
#[ignore = "takes a minute"]
fn promotion_of_the_homes_own_copy_saves_the_renamed_folder_as_a_point() {
    if can_run("promotion_of_the_homes_own_copy_saves_the_renamed_folder_as_a_point") {
        assert_eq!(promote_renamed_folder(1), "one\ntwo");
    }
}

#[test]
#[ignore = "takes a minute"]
fn volume_that_binds_a_folder_is_copied_moved_and_restored_like_that_folder() {
    if !can_run("volume_that_binds_a_folder_is_copied_moved_and_restored_like_that_folder") {
        return;
    }
    let site = Site::start(2);
    let [first, second] = &site.hosts[..] else { unreachable!() };
    first.sh("mkdir -p /srv/db");
    let compose = format!(
        "services:
  db: {{image: busybox, restart: always, {IDLE}, volumes: ['data:/data']}}
volumes: {{data: {{driver_opts: {{type: none, o: bind, device: /srv/db}}}}}}"
    );
    first.deploy("shop", &compose);
    inside(first, "shop/db", "echo one >/data/rows");
    assert_eq!(wait_for_writes(first, "/srv/db"), "h2");
    let point = first.sh("dunlin volume history /srv/db --save --json | jq -r '.points | max_by(.at_ms).id'");
    assert!(first.sh("dunlin export shop --to exported >&2; cat exported/compose.yaml").contains("shared: false"));

    first.sh("docker run --detach --name writer --volume shop_data:/data busybox sleep 1000");
    until_shown(first, &["problems"], "writer");
    first.sh("docker rm --force writer; dunlin volume move /srv/db h2");
    inside(second, "shop/db", "echo two >>/data/rows");
    assert_eq!(second.sh("cat /srv/db/rows"), "one\ntwo");
    let planned = first.sh("cd shop; dunlin plan 2>&1");
    assert!(planned.contains("nothing would change"), "{planned}");

    // The engine keeps the replaced folder mounted for as long as any container uses the volume.
    second.sh("docker run --detach --name reader --volume shop_data:/data:ro busybox sleep 1000");
    let _may_wait_for_the_service = run(second, "/root", &["volume", "restore", "/srv/db", "--point", &point, "--yes"]);
    until_shown(second, &["ps", "shop/db"], "still shows a folder that was replaced");
    second.sh("docker rm --force reader");
    assert_eq!(inside(second, "shop/db", "cat /data/rows"), "one");
}
