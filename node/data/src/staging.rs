//! The private folder in which a copy is built, and the rename that puts the copy in its place.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dunlin_atomic_file::ignore_missing;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxAttributes, StatxFlags};
use serde::{Deserialize, Serialize};

use crate::error::{AtPath as _, CopyError};
use crate::file_system::FileSystem;
use crate::old_copy::{NOTE, remove_note};
use crate::parents::Parents;
use crate::tree::Entry;

/// The name of the copy in its staging folder.
pub(crate) const DATA: &str = "data";
/// The prefix of the name of a host path's staging folder. 16 hexadecimal digits follow, and perhaps an extension.
pub const STAGING_PREFIX: &str = ".dunlin-copy-";
/// The percentage of its disk that a copy leaves free.
const RESERVE_PERCENT: u64 = 10;
/// The most bytes that a small file takes beyond its size. ZFS reports far larger blocks, and does not fill them.
const MAX_WASTE: u64 = 4_096;
/// The name of the temporary folder that tests whether a rename or a change is possible.
pub(crate) const PROBE: &str = ".dunlin-move-probe";

/// Identifies a copy wherever it is renamed to. The inode's number alone cannot, because ext4 reuses it at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CopyId {
    inode: u64,
    created: Option<SystemTime>,
}

impl CopyId {
    /// Identifies a file or folder.
    #[must_use]
    pub fn of(metadata: &fs::Metadata) -> Self {
        Self { inode: metadata.ino(), created: metadata.created().ok() }
    }
}

/// An open staging folder.
#[derive(Debug)]
pub(crate) struct Staging {
    path: PathBuf,
    folder: File,
    entry: Entry,
}

impl Staging {
    /// Opens a staging folder. Creates the folder and its missing parents, all with mode 0700.
    pub(crate) fn open(path: &Path) -> Result<Self, CopyError> {
        DirBuilder::new().recursive(true).mode(0o700).create(parent(path)).at(parent(path))?;
        match DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            created => created.at(path)?,
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let folder = File::from(rustix::fs::open(path, flags, Mode::empty()).at(path)?);
        let entry = folder.try_clone().and_then(Entry::new).at(path)?;
        FileSystem::of(&entry).at(path)?.check_local(parent(path))?;
        if entry.metadata.mode() & 0o077 != 0 || entry.metadata.uid() != rustix::process::geteuid().as_raw() {
            return Err(CopyError::ForeignStaging(path.to_owned()));
        }
        Ok(Self { path: path.to_owned(), folder, entry })
    }

    fn try_rename(&self, destination: &Path) -> Result<(), CopyError> {
        let folder = find_folder(parent(destination));
        let probe = self.path.join(PROBE);
        let _is_left_over = fs::remove_dir_all(&probe);
        fs::create_dir(&probe).at(&self.path)?;
        if are_on_different_mounts(&self.path, destination) {
            return Err(CopyError::OtherMount(destination.to_owned()));
        }
        match fs::rename(&probe, folder.join(PROBE)) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => Err(CopyError::OtherMount(folder.to_owned())),
            // Another group may have replaced and removed this probe. All probes share one name, so that the next
            // check removes one that a crash has left.
            renamed => renamed.and_then(|()| ignore_missing(fs::remove_dir(folder.join(PROBE)))).at(folder),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) const fn entry(&self) -> &Entry {
        &self.entry
    }

    /// Opens an entry of the copy.
    pub(crate) fn find(&self, path: &Path) -> Result<Option<Entry>, CopyError> {
        self.entry.find(Path::new(DATA).join(path).components().as_path(), &self.path)
    }

    pub(crate) fn sync(&self) -> Result<(), CopyError> {
        rustix::fs::syncfs(&self.folder).at(&self.path)
    }

    pub(crate) fn check_room(&self, bytes: u64) -> Result<(), CopyError> {
        self.check_room_for_entries(0, bytes)
    }

    /// Fails unless the disk can take this many more entries and bytes, and keep its reserve. An entry takes an inode,
    /// and may leave most of a block unused.
    pub(crate) fn check_room_for_entries(&self, entries: u64, bytes: u64) -> Result<(), CopyError> {
        let label = parent(&self.path);
        let disk = rustix::fs::fstatvfs(&self.folder).at(label)?;
        // Btrfs reports no inodes, because it has no limit.
        if disk.f_files > 0 && disk.f_favail <= disk.f_files / 100 * RESERVE_PERCENT + entries {
            return Err(CopyError::NoRoom(label.to_owned()));
        }
        check_room(&self.folder, label, bytes + entries * disk.f_frsize.min(MAX_WASTE))
    }
}

/// True for the name of a staging folder. A staging folder can lie within data, but is no part of that data.
#[must_use]
pub fn is_staging_name(name: &OsStr) -> bool {
    let rest = name.as_encoded_bytes().strip_prefix(STAGING_PREFIX.as_bytes());
    let digits = rest.and_then(|rest| rest.split(|byte| *byte == b'.').next());
    digits.is_some_and(|digits| digits.len() == 16 && digits.iter().all(u8::is_ascii_hexdigit))
}

/// The innermost folder that exists on the way to a path.
pub(crate) fn find_folder(path: &Path) -> &Path {
    path.ancestors().find(|path| path.is_dir()).unwrap_or(path)
}

/// The device on which a folder lies, or would be created.
pub(crate) fn find_device(path: &Path) -> Option<u64> {
    fs::metadata(find_folder(path)).map(|folder| folder.dev()).ok()
}

pub(crate) fn are_on_different_mounts(one: &Path, other: &Path) -> bool {
    // Linux compares the mounts before it looks at the name, which is too long to exist.
    let name = "x".repeat(256);
    fs::rename(one.join(&name), other.join(&name)).is_err_and(|error| error.kind() == ErrorKind::CrossesDevices)
}

/// Chooses the parent of the staging folder for a host path: `own` if a rename from there is possible, or else the top
/// of the path's file system. Right beside the path, the copy would end up in images, commits and web roots.
#[must_use]
pub fn choose_staging_parent<'a>(destination: &'a Path, own: &'a Path) -> &'a Path {
    let folder = find_folder(parent(destination));
    // Each subvolume of Btrfs has a device of its own.
    let can_rename =
        |from: &Path| find_device(from) == find_device(folder) && !are_on_different_mounts(find_folder(from), folder);
    if can_rename(own) { own } else { folder.ancestors().take_while(|it| can_rename(it)).last().unwrap_or(folder) }
}

/// Checks that a copy could be renamed from a staging folder to `destination`, once the folders above that exist.
///
/// # Errors
/// `destination` is a mount point, or on another mount than `staging`.
pub fn check_destination(staging: &Path, destination: &Path) -> Result<(), CopyError> {
    let result = Staging::open(staging)?.try_rename(destination);
    let _is_renamed = fs::remove_dir(staging.join(PROBE));
    let _has_copy = fs::remove_dir(staging);
    result
}

/// Checks that the data at `place` can be renamed to make room for a copy. A mount point cannot be renamed, so there
/// the entries in it are checked too.
///
/// # Errors
/// The place or such an entry is immutable or append-only, or the mount point cannot be read.
pub fn check_replaceable(place: &Path) -> Result<(), CopyError> {
    let mut renamed = vec![place.to_owned()];
    if crate::mount_point::is_mount_point(place) {
        let names = Entry::open_root(place).and_then(|folder| folder.list()).at(place)?;
        renamed.extend(names.into_iter().map(|name| place.join(name)));
    }
    renamed.into_iter().find(|path| is_immutable(path)).map_or(Ok(()), |path| Err(CopyError::Immutable(path)))
}

/// True if an entry is immutable (`chattr +i`) or append-only (`chattr +a`).
pub(crate) fn is_immutable(path: &Path) -> bool {
    let status = rustix::fs::statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    status.is_ok_and(|status| status.stx_attributes.intersects(StatxAttributes::IMMUTABLE | StatxAttributes::APPEND))
}

/// Fails unless the disk of a file or folder can take this many more bytes, and keep its reserve.
pub(crate) fn check_room(folder: &File, label: &Path, bytes: u64) -> Result<(), CopyError> {
    if count_spare_bytes(folder, label)? <= bytes.into() { Err(CopyError::NoRoom(label.to_owned())) } else { Ok(()) }
}

/// The free bytes of a disk beyond its reserve. Negative if the reserve is in use.
pub(crate) fn count_spare_bytes(folder: &File, label: &Path) -> Result<i128, CopyError> {
    let disk = rustix::fs::fstatvfs(folder).at(label)?;
    let reserve = disk.f_blocks / 100 * RESERVE_PERCENT;
    Ok((i128::from(disk.f_bavail) - i128::from(reserve)).saturating_mul(disk.f_frsize.into()))
}

/// Identifies the copy in a staging folder.
pub(crate) fn identify(staging: &Path) -> Result<CopyId, CopyError> {
    let found = find(&staging.join(DATA)).at(staging)?;
    found.map(|found| CopyId::of(&found)).ok_or_else(|| CopyError::Lost(staging.to_owned()))
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn find(path: &Path) -> io::Result<Option<fs::Metadata>> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

/// True if there is anything but an empty folder at a path. The note of an old copy does not count.
///
/// # Errors
/// The path cannot be read.
pub fn is_occupied(path: &Path) -> Result<bool, CopyError> {
    match find(path).at(path)? {
        Some(found) if found.is_dir() => {
            Ok(fs::read_dir(path).at(path)?.any(|it| !it.is_ok_and(|it| it.file_name() == NOTE)))
        }
        found => Ok(found.is_some()),
    }
}

/// Renames a copy from its staging folder to `destination`. Other data there is renamed to `aside`.
/// Returns true if there was such data. After a crash at any step, the same call completes the work.
///
/// The missing folders above `destination` are created as `parents` describes them.
///
/// # Errors
/// The copy is gone, or `destination` holds data and there is no `aside`.
pub fn install(
    staging: &Path,
    id: CopyId,
    destination: &Path,
    parents: &Parents,
    aside: Option<&Path>,
) -> Result<bool, CopyError> {
    let has_copy = |path: &Path| Ok::<_, CopyError>(find(path).at(path)?.is_some_and(|found| CopyId::of(&found) == id));
    let copy = staging.join(DATA);
    if has_copy(&copy)? {
        if is_occupied(destination)? {
            let free = aside.filter(|aside| find(aside).is_ok_and(|found| found.is_none()));
            let free = free.ok_or_else(|| CopyError::Occupied(destination.to_owned()))?;
            tracing::info!(from = ?destination, to = ?free, "renames data that is in the way of a copy");
            fs::rename(destination, free).at(destination)?;
        } else if find(destination).at(destination)?.is_some() {
            remove_note(destination)?;
            fs::remove_dir(destination).at(destination)?;
        }
        parents.create_above(destination)?;
        tracing::info!(from = ?staging, to = ?destination, "puts a copy in its place");
        fs::rename(&copy, destination).at(destination)?;
        remove_note(destination)?;
    } else if !has_copy(destination)? {
        return Err(CopyError::Lost(staging.to_owned()));
    }
    File::open(parent(destination)).and_then(|folder| folder.sync_all()).at(destination)?;
    let _is_left_by_crash = fs::remove_dir_all(staging.join(PROBE));
    let _is_gone_already = fs::remove_dir(staging);
    Ok(aside.is_some_and(|aside| find(aside).is_ok_and(|found| found.is_some())))
}

/// Deletes a staging folder with its copy.
pub(crate) fn discard(staging: &Path) -> Result<(), CopyError> {
    if find(staging).at(staging)?.is_none() {
        return Ok(());
    }
    let _is_ours = Staging::open(staging)?;
    tracing::info!(?staging, "deletes a copy");
    fs::remove_dir_all(staging).at(staging)
}
