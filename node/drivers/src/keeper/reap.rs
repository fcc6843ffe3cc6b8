//! Finds and kills a workload's processes: the keeper's descendants and the members of its control groups. If the
//! keeper is gone, it also finds them by the allocation's environment variable.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dunlin_data::ControlGroup;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::{Pid, getpgid};

use super::record::{Identity, ProcStat};
use crate::cgroup;

/// The environment variable that marks every process of an allocation.
pub(crate) const ALLOC_VARIABLE: &str = "DUNLIN_ALLOC";

pub(super) fn processes() -> impl Iterator<Item = u32> {
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The children of a process, including zombies.
pub fn children(of: u32) -> Vec<u32> {
    processes().filter(|pid| ProcStat::read(*pid).is_ok_and(|stat| stat.parent == of)).collect()
}

/// All descendants of this process, except zombies.
fn descendants() -> Vec<u32> {
    // Most workloads leave no process behind. If each keeper read all of `/proc`, the cost of stopping many workloads
    // would grow with the square of their number.
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT | WaitPidFlag::__WALL;
    if waitid(Id::All, flags) == Err(Errno::ECHILD) {
        return Vec::new();
    }

    let mut children: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    let mut dead = Vec::new();
    for pid in processes() {
        // Skip processes that have exited in the meantime.
        let Ok(stat) = ProcStat::read(pid) else { continue };
        children.entry(stat.parent).or_default().push(pid);
        if stat.is_dead() {
            dead.push(pid);
        }
    }
    let mut found = Vec::new();
    let mut open = vec![std::process::id()];
    while let Some(parent) = open.pop() {
        for child in children.remove(&parent).unwrap_or_default() {
            open.push(child);
            if !dead.contains(&child) {
                found.push(child);
            }
        }
    }
    found
}

/// Sends SIGKILL to every descendant of this process and to every process in these groups.
pub(crate) fn kill_descendants(groups: &[PathBuf]) {
    cgroup::kill_all(groups);
    for pid in descendants() {
        send(pid, Signal::SIGKILL);
    }
}

/// Signals every descendant of this process that is not in the process group of `leader`.
pub(crate) fn signal_outside_group(leader: u32, signal: Signal) {
    let group_of = |pid: u32| u32::try_from(getpgid(Some(Pid::from_raw(pid.try_into().ok()?))).ok()?.as_raw()).ok();
    for pid in descendants() {
        if group_of(pid).is_some_and(|group| group != leader) {
            send(pid, signal);
        }
    }
}

/// Kills all processes of a workload whose keeper has died. The agent calls this. Returns true if none is left.
///
/// Blocks for up to `time_limit`, so call it from a thread that may block.
#[must_use]
pub(crate) fn kill_orphans(alloc: &str, main: Option<&Identity>, groups: &[PathBuf], time_limit: Duration) -> bool {
    let mark = format!("{ALLOC_VARIABLE}={alloc}");
    let deadline = Instant::now() + time_limit;
    let mut pause = Duration::from_millis(5);
    loop {
        let mut left = cgroup::is_populated(groups);
        cgroup::kill_all(groups);
        if let Some(main) = main.filter(|main| main.is_alive()) {
            left = true;
            // The main process leads its own session, and so its own process group.
            signal_group(main.pid, Some(Signal::SIGKILL));
        }
        for pid in processes().filter(|pid| has_variable(*pid, &mark)) {
            left = true;
            send(pid, Signal::SIGKILL);
        }
        if !left || Instant::now() >= deadline {
            return !left;
        }
        std::thread::sleep(pause);
        // Back off: a process can be blocked on a disk for hours, and each round reads all of `/proc`.
        pause = (pause * 2).min(Duration::from_millis(250));
    }
}

/// The processes of a container. Engines put its id into the names of its control groups before its first process runs.
/// Podman's helpers are in these groups too, but are excluded because they are not in a child pid namespace.
pub(crate) fn container_processes(container: &str) -> impl Iterator<Item = u32> {
    let is_id = is_id(container);
    processes().filter(move |pid| {
        let dir = PathBuf::from(format!("/proc/{pid}"));
        is_id
            && ProcStat::read(*pid).is_ok_and(|stat| !stat.is_dead() && is_in_cgroup(&dir, stat, container))
            && fs::read(dir.join("status")).is_ok_and(|status| is_in_child_namespace(&String::from_utf8_lossy(&status)))
    })
}

/// True if the process with this `/proc` directory is in a control group whose path contains `name`.
fn is_in_cgroup(dir: &Path, stat: ProcStat, name: &str) -> bool {
    // Control group names need not be UTF-8.
    let is_member =
        |dir: &Path| fs::read(dir.join("cgroup")).is_ok_and(|groups| String::from_utf8_lossy(&groups).contains(name));
    // Version 1 removes an exited thread from its groups. If that is the main thread, check the other threads.
    let threads = || fs::read_dir(dir.join("task")).into_iter().flatten().flatten();
    is_member(dir) || (stat.state == b'Z' && threads().any(|thread| is_member(&thread.path())))
}

/// True for a full container id. A shorter string could match the names of unrelated groups.
fn is_id(container: &str) -> bool {
    container.len() == 64 && container.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// True if `/proc/<pid>/status` shows a process in a pid namespace below this one.
fn is_in_child_namespace(status: &str) -> bool {
    // The line lists the process's id in this namespace, then in each nested one.
    let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:"));
    numbers.is_some_and(|numbers| numbers.split_ascii_whitespace().count() > 1)
}

/// Sends SIGKILL to all processes of a container. Returns true if there were any. Killing only the first is not enough:
/// the kernel kills the others once it has fully exited, and one of its threads may be blocked on a disk.
///
/// It then thaws the container, because a process that version 1 of control groups has frozen does not die.
pub(crate) fn kill_container(container: &str) -> bool {
    let mut group = None;
    let mut has_processes = false;
    for pid in container_processes(container) {
        group = group.or_else(|| ControlGroup::find(pid, container).ok());
        has_processes = true;
        send(pid, Signal::SIGKILL);
    }
    if let Some(group) = group {
        let _is_gone = group.set_frozen(false);
    }
    has_processes
}

fn has_variable(pid: u32, mark: &str) -> bool {
    pid != std::process::id()
        && fs::read(format!("/proc/{pid}/environ"))
            .is_ok_and(|environ| environ.split(|byte| *byte == 0).any(|entry| entry == mark.as_bytes()))
        && ProcStat::read(pid).is_ok_and(|stat| !stat.is_dead())
}

fn send(pid: u32, signal: Signal) {
    if let Ok(pid @ 2..) = i32::try_from(pid) {
        // The process may have exited already.
        let _gone = kill(Pid::from_raw(pid), signal);
    }
}

/// Signals the process group of this leader. Ignores 0, which means our own group, and 1, which means all processes.
pub(crate) fn signal_group(leader: u32, signal: Option<Signal>) {
    if let Ok(leader @ 2..) = i32::try_from(leader) {
        // The group may be gone already.
        let _gone = kill(Pid::from_raw(-leader), signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_processes_in_child_pid_namespace_belong_to_container() {
        let cases = [("812\t1", true), ("812\t7", true), ("812\t40\t1", true), ("1", false), ("812", false)];
        for (numbers, is_its) in cases {
            assert_eq!(
                is_in_child_namespace(&format!("Name:\tdb\nNSpid:\t{numbers}\nNSsid:\t0\t1\n")),
                is_its,
                "{numbers}"
            );
        }
        assert!(!is_in_child_namespace("Name:\tdb\n"));
    }

    #[test]
    fn cgroup_is_read_from_other_threads_after_main_thread_exits() {
        let dir = tempfile::tempdir().unwrap();
        let thread = dir.path().join("task/8");
        fs::create_dir_all(&thread).unwrap();
        fs::write(dir.path().join("cgroup"), "4:memory:/\n").unwrap();
        fs::write(thread.join("cgroup"), "4:memory:/docker/0f\n").unwrap();
        let stat = ProcStat { state: b'Z', parent: 4, is_exiting: false, threads: 2, start: 4242 };
        assert!(is_in_cgroup(dir.path(), stat, "0f"));
        assert!(!is_in_cgroup(dir.path(), stat, "1f"));
    }

    #[test]
    fn only_64_hex_digits_are_a_container_id() {
        assert!(is_id(&"0f".repeat(32)));
        for other in ["", "/", "0f", &"/a".repeat(32)] {
            assert!(!is_id(other), "{other:?}");
        }
    }
}
