//! Finds the port at which each replica serves a route, and puts the routes into the network's map.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, Protocol, Reach, RoutePorts, ServiceKey, ServiceSpec};
use dunlin_network::http::{HTTP, HttpMap, MappedRoute, Upstream};
use dunlin_routes::{AddressRange, Declared, Route};

use super::routes::{ClusterRoute, counts, resolve};
use crate::docker::EXPOSE_LABEL;
use crate::network::open_ports::{header_of, runs};
use crate::view::View;

pub(crate) fn build_map(view: &View) -> HttpMap {
    let mut routes = Vec::new();
    for joined in resolve(view).into_iter().filter(ClusterRoute::has_requests) {
        let auth_servers = joined.auth_servers.into_iter().map(|(origin, server)| {
            let upstream = find_upstream(view, server, |_, _, _| Some(origin.port));
            (origin, upstream)
        });
        routes.push(MappedRoute {
            upstream: find_replicas(view, joined.service, &joined.route),
            auth_servers: auth_servers.collect(),
            is_refused: joined.refusal.is_some(),
            route: Arc::new(joined.route),
        });
    }
    let trusted = view.http().settings.trusted.iter().filter_map(|range| AddressRange::parse(range));
    HttpMap { routes, trusted: trusted.collect() }
}

/// The replicas that have a route, each with its port.
///
/// A replica of another revision counts only if that has the route too: the deploy that publishes a service may be the
/// one that gives it a password. It keeps the port of its own revision.
pub(crate) fn find_replicas(view: &View, service: &ServiceKey, route: &Route) -> Upstream {
    let in_force = view.services().get(service).map(|force| force.revision);
    let mut earlier = BTreeMap::new();
    find_upstream(view, service, |node, alloc, spec| {
        if Some(alloc.revision) == in_force {
            return choose_port(view, node, alloc, spec, route);
        }
        let own = earlier.entry(alloc.revision).or_insert_with(|| {
            let declared = Declared::read(spec).routes.into_iter().filter(|it| counts(view, it.source));
            let similar =
                declared.map(|it| it.route).filter(|it| it.host == route.host && it.protocol == route.protocol);
            let covering = similar.filter(|it| route.path.as_str().starts_with(it.path.as_str().trim_end_matches('/')));
            covering.max_by_key(|it| (it.path.as_str().len(), it.port == route.port))
        });
        choose_port(view, node, alloc, spec, own.as_ref()?)
    })
}

/// Lists the allocations that have been ready, and translates the port that `inner_port` gives for each.
fn find_upstream(
    view: &View,
    service: &ServiceKey,
    mut inner_port: impl FnMut(NodeId, &Allocation, &ServiceSpec) -> Option<u16>,
) -> Upstream {
    let in_force = || view.services().get(service).map(|force| Arc::clone(&force.service));
    let allocations = view.of_service(service).filter(|(.., alloc)| alloc.ready_once && alloc.holds_resources());
    let ports = allocations.filter_map(|(node, id, alloc)| {
        let spec = &view.at_revision(service, alloc.revision).or_else(in_force)?.spec;
        let inner = inner_port(node, alloc, spec)?;
        let published = alloc.ports.iter().find(|port| port.protocol == Protocol::Tcp && port.inner == inner);
        let port = match published {
            _ if alloc.address.is_some() => inner,
            Some(port) if port.reach == Reach::Cluster => port.outer,
            None if spec.workload.is_on_host_network() => inner,
            Some(_) | None => return None,
        };
        Some((id, port))
    });
    Upstream { service: service.clone(), ports: ports.collect() }
}

/// The route's own port, else one of `expose`, else one of `ports` or of the image, else 80. Returns `None` while the
/// replica's node is still reading the image.
fn choose_port(view: &View, node: NodeId, alloc: &Allocation, spec: &ServiceSpec, route: &Route) -> Option<u16> {
    let exposed = spec.labels.get(EXPOSE_LABEL).into_iter().flat_map(|list| list.split(','));
    let exposed: Vec<u16> = exposed.filter_map(|port| port.strip_suffix("/tcp")?.parse().ok()).collect();
    route.choose_port(&exposed).or_else(|| {
        let of_image = match &alloc.route_ports {
            Some(ports) => ports.of_image.as_slice(),
            None if header_of(view, node)?.ingress.is_some() => return None,
            None => &[],
        };
        let published = alloc.ports.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.inner);
        let declared: Vec<u16> = published.chain(of_image.iter().copied()).collect();
        Some(route.choose_port(&declared).unwrap_or(HTTP.number))
    })
}

/// A running replica of this node whose service declares routes.
#[derive(Clone, Debug)]
pub struct OwnReplica {
    /// Its allocation.
    pub alloc: AllocId,
    /// Its restarts so far.
    pub restarts: u32,
    /// True if it has an image.
    pub is_container: bool,
    /// The last report about its ports.
    pub reported: Option<RoutePorts>,
    /// The address at which the proxies reach it.
    pub address: IpAddr,
    /// The ports of its routes. The set is empty unless it is ready.
    pub ports: BTreeSet<u16>,
}

/// The replicas on whose ports this node reports.
#[must_use]
pub fn list_own_replicas(view: &View) -> Vec<OwnReplica> {
    let me = view.me();
    let Some((known, header)) = view.nodes().get(&me).zip(header_of(view, me)) else { return Vec::new() };
    let subnet = header.network.iter().flat_map(|network| &network.subnets).next();
    let replicas = known.allocations.iter().filter(|(_, alloc)| runs(alloc)).filter_map(|(id, alloc)| {
        let service = &alloc.replica.service;
        let routes = view.http().declared.get(service)?.routes.iter();
        let served = routes.filter(|it| alloc.ready && it.refusal.is_none() && counts(view, it.source));
        let workload = &view.services().get(service)?.service.spec.workload;
        let on_host = subnet.filter(|_| workload.is_on_host_network()).map(|it| dunlin_network::gateway(it.subnet));
        Some(OwnReplica {
            alloc: *id,
            restarts: alloc.restarts,
            is_container: workload.image().is_some(),
            reported: alloc.route_ports.as_deref().cloned(),
            address: alloc.address.or(on_host).map_or(header.service_address, IpAddr::V4),
            ports: served.filter_map(|it| find_replicas(view, service, &it.route).ports.remove(id)).collect(),
        })
    });
    replicas.collect()
}
