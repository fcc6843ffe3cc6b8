//! Decides which replicas get the requests of each HTTP route that enter at one host.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Port, Protocol, ServiceKey};
use dunlin_routes::{AddressRange, Backend, Entry, HostName, Origin, Route, Table};

use crate::ingress::PortSurvey;
use crate::map::{Location, NetworkMap, Readiness, Replica};

/// The cluster port for plain HTTP.
pub const HTTP: Port = Port { protocol: Protocol::Tcp, number: 80 };
/// The cluster port for HTTPS.
pub const HTTPS: Port = Port { protocol: Protocol::Tcp, number: 443 };

/// The HTTP routes, as one node knows them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HttpMap {
    /// The routes that own their host name and path.
    pub routes: Vec<MappedRoute>,
    /// The proxies in front of the cluster.
    pub trusted: Vec<AddressRange>,
}

impl HttpMap {
    /// The names that the cluster resolves by itself. Any stack can declare a public name, so those need DNS.
    pub fn private_names(&self) -> impl Iterator<Item = &HostName> {
        self.routes.iter().map(|mapped| &mapped.route.host).filter(|name| name.is_in_private_zone())
    }
}

/// The address at which a node's workloads and its agent reach its proxy.
#[must_use]
pub fn find_proxy_address(map: &NetworkMap, node: NodeId) -> Option<Ipv4Addr> {
    [HTTPS, HTTP].into_iter().find_map(|port| {
        let survey = PortSurvey::new(map, port);
        let proxy = survey.publications().iter().find(|publication| publication.is_http_proxy)?;
        let addresses = survey.addresses(node, &proxy.service);
        // A port that is open at `localhost` is open at the pool address too.
        if addresses.iter().any(IpAddr::is_loopback) {
            return map.hosts.get(&node)?.pool_address();
        }
        addresses.into_iter().find_map(|address| match address {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        })
    })
}

/// A route with the services that it needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MappedRoute {
    /// The route.
    pub route: Arc<Route>,
    /// True if its requests get an error.
    pub is_refused: bool,
    /// The service that gets its requests.
    pub upstream: Upstream,
    /// The authentication servers that are services of the cluster.
    pub auth_servers: Vec<(Origin, Upstream)>,
}

/// A service as the proxy reaches it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Upstream {
    /// The service.
    pub service: ServiceKey,
    /// The port of each allocation that has the route and has been ready.
    pub ports: BTreeMap<AllocId, u16>,
    /// The unhealthy allocations that serve while none is ready.
    pub last_resorts: BTreeSet<AllocId>,
}

impl Upstream {
    fn replicas<'a>(&'a self, map: &'a NetworkMap) -> impl Iterator<Item = (&'a Replica, u16)> {
        let replicas = map.services.get(&self.service).into_iter().flat_map(|service| &service.replicas);
        replicas.filter_map(|replica| Some((replica, *self.ports.get(&replica.alloc)?)))
    }

    /// The ready replicas serve, or else the last resorts. Requests wait if there is neither, because one that crosses
    /// a stop signal is lost.
    fn backends(&self, map: &NetworkMap, me: NodeId) -> Vec<Backend> {
        let rank = |it: &Replica| {
            let is_ready = it.readiness == Readiness::Ready;
            (is_ready || self.last_resorts.contains(&it.alloc)).then_some((!it.is_cut_off, is_ready, !it.is_suspect))
        };
        let reachable = self.replicas(map).filter_map(|(it, port)| Some((it, (find_address(map, me, it)?, port))));
        let reachable: Vec<_> = reachable.collect();
        let best = reachable.iter().filter_map(|(replica, _)| rank(replica)).max();
        let backends = reachable.into_iter().map(|(replica, address)| Backend {
            address: SocketAddr::from(address),
            is_serving: best.is_some() && rank(replica) == best,
        });
        backends.collect()
    }
}

fn find_address(map: &NetworkMap, me: NodeId, replica: &Replica) -> Option<IpAddr> {
    let host = map.hosts.get(&replica.node)?;
    match replica.location {
        Location::Container(_) => map.address_from(me, replica).map(IpAddr::V4),
        Location::Host => Some(host.pool_address().map_or(host.service_address, IpAddr::V4)),
        Location::Outside => Some(host.service_address),
    }
}

/// The table for the proxy of node `me`.
#[must_use]
pub fn plan_table(map: &NetworkMap, me: NodeId) -> Table {
    let entries = map.ingress.http.routes.iter().map(|mapped| Entry {
        route: Arc::clone(&mapped.route),
        service: mapped.upstream.service.to_string(),
        is_refused: mapped.is_refused,
        backends: mapped.upstream.backends(map, me),
        auth_servers: mapped.auth_servers.iter().map(|(origin, it)| (origin.clone(), it.backends(map, me))).collect(),
    });
    Table { entries: entries.collect(), trusted: map.ingress.http.trusted.clone() }
}

/// The allocation behind each address to which the proxy of node `me` sends the requests of routes.
#[must_use]
pub fn list_targets(map: &NetworkMap, me: NodeId) -> BTreeMap<SocketAddr, AllocId> {
    let replicas = map.ingress.http.routes.iter().flat_map(|mapped| mapped.upstream.replicas(map));
    replicas.filter_map(|(it, port)| Some((SocketAddr::new(find_address(map, me, it)?, port), it.alloc))).collect()
}

/// The ports of this host's containers to which the proxies of other hosts connect.
pub(crate) fn list_own_targets(map: &NetworkMap, me: NodeId) -> impl Iterator<Item = SocketAddrV4> {
    let routes = map.ingress.http.routes.iter();
    let upstreams = routes.flat_map(|mapped| mapped.auth_servers.iter().map(|(_, it)| it).chain([&mapped.upstream]));
    let own = upstreams.flat_map(|upstream| upstream.replicas(map)).filter(move |(replica, _)| replica.node == me);
    own.filter_map(|(replica, port)| Some(SocketAddrV4::new(replica.address()?, port)))
}
