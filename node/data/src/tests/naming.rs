//! Blocks that the standby has are named, and a file that stays under another name is no deletion.

use super::deletions::restore_points;
use super::*;

/// The size of most files here.
const SIZE: u64 = 64 * BLOCK;
const KEPT: &str = "standby/copy/kept-blocks";

/// Writes a file whose blocks differ from each other and from those of other names, and do not compress.
pub(super) fn write_noise(hosts: &Hosts, name: &str, size: u64) {
    let mut bytes = vec![0; size as usize];
    blake3::Hasher::new().update(name.as_bytes()).finalize_xof().fill(&mut bytes);
    fs::write(hosts.path(name), bytes).unwrap();
}

fn rename(hosts: &Hosts, from: &str, to: &str) {
    fs::rename(hosts.path(from), hosts.path(to)).unwrap();
}

fn overwrite(hosts: &Hosts, name: &str, offset: u64) {
    File::options().write(true).open(hosts.path(name)).unwrap().write_all_at(b"other bytes", offset).unwrap();
}

/// Copies files of [`SIZE`] with these names.
fn start(names: &[&str]) -> (Hosts, Sender) {
    let mut hosts = Hosts::new();
    for name in names {
        fs::create_dir_all(hosts.path(name).parent().unwrap()).unwrap();
        write_noise(&hosts, name, SIZE);
    }
    if hosts.path("original2").exists() {
        hosts.suffixes = &["", "2"];
    }
    let mut sender = hosts.connect();
    make_cut(&mut sender);
    (hosts, sender)
}

/// Makes a cut, and returns the bytes that it has sent.
fn measure_cut(hosts: &Hosts, sender: &mut Sender) -> u64 {
    let before = hosts.sent();
    make_cut(sender);
    hosts.sent() - before
}

/// Asserts that the next cut sends at most 2 % of this many files, and is applied at once without a point.
#[track_caller]
fn assert_cheap_move(hosts: &Hosts, sender: &mut Sender, files: u64) {
    let sent = measure_cut(hosts, sender);
    assert!(sent < files * SIZE / 50, "sent {sent} bytes");
    assert!(!hosts.group_copy.holds_cuts());
    hosts.assert_same();
    assert_eq!(hosts.group_copy.points().unwrap().len(), 0);
}

const LOGS: [&str; 3] = ["original/log.1", "original/log.2", "original/log.3"];

fn rotate_logs(hosts: &Hosts, count: u32) {
    for number in (1..=count).rev() {
        rename(hosts, &format!("original/log.{number}"), &format!("original/log.{}", number + 1));
    }
    fs::write(hosts.path("original/log.1"), "").unwrap();
}

#[test]
fn renamed_file_is_named_and_is_no_deletion() {
    let (hosts, mut sender) = start(&["original/m"]);
    for (from, to) in [("original/m", "original/z"), ("original/z", "original/a")] {
        rename(&hosts, from, to);
        assert_cheap_move(&hosts, &mut sender, 1);
    }
}

#[test]
fn rotated_logs_are_named_and_are_no_deletion() {
    let (hosts, mut sender) = start(&LOGS);
    for count in 3..5 {
        rotate_logs(&hosts, count);
        assert_cheap_move(&hosts, &mut sender, 3);
    }
}

#[test]
fn logs_that_rotate_without_a_stream_are_named() {
    for resumes in [false, true] {
        let (mut hosts, sender) = start(&LOGS);
        drop(sender);
        hosts.resumes = resumes;
        let_stamps_settle();
        make_cut(&mut hosts.connect());
        rotate_logs(&hosts, 3);
        let mut sender = hosts.connect();
        assert_cheap_move(&hosts, &mut sender, 3);
    }
}

#[test]
fn rotated_files_with_equal_first_blocks_are_told_apart_by_their_inodes() {
    let mut hosts = Hosts::new();
    for name in LOGS {
        write_noise(&hosts, name, SIZE);
        File::options().write(true).open(hosts.path(name)).unwrap().write_all(&[1; BLOCK as usize]).unwrap();
    }
    let mut sender = hosts.connect();
    make_cut(&mut sender);
    rotate_logs(&hosts, 3);
    assert_cheap_move(&hosts, &mut sender, 3);
}

#[test]
fn log_that_grows_after_its_rename_is_no_deletion() {
    let (hosts, mut sender) = start(&["original/log"]);
    overwrite(&hosts, "original/log", SIZE);
    make_cut(&mut sender);
    rename(&hosts, "original/log", "original/log.1");
    for offset in [SIZE + 100, SIZE + 200] {
        overwrite(&hosts, "original/log.1", offset);
        assert_cheap_move(&hosts, &mut sender, 1);
    }
}

#[test]
fn log_that_is_copied_and_truncated_is_named() {
    let (hosts, mut sender) = start(&["original/log"]);
    fs::copy(hosts.path("original/log"), hosts.path("original/log.1")).unwrap();
    File::create(hosts.path("original/log")).unwrap();
    assert_cheap_move(&hosts, &mut sender, 1);
}

#[test]
fn file_that_moves_between_roots_is_named() {
    let (hosts, mut sender) = start(&["original/a", "original2/b"]);
    rename(&hosts, "original/a", "original2/a");
    rename(&hosts, "original2/b", "original/b");
    assert_cheap_move(&hosts, &mut sender, 2);
    assert_eq!(describe(&hosts.path("standby/staging2/data")), describe(&hosts.path("original2")));
}

#[test]
fn renamed_folder_of_small_equal_and_empty_files_is_no_deletion() {
    let (hosts, mut sender) = start(&["original/old/large"]);
    sender.renames_from = u64::MAX;
    for number in 0..60 {
        write_noise(&hosts, &format!("original/old/{number}"), 4 * BLOCK);
        fs::write(hosts.path(&format!("original/old/{number}.equal")), "equal").unwrap();
        fs::write(hosts.path(&format!("original/old/{number}.empty")), "").unwrap();
    }
    make_cut(&mut sender);
    rename(&hosts, "original/old", "original/new");
    assert_cheap_move(&hosts, &mut sender, 8);
}

#[test]
fn new_hard_link_is_named_and_no_lost_name_is_a_deletion() {
    for (link, removed) in [("original/a", "original/a"), ("original/a", "original/m"), ("original/z", "original/m")] {
        let (hosts, mut sender) = start(&["original/m"]);
        fs::hard_link(hosts.path("original/m"), hosts.path(link)).unwrap();
        assert_cheap_move(&hosts, &mut sender, 1);

        fs::remove_file(hosts.path(removed)).unwrap();
        assert!(measure_cut(&hosts, &mut sender) < SIZE / 50);
        hosts.assert_same();
        assert_eq!(hosts.group_copy.points().unwrap().len(), 0);
    }
}

#[test]
fn removal_of_all_names_of_a_file_leaves_a_point() {
    let (mut hosts, mut sender) = start(&["original/a"]);
    fs::hard_link(hosts.path("original/a"), hosts.path("original/b")).unwrap();
    make_cut(&mut sender);
    let whole = hosts.describe_copy();
    for name in ["original/b", "original/a"] {
        fs::remove_file(hosts.path(name)).unwrap();
        make_cut(&mut sender);
    }
    assert_eq!(restore_points(&mut hosts, sender), [whole]);
}

#[test]
fn renamed_file_that_only_the_journal_has_is_named() {
    let (hosts, mut sender) = start(&["original/other"]);
    let saving = hosts.group_copy.hold();
    write_noise(&hosts, "original/part", SIZE);
    make_cut(&mut sender);
    rename(&hosts, "original/part", "original/whole");
    assert!(measure_cut(&hosts, &mut sender) < SIZE / 50);
    drop(saving);
    hosts.assert_same();
}

#[test]
fn rename_with_an_overwrite_in_one_cut_leaves_a_point() {
    let (mut hosts, mut sender) = start(&["original/a"]);
    let whole = hosts.describe_copy();
    rename(&hosts, "original/a", "original/a.locked");
    sender.send_changes().unwrap();
    overwrite(&hosts, "original/a.locked", 5 * BLOCK);
    make_cut(&mut sender);
    assert_eq!(restore_points(&mut hosts, sender), [whole]);
}

#[test]
fn overwrite_or_truncation_before_a_rename_in_one_cut_leaves_a_point() {
    for (truncates, leaves_stub) in [(false, false), (false, true), (true, false)] {
        let (mut hosts, mut sender) = start(&["original/a"]);
        let whole = hosts.describe_copy();
        if truncates {
            File::create(hosts.path("original/a")).unwrap();
        } else {
            overwrite(&hosts, "original/a", 5 * BLOCK);
        }
        sender.send_changes().unwrap();
        rename(&hosts, "original/a", "original/a.locked");
        if leaves_stub {
            File::create(hosts.path("original/a")).unwrap();
        }
        make_cut(&mut sender);
        assert_eq!(restore_points(&mut hosts, sender), [whole]);
    }
}

#[test]
fn rename_of_a_file_that_an_earlier_stream_has_overwritten_leaves_a_point() {
    let (mut hosts, mut sender) = start(&["original/a"]);
    overwrite(&hosts, "original/a", 5 * BLOCK);
    make_cut(&mut sender);
    let overwritten = hosts.describe_copy();
    drop(sender);

    let mut sender = hosts.connect();
    make_cut(&mut sender);
    rename(&hosts, "original/a", "original/a.locked");
    make_cut(&mut sender);
    assert_eq!(restore_points(&mut hosts, sender), [overwritten]);
}

#[test]
fn log_that_has_grown_before_its_rename_is_no_deletion() {
    let (hosts, mut sender) = start(&["original/log"]);
    for offset in [SIZE, SIZE + 100] {
        overwrite(&hosts, "original/log", offset);
        make_cut(&mut sender);
    }
    rename(&hosts, "original/log", "original/log.1");
    assert_cheap_move(&hosts, &mut sender, 1);
}

#[test]
fn overwrite_of_a_renamed_file_in_a_later_stream_leaves_a_point() {
    let (mut hosts, mut sender) = start(&["original/a"]);
    rename(&hosts, "original/a", "original/a.locked");
    make_cut(&mut sender);
    let renamed = hosts.describe_copy();
    overwrite(&hosts, "original/a.locked", 5 * BLOCK);
    sender.send_changes().unwrap();
    drop(sender);

    let mut sender = hosts.connect();
    make_cut(&mut sender);
    assert_eq!(restore_points(&mut hosts, sender), [renamed]);
}

#[test]
fn rename_over_a_larger_file_leaves_a_point() {
    let (mut hosts, mut sender) = start(&["original/new"]);
    write_noise(&hosts, "original/table", SIZE + BLOCK);
    make_cut(&mut sender);
    let whole = hosts.describe_copy();
    rename(&hosts, "original/new", "original/table");
    make_cut(&mut sender);
    assert_eq!(restore_points(&mut hosts, sender), [whole]);
}

#[test]
fn rename_does_not_hide_a_deletion_beside_it() {
    let (mut hosts, mut sender) = start(&LOGS);
    let whole = hosts.describe_copy();
    rename(&hosts, LOGS[0], "original/kept");
    for name in &LOGS[1..] {
        fs::remove_file(hosts.path(name)).unwrap();
    }
    make_cut(&mut sender);
    assert_eq!(restore_points(&mut hosts, sender), [whole]);
}

#[test]
fn damaged_block_of_a_donor_is_sent() {
    let (hosts, mut sender) = start(&["original/a"]);
    overwrite(&hosts, "standby/staging/data/a", 5 * BLOCK);
    rename(&hosts, "original/a", "original/b");
    let sent = measure_cut(&hosts, &mut sender);
    assert!((BLOCK..2 * BLOCK).contains(&sent), "sent {sent} bytes");
    hosts.assert_same();
}

/// A writer that renames a file just before the first hold.
struct LateRename(Option<(PathBuf, PathBuf)>);

impl Writers for LateRename {
    fn list(&mut self) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }

    fn list_running(&mut self) -> Vec<u32> {
        Vec::new()
    }

    fn hold(&mut self, _hold: Hold, _limit: Duration) -> io::Result<Option<Instant>> {
        if let Some((from, to)) = self.0.take() {
            fs::rename(from, to)?;
        }
        Ok(Some(Instant::now()))
    }

    fn release(&mut self) -> bool {
        true
    }
}

#[test]
fn miss_in_the_last_round_fails_that_cut_and_not_the_stream() {
    let (mut hosts, sender) = start(&["original/a"]);
    drop(sender);
    let mut sender = hosts.connect_with(LateRename(Some((hosts.path("original/a"), hosts.path("original/b")))));
    sender.always_freezes = true;
    overwrite(&hosts, "standby/staging/data/a", 5 * BLOCK);
    assert_eq!(sender.cut().unwrap().moment, None);
    make_cut(&mut sender);
    hosts.assert_same();
}

#[test]
fn miss_in_the_last_cut_of_a_move_is_sent() {
    let (hosts, sender) = start(&["original/a"]);
    overwrite(&hosts, "standby/staging/data/a", 5 * BLOCK);
    rename(&hosts, "original/a", "original/b");
    sender.finish().unwrap();
    hosts.assert_same();
}

/// Runs a stream that breaks after `limit` bytes. Returns true if it has made a cut before that.
pub(super) fn run_until_break(hosts: &mut Hosts, limit: u64) -> bool {
    hosts.connect_for(limit, Idle(Vec::new())).and_then(|mut sender| try_cut(&mut sender)).is_ok()
}

/// Runs streams that break after a fifth of an upload, or before their first block, until one makes a cut. Returns the
/// bytes that all have sent.
fn flap(hosts: &mut Hosts, upload: u64) -> u64 {
    let mut sent = 0;
    for limit in [upload / 5, 150].repeat(7) {
        let is_done = run_until_break(hosts, limit);
        sent += hosts.sent();
        if is_done {
            return sent;
        }
        hosts.restart();
    }
    panic!("the copy does not catch up");
}

#[test]
fn upload_arrives_over_a_link_that_keeps_breaking() {
    let (mut hosts, sender) = start(&["original/rows"]);
    drop(sender);
    write_noise(&hosts, "original/upload", 4 * SIZE + 5);
    assert!(flap(&mut hosts, 4 * SIZE) < 4 * SIZE * 11 / 10);
    hosts.assert_same();
    assert!(!hosts.path(KEPT).exists());
}

#[test]
fn first_copy_arrives_over_a_link_that_keeps_breaking() {
    let mut hosts = Hosts::new();
    write_noise(&hosts, "original/upload", 4 * SIZE);
    assert!(flap(&mut hosts, 4 * SIZE) < 4 * SIZE * 11 / 10);
    hosts.assert_same();
}

/// Returns a copy that has kept half of an upload.
fn break_upload() -> Hosts {
    let (mut hosts, sender) = start(&["original/rows"]);
    drop(sender);
    write_noise(&hosts, "original/upload", 4 * SIZE);
    assert!(!run_until_break(&mut hosts, 2 * SIZE));
    assert!(!run_until_break(&mut hosts, 0));
    hosts.join();
    assert_eq!(fs::metadata(hosts.path(KEPT)).unwrap().mode() & 0o777, 0o600);
    hosts
}

#[test]
fn new_blocks_of_all_files_precede_the_names_of_kept_blocks() {
    let mut hosts = break_upload();
    write_noise(&hosts, "original/video", 2 * SIZE);
    assert!(!run_until_break(&mut hosts, 3 * SIZE));
    hosts.join();
    assert!(fs::metadata(hosts.path("standby/copy/journal")).unwrap().len() < 3 * SIZE + BLOCK);

    make_cut(&mut hosts.connect());
    assert!(hosts.sent() < SIZE + 8 * BLOCK);
    hosts.assert_same();
}

#[test]
fn stream_keeps_no_blocks_while_a_takeover_waits() {
    let (mut hosts, sender) = start(&["original/rows"]);
    drop(sender);
    write_noise(&hosts, "original/upload", 4 * SIZE);
    assert!(!run_until_break(&mut hosts, 2 * SIZE));
    hosts.join();

    let _urgency = hosts.group_copy.urge();
    assert!(!run_until_break(&mut hosts, 0));
    hosts.join();
    assert!(!hosts.path(KEPT).exists());
}

#[test]
fn damaged_and_torn_kept_blocks_are_sent() {
    let mut hosts = break_upload();
    overwrite(&hosts, KEPT, 100);
    File::options().write(true).open(hosts.path(KEPT)).unwrap().set_len(SIZE + 7).unwrap();
    make_cut(&mut hosts.connect());
    assert!(hosts.sent() < 3 * SIZE + 4 * BLOCK);
    hosts.assert_same();
}

#[test]
fn compressed_blocks_are_kept() {
    let (mut hosts, mut sender) = start(&["original/rows"]);
    let text: Vec<u8> = (0..SIZE / 4).flat_map(|number| format!("{number:>15}\n").into_bytes()).collect();
    fs::write(hosts.path("original/text"), text).unwrap();
    sender.send_changes().unwrap();
    drop(sender);
    make_cut(&mut hosts.connect());
    assert!(hosts.sent() < BLOCK);
    hosts.assert_same();
}

#[test]
fn kept_blocks_go_with_the_copy_and_at_a_takeover() {
    let hosts = break_upload();
    hosts.group_copy.clear().unwrap();
    assert!(!hosts.path(KEPT).exists());

    let hosts = break_upload();
    hosts.group_copy.seal().unwrap();
    assert!(!hosts.path(KEPT).exists());
}

#[test]
fn kept_blocks_that_far_exceed_the_data_are_deleted() {
    let mut hosts = break_upload();
    for name in ["original/upload", "original/rows"] {
        fs::remove_file(hosts.path(name)).unwrap();
    }
    let _sender = hosts.connect();
    assert!(!hosts.path(KEPT).exists());
}
