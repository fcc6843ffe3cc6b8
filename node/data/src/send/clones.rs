//! Clones large files in the last round, so that the sender can read them later. Needs Btrfs, or XFS with reflinks.
//!
//! A clone never has a name. The kernel frees it when it is closed, or at the first mount after a power cut.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{IFlags, Mode, OFlags, SeekFrom};
use rustix::io::Errno;

use crate::blocks::count_bytes;
use crate::file_system::FileSystem;
use crate::tree::{Entry, Identity};

/// The bytes that one call clones. A call locks the file, and the end of the freeze cannot interrupt it.
const STEP: u64 = 16 << 20;
/// A clone is slow if it takes longer than this, and longer than hashing the file at a byte a nanosecond.
const QUICK: Duration = Duration::from_millis(50);
/// After a slow clone, its file is hashed instead for this multiple of the clone's time, which is about five cuts.
const SLOW_PAUSE: u32 = 500;
/// After a failed clone, its file is hashed instead of cloned for this long.
const FAILED_PAUSE: Duration = Duration::from_secs(60);

/// Clones the files of one root.
#[derive(Debug)]
pub(super) struct Cloner {
    /// The folders to create a clone in. The root comes last, because inotify reports even a file without a name.
    folders: Vec<PathBuf>,
    /// The files whose cloning is paused, each with the end of its pause.
    paused: BTreeMap<Identity, Instant>,
    has_warned: bool,
}

impl Cloner {
    pub(super) fn new(root: &Path) -> Self {
        let may_clone = |path: &&Path| {
            Entry::open_root(path).and_then(|entry| FileSystem::of(&entry)).is_ok_and(FileSystem::may_clone)
        };
        let root = root.canonicalize().unwrap_or_else(|_| root.to_owned());
        let folders = root.ancestors().take(2).take_while(may_clone).filter(|path| path.is_dir());
        let mut folders: Vec<PathBuf> = folders.map(Path::to_owned).collect();
        folders.reverse();
        Self { folders, paused: BTreeMap::new(), has_warned: false }
    }

    pub(super) fn accepts(&self, file: &Entry) -> bool {
        !self.folders.is_empty() && self.paused.get(&file.identity()).is_none_or(|until| *until <= Instant::now())
    }

    /// Clones a file that [`Self::accepts`]. Returns `None` if cloning fails, or the deadline comes first. `held_bytes`
    /// is the size of the other clones of this round.
    pub(super) fn clone_file(
        &mut self,
        file: &Entry,
        label: &Path,
        held_bytes: u64,
        deadline: Instant,
    ) -> Option<Entry> {
        let began = Instant::now();
        self.paused.retain(|_, until| *until > began);
        match clone_into(self.folders.first()?, file, held_bytes, deadline) {
            Ok(clone) => {
                // A clone takes time for each extent, and a database can have one for each page.
                let took = began.elapsed();
                if took > QUICK.max(Duration::from_nanos(count_bytes(file))) {
                    self.paused.insert(file.identity(), began + took * SLOW_PAUSE);
                }
                clone
            }
            Err(error) if is_folder_unfit(&error) && self.folders.len() > 1 => {
                self.folders.remove(0);
                self.clone_file(file, label, held_bytes, deadline)
            }
            Err(error) => {
                if !std::mem::replace(&mut self.has_warned, true) {
                    tracing::warn!(path = ?label, %error, "cannot clone a large file, so its copy may lag");
                }
                self.paused.insert(file.identity(), began + FAILED_PAUSE);
                None
            }
        }
    }
}

/// True if a clone that has failed with this error may work in another folder.
fn is_folder_unfit(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::XDEV | Errno::ROFS | Errno::ACCESS | Errno::PERM))
}

/// Starts to write a file's dirty pages, which makes them clean, and shortens the wait of a clone. A sync could take
/// the report of a disk's error away from the application. Returns false if the kernel refuses.
pub(super) fn start_writeback(file: &Entry) -> io::Result<bool> {
    let file = file.open_for_reading()?;
    // SAFETY: the descriptor is open, and the call takes no pointer.
    Ok(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) } == 0)
}

/// Clones a file up to the size that its entry has. None if the deadline comes first.
fn clone_into(folder: &Path, file: &Entry, held_bytes: u64, deadline: Instant) -> io::Result<Option<Entry>> {
    let original = file.open_for_reading()?;
    // A quota may count the clone, and the application needs new room for each block that it overwrites meanwhile.
    let room = rustix::fs::fstatvfs(&original)?;
    if room.f_bavail * room.f_frsize / 2 < held_bytes + count_bytes(file) {
        return Err(io::Error::other("its disk needs twice the size of all cloned files free"));
    }

    let flags = OFlags::TMPFILE | OFlags::EXCL | OFlags::RDWR | OFlags::CLOEXEC;
    let clone = File::from(rustix::fs::open(folder, flags, Mode::RUSR)?);
    // Btrfs clones only between files that agree on `chattr +C`.
    let no_cow = rustix::fs::ioctl_getflags(&original)? & IFlags::NOCOW;
    if rustix::fs::ioctl_getflags(&clone)? & IFlags::NOCOW != no_cow {
        rustix::fs::ioctl_setflags(&clone, no_cow)?;
    }
    let size = file.metadata.len();
    clone.set_len(size)?;

    let mut offset = 0;
    while offset < size {
        if deadline <= Instant::now() {
            return Ok(None);
        }
        if count_bytes(file) < size {
            match rustix::fs::seek(&original, SeekFrom::Data(offset)) {
                Ok(data) if data < size => offset = data - data % STEP,
                Ok(_) | Err(Errno::NXIO) => break,
                Err(error) => return Err(error.into()),
            }
        }
        let range = libc::file_clone_range {
            src_fd: original.as_raw_fd().into(),
            src_offset: offset,
            src_length: STEP.min(size - offset),
            dest_offset: offset,
        };
        // SAFETY: both descriptors are open, and the range outlives the call.
        if unsafe { libc::ioctl(clone.as_raw_fd(), libc::FICLONERANGE, &raw const range) } < 0 {
            return Err(io::Error::last_os_error());
        }
        offset += STEP;
    }
    Entry::new(clone).map(Some)
}
