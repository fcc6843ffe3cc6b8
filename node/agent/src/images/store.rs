//! This node's image store as the rest of the agent uses it: blocking calls run off the agent's thread.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_core::contract::{ImageRejection, Rejection};
use dunlin_core::images::cache;
use dunlin_core::images::stored::StoreFacts;
use dunlin_core::images::uploads::PushTimes;
use dunlin_drivers::RegistryEndpoint;
use dunlin_gossip::id::NodeId;
use dunlin_host::clock;
use dunlin_images::{BlobWriter, Digest, Entry, Store, StoreError};
use dunlin_transport::Net;
use futures_util::{Stream, stream};
use http_body_util::BodyExt as _;
use hyper::body::Body;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::eviction::{DeployedUploads, EngineRelief};
use super::fetch::Transfers;
use crate::run::call::LoopHandle;
use crate::settings::Settings;

/// The bytes of a blob that one transfer holds in memory.
pub(super) const PIECE: usize = 256 << 10;
/// An upload, whose size is unknown, makes room for this many bytes at a time.
const ROOM_STEP: u64 = 8 << 20;
/// A transfer fails when its sender or its receiver stalls for this long.
pub(super) const STALL: Duration = Duration::from_secs(60);

/// This node's image store, and its connection to the stores of its peers.
#[derive(Debug)]
pub(crate) struct ImageStore {
    pub(crate) disk: Store,
    pub(super) me: NodeId,
    pub(super) net: Net,
    pub(super) transfers: Transfers,
    pub(super) relief: EngineRelief,
    pub(super) deployed: DeployedUploads,
    pub(super) endpoint: OnceCell<RegistryEndpoint>,
    pub(super) handle: LoopHandle,
    /// True if the node shares the images that it pulls from registries, and uses those of its peers.
    pub(super) is_cache_on: bool,
    /// The bytes of the engine's disk for the images of other nodes' replicas.
    pub(super) spare_budget: u64,
    /// The images that this agent has fetched as spares, and has had no use for since.
    pub(super) fetched_spares: Mutex<BTreeSet<String>>,
}

impl ImageStore {
    pub(crate) fn open(settings: &Settings, me: NodeId, net: Net, handle: LoopHandle) -> Arc<Self> {
        let disk = Store::open(&settings.data_dir.join("images"));
        let is_cache_on = settings.image_cache;
        Arc::new(Self {
            disk,
            me,
            net,
            transfers: Transfers::default(),
            relief: EngineRelief::default(),
            deployed: DeployedUploads::default(),
            endpoint: OnceCell::new(),
            handle,
            is_cache_on,
            spare_budget: settings.spare_images,
            fetched_spares: Mutex::default(),
        })
    }

    pub(crate) async fn facts(&self) -> Result<StoreFacts, Rejection> {
        self.handle.read(|node| StoreFacts::new(node.view())).await
    }

    /// Runs a call of the store on a thread that may block.
    pub(crate) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, ImageRejection> {
        let disk = self.disk.clone();
        blocking(move || work(&disk)).await.map_err(to_problem)
    }

    /// Adds an image to the catalog. All of its blobs must be here.
    pub(crate) async fn add(&self, name: &str, digest: &Digest, times: PushTimes) -> Result<Entry, ImageRejection> {
        let name = name.to_owned();
        let digest = digest.clone();
        self.on_disk(move |disk| disk.add_image(&name, &digest, times.pushed_ms, times.by_hand_ms, clock::wall().0))
            .await
    }

    /// Starts the upload of a blob.
    pub(crate) async fn create_blob(&self) -> Result<BlobWriter, ImageRejection> {
        self.make_room(ROOM_STEP).await;
        self.on_disk(|disk| disk.create_blob(0)).await
    }

    /// Appends the body of a request to a blob.
    pub(crate) async fn append_body<B>(&self, mut writer: BlobWriter, body: B) -> Result<BlobWriter, ImageRejection>
    where
        B: Body<Data = Bytes>,
    {
        let broke_off = || ImageRejection::InvalidContent { error: "the upload broke off".to_owned() };
        let mut body = pin!(body);
        let mut piece = Vec::new();
        loop {
            let frame =
                timeout(STALL, body.frame()).await.map_err(|_| broke_off())?.transpose().map_err(|_| broke_off())?;
            let Some(frame) = frame else { return append(writer, piece).await };
            piece.extend_from_slice(&frame.into_data().unwrap_or_default());
            if piece.len() >= PIECE {
                let step = writer.size() / ROOM_STEP;
                writer = append(writer, std::mem::take(&mut piece)).await?;
                if writer.size() / ROOM_STEP > step {
                    self.make_room(ROOM_STEP).await;
                }
            }
        }
    }

    /// Deletes the damaged blobs of an image, so that the next fetch replaces them. True if it found any.
    pub(crate) async fn drop_if_damaged(&self, image: &Digest) -> bool {
        let digest = image.clone();
        let is_damaged = self.on_disk(move |disk| disk.verify_image(&digest)).await == Ok(false);
        if is_damaged {
            tracing::warn!(%image, "a stored image is damaged or incomplete on this node, and is dropped");
        }
        is_damaged
    }
}

/// The entry that was pushed last under each name. Cached images are left out.
pub(crate) fn current<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> BTreeMap<&'a str, &'a Entry> {
    let mut entries: Vec<&Entry> = entries.into_iter().filter(|entry| cache::split(&entry.name).is_none()).collect();
    entries.sort_by_key(|entry| (entry.pushed_ms, &entry.digest));
    entries.into_iter().map(|entry| (entry.name.as_str(), entry)).collect()
}

pub(super) const fn push_times(entry: &Entry) -> PushTimes {
    PushTimes { pushed_ms: entry.pushed_ms, by_hand_ms: entry.by_hand_ms }
}

pub(crate) fn parse_digest(text: &str) -> Result<Digest, ImageRejection> {
    Digest::parse(text).ok_or_else(|| ImageRejection::InvalidDigest { text: text.to_owned() })
}

pub(super) async fn blocking<T: Send + 'static, E: From<io::Error> + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, E> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

pub(super) fn to_problem(error: StoreError) -> ImageRejection {
    match error {
        StoreError::DiskFull { path, free, needed } => {
            ImageRejection::DiskFull { path: path.display().to_string(), free, needed }
        }
        StoreError::MissingBlob(digest) => ImageRejection::MissingBlob { digest: digest.to_string() },
        StoreError::WrongDigest { .. } | StoreError::Invalid(_) => {
            ImageRejection::InvalidContent { error: error.to_string() }
        }
        StoreError::Io(error) => ImageRejection::StoreFailed { error: error.to_string() },
    }
}

pub(super) async fn append(mut writer: BlobWriter, piece: Vec<u8>) -> Result<BlobWriter, ImageRejection> {
    blocking(move || writer.append(&piece).map(|()| writer)).await.map_err(to_problem)
}

/// Streams a file or an archive in pieces.
pub(crate) fn read_pieces(from: impl Read + Send + 'static) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    stream::try_unfold(from, |mut from| {
        blocking(move || {
            let mut piece = Vec::with_capacity(PIECE);
            from.by_ref().take(PIECE as u64).read_to_end(&mut piece)?;
            Ok((!piece.is_empty()).then(|| (piece.into(), from)))
        })
    })
}
