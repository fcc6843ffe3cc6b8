//! Tests cuts of originals on particular file systems.

use std::process::Command;

use rustix::fs::{IFlags, inotify};

use rustix::fs::{FallocateFlags, fallocate};

use super::disks::{mount_tmpfs, with_own_mounts};
use super::exact::Trial;
use super::exact::gaps::assert_right_gaps;
use super::*;
use crate::write_events::ways::MappedFile;

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
}

pub(super) fn mount_new(folder: &Path, kind: &str) {
    mount_tmpfs(folder, c"");
    if kind == "tmpfs" {
        return;
    }
    let image = folder.join("image");
    File::create(&image).unwrap().set_len(512 << 20).unwrap();
    run(Command::new(format!("mkfs.{kind}")).arg(&image));
    run(Command::new("mount").arg("-oloop").arg(&image).arg(folder));
}

/// Runs a test whose original is on a new file system in memory. On Btrfs, it is a subvolume.
pub(super) fn with_file_system(name: &str, kind: &str, test: impl FnOnce(&mut Hosts) + Send) {
    with_own_mounts(name, |hosts| {
        mount_new(&hosts.path(""), kind);
        match kind {
            "btrfs" => create_subvolume(&hosts.path("original")),
            _ => fs::create_dir(hosts.path("original")).unwrap(),
        }
        fs::create_dir(hosts.path("standby")).unwrap();
        mount_tmpfs(&hosts.path("standby"), c"");
        test(hosts);
    });
}

fn create_subvolume(path: &Path) {
    run(Command::new("btrfs").args(["subvolume", "create"]).arg(path));
}

/// Changes a file so that no event has its name.
pub(super) fn write_through_transient_name(path: &Path, text: &str) {
    let transient = path.with_extension("transient");
    fs::hard_link(path, &transient).unwrap();
    fs::write(&transient, text).unwrap();
    fs::remove_file(transient).unwrap();
}

#[test]
fn sibling_and_nested_subvolumes_are_watched() {
    with_file_system("sibling_and_nested_subvolumes_are_watched", "btrfs", |hosts| {
        hosts.suffixes = &["", "2"];
        create_subvolume(&hosts.path("original2"));
        create_subvolume(&hosts.path("original/nested"));
        let files = [
            ("original/file", "standby/staging/data/file"),
            ("original/nested/file", "standby/staging/data/nested/file"),
            ("original2/file", "standby/staging2/data/file"),
        ];
        for (file, _) in files {
            fs::write(hosts.path(file), "old").unwrap();
        }
        let mut sender = hosts.connect();
        make_cut(&mut sender);

        for (file, copy) in files {
            // This takes the events of the last cut's marks.
            make_cut(&mut sender);
            write_through_transient_name(&hosts.path(file), "new");
            assert!(sender.has_changes(), "{file}");
            make_cut(&mut sender);
            hosts.group_copy.apply_journal();
            assert_eq!(fs::read_to_string(hosts.path(copy)).unwrap(), "new", "{file}");
        }
    });
}

#[test]
fn gaps_on_xfs_are_states_that_existed() {
    with_file_system("gaps_on_xfs_are_states_that_existed", "xfs", |hosts| assert_right_gaps(hosts, 200));
}

#[test]
#[ignore = "takes minutes"]
fn hundred_thousand_gaps_on_ext4_are_states_that_existed() {
    let name = "hundred_thousand_gaps_on_ext4_are_states_that_existed";
    with_file_system(name, "ext4", |hosts| assert_right_gaps(hosts, 100_000));
}

#[test]
#[ignore = "takes minutes"]
fn hundred_thousand_gaps_on_xfs_are_states_that_existed() {
    let name = "hundred_thousand_gaps_on_xfs_are_states_that_existed";
    with_file_system(name, "xfs", |hosts| assert_right_gaps(hosts, 100_000));
}

#[test]
fn change_by_fallocate_on_ext4_stops_the_tail() {
    with_file_system("change_by_fallocate_on_ext4_stops_the_tail", "ext4", |hosts| {
        let file = write_blocks(&hosts.path("original/table"), 2);
        let mut sender = hosts.connect();
        sender.wants_tail = true;
        sender.max_compared = 0;
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        for mode in [punch, FallocateFlags::ZERO_RANGE, FallocateFlags::INSERT_RANGE, FallocateFlags::COLLAPSE_RANGE] {
            // An empty cut would not end the doubt about the previous call.
            fs::write(hosts.path("original/row"), format!("{mode:?}")).unwrap();
            make_cut(&mut sender);
            fallocate(&file, mode, 0, BLOCK).unwrap();
            assert!(!sender.seek_gap().unwrap(), "{mode:?}");
            assert!(!sender.has_tail(), "{mode:?}");
        }
    });
}

#[test]
fn program_that_watches_its_folder_sees_no_probe_file() {
    with_file_system("program_that_watches_its_folder_sees_no_probe_file", "ext4", |hosts| {
        let events = inotify::init(inotify::CreateFlags::CLOEXEC).unwrap();
        inotify::add_watch(&events, hosts.path("original"), inotify::WatchFlags::MODIFY).unwrap();
        let mut sender = hosts.connect();
        sender.wants_tail = true;
        make_cut(&mut sender);
        assert_eq!(rustix::io::ioctl_fionread(&events), Ok(0));
    });
}

#[test]
fn data_on_btrfs_has_no_tail() {
    with_file_system("data_on_btrfs_has_no_tail", "btrfs", |hosts| {
        let mut sender = hosts.connect();
        sender.wants_tail = true;
        make_cut(&mut sender);
        assert!(!sender.has_tail());
        sender.sync().unwrap();
        assert_eq!(hosts.group_copy.tail_obstacle().unwrap(), "its home's file system is not ext4 or XFS");
    });
}

fn count_clones(hosts: &Hosts) -> u64 {
    hosts.progress.reads_of_clones.load(Ordering::Relaxed)
}

fn assert_right_cuts_by_clones(name: &str, count: u32) {
    for (kind, follows_from) in [("btrfs", None), ("xfs", None), ("xfs", Some(8 * BLOCK))] {
        with_file_system(name, kind, |hosts| {
            Trial::start(hosts, follows_from, true).assert_right_cuts(count);
            assert!(follows_from.is_some() || count_clones(hosts) > 0, "{kind}");
        });
    }
}

#[test]
fn cuts_by_clones_are_states_that_existed() {
    assert_right_cuts_by_clones("cuts_by_clones_are_states_that_existed", 20);
}

#[test]
#[ignore = "takes a minute"]
fn thousand_cuts_by_clones_are_states_that_existed() {
    assert_right_cuts_by_clones("thousand_cuts_by_clones_are_states_that_existed", 1_000);
}

#[test]
fn sender_that_ignores_its_clones_makes_a_state_that_never_existed() {
    with_file_system("sender_that_ignores_its_clones_makes_a_state_that_never_existed", "btrfs", |hosts| {
        Trial::start(hosts, None, true).ignore_clones().assert_wrong_cut();
    });
}

#[test]
fn sparse_mapped_file_without_copy_on_write_is_cloned_unseen() {
    with_file_system("sparse_mapped_file_without_copy_on_write_is_cloned_unseen", "btrfs", |hosts| {
        let file = write_blocks(&hosts.path("original/table"), 0);
        rustix::fs::ioctl_setflags(&file, IFlags::NOCOW).unwrap();
        file.write_all_at(b"end", 48 << 20).unwrap();
        let mut mapped = MappedFile::new(&file);
        mapped.write((16 << 20) - 3, b"in two steps");
        let events = inotify::init(inotify::CreateFlags::CLOEXEC).unwrap();
        let changes = inotify::WatchFlags::CREATE | inotify::WatchFlags::MODIFY;
        inotify::add_watch(&events, hosts.path("original"), changes).unwrap();

        let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
        sender.clones_from = |_| BLOCK;
        make_cut(&mut sender);
        assert!(count_clones(hosts) > 0);
        assert_eq!(rustix::io::ioctl_fionread(&events), Ok(0));
        hosts.assert_same();
        assert!(make_cut(&mut sender).is_empty);
    });
}

#[test]
fn file_is_cloned_until_its_disk_is_short_of_room() {
    with_file_system("file_is_cloned_until_its_disk_is_short_of_room", "xfs", |hosts| {
        let ballast = File::create(hosts.path("ballast")).unwrap();
        let mut mapped = MappedFile::new(&write_blocks(&hosts.path("original/table"), 256));
        let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
        sender.clones_from = |_| BLOCK;
        make_cut(&mut sender);
        let clones = count_clones(hosts);
        assert!(clones > 0);

        let room = rustix::fs::fstatvfs(&ballast).unwrap();
        let length = room.f_bavail * room.f_frsize - 400 * BLOCK;
        fallocate(&ballast, FallocateFlags::empty(), 0, length).unwrap();
        mapped.write(0, b"new");
        make_cut(&mut sender);
        assert_eq!(count_clones(hosts), clones);
        hosts.assert_same();
    });
}

#[test]
fn file_is_cloned_in_its_root_if_that_is_another_disk_than_the_folder_above() {
    with_file_system("file_is_cloned_in_its_root_if_that_is_another_disk_than_the_folder_above", "btrfs", |hosts| {
        mount_new(&hosts.path("original"), "btrfs");
        let _mapped = MappedFile::new(&write_blocks(&hosts.path("original/table"), 3));
        let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
        sender.clones_from = |_| BLOCK;
        make_cut(&mut sender);
        assert!(count_clones(hosts) > 0);
        assert!(make_cut(&mut sender).is_empty);
        hosts.assert_same();
    });
}

#[test]
fn write_through_a_brief_mapping_of_an_open_file_on_tmpfs_reaches_the_copy() {
    with_own_mounts("write_through_a_brief_mapping_of_an_open_file_on_tmpfs_reaches_the_copy", |hosts| {
        mount_tmpfs(&hosts.path("original"), c"");
        let file = write_blocks(&hosts.path("original/table"), 1);
        let_stamps_settle();
        let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
        make_cut(&mut sender);
        make_cut(&mut sender);
        let mut mapped = MappedFile::new(&file);
        mapped.write(0, &[!mapped.read_first_byte()]);
        drop(mapped);
        make_cut(&mut sender);
        hosts.assert_same();
    });
}

/// Writers that leave the sender 2 ms of each freeze.
struct SlowToFreeze;

impl Writers for SlowToFreeze {
    fn list(&mut self) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }

    fn list_running(&mut self) -> Vec<u32> {
        Vec::new()
    }

    fn hold(&mut self, _hold: Hold, _limit: Duration) -> io::Result<Option<Instant>> {
        Ok(Some(Instant::now() - FREEZE_LIMIT + Duration::from_millis(2)))
    }

    fn release(&mut self) -> bool {
        true
    }
}

#[test]
fn failed_cut_names_the_large_file_that_it_could_not_read() {
    with_own_mounts("failed_cut_names_the_large_file_that_it_could_not_read", |hosts| {
        mount_tmpfs(&hosts.path("original"), c"");
        mount_tmpfs(&hosts.path("standby"), c"");
        write_blocks(&hosts.path("original/table"), 4_100);
        let mut sender = hosts.connect_with(SlowToFreeze);
        sender.drop_watcher();
        // On a busy machine, a freeze can end before it comes to the file.
        let unfinished = (0..50).find_map(|_| sender.cut().unwrap().unfinished);
        assert_eq!(unfinished, Some(hosts.path("original/table")));
    });
}

/// This process, as a writer for which each freeze fails.
struct Unfreezable;

impl Writers for Unfreezable {
    fn list(&mut self) -> io::Result<Vec<u32>> {
        Ok(vec![std::process::id()])
    }

    fn list_running(&mut self) -> Vec<u32> {
        Vec::new()
    }

    fn hold(&mut self, _hold: Hold, _limit: Duration) -> io::Result<Option<Instant>> {
        Ok(Some(Instant::now()))
    }

    fn release(&mut self) -> bool {
        false
    }
}

#[test]
fn failed_freezes_clone_and_hash_in_turn() {
    with_file_system("failed_freezes_clone_and_hash_in_turn", "btrfs", |hosts| {
        let _mapped = MappedFile::new(&write_blocks(&hosts.path("original/table"), 3));
        let mut sender = hosts.connect_with(Unfreezable);
        sender.clones_from = |_| BLOCK;
        for _ in 0..3 {
            sender.cut().unwrap();
            let clones = count_clones(hosts);
            sender.cut().unwrap();
            assert_eq!(count_clones(hosts), clones);
        }
        assert!(count_clones(hosts) > 0);
    });
}

#[test]
fn clones_of_all_roots_count_against_the_free_room() {
    with_file_system("clones_of_all_roots_count_against_the_free_room", "xfs", |hosts| {
        hosts.suffixes = &["", "2"];
        fs::create_dir(hosts.path("original2")).unwrap();
        let _first = MappedFile::new(&write_blocks(&hosts.path("original/table"), 256));
        let _second = MappedFile::new(&write_blocks(&hosts.path("original2/table"), 256));
        let ballast = File::create(hosts.path("ballast")).unwrap();
        let room = rustix::fs::fstatvfs(&ballast).unwrap();
        let length = room.f_bavail * room.f_frsize - 800 * BLOCK;
        fallocate(&ballast, FallocateFlags::empty(), 0, length).unwrap();

        let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
        sender.clones_from = |_| BLOCK;
        make_cut(&mut sender);
        assert_eq!(count_clones(hosts), 1);
        hosts.assert_same();
    });
}
