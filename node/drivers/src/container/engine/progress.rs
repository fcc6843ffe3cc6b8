//! Measures the progress of pulls, and reports it to the core while a start or a fetch waits for one.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dunlin_core::contract::DriverEvent;
use dunlin_core::images::Reference;
use dunlin_core::images::stored::{StoredImage, files_of, is_files_name};
use dunlin_gossip::model::{AllocId, ImagePull, PullStage, Workload};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::{Engine, with_default_tag};

/// The time between two reports. A shorter pull is not reported at all.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// A pull counts as advancing for this long after its last progress. The containerd store reports only each MiB.
const ADVANCING_FOR: Duration = Duration::from_secs(30);
/// A start gives up on a pull that has made no progress for this long, so that another node can try. A guess.
pub(super) const PATIENCE: Duration = Duration::from_secs(240);

/// Where a pull gets its bytes at the moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Source {
    /// It waits for its turn.
    Queue,
    /// The node's store gets the image from other nodes, and knows the progress.
    Store,
    /// The engine downloads the image.
    Registry { done_bytes: u64, total_bytes: u64 },
    /// All missing layers wait for one of the engine's download slots.
    Slots { done_bytes: u64, total_bytes: u64 },
    /// The engine has all bytes, and unpacks them.
    Engine,
}

/// The progress of one pull. The pull's task holds it.
#[derive(Debug)]
pub(super) struct Meter(Mutex<Reading>);

#[derive(Debug)]
struct Reading {
    source: Source,
    /// The stage and the counters at the last look. A change of the counters within one stage is progress.
    last: Option<(PullStage, u64, u64)>,
    changed_at: Instant,
    has_advanced: bool,
}

impl Default for Meter {
    fn default() -> Self {
        Self(Mutex::new(Reading { source: Source::Store, last: None, changed_at: Instant::now(), has_advanced: false }))
    }
}

impl Meter {
    pub(super) fn set_source(&self, source: Source) {
        self.0.lock().source = source;
    }
}

impl Reading {
    /// Records a look at the pull. `activity` is a counter that shows progress where the bytes do not.
    fn record(&mut self, stage: PullStage, done_bytes: u64, total_bytes: u64, activity: u64) -> ImagePull {
        let look = (stage, done_bytes, activity);
        // Unpacking can be silent for minutes. The pull fails by itself if that lasts.
        let is_unpacking = stage == PullStage::Unpacking;
        if self.last != Some(look) || is_unpacking {
            self.changed_at = Instant::now();
            self.has_advanced = is_unpacking || done_bytes > 0 || self.last.is_some_and(|(last, ..)| last == stage);
            self.last = Some(look);
        }
        let is_advancing = self.has_advanced && self.changed_at.elapsed() < ADVANCING_FOR;
        ImagePull { stage, done_bytes, total_bytes, is_advancing }
    }
}

/// The meters of the pulls in progress, by image reference.
#[derive(Debug, Default)]
pub(super) struct Meters(Mutex<BTreeMap<String, Weak<Meter>>>);

impl Meters {
    /// The meter of an image's pull. It exists for as long as somebody holds it.
    pub(super) fn open(&self, image: &str) -> Arc<Meter> {
        let mut all = self.0.lock();
        all.retain(|_, meter| meter.strong_count() > 0);
        let meter = all.get(image).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(image.to_owned(), Arc::downgrade(&meter));
        meter
    }
}

impl Engine {
    /// The progress of an image's pull, and the time since it last changed. None if the image is not being pulled.
    pub(super) fn measure_pull(&self, image: &str) -> Option<(ImagePull, Duration)> {
        let meter = self.pulls.meters.0.lock().get(&with_default_tag(image))?.upgrade()?;
        let mut reading = meter.0.lock();
        let pull = match reading.source {
            Source::Queue | Source::Slots { done_bytes: 0, .. } => {
                reading.record(PullStage::Queued, 0, 0, self.pulls.queue.activity())
            }
            Source::Slots { done_bytes, total_bytes } => {
                reading.record(PullStage::Receiving, done_bytes, total_bytes, self.pulls.queue.activity())
            }
            Source::Registry { done_bytes, total_bytes } => {
                reading.record(PullStage::Receiving, done_bytes, total_bytes, 0)
            }
            Source::Engine => reading.record(PullStage::Unpacking, 0, 0, 0),
            Source::Store if self.find_in_store(image).is_some() => reading.record(PullStage::Unpacking, 0, 0, 0),
            Source::Store => {
                let found = self.image_store().ok().zip(Reference::parse(image).digest);
                let transfer = found.and_then(|(store, digest)| store.read_transfer(digest)).unwrap_or_default();
                let are_files = StoredImage::parse(image).is_some_and(|stored| is_files_name(&stored.name));
                let stage = if are_files { PullStage::Files } else { PullStage::Receiving };
                let stage = transfer.puller.map_or(stage, PullStage::AtPeer);
                reading.record(stage, transfer.done_bytes, transfer.total_bytes, transfer.activity)
            }
        };
        Some((pull, reading.changed_at.elapsed()))
    }

    /// Awaits the pull of an image, however long it takes. Returns none once it has made no progress for [`PATIENCE`].
    pub(super) async fn await_pull<T>(&self, image: &str, pull: impl Future<Output = T>) -> Option<T> {
        let stall = async {
            loop {
                sleep(REPORT_INTERVAL).await;
                if self.measure_pull(image).is_some_and(|(_, silence)| silence >= PATIENCE) {
                    return;
                }
            }
        };
        tokio::select! {
            done = pull => Some(done),
            () = stall => None,
        }
    }

    /// Awaits `work`, and reports the pulls of these images for an allocation meanwhile.
    pub(crate) async fn report_pulls<T>(
        &self,
        alloc: AllocId,
        images: Vec<String>,
        events: mpsc::Sender<DriverEvent>,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = Box::pin(work);
        loop {
            tokio::select! {
                done = &mut work => return done,
                () = sleep(REPORT_INTERVAL) => {}
            }
            if let Some((pull, _)) = images.iter().find_map(|image| self.measure_pull(image)) {
                // A full queue loses the report, and the next one follows in a second.
                let _lost = events.try_send(DriverEvent::Pulling { alloc, pull });
            }
        }
    }
}

/// The references under which a container's shipped files and its image are pulled.
pub(crate) fn list_pulled(workload: &Workload) -> Vec<String> {
    let files = files_of(workload).map(|files| files.to_string());
    files.chain(workload.image().map(|image| image.image.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_advances_only_once_bytes_arrive() {
        let meter = Meter::default();
        let mut reading = meter.0.lock();
        assert!(!reading.record(PullStage::Queued, 0, 0, 7).is_advancing);
        assert!(!reading.record(PullStage::Receiving, 0, 0, 0).is_advancing, "the registry may be down");
        assert!(reading.record(PullStage::Receiving, 1, 9, 0).is_advancing);
        reading.changed_at -= ADVANCING_FOR;
        assert!(!reading.record(PullStage::Receiving, 1, 9, 0).is_advancing);
    }

    #[test]
    fn queued_pull_advances_with_those_before_it() {
        let meter = Meter::default();
        let mut reading = meter.0.lock();
        reading.record(PullStage::Queued, 0, 0, 7);
        assert!(reading.record(PullStage::Queued, 0, 0, 8).is_advancing);
    }
}
