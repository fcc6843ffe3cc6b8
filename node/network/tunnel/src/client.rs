//! Starts and stops the tunnel's process, and sends it requests.

use std::ffi::OsString;
use std::io;
use std::path::Path;

use crate::Error;
use crate::control::{self, Request, Summary};

/// A connection to the process.
#[derive(Debug)]
pub(crate) struct Client {
    connection: dunlin_daemon::Client,
    version: u32,
}

impl Client {
    pub(crate) fn connect(directory: &Path) -> io::Result<Self> {
        let mut connection = dunlin_daemon::Client::connect(directory)?;
        let version = control::parse_greeting(&connection.exchange(b"", control::read_message)?)?;
        Ok(Self { connection, version })
    }

    pub(crate) const fn ignores_knocks(&self) -> bool {
        self.version < control::KNOCK_VERSION
    }

    /// Stops any running tunnel process, starts a new one, and connects to it.
    pub(crate) fn spawn(command: &[OsString], directory: &Path) -> Result<Self, Error> {
        stop_process(directory)?;
        let started = dunlin_daemon::start(command, directory).and_then(|()| Self::connect(directory));
        started.map_err(|error| Error::Process(error.to_string()))
    }

    pub(crate) fn request(&mut self, request: &Request) -> io::Result<String> {
        control::parse_reply(self.connection.exchange((request.encode() + "\n").as_bytes(), control::read_message)?)
    }

    pub(crate) fn describe(&mut self) -> io::Result<Option<Summary>> {
        Summary::parse(&self.request(&Request::Describe)?)
    }
}

/// Kills the tunnel process of `directory`, if one runs, and waits until it has exited. The process has no state to
/// save.
pub(crate) fn stop_process(directory: &Path) -> Result<(), Error> {
    dunlin_daemon::stop(directory).map_err(|source| Error::Io { action: "stop the tunnel's process", source })
}
