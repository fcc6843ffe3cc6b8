//! The steps of deploys and restarts that concern the originals of shipped files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_api::{Ack, WrittenBody};
use dunlin_core::Node;
use dunlin_core::contract::paths::{DeclaredFile, LocalPath};
use dunlin_core::contract::{DeployOptions, Rejection, Request};
use dunlin_core::data::originals::{self, OriginalsPlan, Planner};
use dunlin_drivers::{on_thread, paths};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Original, OriginalUse, Service, ServiceKey, ServiceName, StackName};

use super::caller::Caller;
use super::context::{Context, write_timeout};

/// The identities that the paths which a client has read have on this host. Only an admin's files become originals:
/// any client can claim an identity.
pub(super) async fn identify_own(
    by: &Caller,
    mounted: &BTreeMap<String, LocalPath>,
    declared: &[DeclaredFile],
) -> BTreeMap<String, String> {
    if !by.grant.is_admin() {
        return BTreeMap::new();
    }
    let mounted = mounted.iter().filter_map(|(path, local)| Some((path, &local.found.as_ref()?.identity)));
    let read = mounted.chain(declared.iter().map(|file| (&file.path, &file.identity)));
    let local = read.filter(|(path, identity)| path.starts_with('/') && paths::is_of_this_machine(identity));
    let local: Vec<String> = local.map(|(path, _)| path.clone()).collect();
    if local.is_empty() {
        return BTreeMap::new();
    }
    let identify = |path: String| paths::identify(Path::new(&path)).map(|identity| (path, identity));
    on_thread(move || local.into_iter().filter_map(identify).collect()).await.unwrap_or_default()
}

/// The originals of the configs and secrets that the client has read on this host.
pub(super) fn list_declared(node: NodeId, declared: &[DeclaredFile], own: &BTreeMap<String, String>) -> Vec<Original> {
    let original = |file: &DeclaredFile| {
        let DeclaredFile { service, target, path, .. } = file.clone();
        Original { node, path, usage: OriginalUse::Declared { service, target, deployed: Vec::new() } }
    };
    declared.iter().filter(|file| own.get(&file.path) == Some(&file.identity)).map(original).collect()
}

/// Decides which originals a stack has after a deploy that has read `found`.
pub(super) async fn plan(
    context: &Context,
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    options: &DeployOptions,
    found: Vec<Original>,
) -> Result<OriginalsPlan, Rejection> {
    let stack = stack.clone();
    let services = services.clone();
    let switch_data = options.switch_data.clone();
    let plan = move |node: &Node| {
        Planner { view: node.view(), stack: &stack, services: &services, switch_data: &switch_data }.plan(found)
    };
    context.handle.read(plan).await
}

/// Publishes the newest content of originals. Those of absent nodes keep their last one.
pub(super) async fn refresh(context: &Context, mut originals: Vec<Original>) -> Result<(), Rejection> {
    if originals.is_empty() {
        return Ok(());
    }
    let select = context.agent.run(move |agent| {
        originals.retain(|original| agent.node.view().is_up(original.node));
        (agent.publisher(), originals)
    });
    let (publisher, originals) = select.await?;
    publisher.refresh(&originals).await;
    Ok(())
}

/// Publishes the newest content of the files of services that are about to start. A program may read them only then.
pub(super) async fn refresh_services(context: &Context, services: &BTreeSet<ServiceKey>) -> Result<(), Rejection> {
    let services = services.clone();
    refresh(context, context.handle.read(move |node| originals::list_of_services(node.view(), &services)).await?).await
}

/// Restarts the services whose containers have to mount another file after a deploy, and adds that to its result.
pub(super) async fn restart(
    context: &Context,
    by: &Caller,
    services: BTreeSet<ServiceKey>,
    timeout_ms: u64,
    written: &mut WrittenBody,
) {
    if services.is_empty() {
        return;
    }
    let request =
        Request::Restart { recreates: false, services, ack: Ack::Default, timeout: write_timeout(timeout_ms) };
    match context.submit(by, request).await {
        Ok(restarted) => {
            written.hlc = restarted.hlc;
            written.revisions.extend(restarted.revisions);
        }
        Err(rejection) => {
            written.warnings.push(format!("containers mount their old files until a restart: {rejection}"))
        }
    }
}
