//! The standby keeps the state from before a mass deletion.

use std::ops::Range;

use super::*;

fn create_files(hosts: &Hosts, numbers: Range<u32>) {
    for number in numbers {
        fs::write(hosts.path(&format!("original/{number}")), number.to_string()).unwrap();
    }
}

fn delete_files(hosts: &Hosts, numbers: Range<u32>) {
    for number in numbers {
        fs::remove_file(hosts.path(&format!("original/{number}"))).unwrap();
    }
}

/// Copies this many files. Also returns their state.
fn start(files: u32) -> (Hosts, Sender, Tree) {
    let mut hosts = Hosts::new();
    create_files(&hosts, 0..files);
    let mut sender = hosts.connect();
    make_cut(&mut sender);
    let whole = describe(&hosts.path("original"));
    (hosts, sender, whole)
}

/// Ends the stream, and restores each point.
pub(super) fn restore_points(hosts: &mut Hosts, sender: Sender) -> Vec<Tree> {
    drop(sender);
    hosts.join();
    let mut trees = Vec::new();
    for point in hosts.group_copy.points().unwrap() {
        let mut other = Hosts::new();
        hosts.group_copy.send_point(&point.id, &point.volumes, open_channel(other.listen())).unwrap();
        trees.push(other.describe_copy());
    }
    trees
}

#[test]
fn deletion_over_many_cuts_leaves_one_point_with_all_files() {
    let (mut hosts, mut sender, whole) = start(600);
    for numbers in [0..1, 1..60, 60..200, 200..400, 400..600] {
        delete_files(&hosts, numbers);
        make_cut(&mut sender);
    }
    assert!(restore_points(&mut hosts, sender) == [whole]);
    hosts.assert_same();
}

fn empty_files(hosts: &Hosts, numbers: Range<u32>) {
    for number in numbers {
        File::create(hosts.path(&format!("original/{number}"))).unwrap();
    }
}

#[test]
fn truncation_over_many_cuts_leaves_one_point_with_all_content() {
    let (mut hosts, mut sender, whole) = start(300);
    for numbers in [0..1, 1..40, 40..80, 80..120] {
        empty_files(&hosts, numbers);
        make_cut(&mut sender);
    }
    assert!(restore_points(&mut hosts, sender) == [whole]);
    hosts.assert_same();
}

#[test]
fn truncation_of_the_largest_file_leaves_a_point() {
    let (mut hosts, mut sender, _) = start(3);
    let table = write_blocks(&hosts.path("original/table"), 50);
    make_cut(&mut sender);
    let whole = hosts.describe_copy();
    table.set_len(BLOCK).unwrap();
    make_cut(&mut sender);
    assert!(restore_points(&mut hosts, sender) == [whole]);
}

#[test]
fn routine_truncations_do_not_use_up_the_points_of_deletions() {
    let (hosts, mut sender, _) = start(1);
    for _ in 0..6 {
        empty_files(&hosts, 0..1);
        make_cut(&mut sender);
        hosts.group_copy.apply_journal();
        create_files(&hosts, 0..1);
        make_cut(&mut sender);
        // This cut follows the receiver's work on the last one.
        make_cut(&mut sender);
        hosts.group_copy.apply_journal();
    }
    let before = hosts.group_copy.points().unwrap().len();
    delete_files(&hosts, 0..1);
    make_cut(&mut sender);
    hosts.group_copy.apply_journal();
    assert_eq!(hosts.group_copy.points().unwrap().len(), before + 1);
}

#[test]
fn files_that_are_rewritten_within_a_cut_leave_no_point() {
    let (mut hosts, mut sender, _) = start(120);
    empty_files(&hosts, 0..120);
    sender.send_changes().unwrap();
    create_files(&hosts, 0..120);
    make_cut(&mut sender);
    assert_eq!(restore_points(&mut hosts, sender).len(), 0);
}

#[test]
fn truncation_that_waits_in_the_journal_counts_once() {
    let (mut hosts, mut sender, _) = start(10);
    for _ in 0..4 {
        let_stamps_settle();
        empty_files(&hosts, 0..3);
        make_cut(&mut sender);
    }
    assert_eq!(restore_points(&mut hosts, sender).len(), 0);
}

#[test]
fn temporary_files_do_not_hide_a_slow_deletion() {
    let (mut hosts, mut sender, whole) = start(300);
    for step in 0..4 {
        write_blocks(&hosts.path("original/upload"), 50);
        sender.send_changes().unwrap();
        fs::remove_file(hosts.path("original/upload")).unwrap();
        delete_files(&hosts, 30 * step..30 * (step + 1));
        make_cut(&mut sender);
    }
    assert!(restore_points(&mut hosts, sender) == [whole]);
}

#[test]
fn deletion_of_the_only_file_leaves_a_point() {
    let (mut hosts, mut sender, whole) = start(1);
    delete_files(&hosts, 0..1);
    make_cut(&mut sender);
    assert_eq!(restore_points(&mut hosts, sender), [whole]);
}

#[test]
fn deletion_while_the_standby_is_away_leaves_a_point() {
    let (mut hosts, sender, whole) = start(300);
    drop(sender);
    hosts.restart();
    delete_files(&hosts, 0..120);
    let mut sender = hosts.connect();
    make_cut(&mut sender);
    assert!(restore_points(&mut hosts, sender) == [whole]);
}

#[test]
fn small_deletion_leaves_no_point() {
    let (mut hosts, mut sender, _) = start(50);
    delete_files(&hosts, 0..5);
    make_cut(&mut sender);
    assert_eq!(restore_points(&mut hosts, sender), []);
    hosts.assert_same();
}

#[test]
fn small_deletion_leaves_a_point_if_the_root_vanishes_next() {
    let (mut hosts, mut sender, whole) = start(50);
    delete_files(&hosts, 0..5);
    make_cut(&mut sender);
    fs::remove_dir_all(hosts.path("original")).unwrap();
    try_cut(&mut sender).unwrap_err();
    assert!(restore_points(&mut hosts, sender) == [whole]);
}

#[test]
fn deletion_during_a_save_keeps_the_cuts_before_it() {
    let (mut hosts, mut sender, _) = start(200);
    let saving = hosts.group_copy.hold();
    create_files(&hosts, 200..210);
    make_cut(&mut sender);
    let whole = describe(&hosts.path("original"));
    delete_files(&hosts, 0..210);
    make_cut(&mut sender);
    drop(saving);
    assert!(restore_points(&mut hosts, sender) == [whole]);
}

#[test]
fn deletion_waits_for_its_point_across_a_failed_save_and_a_restart() {
    let (mut hosts, mut sender, whole) = start(200);
    fs::write(hosts.group_copy.history_folder(), "in the way").unwrap();
    delete_files(&hosts, 0..200);
    make_cut(&mut sender);
    drop(sender);
    hosts.restart();
    hosts.connect_for(u64::MAX, Idle(Vec::new())).unwrap_err();

    fs::remove_file(hosts.group_copy.history_folder()).unwrap();
    let sender = hosts.connect();
    assert!(restore_points(&mut hosts, sender) == [whole]);
    hosts.assert_same();
}

#[test]
fn routine_deletions_get_five_points_a_day_and_a_larger_one_gets_another() {
    let (mut hosts, mut sender, _) = start(400);
    for _ in 0..7 {
        delete_files(&hosts, 0..100);
        make_cut(&mut sender);
        hosts.group_copy.apply_journal();
        create_files(&hosts, 0..100);
        make_cut(&mut sender);
    }
    assert_eq!(hosts.group_copy.points().unwrap().len(), 5);

    let whole = describe(&hosts.path("original"));
    delete_files(&hosts, 0..400);
    make_cut(&mut sender);
    assert!(restore_points(&mut hosts, sender)[5..] == [whole]);
}

#[test]
fn broken_history_does_not_keep_the_copy_from_a_promotion() {
    let (mut hosts, mut sender, _) = start(200);
    fs::write(hosts.group_copy.history_folder(), "in the way").unwrap();
    delete_files(&hosts, 0..100);
    make_cut(&mut sender);
    drop(sender);
    hosts.restart();
    hosts.group_copy.seal().unwrap();
    hosts.assert_same();
}

#[test]
fn writes_to_another_root_do_not_split_a_deletion() {
    let mut hosts = Hosts::new();
    hosts.suffixes = &["", "2"];
    fs::create_dir(hosts.path("original2")).unwrap();
    create_files(&hosts, 0..400);
    let mut sender = hosts.connect();
    make_cut(&mut sender);

    for step in 0..4 {
        delete_files(&hosts, 100 * step..100 * (step + 1));
        write_blocks(&hosts.path(&format!("original2/{step}")), 200);
        make_cut(&mut sender);
        hosts.group_copy.apply_journal();
    }
    assert_eq!(hosts.group_copy.points().unwrap().len(), 1);
    hosts.group_copy.save_before_deletion().unwrap();
    assert!(hosts.group_copy.find_unfinished_deletion().unwrap().has_later_writes);
}

#[test]
fn cuts_that_are_reserved_during_a_save_become_points_without_later_changes() {
    let (mut hosts, mut sender, _) = start(10);
    let copy = Arc::clone(&hosts.group_copy);
    let held = copy.hold();
    let mut reserved = Vec::new();
    for number in 10..12 {
        create_files(&hosts, number..number + 1);
        make_cut(&mut sender);
        copy.reserve_cut(dunlin_gossip::model::UpdateId(number.into())).unwrap();
        reserved.push(describe(&hosts.path("original")));
    }
    drop(held);
    delete_files(&hosts, 0..1);
    make_cut(&mut sender);

    copy.save_reserved().unwrap();
    let points = restore_points(&mut hosts, sender);
    assert!(reserved.iter().all(|tree| points.contains(tree)));
    hosts.assert_same();
}
