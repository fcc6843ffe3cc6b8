//! The paths to peers: addresses, round-trip times, packet loss and queued bytes. They are for display; no decision may
//! use them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_gossip::id::NodeId;

use crate::endpoint::Net;
use crate::link::Link;

/// Totals across connections since the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PathStats {
    /// QUIC packets sent.
    pub packets_sent: u64,
    /// Packets considered lost. Their content was retransmitted.
    pub packets_lost: u64,
    /// Bytes in the lost packets.
    pub bytes_lost: u64,
    /// How often a connection reduced its sending rate.
    pub congestion_events: u64,
}

impl PathStats {
    pub(crate) fn count(&mut self, connection: &quinn::Connection) {
        let path = connection.stats().path;
        self.packets_sent += path.sent_packets;
        self.packets_lost += path.lost_packets;
        self.bytes_lost += path.lost_bytes;
        self.congestion_events += path.congestion_events;
    }
}

/// The QUIC statistics of all links.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QuicStats {
    /// Totals of all connections, including closed ones.
    pub paths: PathStats,
    /// The smoothed round-trip time to each linked peer.
    pub rtt: BTreeMap<NodeId, Duration>,
    /// Bytes queued on links and not written yet.
    pub queued_bytes: usize,
}

impl Net {
    /// The address at which a member is tried first.
    #[must_use]
    pub fn address_of(&self, peer: NodeId) -> Option<SocketAddr> {
        self.inner.book.dial_addresses(peer)?.first().copied()
    }

    /// The current QUIC statistics.
    #[must_use]
    pub fn quic_stats(&self) -> QuicStats {
        let tables = self.inner.tables.lock();
        let mut paths = tables.closed;
        tables.connections.values().for_each(|conn| paths.count(&conn.quinn));
        let links: Vec<Arc<Link>> = tables.links.values().map(Arc::clone).collect();
        drop(tables);
        let rtt = links.iter().map(|link| (link.conn.peer, link.conn.quinn.rtt())).collect();
        QuicStats { paths, rtt, queued_bytes: links.iter().map(|link| link.queued_bytes()).sum() }
    }
}
