//! Tells what becomes of the unnamed volumes of services. Only a node that has an image knows its `VOLUME` paths.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::{ListUnnamedVolumes, UnnamedVolumesRow};
use dunlin_core::contract::Rejection;
use dunlin_core::data::deploy::{Cluster, Inquiry, Occasion, describe_unnamed};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Service, ServiceKey, ServiceName, StackName};
use tokio::time::Instant;

use super::context::Context;
use super::lookup::deployable_stack;
use super::router::{ApiCall, Router};
use crate::data::survey;

/// How many nodes are asked besides those that run the services. An image that none of them has is probably new.
const OTHER_NODES: usize = 8;
/// How long the nodes may take. A deploy does not wait long for a note.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn add_routes(router: &mut Router) {
    router.add(list);
}

async fn list(call: ApiCall<ListUnnamedVolumes>) -> Result<Vec<UnnamedVolumesRow>, Rejection> {
    let context = &call.context;
    let stack = deployable_stack(&call.params.stack)?;
    dunlin_core::requests::access::check_visible(&call.by.grant, &stack)?;
    let cluster = context.read_storage(Some(stack.clone())).await?;
    let services = cluster.in_force.iter().map(|(name, service)| (name.clone(), Service::clone(service))).collect();
    Ok(describe(context, &cluster, &stack, services).await)
}

/// The services of a deploy whose unnamed volumes may differ from those of the running stack.
pub(super) fn select_changed(
    cluster: &Cluster,
    services: &BTreeMap<ServiceName, Service>,
) -> BTreeMap<ServiceName, Service> {
    let is_same = |old: &Service, new: &Service| {
        let targets = |service: &Service| {
            service.spec.workload.mounts().iter().map(|mount| mount.target.clone()).collect::<Vec<_>>()
        };
        image_of(old) == image_of(new)
            && targets(old) == targets(new)
            && old.spec.caches == new.spec.caches
            && (old.mode.kind(), old.mode.count()) == (new.mode.kind(), new.mode.count())
    };
    let changed =
        services.iter().filter(|(name, new)| cluster.in_force.get(*name).is_none_or(|old| !is_same(old, new)));
    changed.map(|(name, service)| (name.clone(), service.clone())).collect()
}

/// Returns a row for each service that runs a container.
pub(super) async fn describe(
    context: &Context,
    cluster: &Cluster,
    stack: &StackName,
    services: BTreeMap<ServiceName, Service>,
) -> Vec<UnnamedVolumesRow> {
    let images: BTreeSet<String> = services.values().filter_map(image_of).map(str::to_owned).collect();
    if images.is_empty() {
        return Vec::new();
    }
    let running = services.keys().filter_map(|name| cluster.runs_on.get(name));
    let others = cluster.nodes.keys().filter(|node| !cluster.down.contains(node)).take(OTHER_NODES);
    let nodes: BTreeSet<NodeId> = running.chain(others).chain([&context.me]).copied().collect();
    let nodes = nodes.difference(&cluster.down).copied().collect();
    let inquiry = Inquiry {
        occasion: Occasion::Deploy(stack.clone()),
        names: BTreeSet::new(),
        images,
        written: BTreeSet::new(),
        folders: BTreeSet::new(),
    };
    let until = Instant::now() + TIMEOUT;
    let survey = survey::ask_until(context.me, &context.net, &context.drivers, nodes, &inquiry, until).await;
    let mut rows = Vec::new();
    for (name, service) in services {
        let Some(image) = image_of(&service) else { continue };
        let known: Vec<_> = survey.values().filter_map(|report| report.image_volumes.get(image)).collect();
        let declared = known.iter().copied().flatten().cloned().collect();
        let key = ServiceKey { stack: stack.clone(), service: name };
        let notes = describe_unnamed(&key, &service, &declared).iter().map(ToString::to_string).collect();
        rows.push(UnnamedVolumesRow { service: key.to_string(), is_image_known: !known.is_empty(), notes });
    }
    rows
}

fn image_of(service: &Service) -> Option<&str> {
    Some(&service.spec.workload.image()?.image)
}
