//! Tests which files a stream trusts after a boot, and that the check behind it finds the others.

use std::assert_matches;
use std::os::fd::AsRawFd as _;
use std::process::Command;

use super::damage::list_damaged;
use super::deletions::restore_points;
use super::resuming::{fill_log, reconnect, swap_folders, with_log, write_lookalike};
use super::*;

/// Gives both sides a new boot.
fn boot(hosts: &mut Hosts, id: &str) {
    hosts.restart();
    fs::write(hosts.path(id), id).unwrap();
    rustix::mount::mount_bind(hosts.path(id), "/proc/sys/kernel/random/boot_id").unwrap();
}

/// Changes a field of the standby's state.
fn edit_state(hosts: &mut Hosts, field: &str, value: serde_json::Value) {
    hosts.join();
    let path = hosts.path("standby/copy/state.json");
    let mut state: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    state[field] = value;
    fs::write(path, state.to_string()).unwrap();
    hosts.restart();
}

fn boot_standby(hosts: &mut Hosts) {
    edit_state(hosts, "token", 1.into());
}

fn sync_files(sender: &mut Sender) {
    let deadline = Instant::now() + Duration::from_secs(60);
    fill_log(sender);
    while !sender.has_synced_files() {
        assert!(Instant::now() < deadline, "the files are never synced");
        let_stamps_settle();
        make_cut(sender);
    }
}

/// Runs a test after a stream that has copied, logged and synced `a/file` and `b/file`.
fn with_synced_log(name: &str, test: impl FnOnce(&mut Hosts) + Send) {
    with_log(name, |hosts| {
        sync_files(&mut hosts.connect());
        test(hosts);
    });
}

/// Runs the check that follows a boot to its end. Returns false if there is none.
fn finish_check(sender: &mut Sender) -> Result<bool, CopyError> {
    sender.skip_pause_after_boot();
    let mut has_checked = false;
    while sender.check_after_boot()?.is_some() {
        has_checked = true;
        try_cut(sender)?;
    }
    Ok(has_checked)
}

fn mount_original(hosts: &Hosts, image: &str) {
    let mount = Command::new("mount").arg("-oloop").arg(hosts.path(image)).arg(hosts.path("original")).status();
    assert!(mount.unwrap().success());
}

/// Runs a test whose original is a disk of its own, after a stream that has copied, logged and synced `a/file`.
fn with_disk(name: &str, test: impl FnOnce(&mut Hosts) + Send) {
    disks::with_own_mounts(name, |hosts| {
        File::create(hosts.path("image")).unwrap().set_len(4 << 20).unwrap();
        assert!(Command::new("mkfs.ext4").args(["-q", "-I256"]).arg(hosts.path("image")).status().unwrap().success());
        mount_original(hosts, "image");
        write_lookalike(&hosts.path("original/a/file"), 1);
        hosts.resumes = true;
        hosts.branch_off(1);
        sync_files(&mut hosts.connect());
        hosts.join();
        test(hosts);
    });
}

/// Boots with a clone of the original's disk, on another device. The `damaged` files keep their stamps.
fn boot_from_clone(hosts: &mut Hosts, damaged: &[&str]) {
    const FIBMAP: libc::Ioctl = 1;

    hosts.join();
    rustix::fs::syncfs(File::open(hosts.path("original")).unwrap()).unwrap();
    let mut image = fs::read(hosts.path("image")).unwrap();
    for name in damaged {
        let file = File::open(hosts.path("original").join(name)).unwrap();
        let mut block: libc::c_int = 0;
        // SAFETY: the pointer outlives the call.
        assert_eq!(unsafe { libc::ioctl(file.as_raw_fd(), FIBMAP, &raw mut block) }, 0);
        image[usize::try_from(block).unwrap() * file.metadata().unwrap().blksize() as usize] ^= 0xff;
    }
    fs::write(hosts.path("clone"), image).unwrap();
    mount_original(hosts, "clone");
    boot(hosts, "second");
    hosts.branch_off(2);
}

#[test]
fn stream_after_a_boot_reads_only_the_changed_file_and_then_checks_all() {
    let boots: [fn(&mut Hosts); 2] = [boot_standby, |hosts| boot(hosts, "second")];
    for boot in boots {
        with_synced_log("stream_after_a_boot_reads_only_the_changed_file_and_then_checks_all", |hosts| {
            let checked_at = hosts.group_copy.cut().unwrap().checked_at;
            boot(hosts);
            write_lookalike(&hosts.path("original/a/file"), 3);
            assert_eq!(reconnect(hosts), 1);
            assert_eq!(hosts.group_copy.cut().unwrap().checked_at, checked_at);

            // The next stream owes the check that this one has not made.
            let mut sender = hosts.connect();
            make_cut(&mut sender);
            assert!(finish_check(&mut sender).unwrap());
            assert!(hosts.group_copy.cut().unwrap().checked_at > checked_at);
            fill_log(&mut sender);
            drop(sender);
            assert!(!finish_check(&mut hosts.connect()).unwrap());
        });
    }
}

#[test]
fn check_after_a_boot_finds_damage_of_the_copy() {
    with_synced_log("check_after_a_boot_finds_damage_of_the_copy", |hosts| {
        write_lookalike(&hosts.copy().join("a/file"), 9);
        boot_standby(hosts);
        let mut sender = hosts.connect();
        make_cut(&mut sender);
        assert_matches!(finish_check(&mut sender), Err(CopyError::Damaged(_)));
        drop(sender);
        assert_eq!(reconnect(hosts), 2);
    });
}

#[test]
fn boot_of_a_standby_whose_state_an_older_version_has_written_reads_everything() {
    with_log("boot_of_a_standby_whose_state_an_older_version_has_written_reads_everything", |hosts| {
        edit_state(hosts, "lasting_token", serde_json::Value::Null);
        boot_standby(hosts);
        assert_eq!(reconnect(hosts), 2);
    });
}

#[test]
fn file_that_was_not_synced_is_read_after_a_boot() {
    with_disk("file_that_was_not_synced_is_read_after_a_boot", |hosts| {
        hosts.is_protected = false;
        let mut sender = hosts.connect();
        sender.postpone_syncs();
        write_lookalike(&hosts.path("original/c/file"), 3);
        fill_log(&mut sender);
        drop(sender);
        assert_eq!(reconnect_without_syncs(hosts), 0);

        boot_from_clone(hosts, &["c/file"]);
        assert_eq!(reconnect(hosts), 1);
    });
}

/// Makes a stream that syncs no file, and returns the number of blocks that its sender has read.
fn reconnect_without_syncs(hosts: &mut Hosts) -> u64 {
    let mut sender = hosts.connect();
    sender.postpone_syncs();
    fill_log(&mut sender);
    hosts.progress.count_read() / BLOCK
}

#[test]
fn file_that_was_open_for_writing_is_read_after_a_boot() {
    with_disk("file_that_was_open_for_writing_is_read_after_a_boot", |hosts| {
        hosts.is_protected = false;
        let file = File::options().write(true).open(hosts.path("original/a/file")).unwrap();
        let mut writer = Command::new("cat").stdin(std::process::Stdio::piped()).stdout(file).spawn().unwrap();
        sync_files(&mut hosts.connect_with(Idle(vec![writer.id()])));
        writer.wait().unwrap();

        boot_from_clone(hosts, &["a/file"]);
        assert_eq!(reconnect(hosts), 1);
    });
}

#[test]
fn log_that_has_lost_a_revocation_is_not_trusted() {
    with_synced_log("log_that_has_lost_a_revocation_is_not_trusted", |hosts| {
        let snapshot = fs::read(hosts.path("log")).unwrap();
        let mut sender = hosts.connect();
        swap_folders(hosts);
        make_cut(&mut sender);
        drop(sender);

        swap_folders(hosts);
        fs::write(hosts.path("log"), snapshot).unwrap();
        boot(hosts, "second");
        assert_eq!(reconnect(hosts), 2);
    });
}

#[test]
fn log_with_garbage_behind_its_last_sync_is_trusted() {
    with_synced_log("log_with_garbage_behind_its_last_sync_is_trusted", |hosts| {
        File::options().append(true).open(hosts.path("log")).unwrap().write_all(&[0; 4_096]).unwrap();
        boot(hosts, "second");
        assert_eq!(reconnect(hosts), 0);
    });
}

#[test]
fn log_with_a_wrong_byte_is_not_trusted() {
    with_synced_log("log_with_a_wrong_byte_is_not_trusted", |hosts| {
        let hash = blake3::hash(&[1; BLOCK as usize]);
        let mut log = fs::read(hosts.path("log")).unwrap();
        let at = log.windows(8).position(|bytes| *bytes == hash.as_bytes()[..8]).unwrap();
        log[at] ^= 1;
        fs::write(hosts.path("log"), log).unwrap();
        boot(hosts, "second");
        assert_eq!(reconnect(hosts), 2);
    });
}

#[test]
fn files_on_a_device_with_a_new_number_are_trusted() {
    with_disk("files_on_a_device_with_a_new_number_are_trusted", |hosts| {
        boot_from_clone(hosts, &[]);
        assert_eq!(reconnect(hosts), 0);
    });
}

#[test]
fn damage_of_the_home_that_only_the_check_finds_sets_the_good_version_aside() {
    with_disk("damage_of_the_home_that_only_the_check_finds_sets_the_good_version_aside", |hosts| {
        hosts.group_copy.save_point(PointKind::Hourly).unwrap();
        let good = hosts.describe_copy();

        boot_from_clone(hosts, &["a/file"]);
        let mut sender = hosts.connect();
        make_cut(&mut sender);
        assert_eq!(hosts.describe_copy(), good, "a takeover before the check gets the good version");
        assert_matches!(finish_check(&mut sender), Err(CopyError::ChangedAtBoot(_)));
        drop(sender);

        let mut sender = hosts.connect();
        make_cut(&mut sender);
        let points = restore_points(hosts, sender);
        assert!(points.iter().all(|point| *point == good));
        assert_eq!(list_damaged(hosts), ["data/a/file"]);
        assert!(hosts.group_copy.points().unwrap().iter().all(|point| !point.is_suspect));
        hosts.assert_same();
    });
}

#[test]
fn damage_that_comes_with_a_write_before_the_check_leaves_a_point_from_before_the_boot() {
    with_disk("damage_that_comes_with_a_write_before_the_check_leaves_a_point_from_before_the_boot", |hosts| {
        let good = hosts.describe_copy();

        boot_from_clone(hosts, &["a/file"]);
        let mut sender = hosts.connect();
        make_cut(&mut sender);
        File::options().append(true).open(hosts.path("original/a/file")).unwrap().write_all(b"row").unwrap();
        make_cut(&mut sender);
        assert_eq!(restore_points(hosts, sender), [good]);
    });
}
