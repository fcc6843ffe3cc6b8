//! The client for one upstream resolver. It queries over UDP from a new port each time, retries truncated answers over
//! TCP, and tracks the resolver's health.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, io};

use dunlin_gossip::model::is_public;
use dunlin_gossip::time::millis;
use dunlin_names::{Fqdn, MAX_PAYLOAD};
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::Name;
use hickory_proto::rr::rdata::opt::EdnsOption;
use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{MissedTickBehavior, interval_at, timeout};

use crate::cache::Key;

/// The timeout of one UDP or TCP exchange.
const TIMEOUT: Duration = Duration::from_millis(1_500);
/// An unanswered datagram is resent after this time, so that one lost packet does not make the client time out.
const RESEND: Duration = Duration::from_millis(500);
/// After this many consecutive failures, a resolver is queried last until its backoff ends.
const MAX_FAILURES: u32 = 2;
const BACKOFF: Duration = Duration::from_secs(10);
/// How long a resolver that does not support EDNS is queried without it.
const PLAIN: Duration = Duration::from_secs(300);
/// Maximum outstanding queries per resolver. Further ones go to the next resolver at once.
const MAX_OUTSTANDING: usize = 1_024;
/// Maximum mismatched responses before an exchange is abandoned.
const MAX_MISMATCHES: usize = 16;
pub(crate) const PORT: u16 = 53;
/// The DSCP of queries to resolvers at private addresses. It is a code point for local use (RFC 2474 section 6).
///
/// A service may publish port 53 at a node's address, where this server listens too. That node's firewall sends queries
/// with this value to the service, and the other queries of nodes to the server.
pub const FORWARDED_DSCP: u8 = 7;
/// The code of the empty EDNS option that marks a relayed query, and its reply. It is one for local use (RFC 6891
/// section 9).
pub(crate) const RELAYED: u16 = 65_301;

/// An upstream resolver, optionally for one zone: `192.0.2.53`, `192.0.2.53:5353`, `corp.example=10.0.0.53`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Upstream {
    /// The zone that it resolves, or `None` for a default resolver.
    pub zone: Option<String>,
    /// The resolver's address.
    pub address: SocketAddr,
    /// True if it is queried only while all other resolvers of its zone forward back to this server.
    pub is_fallback: bool,
}

impl FromStr for Upstream {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (zone, address) = text.split_once('=').map_or((None, text), |(zone, address)| (Some(zone), address));
        let wrong = || {
            format!(
                "{text} is not a resolver: expected [ZONE=]ADDRESS[:PORT], such as 192.0.2.53 or corp.example=10.0.0.53"
            )
        };
        let address = match address.parse::<SocketAddr>() {
            Ok(address) => address,
            Err(_) => SocketAddr::new(address.parse().map_err(|_| wrong())?, PORT),
        };
        let is_name = |zone: &str| Fqdn::parse(zone).wire().is_some_and(|wire| !wire.is_empty());
        if zone.is_some_and(|zone| !is_name(zone)) || address.port() == 0 || address.ip().is_unspecified() {
            return Err(wrong());
        }
        Ok(Self { zone: zone.map(|zone| zone.trim_end_matches('.').to_ascii_lowercase()), address, is_fallback: false })
    }
}

/// How a query travels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transport {
    /// In a datagram.
    Udp,
    /// Over a connection.
    Tcp,
}

/// Opens the sockets for resolvers that this process cannot reach from its own network namespace.
pub trait SocketSource: fmt::Debug + Send + Sync {
    /// True if queries to this resolver need such a socket.
    fn is_needed_for(&self, resolver: IpAddr) -> bool;

    /// Opens an IPv4 socket that is not bound and does not block. The call itself may block.
    ///
    /// # Errors
    /// The system refuses.
    fn open(&self, transport: Transport) -> io::Result<OwnedFd>;
}

/// An upstream resolver and its health state.
#[derive(Debug)]
pub(crate) struct Resolver {
    pub(crate) address: SocketAddr,
    sockets: Option<Arc<dyn SocketSource>>,
    /// True for another node's server, to which queries are relayed.
    is_node: bool,
    /// True if queries carry [`FORWARDED_DSCP`].
    is_forwarding: bool,
    start: Instant,
    /// Failures since the last answer.
    failures: AtomicU32,
    /// It is queried last until this time, in milliseconds since `start`.
    backoff_until: AtomicU64,
    /// It is queried without EDNS until this time, in milliseconds since `start`.
    plain_until: AtomicU64,
    /// Limits the outstanding queries, each of which holds a socket.
    permits: Semaphore,
}

impl Resolver {
    pub(crate) fn new(address: SocketAddr, sockets: Option<Arc<dyn SocketSource>>) -> Self {
        Self {
            address,
            sockets,
            is_node: false,
            is_forwarding: true,
            start: Instant::now(),
            failures: AtomicU32::new(0),
            backoff_until: AtomicU64::new(0),
            plain_until: AtomicU64::new(0),
            permits: Semaphore::new(MAX_OUTSTANDING),
        }
    }

    /// The client for relayed queries to another node's server.
    pub(crate) fn of_node(address: SocketAddr) -> Self {
        Self { is_node: true, ..Self::unlabelled(address) }
    }

    /// A client whose queries reach a node's own server, even if a service publishes port 53 there.
    pub(crate) fn unlabelled(address: SocketAddr) -> Self {
        Self { is_forwarding: false, ..Self::new(address, None) }
    }

    /// Sends a query with EDNS, and keeps no record of a failure.
    pub(crate) async fn query_once(&self, key: &Key, id: u16) -> Option<(Message, usize)> {
        self.exchange_once(key, id, true).await
    }

    fn millis(&self, now: Instant) -> u64 {
        millis(now.saturating_duration_since(self.start))
    }

    pub(crate) fn is_healthy(&self, now: Instant) -> bool {
        self.backoff_until.load(Ordering::Relaxed) <= self.millis(now)
    }

    /// Sends a query. Returns the matching response and its length, or `None` if none arrives in time.
    pub(crate) async fn query(&self, key: &Key, id: u16) -> Option<(Message, usize)> {
        let _permit = self.permits.try_acquire().ok()?;
        let answer = self.exchange(key, id).await;
        if answer.is_some() {
            self.failures.store(0, Ordering::Relaxed);
            self.backoff_until.store(0, Ordering::Relaxed);
        } else if self.failures.fetch_add(1, Ordering::Relaxed) + 1 >= MAX_FAILURES {
            let backoff_until = self.millis(Instant::now() + BACKOFF);
            if self.backoff_until.swap(backoff_until, Ordering::Relaxed) == 0 {
                tracing::warn!(resolver = %self.address, "resolver does not reply; trying others first");
            }
        }
        answer
    }

    /// Queries with EDNS, and retries without it if the resolver does not support it (RFC 6891 section 7).
    async fn exchange(&self, key: &Key, id: u16) -> Option<(Message, usize)> {
        let is_unsupported = |(message, _): &(Message, usize)| {
            matches!(message.response_code, ResponseCode::FormErr | ResponseCode::NotImp)
        };
        let has_edns = self.plain_until.load(Ordering::Relaxed) <= self.millis(Instant::now());
        let answer = self.exchange_once(key, id, has_edns).await?;
        if !has_edns || !is_unsupported(&answer) {
            return Some(answer);
        }
        let plain = self.exchange_once(key, id, false).await.filter(|plain| !is_unsupported(plain));
        if plain.is_some() {
            self.plain_until.store(self.millis(Instant::now() + PLAIN), Ordering::Relaxed);
        }
        plain.or(Some(answer))
    }

    async fn exchange_once(&self, key: &Key, id: u16, has_edns: bool) -> Option<(Message, usize)> {
        let question = question(key, id, has_edns, self.is_node)?;
        let (message, length) = timeout(TIMEOUT, self.by_udp(&question, key, id)).await.ok()??;
        if !message.truncation {
            return Some((message, length));
        }
        timeout(TIMEOUT, self.by_tcp(&question, key, id)).await.ok()?
    }

    /// A socket from the [`SocketSource`], if this resolver needs one.
    async fn open_special(&self, transport: Transport) -> io::Result<Option<OwnedFd>> {
        let Some(sockets) = self.sockets.clone().filter(|sockets| sockets.is_needed_for(self.address.ip())) else {
            return Ok(None);
        };
        tokio::task::spawn_blocking(move || sockets.open(transport)).await?.map(Some)
    }

    /// Sets [`FORWARDED_DSCP`]. A failure is ignored, because few resolvers need it.
    fn label_packets(&self, socket: &SockRef<'_>) {
        // The two low bits of the field belong to ECN.
        let class = u32::from(FORWARDED_DSCP) << 2;
        let _optional = match self.address.ip() {
            address if !self.is_forwarding || is_public(address) => Ok(()),
            IpAddr::V4(_) => socket.set_tos_v4(class),
            IpAddr::V6(_) => socket.set_tclass_v6(class),
        };
    }

    async fn by_udp(&self, question: &[u8], key: &Key, id: u16) -> Option<(Message, usize)> {
        let any =
            if self.address.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
        // The kernel picks a random port, which a spoofed answer must also guess (RFC 5452).
        let socket = match self.open_special(Transport::Udp).await.ok()? {
            Some(socket) => UdpSocket::from_std(socket.into()).ok()?,
            None => UdpSocket::bind(SocketAddr::new(any, 0)).await.ok()?,
        };
        self.label_packets(&SockRef::from(&socket));
        socket.connect(self.address).await.ok()?;
        socket.send(question).await.ok()?;
        let mut buffer = vec![0; 4_096];
        // An answer to any copy counts, since all have the same port and id.
        let mut sends = interval_at((Instant::now() + RESEND).into(), RESEND);
        let mut mismatches = 0;
        sends.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while mismatches < MAX_MISMATCHES {
            tokio::select! {
                biased;
                received = socket.recv(&mut buffer) => {
                    let length = received.ok()?;
                    if let Some(message) = buffer.get(..length).and_then(|bytes| parse_response(bytes, key, id)) {
                        return Some((message, length));
                    }
                    mismatches += 1;
                }
                _ = sends.tick() => {
                    socket.send(question).await.ok()?;
                }
            }
        }
        None
    }

    async fn by_tcp(&self, question: &[u8], key: &Key, id: u16) -> Option<(Message, usize)> {
        let socket = match self.open_special(Transport::Tcp).await.ok()? {
            Some(socket) => TcpSocket::from_std_stream(socket.into()),
            None if self.address.is_ipv4() => TcpSocket::new_v4().ok()?,
            None => TcpSocket::new_v6().ok()?,
        };
        self.label_packets(&SockRef::from(&socket));
        let mut stream = socket.connect(self.address).await.ok()?;
        let mut bytes = u16::try_from(question.len()).ok()?.to_be_bytes().to_vec();
        bytes.extend_from_slice(question);
        stream.write_all(&bytes).await.ok()?;
        let length = stream.read_u16().await.ok()?;
        bytes.resize(length.into(), 0);
        stream.read_exact(&mut bytes).await.ok()?;
        Some((parse_response(&bytes, key, id)?, length.into()))
    }
}

fn question(key: &Key, id: u16, has_edns: bool, is_relayed: bool) -> Option<Vec<u8>> {
    let mut message = Message::new(id, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.metadata.checking_disabled = key.checking_disabled;
    message.add_query(Query::query(key.name.clone(), key.kind));
    if has_edns {
        // A validating resolver sets AD only on request (RFC 6840 section 5.8), and always supports EDNS.
        message.metadata.authentic_data = true;
        let mut edns = Edns::new();
        edns.set_max_payload(MAX_PAYLOAD).set_version(0).set_dnssec_ok(key.wants_dnssec);
        if is_relayed {
            edns.options_mut().insert(EdnsOption::Unknown(RELAYED, Vec::new()));
        }
        message.set_edns(edns);
    }
    message.to_vec().ok()
}

/// Parses a response if it matches the query. An error response may omit the question, but NOERROR and NXDOMAIN must
/// repeat it.
fn parse_response(bytes: &[u8], key: &Key, id: u16) -> Option<Message> {
    // Hickory allocates for as many questions as the header claims.
    let has_one_at_most = matches!(bytes.get(4..6), Some([0, 0 | 1]));
    let message =
        has_one_at_most.then(|| std::panic::catch_unwind(|| Message::from_vec(bytes).ok()).ok()).flatten()??;
    let is_meant = match &message.queries[..] {
        [query] => is_same(query.name(), &key.name) && query.query_type() == key.kind,
        _ => !matches!(message.response_code, ResponseCode::NoError | ResponseCode::NXDomain),
    };
    let is_ours = message.metadata.message_type == MessageType::Response
        && message.metadata.id == id
        && message.metadata.op_code == OpCode::Query;
    (is_ours && is_meant).then_some(message)
}

fn is_same(a: &Name, b: &Name) -> bool {
    a.to_lowercase() == *b
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::RecordType;

    use super::*;

    #[test]
    fn response_without_question_matches_only_if_it_is_an_error() {
        let name = Name::from_ascii("a.example.").unwrap();
        let key = Key { name, kind: RecordType::A, wants_dnssec: false, checking_disabled: false };
        for (code, fits) in [(0, false), (1, true), (2, true), (3, false), (4, true), (5, true)] {
            let header = [0, 7, 0x81, 0x80 | code, 0, 0, 0, 0, 0, 0, 0, 0];
            assert_eq!(parse_response(&header, &key, 7).is_some(), fits, "code {code}");
            assert!(parse_response(&header, &key, 8).is_none(), "wrong id");
        }
    }

    #[test]
    fn upstream_parses_with_optional_zone_and_port() {
        let read = |text: &str| text.parse::<Upstream>();
        let of = |zone: Option<&str>, address: &str| Upstream {
            is_fallback: false,
            zone: zone.map(Into::into),
            address: address.parse().unwrap(),
        };
        assert_eq!(read("192.0.2.53"), Ok(of(None, "192.0.2.53:53")));
        assert_eq!(read("192.0.2.53:5353"), Ok(of(None, "192.0.2.53:5353")));
        assert_eq!(read("2001:db8::1"), Ok(of(None, "[2001:db8::1]:53")));
        assert_eq!(read("Corp.Example.=[2001:db8::1]:54"), Ok(of(Some("corp.example"), "[2001:db8::1]:54")));
        for wrong in ["", "host", "=192.0.2.1", "192.0.2.1:0", "0.0.0.0", "a=b"] {
            assert!(read(wrong).is_err_and(|error| error.contains("expected")), "{wrong}");
        }
    }
}
