//! Finds the port at which each replica serves a route, and puts the routes into the network's map.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, NodeHeader, Protocol, Reach, RevisionId, RoutePorts, Service, ServiceKey, ServiceSpec,
    StackName,
};
use dunlin_network::http::{HTTP, HTTPS, HttpMap, MappedRoute, Upstream};
use dunlin_routes::{AddressRange, Declared, HostName, PathMatch, Route};

use super::guesses::list_exposed;
use super::routes::{ClusterRoute, declared, is_enabled, redirect_to_page, resolve};
use crate::view::View;
use crate::view::headers::header_of;
use crate::view::network::{listener, runs};

pub(crate) fn build_map(view: &View) -> HttpMap {
    let mut finder = PortFinder::new(view);
    let mut routes = Vec::new();
    for joined in resolve(view).into_iter().filter(ClusterRoute::has_requests) {
        let auth_servers = joined.auth_servers.into_iter().map(|(origin, server)| {
            let upstream = find_upstream(view, server, |node, alloc| {
                let port = translate_port(alloc, &find_revision(view, alloc)?.spec, origin.port);
                port.filter(|port| !leads_to_proxy(view, node, alloc, *port))
            });
            (origin, upstream)
        });
        routes.push(MappedRoute {
            upstream: finder.find_replicas(joined.service, &joined.route),
            auth_servers: auth_servers.collect(),
            is_refused: joined.refusal.is_some(),
            route: Arc::new(joined.route),
        });
    }
    if let Some((route, service)) = redirect_to_page(view).zip(crate::view::service_key(b"dunlin/page")) {
        let upstream = Upstream { service, ports: BTreeMap::new(), last_resorts: BTreeSet::new() };
        routes.push(MappedRoute {
            upstream,
            auth_servers: Default::default(),
            is_refused: false,
            route: Arc::new(route),
        });
    }
    let trusted = view.http().settings.trusted.iter().filter_map(|range| AddressRange::parse(range));
    HttpMap { routes, trusted: trusted.collect() }
}

/// Finds the ports of replicas. It reads the routes of each earlier revision once.
pub(crate) struct PortFinder<'a> {
    view: &'a View,
    earlier: BTreeMap<(ServiceKey, RevisionId), EarlierRoutes>,
}

struct EarlierRoutes {
    own: Vec<Route>,
    /// The routes in force that lack one of this revision's guards.
    opened: BTreeSet<(HostName, PathMatch)>,
}

impl<'a> PortFinder<'a> {
    pub(crate) const fn new(view: &'a View) -> Self {
        Self { view, earlier: BTreeMap::new() }
    }

    /// The replicas that have a route, each with its port.
    pub(crate) fn find_replicas(&mut self, service: &ServiceKey, route: &Route) -> Upstream {
        find_upstream(self.view, service, |node, alloc| self.find_port(node, alloc, route))
    }

    fn find_port(&mut self, node: NodeId, alloc: &Allocation, route: &Route) -> Option<u16> {
        self.find_wanted_port(node, alloc, route).filter(|port| !leads_to_proxy(self.view, node, alloc, *port))
    }

    /// The port at which a replica would get a route's requests, even if the proxy itself has that port.
    ///
    /// A replica of another revision serves a route only if that revision has it too, and keeps its own port. The
    /// deploy that publishes a service, or drops a guard, may be the one that gives the application a login.
    pub(crate) fn find_wanted_port(&mut self, node: NodeId, alloc: &Allocation, route: &Route) -> Option<u16> {
        let view = self.view;
        let service = &alloc.replica.service;
        let spec = &find_revision(view, alloc)?.spec;
        let own = if view.services().get(service)?.revision == alloc.revision {
            route
        } else {
            let current = view.http().declared.get(service)?;
            let routes = self.earlier.entry((service.clone(), alloc.revision)).or_insert_with(|| {
                let declared = Declared::read(spec);
                let opened = declared.list_opened_routes(current);
                let enabled = declared.routes.into_iter().filter(|it| is_enabled(view, it.source));
                EarlierRoutes { own: enabled.map(|it| it.route).collect(), opened }
            });
            if routes.opened.contains(&(route.host.clone(), route.path.clone())) {
                return None;
            }
            let similar = routes.own.iter().filter(|it| it.host == route.host && it.protocol == route.protocol);
            let covering = similar.filter(|it| it.path.covers(&route.path));
            covering.max_by_key(|it| (it.path.as_str().len(), it.port == route.port))?
        };
        translate_port(alloc, spec, choose_port(view, node, alloc, spec, own)?)
    }
}

/// The revision that an allocation runs, or the one in force if the cluster no longer has that.
fn find_revision(view: &View, alloc: &Allocation) -> Option<Arc<Service>> {
    let key = &alloc.replica.service;
    view.at_revision(key, alloc.revision).or_else(|| Some(Arc::clone(&view.services().get(key)?.service)))
}

/// Lists the allocations that have been ready and have a port.
fn find_upstream(
    view: &View,
    service: &ServiceKey,
    mut find_port: impl FnMut(NodeId, &Allocation) -> Option<u16>,
) -> Upstream {
    let allocations = view.of_service(service).filter(|(.., alloc)| alloc.ready_once && alloc.holds_resources());
    let ports = allocations.filter_map(|(node, id, alloc)| Some((id, find_port(node, alloc)?)));
    let last_resorts = view.of_service(service).filter(|(.., alloc)| view.is_last_resort(alloc)).map(|(_, id, _)| id);
    Upstream { service: service.clone(), ports: ports.collect(), last_resorts: last_resorts.collect() }
}

/// The port at which the proxies reach a port inside a replica.
fn translate_port(alloc: &Allocation, spec: &ServiceSpec, inner: u16) -> Option<u16> {
    match alloc.ports.iter().find(|port| port.protocol == Protocol::Tcp && port.inner == inner) {
        _ if alloc.address.is_some() => Some(inner),
        Some(port) if port.reach == Reach::Cluster => Some(port.outer),
        None if spec.workload.is_on_host_network() => Some(inner),
        Some(_) | None => None,
    }
}

/// True if a port of a replica's host is one of the proxy's, and no program of the host has taken it from the proxy.
fn leads_to_proxy(view: &View, node: NodeId, alloc: &Allocation, number: u16) -> bool {
    let Some(port) = [HTTP, HTTPS].into_iter().find(|port| port.number == number) else { return false };
    let Some(header) = header_of(view, node).filter(|header| header.ingress.is_some()) else { return false };
    let address = find_pool_address(header).map_or(header.service_address, IpAddr::V4);
    alloc.address.is_none()
        && alloc.ports.iter().all(|bound| bound.port() != port)
        && !header.taken_ports.iter().any(|taken| taken.port == port && listener(taken).covers(address))
}

/// The address at which the proxies reach the programs of a host in the service network.
fn find_pool_address(header: &NodeHeader) -> Option<Ipv4Addr> {
    Some(dunlin_network::gateway(header.network.as_ref()?.subnets.first()?.subnet))
}

/// The route's own port, else one of `expose`, else one of `ports` or of the image, else 80. The lowest port is the
/// lowest of all three lists. Returns `None` while the replica's node is still reading the image.
fn choose_port(view: &View, node: NodeId, alloc: &Allocation, spec: &ServiceSpec, route: &Route) -> Option<u16> {
    let exposed = list_exposed(spec);
    if !route.takes_lowest_port
        && let Some(port) = route.choose_port(&exposed)
    {
        return Some(port);
    }

    let of_image = match &alloc.route_ports {
        Some(ports) => ports.of_image.as_slice(),
        None if header_of(view, node)?.ingress.is_some() => return None,
        None => &[],
    };
    let published = alloc.ports.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.inner);
    let all: Vec<u16> = published.chain(of_image.iter().copied()).chain(exposed).collect();
    Some(route.choose_port(&all).unwrap_or(HTTP.number))
}

/// Warns of each route that a deploy changes from a usual HTTP port to the lowest port. The deploy turns `view` into
/// `after`.
pub(crate) fn warn_of_port_changes(view: &View, after: &View, stack: &StackName) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();
    for (key, new) in declared(after).filter(|(key, it)| key.stack == *stack && it.route.takes_lowest_port) {
        let name = new.route.name();
        let earlier = view.http().declared.get(key).into_iter().flat_map(|it| &it.routes);
        let mut served = earlier.filter(|it| is_enabled(view, it.source)).map(|it| &it.route);
        let Some(old) = served.find(|it| it.port.is_none() && !it.takes_lowest_port && it.name() == name) else {
            continue;
        };
        let find_port = |state: &View, route: &Route| {
            let spec = &state.services().get(key)?.service.spec;
            view.of_service(key).find_map(|(node, _, alloc)| choose_port(view, node, alloc, spec, route))
        };
        let change = match find_port(view, old).zip(find_port(after, &new.route)) {
            Some((from, to)) if from == to => continue,
            Some((from, to)) => format!("moves from port {from} to {to}"),
            None => String::from("now takes the lowest port"),
        };
        warnings.insert(format!("{key}: {name} {change}, as in Traefik; to choose, set loadbalancer.server.port"));
    }
    warnings
}

/// A running replica of this node whose service has enabled routes.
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
    let mut finder = PortFinder::new(view);
    let replicas = known.allocations.iter().filter(|(_, alloc)| runs(alloc)).filter_map(|(id, alloc)| {
        let service = &alloc.replica.service;
        let routes = view.http().declared.get(service)?.routes.iter();
        let mut enabled = routes.filter(|it| is_enabled(view, it.source)).peekable();
        enabled.peek()?;
        let served = enabled.filter(|it| alloc.ready && it.refusal.is_none());
        let workload = &view.services().get(service)?.service.spec.workload;
        let on_host = find_pool_address(header).filter(|_| workload.is_on_host_network());
        Some(OwnReplica {
            alloc: *id,
            restarts: alloc.restarts,
            is_container: workload.image().is_some(),
            reported: alloc.route_ports.as_deref().cloned(),
            address: alloc.address.or(on_host).map_or(header.service_address, IpAddr::V4),
            ports: served.filter_map(|it| finder.find_port(me, alloc, &it.route)).collect(),
        })
    });
    replicas.collect()
}
