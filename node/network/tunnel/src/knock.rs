//! Asks from a fresh port whether strangers reach a host's relay.
//!
//! Many routers admit anybody at a port from which a host has sent. A relay sends nothing to another site before that
//! has reached it, so only a router that forwards its port lets a knock in.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

/// No message of WireGuard begins with this text.
pub(crate) const KNOCK: &[u8] = b"dunlin relay?";
/// The reply is no longer than the knock, and is no knock itself.
pub(crate) const REPLY: &[u8] = b"dunlin relay!";
const TRIES: usize = 3;
/// The wait for each reply. A guess; a late reply counts for the next try.
const WAIT: Duration = Duration::from_millis(300);

/// True if a relay at this address replies. Blocks for up to a second.
///
/// # Errors
/// If no socket can be opened, or this host has no route to the relay.
pub fn knock(relay: SocketAddr) -> io::Result<bool> {
    let any: IpAddr = if relay.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(relay)?;
    socket.set_read_timeout(Some(WAIT))?;
    let mut reply = [0; REPLY.len() + 1];
    for _ in 0..TRIES {
        // Either call may report that the port is closed.
        if socket.send(KNOCK).and_then(|_| socket.recv(&mut reply)).is_ok_and(|length| reply[..length] == *REPLY) {
            return Ok(true);
        }
    }
    Ok(false)
}
