//! Backups bring an application back after a wrong command, and on new hosts.

use std::process::Command;

use dunlin_tests::https::wait_for;
use dunlin_tests::s3;
use dunlin_tests::site::{Machine, Site, can_run};
use nix::sys::signal::Signal;

use super::databases::{COMPOSE, import};
use super::standby::{deploy_shop, read, wait_for_problem, write};
use super::support::{IDLE, inside, until_shown};

/// Runs a script that has to fail, and checks its message.
#[track_caller]
fn assert_fails(host: &Machine, script: &str, wanted: &str) {
    let said = host.run("sh", &["-c", script]).expect_err(script);
    assert!(said.contains(wanted), "{script}: {said}");
}

/// A script that changes the first bytes of the largest file below a folder.
fn damage_largest(folder: &str) -> String {
    format!("echo rotten | dd conv=notrunc of=$(ls -S $(find {folder} -type f) | head -1)")
}

fn copy_folder(from: &Machine, to: &Machine, path: &str) {
    assert!(Command::new("cp").arg("-aT").arg(from.path(path)).arg(to.path(path)).status().unwrap().success());
}

#[test]
fn one_new_host_gets_everything_back_from_the_folder_of_a_lost_cluster() {
    if !can_run("one_new_host_gets_everything_back_from_the_folder_of_a_lost_cluster") {
        return;
    }
    let old = Site::start(2);
    let host = &old.hosts[0];
    host.sh("echo sesame | dunlin secret create token -; dunlin node label h2 disk=ssd
        dunlin notify add http://127.0.0.1:9/hook --after 1h");
    host.sh(r"printf '\200\000\n' | dunlin secret create binary -");
    host.write("/root/wiki/Dockerfile", "FROM busybox\nRUN echo built >/built\nVOLUME /unnamed\n");
    host.write("/root/wiki/settings", "shipped\n");
    let wiki = format!(
        "services:
  app:
    build: .
    {IDLE}
    secrets: [token]
    volumes: ['./settings:/settings']
    x-dunlin: {{http: {{host: wiki.lan, port: 8000}}}}
    deploy: {{placement: {{constraints: [node.hostname == h2, node.labels.disk == ssd]}}}}
secrets: {{token: {{external: true}}}}"
    );
    host.deploy("wiki", &wiki);
    inside(host, "wiki/app", "echo page >/unnamed/page; echo changed >>/settings");
    deploy_shop(&old);
    until_shown(host, &["volume", "ls"], "wiki_app.1");
    until_shown(host, &["volume", "ls"], "settings");
    let root = wait_for(host, "dunlin cert root", "CERTIFICATE");
    host.sh("dunlin access on");
    let ann = host.json(&["user", "add", "ann", "--role", "read", "--at", "127.0.0.1"]).unwrap();
    let key = host.sh("dunlin backup add /mnt/usb --on h2 --limit-upload 1Gbit");
    host.sh("dunlin ca rotate");
    assert_eq!(host.json(&["backup", "ls"]).unwrap()[0]["upload_limit"], 125_000_000);
    wait_for(host, "dunlin backup now", "");
    for repository in old.hosts[1].sh("ls -d /mnt/usb/cluster /mnt/usb/groups/*").lines() {
        old.hosts[1].sh(&format!("RESTIC_PASSWORD={key} restic --no-cache -r {repository} check --read-data"));
    }

    let new = Site::start(1);
    let host = &new.hosts[0];
    copy_folder(&old.hosts[1], host, "/mnt/usb");
    drop(old);
    assert_fails(host, "DUNLIN_BACKUP_KEY=guess dunlin backup restore --all /mnt/usb", "the key is wrong");
    assert_fails(host, "dunlin backup add /mnt/usb", "holds backups");
    let restore = format!("DUNLIN_BACKUP_KEY={key} dunlin backup restore --all /mnt/usb");
    assert_fails(host, &restore, "`node.hostname==h2` becomes `node.hostname==h1`");
    host.sh("mv /mnt/usb/groups /mnt/groups");
    assert_fails(host, &format!("{restore} --yes"), "stack shop: it is not deployed without its data");
    assert_eq!(host.json(&["stacks"]).unwrap(), serde_json::json!([]));
    host.sh(&format!("mv /mnt/groups /mnt/usb; {restore} --yes"));
    assert_eq!(read(host), "one / one");
    assert_eq!(host.sh("docker volume inspect --format '{{.Labels.kind}}' shop_data"), "table");
    let files = inside(host, "wiki/app", "echo $(cat /built /settings /unnamed/page /run/secrets/token)");
    assert_eq!(files, "built shipped changed page sesame");
    assert_eq!(wait_for(host, "dunlin cert root", "CERTIFICATE"), root);
    wait_for(host, &format!("DUNLIN_LOGIN={} dunlin whoami", ann["login"]), "ann");
    assert_fails(host, "dunlin notify test", "the connection failed");
    let reader = format!("services: {{app: {{image: busybox, {IDLE}, secrets: [token, binary]}}}}");
    host.deploy("reader", &(reader + "\nsecrets: {token: {external: true}, binary: {external: true}}"));
    assert_eq!(inside(host, "reader/app", "cat /run/secrets/token"), "sesame");
    assert_eq!(inside(host, "reader/app", "base64 /run/secrets/binary"), "gAAK");
}

#[test]
fn single_node_restores_a_volume_and_a_removed_stack_and_reports_a_bad_target() {
    if !can_run("single_node_restores_a_volume_and_a_removed_stack_and_reports_a_bad_target") {
        return;
    }
    let site = Site::start(1);
    let host = &site.hosts[0];
    deploy_shop(&site);
    inside(host, "shop/db", "head -c 300000 /dev/urandom >/data/noise");
    host.sh("mount -t tmpfs -o size=4m none /mnt; dunlin backup add /mnt; dunlin backup now");
    write(host, "two");
    assert_eq!(host.sh("dunlin backup restore --volume shop_data --to old >&2; cat old/rows"), "one");
    host.sh("dunlin backup restore --volume shop_data --yes");
    assert_eq!(read(host), "one / one two");
    host.sh("dunlin backup restore --volume shop_data --with-group --yes");
    assert_eq!(read(host), "one / one");

    host.sh(&damage_largest("/mnt/groups"));
    assert_fails(host, "dunlin backup restore --volume shop_data --to other", "is damaged");
    wait_for_problem(host, "backup-damaged", true);
    assert_fails(host, "dunlin backup restore --volume shop_data --yes", "is damaged");
    assert_fails(host, "dunlin backup check", "shop_data are missing in backup");
    host.sh("dunlin backup now; dunlin backup check; dunlin backup restore --volume shop_data --yes");
    wait_for_problem(host, "backup-damaged", false);

    inside(host, "shop/db", "head -c 5000000 /dev/urandom >/data/more");
    assert_fails(host, "dunlin backup now", "the target is full");
    wait_for_problem(host, "backup-failed", true);
    host.sh("mount -t tmpfs none /mnt");
    assert_fails(host, "dunlin backup now", "that its disk is mounted");
    assert_fails(host, "dunlin backup add folder --keep-last 5", "that its disk is mounted");
    host.sh("umount /mnt; dunlin rm shop --volumes; dunlin backup now");
    assert_fails(host, "dunlin backup restore --stack shop", "h1 has /root/shop/uploads, which may be newer");
    host.sh("dunlin backup restore --stack shop --yes");
    assert_eq!(read(host), "one / one");
    wait_for_problem(host, "backup-failed", false);
    assert_fails(host, "dunlin backup now; rm /mnt/cluster/snapshots/*; dunlin backup check", "has no backups");
    wait_for_problem(host, "backup-failed", true);
}

#[test]
fn empty_disk_gets_backups_under_the_old_key_once_its_path_is_added_again() {
    if !can_run("empty_disk_gets_backups_under_the_old_key_once_its_path_is_added_again") {
        return;
    }
    let site = Site::start(1);
    let host = &site.hosts[0];
    deploy_shop(&site);
    let key = host.sh("mount -t tmpfs first /mnt; dunlin backup add /mnt/dunlin --name usb");
    host.sh("dunlin backup now; mount -t tmpfs second /mnt");
    assert_fails(host, "dunlin backup now", "dunlin backup add PATH");
    assert_eq!(host.sh("ls /mnt"), "", "the disk may only be unmounted");
    host.sh("echo another-key-that-is-long-enough-for-a-target >other.key");
    assert_fails(host, "dunlin backup add /mnt/dunlin --key-file other.key", "dunlin backup rm NAME");

    let said = host.sh("dunlin backup add /mnt/dunlin 2>&1");
    assert!(said.contains("the target had no backups"), "{said}");
    assert!(!said.contains(&key), "{said}");
    host.sh("dunlin backup now usb");
    host.sh(&format!("DUNLIN_BACKUP_KEY={key} dunlin backup restore /mnt/dunlin --volume shop_data --to old"));
    assert_eq!(host.sh("cat old/rows"), "one");
}

#[test]
fn repeated_add_refuses_the_bare_mount_point_of_an_unmounted_disk() {
    if !can_run("repeated_add_refuses_the_bare_mount_point_of_an_unmounted_disk") {
        return;
    }
    let site = Site::start(1);
    let host = &site.hosts[0];
    host.sh("mount -t tmpfs outer /mnt; mkdir /mnt/usb; mount -t tmpfs disk /mnt/usb");
    host.sh("dunlin backup add /mnt/usb/dunlin --name usb; umount -l /mnt/usb");
    assert_fails(host, "dunlin backup add /mnt/usb/dunlin --name usb", "dunlin backup rm NAME");
    assert_eq!(host.sh("ls /mnt/usb"), "");
}

#[test]
fn cluster_neither_restores_nor_expires_nor_counts_the_backups_of_a_rehearsal() {
    if !can_run("cluster_neither_restores_nor_expires_nor_counts_the_backups_of_a_rehearsal") {
        return;
    }
    let sites = [Site::start(1), Site::start(1)];
    let host = &sites[0].hosts[0];
    let drill = &sites[1].hosts[0];
    let add = "dunlin backup add /mnt/usb --keep-last 1 --keep-daily 0 --keep-weekly 0 --keep-monthly 0";
    deploy_shop(&sites[0]);
    let key = host.sh(add);
    host.sh("dunlin backup now");

    copy_folder(host, drill, "/mnt/usb");
    let plan = drill.sh(&format!("DUNLIN_BACKUP_KEY={key} dunlin backup restore --all /mnt/usb --yes 2>&1"));
    write(drill, "drill");
    drill.sh(&format!("DUNLIN_BACKUP_KEY={key} {add}; dunlin backup now"));
    host.sh("rm -r /mnt/usb");
    copy_folder(drill, host, "/mnt/usb");

    assert_eq!(host.sh("dunlin backup restore --volume shop_data --to own >&2; cat own/rows"), "one");
    assert!(plan.contains("another cluster has made this backup"), "{plan}");
    assert!(host.sh("dunlin backup ls folder 2>&1").contains("backups of another cluster"));

    let backups = host.json(&["backup", "ls", "folder"]).unwrap();
    host.sh(&format!("dunlin backup rm folder --backup {}; dunlin backup check", backups[0]["id"]));
    until_shown(host, &["backup", "ls"], "no backups of this cluster");
    host.sh(&format!("dunlin backup restore --volume shop_data --backup {} --to other", backups[1]["id"]));
    assert_eq!(host.sh("cat other/rows"), "one\ndrill");
}

#[test]
#[ignore = "takes five minutes, and needs rclone and the image of `.ci/debian-apps`"]
fn two_new_hosts_get_a_busy_database_back_from_a_bucket() {
    if !s3::can_run("two_new_hosts_get_a_busy_database_back_from_a_bucket") {
        return;
    }
    let with_s3 = |script: &str| format!("{} {script}", s3::ENVIRONMENT);
    let old = Site::start(3);
    s3::start(&old);
    let host = &old.hosts[2];
    import(host, "debian-apps", "DUNLIN_APPS_IMAGE");
    host.write("/root/bank/Dockerfile", "FROM debian-apps\nRUN echo built >/built\n");
    let postgres = COMPOSE.split("  mariadb:").next().unwrap().replace("image: debian-apps", "build: .");
    host.deploy("bank", &(postgres + "volumes: {postgres: , common: }"));
    host.deploy("files", &format!("services: {{app: {{image: busybox, {IDLE}, volumes: ['./data:/data']}}}}"));
    host.sh("cd files/data; head -c 50000000 /dev/urandom | split -a 5 -b 1000");
    let sum_files = "cd /data; ls | wc -l; ls | xargs md5sum | md5sum";
    let files = inside(host, "files/app", sum_files);
    assert!(files.starts_with("50000\n"), "{files}");

    assert_fails(host, &with_s3("AWS_SECRET_ACCESS_KEY=guess dunlin backup add $BUCKET"), "check the credentials");
    let key = host.sh(&with_s3("dunlin backup add $BUCKET/site --keep-last 1"));
    wait_for(host, "dunlin backup now", "");
    old.switch.fill_disk();
    assert_fails(host, "dunlin backup now", "full");
    old.switch.free_disk();
    let count = "/usr/lib/postgresql/*/bin/psql -Atc 'select count(*) from pgbench_history'";
    let rows: u64 = inside(host, "bank/postgres", count).parse().unwrap();
    host.sh("dunlin backup now; dunlin backup check");
    for repository in old.switch.sh("cd /srv/bucket; ls -d site/cluster site/groups/*").lines() {
        old.laptop.sh(&with_s3(&format!("RESTIC_PASSWORD={key} restic -r $BUCKET/{repository} check --read-data")));
    }

    let new = Site::start(2);
    old.switch.stop("s3", Signal::SIGTERM);
    copy_folder(&old.switch, &new.switch, "/srv/bucket");
    drop(old);
    s3::start(&new);
    let host = &new.hosts[0];
    let with_key =
        |key: &str, verb: &str| with_s3(&format!("DUNLIN_BACKUP_KEY={key} dunlin backup {verb} $BUCKET/site"));
    assert_fails(host, &with_key("guess", "restore --all"), "the key is wrong");
    println!("{}", host.sh(&with_key(&key, "restore --all --yes")));
    // The database writes this file once it has passed its own checks.
    let restored: u64 = inside(host, "bank/postgres", "test -e /built && grep . /tmp/checked").parse().unwrap();
    assert!(rows > 0 && restored >= rows, "{restored} of {rows} rows");
    assert_eq!(inside(host, "files/app", sum_files), files);
    new.switch.sh(&damage_largest("/srv/bucket/site/groups"));
    assert_fails(host, &with_key(&key, "check"), "had the wrong content");
}

#[test]
fn single_node_backs_up_a_folder_that_is_a_mount_point() {
    if !can_run("single_node_backs_up_a_folder_that_is_a_mount_point") {
        return;
    }
    let site = Site::start(1);
    let host = &site.hosts[0];
    host.sh("mkdir -p shop/uploads /srv/disk; mount --bind /srv/disk shop/uploads");
    deploy_shop(&site);
    host.sh("dunlin backup add /mnt; dunlin backup now; dunlin backup restore --volume /root/shop/uploads --to old");
    assert_eq!(host.sh("cat old/rows"), "one");
}
