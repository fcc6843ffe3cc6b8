//! Finds the folders that lie in memory, and creates them again after a reboot or on another host. Every call blocks.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dunlin_core::contract::paths::MemoryFolder;
use dunlin_gossip::model::FolderOwner;
use rustix::fs::{CWD, Gid, Mode, OFlags, ResolveFlags, Uid, fchmod, fchown, mkdirat, openat, openat2};
use rustix::io::Errno;

use crate::mount_points::find_boundary;

/// The permissions of a folder, with the set-group-id bit and the sticky bit.
const MODE_BITS: u32 = 0o3777;

/// Describes a folder that lies on a tmpfs, or would be created on one. A root file system in memory does not count,
/// because it has all data of its host.
pub(crate) fn inspect(path: &Path) -> io::Result<Option<MemoryFolder>> {
    for folder in path.ancestors() {
        let metadata = match fs::metadata(folder) {
            Ok(metadata) => metadata,
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        if !metadata.is_dir() || dunlin_data::name_file_system(folder) != Some("tmpfs") {
            return Ok(None);
        }
        let owner = FolderOwner { uid: metadata.uid(), gid: metadata.gid(), mode: metadata.mode() & MODE_BITS };
        let owner = (folder == path).then_some(owner);
        return Ok(find_boundary(folder).map(|at| MemoryFolder { mount_point: at.display().to_string(), owner }));
    }
    Ok(None)
}

/// Creates a folder with an owner and a mode, unless it exists.
///
/// Any user of the host can put a link into `/tmp` or `/dev/shm`, so this follows none.
pub(crate) fn create(path: &Path, owner: FolderOwner) -> io::Result<()> {
    // This link is the system's own.
    let path = path.strip_prefix("/var/run").map_or_else(|_| path.to_owned(), |rest| Path::new("/run").join(rest));
    let Some((parent, name)) = path.parent().zip(path.file_name()) else { return Ok(()) };
    if path.try_exists()? {
        return Ok(());
    }

    fs::create_dir_all(parent)?;
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let parent = openat2(CWD, parent, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)?;
    match mkdirat(&parent, name, Mode::RWXU) {
        // Another start has just created it.
        Err(Errno::EXIST) => return Ok(()),
        created => created?,
    }
    let folder = openat(&parent, name, flags, Mode::empty())?;
    let given = fchown(&folder, Some(Uid::from_raw_unchecked(owner.uid)), Some(Gid::from_raw_unchecked(owner.gid)));
    fchmod(&folder, Mode::from_raw_mode(owner.mode & MODE_BITS))?;
    Ok(given?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn own(mode: u32) -> FolderOwner {
        FolderOwner { uid: rustix::process::geteuid().as_raw(), gid: rustix::process::getegid().as_raw(), mode }
    }

    #[test]
    fn missing_folder_gets_its_mode_and_an_existing_one_keeps_its_own() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().canonicalize().unwrap().join("a/b");
        create(&path, own(0o1770)).unwrap();
        create(&path, own(0o700)).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o7777, 0o1770);
    }

    #[test]
    fn no_folder_is_given_away_behind_a_link() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("private")).unwrap();
        symlink("private", root.path().join("link")).unwrap();
        assert!(create(&root.path().join("link/a"), own(0o777)).is_err());
        assert!(!root.path().join("private/a").exists());
    }
}
