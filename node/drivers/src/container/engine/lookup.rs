//! Finds the digest of an image's tag, in the engine or in the registry.
//!
//! The agent asks the registry itself ([`head`]). If that gives no answer, Docker is asked to look the image up. It may
//! know a way that the agent does not, but Docker Hub counts its request as a pull. Podman has no such call.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bollard::errors::Error;
use dunlin_core::images::origin::Origin;
use dunlin_core::images::{LocalImage, Lookup, Reference, Resolved};
use futures_util::future::join_all;
use hyper::Method;
use tokio::time::timeout;

use super::Engine;
use super::head::{self, Found, LookupError};
use super::origin::read_origin;
use super::warnings::one_line;
use crate::Drivers;
use crate::container::calls::text;

/// Timeout of a registry lookup. A guess: one needs several round trips to Docker Hub.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the agent's own request runs before the engine is asked too.
const HEAD_START: Duration = Duration::from_millis(2_500);

impl Drivers {
    /// Resolves a tag to its digest, or says why that has failed.
    pub async fn resolve_image(&self, lookup: &Lookup) -> Resolved {
        let engine = &self.shared.engine;
        engine.resolve(lookup).await.unwrap_or_else(|error| {
            let reason = one_line(&engine.logins.hide_password(&lookup.image, &error.to_string()));
            tracing::info!(image = lookup.image, reason, "cannot resolve the image's digest");
            Resolved::Failed {
                reason,
                is_absent: error.is_absent(),
                is_login_rejected: error == LookupError::LoginRejected,
            }
        })
    }
}

impl Engine {
    async fn resolve(&self, Lookup { image, local }: &Lookup) -> Result<Resolved, LookupError> {
        if *local != LocalImage::Ignored
            && let Some(origin) = self.find_origin(image).await
        {
            let digest = match origin {
                Origin::Built => None,
                Origin::Pulled(digest) => Some(digest),
                Origin::Unknown(digests) => self.find_published(image, &digests).await?,
            };
            match digest {
                None => return Ok(Resolved::Built),
                Some(digest) if *local == LocalImage::Preferred => return Ok(Resolved::Digest(digest)),
                Some(_) => {}
            }
        }
        Ok(Resolved::Digest(self.ask_registry(image).await?.digest))
    }

    /// Where the engine's image of this name came from. None if it has none.
    async fn find_origin(&self, image: &str) -> Option<Origin> {
        let docker = self.client().ok()?;
        let path = format!("images/{image}/json");
        let found = timeout(LOOKUP_TIMEOUT, self.request(&docker, Method::GET, &path, String::new())).await;
        read_origin(found.ok()?.ok()?, image, self.is_podman()).ok()
    }

    /// The digest among these that the image's repository has. Podman lists those of the index and of one platform, and
    /// only the index suits all nodes.
    async fn find_published(&self, image: &str, digests: &[String]) -> Result<Option<String>, LookupError> {
        let repository = Reference::parse(image).repository;
        let ask = |digest| async move { self.ask_registry(&format!("{repository}@{digest}")).await };
        let mut published = Vec::new();
        for answer in join_all(digests.iter().map(ask)).await {
            match answer {
                Ok(found) => published.push(found),
                Err(error) if error.is_absent() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(published.into_iter().max_by_key(|found| found.is_index).map(|found| found.digest))
    }

    async fn ask_registry(&self, image: &str) -> Result<Found, LookupError> {
        self.logins.retry(image).await;
        let asked = async {
            let mut direct = pin!(self.ask_directly(image));
            if self.is_podman() {
                return direct.await;
            }
            match timeout(HEAD_START, &mut direct).await {
                Ok(answer @ (Ok(_) | Err(LookupError::Refused { status: 404, .. }))) => answer,
                // An answer to HEAD has no body, so the engine also gets the registry's own words for a refusal.
                Ok(Err(own)) => match (own, self.ask_through_engine(image).await) {
                    // The engine gives some refusals the status 500.
                    (
                        LookupError::Refused { status: status @ (401 | 403), .. },
                        Err(LookupError::Refused { text, .. }),
                    ) => Err(LookupError::Refused { status, text }),
                    (_, answer) => answer,
                },
                Err(_slow) => tokio::select! {
                    Ok(found) = direct => Ok(found),
                    answer = self.ask_through_engine(image) => answer,
                },
            }
        };
        let silent = || LookupError::Unreachable(format!("no answer within {LOOKUP_TIMEOUT:?}"));
        let answer = timeout(LOOKUP_TIMEOUT, asked).await.unwrap_or_else(|_| Err(silent()));
        if matches!(&answer, Err(LookupError::Refused { status, .. }) if !matches!(status, 404 | 429)) {
            self.logins.doubt(image);
            if self.logins.is_rejected(image).await {
                return Err(LookupError::LoginRejected);
            }
        }
        answer
    }

    async fn ask_directly(&self, image: &str) -> Result<Found, LookupError> {
        let description = self.describe().await.map_err(from_engine)?;
        let login = self.logins.find(image);
        let name = image.to_owned();
        let settings = Arc::clone(&description.registries);
        let asked =
            tokio::task::spawn_blocking(move || head::look_up(&settings, &name, login.as_ref(), LOOKUP_TIMEOUT));
        let answer = asked.await.map_err(|error| LookupError::Unreachable(error.to_string()))?;
        answer.inspect_err(|error| tracing::debug!(image, %error, "the agent's own request found no digest"))
    }

    async fn ask_through_engine(&self, image: &str) -> Result<Found, LookupError> {
        let docker = self.client().map_err(|_| LookupError::Unreachable("no container engine answers".to_owned()))?;
        let credentials = self.logins.find_credentials(image);
        let descriptor = docker.inspect_registry_image(image, credentials).await.map_err(from_engine)?.descriptor;
        Found::new(descriptor.digest.as_deref(), descriptor.media_type.as_deref())
    }
}

fn from_engine(error: Error) -> LookupError {
    match error {
        Error::DockerResponseServerError { status_code, message } => {
            LookupError::Refused { status: status_code, text: message }
        }
        other => LookupError::Unreachable(text(&other)),
    }
}
