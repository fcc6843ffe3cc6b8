//! Lists and deletes entries of the kernel's connection tracking.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use dunlin_netlink::{Attributes, Body, Socket};

const SUBSYSTEM: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8;
const GET: u16 = SUBSYSTEM | 1;
const DELETE: u16 = SUBSYSTEM | 2;
const HEADER_LENGTH: usize = 4;

// Attributes of an entry, from linux/netfilter/nfnetlink_conntrack.h.
const ORIGINAL_TUPLE: u16 = 1;
const REPLY_TUPLE: u16 = 2;
const STATUS: u16 = 3;
const MARK: u16 = 8;
const ID: u16 = 12;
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
/// The bit of `STATUS` that the first reply sets.
const SEEN_REPLY: u32 = 2;

/// A tracked connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flow<Address = IpAddr> {
    /// The IP protocol number.
    pub(crate) protocol: i32,
    /// The sender of the first packet.
    pub(crate) client: Address,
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
}

impl Flow {
    /// This connection, if it uses IPv4.
    pub(crate) const fn to_ipv4(self) -> Option<Flow<Ipv4Addr>> {
        let Self { protocol, client, target, port, server, server_port, mark, is_answered } = self;
        let (IpAddr::V4(client), IpAddr::V4(target), IpAddr::V4(server)) = (client, target, server) else {
            return None;
        };
        Some(Flow { protocol, client, target, port, server, server_port, mark, is_answered })
    }
}

/// Deletes the entries that `is_stale` selects.
pub(crate) fn delete_flows(socket: &mut Socket, is_stale: impl Fn(&Flow) -> bool) -> io::Result<()> {
    let requests = socket.list(GET, &Body::new(&[0; HEADER_LENGTH]), |body| {
        let entry = Attributes::after(HEADER_LENGTH, body);
        if is_stale(&parse(entry)?) { delete_request(*body.first()?, entry) } else { None }
    })?;
    for request in requests {
        match socket.request(DELETE, 0, &request) {
            // An entry may expire between the dump and the request.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn parse(entry: Attributes<'_>) -> Option<Flow> {
    let original = entry.get(ORIGINAL_TUPLE)?;
    let addresses = original.get(ADDRESSES)?;
    let transport = original.get(TRANSPORT)?;
    let reply = entry.get(REPLY_TUPLE)?;
    let source = |addresses: Attributes<'_>| addresses.address(SOURCE).or_else(|| addresses.address(SOURCE_V6));
    Some(Flow {
        protocol: u8::from_be_bytes(transport.bytes(PROTOCOL)?).into(),
        client: source(addresses)?,
        target: addresses.address(DESTINATION).or_else(|| addresses.address(DESTINATION_V6))?,
        port: transport.bytes(DESTINATION_PORT).map(u16::from_be_bytes),
        server: source(reply.get(ADDRESSES)?)?,
        server_port: reply.get(TRANSPORT)?.bytes(SOURCE_PORT).map(u16::from_be_bytes),
        mark: entry.bytes(MARK).map_or(0, u32::from_be_bytes),
        is_answered: entry.bytes(STATUS).is_none_or(|status| u32::from_be_bytes(status) & SEEN_REPLY != 0),
    })
}

/// Builds the request that deletes this entry. The request must include a tuple, or the kernel deletes all entries.
fn delete_request(family: u8, entry: Attributes<'_>) -> Option<Body> {
    let mut request =
        Body::new(&[family, 0, 0, 0]).with_nested(ORIGINAL_TUPLE, &Body::new(entry.get(ORIGINAL_TUPLE)?.0));
    for kind in [ID, ZONE] {
        if let Some(value) = entry.get(kind) {
            request = request.with(kind, value.0);
        }
    }
    Some(request)
}
