//! Publishes the changes of the originals on this node's host.
//!
//! Each original is polled, because notifications miss network file systems and replaced links. A poll reads only
//! metadata. A change is read once it has lasted for one poll, so that a half-written file stays on this host.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::{Ack, Rejection, Reply, Request};
use dunlin_core::data::originals::{self, ChangedCopy, Limit, OwnOriginal};
use dunlin_core::images::stored::{MAX_STORED_FILES, StoredImage, files_name};
use dunlin_core::text::{bytes, quoted};
use dunlin_drivers::Faults;
use dunlin_drivers::paths::{self, Stamp};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::limits::MAX_SPEC;
use dunlin_gossip::model::{FaultKind, FileTree, Original, Requester};
use dunlin_gossip::wire::codec;
use dunlin_images::files::store_files;
use dunlin_peer::Query;
use dunlin_transport::Net;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use super::{RETRY, wait_for_change};
use crate::images::ImageStore;
use crate::run::{Agent, AgentHandle};

/// The pause between two polls of an original.
const POLL: Duration = Duration::from_secs(1);
/// The further pause for each entry of a folder. An entry takes a few microseconds, so polls use about 1% of a CPU.
const POLL_PER_ENTRY: Duration = Duration::from_micros(300);
/// An original that never rests is published after this long, if it does not change while it is read.
const MAX_UNREST: Duration = Duration::from_secs(10);
/// The bytes per second that the originals of a node may add to the records: an eighth of what it may write.
const RECORD_RATE: usize = 16 << 10;
/// The pause after a push to the image stores, as a multiple of the time that the push has taken.
const REST_FACTOR: u32 = 10;
/// How long a command waits for the newest content of its files. Content that takes longer arrives after the start.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(4);

/// Asks a node to publish its originals at once. It answers when all nodes have them.
pub(crate) const PUBLISH: Query<BTreeMap<String, Limit>, ()> = Query::new("publish-originals", 16, REFRESH_TIMEOUT);

/// Why an original's content does not reach the other hosts.
#[derive(Debug, thiserror::Error)]
enum PublishError {
    #[error("it cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    #[error("it has more than {}, or holds a socket or device", bytes(MAX_STORED_FILES))]
    TooLarge,
    #[error("it is no readable file of up to {}", bytes(MAX_SPEC as u64))]
    NoSmallFile,
    #[error("it is too large or looks secret; to copy it anyway, mount it by a relative path")]
    NotPublic,
    #[error("an empty folder has taken its place; mount its disk, or create a file in it")]
    Bare,
    #[error("{0}")]
    Refused(#[from] Rejection),
}

/// The state of one original.
#[derive(Debug, Default)]
struct Progress {
    /// The stamp at the last poll.
    seen: Option<Stamp>,
    /// The stamp and the limit of the published content.
    published: Option<(Stamp, Limit)>,
    /// When a poll first found it changed.
    changed_at: Option<Instant>,
}

/// The states of this host's originals, by path. Polls and commands take turns through the inner lock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Originals(Arc<Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<Progress>>>>>);

/// Reads this host's originals, and writes their contents to the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Publisher {
    me: NodeId,
    agent: AgentHandle,
    net: Net,
    store: Arc<ImageStore>,
    faults: Faults,
    /// When the rests of the polled originals end.
    rests: Arc<Mutex<Vec<Instant>>>,
    originals: Originals,
}

impl Agent {
    pub(crate) fn publisher(&self) -> Publisher {
        Publisher {
            me: self.me,
            agent: self.own_handle.clone(),
            net: self.net.clone(),
            store: Arc::clone(&self.images),
            faults: self.drivers.faults().clone(),
            rests: Arc::default(),
            originals: self.originals.clone(),
        }
    }
}

impl Publisher {
    /// Polls each original in a task of its own, so that a share which hangs delays no other.
    pub(super) async fn run(self, mut changes: watch::Receiver<u64>) {
        let mut tasks = JoinSet::new();
        let mut polled: BTreeMap<String, watch::Sender<OwnOriginal>> = BTreeMap::new();
        loop {
            while tasks.try_join_next().is_some() {}
            let Ok(own) = self.agent.run(|agent| originals::list_own(agent.node.view())).await else { return };

            polled.retain(|path, _| own.contains_key(path));
            self.originals.0.lock().retain(|path, progress| own.contains_key(path) || Arc::strong_count(progress) > 1);
            self.faults.retain(FaultKind::FILE_NOT_SENT, |subject| own.keys().any(|path| path.starts_with(subject)));
            for (path, original) in own {
                if let Some(sender) = polled.get(&path) {
                    sender.send_replace(original);
                } else {
                    let (sender, receiver) = watch::channel(original);
                    tasks.spawn(self.clone().follow(path.clone(), receiver));
                    polled.insert(path, sender);
                }
            }
            wait_for_change(&mut changes).await;
        }
    }

    /// Has the nodes publish these originals now, so that containers which start next have the newest content. A
    /// failure shows as a problem once a poll has it too.
    pub(crate) async fn refresh(&self, originals: &[Original]) {
        let mut by_node: BTreeMap<NodeId, BTreeMap<String, Limit>> = BTreeMap::new();
        for original in originals {
            let limit = Limit::of(&original.usage);
            let known = by_node.entry(original.node).or_default().entry(original.path.clone()).or_insert(limit);
            *known = limit.max(*known);
        }
        let ask = async |(node, paths)| {
            if node == self.me {
                self.clone().publish_now(paths).await;
            } else if let Err(error) = PUBLISH.ask(&self.net, node, &paths).await {
                tracing::debug!(%node, %error, "the host of a mounted file does not answer, so its last content counts");
            }
        };
        let _late = timeout(REFRESH_TIMEOUT, join_all(by_node.into_iter().map(ask))).await;
    }

    /// Answers [`PUBLISH`]. The work goes on if the caller stops waiting.
    pub(crate) async fn publish_now(self, paths: BTreeMap<String, Limit>) {
        let spawn = |(path, limit): (String, Limit)| {
            let publisher = self.clone();
            tokio::spawn(async move {
                let progress = publisher.find_progress(&path);
                let mut progress = progress.lock().await;
                let stamp = read_stamp(&path).await?;
                publisher.publish(&path, stamp, limit, Ack::All, &mut progress).await
            })
        };
        join_all(paths.into_iter().map(spawn)).await;
    }

    fn find_progress(&self, path: &str) -> Arc<tokio::sync::Mutex<Progress>> {
        Arc::clone(self.originals.0.lock().entry(path.to_owned()).or_default())
    }

    /// Polls one original until the sender is dropped.
    async fn follow(self, path: String, own: watch::Receiver<OwnOriginal>) {
        let progress = self.find_progress(&path);
        while own.has_changed().is_ok() {
            let original = own.borrow().clone();
            let polled = self.poll(&path, &original, &mut *progress.lock().await).await;
            let detail = match (&polled, &original.ignored_for) {
                (_, Some(ChangedCopy { path, node })) => Some(format!(
                    "a container on {node} has changed its copy; to give that up: `dunlin deploy --switch-data {}`",
                    quoted(path)
                )),
                (Err(error), None) if original.has_copies => Some(error.to_string()),
                (_, None) => None,
            };
            self.faults.record(FaultKind::FILE_NOT_SENT, &path, detail);
            let pause = match polled {
                Ok(pause) => pause,
                // An editor may have moved the file aside for a moment.
                Err(PublishError::Unreadable(error)) if error.kind() == io::ErrorKind::NotFound => POLL,
                Err(_) => RETRY,
            };
            sleep(pause).await;
        }
    }

    /// Publishes an original if it has changed and come to rest. Returns the pause before the next poll.
    async fn poll(
        &self,
        path: &str,
        original: &OwnOriginal,
        progress: &mut Progress,
    ) -> Result<Duration, PublishError> {
        let stamp = read_stamp(path).await?;
        let pause = POLL + POLL_PER_ENTRY * stamp.entries;
        let is_at_rest = progress.seen.replace(stamp) == Some(stamp);
        if !original.is_published {
            progress.published = None;
        }
        if progress.published == Some((stamp, original.limit)) {
            return Ok(pause);
        }
        if !is_at_rest && progress.changed_at.get_or_insert_with(Instant::now).elapsed() < MAX_UNREST {
            return Ok(pause);
        }
        let rest = self.publish(path, stamp, original.limit, Ack::Nodes(1), progress).await?;
        Ok(pause.max(self.share_rest(rest)))
    }

    /// Lengthens the rest of an original by the number of others that are resting, so that all share one budget.
    fn share_rest(&self, rest: Duration) -> Duration {
        let now = Instant::now();
        let mut ends = self.rests.lock();
        ends.retain(|end| *end > now);
        let rest = rest * u32::try_from(ends.len() + 1).unwrap_or(u32::MAX);
        ends.push(now + rest);
        rest
    }

    /// Writes the content that has this stamp, unless the cluster has it. Returns how long the original should rest.
    async fn publish(
        &self,
        path: &str,
        stamp: Stamp,
        limit: Limit,
        ack: Ack,
        progress: &mut Progress,
    ) -> Result<Duration, PublishError> {
        if progress.published == Some((stamp, limit)) {
            return Ok(Duration::ZERO);
        }
        let began = Instant::now();
        let tree = self.read(path, limit).await?;
        // A large folder may change during every read. The next poll finds that change.
        if tree.as_stored().is_none() && read_stamp(path).await? != stamp {
            return Ok(Duration::ZERO);
        }
        // The folder of a disk that is not mounted must not empty the copies on all hosts.
        let is_same_folder = progress.published.is_some_and(|(last, _)| last.root == stamp.root);
        if !originals::has_files(&tree) && !is_same_folder {
            let path = path.to_owned();
            if self.agent.run(move |agent| originals::has_published_files(agent.node.view(), &path)).await? {
                return Err(PublishError::Bare);
            }
        }
        let mut rest = match tree.as_stored() {
            Some(_) => began.elapsed() * REST_FACTOR,
            None => Duration::from_millis((codec::encode(&tree).len() * 1_000 / RECORD_RATE) as u64),
        };

        let node = self.me;
        let path = path.to_owned();
        let write = move |agent: &mut Agent| {
            let is_new = !originals::is_published(agent.node.view(), &path, &tree);
            let request = Request::SetOriginalContent { node, path, tree: Some(tree), ack };
            is_new.then(|| agent.submit(Requester::default(), request))
        };
        match self.agent.run(write).await? {
            Some(reply) => {
                if let Ok(Reply::Rejected(rejection)) = reply.await {
                    return Err(rejection.into());
                }
            }
            None => rest = Duration::ZERO,
        }
        progress.published = Some((stamp, limit));
        progress.changed_at = None;
        Ok(rest)
    }

    async fn read(&self, path: &str, limit: Limit) -> Result<FileTree, PublishError> {
        let root = PathBuf::from(path);
        if limit == Limit::Public {
            return on_disk(move || paths::read_public(&root)).await?.ok_or(PublishError::NotPublic);
        }
        let root = on_disk(move || paths::resolve_original(&root)).await?;
        let resolved = root.clone();
        let small = on_disk(move || paths::read_original(&resolved)).await?;
        match small {
            Some(tree) if limit == Limit::Stored || tree.as_file().is_some() => Ok(tree),
            None if limit == Limit::Stored => self.push(path, root).await,
            Some(_) | None => Err(PublishError::NoSmallFile),
        }
    }

    /// Puts a large original into this node's image store and that of a peer. Returns the tree that refers to it.
    async fn push(&self, path: &str, root: PathBuf) -> Result<FileTree, PublishError> {
        self.store.make_room(0).await;
        let stored = self.store.on_disk(move |disk| store_files(disk, &root, MAX_STORED_FILES)).await;
        let digest = stored.map_err(Rejection::from)?.ok_or(PublishError::TooLarge)?;
        let name = files_name(path);
        self.store.publish(&name, &digest, false).await?;
        Ok(FileTree::stored(StoredImage { name, digest: digest.to_string() }.to_string()))
    }
}

async fn read_stamp(path: &str) -> Result<Stamp, PublishError> {
    let root = PathBuf::from(path);
    on_disk(move || paths::read_stamp(&root)).await?.ok_or(PublishError::TooLarge)
}

async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await?
}
