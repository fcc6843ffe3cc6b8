//! Allows one agent per data directory. The kernel releases the advisory lock when the process exits or crashes.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

/// Held for as long as this process may write to the data directory.
#[derive(Debug)]
pub struct DataLock {
    _file: Flock<File>,
}

/// Why the data directory cannot be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds the lock.
    #[error("{} is in use by another agent (process {holder}); stop that agent, or give this one its own --data-dir", .data.display())]
    Held {
        /// The data directory.
        data: PathBuf,
        /// The process id that the holder wrote into the lock file.
        holder: String,
    },
    /// A file system operation failed.
    #[error("cannot write to the data directory {}: {source}; make it writable for this user, or choose another with --data-dir", .data.display())]
    Io {
        /// The data directory.
        data: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

impl DataLock {
    /// Creates the data directory if it is missing, and locks it.
    ///
    /// # Errors
    /// Another agent holds the lock, or the directory is not writable.
    pub fn take(data: &Path) -> Result<Self, LockError> {
        let fail = |source| LockError::Io { data: data.to_owned(), source };
        fs::DirBuilder::new().recursive(true).mode(0o750).create(data).map_err(fail)?;
        let mut options = OpenOptions::new();
        // Root may lock the directory of an unprivileged agent, whose workloads could put a link here.
        options.read(true).write(true).create(true).truncate(false).mode(0o600).custom_flags(libc::O_NOFOLLOW);
        let file = options.open(data.join("dunlin.lock")).map_err(fail)?;
        let mut file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(file) => file,
            Err((mut file, Errno::EWOULDBLOCK)) => {
                let mut holder = String::new();
                let _best_effort = (&mut file).take(16).read_to_string(&mut holder);
                let holder = holder.trim();
                let holder = if holder.is_empty() { "unknown".to_owned() } else { holder.to_owned() };
                return Err(LockError::Held { data: data.to_owned(), holder });
            }
            Err((_, errno)) => return Err(fail(errno.into())),
        };
        // Only messages use the process id, and an agent must be able to start on a full disk.
        let _best_effort = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
        Ok(Self { _file: file })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn lock_does_not_write_through_a_link() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("other"), "kept").unwrap();
        std::os::unix::fs::symlink("other", dir.path().join("dunlin.lock")).unwrap();
        assert_matches!(DataLock::take(dir.path()), Err(LockError::Io { .. }));
        assert_eq!(fs::read_to_string(dir.path().join("other")).unwrap(), "kept");
    }

    #[test]
    fn second_lock_fails_and_names_the_holder() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataLock::take(dir.path()).unwrap();
        let error = DataLock::take(dir.path()).unwrap_err().to_string();
        assert!(error.contains(&format!("process {}", std::process::id())), "{error}");
        drop(first);
        DataLock::take(dir.path()).unwrap();
    }

    #[test]
    fn file_in_place_of_the_directory_fails_with_a_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "").unwrap();
        let error = DataLock::take(&path.join("data")).unwrap_err().to_string();
        assert!(error.contains("--data-dir"), "{error}");
    }
}
