//! Starts and stops the tunnel's process, and sends it requests.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, BufReader, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::Error;
use crate::control::{self, LOCK_FILE, LOG_FILE, Request, SOCKET_FILE, Summary};

/// A process that does not answer or exit within this time counts as hung.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The polling interval while waiting for a killed process to release its lock, port or device.
pub(crate) const RELEASE_POLL: Duration = Duration::from_millis(25);

/// A connection to the process.
#[derive(Debug)]
pub(crate) struct Client(BufReader<UnixStream>);

impl Client {
    pub(crate) fn connect(directory: &Path) -> io::Result<Self> {
        // A socket's path is limited to 107 bytes. A path through `/proc/self/fd` is short for any directory.
        let directory = File::open(directory)?;
        let stream = UnixStream::connect(format!("/proc/self/fd/{}/{SOCKET_FILE}", directory.as_raw_fd()))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        let mut reader = BufReader::new(stream);
        control::check_greeting(&control::read_message(&mut reader)?)?;
        Ok(Self(reader))
    }

    /// Stops any running tunnel process, starts a new one, and connects to it.
    pub(crate) fn spawn(command: &[OsString], directory: &Path) -> Result<Self, Error> {
        stop_process(directory)?;
        let (program, arguments) = command.split_first().ok_or_else(|| Error::Process("no command".to_owned()))?;
        let log_path = directory.join(LOG_FILE);
        let log = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .and_then(|()| File::options().create(true).append(true).open(&log_path))
            .map_err(|source| Error::Io { action: "create the tunnel's directory", source })?;
        let mut launcher = Command::new(program);
        launcher.args(arguments).arg(directory).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        // The launcher exits once the control socket listens. Its forked child keeps running.
        match launcher.status() {
            Ok(status) if status.success() => {
                Self::connect(directory).map_err(|error| Error::Process(error.to_string()))
            }
            Ok(status) => Err(Error::Process(format!("{status}; see {}", log_path.display()))),
            Err(error) => Err(Error::Process(format!("cannot start {}: {error}", program.display()))),
        }
    }

    pub(crate) fn request(&mut self, request: &Request) -> io::Result<String> {
        let mut exchange = || {
            self.0.get_mut().write_all((request.encode() + "\n").as_bytes())?;
            control::read_message(&mut self.0)
        };
        let reply = exchange();
        if reply.is_err() {
            // Close the connection, so that a late reply is not mistaken for the reply to the next request.
            let _ = self.0.get_ref().shutdown(std::net::Shutdown::Both);
        }
        control::parse_reply(reply?)
    }

    pub(crate) fn describe(&mut self) -> io::Result<Option<Summary>> {
        Summary::parse(&self.request(&Request::Describe)?)
    }
}

/// Kills the tunnel process of `directory`, if one runs, and waits until it has exited. The process has no state to
/// save.
pub(crate) fn stop_process(directory: &Path) -> Result<(), Error> {
    let failed = |source| Error::Io { action: "stop the tunnel's process", source };
    let path = directory.join(LOCK_FILE);
    let lock = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened.map_err(failed)?,
    };
    let deadline = Instant::now() + TIMEOUT;
    let mut is_killed = false;
    loop {
        match lock.try_lock() {
            Ok(()) => return lock.unlock().map_err(failed),
            Err(TryLockError::Error(error)) => return Err(failed(error)),
            Err(TryLockError::WouldBlock) if Instant::now() > deadline => {
                return Err(failed(io::ErrorKind::TimedOut.into()));
            }
            Err(TryLockError::WouldBlock) => {}
        }
        // The file holds the id of the process that has the lock. It is empty while that process is starting.
        let pid = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse::<i32>().ok());
        if let Some(pid) = pid.filter(|pid| *pid > 1 && !is_killed) {
            is_killed = kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok();
        }
        std::thread::sleep(RELEASE_POLL);
    }
}
