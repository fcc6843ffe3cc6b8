//! Asks engines for the digests that a deploy needs, and has the engine release images that no revision names.
//! [`dunlin_core::images`] decides what to ask and what the answers mean.
//!
//! The modules below are the node's image store and its cache of registries (`docs/src/design/images.md`).

mod cache;
mod copies;
mod fetch;
mod peers;
mod registry;
mod store;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::Problem;
use dunlin_core::images::{LocalImage, Lookup, PullPolicy, Resolved, stored};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Service, ServiceName, StackName};
use futures_util::{StreamExt as _, stream};
use tokio::time::sleep;

pub(crate) use cache::{ANSWER_WITHIN, PullAnswer};
pub(crate) use peers::{Request, SURVEY};
pub(crate) use store::{ImageStore, append_body, current, parse_digest, read_pieces};

use crate::api::Context;
use crate::api::call::LoopHandle;
use crate::api::relay;
use crate::driver::Drivers;

/// Maximum number of concurrent lookups. Almost no Compose file has more images.
const MAX_LOOKUPS: usize = 32;
/// Timeout for all lookups of a deploy. The CLI waits 15 s longer than its own timeout.
const ALL_LOOKUPS: Duration = Duration::from_secs(10);
/// How many nodes are tried for one lookup. A node may be down, or too old to know the request.
const MAX_ENGINES: usize = 3;
/// How often images are released. A guess.
const RELEASE_EVERY: Duration = Duration::from_secs(3_600);

/// Pins the images of a deploy to digests, and returns the warnings.
pub(crate) async fn pin(
    context: &Context,
    stack: &StackName,
    services: &mut BTreeMap<ServiceName, Service>,
    policies: &BTreeMap<ServiceName, PullPolicy>,
) -> Result<Vec<String>, Problem> {
    if services.iter().any(|(name, service)| stored::name_to_look_up(service, policies.get(name)).is_some()) {
        let entries = context.drivers.image_store()?.current_entries().await?.into_iter();
        stored::pin(services, policies, &entries.map(|(name, entry)| (name, entry.digest.to_string())).collect());
    }
    let pinning = context.handle.pinning(stack.clone()).await?;
    let engines = pinning.engines.as_slice();
    let answer = |lookup: Lookup| async move { resolve(context, engines, &lookup).await.map(|found| (lookup, found)) };
    let answers = stream::iter(pinning.lookups(services, policies)).map(answer).buffer_unordered(MAX_LOOKUPS);
    let answers: Vec<_> = answers.take_until(sleep(ALL_LOOKUPS)).collect().await;
    Ok(pinning.apply(services, policies, &answers.into_iter().flatten().collect()))
}

/// The digest that an image has in its registry; none if the registry lacks it or does not answer.
pub(crate) async fn digest_in_registry(context: &Context, image: &str) -> Result<Option<String>, Problem> {
    let (engines, lookup) =
        (context.handle.engines().await?, Lookup { image: image.to_owned(), local: LocalImage::Ignored });
    Ok(match tokio::time::timeout(ALL_LOOKUPS, resolve(context, &engines, &lookup)).await {
        Ok(Some(Resolved::Digest(digest))) => Some(digest),
        Ok(Some(Resolved::Built) | None) | Err(_) => None,
    })
}

/// Returns the answer of the first reachable engine.
async fn resolve(context: &Context, engines: &[NodeId], lookup: &Lookup) -> Option<Resolved> {
    for node in engines.iter().copied().take(MAX_ENGINES) {
        if node == context.me {
            return context.drivers.resolve_image(lookup).await;
        }
        match relay::resolve_image(&context.net, node, lookup).await {
            Ok(answer) => return answer,
            Err(problem) => tracing::debug!(%node, why = %problem, "cannot ask a node for a digest"),
        }
    }
    None
}

/// Maintains the images of the engine and of the store, until the agent stops.
pub(crate) async fn maintain(handle: LoopHandle, drivers: Arc<Drivers>) {
    let Ok(store) = drivers.image_store() else { return };
    tokio::join!(cache::maintain(Arc::clone(&store)), copies::maintain(store), release_unused(handle, drivers));
}

/// Periodically has the engine release unused images.
async fn release_unused(handle: LoopHandle, drivers: Arc<Drivers>) {
    loop {
        sleep(RELEASE_EVERY).await;
        drivers.release_images(async { handle.images_in_use().await.ok() }).await;
    }
}
