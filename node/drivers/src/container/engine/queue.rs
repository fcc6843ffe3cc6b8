//! Limits the number of concurrent pulls and exports, and keeps a stalled pull from blocking the others.
//!
//! A pull also occupies the engine's own download slots, of which Docker has three for all layers. Only ending the pull
//! frees them. So a stalled pull ends when other work is pending, and begins again at the end of the queue. A pull
//! that waits for those slots has not stalled while any other advances.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::CreateImageInfo;
use futures_util::{Stream, StreamExt as _};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::progress::{Meter, Source};
use crate::container::calls::text;

/// A pull fails after this long without progress. A guess: unpacking a large layer may be silent for minutes.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// A download that makes no progress for this long gives way to other work. A guess.
const GIVE_WAY_AFTER: Duration = Duration::from_secs(60);
/// A pull fails once it has given way this often, which takes at least [`STALL_TIMEOUT`].
const MAX_ATTEMPTS: usize = 10;
/// The fewest bytes that count as progress. Docker reports a large layer every 512 KiB.
const PROGRESS_BYTES: i64 = 256 << 10;
/// The maximum number of concurrent pulls. More would only share the bandwidth.
const MAX_CONCURRENT: usize = 3;
/// The states of a layer whose bytes have not all arrived, in Docker and in Podman.
const DOWNLOADING: [&str; 3] = ["Pulling fs layer", WAITING, "Downloading"];
/// The state of a layer that waits for a download slot.
const WAITING: &str = "Waiting";
const EXTRACTING: &str = "Extracting";

/// The pulls and exports that run or wait.
#[derive(Debug)]
pub(super) struct Queue {
    turns: Semaphore,
    activity: AtomicU64,
    /// Each job holds a clone until it ends or stalls. Jobs that have stalled do not restart each other.
    healthy: Arc<()>,
    give_way_after: Duration,
}

impl Queue {
    pub(super) fn new() -> Self {
        Self {
            turns: Semaphore::new(MAX_CONCURRENT),
            activity: AtomicU64::new(0),
            healthy: Arc::default(),
            give_way_after: GIVE_WAY_AFTER,
        }
    }

    /// Runs `work` as soon as the concurrency limit allows.
    pub(super) async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let _healthy = Arc::clone(&self.healthy);
        let _turn = self.turns.acquire().await;
        work.await
    }

    /// Runs a pull from a registry to its end. `begin` starts it, and starts it again after it has given way.
    pub(super) async fn pull<S>(&self, meter: &Meter, begin: impl Fn() -> S) -> Result<(), String>
    where
        S: Stream<Item = Result<CreateImageInfo, Error>>,
    {
        let mut healthy = Some(Arc::clone(&self.healthy));
        for attempt in 0..MAX_ATTEMPTS {
            meter.set_source(Source::Queue);
            let _turn = self.turns.acquire().await;
            let mut reports = pin!(begin());
            let mut progress = Progress::default();
            meter.set_source(progress.source());
            let mut advanced_at = Instant::now();
            let mut activity = self.activity();
            loop {
                match timeout(self.give_way_after / 30, reports.next()).await {
                    Ok(Some(Ok(report))) => {
                        let has_work = shows_work(&report);
                        if progress.record(report) {
                            advanced_at = Instant::now();
                            // The mere restart of a stalled pull must not make waiting pulls look healthy.
                            if attempt == 0 || has_work {
                                self.record_activity();
                            }
                            meter.set_source(progress.source());
                        }
                    }
                    Ok(Some(Err(error))) => return Err(text(&error)),
                    Ok(None) => return Ok(()),
                    Err(_silent) => {}
                }

                let has_any_advanced = std::mem::replace(&mut activity, self.activity()) != activity;
                let is_waiting_for_slots = progress.is_waiting_for_slots();
                if is_waiting_for_slots && has_any_advanced {
                    advanced_at = Instant::now();
                    continue;
                }
                if advanced_at.elapsed() >= STALL_TIMEOUT {
                    return Err(format!("the pull has made no progress for {STALL_TIMEOUT:?}"));
                }
                // The stalled pull that occupies the slots has to give way first.
                let patience = if is_waiting_for_slots { 2 * self.give_way_after } else { self.give_way_after };
                if advanced_at.elapsed() >= patience && progress.is_waiting_for_registry() {
                    drop(healthy.take());
                    if Arc::strong_count(&self.healthy) > 1 {
                        tracing::info!("a stalled image pull gives way to others, and begins again");
                        break;
                    }
                }
            }
        }
        Err(format!("the pull has stalled {MAX_ATTEMPTS} times"))
    }

    pub(super) fn record_activity(&self) {
        self.activity.fetch_add(1, Ordering::Relaxed);
    }

    /// A counter that grows while any pull or export advances, so that a queued pull does not count as stalled.
    pub(super) fn activity(&self) -> u64 {
        self.activity.load(Ordering::Relaxed)
    }
}

/// True if the engine downloads or unpacks a layer, and does not just list it.
fn shows_work(report: &CreateImageInfo) -> bool {
    let bytes = report.progress_detail.as_ref().and_then(|detail| detail.current);
    bytes >= Some(PROGRESS_BYTES) || report.status.as_deref() == Some(EXTRACTING)
}

/// The state of a layer at its last progress.
#[derive(Default)]
struct Layer {
    status: String,
    /// The bytes that the engine has downloaded or extracted, whichever it is doing.
    bytes: i64,
    /// The size of its download. The engine tells it only once that has begun.
    size: u64,
}

impl Layer {
    fn is_downloading(&self) -> bool {
        DOWNLOADING.contains(&self.status.as_str())
    }
}

/// The layers of a pull, by their id.
#[derive(Default)]
struct Progress(BTreeMap<String, Layer>);

impl Progress {
    /// Records a report, and returns true if it shows progress. The containerd image store repeats its reports.
    fn record(&mut self, report: CreateImageInfo) -> bool {
        let status = report.status.unwrap_or_default();
        // Docker sends "Pulling from" with the tag as its id.
        let Some(id) = report.id.filter(|_| !status.starts_with("Pulling from")) else { return true };
        let detail = report.progress_detail.unwrap_or_default();
        let bytes = detail.current.unwrap_or(0);
        let layer = self.0.entry(id).or_default();
        if layer.status == status && status != EXTRACTING && bytes.saturating_sub(layer.bytes) < PROGRESS_BYTES {
            return false;
        }
        layer.status = status;
        layer.bytes = bytes;
        if layer.is_downloading() {
            layer.size = layer.size.max(detail.total.unwrap_or(0).unsigned_abs());
        }
        true
    }

    /// False while the engine unpacks layers, which is silent in Podman and would be lost in a restart.
    fn is_waiting_for_registry(&self) -> bool {
        self.0.is_empty() || self.0.values().any(Layer::is_downloading)
    }

    fn is_waiting_for_slots(&self) -> bool {
        let mut missing = self.0.values().filter(|layer| layer.is_downloading()).peekable();
        missing.peek().is_some() && missing.all(|layer| layer.status == WAITING)
    }

    fn source(&self) -> Source {
        if !self.is_waiting_for_registry() {
            return Source::Engine;
        }
        let arrived = |layer: &Layer| if layer.is_downloading() { layer.bytes.unsigned_abs() } else { layer.size };
        let done_bytes = self.0.values().map(arrived).fold(0, u64::saturating_add);
        let total_bytes = self.0.values().map(|layer| layer.size).fold(0, u64::saturating_add);
        if self.is_waiting_for_slots() {
            Source::Slots { done_bytes, total_bytes }
        } else {
            Source::Registry { done_bytes, total_bytes }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use bollard::models::ProgressDetail;
    use futures_util::{future, stream};

    use super::*;

    fn report(status: &str, bytes: i64) -> CreateImageInfo {
        CreateImageInfo {
            id: Some("layer".to_owned()),
            status: Some(status.to_owned()),
            progress_detail: Some(ProgressDetail { current: Some(bytes), total: None }),
            ..CreateImageInfo::default()
        }
    }

    #[tokio::test]
    async fn stalled_pulls_give_way_to_a_later_one() {
        let queue = Queue { give_way_after: Duration::from_millis(30), ..Queue::new() };
        let meter = Meter::default();
        let begun = AtomicUsize::new(0);
        let stall = || {
            begun.fetch_add(1, Ordering::Relaxed);
            stream::iter([Ok(report("Downloading", 1))]).chain(stream::pending())
        };
        let stalled = future::join_all((0..MAX_CONCURRENT).map(|_| queue.pull(&meter, stall)));
        tokio::select! {
            biased;
            ended = stalled => panic!("the stalled pulls have ended: {ended:?}"),
            pulled = timeout(STALL_TIMEOUT / 10, queue.pull(&meter, stream::empty)) => assert_eq!(pulled, Ok(Ok(()))),
        }
        assert!(begun.load(Ordering::Relaxed) >= MAX_CONCURRENT, "the stalled pulls came first");
    }

    #[tokio::test]
    async fn pull_that_waits_for_slots_keeps_its_place_while_another_advances() {
        let queue = Queue { give_way_after: Duration::from_millis(10), ..Queue::new() };
        let _other_job = Arc::clone(&queue.healthy);
        let begun = AtomicUsize::new(0);
        let wait = || {
            begun.fetch_add(1, Ordering::Relaxed);
            stream::iter(0..10).then(|_| async {
                queue.record_activity();
                std::thread::sleep(queue.give_way_after);
                Ok(report(WAITING, 0))
            })
        };
        let meter = Meter::default();
        assert_eq!(timeout(STALL_TIMEOUT / 10, queue.pull(&meter, wait)).await, Ok(Ok(())));
        assert_eq!(begun.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn pull_that_stalls_at_each_attempt_fails_and_only_its_bytes_are_activity() {
        for (bytes, activity) in [(1, 2), (PROGRESS_BYTES, 1 + MAX_ATTEMPTS as u64)] {
            let queue = Queue { give_way_after: Duration::ZERO, ..Queue::new() };
            let _other_job = Arc::clone(&queue.healthy);
            let stall = || stream::iter([Ok(report("Already exists", 0)), Ok(report("Downloading", bytes))]);
            assert_eq!(queue.pull(&Meter::default(), stall).await, Err("the pull has stalled 10 times".to_owned()));
            assert_eq!(queue.activity(), activity);
        }
    }

    #[test]
    fn pull_waits_for_slots_only_if_none_of_its_layers_has_one() {
        let mut progress = Progress::default();
        progress.record(CreateImageInfo { id: Some("base".to_owned()), ..report("Already exists", 0) });
        progress.record(report(WAITING, 0));
        assert_eq!(progress.source(), Source::Slots { done_bytes: 0, total_bytes: 0 });
        progress.record(CreateImageInfo { id: Some("top".to_owned()), ..report("Downloading", 1) });
        assert_eq!(progress.source(), Source::Registry { done_bytes: 1, total_bytes: 0 });
    }

    #[test]
    fn bytes_of_all_layers_add_up() {
        let mut progress = Progress::default();
        let mut record = |id: &str, status, current, total| {
            let progress_detail = Some(ProgressDetail { current: Some(current), total: Some(total) });
            progress.record(CreateImageInfo { id: Some(id.to_owned()), progress_detail, ..report(status, 0) });
        };
        record("a", "Downloading", 1, 10);
        record("b", "Downloading", 2, 20);
        record("a", "Extracting", 3, 99);
        assert_eq!(progress.source(), Source::Registry { done_bytes: 12, total_bytes: 30 });
    }

    #[test]
    fn trickle_of_bytes_is_no_progress() {
        let mut progress = Progress::default();
        assert!(progress.record(report("Downloading", 1)));
        assert!(!progress.record(report("Downloading", PROGRESS_BYTES)));
        assert!(progress.record(report("Downloading", PROGRESS_BYTES + 1)));
    }

    #[test]
    fn pull_that_only_unpacks_does_not_wait_for_its_registry() {
        let mut progress = Progress::default();
        progress.record(CreateImageInfo { id: Some("1".to_owned()), ..report("Pulling from library/web", 0) });
        assert!(progress.is_waiting_for_registry());
        progress.record(report("Download complete", 0));
        assert!(!progress.is_waiting_for_registry());
    }
}
