//! Replaces a file in one step: a reader sees the old content or the new one, never a part.
//! Also removes a file that may be missing.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

/// Turns the error of a removal into success if there was nothing to remove.
///
/// # Errors
/// Any other error of the removal.
pub fn ignore_missing(removal: io::Result<()>) -> io::Result<()> {
    match removal {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// The state of a file after a power loss that follows its write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// It may be old, new or empty. Nothing is synced.
    Unsynced,
    /// It is old or new. The content is synced before the rename.
    OldOrNew,
    /// It is new. The folder is synced too.
    New,
}

/// A file that is written under a temporary name in its folder, and then renamed.
#[derive(Debug)]
#[must_use]
pub struct AtomicFile<'a> {
    path: &'a Path,
    temporary: PathBuf,
    access: Access,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Access {
    Umask,
    Private,
    Mode(u32),
}

impl<'a> AtomicFile<'a> {
    /// A file with one writer at a time. Each write reuses the temporary name, so crashes leave at most one such file.
    pub fn new(path: &'a Path) -> Self {
        Self { path, temporary: path.with_added_extension("partial"), access: Access::Umask }
    }

    /// A file that several processes may write at once. The temporary file is hidden, and has this process's id.
    pub fn shared(path: &'a Path) -> Self {
        let temporary = path.with_file_name(format!(".partial-{}", std::process::id()));
        Self { path, temporary, access: Access::Umask }
    }

    /// Lets only the owner read the file, from its creation on.
    pub fn private(self) -> Self {
        Self { access: Access::Private, ..self }
    }

    /// Gives the file exactly this mode, whatever the umask.
    pub fn mode(self, mode: u32) -> Self {
        Self { access: Access::Mode(mode), ..self }
    }

    /// Replaces the file's content. Its folder must exist.
    ///
    /// # Errors
    /// The file cannot be written, renamed or synced. No temporary file stays behind.
    pub fn write(self, content: &[u8], durability: Durability) -> io::Result<()> {
        let written = self.write_temporary(content, durability);
        if let Err(error) = written.and_then(|()| fs::rename(&self.temporary, self.path)) {
            let _may_be_absent = fs::remove_file(&self.temporary);
            return Err(error);
        }
        if durability == Durability::New {
            // The parent of a bare file name is the empty path, which the kernel does not accept.
            let folder = self.path.parent().filter(|folder| !folder.as_os_str().is_empty());
            File::open(folder.unwrap_or_else(|| Path::new(".")))?.sync_all()?;
        }
        Ok(())
    }

    fn write_temporary(&self, content: &[u8], durability: Durability) -> io::Result<()> {
        let first_mode = if self.access == Access::Umask { 0o666 } else { 0o600 };
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(first_mode).open(&self.temporary)?;
        if let Access::Mode(mode) = self.access {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        file.write_all(content)?;
        if durability == Durability::Unsynced { Ok(()) } else { file.sync_all() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode_of(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn open_reader_keeps_the_old_content() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        AtomicFile::new(&path).write(b"old", Durability::Unsynced).unwrap();
        let reader = File::open(&path).unwrap();
        AtomicFile::shared(&path).write(b"new", Durability::New).unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "old");
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn file_gets_the_requested_mode() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        AtomicFile::new(&path).mode(0o777).write(b"", Durability::OldOrNew).unwrap();
        assert_eq!(mode_of(&path), 0o777);
        AtomicFile::new(&path).private().write(b"", Durability::OldOrNew).unwrap();
        assert_eq!(mode_of(&path), 0o600);
    }

    #[test]
    fn failed_rename_leaves_no_temporary_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("folder");
        fs::create_dir(&path).unwrap();
        assert!(AtomicFile::new(&path).write(b"secret", Durability::New).is_err());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
