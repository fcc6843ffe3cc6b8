//! Keeps listening sockets open between one server and the next. The kernel queues the queries meanwhile.

use std::io;
use std::net::SocketAddr;

use parking_lot::Mutex;
use socket2::{Socket, Type};

#[derive(Debug)]
struct Entry {
    address: SocketAddr,
    kind: Type,
    socket: Socket,
    /// True while a server reads the socket.
    is_served: bool,
}

/// The listening sockets of consecutive servers. A server takes its sockets from here, and adds those that it binds.
#[derive(Debug, Default)]
pub struct SocketStore(Mutex<Vec<Entry>>);

impl SocketStore {
    /// Adds a bound socket.
    ///
    /// # Errors
    /// If it has no IP address.
    pub fn insert(&self, socket: Socket) -> io::Result<()> {
        let address = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::InvalidInput)?;
        self.0.lock().push(Entry { address, kind: socket.r#type()?, socket, is_served: false });
        Ok(())
    }

    /// True if the store has no socket.
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// True if the store has sockets, and their wildcard addresses differ from those in `listen`.
    pub fn has_other_wildcards(&self, listen: &[SocketAddr]) -> bool {
        let stored: Vec<SocketAddr> = self.0.lock().iter().map(|entry| entry.address).collect();
        let mut wildcards = stored.iter().chain(listen).filter(|address| address.ip().is_unspecified());
        !stored.is_empty() && wildcards.any(|address| stored.contains(address) != listen.contains(address))
    }

    /// Duplicates all sockets, for another process.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub fn duplicate(&self) -> io::Result<Vec<Socket>> {
        self.0.lock().iter().map(|entry| entry.socket.try_clone()).collect()
    }

    /// Closes the sockets that no server reads, so that their clients try another server at once.
    pub fn close_unserved(&self) {
        self.0.lock().retain(|entry| entry.is_served);
    }

    /// Closes the sockets that no server reads and that may prevent a bind to `address`.
    pub(crate) fn make_room_for(&self, address: SocketAddr) {
        let overlaps = |other| crate::covers(&[other], address) || crate::covers(&[address], other);
        self.0.lock().retain(|entry| entry.is_served || !overlaps(entry.address));
    }

    /// Duplicates the sockets of an address that no server reads.
    pub(crate) fn find(&self, address: SocketAddr, kind: Type) -> io::Result<Vec<Socket>> {
        let entries = self.0.lock();
        let found = entries.iter().filter(|entry| !entry.is_served && entry.address == address && entry.kind == kind);
        found.map(|entry| entry.socket.try_clone()).collect()
    }

    /// Records the addresses whose sockets a server reads.
    pub(crate) fn set_served(&self, addresses: &[SocketAddr]) {
        for entry in self.0.lock().iter_mut() {
            entry.is_served = addresses.contains(&entry.address);
        }
    }
}
