//! Keeps a unix socket's file alive, and passes its connections to a server that may restart.
//!
//! A container that mounts a socket as a file holds its inode. A server's new socket at the same path never reaches it.

use std::cell::RefCell;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::{UnixListener, UnixStream};

use super::budget::{ACCEPT_PAUSE, BUFFER, Budget, Permit};
use super::process::Task;

/// How long a connection waits for the server. A guess: an agent restarts within a second, unless its host is busy.
const TARGET_TIMEOUT: Duration = Duration::from_secs(10);
const TARGET_POLL: Duration = Duration::from_millis(50);

/// A listening socket. Dropping it deletes its file, and leaves its connections open.
#[derive(Debug)]
pub(super) struct OpenSocket {
    path: PathBuf,
    file: Metadata,
    target: Rc<RefCell<PathBuf>>,
    _listener: Task,
}

impl OpenSocket {
    /// Listens at `path`. It replaces an old socket, or the empty directory that Docker creates for a missing mount.
    pub(super) fn open(path: &Path, budget: Rc<Budget>) -> io::Result<Self> {
        let _ = fs::remove_file(path).or_else(|_| fs::remove_dir(path));
        let (_directory, short) = shorten(path)?;
        let listener = UnixListener::bind(short)?;
        let file = fs::metadata(path)?;
        let target = Rc::<RefCell<PathBuf>>::default();
        let task = Task::spawn(accept(listener, Rc::clone(&target), budget));
        Ok(Self { path: path.to_owned(), file, target, _listener: task })
    }

    pub(super) fn configure(&self, target: PathBuf, mode: u32) -> io::Result<()> {
        self.target.replace(target);
        fs::set_permissions(&self.path, fs::Permissions::from_mode(mode))
    }

    /// False if somebody has deleted or replaced the file.
    pub(super) fn has_its_file(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|file| file.dev() == self.file.dev() && file.ino() == self.file.ino())
    }
}

impl Drop for OpenSocket {
    fn drop(&mut self) {
        if self.has_its_file() {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// A socket's path is limited to 107 bytes. Returns one that is short for any directory, and is valid while the
/// returned directory is open.
fn shorten(path: &Path) -> io::Result<(File, PathBuf)> {
    let (directory, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let directory = File::open(directory)?;
    let short = Path::new(&format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name);
    Ok((directory, short))
}

async fn accept(listener: UnixListener, target: Rc<RefCell<PathBuf>>, budget: Rc<Budget>) {
    loop {
        let Ok((client, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        if let Some(permit) = budget.admit(&client) {
            tokio::task::spawn_local(serve(client, target.borrow().clone(), permit));
        }
    }
}

async fn serve(mut client: UnixStream, target: PathBuf, permit: Permit) -> io::Result<()> {
    let deadline = Instant::now() + TARGET_TIMEOUT;
    let mut server = loop {
        match connect(&target).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(TARGET_POLL).await,
            result => break result?,
        }
    };
    permit.budget().check(&server)?;
    copy_bidirectional_with_sizes(&mut client, &mut server, BUFFER, BUFFER).await.map(drop)
}

async fn connect(target: &Path) -> io::Result<UnixStream> {
    let (_directory, short) = shorten(target)?;
    UnixStream::connect(short).await
}
