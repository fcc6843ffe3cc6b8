//! Tests that a stream reads only the files that the last one has left in doubt.

use std::assert_matches;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::file_systems::with_file_system;
use super::*;

/// Cuts until the log has all files.
pub(super) fn fill_log(sender: &mut Sender) {
    for _ in 0..3 {
        let_stamps_settle();
        make_cut(sender);
    }
}

/// Writes a file whose size and time of modification are always the same.
pub(super) fn write_lookalike(path: &Path, byte: u8) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, [byte; BLOCK as usize]).unwrap();
    File::open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
}

/// Runs a test after a stream that has copied and logged `a/file` and `b/file`.
pub(super) fn with_log(name: &str, test: impl FnOnce(&mut Hosts) + Send) {
    with_file_system(name, "ext4", |hosts| {
        hosts.resumes = true;
        hosts.is_protected = false;
        let mut sender = hosts.connect();
        make_cut(&mut sender);
        write_lookalike(&hosts.path("original/a/file"), 1);
        write_lookalike(&hosts.path("original/b/file"), 2);
        make_cut(&mut sender);
        fill_log(&mut sender);
        drop(sender);
        hosts.restart();
        hosts.assert_same();
        test(hosts);
    });
}

/// Makes a stream with one cut, and returns the number of blocks that its sender has read.
pub(super) fn reconnect(hosts: &mut Hosts) -> u64 {
    let_stamps_settle();
    make_cut(&mut hosts.connect());
    hosts.assert_same();
    hosts.progress.bytes().0 / BLOCK
}

pub(super) fn swap_folders(hosts: &Hosts) {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    renameat_with(CWD, hosts.path("original/a"), CWD, hosts.path("original/b"), RenameFlags::EXCHANGE).unwrap();
}

#[test]
fn stream_reads_only_the_changed_file_and_claims_no_check() {
    with_log("stream_reads_only_the_changed_file_and_claims_no_check", |hosts| {
        let checked_at = hosts.group_copy.cut().unwrap().checked_at;
        // This stream breaks before its first cut.
        drop(hosts.connect());
        write_lookalike(&hosts.path("original/a/file"), 3);
        assert_eq!(reconnect(hosts), 1);
        assert_eq!(reconnect(hosts), 0);
        assert_eq!(hosts.group_copy.cut().unwrap().checked_at, checked_at);
    });
}

#[test]
fn renamed_folder_is_not_read_again() {
    with_log("renamed_folder_is_not_read_again", |hosts| {
        let mut sender = hosts.connect();
        make_cut(&mut sender);
        fs::rename(hosts.path("original/a"), hosts.path("original/c")).unwrap();
        fill_log(&mut sender);
        drop(sender);
        assert_eq!(reconnect(hosts), 0);
    });
}

#[test]
fn file_that_returns_with_its_old_stamp_replaces_a_lookalike_in_the_copy() {
    for keeps_log in [true, false] {
        with_log("file_that_returns_with_its_old_stamp_replaces_a_lookalike_in_the_copy", |hosts| {
            hosts.resumes = keeps_log;
            let mut sender = hosts.connect();
            sender.settling = Duration::from_hours(1);
            swap_folders(hosts);
            make_cut(&mut sender);
            drop(sender);

            hosts.resumes = true;
            swap_folders(hosts);
            assert_eq!(reconnect(hosts), 2);
        });
    }
}

#[test]
fn copy_that_was_edited_between_two_streams_is_repaired() {
    with_log("copy_that_was_edited_between_two_streams_is_repaired", |hosts| {
        fs::write(hosts.copy().join("a/file"), [9; BLOCK as usize]).unwrap();
        assert_eq!(reconnect(hosts), 1);
    });
}

#[test]
fn stream_after_a_failed_check_reads_everything() {
    with_log("stream_after_a_failed_check_reads_everything", |hosts| {
        write_lookalike(&hosts.copy().join("a/file"), 9);
        let mut sender = hosts.connect();
        make_cut(&mut sender);
        sender.begin_check();
        // The damage is still there, so the receiver has not read the file either.
        assert_matches!(sender.check_some(), Err(CopyError::Damaged(_)));
        drop(sender);
        assert_eq!(reconnect(hosts), 2);
    });
}

#[test]
fn log_that_ends_anywhere_yields_an_exact_copy() {
    with_log("log_that_ends_anywhere_yields_an_exact_copy", |hosts| {
        for length in (0..fs::metadata(hosts.path("log")).unwrap().len()).step_by(7) {
            File::options().write(true).open(hosts.path("log")).unwrap().set_len(length).unwrap();
            reconnect(hosts);
        }
    });
}

fn assert_exact_across_breaks(name: &str, streams: u32) {
    with_log(name, |hosts| {
        let mut rng = ChaCha8Rng::seed_from_u64(streams.into());
        let original = hosts.path("original");
        model::change_some(&original, &mut rng, 300);
        for _ in 0..streams {
            model::change_some(&original, &mut rng, 5);
            let Ok(mut sender) = hosts.connect_for(rng.random_range(0..400_000), Idle(Vec::new())) else { continue };
            sender.wants_tail = rng.random();
            while try_cut(&mut sender).is_ok() {
                hosts.assert_same();
                model::change_some(&original, &mut rng, 5);
                if sender.seek_gap().is_err() {
                    break;
                }
                let_stamps_settle();
                if rng.random_ratio(1, 3) {
                    break;
                }
            }
        }
        reconnect(hosts);
    });
}

#[test]
fn copy_stays_exact_across_streams_that_break_anywhere() {
    assert_exact_across_breaks("copy_stays_exact_across_streams_that_break_anywhere", 40);
}

#[test]
#[ignore = "takes minutes"]
fn copy_stays_exact_across_many_streams_that_break_anywhere() {
    assert_exact_across_breaks("copy_stays_exact_across_many_streams_that_break_anywhere", 2_000);
}
