//! Calls and stops that may legitimately take longer than [`CALL_TIMEOUT`].

use std::time::Duration;

use bollard::Docker;
use bollard::errors::Error;
use tokio::time::{sleep, timeout};

use super::{ContainerInfo, DEFAULT_SIGNAL, Engine, RETRY_PAUSE, State};
use crate::container::calls::{CALL_TIMEOUT, call};

/// The time limit for creating or starting a container. A guess: far longer than relabelling a media folder takes.
const LONG_CALL: Duration = Duration::from_secs(3_600);
/// Docker's own default, for a container that does not state its grace period.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);

impl Engine {
    /// Makes a call that may copy an image's data into a volume or relabel a folder. After [`CALL_TIMEOUT`] it
    /// continues as long as the engine answers pings, because a retry would start on a partial copy.
    pub(crate) async fn long_call<T, F: Future<Output = Result<T, Error>>>(
        &self,
        docker: &Docker,
        request: impl FnOnce(Docker) -> F,
    ) -> Result<T, Error> {
        // The request to create a container is a large future. Without the box, each caller's future would contain it
        // several times, and an unoptimised build copies those on the stack.
        let request = Box::pin(request(docker.clone().with_timeout(LONG_CALL)));
        self.while_engine_answers(CALL_TIMEOUT, request).await
    }

    async fn while_engine_answers<T>(
        &self,
        at_least: Duration,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let gone = async {
            sleep(at_least).await;
            while self.client().is_ok() {
                sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            answer = request => answer,
            () = gone => Err(Error::RequestTimeoutError),
        }
    }

    /// Removes a container that no task watches, after stopping it. Returns false if the container may still exist.
    pub(crate) async fn stop_and_remove(&self, found: &ContainerInfo) -> bool {
        // The removal kills a leased container.
        (found.is_leased || self.stop(found).await) && self.remove(&found.id).await
    }

    /// Stops a container that no task watches, with its stop signal and its grace period. False if it may still run.
    pub(crate) async fn stop(&self, found: &ContainerInfo) -> bool {
        if found.state != State::Running {
            return true;
        }
        // A container whose lease nobody renews must not run for another moment.
        if !found.is_leased {
            let Ok(docker) = self.client() else { return false };
            let inspected = call(self.inspect(&docker, &found.id)).await;
            let seconds = inspected.ok().and_then(|container| u64::try_from(container.config?.stop_timeout?).ok());
            if !self.signal(&found.id, DEFAULT_SIGNAL).await {
                return false;
            }
            let grace = seconds.map_or(DEFAULT_GRACE, Duration::from_secs);
            if timeout(grace, self.wait_for_exit(&found.id)).await.is_ok() {
                return true;
            }
        }
        self.kill(&found.id).await
    }

    /// Kills a container, and waits for its exit. False if it may still run.
    pub(crate) async fn kill(&self, id: &str) -> bool {
        // It may be paused, and the engine would thaw it before all its processes are killed.
        crate::container::guard::kill_now(id).await;
        self.signal(id, "SIGKILL").await && timeout(CALL_TIMEOUT, self.wait_for_exit(id)).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::future::pending;
    use std::pin::pin;
    use std::sync::Arc;

    use bollard::API_DEFAULT_VERSION;
    use dunlin_gossip::id::{ClusterId, NodeId};

    use super::*;
    use crate::files::AllocDirs;
    use crate::resolvers::Resolvers;

    #[tokio::test]
    async fn long_call_lasts_as_long_as_the_engine_answers() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = ClusterId([1; 16]);
        let node = NodeId([2; 16]);
        let dirs = AllocDirs::new(dir.path(), cluster, node).unwrap();
        let resolvers = Arc::new(Resolvers::new("d"));
        let engine = Engine::new(cluster, node, String::new(), Vec::new(), resolvers, dirs, Default::default());
        let docker = Docker::connect_with_unix(dir.path().to_str().unwrap(), 30, API_DEFAULT_VERSION).unwrap();
        engine.last_ping.lock().client = Some(docker.clone());
        assert_eq!(engine.long_call(&docker, async |docker| Ok(docker.timeout())).await.unwrap(), LONG_CALL);

        let mut copying = pin!(engine.while_engine_answers(Duration::ZERO, pending::<Result<(), Error>>()));
        assert!(
            timeout(Duration::from_millis(20), &mut copying).await.is_err(),
            "the call outlasts the normal timeout"
        );
        engine.last_ping.lock().client = None;
        assert_matches!(copying.await, Err(Error::RequestTimeoutError));
    }
}
