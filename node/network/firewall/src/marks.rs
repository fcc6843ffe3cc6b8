//! The packet and connection marks of cluster ports.
//!
//! The top byte tells them from other programs' marks. The low 16 bits hold a host's number. The bits in between stay
//! free for Tailscale, which sets them on forwarded packets.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

/// Marks a connection to a cluster port. The proxy's sockets carry it too, so that they may reach any container.
pub const CLUSTER_PORT: u32 = 0xd000_0000;
/// Marks a connection to a cluster port whose client is neither a node nor a container, unless it is [`WRAPPED`].
pub(crate) const FROM_OUTSIDE: u32 = CLUSTER_PORT | 1;
/// The bits that [`CLUSTER_PORT`] and [`WRAPPED`] have in common.
pub(crate) const CLUSTER_PORT_MASK: u32 = 0xfe00_0000;
/// Marks a connection to a cluster port that travels in VXLAN.
pub(crate) const WRAPPED: u32 = 0xd100_0000;
pub(crate) const WRAPPED_MASK: u32 = 0xff00_0000;
/// The bits that hold the number of the other host of a wrapped connection.
pub(crate) const HOST_MASK: u32 = 0xffff;

/// The DSCP of the queries that dunlin's DNS forwards. Unlike a mark, it reaches the other host.
pub const FORWARDED_DSCP: u8 = 7;

/// The mark of connections that are wrapped between this host and the host with the pool address `host`.
///
/// A host's number is the position of its subnet in the pool, so it outlives the agent as the connections do.
pub(crate) fn wrapped_with(pool: Ipv4Net, host: Ipv4Addr) -> u32 {
    WRAPPED | (host.to_bits() & pool.hostmask().to_bits()) >> 8 & HOST_MASK
}

pub(crate) const fn is_wrapped(mark: u32) -> bool {
    mark & WRAPPED_MASK == WRAPPED
}
