//! The health of this node and of the cluster: status, problems, checks and metrics.

use std::collections::BTreeMap;

use dunlin_api::{CheckRow, GetMetrics, GetOpenApi, GetStatus, ListProblems, ListRoundTrips, RoundTripsRow, RunChecks};
use dunlin_core::contract::Rejection;
use dunlin_core::public_zone::records::WantedRecords;
use dunlin_core::query;
use dunlin_drivers::resolv_conf::RESOLV_CONF;
use dunlin_gossip::id::NodeId;
use dunlin_host::clock;

use super::answer::{self, Answer};
use super::router::{self, ApiCall, Router};
use crate::addresses;
use crate::dns::probe::host_knows;
use crate::identity::setup;
use crate::relay;
use crate::run::call::Listing;
use crate::status::doctor::{self, LoopChecks};
use crate::status::metrics::http;

pub(super) fn add_routes(router: &mut Router) {
    router.add_listing::<ListProblems>(|node| query::problems(node, clock::wall()));
    router.add_raw(|call: ApiCall<GetStatus>| router::list(call.context, Listing::Status));
    router.add_raw(|_: ApiCall<GetOpenApi>| async { answer::json(200, &dunlin_api::openapi_document()) });
    router.add_raw(metrics);
    router.add(run_checks);
    router.add(round_trips);
}

async fn metrics(call: ApiCall<GetMetrics>) -> Result<Answer, Rejection> {
    let folder = crate::network::http_folder(&call.context.settings.data_dir);
    let of_proxy = tokio::task::spawn_blocking(move || {
        http::text(&dunlin_http_proxy::read_statistics(&folder).unwrap_or_default())
    });
    let text = [call.context.handle.list(Listing::Metrics).await?, of_proxy.await.unwrap_or_default().into()].concat();
    Ok(answer::full_answer("text/plain; version=0.0.4", text.into()))
}

async fn run_checks(call: ApiCall<RunChecks>) -> Result<Vec<CheckRow>, Rejection> {
    let context = call.context;
    let LoopChecks { mut checks, dns, zone, cluster, network } = context.agent.run(|agent| agent.examine()).await?;
    let settings = &context.settings;
    let bound = context.net.local_addr();
    checks.extend(doctor::check_network(network).await);
    doctor::add_free_space(&mut checks, &settings.data_dir).await;
    checks.extend(crate::engines::check_limits(&context.drivers).await);
    checks.extend(crate::engines::check_logs(&context.drivers).await);
    let at = context.at.ip();
    let now = setup::still_reached_at(settings, bound, setup::resolve(&settings.join), Some(at)).await;
    checks.push(addresses::check_address(settings, at, now.ip()));
    checks.push(addresses::check_publishing(settings, at));
    checks.push(doctor::dns(&dns, &zone).await);
    let text = tokio::fs::read_to_string(RESOLV_CONF).await.unwrap_or_default();
    let knows_us = host_knows(&text, &zone, &cluster).await;
    checks.push(doctor::resolver(&dns, at, &zone, &text, &doctor::resolved_conf(), knows_us));
    let names = context.agent.run(|agent| {
        let view = agent.node.view();
        let wanted = view.public_zones().map(|zone| WantedRecords::new(view, zone));
        query::public_zones(&agent.node).into_iter().zip(wanted).collect::<Vec<_>>()
    });
    checks.extend(doctor::check_public_zones(&names.await?, &text).await);
    Ok(checks)
}

async fn round_trips(call: ApiCall<ListRoundTrips>) -> Result<Vec<RoundTripsRow>, Rejection> {
    let context = call.context;
    let found = relay::round_trips(context.me, &context.net).await;
    // Every peer in a result was also queried itself, so these ids are all the nodes that need a name.
    let ids: Vec<NodeId> = found.iter().map(|(node, _)| *node).collect();
    let names: BTreeMap<NodeId, String> = ids.iter().copied().zip(context.handle.names(ids.clone()).await?).collect();
    let name = |node: &NodeId| names.get(node).cloned().unwrap_or_else(|| node.to_string());
    let rows = found.iter().map(|(node, trips)| RoundTripsRow {
        node: name(node),
        rtt_us: trips.iter().flatten().map(|(peer, us)| (name(peer), *us)).collect(),
        error: trips.as_ref().err().map(|rejection| rejection.to_string().replace(&node.to_string(), &name(node))),
    });
    Ok(rows.collect())
}
