//! The owners, mode, times and extended attributes of an entry. ACLs and capabilities are extended attributes.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::wire::codec;
use rustix::buffer::spare_capacity;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::root::{TRUSTED_MARK, USER_MARK};
use crate::tree::Entry;

/// Linux's limit for the value of an extended attribute, and for the list of names.
const MAX_EXTENDED: usize = 65_536;
/// The beginnings of names that belong to the host or its file system. XFS lists each ACL again under the last.
const NOT_CARRIED: [&[u8]; 5] =
    [TRUSTED_MARK.as_bytes(), USER_MARK.as_bytes(), b"security.selinux", b"btrfs.", b"trusted.SGI_ACL_"];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Attributes {
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) mode: u32,
    /// Seconds and nanoseconds.
    pub(crate) accessed: (i64, i64),
    pub(crate) modified: (i64, i64),
    pub(crate) extended: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Attributes {
    pub(crate) fn read(entry: &Entry) -> io::Result<Self> {
        let path = entry.alias();
        let mut extended = BTreeMap::new();
        for name in list_extended(&path)? {
            let mut value = Vec::with_capacity(MAX_EXTENDED);
            match rustix::fs::getxattr(&path, OsStr::from_bytes(&name), spare_capacity(&mut value)) {
                Err(Errno::NODATA) => continue,
                other => other?,
            };
            value.shrink_to_fit();
            extended.insert(name, value);
        }
        let metadata = &entry.metadata;
        Ok(Self {
            user: metadata.uid(),
            group: metadata.gid(),
            mode: metadata.mode(),
            accessed: (metadata.atime(), metadata.atime_nsec()),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            extended,
        })
    }

    /// A digest of the attributes and of the entry's size. It omits the time of access, which each read may change.
    pub(crate) fn digest(&self, entry: &Entry) -> u64 {
        let size = if entry.metadata.is_file() { entry.metadata.len() } else { 0 };
        hash64(&codec::encode(&(size, self.user, self.group, self.mode, self.modified, &self.extended)))
    }

    /// The digest without fractions of seconds, which not all file systems keep.
    pub(crate) fn coarse_digest(self, entry: &Entry) -> u64 {
        Self { modified: (self.modified.0, 0), ..self }.digest(entry)
    }

    /// Gives an entry exactly these attributes. The order matters: a new owner clears capabilities and the setuid bit.
    pub(crate) fn apply(&self, entry: &Entry) -> io::Result<()> {
        let path = entry.alias();
        if (entry.metadata.uid(), entry.metadata.gid()) != (self.user, self.group) {
            chown(&path, Some(self.user), Some(self.group))?;
        }
        // Old and new values may not fit side by side.
        for name in list_extended(&path)? {
            rustix::fs::removexattr(&path, OsStr::from_bytes(&name))?;
        }
        for (name, value) in &self.extended {
            rustix::fs::setxattr(&path, OsStr::from_bytes(name), value, XattrFlags::empty())?;
        }
        if !entry.metadata.is_symlink() {
            fs::set_permissions(&path, Permissions::from_mode(self.mode & 0o7777))?;
        }
        let time = |(tv_sec, tv_nsec)| Timespec { tv_sec, tv_nsec };
        let times = Timestamps { last_access: time(self.accessed), last_modification: time(self.modified) };
        Ok(rustix::fs::utimensat(CWD, &path, &times, AtFlags::empty())?)
    }
}

fn list_extended(path: &Path) -> io::Result<Vec<Vec<u8>>> {
    let mut names = Vec::with_capacity(MAX_EXTENDED);
    match rustix::fs::listxattr(path, spare_capacity(&mut names)) {
        Err(Errno::NOTSUP) => return Ok(Vec::new()),
        other => other?,
    };
    let is_carried = |name: &&[u8]| !name.is_empty() && !NOT_CARRIED.iter().any(|start| name.starts_with(start));
    let names = names.split(|byte| *byte == 0).filter(is_carried);
    Ok(names.map(<[u8]>::to_vec).collect())
}
