//! Watches and signals a container's main process without the engine.
//!
//! Containers outlive a dead or hung engine, which then neither reports their exits nor stops them. This works only if
//! the agent sees the containers' processes. Otherwise they count as running until the engine is back.

use std::sync::Arc;
use std::time::Duration;

use dunlin_gossip::model::AllocId;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use super::calls::CALL_TIMEOUT;
use super::engine::{DEFAULT_SIGNAL, Engine, PING_TIMEOUT};
use crate::keeper::reap::container_processes;
use crate::keeper::record::Identity;
use crate::signal;

/// The interval between two looks at the process.
const POLL: Duration = Duration::from_secs(2);

/// The main process of a container.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct MainProcess {
    container: String,
    identity: Identity,
    /// The stop signal of the container or its image.
    stop_signal: Option<String>,
}

impl MainProcess {
    /// True if this process belongs to the container and is running.
    pub(super) fn is_running_in(&self, container: &str) -> bool {
        self.container == container && self.identity.is_alive()
    }

    /// Sends a signal, where SIGTERM means the container's own stop signal. Returns true if the process got it.
    fn send(&self, name: &str) -> bool {
        let name = self.stop_signal.as_deref().filter(|_| name == DEFAULT_SIGNAL).unwrap_or(name);
        let signal = signal::number(name).and_then(|number| Signal::try_from(number).ok()).unwrap_or(Signal::SIGTERM);
        let Ok(pid) = i32::try_from(self.identity.pid) else { return false };
        self.identity.is_alive() && kill(Pid::from_raw(pid), signal).is_ok()
    }
}

/// Follows a container's main process. Dropping it ends that.
#[derive(Debug)]
pub(super) struct ProcessWatch {
    process: watch::Receiver<Option<MainProcess>>,
    /// Ends when the container has exited and the engine cannot say how.
    task: JoinSet<()>,
}

impl ProcessWatch {
    /// Starts to watch. If `needs_exit_code`, the engine gets some time to come back after the exit.
    pub(super) fn start(engine: &Arc<Engine>, alloc: AllocId, container: &str, needs_exit_code: bool) -> Self {
        let (found, process) = watch::channel(None);
        let patience = if needs_exit_code { CALL_TIMEOUT } else { Duration::ZERO };
        let mut task = JoinSet::new();
        task.spawn(follow(Arc::clone(engine), alloc, container.to_owned(), patience, found));
        Self { process, task }
    }

    /// Waits until the container has exited while the engine is down. May be cancelled.
    pub(super) async fn wait_until_lost(&mut self) {
        if !matches!(self.task.join_next().await, Some(Ok(()))) {
            std::future::pending().await
        }
    }

    /// Returns a function that signals the process directly, and returns true if that has worked.
    pub(super) fn signaller(&self) -> impl Fn(&str) -> bool + use<> {
        let process = self.process.clone();
        move |signal| process.borrow().as_ref().is_some_and(|process| process.send(signal))
    }
}

async fn follow(
    engine: Arc<Engine>,
    alloc: AllocId,
    container: String,
    patience: Duration,
    found: watch::Sender<Option<MainProcess>>,
) {
    found.send_replace(engine.load_main_process(alloc).await.filter(|process| process.container == container));
    let mut seen_at = Instant::now();
    loop {
        let is_running = found.borrow().as_ref().map(|process| process.identity.is_alive());
        if is_running == Some(true) {
            seen_at = Instant::now();
        } else if let Some(answer) = engine.find_main_process(&container).await {
            // A container that a user has restarted has a new process.
            match answer {
                Some(process) => {
                    found.send_replace(Some(process.clone()));
                    engine.save_main_process(alloc, process).await;
                }
                None if is_running.is_none() => return std::future::pending().await,
                None => {}
            }
        } else if is_running == Some(false) && engine.client().is_err() && seen_at.elapsed() >= patience {
            let id = container.clone();
            if spawn_blocking(move || container_processes(&id).next().is_none()).await.unwrap_or(false) {
                return;
            }
        }
        sleep(POLL).await;
    }
}

impl Engine {
    /// Asks for a container's main process. The outer `None` means that the engine does not answer, and the inner one
    /// that the agent sees no such process.
    async fn find_main_process(&self, container: &str) -> Option<Option<MainProcess>> {
        let details = timeout(PING_TIMEOUT, self.inspect(&self.client().ok()?, container)).await.ok()?.ok()?;
        let pid = details.state.and_then(|state| u32::try_from(state.pid?).ok());
        let identity = pid.and_then(|pid| Identity::of(pid).ok()).filter(|identity| {
            // An engine in another pid namespace reports other ids.
            let groups = std::fs::read(format!("/proc/{}/cgroup", identity.pid)).unwrap_or_default();
            String::from_utf8_lossy(&groups).contains(container)
        });
        let stop_signal = details.config.and_then(|config| config.stop_signal).filter(|name| !name.is_empty());
        Some(identity.map(|identity| MainProcess { container: container.to_owned(), identity, stop_signal }))
    }
}
