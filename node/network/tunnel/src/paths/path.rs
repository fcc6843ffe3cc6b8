//! Tracks the path to one peer: whether the peer answers, and which endpoint to try next.
//!
//! The kernel reports only byte counts and the time of the last handshake, so all decisions are based on those values.

use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime};

use crate::peer::{Action, PeerState, PeerUpdate};
use crate::{Peer, PeerStatus, PublicKey};

/// The age at which a WireGuard session expires.
const SESSION_LIFETIME: Duration = Duration::from_secs(180);
/// The initial handshake timeout, a little less than the tick interval. It starts doubling after three rounds over all
/// endpoints.
const FIRST_WAIT: Duration = Duration::from_millis(900);
const LONGEST_WAIT: Duration = Duration::from_secs(10);
/// The timeout for a reply within a session. A peer with no data to send replies with a keepalive after 10 s.
const SESSION_WAIT: Duration = Duration::from_secs(13);
/// The timeout for any packet from a peer that may have lost its sessions, and for a relay's reply to a keepalive.
const SHORT_WAIT: Duration = Duration::from_millis(1_900);
/// The size of two keepalives. Peers do not answer keepalives, so sending this much does not start a timeout.
const KEEPALIVE_BYTES: u64 = 64;
/// The delay before a relayed peer's direct endpoint is first tried. The delay doubles with each trial.
const FIRST_TRIAL: Duration = Duration::from_secs(5);
const LONGEST_TRIAL: Duration = Duration::from_secs(300);

/// The role of a WireGuard peer on the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Another host.
    Member,
    /// This host's registration at the relay of the member with this key.
    Registration(PublicKey),
}

#[derive(Debug)]
pub(super) struct Path {
    pub(super) peer: Peer,
    pub(super) role: Role,
    pub(super) has_keepalive: bool,
    /// The peer as the device reported it last, without subnets. `None` before the first report.
    seen: Option<PeerState>,
    /// The bytes received and sent before the device last reset its counters.
    earlier_bytes: (u64, u64),
    last_handshake: Option<SystemTime>,
    session_end: Option<Instant>,
    /// The endpoint over which the peer answered last.
    pub(super) last_working: Option<SocketAddr>,
    /// When the wait for a reply times out. `None` if no reply is expected.
    pub(super) deadline: Option<Instant>,
    /// The number of consecutive timeouts.
    failures: u32,
    next_candidate: usize,
    needs_call: bool,
    /// The endpoint to switch to, because the peer no longer advertises the current one.
    moved_to: Option<SocketAddr>,
    /// When to try the direct path next. `None` unless the peer is relayed.
    pub(super) next_trial: Option<Instant>,
    trials: u32,
}

impl Path {
    pub(super) fn new(peer: Peer, role: Role) -> Self {
        Self {
            peer,
            role,
            has_keepalive: role != Role::Member,
            seen: None,
            earlier_bytes: (0, 0),
            last_handshake: None,
            session_end: None,
            last_working: None,
            deadline: None,
            failures: 0,
            next_candidate: 0,
            needs_call: true,
            moved_to: None,
            next_trial: None,
            trials: 0,
        }
    }

    pub(super) fn endpoint(&self) -> Option<SocketAddr> {
        self.seen.as_ref()?.endpoint
    }

    /// True if the peer has answered, and no timeout has occurred since.
    pub(super) fn is_working(&self) -> bool {
        self.last_working.is_some() && self.failures == 0
    }

    pub(super) fn wants_call(&self) -> bool {
        self.needs_call && !self.peer.is_down
    }

    /// Updates the peer's settings, and schedules a retry if the peer is back up or has restarted.
    pub(super) fn set_peer(&mut self, now: Instant, peer: Peer, is_remote: bool) {
        let is_withdrawn = |endpoint| self.peer.endpoints.contains(&endpoint) && !peer.endpoints.contains(&endpoint);
        if self.endpoint().is_some_and(is_withdrawn) {
            self.moved_to = peer.endpoints.first().copied();
            self.last_working = None;
        }
        let is_back = self.peer.is_down && !peer.is_down;
        let has_restarted = self.peer.boot != peer.boot;
        if self.failures > 0 && (is_back || has_restarted || self.peer.endpoints != peer.endpoints) {
            self.failures = 1;
            self.next_candidate = 0;
            self.deadline = Some(now);
        } else if is_back || (has_restarted && is_remote) {
            // A peer that lost its sessions starts a new handshake, but a NAT or a clock that went back can make that
            // fail.
            self.deadline = Some(now + SHORT_WAIT);
        }
        self.peer = peer;
    }

    /// Updates the path's state from the changes since the device's previous report.
    pub(super) fn observe(&mut self, now: Instant, wall: SystemTime, state: Option<&PeerState>) {
        let Some(state) = state else {
            self.forget_session();
            self.needs_call = true;
            return;
        };
        let before = self.seen.replace(PeerState { subnets: Vec::new(), ..*state });
        let handshake = state.last_handshake.filter(|time| Some(*time) != self.last_handshake);
        if let Some(time) = handshake {
            // The wall clock may jump, so use it only for the age of a session that existed before the first report.
            let age = if before.is_some() { Duration::ZERO } else { wall.duration_since(time).unwrap_or_default() };
            self.session_end = Some(now + SESSION_LIFETIME.saturating_sub(age));
            self.last_handshake = handshake;
        }
        let before = before.as_ref().unwrap_or(state);
        // Without a session, received bytes prove nothing: both sides may have started a handshake at once, and failed.
        if handshake.is_some() || (state.received_bytes > before.received_bytes && self.has_session(now)) {
            self.deadline = None;
            self.failures = 0;
            self.next_candidate = 0;
            self.needs_call = false;
            self.last_working = state.endpoint;
            return;
        }
        let (unanswered_bytes, wait) = match (self.has_session(now), self.role) {
            (false, _) => (KEEPALIVE_BYTES, FIRST_WAIT),
            (true, Role::Member) => (KEEPALIVE_BYTES, SESSION_WAIT),
            (true, Role::Registration(_)) => (0, SHORT_WAIT),
        };
        if state.sent_bytes.saturating_sub(before.sent_bytes) > unanswered_bytes {
            self.deadline.get_or_insert(now + wait);
        }
    }

    /// Returns the update that corrects the device's settings for this peer, if any is needed. If `may_call` is true,
    /// the update also starts a handshake with a new peer.
    pub(super) fn configure(&mut self, now: Instant, state: Option<&PeerState>, may_call: bool) -> Option<PeerUpdate> {
        let held = state.and_then(|state| state.endpoint);
        let first = self.peer.endpoints.first().copied();
        let endpoint = match self.role {
            Role::Member => self.moved_to.take().or_else(|| self.last_working.or(first).filter(|_| held.is_none())),
            // Any member can impersonate a relay, so a registration always stays at its configured endpoint.
            Role::Registration(_) => first.filter(|_| held != first),
        };
        let subnets = state.is_none_or(|state| state.subnets != self.peer.subnets).then(|| self.peer.subnets.clone());
        let is_called = may_call && self.wants_call();
        if is_called {
            self.needs_call = false;
            self.next_candidate = 1;
            self.deadline = Some(now + FIRST_WAIT);
        }
        let is_keepalive_right = state.is_some_and(|state| state.has_keepalive == self.has_keepalive);
        let action = if is_called { Action::Call } else { Action::Configure };
        (is_called || endpoint.is_some() || subnets.is_some() || !is_keepalive_right)
            .then(|| PeerUpdate { subnets, ..self.update(action, endpoint) })
    }

    /// Handles a deadline that has passed: starts a handshake at the next endpoint or relay.
    pub(super) fn retry(&mut self, now: Instant, relays: &[SocketAddr]) -> Option<PeerUpdate> {
        self.failures = self.failures.saturating_add(1);
        self.deadline = None;
        let mut candidates = Vec::new();
        for candidate in self.last_working.iter().chain(&self.peer.endpoints).chain(relays) {
            if !candidates.contains(candidate) {
                candidates.push(*candidate);
            }
        }
        if self.peer.is_down {
            return None;
        }
        let rounds = self.failures as usize / candidates.len().max(1);
        self.deadline = Some(now + LONGEST_WAIT.min(FIRST_WAIT * (1 << rounds.saturating_sub(2).min(4))));
        let position = self.next_candidate.checked_rem(candidates.len())?;
        self.next_candidate = position + 1;
        self.forget_session();
        let subnets = Some(self.peer.subnets.clone());
        Some(PeerUpdate { subnets, ..self.update(Action::Reset, candidates.get(position).copied()) })
    }

    /// Gives up the relay through which the peer last answered, if data has waited a moment for an answer. The
    /// handshake at the next relay starts at once if `is_first`. Otherwise it leaves the peer time to start one.
    pub(super) fn leave_relay(&mut self, now: Instant, is_first: bool) {
        let Some(deadline) = self.deadline else { return };
        if self.peer.is_down || deadline + SHORT_WAIT > now + SESSION_WAIT {
            return;
        }
        self.last_working = None;
        self.next_candidate = self.peer.endpoints.len();
        self.deadline = Some(if is_first { now } else { deadline.min(now + SHORT_WAIT) });
    }

    /// Schedules trials of the direct path while the peer works through a relay.
    pub(super) fn set_relayed(&mut self, now: Instant, is_relayed: bool) {
        if is_relayed && self.is_working() && self.has_session(now) && !self.peer.endpoints.is_empty() {
            self.next_trial.get_or_insert_with(|| now + LONGEST_TRIAL.min(FIRST_TRIAL * (1 << self.trials.min(6))));
        } else {
            self.next_trial = None;
        }
        if !is_relayed && self.is_working() {
            self.trials = 0;
        }
    }

    pub(super) fn start_trial(&mut self) -> Option<PeerUpdate> {
        self.next_trial = None;
        let position = (self.trials as usize).checked_rem(self.peer.endpoints.len())?;
        self.trials = self.trials.wrapping_add(1);
        Some(self.update(Action::Call, self.peer.endpoints.get(position).copied()))
    }

    pub(super) fn update(&self, action: Action, endpoint: Option<SocketAddr>) -> PeerUpdate {
        PeerUpdate {
            public_key: self.peer.public_key,
            action,
            endpoint,
            subnets: None,
            has_keepalive: self.has_keepalive,
        }
    }

    pub(super) fn status(&self, state: &PeerState, relay: Option<PublicKey>, is_remote: bool) -> PeerStatus {
        let is_newer = state.last_handshake.is_some() && state.last_handshake != self.last_handshake;
        PeerStatus {
            public_key: self.peer.public_key,
            endpoint: state.endpoint,
            last_handshake: state.last_handshake.or(self.last_handshake),
            received_bytes: self.earlier_bytes.0.saturating_add(state.received_bytes),
            sent_bytes: self.earlier_bytes.1.saturating_add(state.sent_bytes),
            relay,
            is_remote,
            is_answering: is_newer || self.failures < 3,
        }
    }

    fn has_session(&self, now: Instant) -> bool {
        self.session_end.is_some_and(|end| now < end)
    }

    /// Records that the device has lost this peer's session and counters.
    fn forget_session(&mut self) {
        let seen = self.seen.replace(PeerState::default()).unwrap_or_default();
        self.earlier_bytes.0 = self.earlier_bytes.0.saturating_add(seen.received_bytes);
        self.earlier_bytes.1 = self.earlier_bytes.1.saturating_add(seen.sent_bytes);
        self.session_end = None;
    }
}
