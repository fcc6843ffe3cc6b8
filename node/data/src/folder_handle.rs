//! Finds a folder again after somebody has renamed it, or a folder above it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::send::watcher::{FSID, open_handle, read_handle};
use crate::staging::{CopyId, find_folder, is_staging_name};
use crate::tree::Entry;

/// The kernel's handle of a folder, which stays valid across renames and reboots.
#[derive(Debug, Serialize, Deserialize)]
pub struct FolderHandle {
    bytes: Vec<u8>,
    id: CopyId,
}

impl FolderHandle {
    /// Takes the handle of the folder at a path.
    ///
    /// # Errors
    /// The folder cannot be opened, or its file system has no handles.
    pub fn of(path: &Path) -> io::Result<Self> {
        let folder = File::open(path)?;
        Ok(Self { bytes: read_handle(&folder)?[FSID..].to_vec(), id: CopyId::of(&folder.metadata()?) })
    }

    /// The present path of the folder, if it has left `old_path`. `None` if the folder is deleted or is now in a
    /// staging folder, or if the agent may not open handles, as in an unprivileged LXC.
    #[must_use]
    pub fn find_new_path(&self, old_path: &Path) -> Option<PathBuf> {
        let is_at = |path: &Path| fs::metadata(path).is_ok_and(|found| CopyId::of(&found) == self.id);
        if is_at(old_path) {
            return None;
        }

        // A rename cannot leave its mount, so the part of the old path that still exists is on the folder's mount.
        let mount = File::open(find_folder(old_path)).ok()?;
        let folder = open_handle(&mount, &self.bytes).and_then(Entry::new).ok()?;
        fs::read_link(folder.alias()).ok().filter(|path| is_at(path) && !path.iter().any(is_staging_name))
    }
}
