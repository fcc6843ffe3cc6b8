//! Cleans up after a demo, however it exits.
//!
//! A guard process in its own process group waits for its standard input to close, which happens even if the demo is
//! killed. It then kills every process that runs in the demo's directory and removes the directory.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{SigHandler, Signal, kill, signal};
use nix::unistd::Pid;

use crate::command::CommandResult;
use crate::failure::Failure;

/// How long the guard keeps killing processes before it reports a failure.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The demo's handle to its guard process. Dropping it triggers the cleanup and waits for it.
pub(super) struct Guard {
    process: Child,
    line: Option<ChildStdin>,
}

impl Guard {
    /// Starts the guard for a directory.
    pub(super) fn start(exe: &Path, dir: &Path) -> Result<Self, Failure> {
        let mut process = Command::new(exe)
            .arg("demo-guard")
            .arg(dir)
            .stdin(Stdio::piped())
            // A separate process group shields the guard from the terminal's Ctrl-C from the start.
            .process_group(0)
            .spawn()
            .map_err(|e| Failure::failed(format!("cannot start the demo's guard: {e}")))?;
        let line = process.stdin.take();
        Ok(Self { process, line })
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.line = None;
        if let Err(error) = self.process.wait() {
            eprintln!("cannot wait for the demo's cleanup: {error}; check for leftover processes with `ps`");
        }
    }
}

/// Runs the hidden `demo-guard` subcommand.
pub(crate) fn run(dir: &Path) -> CommandResult {
    let mut rest = Vec::new();
    let _either_way_the_demo_is_over = std::io::stdin().read_to_end(&mut rest);
    let start = Instant::now();
    loop {
        let left = processes_in(dir);
        if left.is_empty() {
            break;
        }
        kill_all(&left);
        if start.elapsed() > TIMEOUT {
            return Err(Failure::failed(format!("cannot kill these processes of the demo: {left:?}")));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    match std::fs::remove_dir_all(dir) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(Failure::failed(format!("cannot remove {}: {e}", dir.display())))
        }
        _ => Ok(ExitCode::SUCCESS),
    }
}

/// Makes SIGINT, SIGTERM and SIGHUP terminate the demo immediately. The guard then cleans up, as it does after a panic.
pub(super) fn die_on_signals() -> Result<(), Failure> {
    for which in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        default_action(which).map_err(|e| Failure::failed(format!("cannot reset {which}: {e}")))?;
    }
    Ok(())
}

#[allow(unsafe_code, reason = "SIG_DFL installs no handler, so nothing of ours ever runs in signal context")]
fn default_action(which: Signal) -> nix::Result<()> {
    // SAFETY: the default action is set, no function pointer is installed.
    unsafe { signal(which, SigHandler::SigDfl) }.map(drop)
}

/// Sends SIGKILL to the processes.
pub(super) fn kill_all(pids: &BTreeSet<i32>) {
    for pid in pids {
        // Ignore errors: the process may have exited already.
        let _ignored = kill(Pid::from_raw(*pid), Signal::SIGKILL);
    }
}

/// Finds the processes that have the directory on their command line or as their working directory, and all their
/// descendants. Excludes this process.
pub(super) fn processes_in(dir: &Path) -> BTreeSet<i32> {
    let me = i32::try_from(std::process::id()).unwrap_or(0);
    let mut parents = BTreeMap::new();
    let mut found = BTreeSet::new();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|n| n.parse::<i32>().ok()) else { continue };
        let (state, parent) = stat(&entry.path());
        // Skip zombies, which have already exited.
        if pid == me || state == Some('Z') {
            continue;
        }
        parents.insert(pid, parent);
        let line = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let works_there = std::fs::read_link(entry.path().join("cwd")).is_ok_and(|cwd| cwd.starts_with(dir));
        let is_guard = line.split(|b| *b == 0).any(|word| word == b"demo-guard");
        if !is_guard && (works_there || contains(&line, dir.as_os_str().as_bytes())) {
            found.insert(pid);
        }
    }
    loop {
        let children: Vec<i32> = parents
            .iter()
            .filter(|(pid, parent)| found.contains(parent) && !found.contains(pid))
            .map(|(pid, _)| *pid)
            .collect();
        if children.is_empty() {
            return found;
        }
        found.extend(children);
    }
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    !part.is_empty() && text.windows(part.len()).any(|w| w == part)
}

/// Reads the state and the parent from `/proc/PID/stat`. The command name may contain spaces and brackets, so parsing
/// starts after the last `)`.
fn stat(process: &Path) -> (Option<char>, i32) {
    let text = std::fs::read_to_string(process.join("stat")).unwrap_or_default();
    let after = text.rsplit_once(')').map_or("", |(_, rest)| rest);
    let mut words = after.split_whitespace();
    let state = words.next().and_then(|w| w.chars().next());
    (state, words.next().and_then(|w| w.parse().ok()).unwrap_or(0))
}
