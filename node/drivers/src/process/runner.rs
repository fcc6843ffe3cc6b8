//! The task of one exec allocation, which talks to that allocation's keeper.
//!
//! Only this task touches its allocation, so commands need no further synchronization. A later agent can recover all of
//! its state from the attempt's directory: the spec shows what runs, the lock shows whether the keeper is alive, and
//! the socket leads to the keeper.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::{DriverEvent, Exit, StartFailure, StartSpec};
use dunlin_gossip::model::AllocId;
use dunlin_gossip::time::millis;
use dunlin_host::patience::{self, Patience};
use nix::sys::signal::Signal;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

use super::ProcessDriver;
use super::link::{Link, try_lock};
use crate::blocking::blocking;
use crate::files::ProcessAttempt;
use crate::keeper::proto::{Reply, Request};
use crate::keeper::reap::{kill_orphans, signal_group};
use crate::keeper::record::{self, EXIT, ExitRecord, KeepSpec, SPEC, STARTED, StartRecord};
use crate::{TaskCommand, cgroup, ports, signal};

/// How long a keeper has to report that the workload started or failed. A keeper that dies is noticed at once, so only
/// a slow host needs this time, and there a second start would be no quicker. A guess.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the keeper of a workload with a lease has to report its start. The lease's safety rests on this bound.
const LEASED_START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a disconnected keeper, or for killed orphans, to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// A stop becomes a kill this long after its grace period.
const STOP_MARGIN: Duration = Duration::from_secs(2);
/// The pause between attempts to connect to a live keeper.
const RETRY: Duration = Duration::from_millis(20);
/// Effectively unlimited.
const YEAR: Duration = Duration::from_secs(31_536_000);

/// An attempt that is not known to have ended.
#[derive(Debug)]
struct Live {
    attempt: u32,
    dir: PathBuf,
    /// True if the workload holds a lease.
    is_leased: bool,
    /// None while the keeper cannot be reached.
    link: Option<Link>,
    /// The deadline for the exit, once a stop was requested.
    stop_by: Option<Instant>,
    /// Set while the keeper has not replied since it was asked to kill the workload.
    unanswered: Option<Patience>,
    /// Set once the keeper is gone: the task that kills leftover processes and then returns the exit status.
    ending: Option<JoinHandle<std::io::Result<Exit>>>,
}

/// One allocation's task.
#[derive(Debug)]
pub(crate) struct Runner {
    exec: Arc<ProcessDriver>,
    alloc: AllocId,
    live: Option<Live>,
    /// The last attempt that ended.
    last: Option<(u32, Exit)>,
    forget: bool,
    /// Another node's name server. When it changes, the workload's `resolv.conf` is updated.
    name_servers: watch::Receiver<Option<IpAddr>>,
}

/// The task and the state of an adopted allocation.
#[derive(Debug)]
pub(crate) struct AdoptedProcess {
    pub(crate) runner: Runner,
    pub(crate) alloc: AllocId,
    pub(crate) attempt: u32,
    pub(crate) exit: Option<Exit>,
}

/// The result of trying to connect to a keeper.
enum ConnectResult {
    Connected(Link),
    /// The keeper is alive but does not accept the connection.
    Unresponsive,
    Ended,
}

impl Live {
    const fn new(attempt: u32, dir: PathBuf, is_leased: bool) -> Self {
        Self { attempt, dir, is_leased, link: None, stop_by: None, unanswered: None, ending: None }
    }

    const fn start_timeout(&self) -> Duration {
        if self.is_leased { LEASED_START_TIMEOUT } else { START_TIMEOUT }
    }

    /// True if a keeper that has not answered a kill request gets more time. The keeper of a workload with a lease gets
    /// none, because the lease's safety rests on a bounded stop.
    fn should_wait_for_keeper(&mut self, pid: u32) -> bool {
        !self.is_leased && self.unanswered.as_mut().is_some_and(|patience| patience.should_wait(pid))
    }

    /// Retries connecting while the keeper is alive, since it may not be listening yet.
    async fn connect(&self, until: Instant) -> ConnectResult {
        loop {
            if let Ok(link) = Link::connect(&self.dir).await {
                return ConnectResult::Connected(link);
            }
            match try_lock(&self.dir) {
                // The lock is free, so the keeper has exited.
                Ok(Some(_)) => return ConnectResult::Ended,
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => return ConnectResult::Ended,
                Ok(None) | Err(_) if Instant::now() >= until => return ConnectResult::Unresponsive,
                Ok(None) | Err(_) => sleep(RETRY).await,
            }
        }
    }

    /// Sends a request to the keeper. Returns false if that fails.
    async fn send(&mut self, request: Request) -> bool {
        match self.link.as_mut() {
            Some(link) => link.send(request).await.is_ok(),
            None => false,
        }
    }

    /// Waits for the keeper's next message or for a change of the connection.
    async fn next_event(&mut self) -> KeeperEvent {
        if let Some(link) = self.link.as_mut() {
            return match link.next().await {
                Some(message) => KeeperEvent::Message(message),
                None => KeeperEvent::Disconnected,
            };
        }
        match self.connect(Instant::now() + EXIT_TIMEOUT).await {
            ConnectResult::Connected(link) => KeeperEvent::Reconnected(link),
            ConnectResult::Unresponsive => KeeperEvent::Unresponsive,
            ConnectResult::Ended => KeeperEvent::Disconnected,
        }
    }

    /// After the keeper is gone, kills leftover processes and returns the exit status, however long that takes.
    /// Cancel-safe: the next call continues the wait.
    async fn collect_exit(&mut self, alloc: AllocId) -> Exit {
        let dir = self.dir.clone();
        let ending =
            self.ending.get_or_insert_with(|| tokio::task::spawn_blocking(move || clean_up_attempt(alloc, &dir)));
        let ended = ending.await.map_err(std::io::Error::other).flatten();
        self.ending = None;
        ended.unwrap_or_else(|error| {
            tracing::error!(%alloc, %error, "cannot read or write the keeper's records");
            Exit::Lost
        })
    }
}

enum KeeperEvent {
    Message(Reply),
    Disconnected,
    Reconnected(Link),
    Unresponsive,
    /// The workload has not exited by its stop deadline.
    Overdue,
    /// Another node's name server has changed.
    NameServerChanged,
}

impl Runner {
    pub(crate) fn new(exec: Arc<ProcessDriver>, alloc: AllocId) -> Self {
        let name_servers = exec.resolvers.watch_servers();
        Self { exec, alloc, live: None, last: None, forget: false, name_servers }
    }

    /// Adopts an allocation that an earlier agent started. If its state is unclear at `until`, it counts as running and
    /// its task finds out later. So an unresponsive keeper or an unkillable process blocks no other allocation.
    pub(crate) async fn adopt(exec: Arc<ProcessDriver>, found: ProcessAttempt, until: Instant) -> AdoptedProcess {
        let ProcessAttempt { alloc, attempt, .. } = found;
        let mut live = Live::new(attempt, exec.dirs.attempt(alloc, attempt), found.spec.lease.is_some());
        let mut runner = Self::new(exec, alloc);
        let exit = match live.connect(until).await {
            ConnectResult::Connected(link) => {
                live.link = Some(link);
                None
            }
            ConnectResult::Unresponsive => None,
            ConnectResult::Ended => timeout_at(until, live.collect_exit(alloc)).await.ok(),
        };
        match exit {
            Some(exit) => runner.last = Some((attempt, exit)),
            None => runner.live = Some(live),
        }
        AdoptedProcess { runner, alloc, attempt, exit }
    }

    /// Runs until the allocation is forgotten or the drivers are dropped; the workload survives the latter. `retire`
    /// removes the task from the table, unless another command is queued.
    pub(crate) async fn run(
        mut self,
        mut commands: mpsc::UnboundedReceiver<TaskCommand>,
        retire: impl Fn(AllocId, &mpsc::UnboundedReceiver<TaskCommand>) -> bool + Send,
    ) {
        loop {
            if self.forget && self.live.is_none() {
                self.remove().await;
                if retire(self.alloc, &commands) {
                    return;
                }
                self.forget = false;
                self.last = None;
            }
            let event = match &mut self.live {
                None => match commands.recv().await {
                    Some(command) => Err(command),
                    None => return,
                },
                Some(live) => {
                    let late = live.stop_by.unwrap_or_else(|| Instant::now() + YEAR);
                    tokio::select! {
                        biased;
                        event = live.next_event() => Ok(event),
                        command = commands.recv() => match command {
                            Some(command) => Err(command),
                            None => return,
                        },
                        Ok(()) = self.name_servers.changed() => Ok(KeeperEvent::NameServerChanged),
                        () = tokio::time::sleep_until(late) => Ok(KeeperEvent::Overdue),
                    }
                }
            };
            match event {
                Ok(event) => self.on_event(event).await,
                Err(command) => self.on_command(command).await,
            }
        }
    }

    async fn on_command(&mut self, command: TaskCommand) {
        match command {
            TaskCommand::Start(spec) => self.start(*spec).await,
            TaskCommand::Stop(policy) => {
                let grace = policy.grace;
                let grace_ms = millis(grace);
                let signal = signal::number(&policy.signal).unwrap_or(libc::SIGTERM);
                self.stop(Request::Stop { signal, grace_ms }, grace).await;
            }
            TaskCommand::Extend { until, .. } => {
                // An unreachable keeper kills the workload at the last expiry time that it received.
                if let Some(live) = self.live.as_mut() {
                    let _reached = live.send(Request::Extend { until: until.as_nanos(), group: None }).await;
                }
            }
            // A process mounts no data.
            TaskCommand::Guard { .. } | TaskCommand::Resume { .. } => {}
            TaskCommand::End(_) => {
                self.forget = true;
                if self.live.is_some() {
                    self.stop(Request::Kill, Duration::ZERO).await;
                }
            }
        }
    }

    async fn start(&mut self, spec: StartSpec) {
        let alloc = self.alloc;
        let attempt = spec.attempt;
        self.forget = false;
        if self.live.is_none() {
            // A new start uses the current name servers anyway.
            self.name_servers.mark_unchanged();
        }
        let event = match (&self.live, self.last) {
            (Some(live), _) if live.attempt == attempt => DriverEvent::Started { alloc, attempt, instance: None },
            (Some(live), _) => {
                let text = format!("run {} of this replica has not ended yet", live.attempt);
                DriverEvent::StartFailed { alloc, attempt, failure: StartFailure::Other(text) }
            }
            (None, Some((last, exit))) if last == attempt => DriverEvent::Exited { alloc, attempt, exit },
            (None, _) => match self.launch(spec.clone()).await {
                Ok(live) => {
                    self.live = Some(live);
                    DriverEvent::Started { alloc, attempt, instance: None }
                }
                Err(failure) => {
                    let failure = ports::name_holder(&self.exec.engine, &spec, failure).await;
                    DriverEvent::StartFailed { alloc, attempt, failure }
                }
            },
        };
        self.exec.emit(event).await;
    }

    async fn launch(&self, spec: StartSpec) -> Result<Live, StartFailure> {
        self.exec.resolvers.wait_for_first_probe().await;
        let _turn = self.exec.starting.acquire().await;
        let exec = Arc::clone(&self.exec);
        let attempt = spec.attempt;
        let is_leased = spec.lease.is_some();
        let (dir, lock) = blocking(move || Ok(exec.prepare(&spec)))
            .await
            .map_err(|error| StartFailure::Other(error.to_string()))
            .flatten()?;
        let keeper = self.exec.keeper.display();
        let mut live = Live::new(attempt, dir, is_leased);
        let time_limit = live.start_timeout();
        let failure = match self.exec.spawn_keeper(&live.dir, lock) {
            Err(error) => format!("its keeper {keeper} could not be started: {error}"),
            Ok(mut link) => match timeout_at(Instant::now() + time_limit, link.next()).await {
                Ok(Some(Reply::Status(_))) => {
                    live.link = Some(link);
                    return Ok(live);
                }
                Ok(Some(Reply::Failed(text))) => return Err(StartFailure::Other(text)),
                Ok(Some(Reply::Exited(exit))) => format!("it ended before it was said to run: {exit:?}"),
                Ok(None) => format!("its keeper {keeper} ended at once: see {}/keeper.err", live.dir.display()),
                Err(_) => {
                    link.kill_spawned();
                    format!("its keeper {keeper} did not answer within {time_limit:?}")
                }
            },
        };
        // Clean up, so that no later agent finds a half-started attempt.
        let _lost = live.collect_exit(self.alloc).await;
        Err(StartFailure::Other(failure))
    }

    /// Sends a stop or kill request to the keeper. If nothing runs, reports the last exit at once.
    async fn stop(&mut self, request: Request, grace: Duration) {
        let alloc = self.alloc;
        let Some(live) = self.live.as_mut() else {
            let (attempt, exit) = self.last.unwrap_or((0, Exit::Lost));
            if !self.forget {
                self.exec.emit(DriverEvent::Exited { alloc, attempt, exit }).await;
            }
            return;
        };
        let by = Instant::now() + grace.min(YEAR) + STOP_MARGIN;
        live.stop_by = Some(live.stop_by.map_or(by, |before| before.min(by)));
        let is_sent = live.send(request).await;
        if !is_sent {
            // The keeper also treats SIGTERM as a stop request.
            signal_keeper(&live.dir, Signal::SIGTERM);
        }
    }

    async fn on_event(&mut self, event: KeeperEvent) {
        let Some(live) = self.live.as_mut() else { return };
        match event {
            KeeperEvent::Message(Reply::Status(_)) => live.unanswered = None,
            KeeperEvent::Message(Reply::Exited(exit)) => self.on_exit(exit).await,
            KeeperEvent::Message(Reply::Failed(_)) => self.on_exit(Exit::Lost).await,
            KeeperEvent::Reconnected(link) => live.link = Some(link),
            KeeperEvent::Unresponsive => tracing::warn!(alloc = %self.alloc, "the keeper does not respond"),
            KeeperEvent::Overdue => self.on_overdue().await,
            KeeperEvent::NameServerChanged => {
                let exec = Arc::clone(&self.exec);
                let dir = live.dir.clone();
                if let Err(error) = blocking(move || exec.update_resolv_conf(&dir)).await {
                    tracing::warn!(alloc = %self.alloc, %error, "cannot add another node's name server to resolv.conf");
                }
            }
            KeeperEvent::Disconnected => {
                live.link = None;
                if wait_for_unlock(&live.dir, EXIT_TIMEOUT).await {
                    let exit = live.collect_exit(self.alloc).await;
                    self.on_exit(exit).await;
                }
            }
        }
    }

    async fn on_exit(&mut self, exit: Exit) {
        let Some(live) = self.live.take() else { return };
        let exit = if exit.is_kill() { read_cause(live.dir).await.unwrap_or(exit) } else { exit };
        self.last = Some((live.attempt, exit));
        self.exec.emit(DriverEvent::Exited { alloc: self.alloc, attempt: live.attempt, exit }).await;
    }

    /// Kills the workload after its stop deadline. If the keeper does not reply to that either, the agent kills the
    /// workload itself, and also the keeper unless the host is only slow and the workload holds no lease.
    async fn on_overdue(&mut self) {
        let Some(live) = self.live.as_mut() else { return };
        live.stop_by = Some(Instant::now() + EXIT_TIMEOUT);
        if live.unanswered.is_some() {
            let Ok(Some(StartRecord { keeper, workload, .. })) = record::read(&live.dir, STARTED) else { return };
            if workload.is_alive() {
                signal_group(workload.pid, Some(Signal::SIGKILL));
            }
            if live.should_wait_for_keeper(keeper.pid) {
                live.stop_by = Some(Instant::now() + patience::POLL);
            } else {
                tracing::warn!(alloc = %self.alloc, "killing an unresponsive keeper");
                signal_keeper(&live.dir, Signal::SIGKILL);
            }
            return;
        }
        live.unanswered = Some(Patience::default());
        if !live.send(Request::Kill).await {
            signal_keeper(&live.dir, Signal::SIGTERM);
        }
    }

    async fn remove(&self) {
        let dirs = self.exec.dirs.clone();
        let alloc = self.alloc;
        if let Err(error) = blocking(move || dirs.forget(alloc)).await {
            tracing::warn!(alloc = %self.alloc, %error, "its files could not be removed");
        }
        self.exec.released.notify_one();
    }
}

/// Reads the cause of an exit from the exit record. Unlike the keeper's message, it shows an out-of-memory kill.
async fn read_cause(dir: PathBuf) -> Option<Exit> {
    blocking(move || record::read::<ExitRecord>(&dir, EXIT)).await.ok()?.map(|ended| ended.cause())
}

/// Returns the exit status of an attempt whose keeper is gone. Blocks until all leftover processes are killed.
fn clean_up_attempt(alloc: AllocId, dir: &Path) -> std::io::Result<Exit> {
    if let Some(ended) = record::read::<ExitRecord>(dir, EXIT)? {
        return Ok(ended.cause());
    }
    let groups = record::read::<KeepSpec>(dir, SPEC)?.map(|spec| spec.cgroups).unwrap_or_default();
    let started: Option<StartRecord> = record::read(dir, STARTED)?;
    let main = started.map(|started| started.workload);
    while !kill_orphans(&alloc.to_string(), main.as_ref(), &groups, EXIT_TIMEOUT) {
        tracing::error!(%alloc, "the keeper is gone and its processes have not exited after SIGKILL; still trying");
    }
    cgroup::remove(&groups);
    record::write(dir, EXIT, &ExitRecord { version: 1, exit: Exit::Lost, failed: None, oom_killed: false })?;
    Ok(Exit::Lost)
}

/// Waits for a keeper to release its lock. Returns true if it did so in time.
async fn wait_for_unlock(dir: &Path, time_limit: Duration) -> bool {
    let until = Instant::now() + time_limit;
    loop {
        match try_lock(dir) {
            Ok(Some(_)) => return true,
            Err(error) => {
                tracing::warn!(dir = %dir.display(), %error, "a keeper's lock cannot be read");
                return false;
            }
            Ok(None) if Instant::now() >= until => return false,
            Ok(None) => sleep(Duration::from_millis(2)).await,
        }
    }
}

fn signal_keeper(dir: &Path, signal: Signal) {
    if let Ok(Some(StartRecord { keeper, .. })) = record::read(dir, STARTED)
        && keeper.is_alive()
    {
        // The keeper is the leader and only member of its process group.
        signal_group(keeper.pid, Some(signal));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_unanswered(is_leased: bool) -> Live {
        Live { unanswered: Some(Patience::default()), ..Live::new(1, PathBuf::new(), is_leased) }
    }

    #[test]
    fn slow_keeper_gets_extra_time_only_without_a_lease() {
        let running = std::process::id();
        assert!(new_unanswered(false).should_wait_for_keeper(running));
        assert!(!new_unanswered(true).should_wait_for_keeper(running));
    }

    #[test]
    fn keeper_with_a_lease_has_ten_seconds_to_start() {
        assert_eq!(new_unanswered(true).start_timeout(), Duration::from_secs(10));
        assert_eq!(new_unanswered(false).start_timeout(), START_TIMEOUT);
    }
}
