//! The fallback to the service network's tunnel, for peers at other sites (`docs/src/design/sites.md`).
//!
//! Every packet goes to the peer's direct address. While that is silent, a copy goes to the peer's pool address, and
//! the receiver drops the later of the two as a replay. So trying either path loses no packet.
//!
//! A sender of copies adds an empty packet now and then, which the receiver does not pass on. On the direct path, it
//! proves that path even if the copies always arrive first. In the tunnel, it asks the peer for copies too, because the
//! direct path may work one way.
//!
//! A pool address never enters the rest of the [`Book`](crate::book::Book), so nobody mistakes it for a host's address.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use dunlin_gossip::id::NodeId;
use parking_lot::Mutex;

use crate::congestion;
use crate::conn::Conn;
use crate::endpoint::{Inner, Net};

/// The direct path is silent after this many packets without one in return. An acknowledgement gets no answer, so two
/// in a row are normal.
const MAX_UNANSWERED: u32 = 2;
/// One in this many copies comes with empty packets.
const COPIES_PER_TRIAL: u32 = 4;
/// The copies that one request of the peer asks for.
const COPIES_PER_REQUEST: u32 = 2 * COPIES_PER_TRIAL;
/// How long a dial waits for the likelier path before it tries the other too. RFC 8305 recommends this value.
const HEAD_START: Duration = Duration::from_millis(250);

/// Where a peer is, in a cluster with several sites.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerLocation {
    /// True if the peer is at another site.
    pub is_apart: bool,
    /// The peer's address inside the tunnel. `None` if it is not in the service network.
    pub pool_address: Option<SocketAddr>,
    /// True if this host sends packets for `pool_address` into the tunnel.
    pub is_routed: bool,
}

/// The datagrams to send in addition to a packet on the direct path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Extras {
    /// The destination of the packet's copy.
    pool_address: SocketAddr,
    /// True to send an empty packet on the direct path.
    has_trial: bool,
    /// True to send an empty packet through the tunnel.
    has_request: bool,
}

/// The state of the two paths to one peer.
#[derive(Debug)]
struct Fallback {
    location: PeerLocation,
    /// The packets sent since the last direct one arrived.
    unanswered: u32,
    /// The copies that the peer has asked for and not got yet.
    requested: u32,
    copies: u32,
    /// True if the peer has been heard through the tunnel while the direct path was silent, and not directly since.
    is_in_use: bool,
}

impl Fallback {
    const fn new(location: PeerLocation) -> Self {
        Self { location, unanswered: 0, requested: 0, copies: 0, is_in_use: false }
    }

    const fn is_direct_silent(&self) -> bool {
        self.unanswered > MAX_UNANSWERED
    }

    /// The peer's pool address, if this node may turn to it unasked.
    fn usable_address(&self) -> Option<SocketAddr> {
        if self.location.is_apart && self.location.is_routed { self.location.pool_address } else { None }
    }

    /// Counts an outgoing packet.
    fn record_sent(&mut self) -> Option<Extras> {
        self.unanswered = self.unanswered.saturating_add(1);
        let needs_tunnel = self.is_direct_silent() && self.usable_address().is_some();
        if !needs_tunnel && self.requested == 0 {
            self.copies = 0;
            return None;
        }
        let has_trial = self.copies.is_multiple_of(COPIES_PER_TRIAL);
        self.copies = self.copies.wrapping_add(1);
        self.requested = self.requested.saturating_sub(1);
        Some(Extras { pool_address: self.location.pool_address?, has_trial, has_request: has_trial && needs_tunnel })
    }

    /// Records authentic traffic. True if it came through the tunnel.
    fn record_received(&mut self, from: SocketAddr, is_empty: bool) -> bool {
        if self.location.pool_address.is_none_or(|address| address.ip() != from.ip()) {
            self.unanswered = 0;
            self.is_in_use = false;
            return false;
        }
        // The peer may advertise a router's port, which differs from its own.
        self.location.pool_address = Some(from);
        self.is_in_use |= self.is_direct_silent();
        if is_empty {
            self.requested = COPIES_PER_REQUEST;
        }
        true
    }
}

/// The fallbacks of all peers. A cluster on one LAN has none.
#[derive(Debug, Default)]
pub(crate) struct Fallbacks(Mutex<HashMap<NodeId, Fallback>>);

impl Fallbacks {
    fn set_locations(&self, locations: &BTreeMap<NodeId, PeerLocation>) {
        let mut peers = self.0.lock();
        peers.retain(|node, _| locations.contains_key(node));
        for (node, location) in locations {
            peers.entry(*node).or_insert_with(|| Fallback::new(*location)).location = *location;
        }
    }

    /// Records authentic traffic from `node`, which may be an empty packet. True if it came through the tunnel.
    pub(crate) fn record_received(&self, node: NodeId, from: SocketAddr, is_empty: bool) -> bool {
        self.0.lock().get_mut(&node).is_some_and(|peer| peer.record_received(from, is_empty))
    }

    /// The address at which a dial may try the tunnel.
    pub(crate) fn dial_address(&self, node: NodeId) -> Option<SocketAddr> {
        self.0.lock().get(&node)?.usable_address()
    }

    /// True if only the tunnel is known to reach the node.
    pub(crate) fn is_in_use(&self, node: NodeId) -> bool {
        self.0.lock().get(&node).is_some_and(|peer| peer.is_in_use)
    }

    /// Returns the nodes whose agents have stopped, given a refusal from `at` and the nodes with that direct address.
    ///
    /// Only the path in use counts. Another machine at this site may have the private address of a peer.
    pub(crate) fn attribute_refusal(&self, at: SocketAddr, mut direct: Vec<NodeId>) -> Vec<NodeId> {
        for (node, peer) in self.0.lock().iter().filter(|(_, peer)| peer.is_in_use) {
            direct.retain(|other| other != node);
            if peer.location.pool_address == Some(at) {
                direct.push(*node);
            }
        }
        direct
    }
}

impl Net {
    /// Replaces the locations of all peers. A peer without a location has no fallback, and its transfers do not yield.
    pub fn set_locations(&self, locations: &BTreeMap<NodeId, PeerLocation>) {
        let book = &self.inner.book;
        book.fallbacks.set_locations(locations);
        // A peer may have sent through the tunnel before this node knew its pool address.
        for (node, location) in locations {
            if let Some(address) = location.pool_address {
                book.forget_source(*node, address.ip());
            }
        }
    }
}

impl Inner {
    /// Sends a sealed packet to the address `direct`, and through the tunnel too if that is needed.
    pub(crate) fn send_sealed(&self, to: NodeId, direct: SocketAddr, datagram: Vec<u8>) {
        let extras = self.book.fallbacks.0.lock().get_mut(&to).and_then(Fallback::record_sent);
        let Some(extras) = extras else { return self.socket.send_packet(direct, datagram) };
        self.socket.send_packet(direct, datagram.clone());
        // The request precedes the copy, so that the answer to this packet is copied too.
        if extras.has_request {
            self.send_empty(to, extras.pool_address);
        }
        self.socket.send_packet(extras.pool_address, datagram);
        if extras.has_trial {
            self.send_empty(to, direct);
        }
    }

    fn send_empty(&self, to: NodeId, address: SocketAddr) {
        let sealed = self.packets.sealer.lock().seal(to, &[]);
        match sealed {
            Ok(datagram) => self.socket.send_packet(address, datagram),
            Err(why) => tracing::debug!(%to, %why, "an empty packet was not sent"),
        }
    }

    /// Makes a connection that carries requests yield to other traffic, if its peer is at another site.
    pub(crate) fn yield_if_apart(&self, conn: &Conn) {
        let is_apart = self.book.fallbacks.0.lock().get(&conn.peer).is_some_and(|peer| peer.location.is_apart);
        if is_apart {
            congestion::yield_to_other_traffic(&conn.quinn);
        }
    }
}

/// Returns the first success of two dials, or the reasons of both failures. The second starts once the first has failed
/// or has had its head start.
pub(crate) async fn race<T>(
    first: impl Future<Output = Result<T, Vec<String>>>,
    second: impl Future<Output = Result<T, Vec<String>>>,
) -> Result<T, Vec<String>> {
    let mut first = pin!(first);
    let mut second = pin!(second);
    let early = tokio::time::timeout(HEAD_START, first.as_mut()).await;
    let (outcome, is_first_done) = match early {
        Ok(outcome) => (outcome, true),
        Err(_) => tokio::select! {
            outcome = first.as_mut() => (outcome, true),
            outcome = second.as_mut() => (outcome, false),
        },
    };
    let reasons = match outcome {
        Ok(connection) => return Ok(connection),
        Err(reasons) => reasons,
    };
    let other = if is_first_done { second.await } else { first.await };
    other.map_err(|more| [reasons, more].concat())
}

#[cfg(test)]
mod tests;
