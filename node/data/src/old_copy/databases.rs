//! Closes the databases in an old copy that stays in its place: each of them leaves a [link](super::link) and a note.
//!
//! dunlin cannot tell all data of a project from its sources, but it can recognise a database. A backup job then fails
//! instead of reading old rows, and the user can still deploy from the folder.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dunlin_atomic_file::ignore_missing;

use super::link::{self, find_kept, is_dead_end, keep_time};
use super::project::{self, MAX_DEPTH, MAX_ENTRIES, read_start};
use super::{close_if_plain, find_own_note, locate_note_beside, may_rename, replace_note, walk_changes};
use crate::error::{AtPath as _, CopyError};
use crate::tree::Entry;

/// The file at the top of an old copy that lists the relative paths of its databases, each with a zero byte after it.
/// It has the name of a staging folder, so that no copy includes it.
const LIST: &str = ".dunlin-copy-0000000000000000.databases";
const MAX_LIST_BYTES: u64 = 32 << 20;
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
    let found = find_databases(place, noted_at)?;
    if found.is_empty() {
        return Ok(());
    }

    let close_one = |database: &Path| {
        if close_if_plain(database, folder)?
            && let Some(kept) = find_kept(database)
        {
            replace_note(database, &describe(database, &kept), Some(noted_at))?;
        }
        Ok(())
    };
    keep_folder_time(place, || {
        write_list(place, list_closed(place).keys().chain(&found)).at(place)?;
        for database in found.iter().map(|path| place.join(path)) {
            if let Err(error) = keep_folder_time(database.parent().unwrap_or(place), || close_one(&database)) {
                tracing::warn!(?database, %error, "a database of an old copy stays in its place, and is watched");
            }
        }
        Ok(())
    })
}

fn write_list<'a>(place: &Path, paths: impl Iterator<Item = &'a PathBuf>) -> io::Result<()> {
    let bytes: Vec<u8> = paths.flat_map(|path| path.as_os_str().as_bytes().iter().copied().chain([0])).collect();
    let new = place.join(LIST).with_added_extension("new");
    ignore_missing(fs::remove_file(&new))?;
    let mut file = File::create_new(&new)?;
    file.write_all(&bytes)?;
    file.sync_all()?;
    fs::rename(&new, place.join(LIST))?;
    File::open(place)?.sync_all()
}

/// The databases of an old copy that are links now: the path of each inside the old copy, and its present path.
#[must_use]
pub fn list_closed(place: &Path) -> BTreeMap<PathBuf, PathBuf> {
    let list = Entry::open_root(place).and_then(|root| read_start(&root.open(Path::new(LIST))?, MAX_LIST_BYTES));
    let list = list.unwrap_or_else(|error| {
        if !crate::tree::has_vanished(&error) {
            tracing::warn!(?place, %error, "cannot read the list of an old copy's databases");
        }
        Vec::new()
    });

    let paths = list.split(|byte| *byte == 0).map(|path| Path::new(OsStr::from_bytes(path)));
    let links = paths.filter(|path| path.is_relative() && is_dead_end(&place.join(path)));
    links.filter_map(|path| Some((path.to_owned(), find_kept(&place.join(path))?))).collect()
}

/// Finds the relative paths of a project's databases. Those of a home directory, or of another project further down,
/// may be in use on this host.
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
                databases.push(path);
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
    Ok(read_start(entry, SQLITE.len() as u64)? == SQLITE)
}

/// Puts the databases of an old copy back in their places. Does nothing for any other path.
///
/// # Errors
/// A database cannot be renamed.
pub fn reopen(place: &Path) -> Result<(), CopyError> {
    if place.join(LIST).symlink_metadata().is_err() {
        return Ok(());
    }

    let closed = list_closed(place);
    keep_folder_time(place, || {
        for database in closed.keys().map(|path| place.join(path)) {
            keep_folder_time(database.parent().unwrap_or(place), || {
                ignore_missing(fs::remove_file(locate_note_beside(&database))).at(&database)?;
                link::reopen(&database)
            })?;
        }
        ignore_missing(fs::remove_file(place.join(LIST))).at(place)
    })?;

    if let Err(error) = excuse_renames(place, &closed) {
        tracing::warn!(?place, %error, "an old copy counts as edited, because its databases were renamed");
    }
    Ok(())
}

/// Dates the note of an old copy after the return of its databases, unless somebody has edited the old copy.
fn excuse_renames(place: &Path, reopened: &BTreeMap<PathBuf, PathBuf>) -> Result<(), CopyError> {
    let Some((note, noted_at)) = find_own_note(place) else { return Ok(()) };
    let now = SystemTime::now();
    let mut has_edits = false;
    walk_changes(place, |path, entry, changed| {
        let is_renamed = reopened.keys().any(|database| database == path || database.parent() == Some(path));
        let changed = if is_renamed { entry.metadata.modified().unwrap_or(changed) } else { changed };
        has_edits |= changed > noted_at;
    })?;
    if has_edits {
        return Ok(());
    }
    File::open(&note).and_then(|note| note.set_modified(now)).at(&note)
}

/// Runs a step that changes the entries of a folder, which must not count as an edit of the old copy.
fn keep_folder_time(folder: &Path, step: impl FnOnce() -> Result<(), CopyError>) -> Result<(), CopyError> {
    keep_time(folder, folder, || step().map_err(io::Error::other)).at(folder)
}
