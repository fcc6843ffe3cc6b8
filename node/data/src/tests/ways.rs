//! Tests the ways to change a file that do not fit the exact model, because they need a mount, a device or a thread, or
//! make no atomic change. `docs/src/design/writes.md` lists all ways.

use std::ffi::CString;
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::process::Command;
use std::sync::mpsc;

use rustix::mount::MountFlags;

use super::file_systems::with_file_system;
use super::*;
use crate::write_events::DiskWatch;
use crate::write_events::ways::{self, ALIGNMENT, MappedFile};

/// Overwrites the start of one file. It keeps that file open between the writes, so that no closing reveals them.
type Writer = Box<dyn FnMut(&[u8])>;
/// A name, and a function that prepares a writer for a file.
type Way = (&'static str, fn(&Place) -> Writer);

/// Each cut finds these.
const VISIBLE: [Way; 5] = [
    ("a file that is only registered in io_uring", by_registered_file),
    ("a read into a mapping", by_read_into_mapping),
    ("/proc/PID/mem", by_memory_file),
    ("process_vm_writev", by_process_vm_writev),
    ("a write through an overlay", by_overlay),
];

/// Only write events reveal these.
const TRACED: [Way; 4] = [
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

/// Mounts an overlay whose upper folder holds the file, and opens the file through it.
fn open_in_overlay(place: &Place) -> File {
    fs::create_dir(&place.outside).unwrap();
    fs::create_dir(place.folder.join("work")).unwrap();
    let lower = place.outside.display();
    let folder = place.folder.display();
    let options = CString::new(format!("lowerdir={lower},upperdir={folder}/upper,workdir={folder}/work")).unwrap();
    rustix::mount::mount("overlay", &place.outside, "overlay", MountFlags::empty(), options.as_c_str()).unwrap();
    open(&place.outside.join("table"))
}

fn by_overlay(place: &Place) -> Writer {
    let file = open_in_overlay(place);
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
    Box::new(move |data| {
        fs::hard_link(&file, &outside).unwrap();
        open(&outside).write_all_at(data, 0).unwrap();
        fs::remove_file(&outside).unwrap();
    })
}

/// Writes in each way to a file whose stamp has settled. Returns the ways whose write the next cut lacks.
fn list_missed(hosts: &mut Hosts, ways: &[Way], has_events: bool) -> Vec<&'static str> {
    let original = hosts.path("original");
    let events = has_events.then(|| DiskWatch::start(std::iter::once(original.as_path())).unwrap());
    let mut sender = hosts.connect_with(Idle(vec![std::process::id()]));
    sender.max_compared = 0;
    sender.wants_tail = has_events;
    if !has_events {
        sender.distrust_write_events();
    }

    let mut missed = Vec::new();
    for (number, (name, prepare)) in ways.iter().enumerate() {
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

fn assert_copied(test: &str, kinds: &[&str], ways: &[Way], has_events: bool) {
    let mut missed = Vec::new();
    for kind in kinds {
        with_file_system(test, kind, |hosts| {
            missed.extend(list_missed(hosts, ways, has_events).into_iter().map(|way| format!("{way} on {kind}")));
        });
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

#[test]
fn cut_with_write_events_has_each_unusual_write() {
    let ways = [&VISIBLE[..], &TRACED[..]].concat();
    assert_copied("cut_with_write_events_has_each_unusual_write", &["ext4", "xfs"], &ways, true);
}

#[test]
fn cut_without_write_events_has_each_visible_write() {
    assert_copied("cut_without_write_events_has_each_visible_write", &["ext4", "btrfs", "tmpfs"], &VISIBLE, false);
}
