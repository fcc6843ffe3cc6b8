//! A user's folder or file whose data has moved to another host. It stays in its place, with a note that says so.
//!
//! Only the data that returns replaces it, and only if the history has had it and nobody has changed it since.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use dunlin_gossip::model::GroupId;
use rustix::fs::XattrFlags;

use crate::error::{AtPath as _, CopyError};
use crate::staging::{DATA, is_occupied};
use crate::tree::{Entry, changed_at, has_vanished, walk};

/// The name of the note in a folder. The note of a file lies beside it, and ends with this name.
pub const NOTE: &str = "DUNLIN-MOVED.txt";
/// The attribute of a note that describes the state which the history has had. Containers cannot write it.
const SAVED: &str = "trusted.dunlin.saved";

/// The most bytes that a takeover compares, and what each entry adds to that.
const MAX_COMPARED: u64 = 32 << 20;
const ENTRY_COST: u64 = 4_096;

fn locate_note(place: &Path) -> PathBuf {
    if place.is_dir() { place.join(NOTE) } else { place.with_added_extension(NOTE) }
}

/// The note of a folder or file that exists, or of a folder around it.
#[must_use]
pub fn find_note(place: &Path) -> Option<PathBuf> {
    fs::canonicalize(place).ok()?.ancestors().map(locate_note).find(|note| note.is_file())
}

/// Gives a folder or file its note, unless it has one or is gone.
///
/// # Errors
/// The note cannot be written.
pub fn write_note(place: &Path, text: &str) -> Result<(), CopyError> {
    let before = match fs::metadata(place) {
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
    let note = locate_note(place);
    if note.is_file() { fs::remove_file(&note).at(&note) } else { Ok(()) }
}

/// The time of the last change of a tree, apart from its note and its mark.
///
/// # Errors
/// It cannot be read.
pub fn find_last_change(place: &Path) -> Result<SystemTime, CopyError> {
    let mut last = UNIX_EPOCH;
    walk(&Entry::open_root(place).at(place)?, place, |path, entry| {
        if path.as_os_str().is_empty() && entry.metadata.is_dir() {
            last = changed_at(entry).min(entry.metadata.modified().at(place)?);
        } else if path != NOTE {
            last = last.max(changed_at(entry));
        }
        Ok(())
    })?;
    Ok(last)
}

/// A digest that changes with each write to a tree, whatever the clock does.
fn fingerprint(place: &Path, group: GroupId) -> Result<[u8; 32], CopyError> {
    let mut digest = blake3::Hasher::new();
    digest.update(&group.0.to_be_bytes());
    walk(&Entry::open_root(place).at(place)?, place, |path, entry| {
        if path != NOTE {
            digest.update(path.as_os_str().as_encoded_bytes()).update(&[0]);
            // Probes for renames change the times of folders.
            let changed = if entry.metadata.is_dir() { UNIX_EPOCH } else { changed_at(entry) };
            digest.update(&changed.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().to_be_bytes());
        }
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
