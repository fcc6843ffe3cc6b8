//! `dunlin volume restore --to` with an agent on another host: fetches a volume of a point to this machine.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use dunlin_api::{POINT_ARCHIVE_ROOT, ReadPointFiles, Transport as _};
use dunlin_core::view::journals::JOURNAL_ENDINGS;
use tempfile::TempDir;

use crate::client::Client;
use crate::failure::{Cause, Failure, Kind};
use crate::render::table::cell;

/// Writes a volume of a point to an absolute path, where nothing but an empty folder may be.
pub(super) fn download(client: &Client, request: ReadPointFiles, destination: &Path) -> Result<(), Failure> {
    let describe = |error: io::Error| {
        // The archive's library reports the cause only as the source of its own error.
        let first: &dyn std::error::Error = &error;
        let cause = std::iter::successors(Some(first), |error| error.source()).last().unwrap_or(first);
        Failure::failed(cell(&format!("cannot write {} on this machine: {cause}", destination.display())))
    };
    if is_occupied(destination).map_err(describe)? {
        let what = cell(&format!("{} exists on this machine, and is no empty folder", destination.display()));
        return Err(Failure::new(Kind::Failed, what, "name a new folder"));
    }
    let parent = destination.parent().unwrap_or(destination);
    DirBuilder::new().recursive(true).mode(0o700).create(parent).map_err(describe)?;
    if is_in_use(destination, parent).map_err(describe)? {
        let what = cell(&format!("{} is a mount point or the working directory", destination.display()));
        return Err(Failure::new(Kind::Failed, what, "name a new folder in it"));
    }
    let staging = make_staging(parent).map_err(describe)?;

    let archive = client.stream(request).map_err(|failure| {
        if failure.cause != Cause::NoSuchRoute {
            return failure;
        }
        let what = format!("the agent at {} is too old to send files to this machine", client.transport().address());
        Failure::new(Kind::Failed, what, "upgrade it, or run this command on a host of the cluster")
    })?;
    unpack(archive, staging.path(), destination).map_err(describe)
}

/// Makes a private folder, because the folders of an archive get their own modes only after its last entry.
fn make_staging(parent: &Path) -> io::Result<TempDir> {
    tempfile::Builder::new().prefix(".dunlin-restore-").permissions(Permissions::from_mode(0o700)).tempdir_in(parent)
}

/// True for a folder that a rename cannot replace, or only by deleting it under the user's shell.
fn is_in_use(path: &Path, parent: &Path) -> io::Result<bool> {
    if !path.try_exists()? {
        return Ok(false);
    }
    let found = path.metadata()?;
    let is_current = fs::metadata(".").is_ok_and(|it| (it.dev(), it.ino()) == (found.dev(), found.ino()));
    Ok(is_current || found.dev() != parent.metadata()?.dev())
}

fn is_occupied(path: &Path) -> io::Result<bool> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
        Ok(found) => Ok(!found.is_dir() || fs::read_dir(path)?.next().is_some()),
    }
}

/// Unpacks an archive in `staging`, and moves its root to `destination` once it is whole.
fn unpack(archive: impl Read, staging: &Path, destination: &Path) -> io::Result<()> {
    let is_root = nix::unistd::geteuid().is_root();
    let mut archive = tar::Archive::new(archive);
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(is_root);
    // A container's program must not become set-user-id for the user who looks at it.
    archive.set_mask(if is_root { 0 } else { 0o6000 });
    archive.unpack(staging)?;
    // The agent reports a failure after the last byte.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;

    if is_occupied(destination)? {
        return Err(ErrorKind::AlreadyExists.into());
    }
    // The root may be a file, which cannot replace a folder.
    dunlin_atomic_file::ignore_missing(fs::remove_dir(destination))?;
    let root = staging.join(POINT_ARCHIVE_ROOT);
    let found = root.symlink_metadata()?;
    if !found.is_dir() {
        move_journal(&root, destination)?;
        return fs::rename(root, destination);
    }
    // A folder has to be writable to get another parent.
    fs::set_permissions(&root, Permissions::from_mode(0o700))?;
    fs::rename(root, destination)?;
    fs::set_permissions(destination, found.permissions())
}

/// Moves the journal of an SQLite database, if it has one, beside the place that the database is about to take.
fn move_journal(database: &Path, destination: &Path) -> io::Result<()> {
    let locate_journals = |file: &Path| {
        JOURNAL_ENDINGS.map(|ending| {
            let mut name = file.as_os_str().to_owned();
            name.push(ending);
            PathBuf::from(name)
        })
    };
    let places = locate_journals(destination);
    // An earlier journal would corrupt the restored database.
    if let Some(other) = places.iter().find(|place| place.symlink_metadata().is_ok()) {
        return Err(io::Error::other(format!("{} is in the way", other.display())));
    }
    for (journal, place) in locate_journals(database).iter().zip(&places) {
        dunlin_atomic_file::ignore_missing(fs::rename(journal, place))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stream whose connection is lost.
    struct Lost;

    impl Read for Lost {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(ErrorKind::UnexpectedEof.into())
        }
    }

    /// An archive with one file, which has the text `rows`.
    fn pack_file(name: &str) -> Vec<u8> {
        let source = tempfile::NamedTempFile::new().expect("a file");
        fs::write(source.path(), "rows").expect("a file");
        let mut archive = tar::Builder::new(Vec::new());
        archive.append_path_with_name(source.path(), name).expect("an entry");
        archive.into_inner().expect("an archive")
    }

    #[test]
    fn folder_or_file_takes_the_place_of_an_empty_folder() {
        for (name, expected) in [("data/table", "old/table"), ("data", "old")] {
            let dir = tempfile::tempdir().expect("a folder");
            fs::create_dir(dir.path().join("old")).expect("a folder");
            unpack(pack_file(name).as_slice(), &dir.path().join("staging"), &dir.path().join("old")).expect(name);
            assert_eq!(fs::read_to_string(dir.path().join(expected)).expect(expected), "rows");
        }
    }

    #[test]
    fn journal_goes_beside_its_database_unless_another_is_in_the_way() {
        let dir = tempfile::tempdir().expect("a folder");
        let staging = dir.path().join("staging");
        let destination = dir.path().join("old.db");
        fs::create_dir(&staging).expect("a folder");
        fs::write(staging.join("data-wal"), "later rows").expect("a file");
        unpack(pack_file("data").as_slice(), &staging, &destination).expect("a database");
        assert_eq!(fs::read_to_string(dir.path().join("old.db-wal")).expect("a journal"), "later rows");

        fs::remove_file(&destination).expect("a removal");
        assert!(unpack(pack_file("data").as_slice(), &staging, &destination).is_err());
        assert!(!destination.exists());
    }

    #[test]
    fn archive_that_ends_with_an_error_is_not_put_in_place() {
        let dir = tempfile::tempdir().expect("a folder");
        let archive = pack_file("data/table");
        assert!(unpack(archive.as_slice().chain(Lost), &dir.path().join("staging"), &dir.path().join("old")).is_err());
        assert!(!dir.path().join("old").exists());
    }

    #[test]
    fn staging_folder_is_private() {
        let dir = tempfile::tempdir().expect("a folder");
        let staging = make_staging(dir.path()).expect("a folder");
        assert_eq!(staging.path().metadata().expect("it exists").mode() & 0o777, 0o700);
    }

    #[test]
    fn only_the_working_directory_and_a_mount_point_are_in_use() {
        let dir = tempfile::tempdir().expect("a folder");
        fs::create_dir(dir.path().join("empty")).expect("a folder");
        assert!(!is_in_use(&dir.path().join("empty"), dir.path()).expect("an answer"));
        assert!(!is_in_use(&dir.path().join("new"), dir.path()).expect("an answer"));
        assert!(is_in_use(Path::new("."), Path::new("..")).expect("an answer"));
        assert!(is_in_use(Path::new("/proc"), Path::new("/")).expect("an answer"));
    }

    #[test]
    fn existing_file_is_not_replaced() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = dir.path().join("old");
        fs::write(&file, "mine").expect("a file");
        assert!(unpack(pack_file("data").as_slice(), &dir.path().join("staging"), &file).is_err());
        assert_eq!(fs::read_to_string(file).expect("a file"), "mine");
    }
}
