//! Keeps a second copy of each stored image that a service needs, and deletes images that nobody has used for long.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::{ImageRejection, Rejection};
use dunlin_core::images::stored::{StoreFacts, StoredImage};
use dunlin_core::images::uploads::{PushTimes, Uploads};
use dunlin_drivers::Faults;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::FaultKind;
use dunlin_host::clock;
use dunlin_images::{Digest, Entry};
use tokio::time::{Instant, sleep};

use super::peers::Request;
use super::store::{ImageStore, current, push_times};

/// How often a node with stored images looks for changes of the live nodes and of the images in use.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// How long a node trusts that a peer still has its copy.
const RECHECK_AFTER: Duration = Duration::from_secs(300);
/// How long a node waits after no peer took a copy.
const RETRY_AFTER: Duration = Duration::from_secs(30);
const SWEEP_EVERY: Duration = Duration::from_secs(3_600);

/// The last attempt to have an image copied.
struct Copied {
    /// The peers tried, ending with the one that took the copy. The copy is retried if other peers rank first.
    asked: Vec<NodeId>,
    has_copy: bool,
    /// Why no peer took a copy that is needed.
    error: Option<String>,
    next: Instant,
}

impl ImageStore {
    /// Makes an image whose blobs are here the current one of its name, and has a peer keep a copy.
    /// Returns that peer's name, or why no peer took it; none in a cluster of one node.
    pub(crate) async fn publish(
        &self,
        name: &str,
        digest: &Digest,
        is_by_hand: bool,
    ) -> Result<Option<Result<String, String>>, Rejection> {
        let facts = self.facts().await?;
        self.deployed.record(&self.disk.entries(), &facts.in_use);
        let inventories = self.inventories(facts.members.keys().copied().collect()).await;
        // The clock of the node that pushed last may be ahead of this one.
        let last = current(inventories.values().flat_map(|inventory| &inventory.images)).get(name).map(|e| e.pushed_ms);
        let pushed_ms = clock::wall().0.max(last.unwrap_or(0).saturating_add(1));
        let by_hand_ms = if is_by_hand { pushed_ms } else { 0 };
        let entry = self.add(name, digest, PushTimes { pushed_ms, by_hand_ms }).await?;
        let peers = facts.peers_in_order(self.me, digest.as_str());
        if peers.is_empty() {
            return Ok(None);
        }
        let name_of = |node: NodeId| facts.members.get(&node).map(|member| member.name.clone()).unwrap_or_default();
        Ok(Some(self.copy_to_first(&peers, &entry).await.map(name_of)))
    }

    /// The entry that was pushed last under each name, on any live node.
    pub(super) async fn current_entries(&self) -> Result<BTreeMap<String, Entry>, Rejection> {
        let inventories = self.inventories(self.facts().await?.members.into_keys().collect()).await;
        let entries = current(inventories.values().flat_map(|inventory| &inventory.images));
        Ok(entries.into_iter().map(|(name, entry)| (name.to_owned(), entry.clone())).collect())
    }

    /// The images of all live nodes, by name.
    pub(crate) async fn list_uploads(&self) -> Result<BTreeMap<String, Uploads>, Rejection> {
        let inventories = self.inventories(self.facts().await?.members.into_keys().collect()).await;
        let mut uploads: BTreeMap<String, Uploads> = BTreeMap::new();
        for entry in inventories.into_values().flat_map(|inventory| inventory.images) {
            let times = uploads.entry(entry.name).or_default().entry(entry.digest.to_string()).or_default();
            times.pushed_ms = times.pushed_ms.max(entry.pushed_ms);
            times.by_hand_ms = times.by_hand_ms.max(entry.by_hand_ms);
        }
        Ok(uploads)
    }

    /// Gets the current image of a name into this node's store.
    pub(super) async fn fetch_current(&self, name: &str) -> Result<Entry, Rejection> {
        let entry = self.current_entries().await?.remove(name);
        let entry = entry.ok_or_else(|| ImageRejection::NoSuchImage { name: name.to_owned() })?;
        self.fetch(name, &entry.digest, push_times(&entry)).await
    }

    /// Asks peers in turn until one has a copy. Returns that one, or the last refusal.
    async fn copy_to_first(&self, peers: &[NodeId], entry: &Entry) -> Result<NodeId, String> {
        let request = Request::Keep {
            name: entry.name.clone(),
            digest: entry.digest.clone(),
            pushed_ms: entry.pushed_ms,
            by_hand_ms: entry.by_hand_ms,
        };
        let mut refusal = String::new();
        for peer in peers {
            refusal = match self.ask::<Option<String>>(*peer, request.clone()).await {
                Ok((None, _)) => return Ok(*peer),
                Ok((Some(why), _)) => why,
                Err(error) => error.to_string(),
            };
        }
        Err(refusal)
    }

    async fn keep_copies(&self, facts: &StoreFacts, copied: &mut BTreeMap<StoredImage, Copied>) {
        copied.retain(|image, _| facts.in_use.contains(image));
        for entry in self.disk.entries() {
            let image = StoredImage { name: entry.name.clone(), digest: entry.digest.to_string() };
            if !facts.in_use.contains(&image) {
                continue;
            }
            let mut peers = facts.peers_in_order(self.me, &image.digest);
            let holds = |last: &Copied| {
                Instant::now() < last.next
                    && if last.has_copy { peers.starts_with(&last.asked) } else { peers == last.asked }
            };
            if peers.is_empty() {
                copied.remove(&image);
                continue;
            }
            if copied.get(&image).is_some_and(holds) {
                continue;
            }
            let taken = self.copy_to_first(&peers, &entry).await;
            let mut next = Instant::now() + RECHECK_AFTER;
            let mut error = None;
            match &taken {
                Ok(keeper) => peers.truncate(peers.iter().take_while(|peer| *peer != keeper).count() + 1),
                // Peers with little room refuse such an image.
                Err(_) if self.is_for_old_rollback(&image).await => {}
                Err(why) => {
                    tracing::warn!(image = image.name, why, "no other node keeps a copy of an image");
                    next = Instant::now() + RETRY_AFTER;
                    error = Some(why.clone());
                }
            }
            copied.insert(image, Copied { asked: peers, has_copy: taken.is_ok(), error, next });
        }
    }

    async fn sweep(&self, facts: &StoreFacts) {
        let in_use: BTreeSet<Digest> = facts.in_use.iter().filter_map(|image| Digest::parse(&image.digest)).collect();
        if let Err(rejection) = self.on_disk(move |disk| disk.sweep(&in_use, clock::wall().0)).await {
            tracing::warn!(why = %Rejection::from(rejection), "unused images were not deleted");
        }
    }
}

/// Maintains the store until the agent stops.
pub(super) async fn maintain(store: Arc<ImageStore>, faults: Faults) {
    let mut copied = BTreeMap::new();
    let mut next_sweep = Instant::now() + SWEEP_EVERY;
    loop {
        sleep(LOOK_EVERY).await;
        let is_sweep_due = Instant::now() >= next_sweep;
        if !is_sweep_due && current(&store.disk.entries()).is_empty() {
            faults.retain(FaultKind::IMAGE_NOT_COPIED, |_| false);
            continue;
        }
        let Ok(facts) = store.facts().await else { return };
        store.deployed.record(&store.disk.entries(), &facts.in_use);
        if is_sweep_due {
            store.sweep(&facts).await;
            next_sweep = Instant::now() + SWEEP_EVERY;
        }
        store.keep_copies(&facts, &mut copied).await;

        let errors = copied.iter().filter_map(|(image, last)| Some((image.name.as_str(), last.error.as_ref()?)));
        faults.replace(FaultKind::IMAGE_NOT_COPIED, &errors.collect::<Vec<_>>());
    }
}
