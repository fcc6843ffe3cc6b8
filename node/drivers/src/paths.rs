//! Inspects a path on this host: its kind, and its content if that is small enough to ship with a deploy.
//!
//! The CLI and the agents use the same functions, so that their findings can be compared. Every walk is bounded.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime};

use dunlin_core::data::deploy::{Finding, Kind, may_ship_unasked};
use dunlin_data::old_copy::{Link, find_note};
use dunlin_gossip::hash::mix;
use dunlin_gossip::limits::MAX_SPEC;
use dunlin_gossip::model::{EntryKind, FileBytes, FileTree, TreeEntry};
use dunlin_images::files::{OpenFile, open_resolved};

use crate::keeper::record;
use crate::mount_points::find_mount_point;

/// Files that only keep an empty folder in a repository.
const PLACEHOLDERS: [&str; 3] = [".gitignore", ".gitkeep", ".keep"];
/// Bytes that an entry takes in a record besides its path and content.
const ENTRY_COST: usize = 16;
/// Data counts as at rest once no file in it has changed for this long.
const QUIET: Duration = Duration::from_secs(3);
/// Maximum number of entries that the search for recent changes visits.
const MAX_WATCHED: usize = 50_000;
/// The most entries of a folder with a [`Stamp`]. More do not fit into the image stores, where each takes 1 KiB.
const MAX_STAMPED: u32 = 256 << 10;
/// The most links in a path, as in Linux.
const MAX_LINKS: usize = 40;

/// Returns what is at a path, and its content if that can be shipped. None if the path does not exist.
///
/// # Errors
/// The path cannot be inspected, so it is unknown whether it exists.
pub fn inspect(path: &Path) -> io::Result<Option<(Finding, Option<FileTree>)>> {
    let metadata = match fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(inspect_old_copy(path).map(|finding| (finding, None)));
        }
        Err(error) => return Err(error),
    };
    let kind = match metadata.is_dir() {
        true if is_empty(path) => Kind::EmptyFolder,
        true => Kind::Folder,
        false if metadata.is_file() => Kind::File,
        false => Kind::Special,
    };
    let tree = read_tree(path, &metadata, |path| File::open(path));
    let finding = Finding {
        digest: tree.as_ref().map(FileTree::digest),
        is_on_network: Some(dunlin_data::is_on_network(path)),
        mount_point: find_mount_point(path),
        moved_note: find_note(path).map(|note| note.display().to_string()),
        ..Finding::new(kind, format_identity(&metadata))
    };
    Ok(Some((finding, tree)))
}

/// Describes an old copy that has left its place. If it counted as missing, a deploy would begin with empty data.
fn inspect_old_copy(path: &Path) -> Option<Finding> {
    let link = Link::find(path)?;
    let kind = if link.is_of_file() { Kind::File } else { Kind::Folder };
    let identity = format_identity(&fs::symlink_metadata(&link.place).ok()?);
    Some(Finding { moved_note: Some(find_note(path)?.display().to_string()), ..Finding::new(kind, identity) })
}

fn format_identity(metadata: &Metadata) -> String {
    format!("{}:{}:{}", record::boot_id().unwrap_or_default(), metadata.dev(), metadata.ino())
}

/// The [`Finding::identity`] of the file or folder at a path. None if there is none, or it cannot be inspected.
#[must_use]
pub fn identify(path: &Path) -> Option<String> {
    fs::metadata(path).ok().map(|metadata| format_identity(&metadata))
}

/// True for the identity of a file on this machine.
#[must_use]
pub fn is_of_this_machine(identity: &str) -> bool {
    identity.split(':').next() == Some(&record::boot_id().unwrap_or_default())
}

/// Resolves the links in the absolute path of an original. The agent reads it with its own rights long after the
/// deploy, so a user who can replace it must not lead the agent to the files of another.
///
/// # Errors
/// The path does not exist, or has a link that belongs neither to root nor to the owner of the target.
pub fn resolve_original(path: &Path) -> io::Result<PathBuf> {
    let mut resolved = PathBuf::new();
    let mut rest = path.to_owned();
    let mut links = Vec::new();
    while let Some(part) = rest.components().next() {
        let mut next: PathBuf = rest.components().skip(1).collect();
        match part {
            Component::ParentDir => {
                resolved.pop();
            }
            Component::CurDir => {}
            Component::RootDir | Component::Prefix(_) | Component::Normal(_) => resolved.push(part),
        }
        let metadata = fs::symlink_metadata(&resolved)?;
        if metadata.is_symlink() {
            if links.len() == MAX_LINKS {
                return Err(nix::errno::Errno::ELOOP.into());
            }
            next = fs::read_link(&resolved)?.join(next);
            links.push((resolved.clone(), metadata.uid()));
            resolved.pop();
        }
        rest = next;
    }

    let owner = fs::symlink_metadata(&resolved)?.uid();
    match links.into_iter().find(|(_, uid)| ![0, owner].contains(uid)) {
        Some((link, _)) => {
            let text = format!("the link {} belongs neither to root nor to the owner of its target", link.display());
            Err(io::Error::new(ErrorKind::PermissionDenied, text))
        }
        None => Ok(resolved),
    }
}

/// Reads a file or folder at a path from [`resolve_original`]. None if it is too large, or cannot be read whole.
///
/// # Errors
/// The path does not exist.
pub fn read_original(resolved: &Path) -> io::Result<Option<FileTree>> {
    let metadata = fs::symlink_metadata(resolved)?;
    Ok(if metadata.is_symlink() { None } else { read_tree(resolved, &metadata, open_resolved) })
}

/// A summary of the metadata of a file or folder, which changes with every write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stamp {
    hash: u64,
    /// The device and the inode of the file or folder itself.
    pub root: (u64, u64),
    /// The number of files, folders and links inside it.
    pub entries: u32,
}

/// Reads the stamp of a file or folder, but no content. None if it has more entries than can be shipped.
///
/// # Errors
/// The path does not exist, or a folder cannot be listed.
pub fn read_stamp(root: &Path) -> io::Result<Option<Stamp>> {
    let metadata = fs::metadata(root)?;
    let mut stamp = Stamp { root: (metadata.dev(), metadata.ino()), ..Stamp::default() };
    let mut open = vec![(root.to_owned(), metadata)];
    while let Some((path, metadata)) = open.pop() {
        // A rename changes the ctime of its folder, so names need not count. A sum does not depend on the order.
        let facts = [metadata.len(), metadata.ctime().cast_unsigned(), metadata.ctime_nsec().cast_unsigned()];
        stamp.hash = stamp.hash.wrapping_add(facts.into_iter().fold(metadata.ino(), mix));
        if !metadata.is_dir() {
            continue;
        }
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            open.push((entry.path(), entry.metadata()?));
            stamp.entries += 1;
            if stamp.entries > MAX_STAMPED {
                return Ok(None);
            }
        }
    }
    Ok(Some(stamp))
}

/// Reads a file or folder that every user of this host may read. None if it must not or cannot be shipped.
///
/// # Errors
/// The path cannot be inspected.
pub fn read_public(path: &Path) -> io::Result<Option<FileTree>> {
    let path = fs::canonicalize(path)?;
    for folder in path.ancestors().skip(1) {
        if fs::metadata(folder)?.mode() & 0o001 == 0 {
            return Ok(None);
        }
    }
    Ok(read_tree(&path, &fs::metadata(&path)?, open_resolved).filter(may_ship_unasked))
}

/// True if [`inspect`] made a finding on another machine.
pub fn is_from_other_machine(finding: &Finding) -> bool {
    !is_of_this_machine(&finding.identity)
}

/// True for a folder that can be listed and holds nothing but placeholders and a standby's copy.
pub(crate) fn is_empty(folder: &Path) -> bool {
    let is_placeholder = |entry: io::Result<fs::DirEntry>| {
        let name = entry.map(|entry| entry.file_name());
        name.is_ok_and(|name| PLACEHOLDERS.iter().any(|it| name == *it) || dunlin_data::is_staging_name(&name))
    };
    fs::read_dir(folder).is_ok_and(|mut entries| entries.all(is_placeholder))
}

/// Reads a whole file or folder. None if it is too large, or has an entry that cannot be read or shipped.
fn read_tree(root: &Path, metadata: &Metadata, open_file: OpenFile) -> Option<FileTree> {
    // Reading the kernel's files can block, or consume what they hold.
    if ["/proc", "/sys", "/dev"].iter().any(|kernel| root.starts_with(kernel)) && !root.starts_with("/dev/shm") {
        return None;
    }
    let mut entries = Vec::new();
    let mut room = MAX_SPEC;
    let mut open = vec![(String::new(), root.to_owned(), metadata.clone())];
    while let Some((path, at, metadata)) = open.pop() {
        let kind = if metadata.is_dir() {
            let mut below = Vec::new();
            for entry in fs::read_dir(&at).ok()? {
                let entry = entry.ok()?;
                let name = entry.file_name().into_string().ok()?;
                let name = if path.is_empty() { name } else { format!("{path}/{name}") };
                room = room.checked_sub(name.len() + ENTRY_COST)?;
                below.push((name, entry.path(), entry.metadata().ok()?));
            }
            below.sort_by(|a, b| b.0.cmp(&a.0));
            open.extend(below);
            EntryKind::Folder
        } else if metadata.is_symlink() {
            let target = fs::read_link(&at).ok()?.into_os_string().into_string().ok()?;
            room = room.checked_sub(target.len())?;
            EntryKind::Link(target)
        } else if metadata.is_file() {
            let bytes = read_limited(open_file(&at).ok()?, room).ok()??;
            room -= bytes.len();
            EntryKind::File(FileBytes(bytes))
        } else {
            return None;
        };
        entries.push(TreeEntry { path, kind, uid: metadata.uid(), gid: metadata.gid(), mode: metadata.mode() & 0o777 });
    }
    Some(FileTree(entries))
}

/// The bytes of a file; none if it has more than `most`.
pub(crate) fn read_at_most(path: &Path, most: usize) -> io::Result<Option<Vec<u8>>> {
    read_limited(File::open(path)?, most)
}

fn read_limited(file: File, most: usize) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    file.take(most as u64 + 1).read_to_end(&mut bytes)?;
    Ok((bytes.len() <= most).then_some(bytes))
}

/// The first page of a regular file. Anything else reads as empty, because a pipe or a kernel's file can block.
pub(crate) fn read_head(path: &Path) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    let metadata = fs::metadata(path)?;
    if metadata.is_file() && metadata.len() > 0 {
        File::open(path)?.take(4_096).read_to_end(&mut head)?;
    }
    Ok(head)
}

/// True if files at or below a path keep changing. If one has just changed, blocks for [`QUIET`] and checks again.
pub(crate) fn is_changing(root: &Path) -> bool {
    let now = SystemTime::now();
    has_changed(root, now - QUIET) && {
        std::thread::sleep(QUIET);
        has_changed(root, now)
    }
}

/// True if an entry has changed since `since`. Uses ctime, because `tar` and `rsync` set mtime.
pub fn has_changed(root: &Path, since: SystemTime) -> bool {
    let since = since.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let since = (i64::try_from(since.as_secs()).unwrap_or(i64::MAX), i64::from(since.subsec_nanos()));
    let mut open = vec![root.to_owned()];
    let mut room = MAX_WATCHED;
    while let Some(path) = open.pop() {
        let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
        if (metadata.ctime(), metadata.ctime_nsec()) >= since {
            return true;
        }
        if metadata.is_dir() {
            let below = fs::read_dir(&path).into_iter().flatten().flatten().take(room);
            let below: Vec<PathBuf> = below.map(|entry| entry.path()).collect();
            room -= below.len();
            open.extend(below);
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    use std::os::unix::net::UnixListener;

    use super::*;

    fn seen(path: &Path) -> (Finding, Option<FileTree>) {
        inspect(path).unwrap().expect("it exists")
    }

    #[test]
    fn folder_is_read_in_order_with_modes_and_links() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("b")).unwrap();
        fs::write(root.path().join("b/run.sh"), [0xff, 0]).unwrap();
        fs::set_permissions(root.path().join("b/run.sh"), fs::Permissions::from_mode(0o750)).unwrap();
        symlink("/etc/passwd", root.path().join("a")).unwrap();
        let (finding, tree) = seen(root.path());
        let entries = tree.expect("it is small").0;
        assert_eq!(finding.kind, Kind::Folder);
        assert_eq!(entries.iter().map(|entry| entry.path.as_str()).collect::<Vec<_>>(), ["", "a", "b", "b/run.sh"]);
        assert_eq!(entries[1].kind, EntryKind::Link("/etc/passwd".into()));
        assert_eq!((&entries[3].kind, entries[3].mode), (&EntryKind::File(FileBytes(vec![0xff, 0])), 0o750));
    }

    #[test]
    fn large_content_and_sockets_have_no_tree() {
        let root = tempfile::tempdir().unwrap();
        let _socket = UnixListener::bind(root.path().join("socket")).unwrap();
        fs::write(root.path().join("large"), vec![0; MAX_SPEC + 1]).unwrap();
        for (name, kind) in [("socket", Kind::Special), ("large", Kind::File), ("", Kind::Folder)] {
            let (finding, tree) = seen(&root.path().join(name));
            assert_eq!((finding.kind, tree), (kind, None), "{name}");
        }
        assert_eq!(inspect(&root.path().join("large/below")).unwrap(), None);
    }

    #[test]
    fn readable_file_in_a_private_folder_is_not_public() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("password"), "a").unwrap();
        fs::set_permissions(root.path(), fs::Permissions::from_mode(0o700)).unwrap();
        assert_eq!(read_public(&root.path().join("password")).unwrap(), None);
    }

    #[test]
    fn original_is_read_through_a_link_unless_that_leads_to_another_users_file() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        fs::create_dir_all(root.join("live")).unwrap();
        fs::write(root.join("key"), "a").unwrap();
        symlink("../key", root.join("live/key")).unwrap();
        symlink(root.join("live"), root.join("certs")).unwrap();
        assert_eq!(resolve_original(&root.join("certs/key")).unwrap(), root.join("key"));
        assert_eq!(read_original(&root.join("certs/../key")).unwrap(), None, "a link has appeared in the path");

        // Only root can give a link away.
        if std::os::unix::fs::lchown(root.join("certs"), Some(65_533), None).is_ok() {
            assert_eq!(resolve_original(&root.join("certs/key")).unwrap_err().kind(), ErrorKind::PermissionDenied);
        }
    }

    #[test]
    fn stamp_changes_with_each_edit_and_not_with_a_read() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let stamp = || read_stamp(root.path()).unwrap().unwrap();
        fs::create_dir(path("sub")).unwrap();
        let edits: [&dyn Fn() -> io::Result<()>; 4] = [
            &|| fs::write(path("sub/a"), "one"),
            &|| fs::write(path("sub/a"), "longer"),
            &|| fs::write(path("b"), "longer").and_then(|()| fs::rename(path("b"), path("sub/a"))),
            &|| fs::remove_file(path("sub/a")),
        ];
        for edit in edits {
            let before = stamp();
            seen(root.path());
            assert_eq!(stamp(), before);
            edit().unwrap();
            assert_ne!(stamp(), before);
        }
    }

    #[test]
    fn folder_with_only_a_placeholder_is_empty() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join(".gitkeep"), "").unwrap();
        assert_eq!(seen(root.path()).0.kind, Kind::EmptyFolder);
    }
}
