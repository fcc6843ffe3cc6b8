//! Decides which peers to configure on the device, and at which endpoints. This module does no I/O and reads no clock.
//!
//! A peer is *remote* if a router, and so possibly a NAT, lies between it and this host. While any peer is remote, this
//! host offers a relay, registers at a few other relays, and sends keepalives. A cluster on one subnet uses relays
//! only while some path in it is broken. To *call* a peer is to send it a keepalive, which starts a handshake if there
//! is no session.

mod path;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant, SystemTime};

use ipnet::IpNet;

use self::path::{Path, Role};
use crate::peer::{Action, PeerState, PeerUpdate, to_canonical};
use crate::{Peer, PeerStatus, PublicKey, relay_port};

/// The maximum number of handshakes with new peers that one round starts.
const MAX_CALLS: usize = 256;
/// The maximum number of peer resets in one round. Each reset takes the kernel a few milliseconds.
const MAX_RETRIES: usize = 8;
/// The maximum number of remote peers that get keepalives. Keepalives let a peer reach this host through a NAT without
/// a relay.
const MAX_KEEPALIVES: usize = 32;
/// The maximum number of relays at which this host registers, in addition to relays that already carry traffic.
const MAX_RELAYS: usize = 3;
/// How long relays stay after the last broken path. A path that a relay has mended is reported as such a little later.
const RELAYS_LINGER: Duration = Duration::from_secs(60);

/// How likely it is that other hosts can reach a peer, most likely first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Public,
    Remote,
    Local,
}

#[derive(Debug)]
pub(crate) struct Paths {
    own_key: PublicKey,
    local_subnets: Vec<IpNet>,
    members: BTreeMap<PublicKey, Path>,
    /// Registrations at relays, by the relay's own key.
    registrations: BTreeMap<PublicKey, Path>,
    /// All members, sorted with the best relay first. All hosts sort the members with public addresses in the same
    /// order. Empty if this host needs no relays.
    ranking: Vec<PublicKey>,
    is_reranked: bool,
    /// True while any two members do not reach each other directly.
    has_broken_path: bool,
    /// Until when relays stay, now that all paths work again.
    relays_until: Option<Instant>,
}

impl Paths {
    pub(crate) fn new(own_key: PublicKey) -> Self {
        Self {
            own_key,
            local_subnets: Vec::new(),
            members: BTreeMap::new(),
            registrations: BTreeMap::new(),
            ranking: Vec::new(),
            is_reranked: false,
            has_broken_path: false,
            relays_until: None,
        }
    }

    pub(crate) fn set_broken_path(&mut self, now: Instant, has_broken_path: bool) {
        if self.has_broken_path != has_broken_path {
            self.has_broken_path = has_broken_path;
            self.relays_until = (!has_broken_path).then(|| now + RELAYS_LINGER);
            self.rank_members();
        }
    }

    pub(crate) fn set_local_subnets(&mut self, subnets: Vec<IpNet>) {
        if self.local_subnets != subnets {
            self.local_subnets = subnets;
            self.rank_members();
        }
    }

    pub(crate) fn set_peers(&mut self, now: Instant, peers: &[Peer]) {
        let mut earlier = std::mem::take(&mut self.members);
        let mut claimed = BTreeSet::new();
        for peer in peers {
            let key = peer.public_key;
            if key == self.own_key || self.members.contains_key(&key) {
                continue;
            }
            let mut subnets: Vec<_> =
                peer.subnets.iter().map(IpNet::trunc).filter(|net| claimed.insert(*net)).collect();
            subnets.sort();
            let is_usable = |to: &SocketAddr| to.port() != 0 && !to.ip().is_unspecified() && !to.ip().is_multicast();
            let endpoints = peer.endpoints.iter().copied().map(to_canonical).filter(is_usable).collect();
            let peer = Peer { endpoints, subnets, ..*peer };
            let is_remote = self.is_remote(&peer);
            let path = match earlier.remove(&key) {
                Some(mut path) => {
                    path.set_peer(now, peer, is_remote);
                    path
                }
                None => Path::new(peer, Role::Member),
            };
            self.members.insert(key, path);
        }
        self.rank_members();
    }

    /// The members between which this host relays. Empty if it offers no relay.
    pub(crate) fn relay_members(&self) -> &[PublicKey] {
        &self.ranking
    }

    /// True if [`reconcile`](Self::reconcile) has something to do even though no packet has passed.
    pub(crate) fn has_work(&self, now: Instant) -> bool {
        let is_due = |time: Option<Instant>| time.is_some_and(|time| time <= now);
        let mut paths = self.members.values().chain(self.registrations.values());
        self.is_reranked
            || is_due(self.relays_until)
            || paths.any(|path| path.wants_call() || is_due(path.deadline) || is_due(path.next_trial))
    }

    /// Compares the device's current peers with the desired peers, and returns the updates to apply.
    pub(crate) fn reconcile(
        &mut self,
        now: Instant,
        wall: SystemTime,
        held: &BTreeMap<PublicKey, PeerState>,
    ) -> Vec<PeerUpdate> {
        if self.relays_until.take_if(|until| *until <= now).is_some() {
            self.rank_members();
        }
        self.is_reranked = false;
        for (key, path) in &mut self.members {
            path.observe(now, wall, held.get(key));
        }
        self.choose_relays(now);
        for (key, path) in &mut self.registrations {
            path.observe(now, wall, held.get(key));
        }
        let relays = self.relay_endpoints();
        for path in self.members.values_mut() {
            path.set_relayed(now, path.endpoint().is_some_and(|endpoint| relays.contains_key(&endpoint)));
        }
        self.leave_lost_relays(now, &relays);
        let mut updates = Vec::new();
        let mut calls = 0;
        for (key, path) in self.registrations.iter_mut().chain(&mut self.members) {
            let update = path.configure(now, held.get(key), calls < MAX_CALLS);
            calls += usize::from(update.as_ref().is_some_and(|update| update.action == Action::Call));
            updates.extend(update);
        }
        updates.extend(self.retry_overdue(now));
        // Removals come last, so that a subnet that moves to another peer is never without a peer.
        let unwanted =
            held.keys().filter(|key| !self.members.contains_key(key) && !self.registrations.contains_key(key));
        updates.extend(unwanted.map(|key| PeerUpdate {
            public_key: *key,
            action: Action::Remove,
            endpoint: None,
            subnets: None,
            has_keepalive: false,
        }));
        updates
    }

    /// Switches one relayed peer to a direct endpoint, if a trial of its direct path is due.
    pub(crate) fn start_trial(&mut self, now: Instant) -> Option<PeerUpdate> {
        self.members.values_mut().find(|path| path.next_trial.is_some_and(|time| time <= now))?.start_trial()
    }

    /// Switches the peer back to its relay, unless a packet arrived from the peer during the trial. In that case the
    /// device already uses the packet's source as the endpoint.
    pub(crate) fn finish_trial(&self, key: PublicKey, is_heard: bool) -> Option<PeerUpdate> {
        let path = self.members.get(&key).filter(|_| !is_heard)?;
        Some(path.update(Action::Configure, path.endpoint()))
    }

    pub(crate) fn status(&self, held: &BTreeMap<PublicKey, PeerState>) -> Vec<PeerStatus> {
        let relays = self.relay_endpoints();
        let missing = PeerState::default();
        let describe = |(key, path): (&PublicKey, &Path)| {
            let state = held.get(key).unwrap_or(&missing);
            let relay = state.endpoint.and_then(|endpoint| relays.get(&endpoint).copied());
            path.status(state, relay, self.is_remote(&path.peer))
        };
        self.members.iter().map(describe).collect()
    }

    fn is_remote(&self, peer: &Peer) -> bool {
        let is_local = |to: &SocketAddr| self.local_subnets.iter().any(|subnet| subnet.contains(&to.ip()));
        !peer.endpoints.iter().any(is_local)
    }

    fn rank_members(&mut self) {
        let describe = |peer: &Peer| {
            let is_remote = self.is_remote(peer);
            let reach = match (peer.endpoints.iter().any(|to| is_public(to.ip())), is_remote) {
                (true, _) => Reach::Public,
                (false, true) => Reach::Remote,
                (false, false) => Reach::Local,
            };
            (peer.is_down, reach, peer.public_key, is_remote)
        };
        let mut ranked: Vec<_> = self.members.values().map(|path| describe(&path.peer)).collect();
        ranked.sort();
        let remote = ranked.iter().filter_map(|(_, _, key, is_remote)| is_remote.then_some(*key));
        let kept_alive: BTreeSet<PublicKey> = remote.take(MAX_KEEPALIVES).collect();
        for (key, path) in &mut self.members {
            path.has_keepalive = kept_alive.contains(key);
        }
        let needs_relays = !kept_alive.is_empty() || self.has_broken_path || self.relays_until.is_some();
        self.ranking = ranked.into_iter().map(|(_, _, key, _)| key).filter(|_| needs_relays).collect();
        self.is_reranked = true;
    }

    /// Registers at the relays of the best-ranked members that answer at an advertised endpoint, and at relays that
    /// already carry traffic.
    fn choose_relays(&mut self, now: Instant) {
        let relay_at = |to: &SocketAddr| {
            let mut relay = *to;
            relay.set_port(relay_port(to.port())?);
            Some(relay)
        };
        let unnamed = |path: &Path| path.last_working.filter(|endpoint| !path.peer.endpoints.contains(endpoint));
        let in_use: BTreeSet<SocketAddr> = self.members.values().filter_map(unnamed).collect();
        let mut earlier = std::mem::take(&mut self.registrations);
        let mut chosen = 0;
        for host in self.ranking.iter().filter_map(|key| self.members.get(key)) {
            let named = || host.peer.endpoints.iter();
            let direct = named().find(|to| chosen < MAX_RELAYS && host.is_working() && host.last_working == Some(**to));
            chosen += usize::from(direct.is_some());
            let used = named().filter_map(relay_at).find(|relay| in_use.contains(relay));
            let Some(endpoint) = used.or_else(|| direct.and_then(relay_at)) else { continue };
            let role = Role::Registration(host.peer.public_key);
            let known = earlier.iter().find_map(|(key, path)| (path.role == role).then_some(*key));
            let public_key = known.unwrap_or_else(|| host.peer.public_key.derive_relay_key().public_key());
            let peer = Peer { public_key, endpoints: vec![endpoint], subnets: Vec::new(), ..host.peer };
            let mut path = earlier.remove(&public_key).unwrap_or_else(|| Path::new(peer.clone(), role));
            path.set_peer(now, peer, true);
            self.registrations.insert(public_key, path);
        }
    }

    /// The endpoints of the relays at which this host registers, each with its host's key.
    fn relay_endpoints(&self) -> BTreeMap<SocketAddr, PublicKey> {
        let describe = |path: &Path| match path.role {
            Role::Registration(host) => Some((*path.peer.endpoints.first()?, host)),
            Role::Member => None,
        };
        self.registrations.values().filter_map(describe).collect()
    }

    /// Hurries peers away from relays whose hosts are down, if another relay works. The timeout of a session is longer
    /// than a lease, which may depend on such a path.
    fn leave_lost_relays(&mut self, now: Instant, relays: &BTreeMap<SocketAddr, PublicKey>) {
        if !self.registrations.values().any(|path| path.is_working() && !path.peer.is_down) {
            return;
        }
        let is_down = |host: &PublicKey| self.members.get(host).is_some_and(|path| path.peer.is_down);
        let lost: Vec<SocketAddr> = relays.iter().filter(|(_, host)| is_down(host)).map(|(at, _)| *at).collect();
        for (key, path) in &mut self.members {
            if path.last_working.is_some_and(|endpoint| lost.contains(&endpoint)) {
                // Both ends hear of the loss at the same time, and two simultaneous handshakes can both fail.
                path.leave_relay(now, self.own_key < *key);
            }
        }
    }

    /// Retries the peers that have waited longest beyond their deadline.
    fn retry_overdue(&mut self, now: Instant) -> Vec<PeerUpdate> {
        let mut working: Vec<&Path> = self.registrations.values().filter(|path| path.is_working()).collect();
        working.sort_by_key(|path| path.peer.is_down);
        let relays: Vec<(Role, SocketAddr)> =
            working.into_iter().filter_map(|path| Some((path.role, *path.peer.endpoints.first()?))).collect();
        let paths = self.registrations.values_mut().chain(self.members.values_mut());
        let mut overdue: Vec<&mut Path> = paths.filter(|path| path.deadline.is_some_and(|time| time <= now)).collect();
        overdue.sort_by_key(|path| path.deadline);
        let retry = |path: &mut Path| {
            // A relay forwards neither to its own host nor to another relay.
            let is_usable = |role| path.role == Role::Member && role != Role::Registration(path.peer.public_key);
            let usable: Vec<_> = relays.iter().filter(|relay| is_usable(relay.0)).map(|relay| relay.1).collect();
            path.retry(now, &usable)
        };
        overdue.into_iter().filter_map(retry).take(MAX_RETRIES).collect()
    }
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let is_carrier_nat = v4.octets()[0] == 100 && v4.octets()[1] & 0xc0 == 64;
            !(v4.is_private() || v4.is_loopback() || v4.is_link_local() || is_carrier_nat)
        }
        IpAddr::V6(v6) => !(v6.is_loopback() || v6.is_unique_local() || v6.is_unicast_link_local()),
    }
}
