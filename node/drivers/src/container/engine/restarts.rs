//! Containers that a user restarts by hand, with `docker restart` or `docker start`.

use std::pin::pin;
use std::time::{Duration, SystemTime};

use bollard::query_parameters::EventsOptionsBuilder;
use dunlin_core::contract::{Exit, StartFailure};
use dunlin_gossip::model::AllocId;
use futures_util::StreamExt as _;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{ContainerInfo, Engine, LABEL, RETRY_PAUSE, State};
use crate::container::calls::CALL_TIMEOUT;
use crate::container::guard::kill_now;
use crate::files::runs::Run;

/// The pause after a container's exit before checking whether it runs again. A guess: `docker restart` takes the
/// container's lock for the new start within milliseconds, and the check then waits for that start.
const RESTART_BEGINS: Duration = Duration::from_millis(250);
/// The pause before each request for events. After the clock is set back, an earlier start answers each one at once.
const EVENTS_PAUSE: Duration = Duration::from_millis(100);

impl Engine {
    /// Waits for a container to exit. With `may_restart`, an exit that is followed at once by a restart does not count,
    /// so that `docker restart` keeps the container and its files.
    ///
    /// Cancel-safe: `unconfirmed` keeps an exit after which the check for a restart has not finished.
    pub(crate) async fn wait_for_final_exit(
        &self,
        alloc: AllocId,
        id: &str,
        may_restart: bool,
        unconfirmed: &mut Option<(Exit, Instant)>,
    ) -> Exit {
        loop {
            if may_restart && let Some((exit, at)) = *unconfirmed {
                sleep_until(at + RESTART_BEGINS).await;
                // The check waits for the user's start, which gets as long as a start by the agent.
                let is_running = matches!(timeout_at(at + CALL_TIMEOUT, self.exit_status(id)).await, Ok(Ok(None)));
                if !is_running || self.is_joined(id).await {
                    return exit;
                }
                tracing::info!(container = id, "somebody restarted a container by hand; it stays the replica's");
                self.freezes.count_restart(alloc);
                self.restore_routes(id).await;
                *unconfirmed = None;
            }

            let exit = self.wait_for_exit(id).await;
            if !may_restart || exit == Exit::Lost {
                return exit;
            }
            *unconfirmed = Some((exit, Instant::now()));
        }
    }

    /// Kills each container of an allocation, up to the attempt `last`, as soon as it runs again. Never returns.
    pub(crate) async fn keep_stopped(&self, alloc: AllocId, last: u32) {
        loop {
            // The engine replays the events since this time, so no start falls between the list and the wait.
            let since = SystemTime::now();
            let label = vec![format!("{LABEL}alloc={}", self.dirs.find_origin(alloc))];
            if self.kill_revived(alloc, last).await.is_err() || !self.wait_for_start(("label", label), since).await {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn kill_revived(&self, alloc: AllocId, last: u32) -> Result<(), StartFailure> {
        for found in self.list(Some(alloc)).await? {
            // The list can lag behind the event of a start, unlike the state of a single container.
            let runs = found.attempt <= last && self.exit_status(&found.id).await?.is_none();
            // A later run may have taken the container meanwhile.
            let is_same = |run: Run| (run.alloc, run.attempt) == (alloc, found.attempt);
            if runs && self.dirs.find_run(&found.id).is_none_or(is_same) {
                kill_now(&found.id).await;
                tracing::warn!(%alloc, "killed a container that was started by hand, because it has no lease");
            }
        }
        Ok(())
    }

    /// Waits until a container starts that matches a filter of events. False if the engine goes away first.
    pub(super) async fn wait_for_start(&self, filter: (&str, Vec<String>), since: SystemTime) -> bool {
        sleep(EVENTS_PAUSE).await;
        let Ok(docker) = self.client() else { return false };
        let since = since.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let since = format!("{}.{:09}", since.as_secs(), since.subsec_nanos());
        let filters = [("event", vec!["start".to_owned()]), filter].into();
        let options = EventsOptionsBuilder::default().since(&since).filters(&filters).build();
        matches!(pin!(docker.events(Some(options))).next().await, Some(Ok(_)))
    }

    /// True if other containers share this one's network. Its restart would leave them in a disconnected namespace.
    async fn is_joined(&self, id: &str) -> bool {
        let mode = format!("container:{id}");
        let running = self.list_running().await.unwrap_or_default();
        running.iter().filter_map(|other| other.host_config.as_ref()?.network_mode.as_ref()).any(|other| *other == mode)
    }

    /// Removes containers of earlier attempts that run beside a later one. `found` is sorted as by [`Self::list`].
    pub(crate) async fn remove_revived(&self, found: &[ContainerInfo]) {
        for (old, next) in found.iter().zip(found.iter().skip(1)) {
            if old.alloc == next.alloc && old.state == State::Running && self.stop_and_remove(old).await {
                tracing::warn!(alloc = %old.alloc, "an old container ran beside its replica's new one and was removed");
            }
        }
    }
}
