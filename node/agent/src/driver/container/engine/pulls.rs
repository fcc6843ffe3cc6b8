//! Images on their way to this node. A task of its own fetches each: whoever waits may give up, and the next one joins.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bollard::errors::Error;
use bollard::query_parameters::CreateImageOptionsBuilder;
use dunlin_core::contract::{FETCH_PATIENCE, FetchOutcome, Problem, StartFailure};
use dunlin_core::images::stored::{StoredImage, files_of};
use dunlin_gossip::model::Workload;
use futures_util::StreamExt;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::digests::abbreviate;
use super::{Engine, call, reference, status, stored, text, unanswered};
use crate::images::{ImageStore, parse_digest};

/// How long a start waits for a missing image: less than the core waits for the answer to a start (5 minutes), so that
/// the reason told is ours.
const PATIENCE: Duration = Duration::from_secs(240);
/// An engine that has said nothing of an image for so long does not bring it. A guess: while it unpacks a large layer
/// it may be silent for minutes.
pub(super) const SILENT: Duration = Duration::from_secs(600);
/// Images that are fetched at a time; more only share the line.
const MAX_AT_ONCE: usize = 3;
/// Images that are fetched or wait for their turn.
const MAX_COMING: usize = 100;

/// How a fetch has ended, if it has.
type End = Option<Result<(), String>>;

/// What is on its way, by reference.
#[derive(Debug)]
pub(super) struct Pulls {
    turns: Arc<Semaphore>,
    coming: Mutex<BTreeMap<String, watch::Receiver<End>>>,
    /// The source of the images that no registry has.
    pub(super) store: OnceLock<Arc<ImageStore>>,
}

impl Pulls {
    pub(super) fn new() -> Self {
        Self { turns: Arc::new(Semaphore::new(MAX_AT_ONCE)), coming: Mutex::default(), store: OnceLock::new() }
    }

    /// Waits until an image has come, or why it has not. It is brought by `fetch`, unless it is on its way already.
    async fn bring(
        &self,
        image: &str,
        fetch: impl Future<Output = Result<(), String>> + Send + 'static,
    ) -> Result<(), String> {
        let mut end = self.join(image, fetch)?;
        match end.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(ended)) => ended.clone(),
            // Only a panic ends a fetch so.
            Ok(None) | Err(_) => Err("its fetch has failed".to_owned()),
        }
    }

    fn join(
        &self,
        image: &str,
        fetch: impl Future<Output = Result<(), String>> + Send + 'static,
    ) -> Result<watch::Receiver<End>, String> {
        // Each entry is right by itself.
        let mut coming = self.coming.lock().unwrap_or_else(PoisonError::into_inner);
        coming.retain(|_, end| !end.is_closed());
        if let Some(end) = coming.get(image) {
            return Ok(end.clone());
        }
        if coming.len() >= MAX_COMING {
            return Err(format!("{MAX_COMING} others are on their way"));
        }
        let (said, end) = watch::channel(None);
        coming.insert(image.to_owned(), end.clone());
        let (name, turns) = (image.to_owned(), Arc::clone(&self.turns));
        tokio::spawn(async move {
            let fetched = async {
                let _turn = turns.acquire().await;
                fetch.await
            };
            tokio::select! {
                fetched = fetched => {
                    // One is ours.
                    if let (Err(why), 1) = (&fetched, said.receiver_count()) {
                        tracing::warn!(image = name, why, "an image did not come, and nobody waits for it now");
                    }
                    said.send_replace(Some(fetched));
                }
                // The drivers were dropped.
                () = said.closed() => {}
            }
        });
        Ok(end)
    }
}

impl Engine {
    /// Waits for an image from its registry. May be dropped at any time: the image comes all the same.
    pub(in crate::driver) async fn pull(&self, image: &str, may_pull: bool) -> Result<(), StartFailure> {
        if let Some(stored) = StoredImage::parse(image) {
            return self.install(stored, self.local_name(image)).await;
        }
        if !may_pull {
            let text = format!("image {image} is not on this node, and its pull_policy forbids a pull: docker load it");
            return Err(StartFailure::Other(text));
        }
        let ((docker, credentials), name) = (self.logins.authorize(self.client()?, image), reference(image));
        let options = CreateImageOptionsBuilder::default().from_image(&name).build();
        let fetch = async move {
            let mut progress = pin!(docker.create_image(Some(options), None, credentials));
            loop {
                match timeout(SILENT, progress.next()).await {
                    Ok(Some(Ok(_))) => {}
                    Ok(Some(Err(error))) => return Err(text(&error)),
                    Ok(None) => return Ok(()),
                    Err(_) => return Err(format!("the container engine has said nothing for {SILENT:?}")),
                }
            }
        };
        let why = match timeout(PATIENCE, self.pulls.bring(&name, fetch)).await {
            Ok(Ok(())) => {
                self.keep_image(image).await;
                self.move_plain_tag(image).await;
                return Ok(());
            }
            // The remedy first: what registries say is long, and cut off.
            Ok(Err(why)) => format!(
                "is not on this node and could not be pulled (check its name, or log in with dunlin registry login): {why}"
            ),
            Err(_) => "is still on its way to this node, which tries again later".to_owned(),
        };
        Err(StartFailure::Other(format!("image {} {why}", abbreviate(image))))
    }

    /// Waits for an image from the nodes' stores. May be dropped at any time: the image comes all the same.
    async fn install(&self, image: StoredImage, local_name: String) -> Result<(), StartFailure> {
        let store = self.image_store().map_err(|problem| StartFailure::Other(problem.to_string()))?;
        self.await_stored(&image, stored::install(store, self.client()?, image.clone(), local_name)).await
    }

    /// Waits for the files of a container that travel through the stores. May be dropped at any time, as a pull may.
    pub(in crate::driver) async fn fetch_files(&self, workload: &Workload) -> Result<(), StartFailure> {
        for files in files_of(workload).collect::<Vec<_>>() {
            let store = self.image_store().map_err(|problem| StartFailure::Other(problem.to_string()))?;
            // Files that are here must not wait for a turn behind slow pulls.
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
        let why = match timeout(PATIENCE, self.pulls.bring(&image.to_string(), fetch)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(why)) => format!("did not reach this node: {why}"),
            Err(_) => "is still on its way to this node, which tries again later".to_owned(),
        };
        Err(StartFailure::Other(format!("image {} {why}", image.name)))
    }

    /// How far an image is for which something waits that runs. If this node lacks it, it is on its way from here on.
    pub(in crate::driver) async fn fetch(&self, image: &str, may_pull: bool) -> FetchOutcome {
        let fetched = async {
            let looked = call(self.client()?.inspect_image(&reference(&self.local_name(image)))).await;
            match looked {
                // An engine may say more of it than can be read here.
                Ok(_) | Err(Error::JsonDataError { .. }) => {
                    self.keep_image(image).await;
                    Ok(())
                }
                Err(error) if status(&error) == Some(404) => self.pull(image, may_pull).await,
                // It goes down, or begins anew: that says nothing against the image.
                Err(error) if status(&error).is_none_or(|code| code >= 500) => Err(StartFailure::NoDriver),
                Err(error) => Err(StartFailure::Other(unanswered(&error))),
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
    async fn an_image_comes_though_nobody_waits_and_the_next_who_asks_joins() {
        let pulls = Pulls::new();
        let (arrive, arrived) = oneshot::channel::<()>();
        let first = pulls.bring("a:1", async { arrived.await.map_err(|_| "nobody fetches it".to_owned()) });
        assert!(timeout(Duration::ZERO, first).await.is_err(), "it has not come yet");
        let anew = || async { Err("it began anew".to_owned()) };
        let (second, sent) = tokio::join!(pulls.bring("a:1", anew()), async { arrive.send(()) });
        assert_eq!((second, sent), (Ok(()), Ok(())));
        assert_eq!(pulls.bring("a:1", anew()).await, Err("it began anew".to_owned()), "it may be gone by now");
    }

    #[tokio::test]
    async fn so_many_images_are_on_their_way_and_no_more() {
        let pulls = Pulls::new();
        let ends: Vec<_> = (0..MAX_COMING).map(|n| pulls.join(&n.to_string(), std::future::pending())).collect();
        assert!(ends.iter().all(Result::is_ok));
        assert!(pulls.join("another", std::future::pending()).is_err());
        assert!(pulls.join("0", std::future::pending()).is_ok(), "it is among them");
    }
}
