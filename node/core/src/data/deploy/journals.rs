//! Warns of SQLite databases that are mounted as single files. Their journals lie in the container, and get no copy.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::model::{FileTree, ServiceSpec};

use super::{Deploy, Note, SQLITE, Survey};
use crate::view::mounts::{binds, is_listed_cache, is_within, normalize};

/// The endings of an empty file that will probably become an SQLite database.
const ENDINGS: [&str; 4] = [".db", ".db3", ".sqlite", ".sqlite3"];

/// The source and the target of each writable host path that is mounted into a folder of the container's own.
pub(crate) fn list_lone_mounts(spec: &ServiceSpec) -> impl Iterator<Item = (String, String)> {
    let written = binds(spec).filter(|(.., mount)| !mount.read_only && !is_listed_cache(&spec.caches, &mount.target));
    written.map(|(path, _, mount)| (path, normalize(&mount.target))).filter(|(_, target)| {
        let mut others = spec.workload.mounts().iter().map(|mount| normalize(&mount.target));
        !others.any(|other| other != *target && is_within(target, &other))
    })
}

/// The warning about a database that is mounted at this path of the container.
pub(super) fn describe_danger(path: &str, target: &str) -> String {
    format!(
        "SQLite's journal of {path} gets no copy, so a takeover (also at a reboot) or a restore can lose rows or \
         corrupt it, and a move can fail; {}",
        describe_remedy(target)
    )
}

/// Names the folder to mount in place of the file at this path of the container.
pub(crate) fn describe_remedy(target: &str) -> String {
    match target.rsplit_once('/') {
        Some((folder, name)) if !folder.is_empty() => format!("mount a folder with {name} at {folder}, not the file"),
        _ => format!("have the service keep {target} in a folder, and mount that"),
    }
}

/// One note for each database that the services mount without its folder.
pub(super) fn warn(deploy: &Deploy, survey: &Survey) -> Vec<Note> {
    let mut mounts: Vec<_> = deploy.services.values().flat_map(|service| list_lone_mounts(&service.spec)).collect();
    mounts.retain(|(path, _)| is_database(deploy, survey, path));
    mounts.sort();
    mounts.dedup();
    mounts.into_iter().map(|(path, target)| Note::JournalStaysBehind { path, target }).collect()
}

fn is_database(deploy: &Deploy, survey: &Survey, path: &str) -> bool {
    let content = deploy.paths.get(path).and_then(|local| local.tree.as_ref()).and_then(FileTree::as_file);
    let has_ending = ENDINGS.iter().any(|ending| path.ends_with(ending));
    content.is_some_and(|bytes| bytes.starts_with(SQLITE) || (bytes.is_empty() && has_ending))
        || survey.values().any(|report| report.databases.contains(path))
}
