//! The files of an upgrade, and the checks that a binary must pass before a node runs it as its agent.
//!
//! | file | content |
//! |---|---|
//! | `.dunlin.<node>.new`, beside the installed binary | the staged binary |
//! | `upgrade/previous`, in the data directory | the binary that ran before the last upgrade |
//! | `upgrade/upload` | on the coordinator, the file that the nodes fetch |
//! | `upgrade/run` | on the coordinator, the lock of the run |
//! | `upgrade/failure` | why the last trial failed |
//!
//! The staged binary is not in the data directory, because that may be another file system or forbid execution.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use dunlin_gossip::engine::is_too_old;
use dunlin_images::Digest;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};

use super::UpgradeError;

/// The binary of this process. The path stays valid after the file has been replaced.
pub(super) const RUNNING: &str = "/proc/self/exe";
/// The largest binary. A build with debug information has about 200 MiB.
const MAX_BINARY: u64 = 1 << 30;
/// The disk space that a received binary must leave free, because an agent exits if its disk is full. A guess.
const DISK_RESERVE: u64 = 128 << 20;
/// The bytes of a binary that a transfer holds in memory.
pub(super) const PIECE: usize = 256 << 10;
/// A transfer fails if no piece arrives for this long.
const STALL: Duration = Duration::from_secs(60);
/// How long a binary may take to print its version.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
const CHECK_POLL: Duration = Duration::from_millis(10);
/// The bytes of a check's output that are read.
const MAX_OUTPUT: usize = 512;

/// The word size, byte order and machine of an ELF executable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Processor {
    class: u8,
    byte_order: u8,
    machine: u16,
}

impl Processor {
    /// Reads the ELF header of a file.
    ///
    /// # Errors
    /// The file cannot be read, or is not an ELF file.
    pub fn of(path: &Path) -> Result<Self, UpgradeError> {
        let mut header = Vec::new();
        let read = File::open(path).and_then(|file| file.take(20).read_to_end(&mut header));
        read.map_err(UpgradeError::during(format!("read {}", path.display())))?;
        Self::parse(&header).ok_or(UpgradeError::NotExecutable)
    }

    fn parse(header: &[u8]) -> Option<Self> {
        let &[0x7f, b'E', b'L', b'F', class, byte_order, .., first, second] = header.first_chunk::<20>()? else {
            return None;
        };
        let read = if byte_order == 2 { u16::from_be_bytes } else { u16::from_le_bytes };
        Some(Self { class, byte_order, machine: read([first, second]) })
    }
}

impl fmt::Display for Processor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.machine {
            3 => f.write_str("x86"),
            40 => f.write_str("arm"),
            62 => f.write_str("amd64"),
            183 => f.write_str("arm64"),
            243 => f.write_str("riscv"),
            other => write!(f, "ELF machine {other}"),
        }
    }
}

/// The paths that one node uses for upgrades.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpgradeFiles {
    /// The binary that the service manager starts.
    pub installed: PathBuf,
    /// The new binary, until it is installed.
    pub staged: PathBuf,
    /// The agent's data directory.
    pub data_dir: PathBuf,
}

impl UpgradeFiles {
    /// The paths for the node with the id `node`. The id keeps agents apart that share one binary.
    #[must_use]
    pub fn new(data_dir: &Path, installed: PathBuf, node: &str) -> Self {
        let staged = installed.with_file_name(format!(".dunlin.{node:.8}.new"));
        Self { installed, staged, data_dir: data_dir.to_owned() }
    }

    /// The directory for the files that are not executed.
    #[must_use]
    pub fn directory(&self) -> PathBuf {
        self.data_dir.join("upgrade")
    }

    /// The binary that ran before the last upgrade.
    #[must_use]
    pub fn previous(&self) -> PathBuf {
        self.directory().join("previous")
    }

    pub(crate) fn upload(&self) -> PathBuf {
        self.directory().join("upload")
    }

    pub(super) fn run_lock(&self) -> PathBuf {
        self.directory().join("run")
    }

    pub(super) fn failure(&self) -> PathBuf {
        self.directory().join("failure")
    }

    /// Creates the directory. It gets the owner of the data directory, because root may upgrade another user's agent.
    ///
    /// # Errors
    /// The data directory is not writable.
    pub fn create_directory(&self) -> Result<(), UpgradeError> {
        let directory = self.directory();
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory);
        created.map_err(UpgradeError::during(format!("create {}", directory.display())))?;
        copy_owner(&self.data_dir, &directory);
        Ok(())
    }

    /// Checks that the staged file has this digest, suits the processor of the binary `running`, and runs as dunlin.
    /// Gives it the owner and mode of the installed binary. Deletes it if it fails.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn check_staged(&self, expected: &Digest, running: &Path) -> Result<(), UpgradeError> {
        let checked = self.run_checks(expected, running);
        if checked.is_err() {
            let _may_be_absent = fs::remove_file(&self.staged);
        }
        checked
    }

    fn run_checks(&self, expected: &Digest, running: &Path) -> Result<(), UpgradeError> {
        let found = digest(&self.staged)?;
        if found != *expected {
            return Err(UpgradeError::WrongDigest { found, expected: expected.clone() });
        }
        let found = Processor::of(&self.staged)?;
        let needed = Processor::of(running)?;
        if found != needed {
            return Err(UpgradeError::WrongProcessor { found, needed });
        }
        copy_owner(running, &self.staged);
        let mode = fs::metadata(running).and_then(|old| fs::set_permissions(&self.staged, old.permissions()));
        mode.map_err(UpgradeError::during(format!("make {} executable", self.staged.display())))?;
        check_program(&self.staged)
    }

    /// Keeps the binary `running` as the previous one, then installs the staged one. The staged path stays valid,
    /// because an agent on trial starts its keepers from there.
    ///
    /// # Errors
    /// A file cannot be written. The installed binary is then unchanged.
    pub fn install(&self, running: &Path) -> Result<(), UpgradeError> {
        let previous = self.previous();
        let kept = replace(running, &previous.with_extension("tmp"), &previous);
        kept.map_err(UpgradeError::during(format!("keep the running binary as {}", previous.display())))?;
        self.replace_installed(&self.staged)
    }

    /// Installs the previous binary again.
    ///
    /// # Errors
    /// The installed binary cannot be replaced.
    pub fn restore(&self) -> Result<(), UpgradeError> {
        self.replace_installed(&self.previous())
    }

    fn replace_installed(&self, from: &Path) -> Result<(), UpgradeError> {
        let replaced = replace(from, &self.staged.with_extension("new-tmp"), &self.installed);
        replaced.map_err(UpgradeError::during(format!("replace {}", self.installed.display())))
    }
}

/// Gives `to` the owner of `from`. Only root may do that, and the files of any other user have the right owner already.
fn copy_owner(from: &Path, to: &Path) {
    let _best_effort = fs::metadata(from).and_then(|owner| chown(to, Some(owner.uid()), Some(owner.gid())));
}

/// Atomically replaces `to` by a hard link to `from`, or else by a copy. After a power loss, `to` is old or new.
fn replace(from: &Path, temporary: &Path, to: &Path) -> io::Result<()> {
    let _absent = fs::remove_file(temporary);
    // A replaced binary's `/proc/<pid>/exe` can be read, but has no path to link to.
    let linked = fs::canonicalize(from).and_then(|real| fs::hard_link(real, temporary));
    let written = linked.or_else(|_| fs::copy(from, temporary).map(|_| copy_owner(from, temporary)));
    let renamed = written.and_then(|()| File::open(temporary)?.sync_all()).and_then(|()| fs::rename(temporary, to));
    // A rename between two links to one file succeeds and leaves both.
    let _absent = fs::remove_file(temporary);
    renamed?;
    let _best_effort = to.parent().map(|directory| File::open(directory)?.sync_all());
    Ok(())
}

/// Computes the digest of a file.
///
/// # Errors
/// The file cannot be read.
pub fn digest(path: &Path) -> Result<Digest, UpgradeError> {
    Digest::of_file(path).map_err(UpgradeError::during(format!("read {}", path.display())))
}

/// Checks that a file runs as dunlin, and is a release that may run beside this one.
fn check_program(path: &Path) -> Result<(), UpgradeError> {
    let line = run(path, &["--version"]).map_err(UpgradeError::NotDunlin)?;
    match line.strip_prefix("dunlin ") {
        None => Err(UpgradeError::NotDunlin(format!("--version prints {line:?}"))),
        Some(version) if is_too_old(version) => Err(UpgradeError::TooOld(version.to_owned())),
        Some(_) => Ok(()),
    }
}

/// Runs a program that prints little. Returns the first line of its output, or why it failed.
fn run(program: &Path, arguments: &[&str]) -> Result<String, String> {
    match run_with_timeout(program, arguments) {
        Ok((status, line)) if status.success() => Ok(line),
        Ok((status, line)) => Err(format!("{} ends with {status} and prints {line:?}", arguments.join(" "))),
        Err(error) => Err(error.to_string()),
    }
}

/// Runs a program for at most [`CHECK_TIMEOUT`]. Returns how it ended, and the first line of its output.
fn run_with_timeout(program: &Path, arguments: &[&str]) -> io::Result<(ExitStatus, String)> {
    let (mut output, writer) = std::os::unix::net::UnixStream::pair()?;
    let writer = std::os::fd::OwnedFd::from(writer);
    let mut command = Command::new(program);
    let mut child = command.args(arguments).stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).spawn()?;
    let deadline = Instant::now() + CHECK_TIMEOUT;
    while child.try_wait()?.is_none() && Instant::now() < deadline {
        thread::sleep(CHECK_POLL);
    }
    child.kill()?;
    let status = child.wait()?;
    // A descendant may still hold the other end, so take only what has arrived.
    output.set_nonblocking(true)?;
    let mut text = Vec::new();
    let _all_that_arrived = output.by_ref().take(MAX_OUTPUT as u64).read_to_end(&mut text);
    Ok((status, String::from_utf8_lossy(&text).lines().next().unwrap_or_default().to_owned()))
}

/// Writes a stream to a new file that only its owner can read. Deletes the file if that fails.
pub(crate) async fn receive(from: impl AsyncRead + Unpin, path: &Path) -> Result<(), UpgradeError> {
    // Never write into an existing file: it may be a hard link to a running binary.
    let _absent = tokio::fs::remove_file(path).await;
    let written = write_new(from, path).await;
    if written.is_err() {
        let _absent = tokio::fs::remove_file(path).await;
    }
    written.map_err(UpgradeError::during(format!("write {}", path.display())))
}

async fn write_new(mut from: impl AsyncRead + Unpin, path: &Path) -> io::Result<()> {
    let mut file = tokio::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).await?;
    let disk = nix::sys::statvfs::fstatvfs(&file)?;
    let room = disk.blocks_available().saturating_mul(disk.fragment_size()).saturating_sub(DISK_RESERVE);
    let mut size = 0;
    loop {
        let mut piece = Vec::with_capacity(PIECE);
        let mut source = (&mut from).take(PIECE as u64);
        size += tokio::time::timeout(STALL, source.read_to_end(&mut piece)).await?? as u64;
        if size > MAX_BINARY {
            return Err(io::Error::other("the file is larger than 1 GiB"));
        }
        if size > room {
            return Err(io::Error::other("less than 128 MiB would be left on the disk; free some space"));
        }
        if piece.is_empty() {
            return file.flush().await;
        }
        file.write_all(&piece).await?;
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn files(dir: &Path, staged: &[u8]) -> UpgradeFiles {
        let files = UpgradeFiles::new(dir, dir.join("dunlin"), "0123456789abcdef");
        files.create_directory().unwrap();
        fs::write(&files.installed, "old").unwrap();
        fs::write(&files.staged, staged).unwrap();
        files
    }

    #[test]
    fn staged_file_with_another_digest_is_refused_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(dir.path(), b"damaged");
        let checked = files.check_staged(&Digest::of(b"new"), RUNNING.as_ref());
        assert_matches!(checked, Err(UpgradeError::WrongDigest { .. }));
        assert!(!files.staged.exists());
    }

    #[test]
    fn install_keeps_the_running_binary_and_restore_brings_it_back() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(dir.path(), b"new");
        files.install(&files.installed).unwrap();
        assert_eq!(fs::read(&files.installed).unwrap(), b"new");
        assert_eq!(fs::read(files.previous()).unwrap(), b"old");
        files.restore().unwrap();
        assert_eq!(fs::read(&files.installed).unwrap(), b"old");
    }

    #[test]
    fn running_binary_is_kept_even_if_its_file_was_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(dir.path(), b"new");
        let open = File::open(&files.installed).unwrap();
        fs::remove_file(&files.installed).unwrap();
        files.install(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&open)).as_ref()).unwrap();
        assert_eq!(fs::read(files.previous()).unwrap(), b"old");
    }
}
