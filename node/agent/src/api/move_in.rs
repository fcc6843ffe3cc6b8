//! Deploys a project that Docker Compose has run on this host. [`dunlin_core::requests::move_in`] has the rules.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{AnonymousMount, MoveInBody, PlanMoveIn, Planned, WrittenBody};
use dunlin_core::contract::{MoveIn, Rejection, Request, ServiceRejection};
use dunlin_core::data::deploy::{Inquiry, Occasion};
use dunlin_core::requests::move_in::check_engine;
use dunlin_core::view::mounts::normalize;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DataOwner, ReplicaKey, ServiceKey, Slot, VolumeName};

use super::caller::Caller;
use super::context::Context;
use super::deploy::{deploy_project, plan_project};
use super::lookup::deployable_stack;
use super::router::{ApiCall, Router};

pub(super) fn add_routes(router: &mut Router) {
    router.add_large(plan);
    router.add(move_in);
}

async fn plan(mut call: ApiCall<PlanMoveIn>) -> Result<Planned, Rejection> {
    let body = call.read_body().await?;
    predict(&call.context, &call.by, body).await
}

async fn move_in(mut call: ApiCall<dunlin_api::MoveIn>) -> Result<WrittenBody, Rejection> {
    let body: MoveInBody = call.read_body().await?;
    let ApiCall { context, by, .. } = &call;
    predict(context, by, body.clone()).await?;
    context.submit(by, Request::MoveIn(read_request(&body, context.me)?)).await?;

    let MoveInBody { mut project, finished, .. } = body;
    let finished = project.services.keys().filter(|name| finished.contains(name.as_str()));
    project.options.restored_stops = Some(finished.cloned().collect());
    deploy_project(context, by, project).await
}

/// Makes all checks, and writes nothing.
async fn predict(context: &Context, by: &Caller, body: MoveInBody) -> Result<Planned, Rejection> {
    let request = read_request(&body, context.me)?;
    let inquiry = Inquiry {
        occasion: Occasion::Deploy(request.stack.clone()),
        names: body.named.iter().chain(body.anonymous.keys()).cloned().map(VolumeName).collect(),
        images: BTreeSet::new(),
        written: BTreeSet::new(),
        folders: BTreeSet::new(),
    };
    check_engine(&inquiry.names, &context.drivers.report(&inquiry).await)?;
    plan_project(context, by, body.project, Some(request)).await
}

fn read_request(body: &MoveInBody, me: NodeId) -> Result<MoveIn, Rejection> {
    let stack = deployable_stack(&body.project.stack)?;
    let mut unnamed = BTreeMap::new();
    for (volume, AnonymousMount { service, slot, target, .. }) in &body.anonymous {
        let found = body.project.services.iter().find(|(name, _)| name.as_str() == service);
        let (name, found) = found.ok_or_else(|| ServiceRejection::NoSuchService { name: service.clone() })?;
        let slot = if found.mode.is_global() { Slot::Node(me) } else { Slot::Number(*slot) };
        let replica = ReplicaKey { service: ServiceKey { stack: stack.clone(), service: name.clone() }, slot };
        unnamed.insert(VolumeName(volume.clone()), DataOwner::Volume { replica, target: normalize(target) });
    }
    Ok(MoveIn { stack, folder: body.project.options.folder.clone().unwrap_or_default(), unnamed })
}
