//! Gives a running container a guard or takes that away, and follows the guard's pauses.

use dunlin_core::contract::{DriverEvent, Exit, StartFailure};
use dunlin_gossip::time::Instant;
use dunlin_host::clock;
use tokio::time::timeout;

use super::{ContainerTask, EXIT_REPORT_TIMEOUT};
use crate::container::guard::{GuardNews, Guards, Lease, cannot_guard};
use crate::container::pauses::Permit;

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
                self.guards.log_leak(&live.id);
                self.emit(DriverEvent::Paused { alloc: self.alloc, attempt, is_paused }).await;
            }
        }
    }

    /// Tells the commands in the running container until when it may answer.
    pub(super) fn publish_permit(&self) {
        let Some(live) = &self.live else { return };
        let permit = match &live.lease {
            Some(lease) => lease.permit(),
            // A container that has lost its guard is being killed, and keeps its last permit.
            None if self.needs_guard => return,
            None => Permit::Unlimited,
        };
        self.engine.pauses.set(self.alloc, permit);
    }

    /// Reports an exit, unless the container has ended by itself behind its fence. Its success then waits for the end of
    /// the pause. Its failure counts as a kill by the guard, because the fence is the likely cause.
    pub(super) async fn hold_or_report_exit(&mut self, exit: Exit) {
        let Some(live) = &mut self.live else { return };
        let is_own = live.stop.is_none() && !exit.is_kill() && exit != Exit::Lost;
        if !(is_own && live.may_be_paused() && self.guards.has_paused(&live.id).await) {
            self.on_exit(exit).await;
        } else if exit.is_success() {
            live.has_held_success = true;
        } else {
            self.on_exit(Exit::Signal(libc::SIGKILL)).await;
        }
    }

    pub(super) async fn resume(&mut self, attempt: u32, until: Instant) {
        let Some(live) = self.live.as_mut().filter(|live| live.attempt == attempt && live.stop.is_none()) else {
            return;
        };
        let Some(lease) = &mut live.lease else { return };
        if !live.has_held_success {
            return lease.resume(until).await;
        }
        // A command that was delayed beyond its own deadline no longer proves that no takeover was chosen.
        if until <= clock::now() {
            return;
        }
        lease.release().await;
        live.lease = None;
        self.engine.pauses.set(self.alloc, Permit::Unlimited);
        self.emit(DriverEvent::Paused { alloc: self.alloc, attempt, is_paused: false }).await;
        self.on_exit(Exit::Code(0)).await;
    }

    pub(super) async fn set_guard(&mut self, attempt: u32, until: Option<Instant>) {
        let Some(live) = self.live.as_mut().filter(|live| live.attempt == attempt) else { return };
        // The core learns of the pause first, and ends it before it changes the guard.
        if live.has_held_success {
            return;
        }
        let outcome = match (until, live.lease.take()) {
            (None, None) => Ok(false),
            (None, Some(lease)) => {
                // The next agent kills a container that has this record and no guard.
                self.engine.save_guarded(self.alloc, false).await;
                lease.dismiss().await;
                Ok(false)
            }
            (Some(until), Some(lease)) => {
                let lease = live.lease.insert(lease);
                lease.extend(until, lease.group()).await;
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
