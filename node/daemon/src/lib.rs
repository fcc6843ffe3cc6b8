//! Starts, asks and stops a background process that outlives the agent, such as the tunnel's and the proxy's.
//!
//! Each such process has a directory with its control socket, its log, and a lock file. The lock file holds the
//! process's id, and is locked while the process runs. Later agents rely on this layout, so it never changes.

mod client;

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub use client::{Client, MAX_MESSAGE, encode_line};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{ForkResult, Pid, fork, setsid};

const SOCKET_FILE: &str = "control";
const LOCK_FILE: &str = "lock";
const LOG_FILE: &str = "log";

/// A process that does not answer or exit within this time counts as hung.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The polling interval while waiting for a killed process to release its lock, port or device.
pub const RELEASE_POLL: Duration = Duration::from_millis(25);

/// Runs `serve` in a background process, and returns once the control socket listens.
///
/// That process has its own Unix session, `directory` as its working directory, and its program locked in memory. Call
/// this function before the program starts any thread.
///
/// # Errors
/// If another process serves `directory`, or the directory cannot be used.
pub fn detach(directory: &Path, serve: impl FnOnce(UnixListener) -> io::Result<!>) -> io::Result<()> {
    std::env::set_current_dir(directory)?;
    let mut lock = File::options().create(true).append(true).open(LOCK_FILE)?;
    lock.try_lock().map_err(|_| io::Error::other("another process uses this directory"))?;
    lock.set_len(0)?;
    let _ = fs::remove_file(SOCKET_FILE);
    let listener = UnixListener::bind(SOCKET_FILE)?;
    fs::set_permissions(SOCKET_FILE, fs::Permissions::from_mode(0o600))?;
    // SAFETY: the caller has started no thread, so the child finds no lock held.
    if let ForkResult::Parent { child } = unsafe { fork() }? {
        return writeln!(lock, "{child}");
    }
    let _agent_warns = dunlin_host::pressure::lock_program();
    let Err(error) = setsid().map_err(io::Error::from).and_then(|_| serve(listener));
    eprintln!("the process ends: {error}");
    std::process::exit(1)
}

/// Fails if the control socket of the calling background process is gone. The process must then exit, because nobody
/// could control or stop it any more.
pub fn check_directory() -> io::Result<()> {
    match fs::exists(SOCKET_FILE) {
        Ok(false) => Err(io::Error::other("its directory was deleted")),
        _ => Ok(()),
    }
}

/// Runs `command` with `directory` as its last argument, and waits for it. The command must call [`detach`].
pub fn start(command: &[OsString], directory: &Path) -> io::Result<()> {
    let (program, arguments) = command.split_first().ok_or_else(|| io::Error::other("no command"))?;
    let log_path = directory.join(LOG_FILE);
    let log = DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .and_then(|()| File::options().create(true).append(true).open(&log_path))
        .map_err(|error| io::Error::other(format!("cannot create {}: {error}", log_path.display())))?;
    let mut launcher = Command::new(program);
    launcher.args(arguments).arg(directory).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
    match launcher.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(io::Error::other(format!("{status}; see {}", log_path.display()))),
        Err(error) => Err(io::Error::other(format!("cannot start {}: {error}", program.display()))),
    }
}

/// Kills the process of `directory`, if one runs, and waits until it has exited.
pub fn stop(directory: &Path) -> io::Result<()> {
    let path = directory.join(LOCK_FILE);
    let lock = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    let deadline = Instant::now() + TIMEOUT;
    let mut is_killed = false;
    loop {
        match lock.try_lock() {
            Ok(()) => return lock.unlock(),
            Err(TryLockError::Error(error)) => return Err(error),
            Err(TryLockError::WouldBlock) if Instant::now() > deadline => return Err(io::ErrorKind::TimedOut.into()),
            Err(TryLockError::WouldBlock) => {}
        }
        // The file is empty while the process that has the lock is starting.
        let pid = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse::<i32>().ok());
        if let Some(pid) = pid.filter(|pid| *pid > 1 && !is_killed) {
            is_killed = kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok();
        }
        std::thread::sleep(RELEASE_POLL);
    }
}

/// Deletes the files of a stopped process. The directory stays if the caller keeps files of its own there.
pub fn delete_files(directory: &Path) -> io::Result<()> {
    for name in [SOCKET_FILE, LOCK_FILE, LOG_FILE] {
        dunlin_atomic_file::ignore_missing(fs::remove_file(directory.join(name)))?;
    }
    let _ = fs::remove_dir(directory);
    Ok(())
}
