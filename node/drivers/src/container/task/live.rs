//! A running container, and the ways to stop it.

use std::sync::Arc;
use std::time::Duration;

use dunlin_gossip::model::{ContainerOption, Hook, StackName, StopPolicy};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::YEAR;
use crate::container::dns::Registration;
use crate::container::engine::Engine;
use crate::container::guard::{self, Lease};
use crate::container::main_process::ProcessWatch;

/// The pause before a signal that the engine did not accept is sent again.
const SIGNAL_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The container of an allocation that has started and is not known to have exited.
#[derive(Debug)]
pub(super) struct Live {
    pub(super) attempt: u32,
    pub(super) id: String,
    pub(super) stack: Option<StackName>,
    pub(super) stop: Option<Stopping>,
    /// The lease of a leased container. None once its guard is gone.
    pub(super) lease: Option<Lease>,
    /// True if it has exited with 0 behind its fence. That counts only if no takeover has happened.
    pub(super) has_held_success: bool,
    /// True if its exit may be final.
    pub(super) may_be_done: bool,
    /// The options that matter after the start ([`saved`](crate::container::saved)).
    pub(super) options: Vec<ContainerOption>,
    /// Stands in for an engine that is down.
    pub(super) process: ProcessWatch,
    /// Keeps the container's `dns` servers registered.
    pub(super) _dns: Registration,
}

/// A stop in progress.
#[derive(Debug)]
pub(super) struct Stopping {
    /// Retries the signal until the engine accepts it. A separate task, so that lease extensions are still handled.
    sending: JoinSet<()>,
    /// When to send SIGKILL.
    pub(super) kill_at: Instant,
}

impl Live {
    /// The kill deadline, or a time in the far future if no stop is in progress.
    pub(super) fn deadline(&self) -> Instant {
        self.stop.as_ref().map_or_else(|| Instant::now() + YEAR, |stop| stop.kill_at)
    }

    /// Sends this signal and schedules SIGKILL for `kill_at`. Cancels an earlier signal that is still being retried.
    pub(super) fn stop_with(&mut self, engine: &Arc<Engine>, signal: &str, kill_at: Instant) {
        let engine = Arc::clone(engine);
        let id = self.id.clone();
        let signal = signal.to_owned();
        let send_directly = self.process.signaller();
        let mut stop = Stopping { sending: JoinSet::new(), kill_at };
        stop.sending.spawn(async move {
            while !engine.signal(&id, &signal).await && !send_directly(&signal) {
                sleep(SIGNAL_RETRY_PAUSE).await;
            }
        });
        self.stop = Some(stop);
    }

    /// Runs the hooks for at most the grace period, then stops the container with a grace period of its own.
    pub(super) fn stop_after_hooks(&mut self, engine: &Arc<Engine>, hooks: Vec<Hook>, policy: &StopPolicy) {
        let engine = Arc::clone(engine);
        let id = self.id.clone();
        let signal = policy.signal.clone();
        let grace = policy.grace.min(YEAR);
        let send_directly = self.process.signaller();
        let mut stop = Stopping { sending: JoinSet::new(), kill_at: Instant::now() + grace * 2 };
        stop.sending.spawn(async move {
            engine.run_pre_stop(&id, &hooks, grace).await;
            while !engine.signal(&id, &signal).await && !send_directly(&signal) {
                sleep(SIGNAL_RETRY_PAUSE).await;
            }
            sleep(grace).await;
            engine.signal(&id, "SIGKILL").await;
        });
        self.stop = Some(stop);
    }

    pub(super) fn may_be_paused(&self) -> bool {
        self.lease.as_ref().is_some_and(Lease::has_lapsed)
    }

    /// Kills a container whose lease no guard enforces.
    pub(super) async fn kill_unguarded(&mut self) {
        tracing::warn!(container = self.id, "killing a leased container because its guard is gone");
        self.kill().await;
    }

    /// Kills all processes directly, and then through the engine until the container has exited. The engine alone would
    /// kill only the first process before it thaws the others.
    pub(super) async fn kill(&mut self) {
        guard::kill_now(&self.id).await;
        self.stop = Some(Stopping { sending: JoinSet::new(), kill_at: Instant::now() });
    }
}
