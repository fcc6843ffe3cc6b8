//! This node's copies of shipped files that containers may write to: `DATA/files/STACK/NAME`.
//!
//! All containers of a stack on this node mount the same copy, so they see each other's writes. A deploy's new content
//! gets a new copy. Only an edit of the file's original is written to a mounted copy, and only while that is unwritten.
//!
//! Version 0.2.0 kept a copy for each service, `DATA/files/STACK/SERVICE/NAME`, and listed the hashes of the content
//! that it wrote there in `NAME,delivered`. Its containers mount hard links to the copy.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dunlin_core::contract::{DataOrigin, StartSpec};
use dunlin_core::data::deploy::copy_name;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{DataOwner, Mount, ServiceKey, ServiceName, Shipment, StackName, VolumeName};
use dunlin_gossip::time::Wall;

use super::watchlist::{Content, Entry, Watchlist};
use crate::container::edits::overwrite;
use crate::container::shipments::{lock_writes, write_tree};
use crate::files::{AllocDirs, make_private};

/// Returns the path of the copy that a container mounts for a shipped file. That is the changed file if there is one,
/// and otherwise the `original` on this host, or a copy with the shipped content.
pub(crate) fn provide_copy(
    watchlist: &Watchlist,
    spec: &StartSpec,
    mount: &Mount,
    file: &Shipment,
    original: Option<&Path>,
) -> io::Result<PathBuf> {
    let service = &spec.replica.service;
    let owner = DataOwner::File { stack: service.stack.clone(), source: file.source.clone() };
    if let Some(recorded) = spec.implicit.recorded.get(&owner) {
        if Path::new(&recorded.0).is_file() {
            return Ok(PathBuf::from(&recorded.0));
        }
        // A service that is not tied to the file continues without it.
        if spec.data.contains(recorded) {
            return Err(io::Error::other(format!("{recorded} must be a file")));
        }
    }
    // A stopped container keeps its mount, so its copy is reused.
    if spec.implicit.originals.contains_key(&file.source) {
        update_copies(watchlist, &service.stack, file)?;
    }
    let _lock = lock_writes();
    let origin = DataOrigin::Owner(owner);
    let earlier = DataOrigin::EarlierCopy(service.clone());
    let mut copies = watchlist.select(|entry| {
        entry.origin.as_ref() == Some(&origin)
            || (entry.origin.as_ref() == Some(&earlier) && entry.volume.0.ends_with(&copy_name(&mount.target)))
    })?;
    copies.retain(|entry| entry.original.is_none() && Path::new(&entry.volume.0).is_file());
    let content = hash64(file.tree.as_file().unwrap_or_default());
    let changed = copies.iter().find(|entry| entry.check() != Content::Unwritten);
    if let Some(original) = original.filter(|_| changed.is_none()) {
        if !mount.read_only {
            watchlist.watch_original(original, origin, spec.alloc)?;
        }
        return Ok(original.to_owned());
    }
    let found = changed.or_else(|| copies.iter().find(|entry| entry.unwritten == [content])).cloned();
    let entry = match found {
        Some(entry) => entry,
        None => {
            let path = write_copy(&watchlist.dirs, spec, file)?;
            let volume = VolumeName(path.display().to_string());
            Entry {
                volume,
                origin: None,
                alloc: None,
                path: Some(path),
                unwritten: vec![content],
                since: None,
                original: None,
            }
        }
    };
    let path = PathBuf::from(&entry.volume.0);
    let alloc = if mount.read_only { entry.alloc } else { Some(spec.alloc) };
    watchlist.save(Entry { origin: Some(origin), alloc, ..entry })?;
    Ok(path)
}

/// Gives a stack's unwritten copies of a shipped file its new content.
pub(crate) fn update_copies(watchlist: &Watchlist, stack: &StackName, file: &Shipment) -> io::Result<()> {
    let Some(bytes) = file.tree.as_file() else { return Ok(()) };
    let content = hash64(bytes);
    let origin = Some(DataOrigin::Owner(DataOwner::File { stack: stack.clone(), source: file.source.clone() }));
    let _lock = lock_writes();
    let is_stale = |entry: &Entry| entry.origin == origin && entry.original.is_none() && entry.unwritten != [content];
    for mut entry in watchlist.select(is_stale)? {
        let path = PathBuf::from(&entry.volume.0);
        if !path.is_file() || entry.check() != Content::Unwritten {
            continue;
        }
        // After a crash, either content counts as unwritten.
        if !entry.unwritten.contains(&content) {
            entry.unwritten.push(content);
            watchlist.save(entry.clone())?;
        }
        if entry.check() == Content::Unwritten {
            overwrite(&path, bytes)?;
            watchlist.save(Entry { unwritten: vec![content], ..entry })?;
        }
    }
    Ok(())
}

/// Writes a shipped file to a path that no other copy has.
fn write_copy(dirs: &AllocDirs, spec: &StartSpec, file: &Shipment) -> io::Result<PathBuf> {
    let folder = dirs.copies().join(spec.replica.service.stack.as_str());
    make_private(&folder)?;
    let names = (0_u32..).map(|number| copy_name(&format!("{}/{number}{}", spec.alloc, file.source)));
    let path = names.map(|name| folder.join(name)).find(|path| !path.exists()).ok_or(ErrorKind::AlreadyExists)?;
    write_tree(&path, &file.tree)?;
    fs::File::open(&folder)?.sync_all()?;
    Ok(path)
}

/// Removes an unchanged copy. Returns false if a container of version 0.2.0 still has a link to it.
pub(super) fn remove_copy(path: &Path) -> io::Result<bool> {
    match fs::metadata(path) {
        Ok(copy) if copy.nlink() > 1 => Ok(false),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        _ => fs::remove_file(path).map(|()| true),
    }
}

/// Returns an entry for each copy of version 0.2.0 that has no home yet.
pub(super) fn find_earlier_copies(dirs: &AllocDirs) -> Vec<Entry> {
    let name_of = |path: &Path| path.file_name().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
    let mut found = Vec::new();
    for stack_folder in entries(&dirs.copies()) {
        for service_folder in entries(&stack_folder) {
            let Ok(stack) = StackName::new(&name_of(&stack_folder)) else { continue };
            let Ok(service) = ServiceName::new(&name_of(&service_folder)) else { continue };
            let origin = DataOrigin::EarlierCopy(ServiceKey { stack, service });
            for copy in entries(&service_folder) {
                let Ok(hashes) = fs::read_to_string(delivered_list(&copy)) else { continue };
                let delivered_at = fs::metadata(delivered_list(&copy)).ok().map(|list| list.mtime().cast_unsigned());
                found.push(Entry {
                    since: delivered_at.map(|seconds| Wall(seconds.saturating_mul(1_000))),
                    volume: VolumeName(copy.display().to_string()),
                    origin: Some(origin.clone()),
                    alloc: None,
                    original: None,
                    path: Some(copy),
                    unwritten: hashes.lines().filter_map(|line| line.parse().ok()).collect(),
                });
            }
        }
    }
    found
}

/// Deletes the list by which [`find_earlier_copies`] finds a copy, if there is one.
pub(super) fn forget_earlier_copy(copy: &Path) -> io::Result<()> {
    match fs::remove_file(delivered_list(copy)) {
        Ok(()) => {
            let _not_empty = copy.parent().map(fs::remove_dir);
            Ok(())
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn delivered_list(copy: &Path) -> PathBuf {
    PathBuf::from(format!("{},delivered", copy.display()))
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}
