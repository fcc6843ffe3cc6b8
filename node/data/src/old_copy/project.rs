//! Recognises an old copy that its user still needs in its place, because it has files of a project.
//!
//! No record names the folder of a project, so its files have to tell.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use crate::tree::Entry;

/// The search for Compose files or databases ends at this depth, or after this many entries. Both are guesses.
pub(super) const MAX_DEPTH: usize = 4;
pub(super) const MAX_ENTRIES: usize = 20_000;
/// The most bytes that are read of a file in YAML, and of Git's index.
const MAX_YAML: u64 = 64 << 10;
const MAX_INDEX: u64 = 64 << 20;
/// The patterns that only one checkout ignores.
pub(super) const GIT_EXCLUDE: &str = ".git/info/exclude";
/// Files that only keep an empty folder in a repository.
const PLACEHOLDERS: [&[u8]; 3] = [b"/.gitignore", b"/.gitkeep", b"/.keep"];

/// True for a file that a deploy needs, and for a folder that is a project or a home directory, or has a Compose
/// file further down.
pub(super) fn has_project(place: &Path) -> io::Result<bool> {
    let root = Entry::open_root(place)?;
    if !root.metadata.is_dir() {
        let name = place.file_name().unwrap_or_default();
        return Ok(is_project_name(&name.to_string_lossy()) || is_compose_file(place, &root));
    }

    let mut pending: VecDeque<PathBuf> = root.list()?.into_iter().map(PathBuf::from).collect();
    if pending.iter().any(|name| is_project_name(&name.to_string_lossy())) {
        return Ok(true);
    }
    for _ in 0..MAX_ENTRIES {
        let Some(path) = pending.pop_front() else { break };
        let Some(entry) = root.find(&path, place).map_err(io::Error::other)? else { continue };
        if is_compose_file(&path, &entry) {
            return Ok(true);
        }
        if entry.metadata.is_dir() && path.iter().count() < MAX_DEPTH && pending.len() < MAX_ENTRIES {
            pending.extend(entry.list()?.into_iter().map(|name| path.join(name)));
        }
    }
    Ok(false)
}

/// True if one of the entries `names` of a folder is a Compose file, a Dockerfile, a file of variables or a repository.
pub(super) fn is_top_of_project(folder: &Entry, names: &[OsString]) -> bool {
    names.iter().any(|name| {
        let path = Path::new(name);
        is_project_name(&name.to_string_lossy())
            || (is_yaml(path) && folder.open(path).is_ok_and(|entry| is_compose_file(path, &entry)))
    })
}

/// True if the entries `names` are those of a user's home directory.
pub(super) fn is_home_directory(names: &[OsString]) -> bool {
    names.iter().any(|name| name == ".ssh" || name == ".profile")
}

fn is_yaml(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "yaml" || it == "yml")
}

/// True for the name of an entry that a deploy, a build or a login needs.
fn is_project_name(name: &str) -> bool {
    matches!(name, ".git" | ".ssh" | ".profile" | "Containerfile")
        || name.starts_with("Dockerfile")
        || name.ends_with(".env")
}

/// True for a file in YAML that has Compose's name or its key `services`.
pub(super) fn is_compose_file(path: &Path, entry: &Entry) -> bool {
    if !entry.metadata.is_file() || !is_yaml(path) {
        return false;
    }
    let has_services = |text: Vec<u8>| text.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"services:"));
    path.file_name().is_some_and(|name| name.to_string_lossy().contains("compose"))
        || read_start(entry, MAX_YAML).is_ok_and(has_services)
}

/// Has the Git repository around a place ignore a link there. The pattern `data/` does not, and a pull of a committed
/// link deletes the ignored folder in another checkout. Returns false if Git tracks files of the place.
pub(super) fn hide_from_git(place: &Path) -> io::Result<bool> {
    let Some(top) = place.ancestors().skip(1).find(|folder| folder.join(".git").exists()) else { return Ok(true) };
    let inner = place.strip_prefix(top).map_err(io::Error::other)?.as_os_str().as_encoded_bytes();
    // The repository is a user's, so no link in it is followed.
    let repository = Entry::open_root(top)?;
    if let Some(index) = repository.find(Path::new(".git/index"), top).map_err(io::Error::other)?
        && is_tracked(&read_start(&index, MAX_INDEX)?, inner)
    {
        return Ok(false);
    }

    let mut pattern = b"\n/".to_vec();
    for byte in inner {
        pattern.extend(b"\\*?[ ".contains(byte).then_some(b'\\'));
        pattern.push(*byte);
    }
    pattern.push(b'\n');
    let exclude = repository.open(Path::new(GIT_EXCLUDE))?;
    if !exclude.metadata.is_file() || exclude.has_other_names() || inner.contains(&b'\n') {
        return Ok(false);
    }
    if !fs::read(exclude.alias())?.windows(pattern.len()).any(|line| line == pattern) {
        let mut file = OpenOptions::new().append(true).open(exclude.alias())?;
        file.write_all(&pattern)?;
        // The repository may itself be an old copy, and this is no edit by its user.
        file.set_modified(exclude.metadata.modified()?)?;
    }
    Ok(true)
}

/// True if Git's index has a file at or below a path, other than a placeholder. In its versions 2 and 3, each name
/// stands between its length and a zero. Version 4 compresses the names, so any path counts as tracked.
fn is_tracked(index: &[u8], path: &[u8]) -> bool {
    let is_match = |name: &[u8]| match name.strip_prefix(path) {
        Some(rest) => rest.is_empty() || (rest.starts_with(b"/") && !PLACEHOLDERS.iter().any(|it| rest.ends_with(it))),
        None => false,
    };
    let mut fields = index.split(|byte| *byte == 0).filter_map(<[u8]>::split_first);
    index.get(7) == Some(&4) || fields.any(|(length, name)| usize::from(*length) == name.len() && is_match(name))
}

pub(super) fn read_start(entry: &Entry, most: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if entry.metadata.is_file() {
        entry.open_for_reading()?.take(most).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}
