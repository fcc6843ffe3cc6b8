//! Names the entries that have changed, by fanotify. Each folder has a mark of its own, so other data on the same file
//! system sends no events. The kernel merges repeated events, and they wait there until a cut asks for them.
//!
//! Each device has a queue of its own, because the kernel lets no Btrfs subvolume share one.

use std::collections::{BTreeMap, btree_map};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, FromRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::index::{Inode, inode_of};
use crate::file_system::FileSystem;
use crate::tree::{Entry, remove_below};

const REPLACED: u64 = libc::FAN_CREATE | libc::FAN_DELETE | libc::FAN_MOVED_FROM | libc::FAN_MOVED_TO;
const WRITTEN: u64 = libc::FAN_MODIFY | libc::FAN_CLOSE_WRITE;
const EVENTS: u64 = REPLACED | WRITTEN | libc::FAN_ATTRIB | libc::FAN_ONDIR | libc::FAN_EVENT_ON_CHILD;
const OPENINGS: u64 = libc::FAN_OPEN | libc::FAN_EVENT_ON_CHILD;
/// The sizes of `fanotify_event_metadata`, of the id of a file system, and of `file_handle` without its bytes.
const METADATA: usize = 24;
pub(crate) const FSID: usize = 8;
const HANDLE_HEAD: usize = 8;
const MAX_HANDLE: usize = libc::MAX_HANDLE_SZ as usize;
/// More than the longest event.
const MAX_EVENT: usize = 1_024;

/// The reason to look at an entry. Each variant asks for more work than the variant before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Hint {
    /// The entry is read if its stamp does not prove it unchanged.
    Touched,
    /// The entry and all entries below it are read if their stamps do not prove them unchanged.
    Tree,
    /// The entry is read whatever its stamp says.
    Written,
    /// The name may stand for another entry now.
    Replaced,
}

/// The id of a file system and a `file_handle`, as an event has them.
type Handle = Box<[u8]>;

/// The events that fanotify has queued since the queues were last drained.
#[derive(Debug, Default)]
pub(super) struct Events {
    /// Each entry by the index of its root and its path.
    pub(super) named: Vec<(usize, PathBuf, Hint)>,
    /// The files that have changed. An event has only one name of a file, and that name may be gone.
    pub(super) files: BTreeMap<Inode, Hint>,
    /// The part of `named` that a writer has closed, each with the id of that process.
    pub(super) closed: Vec<(usize, PathBuf, u32)>,
    pub(super) has_overflowed: bool,
}

/// The fanotify group of one file system or subvolume.
#[derive(Debug)]
struct Queue {
    file: File,
    /// The index of a root that is on the queue's file system.
    root: usize,
    /// Set if the agent may not open handles, as in LXC. The agent then decodes the inode's number from a handle.
    decoder: Option<FileSystem>,
}

#[derive(Debug, Default)]
pub(super) struct Watcher {
    /// The queue of each device.
    queues: BTreeMap<u64, Queue>,
    /// The queue of each device for the openings of files, if openings are watched. An opening is not a change.
    openings: Option<BTreeMap<u64, Queue>>,
    folders: BTreeMap<Handle, (usize, PathBuf)>,
    /// The handles of each root's folders.
    handles: BTreeMap<usize, BTreeMap<PathBuf, Handle>>,
}

/// Turns the result of a system call that opens a file into that file.
fn own(descriptor: libc::c_long) -> io::Result<File> {
    if descriptor < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new, and has no other owner.
    Ok(unsafe { File::from_raw_fd(descriptor as i32) })
}

impl Queue {
    /// Opens a queue. Fails before Linux 5.9, without privileges before 5.13, and beyond `fs.fanotify.max_user_groups`.
    fn open(root: usize, folder: &Entry) -> io::Result<Self> {
        let flags = libc::FAN_CLOEXEC | libc::FAN_NONBLOCK | libc::FAN_REPORT_DFID_NAME | libc::FAN_REPORT_FID;
        // SAFETY: the call takes no pointer.
        let init = |flags| own(unsafe { libc::fanotify_init(flags, 0) }.into());
        let file = init(flags | libc::FAN_UNLIMITED_MARKS).or_else(|_| init(flags))?;

        // Test with the folder's own handle that handles can be opened, or else decoded.
        let mount = folder.open_for_reading()?;
        let handle = read_handle(&mount)?;
        let Err(refusal) = open_handle(&mount, &handle[FSID..]) else { return Ok(Self { file, root, decoder: None }) };
        let file_system = FileSystem::of(folder)?;
        if file_system.decode_handle(&handle[FSID + HANDLE_HEAD..]) != Some(folder.metadata.ino()) {
            return Err(refusal);
        }
        Ok(Self { file, root, decoder: Some(file_system) })
    }
}

/// Has the queue of a folder's device report these events of its entries.
fn mark(queues: &mut BTreeMap<u64, Queue>, root: usize, folder: &Entry, events: u64) -> io::Result<()> {
    let queue = match queues.entry(folder.metadata.dev()) {
        btree_map::Entry::Occupied(known) => known.into_mut(),
        btree_map::Entry::Vacant(new) => new.insert(Queue::open(root, folder)?),
    };
    // The number of a deleted subvolume's device can return on another file system.
    queue.root = root;
    let queue = queue.file.as_raw_fd();
    let folder = folder.open_for_reading()?;
    // SAFETY: both descriptors are open, and the path may be null.
    if unsafe { libc::fanotify_mark(queue, libc::FAN_MARK_ADD, events, folder.as_raw_fd(), std::ptr::null()) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

impl Watcher {
    /// Watches the entries of a folder. Before Linux 6.8, that fails in a Btrfs subvolume.
    pub(super) fn add(&mut self, root: usize, path: &Path, folder: &Entry) -> io::Result<()> {
        mark(&mut self.queues, root, folder, EVENTS)?;
        if let Some(openings) = &mut self.openings
            && mark(openings, root, folder, OPENINGS).is_err()
        {
            self.openings = None;
        }

        let folder = folder.open_for_reading()?;
        let handle = read_handle(&folder)?;
        if let Some(old) = self.handles.entry(root).or_default().insert(path.to_owned(), handle.clone()) {
            self.forget_handle(&old, root, path);
        }
        self.folders.insert(handle, (root, path.to_owned()));
        Ok(())
    }

    /// Has the kernel report each opening of a file from now on. A folder that has been renamed meanwhile is watched
    /// once a round has found it.
    pub(super) fn watch_openings(&mut self, roots: &[Entry]) -> io::Result<()> {
        let mut openings = BTreeMap::new();
        for (root, folders) in &self.handles {
            for path in folders.keys() {
                let found = roots[*root].find(path, Path::new("")).map_err(io::Error::other)?;
                if let Some(folder) = found.filter(|entry| entry.metadata.is_dir()) {
                    mark(&mut openings, *root, &folder, OPENINGS)?;
                }
            }
        }
        self.openings = Some(openings);
        Ok(())
    }

    /// Forgets the folders at and below a path.
    pub(super) fn forget(&mut self, root: usize, path: &Path) {
        for (path, handle) in remove_below(self.handles.entry(root).or_default(), path) {
            self.forget_handle(&handle, root, &path);
        }
    }

    /// Forgets a handle, unless its folder was renamed and is watched under its new path already.
    fn forget_handle(&mut self, handle: &Handle, root: usize, path: &Path) {
        if self.folders.get(handle).is_some_and(|known| known.0 == root && known.1 == path) {
            self.folders.remove(handle);
        }
    }

    /// The path under which a folder of this root is watched.
    pub(super) fn find_path(&self, root: usize, folder: &Entry) -> Option<PathBuf> {
        let handle = folder.open_for_reading().and_then(|folder| read_handle(&folder)).ok()?;
        self.folders.get(&handle).filter(|known| known.0 == root).map(|known| known.1.clone())
    }

    /// The descriptors that are readable while events wait.
    pub(super) fn list_queues(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.queues.values().map(|queue| queue.file.as_fd())
    }

    pub(super) fn has_events(&self) -> bool {
        self.queues.values().any(|queue| rustix::io::ioctl_fionread(&queue.file).is_ok_and(|bytes| bytes > 0))
    }

    /// Takes all events that have been queued before this call.
    pub(super) fn drain(&mut self, roots: &[Entry]) -> io::Result<Events> {
        self.drain_queues(&self.queues, roots)
    }

    /// Takes the files that other processes have opened. Fails if openings are not watched.
    pub(super) fn drain_openings(&self, roots: &[Entry]) -> io::Result<Events> {
        self.drain_queues(self.openings.as_ref().ok_or(io::ErrorKind::Unsupported)?, roots)
    }

    fn drain_queues(&self, queues: &BTreeMap<u64, Queue>, roots: &[Entry]) -> io::Result<Events> {
        let mut events = Events::default();
        for (device, queue) in queues {
            let mount = roots[queue.root].open_for_reading()?;
            for (handle, hint) in self.read_queue(&queue.file, &mut events)? {
                if let Some(decoder) = queue.decoder {
                    let number =
                        decoder.decode_handle(&handle[FSID + HANDLE_HEAD..]).ok_or(io::ErrorKind::InvalidData)?;
                    events.files.insert(inode_of((*device, number)), hint);
                    continue;
                }
                // A file that has been deleted cannot be opened.
                if let Ok(file) = open_handle(&mount, &handle[FSID..]).and_then(|file| file.metadata()) {
                    events.files.insert(inode_of((file.dev(), file.ino())), hint);
                }
            }
        }
        Ok(events)
    }

    /// Adds the names in a queue to `events`, and returns the handles of the files that have changed.
    fn read_queue(&self, mut queue: &File, events: &mut Events) -> io::Result<BTreeMap<Handle, Hint>> {
        let mut files: BTreeMap<Handle, Hint> = BTreeMap::new();
        let mut buffer = [0; 16 * MAX_EVENT];
        loop {
            let length = match queue.read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                read => read?,
            };
            let mut rest = &buffer[..length];
            while let Some(size) = rest.first_chunk().map(|size| u32::from_ne_bytes(*size) as usize) {
                let event = rest.split_off(..size.max(METADATA)).ok_or(io::ErrorKind::InvalidData)?;
                self.parse(event, events, &mut files).ok_or(io::ErrorKind::InvalidData)?;
            }
            if length + MAX_EVENT < buffer.len() {
                return Ok(files);
            }
        }
    }

    fn parse(&self, event: &[u8], events: &mut Events, files: &mut BTreeMap<Handle, Hint>) -> Option<()> {
        let mask = u64::from_ne_bytes(*event.get(8..)?.first_chunk()?);
        events.has_overflowed |= mask & libc::FAN_Q_OVERFLOW != 0;
        let pid = u32::from_ne_bytes(*event.get(20..)?.first_chunk()?);
        if mask == libc::FAN_OPEN && pid == std::process::id() {
            return Some(());
        }

        let change = if mask & WRITTEN == 0 { Hint::Touched } else { Hint::Written };
        let mut records = event.get(METADATA..)?;
        while let Some(&[kind, _, size_low, size_high]) = records.first_chunk() {
            let record = records.split_off(..usize::from(u16::from_ne_bytes([size_low, size_high])))?.get(4..)?;
            let handle_size = u32::from_ne_bytes(*record.get(FSID..)?.first_chunk()?) as usize;
            let (handle, name) = record.split_at_checked(FSID + HANDLE_HEAD + handle_size)?;
            if kind == libc::FAN_EVENT_INFO_TYPE_FID {
                let known = files.entry(handle.into()).or_insert(change);
                *known = change.max(*known);
            } else if let Some((root, folder)) = self.folders.get(handle) {
                let name = name.split(|byte| *byte == 0).next()?;
                if mask & REPLACED != 0 || matches!(name, b"" | b".") {
                    events.named.push((*root, folder.clone(), Hint::Touched));
                }
                if mask & libc::FAN_CLOSE_WRITE != 0 {
                    events.closed.push((*root, folder.join(OsStr::from_bytes(name)), pid));
                }
                if !matches!(name, b"" | b".") {
                    let hint = if mask & REPLACED == 0 { change } else { Hint::Replaced };
                    events.named.push((*root, folder.join(OsStr::from_bytes(name)), hint));
                }
            }
        }
        Some(())
    }
}

fn read_fsid(file: &File) -> io::Result<[u8; FSID]> {
    let fsid = rustix::fs::fstatfs(file)?.f_fsid;
    // SAFETY: the id is two integers. The library keeps them private.
    Ok(unsafe { std::mem::transmute::<rustix::fs::Fsid, [u8; FSID]>(fsid) })
}

/// A `file_handle` with room for its bytes.
#[repr(C, align(4))]
struct RawHandle([u8; HANDLE_HEAD + MAX_HANDLE]);

pub(crate) fn read_handle(file: &File) -> io::Result<Handle> {
    let mut raw = RawHandle([0; HANDLE_HEAD + MAX_HANDLE]);
    raw.0[..4].copy_from_slice(&(MAX_HANDLE as u32).to_ne_bytes());
    let mut mount: libc::c_int = 0;
    let call = libc::SYS_name_to_handle_at;
    // SAFETY: the handle states its size, and all pointers are valid for the call.
    if unsafe { libc::syscall(call, file.as_raw_fd(), c"".as_ptr(), &raw mut raw, &raw mut mount, libc::AT_EMPTY_PATH) }
        < 0
    {
        return Err(io::Error::last_os_error());
    }
    let size = u32::from_ne_bytes(std::array::from_fn(|at| raw.0[at])) as usize;
    Ok([&read_fsid(file)?[..], &raw.0[..HANDLE_HEAD + size]].concat().into())
}

pub(crate) fn open_handle(mount: &File, handle: &[u8]) -> io::Result<File> {
    let mut raw = RawHandle([0; HANDLE_HEAD + MAX_HANDLE]);
    raw.0.get_mut(..handle.len()).ok_or(io::ErrorKind::InvalidData)?.copy_from_slice(handle);
    let flags = libc::O_PATH | libc::O_CLOEXEC;
    // SAFETY: the handle is as the kernel reported it, and states its size.
    own(unsafe { libc::syscall(libc::SYS_open_by_handle_at, mount.as_raw_fd(), &raw const raw, flags) })
}
