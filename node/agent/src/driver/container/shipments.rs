//! Unpacks the files and folders that travel with a specification, and points the container's mounts at them.
//!
//! A read-only mount gets a copy of its own in the allocation's directory. A writable file gets the service's copy on this
//! node ([`copies`]). A seed fills the folder of the host once.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Component, Path};

use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_core::storage::normalize;
use dunlin_gossip::model::{EntryKind, FileTree, MountSource, Purpose, TreeEntry};

use super::copies;
use super::engine::Engine;
use super::resolv::share;
use crate::driver::files::{Place, make_private};
use crate::driver::process::runner::blocking;
use crate::storage::disk;

impl Engine {
    /// Writes the shipments of a start, and returns the start with its mounts pointing at them.
    pub(in crate::driver) async fn unpack(&self, spec: &StartSpec) -> Result<StartSpec, StartFailure> {
        let (place, mut spec) = (self.place.clone(), spec.clone());
        if spec.workload.shipments().is_empty() {
            return Ok(spec);
        }
        let unpacked = blocking(move || unpack(&place, &mut spec).map(|()| spec)).await;
        unpacked.map_err(|error| StartFailure::Other(format!("its files could not be written: {error}")))
    }
}

fn unpack(place: &Place, spec: &mut StartSpec) -> io::Result<()> {
    let shipments = spec.workload.shipments().to_vec();
    let is_unused = |folder: &str| spec.data.iter().all(|used| used.0 != folder);
    for seed in shipments.iter().filter(|shipment| shipment.purpose == Purpose::Seed && is_unused(&shipment.source)) {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", seed.source));
        plant(Path::new(&seed.source), &seed.tree).map_err(named)?;
    }
    place.make(spec.alloc, spec.attempt)?;
    let folder = place.work(spec.alloc).join("shipments");
    remove_tree(&folder)?;
    make_private(&folder)?;
    for (number, mount) in spec.workload.mounts_mut().iter_mut().enumerate() {
        let MountSource::Host(host) = &mut mount.source else { continue };
        let source = normalize(&host.path);
        let copied = shipments.iter().find(|shipment| shipment.purpose == Purpose::Copy && shipment.source == source);
        let Some(tree) = copied.map(|shipment| &shipment.tree) else { continue };
        let own = folder.join(number.to_string());
        match tree.as_file().filter(|_| !mount.read_only) {
            Some(_) => copies::link(place, (&spec.replica.service, &mount.target), tree, &own)?,
            None => write_tree(&own, tree)?,
        }
        // The copy has its SELinux label already, and must not be created as a folder if the engine does not see it.
        (host.path, host.create, host.relabel) = (own.display().to_string(), false, String::new());
    }
    Ok(())
}

/// Fills a folder that is missing or empty. It appears whole or not at all, so that a crash leaves no half of it.
fn plant(folder: &Path, tree: &FileTree) -> io::Result<()> {
    let _alone = copies::lock();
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
    // It holds a placeholder, or is a mount point or a link: fill it in place.
    remove_tree(&staged)?;
    let is_missing = |entry: &&TreeEntry| fs::symlink_metadata(folder.join(&entry.path)).is_err();
    tree.0.iter().filter(is_missing).try_for_each(|entry| write_entry(&folder.join(&entry.path), entry))
}

/// Writes a tree to a path at which nothing is.
pub(in crate::driver) fn write_tree(root: &Path, tree: &FileTree) -> io::Result<()> {
    for entry in &tree.0 {
        if !Path::new(&entry.path).components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(io::Error::new(ErrorKind::InvalidData, "a file lies outside of its folder"));
        }
        write_entry(&if entry.path.is_empty() { root.to_owned() } else { root.join(&entry.path) }, entry)?;
    }
    Ok(())
}

fn write_entry(path: &Path, entry: &TreeEntry) -> io::Result<()> {
    let mode = match &entry.kind {
        EntryKind::File(bytes) => {
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
            file.write_all(&bytes.0)?;
            file.sync_data()?;
            Some(entry.mode)
        }
        EntryKind::Folder => {
            fs::create_dir(path)?;
            // An agent that is not root has to fill the folder, and to remove it.
            Some(entry.mode | 0o700)
        }
        EntryKind::Link(target) => symlink(target, path).map(|()| None)?,
    };
    // Only root can give files away. The files of any other agent belong to its own user.
    let _kept_by_the_agent = lchown(path, Some(entry.uid), Some(entry.gid));
    let Some(mode) = mode else { return Ok(()) };
    share(path)?;
    fs::set_permissions(path, Permissions::from_mode(mode & 0o777))
}

fn remove_tree(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
