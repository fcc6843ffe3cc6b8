//! The queue of API calls to the loop. It keeps heavy API load from making the node look dead to its peers.
//!
//! The loop, the network and the API share one thread. So the API gets at most half of the thread's time, clients that
//! wait for the same listing share one result, and another thread serializes the rows.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use dunlin_core::contract::Rejection;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::Agent;
use super::call::{Call, LoopHandle, QUEUE, Rows, ask, reply};

/// Shorter pauses accumulate until they reach this, because timers have millisecond resolution.
const SHORTEST_PAUSE: Duration = Duration::from_millis(5);
/// The upper limit of a pause. This is enough for the network to catch up after one long call.
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// A closure that uses any part of the agent.
type Action = Box<dyn FnOnce(&mut Agent) + Send>;

/// The work for one turn of the loop.
pub(super) enum Work {
    Call(Call),
    Action(Action),
}

/// A handle through which the API and moves run closures on the whole agent. Other parts use a [`LoopHandle`].
#[derive(Clone, Debug)]
pub(crate) struct AgentHandle(mpsc::Sender<Action>);

impl AgentHandle {
    /// Runs `act` in a turn of the loop, and returns its result. Fails if the agent stops.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut Agent) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        ask(&self.0, |back| -> Action { Box::new(|agent| reply(back, act(agent))) }).await
    }
}

/// The calls that wait for the loop.
pub(crate) struct CallQueue {
    calls: mpsc::Receiver<Call>,
    actions: mpsc::Receiver<Action>,
    /// Calls taken from the channels during the search for identical listings. They are served first, in order.
    backlog: VecDeque<Work>,
    /// Time spent on calls since the last pause.
    spent: Duration,
    paused_until: Option<Instant>,
}

impl CallQueue {
    /// Creates a queue, and the handles that fill it.
    pub(crate) fn new() -> (LoopHandle, AgentHandle, Self) {
        let (handle, calls) = LoopHandle::new();
        let (sender, actions) = mpsc::channel(QUEUE);
        let queue = Self { calls, actions, backlog: VecDeque::new(), spent: Duration::ZERO, paused_until: None };
        (handle, AgentHandle(sender), queue)
    }

    /// The number of waiting calls.
    pub(crate) fn len(&self) -> usize {
        self.calls.len() + self.actions.len() + self.backlog.len()
    }

    /// Returns the next call. Waiting calls for the same listing are merged into it. All of them arrived before the
    /// listing is built, so no client gets stale data. Dropping the future loses no call.
    pub(super) async fn next(&mut self) -> Option<Work> {
        if let Some(until) = self.paused_until {
            sleep_until(until).await;
            self.paused_until = None;
        }
        let mut work = match self.backlog.pop_front() {
            Some(work) => work,
            None => tokio::select! {
                Some(call) = self.calls.recv() => Work::Call(call),
                Some(action) = self.actions.recv() => Work::Action(action),
                else => return None,
            },
        };
        if let Work::Call(Call::List(listing, clients)) = &mut work {
            self.fill_backlog();
            self.backlog.retain_mut(|other| match other {
                Work::Call(Call::List(same, more)) if same.key() == listing.key() => {
                    clients.append(more);
                    false
                }
                _ => true,
            });
        }
        Some(work)
    }

    /// Takes the actions too, because a steady flow of listings keeps the backlog from ever being empty.
    fn fill_backlog(&mut self) {
        while self.backlog.len() < QUEUE
            && let Ok(work) =
                self.actions.try_recv().map(Work::Action).or_else(|_| self.calls.try_recv().map(Work::Call))
        {
            self.backlog.push_back(work);
        }
    }

    /// Records how long a call took. The next call waits equally long, so that the thread can serve the network.
    pub(crate) fn note_spent(&mut self, took: Duration) {
        self.spent += took;
        if self.spent >= SHORTEST_PAUSE {
            self.paused_until = Some(Instant::now() + std::mem::take(&mut self.spent).min(LONGEST_PAUSE));
        }
    }
}

/// Serializes the rows on another thread, and sends the text to each client.
pub(super) fn answer_listing(rows: Rows, clients: Vec<oneshot::Sender<Bytes>>) {
    tokio::task::spawn_blocking(move || {
        let text = Bytes::from(rows());
        for client in clients {
            reply(client, text.clone());
        }
    });
}

#[cfg(test)]
mod tests {

    use futures_util::FutureExt as _;

    use super::super::call::Listing;
    use super::*;

    /// Leaves a call for the listing in the queue.
    fn enqueue(handle: &LoopHandle, listing: Listing) {
        assert!(tokio::task::unconstrained(handle.list(listing)).now_or_never().is_none());
    }

    #[tokio::test]
    async fn clients_that_wait_for_the_same_listing_share_one() {
        let (handle, _agent, mut queue) = CallQueue::new();
        for _ in 0..100 {
            enqueue(&handle, Listing::Status);
            enqueue(&handle, Listing::Metrics);
        }
        for expect in [Listing::Status, Listing::Metrics] {
            let Some(Work::Call(Call::List(listing, clients))) = queue.next().await else { panic!("no listing") };
            assert_eq!((listing.key(), clients.len()), (expect.key(), 100));
        }
        assert_eq!(queue.len(), 0);
    }

    #[tokio::test]
    async fn steady_listings_do_not_starve_an_action() {
        let (handle, agent, mut queue) = CallQueue::new();
        enqueue(&handle, Listing::Status);
        enqueue(&handle, Listing::Metrics);
        queue.next().await;
        assert!(agent.run(|_| ()).now_or_never().is_none());
        enqueue(&handle, Listing::Status);
        queue.next().await;
        assert!(matches!(queue.next().await, Some(Work::Action(_))));
    }

    #[tokio::test]
    async fn long_call_delays_the_next_call() {
        let (handle, _agent, mut queue) = CallQueue::new();
        enqueue(&handle, Listing::Status);
        let before = Instant::now();
        queue.note_spent(Duration::from_secs(2));
        assert!(queue.paused_until >= Some(before + LONGEST_PAUSE));
        queue.paused_until = Some(before + Duration::from_secs(3_600));
        assert!(queue.next().now_or_never().is_none());
        assert_eq!(queue.len(), 1, "the call is not lost");
    }
}
