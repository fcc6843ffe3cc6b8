//! Lists and deletes entries of the kernel's connection tracking.

use std::io;
use std::net::Ipv4Addr;

use dunlin_netlink::{Attributes, Body, Socket};

const SUBSYSTEM: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8;
const GET: u16 = SUBSYSTEM | 1;
const DELETE: u16 = SUBSYSTEM | 2;
const HEADER: [u8; 4] = [libc::AF_INET as u8, 0, 0, 0];

// Attributes of an entry, from linux/netfilter/nfnetlink_conntrack.h.
const ORIGINAL_TUPLE: u16 = 1;
const REPLY_TUPLE: u16 = 2;
const ID: u16 = 12;
const ZONE: u16 = 18;
// Attributes of a tuple.
const ADDRESSES: u16 = 1;
const TRANSPORT: u16 = 2;
// Attributes nested in `ADDRESSES`.
const SOURCE: u16 = 1;
const DESTINATION: u16 = 2;
// Attributes nested in `TRANSPORT`.
const PROTOCOL: u16 = 1;
const DESTINATION_PORT: u16 = 3;

/// A tracked IPv4 connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flow {
    /// The IP protocol number.
    pub(crate) protocol: i32,
    /// The sender of the first packet.
    pub(crate) client: Ipv4Addr,
    /// The address that the client sends to.
    pub(crate) target: Ipv4Addr,
    /// The port that the client sends to; none for ICMP.
    pub(crate) port: Option<u16>,
    /// The address that receives the packets. It differs from `target` if destination NAT applies.
    pub(crate) server: Ipv4Addr,
}

/// Deletes the entries that `is_stale` selects.
pub(crate) fn delete_flows(socket: &mut Socket, is_stale: impl Fn(&Flow) -> bool) -> io::Result<()> {
    let requests = socket.list(GET, &Body::new(&HEADER), |body| {
        let entry = Attributes::after(HEADER.len(), body);
        if is_stale(&parse(entry)?) { delete_request(entry) } else { None }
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
    Some(Flow {
        protocol: u8::from_be_bytes(transport.bytes(PROTOCOL)?).into(),
        client: addresses.bytes::<4>(SOURCE)?.into(),
        target: addresses.bytes::<4>(DESTINATION)?.into(),
        port: transport.bytes(DESTINATION_PORT).map(u16::from_be_bytes),
        server: entry.get(REPLY_TUPLE)?.get(ADDRESSES)?.bytes::<4>(SOURCE)?.into(),
    })
}

/// Builds the request that deletes this entry. The request must include a tuple, or the kernel deletes all entries.
fn delete_request(entry: Attributes<'_>) -> Option<Body> {
    let mut request = Body::new(&HEADER).with_nested(ORIGINAL_TUPLE, &Body::new(entry.get(ORIGINAL_TUPLE)?.0));
    for kind in [ID, ZONE] {
        if let Some(value) = entry.get(kind) {
            request = request.with(kind, value.0);
        }
    }
    Some(request)
}
