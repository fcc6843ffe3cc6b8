//! The types that describe peers: the caller's settings, the device's state, and updates to the device.

use std::net::SocketAddr;
use std::time::SystemTime;

use ipnet::IpNet;

use crate::PublicKey;

/// The interval of the keepalives that hold a NAT's mapping open, in seconds. Linux expires a mapping without replies
/// after 30 s.
pub(crate) const KEEPALIVE_SECONDS: u16 = 25;

/// The UDP port at which a host relays, given the port of its tunnel.
pub fn relay_port(tunnel_port: u16) -> Option<u16> {
    tunnel_port.checked_add(1)
}

/// The UDP port of the VXLAN-GPE packets that hosts exchange inside the tunnel. It is the same on all hosts.
pub const VXLAN_PORT: u16 = 7403;

/// Another host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Identifies and authenticates the peer.
    pub public_key: PublicKey,
    /// The addresses at which the peer's tunnel listens, best first. If the list is empty, the peer must start the
    /// handshake or use a relay.
    pub endpoints: Vec<SocketAddr>,
    /// The subnets that are routed to the peer. The peer may send only from addresses in these subnets. If two peers
    /// list the same subnet, the first peer gets it.
    pub subnets: Vec<IpNet>,
    /// True if the cluster considers the peer down. Traffic still flows, but no other endpoints or relays are tried.
    pub is_down: bool,
    /// A number that changes when the peer's agent restarts. After a restart, the peer may have lost its sessions.
    pub boot: u64,
}

/// The state of the path to one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The peer.
    pub public_key: PublicKey,
    /// The address to which packets for the peer are currently sent.
    pub endpoint: Option<SocketAddr>,
    /// When the last handshake completed. Idle hosts do not repeat handshakes.
    pub last_handshake: Option<SystemTime>,
    /// The encrypted bytes received, including handshakes and keepalives.
    pub received_bytes: u64,
    /// The encrypted bytes sent, including handshakes and keepalives.
    pub sent_bytes: u64,
    /// The host that relays, or `None` on a direct path.
    pub relay: Option<PublicKey>,
    /// True if a router, and so possibly a NAT, lies between this host and the peer.
    pub is_remote: bool,
    /// False if several attempts in a row got no answer.
    pub is_answering: bool,
}

/// One peer as a device reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerState {
    pub(crate) endpoint: Option<SocketAddr>,
    pub(crate) subnets: Vec<IpNet>,
    pub(crate) has_keepalive: bool,
    pub(crate) last_handshake: Option<SystemTime>,
    pub(crate) received_bytes: u64,
    pub(crate) sent_bytes: u64,
}

/// A change to one peer of a device. The change adds the peer if the device does not have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerUpdate {
    pub(crate) public_key: PublicKey,
    pub(crate) action: Action,
    /// `None` keeps the endpoint.
    pub(crate) endpoint: Option<SocketAddr>,
    /// `None` keeps the subnets.
    pub(crate) subnets: Option<Vec<IpNet>>,
    pub(crate) has_keepalive: bool,
}

/// The action that the device takes for a peer, in addition to storing the peer's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Sends nothing.
    Configure,
    /// Sends a keepalive, after a handshake if there is no session.
    Call,
    /// Discards the sessions and counters, then starts a handshake. The update must include the endpoint and the
    /// subnets.
    Reset,
    /// Removes the peer.
    Remove,
}

/// Turns an IPv4 address that is mapped into IPv6 back into IPv4.
pub(crate) fn to_canonical(address: SocketAddr) -> SocketAddr {
    let ip = address.ip().to_canonical();
    if ip.is_ipv4() { SocketAddr::new(ip, address.port()) } else { address }
}
