//! The port of a route that names none: the guess that a deploy records, and the note that says it is a guess.
//!
//! A deploy records its guess as the service's `expose`, which proxies of every version prefer to the image's ports.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{Protocol, Service, ServiceKey, ServiceName, ServiceSpec, StackName};
use dunlin_routes::{Declared, Route, Source};

use crate::docker::EXPOSE_LABEL;
use crate::text::listed;
use crate::view::View;

/// Ports of databases, brokers, metrics and other side services that lie between the usual ports of web servers.
const NOT_HTTP: [u16; 15] = [3306, 3389, 4222, 5050, 5222, 5432, 5672, 5900, 6379, 6881, 8554, 8883, 9090, 9100, 9418];

/// The TCP ports of a service's `expose`.
pub(super) fn list_exposed(spec: &ServiceSpec) -> Vec<u16> {
    let exposed = spec.labels.get(EXPOSE_LABEL).into_iter().flat_map(|list| list.split(','));
    exposed.filter_map(|port| port.strip_suffix("/tcp")?.parse().ok()).collect()
}

fn list_targets(spec: &ServiceSpec, protocol: Protocol) -> impl Iterator<Item = u16> {
    spec.ports.iter().filter(move |port| port.protocol == protocol).filter_map(|port| port.target)
}

fn is_portless(route: &Route) -> bool {
    route.port.is_none() && !route.is_redirect()
}

/// Sends the new routes of a deploy to the only web port that their service publishes. Deployed routes keep their port.
pub(crate) fn record(view: &View, stack: &StackName, services: &mut BTreeMap<ServiceName, Service>) {
    for (name, Service { spec, .. }) in services.iter_mut().filter(|(_, service)| !service.spec.http.is_empty()) {
        let deployed = view.deployed_specs().find(|(key, _)| key.stack == *stack && key.service == *name);
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        let reported = view.of_service(&key).find_map(|(.., alloc)| alloc.route_ports.as_deref());
        let of_image: Vec<u16> = reported.into_iter().flat_map(|ports| &ports.of_image).copied().collect();
        if let Some(port) = guess(spec, deployed.map(|(_, service)| &service.spec), &of_image) {
            spec.labels.insert(EXPOSE_LABEL.to_string(), format!("{port}/tcp"));
            spec.has_guessed_port = true;
        }
    }
}

/// `of_image` has the ports that the deployed image exposes.
fn guess(spec: &ServiceSpec, deployed: Option<&ServiceSpec>, of_image: &[u16]) -> Option<u16> {
    let routes: Vec<Route> = Declared::read(spec).routes.into_iter().map(|it| it.route).filter(is_portless).collect();
    if routes.is_empty() || spec.workload.image().is_none() {
        return None;
    }
    let earlier = deployed.filter(|it| it.has_guessed_port).and_then(|it| list_exposed(it).pop());
    if spec.labels.contains_key(EXPOSE_LABEL) {
        // An export states the guess as `expose`, and its deploy must change nothing.
        return earlier.filter(|port| spec.labels.get(EXPOSE_LABEL) == Some(&format!("{port}/tcp")));
    }

    let mut likely: BTreeSet<u16> = list_targets(spec, Protocol::Tcp).collect();
    likely.retain(|port| routes.iter().all(|route| is_likely(route, *port)));
    likely.retain(|port| list_targets(spec, Protocol::Udp).all(|udp| udp != *port));
    let only = likely.first().copied().filter(|_| likely.len() == 1);
    match (earlier, deployed) {
        (Some(earlier), _) if of_image.contains(&earlier) => Some(earlier),
        (Some(earlier), _) => only.or(Some(earlier)),
        (None, Some(deployed)) if has_route_by_image(deployed) => None,
        (None, _) => only,
    }
}

/// True if a route of the service takes its port from `ports` and the image.
fn has_route_by_image(spec: &ServiceSpec) -> bool {
    let is_by_image = |source| source == Source::Traefik || !spec.labels.contains_key(EXPOSE_LABEL);
    Declared::read(spec).routes.iter().any(|it| is_portless(&it.route) && is_by_image(it.source))
}

/// True if a port looks like that of a web server. A file with routes often publishes only another one, such as SSH's.
fn is_likely(route: &Route, port: u16) -> bool {
    let has_tls = port % 1_000 == 443;
    match route.protocol {
        dunlin_routes::Protocol::Https => has_tls,
        dunlin_routes::Protocol::Http | dunlin_routes::Protocol::H2c => {
            !has_tls && !NOT_HTTP.contains(&port) && matches!(port, 80 | 3_000..=9_999)
        }
    }
}

/// Says that a route's port is a guess among several. `taken` are the ports of its ready replicas. Those of the image
/// count once a replica has reported them.
pub(crate) fn describe(view: &View, service: &ServiceKey, route: &Route, taken: &[u16]) -> Option<String> {
    if !is_portless(route) {
        return None;
    }
    let current = view.services().get(service)?;
    let spec = &current.service.spec;
    let mut ports: BTreeSet<u16> = list_exposed(spec).into_iter().collect();
    if ports.is_empty() || route.takes_lowest_port || spec.has_guessed_port {
        ports.extend(list_targets(spec, Protocol::Tcp));
        let mut replicas = view.of_service(service).filter(|(.., alloc)| alloc.revision == current.revision);
        ports.extend(
            replicas.find_map(|(.., alloc)| alloc.route_ports.as_ref()).into_iter().flat_map(|it| &it.of_image),
        );
    }
    if ports.len() < 2 {
        return None;
    }
    let subject = if let [port] = taken { format!("port {port}") } else { "the port".to_string() };
    let all = listed(ports.iter().map(ToString::to_string).collect());
    Some(format!("{subject} is a guess among {all}; set the route's port"))
}
