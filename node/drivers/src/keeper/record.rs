//! The files that a keeper and its agent share on disk: the spec, the start record and the exit record.
//!
//! They are small JSON files, written atomically (temporary file, fsync, rename). Only their owner can read them,
//! because the environment may hold secrets. Unknown fields are ignored, so different releases can read them.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use dunlin_atomic_file::{AtomicFile, Durability};
use dunlin_core::contract::Exit;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::RunAs;

/// Name of the specification in an attempt's directory.
pub(crate) const SPEC: &str = "spec";
/// Name of the start record.
pub(crate) const STARTED: &str = "started";
/// Name of the exit record.
pub(crate) const EXIT: &str = "exit";
/// Name of the control socket.
pub(crate) const CONTROL: &str = "ctl";
/// Name of the file that a keeper keeps locked while it runs.
pub(crate) const LOCK: &str = "lock";

/// The format version of a spec with a lease.
pub(crate) const VERSION_WITH_LEASE: u32 = 2;
/// The format version of a spec with a user, and the newest one. An older keeper would run the workload as root.
pub(crate) const VERSION_WITH_USER: u32 = 3;

/// Everything that a keeper needs to know.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeepSpec {
    /// Format version: [`VERSION_WITH_USER`] with a user, else [`VERSION_WITH_LEASE`] with a lease, else 1.
    pub(crate) version: u32,
    /// The cluster that owns the workload, in hexadecimal.
    pub(crate) cluster: String,
    /// The node that owns the workload, in hexadecimal.
    pub(crate) node: String,
    /// The allocation, in hexadecimal.
    pub(crate) alloc: String,
    /// The number of this run of the allocation.
    pub(crate) attempt: u32,
    /// The replica, `stack/service.slot`.
    pub(crate) replica: String,
    /// Program and arguments.
    pub(crate) argv: Vec<String>,
    /// The workload's working directory.
    pub(crate) working_dir: PathBuf,
    /// The whole environment of the workload.
    pub(crate) environment: BTreeMap<String, String>,
    /// The log file; rotated to the same name with `.1`.
    pub(crate) log: PathBuf,
    /// Size at which the log is rotated.
    pub(crate) log_max_bytes: u64,
    /// Control groups that the workload joins. They are removed when it exits.
    pub(crate) cgroups: Vec<PathBuf>,
    /// True if the workload may not run outside its control groups (it has limits).
    pub(crate) cgroups_required: bool,
    /// The signal for a graceful stop that the keeper starts itself.
    pub(crate) stop_signal: i32,
    /// The grace period of such a stop, in milliseconds.
    pub(crate) stop_grace_ms: u64,
    /// When the workload is killed unless the lease is extended, in nanoseconds of `CLOCK_BOOTTIME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lease: Option<u64>,
    /// The user that the workload runs as. None means the keeper's user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<RunAs>,
    /// The workload's soft limit on open files. None means the keeper's limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) open_files: Option<u64>,
}

// The environment holds secrets, so only the variable names are shown.
impl std::fmt::Debug for KeepSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeepSpec")
            .field("alloc", &self.alloc)
            .field("attempt", &self.attempt)
            .field("replica", &self.replica)
            .field("environment", &self.environment.keys())
            .finish_non_exhaustive()
    }
}

/// Identifies a process, even if its process id is reused later.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The host's boot id.
    pub(crate) boot: String,
    /// The process id.
    pub(crate) pid: u32,
    /// The start time of the process, in kernel ticks since boot.
    pub(crate) start: u64,
}

impl Identity {
    /// Returns the identity of a running process.
    pub(crate) fn of(pid: u32) -> io::Result<Self> {
        Ok(Self { boot: boot_id()?, pid, start: ProcStat::read(pid)?.start })
    }

    /// True if exactly this process is running. A zombie does not count.
    #[must_use]
    pub(crate) fn is_alive(&self) -> bool {
        boot_id().is_ok_and(|boot| boot == self.boot)
            && ProcStat::read(self.pid).is_ok_and(|stat| stat.start == self.start && !stat.is_dead())
    }
}

/// The start record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct StartRecord {
    /// Format version, 1.
    pub(crate) version: u32,
    /// The keeper.
    pub(crate) keeper: Identity,
    /// The workload's main process.
    pub(crate) workload: Identity,
}

/// The exit record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ExitRecord {
    /// Format version, 1.
    pub(crate) version: u32,
    /// How the main process exited.
    pub(crate) exit: Exit,
    /// The reason, if the workload could not be started.
    pub(crate) failed: Option<String>,
    /// True if the kernel killed a process of this run for lack of memory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) oom_killed: bool,
}

impl ExitRecord {
    /// How the run ended. It counts as out of memory only if the main process was killed, not just a child.
    pub(crate) const fn cause(&self) -> Exit {
        if self.oom_killed && self.exit.is_kill() { Exit::OutOfMemory } else { self.exit }
    }
}

/// Reads this host's boot id.
pub(crate) fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// The few fields of `/proc/<pid>/stat` that matter here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ProcStat {
    /// The state letter, such as `Z` for a zombie.
    pub(crate) state: u8,
    /// The parent's process id.
    pub(crate) parent: u32,
    /// True once the main thread has begun to exit.
    pub(crate) is_exiting: bool,
    /// The number of threads. An exited main thread is counted until all others have exited.
    pub(crate) threads: u32,
    /// The start time, in kernel ticks since boot.
    pub(crate) start: u64,
}

impl ProcStat {
    /// Reads the fields for a process.
    pub(crate) fn read(pid: u32) -> io::Result<Self> {
        // The main thread has the same fields. qemu-user makes up the file of its own process, with another start time.
        let path = format!("/proc/{pid}/task/{pid}/stat");
        Self::parse(&fs::read(&path)?).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, path))
    }

    /// True if the process is dead or a zombie. The kernel also shows a process as a zombie if only its main thread has
    /// exited; such a process is still alive.
    #[must_use]
    pub(crate) const fn is_dead(&self) -> bool {
        matches!(self, Self { state: b'X' | b'x', .. } | Self { state: b'Z', threads: 0 | 1, .. })
    }

    // The process name may contain spaces and parentheses, so fields are counted from the last `)`.
    fn parse(text: &[u8]) -> Option<Self> {
        let after = text.iter().rposition(|byte| *byte == b')')?;
        let rest = std::str::from_utf8(text.get(after + 1..)?).ok()?;
        let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
        Some(Self {
            state: *fields.first()?.as_bytes().first()?,
            parent: fields.get(1)?.parse().ok()?,
            is_exiting: fields.get(6)?.parse::<u32>().ok()? & libc::PF_EXITING as u32 != 0,
            threads: fields.get(17)?.parse().ok()?,
            start: fields.get(19)?.parse().ok()?,
        })
    }
}

/// Writes a record atomically: a reader sees either the old or the new content.
pub(crate) fn write<T: Serialize>(dir: &Path, name: &str, record: &T) -> io::Result<()> {
    let bytes = serde_json::to_vec(record).map_err(io::Error::other)?;
    AtomicFile::new(&dir.join(name)).private().write(&bytes, Durability::OldOrNew)
}

/// Reads a record. Returns none if the file does not exist.
pub(crate) fn read<T: DeserializeOwned>(dir: &Path, name: &str) -> io::Result<Option<T>> {
    match fs::read(dir.join(name)) {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(io::Error::other),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Creates or truncates a file that only its owner can read.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn identity_with_other_start_time_or_boot_is_not_alive() {
        let me = Identity::of(std::process::id()).unwrap();
        assert!(me.is_alive());
        assert!(!Identity { start: me.start + 1, ..me.clone() }.is_alive());
        assert!(!Identity { boot: "another".into(), ..me }.is_alive());
    }

    #[test]
    fn stat_parses_process_name_with_parentheses() {
        let text = b"7 (a) b ) S 4 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 4242 0 0";
        assert_eq!(
            ProcStat::parse(text),
            Some(ProcStat { state: b'S', parent: 4, is_exiting: false, threads: 1, start: 4242 })
        );
        assert_eq!(ProcStat::parse(b"7 (cut"), None);
        assert_eq!(ProcStat::parse(b"7 (cut) S 4"), None);
    }

    #[test]
    fn process_is_dead_only_after_its_last_thread_exits() {
        let stat = |state, threads| ProcStat { state, parent: 4, is_exiting: false, threads, start: 4242 };
        assert!(stat(b'Z', 1).is_dead() && stat(b'X', 0).is_dead());
        assert!(!stat(b'Z', 2).is_dead(), "only the main thread has exited");
        assert!(!stat(b'D', 1).is_dead());
    }

    #[test]
    fn record_round_trips_is_private_and_ignores_unknown_fields() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read::<ExitRecord>(dir.path(), EXIT).unwrap(), None);
        let ended = ExitRecord { version: 1, exit: Exit::Code(3), failed: None, oom_killed: false };
        write(dir.path(), EXIT, &ended).unwrap();
        assert_eq!(read(dir.path(), EXIT).unwrap(), Some(ended.clone()));
        let mode = fs::metadata(dir.path().join(EXIT)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        // Golden bytes: a record of an earlier release, plus a field from a later one.
        fs::write(dir.path().join(EXIT), br#"{"version":1,"exit":{"Code":3},"failed":null,"later":1}"#).unwrap();
        assert_eq!(read(dir.path(), EXIT).unwrap(), Some(ended));
    }
}
