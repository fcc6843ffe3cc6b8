//! Merges logs that threads read at different speeds into the order of time.
//!
//! An item leaves once no log can still bring an older one. A log that has caught up may stay silent for ever, so it
//! holds the others back only for [`LIVE_DELAY`].

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// How long a new line waits for older ones of other logs. A node looks for a process's output every 100 ms.
const LIVE_DELAY: Duration = Duration::from_millis(250);
/// How long a log that has not caught up may be silent before the others go on without it. A guess.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often waiting items are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// The number of batches that one log may have waiting before its reader blocks. A batch comes from one read.
const MAX_BATCHES: usize = 16;
/// The number of items that one log may have waiting before its reader blocks.
const MAX_ITEMS: usize = 4_096;

/// An item with its place in the order.
pub(super) type Ordered<T> = (u64, T);

/// How far a log is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Progress {
    /// Existing output is still to come.
    Behind,
    /// Only new output is to come.
    Live,
    Ended,
}

/// The waiting items of one log.
struct Queue<T> {
    items: VecDeque<Ordered<T>>,
    /// When each batch with waiting items arrived, and the order of its last item.
    batches: VecDeque<(Instant, u64)>,
    /// The order of the last item so far.
    latest: Option<u64>,
    progress: Progress,
    /// When the reader last added items, or got room for more.
    active_at: Instant,
}

impl<T> Queue<T> {
    const fn new(now: Instant) -> Self {
        let progress = Progress::Behind;
        Self { items: VecDeque::new(), batches: VecDeque::new(), latest: None, progress, active_at: now }
    }

    fn push(&mut self, batch: Vec<Ordered<T>>, progress: Progress, now: Instant) {
        if let Some((order, _)) = batch.last() {
            self.latest = Some(*order);
            self.batches.push_back((now, *order));
        }
        self.items.extend(batch);
        self.progress = progress;
        self.active_at = now;
    }

    fn is_full(&self) -> bool {
        self.items.len() >= MAX_ITEMS || self.batches.len() >= MAX_BATCHES
    }

    /// The order up to which the items have waited long enough. A full queue waits no longer: it slows its reader.
    fn due(&self, now: Instant) -> Option<u64> {
        let is_due = |(arrived, _): &&(Instant, u64)| self.is_full() || *arrived + LIVE_DELAY <= now;
        self.batches.iter().rfind(is_due).map(|(_, order)| *order)
    }

    /// The order up to which this log lets items leave. `due` is the highest one that has waited long enough.
    fn limit(&self, due: Option<u64>, now: Instant) -> Option<u64> {
        let is_silent = self.items.is_empty() && self.active_at + PATIENCE <= now;
        match self.progress {
            Progress::Behind if !is_silent => self.latest,
            Progress::Behind | Progress::Live => self.latest.max(due),
            Progress::Ended => Some(u64::MAX),
        }
    }
}

/// Takes the items that may leave now, in order.
fn take_ready<T>(queues: &mut [Queue<T>], now: Instant) -> Vec<Ordered<T>> {
    let due = queues.iter().filter_map(|queue| queue.due(now)).max();
    let Some(limit) = queues.iter().map(|queue| queue.limit(due, now)).min().flatten() else { return Vec::new() };
    let mut ready = Vec::new();
    for queue in queues {
        let count = queue.items.partition_point(|(order, _)| *order <= limit);
        if count > 0 {
            ready.extend(queue.items.drain(..count));
            queue.batches.retain(|(_, order)| *order > limit);
            queue.active_at = now;
        }
    }
    ready.sort_by_key(|(order, _)| *order);
    ready
}

/// The meeting point of the readers of several logs and one consumer.
pub(super) struct Merger<T> {
    queues: Mutex<Vec<Queue<T>>>,
    has_items: Condvar,
    has_room: Condvar,
}

impl<T> Merger<T> {
    pub(super) fn new(logs: usize) -> Self {
        let queues = (0..logs).map(|_| Queue::new(Instant::now())).collect();
        Self { queues: Mutex::new(queues), has_items: Condvar::new(), has_room: Condvar::new() }
    }

    /// Adds items of one log, whose order must never fall. Blocks while that log is far ahead of the consumer.
    pub(super) fn push(&self, log: usize, batch: Vec<Ordered<T>>, progress: Progress) {
        let mut queues = self.queues.lock();
        self.has_room.wait_while(&mut queues, |queues| queues[log].is_full());
        queues[log].push(batch, progress, Instant::now());
        self.has_items.notify_one();
    }

    /// Waits for the next items. None once all logs have ended.
    pub(super) fn take(&self) -> Option<Vec<Ordered<T>>> {
        let mut queues = self.queues.lock();
        loop {
            let ready = take_ready(&mut queues, Instant::now());
            if !ready.is_empty() {
                self.has_room.notify_all();
                return Some(ready);
            }
            if queues.iter().all(|queue| queue.progress == Progress::Ended) {
                return None;
            }
            if queues.iter().all(|queue| queue.items.is_empty()) {
                self.has_items.wait(&mut queues);
            } else {
                self.has_items.wait_for(&mut queues, CHECK_INTERVAL);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(orders: impl IntoIterator<Item = u64>, progress: Progress, now: Instant) -> Queue<()> {
        let mut queue = Queue::new(now);
        queue.push(orders.into_iter().map(|order| (order, ())).collect(), progress, now);
        queue
    }

    fn take(queues: &mut [Queue<()>], now: Instant) -> Vec<u64> {
        take_ready(queues, now).into_iter().map(|(order, ())| order).collect()
    }

    #[test]
    fn log_that_is_behind_holds_back_newer_items_until_it_is_silent_too_long() {
        let now = Instant::now();
        let mut queues = [queue([1, 4, 9], Progress::Ended, now), queue([2, 5], Progress::Behind, now)];
        assert_eq!(take(&mut queues, now), [1, 2, 4, 5]);
        assert!(take(&mut queues, now + LIVE_DELAY).is_empty());
        assert_eq!(take(&mut queues, now + PATIENCE), [9]);
    }

    #[test]
    fn live_log_holds_back_newer_items_only_briefly() {
        let now = Instant::now();
        let mut queues = [queue([7], Progress::Live, now), queue([], Progress::Live, now)];
        assert!(take(&mut queues, now).is_empty());
        queues[1].push(vec![(6, ())], Progress::Live, now + LIVE_DELAY / 2);
        assert_eq!(take(&mut queues, now + LIVE_DELAY), [6, 7]);
    }

    #[test]
    fn idle_log_does_not_slow_a_flood() {
        let now = Instant::now();
        let mut queues = [queue(0..MAX_ITEMS as u64, Progress::Live, now), queue([], Progress::Live, now)];
        assert_eq!(take(&mut queues, now).len(), MAX_ITEMS);
    }

    #[test]
    fn logs_longer_than_their_queues_come_out_sorted() {
        let merger = Merger::new(3);
        let mut orders = Vec::new();
        std::thread::scope(|threads| {
            for log in 0..3 {
                let merger = &merger;
                threads.spawn(move || {
                    for step in 0..1_000 {
                        merger.push(log, vec![(step * (log as u64 + 1), ())], Progress::Behind);
                    }
                    merger.push(log, Vec::new(), Progress::Ended);
                });
            }
            orders.extend(std::iter::from_fn(|| merger.take()).flatten());
        });
        assert_eq!(orders.len(), 3_000);
        assert!(orders.is_sorted());
    }
}
