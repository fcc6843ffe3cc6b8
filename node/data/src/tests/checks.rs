//! Tests that a check finds each kind of wrong copy, and nothing else.

use std::assert_matches;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use super::model::Load;
use super::*;
use crate::file_system::FileSystem;
use crate::tree::Entry;

/// Compares both sides whole, with a cut after each slice.
fn check(sender: &mut Sender) -> Result<(), CopyError> {
    sender.begin_check();
    while sender.is_checking() {
        sender.check_some()?;
        sender.cut()?;
    }
    Ok(())
}

/// Compares both sides once, without the cut that judges the suspects.
fn find_suspects(sender: &mut Sender) {
    sender.begin_check();
    while !sender.check_some().unwrap() {}
}

/// Copies `folder/table` and a link to it, whose stamps have settled.
fn copy_table() -> (Hosts, Sender) {
    let mut hosts = Hosts::new();
    fs::create_dir(hosts.path("original/folder")).unwrap();
    write_blocks(&hosts.path("original/folder/table"), 3);
    symlink("table", hosts.path("original/folder/link")).unwrap();
    let_stamps_settle();
    let mut sender = hosts.connect();
    make_cut(&mut sender);
    hosts.assert_same();
    (hosts, sender)
}

/// Changes a byte, and leaves the time of modification alone.
fn flip_byte(path: &Path) {
    let file = File::options().write(true).open(path).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(&[6], BLOCK + 1).unwrap();
    file.set_modified(modified).unwrap();
}

#[test]
fn check_finds_damage_of_the_copy_and_the_next_stream_repairs_it() {
    let damages: [fn(&Path); 4] = [
        flip_byte,
        |table| fs::remove_file(table).unwrap(),
        |table| fs::set_permissions(table, Permissions::from_mode(0o777)).unwrap(),
        |table| fs::write(table.with_file_name("stranger"), "").unwrap(),
    ];
    for damage in damages {
        let (mut hosts, mut sender) = copy_table();
        check(&mut sender).unwrap();
        damage(&hosts.copy().join("folder/table"));
        let found = check(&mut sender);
        assert_matches!(found, Err(CopyError::Damaged(_)));
        drop(sender);
        make_cut(&mut hosts.connect());
        hosts.assert_same();
    }
}

/// Copies a file that a process outside the writers has mapped, and then writes to it without an event or a new stamp.
fn write_unseen() -> (Hosts, Sender, impl Sized) {
    let mut hosts = Hosts::new();
    fs::create_dir(hosts.path("original/folder")).unwrap();
    let mut mapped = write_events::ways::MappedFile::new(&write_blocks(&hosts.path("original/folder/table"), 3));
    let mut sender = hosts.connect();
    // A sync of the disk makes the page clean, and the next write then changes the stamp.
    loop {
        mapped.write(BLOCK, &[1]);
        let_stamps_settle();
        File::options().write(true).open(hosts.path("original/folder/table")).unwrap();
        make_cut(&mut sender);
        let modified = fs::metadata(hosts.path("original/folder/table")).unwrap().modified().unwrap();
        mapped.write(BLOCK, &[2]);
        if fs::metadata(hosts.path("original/folder/table")).unwrap().modified().unwrap() == modified {
            return (hosts, sender, mapped);
        }
    }
}

#[test]
fn check_finds_a_write_that_the_sender_could_not_see() {
    let (hosts, mut sender, _mapped) = write_unseen();
    hosts.group_copy.save_point(PointKind::Hourly).unwrap();
    let found = check(&mut sender);

    // The sender trusts no stamp of a tmpfs, so it reads the file again and misses nothing.
    if !FileSystem::of(&Entry::open_root(&hosts.path("original")).unwrap()).unwrap().has_reliable_stamps() {
        found.unwrap();
        hosts.assert_same();
        return;
    }
    assert_matches!(found, Err(CopyError::MissedWrite(_)));
    assert!(hosts.group_copy.points().unwrap()[0].is_suspect);
}

#[test]
fn last_cut_has_a_write_that_only_a_check_has_seen() {
    let (hosts, mut sender, _mapped) = write_unseen();
    find_suspects(&mut sender);
    sender.finish().unwrap();
    hosts.assert_same();
}

#[test]
fn finding_of_a_check_survives_the_rename_of_its_folder() {
    let (hosts, mut sender, _mapped) = write_unseen();
    find_suspects(&mut sender);
    fs::rename(hosts.path("original/folder"), hosts.path("original/renamed")).unwrap();
    match try_cut(&mut sender) {
        // Without fanotify or reliable stamps, the sender reads the file again.
        Ok(_) => hosts.assert_same(),
        Err(error) => assert_matches!(error, CopyError::MissedWrite(_)),
    }
}

#[test]
fn folder_that_is_away_during_a_check_raises_no_alarm() {
    let (hosts, mut sender) = copy_table();
    fs::rename(hosts.path("original/folder"), hosts.path("original/away")).unwrap();
    fs::create_dir(hosts.path("original/folder")).unwrap();
    fs::write(hosts.path("original/folder/table"), "another").unwrap();
    find_suspects(&mut sender);
    fs::remove_dir_all(hosts.path("original/folder")).unwrap();
    fs::rename(hosts.path("original/away"), hosts.path("original/folder")).unwrap();
    make_cut(&mut sender);
    hosts.assert_same();
}

#[test]
fn check_waits_for_a_name_that_is_not_sent_yet() {
    let (hosts, mut sender) = copy_table();
    fs::hard_link(hosts.path("original/folder/table"), hosts.path("original/second")).unwrap();
    make_cut(&mut sender);
    fs::hard_link(hosts.path("original/folder/table"), hosts.path("original/third")).unwrap();
    sender.send_changes().unwrap();
    check(&mut sender).unwrap();
}

#[test]
fn check_raises_no_alarm_under_load() {
    for seed in 0..3 {
        let mut hosts = Hosts::new();
        let load = Load::new(&hosts);
        let mut sender = hosts.connect_with(load.clone());
        sender.follows_from = (seed % 3 == 1).then_some(BLOCK);
        if seed % 3 == 2 {
            sender.drop_watcher();
        }
        for round in 0..10 {
            load.run_during(10 * seed + round, || check(&mut sender)).unwrap();
        }
    }
}
