//! The agent's side of the proxy: starts or adopts its process, and tells it what to serve.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use dunlin_daemon::Client;

use super::control::{Reply, Request, Route, SocketRoute};

/// Why the proxy cannot be started, changed or removed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The process does not start, answer or exit.
    #[error("the proxy's process failed: {0}")]
    Process(#[from] io::Error),
    /// One route or socket cannot listen.
    #[error("the proxy cannot listen for {name}: {source}")]
    Listen {
        /// The route's name, or the socket's path.
        name: String,
        /// The system's error.
        source: io::Error,
    },
}

/// Controls the proxy process of one directory. Dropping it leaves that process running.
///
/// A directory's process serves either routes or unix sockets.
#[derive(Debug)]
pub struct Proxy {
    directory: PathBuf,
    command: Vec<OsString>,
    mark: u32,
    avoided: BTreeSet<u16>,
    /// The process does not exit while this is open.
    connection: Option<Client>,
    /// True if there are routes or sockets.
    is_needed: bool,
    /// True if `repair` has started a process, and has not reported that yet.
    is_incomplete: bool,
}

impl Proxy {
    /// Starts nothing. `command` gets `directory` as its last argument, and must call [`run`](super::run). Sockets to
    /// backends carry `mark`; any mark but 0 needs `CAP_NET_ADMIN`.
    #[must_use]
    pub const fn new(directory: PathBuf, command: Vec<OsString>, mark: u32) -> Self {
        Self {
            directory,
            command,
            mark,
            avoided: BTreeSet::new(),
            connection: None,
            is_needed: false,
            is_incomplete: false,
        }
    }

    /// Names the port numbers that no route may listen on, because services publish them. Returns true if they have
    /// changed; the next [`Self::set_routes`] then moves the routes that are in the way.
    pub fn avoid_ports(&mut self, ports: BTreeSet<u16>) -> bool {
        std::mem::replace(&mut self.avoided, ports) != self.avoided
    }

    /// Replaces all routes, and returns the port of each by its name. Open TCP connections go on.
    ///
    /// Adopts a running process, or starts one if there are routes. A process without routes and sockets exits after
    /// its last connection has ended.
    ///
    /// # Errors
    /// [`Error`]. Calling again retries what is missing.
    pub fn set_routes(&mut self, routes: &[Route]) -> Result<BTreeMap<String, u16>, Error> {
        self.is_needed = !routes.is_empty();
        let request = Request::SetRoutes { routes: routes.to_vec(), mark: self.mark, avoided: self.avoided.clone() };
        match self.send(&request)? {
            None => Ok(BTreeMap::new()),
            Some(Reply::Ports(ports)) => Ok(ports),
            Some(other) => Err(reject(other)),
        }
    }

    /// Replaces all unix sockets. The files of sockets that are no longer listed are deleted.
    ///
    /// # Errors
    /// [`Error`]. Calling again retries what is missing.
    pub fn set_sockets(&mut self, sockets: &[SocketRoute]) -> Result<(), Error> {
        self.is_needed = !sockets.is_empty();
        match self.send(&Request::SetSockets { sockets: sockets.to_vec() })? {
            None | Some(Reply::Done) => Ok(()),
            Some(other) => Err(reject(other)),
        }
    }

    /// Replaces a process that has died or hangs. Call it once a second. If it returns true, set the routes again.
    ///
    /// # Errors
    /// If no new process starts. The next call tries again.
    pub fn repair(&mut self) -> Result<bool, Error> {
        if self.is_needed {
            self.send(&Request::Ping)?;
        }
        Ok(std::mem::take(&mut self.is_incomplete))
    }

    /// Sends a request, to a new process if necessary. Returns `None` if no process runs and none is needed.
    fn send(&mut self, request: &Request) -> io::Result<Option<Reply>> {
        if let Ok(reply) = self.exchange(request) {
            return Ok(Some(reply));
        }
        dunlin_daemon::stop(&self.directory)?;
        if !self.is_needed {
            return Ok(None);
        }
        dunlin_daemon::start(&self.command, &self.directory)?;
        self.is_incomplete |= matches!(request, Request::Ping);
        self.exchange(request).map(Some)
    }

    fn exchange(&mut self, request: &Request) -> io::Result<Reply> {
        let mut connection = self.connection.take().map_or_else(|| Client::connect(&self.directory), Ok)?;
        let reply = connection.ask(request)?;
        self.connection = self.is_needed.then_some(connection);
        Ok(reply)
    }
}

fn reject(reply: Reply) -> Error {
    match reply {
        Reply::Failed { name, errno } => Error::Listen { name, source: io::Error::from_raw_os_error(errno) },
        _ => Error::Process(io::ErrorKind::Unsupported.into()),
    }
}

/// Kills the proxy process of `directory`, if one runs, and deletes its socket, lock and log.
///
/// # Errors
/// If the process does not exit, or a file stays.
pub fn remove(directory: &Path) -> Result<(), Error> {
    dunlin_daemon::stop(directory)?;
    Ok(dunlin_daemon::delete_files(directory)?)
}
