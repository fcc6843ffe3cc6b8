//! The kinds of file systems that a copy must tell apart, by the numbers in linux/magic.h.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::blocks::count_bytes;
use crate::error::CopyError;
use crate::tree::{Entry, walk};
use crate::write_events::has_tracepoints;

const EXT4: u32 = 0xef53;
const XFS: u32 = 0x5846_5342;
const BTRFS: u32 = 0x9123_683e;
const ZFS: u32 = 0x2fc1_2fc1;
const TMPFS: u32 = 0x0102_1994;
const F2FS: u32 = 0xf2f5_2010;
/// NFS, three kinds of SMB, Ceph, 9P and FUSE.
const NOT_LOCAL: [u32; 7] = [0x6969, 0x517b, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400, 0x0102_1997, 0x6573_5546];

/// True if a path lies on a network or FUSE file system.
#[must_use]
pub fn is_on_network(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|found| NOT_LOCAL.contains(&(found.f_type as u32)))
}

/// The name of a path's file system, if that is a common local one.
#[must_use]
pub fn name_file_system(path: &Path) -> Option<&'static str> {
    match rustix::fs::statfs(path).ok()?.f_type as u32 {
        EXT4 => Some("ext4"),
        XFS => Some("XFS"),
        BTRFS => Some("Btrfs"),
        ZFS => Some("ZFS"),
        TMPFS => Some("tmpfs"),
        F2FS => Some("F2FS"),
        _ => None,
    }
}

/// Searches a root for a file of `min_bytes` that was written within a day, and that this host can neither follow nor
/// clone. The result is only advice, so the search ends after 0.2 s or at an error.
#[must_use]
pub fn find_slow_file(path: &Path, min_bytes: u64) -> Option<PathBuf> {
    let root = Entry::open_root(path).ok()?;
    match FileSystem::of(&root).ok()?.0 {
        ZFS | TMPFS | F2FS => {}
        EXT4 if !has_tracepoints(&root) => {}
        _ => return None,
    }

    let deadline = Instant::now() + Duration::from_millis(200);
    let mut found = None;
    let _has_ended_early = walk(&root, path, |inner, entry| {
        let age = entry.metadata.modified().map(|at| at.elapsed().unwrap_or_default());
        if count_bytes(entry) >= min_bytes && age.is_ok_and(|age| age < Duration::from_hours(24)) {
            found = Some(path.iter().chain(inner).collect::<PathBuf>());
        }
        if found.is_some() || deadline < Instant::now() { Err(CopyError::Cancelled) } else { Ok(()) }
    });
    found
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct FileSystem(u32);

impl FileSystem {
    pub(crate) fn of(entry: &Entry) -> io::Result<Self> {
        Ok(Self(rustix::fs::statfs(entry.alias())?.f_type as u32))
    }

    /// Refuses a file system that other hosts may share, or whose syncs this host cannot vouch for.
    pub(crate) fn check_local(self, path: &Path) -> Result<(), CopyError> {
        if NOT_LOCAL.contains(&self.0) { Err(CopyError::NotLocal(path.to_owned())) } else { Ok(()) }
    }

    /// True if the first write to a clean mapped page changes the file's stamp. A tmpfs maps a page as writable when
    /// it is first read, and never learns of the write.
    pub(crate) const fn has_reliable_stamps(self) -> bool {
        matches!(self.0, EXT4 | XFS | BTRFS | ZFS)
    }

    /// True if a write changes the stamp after the data, so that a reader need not wait for it. On ZFS, the seek that
    /// waits would sync the whole pool.
    pub(crate) const fn stamps_after_writing(self) -> bool {
        self.0 == ZFS
    }

    /// True if it may clone a file within a freeze. OpenZFS refuses a dirty file, or waits for its pool's next sync.
    pub(crate) const fn may_clone(self) -> bool {
        matches!(self.0, XFS | BTRFS)
    }

    /// The size from which a file is worth cloning. XFS overwrites in place unless a clone exists, so clones fragment
    /// a file there. That pays only if hashing would take most of a freeze.
    pub(crate) const fn min_clone_size(self) -> u64 {
        if self.0 == XFS { 256 << 20 } else { 16 << 20 }
    }

    /// True if `/proc/PID/maps` names the same device for a file as `stat` does. Btrfs has one for each subvolume.
    pub(crate) const fn has_one_device(self) -> bool {
        matches!(self.0, EXT4 | XFS | ZFS)
    }

    /// The number of the inode in the bytes of a file handle. The layouts are no stable interface.
    pub(crate) fn decode_handle(self, handle: &[u8]) -> Option<u64> {
        let number = match (self.0, handle.len()) {
            (EXT4 | XFS, 8) => &handle[..4],
            (XFS, 12) | (BTRFS, 20) => &handle[..8],
            (ZFS, 12) => &handle[2..8],
            _ => return None,
        };
        Some(number.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// The most names that one file can have.
    pub(crate) const fn max_names(self) -> u64 {
        match self.0 {
            EXT4 => 65_000,
            BTRFS => 65_535,
            _ => u64::MAX,
        }
    }

    /// False if it may report a hole where data has just been written, as OpenZFS before 2.2.2 does.
    pub(crate) const fn has_reliable_holes(self) -> bool {
        self.0 != ZFS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise each freeze reads all open files, and an idle database never gets a copy.
    #[test]
    fn stamps_of_zfs_are_trusted() {
        assert!(FileSystem(ZFS).has_reliable_stamps());
    }
}
