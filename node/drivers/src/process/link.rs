//! An agent's connection to one keeper.

use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use nix::fcntl::{OFlag, open};
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::keeper::proto::{Decoder, Message, Reply, Request};
use crate::keeper::record::{CONTROL, Identity, LOCK, create_private};

/// Timeout for connecting and writing. A working keeper responds at once.
const IO_TIMEOUT: Duration = Duration::from_secs(5);

/// A control connection to a keeper or guard.
#[derive(Debug)]
pub(crate) struct Link {
    stream: UnixStream,
    decoder: Decoder<Reply>,
    /// The keeper's process, if this is the connection that it was started with.
    spawned: Option<Identity>,
}

impl Link {
    pub(crate) fn new(stream: UnixStream, spawned: Option<Identity>) -> Self {
        Self { stream, decoder: Decoder::default(), spawned }
    }

    /// Kills a keeper that was started with this connection and has not closed it. It needs no start record.
    pub(crate) fn kill_spawned(&self) {
        // The keeper may have no process group of its own yet, so the signal goes to the process.
        if let Some(keeper) = &self.spawned
            && keeper.is_alive()
            && let Ok(pid) = i32::try_from(keeper.pid)
        {
            let _gone = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }

    /// Connects to the keeper of an attempt. A socket address holds only about 100 bytes and the path may be longer, so
    /// this goes through a descriptor of the directory.
    pub(crate) async fn connect(dir: &Path) -> io::Result<Self> {
        let dir = open(dir, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
        let path = format!("/proc/self/fd/{}/{CONTROL}", dir.as_raw_fd());
        let stream = timeout(IO_TIMEOUT, UnixStream::connect(path)).await.map_err(io::Error::from)??;
        Ok(Self::new(stream, None))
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

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    /// Calls `kill_spawned` for a child whose recorded start time is off by `ticks`, then sends it SIGTERM. Returns the
    /// signal that ended the child.
    fn kill_child(ticks: u64) -> Option<i32> {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let mut identity = Identity::of(child.id()).unwrap();
        identity.start += ticks;
        let (stream, _other) = UnixStream::pair().unwrap();
        Link::new(stream, Some(identity)).kill_spawned();
        kill(Pid::from_raw(i32::try_from(child.id()).unwrap()), Signal::SIGTERM).unwrap();
        child.wait().unwrap().signal()
    }

    #[tokio::test]
    async fn kill_spares_another_process_with_the_id_of_the_keeper() {
        assert_eq!(kill_child(0), Some(libc::SIGKILL));
        assert_eq!(kill_child(1), Some(libc::SIGTERM));
    }
}
