//! Gives a running container a guard or takes that away, and follows the guard's pauses.

use dunlin_core::contract::{DriverEvent, StartFailure};
use dunlin_gossip::time::Instant;
use tokio::time::timeout;

use super::{ContainerTask, EXIT_REPORT_TIMEOUT};
use crate::container::guard::{GuardNews, Guards, Lease, cannot_guard};

/// Returns the lease once its guard sees the container.
async fn start_guard(guards: &Guards, container: &str, until: Instant) -> Result<Lease, StartFailure> {
    let mut lease = Lease::new(until);
    guards.start(container, &mut lease, true).await?;
    if guards.find(container).await.is_none() {
        lease.dismiss().await;
        return Err(cannot_guard());
    }
    Ok(lease)
}

impl ContainerTask {
    pub(super) async fn on_guard_news(&mut self, news: GuardNews) {
        let Some(live) = &mut self.live else { return };
        let attempt = live.attempt;
        match news {
            GuardNews::Gone => live.kill_unguarded().await,
            GuardNews::Paused if live.stop.is_some() => live.kill().await,
            GuardNews::Paused | GuardNews::Resumed => {
                let is_paused = news == GuardNews::Paused;
                self.emit(DriverEvent::Paused { alloc: self.alloc, attempt, is_paused }).await;
            }
        }
    }

    pub(super) async fn resume(&mut self, attempt: u32, until: Instant) {
        let live = self.live.as_mut().filter(|live| live.attempt == attempt && live.stop.is_none());
        if let Some(lease) = live.and_then(|live| live.lease.as_mut()) {
            lease.resume(until).await;
        }
    }

    pub(super) async fn set_guard(&mut self, attempt: u32, until: Option<Instant>) {
        let Some(live) = self.live.as_mut().filter(|live| live.attempt == attempt) else { return };
        let outcome = match (until, live.lease.take()) {
            (None, None) => Ok(false),
            (None, Some(lease)) => {
                // The next agent kills a container that has this record and no guard.
                self.engine.save_guarded(self.alloc, false).await;
                lease.dismiss().await;
                Ok(false)
            }
            (Some(until), Some(lease)) => {
                live.lease.insert(lease).extend(until).await;
                Ok(true)
            }
            (Some(until), None) => match start_guard(&self.guards, &live.id, until).await {
                Ok(lease) => {
                    live.lease = Some(lease);
                    Ok(true)
                }
                Err(StartFailure::Other(why)) => {
                    // A guard cannot see a container that has just exited, and that needs none.
                    if timeout(EXIT_REPORT_TIMEOUT, self.engine.wait_for_exit(&live.id)).await.is_ok() {
                        return;
                    }
                    Err(why)
                }
                Err(StartFailure::NoDriver | StartFailure::PortTaken(..)) => return,
            },
        };
        self.emit(DriverEvent::Guarded { alloc: self.alloc, attempt, outcome }).await;
        self.save_running().await;
        self.record_guard().await;
    }
}
