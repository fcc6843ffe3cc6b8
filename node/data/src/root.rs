//! Examines a folder or file before it is copied, and keeps the number of its last cut on it.
//!
//! That number is the *mark*. It is an extended attribute that containers cannot see, and it shares the fate of the
//! data: a snapshot has an older one, and an empty mount point or a new volume has none.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use rustix::fs::XattrFlags;
use rustix::io::Errno;

use crate::blocks::count_bytes;
use crate::error::{AtPath as _, CopyError};
use crate::file_system::FileSystem;
use crate::tree::{Entry, walk};

pub(crate) const MARK: &str = "trusted.dunlin.cut";

/// The facts about a root that a standby needs.
#[derive(Clone, Copy, Debug)]
pub struct Examined {
    /// The number of its last cut.
    pub mark: Option<u64>,
    /// True unless it is a folder.
    pub is_file: bool,
}

/// Reads the mark of a root that is to have a standby. If it has none, checks that it can have a standby.
///
/// # Errors
/// It cannot be read, copied or marked, or it has more bytes than `size_limit`.
pub fn examine(path: &Path, size_limit: Option<u64>) -> Result<Examined, CopyError> {
    let root = Entry::open_root(path).at(path)?;
    FileSystem::of(&root).at(path)?.check_local(path)?;
    let mark = match read_mark(&root) {
        Err(error) if error.kind() != io::ErrorKind::Unsupported => return Err(error).at(path),
        Ok(mark) if rustix::process::geteuid().is_root() => mark,
        _ => return Err(CopyError::CannotMark(path.to_owned())),
    };
    if let (None, Some(limit)) = (mark, size_limit) {
        measure(&root, path, |bytes| if bytes > limit { Err(CopyError::TooLarge(limit)) } else { Ok(()) })?;
    }
    Ok(Examined { mark, is_file: !root.metadata.is_dir() })
}

/// The bytes of a tree. `check` gets the sum so far after each entry.
pub(crate) fn measure(
    root: &Entry,
    label: &Path,
    check: impl Fn(u64) -> Result<(), CopyError>,
) -> Result<u64, CopyError> {
    let mut bytes = 0;
    let mut linked = BTreeSet::new();
    walk(root, label, |_, entry| {
        if !entry.has_other_names() || linked.insert(entry.identity()) {
            bytes += count_bytes(entry);
        }
        check(bytes)
    })?;
    Ok(bytes)
}

pub(crate) fn read_mark(root: &Entry) -> io::Result<Option<u64>> {
    let mut value = [0; 8];
    match rustix::fs::getxattr(root.alias(), MARK, &mut value) {
        Err(Errno::NODATA) => Ok(None),
        read => read.map(|_| Some(u64::from_be_bytes(value))).map_err(Into::into),
    }
}

/// Returns once the mark is on the disk.
pub(crate) fn write_mark(root: &Entry, number: u64) -> io::Result<()> {
    rustix::fs::setxattr(root.alias(), MARK, &number.to_be_bytes(), XattrFlags::empty())?;
    root.open_for_reading()?.sync_all()
}
