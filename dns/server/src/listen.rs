//! The server's configuration and handle. It binds UDP and TCP on each address before it reports success.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DnsPolicy, is_public};
use dunlin_gossip::rng::Seed;
use dunlin_names::{Fqdn, MemberNames, NameChange, Zone};
use ipnet::IpNet;
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use socket2::{SockRef, Type};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::clients::{ClientUpstreams, Clients};
use crate::cookie::Cookies;
use crate::forward::Forwarder;
use crate::limits::{Buckets, ConcurrencyLimit, StrangerBuckets, private_networks};
use crate::network::ServiceNetwork;
use crate::public::PublicZone;
use crate::recent::Recent;
use crate::refusals::Refusals;
use crate::relay::{MAX_PER_CLIENT, MAX_RELAYS};
use crate::reply::Shared;
use crate::resolver::{PORT, Upstream};
use crate::store::SocketStore;
use crate::tally::{DnsAnswers, Tally};
use crate::tcp::{self, Tcp};
use crate::udp::{self, Udp, Worker};

/// Maximum UDP threads per address. With more, kernel lock contention costs more than another core adds.
const MAX_THREADS: usize = 4;
/// The idle timeout of a TCP connection. RFC 7766 section 6.2.3 recommends seconds.
pub(crate) const TCP_IDLE: Duration = Duration::from_secs(10);

/// How long negative answers stay SERVFAIL after the zone is ready. glibc sends A and AAAA queries together, and tries
/// no other server if the first gets SERVFAIL and the second a negative answer.
const NEGATIVE_DELAY: Duration = Duration::from_secs(1);

/// The TCP listen backlog.
const TCP_BACKLOG: u32 = 1_024;

/// The server's configuration.
#[derive(Clone, Debug)]
pub struct DnsConfig {
    /// The addresses to listen on, for both UDP and TCP. Port 0 picks a free port.
    pub listen: Vec<SocketAddr>,
    /// The zone, for example `dunlin.internal`.
    pub domain: String,
    /// The cluster's id, for the zone's TXT record.
    pub cluster: String,
    /// The local node, from which `nearest` is measured.
    pub here: Option<NodeId>,
    /// True if the zone is ready from the start. Otherwise its names get SERVFAIL until [`DnsServer::mark_zone_ready`].
    pub knows_zone: bool,
    /// How long after the start all queries wait for [`DnsServer::mark_zone_ready`].
    pub hold: Duration,
    /// The host's address in the service network. Queries to it get SERVFAIL until [`DnsServer::set_network`].
    pub pool_listener: Option<IpAddr>,
    /// The port at which workloads ask, on every node.
    pub workload_port: u16,
    /// Keeps the sockets open for the next server.
    pub store: Option<Arc<SocketStore>>,
    /// The networks that may query, in addition to the cluster's nodes. All other clients get REFUSED.
    pub allow: Vec<IpNet>,
    /// This host's addresses. They may always query and are not rate limited.
    pub own: BTreeSet<IpAddr>,
    /// Datagrams per second that one client may send to one thread, or `None` for no limit.
    pub rate: Option<u32>,
    /// The resolvers for names outside the zone. Names without a resolver get REFUSED.
    pub forward: Vec<Upstream>,
    /// Clients that have their own resolvers in place of `forward`.
    pub clients: Arc<ClientUpstreams>,
    /// The idle timeout of a TCP connection.
    pub tcp_idle: Duration,
    /// The seed for all randomness, including the cookie secret. It must be unpredictable.
    pub seed: Seed,
}

impl DnsConfig {
    /// The default configuration: private networks may query, and nothing is forwarded.
    #[must_use]
    pub fn new(listen: Vec<SocketAddr>, domain: &str, cluster: &str, seed: Seed) -> Self {
        Self {
            listen,
            domain: domain.to_owned(),
            cluster: cluster.to_owned(),
            here: None,
            knows_zone: true,
            hold: Duration::ZERO,
            pool_listener: None,
            workload_port: PORT,
            store: None,
            allow: private_networks(),
            own: BTreeSet::new(),
            rate: None,
            forward: Vec::new(),
            clients: Arc::default(),
            tcp_idle: TCP_IDLE,
            seed,
        }
    }

    /// True if a query from this host to `at` would reach this server, which listens on `listens`.
    fn is_own(&self, listens: &[SocketAddr], at: SocketAddr) -> bool {
        listens.contains(&at) || covers(listens, at) && (at.ip().is_loopback() || self.own.contains(&at.ip()))
    }
}

/// True if a socket bound to one of `listens` receives traffic for the local address `at`. A wildcard covers all
/// addresses of its family, and `::` also covers IPv4.
#[must_use]
pub fn covers(listens: &[SocketAddr], at: SocketAddr) -> bool {
    let takes = |own: &SocketAddr| own.ip().is_unspecified() && (own.is_ipv6() || at.is_ipv4());
    listens.iter().any(|own| own.port() == at.port() && (own.ip() == at.ip() || takes(own)))
}

/// Why the server failed to start.
#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    /// A socket could not be opened.
    #[error("cannot listen for DNS on {address} ({protocol}): {source}; {}", remedy(.source))]
    Listen {
        /// The address to bind.
        address: SocketAddr,
        /// `udp` or `tcp`.
        protocol: &'static str,
        /// The underlying error.
        source: io::Error,
    },
    /// An upstream resolver is this server itself.
    #[error("--dns-forward {0} is this server itself: specify another resolver")]
    ForwardsToItself(SocketAddr),
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "another program uses it: choose another address with --dns ADDR:PORT",
        io::ErrorKind::PermissionDenied => "ports below 1024 need root or CAP_NET_BIND_SERVICE",
        io::ErrorKind::AddrNotAvailable => "no interface of this host has that address",
        _ => "check the address given with --dns",
    }
}

/// A running server.
pub struct DnsServer {
    config: DnsConfig,
    shared: Arc<Shared>,
    tallies: Vec<Arc<Tally>>,
    udp: Vec<Udp>,
    tcp: Vec<JoinHandle<()>>,
    addresses: Vec<SocketAddr>,
    /// The addresses that are open only for the public zone.
    public_only: BTreeMap<SocketAddr, PublicListener>,
    is_port_published: bool,
    /// The resolvers of containers. Empty if they use the default ones.
    container_upstreams: Vec<Upstream>,
}

/// An address that is open only for the public zone. Its state allows no client and has no names or resolvers, so not
/// even a NAT that gives strangers a private address can expose those.
struct PublicListener {
    shared: Arc<Shared>,
    _udp: Udp,
    tcp: JoinHandle<()>,
}

impl Drop for PublicListener {
    fn drop(&mut self) {
        self.tcp.abort();
    }
}

impl std::fmt::Debug for DnsServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DnsServer").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

impl DnsServer {
    /// Opens all sockets and starts serving an empty zone. Needs a tokio runtime.
    ///
    /// # Errors
    /// [`DnsError`] if a socket cannot be opened, or an upstream resolver is this server itself.
    pub fn start(config: DnsConfig) -> Result<Self, DnsError> {
        if let Some(own) = config.forward.iter().find(|upstream| config.is_own(&config.listen, upstream.address)) {
            return Err(DnsError::ForwardsToItself(own.address));
        }
        let (shared, tally) = new_shared(&config);
        let mut server = Self {
            config,
            shared,
            tallies: vec![tally],
            udp: Vec::new(),
            tcp: Vec::new(),
            addresses: Vec::new(),
            public_only: BTreeMap::new(),
            is_port_published: false,
            container_upstreams: Vec::new(),
        };
        for address in server.config.listen.clone() {
            server.listen(address)?;
        }
        Ok(server)
    }

    /// Starts answering the zone's names. Before this call they get SERVFAIL, because a client tries its next server
    /// after SERVFAIL but not after a negative answer. Negative answers stay SERVFAIL for one more second, unless all
    /// queries were held.
    pub fn mark_zone_ready(&self) {
        let delay = if self.shared.is_holding() { Duration::ZERO } else { NEGATIVE_DELAY };
        self.shared.negatives_from.get_or_init(|| Instant::now() + delay);
    }

    /// Starts listening on another address.
    ///
    /// # Errors
    /// [`DnsError`] if a socket cannot be opened. The other addresses are not affected.
    pub fn listen(&mut self, address: SocketAddr) -> Result<(), DnsError> {
        self.serve(self.find_or_open(address, false)?)
    }

    /// Starts listening on an address that the host may not have yet (`IP_FREEBIND`).
    ///
    /// # Errors
    /// [`DnsError`] if a socket cannot be opened. The other addresses are not affected.
    pub fn listen_early(&mut self, address: SocketAddr) -> Result<(), DnsError> {
        self.serve(self.find_or_open(address, true)?)
    }

    /// Returns the previous server's sockets at an address, or else binds new ones.
    fn find_or_open(&self, address: SocketAddr, is_early: bool) -> Result<Sockets, DnsError> {
        let Some(store) = &self.config.store else { return open(address, is_early) };
        let failed = |source| DnsError::Listen { address, protocol: "udp", source };
        if let Some(sockets) = Sockets::find(store, address).map_err(failed)? {
            return Ok(sockets);
        }
        store.make_room_for(address);
        let sockets = open(address, is_early)?;
        for socket in sockets.udp.iter().map(SockRef::from).chain([SockRef::from(&sockets.listener)]) {
            socket.try_clone().and_then(|copy| store.insert(copy)).map_err(failed)?;
        }
        Ok(sockets)
    }

    /// Publishes the service network's names. Clients that query `host_listeners` count as members on this host.
    pub fn set_network(&self, names: impl MemberNames + 'static, host_listeners: Vec<IpAddr>) {
        let network =
            ServiceNetwork { names: Box::new(names), host_listeners, workload_port: self.config.workload_port };
        self.shared.network.store(Some(Arc::new(network)));
    }

    /// Records whether a service publishes port 53. Forwarded queries to this node's address then reach that service,
    /// so [`Self::forward`] does not skip it. Returns true if this has changed.
    pub const fn set_port_published(&mut self, is_published: bool) -> bool {
        std::mem::replace(&mut self.is_port_published, is_published) != is_published
    }

    /// Replaces the upstream resolvers, skipping this server's own addresses. If no default resolver remains, the
    /// previous default resolvers stay.
    pub fn forward(&mut self, upstreams: &[Upstream]) {
        let is_other = |upstream: &&Upstream| self.is_other(upstream);
        let mut others: Vec<Upstream> = upstreams.iter().filter(is_other).cloned().collect();
        if others.iter().all(|upstream| upstream.zone.is_some()) {
            let before = self.config.forward.iter().filter(|upstream| upstream.zone.is_none());
            others.extend(before.filter(is_other).cloned());
        }
        if others.is_empty() {
            return;
        }
        match self.shared.forwarder.get() {
            Some(forwarder) if self.config.forward != others => forwarder.set_upstreams(&others),
            Some(_) => {}
            None => {
                let start = || forwarder(&others, self.config.seed, self.tallies.first());
                self.shared.forwarder.get_or_init(start);
            }
        }
        self.config.forward = others;
    }

    /// True unless queries to the resolver would reach this server.
    fn is_other(&self, upstream: &Upstream) -> bool {
        let at = upstream.address;
        let is_lan_port = at.port() == PORT && !at.ip().is_loopback() && !is_public(at.ip());
        self.is_port_published && is_lan_port || !self.config.is_own(&self.addresses, at)
    }

    /// Sets the addresses at which containers ask that have no address in the service network.
    pub fn set_container_listeners(&self, addresses: Vec<IpAddr>) {
        self.shared.clients.container_listeners.store(Arc::new(addresses));
    }

    /// Replaces the upstream resolvers of containers, skipping this server's own addresses. Unless a default resolver
    /// remains that is no fallback, containers use those of all other clients. Needs a tokio runtime.
    pub fn forward_for_containers(&mut self, upstreams: &[Upstream]) {
        let mut others: Vec<Upstream> = upstreams.iter().filter(|upstream| self.is_other(upstream)).cloned().collect();
        if others.iter().all(|upstream| upstream.zone.is_some() || upstream.is_fallback) {
            others.clear();
        }
        if self.container_upstreams != others {
            let clients = &self.shared.clients;
            clients.of_containers.store((!others.is_empty()).then(|| clients.start_forwarder(&others, None)));
            self.container_upstreams = others;
        }
    }

    /// True if a resolver is configured for `name`, assuming that it is outside the zone.
    #[must_use]
    pub fn forwards(&self, name: &Fqdn) -> bool {
        self.shared.forwarder.get().is_some_and(|forwarder| forwarder.handles(name))
    }

    /// Publishes or withdraws the public zone. Opens those of its addresses at which the server does not listen yet,
    /// and closes those that an earlier zone needed.
    ///
    /// # Errors
    /// [`DnsError`] if a socket cannot be opened. The other addresses are served, and the next call tries again.
    pub fn set_public_zone(&mut self, zone: Option<PublicZone>) -> Result<(), DnsError> {
        let zone = zone.map(Arc::new);
        let wanted = zone.as_ref().map(|zone| zone.listeners.clone()).unwrap_or_default();
        self.public_only.retain(|address, _| wanted.contains(address));
        for shared in self.public_only.values().map(|listener| &listener.shared).chain([&self.shared]) {
            shared.public.store(zone.clone());
        }

        let mut result = Ok(());
        for address in wanted {
            if !covers(&self.addresses, address) && !self.public_only.contains_key(&address) {
                let listened = self.listen_for_public_zone(address);
                result = result.and(listened);
            }
        }
        self.record_served();
        result
    }

    fn listen_for_public_zone(&mut self, address: SocketAddr) -> Result<(), DnsError> {
        let sockets = self.find_or_open(address, false)?;
        let seed = self.config.seed.split("dns-public");
        let closed = DnsConfig { allow: Vec::new(), ..DnsConfig::new(Vec::new(), &self.config.domain, "", seed) };
        let (shared, _) = new_shared(&closed);
        shared.public.store(self.shared.public.load_full());
        let (udp, tcp) = self.start_workers(sockets, &shared, seed.nth(self.tallies.len() as u64))?;
        self.public_only.insert(address, PublicListener { shared, _udp: udp, tcp });
        Ok(())
    }

    /// The private clients whose queries the public zone has lately cost an answer, and still would.
    #[must_use]
    pub fn list_refused_clients(&self) -> Vec<IpAddr> {
        let mut clients = self.shared.refusals.list(Instant::now());
        clients.retain(|client| !self.shared.allows(*client));
        clients
    }

    /// The addresses at which the server answers for the public zone.
    #[must_use]
    pub fn public_listeners(&self) -> Vec<SocketAddr> {
        let mut listeners = self.shared.public.load_full().map(|zone| zone.listeners.clone()).unwrap_or_default();
        listeners.retain(|address| covers(&self.addresses, *address) || self.public_only.contains_key(address));
        listeners
    }

    fn serve(&mut self, sockets: Sockets) -> Result<(), DnsError> {
        let bound = sockets.bound;
        let serial = self.addresses.len() as u64 + 1;
        let seed = self.config.seed.split("dns-threads").nth(serial);
        let shared = Arc::clone(&self.shared);
        let (udp, tcp) = self.start_workers(sockets, &shared, seed)?;
        self.udp.push(udp);
        self.tcp.push(tcp);
        self.addresses.push(bound);
        self.record_served();
        Ok(())
    }

    /// Starts the UDP threads and the TCP task of one address.
    fn start_workers(
        &mut self,
        sockets: Sockets,
        shared: &Arc<Shared>,
        seed: Seed,
    ) -> Result<(Udp, JoinHandle<()>), DnsError> {
        let Sockets { bound, udp, listener } = sockets;
        let threads = udp.len();
        let udp = Udp::start(udp, |seed| self.new_worker(bound, threads, shared, seed), seed);
        let udp = udp.map_err(|source| DnsError::Listen { address: bound, protocol: "udp", source })?;
        let tally = Arc::<Tally>::default();
        self.tallies.push(Arc::clone(&tally));
        let tcp = Tcp { shared: Arc::clone(shared), tally, idle: self.config.tcp_idle, seed: seed.split("tcp") };
        Ok((udp, tokio::spawn(tcp::listen(listener, Arc::new(tcp)))))
    }

    /// Tells the store which of its sockets are in use.
    fn record_served(&self) {
        if let Some(store) = &self.config.store {
            let served: Vec<SocketAddr> = self.addresses.iter().chain(self.public_only.keys()).copied().collect();
            store.set_served(&served);
        }
    }

    /// Creates the state of one of an address's `threads` UDP threads.
    fn new_worker(&mut self, listener: SocketAddr, threads: usize, shared: &Arc<Shared>, seed: Seed) -> Worker {
        let tally = Arc::<Tally>::default();
        self.tallies.push(Arc::clone(&tally));
        let buckets = Buckets::new(self.config.rate, self.config.own.clone(), seed.split("buckets").0);
        let strangers = StrangerBuckets::new(threads, seed.split("strangers").0);
        Worker { listener, shared: Arc::clone(shared), tally, buckets, strangers, rng: seed.split("shuffle").rng() }
    }

    /// The addresses that the server listens on.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// The server's counters since the start.
    #[must_use]
    pub fn answers(&self) -> DnsAnswers {
        let mut sum = DnsAnswers::default();
        self.tallies.iter().for_each(|tally| tally.add_to(&mut sum));
        sum.panics = self.shared.panics.load(Ordering::Relaxed);
        sum.ignored += sum.panics;
        sum.forwarded = self.shared.forwarder.get().map(|forwarder| forwarder.sum()).unwrap_or_default();
        sum
    }

    /// The current snapshot of the zone.
    #[must_use]
    pub fn zone(&self) -> Arc<Zone> {
        self.shared.zone.load_full()
    }

    /// Publishes a snapshot with these changes. A query sees either all of them or none.
    pub fn apply(&self, changes: &[NameChange]) {
        if changes.is_empty() {
            return;
        }
        let mut next = Zone::clone(&self.shared.zone.load());
        changes.iter().for_each(|change| next.apply(change));
        self.shared.zone.store(Arc::new(next));
    }

    /// Publishes a snapshot with these round-trip times to other nodes, if an RTT class changed.
    pub fn set_round_trips(&self, round_trips: &BTreeMap<NodeId, Duration>) {
        let mut next = Zone::clone(&self.shared.zone.load());
        if next.set_round_trips(round_trips) {
            self.shared.zone.store(Arc::new(next));
        }
    }

    /// Publishes a snapshot whose NS records list the nodes at `answering`, which serve the zone on port 53.
    pub fn set_name_servers(&self, answering: BTreeSet<IpAddr>) {
        let mut next = Zone::clone(&self.shared.zone.load());
        if next.set_name_servers(answering) {
            self.shared.zone.store(Arc::new(next));
        }
    }

    /// Stops reading queries, and waits at most `within` for forwarded ones. TCP answers in progress are cut off.
    pub async fn stop(mut self, within: Duration) {
        for mut listener in std::mem::take(&mut self.public_only).into_values() {
            listener.tcp.abort();
            let _aborted = (&mut listener.tcp).await;
        }
        for listener in self.tcp.drain(..) {
            listener.abort();
            // The socket closes only when the task has finished.
            let _aborted = listener.await;
        }
        self.udp.iter().for_each(Udp::signal_stop);
        let deadline = Instant::now() + within;
        while self.udp.iter().any(Udp::is_busy) && Instant::now() < deadline {
            tokio::time::sleep(udp::POLL).await;
        }
    }
}

impl Drop for DnsServer {
    fn drop(&mut self) {
        self.tcp.iter().for_each(JoinHandle::abort);
        self.udp.iter().for_each(Udp::signal_stop);
        if let Some(store) = &self.config.store {
            store.set_served(&[]);
        }
    }
}

pub(crate) fn new_shared(config: &DnsConfig) -> (Arc<Shared>, Arc<Tally>) {
    let mut zone = Zone::new(&config.domain, &config.cluster, DnsPolicy::default().ttl);
    if let Some(here) = config.here {
        zone = zone.seen_from(here);
    }
    let tally = Arc::<Tally>::default();
    let forwarding = OnceLock::new();
    if !config.forward.is_empty() {
        forwarding.get_or_init(|| forwarder(&config.forward, config.seed, Some(&tally)));
    }
    let shared = Shared {
        zone: ArcSwap::from_pointee(zone),
        network: ArcSwapOption::empty(),
        public: ArcSwapOption::empty(),
        hold_until: Instant::now() + config.hold,
        pool_listener: config.pool_listener,
        negatives_from: if config.knows_zone { Instant::now().into() } else { OnceLock::new() },
        allow: config.allow.iter().copied().chain(config.own.iter().copied().map(IpNet::from)).collect(),
        refusals: Refusals::default(),
        cookies: Cookies::new(&mut config.seed.split("dns-cookies").rng()),
        forwarder: forwarding,
        clients: Clients::new(Arc::clone(&config.clients), config.seed.split("dns-clients"), Arc::clone(&tally)),
        workload_port: config.workload_port,
        queries: Recent::default(),
        misses: Recent::default(),
        relays: ConcurrencyLimit::new(MAX_RELAYS, MAX_PER_CLIENT),
        silent_nodes: Mutex::default(),
        panics: AtomicU64::new(0),
        full_path_permits: Arc::new(Semaphore::new(tcp::MAX_FULL_PATH)),
    };
    (Arc::new(shared), tally)
}

fn forwarder(upstreams: &[Upstream], seed: Seed, tally: Option<&Arc<Tally>>) -> Arc<Forwarder> {
    Forwarder::start(upstreams, seed.split("dns-forward"), tally.map(Arc::clone).unwrap_or_default())
}

/// The sockets of one address.
struct Sockets {
    bound: SocketAddr,
    udp: Vec<UdpSocket>,
    listener: TcpListener,
}

impl Sockets {
    /// The stored sockets of an address, if there are some for both protocols.
    fn find(store: &SocketStore, bound: SocketAddr) -> io::Result<Option<Self>> {
        let udp: Vec<UdpSocket> = store.find(bound, Type::DGRAM)?.into_iter().map(UdpSocket::from).collect();
        match store.find(bound, Type::STREAM)?.pop() {
            Some(tcp) if !udp.is_empty() => {
                tcp.set_nonblocking(true)?;
                Ok(Some(Self { bound, udp, listener: TcpListener::from_std(tcp.into())? }))
            }
            Some(_) | None => Ok(None),
        }
    }
}

/// Opens the sockets of one address. TCP goes first: it is never shared, so it detects another program on the port.
fn open(address: SocketAddr, is_early: bool) -> Result<Sockets, DnsError> {
    let count = std::thread::available_parallelism().map_or(1, usize::from).clamp(1, MAX_THREADS);
    let failed = |protocol, source| DnsError::Listen { address, protocol, source };
    // With port 0, the chosen TCP port may be taken for UDP, so retry with another.
    for attempt in 0.. {
        let tcp = listen_tcp(address, is_early).map_err(|source| failed("tcp", source))?;
        let bound = tcp.local_addr().map_err(|source| failed("tcp", source))?;
        let udp: io::Result<Vec<UdpSocket>> = (0..count).map(|_| udp::open(bound, count > 1, is_early)).collect();
        match udp {
            Ok(udp) => return Ok(Sockets { bound, udp, listener: tcp }),
            Err(error) if address.port() == 0 && error.kind() == io::ErrorKind::AddrInUse && attempt < 8 => {}
            Err(source) => return Err(failed("udp", source)),
        }
    }
    Err(failed("udp", io::ErrorKind::AddrInUse.into()))
}

/// The kernel's send buffer per TCP client, enough for the largest answer. The kernel doubles this value. Without a
/// fixed size, the buffer grows to several MiB for clients that do not read.
const TCP_SEND_BUFFER: u32 = 64 << 10;

/// A synchronous [`TcpListener::bind`] with this server's socket options.
fn listen_tcp(address: SocketAddr, is_early: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv6() {
        SockRef::from(&socket).set_only_v6(false)?;
    }
    if is_early {
        setsockopt(&socket, sockopt::IpFreebind, &true)?;
    }
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit this buffer size.
    socket.set_send_buffer_size(TCP_SEND_BUFFER)?;
    socket.bind(address)?;
    socket.listen(TCP_BACKLOG)
}
