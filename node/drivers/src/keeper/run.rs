//! The keeper's main code: it starts the workload, supervises it in one poll loop and records its exit.

use std::io::{self, PipeReader, Read};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dunlin_core::contract::Exit;
use dunlin_host::pressure::lock_program;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl::set_child_subreaper;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, dup2_stdout, setsid};

use super::control::Control;
use super::launch::launch;
use super::lease::{self, LeaseWatchdog};
use super::log::LogWriter;
use super::memory::{release_memory, release_memory_and_wait};
use super::mounts::Mounts;
use super::proto::{Reply, Request, Status};
use super::reap::{kill_descendants, signal_group, signal_outside_group};
use super::record::{self, EXIT, ExitRecord, Identity, KeepSpec, SPEC, STARTED, StartRecord, VERSION_WITH_USER};
use crate::cgroup;

/// How often to check whether killed processes have exited. Normally SIGCHLD reports that at once.
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// If killed processes survive this long, the keeper logs a warning and stops waiting for `dunlin exec` commands.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// The keeper releases memory again after being idle for this long.
const IDLE_DELAY: Duration = Duration::from_secs(1);
/// Bytes of workload output per read.
const CHUNK: usize = 32 * 1024;
/// The maximum number of bytes of remaining output that are read after the workload has exited.
const MAX_DRAIN: usize = 16 * 1024 * 1024;

/// The workload's lifecycle stage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Running,
    /// A stop was requested. SIGKILL follows at `kill_at`.
    Stopping {
        kill_at: Instant,
    },
    /// The main process has exited during a stop. Its descendants have the rest of the grace period.
    Lingering {
        exit: Exit,
        kill_at: Instant,
    },
    /// The main process has exited, and its remaining descendants are being killed.
    Ending {
        exit: Exit,
        since: Instant,
        has_warned: bool,
    },
}

impl Stage {
    /// True until the main process is reaped. After that, another process may reuse its id.
    const fn has_main(self) -> bool {
        matches!(self, Self::Running | Self::Stopping { .. })
    }

    /// Returns the exit status once the keeper has no children left. None while the control groups have processes.
    fn final_exit(self, groups: &[PathBuf]) -> Option<Exit> {
        match self {
            // `dunlin exec` commands are the agent's children. A process that survives SIGKILL is blocked on a device
            // and runs no more code, so the next attempt need not wait for it.
            Self::Ending { since, .. } if since.elapsed() < KILL_TIMEOUT && cgroup::is_populated(groups) => None,
            Self::Lingering { exit, .. } | Self::Ending { exit, .. } => Some(exit),
            // Unreachable, because only this keeper can reap the main process. The exit status would be unknown.
            Self::Running | Self::Stopping { .. } => Some(Exit::Lost),
        }
    }
}

struct Keeper {
    spec: KeepSpec,
    control: Control,
    log: LogWriter,
    signals: SignalFd,
    output: Option<PipeReader>,
    main: Identity,
    stage: Stage,
    /// The signal of the last stop.
    stop_signal: Signal,
    /// Set if the workload has a lease.
    watchdog: Option<LeaseWatchdog>,
    /// Set if the workload has its own mount namespace.
    mounts: Option<Mounts>,
}

/// Runs the workload of the spec in this directory and supervises it until it exits.
pub(super) fn run(dir: &Path) -> io::Result<()> {
    close_inherited_fds();
    std::env::set_current_dir(dir)?;
    let here = Path::new(".");
    let mut spec: KeepSpec =
        record::read(here, SPEC)?.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "there is no spec file"))?;
    // Fails only for a process group leader, which already has its own group.
    let _leader = setsid();
    set_child_subreaper(true)?;
    let signals = block_signals()?;
    let mut control = Control::open()?;
    if let Some(first) = take_first_client()? {
        control.add(first, None);
    }
    let mut log = LogWriter::new(spec.log.clone(), spec.log_max_bytes);
    let mounts = Mounts::set_up(&mut log);
    let started = check_spec(&spec).and_then(|()| launch(&mut spec)).and_then(|(pid, output)| {
        match start_supervision(here, pid, &spec) {
            Ok((main, watchdog)) => Ok((main, watchdog, output)),
            Err(error) => {
                // Without a start record, no agent could identify the process.
                kill_descendants(&spec.cgroups);
                Err(format!("its start could not be written down in {}: {error}; is the disk full?", dir.display()))
            }
        }
    });
    match started {
        Ok((main, watchdog, output)) => {
            let output = Some(output);
            let stage = Stage::Running;
            let stop_signal = Signal::SIGTERM;
            let mut keeper = Keeper { spec, control, log, signals, output, main, stage, stop_signal, watchdog, mounts };
            let status = keeper.status();
            keeper.control.broadcast(&status);
            if keeper.watchdog.is_some() {
                let _agent_warns = lock_program();
            } else {
                release_memory();
            }
            let exit = keeper.supervise().inspect_err(|_| kill_descendants(&keeper.spec.cgroups))?;
            keeper.finish(here, exit)
        }
        Err(failure) => {
            log.note(&failure);
            cgroup::remove(&spec.cgroups);
            let ended = ExitRecord { version: 1, exit: Exit::Lost, failed: Some(failure.clone()), oom_killed: false };
            let written = record::write(here, EXIT, &ended);
            // Report the failure last: the agent may start the next attempt as soon as it hears of it.
            control.broadcast(&Reply::Failed(failure));
            written
        }
    }
}

/// Rejects a spec whose format is too new or whose lease has expired.
fn check_spec(spec: &KeepSpec) -> Result<(), String> {
    if spec.version > VERSION_WITH_USER {
        return Err(format!(
            "its specification is of format {}, and this release knows {VERSION_WITH_USER}",
            spec.version
        ));
    }
    match spec.lease {
        Some(until) if until <= lease::now() => Err("its lease was over before it could start".to_owned()),
        Some(_) | None => Ok(()),
    }
}

/// Starts the lease watchdog, if there is a lease, and writes the start record.
fn start_supervision(here: &Path, pid: u32, spec: &KeepSpec) -> io::Result<(Identity, Option<LeaseWatchdog>)> {
    let watchdog = spec.lease.map(|until| LeaseWatchdog::start(until, spec.cgroups.clone())).transpose()?;
    Ok((write_start_record(here, pid)?, watchdog))
}

/// Writes the start record and returns the workload's identity.
fn write_start_record(here: &Path, pid: u32) -> io::Result<Identity> {
    let workload = Identity::of(pid)?;
    let keeper = Identity::of(std::process::id())?;
    record::write(here, STARTED, &StartRecord { version: 1, keeper, workload: workload.clone() })?;
    Ok(workload)
}

/// Closes all file descriptors inherited through the agent. For example, a keeper that held a pipe of the shell that
/// started the agent would keep that shell waiting.
pub(super) fn close_inherited_fds() {
    // SAFETY: this process has just started and has opened nothing yet, so nothing owns a descriptor above 2.
    let _not_on_old_kernels = unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) };
}

pub(super) fn block_signals() -> io::Result<SignalFd> {
    let mut set = SigSet::empty();
    for signal in [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGIO] {
        set.add(signal);
    }
    set.thread_block()?;
    Ok(SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?)
}

/// Takes over standard output if it is a socket to the agent. It is not one if the keeper was started by hand.
pub(super) fn take_first_client() -> io::Result<Option<UnixStream>> {
    let stdout = io::stdout().as_fd().try_clone_to_owned()?;
    let stream = UnixStream::from(stdout);
    if stream.peer_addr().is_err() {
        return Ok(None);
    }
    dup2_stdout(std::fs::OpenOptions::new().write(true).open("/dev/null")?)?;
    Ok(Some(stream))
}

impl Keeper {
    fn status(&self) -> Reply {
        let stopping = self.stage != Stage::Running;
        let lease = self.watchdog.as_ref().map(LeaseWatchdog::until);
        Reply::Status(Status { stopping, pid: self.main.pid, start: self.main.start, lease, is_paused: false })
    }

    /// Runs the poll loop until the main process and all of its descendants have exited.
    fn supervise(&mut self) -> io::Result<Exit> {
        loop {
            let (signalled, output, connected, requested) = self.wait()?;
            if output {
                self.read_output(CHUNK * 8);
            }
            if signalled {
                self.on_signals()?;
            }
            if let Some(exit) = self.reap() {
                return Ok(exit);
            }
            if connected {
                let status = self.status();
                self.control.accept(Some(&status));
            }
            if requested {
                self.on_requests();
            }
            self.control.remove_closed();
            self.on_deadline();
        }
    }

    /// Waits for an event. Returns which sources are ready: (signal, output, new connection, client request).
    fn wait(&self) -> io::Result<(bool, bool, bool, bool)> {
        // Once the output is closed, the signal descriptor fills its slot, since that is polled anyway.
        let output = self.output.as_ref().map_or_else(|| self.signals.as_fd(), AsFd::as_fd);
        let mut fds = vec![
            PollFd::new(self.signals.as_fd(), PollFlags::POLLIN),
            PollFd::new(output, PollFlags::POLLIN),
            PollFd::new(self.control.listener.as_fd(), PollFlags::POLLIN),
        ];
        fds.extend(self.control.clients.iter().map(|client| PollFd::new(client.stream.as_fd(), PollFlags::POLLIN)));
        match self.poll(&mut fds) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        let ready = |fd: &PollFd<'_>| fd.any().unwrap_or(true);
        Ok(match fds.as_slice() {
            [signals, output, listener, clients @ ..] => {
                (ready(signals), self.output.is_some() && ready(output), ready(listener), clients.iter().any(ready))
            }
            _ => (true, true, true, true),
        })
    }

    /// Polls, and releases memory before a long wait: handling events touches pages that an idle keeper does not need.
    /// A keeper with a lease keeps them, because it has to kill on time.
    fn poll(&self, fds: &mut [PollFd<'_>]) -> nix::Result<i32> {
        if self.stage == Stage::Running && self.watchdog.is_none() {
            match poll(fds, PollTimeout::try_from(IDLE_DELAY).unwrap_or(PollTimeout::MAX)) {
                Ok(0) => return release_memory_and_wait(fds),
                ready => return ready,
            }
        }
        poll(fds, self.poll_timeout())
    }

    fn poll_timeout(&self) -> PollTimeout {
        let left = match self.stage {
            Stage::Running => return PollTimeout::NONE,
            Stage::Stopping { kill_at } | Stage::Lingering { kill_at, .. } => {
                kill_at.saturating_duration_since(Instant::now())
            }
            Stage::Ending { .. } => KILL_POLL_INTERVAL,
        };
        // Rounded up, so that the loop does not spin through the last millisecond.
        PollTimeout::try_from(left + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX)
    }

    fn on_signals(&mut self) -> io::Result<()> {
        while let Some(info) = self.signals.read_signal()? {
            let number = i32::try_from(info.ssi_signo).unwrap_or_default();
            if number == Signal::SIGTERM as i32 || number == Signal::SIGINT as i32 {
                self.stop(self.spec.stop_signal, self.spec.stop_grace_ms);
            }
            if number == Signal::SIGIO as i32 {
                // If the host has no `resolv.conf` right now, its creation raises another SIGIO.
                let _later = self.mounts.as_mut().map(Mounts::remount);
            }
        }
        Ok(())
    }

    /// Reaps dead children. Returns the exit status once the main process and all others are gone.
    fn reap(&mut self) -> Option<Exit> {
        loop {
            let (pid, exit) = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, code)) => (pid, Exit::Code(code)),
                Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, Exit::Signal(signal as i32)),
                Err(Errno::ECHILD) => {
                    if let Stage::Lingering { exit, .. } = self.stage {
                        // Commands of `dunlin exec` may be left in the control groups.
                        self.kill_rest(exit);
                    }
                    return self.stage.final_exit(&self.spec.cgroups);
                }
                // Killed by a real-time signal, which `nix` cannot name. The process is reaped but its status is lost.
                Err(Errno::EINVAL) => match self.main_is_gone() {
                    true => (Pid::from_raw(i32::try_from(self.main.pid).unwrap_or_default()), Exit::Lost),
                    false => continue,
                },
                Ok(WaitStatus::StillAlive) | Err(_) => return None,
                Ok(_) => continue,
            };
            let is_main = u32::try_from(pid.as_raw()).is_ok_and(|pid| pid == self.main.pid);
            if is_main && self.stage.has_main() {
                self.on_main_exit(exit);
            }
        }
    }

    fn on_main_exit(&mut self, exit: Exit) {
        let Stage::Stopping { kill_at } = self.stage else { return self.kill_rest(exit) };
        // A stopped job has not completed, even if it exits with code 0. The agent that reads the exit record may not
        // know about the stop, for example after a host shutdown.
        let exit = if exit.is_success() { Exit::Signal(Signal::SIGTERM as i32) } else { exit };
        if self.stop_signal == Signal::SIGKILL {
            return self.kill_rest(exit);
        }
        self.stage = Stage::Lingering { exit, kill_at };
        // The main process may stop other process groups in its own order. It has exited, so signal the remaining ones.
        signal_outside_group(self.main.pid, self.stop_signal);
    }

    fn kill_rest(&mut self, exit: Exit) {
        self.stage = Stage::Ending { exit, since: Instant::now(), has_warned: false };
        kill_descendants(&self.spec.cgroups);
    }

    fn main_is_gone(&self) -> bool {
        self.stage.has_main() && record::ProcStat::read(self.main.pid).is_err()
    }

    fn on_requests(&mut self) {
        for (client, request) in self.control.read_requests() {
            match request {
                Request::Status | Request::Dismiss | Request::Resume { .. } => {}
                Request::Stop { signal, grace_ms } => self.stop(signal, grace_ms),
                Request::Kill => self.stop(Signal::SIGKILL as i32, 0),
                Request::Extend { until, .. } => {
                    if let Some(watchdog) = &self.watchdog {
                        watchdog.extend(until);
                    }
                }
            }
            let status = self.status();
            self.control.reply(client, &status);
        }
    }

    /// Starts a stop, or shortens the grace period of one in progress.
    fn stop(&mut self, signal: i32, grace_ms: u64) {
        // The cap of one year is effectively unlimited, and overflows no clock.
        let grace = Duration::from_millis(grace_ms).min(Duration::from_secs(31_536_000));
        let kill_at = Instant::now() + grace;
        match self.stage {
            Stage::Running => self.stage = Stage::Stopping { kill_at },
            Stage::Stopping { kill_at: before } => self.stage = Stage::Stopping { kill_at: kill_at.min(before) },
            Stage::Lingering { exit, kill_at: before } => {
                self.stage = Stage::Lingering { exit, kill_at: kill_at.min(before) };
            }
            Stage::Ending { .. } => {}
        }
        if self.stage.has_main() {
            self.stop_signal = Signal::try_from(signal).unwrap_or(Signal::SIGTERM);
            signal_group(self.main.pid, Some(self.stop_signal));
        }
    }

    fn on_deadline(&mut self) {
        match &mut self.stage {
            Stage::Running => {}
            Stage::Stopping { kill_at } => {
                if Instant::now() >= *kill_at {
                    self.stop_signal = Signal::SIGKILL;
                    // The next deadline matters only if the main process survives this kill.
                    *kill_at = Instant::now() + KILL_TIMEOUT;
                    signal_group(self.main.pid, Some(Signal::SIGKILL));
                    kill_descendants(&self.spec.cgroups);
                }
            }
            &mut Stage::Lingering { exit, kill_at } => {
                if Instant::now() >= kill_at || self.watchdog.as_ref().is_some_and(LeaseWatchdog::is_expired) {
                    self.kill_rest(exit);
                }
            }
            Stage::Ending { since, has_warned, .. } => {
                kill_descendants(&self.spec.cgroups);
                if !*has_warned && since.elapsed() >= KILL_TIMEOUT {
                    *has_warned = true;
                    self.log.note("some processes have not exited after SIGKILL (blocked on a device?); still trying");
                }
            }
        }
    }

    /// Copies up to about `at_most` bytes of output to the log. Returns false if no more output is available.
    fn read_output(&mut self, at_most: usize) -> bool {
        let mut moved = 0;
        let mut chunk = [0; CHUNK];
        while moved < at_most {
            let Some(output) = self.output.as_mut() else { return false };
            match output.read(&mut chunk) {
                Ok(0) => self.output = None,
                Ok(count) => {
                    self.log.write(chunk.get(..count).unwrap_or_default());
                    moved += count;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => self.output = None,
            }
        }
        true
    }

    /// After all processes have exited: logs the remaining output, writes the exit record and notifies clients.
    fn finish(mut self, here: &Path, exit: Exit) -> io::Result<()> {
        self.read_output(MAX_DRAIN);
        if self.watchdog.as_ref().is_some_and(LeaseWatchdog::is_expired) {
            self.log.note("its lease is over: it was killed, since too few voters were heard in time");
        }
        let oom_killed = cgroup::has_oom_kill(&self.spec.cgroups);
        cgroup::remove(&self.spec.cgroups);
        let written = record::write(here, EXIT, &ExitRecord { version: 1, exit, failed: None, oom_killed });
        // Notify a connected agent even if the record could not be written, for example on a full disk.
        self.control.broadcast(&Reply::Exited(exit));
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeper_waits_for_exec_commands_until_kill_timeout() {
        let group = tempfile::tempdir().unwrap();
        let groups = [group.path().to_owned()];
        let end = |since| Stage::Ending { exit: Exit::Code(3), since, has_warned: false }.final_exit(&groups);
        assert_eq!(end(Instant::now()), Some(Exit::Code(3)), "no command is running");
        std::fs::write(group.path().join("cgroup.procs"), "4242\n").unwrap();
        assert_eq!(end(Instant::now()), None);
        assert_eq!(end(Instant::now().checked_sub(KILL_TIMEOUT).unwrap()), Some(Exit::Code(3)));
    }
}
