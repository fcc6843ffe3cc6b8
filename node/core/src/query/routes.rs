//! Lists the HTTP routes, and their problems.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{FaultKind, RouteFault, ServiceKey};
use dunlin_gossip::time::Wall;
use dunlin_network::http::{HTTP, HTTPS};
use dunlin_routes::{Route, Scheme, Source};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ProblemRow, RouteState, SubjectKind, certificates};
use crate::contract::ProblemReason;
use crate::engine::Node;
use crate::http::routes::{ClusterRoute, has_proxy, is_enabled, list_refusals, list_rivals, predict_dormant, resolve};
use crate::http::upstreams::PortFinder;
use crate::http::{guesses, needs};
use crate::text::{listed, node_name, replica_text};
use crate::view::View;
use crate::view::headers::live_headers;

/// A host name and path that lead to a service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RouteRow {
    /// Its URL, or the name of a router that has none.
    pub url: String,
    /// `stack/service`.
    pub service: String,
    /// Where it is written: `x-dunlin`, `traefik`, `VIRTUAL_HOST` or `x-ports`.
    pub source: String,
    /// The ports at which its replicas get its requests.
    pub ports: Vec<u16>,
    /// The number of ready replicas that accept connections there.
    pub ready: usize,
    /// The kinds of its middlewares, in order.
    pub middlewares: Vec<String>,
    /// `serving`, `failing`, `no-replica`, `no-certificate`, `refused`, or `off` while labels are off.
    pub state: String,
    /// Why it is not serving; empty if the state says all.
    pub detail: String,
    /// The range from which the proxies connect to replicas in the service network; empty if there is none.
    #[serde(default)]
    pub proxy_range: String,
}

impl RouteRow {
    fn new(url: String, service: &ServiceKey, source: Source) -> Self {
        Self { url, service: service.to_string(), source: source.as_str().into(), ..Self::default() }
    }

    fn with_state(self, state: RouteState, detail: impl ToString) -> Self {
        Self { state: state.to_string(), detail: detail.to_string(), ..self }
    }

    fn with_guess(self, guess: Option<String>) -> Self {
        match guess {
            Some(guess) if self.detail.is_empty() => Self { detail: guess, ..self },
            Some(guess) if self.is_active() => Self { detail: format!("{}; {guess}", self.detail), ..self },
            Some(_) | None => self,
        }
    }

    /// True if the proxies have the route.
    #[must_use]
    pub fn is_active(&self) -> bool {
        !matches!(self.state(), Some(RouteState::Refused | RouteState::Off))
    }
}

/// All routes, by host name.
#[must_use]
pub fn routes(node: &Node, wall: Wall) -> Vec<RouteRow> {
    let view = node.view();
    if view.http().declared.is_empty() {
        return Vec::new();
    }
    let now = node.gossip().median_wall(wall);
    let presented = needs::list_presented(view);
    let rivals = list_rivals(view);
    let has_proxy = has_proxy(view);
    let mut finder = PortFinder::new(view);
    let mut rows = Vec::new();
    let failures = list_failures(node);
    let routes = resolve(view);
    let refused: Vec<&Route> =
        routes.iter().filter(|it| it.refusal.is_some() && it.has_requests()).map(|it| &it.route).collect();
    for joined @ ClusterRoute { service, source, route, refusal, .. } in &routes {
        let has_certificate =
            presented.get(&route.host).is_some_and(|(_, it)| now < it.not_after && !view.is_key_lost(&it.key));
        let is_plain = route.scheme == Scheme::Http || route.scheme == Scheme::Both && !has_certificate;
        let (url, port) = if is_plain { (format!("http://{}", route.name()), HTTP) } else { (route.url(), HTTPS) };
        let Replicas { ports, ready, fault, unreached } = survey_replicas(view, &mut finder, &failures, service, route);
        let middlewares = route.middlewares.iter().map(|step| step.name().to_string()).collect();
        let row =
            RouteRow { ports: ports.into_iter().collect(), ready, middlewares, ..RouteRow::new(url, service, *source) };
        let guess = guesses::describe(view, service, route, &row.ports);
        let row = if let Some(refusal) = refusal {
            row.with_state(RouteState::Refused, refusal)
        } else if refused.iter().any(|other| hides(other, route)) {
            row.with_state(RouteState::Refused, "a refused route with a higher priority takes its requests")
        } else if let Some(rival) = rivals.iter().find(|rival| rival.is_older && rival.port == port.number) {
            row.with_state(RouteState::Refused, format!("{} {rival}", rival.service))
        } else if !has_proxy {
            row.with_state(RouteState::Refused, "no live node of this version has the service network")
        } else if ready == 0 && !route.is_redirect() {
            row.with_state(RouteState::NoReplica, fault.unwrap_or_default())
        } else if let Some(text) = explain_failure(view, &failures, joined) {
            row.with_state(RouteState::Failing, text)
        } else if let Some(text) = unreached.first().filter(|_| unreached.len() == ready && !route.is_redirect()) {
            row.with_state(RouteState::Failing, text)
        } else if !is_plain && !has_certificate {
            row.with_state(
                RouteState::NoCertificate,
                format!("{} waits for a valid certificate; see `dunlin cert ls`", route.host),
            )
        } else if !is_plain
            && let Some((_, certificate)) = presented.get(&route.host)
            && let Some((reason, text, _)) = certificates::explain_flaw(view, certificate, [&route.host])
        {
            let state = if matches!(reason, ProblemReason::CertificateInvalid) {
                RouteState::NoCertificate
            } else {
                RouteState::Serving
            };
            row.with_state(state, format!("its certificate {text}"))
        } else {
            row.with_state(RouteState::Serving, unreached.first().map_or("", String::as_str))
        };
        rows.push(row.with_guess(guess));
    }
    for dormant in predict_dormant(view) {
        let detail = dormant.refusal.map(|refusal| format!("it will be refused: {refusal}"));
        rows.push(
            RouteRow::new(dormant.route.url(), dormant.service, dormant.source)
                .with_state(RouteState::Off, detail.unwrap_or_default()),
        );
    }
    for (service, declared) in &view.http().declared {
        for (source, name, refusal) in declared.unusable.iter().filter(|(source, ..)| is_enabled(view, *source)) {
            rows.push(RouteRow::new(name.clone(), service, *source).with_state(RouteState::Refused, refusal));
        }
    }
    if let Some(pools) = view.addressing().pools {
        for row in &mut rows {
            row.proxy_range = pools.containers.to_string();
        }
    }
    rows.sort_by(|one, other| one.url.rsplit("://").cmp(other.url.rsplit("://")));
    rows
}

/// True if a refused route gets all requests of another.
fn hides(refused: &Route, other: &Route) -> bool {
    refused.host == other.host
        && refused.path.covers(&other.path)
        && refused.priority >= other.priority
        && [Scheme::Both, other.scheme].contains(&refused.scheme)
}

/// The reports of the proxies.
#[derive(Default)]
struct Failures<'a> {
    /// For each route whose requests keep failing, one node that says so.
    routes: BTreeMap<u64, (NodeId, RouteFault)>,
    /// For each `ALLOCATION:PORT` to which proxies cannot connect, one error and the names of their nodes.
    replicas: BTreeMap<&'a str, (&'a str, Vec<String>)>,
}

fn list_failures(own: &Node) -> Failures<'_> {
    let view = own.view();
    let mut failures = Failures::default();
    for (node, header) in live_headers(view) {
        failures.routes.extend(header.failing_routes.iter().map(|(route, fault)| (*route, (node, *fault))));
    }
    // A proxy outlives its agent, so its report counts while the agent restarts.
    for (node, known) in view.nodes().iter().filter(|(node, _)| view.is_up(**node) || own.lacks_agent(**node)) {
        let faults = known.stated().into_iter().flat_map(|header| &header.agent_faults);
        for fault in faults.filter(|fault| fault.kind == FaultKind::REPLICA_UNREACHABLE) {
            let entry = failures.replicas.entry(fault.subject.as_str());
            entry.or_insert_with(|| (fault.detail.as_str(), Vec::new())).1.push(node_name(view, *node));
        }
    }
    failures
}

/// Why the requests of a route with ready replicas fail.
fn explain_failure(view: &View, failures: &Failures<'_>, joined: &ClusterRoute<'_>) -> Option<String> {
    let is_ready = |server| view.of_service(server).any(|(at, _, alloc)| alloc.ready && view.is_up(at));
    if let Some((_, server)) = joined.auth_servers.iter().find(|(_, server)| !is_ready(server)) {
        return Some(format!("its login server {server} is not ready"));
    }
    let (node, fault) = failures.routes.get(&joined.route.hash_name())?;
    let cause = match fault {
        RouteFault::NoConnection => "no replica accepts a connection; check the route's port and protocol",
        RouteFault::NoAnswer => "its replica gives no valid answer; check the route's port and protocol",
        RouteFault::NoLoginServer => "its login server does not answer; check that server's name and port",
    };
    Some(format!("its requests at {} get 502: {cause}", node_name(view, *node)))
}

#[derive(Default)]
struct Replicas {
    ports: BTreeSet<u16>,
    ready: usize,
    /// Why a ready replica gets no requests.
    fault: Option<String>,
    /// One text for each of the `ready` replicas to which some proxy cannot connect.
    unreached: Vec<String>,
}

fn survey_replicas(
    view: &View,
    finder: &mut PortFinder<'_>,
    failures: &Failures<'_>,
    service: &ServiceKey,
    route: &Route,
) -> Replicas {
    let ports = finder.find_replicas(service, route).ports;
    let mut found = Replicas::default();
    for (node, id, alloc) in view.of_service(service).filter(|(node, _, alloc)| alloc.ready && view.is_up(*node)) {
        found.ports.extend(ports.get(&id));
        match (ports.get(&id), &alloc.route_ports) {
            (Some(port), Some(reported)) if reported.closed.contains(port) => {
                let remedy = "unless it is still starting, set the route's port, and listen on 0.0.0.0";
                found.fault = Some(format!("port {port} of its replica accepts no connection; {remedy}"));
            }
            (Some(port), _) => {
                found.ready += 1;
                if let Some((error, proxies)) = failures.replicas.get(format!("{id}:{port}").as_str()) {
                    let target = format!("{} on {}", replica_text(view, &alloc.replica), node_name(view, node));
                    let proxies = listed(proxies.clone());
                    found.unreached.push(format!("{proxies} cannot connect to port {port} of {target}: {error}"));
                }
            }
            (None, Some(_)) if alloc.address.is_none() => {
                let name = node_name(view, node);
                found.fault = Some(match finder.find_wanted_port(node, alloc, route) {
                    Some(port) => format!("port {port} of {name} is the proxy's own; set the route's port"),
                    None => format!("its replica on {name} is outside the service network; publish its port"),
                });
            }
            (None, _) => {}
        }
    }
    found
}

/// The problems of routes and certificates.
pub(super) fn problems(node: &Node, wall: Wall) -> Vec<ProblemRow> {
    let view = node.view();
    if view.http().declared.is_empty() {
        return view.http().page_name().into_iter().flat_map(|_| certificates::problems(node, wall)).collect();
    }
    let routes = resolve(view);
    let mut found: Vec<_> = list_refusals(view, &routes)
        .into_iter()
        .map(|((key, _), text)| (ProblemReason::RouteRefused, key, text))
        .collect();
    let mut finder = PortFinder::new(view);
    let failures = list_failures(node);
    for joined in routes.iter().filter(|joined| joined.refusal.is_none() && !joined.route.is_redirect()) {
        let Replicas { ready, fault, mut unreached, .. } =
            survey_replicas(view, &mut finder, &failures, joined.service, &joined.route);
        let fault = fault.or_else(|| explain_failure(view, &failures, joined).filter(|_| ready > 0));
        if let Some(fault) = fault.or_else(|| unreached.pop()) {
            found.push((ProblemReason::RouteUnreachable, joined.service, format!("{}: {fault}", joined.route.url())));
        }
    }
    for rival in list_rivals(view).into_iter().filter(|_| !routes.is_empty()) {
        found.push((ProblemReason::RoutePortTaken, rival.service, rival.to_string()));
    }
    let mut rows: BTreeMap<String, ProblemRow> = BTreeMap::new();
    for (reason, service, text) in found {
        let row = ProblemRow::new(&reason, SubjectKind::Service, service.to_string(), text);
        rows.entry(row.key.clone()).or_insert_with(|| ProblemRow { remedy: "dunlin route ls".into(), ..row });
    }
    rows.into_values().chain(certificates::problems(node, wall)).collect()
}
