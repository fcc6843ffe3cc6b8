//! The API's calls as the loop takes them. Clients must never cost a node its membership.
//!
//! The loop, the network and the API share one thread. So the API gets half of its time at most, clients that wait for the
//! same listing share one, and another thread turns its rows into text.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::call::{Call, QUEUE};

/// Shorter pauses add up until they reach this: timers count in milliseconds.
const SHORTEST_PAUSE: Duration = Duration::from_millis(5);
/// The network needs no longer than this to catch up after one long call.
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// A snapshot of a listing's rows, and the way to turn them into text.
pub(crate) type Rows = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// The calls that wait for the loop.
#[derive(Debug)]
pub(crate) struct CallQueue {
    calls: mpsc::Receiver<Call>,
    /// Calls that left the channel while equal listings were looked for. They come first, in their order.
    backlog: VecDeque<Call>,
    /// Time spent on calls since the last pause.
    spent: Duration,
    paused_until: Option<Instant>,
}

impl CallQueue {
    pub(super) const fn new(calls: mpsc::Receiver<Call>) -> Self {
        Self { calls, backlog: VecDeque::new(), spent: Duration::ZERO, paused_until: None }
    }

    /// How many calls wait.
    pub(crate) fn len(&self) -> usize {
        self.calls.len() + self.backlog.len()
    }

    /// The next call. A listing comes with all clients that wait for it: each asked before it is made, so none gets old
    /// news. Dropping the future loses no call.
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

    /// Notes how long a call took. The next one waits for as long, while the thread serves the network.
    pub(crate) fn note_spent(&mut self, took: Duration) {
        self.spent += took;
        if self.spent >= SHORTEST_PAUSE {
            self.paused_until = Some(Instant::now() + std::mem::take(&mut self.spent).min(LONGEST_PAUSE));
        }
    }
}

/// Turns rows into text on another thread, and sends it to each client.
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
    async fn call_after_a_long_one_lets_the_network_go_first() {
        let (_sender, mut queue) = queue_of(&[Listing::Nodes]);
        let before = Instant::now();
        queue.note_spent(Duration::from_secs(2));
        assert!(queue.paused_until >= Some(before + LONGEST_PAUSE));
        queue.paused_until = Some(before + Duration::from_secs(3_600));
        assert!(queue.next().now_or_never().is_none());
        assert_eq!(queue.len(), 1, "the call is not lost");
    }
}
