//! Finds the files that a container has written outside of its mounts. Only that container has them.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::view::mounts::is_within;

/// The folders whose files no program expects to last, and the engine's own init.
const TRANSIENT: [&str; 9] = [
    "/dev",
    "/run",
    "/sbin/docker-init",
    "/tmp",
    "/usr/sbin/docker-init",
    "/var/cache",
    "/var/log",
    "/var/run",
    "/var/tmp",
];

/// Selects the new and changed files, sorted. `changes` is the engine's list: each path, and whether it is deleted.
/// That list also has each folder above a change, and the mount points.
#[must_use]
pub fn select(changes: &[(String, bool)], mount_targets: &[&str]) -> Vec<String> {
    let folders: BTreeSet<&str> = changes.iter().filter_map(|(path, _)| Some(path.rsplit_once('/')?.0)).collect();
    let is_own = |path: &str| {
        !folders.contains(path) && !TRANSIENT.iter().chain(mount_targets).any(|folder| is_within(path, folder))
    };
    let files = changes.iter().filter(|(path, is_deleted)| !is_deleted && is_own(path));
    let mut files: Vec<String> = files.map(|(path, _)| path.to_string()).collect();
    files.sort();
    files
}
