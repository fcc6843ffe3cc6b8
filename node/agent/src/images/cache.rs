//! The store's half of the pull-through cache: gets a registry's image through the node that pulls it, and expires the
//! copies. [`dunlin_core::images::cache`] chooses that node.
//!
//! The cache only saves requests to the registry. After any failure here, the node pulls from the registry by itself.

use std::io::{self, Read};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use dunlin_core::contract::{ImageRejection, Rejection};
use dunlin_core::images::cache::{CachePlan, split};
use dunlin_core::images::uploads::PushTimes;
use dunlin_drivers::{PullAnswer, Transfer};
use dunlin_gossip::id::NodeId;
use dunlin_host::clock;
use dunlin_images::{Digest, Entry, archive};
use futures_util::{Stream, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::fetch::Progress;
use super::peers::Request;
use super::store::{ImageStore, push_times};

/// A node that does not answer for this long is skipped.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// A node stops waiting for a peer whose engine reports no progress for this long. A guess: an engine is silent while
/// it prepares the export of a large image.
const PULLER_STALL: Duration = Duration::from_secs(120);
/// How long a copy stays. The engine of the node that pulled the image can export it again.
const KEEP_COPIES: Duration = Duration::from_secs(24 * 3_600);
const EXPIRE_EVERY: Duration = Duration::from_secs(60);
/// Disk space that the cache leaves free beyond the store's reserve, so that it never crowds out a pushed image.
const HEADROOM: u64 = 1 << 30;
/// The room that a received image needs, in multiples of its compressed size. A guess: the engine unpacks it, often on
/// the same disk.
const ROOM_FACTOR: u64 = 4;
/// Pieces of an archive that wait for the thread that compresses them.
const QUEUED_PIECES: usize = 4;

impl ImageStore {
    /// This node's copy of a registry's image, under any name.
    pub(super) fn find_cached(&self, image: &str) -> Option<Entry> {
        let (_, digest) = split(image)?;
        self.disk.entries().into_iter().find(|entry| split(&entry.name).is_some_and(|(_, other)| other == digest))
    }

    /// Checks that the cache may write this many bytes.
    pub(super) async fn check_cache_room(&self, bytes: u64) -> Result<(), ImageRejection> {
        self.on_disk(move |disk| disk.check_space(bytes.saturating_add(HEADROOM))).await
    }

    /// Gets a copy of a registry's image into this store. None if this node is to pull the image by itself.
    pub(super) async fn fetch_cached(&self, image: &str) -> Result<Option<Entry>, String> {
        let Some((_, digest)) = split(image) else { return Ok(None) };
        if let Some(entry) = self.find_cached(image) {
            return Ok(Some(entry));
        }
        let Some(progress) = Digest::parse(digest).map(|digest| self.track(&digest)) else { return Ok(None) };
        let wanted = digest.to_owned();
        let plan = self.handle.read(move |node| CachePlan::new(node.view(), &wanted)).await;
        let plan = plan.map_err(|rejection| rejection.to_string())?;
        for puller in plan.pullers {
            progress.lock().puller = Some(puller);
            let Some(copy) = self.wait_for_puller(puller, image, &progress).await? else { continue };
            let peers = [puller].into_iter().chain(plan.receivers.into_iter().filter(|node| *node != puller)).collect();
            let fetched = async {
                self.check_cache_room(copy.bytes.saturating_mul(ROOM_FACTOR)).await?;
                self.fetch_from(peers, Arc::clone(&progress), image, &copy.digest, push_times(&copy)).await
            };
            return fetched.await.map(Some).map_err(|rejection| rejection.to_string());
        }
        Ok(None)
    }

    /// Has a peer pull an image, and waits for its copy. None if the peer declines or is down.
    async fn wait_for_puller(
        &self,
        puller: NodeId,
        image: &str,
        progress: &Mutex<Progress>,
    ) -> Result<Option<Entry>, String> {
        let mut last_activity = None;
        let mut changed_at = Instant::now();
        loop {
            let asked = timeout(ANSWER_TIMEOUT, self.ask(puller, Request::Pull { image: image.to_owned() })).await;
            let Ok(Ok((answer, _))) = asked else { return Ok(None) };
            match answer {
                PullAnswer::Ready(copy) => return Ok(Some(copy)),
                PullAnswer::Declined => return Ok(None),
                PullAnswer::Failed(why) => return Err(format!("node {puller} did not get it: {why}")),
                PullAnswer::Working { activity, done_bytes, total_bytes } if last_activity != Some(activity) => {
                    // The first answer shows no progress: the counter covers all pulls of that peer.
                    let counter = last_activity.map_or(0, |_| activity);
                    progress.lock().at_puller = Transfer { puller: None, done_bytes, total_bytes, activity: counter };
                    last_activity = Some(activity);
                    changed_at = Instant::now();
                }
                PullAnswer::Working { .. } if changed_at.elapsed() > PULLER_STALL => {
                    return Err(format!("node {puller} has made no progress for {PULLER_STALL:?}"));
                }
                PullAnswer::Working { .. } => {}
            }
        }
    }

    /// Stores the engine's archive of a registry's image as this node's copy.
    pub(super) async fn add_cached(
        &self,
        image: &str,
        diff_ids: Vec<Digest>,
        pieces: impl Stream<Item = io::Result<Bytes>>,
    ) -> Result<Entry, ImageRejection> {
        let (sender, queue) = mpsc::channel(QUEUED_PIECES);
        let forward = async move {
            let mut pieces = pin!(pieces);
            while let Some(piece) = pieces.next().await {
                if sender.send(piece).await.is_err() {
                    return;
                }
            }
        };
        let reader = QueueReader { queue, piece: Bytes::new() };
        let (manifest, ()) = tokio::join!(self.on_disk(move |disk| archive::import(disk, reader, &diff_ids)), forward);
        self.add(image, &manifest?, PushTimes { pushed_ms: clock::wall().0, by_hand_ms: 0 }).await
    }

    /// Deletes the copies that have expired. Deletes all copies if the cache is off or the disk is nearly full.
    async fn expire_cached(&self) {
        if !self.disk.entries().iter().any(|entry| split(&entry.name).is_some()) {
            return;
        }
        let may_keep = self.is_cache_on && self.check_cache_room(0).await.is_ok();
        let now_ms = clock::wall().0;
        let removed = self.on_disk(move |disk| disk.remove_images(|entry| is_expired(entry, may_keep, now_ms))).await;
        if let Err(rejection) = removed {
            tracing::warn!(why = %Rejection::from(rejection), "cached images were not deleted");
        }
    }
}

fn is_expired(entry: &Entry, may_keep: bool, now_ms: u64) -> bool {
    let age = Duration::from_millis(now_ms.saturating_sub(entry.used_ms));
    split(&entry.name).is_some() && (!may_keep || age >= KEEP_COPIES)
}

/// Expires copies until the agent stops.
pub(super) async fn maintain(store: Arc<ImageStore>) {
    loop {
        store.expire_cached().await;
        sleep(EXPIRE_EVERY).await;
    }
}

/// Lets a blocking thread read the pieces that a task sends.
struct QueueReader {
    queue: mpsc::Receiver<io::Result<Bytes>>,
    piece: Bytes,
}

impl Read for QueueReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            let Some(piece) = self.queue.blocking_recv() else { return Ok(0) };
            self.piece = piece?;
        }
        (&mut self.piece).reader().read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn entry(name: &str) -> Entry {
        Entry {
            name: name.to_owned(),
            digest: Digest::of(b""),
            bytes: 0,
            architecture: None,
            pushed_ms: 0,
            by_hand_ms: 0,
            used_ms: 0,
        }
    }

    #[test]
    fn copy_expires_after_a_day_or_when_room_is_short() {
        let copy = entry("redis:7@sha256:00");
        assert!(!is_expired(&copy, true, DAY_MS - 1));
        assert!(is_expired(&copy, true, DAY_MS));
        assert!(is_expired(&copy, false, 0));
    }

    #[test]
    fn pushed_image_never_expires_with_the_cache() {
        assert!(!is_expired(&entry("web:1"), false, DAY_MS));
    }
}
