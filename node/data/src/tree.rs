//! Opens and walks a tree whose names and links a container has chosen.
//!
//! Every entry is opened with `O_PATH` below its root, without following a link or crossing a mount. It is opened for
//! reading only once its type is known, so no pipe or device is ever opened for reading.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime};

use dunlin_gossip::hash::hash64;
use rustix::fs::{AtFlags, Mode, OFlags, ResolveFlags, StatxFlags};
use rustix::io::Errno;

use crate::error::{AtPath as _, CopyError};
use crate::staging::is_staging_name;

/// Linux refuses a path with this many bytes in one call.
const PATH_MAX: usize = libc::PATH_MAX as usize;
/// The most bytes of a path below a root. Each folder's whole path is kept in memory, and goes into messages.
pub(crate) const MAX_PATH: usize = 65_536;
/// The most bytes of a path that a receiver of version 0.5.0 can open below the folder `data` of its copy.
pub(crate) const MAX_SHORT_PATH: usize = PATH_MAX - "data/\0".len();
/// The most names in a path: as many as fit into [`PATH_MAX`]. The deletion of a tree takes stack for each level.
const MAX_DEPTH: usize = PATH_MAX / 2;

/// A file's device and inode. On Btrfs, the subvolumes of one mount have different devices and equal inode numbers.
pub(crate) type Identity = (u64, u64);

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
        if let Some((folder, rest)) = split_long_path(path) {
            return self.open(folder)?.open(rest);
        }
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let rules = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        match rustix::fs::openat2(&self.handle, path, flags, Mode::empty(), rules) {
            Err(Errno::NOSYS) => self.open_stepwise(path, flags),
            opened => Self::new(opened?.into()),
        }
    }

    /// Does the work of [`Self::open`] before Linux 5.6. A link is opened without following it, so the next step fails.
    fn open_stepwise(&self, path: &Path, flags: OFlags) -> io::Result<Self> {
        let mount = read_mount_id(&self.handle)?;
        let mut handle = self.handle.try_clone()?;
        for component in path.components() {
            if matches!(component, Component::RootDir | Component::ParentDir) {
                return Err(Errno::XDEV.into());
            }
            handle = rustix::fs::openat(&handle, component.as_os_str(), flags, Mode::empty())?.into();
            if read_mount_id(&handle)? != mount {
                return Err(Errno::XDEV.into());
            }
        }
        Self::new(handle)
    }

    /// A path that leads to this very entry, even if it is a link or has been renamed.
    pub(crate) fn alias(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.handle.as_raw_fd()).into()
    }

    /// The [stamp](stamp_of) of an entry of this folder. That takes one call, because the entry is not opened.
    pub(crate) fn read_stamp(&self, name: &OsStr) -> io::Result<u64> {
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
        let status = rustix::fs::statx(&self.handle, name, flags, StatxFlags::BASIC_STATS)?;
        let identity = (rustix::fs::makedev(status.stx_dev_major, status.stx_dev_minor), status.stx_ino);
        Ok(digest_stamp(identity, status.stx_size, status.stx_ctime.tv_sec, status.stx_ctime.tv_nsec.into()))
    }

    pub(crate) fn read_link(&self) -> io::Result<Vec<u8>> {
        Ok(rustix::fs::readlinkat(&self.handle, "", Vec::new())?.into_bytes())
    }

    /// True if the entry has several hard links, so that other paths may lead to it.
    pub(crate) fn has_other_names(&self) -> bool {
        !self.metadata.is_dir() && self.metadata.nlink() > 1
    }

    pub(crate) fn identity(&self) -> Identity {
        (self.metadata.dev(), self.metadata.ino())
    }

    /// Opens the entry for reading. It must be a regular file or a folder.
    pub(crate) fn open_for_reading(&self) -> io::Result<File> {
        let open = |flags| rustix::fs::open(self.alias(), OFlags::RDONLY | OFlags::CLOEXEC | flags, Mode::empty());
        // Only root and the file's owner may use `O_NOATIME`.
        Ok(open(OFlags::NOATIME).or_else(|_| open(OFlags::empty()))?.into())
    }

    /// Opens an entry below this entry. Returns `None` if it is missing, a socket, or in a staging folder. `label` is
    /// the path of `self` for messages.
    pub(crate) fn find(&self, path: &Path, label: &Path) -> Result<Option<Self>, CopyError> {
        if path.iter().any(is_staging_name) {
            return Ok(None);
        }
        match self.open(path) {
            Ok(entry) => Ok(Some(entry).filter(|entry| !entry.metadata.file_type().is_socket())),
            Err(error) if has_vanished(&error) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => Err(CopyError::MountPoint(label.join(path))),
            Err(error) => Err(error).at(&label.join(path)),
        }
    }

    /// The sorted names in a folder, without those of sockets and staging folders.
    pub(crate) fn list(&self) -> io::Result<Vec<OsString>> {
        let mut names = Vec::new();
        let read = fs::read_dir(self.alias()).and_then(|entries| {
            for entry in entries {
                let entry = entry?;
                if !entry.file_type().is_ok_and(|kind| kind.is_socket()) && !is_staging_name(&entry.file_name()) {
                    names.push(entry.file_name());
                }
            }
            Ok(())
        });
        names.sort_unstable();
        read.or_else(|error| if has_vanished(&error) { Ok(()) } else { Err(error) }).map(|()| names)
    }
}

/// Splits a path that is too long for one system call into the longest prefix that fits, and the rest.
fn split_long_path(path: &Path) -> Option<(&Path, &Path)> {
    let bytes = path.as_os_str().as_bytes();
    let slash = bytes.get(..PATH_MAX)?.iter().rposition(|byte| *byte == b'/').filter(|slash| *slash > 0)?;
    Some((OsStr::from_bytes(&bytes[..slash]).as_ref(), OsStr::from_bytes(&bytes[slash + 1..]).as_ref()))
}

/// Refuses a path below a root that has more than `max_bytes`, or too many names. `label` is the root's path.
pub(crate) fn check_length(path: &Path, max_bytes: usize, label: &Path) -> Result<(), CopyError> {
    let length = path.as_os_str().len();
    if length > max_bytes || (length > PATH_MAX && path.iter().count() > MAX_DEPTH) {
        return Err(CopyError::PathTooLong(label.iter().chain(path.iter().take(2)).collect()));
    }
    Ok(())
}

/// Identifies a file's mount. The device number cannot: a bind mount shares it, and a subvolume has its own.
fn read_mount_id(file: &File) -> io::Result<u64> {
    // The error is wrapped, so that a missing `/proc` is not mistaken for an entry that has vanished.
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).map_err(io::Error::other)?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    id.ok_or_else(|| io::Error::other("the kernel does not name its mount"))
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
        let Some(entry) = root.find(&path, label)? else { continue };
        check_length(&path, MAX_PATH, label)?;
        visit(&path, &entry)?;
        if entry.metadata.is_dir() {
            let names = entry.list().at(&label.join(&path))?;
            pending.extend(names.into_iter().rev().map(|name| path.join(name)));
        }
    }
    Ok(())
}

/// Removes a path and the paths below it from a map, and returns them.
pub(crate) fn remove_below<T>(map: &mut BTreeMap<PathBuf, T>, path: &Path) -> Vec<(PathBuf, T)> {
    let from_here = map.range(path.to_owned()..).map(|(other, _)| other);
    let below: Vec<PathBuf> = from_here.take_while(|other| other.starts_with(path)).cloned().collect();
    below.into_iter().filter_map(|other| map.remove_entry(&other)).collect()
}

/// The path that an entry has after a folder is renamed.
pub(crate) fn rebase(path: &Path, from: &Path, to: &Path) -> PathBuf {
    path.strip_prefix(from).map_or_else(|_| path.to_owned(), |rest| to.iter().chain(rest).collect())
}

/// Changes the keys of a map as the rename of a folder does.
pub(crate) fn rename_below<T>(map: &mut BTreeMap<PathBuf, T>, from: &Path, to: &Path) {
    for (path, value) in remove_below(map, from) {
        map.insert(rebase(&path, from, to), value);
    }
}

/// True if an entry was removed, or a folder above it was replaced by a file or a link.
pub(crate) fn has_vanished(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP))
}

/// The *stamp* of an entry: a digest of its device, inode, size and time of change. It is valid only on this host.
pub(crate) fn stamp_of(entry: &Entry) -> u64 {
    stamp_on_device(entry, entry.metadata.dev())
}

/// The stamp that an entry has had while its device had this number.
pub(crate) fn stamp_on_device(entry: &Entry, device: u64) -> u64 {
    let metadata = &entry.metadata;
    digest_stamp((device, metadata.ino()), metadata.len(), metadata.ctime(), metadata.ctime_nsec())
}

fn digest_stamp((device, inode): Identity, size: u64, changed_seconds: i64, changed_nanoseconds: i64) -> u64 {
    let facts = [device, inode, size, changed_seconds.cast_unsigned(), changed_nanoseconds.cast_unsigned()];
    hash64(facts.map(u64::to_le_bytes).as_flattened())
}

/// When an entry or its attributes last changed.
pub(crate) fn changed_at(entry: &Entry) -> SystemTime {
    let seconds = entry.metadata.ctime().try_into().unwrap_or(0);
    SystemTime::UNIX_EPOCH + Duration::new(seconds, entry.metadata.ctime_nsec().try_into().unwrap_or(0))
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
        // The size of a folder, and the precision of times, depend on the file system.
        let size = if metadata.is_file() { metadata.len() } else { 0 };
        let owners = u64::from(metadata.uid()) << 32 | u64::from(metadata.gid());
        let outline = [size, owners, metadata.mode().into(), metadata.mtime().cast_unsigned(), metadata.rdev()];
        let name = path.as_os_str().as_bytes();
        self.stamps.update(name).update(&[0]).update(&stamp_of(entry).to_le_bytes());
        self.outline.update(name).update(&[0]).update(outline.map(u64::to_le_bytes).as_flattened());
    }

    /// A digest that changes with each write to the tree.
    pub(crate) fn stamps(&self) -> [u8; 32] {
        self.stamps.finalize().into()
    }

    /// A digest that is equal for an exact copy on another host. It does not cover the content of files.
    pub(crate) fn outline(&self) -> [u8; 32] {
        self.outline.finalize().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamp_read_by_name_equals_that_of_the_open_entry() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("file"), "content").unwrap();
        let root = Entry::open_root(folder.path()).unwrap();
        assert_eq!(root.read_stamp("file".as_ref()).unwrap(), stamp_of(&root.open("file".as_ref()).unwrap()));
    }
}
