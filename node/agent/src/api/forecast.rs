//! Computes forecasts, such as those of `plan` and `whatif`, on another thread.
//!
//! A forecast places every replica that a request names, which can take seconds. So the loop only clones its view.

use std::sync::Arc;

use dunlin_core::Node;
use dunlin_core::contract::{AgentRejection, Rejection};
use dunlin_core::view::View;
use dunlin_gossip::id::NodeId;
use tokio::sync::Semaphore;

use crate::run::call::LoopHandle;

/// Limits the processors and the memory of one queue. With two, a long forecast does not hold up all others.
const MAX_CONCURRENT: usize = 2;

/// A queue of forecasts.
#[derive(Clone, Debug)]
pub(super) struct Forecaster {
    handle: LoopHandle,
    turns: Arc<Semaphore>,
}

impl Forecaster {
    pub(super) fn new(handle: LoopHandle) -> Self {
        Self { handle, turns: Arc::new(Semaphore::new(MAX_CONCURRENT)) }
    }

    /// Calls `predict` with the view and the voters as they are when its turn comes.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        predict: impl FnOnce(&View, &[NodeId]) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        let snapshot = self.handle.read(|node: &Node| (node.view().clone(), node.voters().voters.clone()));
        self.compute(snapshot, move |(view, voters)| predict(&view, &voters)).await
    }

    async fn compute<I: Send + 'static, T: Send + 'static>(
        &self,
        input: impl Future<Output = Result<I, Rejection>>,
        work: impl FnOnce(I) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        let turn = Arc::clone(&self.turns).acquire_owned().await.map_err(|_| AgentRejection::Stopping)?;
        let input = input.await?;
        let computing = tokio::task::spawn_blocking(move || {
            // The work goes on if its client leaves, so the thread keeps the turn.
            let _turn = turn;
            work(input)
        });
        Ok(computing.await.map_err(|error| AgentRejection::Internal { error: error.to_string() })?)
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::sync::mpsc;
    use std::thread;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn forecast_runs_on_another_thread() {
        let forecaster = Forecaster::new(LoopHandle::new().0);
        let worker = forecaster.compute(ready(Ok(())), |()| thread::current().id()).await.unwrap();
        assert_ne!(worker, thread::current().id());
    }

    #[tokio::test]
    async fn forecast_whose_client_has_left_keeps_its_turn_until_it_ends() {
        let forecaster = Forecaster::new(LoopHandle::new().0);
        let mut senders = Vec::new();
        for _ in 0..MAX_CONCURRENT {
            let (sender, receiver) = mpsc::channel::<()>();
            senders.push(sender);
            assert!(forecaster.compute(ready(Ok(receiver)), |receiver| receiver.recv()).now_or_never().is_none());
        }
        assert_eq!(forecaster.turns.available_permits(), 0);

        senders.pop();
        assert_eq!(forecaster.compute(ready(Ok(1)), |number| number + 1).await, Ok(2));
    }

    #[tokio::test]
    async fn panic_of_a_forecast_fails_only_its_request() {
        let forecaster = Forecaster::new(LoopHandle::new().0);
        let failed: Result<(), Rejection> = forecaster.compute(ready(Ok(())), |()| panic!("a bug")).await;
        assert_eq!(failed.unwrap_err().code(), "internal");
    }
}
