//! Tests single copies, from the first byte to their installation.

use std::assert_matches;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use rustix::fs::{CWD, FileType, Mode};

use super::*;
use crate::wire::{Command, Kind};
use crate::write_events::ways::MappedFile;

#[test]
fn broken_transfer_continues_where_it_stopped() {
    let mut hosts = Hosts::new();
    write_blocks(&hosts.path("original/table"), 100);
    let broken = hosts.connect_for(80 * BLOCK, Idle(Vec::new())).unwrap().send_changes();
    assert!(broken.is_err());
    hosts.connect().finish().unwrap();
    assert!(hosts.sent() < 22 * BLOCK, "{}", hosts.sent());
    hosts.assert_same();
}

#[test]
fn holes_stay_holes() {
    let mut hosts = Hosts::new();
    File::create(hosts.path("original/disk")).unwrap().write_all_at(b"end", 1 << 40).unwrap();
    hosts.connect().finish().unwrap();
    let copy = fs::metadata(hosts.copy().join("disk")).unwrap();
    assert_eq!((copy.len(), copy.blocks() * 512 <= BLOCK), ((1 << 40) + 3, true));
}

#[test]
fn single_file_is_copied() {
    let mut hosts = Hosts::new();
    fs::remove_dir(hosts.path("original")).unwrap();
    fs::write(hosts.path("original"), "{}").unwrap();
    let mut sender = hosts.connect();
    sender.send_changes().unwrap();
    fs::write(hosts.path("original"), "{\"a\": 1}").unwrap();
    sender.finish().unwrap();
    hosts.assert_same();
}

#[test]
fn folder_that_becomes_a_link_leads_nowhere_on_either_side() {
    let mut hosts = Hosts::new();
    fs::create_dir_all(hosts.path("original/a")).unwrap();
    fs::create_dir(hosts.path("outside")).unwrap();
    fs::write(hosts.path("original/a/file"), "inside").unwrap();
    fs::write(hosts.path("outside/file"), "outside").unwrap();
    let outside = describe(&hosts.path("outside"));
    let mut sender = hosts.connect();
    sender.send_changes().unwrap();
    fs::remove_dir_all(hosts.path("original/a")).unwrap();
    symlink(hosts.path("outside"), hosts.path("original/a")).unwrap();
    sender.finish().unwrap();
    hosts.assert_same();
    assert_eq!(describe(&hosts.path("outside")), outside);
}

/// Calls a function before the first write.
struct Intruder<F>(UnixStream, Option<F>);

impl<F: FnOnce()> Write for Intruder<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(intrude) = self.1.take_if(|_| bytes.len() > 1_000) {
            intrude();
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn write_during_the_last_pass_fails_the_copy() {
    let mut hosts = Hosts::new();
    let file = write_blocks(&hosts.path("original/table"), 40);
    let_stamps_settle();
    let stream = hosts.listen();
    let output = Intruder(stream.try_clone().unwrap(), Some(move || file.write_all_at(b"x", 0).unwrap()));
    let sender = hosts.start(Channel::new(stream, output), Idle(Vec::new())).unwrap();
    assert_matches!(sender.finish(), Err(CopyError::Changed(_)));
}

#[test]
fn copy_with_a_foreign_file_is_not_sealed() {
    let mut hosts = Hosts::new();
    fs::write(hosts.path("original/file"), "a").unwrap();
    let mut sender = hosts.connect();
    make_cut(&mut sender);
    fs::write(hosts.copy().join("stranger"), "b").unwrap();
    assert_matches!(sender.finish(), Err(CopyError::Mismatch(_)));
}

#[test]
fn install_keeps_other_data_and_can_be_repeated() {
    let mut hosts = Hosts::new();
    fs::write(hosts.path("original/file"), "new").unwrap();
    hosts.connect().finish().unwrap();
    let id = hosts.group_copy.seal().unwrap().members[0].id;
    let [staging, destination, aside] = ["standby/staging", "destination", "aside"].map(|name| hosts.path(name));
    fs::create_dir(&destination).unwrap();
    fs::write(destination.join("file"), "old").unwrap();
    assert_matches!(install(&staging, id, &destination, &Parents::default(), None), Err(CopyError::Occupied(_)));
    for _ in 0..2 {
        assert!(install(&staging, id, &destination, &Parents::default(), Some(&aside)).unwrap());
        assert_eq!(describe(&destination), describe(&hosts.path("original")));
        assert_eq!(fs::read_to_string(aside.join("file")).unwrap(), "old");
    }
    assert!(!staging.exists());
}

#[test]
fn new_folder_at_the_destination_is_not_taken_for_a_lost_copy() {
    let mut hosts = Hosts::new();
    hosts.connect().finish().unwrap();
    let id = hosts.group_copy.seal().unwrap().members[0].id;
    let_stamps_settle();
    fs::remove_dir(hosts.copy()).unwrap();
    fs::create_dir(hosts.path("destination")).unwrap();
    let installed = install(&hosts.path("standby/staging"), id, &hosts.path("destination"), &Parents::default(), None);
    assert_matches!(installed, Err(CopyError::Lost(_)));
}

#[test]
fn destination_on_another_mount_is_found_beforehand() {
    let hosts = Hosts::new();
    let staging = hosts.path("staging");
    for destination in ["original", "missing/below"] {
        check_destination(&staging, &hosts.path(destination)).unwrap();
    }
    assert_eq!(fs::read_dir(hosts.folder.path()).unwrap().count(), 1, "nothing is left behind");
    for destination in ["/proc", "/proc/missing"] {
        assert_matches!(check_destination(&staging, Path::new(destination)), Err(CopyError::OtherMount(_)));
    }
}

#[test]
fn concurrent_checks_of_destinations_in_one_folder_all_succeed() {
    let hosts = Hosts::new();
    thread::scope(|scope| {
        for group in 0..8 {
            let staging = hosts.path(&format!("staging-{group}"));
            let destination = hosts.path(&format!("volume-{group}/_data"));
            scope.spawn(move || {
                for _ in 0..500 {
                    check_destination(&staging, &destination).unwrap();
                }
            });
        }
    });
    assert_eq!(fs::read_dir(hosts.folder.path()).unwrap().count(), 1, "nothing is left behind");
}

#[test]
fn file_with_many_names_counts_once() {
    let mut hosts = Hosts::new();
    write_blocks(&hosts.path("original/a"), 2);
    fs::hard_link(hosts.path("original/a"), hosts.path("original/b")).unwrap();
    let _sender = hosts.connect();
    assert_eq!(hosts.progress.bytes(), (0, 2 * BLOCK));
}

#[test]
fn write_to_a_page_that_was_mapped_and_dirty_reaches_the_copy() {
    if lacks_root("write_to_a_page_that_was_mapped_and_dirty_reaches_the_copy") {
        return;
    }
    let mut hosts = Hosts::new();
    let mut mapped = MappedFile::new(&write_blocks(&hosts.path("original/mapped"), 1));
    mapped.write(0, &[1]);
    let_stamps_settle();
    let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
    make_cut(&mut sender);
    mapped.write(0, &[2]);
    make_cut(&mut sender);
    hosts.assert_same();
    mapped.write(0, &[3]);
    drop(mapped);
    sender.finish().unwrap();
    hosts.assert_same();
}

#[test]
fn write_through_a_mapping_that_is_read_only_at_each_cut_reaches_the_copy() {
    if lacks_root("write_through_a_mapping_that_is_read_only_at_each_cut_reaches_the_copy") {
        return;
    }
    let mut hosts = Hosts::new();
    let mut mapped = MappedFile::new(&write_blocks(&hosts.path("original/mapped"), 1));
    let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
    for text in ["makes the page dirty", "has no event", "nor has this"] {
        mapped.set_writable(true);
        mapped.write(0, text.as_bytes());
        mapped.set_writable(false);
        let_stamps_settle();
        make_cut(&mut sender);
        hosts.assert_same();
    }
}

#[test]
fn receiver_writes_nothing_outside_its_staging_folder() {
    let mut hosts = Hosts::new();
    fs::create_dir(hosts.path("outside")).unwrap();
    fs::write(hosts.path("outside/file"), "outside").unwrap();
    let outside = describe(&hosts.path("outside"));
    for path in [Path::new("link/file"), Path::new("../../../outside/file"), &hosts.path("outside/file")] {
        let link = Command::HardLink { path: Path::new("name").into(), original: path.into(), names: 2 };
        for command in [Command::Open(path.into(), Kind::File { size: 1 }), Command::Remove(path.into()), link] {
            let mut channel = open_channel(hosts.listen());
            channel.read_reply().unwrap();
            let target = hosts.path("outside").into_os_string().into_encoded_bytes();
            channel.queue(&Command::Open(Path::new("").into(), Kind::Folder), &[]);
            channel.queue(&Command::Open(Path::new("link").into(), Kind::Link { target }), &[]);
            channel.send_now(&command).unwrap();
            assert_matches!(channel.read_reply(), Err(CopyError::Peer(_)), "{path:?}");
            assert_eq!(describe(&hosts.path("outside")), outside, "{path:?}");
        }
    }
}

#[test]
fn links_pipes_and_odd_names_are_copied_as_they_are() {
    let mut hosts = Hosts::new();
    let original = hosts.path("original");
    fs::write(hosts.path("outside"), "outside").unwrap();
    let outside = describe(&hosts.path("outside"));
    let mut sender = hosts.connect();
    make_cut(&mut sender);
    symlink(hosts.path("outside"), original.join("link")).unwrap();
    symlink("loop", original.join("loop")).unwrap();
    rustix::fs::mknodat(CWD, original.join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    for name in [&b"..."[..], b"\xff\n", b"-rf *", b"a\\b", &[b'x'; 255]] {
        fs::write(original.join(OsStr::from_bytes(name)), name).unwrap();
    }
    make_cut(&mut sender);
    hosts.assert_same();
    for name in ["link", "pipe"] {
        fs::hard_link(original.join(name), original.join(format!("{name} 2"))).unwrap();
        fs::hard_link(original.join(name), original.join(format!("{name} 3"))).unwrap();
    }
    make_cut(&mut sender);
    hosts.assert_same();
    for name in ["link", "pipe"] {
        fs::remove_file(original.join(name)).unwrap();
        fs::write(original.join(name), "inside").unwrap();
    }
    sender.finish().unwrap();
    hosts.assert_same();
    assert_eq!(describe(&hosts.path("outside")), outside);
}

#[test]
fn copy_is_not_cleared_during_a_stream() {
    let mut hosts = Hosts::new();
    let _sender = hosts.connect();
    assert_matches!(hosts.group_copy.clear(), Err(CopyError::Busy));
}

#[test]
fn copy_follows_its_staging_folder_to_another_parent_and_stays_whole() {
    let mut hosts = Hosts::new();
    write_blocks(&hosts.path("original/table"), 4);
    make_cut(&mut hosts.connect());
    hosts.join();

    let staging = hosts.path("elsewhere/staging");
    let root = CopiedRoot { staging: staging.clone(), ..hosts.group_copy.cut().unwrap().members[0].root.clone() };
    let (near, far) = UnixStream::pair().unwrap();
    drop(near);
    hosts.group_copy.receive(&[root], None, open_channel(far), |_| Ok(())).unwrap_err();

    hosts.restart();
    assert_eq!(hosts.group_copy.seal().unwrap().members[0].root.staging, staging);
    assert_eq!(describe(&staging.join("data")), describe(&hosts.path("original")));
    assert!(!hosts.path("standby/staging").exists());
}

#[test]
fn old_copy_is_replaceable_only_by_its_group_once_saved_and_while_unchanged() {
    if lacks_root("old_copy_is_replaceable_only_by_its_group_once_saved_and_while_unchanged") {
        return;
    }
    let hosts = Hosts::new();
    let place = hosts.path("original");
    let [group, other] = [1, 2].map(dunlin_gossip::model::GroupId);
    fs::write(place.join("rows"), "one").unwrap();
    old_copy::write_note(&place, "moved").unwrap();
    assert!(!old_copy::is_replaceable(&place, group));

    old_copy::record_saved(&place, group).unwrap();
    assert!(old_copy::is_replaceable(&place, group));
    assert!(!old_copy::is_replaceable(&place, other));

    let_stamps_settle();
    fs::write(place.join("rows"), "two").unwrap();
    assert!(!old_copy::is_replaceable(&place, group));
    old_copy::record_saved(&place, group).unwrap();
    assert!(!old_copy::is_replaceable(&place, group), "the new home never got that edit");
}

#[test]
fn checkout_is_part_of_the_copy_only_while_that_has_each_of_its_files() {
    let mut hosts = Hosts::new();
    fs::create_dir(hosts.path("checkout")).unwrap();
    for path in ["original/rows", "original/settings", "checkout/settings"] {
        fs::write(hosts.path(path), "one").unwrap();
    }
    make_cut(&mut hosts.connect());
    let is_part = || old_copy::is_part_of_copy(&hosts.path("checkout"), &hosts.path("standby/staging"));
    assert!(is_part());

    fs::write(hosts.path("checkout/rows"), "two").unwrap();
    assert!(!is_part());
    fs::rename(hosts.path("checkout/rows"), hosts.path("checkout/own")).unwrap();
    assert!(!is_part());
}
