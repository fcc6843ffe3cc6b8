//! Gives a workload its own mount namespace, in which the attempt's `resolv.conf` replaces the host's.
//!
//! The keeper enters the namespace itself, and the workload inherits it. So a failure is reported like any other, and
//! nothing has to run between fork and exec. Later mounts on the host propagate into the namespace, but not the other
//! way.
//!
//! This module changes nothing that the host can see. If it fails, the workload still starts.

use std::fs::{self, File, Permissions};
use std::io;
use std::iter::successors;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use tokio::process::Command;
use tokio::time::timeout;

use super::log::LogWriter;
use super::record::{self, STARTED, StartRecord};
use super::run::block_signals;
use crate::resolv_conf::RESOLV_CONF;

/// Name of the file in an attempt's directory. Without it, the workload sees the host's file.
pub(crate) const RESOLV_FILE: &str = "resolv.conf";
/// The file is padded to this many bytes. That is more than its content normally needs, for any servers.
const MIN_FILE_LEN: usize = 256;
/// `DN_CREATE | DN_MULTISHOT` of `linux/fcntl.h`: signal every file that is created in or moved into a folder.
const NEW_FILES: libc::c_ulong = 0x8000_0004;
/// A longer chain of symbolic links is treated as a loop.
const MAX_SYMLINKS: usize = 8;
/// Timeout of the support check, which normally takes milliseconds.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The mount namespace of this keeper and its workload.
#[derive(Debug)]
pub(super) struct Mounts {
    /// Folders that raise SIGIO on changes while they are open.
    watched: Vec<File>,
}

impl Mounts {
    /// Sets up the namespace if the attempt in the current directory has its own `resolv.conf`.
    pub(super) fn set_up(log: &mut LogWriter) -> Option<Self> {
        if !Path::new(RESOLV_FILE).exists() {
            return None;
        }
        let mut mounts = Self { watched: Vec::new() };
        match unshare_mounts().and_then(|()| mounts.remount()) {
            Ok(()) => Some(mounts),
            Err(error) => {
                log.note(&format!("using the host's name servers: cannot mount a private {RESOLV_CONF}: {error}"));
                None
            }
        }
    }

    /// Mounts the attempt's file over the host's, unless it is mounted already. Called again after each SIGIO:
    /// replacing the host's file, as DHCP clients do, removes the mounts over it in all namespaces.
    pub(super) fn remount(&mut self) -> io::Result<()> {
        // Watch first, or a change between the check and the watch would be missed.
        self.watch();
        let identity = |path| fs::metadata(path).map(|file| (file.dev(), file.ino()));
        if identity(RESOLV_CONF)? == identity(RESOLV_FILE)? { Ok(()) } else { bind(RESOLV_FILE, RESOLV_CONF) }
    }

    fn watch(&mut self) {
        self.watched =
            symlink_chain(Path::new(RESOLV_CONF)).filter_map(|place| watch_folder(place.parent()?).ok()).collect();
    }
}

/// The path itself and each symbolic link target it leads to. Missing targets count: a file may appear there.
fn symlink_chain(file: &Path) -> impl Iterator<Item = PathBuf> {
    let next = |at: &PathBuf| Some(at.parent()?.join(fs::read_link(at).ok()?));
    successors(Some(file.to_path_buf()), next).take(MAX_SYMLINKS)
}

fn watch_folder(folder: &Path) -> io::Result<File> {
    let folder = File::open(folder)?;
    // SAFETY: the file is open, and the argument is a number.
    Errno::result(unsafe { libc::fcntl(folder.as_raw_fd(), libc::F_NOTIFY, NEW_FILES) })?;
    Ok(folder)
}

/// Moves the calling thread into a new mount namespace. In a single-threaded process that moves the process.
fn unshare_mounts() -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let none = None::<&str>;
    Ok(mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?)
}

fn bind(source: &str, target: &str) -> io::Result<()> {
    Ok(mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

/// True if keepers can have their own mount namespace. Even root may be denied one, for example in a container, so this
/// tries it. The check runs in a child process, because some security policies kill the offender.
pub async fn is_supported(keeper: &Path) -> bool {
    let mut trial = Command::new(keeper);
    trial.args(["keep", "--mounts"]).env_clear().kill_on_drop(true);
    trial.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    matches!(timeout(CHECK_TIMEOUT, trial.status()).await, Ok(Ok(status)) if status.success())
}

/// Tries every namespace operation that keepers and health check commands use.
pub(super) fn check_support() -> io::Result<()> {
    if !is_shared(&fs::read_to_string("/proc/self/mountinfo")?) {
        return Err(io::Error::other("the root mount is not shared, so later host mounts would not propagate"));
    }
    // Block SIGIO, which would kill this process.
    let _signals = block_signals()?;
    unshare_mounts()?;
    bind("/etc", "/etc")?;
    let _watched = watch_folder(Path::new("/etc"))?;
    Ok(setns(File::open("/proc/self/ns/mnt")?, CloneFlags::CLONE_NEWNS)?)
}

/// True if mounts below `/` propagate to a namespace that is created from this one. See proc_pid_mountinfo(5).
fn is_shared(mounts: &str) -> bool {
    let root = mounts.lines().rfind(|line| line.split(' ').nth(4) == Some("/"));
    let mut options = root.into_iter().flat_map(|line| line.split(' ').skip(6).take_while(|option| *option != "-"));
    options.any(|option| option.starts_with("shared:") || option.starts_with("master:"))
}

/// Writes the `resolv.conf` of the attempt in this directory, readable by every user.
///
/// A bind mount needs the same inode, and the workload may be reading. So the file is overwritten in place, in one
/// write, and padded to a constant length.
pub(crate) fn write(dir: &Path, text: &str) -> io::Result<()> {
    let text = format!("{text:MIN_FILE_LEN$}\n");
    let file = File::options().write(true).create(true).truncate(false).open(dir.join(RESOLV_FILE))?;
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)?;
    file.set_permissions(Permissions::from_mode(0o644))
}

/// Updates the `resolv.conf` of a running workload, unless it uses the host's file or has set its own servers.
pub(crate) fn rewrite(dir: &Path, text: &str) -> io::Result<()> {
    let before = fs::read_to_string(dir.join(RESOLV_FILE)).unwrap_or_default();
    if before.lines().next() == text.lines().next() { write(dir, text) } else { Ok(()) }
}

/// Opens the mount namespace of the attempt in this directory. None if it uses the host's, or is not running.
pub(crate) fn open_namespace(dir: &Path) -> Option<File> {
    if !dir.join(RESOLV_FILE).exists() {
        return None;
    }
    let started: StartRecord = record::read(dir, STARTED).ok()??;
    let namespace = File::open(format!("/proc/{}/ns/mnt", started.keeper.pid)).ok()?;
    // Check after opening: if the keeper is still alive, its process id was not reused before the open.
    started.keeper.is_alive().then_some(namespace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_root_mount_propagates_later_mounts() {
        let dev = "24 28 0:6 / /dev rw shared:2 - devtmpfs dev rw";
        let root = |options: &str| format!("{dev}\n28 1 8:1 / / rw,relatime {options}- ext4 /dev/shared:1 rw\n");
        for options in ["shared:1 ", "master:1 ", "shared:7 master:1 "] {
            assert!(is_shared(&root(options)), "{options}");
        }
        assert!(!is_shared(&root("")) && !is_shared(&root("unbindable ")) && !is_shared(""));
        // The last mount on a path hides earlier ones.
        assert!(!is_shared(&(root("shared:1 ") + &root(""))));
    }

    #[test]
    fn rewrite_keeps_inode_and_length() {
        let dir = tempfile::tempdir().unwrap();
        let own = dir.path().join(RESOLV_FILE);
        let [one, two] =
            ["", "nameserver 192.0.2.7\n"].map(|second| format!("nameserver 127.1.2.3\n{second}search a.b\n"));
        rewrite(dir.path(), &one).unwrap();
        assert!(!own.exists(), "the workload uses the host's file");
        write(dir.path(), &one).unwrap();
        let mounted = File::open(&own).unwrap();
        let seen = || {
            let mut bytes = vec![0; usize::try_from(mounted.metadata().unwrap().len()).unwrap()];
            mounted.read_exact_at(&mut bytes, 0).unwrap();
            String::from_utf8(bytes).unwrap()
        };
        let first = seen();
        for text in [&two, &one] {
            rewrite(dir.path(), text).unwrap();
            assert_eq!((seen().trim_end(), seen().len()), (text.trim_end(), first.len()));
        }
        fs::write(&own, "nameserver 10.8.0.1\n").unwrap();
        rewrite(dir.path(), &two).unwrap();
        assert_eq!(seen(), "nameserver 10.8.0.1\n", "the workload's own servers are kept");
    }

    #[test]
    fn symlink_chain_includes_dangling_target_and_stops_at_loops() {
        let dir = tempfile::tempdir().unwrap();
        let [conf, circle] = ["resolv.conf", "circle"].map(|name| dir.path().join(name));
        std::os::unix::fs::symlink("resolve/stub.conf", &conf).unwrap();
        assert_eq!(symlink_chain(&conf).collect::<Vec<_>>(), [conf, dir.path().join("resolve/stub.conf")]);
        std::os::unix::fs::symlink("circle", &circle).unwrap();
        assert_eq!(symlink_chain(&circle).count(), MAX_SYMLINKS);
    }

    #[tokio::test]
    async fn mounts_are_unsupported_if_check_fails() {
        assert!(is_supported(Path::new("/bin/true")).await);
        assert!(!is_supported(Path::new("/bin/false")).await && !is_supported(Path::new("/nonexistent")).await);
    }
}
