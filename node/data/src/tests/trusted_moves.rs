//! Tests that a move trusts only verified files, and that its former home finds a copy which was wrong.

use dunlin_gossip::model::ChangedFiles;

use super::resuming::{fill_log, with_log, write_lookalike};
use super::*;

/// Moves the data, and returns the number of blocks that its sender has read.
fn move_data(hosts: &mut Hosts) -> u64 {
    let mut sender = hosts.connect();
    sender.distrust_write_events();
    sender.reread_unverified();
    make_cut(&mut sender);
    sender.finish().unwrap();
    hosts.join().unwrap().unwrap();
    hosts.progress.count_read() / BLOCK
}

fn compare(original: &Path, moved: &Path) -> ChangedFiles {
    let (near, far) = UnixStream::pair().unwrap();
    let mut differing = ChangedFiles::default();
    thread::scope(|scope| {
        scope.spawn(|| describe_moved(Some(moved), open_channel(far)).unwrap());
        compare_moved(&VolumeName("data".into()), original, open_channel(near), &mut differing).unwrap();
    });
    differing
}

#[test]
fn move_reads_no_file_that_has_rested() {
    with_log("move_reads_no_file_that_has_rested", |hosts| {
        assert_eq!(move_data(hosts), 0);
        hosts.assert_same();
    });
}

#[test]
fn move_reads_a_file_that_rests_on_write_events_unless_a_check_has_verified_it() {
    for (is_checked, blocks) in [(false, 4), (true, 0)] {
        with_log("move_reads_a_file_that_rests_on_write_events_unless_a_check_has_verified_it", |hosts| {
            let table = write_blocks(&hosts.path("original/table"), 4);
            let mut sender = hosts.connect();
            sender.follows_from = Some(BLOCK);
            for _ in 0..3 {
                table.write_all_at(b"row", 0).unwrap();
                make_cut(&mut sender);
            }
            fill_log(&mut sender);
            if sender.count_unproven_bytes() == 0 {
                dunlin_test_host::skip_test("move_reads_a_file_that_rests_on_write_events", "needs write events");
                return;
            }
            drop(sender);

            if is_checked {
                let mut sender = hosts.connect();
                make_cut(&mut sender);
                sender.begin_check();
                sender.check_some().unwrap();
                fill_log(&mut sender);
            }
            assert_eq!(move_data(hosts), blocks);
        });
    }
}

#[test]
fn former_home_finds_a_trusted_file_whose_copy_was_damaged() {
    with_log("former_home_finds_a_trusted_file_whose_copy_was_damaged", |hosts| {
        write_lookalike(&hosts.copy().join("a/file"), 9);
        assert_eq!(move_data(hosts), 0);
        assert_eq!(compare(&hosts.path("original"), &hosts.copy()).first, ["data/a/file"]);
    });
}

#[test]
fn former_home_skips_the_files_that_the_new_home_has_written_and_names_a_large_one_once() {
    let folder = TempDir::new().unwrap();
    let [original, moved] = ["original", "moved"].map(|name| folder.path().join(name));
    for (root, byte) in [(&original, 1), (&moved, 2)] {
        for name in ["removed", "written", "large"] {
            write_lookalike(&root.join(name), 1);
        }
        let large = File::options().write(true).open(root.join("large")).unwrap();
        large.write_all_at(&[byte], 20 << 20).unwrap();
        large.write_all_at(&[byte], 40 << 20).unwrap();
        large.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
    fs::remove_file(moved.join("removed")).unwrap();
    fs::write(moved.join("written"), [2; BLOCK as usize]).unwrap();

    let differing = compare(&original, &moved);
    assert_eq!(differing.first, ["data/large"]);
    assert_eq!(differing.count, 1);
    assert_eq!(compare(&original.join("large"), &moved.join("large")).first, ["data"]);
}

#[test]
fn former_home_tells_a_write_in_the_same_second_from_a_coarser_time() {
    let folder = TempDir::new().unwrap();
    let [original, moved] = ["original", "moved"].map(|name| folder.path().join(name));
    for (name, nanoseconds) in [("written", 900_000_000), ("coarse", 0), ("finer", 123_456_700)] {
        for (root, byte, nanoseconds) in [(&original, 1, 123_456_789), (&moved, 2, nanoseconds)] {
            write_lookalike(&root.join(name), byte);
            let time = SystemTime::UNIX_EPOCH + Duration::new(7, nanoseconds);
            File::open(root.join(name)).unwrap().set_modified(time).unwrap();
        }
    }
    assert_eq!(compare(&original, &moved).first, ["data/coarse", "data/finer"]);
}

#[test]
fn former_home_skips_a_file_that_a_mount_hides_at_the_new_home() {
    disks::with_own_mounts("former_home_skips_a_file_that_a_mount_hides_at_the_new_home", |hosts| {
        for root in ["original", "moved"] {
            write_lookalike(&hosts.path(root).join("a/file"), 1);
        }
        write_lookalike(&hosts.path("other/file"), 2);
        rustix::mount::mount_bind(hosts.path("other"), hosts.path("moved/a")).unwrap();
        assert_eq!(compare(&hosts.path("original"), &hosts.path("moved")).count, 0);
    });
}
