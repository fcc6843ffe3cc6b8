//! Lists, changes and deletes entries of the kernel's connection tracking.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use dunlin_netlink::{Attributes, Body, CREATE, EXCLUSIVE, Socket};

const SUBSYSTEM: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8;
const NEW: u16 = SUBSYSTEM;
const GET: u16 = SUBSYSTEM | 1;
const DELETE: u16 = SUBSYSTEM | 2;
const HEADER_LENGTH: usize = 4;

// Attributes of an entry, from linux/netfilter/nfnetlink_conntrack.h.
const ORIGINAL_TUPLE: u16 = 1;
const REPLY_TUPLE: u16 = 2;
const STATUS: u16 = 3;
const PROTOCOL_INFO: u16 = 4;
const TIMEOUT: u16 = 7;
const MARK: u16 = 8;
const ID: u16 = 12;
const DESTINATION_NAT: u16 = 13;
const ZONE: u16 = 18;
// Attributes of a tuple.
const ADDRESSES: u16 = 1;
const TRANSPORT: u16 = 2;
// Attributes nested in `ADDRESSES`.
const SOURCE: u16 = 1;
const DESTINATION: u16 = 2;
const SOURCE_V6: u16 = 3;
const DESTINATION_V6: u16 = 4;
// Attributes nested in `TRANSPORT`.
const PROTOCOL: u16 = 1;
const SOURCE_PORT: u16 = 2;
const DESTINATION_PORT: u16 = 3;
// Attributes nested in `PROTOCOL_INFO`.
const TCP: u16 = 1;
const TCP_STATE: u16 = 1;
const TCP_ORIGINAL_FLAGS: u16 = 4;
const TCP_REPLY_FLAGS: u16 = 5;
// Values of `TCP_STATE`.
const TIME_WAIT: u8 = 7;
const CLOSE: u8 = 8;
// Attributes nested in `DESTINATION_NAT`.
const NAT_ADDRESS: u16 = 1;
const NAT_PORTS: u16 = 3;
const NAT_PORT: u16 = 1;
// Bits of `STATUS`.
const SEEN_REPLY: u32 = 2;
const ASSURED: u32 = 4;
const CONFIRMED: u32 = 8;
/// The flags and the mask that turn off the check of sequence numbers.
const BE_LIBERAL: [u8; 2] = [8, 8];

/// A tracked connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flow<Address = IpAddr> {
    /// The IP protocol number.
    pub(crate) protocol: i32,
    /// The sender of the first packet.
    pub(crate) client: Address,
    /// The port that the client sends from; none for ICMP.
    pub(crate) client_port: Option<u16>,
    /// The address that the client sends to.
    pub(crate) target: Address,
    /// The port that the client sends to; none for ICMP.
    pub(crate) port: Option<u16>,
    /// The address that receives the packets. It differs from `target` if destination NAT applies.
    pub(crate) server: Address,
    /// The port that receives the packets; none for ICMP.
    pub(crate) server_port: Option<u16>,
    pub(crate) mark: u32,
    /// True once the server has sent a packet.
    pub(crate) is_answered: bool,
    /// True for a TCP connection that both sides have closed, or that was reset.
    pub(crate) is_closed: bool,
}

impl Flow {
    /// This connection, if it uses IPv4.
    pub(crate) const fn to_ipv4(self) -> Option<Flow<Ipv4Addr>> {
        let Self { protocol, client, client_port, target, port, server, server_port, mark, is_answered, is_closed } =
            self;
        let (IpAddr::V4(client), IpAddr::V4(target), IpAddr::V4(server)) = (client, target, server) else {
            return None;
        };
        Some(Flow { protocol, client, client_port, target, port, server, server_port, mark, is_answered, is_closed })
    }
}

/// The way on which a client's packets reach this host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Path {
    /// The destination that they arrive with.
    pub(crate) target: SocketAddrV4,
    pub(crate) mark: u32,
}

/// Deletes the entries that `is_stale` selects.
pub(crate) fn delete_flows(socket: &mut Socket, is_stale: impl Fn(&Flow) -> bool) -> io::Result<()> {
    for request in list(socket, |flow, _, request| is_stale(flow).then(request)?)? {
        // A long dump is out of date at its end: a connection that had no answer may be in use by now.
        let body = match socket.request(GET, 0, &request) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            other => other?,
        };
        if parse(Attributes::after(HEADER_LENGTH, &body)).is_some_and(|flow| is_stale(&flow)) {
            change(socket, DELETE, 0, &request)?;
        }
    }
    Ok(())
}

/// Makes the TCP entries that `is_selected` selects accept any sequence number.
pub(crate) fn loosen_flows(socket: &mut Socket, is_selected: impl Fn(&Flow) -> bool) -> io::Result<()> {
    for request in list(socket, |flow, _, request| is_selected(flow).then(request)?)? {
        change(socket, NEW, 0, &request.with_nested(PROTOCOL_INFO, &liberal_tcp(Body::default())))?;
    }
    Ok(())
}

/// Replaces each TCP entry for which `find_path` returns a path. The new entry has the same client and server.
pub(crate) fn replace_flows(socket: &mut Socket, find_path: impl Fn(&Flow) -> Option<Path>) -> io::Result<()> {
    let requests = list(socket, |flow, entry, request| {
        let creation = create_request(&flow.to_ipv4()?, entry, find_path(flow)?)?;
        Some((request()?, creation))
    })?;
    for (deletion, creation) in requests {
        change(socket, DELETE, 0, &deletion)?;
        change(socket, NEW, CREATE | EXCLUSIVE, &creation)?;
    }
    Ok(())
}

/// Collects the results of `select` for all entries. Its last argument builds a request that names the entry.
fn list<T>(
    socket: &mut Socket,
    select: impl Fn(&Flow, Attributes<'_>, &dyn Fn() -> Option<Body>) -> Option<T>,
) -> io::Result<Vec<T>> {
    socket.list(GET, &Body::new(&[0; HEADER_LENGTH]), |body| {
        let entry = Attributes::after(HEADER_LENGTH, body);
        select(&parse(entry)?, entry, &|| name_entry(*body.first()?, entry))
    })
}

fn change(socket: &mut Socket, kind: u16, flags: u16, request: &Body) -> io::Result<()> {
    match socket.request(kind, flags, request) {
        // Since the dump, an entry may have expired, or a packet may have created one.
        Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) => Err(error),
        _ => Ok(()),
    }
}

fn parse(entry: Attributes<'_>) -> Option<Flow> {
    let original = entry.get(ORIGINAL_TUPLE)?;
    let addresses = original.get(ADDRESSES)?;
    let transport = original.get(TRANSPORT)?;
    let reply = entry.get(REPLY_TUPLE)?;
    let source = |addresses: Attributes<'_>| addresses.address(SOURCE).or_else(|| addresses.address(SOURCE_V6));
    let tcp_state = entry.get(PROTOCOL_INFO).and_then(|info| info.get(TCP)?.bytes(TCP_STATE));
    Some(Flow {
        protocol: u8::from_be_bytes(transport.bytes(PROTOCOL)?).into(),
        client: source(addresses)?,
        client_port: transport.bytes(SOURCE_PORT).map(u16::from_be_bytes),
        target: addresses.address(DESTINATION).or_else(|| addresses.address(DESTINATION_V6))?,
        port: transport.bytes(DESTINATION_PORT).map(u16::from_be_bytes),
        server: source(reply.get(ADDRESSES)?)?,
        server_port: reply.get(TRANSPORT)?.bytes(SOURCE_PORT).map(u16::from_be_bytes),
        mark: entry.bytes(MARK).map_or(0, u32::from_be_bytes),
        is_answered: entry.bytes(STATUS).is_none_or(|status| u32::from_be_bytes(status) & SEEN_REPLY != 0),
        is_closed: matches!(tcp_state, Some([TIME_WAIT | CLOSE])),
    })
}

/// Builds a request that names this entry. A deletion without a tuple would delete all entries.
///
/// A client may use its port again at any moment. The new entry then has the same original tuple, and often the same
/// id, which is a hash of that tuple and of the entry's address in memory. Only the reply tuple names the server.
fn name_entry(family: u8, entry: Attributes<'_>) -> Option<Body> {
    let mut request = Body::new(&[family, 0, 0, 0]).with_nested(REPLY_TUPLE, &Body::new(entry.get(REPLY_TUPLE)?.0));
    for kind in [ID, ZONE] {
        if let Some(value) = entry.get(kind) {
            request = request.with(kind, value.0);
        }
    }
    Some(request)
}

/// Builds the request that creates an entry in the state of `old`, for packets that arrive on `path`.
fn create_request(flow: &Flow<Ipv4Addr>, old: Attributes<'_>, path: Path) -> Option<Body> {
    let client = SocketAddrV4::new(flow.client, flow.client_port?);
    let server = SocketAddrV4::new(flow.server, flow.server_port?);
    let status = u32::from_be_bytes(old.bytes(STATUS)?) & (SEEN_REPLY | ASSURED | CONFIRMED);
    let state = Body::default().with(TCP_STATE, old.get(PROTOCOL_INFO)?.get(TCP)?.get(TCP_STATE)?.0);
    let request = Body::new(&[libc::AF_INET as u8, 0, 0, 0])
        .with_nested(ORIGINAL_TUPLE, &tcp_tuple(client, path.target))
        .with_nested(REPLY_TUPLE, &tcp_tuple(path.target, client))
        .with(STATUS, &status.to_be_bytes())
        .with(TIMEOUT, old.get(TIMEOUT)?.0)
        .with(MARK, &path.mark.to_be_bytes())
        .with_nested(PROTOCOL_INFO, &liberal_tcp(state));
    if path.target == server {
        return Some(request);
    }
    let port = Body::default().with(NAT_PORT, &server.port().to_be_bytes());
    let translation = Body::default().with(NAT_ADDRESS, &server.ip().octets()).with_nested(NAT_PORTS, &port);
    Some(request.with_nested(DESTINATION_NAT, &translation))
}

fn tcp_tuple(from: SocketAddrV4, to: SocketAddrV4) -> Body {
    let addresses = Body::default().with(SOURCE, &from.ip().octets()).with(DESTINATION, &to.ip().octets());
    let transport = Body::default()
        .with(PROTOCOL, &[libc::IPPROTO_TCP as u8])
        .with(SOURCE_PORT, &from.port().to_be_bytes())
        .with(DESTINATION_PORT, &to.port().to_be_bytes());
    Body::default().with_nested(ADDRESSES, &addresses).with_nested(TRANSPORT, &transport)
}

/// The value of `PROTOCOL_INFO` for an entry that has not seen all packets of its connection.
fn liberal_tcp(state: Body) -> Body {
    Body::default().with_nested(TCP, &state.with(TCP_ORIGINAL_FLAGS, &BE_LIBERAL).with(TCP_REPLY_FLAGS, &BE_LIBERAL))
}
