//! Installs a copy at a place that is a mount point.
//!
//! No rename can replace such a place, and none crosses into it. So the staging folder lies inside, and the copy's
//! entries are renamed one by one. The seal keeps containers away until all are there.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use crate::attributes::Attributes;
use crate::error::{AtPath as _, CopyError};
use crate::old_copy::{NOTE, is_dead_end, locate_entries, reopen_databases, reopen_entries};
use crate::root::{choose_mark_name, read_mark, write_mark};
use crate::staging::{CopyId, DATA, are_on_different_mounts};
use crate::tree::Entry;

/// The name of a copy once its place is free. All entries of the place are then the copy's.
const INSTALLING: &str = "installing";

/// True for a folder on another mount than the folder above it.
#[must_use]
pub fn is_mount_point(place: &Path) -> bool {
    place.is_dir() && place.parent().is_some_and(|parent| are_on_different_mounts(parent, place))
}

/// True if a mount point has no more than a new file system, a note, staging folders and the links of a deleted old
/// copy. False in any doubt.
#[must_use]
pub fn is_unused(place: &Path) -> bool {
    let is_empty = |folder: &Path| fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_none());
    let Ok(names) = Entry::open_root(place).and_then(|place| place.list()) else { return false };
    let is_no_data = |name: &OsString| {
        name == NOTE || is_dead_end(&place.join(name)) || (name == "lost+found" && is_empty(&place.join(name)))
    };
    let entries = locate_entries(place);
    names.iter().all(is_no_data) && (is_empty(&entries) || entries.try_exists().is_ok_and(|exists| !exists))
}

/// Moves the entries of a mount point into its subfolder `aside`, and those of a copy into their place. Returns true if
/// `aside` exists. After a crash at any step before [`remove_staging`], the same call completes the work.
///
/// # Errors
/// The copy is gone, or an entry cannot be renamed.
pub fn install(staging: &Path, id: CopyId, place: &Path, aside: &Path) -> Result<bool, CopyError> {
    let is_copy = |path: &Path| fs::symlink_metadata(path).is_ok_and(|found| CopyId::of(&found) == id);
    let installing = staging.join(INSTALLING);
    if is_copy(&staging.join(DATA)) {
        tracing::info!(?place, ?aside, "frees a mount point for its copy");
        reopen_entries(place)?;
        reopen_databases(place)?;
        move_entries(place, aside)?;
        fs::rename(staging.join(DATA), &installing).and_then(|()| File::open(staging)?.sync_all()).at(staging)?;
    } else if !is_copy(&installing) {
        return Err(CopyError::Lost(staging.to_owned()));
    }

    tracing::info!(from = ?staging, to = ?place, "puts a copy in its place");
    move_entries(&installing, place)?;
    copy_attributes(&installing, place).at(place)?;
    aside.try_exists().at(aside)
}

/// Removes the empty folders that [`install`] has left. No copy includes them, so a failure does no harm.
pub fn remove_staging(staging: &Path) {
    let _stays_hidden = fs::remove_dir(staging.join(INSTALLING)).and_then(|()| fs::remove_dir(staging));
}

/// Returns once all entries of a folder are in another one on the disk. It replaces none.
fn move_entries(from: &Path, to: &Path) -> Result<(), CopyError> {
    for name in Entry::open_root(from).and_then(|folder| folder.list()).at(from)? {
        let old = from.join(&name);
        let new = to.join(&name);
        if old == to {
            continue;
        }
        if fs::symlink_metadata(&new).is_ok() {
            return Err(CopyError::Occupied(new));
        }
        DirBuilder::new().recursive(true).mode(0o700).create(to).and_then(|()| fs::rename(&old, new)).at(&old)?;
    }
    File::open(from).and_then(|folder| Ok(rustix::fs::syncfs(folder)?)).at(from)
}

fn copy_attributes(copy: &Path, place: &Path) -> std::io::Result<()> {
    let copy = Entry::open_root(copy)?;
    let place = Entry::open_root(place)?;
    Attributes::read(&copy)?.apply(&place)?;
    if let Ok(Some(mark)) = read_mark(&copy) {
        return write_mark(&place, &mark);
    }
    let _had_none = rustix::fs::removexattr(place.alias(), choose_mark_name());
    place.open_for_reading()?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::staging::identify;

    #[test]
    fn installation_is_completed_after_a_crash_at_any_rename() {
        const STAGING: &str = ".dunlin-copy-0123456789abcdef.order";
        let inside = |path: &str| format!("{STAGING}/{path}");
        let renames = [
            ("both".to_owned(), "aside/both".to_owned()),
            ("old".to_owned(), "aside/old".to_owned()),
            (inside(DATA), inside(INSTALLING)),
            (inside("installing/both"), "both".to_owned()),
            (inside("installing/new"), "new".to_owned()),
        ];
        for done in 0..=renames.len() {
            let place = tempfile::tempdir().unwrap();
            let at = |path: &str| place.path().join(path);
            fs::create_dir_all(at(&inside(DATA))).unwrap();
            fs::create_dir(at("aside")).unwrap();
            for (path, content) in
                [("both", "1"), ("old", "2"), (&inside("data/both"), "3"), (&inside("data/new"), "4")]
            {
                fs::write(at(path), content).unwrap();
            }
            let id = identify(&at(STAGING)).unwrap();
            for (from, to) in &renames[..done] {
                fs::rename(at(from), at(to)).unwrap();
            }

            install(&at(STAGING), id, place.path(), &at("aside")).unwrap();
            remove_staging(&at(STAGING));

            let contents = ["aside/both", "aside/old", "both", "new"].map(|path| fs::read_to_string(at(path)).unwrap());
            assert_eq!(contents, ["1", "2", "3", "4"], "after {done} renames");
            assert_eq!(fs::read_dir(place.path()).unwrap().count(), 3, "after {done} renames");
        }
    }
}
