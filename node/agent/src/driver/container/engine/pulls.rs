//! Image pulls. Each runs in its own task, so it continues if a caller gives up, and later callers join it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bollard::Docker;
use bollard::errors::Error;
use bollard::query_parameters::CreateImageOptionsBuilder;
use dunlin_core::contract::{FETCH_PATIENCE, FetchOutcome, Problem, StartFailure};
use dunlin_core::images::cache;
use dunlin_core::images::stored::{StoredImage, files_of};
use dunlin_gossip::model::Workload;
use futures_util::StreamExt;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::digests::abbreviate;
use super::{Engine, call, describe_error, status, stored, with_default_tag};
use crate::images::{ImageStore, parse_digest};

/// How long a start waits for a missing image. It is less than the core's timeout for a start (5 minutes), so that the
/// driver's more specific reason is reported.
const PULL_TIMEOUT: Duration = Duration::from_secs(240);
/// A pull fails after this long without progress. A guess: unpacking a large layer may be silent for minutes.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// The maximum number of concurrent pulls. More would only share the bandwidth.
const MAX_CONCURRENT: usize = 3;
/// The maximum number of running and queued pulls.
const MAX_PENDING: usize = 100;

/// The result of a pull, or none while it runs.
type PullResult = Option<Result<(), String>>;

/// Limits the number of concurrent pulls and exports, and tracks whether they make progress.
#[derive(Debug)]
pub(super) struct Queue {
    turns: Semaphore,
    activity: AtomicU64,
}

impl Queue {
    /// Runs `work` as soon as the concurrency limit allows.
    pub(super) async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let _turn = self.turns.acquire().await;
        work.await
    }

    pub(super) fn record_activity(&self) {
        self.activity.fetch_add(1, Ordering::Relaxed);
    }

    /// A counter that grows while any pull or export advances, so that a queued pull does not count as stalled.
    pub(super) fn activity(&self) -> u64 {
        self.activity.load(Ordering::Relaxed)
    }
}

/// The pulls in progress, by image reference.
#[derive(Debug)]
pub(super) struct Pulls {
    pub(super) queue: Arc<Queue>,
    pending: Mutex<BTreeMap<String, watch::Receiver<PullResult>>>,
    /// The source of the images that no registry has.
    pub(super) store: OnceLock<Arc<ImageStore>>,
}

impl Pulls {
    pub(super) fn new() -> Self {
        let queue = Arc::new(Queue { turns: Semaphore::new(MAX_CONCURRENT), activity: AtomicU64::new(0) });
        Self { queue, pending: Mutex::default(), store: OnceLock::new() }
    }

    /// Waits for the result of an image's pull. Runs `fetch`, unless a pull of that image is already in progress.
    pub(super) async fn wait_for_pull(
        &self,
        image: &str,
        fetch: impl Future<Output = Result<(), String>> + Send + 'static,
    ) -> Result<(), String> {
        let mut end = self.join(image, fetch)?;
        match end.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(ended)) => ended.clone(),
            // Happens only if the pull's task panicked.
            Ok(None) | Err(_) => Err("its fetch has failed".to_owned()),
        }
    }

    fn join(
        &self,
        image: &str,
        fetch: impl Future<Output = Result<(), String>> + Send + 'static,
    ) -> Result<watch::Receiver<PullResult>, String> {
        // A poisoned lock is safe to use: each entry is valid by itself.
        let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        pending.retain(|_, end| !end.is_closed());
        if let Some(end) = pending.get(image) {
            return Ok(end.clone());
        }
        if pending.len() >= MAX_PENDING {
            return Err(format!("{MAX_PENDING} others are on their way"));
        }
        let (sender, end) = watch::channel(None);
        pending.insert(image.to_owned(), end.clone());
        let name = image.to_owned();
        tokio::spawn(async move {
            tokio::select! {
                fetched = fetch => {
                    // The only receiver left is the one in the table, so no caller is waiting.
                    if let (Err(why), 1) = (&fetched, sender.receiver_count()) {
                        tracing::warn!(image = name, why, "a background image pull failed");
                    }
                    sender.send_replace(Some(fetched));
                }
                // The drivers were dropped.
                () = sender.closed() => {}
            }
        });
        Ok(end)
    }
}

impl Engine {
    /// Pulls an image and waits for it. The pull continues if this future is dropped.
    pub(in crate::driver) async fn pull(&self, image: &str, may_pull: bool) -> Result<(), StartFailure> {
        if let Some(stored) = StoredImage::parse(image) {
            return self.install(stored, self.local_name(image)).await;
        }
        if !may_pull {
            let text = format!("image {image} is not on this node, and its pull_policy forbids a pull: docker load it");
            return Err(StartFailure::Other(text));
        }
        let docker = self.client()?;
        let from_cache = self.install_cached(docker.clone(), image);
        let why = match timeout(PULL_TIMEOUT, self.pull_and_tag(docker, image, from_cache)).await {
            Ok(Ok(())) => return Ok(()),
            // The advice comes first, because registry errors are long and get truncated.
            Ok(Err(why)) => format!(
                "is not on this node and could not be pulled (check its name, or log in with dunlin registry login): {why}"
            ),
            Err(_) => "is still on its way to this node, which tries again later".to_owned(),
        };
        Err(StartFailure::Other(format!("image {} {why}", abbreviate(image))))
    }

    /// Pulls an image from its registry, unless `from_cache` installs it. Joins a pull that is already in progress.
    pub(super) async fn pull_and_tag(
        &self,
        docker: Docker,
        image: &str,
        from_cache: impl Future<Output = bool> + Send + 'static,
    ) -> Result<(), String> {
        let ((client, credentials), name) = (self.logins.authorize(docker.clone(), image), with_default_tag(image));
        let (queue, source) = (Arc::clone(&self.pulls.queue), name.clone());
        let fetch = async move {
            // A pull for a peer may have fetched the image since the caller checked.
            let is_here = cache::split(&source).is_some() && stored::has_image(&client, &source).await == Some(true);
            if is_here || from_cache.await {
                return Ok(());
            }
            let options = CreateImageOptionsBuilder::default().from_image(&source).build();
            let reports = client.create_image(Some(options), None, credentials).inspect(|_| queue.record_activity());
            queue.run(stored::await_end(reports)).await
        };
        self.pulls.wait_for_pull(&name, fetch).await?;
        if self.find_name(&docker, image).await == image {
            self.retain_image(image).await;
            self.move_plain_tag(image).await;
        } else {
            self.remove_stale_plain_tag(image).await;
        }
        Ok(())
    }

    /// Fetches an image from the nodes' stores and waits for it. The fetch continues if this future is dropped.
    async fn install(&self, image: StoredImage, local_name: String) -> Result<(), StartFailure> {
        let store = self.image_store().map_err(|problem| StartFailure::Other(problem.to_string()))?;
        self.await_stored(&image, stored::install(store, self.client()?, image.clone(), local_name)).await
    }

    /// Fetches a container's shipped files from the nodes' stores. The fetch continues if this future is dropped.
    pub(in crate::driver) async fn fetch_files(&self, workload: &Workload) -> Result<(), StartFailure> {
        for files in files_of(workload).collect::<Vec<_>>() {
            let store = self.image_store().map_err(|problem| StartFailure::Other(problem.to_string()))?;
            // Files that are already here must not queue behind slow pulls.
            if store
                .disk
                .entries()
                .iter()
                .any(|entry| entry.digest.as_str() == files.digest && entry.name == files.name)
            {
                continue;
            }
            let wanted = files.clone();
            let fetch = async move {
                let digest = parse_digest(&wanted.digest).map_err(|problem| Problem::from(problem).to_string())?;
                store.fetch(&wanted.name, &digest, 0).await.map(drop).map_err(|problem| problem.to_string())
            };
            self.await_stored(&files, fetch).await?;
        }
        Ok(())
    }

    async fn await_stored(
        &self,
        image: &StoredImage,
        fetch: impl Future<Output = Result<(), String>> + Send + 'static,
    ) -> Result<(), StartFailure> {
        let queue = Arc::clone(&self.pulls.queue);
        let fetch = async move { queue.run(fetch).await };
        let why = match timeout(PULL_TIMEOUT, self.pulls.wait_for_pull(&image.to_string(), fetch)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(why)) => format!("did not reach this node: {why}"),
            Err(_) => "is still on its way to this node, which tries again later".to_owned(),
        };
        Err(StartFailure::Other(format!("image {} {why}", image.name)))
    }

    /// Prefetches an image that an allocation will need, and reports the progress. Starts a pull if it is missing.
    pub(in crate::driver) async fn fetch(&self, image: &str, may_pull: bool) -> FetchOutcome {
        let fetched = async {
            let docker = self.client()?;
            let name = self.find_name(&docker, image).await;
            match call(docker.inspect_image(&with_default_tag(&name))).await {
                // The image exists even if the client library cannot parse its description.
                Ok(_) | Err(Error::JsonDataError { .. }) => {
                    if name == image {
                        self.retain_image(image).await;
                    }
                    Ok(())
                }
                Err(error) if status(&error) == Some(404) => self.pull(image, may_pull).await,
                // The engine is stopping or restarting, so the image is not at fault.
                Err(error) if status(&error).is_none_or(|code| code >= 500) => Err(StartFailure::NoDriver),
                Err(error) => Err(StartFailure::Other(describe_error(&error))),
            }
        };
        match timeout(FETCH_PATIENCE, fetched).await {
            Ok(Ok(())) => FetchOutcome::Here,
            Ok(Err(failure)) => FetchOutcome::Failed(failure),
            Err(_) => FetchOutcome::Coming,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn pull_continues_without_waiter_and_later_caller_joins() {
        let pulls = Pulls::new();
        let (arrive, arrived) = oneshot::channel::<()>();
        let first = pulls.wait_for_pull("a:1", async { arrived.await.map_err(|_| "nobody fetches it".to_owned()) });
        assert!(timeout(Duration::ZERO, first).await.is_err(), "the pull is still running");
        let anew = || async { Err("it began anew".to_owned()) };
        let (second, sent) = tokio::join!(pulls.wait_for_pull("a:1", anew()), async { arrive.send(()) });
        assert_eq!((second, sent), (Ok(()), Ok(())));
        assert_eq!(
            pulls.wait_for_pull("a:1", anew()).await,
            Err("it began anew".to_owned()),
            "a finished pull is not cached"
        );
    }

    #[tokio::test]
    async fn pending_pulls_are_limited() {
        let pulls = Pulls::new();
        let ends: Vec<_> = (0..MAX_PENDING).map(|n| pulls.join(&n.to_string(), std::future::pending())).collect();
        assert!(ends.iter().all(Result::is_ok));
        assert!(pulls.join("another", std::future::pending()).is_err());
        assert!(pulls.join("0", std::future::pending()).is_ok(), "a pending pull can be joined");
    }
}
