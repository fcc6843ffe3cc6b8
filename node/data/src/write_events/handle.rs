//! Follows one file by its handle. A handle keeps no deleted file alive, and goes stale if the inode's number is
//! reused.

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex};

use rustix::fs::{AtFlags, RawDir, SeekFrom, StatxAttributes, StatxFlags};
use rustix::io::Errno;

use super::tracer::{Epoch, Subscription, Tracer};
use super::{Written, lock};
use crate::tree::Entry;

/// The kernel's `struct file_handle`, with room for the largest handle.
#[repr(C)]
#[derive(Debug)]
struct Handle {
    length: u32,
    kind: i32,
    bytes: [u8; 128],
}

impl Handle {
    fn of(file: &File) -> io::Result<Self> {
        let mut handle = Self { length: 128, kind: 0, bytes: [0; 128] };
        let mut mount_id = 0_i32;
        // SAFETY: the path is terminated, `length` is the size of `bytes`, and all pointers outlive the call.
        let result = unsafe {
            libc::syscall(
                libc::SYS_name_to_handle_at,
                file.as_raw_fd(),
                c"".as_ptr(),
                &raw mut handle,
                &raw mut mount_id,
                libc::AT_EMPTY_PATH,
            )
        };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(handle) }
    }

    fn open(&self, neighbor: &File, flags: i32) -> io::Result<File> {
        let flags = flags | libc::O_CLOEXEC;
        // SAFETY: the kernel only reads the handle, which it has filled itself.
        let result =
            unsafe { libc::syscall(libc::SYS_open_by_handle_at, neighbor.as_raw_fd(), &raw const *self, flags) };
        // SAFETY: the descriptor is new, so nothing else owns it.
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(unsafe { File::from_raw_fd(result as i32) }) }
    }
}

/// Turns the events of one file into ranges that can be read. It does not check that the tracer's events are proven.
#[derive(Debug)]
pub(super) struct Follower {
    subscription: Subscription,
    /// Set if writes through mappings are followed too.
    pub(super) dirty_pages: Option<Subscription>,
    handle: Handle,
    /// The file's size at the previous `take`.
    size: Mutex<u64>,
}

impl Follower {
    pub(super) fn start(tracer: &Arc<Tracer>, path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let subscription = tracer.subscribe(metadata.dev(), metadata.ino());
        // The event of a write that is under way may have come before the subscription.
        wait_for_writer(&file)?;
        let size = Mutex::new(file.metadata()?.len());
        Ok(Self { subscription, dirty_pages: None, handle: Handle::of(&file)?, size })
    }

    /// Takes the file's changes since the last call, and the epoch, which is `None` while the tracer does not listen.
    /// `neighbor` is any open file on the file's file system.
    pub(super) fn take(&self, neighbor: &File) -> (Written, Option<Epoch>) {
        self.take_with(|flags| self.handle.open(neighbor, flags))
    }

    /// Takes the changes of the file, which `open` opens, because the handle of a file without a name may fail to open.
    pub(super) fn take_with(&self, open: impl FnOnce(i32) -> io::Result<File>) -> (Written, Option<Epoch>) {
        let mut known_size = lock(&self.size);
        let pages = self.dirty_pages.as_ref().map(|pages| pages.take().0);
        let (mut changes, epoch) = self.subscription.take();
        changes.absorb(pages.unwrap_or_default());
        let Ok(size) = Self::read_size(open, !changes.is_empty()) else {
            // The caller may see any size now, so any truncation counts until the size is known again.
            *known_size = u64::MAX;
            return (Written::Unknown, epoch);
        };
        let previous_size = std::mem::replace(&mut *known_size, size);
        let ranges = changes.into_ranges(previous_size).filter(|_| size >= previous_size);
        (ranges.map_or(Written::Unknown, Written::Ranges), epoch)
    }

    fn read_size(open: impl FnOnce(i32) -> io::Result<File>, has_events: bool) -> io::Result<u64> {
        let flags = if has_events { libc::O_RDONLY | libc::O_NOATIME | libc::O_NONBLOCK } else { libc::O_PATH };
        let file = open(flags)?;
        if has_events {
            wait_for_writer(&file)?;
        }
        let status = rustix::fs::statx(&file, "", AtFlags::EMPTY_PATH, StatxFlags::SIZE)?;
        // A file can switch to DAX whenever nobody has it open.
        if status.stx_attributes.contains(StatxAttributes::DAX) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(status.stx_size)
    }
}

/// Has the kernel write the dirty pages of a file, and waits until it has. The next write to each page through a
/// mapping then faults. Returns false if the kernel fails.
pub(crate) fn write_dirty_pages(file: &File) -> bool {
    // Without the waits, the kernel skips a dirty page that is still being written. The processes that map the file
    // have their own descriptors, so a disk's error is still reported to them.
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the descriptor is open, and the call takes no pointer.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) == 0 }
}

/// Waits for a call that is changing a file, or the names in a folder.
pub(crate) fn wait_for_lock(entry: &Entry) -> io::Result<()> {
    if entry.metadata.is_file() {
        return wait_for_writer(&entry.open_for_reading()?);
    }
    if !entry.metadata.is_dir() {
        return Ok(());
    }
    // Any listing takes the folder's lock, even if the folder is deleted. The buffer holds the longest name.
    match RawDir::new(entry.open_for_reading()?, &mut [MaybeUninit::uninit(); 320]).next() {
        None | Some(Ok(_) | Err(Errno::NOENT)) => Ok(()),
        Some(Err(error)) => Err(error.into()),
    }
}

/// Waits for the inode's lock. Writers hold the lock while they emit their event: XFS emits the event before it copies
/// the data, and ext4 before it raises the size. ext4 takes the lock for `SEEK_DATA`, and XFS for a read.
fn wait_for_writer(file: &File) -> io::Result<()> {
    const BEYOND_THE_END: u64 = i64::MAX as u64 - 1;
    match rustix::fs::seek(file, SeekFrom::Data(BEYOND_THE_END)) {
        Ok(_) | Err(Errno::NXIO) => {}
        Err(error) => return Err(error.into()),
    }
    rustix::io::pread(file, &mut [0], BEYOND_THE_END)?;
    Ok(())
}
