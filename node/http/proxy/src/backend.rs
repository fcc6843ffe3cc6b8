//! One replica, or one server outside the cluster, and the connections to it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use dunlin_routes::{Origin, Protocol};
use hyper::Request;
use hyper::client::conn::{http1, http2};
use hyper::header::HOST;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Notify;
use tokio::task::spawn_local;

use crate::body::RequestBody;
use crate::connection::{LocalExecutor, Transport};
use crate::headers::split_host;
use crate::limits::{MAX_BUFFER, MAX_HEAD};
use crate::reach::Reach;
use crate::tls;

/// The time for a connection. It allows one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long an unused connection stays open.
const MAX_IDLE: Duration = Duration::from_secs(30);
/// The oldest connection that gets a request which cannot be repeated. Servers close theirs after 2 s or more, and a
/// request that crosses such a close is lost.
const MAX_IDLE_FOR_UNSAFE: Duration = Duration::from_secs(1);
/// The most unused connections to one backend.
const MAX_IDLE_CONNECTIONS: usize = 256;
/// The most unused HTTP/2 connections to one backend. Each server name needs its own. A guess.
const MAX_IDLE_SHARED: usize = 4;
/// The most requests on one HTTP/2 connection. Servers allow at least 100, and further ones would wait.
const MAX_SHARED: usize = 64;
/// Ends a stream or a WebSocket half a minute after the replica's host has vanished.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(15)).with_interval(Duration::from_secs(5)).with_retries(3);

/// Where a backend is.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Target {
    Replica { address: SocketAddr, protocol: Protocol, mark: Option<u32> },
    Outside(Origin),
}

/// The server name in the TLS handshake with a replica. A connection carries only requests for its name, because a
/// server may choose the site by it.
type Sni = Option<ServerName<'static>>;
type SharedSender = Rc<http2::SendRequest<RequestBody>>;

/// The sending side of a connection.
pub(crate) enum Sender {
    Http1(http1::SendRequest<RequestBody>, Sni),
    /// Each open request holds one reference.
    Http2(SharedSender),
}

pub(crate) struct Backend {
    pub(crate) target: Target,
    /// The address, for the access log.
    pub(crate) name: String,
    /// The value of the cookie that keeps a client here. It is the same on all nodes.
    pub(crate) cookie: String,
    /// After a failure, other backends come first until this time.
    pub(crate) avoided_until: Cell<Option<Instant>>,
    /// The requests on new connections that it has dropped since its last response.
    pub(crate) unanswered: Cell<u32>,
    pub(crate) reach: RefCell<Reach>,
    /// The unused connections, each with the time of its last use, oldest first.
    idle: RefCell<VecDeque<(http1::SendRequest<RequestBody>, Sni, Instant)>>,
    shared: RefCell<Vec<(SharedSender, Sni)>>,
    is_abandoned: Cell<bool>,
    /// Wakes the requests that wait for this backend when it leaves the table.
    pub(crate) on_abandon: Notify,
}

impl Backend {
    pub(crate) fn new(target: Target) -> Self {
        let name = match &target {
            Target::Replica { address, .. } => address.to_string(),
            Target::Outside(origin) => format!("{}:{}", origin.host, origin.port),
        };
        let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
        Self {
            target,
            name,
            cookie: dunlin_gossip::id::hex(&digest.as_ref()[..8]),
            avoided_until: Cell::default(),
            unanswered: Cell::default(),
            reach: RefCell::default(),
            idle: RefCell::default(),
            shared: RefCell::default(),
            is_abandoned: Cell::default(),
            on_abandon: Notify::new(),
        }
    }

    /// Records that the replica has ended or its host is down. Another container may get its address.
    pub(crate) fn abandon(&self) {
        self.is_abandoned.set(true);
        self.on_abandon.notify_waiters();
    }

    pub(crate) const fn is_abandoned(&self) -> bool {
        self.is_abandoned.get()
    }

    /// The host of a request, if this backend is a replica that speaks HTTPS.
    pub(crate) fn choose_sni(&self, request: &Request<RequestBody>) -> Sni {
        let Target::Replica { protocol: Protocol::Https, .. } = self.target else { return None };
        let host = match request.headers().get(HOST) {
            Some(header) => split_host(header)?.0,
            None => request.uri().host()?,
        };
        ServerName::try_from(host.to_owned()).ok()
    }

    /// Takes an open connection that has room for a request.
    pub(crate) fn reuse(&self, sni: &Sni, is_http2: bool, is_repeatable: bool, now: Instant) -> Option<Sender> {
        if is_http2 {
            let shared = self.shared.borrow();
            let with_room =
                shared.iter().find(|(it, own)| own == sni && it.is_ready() && Rc::strong_count(it) <= MAX_SHARED);
            return with_room.map(|(sender, _)| Sender::Http2(Rc::clone(sender)));
        }
        let mut idle = self.idle.borrow_mut();
        loop {
            let newest = idle
                .iter()
                .rposition(|(_, own, since)| own == sni && (is_repeatable || now < *since + MAX_IDLE_FOR_UNSAFE))?;
            let (sender, own, _) = idle.remove(newest)?;
            if sender.is_ready() {
                return Some(Sender::Http1(sender, own));
            }
        }
    }

    /// Takes a connection back after its response.
    pub(crate) fn release(&self, sender: Sender, now: Instant) {
        if let Sender::Http1(sender, sni) = sender {
            let mut idle = self.idle.borrow_mut();
            idle.push_back((sender, sni, now));
            if idle.len() > MAX_IDLE_CONNECTIONS {
                idle.pop_front();
            }
        }
    }

    pub(crate) fn close_idle_connections(&self) {
        self.idle.borrow_mut().retain(|(sender, _, since)| since.elapsed() < MAX_IDLE && !sender.is_closed());
        let mut shared = self.shared.borrow_mut();
        shared.retain(|(sender, _)| !sender.is_closed());
        let mut unused = 0;
        shared.retain(|(sender, _)| {
            let is_used = Rc::strong_count(sender) > 1;
            unused += usize::from(!is_used);
            is_used || unused <= MAX_IDLE_SHARED
        });
    }

    /// Stops using the open connections of one protocol, after one of them has failed.
    pub(crate) fn forget_connections(&self, is_http2: bool) {
        if is_http2 {
            self.shared.borrow_mut().clear();
        } else {
            self.idle.borrow_mut().clear();
        }
    }

    pub(crate) async fn connect(&self, sni: Sni, is_http2: bool) -> io::Result<Sender> {
        let transport = TokioIo::new(tokio::time::timeout(CONNECT_TIMEOUT, self.dial(sni.clone(), is_http2)).await??);
        if is_http2 {
            let mut builder = http2::Builder::new(LocalExecutor);
            // A slow client must not use up the window that it shares with others.
            let window = 2 * MAX_BUFFER as u32;
            builder.initial_stream_window_size(window).initial_connection_window_size(window * (MAX_SHARED as u32 + 1));
            builder.max_header_list_size(MAX_HEAD).max_send_buf_size(MAX_BUFFER);
            let (sender, connection) = builder.handshake(transport).await.map_err(io::Error::other)?;
            spawn_local(connection);
            let sender = Rc::new(sender);
            // The clients of a wildcard choose the names, and so the number of connections.
            self.close_idle_connections();
            self.shared.borrow_mut().push((Rc::clone(&sender), sni));
            return Ok(Sender::Http2(sender));
        }
        let mut builder = http1::Builder::new();
        builder.max_buf_size(MAX_BUFFER).title_case_headers(true);
        let (sender, connection) = builder.handshake(transport).await.map_err(io::Error::other)?;
        spawn_local(connection.with_upgrades());
        Ok(Sender::Http1(sender, sni))
    }

    /// Opens a connection to a replica, and closes it without a request.
    pub(crate) async fn try_connection(&self) -> io::Result<()> {
        let Target::Replica { address, mark, .. } = self.target else { return Ok(()) };
        tokio::time::timeout(CONNECT_TIMEOUT, connect_to_replica(address, mark)).await?.map(drop)
    }

    async fn dial(&self, sni: Sni, is_http2: bool) -> io::Result<Box<dyn Transport>> {
        let (stream, secured) = match &self.target {
            Target::Replica { address, protocol, mark } => {
                let secured = (*protocol == Protocol::Https).then(|| tls::connect_to_replica(is_http2));
                let name = sni.unwrap_or_else(|| ServerName::from(address.ip()));
                (connect_to_replica(*address, *mark).await?, secured.zip(Some(name)))
            }
            Target::Outside(Origin { is_tls, host, port }) => {
                let name = ServerName::try_from(host.to_string()).map_err(io::Error::other)?;
                (TcpStream::connect((host.as_str(), *port)).await?, is_tls.then(|| (tls::connect_to_outside(), name)))
            }
        };
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
        Ok(match secured {
            Some((connector, name)) => Box::new(connector.map_err(io::Error::other)?.connect(name, stream).await?),
            None => Box::new(stream),
        })
    }
}

async fn connect_to_replica(address: SocketAddr, mark: Option<u32>) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(mark) = mark {
        SockRef::from(&socket).set_mark(mark)?;
    }
    socket.connect(address).await
}
