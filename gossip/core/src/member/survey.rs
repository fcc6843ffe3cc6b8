//! A *survey* makes all members time their round trip to this node.
//!
//! Among 1,000 nodes, a member probes this node only every eight minutes. A far node would be suspect until most
//! members had met it twice. So a node that is suspected while its own probes are slow asks each member to relay a probe
//! to the node itself. That exchange gives both ends a round trip, and needs no message of its own.

use super::message::Message;
use super::round_trips::{MAX_ROUND_TRIP, Ping, Purpose};
use super::timers::Slot;
use super::{Membership, SwimId};
use crate::time::Instant;

/// A member is far only after two slow replies, so a survey asks it twice.
const PASSES: u8 = 2;
/// The number of members that one step of a survey asks.
const BATCH: usize = 32;
/// The next survey waits for this many rounds of probes through the roster. That keeps surveys below the probes' traffic.
const REST_ROUNDS: usize = 8;

/// The progress of this node's last survey.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// Counts from 1, and is also the number of the pings.
    pass: u8,
    /// The index of the next member to ask.
    next: usize,
    rests_until: Instant,
    /// True for the pass that tells the members that this node is near again.
    is_retraction: bool,
}

impl Membership {
    /// Starts a survey if distance is the likely reason why this node is suspected.
    pub(super) fn consider_survey(&mut self, now: Instant) {
        if !self.round_trips.is_remote() || now < self.survey.rests_until || self.timers.is_set(Slot::Survey) {
            return;
        }
        let probes = u32::try_from(self.table.len() * REST_ROUNDS).unwrap_or(u32::MAX);
        let rests_until = now + self.timing.probe_period.saturating_mul(probes);
        self.survey = Survey { pass: 1, next: 0, rests_until, is_retraction: false };
        self.timers.set(Slot::Survey, now);
    }

    /// Asks all members once more if this node was slow only for a while, as behind a full uplink. They would otherwise
    /// be late to find it dead, until each has probed it again.
    pub(super) fn consider_retraction(&mut self, now: Instant) {
        if self.survey.pass > 0 && !self.survey.is_retraction && self.round_trips.is_all_near() {
            self.survey = Survey { pass: PASSES + 1, next: 0, is_retraction: true, ..self.survey };
            self.timers.set(Slot::Survey, now);
        }
    }

    /// Asks the next members. Only a retraction asks those that are known to be near.
    pub(super) fn advance_survey(&mut self, now: Instant) {
        let target = SwimId { short: self.me.short(), boot: self.boot };
        let number = self.survey.pass;
        let end = (self.survey.next + BATCH).min(self.table.len());
        for index in self.survey.next..end {
            let Some(peer) = self.table.at(index) else { continue };
            let to = peer.node.short();
            if peer.active().is_some() && (self.survey.is_retraction || !self.round_trips.is_near(to)) {
                self.round_trips.on_ping(now, Ping { to, purpose: Purpose::Survey, number });
                self.send_to(peer, peer.boot, Message::PingReq { target, number });
            }
        }

        if end < self.table.len() {
            self.survey.next = end;
            self.timers.set(Slot::Survey, now + self.timing.probe_rtt);
        } else if self.survey.pass < PASSES {
            // A second slow reply counts only if its ping was sent after the first reply.
            self.survey.pass += 1;
            self.survey.next = 0;
            self.timers.set(Slot::Survey, now + MAX_ROUND_TRIP);
        }
    }
}
