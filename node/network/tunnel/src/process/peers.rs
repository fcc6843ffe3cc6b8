//! The peers of one key pair: their sessions, endpoints and subnets. boringtun does the handshakes and the encryption.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use boringtun::noise::errors::WireGuardError;
use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Packet, Tunn, TunnResult};
use boringtun::x25519;
use ipnet::IpNet;

use super::socket::{Endpoint, Outbox};
use crate::key::random_bytes;
use crate::peer::{Action, KEEPALIVE_SECONDS, PeerState, PeerUpdate};
use crate::{PrivateKey, PublicKey};

/// Beyond this many handshake messages a second, senders must first prove their address with a cookie.
const HANDSHAKES_PER_SECOND: u64 = 1_000;
/// If this host sends nothing for this long after receiving data, it sends a keepalive.
const PASSIVE_KEEPALIVE: Duration = Duration::from_secs(10);
/// boringtun numbers a peer's sessions in the low byte of their index. The rest of the index is the peer's id.
const SESSION_BITS: u32 = 8;

/// The result of handling a received datagram.
pub(super) enum Received<'a> {
    /// An IP packet from a source address that its peer may use.
    Packet(&'a [u8]),
    /// A keepalive from this peer.
    Keepalive(PublicKey),
    /// A handshake message, or a datagram that was dropped.
    Nothing,
}

/// The state that all peers share.
struct Identity {
    key: PrivateKey,
    public_key: x25519::PublicKey,
    /// A rate limiter without a limit, for each peer's sessions. `Peers::limiter` has already counted their messages.
    unlimited: Arc<RateLimiter>,
}

pub(super) struct Peers {
    identity: Arc<Identity>,
    limiter: RateLimiter,
    by_id: BTreeMap<u32, Peer>,
    ids: BTreeMap<PublicKey, u32>,
    subnets: SubnetTable,
    pub(super) received_packets: u64,
}

impl Peers {
    pub(super) fn new(key: PrivateKey) -> Self {
        let public_key = x25519::PublicKey::from(&key.0);
        let unlimited = Arc::new(RateLimiter::new(&public_key, u64::MAX));
        Self {
            identity: Arc::new(Identity { key, public_key, unlimited }),
            limiter: RateLimiter::new(&public_key, HANDSHAKES_PER_SECOND),
            by_id: BTreeMap::new(),
            ids: BTreeMap::new(),
            subnets: SubnetTable::default(),
            received_packets: 0,
        }
    }

    pub(super) fn public_key(&self) -> PublicKey {
        PublicKey(self.identity.public_key.to_bytes())
    }

    pub(super) fn list(&self) -> impl Iterator<Item = (PublicKey, PeerState)> {
        self.by_id.values().map(|peer| {
            let state = PeerState {
                endpoint: peer.endpoint.map(|endpoint| endpoint.remote),
                subnets: peer
                    .subnets
                    .iter()
                    .copied()
                    .filter(|net| self.subnets.owners.get(net) == Some(&peer.id))
                    .collect(),
                has_keepalive: peer.has_keepalive,
                last_handshake: peer.last_handshake,
                received_bytes: peer.received_bytes,
                sent_bytes: peer.sent_bytes,
            };
            (peer.public_key, state)
        })
    }

    pub(super) fn update(&mut self, now: Instant, update: PeerUpdate, outbox: &mut Outbox) -> io::Result<()> {
        let key = update.public_key;
        if update.action == Action::Remove {
            if let Some(peer) = self.ids.remove(&key).and_then(|id| self.by_id.remove(&id)) {
                self.subnets.replace(peer.id, &peer.subnets, &[]);
            }
            return Ok(());
        }
        let id = self.ids.get(&key).copied().map_or_else(|| self.draw_id(), Ok)?;
        self.ids.insert(key, id);
        let peer = self.by_id.entry(id).or_insert_with(|| Peer::new(now, id, key, self.identity.clone()));
        if let Some(subnets) = update.subnets {
            self.subnets.replace(id, &peer.subnets, &subnets);
            peer.subnets = subnets;
        }
        peer.endpoint = update.endpoint.map(|remote| Endpoint { remote, local: None }).or(peer.endpoint);
        peer.has_keepalive = update.has_keepalive;
        match update.action {
            Action::Call => peer.send(now, &[], outbox),
            Action::Reset => peer.reset(now, outbox),
            Action::Configure | Action::Remove => {}
        }
        Ok(())
    }

    /// The peer whose subnets hold the packet's destination.
    pub(super) fn route(&mut self, packet: &[u8]) -> Option<&mut Peer> {
        self.by_id.get_mut(&self.subnets.find(Tunn::dst_address(packet)?)?)
    }

    pub(super) fn find(&mut self, key: &PublicKey) -> Option<&mut Peer> {
        self.by_id.get_mut(self.ids.get(key)?)
    }

    /// Handles one datagram from any sender. `buffer` must be at least as large as any datagram.
    pub(super) fn receive<'a>(
        &mut self,
        now: Instant,
        from: Endpoint,
        datagram: &[u8],
        buffer: &'a mut [u8],
        outbox: &mut Outbox,
    ) -> Received<'a> {
        let message = match self.limiter.verify_packet(Some(from.remote.ip()), datagram, buffer) {
            Ok(message) => message,
            Err(TunnResult::WriteToNetwork(cookie)) => {
                outbox.push(cookie, from);
                return Received::Nothing;
            }
            Err(_) => return Received::Nothing,
        };
        let Some(peer) = self.find_sender(&message).and_then(|id| self.by_id.get_mut(&id)) else {
            return Received::Nothing;
        };
        let (packet, source) = match peer.sessions().decapsulate(Some(from.remote.ip()), datagram, buffer) {
            TunnResult::Err(_) => return Received::Nothing,
            // A cookie is not authenticated by the peer's key, so it must not move the endpoint.
            TunnResult::Done if matches!(message, Packet::PacketCookieReply(_)) => return Received::Nothing,
            TunnResult::Done => (&[][..], None),
            TunnResult::WriteToNetwork(reply) => (&*reply, None),
            TunnResult::WriteToTunnelV4(packet, source) => (&*packet, Some(IpAddr::V4(source))),
            TunnResult::WriteToTunnelV6(packet, source) => (&*packet, Some(IpAddr::V6(source))),
        };
        self.received_packets = self.received_packets.wrapping_add(1);
        peer.received_bytes += datagram.len() as u64;
        peer.endpoint = Some(from);
        if source.is_none() && !packet.is_empty() {
            outbox.push(packet, from);
            peer.count_sent(now, packet.len());
        }
        peer.track_handshake(now, &message, outbox);
        match source {
            Some(source) => {
                peer.unanswered_since.get_or_insert(now);
                if self.subnets.find(source) == Some(peer.id) { Received::Packet(packet) } else { Received::Nothing }
            }
            None if packet.is_empty() => Received::Keepalive(peer.public_key),
            None => Received::Nothing,
        }
    }

    pub(super) fn run_timers(&mut self, now: Instant, outbox: &mut Outbox) {
        self.limiter.reset_count();
        self.by_id.values_mut().for_each(|peer| peer.run_timers(now, outbox));
        outbox.flush();
    }

    fn find_sender(&self, message: &Packet<'_>) -> Option<u32> {
        match message {
            Packet::HandshakeInit(initiation) => {
                let sender = parse_handshake_anon(&self.identity.key.0, &self.identity.public_key, initiation).ok()?;
                self.ids.get(&PublicKey(sender.peer_static_public)).copied()
            }
            Packet::HandshakeResponse(response) => Some(response.receiver_idx >> SESSION_BITS),
            Packet::PacketCookieReply(cookie) => Some(cookie.receiver_idx >> SESSION_BITS),
            Packet::PacketData(data) => Some(data.receiver_idx >> SESSION_BITS),
        }
    }

    fn draw_id(&self) -> io::Result<u32> {
        loop {
            let id = u32::from_ne_bytes(random_bytes()?) >> SESSION_BITS;
            if !self.by_id.contains_key(&id) {
                return Ok(id);
            }
        }
    }
}

pub(super) struct Peer {
    id: u32,
    public_key: PublicKey,
    identity: Arc<Identity>,
    /// boringtun's state for this peer. The state is created on first use, because creating it costs two curve
    /// multiplications. It is kept after the sessions expire, so that replayed handshakes are still detected.
    sessions: Option<Box<Tunn>>,
    /// True while a session or a handshake needs timers.
    is_active: bool,
    /// True if the peer has initiated a session and not used it yet.
    is_unconfirmed: bool,
    endpoint: Option<Endpoint>,
    subnets: Vec<IpNet>,
    has_keepalive: bool,
    last_handshake: Option<SystemTime>,
    last_sent: Instant,
    unanswered_since: Option<Instant>,
    received_bytes: u64,
    sent_bytes: u64,
    /// The session index of the last data packet received.
    data_index: Option<u32>,
}

impl Peer {
    fn new(now: Instant, id: u32, public_key: PublicKey, identity: Arc<Identity>) -> Self {
        Self {
            id,
            public_key,
            identity,
            sessions: None,
            is_active: false,
            is_unconfirmed: false,
            endpoint: None,
            subnets: Vec::new(),
            has_keepalive: false,
            last_handshake: None,
            last_sent: now,
            unanswered_since: None,
            received_bytes: 0,
            sent_bytes: 0,
            data_index: None,
        }
    }

    /// Encrypts a packet, or queues it and starts a handshake. An empty packet is a keepalive.
    pub(super) fn send(&mut self, now: Instant, packet: &[u8], outbox: &mut Outbox) {
        self.transmit(now, outbox, |sessions, space| sessions.encapsulate(packet, space));
    }

    /// Sends the datagram that `write` produces, if any. Returns true if `write` produced one.
    fn transmit(
        &mut self,
        now: Instant,
        outbox: &mut Outbox,
        write: impl for<'a> FnOnce(&mut Tunn, &'a mut [u8]) -> TunnResult<'a>,
    ) -> bool {
        let size = match write(self.sessions(), outbox.space()) {
            TunnResult::WriteToNetwork(datagram) => datagram.len(),
            TunnResult::Err(WireGuardError::ConnectionExpired) => {
                self.is_active = false;
                return false;
            }
            _ => return false,
        };
        if let Some(endpoint) = self.endpoint {
            outbox.commit(size, endpoint);
            self.count_sent(now, size);
        }
        true
    }

    fn count_sent(&mut self, now: Instant, size: usize) {
        self.sent_bytes += size as u64;
        self.last_sent = now;
        self.unanswered_since = None;
    }

    fn sessions(&mut self) -> &mut Tunn {
        let sessions = self.sessions.get_or_insert_with(|| {
            let Identity { key, unlimited, .. } = &*self.identity;
            Box::new(Tunn::new(key.0.clone(), self.public_key.0.into(), None, None, self.id, Some(unlimited.clone())))
        });
        if !self.is_active {
            // boringtun stamps events with the time of its last timer run, so run the timers first. The timers of an
            // inactive peer produce no datagram.
            let _ = sessions.update_timers(&mut [0; 256]);
            self.is_active = true;
        }
        sessions
    }

    /// If an authenticated message completes a handshake, records the time and sends the packets that were queued for
    /// the session.
    fn track_handshake(&mut self, now: Instant, message: &Packet<'_>, outbox: &mut Outbox) {
        let is_complete = match message {
            Packet::HandshakeInit(_) => {
                self.is_unconfirmed = true;
                false
            }
            Packet::PacketData(data) => {
                let is_new_session = self.data_index.replace(data.receiver_idx) != Some(data.receiver_idx);
                is_new_session && std::mem::take(&mut self.is_unconfirmed)
            }
            Packet::HandshakeResponse(_) => true,
            Packet::PacketCookieReply(_) => false,
        };
        if is_complete {
            self.last_handshake = Some(SystemTime::now());
            // An empty datagram asks boringtun for the next queued packet. Its queue holds at most 256 packets.
            for _ in 0..256 {
                if !self.transmit(now, outbox, |sessions, space| sessions.decapsulate(None, &[], space)) {
                    break;
                }
            }
        }
    }

    fn reset(&mut self, now: Instant, outbox: &mut Outbox) {
        // Keep the state of a peer that never had a session, because that state holds the queued packets.
        if self.last_handshake.take().is_some() {
            self.sessions = None;
            self.data_index = None;
            self.is_unconfirmed = false;
        }
        self.received_bytes = 0;
        self.sent_bytes = 0;
        self.transmit(now, outbox, |sessions, space| sessions.format_handshake_initiation(space, true));
    }

    fn run_timers(&mut self, now: Instant, outbox: &mut Outbox) {
        if self.is_active {
            self.transmit(now, outbox, |sessions, space| sessions.update_timers(space));
        }
        // boringtun omits the passive keepalive if data arrives within one timer period after the last send.
        let owes_answer = self.unanswered_since.is_some_and(|since| now - since >= PASSIVE_KEEPALIVE);
        if owes_answer || (self.has_keepalive && (now - self.last_sent).as_secs() >= u64::from(KEEPALIVE_SECONDS)) {
            self.last_sent = now;
            self.unanswered_since = None;
            self.send(now, &[], outbox);
        }
    }
}

/// Maps an address to its peer by longest prefix match.
#[derive(Default)]
struct SubnetTable {
    owners: BTreeMap<IpNet, u32>,
    /// Every prefix length that was ever used. A cluster has one or two.
    prefixes: BTreeSet<u8>,
}

impl SubnetTable {
    fn find(&self, address: IpAddr) -> Option<u32> {
        let owner = |prefix: &u8| self.owners.get(&IpNet::new(address, *prefix).ok()?.trunc()).copied();
        self.prefixes.iter().rev().find_map(owner)
    }

    /// Removes the subnets in `old` that peer `id` still owns. Assigns the subnets in `new` to that peer, even if
    /// another peer owns them.
    fn replace(&mut self, id: u32, old: &[IpNet], new: &[IpNet]) {
        for subnet in old {
            if self.owners.get(subnet) == Some(&id) {
                self.owners.remove(subnet);
            }
        }
        self.owners.extend(new.iter().map(|subnet| (*subnet, id)));
        self.prefixes.extend(new.iter().map(IpNet::prefix_len));
    }
}
