//! Tests the marks of a folder that stays unchanged beside a busy one.

use std::assert_matches;

use super::*;
use crate::root::write_mark;
use crate::tree::{Entry, stamp_of};

/// Runs a test after the first cut of `original` and `original2`.
fn with_two_roots(name: &str, test: impl FnOnce(&Hosts, &mut Sender)) {
    if lacks_root(name) {
        return;
    }
    let mut hosts = Hosts::new();
    hosts.suffixes = &["", "2"];
    fs::create_dir(hosts.path("original2")).unwrap();
    hosts.branch_off(1);
    let mut sender = hosts.connect();
    make_cut(&mut sender);
    test(&hosts, &mut sender);
}

fn add_and_cut(hosts: &Hosts, sender: &mut Sender, path: &str) {
    fs::write(hosts.path(path), "row").unwrap();
    make_cut(sender);
}

fn read_mark_for_offer(hosts: &Hosts) -> u64 {
    write_owed_mark(&hosts.path("marked/owed/data2"), None).unwrap();
    find_mark(&hosts.path("original2")).unwrap().number
}

#[test]
fn idle_folder_is_untouched_until_an_offer_needs_its_mark() {
    with_two_roots("idle_folder_is_untouched_until_an_offer_needs_its_mark", |hosts, sender| {
        let read_stamp = || stamp_of(&Entry::open_root(&hosts.path("original2")).unwrap());
        let before = read_stamp();
        let_stamps_settle();
        add_and_cut(hosts, sender, "original/a");
        assert_eq!(read_stamp(), before);
        assert_eq!(read_mark_for_offer(hosts), 2);

        add_and_cut(hosts, sender, "original/b");
        assert_eq!(read_mark_for_offer(hosts), 3);
    });
}

#[test]
fn snapshot_from_before_a_change_does_not_get_the_mark_of_the_last_cut() {
    with_two_roots("snapshot_from_before_a_change_does_not_get_the_mark_of_the_last_cut", |hosts, sender| {
        add_and_cut(hosts, sender, "original/a");
        add_and_cut(hosts, sender, "original2/a");
        add_and_cut(hosts, sender, "original/b");
        write_mark(&Entry::open_root(&hosts.path("original2")).unwrap(), &hosts.lineage.mark_at(1)).unwrap();
        assert_eq!(read_mark_for_offer(hosts), 1);
        assert_matches!(try_cut(sender), Err(CopyError::Replaced(_)));
    });
}

#[test]
fn idle_folder_gets_the_mark_of_a_single_file_that_changes_on_its_disk() {
    if lacks_root("idle_folder_gets_the_mark_of_a_single_file_that_changes_on_its_disk") {
        return;
    }
    let mut hosts = Hosts::new();
    hosts.suffixes = &["", "2"];
    fs::write(hosts.path("original2"), "").unwrap();
    hosts.branch_off(1);
    let mut sender = hosts.connect();
    make_cut(&mut sender);

    // Otherwise a snapshot of that disk from before the write would have the mark of the last cut.
    add_and_cut(&hosts, &mut sender, "original2");
    assert_eq!(find_mark(&hosts.path("original")).unwrap().number, 2);
}

#[test]
fn idle_folder_is_untouched_if_a_busier_one_can_take_the_mark_of_a_single_file() {
    if lacks_root("idle_folder_is_untouched_if_a_busier_one_can_take_the_mark_of_a_single_file") {
        return;
    }
    for (busy, idle) in [("original", "original3"), ("original3", "original")] {
        let mut hosts = Hosts::new();
        hosts.suffixes = &["", "2", "3"];
        fs::write(hosts.path("original2"), "").unwrap();
        fs::create_dir(hosts.path("original3")).unwrap();
        hosts.branch_off(1);
        let mut sender = hosts.connect();
        make_cut(&mut sender);
        let read_marks = || [busy, idle].map(|folder| find_mark(&hosts.path(folder)).unwrap().number);

        fs::write(hosts.path(&format!("{busy}/a")), "row").unwrap();
        add_and_cut(&hosts, &mut sender, "original2");
        assert_eq!(read_marks(), [2, 1], "the busy folder changes with the file");

        fs::write(hosts.path("original2"), "two rows").unwrap();
        make_cut(&mut sender);
        assert_eq!(read_marks(), [3, 1], "the file changes alone");
    }
}
