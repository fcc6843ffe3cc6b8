//! Runs a new binary on trial, under the supervision of the old one.
//!
//! The old agent shuts down, but its process stays. It starts the staged binary as its child, with its own arguments,
//! and watches it through the API socket:
//!
//! - If the child exits, hangs or does not become well, the process kills it and runs the old agent again.
//! - If the child stays well, the process installs the binary, stops the child, and executes the installed binary.
//! - If the process or the host dies, the child dies too. The installed binary is still the old one.
//!
//! The process id never changes, so a service manager notices nothing, and none is needed.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use dunlin_drivers::keeper;
use dunlin_host::open_files;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getpid, getppid};
use tokio::process::Child;

use super::files::{RUNNING, UpgradeFiles};
use super::health::{Baseline, POLL, Probation, Symptom};
use super::{UpgradeError, blocking};
use crate::dns::handover;
use crate::identity::lock::{DataLock, LockError};
use crate::run::StopSignals;
use crate::systemd::NOTIFY_VARIABLE;
use crate::watchdog;

/// The environment variable that tells an agent that it runs on trial.
const TRIAL_VARIABLE: &str = "DUNLIN_ON_TRIAL";
/// How long the child gets to exit after a signal. An agent needs two seconds at most.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How often inherited children are checked for their exit. A zombie does no harm meanwhile.
const REAP_PERIOD: Duration = Duration::from_secs(30);

/// An accepted switch to the staged binary.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Trial {
    pub(super) files: UpgradeFiles,
    pub(super) baseline: Baseline,
    /// How long the new agent may take to become well.
    pub(super) timeout: Duration,
}

/// How a trial ended without success.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TrialEnd {
    /// The old agent must run again.
    Failed,
    /// A signal stopped the agent.
    Stopped,
}

/// True if this agent is the child of a trial.
pub(crate) fn is_on_trial() -> bool {
    std::env::var_os(TRIAL_VARIABLE).is_some()
}

impl Trial {
    /// Runs the trial. Does not return if it succeeds. The data directory must be unlocked and all servers stopped.
    pub(crate) fn run(&self) -> TrialEnd {
        tracing::info!(binary = %self.files.staged.display(), "starting the new binary on trial");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let ended = runtime.map_err(|error| format!("cannot start a runtime: {error}")).and_then(|runtime| {
            let ended = runtime.block_on(self.supervise());
            // An observation may still wait for an agent that hung.
            runtime.shutdown_background();
            ended
        });
        let _absent = fs::remove_file(&self.files.staged);
        match ended {
            Ok(signal) => {
                tracing::info!("{signal}: the agent stops during an upgrade; its workloads keep running");
                TrialEnd::Stopped
            }
            Err(why) => {
                tracing::error!("the upgrade failed, and the old binary runs again: {why}");
                let _best_effort = fs::write(self.files.failure(), why);
                TrialEnd::Failed
            }
        }
    }

    /// Returns the name of the signal that stopped the trial, or why the trial failed.
    async fn supervise(&self) -> Result<&'static str, String> {
        let mut signals = StopSignals::listen().map_err(|error| format!("cannot handle signals: {error}"))?;
        let mut child = self.spawn().map_err(|error| format!("cannot start the new agent: {error}"))?;
        let verdict = tokio::select! {
            // Ctrl-C reaches both processes. The child's exit then is no failure.
            biased;
            signal = signals.wait() => {
                stop(&mut child, Signal::SIGTERM).await;
                return Ok(signal);
            }
            status = child.wait() => Err(match status {
                Ok(status) => format!("the new agent ended with {status}; the agent's log has its output"),
                Err(error) => format!("cannot wait for the new agent: {error}"),
            }),
            verdict = self.watch() => verdict.map_err(|symptom| format!("with the new binary, {symptom}")),
        };
        // Install while the child still serves, so that the disk's delay does not add to the restart.
        let files = self.files.clone();
        let installed = match verdict {
            Ok(()) => blocking(move || files.install(RUNNING.as_ref())).await.map_err(|error| error.to_string()),
            Err(why) => Err(why),
        };
        stop(&mut child, if installed.is_ok() { Signal::SIGTERM } else { Signal::SIGKILL }).await;
        if let Some(signal) = signals.pending() {
            return Ok(signal);
        }
        installed?;
        Err(self.execute_installed().to_string())
    }

    fn spawn(&self) -> io::Result<Child> {
        let mut command = agent_command(&self.files.staged);
        command.env(TRIAL_VARIABLE, "1").env_remove(NOTIFY_VARIABLE);
        let parent = getpid();
        let open_files = open_files::original();
        // SAFETY: the closure makes only system calls, without allocating or locking.
        unsafe {
            command.pre_exec(move || {
                // An orphaned child would keep the data directory locked, and block the next agent.
                nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
                if getppid() != parent {
                    return Err(io::ErrorKind::Interrupted.into());
                }
                open_files::restore(open_files)
            });
        }
        tokio::process::Command::from(command).spawn()
    }

    async fn watch(&self) -> Result<(), Symptom> {
        let started = Instant::now();
        let mut probation = Probation::new(self.timeout);
        loop {
            tokio::time::sleep(POLL).await;
            let baseline = self.baseline.clone();
            let data_dir = self.files.data_dir.clone();
            let seen = tokio::task::spawn_blocking(move || baseline.observe(&data_dir)).await;
            if let Some(verdict) = probation.record(started.elapsed(), seen.unwrap_or(Err(Symptom::Silent))) {
                return verdict.map(drop);
            }
        }
    }

    /// Replaces this process by the installed binary. Returns only if that fails, after it has restored the old one.
    fn execute_installed(&self) -> UpgradeError {
        tracing::info!(binary = %self.files.installed.display(), "the new binary has passed its trial and is installed");
        let _absent = fs::remove_file(&self.files.staged);
        // Restore the limit, because the next agent passes its initial limit on to workloads.
        let _best_effort = open_files::restore(open_files::original());
        let error = agent_command(&self.files.installed).exec();
        open_files::raise();
        self.files.restore().err().unwrap_or_else(|| UpgradeError::during("execute the installed binary")(error))
    }
}

/// Locks the data directory after a failed trial. A process that the dead child had just forked shares the child's lock
/// until its `exec`, so a held lock is retried.
pub(crate) fn relock(data_dir: &Path) -> Result<DataLock, LockError> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    loop {
        match DataLock::take(data_dir) {
            Err(LockError::Held { .. }) if Instant::now() < deadline => thread::sleep(POLL),
            result => return result,
        }
    }
}

/// A command that runs `program` with the arguments of this agent.
fn agent_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.args(std::env::args_os().skip(1)).env_remove(watchdog::REASON_VARIABLE);
    handover::pass_to(&mut command);
    command
}

/// Sends a signal to the child, and SIGKILL if it does not exit in time.
async fn stop(child: &mut Child, first: Signal) {
    for signal in [first, Signal::SIGKILL] {
        let Some(pid) = child.id() else { return };
        let _has_exited = kill(Pid::from_raw(pid.cast_signed()), signal);
        let _in_time = tokio::time::timeout(STOP_TIMEOUT, child.wait()).await;
    }
}

/// Reaps the children that this process had before its `exec`, mostly keepers, once they exit. Call it before the agent
/// starts a process of its own.
pub(crate) fn reap_inherited_children() {
    if waitpid(None, Some(WaitPidFlag::WNOHANG)).is_err() {
        return;
    }
    let mut children = keeper::children(std::process::id());
    let is_running =
        |pid: &u32| waitpid(Pid::from_raw(pid.cast_signed()), Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive);
    let _best_effort = thread::Builder::new().name("reaper".to_owned()).spawn(move || {
        while !children.is_empty() {
            thread::sleep(REAP_PERIOD);
            children.retain(is_running);
        }
    });
}
