//! Tests what a stream of cuts costs, marks and saves.

use std::assert_matches;

use super::*;
use crate::root::write_mark;
use crate::tree::Entry;

#[test]
fn changed_page_of_a_large_file_costs_one_block() {
    for follows_from in [None, Some(BLOCK)] {
        let mut hosts = Hosts::new();
        let file = write_blocks(&hosts.path("original/table"), 500);
        let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
        sender.follows_from = follows_from;
        make_cut(&mut sender);
        let before = hosts.sent();
        file.write_all_at(&[8; 8_192], 40 * BLOCK).unwrap();
        make_cut(&mut sender);
        assert!(hosts.sent() - before < BLOCK + 500, "{}", hosts.sent() - before);
        hosts.assert_same();
    }
}

#[test]
fn last_cut_rereads_the_followed_files_that_were_written_and_no_others() {
    if lacks_root("last_cut_rereads_the_followed_files_that_were_written_and_no_others") {
        return;
    }
    let mut hosts = Hosts::new();
    let busy = write_blocks(&hosts.path("original/busy"), 100);
    let _idle = write_blocks(&hosts.path("original/idle"), 300);
    let_stamps_settle();
    let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
    sender.follows_from = Some(BLOCK);
    make_cut(&mut sender);
    // Other tests make the kernel lose events, and the sender then reads the file whole.
    let mut unproven = (0..100).map(|row| {
        busy.write_all_at(&[row], 7 * BLOCK).unwrap();
        make_cut(&mut sender);
        sender.count_unproven_bytes()
    });
    assert_eq!(unproven.find(|bytes| *bytes > 0), Some(100 * BLOCK));
    sender.sync().unwrap();
    busy.write_all_at(b"last row", 9 * BLOCK).unwrap();
    sender.finish().unwrap();
    hosts.assert_same();
}

#[test]
fn cut_after_a_sync_is_not_dated_into_the_future() {
    let mut hosts = Hosts::new();
    let mut sender = hosts.connect();
    make_cut(&mut sender);
    let_stamps_settle();
    sender.sync().unwrap();
    make_cut(&mut sender);
    assert!(hosts.group_copy.cut().unwrap().at <= now());
}

#[test]
fn text_travels_compressed_in_a_first_copy_and_through_the_journal() {
    let mut hosts = Hosts::new();
    let mut sender = hosts.connect();
    for word in ["first", "second"] {
        let text: String = (0..50_000).map(|row| format!("{word} row number {row:8}\n")).collect();
        fs::write(hosts.path("original/table"), &text).unwrap();
        let before = hosts.sent();
        make_cut(&mut sender);
        assert!(hosts.sent() - before < text.len() as u64 / 4, "{word}: {}", hosts.sent() - before);
        hosts.assert_same();
    }
}

#[test]
fn idle_cut_is_empty_and_writes_nothing() {
    let mut hosts = Hosts::new();
    let _open = write_blocks(&hosts.path("original/table"), 3);
    let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
    assert!(!make_cut(&mut sender).is_empty);
    hosts.assert_same();
    let first = hosts.group_copy.cut().unwrap();
    let read_stamps = || {
        let root = Entry::open_root(hosts.folder.path()).unwrap();
        tree::Summary::of(&root, Path::new("")).unwrap().stamps()
    };
    let before = read_stamps();
    let_stamps_settle();
    let idle = make_cut(&mut sender);
    assert!(idle.is_empty);
    assert_eq!(idle.frozen_for, Duration::ZERO);
    assert_eq!(read_stamps(), before);
    assert!(!sender.has_changes());
    let last = hosts.group_copy.cut().unwrap();
    assert_eq!((last.number, last.changed_at), (first.number, first.changed_at));
    assert!(last.at > first.at);
}

#[test]
fn idle_cut_is_not_sent_soon_after_another() {
    let mut hosts = Hosts::new();
    let mut sender = hosts.connect();
    sender.quiet = Duration::MAX;
    make_cut(&mut sender);
    let_stamps_settle();
    make_cut(&mut sender);
    let sent = hosts.sent();
    assert!(make_cut(&mut sender).is_empty);
    assert_eq!(hosts.sent(), sent);
    fs::write(hosts.path("original/file"), "new").unwrap();
    make_cut(&mut sender);
    hosts.assert_same();
}

#[test]
fn mark_follows_the_cuts_and_reaches_the_sealed_copy() {
    if lacks_root("mark_follows_the_cuts_and_reaches_the_sealed_copy") {
        return;
    }
    let mut hosts = Hosts::new();
    let original = hosts.path("original");
    let read_mark = |path: &Path| examine(path, None).unwrap().mark;
    assert_eq!(read_mark(&original), None);
    for number in 1..=2 {
        hosts.branch_off(number);
        let mut sender = hosts.connect();
        make_cut(&mut sender);
        fs::write(original.join("file"), [number as u8]).unwrap();
        make_cut(&mut sender);
        assert_eq!(read_mark(&original), Some(hosts.lineage.mark_at(2 * number)));
        assert_eq!(hosts.group_copy.cut().unwrap().number, 2 * number);
    }
    hosts.restart();

    // A stream of other data ends before its first cut.
    hosts.lineage = Default::default();
    drop(hosts.connect());
    hosts.restart();
    hosts.group_copy.seal().unwrap();
    assert_eq!(read_mark(&hosts.copy()), read_mark(&original));
}

#[test]
fn stream_ends_if_the_one_before_has_made_a_cut_since_its_offer() {
    if lacks_root("stream_ends_if_the_one_before_has_made_a_cut_since_its_offer") {
        return;
    }
    let mut hosts = Hosts::new();
    hosts.branch_off(1);
    let mut sender = hosts.connect();
    hosts.branch_off(2);
    write_mark(&Entry::open_root(&hosts.path("original")).unwrap(), &hosts.lineage.mark_at(1)).unwrap();
    assert_matches!(sender.cut(), Err(CopyError::Busy));
}

#[test]
fn replaced_root_ends_the_stream_and_the_copy_stays() {
    let mut hosts = Hosts::new();
    fs::write(hosts.path("original/file"), "a").unwrap();
    let mut sender = hosts.connect();
    make_cut(&mut sender);
    let last = describe(&hosts.path("original"));
    let_stamps_settle();
    fs::remove_dir_all(hosts.path("original")).unwrap();
    fs::create_dir(hosts.path("original")).unwrap();
    assert_matches!(sender.cut(), Err(CopyError::Replaced(_)));
    assert_eq!(hosts.describe_copy(), last);
}

#[test]
fn root_file_with_another_name_may_be_replaced() {
    let mut hosts = Hosts::new();
    fs::remove_dir(hosts.path("original")).unwrap();
    fs::write(hosts.path("backup"), "old").unwrap();
    fs::hard_link(hosts.path("backup"), hosts.path("original")).unwrap();
    let mut sender = hosts.connect();
    make_cut(&mut sender);
    let_stamps_settle();
    fs::write(hosts.path("edited"), "new").unwrap();
    fs::rename(hosts.path("edited"), hosts.path("original")).unwrap();
    sender.finish().unwrap();
    hosts.assert_same();
}

#[test]
fn changes_beyond_the_queue_of_events_reach_the_copy() {
    let Ok(limit) = fs::read_to_string("/proc/sys/fs/fanotify/max_queued_events") else { return };
    let mut hosts = Hosts::new();
    let original = hosts.path("original");
    fs::create_dir_all(original.join("deep/below")).unwrap();
    let file = write_blocks(&original.join("deep/below/table"), 2);
    fs::write(original.join("0"), "a").unwrap();
    let_stamps_settle();
    let mut sender = hosts.connect();
    make_cut(&mut sender);
    for name in 0..limit.trim().parse::<u32>().unwrap() + 1 {
        fs::rename(original.join(name.to_string()), original.join((name + 1).to_string())).unwrap();
    }
    file.write_all_at(b"lost", BLOCK).unwrap();
    fs::create_dir(original.join("deep/new")).unwrap();
    make_cut(&mut sender);
    hosts.assert_same();
    fs::write(original.join("deep/new/file"), "b").unwrap();
    make_cut(&mut sender);
    hosts.assert_same();
}

#[test]
fn large_followed_file_is_read_whole_after_the_freeze_that_asks_for_it() {
    if lacks_root("large_followed_file_is_read_whole_after_the_freeze_that_asks_for_it") {
        return;
    }
    let mut hosts = Hosts::new();
    let file = write_blocks(&hosts.path("original/table"), 3);
    file.set_len(40 << 20).unwrap();
    let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
    assert_eq!(sender.cut().unwrap().moment, None);
    assert!(hosts.group_copy.cut().is_none());
    file.write_all_at(b"x", BLOCK).unwrap();
    make_cut(&mut sender);
    hosts.assert_same();
}

#[test]
fn root_joins_a_group_with_its_first_cut_and_leaves_with_its_copy() {
    let mut hosts = Hosts::new();
    let [original, second] = ["original", "original2"].map(|name| hosts.path(name));
    let mut rng = rand::SeedableRng::seed_from_u64(2);
    let mut change_both = || [&original, &second].map(|root| model::change_some(root, &mut rng, 200));
    fs::create_dir(&second).unwrap();
    change_both();
    make_cut(&mut hosts.connect());
    let last = describe(&original);
    hosts.suffixes = &["2", ""];
    change_both();
    hosts.connect().send_changes().unwrap();
    hosts.restart();
    assert_eq!(hosts.group_copy.cut().unwrap().members.len(), 1);
    assert_eq!(hosts.describe_copy(), last);
    let mut sender = hosts.connect();
    for _ in 0..4 {
        change_both();
        make_cut(&mut sender);
        hosts.assert_same();
        assert_eq!(describe(&hosts.path("standby/staging2/data")), describe(&second));
    }
    drop(sender);
    hosts.suffixes = &[""];
    hosts.connect().finish().unwrap();
    assert!(!hosts.path("standby/staging2").exists());
}

#[test]
fn absorbed_data_is_no_cut_and_is_not_sent_again() {
    let mut hosts = Hosts::new();
    fs::create_dir(hosts.path("old")).unwrap();
    for path in ["old/table", "old/gone", "original/table"] {
        write_blocks(&hosts.path(path), 10);
    }
    hosts.group_copy.absorb(&hosts.path("old"), &hosts.path("standby/staging")).unwrap();
    assert_matches!(hosts.group_copy.seal(), Err(CopyError::Incomplete));
    hosts.connect().finish().unwrap();
    assert!(hosts.sent() < BLOCK, "{}", hosts.sent());
    hosts.assert_same();
}

#[test]
fn point_that_is_saved_while_cuts_go_on_restores_one_cut() {
    let mut hosts = Hosts::new();
    let original = hosts.path("original");
    let mut rng = rand::SeedableRng::seed_from_u64(1);
    model::change_some(&original, &mut rng, 400);
    let mut sender = hosts.connect();
    make_cut(&mut sender);
    let mut cuts = vec![describe(&original)];
    let points = thread::scope(|scope| {
        let saving = scope.spawn(|| [(); 3].map(|()| hosts.group_copy.save_point(PointKind::Hourly).unwrap()));
        while !saving.is_finished() {
            model::change_some(&original, &mut rng, 20);
            make_cut(&mut sender);
            cuts.push(describe(&original));
        }
        saving.join().unwrap()
    });
    hosts.assert_same();
    for point in points {
        let mut third = Hosts::new();
        hosts.group_copy.send_point(&point.id, &point.volumes, open_channel(third.listen())).unwrap();
        assert!(cuts.contains(&third.describe_copy()));
    }
}

#[test]
fn point_replaces_the_rest_of_a_broken_stream() {
    let mut hosts = Hosts::new();
    fs::write(hosts.path("original/file"), "a").unwrap();
    hosts.connect().finish().unwrap();
    let point = hosts.group_copy.save_point(PointKind::Hourly).unwrap();
    let mut third = Hosts::new();
    fs::write(third.path("original/stranger"), "b").unwrap();
    third.connect().send_changes().unwrap();
    hosts.group_copy.send_point(&point.id, &point.volumes, open_channel(third.listen())).unwrap();
    assert_eq!(third.describe_copy(), hosts.describe_copy());
}

#[test]
fn copy_of_unprotected_data_is_saved_only_as_a_set_aside_point() {
    let mut hosts = Hosts::new();
    hosts.is_protected = false;
    fs::write(hosts.path("original/file"), "a").unwrap();
    hosts.connect().finish().unwrap();

    hosts.group_copy.save_cut(PointKind::Last).unwrap();
    assert_eq!(hosts.group_copy.points().unwrap(), []);

    hosts.group_copy.save_cut(PointKind::SetAside).unwrap();
    let saved = hosts.describe_copy();
    hosts.group_copy.clear().unwrap();
    let [point] = &hosts.group_copy.points().unwrap()[..] else { panic!("expected one point") };
    let mut third = Hosts::new();
    hosts.group_copy.send_point(&point.id, &point.volumes, open_channel(third.listen())).unwrap();
    assert_eq!(third.describe_copy(), saved);
}

#[test]
fn stream_ends_if_its_root_is_rolled_back() {
    if lacks_root("stream_ends_if_its_root_is_rolled_back") {
        return;
    }
    for is_written_again in [true, false] {
        let mut hosts = Hosts::new();
        let original = hosts.path("original");
        hosts.branch_off(1);
        let mut sender = hosts.connect();
        make_cut(&mut sender);
        fs::write(original.join("file"), "a").unwrap();
        make_cut(&mut sender);

        write_mark(&Entry::open_root(&original).unwrap(), &hosts.lineage.mark_at(1)).unwrap();
        if is_written_again {
            fs::write(original.join("file"), "b").unwrap();
        }
        assert_matches!(try_cut(&mut sender), Err(CopyError::Replaced(_)));
        assert_eq!(find_mark(&original), Some(hosts.lineage.mark_at(1)));
        assert_eq!(hosts.group_copy.cut().unwrap().number, 2);
    }
}

#[test]
fn cuts_do_not_count_on_from_the_highest_mark() {
    if lacks_root("cuts_do_not_count_on_from_the_highest_mark") {
        return;
    }
    let mut hosts = Hosts::new();
    let original = hosts.path("original");
    write_mark(&Entry::open_root(&original).unwrap(), &hosts.lineage.mark_at(u64::MAX / 2)).unwrap();
    hosts.branch_off(1);
    make_cut(&mut hosts.connect());
    assert_eq!(find_mark(&original), Some(hosts.lineage.mark_at(1)));
}
