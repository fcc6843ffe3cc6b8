//! The agent's end of a control socket.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{LOG_FILE, SOCKET_FILE, TIMEOUT};

/// The longest message on a control socket, in bytes.
pub const MAX_MESSAGE: u64 = 256 << 20;

/// A connection to a background process. Reads and writes time out if the process hangs.
#[derive(Debug)]
pub struct Client {
    stream: BufReader<UnixStream>,
    directory: PathBuf,
}

impl Client {
    /// Connects to the process of `directory`.
    pub fn connect(directory: &Path) -> io::Result<Self> {
        // A socket's path is limited to 107 bytes. A path through `/proc/self/fd` is short for any directory.
        let opened = File::open(directory)?;
        let stream = UnixStream::connect(format!("/proc/self/fd/{}/{SOCKET_FILE}", opened.as_raw_fd()))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self { stream: BufReader::new(stream), directory: directory.to_owned() })
    }

    /// Sends a request as one line of JSON, and reads such a line.
    pub fn ask<T: DeserializeOwned>(&mut self, request: &impl Serialize) -> io::Result<T> {
        let log = self.directory.join(LOG_FILE);
        let line = self.exchange(&encode_line(request)?, |stream| {
            let mut line = String::new();
            match stream.take(MAX_MESSAGE).read_line(&mut line)? {
                0 => Err(io::Error::other(format!("the process does not answer; see {}", log.display()))),
                _ => Ok(line),
            }
        })?;
        Ok(serde_json::from_str(&line)?)
    }

    /// Sends `request`, and calls `read` for the reply. A failure closes the connection, so that a late reply is not
    /// mistaken for the reply to the next request.
    pub fn exchange(
        &mut self,
        request: &[u8],
        read: impl FnOnce(&mut BufReader<UnixStream>) -> io::Result<String>,
    ) -> io::Result<String> {
        let reply = self.stream.get_mut().write_all(request).and_then(|()| read(&mut self.stream));
        if reply.is_err() {
            let _ = self.stream.get_ref().shutdown(Shutdown::Both);
        }
        reply
    }
}

/// Encodes a message as one line of JSON.
pub fn encode_line(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}
