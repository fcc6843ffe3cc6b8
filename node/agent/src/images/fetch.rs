//! Moves blobs between nodes.
//!
//! A node sends a large blob to one peer at a time, and passes a blob on while it is still arriving. Peers that are
//! turned away ask the next node. So the nodes that want a blob form a chain, in which each has a whole uplink. A long
//! chain is slow to form, so a node takes a second peer that has waited for [`OVERDUE`], and the chain becomes a tree.
//! Each node checks the digest itself before it stores the blob.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dunlin_core::contract::{ImageRejection, NodeEvent, Rejection};
use dunlin_core::images::uploads::PushTimes;
use dunlin_drivers::Transfer;
use dunlin_gossip::id::NodeId;
use dunlin_images::{Descriptor, Digest, Entry, MAX_MANIFEST, StoreError};
use dunlin_peer::Stream;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use super::peers::{Request, SURVEY_TIMEOUT};
use super::store::{ImageStore, PIECE, STALL, append, blocking, to_problem};

/// The most peers to which a node sends one large blob at a time.
const MAX_RECEIVERS: usize = 2;
/// How long a node looks for an idle peer before it shares a busy one. About 15 nodes can join a chain in this time.
const OVERDUE: Duration = Duration::from_secs(3);
/// A blob up to this size goes to any number of peers at a time.
const SMALL_BLOB: u64 = 256 << 10;
/// Blobs that a node receives at a time. This bounds its memory.
const MAX_INCOMING: usize = 8;
/// The pause after all peers that have a blob were busy.
const RETRY: Duration = Duration::from_millis(200);

/// A peer's answer to a request for a blob.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Offer {
    /// This many bytes follow.
    Size(u64),
    /// The peer has the blob, and is sending it to others.
    Busy,
    Missing,
}

/// How much of an image a node has.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) done_bytes: u64,
    /// 0 until the manifest has arrived.
    pub(crate) total_bytes: u64,
    /// The peer that pulls the image from its registry, until that peer has it.
    pub(crate) puller: Option<NodeId>,
    /// The last answer of that peer.
    #[serde(skip)]
    pub(super) at_puller: Transfer,
}

/// Values that exist for as long as a task holds them.
#[derive(Debug)]
struct Shared<T>(Mutex<BTreeMap<Digest, Weak<T>>>);

impl<T> Default for Shared<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Shared<T> {
    fn get_or_insert(&self, digest: &Digest, make: impl FnOnce() -> T) -> Arc<T> {
        let mut all = self.0.lock();
        all.retain(|_, value| value.strong_count() > 0);
        let value = all.get(digest).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(make()));
        all.insert(digest.clone(), Arc::downgrade(&value));
        value
    }

    fn get(&self, digest: &Digest) -> Option<Arc<T>> {
        self.0.lock().get(digest)?.upgrade()
    }
}

/// A blob that can be sent.
#[derive(Clone, Debug)]
struct Source {
    file: Arc<File>,
    size: u64,
    /// The bytes in the file so far. The channel closes when no more will come.
    written: watch::Receiver<u64>,
}

/// The transfers of a node.
#[derive(Debug)]
pub(super) struct Transfers {
    images: Shared<Mutex<Progress>>,
    /// One task at a time fetches a blob.
    fetchers: Shared<tokio::sync::Mutex<()>>,
    arriving: Shared<Source>,
    receivers: Shared<Semaphore>,
    incoming: Semaphore,
}

impl Default for Transfers {
    fn default() -> Self {
        Self {
            images: Shared::default(),
            fetchers: Shared::default(),
            arriving: Shared::default(),
            receivers: Shared::default(),
            incoming: Semaphore::new(MAX_INCOMING),
        }
    }
}

impl Transfers {
    pub(super) fn read(&self, image: &Digest) -> Option<Transfer> {
        let Progress { done_bytes, total_bytes, puller, at_puller } = *self.images.get(image)?.lock();
        Some(match puller {
            Some(_) => Transfer { puller, ..at_puller },
            None => Transfer { done_bytes, total_bytes, ..Transfer::default() },
        })
    }

    pub(super) fn progress(&self) -> BTreeMap<Digest, Progress> {
        let images = self.images.0.lock();
        images.iter().filter_map(|(digest, progress)| Some((digest.clone(), *progress.upgrade()?.lock()))).collect()
    }
}

/// The fetch of one image.
struct Fetch<'a> {
    store: &'a ImageStore,
    image: &'a Digest,
    /// The peers in the order in which they are asked. One that fails is removed.
    peers: Vec<NodeId>,
    progress: Arc<Mutex<Progress>>,
    /// The total size of the complete blobs.
    done_bytes: u64,
}

/// How a request for a blob ends, unless this node's own disk fails.
enum Outcome {
    Stored,
    /// The peer is busy, or its transfer broke off because its own source failed.
    TryLater,
    Missing,
    Unusable,
}

impl ImageStore {
    /// Lists an image as in transfer until the result is dropped.
    pub(crate) fn track(&self, image: &Digest) -> Arc<Mutex<Progress>> {
        self.transfers.images.get_or_insert(image, Mutex::default)
    }

    /// Gets the blobs of an image that this node lacks, and adds the image to its catalog.
    pub(crate) async fn fetch(&self, name: &str, image: &Digest, times: PushTimes) -> Result<Entry, Rejection> {
        let is_same = |entry: &Entry| {
            entry.name == name
                && entry.digest == *image
                && entry.pushed_ms >= times.pushed_ms
                && entry.by_hand_ms >= times.by_hand_ms
        };
        if let Some(entry) = self.disk.entries().into_iter().find(is_same) {
            return Ok(entry);
        }
        let peers = self.facts().await?.peers_in_order(self.me, image.as_str());
        self.fetch_from(peers, self.track(image), name, image, times).await
    }

    /// Gets the blobs of an image from these peers, in this order, and adds the image to the catalog.
    pub(super) async fn fetch_from(
        &self,
        peers: Vec<NodeId>,
        progress: Arc<Mutex<Progress>>,
        name: &str,
        image: &Digest,
        times: PushTimes,
    ) -> Result<Entry, Rejection> {
        self.make_room(0).await;
        let mut fetch = Fetch { store: self, image, peers, progress, done_bytes: 0 };
        let blobs = fetch.get_manifests().await?;
        let total_bytes = blobs.values().fold(0, |sum: u64, size| sum.saturating_add(*size));
        let missing = self.on_disk(move |disk| {
            let missing: Vec<_> = blobs.into_iter().filter(|(digest, _)| disk.reuse(digest).is_none()).collect();
            let bytes = missing.iter().fold(0, |sum: u64, (_, size)| sum.saturating_add(*size));
            Ok((missing, bytes))
        });
        let (missing, missing_bytes) = missing.await?;
        self.make_room(missing_bytes).await;
        self.on_disk(move |disk| disk.check_space(missing_bytes)).await?;
        fetch.done_bytes = total_bytes - missing_bytes;
        *fetch.progress.lock() = Progress { done_bytes: fetch.done_bytes, total_bytes, ..Progress::default() };
        for (digest, size) in missing {
            fetch.get_blob(&digest, size).await?;
            fetch.done_bytes += size;
        }
        let entry = self.add(name, image, times).await?;
        tracing::info!(image = name, digest = %image, received_bytes = missing_bytes, "an image has arrived");
        Ok(entry)
    }

    /// Answers a peer's request for a blob.
    pub(super) async fn send_blob(&self, digest: &Digest, is_overdue: bool, stream: &mut Stream) -> io::Result<()> {
        let source = match self.transfers.arriving.get(digest).map(|source| Source::clone(&source)) {
            Some(source) => source,
            None => {
                let wanted = digest.clone();
                let Ok((file, size)) = self.on_disk(move |disk| disk.open_blob(&wanted)).await else {
                    return stream.write_line(&Offer::Missing).await;
                };
                Source { file: Arc::new(file), size, written: watch::channel(size).1 }
            }
        };
        let receivers = self.transfers.receivers.get_or_insert(digest, || Semaphore::new(MAX_RECEIVERS));
        let is_idle = receivers.available_permits() == MAX_RECEIVERS;
        let place = receivers.try_acquire().ok().filter(|_| is_idle || is_overdue);
        if place.is_none() && source.size > SMALL_BLOB {
            return stream.write_line(&Offer::Busy).await;
        }
        stream.write_line(&Offer::Size(source.size)).await?;
        let Source { file, size, mut written } = source;
        let mut sent = 0;
        while sent < size {
            let available = *written.wait_for(|written| *written > sent).await.map_err(io::Error::other)?;
            let file = Arc::clone(&file);
            let mut piece = vec![0; piece_size(available - sent)];
            let piece = blocking(move || file.read_exact_at(&mut piece, sent).map(|()| piece)).await?;
            timeout(STALL, stream.send.write_all(&piece)).await??;
            sent += piece.len() as u64;
        }
        // A whole window may still be on its way, and a connection without a request is soon closed. The peer ends its
        // half of the stream once it has the blob.
        let _ended = timeout(STALL, stream.recv.read_u8()).await;
        Ok(())
    }
}

fn piece_size(left: u64) -> usize {
    usize::try_from(left).map_or(PIECE, |left| left.min(PIECE))
}

impl Fetch<'_> {
    /// Gets the image's manifests, and returns the other blobs that they name, with their sizes.
    async fn get_manifests(&mut self) -> Result<BTreeMap<Digest, u64>, ImageRejection> {
        let mut blobs = BTreeMap::new();
        let mut seen = BTreeSet::new();
        let mut open = vec![self.image.clone()];
        while let Some(digest) = open.pop() {
            if seen.insert(digest.clone()) {
                self.get_blob(&digest, MAX_MANIFEST).await?;
                let manifest = self.store.on_disk(move |disk| disk.manifest(&digest)).await?;
                blobs.extend(manifest.blobs().map(|Descriptor { digest, size }| (digest.clone(), *size)));
                open.extend(manifest.children().cloned());
            }
        }
        Ok(blobs)
    }

    /// Asks the peers in turn until one sends the blob, unless the store has it.
    async fn get_blob(&mut self, digest: &Digest, max_size: u64) -> Result<(), ImageRejection> {
        let fetcher = self.store.transfers.fetchers.get_or_insert(digest, tokio::sync::Mutex::default);
        let _only_fetcher = fetcher.lock().await;
        let wanted = digest.clone();
        if self.store.on_disk(move |disk| Ok(disk.reuse(&wanted))).await?.is_some() {
            return Ok(());
        }
        let _turn = self.store.transfers.incoming.acquire().await;
        let mut broken = BTreeSet::new();
        let began = Instant::now();
        loop {
            let mut may_come = false;
            for peer in self.peers.clone() {
                match self.ask_for(peer, digest, max_size, began.elapsed() >= OVERDUE, &mut broken).await? {
                    Outcome::Stored => {
                        // Ask this peer first from now on: it probably has the image's other blobs too.
                        self.peers.sort_by_key(|other| *other != peer);
                        return Ok(());
                    }
                    Outcome::TryLater => may_come = true,
                    Outcome::Missing => {}
                    Outcome::Unusable => self.peers.retain(|other| *other != peer),
                }
            }
            if !may_come {
                return Err(ImageRejection::MissingBlob { digest: digest.to_string() });
            }
            sleep(RETRY).await;
        }
    }

    /// Asks one peer for a blob. `broken` has the peers whose transfer of it has broken off once.
    async fn ask_for(
        &self,
        peer: NodeId,
        digest: &Digest,
        max_size: u64,
        is_overdue: bool,
        broken: &mut BTreeSet<NodeId>,
    ) -> Result<Outcome, ImageRejection> {
        let asked = timeout(STALL, self.store.ask(peer, Request::Blob { digest: digest.clone(), is_overdue })).await;
        let Ok(Ok((offer, mut stream))) = asked else { return Ok(Outcome::Unusable) };
        let is_intact = match offer {
            Offer::Busy => return Ok(Outcome::TryLater),
            Offer::Missing => return Ok(Outcome::Missing),
            Offer::Size(size) if size > max_size => false,
            Offer::Size(size) => match self.receive(digest, size, &mut stream.recv).await? {
                Some(is_intact) => is_intact,
                None => return Ok(if broken.insert(peer) { Outcome::TryLater } else { Outcome::Unusable }),
            },
        };
        if is_intact {
            return Ok(Outcome::Stored);
        }
        let name = self.store.handle.names(vec![peer]).await.unwrap_or_default().concat();
        self.store.handle.log_event(NodeEvent::WrongDigest { peer: name, digest: digest.to_string() }).await;
        // The peer continues to verify its copy even after this timeout.
        let _dropped =
            timeout(SURVEY_TIMEOUT, self.store.ask::<bool>(peer, Request::Verify { digest: self.image.clone() })).await;
        Ok(Outcome::Unusable)
    }

    /// Stores a blob from a stream. False if its digest is wrong, none if the stream breaks off.
    async fn receive(
        &self,
        digest: &Digest,
        size: u64,
        mut from: impl AsyncRead + Unpin,
    ) -> Result<Option<bool>, ImageRejection> {
        let created = self.store.on_disk(move |disk| {
            let writer = disk.create_blob(size)?;
            Ok((Arc::new(writer.share()?), writer))
        });
        let (file, mut writer) = created.await?;
        let (announce, written) = watch::channel(0);
        let _offered = self.store.transfers.arriving.get_or_insert(digest, || Source { file, size, written });
        while writer.size() < size {
            let mut piece = vec![0; piece_size(size - writer.size())];
            let Ok(Ok(_)) = timeout(STALL, from.read_exact(&mut piece)).await else { return Ok(None) };
            writer = append(writer, piece).await?;
            self.progress.lock().done_bytes = self.done_bytes + writer.size();
            // Hold back the last piece until the digest is checked, so that no peer gets all of a corrupt blob.
            if writer.size() < size {
                announce.send_replace(writer.size());
            }
        }
        let expected = digest.clone();
        match blocking(move || writer.commit(Some(&expected))).await {
            Ok(_) => {
                announce.send_replace(size);
                Ok(Some(true))
            }
            Err(StoreError::WrongDigest { .. }) => Ok(Some(false)),
            Err(error) => Err(to_problem(error)),
        }
    }
}
