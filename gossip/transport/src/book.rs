//! The peer book: the admitted nodes, their keys and their addresses.
//!
//! The book mirrors the roster through [`PeerChange`](dunlin_gossip::contract::PeerChange). It decides only which
//! address of a peer to use: the source of the newest authentic packet, or else each address in turn until one replies.
//! A peer at another site also has a [fallback](crate::fallback) through the tunnel.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::RosterEntry;
use parking_lot::{Mutex, RwLock};

use crate::anchor::Anchor;
use crate::fallback::Fallbacks;
use crate::keys::{KeyError, certificate_key, node_id};

/// Unanswered packets before the next address is tried. Applies only while `is_settled` is false.
const MAX_UNANSWERED: u32 = 4;

/// Why a roster entry was rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BookError {
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("its certificate belongs to another node")]
    OtherNode,
}

#[derive(Debug)]
struct Peer {
    public_key: Vec<u8>,
    seal_key: [u8; 32],
    /// The addresses from the roster or the node's header.
    known: Vec<SocketAddr>,
    /// The source of the last packet, if it is not in `known`. The host has moved, or NAT assigned a port that stops
    /// working after an idle period.
    observed: Option<SocketAddr>,
    current: Option<SocketAddr>,
    /// True if authentic traffic came from `current`.
    proven: bool,
    unanswered: u32,
    refused: usize,
    /// The time and the source of its newest packet.
    last_packet: Mutex<Option<(Instant, SocketAddr)>>,
}

impl Peer {
    fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.known.iter().copied().chain(self.observed)
    }

    /// True if the current address is confirmed or is the only one. Only traffic from another address then changes it.
    fn is_settled(&self) -> bool {
        self.proven && self.observed.is_none() || self.addresses().count() < 2
    }

    fn rotate(&mut self) {
        let next = self.addresses().skip_while(|a| Some(*a) != self.current).nth(1);
        self.current = next.or_else(|| self.addresses().next());
        self.proven = false;
        self.unanswered = 0;
    }
}

/// The admitted peers and the trusted CAs.
#[derive(Debug)]
pub(crate) struct Book {
    anchor: RwLock<Arc<Anchor>>,
    /// Members whose certificate this node rejected. `take_stale` clears an entry.
    stale: Mutex<HashSet<NodeId>>,
    peers: RwLock<HashMap<NodeId, Peer>>,
    /// Removed nodes, kept so that they can be notified of their removal.
    removed: RwLock<HashSet<NodeId>>,
    /// Forgotten nodes. They may open a link to learn that they were forgotten, and do nothing else.
    forgotten: RwLock<HashSet<NodeId>>,
    pub(crate) fallbacks: Fallbacks,
}

/// The roster status of a certificate's owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PeerStatus {
    /// The node is a member.
    Admitted(NodeId),
    /// The node was removed.
    Removed(NodeId),
    /// The node was forgotten.
    Forgotten(NodeId),
    /// The local roster does not list the node, or not yet.
    Unknown(NodeId),
}

impl Book {
    pub(crate) fn new(anchor: Anchor) -> Self {
        let anchor = RwLock::new(Arc::new(anchor));
        let stale = Mutex::default();
        let peers = RwLock::default();
        let removed = RwLock::default();
        let forgotten = RwLock::default();
        Self { anchor, stale, peers, removed, forgotten, fallbacks: Fallbacks::default() }
    }

    pub(crate) fn anchor(&self) -> Arc<Anchor> {
        Arc::clone(&self.anchor.read())
    }

    pub(crate) fn trust(&self, anchor: Anchor) {
        *self.anchor.write() = Arc::new(anchor);
    }

    /// Records that a member's certificate was rejected. Either its credentials or this node's are stale.
    pub(crate) fn mark_stale(&self, node: NodeId) {
        self.stale.lock().insert(node);
    }

    /// True if the node's certificate was rejected since the last call.
    pub(crate) fn take_stale(&self, node: NodeId) -> bool {
        self.stale.lock().remove(&node)
    }

    fn read<T>(&self, f: impl FnOnce(&HashMap<NodeId, Peer>) -> T) -> T {
        f(&self.peers.read())
    }

    fn write<T>(&self, f: impl FnOnce(&mut HashMap<NodeId, Peer>) -> T) -> T {
        f(&mut self.peers.write())
    }

    fn is_forgotten(&self, node: NodeId) -> bool {
        self.forgotten.read().contains(&node)
    }

    /// Adds or updates a peer. The entry's certificate only identifies the admitted key and is not verified: it dates
    /// from the admission, so it may have been renewed and its CA retired.
    pub(crate) fn admit(&self, entry: &RosterEntry, addresses: &[SocketAddr]) -> Result<(), BookError> {
        let public_key = certificate_key(&entry.certificate)?;
        if node_id(&public_key) != entry.node {
            return Err(BookError::OtherNode);
        }
        let known: Vec<SocketAddr> = if addresses.is_empty() { &entry.addresses } else { addresses }.to_vec();
        self.forgotten.write().remove(&entry.node);
        self.write(|peers| {
            let peer = peers.entry(entry.node).or_insert_with(|| Peer {
                public_key: Vec::new(),
                seal_key: entry.seal_key,
                known: Vec::new(),
                observed: None,
                current: None,
                proven: false,
                unanswered: 0,
                refused: 0,
                last_packet: Mutex::default(),
            });
            peer.public_key = public_key;
            peer.seal_key = entry.seal_key;
            if peer.known != known {
                if peer.current.is_none_or(|c| !known.contains(&c)) {
                    peer.current = known.first().copied();
                    peer.proven = false;
                }
                peer.known = known;
                peer.observed = None;
            }
        });
        Ok(())
    }

    pub(crate) fn remove(&self, node: NodeId) {
        self.removed.write().insert(node);
        self.write(|peers| peers.remove(&node));
        self.forgotten.write().remove(&node);
    }

    /// Marks a node as forgotten: it is no longer a member, but its key is still recognized.
    pub(crate) fn forget(&self, node: NodeId) {
        self.write(|peers| peers.remove(&node));
        self.forgotten.write().insert(node);
    }

    /// The roster status of the owner of `public_key`.
    pub(crate) fn status(&self, public_key: &[u8]) -> PeerStatus {
        let node = node_id(public_key);
        if self.read(|peers| peers.get(&node).is_some_and(|p| p.public_key == public_key)) {
            PeerStatus::Admitted(node)
        } else if self.removed.read().contains(&node) {
            PeerStatus::Removed(node)
        } else if self.is_forgotten(node) {
            PeerStatus::Forgotten(node)
        } else {
            PeerStatus::Unknown(node)
        }
    }

    /// The owner of `public_key`, if it may connect. A forgotten node may connect to learn that it was forgotten.
    pub(crate) fn allowed_peer(&self, public_key: &[u8]) -> Option<NodeId> {
        match self.status(public_key) {
            PeerStatus::Admitted(node) | PeerStatus::Forgotten(node) => Some(node),
            PeerStatus::Removed(_) | PeerStatus::Unknown(_) => None,
        }
    }

    /// True if the node may open a link.
    pub(crate) fn may_link(&self, node: NodeId) -> bool {
        self.contains(node) || self.is_forgotten(node)
    }

    /// True if the roster admits the node.
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.read(|peers| peers.contains_key(&node))
    }

    /// A member's public key.
    pub(crate) fn public_key(&self, node: NodeId) -> Option<Vec<u8>> {
        self.read(|peers| peers.get(&node).map(|peer| peer.public_key.clone()))
    }

    /// The address for the next packet. Switches to the next address if the current one does not reply.
    pub(crate) fn packet_address(&self, node: NodeId) -> Option<SocketAddr> {
        let (current, settled) = self.read(|peers| {
            let peer = peers.get(&node)?;
            Some((peer.current, peer.is_settled()))
        })?;
        if settled {
            return current;
        }
        self.write(|peers| {
            let peer = peers.get_mut(&node)?;
            peer.unanswered += 1;
            if peer.unanswered > MAX_UNANSWERED {
                peer.rotate();
            }
            peer.current
        })
    }

    /// The addresses to dial: the current one first, then the others in order.
    pub(crate) fn dial_addresses(&self, node: NodeId) -> Option<Vec<SocketAddr>> {
        self.read(|peers| {
            let peer = peers.get(&node)?;
            let others = peer.addresses().filter(|a| Some(*a) != peer.current);
            Some(peer.current.into_iter().chain(others).collect())
        })
    }

    /// Records the newest packet of `node`. It must not have come through the tunnel.
    pub(crate) fn record_packet(&self, node: NodeId, from: SocketAddr) {
        self.read(|peers| {
            if let Some(peer) = peers.get(&node) {
                *peer.last_packet.lock() = Some((Instant::now(), from));
            }
        });
        self.record_source(node, from);
    }

    /// The time and the source of a member's newest packet.
    pub(crate) fn last_packet(&self, node: NodeId) -> Option<(Instant, SocketAddr)> {
        self.read(|peers| *peers.get(&node)?.last_packet.lock())
    }

    /// Records that authentic, non-replayed traffic from `node` came from `from`.
    pub(crate) fn record_source(&self, node: NodeId, from: SocketAddr) {
        if self.fallbacks.record_received(node, from, false) {
            return;
        }
        let same = |p: &Peer| p.proven && p.current == Some(from) && p.unanswered == 0 && p.refused == 0;
        if self.read(|peers| peers.get(&node).is_none_or(same)) {
            return;
        }
        self.write(|peers| {
            if let Some(peer) = peers.get_mut(&node) {
                peer.current = Some(from);
                peer.proven = true;
                peer.unanswered = 0;
                peer.refused = 0;
                peer.observed = Some(from).filter(|from| !peer.known.contains(from));
            }
        });
    }

    /// Forgets that traffic of `node` came from `source`, unless the node advertises that address.
    pub(crate) fn forget_source(&self, node: NodeId, source: IpAddr) {
        self.write(|peers| {
            if let Some(peer) = peers.get_mut(&node)
                && peer.observed.is_some_and(|observed| observed.ip() == source)
            {
                peer.observed = None;
                peer.current = peer.known.first().copied();
                peer.proven = false;
                peer.last_packet = Mutex::default();
            }
        });
    }

    /// Records a refusal from `at`. Returns the nodes that currently use this address and have no other left to try.
    pub(crate) fn record_refusal(&self, at: SocketAddr) -> Vec<NodeId> {
        let concerned: Vec<NodeId> =
            self.read(|peers| peers.iter().filter(|(_, p)| p.current == Some(at)).map(|(n, _)| *n).collect());
        if concerned.is_empty() {
            return concerned;
        }
        self.write(|peers| {
            let mut gone = concerned;
            gone.retain(|node| {
                let Some(peer) = peers.get_mut(node) else { return false };
                peer.refused += 1;
                let nowhere_else = peer.is_settled() || peer.refused >= peer.addresses().count();
                if !peer.is_settled() {
                    peer.rotate();
                }
                nowhere_else
            });
            gone
        })
    }
}
