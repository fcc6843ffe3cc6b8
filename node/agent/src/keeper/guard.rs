//! The guard of a container that may run only under a lease: at the end of the lease it kills what runs there.
//!
//! It is no parent of it, writes no log and no exit record: those are the engine's. What it knows is the container's id, which the
//! engine gives before anything runs and which is in the name of every control group of the container. So it watches before the
//! container is started, what the engine starts late does not escape it, and it needs neither agent nor engine to kill.
//!
//! Agents speak to it as to a keeper ([`proto`](super::proto)). What it says of a main process is what it sees of the container's.
//! `Stop` ends the lease at once; `Kill` says besides that the engine is done with the container, so that nothing more can come.
//!
//! Its directory has `guard` ([`GuardSpec`]) in place of a keeper's records, and goes with it.
//!
//! Never: trust the number of a process from before, end on a signal that can be caught, or end while the engine may still start
//! what it guards.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::kill;
use nix::unistd::{Pid, setsid};
use serde::{Deserialize, Serialize};

use super::control::Control;
use super::lease::{self, Executioner};
use super::proto::{Ask, Say, Status};
use super::reap::{inside, kill_container};
use super::record::{self, Identity};
use super::run::{block_signals, close_strangers, take_first_client};
use super::slim::slim;

/// Name of the file that says what to guard.
pub(crate) const GUARD: &str = "guard";
/// The format that this release knows.
const VERSION: u32 = 1;
/// How often it looks, once its lease is over, whether the engine has started something after all.
const LOOK: Duration = Duration::from_millis(50);
/// It looks for so long: twice what an agent waits for its engine's answer.
const LATE: Duration = Duration::from_secs(60);

/// What a guard needs to know.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct GuardSpec {
    /// Format, 1.
    pub(crate) version: u32,
    /// The container's id.
    pub(crate) container: String,
    /// When it is killed unless its guard is told otherwise, in nanoseconds of `CLOCK_BOOTTIME`.
    pub(crate) lease: u64,
}

impl GuardSpec {
    pub(crate) const fn new(container: String, lease: u64) -> Self {
        Self { version: VERSION, container, lease }
    }
}

struct Guard {
    container: String,
    control: Control,
    executioner: Executioner,
    /// A process of the container, once somebody asked.
    main: Option<Identity>,
    /// The engine will start nothing more: something of it was seen, or an agent says so.
    is_spent: bool,
    /// An agent says that it shall not run any more.
    is_told: bool,
}

/// Guards what the file in this directory names, until nothing of it runs or can.
pub(super) fn run(dir: &Path) -> io::Result<()> {
    close_strangers();
    std::env::set_current_dir(dir)?;
    let spec: GuardSpec = record::read(Path::new("."), GUARD)?
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "there is no guard file"))?;
    // Fails only for a group leader, who has its own group already.
    let _leader = setsid();
    // Blocked, and never read.
    let _signals = block_signals()?;
    let mut control = Control::open()?;
    let first = take_first_client()?;
    if let Err(why) = is_in_time(&spec) {
        first.into_iter().for_each(|first| control.add(first, Some(&Say::Failed(why.clone()))));
        return fs::remove_dir_all(dir);
    }
    let container = spec.container.clone();
    let executioner = Executioner::begin_with(spec.lease, move || {
        if !kill_container(&container) {
            std::thread::sleep(LOOK);
        }
    })?;
    let container = spec.container;
    let mut guard = Guard { container, control, executioner, main: None, is_spent: false, is_told: false };
    let status = guard.status();
    first.into_iter().for_each(|first| guard.control.add(first, Some(&status)));
    slim();
    while !guard.is_done() {
        guard.attend()?;
    }
    fs::remove_dir_all(dir)
}

fn is_in_time(spec: &GuardSpec) -> Result<(), String> {
    if spec.version > VERSION {
        return Err(format!("what to guard is said in format {}, and this release knows {VERSION}", spec.version));
    }
    if spec.lease <= lease::now() { Err("its lease was over before it could start".to_owned()) } else { Ok(()) }
}

impl Guard {
    fn status(&self) -> Say {
        let (pid, start) = self.main.as_ref().map_or((0, 0), |main| (main.pid, main.start));
        Say::Status(Status { stopping: self.is_told, pid, start, lease: Some(self.executioner.until()) })
    }

    /// Looks for the container's processes. If this user may not signal each of them, it sees none: it could not end it.
    fn look(&mut self) {
        let may_end =
            |pid: &u32| i32::try_from(*pid).is_ok_and(|pid| kill(Pid::from_raw(pid), None) != Err(Errno::EPERM));
        let found: Vec<u32> = inside(&self.container).collect();
        let main = found.iter().find_map(|pid| Identity::of(*pid).ok());
        self.main = main.filter(|_| found.iter().all(may_end));
        self.is_spent |= self.main.is_some();
    }

    /// True once it has nothing to end any more.
    fn is_done(&mut self) -> bool {
        if !self.is_told && !self.executioner.is_over() {
            return false;
        }
        if kill_container(&self.container) {
            self.is_spent = true;
            return false;
        }
        let late = u64::try_from(LATE.as_nanos()).unwrap_or(u64::MAX);
        self.is_spent || self.executioner.until().saturating_add(late) <= lease::now()
    }

    /// Waits for words and heeds them; who connects hears how the container stands at that moment.
    fn attend(&mut self) -> io::Result<()> {
        if self.wait()? {
            self.look();
            let status = self.status();
            self.control.accept(Some(&status));
        }
        for (client, ask) in self.control.asked() {
            self.heed(ask);
            let status = self.status();
            self.control.answer(client, &status);
        }
        self.control.sweep();
        Ok(())
    }

    fn heed(&mut self, ask: Ask) {
        match ask {
            Ask::Status => {}
            Ask::Stop { .. } => self.is_told = true,
            Ask::Kill => (self.is_told, self.is_spent) = (true, true),
            Ask::Extend { until } => self.executioner.extend(until),
        }
    }

    /// Sleeps until somebody speaks or the lease is over; true if somebody connects.
    fn wait(&self) -> io::Result<bool> {
        let mut fds = vec![PollFd::new(self.control.listener.as_fd(), PollFlags::POLLIN)];
        fds.extend(self.control.clients.iter().map(|client| PollFd::new(client.stream.as_fd(), PollFlags::POLLIN)));
        // The host may sleep meanwhile, which this wait does not count: the executioner does.
        let left = Duration::from_nanos(self.executioner.until().saturating_sub(lease::now()));
        let patience = if self.is_told { LOOK } else { left.max(LOOK) };
        match poll(&mut fds, PollTimeout::try_from(patience).unwrap_or(PollTimeout::MAX)) {
            Ok(_) | Err(Errno::EINTR) => Ok(fds.first().and_then(PollFd::any).unwrap_or(true)),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn golden_bytes_of_what_to_guard() {
        let spec = GuardSpec::new("0f".to_owned(), 7);
        let golden = r#"{"version":1,"container":"0f","lease":7}"#;
        assert_eq!(serde_json::to_string(&spec).unwrap(), golden);
        let later = golden.replace('}', r#","later":1}"#);
        assert_eq!(serde_json::from_str::<GuardSpec>(&later).unwrap(), spec);
    }

    #[test]
    fn a_guard_stays_while_the_engine_may_start_what_it_shall_not() {
        let dir = tempfile::tempdir().unwrap();
        let control = Control { listener: UnixListener::bind(dir.path().join("ctl")).unwrap(), clients: Vec::new() };
        let executioner = Executioner::begin_with(lease::now() + 3_600_000_000_000, || {}).unwrap();
        let container = "0f".repeat(32);
        let mut guard = Guard { container, control, executioner, main: None, is_spent: false, is_told: false };
        assert!(!guard.is_done());
        guard.heed(Ask::Stop { signal: 9, grace_ms: 0 });
        assert!(guard.is_told && !guard.is_done(), "it may come late");
        guard.heed(Ask::Kill);
        assert!(guard.is_done());
    }

    #[test]
    fn what_is_too_late_or_too_new_is_not_guarded() {
        let (container, later) = ("0f".repeat(32), lease::now() + 3_600_000_000_000);
        let spec = GuardSpec::new(container, later);
        assert_eq!(is_in_time(&spec), Ok(()));
        assert!(is_in_time(&GuardSpec { lease: 1, ..spec.clone() }).unwrap_err().contains("lease was over"));
        assert!(is_in_time(&GuardSpec { version: 2, ..spec }).unwrap_err().contains("format 2"));
    }
}
