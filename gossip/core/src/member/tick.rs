//! Timed work: probes, gossip, rechecks of suspects, retries of lost members, and recovery from a stall.
//!
//! Every wait is registered in `timers`.

use alloc::vec::Vec;

use super::message::Message;
use super::probe::Probe;
use super::round_trips::{Ping, Purpose};
use super::timers::{Due, Slot, Timer};
use super::{Membership, Peer, SwimId};
use crate::canary::{Bug, planted};
use crate::contract::{MemberReason, MemberState};
use crate::time::{Duration, Instant};

/// How many suspects are rechecked at a time, and through how many relays each.
const RECHECKED: usize = 3;
/// A lost member needs this many retries per period from the whole cluster. In larger clusters each node sends fewer.
const ENOUGH_TRIES: usize = 16;
/// The largest factor by which retries slow down. It is capped because no other node may have lost the member.
const MAX_RETRY_FACTOR: usize = 15;
/// The retries that do not slow down after many members have returned, because some node always misses one of their
/// rumours. They also follow the return of a member that only this node had lost.
const QUICK_RETRIES: u8 = 8;

impl Membership {
    /// Runs the timers that are due.
    pub(crate) fn tick(&mut self, now: Instant) {
        self.detect_stall(now);
        while let Some(timer) = self.timers.pop(now) {
            match timer {
                Timer::Slot(Slot::Probe) => self.advance_probe(now),
                Timer::Slot(Slot::Gossip) => self.gossip_rumours(now),
                Timer::Slot(Slot::Recheck) => self.recheck(now),
                Timer::Slot(Slot::Nack) => self.send_due_nacks(now),
                Timer::Slot(Slot::Retry) => self.retry(now),
                Timer::Slot(Slot::Exchange) => self.exchange(now),
                Timer::Slot(Slot::Survey) => self.advance_survey(now),
                Timer::Due(Due::SuspicionEnds(short)) => self.on_suspicion_timeout(now, short),
                Timer::Due(Due::RecheckRefused(short)) => self.recheck_refused(short),
                Timer::Due(Due::WindowEnds(short)) => self.on_window_end(now, short),
                Timer::Due(Due::NeverHeard(short)) if !self.lag.is_zero() => {
                    self.timers.add(now + self.lag * 2, Due::StillUnheard(short));
                }
                Timer::Due(Due::NeverHeard(short) | Due::StillUnheard(short)) => self.on_contact_timeout(now, short),
            }
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// A late timer means that this node stalled, and the awaited replies may be waiting unread. So every timeout is
    /// extended by the length of the stall.
    fn detect_stall(&mut self, now: Instant) {
        let late = self.timers.next().map_or(Duration::ZERO, |due| now.since(due));
        if late <= self.timing.probe_rtt / 2 || planted(Bug::StallUnnoticed) {
            return;
        }
        self.health.degrade(1);
        self.resumed = now;
        self.timers.delay(late);
        self.nacks.delay(late);
        self.round_trips.discard_pending();
        for suspicion in self.suspicions.values_mut() {
            suspicion.since += late;
            suspicion.due += late;
            suspicion.pinged_since = suspicion.pinged_since.map(|since| since + late);
        }
        self.refusals.values_mut().for_each(|refusal| refusal.until += late);
        if let Some(probe) = &mut self.probe {
            probe.began += late;
        }
    }

    /// Runs the next step of the current probe, or starts the next probe.
    fn advance_probe(&mut self, now: Instant) {
        let period = self.health.scale(self.timing.probe_period);
        if let Some(probe) = self.probe.as_mut().filter(|probe| !probe.acked && !probe.indirect) {
            let to_target = self.round_trips.extra_wait(probe.target.short);
            let overdue = probe.began + self.timing.probe_rtt + to_target + self.lag;
            if overdue > now {
                return self.timers.set(Slot::Probe, overdue);
            }
            probe.indirect = true;
            let end = (probe.began + period + to_target).max(now) + self.lag;
            let to_relays = self.probe_indirectly(now);
            // An indirect probe goes to a relay, and from there to the target.
            self.timers.set(Slot::Probe, end + to_relays + to_target);
            return;
        }
        let failed = self.probe.take().filter(|probe| !probe.acked);
        self.unproven = None;
        if let Some(probe) = failed {
            self.on_probe_failed(now, probe);
        }
        self.probe_next(now);
    }

    fn probe_next(&mut self, now: Instant) {
        let count = self.table.len();
        for _ in 0..count {
            let Some(index) = self.probe_order.next(count, &mut self.rng) else { break };
            let Some(peer) = self.table.at(index) else { continue };
            let Some(boot) = peer.active() else { continue };
            let target = SwimId { short: peer.node.short(), boot };
            self.probe_number = self.probe_number.checked_add(1).unwrap_or(1);
            self.probe = Some(Probe::new(self.probe_number, target, peer.incarnation, now));
            self.timers.set(Slot::Probe, now + self.health.scale(self.timing.probe_rtt));
            let ping = Ping { to: target.short, purpose: Purpose::Probe, number: self.probe_number };
            self.round_trips.on_ping(now, ping);
            self.send_to(peer, Some(boot), Message::Ping(self.probe_number));
            return;
        }
        if count > 0 {
            self.timers.set(Slot::Probe, now + self.timing.probe_period);
        }
    }

    /// Sends indirect probes after a direct probe timed out. Recently heard members are preferred as relays, because
    /// their replies show whether this node's own network works. Returns the extra wait for half of those.
    fn probe_indirectly(&mut self, now: Instant) -> Duration {
        let Some(mut probe) = self.probe.take() else { return Duration::ZERO };
        let target = probe.target;
        let most = self.timing.indirect_probes;
        let Self { table, recent, rng, timing, round_trips, .. } = self;
        let is_eligible = |peer: &Peer| peer.state == MemberState::Alive && peer.node.short() != target.short;
        // The suspicion of a near target must not wait for the nack of a far relay.
        let is_quick_enough =
            |short: &u64| round_trips.extra_wait(*short).is_zero() || !round_trips.is_near(target.short);
        let heard = recent.since(now, timing.first_contact).filter(is_quick_enough);
        let heard = heard.filter_map(|short| table.get(short)).filter(is_eligible);
        let mut relays: Vec<SwimId> = heard.filter_map(id_of).take(most).collect();
        let fresh = relays.len();

        let mut waits: Vec<Duration> = relays.iter().map(|relay| round_trips.extra_wait(relay.short)).collect();
        waits.sort_unstable();
        let median_wait = waits.get(fresh.saturating_sub(1) / 2).copied().unwrap_or_default();

        for peer in table.random_ring(rng).filter(is_eligible).filter_map(id_of) {
            if relays.len() == most {
                break;
            }
            if !relays.contains(&peer) {
                relays.push(peer);
            }
        }
        for (index, relay) in relays.into_iter().enumerate() {
            probe.add_relay(relay.short, index < fresh);
            self.send(relay, Message::PingReq { target, number: probe.number });
        }
        self.probe = Some(probe);
        median_wait
    }

    /// Handles a probe that got neither a direct nor an indirect ack in time.
    fn on_probe_failed(&mut self, now: Instant, probe: Probe) {
        let missing = if planted(Bug::SelfNeverSuspected) { 0 } else { probe.missing_nacks() };
        self.health.degrade(missing);
        // The lag has lengthened both phases of the probe.
        let silence = now.since(self.heard_any.max(self.resumed) + self.lag * 2);
        let unanswered = now.since(self.replied_any.max(self.resumed) + self.lag * 2);
        if self.alive > 1 && silence >= self.timing.first_contact {
            self.assume_isolated(now);
        } else if self.alive > 1 && unanswered >= self.timing.first_contact * 3 / 2 {
            // The members have declared this node down and keep calling it. The longer wait lets silence come first.
            self.is_muted = true;
            self.assume_isolated(now);
        } else if missing > 0 {
            self.unproven = Some(probe);
        } else {
            self.accuse(now, &probe);
        }
    }

    /// Suspects the target of a failed probe that has enough witnesses.
    pub(super) fn accuse(&mut self, now: Instant, probe: &Probe) {
        let short = probe.target.short;
        if self.table.get(short).is_none_or(|peer| peer.local_only) {
            return;
        }
        self.apply(now, self.own_suspicion(probe.target, probe.incarnation), MemberReason::Silence, true);
        let peer = self.table.get(short);
        let is_same = peer.is_some_and(|p| p.boot == Some(probe.target.boot) && p.incarnation == probe.incarnation);
        if !is_same {
            return;
        }
        probe.witnesses().for_each(|witness| self.confirm(now, short, witness, false));
        if self.suspicions.get(&short).is_some_and(|suspicion| suspicion.pinged_since.is_none()) {
            self.gossip();
            self.start_pinging(now, short);
        }
    }

    /// Pings a suspect and keeps pinging it until the suspicion ends.
    pub(super) fn start_pinging(&mut self, now: Instant, short: u64) {
        let Some(suspicion) = self.suspicions.get_mut(&short).filter(|suspicion| suspicion.pinged_since.is_none())
        else {
            return;
        };
        suspicion.pinged_since = Some(now);
        if let Some(target) = self.table.get(short).and_then(id_of) {
            self.send(target, Message::Ping(0));
        }
        if !self.timers.is_set(Slot::Recheck) {
            self.timers.set(Slot::Recheck, now + self.timing.probe_rtt);
        }
    }

    /// Pings some of the suspects again, because this node must notify them of the suspicion.
    fn recheck(&mut self, now: Instant) {
        let suspects = self.suspicions.iter().filter(|(_, suspicion)| suspicion.pinged_since.is_some());
        let mut suspects: Vec<u64> = suspects.map(|(short, _)| *short).collect();
        if suspects.is_empty() {
            return;
        }
        self.timers.set(Slot::Recheck, now + self.timing.probe_rtt + self.lag / 4);
        self.rng.shuffle(&mut suspects);
        suspects.into_iter().take(RECHECKED).for_each(|short| self.ping_suspect(short));
    }

    /// Pings a suspect directly and through relays.
    fn ping_suspect(&mut self, short: u64) {
        let Some(target) = self.table.get(short).and_then(id_of) else { return };
        self.send(target, Message::Ping(0));
        self.ping_via_relays(target);
    }

    /// Pings a suspect through relays.
    pub(super) fn ping_via_relays(&mut self, target: SwimId) {
        for _ in 0..RECHECKED {
            let Self { table, rng, .. } = self;
            let is_eligible = |peer: &Peer| peer.state == MemberState::Alive && peer.node.short() != target.short;
            let Some(relay) = table.random_ring(rng).find(is_eligible).and_then(id_of) else { break };
            self.send(relay, Message::PingReq { target, number: 0 });
        }
    }

    fn gossip_rumours(&mut self, now: Instant) {
        if self.rumours.is_empty() || self.table.iter().all(|peer| peer.active().is_none()) {
            return;
        }
        self.gossip();
        if !self.rumours.is_empty() {
            self.timers.set(Slot::Gossip, now + self.timing.gossip_period);
        }
    }

    fn exchange(&mut self, now: Instant) {
        self.timers.set(Slot::Exchange, now + self.timing.exchange_period);
        let alive = |peer: &Peer| peer.state == MemberState::Alive;
        let node = self.table.random_ring(&mut self.rng).find(alive).map(|peer| peer.node);
        if let Some(node) = node {
            self.announce(node);
        }
    }

    /// Schedules a retry because a member has just been lost.
    pub(super) fn schedule_retry(&mut self, now: Instant) {
        if !planted(Bug::HealingTimerLost) {
            self.timers.set_if_earlier(Slot::Retry, now + self.timing.retry_period);
        }
    }

    /// Makes the next retries quick, also one that is already scheduled.
    pub(super) fn hasten_retries(&mut self, now: Instant) {
        self.quick_retries = QUICK_RETRIES;
        self.schedule_retry(now);
    }

    /// The factor by which retries of lost members slow down. It grows with the ratio of live to lost members.
    pub(crate) fn retry_factor(&self) -> u32 {
        let ratio = (self.alive + 1) / (self.lost.len() * ENOUGH_TRIES).max(1);
        u32::try_from(ratio.clamp(1, MAX_RETRY_FACTOR)).unwrap_or(1)
    }

    /// Announces this node to one lost member. Runs ten times as often while some members were never heard of.
    fn retry(&mut self, now: Instant) {
        if self.lost.is_empty() {
            return;
        }
        let mut candidates: Vec<Peer> = Vec::with_capacity(self.lost.len());
        candidates.extend(self.lost.iter().filter_map(|short| self.table.get(*short)));
        let mut pause = self.timing.retry_period;
        if candidates.iter().any(Peer::is_awaited) {
            candidates.retain(Peer::is_awaited);
            pause /= 10;
        } else if self.retry_factor() == 1 {
            self.quick_retries = QUICK_RETRIES;
        } else if self.quick_retries > 0 {
            self.quick_retries -= 1;
        } else {
            pause = pause.saturating_mul(self.retry_factor());
        }
        if let Some(peer) = self.rng.pick(&candidates).copied() {
            self.announce(peer.node);
        }
        self.timers.set(Slot::Retry, now + pause);
    }
}

fn id_of(peer: Peer) -> Option<SwimId> {
    Some(SwimId { short: peer.node.short(), boot: peer.boot? })
}
