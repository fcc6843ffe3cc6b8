//! Opens and walks a tree whose names and links a container has chosen.
//!
//! Every entry is opened with `O_PATH` below its root, without following a link or crossing a mount. Only then is its
//! type known, so no pipe or device is ever opened for reading.

use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use crate::error::{AtPath as _, CopyError};

/// An open entry of a tree, of any type.
#[derive(Debug)]
pub(crate) struct Entry {
    handle: File,
    /// The metadata at the time of opening.
    pub(crate) metadata: Metadata,
}

impl Entry {
    /// Opens a root. The operator has chosen its path, so links in it are followed.
    pub(crate) fn open_root(path: &Path) -> io::Result<Self> {
        Self::new(rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?.into())
    }

    pub(crate) fn new(handle: File) -> io::Result<Self> {
        Ok(Self { metadata: handle.metadata()?, handle })
    }

    /// Opens an entry below this one. The empty path is this entry.
    pub(crate) fn open(&self, path: &Path) -> io::Result<Self> {
        if path.as_os_str().is_empty() {
            return Self::new(self.handle.try_clone()?);
        }
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let rules = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        Self::new(rustix::fs::openat2(&self.handle, path, flags, Mode::empty(), rules)?.into())
    }

    /// A path that leads to this very entry, even if it is a link or has been renamed.
    pub(crate) fn alias(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.handle.as_raw_fd()).into()
    }

    pub(crate) fn read_link(&self) -> io::Result<Vec<u8>> {
        Ok(rustix::fs::readlinkat(&self.handle, "", Vec::new())?.into_bytes())
    }

    /// True if other paths may lead to the same file.
    pub(crate) fn has_other_names(&self) -> bool {
        !self.metadata.is_dir() && self.metadata.nlink() > 1
    }

    /// Identifies the file. On Btrfs, the subvolumes of one mount have different devices and equal inode numbers.
    pub(crate) fn identity(&self) -> (u64, u64) {
        (self.metadata.dev(), self.metadata.ino())
    }

    fn list(&self) -> io::Result<Vec<OsString>> {
        fs::read_dir(self.alias())?.map(|entry| Ok(entry?.file_name())).collect()
    }
}

/// Visits a root and all entries below it, in the order of their paths. Sockets, and entries that vanish during the
/// walk, are left out. `label` is the root's path for messages.
pub(crate) fn walk(
    root: &Entry,
    label: &Path,
    mut visit: impl FnMut(&Path, &Entry) -> Result<(), CopyError>,
) -> Result<(), CopyError> {
    let mut pending = vec![PathBuf::new()];
    while let Some(path) = pending.pop() {
        let entry = match root.open(&path) {
            Ok(entry) => entry,
            Err(error) if has_vanished(&error) => continue,
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                return Err(CopyError::MountPoint(label.join(path)));
            }
            Err(error) => return Err(error).at(&label.join(path)),
        };
        if rustix::fs::FileType::from_raw_mode(entry.metadata.mode()) == rustix::fs::FileType::Socket {
            continue;
        }
        visit(&path, &entry)?;
        if entry.metadata.is_dir() {
            let mut names = match entry.list() {
                Err(error) if has_vanished(&error) => continue,
                listed => listed.at(&label.join(&path))?,
            };
            names.sort_unstable();
            pending.extend(names.into_iter().rev().map(|name| path.join(name)));
        }
    }
    Ok(())
}

/// True if an entry was removed, or a folder above it was replaced by a file or a link.
fn has_vanished(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP))
}

/// The facts about an entry that change with each write, on this host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Stamp {
    identity: (u64, u64),
    size: u64,
    /// The time of the last change, in seconds and nanoseconds.
    changed: (i64, i64),
}

impl Stamp {
    pub(crate) fn of(entry: &Entry) -> Self {
        let metadata = &entry.metadata;
        Self { identity: entry.identity(), size: metadata.len(), changed: (metadata.ctime(), metadata.ctime_nsec()) }
    }
}

/// Two digests of the entries of a walk.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    stamps: blake3::Hasher,
    outline: blake3::Hasher,
}

impl Summary {
    pub(crate) fn of(root: &Entry, label: &Path) -> Result<Self, CopyError> {
        let mut summary = Self::default();
        walk(root, label, |path, entry| {
            summary.add(path, entry);
            Ok(())
        })?;
        Ok(summary)
    }

    pub(crate) fn add(&mut self, path: &Path, entry: &Entry) {
        let metadata = &entry.metadata;
        let Stamp { identity: (device, inode), size, changed: (seconds, nanoseconds) } = Stamp::of(entry);
        let stamp = [device, inode, size, seconds.cast_unsigned(), nanoseconds.cast_unsigned()];
        // The size of a folder, and the precision of times, depend on the file system.
        let size = if metadata.is_file() { size } else { 0 };
        let owners = u64::from(metadata.uid()) << 32 | u64::from(metadata.gid());
        let outline = [size, owners, metadata.mode().into(), metadata.mtime().cast_unsigned(), metadata.rdev()];
        for (hasher, numbers) in [(&mut self.stamps, stamp), (&mut self.outline, outline)] {
            hasher
                .update(path.as_os_str().as_bytes())
                .update(&[0])
                .update(numbers.map(u64::to_le_bytes).as_flattened());
        }
    }

    /// A digest that changes with each write to the tree.
    pub(crate) fn stamps(&self) -> [u8; 32] {
        self.stamps.finalize().into()
    }

    /// A digest that an exact copy on another host has too. It does not cover the content.
    pub(crate) fn outline(&self) -> [u8; 32] {
        self.outline.finalize().into()
    }
}
