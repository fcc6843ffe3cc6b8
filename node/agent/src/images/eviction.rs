//! Makes room on the disks of the store and of the engine. [`dunlin_core::images::eviction`] decides which images go.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use dunlin_core::contract::Rejection;
use dunlin_core::images::eviction::{GRACE, HeldImage, Need, Pressure, in_use, order_evictions};
use dunlin_core::images::release::{Worth, Worths};
use dunlin_core::images::spares::Spares;
use dunlin_core::images::stored::StoredImage;
use dunlin_drivers::Drivers;
use dunlin_host::clock;
use dunlin_images::{Digest, Entry};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::store::ImageStore;

/// How often the free space is checked. Data fills a disk too, not only images.
const CHECK_EVERY: Duration = Duration::from_secs(60);
/// How often the engine releases images while its disk has room and no revision changes. A guess.
const RELEASE_EVERY: Duration = Duration::from_secs(3_600);
/// The shortest pause between two requests to the engine for room. An upload asks for room many times a second.
const RELIEVE_EVERY: Duration = Duration::from_secs(5);
/// How often in [`RELIEVE_FULL_WITHIN`] an image that fills the disk evicts others. It may never fit. Guesses.
const RELIEVE_FULL_TIMES: usize = 3;
const RELIEVE_FULL_WITHIN: Duration = Duration::from_secs(3_600);

/// The store's way to make the engine delete images.
#[derive(Debug, Default)]
pub(super) struct EngineRelief {
    /// Weak, because the drivers hold the store.
    drivers: OnceLock<Weak<Drivers>>,
    /// When the engine last did so. The lock is held while it does.
    last: Mutex<Option<Instant>>,
    /// The images that have recently filled the engine's disk, and when.
    too_large: parking_lot::Mutex<Vec<(String, Instant)>>,
}

impl EngineRelief {
    fn drivers(&self) -> Option<Arc<Drivers>> {
        self.drivers.get()?.upgrade()
    }
}

/// The uploads that a revision has named since they were pushed, each with the time of that push.
///
/// Any other recent upload may belong to a deploy that is still uploading, and then exists nowhere else.
#[derive(Debug, Default)]
pub(super) struct DeployedUploads(parking_lot::Mutex<BTreeSet<(StoredImage, u64)>>);

impl DeployedUploads {
    /// Records the entries that are in use, and forgets those that have left the store.
    pub(super) fn record(&self, entries: &[Entry], in_use: &BTreeSet<StoredImage>) {
        let mut deployed = self.0.lock();
        let uploads = entries.iter().map(|entry| (identify(entry), entry.pushed_ms));
        *deployed = uploads.filter(|upload| in_use.contains(&upload.0) || deployed.contains(upload)).collect();
    }

    fn contains(&self, held: &HeldImage) -> bool {
        self.0.lock().contains(&(held.image.clone(), held.pushed_ms))
    }
}

fn identify(entry: &Entry) -> StoredImage {
    StoredImage { name: entry.name.clone(), digest: entry.digest.to_string() }
}

impl ImageStore {
    /// The pressure on the store's disk once `bytes` more are written.
    async fn measure_pressure(&self, bytes: u64) -> Result<Pressure, Rejection> {
        let space = self.on_disk(|disk| disk.measure_space()).await?;
        Ok(Pressure::of(space.free.saturating_sub(bytes), space.total))
    }

    /// Evicts images until the disk has room for `bytes` more, or until all that are left have to stay.
    pub(crate) async fn make_room(&self, bytes: u64) {
        if let Err(rejection) = self.evict(bytes).await {
            tracing::warn!(why = %rejection, "old images did not make room");
        }
    }

    async fn evict(&self, bytes: u64) -> Result<(), Rejection> {
        if self.measure_pressure(bytes).await? == Pressure::None {
            return Ok(());
        }
        let now_ms = clock::wall().0;
        self.on_disk(move |disk| disk.remove_loose_blobs(GRACE, now_ms)).await?;
        let describe = |entry: &Entry| HeldImage {
            image: identify(entry),
            pushed_ms: entry.pushed_ms,
            idle: Duration::from_millis(now_ms.saturating_sub(entry.used_ms)),
        };
        let mut held: Vec<HeldImage> = self.disk.entries().iter().map(describe).collect();
        let needs = self.handle.image_needs().await?;
        let awaits_deploy = |held: &HeldImage| {
            held.idle < GRACE && !needs.contains_key(&held.image.to_string()) && !self.deployed.contains(held)
        };
        held.retain(|held| !awaits_deploy(held));
        let (early, late): (Vec<_>, Vec<_>) =
            order_evictions(&held, &needs).into_iter().partition(|(least, _)| *least == Pressure::Low);
        self.evict_in_order(early, bytes).await?;
        // The engine usually shares the disk. It can get its images again, but the store may have the last copy.
        self.relieve_engine(bytes).await;
        self.evict_in_order(late, bytes).await
    }

    async fn evict_in_order(&self, order: Vec<(Pressure, StoredImage)>, bytes: u64) -> Result<(), Rejection> {
        for (least, image) in order {
            if self.measure_pressure(bytes).await? < least {
                break;
            }
            let chosen = image.clone();
            let freed_bytes = self.on_disk(move |disk| disk.remove_images(|entry| identify(entry) == chosen)).await?;
            tracing::info!(
                image = image.name,
                digest = image.digest,
                freed_bytes,
                "the disk is filling: evicted an image"
            );
        }
        Ok(())
    }

    /// Has the engine delete images, if its disk is short of room for `bytes` more.
    async fn relieve_engine(&self, bytes: u64) {
        let Some(drivers) = self.relief.drivers() else { return };
        let mut last = self.relief.last.lock().await;
        if last.is_some_and(|last| last.elapsed() < RELIEVE_EVERY) {
            return;
        }
        if drivers.measure_engine_pressure(bytes).await > Pressure::None {
            drivers.release_images(self.judge_images(), bytes).await;
            *last = Some(Instant::now());
        }
    }

    /// Makes room for a pull, and returns the free bytes of the engine's disk.
    pub(super) async fn prepare_engine(&self) -> u64 {
        self.relieve_engine(0).await;
        let Some(drivers) = self.relief.drivers() else { return 0 };
        drivers.measure_engine_space().await.map_or(0, |space| space.free)
    }

    /// Evicts as if the `free` bytes were taken, because they were not enough for an image. True if there is more room.
    pub(super) async fn relieve_full_engine(&self, image: &str, free: u64) -> bool {
        let Some(drivers) = self.relief.drivers() else { return false };
        let is_spare = self.judge_images().await.is_none_or(|worths| worths.get(image) == Some(&Worth::Spare));
        let is_repeated = {
            let mut too_large = self.relief.too_large.lock();
            too_large.retain(|(_, since)| since.elapsed() < RELIEVE_FULL_WITHIN);
            too_large.iter().filter(|(other, _)| other == image).count() >= RELIEVE_FULL_TIMES
        };
        if is_spare || is_repeated {
            return false;
        }

        let _turn = self.relief.last.lock().await;
        let has_deleted = drivers.release_images(self.judge_images(), free).await.is_some_and(|deleted| deleted > 0);
        // An eviction during the pull may have come too late for it.
        let has_more_room = has_deleted || drivers.measure_engine_space().await.is_some_and(|now| now.free > free);
        if has_more_room {
            self.relief.too_large.lock().push((image.to_owned(), Instant::now()));
        }
        has_more_room
    }

    /// The worth to this node of each image that a revision names. None if the agent is stopping, or if the node may
    /// lack revisions, whose images would then look unused.
    async fn judge_images(&self) -> Option<Worths> {
        let read = self.handle.read(|node| {
            let view = node.current_view().filter(|view| view.left_out().next().is_none())?;
            Some((in_use(view), Spares::new(view)))
        });
        let (needs, Spares { unused, .. }) = read.await.ok()??;
        let fetched = self.fetched_spares.lock();
        let judge = |(image, need): (String, Need)| {
            let worth = Worth::of(&image, need, unused.contains(&image), fetched.contains(&image));
            (image, worth)
        };
        Some(needs.into_iter().map(judge).collect())
    }

    /// True if this node would soon evict an image again, so that it should not take a copy of it.
    pub(super) async fn would_evict(&self, name: &str, digest: &Digest) -> bool {
        let image = StoredImage { name: name.to_owned(), digest: digest.to_string() };
        if self.disk.entries().iter().any(|entry| identify(entry) == image) {
            return false;
        }
        // Refusing earlier than evicting keeps two images from pushing each other out.
        self.measure_pressure(0).await.is_ok_and(|pressure| pressure > Pressure::None)
            && self.is_for_old_rollback(&image).await
    }

    /// True if only a rollback to an older revision than the previous one needs an image.
    pub(super) async fn is_for_old_rollback(&self, image: &StoredImage) -> bool {
        self.handle.image_needs().await.is_ok_and(|needs| needs.get(&image.to_string()) == Some(&Need::OldRollback))
    }
}

/// Deletes images from the store and from the engine, and stale links from the engine's folder, until the agent stops.
pub(super) async fn maintain(store: Arc<ImageStore>, drivers: Arc<Drivers>) {
    store.relief.drivers.get_or_init(|| Arc::downgrade(&drivers));
    let mut next_release = Instant::now();
    let mut released_for = None;
    loop {
        sleep(CHECK_EVERY).await;
        drivers.sweep_mirror().await;
        // A store that was never used has no folder, and measuring it would create one.
        if !store.disk.entries().is_empty() {
            store.make_room(0).await;
        }
        store.relieve_engine(0).await;

        // Listing its images costs the engine much, so it is asked only if the answer may have changed.
        let worths = store.judge_images().await;
        let is_due = worths != released_for || Instant::now() >= next_release;
        if is_due && drivers.release_images(store.judge_images(), 0).await.is_some() {
            released_for = worths;
            next_release = Instant::now() + RELEASE_EVERY;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upload_counts_as_deployed_from_its_first_use_until_its_next_push() {
        let entry = |pushed_ms| Entry {
            name: "web:1".to_owned(),
            digest: Digest::of(b""),
            bytes: 0,
            architecture: None,
            pushed_ms,
            by_hand_ms: 0,
            used_ms: 0,
        };
        let image = identify(&entry(1));
        let deployed = DeployedUploads::default();
        let is_deployed_after = |pushed_ms, is_in_use: bool| {
            deployed.record(&[entry(pushed_ms)], &is_in_use.then(|| image.clone()).into_iter().collect());
            deployed.contains(&HeldImage { image: image.clone(), pushed_ms, idle: Duration::ZERO })
        };
        assert!(!is_deployed_after(1, false));
        assert!(is_deployed_after(1, true));
        assert!(is_deployed_after(1, false), "its revision has left the history");
        assert!(!is_deployed_after(2, false), "it was pushed again");
    }
}
