//! Forwards encrypted datagrams between members that cannot reach each other.
//!
//! A member registers with a WireGuard handshake and keepalives. These prove the member's key and reveal its address
//! outside the NAT. The relay needs no header of its own: a handshake's first MAC identifies the receiver's key, and
//! every later datagram carries a session index that the handshake announced.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Packet, Tunn};
use dunlin_netlink::bytes_at;

use super::MAX_PACKET;
use super::peers::{Peers, Received};
use super::socket::{Endpoint, Inbox, Outbox};
use crate::PublicKey;
use crate::knock::{KNOCK, REPLY};
use crate::peer::{Action, PeerUpdate};

/// A registration expires after three missed keepalives.
const REGISTRATION_LIFETIME: Duration = Duration::from_secs(90);
/// How long the relay remembers a session: a little longer than WireGuard uses one.
const SESSION_LIFETIME: Duration = Duration::from_secs(200);
/// The maximum number of sessions that the relay tracks.
const MAX_SESSIONS: usize = 65_536;
/// The maximum number of handshakes that the relay forwards for one member in each timer period.
const MAX_HANDSHAKES: u32 = 64;

struct Registration {
    endpoint: Endpoint,
    renewed: Instant,
    /// Recognises handshakes that are addressed to this member.
    verifier: RateLimiter,
    handshakes: u32,
}

pub(super) struct Relay {
    host: PublicKey,
    port: u16,
    outbox: Outbox,
    /// The members, as WireGuard peers of the relay's own key pair.
    peers: Peers,
    registrations: BTreeMap<PublicKey, Registration>,
    senders: BTreeMap<SocketAddr, PublicKey>,
    /// Maps a sender and the session index in its datagrams to the receiver, and to the time when the receiver
    /// announced that index.
    sessions: BTreeMap<(PublicKey, u32), (PublicKey, Instant)>,
    buffer: Vec<u8>,
}

impl Relay {
    pub(super) fn start(host: PublicKey, port: u16) -> io::Result<Self> {
        let outbox = Outbox::bind(port)?;
        let peers = Peers::new(host.derive_relay_key());
        let (registrations, senders, sessions) = Default::default();
        Ok(Self { host, port, outbox, peers, registrations, senders, sessions, buffer: vec![0; MAX_PACKET] })
    }

    pub(super) fn serves(&self, host: PublicKey, port: u16) -> bool {
        (self.host, self.port) == (host, port)
    }

    pub(super) fn set_members(&mut self, now: Instant, members: &[PublicKey]) -> io::Result<()> {
        let wanted: BTreeSet<PublicKey> = members.iter().copied().collect();
        let held: BTreeSet<PublicKey> = self.peers.list().map(|(key, _)| key).collect();
        self.registrations.retain(|key, _| wanted.contains(key));
        for key in wanted.symmetric_difference(&held) {
            let action = if wanted.contains(key) { Action::Configure } else { Action::Remove };
            let update = PeerUpdate { public_key: *key, action, endpoint: None, subnets: None, has_keepalive: false };
            self.peers.update(now, update, &mut self.outbox)?;
        }
        Ok(())
    }

    pub(super) fn forward(&mut self, now: Instant, inbox: &mut Inbox) {
        for (from, datagram) in inbox.receive(&self.outbox) {
            if datagram == KNOCK {
                self.outbox.push(REPLY, from);
            } else if let Some(to) = self.find_receiver(now, from.remote, datagram) {
                self.outbox.push(datagram, to);
            } else if let Received::Keepalive(member) =
                self.peers.receive(now, from, datagram, &mut self.buffer, &mut self.outbox)
            {
                self.register(now, member, from);
            }
        }
        self.outbox.flush();
    }

    pub(super) fn run_timers(&mut self, now: Instant) {
        self.peers.run_timers(now, &mut self.outbox);
        self.registrations.retain(|_, registration| now - registration.renewed < REGISTRATION_LIFETIME);
        self.registrations.values_mut().for_each(|registration| registration.handshakes = 0);
        self.senders
            .retain(|from, key| self.registrations.get(key).is_some_and(|known| known.endpoint.remote == *from));
        self.sessions.retain(|_, (_, announced)| now - *announced < SESSION_LIFETIME);
    }

    fn register(&mut self, now: Instant, member: PublicKey, endpoint: Endpoint) {
        let verifier = RateLimiter::new(&member.0.into(), u64::MAX);
        self.registrations.insert(member, Registration { endpoint, renewed: now, verifier, handshakes: 0 });
        self.senders.insert(endpoint.remote, member);
        // Reply with a keepalive, which confirms the registration to the member.
        if let Some(peer) = self.peers.find(&member) {
            peer.send(now, &[], &mut self.outbox);
        }
    }

    /// Returns the receiver's endpoint, if the datagram goes from one registered member to another.
    fn find_receiver(&mut self, now: Instant, from: SocketAddr, datagram: &[u8]) -> Option<Endpoint> {
        let sender = *self.senders.get(&from)?;
        let registration = self.registrations.get_mut(&sender)?;
        let message = Tunn::parse_incoming_packet(datagram).ok()?;
        let is_handshake = matches!(message, Packet::HandshakeInit(_) | Packet::HandshakeResponse(_));
        if is_handshake {
            registration.handshakes = registration.handshakes.saturating_add(1);
            if registration.handshakes > MAX_HANDSHAKES || self.sessions.len() >= MAX_SESSIONS {
                return None;
            }
        }
        let by_index = |index| self.sessions.get(&(sender, index)).map(|(receiver, _)| *receiver);
        let receiver = match message {
            Packet::HandshakeInit(_) => {
                let is_addressed = |known: &Registration| known.verifier.verify_packet(None, datagram, &mut []).is_ok();
                self.registrations.iter().find_map(|(key, known)| is_addressed(known).then_some(*key))
            }
            Packet::HandshakeResponse(response) => by_index(response.receiver_idx),
            Packet::PacketCookieReply(cookie) => by_index(cookie.receiver_idx),
            Packet::PacketData(data) => by_index(data.receiver_idx),
        }?;
        if is_handshake {
            // Both handshake messages carry the sender's session index after the message type.
            self.sessions.insert((receiver, u32::from_le_bytes(bytes_at(datagram, 4)?)), (sender, now));
        }
        Some(self.registrations.get(&receiver)?.endpoint)
    }
}

impl AsFd for Relay {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.outbox.as_fd()
    }
}
