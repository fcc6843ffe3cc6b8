//! Examines a folder or file before it is copied, and keeps the [`Mark`] of its last cut on it.
//!
//! The mark lies in two extended attributes that containers cannot see. It shares the fate of the data: a snapshot has
//! an older one, and an empty mount point or a new volume has none.
//!
//! In an unprivileged LXC, the agent may not use such attributes, and takes two that containers can see.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dunlin_gossip::model::{Lineage, Mark};
use dunlin_gossip::wire::codec;
use rustix::fs::XattrFlags;
use rustix::io::Errno;
use rustix::thread::CapabilitySet;

use crate::blocks::count_bytes;
use crate::error::{AtPath as _, CopyError};
use crate::file_system::FileSystem;
use crate::tree::{Entry, walk};

/// No version copies an attribute whose name begins with this.
pub(crate) const TRUSTED_MARK: &str = "trusted.dunlin.cut";
pub(crate) const USER_MARK: &str = "user.dunlin.cut";
/// The inode of the first user namespace: `PROC_USER_INIT_INO` in the kernel.
const FIRST_USER_NAMESPACE: u64 = 0xefff_fffd;
/// The most bytes of a lineage.
const MAX_LINEAGE: usize = 1_024;

/// The facts about a root that a standby needs.
#[derive(Clone, Debug)]
pub struct Examined {
    /// Its last cut.
    pub mark: Option<Mark>,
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
    if let (None, Some(limit)) = (&mark, size_limit) {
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

/// The mark of the data at a path. None if it has none, or cannot have one.
#[must_use]
pub fn find_mark(path: &Path) -> Option<Mark> {
    Entry::open_root(path).and_then(|root| read_mark(&root)).ok()?
}

/// True if the agent may use the attributes `trusted.*`.
pub(crate) fn is_privileged() -> bool {
    let is_nested = std::fs::metadata("/proc/self/ns/user").is_ok_and(|it| it.ino() != FIRST_USER_NAMESPACE);
    let is_limited =
        rustix::thread::capabilities(None).is_ok_and(|it| !it.effective.contains(CapabilitySet::SYS_ADMIN));
    !is_nested && !is_limited
}

/// The attribute with the number of the cut. An agent that may use `trusted.*` believes no other.
pub(crate) fn choose_mark_name() -> &'static str {
    if is_privileged() { TRUSTED_MARK } else { USER_MARK }
}

fn choose_lineage_name() -> String {
    format!("{}.lineage", choose_mark_name())
}

pub(crate) fn read_mark(root: &Entry) -> io::Result<Option<Mark>> {
    let mut value = [0; 8];
    match rustix::fs::getxattr(root.alias(), choose_mark_name(), &mut value) {
        Err(Errno::NODATA | Errno::RANGE) => return Ok(None),
        read => read?,
    };
    // A container may have written a number that the next cut would overflow.
    let Ok(number) = u64::try_from(i64::from_be_bytes(value)) else { return Ok(None) };
    Ok(Some(read_lineage(root)?.mark_at(number)))
}

fn read_lineage(root: &Entry) -> io::Result<Lineage> {
    let mut value = [0; MAX_LINEAGE];
    match rustix::fs::getxattr(root.alias(), choose_lineage_name(), &mut value) {
        Err(Errno::NODATA | Errno::RANGE) => Ok(Lineage::default()),
        // Without a lineage, the numbers decide.
        read => Ok(codec::decode(&value[..read?]).unwrap_or_default()),
    }
}

/// Returns once the mark is on the disk. The lineage goes first: a new branch counts only once the number is on it.
pub(crate) fn write_mark(root: &Entry, Mark { number, lineage }: &Mark) -> io::Result<()> {
    let before = read_lineage(root)?;
    if before != *lineage {
        match rustix::fs::setxattr(root.alias(), choose_lineage_name(), &codec::encode(lineage), XattrFlags::empty()) {
            // It may need a block of its own, and data has to be able to leave a full disk.
            Err(Errno::NOSPC | Errno::DQUOT) if before.is_empty() => {}
            Err(Errno::NOSPC | Errno::DQUOT) => rustix::fs::removexattr(root.alias(), choose_lineage_name())?,
            written => written?,
        }
    }
    rustix::fs::setxattr(root.alias(), choose_mark_name(), &number.to_be_bytes(), XattrFlags::empty())?;
    root.open_for_reading()?.sync_all()
}
