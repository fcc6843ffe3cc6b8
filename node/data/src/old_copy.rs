//! A user's folder or file whose data has moved to another host. It stays on its host, with a note that says so.
//!
//! It leaves its place for a [`Link`]. In a mount point, each entry does so instead, and in a project only the
//! databases do. The functions here take the place in all cases.
//!
//! Only the data that returns replaces it, and only if the history has had it and nobody has changed it since.

mod databases;
mod entries;
mod link;
mod project;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use dunlin_atomic_file::ignore_missing;
use dunlin_gossip::model::{ChangedFiles, GroupId};
use rustix::fs::XattrFlags;

pub use self::databases::{
    ANNOUNCEMENT as DATABASES_ANNOUNCEMENT, list_closed as list_closed_databases, reopen as reopen_databases,
};
pub use self::entries::{has_closed_entries, locate_entries, reopen as reopen_entries};
pub(crate) use self::link::is_dead_end;
pub use self::link::{Link, find_kept, reopen, resolve};
use crate::error::{AtPath as _, CopyError};
use crate::find_mark;
use crate::mount_point::is_mount_point;
use crate::staging::{DATA, is_occupied};
use crate::tree::{Entry, changed_at, has_vanished, walk};

/// The name of the note in a folder. The note of a file or a link lies beside it, and ends with this name.
pub const NOTE: &str = "DUNLIN-MOVED.txt";
/// The attribute of a note that describes the state which the history has had. Containers cannot write it.
const SAVED: &str = "trusted.dunlin.saved";

/// The most bytes that a takeover compares, and what each entry adds to that.
const MAX_COMPARED: u64 = 32 << 20;
const ENTRY_COST: u64 = 4_096;

/// The facts with which a folder or file becomes an old copy.
#[derive(Clone, Copy, Debug)]
pub struct Retirement<'a> {
    /// The agent's folder for old copies.
    pub folder: &'a Path,
    /// The time after which the new home has got no write. None if the old copy gets compared with its last cut.
    pub last_cut_at: Option<SystemTime>,
    /// True while the old copy has yet to become a point. A single file stays until then, because a rename would
    /// change the time that tells of its lost writes.
    pub awaits_point: bool,
}

fn locate_note_beside(place: &Path) -> PathBuf {
    place.with_added_extension(NOTE)
}

fn locate_note(place: &Path) -> PathBuf {
    if place.is_dir() { place.join(NOTE) } else { locate_note_beside(place) }
}

/// The note of exactly this place. It stays beside a folder that has replaced a link.
fn find_own_note(place: &Path) -> Option<(PathBuf, SystemTime)> {
    let mut notes = [locate_note(place), locate_note_beside(place)].into_iter();
    notes.find_map(|note| fs::symlink_metadata(&note).and_then(|found| found.modified()).ok().map(|at| (note, at)))
}

/// The note of a folder or file, or of a folder around it.
#[must_use]
pub fn find_note(place: &Path) -> Option<PathBuf> {
    match fs::canonicalize(place) {
        Ok(place) => place.ancestors().map(locate_note).find(|note| note.is_file()),
        Err(_) => {
            let link = Link::find(place)?;
            let of_mount = link.place.parent().filter(|folder| locate_entries(folder).exists());
            Some(of_mount.map_or_else(|| locate_note_beside(&link.place), |folder| folder.join(NOTE)))
        }
    }
}

/// Makes a folder or file an old copy, unless it is gone. `describe` gives the note's text, and gets the new path of an
/// old copy that has left its place. It is safe to repeat the call.
///
/// # Errors
/// The note cannot be written.
pub fn retire(
    place: &Path,
    retirement: Retirement<'_>,
    describe: impl Fn(Option<&Path>) -> String,
) -> Result<(), CopyError> {
    let noted_at = find_own_note(place).map(|(_, at)| at);
    let mut old_since = noted_at.or(retirement.last_cut_at);
    if let Ok(found) = fs::metadata(place) {
        let is_due = if found.is_dir() {
            noted_at.is_none()
        } else {
            // The agent itself changes the attributes of a single file, so only later content counts against a cut.
            let modified = found.modified().at(place)?;
            old_since = noted_at.or_else(|| retirement.last_cut_at.filter(|at| modified > *at));
            // A rename would hide an edit that has left the time of the content alone.
            !retirement.awaits_point && (noted_at.is_none_or(|at| modified > at) || !has_edits(place)?)
        };
        match is_due.then(|| close_if_plain(place, retirement.folder)) {
            Some(Ok(true)) => {
                return replace_note(place, &describe(find_kept(place).as_deref()), old_since);
            }
            Some(Err(error)) => tracing::warn!(?place, %error, "an old copy stays in its place, and is watched"),
            Some(Ok(false)) | None => {}
        }
    }

    let kept = find_kept(place);
    let exists = kept.is_some() || place.try_exists().at(place)?;
    if !exists || find_own_note(place).is_some() {
        return Ok(());
    }
    write_note(place, &describe(kept.as_deref()))?;
    let note = locate_note(place);
    old_since.map_or(Ok(()), |at| File::open(&note).and_then(|note| note.set_modified(at))).at(&note)
}

/// Closes a folder that has stayed in its place: all entries of a mount point become links, and the databases of a
/// project do. Nothing may read the folder as data until [`reopen`].
///
/// `folder` is the agent's folder for old copies. `describe` gives the note of a database from its old and new path.
pub fn close_entries(place: &Path, folder: &Path, describe: impl Fn(&Path, &Path) -> String) {
    let close = || {
        let Some((note, noted_at)) = find_own_note(place) else { return Ok(()) };
        if note != place.join(NOTE) {
            return Ok(());
        }

        // A note of version 0.5.0 announces neither step.
        let text = fs::read_to_string(&note).at(&note)?;
        if text.contains(entries::FOLDER) && is_mount_point(place) && !is_needed_in_place(place)? {
            entries::close(place, noted_at)
        } else if text.contains(DATABASES_ANNOUNCEMENT) {
            databases::close(place, noted_at, folder, describe)
        } else {
            Ok(())
        }
    };
    if let Err(error) = close() {
        tracing::warn!(?place, %error, "an old copy stays in its place, and is watched");
    }
}

/// Gives a link a new note in one step, because the time of a note tells which writes are later.
fn replace_note(place: &Path, text: &str, time: Option<SystemTime>) -> Result<(), CopyError> {
    let note = locate_note_beside(place);
    let new = place.with_added_extension(format!("new.{NOTE}"));
    let replace = || {
        ignore_missing(fs::remove_file(&new))?;
        let mut file = File::create_new(&new)?;
        file.write_all(text.as_bytes())?;
        time.map_or(Ok(()), |time| file.set_modified(time))?;
        file.sync_all()?;
        fs::rename(&new, &note)
    };
    replace().at(&note)
}

/// Replaces a folder or file with a link. Returns false if it has to stay.
fn close_if_plain(place: &Path, folder: &Path) -> Result<bool, CopyError> {
    // An empty folder without a mark may be the mount point of a disk that is late.
    let may_be_bare = place.is_dir() && !is_occupied(place)? && find_mark(place).is_none();
    if may_be_bare || link::was_taken_back(place, folder)? {
        return Ok(false);
    }
    if is_mount_point(place) || is_needed_in_place(place)? {
        return Ok(false);
    }
    link::close(place, folder).map(|()| true)
}

/// True if a place has a project, or files that Git tracks. Otherwise, this has Git ignore the place.
fn is_needed_in_place(place: &Path) -> Result<bool, CopyError> {
    Ok(project::has_project(place).at(place)? || !project::hide_from_git(place).at(place)?)
}

/// True if an entry inside an old copy may leave its place for a link.
fn may_rename(entry: &Entry, noted_at: SystemTime) -> io::Result<bool> {
    // A rename would hide an edit that has left the time of the content alone.
    let hides_edit = changed_at(entry) > noted_at && entry.metadata.modified()? <= noted_at;
    // A later file is no old data, and stays where its writer and the problem about it look for it.
    let is_later = entry.metadata.created().is_ok_and(|created| created > noted_at);
    Ok(!hides_edit && !is_later)
}

/// Gives a folder, a file or a link its note, unless it has one or is gone.
///
/// # Errors
/// The note cannot be written.
pub fn write_note(place: &Path, text: &str) -> Result<(), CopyError> {
    let before = match fs::symlink_metadata(place) {
        Err(error) if has_vanished(&error) => return Ok(()),
        found => found.at(place)?,
    };
    let path = locate_note(place);
    let mut note = match File::create_new(&path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
        created => created.at(&path)?,
    };

    // The note is no change of the data.
    if before.is_dir() {
        File::open(place).and_then(|folder| folder.set_modified(before.modified()?)).at(place)?;
    }
    note.write_all(text.as_bytes()).and_then(|()| note.sync_all()).at(&path)
}

/// Removes the note of a folder or file that is in use again.
///
/// # Errors
/// The note cannot be removed.
pub fn remove_note(place: &Path) -> Result<(), CopyError> {
    for note in [locate_note(place), locate_note_beside(place)] {
        if note.is_file() {
            fs::remove_file(&note).at(&note)?;
        }
    }
    Ok(())
}

/// Visits the entries of a place, wherever they lie, except for the agent's notes and links. `visit` also learns
/// whether the agent has renamed or touched the entry, so that only the time of its content tells of an edit.
fn walk_old_copy(
    place: &Path,
    mut visit: impl FnMut(&Path, &Entry, bool) -> Result<(), CopyError>,
) -> Result<(), CopyError> {
    let kept = find_kept(place);
    let root = kept.as_deref().unwrap_or(place);
    let private = locate_entries(place);
    let has_entries = private.is_dir();
    let closed = list_closed_databases(root);
    let notes: BTreeSet<PathBuf> = closed.keys().map(|database| locate_note_beside(database)).collect();
    let parents: BTreeSet<&Path> = closed.keys().filter_map(|database| database.parent()).collect();

    walk(&Entry::open_root(root).at(root)?, root, |path, entry| {
        if kept.is_some() {
            return if path == NOTE { Ok(()) } else { visit(path, entry, path.as_os_str().is_empty()) };
        }

        if let Some(database) = closed.get(path) {
            if !database.try_exists().at(database)? {
                return Ok(());
            }
            return walk(&Entry::open_root(database).at(database)?, database, |inner, entry| {
                visit(&path.iter().chain(inner).collect::<PathBuf>(), entry, inner.as_os_str().is_empty())
            });
        }
        let is_entry_link = has_entries && entry.metadata.is_symlink() && is_dead_end(&root.join(path));
        if path == NOTE || is_entry_link || notes.contains(path) {
            return Ok(());
        }
        let is_touched = path == project::GIT_EXCLUDE || parents.contains(path);
        visit(path, entry, is_touched)
    })?;
    if !has_entries {
        return Ok(());
    }

    let name = Path::new(private.file_name().unwrap_or_default());
    walk(&Entry::open_root(&private).at(&private)?, &private, |path, entry| match path.iter().count() {
        0 => Ok(()),
        depth => visit(&name.join(path), entry, depth == 1),
    })
}

/// Visits the entries of an old copy, each with the time of its last change. The mark of a folder and the agent's
/// renames do not count.
fn walk_changes(place: &Path, mut visit: impl FnMut(&Path, &Entry, SystemTime)) -> Result<(), CopyError> {
    walk_old_copy(place, |path, entry, is_renamed| {
        if is_renamed || (path.as_os_str().is_empty() && entry.metadata.is_dir()) {
            visit(path, entry, changed_at(entry).min(entry.metadata.modified().at(place)?));
        } else {
            visit(path, entry, changed_at(entry));
        }
        Ok(())
    })
}

/// The time of the last change of a tree, apart from its note and its mark.
///
/// # Errors
/// It cannot be read.
pub fn find_last_change(place: &Path) -> Result<SystemTime, CopyError> {
    let mut last = UNIX_EPOCH;
    walk_changes(place, |_, _, changed| last = last.max(changed))?;
    Ok(last)
}

/// The note of an old copy, and the files that have changed in that copy since the note's time. None if there are none.
/// The Compose files and the hidden entries of a project do not count, because its user goes on working with them.
#[must_use]
pub fn find_writes(place: &Path) -> Option<(PathBuf, ChangedFiles)> {
    let (note, noted_at) = find_own_note(place)?;
    let kept = find_kept(place);
    let root = kept.as_deref().unwrap_or(place);

    let mut writes = ChangedFiles::default();
    let walked = walk_changes(place, |path, entry, changed| {
        // The entries of a folder speak for it, unless it has been renamed in with its old files.
        let is_parent = entry.metadata.is_dir() && entry.metadata.modified().is_ok_and(|it| it >= changed);
        if changed <= noted_at || is_parent {
            return;
        }
        let is_hidden = path.as_os_str().as_encoded_bytes().starts_with(b".");
        let is_closed = kept.is_some() || place.join(path).starts_with(locate_entries(place));
        if is_closed || !(is_hidden || project::is_compose_file(path, entry)) {
            writes.add(root.join(path).to_string_lossy().trim_end_matches('/'));
        }
    });
    if let Err(error) = walked {
        tracing::debug!(?place, %error, "cannot look at all of an old copy");
    }
    (writes.count > 0).then_some((note, writes))
}

/// A digest that changes with each write to a tree, whatever the clock does.
fn fingerprint(place: &Path, group: GroupId) -> Result<[u8; 32], CopyError> {
    let mut digest = blake3::Hasher::new();
    digest.update(&group.0.to_be_bytes());
    walk_old_copy(place, |path, entry, _| {
        digest.update(path.as_os_str().as_encoded_bytes()).update(&[0]);
        // Probes for renames change the times of folders.
        let changed = if entry.metadata.is_dir() { UNIX_EPOCH } else { changed_at(entry) };
        digest.update(&changed.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().to_be_bytes());
        Ok(())
    })?;
    Ok(digest.finalize().into())
}

/// False only for an old copy that nobody has changed since it got its note.
///
/// # Errors
/// It cannot be read.
pub fn has_edits(place: &Path) -> Result<bool, CopyError> {
    let note = locate_note(place);
    match fs::symlink_metadata(&note) {
        Err(error) if has_vanished(&error) => Ok(true),
        found => Ok(find_last_change(place)? > found.and_then(|note| note.modified()).at(&note)?),
    }
}

/// Records that the history of a group has this old copy, unless somebody has changed it since it got its note.
///
/// # Errors
/// It cannot be read.
pub fn record_saved(place: &Path, group: GroupId) -> Result<(), CopyError> {
    let note = locate_note(place);
    let saved = fingerprint(place, group)?;
    if has_edits(place)? {
        return Ok(());
    }
    rustix::fs::lsetxattr(&note, SAVED, &saved, XattrFlags::empty()).at(&note)
}

/// True if the data of a group may replace this old copy. False in any doubt.
#[must_use]
pub fn is_replaceable(place: &Path, group: GroupId) -> bool {
    let mut saved = [0; 32];
    rustix::fs::lgetxattr(locate_note(place), SAVED, &mut saved).is_ok()
        && fingerprint(place, group).is_ok_and(|present| present == saved)
}

/// True if the copy in a staging folder has each file of a place, with the same content. The same checkout on each host
/// is such a place. False in any doubt, and for a large tree.
#[must_use]
pub fn is_part_of_copy(place: &Path, staging: &Path) -> bool {
    is_occupied(place).unwrap_or(false) && compare_with_copy(place, staging).is_ok()
}

fn compare_with_copy(place: &Path, staging: &Path) -> Result<(), CopyError> {
    let copy = Entry::open_root(staging).and_then(|folder| folder.open(Path::new(DATA))).at(staging)?;
    let mut compared = 0;
    walk(&Entry::open_root(place).at(place)?, place, |path, own| {
        let other = copy.open(path).at(staging)?;
        compared += ENTRY_COST + own.metadata.len().max(other.metadata.len());
        let is_same = match own.metadata.file_type() {
            kind if kind != other.metadata.file_type() || compared > MAX_COMPARED => false,
            // The place could not be deleted.
            _ if crate::staging::is_immutable(&place.iter().chain(path).collect::<PathBuf>()) => false,
            kind if kind.is_file() => fs::read(own.alias()).at(place)? == fs::read(other.alias()).at(staging)?,
            kind if kind.is_symlink() => own.read_link().at(place)? == other.read_link().at(staging)?,
            kind => kind.is_dir(),
        };
        if is_same { Ok(()) } else { Err(CopyError::Occupied(place.to_owned())) }
    })
}
