//! The queue of API calls to the loop. It keeps heavy API load from making the node look dead to its peers.
//!
//! The loop, the network and the API share one thread. So the API gets at most half of the thread's time, clients that
//! wait for the same listing share one result, and another thread serializes the rows.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::call::{Call, QUEUE};

/// Shorter pauses accumulate until they reach this, because timers have millisecond resolution.
const SHORTEST_PAUSE: Duration = Duration::from_millis(5);
/// The upper limit of a pause. This is enough for the network to catch up after one long call.
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// A closure that holds a snapshot of a listing's rows and serializes it.
pub(crate) type Rows = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// The calls that wait for the loop.
#[derive(Debug)]
pub(crate) struct CallQueue {
    calls: mpsc::Receiver<Call>,
    /// Calls taken from the channel during the search for identical listings. They are served first, in order.
    backlog: VecDeque<Call>,
    /// Time spent on calls since the last pause.
    spent: Duration,
    paused_until: Option<Instant>,
}

impl CallQueue {
    pub(super) const fn new(calls: mpsc::Receiver<Call>) -> Self {
        Self { calls, backlog: VecDeque::new(), spent: Duration::ZERO, paused_until: None }
    }

    /// The number of waiting calls.
    pub(crate) fn len(&self) -> usize {
        self.calls.len() + self.backlog.len()
    }

    /// Returns the next call. Waiting calls for the same listing are merged into it. All of them arrived before the
    /// listing is built, so no client gets stale data. Dropping the future loses no call.
    pub(crate) async fn next(&mut self) -> Option<Call> {
        if let Some(until) = self.paused_until {
            sleep_until(until).await;
            self.paused_until = None;
        }
        let mut call = match self.backlog.pop_front() {
            Some(call) => call,
            None => self.calls.recv().await?,
        };
        if let Call::List(listing, clients) = &mut call {
            let room = QUEUE.saturating_sub(self.backlog.len());
            self.backlog.extend(std::iter::from_fn(|| self.calls.try_recv().ok()).take(room));
            self.backlog.retain_mut(|other| match other {
                Call::List(same, more) if same == listing => {
                    clients.append(more);
                    false
                }
                _ => true,
            });
        }
        Some(call)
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
pub(crate) fn answer_listing(rows: Rows, clients: Vec<oneshot::Sender<Bytes>>) {
    tokio::task::spawn_blocking(move || {
        let text = Bytes::from(rows());
        for client in clients {
            let _gone = client.send(text.clone());
        }
    });
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::super::call::Listing;
    use super::*;

    fn queue_of(listings: &[Listing]) -> (mpsc::Sender<Call>, CallQueue) {
        let (sender, calls) = mpsc::channel(QUEUE);
        for listing in listings {
            sender.try_send(Call::List(*listing, vec![oneshot::channel().0])).unwrap();
        }
        (sender, CallQueue::new(calls))
    }

    #[tokio::test]
    async fn clients_that_wait_for_the_same_listing_share_one() {
        let (_sender, mut queue) = queue_of(&[Listing::Allocations, Listing::Nodes].repeat(100));
        for expect in [Listing::Allocations, Listing::Nodes] {
            let Some(Call::List(listing, clients)) = queue.next().await else { panic!("no listing") };
            assert_eq!((listing, clients.len()), (expect, 100));
        }
        assert_eq!(queue.len(), 0);
    }

    #[tokio::test]
    async fn long_call_delays_the_next_call() {
        let (_sender, mut queue) = queue_of(&[Listing::Nodes]);
        let before = Instant::now();
        queue.note_spent(Duration::from_secs(2));
        assert!(queue.paused_until >= Some(before + LONGEST_PAUSE));
        queue.paused_until = Some(before + Duration::from_secs(3_600));
        assert!(queue.next().now_or_never().is_none());
        assert_eq!(queue.len(), 1, "the call is not lost");
    }
}
