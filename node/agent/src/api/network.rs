//! The service network and the cluster's DNS.

use dunlin_api::{ExportZone, GetNetwork, ResolveName, ResolvedName, SetNetworkPool, WrittenBody};
use dunlin_core::contract::{Rejection, Request, RequestRejection};
use dunlin_core::query;

use super::answer::{Answer, full_answer};
use super::router::{ApiCall, Router};

pub(super) fn add_routes(router: &mut Router) {
    router.add_listing::<GetNetwork>(query::network);
    router.add(set_pool);
    router.add(resolve_name);
    router.add_raw(export_zone);
}

async fn set_pool(call: ApiCall<SetNetworkPool>) -> Result<WrittenBody, Rejection> {
    let text = &call.params.range;
    let range = text.parse().map_err(|_| RequestRejection::NotARange { text: text.clone() })?;
    call.submit(Request::SetNetworkPool { range }).await
}

async fn resolve_name(call: ApiCall<ResolveName>) -> Result<ResolvedName, Rejection> {
    let name = call.params.name;
    call.context.agent.run(move |agent| agent.names.explain(&agent.node, &name)).await
}

async fn export_zone(call: ApiCall<ExportZone>) -> Result<Answer, Rejection> {
    let zone = call.context.handle.zone().await?;
    let lines: String = zone.export().iter().map(|record| format!("{record}\n")).collect();
    Ok(full_answer("text/dns", lines.into()))
}
