//! Closes an old copy that is a mount point, which cannot be renamed: each of its entries leaves a [link](super::link).
//!
//! The entries move one by one, so this waits until the folder has become a point, if it gets one.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::link::{REOPENING, is_dead_end, keep_time, put_back, replace_link, replace_with_link};
use super::{NOTE, may_rename};
use crate::error::{AtPath as _, CopyError};
use crate::mount_point::is_mount_point;
use crate::staging::Staging;
use crate::tree::Entry;

/// The folder that takes the entries. It has the name of a staging folder, so that no copy includes it. The name is the
/// same wherever the disk is mounted.
pub(super) const FOLDER: &str = ".dunlin-copy-0000000000000000.old";

/// The hidden folder with the entries of a mount point.
#[must_use]
pub fn locate_entries(place: &Path) -> PathBuf {
    place.join(FOLDER)
}

/// True if some entries of a mount point lie in its hidden folder.
#[must_use]
pub fn has_closed_entries(place: &Path) -> bool {
    fs::read_dir(locate_entries(place)).is_ok_and(|mut entries| entries.next().is_some())
}

/// Replaces the files and folders at the top of a mount point with links. It is safe to repeat the call.
pub(super) fn close(place: &Path, noted_at: SystemTime) -> Result<(), CopyError> {
    let private = locate_entries(place);
    // A user has taken the entries back, as the note says.
    if private.is_dir() && !has_closed_entries(place) {
        return Ok(());
    }

    let root = Entry::open_root(place).at(place)?;
    let mut names = Vec::new();
    for name in root.list().at(place)? {
        let Some(entry) = root.find(Path::new(&name), place)? else { continue };
        let is_plain = entry.metadata.is_file() || entry.metadata.is_dir();
        if is_plain && is_data(&name) && may_rename(&entry, noted_at).at(place)? {
            names.push(name);
        }
    }
    if names.is_empty() {
        return Ok(());
    }

    tracing::info!(from = ?place, to = ?private, "renames the entries of an old copy, so that no program goes on using them");
    let close_all = || {
        let _folder = Staging::open(&private).map_err(io::Error::other)?;
        for name in names {
            let kept = private.join(&name);
            // A crash has left the link that was to take the entry's place.
            if is_dead_end(&kept) {
                fs::remove_file(&kept)?;
            }
            if let Err(error) = replace_with_link(&place.join(&name), &kept) {
                tracing::warn!(?place, ?name, %error, "an entry of an old copy stays in its place, and is watched");
            }
        }
        Ok(())
    };
    keep_time(place, place, close_all).at(place)?;
    root.open_for_reading().and_then(|folder| Ok(rustix::fs::syncfs(folder)?)).at(place)
}

/// Puts the entries of a mount point back, and removes the links of deleted ones. Does nothing for any other path.
///
/// An entry goes to a subfolder `.replaced-N` if other data has its name. All do if a user has replaced the links with
/// other data, because an old journal would corrupt a new database.
///
/// # Errors
/// An entry cannot be renamed.
pub fn reopen(place: &Path) -> Result<(), CopyError> {
    let private = locate_entries(place);
    if !private.is_dir() && !(place.join(NOTE).exists() && is_mount_point(place)) {
        return Ok(());
    }

    let _turn = REOPENING.lock();
    let names = Entry::open_root(place).and_then(|root| root.list()).at(place)?;
    let is_link = |name: &OsString| {
        let path = place.join(name);
        is_dead_end(&path) && fs::read_link(path).is_ok_and(|text| text.parent().is_some_and(|it| it.ends_with(FOLDER)))
    };
    let (links, others): (Vec<OsString>, Vec<OsString>) = names.into_iter().partition(is_link);
    let is_replaced = links.is_empty() && others.iter().any(|name| is_data(name));

    let reopen_all = || {
        if private.is_dir() {
            put_all_back(place, &private, is_replaced)?;
        }
        links.iter().filter(|name| is_link(name)).try_for_each(|name| fs::remove_file(place.join(name)))
    };
    if private.is_dir() || !links.is_empty() {
        tracing::info!(from = ?private, to = ?place, "puts the entries of an old copy back");
        keep_time(place, place, reopen_all).at(place)?;
    }
    Ok(())
}

fn put_all_back(place: &Path, private: &Path, is_replaced: bool) -> io::Result<()> {
    // Only a folder of the agent's own passes, so no container can make the agent rename a file from elsewhere.
    let folder = Staging::open(private).map_err(io::Error::other)?;
    for name in folder.entry().list()? {
        let kept = folder.entry().alias().join(&name);
        let entry = place.join(&name);
        if is_dead_end(&kept) {
            fs::remove_file(&kept)?;
        } else if is_dead_end(&entry) {
            replace_link(&kept, &entry)?;
        } else if !is_replaced && entry.symlink_metadata().is_err() {
            put_back(&kept, &entry)?;
        }
    }

    if !has_closed_entries(place) {
        return fs::remove_dir(private);
    }
    let mut paths = (1..u32::MAX).map(|number| place.join(format!(".replaced-{number}")));
    let aside = paths.find(|path| path.symlink_metadata().is_err()).ok_or(io::ErrorKind::AlreadyExists)?;
    tracing::warn!(?aside, "sets entries of an old copy aside, because other data has taken their place");
    fs::rename(private, aside)
}

fn is_data(name: &OsStr) -> bool {
    name != NOTE && name != "lost+found"
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::mount_point::is_unused;
    use crate::old_copy::{find_note, find_writes, has_edits, write_note};

    /// A folder that stands in for a mount point, with a file and a folder that are older than its note.
    fn close_disk() -> (tempfile::TempDir, PathBuf) {
        let disk = tempfile::tempdir().unwrap();
        let place = disk.path().canonicalize().unwrap();
        fs::create_dir(place.join("inbox")).unwrap();
        fs::write(place.join("rows"), "one").unwrap();
        write_note(&place, "moved").unwrap();
        let noted_at = place.join(NOTE).metadata().unwrap().modified().unwrap();
        close(&place, noted_at).unwrap();
        close(&place, noted_at).unwrap();
        (disk, place)
    }

    #[test]
    fn entries_take_no_read_or_write_and_return_whole() {
        let (_disk, place) = close_disk();
        assert!(fs::read(place.join("rows")).is_err());
        assert!(fs::write(place.join("inbox/scan"), "").is_err());
        assert_eq!(find_note(&place.join("inbox")), Some(place.join(NOTE)));
        assert!(!has_edits(&place).unwrap());
        assert!(!is_unused(&place));

        crate::old_copy::reopen(&place.join("inbox")).unwrap();
        assert_eq!(fs::read_to_string(place.join("rows")).unwrap(), "one");
        assert!(place.join("inbox").is_dir());
        assert!(!locate_entries(&place).exists());
    }

    #[test]
    fn write_to_a_renamed_entry_is_found() {
        let (_disk, place) = close_disk();
        let rows = locate_entries(&place).join("rows");
        let earlier = SystemTime::now() - Duration::from_secs(60);
        for path in [place.join(NOTE), locate_entries(&place).join("inbox"), place.clone()] {
            fs::File::open(path).unwrap().set_modified(earlier).unwrap();
        }
        fs::write(&rows, "two").unwrap();

        let (_, writes) = find_writes(&place).unwrap();
        assert_eq!(writes.first, [rows.display().to_string()]);
    }

    #[test]
    fn returning_entry_replaces_no_file_that_has_taken_its_place() {
        let (_disk, place) = close_disk();
        fs::remove_file(place.join("rows")).unwrap();
        fs::write(place.join("rows"), "new").unwrap();

        reopen(&place).unwrap();
        assert_eq!(fs::read_to_string(place.join("rows")).unwrap(), "new");
        assert_eq!(fs::read_to_string(place.join(".replaced-1/rows")).unwrap(), "one");
        assert!(place.join("inbox").is_dir());
    }

    #[test]
    fn data_that_a_user_has_copied_in_place_of_the_links_gets_no_old_entry() {
        let (_disk, place) = close_disk();
        for name in ["rows", "inbox"] {
            fs::remove_file(place.join(name)).unwrap();
        }
        fs::write(place.join("table"), "new").unwrap();

        reopen(&place).unwrap();
        assert!(!place.join("rows").exists());
        assert_eq!(fs::read_to_string(place.join(".replaced-1/rows")).unwrap(), "one");
    }

    #[test]
    fn mount_point_is_unused_once_its_old_copy_is_deleted() {
        let (_disk, place) = close_disk();
        fs::remove_dir_all(locate_entries(&place)).unwrap();
        assert!(is_unused(&place));
    }
}
