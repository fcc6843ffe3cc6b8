//! Asks engines for the digests that a deploy needs. [`dunlin_core::images`] decides what to ask and what answers mean.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_core::Node;
use dunlin_core::contract::Rejection;
use dunlin_core::data::deploy::Decided;
use dunlin_core::data::deploy::keep_images;
use dunlin_core::images::found::{self, Followers};
use dunlin_core::images::last::read_pinning;
use dunlin_core::images::stored::StoredImage;
use dunlin_core::images::uploads::{check_reference, name_to_choose_from};
use dunlin_core::images::{self, LocalImage, Lookup, PullPolicy, Resolved};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Service, ServiceName, StackName};
use dunlin_host::clock;
use futures_util::{StreamExt as _, stream};
use tokio::time::{sleep, timeout};

use super::caller::Caller;
use super::context::Context;
use crate::images::peers::RESOLVE_IMAGE;

/// Maximum number of concurrent lookups. Almost no Compose file has more images.
const MAX_LOOKUPS: usize = 32;
/// Timeout for all lookups of a deploy. The CLI waits 15 s longer than its own timeout.
const ALL_LOOKUPS: Duration = Duration::from_secs(10);
/// Timeout for the answer of a host with found data. It may have to ask the registry, which gets 5 s.
const HOME_LOOKUP: Duration = Duration::from_secs(7);
/// How many nodes are tried for one lookup. A node may be down.
const MAX_ENGINES: usize = 3;

/// The result of [`pin`].
pub(super) struct Pinned {
    pub(super) warnings: Vec<String>,
    /// The services for which an admin keeps the upload of a user.
    pub(super) kept: BTreeMap<ServiceName, StoredImage>,
    /// The services for [`keep_found_images`].
    pub(super) followers: Followers,
}

/// Pins the images of a deploy to digests.
pub(super) async fn pin(
    context: &Context,
    by: &Caller,
    stack: &StackName,
    services: &mut BTreeMap<ServiceName, Service>,
    policies: &BTreeMap<ServiceName, PullPolicy>,
    required: &BTreeSet<ServiceName>,
    reused: &BTreeSet<ServiceName>,
) -> Result<Pinned, Rejection> {
    let mut uploads = BTreeMap::new();
    if !by.grant.is_admin()
        || services.iter().any(|(name, service)| name_to_choose_from(name, service, policies, reused).is_some())
    {
        uploads = context.images.list_uploads().await?;
    }
    let stack = stack.clone();
    let names: Vec<ServiceName> = services.keys().cloned().collect();
    let read = move |node: &Node| read_pinning(node.view(), node.gossip().state(), &stack, &names, clock::wall());
    let pinning = context.handle.read(read).await?;
    let reused = &mut reused.clone();
    let user = (!by.grant.is_admin()).then(|| by.name.as_str());
    let mut kept = pinning.choose_across_users(user, services, policies, reused, &uploads);
    if user.is_some() {
        services.values().try_for_each(|service| check_reference(service, &uploads))?;
    }
    let mut warnings = pinning.choose_uploads(services, policies, reused, &uploads);
    let followers = pinning.list_followers(services, policies);
    let engines = pinning.engines.as_slice();
    let answer = |lookup: Lookup| async move { resolve(context, engines, &lookup).await.map(|found| (lookup, found)) };
    let answers = stream::iter(pinning.lookups(services, policies)).map(answer).buffer_unordered(MAX_LOOKUPS);
    let answers: Vec<_> = answers.take_until(sleep(ALL_LOOKUPS)).collect().await;
    let answers = answers.into_iter().flatten().collect();
    pinning.check_refusals(services, policies, &answers)?;
    pinning.check_answers(services, policies, required, &answers)?;
    warnings.extend(pinning.apply(services, policies, &answers));
    if user.is_none() {
        kept.extend(pinning.list_unreplaced_uploads(services, policies));
    }
    Ok(Pinned { warnings, kept, followers })
}

/// Gives the services that start on found data the images that the data's host has.
pub(super) async fn keep_found_images(
    context: &Context,
    stack: &StackName,
    decided: &mut Decided,
    followers: Followers,
) -> Result<(), Rejection> {
    if followers.is_empty() {
        return Ok(());
    }
    let stack = stack.clone();
    let copy = decided.clone();
    let inquiries = context.handle.read(move |node| node.list_found_images(&stack, &copy, &followers)).await?;

    let ask = |inquiry: found::Inquiry| async move {
        let answer = timeout(HOME_LOOKUP, resolve(context, &[inquiry.home], &inquiry.lookup())).await;
        (inquiry, answer.ok().flatten())
    };
    let answers: Vec<_> = stream::iter(inquiries).map(ask).buffered(MAX_LOOKUPS).collect().await;
    keep_images(decided, answers);
    Ok(())
}

/// Has an engine look an image up in its registry. None if no engine answers.
pub(super) async fn ask_registry(context: &Context, image: &str) -> Result<Option<Resolved>, Rejection> {
    let engines = context.handle.read(|node| images::engines(node.view())).await?;
    let lookup = Lookup { image: image.to_owned(), local: LocalImage::Ignored };
    Ok(timeout(ALL_LOOKUPS, resolve(context, &engines, &lookup)).await.ok().flatten())
}

/// Returns the answer of the first reachable engine.
async fn resolve(context: &Context, engines: &[NodeId], lookup: &Lookup) -> Option<Resolved> {
    for node in engines.iter().copied().take(MAX_ENGINES) {
        if node == context.me {
            return Some(context.drivers.resolve_image(lookup).await);
        }
        match RESOLVE_IMAGE.ask(&context.net, node, lookup).await {
            Ok(answer) => return answer,
            Err(rejection) => tracing::debug!(%node, why = %rejection, "cannot ask a node for a digest"),
        }
    }
    None
}
