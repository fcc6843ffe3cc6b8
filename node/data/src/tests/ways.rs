//! Tests the ways to change a file that do not fit the exact model, because they need a mount, a device or a thread, or
//! make no atomic change. `docs/src/design/writes.md` lists all ways.

use std::ffi::CString;
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::process::Command;
use std::sync::mpsc;

use rustix::mount::MountFlags;

use super::file_systems::with_file_system;
use super::foreign::EndOfHold;
use super::*;
use crate::write_events::DiskWatch;
use crate::write_events::ways::{self, ALIGNMENT, MappedFile};

/// Overwrites the start of one file. It keeps that file open between the writes, so that no closing reveals them.
type Writer = Box<dyn FnMut(&[u8])>;
/// A name, and a function that prepares a writer for a file.
type Way = (&'static str, fn(&Place) -> Writer);

const WAYS: [Way; 10] = [
    ("a file that is only registered in io_uring", by_registered_file),
    ("a read into a mapping", by_read_into_mapping),
    ("/proc/PID/mem", by_memory_file),
    ("process_vm_writev", by_process_vm_writev),
    ("a write through an overlay", by_overlay),
    ("a mapping that ends at once", by_brief_mapping),
    // Without write events, only the sweep finds the following ways.
    ("a loop device", by_loop_device),
    ("a handle of a file that is not cached", by_handle),
    ("libaio in a thread with its own descriptors", by_thread_with_own_descriptors),
    ("a new name outside the root", by_new_outside_name),
];

/// The paths of one way.
struct Place {
    /// The mount point of the file system.
    disk: PathBuf,
    /// A folder in the root that only this way uses.
    folder: PathBuf,
    /// `upper/table` in that folder.
    file: PathBuf,
    /// A free name outside the root.
    outside: PathBuf,
}

fn open(path: &Path) -> File {
    File::options().read(true).write(true).open(path).unwrap()
}

fn by_registered_file(place: &Place) -> Writer {
    let mut ring = io_uring::IoUring::new(1).unwrap();
    ring.submitter().register_files(&[open(&place.file).as_raw_fd()]).unwrap();
    Box::new(move |data| {
        let request = io_uring::opcode::Write::new(io_uring::types::Fixed(0), data.as_ptr(), data.len() as u32).build();
        // SAFETY: the data outlives the call.
        assert_eq!(unsafe { ways::run_request(&mut ring, &request) }, data.len() as i32);
    })
}

fn by_read_into_mapping(place: &Place) -> Writer {
    let mapped = MappedFile::new(&open(&place.file));
    Box::new(move |data| {
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(data).unwrap();
        // SAFETY: the target is within the mapping, to which no reference exists.
        let count = unsafe { libc::read(reader.as_raw_fd(), mapped.start().cast(), data.len()) };
        assert_eq!(count, data.len() as isize);
    })
}

fn by_memory_file(place: &Place) -> Writer {
    let mapped = MappedFile::new(&open(&place.file));
    Box::new(move |data| open("/proc/self/mem".as_ref()).write_all_at(data, mapped.start() as u64).unwrap())
}

fn by_process_vm_writev(place: &Place) -> Writer {
    let mapped = MappedFile::new(&open(&place.file));
    Box::new(move |data| {
        let source = libc::iovec { iov_base: data.as_ptr().cast_mut().cast(), iov_len: data.len() };
        let target = libc::iovec { iov_base: mapped.start().cast(), iov_len: data.len() };
        // SAFETY: the kernel only reads the source. The target is within the mapping, to which no reference exists.
        let count = unsafe { libc::process_vm_writev(libc::getpid(), &raw const source, 1, &raw const target, 1, 0) };
        assert_eq!(count, data.len() as isize);
    })
}

fn by_brief_mapping(place: &Place) -> Writer {
    let file = open(&place.file);
    Box::new(move |data| ways::by_mmap(&file, 0, data))
}

/// Covers the folder `target` with an overlay whose writes go to `upper` in `folder`.
pub(super) fn mount_overlay(target: &Path, folder: &Path) {
    fs::create_dir(folder.join("work")).unwrap();
    let lower = target.display();
    let folder = folder.display();
    let options = CString::new(format!("lowerdir={lower},upperdir={folder}/upper,workdir={folder}/work")).unwrap();
    rustix::mount::mount("overlay", target, "overlay", MountFlags::empty(), options.as_c_str()).unwrap();
}

fn by_overlay(place: &Place) -> Writer {
    fs::create_dir(&place.outside).unwrap();
    mount_overlay(&place.outside, &place.folder);
    let file = open(&place.outside.join("table"));
    Box::new(move |data| file.write_all_at(data, 0).unwrap())
}

fn by_loop_device(place: &Place) -> Writer {
    let attached = Command::new("losetup").args(["--find", "--show"]).arg(&place.file).output().unwrap();
    assert!(attached.status.success(), "{attached:?}");
    let path = str::from_utf8(&attached.stdout).unwrap().trim();
    let device = open(path.as_ref());
    // The kernel detaches an open device once that is closed.
    assert!(Command::new("losetup").args(["--detach", path]).status().unwrap().success());
    Box::new(move |data| {
        device.write_all_at(data, 0).unwrap();
        device.sync_all().unwrap();
    })
}

/// Opens the file as the kernel's NFS server does. The kernel then does not know its folder.
fn by_handle(place: &Place) -> Writer {
    let file = File::open(&place.file).unwrap();
    // A `struct file_handle`: the room for its bytes, its type, and that room.
    let mut handle = [0_u32; 34];
    handle[0] = 128;
    let mut mount_id = 0_i32;
    let call = libc::SYS_name_to_handle_at;
    // SAFETY: the handle states its size, and all pointers outlive the call.
    let result = unsafe {
        libc::syscall(call, file.as_raw_fd(), c"".as_ptr(), &raw mut handle, &raw mut mount_id, libc::AT_EMPTY_PATH)
    };
    assert_eq!(result, 0);

    let disk = place.disk.clone();
    Box::new(move |data| {
        // A remount drops the cached names of this file system, as a lack of memory would.
        rustix::mount::mount_remount(&disk, MountFlags::empty(), "").unwrap();
        let mount = File::open(&disk).unwrap();
        let flags = libc::O_WRONLY | libc::O_CLOEXEC;
        // SAFETY: the kernel only reads the handle, which it has filled itself.
        let result = unsafe { libc::syscall(libc::SYS_open_by_handle_at, mount.as_raw_fd(), &raw const handle, flags) };
        assert!(result >= 0, "{}", io::Error::last_os_error());
        // SAFETY: the descriptor is new, so nothing else owns it.
        unsafe { File::from_raw_fd(result as i32) }.write_all_at(data, 0).unwrap();
    })
}

fn by_thread_with_own_descriptors(place: &Place) -> Writer {
    let path = place.file.clone();
    let (requests, received) = mpsc::channel::<Vec<u8>>();
    let (answers, answered) = mpsc::channel();
    thread::spawn(move || {
        // SAFETY: the call closes only the descriptors of this thread's new table, and the thread owns none.
        assert_eq!(unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_UNSHARE) }, 0);
        let file = open(&path);
        for data in received {
            ways::by_libaio(&file, 0, &data);
            answers.send(()).unwrap();
        }
    });
    Box::new(move |data| {
        requests.send(data.to_vec()).unwrap();
        answered.recv().unwrap();
    })
}

fn by_new_outside_name(place: &Place) -> Writer {
    let file = place.file.clone();
    let outside = place.outside.clone();
    Box::new(move |data| write_through_new_name(&file, &outside, data))
}

fn write_through_new_name(file: &Path, name: &Path, data: &[u8]) {
    fs::hard_link(file, name).unwrap();
    open(name).write_all_at(data, 0).unwrap();
    fs::remove_file(name).unwrap();
}

/// Writes in each way to a file whose stamp has settled. Returns the ways whose write the next cut lacks.
fn list_missed(hosts: &mut Hosts, has_events: bool) -> Vec<&'static str> {
    let original = hosts.path("original");
    // No hard link leaves a Btrfs subvolume, so the root becomes a plain folder.
    fs::remove_dir(&original).unwrap();
    fs::create_dir(&original).unwrap();
    let events = has_events.then(|| DiskWatch::start(std::iter::once(original.as_path())).unwrap());
    let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
    sender.max_compared = 0;
    sender.wants_tail = has_events;
    if !has_events {
        sender.distrust_write_events();
    }

    let mut missed = Vec::new();
    for (number, (name, prepare)) in WAYS.iter().enumerate() {
        let folder = original.join(number.to_string());
        let outside = hosts.path(&format!("outside{number}"));
        let place = Place { disk: hosts.path(""), file: folder.join("upper/table"), folder, outside };
        fs::create_dir_all(place.folder.join("upper")).unwrap();
        write_blocks(&place.file, 2);
        let mut write = prepare(&place);
        write(&[1; ALIGNMENT]);
        let_stamps_settle();
        make_cut(&mut sender);
        make_cut(&mut sender);

        if let Some(events) = &events {
            events.take();
        }
        write(&[2; ALIGNMENT]);
        make_cut(&mut sender);
        // All tests of this process share one tracer, which loses its events when another test adds a file system.
        let has_lost_events = events.as_ref().is_some_and(|events| events.take().is_incomplete);
        hosts.group_copy.apply_journal();
        let copy = fs::read(hosts.copy().join(format!("{number}/upper/table"))).unwrap();
        if !copy.starts_with(&[2; ALIGNMENT]) && !has_lost_events {
            missed.push(*name);
        }
    }
    missed
}

fn assert_copied(test: &str, kinds: &[&str], has_events: bool) {
    let mut missed = Vec::new();
    for kind in kinds {
        with_file_system(test, kind, |hosts| {
            missed.extend(list_missed(hosts, has_events).into_iter().map(|way| format!("{way} on {kind}")));
        });
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

#[test]
fn cut_with_write_events_has_each_unusual_write() {
    assert_copied("cut_with_write_events_has_each_unusual_write", &["ext4", "xfs"], true);
}

#[test]
fn cut_without_write_events_has_each_unusual_write() {
    assert_copied("cut_without_write_events_has_each_unusual_write", &["ext4", "btrfs", "tmpfs"], false);
}

fn list_many_files(hosts: &Hosts) -> Vec<PathBuf> {
    let folders = ["original/a", "original/a/b", "original/c"].map(|folder| hosts.path(folder));
    folders.iter().flat_map(|folder| (0..20).map(move |number| folder.join(number.to_string()))).collect()
}

/// Copies more files than one slice of the sweep compares.
fn copy_many_files(hosts: &mut Hosts, writers: impl Writers + 'static) -> Sender {
    for file in list_many_files(hosts) {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "old").unwrap();
    }
    let_stamps_settle();
    let mut sender = hosts.connect_with(writers);
    sender.distrust_write_events();
    sender.min_slice = 7;
    make_cut(&mut sender);
    sender
}

fn change_many_files_unannounced(hosts: &mut Hosts) -> Sender {
    let sender = copy_many_files(hosts, Idle(Vec::new()));
    for file in list_many_files(hosts) {
        write_through_new_name(&file, &hosts.path("outside"), b"new");
    }
    sender
}

#[test]
fn cut_counts_as_older_than_each_write_that_the_sweep_has_not_reached() {
    with_file_system("cut_counts_as_older_than_each_write_that_the_sweep_has_not_reached", "ext4", |hosts| {
        let mut sender = copy_many_files(hosts, Idle(Vec::new()));
        write_through_new_name(&hosts.path("original/c/9"), &hosts.path("outside"), b"new");
        let written_at = Instant::now();
        // A cut without changes counts as old as its scan of the host, which only a cut with changes would renew.
        fs::write(hosts.path("original/announced"), "").unwrap();
        assert!((0..20).any(|_| make_cut(&mut sender).moment > Some(written_at)), "the sweep does not end its pass");
        hosts.assert_same();
    });
}

#[test]
fn cut_with_one_unannounced_write_has_all_earlier_ones() {
    with_file_system("cut_with_one_unannounced_write_has_all_earlier_ones", "ext4", |hosts| {
        let mut sender = change_many_files_unannounced(hosts);
        make_cut(&mut sender);
        hosts.assert_same();
    });
}

#[test]
fn silent_writer_is_the_hindrance_until_it_stops() {
    with_file_system("silent_writer_is_the_hindrance_until_it_stops", "ext4", |hosts| {
        let outside = hosts.path("outside");
        let (at_end_of_hold, files) = mpsc::channel::<PathBuf>();
        let write_next = move || {
            if let Ok(file) = files.try_recv() {
                write_through_new_name(&file, &outside, b"new");
            }
        };
        let mut sender = copy_many_files(hosts, EndOfHold(write_next));
        sender.patience = Duration::ZERO;
        write_through_new_name(&hosts.path("original/c/0"), &hosts.path("outside"), b"new");
        // The awaited cut's whole pass finds the first write.
        sender.is_awaited = true;

        let hindrance = list_many_files(hosts).into_iter().take(20).find_map(|file| {
            at_end_of_hold.send(file).unwrap();
            let outcome = sender.cut().unwrap();
            assert_eq!(outcome.moment, None);
            outcome.hindrance
        });
        std::assert_matches!(hindrance, Some(Hindrance::SilentWriter(path)) if path.is_file());

        make_cut(&mut sender);
        hosts.assert_same();
    });
}

#[test]
fn awaited_cut_sweeps_all_files() {
    with_file_system("awaited_cut_sweeps_all_files", "ext4", |hosts| {
        let mut sender = copy_many_files(hosts, Idle(Vec::new()));
        write_through_new_name(&hosts.path("original/c/9"), &hosts.path("outside"), b"new");
        let asked_at = Instant::now();
        sender.is_awaited = true;
        assert!(make_cut(&mut sender).moment > Some(asked_at));
        hosts.assert_same();
    });
}

#[test]
fn file_that_has_changed_without_an_event_does_not_wait_for_the_next_pass() {
    with_file_system("file_that_has_changed_without_an_event_does_not_wait_for_the_next_pass", "ext4", |hosts| {
        let mut sender = change_many_files_unannounced(hosts);
        sender.settling = Duration::from_hours(1);
        sender.is_awaited = true;
        make_cut(&mut sender);
        for file in ["original/a/0", "original/c/0"] {
            write_through_new_name(&hosts.path(file), &hosts.path("outside"), b"newer");
        }
        make_cut(&mut sender);
        hosts.assert_same();
    });
}
