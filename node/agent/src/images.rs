//! Asks engines for the digests that a deploy needs, and cancels the pulls that no service needs.
//! [`dunlin_core::images`] decides what to ask and what the answers mean.
//!
//! The modules below are the node's image store and its cache of registries (`docs/src/design/images.md`).

mod cache;
mod copies;
mod eviction;
mod fetch;
pub(crate) mod peers;
mod registry;
mod source;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::Problem;
use dunlin_core::images::eviction::Need;
use dunlin_core::images::uploads::name_to_choose_from;
use dunlin_core::images::{LocalImage, Lookup, PullPolicy, Resolved};
use dunlin_drivers::Drivers;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Service, ServiceName, StackName};
use futures_util::{StreamExt as _, stream};
use tokio::time::sleep;

pub(crate) use peers::{Request, SURVEY};
pub(crate) use store::{ImageStore, current, parse_digest};

use crate::api::Context;
use crate::run::call::LoopHandle;

/// Maximum number of concurrent lookups. Almost no Compose file has more images.
const MAX_LOOKUPS: usize = 32;
/// Timeout for all lookups of a deploy. The CLI waits 15 s longer than its own timeout.
const ALL_LOOKUPS: Duration = Duration::from_secs(10);
/// How many nodes are tried for one lookup. A node may be down, or too old to know the request.
const MAX_ENGINES: usize = 3;
/// How often a node that is pulling images checks whether a service still needs them.
const CANCEL_EVERY: Duration = Duration::from_secs(2);

/// Pins the images of a deploy to digests, and returns the warnings.
pub(crate) async fn pin(
    context: &Context,
    stack: &StackName,
    services: &mut BTreeMap<ServiceName, Service>,
    policies: &BTreeMap<ServiceName, PullPolicy>,
    reused: &BTreeSet<ServiceName>,
) -> Result<Vec<String>, Problem> {
    let mut uploads = BTreeMap::new();
    if services.iter().any(|(name, service)| name_to_choose_from(name, service, policies, reused).is_some()) {
        uploads = context.images.list_uploads().await?;
    }
    let pinning = context.handle.pinning(stack.clone()).await?;
    let mut warnings = pinning.choose_uploads(services, policies, reused, &uploads);
    let engines = pinning.engines.as_slice();
    let answer = |lookup: Lookup| async move { resolve(context, engines, &lookup).await.map(|found| (lookup, found)) };
    let answers = stream::iter(pinning.lookups(services, policies)).map(answer).buffer_unordered(MAX_LOOKUPS);
    let answers: Vec<_> = answers.take_until(sleep(ALL_LOOKUPS)).collect().await;
    warnings.extend(pinning.apply(services, policies, &answers.into_iter().flatten().collect()));
    Ok(warnings)
}

/// The digest that an image has in its registry; none if the registry lacks it or does not answer.
pub(crate) async fn digest_in_registry(context: &Context, image: &str) -> Result<Option<String>, Problem> {
    Ok(match ask_registry(context, image).await? {
        Some(Resolved::Digest(digest)) => Some(digest),
        Some(Resolved::Built | Resolved::Failed { .. }) | None => None,
    })
}

/// Has an engine look an image up in its registry. None if no engine answers.
pub(crate) async fn ask_registry(context: &Context, image: &str) -> Result<Option<Resolved>, Problem> {
    let engines = context.handle.engines().await?;
    let lookup = Lookup { image: image.to_owned(), local: LocalImage::Ignored };
    Ok(tokio::time::timeout(ALL_LOOKUPS, resolve(context, &engines, &lookup)).await.ok().flatten())
}

/// Returns the answer of the first reachable engine.
async fn resolve(context: &Context, engines: &[NodeId], lookup: &Lookup) -> Option<Resolved> {
    for node in engines.iter().copied().take(MAX_ENGINES) {
        if node == context.me {
            return Some(context.drivers.resolve_image(lookup).await);
        }
        match peers::RESOLVE_IMAGE.ask(&context.net, node, lookup).await {
            Ok(answer) => return answer,
            Err(problem) => tracing::debug!(%node, why = %problem, "cannot ask a node for a digest"),
        }
    }
    None
}

/// Maintains the images of the engine and of the store and logs the engine's warnings, until the agent stops.
pub(crate) async fn maintain(handle: LoopHandle, store: Arc<ImageStore>, drivers: Arc<Drivers>) {
    tokio::join!(
        cache::maintain(Arc::clone(&store)),
        copies::maintain(Arc::clone(&store)),
        eviction::maintain(store, Arc::clone(&drivers)),
        crate::engines::log_warnings(handle.clone(), Arc::clone(&drivers)),
        cancel_unneeded_pulls(handle, drivers),
    );
}

/// Cancels the pulls of images that no service runs or is to run, such as those of a removed stack.
async fn cancel_unneeded_pulls(handle: LoopHandle, drivers: Arc<Drivers>) {
    loop {
        sleep(CANCEL_EVERY).await;
        let needed = async {
            let needs = handle.image_needs().await.ok()?;
            Some(needs.into_iter().filter(|(_, need)| *need == Need::Current).map(|(image, _)| image).collect())
        };
        drivers.cancel_pulls(needed).await;
    }
}
