//! Takes an old copy out of its place, and leaves a link there that leads nowhere.
//!
//! Each read and write at that path then fails, also for root, after a reboot and without the agent. It takes no
//! capability, unlike an immutable flag or a mount. The link's text names the new path of the old copy.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use dunlin_atomic_file::ignore_missing;
use dunlin_gossip::hash::hash64;
use parking_lot::Mutex;
use rustix::fs::{CWD, RenameFlags};

use super::{NOTE, databases, entries, locate_note_beside};
use crate::error::{AtPath as _, CopyError};
use crate::staging::{STAGING_PREFIX, Staging, choose_staging_parent};

/// The start of a link's text. No program can create this folder.
const DEAD_END: &str = "/proc/moved-by-dunlin";
/// The names of an old copy in its private folder.
const FILE: &str = "file";
const FOLDER: &str = "folder";
/// The most links in a path, as in Linux.
const MAX_LINKS: usize = 40;

/// Held while data returns to its place. Two services that share an old copy may start at once, and the second must not
/// delete the data that the first has just put in place of the link.
pub(super) static REOPENING: Mutex<()> = Mutex::new(());

/// The link that has replaced an old copy, as found on the way to some path.
#[derive(Debug)]
pub struct Link {
    /// The link's own path.
    pub place: PathBuf,
    /// The path of the old copy, according to the link's text.
    kept: PathBuf,
    /// The rest of the path that has led to the link.
    rest: PathBuf,
}

impl Link {
    /// Finds the link at a path, or at a folder above it.
    #[must_use]
    pub fn find(path: &Path) -> Option<Self> {
        let mut path: PathBuf = std::path::absolute(path).ok()?.iter().collect();
        for _ in 0..MAX_LINKS {
            let last = path.ancestors().find(|it| it.symlink_metadata().is_ok()).filter(|it| !it.exists())?;
            let text = fs::read_link(last).ok()?;
            let parent = fs::canonicalize(last.parent()?).ok()?;
            let rest = path.strip_prefix(last).ok()?.to_owned();
            if let Ok(kept) = text.strip_prefix(DEAD_END) {
                return Some(Self { place: parent.join(last.file_name()?), kept: Path::new("/").join(kept), rest });
            }
            // A user's own link, as to a data disk, leads on to the place.
            path = parent.join(text).iter().chain(&rest).collect();
        }
        None
    }

    /// True if the link has replaced a single file.
    #[must_use]
    pub fn is_of_file(&self) -> bool {
        self.kept.ends_with(FILE)
    }

    /// The old copy's private folder. None if the link was copied, renamed or forged, so that no text of a user's
    /// choice makes the agent rename a file.
    fn find_private_folder(&self) -> Option<&Path> {
        let folder = self.kept.parent()?;
        let is_named = folder.file_name()?.to_str()?.starts_with(&name_private_folder(&self.place));
        let is_own = self.place.symlink_metadata().ok()?.uid() == rustix::process::geteuid().as_raw();
        (is_named && is_own && (self.is_of_file() || self.kept.ends_with(FOLDER))).then_some(folder)
    }
}

/// The name of a place's private folders, without their number. No copy includes a folder of such a name.
fn name_private_folder(place: &Path) -> String {
    format!("{STAGING_PREFIX}{:016x}.old-", hash64(place.as_os_str().as_encoded_bytes()))
}

/// Follows the links in a path, except for one that has replaced an old copy. A missing path stays as it is.
#[must_use]
pub fn resolve(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| match Link::find(path) {
        Some(link) => link.place.iter().chain(&link.rest).collect(),
        None => path.to_owned(),
    })
}

/// The present path of the files of an old copy that has left its place. None for any other path.
#[must_use]
pub fn find_kept(path: &Path) -> Option<PathBuf> {
    let link = Link::find(path)?;
    link.find_private_folder()?;
    Some(link.kept.iter().chain(&link.rest).collect())
}

/// True if a user has moved an old copy back to its place, as its note says. That leaves its private folder empty.
pub(super) fn was_taken_back(place: &Path, own: &Path) -> Result<bool, CopyError> {
    let own = std::path::absolute(own).at(own)?;
    let parent = choose_staging_parent(place, &own);
    let paths = (1..u32::MAX).map(|number| parent.join(format!("{}{number}", name_private_folder(place))));
    Ok(paths.map_while(|path| fs::read_dir(path).ok()).any(|mut entries| entries.next().is_none()))
}

/// Renames a folder or file into a new private folder, and leaves a link. That folder lies in `own`, or else at the top
/// of the place's file system. Beside the place, the old data would end up in images, commits and backups.
pub(super) fn close(place: &Path, own: &Path) -> Result<(), CopyError> {
    let own = std::path::absolute(own).at(own)?;
    let parent = choose_staging_parent(place, &own);
    // An earlier old copy remains if somebody has deleted only its link.
    let mut paths = (1..u32::MAX).map(|number| parent.join(format!("{}{number}", name_private_folder(place))));
    let path = paths.find(|path| path.symlink_metadata().is_err()).ok_or_else(|| CopyError::Occupied(parent.into()))?;
    let folder = Staging::open(&path)?;

    let kept = path.join(if place.is_dir() { FOLDER } else { FILE });
    tracing::info!(from = ?place, to = ?kept, "renames an old copy, so that no program goes on using it");
    let swapped = replace_with_link(place, &kept);
    if swapped.is_err() {
        let _has_data = fs::remove_dir(&path);
    }
    swapped.at(place)?;
    folder.entry().open_for_reading().and_then(|folder| folder.sync_all()).and_then(|()| sync_parent(place)).at(place)
}

/// Renames a folder or file to the free path `kept`, and leaves a link that names this path.
pub(super) fn replace_with_link(place: &Path, kept: &Path) -> io::Result<()> {
    let text: PathBuf = Path::new(DEAD_END).iter().chain(kept.iter().skip(1)).collect();
    symlink(&text, kept)?;
    let Err(error) = swap(place, kept) else { return Ok(()) };
    if is_dead_end(kept) {
        fs::remove_file(kept)?;
    }
    if lacks_exchange(&error) { close_in_steps(place, kept, &text) } else { Err(error) }
}

/// Renames a folder or file from `kept` to the place of its link.
pub(super) fn replace_link(kept: &Path, place: &Path) -> io::Result<()> {
    match swap(kept, place) {
        Err(error) if lacks_exchange(&error) => reopen_in_steps(kept, place),
        swapped => swapped.and_then(|()| fs::remove_file(kept)),
    }
}

/// True if a path is itself a link that has replaced an old copy.
pub(crate) fn is_dead_end(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|text| text.starts_with(DEAD_END))
}

/// Puts the old copy at or around a path back in its place, with its note. If it has been deleted, only its link and
/// its note go. Does nothing for any other path.
///
/// # Errors
/// It cannot be renamed.
pub fn reopen(path: &Path) -> Result<(), CopyError> {
    let Some(link) = Link::find(path) else { return entries::reopen(path).and_then(|()| databases::reopen(path)) };
    let Some(private) = link.find_private_folder() else { return link.place.parent().map_or(Ok(()), entries::reopen) };
    let _turn = REOPENING.lock();
    if !is_dead_end(&link.place) {
        return Ok(());
    }
    let place = &link.place;
    let note = locate_note_beside(place);

    if link.kept.try_exists().at(&link.kept)? {
        let folder = Staging::open(private)?;
        let kept = folder.entry().alias().join(if link.is_of_file() { FILE } else { FOLDER });
        tracing::info!(from = ?link.kept, to = ?place, "puts an old copy back in its place");
        replace_link(&kept, place).at(place)?;
        if !link.is_of_file() {
            keep_time(place, place, || ignore_missing(fs::rename(&note, place.join(NOTE)))).at(&note)?;
        }
    } else {
        fs::remove_file(place).and_then(|()| ignore_missing(fs::remove_file(&note))).at(place)?;
    }
    let _is_gone_already = fs::remove_dir(private);
    sync_parent(place).at(place)
}

/// Exchanges data and a link in one step, so that no crash leaves the place empty. ZFS before 2.2 cannot do that.
fn swap(data: &Path, link: &Path) -> io::Result<()> {
    keep_time(data, link, || Ok(rustix::fs::renameat_with(CWD, data, CWD, link, RenameFlags::EXCHANGE)?))
}

/// True for the error of a file system that cannot exchange two names.
fn lacks_exchange(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported)
}

/// Renames data to `kept`, and then creates the link. A crash in between leaves the place empty, and the data whole.
fn close_in_steps(place: &Path, kept: &Path, text: &Path) -> io::Result<()> {
    keep_time(place, kept, || fs::rename(place, kept))?;
    let Err(error) = symlink(text, place) else { return Ok(()) };
    // A program has just created the path again, or the disk is full.
    put_back(kept, place).map_err(|_| io::Error::other(format!("{error}; the old copy is in {}", kept.display())))?;
    Err(error)
}

/// Removes the link, and then renames the data to its place. If that fails, the link returns.
fn reopen_in_steps(kept: &Path, place: &Path) -> io::Result<()> {
    let text = fs::read_link(place)?;
    fs::remove_file(place)?;
    put_back(kept, place).inspect_err(|_| {
        let _is_taken = symlink(&text, place);
    })
}

/// Renames data to a place that has nothing, or an empty folder. A plain rename would delete a file there.
pub(super) fn put_back(kept: &Path, place: &Path) -> io::Result<()> {
    if kept.is_dir() {
        return keep_time(kept, place, || fs::rename(kept, place));
    }
    fs::hard_link(kept, place).and_then(|()| fs::remove_file(kept))
}

/// Runs a step that takes a folder from one path to another, and gives the folder its earlier time again. That time
/// tells of writes, and XFS changes it in an exchange.
pub(super) fn keep_time(from: &Path, to: &Path, step: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let before = fs::symlink_metadata(from)?;
    step()?;
    // A needless restore would change the time of the folder's last change.
    if before.is_dir() && fs::symlink_metadata(to).and_then(|after| after.modified()).ok() != Some(before.modified()?) {
        let _counts_as_edit = File::open(to).and_then(|folder| folder.set_modified(before.modified()?));
    }
    Ok(())
}

fn sync_parent(place: &Path) -> io::Result<()> {
    File::open(place.parent().ok_or(ErrorKind::NotFound)?)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_and_file_leave_their_place_and_return_without_an_exchange() {
        for name in ["data", "data/rows"] {
            let root = tempfile::tempdir().unwrap();
            let rows = root.path().join("data/rows");
            let place = root.path().join(name);
            let kept = root.path().join("kept");
            fs::create_dir(root.path().join("data")).unwrap();
            fs::write(&rows, "one").unwrap();

            close_in_steps(&place, &kept, &Path::new(DEAD_END).join("kept")).unwrap();
            assert!(fs::read(&rows).is_err(), "{name}");
            assert!(fs::write(&rows, "two").is_err(), "{name}");

            reopen_in_steps(&kept, &place).unwrap();
            assert_eq!(fs::read_to_string(&rows).unwrap(), "one", "{name}");
            assert!(!kept.exists(), "{name}");
        }
    }

    #[test]
    fn returning_file_deletes_none_that_has_taken_its_place() {
        let root = tempfile::tempdir().unwrap();
        let [kept, place] = ["kept", "place"].map(|name| root.path().join(name));
        fs::write(&kept, "old").unwrap();
        fs::write(&place, "new").unwrap();

        assert!(put_back(&kept, &place).is_err());
        assert_eq!(fs::read_to_string(kept).unwrap(), "old");
        assert_eq!(fs::read_to_string(place).unwrap(), "new");
    }
}
