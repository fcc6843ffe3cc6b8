//! Tells a mounted disk or share from its bare mount point. Every call blocks.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dunlin_data::is_on_network;

/// A tree with this many folders counts as content.
const MAX_FOLDERS: usize = 1_000;

/// The innermost folder on the way to a path at which another file system begins.
pub(crate) fn find_boundary(path: &Path) -> Option<&Path> {
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    let own = device(path)?;
    path.ancestors().find(|folder| folder.parent().is_some_and(|parent| device(parent) != Some(own)))
}

/// True if a file system other than the root's is mounted at a folder, or at its parent if the folder is missing. A
/// mount further up proves nothing, because it may hold the bare mount point of another disk.
#[must_use]
pub fn is_at_top_of_mount(folder: &Path) -> bool {
    let place = if folder.exists() { Some(folder) } else { folder.parent() };
    place.is_some_and(|place| find_boundary(place) == Some(place))
}

/// False for a tree of empty folders, as engines and applications create it below a bare mount point.
fn has_files(root: &Path) -> bool {
    let mut pending = vec![root.to_owned()];
    for _ in 0..MAX_FOLDERS {
        let Some(folder) = pending.pop() else { return false };
        let Ok(entries) = fs::read_dir(folder) else { return true };
        for entry in entries.flatten() {
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) || pending.len() > MAX_FOLDERS {
                return true;
            }
            pending.push(entry.path());
        }
    }
    true
}

/// The mount point of the share or disk that provides a folder. None on the root file system, and for an empty folder
/// on a disk, which any host can provide.
#[must_use]
pub fn find_mount_point(path: &Path) -> Option<String> {
    let boundary = find_boundary(path)?;
    (path.is_dir() && (is_on_network(path) || has_files(path))).then(|| boundary.display().to_string())
}

/// Takes paths with their mount points, and returns the first mount point that is bare here. A path with files counts
/// as provided, because this host may be the file server.
#[must_use]
pub fn find_bare(mount_points: &BTreeMap<String, String>) -> Option<String> {
    let bare = mount_points.iter().find(|(path, mount_point)| {
        let path = Path::new(path);
        let is_mounted = find_boundary(path).is_some_and(|boundary| boundary.starts_with(mount_point));
        path.is_dir() && !is_mounted && !is_on_network(path) && !has_files(path)
    });
    bare.map(|(_, mount_point)| mount_point.clone())
}
