//! The agent's side of the guards of leased containers.
//!
//! A guard is a separate process ([`crate::keeper::guard`]) that kills or pauses the container when the lease expires,
//! regardless of the agent and the engine. It starts before the container, so the container never runs unguarded. An
//! agent that finds a leased container without a guard kills it.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use dunlin_core::contract::StartFailure;
use dunlin_core::lease::terms::{HELD, KILL};
use dunlin_gossip::model::GroupId;
use dunlin_gossip::time::Instant;
use dunlin_host::clock;
use futures_util::future::join_all;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::net::UnixStream;
use tokio::time::{sleep, sleep_until, timeout};

use super::pauses::Permit;
use crate::blocking::blocking;
use crate::files::make_private;
use crate::keeper::fencer::LEAK;
use crate::keeper::guard::{GUARD, GuardSpec};
use crate::keeper::proto::{Reply, Request, Status};
use crate::keeper::{reap, record};
use crate::process;
use crate::process::link::{Link, try_lock};

/// How long a guard has to reply before it counts as absent.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// A pause is reported this often, because the core ignores it before the adoption.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The guards of one node.
#[derive(Debug)]
pub(crate) struct Guards {
    /// Holds one directory per guard, named after the container's id.
    root: PathBuf,
    /// The program that has the `keep` subcommand.
    keeper: PathBuf,
    /// The engine's address.
    engine: String,
}

/// A container's lease, and the connection to the guard that enforces it.
#[derive(Debug)]
pub(crate) struct Lease {
    until: Instant,
    /// The group inside which the guard may fence the container.
    group: Option<GroupId>,
    /// None before the guard has started and after it is gone.
    guard: Option<Link>,
    /// Set while the guard has paused the container: when to report that next.
    report_at: Option<tokio::time::Instant>,
}

/// A change that a guard has made or undergone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GuardNews {
    Gone,
    Paused,
    Resumed,
}

/// The failure for a leased container that this agent would be unable to kill.
pub(crate) fn cannot_guard() -> StartFailure {
    let text = "partition: majority needs an agent that can kill what its container engine runs: let it run as root, on the \
                engine's own host";
    StartFailure::Other(text.to_owned())
}

impl Guards {
    pub(crate) fn new(data_dir: &Path, keeper: PathBuf, engine: String) -> io::Result<Self> {
        let root = std::path::absolute(data_dir)?.join("guards");
        make_private(&root)?;
        for dir in fs::read_dir(&root)?.flatten().map(|entry| entry.path()) {
            // A guard removes its directory on exit. A free lock means it was killed, and its container may still run.
            if let Ok(Some(_lock)) = try_lock(&dir) {
                reap::kill_container(&container(&dir));
                let _next_time = fs::remove_dir_all(&dir);
            }
        }
        Ok(Self { root, keeper, engine })
    }

    pub(crate) fn program(&self) -> &Path {
        &self.keeper
    }

    /// Starts a guard for a container, which need not have started. The guard is active when this returns.
    pub(crate) async fn start(&self, container: &str, lease: &mut Lease, pauses: bool) -> Result<(), StartFailure> {
        if !self.can_signal_engine().await {
            return Err(cannot_guard());
        }
        let dir = self.root.join(container);
        let keeper = self.keeper.display();
        let made = dir.clone();
        let spec = GuardSpec { pauses, ..GuardSpec::new(container.to_owned(), lease.until.as_nanos()) };
        let prepared = blocking(move || {
            make_private(&made)?;
            let lock = try_lock(&made)?.ok_or_else(|| io::Error::other("another guard has it"))?;
            record::write(&made, GUARD, &spec)?;
            Ok(lock)
        });
        let failure = match prepared.await.and_then(|lock| process::spawn(&self.keeper, "--guard", &dir, lock)) {
            Err(error) => format!("its guard {keeper} could not be started: {}: {error}", dir.display()),
            Ok(mut guard) => match timeout(REPLY_TIMEOUT, guard.next()).await {
                Ok(Some(Reply::Status(_))) => {
                    lease.guard = Some(guard);
                    lease.send_extension().await;
                    return Ok(());
                }
                Ok(Some(Reply::Failed(text))) => text,
                Ok(Some(Reply::Exited(_)) | None) => format!("its guard {keeper} ended at once: see {}", dir.display()),
                Err(_) => format!("its guard {keeper} did not answer within {REPLY_TIMEOUT:?}"),
            },
        };
        Err(StartFailure::Other(failure))
    }

    /// Connects to a container's guard and returns the lease. None unless the guard is alive, and sees the container or
    /// has paused it.
    pub(crate) async fn find(&self, container: &str) -> Option<Lease> {
        let mut guard = Link::connect(&self.root.join(container)).await.ok()?;
        match timeout(REPLY_TIMEOUT, guard.next()).await.ok()?? {
            Reply::Status(Status { pid, lease: Some(until), is_paused, .. }) if pid > 0 || is_paused => {
                let report_at = is_paused.then(tokio::time::Instant::now);
                Some(Lease { guard: Some(guard), report_at, ..Lease::new(Instant::from_nanos(until)) })
            }
            Reply::Status(_) | Reply::Exited(_) | Reply::Failed(_) => None,
        }
    }

    /// True if a container is paused, or has exited in its pause.
    pub(crate) async fn has_paused(&self, container: &str) -> bool {
        self.find(container).await.is_some_and(|lease| lease.report_at.is_some())
    }

    /// Logs why a guard cannot fence its container, if the guard has left a reason.
    pub(crate) fn log_leak(&self, container: &str) {
        let dir = self.root.join(container);
        let container = container.to_owned();
        tokio::task::spawn_blocking(move || {
            if let Ok(Some(leak)) = record::read::<String>(&dir, LEAK)
                && fs::remove_file(dir.join(LEAK)).is_ok()
            {
                tracing::warn!(container, "a container is frozen instead of fenced: {leak}");
            }
        });
    }

    /// Ends a guard that has outlived its container's last run. It would kill the next one.
    pub(crate) async fn end_leftover(&self, container: &str) {
        if let Ok(guard) = Link::connect(&self.root.join(container)).await {
            Lease { guard: Some(guard), ..Lease::new(clock::now()) }.release().await;
        }
    }

    /// Kills all guarded containers, for when the engine cannot list them. Returns once none runs, or at the latest
    /// when any lease that an earlier agent could have granted has expired.
    pub(crate) async fn kill_all(&self) {
        let root = self.root.clone();
        let dirs = blocking(move || Ok(fs::read_dir(root)?.flatten().map(|entry| entry.path()).collect::<Vec<_>>()));
        let ended = join_all(dirs.await.unwrap_or_default().into_iter().map(kill_guarded));
        let _in_time = timeout(HELD + KILL, ended).await;
    }

    /// False if the agent cannot see or signal the engine's process. It then cannot signal containers either.
    async fn can_signal_engine(&self) -> bool {
        let socket = UnixStream::connect(self.engine.trim_start_matches("unix://")).await;
        match socket.and_then(|socket| socket.peer_cred()).ok().and_then(|owner| owner.pid()) {
            // The engine is in another pid namespace.
            Some(0) => false,
            Some(pid) => kill(Pid::from_raw(pid), None) != Err(Errno::EPERM),
            // The engine does not answer, which the start itself will report.
            None => true,
        }
    }
}

impl Lease {
    pub(crate) const fn new(until: Instant) -> Self {
        Self { until, group: None, guard: None, report_at: None }
    }

    /// True if the guard has paused the container, or is about to.
    pub(crate) fn has_lapsed(&self) -> bool {
        self.report_at.is_some() || self.until <= clock::now()
    }

    pub(crate) const fn group(&self) -> Option<GroupId> {
        self.group
    }

    pub(crate) fn permit(&self) -> Permit {
        Permit::Until(if self.report_at.is_some() { Instant::ZERO } else { self.until })
    }

    /// Ends a pause. The guard reports if it has done so.
    pub(crate) async fn resume(&mut self, until: Instant) {
        self.until = self.until.max(until);
        if let Some(guard) = &mut self.guard {
            let _is_repeated = guard.send(Request::Resume { until: until.as_nanos() }).await;
        }
    }

    /// Extends the lease to `until`, unless its guard has enforced its end. It is never shortened.
    pub(crate) async fn extend(&mut self, until: Instant, group: Option<GroupId>) {
        if self.guard.is_some() && self.has_lapsed() {
            return;
        }
        self.until = self.until.max(until);
        self.group = group;
        self.send_extension().await;
    }

    async fn send_extension(&mut self) {
        if let Some(guard) = &mut self.guard {
            // An unreachable guard kills the container at the last expiry time that it received.
            let _reached = guard.send(Request::Extend { until: self.until.as_nanos(), group: self.group }).await;
        }
    }

    /// Has the guard kill the container whenever it starts. Returns once the lease has expired and a kill has had time.
    pub(crate) async fn abandon(&mut self) {
        if let Some(guard) = &mut self.guard {
            let _expires_anyway = guard.send(Request::Stop { signal: Signal::SIGKILL as i32, grace_ms: 0 }).await;
        }
        sleep(self.until.since(clock::now()) + KILL).await;
    }

    /// Stops the guard after its container has exited for good.
    pub(crate) async fn release(&mut self) {
        self.end_guard(Request::Kill).await;
    }

    /// Stops the guard, and lets its container run on.
    pub(crate) async fn dismiss(mut self) {
        self.end_guard(Request::Dismiss).await;
    }

    async fn end_guard(&mut self, request: Request) {
        let Some(mut guard) = self.guard.take() else { return };
        let ended = async {
            if guard.send(request).await.is_ok() {
                while guard.next().await.is_some() {}
            }
        };
        // A guard that misses the request exits by itself after the lease expires.
        let _heard = timeout(REPLY_TIMEOUT, ended).await;
    }
}

/// The container whose guard has this directory.
fn container(dir: &Path) -> String {
    dir.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Makes a guard kill its container, even if the engine starts it later. Returns once no process of it runs.
async fn kill_guarded(dir: PathBuf) {
    if let Ok(mut guard) = Link::connect(&dir).await
        && guard.send(Request::Stop { signal: Signal::SIGKILL as i32, grace_ms: 0 }).await.is_ok()
    {
        // Skip the first status, which the guard sent before it got the request.
        while !matches!(guard.next().await, None | Some(Reply::Status(Status { stopping: true, pid: 0, .. }))) {}
    }
    // The guard itself may have been killed.
    kill_now(&container(&dir)).await;
}

/// Waits for news of a lease's guard. A pause is news again and again. Cancel-safe.
pub(crate) async fn wait_for_news(lease: &mut Option<Lease>) -> GuardNews {
    let Some(Lease { guard: Some(guard), report_at, .. }) = lease else { return std::future::pending().await };
    loop {
        let now = tokio::time::Instant::now();
        let reply = tokio::select! {
            biased;
            reply = guard.next() => reply,
            () = sleep_until(report_at.unwrap_or(now)), if report_at.is_some() => {
                *report_at = Some(tokio::time::Instant::now() + REPORT_INTERVAL);
                return GuardNews::Paused;
            }
        };
        match reply {
            None => break,
            Some(Reply::Status(Status { is_paused: true, .. })) => *report_at = report_at.or(Some(now)),
            Some(Reply::Status(_)) if report_at.is_some() => {
                *report_at = None;
                return GuardNews::Resumed;
            }
            Some(_) => {}
        }
    }
    *lease = None;
    GuardNews::Gone
}

/// Kills a container as its guard would.
pub(crate) async fn kill_now(container: &str) {
    let container = container.to_owned();
    // The result does not matter, because the container is also killed through the engine, once that answers.
    let _whether_it_ran = blocking(move || Ok(reap::kill_container(&container))).await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;

    use super::*;
    use crate::keeper::proto::Message;
    use crate::keeper::record::CONTROL;

    /// A mock guard that expects a stop request, and reports `pid` as the container's process.
    async fn mock_guard(listener: &UnixListener, pid: u32) -> UnixStream {
        let status = |stopping| {
            Reply::Status(Status { stopping, pid, start: 1, lease: Some(u64::MAX), is_paused: false }).to_frame()
        };
        let mut agent = listener.accept().await.unwrap().0;
        agent.write_all(&status(false)).await.unwrap();
        let expected = Request::Stop { signal: 9, grace_ms: 0 }.to_frame();
        let mut asked = vec![0; expected.len()];
        agent.read_exact(&mut asked).await.unwrap();
        assert_eq!(asked, expected);
        agent.write_all(&status(true)).await.unwrap();
        agent
    }

    #[tokio::test]
    async fn kill_all_waits_only_for_running_containers() {
        let dir = tempfile::tempdir().unwrap();
        let guards = Guards::new(dir.path(), PathBuf::new(), String::new()).unwrap();
        let listen = |name: &str| {
            fs::create_dir(guards.root.join(name)).unwrap();
            UnixListener::bind(guards.root.join(name).join(CONTROL)).unwrap()
        };
        let running = listen("a");
        let waiting = listen("b");
        let has_ended = Cell::new(false);
        let agent = async {
            guards.kill_all().await;
            assert!(has_ended.get());
        };
        let of_running = async {
            let agent = mock_guard(&running, 7).await;
            tokio::task::yield_now().await;
            has_ended.set(true);
            drop(agent);
        };
        // The second container has not started. Its guard stays connected, and `kill_all` does not wait for it.
        let ((), (), _stays) = tokio::join!(agent, of_running, mock_guard(&waiting, 0));
    }
}
