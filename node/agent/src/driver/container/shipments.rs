//! Unpacks the files and folders that are shipped with a spec, and points the container's mounts at them.
//!
//! A read-only mount gets its own copy in the allocation's directory. A writable file gets the service's copy on this
//! node ([`copies`]). A seed fills a host folder once.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Component, Path};

use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_core::images::stored::{StoredImage, files_of};
use dunlin_core::storage::normalize;
use dunlin_gossip::model::{EntryKind, FileTree, MountSource, Purpose, TreeEntry};
use dunlin_store::files::{self, PackedEntry, PackedKind};
use dunlin_store::{Digest, Store};

use super::copies;
use super::engine::Engine;
use super::resolv::set_selinux_label;
use crate::driver::files::{AllocDirs, make_private};
use crate::driver::process::runner::blocking;
use crate::storage::disk;

impl Engine {
    /// Writes a spec's shipments, and returns the spec with its mounts pointing at them.
    pub(in crate::driver) async fn unpack(&self, spec: &StartSpec) -> Result<StartSpec, StartFailure> {
        let (dirs, mut spec) = (self.dirs.clone(), spec.clone());
        if spec.workload.shipments().is_empty() {
            return Ok(spec);
        }
        let (store, stored) = (self.image_store().ok(), files_of(&spec.workload).collect::<Vec<_>>());
        let disk = store.as_ref().map(|store| store.disk.clone());
        let unpacked = blocking(move || unpack(&dirs, disk.as_ref(), &mut spec).map(|()| spec)).await;
        if let Some(store) = store.filter(|_| unpacked.is_err()) {
            // Drop damaged files from the store, so that the next start fetches them again.
            for digest in stored.into_iter().filter_map(|files| Digest::parse(&files.digest)) {
                store.drop_if_damaged(&digest).await;
            }
        }
        unpacked.map_err(|error| StartFailure::Other(format!("its files could not be written: {error}")))
    }
}

fn unpack(dirs: &AllocDirs, store: Option<&Store>, spec: &mut StartSpec) -> io::Result<()> {
    let shipments = spec.workload.shipments().to_vec();
    let is_unused = |folder: &str| spec.data.iter().all(|used| used.0 != folder);
    for seed in shipments.iter().filter(|shipment| shipment.purpose == Purpose::Seed && is_unused(&shipment.source)) {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", seed.source));
        seed_folder(Path::new(&seed.source), &seed.tree).map_err(named)?;
    }
    dirs.make(spec.alloc, spec.attempt)?;
    let folder = dirs.work(spec.alloc).join("shipments");
    remove_tree(&folder)?;
    make_private(&folder)?;
    for (number, mount) in spec.workload.mounts_mut().iter_mut().enumerate() {
        let MountSource::Host(host) = &mut mount.source else { continue };
        let source = normalize(&host.path);
        let copied = shipments.iter().find(|shipment| shipment.purpose == Purpose::Copy && shipment.source == source);
        let Some(tree) = copied.map(|shipment| &shipment.tree) else { continue };
        let own = folder.join(number.to_string());
        match (tree.as_stored(), tree.as_file().filter(|_| !mount.read_only)) {
            (Some(reference), _) => write_stored(store, reference, &own)?,
            (None, Some(_)) => copies::link(dirs, (&spec.replica.service, &mount.target), tree, &own)?,
            (None, None) => write_tree(&own, tree)?,
        }
        // The copy has its SELinux label already, and must not be created as a folder if the engine does not see it.
        (host.path, host.create, host.relabel) = (own.display().to_string(), false, String::new());
    }
    Ok(())
}

/// Seeds a folder that is missing or empty. It is staged and renamed, so that a crash leaves no partial content.
fn seed_folder(folder: &Path, tree: &FileTree) -> io::Result<()> {
    let _lock = copies::lock();
    if folder.try_exists()? && !disk::is_empty(folder) {
        return Ok(());
    }
    let (Some(parent), Some(name)) = (folder.parent(), folder.file_name()) else {
        return Err(ErrorKind::InvalidInput.into());
    };
    fs::create_dir_all(parent)?;
    let staged = parent.join(format!(".{}.dunlin-seed", name.display()));
    remove_tree(&staged)?;
    write_tree(&staged, tree)?;
    if fs::rename(&staged, folder).is_ok() {
        return Ok(());
    }
    // The folder holds a placeholder file, or is a mount point or a link. So fill it in place.
    remove_tree(&staged)?;
    let is_missing = |entry: &&TreeEntry| fs::symlink_metadata(folder.join(&entry.path)).is_err();
    tree.0.iter().filter(is_missing).try_for_each(|entry| write_entry(&folder.join(&entry.path), entry))
}

/// Writes a tree to a path that does not exist yet.
pub(in crate::driver) fn write_tree(root: &Path, tree: &FileTree) -> io::Result<()> {
    for entry in &tree.0 {
        if !Path::new(&entry.path).components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(io::Error::new(ErrorKind::InvalidData, "a file lies outside of its folder"));
        }
        write_entry(&if entry.path.is_empty() { root.to_owned() } else { root.join(&entry.path) }, entry)?;
    }
    Ok(())
}

/// Writes a file or folder from the image store to a new path. Each start rewrites it, so nothing is synced.
fn write_stored(store: Option<&Store>, reference: &str, root: &Path) -> io::Result<()> {
    let digest = StoredImage::parse(reference).and_then(|files| Digest::parse(&files.digest));
    let (store, digest) = store.zip(digest).ok_or_else(|| io::Error::other(format!("no store has {reference}")))?;
    let write = |entry: PackedEntry, content: &mut dyn Read| {
        let path = if entry.path.as_os_str().is_empty() { root.to_owned() } else { root.join(&entry.path) };
        match &entry.kind {
            PackedKind::File => io::copy(content, &mut create_file(&path)?).map(drop)?,
            PackedKind::Folder => fs::create_dir(&path)?,
            PackedKind::Link(target) => symlink(target, &path)?,
        }
        set_owner_and_mode(&path, (entry.uid, entry.gid), entry.mode)
    };
    files::unpack(store, &digest, write).map_err(io::Error::other)
}

fn create_file(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

fn write_entry(path: &Path, entry: &TreeEntry) -> io::Result<()> {
    match &entry.kind {
        EntryKind::File(bytes) => {
            let mut file = create_file(path)?;
            file.write_all(&bytes.0)?;
            file.sync_data()?;
        }
        EntryKind::Folder => fs::create_dir(path)?,
        EntryKind::Link(target) => symlink(target, path)?,
        EntryKind::Stored(_) => return Err(io::Error::other("stored files can only be mounted as a copy")),
    }
    set_owner_and_mode(path, (entry.uid, entry.gid), entry.mode)
}

fn set_owner_and_mode(path: &Path, (uid, gid): (u32, u32), mode: u32) -> io::Result<()> {
    // Only root can change a file's owner. Under any other agent, the files keep the agent's user.
    let _kept_by_the_agent = lchown(path, Some(uid), Some(gid));
    let kind = fs::symlink_metadata(path)?.file_type();
    if kind.is_symlink() {
        return Ok(());
    }
    // An agent that is not root needs these permissions to fill and to remove a folder.
    let mode = if kind.is_dir() { mode | 0o700 } else { mode };
    set_selinux_label(path)?;
    fs::set_permissions(path, Permissions::from_mode(mode & 0o777))
}

fn remove_tree(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
