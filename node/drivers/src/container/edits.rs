//! Brings new content into the copies of shipped files, configs and secrets that a running container has mounted.
//!
//! A mount keeps its inode, so a single file is overwritten in place. The files of a folder are replaced by rename, so
//! no reader sees a part of one. No container can write to such a folder, and no link in it is followed.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read, Seek as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;

use dunlin_core::WantedFiles;
use dunlin_core::contract::StartFailure;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{AllocId, FileTree};
use dunlin_gossip::wire::codec;
use dunlin_images::{Digest, Store};

use super::implicit::{Watchlist, update_copies};
use super::shipments::{SHIPMENTS, find_copy, remove_tree, set_owner_and_mode, write_content};
use crate::Drivers;
use crate::blocking::blocking;

impl Drivers {
    /// Gives an allocation's copies the content that it should have. It leaves alone a host's own file, a cache, and a
    /// copy that a container has written to.
    ///
    /// # Errors
    /// Large content cannot be fetched, or a copy cannot be written.
    pub async fn update_files(&self, alloc: AllocId, files: WantedFiles) -> io::Result<()> {
        let engine = &self.shared.engine;
        match engine.fetch_files(&files.workload).await {
            Ok(()) => {}
            Err(StartFailure::Other(why)) => return Err(io::Error::other(why)),
            Err(failure) => return Err(io::Error::other(format!("{failure:?}"))),
        }
        let store = engine.image_store().ok().map(|store| store.disk().clone());
        let watchlist = Arc::clone(&engine.implicit.watchlist);
        let dirs = engine.dirs.clone();
        blocking(move || update_files(&dirs.container_files(alloc), &watchlist, store.as_ref(), &files)).await
    }
}

/// Keeps a start and an update from writing an allocation's copies at the same time, until the result is dropped.
pub(super) fn lock_copies(work: &Path) -> io::Result<File> {
    let folder = File::open(work)?;
    folder.lock()?;
    Ok(folder)
}

/// Notes beside a copy which content it has, so that an update with the same content writes nothing.
pub(super) fn record_version(copy: &Path, tree: &FileTree) -> io::Result<()> {
    fs::write(copy.with_extension("version"), name_version(tree))
}

fn name_version(tree: &FileTree) -> String {
    format!("{:016x}", hash64(&codec::encode(tree)))
}

fn update_files(work: &Path, watchlist: &Watchlist, store: Option<&Store>, files: &WantedFiles) -> io::Result<()> {
    let WantedFiles { replica, workload, followed, .. } = files;
    let _lock = match lock_copies(work) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        lock => lock?,
    };

    // One file that cannot be written must not keep the others stale.
    let mut results = Vec::new();
    for (number, mount) in workload.mounts().iter().enumerate() {
        let Some(shipment) = find_copy(workload.shipments(), mount) else { continue };
        let copy = work.join(SHIPMENTS).join(number.to_string());
        let result = match copy.try_exists() {
            Ok(true) if mount.read_only => update_copy(&copy, store, &shipment.tree),
            Ok(false) if followed.contains(&shipment.source) => {
                update_copies(watchlist, &replica.service.stack, shipment)
            }
            Ok(_) => Ok(()),
            Err(error) => Err(error),
        };
        results.push((&mount.target, result));
    }
    for (number, file) in workload.files().enumerate() {
        let copy = work.join(number.to_string());
        if fs::read(&copy).is_ok_and(|bytes| bytes != file.content.0) {
            results.push((&file.target, overwrite(&copy, file.content.0.as_slice())));
        }
    }
    results.into_iter().try_for_each(|(target, result)| {
        result.map_err(|error| io::Error::new(error.kind(), format!("{target}: {error}")))
    })
}

/// Updates a read-only copy of a file or folder.
fn update_copy(copy: &Path, store: Option<&Store>, tree: &FileTree) -> io::Result<()> {
    if fs::read_to_string(copy.with_extension("version")).is_ok_and(|version| version == name_version(tree)) {
        return Ok(());
    }
    // An update that fails midway leaves neither version.
    fs::write(copy.with_extension("version"), "")?;
    let staging = copy.with_extension("new");
    remove_tree(&staging)?;
    fs::create_dir(&staging)?;
    let new = staging.join("root");
    let updated = write_content(store, tree, &new).and_then(|()| replace_root(&new, copy));
    remove_tree(&staging)?;
    updated?;
    record_version(copy, tree)
}

fn replace_root(new: &Path, copy: &Path) -> io::Result<()> {
    let wanted = fs::symlink_metadata(new)?;
    let present = fs::symlink_metadata(copy)?;
    if wanted.file_type() != present.file_type() {
        return Err(io::Error::other("a file and a folder cannot replace each other in a running container"));
    }
    if wanted.is_dir() {
        merge_folder(new, copy)?;
    } else if !has_same_content(new, &wanted, copy, &present)? {
        overwrite(copy, File::open(new)?)?;
    }
    copy_attributes(&wanted, copy, &present)
}

/// Makes the entries of `folder` equal to those of `new`, and leaves equal ones untouched. It adds before it deletes.
fn merge_folder(new: &Path, folder: &Path) -> io::Result<()> {
    let names = list_names(new)?;
    for name in &names {
        let source = new.join(name);
        let target = folder.join(name);
        let wanted = fs::symlink_metadata(&source)?;
        let present = match fs::symlink_metadata(&target) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                fs::rename(&source, &target)?;
                continue;
            }
            present => present?,
        };

        if wanted.is_dir() && present.is_dir() {
            merge_folder(&source, &target)?;
            copy_attributes(&wanted, &target, &present)?;
        } else if has_same_content(&source, &wanted, &target, &present)? {
            copy_attributes(&wanted, &target, &present)?;
        } else {
            if wanted.is_dir() || present.is_dir() {
                remove_entry(&target)?;
            }
            fs::rename(&source, &target)?;
        }
    }
    list_names(folder)?.difference(&names).try_for_each(|name| remove_entry(&folder.join(name)))
}

fn list_names(folder: &Path) -> io::Result<BTreeSet<OsString>> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name())).collect()
}

fn remove_entry(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}

/// True for two files with the same bytes, or two links with the same target.
fn has_same_content(new: &Path, wanted: &Metadata, old: &Path, present: &Metadata) -> io::Result<bool> {
    if wanted.is_symlink() && present.is_symlink() {
        return Ok(fs::read_link(new)? == fs::read_link(old)?);
    }
    let has_same_size = wanted.is_file() && present.is_file() && wanted.len() == present.len();
    Ok(has_same_size && Digest::of_file(new)? == Digest::of_file(old)?)
}

fn copy_attributes(wanted: &Metadata, path: &Path, present: &Metadata) -> io::Result<()> {
    if (wanted.uid(), wanted.gid(), wanted.mode()) == (present.uid(), present.gid(), present.mode()) {
        return Ok(());
    }
    set_owner_and_mode(path, wanted.uid(), wanted.gid(), wanted.mode())
}

/// Replaces the bytes of a file, and keeps its inode. It shortens the file last, so no reader finds it empty.
pub(super) fn overwrite(path: &Path, mut content: impl Read) -> io::Result<()> {
    let mut file = match File::options().write(true).open(path) {
        // An agent that is not root owns the file, which may be read-only.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            let permissions = fs::metadata(path)?.permissions();
            fs::set_permissions(path, Permissions::from_mode(permissions.mode() | 0o200))?;
            let file = File::options().write(true).open(path);
            fs::set_permissions(path, permissions)?;
            file?
        }
        file => file?,
    };
    io::copy(&mut content, &mut file)?;
    let length = file.stream_position()?;
    file.set_len(length)?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{EntryKind, FileBytes, TreeEntry};

    use super::*;
    use crate::paths::inspect;

    /// A tree of `PATH/` for a folder, `PATH>TARGET` for a link and `PATH=TEXT` for a file.
    fn tree(entries: &[&str]) -> FileTree {
        let entry = |text: &&str| {
            let (path, kind, mode) = match (text.split_once('='), text.split_once('>')) {
                (Some((path, text)), _) => (path, EntryKind::File(FileBytes(text.into())), 0o440),
                (_, Some((path, target))) => (path, EntryKind::Link(target.to_owned()), 0o777),
                (None, None) => (text.trim_end_matches('/'), EntryKind::Folder, 0o750),
            };
            let uid = nix::unistd::geteuid().as_raw();
            TreeEntry { path: path.to_owned(), kind, uid, gid: nix::unistd::getegid().as_raw(), mode }
        };
        FileTree(entries.iter().map(entry).collect())
    }

    fn read(path: &Path) -> FileTree {
        inspect(path).unwrap().unwrap().1.unwrap()
    }

    #[test]
    fn folder_gets_added_changed_and_deleted_entries_and_keeps_the_others() {
        let work = tempfile::tempdir().unwrap();
        let copy = work.path().join("0");
        let before = tree(&["/", "a=1", "b/", "b/gone=1", "b/kept=1", "c=file", "d/", "d/e=1", "link>a"]);
        write_content(None, &before, &copy).unwrap();
        let inodes = || [&copy, &copy.join("b/kept")].map(|path| fs::metadata(path).unwrap().ino());
        let kept = inodes();

        let after = tree(&["/", "a=2", "b/", "b/kept=1", "b/new=1", "c/", "c/f=1", "d=file", "link>d"]);
        update_copy(&copy, None, &after).unwrap();
        assert_eq!(read(&copy), after);
        assert_eq!(inodes(), kept);
    }

    #[test]
    fn link_that_becomes_a_folder_is_not_followed() {
        let work = tempfile::tempdir().unwrap();
        let [copy, outside] = ["0", "outside"].map(|name| work.path().join(name));
        write_content(None, &tree(&["/", "own=1"]), &outside).unwrap();
        write_content(None, &tree(&["/", "a>../outside"]), &copy).unwrap();
        update_copy(&copy, None, &tree(&["/", "a/", "a/new=1"])).unwrap();
        assert_eq!(read(&outside), tree(&["/", "own=1"]));
    }

    #[test]
    fn open_file_sees_shorter_content_and_never_becomes_a_folder() {
        let work = tempfile::tempdir().unwrap();
        let copy = work.path().join("0");
        write_content(None, &tree(&["=ann bob"]), &copy).unwrap();
        let mounted = File::open(&copy).unwrap();
        update_copy(&copy, None, &tree(&["=ann"])).unwrap();
        assert!(update_copy(&copy, None, &tree(&["/"])).is_err());
        assert_eq!(io::read_to_string(mounted).unwrap(), "ann");
    }
}
