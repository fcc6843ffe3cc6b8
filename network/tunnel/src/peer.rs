//! Peers as the caller names them, and as a device holds them.

use std::net::SocketAddr;
use std::time::SystemTime;

use ipnet::IpNet;

use crate::PublicKey;

/// Seconds between keepalives that hold a NAT's mapping open. Linux forgets an unanswered one after 30 s.
pub(crate) const KEEPALIVE_SECONDS: u16 = 25;

/// The UDP port at which a host relays, given the port of its tunnel.
pub fn relay_port(tunnel_port: u16) -> Option<u16> {
    tunnel_port.checked_add(1)
}

/// Another host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Identifies and authenticates the peer.
    pub public_key: PublicKey,
    /// Where its tunnel listens, best first. Without any, the peer has to call this host or use a relay.
    pub endpoints: Vec<SocketAddr>,
    /// Packets to these subnets go to the peer, and it may send only from them. If two peers name one subnet, the
    /// first gets it.
    pub subnets: Vec<IpNet>,
    /// True if the cluster considers the peer down. Traffic still flows, but no other path to it is searched.
    pub is_down: bool,
    /// Any number that changes when the peer's agent restarts. The peer may have lost its sessions then.
    pub boot: u64,
}

/// The state of the path to one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The peer.
    pub public_key: PublicKey,
    /// Where packets for it are sent now.
    pub endpoint: Option<SocketAddr>,
    /// When the last handshake completed. An idle pair of hosts makes none.
    pub last_handshake: Option<SystemTime>,
    /// Encrypted bytes, with handshakes and keepalives.
    pub received_bytes: u64,
    /// Encrypted bytes, with handshakes and keepalives.
    pub sent_bytes: u64,
    /// The host that relays, or `None` on a direct path.
    pub relay: Option<PublicKey>,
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

/// A change to one peer of a device. It adds the peer if the device lacks it.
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

/// An action of a device on a peer besides storing its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Sends nothing.
    Configure,
    /// Sends a keepalive, after a handshake if there is no session.
    Call,
    /// Forgets sessions and counters, then calls. The update must name the endpoint and the subnets.
    Reset,
    /// Forgets the peer.
    Remove,
}

/// Turns an IPv4 address that is mapped into IPv6 back into IPv4.
pub(crate) fn to_canonical(address: SocketAddr) -> SocketAddr {
    let ip = address.ip().to_canonical();
    if ip.is_ipv4() { SocketAddr::new(ip, address.port()) } else { address }
}
