//! Tests cuts on hosts whose kernel refuses some calls. Each test limits its own thread, and those that it starts.

use std::assert_matches;

use rustix::fs::XattrFlags;
use rustix::thread::CapabilitySet;

use super::disks::with_own_mounts;
use super::exact::Trial;
use super::file_systems::{with_file_system, write_through_transient_name};
use super::*;
use crate::write_events::ways::MappedFile;

const FILE_SYSTEMS: [&str; 3] = ["ext4", "xfs", "btrfs"];

fn drop_capabilities(dropped: CapabilitySet) {
    let mut sets = rustix::thread::capabilities(None).unwrap();
    sets.effective -= dropped;
    rustix::thread::set_capabilities(None, sets).unwrap();
}

/// Drops the capabilities that a sender would need in the first user namespace.
fn imitate_lxc() {
    drop_capabilities(
        CapabilitySet::SYS_ADMIN
            | CapabilitySet::CHECKPOINT_RESTORE
            | CapabilitySet::DAC_READ_SEARCH
            | CapabilitySet::PERFMON,
    );
}

#[test]
fn mark_in_lxc_reaches_only_the_sealed_copy() {
    with_file_system("mark_in_lxc_reaches_only_the_sealed_copy", "ext4", |hosts| {
        // A tmpfs has no `user.*` attributes before Linux 6.6.
        rustix::mount::unmount(hosts.path("standby"), rustix::mount::UnmountFlags::DETACH).unwrap();
        imitate_lxc();
        hosts.branch_off(1);
        let mut sender = hosts.connect();
        make_cut(&mut sender);
        assert_eq!(find_mark(&hosts.path("original")), Some(hosts.lineage.mark_at(1)));
        assert!(make_cut(&mut sender).is_empty);
        assert_eq!(find_mark(&hosts.copy()), None);
        let last = sender.finish().unwrap();
        assert_eq!(find_mark(&hosts.copy()), Some(hosts.lineage.mark_at(last)));
    });
}

#[test]
fn privileged_agent_reads_the_mark_of_0_3_0_and_not_one_of_a_container() {
    with_own_mounts("privileged_agent_reads_the_mark_of_0_3_0_and_not_one_of_a_container", |hosts| {
        let original = hosts.path("original");
        rustix::fs::setxattr(&original, "user.dunlin.cut", &9_u64.to_be_bytes(), XattrFlags::empty()).unwrap();
        assert_eq!(find_mark(&original), None);
        rustix::fs::setxattr(&original, "trusted.dunlin.cut", &7_u64.to_be_bytes(), XattrFlags::empty()).unwrap();
        assert_eq!(find_mark(&original).unwrap().number, 7);
    });
}

#[test]
fn writes_that_no_event_names_reach_the_copy_in_lxc() {
    for kind in FILE_SYSTEMS {
        with_file_system("writes_that_no_event_names_reach_the_copy_in_lxc", kind, |hosts| {
            imitate_lxc();
            fs::write(hosts.path("original/linked"), "old").unwrap();
            let mut mapped = MappedFile::new(&write_blocks(&hosts.path("original/mapped"), 1));
            mapped.write(0, b"old");
            let_stamps_settle();
            let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
            make_cut(&mut sender);

            mapped.write(0, b"new");
            write_through_transient_name(&hosts.path("original/linked"), "new");
            assert!(sender.has_changes(), "{kind}");
            make_cut(&mut sender);
            hosts.assert_same();
        });
    }
}

#[test]
fn cut_fails_if_the_files_of_a_writer_are_hidden() {
    with_own_mounts("cut_fails_if_the_files_of_a_writer_are_hidden", |hosts| {
        let mut writer = std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
        imitate_lxc();
        drop_capabilities(CapabilitySet::SYS_PTRACE);
        let outcome = hosts.connect_with(Idle(vec![writer.id()])).cut();
        writer.wait().unwrap();
        assert_matches!(outcome, Err(CopyError::Writers(_)));
    });
}

#[test]
#[ignore = "takes a minute"]
fn thousand_cuts_in_lxc_are_states_that_existed() {
    for kind in FILE_SYSTEMS {
        with_file_system("thousand_cuts_in_lxc_are_states_that_existed", kind, |hosts| {
            imitate_lxc();
            Trial::start(hosts, None, true).assert_right_cuts(1_000);
        });
    }
}

/// Takes `openat2` and fanotify away.
fn imitate_linux_5_4() {
    let instruction = |code: u32, k: u32, jt: u8| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    let mut filter = [
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        instruction(libc::BPF_JMP | libc::BPF_JEQ, libc::SYS_openat2 as u32, 2),
        instruction(libc::BPF_JMP | libc::BPF_JEQ, libc::SYS_fanotify_init as u32, 1),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32, 0),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: the program outlives the call.
    assert_eq!(unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) }, 0);
}

#[test]
fn paths_stay_below_their_root_without_openat2() {
    with_own_mounts("paths_stay_below_their_root_without_openat2", |hosts| {
        imitate_linux_5_4();
        let original = hosts.path("original");
        fs::create_dir_all(original.join("folder/mount")).unwrap();
        fs::write(hosts.path("standby/file"), "").unwrap();
        symlink(hosts.path("standby"), original.join("folder/link")).unwrap();
        rustix::mount::mount_bind(hosts.path("standby"), original.join("folder/mount")).unwrap();

        let root = tree::Entry::open_root(&original).unwrap();
        assert!(root.open("folder/link".as_ref()).unwrap().metadata.is_symlink());
        assert!(root.find("folder/link/file".as_ref(), &original).unwrap().is_none());
        for path in ["folder/mount".into(), "folder/../../standby".into(), hosts.path("standby")] {
            assert_eq!(root.open(&path).unwrap_err().kind(), io::ErrorKind::CrossesDevices, "{path:?}");
        }
    });
}

#[test]
#[ignore = "takes a minute"]
fn thousand_cuts_without_openat2_are_states_that_existed() {
    for kind in ["ext4", "btrfs"] {
        with_file_system("thousand_cuts_without_openat2_are_states_that_existed", kind, |hosts| {
            imitate_linux_5_4();
            Trial::start(hosts, None, true).assert_right_cuts(1_000);
        });
    }
}

#[test]
#[ignore = "is the control of the long models"]
fn limited_sender_without_consistency_makes_a_state_that_never_existed() {
    for imitate in [imitate_lxc, imitate_linux_5_4] {
        with_file_system("limited_sender_without_consistency_makes_a_state_that_never_existed", "ext4", |hosts| {
            imitate();
            Trial::start(hosts, None, false).assert_wrong_cut();
        });
    }
}
