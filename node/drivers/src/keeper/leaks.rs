//! Finds the ways in which a container reaches the outside without its network. A [fence](super::fencer) cannot hold a
//! container that has one. Every call blocks.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File, FileType};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use dunlin_firewall::FenceError;
use rustix::fs::{AtFlags, Mode, OFlags, ResolveFlags, StatxFlags, openat2, statx};

use super::reap::processes;
use super::record::ProcStat;

/// File systems that no other host sees.
const LOCAL: [&str; 22] = [
    "bcachefs",
    "btrfs",
    "cgroup",
    "cgroup2",
    "devpts",
    "devtmpfs",
    "exfat",
    "ext2",
    "ext3",
    "ext4",
    "f2fs",
    "fuse.mergerfs",
    "fuseblk",
    "mqueue",
    "ntfs3",
    "overlay",
    "proc",
    "sysfs",
    "tmpfs",
    "vfat",
    "xfs",
    "zfs",
];
/// How many entries at the top of a mounted folder are checked for sockets and pipes.
const MAX_ENTRIES: usize = 1_000;

/// Why a container has to be frozen.
#[derive(Debug, thiserror::Error)]
pub(super) enum Leak {
    #[error("it shares its {0} namespace with the host or another container")]
    Namespace(&'static str),
    #[error("it can write to the share at {0}")]
    Share(PathBuf),
    #[error("its mount {0} has a socket or a pipe")]
    Socket(PathBuf),
    #[error("its network devices have changed")]
    NewDevice,
    #[error(transparent)]
    Network(#[from] FenceError),
    #[error("it cannot be examined: {0}")]
    Unreadable(#[from] io::Error),
}

/// Fails if a process outside of a container is in the network, IPC or PID namespace of the container's first process.
pub(super) fn check_namespaces(init: u32, container: &str) -> Result<(), Leak> {
    for kind in ["net", "ipc", "pid"] {
        let own = fs::read_link(format!("/proc/{init}/ns/{kind}"))?;
        let is_inside = |pid: &u32| fs::read_link(format!("/proc/{pid}/ns/{kind}")).is_ok_and(|other| other == own);
        if processes().filter(is_inside).any(|pid| is_outsider(pid, container)) {
            return Err(Leak::Namespace(kind));
        }
    }
    Ok(())
}

fn is_outsider(pid: u32, container: &str) -> bool {
    let groups = fs::read(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    // Version 1 of control groups shows an exiting process in no group.
    !String::from_utf8_lossy(&groups).contains(container) && ProcStat::read(pid).is_ok_and(|stat| !stat.is_exiting)
}

/// A line of `mountinfo`. See proc_pid_mountinfo(5).
#[derive(PartialEq, Eq, Debug)]
struct Mount {
    id: u64,
    device: String,
    /// The mounted folder or file, as a path within its file system.
    source: PathBuf,
    target: PathBuf,
    is_writable: bool,
    is_local: bool,
}

impl Mount {
    fn parse(line: &[u8]) -> Option<Self> {
        let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let text = |position: usize| str::from_utf8(fields.get(position)?).ok();
        let separator = fields.iter().position(|field| *field == b"-")?;
        Some(Self {
            id: text(0)?.parse().ok()?,
            device: text(2)?.to_owned(),
            source: unescape(fields.get(3)?),
            target: unescape(fields.get(4)?),
            is_writable: text(5)?.starts_with("rw"),
            is_local: LOCAL.contains(&text(separator + 1)?),
        })
    }
}

/// Decodes a path in which the kernel has written spaces and backslashes as a backslash and three octal digits.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(part.len().min(3));
        path.extend(u8::from_str_radix(&String::from_utf8_lossy(digits), 8));
        path.extend(rest);
    }
    PathBuf::from(OsStr::from_bytes(&path))
}

/// The files as one process sees them.
struct Files {
    process: PathBuf,
    root: File,
    mounts: Vec<Mount>,
}

impl Files {
    fn of(process: PathBuf) -> io::Result<Self> {
        let root = File::open(process.join("root"))?;
        let lines = fs::read(process.join("mountinfo"))?;
        let mounts = lines.split(|byte| *byte == b'\n').filter_map(Mount::parse).collect();
        Ok(Self { process, root, mounts })
    }

    /// Opens a path with the links on its way resolved as the process would. Returns a path that leads to the file.
    fn open(&self, path: &Path) -> io::Result<(OwnedFd, PathBuf)> {
        let file = openat2(&self.root, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::IN_ROOT)?;
        let alias = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        Ok((file, alias))
    }

    /// Lists the sockets of the process's network namespace that have a file: each with its mount, and its path within
    /// the file system.
    fn list_sockets(&self) -> io::Result<Vec<(&Mount, PathBuf)>> {
        let table = fs::read(self.process.join("net/unix"))?;
        let paths = table.split(|byte| *byte == b'\n').filter_map(|line| {
            let start =
                line.iter().position(|byte| matches!(byte, b'/' | b'@')).filter(|start| line[*start] == b'/')?;
            Some(Path::new(OsStr::from_bytes(&line[start..])))
        });
        // Each connection to a socket has a line of its own.
        Ok(paths.collect::<BTreeSet<_>>().into_iter().filter_map(|path| self.locate(path)).collect())
    }

    fn locate(&self, path: &Path) -> Option<(&Mount, PathBuf)> {
        let (file, alias) = self.open(path).ok()?;
        let id = statx(&file, "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID).ok()?.stx_mnt_id;
        let mount = self.mounts.iter().find(|mount| mount.id == id)?;
        let real = fs::read_link(alias).ok()?;
        Some((mount, mount.source.join(real.strip_prefix(&mount.target).ok()?)))
    }

    /// True if a mount is a socket or a pipe, or has one at its top.
    fn has_channel(&self, mount: &Mount) -> io::Result<bool> {
        let is_channel = |kind: FileType| kind.is_socket() || kind.is_fifo();
        let (_file, alias) = match self.open(&mount.target) {
            // A later mount hides it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            opened => opened?,
        };
        let kind = fs::metadata(&alias)?.file_type();
        if !kind.is_dir() {
            return Ok(is_channel(kind));
        }
        Ok(fs::read_dir(alias)?.flatten().take(MAX_ENTRIES).any(|entry| entry.file_type().is_ok_and(is_channel)))
    }
}

/// Fails if a container can write to a share, or if a socket or a pipe lies in what it mounts from the host.
pub(super) fn check_mounts(init: u32) -> Result<(), Leak> {
    let host = Files::of(PathBuf::from("/proc/self"))?;
    let container = Files::of(PathBuf::from(format!("/proc/{init}")))?;
    let mut sockets = container.list_sockets()?;
    sockets.extend(host.list_sockets()?);

    for mount in container.mounts.iter().filter(|mount| mount.target != Path::new("/")) {
        if !mount.is_local {
            if mount.is_writable {
                return Err(Leak::Share(mount.target.clone()));
            }
            // A share carries no socket, and a look at it would hang as long as the network is down.
            continue;
        }
        // The container's own `tmpfs` is on a device that the host has not mounted.
        if !host.mounts.iter().any(|other| other.device == mount.device) {
            continue;
        }
        let has_socket = sockets.iter().any(|(at, path)| at.device == mount.device && path.starts_with(&mount.source));
        if has_socket || container.has_channel(mount)? {
            return Err(Leak::Socket(mount.target.clone()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_with_spaces_and_optional_fields_is_parsed() {
        let line = br"36 35 0:52 /my\040files /mnt/a\134b rw,noatime master:1 shared:2 - nfs4 nas:/export rw";
        let expected = Mount {
            id: 36,
            device: "0:52".to_owned(),
            source: "/my files".into(),
            target: r"/mnt/a\b".into(),
            is_writable: true,
            is_local: false,
        };
        assert_eq!(Mount::parse(line), Some(expected));
    }

    #[test]
    fn process_in_the_namespaces_of_the_host_is_a_leak() {
        std::assert_matches!(check_namespaces(std::process::id(), &"0f".repeat(32)), Err(Leak::Namespace("net")));
    }
}
