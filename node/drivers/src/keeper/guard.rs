//! The guard of a leased container: a process that kills or [pauses](super::pause) it when the lease expires.
//!
//! The guard is not the container's parent, and leaves the log and the exit status to the engine. It knows only the
//! container's id. The engine assigns the id before anything runs, and it is part of the name of each of the
//! container's control groups. So the guard can start before the container, catches a container that the engine starts
//! late, and needs neither agent nor engine to kill.
//!
//! Agents use the keeper protocol ([`proto`](super::proto)) with it. Its status reports a process of the container as
//! the main process. `Stop` ends the lease at once. `Kill` also means that the engine is done with the container and
//! will start nothing more. `Dismiss` makes the guard exit while the container runs on, unless the lease has ended.
//! Only `Resume` ends a pause: an extension may stem from a lease that another host has held in between.
//!
//! A pause is a [fence](super::fencer) around the container's network, or a freeze where a fence would not hold.
//!
//! Its directory has a `guard` file ([`GuardSpec`]) instead of a keeper's records, and is removed when it exits.
//!
//! A guard never trusts a process id that it saw earlier, never exits on a signal that can be caught, and never exits
//! while the engine may still start the container.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_data::ControlGroup;
use dunlin_host::pressure::lock_program;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::kill;
use nix::unistd::{Pid, setsid};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::control::Control;
use super::fencer::Fencer;
use super::lease::{self, LeaseWatchdog};
use super::pause::Pause;
use super::proto::{Reply, Request, Status};
use super::reap::{container_processes, kill_container};
use super::record::{self, Identity};
use super::run::{block_signals, close_inherited_fds, take_first_client};

/// Name of the file that holds the [`GuardSpec`].
pub(crate) const GUARD: &str = "guard";
/// The newest format version that this release supports.
const VERSION: u32 = 1;
/// After the lease has expired, how often the guard checks whether the engine has started the container late.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the guard checks for a late start: twice the agent's timeout for engine calls.
const LATE_START_WINDOW: Duration = Duration::from_secs(60);
/// How long the guard outlives a container that has died in its pause. A paused container seems to hang, so the cause
/// is often `docker restart`, whose start follows within a second or two.
pub(crate) const RESTART_WINDOW: Duration = Duration::from_secs(10);
/// How long the guard of a container that has exited behind its fence waits for an agent. Only the guard can tell an
/// agent that the exit came after the lease's end.
const EXIT_WINDOW: Duration = Duration::from_hours(24);
/// How often the guard checks for a start in that time, once the [`RESTART_WINDOW`] is over.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The container to guard, and its lease.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct GuardSpec {
    /// Format version, 1.
    pub(crate) version: u32,
    /// The container's id.
    pub(crate) container: String,
    /// When the container is killed unless the lease is extended, in nanoseconds of `CLOCK_BOOTTIME`.
    pub(crate) lease: u64,
    /// True if the container is paused instead of killed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) pauses: bool,
}

impl GuardSpec {
    pub(crate) const fn new(container: String, lease: u64) -> Self {
        Self { version: VERSION, container, lease, pauses: false }
    }
}

struct Guard {
    container: String,
    control: Control,
    watchdog: LeaseWatchdog,
    /// Shared with the watchdog. The lease changes only under this lock.
    pause: Arc<Mutex<Pause>>,
    fencer: Fencer,
    /// A process of the container, looked up whenever a client connects.
    main: Option<Identity>,
    /// True if the engine will start nothing more: the guard has seen a process, or an agent sent `Kill`.
    is_engine_done: bool,
    /// True once an agent has requested a stop.
    is_stopping: bool,
    is_dismissed: bool,
    /// The state of the pause that all clients know.
    was_paused: bool,
    /// When the guard last found that a container which it had paused is dead, or had to kill that again.
    died_at: Option<Instant>,
}

/// Guards the container of the spec in this directory, until it has exited and can no longer start.
pub(super) fn run(dir: &Path) -> io::Result<()> {
    close_inherited_fds();
    std::env::set_current_dir(dir)?;
    let spec: GuardSpec = record::read(Path::new("."), GUARD)?
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "there is no guard file"))?;
    // Fails only for a process group leader, which already has its own group.
    let _leader = setsid();
    // The signals are blocked and never read.
    let _signals = block_signals()?;
    let mut control = Control::open()?;
    let first = take_first_client()?;
    if let Err(why) = check_spec(&spec) {
        if let Some(first) = first {
            control.add(first, Some(&Reply::Failed(why)));
        }
        return fs::remove_dir_all(dir);
    }
    let mut guard = Guard::start(spec, control)?;
    let status = guard.status();
    if let Some(first) = first {
        guard.control.add(first, Some(&status));
    }
    let _agent_warns = lock_program();
    while !guard.is_done() {
        guard.serve_clients()?;
    }
    // The engine may have a helper in the frozen group.
    *guard.pause.lock() = Pause::Impossible;
    guard.fencer.finish(guard.watchdog.is_expired());
    fs::remove_dir_all(dir)
}

fn check_spec(spec: &GuardSpec) -> Result<(), String> {
    if spec.version > VERSION {
        return Err(format!("what to guard is said in format {}, and this release knows {VERSION}", spec.version));
    }
    if spec.lease <= lease::now() { Err("its lease was over before it could start".to_owned()) } else { Ok(()) }
}

fn choose_poll_interval(pause: &Pause) -> Duration {
    if pause.time_since_exit() > Some(RESTART_WINDOW) { SLOW_POLL_INTERVAL } else { POLL_INTERVAL }
}

impl Guard {
    fn start(spec: GuardSpec, control: Control) -> io::Result<Self> {
        let pause = Arc::new(Mutex::new(if spec.pauses { Pause::Possible(None) } else { Pause::Impossible }));
        let container = spec.container.clone();
        let shared = Arc::clone(&pause);
        let fencer = Fencer::default();
        let shared_fencer = fencer.clone();
        let watchdog = LeaseWatchdog::start_with(spec.lease, move |lease| {
            let mut pause = shared.lock();
            // The expiry is read again under the lock, because a `Resume` may have come since the watchdog woke.
            let must_kill = lease.is_expired() && !pause.enforce(shared_fencer.cover());
            let interval = choose_poll_interval(&pause);
            drop(pause);
            if !(must_kill && kill_container(&container)) {
                std::thread::sleep(interval);
            }
        })?;
        if spec.pauses {
            fencer.start(spec.container.clone(), watchdog.clone())?;
        }
        Ok(Self {
            container: spec.container,
            control,
            watchdog,
            pause,
            fencer,
            main: None,
            is_engine_done: false,
            is_stopping: false,
            is_dismissed: false,
            was_paused: false,
            died_at: None,
        })
    }

    /// True if the container has been paused, and not resumed.
    fn is_paused(&self) -> bool {
        self.died_at.is_some() || self.pause.lock().has_begun()
    }

    fn status(&self) -> Reply {
        let (pid, start) = self.main.as_ref().map_or((0, 0), |main| (main.pid, main.start));
        let is_paused = self.is_paused();
        Reply::Status(Status { stopping: self.is_stopping, pid, start, lease: Some(self.watchdog.until()), is_paused })
    }

    /// Looks up a process of the container. Finds none unless this user may signal, and so kill, all of them.
    fn find_main_process(&mut self) {
        let may_kill =
            |pid: &u32| i32::try_from(*pid).is_ok_and(|pid| kill(Pid::from_raw(pid), None) != Err(Errno::EPERM));
        let found: Vec<u32> = container_processes(&self.container).collect();
        let main = found.iter().find_map(|pid| Identity::of(*pid).ok());
        self.main = main.filter(|_| found.iter().all(may_kill));
        self.is_engine_done |= self.main.is_some();
        if let (Some(main), Pause::Possible(group @ None)) = (&self.main, &mut *self.pause.lock()) {
            // Without its group, the container is killed instead.
            *group = ControlGroup::find(main.pid, &self.container).ok();
        }
    }

    /// Enforces a stop or the lease's expiry. True once nothing is left to kill and nothing can start.
    fn is_done(&mut self) -> bool {
        if !self.is_stopping && !self.watchdog.is_expired() {
            return self.is_dismissed;
        }
        if !self.is_stopping && !self.is_dismissed && self.pause.lock().enforce(self.fencer.cover()) {
            return false;
        }
        if kill_container(&self.container) {
            self.is_engine_done = true;
            self.died_at = self.died_at.map(|_| Instant::now());
            return false;
        }
        if self.is_paused() && !self.is_stopping && !self.is_dismissed {
            let time_since_exit = self.pause.lock().time_since_exit();
            if let Some(time) = time_since_exit {
                return time >= EXIT_WINDOW;
            }
            // The engine may have a helper in the frozen group.
            *self.pause.lock() = Pause::Impossible;
            return self.died_at.get_or_insert_with(Instant::now).elapsed() >= RESTART_WINDOW;
        }
        let late = u64::try_from(LATE_START_WINDOW.as_nanos()).unwrap_or(u64::MAX);
        self.is_engine_done || self.watchdog.until().saturating_add(late) <= lease::now()
    }

    /// Waits for requests and handles them. A new client gets the container's current status.
    fn serve_clients(&mut self) -> io::Result<()> {
        let is_paused = self.is_paused();
        if std::mem::replace(&mut self.was_paused, is_paused) != is_paused {
            let status = self.status();
            self.control.broadcast(&status);
        }
        if self.wait()? {
            self.find_main_process();
            let status = self.status();
            self.control.accept(Some(&status));
        }
        for (client, request) in self.control.read_requests() {
            self.handle_request(request);
            self.fencer.lift_if_extended(&self.watchdog);
            let status = self.status();
            self.control.reply(client, &status);
        }
        self.control.remove_closed();
        Ok(())
    }

    fn handle_request(&mut self, request: Request) {
        let mut pause = self.pause.lock();
        match request {
            // The agent has confirmed that no takeover was chosen. A request that was delayed beyond its own deadline
            // proves that no longer, so it ends no pause.
            Request::Resume { until } => {
                if until > lease::now() && !self.is_stopping && !self.is_dismissed && pause.end() {
                    self.watchdog.renew(until);
                }
            }
            Request::Status => {}
            Request::Stop { .. } => self.is_stopping = true,
            Request::Kill => (self.is_stopping, self.is_engine_done) = (true, true),
            // The deadline is absolute, so a late request cannot prolong the lease.
            Request::Extend { until, group } => {
                self.fencer.set_group(group);
                self.watchdog.extend(until);
            }
            Request::Dismiss => self.is_dismissed = true,
        }
    }

    /// Waits for a client or for the lease to expire. Returns true if a new client is connecting.
    fn wait(&self) -> io::Result<bool> {
        let mut fds = vec![PollFd::new(self.control.listener.as_fd(), PollFlags::POLLIN)];
        fds.extend(self.control.clients.iter().map(|client| PollFd::new(client.stream.as_fd(), PollFlags::POLLIN)));
        // This timeout does not count time in which the host is suspended. The watchdog does.
        let left = Duration::from_nanos(self.watchdog.until().saturating_sub(lease::now()));
        let time_limit =
            if self.is_stopping { POLL_INTERVAL } else { left.max(choose_poll_interval(&self.pause.lock())) };
        match poll(&mut fds, PollTimeout::try_from(time_limit).unwrap_or(PollTimeout::MAX)) {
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
    fn guard_spec_matches_golden_bytes() {
        let spec = GuardSpec::new("0f".to_owned(), 7);
        let golden = r#"{"version":1,"container":"0f","lease":7}"#;
        assert_eq!(serde_json::to_string(&spec).unwrap(), golden);
        let later = golden.replace('}', r#","later":1}"#);
        assert_eq!(serde_json::from_str::<GuardSpec>(&later).unwrap(), spec);
    }

    #[test]
    fn stopped_guard_stays_while_engine_may_start_container() {
        let dir = tempfile::tempdir().unwrap();
        let control = Control { listener: UnixListener::bind(dir.path().join("ctl")).unwrap(), clients: Vec::new() };
        let spec = GuardSpec::new("0f".repeat(32), lease::now() + 3_600_000_000_000);
        let mut guard = Guard::start(spec, control).unwrap();
        assert!(!guard.is_done());
        guard.handle_request(Request::Stop { signal: 9, grace_ms: 0 });
        assert!(guard.is_stopping && !guard.is_done(), "the container may start late");
        guard.handle_request(Request::Kill);
        assert!(guard.is_done());
    }

    #[test]
    fn expired_lease_or_newer_format_is_rejected() {
        let container = "0f".repeat(32);
        let later = lease::now() + 3_600_000_000_000;
        let spec = GuardSpec::new(container, later);
        assert_eq!(check_spec(&spec), Ok(()));
        assert!(check_spec(&GuardSpec { lease: 1, ..spec.clone() }).unwrap_err().contains("lease was over"));
        assert!(check_spec(&GuardSpec { version: 2, ..spec }).unwrap_err().contains("format 2"));
    }
}
