//! Limits the connections and open files that clients can take, so that the agent can always control the proxy.

use std::cell::Cell;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::rc::Rc;
use std::time::Duration;

/// The most open TCP and unix connections. Their buffers then take up to 512 MiB.
const MAX_CONNECTIONS: usize = 16_384;
/// The size of the buffer for each direction of a connection.
pub(super) const BUFFER: usize = 16 * 1024;
/// The pause after a failed `accept`. Without free descriptors, it would fail again at once.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// What clients may still take.
#[derive(Debug)]
pub(super) struct Budget {
    connections: Cell<usize>,
    /// Clients get no descriptor from this number on. The rest is for listeners and control connections.
    reserved_from: RawFd,
}

/// Counts as one open connection until it is dropped.
#[derive(Debug)]
pub(super) struct Permit(Rc<Budget>);

impl Budget {
    /// Raises the process's limit on open files, and reserves an eighth of it.
    pub(super) fn new() -> io::Result<Rc<Self>> {
        dunlin_host::open_files::raise();
        let limit = nix::unistd::sysconf(nix::unistd::SysconfVar::OPEN_MAX)?;
        let limit = limit.and_then(|limit| RawFd::try_from(limit).ok()).unwrap_or(RawFd::MAX);
        Ok(Rc::new(Self { connections: Cell::new(0), reserved_from: limit - limit / 8 }))
    }

    pub(super) fn has_connections(&self) -> bool {
        self.connections.get() > 0
    }

    /// Fails if `socket` has a reserved descriptor. The kernel gives out the lowest free one, so all others are in use.
    pub(super) fn check(&self, socket: &impl AsRawFd) -> io::Result<()> {
        if socket.as_raw_fd() < self.reserved_from { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::EMFILE)) }
    }

    /// Admits a client's connection, unless a limit is reached.
    pub(super) fn admit(self: &Rc<Self>, client: &impl AsRawFd) -> Option<Permit> {
        if self.check(client).is_err() || self.connections.get() >= MAX_CONNECTIONS {
            return None;
        }
        self.connections.update(|count| count + 1);
        Some(Permit(Rc::clone(self)))
    }
}

impl Permit {
    pub(super) fn budget(&self) -> &Budget {
        &self.0
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.connections.update(|count| count - 1);
    }
}
