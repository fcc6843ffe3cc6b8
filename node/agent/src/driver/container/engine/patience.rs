//! Calls and stops that may rightly take longer than [`CALL`].

use std::time::Duration;

use bollard::Docker;
use bollard::errors::Error;
use tokio::time::{sleep, timeout};

use super::{AGAIN, ANY_SIGNAL, CALL, Engine, Found, State, call};

/// The longest that an engine may take to create or start a container. A guess, far above a relabelled media folder.
const LONG_CALL: Duration = Duration::from_secs(3_600);
/// Docker's own default, for a container that does not state its grace period.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);

impl Engine {
    /// Makes a call that may copy an image's data into a volume or relabel a folder. After [`CALL`] it goes on only as
    /// long as the engine answers pings: a retry would start on half a copy.
    pub(in crate::driver) async fn long_call<T, F: Future<Output = Result<T, Error>>>(
        &self,
        docker: &Docker,
        request: impl FnOnce(Docker) -> F,
    ) -> Result<T, Error> {
        self.while_engine_answers(CALL, request(docker.clone().with_timeout(LONG_CALL))).await
    }

    async fn while_engine_answers<T>(
        &self,
        at_least: Duration,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let gone = async {
            sleep(at_least).await;
            while self.client().is_ok() {
                sleep(AGAIN).await;
            }
        };
        tokio::select! {
            answer = request => answer,
            () = gone => Err(Error::RequestTimeoutError),
        }
    }

    /// Removes a container that no task watches. One that runs first gets its stop signal and its grace period. False
    /// if the container may still be there.
    pub(in crate::driver) async fn stop_and_remove(&self, found: &Found) -> bool {
        // A container whose lease nobody renews must not run for another moment.
        if found.state == State::Running && !found.is_leased {
            let Ok(docker) = self.client() else { return false };
            let inspected = call(self.inspect(&docker, &found.id)).await;
            let seconds = inspected.ok().and_then(|container| u64::try_from(container.config?.stop_timeout?).ok());
            if !self.signal(&found.id, ANY_SIGNAL).await {
                return false;
            }
            let _ended = timeout(seconds.map_or(DEFAULT_GRACE, Duration::from_secs), self.end(&found.id)).await;
        }
        self.remove(&found.id).await
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;
    use std::sync::Arc;

    use bollard::API_DEFAULT_VERSION;
    use dunlin_gossip::id::{ClusterId, NodeId};

    use super::*;
    use crate::dns::resolvers::Resolvers;
    use crate::driver::files::Place;

    #[tokio::test]
    async fn long_call_lasts_as_long_as_the_engine_answers() {
        let dir = tempfile::tempdir().unwrap();
        let (cluster, node) = (ClusterId([1; 16]), NodeId([2; 16]));
        let (place, resolvers) = (Place::new(dir.path(), cluster, node).unwrap(), Arc::new(Resolvers::new("d")));
        let engine = Engine::new(cluster, node, String::new(), Vec::new(), resolvers, place, Default::default());
        let docker = Docker::connect_with_unix(dir.path().to_str().unwrap(), 30, API_DEFAULT_VERSION).unwrap();
        engine.seen().client = Some(docker.clone());
        assert_eq!(engine.long_call(&docker, async |docker| Ok(docker.timeout())).await.unwrap(), LONG_CALL);

        let mut copying = pin!(engine.while_engine_answers(Duration::ZERO, pending::<Result<(), Error>>()));
        assert!(timeout(Duration::from_millis(20), &mut copying).await.is_err(), "it goes on past its usual time");
        engine.seen().client = None;
        assert!(matches!(copying.await, Err(Error::RequestTimeoutError)));
    }
}
