//! Applies membership updates, refusals and timeouts to the member table.
//!
//! Changes go into the rumour queue for other members, and into the event list for the engine. `swim` builds packets.

use alloc::vec::Vec;
use core::cmp::Ordering;

use super::message::{Status, Update};
use super::suspicion::Suspicion;
use super::timers::{Due, Slot};
use super::{LEFT, Membership, Peer, Refusal, SwimId};
use crate::canary::{Bug, planted};
use crate::contract::{MemberReason, MemberState};
use crate::id::NodeId;
use crate::time::{Duration, Instant};

impl Membership {
    /// Handles an update from `from`, which may be about this node. Returns true for an already refuted suspicion.
    pub(super) fn on_update(&mut self, now: Instant, from: u64, update: Update, spread: bool) -> bool {
        if update.id.short == self.me.short() {
            self.on_update_about_self(now, from, update);
            return false;
        }
        let Some(peer) = self.table.get(update.id.short) else { return false };
        if peer.has_refuted(&update) {
            return true;
        }
        if needs_verification(&peer, &update) {
            self.on_down_report(now, from, peer, update, spread);
        } else {
            self.apply_to(now, peer, &update, MemberReason::Gossip, spread);
        }
        false
    }

    fn on_down_report(&mut self, now: Instant, from: u64, peer: Peer, update: Update, spread: bool) {
        if update.incarnation < peer.incarnation {
            // The member has refuted this since.
            return;
        }
        let short = update.id.short;
        let suspicion = Update { status: Status::Suspect { by: from }, ..update };
        self.apply_to(now, peer, &suspicion, MemberReason::Gossip, spread);
        let Some(suspicion) = self.suspicions.get_mut(&short) else { return };
        if !suspicion.reported_down {
            suspicion.reported_down = true;
            self.reschedule_suspicion(now, short);
            // Verify the report with the member itself.
            self.start_pinging(now, short);
        }
    }

    fn on_update_about_self(&mut self, now: Instant, from: u64, update: Update) {
        match update.id.boot.cmp(&self.boot) {
            Ordering::Equal => {}
            // The sender has not heard of our current identity yet.
            Ordering::Less if update.status != Status::Down && !self.rumours.contains(update.id.short) => {
                return self.queue_rumour(now, update.id.short);
            }
            Ordering::Less | Ordering::Greater => return,
        }
        let accuser = match update.status {
            Status::Alive => return,
            Status::Suspect { by } => by,
            Status::Down => from,
        };
        self.refute(now, from, update.incarnation);
        if accuser != from {
            self.gossip_to(accuser);
        }
    }

    /// Refutes a suspicion of this node.
    pub(super) fn refute(&mut self, now: Instant, from: u64, incarnation: u16) {
        if planted(Bug::RefutationDropped) {
            return;
        }
        if incarnation >= LEFT - 1 {
            self.renew(now);
        } else if incarnation >= self.incarnation {
            self.incarnation = incarnation + 1;
            self.health.degrade(1);
            self.rumours.add(self.me.short());
            self.timers.set(Slot::Gossip, now);
            self.consider_survey(now);
        }
        // Every packet carries our incarnation, so any packet delivers the refutation.
        self.gossip_to(from);
    }

    /// Handles a member's report that the cluster considers our identity down.
    pub(super) fn on_declared_down(&mut self, now: Instant, by: u64) {
        let is_lost = |peer: Peer| peer.state != MemberState::Alive && !peer.local_only;
        let was_lost = self.reunited.contains(&by) || self.table.get(by).is_some_and(is_lost);
        self.flaps += u64::from(!was_lost);
        self.renew(now);
    }

    /// Switches to a new identity, because down is final for the current one.
    pub(super) fn renew(&mut self, now: Instant) {
        let Some(boot) = self.boot.renewed() else {
            self.is_exhausted |= !self.left;
            self.left = true;
            return;
        };
        self.boot = boot;
        self.incarnation = 0;
        self.renewals += 1;
        self.probe = None;
        self.queue_rumour(now, self.me.short());
    }

    /// Applies an update to the table, if it is newer than the stored state.
    pub(super) fn apply(&mut self, now: Instant, update: Update, cause: MemberReason, spread: bool) {
        if let Some(peer) = self.table.get(update.id.short) {
            self.apply_to(now, peer, &update, cause, spread);
        }
    }

    /// Applies an update to a member that the caller has already looked up.
    fn apply_to(&mut self, now: Instant, peer: Peer, update: &Update, cause: MemberReason, spread: bool) {
        let Update { id: SwimId { short, boot }, incarnation, status } = *update;
        if !peer.is_overruled_by(boot, incarnation, status) {
            let is_same = peer.boot == Some(boot) && peer.incarnation == incarnation;
            if let Status::Suspect { by } = status
                && is_same
                && peer.state == MemberState::Suspect
            {
                self.confirm(now, short, by, true);
            }
            return;
        }
        // Correcting a local-only state is not news to other members.
        let is_news = !(peer.local_only && peer.boot == Some(boot) && peer.incarnation == incarnation);
        let rebooted = peer.boot.is_none_or(|held| held.generation() != boot.generation());
        let was_lost = match peer.state {
            MemberState::Alive => false,
            // A member that left, or restarted within its restart window, has not lost contact with us.
            MemberState::Suspect | MemberState::Left => !rebooted,
            // The member may have restarted on the other side of a partition, where all nodes consider us down.
            MemberState::Down => true,
        };
        if was_lost && !peer.local_only && status != Status::Down {
            self.reunited.insert(short);
        }
        let state = match status {
            Status::Alive => MemberState::Alive,
            Status::Suspect { .. } => MemberState::Suspect,
            Status::Down if incarnation == LEFT => MemberState::Left,
            Status::Down => MemberState::Down,
        };
        match status {
            Status::Suspect { by } => self.begin_suspicion(now, &peer, by),
            Status::Alive | Status::Down => {
                self.suspicions.remove(&short);
            }
        }
        if spread && is_news {
            self.queue_rumour(now, short);
        }
        let was_assumed_lost = peer.local_only || (peer.state == MemberState::Down && peer.boot.is_none());
        if was_assumed_lost && state == MemberState::Alive {
            // This node may be wrong about more members, and other nodes retry only those that they have lost.
            self.hasten_retries(now);
        }
        let peer = Peer { boot: Some(boot), incarnation, local_only: false, ..peer };
        self.set_state(now, peer, state, cause, rebooted);
    }

    /// Queues a rumour about a member and schedules gossip.
    pub(super) fn queue_rumour(&mut self, now: Instant, short: u64) {
        self.rumours.add(short);
        if !self.timers.is_set(Slot::Gossip) {
            self.timers.set(Slot::Gossip, now + self.timing.gossip_period);
        }
    }

    fn begin_suspicion(&mut self, now: Instant, peer: &Peer, by: u64) {
        let short = peer.node.short();
        let others = self.alive - usize::from(peer.state == MemberState::Alive);
        let suspicion = Suspicion::new(now, by, others.min(self.timing.indirect_probes));
        self.suspicions.insert(short, suspicion);
        self.reschedule_suspicion(now, short);
    }

    /// Records that another member also failed to reach a suspect.
    pub(super) fn confirm(&mut self, now: Instant, short: u64, by: u64, accuses: bool) {
        let is_new = self.suspicions.get_mut(&short).is_some_and(|suspicion| suspicion.confirm(by, accuses));
        if !is_new {
            return;
        }
        self.reschedule_suspicion(now, short);
        if accuses {
            self.queue_rumour(now, short);
        }
    }

    /// Recomputes a suspicion's deadline from its current confirmations.
    pub(super) fn reschedule_suspicion(&mut self, now: Instant, short: u64) {
        let Some(suspicion) = self.suspicions.get_mut(&short) else { return };
        let mut timeout = suspicion.timeout(self.timing.suspicion) + self.round_trips.extra_wait(short);
        timeout = if planted(Bug::SuspicionTimerLost) { Duration::MAX } else { timeout };
        timeout = if planted(Bug::SuspicionWithoutWait) { Duration::ZERO } else { timeout };
        suspicion.due = (suspicion.since + timeout).max(now);
        self.timers.add(suspicion.due, Due::SuspicionEnds(short));
    }

    /// Declares a suspect down when its time is over, unless it has shown a sign of life.
    pub(super) fn on_suspicion_timeout(&mut self, now: Instant, short: u64) {
        let Some((peer, suspicion)) = self.table.get(short).zip(self.suspicions.get_mut(&short)) else {
            if planted(Bug::UndeadUnguarded) {
                self.send_undead(short);
            }
            return;
        };
        // The refutation may be waiting unread, here or at any hop before.
        let due = suspicion.due + self.lag;
        if due > now {
            self.timers.add(due, Due::SuspicionEnds(short));
            return;
        }
        let extra = self.round_trips.extra_wait(short);
        let timeout = suspicion.timeout(self.timing.suspicion) + extra;
        let heard = suspicion.heard.filter(|heard| *heard > suspicion.since).max(suspicion.vouched);
        let longer = heard.map(|heard| heard + timeout).filter(|due| *due > now);
        // A node that has heard no member since the suspicion started cannot have heard a refutation.
        let is_deaf = self.heard_any <= suspicion.since && self.alive > 0 && !peer.local_only;
        if let Some(due) = longer.or_else(|| is_deaf.then_some(now + timeout)) {
            suspicion.due = due;
            self.timers.add(due, Due::SuspicionEnds(short));
            return;
        }
        let Some(boot) = peer.boot else { return };
        // Never declare a member down on others' reports alone: ping it and give it time to reply.
        let answer =
            suspicion.pinged_since.map_or(now + self.timing.probe_period, |since| since + self.timing.probe_rtt)
                + extra;
        if answer > now && !peer.local_only {
            suspicion.due = answer;
            self.timers.add(answer, Due::SuspicionEnds(short));
            self.start_pinging(now, short);
            return;
        }
        let down = Update { id: SwimId { short, boot }, incarnation: peer.incarnation, status: Status::Down };
        if peer.local_only {
            self.suspicions.remove(&short);
            self.set_state(now, peer, MemberState::Down, MemberReason::Silence, false);
        } else {
            self.apply(now, down, MemberReason::Silence, true);
            self.gossip_death(now);
        }
    }

    /// Gossips a death at once, unless it is one of many. Those share a round of gossip, as long as its packets have
    /// room for all rumours: a longer queue would delay the next suspicions.
    fn gossip_death(&mut self, now: Instant) {
        if self.has_many_suspects() && self.rumours.len() < super::swim::RUMOURS_PER_PACKET {
            self.timers.set_if_earlier(Slot::Gossip, now + self.timing.gossip_period / 16);
        } else {
            self.gossip();
        }
    }

    /// Suspects all members because none is heard or none replies: either all are gone or this node is cut off. These
    /// suspicions stay local, and are reverted as soon as that ends.
    pub(super) fn assume_isolated(&mut self, now: Instant) {
        let active = self.table.iter().filter(|peer| peer.active().is_some() && !peer.local_only);
        let active: Vec<Peer> = active.collect();
        for peer in active {
            let short = peer.node.short();
            self.set_state(now, Peer { local_only: true, ..peer }, MemberState::Suspect, MemberReason::Silence, false);
            self.suspicions.insert(short, Suspicion::new(now, self.me.short(), 0));
            self.reschedule_suspicion(now, short);
        }
    }

    /// Handles a member's goodbye.
    pub(crate) fn on_goodbye(&mut self, now: Instant, node: NodeId) {
        let Some(boot) = self.table.get(node.short()).and_then(|peer| peer.boot) else { return };
        let id = SwimId { short: node.short(), boot };
        self.apply(now, Update { id, incarnation: LEFT, status: Status::Down }, MemberReason::Left, true);
        self.gossip();
    }

    /// The time that an agent has to restart before it counts as down.
    fn restart_window(&self) -> Duration {
        if planted(Bug::RestartWindowSkipped) { Duration::ZERO } else { self.timing.restart_window }
    }

    /// How much longer the restart window of a far member is. A relay's ping of it can take two round trips.
    fn extra_window(&self, short: u64) -> Duration {
        self.round_trips.extra_wait(short) * 2
    }

    /// Handles a report from the peer's host, or from a firewall, that no process listens on the peer's port.
    pub(crate) fn on_refused(&mut self, now: Instant, node: NodeId) {
        let short = node.short();
        let Some(peer) = self.table.get(short) else { return };
        // Ignore the refusal if a window is already running or a firewall is the cause.
        let is_no_news = |refusal: &Refusal| refusal.vouched || !refusal.contradicted;
        let is_over = matches!(peer.state, MemberState::Down | MemberState::Left);
        if is_over || self.refusals.get(&short).is_some_and(is_no_news) {
            return;
        }
        let suspect = peer.boot.filter(|_| peer.state == MemberState::Alive);
        let suspect = suspect.map(|boot| self.own_suspicion(SwimId { short, boot }, peer.incarnation));
        let window = self.restart_window();
        let until = now + window + self.extra_window(short);
        self.refusals.insert(short, Refusal { until, contradicted: false, vouched: false });
        // Recheck twice: early enough for relays to reply, then just in time for a direct reply. The member must not be
        // declared down only because the rumour of its return was lost.
        for eighths in [4, 7] {
            self.timers.add(now + (window / 8).saturating_mul(eighths), Due::RecheckRefused(short));
        }
        self.timers.add(until, Due::WindowEnds(short));
        if let Some(update) = suspect {
            self.apply(now, update, MemberReason::Refusal, true);
            // Ping through relays first, so they learn of the suspicion. Otherwise a relay whose ping is refused would
            // start its own indirect pings.
            self.ping_via_relays(update.id);
            self.gossip();
        }
    }

    /// Builds an update in which this node suspects a member.
    pub(super) fn own_suspicion(&self, id: SwimId, incarnation: u16) -> Update {
        Update { id, incarnation, status: Status::Suspect { by: self.me.short() } }
    }

    pub(super) fn recheck_refused(&mut self, short: u64) {
        let waits = |peer: &Peer| self.refusals.contains_key(&short) && peer.state == MemberState::Suspect;
        let Some(peer) = self.table.get(short).filter(waits) else { return };
        self.announce(peer.node);
        if let Some(boot) = peer.boot {
            self.ping_via_relays(SwimId { short, boot });
        }
    }

    pub(super) fn on_window_end(&mut self, now: Instant, short: u64) {
        // The timer may belong to an earlier window.
        let is_over = |refusal: &Refusal| !refusal.vouched && refusal.until <= now;
        let Some(refusal) = self.refusals.get(&short).copied().filter(is_over) else { return };
        self.refusals.remove(&short);
        let Some(peer) = self.table.get(short).filter(|peer| peer.state == MemberState::Suspect) else { return };
        if refusal.contradicted {
            // The member was heard after the refusal, so keep it. A later probe or refusal can still mark it down.
            return;
        }
        // If no member was heard, not even the pinged relays, a rejecting firewall may have cut off this node instead.
        // In a cluster of two, neither node can tell.
        let since_first_recheck = self.timing.restart_window / 2 + self.extra_window(short);
        let is_cut_off = self.table.len() > 1 && self.heard_any + since_first_recheck <= now;
        if is_cut_off && peer.boot.is_some() {
            self.suspicions.remove(&short);
            return self.set_state(
                now,
                Peer { local_only: true, ..peer },
                MemberState::Down,
                MemberReason::Refusal,
                false,
            );
        }
        match peer.boot {
            Some(boot) => {
                let id = SwimId { short, boot };
                let down = Update { id, incarnation: peer.incarnation, status: Status::Down };
                self.apply(now, down, MemberReason::Refusal, true);
                self.gossip_death(now);
            }
            None => self.set_state(now, peer, MemberState::Down, MemberReason::Refusal, false),
        }
    }

    pub(super) fn on_contact_timeout(&mut self, now: Instant, short: u64) {
        if let Some(peer) = self.table.get(short).filter(Peer::is_awaited) {
            self.set_state(now, peer, MemberState::Down, MemberReason::Silence, false);
        }
    }

    /// Stores a member's state. Emits an event if the state changed or a new generation is alive.
    fn set_state(&mut self, now: Instant, peer: Peer, state: MemberState, cause: MemberReason, rebooted: bool) {
        self.table.set(Peer { state, ..peer });
        let node = peer.node;
        let short = peer.node.short();
        let was = peer.state;
        if state == was && !(rebooted && state == MemberState::Alive) {
            return;
        }
        match (was == MemberState::Alive, state == MemberState::Alive) {
            (true, false) => {
                self.alive -= 1;
                self.lost.insert(short);
                self.schedule_retry(now);
            }
            (false, true) => {
                self.alive += 1;
                self.lost.remove(&short);
            }
            (true, true) | (false, false) => {}
        }
        match state {
            MemberState::Suspect => {}
            // Keep the refusal, so that relays can still reveal a firewall, but cancel its restart window.
            MemberState::Alive if !rebooted => {
                self.refusals.entry(short).and_modify(|refusal| refusal.contradicted = true);
            }
            MemberState::Alive | MemberState::Down | MemberState::Left => {
                self.refusals.remove(&short);
            }
        }
        if planted(Bug::DownNotTold) && state == MemberState::Down {
            return;
        }
        let reason = match state {
            MemberState::Alive if was == MemberState::Suspect && !rebooted => MemberReason::Refuted,
            MemberState::Alive => MemberReason::Joined,
            MemberState::Left => MemberReason::Left,
            MemberState::Suspect | MemberState::Down => cause,
        };
        self.outbox.events.push((node, state, reason));
    }
}

/// True if a down report must be verified, because after a partition each side still reports the other side as down.
/// The report then counts as the last confirmation of a suspicion: the member is pinged and gets the shortest time to
/// refute. A goodbye (incarnation `LEFT`) comes from the member itself and needs no verification.
fn needs_verification(peer: &Peer, update: &Update) -> bool {
    let is_hearsay = update.status == Status::Down && update.incarnation != LEFT && !planted(Bug::HearsayBelieved);
    is_hearsay && peer.boot == Some(update.id.boot) && !peer.local_only && peer.active().is_some()
}
