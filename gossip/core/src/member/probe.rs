//! The current probe, the choice of relays, and the nacks that this node owes as a relay.
//!
//! A failed probe leads to a suspicion only if enough relays confirm it with a nack: at least half as many as there
//! were recently heard relays. Otherwise the fault is more likely in this node's own network. Late nacks still count.
//! This module only collects the evidence and does not start suspicions.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::identity::SwimId;
use crate::time::{Duration, Instant};

/// The number of recent senders to remember.
const RECENT: usize = 16;

/// A member that probes the target on this node's behalf.
#[derive(Clone, Copy, Debug)]
struct Relay {
    short: u64,
    /// The relay was heard recently.
    is_heard: bool,
    answered: bool,
}

/// One probe.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    pub(super) number: u8,
    pub(super) target: SwimId,
    /// The target's incarnation when the probe started.
    pub(super) incarnation: u16,
    pub(super) began: Instant,
    pub(super) acked: bool,
    /// The direct ping timed out, and indirect probes were sent.
    pub(super) indirect: bool,
    relays: Vec<Relay>,
}

impl Probe {
    pub(super) const fn new(number: u8, target: SwimId, incarnation: u16, began: Instant) -> Self {
        Self { number, target, incarnation, began, acked: false, indirect: false, relays: Vec::new() }
    }

    pub(super) fn add_relay(&mut self, short: u64, is_heard: bool) {
        self.relays.push(Relay { short, is_heard, answered: false });
    }

    /// Records a relay's nack.
    pub(super) fn on_nack(&mut self, by: u64) {
        self.relays.iter_mut().filter(|relay| relay.short == by).for_each(|relay| relay.answered = true);
    }

    /// The number of nacks still needed to suspect the target.
    pub(super) fn missing_nacks(&self) -> usize {
        let heard = self.relays.iter().filter(|relay| relay.is_heard).count();
        heard.div_ceil(2).saturating_sub(self.witnesses().count())
    }

    /// The relays that also failed to reach the target.
    pub(super) fn witnesses(&self) -> impl Iterator<Item = u64> {
        self.relays.iter().filter(|relay| relay.answered).map(|relay| relay.short)
    }
}

/// The most recent packet senders, newest first, each with the time when it was last heard.
#[derive(Debug, Default)]
pub(super) struct RecentSenders(VecDeque<(u64, Instant)>);

impl RecentSenders {
    /// Moves a packet's sender to the front.
    pub(super) fn note_packet(&mut self, now: Instant, short: u64) {
        if self.0.front().is_some_and(|(latest, _)| *latest == short) {
            return;
        }
        match self.0.iter().position(|(known, _)| *known == short) {
            Some(place) => {
                self.0.remove(place);
            }
            None => self.0.truncate(RECENT - 1),
        }
        self.0.push_front((short, now));
    }

    /// Updates when a listed member was last heard, by packet or frame.
    pub(super) fn note_contact(&mut self, now: Instant, short: u64) {
        if let Some((_, at)) = self.0.iter_mut().find(|(known, _)| *known == short) {
            *at = now;
        }
    }

    /// The members heard within the last `time`.
    pub(super) fn since(&self, now: Instant, time: Duration) -> impl Iterator<Item = u64> {
        self.0.iter().filter(move |(_, at)| now < *at + time).map(|(short, _)| *short)
    }
}

/// The most nacks that may be pending. Further relay requests get no nack.
const MAX_PENDING_NACKS: usize = 64;

/// A nack to send to `origin` at `at`, unless the target replies first.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingNack {
    pub(super) at: Instant,
    pub(super) origin: SwimId,
    pub(super) target: SwimId,
    pub(super) number: u8,
}

/// The pending nacks. They are ordered by their time, so that the wait for a far target delays no other nack.
#[derive(Debug, Default)]
pub(super) struct PendingNacks(VecDeque<PendingNack>);

impl PendingNacks {
    pub(super) fn add(&mut self, now: Instant, timeout: Duration, origin: SwimId, target: SwimId, number: u8) {
        if self.0.len() < MAX_PENDING_NACKS {
            let at = now + timeout;
            let place = self.0.partition_point(|nack| nack.at <= at);
            self.0.insert(place, PendingNack { at, origin, target, number });
        }
    }

    /// Cancels a nack because the target has replied.
    pub(super) fn cancel(&mut self, origin: SwimId, target: u64, number: u8) {
        self.0.retain(|nack| nack.origin != origin || nack.target.short != target || nack.number != number);
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.0.front().map(|nack| nack.at)
    }

    pub(super) fn pop_due(&mut self, now: Instant) -> Option<PendingNack> {
        self.0.pop_front_if(|nack| nack.at <= now)
    }

    /// Postpones all nacks after a stall.
    pub(super) fn delay(&mut self, by: Duration) {
        for nack in &mut self.0 {
            nack.at += by;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Generation, NodeId};

    fn id(n: u8) -> SwimId {
        SwimId::new(NodeId([n; 16]), Generation(7))
    }

    #[test]
    fn suspicion_needs_nacks_from_half_of_recently_heard_relays() {
        let mut probe = Probe::new(1, id(9), 0, Instant::ZERO);
        assert_eq!(probe.missing_nacks(), 0, "no relay was available");
        (1..=5).for_each(|short| probe.add_relay(short, short != 5));
        assert_eq!(probe.missing_nacks(), 2);
        probe.on_nack(5);
        probe.on_nack(5);
        assert_eq!(probe.missing_nacks(), 1);
        probe.on_nack(3);
        assert_eq!((probe.missing_nacks(), probe.witnesses().count()), (0, 2));
    }

    #[test]
    fn recent_senders_are_unique_and_newest_first() {
        let mut recent = RecentSenders::default();
        let at = Instant::from_millis;
        recent.note_packet(at(0), 99);
        (0..40).chain([38, 39, 30]).for_each(|short| recent.note_packet(at(1), short));
        let mut wanted: Vec<u64> = (24..40).rev().filter(|short| ![30, 38, 39].contains(short)).collect();
        wanted.splice(0..0, [30, 39, 38]);
        let since = |recent: &RecentSenders, now, time| -> Vec<u64> {
            recent.since(at(now), Duration::from_millis(time)).collect()
        };
        assert_eq!(since(&recent, 1, 1), wanted);
        recent.note_contact(at(5), 25);
        assert_eq!(since(&recent, 5, 4), [25], "a frame updates the time but not the order");
    }

    #[test]
    fn nack_for_a_far_target_delays_no_later_nack() {
        let mut nacks = PendingNacks::default();
        nacks.add(Instant::ZERO, Duration::from_millis(750), id(1), id(8), 1);
        nacks.add(Instant::from_millis(10), Duration::from_millis(150), id(1), id(9), 2);
        assert_eq!(nacks.pop_due(Instant::from_millis(160)).map(|nack| nack.number), Some(2));
    }

    #[test]
    fn pending_nacks_are_cancelled_or_come_due() {
        let mut nacks = PendingNacks::default();
        let timeout = Duration::from_millis(150);
        let now = Instant::from_millis(1_000);
        (1..=3).for_each(|n| nacks.add(now, timeout, id(n), id(9), n));
        nacks.cancel(id(2), id(9).short, 2);
        assert_eq!(nacks.next(), Some(now + timeout));
        assert!(nacks.pop_due(now).is_none());
        let due: Vec<u8> = core::iter::from_fn(|| nacks.pop_due(now + timeout)).map(|nack| nack.number).collect();
        assert_eq!(due, [1, 3]);
        (0..100).for_each(|n| nacks.add(now, timeout, id(1), id(9), n));
        assert_eq!(nacks.0.len(), MAX_PENDING_NACKS);
    }
}
