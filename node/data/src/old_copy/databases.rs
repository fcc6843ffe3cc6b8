//! Closes the databases in an old copy that stays in its place: each of them leaves a [link](super::link) and a note.
//!
//! dunlin cannot tell all data of a project from its sources, but it can recognise a database. A backup job then fails
//! instead of reading old rows, and the user can still deploy from the folder.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::link::{self, find_kept, keep_time};
use super::project::{self, MAX_DEPTH, MAX_ENTRIES};
use super::{NOTE, close_if_plain, find_note, may_rename, remove_note, replace_note};
use crate::error::{AtPath as _, CopyError};
use crate::tree::{Entry, walk};

/// The words by which a note announces that databases become links.
pub const ANNOUNCEMENT: &str = "Databases become links";
/// The first bytes of an SQLite database.
const SQLITE: &[u8; 16] = b"SQLite format 3\0";
/// Files that mark the data folder of PostgreSQL, of MySQL or MariaDB, and of MongoDB.
const SERVER_FILES: [&str; 3] = ["PG_VERSION", "ibdata1", "WiredTiger"];

/// Replaces the databases of a folder with links. `describe` gives the note of a database from its old and new path.
/// It is safe to repeat the call.
pub(super) fn close(
    place: &Path,
    noted_at: SystemTime,
    folder: &Path,
    describe: impl Fn(&Path, &Path) -> String,
) -> Result<(), CopyError> {
    for database in find_databases(place, noted_at)? {
        let close = || {
            if close_if_plain(&database, folder)?
                && let Some(kept) = find_kept(&database)
            {
                replace_note(&database, &describe(&database, &kept), Some(noted_at))?;
            }
            Ok(())
        };
        if let Err(error) = keep_parent_time(&database, close) {
            tracing::warn!(?database, %error, "a database of an old copy stays in its place, and is watched");
        }
    }
    Ok(())
}

/// Finds the databases of a project. Those of a home directory, or of another project further down, may be in use on
/// this host.
fn find_databases(place: &Path, noted_at: SystemTime) -> Result<Vec<PathBuf>, CopyError> {
    let root = Entry::open_root(place).at(place)?;
    let names = root.list().at(place)?;
    let is_project = project::is_top_of_project(&root, &names);
    if project::is_home_directory(&names) || (!is_project && project::has_project(place).at(place)?) {
        return Ok(Vec::new());
    }

    let mut databases = Vec::new();
    let mut pending: VecDeque<PathBuf> = names.into_iter().filter(|name| may_be_data(name)).map(Into::into).collect();
    for _ in 0..MAX_ENTRIES {
        let Some(path) = pending.pop_front() else { break };
        let Some(entry) = root.find(&path, place)? else { continue };
        let full_path = place.join(&path);
        let names = if entry.metadata.is_dir() { entry.list().at(&full_path)? } else { Vec::new() };

        if is_database(&entry, &names).at(&full_path)? {
            if may_rename(&entry, noted_at).at(&full_path)? {
                databases.push(full_path);
            }
        } else if path.iter().count() < MAX_DEPTH
            && pending.len() < MAX_ENTRIES
            && !project::is_top_of_project(&entry, &names)
        {
            pending.extend(names.iter().filter(|name| may_be_data(name)).map(|name| path.join(name)));
        }
    }
    Ok(databases)
}

/// False for the hidden folders of tools, and for installed packages.
fn may_be_data(name: &OsStr) -> bool {
    !name.as_encoded_bytes().starts_with(b".") && name != "node_modules"
}

/// `names` are the entries of a folder.
fn is_database(entry: &Entry, names: &[OsString]) -> io::Result<bool> {
    if !entry.metadata.is_file() {
        return Ok(names.iter().any(|name| SERVER_FILES.iter().any(|file| name == file)));
    }
    let mut start = Vec::new();
    entry.open_for_reading()?.take(SQLITE.len() as u64).read_to_end(&mut start)?;
    Ok(start == SQLITE)
}

/// Puts the databases of an old copy back in their places. Does nothing for any other path.
///
/// # Errors
/// A database cannot be renamed.
pub fn reopen(place: &Path) -> Result<(), CopyError> {
    if !place.is_dir() || find_note(place).is_none() {
        return Ok(());
    }

    let mut links = Vec::new();
    let walked = walk(&Entry::open_root(place).at(place)?, place, |path, entry| {
        if entry.metadata.is_symlink() && find_closed(&place.join(path)).is_some() {
            links.push(place.join(path));
        }
        Ok(())
    });
    // A later mount in the folder must not keep a service down. A link that remains fails, and its note says why.
    if let Err(error) = walked {
        tracing::warn!(?place, %error, "cannot search all of an old copy for its databases");
    }

    for database in links {
        keep_parent_time(&database, || {
            link::reopen(&database)?;
            remove_note(&database)
        })?;
    }
    Ok(())
}

/// The present path of the database that a link has replaced. None for any other path, as for a user's link to it.
pub(super) fn find_closed(link: &Path) -> Option<PathBuf> {
    if link::is_dead_end(link) { find_kept(link) } else { None }
}

/// True if a folder has the link of a closed database among its entries.
pub(super) fn has_closed(folder: &Path) -> bool {
    let is_link = |entry: &fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_symlink());
    let Ok(entries) = fs::read_dir(folder) else { return false };
    entries.flatten().filter(is_link).any(|entry| find_closed(&entry.path()).is_some())
}

/// True for the note beside the link of a closed database.
pub(super) fn is_note(path: &Path) -> bool {
    let link = path.as_os_str().as_bytes().strip_suffix(NOTE.as_bytes()).and_then(|rest| rest.strip_suffix(b"."));
    link.is_some_and(|link| find_closed(Path::new(OsStr::from_bytes(link))).is_some())
}

/// Runs a step that changes the folder around a database, which must not count as an edit of the old copy.
fn keep_parent_time(database: &Path, step: impl FnOnce() -> Result<(), CopyError>) -> Result<(), CopyError> {
    let parent = database.parent().unwrap_or(database);
    keep_time(parent, parent, || step().map_err(io::Error::other)).at(database)
}
