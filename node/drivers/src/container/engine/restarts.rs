//! Containers that a user restarts by hand, with `docker restart` or `docker start`.

use std::time::Duration;

use dunlin_core::contract::Exit;
use tokio::time::{sleep, timeout};

use super::{ContainerInfo, Engine, State};

/// The pause after a container's exit before checking whether it runs again. A guess: `docker restart` takes the
/// container's lock for the new start within milliseconds, and the check then waits for that start.
const RESTART_BEGINS: Duration = Duration::from_millis(250);
/// Timeout of the check whether a container runs again. A start takes a second or two on a busy host.
const RESTART_ENDS: Duration = Duration::from_secs(10);

impl Engine {
    /// Waits for a container to exit. With `may_restart`, an exit that is followed at once by a restart does not count,
    /// so that `docker restart` keeps the container and its files.
    pub(crate) async fn wait_for_final_exit(&self, id: &str, may_restart: bool) -> Exit {
        loop {
            let exit = self.wait_for_exit(id).await;
            if !may_restart || exit == Exit::Lost {
                return exit;
            }
            sleep(RESTART_BEGINS).await;
            if !matches!(timeout(RESTART_ENDS, self.exit_status(id)).await, Ok(Ok(None))) || self.is_joined(id).await {
                return exit;
            }
            tracing::info!(container = id, "somebody restarted a container by hand; it stays the replica's");
            self.restore_routes(id).await;
        }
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
