//! Ends everything that belongs to a workload: what descends from the keeper, what is in its control groups, and, when
//! the keeper itself is gone, what still carries the allocation's mark in its environment.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpgid};

use super::record::{Identity, ProcStat};
use crate::driver::cgroup;

/// The environment variable that marks every process of an allocation.
pub(crate) const MARK: &str = "DUNLIN_ALLOC";

fn processes() -> impl Iterator<Item = u32> {
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Every process that descends from this one, the dead but unreaped ones left out.
#[must_use]
pub(crate) fn descendants(of: u32) -> Vec<u32> {
    let mut children: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    let mut dead = Vec::new();
    for pid in processes() {
        // What vanished meanwhile is no matter.
        let Ok(stat) = ProcStat::read(pid) else { continue };
        children.entry(stat.parent).or_default().push(pid);
        if stat.is_dead() {
            dead.push(pid);
        }
    }
    let mut found = Vec::new();
    let mut open = vec![of];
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

/// SIGKILL to every descendant of this process and to everything in these groups.
pub(crate) fn kill_descendants(groups: &[PathBuf]) {
    cgroup::kill_all(groups);
    for pid in descendants(std::process::id()) {
        send(pid, Signal::SIGKILL);
    }
}

/// Signals every descendant of this process that is not in the process group of `leader`.
pub(crate) fn signal_outside_group(leader: u32, signal: Signal) {
    let group_of = |pid: u32| u32::try_from(getpgid(Some(Pid::from_raw(pid.try_into().ok()?))).ok()?.as_raw()).ok();
    for pid in descendants(std::process::id()) {
        if group_of(pid).is_some_and(|group| group != leader) {
            send(pid, signal);
        }
    }
}

/// What an agent does when a keeper died before its workload: ends everything of it. True once nothing is left.
///
/// Waits, at most so long: for a thread that may block.
#[must_use]
pub(crate) fn end_orphans(alloc: &str, main: Option<&Identity>, groups: &[PathBuf], patience: Duration) -> bool {
    let mark = format!("{MARK}={alloc}");
    let deadline = Instant::now() + patience;
    let mut pause = Duration::from_millis(5);
    loop {
        let mut left = cgroup::is_populated(groups);
        cgroup::kill_all(groups);
        if let Some(main) = main.filter(|main| main.is_alive()) {
            left = true;
            // It led a session of its own, hence a group of its own.
            signal_group(main.pid, Some(Signal::SIGKILL));
        }
        for pid in processes().filter(|pid| carries(*pid, &mark)) {
            left = true;
            send(pid, Signal::SIGKILL);
        }
        if !left || Instant::now() >= deadline {
            return !left;
        }
        std::thread::sleep(pause);
        // What waits for a disk that hangs may do so for hours, and each look reads all of `/proc`.
        pause = (pause * 2).min(Duration::from_millis(250));
    }
}

/// The processes that run in a container. Engines name its control groups by its id, from before its first process runs; their own
/// helpers in such groups (Podman's) are in no inner pid namespace.
pub(crate) fn inside(container: &str) -> impl Iterator<Item = u32> {
    let is_id = is_id(container);
    processes().filter(move |pid| {
        let dir = PathBuf::from(format!("/proc/{pid}"));
        is_id
            && ProcStat::read(*pid).is_ok_and(|stat| !stat.is_dead() && is_in(&dir, stat, container))
            && fs::read(dir.join("status")).is_ok_and(|status| is_inner(&String::from_utf8_lossy(&status)))
    })
}

/// True if a process, of which this is the directory, is in a control group of that name.
fn is_in(dir: &Path, stat: ProcStat, name: &str) -> bool {
    // Names in there need not be text.
    let tells =
        |dir: &Path| fs::read(dir.join("cgroup")).is_ok_and(|groups| String::from_utf8_lossy(&groups).contains(name));
    // Groups of version 1 let a thread go when it ends: then only the others say where the process is.
    let threads = || fs::read_dir(dir.join("task")).into_iter().flatten().flatten();
    tells(dir) || (stat.state == b'Z' && threads().any(|thread| tells(&thread.path())))
}

/// Less than an id could be in the names of others' groups.
fn is_id(container: &str) -> bool {
    container.len() == 64 && container.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// True for a process of a pid namespace below this one.
fn is_inner(status: &str) -> bool {
    // Its number here, then in each namespace down to its own.
    let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:"));
    numbers.is_some_and(|numbers| numbers.split_ascii_whitespace().count() > 1)
}

/// SIGKILL to everything in a container; true if there was anything. The kernel would end the others with the first process, but only
/// once that has ended altogether, and one of its threads may wait for a disk that hangs.
pub(crate) fn kill_container(container: &str) -> bool {
    inside(container).inspect(|pid| send(*pid, Signal::SIGKILL)).count() > 0
}

fn carries(pid: u32, mark: &str) -> bool {
    pid != std::process::id()
        && fs::read(format!("/proc/{pid}/environ"))
            .is_ok_and(|environ| environ.split(|byte| *byte == 0).any(|entry| entry == mark.as_bytes()))
        && ProcStat::read(pid).is_ok_and(|stat| !stat.is_dead())
}

fn send(pid: u32, signal: Signal) {
    if let Ok(pid @ 2..) = i32::try_from(pid) {
        // Gone already is as good.
        let _gone = kill(Pid::from_raw(pid), signal);
    }
}

/// Signals the process group that this process leads; nothing for a number that can be none (0 would be our own group,
/// 1 everybody).
pub(crate) fn signal_group(leader: u32, signal: Option<Signal>) {
    if let Ok(leader @ 2..) = i32::try_from(leader) {
        // Gone already is as good.
        let _gone = kill(Pid::from_raw(-leader), signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_processes_of_inner_namespaces_are_a_container_s_and_no_helper_of_its_engine() {
        let cases = [("812\t1", true), ("812\t7", true), ("812\t40\t1", true), ("1", false), ("812", false)];
        for (numbers, is_its) in cases {
            assert_eq!(is_inner(&format!("Name:\tdb\nNSpid:\t{numbers}\nNSsid:\t0\t1\n")), is_its, "{numbers}");
        }
        assert!(!is_inner("Name:\tdb\n"));
    }

    #[test]
    fn a_process_whose_first_thread_has_ended_is_where_its_others_are() {
        let dir = tempfile::tempdir().unwrap();
        let thread = dir.path().join("task/8");
        fs::create_dir_all(&thread).unwrap();
        fs::write(dir.path().join("cgroup"), "4:memory:/\n").unwrap();
        fs::write(thread.join("cgroup"), "4:memory:/docker/0f\n").unwrap();
        let stat = ProcStat { state: b'Z', parent: 4, threads: 2, start: 4242 };
        assert!(is_in(dir.path(), stat, "0f"));
        assert!(!is_in(dir.path(), stat, "1f"));
    }

    #[test]
    fn what_is_in_every_path_is_no_id() {
        assert!(is_id(&"0f".repeat(32)));
        for other in ["", "/", "0f", &"/a".repeat(32)] {
            assert!(!is_id(other), "{other:?}");
        }
    }
}
