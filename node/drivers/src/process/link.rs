//! An agent's connection to one keeper.

use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::keeper::proto::{Decoder, Message, Reply, Request};
use crate::keeper::record::{CONTROL, LOCK, create_private};

/// Timeout for connecting and writing. A working keeper responds at once.
const IO_TIMEOUT: Duration = Duration::from_secs(5);

/// A control connection to a keeper or guard.
#[derive(Debug)]
pub(crate) struct Link {
    stream: UnixStream,
    decoder: Decoder<Reply>,
}

impl Link {
    pub(crate) fn new(stream: UnixStream) -> Self {
        Self { stream, decoder: Decoder::default() }
    }

    /// Connects to the keeper of an attempt. A socket address holds only about 100 bytes and the path may be longer, so
    /// this goes through a descriptor of the directory.
    pub(crate) async fn connect(dir: &Path) -> io::Result<Self> {
        let dir = open(dir, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
        let path = format!("/proc/self/fd/{}/{CONTROL}", dir.as_raw_fd());
        let stream = timeout(IO_TIMEOUT, UnixStream::connect(path)).await.map_err(io::Error::from)??;
        Ok(Self::new(stream))
    }

    /// Returns the keeper's next message, or none if it disconnected or sent invalid data. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<Reply> {
        let mut bytes = [0; 1024];
        loop {
            match self.decoder.next() {
                Ok(Some(message)) => return Some(message),
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(%error, "a keeper sent an invalid message");
                    return None;
                }
            }
            match self.stream.read(&mut bytes).await {
                Ok(0) | Err(_) => return None,
                Ok(count) => self.decoder.push(bytes.get(..count).unwrap_or_default()),
            }
        }
    }

    /// Sends a request. Read the reply with `next`.
    pub(crate) async fn send(&mut self, request: Request) -> io::Result<()> {
        timeout(IO_TIMEOUT, self.stream.write_all(&request.to_frame())).await.map_err(io::Error::from)?
    }
}

/// Tries to take the lock that an attempt's keeper holds while it runs. Returns none if the lock is held.
///
/// The lock belongs to the open file: a keeper that inherits the file keeps it when this copy is closed.
pub(crate) fn try_lock(dir: &Path) -> io::Result<Option<File>> {
    let file = create_private(&dir.join(LOCK))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}
