//! Image pulls. Each runs in its own task, so it continues if a caller gives up, and later callers join it.
//! It is cancelled once no service needs its image.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bollard::Docker;
use bollard::errors::Error;
use bollard::query_parameters::CreateImageOptionsBuilder;
use dunlin_core::contract::{FETCH_PATIENCE, FetchOutcome, StartFailure};
use dunlin_core::images::cache;
use dunlin_core::images::stored::{StoredImage, files_of};
use dunlin_gossip::model::Workload;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::timeout;

use super::digests::abbreviate;
use super::progress::{Meters, PATIENCE, Source};
use super::queue::Queue;
use super::release::{NO_IMAGE_LABEL, is_blob_lost, is_disk_full, receive_image};
use super::{Engine, stored, with_default_tag};
use crate::container::calls::{describe_error, inspect_image, status};
use crate::{Drivers, ImageSource};

/// The maximum number of running and queued pulls.
const MAX_PENDING: usize = 100;

/// The result of a pull, or none while it runs.
type PullResult = Option<Result<(), String>>;

/// The work of a job. It is boxed, because each future that waits for an image would otherwise contain it.
type Work = BoxFuture<'static, Result<(), String>>;

/// The kind of work on an image.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Job {
    /// Gets it onto this node.
    Pull,
    /// Copies it from the engine into the cache.
    Export,
}

/// The receivers of the results of jobs, by image reference. A job ends when its last receiver is dropped.
type Pending = BTreeMap<(Job, String), watch::Receiver<PullResult>>;

/// The pulls in progress, by image reference.
#[derive(Debug)]
pub(super) struct Pulls {
    pub(super) queue: Arc<Queue>,
    pub(super) meters: Meters,
    pending: Mutex<Pending>,
    /// The source of the images that no registry has.
    pub(super) store: OnceLock<Arc<dyn ImageSource>>,
}

impl Pulls {
    pub(super) fn new() -> Self {
        Self {
            queue: Arc::new(Queue::new()),
            meters: Meters::default(),
            pending: Mutex::default(),
            store: OnceLock::new(),
        }
    }

    /// The jobs that have not ended.
    fn pending(&self) -> MutexGuard<'_, Pending> {
        let mut pending = self.pending.lock();
        pending.retain(|_, end| !end.is_closed());
        pending
    }

    /// Cancels the jobs whose images `needed` does not name. A job that has a caller goes on until that caller leaves.
    async fn cancel_unneeded(&self, needed: impl Future<Output = Option<BTreeSet<String>>>) {
        // List first, so that the pull of a concurrent deploy is not cancelled.
        let jobs: Vec<(Job, String)> = self.pending().keys().cloned().collect();
        if jobs.is_empty() {
            return;
        }
        let Some(needed) = needed.await else { return };
        let needed: BTreeSet<String> = needed.iter().map(|image| with_default_tag(image)).collect();
        for job in jobs.iter().filter(|(_, image)| !needed.contains(image)) {
            if self.pending().remove(job).is_some() {
                tracing::info!(image = job.1, "cancelled a pull that no service needs");
            }
        }
    }

    /// Waits for the result of a job. Runs `fetch`, unless that job is already in progress.
    pub(super) async fn wait_for(&self, job: Job, image: &str, fetch: Work) -> Result<(), String> {
        let mut end = self.join(job, image, fetch)?;
        match end.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(ended)) => ended.clone(),
            // Happens only if the pull's task panicked.
            Ok(None) | Err(_) => Err("its fetch has failed".to_owned()),
        }
    }

    fn join(&self, job: Job, image: &str, fetch: Work) -> Result<watch::Receiver<PullResult>, String> {
        let key = (job, image.to_owned());
        let mut pending = self.pending();
        if let Some(end) = pending.get(&key) {
            return Ok(end.clone());
        }
        if pending.len() >= MAX_PENDING {
            return Err(format!("{MAX_PENDING} others are on their way"));
        }
        let (sender, end) = watch::channel(None);
        pending.insert(key, end.clone());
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
                // The job was cancelled, or the drivers were dropped. The engine stops when its connection closes.
                () = sender.closed() => {}
            }
        });
        Ok(end)
    }
}

impl Drivers {
    /// Cancels the pulls of all images that `needed` does not name. It is not awaited if there are no pulls.
    pub async fn cancel_pulls(&self, needed: impl Future<Output = Option<BTreeSet<String>>>) {
        self.shared.engine.pulls.cancel_unneeded(needed).await;
    }
}

fn describe_stall() -> String {
    format!("is still on its way to this node, and has made no progress for {PATIENCE:?}")
}

impl Engine {
    /// Pulls an image and waits for it. The pull continues if this future is dropped.
    pub(crate) async fn pull(&self, image: &str, may_pull: bool) -> Result<(), StartFailure> {
        if let Some(stored) = StoredImage::parse(image) {
            return self.install(stored, self.local_name(image)).await;
        }
        if !may_pull {
            let text = format!("image {image} is not on this node, and its pull_policy forbids a pull: docker load it");
            return Err(StartFailure::Other(text));
        }
        let docker = self.client()?;
        let from_cache = self.install_cached(docker.clone(), image).boxed();
        let why = match self.await_pull(image, Box::pin(self.pull_and_tag(docker, image, from_cache))).await {
            Some(Ok(())) => return Ok(()),
            Some(Err(why)) if is_disk_full(&why) => format!(
                "does not fit on this node's disk (look for unused images of your own with docker image ls): {why}"
            ),
            Some(Err(why)) if is_blob_lost(&why) => format!(
                "is damaged in this node's engine (run docker image prune --filter label={NO_IMAGE_LABEL} there): {why}"
            ),
            // The advice comes first, because registry errors are long and get truncated.
            Some(Err(why)) => format!(
                "is not on this node and could not be pulled (check its name, or log in with dunlin registry login): {why}"
            ),
            None => describe_stall(),
        };
        Err(StartFailure::Other(format!("image {} {why}", abbreviate(image))))
    }

    /// Pulls an image from its registry, unless `from_cache` installs it. Joins a pull that is already in progress.
    pub(super) async fn pull_and_tag(
        &self,
        docker: Docker,
        image: &str,
        from_cache: BoxFuture<'static, bool>,
    ) -> Result<(), String> {
        let client = docker.clone();
        let credentials = self.logins.find_credentials(image);
        let name = with_default_tag(image);
        let queue = Arc::clone(&self.pulls.queue);
        let source = name.clone();
        let meter = self.pulls.meters.open(&name);
        let store = self.image_store().ok();
        let pulled = Arc::clone(&self.pulled);
        let retention_name = self.retention_name(image);
        let fetch = async move {
            // A pull for a peer may have fetched the image since the caller checked.
            let is_here = cache::split(&source).is_some() && stored::has_image(&client, &source).await == Some(true);
            if is_here || from_cache.await {
                return Ok(());
            }
            let options = CreateImageOptionsBuilder::default().from_image(&source).build();
            let pull = || async {
                let _receiving = pulled.layers.read().await;
                pulled.begin(&source).await;
                queue.pull(&meter, || client.create_image(Some(options.clone()), None, credentials.clone())).await
            };
            if let Err(why) = receive_image(store, &client, &pulled, &source, pull).await {
                pulled.abandon(&source).await;
                return Err(why);
            }
            pulled.record(&client, &source, retention_name.as_deref()).await;
            Ok(())
        };
        self.pulls.wait_for(Job::Pull, &name, fetch.boxed()).await.inspect_err(|_| self.logins.doubt(image))?;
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
        let install = stored::install(store, self.client()?, Arc::clone(&self.pulled), image.clone(), local_name);
        self.await_stored(&image, install.boxed()).await
    }

    /// Fetches a container's shipped files from the nodes' stores. The fetch continues if this future is dropped.
    pub(crate) async fn fetch_files(&self, workload: &Workload) -> Result<(), StartFailure> {
        for files in files_of(workload).collect::<Vec<_>>() {
            let store = self.image_store().map_err(|problem| StartFailure::Other(problem.to_string()))?;
            // Files that are already here must not queue behind slow pulls.
            let entries = store.disk().entries();
            if entries.iter().any(|entry| entry.digest.as_str() == files.digest && entry.name == files.name) {
                continue;
            }
            let StoredImage { name, digest } = files.clone();
            let fetch = async move {
                store.fetch_stored(&name, &digest).await.map(drop).map_err(|problem| problem.to_string())
            };
            self.await_stored(&files, fetch.boxed()).await?;
        }
        Ok(())
    }

    async fn await_stored(&self, image: &StoredImage, fetch: Work) -> Result<(), StartFailure> {
        let queue = Arc::clone(&self.pulls.queue);
        let name = image.to_string();
        let meter = self.pulls.meters.open(&name);
        let fetch = async move {
            meter.set_source(Source::Queue);
            let fetch = async {
                meter.set_source(Source::Store);
                fetch.await
            };
            queue.run(fetch).await
        };
        let why = match self.await_pull(&name, self.pulls.wait_for(Job::Pull, &name, fetch.boxed())).await {
            Some(Ok(())) => return Ok(()),
            Some(Err(why)) => format!("did not reach this node: {why}"),
            None => describe_stall(),
        };
        Err(StartFailure::Other(format!("image {} {why}", image.name)))
    }

    /// Prefetches an image that an allocation will need, and reports the progress. Starts a pull if it is missing.
    pub(crate) async fn fetch(&self, image: &str, may_pull: bool) -> FetchOutcome {
        let fetched = async {
            let docker = self.client()?;
            let name = self.find_name(&docker, image).await;
            match inspect_image(&docker, &with_default_tag(&name)).await {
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
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn pull_continues_without_waiter_and_later_caller_joins() {
        let pulls = Pulls::new();
        let (arrive, arrived) = oneshot::channel::<()>();
        let first = pulls.wait_for(
            Job::Pull,
            "a:1",
            async { arrived.await.map_err(|_| "nobody fetches it".to_owned()) }.boxed(),
        );
        assert!(timeout(Duration::ZERO, first).await.is_err(), "the pull is still running");
        let anew = || async { Err("it began anew".to_owned()) }.boxed();
        let (second, sent) = tokio::join!(pulls.wait_for(Job::Pull, "a:1", anew()), async { arrive.send(()) });
        assert_eq!((second, sent), (Ok(()), Ok(())));
        assert_eq!(
            pulls.wait_for(Job::Pull, "a:1", anew()).await,
            Err("it began anew".to_owned()),
            "a finished pull is not cached"
        );
    }

    #[tokio::test]
    async fn pull_is_cancelled_only_if_no_service_needs_its_image() {
        let pulls = Pulls::new();
        let start = |image: &str| {
            let (alive, is_alive) = oneshot::channel::<()>();
            let fetch = async move {
                let _alive = alive;
                std::future::pending().await
            };
            pulls.join(Job::Pull, image, fetch.boxed()).unwrap();
            is_alive
        };
        let removed = start("removed:1");
        let mut needed = start("needed:latest");
        pulls.cancel_unneeded(async { Some(["needed".to_owned()].into()) }).await;
        assert!(timeout(PATIENCE, removed).await.is_ok(), "the pull of the removed service has ended");
        assert_eq!(needed.try_recv(), Err(oneshot::error::TryRecvError::Empty));
    }

    #[tokio::test]
    async fn pending_pulls_are_limited() {
        let pulls = Pulls::new();
        let ends: Vec<_> =
            (0..MAX_PENDING).map(|n| pulls.join(Job::Pull, &n.to_string(), std::future::pending().boxed())).collect();
        assert!(ends.iter().all(Result::is_ok));
        assert!(pulls.join(Job::Pull, "another", std::future::pending().boxed()).is_err());
        assert!(pulls.join(Job::Pull, "0", std::future::pending().boxed()).is_ok(), "a pending pull can be joined");
    }
}
