//! An idle folder beside a busy one is left alone, also after a lost link or the restart of an agent.

use dunlin_tests::site::{Machine, Site, can_run};
use dunlin_tests::wait::until;
use nix::sys::signal::Signal;

use super::support::{inside, until_shown, wait_for_writes};

const PHOTOS: &str = "/root/album/photos";
const MEGABYTES: u64 = 200;
const ALBUM: &str = "services:
  db:
    image: busybox
    command: [sh, -c, 'trap exit TERM; while sleep 0.2; do date >>/data/log; done']
    volumes: ['./db:/data', './photos:/photos']
";

/// The megabytes that a host's agent has read since its start.
fn count_read(host: &Machine) -> u64 {
    host.sh("awk '/^rchar/ { print int($2 / 1000000) }' /proc/$(cat /run/agent.pid)/io").parse().unwrap()
}

#[test]
#[ignore = "takes two minutes"]
fn idle_folder_is_neither_touched_nor_read_again_and_never_counts_as_old() {
    if !can_run("idle_folder_is_neither_touched_nor_read_again_and_never_counts_as_old") {
        return;
    }
    let mut site = Site::start(2);
    let home = &site.hosts[0];
    home.sh(&format!("mkdir -p {PHOTOS}; cd {PHOTOS}; yes | head -c {MEGABYTES}MB | split -b 1MB; sync -f ."));
    home.deploy("album", ALBUM);
    until("the first point", std::time::Duration::from_mins(3), || {
        let history = home.json(&["volume", "history", PHOTOS])?;
        if history["points"][0].is_object() { Ok(()) } else { Err(history.to_string()) }
    });

    let changed_at = home.sh(&format!("stat -c %z {PHOTOS}"));
    wait_for_writes(home, PHOTOS);
    assert_eq!(home.sh(&format!("stat -c %z {PHOTOS}")), changed_at);

    let before: u64 = site.hosts.iter().map(count_read).sum();
    site.set_link(1, false);
    until_shown(home, &["volume", "ls"], "behind: ");
    site.set_link(1, true);
    wait_for_writes(home, PHOTOS);
    let read = site.hosts.iter().map(count_read).sum::<u64>() - before;
    assert!(read < MEGABYTES / 10, "{read} MB after a lost link");

    for host in &site.hosts {
        host.stop("agent", Signal::SIGKILL);
        host.start_agent();
        inside(host, "album/db", "true");
        wait_for_writes(home, PHOTOS);
        assert!(count_read(host) < MEGABYTES / 2, "{} MB after a restart", count_read(host));
    }

    // The folder has an older mark than its copy now.
    wait_for_writes(home, PHOTOS);
    site.cut_power(0);
    site.boot(0);
    inside(&site.hosts[0], "album/db", "true");
    wait_for_writes(&site.hosts[0], PHOTOS);
}
