//! Network errors. The messages suggest a remedy where there is one.

use std::io;
use std::net::SocketAddr;

use dunlin_gossip::id::NodeId;

/// A network error.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// Another socket is bound to the address.
    #[error("{0} is in use; is another agent running on this host? choose another port with --bind")]
    AddressInUse(SocketAddr),
    /// The address does not belong to this host.
    #[error("{0} is not an address of this host; choose one with --bind (0.0.0.0 for all)")]
    NotOurAddress(SocketAddr),
    /// The operating system failed to open the socket.
    #[error("cannot open UDP {address}: {source}")]
    Socket {
        /// The address to bind.
        address: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// The keys or certificates are unusable.
    #[error("the keys of this node are unusable: {0}; restore the data directory's keys folder")]
    Keys(String),
    /// The peer is not in the roster, or has no address.
    #[error("node {0} is not in this node's roster")]
    UnknownPeer(NodeId),
    /// No address of the peer replied.
    #[error("node {node} cannot be reached: {why}")]
    Unreachable {
        /// The peer.
        node: NodeId,
        /// The error for each address.
        why: String,
    },
    /// A request header exceeds the size limit.
    #[error("the request header has {found} bytes; the limit is {max}")]
    HeaderTooLarge {
        /// The limit in bytes.
        max: usize,
        /// The header's size in bytes.
        found: usize,
    },
    /// The network was closed.
    #[error("the network is closed")]
    Closed,
}

impl NetError {
    pub(crate) fn bind(address: SocketAddr, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::AddrInUse => Self::AddressInUse(address),
            io::ErrorKind::AddrNotAvailable => Self::NotOurAddress(address),
            _ => Self::Socket { address, source },
        }
    }
}
