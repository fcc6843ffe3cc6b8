//! Unpacks the files and folders that are shipped with a spec, and points the container's mounts at them.
//!
//! The host from which a file or folder comes mounts that original. Elsewhere, a file that some service may write to
//! gets the stack's copy on this node ([`provide_copy`]), and other files and folders get a copy in the allocation's
//! directory. A seed fills a host folder once.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Component, Path};
use std::sync::Arc;

use dunlin_atomic_file::ignore_missing;
use dunlin_core::access::folders;
use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_core::images::stored::{StoredImage, files_of};
use dunlin_core::view::mounts::{is_cache, normalize};
use dunlin_gossip::model::{DataOwner, EntryKind, FileTree, Mount, MountSource, Purpose, Shipment, TreeEntry};
use dunlin_images::files::{self, PackedEntry, PackedKind};
use dunlin_images::{Digest, Store};
use parking_lot::{Mutex, MutexGuard};

use super::calls::call;
use super::edits::{lock_copies, record_version};
use super::engine::Engine;
use super::implicit::{Watchlist, provide_copy};
use super::resolv::set_selinux_label;
use super::volumes::sees_host;
use crate::blocking::blocking;
use crate::files::{AllocDirs, make_private};
use crate::paths;

/// The folder among a container's files that has a copy for each mount, named after the mount's position.
pub(super) const SHIPMENTS: &str = "shipments";

impl Engine {
    /// Writes a spec's shipments, and returns the spec with its mounts pointing at them.
    pub(crate) async fn unpack(&self, spec: &StartSpec) -> Result<StartSpec, StartFailure> {
        let dirs = self.dirs.clone();
        let mut spec = spec.clone();
        if spec.workload.shipments().is_empty() {
            return Ok(spec);
        }
        // An agent in a container may have files that the engine does not see.
        if spec.implicit.originals.values().any(Option::is_some)
            && let Ok(docker) = self.client()
            && let Ok(info) = call(docker.info()).await
            && !sees_host(&info).await
        {
            spec.implicit.originals.values_mut().for_each(|path| *path = None);
        }
        let store = self.image_store().ok();
        let stored = files_of(&spec.workload).collect::<Vec<_>>();
        let disk = store.as_ref().map(|store| store.disk().clone());
        let watchlist = Arc::clone(&self.implicit.watchlist);
        let unpacked = blocking(move || unpack(&dirs, &watchlist, disk.as_ref(), &mut spec).map(|()| spec)).await;
        if let Some(store) = store.filter(|_| unpacked.is_err()) {
            // Drop damaged files from the store, so that the next start fetches them again.
            for digest in stored.into_iter().filter_map(|files| Digest::parse(&files.digest)) {
                store.drop_if_damaged(&digest).await;
            }
        }
        unpacked.map_err(|error| StartFailure::Other(format!("its files could not be written: {error}")))
    }
}

/// Takes the lock for writing a shared copy or a seeded folder. Several replicas may start at once.
pub(super) fn lock_writes() -> MutexGuard<'static, ()> {
    static WRITING: Mutex<()> = Mutex::new(());
    WRITING.lock()
}

fn unpack(dirs: &AllocDirs, watchlist: &Watchlist, store: Option<&Store>, spec: &mut StartSpec) -> io::Result<()> {
    let shipments = spec.workload.shipments().to_vec();
    let is_unused = |folder: &str| spec.data.iter().all(|used| used.0 != folder);
    for seed in shipments.iter().filter(|shipment| shipment.purpose == Purpose::Seed && is_unused(&shipment.source)) {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", seed.source));
        seed_folder(Path::new(&seed.source), &seed.tree).map_err(named)?;
    }
    dirs.make(spec.alloc, spec.attempt)?;
    let work = dirs.container_files(spec.alloc);
    let _lock = lock_copies(&work)?;
    let folder = work.join(SHIPMENTS);
    remove_tree(&folder)?;
    make_private(&folder)?;
    let deployed = spec.clone();
    for (number, mount) in spec.workload.mounts_mut().iter_mut().enumerate() {
        let Some(shipment) = find_copy(&shipments, mount) else { continue };
        let original = find_original(&deployed, shipment);
        let path = if may_change(&deployed, mount, shipment) {
            provide_copy(watchlist, &deployed, mount, shipment, original.filter(|path| path.is_file()))?
        } else if let Some(original) = original.filter(|_| mount.read_only) {
            original.to_owned()
        } else {
            let copy = folder.join(number.to_string());
            write_content(store, &shipment.tree, &copy)?;
            record_version(&copy, &shipment.tree)?;
            copy
        };

        let MountSource::Host(host) = &mut mount.source else { continue };
        // The engine must not create a folder if it does not see the path. A copy has its SELinux label already.
        host.create = false;
        if path.starts_with(dirs.data_dir()) {
            host.relabel.clear();
        }
        host.path = path.display().to_string();
    }
    Ok(())
}

/// The shipment that a mount gets in place of its path.
pub(super) fn find_copy<'a>(shipments: &'a [Shipment], mount: &Mount) -> Option<&'a Shipment> {
    let MountSource::Host(host) = &mount.source else { return None };
    let source = normalize(&host.path);
    shipments.iter().find(|shipment| shipment.purpose == Purpose::Copy && shipment.source == source)
}

/// The host's own file or folder from which a shipment comes. None if it is gone: a copy then has its last content.
fn find_original<'a>(spec: &'a StartSpec, shipment: &Shipment) -> Option<&'a Path> {
    let path = Path::new(spec.implicit.originals.get(&shipment.source)?.as_ref()?);
    paths::resolve_original(path).is_ok_and(|resolved| resolved.is_file() || resolved.is_dir()).then_some(path)
}

/// Writes a shipment's content to a path that does not exist yet.
pub(super) fn write_content(store: Option<&Store>, tree: &FileTree, root: &Path) -> io::Result<()> {
    match tree.as_stored() {
        Some(reference) => write_stored(store, reference, root),
        None => write_tree(root, tree),
    }
}

/// True for the mount of a shipped file whose changes are kept, or have been.
fn may_change(spec: &StartSpec, mount: &Mount, shipment: &Shipment) -> bool {
    let owner = DataOwner::File { stack: spec.replica.service.stack.clone(), source: shipment.source.clone() };
    let is_written = !mount.read_only
        || spec.implicit.written_files.contains(&shipment.source)
        || spec.implicit.recorded.contains_key(&owner);
    is_written && shipment.tree.as_file().is_some() && !is_cache(&spec.implicit.caches, &mount.target)
}

/// Seeds a folder that is missing or empty. It is staged and renamed, so that a crash leaves no partial content.
fn seed_folder(folder: &Path, tree: &FileTree) -> io::Result<()> {
    let _lock = lock_writes();
    if folder.try_exists()? && !paths::is_empty(folder) {
        return Ok(());
    }
    let (Some(parent), Some(name)) = (folder.parent(), folder.file_name()) else {
        return Err(ErrorKind::InvalidInput.into());
    };
    // The folders above it may have been private on the machine that has sent it.
    make_private(parent)?;
    let staged = parent.join(format!(".{}.dunlin-seed", name.display()));
    remove_tree(&staged)?;
    write_tree(&staged, tree)?;
    if fs::rename(&staged, folder).is_ok() {
        return Ok(());
    }
    if folder.starts_with(folders::ROOT) {
        // A container may have this folder mounted, and could replace a new subfolder by a link while it is filled.
        for entry in fs::read_dir(&staged)? {
            let entry = entry?;
            fs::rename(entry.path(), folder.join(entry.file_name()))?;
        }
        return remove_tree(&staged);
    }
    // The folder holds a placeholder file, or is a mount point or a link. So fill it in place.
    remove_tree(&staged)?;
    let is_missing = |entry: &&TreeEntry| fs::symlink_metadata(folder.join(&entry.path)).is_err();
    tree.0.iter().filter(is_missing).try_for_each(|entry| write_entry(&folder.join(&entry.path), entry))
}

/// Writes a tree to a path that does not exist yet.
pub(crate) fn write_tree(root: &Path, tree: &FileTree) -> io::Result<()> {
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
            // The engine would mount the link's target on the host.
            PackedKind::Link(_) if path == root => return Err(io::Error::other("the stored files are only a link")),
            PackedKind::Link(target) => symlink(target, &path)?,
        }
        set_owner_and_mode(&path, entry.uid, entry.gid, entry.mode)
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
    set_owner_and_mode(path, entry.uid, entry.gid, entry.mode)
}

pub(super) fn set_owner_and_mode(path: &Path, uid: u32, gid: u32, mode: u32) -> io::Result<()> {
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

pub(super) fn remove_tree(path: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_dir_all(path))
}
