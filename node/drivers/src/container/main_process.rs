//! Watches and signals a container's main process without the engine.
//!
//! Containers outlive a dead or hung engine, which then neither reports their exits nor stops them. This works only if
//! the agent sees the containers' processes. Otherwise they count as running until the engine is back.

mod listening;

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dunlin_gossip::model::AllocId;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::{Mutex, MutexGuard};
use rustix::process::{PidfdFlags, pidfd_open};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use super::calls::CALL_TIMEOUT;
use super::engine::{DEFAULT_SIGNAL, Engine, PING_TIMEOUT};
use crate::keeper::reap::container_processes;
use crate::keeper::record::Identity;
use crate::signal;

/// The shortest interval between two looks at the process.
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

/// A container that has started and is not known to have exited.
#[derive(Debug)]
pub(crate) struct WatchedContainer {
    pub(crate) alloc: AllocId,
    pub(crate) id: String,
    /// Its main process, if the agent sees that.
    pub(crate) pid: Option<u32>,
}

/// The container and the main process of each allocation that has a [`ProcessWatch`].
#[derive(Debug, Default)]
pub(crate) struct Watches(Mutex<WatchTable>);

type WatchTable = BTreeMap<AllocId, WatchEntry>;

#[derive(Clone, Debug)]
struct WatchEntry {
    container: String,
    process: watch::Receiver<Option<MainProcess>>,
    /// True if an engine that is down gets some time to come back after the exit.
    needs_exit_code: Arc<AtomicBool>,
}

impl Watches {
    /// The watches that have not ended.
    fn lock(&self) -> MutexGuard<'_, WatchTable> {
        let mut table = self.0.lock();
        table.retain(|_, entry| entry.process.has_changed().is_ok());
        table
    }

    pub(crate) fn list(&self) -> Vec<WatchedContainer> {
        let mut containers = Vec::new();
        for (alloc, WatchEntry { container, process, .. }) in &*self.lock() {
            let pid = process.borrow().as_ref().map(|process| process.identity.pid);
            containers.push(WatchedContainer { alloc: *alloc, id: container.clone(), pid });
        }
        containers
    }

    /// Lets the exit of an allocation's container be reported at once while the engine is down.
    pub(crate) fn waive_exit_code(&self, alloc: AllocId) {
        if let Some(entry) = self.lock().get(&alloc) {
            entry.needs_exit_code.store(false, Ordering::Relaxed);
        }
    }
}

/// Follows a container's main process. Dropping it ends that.
#[derive(Debug)]
pub(super) struct ProcessWatch {
    process: watch::Receiver<Option<MainProcess>>,
    needs_exit_code: Arc<AtomicBool>,
    /// Ends when the container has exited and the engine cannot say how.
    task: JoinSet<()>,
}

impl ProcessWatch {
    /// Starts to watch. If `needs_exit_code`, the engine gets some time to come back after the exit.
    pub(super) fn start(engine: &Arc<Engine>, alloc: AllocId, container: &str, needs_exit_code: bool) -> Self {
        let (found, process) = watch::channel(None);
        let needs_exit_code = Arc::new(AtomicBool::new(needs_exit_code));
        let entry = WatchEntry {
            container: container.to_owned(),
            process: process.clone(),
            needs_exit_code: Arc::clone(&needs_exit_code),
        };
        engine.watches.lock().insert(alloc, entry);
        let mut task = JoinSet::new();
        task.spawn(follow(Arc::clone(engine), alloc, container.to_owned(), Arc::clone(&needs_exit_code), found));
        Self { process, needs_exit_code, task }
    }

    /// True if the report of the exit waits for an engine that is down.
    pub(super) fn needs_exit_code(&self) -> bool {
        self.needs_exit_code.load(Ordering::Relaxed)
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
    needs_exit_code: Arc<AtomicBool>,
    found: watch::Sender<Option<MainProcess>>,
) {
    found.send_replace(engine.load_main_process(alloc).await.filter(|process| process.container == container));
    let mut seen_at = Instant::now();
    loop {
        let identity = found.borrow().as_ref().map(|process| process.identity.clone());
        let is_running = identity.as_ref().map(Identity::is_alive);
        if is_running == Some(true)
            && let Some(identity) = &identity
        {
            tokio::join!(sleep(POLL), wait_for_exit(identity));
            seen_at = Instant::now();
            continue;
        }
        let patience = if needs_exit_code.load(Ordering::Relaxed) { CALL_TIMEOUT } else { Duration::ZERO };
        if let Some(answer) = engine.find_main_process(&container).await {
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

/// Waits for a process to exit, at no cost. Returns at once if the kernel cannot report that, as before Linux 5.3.
async fn wait_for_exit(identity: &Identity) {
    let Some(descriptor) = open_pidfd(identity.pid) else { return };
    // The id may have passed to another process before the descriptor was opened.
    if identity.is_alive() {
        let _caller_checks = descriptor.readable().await;
    }
}

fn open_pidfd(pid: u32) -> Option<AsyncFd<OwnedFd>> {
    let pid = rustix::process::Pid::from_raw(pid.try_into().ok()?)?;
    let descriptor = pidfd_open(pid, PidfdFlags::empty()).ok()?;
    // SAFETY: an `OwnedFd` keeps its descriptor open until it is dropped.
    unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) }.ok()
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
            String::from_utf8_lossy(&groups).contains(container) && identity.is_alive()
        });
        let stop_signal = details.config.and_then(|config| config.stop_signal).filter(|name| !name.is_empty());
        Some(identity.map(|identity| MainProcess { container: container.to_owned(), identity, stop_signal }))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::process::Command;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn wait_ends_with_the_exit_and_ignores_a_process_that_reuses_the_id() {
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let identity = Identity::of(child.id()).unwrap();
        let earlier = Identity { start: identity.start - 1, ..identity.clone() };
        let mut exit = pin!(wait_for_exit(&identity));
        let is_waiting = exit.as_mut().now_or_never().is_none();
        let is_earlier_gone = wait_for_exit(&earlier).now_or_never().is_some();
        child.kill().unwrap();

        assert!(is_waiting);
        assert!(is_earlier_gone);
        timeout(CALL_TIMEOUT, exit).await.expect("a zombie has exited");
        child.wait().unwrap();
    }

    #[test]
    fn container_is_listed_until_its_watch_ends() {
        let watches = Watches::default();
        let (found, process) = watch::channel(None);
        let entry = WatchEntry { container: "0f".to_owned(), process, needs_exit_code: Arc::default() };
        watches.lock().insert(AllocId(7), entry);
        assert_eq!(watches.list().len(), 1);
        drop(found);
        assert!(watches.list().is_empty());
    }
}
