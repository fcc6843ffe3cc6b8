//! The requests about images between two nodes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::images::stored::{Presence, store_name};
use dunlin_core::images::uploads::PushTimes;
use dunlin_core::images::{Lookup, Resolved};
use dunlin_drivers::{Drivers, LOOKUP_TIMEOUT};
use dunlin_gossip::id::NodeId;
use dunlin_images::{Digest, Entry};
use dunlin_peer::{Endpoint, Incoming, Query, Stream};
use futures_util::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::fetch::Progress;
use super::store::ImageStore;

/// The longest answer: a catalog of about 15,000 images.
const MAX_LINE: u64 = 4 << 20;
/// Nodes that are asked at a time.
const AT_A_TIME: usize = 32;
/// Timeout for querying all nodes. Each deploy does that, so a node that has just died delays a deploy this long.
pub(crate) const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);

/// Has a node's engine look up the digest of an image.
pub(crate) const RESOLVE_IMAGE: Query<Lookup, Option<Resolved>> =
    Query::new("resolve-image", 64 << 10, LOOKUP_TIMEOUT.saturating_add(Duration::from_secs(5)));
/// Asks a node's store. The answer is one line of JSON. For a blob, its bytes follow.
pub(crate) const IMAGES: Endpoint<Request> =
    Endpoint::new("images").transfer_if(|request| matches!(request, Request::Blob { .. }));

/// A request of one store to another.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    /// Answered with an [`Inventory`].
    Inventory,
    /// Answered with the [`Presence`] of an image name as a Compose file writes it.
    Presence { image: String },
    /// Answered with an [`Offer`](super::fetch::Offer).
    Blob {
        digest: Digest,
        /// True if the requesting node has been turned away by busy peers for a long time.
        #[serde(default)]
        is_overdue: bool,
    },
    /// Pull this image from its registry and share it. Answered with a [`PullAnswer`](dunlin_drivers::PullAnswer).
    Pull { image: String },
    /// Fetch this image and keep it. Answered, once that is over, with the error or null.
    Keep {
        name: String,
        digest: Digest,
        pushed_ms: u64,
        #[serde(default)]
        by_hand_ms: u64,
    },
    /// A blob of this image arrived with a wrong digest. Answered with true if the image was damaged and is dropped.
    Verify { digest: Digest },
    /// Remove these images. Answered with the freed bytes, or null if the disk failed.
    Remove { images: Vec<(String, Digest)> },
}

/// The images that a node has, and those that it is getting.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Inventory {
    pub(crate) images: Vec<Entry>,
    pub(crate) transfers: BTreeMap<Digest, Progress>,
}

impl ImageStore {
    /// Asks a peer and waits for its answer, however long that takes.
    pub(super) async fn ask<T: DeserializeOwned>(&self, node: NodeId, request: Request) -> io::Result<(T, Stream)> {
        let mut stream = IMAGES.open(&self.net, node, &request).await.map_err(io::Error::other)?;
        Ok((stream.read_line(MAX_LINE).await?, stream))
    }

    /// Asks all of these nodes but this one. Nodes that do not answer in time, or have no store, are left out.
    pub(crate) async fn ask_all<T: DeserializeOwned>(
        &self,
        nodes: Vec<NodeId>,
        request: &Request,
        within: Duration,
    ) -> BTreeMap<NodeId, T> {
        let peers: Vec<NodeId> = nodes.into_iter().filter(|node| *node != self.me).collect();
        let ask = |node| async move { self.ask(node, request.clone()).await.ok().map(|(answer, _)| (node, answer)) };
        let answers = stream::iter(peers).map(ask).buffer_unordered(AT_A_TIME).take_until(sleep(within));
        answers.collect::<Vec<_>>().await.into_iter().flatten().collect()
    }

    /// The inventories of these nodes, and of this one.
    pub(crate) async fn inventories(&self, nodes: Vec<NodeId>) -> BTreeMap<NodeId, Inventory> {
        let mut all = self.ask_all(nodes, &Request::Inventory, SURVEY_TIMEOUT).await;
        all.insert(self.me, self.inventory());
        all
    }

    fn inventory(&self) -> Inventory {
        Inventory { images: self.disk.entries(), transfers: self.transfers.progress() }
    }

    /// Whether this node has an image of this name. None if its engine does not answer.
    pub(crate) async fn presence(&self, drivers: &Drivers, image: &str) -> Option<Presence> {
        let name = store_name(image).ok()?;
        let in_store = self.disk.entries().iter().any(|entry| entry.name == name);
        let in_engine = drivers.has_image(image).await.or_else(|| in_store.then_some(false))?;
        Some(Presence { in_store, in_engine })
    }

    /// Removes images from this node's store, and returns the freed bytes.
    pub(crate) async fn remove(&self, images: Vec<(String, Digest)>) -> Option<u64> {
        let is_chosen = move |entry: &Entry| images.contains(&(entry.name.clone(), entry.digest.clone()));
        let freed = self.on_disk(|disk| disk.remove_images(is_chosen)).await;
        freed.inspect_err(|problem| tracing::warn!(?problem, "images were not removed")).ok()
    }

    /// Answers a peer.
    pub(crate) async fn serve(
        self: Arc<Self>,
        drivers: Arc<Drivers>,
        request: Request,
        incoming: Incoming,
    ) -> io::Result<()> {
        let mut stream = incoming.accept().await?;
        match request {
            Request::Inventory => stream.write_line(&self.inventory()).await,
            Request::Presence { image } => stream.write_line(&self.presence(&drivers, &image).await).await,
            Request::Blob { digest, is_overdue } => self.send_blob(&digest, is_overdue, &mut stream).await,
            Request::Pull { image } => stream.write_line(&drivers.pull_for_peer(&image).await).await,
            Request::Keep { name, digest, .. } if self.would_evict(&name, &digest).await => {
                stream.write_line(&"the disk has no room for the images of old revisions").await
            }
            Request::Keep { name, digest, pushed_ms, by_hand_ms } => {
                let failure = self.fetch(&name, &digest, PushTimes { pushed_ms, by_hand_ms }).await.err();
                stream.write_line(&failure.map(|problem| problem.to_string())).await
            }
            Request::Verify { digest } => stream.write_line(&self.drop_if_damaged(&digest).await).await,
            Request::Remove { images } => stream.write_line(&self.remove(images).await).await,
        }
    }
}
