//! The agent's handle to the network. It sends packets, dials peers and tracks connections and links.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use dunlin_gossip::contract::{FrameClass, LinkId, PeerChange};
use dunlin_gossip::id::{Generation, NodeId};
use parking_lot::{Mutex, RwLock};
use quinn::{Endpoint, EndpointConfig};
use quinn_proto::HashedConnectionIdGenerator;
use tokio::sync::{Semaphore, broadcast, mpsc};
use tokio::task::AbortHandle;

use crate::anchor::Anchor;
use crate::authority::Credentials;
use crate::beacon::Beacons;
use crate::book::Book;
use crate::conn::{CloseReason, Conn, explain, is_unknown_error, proves_removal};
use crate::duplicate::{self, AgentPhase, Boot, DuplicateCheck};
use crate::error::NetError;
use crate::event::NetEvent;
use crate::handover::{self, HandoverError, HandoverReply};
use crate::head::{self, HeadError};
use crate::keys::NodeKeys;
use crate::limits::{ConcurrencyLimit, HostRateLimiter, Rate};
use crate::link::Link;
use crate::meter::Traffic;
use crate::packets::Packets;
use crate::paths::PathStats;
use crate::request::{Pool, Window};
use crate::seal::Sealer;
use crate::socket::Socket;
use crate::tls::{self, CertResolver};
use crate::{fallback, serve, vouch};

/// Timeout of a dial, across all addresses.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for one address when a peer has several.
pub(crate) const ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a graceful close.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Concurrent inbound handshakes: in total, and per host.
const MAX_HANDSHAKES: (usize, usize) = (256, 64);
/// Concurrent joins: in total, and per host.
const MAX_JOINS: (usize, usize) = (8, 2);
/// Concurrent CA handovers and questions about a duplicate.
const MAX_HANDOVERS: usize = 8;
/// Rate limit for join attempts per host. Only those that fail count.
const JOIN_RATE: Rate = Rate { burst: 30, every: Duration::from_secs(1) };

/// Why a dial failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error(transparent)]
    Net(#[from] NetError),
    #[error(transparent)]
    Connect(#[from] quinn::ConnectError),
    #[error("{}", explain(.0))]
    Handshake(#[from] quinn::ConnectionError),
    #[error(transparent)]
    Greeting(#[from] HeadError),
    #[error(transparent)]
    Handover(#[from] HandoverError),
    #[error("nobody listens there")]
    Refused,
    #[error("no answer")]
    AddressTimedOut,
    #[error("no answer within {} s", DIAL_TIMEOUT.as_secs())]
    TimedOut,
}

/// The configuration for [`Net::start`].
#[derive(Clone, Debug)]
pub struct NetConfig {
    /// The address to listen on. Port 0 picks a free port.
    pub bind: SocketAddr,
    /// The node's keys. The stateless-reset and connection-id keys derive from them, so peers notice a restart at once.
    pub keys: NodeKeys,
    /// The cluster and the node's certificate.
    pub credentials: Credentials,
    /// The generation of this boot. It must be on disk before the network starts.
    pub generation: Generation,
    /// When the agent had its first link, which the network records. Of two duplicate nodes, the earlier one wins.
    pub since: Arc<OnceLock<Instant>>,
}

/// Counters since the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NetStats {
    /// Sealed packets: membership, and anything else that is not QUIC.
    pub sealed: Traffic,
    /// QUIC: links, requests and joins.
    pub quic: Traffic,
    /// Authentic packets received.
    pub packets: u64,
    /// Datagrams that could not be opened as sealed packets.
    pub unopened: u64,
    /// ICMP "port unreachable" errors received.
    pub refusals: u64,
    /// Packets and refusals dropped because the agent fell behind or the kernel's buffer was full.
    pub lost: u64,
    /// Open QUIC connections.
    pub connections: usize,
    /// Established links.
    pub links: usize,
}

/// A handle to the network. Clones are cheap and share their state. Stop it with [`Net::close`].
#[derive(Clone)]
pub struct Net {
    pub(crate) inner: Arc<Inner>,
}

impl fmt::Debug for Net {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Net").field("at", &self.inner.local).finish_non_exhaustive()
    }
}

pub(crate) struct Inner {
    pub(crate) me: NodeId,
    pub(crate) generation: Generation,
    since: Arc<OnceLock<Instant>>,
    pub(crate) keys: NodeKeys,
    credentials: RwLock<Credentials>,
    resolver: Arc<CertResolver>,
    pub(crate) book: Arc<Book>,
    pub(crate) packets: Arc<Packets>,
    pub(crate) events: mpsc::Sender<NetEvent>,
    pub(crate) endpoint: Endpoint,
    pub(crate) handshakes: ConcurrencyLimit,
    pub(crate) joins: ConcurrencyLimit,
    pub(crate) handovers: Semaphore,
    pub(crate) join_rate: HostRateLimiter,
    pub(crate) handover_rate: HostRateLimiter,
    pub(crate) socket: Arc<Socket>,
    pub(crate) local: SocketAddr,
    pub(crate) client: quinn::ClientConfig,
    pub(crate) request_client: quinn::ClientConfig,
    pub(crate) duplicate_client: quinn::ClientConfig,
    handover_client: quinn::ClientConfig,
    voucher_client: quinn::ClientConfig,
    pub(crate) tables: Mutex<Tables>,
    next_id: AtomicU64,
    tasks: Mutex<Vec<AbortHandle>>,
}

#[derive(Default)]
pub(crate) struct Tables {
    pub(crate) connections: HashMap<u64, Arc<Conn>>,
    pub(crate) links: HashMap<LinkId, Arc<Link>>,
    /// The connections that carry requests to each peer. A task holds the lock while it opens a new one.
    pub(crate) request_connections: HashMap<(NodeId, Window), Pool>,
    /// The summed statistics of closed connections.
    pub(crate) closed: PathStats,
    dialling: HashSet<NodeId>,
}

impl Net {
    /// Binds the port and starts the network. The caller must read `events` continuously.
    ///
    /// # Errors
    /// [`NetError`] if the port cannot be bound or the keys are unusable.
    pub async fn start(config: NetConfig, events: mpsc::Sender<NetEvent>) -> Result<Self, NetError> {
        let NetConfig { bind, keys, credentials, generation, since } = config;
        let anchor = Anchor::new(&credentials).map_err(|e| NetError::Keys(e.to_string()))?;
        let resolver = CertResolver::new(&keys, &credentials)?;
        let book = Arc::new(Book::new(anchor));
        let sealer = Sealer::new(keys.id(), keys.seal_secret(), credentials.cluster, generation);
        let packets =
            Arc::new(Packets::new(sealer, Beacons::new(credentials.cluster), Arc::clone(&book), events.clone()));
        let handler = Arc::clone(&packets);
        let socket = Socket::bind(bind, handler).map_err(|source| NetError::bind(bind, source))?;
        let server = tls::server(&resolver, &book)?;
        let client = tls::client(&resolver, &book)?;
        let duplicate_client = tls::duplicate_client(&resolver, &book)?;
        let handover_client = tls::handover_client(&resolver, &book)?;
        let voucher_client = tls::voucher_client(&book)?;
        let endpoint = Endpoint::new_with_abstract_socket(
            endpoint_config(&keys),
            Some(server),
            Arc::clone(&socket) as Arc<dyn quinn::AsyncUdpSocket>,
            Arc::new(quinn::TokioRuntime),
        )
        .map_err(|source| NetError::Socket { address: bind, source })?;
        let local = endpoint.local_addr().map_err(|source| NetError::Socket { address: bind, source })?;
        let mut tasks = socket.spawn().to_vec();
        let inner = Arc::new(Inner {
            me: keys.id(),
            generation,
            since,
            keys,
            credentials: RwLock::new(credentials),
            resolver,
            book,
            packets,
            events,
            endpoint,
            handshakes: ConcurrencyLimit::new(MAX_HANDSHAKES.0, MAX_HANDSHAKES.1),
            joins: ConcurrencyLimit::new(MAX_JOINS.0, MAX_JOINS.1),
            handovers: Semaphore::new(MAX_HANDOVERS),
            join_rate: HostRateLimiter::new(JOIN_RATE),
            handover_rate: HostRateLimiter::new(JOIN_RATE),
            socket,
            local,
            request_client: tls::request_client(&client),
            client,
            duplicate_client,
            handover_client,
            voucher_client,
            tables: Mutex::default(),
            next_id: AtomicU64::new(1),
            tasks: Mutex::default(),
        });
        tasks.push(tokio::spawn(serve::accept(Arc::clone(&inner))).abort_handle());
        *inner.tasks.lock() = tasks;
        Ok(Self { inner })
    }

    /// The address that the network listens on.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.inner.local
    }

    /// This node's current credentials.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        self.inner.credentials()
    }

    /// Replaces the credentials. Established connections are not affected.
    ///
    /// # Errors
    /// [`NetError`] if the certificate is not this node's. Nothing changes in that case.
    pub fn change_credentials(&self, credentials: Credentials) -> Result<(), NetError> {
        let inner = &self.inner;
        let anchor = Anchor::new(&credentials).map_err(|e| NetError::Keys(e.to_string()))?;
        inner.resolver.change(&inner.keys, &credentials)?;
        inner.book.trust(anchor);
        *inner.credentials.write() = credentials;
        Ok(())
    }

    /// Applies a roster change. A removal drops the peer's connections and keys before this returns.
    pub fn update_peer(&self, change: &PeerChange) {
        let inner = &self.inner;
        match change {
            PeerChange::Admitted { entry, addresses } => match inner.book.admit(entry, addresses) {
                Ok(()) => inner.packets.sealer.lock().admit(entry.node, entry.seal_key),
                Err(why) => {
                    tracing::warn!(node = %entry.node, %why, "the roster's entry is unusable; the node is not served")
                }
            },
            PeerChange::Removed { node } | PeerChange::Forgotten { node } => {
                // A node that receives `Removed` exits for good. A forgotten node may rejoin.
                let closing = if matches!(change, PeerChange::Forgotten { .. }) {
                    inner.book.forget(*node);
                    CloseReason::Hangup
                } else {
                    inner.book.remove(*node);
                    CloseReason::Removed
                };
                inner.packets.sealer.lock().remove(*node);
                let theirs: Vec<_> =
                    inner.tables.lock().connections.values().filter(|c| c.peer == *node).map(Arc::clone).collect();
                for conn in theirs {
                    closing.close(&conn.quinn, "no longer a member");
                }
            }
        }
    }

    /// Seals a packet and sends it to the peer's current address. Does not block or retransmit.
    pub fn send_packet(&self, to: NodeId, bytes: Vec<u8>) {
        let inner = &self.inner;
        let Some(address) = inner.book.packet_address(to) else { return };
        let sealed = inner.packets.sealer.lock().seal(to, &bytes);
        match sealed {
            Ok(datagram) => inner.send_sealed(to, address, datagram),
            Err(why) => tracing::warn!(%to, %why, "a packet was not sent"),
        }
    }

    /// Dials a peer. `LinkUp` or `LinkDown` reports the result. Does nothing if a dial to the peer is in progress.
    pub fn dial(&self, peer: NodeId) {
        if self.inner.tables.lock().dialling.insert(peer) {
            tokio::spawn(Arc::clone(&self.inner).dial(peer));
        }
    }

    /// Checks whether a duplicate of this node, an agent with the same keys, replies at `address` within a second. If
    /// so, one of the two must exit. The check works only if both agents have this node's own roster entry in their
    /// table of peers.
    pub async fn check_duplicate_at(&self, address: SocketAddr, phase: AgentPhase) -> DuplicateCheck {
        let inner = &self.inner;
        let attempt = async {
            let connection = inner.connect_to(&inner.client, inner.me, address, ADDRESS_TIMEOUT).await.ok()?;
            Some(duplicate::check(&connection, phase, inner.boot()).await)
        };
        tokio::time::timeout(ADDRESS_TIMEOUT, attempt).await.ok().flatten().unwrap_or(DuplicateCheck::NotFound)
    }

    /// Records which member replies at `address` and emits [`NetEvent::Located`]. This reconnects a cluster whose hosts
    /// have all changed address. Does nothing if no other member replies within a second.
    pub async fn locate_peer(&self, address: SocketAddr) {
        let inner = &self.inner;
        let attempt = async {
            let connecting = inner.endpoint.connect_with(inner.client.clone(), address, tls::ANY_MEMBER).ok()?;
            let connection = connecting.await.ok()?;
            let peer = serve::peer_of(inner, &connection).map(|(peer, _)| peer);
            CloseReason::Idle.close(&connection, "met");
            peer.filter(|peer| *peer != inner.me)
        };
        if let Ok(Some(peer)) = tokio::time::timeout(ADDRESS_TIMEOUT, attempt).await {
            inner.book.record_source(peer, address);
            inner.emit(NetEvent::Located { peer }).await;
        }
    }

    /// The datagram to broadcast on a LAN. The members there emit [`NetEvent::Beacon`].
    #[must_use]
    pub fn beacon(&self) -> Vec<u8> {
        self.inner.packets.beacons.encode(self.local_addr().port())
    }

    /// Requests the current CA from a member.
    ///
    /// # Errors
    /// [`NetError`] if the member is unknown or does not reply.
    pub async fn request_authority(&self, peer: NodeId) -> Result<HandoverReply, NetError> {
        let addresses = self.inner.book.dial_addresses(peer).ok_or(NetError::UnknownPeer(peer))?;
        let mut reasons = Vec::new();
        for address in addresses.into_iter().chain(self.inner.book.fallbacks.dial_address(peer)) {
            match self.inner.fetch_authority(peer, address).await {
                Ok(handed) => return Ok(handed),
                Err(why) => reasons.push(format!("{address}: {why}")),
            }
        }
        Err(NetError::Unreachable { node: peer, why: reasons.join(", ") })
    }

    /// Queues a frame. Ignores an unknown link, because its `LinkDown` event is already queued.
    pub fn send_frame(&self, link: LinkId, bytes: Arc<[u8]>, class: FrameClass) {
        let found = self.inner.tables.lock().links.get(&link).map(Arc::clone);
        if let Some(link) = found {
            link.send(bytes, class);
        }
    }

    /// Closes a link, which emits `LinkDown`. Requests are not affected.
    pub fn hangup(&self, link: LinkId, reason: &str) {
        let found = self.inner.tables.lock().links.get(&link).map(Arc::clone);
        if let Some(link) = found {
            link.end(reason);
        }
    }

    /// The traffic and connection counters.
    #[must_use]
    pub fn stats(&self) -> NetStats {
        let counters = &self.inner.packets.counters;
        let (sealed, quic) = self.inner.socket.traffic();
        let tables = self.inner.tables.lock();
        NetStats {
            sealed,
            quic,
            packets: counters.received.load(Ordering::Relaxed),
            unopened: counters.unopened.load(Ordering::Relaxed),
            refusals: counters.refused.load(Ordering::Relaxed),
            lost: self.inner.socket.lost() + counters.overrun.load(Ordering::Relaxed),
            connections: tables.connections.len(),
            links: tables.links.len(),
        }
    }

    /// Closes all connections gracefully and stops. The port is freed once all clones of the handle are dropped.
    pub async fn close(&self) {
        self.inner.endpoint.close(CloseReason::Stopping.code(), b"the agent stops");
        // A peer that misses the close detects it by timeout.
        let _best_effort = tokio::time::timeout(CLOSE_TIMEOUT, self.inner.endpoint.wait_idle()).await;
        let tasks = std::mem::take(&mut *self.inner.tasks.lock());
        tasks.iter().for_each(AbortHandle::abort);
    }
}

fn endpoint_config(keys: &NodeKeys) -> EndpointConfig {
    let reset = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, keys.derive::<32>("stateless reset").as_slice());
    let ids = u64::from_be_bytes(*keys.derive::<8>("connection ids"));
    let mut config = EndpointConfig::new(Arc::new(reset));
    // With a greased QUIC bit, QUIC packets could look like sealed packets.
    config.grease_quic_bit(false);
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(ids)));
    config
}

impl Inner {
    pub(crate) fn boot(&self) -> Boot {
        Boot { generation: self.generation, uptime: self.since.get().map_or(Duration::ZERO, Instant::elapsed) }
    }

    pub(crate) fn credentials(&self) -> Credentials {
        self.credentials.read().clone()
    }

    pub(crate) async fn emit(&self, event: NetEvent) {
        if self.events.send(event).await.is_err() {
            tracing::trace!("nobody listens to the network any more");
        }
    }

    /// Registers a connection and starts serving it. Returns `None` if the peer was removed in the meantime.
    pub(crate) fn register(self: &Arc<Self>, quinn: quinn::Connection, peer: NodeId) -> Option<Arc<Conn>> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let conn = Arc::new(Conn::new(id, quinn, peer));
        self.tables.lock().connections.insert(id, Arc::clone(&conn));
        // Check after inserting: a concurrent removal either finds the connection in the table or is seen here.
        if !self.book.may_link(peer) {
            self.tables.lock().connections.remove(&id);
            CloseReason::Removed.close(&conn.quinn, "no longer a member");
            return None;
        }
        // An inbound connection has the small window of an unauthenticated peer until this point.
        conn.quinn.set_receive_window(quinn::VarInt::from_u32(tls::CONNECTION_WINDOW));
        let remote = conn.quinn.remote_address();
        self.book.record_source(peer, SocketAddr::new(remote.ip().to_canonical(), remote.port()));
        tokio::spawn(serve::serve_streams(Arc::clone(self), Arc::clone(&conn)));
        Some(conn)
    }

    pub(crate) fn unregister(&self, conn: &Conn) {
        let mut tables = self.tables.lock();
        if tables.connections.remove(&conn.id).is_some() {
            tables.closed.count(&conn.quinn);
        }
    }

    /// Runs a link on a connection from `LinkUp` to `LinkDown`.
    pub(crate) async fn run_link(
        self: Arc<Self>,
        conn: Arc<Conn>,
        send: quinn::SendStream,
        recv: quinn::RecvStream,
        inbound: bool,
    ) {
        let id = LinkId(self.next_id.fetch_add(1, Ordering::Relaxed));
        let peer = conn.peer;
        let link = Arc::new(Link::new(id, conn));
        self.since.get_or_init(Instant::now);
        self.tables.lock().links.insert(id, Arc::clone(&link));
        self.emit(NetEvent::LinkUp { link: id, peer, inbound }).await;
        let reason = link.run(send, recv, &self.events).await;
        self.tables.lock().links.remove(&id);
        self.emit(NetEvent::LinkDown { link: Some(id), peer, reason }).await;
    }

    async fn dial(self: Arc<Self>, peer: NodeId) {
        let attempt = async {
            let conn = self.connect(peer, &self.client).await?;
            let (send, recv) = head::greet(&conn, self.generation).await?;
            Ok((conn, send, recv))
        };
        let result = tokio::time::timeout(DIAL_TIMEOUT, attempt).await;
        self.tables.lock().dialling.remove(&peer);
        match result.unwrap_or(Err(DialError::TimedOut)) {
            Ok((conn, send, recv)) => self.run_link(conn, send, recv, false).await,
            Err(why) => self.emit(NetEvent::LinkDown { link: None, peer, reason: why.to_string() }).await,
        }
    }

    /// Opens a new connection, trying the peer's addresses in order, and its fallback at the same time.
    pub(crate) async fn connect(
        self: &Arc<Self>,
        peer: NodeId,
        client: &quinn::ClientConfig,
    ) -> Result<Arc<Conn>, NetError> {
        let addresses = self.book.dial_addresses(peer).ok_or(NetError::UnknownPeer(peer))?;
        let direct = self.connect_in_order(client, peer, addresses);
        let connected = match self.book.fallbacks.dial_address(peer) {
            Some(address) => {
                let tunnelled = self.connect_in_order(client, peer, vec![address]);
                if self.book.fallbacks.is_in_use(peer) {
                    fallback::race(tunnelled, direct).await
                } else {
                    fallback::race(direct, tunnelled).await
                }
            }
            None => direct.await,
        };
        match connected {
            Ok(quinn) => self.register(quinn, peer).ok_or(NetError::UnknownPeer(peer)),
            Err(reasons) => {
                let why = if reasons.is_empty() { "it has no address".into() } else { reasons.join(", ") };
                Err(NetError::Unreachable { node: peer, why })
            }
        }
    }

    /// Returns a connection to the first address that works, or why each one failed.
    async fn connect_in_order(
        &self,
        client: &quinn::ClientConfig,
        peer: NodeId,
        addresses: Vec<SocketAddr>,
    ) -> Result<quinn::Connection, Vec<String>> {
        let mut reasons = Vec::new();
        let several = addresses.len() > 1;
        for address in addresses {
            match self.connect_to(client, peer, address, if several { ADDRESS_TIMEOUT } else { DIAL_TIMEOUT }).await {
                Ok(quinn) => return Ok(quinn),
                Err(why) => reasons.push(format!("{address}: {why}")),
            }
        }
        Err(reasons)
    }

    async fn connect_to(
        &self,
        client: &quinn::ClientConfig,
        peer: NodeId,
        address: SocketAddr,
        timeout: Duration,
    ) -> Result<quinn::Connection, DialError> {
        let result = self.connect_as(client, peer, address, timeout).await;
        if self.book.take_stale(peer) {
            self.emit(NetEvent::Stale { peer }).await;
        }
        result
    }

    pub(crate) async fn connect_as(
        &self,
        client: &quinn::ClientConfig,
        peer: NodeId,
        address: SocketAddr,
        timeout: Duration,
    ) -> Result<quinn::Connection, DialError> {
        let refusals = self.packets.refusals();
        let name = tls::expected_name(peer);
        let connecting = self.endpoint.connect_with(client.clone(), address, &name)?;
        let done = tokio::select! {
            done = tokio::time::timeout(timeout, connecting) => done,
            () = wait_for_refusal(address, refusals) => return Err(DialError::Refused),
        };
        let Ok(done) = done else { return Err(DialError::AddressTimedOut) };
        if done.as_ref().is_err_and(is_unknown_error) {
            self.send_vouchers(peer, address);
        }
        Ok(done?)
    }

    /// Asks a member at one address for the current CA.
    async fn fetch_authority(&self, peer: NodeId, address: SocketAddr) -> Result<HandoverReply, DialError> {
        let connection = self.connect_as(&self.handover_client, peer, address, DIAL_TIMEOUT).await?;
        let handed = handover::fetch(&connection, peer).await;
        let end = connection.close_reason();
        if end.as_ref().is_some_and(is_unknown_error) {
            self.send_vouchers(peer, address);
        }
        // After a CA rotation, only this connection can report that this node was removed. The report is trusted
        // because the peer has proved that it holds its admitted key.
        if end.is_some_and(|end| proves_removal(&connection, &end)) {
            self.emit(NetEvent::Expelled { by: peer }).await;
        }
        CloseReason::Idle.close(&connection, "done");
        Ok(handed?)
    }

    /// Presents this node's vouchers, if it has any, to a member whose roster does not list it.
    pub(crate) fn send_vouchers(&self, to: NodeId, at: SocketAddr) {
        let vouchers = self.credentials().vouchers;
        if !vouchers.is_empty()
            && let Ok(connecting) = self.endpoint.connect_with(self.voucher_client.clone(), at, &tls::expected_name(to))
        {
            tokio::spawn(vouch::present(connecting, to, vouchers));
        }
    }
}

async fn wait_for_refusal(address: SocketAddr, mut refusals: broadcast::Receiver<SocketAddr>) {
    loop {
        match refusals.recv().await {
            Ok(refused) if refused == address => return,
            Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}
