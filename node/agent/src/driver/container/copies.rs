//! This node's copies of shipped files that containers may write to: `DATA/files/STACK/SERVICE/NAME`.
//!
//! Beside each copy, `NAME,delivered` lists the hashes of what dunlin wrote there. A copy with another hash was changed
//! by a container, and is neither replaced nor removed. Allocations mount hard links, so the number of links tells
//! whether a copy is in use.

use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use dunlin_core::storage::{ChangedCopy, copy_name};
use dunlin_gossip::hash::hash64;
use dunlin_gossip::limits::MAX_SPEC;
use dunlin_gossip::model::{FileTree, ServiceKey, ServiceName, StackName};

use super::shipments::write_tree;
use crate::driver::files::{AllocDirs, make_private};
use crate::storage::disk::read_at_most;

const DELIVERED: &str = "delivered";
const STAGED: &str = "staged";

/// Takes the lock for writing or removing a copy or a seeded folder. Several replicas may start at once.
pub(in crate::driver) fn lock() -> MutexGuard<'static, ()> {
    static WRITING: Mutex<()> = Mutex::new(());
    WRITING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Brings the copy of the file that a service mounts at `target` up to date, and links it to `to`.
pub(in crate::driver) fn link(
    dirs: &AllocDirs,
    (service, target): (&ServiceKey, &str),
    file: &FileTree,
    to: &Path,
) -> io::Result<()> {
    let _lock = lock();
    let folder = dirs.copies().join(service.stack.as_str()).join(service.service.as_str());
    make_private(&folder)?;
    let copy = folder.join(copy_name(target));
    let new = hash64(file.as_file().unwrap_or_default());
    match state(&copy) {
        State::Changed => {}
        State::Delivered(old) if old == new => {}
        State::Delivered(old) => replace(&copy, file, &[old, new])?,
        State::Missing => replace(&copy, file, &[new])?,
    }
    fs::hard_link(copy, to)
}

/// The copies of a stack that containers have changed.
pub(in crate::driver) fn changed(dirs: &AllocDirs, stack: &StackName) -> Vec<ChangedCopy> {
    let _lock = lock();
    let mut changed = Vec::new();
    for folder in entries(&dirs.copies().join(stack.as_str())) {
        let Some(service) = folder.file_name().and_then(|name| ServiceName::new(name.to_str()?).ok()) else { continue };
        let copies = copies_in(&folder).filter(|copy| state(copy) == State::Changed);
        changed.extend(copies.map(|copy| ChangedCopy { service: service.clone(), path: copy.display().to_string() }));
    }
    changed
}

/// Removes the unchanged copies that no allocation uses.
pub(in crate::driver) fn sweep(dirs: &AllocDirs) -> io::Result<()> {
    let _lock = lock();
    for folder in entries(&dirs.copies()).flat_map(|stack| entries(&stack)) {
        for copy in copies_in(&folder) {
            let is_unused = fs::metadata(&copy).is_ok_and(|copy| copy.nlink() == 1);
            if is_unused && matches!(state(&copy), State::Delivered(_)) {
                fs::remove_file(&copy)?;
                fs::remove_file(beside(&copy, DELIVERED))?;
            }
        }
        let _not_empty = fs::remove_dir(&folder);
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Missing,
    /// The copy is unchanged since dunlin wrote it, and has this hash.
    Delivered(u64),
    Changed,
}

fn state(copy: &Path) -> State {
    let hash = match read_at_most(copy, MAX_SPEC) {
        Ok(Some(bytes)) => hash64(&bytes),
        Err(error) if error.kind() == ErrorKind::NotFound => return State::Missing,
        Ok(None) | Err(_) => return State::Changed,
    };
    let delivered = fs::read_to_string(beside(copy, DELIVERED)).unwrap_or_default();
    if delivered.lines().any(|line| line.parse() == Ok(hash)) { State::Delivered(hash) } else { State::Changed }
}

/// Records the hashes first, then renames: after a crash the old and the new content both count as delivered.
fn replace(copy: &Path, file: &FileTree, hashes: &[u64]) -> io::Result<()> {
    let staged = beside(copy, STAGED);
    let mut list = fs::File::create(&staged)?;
    hashes.iter().try_for_each(|hash| writeln!(list, "{hash}"))?;
    list.sync_data()?;
    fs::rename(&staged, beside(copy, DELIVERED))?;
    write_tree(&staged, file)?;
    fs::rename(staged, copy)
}

/// The path of a bookkeeping file for a copy. No [`copy_name`] has a comma.
fn beside(copy: &Path, what: &str) -> PathBuf {
    PathBuf::from(format!("{},{what}", copy.display()))
}

fn copies_in(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(folder).filter(|path| path.file_name().is_some_and(|name| !name.as_encoded_bytes().contains(&b',')))
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}
