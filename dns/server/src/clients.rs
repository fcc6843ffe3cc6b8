//! Per-client upstream resolvers, for containers with `dns` in their Compose file or in the engine's settings.
//!
//! They do not affect the zone. Only names outside it go to a client's own resolvers, through a separate forwarder and
//! cache.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use dunlin_gossip::rng::Seed;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

use crate::forward::{Forwarder, ReplyChannel};
use crate::reply::{Client, ClientQuery, Shared};
use crate::resolver::{SocketSource, Upstream};
use crate::tally::Tally;

/// How long a query waits for the address of a starting client. Workloads retry after 1 s, so this is shorter.
const MAX_DELAY: Duration = Duration::from_millis(700);
/// Maximum delayed queries. Further ones go to the default resolvers at once.
const MAX_DELAYED: usize = 256;

/// The table of clients that have their own resolvers. The server reads it, and the container driver fills it.
#[derive(Debug)]
pub struct ClientUpstreams {
    routes: ArcSwap<BTreeMap<IpAddr, Arc<Route>>>,
    /// The number of starting clients whose addresses are not known yet.
    expected: watch::Sender<usize>,
    /// The tokio runtime of the first `expect_client` call. The server's UDP threads have no runtime.
    runtime: OnceLock<Handle>,
    /// The domains outside the zone that clients have in their search paths, in lower case.
    search_domains: ArcSwap<BTreeSet<String>>,
}

struct Route {
    servers: Vec<SocketAddr>,
    sockets: Option<Arc<dyn SocketSource>>,
    /// Started with the first query.
    forwarder: OnceLock<Arc<Forwarder>>,
}

impl std::fmt::Debug for Route {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.servers.fmt(f)
    }
}

/// A client that is starting. While this value exists, queries from unknown clients are delayed: an engine reports a
/// container's address only after the start, when the container may already have sent a query.
#[derive(Debug)]
pub struct ExpectedClient(Arc<ClientUpstreams>);

/// A client's entry in the table. Dropping it removes the entry.
#[derive(Debug)]
pub struct ClientEntry {
    table: Arc<ClientUpstreams>,
    client: IpAddr,
    route: Arc<Route>,
}

impl Default for ClientUpstreams {
    fn default() -> Self {
        Self {
            routes: ArcSwap::default(),
            expected: watch::Sender::new(0),
            runtime: OnceLock::new(),
            search_domains: ArcSwap::default(),
        }
    }
}

impl ClientUpstreams {
    /// Announces a client whose address is not known yet. Needs a tokio runtime.
    #[must_use]
    pub fn expect_client(self: &Arc<Self>) -> ExpectedClient {
        self.runtime.get_or_init(Handle::current);
        self.expected.send_modify(|count| *count += 1);
        ExpectedClient(Arc::clone(self))
    }

    /// The resolvers of a client, if it has its own.
    #[must_use]
    pub fn servers_of(&self, client: IpAddr) -> Option<Vec<SocketAddr>> {
        self.route(client).map(|route| route.servers.clone())
    }

    /// Notes domains that a client has in its search path, so that a service's name does not resolve in them.
    pub fn add_search_domains(&self, domains: &[String]) {
        for domain in domains.iter().map(|domain| domain.trim_end_matches('.').to_ascii_lowercase()) {
            if !self.is_search_domain(&domain) {
                self.search_domains.rcu(|known| known.iter().chain([&domain]).cloned().collect::<BTreeSet<_>>());
            }
        }
    }

    pub(crate) fn is_search_domain(&self, domain: &str) -> bool {
        self.search_domains.load().contains(domain)
    }

    fn route(&self, client: IpAddr) -> Option<Arc<Route>> {
        self.routes.load().get(&client.to_canonical()).cloned()
    }

    fn may_be_expected(&self, client: IpAddr) -> bool {
        *self.expected.borrow() > 0 && self.route(client).is_none()
    }
}

impl ExpectedClient {
    /// Enters the client's address and resolvers into the table.
    #[must_use]
    pub fn register(
        self,
        client: IpAddr,
        servers: Vec<SocketAddr>,
        sockets: Option<Arc<dyn SocketSource>>,
    ) -> ClientEntry {
        let route = Arc::new(Route { servers, sockets, forwarder: OnceLock::new() });
        self.0.routes.rcu(|routes| {
            let mut routes = BTreeMap::clone(routes);
            routes.insert(client, Arc::clone(&route));
            routes
        });
        ClientEntry { table: Arc::clone(&self.0), client, route }
    }
}

impl Drop for ExpectedClient {
    fn drop(&mut self) {
        self.0.expected.send_modify(|count| *count = count.saturating_sub(1));
    }
}

impl Drop for ClientEntry {
    fn drop(&mut self) {
        self.table.routes.rcu(|routes| {
            let mut routes = BTreeMap::clone(routes);
            // The engine may have given the address to another container already.
            routes.retain(|client, route| *client != self.client || !Arc::ptr_eq(route, &self.route));
            routes
        });
    }
}

/// The server's side of the table: selects the forwarder for a client.
pub(crate) struct Clients {
    pub(crate) table: Arc<ClientUpstreams>,
    /// The forwarder of containers without resolvers of their own, if it differs from the default one.
    pub(crate) of_containers: ArcSwapOption<Forwarder>,
    /// The addresses at which containers outside the pools ask.
    pub(crate) container_listeners: ArcSwap<Vec<IpAddr>>,
    seed: Seed,
    tally: Arc<Tally>,
    /// Forwarders started so far. Each draws its query ids from its own seed.
    started: AtomicU64,
    delayed: Arc<Semaphore>,
}

impl Clients {
    pub(crate) fn new(table: Arc<ClientUpstreams>, seed: Seed, tally: Arc<Tally>) -> Self {
        Self {
            table,
            of_containers: ArcSwapOption::empty(),
            container_listeners: ArcSwap::default(),
            seed,
            tally,
            started: AtomicU64::new(0),
            delayed: Arc::new(Semaphore::new(MAX_DELAYED)),
        }
    }

    fn forwarder(&self, client: IpAddr) -> Option<Arc<Forwarder>> {
        let route = self.table.route(client)?;
        let runtime = self.table.runtime.get()?;
        let start = || {
            let _in_runtime = runtime.enter();
            let upstream = |address: &SocketAddr| Upstream { zone: None, address: *address, is_fallback: false };
            let upstreams: Vec<Upstream> = route.servers.iter().map(upstream).collect();
            self.start_forwarder(&upstreams, route.sockets.as_ref())
        };
        Some(Arc::clone(route.forwarder.get_or_init(start)))
    }

    /// Starts another forwarder. Needs a tokio runtime.
    pub(crate) fn start_forwarder(
        &self,
        upstreams: &[Upstream],
        sockets: Option<&Arc<dyn SocketSource>>,
    ) -> Arc<Forwarder> {
        let seed = self.seed.nth(self.started.fetch_add(1, Ordering::Relaxed));
        Forwarder::start_for_client(upstreams, sockets, seed, Arc::clone(&self.tally))
    }
}

impl Shared {
    /// True if the client is a container, on any host of the service network or outside it on this host.
    pub(crate) fn is_from_container(&self, client: Client) -> bool {
        self.clients.container_listeners.load().contains(&client.listener)
            || self.network.load().as_ref().is_some_and(|network| network.container_address(client).is_some())
    }

    /// True if the server has resolvers for this client's names outside the zone.
    pub(crate) fn forwards_for(&self, client: Client) -> bool {
        self.forwarder.get().is_some()
            || self.clients.table.route(client.address).is_some()
            || self.clients.of_containers.load().is_some() && self.is_from_container(client)
    }

    /// Forwards a query to its client's own resolvers, or to the default ones.
    pub(crate) fn forward(self: &Arc<Self>, incoming: ClientQuery, channel: ReplyChannel) {
        if incoming.first_server.is_some() || incoming.is_relayed && !incoming.is_from_container {
            return self.start_relay(incoming, channel);
        }
        if incoming.is_relayed {
            return self.forward_now(incoming, channel);
        }
        self.record_query(&incoming);
        let Clients { table, delayed, .. } = &self.clients;
        let permit = table.may_be_expected(incoming.address).then(|| Arc::clone(delayed).try_acquire_owned().ok());
        let Some((permit, runtime)) = permit.flatten().zip(table.runtime.get()) else {
            return self.forward_now(incoming, channel);
        };
        let shared = Arc::clone(self);
        let mut expected = table.expected.subscribe();
        runtime.spawn(async move {
            let is_settled = |count: &usize| *count == 0 || shared.clients.table.route(incoming.address).is_some();
            drop(tokio::time::timeout(MAX_DELAY, expected.wait_for(is_settled)).await);
            shared.forward_now(incoming, channel);
            drop(permit);
        });
    }

    fn forward_now(&self, incoming: ClientQuery, channel: ReplyChannel) {
        if let Some(forwarder) = self.select_forwarder(&incoming) {
            forwarder.submit(incoming, channel);
        }
    }

    /// The forwarder for the client's own resolvers, or else for the engine's, or else the default one.
    pub(crate) fn select_forwarder(&self, incoming: &ClientQuery) -> Option<Arc<Forwarder>> {
        let of_containers = if incoming.is_from_container { self.clients.of_containers.load_full() } else { None };
        self.clients.forwarder(incoming.address).or(of_containers).or_else(|| self.forwarder.get().cloned())
    }
}
