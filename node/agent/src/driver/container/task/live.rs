//! A container that runs, and the ways to end it.

use std::sync::Arc;
use std::time::Duration;

use dunlin_gossip::model::{ContainerOption, Hook, StackName, StopPolicy};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::YEAR;
use crate::driver::container::dns::Registration;
use crate::driver::container::engine::Engine;
use crate::driver::container::guard::{self, Lease};

/// Before a signal that the engine did not take is sent again.
const SIGNAL_AGAIN: Duration = Duration::from_millis(500);

/// The container of an allocation that has started and is not known to have ended.
#[derive(Debug)]
pub(super) struct Live {
    pub(super) attempt: u32,
    pub(super) id: String,
    pub(super) stack: Option<StackName>,
    pub(super) stop: Option<Stopping>,
    /// The lease of a container that needs one to run; none once its guard is gone.
    pub(super) lease: Option<Lease>,
    /// Exit code 0 ends it for good.
    pub(super) may_be_done: bool,
    /// The options that matter after the start ([`saved`](crate::driver::container::saved)).
    pub(super) options: Vec<ContainerOption>,
    /// Keeps its `dns` in force.
    pub(super) _dns: Registration,
}

/// It was told to stop.
#[derive(Debug)]
pub(super) struct Stopping {
    /// Sends its signal until the engine takes it. Not the allocation's own task: that must not be deaf to a longer lease meanwhile.
    sending: JoinSet<()>,
    /// SIGKILL then.
    pub(super) kill_at: Instant,
}

impl Live {
    /// When something is due, if nothing else happens.
    pub(super) fn due(&self) -> Instant {
        self.stop.as_ref().map_or_else(|| Instant::now() + YEAR, |stop| stop.kill_at)
    }

    /// Ends it by this signal, and kills it then. An earlier signal that the engine has not taken yet is not sent any more.
    pub(super) fn end_by(&mut self, engine: &Arc<Engine>, signal: &str, kill_at: Instant) {
        let (engine, id, signal) = (Arc::clone(engine), self.id.clone(), signal.to_owned());
        let mut stop = Stopping { sending: JoinSet::new(), kill_at };
        stop.sending.spawn(async move {
            while !engine.signal(&id, &signal).await {
                sleep(SIGNAL_AGAIN).await;
            }
        });
        self.stop = Some(stop);
    }

    /// Runs the hooks for at most the grace period, then stops the container with a grace period of its own.
    pub(super) fn end_after_hooks(&mut self, engine: &Arc<Engine>, hooks: Vec<Hook>, policy: &StopPolicy) {
        let (engine, id, signal) = (Arc::clone(engine), self.id.clone(), policy.signal.clone());
        let grace = policy.grace.min(YEAR);
        let mut stop = Stopping { sending: JoinSet::new(), kill_at: Instant::now() + grace * 2 };
        stop.sending.spawn(async move {
            engine.run_pre_stop(&id, &hooks, grace).await;
            while !engine.signal(&id, &signal).await {
                sleep(SIGNAL_AGAIN).await;
            }
            sleep(grace).await;
            engine.signal(&id, "SIGKILL").await;
        });
        self.stop = Some(stop);
    }

    /// Nobody would end it at the end of its lease, so it ends now: by the kernel, and by the engine as long as that takes.
    pub(super) async fn end_unguarded(&mut self) {
        tracing::warn!(container = self.id, "it may run only under a lease, and its guard is gone: killed");
        guard::kill_now(&self.id).await;
        self.stop = Some(Stopping { sending: JoinSet::new(), kill_at: Instant::now() });
    }
}
