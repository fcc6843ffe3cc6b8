//! Tests that a standby refuses a cut that its disk cannot hold, and keeps the last one.

use std::assert_matches;
use std::ffi::CStr;
use std::process::Command;

use rustix::fs::XattrFlags;
use rustix::mount::{MountFlags, MountPropagationFlags};

use super::*;

/// Runs a test on a thread whose mounts end with it.
pub(super) fn with_own_mounts(name: &str, test: impl FnOnce(&mut Hosts) + Send) {
    if lacks_root(name) {
        return;
    }
    let mut hosts = Hosts::new();
    fs::create_dir(hosts.path("standby")).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            // SAFETY: the table of descriptors stays shared.
            unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNS) }.unwrap();
            rustix::mount::mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
            test(&mut hosts);
        });
    });
}

pub(super) fn mount_tmpfs(path: &Path, options: &CStr) {
    rustix::mount::mount("tmpfs", path, "tmpfs", MountFlags::empty(), options).unwrap();
}

/// Runs a test whose standby has a disk of 2 MiB.
fn with_small_disk(name: &str, test: impl FnOnce(&mut Hosts) + Send) {
    with_own_mounts(name, |hosts| {
        mount_tmpfs(&hosts.path("standby"), c"size=2m");
        test(hosts);
    });
}

/// Runs a test whose original is on a tmpfs, and whose standby has an ext4 with 256 inodes and blocks of 1 KiB.
fn with_ext4(name: &str, test: impl FnOnce(&mut Hosts) + Send) {
    with_own_mounts(name, |hosts| {
        let image = hosts.path("image");
        File::create(&image).unwrap().set_len(64 << 20).unwrap();
        assert!(
            Command::new("mke2fs")
                .args(["-qt", "ext4", "-N", "256", "-b", "1024"])
                .arg(&image)
                .status()
                .unwrap()
                .success()
        );
        assert!(Command::new("mount").arg("-oloop").arg(&image).arg(hosts.path("standby")).status().unwrap().success());
        mount_tmpfs(&hosts.path("original"), c"nr_inodes=0");
        test(hosts);
    });
}

/// Makes a change that the standby's ext4 must refuse with this reason.
fn assert_refused_by_ext4(name: &str, reason: &str, change: impl FnOnce(&Path) + Send) {
    with_ext4(name, |hosts| {
        let original = hosts.path("original");
        fs::write(original.join("a"), "old").unwrap();
        let mut sender = hosts.connect();
        make_cut(&mut sender);
        let last = describe(&original);

        fs::write(original.join("a"), "new").unwrap();
        fs::create_dir(original.join("b")).unwrap();
        change(&original.join("b/unfit"));
        let refusal = try_cut(&mut sender).unwrap_err().to_string();
        assert!(refusal.contains(reason), "{refusal}");
        drop(sender);
        hosts.restart();
        assert_eq!(hosts.describe_copy(), last);

        fs::remove_dir_all(original.join("b")).unwrap();
        make_cut(&mut hosts.connect());
        hosts.assert_same();
        assert_eq!(fs::read_dir(hosts.path("standby/staging")).unwrap().count(), 1, "a scratch entry is left");
    });
}

#[test]
fn cut_with_too_large_attributes_is_refused() {
    assert_refused_by_ext4("cut_with_too_large_attributes_is_refused", "cannot hold", |path| {
        fs::write(path, "").unwrap();
        rustix::fs::setxattr(path, "trusted.large", &[1; 10_000], XattrFlags::empty()).unwrap();
    });
}

#[test]
fn attributes_that_fit_replace_others_that_fit() {
    with_ext4("attributes_that_fit_replace_others_that_fit", |hosts| {
        let path = hosts.path("original/file");
        fs::write(&path, "").unwrap();
        let mut sender = hosts.connect();
        for sizes in [[1, 700], [700, 1]] {
            for (name, size) in ["trusted.a", "trusted.b"].into_iter().zip(sizes) {
                rustix::fs::setxattr(&path, name, &vec![1; size], XattrFlags::empty()).unwrap();
            }
            make_cut(&mut sender);
        }
        hosts.assert_same();
        assert_eq!(rustix::fs::getxattr(hosts.copy().join("file"), "trusted.a", &mut [0; 1_000]), Ok(700));
    });
}

#[test]
fn cut_with_a_too_large_file_is_refused() {
    assert_refused_by_ext4("cut_with_a_too_large_file_is_refused", "File too large", |path| {
        File::create(path).unwrap().set_len(20 << 40).unwrap();
    });
}

#[test]
fn cut_with_too_many_names_of_a_file_is_refused() {
    assert_refused_by_ext4("cut_with_too_many_names_of_a_file_is_refused", "Too many links", |path| {
        fs::write(path, "").unwrap();
        for number in 0..65_000 {
            fs::hard_link(path, path.with_extension(number.to_string())).unwrap();
        }
    });
}

#[test]
fn cut_with_more_files_than_inodes_is_refused() {
    assert_refused_by_ext4("cut_with_more_files_than_inodes_is_refused", "inodes", |path| {
        for number in 0..300 {
            fs::write(path.with_extension(number.to_string()), "").unwrap();
        }
    });
}

#[test]
fn first_copy_that_does_not_fit_is_refused() {
    with_small_disk("first_copy_that_does_not_fit_is_refused", |hosts| {
        write_blocks(&hosts.path("original/table"), 240);
        let error = hosts.connect_for(u64::MAX, Idle(Vec::new())).unwrap_err();
        assert!(error.to_string().contains("would have less than 10 %"), "{error}");
    });
}

#[test]
fn cut_that_does_not_fit_is_refused_and_the_last_one_stays() {
    // The first size fits into the journal, but not into the copy as well.
    for blocks in [150, 400] {
        with_small_disk("cut_that_does_not_fit_is_refused_and_the_last_one_stays", |hosts| {
            fs::write(hosts.path("original/a"), "old").unwrap();
            let mut sender = hosts.connect();
            make_cut(&mut sender);
            let last = describe(&hosts.path("original"));
            fs::write(hosts.path("original/a"), "new").unwrap();
            write_blocks(&hosts.path("original/table"), blocks);
            let refused = try_cut(&mut sender);
            assert_matches!(refused, Err(CopyError::PeerFull(_)));
            hosts.restart();
            assert!(fs::metadata(hosts.path("standby/copy/journal")).unwrap().len() < BLOCK);
            assert_eq!(hosts.group_copy.seal().unwrap().number, 1);
            assert_eq!(hosts.describe_copy(), last);
        });
    }
}

#[test]
fn cut_that_fits_only_while_it_is_compressed_is_refused() {
    with_small_disk("cut_that_fits_only_while_it_is_compressed_is_refused", |hosts| {
        let mut sender = hosts.connect();
        make_cut(&mut sender);
        fs::write(hosts.path("original/table"), vec![7; 3 << 20]).unwrap();
        let refused = try_cut(&mut sender);
        assert_matches!(refused, Err(CopyError::PeerFull(_)));
    });
}

#[test]
fn cuts_that_wait_in_the_journal_are_refused_before_they_outgrow_the_disk() {
    with_small_disk("cuts_that_wait_in_the_journal_are_refused_before_they_outgrow_the_disk", |hosts| {
        let mut sender = hosts.connect();
        make_cut(&mut sender);
        let held = hosts.group_copy.hold();
        let mut last = Tree::new();
        for name in 0.. {
            write_blocks(&hosts.path(&format!("original/{name}")), 20);
            if try_cut(&mut sender).is_err() {
                break;
            }
            last = describe(&hosts.path("original"));
        }
        drop(held);
        hosts.group_copy.seal().unwrap();
        assert_eq!(hosts.describe_copy(), last);
    });
}

#[test]
fn copy_of_a_folder_on_another_disk_lies_at_the_top_of_that_disk() {
    with_small_disk("copy_of_a_folder_on_another_disk_lies_at_the_top_of_that_disk", |hosts| {
        let own = hosts.path("own");
        fs::create_dir_all(hosts.path("standby/apps/shop")).unwrap();
        assert_eq!(choose_staging_parent(&hosts.path("standby/apps/shop/data"), &own), hosts.path("standby"));
        assert_eq!(choose_staging_parent(&hosts.path("apps/shop/data"), &own), own);
    });
}

#[test]
fn unfinished_cuts_make_room_for_a_point() {
    // One stream leaves its blocks in the journal, and the next one moves them to their own file.
    for limits in [&[500 << 10][..], &[500 << 10, 0]] {
        with_small_disk("unfinished_cuts_make_room_for_a_point", |hosts| {
            naming::write_noise(hosts, "original/table", 700 << 10);
            make_cut(&mut hosts.connect());
            naming::write_noise(hosts, "original/upload", 600 << 10);
            for limit in limits {
                assert!(!naming::run_until_break(hosts, *limit));
            }
            hosts.join();

            hosts.group_copy.save_first_hourly().unwrap();
            assert_eq!(hosts.group_copy.points().unwrap().len(), 1);
        });
    }
}
