//! Lists stacks, services and replicas, and changes them without a deploy.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_api::{
    Ack, AddBody, AddService, DropBody, ExplainReplica, Explained, ListAllocations, ListConflicts, ListLocations,
    ListPastAllocations, ListRollouts, ListServices, ListShippedFiles, ListStacks, OrderRollout, RemoveBody,
    RemoveService, RemoveStack, ResolveBody, ResolveConflict, RestartBody, RestartServices, Restarted, RolloutBody,
    RolloutWord, RunNow, ScaleBody, ScaleService, ShippedFileRow, StartBody, StartServices, StopBody, StopServices,
    WrittenBody, default_timeout_ms,
};
use dunlin_core::Node;
use dunlin_core::contract::{
    AccessRejection, AgentRejection, Power, Rejection, Request, RequestRejection, RolloutOrder,
};
use dunlin_core::images::uploads::check_reference;
use dunlin_core::jobs::one_off;
use dunlin_core::query::{self, ask};
use dunlin_core::requests::access::check_stack;
use dunlin_core::requests::rollback::preview_undo;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{OriginalUse, Purpose, ServiceKey, ServiceName};

use super::answer::{self, Answer};
use super::caller::Caller;
use super::context::{Context, write_timeout};
use super::definitions::describe_reversal;
use super::router::{self, ApiCall, Router};
use super::service_filter::ServiceFilter;
use super::{lookup, originals};
use crate::access::generate_bytes;
use crate::run::call::Listing;
use crate::run::read;

pub(super) fn add_routes(router: &mut Router) {
    router.add_listing::<ListStacks>(query::stacks);
    router.add_listing::<ListServices>(query::services);
    router.add_listing::<ListRollouts>(query::rollouts);
    router.add_listing::<ListConflicts>(query::conflicts);
    router.add_listing::<ListPastAllocations>(query::past_allocations);
    router.add_raw(list_allocations);
    router.add_raw(list_locations);
    router.add(explain);
    router.add(add_service);
    router.add(run_now);
    router.add(remove_service);
    router.add(remove_stack);
    router.add(scale);
    router.add(stop);
    router.add(start);
    router.add(restart);
    router.add(list_shipped_files);
    router.add(order_rollout);
    router.add(resolve_conflict);
}

async fn list_allocations(call: ApiCall<ListAllocations>) -> Result<Answer, Rejection> {
    let ListAllocations { service, matching } = call.params;
    if let Some(service) = service {
        let service = read::service_key(&service)?;
        return call.context.handle.read(move |node| answer::json(200, &query::allocations_of(node, &service))).await?;
    }
    let Some(matching) = matching else {
        return router::list(call.context, Listing::of::<ListAllocations>(query::allocations)).await;
    };

    let filter = ServiceFilter::parse(&matching);
    let rows = call.context.handle.read(move |node| query::select_allocations(node, |key| filter.selects(key))).await?;
    let serialized = tokio::task::spawn_blocking(move || answer::json(200, &rows));
    serialized.await.map_err(|_| AgentRejection::Stopping)?
}

async fn list_locations(call: ApiCall<ListLocations>) -> Result<Answer, Rejection> {
    let Some(stack) = call.params.stack else {
        return router::list(call.context, Listing::of::<ListLocations>(|node| query::locations(node, None))).await;
    };
    let stack = lookup::stack_name(&stack)?;
    call.context.handle.read(move |node| answer::json(200, &query::locations(node, Some(&stack)))).await?
}

async fn explain(call: ApiCall<ExplainReplica>) -> Result<Explained, Rejection> {
    let replica = call.params.replica;
    call.context
        .handle
        .read(move |node| ask::explain_at(node, &lookup::qualify_replica(node, &call.by.grant, replica)?))
        .await?
}

/// Adds a service and leaves the stack's other services alone.
async fn add_service(mut call: ApiCall<AddService>) -> Result<WrittenBody, Rejection> {
    let AddBody { stack, name, specification, ack, timeout_ms } = call.read_body().await?;
    let stack = lookup::deployable_stack(&stack)?;
    let service =
        ServiceName::new(&name).map_err(|e| RequestRejection::InvalidServiceName { name, error: e.to_string() })?;
    let service = ServiceKey { stack, service };
    if !call.by.grant.is_admin() {
        super::deploy::refuse_shipments(&specification)?;
        check_reference(&specification, &call.context.images.list_uploads().await?)?;
        // Only a deploy asks the nodes whether a volume exists already.
        if specification.spec.data(&service.stack).next().is_some() {
            let setting = "a volume outside of a Compose file".to_owned();
            return Err(AccessRejection::Setting { key: service, setting }.into());
        }
    }
    let specification = Box::new(specification);
    call.submit(Request::Add { service, specification, ack, timeout: write_timeout(timeout_ms) }).await
}

async fn run_now(call: ApiCall<RunNow>) -> Result<WrittenBody, Rejection> {
    let key = call.context.find_service(&call.by, call.params.service.clone()).await?;
    originals::refresh_services(&call.context, &[key.clone()].into()).await?;
    let nonce = u32::from_be_bytes(generate_bytes()?);
    let (service, job) =
        call.context.handle.read(move |node| one_off::make_extra_run(node.view(), &key, nonce)).await??;
    let timeout = write_timeout(default_timeout_ms());
    call.submit(Request::Add { service, specification: Box::new(job), ack: Ack::Default, timeout }).await
}

async fn remove_service(mut call: ApiCall<RemoveService>) -> Result<WrittenBody, Rejection> {
    let DropBody { service, ack, timeout_ms } = call.read_body().await?;
    let service = call.context.find_service(&call.by, service).await?;
    call.submit(Request::Drop { service, ack, timeout: write_timeout(timeout_ms) }).await
}

async fn remove_stack(mut call: ApiCall<RemoveStack>) -> Result<WrittenBody, Rejection> {
    let RemoveBody { stack, ack, timeout_ms } = call.read_body().await?;
    call.submit(Request::Remove { stack: lookup::stack_name(&stack)?, ack, timeout: write_timeout(timeout_ms) }).await
}

async fn scale(mut call: ApiCall<ScaleService>) -> Result<WrittenBody, Rejection> {
    let ScaleBody { service, replicas, ack, timeout_ms } = call.read_body().await?;
    let service = call.context.find_service(&call.by, service).await?;
    call.submit(Request::Scale { service, replicas, ack, timeout: write_timeout(timeout_ms) }).await
}

async fn stop(mut call: ApiCall<StopServices>) -> Result<WrittenBody, Rejection> {
    let StopBody { services, grace_ms, ack, timeout_ms } = call.read_body().await?;
    let services = find_services(&call.context, call.by.clone(), services).await?;
    let power = Power::Off { grace: grace_ms.map(|ms| Duration::from_millis(ms.into())) };
    call.submit(Request::Switch { services, power, ack, timeout: write_timeout(timeout_ms) }).await
}

async fn start(mut call: ApiCall<StartServices>) -> Result<WrittenBody, Rejection> {
    let StartBody { services, ack, timeout_ms } = call.read_body().await?;
    let services = find_services(&call.context, call.by.clone(), services).await?;
    originals::refresh_services(&call.context, &services).await?;
    call.submit(Request::Switch { services, power: Power::On, ack, timeout: write_timeout(timeout_ms) }).await
}

async fn find_services(context: &Context, by: Caller, names: Vec<String>) -> Result<BTreeSet<ServiceKey>, Rejection> {
    context.handle.read(move |node| names.iter().map(|name| lookup::service(node, &by.grant, name)).collect()).await?
}

async fn restart(mut call: ApiCall<RestartServices>) -> Result<Restarted, Rejection> {
    let RestartBody { services, recreate, ack, timeout_ms } = call.read_body().await?;
    let by = call.by.clone();
    let services =
        call.context.handle.read(move |node| lookup::services_to_restart(node, &by.grant, &services)).await??;
    let names = services.iter().map(ToString::to_string).collect();
    originals::refresh_services(&call.context, &services).await?;
    let timeout = write_timeout(timeout_ms);
    let written = call.submit(Request::Restart { services, recreates: recreate, ack, timeout }).await?;
    Ok(Restarted { services: names, written })
}

async fn list_shipped_files(call: ApiCall<ListShippedFiles>) -> Result<Vec<ShippedFileRow>, Rejection> {
    let names: Vec<String> = call.params.of.iter().flat_map(|names| names.split(',')).map(str::to_owned).collect();
    let list = move |node: &Node| {
        let keys = lookup::services_to_restart(node, &call.by.grant, &names)?;
        // A digest would confirm a guess of a secret.
        keys.iter().try_for_each(|key| check_stack(node.view(), &call.by.grant, &key.stack))?;
        Ok(keys.iter().flat_map(|key| shipped_files_of(node, key)).collect())
    };
    call.context.handle.read(list).await?
}

fn shipped_files_of(node: &Node, key: &ServiceKey) -> Vec<ShippedFileRow> {
    let view = node.view();
    let Some(current) = view.services().get(key) else { return Vec::new() };
    let deployed = view.stacks().get(&key.stack).map_or(current.hlc, |(_, manifest)| manifest.deployed);
    let base = ShippedFileRow { service: key.to_string(), deployed_ms: deployed.wall().0, ..ShippedFileRow::default() };
    let workload = &current.service.spec.workload;
    let is_followed = |path: &str| {
        let mut own = view.originals_of(key, &current.service.spec).filter(|original| original.node == view.me());
        own.any(|original| match &original.usage {
            OriginalUse::Mount { source, .. } => source == path,
            OriginalUse::Declared { target, .. } => target == path,
        })
    };
    let mut rows = Vec::new();
    for shipment in workload.shipments() {
        if shipment.purpose == Purpose::Copy {
            let is_stored = shipment.tree.as_stored().is_some();
            rows.push(ShippedFileRow {
                path: shipment.source.clone(),
                digest: shipment.tree.digest(),
                is_stored,
                is_followed: is_followed(&shipment.source),
                ..base.clone()
            });
        }
    }
    for file in workload.files() {
        let digest = hash64(&file.content.0);
        let is_followed = is_followed(&file.target);
        rows.push(ShippedFileRow { path: file.target.clone(), digest, is_declared: true, is_followed, ..base.clone() });
    }
    rows
}

async fn order_rollout(mut call: ApiCall<OrderRollout>) -> Result<WrittenBody, Rejection> {
    let RolloutBody { service, order, ack, timeout_ms } = call.read_body().await?;
    let service = call.context.find_service(&call.by, service).await?;
    let order = match order {
        RolloutWord::Pause => RolloutOrder::Pause,
        RolloutWord::Resume => RolloutOrder::Resume,
        RolloutWord::Promote => RolloutOrder::Promote,
        RolloutWord::Undo { to: None } => RolloutOrder::Undo { to: None },
        RolloutWord::Undo { to: Some(text) } => {
            let service = service.clone();
            let revision = call.context.handle.read(move |node| lookup::revision(node, &service, &text)).await??;
            RolloutOrder::Undo { to: Some(revision) }
        }
    };
    let key = service.clone();
    let describe = move |node: &Node| {
        let RolloutOrder::Undo { to } = order else { return None };
        let reversal = preview_undo(node, &key, to)?;
        Some((describe_reversal(node, &reversal), reversal))
    };
    let undo = call.context.handle.read(describe).await?;

    let mut written = call.submit(Request::Rollout { service, order, ack, timeout: write_timeout(timeout_ms) }).await?;
    if let Some((change, reversal)) = undo {
        written.changed.extend(change);
        written.notes.extend(reversal.notes());
        written.warnings.extend(reversal.warnings());
    }
    Ok(written)
}

async fn resolve_conflict(mut call: ApiCall<ResolveConflict>) -> Result<WrittenBody, Rejection> {
    let ResolveBody { what, keep, ack, timeout_ms } = call.read_body().await?;
    let register = call.context.handle.read(move |node| lookup::conflict(node, &what)).await??;
    let keep = u64::from_str_radix(&keep, 16).map_err(|_| RequestRejection::NotAVersion { text: keep.clone() })?;
    call.submit(Request::Resolve { register, keep, ack, timeout: write_timeout(timeout_ms) }).await
}
